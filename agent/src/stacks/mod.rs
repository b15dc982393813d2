//! Stacks on a node (managed-nodes.md, StackRunner). Only a job may use this module, since it starts programs.
//!
//! | module | holds |
//! |---|---|
//! | [`file_action`] | what a deploy does with one file |
//! | [`directory`] | the stack's files, and a change of them that can be undone |
//! | [`outcome`] | how a deploy has ended, in terms that cannot quote a secret |
//! | `project` | the Compose project as Compose has resolved it |
//! | `compose` | the Docker and Compose commands |
//! | `health` | whether the services work |
//! | [`deploy`] | the steps of a deploy and its rollback, which go on after a crash |

mod compose;
pub mod deploy;
pub mod directory;
pub mod file_action;
mod health;
pub mod outcome;
mod project;
