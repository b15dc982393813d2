//! Text that fits a terminal: labeled lines, and word wrapping with a hanging indent.

use std::fmt::Write as _;

use lucia_people::text::update_text::UpdateSections;
use lucia_proto::base::text::format_duration;
use lucia_proto::base::time::UnixTime;
use lucia_proto::pki::key::Fingerprint;
use textwrap::core::display_width;
use textwrap::{Options, WordSeparator, WordSplitter, WrapAlgorithm, wrap};

/// The widest hanging indent that still leaves enough room for text.
const HANG_MAX: usize = 20;
/// The words that start a command that users copy.
const PROGRAMS: [&str; 4] = ["luciactl", "lucia-enrollment-worker", "lucia-node-agent", "lucia-controller"];
/// A non-breaking space.
const NBSP: &str = "\u{a0}";

pub(crate) fn push_field(out: &mut String, name: &str, value: &str) {
    let _ = writeln!(out, "  {name:<11}  {value}");
}

pub(crate) fn push_optional_field(out: &mut String, name: &str, value: Option<impl ToString>) {
    if let Some(value) = value {
        push_field(out, name, &value.to_string());
    }
}

/// Writes a fingerprint in two rows, for comparing by eye.
pub(crate) fn push_fingerprint(out: &mut String, name: &str, key: &Fingerprint) {
    let [first, second] = key.display_rows();
    push_field(out, name, &first);
    push_field(out, "", &second);
}

/// Joins the first few names and a count of the rest, or `show_all` of them. `None` if the list is empty.
pub(crate) fn abbreviated_list(names: impl IntoIterator<Item = impl ToString>, show_all: bool) -> Option<String> {
    let (names, most) = (Vec::from_iter(names), if show_all { usize::MAX } else { 4 });
    let total = names.len();
    (total > 0).then(|| lucia_proto::base::text::name_first(names, most, total))
}

/// Formats each heading beside the first of its lines.
pub(crate) fn format_update_facts(facts: &UpdateSections) -> String {
    let (mut out, width) = (String::new(), facts.iter().map(|(heading, _)| heading.len()).max().unwrap_or(0));
    for (heading, lines) in facts {
        let mut heading = heading.to_lowercase();
        for line in lines {
            let _ = writeln!(out, "  {:width$}  {line}", std::mem::take(&mut heading));
        }
    }
    out
}

pub(crate) fn format_time_left(now: UnixTime, until: UnixTime) -> String {
    format_duration(until.since(now))
}

/// Wraps text to `width` without breaking words, codes or commands. Color sequences take no width.
pub(crate) fn wrapped(text: &str, width: Option<usize>) -> String {
    let Some(width) = width else { return text.to_owned() };
    text.split_inclusive('\n').map(|line| wrapped_line(line, width)).collect()
}

fn wrapped_line(line: &str, width: usize) -> String {
    let (text, end) = line.strip_suffix('\n').map_or((line, ""), |text| (text, "\n"));
    let indent = text.len() - text.trim_start_matches(' ').len();
    let is_command = indent > 0 && PROGRAMS.iter().any(|program| text.trim_start().starts_with(program));
    if display_width(text) <= width || is_command {
        return line.to_owned();
    }
    let hang = value_column_offset(text).filter(|at| *at <= HANG_MAX && at + HANG_MAX <= width).unwrap_or(indent);
    // Keep the label and the first word after it together.
    let (label, rest) = text.split_at(hang);
    let protected = label.replace(' ', NBSP) + &make_commands_unbreakable(rest);
    let hang = " ".repeat(hang);
    let options =
        Options::new(width).subsequent_indent(&hang).break_words(false).wrap_algorithm(WrapAlgorithm::FirstFit);
    let options = options.word_separator(WordSeparator::AsciiSpace).word_splitter(WordSplitter::NoHyphenation);
    wrap(&protected, options).join("\n").replace(NBSP, " ") + end
}

