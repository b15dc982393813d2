//! `audit`: exports and verifies the audit log, line by line.
//!
//! Each line holds the hash of the previous one, so lines are verified as they arrive. The controller could still
//! rewrite the whole log. To detect that, an owner's machine records the last line it saw, as the worker does in its
//! ledger.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use lucia_people::api::audit::{AuditEntry, AuditError, NewerLine, follow_next_line};
use lucia_proto::base::limits::AUDIT_LINE_MAX;
use lucia_proto::base::text::{error_chain, escape, pluralize};
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::audit_chain::AuditChain;
use lucia_proto::files::maintenance::Restore;

use super::acts::{ActOptions, show_acts};
use crate::client::{Client, OwnerIdentity};
use crate::files::{self, DirectoryLock, FileError};
use crate::input;
use crate::output::{Output, print_note, write_stdout};
use crate::problem::{FAILED, Failure, problems};
use crate::retry::ProgressLine;
use crate::session::{Invocation, Session};
use crate::trust;

/// One progress step when reading a file.
const MIB: u64 = 1 << 20;
/// The note holds a line number and a hash.
const NOTE_MAX: usize = 256;
/// The name of the note beside the key.
const NOTE: &str = "audit";

problems! {
    /// Why the audit log is rejected.
    pub(crate) enum AuditProblem {
        Broken(why: AuditError) = audit_error_code(why), FAILED, ["the audit log failed verification: {}", escape(&error_chain(why))],
            ["compare it with an older export and with the worker's ledger"];
        Newer(line: NewerLine) = "audit_newer", FAILED, ["{line}"],
            ["upgrade luciactl. If the controller is no newer, the line was forged"];
        Rewritten(line: u64) = "audit_rewritten", FAILED,
            ["the audit log was rewritten: line {line} has changed."],
            ["Compare it with an older export and with the worker's ledger"];
        Short(reported: u64, sent: u64) = "audit_withheld", FAILED,
            ["the controller reports {reported} lines but sent only {sent}"],
            ["try again, and check the controller's log"];
        Note(error: FileError) = "", FAILED, ["cannot record how much of the audit log was verified: {error}"], ["{}", error.hint()];
    }
}

const fn audit_error_code(error: &AuditError) -> &'static str {
    match error {
        AuditError::Line { .. } => "audit_unreadable",
        AuditError::Form { .. } => "audit_edited",
        AuditError::Sequence { .. } => "audit_out_of_order",
        AuditError::Chain { .. } => "audit_chain_broken",
        AuditError::Cut { .. } => "audit_line_cut",
        AuditError::Short { .. } => "audit_shorter",
        AuditError::Newer(_) | AuditError::TooLong => "",
    }
}

/// Show who did what, on which nodes, and with what result. An order is one line.
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  luciactl audit -n 20 --follow
  luciactl audit --since 7d --by alice --node web-1
  luciactl audit --grep nginx --result failed --json
  luciactl audit export > audit.jsonl
  luciactl audit verify
  luciactl audit verify audit.jsonl --anchor 1234:HEX"
)]
pub(crate) struct Audit {
    #[command(flatten)]
    filter: ActOptions,
    #[command(subcommand)]
    verb: Option<AuditVerb>,
}

#[derive(Debug, Subcommand)]
enum AuditVerb {
    /// Export the whole audit log as JSON Lines, verifying each line.
    #[command(after_help = "Example:\n  luciactl audit export > audit.jsonl")]
    Export,
    /// Verify that no line was removed, edited or reordered.
    ///
    /// In an owner's context, luciactl remembers the last line it verified and detects if the log is later rewritten.
    #[command(after_help = "Examples:\n  luciactl audit verify\n  luciactl audit verify audit.jsonl --anchor 1234:HEX")]
    Verify {
        /// Verify this exported file instead of the controller's log.
        file: Option<PathBuf>,
        /// Require this known line: its number and hash, as printed by an earlier verify.
        #[arg(long, value_name = "N:HEX", value_parser = parse_anchor)]
        anchor: Option<AuditChain>,
    },
}

fn parse_anchor(text: &str) -> Result<AuditChain, String> {
    let parts = text.split_once(':').and_then(|(entries, head)| Some((entries.parse().ok()?, head.parse().ok()?)));
    let (entries, head) = parts.ok_or_else(|| "expected a line number, a colon and 64 hex digits".to_owned())?;
    Ok(AuditChain { entries, head })
}

