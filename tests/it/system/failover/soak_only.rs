//! The database of `docs/high-availability.md`: Patroni in synchronous mode, on etcd.

use std::path::Path;

use lucia_tests::hosts::Host;
use lucia_tests::postgres::{PostgresServer, installed_programs};
use lucia_tests::programs::Running;
use nix::sys::signal::Signal;
use serde_json::json;

use super::cluster::{Cluster, eventually};
use super::move_node;
use super::soak::save_script;

const PATRONI: &str = "/usr/bin/patroni";
const ETCD: &str = "http://10.9.0.1:2379";

fn start_under_patroni(server: &mut PostgresServer, host: &Host) {
    let address = host.address();
    let settings = json!({
        "scope": "lucia",
        "name": format!("db-{}", address.octets()[3]),
        "etcd3": {"url": ETCD},
        "restapi": {"listen": format!("{address}:8008"), "connect_address": format!("{address}:8008")},
        "bootstrap": {"dcs": {"ttl": 20, "loop_wait": 2, "retry_timeout": 5, "synchronous_mode": true, "synchronous_mode_strict": true}},
        "watchdog": {"mode": "off"},
        "postgresql": {
            "listen": format!("{address}:5432"),
            "connect_address": format!("{address}:5432"),
            "data_dir": server.file("data"),
            "bin_dir": installed_programs(),
            "pgpass": server.file("pgpass"),
            "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "postgres"}},
            "parameters": {"unix_socket_directories": server.file("")},
            "pg_hba": ["local all all trust", "host all postgres all trust", "host replication postgres all trust", "hostssl lucia lucia all scram-sha-256"],
            "basebackup": {"checkpoint": "fast"},
        },
    });
    // JSON is YAML.
    let file = server.file("patroni.yml");
    std::fs::write(&file, settings.to_string()).unwrap();
    host.run(|| server.start_with(PATRONI, &[&file])).unwrap();
}

#[tokio::test]
async fn site_survives_the_loss_of_patronis_primary() {
    let (mut cluster, node) = Cluster::start("failover-patroni").await;
    let args =
        ["--data-dir", &cluster.site.file("etcd"), "--listen-client-urls", ETCD, "--advertise-client-urls", ETCD];
    let _etcd = Running::start(Path::new("etcd"), &args, Path::new(&cluster.site.file("etcd.log"))).unwrap();
    let (mut replica, mut acknowledged) = (PostgresServer::empty().unwrap(), Vec::new());
    cluster.database.crash();
    start_under_patroni(&mut cluster.database, &cluster.database_hosts[0]);
    start_under_patroni(&mut replica, &cluster.database_hosts[1]);
    let mut save = |cluster: &mut Cluster, text: &str| {
        eventually(text, || {
            cluster.restart_ended_services();
            save_script(cluster, text, &mut acknowledged).then_some(())
        });
    };
    let is_in_sync = "SELECT 1 FROM pg_stat_replication WHERE sync_state = 'sync' AND current_setting('synchronous_standby_names') LIKE '%db-21%'";
    eventually("a synchronous replica", || cluster.database.sql(is_in_sync).ok().filter(|rows| rows == "1"));
    // Patroni records that replica in etcd in its next loop.
    std::thread::park_timeout(std::time::Duration::from_secs(6));
    (0..20).for_each(|number| save(&mut cluster, &format!("# {number}")));

    cluster.database.signal(Signal::SIGKILL);
    std::mem::swap(&mut cluster.database, &mut replica);
    eventually("a promotion", || cluster.database.sql("SELECT pg_is_in_recovery()").ok().filter(|row| row == "f"));
    // In strict mode, commits wait for a new replica.
    replica = PostgresServer::empty().unwrap();
    start_under_patroni(&mut replica, &cluster.database_hosts[0]);
    save(&mut cluster, "# afterwards");
    let (view, audit) = (cluster.wait_for_standby(), cluster.audit_log());
    assert!(acknowledged.iter().all(|hash| audit.contains(&hash.to_string())));
    assert!(view.is_synchronous && view.lost_changes.is_none(), "{view:?}");
    let active = cluster.wait_for_active();
    move_node(&cluster, node, active).await;
}
