//! A job's unit: PID 1 runs `lucia-node-agent job ID` in it, so that it outlives the daemon.

use std::time::Duration;

use lucia_proto::orders::{OrderId, OrderKind};
use zbus::Variant;

use crate::host::root::{AGENT_BINARY, JOBS, RELEASES_HOME};

/// Time from TERM to KILL when PID 1 stops the unit.
const STOP_LIMIT: Duration = Duration::from_secs(10);
/// PID 1's timer runs this much longer than the job's own, so that the job can record a timeout.
const BACKSTOP: Duration = Duration::from_secs(20);

/// Properties of a transient unit, as `StartTransientUnit` takes them.
pub(super) type Properties = Vec<(&'static str, Variant<'static>)>;

/// What a unit may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sandbox {
    /// Read the system and talk to its services.
    ReadOnly,
    /// Like [`Sandbox::ReadOnly`], with devices for nvidia-smi, smartctl and the TPM, and a thread per processor for Docker's client.
    RuntimeCheck,
    /// Like [`Sandbox::ReadOnly`], and change the agent's releases.
    AgentUpdate,
    /// Change the system as apt does. It has no memory limit, because killing dpkg leaves packages half installed.
    PackageManager,
    /// Run Docker's client and write a stack's files, which for an adopted project can be anywhere.
    Stack,
    /// Read and write any file.
    Files,
    /// Start an owner's scripts in scopes of their own, which would inherit any confinement.
    ScriptParent,
    /// Run an owner's script as its account's shell would. The limits bound accidents; nothing could confine root.
    Script {
        /// Its memory limit.
        memory_mib: u32,
    },
}

impl Sandbox {
    /// Returns whether a job in it can install another agent, and so must wait for a trial to end.
    #[must_use]
    pub const fn can_replace_agent(self) -> bool {
        matches!(self, Self::AgentUpdate | Self::PackageManager)
    }

    pub(super) fn unit_properties(self) -> Properties {
        match self {
            Self::ReadOnly | Self::RuntimeCheck | Self::AgentUpdate => vec![
                ("NoNewPrivileges", true.into()),
                ("ProtectSystem", "strict".into()),
                ("ProtectHome", "read-only".into()),
                ("PrivateTmp", true.into()),
                ("PrivateDevices", (self != Self::RuntimeCheck).into()),
                ("TasksMax", if self == Self::RuntimeCheck { 512_u64 } else { 16 }.into()),
                ("MemoryMax", (256_u64 << 20).into()),
                // Some of these have the node's unsealed key in memory.
                ("MemorySwapMax", 0_u64.into()),
            ],
            Self::PackageManager => {
                vec![("UMask", 0o022_u32.into()), ("CPUWeight", 20_u64.into()), ("IOWeight", 20_u64.into())]
            }
            Self::Stack | Self::Files => vec![("UMask", 0o077_u32.into())],
            Self::ScriptParent => vec![("UMask", 0o022_u32.into())],
            Self::Script { memory_mib } => vec![
                ("Slice", "lucia-exec.slice".into()),
                ("MemoryMax", (u64::from(memory_mib) << 20).into()),
                ("TasksMax", 512_u64.into()),
                ("CPUWeight", 20_u64.into()),
                ("IOWeight", 20_u64.into()),
                ("UMask", 0o022_u32.into()),
                // Within the cgroup, so that a fork bomb cannot starve the job that must end it. The script runs at 0.
                ("Nice", (-20_i32).into()),
                ("MemorySwapMax", 0_u64.into()),
            ],
        }
    }
}

/// A job as PID 1 is asked to run it. No text of the order reaches PID 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Job {
    /// The order.
    pub order: OrderId,
    /// Its kind.
    pub kind: OrderKind,
    /// What it may do and use.
    pub limits: JobLimits,
}

/// What a kind of job may do and use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JobLimits {
    /// The unit's sandbox.
    pub sandbox: Sandbox,
    /// How long the job may run.
    pub time: Duration,
    /// How many jobs of its kind run at once.
    pub at_once: usize,
}

impl Job {
    /// Returns the unit's name, based on the code that people see. Its directory in `/run` has the same name.
    #[must_use]
    pub fn unit_name(&self) -> String {
        format!("lucia-{}-{}.service", self.kind.as_str(), self.order.verification_code())
    }

    pub(super) fn unit_properties(&self) -> Properties {
        let mut properties =
            base_unit_properties(AGENT_BINARY, &["job".to_owned(), self.order.to_string()], self.limits.sandbox);
        // PID 1 must never kill dpkg, or a daemon that a package started.
        let kills = self.limits.sandbox != Sandbox::PackageManager;
        let limit = |span| to_micros_value(if kills { span } else { Duration::MAX });
        properties.extend([
            ("Description", format!("Lucia order {}: {}", self.order.verification_code(), self.kind.title()).into()),
            ("Type", "exec".into()),
            ("RuntimeMaxUSec", limit(self.limits.time + BACKSTOP)),
            ("TimeoutStopUSec", limit(STOP_LIMIT)),
            // The job must outlive what it records: TERM goes to it alone, and the OOM killer takes only the script.
            ("KillMode", if kills { "mixed" } else { "process" }.into()),
            ("SendSIGKILL", kills.into()),
            ("OOMPolicy", "continue".into()),
            ("OOMScoreAdjust", (-1000_i32).into()),
        ]);
        match self.limits.sandbox {
            Sandbox::ReadOnly | Sandbox::RuntimeCheck => properties.push(("ReadWritePaths", vec![JOBS].into())),
            Sandbox::AgentUpdate => properties.push(("ReadWritePaths", vec![JOBS, RELEASES_HOME].into())),
            Sandbox::PackageManager | Sandbox::Stack | Sandbox::Files | Sandbox::ScriptParent => {}
            Sandbox::Script { .. } => properties.extend([
                ("RuntimeDirectory", vec![self.unit_name()].into()),
                ("RuntimeDirectoryMode", 0o711_u32.into()),
            ]),
        }
        properties
    }
}

pub(super) fn base_unit_properties(path: &str, arguments: &[String], sandbox: Sandbox) -> Properties {
    let argv: Vec<_> = std::iter::once(path.to_owned()).chain(arguments.iter().cloned()).collect();
    let ignore_failure = false;
    let mut properties = vec![
        // Not `ExecStartEx`: systemd 252 cannot read that back, so a `daemon-reload` would invalidate the unit.
        ("ExecStart", vec![(path.to_owned(), argv, ignore_failure)].into()),
        // Failed units must not pile up in PID 1.
        ("CollectMode", "inactive-or-failed".into()),
        ("StandardInput", "null".into()),
        ("LimitCORE", 0_u64.into()),
    ];
    properties.extend(sandbox.unit_properties());
    properties
}

pub(super) fn to_micros_value(span: Duration) -> Variant<'static> {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_unit_properties_match_the_snapshot() {
        let mut text = String::new();
        for sandbox in [
            Sandbox::Script { memory_mib: 1024 },
            Sandbox::ReadOnly,
            Sandbox::PackageManager,
            Sandbox::AgentUpdate,
            Sandbox::Stack,
        ] {
            let limits = JobLimits { sandbox, time: Duration::from_secs(1800), at_once: 1 };
            let job = Job { order: OrderId::from_head_json("{}"), kind: OrderKind::Exec, limits };
            text += &format!("# {sandbox:?}: {}\n", job.unit_name());
            text.extend(job.unit_properties().iter().map(|(name, value)| format!("{name} = {value}\n")));
        }
        expect_test::expect_file!["job-units.txt"].assert_eq(&text);
    }
}
