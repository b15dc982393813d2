//! The demo's machine: it boots an installer, is approved and staged, reboots, and becomes a node.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use lucia_people::api::host_api::{NodeView, NodesView, OnboardingView};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::DiskId;
use lucia_proto::base::text::pluralize;
use lucia_proto::base::time::UnixTime;
use lucia_proto::pki::key::{Fingerprint, VerificationCode};

use super::daemon::{SHORT_TIMEOUT, run_command};
use super::demo_dir::{DemoDir, HOSTNAME, NAME};
use super::directory::Directory;
use super::site::Site;
use super::timeline::{Actor, Timeline};
use super::{DemoError, Options};
use crate::node::{Node, NodeSpec, node_root};
use crate::program::copy_stripped;
use crate::supervisor::DROPPED_CAPABILITIES;

/// The longest wait between two heartbeats: 30 s, plus slack for a busy machine.
const HEARTBEAT_WAIT: Duration = Duration::from_secs(90);
/// An agent with no answer yet retries after 5, 10, then 20 s.
const CERTIFICATE_WAIT: Duration = Duration::from_secs(90);
/// How many heartbeats the demo waits for.
pub(super) const HEARTBEATS: usize = 3;
/// Where the first and the second machine's installers keep their files.
const FIRST: &str = "machine/installer";
const SECOND: &str = "machine/second";
/// The agent in the installer.
pub(super) const AGENT: &str = "lucia-node-agent";

/// What the operator knows once the machine was staged.
pub(super) struct StagedMachine {
    fingerprint: Fingerprint,
    installer_boot: String,
}

pub(super) struct ManagedNode {
    pub(super) node: Node,
    pub(super) node_id: NodeId,
    pub(super) heartbeats: usize,
    until: UnixTime,
}

impl ManagedNode {
    /// The demo's last line.
    pub(super) fn last_line(&self) -> String {
        format!(
            "demo: node {} {HOSTNAME} Managed, {}, certificate until {}",
            self.node_id,
            pluralize(u64::try_from(self.heartbeats).unwrap_or(u64::MAX), "heartbeat"),
            self.until
        )
    }
}

/// Takes an unknown machine to the point where the system, the agent and its orders are on its disk.
pub(super) fn install(site: &mut Site, screen: &Timeline) -> Result<StagedMachine, DemoError> {
    let installer = boot_installer(site, screen)?;
    let installer_boot = installer.boot_id().to_owned();
    site.ctl(&["machines", "open", "--minutes", "15"])?;
    screen.print_entry(Actor::Operator, "luciactl machines open --minutes 15");

    screen.print_entry(Actor::Console, "lucia-node-agent discover");
    let shown = run_on(&installer, &[AGENT, "discover"])?;
    screen.print_entry(Actor::Console, &shown);
    let fingerprint = parse_fingerprint(&shown)?;
    let code: VerificationCode = parse_word_after(&shown, "Verification code:")?;

    screen.print_entry(Actor::Operator, &format!("luciactl machines\n{}", site.ctl(&["machines"])?));
    let disk = compare_fingerprints(site, &fingerprint, &code, screen)?;

    // Start waiting before the approval, as a real installer would.
    let mut waiting = installer.command(&[AGENT, "wait-install", "--timeout", "120"]);
    waiting.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let not_run = |err| DemoError::NotRun { program: AGENT.into(), err };
    let mut waiting = waiting.spawn().map_err(not_run)?;
    let mut stderr = waiting.stderr.take().map(BufReader::new);
    let mut line = String::new();
    if let Some(stderr) = &mut stderr {
        let _ = stderr.read_line(&mut line); // its exit code says more
    }
    screen.print_entry(Actor::Console, &format!("lucia-node-agent wait-install\n{line}"));

    let (code, hex, disk) = (code.to_string(), fingerprint.to_string(), disk.to_string());
    let approve =
        ["machines", "approve", &code, "--fingerprint", &hex, "--hostname", HOSTNAME, "--disk", &disk, "--yes"];
    site.ctl_as_owner(&approve)?;
    screen.print_entry(
        Actor::Person,
        &format!(
            "luciactl machines approve {code} --hostname {HOSTNAME} --disk {disk} --yes \\\n--fingerprint {hex}\n\
             (this also signed the order that admits the machine)"
        ),
    );

    let mut rest = String::new();
    if let Some(mut stderr) = stderr {
        let _ = stderr.read_to_string(&mut rest);
    }
    let granted = waiting.wait_with_output().map_err(not_run)?;
    if !granted.status.success() {
        let command = format!("{AGENT} wait-install");
        return Err(DemoError::CommandFailed {
            command,
            status: granted.status.to_string(),
            output: rest.trim().to_owned(),
        });
    }
    screen.print_entry(Actor::Console, &format!("granted\n{}", String::from_utf8_lossy(&granted.stdout)));
    let guarded = run_on(&installer, &[AGENT, "installation-guard"])?;
    screen.print_entry(Actor::Console, &format!("lucia-node-agent installation-guard\n{guarded}"));
    screen.print_entry(
        Actor::Console,
        "(an installer would now erase the disk and install Debian; the demo has a system ready in /target)",
    );
    let staged = run_on(&installer, &[AGENT, "stage-managed", "--root", "/target"])?;
    screen.print_entry(Actor::Console, &format!("lucia-node-agent stage-managed --root /target\n{staged}"));
    installer.stop()?;
    screen.print_entry(Actor::Console, "powered off");
    Ok(StagedMachine { fingerprint, installer_boot })
}

