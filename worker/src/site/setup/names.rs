//! The site's names: which `setup` proposes, and how `--name` changes them.

use std::io::IsTerminal as _;
use std::net::IpAddr;
use std::path::Path;

use lucia_daemon::clock::now;
use lucia_daemon::exit::Exit;
use lucia_proto::base::names::Hostname;
use lucia_proto::node::registration::FLEET_SERVER_NAME;
use lucia_proto::pki::endpoint_names::EndpointName;
use toml::de::DeTable;

use crate::command::console::{print, prompt_line_or_end};
use crate::command::state::open_ledger;
use crate::command::user::as_state_dir_owner;
use crate::config::Config;
use crate::names::colliding_hostname;

/// The controller's names before and after this run.
pub(super) struct NameChange {
    pub(super) old: Vec<String>,
    pub(super) new: Vec<String>,
}

impl NameChange {
    /// Replaces the first name of its kind, or else the first. Once owners or nodes depend on that one, adds `name` instead.
    pub(super) fn new(old: &[String], name: &EndpointName, is_in_use: bool) -> Self {
        let (mut new, is_address) = (old.to_vec(), matches!(name, EndpointName::Ip(_)));
        let own = new.iter_mut().filter(|text| *text != FLEET_SERVER_NAME);
        match own.min_by_key(|text| text.parse::<IpAddr>().is_ok() != is_address) {
            Some(main) if !is_in_use => *main = name.to_string(),
            _ => new.push(name.to_string()),
        }
        Self { old: old.to_vec(), new }
    }
}

/// Returns this host's address and hostname. The address is the main name, since it needs no DNS.
pub(super) fn propose_names(is_local: bool) -> Result<Vec<String>, Exit> {
    let found = nix::ifaddrs::getifaddrs()?.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
        Some((interface.interface_name, v4.or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))?))
    });
    let address = choose_address(found, &std::fs::read_to_string("/proc/net/route").unwrap_or_default());
    let address = address.ok_or_else(|| Exit::usage("this host has no network address yet. Give one with --name"))?;
    let hostname = nix::unistd::gethostname()?.to_string_lossy().to_lowercase();
    let is_usable = hostname.parse::<EndpointName>().is_ok() && !hostname.starts_with("localhost");
    let names = Vec::from_iter([address.to_string()].into_iter().chain(is_usable.then_some(hostname)));
    let proposal = format!("Owners and servers will reach this host as {}.", names.join(" or "));
    if is_local {
        print(&format!("{proposal} To add a name later, run setup with --name.\n"));
        return Ok(names);
    }
    let answer = match std::io::stdin().is_terminal() {
        true => prompt_line_or_end(&format!("{proposal} Is that right? [Y/n] "))?,
        false => None,
    };
    match answer.map(|answer| answer.to_lowercase()).as_deref() {
        Some("" | "y" | "yes") => Ok(names),
        _ => Err(Exit::usage(format!(
            "give the name or address at which others reach this host, such as --name {address}"
        ))),
    }
}

/// Prefers the interface of the default route to those of Docker or a VPN, and then IPv4. `routes` is `/proc/net/route`.
fn choose_address(addresses: impl Iterator<Item = (String, IpAddr)>, routes: &str) -> Option<IpAddr> {
    let default_interface = routes.lines().find_map(|line| match Vec::from_iter(line.split_whitespace())[..] {
        [interface, "00000000", _, _, _, _, _, "00000000", ..] => Some(interface),
        _ => None,
    });
    let is_reachable = |(_, address): &(String, IpAddr)| match address {
        IpAddr::V4(v4) => !v4.is_loopback() && !v4.is_link_local(),
        IpAddr::V6(v6) => !v6.is_loopback() && !v6.is_unicast_link_local(),
    };
    let rank = |(name, address): &(String, IpAddr)| (Some(name.as_str()) != default_interface, address.is_ipv6());
    addresses.filter(is_reachable).min_by_key(rank).map(|(_, address)| address)
}

