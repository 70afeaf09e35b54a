//! A tree in memory, for the test driver and the simulator.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::{Change, CheckpointError, Tree, TreeRange};

/// A [`Tree`] that never fails.
#[derive(Default)]
pub(crate) struct MemoryTree(Mutex<Arc<BTreeMap<Bytes, Bytes>>>);

/// The rest of a range, in the rows as they were at its start.
struct Cursor {
    rows: Arc<BTreeMap<Bytes, Bytes>>,
    first: Bound<Bytes>,
    last: Bound<Bytes>,
}

impl Tree for MemoryTree {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, CheckpointError> {
        Ok(self.0.lock().get(key).cloned())
    }

    fn range(&self, first: Bound<&[u8]>, last: Bound<&[u8]>) -> TreeRange {
        let [first, last] = [first, last].map(|bound| bound.map(Bytes::copy_from_slice));
        Box::new(Cursor { rows: self.0.lock().clone(), first, last })
    }

    fn ingest(&self, changes: &[Change<'_>]) -> Result<(), CheckpointError> {
        let mut rows = self.0.lock();
        let rows = Arc::make_mut(&mut rows);
        for (key, value) in changes {
            match value {
                Some(value) => {
                    rows.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))
                }
                None => rows.remove(*key),
            };
        }
        Ok(())
    }
}

impl Iterator for Cursor {
    type Item = Result<(Bytes, Bytes), CheckpointError>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut rest = self.rows.range::<Bytes, _>((self.first.as_ref(), self.last.as_ref()));
        let (key, value) = rest.next()?;
        self.first = Bound::Excluded(key.clone());
        Some(Ok((key.clone(), value.clone())))
    }
}

impl DoubleEndedIterator for Cursor {
    fn next_back(&mut self) -> Option<Self::Item> {
        let mut rest = self.rows.range::<Bytes, _>((self.first.as_ref(), self.last.as_ref()));
        let (key, value) = rest.next_back()?;
        self.last = Bound::Excluded(key.clone());
        Some(Ok((key.clone(), value.clone())))
    }
}
