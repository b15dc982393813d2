//! Strangers, a local user and a stolen node try to keep owners and nodes away from the built controller.

use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use lucia_proto::calls::Endpoint;
use lucia_proto::test_support::soak::rounds;
use lucia_tests::programs::{CONTROLLER_NAME, Running, Site};
use lucia_tests::sim::{Dialer, Failure, SimNode};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::real_programs::{is_up, join_node, programs_dir};

const PAUSE: Duration = Duration::from_millis(100);

/// A running site with the default connection limits, which `luciactl` reaches as `localhost`.
struct Fixture {
    controller: Running,
    _worker: Running,
    target: Dialer,
    site: Site,
}

impl Fixture {
    async fn start(name: &str, allowed_network: &str) -> Self {
        let (_, open_files) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        let bin = programs_dir();
        assert!(open_files >= 4096, "this needs 4096 open files; raise the limit with ulimit -Hn");
        setrlimit(Resource::RLIMIT_NOFILE, open_files, open_files).unwrap();
        let site = Site::create(&bin, name, 128, "journal").unwrap();
        for file in ["controller.toml", "worker.toml"] {
            let text = fs::read_to_string(site.file(file)).unwrap();
            let text = text.split("[connections]").next().unwrap().replace("127.0.0.0/8", allowed_network);
            let name = format!("\"{CONTROLLER_NAME}\"");
            fs::write(site.file(file), text.replace(&name, &format!("{name}, \"localhost\""))).unwrap();
        }
        let (worker, controller) = site.up().await.unwrap();
        let target = Dialer::new(site.address, CONTROLLER_NAME, &site.root_pem().unwrap()).unwrap();
        Self { controller, _worker: worker, target, site }
    }

    fn dialer(&self, source: [u8; 4]) -> Dialer {
        self.target.from_source(Ipv4Addr::from(source).into())
    }

    fn start_controller(&mut self) {
        let settings = self.site.file("controller.toml");
        self.controller = self.site.start("lucia-controller", &["run", "--config", &settings]).unwrap();
    }

    async fn join(&self, source: [u8; 4], number: u32) -> SimNode {
        self.site.ctl(&["machines", "open", "--minutes", "5"]).unwrap();
        join_node(&self.site, &self.dialer(source), number).await
    }

    /// Runs `luciactl` over the network, from 127.0.0.1.
    fn run_as_owner(&self, args: &[&str]) -> Result<Vec<u8>, Failure> {
        let [config, passphrase] = ["ada/luciactl.toml", "ada/passphrase"].map(|file| self.site.file(file));
        let options = ["--config", &config, "--passphrase-file", &passphrase];
        Ok(self.site.run("luciactl", &[&options, args].concat())?.stdout)
    }

    async fn add_owner(&self) {
        fs::create_dir(self.site.file("ada")).unwrap();
        fs::write(self.site.file("ada/passphrase"), "as long as a passphrase should be\n").unwrap();
        fs::set_permissions(self.site.file("ada/passphrase"), fs::Permissions::from_mode(0o600)).unwrap();
        let url = format!("https://localhost:{}", self.site.address.port());
        let [root, worker] = ["worker/ca/root.pem", "worker.toml"].map(|file| self.site.file(file));
        let login = ["--json", "login", &url, "--root", &root, "--name", "ada", "--no-wait"];
        let login: Value = serde_json::from_slice(&self.run_as_owner(&login).unwrap()).unwrap();
        let [code, fingerprint] = ["verificationCode", "fingerprint"].map(|field| login[field].as_str().unwrap());
        let approve = ["owner", "approve", code, "--fingerprint", fingerprint, "--config", &worker];
        retry(|| self.site.run("lucia-enrollment-worker", &approve)).await;
        retry(|| self.run_as_owner(&["nodes"])).await;
    }
}

async fn retry<T>(mut attempt: impl FnMut() -> Result<T, Failure>) {
    for _ in 0..100 {
        if attempt().is_ok() {
            return;
        }
        sleep(PAUSE).await;
    }
    attempt().unwrap();
}

/// Keeps an idle connection open from each dialer, and reopens it after `pause` when it is closed. Returns once each has
/// connected.
async fn hold_connections(dialers: impl Iterator<Item = Dialer>, pause: Duration) -> JoinSet<()> {
    let (connecting, mut all_connected) = mpsc::channel::<()>(1);
    let mut tasks = JoinSet::new();
    for dialer in dialers {
        let mut connecting = Some(connecting.clone());
        tasks.spawn(async move {
            loop {
                if let Ok(mut stream) = dialer.dial().await {
                    drop(connecting.take());
                    let _ = stream.read(&mut [0]).await;
                }
                sleep(pause).await;
            }
        });
    }
    drop(connecting);
    all_connected.recv().await;
    tasks
}

