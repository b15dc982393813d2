//! Debian's PostgreSQL in a scratch directory, with the database `lucia`.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, Uid, User};

use crate::programs::{Running, Scratch, run};
use crate::sim::Failure;

/// The password of the user `lucia`.
pub const PASSWORD: &str = "correct horse";
/// The server refuses to run as root.
const AS_POSTGRES: [&str; 3] = ["--reuid=postgres", "--regid=postgres", "--clear-groups"];
const ACCESS: &str = "local all all trust\nlocal replication all trust\nhostssl all lucia all scram-sha-256\n";

/// Returns the directory of the newest installed server's programs.
#[must_use]
pub fn installed_programs() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").ok()?.flatten().map(|version| version.path().join("bin"));
    versions.filter(|dir| dir.join("postgres").is_file()).max()
}

/// A server, which is stopped on drop.
pub struct PostgresServer {
    process: Option<Running>,
    dir: Scratch,
}

impl PostgresServer {
    /// Returns a server that has no data yet.
    ///
    /// # Errors
    /// When its directory cannot be created.
    pub fn empty() -> Result<Self, Failure> {
        let server = Self { process: None, dir: Scratch::new("postgres")? };
        give_to_server(server.dir.path(), 0o755)?;
        Ok(server)
    }

    /// Creates and starts a server that listens only on its Unix socket.
    ///
    /// # Errors
    /// When PostgreSQL is not installed, or does not start.
    pub fn create() -> Result<Self, Failure> {
        let mut server = Self::empty()?;
        server.run("initdb", &["--no-sync", "--locale=C", "--username=postgres", "--pgdata", &server.file("data")])?;
        fs::write(server.file("data/pg_hba.conf"), ACCESS)?;
        // Only processes are killed here, never the machine.
        server.configure("listen_addresses = ''\nfsync = off\nshared_buffers = 16MB\nwal_keep_size = 64MB")?;
        server.start()?;
        server.sql_in("postgres", &format!("CREATE USER lucia PASSWORD '{PASSWORD}'"))?;
        server.sql_in("postgres", "CREATE DATABASE lucia OWNER lucia")?;
        Ok(server)
    }

    /// Returns a copy that follows this server once it is started.
    ///
    /// # Errors
    /// When this one is not running.
    pub fn replica(&self) -> Result<Self, Failure> {
        let (replica, socket) = (Self::empty()?, self.file(""));
        let from = ["--host", &socket, "--username=postgres", "--checkpoint=fast", "--no-sync"];
        self.run(
            "pg_basebackup",
            &[&from[..], &["--write-recovery-conf", "--pgdata", &replica.file("data")]].concat(),
        )?;
        Ok(replica)
    }

