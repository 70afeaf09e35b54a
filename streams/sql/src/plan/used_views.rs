//! The plain views that a statement has expanded, and the lines that their texts occupy.

use std::collections::BTreeMap;

use super::hash;
use crate::catalog::View;
use crate::error::Span;
use crate::syntax::TEXT_BYTES_MAX;

/// More lines than any text has.
pub(super) const LINES_PER_TEXT: u32 = 2 * TEXT_BYTES_MAX as u32;

/// What a statement has to do with views.
#[derive(Clone, Default)]
pub(crate) struct UsedViews {
    /// See [`Plan::views`](crate::Plan::views).
    pub(crate) all: BTreeMap<String, View>,
    /// Its own [`View::inputs`].
    pub(crate) inputs: BTreeMap<String, String>,
    /// Where the statement names each view, or the one through which it reads it, in the order of their
    /// lines.
    pub(super) sites: Vec<Span>,
}

impl UsedViews {
    /// The place in the statement itself that stands for a place in any of the texts.
    pub(crate) fn place(&self, span: Span) -> Span {
        index_of(span).and_then(|at| self.sites.get(at).copied()).unwrap_or(span)
    }

    /// Identifies the texts of the views, if one of these lines is in such a text.
    pub(super) fn hash_for(&self, mut lines: impl Iterator<Item = u32>) -> Option<u32> {
        lines.any(|line| line >= LINES_PER_TEXT).then(|| hash(&format!("{:?}", self.all)))
    }
}

/// The position of the view in whose text a place is.
pub(super) fn index_of(span: Span) -> Option<usize> {
    (span.line / LINES_PER_TEXT).checked_sub(1).map(|index| index as usize)
}
