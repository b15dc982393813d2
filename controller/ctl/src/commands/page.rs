//! `page`: opens the web page with a one-time link.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use clap::Args;
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::sign_in::{LINK_LIFETIME, SignInLink};
use lucia_proto::base::text::format_duration;
use lucia_proto::base::time::UnixTime;
use serde::Serialize;

use crate::context::Context;
use crate::files;
use crate::output::print_note;
use crate::problem::Failure;
use crate::session::{Session, SessionError};

const COMMAND: &str = "luciactl page";
const OPENER: &str = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };
/// The extension of the file beside the key that leads the browser to the link.
const REDIRECT_NOTE: &str = "page.html";

/// Open the web page, with a link that signs you in.
///
/// The link works once, within 2 minutes, and you need no passkey. Anyone who opens it first is signed in as you, but
/// cannot sign orders. Without a desktop, as over ssh, paste the link into a browser on any computer.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  luciactl page\n  luciactl page --no-browser\n  luciactl page --json")]
pub(crate) struct PageArgs {
    /// Only print the link. --json does not open a browser either.
    #[arg(long)]
    no_browser: bool,
}

/// What `--json` prints.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct LinkReport {
    url: String,
    expires_at: UnixTime,
}

pub(super) async fn open_page(session: &Session, args: PageArgs) -> Result<(), Failure> {
    let Context::Owner(context) = &session.context else { return Err(SessionError::OwnersOnly(COMMAND).into()) };
    let me = session.require_owner(COMMAND)?;
    let link: SignInLink = session.client.call(PeopleCall::MakeLink, &"").await?;
    let report = LinkReport { url: link.to_url(&context.controller), expires_at: link.expires_at };
    session.out.without_wrapping().print(&report, || format!("{}\n", report.url))?;
    if session.out.json {
        return Ok(());
    }
    let opened =
        (!args.no_browser && has_desktop()).then(|| open_in_browser(&me.note_path(REDIRECT_NOTE), &report.url));
    let next = match opened {
        Some(Ok(())) => "Opening it in your browser. If nothing appears, paste the link there.".to_owned(),
        Some(Err(error)) => format!("Cannot open a browser with {OPENER} ({error}), so paste the link into one."),
        None => "Open this link in your browser.".to_owned(),
    };
    print_note(&format!("{next} It signs you in once, within {}.", format_duration(LINK_LIFETIME)));
    if link.page_origin.is_none() {
        print_note(
            "If the browser warns about the certificate, import /etc/lucia/browser-ca.pem from the site's host.",
        );
    }
    Ok(())
}

fn has_desktop() -> bool {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    if cfg!(target_os = "macos") { !is_set("SSH_CONNECTION") } else { is_set("DISPLAY") || is_set("WAYLAND_DISPLAY") }
}

/// Every user can read a program's arguments, so the browser gets a private file that leads to the link.
fn open_in_browser(file: &Path, url: &str) -> io::Result<()> {
    // Each part of the URL is a checked type without quotes or angle brackets.
    let redirect = format!(
        "<!doctype html>\n<meta charset=\"utf-8\">\n<meta http-equiv=\"refresh\" content=\"0;url={url}\">\n\
         <title>Lucia Nodes</title>\n<a href=\"{url}\">Open Lucia Nodes</a>\n"
    );
    files::replace(file, &redirect).map_err(|error| io::Error::other(error.to_string()))?;
    #[expect(clippy::disallowed_methods, reason = "only the desktop knows the user's browser")]
    let mut opener = Command::new(OPENER);
    // It may become the browser itself, which outlives this command and its terminal.
    opener.arg(std::path::absolute(file)?).process_group(0);
    opener.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().map(drop)
}
