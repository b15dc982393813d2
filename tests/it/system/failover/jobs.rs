//! An owner who signs jobs, and a node that runs them. The node has the agent's real loops and connections, and finds
//! the active controller by the site's name. Only its PID 1 is simulated, which counts what it starts.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use lucia_agent::client::config::TrustConfig;
use lucia_agent::client::tls::{TlsTransport, client_config};
use lucia_agent::host::root::{AGENT_BINARY, Root};
use lucia_agent::host::state::StateDir;
use lucia_agent::host::status::{AgentStatus, StatusFile};
use lucia_agent::identity::installed::InstalledFacts;
use lucia_agent::identity::key_file::KeyFile;
use lucia_agent::identity::{Identity, key};
use lucia_agent::managed::shared::DaemonState;
use lucia_agent::managed::{Daemon, run_loops_until_exit};
use lucia_agent::startup::{StartFacts, check_start_conditions};
use lucia_agent::usage::Sampler;
use lucia_daemon::clock::{SystemClock, now};
use lucia_daemon::notify::Notifier;
use lucia_people::api::calls::PeopleCall;
use lucia_proto::base::challenge::Nonce;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::ORDER_LIFETIME_MAX;
use lucia_proto::orders::{Body, Draft, Exec, Interpreter, OrderHead, OrderId, Script, ScriptInputs, Terms};
use lucia_proto::owners::owner::Role;
use lucia_proto::pki::key::PrivateKey;
use lucia_proto::test_support::TestOwner;
use lucia_tests::programs::CONTROLLER_NAME;
use nix::mount::{MsFlags, mount};
use serde::Serialize;
use tokio::sync::oneshot;

use super::OPEN_WINDOW;
use super::cluster::{CONTROLLERS, Cluster, eventually};
use crate::real_programs::{enter_private_mounts, install_node};
use crate::world::machine::{copy, fixture, put};
use crate::world::programs::StoryInit;

const MACHINE_ID: &str = "0123456789abcdef0123456789abcdef";
/// A node remembers 1,024 orders, which is enough for 200 rounds of these.
const JOBS_PER_ROUND: u32 = 3;
/// Spreads them over the time in which the fault begins.
const JOB_INTERVAL: Duration = Duration::from_millis(150);

pub(super) struct Jobs {
    owner: TestOwner,
    fleet: Digest,
    node: NodeId,
    drafted: u32,
    /// Orders whose signature a controller has acknowledged.
    acknowledged: BTreeSet<OrderId>,
    unanswered: Vec<Draft>,
    /// Stops the agent when it is dropped.
    stop: oneshot::Sender<()>,
    /// Returns the jobs that were started.
    agent: JoinHandle<Vec<OrderId>>,
}

impl Jobs {
    /// Adds the node and the owner, and waits until a first job has ended.
    pub(super) async fn start(cluster: &mut Cluster) -> Self {
        let active = cluster.wait_for_active();
        cluster.ctl(active, &OPEN_WINDOW).unwrap();
        let (machine, task_id) = install_node(&cluster.site, &cluster.dialer(active), 2).await;
        let (node, root) = (machine.id.clone(), Root::at(&cluster.site.dir.path().join("machine")));
        let facts = InstalledFacts {
            schema_version: None,
            joined: None,
            node_id: node.clone(),
            task_id,
            hostname: machine.hostname,
            install_boot_id: Some("00000001-0000-4000-8000-000000000001".parse().unwrap()),
            machine_id: MACHINE_ID.parse().unwrap(),
        };
        write_system(cluster, &root, &facts);
        let ((stop, stopped), certificate) = (oneshot::channel(), root.state().join("certificate.pem"));
        let agent = std::thread::spawn(move || run_agent(&root, facts, machine.key, stopped));
        eventually("a certificate", || (certificate.exists() || agent.is_finished()).then_some(()));

        let owner = TestOwner::new("alice", 41);
        eventually("an owner", || cluster.site.add_member(&owner, Role::Owner, now()).ok());
        let fleet = lucia_proto::pki::chain::Root::from_pem(&cluster.site.root_pem().unwrap()).unwrap().sha256();
        let mut jobs =
            Self { owner, fleet, node, drafted: 0, acknowledged: BTreeSet::new(), unanswered: Vec::new(), stop, agent };
        let first = jobs.draft();
        eventually("the roster", || jobs.submit(cluster, &first).then_some(()));
        jobs.wait_for_results(cluster);
        jobs
    }

