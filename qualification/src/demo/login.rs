//! A directory user logs in to the node's real sshd. She gets in as a directory owner with the key delivered in a
//! heartbeat reply, and is refused once the key is removed.

use std::fs;
use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use lucia_people::api::host_api::NodeView;
use lucia_proto::node::heartbeat::DirectoryState;

use super::daemon::run_command;
use super::demo_dir::{DemoDir, HOSTNAME, OWNER, quoted_path};
use super::directory::Directory;
use super::machine::{HEARTBEATS, ManagedNode, run_on, wait_for_heartbeat};
use super::page::Page;
use super::site::Site;
use super::timeline::{Actor, Timeline};
use super::{DemoError, RunningDemo};
use crate::node::Node;
use crate::program::Program;

/// Keys arrive in heartbeat replies, every 30 s. The rest is slack for a busy machine.
const DELIVERY_WAIT: Duration = Duration::from_secs(60);
/// The SSH client's files: a key pair and the node's host key.
const CLIENT: &str = "client";
/// Where the agent puts alice's keys.
const KEYS: &str = "/etc/ssh/lucia-authorized-keys/alice";
/// The scene fails several logins within seconds, after which OpenSSH 9.8 and later would block the client's address.
const NO_PENALTIES: &str = "! sshd -T | grep -q ^persourcepenalties || \
    { echo 'PerSourcePenalties no' >/etc/ssh/sshd_config.d/demo.conf && systemctl reload ssh; }";
/// A local account on the node, unrelated to the directory.
const LOCAL: &str = "localadmin";

/// Runs the scenario, from the latest heartbeat to the third. If there is a page, the key is ordered there.
pub(super) fn run_scenario(demo: &mut RunningDemo, page: Option<&Page>, screen: &Timeline) -> Result<(), DemoError> {
    let RunningDemo { node: managed, site, .. } = demo;
    wait_for_directory(site, managed, screen)?;
    run_on(&managed.node, &["sh", "-c", NO_PENALTIES])?;
    let client = site.place.path(CLIENT);
    let made = set_up_ssh_client(site, managed);
    made.map_err(|err| DemoError::Io { path: client.clone(), err })??;

    let public = client.join("id_ed25519.pub").to_string_lossy().into_owned();
    check_unsigned_key_refused(site, &public, screen)?;
    check_login_refused(site, "alice", "a key without a signed order")?;
    screen.print_entry(Actor::Person, "ssh alice@demo-1\nPermission denied: the node does not have the key yet");
    if let Some(page) = page {
        page.give_key(site, &managed.node_id, Path::new(&public), screen)?;
    } else {
        site.ctl_as_owner(&["keys", "add", OWNER, &public, "--name", "demo", "--all", "--yes"])?;
        screen.print_entry(
            Actor::Person,
            &format!("luciactl keys add alice {CLIENT}/id_ed25519.pub --name demo --all, signed"),
        );
    }
    wait_for_keys_file(site, managed, "the key on the node", |exists| exists)?;
    screen.print_entry(Actor::Node, &format!("the key arrived with a heartbeat: {KEYS}"));
    let id = run_over_ssh(site, "alice", "id")?;
    if !id.contains("(lucia-owners)") {
        return Err(DemoError::NotShown { what: "lucia-owners", output: id });
    }
    screen.print_entry(Actor::Person, &format!("ssh alice@demo-1 id\n{id}"));
    check_non_owner_refused(site, &managed.node, screen)?;
    check_local_login(site, &managed.node, screen)?;
    check_password_not_on_controller(site, &managed.node, screen)?;

    if let Some(page) = page {
        // The node reports the result with its next heartbeat. Replacing the order before then would hide it.
        page.wait_until_done("key-given", screen)?;
    }
    let key = run_command(Program::SshKeygen.command().args(["-l", "-f", &public]))?;
    let key = key.split_whitespace().nth(1).unwrap_or_default();
    site.ctl_as_owner(&["keys", "remove", OWNER, key, "--all", "--yes"])?;
    screen.print_entry(Actor::Person, &format!("luciactl keys remove alice {key} --all, signed"));
    wait_for_keys_file(site, managed, "the key's removal on the node", |exists| !exists)?;
    check_login_refused(site, "alice", "the key that was removed")?;
    screen.print_entry(Actor::Person, "ssh alice@demo-1\nPermission denied: the key is revoked");
    let state = run_on(&managed.node, &["systemctl", "is-system-running"])?;
    screen.print_entry(Actor::Node, &format!("systemctl is-system-running\n{state}"));
    while managed.heartbeats < HEARTBEATS {
        managed.heartbeats += 1;
        wait_for_heartbeat(site, &managed.node_id, managed.heartbeats)?;
    }
    screen.print_entry(Actor::Node, &format!("heartbeat {HEARTBEATS}"));
    Ok(())
}

