//! The fixed lists of programs, each with its full arguments, and of service actions.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::iter;
use std::time::Duration;

use lucia_proto::base::digest::Digest;
use lucia_proto::base::names::{AccountName, ContainerName, UnitName};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::directory::GroupDn;
use lucia_proto::node::logs::{LogPosition, LogPriority, SearchText};
use lucia_proto::stacks::names::StackName;

use super::job::Sandbox;
use crate::host::root::{AGENT_BINARY, RELEASES_HOME};

/// The daemon's unit.
pub const AGENT_UNIT: &str = "lucia-node-agent.service";
/// The unit that watches a new release.
pub const WATCHER_UNIT: &str = "lucia-agent-watch.service";
/// The configuration that sshd starts with.
pub const SSHD_CONFIG: &str = "/etc/ssh/sshd_config";
/// Docker's client.
pub const DOCKER: &str = "/usr/bin/docker";
/// The program through which NVIDIA's driver reports.
pub const NVIDIA_SMI: &str = "/usr/bin/nvidia-smi";
/// Reads a disk's S.M.A.R.T. data.
pub const SMARTCTL: &str = "/usr/sbin/smartctl";
const SSSD_STATE: &str = "/var/lib/sss";
/// The caches of the fleet's domain, and those that sssd rebuilds at each start.
const SSSD_CACHES: [&str; 7] = [
    "db/cache_lucia.ldb",
    "db/timestamps_lucia.ldb",
    "db/config.ldb",
    "mc/passwd",
    "mc/group",
    "mc/initgroups",
    "mc/sid",
];
/// Maximum names per lookup, since the argument list is limited.
pub const LOOK_UP_MAX: usize = 64;

lucia_proto::checked_text! {
    /// The kernel's name for a SCSI, SATA or NVMe disk.
    DiskName, BadDiskName, "a disk's name, such as sda or nvme0n1",
    |text| {
        let is_nvme = |numbers: &str| numbers.splitn(2, 'n').all(crate::host::read::is_all_digits);
        let is_scsi = |letters: &str| !letters.is_empty() && letters.bytes().all(|byte| byte.is_ascii_lowercase());
        text.strip_prefix("nvme").is_some_and(is_nvme) || text.strip_prefix("sd").is_some_and(is_scsi)
    }
}

/// A program and its variable arguments. Having one proves that every argument was validated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Program {
    /// Checks that sshd would start with its configuration.
    CheckSshd,
    /// Prints sshd's effective configuration.
    ShowSshd,
    /// Prints sshd's effective configuration for one account.
    ShowSshdFor(AccountName),
    /// Prints the groups of an account.
    ListGroups(AccountName),
    /// Checks that sssd resolves this group.
    LookUpGroup(GroupDn),
    /// Looks up these accounts in sssd. Only the first [`LOOK_UP_MAX`] are queried.
    LookUpAccounts(Vec<AccountName>),
    /// Deletes what sssd cached of the fleet's directory, which includes password hashes and the reader's password.
    ClearSssdCache,
    /// Refreshes old package lists and prints which updates are waiting.
    CheckUpdates {
        /// Refresh the lists regardless of their age.
        refresh: bool,
    },
    /// Prints how a stack's images compare with their registries.
    CheckImages(StackName),
    /// Has the agent of a signed release, which is not the current one yet, read the node's settings and state.
    CheckRelease(Digest),
    /// Entries of the journal that are at least this severe, in the export format.
    ReadJournal(JournalFilter, Option<LogPriority>, JournalRange),
    /// Prints the out-of-memory kills of this boot since then, the latest first.
    ReadOomKills(UnixTime),
    /// Prints a disk's S.M.A.R.T. data, unless it sleeps.
    ReadSmart {
        /// The disk.
        disk: DiskName,
        /// Whether it is known to be a SATA disk, which finding out might wake.
        is_ata: bool,
    },
    /// Prints the version of Compose.
    ShowComposeVersion,
    /// Starts a stack's container, which Docker could not start because a share was unreachable.
    StartContainer(ContainerName),
    /// Asks NVIDIA's driver about its GPUs.
    QueryNvidia(NvidiaQuery),
    /// Encrypts its input with the TPM.
    SealKey,
    /// Like [`Program::SealKey`], bound to PCR 22. Only a dynamic launch, as by tboot, can change that one.
    SealKeyToUnusedPcr,
    /// Decrypts its input with the TPM.
    UnsealKey,
}

