//! A job's own check of its signers. The daemon stops a withdrawn job too, but through PID 1, which can be slow.

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_proto::orders::{Actor, OrderId};
use lucia_proto::pki::bundle::SignedBundle;

use crate::client::config::TrustConfig;
use crate::host::root::Root;
use crate::host::state::{StateDir, StateFile};
use crate::orders::record::queued_order;
use crate::owners::policy;
use crate::owners::stored::CurrentRoster;

/// Checks a queued order against the roster and the policy that are on disk now.
///
/// # Errors
/// If its signers may no longer give it, or that is unknown.
pub fn require_authorized(root: &Root, state: &StateDir, order: OrderId) -> Result<(), Failure> {
    let (fleet_root, mut roster) = (TrustConfig::load(root)?.root, CurrentRoster::load(state));
    if let Some(bundle) = state.read_json_or_ignore::<SignedBundle>(StateFile::Bundle) {
        roster.reverify_with_bundle(&bundle.verify(&fleet_root)?, &fleet_root.sha256());
    }
    let unknown = || Failure::new("the node has no valid roster; run `lucia-node-agent why` on it");
    queued_order(state, order)?
        .check_authorized_by_owners(
            Actor::Node,
            &policy::read(root).rules,
            roster.trusted_roster().ok_or_else(unknown)?,
        )
        .or_failed("its order is no longer allowed")
}
