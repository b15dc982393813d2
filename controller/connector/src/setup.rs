//! `setup`: creates the connector's token, has the controller accept it, and starts the service.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use http::header::HOST;
use http::request::Builder;
use http::{Request, Response};
use hyper::body::Bytes;
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::http::Connection;
use lucia_daemon::random;
use lucia_daemon::text_file;
use lucia_durable::{DirRules, FileTree, PrivateDir};
use lucia_people::api::alerts::{AlertsView, ConnectForm};
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::host_api::HOST_ANSWER_MAX;
use lucia_people::api::token::TokenSecret;
use lucia_proto::base::digest::Digest;
use lucia_proto::pki::chain::Root;
use lucia_proto::pki::controller_url::ControllerUrl;
use lucia_proto::pki::endpoint_names::EndpointNames;
use nix::unistd::User;
use serde::Deserialize;
use tokio::net::UnixStream;

use crate::config::credentials::Credentials;
use crate::config::{DEFAULT_FILE, TEMPLATE, USER};
use crate::controller::Controller;
use crate::peer::{PeerError, in_time, parse_json, require_success, with_json};

const PAGE_URL_EXAMPLE: &str = r#"#page-url = "https://controller.example.org:8443""#;
const CONTROLLER_FILE: &str = "/etc/lucia/controller.toml";
const POLL: Duration = Duration::from_secs(2);
/// Ten minutes, for an owner to run one command.
const POLLS_MAX: usize = 300;

/// What `setup` needs of the controller's settings.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct ControllerSettings {
    names: EndpointNames,
    listen: Option<SocketAddr>,
    root_file: Option<PathBuf>,
    socket: Option<PathBuf>,
    #[serde(default)]
    page_origin: String,
}

