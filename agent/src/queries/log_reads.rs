//! Leaves a trace of log reads on the node, because no owner signs them and a stolen controller can erase its own audit.

use std::collections::BTreeMap;
use std::time::Duration;

use lucia_daemon::failure::Failure;
use lucia_proto::node::logs::LogSource;
use tokio::time::Instant;

/// Following a log reads it every few seconds.
const INTERVAL: Duration = Duration::from_secs(600);
/// Bounds memory and the journal if a controller invents names.
const SOURCES_MAX: usize = 512;

/// The logs whose read was logged in the last ten minutes.
#[derive(Debug, Default)]
pub struct LogReads(BTreeMap<String, Instant>);

impl LogReads {
    /// Logs a read, unless one of this log was logged in the last ten minutes. Returns whether it did.
    ///
    /// # Errors
    /// If too many logs were read. The read must then be refused, or a flood of names would hide it.
    pub(super) fn record(&mut self, source: &LogSource, now: Instant) -> Result<bool, Failure> {
        self.0.retain(|_, at| now.duration_since(*at) < INTERVAL);
        let name = source.to_string();
        if self.0.contains_key(&name) {
            return Ok(false);
        }
        if self.0.len() >= SOURCES_MAX {
            return Err(Failure::new(format!("{SOURCES_MAX} different logs were read in 10 min; try again later")));
        }
        tracing::info!("the controller reads the log of {name}");
        self.0.insert(name, now);
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_read_of_each_log_in_ten_minutes_is_logged() {
        let (mut reads, start) = (LogReads::default(), Instant::now());
        let mut read = |name: &str, at: u64| reads.record(&name.parse().unwrap(), start + Duration::from_secs(at)).ok();
        for (name, at, is_logged) in [
            ("ssh.service", 0, true),
            ("container:ssh", 1, true),
            ("ssh.service", 599, false),
            ("ssh.service", 600, true),
        ] {
            assert_eq!(read(name, at), Some(is_logged), "{name} at {at}");
        }
        for number in 0..SOURCES_MAX {
            assert_eq!(read(&format!("n{number}.service"), 2000), Some(true));
        }
        assert_eq!([2001, 2600].map(|at| read("ssh.service", at)), [None, Some(true)]);
    }
}
