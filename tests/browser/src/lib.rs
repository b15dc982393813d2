//! A real headless Chromium, driven by WebDriver JSON over plain HTTP on loopback.
//!
//! | part | what |
//! |---|---|
//! | here | a window: where it goes, what it shows, what is clicked and typed, with an end to every wait |
//! | `driver` | chromedriver as a program, and one command of the protocol to it |
//!
//! It never panics, since the demo uses it as well as the tests. Each error names the step and what the page showed.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

mod driver;

use driver::Driver;

/// The timeout for any wait in a browser.
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// The polling interval grows with the wait, because each poll takes CPU time from the page.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(200);
/// The name WebDriver gives to an element's id.
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";
/// What has to be installed.
const PROGRAMS: [&str; 2] = ["chromium", "chromedriver"];

/// Why a browser operation failed.
#[derive(Debug, thiserror::Error)]
pub enum BrowserError {
    /// No browser is installed.
    #[error("{program} is not installed. Run `make setup` as root")]
    NotInstalled {
        /// What is missing.
        program: &'static str,
    },
    /// The driver did not start, or did not report its port.
    #[error("chromedriver did not start")]
    NotStarted {
        /// The cause.
        #[source]
        err: io::Error,
    },
    /// The driver did not respond.
    #[error("chromedriver does not answer {command}")]
    NoResponse {
        /// The command.
        command: String,
        /// The cause.
        #[source]
        err: io::Error,
    },
    /// The driver refused a command, or returned an unexpected response.
    #[error("the browser says to {command}: {response}")]
    Refused {
        /// The command.
        command: String,
        /// Its response.
        response: String,
    },
    /// A wait timed out.
    #[error("{what} did not come about within {} s at {at}:\n{shown}", TIMEOUT.as_secs())]
    TimedOut {
        /// What was waited for.
        what: String,
        /// The document.
        at: String,
        /// Its text.
        shown: String,
    },
    /// A screenshot could not be saved.
    #[error("cannot write {}", path.display())]
    Screenshot {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        err: io::Error,
    },
}

/// Checks that a browser is installed, and otherwise returns what is missing.
pub fn check_installed() -> Result<(), BrowserError> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let missing =
        PROGRAMS.into_iter().find(|program| !std::env::split_paths(&path).any(|dir| dir.join(program).is_file()));
    missing.map_or(Ok(()), |program| Err(BrowserError::NotInstalled { program }))
}

/// Options for starting a browser.
#[derive(Debug)]
pub struct BrowserOptions<'a> {
    /// The origin that paths are appended to, such as `https://localhost:8443`.
    pub origin: &'a str,
    /// The home directory, with its profile and, if the caller provides them, its trusted CAs (`.pki/nssdb`).
    pub home: &'a Path,
    /// Extra arguments for Chromium.
    pub arguments: &'a [String],
    /// Whether to record network activity for [`Browser::take_transfer_sizes`].
    pub network: bool,
}

/// A browser with one window, closed when dropped.
#[derive(Debug)]
pub struct Browser {
    driver: Driver,
    session: String,
    origin: String,
}

impl Browser {
    /// Starts a browser, 1280 pixels wide.
    pub fn new(config: &BrowserOptions<'_>) -> Result<Self, BrowserError> {
        check_installed()?;
        let mut arguments: Vec<String> = [
            "--headless=new",
            // The sandbox is unavailable to root, and only our own pages are opened.
            "--no-sandbox",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--no-first-run",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            // Renderers for the browser's own interface, and a spare one, would more than double the cost of starting it.
            "--disable-extensions",
            "--disable-features=WebUIOmniboxPopup,WebUIOmniboxAimPopup,WebUIOmniboxFullPopup,InitialWebUI,\
             WebUIReloadButton,PreloadTopChromeWebUI,SpareRendererForSitePerProcess",
            "--window-size=1280,900",
        ]
        .map(str::to_owned)
        .to_vec();
        arguments.push(format!("--user-data-dir={}", config.home.join("profile").display()));
        arguments.extend_from_slice(config.arguments);
        let mut options = json!({"args": arguments});
        let mut logs = json!({"browser": "ALL"});
        if config.network {
            insert(&mut options, "perfLoggingPrefs", json!({"enableNetwork": true, "enablePage": false}));
            insert(&mut logs, "performance", json!("ALL"));
        }
        let capabilities = json!({"capabilities": {"alwaysMatch": {
            "browserName": "chrome", "goog:chromeOptions": options, "goog:loggingPrefs": logs,
        }}});
        let driver = Driver::start(config.home)?;
        let begun = driver.send("POST", "/session", &capabilities)?;
        let session = text(begun.get("sessionId")).ok_or_else(|| refused("a session", &begun))?;
        Ok(Self { driver, session, origin: config.origin.to_owned() })
    }

