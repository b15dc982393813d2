//! Two controllers, the worker with its relay, and PostgreSQL, each on a host of its own.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use lucia_people::api::failover::FailoverView;
use lucia_people::api::host_api::StatusView;
use lucia_tests::hosts::{Host, enter_private_network};
use lucia_tests::postgres::{PASSWORD, PostgresServer};
use lucia_tests::programs::{CONTROLLER_NAME, Running, Site, run_within};
use lucia_tests::sim::{Dialer, Failure, SimNode};

use crate::real_programs::{join_node, programs_dir};

pub(super) const URL: &str = "postgresql://lucia@10.9.0.20,10.9.0.21/lucia";
/// The places in [`Cluster::services`].
pub(super) const CONTROLLERS: [usize; 2] = [0, 1];
pub(super) const RELAY: usize = 2;

/// A controller or the relay.
pub(super) struct Service {
    pub(super) name: &'static str,
    pub(super) host: Host,
    pub(super) process: Option<Running>,
}

pub(super) struct Cluster {
    pub(super) services: [Service; 3],
    pub(super) worker: Running,
    pub(super) database: PostgresServer,
    /// The database's host, and that of its replica.
    pub(super) database_hosts: [Host; 2],
    pub(super) site: Site,
}

/// Polls for up to a minute.
#[track_caller]
pub(super) fn eventually<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let mut attempts = (0..600).map(|_| check().ok_or_else(|| std::thread::park_timeout(Duration::from_millis(100))));
    let Some(found) = attempts.find_map(Result::ok) else { panic!("not within a minute: {what}") };
    found
}

impl Cluster {
    /// Starts a site in SQLite, joins a node, and then follows `docs/high-availability.md`. The first controller is active.
    pub(super) async fn start(name: &str) -> (Self, SimNode) {
        let bin = programs_dir();
        enter_private_network().unwrap();
        let site = Site::create(&bin, name, 16, "journal").unwrap();
        let (worker, controller) = site.up().await.unwrap();
        site.ctl(&["machines", "open", "--minutes", "30"]).unwrap();
        let single = Dialer::new(site.address, CONTROLLER_NAME, &site.root_pem().unwrap()).unwrap();
        let node = join_node(&site, &single, 1).await;
        drop(controller);

        let mut database = PostgresServer::create().unwrap();
        fs::write(site.file("database-ca.pem"), database.enable_tls(&["10.9.0.20", "10.9.0.21"]).unwrap()).unwrap();
        fs::write(site.file("password"), format!("{PASSWORD}\n")).unwrap();
        fs::set_permissions(site.file("password"), fs::Permissions::from_mode(0o600)).unwrap();
        database.crash();
        let database_hosts = [20, 21].map(|number| Host::new(number).unwrap());
        database_hosts[0].run(|| database.start()).unwrap();
        let services = [("a", 10), ("b", 11), ("relay", 12)];
        let services = services.map(|(name, number)| Service { name, host: Host::new(number).unwrap(), process: None });
        let mut cluster = Self { services, worker, database, database_hosts, site };
        cluster.write_settings();
        cluster.run("controller", &["store", "move", "--to", URL]).unwrap();
        assert!(
            cluster.database.rows("answers").unwrap().contains_key("owner-responses/bundle.json"),
            "before the relay"
        );
        cluster.start_service(RELAY);
        for at in CONTROLLERS {
            let name = cluster.services[at].name;
            let printed = cluster.run(name, &["fingerprint"]).unwrap();
            cluster.worker_command(&[
                "controller",
                "approve",
                name,
                "--fingerprint",
                printed.split_whitespace().last().unwrap(),
            ]);
            cluster.start_service(at);
            cluster.wait_for_active();
        }
        cluster.wait_for_standby();
        let node = node.moved_to(&cluster.dialer(0)).await.unwrap();
        (cluster, node)
    }

    fn write_settings(&self) {
        let site = &self.site;
        let store = format!(
            "[store]\npassword-file = {:?}\nca-file = {:?}\n",
            site.file("password"),
            site.file("database-ca.pem")
        );
        let settings = fs::read_to_string(site.file("controller.toml")).unwrap() + &store;
        fs::write(site.file("controller.toml"), &settings).unwrap();
        for Service { name, host, .. } in &self.services {
            let mut own = format!("{settings}url = {URL:?}\nname = {name:?}\n");
            if *name != "relay" {
                fs::create_dir(site.file(name)).unwrap();
                own = own.replace(&site.file("controller"), &site.file(name)).replace("127.0.0.0/8", "10.9.0.0/24");
                own = own.replace(&site.address.to_string(), &format!("{}:8443", host.address()));
            }
            fs::write(site.file(&format!("{name}.toml")), own).unwrap();
        }
    }

    /// Runs `lucia-controller` with the settings `NAME.toml`, and returns its output.
    pub(super) fn run(&self, name: &str, args: &[&str]) -> Result<String, Failure> {
        let settings = self.site.file(&format!("{name}.toml"));
        Ok(String::from_utf8(self.site.run("lucia-controller", &[args, &["--config", &settings]].concat())?.stdout)?)
    }

