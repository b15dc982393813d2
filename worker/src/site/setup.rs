//! `setup`: from installed packages to a running site.
//!
//! `plan` inspects the host and changes nothing; `steps` carries the plan out. The command stays root, so whatever writes
//! into the worker's directory runs as a child process that gives up root.

mod host;
mod local;
mod names;
mod plan;
mod programs;
mod root_key;
mod steps;

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use lucia_daemon::dial::{Network as _, SystemNetwork};
use lucia_daemon::exit::{CONFIG, Exit};
use lucia_daemon::process::disable_core_dumps_and_ptrace;
use lucia_people::text::display::join_command;
use nix::unistd::Uid;

use self::host::SiteHost;
use self::local::LocalOwner;
pub(super) use self::names::set_value;
pub(super) use self::plan::CONTAINER_TMPFILES;
pub(crate) use self::plan::SetupArgs;
pub(crate) use self::root_key::find_root_key;
pub(super) use self::root_key::{protected_dir, read_protected_root_key, write_protected_root_key};
use self::steps::SetupStep;
pub(super) use self::steps::create_exchange_dirs;
use crate::backup::state::BackupSettings;
use crate::command::console::{VerbResult, print};
use crate::command::user::settings_dir;
use crate::config::Config;
use crate::config::DEFAULT_PATH;
use crate::orchestrators;
use crate::status::root_key_reminder;

const DNS_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn run(args: &SetupArgs, settings_path: &Path) -> VerbResult {
    if settings_path != Path::new(DEFAULT_PATH) {
        return Err(Exit::new(CONFIG, format!("setup starts a service that reads {DEFAULT_PATH}; leave out --config")));
    }
    if !Uid::effective().is_root() {
        return Err(Exit::failed("setup writes /etc/lucia and starts services; run it with sudo"));
    }
    // The root key passes through this process. A system that refuses the protection is no reason to stop.
    let _ = disable_core_dumps_and_ptrace();
    super::services::Recovery::refuse_if_unfinished(settings_path)?;
    let unchanged = |exit: Exit| Exit::new(exit.code, format!("{}\nNothing was changed.", exit.message));
    let owner = args.local.then(|| LocalOwner::find(args.passphrase_file.as_deref())).transpose().map_err(unchanged)?;
    let (host, mut steps) = plan::plan_setup(args, settings_path).map_err(unchanged)?;
    let is_import_outdated = host.has_fleet() && steps.iter().any(|step| matches!(step, SetupStep::WriteBrowserCa(_)));
    steps.extend(owner.iter().flat_map(|owner| [SetupStep::LogIn(owner.clone()), SetupStep::Join(owner.clone())]));
    // So that the first backup has the owner and the node.
    steps.sort_by_key(|step| matches!(step, SetupStep::BackUp));
    for (step, number) in steps.iter().zip(1..) {
        // Someone who starts with --local needs none of the words in the other steps.
        match step {
            _ if !args.local || args.dry_run => print(&format!("[{number}/{}] {step}\n", steps.len())),
            SetupStep::LogIn(_) | SetupStep::Join(_) => print(&format!("{step}.\n")),
            _ if number == 1 => print("Set up the site.\n"),
            _ => {}
        }
        if !args.dry_run {
            step.run(&host).map_err(|exit| {
                Exit::new(exit.code, format!("{}\nOnce that is fixed, run the same setup command again.", exit.message))
            })?;
        }
    }
    let outcome = match &owner {
        _ if args.dry_run => "\nDry run: nothing was changed.\n".to_owned(),
        Some(owner) => owner.list_nodes().map(|()| local_message(&host, owner))?,
        None => next_steps_message(&host)?,
    };
    let warning = if args.registration && !orchestrators::has_ca(&host.config.state_dir) {
        "\nWarning: announcements are refused until the fleet has a CA for orchestrators. Run:\n   \
         lucia-enrollment-worker orchestrator-ca\n"
    } else {
        ""
    };
    let import = if is_import_outdated && !args.dry_run {
        let path = host.browser_ca_path();
        format!(
            "\nIn each browser, remove the fleet's certificate that you imported before, and import {}.\n",
            path.display()
        )
    } else {
        String::new()
    };
    Ok(outcome + &notes_on_the_name(&host)? + &import + warning)
}

