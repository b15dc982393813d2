//! `keys`: shows an account's SSH keys according to its latest order, and drafts the next order.
//!
//! An order counts only if an owner in the roster signed it. The controller decides which one is the latest. However,
//! nodes that have a newer order refuse an older one, and the next order is shown in full before signing, with every
//! key that the account will have. Node names come from the worker.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use lucia_people::calls::PeopleCall;
use lucia_people::diagnosis::Finding;
use lucia_people::host_api::NodeLine;
use lucia_people::labels::LabelSelector;
use lucia_people::owner_api::{DraftState, InForceView, StateOrder};
use lucia_proto::base::bounded::KeyLabel;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{SSH_KEY_LINE_MAX, SSH_KEYS_PER_ACCOUNT_MAX};
use lucia_proto::base::names::{AccountName, Hostname};
use lucia_proto::base::text::{escape, pluralize};
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::ssh_key::SshKey;
use lucia_proto::orders::{Body, LabelledKey, OrderKind, SshKeys, Terms};
use lucia_proto::owners::roster::VerifiedRoster;
use lucia_proto::pki::key::VerificationCode;
use serde::Serialize;

use crate::client::{Client, OwnerIdentity};
use crate::input::{self, InputError};
use crate::orders::order::draft_with_terms;
use crate::orders::sign;
use crate::output::Output;
use crate::output::table::{plain_cell, render_table_or_message};
use crate::output::text::abbreviated_list;
use crate::problem::{FAILED, Failure, NOT_FOUND, USAGE, problems};
use crate::roster;
use crate::select::{NodeChoice, Selection, single_list};
use crate::session::Session;

problems! {
    /// Why no keys were ordered.
    enum KeysError {
        NoNodes = "", FAILED, ["nothing was ordered: no nodes were chosen"], ["name them, or pass --node NODE, --label KEY=VALUE or --all"];
        HasKey(account: AccountName) = "", FAILED, ["nothing was ordered: {account} already has this key"],
            ["to give it to more nodes, add --node or --all"];
        NoKey(account: AccountName, key: String) = "not_found", NOT_FOUND,
            ["nothing was ordered: {account} has no key with the name or fingerprint {}", escape(key)],
            ["see luciactl keys list"];
        SameLabel(account: AccountName, label: String) = "ambiguous", USAGE,
            ["nothing was ordered: {account} has several keys with the name {}", escape(label)],
            ["use the fingerprint from luciactl keys list -o wide"];
        TooManyKeys(account: AccountName) = "", FAILED, ["nothing was ordered: {account} already has the maximum of {SSH_KEYS_PER_ACCOUNT_MAX} keys"],
            ["remove one first"];
        LeftOut(account: AccountName, nodes: String) = "", FAILED,
            ["nothing was ordered: {account} also has keys on {nodes}, and an account has the same keys on all of its nodes"],
            ["Add --node {nodes}. To give different access to different nodes, use different accounts."];
        NoLabel = "", USAGE, ["nothing was ordered: the key has no comment to use as its name"], ["pass --name TEXT"];
        AmbiguousLabel = "ambiguous", USAGE, ["nothing was ordered: --label KEY=VALUE could name the key or choose more nodes"],
            ["name the key with --name TEXT; --label then chooses nodes"];
        NoRevision = "", FAILED, ["nothing was ordered: the revision number cannot go any higher"], ["choose one with --revision N"];
    }
}

