//! The first owner. Her key stays on her own computer, and she is added to the roster on the worker's host by a code
//! that both ends derive from the key. From then on, nodes accept orders that she signed, and none from the controller.

use std::fs;
use std::io::{self, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;

use lucia_proto::pki::key::{Fingerprint, VerificationCode};
use serde::Deserialize;

use super::DemoError;
use super::daemon::{ran, ran_with};
use super::place::{NAME, Place, quoted_path};
use super::screen::{Screen, Who, room};
use super::site::{SOON, Site, parsed};
use crate::program::Program;

/// Her name in the roster and in the directory.
pub(super) const OWNER: &str = "alice";
/// Her computer's files, which no program of the site reads.
const MACHINE: &str = "owner";

/// What `luciactl login --json` prints.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct LoginOutput {
    verification_code: VerificationCode,
    fingerprint: Fingerprint,
}

/// Adds the first owner to a fleet that has only an operator.
pub(super) fn first(site: &mut Site, screen: &Screen) -> Result<(), DemoError> {
    let laid = lay(&site.place, site.network.holder_pid());
    laid.map_err(|err| DemoError::Place { path: site.place.path(MACHINE), err })?;
    let root = site.place.root_file().to_string_lossy().into_owned();
    let url = format!("https://{NAME}:8443");
    let login = ["--json", "login", "--controller", &url, "--root", &root, "--name", OWNER, "--no-wait"];
    let asked: LoginOutput = parsed(&site.owner(&login)?)?;
    let (code, hex) = (asked.verification_code.to_string(), asked.fingerprint.to_string());
    let [first, second] = asked.fingerprint.rows();
    screen.say(
        Who::Person,
        &format!(
            "luciactl login --controller {url} --root root.pem --name {OWNER}\n\
             code         {code}\nfingerprint  {first}\n             {second}"
        ),
    );
    let pending = site.wait("her application on the worker's host", SOON, |site| {
        site.worker(&["owner", "pending"]).ok().filter(|said| said.contains(&code))
    })?;
    screen.say(Who::Worker, &format!("lucia-enrollment-worker owner pending\n{pending}"));
    let said = site.worker(&["owner", "approve", &code, "--fingerprint", &hex])?;
    screen.say(Who::Worker, &format!("lucia-enrollment-worker owner approve {code} \\\n--fingerprint {hex}\n{said}"));
    let roster = site.wait("the roster on her computer", SOON, |site| site.owner(&["owners"]).ok())?;
    screen.say(Who::Person, &format!("luciactl account owners\n{roster}"));
    Ok(())
}

/// Sets up her computer: a private passphrase, and a name for the controller's address.
fn lay(place: &Place, holder: u32) -> io::Result<()> {
    let dir = place.path(MACHINE);
    fs::create_dir(&dir)?;
    let mut random = [0; 16];
    fs::File::open("/dev/urandom")?.read_exact(&mut random)?;
    let passphrase: String = random.iter().map(|byte| format!("{byte:02x}")).collect();
    let mut options = fs::File::options();
    io::Write::write_all(
        &mut options.write(true).create_new(true).mode(0o600).open(dir.join("passphrase"))?,
        format!("{passphrase}\n").as_bytes(),
    )?;
    let hosts = dir.join("hosts");
    fs::write(&hosts, format!("127.0.0.1 localhost\n10.73.0.1 {NAME}\n"))?;
    // Only this command sees her computer's host names.
    let inside = format!(
        "mount --bind {} /etc/hosts && exec {} --config {} --passphrase-file {} \"$@\"",
        quoted_path(&hosts),
        quoted_path(&place.program("luciactl")),
        quoted_path(&dir.join("luciactl.toml")),
        quoted_path(&dir.join("passphrase")),
    );
    let line = format!(
        "nsenter --net=/proc/{holder}/ns/net unshare --mount --propagation private sh -c {} {OWNER} \"$@\"",
        super::place::quoted(&inside)
    );
    place.command(OWNER, &line)
}

impl Site {
    /// Types these lines at a terminal on the owner's computer, and returns the screen.
    pub(super) fn owner_at_terminal(&self, arguments: &[&str], lines: &[&str]) -> Result<String, DemoError> {
        let words: Vec<String> = arguments.iter().map(|word| super::place::quoted(word)).collect();
        let line = format!("{} {}", quoted_path(&self.place.path(OWNER)), words.join(" "));
        let mut script = Program::Script.command();
        script.env("COLUMNS", room().to_string()).args(["-q", "-e", "-c", &line, "/dev/null"]);
        let typed: String = lines.iter().map(|line| format!("{line}\n")).collect();
        ran_with(&mut script, typed.as_bytes())
    }

    /// Runs `luciactl` on the owner's computer and returns its output.
    pub(super) fn owner(&self, arguments: &[&str]) -> Result<String, DemoError> {
        ran(Program::Built(self.place.path(OWNER)).command().env("COLUMNS", room().to_string()).args(arguments))
    }
}
