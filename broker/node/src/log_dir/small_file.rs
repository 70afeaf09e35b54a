//! The small files in the root of a data directory, which are read and replaced as a whole.

use std::io::{self, ErrorKind, IoSlice};
use std::path::Path;

use vltava_storage::disk::Disk;

/// What a power cut leaves of a file that was replaced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Durability {
    /// The new content.
    Synced,
    /// Anything, including a part of the new content.
    Unsynced,
}

/// Errors: `NotFound` if there is no such file.
pub(crate) fn read(disk: &dyn Disk, name: &str) -> io::Result<Vec<u8>> {
    let file = disk.open(Path::new(name), 0)?;
    let mut content = vec![0; file.len()? as usize];
    let length = file.read_at(0, &mut content)?;
    content.truncate(length);
    Ok(content)
}

/// Creates or replaces a file. After a crash of the process, it has either the old or the new content.
pub(crate) fn replace(
    disk: &dyn Disk,
    name: &str,
    content: &[u8],
    durability: Durability,
) -> io::Result<()> {
    let path = Path::new(name);
    let is_synced = durability == Durability::Synced;
    let new = path.with_extension("new");
    let create = || disk.create(&new, content.len() as u64);
    let file = match create() {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            disk.remove(&new)?;
            create()?
        }
        created => created?,
    };
    file.write_at(0, &[IoSlice::new(content)])?;
    if is_synced {
        file.sync()?;
    }
    drop(file);
    disk.rename(&new, path)?;
    if is_synced { disk.sync_dir(Path::new("")) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use vltava_storage::disk::sim::{Fault, FaultPlan, SimDisk};

    use super::*;

    #[test]
    fn synced_file_is_old_or_new_after_a_power_cut_at_any_operation() {
        for (failing, seed) in (0..6).flat_map(|op| (0..8).map(move |seed| (op, seed))) {
            let disk = SimDisk::new(seed);
            replace(&disk, "file", b"old", Durability::Synced).unwrap();
            disk.fail(FaultPlan::from(disk.op_count() + failing, Fault::Io));
            let is_done = replace(&disk, "file", b"newer", Durability::Synced).is_ok();
            let disk = disk.power_cut(seed);
            let found = read(&disk, "file").unwrap();
            assert!(found == b"newer" || found == b"old" && !is_done, "{failing}: {found:?}");
            replace(&disk, "file", b"last", Durability::Synced).unwrap();
            assert_eq!(read(&disk, "file").unwrap(), b"last");
        }
    }
}
