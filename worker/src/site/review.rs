//! What follows a restore or a theft, while the services are stopped: old authority ends, and a person reviews the rest.

use std::time::Duration;

use lucia_daemon::clock::now;
use lucia_daemon::exit::Exit;
use lucia_people::text::name_order::natural_sort_key;
use lucia_proto::base::text::{escape, pluralize};
use lucia_proto::orders::OrderKind;
use lucia_proto::owners::owner::{self, KeyUse, Owner, OwnerId};
use lucia_proto::owners::policy::Rule;
use lucia_proto::owners::roster::Roster;
use lucia_proto::pki::key::{NodePublicKey, VerificationCode};

use crate::command::console::{VerbResult, print, prompt_line_or_end};
use crate::command::members::{find_key, owner_rows, owners_table};
use crate::command::state::{begin_transaction, open_ledger, read_roster};
use crate::config::Config;
use crate::ledger::{Entry, Ledger, Records};
use crate::orders::store::OrderStore;
use crate::owners::RosterEdit;
use crate::state_dir::StateDir;

const LINE_WIDTH: usize = 100;
const COMMANDS: &str = "\
Type one command per line:
  remove owner NAME
  remove key CODE     an owner's key or passkey
  remove node NAME
  list                show owners and nodes again
  yes                 all that is left may stay; start the services
Ctrl-D stops here, and no service starts.
";
const KEEP_COMMANDS: &str = "\
These are revoked, because they may have been removed since the backup. To keep one, type: keep CODE, or keep all
";

/// A passkey or an API token of a backup, which stays only if the review keeps it.
pub(super) struct Revocable {
    pub(super) owner: Option<OwnerId>,
    pub(super) code: VerificationCode,
    /// Its kind and name, for people.
    pub(super) description: String,
}

/// Revokes the join tokens, refuses the orders that were signed until now, and gives the roster a current version.
pub(super) fn revoke_tokens_and_orders(config: &Config, has_new_key: bool) -> Result<(), Exit> {
    let (home, mut ledger) = open_ledger(config)?;
    let transaction = begin_transaction(&home, &mut ledger)?;
    let tokens = transaction.records().join_tokens().iter().filter(|(_, record)| !record.is_revoked);
    let revocations: Vec<_> =
        tokens.map(|(token, _)| Entry::JoinTokenRevoked { token: *token, order_id: None }).collect();
    if !revocations.is_empty() {
        print(&format!("Revoked {}.\n", pluralize(revocations.len() as u64, "join token")));
    }
    let identity = home.load_identity(config)?;
    let replaced = has_new_key.then(|| Entry::WorkerKeyReplaced { key: identity.worker_key.public().fingerprint() });
    transaction.add_and_commit(now(), revocations.into_iter().chain(replaced))?;
    if ledger.records().roster_mark().is_some() {
        OrderStore::empty_since(now()).save(&home.dir)?;
        let records = ledger.records().clone();
        let repair = |roster: &mut Roster| {
            // A thief of the old key may have left no higher version.
            if has_new_key && roster.version > now().plus(Duration::from_secs(86_400)).secs() {
                roster.version = 0;
            }
            roster.owners.retain_mut(|person| undo_forged_changes(person, &records));
        };
        RosterEdit::begin(&home, &identity, begin_transaction(&home, &mut ledger)?, now())?.change_rules(repair)?;
    }
    Ok(())
}

/// A thief can sign a roster with keys or roles that the ledger lacks, which no command could undo. Returns whether the person stays.
fn undo_forged_changes(person: &mut Owner, records: &Records) -> bool {
    let count = person.keys.len();
    person.keys.retain(|key| {
        NodePublicKey::from_pem(&key.public_key_pem)
            .is_ok_and(|key| records.has_member_key(&person.id, &key.fingerprint()))
    });
    if person.keys.len() < count {
        print(&format!(
            "WARNING: removed a key of {} that was never approved. Someone has forged a roster.\n",
            person.name
        ));
    }
    if let Some(approved) = records.member_role(&person.id).filter(|approved| *approved != person.role.without_rules())
    {
        print(&format!(
            "WARNING: reset the role of {} to the approved one. Someone has forged a roster.\n",
            person.name
        ));
        person.role = approved;
    }
    person.keys.iter().any(|key| key.key_use == KeyUse::OwnerKey)
}

/// Any of them may have been stolen, or removed since the backup.
pub(super) fn remove_approved_controllers(config: &Config) -> Result<(), Exit> {
    let (home, mut ledger) = open_ledger(config)?;
    let transaction = begin_transaction(&home, &mut ledger)?;
    let names: Vec<_> = transaction.records().controllers().keys().cloned().collect();
    Ok(transaction.add_and_commit(now(), names.into_iter().map(|name| Entry::ControllerRemoved { name }))?)
}

