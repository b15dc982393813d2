//! Test fixture: the controller as the worker sees it, which is a temporary directory.

use std::cell::Cell;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::bounded::{PemText, Version};
use lucia_proto::base::challenge::Nonce;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::{NodeId, RequestId};
use lucia_proto::base::json;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::audit_chain::AuditChain;
use lucia_proto::files::journal::{Event, GrantRow, Journal, MachineRow, TaskRow};
use lucia_proto::files::owner_queue::{ApplicationFile, AuditHeadFile, FreshnessFile, OrderAnswerFile, OwnerFile};
use lucia_proto::node::enrollment::{EndpointAnswer, EndpointRequest, EnrollmentAnswerFile, EnrollmentRequest};
use lucia_proto::node::inventory::HardwareInventory;
use lucia_proto::node::phase::{MachinePhase, TaskPhase};
use lucia_proto::orders::{Admit, Body, Draft, OrderHead, OrderId, SignedOrder, Terms};
use lucia_proto::owners::application::Application;
use lucia_proto::owners::freshness::FreshnessRequest;
use lucia_proto::pki::csr::build_endpoint_pem;
use lucia_proto::pki::endpoint_names::EndpointNames;
use lucia_proto::pki::key::PrivateKey;
use lucia_proto::test_support::{TestNode, TestOwner};

pub(crate) struct Scratch(PathBuf);

