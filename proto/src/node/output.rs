//! A job's output: the first and the last 16 KiB, stored raw and escaped for display.

use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::base::bytes::Base64;
use crate::base::limits::OUTPUT_PART_MAX;
use crate::base::text::{escape_bytes, pluralize};
use crate::orders::OrderId;
use crate::pki::envelope::Recipient;
use crate::pki::key::PrivateKey;
use crate::stacks::log::EncryptedLog;

/// Standard output and standard error of a job, in the order they were written.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct JobOutput {
    /// The start.
    pub head: Base64<OUTPUT_PART_MAX>,
    /// Bytes left out between the two parts. If there are any, neither cut splits a UTF-8 character.
    pub omitted_bytes: u64,
    /// The end.
    pub tail: Base64<OUTPUT_PART_MAX>,
}

impl JobOutput {
    /// How many bytes the job printed.
    #[must_use]
    pub fn total_bytes(&self) -> u64 {
        self.omitted_bytes.saturating_add((self.head.len() + self.tail.len()) as u64)
    }

    /// The bytes, with a line that marks the cut if there is one. Not safe for a terminal.
    #[must_use]
    pub fn unescaped_bytes(&self) -> Vec<u8> {
        let mut bytes = self.head.to_vec();
        if self.omitted_bytes > 0 {
            bytes.extend(self.head.last().filter(|last| **last != b'\n').map(|_| b'\n'));
            bytes.extend(format!("[{} left out]\n", pluralize(self.omitted_bytes, "byte")).bytes());
        }
        bytes.extend(self.tail.iter());
        bytes
    }

    /// [`JobOutput::unescaped_bytes`] as text that is safe to show.
    #[must_use]
    pub fn escaped_text(&self) -> String {
        escape_output(&self.unescaped_bytes())
    }

    /// Encrypts it for the readers of a private script. `seed` must be 32 fresh random bytes.
    #[must_use]
    pub fn seal(&self, order: OrderId, readers: &[Recipient], seed: &Zeroizing<[u8; 32]>) -> Option<EncryptedLog> {
        let lengths = [self.omitted_bytes, self.head.len() as u64].map(u64::to_be_bytes);
        let contents = [lengths.as_flattened(), &self.head, &self.tail].concat();
        EncryptedLog::seal_for(&format!("output {order}"), &contents, readers, seed)
    }

    /// Decrypts what [`JobOutput::seal`] returned, unless it is for other keys or of another order.
    #[must_use]
    pub fn unseal(sealed: &EncryptedLog, order: OrderId, reader: &PrivateKey) -> Option<Self> {
        let contents = sealed.open_for(&format!("output {order}"), reader)?;
        let (omitted, rest) = contents.split_first_chunk()?;
        let (head_length, rest) = rest.split_first_chunk()?;
        let (head, tail) = rest.split_at_checked(u64::from_be_bytes(*head_length).try_into().ok()?)?;
        let omitted_bytes = u64::from_be_bytes(*omitted);
        Some(Self { head: Base64::truncated(head), omitted_bytes, tail: Base64::truncated(tail) })
    }

    /// Returns whether `whole` has this output's start, end and length.
    #[must_use]
    pub fn is_cut_from(&self, whole: &[u8]) -> bool {
        whole.len() as u64 == self.total_bytes() && whole.starts_with(&self.head) && whole.ends_with(&self.tail)
    }
}

/// Returns a job's output as text that is safe to show.
///
/// apt and progress bars end their lines with carriage returns. These become line breaks, so they overwrite nothing.
#[must_use]
pub fn escape_output(bytes: &[u8]) -> String {
    let (mut text, mut previous) = (Vec::new(), None);
    for &byte in bytes {
        match (previous.replace(byte), byte) {
            (Some(b'\r'), b'\r' | b'\n') => {}
            (_, b'\r') => text.push(b'\n'),
            _ => text.push(byte),
        }
    }
    escape_bytes(&text)
}

/// Collects a [`JobOutput`] in bounded memory.
#[derive(Debug, Default)]
pub struct OutputBuffer {
    retained: Vec<u8>,
    total: u64,
}

