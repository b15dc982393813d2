//! Runs the real `luciactl` against a socket that replies from a script and records requests.

mod nodes;
mod root;
mod shortcuts;

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc;
use std::thread::JoinHandle;

use expect_test::expect_file;
use lucia_people::api::host_api::{EventsView, NodesView, OnboardingView};
use lucia_proto::base::json;
use lucia_proto::pki::key::Fingerprint;
use serde::Deserialize;

const FINGERPRINT: &str = "1a2b3c4d5e6f00000000000000000000ffffffffffffffffffffffffffffffff";
const ID: &str = "1a2b3c4d5e6f00000000000000000000";

#[expect(clippy::disallowed_methods, reason = "the tests of a program start it")]
fn luciactl() -> Command {
    Command::new(env!("CARGO_BIN_EXE_luciactl"))
}

fn updates_view(lines: &str) -> String {
    format!(r#"{{"serverTime":"2026-11-29T20:00:00Z","nodes":[{lines}]}}"#)
}

/// Gives each fake its own directory.
static NEXT_DIR: AtomicU32 = AtomicU32::new(0);

/// A controller that gives each answer once, in order.
struct FakeController {
    dir: PathBuf,
    requests: mpsc::Receiver<String>,
    thread: Option<JoinHandle<()>>,
}

impl FakeController {
    fn new(answers: Vec<(u16, String)>) -> Self {
        let dir = std::env::temp_dir().join(format!(
            "luciactl-{}-{}",
            std::process::id(),
            NEXT_DIR.fetch_add(1, Ordering::Relaxed)
        ));
        std::fs::create_dir_all(&dir).unwrap();
        let path = dir.join("socket");
        let _ = std::fs::remove_file(&path);
        let listener = UnixListener::bind(&path).unwrap();
        let (sender, requests) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            let mut answers = answers.into_iter().peekable();
            loop {
                let (mut stream, _) = listener.accept().unwrap();
                let mut request = Vec::new();
                let mut buffer = [0; 4096];
                while !is_complete_request(&request) {
                    let count = stream.read(&mut buffer).unwrap();
                    if count == 0 {
                        break;
                    }
                    request.extend_from_slice(&buffer[..count]);
                }
                let text = String::from_utf8(request).unwrap();
                let line = text.lines().next().unwrap_or_default().replace(" HTTP/1.1", "");
                let form = text.split("\r\n\r\n").nth(1).unwrap_or_default();
                let (status, body) = if line == "GET /api/host/labels" {
                    (200, r#"{"nodes":[]}"#.to_owned())
                } else if line == "GET /api/host/trust"
                    && answers.peek().is_none_or(|(_, body)| !body.contains("registerContent"))
                {
                    (200, root::trust_json(|_| ()))
                } else if (["GET /api/host/states", "GET /api/host/stacks"].contains(&line.as_str())
                    && answers.peek().is_none_or(|(_, body)| !body.contains("reportedAt")))
                    || (line == "GET /api/host/updates"
                        && answers.peek().is_none_or(|(_, body)| !body.contains("keptBack")))
                {
                    (200, updates_view(""))
                } else {
                    let Some(answer) = answers.next() else { return };
                    let _ = sender.send(format!("{line} {form}").trim_end().to_owned());
                    answer
                };
                let head =
                    format!("HTTP/1.1 {status} X\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
                let _ = stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes());
            }
        });
        Self { dir, requests, thread: Some(thread) }
    }

    fn run(&self, args: &[&str]) -> Output {
        let mut program = luciactl();
        program.env_remove("COLUMNS").arg("--socket").arg(self.dir.join("socket"));
        program.args(args).stdin(Stdio::null()).output().unwrap()
    }

    fn requests(&self) -> Vec<String> {
        self.requests.try_iter().collect()
    }
}

