//! The registry of crash points, built from three sources so that no point is silently lost.
//!
//! - Points between two durable steps have their own names: each `crash_point!("program/where", ...)` in the sources.
//! - Durable steps have the names that `proto/durable` gives them; a point is such a step of one kind of file: [`FILES`].
//! - Each call to a durable write in the sources is counted in [`WRITES`], with the kinds of file it writes. A new
//!   call, or a new step in `proto/durable`, fails here until it is registered, and then until the walk reaches it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use crate::world::Program;

/// What a durable call does, step by step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DurableOp {
    /// `PrivateDir::replace`.
    Replace,
    /// `PrivateDir::replace_all`, which syncs the directory and completes only once.
    ReplaceAll,
    /// `PrivateDir::create_new`.
    Create,
    /// `PrivateDir::remove_if_exists`.
    Remove,
    /// A transaction of the controller's database. Its "file" is the first table that it writes.
    Commit,
    /// `PrivateDir::remove_pending_files` and `remove_into_pool`.
    Leftover,
    /// `AppendFile::open` of a new file.
    Begin,
    /// `AppendFile::open` of an existing file, `append`, `sync`.
    Append,
    /// `AppendFile::truncate_torn_tail`.
    Cut,
    /// `Lease::try_acquire` of a new file.
    Take,
    /// `Lease::try_acquire` of a file that is confirmed.
    TakeAgain,
    /// `Lease::write_marker`.
    Confirm,
    /// `PrivateDir::create`.
    MakeDir,
    /// The same, when its mode is widened after creation.
    OpenUp,
    /// The same, when its group is set.
    Share,
}

const STAGED: [&str; 7] = [
    "replace/clear",
    "replace/create",
    "replace/write",
    "replace/half-written",
    "replace/mode",
    "replace/sync",
    "replace/rename",
];

impl DurableOp {
    /// Returns the steps that concern the file itself.
    pub(crate) fn steps(self) -> Vec<&'static str> {
        let staged = |but: usize, more: &[&'static str]| [&STAGED[..STAGED.len() - but], more].concat();
        match self {
            Self::Replace => staged(0, &["replace/dir-sync", "replace/done"]),
            Self::ReplaceAll => staged(0, &[]),
            Self::Create => staged(1, &["create/rename", "create/dir-sync", "create/done"]),
            Self::Remove => vec!["remove/unlink", "remove/dir-sync", "remove/done"],
            Self::Commit => vec!["database/write", "database/commit"],
            Self::Leftover => vec!["leftover/unlink"],
            Self::Begin => vec!["append/make"],
            Self::Append => {
                vec!["append/dir-sync", "append/write", "append/half-written", "append/sync", "append/done"]
            }
            Self::Cut => vec!["append/cut", "append/cut-sync"],
            Self::Take => vec!["lease/make", "lease/sign", "lease/sync", "lease/made-sync"],
            Self::TakeAgain => vec!["lease/sign"],
            Self::Confirm => staged(1, &["lease/lock", "lease/rename", "lease/dir-sync"]),
            Self::MakeDir => vec!["dir/make", "dir/sync", "dir/parent-sync"],
            Self::OpenUp => vec!["dir/mode"],
            Self::Share => vec!["dir/group", "dir/mode"],
        }
    }
}

