//! sssd's configuration (sssd.conf(5), sssd-ldap(5)). It is rendered from the answer, then parsed back and compared, so
//! that no value can inject a line.
//!
//! There is no `services =` line. Debian starts sssd's responders by their sockets, and with such a line the sockets fail
//! and leave the system degraded.

use lucia_proto::node::directory::DirectoryAccess;
use thiserror::Error;
use zeroize::Zeroizing;

/// The first line, by which the agent recognizes its own file.
pub const MARK: &str = "# Written by lucia-node-agent from the worker's answer; do not edit, it is written anew.";
/// The domain's name, which appears only in sssd's own files and logs.
const DOMAIN: &str = "domain/lucia";

/// Debian's system accounts. A directory account with one of these names shadows nothing, since `files` is consulted
/// first; this list keeps sssd from returning it at all.
const SYSTEM_ACCOUNTS: &str = "root,daemon,bin,sys,sync,games,man,lp,mail,news,uucp,proxy,www-data,backup,list,irc,_apt,\
     nobody,systemd-network,systemd-resolve,systemd-timesync,messagebus,sshd,sssd,lucia-recovery,lucia-controller,lucia-worker";
/// Debian's system groups that grant privileges: a directory group named `sudo` would pass any check by name.
const SYSTEM_GROUPS: &str = "root,daemon,bin,sys,adm,tty,disk,lp,mail,news,uucp,man,proxy,kmem,dialout,fax,voice,cdrom,\
     floppy,tape,sudo,wheel,admin,audio,dip,www-data,backup,operator,list,irc,src,shadow,utmp,video,sasl,plugdev,staff,\
     games,users,nogroup,systemd-journal,systemd-network,systemd-resolve,input,sgx,kvm,render,netdev,crontab,messagebus,\
     _ssh,ssh,docker,podman,lxd,incus,libvirt,libvirt-qemu,sssd,lucia-enrollment,lucia-controller,lucia-worker";

/// Sections in order, each with its settings in order.
type Sections = Vec<(String, Vec<(String, String)>)>;

/// The configuration cannot be rendered. The error never includes a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RenderError {
    /// The password is not in the form that the worker generates.
    #[error("the reader password is not 16 to 128 base64url characters")]
    Password,
    /// The root certificate's path would need quoting.
    #[error("for sssd, root-file in /etc/lucia/agent.toml may contain only letters, digits, . _ - and /")]
    RootFile,
    /// A value does not survive the round trip.
    #[error("sssd would misread the value of {0}")]
    Differs(&'static str),
}

/// Renders the whole file.
///
/// # Errors
/// [`RenderError`]; nothing may be written in that case.
pub fn render_config(
    access: &DirectoryAccess,
    password: &[u8],
    root_file: &str,
) -> Result<Zeroizing<String>, RenderError> {
    let password = std::str::from_utf8(password).map_err(|_| RenderError::Password)?;
    let base64url = |b: u8| b.is_ascii_alphanumeric() || b == b'-' || b == b'_';
    if !(16..=128).contains(&password.len()) || !password.bytes().all(base64url) {
        return Err(RenderError::Password);
    }
    let plain = |b: u8| b.is_ascii_alphanumeric() || b"._-/".contains(&b);
    if !root_file.starts_with('/') || !root_file.bytes().all(plain) {
        return Err(RenderError::RootFile);
    }
    let group_base = access.owner_group.as_str().split_once(',').map_or(access.base_dn.as_str(), |(_, base)| base);
    let domain = [
        ("id_provider", "ldap"),
        ("auth_provider", "ldap"),
        // No other directory user can log in, whatever keys or password they have.
        ("access_provider", "simple"),
        ("simple_allow_groups", access.owner_group.group_name()),
        ("chpass_provider", "none"),
        ("sudo_provider", "none"),
        ("autofs_provider", "none"),
        ("selinux_provider", "none"),
        ("subdomains_provider", "none"),
        ("hostid_provider", "none"),
        ("ldap_uri", access.uri.as_str()),
        ("ldap_search_base", access.base_dn.as_str()),
        // Only the group with this DN is the owners' group, not another with the same name elsewhere in the directory.
        ("ldap_group_search_base", group_base),
        ("ldap_default_bind_dn", access.bind_dn.as_str()),
        ("ldap_default_authtok_type", "password"),
        ("ldap_default_authtok", password),
        ("ldap_tls_reqcert", "demand"),
        ("ldap_tls_cacert", root_file),
        ("ldap_id_use_start_tls", "false"),
        ("ldap_referrals", "false"),
        ("ldap_schema", "rfc2307"),
        ("ldap_id_mapping", "false"),
        ("cache_credentials", "true"),
        ("enumerate", "false"),
        ("use_fully_qualified_names", "false"),
        ("case_sensitive", "true"),
        ("min_id", "1000"),
        ("entry_cache_timeout", "600"),
        ("fallback_homedir", "/home/%u"),
        ("default_shell", "/bin/bash"),
    ];
    render_sections(&[
        ("sssd", &[("domains", "lucia")]),
        ("nss", &[("filter_users", SYSTEM_ACCOUNTS), ("filter_groups", SYSTEM_GROUPS)]),
        (DOMAIN, &domain),
    ])
}

