//! The settings of a controller in a container name users and groups by number, and a new host has other numbers.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use lucia_daemon::exit::Exit;
use nix::unistd::User;

use crate::backup::archive::{Backup, Part, SettingPath};
use crate::cli::setup::set_value;
use crate::cli::user::settings_dir;
use crate::config::{Config, NameOrId, Settings};

/// The numbers that a restore writes into those settings.
pub(super) struct ContainerIds {
    former_controller_uid: u32,
    pub(super) controller_uid: u32,
    worker_uid: u32,
    gid: u32,
}

impl ContainerIds {
    /// Finds them on this host. Returns `None` unless the backup's controller ran in a container.
    pub(super) fn find(backup: &Backup, settings_path: &Path, config: &Config) -> Result<Option<Self>, Exit> {
        let Some(former_controller_uid) = container_uid(backup) else { return Ok(None) };
        let worker_uid = find_uid(&config.state_dir, "lucia-worker")?.ok_or_else(|| {
            Exit::failed("this host has no user lucia-worker. Create it, and run this again:\n  systemd-sysusers")
        })?;
        let store = config.controller_state.join("store");
        let controller_uid =
            if settings_path.exists() { Some(config.controller_uid) } else { find_uid(&store, "lucia-controller")? };
        let controller_uid = controller_uid.ok_or_else(|| {
            Exit::failed(
                "the backup's controller runs in a container, and this host has no user for it. Create one, and run this \
                 again:\n  useradd --system --shell /usr/sbin/nologin lucia-controller",
            )
        })?;
        let ids = Self { former_controller_uid, controller_uid, worker_uid, gid: config.group };
        ids.check_users_differ(if settings_path.exists() { settings_dir(settings_path) } else { &store })?;
        Ok(Some(ids))
    }

    fn check_users_differ(&self, source: &Path) -> Result<(), Exit> {
        if self.controller_uid != self.worker_uid {
            return Ok(());
        }
        Err(Exit::failed(format!(
            "the controller would run as the worker's user ({}), who can read the CA. If {1} was copied from another \
             host, move it aside, and run this again:\n  mv {1} {1}.old",
            self.worker_uid,
            source.display()
        )))
    }

    /// Returns a settings file with this host's numbers, or `None` if it is not one that has any.
    pub(super) fn rewrite(&self, path: &str, bytes: &[u8]) -> Option<String> {
        let text = str::from_utf8(bytes).ok()?;
        match path {
            "worker.toml" => Some(set_value(text, "controller-user", self.controller_uid)),
            "container/controller.toml" => {
                let text = set_value(text, "group", self.gid.to_string());
                Some(set_value(&text, "worker-user", self.worker_uid.to_string()))
            }
            "container/compose.yaml" => {
                let rewrite = |line: &str| self.rewrite_compose_user(line).unwrap_or_else(|| line.to_owned());
                Some(text.split_inclusive('\n').map(rewrite).collect())
            }
            _ => None,
        }
    }

    /// A service that the operator has added keeps its own user.
    fn rewrite_compose_user(&self, line: &str) -> Option<String> {
        let value = line.trim_start().strip_prefix("user:")?.split_whitespace().next()?;
        let (uid, _) = value.trim_matches(['"', '\'']).split_once(':')?;
        (uid.parse() == Ok(self.former_controller_uid))
            .then(|| line.replacen(value, &format!("\"{}:{}\"", self.controller_uid, self.gid), 1))
    }
}

fn container_uid(backup: &Backup) -> Option<u32> {
    let setting = |path| backup.file(&Part::Setting(SettingPath::new(path)?));
    if setting("container/compose.yaml").is_none() || setting("controller.toml").is_some() {
        return None;
    }
    match Settings::parse(str::from_utf8(setting("worker.toml")?).ok()?).ok()?.controller_user {
        NameOrId::Id(uid) => Some(uid),
        NameOrId::Name(_) => None,
    }
}

/// The owner of a directory that is still on this host comes first, because `--only` keeps its files.
fn find_uid(dir: &Path, user: &str) -> Result<Option<u32>, Exit> {
    match dir.metadata() {
        Ok(dir) if dir.uid() != 0 => Ok(Some(dir.uid())),
        _ => Ok(User::from_name(user)?.map(|user| user.uid.as_raw())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDS: ContainerIds = ContainerIds { former_controller_uid: 99, controller_uid: 1, worker_uid: 2, gid: 3 };

    #[test]
    fn only_the_sites_own_ids_are_rewritten() {
        for (path, before, after) in [
            ("worker.toml", "max-lapse = 99\ncontroller-user=99 # 99\n", "max-lapse = 99\ncontroller-user=1 # 99\n"),
            ("container/controller.toml", "group = '7'\nworker-user = '8'", "group = \"3\"\nworker-user = \"2\""),
            ("container/compose.yaml", "    user: \"99:7\"\n", "    user: \"1:3\"\n"),
            ("container/compose.yaml", "  user: 99:7 # mine\r\n", "  user: \"1:3\" # mine\r\n"),
            ("container/compose.yaml", "user: '999:7'\nports: ['99:7']", "user: '999:7'\nports: ['99:7']"),
        ] {
            assert_eq!(IDS.rewrite(path, before.as_bytes()).as_deref(), Some(after));
        }
        assert_eq!(IDS.rewrite("connector.toml", b"group = '7'"), None);
    }

    // spec: IM-7
    #[test]
    fn restored_controller_never_gets_the_workers_user() {
        assert!(IDS.check_users_differ(Path::new("/etc/lucia")).is_ok());
        assert!(ContainerIds { controller_uid: 2, ..IDS }.check_users_differ(Path::new("/etc/lucia")).is_err());
    }
}
