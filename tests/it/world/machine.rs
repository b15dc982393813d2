//! One machine: first the installer, then the installed system, each with the real agent on its own root.

mod join;
mod new_key;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use lucia_agent::client::Client;
use lucia_agent::client::clock::ServerClock;
use lucia_agent::client::config::TrustConfig;
use lucia_agent::client::retry;
use lucia_agent::ending::Ending;
use lucia_agent::host::boot::{BootId, boot_id};
use lucia_agent::host::error_chain;
use lucia_agent::host::root::{AGENT_BINARY, Root};
use lucia_agent::host::state::StateDir;
use lucia_agent::host::status::{AgentStatus, CallRefusal, StatusFile};
use lucia_agent::host::target::InstallTarget;
use lucia_agent::identity::key_file::KeyFile;
use lucia_agent::identity::system_marker::is_installed_system;
use lucia_agent::identity::{Identity, key};
use lucia_agent::install::discover::announce_machine;
use lucia_agent::install::stage::{StageInputs, grant_for_boot, install_policy, stage_and_report};
use lucia_agent::install::wait::wait_for_grant;
use lucia_agent::install::{Installation, fetch_machine_state, guard};
use lucia_agent::inventory;
use lucia_agent::managed::removal::EndingRun;
use lucia_agent::managed::shared::DaemonState;
use lucia_agent::managed::{self, Daemon};
use lucia_agent::startup::{self, StartFacts};
use lucia_agent::usage::Sampler;
use lucia_daemon::backoff::Backoff;
use lucia_daemon::notify::Notifier;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::Clock;
use lucia_proto::node::inventory::HardwareInventory;
use lucia_proto::node::removal::Withdrawal;
use lucia_proto::pki::key::{Fingerprint, PrivateKey};
use lucia_proto::test_support::TestNode;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::programs::StoryInit;
use super::{Program, StoryClock, Wire, World};

/// The agent's `RestartSec=`, and the retry interval of the installer's script.
const RESTART_DELAY: Duration = Duration::from_secs(5);
/// The timeout for one installer command.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(7200);

pub(crate) struct Machine {
    world: World,
    number: u8,
    hostname: String,
    /// The node that it replaces.
    replaces: Option<NodeId>,
    clock: Arc<StoryClock>,
    installer: Root,
    installed: Root,
    boots: u32,
    /// Whether the installed system has replaced the installer's key.
    rekeyed: bool,
    /// By the content of the key file. Stories ask in every simulated second, and deriving a public key is slow.
    fingerprints: RefCell<BTreeMap<Vec<u8>, Fingerprint>>,
    /// The part of its address that changes when it moves.
    place: u8,
    daemon: Option<Running>,
    pub(crate) init: StoryInit,
    /// The reason for each exit of the agent.
    pub(crate) exits: Vec<String>,
}

struct Running {
    shared: Arc<DaemonState>,
    run: Pin<Box<dyn Future<Output = String>>>,
}

/// The context of each installer command, as `cli::installer` opens it.
struct Session {
    boot: BootId,
    inventory: HardwareInventory,
    trust: TrustConfig,
    state: StateDir,
    key: Arc<PrivateKey>,
    client: Client<Wire>,
}

/// An installer command's error message.
type Failed = String;

impl Machine {
    /// Creates an unknown machine that generates its own key.
    pub(crate) fn new(world: &World, number: u8) -> Self {
        let home = world.path(&format!("machine-{number}"));
        let (installer, installed) = (home.join("installer"), home.join("disk"));
        for root in [&installer, &installed] {
            copy(&fixture(), root);
        }
        let put = |path: &str, text: &str| put(&installer, path, text.as_bytes());
        put(
            "etc/lucia/agent.toml",
            "controller-url = \"https://controller.test:8443\"\ncontroller-name = \"controller.test\"\n",
        );
        put("etc/lucia/root.pem", &world.ca().root_pem());
        put("proc/self/exe", "the agent");
        let mut machine = Self {
            world: world.clone(),
            number,
            hostname: format!("n{number}"),
            replaces: None,
            clock: world.clock(),
            installer: Root::at(&installer),
            installed: Root::at(&installed),
            boots: 0,
            rekeyed: false,
            fingerprints: RefCell::default(),
            place: 0,
            daemon: None,
            init: StoryInit::new(&Root::at(&installed)),
            exits: Vec::new(),
        };
        machine.boot(&installer);
        machine
    }

