//! What remains to be done on this host. Anything unexpected is refused here, before the first change.

use std::fs;
use std::io::ErrorKind;
use std::net::{Ipv6Addr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use clap::Args;
use lucia_daemon::exit::{CONFIG, Exit};
use lucia_durable::{Owner, PrivateDir};
use lucia_proto::base::ids::NodeId;
use lucia_proto::node::registration::FLEET_SERVER_NAME;
use lucia_proto::pki::chain::Root;
use lucia_proto::pki::endpoint_names::EndpointName;
use serde::Deserialize;

use super::host::{OWN_DIR_RULES, ROOT_KEY, SiteHost, read_secret};
use super::names::{NameChange, propose_names, refuse_name_of_node};
use super::programs::{program_output, run_program};
use super::root_key::{protected_dir, read_copies};
use super::steps::{SetupStep, has_changed_since_start, socket_dir_tmpfiles_rules};
use crate::backup;
use crate::backup::state::{BackupSettings, LastBackup};
use crate::ca::is_same_browser_ca;
use crate::command::user::settings_dir;
use crate::config::{Config, NameOrId, Settings, default_settings_text, parse_endpoint_names};
use crate::files::has_files;
use crate::site::services::{BACKUP_TIMER, CONNECTOR, CONTROLLER, DEFAULT_PORT, WORKER, systemctl};

const CONTROLLER_TEMPLATE: &str = include_str!("../../../../controller/controller.toml");
const COMPOSE_TEMPLATE: &str = include_str!("../../../../controller/compose.yaml");
/// Apart from /etc/lucia/controller.toml, which would start the controller's service if its package is installed.
pub(super) const COMPOSE_FILE: &str = "/etc/lucia/container/compose.yaml";
pub(in crate::site) const CONTAINER_TMPFILES: &str = "/etc/tmpfiles.d/lucia-container.conf";
/// The agent has this while its machine is a node.
const NODE_FILE: &str = "/var/lib/lucia/agent/installed.json";

#[derive(Debug, Args)]
pub(crate) struct SetupArgs {
    /// Also make you an owner and this host a node. It asks only for a new passphrase.
    ///
    /// "You" is the user who ran sudo, or root.
    #[arg(long, conflicts_with = "controller_uid")]
    pub(super) local: bool,
    /// With --local: read the passphrase from the first line of this file, which must belong to that user.
    #[arg(long, value_name = "FILE", requires = "local")]
    pub(super) passphrase_file: Option<PathBuf>,
    /// The DNS name or IP address at which owners and servers reach this host [default: its address and hostname].
    ///
    /// Another name replaces the first one. If the fleet already has an owner or a node, it is added instead.
    #[arg(long, value_parser = parse_name)]
    name: Option<EndpointName>,
    /// Move the root key and the recovery key into this directory, on a drive that you then keep offline.
    #[arg(long, value_name = "DIR")]
    root_key_to: Option<PathBuf>,
    /// Set up the worker only, for a controller that runs in a container under this user id of the host.
    #[arg(long, value_name = "UID", value_parser = clap::value_parser!(u32).range(1..))]
    controller_uid: Option<u32>,
    /// Let machines with lucia-node-contact announce themselves. This adds the name controller.fleet.janus.
    #[arg(long)]
    pub(super) registration: bool,
    /// Show every step and change nothing.
    #[arg(long)]
    pub(super) dry_run: bool,
}

fn parse_name(text: &str) -> Result<EndpointName, &'static str> {
    match EndpointName::parse(&text.trim_matches(['[', ']']).to_ascii_lowercase()) {
        Ok(EndpointName::Ip(address)) if address.is_unspecified() || address.is_multicast() => {
            Err("use an address that others can connect to")
        }
        name => {
            name.map_err(|_| "use a DNS name such as controller.example.org, or an IP address: no https:// and no port")
        }
    }
}

/// What `setup` needs of the controller's settings. The controller checks the rest itself.
#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct ControllerSettings {
    names: Vec<String>,
    listen: Option<SocketAddr>,
    root_file: Option<PathBuf>,
}