/// What `nvidia-smi` prints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NvidiaQuery {
    /// Each GPU's id, memory in MiB, driver version and model.
    Gpus,
    /// Each GPU's id and compute capability.
    Capabilities,
    /// Each GPU's use in percent and temperature in degrees Celsius.
    Usage,
    /// The table for people.
    Summary,
}

impl NvidiaQuery {
    fn arguments(self) -> Vec<String> {
        let columns = match self {
            Self::Gpus => "uuid,memory.total,driver_version,name",
            Self::Capabilities => "uuid,compute_cap",
            Self::Usage => "utilization.gpu,temperature.gpu",
            Self::Summary => return Vec::new(),
        };
        vec![format!("--query-gpu={columns}"), "--format=csv,noheader,nounits".to_owned()]
    }
}

/// Whose entries are read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JournalFilter {
    /// All, with the name of each entry's program.
    All,
    /// The kernel's, of any boot.
    Kernel,
    /// One unit's.
    Unit(UnitName),
}

/// Which entries of a journal are read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JournalRange {
    /// This many entries, newest first, back from this time or from the end.
    Last(usize, Option<UnixTime>),
    /// Oldest first, from this time on.
    Since(UnixTime),
    /// Oldest first, from the entry of this cursor on.
    From(LogPosition),
    /// Like [`JournalRange::Last`], of the entries that contain a text.
    Matching { text: SearchText, lines: usize, since: Option<UnixTime>, until: Option<UnixTime> },
}

/// Returns a pattern that matches this text in any case. journalctl matches bytes, and so knows only the cases of ASCII.
/// Every byte is written as its number, so that no character has a meaning for journalctl or systemd.
fn search_pattern(text: &SearchText) -> String {
    let any_case = |letter: char| {
        let upper = letter.to_uppercase().to_string();
        let cases = BTreeSet::from([
            letter.to_string(),
            letter.to_lowercase().to_string(),
            upper.to_lowercase(),
            upper.replace('Σ', "ς"),
            upper,
        ]);
        let spell = |case: &String| case.bytes().map(|byte| format!("\\x{byte:02x}")).collect::<String>();
        format!("(?:{})", cases.iter().map(spell).collect::<Vec<_>>().join("|"))
    };
    text.as_str().chars().map(any_case).collect()
}

/// The kernel's line for a kill, and PID 1's, by fields that no other process can set.
const OOM_KILLS: &str = "--quiet --all --boot --no-hostname --output=short-unix --reverse --lines=200 --grep=^oom-kill:|OOM \
                         _TRANSPORT=kernel + _PID=1 MESSAGE_ID=fe6faa94e7774663a0da52717891d8ef";

/// Room for 5,000 entries with their cursors.
pub const JOURNAL_BYTES_MAX: usize = 3 << 20;

/// One program as PID 1 is asked to run it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invocation {
    /// A short label for unit names and messages.
    pub label: &'static str,
    /// The program's path.
    pub path: Cow<'static, str>,
    /// Its arguments, without its own name.
    pub arguments: Vec<String>,
    /// The time after which it is killed.
    pub limit: Duration,
    /// Maximum bytes of output kept.
    pub output_max: usize,
    /// Whether it needs `/run/sshd`, which exists only once sshd has run.
    pub needs_run_sshd: bool,
    /// The only directory that it may write to.
    pub writable: Option<&'static str>,
    /// What else it may do.
    pub sandbox: Sandbox,
}

/// The environment added to PID 1's fixed one for every program. It sets one locale and bypasses sssd's memory cache,
/// which also answers while sssd is down.
pub const ENVIRONMENT: [&str; 2] = ["LC_ALL=C", "SSS_NSS_USE_MEMCACHE=NO"];

