//! The usual mistakes, and a database that has been tampered with.

use std::fs;
use std::io::Write as _;
use std::net::{TcpListener, TcpStream};

use lucia_people::api::failover::ControllerRole;

use super::cluster::{Cluster, RELAY, eventually};

/// Waits until the first controller shows this role for the second, and returns its problem.
fn wait_for_role(cluster: &Cluster, role: ControllerRole) -> Option<String> {
    eventually(&format!("the role {role}"), || cluster.status(0)?.controllers.pop().filter(|b| b.role == role)).problem
}

#[tokio::test]
async fn standby_reports_what_keeps_it_from_taking_over() {
    let (mut cluster, _) = Cluster::start("failover-mistakes").await;
    let host = &cluster.services[0].host;
    let mut balancer = host.run(|| Ok(TcpStream::connect((host.address(), 8443))?)).unwrap();
    balancer.write_all(b"\r\n\r\n\0\r\nQUIT\n").unwrap();
    eventually("a hint about the header", || cluster.process(0).output().contains("set proxy-protocol").then_some(()));

    let host = &cluster.services[1].host;
    let squatter = host.run(|| Ok(TcpListener::bind((host.address(), 8443))?)).unwrap();
    assert!(wait_for_role(&cluster, ControllerRole::Blocked).unwrap().contains("8443"));
    cluster.services[0].process = None;
    eventually("a look at the free lease", || cluster.process(1).output().contains("standby; another").then_some(()));
    cluster.start_service(0);
    assert_eq!(cluster.wait_for_active(), 0);
    drop(squatter);
    wait_for_role(&cluster, ControllerRole::Standby);

    [1, RELAY].into_iter().for_each(|at| cluster.services[at].process = None);
    let view = cluster.status(0).unwrap();
    assert!(view.controllers[1].role == ControllerRole::Offline && view.relay_problem.is_some(), "{view:?}");

    let settings = cluster.site.file("b.toml");
    fs::write(&settings, fs::read_to_string(&settings).unwrap().replace("name = \"b\"", "name = \"a\"")).unwrap();
    cluster.start_service(1);
    eventually("the duplicate", || {
        cluster.status(0)?.controllers[0].problem.clone().filter(|it| it.contains("[store]"))
    });
    cluster.services.iter_mut().for_each(|service| service.process = None);

    let discard = |cluster: &Cluster| cluster.run("a", &["doctor", "--discard", "leases/controller"]);
    discard(&cluster).unwrap_err();
    let huge = r#"regexp_replace(convert_from(body, 'UTF8'), '"changes":\d+', '"changes":9007199254740991')::bytea"#;
    for body in ["'x'", huge] {
        cluster.database.sql(&format!("UPDATE leases SET body = {body} WHERE id = 'controller'")).unwrap();
        cluster.run("a", &["doctor"]).unwrap_err();
        discard(&cluster).unwrap();
    }
    assert!(cluster.database.rows("leases").unwrap()["controller"].contains("owner"), "so that standbys wait");
    let last_seen = cluster.site.dir.path().join("a/store/last-seen.json");
    fs::write(&last_seen, "x").unwrap();
    cluster.run("a", &["doctor"]).unwrap_err();
    fs::remove_file(last_seen).unwrap();
    cluster.run("a", &["doctor"]).unwrap();
    cluster.database.sql("INSERT INTO site VALUES ('gaps', 'x')").unwrap();
    cluster.start_service(0);
    cluster.wait_for_active();
}

#[tokio::test]
async fn relay_trusts_no_size_and_survives_unreadable_answers() {
    let (cluster, _) = Cluster::start("failover-sizes").await;
    let queue = cluster.site.dir.path().join("controller/nodes");
    let relay_says = |text: &str| eventually(text, || cluster.status(0)?.relay_problem.filter(|it| it.contains(text)));
    fs::rename(queue.join("owner-responses"), queue.join("away")).unwrap();
    fs::write(queue.join("owner-responses"), "").unwrap();
    relay_says("owner-responses");
    assert!(cluster.database.rows("answers").unwrap().contains_key("owner-responses/bundle.json"));

    let lie = "CREATE FUNCTION public.length(bytea) RETURNS int LANGUAGE sql \
               AS $$ SELECT CASE WHEN $1 = 'xx' THEN 0 ELSE pg_catalog.length($1) END $$; \
               ALTER ROLE lucia SET search_path = public, pg_catalog";
    let (mut cluster, file) = (cluster, "enrollment-requests/controller-x.json");
    cluster.services[RELAY].process = None;
    cluster.database.sql(&format!("{lie}; INSERT INTO requests VALUES ('{file}', 'xx')")).unwrap();
    cluster.start_service(RELAY);
    eventually("a refusal", || cluster.status(0)?.relay_problem.filter(|it| it.contains("break-in")));
    assert!(!queue.join(file).exists());
}