    /// Sends a session command and returns its value.
    pub fn call(&self, method: &str, command: &str, body: &Value) -> Result<Value, BrowserError> {
        self.driver.send(method, &format!("/session/{}{command}", self.session), body)
    }

    /// Sends a DevTools protocol command.
    pub fn devtools(&self, command: &str, params: Value) -> Result<Value, BrowserError> {
        self.call("POST", "/goog/cdp/execute", &json!({"cmd": command, "params": params}))
    }

    /// Adds a virtual authenticator whose user is present, consents and is verified.
    pub fn add_authenticator(&self) -> Result<(), BrowserError> {
        let authenticator = json!({"protocol": "ctap2", "transport": "internal", "hasResidentKey": true,
            "hasUserVerification": true, "isUserConsenting": true, "isUserVerified": true});
        self.call("POST", "/webauthn/authenticator", &authenticator).map(drop)
    }

    /// Sets `name=value` as a cookie of the site, with `Secure; HttpOnly; SameSite=Strict`.
    pub fn set_cookie(&self, cookie: &str) -> Result<(), BrowserError> {
        let (name, value) = cookie.split_once('=').unwrap_or((cookie, ""));
        let cookie_params = json!({"name": name, "value": value, "url": format!("{}/", self.origin), "path": "/", "secure": true,
            "httpOnly": true, "sameSite": "Strict"});
        self.devtools("Network.setCookie", cookie_params).map(drop)
    }

    /// Goes to a document of the site.
    pub fn navigate(&self, path: &str) -> Result<(), BrowserError> {
        self.call("POST", "/url", &json!({"url": format!("{}{path}", self.origin)})).map(drop)
    }

    /// Returns the current document's path, or its whole URL if it is on another site.
    pub fn path(&self) -> Result<String, BrowserError> {
        let url = self.call("GET", "/url", &Value::Null)?;
        let url = url.as_str().unwrap_or_default();
        Ok(url.strip_prefix(&self.origin).unwrap_or(url).to_owned())
    }

    /// Runs a script and returns its result. The page's own policy does not apply to it.
    pub fn run(&self, script: &str) -> Result<Value, BrowserError> {
        self.call("POST", "/execute/sync", &json!({"script": script, "args": []}))
    }

    /// Runs a script and returns the value that it passes to the callback in its last argument.
    pub fn run_async(&self, script: &str) -> Result<Value, BrowserError> {
        self.call("POST", "/execute/async", &json!({"script": script, "args": []}))
    }

    /// Returns the visible text.
    pub fn text(&self) -> Result<String, BrowserError> {
        let shown = self.run("return document.body ? document.body.innerText : ''")?;
        Ok(shown.as_str().unwrap_or_default().to_owned())
    }

    fn element(&self, css: &str) -> Result<String, BrowserError> {
        let mut id = None;
        self.wait_until(css, |browser| {
            let found = browser.call("POST", "/elements", &json!({"using": "css selector", "value": css}))?;
            id = text(found.get(0).and_then(|first| first.get(ELEMENT)));
            Ok(id.is_some())
        })?;
        id.ok_or_else(|| refused(css, &Value::Null))
    }

    /// Waits for the element, then clicks it as a user would.
    pub fn click(&self, css: &str) -> Result<(), BrowserError> {
        let id = self.element(css)?;
        self.call("POST", &format!("/element/{id}/click"), &json!({})).map(drop)
    }

    /// Types as a user would.
    pub fn type_in(&self, css: &str, text: &str) -> Result<(), BrowserError> {
        let id = self.element(css)?;
        self.call("POST", &format!("/element/{id}/value"), &json!({"text": text})).map(drop)
    }

