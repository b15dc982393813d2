//! This controller's bundle and roster: what the worker published, verified as a node verifies it.
//!
//! The controller has the root, so it trusts a bundle as nodes do, and a roster if a worker of that bundle signed it.
//! Neither can be rolled back: the roster's mark is on disk before the roster takes effect.

use std::sync::Arc;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::json::{self};
use lucia_proto::base::limits::{JSON_DEPTH_MAX, QUEUE_FILE_MAX, SIGNED_ROSTER_MAX};
use lucia_proto::owners::roster::{self, SignedRoster, TakenRoster, VerifiedRoster};
use lucia_proto::pki::bundle::{self, SignedBundle, VerifiedBundle};
use lucia_proto::pki::chain::Root;

/// A bundle, and the roster that one of its workers signed.
#[derive(Clone, Debug)]
pub(crate) struct Trust {
    pub(crate) bundle: Arc<VerifiedBundle>,
    /// Absent while the fleet has none.
    pub(crate) roster: Option<Arc<VerifiedRoster>>,
}

/// The worker's files as last read.
#[derive(Debug, Default)]
pub(super) struct FilesRead {
    /// Digests of bundle and roster, so that the same bytes are not verified twice.
    pub(super) files: Option<(Option<Digest>, Option<Digest>)>,
    pub(super) mark: Option<TakenRoster>,
    /// The last message logged about them, to avoid repeating it.
    pub(super) last_warning: String,
}

impl Trust {
    /// Whether it is the very same one, not merely an equivalent.
    pub(crate) fn ptr_eq(&self, other: &Self) -> bool {
        let roster = |trust: &Self| trust.roster.as_ref().map(Arc::as_ptr);
        Arc::ptr_eq(&self.bundle, &other.bundle) && roster(self) == roster(other)
    }
}

/// Returns the trust after reading these files. A rejected file leaves the current value in place; the reasons are for
/// the log.
pub(super) fn update_trust_from_files(
    current: Option<&Trust>,
    high_water_mark: Option<&TakenRoster>,
    root: &Root,
    bundle: Option<&[u8]>,
    roster: Option<&[u8]>,
) -> (Option<Trust>, Vec<Failure>) {
    let mut refused = Vec::new();
    let current_bundle = current.map(|current| &current.bundle);
    let bundle = bundle.map(|bytes| verify_bundle_update(current_bundle.map(AsRef::as_ref), root, bytes));
    let bundle = bundle.and_then(|taken| taken.map_err(|error| refused.push(error)).ok());
    let Some(bundle) = bundle.map(Arc::new).or_else(|| current_bundle.cloned()) else { return (None, refused) };
    let roster = roster.map(|bytes| verify_roster_update(high_water_mark, &bundle, &root.sha256(), bytes));
    let roster = roster.and_then(|taken| taken.map_err(|error| refused.push(error)).ok());
    let roster = roster.map(Arc::new).or_else(|| current?.roster.clone());
    (Some(Trust { bundle, roster }), refused)
}

fn verify_bundle_update(
    current: Option<&VerifiedBundle>,
    root: &Root,
    bytes: &[u8],
) -> Result<VerifiedBundle, Failure> {
    let signed: SignedBundle = json::from_slice(bytes, QUEUE_FILE_MAX, JSON_DEPTH_MAX)
        .or_failed("bundle.json in owner-responses is malformed")?;
    let accepted = signed.verify(root).and_then(|verified| bundle::accept_unless_rollback(current, verified));
    accepted.or_failed("rejected bundle.json in owner-responses")
}

fn verify_roster_update(
    high_water_mark: Option<&TakenRoster>,
    bundle: &VerifiedBundle,
    fleet_id: &Digest,
    bytes: &[u8],
) -> Result<VerifiedRoster, Failure> {
    let signed: SignedRoster = json::from_slice(bytes, SIGNED_ROSTER_MAX, JSON_DEPTH_MAX)
        .or_failed("roster.json in owner-responses is malformed")?;
    let accepted = signed
        .verify(bundle, fleet_id)
        .and_then(|verified| roster::accept_unless_rollback(high_water_mark, verified, bundle));
    accepted.or_failed("rejected roster.json in owner-responses")
}

#[cfg(test)]
mod tests {
    use super::*;
    use lucia_proto::base::time::UnixTime;
    use lucia_proto::test_support::{OrderWorld, TestCa};

    const NOW: UnixTime = UnixTime::from_secs(1_795_982_400);

    fn to_json<T: serde::Serialize>(value: &T) -> Vec<u8> {
        json::to_string(value).unwrap().into_bytes()
    }