/// Returns where the text after a label or code begins: after the first gap of two or more spaces.
fn value_column_offset(text: &str) -> Option<usize> {
    let indent = text.len() - text.trim_start_matches(' ').len();
    let rest = text.get(indent..)?;
    let gap = rest.find("  ")?;
    let after = rest.get(gap..)?;
    Some(indent + gap + (after.len() - after.trim_start_matches(' ').len()))
}

/// Prevents line breaks within a command in backticks, a program with its subcommand and argument, or an option with
/// its value.
fn make_commands_unbreakable(text: &str) -> String {
    const NOUNS: [&str; 4] = ["nodes", "orders", "machines", "account"];
    let (mut out, mut is_quoted, mut with) = (String::new(), false, 0_u8);
    let mut words = text.split(' ').peekable();
    while let Some(word) = words.next() {
        out.push_str(word);
        is_quoted ^= word.matches('`').count() % 2 == 1;
        if PROGRAMS.contains(&word) {
            with = if words.peek().is_some_and(|next| NOUNS.contains(next)) { 3 } else { 2 };
        }
        let Some(next) = words.peek() else { break };
        let is_option = next.starts_with("--");
        let is_joined = is_quoted || (!word.ends_with([',', ';', '.', ':']) && (with > 0 || is_option));
        with = match (is_joined, is_option) {
            (true, true) => 1,
            (true, false) => with.saturating_sub(1),
            (false, _) => 0,
        };
        out.push_str(if is_joined { NBSP } else { " " });
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_wrap_between_words_with_a_hanging_indent() {
        let text = "  finding      its certificate ended 3 d ago, so an owner lets it renew: luciactl nodes release-lapse web-1\n";
        assert_eq!(
            wrapped(text, Some(60)),
            "  finding      its certificate ended 3 d ago, so an owner\n               lets it renew:\n               \
             luciactl nodes release-lapse web-1\n"
        );
        assert_eq!(wrapped(text, None), text);
        assert_eq!(wrapped(text, Some(200)), text);
        let order = "1a2b-3c4d-5e6f  Replaced by a later order, and more of it\n";
        assert_eq!(
            wrapped(order, Some(44)),
            "1a2b-3c4d-5e6f  Replaced by a later order,\n                and more of it\n"
        );
        let plain = "No devices. Open the window first.\nAnd then\n";
        assert_eq!(wrapped(plain, Some(20)), "No devices. Open the\nwindow first.\nAnd then\n");
    }

    #[test]
    fn codes_and_commands_are_never_broken() {
        let command =
            "               luciactl machines approve 1a2b-3c4d-5e6f --hostname NAME --disk ID --fingerprint HEX\n";
        // It has no options, so it stays together only because it is a command.
        let many = "      luciactl keys add alice laptop.pub web-1 web-2 web-3 web-4 web-5\n";
        let quoted = "  next         on its host somebody runs `lucia-enrollment-worker pending --all` and looks\n";
        let key = format!("  key          {}\n", "f".repeat(64));
        for width in 1..120 {
            assert_eq!(wrapped(command, Some(width)), command);
            assert_eq!(wrapped(many, Some(width)), many);
            let text = wrapped(quoted, Some(width));
            assert!(text.contains("`lucia-enrollment-worker pending --all`"), "{width}: {text}");
            assert!(wrapped(&key, Some(width)).contains(&"f".repeat(64)));
            let flat = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
            assert_eq!(flat(&text), flat(quoted), "{width}");
        }
        let sentence =
            "  orders       first this, then that: lucia-enrollment-worker approve web-1 --replaces web-2 today\n";
        let text = wrapped(sentence, Some(40));
        assert!(text.contains("lucia-enrollment-worker approve web-1 --replaces web-2\n"), "{text}");
    }

    #[test]
    fn colours_take_no_column() {
        let text = "  state        \u{1b}[32mready\u{1b}[0m and so on\n";
        assert_eq!(wrapped(text, Some(30)), text);
        assert_eq!(wrapped(text, Some(21)), text.replace(" and so on", "\n  and so on"));
    }
}
