//! The screen that an owner reads before signing: what will happen, on which nodes, and until when.
//!
//! Every line is derived from the signed bytes, or from the register, unless it names the controller. What luciactl checks itself
//! (fleet, owner, nonce, ids and hashes) appears only with `--verbose`, because a long screen is not read.

use std::collections::BTreeSet;

use lucia_people::api::agents::{AgentLine, Obstacle, describe_old_agent};
use lucia_people::api::uploads::release_option;
use lucia_proto::base::limits::ORDER_NODES_MAX;
use lucia_proto::base::text::pluralize;
use lucia_proto::orders::{Actor, Body, OrderDescription, ParsedDraft, ScriptInputs};
use lucia_proto::owners::owner::Role;
use lucia_proto::owners::policy::Rule;
use lucia_proto::owners::rules::RULES;
use lucia_proto::register::Register;

use crate::client::{Client, OwnerIdentity};
use crate::orders::named_nodes::{self, barred_node, existing_target_nodes};
use crate::orders::remains;
use crate::output::terminal;
use crate::output::text::{abbreviated_list, wrapped};
use crate::output::{print_note, write_stderr};
use crate::problem::Failure;
use crate::select::registered::fetch_rows;
use crate::session::Session;
use crate::trust::verified::Trust;

/// The most rows of a script that are sure to be seen together with the prompt.
const SHORT_SCRIPT_ROWS: usize = 8;

