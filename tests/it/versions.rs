//! A site that the baseline made is upgraded in place: the built programs, over TLS, in real time.
//! `qualification/before.sh` builds those of the baseline.
//!
//! | phase | controller, worker | agent, the owner's luciactl |
//! |---|---|---|
//! | 1 | baseline | baseline |
//! | 2 | this version | baseline |
//! | 3 | this version | this version |
//!
//! Then both versions of the site find state of a later format, as they would after a downgrade.
//!
//! Commands have the baseline's spellings, which both versions accept.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use lucia_agent::host::root::Root;
use lucia_agent::host::state::{StateDir, StateFile};
use lucia_agent::identity::installed::InstalledFacts;
use lucia_agent::identity::key;
use lucia_agent::identity::key_file::KeyFile;
use lucia_proto::base::ids::TaskId;
use lucia_proto::base::names::Hostname;
use lucia_proto::node::results::{JobEnd, JobResult, JobSummary};
use lucia_proto::pki::key::PrivateKey;
use lucia_proto::test_support::TestNode;
use lucia_tests::jail::{self, Jail};
use lucia_tests::programs::{CONTROLLER_NAME, Running, Site, run};
use lucia_tests::sim::{Dialer, SimNode};
use serde_json::Value;

use crate::second::{built_programs_dir, skip};

/// Kills a move at its 30th message to PostgreSQL. A whole move in either direction sends more.
const KILL_DURING_MOVE: &str = "--inject=sendto:signal=KILL:when=30";
/// A key installed before the fleet's owners ordered one.
const OLD_KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMD\n";
const KEYS: &str = "etc/ssh/lucia-authorized-keys";

/// Polls for a value. An agent gets the worker time with its second heartbeat, 30 s after its first.
fn until<T>(condition: impl Fn() -> Option<T>) -> Option<T> {
    (0..3).find_map(|_| lucia_tests::hostile_controller::until(&condition))
}

fn origin(site: &Site) -> String {
    format!("https://localhost:{}", site.address.port())
}

fn ssh_key(number: u8) -> String {
    use lucia_tests::sim::base64;
    let mut blob = b"\0\0\0\x0bssh-ed25519\0\0\0\x20".to_vec();
    blob.extend([100 + number; 32]);
    format!("ssh-ed25519 {}", base64(&blob))
}

/// A fleet with one owner and one node, whose programs change.
struct MixedFleet {
    site: Site,
    jail: Jail,
    owner: PathBuf,
}

/// The programs of one phase, running.
struct Phase<'a> {
    story: &'a MixedFleet,
    luciactl: PathBuf,
    controller: Running,
    worker: Running,
}

/// Returns the programs of the baseline and of this version, unless this machine cannot run them.
fn program_dirs() -> Option<(PathBuf, PathBuf)> {
    let built = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/before");
    let (before, ours) = (built.join("debug"), built_programs_dir());
    if ours.is_none() {
        skip("versions", "no built programs beside this test; `make test` builds them first");
    } else if let Some(why) = jail::unavailable_reason() {
        skip("versions", why);
    } else if let Ok(why) = fs::read_to_string(built.join("absent")) {
        eprintln!("there are no programs of the baseline to run: {why}");
    } else if !before.join("lucia-controller").is_file() {
        skip("versions", "the programs of the baseline are not built; `qualification/before.sh` does it");
    } else {
        return Some((before, ours?));
    }
    None
}

impl MixedFleet {
    fn create(before: &Path, name: &str) -> Self {
        let site = Site::create(before, name, 64, "owner").unwrap();
        for (file, first) in
            [("controller.toml", format!("page-origin = {:?}\n", origin(&site))), ("worker.toml", String::new())]
        {
            let text = first + &fs::read_to_string(site.file(file)).unwrap();
            let name = format!("\"{CONTROLLER_NAME}\"");
            fs::write(site.file(file), text.replacen(&name, &format!("{name}, \"localhost\""), 1)).unwrap();
        }
        let owner = site.dir.path().join("owner");
        fs::create_dir(&owner).unwrap();
        fs::set_permissions(&owner, fs::Permissions::from_mode(0o700)).unwrap();
        let jail = Jail::create(&site.dir.path().join("machine"), &before.join("lucia-node-agent")).unwrap();
        Self { site, jail, owner }
    }

