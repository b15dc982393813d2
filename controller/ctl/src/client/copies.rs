//! The calls whose bodies are the plain bytes of a copy.

use hyper::body::Bytes;
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::uploads::{SIZE_HEADER, UploadView};
use lucia_proto::base::ids::NodeId;
use lucia_proto::pki::key::VerificationCode;

use super::{Call, Client};
use crate::call_error::{CallError, malformed_response};

impl Client {
    /// Returns the offset of the next piece.
    pub(crate) async fn upload_piece(
        &self,
        code: &VerificationCode,
        offset: u64,
        body: Vec<u8>,
    ) -> Result<u64, CallError> {
        let call = Call { body, ..Call::new(PeopleCall::UploadCopy, code, &format!("?after={offset}"))? };
        self.send_with_rate_limit_retry(call).await?.parse_json().map(|view: UploadView| view.received)
    }

    /// Returns a piece of what this node has sent, or else the order's owner, and the size of all of it.
    pub(crate) async fn download_piece(
        &self,
        code: &VerificationCode,
        node: Option<&NodeId>,
        offset: u64,
        limit: usize,
    ) -> Result<(Bytes, u64), CallError> {
        let (row, path_id) = match node {
            Some(node) => (PeopleCall::FetchedCopy, node.as_str()),
            None => (PeopleCall::SentCopy, ""),
        };
        let path = row.path().replace("{code}", code.as_str()).replace("{id}", path_id);
        let target = format!("{path}?after={offset}&limit={limit}").parse().map_err(malformed_response)?;
        let reply = self.send_with_rate_limit_retry(Call { target, ..Call::new(row, code, "")? }).await?;
        reply.check_status()?;
        let size = reply.headers.get(SIZE_HEADER).and_then(|size| size.to_str().ok()?.parse().ok());
        Ok((reply.body, size.ok_or_else(|| malformed_response("a piece of a copy has no size"))?))
    }
}
