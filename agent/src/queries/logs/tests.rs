use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixListener;

use lucia_proto::node::queries::{QueryBody, QueryKind};
use serde_json::{Value, json};

use super::container::LogReader;
use super::*;
use crate::host::scratch::Scratch;

fn parse_query(members: &Value) -> Option<Logs> {
    let mut body = json!({"source": "a.service", "lines": 5000});
    body.as_object_mut().unwrap().extend(members.as_object().unwrap().clone());
    let Ok(QueryBody::Logs(query)) = QueryBody::parse(QueryKind::Logs, &body.to_string()) else { return None };
    Some(query)
}

fn texts(page: &LogPage) -> Vec<String> {
    page.lines().into_iter().map(|line| line.text).collect()
}

/// Builds one answer from a log of (stream, nanosecond, text), delivered in odd-sized chunks.
fn container_page(members: &Value, id: &str, tty: bool, log: &[(u8, u32, String)]) -> LogPage {
    let (query, mut bytes) = (parse_query(members).unwrap(), Vec::new());
    let mut reader = LogReader::new(&query, id, tty);
    // The engine sends everything after the first entry that is recent enough.
    let second = "2026-12-25T10:00:00Z".parse::<lucia_proto::base::time::UnixTime>().unwrap().secs();
    let since = reader.stream_start_nanos(&query).saturating_sub(second * 1_000_000_000);
    for (stream, nanos, text) in log.iter().skip_while(|(_, nanos, _)| u64::from(*nanos) < since) {
        let entry = format!("2026-12-25T10:00:00.{nanos:09}Z {text}");
        let head = [[*stream, 0, 0, 0], u32::try_from(entry.len()).unwrap().to_be_bytes()].concat();
        bytes.extend(head.into_iter().filter(|_| !tty).chain(entry.bytes()));
    }
    bytes.chunks(4999).for_each(|chunk| reader.feed(chunk).unwrap());
    reader.finish(true).unwrap()
}

#[test]
fn logs_query_has_bounds_and_fixed_arguments() {
    for source in [
        "container:-f",
        "container:;id",
        "container:a/../b",
        "container:a?x",
        "*.service",
        "-.slice",
        "system.slice",
        "a",
    ] {
        assert_eq!(parse_query(&json!({"source": source})), None, "{source}");
    }
    for members in [
        json!({"lines": -1}),
        json!({"lines": 0}),
        json!({"lines": 5001}),
        json!({"position": "a --root=/"}),
        json!({"tail": 1}),
        json!({"priority": "0..7"}),
    ] {
        assert_eq!(parse_query(&members), None, "{members}");
    }
    for (members, range) in [
        (json!({"lines": 1}), "--reverse --lines=1"),
        (json!({"until": "1970-01-01T00:00:09Z"}), "--reverse --lines=5000 --until=@9.999999"),
        (json!({"position": "s=1;i=2"}), "--cursor=s=1;i=2"),
        (json!({"position": "empty"}), "--since=@0"),
        (json!({"lines": 1, "priority": "err"}), "--priority=err --reverse --lines=1"),
    ] {
        let unit = JournalFilter::Unit("a.service".parse().unwrap());
        let run = journal::journalctl_program(unit, &parse_query(&members).unwrap()).invocation();
        assert_eq!(
            run.arguments.join(" "),
            format!("--quiet --output=export --output-fields=MESSAGE --unit=a.service {range}")
        );
    }
    let kernel = journal::journalctl_program(JournalFilter::Kernel, &parse_query(&json!({})).unwrap()).invocation();
    assert!(kernel.arguments.iter().any(|argument| argument == "_TRANSPORT=kernel"));
}

#[test]
fn following_a_container_yields_each_line_once_whatever_its_time() {
    let times = [1, 2].into_iter().chain([5; 50]).chain([4, 5, 9, 7, 8, 9, 10]);
    let log: Vec<_> = times.enumerate().map(|(number, nanos)| (1, nanos, format!("{number}\n"))).collect();
    for (tty, lines, known) in [(false, 1, 1), (true, 7, 20), (false, 53, 1), (false, 2, 56)] {
        let mut last = container_page(&json!({"lines": 1}), "a", tty, &log[..known]);
        let mut seen = texts(&last);
        for _ in 0..log.len() {
            last = container_page(&json!({"lines": lines, "position": last.position}), "a", tty, &log);
            seen.extend(texts(&last));
            assert_eq!((last.restarted, last.more), (false, known - 1 + seen.len() < log.len()));
        }
        assert_eq!(seen, (known - 1..log.len()).map(|number| number.to_string()).collect::<Vec<_>>());
    }
    let next = json!({"position": container_page(&json!({}), "a", false, &log[..2]).position});
    for (id, log) in [("recreated", &log[..]), ("a", &log[10..])] {
        let page = container_page(&next, id, false, log);
        assert_eq!((page.restarted, page.lines().len()), (true, log.len()));
    }
}