impl Program {
    /// Returns the complete invocation.
    #[must_use]
    pub fn invocation(&self) -> Invocation {
        let sshd = |word, flag: &str| Invocation {
            label: word,
            path: "/usr/sbin/sshd".into(),
            arguments: [flag, "-f", SSHD_CONFIG].map(str::to_owned).to_vec(),
            limit: Duration::from_secs(20),
            output_max: 64 * 1024,
            needs_run_sshd: true,
            writable: None,
            sandbox: Sandbox::ReadOnly,
        };
        let getent = |word, names: &[String]| Invocation {
            label: word,
            path: "/usr/bin/getent".into(),
            arguments: ["-s", "sss"].into_iter().map(str::to_owned).chain(names.iter().cloned()).collect(),
            limit: Duration::from_secs(30),
            output_max: 64 * 1024,
            needs_run_sshd: false,
            writable: None,
            sandbox: Sandbox::ReadOnly,
        };
        let creds = |word, arguments: &str| Invocation {
            path: "/usr/bin/systemd-creds".into(),
            arguments: format!("{arguments} --name=lucia-node-key - -").split(' ').map(str::to_owned).collect(),
            sandbox: Sandbox::RuntimeCheck,
            ..getent(word, &[])
        };
        match self {
            Self::SealKey => creds("seal-key", "encrypt --with-key=tpm2 --tpm2-pcrs="),
            Self::SealKeyToUnusedPcr => creds("seal-key", "encrypt --with-key=tpm2 --tpm2-pcrs=22"),
            Self::UnsealKey => creds("unseal-key", "decrypt"),
            Self::CheckSshd => Invocation { output_max: 4096, ..sshd("sshd-check", "-t") },
            Self::ClearSssdCache => Invocation {
                label: "sssd-clear",
                path: "/usr/bin/rm".into(),
                arguments: iter::once("-f".to_owned())
                    .chain(SSSD_CACHES.map(|file| format!("{SSSD_STATE}/{file}")))
                    .collect(),
                limit: Duration::from_secs(20),
                output_max: 4096,
                needs_run_sshd: false,
                writable: Some(SSSD_STATE),
                sandbox: Sandbox::ReadOnly,
            },
            Self::ReadJournal(filter, priority, range) => {
                let (fields, filter) = match filter {
                    JournalFilter::All => ("MESSAGE,SYSLOG_IDENTIFIER", None),
                    JournalFilter::Kernel => ("MESSAGE", Some("_TRANSPORT=kernel".to_owned())),
                    JournalFilter::Unit(unit) => ("MESSAGE", Some(format!("--unit={unit}"))),
                };
                let fixed = ["--quiet", "--output=export", &format!("--output-fields={fields}")].map(str::to_owned);
                let range = match range {
                    JournalRange::Last(lines, None) => format!("--reverse --lines={lines}"),
                    JournalRange::Last(lines, Some(until)) => {
                        format!("--reverse --lines={lines} --until=@{}.999999", until.secs())
                    }
                    JournalRange::Since(since) => format!("--since=@{}", since.secs()),
                    JournalRange::From(cursor) => format!("--cursor={cursor}"),
                    JournalRange::Matching { text, lines, since, until } => {
                        let since = since.map(|at| format!(" --since=@{}", at.secs())).unwrap_or_default();
                        let until = until.map(|at| format!(" --until=@{}.999999", at.secs())).unwrap_or_default();
                        format!("--reverse --lines={lines} --grep={}{since}{until}", search_pattern(text))
                    }
                };
                Invocation {
                    label: "journal",
                    path: "/bin/journalctl".into(),
                    arguments: fixed
                        .into_iter()
                        .chain(filter)
                        .chain(priority.map(|priority| format!("--priority={priority}")))
                        .chain(range.split(' ').map(str::to_owned))
                        .collect(),
                    limit: Duration::from_secs(8),
                    output_max: JOURNAL_BYTES_MAX,
                    needs_run_sshd: false,
                    writable: None,
                    sandbox: Sandbox::ReadOnly,
                }
            }
            Self::CheckUpdates { refresh } => Invocation {
                label: "check-updates",
                path: AGENT_BINARY.into(),
                arguments: iter::once("check-updates")
                    .chain(refresh.then_some("--refresh"))
                    .map(str::to_owned)
                    .collect(),
                limit: Duration::from_secs(600),
                output_max: 4 << 20,
                needs_run_sshd: false,
                writable: None,
                // The machine's own hooks of `apt-get update` may write anywhere.
                sandbox: Sandbox::PackageManager,
            },
            Self::CheckImages(stack) => Invocation {
                path: AGENT_BINARY.into(),
                arguments: ["check-images", stack.as_str()].map(str::to_owned).to_vec(),
                limit: Duration::from_secs(300),
                // It reads root's logins.
                sandbox: Sandbox::Stack,
                ..getent("check-images", &[])
            },
            Self::CheckRelease(id) => Invocation {
                path: format!("{RELEASES_HOME}/releases/{id}/lucia-node-agent").into(),
                arguments: ["release", "check"].map(str::to_owned).to_vec(),
                ..getent("check-release", &[])
            },
            Self::ReadOomKills(since) => Invocation {
                path: "/bin/journalctl".into(),
                arguments: OOM_KILLS
                    .split(' ')
                    .map(str::to_owned)
                    .chain([format!("--since=@{}", since.secs())])
                    .collect(),
                ..getent("oom-kills", &[])
            },
            Self::ReadSmart { disk, is_ata } => Invocation {
                path: SMARTCTL.into(),
                arguments: ["--json=c", "--nocheck=standby,3", "--health", "--attributes"]
                    .into_iter()
                    .chain([if *is_ata { "--device=sat" } else { "--device=auto" }, &format!("/dev/{disk}")])
                    .map(str::to_owned)
                    .collect(),
                sandbox: Sandbox::RuntimeCheck,
                ..getent("smartctl", &[])
            },
            Self::ShowComposeVersion => Invocation {
                path: DOCKER.into(),
                // Some clients ping the engine before any command, which would start a stopped one.
                arguments: ["--host=unix:///dev/null", "compose", "version", "--short"].map(str::to_owned).to_vec(),
                sandbox: Sandbox::RuntimeCheck,
                ..getent("compose-version", &[])
            },
            Self::StartContainer(id) => Invocation {
                path: DOCKER.into(),
                arguments: ["--host=unix:///run/docker.sock", "start", "--", id.as_str()].map(str::to_owned).to_vec(),
                limit: Duration::from_secs(10),
                sandbox: Sandbox::RuntimeCheck,
                ..getent("start-container", &[])
            },
            Self::QueryNvidia(query) => Invocation {
                path: NVIDIA_SMI.into(),
                arguments: query.arguments(),
                sandbox: Sandbox::RuntimeCheck,
                ..getent("nvidia-smi", &[])
            },
            Self::ShowSshd => sshd("sshd-show", "-T"),
            Self::ShowSshdFor(account) => {
                let mut run = sshd("sshd-show-account", "-T");
                run.arguments.extend(["-C".to_owned(), format!("user={account}")]);
                run
            }
            Self::ListGroups(account) => Invocation {
                path: "/usr/bin/id".into(),
                arguments: ["--groups", "--name", "--zero", "--", account.as_str()].map(str::to_owned).to_vec(),
                ..getent("id-groups", &[])
            },
            Self::LookUpGroup(group) => Invocation {
                limit: Duration::from_secs(20),
                output_max: 16 * 1024,
                ..getent("getent-group", &["group".to_owned(), group.group_name().to_owned()])
            },
            Self::LookUpAccounts(names) => {
                let names = names.iter().take(LOOK_UP_MAX).map(ToString::to_string);
                getent("getent-passwd", &iter::once("passwd".to_owned()).chain(names).collect::<Vec<_>>())
            }
        }
    }
}