impl Scratch {
    pub(crate) fn new() -> Self {
        Self(nix::unistd::mkdtemp(&std::env::temp_dir().join("lucia-worker-XXXXXX")).unwrap())
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // A leftover directory in /tmp is no reason to fail a test.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

pub(crate) struct FakeController {
    pub(crate) dir: PathBuf,
    pub(crate) journal: Journal,
    pub(crate) now: Cell<UnixTime>,
}

pub(crate) const fn secs(count: u64) -> Duration {
    Duration::from_secs(count)
}

impl FakeController {
    /// Creates the directories and an empty journal.
    pub(crate) fn new(dir: &Path, now: UnixTime) -> Self {
        for sub in [
            "",
            "onboarding",
            "nodes",
            "nodes/enrollment-requests",
            "nodes/enrollment-responses",
            "nodes/owner-requests",
            "nodes/owner-responses",
        ] {
            let path = dir.join(sub);
            std::fs::create_dir(&path).unwrap();
            std::fs::set_permissions(&path, PermissionsExt::from_mode(0o2750)).unwrap();
        }
        let controller = Self { dir: dir.to_owned(), journal: Journal::empty(), now: Cell::new(now) };
        controller.write_journal();
        controller
    }

    /// Returns the worker's settings and creates its directory, which root would not do since it cannot know the owner.
    pub(crate) fn settings(&self, state_dir: &Path, more: &str) -> String {
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(state_dir).unwrap();
        let (uid, gid) = (nix::unistd::geteuid(), nix::unistd::getegid());
        format!(
            "state-dir = {state_dir:?}\ncontroller-state = {:?}\ncontroller-user = {uid}\ngroup = {gid}\n{more}\n",
            self.dir
        )
    }

    /// Adds a node that awaits enrollment to the journal and writes it.
    pub(crate) fn approve(&mut self, node: &TestNode) {
        let (machine, task) = journal_rows(node, self.now.get());
        self.journal.machines.push(machine);
        self.journal.tasks.push(task);
        self.write_journal();
    }

    pub(crate) fn write_journal(&self) {
        self.put("onboarding/state.json", &self.journal.to_export_bytes().unwrap());
    }

    /// Advances the journal by one generation and one event.
    pub(crate) fn advance_journal(&mut self) {
        self.record_event(AuditAction::WindowExpired, None);
    }

    /// Advances the journal with an event of this kind about this node.
    pub(crate) fn record_event(&mut self, kind: AuditAction, node: Option<&NodeId>) {
        let (at, actor, node_id) = (self.now.get(), "operator:1000".parse().unwrap(), node.cloned());
        self.journal.append_event(Event { node_id, ..Event::new(at, kind, actor) }).unwrap();
        self.journal.generation += 1;
        self.write_journal();
    }

    /// Drops a node's rows from the journal, without an event and without writing it.
    pub(crate) fn forget(&mut self, id: &NodeId) {
        self.journal.machines.retain(|machine| machine.node_id != *id);
        self.journal.tasks.retain(|task| task.node_id != *id);
    }

    /// Writes a 0640 file atomically, as the controller does.
    pub(crate) fn put(&self, name: &str, bytes: &[u8]) {
        let path = self.dir.join(name);
        let beside = path.with_file_name(".beside");
        std::fs::write(&beside, bytes).unwrap();
        std::fs::set_permissions(&beside, PermissionsExt::from_mode(0o640)).unwrap();
        std::fs::rename(&beside, &path).unwrap();
    }

    /// Queues a request for a node's certificate and returns it.
    pub(crate) fn request_certificate(&self, node: &TestNode) -> EnrollmentRequest {
        let request = request(node, self.now.get().plus(secs(600)));
        self.put_request(&request);
        request
    }

    pub(crate) fn put_request(&self, request: &EnrollmentRequest) {
        self.put(&format!("nodes/enrollment-requests/{}.json", request.node_id), &request.to_bytes().unwrap());
    }

    /// Queues `<stem>.json`, a request for a certificate for `controller.example`.
    pub(crate) fn request_tls_certificate(&self, stem: &str, key: &PrivateKey) {
        let names = EndpointNames::new(vec!["controller.example".parse().unwrap()]).unwrap();
        let csr_pem = PemText::try_from(build_endpoint_pem(&names, key)).unwrap();
        let request = EndpointRequest { schema_version: Version, csr_pem };
        self.put(&format!("nodes/enrollment-requests/{stem}.json"), &request.to_bytes().unwrap());
    }

    pub(crate) fn tls_answer(&self, stem: &str) -> Option<EndpointAnswer> {
        let bytes = std::fs::read(self.dir.join(format!("nodes/enrollment-responses/{stem}.json"))).ok()?;
        Some(EndpointAnswer::from_bytes(&bytes).unwrap())
    }

    pub(crate) fn answer_path(&self, id: &NodeId) -> PathBuf {
        self.dir.join(format!("nodes/enrollment-responses/{id}.json"))
    }

    pub(crate) fn answer(&self, id: &NodeId) -> Option<EnrollmentAnswerFile> {
        let bytes = std::fs::read(self.answer_path(id)).ok()?;
        Some(EnrollmentAnswerFile::from_bytes(&bytes).unwrap())
    }
}

pub(crate) fn request(node: &TestNode, expires_at: UnixTime) -> EnrollmentRequest {
    EnrollmentRequest {
        schema_version: Version,
        node_id: node.node_id.clone(),
        task_id: node.task_id.clone(),
        hostname: node.hostname.clone(),
        public_key_fingerprint: node.fingerprint,
        csr_pem: PemText::try_from(node.csr()).unwrap(),
        expires_at,
    }
}

fn inventory() -> HardwareInventory {
    let text = r#"{"architecture":"x86_64","bootMode":"Uefi","logicalCpuCount":2,"memoryBytes":4294967296,
        "interfaces":[{"name":"eth0","macAddress":"52:54:00:12:34:56","addresses":["10.0.0.7"]}],"disks":[]}"#;
    json::from_str(text, 4096, 24).unwrap()
}

/// The rows of an approved node whose system is installed.
pub(crate) fn journal_rows(node: &TestNode, now: UnixTime) -> (MachineRow, TaskRow) {
    let request_bytes = *node.task_id.as_str().as_bytes().first_chunk::<16>().unwrap();
    let machine = MachineRow {
        node_id: node.node_id.clone(),
        fingerprint: node.fingerprint,
        public_key_pem: Some(PemText::try_from(node.key.public().to_pem()).unwrap()),
        phase: MachinePhase::AwaitingEnrollment,
        hostname: Some(node.hostname.clone()),
        former_hostname: None,
        inventory_hash: inventory().inventory_hash(),
        inventory: Some(inventory()),
        running: false,
        inventory_revision: 1,
        verification_code: node.fingerprint.verification_code(),
        discovered_at: now,
        expires_at: now.plus(secs(1800)),
        address: "10.0.0.7".parse().unwrap(),
        message: None,
        task_id: Some(node.task_id.clone()),
        frozen: None,
        clone_decision: None,
        left_at: None,
        blocked_at: None,
    };
    let task = TaskRow {
        task_id: node.task_id.clone(),
        node_id: node.node_id.clone(),
        hostname: node.hostname.clone(),
        disk_id: Some("virtio-1".parse().unwrap()),
        fingerprint: node.fingerprint,
        inventory_hash: machine.inventory_hash,
        inventory_revision: 1,
        phase: TaskPhase::AwaitingEnrollment,
        approved_at: now,
        authority_expires_at: now.plus(secs(900)),
        grant: Some(GrantRow {
            request_id: RequestId::from_random(request_bytes),
            granted_at: now,
            progress_expires_at: now.plus(secs(7200)),
        }),
        replaces: None,
        is_stand_in: false,
    };
    (machine, task)
}

impl FakeController {
    pub(crate) fn put_owner_file(&self, of: &OwnerFile, bytes: &[u8]) {
        self.put(&format!("nodes/owner-requests/{}", of.file_name()), bytes);
    }

