//! Stacks on a node. The daemon may use only [`monitor`] and [`stored`], since the rest starts programs.
//!
//! | module | holds |
//! |---|---|
//! | [`stored`] | the layout of a stack's state |
//! | [`file_action`] | what a deploy does with one file |
//! | [`directory`] | the stack's files, and a change of them that can be undone |
//! | `revisions` | the files of each revision, as signed |
//! | [`outcome`] | how an order has ended, in terms that cannot quote a secret |
//! | `project` | what Compose has said about a project |
//! | [`record`] | what the node remembers about a stack |
//! | `signed_copy` | how Compose gets to see only the signed files |
//! | `compose`, `resolve`, `images` | the Docker and Compose commands |
//! | `tampering` | whether a container or a local user could decide what is mounted |
//! | `health` | whether the services work |
//! | [`stack`] | one stack, locked for an order |
//! | `prepare` | whether the node accepts a revision |
//! | `adoption` | taking over a project with its data |
//! | `containers` | starting a revision, until it is healthy |
//! | `deploy` | the steps of a deploy and its rollback, which go on after a crash |
//! | `lifecycle` | starting, restarting, stopping and removing |
//! | [`registry`] | whether images are outdated |
//! | `changes`, `restarts`, [`monitor`] | what the daemon reports between orders |

mod adoption;
mod changes;
mod compose;
mod containers;
mod deploy;
pub mod directory;
pub mod file_action;
mod health;
mod images;
mod lifecycle;
pub mod monitor;
pub mod outcome;
pub mod outside;
mod prepare;
mod project;
pub mod record;
pub mod registry;
mod resolve;
mod restarts;
mod revisions;
mod signed_copy;
pub mod stack;
pub mod stored;
mod tampering;