/// List, add and remove SSH keys on nodes.
#[derive(Debug, Subcommand)]
#[command(
    after_help = "Examples:\n  luciactl keys list\n  luciactl keys add alice ~/.ssh/id_ed25519.pub --name laptop --all"
)]
pub(crate) enum Keys {
    /// List the SSH keys of each account.
    #[command(after_help = "Example:\n  luciactl keys list")]
    List,
    /// Add a key to an account.
    ///
    /// For an account's first key, choose the nodes. Later, they default to the account's current nodes.
    #[command(
        after_help = "Examples:\n  luciactl keys add alice ~/.ssh/id_ed25519.pub --name laptop --all\n  luciactl keys add alice ~/.ssh/id_ed25519.pub web-1,web-2 --name laptop"
    )]
    Add {
        /// A directory account, or a local account that the node's policy allows.
        account: AccountName,
        /// The public key's file, or - for standard input.
        file: PathBuf,
        /// A name for the key, such as laptop. Defaults to the key's comment, or else its file's name.
        #[arg(long, value_name = "TEXT")]
        name: Option<KeyLabel>,
        #[command(flatten)]
        wanted: KeyOrderOptions,
    },
    /// Remove a key from an account, on all of its nodes.
    #[command(after_help = "Examples:\n  luciactl keys remove alice laptop\n  luciactl keys remove alice SHA256:...")]
    Remove {
        /// The account that has the key.
        account: AccountName,
        /// The key's name, or its SHA256:... fingerprint.
        key: String,
        #[command(flatten)]
        wanted: KeyOrderOptions,
    },
}

/// Where an account's keys are set, and how often they were before. For owners.
#[derive(Debug, Args)]
#[command(mut_arg("nodes", single_list), mut_arg("all", |all| all.conflicts_with("node")))]
pub(crate) struct KeyOrderOptions {
    #[command(flatten)]
    nodes: NodeChoice,
    /// Version 0.3's spelling of --label, which never named the key.
    #[arg(long, hide = true, conflicts_with_all = ["nodes", "all"])]
    node_label: Vec<LabelSelector>,
    /// Set the order's revision. Defaults to the account's last revision plus one.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    revision: Option<u64>,
    /// Sign without asking.
    #[arg(long)]
    yes: bool,
}

pub(super) async fn run_keys(session: &Session, args: Keys) -> Result<(), Failure> {
    let (client, me, out) = (&session.client, session.require_owner("managing SSH keys")?, session.out);
    let (account, change, wanted) = match args {
        Keys::List => {
            let mut view = fetch_key_orders(client, me).await?;
            view.retain(|order| order.state.has_enough_signatures());
            // The sort is stable, so the newest of each account stays.
            view.sort_by(|one, two| one.account.cmp(&two.account));
            view.dedup_by(|one, two| one.account == two.account);
            let nodes = if view.is_empty() { Vec::new() } else { client.fetch_nodes().await?.nodes };
            for order in &mut view {
                let skips = nodes.iter().filter(|node| node.keys_skipped.contains(&order.account));
                order.skipped_on = skips.map(|node| node.hostname.clone()).collect();
            }
            return out.print(&view, || key_table(&view, &nodes, out));
        }
        Keys::Add { account, file, name, wanted } => {
            // In version 0.3 this line named the key, so it must not silently grant access to more nodes.
            if name.is_none() && !wanted.nodes.label.is_empty() && (wanted.yes || !wanted.nodes.node.is_empty()) {
                return Err(KeysError::AmbiguousLabel.into());
            }
            let (key, text) = read_public_key_with_text(&file)?;
            let label = name.or_else(|| default_label(&text, &file)).ok_or(KeysError::NoLabel)?;
            (account, KeyChange::Add(label, key), wanted)
        }
        Keys::Remove { account, key, wanted } => (account, KeyChange::Remove(key), wanted),
    };
    roster::require_signing_permission(client, me, &[OrderKind::SshKey]).await?;
    // An order that is waiting for a second signature has used its revision, but its keys are not in force yet.
    let (mut last, mut keys, mut nodes) = (0, Vec::new(), Vec::new());
    for order in fetch_key_orders(client, me).await?.into_iter().filter(|order| order.account == account) {
        last = last.max(order.revision);
        if order.state.has_enough_signatures() {
            (keys, nodes) = (order.keys, order.nodes);
            break;
        }
    }
    let (all, former) = (client.fetch_nodes().await?.nodes, nodes);
    let labels = [wanted.nodes.label.clone(), wanted.node_label].concat();
    let selection = Selection::new(client, me, &all, &wanted.nodes.node_names(), &labels).await?;
    let mut nodes = match (wanted.nodes.all, selection.nodes.is_empty()) {
        // A leaving node that has the account's keys stays in its orders until it is gone.
        (true, _) => {
            let chosen = all.iter().filter(|node| !node.is_leaving_or_gone() || former.contains(&node.node_id));
            chosen.map(|node| node.node_id.clone()).collect()
        }
        (false, true) => former.clone(),
        (false, false) => selection.nodes.iter().cloned().collect(),
    };
    // Only an account's latest order is listed, so keys on a node that it omits would keep working unnoticed.
    let left_out = |node: &&NodeLine| former.contains(&node.node_id) && !nodes.contains(&node.node_id);
    let left_out: Vec<_> = all.iter().filter(left_out).map(|node| node.hostname.as_str()).collect();
    if !keys.is_empty() && !left_out.is_empty() {
        return Err(KeysError::LeftOut(account, left_out.join(",")).into());
    }
    let widens = !keys.is_empty() && nodes.iter().any(|node| !former.contains(node));
    let keys = change.apply(&account, keys, widens)?;
    nodes.sort();
    nodes.dedup();
    if nodes.is_empty() {
        return Err(KeysError::NoNodes.into());
    }
    let revision = wanted.revision.or_else(|| last.checked_add(1)).ok_or(KeysError::NoRevision)?;
    let no_subject = |_| KeysError::NoKey(account.clone(), String::new());
    let terms = Terms::State { subject: account.as_str().parse().map_err(no_subject)?, revision };
    let count = u64::try_from(nodes.len()).unwrap_or(u64::MAX);
    let hint =
        format!("A local account gets keys only where root has run: lucia-node-agent join --ssh-account {account}");
    let draft = draft_with_terms(me, nodes, &Body::SshKey(SshKeys { account, keys }), terms)?;
    if former.is_empty() || widens {
        crate::output::print_note(&hint);
    }
    let warning = if widens { " Some are new to this account, and they get every key above." } else { "" };
    let sentence = format!("This is for {}.{warning}", pluralize(count, "node"));
    sign::confirm_submit_and_print(session, me, &draft, &selection.resolved, &sentence, wanted.yes).await?;
    selection.save_label_confirmations(me, std::slice::from_ref(&draft));
    Ok(())
}

