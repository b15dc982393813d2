//! A site with many simulated nodes, driven from CPU 1 while the controller has CPU 0.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use lucia_proto::base::ids::TaskId;
use lucia_tests::generated_fleet;
use lucia_tests::programs::{CONTROLLER_NAME, Running, Site};
use lucia_tests::sim::{Dialer, Failure, SimNode};
use nix::unistd::Pid;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Interval, MissedTickBehavior, interval};

use crate::cost;

/// A running site and its nodes.
pub(crate) struct Fleet {
    pub(crate) site: Site,
    pub(crate) target: Dialer,
    pub(crate) controller: Running,
    pub(crate) nodes: Vec<SimNode>,
    /// The controller's resident bytes before it had any nodes.
    pub(crate) resident_empty: u64,
    /// Paces rounds of proofs below the limit, which only a small fleet could exceed.
    pub(crate) rounds: Interval,
    pub(crate) worker: Running,
}

/// The source addresses of the generated nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Layout {
    /// Each from its own address, with the default connection limits.
    OwnAddresses,
    /// All from one address with raised limits, and the page at `localhost`.
    WithPage,
    /// Each from its own address. The site has the page, room for more machines, and an audit
    /// log of this many lines.
    WithHistory(u32),
}

/// 127.1.0.1, the first node address.
pub(crate) const OWN_ADDRESSES: u32 = 0x7f01_0001;

/// How many more machines [`Layout::WithHistory`] allows.
pub(crate) const SPARE_MACHINES: u32 = 100;

type Job = Box<dyn FnOnce(&Runtime, &mut Fleet) + Send>;

/// The thread that drives the nodes. It runs on CPU 1, and its runtime owns their connections.
pub(crate) struct Driver {
    /// `None` only during drop.
    jobs: Option<mpsc::Sender<Job>>,
    thread: Option<JoinHandle<()>>,
}

impl Driver {
    /// Brings up a site whose `count` nodes were all enrolled.
    pub(crate) fn enrolled(bin: &Path, count: u32) -> Result<Self, Failure> {
        let bin = bin.to_path_buf();
        Self::spawn(move |runtime| runtime.block_on(Fleet::enrolled(&bin, count)))
    }

    /// Brings up a site whose `count` nodes are generated as files.
    pub(crate) fn generated(bin: &Path, count: u32, layout: Layout) -> Result<Self, Failure> {
        let bin = bin.to_path_buf();
        Self::spawn(move |runtime| runtime.block_on(Fleet::generated(&bin, count, layout)))
    }

    fn spawn(fleet: impl FnOnce(&Runtime) -> Result<Fleet, Failure> + Send + 'static) -> Result<Self, Failure> {
        let (jobs, inbox) = mpsc::channel::<Job>();
        let (ready, is_ready) = mpsc::channel();
        let thread = thread::spawn(move || {
            let up = cost::pin(1).and_then(|()| {
                let runtime = Builder::new_current_thread().enable_all().build()?;
                let fleet = fleet(&runtime)?;
                Ok((runtime, fleet))
            });
            // The receiver waits for this one message.
            match up {
                Ok((runtime, mut fleet)) => {
                    let _ = ready.send(Ok(()));
                    for job in inbox {
                        job(&runtime, &mut fleet);
                    }
                }
                Err(err) => drop(ready.send(Err(err))),
            }
        });
        is_ready.recv()??;
        Ok(Self { jobs: Some(jobs), thread: Some(thread) })
    }

    /// Runs `work` on the driver and waits for its result.
    pub(crate) fn drive<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Runtime, &mut Fleet) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let (sender, receiver) = mpsc::channel();
        let job: Job = Box::new(move |runtime, fleet| drop(sender.send(work(runtime, fleet))));
        let jobs = self.jobs.as_ref().ok_or("the driver has ended")?;
        jobs.send(job).map_err(|_| "the driver is gone")?;
        receiver.recv()?
    }
}