/// No node gets a certificate for the first label of a site's name, since it could then pose as the site.
pub(super) fn refuse_name_of_node(settings_path: &Path, name: &EndpointName) -> Result<(), Exit> {
    let Some(label) = colliding_hostname(name).and_then(|label| label.parse::<Hostname>().ok()) else { return Ok(()) };
    let config = Config::load(settings_path).map_err(Exit::config)?;
    let is_used = as_state_dir_owner(&config, || {
        let (_, ledger) = open_ledger(&config)?;
        let records = ledger.records();
        let is_member = records.node_with_name(&label).is_some_and(|node| node.removal.is_none());
        Ok(is_member || records.node_with_former_name(&label, now()).is_some())
    })?;
    if is_used {
        return Err(Exit::failed(format!(
            "a node has a certificate for the name {label}, which a site named {name} needs for itself. Choose a name \
             that begins otherwise, such as lucia.{name}"
        )));
    }
    Ok(())
}

/// Sets a top-level number, name or list of names in a settings file, and leaves the rest of its text as it is.
pub(in crate::site) fn set_value(settings: &str, key: &str, value: impl std::fmt::Debug) -> String {
    let table = DeTable::parse(settings).ok();
    let entry = table.iter().flat_map(|table| table.get_ref()).find(|(name, _)| name.get_ref() == key);
    let Some((_, old)) = entry else { return format!("{key} = {value:?}\n{settings}") };
    let mut edited = settings.to_owned();
    edited.replace_range(old.span(), &format!("{value:?}"));
    edited
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_replaces_its_kind_until_the_site_is_used() {
        for (old, name, is_in_use, new) in [
            ("10.0.0.1 host", "a.test", false, "10.0.0.1 a.test"),
            ("10.0.0.1 host", "10.0.0.2", false, "10.0.0.2 host"),
            ("typo.test", "10.0.0.2", false, "10.0.0.2"),
            ("10.0.0.1 controller.fleet.janus", "a.test", false, "a.test controller.fleet.janus"),
            ("10.0.0.1 host", "a.test", true, "10.0.0.1 host a.test"),
        ] {
            let old = Vec::from_iter(old.split(' ').map(str::to_owned));
            assert_eq!(NameChange::new(&old, &name.parse().unwrap(), is_in_use).new.join(" "), new);
        }
    }

    #[test]
    fn proposed_address_is_that_of_the_default_route() {
        let choose = |all: &[(&str, &str)], routes| {
            let all = all.iter().map(|(name, address)| ((*name).to_owned(), address.parse().unwrap()));
            choose_address(all, routes).map(|address| address.to_string())
        };
        let routes = "Iface Destination Gateway Flags RefCnt Use Metric Mask\n\
                      tun0 00000000 0100080A 0003 0 0 0 00000080 0\nvmbr0 00000000 0102A8C0 0003 0 0 0 00000000 0";
        let all = [("lo", "127.0.0.1"), ("tun0", "10.8.0.2"), ("vmbr0", "fd00::5"), ("vmbr0", "192.168.2.5")];
        assert_eq!(choose(&all, routes).as_deref(), Some("192.168.2.5"));
        assert_eq!(choose(&[("lo", "::1"), ("eth0", "fe80::1"), ("eth0", "fd00::5")], "").as_deref(), Some("fd00::5"));
        assert_eq!(choose(&[("lo", "127.0.0.1"), ("eth0", "169.254.1.1")], ""), None);
    }

    #[test]
    fn only_the_list_changes() {
        for (before, after) in [
            ("# names = []\nnames = [\n 'a', # old\n] # mine\n[t]\n", "# names = []\nnames = [\"b\"] # mine\n[t]\n"),
            ("[t]\nnames = ['a']\n", "names = [\"b\"]\n[t]\nnames = ['a']\n"),
        ] {
            assert_eq!(set_value(before, "names", ["b"]), after);
        }
    }
}
