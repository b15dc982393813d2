//! Scans the raw bytes of each request head before they are parsed.
//!
//! A parser resolves ambiguities silently: hyper drops a Content-Length that follows a Transfer-Encoding or repeats an
//! equal one, and accepts a bare line feed as a line ending. A proxy in front may have resolved them differently, so an
//! ambiguous head is rejected here.

/// The longest header name that matters here: `transfer-encoding`.
const NAME_MAX: usize = 17;
/// A value that matters is a length of at most 19 digits or the word `chunked`.
const VALUE_MAX: usize = 24;
/// Longest head in bytes: a proof header of 24 KiB with room for the rest.
pub(crate) const HEAD_MAX: usize = 32 * 1024;

/// The framing of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Framing {
    /// Unambiguous, with a body of exactly this many bytes.
    Length(u64),
    /// Unambiguous, with a chunked body whose end only the parser knows.
    Chunked,
    /// Ambiguous or malformed.
    Bad(BadHead),
}

/// Why a head is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BadHead {
    TooLong,
    LineFeed,
    CarriageReturn,
    Control,
    EightBit,
    Folded,
    Fragment,
    NoRequestLine,
    NoName,
    Space,
    LengthNumber,
    Coding,
    Hosts,
    Lengths,
    Codings,
    LengthAndCoding,
    Missing,
}

impl BadHead {
    /// For the log.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::TooLong => "head too long",
            Self::LineFeed => "bare line feed",
            Self::CarriageReturn => "bare carriage return",
            Self::Control => "control character",
            Self::EightBit => "8-bit character",
            Self::Folded => "folded or empty line",
            Self::Fragment => "fragment in the request line",
            Self::NoRequestLine => "no request line",
            Self::NoName => "header without name or colon",
            Self::Space => "space before the colon",
            Self::LengthNumber => "Content-Length is not a single number",
            Self::Coding => "Transfer-Encoding other than chunked",
            Self::Hosts => "missing or duplicate Host",
            Self::Lengths => "more than one Content-Length",
            Self::Codings => "more than one Transfer-Encoding",
            Self::LengthAndCoding => "Content-Length with Transfer-Encoding",
            Self::Missing => "no head",
        }
    }
}

/// An incremental scan of a head.
#[derive(Debug, Default)]
pub(crate) struct HeadScanner {
    size: usize,
    lines: usize,
    line: HeadLine,
    previous: u8,
    hosts: u32,
    lengths: u32,
    codings: u32,
    length: u64,
    chunked: bool,
    bad: Option<BadHead>,
}

/// The current line, truncated to what matters.
#[derive(Debug, Default)]
struct HeadLine {
    length: usize,
    name: Vec<u8>,
    value: Vec<u8>,
    in_value: bool,
}

impl HeadScanner {
    /// Feeds bytes to the scan. If the head ends in them, returns how many belong to it, and the verdict.
    pub(crate) fn scan_until_head_end(&mut self, bytes: &[u8]) -> Option<(usize, Framing)> {
        for (at, byte) in bytes.iter().enumerate() {
            let ended = self.push_byte(*byte);
            self.previous = *byte;
            if ended {
                return Some((at + 1, self.decide_framing()));
            }
        }
        None
    }

    fn push_byte(&mut self, byte: u8) -> bool {
        self.size += 1;
        if self.size > HEAD_MAX {
            self.record_first_error(BadHead::TooLong);
        }
        match byte {
            b'\n' => {
                if self.previous != b'\r' {
                    self.record_first_error(BadHead::LineFeed);
                }
                return self.finish_line();
            }
            _ if self.previous == b'\r' => self.record_first_error(BadHead::CarriageReturn),
            _ => {}
        }
        match byte {
            b'\r' => {}
            b'\t' if self.line.in_value => self.line.push(byte),
            0..=0x1f | 0x7f => self.record_first_error(BadHead::Control),
            0x80.. => self.record_first_error(BadHead::EightBit),
            b' ' if self.line.length == 0 => self.record_first_error(BadHead::Folded),
            // The parser would drop the fragment, giving the path a second spelling.
            b'#' if self.lines == 0 => self.record_first_error(BadHead::Fragment),
            _ => self.line.push(byte),
        }
        false
    }

