//! What each step gets: a network with no way out, DHCP and DNS, the web server, and a new site with its owner.

use std::cell::RefCell;
use std::fmt::Display;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{fs, io};

use lucia_people::api::host_api::NodeView;
use lucia_proto::base::digest::Digest;
use lucia_proto::node::liveness::Liveness;
use lucia_proto::pki::key::Fingerprint;
use serde_json::Value;

use super::accelerator::Accelerator;
use super::check::{ensure, pause, wait_until};
use super::fixture::Fixture;
use super::guest::{Guest, GuestHost, Hardware};
use super::web::{WebRoots, WebServer};
use crate::demo::timeline::now;
use crate::node::Node;
use crate::packages::Suite;
use crate::program::Program;
use crate::quickstart::{GUIDE, Lab, PASSPHRASE, Quickstart, URL, first_block};
use crate::terminal::Terminal;

/// The name of the node under test.
pub(super) const NODE: &str = "web-1";
/// The repository's address in docs/examples.
pub(super) const REPOSITORY_URL: &str = "http://packages.example.org/lucia";
/// The address of `controller.example.org`.
pub(super) const SITE_ADDRESS: &str = "10.73.0.11";
/// With KVM, in seconds.
const WAIT_LIMIT: u64 = 60;

/// What all steps of a run share.
#[derive(Debug)]
pub(super) struct RunContext {
    pub(super) fixture: Fixture,
    pub(super) helper: PathBuf,
    pub(super) repository: PathBuf,
    pub(super) accelerator: Accelerator,
    pub(super) seed: u64,
}

#[derive(Debug)]
pub(super) struct Rig<'a> {
    pub(super) context: &'a RunContext,
    pub(super) dir: PathBuf,
    pub(super) fleet: Quickstart,
    step: &'static str,
    started: Instant,
    log: RefCell<Vec<String>>,
    _dns: Terminal,
    pub(super) web: WebServer,
    pub(super) lab: Lab,
}

impl<'a> Rig<'a> {
    pub(super) fn start(context: &'a RunContext, step: &'static str) -> io::Result<Self> {
        let (dir, started) = (context.fixture.step_dir(step), now());
        let lab = Lab::new(&context.helper, &dir, &context.repository)?;
        let (repository, mirrors) = (context.repository.clone(), context.fixture.join("mirrors"));
        let web = WebServer::start(lab.network(), WebRoots { repository, examples: dir.join("examples"), mirrors })?;
        let mut fleet = Quickstart::boot(&lab, Suite::Trixie, 0)?;
        let lines = first_block(GUIDE)?.into_iter().take_while(|(_, line)| !line.contains("machines approve"));
        fleet.type_lines(lines.collect(), None)?;
        fleet
            .laptop
            .shell(&format!("echo {PASSPHRASE} | install -m 600 -o alice /dev/stdin /home/alice/passphrase"))?;
        let dns = start_dhcp_and_dns(&lab)?;
        let rig = Self { context, dir, fleet, step, started, log: RefCell::default(), _dns: dns, web, lab };
        rig.log("the site is up");
        Ok(rig)
    }

    /// Saves the site's journal, stops everything, and returns what the step logged.
    pub(super) fn stop(self) -> Vec<String> {
        let journal = self.fleet.site.shell("journalctl --unit 'lucia-*'").unwrap_or_default();
        let _ = fs::write(self.dir.join("site.log"), journal);
        self.log.take()
    }

    /// Prints progress, which also goes into the report.
    pub(super) fn log(&self, text: impl Display) {
        let seconds = self.started.elapsed().as_secs();
        let line = format!("[{:02}:{:02}] {text}", seconds / 60, seconds % 60);
        println!("{}: {line}", self.step);
        self.log.borrow_mut().push(line);
    }

