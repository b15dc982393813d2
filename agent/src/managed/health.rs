//! The health loop: looks for out-of-memory kills, and at containers outside stacks, arrays and disks.

use std::time::Duration;

use lucia_daemon::clock::shortened_for_tests;
use lucia_proto::base::bounded::Text;
use tokio::time::sleep;

use super::shared::DaemonState;
use crate::docker::project::ListedService;
use crate::health::arrays::degraded_arrays;
use crate::health::oom::OomWatch;
use crate::health::smart::SmartWatch;
use crate::host::root::Root;
use crate::stacks::outside::OutsideWatch;
use crate::systemd::Runner;
use crate::usage::SAMPLE_EVERY;

const SMART_EVERY: Duration = Duration::from_secs(3600);

/// Disks are asked beside the rest, since one that fails can take long to answer.
pub(super) async fn watch_health_forever(runner: &impl Runner, root: &Root, shared: &DaemonState) -> String {
    let kills_and_containers = async {
        let (mut outside, mut kills) = (OutsideWatch::default(), OomWatch::default());
        loop {
            shared.health.send_modify(|health| health.arrays = degraded_arrays(root));
            let (containers, all) = outside.read_containers(root).await;
            let oom_kills = kills.read_victims(root, runner, &all, shared.clock.now()).await;
            if !all.is_empty() {
                let named = |it: ListedService| Some((it.id.to_string(), Text::from_str_lossy(it.name()?)?));
                shared
                    .container_names
                    .send_replace(all.into_iter().filter(ListedService::is_running).filter_map(named).collect());
            }
            shared.health.send_modify(|health| (health.containers, health.oom_kills) = (containers, oom_kills));
            sleep(shortened_for_tests("sample", SAMPLE_EVERY)).await;
        }
    };
    let disks = async {
        let mut smart = SmartWatch::default();
        loop {
            let disks = smart.read_disks(root, runner).await;
            shared.health.send_modify(|health| health.disks = disks);
            sleep(SMART_EVERY).await;
        }
    };
    tokio::select! {
        ended = kills_and_containers => ended,
        ended = disks => ended,
    }
}
