//! The calls of [functions that return rows](super::row_functions), between their binding and their steps.

use super::tree::{Op, Slot};
use crate::error::Span;
use crate::expr::Program;

/// The steps that turn a row into those of some calls.
pub(super) struct Unnesting {
    pub(super) array: Program,
    pub(super) element: Slot,
    /// They compute the columns from an element.
    pub(super) ops: Vec<Op>,
}

/// The result of such a call in an expression.
pub(super) struct RowResult {
    pub(super) span: Span,
    pub(super) identity: String,
    pub(super) slot: Slot,
}
