//! Writes files with keys and secrets, so that a reader or a crash finds either the old content or the new.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::Path;

/// The mode of a file that only its owner may read.
pub const PRIVATE: u32 = 0o600;

/// Writes a file durably and atomically.
pub fn write_file(path: &Path, mode: u32, content: &[u8]) -> io::Result<()> {
    write_as(path, mode, None, content)
}

/// Like [`write_file`], but keeps the mode and the owner of the existing file: the broker must still be able
/// to read what root has changed.
pub(super) fn replace_file(path: &Path, content: &[u8]) -> io::Result<()> {
    let path = path.canonicalize()?;
    let old = path.metadata()?;
    write_as(&path, old.mode() & 0o777, Some((old.uid(), old.gid())), content)
}

fn write_as(path: &Path, mode: u32, owner: Option<(u32, u32)>, content: &[u8]) -> io::Result<()> {
    let new = path.with_extension(format!("new-{}", std::process::id()));
    let mut file =
        OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(&new)?;
    if let Some((user, group)) = owner {
        fchown(&file, Some(user), Some(group))?;
    }
    file.write_all(content)?;
    file.sync_all()?;
    std::fs::rename(new, path)?;
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let directory = directory.unwrap_or(Path::new("."));
    OpenOptions::new().read(true).open(directory)?.sync_all()
}