pub(super) fn plan_setup(args: &SetupArgs, settings_path: &Path) -> Result<(SiteHost, Vec<SetupStep>), Exit> {
    let mut steps = Vec::new();
    let (worker, name, name_change) = plan_worker_settings(args, settings_path, &mut steps)?;
    let is_installed = run_program(CONTROLLER, &[&"--version"]).is_ok();
    if !is_installed && !matches!(worker.controller_user, NameOrId::Id(_)) {
        return Err(Exit::failed(
            "lucia-controller is not installed. Run apt install lucia-controller, or without packages: sudo \
             ~/.cargo/bin/lucia-controller self-install. If it runs in a container, add --controller-uid UID.",
        ));
    }
    let controller_file = settings_path.with_file_name("controller.toml");
    // A site that was set up with --controller-uid stays that way when the option is left out later.
    let in_container = matches!(worker.controller_user, NameOrId::Id(_)) && !(is_installed && controller_file.exists());
    let has_controller = args.controller_uid.is_none() && !in_container;
    let names = worker.endpoint_names.clone();
    let config = worker.validate_and_resolve().map_err(Exit::config)?;
    let state = fs::metadata(&config.state_dir).map_err(|error| {
        Exit::failed(format!(
            "cannot use {}: {error}. Run systemd-tmpfiles --create, or without packages: sudo ~/.cargo/bin/{WORKER} \
             self-install",
            config.state_dir.display()
        ))
    })?;
    if args.controller_uid == Some(state.uid()) {
        return Err(Exit::usage("--controller-uid is the worker's own user, who can read the CA. Choose another."));
    }
    let old_names = name_change.as_ref().map_or(&names, |change| &change.old);
    let controller = match has_controller {
        true => plan_controller_settings(&controller_file, CONTROLLER_TEMPLATE, &names, old_names, &mut steps)?,
        false => plan_container(&config, state.uid(), &names, old_names, &mut steps)?,
    };
    // After the controller's file, so that an interrupted run still finds the old names here.
    if name_change.is_some() {
        steps.push(SetupStep::SetNames(settings_path.to_owned(), "endpoint-names", names));
    }
    let host = SiteHost {
        settings: settings_path.to_owned(),
        config,
        worker_uid: state.uid(),
        name,
        name_change,
        has_controller,
        listen: controller.listen.unwrap_or_else(|| (Ipv6Addr::UNSPECIFIED, DEFAULT_PORT).into()),
        root_file: controller.root_file.unwrap_or_else(|| settings_path.with_file_name("root.pem")),
    };
    refuse_node_of_other_fleet(&host)?;
    if !host.has_fleet() {
        refuse_unfinished_ca(&host.config.state_dir)?;
        refuse_former_sites_state(&host)?;
        steps.push(SetupStep::Init(host.config.state_dir.clone()));
    }
    steps.extend(plan_root_certificate(&host)?);
    steps.extend(plan_browser_ca(&host)?);
    if !host.site().has_backup_settings() {
        backup::age::check_installed()?;
        steps.push(SetupStep::SetUpBackups(host.site().default_backup_dir()));
    }
    if let Some(dir) = &args.root_key_to {
        steps.extend(plan_root_key_move(&host, &std::path::absolute(dir)?)?);
    } else if !host.has_fleet() || host.config.state_dir.join("ca").join(ROOT_KEY).exists() {
        steps.push(SetupStep::ProtectRootKey);
    }
    steps.push(SetupStep::Check(WORKER, settings_path.to_owned()));
    steps.extend(has_controller.then(|| SetupStep::Check(CONTROLLER, controller_file.clone())));
    let must_restart = host.name_change.is_some();
    // Both stop before either starts, or the worker would refuse the controller's new names.
    for (unit, file) in [(CONTROLLER, controller_file.as_path()), (WORKER, settings_path)] {
        if (unit == WORKER || has_controller) && (must_restart || has_changed_since_start(file, unit)) {
            steps.push(SetupStep::Stop(unit));
        }
    }
    steps.extend(has_controller.then_some(SetupStep::Start(CONTROLLER)));
    steps.push(SetupStep::Start(WORKER));
    steps.extend(has_controller.then_some(SetupStep::Await));
    steps.extend(plan_first_backup(&host));
    // The connector's setup enables it last. self-install enables it too, but leaves it without credentials.
    let is_connector_enabled = || systemctl(&["is-enabled", CONNECTOR]).is_ok();
    // A fleet in use may have its connector on another host, which this would replace.
    if has_controller
        && !(settings_path.with_file_name("connector.credentials").exists() && is_connector_enabled())
        && run_program(CONNECTOR, &[&"--version"]).is_ok()
        && !(host.has_fleet() && is_fleet_in_use(settings_path)?)
    {
        steps.push(SetupStep::StartConnector);
    }
    Ok((host, steps))
}

