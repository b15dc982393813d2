//! The tables and vectors in documents come from the code. `UPDATE_EXPECT=1` writes them again, between a line
//! `<!-- generated: NAME -->` and the next `<!-- end -->`.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use lucia_agent::client::{CallError, hint};
use lucia_proto::base::code::{AgentAction, Code};
use lucia_proto::base::limits;
use lucia_proto::base::text::{format_bytes, format_duration};
use lucia_proto::calls::{Caller, Endpoint};
use lucia_proto::orders::OrderCode;
use serde_json::Value;

use super::tree;

fn table<const N: usize>(head: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let line = |cells: [String; N]| format!("| {} |\n", cells.map(|cell| cell.replace('|', "\\|")).join(" | "));
    let rows: String = rows.into_iter().map(line).collect();
    format!("{}|{}\n{rows}", line(head.map(str::to_owned)), "---|".repeat(N))
}

fn fenced(language: &str, text: &str) -> String {
    format!("```{language}\n{}\n```\n", text.trim_end())
}

fn vector(name: &str) -> String {
    let language = if name.ends_with(".json") { "json" } else { "text" };
    fenced(language, &tree::read(&format!("tests/vectors/{name}")))
}

/// A signed vector, and its decoded payload.
fn envelope(name: &str) -> String {
    let signed: Value = serde_json::from_str(&tree::read(&format!("tests/vectors/{name}"))).expect("JSON");
    let payload = STANDARD.decode(signed["payload"].as_str().expect("a payload")).expect("base64");
    format!("{}\n{}", vector(name), fenced("json", &String::from_utf8_lossy(&payload)))
}

fn calls_table() -> String {
    let row = |call: &Endpoint| {
        // The protocol says "device" where the code says "machine".
        let name = format!("{call:?}").replace("Machine", "Device").chars().fold(String::new(), |mut name, letter| {
            name.extend((letter.is_uppercase() && !name.is_empty()).then_some('-'));
            name.push(letter.to_ascii_lowercase());
            name
        });
        let who = match call.caller() {
            Caller::Anyone => "anyone",
            Caller::WindowOpen => "anyone, while the window is open",
            Caller::Provisioning => "any key, with a proof",
            Caller::WithJoinToken => "any key, with a proof and a claim",
            Caller::Registering => "anyone, if registration is enabled",
            Caller::Machine => "a discovered key, with a proof",
            Caller::Barred => "a removed node, by its key",
            Caller::Node => "a node, with a proof and its certificate",
        };
        [name, format!("`{} {}`", call.method(), call.path()), who.to_owned(), call.body_max().to_string()]
    };
    table(["call", "method and path", "who may call", "body"], Endpoint::ALL.iter().map(row))
}

/// Returns the fix for a code that only people's calls return. The agent has the fixes for the others.
const fn people_hint(code: Code) -> Option<&'static str> {
    Some(match code {
        Code::InvalidOnboardingRequest => "correct the value that the message names",
        Code::ActorRequired => "run `luciactl login`, and have your key approved on the worker's host",
        Code::RoleRequired => "use an owner's key instead of a viewer's key or a token",
        Code::MachineNotFound | Code::NotPending | Code::NotRejected | Code::DiscoveryExpired => {
            "check the machine's state with `luciactl machines`"
        }
        Code::UnknownNode | Code::NotFrozen => "check the node's name and state with `luciactl nodes`",
        Code::IneligibleDisk => "approve the machine with a fixed, writable disk",
        Code::HostnameInUse => "choose another name, or approve the machine with `--replaces NAME`",
        Code::KeyBarred => "give the machine a new key: run `lucia-node-agent leave`, then join again",
        Code::DraftNotFound => "check the code with `luciactl orders`",
        Code::PasskeyNotFound | Code::SessionNotFound | Code::TokenNotFound | Code::ScriptNotFound => {
            "list them again; it may have expired or been removed"
        }
        Code::ResultNotFound => "check the order's progress with `luciactl orders result CODE`",
        Code::OrderRefused => "look up the code from the message in the next table",
        Code::OwnersSign => "run the command as an owner, after `luciactl login`",
        Code::NoRoster => "add the first owner: run `luciactl login`, and approve the key on the worker's host",
        Code::AskFailed => "read the node's reason in the message",
        Code::NodeUnreachable => "retry, or run `luciactl why NAME`",
        Code::InvalidSshKey
        | Code::SshKeyNotFound
        | Code::DuplicateSshKey
        | Code::TooManySshKeys
        | Code::SshKeyListFull => "none needed; it appears only in old audit logs",
        _ => return None,
    })
}

