//! What a full roster with rules adds to a steady heartbeat.

use std::path::Path;

use lucia_daemon::clock;
use lucia_people::api::host_api::StatusView;
use lucia_proto::node::heartbeat::HeartbeatReply;
use lucia_proto::orders::exchange::OrdersReport;
use lucia_proto::owners::owner::{Owner, Role};
use lucia_proto::owners::roster::Roster;
use lucia_proto::test_support::{TestOwner, rule};
use lucia_tests::sim::Failure;

use crate::figures::{Figures, Goal};
use crate::fleet::{Driver, Fleet, Layout};
use crate::people::retry_until_ok;
use crate::size::Size;
use crate::waiting_nodes::{send_heartbeat, up_to_date_report};

const NODES: u32 = 100;
const PEOPLE: u8 = 32;
const RULES_EACH: u8 = 8;

pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    let further = Driver::generated(bin, size.count(NODES), Layout::WithHistory(0))?.drive(|runtime, fleet| {
        runtime.block_on(async {
            for node in &mut fleet.nodes {
                send_heartbeat(node, None, None).await?;
            }
            let without = count_checks(fleet, up_to_date_report().roster_version).await?;
            let version = fill_roster(fleet).await?;
            // A node that lacks the roster must be counted, or this would measure nothing.
            if count_checks(fleet, 0).await? <= without {
                return Err("no node got the roster".into());
            }
            Ok(count_checks(fleet, version).await? - without)
        })
    })?;
    let name =
        format!("further signature checks in a steady heartbeat, for {PEOPLE} people with {RULES_EACH} rules each");
    figures.add(&name, further, "", Goal::Exactly(0.0));
    Ok(())
}

/// Returns the roster's version, once the controller has it.
async fn fill_roster(fleet: &Fleet) -> Result<u64, Failure> {
    let rules =
        Vec::from_iter((0..RULES_EACH).map(|rack| rule("restart-service,logs,stack:shop", &format!("rack-{rack}-*"))));
    let mut version = 0;
    for number in 0..PEOPLE {
        let (who, name) = (TestOwner::new("someone", 100 + 2 * number), format!("person-{number}").parse()?);
        let mut person = Owner { name, rules: rules.clone(), ..who.entry(Role::Permitted) };
        person.keys.truncate(1);
        fleet.site.edit_roster(clock::now(), |edit| {
            version = edit.add_member(person, who.key.public().fingerprint())?.version();
            Ok(())
        })?;
    }
    retry_until_ok(|| {
        let roster: Roster = serde_json::from_slice(&fleet.site.ctl(&["--json", "account", "owners"])?.stdout)?;
        if roster.version == version { Ok(version) } else { Err("the controller lacks the roster".into()) }
    })
    .await
}

/// Returns the checks for one heartbeat: those of the controller, and one on the node if the reply has a roster.
async fn count_checks(fleet: &mut Fleet, roster_version: u64) -> Result<f64, Failure> {
    let by_controller = |fleet: &Fleet| -> Result<u64, Failure> {
        let status: StatusView = serde_json::from_slice(&fleet.site.ctl(&["--json", "status"])?.stdout)?;
        Ok(status.counters.public_key_operations)
    };
    let (before, mut by_nodes) = (by_controller(fleet)?, 0);
    for node in &mut fleet.nodes {
        node.orders = Some(OrdersReport { roster_version, ..up_to_date_report() });
        let reply: HeartbeatReply = serde_json::from_slice(&node.heartbeat().await?.body)?;
        by_nodes += u64::from(reply.orders.is_some_and(|orders| orders.roster.is_some()));
    }
    let checks = u32::try_from(by_controller(fleet)? - before + by_nodes)?;
    Ok(f64::from(checks) / f64::from(u32::try_from(fleet.nodes.len())?))
}
