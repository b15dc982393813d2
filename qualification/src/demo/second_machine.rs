//! A second machine that waits for approval in its installer, so that there is something to do on the page.

use std::fs;

use lucia_proto::pki::key::{Fingerprint, VerificationCode};

use super::DemoError;
use super::demo_dir::quoted_path;
use super::machine::{AGENT, boot_second_installer, parse_fingerprint, parse_word_after, run_on};
use super::site::Site;
use super::timeline::{Actor, Timeline};
use crate::node::Node;

/// The name it will get.
pub(super) const SECOND: &str = "demo-2";
/// The command that shows its screen.
pub(super) const SCREEN: &str = "demo-2-screen";

/// The unit in which it waits for its approval.
const WAIT_UNIT: &str = "wait-install";
/// What its screen shows once it is approved.
const GRANTED: &str = "Granted: an installer would erase the disk now. The demo stops here.";
/// Where the agent stores its installation grant.
const GRANT: &str = "installation.json";

/// The machine, as its own screen shows it.
pub(super) struct SecondMachine {
    pub(super) fingerprint: Fingerprint,
    pub(super) code: VerificationCode,
    /// Runs until dropped.
    installer: Node,
}

impl SecondMachine {
    /// Boots the machine and runs discovery. It then waits for approval, as an installer does.
    pub(super) fn boot(site: &Site, screen: &Timeline) -> Result<Self, DemoError> {
        site.ctl(&["machines", "open", "--minutes", "60"])?;
        let installer = boot_second_installer(site)?;
        let shown = run_on(&installer, &[AGENT, "discover"])?;
        screen.print_entry(
            Actor::Console,
            &format!("a second machine in its installer: lucia-node-agent discover\n{shown}"),
        );
        let (fingerprint, code) = (parse_fingerprint(&shown)?, parse_word_after(&shown, "Verification code:")?);
        let saved_screen = site.place.path("log").join(SCREEN);
        // Its initial output, then whatever it has printed since.
        let lines = format!(
            "cat {}\nexec nsenter --target={} --all -- journalctl _SYSTEMD_UNIT={WAIT_UNIT}.service --output cat --no-pager --quiet\n",
            quoted_path(&saved_screen),
            installer.leader_pid(),
        );
        let made = fs::write(&saved_screen, &shown).and_then(|()| site.place.write_script(SCREEN, &lines));
        made.map_err(|err| DemoError::Io { path: saved_screen, err })?;
        let waits = format!("lucia-node-agent wait-install && echo '{GRANTED}'");
        run_on(&installer, &["systemd-run", "--quiet", "--unit", WAIT_UNIT, "/bin/sh", "-c", &waits])?;
        Ok(Self { fingerprint, code, installer })
    }

    /// Whether it has received its installation grant.
    pub(super) fn is_granted(&self) -> bool {
        self.installer.root().join("var/lib/lucia/agent").join(GRANT).exists()
    }
}