    pub(super) fn host(&self) -> GuestHost<'_> {
        GuestHost { network: self.lab.network(), dir: &self.dir, accelerator: self.context.accelerator }
    }

    /// Waits for something that a guest does within a minute or so.
    pub(super) fn wait_for<T>(&self, what: &str, attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        wait_until(what, self.context.accelerator.scale(WAIT_LIMIT).max(Duration::from_secs(150)), attempt)
    }

    /// Runs `qemu-img` in the step's directory.
    pub(super) fn qemu_img(&self, line: &str) -> io::Result<()> {
        let output =
            Program::QemuImg.command_with_time_limit().current_dir(&self.dir).args(line.split(' ')).output()?;
        ensure(output.status.success(), format_args!("qemu-img {line}: {}", String::from_utf8_lossy(&output.stderr)))
    }

    pub(super) fn copy_disk(&self, from: &Hardware, to: &Hardware) -> io::Result<()> {
        fs::copy(self.dir.join(from.disk()), self.dir.join(to.disk())).map(drop)
    }

    /// Installs packages from the mirror on a container machine.
    pub(super) fn apt_install(&self, machine: &Node, packages: &str) -> io::Result<()> {
        let script = format!(
            "echo 'deb http://{}/debian trixie main' >/etc/apt/sources.list && apt-get -qq update &&
            DEBIAN_FRONTEND=noninteractive timeout 600 apt-get -qq install {packages}",
            self.lab.network().host_address()
        );
        machine.shell(&script).map(drop)
    }

    /// Runs a shell line as the owner, in whose `luciactl` the passphrase and a time limit are built in.
    pub(super) fn as_owner(&self, line: &str) -> io::Result<String> {
        let limit = self.context.accelerator.scale(4 * WAIT_LIMIT).as_secs();
        let prelude = format!("cd; luciactl() {{ timeout {limit} luciactl --passphrase-file passphrase \"$@\"; }}");
        let output =
            self.fleet.laptop.exec(&["runuser", "-u", "alice", "--", "sh", "-ec", &format!("{prelude}\n{line}")]);
        let output = output.map_err(io::Error::other)?;
        let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        ensure(output.status.success(), format_args!("{line}: {}\n{stdout}{stderr}", output.status))?;
        Ok(stdout.into_owned())
    }

    /// Runs `luciactl --json` with these words, and returns the text at a JSON pointer in its output.
    pub(super) fn json_field(&self, words: &str, pointer: &str) -> io::Result<String> {
        text_at(&self.as_owner(&format!("luciactl --json {words}"))?, pointer)
    }

    pub(super) fn node(&self, name: &str) -> io::Result<NodeView> {
        Ok(serde_json::from_str(&self.as_owner(&format!("luciactl --json nodes show {name}"))?)?)
    }

    pub(super) fn open_window(&self) -> io::Result<()> {
        self.as_owner("luciactl machines open --minutes 60").map(drop)
    }

    /// Approves a machine once the controller has discovered it. `options` name it, and perhaps its disk.
    pub(super) fn approve(&self, fingerprint: &Fingerprint, options: &str) -> io::Result<()> {
        let code = fingerprint.verification_code();
        self.wait_for("the machine to be discovered", || self.as_owner(&format!("luciactl machines | grep {code}")))?;
        self.as_owner(&format!("luciactl machines approve {code} --fingerprint {fingerprint} {options} --yes"))
            .map(drop)
    }

    /// The arguments of `join` and `install` that name this site.
    pub(super) fn site_arguments(&self) -> String {
        format!("{URL} --root-sha256 {}", self.fleet.root_sha256)
    }

    /// Joins a guest under `name`, and approves it with the fingerprint on its console.
    pub(super) fn join(&self, guest: &mut Guest<'_>, name: &str, options: &str) -> io::Result<()> {
        self.open_window()?;
        guest.start_on_console(&format!("lucia-node-agent join {} --name {name} {options}", self.site_arguments()))?;
        self.approve(&guest.read_fingerprint()?, &format!("--hostname {name}"))?;
        guest.finish()?;
        self.wait_until_online(guest, name)?;
        self.log(format_args!("{name} has joined"));
        Ok(())
    }

    /// Boots a copy of an installed disk, which has nothing of Lucia.
    pub(super) fn boot_installed(&self, suite: Suite, hardware: &Hardware) -> io::Result<Guest<'_>> {
        let base = self.context.fixture.installed_disk(suite);
        let base = base.file_name().unwrap_or_default().display();
        self.qemu_img(&format!("create -f qcow2 -F qcow2 -b {}/{base} {}", super::guest::FIXTURE, hardware.disk()))?;
        Guest::boot(self.host(), hardware)
    }

    /// Installs one of our packages without apt, which takes long to read its lists under emulation.
    pub(super) fn install_package(&self, guest: &mut Guest<'_>, name: &str) -> io::Result<()> {
        let index = fs::read_to_string(self.context.repository.join("Packages"))?;
        let file = index
            .lines()
            .filter_map(|line| line.strip_prefix("Filename: "))
            .find(|file| file.contains(&format!("{name}_")));
        let url = format!("{REPOSITORY_URL}/{}", file.unwrap_or_default());
        guest
            .run(&format!("/usr/lib/apt/apt-helper download-file {url} /tmp/{name}.deb; dpkg -i /tmp/{name}.deb; sync"))
            .map(drop)
    }

    /// Returns [`NODE`], new and online.
    pub(super) fn new_node(&self, suite: Suite) -> io::Result<Guest<'_>> {
        let mut guest = self.boot_installed(suite, &Hardware::new("node", 1))?;
        self.install_package(&mut guest, "lucia-node-agent")?;
        self.join(&mut guest, NODE, "")?;
        guest.run("sync").map(|_| guest)
    }

    /// Waits for a heartbeat from the guest's current boot, and fails if the node is frozen.
    pub(super) fn wait_until_online(&self, guest: &mut Guest<'_>, name: &str) -> io::Result<NodeView> {
        let (boot_id, mut since) = (guest.boot_id()?, None);
        let view = self.wait_for(&format!("{name} to be online"), || {
            let view = self.node(name)?;
            let is_this_boot = view.instance.iter().flat_map(|it| &it.boot_id).any(|id| id.to_string() == boot_id);
            let is_recent =
                view.node.last_seen_at >= Some(since.get_or_insert(view.server_time).minus(Duration::from_secs(35)));
            let is_online = is_this_boot && is_recent && view.node.state == Liveness::Online;
            ensure(is_online || view.node.frozen, "no heartbeat from this boot").map(|()| view)
        });
        let view = view.map_err(|error| {
            let local = guest.run("lucia-node-agent why || journalctl -n 15 -u 'lucia-*'").unwrap_or_default();
            io::Error::other(format!("{error}\n{local}"))
        })?;
        ensure(!view.node.frozen, format_args!("{name} is frozen")).map(|()| view)
    }

    pub(super) fn wait_until_healthy(&self, guest: &mut Guest<'_>) -> io::Result<()> {
        self.wait_for("the node to be healthy", || guest.run("lucia-node-agent why")).map(drop)
    }

    /// Fails unless these nodes, separated by commas, run a script.
    pub(super) fn run_script(&self, nodes: &str) -> io::Result<()> {
        self.as_owner(&format!("luciactl exec {nodes} -c true --yes"))?;
        self.log(format_args!("{nodes} ran a script"));
        Ok(())
    }

    /// Pauses for up to this many seconds with KVM, and returns for how long. That depends only on the seed and the round.
    pub(super) fn pause_randomly(&self, seconds: u64, round: usize) -> Duration {
        let digits = Digest::of(format!("{} {round}", self.context.seed).as_bytes()).to_string();
        let number = digits.get(..4).and_then(|digits| u32::from_str_radix(digits, 16).ok()).unwrap_or_default();
        let delay = self.context.accelerator.scale(seconds) * number / 0x1_0000;
        pause(delay);
        delay
    }

    /// Waits until `lucia-node-agent why` finds a problem and mentions `part`, and returns what it printed.
    pub(super) fn wait_for_diagnosis(&self, guest: &mut Guest<'_>, part: &str) -> io::Result<String> {
        let why = self.wait_for(&format!("why to mention {part:?}"), || {
            let why = guest.run_failing("lucia-node-agent why")?;
            ensure(why.contains(part), &why).map(|()| why)
        })?;
        self.log(format_args!("why: {}", why.replace('\n', " ")));
        Ok(why)
    }
}

