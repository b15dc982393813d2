//! The agent's own client and identity over TLS, against a lying controller that has the endpoint's key.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use lucia_agent::client::clock::ServerClock;
use lucia_agent::client::config::Config;
use lucia_agent::client::tls::{TlsTransport, client_config};
use lucia_agent::client::{CallError, Client};
use lucia_agent::host::root::Root;
use lucia_agent::host::state::StateDir;
use lucia_agent::identity::enroll::{self, EnrollOutcome};
use lucia_agent::identity::key_file::KeyFile;
use lucia_agent::identity::{Identity, key};
use lucia_proto::base::time::{Clock, UnixTime};
use lucia_proto::calls::Endpoint;
use lucia_proto::node::heartbeat::HeartbeatReply;
use lucia_proto::pki::chain;
use lucia_tests::hostile_controller::{ForgeryMaterial, ReplyAction, Trick, enrollment_tricks, serve, tricks};
use lucia_tests::programs::Scratch;

use super::Stack;
use super::certificates::{now, stolen_ca, test_node};

#[derive(Debug)]
struct RealClock(tokio::time::Instant);

impl Clock for RealClock {
    fn now(&self) -> UnixTime {
        now()
    }

    fn since_boot(&self) -> Duration {
        Duration::from_secs(3600) + self.0.elapsed()
    }
}

/// The installed agent's parts without its loops, so that days of activity can run at once.
struct AgentParts {
    _scratch: Scratch,
    root: Root,
    state: StateDir,
    identity: Identity,
    client: Client<TlsTransport>,
}

impl AgentParts {
    fn new(stack: &Stack, port: u16) -> Self {
        let scratch = Scratch::new("hostile-agent").unwrap();
        let root = Root::at(scratch.path());
        std::fs::create_dir_all(root.state()).unwrap();
        std::os::unix::fs::chown(root.state(), None, None).unwrap();
        mode(&root.state(), 0o700);
        let mut state = StateDir::lock(&root, "story").unwrap();
        let node = &stack.nodes[0];
        key::store_first(&mut state, &KeyFile::plain(&node.key).unwrap()).unwrap();
        let key = Arc::new(key::load(&state).unwrap());
        let fleet = chain::Root::from_pem(&stack.site.root_pem().unwrap()).unwrap();
        let identity = Identity::open(&state, &key, &node.hostname, &stack.task, fleet.clone()).unwrap();
        let text = format!("controller-url = \"https://127.0.0.1:{port}\"\ncontroller-name = \"controller.test\"\n");
        let config = Config::parse(&text, Path::new("agent.toml")).unwrap();
        let transport = TlsTransport::new(&config, &client_config(&fleet, &root).unwrap()).unwrap();
        let clock = Arc::new(RealClock(tokio::time::Instant::now()));
        let client = Client::new(transport, key, clock, Arc::new(ServerClock::new()));
        Self { _scratch: scratch, root, state, identity, client }
    }

    /// Makes one attempt to get a certificate.
    async fn request_certificate(&mut self) -> Result<EnrollOutcome, enroll::EnrollError> {
        enroll::request_certificate(&mut self.client, &mut self.identity, &self.state).await
    }

    /// Sends one heartbeat, and parses the reply as the agent does.
    async fn beat(&mut self, stack: &Stack) -> Result<HeartbeatReply, CallError> {
        let report = stack.nodes[0].report().unwrap();
        let certificate = self.identity.certificate().unwrap().pem.clone();
        self.client.call(Endpoint::Heartbeat, &report, Some(&certificate)).await?.parse_json()
    }

    fn files(&self) -> Vec<(String, Vec<u8>)> {
        let entries = std::fs::read_dir(self.root.state()).unwrap().map(|entry| entry.unwrap());
        let mut files: Vec<_> = entries
            .map(|entry| (entry.file_name().into_string().unwrap(), std::fs::read(entry.path()).unwrap()))
            .filter(|(name, _)| name != ".lease")
            .collect();
        files.sort();
        files
    }
}

fn mode(path: &Path, mode: u32) {
    use std::os::unix::fs::PermissionsExt as _;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
}

#[tokio::test]
async fn agent_client_accepts_nothing_from_a_lying_controller() {
    let stack = Stack::up("stack-hostile").await;
    let read = |name: &str| std::fs::read_to_string(stack.site.dir.path().join("controller/tls").join(name)).unwrap();
    let hostile = serve(&read("endpoint.pem"), &read("endpoint.key"), stack.target.clone()).await.unwrap();
    let mut agent = AgentParts::new(&stack, hostile.address.port());
    for _ in 0..100 {
        if agent.request_certificate().await.unwrap() == EnrollOutcome::Accepted {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(agent.beat(&stack).await.unwrap().accepted);
    let before = agent.files();
    let ca = stolen_ca(&stack.site.dir.path().join("worker"));
    let node = test_node(&stack.nodes[0], &stack.task);
    let loot = ForgeryMaterial { ca: &ca, node: &node, now: now() };
    let mut played = 0;
    for trick in tricks(&loot).into_iter().chain(enrollment_tricks(&loot)) {
        let name = trick.name.clone();
        // This takes 15 s each time, so the story without sockets covers it.
        if name == "withheld" {
            continue;
        }
        hostile.set_trick(Some(trick), now());
        let (enrollment, beat) = (agent.request_certificate().await, agent.beat(&stack).await);
        assert!(hostile.calls() > 0, "{name}");
        assert_eq!(agent.files(), before, "{name}: {enrollment:?} {beat:?}");
        hostile.set_trick(None, now());
        let mut heard = agent.beat(&stack).await;
        // Retry: a made-up challenge is refused once more before a real one arrives, and a fast machine exceeds ten
        // proofs a second.
        for _ in 0..40 {
            if heard.is_err() {
                tokio::time::sleep(Duration::from_millis(150)).await;
                heard = agent.beat(&stack).await;
            }
        }
        assert!(heard.as_ref().is_ok_and(|reply| reply.accepted), "{name}: not heard again: {heard:?}");
        played += 1;
    }
    assert!(played > 200, "{played} tricks");
    // After all the tricks, the agent has only what the worker issued.
    hostile.set_trick(Some(Trick::new("honest", |moment| ReplyAction::Respond(moment.honest))), now());
    let mut enrollment = agent.request_certificate().await;
    for _ in 0..40 {
        if enrollment.is_err() {
            tokio::time::sleep(Duration::from_millis(150)).await;
            enrollment = agent.request_certificate().await;
        }
    }
    assert_eq!(enrollment.unwrap(), EnrollOutcome::Accepted);
    assert_eq!(agent.files(), before);
}