fn codes_table() -> String {
    let row = |code: &Code| {
        let action = match code.agent_action() {
            AgentAction::SignAgain => "sign again",
            AgentAction::BackOff => "back off",
            AgentAction::AwaitPerson => "wait for a person",
            AgentAction::Hourly => "retry rarely",
            AgentAction::Report => "fix the client",
        };
        [format!("`{}`", code.as_str()), code.status().to_string(), code.describe().to_owned(), action.to_owned()]
    };
    table(
        ["code", "status", "meaning", "action"],
        Code::ALL.iter().filter(|code| people_hint(**code).is_none()).map(row),
    )
}

fn hints_table() -> String {
    let row = |code: &Code| {
        let refused = CallError::Refused { code: *code, message: String::new(), retry_after: None };
        let hint = people_hint(*code).unwrap_or_else(|| hint::for_error(&refused));
        [format!("`{}`", code.as_str()), code.describe().to_owned(), hint.to_owned()]
    };
    let mut rows: Vec<_> = Code::ALL.iter().map(row).collect();
    rows.sort();
    table(["code", "meaning", "what to do"], rows)
}

fn order_hints_table() -> String {
    let mut rows: Vec<_> =
        OrderCode::ALL.iter().map(|code| [format!("`{}`", code.as_str()), code.hint().to_owned()]).collect();
    rows.sort();
    table(["code", "what to do"], rows)
}

/// The paragraph of a program's help that lists its exit codes.
fn exit_codes(source: &str) -> String {
    let text = tree::read(source);
    let (_, rest) = text.split_once("Exit codes:\n").unwrap_or_else(|| panic!("{source} lists no exit codes"));
    let paragraph = rest.split("\n\n").next().and_then(|rest| rest.split("\";").next()).unwrap_or_default();
    fenced("text", paragraph)
}

fn limit_table() -> String {
    let sizes = [
        ("bytes in a report", limits::REPORT_MAX),
        ("bytes in the report of `discover`", limits::DISCOVER_REPORT_MAX),
        ("bytes in the proof header", limits::PROOF_HEADER_MAX),
        ("bytes in an answer", limits::ANSWER_MAX),
        ("levels of JSON", limits::JSON_DEPTH_MAX),
        ("bytes in a public key's PEM", limits::PUBLIC_KEY_PEM_MAX),
        ("bytes in a CSR's PEM", limits::CSR_PEM_MAX),
        ("bytes in a chain's PEM", limits::CHAIN_PEM_MAX),
        ("certificates in a chain", limits::CHAIN_CERTIFICATES_MAX),
        ("bytes in an enrollment answer's payload", limits::SIGNED_PAYLOAD_MAX),
        ("bytes in a bundle's payload", limits::BUNDLE_PAYLOAD_MAX),
        ("bytes in a roster's payload", limits::ROSTER_PAYLOAD_MAX),
        ("bytes in a worker time's payload", limits::FRESHNESS_FILE_MAX),
        ("bytes in `intentJson`", limits::ORDER_MAX),
        ("bytes in an order's body", limits::ORDER_BODY_MAX),
        ("bytes in `clientDataJson`", limits::CLIENT_DATA_MAX),
        ("bytes in a script within an order", limits::SCRIPT_MAX),
        ("bytes in each part of a job's output", limits::OUTPUT_PART_MAX),
        ("nodes in an order", limits::ORDER_NODES_MAX),
        ("former starts in a heartbeat", limits::FORMER_STARTS_MAX),
        ("outcomes in a heartbeat", limits::OUTCOMES_MAX),
        ("results in a call", limits::RESULTS_PER_CALL_MAX),
        ("running jobs in a call", limits::JOBS_RUNNING_MAX),
        ("asks or answers in a call", limits::QUERIES_MAX),
        ("machines from one address that wait for approval", limits::DISCOVERED_PER_SOURCE_MAX),
    ];
    let times: [(&str, Duration); 15] = [
        ("lifetime of a challenge", limits::CHALLENGE_LIFETIME),
        ("from discovery to approval", limits::DISCOVERY_SESSION),
        ("between two changes of inventory", limits::INVENTORY_CHANGE_INTERVAL),
        ("from approval to grant", limits::INSTALL_AUTHORITY),
        ("from grant to first heartbeat", limits::PROGRESS_LIFETIME),
        ("between heartbeats", limits::HEARTBEAT_INTERVAL),
        ("a node is online after a heartbeat for", limits::HEARTBEAT_FRESH),
        ("a `requests` call is held for at most", limits::REQUESTS_LONG_POLL_MAX),
        ("lifetime of a certificate", limits::LEAF_LIFETIME),
        ("renew with less left than", limits::RENEW_UNDER),
        ("ask for the worker time every", limits::FRESHNESS_INTERVAL),
        ("repeat one nonce for", limits::FRESHNESS_QUERY_LIFETIME),
        ("lifetime of a worker time", limits::FRESHNESS_MAX),
        ("lifetime of a one-time order", limits::ORDER_LIFETIME_MAX),
        ("an order may be ahead of the worker time by", limits::ORDER_AHEAD),
    ];
    let rate = ["proofs per second from one node".to_owned(), limits::PROOFS_PER_SECOND.to_string()];
    let sizes = sizes.map(|(what, most)| [what.to_owned(), most.to_string()]);
    let times = times.map(|(what, time)| [what.to_owned(), format_duration(time)]);
    format!("{}\n{}", table(["what", "at most"], sizes.into_iter().chain([rate])), table(["what", "time"], times))
}

