//! `prepare-directory` on a real slapd, and what a reader may do then.

use lucia_proto::node::directory::reader_dn;
use lucia_proto::test_support::TestNode;

use super::now;
use super::slapd::{self, Slapd};
use ldap3::Scope;
use lucia_worker::directory::acl::AclDrift;
use lucia_worker::directory::ldap::LdapSession;
use lucia_worker::directory::password::NewPassword;
use lucia_worker::directory::prepare::{AdminLogin, CONFIG_DN, PrepareError, Report, prepare_for_readers};
use lucia_worker::directory::{Directory as _, DirectoryError};
use lucia_worker::state_dir::StateDir;

/// Creates as much of the worker's directory as this test needs.
fn home(slapd: &Slapd) -> StateDir {
    for name in ["ca", "receipts"] {
        let path = slapd.worker.path().join(name);
        std::fs::create_dir(&path).unwrap();
        std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o700)).unwrap();
    }
    StateDir::open(&slapd.config()).unwrap()
}

fn run_prepare(slapd: &Slapd, home: &StateDir, check: bool) -> Result<Report, PrepareError> {
    let site = slapd.site(&slapd.uri());
    prepare_for_readers(
        &slapd.ldap(),
        &site,
        &home.dir,
        &AdminLogin::Password(CONFIG_DN.parse().unwrap()),
        check,
        now(),
    )
}

fn backup_count(slapd: &Slapd) -> usize {
    let names = std::fs::read_dir(slapd.worker.path()).unwrap().map(|entry| entry.unwrap().file_name());
    names.filter(|name| name.to_string_lossy().starts_with("directory-acl-")).count()
}

/// The rules as they are, in their order.
fn rules(slapd: &Slapd) -> Vec<String> {
    let find = async |session: &mut LdapSession| {
        session.search("cn=config", Scope::Subtree, "(olcSuffix=dc=lucia,dc=home,dc=arpa)", &["olcAccess"]).await
    };
    let found = slapd.as_config(find).unwrap();
    lucia_worker::directory::acl::sort_by_position(found[0].values("olcAccess")).unwrap()
}

#[test]
fn prepare_is_idempotent() {
    let slapd = Slapd::start(now(), None);
    let home = home(&slapd);
    let before = rules(&slapd);
    let looked = run_prepare(&slapd, &home, true).unwrap();
    assert!(!looked.prepared && backup_count(&slapd) == 0 && rules(&slapd) == before, "{looked:?}");
    let done = run_prepare(&slapd, &home, false).unwrap();
    assert!(done.prepared && backup_count(&slapd) == 1, "{done:?}");
    let after = rules(&slapd);
    assert_eq!(after.len(), before.len() + 2);
    assert_eq!(after[2..], before);
    for check in [true, false] {
        let again = run_prepare(&slapd, &home, check).unwrap();
        assert!(again.prepared && again.messages.iter().all(|line| !line.contains("add")), "{again:?}");
    }
    assert_eq!((rules(&slapd), backup_count(&slapd)), (after, 1));
}

