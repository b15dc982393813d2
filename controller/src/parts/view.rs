//! Views that combine several parts. No lock is held across parts.

use lucia_people::diagnosis::{Diagnosis, DiagnosisInput, refused_orders_by_node};
use lucia_people::disks::ignore_keys;
use lucia_people::host_api::{Message, NodeLine, NodeView, NodesView};
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::exchange::OrdersReport;

use super::Parts;
use super::fleet::ServerRow;
use crate::refusal::Refusal;

impl ServerRow {
    /// The same diagnosis as `luciactl why` and the node's document show.
    pub(crate) fn diagnose(&self, now: UnixTime) -> Diagnosis {
        let known = DiagnosisInput {
            node: &self.line,
            directory: self.directory.as_ref(),
            sample: self.sample.as_ref(),
            usage: self.usage.as_ref(),
            orders: self.orders.as_ref(),
            updates: self.failed_check.as_ref(),
        };
        Diagnosis::from_input(&known, self.refused.clone(), now)
    }

    /// What needs attention, most urgent first, or empty.
    pub(crate) fn attention_summary(&self, now: UnixTime) -> String {
        self.diagnose(now).problem_summaries().join("; ")
    }
}

impl Parts {
    /// Every node.
    pub fn list_nodes(&self) -> NodesView {
        let now = self.clock.now();
        let mut nodes = self.fleet.node_lines(now);
        self.enrollment.fill_certificate_request_states(nodes.iter_mut(), now);
        NodesView { server_time: now, nodes, next: None }
    }

    /// At most `limit` nodes whose name comes after `after`.
    pub fn list_nodes_after(&self, after: Option<&Hostname>, limit: usize) -> NodesView {
        let (now, mut rows) = (self.clock.now(), self.server_rows());
        rows.retain(|row| Some(&row.line.hostname) > after);
        // Clients check that pages are in byte order.
        rows.sort_by(|one, other| one.line.hostname.cmp(&other.line.hostname));
        let goes_on = rows.len() > limit;
        rows.truncate(limit);
        let next = rows.last().filter(|_| goes_on).map(|row| row.line.hostname.clone());
        let removing = self.orders.nodes_being_removed();
        let line = |row: ServerRow| {
            let (attention, removing) =
                (Message::from_str_lossy(&row.attention_summary(now)), removing.contains(&row.line.node_id));
            NodeLine { attention, removing, ..row.line }
        };
        NodesView { server_time: now, nodes: rows.into_iter().map(line).collect(), next }
    }

    /// One node with its last hour.
    ///
    /// # Errors
    /// `unknown_node`.
    pub fn node_view(&self, id: &NodeId) -> Result<NodeView, Refusal> {
        // A removed node gets its own error, since the caller may view the records of its removal anyway.
        let explain_removal = |refusal| match self.orders.removal_summary(id) {
            Some(removed) => Refusal::new(Code::UnknownNode, removed.to_string()),
            None => refusal,
        };
        let (mut view, report) = self.fleet.node_view_and_orders_report(id).map_err(explain_removal)?;
        self.enrollment.fill_certificate_request_states(std::iter::once(&mut view.node), self.clock.now());
        view.node.ignored_disks = ignore_keys(&self.labels.for_node(id));
        view.orders = report.map(|report| self.orders.node_order_status(id, &report));
        Ok(view)
    }

    /// Every node by hostname.
    pub fn server_rows(&self) -> Vec<ServerRow> {
        // `why` uses the newest orders.
        let mut orders =
            self.orders.list_drafts(None).map(|view| refused_orders_by_node(&view.drafts)).unwrap_or_default();
        let with_orders = |(mut row, report): (ServerRow, Option<OrdersReport>)| {
            let id = &row.line.node_id;
            row.orders = report.map(|report| self.orders.node_order_status(id, &report));
            row.refused = orders.remove(id).unwrap_or_default();
            row
        };
        let mut servers: Vec<ServerRow> = self.server_rows_without_orders().map(with_orders).collect();
        self.enrollment.fill_certificate_request_states(servers.iter_mut().map(|row| &mut row.line), self.clock.now());
        servers
    }

    /// Every node by hostname, and its heartbeat's report on orders. Takes no lock of the orders.
    pub(super) fn server_rows_without_orders(&self) -> impl Iterator<Item = (ServerRow, Option<OrdersReport>)> {
        self.fleet.server_rows_with_order_reports().into_iter().map(|(mut row, report)| {
            row.line.ignored_disks = ignore_keys(&self.labels.for_node(&row.line.node_id));
            (row, report)
        })
    }
}
