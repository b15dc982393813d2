//! Shows an order in full, then signs it.
//!
//! The text shown is derived from the signed bytes. The code is recomputed from them and must match the typed one, and
//! the fleet must match the context's root. Nothing else that the controller says is trusted.

use lucia_people::agents::Obstacle;
use lucia_people::calls::PeopleCall;
use lucia_people::owner_api::{DraftView, DraftsView};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::DRAFTS_MAX;
use lucia_proto::base::text::{chain, counted, shown};
use lucia_proto::orders::roster::{Roster, VerifiedRoster};
use lucia_proto::orders::{Actor, Body, Draft, DraftError, Exec, OrderSignature, OrderWords, ReadDraft};
use lucia_proto::pki::key::VerificationCode;

use crate::call::CallError;
use crate::client::{Client, Me};
use crate::nodes_named::{self, Meant};
use crate::prefix::IdPrefix;
use crate::problem::{FAILED, Failure, USAGE, problems};
use crate::session::Session;
use crate::table;
use crate::tell::{ask, note, write_beside};
use crate::text::some_of;

problems! {
    /// Why nothing was signed.
    pub(crate) enum SignError {
        Draft(why: DraftError) = draft(why), FAILED, ["nothing was signed: {}", shown(&chain(why))];
        OtherCode(asked: VerificationCode, sent: VerificationCode) = "order_mismatch", FAILED,
            ["nothing was signed: you asked for order {asked}, but the controller sent {sent}. It is faulty or \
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

const fn draft(why: &DraftError) -> &'static str {
    if matches!(why, DraftError::BodyMismatch) { "body_mismatch" } else { "malformed" }
}

/// Parses a draft, and checks that it matches `code` and `fleet`.
pub(crate) fn read<'a>(draft: &'a Draft, code: &VerificationCode, fleet: &Digest) -> Result<ReadDraft<'a>, SignError> {
    let read = draft.read_new().map_err(SignError::Draft)?;
    if read.code() != *code {
        return Err(SignError::OtherCode(code.clone(), read.code()));
    }
    own(&read, fleet)?;
    Ok(read)
}

fn own(read: &ReadDraft<'_>, fleet: &Digest) -> Result<(), SignError> {
    let sent = read.intent().fleet;
    if sent == *fleet { Ok(()) } else { Err(SignError::OtherFleet(*fleet, sent)) }
}

/// Shows an order in full before signing. It goes to the same stream as the prompt, even if standard output is
/// redirected.
pub(crate) async fn tell(client: &Client, me: &Me, draft: &Draft, meant: &[Meant], yes: bool) -> Result<(), Failure> {
    let read = draft.read_new().map_err(SignError::Draft)?;
    // The important part comes last, next to the prompt.
    let OrderWords { title, body, owner, fleet, nodes, terms } = read.words_by_subject();
    let owner = owner + &owner_name(&read, me.roster.get().map(VerifiedRoster::roster)).unwrap_or_default();
    let mut lines = [vec![title, owner, fleet], terms.into(), vec![String::new()]].concat();
    let width = table::beside();
    lines.extend(body.into_iter().flat_map(|line| folded(line, width)));
    lines.extend(key_rows(&read));
    write_beside(&lines)?;
    let warnings = obstacles(client, &read).await;
    nodes_named::tell(client, me, &read, &nodes, meant, yes).await.map_err(Failure::unsigned)?;
    warnings.iter().for_each(|warning| note(warning));
    Ok(())
}