    /// Creates a machine with the key of `TestNode::new(number)`.
    pub(crate) fn with_test_key(world: &World, number: u8) -> Self {
        let machine = Self::new(world, number);
        let mut state = StateDir::lock(&machine.installer, "story").unwrap();
        key::store_first(&mut state, &KeyFile::plain(&TestNode::new(number).key).unwrap()).unwrap();
        machine
    }

    /// Approves it under a name other than its own.
    pub(crate) fn with_hostname(mut self, hostname: &str) -> Self {
        hostname.clone_into(&mut self.hostname);
        self
    }

    /// Approves it as the replacement of this node, whose name it takes.
    pub(crate) fn replacing(mut self, old: &NodeId) -> Self {
        self.replaces = Some(old.clone());
        self
    }

    pub(crate) fn hostname(&self) -> &str {
        &self.hostname
    }

    pub(crate) fn clock(&self) -> &StoryClock {
        &self.clock
    }

    pub(crate) fn address(&self) -> IpAddr {
        IpAddr::from([10, 0, self.place, self.number])
    }

    /// Returns the installer's key, generating it if needed. After `rekey`, returns the installed system's.
    pub(crate) fn key(&self) -> PrivateKey {
        if let Some(running) = &self.daemon
            && self.rekeyed
        {
            return key::load(&running.shared.state).unwrap();
        }
        self.world.deaths().run_untracked(|| {
            let mut state = StateDir::lock(self.identity_root(), "story").unwrap();
            key::load_or_generate(&mut state, lucia_proto::node::agent::KeyStorage::File).unwrap()
        })
    }

    /// The root that holds its identity.
    const fn identity_root(&self) -> &Root {
        if self.rekeyed { &self.installed } else { &self.installer }
    }

    pub(crate) fn fingerprint(&self) -> Fingerprint {
        let derive = || self.key().public().fingerprint();
        let Ok(file) = fs::read(self.identity_root().state().join("node.key")) else { return derive() };
        *self.fingerprints.borrow_mut().entry(file).or_insert_with(derive)
    }

    pub(crate) fn id(&self) -> NodeId {
        self.fingerprint().node_id()
    }

    fn boot(&mut self, root: &Path) {
        self.boots += 1;
        let id = format!("{:08x}-0000-4000-8000-{:012x}", self.boots, self.number);
        put(root, "proc/sys/kernel/random/boot_id", format!("{id}\n").as_bytes());
    }

    fn wire(&self) -> Wire {
        Wire::new(&self.world, &self.id(), self.address())
    }

    fn seed(&self) -> u64 {
        self.world.seed().wrapping_mul(1009).wrapping_add(u64::from(self.number))
    }

    /// Runs the installer to completion, retrying each command while an operator approves.
    pub(crate) async fn install(&mut self) {
        let fingerprint = self.fingerprint();
        let world = self.world.clone();
        tokio::select! {
            () = world.keep_approving(fingerprint, &self.hostname, self.replaces.as_ref()) => unreachable!("an operator never ends"),
            () = self.installer_script() => {}
        }
        let disk = self.installed.path().to_owned();
        self.link_program();
        self.boot(&disk);
    }

    /// Runs discover, wait-install, installation-guard and stage-managed, retrying each until it succeeds.
    async fn installer_script(&self) {
        self.until_done(async || self.discover().await).await;
        let approved = async || {
            let waited = self.wait_install().await;
            if waited.is_err() {
                // This is what the console advises when the approval times out.
                self.discover().await?;
            }
            waited
        };
        self.until_done(approved).await;
        self.until_done(async || self.guard().await).await;
        self.until_done(async || self.stage().await).await;
    }

    /// Retries a command until it succeeds. Being killed counts as a failure.
    async fn until_done(&self, verb: impl AsyncFn() -> Result<(), Failed>) {
        let begun = Instant::now();
        loop {
            self.world.0.deaths.revive(Program::Agent);
            let died = self.world.0.agent_dies.notified();
            let why = tokio::select! {
                biased;
                () = died => "killed".to_owned(),
                // Some commands retry by themselves, and would do so forever.
                done = timeout(INSTALL_TIMEOUT, verb()) => match done.unwrap_or_else(|_| Err("it goes on".to_owned())) {
                    Ok(()) => return,
                    Err(why) => why,
                },
            };
            assert!(begun.elapsed() < INSTALL_TIMEOUT, "not done in two hours: {why}");
            sleep(RESTART_DELAY).await;
        }
    }

