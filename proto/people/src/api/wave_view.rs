//! How lists and progress views describe an order that is a wave.

use lucia_proto::pki::key::VerificationCode;
use serde::{Deserialize, Serialize};

/// A wave's place in its rollout. An order that has several is described by the first that has not started, or the last.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct WaveView {
    /// The code of the first wave.
    pub rollout: VerificationCode,
    /// Its number, from 1.
    pub number: u32,
    /// How many waves there are.
    pub of: u32,
    /// Whether it has started.
    pub state: WaveState,
    /// Why it has not started, in full sentences; absent once it has.
    pub why: Option<String>,
}

/// Whether a wave has started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum WaveState {
    /// It is waiting for signatures, for the previous wave, or for the pause.
    Waiting,
    /// Its nodes get the order.
    Started,
    /// It will never start: nodes failed, an owner canceled it, or it expired.
    Stopped,
}
