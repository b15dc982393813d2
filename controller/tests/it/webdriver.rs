//! A test wrapper around the browser of `lucia-browser`. It is bound to a test site, and any failed step fails the
//! test.

use std::path::{Path, PathBuf};

use lucia_proto::base::digest::Digest;
use lucia_proto::test_support::key;
use serde_json::{Value, json};

use crate::site::{NAME, Scratch, Site};

/// The workspace's own build directory.
pub(crate) fn target_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../target")
}

/// A browser with one window, closed when dropped.
pub(crate) struct Browser {
    browser: lucia_browser::Browser,
    _home: Scratch,
}

impl Browser {
    /// Starts a browser that resolves `site` by its name and trusts its certificate. It stops the site's clock, because a
    /// browser can take minutes on a busy machine.
    pub(crate) fn new(site: &Site) -> Self {
        site.stop_clock();
        Self::with_address(NAME, site.address.port())
    }

    /// Starts a browser that finds this name on loopback, and trusts any certificate for the key of the test sites.
    pub(crate) fn with_address(name: &str, port: u16) -> Self {
        let home = Scratch::new();
        let known = Digest::of(key(210).public().der());
        let arguments = [
            format!("--host-resolver-rules=MAP {name} 127.0.0.1"),
            format!("--ignore-certificate-errors-spki-list={}", base64(known.as_bytes())),
        ];
        let browser = lucia_browser::Browser::new(&lucia_browser::BrowserOptions {
            origin: &format!("https://{name}:{port}"),
            home: home.path(),
            arguments: &arguments,
            network: false,
        });
        Self { browser: unwrap_step(browser), _home: home }
    }

    /// Adds a virtual authenticator whose user consents and is verified.
    #[track_caller]
    pub(crate) fn add_authenticator(&self) {
        unwrap_step(self.browser.add_authenticator());
    }

    /// Goes to a document of the site.
    #[track_caller]
    pub(crate) fn go(&self, path: &str) {
        unwrap_step(self.browser.navigate(path));
    }

    /// The path of the document that is shown.
    #[track_caller]
    pub(crate) fn path(&self) -> String {
        unwrap_step(self.browser.path())
    }

    /// Runs a script and returns its result.
    #[track_caller]
    pub(crate) fn run(&self, script: &str) -> Value {
        unwrap_step(self.browser.run(script))
    }

    /// Runs a script and returns what it passes to the callback in its last argument.
    #[track_caller]
    pub(crate) fn run_async(&self, script: &str) -> Value {
        unwrap_step(self.browser.run_async(script))
    }

    /// Runs a script in every later document, before the document's own.
    #[track_caller]
    pub(crate) fn with_each_document(&self, script: &str) {
        unwrap_step(self.browser.devtools("Page.addScriptToEvaluateOnNewDocument", json!({"source": script})));
    }

    /// Sets a session cookie, given as `name=value`.
    #[track_caller]
    pub(crate) fn set_session_cookie(&self, cookie: &str) {
        unwrap_step(self.browser.set_cookie(cookie));
    }

    /// Clicks as a person does.
    #[track_caller]
    pub(crate) fn click(&self, css: &str) {
        unwrap_step(self.browser.click(css));
    }

    /// Opens a tab of a server's document.
    #[track_caller]
    pub(crate) fn open_tab(&self, name: &str) {
        self.click(&format!(".tabs [href='#tab={name}']"));
        self.wait_for_element(&format!("[data-tab={name}]:not([hidden])"));
    }

    /// Types as a person does.
    #[track_caller]
    pub(crate) fn type_in(&self, css: &str, text: &str) {
        unwrap_step(self.browser.type_in(css, text));
    }

    /// Sends a WebDriver command that has no wrapper here.
    #[track_caller]
    pub(crate) fn call(&self, method: &str, command: &str, body: &Value) -> Value {
        unwrap_step(self.browser.call(method, command, body))
    }

    /// Waits until a condition holds, or fails with the page's content.
    #[track_caller]
    pub(crate) fn until(&self, what: &str, mut condition: impl FnMut(&Self) -> bool) {
        unwrap_step(self.browser.wait_until(what, |_| Ok(condition(self))));
    }