    fn session(&self) -> Result<Session, Failed> {
        let root = self.identity_root();
        let trust = TrustConfig::load(root).map_err(|error| error_chain(&*error))?;
        let mut state = StateDir::lock(root, "installer").map_err(|error| error_chain(&error))?;
        let key = Arc::new(
            key::load_or_generate(&mut state, lucia_proto::node::agent::KeyStorage::File)
                .map_err(|error| error_chain(&error))?,
        );
        let client = self.client(&key);
        Ok(Session {
            boot: boot_id(root).unwrap(),
            inventory: inventory::gather(root).unwrap(),
            trust,
            state,
            key,
            client,
        })
    }

    async fn discover(&self) -> Result<(), Failed> {
        let mut session = self.session()?;
        let mut backoff = Backoff::new(self.seed());
        loop {
            let running = is_installed_system(&session.state).map_err(|error| error_chain(&error))?;
            match announce_machine(&mut session.client, &session.inventory, running).await {
                Ok(found) => {
                    assert_eq!(found.node_id, session.key.public().fingerprint().node_id());
                    return Ok(());
                }
                Err(error) => sleep(backoff.next_delay(retry::policy_for_error(&error), error.retry_after())).await,
            }
        }
    }

    async fn wait_install(&self) -> Result<(), Failed> {
        let Session { boot, state, mut client, .. } = self.session()?;
        let mut backoff = Backoff::new(self.seed() + 1);
        wait_for_grant(&mut client, &state, &boot, &mut backoff, |_| {})
            .await
            .map(drop)
            .map_err(|error| error_chain(&error))
    }

    pub(crate) async fn guard(&self) -> Result<(), Failed> {
        let Session { boot, state, inventory, mut client, .. } = self.session()?;
        let installation = Installation::read(&state).map_err(|error| error_chain(&error))?;
        let machine_state = fetch_machine_state(&mut client).await.map_err(|error| error_chain(&error))?;
        let now = client.server_now().expect("the controller's time");
        let running = is_installed_system(&state).map_err(|error| error_chain(&error))?;
        guard::check_may_erase(running, installation.as_ref(), &boot, &inventory, &machine_state, now)
            .map(drop)
            .map_err(|error| error_chain(&error))
    }

    pub(crate) async fn stage(&self) -> Result<(), Failed> {
        let Session { boot, state, trust, key, mut client, .. } = self.session()?;
        let target = InstallTarget::open(self.installed.path()).map_err(|error| error_chain(&error))?;
        let grant = grant_for_boot(&state, &boot).map_err(|error| error_chain(&error))?;
        install_policy(&target, None).map_err(|error| error_chain(&error))?;
        let staged =
            StageInputs { trust: &trust, key: &KeyFile::plain(&key).unwrap(), boot: &boot, program: b"the agent" };
        stage_and_report(&mut client, &target, &grant, staged).await.map(drop).map_err(|error| error_chain(&error))
    }

    pub(crate) fn client(&self, key: &Arc<PrivateKey>) -> Client<Wire> {
        let clock: Arc<dyn Clock> = Arc::<StoryClock>::clone(&self.clock);
        let wire = Wire::new(&self.world, &key.public().fingerprint().node_id(), self.address());
        Client::new(wire, Arc::clone(key), clock, Arc::new(ServerClock::new()))
    }

    /// `managed-run`, as `cli::managed` starts it.
    fn start(&self) -> Result<Running, Failed> {
        let root = &self.installed;
        let text = |error: &dyn std::error::Error| error_chain(error);
        if let Some(ending) = Ending::find_at(root) {
            return self.resume(ending);
        }
        let facts = StartFacts::read(root).map_err(|error| text(&*error))?;
        let left = startup::read_installed_facts(root).map_err(|error| text(&*error))?;
        let installed = startup::check_start_conditions(&facts, left).map_err(|error| text(&error))?;
        let state = StateDir::lock(root, "managed-run").map_err(|error| text(&error))?;
        let trust = TrustConfig::load(root).map_err(|error| text(&*error))?;
        let key = Arc::new(key::load(&state).map_err(|error| text(&error))?);
        let orders = installed.facts().clone();
        let identity = Identity::open(&state, &key, &orders.hostname, &orders.task_id, trust.root);
        let identity = identity.map_err(|error| text(&*error))?;
        let shared = self.daemon_state(state);
        let (world, id, from) = (self.world.clone(), orders.node_id, self.address());
        let daemon = Daemon {
            shared: Arc::clone(&shared),
            key,
            identity,
            transport: move || Wire::new(&world, &id, from),
            runner: self.init.clone(),
            directory: self.init.clone(),
            root: root.clone(),
            root_file: trust.config.root_file,
            sampler: Sampler::new(root),
            seed: self.seed(),
        };
        Ok(Running {
            shared,
            run: Box::pin(async move { managed::run_loops_until_exit(&installed, daemon).await.to_string() }),
        })
    }