/// Backups that have ever run are the operator's, and so is their timer.
fn plan_first_backup(host: &SiteHost) -> Vec<SetupStep> {
    let (site, last) = (host.site(), LastBackup::read(&host.config));
    if site.has_backup_settings() && last.is_some_and(|last| last.status.succeeded_at.is_some()) {
        return Vec::new();
    }
    // The timer reports a share that is not mounted, and waits for a container that is not running yet.
    let is_default = BackupSettings::read(settings_dir(&host.settings)).map_or_else(
        |_| !site.has_backup_settings(),
        |found| found.is_none_or(|found| found.to == site.default_backup_dir()),
    );
    let first = (host.has_controller && is_default).then_some(SetupStep::BackUp);
    [SetupStep::Start(BACKUP_TIMER)].into_iter().chain(first).collect()
}

/// Returns whether the fleet has an owner or a node, or may have. Root does not open the ledger itself.
fn is_fleet_in_use(settings_path: &Path) -> Result<bool, Exit> {
    let output = program_output(WORKER, &[&"status", &"--json", &"--config", &settings_path])?;
    let status: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    // If the state cannot be read, the counts are zero too.
    let was_read =
        ["fleet", "ledgerHead"].iter().all(|name| status.get(name).is_some_and(serde_json::Value::is_string));
    let is_unused = was_read
        && status.get("nodes").is_some_and(|count| count == 0)
        && status.get("rosterVersion").is_some_and(serde_json::Value::is_null);
    Ok(!is_unused)
}

/// What is needed of [`NODE_FILE`].
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct InstalledNode {
    node_id: NodeId,
}

/// The agent trusts the same file as the controller, so another root there would cut this host off from its fleet.
fn refuse_node_of_other_fleet(host: &SiteHost) -> Result<(), Exit> {
    let Some(node) = fs::read(NODE_FILE).ok().and_then(|json| serde_json::from_slice::<InstalledNode>(&json).ok())
    else {
        return Ok(());
    };
    let agent = read_if_exists(&host.settings.with_file_name("agent.toml"))?;
    let Some(agent) = agent.and_then(|text| toml::from_str::<toml::Table>(&text).ok()) else { return Ok(()) };
    let root_file = agent.get("root-file").and_then(toml::Value::as_str).unwrap_or("/etc/lucia/root.pem");
    if Path::new(root_file) != host.root_file {
        return Ok(());
    }
    if !host.has_fleet() {
        // A site that has lost its worker has its own advice.
        refuse_former_sites_state(host)?;
    } else if matches!(plan_root_certificate(host), Ok(None)) || host.has_member(&node.node_id)? {
        return Ok(());
    }
    Err(Exit::failed(format!(
        "this host is a node of a site whose CA is not here. To run a site on it, first run:\n  \
         lucia-node-agent leave    # with --force if that site is gone\n  rm -f {root_file}"
    )))
}

/// Only a person can tell an interrupted `init` from a fleet that lost its ledger.
fn refuse_unfinished_ca(state_dir: &Path) -> Result<(), Exit> {
    if !state_dir.join("ca").exists() {
        return Ok(());
    }
    Err(Exit::failed(format!(
        "{0} has a CA, but its ledger is missing or empty. If this site has ever run, restore the directory from a \
         backup. If its first setup was interrupted, run this and then setup again:\n  \
         mv {0}/* \"$(mktemp -d {0}.unfinished.XXXX)\"",
        state_dir.display()
    )))
}

/// A new CA would match neither the root key, the database nor the backups of a site that lost its worker.
fn refuse_former_sites_state(host: &SiteHost) -> Result<(), Exit> {
    let (config, site) = (&host.config, host.site());
    let key_dir = protected_dir(&config.state_dir);
    let has_postgres = site.uses_postgres();
    let has_sqlite = has_files(&config.controller_state.join("store"));
    let backup_settings = host.settings.with_file_name(backup::state::SETTINGS_FILE);
    // Without a root, settings for PostgreSQL may have been written for a site that is yet to be made.
    let had_site =
        has_sqlite || (has_postgres && host.root_file.exists()) || has_files(&key_dir) || backup_settings.exists();
    if !had_site {
        return Ok(());
    }
    let mut former = vec![
        key_dir,
        config.controller_state.clone(),
        backup::state::dir_path(config),
        backup_settings,
        host.root_file.clone(),
    ];
    let mut commands = vec![site.stop_command()];
    if has_postgres {
        // These settings lead to the former site's database.
        former.push(site.controller_settings_path());
        commands.push(
            "systemctl disable lucia-relay # and stop the other controllers: a new site begins with SQLite".into(),
        );
    }
    let former: Vec<_> = former.iter().filter(|path| path.exists()).map(|path| path.display().to_string()).collect();
    let settings_note = if has_postgres {
        "\nThen copy your own settings, such as allowed-networks and listen, from the moved controller.toml."
    } else {
        ""
    };
    let state_dir = config.state_dir.display();
    commands.push(format!("mv {} \"$(mktemp -d {state_dir}.former.XXXX)\"", former.join(" ")));
    commands.push("systemd-tmpfiles --create --prefix /var/lib/lucia".into());
    Err(Exit::failed(format!(
        "this host has state of a site whose CA is not in {state_dir}.\n\
         To keep that fleet, run: {WORKER} restore FILE --key recovery.key --root-sha256 HEX{}\n\
         Or make a new fleet, which every server must join again (\"Move to a new fleet\" in loss.md). For that, run \
         this and then setup again:\n  {}{settings_note}",
        if has_postgres || has_sqlite { " --only worker" } else { "" },
        commands.join("\n  ")
    )))
}

