//! One page of a long list of nodes.

use std::num::NonZeroUsize;

pub(super) const DEFAULT_PAGE_ROWS: usize = 100;

/// Where a page is among the matching nodes.
#[derive(Debug)]
pub(super) struct PagePosition {
    pub(super) number: usize,
    pub(super) is_last: bool,
    /// The matching nodes on all pages.
    pub(super) count: usize,
    pub(super) summary: String,
}

/// Returns the requested page, or the last one if there are fewer.
pub(super) fn select_page<T>(rows: Vec<T>, page: NonZeroUsize, page_rows: usize) -> (Vec<T>, PagePosition) {
    let (count, last_page) = (rows.len(), rows.len().div_ceil(page_rows).max(1));
    let number = page.get().min(last_page);
    let skipped = (number - 1) * page_rows;
    let page: Vec<_> = rows.into_iter().skip(skipped).take(page_rows).collect();
    let summary =
        if count == 0 { String::new() } else { format!("{} to {} of {count}", skipped + 1, skipped + page.len()) };
    (page, PagePosition { number, is_last: number == last_page, count, summary })
}
