//! Turns the panics of the library into errors. It panics on some kinds of damage.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::state::checkpoint::CheckpointError;

/// Calls the library, and reports a panic as damage.
pub(super) fn guarded<T>(call: impl FnOnce() -> lsm_tree::Result<T>) -> Result<T, CheckpointError> {
    let result = catch_unwind(AssertUnwindSafe(call));
    Ok(result.map_err(|_| CheckpointError::Damaged("the tree is inconsistent".into()))??)
}

/// An iterator of the library whose steps are [`guarded`]. It ends after its first error.
pub(super) struct GuardedRows<I>(Option<I>);

impl<T, I: Iterator<Item = lsm_tree::Result<T>>> GuardedRows<I> {
    pub(super) fn new(rows: I) -> Self {
        Self(Some(rows))
    }

    fn step(
        &mut self,
        next: impl FnOnce(&mut I) -> Option<lsm_tree::Result<T>>,
    ) -> Option<Result<T, CheckpointError>> {
        let rows = self.0.as_mut()?;
        let row = guarded(|| next(rows).transpose());
        if row.is_err() {
            self.0 = None;
        }
        row.transpose()
    }
}

impl<T, I: Iterator<Item = lsm_tree::Result<T>>> Iterator for GuardedRows<I> {
    type Item = Result<T, CheckpointError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step(I::next)
    }
}

impl<T, I: DoubleEndedIterator<Item = lsm_tree::Result<T>>> DoubleEndedIterator for GuardedRows<I> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.step(I::next_back)
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Bound;

    use lsm_tree::AbstractTree;
    use vltava_protocol::ids::PartitionIndex;

    use super::*;
    use crate::state::checkpoint::Tree;
    use crate::state::checkpoint::lsm::LsmDisk;

    #[test]
    fn panic_in_a_read_is_damage() {
        let directory = tempfile::tempdir().unwrap();
        let disk = LsmDisk::new(directory.path(), 1 << 20);
        let log = ("ASNFZ4mrze_-3LqYdlQyEA".parse().unwrap(), PartitionIndex(7));
        let tree = disk.open_claimed(disk.claim(log).unwrap()).unwrap();
        // This poisons a lock of the library, so each later read panics.
        let poisoned: Result<(), _> = guarded(|| {
            let library = tree.tree.read();
            let _versions = library.get_version_history_lock();
            panic!("a planned panic")
        });
        assert!(poisoned.is_err());
        assert!(matches!(tree.get(b"key"), Err(CheckpointError::Damaged(_))));
        assert!(tree.get_cached(b"key").is_err());
        let rows: Vec<_> = tree.range(Bound::Unbounded, Bound::Unbounded).collect();
        assert!(matches!(rows[..], [Err(CheckpointError::Damaged(_))]));
    }

    #[test]
    fn panic_in_a_range_ends_it_with_an_error() {
        let read = |row: u8| if row == 1 { panic!("a planned panic") } else { Ok(row) };
        let rows = || GuardedRows::new((0..3).map(read)).map(Result::ok);
        assert_eq!(rows().collect::<Vec<_>>(), [Some(0), None]);
        assert_eq!(rows().rev().collect::<Vec<_>>(), [Some(2), None]);
    }
}