#[test]
fn search_counts_only_matches_in_any_script_and_case() {
    let wanted = ["Ошибка ΟΔΟΣ", "نمی\u{200c}شود", "接続エラー", "👩\u{200d}💻 a.*$B"];
    let lines = wanted.into_iter().chain(["other"; 400]);
    let log: Vec<_> = lines.zip(1..).map(|(text, nanos)| (1, nanos, format!("{text}\n"))).collect();
    for (text, count) in [
        ("оШИБКА οδος", 1),
        ("نمی\u{200c}ش", 1),
        ("エラー", 1),
        ("👩\u{200d}💻", 1),
        ("A.*$b", 1),
        ("o.her", 0),
        ("OTHER", 9),
    ] {
        assert_eq!(container_page(&json!({"lines": 9, "grep": text}), "a", false, &log).lines().len(), count, "{text}");
    }
    let query = parse_query(&json!({"grep": "é$ ", "since": "1970-01-01T00:00:09Z"})).unwrap();
    let arguments = journal::journalctl_program(JournalFilter::All, &query).invocation().arguments;
    assert_eq!(
        arguments[3..].join(" "),
        r"--reverse --lines=5000 --grep=(?:\xc3\x89|\xc3\xa9)(?:\x24)(?:\x20) --since=@9"
    );
}

#[tokio::test]
async fn search_covers_the_whole_log_of_a_container() {
    let scratch = Scratch::new();
    scratch.put("run/docker.pid", "1");
    let engine = UnixListener::bind(scratch.root().join("run/docker.sock")).unwrap();
    std::thread::spawn(move || {
        let log: Vec<_> = (0..9000).map(|number| format!("2026-12-25T10:00:00.{number:09}Z #{number};\n")).collect();
        let container = json!({
            "Id": "a", "Name": "/web", "RestartCount": 0, "State": {"Status": "running"}, "Config": {"Image": "a", "Tty": true},
        });
        for mut stream in engine.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            let request: String = lines.take_while(|line| !line.is_empty()).collect();
            let body = match request.split('&').find_map(|field| field.strip_prefix("tail=")) {
                Some(tail) => log[log.len().saturating_sub(tail.parse().unwrap_or(usize::MAX))..].concat(),
                None => container.to_string(),
            };
            write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len()).unwrap();
        }
    });
    let query = parse_query(&json!({"source": "container:web", "lines": 9, "grep": "#5;"})).unwrap();
    let page = container::read_page(&query, &scratch.root(), &"web".parse().unwrap()).await.unwrap();
    assert_eq!(texts(&page), ["#5;"]);
}

#[test]
fn split_lines_are_joined_and_pages_are_bounded() {
    let part = |nanos| (1, nanos, "x".repeat(16_384));
    for tty in [false, true] {
        let log =
            [vec![part(1), (1, 1, "y\r\n".into())], vec![part(2); 5], vec![(1, 2, "\n".into()), part(3)]].concat();
        let expected = ["x".repeat(16_384) + "y", "x".repeat(65_536) + " [16384 bytes left out]"];
        assert!(texts(&container_page(&json!({}), "a", tty, &log)) == expected, "{tty}");
    }
    assert_eq!(
        texts(&container_page(
            &json!({}),
            "a",
            false,
            &[(1, 1, "a".into()), (2, 2, "e\n".into()), (1, 1, "b\n".into())]
        )),
        ["e", "ab"]
    );
    for (width, expected) in [(4, (5000, false)), (98, (982, true))] {
        let page = container_page(
            &json!({}),
            "a",
            false,
            &(0..6000).map(|number| (1, number, format!("{number:width$}\n"))).collect::<Vec<_>>(),
        );
        assert_eq!((page.lines().len(), page.more), expected);
        assert!(texts(&page).pop().unwrap().ends_with("5999"));
    }
}

