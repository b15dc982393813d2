//! Shows an order in full, then signs it.
//!
//! The text shown is derived from the signed bytes. The code is recomputed from them and must match the typed one, and
//! the fleet must match the context's root. Nothing else that the controller says is trusted.

use lucia_people::agents::Obstacle;
use lucia_people::calls::PeopleCall;
use lucia_people::owner_api::{DraftView, DraftsView};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::DRAFTS_MAX;
use lucia_proto::base::text::{error_chain, escape, pluralize};
use lucia_proto::orders::{Actor, Body, Draft, DraftError, Exec, OrderDescription, OrderSignature, ParsedDraft};
use lucia_proto::owners::roster::{Roster, VerifiedRoster};
use lucia_proto::pki::key::VerificationCode;

use crate::call_error::CallError;
use crate::client::{Client, OwnerIdentity};
use crate::orders::verified_names::{self, ResolvedNode};
use crate::output::table;
use crate::output::text::abbreviated_list;
use crate::output::{confirm, print_note, write_stderr};
use crate::problem::{FAILED, Failure, USAGE, problems};
use crate::select::prefix::IdPrefix;
use crate::session::Session;

problems! {
    /// Why nothing was signed.
    pub(crate) enum SignError {
        Draft(why: DraftError) = draft_error_code(why), FAILED, ["nothing was signed: {}", escape(&error_chain(why))];
        OtherCode(requested: VerificationCode, sent: VerificationCode) = "order_mismatch", FAILED,
            ["nothing was signed: you asked for order {requested}, but the controller sent {sent}. It is faulty or \
                 compromised"],
            ["check the code in luciactl orders, and do not trust this controller if it happens again"];
        OtherFleet(own: Digest, sent: Digest) = "other_fleet", FAILED,
            ["nothing was signed: the order is for the fleet with root {sent}, but this context has root {own}"],
            ["use that fleet's context, or draft the order again in this one"];
        ShortCode = "code_needed", USAGE, ["nothing was signed: --yes requires the order's full code"],
            ["copy all 12 digits from luciactl orders, or omit --yes and read the order"];
        OtherDraft = "draft_mismatch", FAILED,
            ["nothing was signed: the controller stored a different draft than the one sent. It is faulty or \
                 compromised"],
            ["check its log: journalctl -u lucia-controller"];
    }
}

const fn draft_error_code(error: &DraftError) -> &'static str {
    if matches!(error, DraftError::BodyMismatch) { "body_mismatch" } else { "malformed" }
}

pub(crate) fn parse_and_check_draft<'a>(
    draft: &'a Draft,
    code: &VerificationCode,
    fleet: &Digest,
) -> Result<ParsedDraft<'a>, SignError> {
    let read = draft.parse_for_signing().map_err(SignError::Draft)?;
    if read.verification_code() != *code {
        return Err(SignError::OtherCode(code.clone(), read.verification_code()));
    }
    check_fleet(&read, fleet)?;
    Ok(read)
}

fn check_fleet(draft: &ParsedDraft<'_>, fleet: &Digest) -> Result<(), SignError> {
    let sent = draft.head().fleet;
    if sent == *fleet { Ok(()) } else { Err(SignError::OtherFleet(*fleet, sent)) }
}

/// Shows an order in full before signing. It goes to the same stream as the prompt, even if standard output is
/// redirected.
pub(crate) async fn show_order(
    client: &Client,
    me: &OwnerIdentity,
    draft: &Draft,
    resolved: &[ResolvedNode],
    assume_yes: bool,
) -> Result<(), Failure> {
    let read = draft.parse_for_signing().map_err(SignError::Draft)?;
    // The important part comes last, next to the prompt.
    let OrderDescription { title, body, owner, fleet, nodes, terms } = read.description();
    let owner = owner + &owner_name_suffix(&read, me.roster.get().map(VerifiedRoster::roster)).unwrap_or_default();
    let mut lines = [vec![title, owner, fleet], terms.into(), vec![String::new()]].concat();
    let width = table::stderr_width();
    lines.extend(body.into_iter().flat_map(|line| fold_script_line(line, width)));
    lines.extend(fingerprint_comparison_lines(&read));
    write_stderr(&lines)?;
    let warnings = fetch_obstacle_warnings(client, &read).await;
    verified_names::show_and_verify_nodes(client, me, &read, &nodes, resolved, assume_yes)
        .await
        .map_err(Failure::mark_unsigned)?;
    warnings.iter().for_each(|warning| print_note(warning));
    Ok(())
}

