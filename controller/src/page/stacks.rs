//! The stacks that nodes report, and the files of one revision.

use std::collections::BTreeMap;

use askama::Template;
use lucia_people::api::owner_api::DraftLine;
use lucia_people::api::stacks::{NodeStacks, StackGroup, group_stacks};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::text::{escape, escape_bytes, format_bytes};
use lucia_proto::pki::key::VerificationCode;
use lucia_proto::stacks::archive::StackArchive;
use lucia_proto::stacks::files::StackFile;
use lucia_proto::stacks::names::{StackName, StackPath};
use lucia_proto::stacks::status::{DeployedRevision, StackState};

use super::{PageContext, Tone};

/// Nodes named in one cell; the rest are counted.
const NODES_NAMED: usize = 6;
/// The latest orders of a stack that are listed.
const ORDERS_LISTED: usize = 5;
/// Bytes of files that one document shows.
const CONTENTS_SHOWN: usize = 256 * 1024;

/// A `stack` order.
pub(crate) struct StackOrderLine {
    pub(crate) name: StackName,
    /// The SHA-256 of a deploy's archive.
    pub(crate) archive: Option<Digest>,
    pub(crate) line: DraftLine,
}

#[derive(Default)]
struct StackSection<'a> {
    groups: Vec<StackGroup<'a>>,
    orders: Vec<&'a StackOrderLine>,
}

#[derive(Template)]
#[template(path = "stacks.html")]
pub(crate) struct StacksPage<'a> {
    frame: PageContext,
    stacks: BTreeMap<&'a StackName, StackSection<'a>>,
    orders: &'a [StackOrderLine],
}

impl<'a> StacksPage<'a> {
    /// `orders` are newest first.
    pub(crate) fn new(frame: PageContext, nodes: &'a [NodeStacks], orders: &'a [StackOrderLine]) -> Self {
        let mut stacks: BTreeMap<_, StackSection<'_>> = BTreeMap::new();
        group_stacks(nodes)
            .into_iter()
            .for_each(|group| stacks.entry(&group.status.name).or_default().groups.push(group));
        // A stack that was deleted leaves the page, and one that is on its way is already there.
        for order in orders.iter().filter(|order| !order.line.state.is_finished()) {
            stacks.entry(&order.name).or_default();
        }
        for (name, section) in &mut stacks {
            section.orders = orders.iter().filter(|order| order.name == **name).take(ORDERS_LISTED).collect();
        }
        Self { frame, stacks, orders }
    }

    /// Returns the order under which the user can read this revision's files.
    fn readable_deploy(&self, revision: &DeployedRevision) -> Option<&VerificationCode> {
        let deploy = self.orders.iter().find(|order| order.archive == Some(revision.archive));
        deploy.filter(|_| self.frame.user_is_owner()).map(|order| &order.line.code)
    }
}

fn name_nodes(nodes: &[&NodeStacks]) -> String {
    let names: Vec<_> = nodes.iter().map(|node| node.hostname.to_string()).collect();
    super::filter::abbreviated_list(&names, NODES_NAMED)
}

fn tone(group: &StackGroup<'_>) -> Tone {
    match group.status.state {
        _ if !group.is_online => Tone::Calm,
        StackState::Healthy if group.has_problem() => Tone::Wait,
        _ if group.has_problem() => Tone::Bad,
        StackState::Healthy => Tone::Ok,
        StackState::Changing | StackState::Starting => Tone::Wait,
        _ => Tone::Calm,
    }
}

/// The files of a deploy.
#[derive(Template)]
#[template(path = "revision.html")]
pub(crate) struct RevisionPage<'a> {
    frame: PageContext,
    order: &'a VerificationCode,
    files: Vec<ListedFile<'a>>,
}

struct ListedFile<'a> {
    path: &'a StackPath,
    size: String,
    /// Absent for a file that is secret, not text, or too large.
    text: Option<String>,
}

impl<'a> RevisionPage<'a> {
    pub(crate) fn new(frame: PageContext, order: &'a VerificationCode, archive: &'a StackArchive) -> Self {
        let mut room = CONTENTS_SHOWN;
        let mut show = |file: &StackFile| {
            std::str::from_utf8(&file.bytes).ok()?;
            room = room.checked_sub(file.bytes.len())?;
            Some(escape_bytes(&file.bytes))
        };
        let listed = |(path, file): (&'a StackPath, Option<&StackFile>)| ListedFile {
            path,
            size: file.map_or_else(|| "secret".to_owned(), |file| format_bytes(file.bytes.len() as u64)),
            text: file.and_then(&mut show),
        };
        Self { frame, order, files: archive.listing().map(listed).collect() }
    }
}
