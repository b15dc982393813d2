use super::*;
use crate::directory::{sshd, sssd};
use crate::host::scratch::Scratch;
use crate::owners::policy;

const PASSWD: &str = "root:x:0:0:::\ntoor:x:0:0:::\nwww:x:999:999:::\nadmin:x:1000:1000:::\nnobody:x:65534:65534:::\n\
    twice:x:0:0:::\ntwice:x:1001:1001:::\nagain:x:1002:1002:::\nagain:x:0:0:::\n";

fn machine(hostname: &str) -> Scratch {
    let scratch = Scratch::new();
    for (path, text) in
        [("etc/hostname", hostname), ("etc/machine-id", &"a".repeat(32)), ("etc/passwd", PASSWD), ("usr/sbin/sshd", "")]
    {
        scratch.put(path, text);
    }
    scratch
}

#[test]
fn name_defaults_to_the_lowercase_first_label() {
    for (hostname, given, want) in [
        ("web-1", None, Some("web-1")),
        ("DB1.Example.org", None, Some("db1")),
        ("db1.example.org", Some("mail"), Some("mail")),
        ("localhost", None, None),
        ("LocalHost.localdomain", None, None),
        ("localhost", Some("web-2"), Some("web-2")),
        ("under_score", None, None),
        ("", None, None),
    ] {
        let choices = JoinChoices { name: given.map(|name| name.parse().unwrap()), ..JoinChoices::default() };
        let plan = JoinPlan::new(&machine(hostname).root(), &choices, None).ok();
        assert_eq!(plan.as_ref().map(|plan| plan.joined.name.as_str()), want, "{hostname}");
    }
}

#[test]
fn only_a_persons_local_account_can_be_allowed() {
    let scratch = machine("web-1");
    for account in ["admin", "toor", "www", "nobody", "twice", "again", "missing"] {
        let choices = JoinChoices { ssh_account: vec![account.parse().unwrap()], ..JoinChoices::default() };
        assert_eq!(JoinPlan::new(&scratch.root(), &choices, None).is_ok(), account == "admin", "{account}");
    }
    assert!(passwd::read_local_accounts(&scratch.root(), &BTreeSet::new()).unwrap().is_denied_keys("admin"));
}

#[test]
fn accounts_and_rules_coexist_and_bad_lists_allow_nothing() {
    use lucia_proto::orders::OrderKind;
    use lucia_proto::owners::policy::Rule;
    let (scratch, file) = (machine("web-1"), "etc/lucia/agent-policy.toml");
    scratch.put(file, "# mine\n");
    let (root, kind) = (scratch.root(), OrderKind::from_name("ssh-key").unwrap());
    for account in ["admin", "deploy", "admin"] {
        policy::edit::update_local_accounts(&root, |listed| listed.extend(account.parse::<AccountName>())).unwrap();
    }
    policy::edit::set_rule(&root, kind, Rule::TwoOwners).unwrap();
    let read = policy::read(&root);
    assert_eq!((read.local_accounts.len(), read.rules.effective_rule(kind)), (2, Rule::TwoOwners));
    for bad in ["local-accounts = [\"admin\", \"root\"]", "local-accounts = \"admin\"", "accounts = [\"admin\"]"] {
        scratch.put(file, &format!("[ssh-keys]\n{bad}\n"));
        let read = policy::read(&root);
        assert!(read.refused.is_some() && read.local_accounts.is_empty(), "{bad}");
    }
}

#[test]
fn directory_needs_the_flag_and_an_unconfigured_sssd() {
    for (requested, files, want) in [
        (false, &["usr/sbin/sssd", "etc/sssd/README"][..], Some(false)),
        (true, &["usr/sbin/sssd", "etc/sssd/README"], Some(true)),
        (true, &["usr/sbin/sssd", "etc/sssd/sssd.conf"], Some(false)),
        (true, &["usr/sbin/sssd", "etc/sssd/conf.d/corp.conf"], Some(false)),
        (true, &[], None),
    ] {
        let scratch = machine("web-1");
        for file in files {
            scratch.put(file, "[sssd]\n");
        }
        let plan =
            JoinPlan::new(&scratch.root(), &JoinChoices { directory: requested, ..JoinChoices::default() }, None);
        assert_eq!(plan.ok().map(|plan| plan.joined.directory), want, "{files:?}");
    }
}

#[test]
fn only_managed_lines_are_removed_from_edited_files() {
    assert_eq!(sshd::strip_managed_lines(sshd::DROP_IN), None);
    assert_eq!(sshd::strip_managed_lines(&format!("{}MaxAuthTries 2\n", sshd::DROP_IN)).unwrap(), "MaxAuthTries 2\n");
    let theirs = "[sssd]\ndomains = corp\n[domain/corp]\nid_provider = ad\n";
    for (text, want) in [
        ("[sssd]\ndomains = lucia\n[domain/lucia]\nsecret = x\n", None),
        ("[sssd]\ndomains = lucia,corp\n[domain/lucia]\nsecret = x\n[domain/corp]\nid_provider = ad\n", Some(theirs)),
        (theirs, Some(theirs)),
    ] {
        assert_eq!(sssd::strip_managed_domain(text).as_deref(), want);
    }
}