fn format_size(bytes: usize) -> String {
    if bytes >= 1 << 20 { format!("{} MiB", bytes >> 20) } else { format!("{} KiB", bytes >> 10) }
}

/// The limits that an admin can meet.
fn admin_limit_table() -> String {
    let seconds = |count: u32| format_duration(Duration::from_secs(count.into()));
    let rows = [
        ("Machines and nodes of a site; `limits.devices` is lower by default", limits::MACHINES_MAX.to_string()),
        ("Nodes in a fleet's lifetime, including removed ones", limits::REGISTER_NODES_MAX.to_string()),
        ("Machines from one address that wait for approval", limits::DISCOVERED_PER_SOURCE_MAX.to_string()),
        ("Active join tokens", limits::JOIN_TOKENS_MAX.to_string()),
        ("Uses of a join token", limits::JOIN_TOKEN_USES_MAX.to_string()),
        ("Lifetime of a join token", format_duration(limits::JOIN_TOKEN_LIFETIME_MAX)),
        ("Lifetime of a node's certificate", format_duration(limits::LEAF_LIFETIME)),
        ("Owners and viewers", limits::OWNERS_MAX.to_string()),
        ("Keys of one person", limits::OWNER_KEYS_MAX.to_string()),
        ("Passkeys of one person, for signing in", limits::PASSKEYS_PER_OWNER_MAX.to_string()),
        ("API tokens of one owner", limits::TOKENS_PER_OWNER_MAX.to_string()),
        ("Lifetime of an API token", format_duration(limits::TOKEN_LIFETIME_MAX)),
        ("Calls per second with one API token", limits::TOKEN_CALLS_PER_SECOND.to_string()),
        ("A session on the page", format_duration(limits::SESSION_LIFETIME)),
        ("A session on the page that is not used", format_duration(limits::SESSION_IDLE)),
        ("Nodes in one order; `luciactl` splits larger jobs", limits::ORDER_NODES_MAX.to_string()),
        (
            "Lifetime of an order, except for SSH keys, stacks, schedules and checks",
            format_duration(limits::ORDER_LIFETIME_MAX),
        ),
        ("Orders in the controller's list", limits::DRAFTS_MAX.to_string()),
        ("Installed packages of a node; with more, they are unknown", limits::INSTALLED_PACKAGES_MAX.to_string()),
        ("Lists of packages from one node in an hour", limits::PACKAGE_LISTS_PER_HOUR.to_string()),
        ("Memory for the fleet's distinct packages, about 200,000", format_size(limits::PACKAGES_SHARED_MAX)),
        ("Age of the history of packages", format_duration(limits::PACKAGE_HISTORY_AGE_MAX)),
        (
            "That history for one node, about 9000 changes on up to 1024 occasions",
            format_size(limits::PACKAGE_HISTORY_MAX),
        ),
        ("Size of a script", format_size(limits::SCRIPT_FILE_MAX)),
        ("Size of a script that is saved, scheduled, a check, or typed on the page", format_size(limits::SCRIPT_MAX)),
        ("Arguments of a script", limits::SCRIPT_ARGUMENTS_MAX.to_string()),
        ("A script's `--env`, and again its `--secret-env`", limits::SCRIPT_VARIABLES_MAX.to_string()),
        ("Size of a script's secrets together", format_size(limits::SECRETS_BYTES_MAX)),
        ("A script's `--timeout`", seconds(limits::SCRIPT_SECONDS_ALLOWED)),
        ("The same, if the node's `max-timeout` allows it", seconds(limits::SCRIPT_SECONDS_MAX)),
        ("A script's memory, without `--memory`", format!("{} MiB", limits::SCRIPT_MEMORY_DEFAULT_MIB)),
        ("Scripts that run at once on a node", limits::SCRIPTS_AT_ONCE.to_string()),
        ("Output in a result, from its start and again from its end", format_size(limits::OUTPUT_PART_MAX)),
        ("Output of one script that its node stores", format_size(limits::WHOLE_OUTPUT_MAX)),
        ("Size of the files in one copy", format_bytes(limits::COPY_BYTES_MAX)),
        ("Files and directories in one copy", limits::COPY_ENTRIES_MAX.to_string()),
        ("Time for a node to receive or send a copy", format_duration(limits::COPY_TIME_MAX)),
        ("Copies on the controller", format_bytes(limits::COPIES_STORED_MAX)),
        ("Those of one person or node", format_bytes(limits::COPIES_PER_SENDER_MAX)),
        ("Schedules in a fleet", limits::SCHEDULES_MAX.to_string()),
        ("Time until a schedule's end", format_duration(limits::SCHEDULE_LIFETIME_MAX)),
        ("A schedule's `--window`", format_duration(*limits::SCHEDULE_WINDOW.end())),
        ("Checks in a fleet", limits::CHECKS_MAX.to_string()),
        ("A check's `--timeout`", seconds(*limits::CHECK_TIMEOUT_SECONDS.end())),
        ("What a check reads of a response or of a script's output", format_size(limits::CHECK_READ_MAX)),
        ("Stacks on a node", limits::STACKS_PER_NODE_MAX.to_string()),
        ("Size of a stack's files", format_size(limits::STACK_BYTES_MAX)),
        ("Files in a stack", limits::STACK_FILES_MAX.to_string()),
        ("Directories in a stack", limits::STACK_DIRECTORIES_MAX.to_string()),
        ("Revisions of a stack that a node keeps", limits::STACK_REVISIONS_MAX.to_string()),
        ("A stack's `--timeout`", seconds(*limits::STACK_TIMEOUT_SECONDS.end())),
        ("Time to download a stack or an agent", format_duration(limits::DOWNLOAD_TIME_MAX)),
    ];
    table(["What", "At most"], rows.map(|(what, most)| [what.to_owned(), most]))
}