pub(super) async fn run_audit(invocation: &Invocation, args: Audit) -> Result<(), Failure> {
    if let Some(AuditVerb::Verify { file: Some(file), anchor }) = args.verb {
        return verify_file(invocation.out, &file, anchor);
    }
    let session = Session::open(invocation).await?;
    let client = &session.client;
    match args.verb {
        None => show_acts(&session, &args.filter).await,
        Some(AuditVerb::Export) => {
            fetch_and_verify_log(client, &[], |line| Ok(write_stdout(line.as_bytes())?)).await.map(drop)
        }
        Some(AuditVerb::Verify { anchor, .. }) => verify_log(&session, anchor).await,
    }
}

async fn verify_log(Session { client, out, .. }: &Session, anchor: Option<AuditChain>) -> Result<(), Failure> {
    let seen = client.identity().map(load_anchor).transpose()?.flatten();
    // Check both anchors in one pass, since a controller could serve a different log to each of two passes.
    let verify = async |known: Option<AuditChain>| {
        let anchors: Vec<AuditChain> = known.into_iter().chain(anchor).collect();
        fetch_and_verify_log(client, &anchors, |_| Ok(())).await.map(|chain| (chain, anchor.or(known)))
    };
    let mut verified = verify(seen).await;
    let mut replaced = None;
    if let (Err(_), Some(seen), Some(me)) = (&verified, seen, client.identity())
        && let Some(Restore { restored_at, backup_at, audit: Some(restored) }) =
            fetch_restore_since_anchor(client, me).await
        // A line that is in the backup must still be the same.
        && seen.entries >= restored.entries
    {
        verified = verify(Some(restored)).await;
        replaced = Some(seen);
        if verified.is_ok() {
            print_note(&format!(
                "The log has a gap, because at {restored_at} the site was restored from a backup of {backup_at}. It lacks {} that \
                 you had verified. Line {}, which records the restore, is now the anchor.",
                pluralize(seen.entries + 1 - restored.entries, "line"),
                restored.entries
            ));
        }
    }
    let (chain, known) = verified?;
    if let Some(me) = client.identity() {
        save_anchor(me, &chain, replaced)?;
    }
    out.print(&chain, || describe_verification(&chain, known.as_ref()))
}

/// A restore excuses only an anchor that is older, so that a controller cannot use it again to drop later lines.
async fn fetch_restore_since_anchor(client: &Client, me: &OwnerIdentity) -> Option<Restore> {
    let saved_at = me.note_path(NOTE).metadata().and_then(|note| note.modified()).ok()?;
    let saved_at = UnixTime::from_secs(saved_at.duration_since(std::time::UNIX_EPOCH).ok()?.as_secs());
    let restore = *trust::fetch(client, me).await.ok()?.register().ok()?.restores.last()?;
    (restore.restored_at > saved_at).then_some(restore)
}

/// `audit verify FILE`, which needs no controller.
fn verify_file(out: Output, file: &Path, anchor: Option<AuditChain>) -> Result<(), Failure> {
    let failed = |source| input::invalid_file_error(file, source);
    let file_of_lines = File::open(file).map_err(failed)?;
    let length = file_of_lines.metadata().map_or(0, |found| found.len());
    let mut progress = ProgressLine::new("Checking the file, in MiB", usize::try_from(length / MIB).unwrap_or(0));
    let mut read = 0;
    let mut lines = BufReader::new(file_of_lines);
    let most = u64::try_from(AUDIT_LINE_MAX).unwrap_or(u64::MAX) + 1;
    let mut verifier = ChainVerifier::new(anchor.as_slice());
    loop {
        let mut line = Vec::new();
        if lines.by_ref().take(most).read_until(b'\n', &mut line).map_err(failed)? == 0 {
            break;
        }
        verifier.push_line(&line)?;
        let before = read / MIB;
        read += u64::try_from(line.len()).unwrap_or(0);
        if read / MIB > before {
            progress.advance();
        }
    }
    drop(progress);
    let chain = verifier.finish()?;
    out.print(&chain, || describe_verification(&chain, anchor.as_ref()))
}