impl Drop for FakeController {
    fn drop(&mut self) {
        // An unfinished script blocks in accept; its thread ends with the test.
        drop(self.thread.take());
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

fn is_complete_request(request: &[u8]) -> bool {
    let text = String::from_utf8_lossy(request).to_ascii_lowercase();
    let Some((head, body)) = text.split_once("\r\n\r\n") else { return false };
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse::<usize>().ok());
    body.len() >= length.unwrap_or(0)
}

fn output_text(output: &Output) -> String {
    String::from_utf8([output.stdout.as_slice(), output.stderr.as_slice()].concat()).unwrap()
}

fn onboarding_json(window: bool, machines: &[String]) -> String {
    let window = if window { r#""windowExpiresAt":"2026-11-29T20:30:00Z","# } else { "" };
    let text = format!(
        r#"{{"serverTime":"2026-11-29T20:00:00Z",{window}"worker":{{"ready":true}},"devices":[{}]}}"#,
        machines.join(",")
    );
    json::from_str::<OnboardingView>(&text, 1 << 20, 24).unwrap();
    text
}

fn machine_json(phase: &str, more: &str) -> String {
    format!(
        r#"{{"deviceId":"{ID}","fingerprint":"{FINGERPRINT}","verificationCode":"1a2b-3c4d-5e6f","phase":"{phase}",
        "address":"192.0.2.10","discoveredAt":"2026-11-29T19:59:00Z","expiresAt":"2026-11-29T20:29:00Z","inventoryRevision":1,
        "inventory":{{"architecture":"x86_64","bootMode":"Uefi","manufacturer":"QEMU","logicalCpuCount":4,"memoryBytes":8589934592,
        "interfaces":[{{"name":"eth0","macAddress":"52:54:00:12:34:56","addresses":[]}}],
        "disks":[{{"id":"wwn-0x5","path":"/dev/vda","sizeBytes":1099511627776,"isRemovable":false,"isReadOnly":false}}]}}{more}}}"#
    )
}

fn task_json(more: &str) -> String {
    format!(
        r#","task":{{"taskId":"00000000-0000-4000-8000-000000000000","phase":"AwaitingEnrollment","hostname":"web-1",
        "diskId":"wwn-0x5","authorityExpiresAt":"2026-11-29T20:10:00Z"{more}}}"#
    )
}

fn nodes_json(lines: &str) -> String {
    let text = format!(r#"{{"serverTime":"2026-11-29T20:00:00Z","nodes":[{lines}]}}"#);
    json::from_str::<NodesView>(&text, 1 << 20, 24).unwrap();
    text
}

const NODE: &str = r#"{"nodeId":"1a2b3c4d5e6f00000000000000000000","hostname":"web-1","verificationCode":"1a2b-3c4d-5e6f",
    "state":"Online","address":"192.0.2.10","lastSeenAt":"2026-11-29T19:59:50Z","certificateExpiresAt":"2026-12-06T20:00:00Z"}"#;

const OLD: &str = "0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a";
const NEW: &str = "0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b";