fn render_block(name: &str) -> String {
    match name.split_once(' ').unwrap_or((name, "")) {
        ("vector", file) => vector(file),
        ("envelope", file) => envelope(file),
        ("exit-codes", source) => exit_codes(source),
        ("calls", "") => calls_table(),
        ("codes", "") => codes_table(),
        ("limits", "") => limit_table(),
        ("admin-limits", "") => admin_limit_table(),
        ("cures", "") => hints_table(),
        ("order-cures", "") => order_hints_table(),
        _ => panic!("no block is called `{name}`"),
    }
}

fn assert_up_to_date(document: &str) {
    let text = tree::read(document);
    let mut parts = text.split("<!-- generated: ");
    let mut wanted = parts.next().unwrap_or_default().to_owned();
    assert_ne!(wanted, text, "{document} has no generated block");
    for part in parts {
        let (name, rest) = part.split_once(" -->\n").expect("the end of the marker");
        let (_, after) = rest.split_once("<!-- end -->").expect("an end marker");
        wanted.extend(["<!-- generated: ", name, " -->\n", &render_block(name), "\n<!-- end -->", after]);
    }
    if wanted != text {
        let update = std::env::var_os("UPDATE_EXPECT").is_some();
        assert!(
            update,
            "{document} is out of date; run `UPDATE_EXPECT=1 cargo test --workspace --test it tidy::generated`"
        );
        std::fs::write(tree::root().join(document), wanted).expect("a writable document");
    }
}

#[test]
fn the_protocol_has_the_current_calls_codes_limits_and_vectors() {
    assert_up_to_date("docs/protocol.md");
}

#[test]
fn troubleshooting_lists_every_code_with_its_hint() {
    assert_up_to_date("docs/troubleshooting.md");
}

#[test]
fn exit_codes_are_those_in_each_programs_help() {
    assert_up_to_date("docs/exit-codes.md");
}

#[test]
fn the_page_of_limits_has_the_current_values() {
    assert_up_to_date("docs/limits.md");
}

#[test]
fn the_page_of_metrics_names_every_metric() {
    let page = tree::read("docs/metrics.md");
    for (file, before_name) in [("metrics.rs", "_metric("), ("metrics/nodes.rs", ": Family =")] {
        let source = tree::read(&format!("controller/src/{file}"));
        let starts = source.split(before_name).skip(1).map(|rest| rest.trim_start().trim_start_matches('('));
        let names: Vec<_> = starts.filter_map(|rest| rest.strip_prefix('"')?.split('"').next()).collect();
        let missing: Vec<_> = names.iter().filter(|name| !page.contains(&format!("`{name}`"))).collect();
        assert!(names.len() > 20 && missing.is_empty(), "of {names:?}, docs/metrics.md lacks {missing:?}");
    }
}

/// lintian checks this only in source packages, which we do not build.
#[test]
fn copyright_file_has_the_text_of_every_license() {
    let copyright = tree::read("debian/copyright");
    let expressions = copyright.lines().filter_map(|line| line.strip_prefix("License: "));
    for name in expressions.flat_map(|line| line.split([' ', ','])).filter(|word| !["", "and", "or"].contains(word)) {
        assert!(
            copyright.contains(&format!("\n\nLicense: {name}\n ")),
            "add the text of {name} to debian/copyright.sh"
        );
    }
}