    /// Returns the fleet of the worker that this controller is paired with.
    pub(crate) fn fleet(&self) -> Digest {
        let root = std::fs::read_to_string(self.dir.with_file_name("worker").join("ca/root.pem")).unwrap();
        lucia_proto::pki::chain::Root::from_pem(&root).unwrap().sha256()
    }

    /// Returns what an applicant signs.
    pub(crate) fn application(&self, name: &str, key: &PrivateKey) -> Application {
        Application::sign(name.parse().unwrap(), self.fleet(), self.now.get(), key)
    }

    /// Queues an application to become an owner.
    pub(crate) fn apply(&self, who: &TestOwner) {
        let application = self.application(who.name, &who.key);
        let request =
            ApplicationFile { schema_version: Version, application, expires_at: self.now.get().plus(secs(3600)) };
        self.put_owner_file(&OwnerFile::Application(who.id.clone()), &request.to_bytes().unwrap());
    }

    pub(crate) fn submit_order(&self, signed: &SignedOrder) -> OrderId {
        self.put_owner_file(&OwnerFile::Order(signed.id()), &signed.to_bytes().unwrap());
        signed.id()
    }

    /// Publishes the head of the controller's audit log.
    pub(crate) fn publish_audit_head(&self, entries: u64, last: &str) {
        let chain = AuditChain { entries, head: Digest::of(last.as_bytes()) };
        let file = AuditHeadFile { schema_version: Version, chain };
        self.put_owner_file(&OwnerFile::AuditHead, &file.to_bytes().unwrap());
    }

    pub(crate) fn request_freshness(&self, node_id: &NodeId, random: u8) -> FreshnessRequest {
        self.request_freshness_with(node_id, random, false)
    }

    pub(crate) fn request_freshness_with(&self, node_id: &NodeId, random: u8, with_labels: bool) -> FreshnessRequest {
        let request = FreshnessRequest {
            schema_version: Version,
            node_id: node_id.clone(),
            nonce: Nonce::from_bytes(&[random; 32]),
            with_labels,
        };
        self.put_owner_file(&OwnerFile::Freshness(node_id.clone()), &request.to_bytes().unwrap());
        request
    }

    fn owner_answer(&self, of: &OwnerFile) -> Option<Vec<u8>> {
        std::fs::read(self.dir.join("nodes/owner-responses").join(of.file_name())).ok()
    }

    pub(crate) fn outcome(&self, id: OrderId) -> Option<OrderAnswerFile> {
        let bytes = self.owner_answer(&OwnerFile::Order(id))?;
        Some(OrderAnswerFile::from_bytes(&bytes).unwrap())
    }

    pub(crate) fn freshness(&self, node_id: &NodeId) -> Option<FreshnessFile> {
        let bytes = self.owner_answer(&OwnerFile::Freshness(node_id.clone()))?;
        Some(FreshnessFile::from_bytes(&bytes).unwrap())
    }
}

/// Drafts an order by `who` about one node, valid for an hour.
pub(crate) fn draft(who: &TestOwner, fleet: Digest, now: UnixTime, node: &NodeId, body: &Body, nonce: u8) -> Draft {
    let head = OrderHead {
        kind: body.kind(),
        fleet,
        owner: who.id.clone(),
        nodes: vec![node.clone()],
        body_sha256: Digest::ZERO,
        issued_at: now,
        terms: Terms::Once { not_after: now.plus(secs(3600)), nonce: Nonce::from_bytes(&[nonce; 32]) },
    };
    Draft::new(head, body).unwrap()
}

pub(crate) fn signed(draft: &Draft, by: &[&TestOwner]) -> SignedOrder {
    let signatures = by.iter().map(|who| who.sign(draft)).collect();
    SignedOrder { head_json: draft.head_json.clone(), body: draft.body.clone(), signatures }
}

/// Returns the body that admits a node under its current name.
pub(crate) fn admit_body(node: &TestNode, replaces: Option<NodeId>) -> Body {
    Body::Admit(Admit { fingerprint: node.fingerprint, hostname: node.hostname.clone(), replaces })
}
