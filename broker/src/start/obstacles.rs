//! Permanent problems at the start. The node reports them in one line and exits. Otherwise, it would retry
//! in vain forever, or write to the wrong directory.

use std::fs::read_dir;
use std::path::{Path, PathBuf};

use rustix::process::{Resource, getrlimit};
use vltava_metadata::config::topic::TopicConfig;
use vltava_node::log_dir::version_file::{VersionError, VersionFile};
use vltava_storage::disk::mapped::MappedDisk;
use vltava_storage::paths::WAL_DIR;

/// The file in which Kafka stores the ids of a node and its cluster.
const KAFKA_FILE: &str = "meta.properties";

/// A permanent problem that keeps a node from starting.
#[derive(Debug, thiserror::Error)]
pub enum Obstacle {
    #[error(
        "{} is an Apache Kafka data directory: it contains {found}. Vltava cannot read its \
         files: choose an empty directory with --data-dir, and copy the records with a client \
         while both run", dir.display()
    )]
    Kafka { dir: PathBuf, found: String },
    #[error(
        "the address space of this process is limited to {limit} bytes (`ulimit -v`), and each \
         partition needs {needed} of it to map its log: start it with `ulimit -v unlimited`"
    )]
    AddressSpace { limit: u64, needed: u64 },
    #[error(
        "files of this process are limited to {limit} bytes (`ulimit -f`), and a segment of a log \
         has up to {needed}: start it with `ulimit -f unlimited`"
    )]
    FileSize { limit: u64, needed: u64 },
    #[error(transparent)]
    Version(#[from] VersionError),
}

/// Rejects a data directory of another version, or of Apache Kafka, which would otherwise be taken for an
/// empty one. Writes nothing. A directory that cannot be read is reported when it is opened.
pub fn check_directory(dir: &Path) -> Result<(), Obstacle> {
    match VersionFile::check(dir) {
        Ok(()) | Err(VersionError::Io { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    if dir.join(WAL_DIR).is_dir() {
        return Ok(());
    }
    let entries = read_dir(dir).into_iter().flatten().flatten();
    let mut found: Vec<_> = entries
        .filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            let is_kafkas =
                name == KAFKA_FILE || is_partition(&name) && holds_segment(&entry.path());
            is_kafkas.then(|| if name == KAFKA_FILE { name } else { format!("{name}/") })
        })
        .collect();
    found.sort_by_key(|name| (name != KAFKA_FILE, name.clone()));
    match found.into_iter().next() {
        Some(found) => Err(Obstacle::Kafka { dir: dir.to_path_buf(), found }),
        None => Ok(()),
    }
}

/// Whether a directory has the name of a Kafka partition, such as `orders-0`.
fn is_partition(name: &str) -> bool {
    let digits = name.rsplit_once('-').map(|(_, partition)| partition);
    digits.is_some_and(|it| !it.is_empty() && it.bytes().all(|byte| byte.is_ascii_digit()))
}

fn holds_segment(dir: &Path) -> bool {
    let mut entries = read_dir(dir).into_iter().flatten().flatten();
    entries.any(|entry| entry.path().extension().is_some_and(|extension| extension == "log"))
}

/// Rejects resource limits that are too low to write a log.
pub(super) fn check_limits(disk: &MappedDisk) -> Result<(), Obstacle> {
    let needed = TopicConfig::of_metadata().log_config(0).segment_bytes;
    // Enough for the metadata log and one more.
    if let Some(limit) = getrlimit(Resource::As).current
        && !disk.can_map(2 * needed)
    {
        return Err(Obstacle::AddressSpace { limit, needed });
    }
    match getrlimit(Resource::Fsize).current {
        Some(limit) if limit < needed => Err(Obstacle::FileSize { limit, needed }),
        _ => Ok(()),
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "these files are Kafka's")]
mod tests {
    use std::fs::{create_dir, write};

    use super::*;

    #[test]
    fn a_directory_of_kafka_is_rejected() {
        let rejection = |dir: &Path| check_directory(dir).err().map(|error| error.to_string());
        let dir = tempfile::tempdir().unwrap();
        assert!(rejection(&dir.path().join("none")).is_none());
        for other in ["lost+found", "backup-2024", "-", "x-"] {
            create_dir(dir.path().join(other)).unwrap();
        }
        assert_eq!(rejection(dir.path()), None);
        create_dir(dir.path().join("x-0")).unwrap();
        write(dir.path().join("x-0/00000000000000000000.log"), "").unwrap();
        assert!(rejection(dir.path()).unwrap().contains("it contains x-0/."));
        write(dir.path().join(KAFKA_FILE), "version=1").unwrap();
        assert!(rejection(dir.path()).unwrap().contains("it contains meta.properties."));
        let disk = MappedDisk::open(dir.path()).unwrap();
        VersionFile::open(disk, dir.path(), vltava_protocol::ids::Timestamp(0)).unwrap();
        create_dir(dir.path().join(WAL_DIR)).unwrap();
        assert_eq!(rejection(dir.path()), None, "it is ours");
    }
}
