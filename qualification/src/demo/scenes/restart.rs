//! Reboots `web-1`, and waits until it reports the result from its next boot.

use std::io;

use super::show;
use crate::demo::timeline::Timeline;
use crate::quickstart::{Lab, Quickstart};

pub(super) fn play(_: &Lab, fleet: &mut Quickstart, screen: &Timeline) -> io::Result<()> {
    let restart = fleet.sign("luciactl reboot web-1")?;
    let server = fleet.servers.get_mut("web-1").ok_or(io::ErrorKind::NotFound)?;
    server.follow_reboot().map_err(io::Error::other)?;
    show(screen, restart, &["rebooted"]).map(drop)
}
