//! The servers that `nodes add` was given, as arguments or in a file.

use std::collections::BTreeSet;
use std::path::Path;
use std::str::FromStr;

use lucia_daemon::text_file;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::escape;

use crate::input::{InputError, invalid_file_error, read_file_or_stdin};
use crate::ssh::Destination;

const FILE_MAX: usize = 1024 * 1024;

/// `[NAME=]DESTINATION`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Host {
    pub(super) to: Destination,
    /// The node's name, if it is not to be the hostname.
    pub(super) name: Option<Hostname>,
}

impl FromStr for Host {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, to) = text.split_once('=').map_or((None, text), |(name, to)| (Some(name), to));
        let name = name.map(str::parse).transpose().map_err(|why| format!("before the =, expected {why}"))?;
        Ok(Self { to: to.parse()?, name })
    }
}

/// Returns the hosts in their order, each once.
pub(super) fn collect_hosts(mut hosts: Vec<Host>, file: Option<&Path>) -> Result<Vec<Host>, InputError> {
    if let Some(file) = file {
        let text = read_file_or_stdin(file, FILE_MAX, "the hosts")?;
        hosts.extend(parse_list(&text).map_err(|why| invalid_file_error(file, why))?);
    }
    let mut seen = BTreeSet::new();
    hosts.retain(|host| seen.insert(host.clone()));
    Ok(hosts)
}

fn parse_list(text: &str) -> Result<Vec<Host>, String> {
    if text.len() > FILE_MAX {
        return Err("it is larger than 1 MiB; give a file with one host on each line".to_owned());
    }
    let entries = text.lines().map(|line| text_file::trim(line.split('#').next().unwrap_or_default())).zip(1..);
    let parse = |(entry, number): (&str, usize)| {
        entry.parse().map_err(|why| format!("line {number}, \"{:.80}\": {why}", escape(entry)))
    };
    let hosts = entries.filter(|(entry, _)| !entry.is_empty()).map(parse).collect::<Result<Vec<_>, _>>()?;
    if hosts.is_empty() { Err("it lists no host; write one on each line".to_owned()) } else { Ok(hosts) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_has_one_host_on_each_line() {
        let hosts = parse_list("# web\r\n admin@web-1\t\r\n\r\ndb=ssh://root@10.0.0.5:2222 # old\r\n").unwrap();
        let shown = hosts.iter().map(|host| (host.to.to_string(), host.name.as_ref().map(Hostname::as_str)));
        assert!(shown.eq([("admin@web-1".into(), None), ("ssh://root@10.0.0.5:2222".into(), Some("db"))]));
        for (text, part) in
            [("a\n\nb c", "line 3"), ("Web=a", "line 1"), ("-oProxyCommand=x", "line 1"), ("#", "no host")]
        {
            assert!(parse_list(text).unwrap_err().contains(part), "{text}");
        }
    }
}
