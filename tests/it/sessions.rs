//! The built `luciactl` with read-only sessions and with a real ssh-agent, against the built controller and worker.

use std::fs::{self, Permissions};
use std::io::{Read as _, Write as _};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use lucia_proto::orders::exchange::OrdersReport;
use lucia_tests::hostile_controller::until;
use lucia_tests::programs::{CONTROLLER_NAME, Running, Site, run};
use lucia_tests::sim::{Dialer, SimNode};
use serde_json::Value;

use crate::real_programs::programs_dir;

const PASSPHRASE: &str = "correct horse battery";
const CONFIRM: &str = "Type yes to continue: ";
const STARTED: &str = "Started a read-only session";

/// A site, and alice's computer.
struct Workstation {
    site: Site,
    /// Her environment.
    variables: Vec<(&'static str, String)>,
}

/// How a command on a terminal went.
#[derive(Debug)]
struct TerminalRun {
    succeeded: bool,
    prompts: usize,
    screen: String,
}

fn chmod(path: impl AsRef<Path>, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

impl Workstation {
    fn new(name: &str) -> Self {
        let bin = programs_dir();
        let site = Site::create(&bin, name, 64, "owner").unwrap();
        for file in ["controller.toml", "worker.toml"] {
            let (text, name) = (fs::read_to_string(site.file(file)).unwrap(), format!("\"{CONTROLLER_NAME}\""));
            fs::write(site.file(file), text.replacen(&name, &format!("{name}, \"localhost\""), 1)).unwrap();
        }
        for directory in ["alice", "run"] {
            fs::create_dir(site.file(directory)).unwrap();
            chmod(site.file(directory), 0o700);
        }
        fs::write(site.file("passphrase"), PASSPHRASE).unwrap();
        chmod(site.file("passphrase"), 0o600);
        let variables =
            vec![("LUCIACTL_CONFIG", site.file("alice/luciactl.toml")), ("XDG_RUNTIME_DIR", site.file("run"))];
        Self { site, variables }
    }

    #[expect(clippy::disallowed_methods, reason = "the tests of a program start it")]
    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.env_clear().env("PATH", "/usr/bin:/bin").envs(self.variables.iter().cloned());
        command
    }

    fn command_line(&self, words: &str) -> String {
        format!("{} {words}", self.site.bin.join("luciactl").display())
    }

    /// A command under `--json` without a terminal: its answer, or the code of its error.
    fn json(&self, words: &str) -> Result<Value, String> {
        let mut command = self.command("setsid");
        let output = command.args(["-w", "sh", "-c", &self.command_line(&format!("--json {words}"))]).output().unwrap();
        if output.status.success() {
            return Ok(serde_json::from_slice(&output.stdout).unwrap_or_default());
        }
        let output_text = String::from_utf8(output.stderr).unwrap();
        let error: Value =
            serde_json::from_str(output_text.lines().last().unwrap()).unwrap_or_else(|_| panic!("{output_text}"));
        let error = &error["error"];
        let needs_key = error["cure"].as_str().is_some_and(|hint| hint.contains("--passphrase-file"));
        Err(if needs_key { "needs the key" } else { error["code"].as_str().unwrap() }.to_owned())
    }

    fn with_key(&self, words: &str) -> Result<Value, String> {
        self.json(&format!("--passphrase-file {} {words}", self.site.file("passphrase")))
    }

    fn needs_key(&self, words: &str) -> bool {
        self.json(words).err().inspect(|code| assert_eq!(code, "needs the key", "{words}")).is_some()
    }

    /// A command on a terminal, where every prompt is answered with the passphrase or `yes`.
    fn run_on_terminal(&self, words: &str) -> TerminalRun {
        self.watch_on_terminal(words, |_| ())
    }

    /// Like `run_on_terminal`, and calls `watch` whenever the screen has changed.
    fn watch_on_terminal(&self, words: &str, mut watch: impl FnMut(&str)) -> TerminalRun {
        let mut script = self.command("script");
        script.args(["-qec", &self.command_line(words), "/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = script.spawn().unwrap();
        let (mut input, mut output) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
        let (mut screen, mut prompts, mut buffer) = (String::new(), 0, [0; 4096]);
        while let count @ 1.. = output.read(&mut buffer).unwrap() {
            screen.push_str(&String::from_utf8_lossy(&buffer[..count]));
            watch(&screen);
            if screen.ends_with("owner.key: ") {
                prompts += 1;
                input.write_all(format!("{PASSPHRASE}\r").as_bytes()).unwrap();
            } else if screen.ends_with(CONFIRM) {
                input.write_all(b"yes\r").unwrap();
            }
        }
        TerminalRun { succeeded: child.wait().unwrap().success(), prompts, screen }
    }

    /// Asserts that a command succeeds after so many prompts, and whether it started a session.
    #[track_caller]
    fn assert_prompts(&self, words: &str, prompts: usize, starts: bool) {
        let typed = self.run_on_terminal(words);
        assert_eq!(
            (typed.succeeded, typed.prompts, typed.screen.contains(STARTED)),
            (true, prompts, starts),
            "{}",
            typed.screen
        );
    }

    fn login_line(&self) -> String {
        let (port, root) = (self.site.address.port(), self.site.file("worker/ca/root.pem"));
        format!("login https://localhost:{port} --root {root} --name alice")
    }

    fn approve(&self, applied: &Value) {
        let [code, hex] = ["verificationCode", "fingerprint"].map(|member| applied[member].as_str().unwrap());
        let approve = ["owner", "approve", code, "--fingerprint", hex, "--config", &self.site.file("worker.toml")];
        until(|| self.site.run("lucia-enrollment-worker", &approve).ok()).expect("her application");
        self.wait_for_roster();
    }

    fn wait_for_roster(&self) {
        let has_her = |output_text: Vec<u8>| String::from_utf8_lossy(&output_text).contains("alice").then_some(());
        until(|| has_her(self.site.ctl(&["account", "owners"]).ok()?.stdout)).expect("the roster");
    }

    fn session_file(&self) -> Option<PathBuf> {
        let files = fs::read_dir(self.site.file("run/luciactl")).ok()?.map(|file| file.unwrap().path());
        files.into_iter().find(|path| path.extension().is_some_and(|extension| extension == "session"))
    }

    /// The read-only sessions that the controller holds.
    fn sessions(&self) -> usize {
        let list: Value =
            serde_json::from_slice(&self.site.ctl(&["--json", "account", "session", "list"]).unwrap().stdout).unwrap();
        list["readOnly"].as_array().map_or(0, Vec::len)
    }
}

#[tokio::test]
async fn session_covers_reads_not_changes_and_ends_at_logout() {
    let mut desk = Workstation::new("sessions");
    let running = desk.site.up().await.unwrap();
    desk.approve(&desk.with_key(&format!("{} --no-wait", desk.login_line())).unwrap());
    let config = desk.site.file("alice/luciactl.toml");
    fs::write(&config, format!("unlock-minutes = 0\n{}", fs::read_to_string(&config).unwrap())).unwrap();

    // Non-interactive use starts no session.
    desk.with_key("nodes").unwrap();
    desk.assert_prompts("--json nodes", 1, false);
    desk.assert_prompts(&format!("nodes --passphrase-file {}", desk.site.file("passphrase")), 0, false);
    assert_eq!((desk.sessions(), desk.session_file()), (0, None));

    // None of these has a terminal to ask on.
    let access = |desk: &Workstation| {
        let report = desk.json("account").unwrap();
        format!("{} {} {}", report["role"], report["key"]["state"], report["session"]["scope"]).replace('"', "")
    };
    assert_eq!(access(&desk), "unknown locked null");
    desk.assert_prompts("nodes", 1, true);
    assert_eq!(access(&desk), "owner locked fleet");
    let file = desk.session_file().unwrap();
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode(&file), mode(file.parent().unwrap())), (0o600, 0o700));
    for words in ["nodes", "account whoami", "orders", "audit", "account session list"] {
        desk.assert_prompts(words, 0, false);
    }
    assert_eq!(
        ["nodes", "orders script list", "machines close"].map(|words| desk.needs_key(words)),
        [false, true, true]
    );
    desk.assert_prompts("machines open --minutes 5", 1, false);
    let scripts = desk.run_on_terminal("orders script list");
    assert!(scripts.succeeded && scripts.prompts == 1 && scripts.screen.contains("--with-logs"), "{scripts:?}");

    desk.with_key("account session start --with-logs").unwrap();
    assert_eq!(desk.sessions(), 1, "the former one has ended");
    assert_eq!(access(&desk), "owner locked with-logs");
    assert_eq!(["orders script list", "machines close"].map(|words| desk.needs_key(words)), [false, true]);

    // A file or directory that others can reach is not used.
    for (path, open, closed) in [(&*file, 0o640, 0o600), (file.parent().unwrap(), 0o750, 0o700)] {
        chmod(path, open);
        assert!(desk.needs_key("nodes"), "{path:?}");
        chmod(path, closed);
    }
    chmod(desk.site.file("run"), 0o755);
    assert_eq!(desk.with_key("account session start").unwrap_err(), "session_unavailable");
    chmod(desk.site.file("run"), 0o700);

    let copy = fs::read(&file).unwrap();
    desk.assert_prompts("account logout", 0, false);
    assert_eq!((desk.sessions(), desk.session_file()), (0, None));
    fs::write(&file, copy).unwrap();
    chmod(&file, 0o600);
    assert!(desk.needs_key("nodes"));
    assert_eq!(desk.session_file(), None);

    // Turned off, or without the directory, it asks every time.
    for variable in [("LUCIACTL_NO_SESSION", "1"), ("XDG_RUNTIME_DIR", "")] {
        desk.variables.push((variable.0, variable.1.to_owned()));
        desk.assert_prompts("nodes", 1, false);
        desk.variables.pop();
    }
    assert_eq!(desk.sessions(), 0);

    // A command asks once: to sign in if it must, and otherwise after yes.
    let prompts_of_a_change = |desk: &Workstation| {
        let screen = desk.run_on_terminal("account passkey remove 1a2b-3c4d-5e6f").screen;
        let prompts = [("To sign in", "sign in"), (CONFIRM, "yes"), ("Passphrase of", "passphrase")];
        let name = |line: &str| prompts.iter().find(|(start, _)| line.contains(start)).map(|(_, name)| *name);
        screen.lines().filter_map(name).collect::<Vec<_>>()
    };
    desk.variables.push(("LUCIACTL_NO_SESSION", "1".to_owned()));
    assert_eq!(prompts_of_a_change(&desk), ["sign in", "yes"]);
    desk.variables.pop();
    assert_eq!(prompts_of_a_change(&desk), ["sign in", "yes"]);
    desk.assert_prompts("nodes", 1, true);
    assert_eq!(prompts_of_a_change(&desk), ["yes", "passphrase"]);
    desk.assert_prompts("account logout", 0, false);

    desk.assert_prompts(&desk.login_line(), 1, true);
    drop(running);
    let running = desk.site.up().await.unwrap();
    desk.wait_for_roster();
    assert_eq!(access(&desk), "unknown locked null", "a restart ends the session");
    desk.assert_prompts("nodes", 1, true);
    desk.assert_prompts("nodes", 0, false);
    drop(running);
    assert_eq!((desk.json("account logout").unwrap_err().as_str(), desk.session_file()), ("logout_incomplete", None));
}

#[tokio::test]
async fn one_passphrase_lasts_until_the_key_is_locked() {
    let mut desk = Workstation::new("unlock");
    let _running = desk.site.up().await.unwrap();
    desk.approve(&desk.with_key(&format!("{} --no-wait", desk.login_line())).unwrap());
    let dialer = Dialer::new(desk.site.address, CONTROLLER_NAME, &desk.site.root_pem().unwrap()).unwrap();
    let (mut names, mut machines) = (Vec::new(), Vec::new());
    for number in [7, 8] {
        desk.with_key("machines open --minutes 5").unwrap();
        let mut machine = SimNode::connect(&dialer, number).await.unwrap();
        machine.discover().await.unwrap();
        let (hex, name) = (machine.key.public().fingerprint(), machine.hostname.clone());
        let code = hex.verification_code();
        desk.with_key(&format!("machines approve {code} --fingerprint {hex} --hostname {name} --disk sim-disk --yes"))
            .unwrap();
        let (task, mut tries) = (machine.install().await.unwrap(), 0);
        while !machine.enroll(&task).await.unwrap() {
            tries += 1;
            assert!(tries < 300, "no certificate");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(machine.heartbeat().await.unwrap().status, 200);
        until(|| desk.with_key(&format!("exec {name} --yes --no-wait -c true")).ok()).expect("its signed name");
        names.push(name.to_string());
        machines.push(machine);
    }
    assert!(desk.needs_key("nodes"), "a passphrase from a file unlocks nothing");

    let name = &names[0];
    let mut day = vec![format!("exec {name} --no-wait -c uptime"); 3];
    day.extend(vec![format!("logs {name} nginx"); 4]);
    day.extend([format!("nodes label {name} role=web"), "updates install --all --latest --no-wait".to_owned()]);
    // Without a runtime directory there is no read-only session, as under su or in a container.
    for directory in [desk.site.file("run"), String::new()] {
        desk.variables.push(("XDG_RUNTIME_DIR", directory));
        let runs: Vec<_> = day.iter().map(|words| (words, desk.run_on_terminal(words))).collect();
        assert_eq!(runs.iter().map(|(_, run)| run.prompts).sum::<usize>(), 1, "{runs:#?}");
        // A simulated node has no logs.
        assert!(runs.iter().all(|(words, run)| run.succeeded || words.starts_with("logs")), "{runs:#?}");
        assert_eq!(runs.iter().filter(|(_, run)| run.screen.contains(CONFIRM)).count(), 4, "{runs:#?}");
        assert!(!desk.needs_key("orders script list"));
        desk.assert_prompts("lock", 0, false);
        assert!(desk.needs_key("orders script list"));
    }
    desk.assert_prompts("orders script list", 1, false);
    let access = desk.json("account").unwrap();
    assert_eq!((access["role"].as_str(), access["key"]["state"].as_str()), (Some("owner"), Some("unlocked")));

    // With this it reports today's features, so luciactl waits for it.
    let machine = &mut machines[0];
    machine.orders = Some(OrdersReport {
        bundle_version: 1,
        roster_version: 1,
        freshness: None,
        outcomes: Vec::new(),
        states: None,
        checks: None,
    });
    machine.reconnect().await.unwrap();
    machine.forget_challenge();
    assert_eq!(machine.heartbeat().await.unwrap().status, 200);
    // The key locks while a removal is followed, which waits 10 s for a report that a simulated node never sends.
    let (mut locked_at, sessions) = (None, desk.sessions());
    let followed = desk.watch_on_terminal(&format!("nodes remove {name}"), |screen| {
        if screen.contains("Signed order") && locked_at.is_none() {
            until(|| (desk.sessions() > sessions).then_some(())).expect("the session that follows");
            desk.json("lock").unwrap();
            locked_at = Some(tokio::time::Instant::now());
        }
    });
    assert!(followed.prompts == 0 && !followed.screen.contains("cannot follow"), "{}", followed.screen);
    assert!(locked_at.unwrap().elapsed() > Duration::from_secs(2), "{}", followed.screen);

    desk.assert_prompts("orders script list", 1, false);
    desk.assert_prompts("account logout", 0, false);
    assert!(desk.needs_key("orders script list"));
}

mod system {
    use super::*;

    #[tokio::test]
    async fn ssh_agent_key_signs_with_confirmation_unless_forwarded() {
        let program = Path::new("/usr/bin/ssh-agent");
        let mut desk = Workstation::new("ssh-agent");
        let _running = desk.site.up().await.unwrap();
        let [key, other, askpass, prompt_log, deny, socket, sshd, forwarded] =
            ["key", "other", "askpass", "asked", "deny", "agent", "sshd", "forwarded"].map(|name| desk.site.file(name));
        for (kind, file) in [("ecdsa", &key), ("ed25519", &other)] {
            run(Path::new("ssh-keygen"), &["-q", "-t", kind, "-N", "", "-f", file]).unwrap();
        }
        fs::write(&askpass, format!("#!/bin/sh\necho >>{prompt_log}\ntest ! -e {deny}\n")).unwrap();
        chmod(&askpass, 0o700);
        let agent = |program: &str, socket: &str| {
            let words = [&format!("SSH_ASKPASS={askpass}"), "SSH_ASKPASS_REQUIRE=force", program, "-D", "-a", socket];
            let running = Running::start(Path::new("env"), &words, Path::new(&format!("{socket}.log"))).unwrap();
            let add = [&format!("SSH_AUTH_SOCK={socket}"), "ssh-add", "-c", &key];
            until(|| run(Path::new("env"), &add).ok()).expect("the agent");
            running
        };
        let confirmations = || fs::read(&prompt_log).map_or(0, |lines| lines.len());
        let login =
            |desk: &Workstation, file: &str| desk.json(&format!("{} --ssh-agent {file}.pub", desk.login_line()));
        assert_eq!(login(&desk, &other).unwrap_err(), "key_invalid");
        assert_eq!(login(&desk, &key).unwrap_err(), "ssh_agent_unreachable");

        // A forwarded agent's socket is served by a process called sshd.
        symlink(program, &sshd).unwrap();
        let _agents = (agent(&sshd, &forwarded), agent("ssh-agent", &socket));
        fs::remove_file(&key).unwrap();
        desk.variables.push(("SSH_AUTH_SOCK", forwarded));
        assert_eq!((login(&desk, &key).unwrap_err().as_str(), confirmations()), ("ssh_agent_forwarded", 0));
        desk.variables.push(("LUCIACTL_AUTH_SOCK", socket));
        desk.approve(&login(&desk, &key).unwrap());
        assert_eq!(confirmations(), 1);

        desk.assert_prompts("nodes", 0, true);
        desk.assert_prompts("account owners", 0, false);
        assert_eq!(confirmations(), 4, "one starts the session, one signs the encryption key, and one its upload");
        fs::write(&deny, "").unwrap();
        assert_eq!(desk.json("machines open --minutes 5").unwrap_err(), "ssh_agent_declined");
        fs::remove_file(&deny).unwrap();
        desk.json("machines open --minutes 5").unwrap();

        // The worker issues a certificate only for an order whose signature it verified.
        let dialer = Dialer::new(desk.site.address, CONTROLLER_NAME, &desk.site.root_pem().unwrap()).unwrap();
        let mut machine = SimNode::connect(&dialer, 7).await.unwrap();
        machine.discover().await.unwrap();
        let (hex, name, before) = (machine.key.public().fingerprint(), machine.hostname.clone(), confirmations());
        let code = hex.verification_code();
        desk.json(&format!("machines approve {code} --fingerprint {hex} --hostname {name} --disk sim-disk --yes"))
            .unwrap();
        assert_eq!(confirmations() - before, 4, "the approval, the draft, the signature and its upload");
        let task = machine.install().await.unwrap();
        let mut tries = 0;
        while !machine.enroll(&task).await.unwrap() {
            tries += 1;
            assert!(tries < 300, "no certificate");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }

        // Only the controller's refusal reveals that an order holds a script, which the session may not read.
        assert_eq!(machine.heartbeat().await.unwrap().status, 200);
        let exec = || {
            let before = confirmations();
            desk.json(&format!("exec --node {name} --yes --no-wait -c uptime")).ok().map(|_| confirmations() - before)
        };
        assert_eq!(until(exec), Some(3), "once the worker has signed the node's name");
        let orders = desk.json("orders").unwrap();
        let script = orders["drafts"].as_array().unwrap().iter().find(|order| order["kind"] == "exec").unwrap();
        fs::write(&deny, "").unwrap();
        let before = confirmations();
        let refused = desk.json(&format!("sign {}", script["code"].as_str().unwrap())).unwrap_err();
        assert_eq!((refused.as_str(), confirmations() - before), ("ssh_agent_declined", 1));
    }
}