impl Drop for Driver {
    /// Waits for the programs to exit, so that they neither disturb the next measurement nor outlive the benchmark.
    fn drop(&mut self) {
        drop(self.jobs.take());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Fleet {
    /// Brings up worker and controller and takes `count` nodes from discovery to their certificate.
    async fn enrolled(bin: &Path, count: u32) -> Result<Self, Failure> {
        let site = Site::create(bin, "bench", 2048, "journal")?;
        let (worker, controller) = site.up().await?;
        let resident_empty = cost::resident_bytes(controller.pid())?;
        let target = Dialer::new(site.address, CONTROLLER_NAME, &site.root_pem()?)?;
        site.ctl(&["machines", "open", "--minutes", "60"])?;
        let mut nodes = Vec::new();
        let mut tasks: Vec<TaskId> = Vec::new();
        for number in 0..count {
            // The controller accepts twenty discoveries a second from one address, and a fast machine would exceed
            // that.
            if number % 16 == 15 {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            let mut node = SimNode::connect(&target, number).await?;
            let found = node.discover().await?;
            let fingerprint = node.key.public().fingerprint().to_string();
            let hostname = node.hostname.to_string();
            let code = found.verification_code.to_string();
            site.ctl(&[
                "machines",
                "approve",
                &code,
                "--fingerprint",
                &fingerprint,
                "--hostname",
                &hostname,
                "--disk",
                "sim-disk",
                "--yes",
            ])?;
            tasks.push(node.install().await?);
            nodes.push(node);
        }
        for (node, task) in nodes.iter_mut().zip(&tasks) {
            // Its challenge and its connection date from its installation, which may be minutes ago by now.
            node.forget_challenge();
            node.reconnect().await?;
            // Asking writes the queue file; the answers come in batches.
            node.enroll(task).await?;
        }
        for (node, task) in nodes.iter_mut().zip(&tasks) {
            let mut tries = 0;
            node.forget_challenge();
            node.reconnect().await?;
            while node.certificate_pem.is_none() && !node.enroll(task).await? {
                tries += 1;
                if tries > 600 {
                    return Err(format!("{} got no certificate", node.hostname).into());
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            let answer = node.heartbeat().await?;
            if !answer.status.is_success() {
                return Err(format!("first heartbeat: {}", String::from_utf8_lossy(&answer.body)).into());
            }
        }
        drop(controller);
        let mut fleet = Self::start_controller(site, target, worker, resident_empty).await?;
        for node in &mut nodes {
            node.forget_challenge();
            node.reconnect().await?;
        }
        fleet.nodes = nodes;
        Ok(fleet)
    }

    /// Brings up worker and controller with `count` connected nodes that are generated as files.
    async fn generated(bin: &Path, count: u32, layout: Layout) -> Result<Self, Failure> {
        let room = if matches!(layout, Layout::WithHistory(_)) { SPARE_MACHINES } else { 0 };
        let site = Site::create(bin, "bench", usize::try_from(count + room)?, "journal")?;
        if layout != Layout::WithPage {
            let path = site.file("controller.toml");
            let text = std::fs::read_to_string(&path)?;
            let (prefix, _) = text.split_once("[connections]").ok_or("no settings of connections")?;
            std::fs::write(&path, prefix)?;
        }
        if layout != Layout::OwnAddresses {
            let name = format!("\"{CONTROLLER_NAME}\"");
            let page = format!("page-origin = \"https://localhost:{}\"\n", site.address.port());
            for (file, before) in [("controller.toml", page.as_str()), ("worker.toml", "")] {
                let text = std::fs::read_to_string(site.file(file))?;
                let named = text.replacen(&name, &format!("{name}, \"localhost\""), 1);
                std::fs::write(site.file(file), format!("{before}{named}"))?;
            }
        }
        let (worker, controller) = site.up().await?;
        let resident_empty = cost::resident_bytes(controller.pid())?;
        let target = Dialer::new(site.address, CONTROLLER_NAME, &site.root_pem()?)?;
        drop(controller);
        let certificates = generated_fleet::generate(&site, count)?;
        if let Layout::WithHistory(audit_lines) = layout {
            generated_fleet::add_history(&site, audit_lines)?;
        }
        let mut fleet = Self::start_controller(site, target, worker, resident_empty).await?;
        for (number, certificate) in (0..).zip(certificates) {
            let target = match layout {
                Layout::WithPage => fleet.target.clone(),
                Layout::OwnAddresses | Layout::WithHistory(_) => fleet.own_target(number),
            };
            let mut node = SimNode::connect(&target, number).await?;
            node.certificate_pem = Some(certificate);
            // Like the agent, prove the key at once: until then a connection counts against the share of strangers.
            node.heartbeat().await?;
            fleet.nodes.push(node);
        }
        Ok(fleet)
    }

    /// Returns how the node with this number connects from its own address.
    pub(crate) fn own_target(&self, number: u32) -> Dialer {
        self.target.from_source(IpAddr::V4(Ipv4Addr::from(OWN_ADDRESSES + number)))
    }

    /// Starts the site's controller on CPU 0.
    async fn start_controller(
        site: Site,
        target: Dialer,
        worker: Running,
        resident_empty: u64,
    ) -> Result<Self, Failure> {
        let controller = site.start("lucia-controller", &["run", "--config", &site.file("controller.toml")])?;
        let mut rounds = interval(Duration::from_millis(125));
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut fleet = Self { site, target, controller, nodes: Vec::new(), resident_empty, rounds, worker };
        fleet.pin_and_await_controller().await?;
        Ok(fleet)
    }

    /// Restarts the controller on CPU 0, which drops every connection and every challenge.
    pub(crate) async fn restart(&mut self) -> Result<(), Failure> {
        self.controller.terminate();
        self.controller =
            self.site.start("lucia-controller", &["run", "--config", &self.site.file("controller.toml")])?;
        self.pin_and_await_controller().await
    }

    pub(crate) fn restart_worker(&mut self) -> Result<(), Failure> {
        self.worker.terminate();
        self.worker =
            self.site.start("lucia-enrollment-worker", &["run", "--config", &self.site.file("worker.toml")])?;
        Ok(())
    }

    pub(crate) async fn pin_and_await_controller(&mut self) -> Result<(), Failure> {
        cost::pin_process(Pid::from_raw(self.controller.pid()), 0)?;
        self.wait_for_controller().await?;
        for thread in std::fs::read_dir(format!("/proc/{}/task", self.controller.pid()))? {
            let thread: i32 = thread?.file_name().to_string_lossy().parse()?;
            cost::pin_process(Pid::from_raw(thread), 0)?;
        }
        Ok(())
    }

    /// Waits for five minutes at most, because a start may import a large site.
    pub(crate) async fn wait_for_controller(&mut self) -> Result<(), Failure> {
        for _ in 0..6000 {
            if self.target.connect().await.is_ok() {
                return Ok(());
            }
            if self.controller.has_ended() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Err(format!("the controller did not come back: {}", self.controller.output()).into())
    }
}
