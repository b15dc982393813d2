//! Jobs under a real systemd of both suites, ordered with the real `luciactl`.

mod agent_updates;
mod keys;
mod kills;
mod logs;
mod owner;
mod real_servers;
mod restarts;
mod runtime;
mod scripts;
mod stacks;
mod updates;
