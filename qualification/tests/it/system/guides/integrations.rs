//! The guides for other tools, with the real Prometheus and Ansible.

use std::fs;

use lucia_qualification::cloud_init;
use lucia_qualification::guide::block_text;
use lucia_qualification::node::Node;
use lucia_qualification::packages::Suite;
use lucia_qualification::quickstart::{Lab, Quickstart, URL};

use super::reader::{Chapter, block, follow_chapters, lend_program, owner, remove_name_server, root};
use crate::fleet::{after_setup, assert_exit, eventually, ok, sh};

const TEST: &str = "guide-integrations";
const CHAPTERS: &[Chapter] =
    &[join_with_the_playbook, use_the_inventory, scrape_with_prometheus, watch_for_drafts, certify_the_page];

fn write_file(node: &Node, path: &str, text: &str) {
    fs::write(node.root().join(path), text).unwrap();
    sh(node, &format!("chmod 644 /{path}"));
}

fn join_with_the_playbook(_: &Lab, fleet: &mut Quickstart) {
    ok(cloud_init::serve_packages(fleet));
    let alice = owner(fleet);
    alice.run("printf 'web-1\\nweb-2\\n' >servers.txt; echo lucia_join_cut >cut.token");
    let commands = ok(block_text("integrations.md#join-servers-with-ansible"));
    let playbook = commands.lines().next_back().unwrap();
    assert!(alice.run(&format!("! {playbook}")).contains("ANSIBLE_INJECT_FACT_VARS=False"));
    let playbook = &format!("ANSIBLE_INJECT_FACT_VARS=False {playbook}");
    let refusal = alice.run(&format!("! {}", playbook.replace("rollout.token", "cut.token")));
    assert!(refusal.contains("lucia-node-agent: "), "{refusal}");
    let shown =
        block("integrations.md#join-servers-with-ansible").with("ansible-playbook", "ansible-playbook -vvv").run(alice);
    eventually(&fleet.site, "luciactl nodes | grep 'web-2.*Online'");
    let token = sh(&fleet.laptop, "cat /home/alice/rollout.token");
    let secret = &token[30..90];
    assert!(!shown.contains(secret));
    let search = format!("journalctl -o verbose | grep -rqF -e '{secret}' - /root /tmp /var/lib/lucia");
    assert_exit(1, &fleet.servers["web-2"], &search);
    assert_eq!(alice.run(playbook).matches("changed=0").count(), 2);
}

fn use_the_inventory(_: &Lab, fleet: &mut Quickstart) {
    let alice = owner(fleet);
    sh(&fleet.site, "luciactl nodes label web-2 role=db");
    let shown = block("integrations.md#use-your-nodes-as-an-ansible-inventory").run(alice);
    assert!(shown.contains("web-1 | SUCCESS") && !shown.contains("web-2 | "), "{shown}");
    assert!(alice.run("luciactl inventory").contains("label_role_db"));
    sh(&fleet.laptop, "sed -i /web-/d /etc/hosts");
    alice.run("sed -i 's/inventory$/& --use-addresses/' lucia-inventory; rm -r .ansible/cp");
    alice.run("echo StrictHostKeyChecking yes >.ssh/config");
    assert_eq!(alice.run("ansible -i lucia-inventory -u root -m ping lucia").matches("SUCCESS").count(), 2);
}

fn scrape_with_prometheus(_: &Lab, fleet: &mut Quickstart) {
    let (site, shown) = (&fleet.site, block("integrations.md#scrape-your-nodes-with-prometheus").run(owner(fleet)));
    let token = shown.split_whitespace().find(|word| word.starts_with("t1.")).unwrap();
    sh(site, "mkdir /etc/prometheus; cd /etc/prometheus; cp /etc/lucia/root.pem lucia-root.pem");
    sh(site, "cp /usr/share/lucia/prometheus-rules.yml /etc/prometheus/lucia-rules.yml");
    write_file(site, "etc/prometheus/lucia-token", token);
    let settings = ok(block_text("integrations.md#scrape-your-nodes-with-prometheus/2"));
    write_file(site, "etc/prometheus/prometheus.yml", &settings.replace("30s", "2s"));
    sh(
        site,
        "systemd-run -u prometheus prometheus --config.file /etc/prometheus/prometheus.yml --storage.tsdb.path /tmp/tsdb",
    );
    write_file(site, "root/rules-test.yml", include_str!("prometheus-rules-test.yml"));
    sh(site, "promtool check config /etc/prometheus/prometheus.yml && promtool test rules /root/rules-test.yml");
    sh(
        site,
        &format!(
            "curl -fsS --cacert /etc/lucia/root.pem --oauth2-bearer {token} {URL}/api/host/metrics >/root/metrics"
        ),
    );
    sh(site, "promtool check metrics </root/metrics");
    let query = ok(block_text("integrations.md#scrape-your-nodes-with-prometheus/3"));
    eventually(
        site,
        &format!("promtool query instant http://localhost:9090 '{query}' | grep 'node=\"web-1\".* => [1-9]'"),
    );
    sh(site, "systemctl stop prometheus");
}

