//! The guide to join tokens, and the mistakes that people make with them.

use lucia_qualification::cloud_init;
use lucia_qualification::packages::Suite;
use lucia_qualification::quickstart::{Lab, Quickstart};

use super::people::add_owners;
use super::reader::{Shell, block, follow_chapters, last_code, owner, root};
use crate::fleet::{after_setup, assert_exit, eventually, ok, sh};

const JOIN: &str = "lucia-node-agent join --token-file /root/token";
const REFUSED: i32 = 31;

#[test]
fn servers_join_with_tokens_as_the_guide_says() {
    after_setup("guide-join-tokens", Suite::Trixie, 1, |lab, fleet| {
        owner(fleet).run("luciactl machines close");
        follow_chapters(
            lab,
            fleet,
            &[join_with_a_token, set_up_the_new_server, resume_after_a_reboot, need_two_owners, revoke],
        );
    });
}

fn give_token(fleet: &Quickstart, server: &str) {
    let token = sh(&fleet.laptop, "cat /home/alice/web.token");
    std::fs::write(fleet.servers[server].root().join("root/token"), token).unwrap();
}

fn join_with_a_token(lab: &Lab, fleet: &mut Quickstart) {
    let server = ok(lab.boot("web-2", 20, Suite::Bookworm));
    sh(&server, "echo >/etc/resolv.conf; sh /srv/lucia/add-repository && apt-get install -y lucia-node-agent");
    fleet.servers.insert("web-2".to_owned(), server);
    let shown = block("join-tokens.md#create-a-token").run(owner(fleet));
    let (server, token) = (&fleet.servers["web-2"], sh(&fleet.laptop, "cat /home/alice/web.token"));
    let secret = &token[30..90];
    assert!(token.starts_with("lucia_join_") && token.lines().count() == 1 && !shown.contains(secret), "{shown}");
    let again = "! luciactl join-token create web --yes --to new.token && test ! -e new.token";
    assert!(owner(fleet).run(again).contains("already exists"));
    owner(fleet)
        .run("! luciactl join-token create spare --yes --to web.token && ! luciactl join-token list | grep spare");
    assert_eq!(sh(&fleet.laptop, "cat /home/alice/web.token"), token);
    assert_eq!(sh(&fleet.laptop, "stat -c %a /home/alice/web.token").trim(), "600");

    give_token(fleet, "web-2");
    sh(server, "head -c 120 /root/token >/root/cut");
    for (code, mistake) in [(64, "$(cat token)"), (64, "--token-file $(cat token)"), (1, "--token-file cut")] {
        assert!(!assert_exit(code, server, &format!("cd /root; lucia-node-agent join {mistake}")).contains(secret));
    }
    assert_exit(64, server, &format!("{JOIN} --root-sha256 {}", fleet.root_sha256));
    assert_exit(REFUSED, server, "cat /root/token | lucia-node-agent join --token-file /dev/stdin --name db-1");
    owner(fleet).run("luciactl join-token list | grep 'db-1 .* does not allow this name'");
    assert!(assert_exit(30, server, &format!("{JOIN} --name web-1 --timeout 8")).contains("taken"));

    assert!(block("join-tokens.md#join-a-server").run(root(server)).contains("web-2 is managed"));
    sh(server, &format!("test ! -e /root/token && {JOIN}"));
    give_token(fleet, "web-2");
    sh(server, &format!("{JOIN} && rm /root/token"));
    assert!(!owner(fleet).run("! luciactl join-token revoke $(cat web.token)").contains(secret));
    let list = block("join-tokens.md#see-who-used-a-token").run(owner(fleet));
    assert!(list.contains("1 of 20") && list.contains("web-2"), "{list}");
    for machine in [server, &fleet.site] {
        let search = format!("journalctl -o verbose | grep -rqF -e '{secret}' - /var/lib/lucia /etc/lucia");
        assert_exit(1, machine, &search);
    }
}

