//! A directory as a store, usually on a mount that all nodes have. Only its owner can read the objects.
//!
//! An object is written in `.partial`, synced, and renamed. So after a crash it is complete or absent.
//! The directory of `store.url` is never created, and that of the cluster only with the object `cluster`.
//! Otherwise a node that has lost the mount would write its backups to the local disk.
//!
//! **No symbolic link below the base is followed.** A writer of the store could otherwise make a node delete
//! its own files. So each component of a name is opened relative to the previous one.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use rustix::fs::{
    AtFlags, CWD, Dir, FileType, Mode, OFlags, Stat, mkdirat, openat, renameat, statat, unlinkat,
};
use rustix::io::Errno;
use tokio::sync::Semaphore;
use uuid::Uuid;
use vltava_base::tasks;
use vltava_remote::store::{CLUSTER, NAME_BYTES_MAX, Store, StoreError};

use super::{LISTED_MAX, REQUEST_TIMEOUT, StoreUrl, check_size, failed, is_name, transfer_timeout};

const PARTIAL: &str = ".partial";
/// An older partial file was left by a crash.
const PARTIAL_SECONDS_MAX: i64 = 24 * 60 * 60;
const LIST_TIMEOUT: Duration = Duration::from_mins(5);
/// An object is synced in parts of this size. On a shared disk, the logs' syncs would wait for all of it.
const PART_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct Directory {
    base: PathBuf,
    operations: Arc<Semaphore>,
}

impl Directory {
    pub(super) fn new(url: &StoreUrl, operations: Arc<Semaphore>) -> Self {
        Self { base: url.to_string().into(), operations }
    }

    /// A system call cannot be canceled. After a timeout, the work keeps its thread and its permit.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        name: &str,
        limit: Duration,
        work: impl FnOnce(&Path, &str) -> io::Result<T> + Send + 'static,
    ) -> Result<T, StoreError> {
        let base = self.base.clone();
        let name = name.to_owned();
        let operations = self.operations.clone();
        let operation = async move {
            let permit = operations.acquire_owned().await.expect("the semaphore is never closed");
            let done = tasks::spawn_blocking(move || {
                let _permit = permit;
                require_directory(base.parent().unwrap_or(&base))?;
                work(&base, &name)
            });
            done.await.map_err(io::Error::other)?
        };
        let Ok(result) = tokio::time::timeout(limit, operation).await else {
            return Err(failed(format!(
                "the file system has not responded for {} s",
                limit.as_secs()
            )));
        };
        result.map_err(|error: io::Error| failed(error.to_string()))
    }
}

#[async_trait]
impl Store for Directory {
    async fn put(&self, name: &str, data: Bytes) -> Result<(), StoreError> {
        let limit = transfer_timeout(data.len() as u64);
        self.run(name, limit, move |base, name| write(base, name, &data)).await
    }

