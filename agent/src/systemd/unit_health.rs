//! Whether each unit works, for the comparison before and after a change.

/// What a unit or a container is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HealthState {
    /// It works, as far as its supervisor knows.
    Up,
    /// It is on its way up or down.
    Changing,
    /// It has ended without an error, or has never started.
    Stopped,
    /// It does not work. The text completes a sentence that starts with its name.
    Failing(&'static str),
}

/// A unit or a container at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HealthReading {
    pub state: HealthState,
    /// How often its supervisor has restarted it.
    pub restarts: u64,
    /// Whether its last start is so recent that it may be in a loop.
    pub is_young: bool,
    /// Whether it is meant to keep running, unlike one that is started on demand.
    pub is_permanent: bool,
}

impl HealthState {
    /// Reads the states of a unit (org.freedesktop.systemd1(5)).
    pub(super) fn of_unit(active: &str, sub: &str, has_queued_job: bool) -> Self {
        match active {
            _ if sub.contains("auto-restart") => Self::Failing("keeps restarting"),
            "active" | "reloading" => Self::Up,
            "failed" if !has_queued_job => Self::Failing("has failed"),
            "inactive" if !has_queued_job => Self::Stopped,
            _ => Self::Changing,
        }
    }
}

/// Returns whether a running service is meant to keep running. One that a socket, a timer, the bus or another unit starts may
/// exit when it is idle.
pub(super) fn is_permanent_service(file_state: &str, service_type: &str, has_trigger: bool) -> bool {
    matches!(file_state, "enabled" | "enabled-runtime" | "disabled" | "generated")
        && service_type != "dbus"
        && !has_trigger
}