    /// `managed-run` on a machine whose identity has ended.
    fn resume(&self, ending: Ending) -> Result<Running, Failed> {
        let (root, runner, seed) = (self.installed.clone(), self.init.clone(), self.seed());
        let state = StateDir::lock(&root, "managed-run").map_err(|error| error_chain(&error))?;
        let (transport, fleet) = (self.former_wire(), self.world.ca().root().sha256());
        let shared = self.daemon_state(state);
        let own = Arc::clone(&shared);
        let run = async move {
            let run = EndingRun { shared: &own, root: &root, runner: &runner, transport, fleet, key: None, seed };
            run.finish(ending).await.to_string()
        };
        Ok(Running { shared, run: Box::pin(run) })
    }

    fn daemon_state(&self, state: StateDir) -> Arc<DaemonState> {
        let (file, clock): (_, Arc<dyn Clock>) =
            (StatusFile::new(&self.installed), Arc::<StoryClock>::clone(&self.clock));
        Arc::new(DaemonState::new(state, file, AgentStatus::default(), clock, Notifier::disabled()))
    }

    /// Like [`Self::wire`], but generates no key if a wipe has destroyed it.
    fn former_wire(&self) -> Wire {
        let stored = self.file("leaving.json").and_then(|bytes| {
            let record: serde_json::Value = serde_json::from_slice(&bytes).ok()?;
            let withdrawal: Withdrawal = serde_json::from_value(record.get("withdrawal")?.clone()).ok()?;
            Some(withdrawal.key.0.fingerprint())
        });
        let present = || Some(KeyFile::parse(&self.file("node.key")?).ok()?.public().fingerprint());
        // Without either, nothing is sent.
        let id = stored.or_else(present).map_or_else(|| TestNode::new(self.number).node_id, |key| key.node_id());
        Wire::new(&self.world, &id, self.address())
    }

    /// Returns why the identity has ended here. After a wipe that is reported, it is `None` again.
    pub(crate) fn ending(&self) -> Option<Ending> {
        Ending::find_at(&self.installed)
    }

    /// Runs the installed system for `span`, restarting an agent that exits or crashes, as systemd does.
    pub(crate) async fn run(&mut self, span: Duration) {
        let end = Instant::now() + span;
        let world = self.world.clone();
        while Instant::now() < end {
            if self.daemon.is_none() {
                self.world.0.deaths.revive(Program::Agent);
            }
            match &mut self.daemon {
                Some(running) => {
                    let ended = tokio::select! {
                        biased;
                        () = sleep_until(end) => return,
                        () = world.0.agent_dies.notified() => "killed".to_owned(),
                        why = running.run.as_mut() => why,
                    };
                    self.exits.push(ended);
                    self.daemon = None;
                    sleep(RESTART_DELAY).await;
                }
                None => match self.start() {
                    Ok(running) => self.daemon = Some(running),
                    Err(why) => {
                        self.exits.push(why);
                        sleep(RESTART_DELAY).await;
                    }
                },
            }
        }
    }

    /// Runs until `done`, for `limit` at most.
    pub(crate) async fn run_until(&mut self, limit: Duration, done: impl Fn(&Self) -> bool) {
        let end = Instant::now() + limit;
        while !done(self) {
            let worker = self.world.worker_error();
            assert!(
                Instant::now() < end,
                "not within {limit:?}: {:?}\nends: {:?}\nworker: {worker:?}",
                self.status(),
                self.exits
            );
            self.run(Duration::from_secs(1)).await;
        }
    }

    /// Takes the machine all the way to Managed.
    pub(crate) async fn join(&mut self) {
        self.install().await;
        let id = self.id();
        let world = self.world.clone();
        let managed = |_: &Self| world.phase(&id) == Some(lucia_proto::node::phase::MachinePhase::Managed);
        self.run_until(Duration::from_secs(3600), managed).await;
    }