    async fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        let size = self.head(name).await?;
        let Range { start, end } = range.unwrap_or(0..size);
        let bytes = end.min(size).saturating_sub(start);
        check_size(bytes)?;
        let data = self.run(name, transfer_timeout(bytes), move |base, name| {
            let (prefix, last) = split(name);
            let opened =
                open_directory(base, prefix).and_then(|it| open(&it, last, OFlags::RDONLY));
            let Some(file) = if_present(opened)? else { return Ok(None) };
            let metadata = file.metadata()?;
            if !metadata.is_file() || metadata.len() != size {
                return Err(io::Error::other("the file has changed while it was read"));
            }
            let mut data = vec![0_u8; bytes as usize];
            file.read_exact_at(&mut data, start)?;
            Ok(Some(Bytes::from(data)))
        });
        data.await?.ok_or_else(|| StoreError::NotFound(name.to_owned()))
    }

    async fn head(&self, name: &str) -> Result<u64, StoreError> {
        let size = self.run(name, REQUEST_TIMEOUT, |base, name| {
            let (prefix, last) = split(name);
            let found = if_present(open_directory(base, prefix).and_then(|it| status(&it, last)))?;
            found.map_or(Ok(None), |it| object_size(name, &it))
        });
        size.await?.ok_or_else(|| StoreError::NotFound(name.to_owned()))
    }

    async fn list(&self, prefix: &str) -> Result<BTreeMap<String, u64>, StoreError> {
        self.run(prefix, LIST_TIMEOUT, walk).await
    }

    async fn delete(&self, name: &str) -> Result<(), StoreError> {
        self.run(name, REQUEST_TIMEOUT, remove).await
    }

    async fn children(&self, prefix: &str) -> Result<Vec<String>, StoreError> {
        let children = self.run(prefix, REQUEST_TIMEOUT, |base, prefix| {
            require_directory(base)?;
            let mut found = entries_at(base, prefix, LISTED_MAX)?;
            // A link may be the base of another cluster. Otherwise the requests below it report it.
            found.retain(|(name, it)| {
                matches!(type_of(it), FileType::Directory | FileType::Symlink)
                    && name != "lost+found"
            });
            Ok(found.into_iter().map(|(name, _)| name).collect::<Vec<String>>())
        });
        children.await
    }
}

fn write(base: &Path, name: &str, data: &[u8]) -> io::Result<()> {
    if name == CLUSTER {
        if_absent(mkdirat(CWD, base, Mode::RWXU))?;
        open_directory(base.parent().unwrap_or(base), "")?.sync_all()?;
    }
    require_directory(base)?;
    let base = open_directory(base, "")?;
    let partials = create_directory(&base, PARTIAL)?;
    let partial = Uuid::new_v4().to_string();
    let mut file = open(&partials, &partial, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
    let mut complete = || -> io::Result<()> {
        // Both times are from the clock of the file server.
        let now = file.metadata()?.mtime();
        for (other, status) in entries(&partials, LISTED_MAX)? {
            if now.saturating_sub(status.st_mtime) > PARTIAL_SECONDS_MAX {
                remove_file(&partials, &other)?;
            }
        }
        let (parts, rest) = data.as_chunks::<PART_BYTES>();
        for part in parts {
            file.write_all(part)?;
            file.sync_data()?;
        }
        file.write_all(rest)?;
        file.sync_all()?;
        let (prefix, last) = split(name);
        let mut parents: Vec<File> = Vec::new();
        for component in prefix.split_terminator('/') {
            let parent = create_directory(parents.last().unwrap_or(&base), component)?;
            parents.push(parent);
        }
        renameat(&partials, partial.as_str(), parents.last().unwrap_or(&base), last)?;
        parents.iter().try_for_each(File::sync_all)?;
        base.sync_all()
    };
    complete().inspect_err(|_| drop(remove_file(&partials, &partial)))
}

fn remove(base: &Path, name: &str) -> io::Result<()> {
    let (mut prefix, last) = split(name);
    let Some(directory) = if_present(open_directory(base, prefix))? else { return Ok(()) };
    remove_file(&directory, last)?;
    if_present(directory.sync_all())?;
    // Empty directories are removed, except on the first level, where that would race with writes.
    while let Some((outer, inner)) = prefix.rsplit_once('/')
        && let Ok(parent) = open_directory(base, outer)
        && unlinkat(&parent, inner, AtFlags::REMOVEDIR).is_ok()
    {
        prefix = outer;
    }
    Ok(())
}

fn walk(base: &Path, prefix: &str) -> io::Result<BTreeMap<String, u64>> {
    let mut objects = BTreeMap::new();
    let mut pending = vec![prefix.to_owned()];
    let mut left = LISTED_MAX;
    while let Some(prefix) = pending.pop() {
        let found = entries_at(base, &prefix, left)?;
        left -= found.len();
        for (last, status) in found {
            let name = format!("{prefix}{last}");
            // This also limits the depth.
            if name.len() > NAME_BYTES_MAX {
                continue;
            }
            if let Some(bytes) = object_size(&name, &status)? {
                objects.insert(name, bytes);
            } else {
                pending.push(format!("{name}/"));
            }
        }
    }
    Ok(objects)
}

/// Like [`entries`], for a directory that may be missing.
fn entries_at(base: &Path, prefix: &str, count_max: usize) -> io::Result<Vec<(String, Stat)>> {
    let found = open_directory(base, prefix).and_then(|it| entries(&it, count_max));
    Ok(if_present(found)?.unwrap_or_default())
}

/// Returns the entries with valid names. Other nodes may delete entries, or the directory, meanwhile.
fn entries(directory: &File, count_max: usize) -> io::Result<Vec<(String, Stat)>> {
    let mut found = Vec::new();
    for (count, entry) in Dir::read_from(directory)?.enumerate() {
        let entry = entry?;
        if let Ok(name) = entry.file_name().to_str()
            && is_name(name)
            && let Some(status) = if_present(status(directory, name))?
        {
            found.push((name.to_owned(), status));
        }
        if found.len() > count_max || count > LISTED_MAX {
            return Err(io::Error::other("the listing is too long"));
        }
    }
    Ok(found)
}

/// Returns the directory of an object, without a final slash, and the last component of its name.
fn split(name: &str) -> (&str, &str) {
    name.rsplit_once('/').unwrap_or(("", name))
}

/// Opens a directory below `base`. Only `base` may be a link.
fn open_directory(base: &Path, prefix: &str) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY;
    let base = File::from(openat(CWD, base, flags | OFlags::CLOEXEC, Mode::empty())?);
    prefix.split_terminator('/').try_fold(base, |parent, name| open(&parent, name, flags))
}

