//! Provisioning: admits machines by a site's own tokens, asks the site's helper, and issues Choria credentials.
//!
//! The encryption key, the nonces and the helper's runs exist only in memory. After a restart a machine starts again, and
//! the requests that were recorded before it can no longer be decrypted.

pub mod credentials;
mod decide;
pub mod helper;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use lucia_choria::helper::{HelperDecision, HelperInput, HelperOutput};
use lucia_daemon::failure::Failure;
use lucia_daemon::random;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::{DnsName, Hostname};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::provisioning::{
    ChallengeResponse, Credentials, ProvisioningChallenge, ProvisioningRequest, RequestSecrets,
};
use lucia_proto::pki::key::{Fingerprint, NodePublicKey, PrivateKey};
use tracing::info;

use self::decide::Candidate;
pub use self::decide::{Obstacle, ProvisioningContext, describe_shutdown, trusting_tokens};
use self::helper::{HelperPool, HelperRun};
use crate::config::ProvisioningConfig;
use crate::error_chain;
use crate::ledger::{Entry, HourlyWindow, NodeNames, ShutdownReason};

const NONCE_LIFETIME: Duration = Duration::from_secs(120);
/// Beyond this, the oldest challenge is forgotten.
const CHALLENGES_MAX: usize = 4096;
/// Machines whose helper is running or about to. Others stay in the queue.
const RUNS_MAX: usize = 64;
/// Of those, new machines, so that anyone with an image cannot hold up renewals.
const NEW_MACHINE_RUNS_MAX: usize = 16;
/// So that root on a node cannot have the site's CA sign without limit.
const CREDENTIALS_PER_HOUR: usize = 20;
/// A run is forgotten when its request has been gone from the queue for this long.
const RUN_ABANDONED_AFTER: Duration = Duration::from_secs(30);

/// How far a request has come.
pub enum Progress {
    /// The machine must answer this.
    Challenged(ProvisioningChallenge),
    /// The ledger has it under this name.
    Done(Hostname, Option<Box<Credentials>>),
}

/// The answer to one request.
pub struct Outcome {
    /// What the machine learns.
    pub progress: Result<Progress, Obstacle>,
    /// The join token whose issuer has signed its token.
    pub join_token: Option<Fingerprint>,
    /// What the ledger needs before the answer leaves.
    pub entries: Vec<Entry>,
}

struct IssuedChallenge {
    challenge: ProvisioningChallenge,
    issued_at: UnixTime,
}

struct PendingRun {
    is_new_machine: bool,
    request: Digest,
    identity: DnsName,
    run: Arc<HelperRun>,
    seen_at: UnixTime,
}

/// The conversations in progress.
pub struct Provisioner {
    encryption_key: PrivateKey,
    /// Absent while provisioning is off.
    pool: Option<HelperPool>,
    challenges: BTreeMap<NodeId, IssuedChallenge>,
    runs: BTreeMap<NodeId, PendingRun>,
    /// When each machine's accepted or abandoned runs ended, if any did in the last hour.
    recent: BTreeMap<NodeId, HourlyWindow>,
}

fn wait(error: Failure) -> Obstacle {
    Obstacle::Wait(error_chain(&*error))
}

fn refuse(error: Failure) -> Obstacle {
    Obstacle::Refused(error_chain(&*error))
}

/// Also true if the clock was set back.
fn is_older(at: UnixTime, limit: Duration, now: UnixTime) -> bool {
    now.since(at).max(at.since(now)) > limit
}

impl Provisioner {
    /// Generates the encryption key, and starts the helper's threads if provisioning is on.
    ///
    /// # Errors
    /// If either fails.
    pub fn start(config: Option<&ProvisioningConfig>) -> Result<Self, Failure> {
        let pool = config.map(|config| HelperPool::start(&config.helper_socket)).transpose()?;
        Ok(Self {
            encryption_key: random::key()?,
            pool,
            challenges: BTreeMap::new(),
            runs: BTreeMap::new(),
            recent: BTreeMap::new(),
        })
    }

    /// Returns the key that machines seal their requests to.
    #[must_use]
    pub const fn encryption_key(&self) -> &NodePublicKey {
        self.encryption_key.public()
    }