/// Waits until the node reports to the controller that it resolves directory users.
fn wait_for_directory(site: &mut Site, managed: &ManagedNode, screen: &Timeline) -> Result<(), DemoError> {
    let id = managed.node_id.clone();
    site.wait("a heartbeat that reports directory Ready", DELIVERY_WAIT, |site| {
        let view: NodeView = site.ctl_json(&["nodes", "show", id.as_str()]).ok()?;
        view.directory.filter(|report| report.state == DirectoryState::Ready).map(drop)
    })?;
    let group = run_on(&managed.node, &["getent", "-s", "sss", "group", "lucia-owners"])?;
    screen.print_entry(Actor::Node, &format!("directory Ready: getent -s sss group lucia-owners\n{group}"));
    Ok(())
}

/// Checks that ordering an SSH key requires an owner's key, even on the controller's host.
fn check_unsigned_key_refused(site: &mut Site, public: &str, screen: &Timeline) -> Result<(), DemoError> {
    match site.ctl(&["keys", "add", OWNER, public, "--name", "unsigned"]) {
        Ok(output) => Err(DemoError::NotShown { what: "the refusal of an unsigned key", output }),
        Err(DemoError::CommandFailed { output, .. }) => {
            screen.print_entry(
                Actor::Operator,
                &format!("luciactl keys add alice, over the controller's socket\nrefused, as it must be, because only an owner can add a key:\n{output}"),
            );
            Ok(())
        }
        Err(err) => Err(err),
    }
}

/// Sets up a key pair, the host key from the node's console, and `DIR/ssh USER [COMMAND]`.
fn set_up_ssh_client(site: &Site, managed: &ManagedNode) -> io::Result<Result<(), DemoError>> {
    let dir = site.place.path(CLIENT);
    fs::create_dir(&dir)?;
    let key = dir.join("id_ed25519");
    let made =
        Program::SshKeygen.command().args(["-q", "-t", "ed25519", "-N", "", "-C", "alice", "-f"]).arg(&key).output()?;
    if !made.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&made.stderr).into_owned()));
    }
    let host = match run_on(&managed.node, &["cat", "/etc/ssh/ssh_host_ed25519_key.pub"]) {
        Ok(host) => host,
        Err(err) => return Ok(Err(err)),
    };
    fs::write(dir.join("known_hosts"), format!("{HOSTNAME} {host}"))?;
    let options = [
        ("BatchMode", "yes"),
        ("IdentitiesOnly", "yes"),
        ("IdentityAgent", "none"),
        ("StrictHostKeyChecking", "yes"),
        ("HostKeyAlias", HOSTNAME),
    ];
    let options: Vec<String> = options.iter().map(|(name, value)| format!("-o {name}={value}")).collect();
    let address: Ipv4Addr = site.network.plug(1).address;
    let line = format!(
        "nsenter --net=/proc/{}/ns/net ssh -F /dev/null -i {} -o UserKnownHostsFile={} {} {address} -l \"$@\"",
        site.network.netns_pid(),
        quoted_path(&key),
        quoted_path(&dir.join("known_hosts")),
        options.join(" "),
    );
    site.place.write_command("ssh", site.network.netns_pid(), &line)?;
    Ok(Ok(()))
}

/// Runs a command on the node over SSH and returns its output.
fn run_over_ssh(site: &Site, user: &str, command: &str) -> Result<String, DemoError> {
    run_command(Program::Built(site.place.path("ssh")).command().args([user, command]))
}

/// Checks that sshd rejects the key for this user.
fn check_login_refused(site: &Site, user: &str, why: &'static str) -> Result<(), DemoError> {
    match run_over_ssh(site, user, "id") {
        Err(DemoError::CommandFailed { output, .. })
            if output.contains("Permission denied") || output.contains("closed by") =>
        {
            Ok(())
        }
        Err(err) => Err(err),
        Ok(output) => Err(DemoError::NotShown { what: why, output: format!("{user} was able to log in: {output}") }),
    }
}

/// Waits for a heartbeat reply that adds or removes alice's keys.
fn wait_for_keys_file(
    site: &mut Site,
    managed: &ManagedNode,
    what: &'static str,
    wanted: fn(bool) -> bool,
) -> Result<(), DemoError> {
    let file = managed.node.root().join(KEYS.trim_start_matches('/'));
    site.wait(what, DELIVERY_WAIT, |_| wanted(file.exists()).then_some(()))
}

