//! The guide to first contact, with our own machines and with a client made of curl and openssl.

use lucia_qualification::first_contact::{CA_LINE, Orchestrator, boot_image, read_ca, start_with_volume};
use lucia_qualification::node::Node;
use lucia_qualification::packages::Suite;
use lucia_qualification::quickstart::{Lab, Quickstart};

use super::reader::{block, finish, follow_chapters, owner, root};
use crate::common::Scratch;
use crate::fleet::{after_setup, assert_exit, eventually, ok, sh};

const EDGE_1: &str = "10.73.0.30";
/// `announce NAME [TOKEN]` makes a CA and posts it, and `poll NAME [SECRET]` asks about it. Both print the status.
const CLIENT: &str = r#"
call() { curl -sS --cacert root.crt --connect-to ::10.73.0.11: -o answer -w '%{http_code}' "${@:2}" "https://controller.fleet.janus:8443/register$1"; }
announce() {
  openssl req -x509 -newkey rsa:2048 -nodes -subj "/CN=$1" -keyout "$1.key" -out "$1.crt" 2>/dev/null
  jq -n --arg name "$1" --arg token "$2" --rawfile ca "$1.crt" \
    '{protocol: 2, name: $name, address: "192.0.2.9:9505", ca_cert_pem: $ca, registration_token: $token, poll_secret: ("s" * 64)}' |
    call '' -H content-type:application/json --data-binary @-
  cp answer "$1.json"
}
poll() { call "/$(jq -r .id "$1.json")" -H "Authorization: Bearer ${2:-$(printf 's%.0s' {1..64})}"; }
"#;

#[test]
fn machines_make_first_contact_as_the_guide_says() {
    after_setup("guide-first-contact", Suite::Trixie, 1, |lab, fleet| {
        owner(fleet).run("luciactl machines close");
        follow_chapters(
            lab,
            fleet,
            &[approve_by_console, join_by_token, announce_with_curl, call_the_api, rekey_and_leave],
        );
    });
}

fn approve_by_console(lab: &Lab, fleet: &mut Quickstart) {
    assert!(assert_exit(1, &fleet.site, "lucia-enrollment-worker orchestrator-cert early").contains("orchestrator-ca"));
    let advises_ca = "lucia-enrollment-worker setup --registration --dry-run | grep orchestrator-ca";
    sh(&fleet.site, advises_ca);
    block("first-contact.md#enable-registration").run(root(&fleet.site));
    assert_exit(1, &fleet.site, advises_ca);
    let machine = ok(boot_image(lab, "image", 20, Suite::Bookworm));
    block("first-contact.md#prepare-an-image").run(root(&machine));
    sh(
        &machine,
        "test ! -e /var/lib/lucia/agent/node.key && systemctl is-enabled lucia-node-contact && ! systemctl is-active lucia-node-contact",
    );
    block("first-contact.md#give-a-machine-its-user-data").run(root(&fleet.site));
    let former = ok(start_with_volume(&machine, &fleet.site.root().join("root/seed.iso")));
    eventually(&fleet.site, "luciactl why edge-1 | grep Announced");

    // A new key is announced too, even before the agent has a bundle.
    rekey_and_wait_for_new_ca(&machine);
    let ca = ok(read_ca(&machine));
    // A signed approval cannot just be rejected.
    let (alice, code) = (owner(fleet), former.verification_code());
    alice.run(&format!("luciactl machines approve {code} --hostname spare --fingerprint {former} --yes"));
    // This works once the controller has a register with that key.
    eventually(&fleet.site, "luciactl nodes label spare role=spare");
    assert!(alice.run(&format!("! luciactl machines reject {code}")).contains("remove spare"));
    alice.run("luciactl nodes remove spare --yes");
    eventually(&fleet.site, &format!("! luciactl machines | grep {code}"));
    eventually(&machine, "lucia-node-contact status | grep 'waiting for approval'");
    assert!(block("first-contact.md#if-a-machine-does-not-join").run(root(&machine)).contains("waiting"));

    let (alice, code) = (owner(fleet), ca.verification_code());
    let forged = format!("{}{}", &ca.to_string()[..32], "0".repeat(32));
    assert!(
        alice
            .run(&format!("! luciactl machines approve {code} --hostname edge-1 --fingerprint {forged} --yes"))
            .contains("mismatch")
    );
    let mut terminal = block("first-contact.md#approve-a-machine").start_next(alice);
    ok(terminal.read_until("(Enter to skip): "));
    ok(terminal.answer(&forged));
    let line = format!("2026-12-29T09:00:00Z {CA_LINE}{ca}");
    finish(terminal, &[("(Enter to skip): ", &line), ("no to stop: ", "yes")]);
    alice.run("luciactl machines close");
    eventually(&fleet.site, "luciactl nodes | grep 'edge-1.*Online'");
    eventually(
        &machine,
        "test ! -e /var/lib/lucia/first-boot/user-data.json && lucia-node-contact status | grep joined",
    );
    assert_eq!(ok(read_ca(&machine)), ca);
    fleet.servers.insert("edge-1".to_owned(), machine);
}

fn rekey_and_wait_for_new_ca(machine: &Node) {
    let former = ok(read_ca(machine));
    sh(machine, "lucia-node-agent rekey --yes");
    eventually(machine, &format!("grep pki: /root/console | tail -1 | grep -v {former}"));
}

