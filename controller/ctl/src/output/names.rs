//! Display names for the node ids in lists, events and the audit log.

use std::collections::BTreeMap;

use lucia_people::api::host_api::{EVENTS_PER_ANSWER_MAX, EventsView};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::EVENTS_MAX;
use lucia_proto::base::names::Hostname;
use lucia_proto::owners::owner::{OwnerId, OwnerName};
use lucia_proto::pki::key::VerificationCode;
use serde::Serialize;

use crate::call_error::CallError;
use crate::client::Client;

/// Returns every removal still in the controller's events, oldest first, with the node's name.
async fn fetch_removed_nodes(client: &Client) -> Result<Vec<(NodeId, Option<Hostname>)>, CallError> {
    let mut removals = Vec::new();
    let mut after = 0;
    // Allow one extra page, since events may be added while we read.
    for _ in 0..=EVENTS_MAX.div_ceil(EVENTS_PER_ANSWER_MAX) {
        let view: EventsView = client.fetch_events(after, false).await?;
        let newest = view.events.last().map(|event| event.sequence);
        let removed = view.events.into_iter().filter(|event| event.kind.as_str() == "DeviceRemoved");
        removals.extend(removed.filter_map(|event| Some((event.node_id?, event.hostname))));
        match newest {
            Some(newest) if newest > after && newest < view.last_sequence => after = newest,
            Some(_) | None => break,
        }
    }
    Ok(removals)
}

/// The hostnames of current and removed nodes, according to the controller.
#[derive(Debug, Default)]
pub(crate) struct DisplayNames {
    known: BTreeMap<NodeId, String>,
    fetched: bool,
}

impl DisplayNames {
    /// Fetches the names if one of `ids` is unknown: only once, unless `allow_refetch` is set. Failures are ignored, so that
    /// the list is still shown.
    pub(crate) async fn fetch_missing<'a>(
        &mut self,
        client: &Client,
        mut ids: impl Iterator<Item = &'a NodeId>,
        allow_refetch: bool,
    ) {
        if self.fetched && !allow_refetch {
            return;
        }
        let Some(first) = ids.find(|id| !self.known.contains_key(*id)) else { return };
        // A node that is removed while we follow is already known.
        let removals_too = !self.fetched;
        self.fetched = true;
        if let Ok(view) = client.fetch_nodes().await {
            self.known.extend(view.nodes.into_iter().map(|node| (node.node_id, node.hostname.to_string())));
        }
        if removals_too
            && !(self.known.contains_key(first) && ids.all(|id| self.known.contains_key(id)))
            && let Ok(removals) = fetch_removed_nodes(client).await
        {
            let named = removals.into_iter().filter_map(|(id, name)| Some((id, name?)));
            named.for_each(|(id, name)| _ = self.known.entry(id).or_insert_with(|| name.to_string()));
        }
    }

    /// Returns the current or last hostname, or the verification code of a machine that never became a node.
    pub(crate) fn display_name(&self, id: &NodeId) -> String {
        self.known.get(id).cloned().unwrap_or_else(|| {
            let code = id.as_str().get(..12).and_then(|text| text.parse::<VerificationCode>().ok());
            code.map_or_else(|| id.to_string(), |code| code.to_string())
        })
    }
}

/// What `--json` prints for a list that has ids where its table has names.
#[derive(Serialize)]
pub(crate) struct NamedList<'a, T> {
    #[serde(flatten)]
    list: &'a T,
    /// By the id of a node or a person.
    names: BTreeMap<String, String>,
}

impl<'a, T> NamedList<'a, T> {
    pub(crate) const fn new(list: &'a T) -> Self {
        Self { list, names: BTreeMap::new() }
    }

    pub(crate) fn with_nodes<'b>(mut self, names: &DisplayNames, ids: impl Iterator<Item = &'b NodeId>) -> Self {
        self.names.extend(ids.filter_map(|id| Some((id.to_string(), names.known.get(id)?.clone()))));
        self
    }

    pub(crate) fn with_owners(mut self, owners: &BTreeMap<OwnerId, OwnerName>) -> Self {
        self.names.extend(owners.iter().map(|(id, name)| (id.to_string(), name.to_string())));
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unnamed_node_is_shown_by_its_code() {
        let id: NodeId = "1a2b3c4d5e6f00000000000000000000".parse().unwrap();
        let mut names = DisplayNames::default();
        assert_eq!(names.display_name(&id), "1a2b-3c4d-5e6f");
        names.known.insert(id.clone(), "web-1".to_owned());
        assert_eq!(names.display_name(&id), "web-1");
    }
}