/// Tries the same key for a directory user who is not in the group.
fn check_non_owner_refused(site: &Site, node: &Node, screen: &Timeline) -> Result<(), DemoError> {
    // The agent would remove a file that no owner ordered.
    let signal = |name| run_on(node, &["systemctl", "kill", "--signal", name, "lucia-node-agent"]);
    signal("STOP")?;
    run_on(node, &["cp", KEYS, "/etc/ssh/lucia-authorized-keys/bob"])?;
    let outcome = check_login_refused(site, "bob", "an account outside lucia-owners");
    run_on(node, &["rm", "/etc/ssh/lucia-authorized-keys/bob"])?;
    signal("CONT")?;
    outcome?;
    screen.print_entry(
        Actor::Person,
        "ssh bob@demo-1, with the same key\nrefused: bob is in the directory, but not in lucia-owners",
    );
    Ok(())
}

/// Checks that a local user can log in with a key in their home directory, even while the directory is down.
fn check_local_login(site: &mut Site, node: &Node, screen: &Timeline) -> Result<(), DemoError> {
    let public = fs::read_to_string(site.place.path(CLIENT).join("id_ed25519.pub"));
    let public = public.map_err(|err| DemoError::Io { path: site.place.path(CLIENT), err })?;
    run_on(node, &["useradd", "--create-home", LOCAL])?;
    let home = format!("/home/{LOCAL}/.ssh");
    let lay = format!("umask 77 && mkdir {home} && echo \"$1\" >{home}/authorized_keys && chown -R {LOCAL}: {home}");
    run_on(node, &["sh", "-c", &lay, "sh", public.trim()])?;
    site.directory = None;
    screen.print_entry(Actor::Directory, "slapd is stopped");
    let id = run_over_ssh(site, LOCAL, "id")?;
    screen.print_entry(Actor::Person, &format!("ssh {LOCAL}@demo-1 id, a local account\n{id}"));
    site.directory = Some(Directory::restart(&site.place, site.network.netns_pid())?);
    screen.print_entry(Actor::Directory, "slapd is running again");
    Ok(())
}

/// Checks that the reader's password is on the node, and nowhere that the controller could read.
fn check_password_not_on_controller(site: &Site, node: &Node, screen: &Timeline) -> Result<(), DemoError> {
    let line = run_on(node, &["grep", "-rhs", "^ldap_default_authtok *=", "/etc/sssd"])?;
    let password = line.split('=').nth(1).unwrap_or_default().trim();
    let state = site.place.path("state/controller");
    if password.len() < 32 {
        return Err(DemoError::NotShown { what: "the reader's password", output: line.len().to_string() });
    }
    let found =
        find_file_containing(&state, password.as_bytes()).map_err(|err| DemoError::Io { path: state.clone(), err })?;
    if let Some(path) = found {
        let output = path.display().to_string();
        return Err(DemoError::NotShown { what: "a controller without the reader's password", output });
    }
    screen.print_entry(
        Actor::Operator,
        "grep -r for the node's directory password in the controller's directory: nothing",
    );
    Ok(())
}

/// Returns the first file below `dir` that contains these bytes.
fn find_file_containing(dir: &Path, bytes: &[u8]) -> io::Result<Option<std::path::PathBuf>> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let (path, kind) = (entry.path(), entry.file_type()?);
        let found = if kind.is_dir() {
            find_file_containing(&path, bytes)?
        } else if kind.is_file() && fs::read(&path)?.windows(bytes.len()).any(|part| part == bytes) {
            Some(path)
        } else {
            None
        };
        if found.is_some() {
            return Ok(found);
        }
    }
    Ok(None)
}

/// Returns suggestions to try while the demo stays up.
pub(super) fn suggestions(place: &DemoDir) -> String {
    let dir = super::demo_dir::shell_word(&place.dir);
    format!(
        "\x20 {dir}/alice keys add alice {dir}/{CLIENT}/id_ed25519.pub --name again --all\n\x20 {dir}/alice orders              \
         alice's orders and their results\n\x20 {dir}/ssh alice                works once that order is signed\n\x20 \
         {dir}/ssh {LOCAL}           works without the directory; try it after kill $(cat \
         {dir}/state/directory/slapd.pid)\n\x20 {dir}/slapd                    restart the directory in the \
         background\n"
    )
}