/// An action on a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServiceAction {
    /// sssd reads its configuration only when it starts.
    RestartSssd,
    /// sshd keeps its connections. If it is not running, it stays stopped.
    ReloadSshd,
    /// For `join` and `leave`, never for the daemon.
    StartAgent,
    /// For `join` and `leave`, never for the daemon.
    StopAgent,
    /// For the watcher. Refused while a start or a restart is pending, instead of canceling it.
    StopAgentUnlessStarting,
    /// For the watcher.
    RestartAgent,
    /// Does nothing unless a trial has begun.
    StartWatcher,
    /// For `release confirm` and `release rollback`.
    StopWatcher,
    /// Has first contact compare its CA with the node's key.
    RefreshContact,
}

/// A call that makes PID 1 queue a job for a unit.
#[derive(Clone, Copy, Debug)]
pub struct UnitJob {
    pub unit: &'static str,
    /// The method of PID 1's manager.
    pub method: &'static str,
    /// What it does, for messages.
    pub doing: &'static str,
}

impl ServiceAction {
    /// Returns what PID 1 does about a conflicting job: see `--job-mode` in systemctl(1).
    pub(super) const fn job_mode(self) -> &'static str {
        if matches!(self, Self::StopAgentUnlessStarting) { "fail" } else { "replace" }
    }

    /// Returns what to ask of PID 1.
    #[must_use]
    pub const fn unit_method_and_description(self) -> UnitJob {
        match self {
            Self::RestartSssd => UnitJob { unit: "sssd.service", method: "RestartUnit", doing: "restart sssd.service" },
            Self::StartAgent => {
                UnitJob { unit: AGENT_UNIT, method: "StartUnit", doing: "start lucia-node-agent.service" }
            }
            Self::StopAgent | Self::StopAgentUnlessStarting => {
                UnitJob { unit: AGENT_UNIT, method: "StopUnit", doing: "stop lucia-node-agent.service" }
            }
            Self::RestartAgent => {
                UnitJob { unit: AGENT_UNIT, method: "RestartUnit", doing: "restart lucia-node-agent.service" }
            }
            Self::StartWatcher => {
                UnitJob { unit: WATCHER_UNIT, method: "StartUnit", doing: "start lucia-agent-watch.service" }
            }
            Self::StopWatcher => {
                UnitJob { unit: WATCHER_UNIT, method: "StopUnit", doing: "stop lucia-agent-watch.service" }
            }
            Self::RefreshContact => UnitJob {
                unit: "lucia-node-contact-refresh.service",
                method: "RestartUnit",
                doing: "restart lucia-node-contact-refresh.service",
            },
            Self::ReloadSshd => {
                UnitJob { unit: "ssh.service", method: "ReloadOrTryRestartUnit", doing: "reload ssh.service" }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Changing this list changes what root runs on every node.
    #[test]
    fn every_program_is_run_with_exactly_these_arguments() {
        let group = "cn=lucia-owners,ou=Groups,dc=lucia,dc=home,dc=arpa".parse().unwrap();
        let names: Vec<AccountName> = ["alice", "bob.b"].map(|name| name.parse().unwrap()).to_vec();
        for (program, line) in [
            (Program::CheckSshd, "/usr/sbin/sshd -t -f /etc/ssh/sshd_config"),
            (Program::SealKey, "/usr/bin/systemd-creds encrypt --with-key=tpm2 --tpm2-pcrs= --name=lucia-node-key - -"),
            (
                Program::SealKeyToUnusedPcr,
                "/usr/bin/systemd-creds encrypt --with-key=tpm2 --tpm2-pcrs=22 --name=lucia-node-key - -",
            ),
            (Program::UnsealKey, "/usr/bin/systemd-creds decrypt --name=lucia-node-key - -"),
            (Program::ShowSshd, "/usr/sbin/sshd -T -f /etc/ssh/sshd_config"),
            (Program::ShowSshdFor(names[0].clone()), "/usr/sbin/sshd -T -f /etc/ssh/sshd_config -C user=alice"),
            (Program::ListGroups(names[0].clone()), "/usr/bin/id --groups --name --zero -- alice"),
            (Program::LookUpGroup(group), "/usr/bin/getent -s sss group lucia-owners"),
            (Program::LookUpAccounts(names), "/usr/bin/getent -s sss passwd alice bob.b"),
            (Program::ShowComposeVersion, "/usr/bin/docker --host=unix:///dev/null compose version --short"),
            (Program::QueryNvidia(NvidiaQuery::Summary), "/usr/bin/nvidia-smi"),
            (
                Program::QueryNvidia(NvidiaQuery::Gpus),
                "/usr/bin/nvidia-smi --query-gpu=uuid,memory.total,driver_version,name --format=csv,noheader,nounits",
            ),
            (
                Program::QueryNvidia(NvidiaQuery::Capabilities),
                "/usr/bin/nvidia-smi --query-gpu=uuid,compute_cap --format=csv,noheader,nounits",
            ),
            (
                Program::QueryNvidia(NvidiaQuery::Usage),
                "/usr/bin/nvidia-smi --query-gpu=utilization.gpu,temperature.gpu --format=csv,noheader,nounits",
            ),
        ] {
            let run = program.invocation();
            assert_eq!([vec![run.path.to_string()], run.arguments].concat().join(" "), line);
            assert!(run.path.starts_with('/') && run.limit <= Duration::from_secs(30) && run.output_max <= 64 * 1024);
        }
        assert_eq!(ENVIRONMENT, ["LC_ALL=C", "SSS_NSS_USE_MEMCACHE=NO"]);
        for (act, line) in [
            (ServiceAction::RestartSssd, ("sssd.service", "RestartUnit")),
            (ServiceAction::ReloadSshd, ("ssh.service", "ReloadOrTryRestartUnit")),
        ] {
            assert_eq!((act.unit_method_and_description().unit, act.unit_method_and_description().method), line);
        }
    }

    #[test]
    fn lookup_argument_list_is_bounded() {
        let names = (0..1000).map(|n| format!("user{n}").parse().unwrap()).collect();
        assert_eq!(Program::LookUpAccounts(names).invocation().arguments.len(), 3 + LOOK_UP_MAX);
    }
}