fn set_up_the_new_server(_: &Lab, fleet: &mut Quickstart) {
    let alice = owner(fleet);
    alice.run("mkdir shop; echo A=secret >shop/.env; echo 'services: {web: {image: nginx}}' >shop/compose.yaml");
    for command in [
        "stack deploy shop --all",
        "cp shop/.env 'web-*:/etc/'",
        "exec --label env!=prod --secret-env TOKEN -c id",
        "exec --all --private -c id",
    ] {
        let refusal = alice.run(&format!("! TOKEN=long-secret luciactl {command} --yes"));
        assert!(refusal.contains("with a token"), "{refusal}");
    }

    sh(&fleet.servers["web-1"], "useradd -m admin && lucia-node-agent join --ssh-account admin");
    alice.run("ssh-keygen -q -t ed25519 -N '' -f id; luciactl nodes label web-1 role=web");
    alice.run("luciactl keys add admin id.pub web-1 --yes");
    let mut commands = block("join-tokens.md#set-up-a-new-server");
    let why = commands.run_next(alice);
    assert!(why.contains("join token web") && why.contains("luciactl keys add admin FILE.pub web-2"), "{why}");
    sh(&fleet.servers["web-2"], "useradd -m admin && lucia-node-agent join --ssh-account admin");
    alice.run("luciactl keys add admin id.pub web-2 --yes");
    assert!(!alice.run("luciactl why web-2").contains("keys add"));
    assert!(commands.run(alice).contains("web-2"));
    alice.run("luciactl exec --label role=web --yes -c true");
}

/// The repository is down at the first boot, and the power fails.
fn resume_after_a_reboot(lab: &Lab, fleet: &mut Quickstart) {
    block("join-tokens.md#boot-a-server-with-cloud-init").run(owner(fleet));
    let mut server = ok(cloud_init::boot(lab, "edge-1", 21, &sh(&fleet.laptop, "cat /home/alice/user-data.yaml")));
    eventually(&server, "journalctl -u lucia-join | grep Failed && sync");
    ok(cloud_init::serve_packages(fleet));
    server.power_cycle().unwrap();
    eventually(&fleet.site, "luciactl nodes | grep 'edge-1.*Online' && luciactl nodes show edge-1 | grep role=edge");
    eventually(&server, "test ! -e /root/lucia-join-token && ! systemctl is-active lucia-join");
    sh(&server, "! systemctl is-failed lucia-join");
}

/// Leaves the rule in force, so that `revoke` shows that one owner is enough.
fn need_two_owners(lab: &Lab, fleet: &mut Quickstart) {
    add_owners(lab, fleet);
    root(&fleet.site).run("lucia-enrollment-worker roster policy set admit=two-owners");
    eventually(&fleet.site, "luciactl join-token list | grep 'web *blocked'");
    let code = last_code(&owner(fleet).run("luciactl join-token create db --yes >db.token"));
    assert_exit(1, &fleet.site, "lucia-enrollment-worker join-token list | grep ^db");
    Shell(&fleet.laptop, "bob").run(&format!("luciactl sign {code}"));
    eventually(&fleet.site, "luciactl join-token list | grep 'db *active'");
}

fn revoke(_: &Lab, fleet: &mut Quickstart) {
    assert!(block("join-tokens.md#revoke-a-token").run(owner(fleet)).contains("revoked"));
    sh(&fleet.site, "systemctl stop lucia-controller");
    block("join-tokens.md#revoke-a-token/2").with("web", "edge").run(root(&fleet.site));
    sh(&fleet.site, "systemctl start lucia-controller");
    eventually(&fleet.site, "luciactl join-token list | grep 'edge *revoked'");
    let server = &fleet.servers["web-2"];
    eventually(server, "lucia-node-agent why");
    sh(server, "lucia-node-agent leave --yes");
    give_token(fleet, "web-2");
    assert_exit(REFUSED, server, &format!("{JOIN} --name web-3"));
    sh(server, "test -e /root/token");
}