/// An account's keys according to its latest order.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct KeyOrder {
    account: AccountName,
    revision: u64,
    order: VerificationCode,
    state: DraftState,
    at: UnixTime,
    nodes: Vec<NodeId>,
    keys: Vec<LabelledKey>,
    /// The nodes that do not install the keys.
    skipped_on: Vec<Hostname>,
}

/// Reads the single key in a public key file. Also returns the file's text.
fn read_public_key_with_text(file: &Path) -> Result<(SshKey, String), InputError> {
    let text = input::read_file_or_stdin(file, SSH_KEY_LINE_MAX + 2, "the public key (the contents of its .pub file)")?;
    if text.contains("PRIVATE KEY") {
        return Err(input::invalid_file_error(file, "this is a private key. Use the matching .pub file"));
    }
    Ok((text.parse().map_err(|error| input::invalid_file_error(file, error))?, text))
}

/// Returns the comment of a public key's line, or else the name of its file.
fn default_label(line: &str, file: &Path) -> Option<KeyLabel> {
    let comment = line.splitn(3, ' ').nth(2).and_then(KeyLabel::from_str_lossy);
    comment.or_else(|| KeyLabel::from_str_lossy(file.file_stem()?.to_str().filter(|name| *name != "-")?))
}

/// A change to an account's keys.
enum KeyChange {
    Add(KeyLabel, SshKey),
    Remove(String),
}

