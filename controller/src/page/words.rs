//! Numbers and times in words.

use lucia_people::api::labels::Labels;
pub(super) use lucia_proto::base::text::format_duration;
use lucia_proto::base::time::UnixTime;
use lucia_proto::pki::key::Fingerprint;

/// The placeholder for a missing value.
pub(super) const NOTHING: &str = "–";

/// Lays out a fingerprint as on every screen, for comparison: two rows, each of two halves of four groups. A row may
/// wrap between its halves.
pub(super) fn fingerprint_rows(fingerprint: &Fingerprint) -> Vec<[String; 2]> {
    let halves = |row: &String| {
        let groups: Vec<&str> = row.split(' ').collect();
        let (first, second) = groups.split_at(groups.len() / 2);
        [first.join(" "), second.join(" ")]
    };
    fingerprint.display_rows().iter().map(halves).collect()
}

/// Labels with spaces between, so that lines can break there.
pub(super) fn space_separated_labels(labels: &Labels) -> String {
    labels.to_string().replace(',', " ")
}

/// Splits a message into pairs of plain text and the command after it, which may be empty.
///
/// A command stands in backticks, or follows a colon and ends the message.
pub(super) fn split_text_and_code_spans(message: impl ToString) -> Vec<(String, String)> {
    let (message, mut spans) = (message.to_string(), Vec::new());
    let mut rest = message.as_str();
    while let Some((text, (code, after))) =
        rest.split_once('`').and_then(|(text, after)| Some((text, after.split_once('`')?)))
    {
        spans.push((text.to_owned(), code.to_owned()));
        rest = after;
    }
    spans.push(match rest.rsplit_once(": ") {
        Some((text, command)) if is_command(command) => (format!("{text}: "), command.to_owned()),
        _ => (rest.to_owned(), String::new()),
    });
    spans
}

fn is_command(text: &str) -> bool {
    let is_ours = ["luciactl ", "lucia-", "sudo ", "systemctl "].iter().any(|start| text.starts_with(start));
    is_ours && !text.ends_with('.') && ![". ", ", ", "; "].iter().any(|pause| text.contains(pause))
}

pub(super) fn format_time_ago(now: UnixTime, then: UnixTime) -> String {
    if then >= now { "just now".to_owned() } else { format!("{} ago", format_duration(now.since(then))) }
}

pub(super) fn format_time_left(now: UnixTime, until: UnixTime) -> String {
    if until <= now { "expired".to_owned() } else { format_duration(until.since(now)) }
}

/// A number with one digit after the point, or nothing.
pub(super) fn format_one_decimal(value: Option<f64>, unit: &str) -> String {
    value.map_or_else(|| NOTHING.to_owned(), |value| format!("{value:.1}{unit}"))
}

pub(super) fn or_placeholder(value: Option<impl ToString>) -> String {
    value.map_or_else(|| NOTHING.to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_times_are_short() {
        let at = UnixTime::from_secs;
        assert_eq!(
            (format_time_ago(at(85), at(40)).as_str(), format_time_ago(at(1), at(2)).as_str()),
            ("45 s ago", "just now")
        );
        assert_eq!(
            (format_time_left(at(40), at(85)).as_str(), format_time_left(at(2), at(1)).as_str()),
            ("45 s", "expired")
        );
    }
}
