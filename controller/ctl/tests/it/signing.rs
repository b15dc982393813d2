//! The signing screen, and what a lying controller can get signed unread.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use lucia_people::api::owner_api::DraftView;
use lucia_proto::orders::{Draft, OrderHead, OrderKind, Terms};
use lucia_proto::owners::owner::Role;
use lucia_proto::test_support::OrderWorld;

use crate::agents::TestRelease;
use crate::jobs::serve;
use crate::orders::{
    accept_draft, accept_signature, nodes_view, onboarding_view, serve_nodes, serve_roster, unsigned_view,
    view_signed_by_bob,
};
use crate::server::{Caller, Step, refusal, respond_with, step};
use crate::workstation::{Workstation, assert_exit, output_text, path_arg, world};

const SSH_KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIB8eHRwbGhkYFxYVFBMSERAPDg0MCwoJCAcGBQQDAgEA";

fn job_steps(world: &OrderWorld, before_signing: Vec<Step>) -> Vec<Step> {
    let start = [serve_roster(world), serve_nodes(world)];
    start.into_iter().chain(before_signing).chain([accept_draft(), accept_signature()]).collect()
}

fn sign_steps(world: &OrderWorld, view: &DraftView) -> Vec<Step> {
    let mut steps = vec![serve_roster(world), respond_with("GET /api/host/orders/*", view)];
    if view.draft.parse().unwrap().head().kind == OrderKind::InstallUpdates {
        steps.push(step("GET /api/host/rollouts/*", Caller::Alice, |_, _| (404, refusal("draft_not_found"))));
    }
    steps
}

fn code_of(draft: &Draft) -> String {
    draft.parse().unwrap().verification_code().to_string()
}

#[test]
fn exec_screen_has_four_lines_and_no_hash() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    let server = serve(&world, &site, job_steps(&world, Vec::new()));
    let (done, text) = site.on_terminal(&["exec", "n7", "-c", "uptime", "--no-wait"], &["yes"]);
    server.finish();
    let screen = text.split_once("yes\r\n").unwrap().0;
    assert!(done && screen.lines().count() <= 4, "{text}");
    assert!(screen.split_whitespace().all(|word| word.len() < 32), "{text}");
    assert!(["| uptime", "as root", "On n7", "expires at"].iter().all(|part| screen.contains(part)), "{text}");
}

/// Even a person who reads it cannot tell who has the token.
#[test]
fn join_token_drafted_by_the_controller_is_never_signed() {
    let world = world();
    let (site, draft) = (Workstation::alice(&world, 1), world.draft(OrderKind::JoinToken, |_| ()));
    // The controller could drop bob's signature later, and his token would outlast his removal.
    for signatures in [vec![], vec![world.bob.sign(&draft)]] {
        let server = serve(&world, &site, sign_steps(&world, &DraftView { draft: draft.clone(), signatures }));
        let (done, text) = site.on_terminal(&["sign", &code_of(&draft)], &[]);
        server.finish();
        assert!(!done && text.contains("anyone may have made its key") && !text.contains("Type yes"), "{text}");
    }
}

/// Collects every command that has `--yes`, from the help.
fn collect_commands_with_yes(site: &Workstation, command: &[&str], found: &mut BTreeSet<String>) {
    let help = output_text(&site.run(&[command, &["-h"]].concat()));
    if help.lines().any(|line| line.trim_start().starts_with("--yes")) {
        found.insert(command.join(" "));
    }
    let lists = help.split("\n\n").take_while(|part| !part.starts_with("Global options:"));
    for list in lists.filter(|part| part.starts_with("Commands:") || command.is_empty()) {
        let rows = list.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
        for name in rows.filter(|name| !["", "help"].contains(name)) {
            collect_commands_with_yes(site, &[command, &[name]].concat(), found);
        }
    }
}