async fn fetch_and_verify_log(
    client: &Client,
    anchors: &[AuditChain],
    mut on_line: impl FnMut(&str) -> Result<(), Failure>,
) -> Result<AuditChain, Failure> {
    let mut verifier = ChainVerifier::new(anchors);
    let mut progress = None;
    loop {
        let view = client.fetch_audit_page(&verifier.chain.entries).await?.map_err(AuditProblem::Newer)?;
        let all = usize::try_from(view.last_sequence).unwrap_or(usize::MAX);
        let progress = progress.get_or_insert_with(|| ProgressLine::new("Reading the audit log, line", all));
        for entry in &view.entries {
            on_line(&verifier.push_entry_as_line(entry)?)?;
            progress.advance();
        }
        let sent = verifier.chain.entries;
        if sent >= view.last_sequence {
            // If lines were added meanwhile, the head belongs to a later line.
            if sent == view.last_sequence && verifier.chain.head != view.head {
                return Err(AuditProblem::Rewritten(sent).into());
            }
            return Ok(verifier.finish()?);
        }
        if view.entries.is_empty() {
            return Err(AuditProblem::Short(view.last_sequence, sent).into());
        }
    }
}

/// The chain verified so far, and the anchors that it must contain.
struct ChainVerifier<'a> {
    chain: AuditChain,
    anchors: &'a [AuditChain],
    /// The first line of a later format.
    newer: Option<NewerLine>,
}

impl<'a> ChainVerifier<'a> {
    fn new(anchors: &'a [AuditChain]) -> Self {
        Self { chain: AuditChain::default(), anchors, newer: None }
    }

    fn push_line(&mut self, line: &[u8]) -> Result<(), AuditProblem> {
        let newer = follow_next_line(&mut self.chain, line).map_err(|error| match error {
            AuditError::Newer(line) => AuditProblem::Newer(line),
            damage => AuditProblem::Broken(damage),
        })?;
        self.newer = self.newer.take().or(newer);
        let is_other = |anchor: &&AuditChain| anchor.entries == self.chain.entries && anchor.head != self.chain.head;
        self.anchors.iter().find(is_other).map_or(Ok(()), |anchor| Err(AuditProblem::Rewritten(anchor.entries)))
    }

    fn push_entry_as_line(&mut self, entry: &AuditEntry) -> Result<String, AuditProblem> {
        let number = self.chain.entries.saturating_add(1);
        let line = entry.to_line().map_err(|source| AuditProblem::Broken(AuditError::Line { number, source }))?;
        self.push_line(line.as_bytes())?;
        Ok(line)
    }

    fn finish(self) -> Result<AuditChain, AuditProblem> {
        let found = self.chain.entries;
        match self.anchors.iter().find(|anchor| anchor.entries > found) {
            Some(anchor) => Err(AuditProblem::Broken(AuditError::Short { found, anchored: anchor.entries })),
            None => self.newer.map_or(Ok(self.chain), |line| Err(AuditProblem::Newer(line))),
        }
    }
}

/// Returns the last line that this machine verified.
fn load_anchor(me: &OwnerIdentity) -> Result<Option<AuditChain>, AuditProblem> {
    files::read_note(&me.note_path(NOTE), NOTE_MAX).map_err(AuditProblem::Note)
}

/// Records the last verified line, unless another run got further meanwhile. `replaced` is an anchor that a restore has lost.
fn save_anchor(me: &OwnerIdentity, chain: &AuditChain, replaced: Option<AuditChain>) -> Result<(), Failure> {
    let file = me.note_path(NOTE);
    let lock = DirectoryLock::acquire_for(&file).map_err(AuditProblem::Note)?;
    if load_anchor(me)?.is_some_and(|seen| seen.entries > chain.entries && Some(seen) != replaced) {
        return Ok(());
    }
    lock.write_note(&file, chain).map_err(|error| AuditProblem::Note(error).into())
}

fn describe_verification(chain: &AuditChain, anchor: Option<&AuditChain>) -> String {
    let known = match anchor {
        Some(anchor) => format!("Unchanged up to line {}, the known anchor.", anchor.entries),
        None => "No earlier anchor is known, so lines removed from the end or a full rewrite cannot be detected yet."
            .to_owned(),
    };
    let AuditChain { entries, head } = chain;
    let lines = pluralize(*entries, "line");
    format!("Verified the hash chain of {lines}.\n{known}\nAnchor for next time: {entries}:{head}\n")
}
