//! Lists that are filtered, sorted and paged by the server: `?q=&sort=&desc=&offset=&limit=`.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

/// Rows in one response, by default and at most.
const ROWS_DEFAULT: usize = 50;
pub(super) const ROWS_MAX: usize = 200;

/// The parameters of a list.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ListParams {
    /// A part of the name, in any case.
    pub(super) q: String,
    /// The key of a column. An unknown one gives the list's default order.
    pub(super) sort: String,
    pub(super) desc: bool,
    pub(super) offset: usize,
    pub(super) limit: Option<usize>,
}

/// One page of a list.
#[derive(Debug, Serialize)]
pub(super) struct Page<T> {
    pub(super) rows: Vec<T>,
    /// The number of rows that match the filter, on all pages.
    pub(super) total: usize,
    /// The nodes whose parts are missing.
    pub(super) unanswered: Vec<i32>,
}

impl ListParams {
    /// Returns a test of whether a name matches the filter.
    pub(super) fn filter(&self) -> impl Fn(&str) -> bool + use<> {
        let part = self.q.to_lowercase();
        move |name| part.is_empty() || name.to_lowercase().contains(&part)
    }

    /// Sorts filtered rows, and keeps the requested page. `ascending` compares by the column `sort`. It must
    /// break ties, or rows could appear on two pages.
    pub(super) fn page<T>(
        &self,
        mut rows: Vec<T>,
        unanswered: Vec<i32>,
        ascending: &dyn Fn(&T, &T) -> Ordering,
    ) -> Page<T> {
        rows.sort_unstable_by(|a, b| if self.desc { ascending(b, a) } else { ascending(a, b) });
        let total = rows.len();
        let limit = self.limit.unwrap_or(ROWS_DEFAULT).min(ROWS_MAX);
        Page { rows: rows.into_iter().skip(self.offset).take(limit).collect(), total, unanswered }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_is_cut_from_the_sorted_rows() {
        for (desc, offset, limit, expected) in [
            (false, 0, Some(2), &[1, 2][..]),
            (true, 1, Some(2), &[3, 2]),
            (false, 3, None, &[4]),
            (false, usize::MAX, Some(usize::MAX), &[]),
        ] {
            let params = ListParams { desc, offset, limit, ..ListParams::default() };
            let page = params.page(vec![3, 1, 4, 2], Vec::new(), &i32::cmp);
            assert_eq!((&page.rows[..], page.total), (expected, 4));
        }
    }
}
