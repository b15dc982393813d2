//! Shows a script that an order names by its hash, to an owner who does not have the file.

use lucia_people::api::owner_api::DraftView;
use lucia_proto::base::limits::SCRIPT_FILE_MAX;
use lucia_proto::orders::{Body, OrderKind, OrderScript, ParsedDraft, quote_script, script_text};
use lucia_proto::owners::roster::VerifiedRoster;
use lucia_proto::pki::envelope::{self, EnvelopeError};
use lucia_proto::pki::key::VerificationCode;
use zeroize::Zeroizing;

use super::screen::fold_script_line;
use super::sign::valid_signatures;
use crate::call_error::malformed_response;
use crate::client::{Client, OwnerIdentity};
use crate::encryption::Readers;
use crate::output::{terminal, write_stderr};
use crate::problem::{FAILED, Failure, REFUSED, problems};
use crate::release::LocalFile;

problems! {
    /// Why an encrypted script is not signed.
    enum ScriptFileError {
        NotByIssuer(code: VerificationCode) = "order_unread", FAILED,
            ["nothing was signed: order {code} has encrypted parts, and its issuer has not signed it, so anyone may have made them"],
            ["give the order again with luciactl exec"];
        OtherReaders(code: VerificationCode) = "order_mismatch", FAILED,
            ["nothing was signed: the output of order {code} is encrypted for a key that is no current owner's"],
            ["give the order again with luciactl exec"];
        Unreadable(code: VerificationCode, why: EnvelopeError) = "not_a_recipient", REFUSED,
            ["nothing was signed: cannot read the private script of order {code}: {why}"],
            ["run luciactl account share-key, and have its issuer give the order again"];
    }
}

/// Fetches and shows the order's script file, after which it may be signed. Other orders pass.
pub(crate) async fn review_script_file(
    client: &Client,
    me: &OwnerIdentity,
    draft: &ParsedDraft<'_>,
    view: &DraftView,
    roster: &VerifiedRoster,
) -> Result<(), Failure> {
    let Body::Exec(exec) = draft.body() else { return Ok(()) };
    let (code, issuer) = (draft.verification_code(), &draft.head().owner);
    // The controller can encrypt for a node too, and so could choose the values of secrets.
    if exec.inputs.is_encrypted()
        && !valid_signatures(view, roster).any(|signature| signature.owner == *issuer && !signature.is_by_passkey())
    {
        return Err(ScriptFileError::NotByIssuer(code).into());
    }
    let OrderScript::File(named) = exec.script else { return Ok(()) };
    let file = LocalFile::new("the script".to_owned(), client.download_order_file(&code, named.size).await?);
    if file.listed != named {
        return Err(malformed_response("the script is not the one that the order names").into());
    }
    let bytes = if exec.inputs.is_private() {
        let nodes = draft.head().nodes.iter().cloned().collect();
        let owners = Readers::fetch_for(client, me, OrderKind::Exec, None, &nodes).await?;
        if !exec.inputs.output_readers().iter().all(|reader| owners.all.contains(reader)) {
            return Err(ScriptFileError::OtherReaders(code).into());
        }
        envelope::open(&exec.script_purpose(issuer), &file.bytes, &owners.own_key)
            .map_err(|why| ScriptFileError::Unreadable(code, why))?
    } else {
        Zeroizing::new(file.bytes.clone())
    };
    let text = script_text(&bytes, SCRIPT_FILE_MAX).map_err(malformed_response)?;
    exec.interpreter.check_reads_as_shown(text).map_err(malformed_response)?;
    show_script("The order's script file:", text)?;
    me.accept_order_file(file);
    Ok(())
}

/// Shows a script whose text is not in its order.
pub(crate) fn show_script(heading: &str, text: &str) -> Result<(), Failure> {
    let width = terminal::stderr_width();
    let quoted = quote_script(text).into_iter().flat_map(|line| fold_script_line(line, width));
    Ok(write_stderr(&Vec::from_iter([heading.to_owned()].into_iter().chain(quoted)))?)
}