impl KeyChange {
    fn apply(
        self,
        account: &AccountName,
        mut keys: Vec<LabelledKey>,
        adds_nodes: bool,
    ) -> Result<Vec<LabelledKey>, KeysError> {
        let before = keys.len();
        match self {
            Self::Add(_, key) if keys.iter().any(|existing| *existing.key.key() == key) => {
                if adds_nodes {
                    Ok(keys)
                } else {
                    Err(KeysError::HasKey(account.clone()))
                }
            }
            Self::Add(..) if before >= SSH_KEYS_PER_ACCOUNT_MAX => Err(KeysError::TooManyKeys(account.clone())),
            Self::Add(label, key) => Ok([keys, vec![LabelledKey { label, key: key.into() }]].concat()),
            Self::Remove(key) => {
                // A fingerprint wins over a label that imitates it.
                keys.retain(|existing| existing.key.key().fingerprint() != key);
                if keys.len() < before {
                    return Ok(keys);
                }
                keys.retain(|existing| existing.label.as_str() != key);
                match before - keys.len() {
                    0 => Err(KeysError::NoKey(account.clone(), key)),
                    1 => Ok(keys),
                    _ => Err(KeysError::SameLabel(account.clone(), key)),
                }
            }
        }
    }
}

/// Fetches the valid SSH key orders, newest first.
async fn fetch_key_orders(client: &Client, me: &OwnerIdentity) -> Result<Vec<KeyOrder>, Failure> {
    let roster = roster::fetch_verified(client, me).await?;
    let InForceView { orders } = client.call(PeopleCall::InForce, &"").await?;
    orders.into_iter().filter_map(|order| verify_key_order(order, me, &roster).transpose()).collect()
}

/// Returns `None` unless an owner in the roster signed the order. Its keys could have been planted, and its revision is
/// ignored too.
fn verify_key_order(
    unverified: StateOrder,
    me: &OwnerIdentity,
    roster: &VerifiedRoster,
) -> Result<Option<KeyOrder>, Failure> {
    let read = sign::parse_and_check_draft(&unverified.order.draft, &unverified.code, &me.fleet_digest())?;
    let (order, head) = (read.with_signatures(unverified.order.signatures), read.head());
    let is_signed = order.signatures.iter().any(|one| order.check_signature(one, head.kind, roster).is_ok());
    let (Body::SshKey(body), &Terms::State { revision, .. }, true) = (read.body(), &head.terms, is_signed) else {
        return Ok(None);
    };
    let (SshKeys { account, keys }, nodes) = (body.clone(), head.nodes.clone());
    let (order, state, at) = (unverified.code, unverified.state, head.issued_at);
    Ok(Some(KeyOrder { account, revision, order, state, at, nodes, keys, skipped_on: Vec::new() }))
}

