//! Backups and restores of a site, by typing the commands of `docs/backup.md`.

use std::io;

use crate::guide::block_text;
use crate::node::Node;
use crate::quickstart::Quickstart;
use crate::terminal::Terminal;

/// Where the last of these backups is saved, beside `recovery.key`.
pub const SAVED_BACKUP: &str = "/root/backup.tar.age";
const REVIEW_PROMPT: &str = "review> ";

/// Types a block that runs `backup setup`, saves its key and its first backup, and returns its screen.
pub fn set_up_backups(site: &Node, block: &str) -> io::Result<String> {
    // An overlay stands in for a share, since a tmpfs counts as part of the host.
    site.shell(
        "mkdir -p /mnt/backup /mnt/share; mountpoint -q /mnt/backup || { mount -t tmpfs -o mode=755 share /mnt/share; \
         cd /mnt/share; mkdir lower upper work; mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work share /mnt/backup; }",
    )?;
    let mut terminal = Terminal::open(site, "root", block_text(block)?.trim())?;
    let shown = terminal.read_until("where you saved it: ")?;
    let key =
        shown.split_whitespace().find(|word| word.starts_with("AGE-SECRET-KEY-")).ok_or(io::ErrorKind::NotFound)?;
    terminal.answer(key)?;
    let screen = terminal.finish()?;
    site.shell(&format!("umask 077; echo {key} >/root/recovery.key"))?;
    save_newest_backup(site).map(|()| screen)
}

/// Copies the newest backup to [`SAVED_BACKUP`].
pub fn save_newest_backup(site: &Node) -> io::Result<()> {
    site.shell(&format!(
        "flock /var/lib/lucia/worker-backup/.lock sh -c 'cp $(ls /mnt/backup/lucia/* | tail -n 1) {SAVED_BACKUP}'"
    ))
    .map(drop)
}

/// Returns a block, with the saved backup and its key in place of the placeholders.
pub fn fill_in_block(fleet: &Quickstart, block: &str) -> io::Result<String> {
    let text = block_text(block)?.replace(" FILE ", &format!(" {SAVED_BACKUP} ")).replace("HEX", &fleet.root_sha256);
    Ok(text.trim().replace("recovery.key", "/root/recovery.key"))
}

/// Runs commands that end with a review, and waits for its first prompt.
pub fn start_review(site: &Node, commands: &str) -> io::Result<Terminal> {
    let mut terminal = Terminal::open(site, "root", &commands.replace('\n', " &&\n"))?;
    terminal.read_until(REVIEW_PROMPT).map(|_| terminal)
}

/// Types these lines into a review, and `yes`. Returns the whole screen.
pub fn finish_review(mut terminal: Terminal, lines: &[&str]) -> io::Result<String> {
    for line in lines {
        terminal.answer(line)?;
        terminal.read_until(REVIEW_PROMPT)?;
    }
    terminal.answer("yes")?;
    terminal.finish()
}

/// Has these servers call now, instead of after their backoff, and waits until they are online.
pub fn reconnect(fleet: &Quickstart, servers: &[&str]) -> io::Result<()> {
    for (name, server) in fleet.servers.iter().filter(|(name, _)| servers.contains(&name.as_str())) {
        server.shell("systemctl reset-failed; systemctl restart lucia-node-agent")?;
        let is_online = "timeout 90 sh -c 'until lucia-node-agent why; do sleep 0.3; done'";
        server.shell(is_online).map_err(|error| io::Error::other(format!("{name}: {error}")))?;
    }
    Ok(())
}
