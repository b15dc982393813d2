//! Named contexts in `luciactl.toml`: which controller to use, and as whom.
//!
//! ```toml
//! current = "home"
//!
//! [contexts.home]
//! controller = "https://controller.lucia.home.arpa"
//! root = "home/root.pem"
//! name = "alice"
//! key = "home/owner.key"
//!
//! [contexts.here]
//! socket = "/run/lucia/controller.sock"
//! ```
//!
//! Paths are relative to the file. It determines which root is trusted, so only its owner may write it.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use lucia_proto::base::text::escape;
use lucia_proto::checked_text;
use lucia_proto::owners::owner::OwnerName;
use lucia_proto::pki::controller_url::ControllerUrl;
use serde::{Deserialize, Serialize};

use crate::files::{self, FileError, parent_dir};
use crate::keys::secret::{self, KeySecretError, LoadedSecret};
use crate::problem::{CONFIG, USAGE, problems};
use lucia_people::key_secret::KeySecret;

/// The controller's default socket.
const SOCKET: &str = "/run/lucia/controller.sock";
/// Room for a few hundred contexts.
const CONFIG_MAX: usize = 64 * 1024;

checked_text! {
    /// The name of a context, and of the directory that holds its files.
    ContextName, BadContextName, "a context name: up to 64 of a-z, 0-9, _, . and -, starting with a letter or digit",
    |text| {
        text.starts_with(|c: char| c.is_ascii_lowercase() || c.is_ascii_digit())
            && text.bytes().all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'.' | b'-'))
            && text.len() <= 64
    }
}

problems! {
    /// Why no context can be used.
    pub(crate) enum ContextError {
        File(error: FileError) = error.code(), CONFIG, ["cannot use the contexts file: {error}"], ["{}", error.hint()];
        Malformed(file: String, why: String) = "context_invalid", CONFIG, ["{file}: {why}"],
            ["fix the file, or move it away and run luciactl login again"];
        Neither(file: String, name: ContextName) = "context_invalid", CONFIG,
            ["{file}: context {name} must have either socket, or all of controller, root, name and key"],
            ["fix the file, or run luciactl account context remove {name}"];
        Unknown(name: ContextName) = "", USAGE, ["unknown context {name}"],
            ["see luciactl account context list, or create one with luciactl login"];
        NoneInUse = "", USAGE, ["no context is selected"], ["select one with luciactl account context use NAME, or create one with luciactl login"];
        Secret(error: KeySecretError) = error.code(), CONFIG, ["{error}"], ["{}", error.hint()];
        NoHome = "", CONFIG, ["cannot find the contexts file: neither XDG_CONFIG_HOME nor HOME is set"], ["pass --config FILE"];
        Taken(name: ContextName) = "context_taken", USAGE,
            ["context {name} already exists with a different controller, root or owner"],
            ["choose another name with --context NAME, or, if it is the same fleet, run luciactl account context remove {name}"];
        Write(why: String) = "", CONFIG, ["cannot save the contexts: {why}"];
    }
}

/// Which controller, and as whom.
#[derive(Debug, Args)]
pub(crate) struct ContextArgs {
    /// Use this controller socket [default without a context: /run/lucia/controller.sock].
    #[arg(long, global = true, help_heading = "Global options", value_name = "PATH", conflicts_with = "context")]
    pub(crate) socket: Option<PathBuf>,
    /// Use this context instead of the current one.
    #[arg(long, global = true, help_heading = "Global options", value_name = "NAME")]
    pub(crate) context: Option<ContextName>,
    /// Read the contexts from this file.
    #[arg(long, global = true, help_heading = "Global options", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Use the key for CI in this file, in place of a context [env: LUCIACTL_KEY has the key itself].
    #[arg(long, global = true, help_heading = "Global options", value_name = "FILE", conflicts_with_all = ["socket", "context"])]
    pub(crate) key_file: Option<PathBuf>,
    /// Read the owner key's passphrase from the first line of this file, such as /dev/fd/3.
    #[arg(long, global = true, help_heading = "Global options", value_name = "FILE")]
    pub(crate) passphrase_file: Option<PathBuf>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Context {
    /// The operator, on the controller's own host.
    Socket(PathBuf),
    /// An owner, anywhere.
    Owner(OwnerContext),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OwnerContext {
    pub(crate) controller: ControllerUrl,
    /// The only trusted root.
    pub(crate) root: PathBuf,
    pub(crate) name: OwnerName,
    pub(crate) key: PathBuf,
    /// How long the key stays unlocked after its passphrase was typed.
    pub(crate) unlock_time: Duration,
    /// A key for CI. No file then exists at `key`, but the notes are beside it.
    pub(crate) secret: Option<LoadedSecret>,
}

/// One context as stored in the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct ContextEntry {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) socket: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) controller: Option<ControllerUrl>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) root: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<OwnerName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<PathBuf>,
}

/// The whole file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct Contexts {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) current: Option<ContextName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unlock_minutes: Option<u16>,
    #[serde(default)]
    pub(crate) contexts: BTreeMap<ContextName, ContextEntry>,
}