/// The unit runs this as root before each start, which covers an upgrade, a restored backup and `init` by hand.
pub(crate) fn run_root_key_protection(settings_path: &Path) -> VerbResult {
    if !nix::unistd::geteuid().is_root() {
        return Err(Exit::failed("only root can move the root key out of the worker's reach"));
    }
    let _ = disable_core_dumps_and_ptrace();
    let moved = root_key::protect_root_key(&Config::load(settings_path).map_err(Exit::config)?.state_dir)?;
    Ok(moved
        .map(|path| format!("Moved the root key to {}, which only root can read.\n", path.display()))
        .unwrap_or_default())
}

fn local_message(host: &SiteHost, owner: &LocalOwner) -> String {
    let (url, name, to) = (host.url(), &owner.name, &host.name);
    format!(
        "\nThe site is running, and {name} is its owner. Servers must be able to reach {to} on TCP port {}.\n\n\
         Add servers:    luciactl nodes add USER@HOST ...\n\
         Open the page:  luciactl page   (at {url}/; your browser needs {})\n\
         Get alerts:     sudo lucia-connector add ntfy URL\n\n\
         An owner key on the site's host is less safe than on your own computer. To move, run there: \
         luciactl login --via {}@{to} --for {name}\n\
         Backups and their keys are still on this host. To keep them elsewhere, see: luciactl status\n",
        url.port,
        host.browser_ca_path().display(),
        owner.account()
    )
}

fn next_steps_message(host: &SiteHost) -> VerbResult {
    let (root, url) = (host.read_root_certificate()?.sha256(), host.url());
    let (name, port) = (&url.host, url.port);
    let mut out = if host.has_controller {
        "\nThe site is running.\n".to_owned()
    } else {
        format!(
            "\nThe worker is running. Load the controller's image, then start it:\n   docker compose -f {} up -d --wait{}\n",
            plan::COMPOSE_FILE,
            if host.name_change.is_some() { " --force-recreate" } else { "" }
        )
    };
    let _ = write!(
        out,
        "\nRoot SHA-256: {root}\n\nOwners and servers must be able to reach {name} on TCP port {port}.\n\n\
         On your own computer, with ssh to this host and to the servers:\n   \
         luciactl login --via root@{name}\n   \
         luciactl nodes add USER@HOST ...\n\n\
         Or without ssh:\n\
         1. On your own computer:\n   \
         luciactl login {url} --name \"$USER\" --root-sha256 {root}\n\
         2. On this host:\n   lucia-enrollment-worker owner approve\n\
         3. On your own computer:\n   luciactl machines approve\n\
         4. On each server, as root:\n   {}\n\n\
         To open the web page, import {} into your browser, and run:\n   luciactl page\n",
        join_command(&url.authority(), root),
        host.browser_ca_path().display()
    );
    if let Ok(Some(backups)) = BackupSettings::read(settings_dir(&host.settings))
        && backups.is_local(&host.config)
    {
        let key = host.recovery_key_path();
        let key = if key.exists() { format!(", and their key is {}", key.display()) } else { String::new() };
        let _ = writeln!(
            out,
            "\nBackups go to {}{key}. So that they outlast this host, mount another disk or a share, and run:\n   \
             lucia-enrollment-worker backup setup --to DIR",
            backups.to.display()
        );
    }
    if let Some(path) = find_root_key(&host.config.state_dir) {
        let _ = writeln!(out, "\n{}", root_key_reminder(&path));
    }
    Ok(out)
}

/// What the operator should know about the name, printed last so that it is seen.
fn notes_on_the_name(host: &SiteHost) -> Result<String, Exit> {
    let (name, mut notes) = (host.name.to_string(), String::new());
    if let Some(change) = host.name_change.as_ref().filter(|change| change.new.len() > change.old.len())
        && !change.old.is_empty()
        && !change.old.contains(&name)
    {
        let _ = writeln!(
            notes,
            "\nThe controller keeps {} too, so that owners, their passkeys and nodes continue to work. To drop a name, \
             delete it from worker.toml and controller.toml, and run setup again.",
            change.old.join(" and ")
        );
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let lookup = SystemNetwork.resolve(&name, host.listen.port());
    let addresses = runtime.block_on(async { tokio::time::timeout(DNS_TIMEOUT, lookup).await });
    // A lookup that timed out is still running.
    runtime.shutdown_background();
    if !matches!(addresses, Ok(Ok(_))) {
        let _ = writeln!(
            notes,
            "\nWarning: {name} does not resolve on this host. If it is misspelled, run setup again with the right --name. \
             Otherwise add it to DNS, or to /etc/hosts on each computer and server."
        );
    }
    Ok(notes)
}