    /// Makes the next start also listen on every address with TLS, and returns the CA of its certificate.
    ///
    /// # Errors
    /// When a name is invalid.
    pub fn enable_tls(&self, names: &[&str]) -> Result<String, Failure> {
        let mut ca = rcgen::CertificateParams::default();
        ca.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        ca.distinguished_name.push(rcgen::DnType::CommonName, "database CA");
        let (ca, key) = (
            rcgen::CertifiedIssuer::self_signed(ca, rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?,
            rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
        );
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        let certificate = rcgen::CertificateParams::new(names)?.signed_by(&key, &ca)?;
        for (name, pem) in [("data/server.crt", certificate.pem()), ("data/server.key", key.serialize_pem())] {
            fs::write(self.file(name), pem)?;
            give_to_server(Path::new(&self.file(name)), 0o600)?;
        }
        self.configure("listen_addresses = '*'\nssl = on")?;
        Ok(ca.pem())
    }

    /// Adds settings for the next start or reload.
    ///
    /// # Errors
    /// When they cannot be written.
    pub fn configure(&self, lines: &str) -> Result<(), Failure> {
        let file = self.file("data/postgresql.conf");
        Ok(fs::write(&file, format!("{}{lines}\n", fs::read_to_string(&file)?))?)
    }

    /// Returns the path of one of its files. Its data is in `data`.
    #[must_use]
    pub fn file(&self, name: &str) -> String {
        self.dir.path().join(name).to_string_lossy().into_owned()
    }

    /// Returns the URL of its Unix socket.
    #[must_use]
    pub fn url(&self) -> String {
        format!("postgresql://lucia@/lucia?host={}", self.dir.path().display())
    }

    fn command_line(program: &str, args: &[&str]) -> Result<Vec<String>, Failure> {
        let program = installed_programs().ok_or("PostgreSQL is not installed; run make setup")?.join(program);
        let user = AS_POSTGRES.into_iter().filter(|_| Uid::effective().is_root());
        Ok(user.chain(program.to_str()).chain(args.iter().copied()).map(str::to_owned).collect())
    }

    fn run(&self, program: &str, args: &[&str]) -> Result<String, Failure> {
        let line = Self::command_line(program, args)?;
        let output = run(Path::new("setpriv"), &line.iter().map(String::as_str).collect::<Vec<_>>())?;
        Ok(String::from_utf8_lossy(&output.stdout).trim_end().to_owned())
    }

    fn sql_in(&self, database: &str, sql: &str) -> Result<String, Failure> {
        self.run("psql", &["-XqAt", "--host", &self.file(""), "--username=postgres", "--command", sql, database])
    }

    /// Runs SQL as the superuser, and returns a line for each row.
    ///
    /// # Errors
    /// When the server is down, or refuses it.
    pub fn sql(&self, sql: &str) -> Result<String, Failure> {
        self.sql_in("lucia", sql)
    }

    /// Returns the rows of a table by their ids.
    ///
    /// # Errors
    /// As [`Self::sql`].
    pub fn rows(&self, table: &str) -> Result<std::collections::BTreeMap<String, String>, Failure> {
        let select = format!("SELECT coalesce(json_object_agg(id, convert_from(body, 'UTF8')), '{{}}') FROM {table}");
        Ok(serde_json::from_str(&self.sql(&select)?)?)
    }

    /// Starts it in the calling thread's network, and waits until it accepts connections.
    ///
    /// # Errors
    /// When that takes more than a minute.
    pub fn start(&mut self) -> Result<(), Failure> {
        self.start_with("postgres", &["-D", &self.file("data"), "-k", &self.file("")])
    }

    /// Like [`Self::start`], through a program that starts the server, such as Patroni.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn start_with(&mut self, program: &str, args: &[&str]) -> Result<(), Failure> {
        let line = Self::command_line(program, args)?;
        let args: Vec<_> = line.iter().map(String::as_str).collect();
        let process = Running::start(Path::new("setpriv"), &args, Path::new(&self.file("log")))?;
        for _ in 0..1200 {
            if self.sql_in("postgres", "SELECT 1").is_ok() {
                self.process = Some(process);
                return Ok(());
            }
            std::thread::park_timeout(Duration::from_millis(50));
        }
        Err(format!("PostgreSQL did not start: {}", process.output()).into())
    }

    /// Sends a signal to the server and to each of its processes.
    pub fn signal(&self, signal: Signal) {
        let Some(process) = &self.process else { return };
        process.signal(signal);
        let pid_file = fs::read_to_string(self.file("data/postmaster.pid")).unwrap_or_default();
        let server = pid_file.lines().next().unwrap_or_default();
        let children = fs::read_to_string(format!("/proc/{server}/task/{server}/children")).unwrap_or_default();
        for child in children.split_whitespace().chain([server]).filter_map(|pid| pid.parse().ok()) {
            // It may have just ended.
            let _ = kill(Pid::from_raw(child), signal);
        }
    }

    /// Stops it as a crash would.
    pub fn crash(&mut self) {
        self.signal(Signal::SIGCONT);
        self.signal(Signal::SIGQUIT);
        if let Some(mut process) = self.process.take() {
            process.wait_for_exit();
        }
    }
}

impl Drop for PostgresServer {
    fn drop(&mut self) {
        self.crash();
    }
}

/// Makes a file or directory the server's own.
///
/// # Errors
/// When it does not exist.
pub fn give_to_server(path: &Path, mode: u32) -> Result<(), Failure> {
    if Uid::effective().is_root() {
        chown(path, Some(User::from_name("postgres")?.ok_or("there is no user postgres")?.uid.as_raw()), None)?;
    }
    Ok(fs::set_permissions(path, fs::Permissions::from_mode(mode))?)
}
