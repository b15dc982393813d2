//! The page under a name of its own: with a certificate from files, and behind the real Caddy.

use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command};
use std::sync::Arc;

use lucia_controller::config::Config;
use lucia_controller::http::Timeouts;
use lucia_proto::test_support::{OrderWorld, key, saved_forms};
use rustls::pki_types::CertificateDer;

use crate::machine::Machine;
use crate::owners::publish_roster;
use crate::page_orders::add_passkey_on_page;
use crate::site::{NAME, Scratch, Site, settings};
use crate::slow::wait_until;
use crate::webdriver::{Browser, target_dir};

const PAGE: &str = "page.test";

/// Writes `page.pem` and `page.key`, and returns the certificate.
fn write_certificate(dir: &Path, name: &str, key_number: u8) -> CertificateDer<'static> {
    let pem = key(key_number).to_pem().unwrap();
    let pair = rcgen::KeyPair::from_pem(&pem).unwrap();
    let certificate = rcgen::CertificateParams::new([name.to_owned()]).unwrap().self_signed(&pair).unwrap();
    std::fs::write(dir.join("page.pem"), certificate.pem()).unwrap();
    std::fs::write(dir.join("page.key"), pem.as_bytes()).unwrap();
    certificate.der().clone()
}

fn file_settings(dir: &Path) -> String {
    format!("page-certificate-file = \"{0}/page.pem\"\npage-key-file = \"{0}/page.key\"\n", dir.display())
}

fn is_served(site: &Site, name: &str, certificate: &CertificateDer<'static>) -> bool {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(certificate.clone()).unwrap();
    let builder = rustls::ClientConfig::builder_with_provider(lucia_daemon::tls::crypto_provider());
    let config = builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
    let name = name.to_owned().try_into().unwrap();
    let mut connection = rustls::ClientConnection::new(Arc::new(config.with_no_client_auth()), name).unwrap();
    connection.complete_io(&mut site.connect_plain().unwrap()).is_ok()
}

#[test]
fn page_certificate_needs_a_name_that_nodes_never_use() {
    let (dir, files) = (Path::new("/x"), file_settings(Path::new("/x")));
    let is_valid = |more: String| Config::parse(&settings(dir, &more)).is_ok();
    assert!(is_valid(format!("page-origin = \"https://{PAGE}\"\n{files}")));
    assert!(!is_valid(format!("page-origin = \"https://{NAME}:444\"\n{files}")));
    assert!(!is_valid(format!("page-origin = \"https://{PAGE}\"\npage-key-file = \"/x\"\n")));
    assert!(!is_valid(files));
}

#[test]
fn page_certificate_is_reloaded_unless_it_is_unusable() {
    let files = Scratch::new();
    let dir = files.path();
    let more = format!("page-origin = \"https://{PAGE}\"\n{}", file_settings(dir));
    let site = Site::with_settings(&more, Timeouts::default());
    assert!(site.dial(NAME).is_ok(), "the files are missing");
    let first = write_certificate(dir, PAGE, 211);
    wait_until("the first certificate", || is_served(&site, PAGE, &first));
    assert!(site.dial(NAME).is_ok());
    let second = write_certificate(dir, PAGE, 212);
    wait_until("the renewed certificate", || is_served(&site, PAGE, &second));

    let [.., (_, chain)] = &saved_forms(&std::fs::read_to_string(dir.join("page.pem")).unwrap())[..] else { panic!() };
    write_certificate(dir, PAGE, 211);
    wait_until("another certificate", || !is_served(&site, PAGE, &second));
    std::fs::write(dir.join("page.pem"), chain).unwrap();
    std::fs::write(dir.join("page.key"), format!("\u{feff}  {}", *key(212).to_pem().unwrap())).unwrap();
    wait_until("files from Notepad", || is_served(&site, PAGE, &second));

    let assert_second_stays = |what: &str| {
        let until = site.now().secs() + 3;
        wait_until(what, || !is_served(&site, PAGE, &second) || site.now().secs() >= until);
        assert!(is_served(&site, PAGE, &second), "{what}");
    };
    write_certificate(dir, "other.test", 213);
    assert_second_stays("another name");
    std::fs::remove_file(dir.join("page.key")).unwrap();
    let elsewhere = Scratch::new();
    write_certificate(elsewhere.path(), PAGE, 214);
    std::fs::copy(elsewhere.path().join("page.pem"), dir.join("page.pem")).unwrap();
    std::fs::write(dir.join("page.key"), key(215).to_pem().unwrap().as_bytes()).unwrap();
    assert_second_stays("another key");
}

struct Caddy(Child);

impl Drop for Caddy {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

mod system {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test runs the real proxy")]
    fn passkeys_and_live_updates_work_behind_caddy() {
        let program = target_dir().join("tools/usr/bin/caddy");
        let (scratch, port) = (Scratch::new(), TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port());
        let more = format!("page-origin = \"https://{PAGE}:{port}\"\ntrusted-proxies = [\"127.0.0.1\"]\n");
        let (site, dir) = (Site::with_settings(&more, Timeouts::default()), scratch.path());
        let world = OrderWorld::new(site.at);
        publish_roster(&site, &world);
        write_certificate(dir, PAGE, 210);
        // No name resolves here, and no public CA is in reach.
        let example = include_str!("../../../docs/examples/Caddyfile")
            .replace("lucia.example.org {", &format!("{PAGE}:{port} {{\nbind 127.0.0.1\ntls page.pem page.key"))
            .replace("controller.example.org:8443", &site.address.to_string())
            .replace(
                "/etc/lucia/root.pem",
                &format!("{}\ntls_server_name {NAME}", site.file("tls/endpoint.pem").display()),
            );
        std::fs::write(dir.join("Caddyfile"), format!("{{\nadmin off\nauto_https off\n}}\n{example}")).unwrap();
        let _caddy =
            Caddy(Command::new(program).arg("run").current_dir(dir).env_clear().env("HOME", dir).spawn().unwrap());
        wait_until("Caddy", || TcpStream::connect(("127.0.0.1", port)).is_ok());

        let browser = Browser::with_address(PAGE, port);
        browser.add_authenticator();
        browser.go("/passkeys");
        add_passkey_on_page(&browser, &site, &world);
        browser.go("/sign-in");
        browser.click("[data-act='sign-in']");
        browser.wait_for_path("/");
        browser.wait_until_live();
        let node = Machine::managed(&site, 1);
        browser.wait_for_text(node.node.hostname.as_str());
        assert_eq!(browser.errors(), Vec::<String>::new());
    }
}