    /// Waits for a condition. On timeout, the error includes what the page shows.
    pub fn wait_until(
        &self,
        what: &str,
        mut condition: impl FnMut(&Self) -> Result<bool, BrowserError>,
    ) -> Result<(), BrowserError> {
        let begun = now();
        while !condition(self)? {
            if begun.elapsed() > TIMEOUT {
                return Err(BrowserError::TimedOut { what: what.to_owned(), at: self.path()?, shown: self.text()? });
            }
            std::thread::park_timeout((begun.elapsed() / 4).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX));
        }
        Ok(())
    }

    /// Waits until this text is shown.
    pub fn wait_for_text(&self, text: &str) -> Result<(), BrowserError> {
        self.wait_until(&format!("{text:?}"), |browser| Ok(browser.text()?.contains(text)))
    }

    /// Waits until the document of this path is shown.
    pub fn wait_for_path(&self, path: &str) -> Result<(), BrowserError> {
        self.wait_until(path, |browser| {
            Ok(browser.path()? == path && browser.run("return document.readyState")? == "complete")
        })
    }

    /// Returns the console errors since the last call.
    pub fn errors(&self) -> Result<Vec<String>, BrowserError> {
        let entries = self.log("browser")?;
        let severe = entries.iter().filter(|entry| entry.get("level").is_some_and(|level| level == "SEVERE"));
        Ok(severe.filter_map(|entry| text(entry.get("message"))).collect())
    }

    /// Returns the bytes transferred, headers included, for each resource that finished loading since the last call.
    /// Empty unless network activity is recorded.
    pub fn take_transfer_sizes(&self) -> Result<Vec<f64>, BrowserError> {
        let entries = self.log("performance")?;
        let lengths = entries.iter().filter_map(|entry| {
            let outer: Value = serde_json::from_str(entry.get("message")?.as_str()?).ok()?;
            let finished = outer.pointer("/message/method")? == "Network.loadingFinished";
            outer.pointer("/message/params/encodedDataLength")?.as_f64().filter(|_| finished)
        });
        Ok(lengths.collect())
    }

    fn log(&self, kind: &str) -> Result<Vec<Value>, BrowserError> {
        let log = self.call("POST", "/se/log", &json!({"type": kind}))?;
        match log {
            Value::Array(entries) => Ok(entries),
            other => Err(refused("the log", &other)),
        }
    }

    /// Saves a screenshot.
    pub fn screenshot(&self, path: &Path) -> Result<(), BrowserError> {
        let shot = self.call("GET", "/screenshot", &Value::Null)?;
        let bytes = shot.as_str().and_then(|text| STANDARD.decode(text).ok());
        let bytes = bytes.ok_or_else(|| refused("a picture", &Value::Null))?;
        std::fs::write(path, bytes).map_err(|err| BrowserError::Screenshot { path: path.to_owned(), err })
    }

    /// Sets the window's width.
    pub fn set_width(&self, width: u32) -> Result<(), BrowserError> {
        self.set_size(width, 900)
    }

    /// Sets the window's size, in CSS pixels.
    pub fn set_size(&self, width: u32, height: u32) -> Result<(), BrowserError> {
        let metrics = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false});
        self.devtools("Emulation.setDeviceMetricsOverride", metrics).map(drop)
    }

    /// Sets the preferred color scheme: `light` or `dark`.
    pub fn set_color_scheme(&self, scheme: &str) -> Result<(), BrowserError> {
        let features = json!([{"name": "prefers-color-scheme", "value": scheme}]);
        self.devtools("Emulation.setEmulatedMedia", json!({"features": features})).map(drop)
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // The driver is dropped next, and is killed either way.
        let _ = self.call("DELETE", "", &Value::Null);
    }
}

fn insert(object: &mut Value, name: &str, value: Value) {
    if let Value::Object(object) = object {
        object.insert(name.to_owned(), value);
    }
}

fn text(value: Option<&Value>) -> Option<String> {
    value?.as_str().map(str::to_owned)
}

fn refused(command: &str, response: &Value) -> BrowserError {
    BrowserError::Refused { command: command.to_owned(), response: response.to_string() }
}

#[expect(clippy::disallowed_methods, reason = "a browser has no paused clock; this is the end of a wait for it")]
fn now() -> Instant {
    Instant::now()
}
