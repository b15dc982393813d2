//! Readers in a real slapd, and servers that the worker refuses to use.

use std::time::Duration;

use ldap3::Scope;
use lucia_proto::base::ids::NodeId;
use lucia_proto::test_support::TestNode;

use super::now;
use super::slapd::{self, Slapd};
use lucia_proto::node::directory::{Dn, reader_dn};
use lucia_proto::pki::chain::Root;
use lucia_worker::ca::generate_root_ca;
use lucia_worker::directory::budget::Stopwatch;
use lucia_worker::directory::ldap::{Ldap, LdapSession, PASSWORD_FILE};
use lucia_worker::directory::password::NewPassword;
use lucia_worker::directory::readers::{DesiredReader, Readers};
use lucia_worker::directory::{Directory as _, DirectoryError, check_health};
use lucia_worker::error_chain;

fn dn(node: &TestNode) -> Dn {
    reader_dn(&node.node_id, &"dc=lucia,dc=home,dc=arpa".parse().unwrap()).unwrap()
}

/// Whether a reader can bind with this password.
fn binds(slapd: &Slapd, node: &TestNode, password: &NewPassword) -> Result<(), DirectoryError> {
    slapd.try_bind(&dn(node), &password.clear)
}

#[test]
fn both_passwords_work_while_one_follows_the_other() {
    let slapd = Slapd::start(now(), None);
    let (node, other) = (TestNode::new(7), TestNode::new(8));
    let [one, two, three] = [(); 3].map(|()| NewPassword::generate().unwrap());
    let nowhere = slapd.ldap().upsert_reader(&node.node_id, &[&one.stored]);
    assert!(matches!(nowhere, Err(DirectoryError::MissingEntry { .. })), "{nowhere:?}");
    let ldap = slapd.with_services();
    ldap.upsert_reader(&other.node_id, &[&three.stored]).unwrap();
    for _ in 0..2 {
        ldap.upsert_reader(&node.node_id, &[&one.stored]).unwrap();
    }
    binds(&slapd, &node, &one).unwrap();
    ldap.upsert_reader(&node.node_id, &[&two.stored, &one.stored]).unwrap();
    binds(&slapd, &node, &one).unwrap();
    binds(&slapd, &node, &two).unwrap();
    ldap.upsert_reader(&node.node_id, &[&three.stored, &two.stored]).unwrap();
    assert!(matches!(binds(&slapd, &node, &one), Err(DirectoryError::Bind { .. })));
    binds(&slapd, &node, &two).unwrap();
    let found = ldap.fetch_reader_passwords(&[node.node_id.clone(), TestNode::new(9).node_id]).unwrap();
    assert_eq!(found.len(), 1, "of those that were asked about");
    assert_eq!(found[&node.node_id].len(), 2);
    assert!(found[&node.node_id].contains(&three.stored.as_str().to_owned()));
    for _ in 0..2 {
        ldap.delete_reader(&node.node_id).unwrap();
    }
    assert!(matches!(binds(&slapd, &node, &two), Err(DirectoryError::Bind { .. })));
    binds(&slapd, &other, &three).unwrap();
    assert_eq!(slapd.readers().len(), 1);
}

#[test]
fn directory_needs_the_right_server_and_a_password() {
    let slapd = Slapd::start(now(), None);
    slapd.with_services();
    let other_root = Root::from_pem(&generate_root_ca(now()).unwrap().pem).unwrap();
    let good = slapd.uri();
    let at = |uri: &str, root: &Root| Ldap::open(&slapd.config(), slapd.site(uri), root).unwrap().check_health();
    at(&good, &slapd.root).unwrap();
    let plain = format!("ldaps://localhost:{}", slapd.plain_port);
    let address = format!("ldaps://127.0.0.1:{}", slapd.port);
    for (name, uri, root) in [
        ("another CA", &good, &other_root),
        ("a certificate of another name", &address, &slapd.root),
        ("no TLS", &plain, &slapd.root),
        ("nobody there", &"ldaps://localhost:1".to_owned(), &slapd.root),
    ] {
        let refused = at(uri, root).unwrap_err();
        assert!(
            matches!(refused, DirectoryError::Unreachable { .. } | DirectoryError::Slow { .. }),
            "{name}: {refused:?}"
        );
        assert!(!error_chain(&refused).contains(slapd::ADMIN_PASSWORD), "{name}");
    }
    let mut elsewhere = slapd.site(&good);
    elsewhere.base_dn = "dc=elsewhere".parse().unwrap();
    let refused = Ldap::open(&slapd.config(), elsewhere, &slapd.root).unwrap().check_health();
    assert!(matches!(refused, Err(DirectoryError::Referral { .. })), "{refused:?}");
    for bad in ["", "\n", "a\nb", "\u{7f}", "\0"] {
        slapd.write_secret(PASSWORD_FILE, bad);
        assert!(matches!(at(&good, &slapd.root), Err(DirectoryError::Password { .. })), "{bad:?}");
    }
    slapd.write_secret(PASSWORD_FILE, " leading, # and \" and %");
    assert!(matches!(at(&good, &slapd.root), Err(DirectoryError::Bind { .. })));
    std::fs::set_permissions(
        slapd.worker.path().join(PASSWORD_FILE),
        std::os::unix::fs::PermissionsExt::from_mode(0o640),
    )
    .unwrap();
    assert!(matches!(at(&good, &slapd.root), Err(DirectoryError::Read(_))));
}

