//! Uploads and downloads of the files that orders name.

use std::sync::Arc;

use http::StatusCode;
use lucia_people::api::calls::on;
use lucia_people::api::uploads::UploadView;

use super::request::{CheckedCall, Reply};
use crate::http::answer::response_with_common_headers;
use crate::http::state::{AppState, run_blocking};
use crate::http::wire::body::ResponseBody;
use crate::refusal::Refusal;

pub(super) async fn upload(state: &AppState, request: &CheckedCall<'_>) -> Result<UploadView, Refusal> {
    let (chunk, by) = (request.json_body::<on::UploadFile>()?, request.requester()?.clone());
    run_blocking(state, move |parts| parts.orders.upload_file(&chunk, &by)).await
}

pub(super) async fn download(state: &AppState, request: &CheckedCall<'_>) -> Result<Reply, Refusal> {
    let (id, proof, from) = (request.path_node_id()?.clone(), request.header_proof()?, request.source_address()?);
    let downloads = Arc::clone(&state.shared.downloads);
    let (slot, file, offset) = run_blocking(state, move |parts| {
        let wanted = parts.fleet.verify_download_call(&id, proof, from)?;
        let file = parts.orders.open_download(&id, &wanted)?;
        Ok((downloads.reserve(&id)?, file, wanted.offset))
    })
    .await?;
    let body = ResponseBody::Streamed(slot.stream(file, offset));
    Ok(Reply::Now(response_with_common_headers(StatusCode::OK, "application/octet-stream", body)))
}
