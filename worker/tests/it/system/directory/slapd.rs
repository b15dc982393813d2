//! A real slapd for tests: on loopback, as an unprivileged user, with its own directory, and stopped by process id.

use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use ldap3::Scope;
use lucia_proto::base::limits::LEAF_LIFETIME;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::directory::Dn;
use lucia_proto::pki::chain::Root;
use lucia_proto::pki::csr;
use lucia_proto::pki::endpoint_names::{EndpointName, EndpointNames};
use zeroize::Zeroizing;

use crate::fixture::Scratch;
use lucia_worker::ca::{Ca as _, EmbeddedCa, generate_issuing_ca, generate_root_ca};
use lucia_worker::config::{Config, DirectoryConfig, Settings};
use lucia_worker::directory::ldap::{Ldap, LdapEntry, LdapSession, PASSWORD_FILE};
use lucia_worker::directory::prepare::{CONFIG_DN, CONFIG_PASSWORD_FILE};
use lucia_worker::directory::{DirectoryError, ReaderPasswords};

/// Debian's `nobody`, and its group.
const NOBODY: u32 = 65534;
/// Maximum database size, in bytes.
const DATABASE_MAX: u32 = 1 << 20;
pub(crate) const ADMIN_PASSWORD: &str = "a password of the administrator";
/// Start attempts; one fails if another process takes its port first.
const STARTS: usize = 5;
const CONFIG_PASSWORD: &str = "another for cn=config";

const SEED: &str = "\
dn: dc=lucia,dc=home,dc=arpa
objectClass: dcObject
objectClass: organization
dc: lucia
o: Lucia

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
gidNumber: 20000
homeDirectory: /home/alice
userPassword: the password of alice

dn: cn=lucia-owners,ou=Groups,dc=lucia,dc=home,dc=arpa
objectClass: posixGroup
cn: lucia-owners
gidNumber: 20000
memberUid: alice
";

/// The server, the fleet's root, and a worker's directory with the passwords in it.
pub(crate) struct Slapd {
    child: Child,
    files: Scratch,
    pub(crate) worker: Scratch,
    pub(crate) root: Root,
    pub(crate) port: u16,
    /// The same server's port without TLS.
    pub(crate) plain_port: u16,
    _alone: std::fs::File,
}

#[expect(clippy::disallowed_methods, reason = "tests start a real server; the worker itself starts nothing")]
fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    if nix::unistd::geteuid().is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    command
}

fn free_port() -> u16 {
    TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().local_addr().unwrap().port()
}

fn run(program: &str, args: &[&str]) {
    let status = command(program).args(args).status().unwrap();
    assert!(status.success(), "{program} {args:?}: {status}");
}