    pub(super) fn worker_command(&self, args: &[&str]) -> String {
        let output =
            self.site.run("lucia-enrollment-worker", &[args, &["--config", &self.site.file("worker.toml")]].concat());
        String::from_utf8(output.unwrap().stdout).unwrap()
    }

    pub(super) fn start_service(&mut self, at: usize) {
        let (Service { name, host, process }, site) = (&mut self.services[at], &self.site);
        let args = [if at == RELAY { "relay" } else { "run" }, "--config", &site.file(&format!("{name}.toml"))];
        let log = site.dir.path().join(format!("{name}.log"));
        *process = Some(host.run(|| Ok(Running::start(&site.bin.join("lucia-controller"), &args, &log)?)).unwrap());
    }

    pub(super) fn process(&mut self, at: usize) -> &mut Running {
        self.services[at].process.as_mut().unwrap()
    }

    /// Does what `Restart=always` does.
    pub(super) fn restart_ended_services(&mut self) {
        for at in 0..self.services.len() {
            if self.services[at].process.as_mut().is_some_and(Running::has_ended) {
                self.start_service(at);
            }
        }
    }

    pub(super) fn dialer(&self, at: usize) -> Dialer {
        let address = SocketAddr::from((self.services[at].host.address(), 8443));
        Dialer::new(address, CONTROLLER_NAME, &self.site.root_pem().unwrap()).unwrap()
    }

    /// Runs `luciactl` on one controller's host. A frozen controller never answers.
    pub(super) fn ctl(&self, at: usize, args: &[&str]) -> Result<String, Failure> {
        let socket = self.site.file(&format!("{}.sock", self.services[at].name));
        let args = [&["--socket", &socket], args].concat();
        Ok(String::from_utf8(run_within(&self.site.bin.join("luciactl"), &args, Duration::from_secs(3))?.stdout)?)
    }

    fn status_view(&self, at: usize) -> Option<StatusView> {
        Some(serde_json::from_str(&self.ctl(at, &["status", "--json"]).ok()?).unwrap())
    }

    pub(super) fn status(&self, at: usize) -> Option<FailoverView> {
        self.status_view(at)?.failover
    }

    /// Waits until a controller serves, and points the site's socket at it.
    pub(super) fn wait_for_active(&mut self) -> usize {
        let active = eventually("an active controller", || {
            self.restart_ended_services();
            CONTROLLERS.into_iter().find(|at| self.status(*at).is_some())
        });
        let _ = fs::remove_file(self.site.file("controller.sock"));
        fs::hard_link(
            self.site.file(&format!("{}.sock", self.services[active].name)),
            self.site.file("controller.sock"),
        )
        .unwrap();
        active
    }

    /// Waits until both controllers have a certificate, and the relay works.
    pub(super) fn wait_for_standby(&mut self) -> FailoverView {
        eventually("a standby and the relay", || {
            let active = self.wait_for_active();
            let view = self.status(active)?;
            let certified = view.controllers.iter().filter(|row| row.certificate_expires_at.is_some()).count();
            (certified == 2 && view.relay_problem.is_none()).then_some(view)
        })
    }

    /// Waits until a controller reports the worker as available, or as unavailable.
    pub(super) fn wait_until_worker_available_is(&self, at: usize, expected: bool) {
        eventually("the worker's status", || (self.status_view(at)?.worker_available == expected).then_some(()));
    }

    pub(super) fn audit_log(&self) -> String {
        self.database.rows("audit").unwrap().into_values().collect()
    }

    pub(super) fn opened_windows(&self) -> usize {
        self.audit_log().matches("window-opened").count()
    }

    /// Starts a replica on the second host.
    pub(super) fn start_replica(&self) -> PostgresServer {
        let mut replica = self.database.replica().unwrap();
        self.database_hosts[1].run(|| replica.start()).unwrap();
        replica
    }

    /// Crashes the database, and promotes the replica in its place.
    pub(super) fn fail_over_to(&mut self, replica: PostgresServer) {
        drop(std::mem::replace(&mut self.database, replica));
        self.database.sql("SELECT pg_promote()").unwrap();
        self.database_hosts.swap(0, 1);
    }

    pub(super) fn require_synchronous_commits(&self) {
        self.database.configure("synchronous_standby_names = '*'").unwrap();
        self.database.sql("SELECT pg_reload_conf()").unwrap();
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for Service { name, process, .. } in &self.services {
            let Some(process) = process else { continue };
            // A frozen one would not hear a request to stop.
            process.signal(nix::sys::signal::Signal::SIGKILL);
            if std::thread::panicking() {
                println!("--- {name}\n{}", process.output());
            }
        }
        if std::thread::panicking() {
            println!("--- worker\n{}", self.worker.output());
        }
    }
}