#[test]
fn a_reader_reads_accounts_and_no_password_and_writes_nothing() {
    let slapd = Slapd::start(now(), None);
    let home = home(&slapd);
    run_prepare(&slapd, &home, false).unwrap();
    let (node, new) = (TestNode::new(7), NewPassword::generate().unwrap());
    let ldap = slapd.ldap();
    ldap.upsert_reader(&node.node_id, &[&new.stored]).unwrap();
    let dn = reader_dn(&node.node_id, &"dc=lucia,dc=home,dc=arpa".parse().unwrap()).unwrap();
    let who = Some((&dn, &new.clear));
    let find = async |session: &mut LdapSession| {
        session.search("dc=lucia,dc=home,dc=arpa", Scope::Subtree, "(|(uid=*)(gidNumber=*))", &["*"]).await
    };
    let seen = ldap.connector().with_session(who, find).unwrap();
    let alice = seen.iter().find(|entry| entry.dn.starts_with("uid=alice,")).unwrap();
    assert_eq!(
        (alice.values("uidNumber"), alice.values("gidNumber")),
        (&["20001".to_owned()][..], &["20000".to_owned()][..])
    );
    assert!(seen.iter().any(|entry| entry.values("memberUid") == ["alice".to_owned()]));
    assert!(seen.iter().all(|entry| entry.values("userPassword").is_empty()));
    // A reader can change neither another entry nor its own, which the site's rules would allow.
    for target in [alice.dn.as_str(), dn.as_str()] {
        for attribute in ["description", "userPassword"] {
            let change = async |session: &mut LdapSession| {
                session.swap_values_if_entry_exists(target, attribute, &[], &["mine".to_owned()]).await
            };
            let refused = ldap.connector().with_session(who, change);
            assert!(
                matches!(refused, Err(DirectoryError::Refused { code: 50, .. })),
                "{target} {attribute}: {refused:?}"
            );
        }
    }
    assert_eq!(ldap.connector().with_session(None, find).unwrap().len(), 0, "nobody sees anything without binding");
}

#[test]
fn drifted_rules_are_left_untouched() {
    let slapd = Slapd::start(now(), None);
    let home = home(&slapd);
    let strange = "{0}to * by dn.regex=\"^uid=node-.*$\" write by * break".to_owned();
    let add = async |session: &mut LdapSession| {
        session.swap_values_if_entry_exists("olcDatabase={1}mdb,cn=config", "olcAccess", &[], &[strange]).await
    };
    assert!(slapd.as_config(add).unwrap());
    let before = rules(&slapd);
    for check in [true, false] {
        let refused = run_prepare(&slapd, &home, check);
        assert!(matches!(refused, Err(PrepareError::Drift(AclDrift::Other { place: 0, .. }))), "{refused:?}");
    }
    assert_eq!((rules(&slapd), backup_count(&slapd)), (before, 0));
}

/// Gives alice a Samba hash, and returns her DN.
fn add_samba_hash(slapd: &Slapd) -> &'static str {
    let schema = "( 1.3.6.1.4.1.7165.2.1.25 NAME 'sambaNTPassword' DESC 'MD4 hash' EQUALITY caseIgnoreIA5Match SYNTAX \
                  1.3.6.1.4.1.1466.115.121.1.26{32} SINGLE-VALUE )";
    let add = async |session: &mut LdapSession| {
        let values = [schema.to_owned()];
        session
            .swap_values_if_entry_exists("cn={3}inetorgperson,cn=schema,cn=config", "olcAttributeTypes", &[], &values)
            .await
    };
    assert!(slapd.as_config(add).unwrap());
    let alice = "uid=alice,ou=People,dc=lucia,dc=home,dc=arpa";
    let class = "( 1.3.6.1.4.1.7165.2.2.99 NAME 'sambaAccountOfATest' SUP top AUXILIARY MAY sambaNTPassword )";
    let add = async |session: &mut LdapSession| {
        let values = [class.to_owned()];
        session
            .swap_values_if_entry_exists("cn={3}inetorgperson,cn=schema,cn=config", "olcObjectClasses", &[], &values)
            .await
    };
    assert!(slapd.as_config(add).unwrap());
    let give = async |session: &mut LdapSession| {
        session.swap_values_if_entry_exists(alice, "objectClass", &[], &["sambaAccountOfATest".to_owned()]).await?;
        session
            .swap_values_if_entry_exists(
                alice,
                "sambaNTPassword",
                &[],
                &["8846F7EAEE8FB117AD06BDD830B7586C".to_owned()],
            )
            .await
    };
    assert!(slapd.ldap().with_session(give).unwrap());
    alice
}