/// Returns the roster's passkeys, which sign orders on the page.
pub(super) fn list_order_passkeys(config: &Config) -> Result<Vec<Revocable>, Exit> {
    let mut passkeys = Vec::new();
    for person in read_roster(config)?.iter().flat_map(|roster| &roster.roster().owners) {
        for key in person.keys.iter().filter(|key| key.key_use == KeyUse::OrderPasskey) {
            let code = owner::verification_code(&NodePublicKey::from_pem(&key.public_key_pem)?);
            passkeys.push(Revocable {
                owner: Some(person.id.clone()),
                code,
                description: "passkey for orders".to_owned(),
            });
        }
    }
    Ok(passkeys)
}

/// Revokes the roster's passkeys that are not in `keep`.
pub(super) fn revoke_order_passkeys(config: &Config, keep: &[VerificationCode]) -> Result<(), Exit> {
    let (home, mut ledger) = open_ledger(config)?;
    let identity = home.load_identity(config)?;
    for passkey in list_order_passkeys(config)?.iter().filter(|passkey| !keep.contains(&passkey.code)) {
        let edit = RosterEdit::begin(&home, &identity, begin_transaction(&home, &mut ledger)?, now())?;
        remove_key(edit, passkey.code.as_str())?;
    }
    Ok(())
}

/// Shows the owners and nodes, and removes those that the person names, until they confirm the rest. Returns the codes of
/// the `revocable` that they keep.
pub(super) fn review(config: &Config, revocable: &[Revocable]) -> Result<Vec<VerificationCode>, Exit> {
    let (home, mut ledger) = open_ledger(config)?;
    let mut keep = Vec::new();
    let describe = |ledger: &Ledger, keep: &[VerificationCode]| -> VerbResult {
        Ok(describe_fleet(config, ledger)? + &describe_revocable(config, revocable, keep)?)
    };
    print(&format!("{}\n{COMMANDS}", describe(&ledger, &keep)?));
    let mut has_removed_key = false;
    while let Some(line) = prompt_line_or_end("review> ")? {
        let result = match line.split_whitespace().collect::<Vec<_>>().as_slice() {
            ["yes"] => {
                if has_removed_key {
                    print("SSH keys that they granted stay installed. An owner should run: luciactl keys review\n");
                }
                if has_removed_key && !ledger.records().has_owner() {
                    print(
                        "Warning: the fleet has no owner left. After a `luciactl login`, run: lucia-enrollment-worker owner approve\n",
                    );
                }
                return Ok(keep);
            }
            ["list"] => describe(&ledger, &keep),
            ["keep", code] => keep_credentials(revocable, code, &mut keep),
            ["remove", "node", name] => bar_node(&home, &mut ledger, name),
            ["remove", kind @ ("owner" | "key"), name] => {
                let remove = if *kind == "owner" { remove_owner } else { remove_key };
                let identity = home.load_identity(config)?;
                let edit = RosterEdit::begin(&home, &identity, begin_transaction(&home, &mut ledger)?, now())?;
                remove(edit, name).inspect(|_| has_removed_key = true)
            }
            [] => Ok(String::new()),
            _ => Err(Exit::failed(format!("that is not a command. {}", COMMANDS.trim_end()))),
        };
        // In a script, a mistyped removal must not be followed by its yes.
        match result {
            Err(exit) if std::io::IsTerminal::is_terminal(&std::io::stdin()) => print(&format!("{}\n", exit.message)),
            result => print(&result?),
        }
    }
    Err(Exit::failed("the review did not end with yes"))
}

fn describe_fleet(config: &Config, ledger: &Ledger) -> VerbResult {
    let roster = read_roster(config)?;
    let rules = roster.as_ref().map(|roster| describe_rules(roster.roster())).unwrap_or_default();
    Ok(format!("\n{}{rules}\n{}\n", owners_table(&owner_rows(roster.as_ref())), describe_nodes(ledger.records())))
}

/// Leaves out those of people who are not in the roster, which cannot work.
fn describe_revocable(config: &Config, revocable: &[Revocable], keep: &[VerificationCode]) -> VerbResult {
    let roster = read_roster(config)?;
    let line = |Revocable { owner, code, description }: &Revocable| {
        let name = owner.as_ref().map_or(Some("the site"), |id| Some(roster.as_ref()?.owner(id)?.name.as_str()))?;
        Some(format!("  {code}  {name}: {}\n", escape(description)))
    };
    let lines: String = revocable.iter().filter(|one| !keep.contains(&one.code)).filter_map(line).collect();
    Ok(if lines.is_empty() { lines } else { format!("\n{KEEP_COMMANDS}{lines}") })
}

fn keep_credentials(revocable: &[Revocable], code: &str, keep: &mut Vec<VerificationCode>) -> VerbResult {
    let is_meant = |one: &&Revocable| code == "all" || one.code.as_str().eq_ignore_ascii_case(code);
    let meant: Vec<_> = revocable.iter().filter(is_meant).collect();
    if meant.is_empty() && code != "all" {
        return Err(Exit::failed(format!("no passkey or token has the code {}; type: list", escape(code))));
    }
    keep.extend(meant.iter().map(|one| one.code.clone()));
    Ok(meant.iter().map(|one| format!("Keeping the {}.\n", escape(&one.description))).collect())
}

