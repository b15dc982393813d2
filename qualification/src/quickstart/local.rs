//! Types the README's quick start on bare Debian machines without DNS: a site's host, and two servers that it reaches with ssh.

use std::io;
use std::time::Duration;

use super::lab::Lab;
use super::lines::{CONFIRM_PROMPT, OWNER, PASSPHRASE, abridged, first_block};
use crate::demo::timeline::{Timeline, now};
use crate::node::Node;
use crate::packages::Suite;
use crate::terminal::Terminal;

/// The machines, on which alice and `admin` may use sudo.
#[derive(Debug)]
pub struct LocalStart {
    /// At 10.73.0.11.
    pub site: Node,
    /// `web-1` and `web-2`.
    pub servers: Vec<Node>,
}

impl LocalStart {
    /// Boots the machines. Nothing of Lucia is on them.
    pub fn boot(lab: &Lab, suite: Suite) -> io::Result<Self> {
        let site = lab.boot("site", 1, suite)?;
        prepare_workstation(&site)?;
        let mut fleet = Self { site, servers: Vec::new() };
        for number in 1..=2 {
            let server = fleet.boot_server(lab, &format!("web-{number}"), number + 2, suite)?;
            fleet.servers.push(server);
        }
        Ok(fleet)
    }

    /// Boots a server on which `ssh admin@NAME` works for alice.
    pub fn boot_server(&self, lab: &Lab, name: &str, number: u8, suite: Suite) -> io::Result<Node> {
        let server = lab.boot(name, number, suite)?;
        allow_ssh(&self.site, &server, name, number).map(|()| server)
    }

    /// Types the block, and returns how long it took. It fails if anything is asked but a new passphrase and one `yes`.
    pub fn type_readme(&self, screen: &Timeline) -> io::Result<Duration> {
        let (start, mut prompts) = (now(), Vec::new());
        for (who, line) in first_block("README.md")? {
            let mut terminal = Terminal::open(&self.site, OWNER, &format!("cd; {line}"))?.titled(&line);
            while let Some(shown) = terminal.read_until_any(&["or more): ", "Repeat it: ", CONFIRM_PROMPT])? {
                prompts.push(if shown.ends_with(CONFIRM_PROMPT) { "yes" } else { PASSPHRASE });
                prompts.last().map_or(Ok(()), |answer| terminal.answer(answer))?;
            }
            screen.print_entry(who, abridged(&terminal.finish()?));
        }
        if prompts == [PASSPHRASE, PASSPHRASE, "yes"] {
            Ok(start.elapsed())
        } else {
            Err(io::Error::other(format!("the quick start has asked {} questions", prompts.len())))
        }
    }
}

/// Gives a machine the user alice, with sudo and an ssh key, and takes away the name of the site.
pub fn prepare_workstation(machine: &Node) -> io::Result<()> {
    machine.shell(&format!(
        "set -e; sed -i /example.org/d /etc/hosts; useradd -m {OWNER}; echo '{OWNER} ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/{OWNER}
        runuser -u {OWNER} -- ssh-keygen -q -t ed25519 -N '' -f /home/{OWNER}/.ssh/id_ed25519"
    ))?;
    Ok(())
}

/// Lets alice log in from a prepared machine as `admin@NAME`, who may use sudo. `number` is that of the server in the lab.
pub fn allow_ssh(from: &Node, to: &Node, name: &str, number: u8) -> io::Result<()> {
    let key = from.shell(&format!("cat /home/{OWNER}/.ssh/id_ed25519.pub"))?;
    let host_key = to.shell(&format!(
        "set -e; sed -i /example.org/d /etc/hosts; useradd -m -p '*' admin; echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin
        runuser -u admin -- sh -c 'mkdir ~/.ssh; echo \"{}\" >~/.ssh/authorized_keys'; cat /etc/ssh/ssh_host_ed25519_key.pub",
        key.trim()
    ))?;
    let address = format!("10.73.0.{}", 10 + u16::from(number));
    from.shell(&format!(
        "runuser -u {OWNER} -- sh -c 'cd ~/.ssh; printf \"Host {name}\\n HostName {address}\\n\" >>config; echo \"{address} {}\" >>known_hosts'",
        host_key.trim()
    ))?;
    Ok(())
}
