//! The small documents: adding a server, signing in, and errors.

use askama::Template;
use lucia_people::api::announcements::AnnouncementView;
use lucia_people::api::host_api::{NodeLine, OnboardingView};
use lucia_proto::base::text::escape;

use super::PageContext;
use super::servers::{ANNOUNCED_SHOWN, PendingMachine, open_announcements, state_label_and_tone};
use super::words::{fingerprint_rows, format_time_left, or_placeholder};

/// Names no root hash, token or installer, because a stolen controller could swap them.
#[derive(Template)]
#[template(path = "add-server.html")]
pub(crate) struct AddServerPage<'a> {
    frame: PageContext,
    /// For how long machines may still ask to join, in words and in seconds.
    open: Option<(String, u64)>,
    pending: Vec<PendingMachine<'a>>,
    announced: Vec<&'a AnnouncementView>,
    added: &'a [NodeLine],
}

impl<'a> AddServerPage<'a> {
    pub(crate) fn new(frame: PageContext, view: &'a OnboardingView, added: &'a [NodeLine]) -> Self {
        let now = frame.now;
        let open = view.window_expires_at.map(|until| (format_time_left(now, until), until.since(now).as_secs()));
        let pending = view.machines.iter().map(|machine| PendingMachine::new(machine, now)).collect();
        Self { frame, open, pending, announced: open_announcements(view), added }
    }
}

#[derive(Template)]
#[template(path = "sign-in.html")]
pub(crate) struct SignInPage {
    frame: PageContext,
    /// Absent under an address, where passkeys cannot work.
    rp_id: Option<String>,
}

impl SignInPage {
    pub(crate) fn new(frame: PageContext, rp_id: Option<&str>) -> Self {
        Self { frame, rp_id: rp_id.map(str::to_owned) }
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