/// Renders these sections, provided that the text parses back to exactly the same sections.
fn render_sections(sections: &[(&'static str, &[(&'static str, &str)])]) -> Result<Zeroizing<String>, RenderError> {
    let mut text = Zeroizing::new(format!("{MARK}\n"));
    for (section, settings) in sections {
        text.push_str(&format!("\n[{section}]\n"));
        for (key, value) in *settings {
            text.push_str(&format!("{key} = {value}\n"));
        }
    }
    let read = parse_sections(&text).map_err(RenderError::Differs)?;
    for ((section, settings), (name, found)) in sections.iter().zip(&read) {
        if name != section || found.len() != settings.len() {
            return Err(RenderError::Differs("the sections"));
        }
        for ((key, value), (found_key, found)) in settings.iter().zip(found) {
            if key != found_key || value != found {
                return Err(RenderError::Differs(key));
            }
        }
    }
    if read.len() != sections.len() { Err(RenderError::Differs("the sections")) } else { Ok(text) }
}

/// Parses sssd's format, rejecting everything that the agent never writes: continuation lines, lines that only look
/// like comments, quotes, control characters and duplicate settings.
fn parse_sections(text: &str) -> Result<Sections, &'static str> {
    let mut sections: Sections = Vec::new();
    for line in text.split('\n') {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if line.chars().any(char::is_control) || line.starts_with([' ', ';']) || line.ends_with([' ', '\\']) {
            return Err("a line");
        }
        if let Some(rest) = line.strip_prefix('[') {
            let name = rest.strip_suffix(']').ok_or("a section")?;
            let plain = |b: u8| b.is_ascii_lowercase() || b == b'/';
            if name.is_empty() || !name.bytes().all(plain) || sections.iter().any(|(other, _)| other == name) {
                return Err("a section");
            }
            sections.push((name.to_owned(), Vec::new()));
            continue;
        }
        let (key, value) = line.split_once(" = ").ok_or("a setting")?;
        let (_, settings) = sections.last_mut().ok_or("a setting")?;
        let plain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_';
        let quiet = value.bytes().all(|b| b.is_ascii_graphic() || b == b' ') && !value.contains(['"', '\'', ';', '#']);
        if key.is_empty() || !key.bytes().all(plain) || settings.iter().any(|(other, _)| other == key) {
            return Err("a setting");
        }
        if value.is_empty() || value.starts_with(' ') || !quiet {
            return Err("a value");
        }
        settings.push((key.to_owned(), value.to_owned()));
    }
    Ok(sections)
}

/// Returns the configuration without the fleet's domain, or `None` if that was the only one.
#[must_use]
pub fn strip_managed_domain(text: &str) -> Option<String> {
    let header = format!("[{DOMAIN}]");
    if !text.lines().any(|line| line.trim() == header || line == MARK) {
        return Some(text.to_owned());
    }
    let (mut rest, mut in_ours, mut has_others) = (Vec::new(), false, false);
    for line in text.lines().filter(|line| *line != MARK) {
        if line.trim().starts_with('[') {
            in_ours = line.trim() == header;
            has_others |= !in_ours && line.trim().starts_with("[domain/");
        }
        match line.split_once('=') {
            _ if in_ours => {}
            Some((key, list)) if key.trim() == "domains" => {
                let others: Vec<_> = list.split(',').map(str::trim).filter(|name| *name != "lucia").collect();
                has_others |= !others.is_empty();
                rest.push(format!("domains = {}", others.join(", ")));
            }
            _ => rest.push(line.to_owned()),
        }
    }
    has_others.then(|| rest.join("\n") + "\n")
}

#[cfg(test)]
mod tests;
