//! `make interop`: Janus's example scripts for first contact, unchanged, against our machines. `INTEROP_DIR` has them.

use std::fs;
use std::path::Path;

use lucia_qualification::cloud_init;
use lucia_qualification::first_contact::{CA_LINE, Orchestrator, add_console, boot_image, start_with_volume};
use lucia_qualification::packages::Suite;
use lucia_qualification::program::Program;
use lucia_qualification::quickstart::{Lab, Quickstart};
use lucia_qualification::terminal::Terminal;
use lucia_qualification::workspace;

use crate::fleet::{after_setup, eventually, ok, sh};

/// The two helpers that the scripts call, and do not include.
const HELPERS: [(&str, &str); 2] = [
    (
        "janus.sh",
        r#"exec "$GRPCURL" -cacert "$JANUS_NODE_CA" -cert "$JANUS_CERT" -key "$JANUS_KEY" -import-path "$JANUS_PROTO" \
  -proto janus/v1alpha1/access.proto -proto janus/v1alpha1/system.proto -d "${3:-{\}}" "$1" "janus.v1alpha1.$2""#,
    ),
    (
        "sign.sh",
        r#"exec openssl x509 -req -in "$1" -CA "$2" -CAkey "$3" -extfile "$4" -out "$5" -days $((($6 + 23) / 24))"#,
    ),
];

/// A fleet of another vendor in `other`, with its bundle signed by openssl, and an admin of it.
const OTHER_FLEET: &str = r#"mkdir -p other state; cd other
new() { openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "$2" -keyout "$1.key" -out "$1.csr"; }
printf 'basicConstraints=critical,CA:TRUE\nkeyUsage=critical,keyCertSign\n' >ca.ext; echo extendedKeyUsage=clientAuth >client.ext
new root /CN=root; openssl x509 -req -in root.csr -key root.key -extfile ca.ext -out root.crt
new issuing /CN=issuing; ../sign.sh issuing.csr root.crt root.key ca.ext issuing.crt 48
new admin /O=os:admin/CN=admin; ../sign.sh admin.csr issuing.crt issuing.key client.ext admin.crt 12
jq -n --rawfile ca issuing.crt '{version: (now * 1000 | floor), issued: (now | todate), issuing_cas: [$ca]}' >payload
jq -n --arg p "$(base64 -w0 payload)" --arg s "$(openssl dgst -sha256 -sign root.key payload | base64 -w0)" '{payload: $p, signature: $s}' >bundle.json
cd ..; ./registration-cert.sh other registration; echo first-token >state/tokens"#;

const INSTALL: &str = "#cloud-config\nruncmd:
  - /usr/lib/apt/apt-helper download-file http://packages.example.org/lucia/add-repository /run/add-repository
  - sh /run/add-repository http://packages.example.org/lucia && apt-get install -y lucia-node-contact && touch /root/installed\n";

#[test]
fn scripts_of_the_reference_work_with_our_machines() {
    after_setup("interop", Suite::Trixie, 1, |lab, fleet| {
        sh(&fleet.site, "lucia-enrollment-worker orchestrator-ca");
        let scratch = crate::common::Scratch::new("orchestrator");
        let dir = scratch.0.clone();
        let orchestrator = ok(Orchestrator::new(lab, fleet, &dir));
        // They look for the helpers beside themselves, so they are called through links.
        for script in fs::read_dir(std::env::var_os("INTEROP_DIR").unwrap()).unwrap().flatten() {
            std::os::unix::fs::symlink(script.path(), dir.join(script.file_name())).unwrap();
        }
        for (name, text) in HELPERS {
            fs::write(dir.join(name), format!("#!/bin/bash\n{text}\n")).unwrap();
        }
        let (grpcurl, proto) = (workspace().join("target/tools/grpcurl"), workspace().join("agent/contact/proto"));
        let environment =
            format!("export GRPCURL={grpcurl:?} JANUS_PROTO={proto:?} JANUS_CERT=client.pem JANUS_KEY=client.pem");
        let run = |script: &str| ok(orchestrator.run(&format!("{environment}\n{script}")));
        run("chmod +x janus.sh sign.sh");
        pin_a_created_machine(lab, fleet, &dir, &run);
        announce_to_their_endpoint(lab, &dir, &run);
    });
}

