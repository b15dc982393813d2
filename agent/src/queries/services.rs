//! `services`: failed and running units, or one unit.

use lucia_daemon::failure::Failure;
use lucia_proto::node::services::{Services, UnitList};

use crate::systemd::dbus::Systemd;

pub(super) async fn list_units(query: &Services) -> Result<UnitList, Failure> {
    let list = Systemd::list_units(query.unit.as_ref()).await?;
    match &query.unit {
        Some(unit) if list.units.count == 0 => Err(Failure::new(format!("this node has no unit named {unit}"))),
        Some(_) | None => Ok(list),
    }
}
