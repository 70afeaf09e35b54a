//! The work of closures, which only they can count.
//!
//! One record may become many, and a closure runs for each. So a limit per call does not bound a record.

use std::cell::Cell;

/// The most work for one input record or one result of a timer, in all operators of its task.
const RECORD_WORK_MAX: usize = 512 << 20;

thread_local! {
    /// The work for the current record.
    static WORK: Cell<usize> = const { Cell::new(0) };
}

/// Counts work that a closure has done for the current record. A unit is about one byte that is read or
/// written. A record fails once the closures of its task have counted more than 512 Mi units for it.
#[inline]
pub fn count_work(units: usize) {
    WORK.set(WORK.get().saturating_add(units));
}

/// The work for the current record so far.
#[inline]
pub(super) fn of_record() -> usize {
    WORK.get()
}

#[inline]
pub(super) fn is_exceeded() -> bool {
    WORK.get() > RECORD_WORK_MAX
}

/// Returns the work since the last call.
#[inline]
pub(crate) fn take() -> usize {
    WORK.replace(0)
}