    /// Drafts a script that runs for up to three seconds.
    fn draft(&mut self) -> Draft {
        self.drafted += 1;
        let body = Body::Exec(Exec {
            interpreter: Interpreter::Sh,
            script: Script::new(b"true").unwrap().into(),
            timeout_seconds: 1 + self.drafted / 2 % 4,
            memory_mib: None,
            account: None,
            inputs: ScriptInputs::default(),
        });
        let nonce = Nonce::from_bytes(Digest::of(&self.drafted.to_be_bytes()).as_bytes());
        let head = OrderHead {
            kind: body.kind(),
            fleet: self.fleet,
            owner: self.owner.id.clone(),
            nodes: vec![self.node.clone()],
            body_sha256: Digest::ZERO,
            issued_at: now(),
            terms: Terms::Once { not_after: now().plus(ORDER_LIFETIME_MAX / 2), nonce },
        };
        Draft::new(head, &body).unwrap()
    }

    /// Offers a draft and its signature to both controllers, and returns whether one acknowledged them.
    fn submit(&mut self, cluster: &Cluster, draft: &Draft) -> bool {
        let order = OrderId::from_head_json(&draft.head_json);
        let (path, signature) = (PeopleCall::Sign.path_for(&order.verification_code()), self.owner.sign(draft));
        let is_signed = CONTROLLERS.into_iter().any(|at| {
            post(cluster, at, PeopleCall::AddDraft.path(), draft).is_some()
                && post(cluster, at, &path, &signature).is_some()
        });
        self.acknowledged.extend(is_signed.then_some(order));
        is_signed
    }

    /// Signs a few jobs, until one gets no answer.
    pub(super) fn sign_some(&mut self, cluster: &Cluster) {
        for _ in 0..JOBS_PER_ROUND {
            let draft = self.draft();
            if !self.submit(cluster, &draft) {
                return self.unanswered.push(draft);
            }
            std::thread::park_timeout(JOB_INTERVAL);
        }
    }

    /// Submits again what got no answer, as an owner would, although it may have been committed and run.
    pub(super) fn repeat_unanswered(&mut self, cluster: &Cluster) {
        for draft in std::mem::take(&mut self.unanswered) {
            self.submit(cluster, &draft);
        }
    }

    /// Waits until the database has the result of every acknowledged job, and returns the lines of the audit log.
    fn wait_for_results(&self, cluster: &mut Cluster) -> Vec<String> {
        let mut results = String::new();
        for order in &self.acknowledged {
            eventually(&format!("the result of {order}"), || {
                let row = format!("{order}.{}.", self.node);
                if !results.contains(&row) {
                    assert!(!self.agent.is_finished(), "the agent has exited");
                    cluster.restart_ended_services();
                    results = cluster.database.sql("SELECT id FROM results").unwrap();
                }
                results.contains(&row).then_some(())
            });
        }
        cluster.database.rows("audit").unwrap().into_values().collect()
    }

    /// No job was started twice. Each acknowledged one is stored, was started, and is audited once as done. No node
    /// was frozen.
    pub(super) fn assert_each_ran_once(self, cluster: &mut Cluster) {
        let audit = self.wait_for_results(cluster);
        drop(self.stop);
        let started = self.agent.join().unwrap();
        let distinct: BTreeSet<_> = started.iter().copied().collect();
        assert_eq!(distinct.len(), started.len(), "{started:?}");
        // An old order moves to the table of results.
        let stored = cluster.database.sql("SELECT id || '.order.' FROM orders UNION SELECT id FROM results").unwrap();
        for order in &self.acknowledged {
            let id = order.to_string();
            assert!(stored.contains(&format!("{id}.order.")), "{order} is lost");
            let ends: Vec<_> = audit.iter().filter(|line| line.contains("job-ended") && line.contains(&id)).collect();
            assert!(distinct.contains(order) && ends.len() == 1 && ends[0].contains("\"done\""), "{order}: {ends:?}");
        }
        assert!(cluster.database.rows("machines").unwrap().values().all(|row| !row.contains("\"frozen\"")));
        println!("{} jobs drafted, {} acknowledged, {} run", self.drafted, self.acknowledged.len(), started.len());
    }
}

