//! Boots a new server from the user data that `luciactl` prints. No person approves it.

use std::io;

use super::show;
use crate::cloud_init;
use crate::demo::timeline::{Actor, Timeline};
use crate::quickstart::{Lab, Quickstart};

const CREATE: &str = "luciactl join-token create edge --names 'edge-*' --label role=edge \
    --cloud-init --repository http://packages.example.org/lucia --to ~/user-data";

pub(super) fn play(lab: &Lab, fleet: &mut Quickstart, screen: &Timeline) -> io::Result<()> {
    cloud_init::serve_packages(fleet)?;
    show(screen, fleet.as_owner("luciactl machines close")?, &["Not accepting"])?;
    show(screen, fleet.sign(CREATE)?, &["Saved"])?;

    screen.print_entry(Actor::Demo, "A new Debian machine, edge-1, boots with that user data.");
    let server = cloud_init::boot(lab, "edge-1", 30, &fleet.laptop.shell("cat /home/alice/user-data")?)?;
    let log = server.shell(
        "timeout 240 sh -c 'until journalctl -u lucia-join | grep -q \"is managed\"; do sleep 0.5; done'
        journalctl -t lucia-node-agent -u lucia-join -o cat; test ! -e /root/lucia-join-token || ! journalctl -n 50",
    )?;
    screen.print_entry(Actor::Node, &log);
    show(screen, fleet.as_owner("luciactl nodes show edge-1")?, &["role=edge", "Online"])?;
    show(screen, fleet.as_owner("luciactl join-token list")?, &["used up", "1 of 1", "edge-1"])?;
    fleet.as_owner("luciactl nodes remove edge-1 --yes")?.finish().map(drop)
}
