//! Connections and bytes: admission, deadlines and memory limits.

pub(super) mod accept;
pub(super) mod body;
pub(super) mod budget;
pub(super) mod downloads;
pub(super) mod gate;
pub(super) mod head;
pub(super) mod memory;
pub(super) mod pace;
mod proxy_protocol;
pub(super) mod timeouts;
mod unproven;
