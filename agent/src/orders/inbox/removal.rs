//! Verifies the worker's notice of removal. It needs neither the record of orders, nor the worker time, nor the disk.

use lucia_proto::node::removal::RemovalReply;
use lucia_proto::pki::bundle;
use lucia_proto::pki::key::Fingerprint;

use super::OrderInbox;
use super::offer::OfferError;
use crate::ending::Ending;

impl OrderInbox {
    /// Returns how the notice ends this node. A bundle or roster that is invalid or older than the node's is ignored.
    ///
    /// # Errors
    /// If no worker in the newest bundle has barred `key`. Nothing has changed then.
    pub fn verify_removal(&mut self, reply: &RemovalReply, key: &Fingerprint) -> Result<Ending, OfferError> {
        let offered = reply.bundle.verify(&self.fleet_root);
        let offered = offered.and_then(|new| bundle::accept_unless_rollback(self.bundle.as_ref(), new));
        let bundle = offered.ok().or_else(|| self.bundle.clone()).ok_or(OfferError::NoBundle)?;
        let notice = reply.notice.verify(&bundle, &self.fleet, key);
        let notice = notice.map_err(|error| OfferError::Refused("notice of removal", error.into()))?;
        tracing::warn!("the fleet removed this node at {}", notice.at);

        self.roster.reverify_with_bundle(&bundle, &self.fleet);
        let offered =
            reply.roster.as_ref().and_then(|roster| roster.verify_even_without_rules(&bundle, &self.fleet).ok());
        let newer = offered.and_then(|roster| self.roster.with_newer_roster(roster, &bundle).ok()?);
        let Some(roster) = newer.as_ref().unwrap_or(&self.roster).trusted_roster() else { return Ok(Ending::Barred) };
        Ok(match notice.verify_wipe(&self.read_policy().rules, roster) {
            Ok(Some(_)) => Ending::Wipe,
            Ok(None) => Ending::Barred,
            Err(refusal) => {
                tracing::warn!("the order to wipe this node is refused: {}", crate::host::error_chain(&refusal));
                Ending::Barred
            }
        })
    }
}
