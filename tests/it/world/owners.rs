//! Owners: changes to the roster on the worker's host, and orders signed on their own computers.

use std::net::IpAddr;
use std::time::Duration;

use lucia_controller::parts::Requester;
use lucia_daemon::http::Connection;
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::order_state::DraftState;
use lucia_people::api::owner_api::DraftLine;
use lucia_proto::base::challenge::{Nonce, Scope};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::ORDER_LIFETIME_MAX;
use lucia_proto::base::time::Clock as _;
use lucia_proto::node::results::JobResult;
use lucia_proto::orders::{Body, Draft, Exec, Interpreter, OrderHead, Script, ScriptInputs, SshKeyOrder, Terms};
use lucia_proto::owners::owner::Role;
use lucia_proto::owners::owner_proof::{Method, OWNER_PROOF_HEADER, OwnerProof, OwnerRequest};
use lucia_proto::pki::key::PrivateKey;
use lucia_proto::test_support::TestOwner;
use lucia_worker::config::Settings;
use lucia_worker::ledger::Ledger;
use lucia_worker::owners::RosterEdit;
use lucia_worker::renewal::{CaSource, RenewalReason, renew_ca, rotate_worker_key};
use lucia_worker::state_dir::StateDir;

use super::{Machine, World};

/// An owner whose call was authenticated.
pub(crate) fn requester(owner: &TestOwner) -> Requester {
    Requester::Owner {
        id: owner.id.clone(),
        name: owner.name.parse().unwrap(),
        from: [10, 9, 9, 9].into(),
        via: lucia_people::api::audit::AuditVia::Key,
    }
}

impl World {
    /// `lucia-enrollment-worker owner approve`, after the operator on the worker's host has compared the code.
    pub(crate) fn approve_owner(&self, who: &TestOwner, role: Role) {
        self.edit_roster(|edit| {
            edit.add_member(who.entry(role), who.key.public().fingerprint()).unwrap();
        });
    }

    /// `lucia-enrollment-worker owner remove`.
    pub(crate) fn remove_owner(&self, who: &TestOwner) {
        self.edit_roster(|edit| {
            let goes = edit.current_roster().unwrap().owner(&who.id).unwrap().clone();
            edit.remove_member(goes).unwrap();
        });
    }

    /// Returns the version of the roster that the worker signed last.
    pub(crate) fn roster_version(&self) -> u64 {
        self.ledger().iter().rev().find_map(|line| line["rosterVersion"].as_u64()).unwrap()
    }

    /// Returns the worker's signing key, as stolen from its file.
    pub(crate) fn worker_key(&self) -> PrivateKey {
        let (home, _) = self.worker_home();
        PrivateKey::from_pem(&std::fs::read_to_string(home.dir.path().join("worker.key")).unwrap()).unwrap()
    }

    /// `lucia-enrollment-worker retire-key`, with the root's key brought to the worker's host.
    pub(crate) fn retire_worker_key(&self) {
        self.stop_worker();
        let (home, identity) = self.worker_home();
        let root_key = self.ca().root_key.to_pem().unwrap();
        rotate_worker_key(&home, &identity, &root_key, self.worker_clock().now()).unwrap();
        drop((home, identity));
        self.start_worker();
        self.run_worker_cycle(self.worker_clock().now());
        self.controller().tick();
    }

    /// `lucia-enrollment-worker ca renew`. Only a routine renewal leaves the worker running.
    pub(crate) fn renew_ca(&self, reason: RenewalReason) {
        if reason != RenewalReason::Expiry {
            self.restart_worker();
        }
        let (home, identity) = self.worker_home();
        let root_key = self.ca().root_key.to_pem().unwrap();
        renew_ca(&home, &identity, &root_key, CaSource::Embedded, reason, self.worker_clock().now()).unwrap();
    }

    pub(crate) fn worker_home(&self) -> (StateDir, lucia_worker::state_dir::Identity) {
        let text = std::fs::read_to_string(self.path("worker.toml")).unwrap();
        let config = Settings::parse(&text).unwrap().validate_and_resolve().unwrap();
        let home = StateDir::open(&config).unwrap();
        let mut identity = home.load_identity(&config).unwrap();
        identity.select_ca(self.worker_clock().now());
        (home, identity)
    }