impl Slapd {
    pub(crate) fn start(now: UnixTime, state: Option<&Path>) -> Self {
        let alone = std::fs::File::open(env!("CARGO_BIN_EXE_lucia-enrollment-worker")).unwrap();
        #[expect(clippy::disallowed_methods, reason = "several servers at once would exceed the worker's timeouts")]
        alone.lock().unwrap();
        let (files, worker) = (Scratch::new(), Scratch::new());
        let (root_pem, ca) = match state {
            // Use the fleet in this state directory.
            Some(state) => {
                let text = |name: &str| std::fs::read_to_string(state.join("ca").join(name)).unwrap();
                (text("root.pem"), EmbeddedCa::from_pem(&text("issuing.pem"), &text("issuing.key")).unwrap())
            }
            None => {
                let root = generate_root_ca(now).unwrap();
                let issuing = generate_issuing_ca(&root, now).unwrap();
                (root.pem, EmbeddedCa::from_pem(&issuing.pem, &issuing.key.to_pem().unwrap()).unwrap())
            }
        };
        let key = lucia_proto::test_support::key(99);
        let names = EndpointNames::new(vec![EndpointName::parse("localhost").unwrap()]).unwrap();
        let csr = csr::check_endpoint(&csr::build_endpoint_pem(&names, &key), &names).unwrap();
        let put = |name: &str, text: &str| std::fs::write(files.path().join(name), text).unwrap();
        put("server.pem", &ca.sign_server(&csr.into(), LEAF_LIFETIME, now).unwrap().pem);
        put("server.key", &key.to_pem().unwrap());
        put("ca.pem", &root_pem);
        put("seed.ldif", SEED);
        put("slapd.conf", &configuration(files.path()));
        for dir in ["db", "slapd.d"] {
            std::fs::create_dir(files.path().join(dir)).unwrap();
        }
        if nix::unistd::geteuid().is_root() {
            let owner = (Some(nix::unistd::Uid::from_raw(NOBODY)), Some(nix::unistd::Gid::from_raw(NOBODY)));
            nix::unistd::chown(files.path(), owner.0, owner.1).unwrap();
            for entry in std::fs::read_dir(files.path()).unwrap() {
                nix::unistd::chown(&entry.unwrap().path(), owner.0, owner.1).unwrap();
            }
        }
        let at = |name: &str| files.path().join(name).to_str().unwrap().to_owned();
        run("/usr/sbin/slapadd", &["-f", &at("slapd.conf"), "-n", "1", "-l", &at("seed.ldif")]);
        // The first start converts the file into cn=config; later changes there persist.
        let begin = || {
            let (port, plain_port) = (free_port(), free_port());
            let mut child = serve(files.path(), &["-f", &at("slapd.conf")], port, plain_port);
            wait_until_listening(&mut child, port).then_some((child, port, plain_port))
        };
        let (child, port, plain_port) = (0..STARTS).find_map(|_| begin()).unwrap();
        let root = Root::from_pem(&root_pem).unwrap();
        let slapd = Self { child, files, worker, root, port, plain_port, _alone: alone };
        slapd.write_secret(PASSWORD_FILE, &format!("{ADMIN_PASSWORD}\n"));
        slapd.write_secret(CONFIG_PASSWORD_FILE, CONFIG_PASSWORD);
        slapd.await_answer();
        slapd
    }

    /// slapd accepts connections before it has read its configuration, which is slow on the first start.
    fn await_answer(&self) {
        let mut last = None;
        // Each attempt waits for as long as the worker does.
        for _ in 0..10 {
            match self.ldap().connector().with_session(None, async |_| Ok(())) {
                Ok(()) => return,
                Err(error) => last = Some(error),
            }
        }
        panic!("slapd answers nobody: {last:?}");
    }

    /// Stops this process only.
    pub(crate) fn stop(&mut self) {
        let _ = self.child.kill();
        self.child.wait().unwrap();
    }

    /// Its socket on this host.
    pub(crate) fn socket(&self) -> PathBuf {
        self.files.path().join("ldapi")
    }

    /// Its database directory, safe to touch only while the server is stopped.
    pub(crate) fn database(&self) -> PathBuf {
        self.files.path().join("db")
    }

    /// Starts it again on the same files and ports.
    pub(crate) fn start_again(&mut self) {
        self.child = serve(self.files.path(), &[], self.port, self.plain_port);
        assert!(wait_until_listening(&mut self.child, self.port), "slapd ended at once");
        self.await_answer();
    }

