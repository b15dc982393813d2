//! The pieces of copies, as plain bytes.

use http::{HeaderName, HeaderValue, StatusCode, header};
use lucia_people::api::uploads::{SIZE_HEADER, UploadView};
use lucia_proto::node::report::{Purpose, UploadReply};

use super::request::CheckedCall;
use crate::http::answer::HttpAnswer;
use crate::http::state::{AppState, run_blocking};
use crate::refusal::Refusal;

pub(super) async fn upload_from_owner(state: &AppState, request: &CheckedCall<'_>) -> Result<UploadView, Refusal> {
    let (code, offset) = (request.path_code()?.clone(), request.query_params()?.parse_after_cursor()?.unwrap_or(0));
    let (bytes, by) = (request.body.to_vec(), request.requester()?.clone());
    run_blocking(state, move |parts| parts.orders.upload_copy(&code, offset, &bytes, &by)).await
}

pub(super) async fn upload_from_node(state: &AppState, request: &CheckedCall<'_>) -> Result<UploadReply, Refusal> {
    let (id, proof, from) = (request.path_node_id()?.clone(), request.header_proof()?, request.source_address()?);
    let bytes = request.body.to_vec();
    run_blocking(state, move |parts| {
        let piece = parts.fleet.verify_transfer_call(&id, Purpose::Upload, proof, from)?;
        parts.orders.accept_copy(&id, &piece, &bytes)
    })
    .await
}

pub(super) async fn read_piece(state: &AppState, request: &CheckedCall<'_>) -> Result<HttpAnswer, Refusal> {
    let (code, node, params) = (request.path_code()?.clone(), request.target.id.clone(), request.query_params()?);
    let (offset, limit) = (params.parse_after_cursor()?.unwrap_or(0), params.limit);
    let (bytes, size) =
        run_blocking(state, move |parts| parts.orders.read_copy(&code, node.as_ref(), offset, limit)).await?;
    let headers = vec![
        (header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream")),
        (HeaderName::from_static(SIZE_HEADER), size.into()),
    ];
    Ok(HttpAnswer { status: StatusCode::OK, body: bytes.into(), headers })
}