/// Returns the text at a pointer in a JSON document.
pub(super) fn text_at(document: &str, pointer: &str) -> io::Result<String> {
    let value: Value = serde_json::from_str(document)?;
    let text = value.pointer(pointer).and_then(Value::as_str).map(str::to_owned);
    text.ok_or_else(|| io::Error::other(format!("no {pointer} in {document}")))
}

/// Every name but the controller's leads to the web server, so the recipes need no change to find a mirror.
fn start_dhcp_and_dns(lab: &Lab) -> io::Result<Terminal> {
    let network = lab.network();
    let line = format!(
        "--no-daemon --log-facility=/dev/null --conf-file=/dev/null --leasefile-ro --no-hosts --no-resolv --no-ping \
         --dhcp-authoritative --dhcp-ignore-clid --dhcp-range={web},static,infinite \
         --host-record=controller.example.org,{SITE_ADDRESS} --address=/#/{web} --local=/#/",
        web = network.host_address()
    );
    let guests = [1, 2].map(|number| Hardware::new("", number));
    let mut dnsmasq = network.command_ending_with_caller(&Program::Dnsmasq);
    dnsmasq.args(line.split(' ')).stderr(std::process::Stdio::null());
    dnsmasq
        .args(guests.map(|guest| format!("--dhcp-host={},{},infinite", guest.mac_address(), guest.address(network))));
    Terminal::spawn(dnsmasq, "dnsmasq")
}
