//! The searches of installed packages and of their changes, with all their pages.

use lucia_people::api::calls::PeopleCall;
use lucia_people::api::packages::{PackageChangesView, PackagesView};
use lucia_proto::base::limits::MACHINES_MAX;
use serde::de::DeserializeOwned;

use super::{Call, Client};
use crate::call_error::{CallError, malformed_response};

/// More changes than a terminal or its reader can use.
const CHANGES_MAX: usize = 1_000_000;
const CHANGE_PAGES_MAX: usize = 20_000;

type Parameters<'a> = &'a [(&'static str, String)];

impl Client {
    async fn fetch_package_page<T: DeserializeOwned>(
        &self,
        call: PeopleCall,
        filter: Parameters<'_>,
        cursor: Option<(&str, String)>,
    ) -> Result<T, CallError> {
        let query = form_urlencoded::Serializer::for_suffix("?".to_owned(), 1)
            .extend_pairs(filter)
            .extend_pairs(cursor)
            .finish();
        let query = if query == "?" { "" } else { &query };
        self.send_with_rate_limit_retry(Call::new(call, &"", query)?).await?.parse_json()
    }

    pub(crate) async fn search_packages(&self, filter: Parameters<'_>) -> Result<PackagesView, CallError> {
        let mut all: PackagesView = self.fetch_package_page(PeopleCall::Packages, filter, None).await?;
        while let Some(last) = all.next.take() {
            let cursor = Some(("after", last.to_string()));
            let page: PackagesView = self.fetch_package_page(PeopleCall::Packages, filter, cursor).await?;
            if page.next.as_ref().is_some_and(|next| *next <= last || page.nodes.is_empty())
                || all.nodes.len() > MACHINES_MAX
            {
                return Err(malformed_response("the search does not end"));
            }
            all.nodes.extend(page.nodes);
            (all.server_time, all.next) = (page.server_time, page.next);
        }
        Ok(all)
    }

    /// `before` is set in the result if there were too many to fetch.
    pub(crate) async fn fetch_package_changes(&self, filter: Parameters<'_>) -> Result<PackageChangesView, CallError> {
        let mut all: PackageChangesView = self.fetch_package_page(PeopleCall::PackageChanges, filter, None).await?;
        let mut count = 0;
        for _ in 0..CHANGE_PAGES_MAX {
            let Some(before) = all.before.filter(|_| count < CHANGES_MAX) else { break };
            let cursor = Some(("before", before.to_string()));
            let page: PackageChangesView = self.fetch_package_page(PeopleCall::PackageChanges, filter, cursor).await?;
            if page.before >= Some(before) {
                return Err(malformed_response("the search does not advance"));
            }
            count += page.sets.iter().map(|set| set.changes.len().max(1)).sum::<usize>();
            all.sets.extend(page.sets);
            all.before = page.before;
        }
        Ok(all)
    }
}
