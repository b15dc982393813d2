//! Types the first block of the guide that sets up a site without ssh, on bare Debian machines: a site's host, an owner's computer, and servers.
//!
//! Only `HEX` is filled in, and `sudo` is played by a root shell. The prompts that are answered: the owner's passphrase,
//! the owner's fingerprint, each server's fingerprint, and `yes` to sign.

mod lab;
mod lines;
pub mod local;

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

pub use self::lab::Lab;
pub(crate) use self::lines::abridged;
use self::lines::{CONFIRM_PROMPT, OWNER};
pub use self::lines::{PASSPHRASE, first_block};
use crate::demo::timeline::{Actor, Timeline, now};
use crate::node::Node;
use crate::packages::Suite;
use crate::terminal::Terminal;

/// The controller's URL in the guide.
pub const URL: &str = "https://controller.example.org:8443";
/// The guide whose first block is typed.
pub const GUIDE: &str = "docs/deployment.md";
/// Shell functions that make an apt repository on a node.
pub const SAMPLE_PACKAGES: &str = include_str!("../sample-packages.sh");
/// Shell functions that make releases and packages of the agent.
pub const SAMPLE_RELEASES: &str = include_str!("../sample-releases.sh");
const FINGERPRINT_PROMPT: &str = "'s own screen (Enter to skip): ";

/// The fleet that the guide's lines made.
#[derive(Debug)]
pub struct Quickstart {
    /// Runs the controller and the worker.
    pub site: Node,
    /// The owner's computer.
    pub laptop: Node,
    /// The servers, by name.
    pub servers: BTreeMap<String, Node>,
    /// As `setup` printed it.
    pub root_sha256: String,
    /// What it took.
    pub figures: QuickstartFigures,
}

/// What the guide's lines took.
#[derive(Debug, Default)]
pub struct QuickstartFigures {
    /// Shell lines, with a server's counted once.
    pub lines: usize,
    /// From the first line to the end of `setup`.
    pub setup: Duration,
    /// From the last signature to the end of the last `join`.
    pub admission: Duration,
    /// All lines.
    pub total: Duration,
}

impl Quickstart {
    /// Boots the machines and types the lines. Each command appears on `screen` once it has ended.
    pub fn run(lab: &Lab, suite: Suite, servers: u8, screen: Option<&Timeline>) -> io::Result<Self> {
        let mut fleet = Self::boot(lab, suite, servers)?;
        fleet.type_lines(first_block(GUIDE)?, screen).map(|()| fleet)
    }

    /// Boots the machines. Nothing of Lucia is on them, unless the lab has their disks from an earlier boot.
    pub fn boot(lab: &Lab, suite: Suite, servers: u8) -> io::Result<Self> {
        let server = |number: u8| {
            let name = format!("web-{number}");
            lab.boot(&name, number.saturating_add(2), suite).map(|node| (name, node))
        };
        let fleet = Self {
            site: lab.boot("site", 1, suite)?,
            laptop: lab.boot("laptop", 2, suite)?,
            servers: (1..=servers).map(server).collect::<io::Result<_>>()?,
            root_sha256: String::new(),
            figures: QuickstartFigures::default(),
        };
        fleet.laptop.shell(&format!("test -d /home/{OWNER} || useradd --create-home {OWNER}"))?;
        Ok(fleet)
    }

