//! Calls to the controller: over its Unix socket as the operator, or over TLS as an owner who signs each request.

mod auth;
mod copies;
mod following;
mod link;
pub(crate) mod lists;
mod packages;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, PoisonError};
use std::time::Duration;

use http::{HeaderMap, Request, Response, StatusCode, header};
use hyper::body::Bytes;
use lucia_daemon::http::{Connection, HttpError};
use lucia_people::api::acts::ActsView;
use lucia_people::api::agents::AgentLine;
use lucia_people::api::audit::{AuditView, NewerLine};
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::history::HistoryView;
use lucia_people::api::host_api::{EVENTS_WAIT_MAX, HOST_ANSWER_MAX, NodesView};
use lucia_people::api::jobs::{PROGRESS_WAIT_MAX, ProgressView, QueryForm, QueryView, ResultView};
use lucia_people::api::labels::{Labels, LabelsView, NodeLabels};
use lucia_people::api::owner_api::TrustView;
use lucia_people::api::stacks::{ArchiveChunk, NodeStacks};
use lucia_people::api::states::{NodeStates, WORKER_TIME_WAIT_MAX};
use lucia_people::api::updates::UpdatesView;
use lucia_people::text::display;
use lucia_people::text::name_order::natural_sort_key;
use lucia_proto::base::challenge::{Challenge, NEXT_CHALLENGE_HEADER, NextChallenge};
use lucia_proto::base::code::Code;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::json;
use lucia_proto::base::limits::{JSON_DEPTH_MAX, MACHINES_MAX, REGISTER_MAX};
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::queries::QueryKind;
use lucia_proto::orders::{OrderSignature, ParsedDraft};
use lucia_proto::owners::owner::OwnerId;
use lucia_proto::owners::owner_proof::{Method, OWNER_PROOF_HEADER, OwnerProof, OwnerRequest, Target};
use lucia_proto::pki::bundle::CaCutoff;
use lucia_proto::pki::chain::Root;
use lucia_proto::pki::controller_url::ControllerUrl;
use lucia_proto::pki::key::{Signer, VerificationCode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::net::UnixStream;
use tokio::sync::Mutex;

use self::link::ControllerLink;
use self::lists::NodeRow;
use crate::call_error::{CallError, malformed_response};
use crate::files::{self, FileError, IsSecret};
use crate::keys::session_file::{FollowingState, ReadOnlyState};
use crate::keys::signer::OwnerSigner;
use crate::problem::Problem as _;
use crate::release::{HashedDraft, LocalFile, LocalRelease, ReleaseError};
use crate::retry;
use crate::select::hostnames;
use crate::tls::Tls;
use crate::trust::verified::Trust;

/// More rows than any list of nodes has, including the removed ones.
const LIST_ROWS_MAX: usize = 4 * MACHINES_MAX;
/// Lines of all nodes' states: protects this computer's memory from the controller.
const STATE_LINES_MAX: usize = 1_000_000;
/// The content of the owner note until the id is known.
const APPLIED_MARKER: &str = "asked";
/// The extension of the note beside the key that holds the owner's id.
const OWNER_NOTE: &str = "id";
const OWNER_NOTE_MAX: usize = 64;
/// The note that has the latest [`CaCutoff`] of any bundle.
pub(crate) const CUTOFF_NOTE: &str = "revoked-cas";
const UNKNOWN_REFUSAL_MAX: usize = 4096;
/// How long a response may take beyond the requested wait.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// An owner on this machine: the fleet, the key and the connection to the controller.
pub(crate) struct OwnerIdentity {
    /// The trusted root.
    pub(crate) root: Root,
    /// The id derived from this key. An owner's additional key uses that owner's id instead.
    key_id: OwnerId,
    /// The owner of this key in the roster, once known.
    roster_id: OnceLock<OwnerId>,
    /// The roster and the register, once this run has fetched and verified them.
    trust: std::sync::Mutex<Option<Arc<Trust>>>,
    /// The archives that this run has hashed. Without them no order that names files is signed.
    release: OnceLock<LocalRelease>,
    /// Likewise, the archive of the stack whose files this run has shown last.
    revision: std::sync::Mutex<Option<Arc<LocalFile>>>,
    /// The secrets of a script, which this run has encrypted.
    secrets: OnceLock<LocalFile>,
    /// Whether this key has applied to join the roster.
    has_applied: bool,
    pub(crate) key: OwnerSigner,
    /// That of a key for CI. Any other login has its own in a note.
    pub(crate) encryption_key: Option<lucia_proto::pki::key::PrivateKey>,
    read_only: Mutex<ReadOnlyState>,
    following: FollowingState,
    /// The key's file.
    file: PathBuf,
    link: ControllerLink,
    /// The next challenge, from the last response.
    challenge: Mutex<Option<Challenge>>,
}

/// Each fleet has its own notes beside the key, so that two fleets can share a key.
fn fleet_note_path(key_file: &Path, root: &Root, note_name: &str) -> PathBuf {
    key_file.with_extension(format!("{note_name}-{:.16}", root.sha256().to_string()))
}

impl OwnerIdentity {
    /// Sets up the owner of `key` for this controller. `key_file` is the key's file.
    ///
    /// # Errors
    /// If TLS cannot be set up.
    pub(crate) fn new(
        controller: &ControllerUrl,
        root: Root,
        key: OwnerSigner,
        key_file: &Path,
        read_only: ReadOnlyState,
    ) -> Result<Self, CallError> {
        let cutoff = files::read_note(&fleet_note_path(key_file, &root, CUTOFF_NOTE), OWNER_NOTE_MAX);
        let cutoff = cutoff.map_err(|error| CallError::Root(format!("{error}; {}", error.hint())))?;
        let (tls, file) = (Tls::new(controller, &root, cutoff.unwrap_or(CaCutoff::NONE))?, key_file.to_owned());
        let own = OwnerId::from_first_key(&key.public().fingerprint());
        // An unreadable note counts as missing, so the key is treated as its owner's first.
        let note = files::read_trusted_text(&file.with_extension(OWNER_NOTE), OWNER_NOTE_MAX, IsSecret::Yes).ok();
        let owner = note.as_ref().and_then(|text| text.trim().parse::<OwnerId>().ok());
        let (has_applied, known) = (note.is_some(), owner.map(OnceLock::from).unwrap_or_default());
        let read_only = Mutex::new(read_only);
        Ok(Self {
            key_id: own,
            roster_id: known,
            trust: None.into(),
            release: OnceLock::new(),
            revision: None.into(),
            secrets: OnceLock::new(),
            has_applied,
            root,
            key,
            encryption_key: None,
            read_only,
            following: FollowingState::default(),
            file,
            link: ControllerLink::new(tls),
            challenge: Mutex::new(None),
        })
    }

    pub(crate) fn id(&self) -> &OwnerId {
        self.roster_id.get().unwrap_or(&self.key_id)
    }

    pub(crate) fn trust(&self) -> Option<Arc<Trust>> {
        self.trust.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_trust(&self, trust: Arc<Trust>) {
        *self.trust.lock().unwrap_or_else(PoisonError::into_inner) = Some(trust);
    }

    /// Hashes the archives at `path`, so that this run may sign orders that name them.
    pub(crate) fn load_release(&self, path: &Path) -> Result<&LocalRelease, ReleaseError> {
        let release = LocalRelease::read(path)?;
        Ok(self.release.get_or_init(|| release))
    }

    /// Lets this run sign orders that name `archive`. If it came from the controller, its contents must have been shown.
    pub(crate) fn accept_order_file(&self, archive: LocalFile) {
        *self.revision.lock().unwrap_or_else(PoisonError::into_inner) = Some(archive.into());
    }

    /// Has `secrets` uploaded with the order that names them.
    pub(crate) fn accept_secrets_file(&self, secrets: LocalFile) {
        self.secrets.get_or_init(|| secrets);
    }

    pub(crate) fn check_files<'a>(&'a self, draft: &'a ParsedDraft<'a>) -> Result<HashedDraft<'a>, ReleaseError> {
        let revision = self.revision.lock().unwrap_or_else(PoisonError::into_inner).clone();
        HashedDraft::check(draft, self.release.get(), revision).map(|hashed| hashed.with_secrets(self.secrets.get()))
    }

    /// Returns whether this key has applied but has not been seen in the roster yet.
    pub(crate) fn is_awaiting_approval(&self) -> bool {
        self.has_applied && self.roster_id.get().is_none()
    }

    /// Returns whether this computer has ever seen this key in the roster.
    pub(crate) fn was_in_roster(&self) -> bool {
        self.roster_id.get().is_some()
    }

    /// Discards the owner that an earlier key in `key_file` had.
    pub(crate) fn forget_former_key(key_file: &Path) -> Result<(), FileError> {
        let note = key_file.with_extension(OWNER_NOTE);
        if note.exists() { files::replace(&note, APPLIED_MARKER) } else { Ok(()) }
    }

    /// Records that this key has applied. It may be an existing owner's additional key.
    ///
    /// # Errors
    /// If the note cannot be written.
    pub(crate) fn record_application(&self) -> Result<(), FileError> {
        if self.roster_id.get().is_some() {
            Ok(())
        } else {
            files::replace(&self.note_path(OWNER_NOTE), APPLIED_MARKER)
        }
    }

    /// Records the owner of this key in the roster.
    ///
    /// # Errors
    /// If the note cannot be written.
    pub(crate) fn record_owner(&self, owner: &OwnerId) -> Result<(), FileError> {
        if self.roster_id.get() == Some(owner) {
            return Ok(());
        }
        files::replace(&self.note_path(OWNER_NOTE), owner.as_str())?;
        let _ = self.roster_id.set(owner.clone());
        Ok(())
    }

    /// Returns the SHA-256 of the root.
    pub(crate) fn fleet_digest(&self) -> Digest {
        self.root.sha256()
    }

    /// Returns the path of a note, which is stored beside the key.
    pub(crate) fn note_path(&self, note_name: &str) -> PathBuf {
        self.file.with_extension(note_name)
    }

    /// Returns the path of a note about this fleet.
    pub(crate) fn fleet_note_path(&self, note_name: &str) -> PathBuf {
        fleet_note_path(&self.file, &self.root, note_name)
    }

    async fn proof_header(
        &self,
        call: &Call,
        owner: &OwnerId,
        key: &impl Signer<Error = CallError>,
    ) -> Result<String, CallError> {
        let request = OwnerRequest {
            fleet: self.fleet_digest(),
            owner: owner.clone(),
            method: call.method,
            target: call.target.clone(),
            body_sha256: Digest::of(&call.body),
        };
        let challenge = with_timeout(self.next_challenge()).await?;
        Ok(OwnerProof::try_sign(json::to_string(&request).map_err(malformed_response)?, &challenge, key)?.to_header())
    }

    async fn send_once(&self, call: &Call, proof: Option<String>) -> Result<HttpReply, CallError> {
        let request = call.to_request(&self.controller_address(), proof)?;
        let answer = HttpReply::from(self.link.exchange(request, call.answer_max()).await?);
        let next = answer.headers.get(NEXT_CHALLENGE_HEADER).and_then(|value| value.to_str().ok());
        if let Some(next) = next.and_then(|next| NextChallenge::from_header(next).ok()) {
            *self.challenge.lock().await = Some(next.into_challenge());
        }
        Ok(answer)
    }

    /// Returns the controller's `HOST:PORT`.
    pub(crate) fn controller_address(&self) -> String {
        self.link.authority()
    }

    pub(crate) fn join_command(&self) -> String {
        display::join_command(&self.controller_address(), self.fleet_digest())
    }

    /// Returns the challenge to sign: the one from the last response, or a new one.
    async fn next_challenge(&self) -> Result<Challenge, CallError> {
        if let Some(challenge) = self.challenge.lock().await.take() {
            return Ok(challenge);
        }
        let answer = self.send_once(&Call::new(PeopleCall::Challenge, &"", "")?, None).await?;
        // Discard the extra challenge from the response's header.
        *self.challenge.lock().await = None;
        answer.parse_json()
    }

    /// Signing may wait for a person, so only the exchanges have a deadline.
    async fn send_signed(
        &self,
        call: &Call,
        owner: &OwnerId,
        key: &impl Signer<Error = CallError>,
    ) -> Result<HttpReply, CallError> {
        let proof = self.proof_header(call, owner, key).await?;
        let answer = with_timeout(self.send_once(call, Some(proof))).await?;
        if !answer.is_refused_with(Code::ChallengeRefused) {
            return Ok(answer);
        }
        // The challenge expired or predates the controller's start. Retry once with a new one.
        let proof = self.proof_header(call, owner, key).await?;
        with_timeout(self.send_once(call, Some(proof))).await
    }
}

