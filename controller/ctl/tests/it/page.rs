//! `luciactl page`: the link, and how it reaches the browser.

use lucia_people::api::sign_in::SignInLink;
use lucia_people::api::token::TokenSecret;

use crate::server::{ScriptedController, respond_with};
use crate::workstation::{Workstation, assert_exit, output_text, path_arg, program, world};

#[test]
fn browser_gets_a_private_file_and_never_the_secret() {
    let (world, secret) = (world(), TokenSecret::from_random(&[7; 32]));
    let link = |origin: Option<&str>| {
        let page_origin = origin.map(|origin| origin.parse().unwrap());
        respond_with("POST /api/host/links", &SignInLink { secret: secret.clone(), expires_at: world.now, page_origin })
    };
    let server = ScriptedController::new(world.clone(), vec![link(None), link(Some("https://page.test")), link(None)]);
    let site = Workstation::alice(&world, server.port);
    let url = format!("https://localhost:{}/sign-in#link={}", server.port, secret.reveal());
    assert_eq!(site.run(&["page"]).stdout, format!("{url}\n").as_bytes());
    assert_exit(&site.run(&["page", "--json"]), 0, "\"url\":\"https://page.test/sign-in#link=t1.");
    assert!(!site.path("owner.page.html").exists());

    // Reading the pipe waits for the opener, which luciactl does not.
    let pipe = site.path("opened");
    assert!(program("mkfifo").arg(&pipe).status().unwrap().success());
    site.write("xdg-open", &format!("#!/bin/sh\necho \"$@\" >{}\n", path_arg(&pipe)), 0o700);
    let mut command = program(env!("CARGO_BIN_EXE_luciactl"));
    command.env_clear().env("LUCIACTL_CONFIG", site.path("luciactl.toml")).env("PATH", &site.dir).env("DISPLAY", ":0");
    let text = output_text(&command.arg("page").output().unwrap());
    assert!(text.contains(&url) && text.contains("Opening"), "{text}");
    assert_eq!(site.read("opened").trim_end(), path_arg(&site.path("owner.page.html")));
    assert!(site.read("owner.page.html").contains(&format!("content=\"0;url={url}\"")));
    assert_eq!(site.mode("owner.page.html"), 0o600);
    server.finish();
}
