//! `setup`: creates the connector's token, has the controller accept it, and starts the service.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use http::Request;
use http::header::HOST;
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::http::Connection;
use lucia_daemon::random;
use lucia_daemon::text_file;
use lucia_durable::{DirRules, FileName, PrivateDir};
use lucia_people::api::alerts::ConnectForm;
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::host_api::HOST_ANSWER_MAX;
use lucia_people::api::sign_in::default_page_origin;
use lucia_people::api::token::TokenSecret;
use lucia_proto::base::digest::Digest;
use lucia_proto::pki::chain::Root;
use lucia_proto::pki::endpoint_names::EndpointNames;
use nix::unistd::User;
use serde::Deserialize;
use tokio::net::UnixStream;

use crate::config::credentials::Credentials;
use crate::config::{DEFAULT_FILE, TEMPLATE, USER};
use crate::controller::Controller;
use crate::peer::url::Url;
use crate::peer::{PeerError, in_time, require_success, with_json};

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

    /// Passkeys work at only this origin.
    fn page_url(&self) -> Option<String> {
        if !self.page_origin.is_empty() {
            return Some(self.page_origin.clone());
        }
        default_page_origin(&self.names, self.address().port()).map(|origin| origin.to_string())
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
    let settings = Path::new(DEFAULT_FILE);
    let user =
        User::from_name(USER)?.ok_or_else(|| Failure::new(format!("{USER} has no user. Run: systemd-sysusers")))?;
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

    let is_new = !settings.exists();
    if is_new {
        let line = page_url.map(|url| format!("page-url = {}", toml::Value::from(url)));
        write_file(settings, &TEMPLATE.replace(PAGE_URL_EXAMPLE, line.as_deref().unwrap_or(PAGE_URL_EXAMPLE)))?;
    }
    write_file(&Credentials::path(settings), &toml::to_string(&credentials)?)?;
    for path in [settings, &Credentials::path(settings)] {
        chown(path, Some(0), Some(user.gid.as_raw()))?;
        fs::set_permissions(path, fs::Permissions::from_mode(0o640))?;
    }
    match socket {
        Some(socket) => register(&socket, credentials.token.digest())
            .await
            .or_failed("the controller did not accept the connector")?,
        None => wait_for_owner(&mut controller, credentials.token.digest(), print).await?,
    }
    start_service()?;
    print("The connector is running.");
    if is_new {
        print(&format!(
            "Next: add a receiver, [dns] or [dhcp] to {DEFAULT_FILE}, and run: sudo systemctl restart {USER}"
        ));
    }
    Ok(())
}

/// Another host's `page-origin` is unknown here, so this assumes the default.
fn remote_page_url(controller: &str) -> Option<String> {
    let url = Url::parse(controller, &[("https", 443)]).ok()?;
    let names = EndpointNames::new(vec![url.host().parse().ok()?]).ok()?;
    default_page_origin(&names, url.port()).map(|origin| origin.to_string())
}

fn read_local_controller() -> Result<Site, Failure> {
    let advice = format!(
        "cannot read {CONTROLLER_FILE}. If this is not the site's host, run: sudo lucia-connector setup URL --root-sha256 \
         HEX, with the values that servers join with"
    );
    let local: ControllerSettings = toml::from_str(&text_file::read(CONTROLLER_FILE).or_failed(advice)?)?;
    let (address, page_url) = (local.address(), local.page_url());
    let root_file = local.root_file.unwrap_or_else(|| "/etc/lucia/root.pem".into());
    let root = Root::from_pem(
        &text_file::read_trimmed(&root_file).or_failed(format!("cannot read {}", root_file.display()))?,
    )?;
    let name = local.names.common_name().to_string();
    let host = if name.contains(':') { format!("[{name}]") } else { name };
    let socket = local.socket.unwrap_or_else(|| "/run/lucia/controller.sock".into());
    let url = format!("https://{host}:{}", address.port());
    Ok(Site { url, page_url, root_sha256: root.sha256(), address: Some(address), socket: Some(socket) })
}

fn write_file(path: &Path, text: &str) -> Result<(), Failure> {
    let dir = PrivateDir::create(path.parent().unwrap_or(path), DirRules { mode: 0o755, ..DirRules::private() })?;
    let name = FileName::new(&path.file_name().unwrap_or_default().to_string_lossy())?;
    Ok(dir.replace(&name, text.as_bytes(), 0o600)?)
}

async fn register(socket: &Path, token_sha256: Digest) -> Result<(), PeerError> {
    let body = serde_json::to_vec(&ConnectForm { token_sha256 }).map_err(Failure::from)?;
    let request = with_json(Request::post(PeopleCall::Connect.path()).header(HOST, "localhost")).body(body);
    let stream = UnixStream::connect(socket).await.or_failed(format!("cannot connect to {}", socket.display()))?;
    let mut connection = Connection::start(Box::new(stream)).await?;
    in_time(async {
        require_success(connection.send(request.map_err(Failure::from)?, HOST_ANSWER_MAX).await?).map(drop)
    })
    .await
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

#[expect(clippy::disallowed_methods, reason = "setup is root's command at a terminal; the service starts no program")]
fn start_service() -> Result<(), Failure> {
    for action in ["enable", "restart"] {
        if !Command::new("systemctl")
            .args(["--quiet", action, USER])
            .status()
            .or_failed("cannot run systemctl")?
            .success()
        {
            return Err(Failure::new(
                "the connector is set up, but did not start. To see why: sudo lucia-connector check-config",
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_lead_to_where_people_can_sign_in() {
        for (settings, url) in [
            ("names = ['a.example']\npage-origin = 'https://b.example'", Some("https://b.example")),
            ("names = ['::1', '192.0.2.1', 'a.example']\npage-origin = ''", Some("https://a.example:8443")),
            ("names = ['a.example']\nlisten = '0.0.0.0:444'", Some("https://a.example:444")),
            ("names = ['192.0.2.1', 'b.example', 'a.example']", Some("https://a.example:8443")),
            ("names = ['192.0.2.1']", None),
        ] {
            assert_eq!(toml::from_str::<ControllerSettings>(settings).unwrap().page_url().as_deref(), url);
        }
        assert_eq!(remote_page_url("https://a.example:8443").as_deref(), Some("https://a.example:8443"));
        assert_eq!(["https://192.0.2.1:8443", "https://[::1]:8443"].map(remote_page_url), [None, None]);
        assert!(TEMPLATE.contains(PAGE_URL_EXAMPLE));
    }
}
