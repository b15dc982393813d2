//! Replaces secrets in a script's output, wherever the reads divide it.

use lucia_proto::base::limits::SECRET_BYTES_MIN;
use zeroize::Zeroizing;

const MARK: &[u8] = b"***";

/// A filter for one output. Secrets that overlap become one mark.
#[derive(Default)]
pub(in crate::orders) struct SecretMask {
    secrets: Vec<Zeroizing<Vec<u8>>>,
    /// The end of the output so far, which could be the start of a secret.
    undecided: Vec<u8>,
    /// How many of the next bytes belong to the last mark.
    masked: usize,
}

impl SecretMask {
    /// Also masks each line by itself, since a shell often changes the line ends of a value that it prints.
    pub(in crate::orders) fn add(&mut self, secret: &[u8]) {
        let lines = secret.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        for part in lines.filter(|line| line.len() >= SECRET_BYTES_MIN && *line != secret).chain([secret]) {
            self.secrets.extend((!part.is_empty()).then(|| part.to_vec().into()));
        }
    }

    /// Takes the next bytes, and returns those that can be stored. `is_last` releases the rest.
    pub(super) fn filter(&mut self, bytes: &[u8], is_last: bool) -> Vec<u8> {
        if self.secrets.is_empty() {
            return bytes.to_vec();
        }
        let (input, mut output) = ([&self.undecided, bytes].concat(), Vec::new());
        let mut rest = input.as_slice();
        while let [first, later @ ..] = rest {
            let candidates = || self.secrets.iter().filter(|secret| secret.first() == Some(first));
            if !is_last && candidates().any(|secret| secret.len() > rest.len() && secret.starts_with(rest)) {
                break;
            }
            let found = candidates().filter(|secret| rest.starts_with(secret)).map(|secret| secret.len()).max();
            match (self.masked, found) {
                (0, None) => output.push(*first),
                (0, Some(_)) => output.extend(MARK),
                _ => {}
            }
            self.masked = self.masked.max(found.unwrap_or(0)).saturating_sub(1);
            rest = later;
        }
        self.undecided = rest.to_vec();
        output
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_is_masked_wherever_the_reads_divide_it() {
        for (secrets, printed, expected) in [
            (&[][..], "hunter2", "hunter2"),
            (&["hunter2"], "a hunter2, hunter2hunter2.", "a ***, ******."),
            (&["hunter2"], "hunhunter2 hunter", "hun*** hunter"),
            (&["abab"], "ababab!", "***!"),
            (&["abcd", "cdef"], "abcdef", "***"),
            (&["abcd", "abcdefgh"], "abcdefgh abcdefg", "*** ***efg"),
            (&["{\n  first\r\nsecond\n}"], "{\n  first\r\nsecond\n} { first second }", "*** { *** *** }"),
            (&["token\n"], "[token]", "[***]"),
        ] {
            for size in 1..=printed.len() {
                let mut mask = SecretMask::default();
                secrets.iter().for_each(|secret| mask.add(secret.as_bytes()));
                let mut stored = Vec::from_iter(printed.as_bytes().chunks(size).flat_map(|it| mask.filter(it, false)));
                stored.extend(mask.filter(&[], true));
                assert_eq!(String::from_utf8(stored).unwrap(), expected, "in reads of {size}");
            }
        }
    }
}