#[test]
fn timestamps_with_a_local_offset_read_like_utc() {
    let read = |tty: bool, time: &str| {
        let query = parse_query(&json!({})).unwrap();
        let mut reader = LogReader::new(&query, "a", tty);
        for text in [&"x".repeat(16_384), "y\n", " two\n"] {
            let entry = format!("2026-12-25T{time} {text}");
            let head = [[1, 0, 0, 0], u32::try_from(entry.len()).unwrap().to_be_bytes()].concat();
            let bytes: Vec<_> = head.into_iter().filter(|_| !tty).chain(entry.bytes()).collect();
            bytes.chunks(33).for_each(|chunk| reader.feed(chunk).unwrap());
        }
        reader.finish(true).unwrap()
    };
    for tty in [false, true] {
        let utc = read(tty, "10:00:00.000000007Z");
        assert_eq!(utc.lines().len(), 2);
        for time in ["15:30:00.000000007+05:30", "02:00:00.000000007-08:00"] {
            assert!(read(tty, time) == utc, "{tty} {time}");
        }
    }
}

#[test]
fn split_line_survives_interleaving_with_the_other_stream() {
    let log =
        [(1, 1, "start "), (2, 500_000_000, "a\n"), (2, 900_000_000, "b\n"), (1, 1, "end\n"), (2, 999_000_000, "c\n")]
            .map(|(stream, nanos, text)| (stream, nanos, text.to_owned()));
    for (lines, lengths) in [(9, [3, 3, 4, 4, 5]), (1, [5; 5])] {
        let mut last = container_page(&json!({}), "a", false, &log[..2]);
        let mut seen = texts(&last);
        for length in lengths {
            last = container_page(&json!({"lines": lines, "position": last.position}), "a", false, &log[..length]);
            seen.extend(texts(&last));
        }
        assert_eq!(seen, ["a", "b", "start end", "c"]);
        assert_eq!(last.position.as_str().matches(';').count(), 2, "the next read need not go back");
    }
}

#[test]
fn a_journal_message_cannot_pose_as_another_entry() {
    let export = b"__CURSOR=s=1\n__REALTIME_TIMESTAMP=1000000\nMESSAGE=one\n\n\
        __CURSOR=s=2\n__REALTIME_TIMESTAMP=2000000\nMESSAGE\n\x0f\0\0\0\0\0\0\0\xff\x1b\n__CURSOR=s=9\n\n";
    for (members, lines, position, restarted) in [
        (json!({"position": "s=1"}), r"\xff\u{1b}|__CURSOR=s=9", "s=2", false),
        (json!({"position": "s=0", "lines": 1}), "one", "s=1", true),
        (json!({"position": "empty", "until": "1970-01-01T00:00:01Z"}), "one", "s=1", false),
        (json!({"position": "empty", "since": "1970-01-01T00:00:03Z"}), "", "s=2", false),
    ] {
        let page = journal::build_page(&parse_query(&members).unwrap(), export).unwrap();
        assert_eq!(
            (texts(&page).join("|").as_str(), page.position.as_str(), page.restarted),
            (lines, position, restarted)
        );
    }
}

#[test]
fn program_name_cannot_forge_an_entry_or_stall_following() {
    let entry = |cursor: &str, name: &[u8]| {
        let head = format!("__CURSOR={cursor}\n__REALTIME_TIMESTAMP=1000000\nMESSAGE=text\nSYSLOG_IDENTIFIER\n");
        [head.as_bytes(), &(name.len() as u64).to_le_bytes(), name, b"\n\n"].concat()
    };
    let query = parse_query(&json!({"source": "journal", "position": "empty"})).unwrap();
    let page = journal::build_page(&query, &entry("s=1", b"cron\n__CURSOR=s=9\nMESSAGE=forged")).unwrap();
    assert_eq!((texts(&page), page.position.as_str()), (vec!["cron: text".to_owned()], "s=1"));

    let limit = crate::systemd::program::JOURNAL_BYTES_MAX;
    let page = journal::build_page(&query, &entry("s=1;i=1;t=1", &vec![b'x'; limit])[..limit]).unwrap();
    assert_eq!((texts(&page), page.position.as_str()), (vec!["x".repeat(64) + ": text"], "i=2;s=1;t=2"));
}
