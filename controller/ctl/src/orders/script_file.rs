//! Shows a script that an order names by its hash, to an owner who does not have the file.

use lucia_proto::base::limits::SCRIPT_FILE_MAX;
use lucia_proto::orders::{Body, Exec, OrderScript, ParsedDraft, quote_script, script_text};

use super::screen::fold_script_line;
use crate::call_error::malformed_response;
use crate::client::{Client, OwnerIdentity};
use crate::output::{terminal, write_stderr};
use crate::problem::Failure;
use crate::release::LocalFile;

/// Fetches and shows the order's script file, after which it may be signed. Other orders pass.
pub(crate) async fn review_script_file(
    client: &Client,
    me: &OwnerIdentity,
    draft: &ParsedDraft<'_>,
) -> Result<(), Failure> {
    let Body::Exec(Exec { script: OrderScript::File(named), interpreter, .. }) = draft.body() else { return Ok(()) };
    let bytes = client.download_order_file(&draft.verification_code(), named.size).await?;
    let file = LocalFile::new("the script".to_owned(), bytes);
    if file.listed != *named {
        return Err(malformed_response("the script is not the one that the order names").into());
    }
    let text = script_text(&file.bytes, SCRIPT_FILE_MAX).map_err(malformed_response)?;
    interpreter.check_reads_as_shown(text).map_err(malformed_response)?;
    let width = terminal::stderr_width();
    let quoted = quote_script(text).into_iter().flat_map(|line| fold_script_line(line, width));
    write_stderr(&Vec::from_iter(["The order's script file:".to_owned()].into_iter().chain(quoted)))?;
    me.accept_order_file(file);
    Ok(())
}