    #[test]
    fn foreign_or_older_roster_is_rejected() {
        let mut world = OrderWorld::new(NOW);
        let root = world.ca.root();
        let bundle = to_json(world.bundle.signed());
        let fifth = to_json(world.roster.signed());
        let mark = world.roster.high_water_mark();
        let (trust, refused) = update_trust_from_files(None, None, &root, Some(&bundle), Some(&fifth));
        let trust = trust.unwrap();
        assert!(refused.is_empty() && trust.roster.as_ref().unwrap().version() == 5);
        world.change_roster(|_| ());
        let (sixth, older) = (to_json(world.roster.signed()), world.roster.high_water_mark());
        world.change_roster(|roster| {
            roster.version = 5;
            roster.owners.truncate(1);
        });
        let another = to_json(world.roster.signed());
        let foreign = TestCa::with_keys(NOW, 101);
        let forged = to_json(&SignedRoster::sign(world.roster.roster(), &foreign.worker_key).unwrap());
        let version = |current: Option<&Trust>, mark, bundle: &[u8], roster: &[u8]| {
            let (trust, refused) = update_trust_from_files(current, mark, &root, Some(bundle), Some(roster));
            (trust.and_then(|trust| Some(trust.roster?.version())), refused.len())
        };
        assert_eq!(version(Some(&trust), Some(&mark), &bundle, &sixth), (Some(6), 0));
        for (name, current, mark, roster) in [
            ("older", Some(&trust), Some(&older), &fifth),
            ("another of the same version", Some(&trust), Some(&mark), &another),
            ("of another worker", Some(&trust), Some(&mark), &forged),
            ("half a file", Some(&trust), Some(&mark), &fifth[..fifth.len() / 2].to_vec()),
        ] {
            assert_eq!(version(current, mark, &bundle, roster), (Some(5), 1), "{name}");
            // After a restart only the mark remembers.
            assert_eq!(version(None, mark, &bundle, roster), (None, 1), "{name}");
        }
        let second = to_json(&world.ca.signed_bundle(2, NOW));
        assert_eq!(version(Some(&trust), Some(&mark), &second, &fifth), (Some(5), 1), "an older bundle");
        let theirs = to_json(&foreign.signed_bundle(9, NOW));
        assert_eq!(version(Some(&trust), Some(&mark), &theirs, &fifth), (Some(5), 1), "another root's bundle");
        assert_eq!(version(None, None, &theirs, &fifth), (None, 1), "and nothing else");
        // Missing files change nothing.
        let (same, refused) = update_trust_from_files(Some(&trust), Some(&mark), &root, None, None);
        assert!(refused.is_empty() && same.unwrap().roster.unwrap().version() == 5);
    }

    /// A stolen worker key signs a version that no honest roster will ever reach.
    #[test]
    fn retiring_a_worker_resets_the_roster_version_floor() {
        let mut world = OrderWorld::new(NOW);
        let root = world.ca.root();
        let honest = world.roster.roster().clone();
        world.change_roster(|roster| roster.version = 1 << 53);
        let (far, taken) = (to_json(world.roster.signed()), world.roster.high_water_mark());
        let third = to_json(world.bundle.signed());
        let current = update_trust_from_files(None, None, &root, Some(&third), Some(&far)).0.unwrap();
        let fresh = lucia_proto::test_support::key(98);
        let mut bundle = world.ca.bundle(4, NOW);
        bundle.workers = vec![fresh.public().to_pem()];
        let fourth = to_json(&SignedBundle::sign(&bundle, &world.ca.root_key).unwrap());
        let resigned = to_json(&SignedRoster::sign(&honest, &fresh).unwrap());
        let before = to_json(&SignedRoster::sign(&honest, &world.ca.worker_key).unwrap());
        for current in [Some(&current), None] {
            assert_eq!(
                update_trust_from_files(current, Some(&taken), &root, Some(&third), Some(&before)).1.len(),
                1,
                "its key counts still"
            );
            let (trust, refused) =
                update_trust_from_files(current, Some(&taken), &root, Some(&fourth), Some(&resigned));
            let trust = trust.unwrap();
            assert!(refused.is_empty() && trust.roster.as_ref().unwrap().version() == 5, "{refused:?}");
            // Restoring both old files and restarting gains nothing.
            let taken = trust.roster.as_ref().unwrap().high_water_mark();
            for (bundle, roster) in [(&third, &far), (&third, &before), (&fourth, &far)] {
                let (trust, refused) = update_trust_from_files(None, Some(&taken), &root, Some(bundle), Some(roster));
                assert!(trust.unwrap().roster.is_none() && refused.len() == 1);
            }
        }
    }
}
