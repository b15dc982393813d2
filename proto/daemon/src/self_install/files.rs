//! Which files of `systemd/` belong to which program, and where they go. The packages get theirs from here too.

/// A program, and what it needs on a machine besides itself.
#[derive(Debug)]
pub struct Installation {
    /// The name of the program, and of its package.
    pub(super) program: &'static str,
    pub(super) files: &'static [SystemdFile],
}

#[derive(Debug)]
pub(super) struct SystemdFile {
    /// Its path in `systemd/`.
    pub(super) name: &'static str,
    text: &'static str,
    pub(super) start: Start,
}

/// When a unit first runs. Most do nothing until `setup` or `join` has written their settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start {
    Now,
    AtBoot,
    /// `setup` or the operator enables it.
    OnceEnabled,
    /// Another unit starts it, or it is not a unit.
    Never,
}

macro_rules! installation {
    ($program:literal: $($name:literal $start:ident),+ $(,)?) => {
        Installation {
            program: $program,
            files: &[$(SystemdFile {
                name: $name,
                text: include_str!(concat!("../../../../systemd/", $name)),
                start: Start::$start,
            }),+],
        }
    };
}

/// `lucia-node-agent`.
pub const AGENT: Installation = installation!("lucia-node-agent":
    "lucia-node-agent.tmpfiles" Never,
    "lucia-agent-watch.service" Now,
    "lucia-node-agent.service" Now,
);

/// `lucia-controller`.
pub const CONTROLLER: Installation = installation!("lucia-controller":
    "lucia-controller.sysusers" Never,
    "lucia-controller.tmpfiles" Never,
    "lucia-relay.service" OnceEnabled,
    "lucia-controller.service" Now,
);

/// `lucia-enrollment-worker`.
pub const WORKER: Installation = installation!("lucia-enrollment-worker":
    "lucia-enrollment-worker.sysusers" Never,
    "lucia-enrollment-worker.tmpfiles" Never,
    "run-provisioning-helper" Never,
    "lucia-provisioning-helper.socket" Never,
    "lucia-provisioning-helper@.service" Never,
    "lucia-backup.service" Never,
    "lucia-backup.timer" OnceEnabled,
    "lucia-ca-renew.service" Never,
    "lucia-ca-renew.timer" Now,
    "user/lucia-enrollment-worker.service" Never,
    "lucia-enrollment-worker.service" Now,
);

/// `lucia-connector`.
pub const CONNECTOR: Installation = installation!("lucia-connector":
    "lucia-connector.sysusers" Never,
    "lucia-connector.tmpfiles" Never,
    "lucia-connector.service" Now,
);

/// `lucia-node-contact`. It waits for the next boot, so that an image that is being built gets no key.
pub const CONTACT: Installation = installation!("lucia-node-contact":
    "lucia-node-contact.sysusers" Never,
    "lucia-node-contact-join.service" Never,
    "lucia-node-contact-key.path" Never,
    "lucia-node-contact-bundle.path" Never,
    "lucia-node-contact-refresh.service" Never,
    "lucia-node-contact-refresh.timer" Never,
    "lucia-node-contact.service" AtBoot,
);

/// `lucia-node-provision`.
pub const PROVISION: Installation = installation!("lucia-node-provision":
    "lucia-node-provision.service" Never,
    "lucia-node-provision.timer" Now,
);

impl SystemdFile {
    /// Returns its path below the prefix.
    pub(super) fn path(&self) -> String {
        match self.name.rsplit_once('.') {
            Some((program, kind @ ("sysusers" | "tmpfiles"))) => format!("lib/{kind}.d/{program}.conf"),
            Some(_) if self.name.starts_with("user/") => format!("lib/systemd/{}", self.name),
            Some(_) => format!("lib/systemd/system/{}", self.name),
            None => format!("share/lucia/{}", self.name),
        }
    }

    pub(super) fn mode(&self) -> u32 {
        if self.text.starts_with("#!") { 0o755 } else { 0o644 }
    }

    /// Whether `systemctl` takes its name, which it does not for a template.
    pub(super) fn is_system_unit(&self) -> bool {
        self.path().starts_with("lib/systemd/system/") && !self.name.contains('@')
    }

    pub(super) fn text(&self, prefix: &str) -> String {
        let moved = ["/bin/lucia-", "/share/doc/", "/share/lucia/run-"];
        moved
            .iter()
            .fold(self.text.to_owned(), |text, path| text.replace(&format!("/usr{path}"), &format!("{prefix}{path}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_file_of_systemd_belongs_to_one_program() {
        let files = [AGENT, CONTROLLER, WORKER, CONNECTOR, CONTACT, PROVISION].map(|it| it.files);
        let mut listed: Vec<_> = files.iter().copied().flatten().map(|file| file.name.to_owned()).collect();
        let in_dir = |dir: &'static str| {
            let entries = std::fs::read_dir(format!("{}/../../systemd/{dir}", env!("CARGO_MANIFEST_DIR"))).unwrap();
            entries.map(move |entry| format!("{dir}{}", entry.unwrap().file_name().display()))
        };
        let mut found: Vec<_> = in_dir("").chain(in_dir("user/")).collect();
        found.retain(|name| !["README.md", "user"].contains(&name.as_str()));
        found.sort();
        listed.sort();
        assert_eq!(listed, found);
        for file in files.iter().copied().flatten().filter(|file| file.is_system_unit()) {
            assert_eq!(file.text.contains("\n[Install]\n"), file.start != Start::Never, "{}", file.name);
        }
    }
}