    /// Writes a secret file of the worker.
    pub(crate) fn write_secret(&self, name: &str, text: &str) {
        let path = self.worker.path().join(name);
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).unwrap();
    }

    /// Returns the directory settings with this URI.
    pub(crate) fn site(&self, uri: &str) -> DirectoryConfig {
        let text = format!("kind = \"ldap\"\nuri = {uri:?}");
        toml::from_str::<lucia_worker::config::DirectorySettings>(&text)
            .unwrap()
            .validate_if_enabled()
            .unwrap()
            .unwrap()
    }

    pub(crate) fn uri(&self) -> String {
        format!("ldaps://localhost:{}", self.port)
    }

    /// A worker's settings; only its own directory matters here.
    pub(crate) fn config(&self) -> Config {
        let text = format!("state-dir = {:?}\ncontroller-user = 0\ngroup = 0", self.worker.path());
        Settings::parse(&text).unwrap().validate_and_resolve().unwrap()
    }

    /// Creates the readers' parent entry, as `prepare-directory` would.
    pub(crate) fn with_services(&self) -> Ldap {
        let ldap = self.ldap();
        let services = ldap.services_dn().unwrap();
        assert!(matches!(ldap.check_health(), Err(DirectoryError::MissingEntry { .. })));
        let place = [("objectClass", vec!["organizationalUnit"]), ("ou", vec!["Services"])];
        ldap.with_session(async |session| session.add_if_absent(&services, &place).await).unwrap();
        ldap.check_health().unwrap();
        ldap
    }

    /// Lists all readers as the administrator.
    pub(crate) fn readers(&self) -> ReaderPasswords {
        let ldap = self.ldap();
        let services = ldap.services_dn().unwrap();
        let list = async |session: &mut LdapSession| {
            session.search(services.as_str(), Scope::OneLevel, "(uid=node-*)", &["uid", "userPassword"]).await
        };
        let read = |entry: &LdapEntry| {
            let id = entry.values("uid")[0].strip_prefix("node-").unwrap().parse().unwrap();
            (id, entry.values("userPassword").to_vec())
        };
        ldap.with_session(list).unwrap().iter().map(read).collect()
    }

    /// Returns whether this DN can bind with this password.
    pub(crate) fn try_bind(&self, dn: &Dn, password: &Zeroizing<String>) -> Result<(), DirectoryError> {
        self.ldap().connector().with_session(Some((dn, password)), async |_| Ok(()))
    }

    /// Runs a query as the administrator of cn=config.
    pub(crate) fn as_config<T>(
        &self,
        operation: impl AsyncFnOnce(&mut LdapSession) -> Result<T, DirectoryError>,
    ) -> Result<T, DirectoryError> {
        let password = Zeroizing::new(CONFIG_PASSWORD.to_owned());
        self.ldap().connector().with_session(Some((&CONFIG_DN.parse().unwrap(), &password)), operation)
    }

    /// Returns the worker's client for this server.
    pub(crate) fn ldap(&self) -> Ldap {
        Ldap::open(&self.config(), self.site(&self.uri()), &self.root).unwrap()
    }
}

impl Drop for Slapd {
    fn drop(&mut self) {
        self.stop();
    }
}

fn serve(files: &Path, from: &[&str], port: u16, plain_port: u16) -> Child {
    let socket = files.join("ldapi").display().to_string().replace('/', "%2F");
    let urls = format!("ldaps://localhost:{port}/ ldap://localhost:{plain_port}/ ldapi://{socket}/");
    let config: PathBuf = files.join("slapd.d");
    command("/usr/sbin/slapd").args(from).arg("-F").arg(config).args(["-h", &urls, "-d", "none"]).spawn().unwrap()
}

/// Waits until it listens; returns false if it exits first.
fn wait_until_listening(child: &mut Child, port: u16) -> bool {
    for _ in 0..3000 {
        if child.try_wait().unwrap().is_some() {
            return false;
        }
        if TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_ok() {
            return true;
        }
        // A signal only ends the wait early.
        let _ = nix::poll::poll(&mut [], 10_u16);
    }
    panic!("slapd does not listen on {port}");
}

fn configuration(dir: &Path) -> String {
    let dir = dir.display();
    // The same rule that Debian has for root.
    let (uid, gid) = (nix::unistd::geteuid(), nix::unistd::getegid());
    format!(
        "include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/nis.schema
include /etc/ldap/schema/inetorgperson.schema
modulepath /usr/lib/ldap
moduleload back_mdb
referral ldaps://elsewhere.example
TLSCACertificateFile {dir}/ca.pem
TLSCertificateFile {dir}/server.pem
TLSCertificateKeyFile {dir}/server.key
security simple_bind=128
database config
rootpw \"{CONFIG_PASSWORD}\"
access to * by dn.exact=\"gidNumber={gid}+uidNumber={uid},cn=peercred,cn=external,cn=auth\" manage by * break
database mdb
suffix \"dc=lucia,dc=home,dc=arpa\"
rootdn \"cn=admin,dc=lucia,dc=home,dc=arpa\"
rootpw \"{ADMIN_PASSWORD}\"
directory {dir}/db
maxsize {DATABASE_MAX}
access to attrs=userPassword by self write by anonymous auth by * none
access to * by self write by * none
"
    )
}
