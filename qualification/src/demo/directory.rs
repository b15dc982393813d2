//! The directory of the demo: a real slapd in the site's network, under a user of its own, with alice and bob in it.

use std::fs::{self, Permissions};
use std::io::{self, Read as _};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use lucia_proto::pki::csr;
use lucia_proto::pki::endpoint_names::{EndpointName, EndpointNames};
use lucia_proto::pki::key::PrivateKey;
use zeroize::Zeroizing;

use super::DemoError;
use super::cleanup;
use super::daemon::{Daemon, POLL_INTERVAL, SHORT_TIMEOUT, run_command, run_with_input};
use super::demo_dir::{ADDRESS, DIRECTORY, DIRECTORY_PORT, DemoDir, WORKER, quoted, quoted_path};
use super::timeline::{Actor, Timeline};
use crate::preflight::SLAPD;
use crate::program::Program;
use crate::wait::wait_every;

/// The demo runs its own copy. It must keep this name, because slapd's behavior depends on it.
const SLAPD_COPY: &str = "bin/slapd";

/// alice is an owner, bob is not, and neither has a password. `prepare-directory` adds the entry for readers.
pub(crate) const SEED: &str = "\
dn: dc=lucia,dc=home,dc=arpa
objectClass: dcObject
objectClass: organization
dc: lucia
o: Lucia demo

dn: ou=People,dc=lucia,dc=home,dc=arpa
objectClass: organizationalUnit
ou: People

dn: ou=Groups,dc=lucia,dc=home,dc=arpa
objectClass: organizationalUnit
ou: Groups

dn: uid=alice,ou=People,dc=lucia,dc=home,dc=arpa
objectClass: inetOrgPerson
objectClass: posixAccount
uid: alice
cn: Alice
sn: A
uidNumber: 20001
gidNumber: 20001
homeDirectory: /home/alice
loginShell: /bin/bash

dn: cn=alice,ou=Groups,dc=lucia,dc=home,dc=arpa
objectClass: posixGroup
cn: alice
gidNumber: 20001

dn: uid=bob,ou=People,dc=lucia,dc=home,dc=arpa
objectClass: inetOrgPerson
objectClass: posixAccount
uid: bob
cn: Bob
sn: B
uidNumber: 20002
gidNumber: 20002
homeDirectory: /home/bob
loginShell: /bin/bash

dn: cn=bob,ou=Groups,dc=lucia,dc=home,dc=arpa
objectClass: posixGroup
cn: bob
gidNumber: 20002

dn: cn=lucia-owners,ou=Groups,dc=lucia,dc=home,dc=arpa
objectClass: posixGroup
cn: lucia-owners
gidNumber: 20000
memberUid: alice
";

/// Also written by a server that the user restarted.
const PID_FILE: &str = "state/directory/slapd.pid";

/// The server. Dropping it stops the server, including one that the user restarted.
pub(super) struct Directory {
    slapd: Daemon,
    pid_file: PathBuf,
    program: PathBuf,
}

impl Drop for Directory {
    fn drop(&mut self) {
        cleanup::stop_by_pid_file(&self.pid_file, &self.program);
    }
}

impl Directory {
    /// Creates the directory for an initialized fleet, starts the server, and has the worker prepare it.
    pub(super) fn start(place: &DemoDir, netns_pid: u32, screen: &Timeline) -> Result<Self, DemoError> {
        let failed = |err| DemoError::Io { path: place.path("state/directory"), err };
        let (admin, config) = (generate_password().map_err(failed)?, generate_password().map_err(failed)?);
        let (key, _) = new_key().map_err(failed)?;
        let chain = sign_certificate(place, &key)?;
        let key = key.to_pem().map_err(|err| failed(io::Error::other(err)))?;
        let root = fs::read_to_string(place.root_file()).map_err(failed)?;
        for (name, text) in [
            ("server.key", key.as_str()),
            ("server.pem", &chain),
            ("root.pem", &root),
            ("seed.ldif", SEED),
            ("slapd.conf", &slapd_conf(&place.path("state/directory"), &admin, &config)),
        ] {
            write_private_file(&place.path("state/directory").join(name), text, DIRECTORY).map_err(failed)?;
        }
        // The worker's directory credentials. Only the worker has these passwords.
        write_private_file(&place.path("state/worker/directory.password"), &admin, WORKER).map_err(failed)?;
        let for_config = place.path("state/worker/directory-config.password");
        write_private_file(&for_config, &config, WORKER).map_err(failed)?;
        fs::copy(SLAPD, place.path(SLAPD_COPY)).map_err(failed)?;
        let at = |name: &str| place.path("state/directory").join(name).to_string_lossy().into_owned();
        run_tool(place, netns_pid, &["-T", "add", "-f", &at("slapd.conf"), "-n", "1", "-l", &at("seed.ldif")])?;
        // Turns the file into cn=config, which `prepare-directory` changes.
        run_tool(place, netns_pid, &["-T", "test", "-f", &at("slapd.conf"), "-F", &at("slapd.d")])?;
        let slapd = start_slapd(place, netns_pid)?;
        screen.print_entry(
            Actor::Directory,
            &format!(
                "slapd is listening at ldaps://{ADDRESS}:{DIRECTORY_PORT}, with alice (in lucia-owners) and bob (not in it)"
            ),
        );
        let prepare = || run_command(Program::Built(place.path("worker")).command().arg("prepare-directory"));
        let output = retry_until_ok("the directory", prepare)?;
        fs::remove_file(&for_config).map_err(failed)?;
        screen.print_entry(Actor::Operator, &format!("lucia-enrollment-worker prepare-directory\n{output}"));
        Ok(Self::from_daemon(place, slapd))
    }

