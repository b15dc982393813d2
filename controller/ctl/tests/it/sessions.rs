//! Read-only sessions against a controller that lacks them. The full scenario is in `tests/it/sessions.rs`.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;

use crate::server::{Caller, ScriptedController, refusal, respond_with, step};
use crate::workstation::{Workstation, path_arg, program, refusal_code, roster_view, world};

#[test]
fn an_older_controller_is_read_with_the_owner_key() {
    let world = world();
    let unknown = || step("POST /api/host/read-only-sessions", Caller::Alice, |_, _| (404, refusal("not_found")));
    let server = ScriptedController::new(
        world.clone(),
        vec![unknown(), respond_with("GET /api/host/roster", &roster_view(&world)), unknown()],
    );
    let site = Workstation::alice(&world, server.port);
    let mut openssl = program("openssl");
    openssl.args([
        "pkcs8",
        "-topk8",
        "-scrypt",
        "-passout",
        "pass:passphrase",
        "-in",
        path_arg(&site.path("owner.key")),
    ]);
    site.write("owner.key", &String::from_utf8(openssl.output().unwrap().stdout).unwrap(), 0o600);
    DirBuilder::new().mode(0o700).create(site.path("run")).unwrap();

    let (done, text) = site.on_terminal(&["owners"], &["passphrase"]);
    assert!(done && text.contains("victor") && !text.contains("session"), "{text}");
    let (done, text) = site.on_terminal(&["--json", "session", "start"], &["passphrase"]);
    assert!(!done && refusal_code(&text) == "controller_too_old", "{text}");
    assert_eq!(site.path("run/luciactl").read_dir().unwrap().count(), 0);
    server.finish();
}