/// Shows admissions whose fingerprints were just typed: first the lines that all share, then the rest of each.
pub(crate) fn tell_admissions(me: &Me, drafts: &[Draft]) -> Result<(), Failure> {
    let mut orders = Vec::new();
    for draft in drafts {
        let read = draft.read_new().map_err(SignError::Draft)?;
        let OrderWords { title, body, owner, fleet, nodes, terms } = read.words_by_subject();
        let owner = owner + &owner_name(&read, me.roster.get().map(VerifiedRoster::roster)).unwrap_or_default();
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
    Ok(write_beside(&shown)?)
}

/// Wraps a long script line, starting each continuation with `+ `, so that padding cannot make it pass for our own
/// text.
fn folded(line: String, width: Option<usize>) -> Vec<String> {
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
    let (lines, size) = (counted(text.lines().count() as u64, "line"), counted(text.len() as u64, "byte"));
    format!("This runs the script above ({lines}, {size}) as {} on", exec.user())
}

/// Returns warnings about what would block this order on its nodes. Empty if the controller does not report that.
async fn obstacles(client: &Client, read: &ReadDraft<'_>) -> Vec<String> {
    let (kind, nodes) = (read.intent().kind, &read.intent().nodes);
    if !kind.actors().contains(&Actor::Node) {
        return Vec::new();
    }
    let agents = client.agents().await.unwrap_or_default();
    let warning = |obstacle: Obstacle| {
        let hit =
            agents.iter().filter(|agent| nodes.contains(&agent.node_id) && agent.obstacle(kind) == Some(obstacle));
        Some(format!("Warning for {}: {}", some_of(hit.map(|agent| &agent.hostname), true)?, obstacle.words(kind)))
    };
    [Obstacle::NotCarried, Obstacle::Forbidden, Obstacle::TwoOwners].into_iter().filter_map(warning).collect()
}

/// Returns the name of the order's owner from the verified roster, to append to their id.
fn owner_name(read: &ReadDraft<'_>, roster: Option<&Roster>) -> Option<String> {
    let owner = roster?.owners.iter().find(|owner| owner.id == read.intent().owner)?;
    Some(format!(" ({})", owner.name))
}

/// Formats the key that an order admits, for comparing by eye.
fn key_rows(read: &ReadDraft<'_>) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(fingerprint) = read.body().new_key() {
        lines.push("Compare with the machine's own screen. If a single digit differs, do not sign:".to_owned());
        lines.extend(fingerprint.rows().map(|row| format!("  {row}")));
    }
    lines
}

/// Signs an order that the controller has, and submits the signature. A failure says how far it got.
pub(crate) async fn hand_in(client: &Client, me: &Me, read: &ReadDraft<'_>) -> Result<OrderSignature, Failure> {
    let code = read.code();
    let signature = read.try_sign(me.id().clone(), &me.key).map_err(|error| Failure::from(error).unsigned())?;
    if let Err(error) = client.sign(&code, &signature).await {
        let ending = error.ending(&code);
        return Err(Failure::from(error).ended(ending));
    }
    nodes_named::remember(me, read);
    Ok(signature)
}

/// Submits our own draft and its signature. Signs what was shown, regardless of what the controller returns.
pub(crate) async fn give(client: &Client, me: &Me, draft: &Draft) -> Result<OrderSignature, Failure> {
    let read = draft.read_new().map_err(SignError::Draft)?;
    own(&read, &me.fleet())?;
    let kept: Result<DraftView, _> = client.post(PeopleCall::AddDraft, &"", draft).await;
    // An older controller reports an unknown kind as malformed.
    let is_too_old = |error: &CallError| read.intent().kind.is_job() && error.to_string().contains("malformed");
    let kept = kept.map_err(|error| if is_too_old(&error) { CallError::OldController } else { error });
    let kept = kept.map_err(|error| Failure::from(error).unsigned())?;
    if kept.draft != *draft {
        return Err(SignError::OtherDraft.into());
    }
    hand_in(client, me, &read).await
}

/// Returns the next steps to show after signing.
pub(crate) fn given(draft: &Draft, signature: &OrderSignature) -> String {
    let what = draft.read().map(|read| format!("{} ({})", read.code(), read.intent().kind.as_str()));
    let key = signature.key.verification_code();
    let job = draft.read().ok().and_then(|read| match read.body() {
        Body::ExecStop(stop) => Some(stop.order.code()),
        body => body.kind().is_job().then(|| read.code()),
    });
    let next = match job {
        Some(code) => format!("\nFollow it with: luciactl orders result {code} --wait"),
        None => " Track it with luciactl orders.".to_owned(),
    };
    format!("Signed order {} with key {key}.{next}", what.unwrap_or_default())
}