fn pin_a_created_machine(lab: &Lab, fleet: &Quickstart, dir: &Path, run: &dyn Fn(&str) -> String) {
    ok(cloud_init::serve_packages(fleet));
    let machine = ok(cloud_init::boot(lab, "image", 20, INSTALL).and_then(add_console));
    eventually(&machine, "test -e /root/installed");
    run("./user-data.sh fleet . edge-1 | ./cidata.sh seed.iso");
    ok(start_with_volume(&machine, &dir.join("seed.iso")));
    let console = machine.root().join("root/console").display().to_string();
    println!("{}", run(&format!("./first-contact.sh 10.73.0.30:9505 {console} edge-1.pem")));
    fs::write(dir.join("forged.log"), format!("{}\n{CA_LINE}{}\n", sh(&machine, "cat /root/console"), "0".repeat(64)))
        .unwrap();
    let refusal = run("! ./first-contact.sh 10.73.0.30:9505 forged.log forged.pem 2>&1; test ! -e forged.pem");
    assert!(refusal.contains("not the node") && sh(&machine, "hostname").trim() == "edge-1", "{refusal}");

    // After a rotation the last line wins, and the old pin still connects.
    let janus = "JANUS_NODE_CA=edge-1.pem ./janus.sh 10.73.0.30:9505";
    let key = "$(openssl pkey -in client.pem -pubout | base64 -w0)";
    run(&format!("{janus} AccessService/LocalCARotate '{{\"admin_public_key\": \"'{key}'\"}}'"));
    eventually(
        &machine,
        "test $(grep -o 'pki:.*' /root/console | sort -u | wc -l) = 2 && systemctl is-active lucia-node-contact",
    );
    run(&format!(
        "./first-contact.sh 10.73.0.30:9505 {console} rotated.pem; ! cmp -s edge-1.pem rotated.pem; {janus} SystemService/Reset"
    ));
    eventually(&machine, "test $(grep -o 'pki:.*' /root/console | sort -u | wc -l) = 3");
}

fn announce_to_their_endpoint(lab: &Lab, dir: &Path, run: &dyn Fn(&str) -> String) {
    run(OTHER_FLEET);
    let address = format!("{}:8443", lab.network().host_address());
    let start_server = || {
        let mut server = lab.network().command_ending_with_caller(&Program::Built(dir.join("registration-server.py")));
        let options = "--fleet other --cert registration.crt --key registration.key --state state";
        server.current_dir(dir).args(["--listen", &address]).args(options.split(' '));
        let mut server = ok(Terminal::spawn(server, "registration-server.py"));
        ok(server.read_until("listening"));
        server
    };
    let announce = |name: &str, number: u8, token: &str| {
        let machine = ok(boot_image(lab, name, number, Suite::Bookworm));
        run(&format!("./user-data.sh announce other {name} {address} {token} | ./cidata.sh {name}.iso"));
        (ok(start_with_volume(&machine, &dir.join(format!("{name}.iso")))), machine)
    };
    let trust_get = |name: &str| {
        format!(
            "record=$(grep -l '\"{name}\"' state/nodes/*); jq -r .ca_cert_pem $record >{name}.pem
            JANUS_CERT=other/admin.crt JANUS_KEY=other/admin.key JANUS_NODE_CA={name}.pem ./janus.sh $(jq -r .address $record) AccessService/TrustGet"
        )
    };
    let has_trust = "lucia-node-contact status | grep trusting && systemctl is-active lucia-node-contact && ! grep -r token /var/lib/lucia/contact /var/lib/lucia/first-boot";

    // The server is down at first.
    let (_, by_token) = announce("edge-2", 21, "first-token");
    let server = start_server();
    eventually(&by_token, has_trust);
    run(&format!("sleep 2; test ! -s state/tokens; {}", trust_get("edge-2")));

    let (ca, mut by_approval) = announce("edge-3", 22, "wrong-token");
    eventually(&by_approval, "lucia-node-contact status | grep waiting");
    run(&format!("if ( {} ); then false; fi", trust_get("edge-3")));
    assert_eq!(run("openssl x509 -in edge-3.pem -outform DER | sha256sum | cut -c-64"), ca.to_string());
    drop(server);
    by_approval.power_cycle().unwrap();
    let _server = start_server();
    run("touch state/approved/$(jq -r 'select(.name == \"edge-3\").id' state/nodes/*)");
    eventually(&by_approval, has_trust);
    run(&format!("sleep 2; {}; test $(ls state/nodes | wc -l) = 2", trust_get("edge-3")));
}