fn read_if_exists(path: &Path) -> Result<Option<String>, Exit> {
    match lucia_daemon::text_file::read(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Exit::failed(format!("cannot read {}: {error}", path.display()))),
    }
}

fn settings_mismatch_error(path: &Path, required_line: &str) -> Exit {
    let path = path.display();
    Exit::new(CONFIG, format!("{path} has different settings. To continue, set this in it: {required_line}"))
}

fn plan_worker_settings(
    args: &SetupArgs,
    path: &Path,
    steps: &mut Vec<SetupStep>,
) -> Result<(Settings, EndpointName, Option<NameChange>), Exit> {
    let no_name = || Exit::usage("--name is required: the name or address at which owners and servers reach this host");
    let text = match read_if_exists(path)? {
        Some(text) => text,
        None => {
            let names =
                args.name.as_ref().map_or_else(|| propose_names(args.local), |name| Ok(vec![name.to_string()]))?;
            let mut text = default_settings_text(&names);
            if let Some(uid) = args.controller_uid {
                text = replace_lines_starting_with(&text, "#controller-user =", &format!("controller-user = {uid}"));
            }
            steps.push(SetupStep::Write(path.to_owned(), text.clone()));
            text
        }
    };
    let mut settings = Settings::parse(&text).map_err(Exit::config)?;
    let names: Vec<_> = settings.endpoint_names.iter().filter_map(|name| parse_name(name).ok()).collect();
    let name = args.name.as_ref().or_else(|| names.first()).ok_or_else(no_name)?;
    let mut name_change = None;
    if !names.contains(name) {
        let is_in_use = settings.state_dir.join("ca").exists() && is_fleet_in_use(path)?;
        if is_in_use {
            refuse_name_of_node(path, name)?;
        }
        let change = NameChange::new(&settings.endpoint_names, name, is_in_use);
        settings.endpoint_names.clone_from(&change.new);
        name_change = Some(change);
    }
    if args.registration && !settings.endpoint_names.iter().any(|name| name == FLEET_SERVER_NAME) {
        let old = name_change.map_or_else(|| settings.endpoint_names.clone(), |change| change.old);
        settings.endpoint_names.push(FLEET_SERVER_NAME.to_owned());
        name_change = Some(NameChange { old, new: settings.endpoint_names.clone() });
    }
    if let Some(uid) = args.controller_uid.filter(|uid| settings.controller_user != NameOrId::Id(*uid)) {
        return Err(settings_mismatch_error(path, &format!("controller-user = {uid}")));
    }
    Ok((settings, name.clone(), name_change))
}

/// What the controller's package would provide, and the Compose file. The host's ids are given as numbers, since the
/// container does not know their names.
fn plan_container(
    config: &Config,
    worker_uid: u32,
    names: &[String],
    old_names: &[String],
    steps: &mut Vec<SetupStep>,
) -> Result<ControllerSettings, Exit> {
    let template =
        replace_lines_starting_with(CONTROLLER_TEMPLATE, "#group =", &format!("group = \"{}\"", config.group));
    let template = replace_lines_starting_with(&template, "#worker-user =", &format!("worker-user = \"{worker_uid}\""));
    let template = replace_lines_starting_with(&template, "#listen = \"\"", "listen = \"127.0.0.1:9464\"");
    let file = Path::new(COMPOSE_FILE).with_file_name("controller.toml");
    let settings = plan_controller_settings(&file, &template, names, old_names, steps)?;
    let compose = COMPOSE_TEMPLATE
        .replace("UID:GID", &format!("{}:{}", config.controller_uid, config.group))
        .replace("source: /var/lib/lucia/controller", &format!("source: {}", config.controller_state.display()));
    for (path, text) in [(COMPOSE_FILE, compose), (CONTAINER_TMPFILES, socket_dir_tmpfiles_rules())] {
        if !Path::new(path).exists() {
            steps.push(SetupStep::Write(path.into(), text));
        }
    }
    // Every time, since a new version may need new directories.
    steps.push(SetupStep::CreateExchange(config.controller_state.clone()));
    // Its root-file is a path inside the container.
    Ok(ControllerSettings { root_file: None, ..settings })
}