impl OutputBuffer {
    /// Adds what the job printed next.
    pub fn push(&mut self, bytes: &[u8]) {
        self.total += bytes.len() as u64;
        self.retained.extend_from_slice(bytes);
        if self.retained.len() > 2 * OUTPUT_PART_MAX {
            self.retained.drain(OUTPUT_PART_MAX..self.retained.len() - OUTPUT_PART_MAX);
        }
    }

    /// The output so far.
    #[must_use]
    pub fn snapshot(&self) -> JobOutput {
        let (mut head, mut tail) = self.retained.split_at(self.retained.len().min(OUTPUT_PART_MAX));
        if self.total > self.retained.len() as u64 {
            let unfinished = head.utf8_chunks().last().map_or(0, |chunk| chunk.invalid().len());
            let continuing = tail.iter().take(3).take_while(|byte| *byte & 0xc0 == 0x80).count();
            (head, tail) = (head.split_at(head.len() - unfinished).0, tail.split_at(continuing).1);
        }
        let omitted_bytes = self.total - (head.len() + tail.len()) as u64;
        JobOutput { head: Base64::truncated(head), omitted_bytes, tail: Base64::truncated(tail) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn output(bytes: &[u8], chunk: usize) -> JobOutput {
        let mut buffer = OutputBuffer::default();
        bytes.chunks(chunk).for_each(|chunk| buffer.push(chunk));
        buffer.snapshot()
    }

    #[test]
    fn output_keeps_head_and_tail_at_character_boundaries() {
        // Text, bytes of head, omitted, bytes of tail.
        for (text, expected) in [
            (String::new(), (0, 0, 0)),
            ("a".repeat(32_768), (16_384, 0, 16_384)),
            ("a".repeat(32_769), (16_384, 1, 16_384)),
            ("€".repeat(10_000), (16_384, 0, 13_616)),
            ("€".repeat(20_000), (16_383, 27_234, 16_383)),
            (format!("a{}z", "😀".repeat(20_000)), (16_381, 47_240, 16_381)),
        ] {
            for chunk in [7, 65_536] {
                let captured = output(text.as_bytes(), chunk);
                assert_eq!((captured.head.len(), captured.omitted_bytes, captured.tail.len()), expected);
                assert!(captured.is_cut_from(text.as_bytes()));
                for other in [text.replacen('a', "b", 1), text.repeat(2), text.replace('z', "y")] {
                    assert_eq!(captured.is_cut_from(other.as_bytes()), other == text);
                }
                assert_eq!(
                    String::from_utf8(captured.unescaped_bytes()).unwrap().contains(" left out]\n"),
                    expected.1 > 0
                );
            }
        }
    }

    #[test]
    fn private_output_opens_for_its_readers_and_order() {
        use crate::test_support::key;
        let readers = Vec::from_iter((1..=64).map(|number| Recipient::of_own_key(&key(number))));
        let [order, other] = ["1", "2"].map(OrderId::from_head_json);
        for printed in [output(b"", 1), output("€".repeat(20_000).as_bytes(), 999), output(&[7; 32_768], 999)] {
            let sealed = printed.seal(order, &readers, &[7; 32].into()).unwrap();
            let opened = [(order, 64), (order, 65), (other, 64)];
            let opened = opened.map(|(order, reader)| JobOutput::unseal(&sealed, order, &key(reader)));
            assert_eq!(opened, [Some(printed), None, None]);
        }
    }

    #[test]
    fn output_is_stored_raw_and_escaped_when_shown() {
        let bytes = b"5%\r99%\r\r\na\tb\r\n\n\x1b[2J\0\xff\xe2\x80\xae\xc3\xa4";
        let text = crate::base::json::to_string(&output(bytes, 3)).unwrap();
        let read: JobOutput = crate::base::json::from_str(&text, 1024, 2).unwrap();
        assert_eq!(read.unescaped_bytes(), bytes);
        assert_eq!(read.escaped_text(), "5%\n99%\na\tb\n\n\\u{1b}[2J\\u{0}\\xff\\u{202e}ä");
    }
}
