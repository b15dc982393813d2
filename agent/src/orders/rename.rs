//! `rename`: the node takes the new name once the controller reports it and the hostname matches (`managed/names`).

use lucia_proto::orders::RenameNode;

use super::execute::{Execute, NodeContext, OrderError, OrderPlan};

impl Execute for RenameNode {
    fn plan(&self, node: &NodeContext<'_>) -> Result<OrderPlan, OrderError> {
        // By then the certificate may be under either name.
        if ![&self.hostname, &self.new_hostname].contains(&node.hostname) {
            return Err(OrderError::OtherNode(self.hostname.clone()));
        }
        if node.machine != Some(&self.new_hostname) {
            return Err(OrderError::MachineName(self.new_hostname.clone()));
        }
        Ok(OrderPlan::Nothing)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use lucia_proto::base::names::Hostname;
    use lucia_proto::base::time::UnixTime;

    use super::*;

    #[test]
    fn rename_requires_the_new_hostname_on_the_machine() {
        let name = |text: &str| text.parse::<Hostname>().unwrap();
        let order = RenameNode { hostname: name("old"), new_hostname: name("new") };
        for (hostname, machine, want) in [
            ("old", Some("new"), "Ok(Nothing)"),
            ("new", Some("new"), "Ok(Nothing)"),
            ("old", Some("old"), "Err(MachineName"),
            ("old", None, "Err(MachineName"),
            ("other", Some("new"), "Err(OtherNode"),
        ] {
            let (hostname, machine) = (name(hostname), machine.map(name));
            let (since_boot, now) = (Duration::ZERO, UnixTime::EPOCH);
            let machine = machine.as_ref();
            let node = NodeContext {
                hostname: &hostname,
                former_hostname: None,
                machine,
                start_id: None,
                former_starts: &[],
                since_boot,
                now,
            };
            let found = format!("{:?}", order.plan(&node));
            assert!(found.starts_with(want), "{hostname} {machine:?}: {found}");
        }
    }
}
