//! Owners of a benchmark site, each signed in to the page. They are added the normal way, through the built programs.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use http_body_util::{BodyExt as _, Full};
use hyper::body::Bytes;
use hyper::{Request, StatusCode};
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::sign_in::{self, PasskeyForm, PasskeyReceipt, SignIn};
use lucia_proto::base::bounded::KeyLabel;
use lucia_proto::base::challenge::Challenge;
use lucia_proto::owners::owner::{CredentialId, PageOrigin};
use lucia_proto::pki::key::PrivateKey;
use lucia_proto::test_support::assertion;
use lucia_tests::programs::Site;
use lucia_tests::sim::{Dialer, Failure};
use serde_json::Value;

/// Polls for something that another program should do promptly.
const POLL_ATTEMPTS: u32 = 200;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A signed-in user.
pub(crate) struct Person {
    /// What her browser sends with each call.
    pub(crate) cookie: String,
}

/// The page of a site.
pub(crate) struct Page {
    pub(crate) origin: PageOrigin,
    pub(crate) target: Dialer,
}

impl Page {
    /// Makes `name` an owner, adds a passkey and signs in. `number` selects her passkey.
    pub(crate) async fn enroll_and_sign_in(&self, site: &Site, name: &str, number: u8) -> Result<Person, Failure> {
        // Her own computer: the key is stored beside the settings.
        fs::create_dir(site.file(name))?;
        let [config, passphrase] = ["luciactl.toml", "passphrase"].map(|file| site.file(&format!("{name}/{file}")));
        fs::write(&passphrase, "as long as a passphrase should be\n")?;
        fs::set_permissions(&passphrase, fs::Permissions::from_mode(0o600))?;
        let ctl = |arguments: &[&str]| {
            let given = ["--config", &config, "--passphrase-file", &passphrase];
            site.run("luciactl", &[&given[..], arguments].concat())
        };
        let (root, worker) = (site.file("worker/ca/root.pem"), site.file("worker.toml"));
        let url = self.origin.as_str();
        let login_output = ctl(&["--json", "login", url, "--root", &root, "--name", name, "--no-wait"])?;
        let login: Value = serde_json::from_slice(&login_output.stdout)?;
        let text = |field: &str| login.get(field).and_then(Value::as_str).unwrap_or_default().to_owned();
        let (code, hex) = (text("verificationCode"), text("fingerprint"));
        let approve = ["owner", "approve", &code, "--fingerprint", &hex, "--config", &worker];
        retry_until_ok(|| site.run("lucia-enrollment-worker", &approve)).await?;
        retry_until_ok(|| ctl(&["account", "owners"])).await?;

        let key = PrivateKey::from_random(&[number; 32].into()).ok_or("no key")?;
        let form = PasskeyForm {
            label: KeyLabel::from_str_lossy("bench").ok_or("no label")?,
            credential_id: CredentialId::from_bytes(vec![number; 16]).ok_or("no credential id")?,
            public_key: key.public().der().to_vec(),
        };
        let (_, body) = self.call(PeopleCall::AskPasskey, &serde_json::to_vec(&form)?).await?;
        let passkey_request: PasskeyReceipt = serde_json::from_slice(&body)?;
        ctl(&["account", "passkey", "approve", &passkey_request.code.to_string(), "--yes"])?;

        let (_, body) = self.call(PeopleCall::Challenge, &[]).await?;
        let challenge: Challenge = serde_json::from_slice(&body)?;
        let signed = sign_in::passkey_challenge(&challenge.challenge_id, &challenge.nonce);
        let sign_in = SignIn {
            challenge_id: challenge.challenge_id,
            credential_id: form.credential_id,
            assertion: assertion(&key, &signed, &self.origin, |_, _| ()),
        };
        let (cookie, _) = self.call(PeopleCall::SignIn, &serde_json::to_vec(&sign_in)?).await?;
        Ok(Person { cookie: cookie.ok_or("no cookie")? })
    }

    /// Returns a document of the page.
    pub(crate) async fn fetch(&self, person: &Person, path: &str) -> Result<String, Failure> {
        let request = Request::get(path).header("Host", self.origin.rp_id()).header("Cookie", &person.cookie);
        let answer = self.target.connect().await?.send_request(request.body(Full::default())?).await?;
        let (status, body) = (answer.status(), answer.into_body().collect().await?.to_bytes());
        if status == StatusCode::OK {
            Ok(String::from_utf8(body.into())?)
        } else {
            Err(format!("{path}: {status}").into())
        }
    }

    /// Makes one call as the page would. Returns the response's cookie and body.
    async fn call(&self, row: PeopleCall, body: &[u8]) -> Result<(Option<String>, Bytes), Failure> {
        let mut sender = self.target.connect().await?;
        let mut request = Request::builder()
            .method(row.method())
            .uri(row.path())
            .header("Host", self.origin.rp_id())
            .header("Origin", self.origin.as_str());
        if !body.is_empty() {
            request = request.header("Content-Type", "application/json");
        }
        let answer = sender.send_request(request.body(Full::new(Bytes::copy_from_slice(body)))?).await?;
        let cookie = answer.headers().get("set-cookie").and_then(|value| value.to_str().ok());
        let cookie = cookie.and_then(|value| value.split(';').next()).map(str::to_owned);
        let status = answer.status();
        let body = answer.into_body().collect().await?.to_bytes();
        if status != StatusCode::OK && status != StatusCode::ACCEPTED {
            return Err(format!("{}: {status}: {}", row.path(), String::from_utf8_lossy(&body)).into());
        }
        Ok((cookie, body))
    }
}

/// Polls until there is a value.
pub(crate) async fn retry_until_ok<T>(mut attempt: impl FnMut() -> Result<T, Failure>) -> Result<T, Failure> {
    for _ in 1..POLL_ATTEMPTS {
        if let Ok(value) = attempt() {
            return Ok(value);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    attempt()
}