/// Every kind of file that the three programs write, and how.
pub(crate) const FILES: &[(Program, &str, &[DurableOp])] = {
    use DurableOp::*;
    use Program::{Agent, Controller, Worker};
    &[
        (Agent, "machine/disk/var/lib/lucia/agent/jobs", &[MakeDir]),
        // The installer.
        (Agent, "machine/installer/var/lib/lucia/agent", &[MakeDir]),
        (Agent, "machine/installer/var/lib/lucia/agent/.lease", &[Take, TakeAgain, Confirm]),
        (Agent, "machine/installer/var/lib/lucia/agent/node.key", &[Create]),
        (Agent, "machine/installer/var/lib/lucia/agent/installation.json", &[Replace]),
        (Agent, "machine/installer/var/lib/lucia/agent/orders.json", &[Replace]),
        (Agent, "machine/installer/var/lib/lucia/agent/..lease.pending", &[Leftover]),
        (Agent, "machine/installer/var/lib/lucia/agent/.installation.json.pending", &[Leftover]),
        (Agent, "machine/installer/var/lib/lucia/agent/.node.key.pending", &[Leftover]),
        (Agent, "machine/installer/var/lib/lucia/agent/.orders.json.pending", &[Leftover]),
        // What it puts onto the disk.
        (Agent, "machine/disk/etc/lucia", &[MakeDir, OpenUp]),
        (Agent, "machine/disk/etc/systemd", &[MakeDir, OpenUp]),
        (Agent, "machine/disk/etc/systemd/system", &[MakeDir, OpenUp]),
        (Agent, "machine/disk/etc/systemd/system/multi-user.target.wants", &[MakeDir, OpenUp]),
        (Agent, "machine/disk/usr", &[MakeDir, OpenUp]),
        (Agent, "machine/disk/usr/bin", &[MakeDir, OpenUp]),
        (Agent, "machine/disk/usr/lib", &[MakeDir, OpenUp]),
        (Agent, "machine/disk/usr/lib/lucia", &[MakeDir, OpenUp]),
        (Agent, "machine/disk/usr/lib/lucia/agent", &[MakeDir, OpenUp]),
        (Agent, "machine/disk/usr/lib/systemd", &[MakeDir, OpenUp]),
        (Agent, "machine/disk/usr/lib/systemd/system", &[MakeDir, OpenUp]),
        (Agent, "machine/disk/usr/lib/tmpfiles.d", &[MakeDir, OpenUp]),
        (Agent, "machine/disk/var", &[MakeDir, OpenUp]),
        (Agent, "machine/disk/var/lib", &[MakeDir, OpenUp]),
        (Agent, "machine/disk/var/lib/lucia", &[MakeDir, OpenUp]),
        (Agent, "machine/disk/usr/lib/lucia/agent/lucia-node-agent", &[Replace]),
        (Agent, "machine/disk/usr/lib/lucia/agent/release.json", &[Replace]),
        (Agent, "machine/disk/usr/lib/systemd/system/lucia-node-agent.service", &[Replace]),
        (Agent, "machine/disk/usr/lib/systemd/system/lucia-agent-watch.service", &[Replace]),
        (Agent, "machine/disk/usr/lib/tmpfiles.d/lucia-node-agent.conf", &[Replace]),
        (Agent, "machine/disk/etc/hostname", &[Replace]),
        (Agent, "machine/disk/etc/machine-id", &[Replace]),
        (Agent, "machine/disk/etc/lucia/agent.toml", &[Replace]),
        (Agent, "machine/disk/etc/lucia/agent-policy.toml", &[Replace]),
        (Agent, "machine/disk/etc/lucia/root.pem", &[Replace]),
        // The node.
        (Agent, "machine/disk/var/lib/lucia/agent", &[MakeDir]),
        (Agent, "machine/disk/var/lib/lucia/agent/.lease", &[Take, TakeAgain, Confirm]),
        (Agent, "machine/disk/var/lib/lucia/agent/node.key", &[Create, Replace]),
        (Agent, "machine/disk/var/lib/lucia/agent/former-ID.key", &[Create, Remove]),
        (Agent, "machine/disk/var/lib/lucia/agent/node.csr", &[Replace, Remove]),
        (Agent, "machine/disk/var/lib/lucia/agent/answer.json", &[ReplaceAll, Remove]),
        (Agent, "machine/disk/var/lib/lucia/agent/certificate.pem", &[ReplaceAll, Replace, Remove]),
        (Agent, "machine/disk/var/lib/lucia/agent/bundle.json", &[ReplaceAll]),
        (Agent, "machine/disk/var/lib/lucia/agent/starts.json", &[Replace, Remove]),
        (Agent, "machine/disk/var/lib/lucia/agent/installed.json", &[Replace]),
        (Agent, "machine/disk/var/lib/lucia/agent/installation.json", &[Replace, Remove]),
        (Agent, "machine/disk/var/lib/lucia/agent/system.json", &[Replace]),
        (Agent, "machine/disk/var/lib/lucia/agent/directory.json", &[Replace, Remove]),
        // `rekey` removes it. agent/src/managed/tests/owners/removal.rs walks its writes.
        (Agent, "machine/disk/var/lib/lucia/agent/stopped.json", &[Remove]),
        (Agent, "machine/disk/var/lib/lucia/agent/orders.json", &[Replace, Remove]),
        (Agent, "machine/disk/var/lib/lucia/agent/status.json", &[Replace]),
        (Agent, "machine/disk/var/lib/lucia/agent/..lease.pending", &[Leftover]),
        (Agent, "machine/disk/var/lib/lucia/agent/.answer.json.pending", &[Leftover]),
        (Agent, "machine/disk/var/lib/lucia/agent/.bundle.json.pending", &[Leftover]),
        (Agent, "machine/disk/var/lib/lucia/agent/.certificate.pem.pending", &[Leftover]),
        (Agent, "machine/disk/var/lib/lucia/agent/.directory.json.pending", &[Leftover]),
        (Agent, "machine/disk/var/lib/lucia/agent/.former-ID.key.pending", &[Leftover]),
        (Agent, "machine/disk/var/lib/lucia/agent/.installation.json.pending", &[Leftover]),
        (Agent, "machine/disk/var/lib/lucia/agent/.installed.json.pending", &[Leftover]),
        (Agent, "machine/disk/var/lib/lucia/agent/.node.csr.pending", &[Leftover]),
        (Agent, "machine/disk/var/lib/lucia/agent/.node.key.pending", &[Leftover]),
        (Agent, "machine/disk/var/lib/lucia/agent/.orders.json.pending", &[Leftover]),
        (Agent, "machine/disk/var/lib/lucia/agent/.starts.json.pending", &[Leftover]),
        (Agent, "machine/disk/var/lib/lucia/agent/.status.json.pending", &[Leftover]),
        (Agent, "machine/disk/var/lib/lucia/agent/.system.json.pending", &[Leftover]),
        (Agent, "machine/disk/run/lucia/agent", &[MakeDir]),
        (Agent, "machine/disk/run/lucia/agent/status.json", &[Replace]),
        (Agent, "machine/disk/etc/sssd/sssd.conf", &[Replace, Remove]),
        (Agent, "machine/disk/etc/ssh/sshd_config.d/10-lucia.conf", &[Replace, Remove]),
        (Agent, "machine/disk/etc/ssh/lucia-authorized-keys/ada", &[Replace, Remove]),
        (Agent, "machine/disk/etc/ssh/lucia-authorized-keys/.ada.pending", &[Leftover]),
        // The controller.
        (Controller, "controller", &[MakeDir]),
        (Controller, "controller/onboarding", &[MakeDir, Share]),
        (Controller, "controller/tls", &[MakeDir, OpenUp]),
        (Controller, "controller/nodes", &[MakeDir]),
        (Controller, "controller/nodes/enrollment-requests", &[MakeDir, Share]),
        (Controller, "controller/nodes/owner-requests", &[MakeDir]),
        (Controller, "controller/store", &[MakeDir, OpenUp]),
        (Controller, "controller/store/controller.db", &[Create]),
        // Without owners; controller/src/parts walks the other tables.
        (Controller, "controller/store/site", &[Commit]),
        (Controller, "controller/store/machines", &[Commit]),
        (Controller, "controller/store/tasks", &[Commit]),
        (Controller, "controller/store/node_records", &[Commit]),
        (Controller, "controller/store/states", &[Commit]),
        (Controller, "controller/store/events", &[Commit]),
        (Controller, "controller/onboarding/.onboarding.lease", &[Take, TakeAgain, Confirm]),
        (Controller, "controller/onboarding/state.json", &[Replace]),
        (Controller, "controller/onboarding/..onboarding.lease.pending", &[Leftover]),
        (Controller, "controller/onboarding/.state.json.pending", &[Leftover]),
        (Controller, "controller/tls/endpoint.key", &[Create]),
        (Controller, "controller/tls/endpoint.pem", &[Replace]),
        (Controller, "controller/nodes/enrollment-requests/ID.json", &[ReplaceAll, Remove]),
        (Controller, "controller/nodes/enrollment-requests/endpoint.json", &[ReplaceAll]),
        (Controller, "controller/nodes/owner-requests/freshness-ID.json", &[ReplaceAll, Remove]),
        (Controller, "controller/nodes/owner-requests/removal-ID.json", &[ReplaceAll, Remove]),
        (Controller, "controller/nodes/owner-requests/.removal-ID.json.pending", &[Leftover]),
        (Controller, "controller/nodes/enrollment-requests/.ID.json.pending", &[Leftover]),
        (Controller, "controller/nodes/enrollment-requests/.endpoint.json.pending", &[Leftover]),
        (Controller, "controller/nodes/owner-requests/.freshness-ID.json.pending", &[Leftover]),
        // The worker: `init`, then its turns.
        (Worker, "fleet", &[MakeDir]),
        (Worker, "fleet/ca", &[MakeDir]),
        (Worker, "fleet/receipts", &[MakeDir]),
        (Worker, "fleet/.worker.lease", &[Take, Confirm]),
        (Worker, "fleet/ca/root.key", &[Create]),
        (Worker, "fleet/ca/root.pem", &[Create]),
        (Worker, "fleet/ca/issuing.key", &[Create]),
        (Worker, "fleet/ca/issuing.pem", &[Create]),
        (Worker, "fleet/worker.key", &[Create]),
        (Worker, "fleet/bundle.json", &[Create]),
        (Worker, "fleet/ledger.jsonl", &[Begin, Append]),
        (Worker, "fleet/ledger.head", &[Replace]),
        (Worker, "worker/.worker.lease", &[Take, TakeAgain, Confirm]),
        (Worker, "worker/ledger.jsonl", &[Append, Cut]),
        (Worker, "worker/ledger.head", &[Replace]),
        (Worker, "worker/register-number", &[Replace]),
        (Worker, "worker/receipts/ID.json", &[ReplaceAll, Remove]),
        (Worker, "worker/receipts/endpoint.json", &[ReplaceAll]),
        (Worker, "controller/nodes/enrollment-responses/ID.json", &[ReplaceAll, Remove]),
        (Worker, "controller/nodes/enrollment-responses/ID.waiting", &[ReplaceAll, Remove]),
        (Worker, "controller/nodes/enrollment-responses/endpoint.json", &[ReplaceAll]),
        (Worker, "controller/nodes/enrollment-responses/enrollment-worker.json", &[ReplaceAll]),
        // Without owners; worker/src/cycle/tests/owners.rs walks roster, orders and the answers to them.
        (Worker, "controller/nodes/owner-responses/bundle.json", &[ReplaceAll]),
        (Worker, "controller/nodes/owner-responses/maintenance.json", &[ReplaceAll]),
        (Worker, "controller/nodes/owner-responses/register.json", &[ReplaceAll]),
        (Worker, "controller/nodes/owner-responses/register-content.json", &[ReplaceAll]),
        (Worker, "controller/nodes/owner-responses/removal-ID.json", &[ReplaceAll, Remove]),
        (Worker, "controller/nodes/owner-responses/freshness-ID.json", &[ReplaceAll, Remove]),
    ]
};

