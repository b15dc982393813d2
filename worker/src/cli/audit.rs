//! `audit`: list the worker's anchors, verify an export against them, or accept a changed audit log.

use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read as _};
use std::path::{Path, PathBuf};

use clap::Subcommand;
use lucia_daemon::clock::now;
use lucia_daemon::exit::Exit;
use lucia_people::api::audit::{AuditError, follow_next_line};
use lucia_people::text::table::{Screen, plain_cell, render_table};
use lucia_proto::base::limits::AUDIT_LINE_MAX;
use lucia_proto::base::text::{escape, pluralize};
use lucia_proto::files::audit_chain::AuditChain;
use lucia_proto::files::owner_queue::{AuditHeadFile, OwnerFile};

use crate::command::console::{Output, VerbResult, confirm_number, print};
use crate::command::state::{begin_transaction, open_ledger};
use crate::config::Config;
use crate::ledger::{AuditAnchor, Entry, Ledger};
use crate::owners::queue::OwnerQueue;
use crate::{audit, error_chain};

/// Anchors shown by `audit anchors` without `--all`. Each proves everything before it.
const DEFAULT_ANCHORS: usize = 24;

#[derive(Debug, Subcommand)]
pub(super) enum AuditVerb {
    /// List the anchors of the controller's audit log, for `luciactl audit verify --anchor LINES:HASH`.
    Anchors {
        /// Show all anchors, not only the most recent.
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        output: Output,
    },
    /// Verify an export of the audit log (`luciactl audit export`) against every anchor in the ledger.
    Verify {
        /// The export file, or - for standard input.
        file: PathBuf,
        #[command(flatten)]
        output: Output,
    },
    /// Accept the controller's audit log after it was rolled back or rewritten.
    Accept {
        /// Confirm with its number of lines instead of being prompted.
        #[arg(long, value_name = "N")]
        lines: Option<u64>,
    },
}

pub(super) fn run(verb: AuditVerb, config: &Config) -> VerbResult {
    match verb {
        AuditVerb::Anchors { all, output } => list_anchors(config, all, output),
        AuditVerb::Verify { file, output } => verify_export(config, &file, output),
        AuditVerb::Accept { lines } => accept_current_log(config, lines),
    }
}

fn list_anchors(config: &Config, all: bool, output: Output) -> VerbResult {
    let (_, ledger) = open_ledger(config)?;
    let known: Vec<&AuditAnchor> = ledger.records().audit_log_anchors().iter().collect();
    output.render(
        known.get(known.len().saturating_sub(DEFAULT_ANCHORS)..).filter(|_| !all).unwrap_or(&known),
        anchors_table,
    )
}

fn anchors_table(anchors: &[&AuditAnchor]) -> String {
    let Some(last) = anchors.last() else {
        return "No anchors yet. While it runs, the worker anchors the controller's audit log once an hour.\n"
            .to_owned();
    };
    let row = |AuditAnchor { at, chain, accepted }: &AuditAnchor| {
        let what = if *accepted { "accepted manually" } else { "" };
        vec![plain_cell(at), plain_cell(chain.entries), plain_cell(chain.head), plain_cell(what)]
    };
    let rows: Vec<_> = anchors.iter().copied().map(row).collect();
    let mut out = render_table(&["SEEN", "LINES", "HASH OF THE LAST LINE", ""], &rows, Screen::PLAIN);
    let AuditChain { entries, head } = last.chain;
    let _ = writeln!(out, "\nTo verify the audit log up to line {entries}, run:");
    let _ = writeln!(out, "  luciactl audit verify --anchor {entries}:{head}");
    out
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct VerifiedExport {
    chain: AuditChain,
    /// Number of anchors that matched.
    anchors: usize,
    /// The last line that an anchor proves.
    proven: u64,
}

fn verify_export(config: &Config, file: &Path, output: Output) -> VerbResult {
    let (_, ledger) = open_ledger(config)?;
    let verified = if file == Path::new("-") {
        verify_chain(&ledger, io::stdin().lock())
    } else {
        let of = |error: io::Error| Exit::failed(format!("{}: {error}", escape(&file.to_string_lossy())));
        verify_chain(&ledger, BufReader::new(File::open(file).map_err(of)?))
    }?;
    let VerifiedExport { chain: AuditChain { entries, head }, anchors, proven } = verified;
    let anchors = pluralize(u64::try_from(anchors).unwrap_or(u64::MAX), "anchor");
    let lines = pluralize(entries, "line");
    output.render(&verified, |_| {
        format!("{lines}, head {head}\nverified up to line {proven} by {anchors} in the ledger\n")
    })
}

/// Follows the hash chain and checks it against every anchor.
fn verify_chain(ledger: &Ledger, mut lines: impl BufRead) -> Result<VerifiedExport, Exit> {
    let damaged = |error: &AuditError| {
        let why = error_chain(error);
        Exit::failed(match error {
            AuditError::Newer(_) => {
                format!("{why}: upgrade the worker. If the controller is no newer, keep this export: it was forged")
            }
            _ => format!("this export does not match the anchored audit log: {why}; keep it, and try another export"),
        })
    };
    let mut anchors = ledger.records().audit_log_anchors().iter().copied().peekable();
    let most = u64::try_from(AUDIT_LINE_MAX).unwrap_or(u64::MAX).saturating_add(1);
    let (mut so_far, mut matched, mut proven, mut newer) = (AuditChain::default(), 0, 0, None);
    loop {
        let mut line = Vec::new();
        if lines.by_ref().take(most).read_until(b'\n', &mut line)? == 0 {
            break;
        }
        newer = newer.or(follow_next_line(&mut so_far, &line).map_err(|error| damaged(&error))?);
        while let Some(anchor) = anchors.next_if(|anchor| anchor.chain.entries <= so_far.entries) {
            if anchor.chain != so_far {
                return Err(damaged(&AuditError::Chain { number: so_far.entries }));
            }
            (matched, proven) = (matched + 1, so_far.entries);
        }
    }
    match (anchors.last(), newer) {
        (Some(anchor), _) => Err(damaged(&AuditError::Short { found: so_far.entries, anchored: anchor.chain.entries })),
        (None, Some(newer)) => Err(damaged(&newer.into())),
        (None, None) => Ok(VerifiedExport { chain: so_far, anchors: matched, proven }),
    }
}

/// `audit accept`: accepts the controller's current audit log once its line count is confirmed.
fn accept_current_log(config: &Config, confirmed_lines: Option<u64>) -> VerbResult {
    let (home, mut ledger) = open_ledger(config)?;
    let bytes = OwnerQueue::open(config)?.read_request(&OwnerFile::AuditHead)?;
    let none = || Exit::failed("the controller has not reported the length of its audit log; start it, then try again");
    let claimed = AuditHeadFile::from_bytes(&bytes.ok_or_else(none)?)?.chain;
    let count = pluralize(claimed.entries, "line");
    let Err(error) = audit::new_anchor_if_due(ledger.records(), claimed, now()) else {
        return Ok(format!("the audit log ({count}) continues the last one seen; there is nothing to accept\n"));
    };
    print(&format!("{}\nThe log has {count}.\n", error_chain(&error)));
    confirm_number(claimed.entries, confirmed_lines, "Type its current number of lines to accept it: ")?;
    begin_transaction(&home, &mut ledger)?.add_and_commit(now(), [Entry::AuditAccepted(claimed)])?;
    Ok(format!("accepted {count}; earlier anchors no longer apply\n"))
}