impl Contexts {
    pub(crate) fn unlock_time(&self) -> Duration {
        Duration::from_secs(60 * u64::from(self.unlock_minutes.unwrap_or(10)))
    }
}

/// The contexts file and its path.
#[derive(Debug)]
pub(crate) struct Config {
    pub(crate) path: PathBuf,
    pub(crate) contexts: Contexts,
}

impl Config {
    /// Reads the file named by `context_args` or the environment. A missing file has no contexts.
    ///
    /// # Errors
    /// If the file exists but cannot be trusted or read.
    pub(crate) fn load(context_args: &ContextArgs) -> Result<Self, ContextError> {
        let from = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
        let explicit = context_args.config.clone().or_else(|| from("LUCIACTL_CONFIG").map(PathBuf::from));
        let path = explicit
            .or_else(|| default_config_path(from("XDG_CONFIG_HOME"), from("HOME")))
            .ok_or(ContextError::NoHome)?;
        Self::read(path)
    }

    fn read(path: PathBuf) -> Result<Self, ContextError> {
        let Some(text) = files::read_optional(&path, CONFIG_MAX).map_err(ContextError::File)? else {
            return Ok(Self { path, contexts: Contexts::default() });
        };
        if let Some(parent) = parent_dir(&path) {
            files::check_directory_permissions(parent).map_err(ContextError::File)?;
        }
        let contexts: Contexts = toml::from_str(&text)
            .map_err(|error| ContextError::Malformed(files::display_path(&path), escape(error.message())))?;
        Ok(Self { path, contexts })
    }

    pub(crate) fn context_dir(&self, name: &ContextName) -> PathBuf {
        self.config_dir().join(name.as_str())
    }

    pub(crate) fn config_dir(&self) -> &Path {
        parent_dir(&self.path).unwrap_or_else(|| Path::new("."))
    }

    pub(crate) fn get(&self, name: &ContextName) -> Result<Context, ContextError> {
        let entry = self.contexts.contexts.get(name).ok_or_else(|| ContextError::Unknown(name.clone()))?.clone();
        let home = self.config_dir();
        match (entry.socket, entry.controller, entry.root, entry.name, entry.key) {
            (Some(socket), None, None, None, None) => Ok(Context::Socket(home.join(socket))),
            (None, Some(controller), Some(root), Some(name), Some(key)) => {
                let (root, key, unlock_time) = (home.join(root), home.join(key), self.contexts.unlock_time());
                Ok(Context::Owner(OwnerContext { controller, root, name, key, unlock_time, secret: None }))
            }
            _ => Err(ContextError::Neither(files::display_path(&self.path), name.clone())),
        }
    }

    fn context_of_secret(&self, secret: KeySecret) -> Result<Context, FileError> {
        // No context's name starts with a dot.
        let directory =
            self.config_dir().join(format!(".key-{}", secret.key.public().fingerprint().verification_code()));
        let (root, key) = (directory.join("root.pem"), directory.join("owner.key"));
        files::ensure_private_directory(&directory)?;
        if !root.exists() {
            files::replace(&root, &secret.root.pem())?;
        }
        let (controller, name, secret) =
            (secret.controller.clone(), secret.name.clone(), Some(LoadedSecret(secret.into())));
        Ok(Context::Owner(OwnerContext { controller, root, name, key, unlock_time: Duration::ZERO, secret }))
    }

