//! A container node with a real Docker and Compose, on which a test runs a second time, as a job would.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use lucia_agent::host::root::Root;
use lucia_agent::stacks::deploy::Stack;
use lucia_agent::stacks::outcome::StackOutcome;
use lucia_agent::stacks::record::{DatedOrder, DeployOptions};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::OrderId;
use lucia_proto::stacks::files::StackFiles;
use lucia_proto::test_support::stack_files;
use lucia_qualification::docker::{DOCKERD, IMPORT_IMAGE};
use lucia_qualification::node::{Node, NodeSpec, node_root};
use lucia_qualification::workspace;

pub(super) const DIRECTORY: &str = "/var/lib/lucia/stacks/shop";
pub(super) const OPTIONS: DeployOptions =
    DeployOptions { timeout_seconds: 120, roll_back: true, overwrite: false, update_images: false, adopt: false };

const TEST_PROGRAM: &str = "/mnt/test";
/// `image NAME TEXT` makes an image whose `/version` is that text.
const INSTALL: &str = r#"
    for program in dockerd docker containerd containerd-shim-runc-v2 runc busybox docker-registry; do
        ln -s "$(find /opt/usr/bin /opt/usr/sbin -name $program | head -n 1)" /usr/bin/$program
    done
    ln -s /opt/usr/libexec/docker /usr/libexec/docker
    mkdir -p /var/lib/lucia
    echo 'echo $2 >/srv/image/version; tar -C /srv/image -c . | docker import - $1' >/usr/bin/image
    chmod +x /usr/bin/image
    echo 3 >/etc/lucia-test-stack-stable
"#;

/// Returns true on the node. On the host, it runs the calling test on a new node and returns false.
pub(super) fn is_on_node() -> bool {
    let program = std::env::current_exe().unwrap();
    if program == Path::new(TEST_PROGRAM) {
        sh(INSTALL);
        start_docker();
        sh(&format!("mkdir -p /srv/image; echo good >/srv/image/version; {IMPORT_IMAGE}"));
        return true;
    }
    let test = std::thread::current().name().unwrap().to_owned();
    let docker = workspace().join("target/docker-trixie");
    let upper = workspace().join(format!("target/node-tests/{}-stacks", std::process::id()));
    let node = Node::boot(NodeSpec {
        helper: program.parent().unwrap().with_file_name("lucia-qualification"),
        name: "web-1".into(),
        lower: node_root(),
        upper: upper.clone(),
        extra_bind: vec![(program, TEST_PROGRAM.into()), (docker, "/opt".into())],
        network: None,
        target: None,
    })
    .unwrap();
    let settings = std::env::vars().filter(|(name, _)| name.starts_with("LUCIA_"));
    let settings: Vec<_> = settings.map(|(name, value)| format!("{name}={value}")).collect();
    let line = settings.iter().map(String::as_str).chain([TEST_PROGRAM, "--exact", "--nocapture", &test]);
    let output = node.exec(&["env"].into_iter().chain(line).collect::<Vec<_>>()).unwrap();
    let log = fs::read_to_string(node.root().join("var/lib/lucia/stacks/.state/shop/deploy.log")).unwrap_or_default();
    node.stop().unwrap();
    let _ = fs::remove_dir_all(upper);
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    eprintln!("{stderr}");
    assert!(stdout.contains("1 passed"), "{stdout}\n{log}");
    false
}

pub(super) fn start_docker() {
    sh(&format!("systemctl reset-failed; systemd-run -u docker -p Delegate=yes -p Type=notify {DOCKERD}"));
}

#[track_caller]
#[expect(clippy::disallowed_methods, reason = "the test is root on the node")]
pub(super) fn sh(line: &str) -> String {
    let output = std::process::Command::new("sh").args(["-ec", line]).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// Returns a service whose container runs `script` and then waits. `more` is further members of its YAML mapping.
pub(super) fn service(name: &str, script: &str, more: &str) -> String {
    let image = if more.contains("image:") || more.contains("build:") { "" } else { "image: 'app:1'," };
    let command = format!("[sh, -ec, 'trap exit TERM; {script}; sleep 3600 & wait']");
    format!("  {name}: {{{image} network_mode: none, command: {command}, {more}}}\n")
}

/// Returns a revision with this text below `services:`, and these other files.
pub(super) fn revision(services: &str, others: &[(&str, &str)]) -> StackFiles {
    let compose = format!("services:\n{services}");
    stack_files(&[&[("compose.yaml", compose.as_str())], others].concat())
}

pub(super) fn id_of(files: &StackFiles) -> Digest {
    files.values().fold(Digest::ZERO, |id, file| id.next_in_chain(&file.bytes))
}

pub(super) fn open() -> Stack {
    Stack::open(&Root::system(), &"shop".parse().unwrap()).unwrap()
}

/// Returns an order that is later than all before it.
pub(super) fn next_order() -> DatedOrder {
    static SECONDS: AtomicU64 = AtomicU64::new(1_800_000_000);
    let seconds = SECONDS.fetch_add(1, Ordering::Relaxed);
    DatedOrder { id: OrderId::from_head_json(&seconds.to_string()), signed_at: UnixTime::from_secs(seconds) }
}

pub(super) async fn deploy(files: &StackFiles, options: DeployOptions) -> StackOutcome {
    open().deploy(next_order(), id_of(files), files, options, async { Ok(()) }).await.unwrap()
}

/// Returns the id, state and name of every container.
pub(super) fn containers() -> Vec<String> {
    sh("docker ps --all --no-trunc --format '{{.Names}} {{.State}} {{.ID}}' | sort").lines().map(Into::into).collect()
}

/// Returns what a service's container sees in a file.
#[track_caller]
pub(super) fn read_in(service: &str, path: &str) -> String {
    sh(&format!("docker exec $(docker ps -qf label=com.docker.compose.service={service}) cat {path}"))
}
