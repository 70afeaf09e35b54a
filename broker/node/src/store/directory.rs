//! A directory as a store, usually on a mount that all nodes have. Only its owner can read the objects.
//!
//! An object is written in `.partial`, synced, and renamed. So after a crash it is complete or absent.
//! The directory of `store.url` is never created, and that of the cluster only with the object `cluster`.
//! Otherwise a node that has lost the mount would write its backups to the local disk.

#![allow(clippy::disallowed_methods, reason = "these files are not on a disk of the node")]

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, Metadata};
use std::io::{self, ErrorKind, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::Semaphore;
use uuid::Uuid;
use vltava_remote::store::{CLUSTER, Store, StoreError};

use super::{LISTED_MAX, REQUEST_TIMEOUT, StoreUrl, check_size, failed, is_name, transfer_timeout};
use crate::tasks;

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
        let (base, name, operations) =
            (self.base.clone(), name.to_owned(), self.operations.clone());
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
            let Some(file) = if_present(File::open(base.join(name)))? else { return Ok(None) };
            if file.metadata()?.len() != size {
                return Err(io::Error::other("the file has changed while it was read"));
            }
            let mut data = vec![0_u8; bytes as usize];
            file.read_exact_at(&mut data, start)?;
            Ok(Some(Bytes::from(data)))
        });
        data.await?.ok_or_else(|| StoreError::NotFound(name.to_owned()))
    }

    async fn head(&self, name: &str) -> Result<u64, StoreError> {
        let found =
            self.run(name, REQUEST_TIMEOUT, |base, name| if_present(base.join(name).metadata()));
        let size = found.await?.filter(Metadata::is_file).map(|file| file.len());
        size.ok_or_else(|| StoreError::NotFound(name.to_owned()))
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
            let mut found = entries(&base.join(prefix), LISTED_MAX)?;
            found.retain(|(name, metadata)| metadata.is_dir() && name != "lost+found");
            Ok(found.into_iter().map(|(name, _)| name).collect::<Vec<String>>())
        });
        children.await
    }
}

fn write(base: &Path, name: &str, data: &[u8]) -> io::Result<()> {
    if name == CLUSTER {
        create_directory(base)?;
        sync(base.parent().unwrap_or(base))?;
    }
    require_directory(base)?;
    let partials = base.join(PARTIAL);
    create_directory(&partials)?;
    let partial = partials.join(Uuid::new_v4().to_string());
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&partial)?;
    let mut complete = || -> io::Result<()> {
        // Both times are from the clock of the file server.
        let now = file.metadata()?.mtime();
        for (other, metadata) in entries(&partials, LISTED_MAX)? {
            if now.saturating_sub(metadata.mtime()) > PARTIAL_SECONDS_MAX {
                if_present(fs::remove_file(partials.join(other)))?;
            }
        }
        let (parts, rest) = data.as_chunks::<PART_BYTES>();
        for part in parts {
            file.write_all(part)?;
            file.sync_data()?;
        }
        file.write_all(rest)?;
        file.sync_all()?;
        let parents = parents(base, name);
        parents.iter().try_for_each(|it| create_directory(it))?;
        fs::rename(&partial, base.join(name))?;
        parents.iter().try_for_each(|it| sync(it))?;
        sync(base)
    };
    complete().inspect_err(|_| drop(fs::remove_file(&partial)))
}

fn remove(base: &Path, name: &str) -> io::Result<()> {
    let path = base.join(name);
    if_present(fs::remove_file(&path))?;
    if_present(sync(path.parent().unwrap_or(base)))?;
    // Empty directories are removed, except on the first level, where that would race with writes.
    for directory in parents(base, name).iter().skip(1).rev() {
        if fs::remove_dir(directory).is_err() {
            break;
        }
    }
    Ok(())
}

fn walk(base: &Path, prefix: &str) -> io::Result<BTreeMap<String, u64>> {
    let (mut objects, mut pending, mut left) =
        (BTreeMap::new(), vec![prefix.to_owned()], LISTED_MAX);
    while let Some(prefix) = pending.pop() {
        let found = entries(&base.join(&prefix), left)?;
        left -= found.len();
        for (name, metadata) in found {
            if metadata.is_dir() {
                pending.push(format!("{prefix}{name}/"));
            } else {
                objects.insert(format!("{prefix}{name}"), metadata.len());
            }
        }
    }
    Ok(objects)
}

/// Returns the entries with valid names. Other nodes may delete entries, or the directory, meanwhile.
fn entries(directory: &Path, count_max: usize) -> io::Result<Vec<(String, Metadata)>> {
    let mut found = Vec::new();
    for entry in if_present(fs::read_dir(directory))?.into_iter().flatten() {
        if let Ok(name) = entry?.file_name().into_string()
            && is_name(&name)
            && let Some(metadata) = if_present(directory.join(&name).metadata())?
        {
            found.push((name, metadata));
        }
        if found.len() > count_max {
            return Err(io::Error::other("the listing is too long"));
        }
    }
    Ok(found)
}

/// Returns the directories between `base` and an object, the outermost first.
fn parents(base: &Path, name: &str) -> Vec<PathBuf> {
    name.match_indices('/').map(|(end, _)| base.join(&name[..end])).collect()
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

fn create_directory(path: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        result => result,
    }
}

fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