/// Shows admissions whose fingerprints were just typed: first the lines that all share, then the rest of each.
pub(crate) fn show_admissions(me: &OwnerIdentity, drafts: &[Draft]) -> Result<(), Failure> {
    let mut orders = Vec::new();
    for draft in drafts {
        let read = draft.parse_for_signing().map_err(SignError::Draft)?;
        let OrderDescription { title, body, owner, fleet, nodes, terms } = read.description();
        let owner = owner + &owner_name_suffix(&read, me.roster.get().map(VerifiedRoster::roster)).unwrap_or_default();
        let nodes = nodes.iter().map(|line| line.trim()).collect::<Vec<_>>().join(" ");
        orders.push((title, [vec![owner, fleet], body, vec![nodes], terms.into()].concat()));
    }
    let is_shared = |line: &&String| orders.iter().all(|(_, lines)| lines.contains(line));
    let indented = |line: &String| format!("  {line}");
    let mut shown = vec![String::new(), format!("Each of these {} orders:", orders.len())];
    shown.extend(orders.iter().take(1).flat_map(|(_, lines)| lines).filter(is_shared).map(indented));
    shown.push(String::new());
    for (title, lines) in &orders {
        shown.push(title.clone());
        shown.extend(lines.iter().filter(|line| !is_shared(line)).map(indented));
    }
    Ok(write_stderr(&shown)?)
}

/// Wraps a long script line, starting each continuation with `+ `, so that padding cannot make it pass for our own
/// text.
fn fold_script_line(line: String, width: Option<usize>) -> Vec<String> {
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

/// Summarizes a script for the final prompt, because padding could push its start off the screen.
pub(crate) fn script_summary(exec: &Exec) -> String {
    let text = exec.script.as_str();
    let (lines, size) = (pluralize(text.lines().count() as u64, "line"), pluralize(text.len() as u64, "byte"));
    format!("This runs the script above ({lines}, {size}) as {} on", exec.user())
}

/// Returns warnings about what would block this order on its nodes. Empty if the controller does not report that.
async fn fetch_obstacle_warnings(client: &Client, draft: &ParsedDraft<'_>) -> Vec<String> {
    let (kind, nodes) = (draft.head().kind, &draft.head().nodes);
    if !kind.executors().contains(&Actor::Node) {
        return Vec::new();
    }
    let agents = client.fetch_agents().await.unwrap_or_default();
    let warning = |obstacle: Obstacle| {
        let hit =
            agents.iter().filter(|agent| nodes.contains(&agent.node_id) && agent.obstacle_for(kind) == Some(obstacle));
        Some(format!(
            "Warning for {}: {}",
            abbreviated_list(hit.map(|agent| &agent.hostname), true)?,
            obstacle.describe(kind)
        ))
    };
    [Obstacle::Unsupported, Obstacle::Forbidden, Obstacle::TwoOwners].into_iter().filter_map(warning).collect()
}

/// Returns the name of the order's owner from the verified roster, to append to their id.
fn owner_name_suffix(draft: &ParsedDraft<'_>, roster: Option<&Roster>) -> Option<String> {
    let owner = roster?.owners.iter().find(|owner| owner.id == draft.head().owner)?;
    Some(format!(" ({})", owner.name))
}

fn fingerprint_comparison_lines(draft: &ParsedDraft<'_>) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(fingerprint) = draft.body().new_key() {
        lines.push("Compare with the machine's own screen. If a single digit differs, do not sign:".to_owned());
        lines.extend(fingerprint.display_rows().map(|row| format!("  {row}")));
    }
    lines
}

/// Signs an order that the controller has, and submits the signature. A failure says how far it got.
pub(crate) async fn sign_and_submit_signature(
    client: &Client,
    me: &OwnerIdentity,
    draft: &ParsedDraft<'_>,
) -> Result<OrderSignature, Failure> {
    let code = draft.verification_code();
    let signature = draft.try_sign(me.id().clone(), &me.key).map_err(|error| Failure::from(error).mark_unsigned())?;
    if let Err(error) = client.submit_signature(&code, &signature).await {
        let ending = error.to_signing_outcome(&code);
        return Err(Failure::from(error).with_outcome(ending));
    }
    verified_names::record_seen_nodes(me, draft);
    Ok(signature)
}

/// Submits our own draft and its signature. Signs what was shown, regardless of what the controller returns.
pub(crate) async fn submit_and_sign_draft(
    client: &Client,
    me: &OwnerIdentity,
    draft: &Draft,
) -> Result<OrderSignature, Failure> {
    let read = draft.parse_for_signing().map_err(SignError::Draft)?;
    check_fleet(&read, &me.fleet_digest())?;
    let stored: Result<DraftView, _> = client.post(PeopleCall::AddDraft, &"", draft).await;
    // An older controller reports an unknown kind as malformed.
    let is_too_old = |error: &CallError| read.head().kind.is_job() && error.to_string().contains("malformed");
    let stored = stored.map_err(|error| if is_too_old(&error) { CallError::OldController } else { error });
    let stored = stored.map_err(|error| Failure::from(error).mark_unsigned())?;
    if stored.draft != *draft {
        return Err(SignError::OtherDraft.into());
    }
    sign_and_submit_signature(client, me, &read).await
}

pub(crate) fn next_steps_message(draft: &Draft, signature: &OrderSignature) -> String {
    let what = draft.parse().map(|read| format!("{} ({})", read.verification_code(), read.head().kind.as_str()));
    let key = signature.key.verification_code();
    let job = draft.parse().ok().and_then(|read| match read.body() {
        Body::ExecStop(stop) => Some(stop.order.verification_code()),
        body => body.kind().is_job().then(|| read.verification_code()),
    });
    let next = match job {
        Some(code) => format!("\nFollow it with: luciactl orders result {code} --wait"),
        None => " Track it with luciactl orders.".to_owned(),
    };
    format!("Signed order {} with key {key}.{next}", what.unwrap_or_default())
}