fn key_table(orders: &[KeyOrder], fleet: &[NodeLine], out: Output) -> String {
    let mut rows = Vec::new();
    for KeyOrder { account, revision, order, at, nodes, keys, .. } in orders {
        let names = fleet.iter().filter(|node| nodes.contains(&node.node_id)).map(|node| &node.hostname);
        let nodes = abbreviated_list(names, out.wide).unwrap_or_else(|| "no nodes (removed)".to_owned());
        let row = |key: &str, label: &str| {
            let since = plain_cell(out.screen.format_time(*at));
            vec![
                plain_cell(account),
                plain_cell(label),
                plain_cell(&nodes),
                since,
                plain_cell(key),
                plain_cell(revision),
                plain_cell(order),
            ]
        };
        rows.extend(keys.is_empty().then(|| row("-", "no keys")));
        rows.extend(keys.iter().map(|key| row(&key.key.key().fingerprint(), key.label.as_str())));
    }
    let empty = "No SSH keys yet. Add one with: luciactl keys add ACCOUNT FILE --all";
    let heading = ["ACCOUNT", "NAME", "NODES", "CHANGED", "FINGERPRINT", "REVISION", "ORDER"];
    let mut text = render_table_or_message(&heading, rows, empty, out.screen);
    for KeyOrder { account, skipped_on, .. } in orders {
        let finding = Finding::KeysSkipped(account.clone());
        text.extend(abbreviated_list(skipped_on, out.wide).map(|nodes| format!("\nOn {nodes}, {finding}\n")));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4f";

    fn node(number: u8) -> NodeLine {
        let id = format!("{number:02x}").repeat(16);
        lucia_proto::base::json::from_str(
            &format!(
                r#"{{"nodeId":"{id}","hostname":"n{number}","verificationCode":"{code}","state":"Online"}}"#,
                code = format!("{number:02x}{number:02x}-").repeat(3).trim_end_matches('-'),
            ),
            1024,
            8,
        )
        .unwrap()
    }

    // spec: LC-8
    #[test]
    fn nodes_are_named_one_by_one() {
        let all = [node(1), node(2), node(3)];
        for (text, number) in [("n2", Some(2)), ("0101-0101-0101", Some(1)), (&"03".repeat(16), Some(3)), ("n9", None)]
        {
            let found = crate::select::resolve_by_name(&all, text).ok().map(|resolved| resolved.node);
            assert_eq!(found, number.map(|number| node(number).node_id), "{text}");
        }
    }

    // spec: LC-8
    #[test]
    fn hostname_cannot_capture_another_nodes_id_or_code() {
        let victim = node(0xab);
        for typed in [victim.node_id.as_str(), victim.verification_code.as_str()] {
            let all = [NodeLine { hostname: typed.parse().unwrap(), ..node(1) }, victim.clone()];
            assert_eq!(crate::select::resolve_by_name(&all, typed).unwrap().node, victim.node_id);
        }
    }

    // spec: LC-783
    #[test]
    fn label_defaults_to_comment_then_file_name() {
        for (rest, file, want) in [
            (" alice@desk top\n", "id.pub", Some("alice@desk top")),
            (" \n", "keys/laptop.pub", Some("laptop")),
            (" alice\n", "-", Some("alice")),
            ("\n", "-", None),
        ] {
            let label = default_label(&format!("{KEY}{rest}"), Path::new(file));
            assert_eq!(label.as_ref().map(KeyLabel::as_str), want);
        }
    }

    // spec: LC-703
    #[test]
    fn key_is_removed_only_by_a_unique_label() {
        let (account, other) = ("alice".parse().unwrap(), KEY.replace("HR4f", "HR4g"));
        let key = |label: &str, line: &str| LabelledKey {
            label: label.parse().unwrap(),
            key: line.parse::<SshKey>().unwrap().into(),
        };
        let remove = |typed: &str, labels: [&str; 2]| {
            let left = KeyChange::Remove(typed.to_owned()).apply(
                &account,
                vec![key(labels[0], KEY), key(labels[1], &other)],
                false,
            );
            left.map(|keys| keys.iter().map(|key| key.label.to_string()).collect::<Vec<_>>())
        };
        assert_eq!(remove("laptop", ["laptop", "desk"]).unwrap(), ["desk"]);
        assert!(matches!(remove("laptop", ["laptop", "laptop"]), Err(KeysError::SameLabel(..))));
        let fingerprint = KEY.parse::<SshKey>().unwrap().fingerprint();
        assert_eq!(remove(&fingerprint, ["laptop", "desk"]).unwrap(), ["desk"]);
    }

    // spec: LC-8
    #[test]
    fn the_next_order_has_every_key_that_stays() {
        let account: AccountName = "alice".parse().unwrap();
        let key: SshKey = KEY.parse().unwrap();
        let label: KeyLabel = "laptop".parse().unwrap();
        let one = KeyChange::Add(label.clone(), key.clone()).apply(&account, Vec::new(), false).unwrap();
        assert_eq!(one.len(), 1);
        let again = KeyChange::Add(label, key.clone()).apply(&account, one.clone(), false);
        assert!(matches!(again, Err(KeysError::HasKey(_))));
        assert!(KeyChange::Remove(key.fingerprint()).apply(&account, one.clone(), false).unwrap().is_empty());
        assert!(matches!(
            KeyChange::Remove("SHA256:x".to_owned()).apply(&account, one, false),
            Err(KeysError::NoKey(..))
        ));
    }
}