/// Returns whether a reader gets alice's hash, and whether it can confirm a guess of it.
fn probe_samba_hash(slapd: &Slapd, alice: &str) -> [bool; 2] {
    let (node, new) = (TestNode::new(7), NewPassword::generate().unwrap());
    slapd.ldap().upsert_reader(&node.node_id, &[&new.stored]).unwrap();
    let dn = reader_dn(&node.node_id, &"dc=lucia,dc=home,dc=arpa".parse().unwrap()).unwrap();
    let search = |filter: &str| {
        let find = async |session: &mut LdapSession| session.search(alice, Scope::Base, filter, &["*"]).await;
        slapd.ldap().connector().with_session(Some((&dn, &new.clear)), find).unwrap()
    };
    let seen = search("(objectClass=posixAccount)");
    assert_eq!(seen[0].values("uid"), ["alice"]);
    let guessed = search("(sambaNTPassword=8846F7EAEE8FB117AD06BDD830B7586C)");
    [!seen[0].values("sambaNTPassword").is_empty(), !guessed.is_empty()]
}

#[test]
fn reader_cannot_read_a_secret_that_is_added_later() {
    let slapd = Slapd::start(now(), None);
    run_prepare(&slapd, &home(&slapd), false).unwrap();
    assert_eq!(probe_samba_hash(&slapd, add_samba_hash(&slapd)), [false; 2]);
}

#[test]
fn rules_of_the_previous_release_are_replaced() {
    let slapd = Slapd::start(now(), None);
    let (home, alice, sites_own) = (home(&slapd), add_samba_hash(&slapd), rules(&slapd));
    let readers = r#"dn.regex="^uid=node-[0-9a-f]{32},ou=services,dc=lucia,dc=home,dc=arpa$""#;
    let former = [
        format!("{{0}}to attrs=description by {readers} none by * break"),
        format!("{{1}}to attrs=userPassword by {readers} none by * break"),
        format!("{{2}}to * by {readers} read by * break"),
    ];
    let add = async |session: &mut LdapSession| {
        session.swap_values_if_entry_exists("olcDatabase={1}mdb,cn=config", "olcAccess", &[], &former).await
    };
    assert!(slapd.as_config(add).unwrap());
    let before = rules(&slapd);
    assert!(!run_prepare(&slapd, &home, true).unwrap().prepared && rules(&slapd) == before);
    run_prepare(&slapd, &home, false).unwrap();
    assert_eq!(probe_samba_hash(&slapd, alice), [false; 2]);
    let after = rules(&slapd);
    assert_eq!((&after[0], &after[3..], backup_count(&slapd)), (&before[0], &sites_own[..], 1));
    assert!(run_prepare(&slapd, &home, true).unwrap().prepared);
}

#[test]
fn no_cn_config_for_the_caller_is_reported_as_such() {
    let slapd = Slapd::start(now(), None);
    let home = home(&slapd);
    let stranger = "cn=admin,dc=lucia,dc=home,dc=arpa";
    slapd.write_secret("directory-config.password", slapd::ADMIN_PASSWORD);
    let site = slapd.site(&slapd.uri());
    let refused = prepare_for_readers(
        &slapd.ldap(),
        &site,
        &home.dir,
        &AdminLogin::Password(stranger.parse().unwrap()),
        true,
        now(),
    );
    assert!(matches!(refused, Err(PrepareError::NoConfig { .. })), "{refused:?}");
    let message = lucia_worker::error_chain(&refused.unwrap_err());
    assert!(message.contains(stranger) && message.contains("--ldapi"), "{message}");
    assert!(!message.contains("base-dn"), "{message}");
}