    /// Types each line on its machine, and answers the prompts.
    pub fn type_lines(&mut self, lines: Vec<(Actor, String)>, screen: Option<&Timeline>) -> io::Result<()> {
        let show = |who, terminal: Terminal| {
            terminal.finish().map(|text| screen.map_or((), |screen| screen.print_entry(who, abridged(&text))))
        };
        let out_of_order = || io::Error::other("the lines of the guide are out of order");
        let (start, mut login, mut approval) = (now(), None, None);
        for (who, line) in lines {
            self.figures.lines += 1;
            let line = line.replace("HEX", &self.root_sha256);
            let as_root = |node| Terminal::open(node, "root", line.trim_start_matches("sudo "));
            match who {
                Actor::Person if line.starts_with("sudo ") => show(who, as_root(&self.laptop)?)?,
                Actor::Person if line.contains(" login ") => {
                    let mut terminal = self.as_owner(&line)?;
                    terminal.read_until("Repeat it: ")?;
                    terminal.answer(PASSPHRASE)?;
                    login = Some((terminal.read_fingerprint("fingerprint ")?, terminal));
                }
                Actor::Person if line.contains(" machines approve") => approval = Some((self.as_owner(&line)?, line)),
                Actor::Person => show(who, self.as_owner(&line)?)?,
                Actor::Node if line.contains(" join ") => {
                    let (mut joins, mut screens) = (Vec::new(), BTreeMap::new());
                    for (name, server) in &self.servers {
                        let mut join = as_root(server)?;
                        screens.insert(name.clone(), join.read_fingerprint("Fingerprint:")?);
                        joins.push(join);
                    }
                    let (mut terminal, approve) = approval.take().ok_or_else(out_of_order)?;
                    let mut signed = start;
                    // It asks only about the servers that have arrived, so a slow one needs the command again.
                    for _ in 0..screens.len() {
                        signed = answer_approval_prompts(&mut terminal, &screens)?;
                        let text = terminal.finish()?;
                        screen.inspect(|screen| screen.print_entry(Actor::Person, abridged(&text)));
                        screens.retain(|name, _| !text.contains(&format!("{name}{FINGERPRINT_PROMPT}")));
                        if screens.is_empty() {
                            break;
                        }
                        terminal = self.as_owner(&approve)?;
                    }
                    joins.into_iter().try_for_each(|join| show(who, join))?;
                    self.figures.admission = signed.elapsed();
                }
                Actor::Node => self.servers.values().try_for_each(|server| show(who, as_root(server)?))?,
                _ if line.contains(" setup ") => {
                    let mut terminal = as_root(&self.site)?;
                    self.root_sha256 = terminal.read_fingerprint("--root-sha256 ")?;
                    show(who, terminal)?;
                    self.figures.setup = start.elapsed();
                }
                _ if line.contains(" approve") => {
                    let (fingerprint, waiting) = login.take().ok_or_else(out_of_order)?;
                    let mut terminal = as_root(&self.site)?;
                    answer_approval_prompts(&mut terminal, &[(OWNER.to_owned(), fingerprint)].into())?;
                    show(Actor::Person, waiting)?;
                    show(who, terminal)?;
                }
                _ => show(who, as_root(&self.site)?)?,
            }
        }
        self.figures.total = start.elapsed();
        Ok(())
    }

    /// Types a `luciactl` line that signs an order, and `yes`.
    pub fn sign(&self, line: &str) -> io::Result<Terminal> {
        let mut terminal = self.as_owner(line)?;
        terminal.read_until(CONFIRM_PROMPT)?;
        terminal.answer("yes").map(|()| terminal)
    }

    /// Types a `luciactl` line on the owner's computer, and her passphrase if it asks.
    pub fn as_owner(&self, line: &str) -> io::Result<Terminal> {
        Terminal::open_with_passphrase(&self.laptop, OWNER, line, Some(PASSPHRASE))
    }
}

/// Answers a command that asks for fingerprints, from `screens` by name, until it ends. Returns when it last answered.
pub fn answer_approval_prompts(terminal: &mut Terminal, screens: &BTreeMap<String, String>) -> io::Result<Instant> {
    let mut answered = now();
    while let Some(shown) = terminal.read_until_any(&[FINGERPRINT_PROMPT, CONFIRM_PROMPT])? {
        terminal.answer(match shown.strip_suffix(FINGERPRINT_PROMPT).and_then(|text| text.rsplit(' ').next()) {
            Some(name) => screens.get(name).map_or("", String::as_str),
            None => "yes",
        })?;
        answered = now();
    }
    Ok(answered)
}