    fn finish_line(&mut self) -> bool {
        let mut line = std::mem::take(&mut self.line);
        let is_last = self.process_line(&line);
        // The next line reuses the buffers: every heartbeat passes through here.
        line.name.clear();
        line.value.clear();
        self.line = HeadLine { length: 0, in_value: false, ..line };
        is_last
    }

    /// Processes a complete line, and returns whether it ends the head.
    fn process_line(&mut self, line: &HeadLine) -> bool {
        self.lines += 1;
        if line.length == 0 {
            if self.lines == 1 {
                self.record_first_error(BadHead::NoRequestLine);
            }
            return true;
        }
        if self.lines == 1 {
            return false;
        }
        if !line.in_value || line.name.is_empty() {
            self.record_first_error(BadHead::NoName);
        }
        if line.name.last() == Some(&b' ') {
            self.record_first_error(BadHead::Space);
        }
        match line.name.as_slice() {
            b"host" => self.hosts += 1,
            b"content-length" => {
                self.lengths += 1;
                match parse_decimal(line.value.trim_ascii()) {
                    Some(length) => self.length = length,
                    None => self.record_first_error(BadHead::LengthNumber),
                }
            }
            b"transfer-encoding" => {
                self.codings += 1;
                self.chunked = line.value.trim_ascii().eq_ignore_ascii_case(b"chunked");
                if !self.chunked {
                    self.record_first_error(BadHead::Coding);
                }
            }
            _ => {}
        }
        false
    }

    fn decide_framing(&mut self) -> Framing {
        for (wrong, reason) in [
            (self.hosts != 1, BadHead::Hosts),
            (self.lengths > 1, BadHead::Lengths),
            (self.codings > 1, BadHead::Codings),
            (self.lengths > 0 && self.codings > 0, BadHead::LengthAndCoding),
        ] {
            if wrong {
                self.record_first_error(reason);
            }
        }
        match self.bad {
            Some(reason) => Framing::Bad(reason),
            None if self.chunked => Framing::Chunked,
            None => Framing::Length(self.length),
        }
    }

    fn record_first_error(&mut self, reason: BadHead) {
        self.bad.get_or_insert(reason);
    }
}

impl HeadLine {
    fn push(&mut self, byte: u8) {
        self.length += 1;
        if self.in_value {
            // Keep one extra byte to detect a value that is too long.
            if self.value.len() <= VALUE_MAX && !(self.value.is_empty() && byte == b' ') {
                self.value.push(byte);
            }
        } else if byte == b':' {
            self.in_value = true;
        } else if self.name.len() <= NAME_MAX {
            self.name.push(byte.to_ascii_lowercase());
        } else if byte == b' ' {
            // Beyond the compared prefix, a space before the colon must still be detected.
            self.name.truncate(NAME_MAX);
            self.name.push(b' ');
        }
    }
}