    fn from_daemon(place: &DemoDir, slapd: Daemon) -> Self {
        Self { slapd, pid_file: place.path(PID_FILE), program: place.path(SLAPD_COPY) }
    }

    /// Restarts the server on its existing data.
    pub(super) fn restart(place: &DemoDir, netns_pid: u32) -> Result<Self, DemoError> {
        Ok(Self::from_daemon(place, start_slapd(place, netns_pid)?))
    }

    /// Fails if the server has exited.
    pub(super) fn check_alive(&mut self) -> Result<(), DemoError> {
        self.slapd.check_alive()
    }
}

/// Runs a one-shot slapd tool as the directory's user.
fn run_tool(place: &DemoDir, netns_pid: u32, arguments: &[&str]) -> Result<(), DemoError> {
    let program = place.path(SLAPD_COPY);
    let not_run = |err: serde_json::Error| DemoError::NotRun { program: program.clone(), err: err.into() };
    let mut command = place.as_directory(netns_pid).command(&place.helper, &program, arguments).map_err(not_run)?;
    run_command(&mut command).map(drop)
}

/// Starts the server, and writes a command with which the user can restart it. Without `-d`, slapd silently daemonizes
/// once it listens, so the demo stops it by its process id.
fn start_slapd(place: &DemoDir, netns_pid: u32) -> Result<Daemon, DemoError> {
    let seat = place.as_directory(netns_pid);
    let config = place.path("state/directory/slapd.d");
    let urls = format!("ldaps://{ADDRESS}:{DIRECTORY_PORT}/");
    let (program, config) = (place.path(SLAPD_COPY), config.to_string_lossy().into_owned());
    let arguments = ["-F", &config, "-h", &urls];
    let again = place.run_as_line(&seat, &program).and_then(|seated| {
        let (arguments, pid_file) = (arguments.map(quoted).join(" "), quoted_path(&place.path(PID_FILE)));
        place.write_script(
            "slapd",
            &format!(
                "if pid=$(cat {pid_file} 2>/dev/null) && kill -0 \"$pid\" 2>/dev/null; then\n  echo \"slapd is \
                 already running, process $pid\"\n  exit\nfi\nif {seated} {arguments} -s 0; then\n  echo 'slapd is \
                 running again, in the background; it stops with the demo'\nelse\n  echo 'slapd failed to start; the \
                 demo must be running' >&2\n  exit 1\nfi\n"
            ),
        )
    });
    again.map_err(|err| DemoError::Io { path: place.path("slapd"), err })?;
    Daemon::start(place, &seat, "slapd", &program, &[&arguments[..], &["-d", "stats"]].concat())
}

/// Has the worker sign the server's certificate, as for any site. step-ca may still be starting.
fn sign_certificate(place: &DemoDir, key: &PrivateKey) -> Result<String, DemoError> {
    let names = EndpointName::parse(ADDRESS).and_then(|name| EndpointNames::new(vec![name]));
    let names =
        names.map_err(|err| DemoError::NotShown { what: "a name for the directory", output: err.to_string() })?;
    let csr = csr::build_endpoint_pem(&names, key);
    retry_until_ok("a certificate for the directory", || {
        let mut command = Program::Built(place.path("worker")).command();
        run_with_input(command.args(["sign-directory", "--csr", "-", "--out", "-"]), csr.as_bytes())
    })
}

/// Retries until the attempt succeeds. On timeout, reports the last error.
fn retry_until_ok(
    what: &'static str,
    mut attempt: impl FnMut() -> Result<String, DemoError>,
) -> Result<String, DemoError> {
    let mut last = String::new();
    let done = wait_every(POLL_INTERVAL, SHORT_TIMEOUT, || attempt().map_err(|err| last = err.to_string()).ok());
    done.ok_or(DemoError::TimedOut { what, seconds: SHORT_TIMEOUT.as_secs(), output: last })
}

/// Writes a file that only its owner can read.
pub(super) fn write_private_file(path: &Path, text: &str, owner: u32) -> io::Result<()> {
    fs::write(path, "")?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    fs::write(path, text)?;
    chown(path, Some(owner), Some(owner))
}

fn random_bytes() -> io::Result<Zeroizing<[u8; 32]>> {
    let mut bytes = Zeroizing::new([0; 32]);
    fs::File::open("/dev/urandom")?.read_exact(bytes.as_mut())?;
    Ok(bytes)
}

/// Returns a new key and its secret bytes.
pub(super) fn new_key() -> io::Result<(PrivateKey, Zeroizing<[u8; 32]>)> {
    loop {
        let bytes = random_bytes()?;
        if let Some(key) = PrivateKey::from_random(&bytes) {
            return Ok((key, bytes));
        }
    }
}

/// Generates a password.
fn generate_password() -> io::Result<String> {
    Ok(random_bytes()?.iter().map(|byte| format!("{byte:02x}")).collect())
}

fn slapd_conf(dir: &Path, admin: &str, config: &str) -> String {
    let dir = dir.display();
    format!(
        "include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/nis.schema
include /etc/ldap/schema/inetorgperson.schema
modulepath /usr/lib/ldap
moduleload back_mdb
pidfile \"{dir}/slapd.pid\"
TLSCACertificateFile \"{dir}/root.pem\"
TLSCertificateFile \"{dir}/server.pem\"
TLSCertificateKeyFile \"{dir}/server.key\"
security simple_bind=128
database config
rootpw {config}
database mdb
suffix dc=lucia,dc=home,dc=arpa
rootdn cn=admin,dc=lucia,dc=home,dc=arpa
rootpw {admin}
directory \"{dir}/db\"
index objectClass,uid,cn,uidNumber,gidNumber,memberUid eq
access to attrs=userPassword by anonymous auth by * none
access to * by * none
"
    )
}
