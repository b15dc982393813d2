//! The format number of a JSON file.

/// How a JSON file declares its format: by a number in its first member. A file without one has the first format. An
/// unknown newer format is refused before anything else is parsed, so that it is not mistaken for corruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FormatVersion {
    member: &'static str,
    known: u64,
}

impl FormatVersion {
    /// Declared by `schemaVersion`, up to `max_supported`.
    #[must_use]
    pub const fn in_schema_version_field(max_supported: u64) -> Self {
        Self { member: "schemaVersion", known: max_supported }
    }

    /// Declared by `version`, as in the journal, up to `max_supported`.
    #[must_use]
    pub const fn in_version_field(max_supported: u64) -> Self {
        Self { member: "version", known: max_supported }
    }

    /// The newest known format.
    #[must_use]
    pub const fn max_supported(self) -> u64 {
        self.known
    }

    /// Returns the format of these bytes if it is newer than the known one.
    #[must_use]
    pub fn detect_newer_version(self, bytes: &[u8]) -> Option<u64> {
        let after = |bytes: &'_ [u8], word: &[u8]| bytes.trim_ascii_start().strip_prefix(word).map(<[u8]>::to_vec);
        let rest = after(bytes.get(..bytes.len().min(128))?, b"{")?;
        let rest = after(&after(&rest, format!("\"{}\"", self.member).as_bytes())?, b":")?;
        let digits = rest.trim_ascii_start();
        let end = digits.iter().position(|byte| !byte.is_ascii_digit()).unwrap_or(digits.len());
        let found = std::str::from_utf8(digits.get(..end)?).ok()?.parse::<u64>().ok()?;
        (found > self.known).then_some(found)
    }
}