impl ControllerSettings {
    fn address(&self) -> SocketAddr {
        let mut address = self.listen.unwrap_or_else(|| (Ipv4Addr::UNSPECIFIED, 8443).into());
        if address.ip().is_unspecified() {
            address.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        address
    }

    fn url(&self) -> ControllerUrl {
        ControllerUrl { host: self.names.common_name().clone(), port: self.address().port() }
    }

    /// Where `luciactl page` signs people in.
    fn page_url(&self) -> String {
        if self.page_origin.is_empty() { self.url().to_string() } else { self.page_origin.clone() }
    }
}

/// How to reach the site. Only a controller on this host has an `address` and a `socket`.
struct Site {
    url: String,
    page_url: Option<String>,
    root_sha256: Digest,
    address: Option<SocketAddr>,
    socket: Option<PathBuf>,
}

/// Without a `remote` controller's URL and root, it uses the controller on this host. It is safe to repeat.
pub(crate) async fn run(remote: Option<(String, Digest)>, print: fn(&str)) -> Result<(), Failure> {
    let is_new = !Path::new(DEFAULT_FILE).exists();
    connect(remote, print).await?;
    start_service()?;
    print("The connector is running.");
    if is_new {
        print("To get alerts, add a receiver: sudo lucia-connector add --help");
    }
    Ok(())
}

/// Like [`run`], without starting the service.
pub(crate) async fn connect(remote: Option<(String, Digest)>, print: fn(&str)) -> Result<(), Failure> {
    let (settings, user) = (Path::new(DEFAULT_FILE), service_user()?);
    let former =
        fs::read_to_string(Credentials::path(settings)).ok().and_then(|text| toml::from_str::<Credentials>(&text).ok());
    let Site { url: controller, page_url, root_sha256, address, socket } = match remote {
        Some((url, root_sha256)) => {
            Site { page_url: remote_page_url(&url), url, root_sha256, address: None, socket: None }
        }
        None => read_local_controller()?,
    };
    let mut credentials =
        Credentials { controller, address, root_sha256, token: TokenSecret::from_random(&*random::bytes()?) };
    let mut controller = Controller::new(&credentials)?;
    controller
        .root()
        .await
        .or_failed(format!("nothing was changed: cannot use the controller at {}", credentials.controller))?;
    if former.as_ref().is_some_and(|former| former.root_sha256 != credentials.root_sha256) {
        return Err(Failure::new(format!(
            "this connector belongs to another fleet. To move it, stop it, and delete {} and the files in \
             /var/lib/lucia/connector",
            Credentials::path(settings).display()
        )));
    }

    // A token that was revoked may have leaked, so it is never registered again.
    if let Some(Credentials { token, .. }) = former {
        let with_former_token = Credentials { token, ..credentials.clone() };
        let mut accepting = Controller::new(&with_former_token)?;
        match accepting.fetch_names().await {
            Ok(_) => {
                print("Keeping the existing token. To replace it, first run: luciactl alerts disconnect");
                (credentials, controller) = (with_former_token, accepting);
            }
            Err(error) if error.status == Some(403) => print("The former token is revoked, so a new one replaces it."),
            Err(error) => return Err(Failure::with_context("nothing was changed: cannot use the controller", error)),
        }
    }

    if settings.exists() {
        chown(settings, Some(0), Some(user.gid.as_raw()))?;
        fs::set_permissions(settings, fs::Permissions::from_mode(0o640))?;
    } else {
        write_file(settings, &first_settings(page_url))?;
    }
    write_file(&Credentials::path(settings), &toml::to_string(&credentials)?)?;
    match socket {
        Some(socket) => register(&socket, credentials.token.digest())
            .await
            .or_failed("the controller did not accept the connector")?,
        None => wait_for_owner(&mut controller, credentials.token.digest(), print).await?,
    }
    Ok(())
}

/// Returns the settings that `setup` would write. Fails if it would, or if it would replace a connector elsewhere.
pub(crate) async fn preview_first_setup() -> Result<String, Failure> {
    service_user()?;
    let site = read_local_controller()?;
    if let Some(socket) = &site.socket {
        let response = call_local_controller(socket, Request::get(PeopleCall::Alerts.path()), Vec::new()).await;
        let advice = "cannot use the controller (see: systemctl status lucia-controller)";
        if response.and_then(parse_json::<AlertsView>).or_failed(advice)?.connector.is_some() {
            return Err(Failure::new(
                "the fleet has another connector, so run this command on its host. To replace it with one here, first \
                 run: sudo lucia-connector setup",
            ));
        }
    }
    Ok(first_settings(site.page_url))
}

fn first_settings(page_url: Option<String>) -> String {
    let line = page_url.map(|url| format!("page-url = {}", toml::Value::from(url)));
    TEMPLATE.replace(PAGE_URL_EXAMPLE, line.as_deref().unwrap_or(PAGE_URL_EXAMPLE))
}

fn service_user() -> Result<User, Failure> {
    let advice = "Run systemd-sysusers, or without packages: sudo ~/.cargo/bin/lucia-connector self-install";
    User::from_name(USER)?.ok_or_else(|| Failure::new(format!("{USER} has no user. {advice}")))
}

/// Another host's `page-origin` is unknown here, so this assumes the default.
fn remote_page_url(controller: &str) -> Option<String> {
    controller.parse::<ControllerUrl>().ok().map(|url| url.to_string())
}

fn read_local_controller() -> Result<Site, Failure> {
    let advice = format!(
        "cannot read {CONTROLLER_FILE}. If this is not the site's host, run: sudo lucia-connector setup URL --root-sha256 \
         HEX, with the values that servers join with"
    );
    let local: ControllerSettings = toml::from_str(&text_file::read(CONTROLLER_FILE).or_failed(advice)?)?;
    let (address, page_url) = (local.address(), Some(local.page_url()));
    let url = format!("https://{}", local.url().authority());
    let root_file = local.root_file.unwrap_or_else(|| "/etc/lucia/root.pem".into());
    let root = Root::from_pem(
        &text_file::read_trimmed(&root_file).or_failed(format!("cannot read {}", root_file.display()))?,
    )?;
    let socket = local.socket.unwrap_or_else(|| "/run/lucia/controller.sock".into());
    Ok(Site { url, page_url, root_sha256: root.sha256(), address: Some(address), socket: Some(socket) })
}

/// Writes a file that only root and the connector can read.
pub(crate) fn write_file(path: &Path, text: &str) -> Result<(), Failure> {
    let dir = PrivateDir::create(path.parent().unwrap_or(path), DirRules { mode: 0o755, ..DirRules::private() })?;
    let (name, owner) = (path.file_name().unwrap_or_default().to_string_lossy(), (0, service_user()?.gid.as_raw()));
    Ok(FileTree::open(&dir.path().to_string_lossy())?.replace(&name, text.as_bytes(), 0o640, Some(owner))?)
}

async fn register(socket: &Path, token_sha256: Digest) -> Result<(), PeerError> {
    let body = serde_json::to_vec(&ConnectForm { token_sha256 }).map_err(Failure::from)?;
    let request = with_json(Request::post(PeopleCall::Connect.path()));
    require_success(call_local_controller(socket, request, body).await?).map(drop)
}

async fn call_local_controller(socket: &Path, request: Builder, body: Vec<u8>) -> Result<Response<Bytes>, PeerError> {
    let request = request.header(HOST, "localhost").body(body).map_err(Failure::from)?;
    let stream = UnixStream::connect(socket).await.or_failed(format!("cannot connect to {}", socket.display()))?;
    let mut connection = Connection::start(Box::new(stream)).await?;
    in_time(async { Ok(connection.send(request, HOST_ANSWER_MAX).await?) }).await
}

async fn wait_for_owner(controller: &mut Controller, token_sha256: Digest, print: fn(&str)) -> Result<(), Failure> {
    for attempt in 0..POLLS_MAX {
        match controller.fetch_names().await {
            Ok(_) => return Ok(()),
            Err(error) if attempt > 0 || error.status == Some(403) => {}
            Err(error) => return Err(Failure::with_context("cannot use the controller", error)),
        }
        if attempt == 0 {
            print(&format!(
                "On an owner's computer, run:\n  luciactl alerts connect {token_sha256}\nWaiting for that..."
            ));
        }
        tokio::time::sleep(POLL).await;
    }
    Err(Failure::new("no owner has accepted the connector within 10 min. Run this command again"))
}

pub(crate) fn start_service() -> Result<(), Failure> {
    ["enable", "restart"].into_iter().try_for_each(control_service)
}

#[expect(clippy::disallowed_methods, reason = "these are root's commands at a terminal; the service starts no program")]
pub(crate) fn control_service(action: &str) -> Result<(), Failure> {
    if Command::new("systemctl").args(["--quiet", action, USER]).status().or_failed("cannot run systemctl")?.success() {
        return Ok(());
    }
    Err(Failure::new(
        "the settings are saved, but the connector did not start. To see why: sudo lucia-connector check-config",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    #[test]
    fn links_lead_to_where_people_can_sign_in() {
        for (settings, url) in [
            ("names = ['a.example']\npage-origin = 'https://b.example'", "https://b.example"),
            ("names = ['a.example', '192.0.2.1']\npage-origin = ''", "https://a.example:8443"),
            ("names = ['a.example']\nlisten = '0.0.0.0:444'", "https://a.example:444"),
            ("names = ['192.0.2.1', 'b.example', 'a.example']", "https://192.0.2.1:8443"),
            ("names = ['192.0.2.1']", "https://192.0.2.1:8443"),
            ("names = ['2001:db8::1']", "https://[2001:db8::1]:8443"),
        ] {
            assert_eq!(toml::from_str::<ControllerSettings>(settings).unwrap().page_url(), url);
            assert_eq!(remote_page_url(url).as_deref(), Some(url));
            assert!(Config::parse(&first_settings(Some(url.to_owned()))).is_ok());
        }
        assert!(TEMPLATE.contains(PAGE_URL_EXAMPLE));
    }
}
