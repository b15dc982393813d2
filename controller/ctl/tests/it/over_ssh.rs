//! `nodes add` and `login --via` with a controller that swaps keys. A script stands in for ssh and for the far machine's programs.

use std::process::{Output, Stdio};

use lucia_people::api::host_api::OnboardingView;
use lucia_people::api::owner_api::ApplicationReceipt;
use lucia_proto::node::prepared_join::PreparedJoin;
use lucia_proto::orders::{Body, Draft, OrderKind};
use lucia_proto::pki::key::Fingerprint;
use lucia_proto::register::RegisteredNode;
use lucia_proto::test_support::{TestCa, key};

use crate::admissions::{approval_call, joining_machine};
use crate::jobs::serve;
use crate::orders::{accept_draft, accept_signature, onboarding_view, parse_json, serve_roster, to_json};
use crate::server::{Caller, ScriptedController, SeenRequest, member, respond_with, serve_register, step};
use crate::workstation::{Workstation, assert_exit, program, world};

/// Runs luciactl where ssh leads to this machine as root, and `name` is the script `body`. Its calls are logged in `calls`.
fn run_over_ssh(site: &Workstation, (name, body): (&str, &str), args: &[&str]) -> Output {
    let dir = site.dir.display();
    site.write("calls", "", 0o600);
    site.write("ssh", "#!/bin/sh\nfor last; do :; done\nexec sh -c \"$last\"\n", 0o700);
    site.write("id", "#!/bin/sh\necho 0\n", 0o700);
    site.write(name, &format!("#!/bin/sh\necho \"$*\" >>{dir}/calls\n{body}\n"), 0o700);
    let mut command = program(env!("CARGO_BIN_EXE_luciactl"));
    command.env_clear().env("LUCIACTL_CONFIG", site.path("luciactl.toml")).env("PATH", format!("{dir}:/usr/bin:/bin"));
    command.args(args).stdin(Stdio::null()).output().unwrap()
}

/// An agent whose `join` fails once the file `end` exists.
fn agent(site: &Workstation, identity: &PreparedJoin) -> String {
    let wait = format!("for i in $(seq 600); do [ ! -e {}/end ] || break; sleep 0.1; done", site.dir.display());
    format!("case \"$*\" in *--prepare) echo '{}' ;; *) {wait}; exit 30 ;; esac", to_json(identity))
}

#[test]
fn only_the_key_that_ssh_has_shown_is_approved() {
    let world = world();
    let (real, impostor) = (joining_machine(&world, 1, "web-9"), joining_machine(&world, 2, "web-9"));
    let view = |machines: &[&_]| OnboardingView {
        machines: machines.iter().copied().cloned().collect(),
        window_expires_at: Some(world.now),
        ..onboarding_view(&world, "Discovered", "")
    };
    // It even has the real machine's id and code.
    let disguised = lucia_people::api::host_api::MachineView { fingerprint: impostor.fingerprint, ..real.clone() };
    let site = Workstation::bare(&world);
    let end = site.path("end");
    let finish_join = step(approval_call(&real), Caller::Alice, {
        let answer = to_json(&view(&[]));
        move |_, _| std::fs::write(end, "").map(|()| (200, answer)).unwrap()
    });
    let script = vec![
        serve_roster(&world),
        respond_with("GET /api/host/onboarding", &view(&[&impostor, &disguised])),
        respond_with("GET /api/host/onboarding", &view(&[&impostor, &real])),
        finish_join,
        accept_draft(),
        accept_signature(),
    ];
    let server = ScriptedController::new(world.clone(), script);
    let identity = PreparedJoin::Machine { hostname: "web-9".parse().unwrap(), fingerprint: real.fingerprint };
    let owner = Workstation::alice(&world, server.port);
    let output =
        run_over_ssh(&owner, ("lucia-node-agent", &agent(&site, &identity)), &["nodes", "add", "a@b", "--yes"]);
    assert_exit(&output, 1, "not finished joining");

    let drafts = server.finish().into_iter().filter(|request| request.line == "POST /api/host/orders");
    let keys = drafts.map(|request| match parse_json::<Draft>(&request.body).parse().unwrap().body() {
        Body::Admit(admit) => Some(admit.fingerprint),
        _ => None,
    });
    assert_eq!(Vec::from_iter(keys), [Some(real.fingerprint)]);
    assert!(owner.read("calls").lines().all(|call| call.contains(&format!("--root-sha256 {}", world.fleet))));
}

#[test]
fn server_cannot_get_labels_for_another_node() {
    let world = world();
    let hostname = world.node.hostname.clone();
    for identity in [
        PreparedJoin::Node { node_id: world.node.node_id.clone() },
        PreparedJoin::Machine { hostname, fingerprint: world.node.fingerprint },
    ] {
        let server = ScriptedController::new(world.clone(), vec![serve_roster(&world)]);
        let (owner, agent) = (Workstation::alice(&world, server.port), format!("echo '{}'", to_json(&identity)));
        let output =
            run_over_ssh(&owner, ("lucia-node-agent", &agent), &["nodes", "add", "b", "--label", "a=b", "--yes"]);
        assert_exit(&output, 0, "luciactl nodes label");
        assert_eq!(server.finish().len(), 1, "nothing is signed");
    }
}