/// Opens an entry of a directory. It follows no link, and does not wait for the other end of a pipe.
fn open(directory: &File, name: &str, flags: OFlags) -> io::Result<File> {
    let flags = flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    match openat(directory, name, flags, Mode::RUSR | Mode::WUSR) {
        Ok(file) => Ok(File::from(file)),
        Err(Errno::LOOP | Errno::NOTDIR) => Err(wrong_type(name)),
        Err(error) => Err(error.into()),
    }
}

fn status(directory: &File, name: &str) -> io::Result<Stat> {
    Ok(statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)?)
}

fn type_of(status: &Stat) -> FileType {
    FileType::from_raw_mode(status.st_mode)
}

/// Returns `None` for a directory. A link is an error, because its object must not count as missing.
fn object_size(name: &str, status: &Stat) -> io::Result<Option<u64>> {
    match type_of(status) {
        FileType::RegularFile => Ok(Some(status.st_size as u64)),
        FileType::Directory => Ok(None),
        _ => Err(wrong_type(name)),
    }
}

fn wrong_type(name: &str) -> io::Error {
    io::Error::other(format!(
        "{name} is a symbolic link or a file of the wrong type; links in a store are not followed"
    ))
}

fn require_directory(path: &Path) -> io::Result<()> {
    if if_present(path.metadata())?.is_some_and(|it| it.is_dir()) {
        return Ok(());
    }
    let path = path.display();
    Err(io::Error::other(format!(
        "the directory {path} does not exist; check the URL and the mount"
    )))
}

/// Opens a directory in `parent`, and creates it first if it is missing.
fn create_directory(parent: &File, name: &str) -> io::Result<File> {
    if_absent(mkdirat(parent, name, Mode::RWXU))?;
    open(parent, name, OFlags::RDONLY | OFlags::DIRECTORY)
}

fn remove_file(directory: &File, name: &str) -> io::Result<()> {
    if_present(unlinkat(directory, name, AtFlags::empty()).map_err(io::Error::from)).map(drop)
}

fn if_absent(created: Result<(), Errno>) -> io::Result<()> {
    match created {
        Ok(()) | Err(Errno::EXIST) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
