//! Dispatches each row of the call tables to its handler. There is one file per noun.
//!
//! The matches are exhaustive, so a new row does not compile until it has a handler.

mod alerts;
mod audit;
mod copies;
mod encryption_keys;
mod files;
mod fleet;
mod jobs;
mod machines;
mod orders;
mod owners;
mod packages;
mod query;
mod registration;
mod request;
mod rights;
mod scripts;
mod sign_in;
mod stacks;
mod tokens;
mod updates;

use std::sync::Arc;

use http::StatusCode;
use lucia_people::api::calls::{PeopleCall, on};
use lucia_proto::calls::Endpoint;

use self::request::{json_ok, not_found_and_close};
use super::answer::{HttpAnswer, into_response};
use super::route::Route;
use super::state::AppState;
use super::{live, page};
use crate::parts::Enrollment;
use crate::refusal::Refusal;

pub(super) use self::request::{CheckedCall, Later, Reply};

/// Answers a call that was routed.
///
/// # Errors
/// The handler's refusal. For a person, it has the name of the call's node in place of its id.
pub(super) async fn dispatch(state: &AppState, request: CheckedCall<'_>) -> Result<Reply, Refusal> {
    let id = request.target.id.as_ref().filter(|_| request.requester().is_ok());
    let Some(id) = id.cloned() else { return run_handler(state, request).await };
    let parts = Arc::clone(&state.shared.parts);
    let with_name = move |mut refusal: Refusal| {
        // The name of a removed node may be another node's by now.
        if refusal.message.contains(id.as_str())
            && parts.fleet.contains_node(&id)
            && let Some(name) = parts.fleet.hostnames_including_removed().get(&id)
        {
            refusal.message = refusal.message.replace(id.as_str(), name.as_str());
        }
        refusal
    };
    match run_handler(state, request).await {
        Ok(Reply::Later(later)) => Ok(Reply::Later(Box::pin(async { later.await.map_err(with_name) }))),
        answer => answer.map_err(with_name),
    }
}

async fn run_handler(state: &AppState, request: CheckedCall<'_>) -> Result<Reply, Refusal> {
    let CheckedCall { target, headers, .. } = request;
    if let Route::People(call) = target.row {
        rights::require_rule(state, call, &request).await?;
    }
    let buffered = match target.row {
        Route::Node(Endpoint::Requests) => return jobs::long_poll_node_requests(state, &request),
        Route::Node(Endpoint::Download) => return files::download(state, &request).await,
        Route::Node(call) => dispatch_node_call(state, call, &request).await?,
        Route::People(PeopleCall::Events) => return audit::long_poll_events(state, &request),
        Route::People(PeopleCall::Stream) => {
            return live::open_event_stream(state, request.requester()?, headers).map(Reply::Now);
        }
        Route::People(PeopleCall::WorkerTime) => return jobs::long_poll_worker_time(state, &request),
        Route::People(PeopleCall::Progress) => return jobs::long_poll_progress(state, &request),
        Route::People(PeopleCall::Ask) => return jobs::query_node(state, &request).await,
        Route::People(call) => dispatch_people_call(state, call, &request).await?,
        Route::Page(page) => page::serve_page(state, page, target, headers).await?,
    };
    // A crash right after the answer must not hide the loss of a stop or a revocation.
    let is_change = target.row.required_member_access().is_some_and(|access| access.action.is_some());
    if is_change && let Some(member) = state.member.clone() {
        let database = Arc::clone(&state.shared.parts.database);
        let _ = tokio::task::spawn_blocking(move || member.save_last_seen(Some(&database))).await;
    }
    Ok(Reply::Now(into_response(buffered)))
}