    /// Leaves what the baseline's installer does.
    fn install_node(&self, node_key: &PrivateKey, task_id: TaskId, hostname: &Hostname) {
        let put = |name: &str, text: &str| self.jail.put(name, text.as_bytes()).unwrap();
        let port = self.site.address.port();
        put(
            "etc/lucia/agent.toml",
            &format!("controller-url = \"https://127.0.0.1:{port}\"\ncontroller-name = \"{CONTROLLER_NAME}\"\n"),
        );
        put("etc/lucia/root.pem", &self.site.root_pem().unwrap());
        put("etc/hostname", &format!("{hostname}\n"));
        put("etc/machine-id", "0123456789abcdef0123456789abcdef\n");
        let mut state = StateDir::lock(&Root::at(self.jail.root()), "story").unwrap();
        key::store_first(&mut state, &KeyFile::plain(node_key).unwrap()).unwrap();
        // The baseline creates this file with the first roster.
        state.remove(StateFile::Orders).unwrap();
        let facts = InstalledFacts {
            schema_version: None,
            joined: None,
            node_id: node_key.public().fingerprint().node_id(),
            task_id,
            hostname: hostname.clone(),
            install_boot_id: Some("00000001-0000-4000-8000-000000000001".parse().unwrap()),
            machine_id: "0123456789abcdef0123456789abcdef".parse().unwrap(),
        };
        facts.write(&state).unwrap();
    }

    fn path(&self, name: &str) -> PathBuf {
        self.site.dir.path().join(name)
    }

    /// Starts the site from the programs in `site_bin`. The node and the owner run those in `client_bin`.
    async fn phase(&mut self, site_bin: &Path, client_bin: &Path) -> Phase<'_> {
        self.site.bin = site_bin.to_owned();
        self.jail.program = client_bin.join("lucia-node-agent");
        let (worker, controller) = self.site.up().await.unwrap();
        Phase { story: self, luciactl: client_bin.join("luciactl"), controller, worker }
    }

    fn move_to_postgres_and_back(&self) {
        let Ok(server) = lucia_tests::postgres::PostgresServer::create() else {
            return skip("versions-postgres", "PostgreSQL is not installed");
        };
        let settings = fs::read_to_string(self.path("controller.toml")).unwrap();
        fs::write(self.path("shared.toml"), format!("{settings}[store]\nurl = {:?}\n", server.url())).unwrap();
        let run = |settings: &str, args: &[&str]| {
            self.site
                .run("lucia-controller", &[args, &["--config", &self.site.file(settings)]].concat())
                .unwrap()
                .stdout
        };
        let kill_and_repeat_move = |settings: &str, to: &str| {
            let (program, file) = (self.site.bin.join("lucia-controller"), self.site.file(settings));
            let strace = ["-fqq", "--trace=sendto", KILL_DURING_MOVE, program.to_str().unwrap()];
            let arguments = ["store", "move", "--to", to];
            let killed = self::run(Path::new("strace"), &[&strace[..], &arguments, &["--config", &file]].concat());
            assert!(killed.as_ref().is_err_and(|error| error.to_string().contains("SIGKILL")), "{killed:?}");
            run(settings, &arguments);
        };
        let tables = ["machines", "orders", "labels", "node_records", "results"];
        let in_sqlite = || {
            let rows = tables.map(|table| lucia_tests::database::rows(&self.path("controller"), table).unwrap());
            (rows, run("controller.toml", &["audit", "verify"]))
        };
        let before = in_sqlite();
        kill_and_repeat_move("controller.toml", &server.url());
        assert_eq!((tables.map(|table| server.rows(table).unwrap()), run("shared.toml", &["audit", "verify"])), before);
        kill_and_repeat_move("shared.toml", "sqlite");
        assert_eq!(in_sqlite(), before);
        assert_eq!(before.0.map(|rows| rows.is_empty()), [false; 5]);
    }

    /// The site's programs in `bin` name a file of a later format and the fix, and leave the file as it is.
    fn assert_later_format_is_refused(&self, bin: &Path) {
        for (program, config, file, member) in [
            ("lucia-controller", "controller.toml", "controller/onboarding/state.json", "version"),
            ("lucia-enrollment-worker", "worker.toml", "worker/ledger.head", "schemaVersion"),
        ] {
            let original = fs::read(self.path(file)).unwrap();
            let later = format!(r#"{{"{member}":99,"later":{{}}}}"#);
            fs::write(self.path(file), &later).unwrap();
            let refusal =
                run(&bin.join(program), &["run", "--config", &self.site.file(config)]).unwrap_err().to_string();
            let parts = ["exit status", file, "reinstall the newer version"];
            assert!(parts.iter().all(|part| refusal.contains(part)), "{refusal}");
            assert_eq!(fs::read_to_string(self.path(file)).unwrap(), later);
            fs::write(self.path(file), original).unwrap();
        }
    }
}

