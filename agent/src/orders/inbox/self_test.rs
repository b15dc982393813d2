//! Proves, for the trial of a release, that it tells an owner's order from a forged one.

use lucia_daemon::failure::Failure;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::Clock;
use lucia_proto::orders::self_test::forge_and_verify;
use lucia_proto::orders::{OrderRefusal, SignedOrder};
use lucia_proto::pki::key::PrivateKey;

use super::OrderInbox;
use crate::orders::execute::{NodeContext, OrderError};
use crate::orders::job_for_order;
use crate::orders::record::{OrderRecord, verified_body};

impl OrderInbox {
    /// Verifies the order of the job in `job_unit`, if there is one, and an order that the node's own key signed. Stores
    /// and runs nothing.
    ///
    /// # Errors
    /// If either is judged wrongly, and until the worker time has arrived.
    pub fn test_verification(
        &self,
        job_unit: Option<&str>,
        hostname: &Hostname,
        key: &PrivateKey,
        clock: &dyn Clock,
    ) -> Result<(), Failure> {
        let (since_boot, now) = (clock.since_boot(), clock.now());
        let node = NodeContext {
            hostname,
            former_hostname: None,
            machine: None,
            start_id: None,
            former_starts: &[],
            since_boot,
            now,
        };
        let is_in_unit = |signed: &&SignedOrder| {
            let job = verified_body(signed).and_then(|body| job_for_order(signed.id(), &body));
            job.is_some_and(|job| Some(job.unit_name().as_str()) == job_unit)
        };
        if let Some(signed) = self.record.iter().flat_map(OrderRecord::open_job_orders).find(is_in_unit) {
            // Both refusals come after the signatures have been checked.
            match self.verify_into_next_record(signed, node).map_err(|refused| refused.why) {
                Ok(_) | Err(OrderError::Refused(OrderRefusal::AlreadyDone | OrderRefusal::Expired { .. })) => {}
                Err(why) => return Err(Failure::with_context("cannot verify the order that installed it", why)),
            }
        }
        // A node that has never had a roster takes no orders.
        if self.roster.version() == 0 {
            return Ok(());
        }
        let (policy, record) = (self.read_policy(), self.record.as_ref().ok_or(OrderRefusal::NoFreshness)?);
        let forged = forge_and_verify(&self.check_context(record, &policy, hostname, since_boot)?, key)?;
        if forged.is_some_and(|forged| self.verify_into_next_record(&forged, node).is_ok()) {
            return Err(Failure::new("it accepts an order that no owner signed"));
        }
        Ok(())
    }
}
