//! `services`: failed and running units, or one unit.

use lucia_proto::node::services::{Services, UnitList};

use crate::host::failed::Failed;
use crate::units::pid1::Pid1;

pub(super) async fn read(ask: &Services) -> Result<UnitList, Failed> {
    let list = Pid1::units(ask.unit.as_ref()).await?;
    match &ask.unit {
        Some(unit) if list.units.count == 0 => Err(Failed::new(format!("this node has no unit named {unit}"))),
        Some(_) | None => Ok(list),
    }
}
