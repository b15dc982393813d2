//! Commands that list, sign and discard orders.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io::{self, IsTerminal as _};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use lucia_daemon::clock::now;
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::order_state::{DraftState, NodeStage};
use lucia_people::api::owner_api::{DraftLine, DraftView, DraftsView};
use lucia_people::api::uploads::release_option;
use lucia_people::api::waves::RolloutDrafts;
use lucia_people::text::display;
use lucia_people::text::table::{PrintedRow, Tone, plain_cell, render_table};
use lucia_proto::base::code::Code;
use lucia_proto::base::text::{escape, format_duration, pluralize};
use lucia_proto::orders::{Body, Effect, JoinTokenOrder, OrderKind, ParsedDraft, SshKeyOrder};
use lucia_proto::owners::owner::OwnerId;
use lucia_proto::owners::roster::VerifiedRoster;
use lucia_proto::pki::key::{Fingerprint, VerificationCode};

use super::removal;
use crate::call_error::CallError;
use crate::client::OwnerIdentity;
use crate::orders::fingerprint::{self, FingerprintError};
use crate::orders::follow::NOT_DONE;
use crate::orders::ssh_keys::{SshKeyError, confirm_granted_key};
use crate::orders::{named_nodes, rollout, screen, sign, worker_time};
use crate::output::names::{DisplayNames, NamedList};
use crate::output::{self, Output, confirm, print_note};
use crate::problem::{FAILED, Failure, NOT_CONFIRMED, NOT_FOUND, UNAVAILABLE, USAGE, problems};
use crate::select::prefix::IdPrefix;
use crate::session::{Invocation, Session};
use crate::stacks::review;
use crate::trust::{self, OwnerNames};

const WATCH_INTERVAL: Duration = Duration::from_secs(1);

problems! {
    /// Why an order was neither signed nor dropped.
    pub(crate) enum OrdersError {
        NoOrder(code: VerificationCode) = "not_found", NOT_FOUND, ["no order has the code {code}"],
            ["see luciactl orders"];
        CannotDrop(code: VerificationCode, why: &'static str) = "cannot_drop", FAILED, ["nothing was dropped: order {code} {why}"];
        Already(code: VerificationCode) = "already_signed", FAILED, ["you have already signed {code}"],
            ["see its state in luciactl orders"];
        TypeAdmission(code: VerificationCode) = "fingerprint_needed", USAGE,
            ["nothing was signed: to sign a drafted approval, you must type the fingerprint from the machine's \
                 own screen. Run this on a terminal without --yes."],
            ["If you have the fingerprint, you can create the order yourself: luciactl machines sign-approval {code} \
                 --fingerprint HEX"];
        OtherMachine(code: VerificationCode) = "fingerprint_mismatch", FAILED,
            ["nothing was signed: the fingerprint you typed does not match the machine that this order approves."],
            ["If you typed all 64 digits correctly from the machine's own screen, someone may be intercepting it. \
                 Do not sign, and check who drafted this order in luciactl orders. The order is for machine {code}"];
        Unread(code: VerificationCode) = "order_unread", USAGE,
            ["nothing was signed: this draft comes from the controller, and no owner has signed it with their key yet."],
            ["Run luciactl sign {code} again on a terminal without --yes, and read it. For automation, give the order with its \
                 own command, such as luciactl exec --yes."];
        ForeignToken(code: VerificationCode) = "order_unread", FAILED,
            ["nothing was signed: the owner who ordered this join token has not signed it, so anyone may have made its key"],
            ["drop it with luciactl orders drop {code}, and create your own with luciactl join-token create"];
        NoTerminal = "", USAGE, ["sign without a code asks about each order, so it needs a terminal"],
            ["see luciactl sign --list, then run luciactl sign CODE"];
        NoSession = "", USAGE, ["--watch needs a read-only session, or it would keep your key unlocked"],
            ["see why none can start: luciactl account session start"];
        Incomplete(count: usize) = "not_signed", FAILED, ["{count} of the orders could not be signed"], ["see the messages above"];
    }
}

/// Read and sign one order, or each order that is waiting for your signature.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  luciactl sign\n  luciactl sign --watch\n  luciactl sign --list\n  luciactl sign 1a2b-3c4d-5e6f\n  luciactl sign 1a2b-3c4d-5e6f --release target/packages"
)]
pub(crate) struct Sign {
    /// The order's code, from the page or luciactl orders. Without --yes, a unique prefix is enough.
    #[arg(value_name = "CODE")]
    code: Option<IdPrefix>,
    /// List the orders that are waiting for a signature, without signing.
    #[arg(long, conflicts_with_all = ["code", "yes"])]
    list: bool,
    /// Keep running, and ask about each new draft. A click on the web page then needs only your yes here.
    #[arg(long, conflicts_with_all = ["code", "list"])]
    watch: bool,
    /// Add the second signature without asking. Allowed only if another owner has signed the order with luciactl, and
    /// never for a machine's approval. In a rollout, it signs only the wave with this code.
    #[arg(long, requires = "code")]
    yes: bool,
    /// For the grant of an SSH key: its .pub file or its SHA256:... fingerprint, from the
    /// person whose key it is. Prompted for if omitted.
    #[arg(long, value_name = "KEY", requires = "code")]
    key: Option<String>,
    /// For an update of the agent: your own copy of its archives. They are hashed, and uploaded if the controller lacks them.
    #[arg(long, value_name = "DIR", conflicts_with = "list")]
    release: Option<PathBuf>,
}