    /// Writes the file.
    ///
    /// # Errors
    /// If it cannot be written.
    pub(crate) fn save(&self) -> Result<(), ContextError> {
        let text = toml::to_string(&self.contexts).map_err(|error| ContextError::Write(error.to_string()))?;
        files::ensure_private_directory(self.config_dir()).map_err(ContextError::File)?;
        files::replace(&self.path, &text).map_err(ContextError::File)
    }
}

/// Resolves `context_args` to the socket it names, the context it names, a key for CI, the current context or the default socket, in that
/// order.
pub(crate) fn resolve_context(context_args: &ContextArgs) -> Result<(Option<ContextName>, Context), ContextError> {
    if let Some(socket) = &context_args.socket {
        return Ok((None, Context::Socket(socket.clone())));
    }
    if context_args.context.is_none()
        && let Some(secret) = secret::read(context_args.key_file.as_deref()).map_err(ContextError::Secret)?
    {
        return Ok((None, Config::load(context_args)?.context_of_secret(secret).map_err(ContextError::File)?));
    }
    let config = match Config::load(context_args) {
        // The socket works without a home directory.
        Err(ContextError::NoHome) if context_args.context.is_none() => {
            return Ok((None, Context::Socket(SOCKET.into())));
        }
        config => config?,
    };
    match context_args.context.as_ref().or(config.contexts.current.as_ref()) {
        Some(name) => Ok((Some(name.clone()), config.get(name)?)),
        None => Ok((None, Context::Socket(SOCKET.into()))),
    }
}

/// Returns `$XDG_CONFIG_HOME/lucia/luciactl.toml`, falling back to `~/.config`. Relative paths are ignored.
fn default_config_path(xdg_config_home: Option<OsString>, home: Option<OsString>) -> Option<PathBuf> {
    let absolute = |value: OsString| Some(PathBuf::from(value)).filter(|path| path.is_absolute());
    let config = xdg_config_home.and_then(absolute).or_else(|| Some(home.and_then(absolute)?.join(".config")))?;
    Some(config.join("lucia/luciactl.toml"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_path_follows_the_environment() {
        for (xdg, home, want) in [
            (Some("/x"), Some("/h"), Some("/x/lucia/luciactl.toml")),
            (None, Some("/h"), Some("/h/.config/lucia/luciactl.toml")),
            (Some("x"), Some("/h"), Some("/h/.config/lucia/luciactl.toml")),
            (Some("x"), Some("h"), None),
            (None, None, None),
        ] {
            assert_eq!(
                default_config_path(xdg.map(Into::into), home.map(Into::into)),
                want.map(PathBuf::from),
                "{xdg:?} {home:?}"
            );
        }
    }

    #[test]
    fn context_is_either_a_socket_or_an_owner() {
        let owner = r#"controller = "https://controller.test:8443"
            root = "home/root.pem"
            name = "alice"
            key = "/keys/alice""#;
        let config = |entry: &str| {
            let contexts = toml::from_str(&format!("[contexts.home]\n{entry}\n")).map_err(|_| ())?;
            let config = Config { path: "/etc/me/luciactl.toml".into(), contexts };
            config.get(&"home".parse().unwrap()).map_err(|_| ())
        };
        assert_eq!(config(r#"socket = "/run/s""#), Ok(Context::Socket("/run/s".into())));
        let Ok(Context::Owner(read)) = config(owner) else { panic!("an owner's") };
        assert_eq!((read.root, read.key), ("/etc/me/home/root.pem".into(), "/keys/alice".into()));
        for member in ["controller", "root", "name", "key"] {
            let without: Vec<&str> = owner.lines().filter(|line| !line.trim().starts_with(member)).collect();
            assert_eq!(config(&without.join("\n")), Err(()), "{member}");
        }
        for bad in [
            "",
            &format!("{owner}\nsocket = \"/run/s\""),
            &format!("{owner}\nverify = false"),
            &owner.replace("https", "http"),
            &owner.replace(":8443", ":8443/path"),
            &owner.replace("alice\"\n", "Alice\"\n"),
        ] {
            assert_eq!(config(bad), Err(()), "{bad}");
        }
        for name in ["", ".", "..", "a/b", ".a", "-a", "A", &"a".repeat(65)] {
            assert!(name.parse::<ContextName>().is_err(), "{name}");
        }
    }
}