/// Checks that both ends show the same two values before anything is approved.
fn compare_fingerprints(
    site: &Site,
    fingerprint: &Fingerprint,
    code: &VerificationCode,
    screen: &Timeline,
) -> Result<DiskId, DemoError> {
    let view: OnboardingView = site.ctl_json(&["machines"])?;
    let not_shown = |what| DemoError::NotShown { what, output: format!("{view:?}") };
    let machine = view.machines.iter().find(|machine| machine.verification_code == *code);
    let machine = machine.ok_or_else(|| not_shown("the machine"))?;
    check_equal("the fingerprint", fingerprint, &machine.fingerprint)?;
    let ([console, its_rest], [controller, theirs]) = (fingerprint.display_rows(), machine.fingerprint.display_rows());
    screen.print_entry(
        Actor::Operator,
        &format!(
            "compares\n  console     {console}\n              {its_rest}\n  controller  {controller}\n              {theirs}\n  \
             the same"
        ),
    );
    let disk = machine.inventory.disks.first().ok_or_else(|| not_shown("a disk"))?;
    Ok(disk.id.clone())
}

fn check_equal<T: PartialEq + ToString>(what: &'static str, one: &T, other: &T) -> Result<(), DemoError> {
    if one == other {
        return Ok(());
    }
    Err(DemoError::Mismatch { what, one: one.to_string(), other: other.to_string() })
}

/// Boots the installer: Debian with the agent, its settings and the root certificate from the operator.
fn boot_installer(site: &Site, screen: &Timeline) -> Result<Node, DemoError> {
    let place = &site.place;
    let laid = write_installer_files(place, FIRST).and_then(|()| write_fake_disk(&place.path("machine/disks")));
    laid.map_err(|err| DemoError::Io { path: place.path("machine"), err })?;
    let target = Some(place.path("machine/installed"));
    let node = Node::boot(NodeSpec { target, ..node_spec(site, "installer", FIRST) })?;
    screen.print_entry(Actor::Console, &format!("booted the installer, boot id {}", node.boot_id()));
    Ok(node)
}

/// Boots another machine with the same installer, at another address.
pub(super) fn boot_second_installer(site: &Site) -> Result<Node, DemoError> {
    let place = &site.place;
    write_installer_files(place, SECOND).map_err(|err| DemoError::Io { path: place.path(SECOND), err })?;
    let network = Some(site.network.plug(2));
    Ok(Node::boot(NodeSpec { network, ..node_spec(site, "installer", SECOND) })?)
}

fn node_spec(site: &Site, name: &str, upper: &str) -> NodeSpec {
    NodeSpec {
        helper: site.place.helper.clone(),
        name: name.into(),
        lower: node_root(),
        upper: site.place.path(upper),
        extra_bind: vec![(site.place.path("machine/disks"), "/sys/block".into())],
        network: Some(site.network.plug(1)),
        target: None,
    }
}

fn write_installer_files(place: &DemoDir, upper: &str) -> std::io::Result<()> {
    let root = place.path(upper).join("root");
    fs::create_dir_all(root.join("usr/bin"))?;
    fs::create_dir_all(root.join("etc/lucia"))?;
    copy_stripped(&place.program(AGENT), &root.join("usr/bin").join(AGENT))?;
    fs::copy(place.root_file(), root.join("etc/lucia/root.pem"))?;
    let settings = format!("controller-url = \"https://10.73.0.1:8443\"\ncontroller-name = \"{NAME}\"\n");
    fs::write(root.join("etc/lucia/agent.toml"), settings)
}

/// Fakes one disk as the kernel would show it. The host's own disks are hidden, even their names.
fn write_fake_disk(disks: &Path) -> std::io::Result<()> {
    let disk = disks.join("vda");
    fs::create_dir_all(&disk)?;
    for (name, value) in [("size", "134217728"), ("removable", "0"), ("ro", "0"), ("serial", "LUCIA-DEMO")] {
        fs::write(disk.join(name), format!("{value}\n"))?;
        fs::set_permissions(disk.join(name), fs::Permissions::from_mode(0o444))?;
    }
    Ok(())
}