/// How many lines of each source file call a durable write. When you add one, count it here and add what it writes to
/// [`FILES`].
pub(crate) const WRITES: &[(&str, usize)] = &[
    ("agent/src/directory/files.rs", 1),
    ("agent/src/ending/cleanup.rs", 1),
    // agent/src/managed/tests/owners/removal.rs walks them, and proto/durable/src/reserve.rs the steps on a full disk.
    ("agent/src/ending/mod.rs", 8),
    ("agent/src/host/state.rs", 19),
    ("agent/src/host/status.rs", 2),
    // For releases and their trials, agent/src/release/store/tests.rs walks them.
    ("agent/src/host/target.rs", 2),
    ("agent/src/identity/accept.rs", 1),
    ("agent/src/identity/installed.rs", 1),
    // `key seal` and `key unseal`: the agent's own tests walk them.
    ("agent/src/identity/key.rs", 3),
    ("agent/src/identity/mod.rs", 3),
    ("agent/src/identity/rekey.rs", 2),
    ("agent/src/identity/starts.rs", 1),
    ("agent/src/identity/system_marker.rs", 1),
    ("agent/src/install/mod.rs", 1),
    // The provisioning token, which a repeated `join` writes again.
    ("agent/src/join/admission.rs", 1),
    // `join` and `leave`: tests/it/join.rs walks them.
    ("agent/src/join/trust.rs", 2),
    ("agent/src/keys/files.rs", 2),
    // tests/it/faults/jobs.rs walks them.
    ("agent/src/orders/job/files.rs", 4),
    // A copy that nothing depends on: a script's result is in its job's file.
    ("agent/src/orders/job/whole_output.rs", 2),
    // orders.json, roster.json, rules.json and bundle.json of a node with owners: the agent's own tests walk them until a
    // world here has owners.
    ("agent/src/orders/record.rs", 2),
    ("agent/src/orders/inbox.rs", 3),
    ("agent/src/owners/stored.rs", 2),
    // `policy allow|two-owners|forbid`: the agent's own tests walk it.
    ("agent/src/owners/policy/edit.rs", 1),
    // agent/src/stacks/directory/tests.rs and tests/it/system/stacks walk them.
    ("agent/src/stacks/directory.rs", 11),
    ("agent/src/stacks/record.rs", 1),
    ("agent/src/stacks/revisions.rs", 5),
    ("agent/src/stacks/stored.rs", 2),
    ("controller/src/bridge/files.rs", 3),
    ("controller/src/bridge/queue.rs", 1),
    ("controller/src/parts/history.rs", 1),
    ("controller/src/parts/orders/drafts.rs", 1),
    ("controller/src/parts/packages/mod.rs", 1),
    ("controller/src/parts/people/passkey_requests.rs", 1),
    ("controller/src/parts/people/sign_in.rs", 1),
    ("controller/src/parts/people/tokens.rs", 1),
    // The copy of a discarded row, and what a controller last saw in PostgreSQL. Neither is state of the site.
    ("controller/src/store/doctor.rs", 2),
    ("controller/src/store/last_seen.rs", 1),
    ("controller/src/failover/mirror.rs", 1),
    ("controller/src/store/export.rs", 5),
    // controller/src/parts/tests/import.rs walks them.
    ("controller/src/store/import.rs", 5),
    ("controller/src/store/layout.rs", 1),
    ("controller/src/store/open.rs", 1),
    // Parts of a commit.
    ("controller/src/store/audited.rs", 2),
    ("controller/src/store/database.rs", 1),
    ("controller/src/store/dump.rs", 1),
    ("controller/src/store/files.rs", 1),
    ("controller/src/store/lease.rs", 1),
    ("controller/src/tls.rs", 3),
    ("worker/src/owners/applications.rs", 1),
    ("worker/src/cli/controller.rs", 1),
    ("worker/src/cli/node.rs", 1),
    ("worker/src/directory/prepare.rs", 1),
    ("worker/src/init.rs", 4),
    ("worker/src/ledger.rs", 2),
    ("worker/src/ledger/anchor.rs", 1),
    // Removals from maps in memory.
    ("worker/src/ledger/records.rs", 5),
    ("controller/src/parts/journal/follow.rs", 1),
    ("worker/src/orders/store.rs", 1),
    ("worker/src/queue.rs", 1),
    // New keys, CAs and bundles: worker/src/cycle/tests/rotation.rs crashes at each step.
    ("worker/src/bundle_update.rs", 3),
    // Its own tests walk them.
    ("worker/src/backup/destination.rs", 2),
    // Each replaces one whole file.
    ("worker/src/backup/recovery_key.rs", 3),
    ("worker/src/backup/state.rs", 3),
    // They write to a pipe.
    ("worker/src/backup/archive.rs", 4),
    // A recovery starts over when it is repeated. The tests of backups kill it at each sync.
    ("worker/src/site/ca.rs", 1),
    ("worker/src/site/restore.rs", 9),
    ("worker/src/site/services.rs", 2),
    ("worker/src/owners/queue.rs", 1),
    ("worker/src/owners/roster.rs", 3),
    ("worker/src/cycle.rs", 3),
    ("worker/src/cycle/deliver.rs", 1),
    ("worker/src/cycle/register.rs", 1),
    // `setup` creates each file once, or replaces its list of names, and is safe to repeat. Its own test kills it at each sync.
    ("worker/src/site/setup/root_key.rs", 5),
    ("worker/src/site/setup/steps.rs", 3),
    // In /run, and rewritten by each start.
    ("agent/src/release/report.rs", 1),
    // These only call a wrapper, of the same name, around a write that is counted above.
    ("agent/src/managed/results.rs", 1),
    ("agent/src/managed/trial.rs", 1),
    ("controller/src/parts/enrollment/mod.rs", 1),
    ("controller/src/parts/mod.rs", 1),
];

