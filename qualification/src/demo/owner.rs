//! The first owner. Her key stays on her own computer, and she is added to the roster on the worker's host by a code
//! that both ends derive from the key. From then on, nodes accept orders that she signed, and none from the controller.

use std::fs;
use std::io::{self, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;

use lucia_proto::pki::key::{Fingerprint, VerificationCode};
use serde::Deserialize;

use super::DemoError;
use super::daemon::{SHORT_TIMEOUT, run_command, run_with_input};
use super::demo_dir::{DemoDir, NAME, OWNER, quoted_path};
use super::site::{Site, parse_json};
use super::timeline::{Actor, Timeline, output_width};
use crate::program::Program;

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
pub(super) fn add_first_owner(site: &mut Site, screen: &Timeline) -> Result<(), DemoError> {
    let laid = set_up_computer(&site.place, site.network.netns_pid());
    laid.map_err(|err| DemoError::Io { path: site.place.path(MACHINE), err })?;
    let root = site.place.root_file().to_string_lossy().into_owned();
    let url = format!("https://{NAME}:8443");
    let login = ["--json", "login", &url, "--root", &root, "--name", OWNER, "--no-wait"];
    let application: LoginOutput = parse_json(&site.ctl_as_owner(&login)?)?;
    let (code, hex) = (application.verification_code.to_string(), application.fingerprint.to_string());
    let [first, second] = application.fingerprint.display_rows();
    screen.print_entry(
        Actor::Person,
        &format!(
            "luciactl login {url} --root root.pem --name {OWNER}\n\
             code         {code}\nfingerprint  {first}\n             {second}"
        ),
    );
    let pending = site.wait("her application on the worker's host", SHORT_TIMEOUT, |site| {
        site.worker(&["owner", "pending"]).ok().filter(|output| output.contains(&code))
    })?;
    screen.print_entry(Actor::Worker, &format!("lucia-enrollment-worker owner pending\n{pending}"));
    let output = site.worker(&["owner", "approve", &code, "--fingerprint", &hex])?;
    screen.print_entry(
        Actor::Worker,
        &format!("lucia-enrollment-worker owner approve {code} \\\n--fingerprint {hex}\n{output}"),
    );
    let roster =
        site.wait("the roster on her computer", SHORT_TIMEOUT, |site| site.ctl_as_owner(&["account", "owners"]).ok())?;
    screen.print_entry(Actor::Person, &format!("luciactl account owners\n{roster}"));
    Ok(())
}

/// Sets up her computer: a private passphrase, and a name for the controller's address.
fn set_up_computer(place: &DemoDir, netns_pid: u32) -> io::Result<()> {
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
        "nsenter --net=/proc/{netns_pid}/ns/net unshare --mount --propagation private sh -c {} {OWNER} \"$@\"",
        super::demo_dir::quoted(&inside)
    );
    place.write_command(OWNER, netns_pid, &line)
}

impl Site {
    /// Types these lines at a terminal on the owner's computer, and returns the screen.
    pub(super) fn owner_at_terminal(&self, arguments: &[&str], lines: &[&str]) -> Result<String, DemoError> {
        let words: Vec<String> = arguments.iter().map(|word| super::demo_dir::quoted(word)).collect();
        let line = format!("{} {}", quoted_path(&self.place.path(OWNER)), words.join(" "));
        let mut script = Program::Script.command();
        script.env("COLUMNS", output_width().to_string()).args(["-q", "-e", "-c", &line, "/dev/null"]);
        let typed: String = lines.iter().map(|line| format!("{line}\n")).collect();
        run_with_input(&mut script, typed.as_bytes())
    }

    /// Runs `luciactl` on the owner's computer and returns its output.
    pub(super) fn ctl_as_owner(&self, arguments: &[&str]) -> Result<String, DemoError> {
        run_command(
            Program::Built(self.place.path(OWNER)).command().env("COLUMNS", output_width().to_string()).args(arguments),
        )
    }
}
