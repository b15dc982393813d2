//! The guide on rules. The demo's scene `permissions` also deploys with a key for CI.

use lucia_qualification::quickstart::{Lab, Quickstart};

use super::people::{FINGERPRINT_PROMPT, start_login};
use super::reader::{Shell, block, finish, last_code, owner, root};
use crate::fleet::{eventually, make_owner_keys_cheap_to_unlock, sh};

pub(crate) fn change_rules(_: &Lab, fleet: &mut Quickstart) {
    let (alice, site, oncall) = (owner(fleet), root(&fleet.site), Shell(&fleet.laptop, "oncall"));
    let is_published =
        |test: &str| eventually(&fleet.site, &format!("luciactl account owners >/root/rules; {test} /root/rules"));
    sh(&fleet.laptop, "useradd -m oncall");
    let (login, _, fingerprint) =
        start_login(fleet, block("owners.md#add-an-owner-or-a-viewer").with("bob", "oncall"), oncall);
    finish(block("permissions.md#add-a-colleague").start_next(site), &[(FINGERPRINT_PROMPT, &fingerprint)]);
    finish(login, &[]);
    make_owner_keys_cheap_to_unlock(fleet);
    let save =
        |name: &str, text: &str| alice.run(&format!("echo '{text}' >s.sh; luciactl orders script save {name} s.sh"));
    save("clear-cache", "echo cleared");
    save("other", "echo password");
    alice.run("luciactl nodes label web-1 cache=yes");

    let mut change = block("permissions.md#change-their-rules").with("role=web", "cache=yes").with("30d", "10d");
    assert!(finish(change.start_next(site), &[("Type yes: ", "yes")]).contains("| echo cleared"));
    assert!(change.run(site).contains("script:clear-cache (sh, "));
    is_published("grep -q 'script:clear-cache (sh, [0-9a-f]*)  '");
    let shown = oncall.run("luciactl exec web-1 --script clear-cache --yes");
    assert!(shown.contains("cleared") && !shown.contains("orders stop") && shown.contains("ends within"), "{shown}");
    let others = last_code(&alice.run("luciactl exec web-1 --yes --no-wait -c 'echo password'"));
    alice.run(&format!("luciactl orders result {others} --wait"));
    for refused in [
        "exec web-2 --script clear-cache --yes",
        "exec web-1 --script clear-cache --yes -- argument",
        "cp web-1:/etc/shadow . --yes",
        "exec web-1 --script clear-cache --yes --user daemon",
        "exec web-1 --script other --yes",
        "exec web-1 -c id --yes",
        "reboot web-1 --yes",
        "nodes label web-2 cache=yes",
        "orders script remove clear-cache",
    ] {
        let shown = oncall.run(&format!("luciactl {refused} || echo status $?"));
        assert!(shown.contains("status 77") && !shown.contains("password"), "{shown}");
    }
    let result = oncall.run(&format!("luciactl orders result {others}"));
    assert!(result.contains("Output not available") && !result.contains("password"), "{result}");
    assert!(!oncall.run("luciactl orders script list").contains("other"));
    save("clear-cache", "echo changed");
    assert!(!oncall.run("! luciactl exec web-1 --script clear-cache --yes").contains("echo changed"));

    site.run("lucia-enrollment-worker owner allow oncall exec,schedule:mine --nodes web-1");
    is_published("grep -q schedule:mine");
    oncall.run("luciactl exec web-1 -c id --every 1h --name mine --yes");
    for verb in ["run", "renew"] {
        let shown = alice.run(&format!("! luciactl schedules {verb} mine --yes"));
        assert!(shown.contains("oncall signed the schedule"), "{shown}");
    }
    oncall.run("luciactl schedules run mine --yes && luciactl schedules cancel mine --yes");

    block("permissions.md#give-ci-a-key").run(site);
    is_published("grep -q stack:shop");
    std::fs::copy(fleet.site.root().join("root/ci.key"), fleet.laptop.root().join("root/ci.key")).unwrap();
    assert!(root(&fleet.laptop).run("luciactl --key-file ci.key account").contains("ci, within the rules"));
    assert!(!root(&fleet.laptop).run("! luciactl --key-file $(cat ci.key) account").contains("lucia_key1_"));
    site.run("! lucia-enrollment-worker owner create-key lost --allow logs --nodes web-1 >/dev/full");
    site.run("lucia-enrollment-worker owner remove lost --yes");
    site.run("lucia-enrollment-worker owner remove ci --yes");

    site.run("lucia-enrollment-worker owner withdraw oncall");
    is_published("! grep -q permitted");
    oncall.run("luciactl nodes; ! luciactl logs web-1 nginx");
}