#[test]
fn root_prepares_it_by_the_socket_without_a_password() {
    let slapd = Slapd::start(now(), None);
    let home = home(&slapd);
    std::fs::remove_file(slapd.worker.path().join("directory-config.password")).unwrap();
    let by_socket = |path: &std::path::Path| {
        let site = slapd.site(&slapd.uri());
        prepare_for_readers(&slapd.ldap(), &site, &home.dir, &AdminLogin::Socket(path.to_owned()), false, now())
    };
    let nowhere = lucia_worker::error_chain(&by_socket(std::path::Path::new("/nonexistent/ldapi")).unwrap_err());
    assert!(nowhere.contains("ldapi:///nonexistent/ldapi"), "{nowhere}");
    let done = by_socket(&slapd.socket()).unwrap();
    assert!(done.prepared && backup_count(&slapd) == 1, "{done:?}");
    let again = by_socket(&slapd.socket()).unwrap();
    assert!(again.prepared && again.messages.iter().all(|line| !line.contains("add")), "{again:?}");
    // Over TLS, a password is always required.
    let refused = lucia_worker::error_chain(&run_prepare(&slapd, &home, true).unwrap_err());
    assert!(refused.contains("directory-config.password"), "{refused}");
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the real binary, as root starts it")]
fn prepare_as_root_leaves_no_root_owned_files() {
    use nix::unistd::{Gid, Uid, chown, geteuid};
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

    let slapd = Slapd::start(now(), None);
    let home = home(&slapd);
    let state = home.dir.path().to_owned();
    std::fs::write(state.join("ca/root.pem"), slapd.root.pem()).unwrap();
    std::fs::set_permissions(state.join("ca/root.pem"), std::fs::Permissions::from_mode(0o600)).unwrap();
    let settings = crate::fixture::Scratch::new();
    let config = settings.path().join("worker.toml");
    let text = format!(
        "state-dir = {state:?}\ncontroller-user = 0\ngroup = 0\n[directory]\nkind = \"ldap\"\nuri = {:?}\n",
        slapd.uri()
    );
    std::fs::write(&config, &text).unwrap();
    // A worker's user, who is not root and not slapd's.
    const WORKER: u32 = 64_999;
    let theirs = (Some(Uid::from_raw(WORKER)), Some(Gid::from_raw(WORKER)));
    let mut places = vec![state.clone(), state.join("ca/root.pem")];
    places.extend(std::fs::read_dir(&state).unwrap().map(|entry| entry.unwrap().path()));
    places.iter().for_each(|place| chown(place, theirs.0, theirs.1).unwrap());
    let run = || {
        let output = std::process::Command::new(env!("CARGO_BIN_EXE_lucia-enrollment-worker"))
            .args(["prepare-directory", "--ldapi"])
            .arg(slapd.socket())
            .arg("--config")
            .arg(&config)
            .output()
            .unwrap();
        (output.status.code(), String::from_utf8(output.stdout).unwrap() + &String::from_utf8(output.stderr).unwrap())
    };
    let (code, message) = run();
    assert_eq!(code, Some(0), "{message}");
    assert_eq!(backup_count(&slapd), 1);
    for entry in std::fs::read_dir(&state).unwrap() {
        let entry = entry.unwrap();
        assert_eq!(entry.metadata().unwrap().uid(), WORKER, "{:?}", entry.file_name());
    }
    assert_eq!(run().0, Some(0), "a second run");
    // The worker's user must not reach its directory through one of root's supplementary groups.
    const ROOTS: &str = "64998";
    let way = crate::fixture::Scratch::new();
    chown(way.path(), None, Some(Gid::from_raw(ROOTS.parse().unwrap()))).unwrap();
    std::fs::set_permissions(way.path(), std::fs::Permissions::from_mode(0o710)).unwrap();
    let around = way.path().join("..").join(state.file_name().unwrap());
    std::fs::write(&config, text.replace(&format!("{state:?}"), &format!("{around:?}"))).unwrap();
    let output = std::process::Command::new("setpriv")
        .args([&format!("--groups={ROOTS}"), env!("CARGO_BIN_EXE_lucia-enrollment-worker")])
        .args(["prepare-directory", "--ldapi"])
        .arg(slapd.socket())
        .arg("--config")
        .arg(&config)
        .output()
        .unwrap();
    let message = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(1) && message.contains("Permission denied"), "{message}");
    // Return ownership to this process, which removes the scratch directory.
    chown(&state, Some(geteuid()), None).unwrap();
}