/// Returns `Some` if the controller acknowledges the call. A frozen one never answers.
fn post(cluster: &Cluster, at: usize, path: &str, body: &impl Serialize) -> Option<()> {
    let mut socket = UnixStream::connect(cluster.site.file(&format!("{}.sock", cluster.services[at].name))).ok()?;
    socket.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
    let (body, mut answer) = (serde_json::to_string(body).unwrap(), String::new());
    let head = "host: x\r\nconnection: close\r\ncontent-type: application/json";
    write!(socket, "POST {path} HTTP/1.1\r\n{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).ok()?;
    let _ = socket.read_to_string(&mut answer);
    answer.starts_with("HTTP/1.1 2").then_some(())
}

/// Writes what the installer leaves outside the agent's state, and one address of the site for each controller.
fn write_system(cluster: &Cluster, root: &Root, facts: &InstalledFacts) {
    copy(&fixture(), root.path());
    let hosts = CONTROLLERS.map(|at| format!("{} {CONTROLLER_NAME}\n", cluster.services[at].host.address()));
    let settings =
        format!("controller-url = \"https://{CONTROLLER_NAME}:8443\"\ncontroller-name = \"{CONTROLLER_NAME}\"\n");
    for (path, text) in [
        ("etc/hosts", hosts.concat()),
        ("proc/sys/kernel/random/boot_id", "00000002-0000-4000-8000-000000000001\n".to_owned()),
        ("etc/hostname", format!("{}\n", facts.hostname)),
        ("etc/machine-id", format!("{MACHINE_ID}\n")),
        ("etc/lucia/agent.toml", settings),
        ("etc/lucia/agent-policy.toml", lucia_agent::owners::policy::edit::default_text()),
        ("etc/lucia/root.pem", cluster.site.root_pem().unwrap()),
        (AGENT_BINARY.trim_start_matches('/'), "the agent".to_owned()),
    ] {
        put(root.path(), path, text.as_bytes());
    }
    for link in [root.running_binary(), root.agent_binary_of_pid_1()] {
        fs::create_dir_all(link.parent().unwrap()).unwrap();
        fs::hard_link(root.join(AGENT_BINARY), link).unwrap();
    }
}

/// Runs the agent in this thread until it is stopped, and returns the jobs that it started.
fn run_agent(root: &Root, facts: InstalledFacts, key: PrivateKey, stopped: oneshot::Receiver<()>) -> Vec<OrderId> {
    enter_private_mounts().unwrap();
    mount::<_, _, str, str>(Some(&root.join("etc/hosts")), Path::new("/etc/hosts"), None, MsFlags::MS_BIND, None)
        .unwrap();
    let mut state = StateDir::lock(root, "managed-run").unwrap();
    key::store_first(&mut state, &KeyFile::plain(&key).unwrap()).unwrap();
    facts.write(&state).unwrap();
    let (trust, key, init) = (TrustConfig::load(root).unwrap(), Arc::new(key), StoryInit::new(root));
    let transport = TlsTransport::factory(&trust.config, &client_config(&trust.root, root).unwrap()).unwrap();
    let identity = Identity::open(&state, &key, &facts.hostname, &facts.task_id, trust.root).unwrap();
    let installed = check_start_conditions(&StartFacts::read(root).unwrap(), Some(facts)).unwrap();
    let (status, clock) = (StatusFile::new(root), Arc::new(SystemClock));
    let shared = Arc::new(DaemonState::new(state, status, AgentStatus::default(), clock, Notifier::disabled()));
    let daemon = Daemon {
        shared: Arc::clone(&shared),
        key,
        identity,
        transport,
        runner: init.clone(),
        directory: init.clone(),
        root: root.clone(),
        root_file: trust.config.root_file,
        sampler: Sampler::new(root),
        seed: lucia_proto::test_support::soak::seed_or(1),
    };
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        tokio::select! {
            reason = Box::pin(run_loops_until_exit(&installed, daemon)) => panic!("{reason}"),
            _ = stopped => println!("--- agent\n{:?}", shared.status().refusals),
        }
    });
    init.ran.take()
}
