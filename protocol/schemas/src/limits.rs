//! Bounds on what a schema or a payload may cost.

use crate::{DataError, SchemaError};

/// The longest text of one schema, in bytes.
pub const MAX_SCHEMA_BYTES: usize = 1 << 20;

/// The most bytes of a schema together with all that it imports.
pub const MAX_IMPORTED_BYTES: usize = 8 << 20;

/// How deep the types of a schema, and the values of a payload, may be nested.
pub const MAX_DEPTH: usize = 64;

/// The longest JSON of one value, in bytes. With long names it can be much longer than the payload, and
/// a buffer that grows to this size takes about three times as much memory.
pub const MAX_JSON_BYTES: usize = 32 << 20;

/// The bytes of full names that any new schema may have, and how many more each byte of its texts allows.
pub(crate) const NAME_BYTES: usize = 64 << 10;
pub(crate) const NAME_BYTES_PER_BYTE: usize = 16;

/// The steps that the comparison of two schemas may take.
const COMPARISON_STEPS: usize = 4_000_000;

/// The steps that any payload may take, and how many more each of its bytes allows.
const PAYLOAD_STEPS: usize = 1 << 14;
const STEPS_PER_BYTE: usize = 64;
/// The steps of the largest payloads. Their size costs a producer nothing if they are compressed.
const PAYLOAD_STEPS_MAX: usize = 1 << 28;

/// Counts work that is not linear in the size of the input.
#[derive(Debug)]
pub struct Budget(usize);

/// A [`Budget`] is used up. `?` turns it into either error of this crate.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Exhausted;

impl Budget {
    /// For parsing a schema, or comparing two.
    pub fn for_schemas() -> Self {
        Self(COMPARISON_STEPS)
    }

    /// For a payload or a document of `len` bytes.
    pub(crate) fn for_payload(len: usize) -> Self {
        let steps = len.saturating_mul(STEPS_PER_BYTE).saturating_add(PAYLOAD_STEPS);
        Self(steps.min(PAYLOAD_STEPS_MAX))
    }

    /// The steps that were taken from a budget [for schemas](Self::for_schemas).
    pub(crate) fn spent(&self) -> usize {
        COMPARISON_STEPS - self.0
    }

    /// Takes `steps` from the budget. After one failure, all later calls fail too.
    #[inline]
    pub(crate) fn spend(&mut self, steps: usize) -> Result<(), Exhausted> {
        self.0 = self.0.saturating_sub(steps);
        if self.0 == 0 { Err(Exhausted) } else { Ok(()) }
    }
}

impl From<Exhausted> for SchemaError {
    fn from(_: Exhausted) -> Self {
        Self::TooComplex
    }
}

impl From<Exhausted> for DataError {
    fn from(_: Exhausted) -> Self {
        Self::new("takes too much work for its size")
    }
}
