//! Keeps a run within its memory. It first borrows more, then moves its state to the disk, and then fails.

use std::fmt;

use vltava_streams::in_memory::Stepper;

use super::scan::Scan;
use super::{Run, RunError};
use crate::compile::Fallback;

#[derive(Default)]
pub(super) struct Memory {
    /// See [`Run::set_lender`].
    lend: Option<Box<dyn FnMut() -> Option<usize> + Send>>,
    /// The bytes of the stores, and of the batches in the stepper, since its last step.
    stores: usize,
    pending: usize,
    /// The bytes to which the stores must shrink before any further work, if they must.
    room: Option<usize>,
}

impl Run {
    /// Lets it exceed [`Limits::bytes_max`](super::Limits::bytes_max). Each call of `lend` returns a further
    /// number of bytes, which must stay reserved until the answer is dropped. It must not wait.
    pub fn set_lender(&mut self, lend: impl FnMut() -> Option<usize> + Send + 'static) {
        self.memory.lend = Some(Box::new(lend));
    }

    /// Whether the next [`Self::compute`] or [`Self::close`] would begin with [`Self::spill`].
    pub fn must_spill(&self) -> bool {
        self.memory.room.is_some()
    }

    /// Moves state to the disk, if it must. No step writes there, because this can take seconds.
    pub fn spill(&mut self) -> Result<(), RunError> {
        let Some(room) = self.memory.room.take() else { return Ok(()) };
        self.measure_stores(room)?;
        self.check_size()
    }

    /// Moves most of its state to the disk, if it may use that. This can take seconds.
    pub fn shrink(&mut self) -> Result<(), RunError> {
        self.memory.room = Some(self.room_min());
        self.spill()
    }

    /// The memory that the stores may always use. It prevents tiny writes.
    fn room_min(&self) -> usize {
        self.bytes_max / 16
    }

    /// The most memory that it uses until its next step, with what its running jobs may add.
    pub fn idle_bytes(&self) -> usize {
        let scanned = self.scan.as_ref().map_or(0, |scan| scan.bytes() + scan.reserved_bytes());
        self.memory.stores
            + self.memory.pending
            + self.inputs.bytes
            + scanned
            + self.results.bytes()
    }

    /// Measures the stepper, and then [checks](Self::check_size) all memory.
    pub(super) fn check_memory(&mut self) -> Result<(), RunError> {
        let stepper = self.stepper.as_ref();
        self.state_bytes = self.state_bytes.max(stepper.map_or(0, Stepper::state_bytes));
        self.memory.pending = stepper.map_or(0, Stepper::pending_bytes);
        self.measure_stores(usize::MAX)?;
        self.check_size()
    }

    /// First moves what exceeds `room` to the disk. Fails if a read from there has failed.
    fn measure_stores(&mut self, room: usize) -> Result<(), RunError> {
        let table = &mut self.results.table;
        self.memory.stores = match (&mut self.stepper, &mut self.spill) {
            (Some(stepper), Some(spill)) => spill.make_room(stepper, table, room)?,
            (Some(stepper), None) => stepper.state_memory_bytes() + table.memory_bytes(),
            (None, _) => 0,
        };
        Ok(())
    }

    /// Borrows, decides to spill, or fails, if the run is too large. Its cost is constant.
    pub(super) fn check_size(&mut self) -> Result<(), RunError> {
        let Memory { stores, pending, .. } = self.memory;
        let scanned = self.scan.as_ref().map_or(0, Scan::bytes);
        let other = pending + self.inputs.bytes + scanned + self.results.bytes();
        // A write to the disk needs about as much memory as its rows.
        let needed = other + if self.spill.is_some() { 2 * stores } else { stores };
        while needed > self.bytes_max && self.borrow() {}
        if self.scan.as_ref().is_some_and(Scan::has_crowded_step) {
            self.borrow();
        }
        let room = (self.bytes_max.saturating_sub(other) / 2).max(self.room_min());
        self.memory.room = (self.spill.is_some() && stores > room).then_some(room);
        if let Some(scan) = &mut self.scan {
            scan.set_memory(self.bytes_max, stores + other - scanned);
        }
        if other + if self.must_spill() { 0 } else { stores } > self.bytes_max {
            let rest = other - scanned + if self.spill.is_some() { 0 } else { stores };
            let would_fit = self.scan.as_ref().is_some_and(|scan| rest <= scan.own_bytes);
            if would_fit && !self.results.has_returned_rows() {
                return Err(RunError::Repeat(Fallback::Serial));
            }
            return Err(RunError::Memory {
                bytes_max: self.bytes_max,
                records: self.records_read(),
            });
        }
        Ok(())
    }

    /// Returns whether it has got more memory.
    pub(super) fn borrow(&mut self) -> bool {
        let lent = self.memory.lend.as_mut().and_then(|lend| lend());
        self.bytes_max += lent.unwrap_or(0);
        lent.is_some()
    }
}

impl fmt::Debug for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Memory").field("stores", &self.stores).finish_non_exhaustive()
    }
}