/// Shows our own order, asks for confirmation, and submits it. `meant` holds its nodes as the user typed them.
pub(crate) async fn order(
    session: &Session,
    me: &Me,
    draft: &Draft,
    meant: &[Meant],
    sentence: &str,
    yes: bool,
) -> Result<(), Failure> {
    let signature = confirm_and_give(session, me, draft, meant, sentence, yes).await?;
    session.out.say(&signature, || format!("{}\n", given(draft, &signature)))
}

/// Like [`order`], but prints no result on standard output.
pub(crate) async fn confirm_and_give(
    session: &Session,
    me: &Me,
    draft: &Draft,
    meant: &[Meant],
    sentence: &str,
    yes: bool,
) -> Result<OrderSignature, Failure> {
    tell(&session.client, me, draft, meant, yes).await?;
    let read = draft.read_new().map_err(SignError::Draft)?;
    let otherwise = nodes_named::otherwise(&read, meant).map(|line| format!("\n{line}")).unwrap_or_default();
    ask(&format!("{sentence}{otherwise}"), yes).map_err(|error| Failure::from(error).unsigned())?;
    give(&session.client, me, draft).await
}

/// Resolves the full code of an order. `unread` means that a signature will rely on the code alone, so a prefix is not
/// enough.
pub(crate) async fn order_code(client: &Client, typed: &IdPrefix, unread: bool) -> Result<VerificationCode, Failure> {
    if unread && typed.whole().is_none() {
        return Err(SignError::ShortCode.into());
    }
    let codes = async { Ok(drafts(client).await?.drafts.into_iter().map(|line| line.code).collect()) };
    typed.code("luciactl orders", codes).await
}

/// Fetches all orders, newest first, page by page.
pub(crate) async fn drafts(client: &Client) -> Result<DraftsView, Failure> {
    let mut all: DraftsView = client.call(PeopleCall::Drafts, &"").await?;
    let mut goes_on = all.goes_on();
    while goes_on && all.drafts.len() < DRAFTS_MAX {
        let Some(after) = all.drafts.last().map(|draft| draft.code.clone()) else { break };
        let page: DraftsView = client.after(PeopleCall::Drafts, &after).await?;
        goes_on = page.goes_on();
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
    fn the_key_of_an_admission_stands_in_the_rows_of_the_screen_as_well() {
        let world = OrderWorld::new(UnixTime::from_secs(1_800_000_000));
        for kind in OrderKind::ALL {
            let draft = world.draft(*kind, |_| ());
            let lines = key_rows(&draft.read().unwrap());
            let [first, second] = world.node.fingerprint.rows();
            let want = [format!("  {first}"), format!("  {second}")];
            match kind {
                OrderKind::Admit => assert_eq!(lines[1..], want),
                _ => assert_eq!(lines, [""; 0], "{kind:?}"),
            }
        }
    }

    // spec: LC-6
    #[test]
    fn only_the_very_order_of_the_code_and_fleet_is_read() {
        let world = OrderWorld::new(UnixTime::from_secs(1_800_000_000));
        for kind in OrderKind::ALL {
            let draft = world.draft(*kind, |_| ());
            let code = draft.read().unwrap().code();
            assert_eq!(read(&draft, &code, &world.fleet).unwrap().code(), code);
            let other =
                world.draft(*kind, |intent| intent.issued_at = world.now.plus(std::time::Duration::from_secs(1)));
            assert!(matches!(read(&other, &code, &world.fleet), Err(SignError::OtherCode(..))), "{kind:?}");
            let foreign = |intent: &mut OrderHead| intent.fleet = Digest::of(b"another root");
            let foreign = world.draft(*kind, foreign);
            let its_code = foreign.read().unwrap().code();
            assert!(matches!(read(&foreign, &its_code, &world.fleet), Err(SignError::OtherFleet(..))), "{kind:?}");
            // The same code with another body: the hash in the head exposes it.
            let mut edited = draft.clone();
            edited.body = edited.body.replacen('{', "{ ", 1);
            assert!(matches!(read(&edited, &code, &world.fleet), Err(SignError::Draft(_))), "{kind:?}");
        }
    }
}