pub(super) async fn run_sign(invocation: &Invocation, args: Sign) -> Result<(), Failure> {
    if args.watch {
        return watch_drafts(invocation, &args).await.map_err(Failure::mark_not_run);
    }
    let signed = sign_or_list(&Session::open(invocation).await?, args).await;
    // A removal that the worker has not confirmed was signed all the same.
    signed.map_err(|failure| if failure.exit_status() == NOT_DONE { failure } else { failure.mark_not_run() })
}

fn prepare_signer<'a>(session: &'a Session, args: &Sign) -> Result<&'a OwnerIdentity, Failure> {
    let me = session.require_owner("signing")?;
    args.release.as_deref().map(|path| me.load_release(path)).transpose()?;
    Ok(me)
}

/// Offers each draft once, until Ctrl-C.
async fn watch_drafts(invocation: &Invocation, args: &Sign) -> Result<(), Failure> {
    if !io::stdin().is_terminal() {
        return Err(OrdersError::NoTerminal.into());
    }
    output::guard_unattended_prompts();
    output::spinner::turn_off();
    let mut poller = open_poller(invocation, args).await?;
    let (mut offered, mut last_note) = (BTreeSet::new(), String::new());
    loop {
        let note = match offer_next_draft(invocation, &poller, args, &mut offered).await {
            Ok(has_offered) => {
                if has_offered {
                    last_note.clear();
                }
                "\nWaiting for drafts. Press Ctrl-C to stop.".to_owned()
            }
            // Only a person may undo a logout.
            Err(failure) if matches!(failure.downcast_ref(), Some(CallError::SessionEnded)) => {
                output::prompt("\nYour read-only session has ended. Press Enter to start another: ", false)?;
                poller = open_poller(invocation, args).await?;
                String::new()
            }
            Err(failure) if is_outage(&failure) => format!("{}\nRetrying.", failure.message()),
            Err(failure) => return Err(failure),
        };
        if note != last_note {
            print_note(&note);
            last_note = note;
        }
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
}

/// Only the controller's counts: a draft that needs the worker must not delay a revocation, which does not.
fn is_outage(failure: &Failure) -> bool {
    failure.downcast_ref::<CallError>().is_some()
        && (failure.exit_status() == UNAVAILABLE || failure.code() == Code::Busy.as_str())
}

/// Opens the context for polling, in such a way that it neither keeps a protected key nor asks for it.
async fn open_poller(invocation: &Invocation, args: &Sign) -> Result<Session, Failure> {
    let first = Session::open(invocation).await?;
    let me = prepare_signer(&first, args)?;
    // This also starts a read-only session.
    trust::require_signing_permission(&first.client, me, &[]).await?;
    if !me.key.needs_user_interaction() {
        return Ok(first);
    }
    if !me.require_session().await {
        return Err(OrdersError::NoSession.into());
    }
    let poller = Session::open(invocation).await?;
    poller.require_owner("signing")?.require_session().await;
    Ok(poller)
}

/// Returns whether there was a draft that is not yet in `offered`.
async fn offer_next_draft(
    invocation: &Invocation,
    poller: &Session,
    args: &Sign,
    offered: &mut BTreeSet<VerificationCode>,
) -> Result<bool, Failure> {
    let me = poller.require_owner("signing")?;
    let DraftsView { mut drafts, .. } = poller.client.call(PeopleCall::Drafts, &"").await?;
    drafts.retain(|line| line.state == DraftState::Drafted && !line.signers.contains(me.id()));
    // The command that drafted such an order is uploading its files, and signs it afterwards.
    let has_files = |line: &DraftLine| {
        let mut words = line.about.iter().flat_map(|about| about.as_str().split(' '));
        match line.kind {
            OrderKind::Stack => matches!(words.next(), Some("deploy" | "check")),
            OrderKind::Exec => words.nth(2) == Some("file") || words.rev().take(2).eq(["secrets", "with"]),
            kind => kind.has_files(),
        }
    };
    drafts.retain(|line| !(has_files(line) && line.owner == *me.id() && line.signers.is_empty()));
    put_first_waves_last(&mut drafts);
    offered.retain(|code| drafts.iter().any(|line| line.code == *code));
    let Some(line) = drafts.iter().rfind(|line| !offered.contains(&line.code)) else { return Ok(false) };
    // A context of its own, so that the key is forgotten afterwards.
    let offer = async {
        let session = Session::open(invocation).await?;
        offer_draft(&session, prepare_signer(&session, args)?, line, offered).await
    };
    match offer.await {
        Err(failure) if is_outage(&failure) => return Err(failure),
        Err(failure) => print_note(&format!("{}: {}", line.code, failure.message())),
        Ok(()) => {}
    }
    offered.insert(line.code.clone());
    Ok(true)
}

async fn sign_or_list(session: &Session, args: Sign) -> Result<(), Failure> {
    let me = prepare_signer(session, &args)?;
    if let Some(typed) = &args.code {
        let code = sign::resolve_order_code(&session.client, typed, args.yes).await?;
        return review_and_sign_order(session, me, &code, args.key.as_deref(), args.yes, &mut BTreeSet::new()).await;
    }
    if !args.list && !io::stdin().is_terminal() {
        return Err(OrdersError::NoTerminal.into());
    }
    let mut view = sign::fetch_orders(&session.client).await?;
    view.drafts.retain(|line| line.state == DraftState::Drafted);
    if args.list {
        return print_orders(session, &view, format_unsigned_orders).await;
    }
    trust::require_signing_permission(&session.client, me, &[]).await?;
    view.drafts.retain(|line| !line.signers.contains(me.id()));
    put_first_waves_last(&mut view.drafts);
    print_note(&match view.drafts.len() {
        0 => "No orders are waiting for your signature.".to_owned(),
        count => format!("{} to sign. Press Enter at a question to skip an order.", pluralize(count as u64, "order")),
    });
    let (mut waves, mut failed) = (BTreeSet::new(), 0);
    for line in view.drafts.iter().rev() {
        if !waves.contains(&line.code)
            && let Err(failure) = offer_draft(session, me, line, &mut waves).await
        {
            failed += 1;
            print_note(&format!("{}: {}", line.code, failure.message()));
        }
    }
    if failed == 0 { Ok(()) } else { Err(OrdersError::Incomplete(failed).into()) }
}

/// Drafts are offered from the end of the list, and the page names a rollout by the code of its first wave.
fn put_first_waves_last(drafts: &mut [DraftLine]) {
    drafts.sort_by_key(|line| std::cmp::Reverse(line.wave.as_ref().map_or(1, |wave| wave.number)));
}

/// Does what `sign CODE` does, except that it is no error to decline, or to lack the right.
async fn offer_draft(
    session: &Session,
    me: &OwnerIdentity,
    DraftLine { code, kind, about, drafted_by, .. }: &DraftLine,
    shown_waves: &mut BTreeSet<VerificationCode>,
) -> Result<(), Failure> {
    let about = about.as_ref().map(|about| format!(": {}", escape(about.as_str()))).unwrap_or_default();
    let by = display::actor_display_name(drafted_by.as_str());
    print_note(&format!("\nThe controller lists {code} ({}{about}), drafted by {by}.", kind.as_str()));
    match review_and_sign_order(session, me, code, None, false, shown_waves).await {
        Err(failure)
            if failure.code() == NOT_CONFIRMED
                || matches!(failure.downcast_ref(), Some(FingerprintError::Malformed)) =>
        {
            print_note(&format!("Skipped {code}."));
            Ok(())
        }
        Err(failure) if ["not_permitted", Code::RoleRequired.as_str()].contains(&failure.code()) => {
            print_note(&format!("Skipped {code}: your rules do not allow it."));
            Ok(())
        }
        result => result,
    }
}

/// `shown_waves` collects the codes of a rollout that was shown as a whole.
async fn review_and_sign_order(
    session: &Session,
    me: &OwnerIdentity,
    code: &VerificationCode,
    ssh_key: Option<&str>,
    assume_yes: bool,
    shown_waves: &mut BTreeSet<VerificationCode>,
) -> Result<(), Failure> {
    let client = &session.client;
    trust::require_signing_permission(client, me, &[]).await?;
    let view: DraftView = client.call(PeopleCall::Draft, code).await?;
    let draft = sign::parse_and_check_draft(&view.draft, code, &me.fleet_digest())?;
    if named_nodes::needs_worker(&draft) {
        // Only the draft says that the worker is needed, and its date must be before the worker's answer.
        trust::refresh(client, me, true).await?;
    }
    let trust = trust::fetch(client, me).await?;
    let roster = &trust.roster;
    sign::check_signable(&draft, roster, now())?;
    review::review_draft(client, me, &draft, sign::is_signed_with_an_owner_key(&view, roster)).await?;
    crate::orders::script_file::review_script_file(client, me, &draft, &view, roster).await?;
    crate::copies::review::review_copy(client, me, &draft, sign::is_signed_with_an_owner_key(&view, roster)).await?;
    if draft.head().kind.is_job()
        && let Some((rules, waves)) = rollout::fetch_unsigned_waves(client, me, code, &view.draft).await?
        && waves.iter().any(|wave| wave.draft != view.draft)
    {
        let plan = RolloutDrafts {
            drafts: waves.iter().map(|wave| wave.draft.clone()).collect(),
            wave_of_node: Vec::new(),
            rules,
        };
        if !assume_yes {
            for (wave, read) in waves.iter().zip(sign::parse_all(&plan.drafts)?) {
                let is_signed = sign::is_signed_with_an_owner_key(wave, roster);
                review::require_signed_if_stack(&read, is_signed)?;
                worker_time::check_draft_date(client, me, &read, is_signed).await?;
            }
            shown_waves.extend(plan.drafts.iter().filter_map(|wave| Some(wave.parse().ok()?.verification_code())));
            rollout::confirm_waves(session, me, &plan, &describe_issuer(me, &draft, &waves, roster), false).await?;
            let signatures = rollout::sign_waves(client, me, &plan).await?;
            return session.out.print(&signatures, || format!("{}\n", rollout::next_steps_message(&plan, code)));
        }
        // The typed code says nothing about the nodes of the other waves.
        let release = release_option(draft.head().kind);
        print_note(&format!(
            "--yes signs only this order's waves. To read and sign the others, run: luciactl sign {code}{release}"
        ));
    }
    if view.signatures.iter().any(|signature| signature.owner == *me.id()) {
        return Err(OrdersError::Already(code.clone()).into());
    }
    if let Some(fingerprint) = draft.body().new_key() {
        confirm_fingerprint(fingerprint, assume_yes)?;
    }
    // The code of a draft also comes from the controller, so typing it proves nothing about the order. Nor does a
    // passkey's signature, which was given on the controller's page.
    let has_owner_key = sign::is_signed_with_an_owner_key(&view, roster);
    // No reader can tell who has the private half of a token's key, so the owner in whose name it is must vouch for it.
    if matches!(draft.body(), Body::JoinToken(JoinTokenOrder::Create(_)))
        && !sign::valid_signatures(&view, roster).any(|signature| signature.owner == draft.head().owner)
    {
        return Err(OrdersError::ForeignToken(code.clone()).into());
    }
    if assume_yes && !has_owner_key {
        return Err(OrdersError::Unread(code.clone()).into());
    }
    worker_time::check_draft_date(client, me, &draft, has_owner_key).await?;
    if let Body::SshKey(SshKeyOrder::Grant(grant)) = draft.body() {
        confirm_granted_key(grant, ssh_key, assume_yes)?;
    } else if ssh_key.is_some() {
        return Err(SshKeyError::Mismatch.into());
    }
    screen::show_orders(session, me, std::slice::from_ref(&draft), assume_yes).await?;
    if let Some(issuer) = describe_issuer(me, &draft, std::slice::from_ref(&view), roster).strip_prefix('\n') {
        print_note(issuer);
    }
    confirm("", assume_yes).map_err(|error| Failure::from(error).mark_unsigned())?;
    let signature = sign::sign_and_submit_signature(client, me, &draft).await?;
    let is_complete =
        !sign::needs_two_owners(me, draft.body()) || sign::valid_signatures(&view, roster).next().is_some();
    let ends_node =
        matches!(draft.body(), Body::Dismiss(_)) || matches!(draft.body().effect(), Effect::Wipes | Effect::Ends);
    let node = draft.head().nodes.first().and_then(|id| trust.register().ok()?.node(id));
    if let Some(node) = node.filter(|_| is_complete && ends_node) {
        return removal::follow_order(session, me, node, &view.draft, &signature).await;
    }
    session.out.print(&signature, || format!("{}\n", sign::next_steps_message(&view.draft, &signature)))
}

/// Returns a further line about the owner in whose name the order is, unless that is us. `orders` are
/// all that is being signed.
fn describe_issuer(
    me: &OwnerIdentity,
    draft: &ParsedDraft<'_>,
    orders: &[DraftView],
    roster: &VerifiedRoster,
) -> String {
    let Some(issuer) = roster.owner(&draft.head().owner).filter(|issuer| issuer.id != *me.id()) else {
        return String::new();
    };
    let name = &issuer.name;
    if orders.iter().all(|view| sign::valid_signatures(view, roster).any(|one| one.owner == issuer.id)) {
        format!("\n{name} has signed this order; yours is the second signature.")
    } else {
        format!("\nThis order is in the name of {name}, who has NOT signed it. Ask whether they drafted it.")
    }
}

/// Prompts for an admission's fingerprint from the machine's own screen, before showing any of the order. A draft from
/// outside this run could come from anyone, regardless of its stated author, and a malicious controller could make the
/// rest look right.
fn confirm_fingerprint(expected: &Fingerprint, assume_yes: bool) -> Result<(), Failure> {
    let typed = fingerprint::argument_or_prompt(None, assume_yes).map_err(|failure| match failure.downcast_ref() {
        Some(FingerprintError::Missing) => OrdersError::TypeAdmission(expected.verification_code()).into(),
        _ => failure,
    })?;
    if typed == *expected { Ok(()) } else { Err(OrdersError::OtherMachine(expected.verification_code()).into()) }
}

pub(super) async fn list_orders(session: &Session) -> Result<(), Failure> {
    print_orders(session, &sign::fetch_orders(&session.client).await?, format_orders).await
}

/// Discard an order that has not been delivered, or that has ended.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  luciactl orders drop 1a2b-3c4d-5e6f\n  luciactl orders drop 1a2b")]
pub(crate) struct Drop {
    /// The order's code, or a unique prefix of it.
    code: IdPrefix,
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
}

pub(super) async fn discard_order(session: &Session, args: Drop) -> Result<(), Failure> {
    let client = &session.client;
    if let Some(me) = client.identity() {
        trust::require_signing_permission(client, me, &[]).await?;
    }
    let view = sign::fetch_orders(client).await?;
    let codes = view.drafts.iter().map(|line| line.code.clone()).collect();
    let code = args.code.resolve_code("luciactl orders", async { Ok(codes) }).await?;
    let line = view.drafts.iter().find(|line| line.code == code);
    let line = line.ok_or_else(|| OrdersError::NoOrder(code.clone()))?;
    let sentence = describe_drop(line).map_err(|why| OrdersError::CannotDrop(code.clone(), why))?;
    confirm(&sentence, args.yes)?;
    client.discard_order(&code).await?;
    if let Some(me) = client.identity() {
        crate::orders::state_orders::forget(me, &code);
    }
    print_orders(session, &sign::fetch_orders(client).await?, format_orders).await
}

/// Prints a list of orders. Text output includes the names of those who signed, carried out or refused them.
async fn print_orders(
    session: &Session,
    view: &DraftsView,
    render: fn(&DraftsView, &OrderListNames, Output) -> String,
) -> Result<(), Failure> {
    let (client, out) = (&session.client, session.out);
    let owners = trust::fetch_owner_names(client, view.drafts.iter().flat_map(|draft| &draft.signers)).await;
    let mut names = OrderListNames { owners, nodes: DisplayNames::default() };
    let reporting = view.drafts.iter().flat_map(|draft| &draft.outcomes).map(|outcome| &outcome.node_id);
    let nodes = reporting.chain(view.drafts.iter().flat_map(|draft| &draft.stages).map(|one| &one.node_id));
    names.nodes.fetch_missing(client, nodes.clone(), false).await;
    out.print(&NamedList::new(view).with_nodes(&names.nodes, nodes).with_owners(&names.owners), || {
        render(view, &names, out)
    })
}

/// Display names for the ids in a list of orders.
#[derive(Debug)]
struct OrderListNames {
    owners: OwnerNames,
    nodes: DisplayNames,
}

/// Formats `drafts`, with any problems below the table.
fn format_orders(view: &DraftsView, names: &OrderListNames, out: Output) -> String {
    if view.drafts.is_empty() {
        return "No orders yet. Create one on the page, or with a command such as luciactl exec or luciactl keys add.\n"
            .to_owned();
    }
    let mut text = order_table(view, names, out);
    if view.drafts.iter().any(|draft| draft.handed_out) {
        text.push_str("\nAn order that has been sent cannot be recalled: its recipients may still carry it out.\n");
    }
    if view.drafts.iter().any(|draft| draft.kind.is_job() || draft.state == DraftState::Failed) {
        text.push_str("\nTo see how an order ended on each node: luciactl orders result CODE\n");
    }
    for draft in &view.drafts {
        if let Some(awaited) = draft.describe_next_step().filter(|_| !draft.kind.is_job()) {
            let _ = writeln!(text, "\n{}  {awaited}", draft.code);
        }
        if !draft.gone.is_empty() || draft.state == DraftState::Replaced {
            let _ = writeln!(text, "\n{}  {}", draft.code, draft.describe());
        }
        for (actor, outcome) in draft.outcomes_by_actor() {
            let stage = draft.stage_after(actor, outcome);
            let Some(code) = outcome.refused.filter(|_| matches!(stage, NodeStage::Refused | NodeStage::Waiting))
            else {
                continue;
            };
            let (node, at, why) =
                (names.nodes.display_name(&outcome.node_id), outcome.at, display::describe_order_refusal(code));
            let _ = write!(text, "\n{}  {} on {node} at {at}: {why} ({})", draft.code, stage.label(), code.as_str());
            let _ = writeln!(text, "\n{:16}{}", "", display::describe_refusal_fix(code, draft.kind, &draft.code));
        }
    }
    text
}

fn format_unsigned_orders(view: &DraftsView, names: &OrderListNames, out: Output) -> String {
    if view.drafts.is_empty() {
        return "No orders are waiting for a signature. To see all orders: luciactl orders\n".to_owned();
    }
    order_table(view, names, out) + "\nTo read and sign them one by one: luciactl sign\n"
}

fn order_table(view: &DraftsView, names: &OrderListNames, out: Output) -> String {
    let mut heading = vec!["CODE", "KIND", "ABOUT", "STATE", "AGE", "SIGNED BY", "RESULT", "DRAFTED BY"];
    heading.extend(["OWNER", "ORDER"].iter().filter(|_| out.wide));
    let rows: Vec<_> = view.drafts.iter().map(|draft| order_row(view, names, draft)).collect();
    render_table(&heading, &rows, out.screen)
}

fn order_row(view: &DraftsView, names: &OrderListNames, draft: &DraftLine) -> PrintedRow {
    let tone = match draft.state {
        DraftState::Signed | DraftState::Queued | DraftState::Running | DraftState::Replaced => Tone::Plain,
        DraftState::Done => Tone::Good,
        DraftState::Failed | DraftState::Lost | DraftState::Refused => Tone::Bad,
        DraftState::Drafted | DraftState::NobodyLeft | DraftState::Stopped | DraftState::Expired => Tone::Attention,
    };
    // For a signer who has left the roster, an id prefix is enough in a list. The order itself has the full id.
    let short = |id: &OwnerId| names.owners.get(id).map_or_else(|| format!("{:.8}", id.as_str()), ToString::to_string);
    let signers: Vec<String> = draft.signers.iter().map(short).collect();
    vec![
        plain_cell(&draft.code),
        plain_cell(match &draft.wave {
            Some(wave) => format!("{} {}/{}", draft.kind.as_str(), wave.number, wave.of),
            None => draft.kind.as_str().to_owned(),
        }),
        plain_cell(draft.about.as_ref().map_or_else(|| "-".to_owned(), |about| about.as_str().to_owned())),
        (draft.state.label().to_owned(), tone),
        plain_cell(format_duration(view.server_time.since(draft.at))),
        plain_cell(if signers.is_empty() { "-".to_owned() } else { signers.join(" ") }),
        plain_cell(draft.describe_stages(|node| names.nodes.display_name(node)).unwrap_or_else(|| "-".to_owned())),
        plain_cell(display::actor_display_name(draft.drafted_by.as_str())),
        plain_cell(&draft.owner),
        plain_cell(draft.order_id),
    ]
}

/// Describes what `drop` will do, or why it would be refused according to the list.
fn describe_drop(line: &DraftLine) -> Result<String, &'static str> {
    let what = match line.state {
        DraftState::Done => return Err("has already been carried out; only another order can undo it"),
        DraftState::Signed if line.handed_out => {
            return Err("has been delivered and cannot be recalled; track it with luciactl orders");
        }
        DraftState::Queued | DraftState::Running => {
            return Err("has been accepted by a node; to stop a script, use luciactl orders stop");
        }
        _ if line.kind.is_job() && line.outcomes.iter().any(|outcome| outcome.refused.is_none()) => {
            return Err("has reached a node, so its result is kept; see it with luciactl orders result");
        }
        DraftState::Drafted => "It can then no longer be signed.",
        DraftState::Signed => "It will not be delivered.",
        _ => "It has ended, and only the audit log will keep its result.",
    };
    let signers = if line.signers.is_empty() { "no one".into() } else { pluralize(line.signers.len() as u64, "owner") };
    let (code, kind, by, at) =
        (&line.code, line.kind.as_str(), display::actor_display_name(line.drafted_by.as_str()), line.at);
    Ok(format!("This discards order {code} ({kind}), drafted by {by} at {at}, signed by {signers}. {what}"))
}
