//! Opens the data directory.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;

use vltava_metadata::config::broker::Flags;
use vltava_node::background::scrubber;
use vltava_node::log_dir::version_file::VersionFile;
use vltava_node::log_dir::{LogDir, LogDirConfig, OpenedLogDir};
use vltava_storage::disk::Disk;
use vltava_storage::disk::mapped::{DirLock, MappedDisk};

use super::obstacles::{self, Obstacle};
use super::stage::Stage;
use super::{Faults, StartError};

/// Locks and recovers the data directory. A simulated disk has no lock.
pub(super) fn open(
    flags: &Flags,
    faults: &Faults,
    stage: &Stage,
) -> Result<(OpenedLogDir, Option<DirLock>), StartError> {
    stage.set("recovering the data directory");
    let dir = &flags.data_dir;
    let open_version = |disk: Arc<dyn Disk>| {
        VersionFile::open(disk, dir, faults.clock.now()).map_err(Obstacle::from)
    };
    let (disk, lock, version): (Arc<dyn Disk>, _, _) = if let Some(disk) = &faults.simulated_disk {
        (disk.clone(), None, open_version(disk.clone())?)
    } else {
        let disk = MappedDisk::open(dir)
            .map_err(|source| StartError::Disk { dir: dir.clone(), source })?;
        let lock = DirLock::acquire(dir)?;
        let version = open_version(disk.clone())?;
        // The directory contains records and the credentials of users.
        if let Err(error) = std::fs::set_permissions(dir, Permissions::from_mode(0o700)) {
            tracing::warn!(%error, "other users of this machine may be able to read the data directory");
        }
        obstacles::check_limits(&disk)?;
        (disk, Some(lock), version)
    };
    if let Err(error) = disk.keep_reserve() {
        tracing::warn!(%error, "cannot reserve space for when the disk is full");
    }
    let mut config = LogDirConfig { version: version.into(), ..LogDirConfig::new(flags.node_id) };
    config.boot_id = faults.boot_id.clone().unwrap_or(config.boot_id);
    let opened = LogDir::open(faults.disk(disk), config)?;
    opened.log_dir.note_fenced(scrubber::fenced_replicas(&*opened.log_dir.disk));
    Ok((opened, lock))
}
