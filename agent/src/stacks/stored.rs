//! A stack's state directory, `/var/lib/lucia/stacks/.state/NAME`, which only root can enter and no container has mounted.
//!
//! ```text
//! project                  the Compose project's name, if it is not the stack's
//! deploy.json              the revisions, and the order under way
//! status.json              what the daemon needs of that
//! files.json               what deploys wrote, and the open change
//! contents/SHA256          both versions of each file in the open change
//! revisions/SHA256         the files of each revision, by the hash of its archive
//! signed/SHA256            the secrets and configs that containers mount
//! originals/PATH           the files that an adoption has overwritten
//! overwritten/HASH/PATH    each other file that a deploy has replaced, although no deploy wrote it
//! ```

use std::path::PathBuf;

use lucia_daemon::failure::Failure;
use lucia_durable::{DirRules, FileName, FileRules, FormatVersion, PrivateDir};
use lucia_proto::stacks::names::StackName;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::host::root::Root;

pub(super) const STATE: &str = ".state";
pub(super) const PRIVATE: u32 = 0o600;
const PROJECT: &str = "project";

/// Returns the stacks that the node has a record of, by name.
#[must_use]
pub fn list_stacks(root: &Root) -> Vec<StackName> {
    let entries = std::fs::read_dir(root.stacks().join(STATE)).into_iter().flatten().flatten();
    let mut names: Vec<StackName> = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    names.sort();
    names
}

fn state_path(root: &Root, name: &StackName) -> PathBuf {
    root.stacks().join(STATE).join(name.as_str())
}

/// Opens a stack's state without its lock, to read it.
pub(super) fn open_state(root: &Root, name: &StackName) -> Result<PrivateDir, Failure> {
    Ok(PrivateDir::open(&state_path(root, name), DirRules::private())?)
}

/// Returns a stack's Compose project. The script of `luciactl stack exec` reads this file too.
pub(super) fn read_project(state: &PrivateDir, name: &StackName) -> Result<StackName, Failure> {
    let file = FileName::new(PROJECT)?;
    let Some(bytes) = state.read(&file, 256, FileRules::private())?.into_bytes() else { return Ok(name.clone()) };
    String::from_utf8_lossy(&bytes).trim().parse().map_err(|_| {
        let path = state.entry_path(&file);
        Failure::new(format!(
            "{} is damaged; write the project's name into it (see docker compose ls --all)",
            path.display()
        ))
    })
}

pub(super) fn write_project(state: &PrivateDir, project: &StackName) -> Result<(), Failure> {
    Ok(state.replace(&FileName::new(PROJECT)?, format!("{project}\n").as_bytes(), PRIVATE)?)
}

/// One of the JSON files.
pub(super) trait StateFile: Serialize + DeserializeOwned {
    const NAME: &'static str;
    const BYTES_MAX: usize;
    const FORMAT: u64 = 2;
    /// What the next deploy lacks once root has removed a damaged file.
    const LOSS: &'static str = "cannot roll back";

    /// Changes the members of format 1 into those of today's. New members with a default need nothing.
    fn migrate(_: &mut Value) {}

    fn read(state: &PrivateDir) -> Result<Option<Self>, Failure> {
        let (name, format) = (FileName::new(Self::NAME)?, FormatVersion::in_schema_version_field(Self::FORMAT));
        let bytes = state.read_versioned(&name, Self::BYTES_MAX as u64, FileRules::private(), format)?.into_bytes();
        let parse = |bytes: Vec<u8>| {
            // A `Value` takes several times the memory, so only a file of format 1 becomes one.
            if let Ok(current) = serde_json::from_slice(&bytes) {
                return Some(current);
            }
            let mut value: Value = serde_json::from_slice(&bytes).ok()?;
            if let Some(version) = value.get_mut("schemaVersion").filter(|version| **version == 1) {
                *version = Self::FORMAT.into();
                Self::migrate(&mut value);
            }
            serde_json::from_value(value).ok()
        };
        // The parser's message could quote a secret.
        let damaged = || {
            let path = state.entry_path(&name);
            Failure::new(format!(
                "{} is damaged. Remove it and deploy again; that deploy {}",
                path.display(),
                Self::LOSS
            ))
        };
        bytes.map(|bytes| parse(bytes).ok_or_else(damaged)).transpose()
    }

    fn write(&self, state: &PrivateDir) -> Result<(), Failure> {
        let bytes = serde_json::to_vec(self)?;
        if bytes.len() > Self::BYTES_MAX {
            return Err(Failure::new("the stack's Compose project is too large once its variables are resolved"));
        }
        Ok(state.replace(&FileName::new(Self::NAME)?, &bytes, PRIVATE)?)
    }
}
