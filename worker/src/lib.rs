//! The enrollment worker: holds the CA, and signs only what the controller's journal and its own ledger agree on.
//!
//! It connects only to the directory and step-ca, if configured. It reads the controller's files from directories that
//! it checks, and writes answers to one that only it can write to. Reading order, each module depending only on earlier
//! ones:
//!
//! | module | question it answers |
//! |---|---|
//! | [`names`] | which names may no node have? |
//! | [`config`] | what did the administrator decide? |
//! | [`files`] | how is a file of the worker's own read? |
//! | [`ledger`] | what did this worker ever admit, issue and remove? |
//! | [`ca`] | who signs a certificate, and is it correct? |
//! | [`directory`] | which accounts may a node read, and with what password? |
//! | [`state_dir`] | what is in the worker's own directory: keys, bundle, receipts? |
//! | [`owners::roster`] | who may order? |
//! | [`queue`] | what did the controller ask? |
//! | [`owners::queue`] | what did owners ask, through it? |
//! | [`owners::applications`] | who asks to become an owner? |
//! | [`log_throttle`] | was that logged already, and is the log's rate limit reached? |
//! | [`controller_journal`] | what does the controller's journal say? |
//! | [`decide`] | sign, reuse, wait or refuse? A pure function |
//! | [`controllers`] | which keys get a certificate for the site's names? |
//! | [`join_tokens`] | does a join token admit this machine? The same |
//! | [`provisioning`] | does a provisioning token admit it, and what does the site's helper give it? |
//! | [`orders`] | carry an owner's order out, or refuse it? The same |
//! | [`owners`] | how are owners added and removed? |
//! | [`backup`] | what is in a backup, and when is the next one due? |
//! | [`answers`] | which bytes go out? |
//! | [`cycle`] | one pass over all of it, durable step by durable step |
//! | [`survey`] | the same decisions, read-only: `pending`, `approve` |
//! | [`init`] | how is a fleet created? |
//! | [`bundle_update`] | how is the next bundle stored? |
//! | [`renewal`] | how does the worker get another CA or key? |
//! | [`status`] | what should a person know? |
//! | [`watch`] | when to take the next turn |
//! | `command` | how does a command print, ask, drop root and get the ledger? |
//! | `site` | how does root set up, check, back up and restore the site? |
//! | [`cli`] | which command was given? |

pub mod answers;
pub mod audit;
pub mod backup;
pub mod bundle_update;
pub mod ca;
pub mod cli;
mod command;
pub mod config;
pub mod controller_journal;
pub mod controllers;
pub mod cycle;
pub mod decide;
pub mod directory;
pub mod files;
#[cfg(test)]
mod fixture;
pub mod init;
pub mod join_tokens;
pub mod ledger;
pub mod log_throttle;
pub mod names;
pub mod orchestrators;
pub mod orders;
pub mod owners;
mod program;
pub mod provisioning;
pub mod queue;
mod remote;
pub mod renewal;
mod site;
pub mod state_dir;
pub mod status;
pub mod survey;
pub mod watch;

pub use lucia_proto::base::text::error_chain;

fn start_stopwatch() -> directory::budget::Stopwatch {
    let began = tokio::time::Instant::now();
    Box::new(move || began.elapsed())
}