/// A client for the controller.
pub(crate) enum Client {
    /// Over the socket, as the operator.
    Socket(PathBuf),
    /// Over TLS, as an owner.
    Owner(Box<OwnerIdentity>),
}

impl Client {
    /// Returns the calling owner; `None` over the socket.
    pub(crate) fn identity(&self) -> Option<&OwnerIdentity> {
        match self {
            Self::Socket(_) => None,
            Self::Owner(me) => Some(me),
        }
    }

    /// Makes a call without a body. `path_id` is the id or code in its path, or empty if it has neither.
    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        call: PeopleCall,
        path_id: &dyn Display,
    ) -> Result<T, CallError> {
        self.send_with_rate_limit_retry(Call::new(call, path_id, "")?).await?.parse_json()
    }

    /// Makes a call with a body.
    pub(crate) async fn post<F: Serialize, T: DeserializeOwned>(
        &self,
        call: PeopleCall,
        path_id: &dyn Display,
        form: &F,
    ) -> Result<T, CallError> {
        self.send_with_rate_limit_retry(Call::new(call, path_id, "")?.with_body(form)?).await?.parse_json()
    }

    /// Returns what the controller sends as the stack's archive or the script file of an order. It is not checked.
    pub(crate) async fn download_order_file(&self, code: &VerificationCode, size: u64) -> Result<Vec<u8>, CallError> {
        let mut bytes = Vec::new();
        while (bytes.len() as u64) < size {
            let ArchiveChunk { bytes: chunk } =
                self.fetch_page_after(PeopleCall::StackArchive, code, &bytes.len()).await?;
            if chunk.is_empty() {
                break;
            }
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes)
    }

    pub(crate) async fn fetch_page_after<T: DeserializeOwned>(
        &self,
        call: PeopleCall,
        path_id: &dyn Display,
        last: &dyn Display,
    ) -> Result<T, CallError> {
        self.send_with_rate_limit_retry(Call::new(call, path_id, &format!("?after={last}"))?).await?.parse_json()
    }

    /// Fetches one page of the acts that match these parameters.
    pub(crate) async fn fetch_acts(&self, parameters: &[(&str, String)]) -> Result<ActsView, CallError> {
        let query = form_urlencoded::Serializer::for_suffix("?".to_owned(), 1).extend_pairs(parameters).finish();
        self.send_with_rate_limit_retry(Call::new(PeopleCall::Acts, &"", &query)?).await?.parse_json()
    }

    /// Fetches the audit log's entries after `last`, or the first of them that this version cannot read.
    pub(crate) async fn fetch_audit_page(&self, last: &dyn Display) -> Result<Result<AuditView, NewerLine>, CallError> {
        let call = Call::new(PeopleCall::Audit, &"", &format!("?after={last}"))?;
        let reply = self.send_with_rate_limit_retry(call).await?;
        let find_newer_line = || AuditView::find_newer_line(&reply.parse_json().ok()?);
        reply.parse_json().map(Ok).or_else(|error| find_newer_line().map(Err).ok_or(error))
    }

    pub(crate) async fn fetch_nodes(&self) -> Result<NodesView, CallError> {
        let mut all: NodesView = self.call(PeopleCall::Nodes, &"").await?;
        // No controller has more pages than this, so reject one that keeps going.
        for _ in 0..MACHINES_MAX {
            let Some(last) = all.next.take() else {
                all.nodes.sort_by_cached_key(|node| natural_sort_key(node.hostname.as_str()));
                if let Some(me) = self.identity() {
                    hostnames::write_cache(&me.file, &all.nodes);
                }
                return Ok(all);
            };
            let mut part: NodesView = self.fetch_page_after(PeopleCall::Nodes, &"", &last).await?;
            if part.nodes.iter().any(|node| node.hostname <= last)
                || part.next.as_ref().is_some_and(|next| *next <= last)
            {
                return Err(malformed_response("the list of nodes repeats"));
            }
            all.nodes.append(&mut part.nodes);
            all.next = part.next;
            if all.nodes.len() > LIST_ROWS_MAX {
                break;
            }
        }
        Err(malformed_response("the list of nodes never ends"))
    }

    /// Fetches every page of a list with one row per node, sorted by name.
    pub(crate) async fn fetch_all_rows<R: NodeRow>(&self) -> Result<Vec<R>, CallError> {
        let (mut rows, mut next) = R::split(self.call(R::CALL, &"").await?);
        for _ in 0..MACHINES_MAX {
            let Some(last) = next else {
                rows.sort_by_cached_key(|row| natural_sort_key(row.hostname().as_str()));
                return Ok(rows);
            };
            let (more, after) = R::split(self.fetch_page_after(R::CALL, &"", &last).await?);
            if after.as_ref().is_some_and(|after| *after <= last) {
                return Err(malformed_response("the list repeats"));
            }
            rows.extend(more);
            next = after;
            if rows.len() > LIST_ROWS_MAX || rows.iter().map(R::line_count).sum::<usize>() > STATE_LINES_MAX {
                break;
            }
        }
        Err(malformed_response("the list never ends"))
    }

    /// Fetches the first row after the name `before`.
    pub(crate) async fn fetch_row_after<R: NodeRow>(&self, before: Option<&Hostname>) -> Result<Option<R>, CallError> {
        let after = before.map(|name| format!("after={name}&")).unwrap_or_default();
        let call = Call::new(R::CALL, &"", &format!("?{after}limit=1"))?;
        Ok(R::split(self.send_with_rate_limit_retry(call).await?.parse_json()?).0.into_iter().next())
    }

    pub(crate) async fn fetch_agents(&self) -> Result<Vec<AgentLine>, CallError> {
        self.fetch_all_rows().await
    }

    /// Fetches what every node reports of its stacks, by name.
    pub(crate) async fn fetch_stacks(&self) -> Result<Vec<NodeStacks>, CallError> {
        self.fetch_all_rows().await
    }

    /// Fetches what every node reports of its states, by name.
    pub(crate) async fn fetch_states(&self) -> Result<Vec<NodeStates>, CallError> {
        self.fetch_all_rows().await
    }

    /// Fetches what the worker has signed, without the register's content if it has the hash `known`. With a nonce, waits
    /// a few seconds for the worker's answer.
    pub(crate) async fn fetch_trust(
        &self,
        known: Option<&Digest>,
        nonce: Option<&Digest>,
    ) -> Result<TrustView, CallError> {
        let known = |separator| known.map(|hash| format!("{separator}known={hash}")).unwrap_or_default();
        let call = match nonce {
            Some(nonce) => {
                let query = format!("?nonce={nonce}{}&wait={}", known('&'), WORKER_TIME_WAIT_MAX.as_secs());
                Call::new(PeopleCall::WorkerTime, &"", &query)?
            }
            None => Call::new(PeopleCall::Trust, &"", &known('?'))?,
        };
        self.send_with_rate_limit_retry(call).await?.parse_json()
    }

    /// Fetches the events after `after`. With `long_poll`, waits up to 25 s for one.
    pub(crate) async fn fetch_events<T: DeserializeOwned>(&self, after: u64, long_poll: bool) -> Result<T, CallError> {
        let wait = if long_poll { EVENTS_WAIT_MAX.as_secs() } else { 0 };
        self.fetch_page_after(PeopleCall::Events, &"", &format!("{after}&limit=500&wait={wait}")).await
    }

    pub(crate) async fn fetch_label_rows(&self) -> Result<Vec<NodeLabels>, CallError> {
        Ok(self.call::<LabelsView>(PeopleCall::Labels, &"").await?.nodes)
    }

    /// Fetches the labels for display. Those that choose an order's nodes are in the register.
    pub(crate) async fn fetch_labels(&self) -> Result<BTreeMap<NodeId, Labels>, CallError> {
        Ok(self.fetch_label_rows().await?.into_iter().map(|node| (node.node_id, node.labels)).collect())
    }

    /// Fetches an order's progress. With `known_version`, the controller responds when it differs from that version, or after
    /// 25 s.
    pub(crate) async fn fetch_order_progress(
        &self,
        code: &VerificationCode,
        known_version: Option<u64>,
    ) -> Result<ProgressView, CallError> {
        let query = known_version.map(|version| format!("?after={version}&wait={}", PROGRESS_WAIT_MAX.as_secs()));
        self.send_with_rate_limit_retry(Call::new(PeopleCall::Progress, code, &query.unwrap_or_default())?)
            .await?
            .parse_json()
    }

    pub(crate) async fn fetch_order_result(
        &self,
        code: &VerificationCode,
        node: &NodeId,
    ) -> Result<ResultView, CallError> {
        let target = PeopleCall::job_result_path(code, node).parse().map_err(malformed_response)?;
        self.send_with_rate_limit_retry(Call {
            row: PeopleCall::JobResult,
            method: Method::Get,
            target,
            body: Vec::new(),
        })
        .await?
        .parse_json()
    }

    /// Queries a node. `extract_answer` extracts the member that answers this kind.
    pub(crate) async fn query_node<T>(
        &self,
        node: &NodeId,
        kind: QueryKind,
        body: &impl Serialize,
        extract_answer: fn(QueryView) -> Option<T>,
    ) -> Result<T, CallError> {
        let form = QueryForm { kind, body: json::to_string(body).map_err(malformed_response)? };
        let view = self.post(PeopleCall::Ask, node, &form).await?;
        extract_answer(view).ok_or_else(|| malformed_response("it answers a different request"))
    }

    /// Fetches the updates of every node, worst first.
    pub(crate) async fn fetch_updates(&self) -> Result<UpdatesView, CallError> {
        self.call(PeopleCall::Updates, &"").await
    }

    pub(crate) async fn fetch_usage_history(
        &self,
        node: &NodeId,
        from: UnixTime,
        max_points: usize,
    ) -> Result<HistoryView, CallError> {
        let call = Call::new(PeopleCall::History, node, &format!("?after={}&limit={max_points}", from.secs()))?;
        self.send_with_rate_limit_retry(call).await?.parse_json()
    }

    pub(crate) async fn submit_signature(
        &self,
        code: &VerificationCode,
        signature: &OrderSignature,
    ) -> Result<(), CallError> {
        self.send_with_rate_limit_retry(Call::new(PeopleCall::Sign, code, "")?.with_body(signature)?)
            .await?
            .check_status()
    }

    pub(crate) async fn discard_order(&self, code: &VerificationCode) -> Result<(), CallError> {
        self.send_with_rate_limit_retry(Call::new(PeopleCall::DropDraft, code, "")?).await?.check_status()
    }

    /// Applies to become an owner. This is the one call that carries its own proof.
    pub(crate) async fn apply_as_owner<F: Serialize, T: DeserializeOwned>(
        me: &OwnerIdentity,
        form: &F,
    ) -> Result<T, CallError> {
        with_timeout(me.send_once(&Call::new(PeopleCall::Apply, &"", "")?.with_body(form)?, None)).await?.parse_json()
    }

    /// Sends a call. A rate-limited call had no effect, so it is retried after a pause.
    async fn send_with_rate_limit_retry(&self, call: Call) -> Result<HttpReply, CallError> {
        let mut waited = Duration::ZERO;
        loop {
            let answer = match self {
                Self::Socket(path) => with_timeout(send_over_socket(path, &call)).await,
                Self::Owner(me) => me.send_authorized(&call).await,
            };
            let pause = match &answer {
                Ok(answer) => retry::retry_delay(answer.status, &answer.headers, waited),
                // The call for its challenge was limited.
                Err(error) if error.refusal_code() == Some(Code::TooManyRequests) => retry::delay_for(1, waited),
                Err(_) => None,
            };
            let Some(pause) = pause else { return answer };
            retry::warn_rate_limited();
            tokio::time::sleep(pause).await;
            waited += pause;
        }
    }
}