impl Phase<'_> {
    /// Runs luciactl as the owner, on her own computer.
    fn owner(&self, args: &[&str]) -> String {
        self.try_owner(args)
            .unwrap_or_else(|output| panic!("luciactl {args:?}: {output}\n{}", self.controller.output()))
    }

    fn try_owner(&self, args: &[&str]) -> Result<String, String> {
        let config = self.story.owner.join("luciactl.toml");
        let args = [&["--config", config.to_str().unwrap()], args].concat();
        let output = run(&self.luciactl, &args).map_err(|error| error.to_string())?;
        Ok(String::from_utf8(output.stdout).unwrap())
    }

    fn worker(&self, args: &[&str]) -> String {
        let config = self.story.site.file("worker.toml");
        let output = self.story.site.run("lucia-enrollment-worker", &[args, &["--config", &config]].concat());
        String::from_utf8(output.unwrap().stdout).unwrap()
    }

    fn json(&self, args: &[&str]) -> Value {
        serde_json::from_str(&self.owner(&[&["--json"], args].concat())).unwrap()
    }

    /// alice becomes an owner.
    fn first_owner(&self) {
        let url = origin(&self.story.site);
        let root = self.story.site.file("worker/ca/root.pem");
        let application = self.json(&[
            "login",
            "--controller",
            &url,
            "--root",
            &root,
            "--name",
            "alice",
            "--no-passphrase",
            "--no-wait",
        ]);
        let (code, hex) =
            (application["verificationCode"].as_str().unwrap(), application["fingerprint"].as_str().unwrap());
        until(|| self.worker(&["owner", "pending"]).contains(code).then_some(())).expect("her application");
        self.worker(&["owner", "approve", code, "--fingerprint", hex]);
        until(|| self.try_owner(&["owners"]).ok()).expect("the roster");
    }

    fn agent(&self) -> Running {
        for dir in ["run/lucia/agent", "var/lib/lucia/agent"] {
            let _ = fs::remove_file(self.story.jail.path(dir).join("status.json"));
        }
        self.story.jail.start(&["managed-run"], &self.story.path("agent.log")).unwrap()
    }

    /// Waits for a condition on the agent's status.
    #[track_caller]
    fn wait_for_status(&self, agent: &Running, what: &str, condition: impl Fn(&Value) -> bool) {
        let status = || {
            let bytes = fs::read(self.story.jail.path("run/lucia/agent/status.json")).ok()?;
            serde_json::from_slice::<Value>(&bytes).ok()
        };
        let found = until(|| status().filter(|status| condition(status)));
        assert!(found.is_some(), "{what}: {:?}\n{}\n{}", status(), agent.output(), self.controller.output());
    }

    /// The agent accepts a script, and both ends still have those of earlier phases. Without a PID 1 it cannot run.
    fn a_script_reaches_the_node(&self, phase: u8, node: &str) {
        self.owner(&["exec", "--node", node, "-c", "true", "--yes", "--no-wait"]);
        let accepted_scripts = |orders: &Value| {
            let orders = orders.as_array().into_iter().flatten();
            orders.filter(|order| order["kind"] == "exec" && order["refused"].is_null()).count()
        };
        let expected = usize::from(phase);
        let has_all = |status: &Value| accepted_scripts(&status["owners"]["orders"]) == expected;
        self.wait_for_status(&self.agent(), "the script", has_all);
        let drafts = &self.json(&["drafts"])["drafts"];
        assert_eq!(accepted_scripts(drafts), expected);
        for script in drafts.as_array().into_iter().flatten().filter(|order| order["kind"] == "exec") {
            // It has not succeeded, so the command may fail, but only after it has read the node's stage.
            let shown = self.try_owner(&["--json", "result", script["code"].as_str().unwrap()]);
            let shown = shown.unwrap_or_else(|output| output);
            assert!(shown.contains(node) && !shown.contains("answer_invalid"), "{shown}");
        }
    }

    /// Reports the script's end in the stopped agent's name, since it cannot run here.
    async fn report_result(&self, node: &mut SimNode) {
        let read = |file| fs::read_to_string(self.story.jail.path(file)).unwrap();
        let status: Value = serde_json::from_str(&read("run/lucia/agent/status.json")).unwrap();
        node.start_id = serde_json::from_value(status["startId"].clone()).unwrap();
        node.certificate_pem = Some(read("var/lib/lucia/agent/certificate.pem"));
        let drafts = self.json(&["drafts"]);
        let script = drafts["drafts"].as_array().unwrap().iter().find(|draft| draft["kind"] == "exec").unwrap();
        let order = serde_json::from_value(script["intent"].clone()).unwrap();
        let summary = JobSummary { exit_code: Some(0), ..JobSummary::new(JobEnd::Done, lucia_daemon::clock::now()) };
        node.forget_challenge();
        node.reconnect().await.unwrap();
        node.result(JobResult { order, summary, output: Default::default(), updates: None, log: None }).await.unwrap();
    }

    /// Runs `keys add` for the key with this number, in the baseline's spelling.
    fn add_key(&self, account: &str, number: u8, node: &str, more: &[&str]) -> Result<String, String> {
        let file = self.story.owner.join("new.pub");
        fs::write(&file, format!("{} alice@desk\n", ssh_key(number))).unwrap();
        let label = format!("desk-{number}");
        let line = ["keys", "add", account, file.to_str().unwrap(), "--label", &label, "--nodes", node, "--yes"];
        self.try_owner(&[&line, more].concat())
    }

    /// Waits until an account's file has exactly the keys with these numbers.
    #[track_caller]
    fn wait_for_keys(&self, agent: &Running, account: &str, numbers: &[u8]) {
        let file = || fs::read_to_string(self.story.jail.path(KEYS).join(account)).unwrap_or_default();
        let has_them = || {
            let text = file();
            text.matches("ssh-ed25519").count() == numbers.len()
                && numbers.iter().all(|number| text.contains(&ssh_key(*number)))
        };
        let found = until(|| has_them().then_some(()));
        assert!(found.is_some(), "{account} {numbers:?}: {}\n{}\n{}", file(), agent.output(), self.owner(&["drafts"]));
    }

    /// The baseline gives key 1 to alice and key 2 to bob.
    fn baseline_grants_keys(&self, node: &str) {
        for (account, number) in [("alice", 1), ("bob", 2)] {
            self.add_key(account, number, node, &[]).unwrap();
        }
        let has_both = |status: &Value| status["owners"]["orders"].as_array().is_some_and(|orders| orders.len() == 2);
        let agent = self.agent();
        self.wait_for_status(&agent, "the orders", has_both);
        let is_done = |draft: &Value| draft["kind"] != "ssh-key" || draft["state"] == "done";
        until(|| self.json(&["drafts"])["drafts"].as_array()?.iter().all(is_done).then_some(())).expect("outcomes");
        drop(agent);
        // No directory resolves accounts here, but an existing key file is replaced when the agent starts.
        for account in ["alice", "bob"] {
            self.story.jail.put(&format!("{KEYS}/{account}"), OLD_KEY.as_bytes()).unwrap();
        }
        let agent = self.agent();
        self.wait_for_keys(&agent, "alice", &[1]);
        self.wait_for_keys(&agent, "bob", &[2]);
        self.views_work(&agent, node);
    }

    /// With an agent of the baseline, a grant waits, and a revocation empties the account.
    fn old_agent_takes_only_a_revocation(&mut self, node: &str, ours: &Path) {
        let refusal = self.add_key("alice", 3, node, &[]).unwrap_err();
        assert!(refusal.contains("luciactl"), "a whole set is refused, with advice: {refusal}");
        let baseline = std::mem::replace(&mut self.luciactl, ours.join("luciactl"));
        let agent = self.agent();
        self.wait_for_status(&agent, "a heartbeat", |status| status["heartbeats"].as_u64() > Some(0));
        self.add_key("alice", 3, node, &["--no-wait"]).unwrap();
        self.owner(&["keys", "remove", "bob", "desk-2", "--yes", "--no-wait"]);
        self.luciactl = baseline;
        self.wait_for_keys(&agent, "bob", &[]);
        self.wait_for_keys(&agent, "alice", &[1]);
        self.views_work(&agent, node);
    }

    /// The upgraded agent keeps the baseline's key, gets the grant that waited, and revokes one key alone.
    fn upgraded_agent_keeps_and_revokes_old_keys(&self, node: &str) {
        let agent = self.agent();
        self.wait_for_keys(&agent, "alice", &[1, 3]);
        self.owner(&["keys", "remove", "alice", "desk-1", "--yes"]);
        self.wait_for_keys(&agent, "alice", &[3]);
        let drafts = || self.json(&["drafts"])["drafts"].as_array().cloned().unwrap_or_default();
        let has_ended = |draft: &Value| draft["kind"] != "ssh-key" || draft["state"] == "done";
        until(|| drafts().iter().all(has_ended).then_some(())).unwrap_or_else(|| panic!("{:?}", drafts()));
        self.views_work(&agent, node);
    }

    fn views_work(&self, agent: &Running, node: &str) {
        // No order was offered in vain, and no call failed. This machine has no PID 1, which directory, keys and jobs need.
        self.wait_for_status(agent, "a heartbeat and no refusal", |status| {
            let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
            status["heartbeats"].as_u64() > Some(0)
                && list(&status["owners"]["orders"]).iter().all(|order| order["refused"].is_null())
                && list(&status["refusals"])
                    .iter()
                    .all(|refusal| ["directory", "keys", "jobs", "systemd"].iter().any(|call| refusal["call"] == *call))
        });
        // The views work, and the whole audit verifies on her computer.
        let nodes = self.json(&["nodes"]);
        assert_eq!(nodes["nodes"][0]["state"], "Online", "{nodes}");
        self.json(&["node", node]);
        self.owner(&["--json", "events"]);
        self.owner(&["audit", "verify"]);
        assert!(self.worker.output().lines().all(|line| !line.contains("panicked")), "{}", self.worker.output());
    }
}

