//! What nodes report of their stacks, and the archives of deploys.

use lucia_people::api::stacks::{ArchiveChunk, StacksView};
use lucia_people::api::uploads::CHUNK_MAX;
use lucia_proto::base::bytes::Base64;

use super::request::CheckedCall;
use crate::http::state::{AppState, run_blocking};
use crate::refusal::Refusal;

pub(super) async fn list_stacks(state: &AppState, request: &CheckedCall<'_>) -> Result<StacksView, Refusal> {
    let params = request.query_params()?;
    let (after, limit) = (params.parse_after_cursor()?, params.limit);
    run_blocking(state, move |parts| Ok(parts.orders.stacks_after(after.as_ref(), limit))).await
}

pub(super) async fn read_archive(state: &AppState, request: &CheckedCall<'_>) -> Result<ArchiveChunk, Refusal> {
    let (code, offset) = (request.path_code()?.clone(), request.query_params()?.parse_after_cursor()?.unwrap_or(0));
    let bytes = run_blocking(state, move |parts| parts.orders.read_order_file(&code, offset, CHUNK_MAX as u64)).await?;
    Ok(ArchiveChunk { bytes: Base64::truncated(&bytes) })
}