/// Lists each node by a word that selects it. That is its id if a thief has named it after another node's id.
fn describe_nodes(records: &Records) -> String {
    let mut names = Vec::new();
    for node in records.nodes().filter(|node| node.removal.is_none()).map(|node| &node.names) {
        let is_found =
            records.find_by_name_or_id(node.hostname.as_str(), now()).is_some_and(|found| found.names == *node);
        names.push(if is_found { node.hostname.as_str() } else { node.node_id.as_str() });
    }
    names.sort_by_cached_key(|name| natural_sort_key(name));
    let mut lines = vec![pluralize(names.len() as u64, "node")];
    for (index, name) in names.iter().enumerate() {
        match lines.last_mut().filter(|line| index > 0 && line.len() + name.len() < LINE_WIDTH) {
            Some(line) => line.push_str(&format!(" {name}")),
            None => lines.push(format!("  {name}")),
        }
    }
    lines.join("\n")
}

fn describe_rules(roster: &Roster) -> String {
    let list = |is_listed: &dyn Fn(OrderKind) -> bool| {
        let kinds: Vec<_> = OrderKind::with_rules().filter(|kind| is_listed(*kind)).map(OrderKind::as_str).collect();
        if kinds.is_empty() { "none".to_owned() } else { kinds.join(" ") }
    };
    format!(
        "\nOrders that need two owners: {}\nForbidden orders: {}\nOrders that can be signed on the page: {}\n",
        list(&|kind| roster.policy.effective_rule(kind) == Rule::TwoOwners),
        list(&|kind| roster.policy.effective_rule(kind) == Rule::Forbid),
        list(&|kind| roster.page_kinds.contains(&kind)),
    )
}

fn members(edit: &RosterEdit<'_>) -> Vec<Owner> {
    edit.current_roster().map(|roster| roster.roster().owners.clone()).unwrap_or_default()
}

fn not_found(what: &str, name: &str) -> Exit {
    Exit::failed(format!("there is no {what} {}; nothing was removed", escape(name)))
}

fn remove_owner(edit: RosterEdit<'_>, name: &str) -> VerbResult {
    let person = members(&edit).into_iter().find(|person| person.name.as_str() == name);
    edit.remove_member(person.ok_or_else(|| not_found("owner", name))?)?;
    Ok(format!("Removed {name}.\n"))
}

fn remove_key(edit: RosterEdit<'_>, code: &str) -> VerbResult {
    let found = members(&edit).into_iter().find_map(|person| Some((find_key(&person, code).ok()?, person)));
    let ((key, fingerprint), person) = found.ok_or_else(|| not_found("key", code))?;
    let name = person.name.clone();
    if !person.keys.iter().any(|other| *other != key && other.key_use == KeyUse::OwnerKey) {
        return Err(Exit::failed(format!("that is the only signing key of {name}; type: remove owner {name}")));
    }
    edit.revoke_key(person, &key, fingerprint)?;
    Ok(format!("Revoked that key of {name}.\n"))
}

fn bar_node(home: &StateDir, ledger: &mut Ledger, name: &str) -> VerbResult {
    let transaction = begin_transaction(home, ledger)?;
    let record = transaction.records().find_by_name_or_id(name, now()).filter(|record| record.removal.is_none());
    let node = record.ok_or_else(|| not_found("node", name))?.names.clone();
    let message = format!("Removed {} (id {}), and barred its key.\n", node.hostname, node.node_id);
    transaction.add_and_commit(now(), [Entry::MemberRemoved { node, owner: None, wipe_order: None }])?;
    Ok(message)
}

#[cfg(test)]
mod tests {
    use lucia_proto::base::digest::Digest;
    use lucia_proto::base::time::UnixTime;
    use lucia_proto::test_support::TestNode;

    use super::*;
    use crate::ledger::{AuthorizedBy, NodeNames};

    #[test]
    fn name_that_is_another_nodes_id_hides_neither() {
        let [honest, mut impostor] = [1, 2].map(TestNode::new).map(|node| NodeNames {
            node_id: node.node_id,
            fingerprint: node.fingerprint,
            hostname: node.hostname,
        });
        impostor.hostname = honest.node_id.as_str().parse().unwrap();
        let mut records = Records::default();
        records.apply_in_test(UnixTime::EPOCH, &Entry::Initialised { root: Digest::ZERO });
        for node in [honest.clone(), impostor.clone()] {
            records.apply_in_test(UnixTime::EPOCH, &Entry::Admitted { node, by: AuthorizedBy::Operator });
        }
        let list = describe_nodes(&records);
        let select = |word| &records.find_by_name_or_id(word, now()).unwrap().names;
        let selected: Vec<_> = list.lines().skip(1).flat_map(str::split_whitespace).map(select).collect();
        assert_eq!(selected, [&impostor, &honest]);
        assert_eq!(select(honest.node_id.as_str()), &honest);
        assert!(list.contains(honest.hostname.as_str()), "{list}");
    }
}
