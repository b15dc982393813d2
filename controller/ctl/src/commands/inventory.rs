//! The fleet as the output of an Ansible inventory script.
//!
//! Ansible evaluates templates in any text, and is root on the hosts of a group. So names come from the worker's list,
//! every other value is a parsed type, and the controller chooses neither a host's groups nor where Ansible connects.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use clap::Args;
use lucia_people::api::labels::{LabelKey, LabelValue};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use serde::Serialize;

use crate::orders::confirmed::Confirmations;
use crate::orders::verified_names::{fetch_verified_names, have_same_code, load_removed_nodes};
use crate::output::text::abbreviated_list;
use crate::output::{print_note, to_json, write_stdout};
use crate::problem::{FAILED, Failure, problems};
use crate::session::Session;

/// The group of all nodes.
const FLEET_GROUP: &str = "lucia";

problems! {
    /// Why there is no inventory.
    pub(crate) enum InventoryError {
        Unverified(why: String) = "name_unverified", FAILED, ["cannot verify the nodes' names: {why}"],
            ["run on the site's host: lucia-enrollment-worker status"];
        LabelGone(node: Hostname, key: LabelKey, value: LabelValue) = "label_unconfirmed", FAILED,
            ["you confirmed {key}={value} on {node}, but the controller no longer reports it"],
            ["Set it again, or confirm that it is gone: luciactl nodes label {node} {key}-"];
        LabelChanged(node: Hostname, key: LabelKey, old: LabelValue, new: LabelValue) = "label_unconfirmed", FAILED,
            ["you confirmed {key}={old} on {node}, but the controller reports {key}={new}"],
            ["Set the right value, for example: luciactl nodes label {node} {key}={old}"];
        LabelReappeared(node: Hostname, key: LabelKey, value: LabelValue) = "label_unconfirmed", FAILED,
            ["the controller left out {key}={value} on {node} earlier, and now reports it again"],
            ["If it is right, confirm it: luciactl nodes label {node} {key}={value}"];
    }
}

/// Print the nodes as a dynamic inventory for Ansible.
///
/// The group lucia has every node, and label_role_web has those with the label role=web. Only labels that you set or
/// confirmed on this computer count, because a compromised controller could change the others.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  luciactl inventory\n  luciactl inventory --trust-labels")]
pub(crate) struct InventoryArgs {
    /// Use all labels that the controller reports.
    #[arg(long)]
    trust_labels: bool,
    /// Connect to the address where each node was last seen, for names that do not resolve. SSH still checks host keys by name.
    #[arg(long)]
    use_addresses: bool,
    /// Ansible passes this to an inventory script. It has no effect.
    #[arg(long = "list", hide = true)]
    _list: bool,
}

#[derive(Serialize)]
struct AnsibleInventory {
    #[serde(rename = "_meta")]
    meta: InventoryMeta,
    #[serde(flatten)]
    groups: BTreeMap<String, Group>,
}

#[derive(Serialize)]
struct Group {
    hosts: BTreeSet<Hostname>,
}

#[derive(Serialize)]
struct InventoryMeta {
    hostvars: BTreeMap<Hostname, HostVariables>,
}

#[derive(Serialize)]
struct HostVariables {
    /// Ansible reuses connections by this value, so it must never be an address that two nodes could share.
    ansible_host: Hostname,
    #[serde(skip_serializing_if = "Option::is_none")]
    ansible_ssh_common_args: Option<String>,
    #[serde(rename = "lucia_id")]
    id: NodeId,
    #[serde(rename = "lucia_address", skip_serializing_if = "Option::is_none")]
    address: Option<IpAddr>,
    #[serde(rename = "lucia_labels")]
    labels: BTreeMap<LabelKey, LabelValue>,
}

