//! The default file and the refusals of settings.

use super::*;

/// The settings file as shipped.
const DEFAULT: &str = include_str!("../../controller.toml");

#[test]
fn shipped_file_documents_the_real_defaults() {
    let as_shipped = Config::parse(DEFAULT).unwrap();
    assert_eq!(as_shipped, Config::parse("names = [\"controller.lucia.home.arpa\"]").unwrap());
    // Uncommenting any setting changes nothing, so the file documents the real defaults.
    let uncommented: String = DEFAULT
        .lines()
        .map(|line| line.strip_prefix('#').filter(|rest| !rest.starts_with(' ') && !rest.is_empty()).unwrap_or(line))
        .flat_map(|line| [line, "\n"])
        .collect();
    assert_eq!(Config::parse(&uncommented).unwrap(), as_shipped);
    for setting in [
        "listen",
        "names",
        "page-origin",
        "state-dir",
        "root-file",
        "socket",
        "group",
        "worker-user",
        "source-binding",
        "trusted-proxies",
        "proxy-protocol",
        "allowed-networks",
        "devices",
        "tasks",
        "max",
        "per-source",
        "reserved",
        "format",
        "level",
    ] {
        let line = format!("\n{setting} = ");
        // One for the endpoint and one for metrics.
        let times = if setting == "listen" { 2 } else { 1 };
        assert_eq!(uncommented.matches(&line).count(), times, "{setting} must be in controller.toml");
    }
}

#[test]
fn invalid_setting_is_named_in_the_error() {
    for (text, word) in [
        ("", "names"),
        ("names = []", "names"),
        ("names = [\"Upper\"]", "names"),
        ("names = [\"a\"]\nnmaes = 1", "nmaes"),
        ("names = [\"a\"]\nlisten = \"8443\"", "listen"),
        ("names = [\"a\"]\npage-origin = \"http://a\"", "page-origin"),
        ("names = [\"a\"]\npage-origin = \"https://192.0.2.1/\"", "page-origin"),
        ("names = [\"a\"]\nstate-dir = \"x\"", "state-dir"),
        ("names = [\"a\"]\nsource-binding = \"loose\"", "loose"),
        ("names = [\"a\"]\nallowed-networks = [\"10.0.0.1/8\"]", "allowed-networks"),
        ("names = [\"a\"]\ntrusted-proxies = [\"x\"]", "trusted-proxies"),
        ("names = [\"a\"]\nproxy-protocol = true", "trusted-proxies"),
        ("names = [\"a\"]\n[limits]\ndevices = 0", "limits.devices"),
        ("names = [\"a\"]\n[limits]\ndevices = 9\ntasks = 8", "limits.tasks"),
        ("names = [\"a\"]\n[limits]\ndevices = 20481\ntasks = 24576", "limits.devices"),
        ("names = [\"a\"]\n[limits]\ndevices = 20480\ntasks = 24577", "limits.tasks"),
        ("names = [\"a\"]\n[limits]\nnodes = 9", "nodes"),
        ("names = [\"a\"]\n[connections]\nmax = 5\nper-source = 6", "connections"),
        ("names = [\"a\"]\n[thresholds]\ndisk-percent = 101", "thresholds.disk-percent"),
        ("names = [\"a\"]\n[thresholds]\ncpu-percent = \"90/2d\"", "thresholds.cpu-percent"),
        ("names = [\"a\"]\n[thresholds]\nload = 1.5", "thresholds.load"),
        ("names = [\"a\"]\n[log]\nlevel = \"trace\"", "trace"),
    ] {
        let error = Config::parse(text).unwrap_err();
        let source = error.source().map(ToString::to_string).unwrap_or_default();
        assert!(format!("{error} {source}").contains(word), "{text:?}: {error} {source}");
    }
}

#[test]
fn empty_group_and_worker_user_mean_none() {
    let config = Config::parse("names = [\"a\"]\ngroup = \"\"\nworker-user = \"\"").unwrap();
    assert_eq!((config.group, config.worker_user), (None, None));
}

#[test]
fn metrics_are_loopback_only_and_off_by_default() {
    let parse = |listen: &str| Config::parse(&format!("names = [\"a\"]\n[metrics]\nlisten = \"{listen}\""));
    assert_eq!(Config::parse("names = [\"a\"]").unwrap().metrics, None);
    assert_eq!(parse("").unwrap().metrics, None);
    for text in ["127.0.0.1:9464", "127.9.9.9:1", "[::1]:9464"] {
        assert_eq!(parse(text).unwrap().metrics, Some(text.parse().unwrap()));
    }
    for text in ["0.0.0.0:9464", "[::]:9464", "192.0.2.1:9464", "[::ffff:10.0.0.1]:1", "localhost:9464", "9464", "x"] {
        assert!(parse(text).unwrap_err().to_string().contains("metrics.listen"), "{text}");
    }
}

#[test]
fn tailscale_addresses_are_allowed_by_default() {
    let networks = Config::parse(DEFAULT).unwrap().allowed_networks;
    let is_allowed = |address: &str| networks.iter().any(|network| network.contains(address.parse().unwrap()));
    let addresses = ["100.64.0.1", "100.127.255.254", "fd7a:115c:a1e0::1", "100.63.255.255", "100.128.0.0"];
    assert_eq!(addresses.map(is_allowed), [true, true, true, false, false]);
}

#[test]
fn results_of_one_job_fit_the_largest_fleet() {
    let config = Config::parse("names = [\"a\"]\nlimits = { devices = 20480, tasks = 20480 }").unwrap();
    assert_eq!(config.results.max_mib, 960);
}
