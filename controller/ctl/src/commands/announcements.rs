//! Machines that announced themselves. An owner compares the SHA-256 of the CA, which covers the node key that it names.

use std::fmt::Write as _;

use lucia_people::api::announcements::{AnnouncementApproval, AnnouncementView};
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::host_api::OnboardingView;
use lucia_people::text::table::{Screen, Tone, colorize};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::escape;
use lucia_proto::pki::key::Fingerprint;

use crate::client::Client;
use crate::orders::fingerprint;
use crate::output::print_note;
use crate::output::terminal::format_time;
use crate::output::text::{abbreviated_list, push_field, push_fingerprint};
use crate::problem::Failure;

/// Gives a machine the trust. If it has a node key, it then joins under `hostname`.
pub(super) async fn submit_approval(
    client: &Client,
    machine: &AnnouncementView,
    hostname: Option<Hostname>,
    replaces: Option<NodeId>,
) -> Result<OnboardingView, Failure> {
    let approval = AnnouncementApproval { hostname, replaces };
    Ok(client.post(PeopleCall::ApproveAnnouncement, &machine.ca.id(), &approval).await?)
}

/// Names the waiting machines, and asks for the SHA-256 on a console until one has it. Returns `None` if all are skipped.
///
/// There is one question for all, because any stranger can announce machines.
pub(super) fn prompt_for_ca<'a>(waiting: &[&'a AnnouncementView]) -> Result<Option<&'a AnnouncementView>, Failure> {
    let names = abbreviated_list(waiting.iter().map(|machine| escape(machine.name.as_str())), false);
    print_note(&format!("\nAnnounced and waiting: {}.", names.unwrap_or_default()));
    loop {
        let question = "SHA-256 of a CA, from its machine's own console (Enter to skip): ";
        let text = fingerprint::prompt_fingerprint_digits(question, false)?;
        let Some(text) = text.filter(|text| !text.trim().is_empty()) else { return Ok(None) };
        let is_node_key = |typed| waiting.iter().any(|machine| machine.ca.node_key() == Some(typed));
        if fingerprint::parse(&text).is_ok_and(is_node_key) {
            print_note("Try again: that is a node key. Paste the next line of the console, which has the CA.");
            continue;
        }
        match fingerprint::parse(&text).map(|typed| waiting.iter().find(|machine| machine.ca.fingerprint() == typed)) {
            Ok(Some(machine)) => return Ok(Some(machine)),
            Ok(None) => print_note(
                "None of these has that CA. If your machine's name is among them, another is posing as it; see luciactl machines.",
            ),
            Err(why) => print_note(&format!("Try again: {why}.")),
        }
    }
}

/// Picks the machine with this CA, or else any, whose mismatch is then reported. Two can share a code.
pub(super) fn pick_by_ca<'a>(machines: &[&'a AnnouncementView], typed: &Fingerprint) -> Option<&'a AnnouncementView> {
    machines.iter().find(|machine| machine.ca.fingerprint() == *typed).or_else(|| machines.first()).copied()
}

pub(super) fn format_announcement(machine: &AnnouncementView, screen: Screen) -> String {
    let mut out = String::new();
    let tone = if machine.needs_owner() { Tone::Attention } else { Tone::Plain };
    let _ = writeln!(out, "{}  {}", machine.code(), colorize(machine.state(), tone, screen));
    push_field(&mut out, "name", &escape(machine.name.as_str()));
    push_fingerprint(&mut out, "CA SHA-256", &machine.ca.fingerprint());
    push_field(&mut out, "address", &format!("{}, API at {}", machine.source, escape(machine.api_address.as_str())));
    push_field(&mut out, "announced", &format_time(screen, machine.announced_at));
    if let Some(by) = &machine.trusted_by {
        push_field(&mut out, "trusted by", &escape(&lucia_people::text::display::actor_display_name(by.as_str())));
    }
    push_field(&mut out, "next", &machine.next_step());
    out
}