    /// Kills the agent. It stays down until the next run.
    pub(crate) fn kill(&mut self) {
        self.daemon = None;
    }

    /// Power cycles the machine. It comes back at another address if `place` changed.
    pub(crate) fn reboot(&mut self, place: u8) {
        self.kill();
        self.init.kill_jobs();
        self.place = place;
        let disk = self.installed.path().to_owned();
        self.boot(&disk);
    }

    /// Another machine with a copy of this one's disk.
    pub(crate) fn copied(&self, number: u8) -> Self {
        let home = self.world.path(&format!("machine-{number}"));
        let (installer, installed) = (home.join("installer"), home.join("disk"));
        for (from, to) in [(&self.installer, &installer), (&self.installed, &installed)] {
            copy(from.path(), to);
            let state = Root::at(to).state();
            // A server that ran `join` has no state in the installer.
            if state.exists() {
                fs::set_permissions(state, fs::Permissions::from_mode(0o700)).unwrap();
            }
        }
        let mut machine = Self {
            world: self.world.clone(),
            number,
            hostname: self.hostname.clone(),
            replaces: None,
            clock: self.world.clock(),
            installer: Root::at(&installer),
            installed: Root::at(&installed),
            boots: self.boots,
            rekeyed: self.rekeyed,
            fingerprints: RefCell::default(),
            place: 0,
            daemon: None,
            init: StoryInit::new(&Root::at(&installed)),
            exits: Vec::new(),
        };
        machine.link_program();
        machine.boot(&installed);
        machine
    }

    /// Makes the running program, and PID 1's view of it, match the installed one.
    fn link_program(&self) {
        for link in [&self.installed.running_binary(), &self.installed.agent_binary_of_pid_1()] {
            fs::create_dir_all(link.parent().unwrap()).unwrap();
            let _ = fs::remove_file(link);
            fs::hard_link(self.installed.join(AGENT_BINARY), link).unwrap();
        }
    }

    pub(crate) fn status(&self) -> AgentStatus {
        self.daemon.as_ref().map(|running| running.shared.status()).unwrap_or_default()
    }

    /// What `why` says of this call, if it was refused.
    pub(crate) fn refusal(&self, call: &str) -> Option<CallRefusal> {
        self.status().refusals.into_iter().find(|refusal| refusal.call == call)
    }

    /// A file of the installed agent.
    pub(crate) fn file(&self, name: &str) -> Option<Vec<u8>> {
        fs::read(self.installed.state().join(name)).ok()
    }

    /// Returns the installed agent's files, except its lease, starts, status and reserve.
    pub(crate) fn files(&self) -> Vec<(String, Vec<u8>)> {
        let entries = fs::read_dir(self.installed.state()).unwrap().map(|entry| entry.unwrap());
        let mut files: Vec<_> = entries
            .filter(|entry| entry.file_name() != "jobs")
            .map(|entry| (entry.file_name().into_string().unwrap(), fs::read(entry.path()).unwrap()))
            .filter(|(name, _)| !matches!(name.as_str(), ".lease" | "starts.json" | "status.json"))
            .filter(|(name, _)| !name.ends_with(".spare.pending"))
            .collect();
        files.sort();
        files
    }

    pub(crate) fn certificate_pem(&self) -> String {
        String::from_utf8(self.file("certificate.pem").expect("a certificate")).unwrap()
    }

    /// The installed system.
    pub(crate) const fn root(&self) -> &Root {
        &self.installed
    }

    /// The directory of the installed agent.
    pub(crate) fn state_dir(&self) -> PathBuf {
        self.installed.state()
    }

    /// Opens a connection from this machine that no agent uses.
    pub(crate) fn connection(&self) -> Wire {
        self.wire()
    }
}

pub(crate) fn fixture() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../agent/tests/fixtures/firecracker-guest")
}

pub(crate) fn put(root: &Path, path: &str, bytes: &[u8]) {
    let path = root.join(path);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, bytes).unwrap();
}

pub(crate) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    fs::set_permissions(to, fs::Permissions::from_mode(0o755)).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        let kind = entry.file_type().unwrap();
        if kind.is_symlink() {
            std::os::unix::fs::symlink(fs::read_link(source).unwrap(), target).unwrap();
        } else if kind.is_dir() {
            copy(&source, &target);
        } else {
            fs::copy(source, target).unwrap();
        }
    }
}