/// The controller offers its own draft of every kind, and gives the typed name `web-1` to a node that the worker knows as
/// `n7`. A call beyond the script, such as a signature, fails the test.
#[test]
fn yes_signs_nothing_that_a_lying_controller_chose() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    let refused = |args: &[&str], steps: Vec<Step>, code: &str| {
        let server = serve(&world, &site, steps);
        let (own, command) = args.split_at(args.iter().position(|word| *word == "--").unwrap_or(args.len()));
        let output = site.run(&[own, &["--yes", "--json"], command].concat());
        let text = output_text(&output);
        assert!(output.status.code() >= Some(64) && text.contains(&format!(r#""code":"{code}""#)), "{args:?}: {text}");
        server.finish();
    };
    for kind in OrderKind::ALL {
        let draft = world.draft(*kind, |_| ());
        let other = world.draft(*kind, |head| head.issued_at = head.issued_at.plus(Duration::from_secs(1)));
        for signatures in [vec![], vec![world.mallory.sign(&draft)], vec![world.bob.sign(&other)]] {
            let code = match kind {
                OrderKind::Admit => "fingerprint_needed",
                OrderKind::Stack | OrderKind::CopyTo | OrderKind::CopyFrom => "order_unsigned",
                _ => "order_unread",
            };
            let view = DraftView { draft: draft.clone(), signatures };
            refused(&["sign", &code_of(&draft)], sign_steps(&world, &view), code);
        }
    }

    let mut fleet = nodes_view(&world);
    fleet.nodes[0].hostname = "web-1".parse().unwrap();
    let waiting = || vec![respond_with("GET /api/host/onboarding", &onboarding_view(&world, "Discovered", ""))];
    let key = world.node.fingerprint;
    let admission = format!("{} --fingerprint {key} --hostname web-1 --replaces web-1", key.verification_code());
    let script = world.draft(OrderKind::Exec, |_| ());
    let decoy = DraftView { draft: script.clone(), signatures: vec![world.mallory.sign(&script)] };
    site.write("key.pub", SSH_KEY, 0o644);
    let (key_file, release) = (site.path("key.pub").display().to_string(), TestRelease::new(&world, "0.4.1"));
    let is_a_node = step(format!("DELETE /api/host/nodes/{}", key.node_id()), Caller::Alice, |_, _| {
        (409, refusal("managed_device"))
    });
    let mut rows: Vec<(&str, String, Vec<Step>, &str)> = vec![
        ("orders stop", code_of(&script), vec![respond_with("GET /api/host/orders/*", &decoy)], "order_unsigned"),
        (
            "nodes remove",
            "web-1".into(),
            vec![respond_with("GET /api/host/nodes", &fleet), is_a_node],
            "managed_device",
        ),
        ("machines sign-approval", admission.clone(), waiting(), "not_found"),
        ("machines approve", format!("{admission} --disk wwn-0x5"), waiting(), "not_found"),
    ];
    let unknown = [
        ("join-token revoke", "web"),
        ("exec", "web-1 -c id"),
        ("cp", &format!("{key_file} web-1:/etc/")),
        ("checks add", "shop --on web-1 --tcp db:5432"),
        ("reboot", "web-1"),
        ("restart", "web-1"),
        ("updates install", "web-1"),
        ("agents update", &format!("{} web-1", release.dir())),
        ("stack install-runtime", "web-1"),
        ("stack deploy", &format!("{} web-1", crate::stacks::write_stack(&site))),
        ("stack exec", "shop web --node web-1 -- id"),
        ("stack restart", "shop --node web-1"),
        ("stack start", "shop web-1"),
        ("stack stop", "shop web-1"),
        ("stack update", "shop web-1"),
        ("stack remove", "shop web-1 --delete-data"),
        ("stack rollback", "shop web-1"),
        ("schedules run", "weekly"),
        ("schedules resume", "weekly"),
        ("schedules renew", "weekly"),
        ("nodes dismiss", "web-1"),
        ("nodes rename", "web-1 web-2"),
        ("nodes release-lapse", "web-1"),
        ("nodes clone keep", &format!("web-1 --start {}", "09".repeat(16))),
        ("nodes clone split", "web-1"),
        ("keys add", &format!("alice {key_file} --name desk --node web-1")),
        ("keys remove", &format!("alice {key_file} --node web-1")),
    ];
    rows.extend(unknown.map(|(command, args)| (command, args.to_owned(), Vec::new(), "not_found")));
    let mut covered: BTreeSet<String> = rows.iter().map(|(command, ..)| (*command).to_owned()).collect();
    for (command, args, steps, code) in rows {
        let args: Vec<_> = command.split(' ').chain(args.split(' ')).collect();
        refused(&args, [serve_roster(&world)].into_iter().chain(steps).collect(), code);
    }

    let takes_nothing_from_the_controller = [
        "join-token create",
        "nodes add",
        "orders drop",
        "schedules pause",
        "schedules cancel",
        "checks remove",
        "account session end",
        "account passkey approve",
        "account passkey orders",
        "account passkey remove",
    ];
    covered.extend(takes_nothing_from_the_controller.into_iter().chain(["sign"]).map(str::to_owned));
    let mut all = BTreeSet::new();
    collect_commands_with_yes(&site, &[], &mut all);
    // The help does not list this one.
    collect_commands_with_yes(&site, &["machines", "sign-approval"], &mut all);
    assert_eq!(all, covered, "a new command with --yes needs a row");
}

#[test]
fn draft_that_the_controller_should_refuse_is_not_signed() {
    let mut world = Arc::into_inner(world()).unwrap();
    let bob = world.bob.id.clone();
    world.change_roster(|roster| {
        roster.owners.iter_mut().filter(|owner| owner.id == bob).for_each(|bob| bob.role = Role::Viewer)
    });
    let world = Arc::new(world);
    let site = Workstation::alice(&world, 1);
    let year = Duration::from_secs(365 * 86_400);
    let postdate = |head: &mut OrderHead| {
        head.issued_at = head.issued_at.plus(year);
        if let Terms::Once { not_after, .. } = &mut head.terms {
            *not_after = not_after.plus(year);
        }
    };
    for kind in OrderKind::ALL {
        for (draft, status, code) in [
            (world.draft(*kind, postdate), 75, "not_yet"),
            (world.draft(*kind, |head| head.owner = world.mallory.id.clone()), 77, "owner_unknown"),
            (world.draft(*kind, |head| head.owner = bob.clone()), 77, "owner_unknown"),
        ] {
            let view = respond_with("GET /api/host/orders/*", &unsigned_view(draft.clone()));
            let server = serve(&world, &site, vec![serve_roster(&world), view]);
            site.assert_refused(&["sign", &code_of(&draft)], status, code);
            server.finish();
        }
    }
}

#[test]
fn second_signature_is_announced_only_after_a_first() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    let draft = world.draft(OrderKind::Restart, |head| head.owner = world.bob.id.clone());
    for (view, is_second) in [(unsigned_view(draft.clone()), false), (view_signed_by_bob(&world, &draft), true)] {
        serve(&world, &site, sign_steps(&world, &view));
        let text = output_text(&site.run(&["sign", &code_of(&draft)]));
        assert!(text.contains(world.bob.name) && text.contains("second signature") == is_second, "{text}");
    }
}

#[test]
fn order_that_was_not_given_exits_with_64_or_more() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    let code = code_of(&world.draft(OrderKind::Exec, |_| ()));
    let commands = [
        "exec n7 -c id",
        "reboot n7",
        "restart n7",
        "updates install n7",
        &format!("orders stop {code}"),
        &format!("sign {code}"),
    ];
    let commands = commands.map(|line| line.split(' ').chain(["--yes"]).collect::<Vec<_>>());
    for command in &commands {
        for (status, body) in [(200, "{}".to_owned()), (500, refusal("persistence_failed"))] {
            serve(&world, &site, vec![step("GET /api/host/roster", Caller::Alice, move |_, _| (status, body))]);
            assert_exit(&site.run(command), 75, "");
        }
    }
    site.write("wrong", "battery staple", 0o600);
    let wrong = site.path("wrong");
    site.encrypt_key("correct horse");
    for command in &commands {
        site.assert_refused(&[command, &["--passphrase-file", path_arg(&wrong)][..]].concat(), 77, "passphrase_wrong");
        let mut detached = crate::workstation::program("setsid");
        detached.args(["-w", env!("CARGO_BIN_EXE_luciactl")]).args(command);
        assert_exit(&detached.env("LUCIACTL_CONFIG", site.path("luciactl.toml")).output().unwrap(), 64, "terminal");
    }
}

#[test]
fn node_name_is_not_taken_for_a_script_file() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    site.write("n7", "reboot", 0o644);
    for (words, status) in [("n7 --all", 64), ("n8 n7", 64), ("./n7 --all", 0)] {
        serve(&world, &site, job_steps(&world, Vec::new()));
        let mut command = crate::workstation::program(env!("CARGO_BIN_EXE_luciactl"));
        command.current_dir(&site.dir).env("LUCIACTL_CONFIG", site.path("luciactl.toml"));
        let output = command.args(["exec", "--yes", "--no-wait"]).args(words.split(' ')).output().unwrap();
        assert_exit(&output, status, if status == 0 { "| reboot" } else { "./n7" });
    }
}

#[test]
fn removal_that_the_worker_ignores_is_no_success() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    serve(&world, &site, vec![serve_roster(&world), accept_draft(), accept_signature()]);
    assert_exit(&site.run(&["nodes", "remove", "n7", "--yes"]), 2, "not confirmed");
}
