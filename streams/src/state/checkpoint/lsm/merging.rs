//! Finds the space for a merge of a tree's files.

use lsm_tree::compaction::{Choice, CompactionStrategy, Leveled};
use lsm_tree::{AbstractTree, AnyTree, Guard};

use super::{FILE_BYTES, LsmTree, NOW, file_bytes, guarded, row_bytes_max};
use crate::state::checkpoint::CheckpointError;

impl LsmTree {
    /// The size of the files that the next merge copies. `None` if there is nothing to merge.
    #[allow(clippy::default_trait_access, reason = "the library does not export that type")]
    pub(super) fn next_merge_bytes(&self) -> Option<u64> {
        let tree = self.tree.read();
        let version = tree.current_version();
        match Leveled::default().choose(&version, tree.tree_config(), &Default::default()) {
            Choice::DoNothing => None,
            Choice::Move(_) | Choice::Drop(_) => Some(0),
            Choice::Merge(input) => {
                let files = version.iter_tables();
                Some(
                    files.filter(|file| input.table_ids.contains(&file.id())).map(file_bytes).sum(),
                )
            }
        }
    }

    /// Runs `merge`, which copies at most `input_bytes`. If that does not fit, it tries to merge all files
    /// instead. That takes longer, but copies only the current rows, whose size can be measured.
    pub(super) fn merge_files(
        &self,
        input_bytes: u64,
        merge: impl FnOnce(&AnyTree) -> lsm_tree::Result<()>,
    ) -> Result<(), CheckpointError> {
        let shortage = match self.space.reserve(input_bytes) {
            Ok(_space) => return guarded(|| merge(&self.tree.read())),
            Err(shortage) => shortage,
        };
        if shortage.missing_bytes >= input_bytes {
            // Not even an empty file would fit.
            return Err(shortage.into());
        }
        let live_bytes = guarded(|| self.measure_live_bytes())?;
        if live_bytes >= input_bytes {
            return Err(shortage.into());
        }
        let _space = self.space.reserve(live_bytes)?;
        guarded(|| self.tree.read().major_compact(FILE_BYTES, NOW))
    }

    /// The most that files with only the current rows would need. It reads them all, but only once for each
    /// version of the tree, because a merge that waits for space is attempted every second.
    fn measure_live_bytes(&self) -> lsm_tree::Result<u64> {
        let version = self.tree.read().current_version().id();
        let known = *self.live_bytes.lock();
        if let Some((_, bytes)) = known.filter(|(measured, _)| *measured == version) {
            return Ok(bytes);
        }
        let rows = self.tree.read().iter(NOW, None);
        let mut bytes = 0;
        for row in rows {
            let (key, value) = row.into_inner()?;
            bytes += row_bytes_max((&key[..], Some(&value[..])));
        }
        *self.live_bytes.lock() = Some((version, bytes));
        Ok(bytes)
    }
}