/// From a file, with the controller's address in place of its name.
fn join_by_token(lab: &Lab, fleet: &mut Quickstart) {
    owner(fleet).run("luciactl join-token create edge --label role=edge --yes >edge.token");
    let (machine, token) =
        (ok(boot_image(lab, "edge-2", 21, Suite::Trixie)), sh(&fleet.laptop, "cat /home/alice/edge.token"));
    let change =
        format!("del(.network) | .controller_address = \"10.73.0.11:8443\" | .registration_token = \"{token}\"");
    let user_data = sh(&fleet.site, &format!("jq '{change}' /root/user-data"));
    sh(&machine, "mkdir -p /etc/lucia");
    std::fs::write(machine.root().join("etc/lucia/first-boot.json"), user_data).unwrap();
    sh(&machine, "systemctl start lucia-node-contact");
    eventually(&fleet.site, "luciactl nodes show edge-2 | grep role=edge");
    eventually(&machine, "grep 'is managed' /root/console && ! systemctl is-active lucia-node-contact-join");
    let search = format!("journalctl -o verbose | grep -rqF -e '{}' - /var/lib/lucia /etc/lucia", &token[30..90]);
    for machine in [&machine, &fleet.site] {
        assert_exit(1, machine, &search);
    }
}

fn announce_with_curl(lab: &Lab, fleet: &mut Quickstart) {
    let (dir, alice) = (Scratch::new("orchestrator"), owner(fleet));
    let orchestrator = ok(Orchestrator::new(lab, fleet, &dir.0));
    let run = |script: &str| ok(orchestrator.run(&format!("{CLIENT}{script}")));
    assert_eq!(run("announce other-1; poll other-1; poll other-1 wrong"), "201202404");
    let sha256 = run("openssl x509 -in other-1.crt -outform DER | sha256sum | cut -c-64");
    let code = [&sha256[..4], &sha256[4..8], &sha256[8..12]].join("-");
    alice.run(&format!("luciactl machines approve {code} --hostname other-1 --fingerprint {sha256} --yes"));
    let verify = "poll other-1; jq -j .root_cert answer | openssl x509 -pubkey -noout >root.pub
        for part in payload signature; do jq -r .bundle answer | base64 -d | jq -r .$part | base64 -d >$part; done
        openssl dgst -sha256 -verify root.pub -signature signature payload; jq .version payload";
    assert_eq!(run(verify), format!("200Verified OK\n{}", bundle_version(fleet)));

    block("first-contact.md#trust-another-vendors-machines").run(alice);
    let token = sh(&fleet.laptop, "cat /home/alice/plain.token").trim().to_owned();
    assert_eq!(run(&format!("announce other-2 {token}; jq .admitted answer")), "201true");
    alice.run("luciactl join-token list | grep 'lab .*plain .*1 of 5' && luciactl join-token revoke lab --plain");
    assert_eq!(run(&format!("announce other-3 {token}; jq .admitted answer")), "201false");
    alice.run("luciactl why other-2 | grep Trusted && ! luciactl nodes | grep other");
    alice.run(&format!("luciactl machines reject {}", run("jq -r .id other-3.json | cut -c-12")));
    assert_eq!(run("poll other-3"), "404");
}

fn call_the_api(lab: &Lab, fleet: &mut Quickstart) {
    block("first-contact.md#call-a-machines-api").run(root(&fleet.site));
    let (dir, machine) = (Scratch::new("orchestrator"), &fleet.servers["edge-1"]);
    let orchestrator = ok(Orchestrator::new(lab, fleet, &dir.0));
    ok(orchestrator
        .run("openssl x509 -in client.pem -checkend 42600 && ! openssl x509 -in client.pem -checkend 43201"));
    assert!(orchestrator.run(&format!("pin {EDGE_1} {}", "0".repeat(64))).is_err());
    ok(orchestrator.run(&format!("pin {EDGE_1} {}", ok(read_ca(machine)))));
    ok(orchestrator
        .run(&format!("METHOD=LocalCARotate trust_get {EDGE_1} --cacert {EDGE_1}.pem -i | grep -a 'grpc-status: 9'")));
    let as_daemon = "nsenter -t $(systemctl show -P MainPID lucia-node-contact) -m -S follow -G follow";
    sh(
        machine,
        &format!("! {as_daemon} /usr/bin/true && ! runuser -u lucia-contact cat /var/lib/lucia/agent/node.key"),
    );

    // The agent passes the next bundle on, which ends the certificates of the former CA.
    block("first-contact.md#replace-the-ca-for-orchestrators").run(root(&fleet.site));
    let has_bundle = format!("lucia-node-contact status | grep 'bundle {}'", bundle_version(fleet));
    eventually(machine, &format!("{has_bundle} && systemctl is-active lucia-node-contact"));
    assert!(orchestrator.run(&format!("trust_get {EDGE_1} --insecure")).is_err());
    ok(ok(Orchestrator::new(lab, fleet, &dir.0))
        .run(&format!("trust_get {EDGE_1} --cacert {EDGE_1}.pem --retry 5 --retry-connrefused")));
    sh(&fleet.servers["web-1"], "lucia-node-agent why");
}

fn bundle_version(fleet: &Quickstart) -> u64 {
    let status = sh(&fleet.site, "lucia-enrollment-worker status --json");
    serde_json::from_str::<serde_json::Value>(&status).unwrap()["bundleVersion"].as_u64().unwrap()
}

fn rekey_and_leave(_: &Lab, fleet: &mut Quickstart) {
    let machine = &fleet.servers["edge-1"];
    sh(machine, "systemctl stop lucia-node-agent");
    rekey_and_wait_for_new_ca(machine);
    sh(machine, "lucia-node-agent leave --yes; systemctl restart lucia-node-contact");
    assert_eq!(sh(machine, "lucia-node-agent key fingerprint"), "none\n");
    sh(
        machine,
        "test ! -e /var/lib/lucia/agent/node.key && ! grep PRIVATE /root/console && ! systemctl is-active lucia-node-contact-join",
    );
    sh(machine, "apt-get purge -y lucia-node-contact && test ! -e /var/lib/lucia/contact && ! ss -ltn | grep 9505");
}