/// Accepts only digits: no sign, no list, and no leading zeros.
fn parse_decimal(text: &[u8]) -> Option<u64> {
    if text.is_empty() || text.len() > 19 || (text.len() > 1 && text.first() == Some(&b'0')) {
        return None;
    }
    text.iter().try_fold(0_u64, |value, digit| match digit {
        b'0'..=b'9' => Some(value * 10 + u64::from(digit - b'0')),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(head: &[u8], want: Framing) {
        let shown = String::from_utf8_lossy(head);
        assert_eq!(HeadScanner::default().scan_until_head_end(head), Some((head.len(), want)), "{shown:?}");
        // The result is the same however the input is split.
        let mut scan = HeadScanner::default();
        let (last, first) = head.split_last().unwrap();
        for byte in first {
            assert_eq!(scan.scan_until_head_end(std::slice::from_ref(byte)), None, "{shown:?}");
        }
        assert_eq!(scan.scan_until_head_end(&[*last]), Some((1, want)), "{shown:?}");
    }

    fn post(headers: &str) -> Vec<u8> {
        format!("POST /api/boot/discover HTTP/1.1\r\nHost: c.example\r\n{headers}\r\n").into_bytes()
    }

    #[test]
    fn a_body_has_one_length() {
        for (headers, want) in [
            ("", Framing::Length(0)),
            ("Content-Length: 3\r\n", Framing::Length(3)),
            ("content-length:3 \r\n", Framing::Length(3)),
            ("Transfer-Encoding: chunked\r\n", Framing::Chunked),
            ("Content-Length: 3\r\nTransfer-Encoding: chunked\r\n", Framing::Bad(BadHead::LengthAndCoding)),
            ("Transfer-Encoding: chunked\r\nContent-Length: 3\r\n", Framing::Bad(BadHead::LengthAndCoding)),
            ("Transfer-Encoding: gzip, chunked\r\n", Framing::Bad(BadHead::Coding)),
            ("Transfer-Encoding: identity\r\n", Framing::Bad(BadHead::Coding)),
            ("Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n", Framing::Bad(BadHead::Codings)),
            ("Content-Length: 3\r\nContent-Length: 3\r\n", Framing::Bad(BadHead::Lengths)),
            ("Content-Length: 3\r\nContent-Length: 4\r\n", Framing::Bad(BadHead::Lengths)),
            ("Content-Length: +3\r\n", Framing::Bad(BadHead::LengthNumber)),
            ("Content-Length: -3\r\n", Framing::Bad(BadHead::LengthNumber)),
            ("Content-Length: 3, 3\r\n", Framing::Bad(BadHead::LengthNumber)),
            ("Content-Length: 03\r\n", Framing::Bad(BadHead::LengthNumber)),
            ("Content-Length: 0x3\r\n", Framing::Bad(BadHead::LengthNumber)),
            ("Content-Length:\r\n", Framing::Bad(BadHead::LengthNumber)),
            ("Content-Length: 99999999999999999999\r\n", Framing::Bad(BadHead::LengthNumber)),
            ("Content-Length : 3\r\n", Framing::Bad(BadHead::Space)),
            ("Transfer-Encoding : chunked\r\n", Framing::Bad(BadHead::Space)),
            ("A-Name-Longer-Than-What-Is-Compared : x\r\n", Framing::Bad(BadHead::Space)),
        ] {
            check(&post(headers), want);
        }
    }

    #[test]
    fn a_request_has_one_host() {
        check(b"GET / HTTP/1.1\r\n\r\n", Framing::Bad(BadHead::Hosts));
        check(b"GET / HTTP/1.1\r\nHost: a\r\nhost: a\r\n\r\n", Framing::Bad(BadHead::Hosts));
        check(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n", Framing::Length(0));
    }

    #[test]
    fn head_must_be_ascii_with_crlf() {
        for (head, reason) in [
            (&b"GET / HTTP/1.1\nHost: a\r\n\r\n"[..], BadHead::LineFeed),
            (b"GET / HTTP/1.1\r\nHost: a\n\r\n", BadHead::LineFeed),
            (b"GET / HTTP/1.1\r\nHost: a\r\n\n", BadHead::LineFeed),
            (b"GET / HTTP/1.1\r\nHost: a\rb\r\n\r\n", BadHead::CarriageReturn),
            (b"GET / HTTP/1.1\r\nHost: a\r\nX: a\r\n b\r\n\r\n", BadHead::Folded),
            (b"GET / HTTP/1.1\r\nHost: a\r\nX: a\r\n\tb\r\n\r\n", BadHead::Control),
            (b"GET / HTTP/1.1\r\nHost: a\r\nX: a\0b\r\n\r\n", BadHead::Control),
            (b"GET /\0 HTTP/1.1\r\nHost: a\r\n\r\n", BadHead::Control),
            (b"GET / HTTP/1.1\r\nHost: a\r\nX: \xc3\xa9\r\n\r\n", BadHead::EightBit),
            (b"GET / HTTP/1.1\r\nHost: a\r\nnocolon\r\n\r\n", BadHead::NoName),
            (b"GET / HTTP/1.1\r\nHost: a\r\n: x\r\n\r\n", BadHead::NoName),
            (b"GET /a#b HTTP/1.1\r\nHost: a\r\n\r\n", BadHead::Fragment),
            (b"\r\n", BadHead::NoRequestLine),
        ] {
            check(head, Framing::Bad(reason));
        }
        check(b"GET / HTTP/1.1\r\nHost: a\r\nX: a\tb#c\r\n\r\n", Framing::Length(0));
        let long = post(&format!("X: {}\r\n", "a".repeat(HEAD_MAX)));
        check(&long, Framing::Bad(BadHead::TooLong));
    }

    #[test]
    fn bytes_after_the_head_are_not_scanned() {
        let mut bytes = post("Content-Length: 3\r\n");
        let head = bytes.len();
        bytes.extend_from_slice(b"\0\n\xff");
        assert_eq!(HeadScanner::default().scan_until_head_end(&bytes), Some((head, Framing::Length(3))));
    }
}
