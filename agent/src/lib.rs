//! The Lucia Nodes agent. It runs on every node, generates the node's key and authenticates with it.
//!
//! Reading order, where each module uses only those to its left: host < apt, systemd, docker < runtime, health, release <
//! directory, keys, stacks, copies < client <
//! identity < owners < queries < inventory < usage, startup, install < managed < join < cli
//!
//! | module | holds |
//! |---|---|
//! | [`host`] | paths, clocks, boot and machine ids, systemd's socket, the private directory, the status file |
//! | [`apt`] | which updates are waiting, for the check and the installation alike |
//! | [`systemd`] | the closed list of programs, and PID 1 that runs them |
//! | [`docker`] | a read-only client of the Docker engine |
//! | [`runtime`] | the check of Docker, Compose and NVIDIA's driver |
//! | [`health`] | out-of-memory kills, degraded arrays and failing disks |
//! | [`release`] | the agent's releases, and the trial of a new one |
//! | [`directory`] | configuring, verifying and rolling back sssd and sshd |
//! | [`keys`] | installing and revoking the SSH keys that owners ordered |
//! | [`stacks`] | deploying a Compose project, and rolling it back |
//! | [`copies`] | reading and replacing files by paths that other users may have prepared |
//! | [`client`] | where the controller is, the one connection to it, what a refusal means, how long to wait |
//! | [`identity`] | key, CSR, answer and certificate; when to enroll and renew |
//! | [`owners`] | who may give this node orders: the roster and the policy |
//! | [`orders`] | the inbox, what each kind of order does here, and what is in force |
//! | [`ending`] | how an identity ends: the one cleanup, the wipe and the report |
//! | [`queries`] | reads that need no order |
//! | [`inventory`] | what the machine is |
//! | [`usage`] | how busy and how full it is |
//! | [`startup`] | the four conditions under which the daemon starts |
//! | [`install`] | the installer's verbs: discover, wait-install, installation-guard, stage-managed |
//! | [`provisioning`] | admission by a provisioning token, and the request for Choria credentials |
//! | [`join`] | how a running server joins and leaves |
//! | [`managed`] | `managed-run`: its loops |
//! | [`cli`] | verbs, help, exit codes |
//!
//! Two rules hold everywhere. Only an owner's order or root makes the agent delete its key or certificate. The daemon never
//! starts a program; only `job` and `check-updates` do, under PID 1, and `install -- COMMAND`, exactly as root typed
//! it.

pub mod apt;
pub mod cli;
pub mod client;
pub mod copies;
pub mod directory;
pub mod docker;
pub mod ending;
pub mod health;
pub mod host;
pub mod identity;
pub mod install;
pub mod inventory;
pub mod join;
pub mod keys;
pub mod managed;
pub mod orders;
pub mod owners;
pub mod provisioning;
pub mod queries;
pub mod release;
pub mod runtime;
pub mod stacks;
pub mod startup;
pub mod systemd;
pub mod usage;