fn watch_for_drafts(_: &Lab, fleet: &mut Quickstart) {
    let mut terminal = block("orders.md#sign-an-order/2").start_next(owner(fleet));
    ok(terminal.read_until("Waiting for drafts"));
    // That ends the session, and the owner key must not take its place.
    sh(&fleet.site, "systemctl restart lucia-controller");
    ok(terminal.read_until("Press Enter to start another: "));
    ok(terminal.answer(""));
    ok(terminal.read_until("Waiting for drafts"));
    ok(terminal.interrupt());
}

// The tests of the controller cover renewals and unusable files. This one has the unit's sandbox, and an RSA key.
fn certify_the_page(_: &Lab, fleet: &mut Quickstart) {
    let site = &fleet.site;
    let name = "-subj /CN=page -addext subjectAltName=DNS:lucia.example.org";
    root(site).run(&format!("openssl req -x509 -newkey rsa:2048 -noenc -keyout privkey.pem -out fullchain.pem {name}"));
    block("page.md#give-the-page-its-own-certificate").run(root(site));
    let settings =
        ok(block_text("page.md#give-the-page-its-own-certificate/2")) + &sh(site, "cat /etc/lucia/controller.toml");
    fs::write(site.root().join("etc/lucia/controller.toml"), settings).unwrap();
    sh(site, "echo 10.73.0.11 lucia.example.org >>/etc/hosts; systemctl restart lucia-controller");
    eventually(site, "curl -fsS --cacert /root/fullchain.pem https://lucia.example.org:8443/sign-in");
    owner(fleet).run("luciactl exec web-1 --yes -c true");
    let is_reported = "lucia-enrollment-worker doctor | grep page.key";
    sh(site, &format!("! {is_reported} && chmod 600 /etc/lucia/page.key && {is_reported}"));
}

mod soak_only {
    use super::*;

    #[test]
    fn other_tools_work_as_the_guides_say() {
        after_setup(TEST, Suite::Trixie, 1, |lab, fleet| {
            fleet.servers.insert("web-2".to_owned(), ok(lab.boot("web-2", 20, Suite::Trixie)));
            let alice = owner(fleet);
            alice.run("mkdir -m 700 run .ssh; echo 'export XDG_RUNTIME_DIR=~/run LC_ALL=C.UTF-8' >>.profile");
            alice.run(
                "ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519; echo StrictHostKeyChecking accept-new >.ssh/config",
            );
            let key = sh(&fleet.laptop, "cat /home/alice/.ssh/id_ed25519.pub");
            for (name, server) in &fleet.servers {
                ok(server.copy_tools("usr/bin/python3* usr/lib/python3.* usr/lib/*-linux-gnu"));
                sh(
                    server,
                    &format!("mkdir -p /root/.ssh; echo '{key}' >/root/.ssh/authorized_keys; systemctl start ssh"),
                );
                sh(server, "echo 10.73.0.12 packages.example.org >>/etc/hosts");
                let address = sh(server, "hostname -I | cut -d ' ' -f 1");
                sh(&fleet.laptop, &format!("echo {} {name} >>/etc/hosts", address.trim()));
            }
            ok(fleet.laptop.copy_tools("usr/bin/python3* usr/lib/python3* usr/lib/*-linux-gnu usr/bin/ansible*"));
            ok(fleet.site.copy_tools("usr/bin/prometheus usr/bin/promtool"));
            fleet.servers.values().chain([&fleet.site, &fleet.laptop]).for_each(remove_name_server);
            lend_program(&fleet.site, "curl");
            follow_chapters(lab, fleet, CHAPTERS);
        });
    }
}