#[test]
fn empty_lists_suggest_the_next_step() {
    let mut shown = String::new();
    for (args, answers, says) in [
        (vec!["machines"], vec![(200, onboarding_json(false, &[]))], "luciactl machines open"),
        (vec!["machines"], vec![(200, onboarding_json(true, &[]))], "30 min"),
        (vec!["nodes"], vec![(200, nodes_json(""))], "luciactl nodes add"),
        (vec!["nodes", "events"], vec![(200, r#"{"events":[],"lastSequence":0}"#.to_owned())], ""),
        (
            vec!["machines"],
            vec![(
                200,
                onboarding_json(
                    false,
                    &[machine_json(
                        "AwaitingEnrollment",
                        &task_json(r#","enrollmentPendingSince":"2026-11-29T19:59:49Z""#),
                    )],
                ),
            )],
            "lucia-enrollment-worker pending",
        ),
        (
            vec!["machines"],
            vec![(200, onboarding_json(true, &[machine_json("Rejected", "")]))],
            "luciactl machines restore 1a2b-3c4d-5e6f",
        ),
    ] {
        let output = FakeController::new(answers).run(&args);
        let text = output_text(&output);
        assert!(output.status.success() && text.contains(says), "{args:?} {text}");
        shown.push_str(&format!("$ luciactl {}\n{text}\n", args.join(" ")));
    }
    expect_file!["snapshots/first.txt"].assert_eq(&shown);
}

#[test]
fn approval_needs_full_fingerprint_and_confirmation() {
    let seen = || (200, onboarding_json(true, &[machine_json("Discovered", "")]));
    let approve = |fingerprint: &str, more: &[&str], answers: Vec<(u16, String)>| {
        let fake = FakeController::new(answers);
        let args = [
            "machines",
            "approve",
            "1A2B-3C4D-5E6F",
            "--fingerprint",
            fingerprint,
            "--hostname",
            "web-1",
            "--disk",
            "wwn-0x5",
        ];
        let output = fake.run(&[&args, more].concat());
        (output.status.code(), output_text(&output), fake.requests())
    };
    let other = FINGERPRINT.replace("ffff", "fffe");
    let (code, text, requests) = approve(&other, &["--yes"], vec![seen()]);
    assert_eq!((code, requests.len()), (Some(1), 1), "{text}");
    for row in [FINGERPRINT, &other].iter().flat_map(|hex| hex.parse::<Fingerprint>().unwrap().display_rows()) {
        assert!(text.contains(&row), "{row}: {text}");
    }

    let (code, text, requests) = approve(FINGERPRINT, &[], vec![seen()]);
    assert_eq!((code, requests.len()), (Some(64), 1), "{text}");
    assert!(text.contains("--yes"), "{text}");

    let typed = FINGERPRINT.to_uppercase();
    let (code, text, requests) = approve(&typed, &["--yes"], vec![seen(), (200, onboarding_json(true, &[]))]);
    assert_eq!(code, Some(0), "{text}");
    let form = r#"{"hostname":"web-1","diskId":"wwn-0x5","confirmation":"ERASE"}"#;
    assert_eq!(requests[1], format!("POST /api/host/devices/{ID}/approve-install {form}"));
}

#[test]
fn replacement_finds_the_old_node_in_the_register() {
    let seen = || (200, onboarding_json(true, &[machine_json("Discovered", "")]));
    let old = || (200, root::trust_json(|node| node.fingerprint = OLD.repeat(2).parse().unwrap()));
    let line =
        format!("machines approve 1a2b-3c4d-5e6f --fingerprint {FINGERPRINT} --hostname web-1 --disk wwn-0x5 --yes");
    let base: Vec<_> = line.split(' ').collect();
    for named in ["web-1", OLD, "0a0a-0a0a-0a0a"] {
        let fake = FakeController::new(vec![seen(), old(), (200, nodes_json("")), (200, onboarding_json(true, &[]))]);
        let output = fake.run(&[&base[..], &["--replaces", named]].concat());
        assert_eq!(output.status.code(), Some(0), "{named} {}", output_text(&output));
        let form = format!(r#"{{"hostname":"web-1","diskId":"wwn-0x5","confirmation":"ERASE","replaces":"{OLD}"}}"#);
        assert_eq!(fake.requests().pop().unwrap(), format!("POST /api/host/devices/{ID}/approve-install {form}"));
    }
    for (more, status) in [(&["--replaces", "web-9"][..], 66), (&[], 1)] {
        let output = FakeController::new(vec![seen(), old()]).run(&[&base[..], more].concat());
        assert_eq!(output.status.code(), Some(status), "{}", output_text(&output));
    }
}

#[test]
fn running_machine_is_approved_without_a_disk() {
    let runs = || (200, onboarding_json(true, &[machine_json("Discovered", r#","running":true"#)]));
    let base = ["machines", "approve", "1a2b-3c4d-5e6f", "--fingerprint", FINGERPRINT, "--hostname", "web-1", "--yes"];
    let fake = FakeController::new(vec![runs(), (200, onboarding_json(true, &[]))]);
    let output = fake.run(&base);
    assert_eq!(output.status.code(), Some(0), "{}", output_text(&output));
    assert_eq!(fake.requests()[1], format!(r#"POST /api/host/devices/{ID}/approve-install {{"hostname":"web-1"}}"#));
    // A disk for a running machine, or an installation without a disk, is refused before any prompt.
    let installs = || (200, onboarding_json(true, &[machine_json("Discovered", "")]));
    for (seen, more) in [(runs(), &["--disk", "wwn-0x5"][..]), (installs(), &[])] {
        let fake = FakeController::new(vec![seen]);
        let output = fake.run(&[&base[..], more].concat());
        assert_eq!((output.status.code(), fake.requests().len()), (Some(1), 1), "{}", output_text(&output));
        assert!(output_text(&output).contains("--disk"), "{}", output_text(&output));
    }
    // The command that onboarding prints for it works.
    let text = output_text(&FakeController::new(vec![runs()]).run(&["machines"]));
    assert!(text.contains("luciactl machines approve 1a2b-3c4d-5e6f --hostname NAME --fingerprint HEX"), "{text}");
}

#[test]
fn each_command_sends_the_expected_requests() {
    let list = || (200, onboarding_json(true, &[machine_json("Rejected", "")]));
    let done = || (200, onboarding_json(true, &[]));
    for (args, answers, requests) in [
        (
            vec!["machines", "open", "--minutes", "30"],
            vec![done()],
            vec![r#"POST /api/host/onboarding/window {"minutes":30}"#.to_owned()],
        ),
        (vec!["machines", "close"], vec![done()], vec!["DELETE /api/host/onboarding/window".to_owned()]),
        (
            vec!["machines", "reject", "1a2b3c4d5e6f"],
            vec![list(), done()],
            vec![String::new(), format!("POST /api/host/devices/{ID}/reject")],
        ),
        (
            vec!["machines", "dismiss", "1a2b-3c4d-5e6f"],
            vec![list(), done()],
            vec![String::new(), format!("POST /api/host/devices/{ID}/dismiss")],
        ),
        (
            vec!["machines", "restore", "1a2b-3c4d-5e6f"],
            vec![list(), done()],
            vec![String::new(), format!("POST /api/host/devices/{ID}/restore")],
        ),
    ] {
        let count = answers.len();
        let fake = FakeController::new(answers);
        let output = fake.run(&args);
        assert!(output.status.success(), "{args:?} {}", output_text(&output));
        let got = fake.requests();
        assert_eq!(got.len(), count);
        for (got, want) in got.iter().zip(&requests).filter(|(_, want)| !want.is_empty()) {
            assert_eq!(got, want, "{args:?}");
        }
    }
}

#[test]
fn programs_get_json_and_exit_codes() {
    let output = FakeController::new(vec![(200, nodes_json(NODE))]).run(&["nodes", "--json"]);
    assert_eq!(json::from_slice::<NodesView>(&output.stdout, 1 << 20, 24).unwrap().nodes.len(), 1);
    let event =
        |n| format!(r#"{{"sequence":{n},"at":"2026-11-29T20:00:00Z","kind":"AdmissionOpened","actor":"operator:0"}}"#);
    let events = format!(r#"{{"events":[{},{}],"lastSequence":2}}"#, event(1), event(2));
    json::from_str::<EventsView>(&events, 1 << 20, 24).unwrap();
    let output = FakeController::new(vec![(200, events)]).run(&["nodes", "events", "--json"]);
    assert_eq!(String::from_utf8(output.stdout).unwrap(), format!("{}\n{}\n", event(1), event(2)));

    let refusal = r#"{"error":{"code":"hostname_in_use","message":"taken","type":"invalid_request_error"}}"#;
    let nowhere = std::env::temp_dir().join("luciactl-no-such-socket");
    let output = luciactl().arg("--socket").arg(nowhere).arg("nodes").output().unwrap();
    assert_eq!(output.status.code(), Some(69), "{}", output_text(&output));
    for (args, answers, code, says) in [
        (vec!["machines", "open"], vec![(409, refusal.to_owned())], 77, "hostname_in_use"),
        (vec!["nodes", "--json"], vec![(200, "[]".to_owned())], 1, r#""answer_invalid""#),
        (
            vec!["machines", "reject", "ffff-ffff-ffff", "--json"],
            vec![(200, onboarding_json(true, &[]))],
            66,
            r#""not_found""#,
        ),
        (
            vec!["nodes", "show", "web-9"],
            vec![
                (200, nodes_json(NODE)),
                (200, onboarding_json(true, &[])),
                (200, r#"{"events":[],"lastSequence":0}"#.to_owned()),
            ],
            66,
            "web-9",
        ),
        (vec!["nodes", "remove", "web-1"], vec![(200, nodes_json(NODE))], 64, "--yes"),
        (vec!["machines", "open", "--minutes", "61"], vec![], 64, "60"),
        (vec!["machines", "approve", "1a2b-3c4d-5e6f"], vec![], 64, "--hostname"),
        (vec!["dance"], vec![], 64, "dance"),
        (vec!["--help"], vec![], 0, "69"),
    ] {
        let output = FakeController::new(answers).run(&args);
        assert_eq!(output.status.code(), Some(code), "{args:?} {}", output_text(&output));
        assert!(output_text(&output).contains(says), "{args:?} {}", output_text(&output));
    }
}

#[test]
fn node_shows_directory_and_gpus_when_present() {
    let plain = nodes_json(NODE);
    let failed = nodes_json(&NODE.replace(r#""state":"Online""#, r#""state":"Online","directory":"Failed""#));
    let list = |list: &str| output_text(&FakeController::new(vec![(200, list.to_owned())]).run(&["nodes"]));
    assert!(list(&failed).contains("Online") && list(&failed).contains("directory"), "{}", list(&failed));
    assert!(!list(&plain).contains("directory"));
    let view = |more: &str, sample: &str| {
        let text = format!(
            r#"{{"serverTime":"2026-11-29T20:00:00Z","node":{NODE},"fingerprint":"{FINGERPRINT}",
            "taskId":"00000000-0000-4000-8000-000000000000"{more},"samples":[{{"at":"2026-11-29T19:59:50Z",
            "memoryTotalBytes":2048,"memoryAvailableBytes":1024{sample}}}]}}"#
        );
        output_text(&FakeController::new(vec![(200, plain.clone()), (200, text)]).run(&["nodes", "show", "web-1"]))
    };
    let gpu = r#","gpus":[{"vendor":"nvidia","model":"RTX 4000","memoryBytes":8589934592,"computeCapability":"8.9",
        "uuid":"GPU-1"},{"vendor":"nvidia","model":"GB10","memoryBytes":0,"computeCapability":"12.1","uuid":"GPU-2"}],
        "runtime":{"state":"Failed","dockerVersion":"26.1.5","composeVersion":"2.26.1","driverVersion":"550.163.01",
        "cudaVersion":"12.4","message":"no toolkit"},"directory":{"state":"Failed","message":"sssd did not start"}"#;
    let shown = view(gpu, r#","gpuPercent":99.5,"gpuTemperatureCelsius":61"#);
    for text in [
        "directory",
        "sssd did not start",
        "RTX 4000",
        "GPU-1",
        "GB10, GPU-2",
        "2.26.1",
        "no toolkit",
        "99.5 %",
        "61.0 °C",
    ] {
        assert!(shown.contains(text), "{text}: {shown}");
    }
    let bare = view("", "");
    assert!(!bare.contains("GPU"), "{bare}");
    expect_file!["snapshots/node.txt"].assert_eq(&format!("{bare}\n{shown}"));
}

#[test]
fn columns_variable_sets_width_without_a_terminal() {
    let empty = onboarding_json(true, &[]);
    let fake = FakeController::new(vec![
        (200, nodes_json(NODE)),
        (200, nodes_json(NODE)),
        (200, nodes_json(NODE)),
        (200, empty),
    ]);
    let run = |columns: &str, args: &[&str]| {
        let mut program = luciactl();
        program.env("COLUMNS", columns).arg("--socket").arg(fake.dir.join("socket")).args(args);
        output_text(&program.stdin(Stdio::null()).output().unwrap())
    };
    let widest = |text: &str| text.lines().map(|line| line.chars().count()).max().unwrap();
    let narrow = run("24", &["nodes"]);
    assert!(widest(&narrow) <= 24 && narrow.contains("web-1") && narrow.contains("-o wide"), "{narrow}");
    assert!(run("100", &["nodes", "-o", "wide"]).contains(ID));
    assert!(run("", &["nodes"]).contains("LAST SEEN"));
    // Sentences wrap too, between words.
    let text = run("40", &["machines"]);
    assert!(widest(&text) <= 40 && text.split_whitespace().any(|word| word == "lucia-node-agent"), "{text}");
}

#[test]
fn status_describes_its_counters() {
    let view = r#"{"version":"1.0.0","startedAt":"2026-11-29T19:00:00Z","workerAvailable":true,"auditBytes":2048,
        "counters":{"heartbeats":7,"publicKeyOperations":9,"usedChallenges":1,"refusals":{"challenge_refused":1}}}"#;
    let text = output_text(&FakeController::new(vec![(200, view.to_owned())]).run(&["status"]));
    assert!(!text.contains("challenge_refused"), "{text}");
    let many = view.replace(r#""challenge_refused":1"#, r#""challenge_refused":51"#);
    let many = output_text(&FakeController::new(vec![(200, many)]).run(&["status"]));
    // The reasons are listed once there are many refusals.
    assert!(many.lines().count() > text.lines().count() && !many.contains("challenge_refused"), "{many}");
    let wide = output_text(&FakeController::new(vec![(200, view.to_owned())]).run(&["status", "-o", "wide"]));
    assert!(wide.contains("challenge_refused"), "{wide}");
    expect_file!["snapshots/status.txt"].assert_eq(&[text, many, wide].join("\n"));
}

#[test]
fn manual_and_completions_come_from_the_program_itself() {
    let output = luciactl().arg("man").output().unwrap();
    assert!(output.status.success() && output_text(&output).contains(".TH luciactl"));
    let page = output_text(&output);
    for part in
        [".SH FILES\n.nf\n", ".SH ENVIRONMENT\n.nf\n", ".SH \"EXIT STATUS\"\n.nf\n", ".SH EXAMPLES\n.nf\n", "NO_COLOR"]
    {
        assert!(page.contains(part), "{part}: {page}");
    }
    assert!(!page.contains("EXTRA") && page.matches(".nf\n").count() == page.matches(".fi\n").count(), "{page}");
    let pages = std::env::temp_dir().join(format!("luciactl-man-{}", std::process::id()));
    let output = luciactl().args(["man", "--into"]).arg(&pages).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    std::fs::create_dir_all(&pages).unwrap();
    let output = luciactl().args(["man", "--into"]).arg(&pages).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    for page in ["luciactl", "luciactl-machines-approve", "luciactl-machines-open"] {
        assert!(pages.join(format!("{page}.1")).exists(), "{page}");
    }
    let page = std::fs::read_to_string(pages.join("luciactl-machines-approve.1")).unwrap();
    let synopsis = page.split(".SH SYNOPSIS\n").nth(1).unwrap().split(".SH").next().unwrap();
    for part in ["\\-\\-disk\\fR \\fIID\\fR", "[\\fB\\-\\-yes\\fR]", "\\fICODE\\fR"] {
        assert!(synopsis.contains(part), "{part}: {synopsis}");
    }
    std::fs::remove_dir_all(&pages).unwrap();
    for shell in ["bash", "zsh", "fish"] {
        let output = luciactl().args(["completions", shell]).output().unwrap();
        assert!(output.status.success() && output_text(&output).contains("machines"), "{shell}");
    }
}

/// The JSON error on standard error.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonError {
    error: JsonErrorBody,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonErrorBody {
    code: String,
    message: String,
    r#type: String,
    #[serde(rename = "cure")]
    hint: Option<String>,
}

#[test]
fn errors_are_json_with_json_flag() {
    let refusal = r#"{"error":{"code":"busy","message":"Wait.","type":"server_error"}}"#;
    let none = r#"{"machines":[],"nodes":[]}"#;
    let answered = |status, body: &str, args: &[&str]| FakeController::new(vec![(status, body.to_owned())]).run(args);
    let nobody = |args: &[&str]| luciactl().args(["--socket", "/nonexistent/socket"]).args(args).output().unwrap();
    let cases = [
        (answered(503, refusal, &["--json", "nodes"]), "busy", 1, false),
        (answered(503, refusal, &["nodes", "-o", "json"]), "busy", 1, false),
        (answered(200, none, &["--json", "nodes"]), "answer_invalid", 1, true),
        (nobody(&["--json", "nodes"]), "unreachable", 69, true),
        (nobody(&["--json", "nodes", "--nothing"]), "usage", 64, false),
        (nobody(&["--json", "machines", "reject", "not-a-code"]), "usage", 64, false),
    ];
    for (output, code, exit, has_hint) in cases {
        let text = String::from_utf8(output.stderr.clone()).unwrap();
        let JsonError { error } = json::from_str(text.trim_end(), 4096, 4).unwrap_or_else(|_| panic!("{text}"));
        assert_eq!((error.code.as_str(), output.status.code()), (code, Some(exit)), "{text}");
        assert!(error.message.len() > 4 && error.r#type == "luciactl_error", "{text}");
        assert_eq!((text.lines().count(), output.stdout.len()), (1, 0), "{text}");
        assert_eq!(error.hint.is_some_and(|hint| hint.len() > 4), has_hint, "{text}");
    }
    let prose = answered(503, refusal, &["nodes"]);
    assert!(String::from_utf8(prose.stderr).unwrap().starts_with("luciactl: "));
}

#[test]
fn hostile_response_cannot_control_the_terminal() {
    let hostile = r#"{"error":{"code":"busy","message":"\u0009x","type":"server_error"}}"#;
    let output = FakeController::new(vec![(503, hostile.to_owned())]).run(&["nodes"]);
    assert!(!output_text(&output).contains('\t'), "{output:?}");
    let output = FakeController::new(vec![(200, nodes_json(NODE))]).run(&["nodes"]);
    assert!(!output_text(&output).contains('\u{1b}'), "{output:?}");
}

#[test]
fn argument_that_is_not_utf8_is_a_usage_error() {
    let word = <std::ffi::OsStr as std::os::unix::ffi::OsStrExt>::from_bytes(b"\xff");
    assert_eq!(luciactl().arg("why").arg(word).output().unwrap().status.code(), Some(64));
}
