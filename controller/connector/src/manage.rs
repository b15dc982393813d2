//! `add` and `remove`: change one receiver in the settings, and have the service use them.

pub(crate) mod arguments;
pub(crate) mod draft;
mod edit;
mod input;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lucia_daemon::exit::Exit;
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::text_file;
use lucia_durable::{FileLock, FileTree};
use lucia_people::api::alerts::ReceiverName;
use serde_json::json;
use toml::{Table, Value};

use self::arguments::{AddArgs, NewReceiver};
use self::draft::Draft;
use crate::config::DEFAULT_FILE;
use crate::config::credentials::Credentials;
use crate::setup::{self, write_file};

const SETTINGS_DIR: &str = "/etc/lucia";
const LOCK_FILE: &str = "/run/lucia-connector.lock";
const LOCK_WAIT: Duration = Duration::from_secs(60);
/// The settings that name a file, without `-file`.
const FILE_SETTINGS: [&str; 4] = ["token", "password", "secret", "ca"];

/// Returns what to print.
pub(crate) async fn add(args: &AddArgs) -> Result<String, Exit> {
    let is_set_up = Credentials::path(Path::new(DEFAULT_FILE)).exists();
    let first_settings = if is_set_up { String::new() } else { setup::preview_first_setup().await? };
    let mut receiver = args.read_receiver()?;

    let _lock = lock()?;
    let former = if Path::new(DEFAULT_FILE).exists() { read_settings()? } else { first_settings };
    let known = edit::receivers(&former).or_failed(DEFAULT_FILE)?;
    let name = args.name.clone().map_or_else(|| choose_name(&known, &receiver), Ok)?;
    if known.get(name.as_str()).is_some_and(|other| other.get(receiver.kind).is_none()) {
        let advice = format!("Choose another --name, or first run: sudo lucia-connector remove {name}");
        return Err(Exit::failed(format!("{name} is a receiver of another kind. {advice}")));
    }
    for (setting, _) in &receiver.files {
        receiver.settings.insert(format!("{setting}-file"), own_file(&name, setting).to_string_lossy().as_ref().into());
    }
    let draft = Draft {
        settings: edit::set_receiver(&former, &name, Some(&receiver.settings)).or_failed(DEFAULT_FILE)?,
        files: receiver.files.into_iter().map(|(setting, text)| (own_file(&name, setting), text)).collect(),
        name: name.clone(),
    };
    draft.test().map_err(|exit| Exit::new(exit.code, format!("{}\nNothing was changed.", exit.message)))?;

    if !is_set_up {
        setup::connect(None, |_| ()).await?;
    }
    draft.files.iter().try_for_each(|(path, text)| write_file(path, text))?;
    save(&name, &draft.settings)?;
    setup::start_service()?;
    let is_new = !known.contains_key(name.as_str());
    Ok(if args.json {
        json!({"name": name, "kind": receiver.kind, "added": is_new, "delivered": true}).to_string()
    } else {
        let done = if is_new { "Added" } else { "Updated" };
        format!("Delivered a test message. {done} the receiver {name}, which now gets alerts.")
    })
}

/// Returns what to print.
pub(crate) fn remove(name: &ReceiverName, json: bool) -> Result<String, Exit> {
    let _lock = lock()?;
    let former = if Path::new(DEFAULT_FILE).exists() { read_settings()? } else { String::new() };
    if !edit::receivers(&former).or_failed(DEFAULT_FILE)?.contains_key(name.as_str()) {
        return Err(Exit::failed(format!("no receiver is named {name}. To see them: sudo lucia-connector list")));
    }
    save(name, &edit::set_receiver(&former, name, None).or_failed(DEFAULT_FILE)?)?;
    setup::control_service("try-restart")?;
    Ok(if json { json!({"name": name, "removed": true}).to_string() } else { format!("Removed the receiver {name}.") })
}

fn lock() -> Result<FileLock, Failure> {
    FileLock::acquire(Path::new(LOCK_FILE), LOCK_WAIT).or_failed(format!("cannot lock {LOCK_FILE}"))
}

fn read_settings() -> Result<String, Failure> {
    text_file::read(DEFAULT_FILE).or_failed(format!("cannot read {DEFAULT_FILE}"))
}

/// Returns the name of the receiver with the same target, or else one that is free.
fn choose_name(known: &Table, receiver: &NewReceiver) -> Result<ReceiverName, Failure> {
    let kind = receiver.kind;
    // One recipient can be written with or without a list.
    let as_list = |target: &Value| target.as_array().cloned().unwrap_or_else(|| vec![target.clone()]);
    let target = receiver.settings.get(kind).map(as_list);
    let same =
        known.iter().find(|(_, settings)| settings.get(kind).map(as_list) == target).map(|(name, _)| name.clone());
    let mut names =
        std::iter::once(kind.to_owned()).chain((2..=known.len() + 1).map(|number| format!("{kind}-{number}")));
    Ok(same.or_else(|| names.find(|name| !known.contains_key(name))).unwrap_or_default().parse()?)
}

fn own_file(name: &ReceiverName, setting: &str) -> PathBuf {
    Path::new(SETTINGS_DIR).join(format!("connector.{name}.{setting}"))
}

/// Writes the settings, and deletes the files of `add` for this receiver that they no longer name.
fn save(name: &ReceiverName, settings: &str) -> Result<(), Failure> {
    write_file(Path::new(DEFAULT_FILE), settings)?;
    for path in FILE_SETTINGS.map(|setting| own_file(name, setting)) {
        if !settings.contains(&*path.to_string_lossy()) && fs::exists(&path)? {
            FileTree::open(SETTINGS_DIR)?.remove(&path.strip_prefix(SETTINGS_DIR)?.to_string_lossy())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_target_keeps_its_name_and_another_replaces_none() {
        let known = "ntfy = { ntfy = 'a' }\nphone = { ntfy = 'b' }\nmail = { email = 'c' }".parse().unwrap();
        for (kind, target, name) in
            [("ntfy", "'b'", "phone"), ("ntfy", "'c'", "ntfy-2"), ("email", "['c']", "mail"), ("slack", "'a'", "slack")]
        {
            let receiver = NewReceiver { kind, settings: format!("{kind} = {target}").parse().unwrap(), files: vec![] };
            assert_eq!(choose_name(&known, &receiver).unwrap().as_str(), name);
        }
    }
}
