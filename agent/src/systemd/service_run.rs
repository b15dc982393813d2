//! The current run of a service, from its unit's properties (org.freedesktop.systemd1(5)).

use std::collections::BTreeMap;

use zbus::OwnedVariant;

/// `CLD_EXITED` (waitid(2)): the program exited normally.
pub(super) const EXITED: i32 = 1;

/// A service at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceRun {
    /// Whether its unit file exists and is not masked.
    pub is_loaded: bool,
    /// What it is doing.
    pub phase: RunPhase,
    /// Identifies its current or last run.
    pub invocation_id: String,
    /// How often systemd has restarted it since it was last started by hand.
    pub restarts: u32,
    /// Whether a condition of its unit made systemd skip its last start.
    pub was_skipped: bool,
}

/// What a service is doing. The text says how its last run ended, such as "exited with code 101".
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunPhase {
    /// It is starting or stopping.
    Transitioning,
    /// It has said that it is ready.
    Running,
    /// It has ended, and systemd will start it again.
    Restarting(String),
    /// It has ended badly or by its own choice, and systemd will not start it again.
    Failed(String),
    /// It was stopped, or has never started.
    Stopped,
}

impl ServiceRun {
    pub(super) fn from_properties(properties: &BTreeMap<String, OwnedVariant>) -> Option<Self> {
        let text = |name: &str| <&str>::try_from(&**properties.get(name)?).ok();
        let number = |name: &str| i32::try_from(&**properties.get(name)?).ok();
        let (has_exited, status) = (number("ExecMainCode")? == EXITED, number("ExecMainStatus")?);
        let how = match text("Result")? {
            "timeout" | "watchdog" => "hung".to_owned(),
            "oom-kill" => "ran out of memory".to_owned(),
            _ if has_exited => format!("exited with code {status}"),
            _ if status == 0 => "could not be started".to_owned(),
            _ => format!("was killed by signal {status}"),
        };
        let phase = match (text("ActiveState")?, text("SubState")?) {
            (_, sub) if sub.contains("auto-restart") => RunPhase::Restarting(how),
            ("active" | "reloading", _) => RunPhase::Running,
            ("failed", _) => RunPhase::Failed(how),
            ("inactive", _) if has_exited && status != 0 => RunPhase::Failed(how),
            ("inactive", _) => RunPhase::Stopped,
            _ => RunPhase::Transitioning,
        };
        let invocation = Vec::<u8>::try_from(properties.get("InvocationID")?.try_clone().ok()?).ok()?;
        // A unit whose conditions were never checked has the result false too.
        let was_checked = u64::try_from(&**properties.get("ConditionTimestampMonotonic")?).ok()? > 0;
        let are_met = bool::try_from(&**properties.get("ConditionResult")?).ok()?;
        Some(Self {
            was_skipped: (was_checked && !are_met) || text("Result")? == "exec-condition",
            is_loaded: text("LoadState")? == "loaded",
            phase,
            invocation_id: format_invocation_id(&invocation),
            restarts: u32::try_from(&**properties.get("NRestarts")?).ok()?,
        })
    }
}

/// Spells the id as `INVOCATION_ID` does.
pub(super) fn format_invocation_id(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
