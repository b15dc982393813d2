//! Checks `web-1` for updates and installs two, one of them with an edited configuration file.

use std::io;

use super::{on_first_server, show};
use crate::demo::timeline::{Actor, Timeline};
use crate::quickstart::{Lab, Quickstart, SAMPLE_PACKAGES};

const PUBLISH_UPDATES: &str = "have shop libcart; echo 'port 8080' >>/etc/shop.conf
    sample shop 2; SUITE=stable-security sample libcart 1.1; publish";

pub(super) fn play(_: &Lab, fleet: &mut Quickstart, screen: &Timeline) -> io::Result<()> {
    on_first_server(fleet, &format!("{SAMPLE_PACKAGES}{PUBLISH_UPDATES}"))?;
    screen.print_entry(Actor::Demo, "Two packages on web-1 have new versions, and root has edited /etc/shop.conf.");
    show(screen, fleet.as_owner("luciactl updates check web-1")?, &[])?;
    show(screen, fleet.sign("luciactl updates install web-1")?, &["libcart", "/etc/shop.conf.dpkg-dist"])?;
    on_first_server(fleet, "grep 8080 /etc/shop.conf && grep 'version 1.1' /etc/libcart.conf")
}
