//! Connections and bytes: who gets a place, how long each step may take, and how much memory it may cost.

pub(super) mod accept;
pub(super) mod body;
pub(super) mod budget;
pub(super) mod gate;
pub(super) mod head;
pub(super) mod memory;
pub(super) mod pace;
pub(super) mod timeouts;
