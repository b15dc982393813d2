//! Follows the log of a service on `web-1` while it writes new lines.

use std::io;

use super::on_first_server;
use crate::demo::timeline::{Actor, Timeline};
use crate::quickstart::{Lab, Quickstart};

const START_SERVICE: &str =
    "mkfifo /run/shop; systemd-run -u shop sh -c 'echo listening on port 8080; exec cat <>/run/shop'";

pub(super) fn play(_: &Lab, fleet: &mut Quickstart, screen: &Timeline) -> io::Result<()> {
    on_first_server(fleet, START_SERVICE)?;
    screen.print_entry(Actor::Demo, "The service shop runs on web-1, and is about to get two requests.");
    let mut log = fleet.as_owner("luciactl logs web-1 shop --follow")?;
    log.read_until("listening on")?;
    for request in ["GET /cart 200", "POST /checkout 201"] {
        on_first_server(fleet, &format!("echo {request} >/run/shop"))?;
        log.read_until(request)?;
    }
    screen.print_entry(Actor::Person, &log.interrupt()?);
    Ok(())
}