/// Boots the staged system. The worker has the owner's admission order, so the node becomes Managed.
pub(super) fn boot_managed(
    site: &mut Site,
    order: StagedMachine,
    options: &Options,
    screen: &Timeline,
) -> Result<ManagedNode, DemoError> {
    if options.late_directory {
        site.directory = None;
        screen.print_entry(Actor::Directory, "slapd is stopped");
    }
    if let Some(seconds) = options.heartbeat_seconds {
        let path = site.place.path("machine/installed/root/etc/lucia-test-heartbeat");
        fs::write(&path, seconds.to_string()).map_err(|err| DemoError::Io { path, err })?;
    }
    let node = Node::boot(node_spec(site, HOSTNAME, "machine/installed"))?;
    if node.boot_id() == order.installer_boot {
        let output = node.boot_id().to_owned();
        return Err(DemoError::NotShown { what: "a boot id that differs from the installer's", output });
    }
    screen.print_entry(Actor::Node, &format!("booted from its disk, boot id {}", node.boot_id()));
    let enter = format!(
        "nsenter --target={} --all -- setpriv --bounding-set={DROPPED_CAPABILITIES} \"${{@:-bash}}\"",
        node.leader_pid()
    );
    let made = site.place.write_command("node", node.leader_pid(), &enter);
    made.map_err(|err| DemoError::Io { path: site.place.path("node"), err })?;
    wait_for_admission(site, screen)?;
    if options.late_directory {
        check_late_directory(site, screen)?;
    }

    let id = order.fingerprint.node_id();
    let until = site.wait("the node's certificate", CERTIFICATE_WAIT, |site| {
        // Poll the list: asking for a node that does not exist yet would log a refusal each time.
        let nodes: NodesView = site.ctl_json(&["nodes"]).ok()?;
        nodes.nodes.into_iter().find(|node| node.node_id == id)?.certificate_expires_at
    })?;
    screen.print_entry(Actor::Worker, &format!("signed its certificate, valid until {until}"));
    let seen = wait_for_heartbeat(site, &id, 1)?;
    screen.print_entry(Actor::Node, &format!("heartbeat 1, {:?}", seen.node.state));
    // It exits with 1 until the agent has read the reply.
    let why = site.wait("the agent to report that it is healthy", SHORT_TIMEOUT, |_| {
        run_on(&node, &["/usr/lib/lucia/agent/lucia-node-agent", "why"]).ok()
    })?;
    screen.print_entry(Actor::Node, &format!("lucia-node-agent why\n{why}"));
    Ok(ManagedNode { node, node_id: id, heartbeats: 1, until })
}

/// Checks that the worker signs nothing that the node could not use, logs why, and resumes by itself.
fn check_late_directory(site: &mut Site, screen: &Timeline) -> Result<(), DemoError> {
    let waits = site.wait("the worker's reason for waiting", SHORT_TIMEOUT, |site| site.worker_wait_reason())?;
    screen.print_entry(Actor::Worker, &format!("is not signing yet\n{waits}"));
    let nodes: NodesView = site.ctl_json(&["nodes"])?;
    if nodes.nodes.iter().any(|node| node.certificate_expires_at.is_some()) {
        return Err(DemoError::NotShown { what: "a node without a certificate", output: format!("{nodes:?}") });
    }
    site.directory = Some(Directory::restart(&site.place, site.network.netns_pid())?);
    screen.print_entry(Actor::Directory, "slapd is running again");
    Ok(())
}

/// Waits until the controller has this many heartbeats from the node.
pub(super) fn wait_for_heartbeat(site: &mut Site, id: &NodeId, number: usize) -> Result<NodeView, DemoError> {
    site.wait("a heartbeat", HEARTBEAT_WAIT, |site| {
        site.ctl_json::<NodeView>(&["nodes", "show", id.as_str()]).ok().filter(|view| view.samples.len() >= number)
    })
}

/// Waits until the worker reports that it verified the owner's order.
fn wait_for_admission(site: &mut Site, screen: &Timeline) -> Result<(), DemoError> {
    // Messages may be reworded; the machine-readable output is stable.
    site.wait("the worker's result for the order", SHORT_TIMEOUT, |site| {
        site.ctl_as_owner(&["orders", "--json"]).ok().filter(|output| output.contains(r#""state":"done""#))
    })?;
    let drafts = site.ctl_as_owner(&["orders"])?;
    screen.print_entry(Actor::Person, &format!("luciactl orders\n{drafts}"));
    Ok(())
}

/// Runs a program on the machine and returns its output.
pub(super) fn run_on(node: &Node, arguments: &[&str]) -> Result<String, DemoError> {
    run_command(&mut node.command(arguments)).map_err(|err| match err {
        DemoError::CommandFailed { status, output, .. } => {
            DemoError::CommandFailed { command: arguments.join(" "), status, output }
        }
        err => err,
    })
}

/// Parses the fingerprint on a machine's screen: two rows in a frame.
pub(super) fn parse_fingerprint(shown: &str) -> Result<Fingerprint, DemoError> {
    let label = "Fingerprint:";
    let rest = shown.split(label).nth(1).unwrap_or_default();
    let digits: String = rest.chars().filter(char::is_ascii_hexdigit).take(64).collect();
    Fingerprint::parse_lenient(&digits).map_err(|_| DemoError::NotShown { what: label, output: shown.to_owned() })
}

/// Parses the word after `label` in human-readable output.
pub(super) fn parse_word_after<T: std::str::FromStr>(shown: &str, label: &'static str) -> Result<T, DemoError> {
    let word = shown.split(label).nth(1).and_then(|rest| rest.split_whitespace().next());
    let value = word.and_then(|word| word.parse().ok());
    value.ok_or_else(|| DemoError::NotShown { what: label, output: shown.to_owned() })
}
