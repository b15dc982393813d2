//! The installed packages, and their changes.

use lucia_people::api::packages::{PackageChangesView, PackagesView};
use lucia_proto::base::names::Hostname;

use super::request::CheckedCall;
use crate::http::state::{AppState, run_blocking};
use crate::parts::PackageFilter;
use crate::refusal::Refusal;

fn parse_filter(request: &CheckedCall<'_>) -> Result<PackageFilter, Refusal> {
    PackageFilter::parse(&PackageFilter::fields(&request.query_params()?.texts.join("&")))
}

pub(super) async fn search_packages(state: &AppState, request: &CheckedCall<'_>) -> Result<PackagesView, Refusal> {
    let (filter, after) = (parse_filter(request)?, request.query_params()?.parse_after_cursor::<Hostname>()?);
    run_blocking(state, move |parts| Ok(parts.packages.search(&filter, after.as_ref()))).await
}

pub(super) async fn list_changes(state: &AppState, request: &CheckedCall<'_>) -> Result<PackageChangesView, Refusal> {
    let filter = parse_filter(request)?;
    run_blocking(state, move |parts| parts.packages.changes(&filter)).await
}
