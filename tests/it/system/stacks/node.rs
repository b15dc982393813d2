//! A container node with a real Docker and Compose, on which a test runs a second time, as a job would.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use lucia_agent::host::root::Root;
use lucia_agent::stacks::monitor::survey_stacks;
use lucia_agent::stacks::outcome::StackOutcome;
use lucia_agent::stacks::record::{DatedOrder, DeployOptions};
use lucia_agent::stacks::stack::Stack;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::OrderId;
use lucia_proto::stacks::files::StackFiles;
use lucia_proto::stacks::status::StackStatus;
use lucia_proto::test_support::soak::rounds;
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
    mkdir -p /usr/libexec/docker/cli-plugins /etc/docker
    if [ $NEWEST = true ]; then
        ln -s /mnt/compose/docker-compose /usr/libexec/docker/cli-plugins
        echo '{"features": {"containerd-snapshotter": true}}' >/etc/docker/daemon.json
    else
        ln -s /opt/usr/libexec/docker/cli-plugins/docker-compose /usr/libexec/docker/cli-plugins
    fi
    mkdir -p /var/lib/lucia
    echo 'echo $2 >/srv/image/version; tar -C /srv/image -c . | docker import - $1' >/usr/bin/image
    chmod +x /usr/bin/image
    echo 3 >/etc/lucia-test-stack-stable
"#;

/// Returns true on the node. On the host, it runs the calling test on a new node and returns false.
pub(super) fn is_on_node() -> bool {
    is_on_nodes(rounds(1, 2))
}

/// Likewise, and then on a second node, which has the newest Compose and keeps its images in containerd.
pub(super) fn is_on_both_nodes() -> bool {
    is_on_nodes(2)
}

fn is_on_nodes(count: usize) -> bool {
    let program = std::env::current_exe().unwrap();
    if program == Path::new(TEST_PROGRAM) {
        sh(INSTALL);
        start_docker();
        sh(&format!("mkdir -p /srv/image; echo good >/srv/image/version; {IMPORT_IMAGE}"));
        return true;
    }
    [false, true].into_iter().take(count).for_each(|is_newest| run_on_node(program.clone(), is_newest));
    false
}

fn run_on_node(program: PathBuf, is_newest: bool) {
    let test = std::thread::current().name().unwrap().to_owned();
    let docker = workspace().join("target/docker-trixie");
    let compose = workspace().join("target/tools/conda/docker-compose/bin");
    let upper = workspace().join(format!("target/node-tests/{}-stacks", std::process::id()));
    let node = Node::boot(NodeSpec {
        helper: lucia_tests::programs::built_dir().unwrap().join("lucia-qualification"),
        name: "web-1".into(),
        lower: node_root(),
        upper: upper.clone(),
        extra_bind: vec![(program, TEST_PROGRAM.into()), (docker, "/opt".into()), (compose, "/mnt/compose".into())],
        network: None,
        target: None,
    })
    .unwrap();
    let settings = std::env::vars().filter(|(name, _)| name.starts_with("LUCIA_"));
    let settings: Vec<_> =
        settings.map(|(name, value)| format!("{name}={value}")).chain([format!("NEWEST={is_newest}")]).collect();
    let line = settings.iter().map(String::as_str).chain([TEST_PROGRAM, "--exact", "--nocapture", &test]);
    let output = node.exec(&["env"].into_iter().chain(line).collect::<Vec<_>>()).unwrap();
    let log = fs::read_to_string(node.root().join("var/lib/lucia/stacks/.state/shop/deploy.log")).unwrap_or_default();
    node.stop().unwrap();
    let _ = fs::remove_dir_all(upper);
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    eprintln!("{stderr}");
    assert!(stdout.contains("1 passed"), "newest Compose: {is_newest}\n{stdout}\n{log}");
}

pub(super) fn start_docker() {
    // That is containerd's name for the same way of storing layers.
    let dockerd =
        if Path::new("/etc/docker/daemon.json").exists() { DOCKERD.replace("vfs", "native") } else { DOCKERD.into() };
    sh(&format!("systemctl reset-failed; systemd-run -u docker -p Delegate=yes -p Type=notify {dockerd}"));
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
    Digest::of_parts(files.to_parts())
}

pub(super) fn open() -> Stack {
    open_named("shop")
}

pub(super) fn open_named(name: &str) -> Stack {
    Stack::open(&Root::system(), &name.parse().unwrap()).unwrap()
}

/// Returns what the daemon would report.
pub(super) async fn survey() -> StackStatus {
    survey_stacks(&Root::system(), &[].into(), &[].into(), &mut Default::default()).await.stacks.remove(0)
}

pub(super) async fn update() -> StackOutcome {
    open().update(next_order(), OPTIONS, async { Ok(()) }).await.unwrap()
}

pub(super) async fn roll_back(before: UnixTime, options: DeployOptions) -> StackOutcome {
    let mut stack = open();
    stack.return_to(next_order(), stack.revision_before(before).unwrap(), options, async { Ok(()) }).await.unwrap()
}

#[track_caller]
pub(super) fn assert_refused(outcome: &StackOutcome, words: &str) {
    assert!(matches!(outcome, StackOutcome::NotStarted(_)) && outcome.to_string().contains(words), "{outcome:?}");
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
