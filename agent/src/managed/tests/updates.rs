//! What heartbeats say about the agent's last update.

use lucia_proto::base::digest::Digest;
use lucia_proto::node::agent_update::LastUpdate;
use lucia_proto::node::heartbeat::Heartbeat;
use serde_json::json;

use super::*;
use crate::host::state::StateFile;

/// Returns the time that the last heartbeat gives for a rollback, on a machine whose clock is an hour slow.
async fn reported_rollback_time(rolled_back_at: u64, key_created_at: u64) -> Option<u64> {
    let mut world = DaemonFixture::with_certificate(i64::try_from(6 * DAY + 12 * HOUR).unwrap());
    world.wall = UnixTime::from_secs(START - HOUR);
    let (at, release) = (UnixTime::from_secs(rolled_back_at), json!({"version": "0.5.0", "id": Digest::ZERO}));
    let trial = json!({"number": 1, "release": release, "former": release, "beganAt": at, "wasOnline": true,
        "watcherStarts": 1, "verdict": {"outcome": "rolled-back", "at": at}});
    world.scratch.put("usr/lib/lucia/updates.json", &json!({"trials": [trial]}).to_string());
    // The key has been sealed since.
    for (file, modified) in [(StateFile::Csr, key_created_at), (StateFile::Key, START - HOUR)] {
        let file = std::fs::File::open(world.root().state().join(file.as_str())).unwrap();
        file.set_modified(std::time::UNIX_EPOCH + Duration::from_secs(modified)).unwrap();
    }

    let ran = world.run(70, with_challenges(|_| accepted_reply())).await;
    let last = ran.fake.seen().into_iter().rfind(|seen| seen.call == Endpoint::Heartbeat).unwrap();
    let heartbeat: Heartbeat = lucia_proto::base::json::from_str(&last.report, 1 << 20, 24).unwrap();
    LastUpdate::from_extensions(&heartbeat.extensions).map(|update| update.at.secs())
}

#[tokio::test(start_paused = true)]
async fn rollback_is_reported_in_the_controllers_time() {
    assert_eq!(reported_rollback_time(START - DAY, START - 2 * DAY).await, Some(START - DAY + HOUR));
}

#[tokio::test(start_paused = true)]
async fn rollback_under_an_earlier_key_is_not_reported() {
    assert_eq!(reported_rollback_time(START - DAY, START - DAY).await, None);
}
