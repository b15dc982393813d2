//! Stacks on a node. The daemon may use only [`monitor`], since the rest starts programs.
//!
//! | module | holds |
//! |---|---|
//! | [`file_action`] | what a deploy does with one file |
//! | [`directory`] | the stack's files, and a change of them that can be undone |
//! | [`outcome`] | how an order has ended, in terms that cannot quote a secret |
//! | `project` | the Compose project as Compose has resolved it |
//! | [`record`] | what the node remembers about a stack |
//! | `compose` | the Docker and Compose commands |
//! | `tampering` | whether a container or a local user could decide what is mounted |
//! | `health` | whether the services work |
//! | [`deploy`] | the steps of a deploy and its rollback, which go on after a crash |
//! | `lifecycle` | starting, stopping and removing |
//! | [`monitor`] | what the daemon reports between orders |

mod compose;
pub mod deploy;
pub mod directory;
pub mod file_action;
mod health;
mod lifecycle;
pub mod monitor;
pub mod outcome;
mod project;
pub mod record;
mod tampering;
