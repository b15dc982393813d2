//! Changes one receiver in the text of the settings, and leaves every other line as it is.

use std::ops::Range;

use lucia_daemon::failure::Failure;
use lucia_people::api::alerts::ReceiverName;
use toml::de::DeTable;
use toml::{Table, Value};

use crate::config::parse_toml;

/// The settings that choose a receiver's alerts, which stay when it is added again.
const FILTERS: [&str; 5] = ["min-severity", "only", "except", "labels", "quiet-hours"];

/// Returns each receiver's settings, by name.
pub(super) fn receivers(text: &str) -> Result<Table, Failure> {
    Ok(split(text)?.0)
}

/// Returns the text in which the receiver has these settings and its former filters, or with `None` does not exist.
pub(super) fn set_receiver(text: &str, name: &ReceiverName, settings: Option<&Table>) -> Result<String, Failure> {
    let (mut receivers, rest) = split(text)?;
    let former: Table = receivers.remove(name.as_str()).map(Value::try_into).transpose()?.unwrap_or_default();
    let filters = former.iter().filter(|(key, _)| FILTERS.contains(&key.as_str()));
    let wanted: Option<Table> =
        settings.map(|new| new.iter().chain(filters).map(|(key, value)| (key.clone(), value.clone())).collect());

    let changed = wanted.iter().flatten().filter(|(key, value)| former.get(*key) != Some(value));
    let new_lines: String = changed.map(|(key, value)| format!("{key} = {value}\n")).collect();
    let mut edited = if text.is_empty() || text.ends_with('\n') { text.to_owned() } else { format!("{text}\n") };
    match find_lines(&edited, name) {
        Some(ReceiverLines { header, settings }) => {
            let stays = |key: &str| wanted.as_ref().is_some_and(|wanted| wanted.get(key) == former.get(key));
            let dropped: Vec<_> = settings.into_iter().filter(|(key, _)| !stays(key)).map(|(_, lines)| lines).collect();
            let edit_line = |(number, line): (usize, &str)| match number {
                _ if number == header && wanted.is_some() => format!("{line}{new_lines}"),
                _ if number == header || dropped.iter().any(|lines| lines.contains(&number)) => String::new(),
                _ => line.to_owned(),
            };
            edited = edited.split_inclusive('\n').enumerate().map(edit_line).collect();
        }
        None if wanted.is_some() => {
            let gap = if edited.is_empty() || edited.ends_with("\n\n") { "" } else { "\n" };
            let key = if name.as_str().contains('.') { format!("\"{name}\"") } else { name.to_string() };
            edited += &format!("{gap}[alerts.{key}]\n{new_lines}");
        }
        None => {}
    }

    // TOML has other ways to write a table than a header with a line for each setting.
    receivers.extend(wanted.map(|wanted| (name.to_string(), wanted.into())));
    if split(&edited).is_ok_and(|found| found == (receivers, rest)) {
        return Ok(edited);
    }
    Err(Failure::new("write each receiver under a line of its own, such as [alerts.phone], or edit the file by hand"))
}

/// Returns the receivers, and the other settings.
fn split(text: &str) -> Result<(Table, Table), Failure> {
    let mut rest: Table = parse_toml(text)?;
    match rest.remove("alerts") {
        None => Ok((Table::new(), rest)),
        Some(Value::Table(receivers)) if receivers.values().all(Value::is_table) => Ok((receivers, rest)),
        Some(_) => Err(Failure::new("each receiver belongs under a line such as [alerts.phone]")),
    }
}

/// Line numbers, from 0.
struct ReceiverLines {
    header: usize,
    settings: Vec<(String, Range<usize>)>,
}

fn find_lines(text: &str, name: &ReceiverName) -> Option<ReceiverLines> {
    let line_of = |offset: usize| text.get(..offset).unwrap_or_default().matches('\n').count();
    let document = DeTable::parse(text).ok()?;
    let receivers = document.get_ref().get("alerts")?.get_ref().as_table()?;
    let (header, receiver) = receivers.iter().find(|(key, _)| key.get_ref() == name.as_str())?;
    let settings = receiver.get_ref().as_table()?.iter();
    Some(ReceiverLines {
        header: line_of(header.span().start),
        settings: settings
            .map(|(key, value)| (key.get_ref().to_string(), line_of(key.span().start)..line_of(value.span().end) + 1))
            .collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEFORE: &str = "# Mine.\noffline-after = '5m' # short\n\n";
    const PHONE: &str = "[alerts.phone] # at night\n# The old server.\nntfy = 'https://a.example/x'\ntoken-file = '/t'\n\
                         only = [\n  'offline',\n]\n";
    const AFTER: &str = "\n# Also mine.\n[dns]\ndomain = 'lan'\n";

    fn set(text: &str, name: &str, settings: Option<&str>) -> Result<String, Failure> {
        set_receiver(text, &name.parse().unwrap(), settings.map(|text| text.parse().unwrap()).as_ref())
    }

    #[test]
    fn receiver_is_added_changed_and_removed_among_other_text() {
        let (text, new) = ([BEFORE, PHONE, AFTER].concat(), Some("ntfy = 'https://b.example/y'"));
        let added = set(text.trim_end(), "a.b", new).unwrap();
        assert_eq!(added, format!("{text}\n[alerts.\"a.b\"]\nntfy = \"https://b.example/y\"\n"));
        assert_eq!(set(&added, "a.b", new).unwrap(), added);

        let changed =
            "[alerts.phone] # at night\nntfy = \"https://b.example/y\"\n# The old server.\nonly = [\n  'offline',\n]\n";
        assert_eq!(set(&text, "phone", new).unwrap(), [BEFORE, changed, AFTER].concat());
        assert_eq!(set(&text, "phone", None).unwrap(), [BEFORE, "# The old server.\n", AFTER].concat());
    }

    #[test]
    fn edit_that_would_change_more_is_refused() {
        let inline = "alerts = { a = { slack = 'SECRET' }, b = { slack = 'SECRET' } }";
        for (text, name, settings) in
            [(inline, "a", None), (inline, "c", Some("slack = 'x'")), ("a = SECRET", "a", None)]
        {
            assert!(!set(text, name, settings).unwrap_err().to_string().contains("SECRET"));
        }
    }
}