/// Returns the sources of the three programs, without test files or trailing test modules.
fn sources() -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut out = Vec::new();
    for program in ["agent", "controller", "worker"] {
        walk(root, &root.join(program).join("src"), &mut out);
    }
    out.sort();
    assert!(out.len() > 100, "{} sources only", out.len());
    out
}

fn walk(root: &Path, dir: &Path, out: &mut Vec<(String, String)>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path: PathBuf = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap().to_owned();
        if path.is_dir() {
            if name != "tests" {
                walk(root, &path, out);
            }
        } else if path.extension().is_some_and(|end| end == "rs")
            && !matches!(name.as_str(), "tests" | "fake" | "fixture" | "scratch")
        {
            let text = fs::read_to_string(&path).unwrap();
            let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap().to_owned();
            out.push((path.strip_prefix(root).unwrap().to_str().unwrap().to_owned(), text));
        }
    }
}

/// Returns the named points between durable steps. Each name must be unique.
pub(crate) fn named_points() -> BTreeSet<String> {
    let mut out = BTreeSet::new();
    let mut add = |name: &str, file: &str| {
        assert!(name.contains('/') && out.insert(name.to_owned()), "{name} in {file} is taken already");
    };
    for (file, text) in sources() {
        for (at, _) in text.match_indices("crash_point!(") {
            let rest = text[at + "crash_point!(".len()..].trim_start();
            let name = rest.strip_prefix('"').and_then(|rest| rest.split('"').next());
            add(name.unwrap_or_else(|| panic!("{file}: a crash point whose name is no literal")), &file);
        }
        if let Some((_, list)) = text.split_once("CRASH_POINTS: [&str; ") {
            let (list, _) = list.split_once("];").unwrap();
            list.split('"').skip(1).step_by(2).for_each(|name| add(name, &file));
        }
    }
    out
}