/// Checks the orders that one confirmation covers against the register, and shows them.
///
/// It all goes to the same stream as the prompt, even if standard output is redirected.
pub(crate) async fn show_orders(
    session: &Session,
    me: &OwnerIdentity,
    orders: &[ParsedDraft<'_>],
    assume_yes: bool,
) -> Result<(), Failure> {
    let width = terminal::stderr_width();
    let mut actions = Vec::new();
    for order in orders.chunk_by(|one, next| one.body() == next.body()).filter_map(<[_]>::first) {
        let hashed = me.check_files(order).map_err(|error| Failure::from(error).mark_unsigned())?;
        actions.extend(action_lines(order, width));
        actions.extend(hashed.describe_files());
    }
    let (client, validity) = (&session.client, describe_validity(orders));
    let targets = named_nodes::check_and_describe(client, me, orders, &validity, assume_yes).await;
    let (targets, mut warnings) = (targets.map_err(Failure::mark_unsigned)?, Vec::new());
    if let Some(Ok(register)) = me.trust().as_deref().map(Trust::register) {
        let is_permitted =
            |id| me.trust().is_some_and(|it| it.roster.owner(id).is_some_and(|it| it.role != Role::Owner));
        let needs_rules = orders.iter().map(|order| &order.head().owner).chain([me.id()]).any(is_permitted);
        warnings = fetch_obstacle_warnings(client, register, orders, needs_rules).await;
        for order in orders {
            let dismissed = order.head().nodes.first().filter(|_| matches!(order.body(), Body::Dismiss(_)));
            if let Some(node) =
                barred_node(order).or(dismissed).filter(|id| register.node(id).is_some_and(|node| node.is_listed()))
            {
                actions.extend(remains::describe(client, register, node).await.iter().map(|line| wrapped(line, width)));
            }
        }
    }
    let mut lines = if session.out.verbose { detail_lines(me, orders) } else { Vec::new() };
    let targets = targets.iter().map(|line| wrapped(line, width));
    let node_count: usize = orders.iter().map(|order| existing_target_nodes(order).len()).sum();
    if node_count > ORDER_NODES_MAX {
        // So many names would push the action far off the screen.
        lines.extend(targets.chain([String::new()]).chain(actions));
        lines.push(wrapped(&format!("On the {node_count} nodes listed above. {validity}"), width));
    } else {
        lines.extend(actions.into_iter().chain(targets));
    }
    write_stderr(&lines)?;
    warnings.into_iter().chain(second_owner_note(me, orders)).for_each(|note| print_note(&note));
    Ok(())
}

/// Tells the author of these orders if the roster requires a second signature.
fn second_owner_note(me: &OwnerIdentity, orders: &[ParsedDraft<'_>]) -> Option<String> {
    let trust = me.trust()?;
    let policy = trust.roster.policy();
    let order = orders
        .iter()
        .find(|order| order.head().owner == *me.id() && order.body().rule_under(policy) == Rule::TwoOwners)?;
    let (code, option) = (order.verification_code(), release_option(order.head().kind));
    Some(match orders {
        [_] => format!("This order needs two owners. The other one signs with: luciactl sign {code}{option}"),
        _ => "These orders need two owners. The other one finds them with: luciactl orders".to_owned(),
    })
}

/// Shows admissions whose fingerprints were just typed, so they need no second comparison.
pub(crate) async fn show_admissions(
    session: &Session,
    me: &OwnerIdentity,
    orders: &[ParsedDraft<'_>],
) -> Result<(), Failure> {
    let mut lines = vec![String::new()];
    if session.out.verbose {
        lines.extend(detail_lines(me, orders));
    }
    for order in orders {
        if let Body::Admit(admit) = order.body() {
            let old = admit.replaces.as_ref().map(|old| format!(" in place of {old}, whose key is permanently barred"));
            lines.push(format!("Approves {}{}", admit.hostname, old.unwrap_or_default()));
        }
    }
    let checked = named_nodes::check_and_describe(&session.client, me, orders, &describe_validity(orders), false).await;
    lines.extend(checked.map_err(Failure::mark_unsigned)?);
    Ok(write_stderr(&lines)?)
}

/// Returns the signed lines that the short screen leaves out or shortens.
fn detail_lines(me: &OwnerIdentity, orders: &[ParsedDraft<'_>]) -> Vec<String> {
    let mut lines = Vec::new();
    for order in orders {
        let OrderDescription { title, body, owner, fleet, nodes, terms } = order.description();
        let trust = me.trust();
        let issuer = trust.as_ref().and_then(|trust| trust.roster.owner(&order.head().owner));
        lines.extend([title, owner + &issuer.map(|owner| format!(" ({})", owner.name)).unwrap_or_default(), fleet]);
        lines.extend(nodes.into_iter().chain(terms));
        lines.extend(body.into_iter().filter(|line| is_hash_line(order.body(), line)));
        lines.push(String::new());
    }
    lines
}

/// Returns the body's own description, without its hash.
fn action_lines(order: &ParsedDraft<'_>, width: Option<usize>) -> Vec<String> {
    let mut lines = Vec::new();
    for line in order.description().body {
        if !is_hash_line(order.body(), &line) {
            lines.extend(fold_script_line(line, width));
        } else if let Some(key) = order.body().new_key() {
            lines.extend(key.display_rows().map(|row| format!("  {row}")));
            lines.push("Compare with the machine's own screen. If a single digit differs, do not sign.".to_owned());
        }
    }
    // Padding could push the start of a script off the screen.
    if let Body::Exec(exec) = order.body().work()
        && let Some(text) = exec.script.inline_text()
        && lines.len() > SHORT_SCRIPT_ROWS
    {
        let (count, size) = (pluralize(text.lines().count() as u64, "line"), pluralize(text.len() as u64, "byte"));
        lines.push(format!("This runs the script above ({count}, {size}) as {}", exec.user()));
    }
    if let Body::Check(check) = order.body()
        && let Some(text) = check.script().map(|probe| probe.script.as_str())
        && lines.len() > SHORT_SCRIPT_ROWS
    {
        let (count, size) = (pluralize(text.lines().count() as u64, "line"), pluralize(text.len() as u64, "byte"));
        lines.push(format!("The script above has {count} and {size}"));
    }
    lines
}

/// Whether a line only states a hash that is tied to something else on the screen. A kind that is not named here is shown
/// whole.
fn is_hash_line(body: &Body, line: &str) -> bool {
    let body = body.work();
    line.ends_with(&match body {
        Body::Exec(exec) => {
            let is_shown = exec.script.inline_text().is_some() || exec.inputs.is_private();
            let starts = [ScriptInputs::SECRETS_LINE, ScriptInputs::READER_LINE].into_iter();
            return starts.chain(is_shown.then_some("Script SHA-256 ")).any(|start| line.starts_with(start));
        }
        Body::InstallUpdates(_) | Body::Restart(_) | Body::Check(_) => return line.starts_with("Script SHA-256 "),
        Body::ExecStop(stop) => stop.order.to_string(),
        Body::Cancel(cancel) => cancel.order.to_string(),
        Body::Admit(admit) => admit.fingerprint.to_string(),
        Body::ReleaseLapse(release) => release.fingerprint.to_string(),
        Body::JoinToken(token) => token.fingerprint().to_string(),
        Body::UpdateAgent(update) => {
            let mut hashes = update.archives.iter().flat_map(|archive| [archive.release_id, archive.sha256]);
            return hashes.any(|hash| line.ends_with(&hash.to_string()));
        }
        Body::Stack(stack) => {
            let hashes = body.files().into_iter().map(|file| file.sha256.to_string());
            let readers = stack.log_readers().into_iter().map(|reader| reader.key().fingerprint().to_string());
            return hashes.chain(readers).any(|hash| line.ends_with(&hash));
        }
        Body::CopyTo(copy) => copy.stream.sha256.to_string(),
        Body::CopyFrom(copy) => {
            let keys = copy.readers.iter().map(|key| key.0.fingerprint().to_string());
            return keys.chain([copy.id.to_string()]).any(|hash| line.ends_with(&hash));
        }
        _ => return false,
    })
}

fn describe_validity(orders: &[ParsedDraft<'_>]) -> String {
    match orders.iter().filter_map(|order| order.head().not_after()).max() {
        Some(last) if orders.len() > 1 => format!("The orders expire at {last}."),
        // A token has an expiry of its own.
        Some(last) if orders.iter().all(|order| matches!(order.body(), Body::JoinToken(_))) => {
            format!("The worker must receive this order by {last}.")
        }
        Some(last) => format!("The order expires at {last}."),
        None => {
            orders.first().map(|order| format!("The order is dated {}.", order.head().issued_at)).unwrap_or_default()
        }
    }
}

/// Wraps a long script line, starting each continuation with `+ `, so that padding cannot make it pass for our own
/// text.
pub(super) fn fold_script_line(line: String, width: Option<usize>) -> Vec<String> {
    let Some(width) = width.filter(|_| line.starts_with(['|', ':', '!'])) else { return vec![line] };
    let (mut parts, mut part, mut used) = (Vec::new(), String::new(), 0);
    for c in line.chars() {
        // Terminals disagree about other characters, so assume the widest.
        let columns = if c.is_ascii() { 1 } else { 2 };
        if used + columns > width {
            parts.push(std::mem::replace(&mut part, "+ ".to_owned()));
            used = 2;
        }
        part.push(c);
        used += columns;
    }
    parts.push(part);
    parts
}

/// Returns warnings about what would block these orders on their nodes. Empty if the controller does not report that.
async fn fetch_obstacle_warnings(
    client: &Client,
    register: &Register,
    orders: &[ParsedDraft<'_>],
    needs_rules: bool,
) -> Vec<String> {
    let body = orders.first().map(ParsedDraft::body).filter(|body| needs_rules || !body.is_revocation());
    let Some(body) = body.filter(|body| body.kind().executors().contains(&Actor::Node)) else { return Vec::new() };
    let nodes: BTreeSet<_> = orders.iter().flat_map(|order| order.head().nodes.clone()).collect();
    let agents: Vec<AgentLine> = fetch_rows(client, register, &nodes).await.unwrap_or_default();
    let warning = |is_hit: &dyn Fn(&AgentLine) -> bool, text: &str| {
        let hit = agents.iter().filter(|agent| is_hit(agent));
        // The controller chooses this list, and a long one would push the order off the screen.
        Some(format!("Warning for {}: {text}", abbreviated_list(hit.map(|agent| &agent.hostname), false)?))
    };
    // No policy stops a revocation.
    let kinds = std::iter::once(body.kind()).chain(body.included_kinds()).filter(|_| !body.is_revocation());
    let obstacles =
        kinds.flat_map(|kind| Obstacle::ALL.map(|obstacle| (kind, obstacle))).filter_map(|(kind, obstacle)| {
            warning(&|agent| agent.obstacle_for(kind) == Some(obstacle), &obstacle.describe(kind))
        });
    let old_agents = describe_old_agent(body).and_then(|(feature, text)| warning(&|agent| agent.lacks(feature), text));
    let text = "its agent does not know rules, and will refuse this. An owner updates it with: luciactl agents update";
    let without_rules = warning(&|agent| needs_rules && agent.lacks(RULES), text);
    let mut warnings = Vec::from_iter(obstacles.chain(old_agents).chain(without_rules));
    // An invalid policy has the same text for every kind.
    warnings.dedup();
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;
    use lucia_proto::base::time::UnixTime;
    use lucia_proto::orders::OrderKind;
    use lucia_proto::test_support::OrderWorld;

    #[test]
    fn no_kind_shows_a_hash_and_admissions_show_rows() {
        let world = OrderWorld::new(UnixTime::from_secs(1_800_000_000));
        let rows = world.node.fingerprint.display_rows().map(|row| format!("  {row}"));
        for kind in OrderKind::ALL {
            let lines = action_lines(&world.draft(*kind, |_| ()).parse().unwrap(), None);
            assert_eq!(lines.windows(2).any(|pair| pair == rows), *kind == OrderKind::Admit, "{lines:?}");
            let mut words = lines.iter().flat_map(|line| line.split(|c: char| !c.is_ascii_hexdigit()));
            assert!(words.all(|word| word.len() < 64), "{lines:?}");
        }
    }
}
