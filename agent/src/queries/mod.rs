//! Asks: reads that no owner signs. The node answers only those that its policy allows.

mod containers;
mod exec_status;
pub mod images;
mod log_reads;
pub(crate) mod logs;
mod services;
mod top;
pub mod updates;

use std::cell::RefCell;
use std::time::Duration;

use lucia_daemon::failure::Failure;
use lucia_proto::base::json;
use lucia_proto::node::heartbeat::Message;
use lucia_proto::node::queries::{Query, QueryAnswer, QueryBody, QueryKind, QueryRefusal};
use tokio::time::{Instant, timeout};

use crate::host::error_chain;
use crate::host::root::Root;
use crate::orders::inbox::OrderInbox;
use crate::systemd::Runner;
pub use log_reads::LogReads;

/// Shorter than the controller's timeout.
const READ_LIMIT: Duration = Duration::from_secs(8);
/// An answer must fit into one `results` call, where it is escaped twice more.
const ANSWER_BYTES_MAX: usize = 132 * 1024;

/// The sources used to answer asks.
pub struct QuerySources<'a, R> {
    /// The file system root.
    pub root: &'a Root,
    /// Runs programs.
    pub runner: &'a R,
    /// The policy, and the queue of jobs.
    pub inbox: &'a RefCell<OrderInbox>,
    /// The updates loop.
    pub updates: &'a updates::SharedUpdates,
    /// The stacks loop.
    pub images: &'a images::SharedImageChecks,
    /// The logs that were read recently.
    pub log_reads: RefCell<LogReads>,
}

impl<R: Runner> QuerySources<'_, R> {
    /// The table of reads.
    async fn run_query(&self, body: QueryBody) -> Result<String, Failure> {
        let answer = match body {
            QueryBody::ExecStatus(query) => {
                json::to_string(&exec_status::read_progress(&query, self.root, &self.inbox.borrow())?)
            }
            QueryBody::CheckUpdates(query) => json::to_string(&match (query.stack, query.from) {
                (Some(stack), _) => self.images.request(self.root, stack, Instant::now())?,
                (None, Some(from)) => updates::list_packages(self.updates, from),
                (None, None) => updates::request_update_check(self.root, self.updates)?,
            }),
            QueryBody::Services(query) => json::to_string(&services::list_units(&query).await?),
            QueryBody::Containers(_) => json::to_string(&containers::list_containers(self.root).await?),
            QueryBody::Top(_) => json::to_string(&top::sample_top(self.root).await),
            QueryBody::Logs(query) => {
                self.log_reads.borrow_mut().record(&query.source, Instant::now())?;
                json::to_string(&logs::read_page(&query, self.root, self.runner).await?)
            }
        }?;
        let fits = json::to_string(&json::to_string(&answer)?)?.len() <= ANSWER_BYTES_MAX;
        if fits { Ok(answer) } else { Err(Failure::new("the answer is too large to send")) }
    }

    /// Answers an ask, or explains why it cannot be answered.
    pub async fn answer(&self, query: Query, is_frozen: bool) -> QueryAnswer {
        let allowed = if is_frozen { Err(QueryRefusal::Frozen) } else { self.authorize(&query) };
        let (refused, message, body) = match allowed {
            Err(refusal) => (Some(refusal), None, None),
            Ok(body) => match timeout(READ_LIMIT, Box::pin(self.run_query(body))).await {
                Ok(Ok(answer)) => (None, None, Some(answer)),
                Ok(Err(error)) => (Some(QueryRefusal::Failed), Message::from_str_lossy(&error_chain(&*error)), None),
                Err(_) => (
                    Some(QueryRefusal::Failed),
                    Message::from_str_lossy("the read timed out; try again, or ask for less, such as a shorter time"),
                    None,
                ),
            },
        };
        QueryAnswer { id: query.id, refused, message, body }
    }

    fn authorize(&self, query: &Query) -> Result<QueryBody, QueryRefusal> {
        let kind = QueryKind::from_name(query.kind.as_str()).ok_or(QueryRefusal::Unknown)?;
        let (policy, body) = (self.inbox.borrow().read_policy(), QueryBody::parse(kind, &query.body));
        let is_listed = matches!(&body, Ok(QueryBody::Logs(logs)) if policy.allows_log(&logs.source));
        if policy.queries.contains(&kind) || is_listed {
            body.map_err(|_| QueryRefusal::Malformed)
        } else {
            Err(QueryRefusal::Forbidden)
        }
    }
}