pub(crate) fn needs_postgres(name: &str) -> bool {
    name.starts_with("controller/move-")
}

/// Returns every crash point of a site in SQLite.
pub(crate) fn registered_points() -> BTreeSet<String> {
    let mut out = named_points();
    out.retain(|name| !needs_postgres(name));
    for (program, file, ops) in FILES {
        for step in ops.iter().flat_map(|ops| ops.steps()) {
            out.insert(format!("{} {file} {step}", program.as_str()));
        }
    }
    // When several files are replaced at once, the last steps belong to the directory.
    for (program, file, ops) in FILES.iter().filter(|(_, _, ops)| ops.contains(&DurableOp::ReplaceAll)) {
        let dir = file.rsplit_once('/').map_or(*file, |(dir, _)| dir);
        assert!(!ops.is_empty());
        for step in ["replace/dir-sync", "replace/done"] {
            out.insert(format!("{} {dir} {step}", program.as_str()));
        }
    }
    out
}

/// Whether a line calls a durable write and handles its failure.
fn is_write(line: &str, next: &str) -> bool {
    let calls = [
        ".replace(",
        ".replace_json(",
        ".replace_using_reserve(",
        ".replace_json_using_reserve(",
        ".remove_key_backups(",
        ".replace_unsynced(",
        ".write_into_pool(",
        ".rewrite_if_pooled(",
        ".remove_into_pool(",
        ".replace_all(",
        ".replace_like(",
        ".create_new(",
        ".remove(",
        ".remove_if_exists(",
        ".remove_all(",
        ".remove_where(",
        ".remove_pending_files(",
        ".remove_crash_leftovers(",
        ".remove_temp_files(",
        ".save_key_backup(",
        ".write_marker(",
    ]
    .into_iter()
    .chain([".append(", "AppendFile::open(", "Lease::try_acquire(", "PrivateDir::create(", ".create_subdir("]);
    let mut found = calls.filter_map(|call| line.split_once(call));
    let handled = |rest: &str| {
        let handles_error = |text: &&str| text.contains("map_err(") || text.contains("or_failed(");
        // The JSON writer's name is unique, and it is often called on a function's last line.
        [rest, next].iter().any(handles_error)
            || rest.contains(")?")
            || next.trim_start().starts_with("})?")
            || line.contains("Err(")
            || line.contains(".replace_json")
    };
    !line.trim_start().starts_with("//") && found.any(|(_, rest)| !rest.starts_with(['"', '\'']) && handled(rest))
}

