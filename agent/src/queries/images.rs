//! `check-updates` for a stack: has the stacks loop compare its images with their registries.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lucia_daemon::failure::Failure;
use lucia_proto::node::updates::UpdateCheck;
use lucia_proto::stacks::names::StackName;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::host::root::Root;
use crate::stacks::monitor::ImageChecks;
use crate::stacks::stored::list_stacks;

/// Registries count requests, so a controller must not use up the node's share.
const CHECKS_MAX: usize = 6;
const CHECKS_WITHIN: Duration = Duration::from_secs(600);

/// What the stacks loop shares with asks.
#[derive(Debug, Default)]
pub struct SharedImageChecks {
    /// The stacks that wait for a check.
    pub wanted: watch::Sender<BTreeSet<StackName>>,
    /// What the last checks have found.
    pub found: watch::Sender<ImageChecks>,
    started: watch::Sender<BTreeMap<StackName, Vec<Instant>>>,
}

impl SharedImageChecks {
    pub(crate) fn request(&self, root: &Root, stack: StackName, now: Instant) -> Result<UpdateCheck, Failure> {
        if !list_stacks(root).contains(&stack) {
            return Err(Failure::new("the node does not have this stack"));
        }
        let checked_at = self.found.borrow().get(&stack).map(|(at, _)| *at);
        let started = self.started.send_if_modified(|all| {
            let times = all.entry(stack.clone()).or_default();
            times.retain(|at| now - *at < CHECKS_WITHIN);
            (times.len() < CHECKS_MAX).then(|| times.push(now)).is_some()
        });
        self.wanted.send_if_modified(|wanted| started && wanted.insert(stack));
        Ok(UpdateCheck { started, checked_at, packages: None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::scratch::Scratch;

    #[test]
    fn controller_gets_few_checks_and_only_of_known_stacks() {
        let (scratch, checks, now) = (Scratch::new(), SharedImageChecks::default(), Instant::now());
        scratch.put("var/lib/lucia/stacks/.state/shop/lock", "");
        let starts =
            |name: &str, at| checks.request(&scratch.root(), name.parse().unwrap(), at).ok().map(|it| it.started);
        assert_eq!((0..20).filter(|_| starts("shop", now) == Some(true)).count(), CHECKS_MAX);
        assert_eq!([starts("shop", now + CHECKS_WITHIN), starts("blog", now)], [Some(true), None]);
    }
}