async fn with_timeout<T>(future: impl Future<Output = Result<T, CallError>>) -> Result<T, CallError> {
    tokio::time::timeout(RESPONSE_TIMEOUT + EVENTS_WAIT_MAX, future).await.map_err(|_| CallError::Silent)?
}

struct Call {
    row: PeopleCall,
    method: Method,
    target: Target,
    /// Empty if the call has no body.
    body: Vec<u8>,
}

impl Call {
    fn new(call: PeopleCall, path_id: &dyn Display, query: &str) -> Result<Self, CallError> {
        let method = Method::from_name(call.method()).ok_or_else(|| malformed_response(call.method()))?;
        Ok(Self {
            row: call,
            method,
            target: (call.path_for(&path_id) + query).parse().map_err(malformed_response)?,
            body: Vec::new(),
        })
    }

    /// The register's content is JSON inside a string, where each byte can take two.
    const fn answer_max(&self) -> usize {
        if matches!(self.row, PeopleCall::Trust | PeopleCall::WorkerTime) {
            HOST_ANSWER_MAX + 2 * REGISTER_MAX
        } else {
            HOST_ANSWER_MAX
        }
    }

    fn with_body(self, form: &impl Serialize) -> Result<Self, CallError> {
        Ok(Self { body: json::to_string(form).map_err(malformed_response)?.into_bytes(), ..self })
    }