#[test]
fn upgrade_before_the_first_owner_is_no_loss() {
    let Some((before, ours)) = program_dirs() else { return };
    let (mut story, node) = (MixedFleet::create(&before, "ownerless"), TestNode::new(7));
    story.install_node(&node.key, node.task_id, &node.hostname);
    let (log, status) = (story.path("agent.log"), story.jail.path("var/lib/lucia/agent/status.json"));
    let agent = story.jail.start(&["managed-run"], &log).unwrap();
    until(|| fs::read_to_string(&status).ok().filter(|text| text.contains("owners"))).expect("the baseline's status");
    drop(agent);

    story.jail.program = ours.join("lucia-node-agent");
    for start in ["first", "second"] {
        story.jail.put(&format!("{KEYS}/bob"), OLD_KEY.as_bytes()).unwrap();
        let agent = story.jail.start(&["managed-run"], &log).unwrap();
        let is_removed = until(|| (!story.jail.path(KEYS).join("bob").exists()).then_some(())).is_some();
        assert!(is_removed, "{start} start: {}", agent.output());
    }
}

#[tokio::test]
async fn two_versions_interoperate_on_the_same_state() {
    let Some((before, ours)) = program_dirs() else { return };
    let mut story = MixedFleet::create(&before, "versions");
    let phase = story.phase(&before, &before).await;
    phase.first_owner();
    phase.owner(&["window", "open", "--minutes", "10"]);
    let target = Dialer::new(phase.story.site.address, CONTROLLER_NAME, &phase.story.site.root_pem().unwrap()).unwrap();
    let mut machine = SimNode::connect(&target, 7).await.unwrap();
    machine.discover().await.unwrap();
    let fingerprint = machine.key.public().fingerprint();
    let (code, hex, name) =
        (fingerprint.verification_code().to_string(), fingerprint.to_string(), machine.hostname.to_string());
    phase.owner(&["approve", &code, "--fingerprint", &hex, "--hostname", &name, "--disk", "sim-disk", "--yes"]);
    let task_id = machine.install().await.unwrap();
    phase.story.install_node(&machine.key, task_id, &machine.hostname);
    let agent = phase.agent();
    phase.wait_for_status(&agent, "the first heartbeat", |status| status["heartbeats"].as_u64() > Some(0));
    drop(agent);
    // As far as the agent knows, the fleet's directory worked.
    let _ = fs::remove_file(phase.story.jail.path("var/lib/lucia/agent/answer.json"));
    let state = StateDir::lock(&Root::at(phase.story.jail.root()), "story").unwrap();
    state.replace(StateFile::Directory, br#"{"sssd":"[sssd]\n","sshd":null}"#).unwrap();
    drop(state);

    let mut allow = phase.story.jail.start(&["policy", "allow", "exec"], &phase.story.path("policy.log")).unwrap();
    assert!(allow.wait_for_exit().is_some_and(|status| status.success()), "{}", allow.output());
    phase.baseline_grants_keys(&name);
    phase.a_script_reaches_the_node(1, &name);
    phase.report_result(&mut machine).await;
    // A label raises the format of the controller's state.
    phase.owner(&["label", &name, "rack=b"]);
    drop(phase);

    // A bundle with a CA for orchestrators is signed in another form, which the baseline's agent must accept too.
    run(&ours.join("lucia-enrollment-worker"), &["orchestrator-ca", "--config", &story.site.file("worker.toml")])
        .unwrap();
    for (number, client_bin) in [(2, &before), (3, &ours)] {
        let mut phase = story.phase(&ours, client_bin).await;
        if client_bin == &before {
            phase.old_agent_takes_only_a_revocation(&name, &ours);
        } else {
            phase.upgraded_agent_keeps_and_revokes_old_keys(&name);
        }
        phase.a_script_reaches_the_node(number, &name);
        let bundle = |path: PathBuf| serde_json::from_slice::<Value>(&fs::read(path).unwrap()).unwrap();
        let on_node = bundle(phase.story.jail.path("var/lib/lucia/agent/bundle.json"));
        assert_eq!(on_node, bundle(phase.story.path("worker/bundle.json")), "phase {number}");
        assert!(phase.owner(&["nodes", "--label", "rack=b"]).contains(&name));
        for read in ["status", "agents", "updates", "onboarding", "whoami", "owners", "audit"] {
            phase.owner(&[read]);
        }
        phase.owner(&["why", &name]);
    }

    story.assert_later_format_is_refused(&before);
    story.assert_later_format_is_refused(&ours);
    story.move_to_postgres_and_back();
    // Nothing was lost.
    let phase = story.phase(&ours, &ours).await;
    assert!(phase.owner(&["nodes", "--label", "rack=b"]).contains(&name));
    phase.owner(&["audit", "verify"]);
}
