//! The lines that a person reads before signing, derived only from the signed bytes.
//!
//! No line contains a character that moves the cursor, or hides or reorders text. Different orders produce different
//! lines: everything signed is written out in full.

use super::Body;
use super::head::{OrderHead, Terms};
use super::id::OrderId;
use crate::base::text::pluralize;

/// The lines of an order by subject, for a caller that lays them out itself. It must show all of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrderDescription {
    /// Its code and kind.
    pub title: String,
    /// What it does.
    pub body: Vec<String>,
    /// Who issues it.
    pub owner: String,
    /// Its fleet.
    pub fleet: String,
    /// A heading, then a line for each node.
    pub nodes: Vec<String>,
    /// When it is valid.
    pub terms: [String; 2],
}

impl OrderDescription {
    pub(super) fn new(head_json: &str, head: &OrderHead, order: &Body) -> Self {
        let mut body = Vec::new();
        order.describe(&mut body);
        let noun = if head.kind.names_nodes() { "node" } else { "token" };
        let mut nodes = vec![format!("For {}:", pluralize(u64::try_from(head.nodes.len()).unwrap_or(u64::MAX), noun))];
        nodes.extend(head.nodes.iter().map(|node| format!("  {node}")));
        let terms = match &head.terms {
            Terms::Once { not_after, nonce } => {
                [format!("Runs once, valid from {} until {not_after}", head.issued_at), format!("Nonce {nonce}")]
            }
            Terms::Run { schedule, not_after, part } => [
                format!("A run of the schedule {schedule}, which may start from {} until {not_after}", head.issued_at),
                format!("Part {part}"),
            ],
            Terms::State => {
                [format!("Dated {}", head.issued_at), "In force until a later order about the same subject".to_owned()]
            }
            Terms::Revision { subject, revision } => [
                format!("In force from {} until replaced by a later revision", head.issued_at),
                format!("Revision {revision} of {subject}"),
            ],
        };
        Self {
            title: format!("Order {} ({})", OrderId::from_head_json(head_json).verification_code(), head.kind.as_str()),
            body,
            owner: format!("By owner {}", head.owner),
            fleet: format!("Fleet root {}", head.fleet),
            nodes,
            terms,
        }
    }

    /// All lines, in the order of the golden vectors.
    pub(super) fn into_lines(self) -> Vec<String> {
        let Self { title, body, owner, fleet, nodes, terms } = self;
        [title].into_iter().chain(body).chain([owner, fleet]).chain(nodes).chain(terms).collect()
    }
}
