//! What an owner must see before they sign a `stack` order that was drafted elsewhere.

use lucia_proto::orders::{Body, OrderKind, ParsedDraft, StackAction, StackOrder};
use lucia_proto::pki::key::VerificationCode;

use super::diff::show_changes;
use super::history::{KnownDeploy, StackHistory};
use super::revisions::{fetch_last_revisions, fetch_revision};
use crate::client::{Client, OwnerIdentity};
use crate::encryption::Readers;
use crate::orders::state_orders;
use crate::output::print_note;
use crate::problem::{Failure, REFUSED, problems};
use crate::release::LocalFile;
use crate::trust;

problems! {
    /// Why a stack's order is not signed.
    pub(crate) enum StackReviewError {
        Unsigned(code: VerificationCode) = "order_unsigned", REFUSED,
            ["nothing was signed: no owner has signed order {code} with luciactl, so anyone could have chosen its files"],
            ["give the order yourself, with luciactl stack"];
        ForeignReader(code: VerificationCode) = "order_unsigned", REFUSED,
            ["nothing was signed: order {code} would encrypt Compose's messages for a key that no current owner has signed"],
            ["draft it again, or give the order with luciactl stack"];
    }
}

/// Refuses a `stack` order with files that no owner has signed with luciactl.
pub(crate) fn require_signed_if_stack(draft: &ParsedDraft<'_>, is_signed: bool) -> Result<(), StackReviewError> {
    let is_refused = matches!(draft.body(), Body::Stack(order) if order.action.revision().is_some()) && !is_signed;
    if is_refused { Err(StackReviewError::Unsigned(draft.verification_code())) } else { Ok(()) }
}

/// Compose's messages can quote secrets, and the controller writes the drafts of the page.
fn has_only_owners_as_readers(order: &StackOrder, owners: &Readers) -> bool {
    order.log_readers().iter().all(|reader| owners.all.contains(reader))
}

/// Shows the files of a `stack` order, after which it may be signed. Other kinds pass.
pub(crate) async fn review_draft(
    client: &Client,
    me: &OwnerIdentity,
    draft: &ParsedDraft<'_>,
    is_signed: bool,
) -> Result<(), Failure> {
    let (Body::Stack(order), code) = (draft.body(), draft.verification_code()) else { return Ok(()) };
    require_signed_if_stack(draft, is_signed)?;
    let (name, nodes) = (&order.name, draft.head().nodes.iter().cloned().collect());
    let readers = Readers::fetch_for(client, me, OrderKind::Stack, Some(name), &nodes).await?;
    if !is_signed && !has_only_owners_as_readers(order, &readers) {
        return Err(StackReviewError::ForeignReader(code).into());
    }
    if let StackAction::RollbackTo(to) = &order.action
        && StackHistory::new(name, state_orders::fetch_and_resend(client, me).await?).is_unverified(to.sha256)
    {
        print_note("Warning: this returns to a revision WHICH NO CURRENT OWNER HAS SIGNED.");
    }
    let Some(deploy) = order.action.revision() else { return Ok(()) };
    let known = KnownDeploy { code, file: deploy.file(), has_marks: deploy.has_marks };
    let revision = fetch_revision(client, name, &known, &readers.own_key).await?;
    // Against a revision that only the other owner has read, a diff would hide what that one brought in.
    let own = StackHistory::new(name, state_orders::load_own(me, &*trust::fetch(client, me).await?));
    show_changes(&revision.files, fetch_last_revisions(client, &own, &nodes, &readers.own_key).await.first(), true)?;
    if revision.is_partial && revision.files.values().any(|file| file.is_secret) {
        print_note(
            "Only its nodes can read the secret files of this revision, and those can change what the stack runs.",
        );
    } else if revision.files.values().any(|file| file.is_secret) {
        let command = format!("luciactl stack export {name} DIR --revision {}", revision.id);
        print_note(&format!("Secret files can change what the stack runs. To read them, run: {command}"));
    }
    me.accept_order_file(LocalFile::new("the revision".to_owned(), revision.archive));
    Ok(())
}