    fn to_request(&self, host: &str, proof: Option<String>) -> Result<Request<Vec<u8>>, CallError> {
        let mut request = Request::builder().method(self.method.as_str()).uri(self.target.as_str());
        request = request.header(header::HOST, host).header(header::ACCEPT, "application/json");
        request = request.header(header::USER_AGENT, concat!("luciactl/", env!("CARGO_PKG_VERSION")));
        if !self.body.is_empty() {
            let is_bytes = self.row == PeopleCall::UploadCopy;
            request = request
                .header(header::CONTENT_TYPE, if is_bytes { "application/octet-stream" } else { "application/json" });
        }
        if let Some(proof) = proof {
            request = request.header(OWNER_PROOF_HEADER, proof);
        }
        request.body(self.body.clone()).map_err(malformed_response)
    }
}

struct HttpReply {
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

impl From<Response<Bytes>> for HttpReply {
    fn from(response: Response<Bytes>) -> Self {
        let (head, body) = response.into_parts();
        Self { status: head.status, headers: head.headers, body }
    }
}

impl HttpReply {
    fn parse_json<T: DeserializeOwned>(&self) -> Result<T, CallError> {
        self.check_status()?;
        json::from_slice(&self.body, self.body.len(), JSON_DEPTH_MAX).map_err(malformed_response)
    }

