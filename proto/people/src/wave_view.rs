//! What lists and progress say about an order that is a wave.

use lucia_proto::pki::key::VerificationCode;
use serde::{Deserialize, Serialize};

/// An order's place in its rollout.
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
    /// Unless it has started: why not, in whole sentences.
    pub why: Option<String>,
}

/// Whether a wave has started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum WaveState {
    /// It waits for signatures, for the wave before it, or for the pause.
    Waiting,
    /// Its nodes get the order.
    Started,
    /// It will never start: nodes failed, an owner canceled it, or it expired.
    Stopped,
}
