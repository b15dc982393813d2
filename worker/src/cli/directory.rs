//! The directory: `sign-directory` for its server's certificate, and `prepare-directory` for its access rules.

use std::io::{Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use lucia_daemon::clock::now;
use lucia_daemon::exit::{self, Exit};
use lucia_daemon::text_file;
use lucia_proto::base::limits::CSR_PEM_MAX;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;

use crate::ca::ServerCsr;
use crate::command::console::{Output, VerbResult, parse_argument, print, print_report};
use crate::command::state::{begin_transaction, open_ledger};
use crate::command::user::{become_state_dir_owner, become_state_dir_owner_temporarily, load_and_drop_root};
use crate::config::Config;
use crate::directory::ldap::Ldap;
use crate::directory::prepare::{AdminLogin, CONFIG_DN, Report, SOCKET, prepare_for_readers};
use crate::ledger::{Entry, Records};
use crate::names::colliding_hostname;
use crate::state_dir::StateDir;

const STDIO: &str = "-";
/// Only a file that starts with this is ever replaced.
const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----";
/// A certificate is not secret.
const MODE: u32 = 0o644;

pub(super) const CSR_HELP: &str = "\
Create the key and request on the directory's host, so the key stays there:
  openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes \\
    -keyout directory.key -subj /CN=directory.example.net \\
    -addext subjectAltName=DNS:directory.example.net -out directory.csr

Use - for both files if the worker's user cannot access your directory:
  lucia-enrollment-worker sign-directory --csr - --out - \\
    <directory.csr >directory.pem

The output is the certificate followed by the issuing CA's. Use it as slapd's
TLSCertificateFile; nodes verify it against the root.";

#[derive(Debug, Subcommand)]
pub(super) enum DirectoryVerb {
    /// Sign the directory server's certificate.
    ///
    /// Requires a P-256 key and names listed in `[directory] names`. The certificate is valid for `certificate-days`
    /// and is recorded in the ledger.
    #[command(after_help = CSR_HELP)]
    SignDirectory {
        /// The certificate request (PEM), or - for standard input.
        #[arg(long, value_name = "FILE")]
        csr: PathBuf,
        /// Where to write the certificate, or - for standard output. An existing file is replaced only if it is a
        /// certificate.
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Add the two access rules and the entry that node readers need to the directory.
    ///
    /// Safe to repeat. Backs up the old rules beside the ledger. Reads the cn=config password from directory-
    /// config.password in state-dir, unless --ldapi is given.
    PrepareDirectory {
        /// The DN to bind as when changing cn=config.
        #[arg(long, value_name = "DN", default_value = CONFIG_DN)]
        config_dn: String,
        /// Connect as root through slapd's local socket instead of using a password (Debian's default).
        #[arg(long, value_name = "SOCKET", num_args = 0..=1, default_missing_value = SOCKET, conflicts_with = "config_dn")]
        ldapi: Option<PathBuf>,
        /// Report what is missing and change nothing; exit 1 if anything is.
        #[arg(long)]
        check: bool,
        #[command(flatten)]
        output: Output,
    },
}

pub(super) fn run(verb: DirectoryVerb, settings_path: &Path) -> VerbResult {
    match verb {
        DirectoryVerb::SignDirectory { csr, out } => sign_server_certificate(settings_path, &csr, &out),
        DirectoryVerb::PrepareDirectory { config_dn, ldapi, check, output } => {
            prepare_directory(settings_path, &config_dn, ldapi, check, output)
        }
    }
}

fn prepare_directory(
    settings_path: &Path,
    dn: &str,
    socket: Option<PathBuf>,
    dry_run: bool,
    output: Output,
) -> VerbResult {
    let config = Config::load(settings_path).map_err(Exit::config)?;
    let none = "no directory is configured; set kind = \"ldap\" and uri under [directory] in worker.toml";
    let site = config.directory.as_ref().ok_or_else(|| Exit::new(exit::CONFIG, none))?;
    let admin = if let Some(path) = socket {
        become_state_dir_owner_temporarily(&config)?;
        AdminLogin::Socket(path)
    } else {
        become_state_dir_owner(&config)?;
        AdminLogin::Password(parse_argument(&format!("--config-dn {dn:?}"), dn)?)
    };
    let home = StateDir::open(&config)?;
    let ldap = Ldap::open(&config, site.clone(), &home.read_root()?)?;
    let report = prepare_for_readers(&ldap, site, &home.dir, &admin, dry_run, now())?;
    print_report(report.prepared, &output.render(&report, Report::to_text)?)
}

/// Signs a CSR for names in `[directory] names`, valid for `certificate-days`.
fn sign_server_certificate(settings_path: &Path, csr: &Path, out: &Path) -> VerbResult {
    let csr = read_csr(csr)?;
    let config = load_and_drop_root(settings_path)?;
    let none = "no directory names are configured; set names under [directory] in worker.toml to the names that nodes use \
         for the directory";
    let server = config.directory_server.as_ref().ok_or_else(|| Exit::new(exit::CONFIG, none))?;
    let csr = ServerCsr::parse_and_check(&csr, &server.names)?;
    check_safe_to_overwrite(out)?;
    let (home, mut ledger) = open_ledger(&config)?;
    let mut identity = home.load_identity(&config)?;
    let at = now();
    check_names_unused(&csr, ledger.records(), at)?;
    identity.select_ca(at);
    let leaf = identity.ca.sign_server(&csr, server.lifetime, at)?;
    let transaction = begin_transaction(&home, &mut ledger)?;
    // A worker with other settings may have admitted a node meanwhile.
    check_names_unused(&csr, transaction.records(), at)?;
    let (serial, not_after, names) = (leaf.serial.clone(), leaf.not_after, csr.names().clone());
    transaction.add_and_commit(at, [Entry::DirectoryIssued { serial, not_after, names }])?;
    let names = csr.names().iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let message = format!("signed for {names} until {not_after}, serial {}; renew it before then\n", leaf.serial);
    if out == Path::new(STDIO) {
        print(&leaf.pem);
        let _ = std::io::stderr().write_all(message.as_bytes());
        return Ok(String::new());
    }
    write_certificate(out, &leaf.pem)?;
    Ok(format!("{}: {message}", out.display()))
}

/// Checks that no current or former node has one of this server's names, or a certificate for it from before a rename.
/// Either could then impersonate the other.
fn check_names_unused(csr: &ServerCsr, records: &Records, now: UnixTime) -> Result<(), Exit> {
    for name in csr.names().iter() {
        let Some(hostname) = colliding_hostname(name).and_then(|label| label.parse::<Hostname>().ok()) else {
            continue;
        };
        if let Some(owner) = records.node_with_name(&hostname) {
            return Err(Exit::failed(format!(
                "{name} is the name of node {} in the ledger; nothing was signed. Give the directory another name",
                owner.names.node_id
            )));
        }
        if let Some((owner, until)) = records.node_with_former_name(&hostname, now) {
            return Err(Exit::failed(format!(
                "{name} was the name of node {owner}, whose certificate for it is valid until {until}; nothing was \
                 signed. Try again after that, or give the directory another name"
            )));
        }
    }
    Ok(())
}

fn read_csr(path: &Path) -> Result<String, Exit> {
    let max = u64::try_from(CSR_PEM_MAX).unwrap_or(u64::MAX);
    let mut bytes = Vec::new();
    let got = if path == Path::new(STDIO) {
        std::io::stdin().take(max + 1).read_to_end(&mut bytes)
    } else {
        std::fs::File::open(path).and_then(|file| file.take(max + 1).read_to_end(&mut bytes))
    };
    let text = got.and_then(|_| text_file::decode_trimmed(&bytes)).map(|text| text.to_string());
    text.map_err(|error| Exit::failed(format!("cannot read the request {}: {error}", path.display())))
}

/// A typo must not overwrite a key.
fn check_safe_to_overwrite(out: &Path) -> Result<(), Exit> {
    if out == Path::new(STDIO) {
        return Ok(());
    }
    let mut begin = Vec::new();
    let wanted = u64::try_from(CERTIFICATE.len()).unwrap_or(u64::MAX);
    match std::fs::File::open(out).and_then(|file| file.take(wanted).read_to_end(&mut begin)) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Ok(_) if begin == CERTIFICATE.as_bytes() => Ok(()),
        Ok(_) => Err(Exit::failed(format!(
            "{} exists and is not a certificate; nothing was signed. Choose another file with --out",
            out.display()
        ))),
        Err(error) => Err(write_failure_exit(out, &error)),
    }
}

/// Writes atomically, so that a server starting meanwhile finds either the old certificate or the new one.
fn write_certificate(out: &Path, pem: &str) -> Result<(), Exit> {
    let name = out.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let beside = out.with_file_name(format!(".{name}.{}", std::process::id()));
    let written = std::fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(MODE)
        .open(&beside)
        .and_then(|mut file| file.write_all(pem.as_bytes()).and_then(|()| file.sync_all()))
        .and_then(|()| std::fs::rename(&beside, out));
    written.map_err(|error| {
        // Remove the partial file; if that fails too, the first error explains why.
        let _ = std::fs::remove_file(&beside);
        write_failure_exit(out, &error)
    })
}

fn write_failure_exit(out: &Path, error: &std::io::Error) -> Exit {
    Exit::failed(format!(
        "cannot write {}: {error}; choose a file that the worker's user can write, or use --out - for standard \
         output",
        out.display()
    ))
}
