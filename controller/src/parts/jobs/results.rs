//! The results of jobs: storing them with a group commit, and reading them.
//!
//! Thousands of nodes end a job in the same second, and each commit rewrites the row of an order. So `results` calls
//! wait in a queue, and share their commits.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use lucia_people::api::jobs::{RESULTS_PAGE_BYTES, ResultView, ResultsView};
use lucia_proto::base::code::Code;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::node::report::BodyCall;
use lucia_proto::orders::OrderId;
use lucia_proto::pki::key::VerificationCode;

use super::results_queue::QueuedResults;
use super::{Jobs, job_starts_by_order};
use crate::parts::orders::{JobNote, ReportedJobEnd};
use crate::refusal::Refusal;
use crate::store::StoreError;
use crate::store::results::{NodeResults, ResultRow, treat_damaged_as_missing};

impl Jobs {
    /// Verifies a `results` call, delivers its answers to asks, stores its packages, and queues the rest for
    /// [`Self::store_queued_results`].
    ///
    /// # Errors
    /// As any call of a node; `busy` unless its current instance calls.
    pub fn queue_results(&self, id: &NodeId, call: BodyCall, from: IpAddr) -> Result<Arc<QueuedResults>, Refusal> {
        let (length, mut body) = (call.body.len(), self.fleet.verify_results_call(id, call, from)?);
        body.answers.iter().for_each(|answer| self.long_polls.deliver_answer(id, answer));
        if let Some(page) = body.packages.take() {
            self.packages.accept_page(id, &page);
        }
        Ok(self.results_queue.push(id.clone(), body, length))
    }

    /// Stores the oldest queued calls, order by order, and sets their outcomes. Blocks on the database.
    pub fn store_queued_results(&self) {
        let batch = self.results_queue.take_batch();
        // The results of a node that was removed meanwhile may already have been swept.
        let calls = || batch.iter().filter(|call| self.fleet.contains_node(&call.node));
        let mut starts = job_starts_by_order(calls().map(|call| (&call.node, &*call.body.running)));
        let mut ends: BTreeMap<OrderId, NodeResults> =
            starts.keys().map(|order| (*order, NodeResults::new())).collect();
        for call in calls() {
            for result in call.body.results.iter() {
                ends.entry(result.order).or_default().entry(call.node.clone()).or_insert_with(|| result.clone());
            }
        }
        let store = |(order, results)| {
            let notes = starts.remove(&order).unwrap_or_default();
            self.store_starts_and_ends(order, notes, results).err().map(|refusal| (order, refusal))
        };
        let failures: BTreeMap<OrderId, Refusal> = ends.into_iter().filter_map(store).collect();
        // An order that cannot be read or written fails only the calls that name it.
        for call in &batch {
            let mut orders = call.body.results.iter().map(|result| &result.order).chain(call.body.running.iter());
            call.finish(orders.find_map(|order| failures.get(order)).cloned().map_or(Ok(()), Err));
        }
    }

    fn store_starts_and_ends(
        &self,
        order: OrderId,
        mut notes: Vec<JobNote>,
        mut results: NodeResults,
    ) -> Result<(), Refusal> {
        self.orders.retain_awaited_results(order, &mut results)?;
        self.result_store.insert_if_absent(&mut results, self.clock.now()).map_err(Refusal::persistence_failed)?;
        self.stored_results.fetch_add(results.len() as u64, Ordering::Relaxed);
        for (node, result) in results {
            let output_sha256 = Digest::of(&result.output.unescaped_bytes());
            notes.push(JobNote { node, end: Some(ReportedJobEnd { output_sha256, summary: result.summary }) });
        }
        if notes.is_empty() { Ok(()) } else { self.orders.record_job_notes(order, &notes) }
    }

    fn read_result(&self, order: OrderId, node: &NodeId) -> Result<Option<ResultView>, StoreError> {
        let row = self.result_store.read_result(order, node)?.filter(|_| self.fleet.contains_node(node));
        Ok(row.map(|ResultRow { received_at, result, .. }| ResultView { node_id: node.clone(), received_at, result }))
    }

    /// The result of an order on one node, with its output.
    ///
    /// # Errors
    /// `draft_not_found`, `result_not_found`; `persistence_failed` if its row is damaged.
    pub fn node_result(&self, code: &VerificationCode, node: &NodeId) -> Result<ResultView, Refusal> {
        let order = OrderId::from_head_json(&self.orders.get_draft(code)?.draft.head_json);
        self.read_result(order, node).map_err(Refusal::file_unreadable)?.ok_or_else(|| {
            let message =
                format!("Node {node} has not reported a result of order {code}, or the result is no longer kept.");
            Refusal::new(Code::ResultNotFound, message)
        })
    }

    /// One page of an order's results, after the first `after` that were stored. Deleted and damaged ones are left out.
    ///
    /// # Errors
    /// `draft_not_found`; `persistence_failed` if the database cannot be read.
    pub fn order_results(&self, code: &VerificationCode, after: u64) -> Result<ResultsView, Refusal> {
        let (order, nodes) = self.orders.nodes_with_ended_job(code)?;
        let (mut page, mut bytes) = (ResultsView { results: Vec::new(), last: after, has_more: false }, 0);
        for (number, node) in (1..).zip(&nodes).skip_while(|(number, _)| *number <= after) {
            if bytes >= RESULTS_PAGE_BYTES {
                return Ok(ResultsView { has_more: true, ..page });
            }
            let result = treat_damaged_as_missing(self.read_result(order, node)).map_err(Refusal::file_unreadable)?;
            bytes += serde_json::to_vec(&result).map_or(0, |json| json.len());
            page.results.extend(result);
            page.last = number;
        }
        Ok(page)
    }
}
