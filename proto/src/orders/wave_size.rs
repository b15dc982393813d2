//! The size of a wave.

use std::fmt;
use std::str::FromStr;

use serde_with::{DeserializeFromStr, SerializeDisplay};

use crate::base::limits::ORDER_NODES_MAX;

/// The size of a wave: `5` or `25%`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, SerializeDisplay, DeserializeFromStr)]
pub enum WaveSize {
    /// This many nodes.
    Nodes(usize),
    /// This share of all nodes, rounded up.
    Percent(usize),
}

/// The text is not a [`WaveSize`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a wave is a number of nodes such as 5, or a share such as 25%")]
pub struct BadWaveSize;

impl FromStr for WaveSize {
    type Err = BadWaveSize;
    fn from_str(text: &str) -> Result<Self, BadWaveSize> {
        match (text.parse(), text.strip_suffix('%').map(str::parse)) {
            (Ok(nodes @ 1..), _) => Ok(Self::Nodes(nodes)),
            (_, Some(Ok(percent @ 1..=100))) => Ok(Self::Percent(percent)),
            _ => Err(BadWaveSize),
        }
    }
}

impl fmt::Display for WaveSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nodes(nodes) => write!(f, "{nodes}"),
            Self::Percent(percent) => write!(f, "{percent}%"),
        }
    }
}

impl WaveSize {
    /// Returns the number of nodes in such a wave, if the rollout has `total`. It lies between 1 and [`ORDER_NODES_MAX`].
    #[must_use]
    pub fn node_count(self, total: usize) -> usize {
        let nodes = match self {
            Self::Nodes(nodes) => nodes,
            Self::Percent(percent) => total.saturating_mul(percent).div_ceil(100),
        };
        nodes.clamp(1, ORDER_NODES_MAX)
    }
}