async fn dispatch_node_call(
    state: &AppState,
    call: Endpoint,
    request: &CheckedCall<'_>,
) -> Result<HttpAnswer, Refusal> {
    use lucia_proto::calls::on;
    match call {
        Endpoint::BootChallenge => json_ok::<on::BootChallenge>(machines::issue_boot_challenge(state, request)),
        Endpoint::Discover => machines::register_discovered_machine(state, request).await,
        Endpoint::MachineChallenge | Endpoint::NodeChallenge => {
            json_ok::<on::NodeChallenge>(machines::issue_challenge(state, request))
        }
        Endpoint::Provision => machines::relay_provisioning(state, request).await,
        Endpoint::Join => machines::join_with_token(state, request).await,
        Endpoint::MachineState => json_ok::<on::MachineState>(machines::get_machine_state(state, request).await),
        Endpoint::Installation => json_ok::<on::Installation>(machines::get_installation(state, request).await),
        Endpoint::Grant => json_ok::<on::Grant>(machines::issue_install_grant(state, request).await),
        Endpoint::Progress => json_ok::<on::Progress>(machines::record_install_progress(state, request).await),
        Endpoint::Enroll => machines::enroll(state, request).await,
        Endpoint::Heartbeat => json_ok::<on::Heartbeat>(machines::handle_heartbeat(state, request).await),
        Endpoint::Renew => machines::renew_certificate(state, request).await,
        Endpoint::Removal => machines::relay_removal(state, request).await,
        Endpoint::Withdrawal => machines::relay_withdrawal(state, request).await,
        Endpoint::Leave => json_ok::<on::Leave>(machines::leave_fleet(state, request).await),
        Endpoint::Results => json_ok::<on::Results>(jobs::accept_node_results(state, request).await),
        Endpoint::Upload => json_ok::<on::Upload>(copies::upload_from_node(state, request).await),
        Endpoint::Register => registration::announce(state, request).await,
        Endpoint::PollRegistration => registration::poll_announcement(state, request).await,
        // These do not complete immediately, so `dispatch` starts them.
        Endpoint::Requests | Endpoint::Download => Err(not_found_and_close()),
    }
}