/// Shows our own order, asks for confirmation, and submits it. `resolved` holds its nodes as the user typed them.
pub(crate) async fn confirm_submit_and_print(
    session: &Session,
    me: &OwnerIdentity,
    draft: &Draft,
    resolved: &[ResolvedNode],
    confirmation: &str,
    assume_yes: bool,
) -> Result<(), Failure> {
    let signature = confirm_and_submit(session, me, draft, resolved, confirmation, assume_yes).await?;
    session.out.print(&signature, || format!("{}\n", next_steps_message(draft, &signature)))
}

/// Like [`confirm_submit_and_print`], but prints no result on standard output.
pub(crate) async fn confirm_and_submit(
    session: &Session,
    me: &OwnerIdentity,
    draft: &Draft,
    resolved: &[ResolvedNode],
    confirmation: &str,
    assume_yes: bool,
) -> Result<OrderSignature, Failure> {
    show_order(&session.client, me, draft, resolved, assume_yes).await?;
    let read = draft.parse_for_signing().map_err(SignError::Draft)?;
    let otherwise =
        verified_names::name_mismatch_warning(&read, resolved).map(|line| format!("\n{line}")).unwrap_or_default();
    confirm(&format!("{confirmation}{otherwise}"), assume_yes).map_err(|error| Failure::from(error).mark_unsigned())?;
    submit_and_sign_draft(&session.client, me, draft).await
}

/// Resolves the full code of an order. `require_full_code` means that a signature will rely on the code alone, so a prefix is not
/// enough.
pub(crate) async fn resolve_order_code(
    client: &Client,
    prefix: &IdPrefix,
    require_full_code: bool,
) -> Result<VerificationCode, Failure> {
    if require_full_code && prefix.as_full_code().is_none() {
        return Err(SignError::ShortCode.into());
    }
    let codes = async { Ok(fetch_orders(client).await?.drafts.into_iter().map(|line| line.code).collect()) };
    prefix.resolve_code("luciactl orders", codes).await
}

/// Fetches all orders, newest first, page by page.
pub(crate) async fn fetch_orders(client: &Client) -> Result<DraftsView, Failure> {
    let mut all: DraftsView = client.call(PeopleCall::Drafts, &"").await?;
    let mut goes_on = all.may_have_next_page();
    while goes_on && all.drafts.len() < DRAFTS_MAX {
        let Some(after) = all.drafts.last().map(|draft| draft.code.clone()) else { break };
        let page: DraftsView = client.fetch_page_after(PeopleCall::Drafts, &after).await?;
        goes_on = page.may_have_next_page();
        all.drafts.extend(page.drafts);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use lucia_proto::base::time::UnixTime;
    use lucia_proto::orders::{OrderHead, OrderKind};
    use lucia_proto::test_support::OrderWorld;

    // spec: LC-104
    #[test]
    fn admission_shows_key_in_screen_rows() {
        let world = OrderWorld::new(UnixTime::from_secs(1_800_000_000));
        for kind in OrderKind::ALL {
            let draft = world.draft(*kind, |_| ());
            let lines = fingerprint_comparison_lines(&draft.parse().unwrap());
            let [first, second] = world.node.fingerprint.display_rows();
            let want = [format!("  {first}"), format!("  {second}")];
            match kind {
                OrderKind::Admit => assert_eq!(lines[1..], want),
                _ => assert_eq!(lines, [""; 0], "{kind:?}"),
            }
        }
    }

    // spec: LC-6
    #[test]
    fn draft_must_match_its_code_and_fleet() {
        let world = OrderWorld::new(UnixTime::from_secs(1_800_000_000));
        for kind in OrderKind::ALL {
            let draft = world.draft(*kind, |_| ());
            let code = draft.parse().unwrap().verification_code();
            assert_eq!(parse_and_check_draft(&draft, &code, &world.fleet).unwrap().verification_code(), code);
            let other = world.draft(*kind, |head| head.issued_at = world.now.plus(std::time::Duration::from_secs(1)));
            assert!(
                matches!(parse_and_check_draft(&other, &code, &world.fleet), Err(SignError::OtherCode(..))),
                "{kind:?}"
            );
            let foreign = |head: &mut OrderHead| head.fleet = Digest::of(b"another root");
            let foreign = world.draft(*kind, foreign);
            let its_code = foreign.parse().unwrap().verification_code();
            assert!(
                matches!(parse_and_check_draft(&foreign, &its_code, &world.fleet), Err(SignError::OtherFleet(..))),
                "{kind:?}"
            );
            // The same code with another body: the hash in the head exposes it.
            let mut edited = draft.clone();
            edited.body = edited.body.replacen('{', "{ ", 1);
            assert!(
                matches!(parse_and_check_draft(&edited, &code, &world.fleet), Err(SignError::Draft(_))),
                "{kind:?}"
            );
        }
    }
}
