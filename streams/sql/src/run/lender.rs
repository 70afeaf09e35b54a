//! Lets the memory of a run grow before its state moves to the disk, or it fails.

use std::fmt;

use super::Run;

/// See [`Run::set_lender`].
#[derive(Default)]
pub(super) struct Lender(Option<Box<dyn FnMut() -> Option<usize> + Send>>);

impl Run {
    /// Lets it exceed [`Limits::bytes_max`](super::Limits::bytes_max). Each call of `lend` returns a further
    /// number of bytes, which must stay reserved until the answer is dropped. It must not wait.
    pub fn set_lender(&mut self, lend: impl FnMut() -> Option<usize> + Send + 'static) {
        self.lender = Lender(Some(Box::new(lend)));
    }

    /// Borrows memory until stores and other data of these sizes fit, or none is lent.
    pub(super) fn borrow_for(&mut self, stores: usize, other: usize) {
        // A write to the disk needs about as much memory as its rows.
        let needed = other + if self.spill.is_some() { 2 * stores } else { stores };
        while needed > self.bytes_max
            && let Some(bytes) = self.lender.0.as_mut().and_then(|lend| lend())
        {
            self.bytes_max += bytes;
        }
    }
}

impl fmt::Debug for Lender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Lender").finish_non_exhaustive()
    }
}