    /// Forgets expired challenges, and the runs that no machine waits for.
    pub fn forget_abandoned(&mut self, now: UnixTime) {
        self.challenges.retain(|_, issued| !is_older(issued.issued_at, NONCE_LIFETIME, now));
        self.abandon_runs(|_, run| is_older(run.seen_at, RUN_ABANDONED_AFTER, now), now);
        self.recent.retain(|_, times| times.count_in_last_hour(now) > 0);
    }

    /// They count as accepted, since the helper may have signed all the same.
    fn abandon_runs(&mut self, is_abandoned: impl Fn(&NodeId, &PendingRun) -> bool, now: UnixTime) {
        for (node, _) in self.runs.extract_if(.., |node, run| is_abandoned(node, run)) {
            self.recent.entry(node).or_default().push(now);
        }
    }

    /// Takes a request as far as it can go now. Returns `None` while it waits for the helper.
    ///
    /// Everything is checked again at each call, so a revocation wins against a helper that is still running.
    pub fn advance(
        &mut self,
        request: &ProvisioningRequest,
        sha256: Digest,
        context: &ProvisioningContext<'_>,
    ) -> Option<Outcome> {
        let fingerprint = request.key.0.fingerprint();
        let requested_names =
            NodeNames { node_id: fingerprint.node_id(), fingerprint, hostname: request.hostname.clone() };
        self.abandon_runs(|node, run| *node == requested_names.node_id && run.request != sha256, context.tokens.now);
        let stop = |join_token, obstacle| Some(Outcome { progress: Err(obstacle), join_token, entries: Vec::new() });
        let Ok(RequestSecrets { token, response }) = request.unseal(&self.encryption_key) else {
            return stop(None, Obstacle::Wait("the worker has restarted, and cannot read this request".to_owned()));
        };
        let candidate = match context.identify(requested_names, token.as_deref()) {
            Ok(candidate) => candidate,
            Err((join_token, obstacle)) => return stop(join_token, obstacle),
        };
        let mut entries = Vec::new();
        let step = Step { request, sha256, context, candidate: &candidate };
        let progress = context
            .check_eligible(&candidate)
            .and_then(|()| self.challenge_or_run_helper(&step, response, &mut entries));
        let progress = progress.transpose()?;
        self.runs.remove(&candidate.node.node_id);
        if matches!(progress, Ok(Progress::Done(..))) {
            entries.extend(context.entries_for_success(&candidate));
        }
        Some(Outcome { progress, join_token: candidate.token.map(|token| token.join_token), entries })
    }

    fn challenge_or_run_helper(
        &mut self,
        step: &Step<'_>,
        response: Option<ChallengeResponse>,
        entries: &mut Vec<Entry>,
    ) -> Result<Option<Progress>, Obstacle> {
        let (node, now) = (&step.candidate.node, step.context.tokens.now);
        let Some(config) = &step.context.tokens.config.provisioning else {
            return Ok(Some(Progress::Done(node.hostname.clone(), None)));
        };
        let identity = credentials::identity_of(config, &node.hostname).map_err(refuse)?;
        let Some(response) = response else {
            if self.recent.get(&node.node_id).is_some_and(|times| times.count_in_last_hour(now) >= CREDENTIALS_PER_HOUR)
            {
                return Err(Obstacle::Wait(format!(
                    "it has asked for credentials {CREDENTIALS_PER_HOUR} times in the last hour"
                )));
            }
            let challenge = self.issue_challenge(&node.node_id, identity, config, now).map_err(wait)?;
            return Ok(Some(Progress::Challenged(challenge)));
        };
        let is_current = |run: &&mut PendingRun| run.request == step.sha256 && run.identity == identity;
        let Some(pending) = self.runs.get_mut(&node.node_id).filter(is_current) else {
            return self.start_helper(step, identity, &response).map(|()| None);
        };
        pending.seen_at = now;
        let output = match pending.run.result.get() {
            None => return Ok(None),
            Some(Err(error)) => {
                let hint = "On the worker's host, see journalctl -t lucia-provisioning-helper";
                return Err(Obstacle::Wait(format!("the helper failed: {}. {hint}", error_chain(&**error))));
            }
            Some(Ok(output)) => output,
        };
        step.check_decision(output, entries)?;
        let assemble = |keys| credentials::assemble(config, &identity, keys, (&pending.run.input, output), now);
        let credentials = response.keys.as_ref().map(assemble).transpose().map_err(wait)?;
        self.recent.entry(node.node_id.clone()).or_default().push(now);
        Ok(Some(Progress::Done(node.hostname.clone(), credentials.map(Box::new))))
    }