/// Returns the controller's log since its restart.
async fn owner_and_machine_get_past_strangers(name: &str, allowed_network: &str) -> String {
    let mut fixture = Fixture::start(name, allowed_network).await;
    fixture.add_owner().await;
    for is_after_restart in [false, true] {
        if is_after_restart {
            fixture.controller.terminate();
            fixture.start_controller();
        }
        let strangers = (10..110).flat_map(|network| vec![fixture.dialer([127, network, 0, 1]); 20]);
        let _flood = hold_connections(strangers, 10 * PAUSE).await;
        assert!(!is_after_restart || is_up(&fixture.dialer([127, 0, 0, 2])).await);
        for _ in 0..rounds(5, 20) {
            fixture.run_as_owner(&["nodes"]).unwrap();
        }
        let number = 1 + u8::from(is_after_restart);
        fixture.join([127, 0, 0, 10 + number], number.into()).await;
    }
    fixture.controller.output()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strangers_in_allowed_networks_lock_no_one_out() {
    owner_and_machine_get_past_strangers("lockout-allowed", "127.0.0.0/8").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strangers_in_other_networks_are_dropped_and_logged() {
    let log = owner_and_machine_get_past_strangers("lockout-foreign", "127.0.0.0/24").await;
    assert!(log.contains("127.10.0.1 is not in allowed-networks"), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn luciactl_names_allowed_networks_when_it_is_dropped() {
    let mut fixture = Fixture::start("lockout-hint", "127.0.0.0/24").await;
    fixture.add_owner().await;
    fixture.controller.terminate();
    let settings = fixture.site.file("controller.toml");
    fs::write(&settings, fs::read_to_string(&settings).unwrap().replace("127.0.0.0/24", "127.9.0.0/24")).unwrap();
    fixture.start_controller();
    assert!(is_up(&fixture.dialer([127, 9, 0, 1])).await);
    assert!(fixture.target.connect().await.is_err(), "no handshake");
    let error = fixture.run_as_owner(&["nodes"]).unwrap_err().to_string();
    assert!(error.contains("allowed-networks"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn owners_address_is_known_after_a_restart() {
    let mut fixture = Fixture::start("lockout-restart", "127.0.0.0/8").await;
    fixture.add_owner().await;
    let state = fixture.site.dir.path().join("controller");
    retry(|| Ok(lucia_tests::database::rows(&state, "addresses")?.pop_first().ok_or("no address is stored")?)).await;
    fixture.controller.terminate();
    let settings = fixture.site.file("controller.toml");
    let one_stranger = "[connections]\nmax = 64\nreserved = 63\n";
    fs::write(&settings, fs::read_to_string(&settings).unwrap() + one_stranger).unwrap();
    fixture.start_controller();
    assert!(is_up(&fixture.dialer([127, 9, 0, 1])).await);
    let mut connections = Vec::new();
    for _ in 0..4 {
        connections.push(fixture.target.connect().await.unwrap());
    }
    assert!(connections.iter().all(|connection| !connection.is_closed()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn local_users_connections_do_not_cut_off_the_agent() {
    let fixture = Fixture::start("lockout-local", "127.0.0.0/8").await;
    let mut node = fixture.join([127, 1, 0, 1], 1).await;
    let _user = hold_connections(vec![fixture.dialer([127, 1, 0, 1]); 64].into_iter(), Duration::ZERO).await;
    sleep(15 * PAUSE).await;
    node.reconnect().await.unwrap();
    assert_eq!(node.heartbeat().await.unwrap().status, 200);
}

const BODY: usize = 64 * 1024;

fn request_head(path: &str) -> String {
    format!("POST {path} HTTP/1.1\r\nHost: c\r\nContent-Type: application/json\r\nContent-Length: {BODY}\r\n\r\n")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stolen_node_cannot_take_the_body_budget() {
    let fixture = Fixture::start("lockout-budget", "127.0.0.0/8").await;
    let mut stolen = fixture.join([127, 2, 0, 1], 1).await;
    let mut honest = fixture.join([127, 1, 0, 1], 2).await;
    for host in 2..=4 {
        stolen = stolen.moved_to(&fixture.dialer([127, 2, 0, host])).await.unwrap();
        assert_eq!(stolen.heartbeat().await.unwrap().status, 200);
    }
    for bytes_sent in [0, BODY - 1] {
        let request = request_head(&Endpoint::Heartbeat.path_for(&stolen.id)) + &" ".repeat(bytes_sent);
        let mut uploads = Vec::new();
        // Its four known addresses, 24 others, and a local user on the honest node.
        let sources = (1..=28).map(|host| ([127, 2, 0, host], if host <= 4 { 32 } else { 16 }));
        for (source, count) in sources.chain((bytes_sent > 0).then_some(([127, 1, 0, 1], 40))) {
            for _ in 0..count {
                let mut stream = fixture.dialer(source).connect_tls().await.unwrap();
                let _ = stream.write_all(request.as_bytes()).await;
                let _ = stream.flush().await;
                uploads.push(stream);
            }
        }
        // 400 means that the body was read, since it is no valid call.
        let body = "a".repeat(BODY - 2);
        for connection in ["authenticated", "new"] {
            let answer = honest.send(Endpoint::Heartbeat, Some(&body), None).await.unwrap();
            assert_eq!(answer.status, 400, "{connection} connection, {bytes_sent} bytes sent");
            honest.reconnect().await.unwrap();
        }
        honest.forget_challenge();
        assert_eq!(honest.heartbeat().await.unwrap().status, 200);
        let mut operator = UnixStream::connect(fixture.site.file("controller.sock")).await.unwrap();
        operator.write_all(format!("{}\"{body}\"", request_head("/api/host/orders")).as_bytes()).await.unwrap();
        let mut status = [0; 12];
        operator.read_exact(&mut status).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 400", "{bytes_sent} bytes sent");
    }
}
