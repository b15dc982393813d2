//! Orders: those there are, what an owner signs of them, and what is thrown away.

use std::fmt::Write as _;

use clap::Args;
use lucia_daemon::clock::now;
use lucia_people::calls::PeopleCall;
use lucia_people::owner_api::{DraftLine, DraftState, DraftView, DraftsView};
use lucia_people::words;
use lucia_proto::base::text::{counted, span};
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::owner::OwnerId;
use lucia_proto::orders::{Body, OrderKind, Terms};
use lucia_proto::pki::key::{Fingerprint, VerificationCode};

use crate::client::Me;
use crate::fingerprint::{self, FingerprintError};
use crate::names::Names;
use crate::problem::{FAILED, Failure, USAGE, problems};
use crate::roster::{self, OwnerNames};
use crate::session::Session;
use crate::table::{Row, Tone, plain, table};
use crate::tell::{Out, ask, note};
use crate::{rollout, sign};

problems! {
    /// Why an order was neither signed nor dropped.
    pub(crate) enum OrdersError {
        NoOrder(code: VerificationCode) = "not_found", FAILED, ["no order has the code {code}"],
            ["luciactl drafts shows those there are"];
        Kept(code: VerificationCode, why: &'static str) = "cannot_drop", FAILED, ["nothing was dropped: the order {code} {why}"];
        Already(code: VerificationCode) = "already_signed", FAILED, ["you signed {code} already"],
            ["luciactl drafts shows what it waits for"];
        TypeAdmission(code: VerificationCode) = "fingerprint_needed", USAGE,
            ["nothing was signed: an admission that this run did not draft takes somebody at a terminal, who types the fingerprint \
              from the machine's own screen; run it there without --yes."],
            ["With the fingerprint at hand, give the order yourself: luciactl admit {code} --fingerprint HEX"];
        OtherMachine(code: VerificationCode) = "fingerprint_mismatch", FAILED,
            ["nothing was signed: this order admits another machine than the one whose fingerprint you typed."],
            ["If you typed all 64 digits from the machine's own screen, somebody stands between you and it: sign nothing, and look \
              who drafted this order (luciactl drafts). The order is for code {code}"];
        UnreadScript(code: VerificationCode) = "script_unconfirmed", USAGE,
            ["nothing was signed: no owner has read and signed this script yet."],
            ["Run luciactl sign {code} on a terminal without --yes. For automation, use luciactl exec --yes."];
        Over(code: VerificationCode, until: UnixTime) = "expired", FAILED,
            ["nothing was signed: {code} had to be signed until {until}"], ["draft it anew"];
    }
}

/// Shows an order in words made from the very bytes, and signs it.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  luciactl sign --list\n  luciactl sign 1a2b-3c4d-5e6f")]
pub(crate) struct Sign {
    /// The order's code, as the page or `luciactl drafts` shows it.
    #[arg(value_name = "CODE", required_unless_present = "list")]
    code: Option<VerificationCode>,
    /// Shows the orders that wait for a signature, and signs none.
    #[arg(long, conflicts_with_all = ["code", "yes"])]
    list: bool,
    /// Does not ask: signs whatever has this code. For orders that you drafted yourself: a code is short enough for a
    /// rich enemy to make another order of the same code, which only who reads it sees. It is refused for an admission, and
    /// for a script that no other owner has signed. Of a rollout, it signs only the wave with this code.
    #[arg(long)]
    yes: bool,
}

pub(super) async fn sign(session: &Session, asked: Sign) -> Result<(), Failure> {
    let me = session.owner("signing")?;
    if let Some(code) = &asked.code {
        return sign_one(session, me, code, asked.yes).await;
    }
    let mut view = sign::drafts(&session.client).await?;
    view.drafts.retain(|line| line.state == DraftState::Drafted);
    say(session, &view, waiting).await
}

async fn sign_one(session: &Session, me: &Me, code: &VerificationCode, yes: bool) -> Result<(), Failure> {
    let client = &session.client;
    let roster = roster::signer(client, me, &[]).await?;
    let view: DraftView = client.call(PeopleCall::Draft, code).await?;
    let draft = sign::read(&view.draft, code, &me.fleet())?;
    roster::may_order(&roster, draft.intent().kind)?;
    match draft.intent().terms {
        Terms::Once { not_after, .. } if not_after < now() => {
            return Err(OrdersError::Over(code.clone(), not_after).into());
        }
        Terms::Once { .. } | Terms::State { .. } => (),
    }
    if draft.intent().kind == OrderKind::InstallUpdates
        && let Some(plan) = rollout::unsigned(client, me, code, &view.draft).await?
        && plan.drafts.iter().any(|wave| *wave != view.draft)
    {
        if !yes {
            rollout::confirm(client, me, &plan, &[], "", false).await?;
            let signatures = rollout::hand_in(client, me, &plan).await?;
            return session.out.say(&signatures, || format!("{}\n", rollout::given(&plan, code)));
        }
        // The typed code says nothing about the nodes of the other waves.
        note(&format!("--yes signs only this wave. To read and sign the others, run: luciactl sign {code}"));
    }
    if view.signatures.iter().any(|signature| signature.owner == *me.id()) {
        return Err(OrdersError::Already(code.clone()).into());
    }
    if let Some(fingerprint) = draft.body().new_key() {
        compare(fingerprint, yes)?;
    }
    let mut sentence = "You are signing exactly the text above.".to_owned();
    if let Body::Exec(exec) = draft.body() {
        // The code of a page's draft comes from the controller, so it proves nothing about the script.
        let order = draft.signed(view.signatures.clone());
        if yes && !order.signatures.iter().any(|one| order.check_signature(one, OrderKind::Exec, &roster).is_ok()) {
            return Err(OrdersError::UnreadScript(code.clone()).into());
        }
        let _ = write!(
            sentence,
            "\n{} {}.",
            sign::script_summary(exec),
            counted(draft.intent().nodes.len() as u64, "node")
        );
    }
    sign::tell(client, me, &view.draft, &[], yes).await?;
    if draft.intent().owner != *me.id() {
        note("Another owner gave this order; yours is the second signature.");
    }
    ask(&sentence, "yes", yes).map_err(|error| Failure::from(error).unsigned())?;
    let signature = sign::hand_in(client, me, &draft).await?;
    session.out.say(&signature, || format!("{}\n", sign::given(&view.draft, &signature)))
}

/// Has the key of an admission typed from the machine's own screen before anything of the order is shown. A draft that
/// this run did not make may be anybody's, whoever it says drafted it, and a lying controller made the rest of it fit.
fn compare(ordered: &Fingerprint, yes: bool) -> Result<(), Failure> {
    let typed = fingerprint::typed(None, yes).map_err(|failure| match failure.as_a() {
        Some(FingerprintError::Missing) => OrdersError::TypeAdmission(ordered.verification_code()).into(),
        _ => failure,
    })?;
    if typed == *ordered { Ok(()) } else { Err(OrdersError::OtherMachine(ordered.verification_code()).into()) }
}

/// Shows orders, who signed them, and what became of them; the page has them under Orders.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  luciactl drafts\n  luciactl orders -o wide")]
pub(crate) struct Drafts;

pub(super) async fn list_all(session: &Session, _: Drafts) -> Result<(), Failure> {
    say(session, &sign::drafts(&session.client).await?, drafts).await
}

/// Throws an order away that nobody was handed, or that nobody carries out any more.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  luciactl drop 1a2b-3c4d-5e6f")]
pub(crate) struct Drop {
    /// Its code.
    code: VerificationCode,
    /// Does not ask.
    #[arg(long)]
    yes: bool,
}

pub(super) async fn discard(session: &Session, asked: Drop) -> Result<(), Failure> {
    let client = &session.client;
    if let Some(me) = client.me() {
        roster::signer(client, me, &[]).await?;
    }
    let view = sign::drafts(client).await?;
    let line = view.drafts.iter().find(|line| line.code == asked.code);
    let line = line.ok_or_else(|| OrdersError::NoOrder(asked.code.clone()))?;
    let sentence = dropping(line).map_err(|why| OrdersError::Kept(asked.code.clone(), why))?;
    ask(&sentence, "yes", asked.yes)?;
    client.discard(&asked.code).await?;
    say(session, &sign::drafts(client).await?, drafts).await
}

/// A list of orders; for a person with the names of who signed, carried out and refused.
async fn say(
    session: &Session,
    view: &DraftsView,
    words: fn(&DraftsView, &Called, Out) -> String,
) -> Result<(), Failure> {
    let (client, out) = (&session.client, session.out);
    let mut names = Called::default();
    if !out.json {
        names.owners = roster::names(client, view.drafts.iter().flat_map(|draft| &draft.signers)).await;
        let told = view.drafts.iter().flat_map(|draft| &draft.outcomes).map(|outcome| &outcome.node_id);
        names.nodes.learn(client, told, false).await;
    }
    out.say(view, || words(view, &names, out))
}

/// What people call whom a list of orders has by their ids.
#[derive(Debug, Default)]
struct Called {
    owners: OwnerNames,
    nodes: Names,
}

/// `drafts`, and under the table what went wrong with which.
fn drafts(view: &DraftsView, names: &Called, out: Out) -> String {
    if view.drafts.is_empty() {
        return "No orders yet. luciactl admit, keys, clone, remove and release-lapse make one, and so does the page.\n"
            .to_owned();
    }
    let mut text = list(view, names, out);
    if view.drafts.iter().any(|draft| draft.handed_out) {
        text.push_str("\nWhat was handed out cannot be called back: whoever has it may still carry it out.\n");
    }
    if view.drafts.iter().any(|draft| draft.kind.is_job()) {
        text.push_str("\nTo see how a script, restart or update ended on each node: luciactl result CODE\n");
    }
    for draft in &view.drafts {
        if let Some(awaited) = draft.awaited().filter(|_| !draft.kind.is_job()) {
            let _ = writeln!(text, "\n{}  {awaited}", draft.code);
        }
        if !draft.gone.is_empty() || draft.state == DraftState::Replaced {
            let _ = writeln!(text, "\n{}  {}", draft.code, draft.words());
        }
        for outcome in &draft.outcomes {
            // That it came twice, or that a later one holds, is no refusal.
            let Some(code) = outcome.refused.filter(|code| !code.is_repeat() && !code.is_overtaken()) else { continue };
            let (node, at, why) = (names.nodes.of(&outcome.node_id), outcome.at, words::order_refused(code));
            let _ = write!(text, "\n{}  refused by or for {node} at {at}: {why} ({})", draft.code, code.as_str());
            let _ = writeln!(text, "\n{:16}{}", "", code.cure());
        }
    }
    text
}

/// `sign --list`.
fn waiting(view: &DraftsView, names: &Called, out: Out) -> String {
    if view.drafts.is_empty() {
        return "No order waits for a signature. luciactl drafts shows those that were given.\n".to_owned();
    }
    list(view, names, out) + "\nRead one whole before you sign it: luciactl sign CODE\n"
}

fn list(view: &DraftsView, names: &Called, out: Out) -> String {
    let mut heading = vec!["CODE", "KIND", "ABOUT", "STATE", "CARRIED OUT BY", "SIGNED BY", "AGE", "DRAFTED BY"];
    heading.extend(["OWNER", "ORDER"].iter().filter(|_| out.wide));
    let rows: Vec<_> = view.drafts.iter().map(|draft| row(view, names, draft)).collect();
    table(&heading, &rows, out.screen)
}

fn row(view: &DraftsView, names: &Called, draft: &DraftLine) -> Row {
    let (state, tone) = match draft.state {
        DraftState::Drafted => ("waits for a signature", Tone::Attention),
        DraftState::Signed if draft.handed_out => ("handed out", Tone::Plain),
        DraftState::Signed => ("signed", Tone::Plain),
        DraftState::Done => ("carried out", Tone::Good),
        DraftState::Running => ("running", Tone::Plain),
        DraftState::Failed => ("failed", Tone::Bad),
        DraftState::Refused => ("refused", Tone::Bad),
        DraftState::Replaced => ("replaced", Tone::Plain),
        DraftState::NobodyLeft => ("nobody left", Tone::Attention),
        DraftState::Stopped => ("stopped", Tone::Attention),
        DraftState::Expired => ("expired", Tone::Attention),
    };
    // Of who is in the roster no more an id's beginning tells people apart in a list; the order itself has it whole.
    let short = |id: &OwnerId| names.owners.get(id).map_or_else(|| format!("{:.8}", id.as_str()), ToString::to_string);
    let signers: Vec<String> = draft.signers.iter().map(short).collect();
    vec![
        plain(&draft.code),
        plain(match &draft.wave {
            Some(wave) => format!("{} {}/{}", draft.kind.as_str(), wave.number, wave.of),
            None => draft.kind.as_str().to_owned(),
        }),
        plain(draft.about.as_ref().map_or_else(|| "-".to_owned(), |about| about.as_str().to_owned())),
        (state.to_owned(), tone),
        plain(draft.told_words(|node| names.nodes.of(node)).unwrap_or_else(|| "-".to_owned())),
        plain(if signers.is_empty() { "nobody".to_owned() } else { signers.join(" ") }),
        plain(span(view.server_time.since(draft.at))),
        plain(words::actor(draft.drafted_by.as_str())),
        plain(&draft.owner),
        plain(draft.intent),
    ]
}

/// What `drop` is about to do, or why it would be refused as far as the list tells.
fn dropping(line: &DraftLine) -> Result<String, &'static str> {
    let what = match line.state {
        DraftState::Done => return Err("was carried out already; another order undoes what it did"),
        DraftState::Signed if line.handed_out => {
            return Err("was handed out and cannot be called back: luciactl drafts shows what becomes of it");
        }
        DraftState::Running => return Err("is running; to stop a script, use luciactl stop"),
        DraftState::Drafted => "It waits for a signature, and can be signed no more.",
        DraftState::Signed => "It is an order by now, and whoever was not handed it is not any more.",
        _ => "It is over; what became of it is in the audit alone from then on.",
    };
    let signers = if line.signers.is_empty() { "nobody".into() } else { counted(line.signers.len() as u64, "owner") };
    let (code, kind, by, at) = (&line.code, line.kind.as_str(), words::actor(line.drafted_by.as_str()), line.at);
    Ok(format!("This throws away the order {code} ({kind}), drafted by {by} at {at}, signed by {signers}. {what}"))
}