    /// Waits until this text is shown.
    #[track_caller]
    pub(crate) fn wait_for_text(&self, text: &str) {
        unwrap_step(self.browser.wait_for_text(text));
    }

    /// Whether a script returns true.
    #[track_caller]
    pub(crate) fn is_true(&self, script: &str) -> bool {
        self.run(&format!("return Boolean({script})")) == true
    }

    /// Waits until `css` matches something.
    #[track_caller]
    pub(crate) fn wait_for_element(&self, css: &str) {
        self.until(css, |browser| browser.is_true(&format!("document.querySelector({})", json!(css))));
    }

    /// Waits until the document receives live updates.
    #[track_caller]
    pub(crate) fn wait_until_live(&self) {
        let live =
            "document.getElementById('live').textContent && !document.getElementById('main').classList.contains('old')";
        self.until("a document that is live", |browser| browser.is_true(live));
    }

    /// Waits for the page's success or error message, and returns it.
    #[track_caller]
    pub(crate) fn wait_for_message(&self, is_bad: bool) -> String {
        let role = if is_bad { "alert" } else { "status" };
        let script = format!(
            "const notice = document.getElementById('notice'); return notice.role === '{role}' && notice.textContent"
        );
        self.until(role, |browser| browser.run(&script).as_str().is_some_and(|text| !text.is_empty()));
        self.run("return document.getElementById('notice').textContent").as_str().unwrap_or_default().to_owned()
    }

    /// Waits until the document of this path is shown.
    #[track_caller]
    pub(crate) fn wait_for_path(&self, path: &str) {
        unwrap_step(self.browser.wait_for_path(path));
    }

    /// Returns the console's errors since the last call.
    #[track_caller]
    pub(crate) fn errors(&self) -> Vec<String> {
        unwrap_step(self.browser.errors())
    }

    /// Saves a screenshot in `target/page`, if `LUCIA_PICTURES` is set. They are for people, and slow without a GPU.
    #[track_caller]
    pub(crate) fn screenshot(&self, name: &str) {
        if !wants_pictures() {
            return;
        }
        let dir = target_dir().join("page");
        std::fs::create_dir_all(&dir).unwrap();
        unwrap_step(self.browser.screenshot(&dir.join(format!("{name}.png"))));
    }

    /// Saves a screenshot that also shows what is below the window, up to 3,000 px.
    #[track_caller]
    pub(crate) fn screenshot_whole_page(&self, name: &str) {
        if !wants_pictures() {
            return;
        }
        let size = self.run("return [innerWidth, Math.min(document.documentElement.scrollHeight, 3000)]");
        let (width, height) = serde_json::from_value(size).unwrap();
        unwrap_step(self.browser.set_size(width, height));
        self.screenshot(name);
        self.set_width(width);
    }

    /// Sets the time zone, by its IANA name.
    #[track_caller]
    pub(crate) fn set_time_zone(&self, name: &str) {
        unwrap_step(self.browser.devtools("Emulation.setTimezoneOverride", json!({"timezoneId": name})));
    }

    /// Sets the window's width.
    #[track_caller]
    pub(crate) fn set_width(&self, width: u32) {
        unwrap_step(self.browser.set_width(width));
    }

    /// Sets the preferred colour scheme, light or dark.
    #[track_caller]
    pub(crate) fn set_color_scheme(&self, scheme: &str) {
        unwrap_step(self.browser.set_color_scheme(scheme));
        self.until("the new colors", |browser| browser.is_true("document.getAnimations().length === 0"));
    }
}

#[track_caller]
fn unwrap_step<T>(result: Result<T, lucia_browser::BrowserError>) -> T {
    result.unwrap_or_else(|error| panic!("{error}: {:?}", std::error::Error::source(&error)))
}

fn base64(bytes: &[u8]) -> String {
    use base64::Engine as _;
    base64::engine::general_purpose::STANDARD.encode(bytes)
}

fn wants_pictures() -> bool {
    std::env::var_os("LUCIA_PICTURES").is_some()
}