pub(super) async fn print_inventory(session: &Session, args: InventoryArgs) -> Result<(), Failure> {
    let (client, me) = (&session.client, session.require_owner("verifying the names")?);
    let names = fetch_verified_names(client, me).await?.map_err(InventoryError::Unverified)?;
    let lines = client.fetch_nodes().await?.nodes;
    let lines: BTreeMap<_, _> = lines.iter().map(|line| (&line.node_id, line)).collect();
    let reported = client.fetch_labels().await?;
    let Confirmations { labels: confirmed, vanished_labels, .. } = Confirmations::load(me)?;
    let (mut hostvars, mut unconfirmed, mut omitted) = (BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
    let removed = load_removed_nodes(me)?;
    for node in &names.payload().entries {
        if removed.iter().any(|id| have_same_code(id, &node.id)) {
            print_note(&format!(
                "Warning: left out {0}. You signed its removal, but the worker still lists it. \
                 If it should stay, run this on a terminal and type its code: luciactl exec {0} -c true",
                node.hostname
            ));
            continue;
        }
        let Some(line) = lines.get(&node.id).filter(|line| !line.is_leaving_or_gone()) else {
            omitted.insert(&node.hostname);
            continue;
        };
        // Ansible prefers a host to a group of the same name, so this one would get every play of the fleet.
        if [FLEET_GROUP, "all", "ungrouped"].contains(&node.hostname.as_str()) {
            print_note(&format!("Warning: left out {}, which is the name of a group. Rename the node.", node.hostname));
            continue;
        }
        let mut labels = BTreeMap::new();
        for (key, value) in reported.get(&node.id).into_iter().flat_map(|labels| labels.iter()) {
            if args.trust_labels || confirmed.get(&node.id).and_then(|labels| labels.get(key)) == Some(value) {
                labels.insert(key.clone(), value.clone());
            } else {
                unconfirmed.insert(format!("{} {key}={value}", node.hostname));
            }
        }
        // A missing label would put the node into a pattern such as `lucia:!label_role_db`.
        let expected = [&confirmed, &vanished_labels].into_iter().filter_map(|labels| labels.get(&node.id)).flatten();
        if let Some((key, value)) = expected.filter(|_| !args.trust_labels).find(|(key, _)| !labels.contains_key(*key))
        {
            let (name, new) = (node.hostname.clone(), reported.get(&node.id).and_then(|labels| labels.get(key)));
            return Err(match new {
                Some(new) if new == value => InventoryError::LabelReappeared(name, key.clone(), value.clone()),
                Some(new) => InventoryError::LabelChanged(name, key.clone(), value.clone(), new.clone()),
                None => InventoryError::LabelGone(name, key.clone(), value.clone()),
            }
            .into());
        }
        let ssh_options = |address| format!("-o HostName={address} -o HostKeyAlias={}", node.hostname);
        let variables = HostVariables {
            ansible_host: node.hostname.clone(),
            ansible_ssh_common_args: line.address.filter(|_| args.use_addresses).map(ssh_options),
            id: node.id.clone(),
            address: line.address,
            labels,
        };
        hostvars.insert(node.hostname.clone(), variables);
    }
    if let Some(names) = abbreviated_list(omitted, true) {
        print_note(&format!(
            "Warning: left out {names}. The worker lists them, but the controller reports them as missing or leaving. \
             See luciactl why NODE."
        ));
    }
    if let Some(labels) = abbreviated_list(unconfirmed.iter(), true) {
        print_note(&format!(
            "Warning: left out labels that you have not confirmed on this computer: {labels}. To confirm one, run: \
             luciactl nodes label NODE KEY=VALUE"
        ));
    }
    let inventory = AnsibleInventory { groups: group_by_label(&hostvars), meta: InventoryMeta { hostvars } };
    Ok(write_stdout(format!("{}\n", to_json(&inventory)?.trim_end()).as_bytes())?)
}

fn group_by_label(hosts: &BTreeMap<Hostname, HostVariables>) -> BTreeMap<String, Group> {
    let mut by_group = BTreeMap::<String, BTreeMap<_, BTreeSet<_>>>::new();
    for (name, variables) in hosts {
        for label @ (key, value) in &variables.labels {
            // A group's name must be a valid name for a variable.
            let group = format!("label_{key}_{value}").replace(['.', '-'], "_");
            by_group.entry(group).or_default().entry(label).or_default().insert(name.clone());
        }
    }
    let mut groups = BTreeMap::from([(FLEET_GROUP.to_owned(), Group { hosts: hosts.keys().cloned().collect() })]);
    for (group, by_label) in by_group {
        if by_label.len() == 1 {
            groups.insert(group, Group { hosts: by_label.into_values().flatten().collect() });
        } else {
            let labels: Vec<_> = by_label.keys().map(|(key, value)| format!("{key}={value}")).collect();
            print_note(&format!(
                "Warning: left out the group {group}, which would mix {}. Rename a label.",
                labels.join(" and ")
            ));
        }
    }
    groups
}
