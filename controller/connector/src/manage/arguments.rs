//! The arguments of `add`, and the receiver that they describe.

use std::io::Write as _;
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use lucia_daemon::exit::Exit;
use lucia_people::api::alerts::ReceiverName;
use toml::{Table, Value};

use super::input::{read_file, read_secret};

pub(crate) const EXAMPLES: &str = "\
Examples:
  sudo lucia-connector add ntfy https://ntfy.example.org/servers
  sudo lucia-connector add ntfy https://ntfy.example.org/servers --token
  sudo lucia-connector add slack
  sudo lucia-connector add discord --url-file discord.url --name team
  sudo lucia-connector add gotify https://gotify.example.org
  sudo lucia-connector add webhook https://automation.example.org/lucia
  sudo lucia-connector add email ops@example.org --smtp smtp://mail.example.org

Every user can read arguments, and sudo logs them. So leave out a URL that is a
secret: that of Slack or Discord, or of a topic on a public ntfy server. It is
then asked for, like tokens and passwords. Without a terminal, each is one line
of standard input, the URL first.

If the test message fails, nothing is changed. Adding a receiver again updates
it, and keeps its filters.";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Kind {
    Ntfy,
    Gotify,
    Slack,
    Discord,
    Webhook,
    Email,
}

/// It has no `Debug`, because the target may be a credential.
#[derive(Args)]
pub(crate) struct AddArgs {
    /// The kind of receiver
    kind: Kind,
    /// Its URL, which is asked for if you leave it out; for email, addresses with commas between them
    #[arg(required_if_eq("kind", "email"))]
    target: Option<String>,
    /// The receiver's name [default: its kind]
    #[arg(long)]
    pub(super) name: Option<ReceiverName>,
    /// Read the URL from this file
    #[arg(long, value_name = "FILE", conflicts_with = "target")]
    url_file: Option<PathBuf>,
    /// For ntfy: ask for an access token
    #[arg(long, conflicts_with = "user")]
    token: bool,
    /// For ntfy and email: log in as this user, and ask for the password
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Read the token, the password or the webhook's signing secret from this file, instead of asking
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// For email: the server, as smtp://HOST (STARTTLS), smtps://HOST, or smtp+plain://HOST at a private address
    #[arg(long, value_name = "URL", required_if_eq("kind", "email"))]
    smtp: Option<String>,
    /// For email: the sender [default: --user if that is an address, or else the first recipient]
    #[arg(long, value_name = "ADDRESS")]
    from: Option<String>,
    /// Trust the certificates in this PEM file, instead of this machine's roots
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Trust only the certificate with this SHA-256
    #[arg(long, value_name = "HEX", conflicts_with = "ca_file")]
    certificate_sha256: Option<String>,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
}

/// A receiver that has no name yet.
pub(super) struct NewReceiver {
    /// The setting that has its target.
    pub(super) kind: &'static str,
    /// Without those that name files.
    pub(super) settings: Table,
    /// Each file's setting without `-file`, and its text.
    pub(super) files: Vec<(&'static str, String)>,
}

impl Kind {
    const fn name(self) -> &'static str {
        match self {
            Self::Ntfy => "ntfy",
            Self::Gotify => "gotify",
            Self::Slack => "slack",
            Self::Discord => "discord",
            Self::Webhook => "webhook",
            Self::Email => "email",
        }
    }
}

impl AddArgs {
    /// Refuses an option that this kind does not have, before anything is asked.
    pub(crate) fn check(&self) -> Result<(), Exit> {
        let (is_ntfy, is_email) = (self.kind == Kind::Ntfy, self.kind == Kind::Email);
        let misplaced = [
            ("--smtp", self.smtp.is_some() && !is_email),
            ("--from", self.from.is_some() && !is_email),
            ("--user", self.user.is_some() && !is_ntfy && !is_email),
            ("--token", self.token && !is_ntfy),
            ("--secret-file", self.secret_file.is_some() && self.secret().is_none()),
        ];
        match misplaced.into_iter().find(|(_, is_misplaced)| *is_misplaced) {
            Some(("--secret-file", _)) if is_email => Err(Exit::usage("a password needs --user")),
            Some((option, _)) => Err(Exit::usage(format!("{option} does not apply to {}", self.kind.name()))),
            None => Ok(()),
        }
    }

    /// Returns the secret's setting without `-file`, and what people call it.
    fn secret(&self) -> Option<(&'static str, &'static str)> {
        match self.kind {
            Kind::Ntfy | Kind::Email if self.user.is_some() => Some(("password", "password")),
            Kind::Ntfy if self.token || self.secret_file.is_some() => Some(("token", "access token")),
            Kind::Gotify => Some(("token", "application's token")),
            Kind::Webhook => Some(("secret", "signing secret")),
            Kind::Ntfy | Kind::Email | Kind::Slack | Kind::Discord => None,
        }
    }

    /// Reads the files, and asks for what is missing.
    pub(super) fn read_receiver(&self) -> Result<NewReceiver, Exit> {
        let mut files = Vec::new();
        if let Some(path) = &self.ca_file {
            files.push(("ca", read_file("--ca-file", path)?));
        }
        let target = match self.target.as_deref() {
            Some(target) => self.warn_if_secret(target).to_owned(),
            None => read_secret("URL", "--url-file", self.url_file.as_deref())?,
        };
        if let Some((setting, what)) = self.secret() {
            files.push((setting, read_secret(what, "--secret-file", self.secret_file.as_deref())? + "\n"));
        }
        let (target, from) = if self.kind == Kind::Email {
            let recipients: Vec<_> = target.split(',').map(str::trim).collect();
            let login = self.user.as_deref().filter(|user| user.contains('@'));
            let from = self.from.as_deref().or(login).or_else(|| recipients.first().copied()).map(str::to_owned);
            (Value::from(recipients), from)
        } else {
            (target.into(), None)
        };
        let options = [
            ("from", &from),
            ("smtp", &self.smtp),
            ("user", &self.user),
            ("certificate-sha256", &self.certificate_sha256),
        ];
        let mut settings: Table =
            options.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value.clone()?.into()))).collect();
        settings.insert(self.kind.name().to_owned(), target);
        Ok(NewReceiver { kind: self.kind.name(), settings, files })
    }

    fn warn_if_secret<'a>(&self, url: &'a str) -> &'a str {
        if matches!(self.kind, Kind::Slack | Kind::Discord) || (url.contains("://ntfy.sh/") && self.secret().is_none())
        {
            let _ = writeln!(
                std::io::stderr(),
                "Warning: this URL is a secret, and your shell's history and sudo's log may have it now. Leave it out, and \
                 it is asked for."
            );
        }
        url
    }
}