async fn dispatch_people_call(
    state: &AppState,
    call: PeopleCall,
    request: &CheckedCall<'_>,
) -> Result<HttpAnswer, Refusal> {
    match call {
        PeopleCall::Description => Ok(openapi_response()),
        PeopleCall::Onboarding => json_ok::<on::Onboarding>(fleet::get_onboarding(state).await),
        PeopleCall::OpenWindow => json_ok::<on::OpenWindow>(fleet::open_enrollment_window(state, request).await),
        PeopleCall::CloseWindow => json_ok::<on::CloseWindow>(fleet::close_enrollment_window(state, request).await),
        PeopleCall::Approve => json_ok::<on::Approve>(fleet::approve_machine(state, request).await),
        PeopleCall::Reject => {
            json_ok::<on::Reject>(fleet::change_enrollment(state, request, Enrollment::reject_machine).await)
        }
        PeopleCall::Dismiss => {
            json_ok::<on::Dismiss>(fleet::change_enrollment(state, request, Enrollment::dismiss_machine).await)
        }
        PeopleCall::Restore => {
            json_ok::<on::Restore>(fleet::change_enrollment(state, request, Enrollment::undo_rejection).await)
        }
        PeopleCall::Remove => {
            json_ok::<on::Remove>(fleet::change_enrollment(state, request, Enrollment::remove_machine).await)
        }
        PeopleCall::KeepClone => json_ok::<on::KeepClone>(fleet::keep_one_clone_instance(state, request).await),
        PeopleCall::Block => json_ok::<on::Block>(fleet::set_blocked(state, request, true).await),
        PeopleCall::Unblock => json_ok::<on::Unblock>(fleet::set_blocked(state, request, false).await),
        PeopleCall::ApproveAnnouncement => {
            json_ok::<on::ApproveAnnouncement>(registration::approve_announcement(state, request).await)
        }
        PeopleCall::DismissAnnouncement => {
            json_ok::<on::DismissAnnouncement>(registration::dismiss_announcement(state, request).await)
        }
        PeopleCall::AddPlainToken => json_ok::<on::AddPlainToken>(registration::add_plain_token(state, request).await),
        PeopleCall::RevokePlainToken => {
            json_ok::<on::RevokePlainToken>(registration::revoke_plain_token(state, request).await)
        }
        PeopleCall::Status => json_ok::<on::Status>(fleet::get_controller_status(state).await),
        PeopleCall::Nodes => json_ok::<on::Nodes>(fleet::list_nodes(state, request).await),
        PeopleCall::Agents => json_ok::<on::Agents>(fleet::list_agents(state, request).await),
        PeopleCall::Node => json_ok::<on::Node>(fleet::get_node(state, request).await),
        PeopleCall::Acts => json_ok::<on::Acts>(audit::search_acts(state, request).await),
        PeopleCall::Audit => json_ok::<on::Audit>(audit::list_entries(state, request).await),
        PeopleCall::Challenge => json_ok::<on::Challenge>(owners::issue_challenge(state, request)),
        PeopleCall::Apply => json_ok::<on::Apply>(owners::submit_roster_application(state, request).await),
        PeopleCall::Me => json_ok::<on::Me>(owners::get_caller_identity(state, request)),
        PeopleCall::Roster => json_ok::<on::Roster>(owners::get_roster(state).await),
        PeopleCall::Trust => json_ok::<on::Trust>(owners::get_trust(state, request).await),
        PeopleCall::JoinTokens => json_ok::<on::JoinTokens>(owners::list_join_tokens(state).await),
        PeopleCall::Drafts => json_ok::<on::Drafts>(orders::list_drafts(state, request).await),
        PeopleCall::States => json_ok::<on::States>(orders::list_states(state, request).await),
        PeopleCall::StateOrders => json_ok::<on::StateOrders>(orders::list_state_orders(state, request).await),
        PeopleCall::AddDraft => json_ok::<on::AddDraft>(orders::add_draft(state, request).await),
        PeopleCall::MakeDraft => json_ok::<on::MakeDraft>(orders::create_draft_from_form(state, request).await),
        PeopleCall::Draft => json_ok::<on::Draft>(orders::get_draft(state, request).await),
        PeopleCall::Sign => json_ok::<on::Sign>(orders::add_signature(state, request).await),
        PeopleCall::DropDraft => json_ok::<on::DropDraft>(orders::drop_draft(state, request).await),
        PeopleCall::SignIn => sign_in::sign_in(state, request).await,
        PeopleCall::MakeLink => json_ok::<on::MakeLink>(sign_in::make_link(state, request).await),
        PeopleCall::SignInWithLink => sign_in::sign_in_with_link(state, request).await,
        PeopleCall::StartReadOnly => {
            json_ok::<on::StartReadOnly>(sign_in::start_read_only_session(state, request).await)
        }
        PeopleCall::Sessions => json_ok::<on::Sessions>(sign_in::list_sessions(state, request).await),
        PeopleCall::EndSessions | PeopleCall::EndSession => sign_in::end_sessions(state, request).await,
        PeopleCall::AskPasskey => json_ok::<on::AskPasskey>(sign_in::request_passkey_approval(state, request).await),
        PeopleCall::Passkeys => json_ok::<on::Passkeys>(sign_in::list_passkeys(state, request).await),
        PeopleCall::ApprovePasskey => json_ok::<on::ApprovePasskey>(sign_in::approve_passkey(state, request).await),
        PeopleCall::RemovePasskey => json_ok::<on::RemovePasskey>(sign_in::remove_passkey(state, request).await),
        PeopleCall::Tokens => json_ok::<on::Tokens>(tokens::list_api_tokens(state, request).await),
        PeopleCall::MakeToken => json_ok::<on::MakeToken>(tokens::create_api_token(state, request).await),
        PeopleCall::RemoveToken => json_ok::<on::RemoveToken>(tokens::remove_api_token(state, request).await),
        PeopleCall::JobResults => json_ok::<on::JobResults>(jobs::list_order_results(state, request).await),
        PeopleCall::JobResult => json_ok::<on::JobResult>(jobs::get_node_result(state, request).await),
        PeopleCall::History => json_ok::<on::History>(fleet::get_node_history(state, request).await),
        PeopleCall::Packages => json_ok::<on::Packages>(packages::search_packages(state, request).await),
        PeopleCall::PackageChanges => json_ok::<on::PackageChanges>(packages::list_changes(state, request).await),
        PeopleCall::Updates => json_ok::<on::Updates>(updates::list_node_updates(state).await),
        PeopleCall::AddRollout => json_ok::<on::AddRollout>(updates::add_rollout(state, request).await),
        PeopleCall::MakeRollout => json_ok::<on::MakeRollout>(updates::create_rollout_from_form(state, request).await),
        PeopleCall::Rollout => json_ok::<on::Rollout>(updates::get_rollout(state, request).await),
        PeopleCall::CancelRollout => json_ok::<on::CancelRollout>(updates::cancel_rollout(state, request).await),
        PeopleCall::UploadFile => json_ok::<on::UploadFile>(files::upload(state, request).await),
        PeopleCall::StackArchive => json_ok::<on::StackArchive>(stacks::read_archive(state, request).await),
        PeopleCall::UploadCopy => json_ok::<on::UploadCopy>(copies::upload_from_owner(state, request).await),
        PeopleCall::SentCopy | PeopleCall::FetchedCopy => copies::read_piece(state, request).await,
        PeopleCall::Stacks => json_ok::<on::Stacks>(stacks::list_stacks(state, request).await),
        PeopleCall::Metrics => alerts::node_metrics(state, request).await,
        PeopleCall::Schedules => json_ok::<on::Schedules>(orders::list_schedules(state).await),
        PeopleCall::Checks => json_ok::<on::Checks>(orders::list_checks(state).await),
        PeopleCall::Labels => json_ok::<on::Labels>(fleet::list_labels(state).await),
        PeopleCall::EncryptionKeys => json_ok::<on::EncryptionKeys>(encryption_keys::list(state).await),
        PeopleCall::AddEncryptionKey => json_ok::<on::AddEncryptionKey>(encryption_keys::add(state, request).await),
        PeopleCall::Scripts => json_ok::<on::Scripts>(scripts::list(state, request).await),
        PeopleCall::Script => json_ok::<on::Script>(scripts::get(state, request).await),
        PeopleCall::SaveScript => json_ok::<on::SaveScript>(scripts::save(state, request).await),
        PeopleCall::RemoveScript => json_ok::<on::RemoveScript>(scripts::remove(state, request).await),
        PeopleCall::Alerts => json_ok::<on::Alerts>(alerts::view(state).await),
        PeopleCall::TestReceiver => json_ok::<on::TestReceiver>(alerts::request_test(state, request).await),
        PeopleCall::Thresholds => json_ok::<on::Thresholds>(alerts::thresholds(state).await),
        PeopleCall::SetThresholds => json_ok::<on::SetThresholds>(alerts::set_thresholds(state, request).await),
        PeopleCall::MuteNode => json_ok::<on::MuteNode>(alerts::mute(state, request).await),
        PeopleCall::Connect => json_ok::<on::Connect>(alerts::connect(state, request).await),
        PeopleCall::Disconnect => json_ok::<on::Disconnect>(alerts::disconnect(state, request).await),
        PeopleCall::ConnectorFleet => json_ok::<on::ConnectorFleet>(alerts::fleet_snapshot(state).await),
        PeopleCall::ConnectorRegister => json_ok::<on::ConnectorRegister>(owners::get_register(state).await),
        PeopleCall::ConnectorReport => json_ok::<on::ConnectorReport>(alerts::accept_report(state, request).await),
        // These do not complete immediately, so `answer` starts them.
        PeopleCall::Events | PeopleCall::Stream | PeopleCall::Progress | PeopleCall::Ask | PeopleCall::WorkerTime => {
            Err(not_found_and_close())
        }
    }
}

/// The OpenAPI description of the calls that people make, generated in `http/openapi`.
pub(super) const DESCRIPTION: &[u8] = include_bytes!("../../../openapi.json");

/// `GET /api/openapi.json`: public, and identical on every controller.
fn openapi_response() -> HttpAnswer {
    HttpAnswer { status: StatusCode::OK, body: DESCRIPTION.into(), headers: Vec::new() }
}
