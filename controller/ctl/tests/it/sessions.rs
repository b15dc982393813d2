//! Read-only sessions against a controller that refuses them. The full scenario is in `tests/it/sessions.rs`.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;

use crate::server::{Caller, ScriptedController, refusal, respond_with, step};
use crate::workstation::{Workstation, refusal_code, roster_view, world};

#[test]
fn owner_key_reads_when_a_session_is_refused() {
    let world = world();
    let refused = || step("POST /api/host/read-only-sessions", Caller::Alice, |_, _| (403, refusal("role_required")));
    let server = ScriptedController::new(
        world.clone(),
        vec![refused(), respond_with("GET /api/host/roster", &roster_view(&world)), refused()],
    );
    let site = Workstation::alice(&world, server.port);
    site.encrypt_key("passphrase");
    DirBuilder::new().mode(0o700).create(site.path("run")).unwrap();

    let (done, text) = site.on_terminal(&["account", "owners"], &["passphrase"]);
    assert!(done && text.contains("victor") && !text.contains("session"), "{text}");
    let (done, text) = site.on_terminal(&["--json", "account", "session", "start"], &["passphrase"]);
    assert!(!done && refusal_code(&text) == "role_required", "{text}");
    assert_eq!(site.path("run/luciactl").read_dir().unwrap().count(), 0);
    server.finish();
}