    fn check_status(&self) -> Result<(), CallError> {
        if self.status.is_success() {
            return Ok(());
        }
        let refused = json::from_slice(&self.body, HOST_ANSWER_MAX, JSON_DEPTH_MAX);
        Err(refused.map_or_else(|_| self.unknown_refusal(), CallError::Refused))
    }

    /// Keeps the message of a refusal whose code or members only a newer version knows.
    fn unknown_refusal(&self) -> CallError {
        #[derive(Deserialize)]
        struct UnknownRefusal {
            error: RefusalMessage,
        }
        #[derive(Deserialize)]
        struct RefusalMessage {
            message: String,
        }
        let refusal = json::from_slice::<UnknownRefusal>(&self.body, UNKNOWN_REFUSAL_MAX, JSON_DEPTH_MAX);
        let message = refusal.map(|refusal| format!(": {}", refusal.error.message)).unwrap_or_default();
        malformed_response(format!("status {}{message}", self.status))
    }

    fn is_refused_with(&self, code: Code) -> bool {
        self.check_status().is_err_and(|error| error.refusal_code() == Some(code))
    }
}

async fn send_over_socket(path: &Path, call: &Call) -> Result<HttpReply, CallError> {
    let unreachable = |err| CallError::NoSocket(path.to_owned(), err);
    let stream = UnixStream::connect(path).await.map_err(unreachable)?;
    let to_call_error = |error| match error {
        HttpError::Broken(_) => CallError::Closed,
        HttpError::TooLarge => malformed_response(error),
    };
    let mut connection = Connection::start(Box::new(stream)).await.map_err(to_call_error)?;
    let response = connection.send(call.to_request("localhost", None)?, call.answer_max()).await;
    connection.close().await;
    Ok(response.map_err(to_call_error)?.into())
}