    fn issue_challenge(
        &mut self,
        node: &NodeId,
        identity: DnsName,
        config: &ProvisioningConfig,
        now: UnixTime,
    ) -> Result<ProvisioningChallenge, Failure> {
        if self.challenges.len() >= CHALLENGES_MAX
            && let Some(oldest) =
                self.challenges.iter().min_by_key(|(_, issued)| issued.issued_at).map(|(id, _)| id.clone())
        {
            self.challenges.remove(&oldest);
        }
        let nonce = format!("{:032x}", u128::from_be_bytes(*random::bytes()?)).parse()?;
        let challenge = ProvisioningChallenge { nonce, identity, model: config.model };
        self.challenges.insert(node.clone(), IssuedChallenge { challenge: challenge.clone(), issued_at: now });
        Ok(challenge)
    }

    /// Uses up the nonce, and hands the machine to the helper. Does nothing while too many others wait for that.
    fn start_helper(
        &mut self,
        step: &Step<'_>,
        identity: DnsName,
        response: &ChallengeResponse,
    ) -> Result<(), Obstacle> {
        let node = &step.candidate.node.node_id;
        let is_answered =
            |issued: &&ProvisioningChallenge| issued.nonce == response.nonce && issued.identity == identity;
        let expired = || Obstacle::Wait("its challenge has expired, or was answered already".to_owned());
        let challenge =
            self.challenges.get(node).map(|issued| &issued.challenge).filter(is_answered).ok_or_else(expired)?.clone();
        let (is_new_machine, new_machines) =
            (step.candidate.is_new(), self.runs.values().filter(|run| run.is_new_machine));
        let has_room = self.runs.len() < RUNS_MAX && !(is_new_machine && new_machines.count() >= NEW_MACHINE_RUNS_MAX);
        let Some(pool) = self.pool.as_ref().filter(|_| has_room) else { return Ok(()) };
        self.challenges.remove(node);
        let claims = step.candidate.token.as_ref().map(|token| token.claims.clone());
        let input =
            HelperInput::new(&challenge, response.keys.as_ref(), &step.request.inventory, claims).map_err(refuse)?;
        let run = PendingRun {
            is_new_machine,
            request: step.sha256,
            identity,
            run: pool.submit(input),
            seen_at: step.context.tokens.now,
        };
        self.runs.insert(node.clone(), run);
        Ok(())
    }
}

/// One request of an eligible machine.
struct Step<'a> {
    request: &'a ProvisioningRequest,
    sha256: Digest,
    context: &'a ProvisioningContext<'a>,
    candidate: &'a Candidate<'a>,
}

impl Step<'_> {
    fn check_decision(&self, output: &HelperOutput, entries: &mut Vec<Entry>) -> Result<(), Obstacle> {
        let ignored = output.ignored_members();
        if !ignored.is_empty() {
            info!(node = %self.candidate.node.node_id, "ignored in the helper's output: {}", ignored.join(", "));
        }
        match output.decision() {
            HelperDecision::Accept => Ok(()),
            HelperDecision::Defer => Err(Obstacle::Wait(format!("the helper has deferred it: {}", output.message()))),
            HelperDecision::Shutdown => {
                let reason = ShutdownReason::from_str_lossy(output.message());
                let reason = reason.ok_or_else(|| Obstacle::Refused("the helper has refused it".to_owned()))?;
                let obstacle = self.candidate.shutdown_obstacle(&reason);
                entries.extend(self.context.entry_for_shutdown(self.candidate, reason));
                Err(obstacle)
            }
        }
    }
}