/// An account that may write below `ou=Services` and is not a rootdn, as `bind-dn` should be.
const WRITER: &str = "uid=worker,ou=People,dc=lucia,dc=home,dc=arpa";
/// One more than slapd returns to such an account.
const MANY: usize = 501;

/// Connects as that account.
fn as_writer(slapd: &Slapd) -> Ldap {
    let ldap = slapd.with_services();
    let dn = WRITER.parse().unwrap();
    let account = [
        ("objectClass", vec!["account", "simpleSecurityObject"]),
        ("uid", vec!["worker"]),
        ("userPassword", vec!["of the writer"]),
    ];
    assert!(ldap.with_session(async |session| session.add_if_absent(&dn, &account).await).unwrap());
    let rule =
        format!("{{0}}to dn.subtree=\"{}\" by dn.exact=\"{WRITER}\" write by * break", ldap.services_dn().unwrap());
    let allow = async |session: &mut LdapSession| {
        session.swap_values_if_entry_exists("olcDatabase={1}mdb,cn=config", "olcAccess", &[], &[rule]).await
    };
    assert!(slapd.as_config(allow).unwrap());
    slapd.write_secret(PASSWORD_FILE, "of the writer");
    let mut site = slapd.site(&slapd.uri());
    site.bind_dn = dn;
    Ldap::open(&slapd.config(), site, &slapd.root).unwrap()
}

#[test]
fn readers_beyond_slapd_size_limit_are_all_scanned() {
    let slapd = Slapd::start(now(), None);
    let (base, ldap) = ("dc=lucia,dc=home,dc=arpa".parse().unwrap(), as_writer(&slapd));
    let nodes: Vec<NodeId> = (0..MANY).map(|number| format!("{number:032x}").parse().unwrap()).collect();
    let password = NewPassword::generate().unwrap().stored;
    let make = async |session: &mut LdapSession, some: &[NodeId]| {
        for node_id in some {
            let (dn, uid) = (reader_dn(node_id, &base).unwrap(), format!("node-{node_id}"));
            let entry = [
                ("objectClass", vec!["account", "simpleSecurityObject"]),
                ("uid", vec![uid.as_str()]),
                ("userPassword", vec![password.as_str()]),
            ];
            assert!(session.add_if_absent(&dn, &entry).await?);
        }
        Ok(())
    };
    // Use small batches, so that each finishes in time even on a busy machine.
    for some in nodes.chunks(25) {
        ldap.with_session(async |session| make(session, some).await).unwrap();
    }
    // Listing them all is truncated, which is reported and never mistaken for the full list.
    let services = ldap.services_dn().unwrap();
    let list = async |session: &mut LdapSession| {
        session.search(services.as_str(), Scope::OneLevel, "(uid=node-*)", &["uid"]).await.map(|found| found.len())
    };
    let cut = ldap.with_session(list);
    assert!(matches!(cut, Err(DirectoryError::Limit { code: 4 })), "{cut:?}");
    assert!(error_chain(&cut.unwrap_err()).contains("olcLimits"));
    assert!(
        ldap.with_session(async |session| session.has_match(services.as_str(), Scope::OneLevel, "(uid=*)").await)
            .unwrap()
    );
    // All belong to removed nodes, so none remains.
    let stopwatch: Stopwatch = Box::new(|| Duration::ZERO);
    let mut readers = Readers::new(Box::new(ldap), stopwatch);
    readers.start_cycle();
    let gone = nodes.into_iter().map(DesiredReader::Absent);
    assert_eq!(readers.reconcile_counting_changes(gone, MANY, now()).unwrap(), MANY);
    slapd.write_secret(PASSWORD_FILE, slapd::ADMIN_PASSWORD);
    assert!(slapd.readers().is_empty());
}

#[test]
fn a_directory_that_takes_seconds_is_reported() {
    let slapd = Slapd::start(now(), None);
    slapd.with_services();
    let mut config = slapd.config();
    config.directory = Some(slapd.site(&slapd.uri()));
    for (millis, slow) in [(999, None), (3000, Some("took 3 s to answer one request"))] {
        let reading = std::sync::atomic::AtomicU32::new(0);
        let next = move || millis * reading.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let stopwatch: Stopwatch = Box::new(move || Duration::from_millis(next().into()));
        let health = check_health(&config, &slapd.root, &stopwatch).unwrap();
        assert_eq!(health.summary, format!("{}, reachable", slapd.uri()));
        assert_eq!(health.slow.is_some(), slow.is_some());
        assert!(health.slow.unwrap_or_default().contains(slow.unwrap_or_default()));
    }
}