fn plan_controller_settings(
    path: &Path,
    template: &str,
    names: &[String],
    old_names: &[String],
    steps: &mut Vec<SetupStep>,
) -> Result<ControllerSettings, Exit> {
    let line = format!("names = {names:?}");
    let text = read_if_exists(path)?.unwrap_or_else(|| {
        let text = replace_lines_starting_with(template, "names =", &line);
        steps.push(SetupStep::Write(path.to_owned(), text.clone()));
        text
    });
    let settings: ControllerSettings =
        toml::from_str(&text).map_err(|error| Exit::new(CONFIG, format!("correct {}: {error}", path.display())))?;
    let has_names = |names| parse_endpoint_names(&settings.names).ok() == parse_endpoint_names(names).ok();
    match (has_names(names), has_names(old_names)) {
        (true, _) => {}
        (false, true) => steps.push(SetupStep::SetNames(path.to_owned(), "names", names.to_vec())),
        (false, false) => return Err(settings_mismatch_error(path, &line)),
    }
    Ok(settings)
}

fn replace_lines_starting_with(template: &str, prefix: &str, replacement: &str) -> String {
    template.lines().flat_map(|line| [if line.starts_with(prefix) { replacement } else { line }, "\n"]).collect()
}

fn plan_root_certificate(host: &SiteHost) -> Result<Option<SetupStep>, Exit> {
    let Some(pem) = read_if_exists(&host.root_file)? else {
        return Ok(Some(SetupStep::CopyRoot(host.root_file.clone())));
    };
    if host.has_fleet()
        && Root::from_pem(&lucia_daemon::text_file::trim_lines(&pem)).ok() == Some(host.read_root_certificate()?)
    {
        return Ok(None);
    }
    Err(Exit::failed(format!(
        "{} belongs to a fleet whose CA is not in {}. To keep that fleet, restore the directory from a backup; otherwise \
         move the file away.",
        host.root_file.display(),
        host.config.state_dir.display()
    )))
}

fn plan_browser_ca(host: &SiteHost) -> Result<Option<SetupStep>, Exit> {
    let is_current = match read_if_exists(&host.browser_ca_path())? {
        Some(pem) if host.has_fleet() => is_same_browser_ca(&pem, &host.build_browser_ca(None)?),
        _ => false,
    };
    Ok((!is_current).then(|| SetupStep::WriteBrowserCa(host.browser_ca_path())))
}

fn plan_root_key_move(host: &SiteHost, dir: &Path) -> Result<Vec<SetupStep>, Exit> {
    let key = read_copies(&host.config.state_dir)?.pop().map(|(_, key)| key);
    let has_root_key = !host.has_fleet() || key.is_some();
    let has_recovery_key = !host.site().has_backup_settings() || host.recovery_key_path().exists();
    if !has_root_key && !has_recovery_key {
        return Ok(Vec::new());
    }
    let refused = |why: &str| Exit::failed(format!("cannot move the root key to {}: {why}", dir.display()));
    let nearest = dir.canonicalize().or_else(|_| dir.parent().unwrap_or(dir).canonicalize());
    let nearest = nearest.map_err(|error| refused(&format!("{error}. Is the drive mounted?")))?;
    let state_dir = &host.config.state_dir;
    let mut own_dirs = [state_dir.clone(), protected_dir(state_dir), settings_dir(&host.settings).into()].into_iter();
    if own_dirs.any(|own| dir == own || own.canonicalize().is_ok_and(|own| nearest.starts_with(own))) {
        return Err(refused("that is inside the worker's own directories. Choose another drive."));
    }
    if dir.exists() {
        let opened = PrivateDir::open(dir, OWN_DIR_RULES).map_err(|_| {
            refused("it must be a directory that only root can write to. Name a new directory inside it.")
        })?;
        let stored_key = read_secret(&opened, ROOT_KEY, Owner::Us)?;
        if has_root_key && stored_key.is_some() && stored_key != key {
            return Err(refused("it holds another root.key. Choose another directory."));
        }
    }
    let root_key = has_root_key.then(|| SetupStep::MoveRootKey(dir.to_owned()));
    Ok(root_key.into_iter().chain(has_recovery_key.then(|| SetupStep::MoveRecoveryKey(dir.to_owned()))).collect())
}