#[test]
fn repeated_command_labels_the_server_that_it_began_to_add() {
    let world = world();
    let (machine, site, owner) =
        (joining_machine(&world, 1, "web-9"), Workstation::bare(&world), Workstation::alice(&world, 1));
    let identity = PreparedJoin::Machine { hostname: "web-9".parse().unwrap(), fingerprint: machine.fingerprint };
    let add = |host: &str, agent: &str, script| {
        let server = serve(&world, &owner, script);
        let output =
            run_over_ssh(&owner, ("lucia-node-agent", agent), &["nodes", "add", host, "--label", "a=b", "--yes"]);
        let drafts = server.finish().into_iter().filter(|request| request.line == "POST /api/host/orders");
        let kind = |request: SeenRequest| parse_json::<Draft>(&request.body).parse().unwrap().body().kind();
        (output.status.code(), Vec::from_iter(drafts.map(kind)))
    };
    let view = OnboardingView {
        machines: std::iter::once(machine.clone()).collect(),
        window_expires_at: Some(world.now),
        ..onboarding_view(&world, "Discovered", "")
    };
    let (asks, end) = (respond_with("GET /api/host/onboarding", &view), site.path("end"));
    let time_out = step(approval_call(&machine), Caller::Alice, move |_, _| {
        std::fs::write(end, "").map(|()| (200, to_json(&view))).unwrap()
    });
    let script = vec![serve_roster(&world), asks, time_out, accept_draft(), accept_signature()];
    assert_eq!(add("a@b", &agent(&site, &identity), script), (Some(1), vec![OrderKind::Admit]));

    // A second owner has signed since.
    let register = |number, labels: Option<&str>| {
        let labels = labels.map(|labels| labels.parse().unwrap());
        serve_register(&world, number, |it| {
            it.nodes.push(RegisteredNode { labels, ..member(machine.fingerprint, "web-9") })
        })
    };
    let joins = format!("echo '{}'", to_json(&identity));
    assert_eq!(add("a@impostor", &joins, vec![register(6, None)]), (Some(0), vec![]));
    let script = vec![register(6, None), accept_draft(), accept_signature(), register(7, Some("a=b"))];
    assert_eq!(add("a@b", &joins, script), (Some(0), vec![OrderKind::Label]));
    // From then on it is a node like any other.
    assert_eq!(add("a@b", &joins, vec![register(8, Some("a=c"))]), (Some(0), vec![]));
}

#[test]
fn login_approves_only_its_own_key_under_the_right_root() {
    let world = world();
    let log_in = |server: &ScriptedController| {
        let status = format!(r#"{{"fleet":"{}","controllerUrls":["https://localhost:{}"]}}"#, world.fleet, server.port);
        let (site, args) =
            (Workstation::bare(&world), ["--via", "site", "--name", "bob", "--no-passphrase", "--no-wait"]);
        let worker =
            ("lucia-enrollment-worker", &*format!("[ $1 = status ] && echo '{status}' || echo 'Warning: it is down'"));
        let output = run_over_ssh(&site, worker, &[&["--json", "login"], &args[..]].concat());
        (output, Vec::from_iter(site.read("calls").lines().skip(1).map(str::to_owned)))
    };
    let apply = |swap: Option<Fingerprint>| {
        let reply = step("POST /api/host/owners/applications", Caller::Anyone, move |world, request| {
            let own = parse_json::<lucia_proto::owners::application::Application>(&request.body);
            let key = swap.unwrap_or_else(|| own.verify_with_roster(None).unwrap().fingerprint());
            (200, to_json(&ApplicationReceipt { verification_code: key.verification_code(), expires_at: world.now }))
        });
        ScriptedController::new(world.clone(), vec![reply])
    };

    let (output, approvals) = log_in(&apply(None));
    let own: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let [code, key_of_login] = ["verificationCode", "fingerprint"].map(|name| own[name].as_str().unwrap());
    assert_eq!(approvals, [format!("owner approve {code} --fingerprint {key_of_login}")]);
    assert_exit(&output, 0, "it is down");

    let (output, approvals) = log_in(&apply(Some(key(77).public().fingerprint())));
    assert_exit(&output, 1, "code_mismatch");
    assert!(approvals.is_empty(), "{approvals:?}");

    let other_fleet = TestCa::with_keys(world.now, 40);
    let (output, approvals) =
        log_in(&ScriptedController::with_foreign_certificate(world.clone(), &other_fleet, "localhost"));
    assert_exit(&output, 1, "root_mismatch");
    assert!(approvals.is_empty(), "{approvals:?}");
}
