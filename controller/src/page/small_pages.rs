//! The small documents: the discovery window, signing in, and errors.

use askama::Template;
use lucia_people::host_api::OnboardingView;
use lucia_proto::base::text::escape;

use super::PageContext;
use super::words::format_time_left;

#[derive(Template)]
#[template(path = "window.html")]
pub(crate) struct WindowPage {
    frame: PageContext,
    /// The time left, in words and in seconds.
    open: Option<(String, u64)>,
}

impl WindowPage {
    pub(crate) fn new(frame: PageContext, view: &OnboardingView) -> Self {
        let now = frame.now;
        let open = view.window_expires_at.map(|until| (format_time_left(now, until), until.since(now).as_secs()));
        Self { open, frame }
    }
}

#[derive(Template)]
#[template(path = "sign-in.html")]
pub(crate) struct SignInPage {
    frame: PageContext,
    rp_id: String,
}

impl SignInPage {
    pub(crate) fn new(frame: PageContext, rp_id: &str) -> Self {
        Self { frame, rp_id: rp_id.to_owned() }
    }
}

/// An error page.
#[derive(Template)]
#[template(path = "trouble.html")]
pub(crate) struct ErrorPage {
    frame: PageContext,
    message: String,
}

impl ErrorPage {
    pub(crate) fn new(frame: PageContext, message: &str) -> Self {
        Self { frame, message: escape(message) }
    }
}