    fn edit_roster(&self, act: impl FnOnce(RosterEdit<'_>)) {
        let (home, identity) = self.worker_home();
        let lock = Ledger::try_lock(&home.dir).unwrap();
        let mut ledger = Ledger::load(&home.dir).unwrap();
        let transaction = ledger.begin_transaction(&home.dir, lock).unwrap();
        act(RosterEdit::begin(&home, &identity, transaction, self.worker_clock().now()).unwrap());
        self.0.owned.set(true);
        self.run_worker_cycle(self.worker_clock().now());
        self.controller().tick();
    }

    /// Drafts a one-off order for this node at the current time.
    pub(crate) fn draft_one_off(&self, owner: &TestOwner, node: &NodeId, body: &Body, number: u8) -> Draft {
        let now = self.worker_clock().now();
        let terms = Terms::Once { not_after: now.plus(ORDER_LIFETIME_MAX), nonce: Nonce::from_bytes(&[number; 32]) };
        self.draft(owner, node, body, terms)
    }

    /// Has the owner order a script that runs for so many seconds on this machine.
    pub(crate) fn exec(&self, owner: &TestOwner, machine: &Machine, seconds: u32, number: u8) -> Draft {
        let draft = self.draft_job(owner, machine, seconds, number);
        self.submit_order(owner, &draft);
        draft
    }

    /// Drafts the order of [`Self::exec`].
    pub(crate) fn draft_job(&self, owner: &TestOwner, machine: &Machine, seconds: u32, number: u8) -> Draft {
        let script = Script::new(b"true").unwrap();
        let body = Body::Exec(Exec {
            interpreter: Interpreter::Sh,
            script: script.into(),
            timeout_seconds: seconds + 1,
            memory_mib: None,
            account: None,
            inputs: ScriptInputs::default(),
        });
        self.draft_one_off(owner, &machine.id(), &body, number)
    }

    /// Runs the machine until the controller has the result of this order.
    pub(crate) async fn wait_for_result(&self, machine: &mut Machine, draft: &Draft) -> JobResult {
        let (code, id) = (draft.parse().unwrap().verification_code(), machine.id());
        let result = || self.controller().jobs.node_result(&code, &id);
        machine.run_until(Duration::from_secs(900), |_| self.controller_is_up() && result().is_ok()).await;
        result().unwrap().result
    }

    /// A node that holds a roster of these owners and knows the worker's time.
    pub(crate) async fn node_with_owners(&self, owners: &[TestOwner]) -> Machine {
        self.admit_by_journal();
        let mut machine = Machine::with_test_key(self, 1);
        machine.join().await;
        owners.iter().for_each(|owner| self.approve_owner(owner, Role::Owner));
        let is_ready = |machine: &Machine| {
            machine
                .status()
                .owners
                .is_some_and(|status| status.owners.len() == owners.len() && status.answered_at.is_some())
        };
        machine.run_until(Duration::from_secs(600), is_ready).await;
        machine
    }

    /// Drafts an order that grants or revokes a key on this node.
    pub(crate) fn draft_ssh_key(&self, owner: &TestOwner, node: &NodeId, body: SshKeyOrder) -> Draft {
        self.draft(owner, node, &Body::SshKey(body), Terms::State)
    }

    fn draft(&self, owner: &TestOwner, node: &NodeId, body: &Body, terms: Terms) -> Draft {
        let head = OrderHead {
            kind: body.kind(),
            fleet: self.ca().root().sha256(),
            owner: owner.id.clone(),
            nodes: vec![node.clone()],
            body_sha256: Digest::ZERO,
            issued_at: self.worker_clock().now(),
            terms,
        };
        Draft::new(head, body).unwrap()
    }

    /// Submits a draft and the owner's signature.
    pub(crate) fn submit_order(&self, owner: &TestOwner, draft: &Draft) {
        self.try_submit_order(owner, draft).unwrap();
    }

    /// Like [`Self::submit_order`], but returns the controller's refusal.
    pub(crate) fn try_submit_order(&self, owner: &TestOwner, draft: &Draft) -> Result<(), String> {
        let by = requester(owner);
        let code = draft.parse().unwrap().verification_code();
        let orders = &self.controller().orders;
        let added = orders.add_draft(draft.clone(), &by);
        let signed = added.and_then(|_| orders.add_signature_and_dispatch(&code, owner.sign(draft), &by));
        signed.map(drop).map_err(|refusal| format!("{refusal:?}"))
    }

    /// Asks over HTTP, with the owner's proof, who she is. Returns the status.
    pub(crate) async fn call_as_owner(&self, owner: &TestOwner, from: IpAddr) -> u16 {
        let (ours, theirs) = tokio::io::duplex(64 * 1024);
        assert!(self.accept(theirs, from));
        let (path, challenge) = (PeopleCall::Me.path(), self.controller().challenges.issue(&Scope::Owner, from));
        let request = OwnerRequest {
            fleet: self.fleet_id(),
            owner: owner.id.clone(),
            method: Method::Get,
            target: path.parse().unwrap(),
            body_sha256: Digest::of(b""),
        };
        let proof = OwnerProof::sign(&request, &challenge.into_challenge(), &owner.key).unwrap().to_header();
        let call = hyper::Request::get(path).header("Host", "controller.test:8443").header(OWNER_PROOF_HEADER, proof);
        let mut connection = Connection::start(Box::new(ours)).await.unwrap();
        connection.send(call.body(Vec::new()).unwrap(), usize::MAX).await.unwrap().status().as_u16()
    }

    /// Returns the controller's view of an order.
    pub(crate) fn order_line(&self, draft: &Draft) -> DraftLine {
        let code = draft.parse().unwrap().verification_code();
        let lines = self.controller().orders.list_drafts(None).unwrap().drafts;
        lines.into_iter().find(|line| line.code == code).expect("a draft that was handed in")
    }

    /// Runs the machine until the order reaches this state, for a few minutes at most.
    pub(crate) async fn run_until_state(&self, machine: &mut Machine, draft: &Draft, state: DraftState) {
        let world = self.clone();
        let draft = draft.clone();
        machine.run_until(Duration::from_secs(600), move |_| world.order_line(&draft).state == state).await;
    }
}
