//! Approves machines whose fingerprints are known before they ask to join.
//!
//! The orders name those fingerprints. So the controller's list only says when to send them, and any other key in it is ignored.

use std::collections::BTreeMap;
use std::time::Duration;

use lucia_people::api::calls::PeopleCall;
use lucia_people::api::host_api::{ApproveForm, MachineView, Minutes, OnboardingView, OpenWindow};
use lucia_people::api::order_state::DraftState;
use lucia_people::api::owner_api::DraftView;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::orders::{Draft, OrderKind};
use lucia_proto::pki::key::{Fingerprint, VerificationCode};
use tokio::time::{Instant, sleep};

use super::approve::{draft_admission, submit_admission};
use super::onboarding::print_onboarding;
use crate::call_error::malformed_response;
use crate::client::{Client, OwnerIdentity};
use crate::orders::{screen, sign};
use crate::output::{confirm, print_note};
use crate::problem::{FAILED, Failure, problems};
use crate::session::Session;
use crate::trust;

const POLL: Duration = Duration::from_millis(200);
/// Short, since an interrupted command leaves the window open. It is opened again as needed.
const WINDOW_MINUTES: u32 = 2;
/// The code of a machine that was waited for in vain.
pub(super) const NO_REQUEST: &str = "no_request";

problems! {
    enum ExpectedError {
        NoRequest(name: Hostname) = NO_REQUEST, FAILED, ["{name} has not asked to join"], ["run lucia-node-agent why on it"];
        Rejected(code: VerificationCode) = "not_approved", FAILED, ["an owner has rejected this machine"],
            ["to undo that, run luciactl machines restore {code}"];
        Installer(code: VerificationCode) = "not_approved", FAILED, ["{code} runs an installer, which erases a disk"],
            ["approve it with --disk, and without --wait"];
    }
}

/// A running server, and the order that makes it a node.
pub(super) struct Expected {
    pub(super) hostname: Hostname,
    pub(super) order: Draft,
}

pub(super) type ExpectedMachines = BTreeMap<Fingerprint, Expected>;

/// `machines approve CODE --wait`.
pub(super) async fn approve_when_it_asks(
    session: &Session,
    (fingerprint, hostname): (Fingerprint, Hostname),
    patience: Minutes,
    assume_yes: bool,
) -> Result<(), Failure> {
    let (client, me) = (&session.client, session.require_owner("approving with --wait")?);
    trust::require_signing_permission(client, me, &[OrderKind::Admit]).await?;
    let order = draft_admission(me, fingerprint, hostname.clone(), None)?;
    screen::show_orders(session, me, &sign::parse_all(std::slice::from_ref(&order))?, assume_yes).await?;
    confirm("This signs the order above, once the machine asks to join. Nothing is erased.", assume_yes)?;
    let (machines, begun) = (BTreeMap::from([(fingerprint, Expected { hostname, order })]), Instant::now());
    match approve_as_they_ask(client, me, machines, || begun.elapsed() > patience.duration()).await?.pop_first() {
        Some((_, failure)) => Err(failure),
        None => print_onboarding(session.out, &client.call(PeopleCall::Onboarding, &"").await?),
    }
}

/// Accepts new machines until each of these has asked, or `is_over`. Returns those that were not approved.
pub(super) async fn approve_as_they_ask(
    client: &Client,
    me: &OwnerIdentity,
    mut waiting: ExpectedMachines,
    is_over: impl Fn() -> bool,
) -> Result<BTreeMap<Fingerprint, Failure>, Failure> {
    let (mut failures, mut own_window, mut window) = (BTreeMap::new(), None::<UnixTime>, None);
    while !waiting.is_empty() && !is_over() {
        let mut view: OnboardingView = client.call(PeopleCall::Onboarding, &"").await?;
        if view.window_expires_at.is_none() {
            let minutes = Minutes::new(WINDOW_MINUTES).map_err(malformed_response)?;
            view = client.post(PeopleCall::OpenWindow, &"", &OpenWindow { minutes }).await?;
            own_window = view.window_expires_at;
        }
        window = view.window_expires_at;
        for machine in view.machines.iter().filter(|machine| !will_ask_again(machine, view.server_time)) {
            if let Some(expected) = waiting.remove(&machine.fingerprint)
                && let Err(failure) = approve(client, me, machine, &expected).await
            {
                failures.insert(machine.fingerprint, failure);
            }
        }
        if !waiting.is_empty() {
            sleep(POLL).await;
        }
    }
    // A window that someone else has opened or extended stays. Ours ends by itself if this fails.
    if own_window.is_some() && own_window == window {
        let _: Result<OnboardingView, _> = client.call(PeopleCall::CloseWindow, &"").await;
    }
    failures.extend(waiting.into_iter().map(|(key, late)| (key, ExpectedError::NoRequest(late.hostname).into())));
    Ok(failures)
}

/// Whether this entry is left from an earlier attempt, which `join` replaces.
fn will_ask_again(machine: &MachineView, now: UnixTime) -> bool {
    machine.phase == MachinePhase::Failed || (machine.phase == MachinePhase::Discovered && machine.expires_at <= now)
}

async fn approve(
    client: &Client,
    me: &OwnerIdentity,
    machine: &MachineView,
    expected: &Expected,
) -> Result<(), Failure> {
    let code = machine.fingerprint.verification_code();
    if machine.phase == MachinePhase::Rejected {
        return Err(ExpectedError::Rejected(code).into());
    }
    if !machine.running {
        return Err(ExpectedError::Installer(code).into());
    }
    if let Some(twin) = &machine.same_machine_id {
        print_note(&format!("{}: {}", expected.hostname, twin.warning()));
    }
    // After an interrupted run, only the order is missing.
    if machine.phase == MachinePhase::Discovered {
        let form =
            ApproveForm { hostname: expected.hostname.clone(), disk_id: None, confirmation: None, replaces: None };
        let _: OnboardingView = client.post(PeopleCall::Approve, &machine.fingerprint.node_id(), &form).await?;
    } else if awaits_second_owner(client, me, &expected.order).await? {
        return Ok(());
    }
    submit_admission(client, me, &expected.order, machine.fingerprint, None).await.map(drop)
}

/// Whether an earlier run has signed the same admission. A second one would be one more for that owner to read.
async fn awaits_second_owner(client: &Client, me: &OwnerIdentity, order: &Draft) -> Result<bool, Failure> {
    if !order.parse().is_ok_and(|read| sign::needs_two_owners(me, read.body())) {
        return Ok(false);
    }
    for line in sign::fetch_orders(client).await?.drafts {
        if (line.kind, line.state, line.signers.len()) == (OrderKind::Admit, DraftState::Drafted, 1)
            && client.call::<DraftView>(PeopleCall::Draft, &line.code).await?.draft.body == order.body
        {
            return Ok(true);
        }
    }
    Ok(false)
}
