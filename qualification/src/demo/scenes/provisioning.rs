//! Boots three machines from one image with a provisioning token. No person approves them, and the third is one too many.

use std::io;
use std::path::Path;

use super::show;
use crate::demo::timeline::{Actor, Timeline};
use crate::node::Node;
use crate::packages::Suite;
use crate::program::Program;
use crate::provisioning::{install_package, set_up_site};
use crate::quickstart::{Lab, Quickstart};

const CREATE: &str = "luciactl join-token create images --issuer ~/issuer.pub --uses 2 --names 'choria-*'";
const WAIT_FOR_JOIN: &str =
    "timeout 120 sh -c 'until systemctl show -P SubState first-boot | grep -q \"exited\\|failed\"; do sleep 0.5; done'
    journalctl -t lucia-node-agent -o cat _SYSTEMD_UNIT=first-boot.service";

pub(super) fn play(lab: &Lab, fleet: &mut Quickstart, screen: &Timeline) -> io::Result<()> {
    screen.print_entry(
        Actor::Demo,
        "The site gets an issuer, a signing key and a helper. An image gets the issuer's token.",
    );
    set_up_site(fleet)?;
    show(screen, fleet.as_owner("luciactl machines close")?, &["Not accepting"])?;
    show(screen, fleet.sign(CREATE)?, &["--provisioning-token"])?;
    let (image, builder) = (lab.spec("image", 31, Suite::Trixie)?.upper, lab.boot("image", 31, Suite::Trixie)?);
    let join = install_package(fleet, &builder)?;
    builder.shell(&format!(
        "printf '[Service]\\nType=oneshot\\nRemainAfterExit=yes\\nExecStart={join}\\n[Unit]\\nAfter=multi-user.target\\n\
         [Install]\\nWantedBy=multi-user.target\\n' >/etc/systemd/system/first-boot.service; systemctl enable first-boot"
    ))?;
    builder.stop().map_err(io::Error::other)?;

    let mut tokens = Vec::new();
    for number in 1..=3 {
        let name = format!("choria-{number}");
        screen.print_entry(Actor::Demo, &format!("{name} boots from that image."));
        let machine = boot_copy(lab, &image, &name, 31 + number)?;
        screen.print_entry(Actor::Node, &machine.shell(WAIT_FOR_JOIN)?);
        if number == 3 {
            machine.shell("systemctl is-failed first-boot && ! lucia-node-provision status")?;
            break;
        }
        screen.print_entry(Actor::Node, &machine.shell("lucia-node-provision status")?);
        show(screen, fleet.as_owner(&format!("luciactl nodes show {name}"))?, &["Online"])?;
        tokens.push(machine.shell("cat /var/lib/lucia/credentials/current/server.jwt")?);
    }
    tokens.dedup();
    if tokens.len() != 2 {
        return Err(io::Error::other("both machines have the same server JWT"));
    }
    show(screen, fleet.as_owner("luciactl join-token list")?, &["2 of 2", "choria-3", "is used up"])?;
    ["choria-1", "choria-2"]
        .iter()
        .try_for_each(|name| fleet.as_owner(&format!("luciactl nodes remove {name} --yes"))?.finish().map(drop))
}

fn boot_copy(lab: &Lab, image: &Path, name: &str, number: u8) -> io::Result<Node> {
    let copy = lab.spec(name, number, Suite::Trixie)?.upper;
    let status =
        Program::Built("cp".into()).command().arg("-aT").args([image.join("root"), copy.join("root")]).status()?;
    if !status.success() {
        return Err(io::Error::other("cannot copy the image"));
    }
    // This gives the copy its own name and machine id.
    lab.boot(name, number, Suite::Trixie)
}