fn count_writes() -> BTreeMap<String, usize> {
    let mut out = BTreeMap::new();
    for (file, text) in sources() {
        let lines: Vec<&str> = text.lines().collect();
        let count = (0..lines.len()).filter(|at| is_write(lines[*at], lines.get(at + 1).unwrap_or(&""))).count();
        if count > 0 {
            out.insert(file, count);
        }
    }
    out
}

#[test]
fn every_durable_write_of_the_sources_is_registered() {
    let known: BTreeMap<String, usize> = WRITES.iter().map(|(file, count)| ((*file).to_owned(), *count)).collect();
    let found = count_writes();
    let wrong: Vec<String> = found
        .keys()
        .chain(known.keys())
        .collect::<BTreeSet<_>>()
        .into_iter()
        .filter(|file| found.get(*file) != known.get(*file))
        .map(|file| {
            let count = |map: &BTreeMap<String, usize>| map.get(file).copied().unwrap_or(0);
            format!("(\"{file}\", {}), // registered: {}", count(&found), count(&known))
        })
        .collect();
    assert!(
        wrong.is_empty(),
        "lines that call a durable write, other than tests/it/faults/points.rs has them; see which files they write, put \
         those into FILES, and the counts into WRITES:\n{}",
        wrong.join("\n")
    );
}

#[test]
fn every_durable_step_belongs_to_an_operation() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../proto/durable/src");
    let mut names = BTreeSet::new();
    for file in ["append.rs", "lease.rs", "private_dir.rs", "replace.rs"] {
        let text = fs::read_to_string(root.join(file)).unwrap();
        for (at, _) in text.match_indices('"') {
            let word = text[at + 1..].split('"').next().unwrap();
            let plain = |text: &str| text.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-');
            if word.split_once('/').is_some_and(|(group, step)| !step.is_empty() && plain(group) && plain(step)) {
                names.insert(word.to_owned());
            }
        }
    }
    use DurableOp::*;
    let files = [Replace, ReplaceAll, Create, Remove, Leftover, Begin, Append, Cut];
    let all = files.into_iter().chain([Take, TakeAgain, Confirm, MakeDir, OpenUp, Share]);
    assert_eq!(names, all.flat_map(DurableOp::steps).map(str::to_owned).collect::<BTreeSet<_>>());
}
