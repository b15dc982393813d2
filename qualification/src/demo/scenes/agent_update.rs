//! Updates the agent of `web-1` to a good release, and then to one that crashes and is rolled back.

use std::io;

use super::{on_first_server, show};
use crate::demo::timeline::{Actor, Timeline};
use crate::quickstart::{Lab, Quickstart, SAMPLE_RELEASES};
use crate::terminal::Terminal;

const RELEASES: &str = "release /tmp/good 9.0.1; release /tmp/bad 9.0.2 exit-at-once";

pub(super) fn play(_: &Lab, fleet: &mut Quickstart, screen: &Timeline) -> io::Result<()> {
    Terminal::open(&fleet.laptop, "root", &format!("{SAMPLE_RELEASES}{RELEASES}"))?.finish()?;
    on_first_server(fleet, &format!("{SAMPLE_RELEASES}shorten_trials 5"))?;
    screen.print_entry(
        Actor::Demo,
        "/tmp/good has agent 9.0.1. /tmp/bad has 9.0.2, which crashes. A trial takes 5 s here, instead of 3 min.",
    );
    show(screen, fleet.sign("luciactl agents update /tmp/good web-1")?, &["confirmed"])?;
    let rollback = ["9.0.2 was rolled back to 9.0.1", "101"];
    show(screen, fleet.sign("luciactl agents update /tmp/bad web-1; test $? = 1")?, &rollback)?;
    show(screen, fleet.as_owner("luciactl agents")?, &["9.0.1"])?;
    show(screen, fleet.as_owner("luciactl why web-1")?, &rollback).map(drop)
}
