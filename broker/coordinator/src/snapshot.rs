//! Snapshots of the committed state of a coordinator's partition, stored next to its log. Loading starts from
//! the newest one.
//!
//! The state of a coordinator is the latest value of each key, so a snapshot is the compacted log up to an
//! offset. It is built from the previous snapshot and the batches since then. This takes neither the shard
//! nor its lock, and works for any record format.
//!
//! ```text
//! logs/{replica:016x}/{offset:016x}.committed
//!
//! 0  magic    8 bytes "VLTAVACS"
//! 8  version  u32 = 1
//! 12 spare    u32 = 0
//! 16 replica  u64, the replica whose log it was made from
//! 24 offset   i64, the snapshot covers everything before it
//! 32 count    u64, number of entries
//! 40 entries  each: u32 length and key, u32 length and value
//!    crc32    u32, IEEE, of everything before it
//! ```
//!
//! **Invariant:** snapshots are optional, because the log holds everything. A snapshot is ignored if it is
//! torn or corrupt, belongs to another replica or version, covers offsets that are not committed, or ends
//! before the log start. It is written to a temporary file and renamed, so a crash leaves the old one intact.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use vltava_protocol::ids::Offset;
use vltava_storage::disk::Disk;
use vltava_storage::flush::FlushItem;
use vltava_storage::flusher::FlushQueue;
use vltava_storage::ids::{OFFSETS_SKIPPED, ReplicaId};
use vltava_storage::paths::replica_dir;
use vltava_storage::read_view::ReadView;

use crate::replay::{self, ReplayError, Replayed};

/// How many records must follow a snapshot before the next one is written.
pub const SNAPSHOT_RECORDS: i64 = 10_000;
/// How many snapshots are kept. More than one, as a power failure may tear the newest.
const SNAPSHOTS_KEPT: usize = 2;

/// The magic, the version and the spare field.
const FORMAT: &[u8; 16] = b"VLTAVACS\0\0\0\x01\0\0\0\0";
const HEADER_BYTES: usize = 40;
const CRC_BYTES: usize = 4;
const EXTENSION: &str = ".committed";
const UNFINISHED: &str = "unfinished.committed";

/// The committed state before an offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The offset after the last record in it.
    pub offset: Offset,
    /// The latest value of each key, sorted by key.
    pub entries: Vec<(Bytes, Bytes)>,
}

impl Snapshot {
    /// Compacts everything committed, from a former snapshot on if there is one.
    pub fn compact(view: &ReadView, former: Option<Self>) -> Result<Self, ReplayError> {
        let (from, mut entries) = match former {
            Some(former) => (former.offset, former.entries.into_iter().collect()),
            None => (Offset::ZERO, BTreeMap::new()),
        };
        replay::visit::<ReplayError>(view, from, |_, replayed| {
            let Replayed::Record { key: Some(key), value, .. } = replayed else { return Ok(()) };
            match value {
                Some(value) => {
                    entries.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))
                }
                None => entries.remove(key),
            };
            Ok(())
        })?;
        Ok(Self { offset: view.high_watermark, entries: entries.into_iter().collect() })
    }
}

/// The snapshots of one replica.
#[derive(Debug)]
pub struct Snapshots {
    disk: Arc<dyn Disk>,
    queue: Arc<FlushQueue>,
    replica: ReplicaId,
    /// The offset of the newest known snapshot. A hint that saves reading the directory.
    newest: AtomicI64,
}

/// Why a snapshot was not written.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The log cannot be read.
    #[error(transparent)]
    Replay(#[from] ReplayError),
    /// The file cannot be written.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Snapshots {
    /// The snapshots of `replica` on `disk`.
    pub fn new(disk: Arc<dyn Disk>, queue: Arc<FlushQueue>, replica: ReplicaId) -> Self {
        Self { disk, queue, replica, newest: AtomicI64::new(0) }
    }

    /// The newest valid snapshot of committed state that the log continues. One from before the log start may
    /// hold keys whose tombstones are gone.
    pub fn newest(&self, view: &ReadView) -> Option<Snapshot> {
        self.newest_in(view.log_start_offset..=view.high_watermark)
    }

    fn newest_in(&self, committed: RangeInclusive<Offset>) -> Option<Snapshot> {
        let offsets = self.offsets().unwrap_or_default();
        let found = offsets.into_iter().rev().filter(|offset| committed.contains(offset));
        let snapshot = found.into_iter().find_map(|offset| self.read(offset));
        if let Some(snapshot) = &snapshot {
            self.newest.fetch_max(snapshot.offset.0, Ordering::Relaxed);
        }
        snapshot
    }

    /// Writes a snapshot of everything committed if at least [`SNAPSHOT_RECORDS`] records follow the last
    /// one. Returns its offset.
    pub fn renew(&self, view: &ReadView) -> Result<Option<Offset>, SnapshotError> {
        let since = view.high_watermark.0 - self.newest.load(Ordering::Relaxed);
        // Skipped offsets do not count: a snapshot would hide the loss before a leader has reacted to it.
        if since % OFFSETS_SKIPPED < SNAPSHOT_RECORDS {
            return Ok(None);
        }
        let former = self.newest(view);
        let from = former.as_ref().map_or(Offset::ZERO, |former| former.offset);
        if (view.high_watermark.0 - from.0) % OFFSETS_SKIPPED < SNAPSHOT_RECORDS {
            return Ok(None);
        }
        let snapshot = Snapshot::compact(view, former)?;
        self.write(&snapshot)?;
        Ok(Some(snapshot.offset))
    }

    /// Removes all snapshots durably, before committed records of the log are discarded.
    pub fn remove_all(&self) -> io::Result<()> {
        let dir = self.dir();
        for name in self.disk.list(&dir)?.iter().filter(|name| name.ends_with(EXTENSION)) {
            ignore_missing(self.disk.remove(&dir.join(name)))?;
        }
        self.disk.sync_dir(&dir)
    }

    fn write(&self, snapshot: &Snapshot) -> io::Result<()> {
        let dir = self.dir();
        let unfinished = dir.join(UNFINISHED);
        ignore_missing(self.disk.remove(&unfinished))?;
        let bytes = encode(self.replica, snapshot);
        let file = self.disk.create(&unfinished, bytes.len() as u64)?;
        file.write_at(0, &[IoSlice::new(&bytes)])?;
        self.disk.rename(&unfinished, &self.path(snapshot.offset))?;
        self.newest.fetch_max(snapshot.offset.0, Ordering::Relaxed);
        self.queue.push([FlushItem::Sync { file, dir: dir.clone() }]);
        let offsets = self.offsets()?;
        let kept = offsets.len().saturating_sub(SNAPSHOTS_KEPT);
        for offset in &offsets[..kept] {
            ignore_missing(self.disk.remove(&self.path(*offset)))?;
        }
        Ok(())
    }

    fn read(&self, offset: Offset) -> Option<Snapshot> {
        let path = self.path(offset);
        let read = || {
            let file = self.disk.open(&path, 0)?;
            let mut content = vec![0; usize::try_from(file.len()?).unwrap_or(0)];
            let length = file.read_at(0, &mut content)?;
            content.truncate(length);
            Ok::<_, io::Error>(Bytes::from(content))
        };
        let bytes = read().unwrap_or_default();
        let decoded = decode(self.replica, offset, &bytes);
        if decoded.is_none() {
            let is_newer = intact(&bytes).is_some_and(|file| !file.starts_with(FORMAT));
            let reason = if is_newer { "a newer version wrote it" } else { "it is not intact" };
            tracing::warn!(path = %path.display(), reason, "cannot load coordinator snapshot; reading the log instead");
        }
        decoded
    }

    /// The offsets of all snapshots, in order.
    fn offsets(&self) -> io::Result<Vec<Offset>> {
        let names = self.disk.list(&self.dir())?;
        let mut offsets: Vec<_> = names.iter().filter_map(|name| parse_name(name)).collect();
        offsets.sort_unstable();
        Ok(offsets)
    }

    fn dir(&self) -> PathBuf {
        replica_dir(self.replica)
    }

    fn path(&self, offset: Offset) -> PathBuf {
        self.dir().join(format!("{:016x}{EXTENSION}", offset.0))
    }
}

fn parse_name(name: &str) -> Option<Offset> {
    let digits = name.strip_suffix(EXTENSION)?;
    let offset = i64::from_str_radix(digits, 16).ok().filter(|_| digits.len() == 16)?;
    Some(Offset(offset))
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

fn encode(replica: ReplicaId, snapshot: &Snapshot) -> Bytes {
    let entries = snapshot.entries.iter().map(|(key, value)| 8 + key.len() + value.len());
    let size = HEADER_BYTES + entries.sum::<usize>() + CRC_BYTES;
    let mut bytes = BytesMut::with_capacity(size);
    bytes.put_slice(FORMAT);
    bytes.put_u64(replica.0);
    bytes.put_i64(snapshot.offset.0);
    bytes.put_u64(snapshot.entries.len() as u64);
    for (key, value) in &snapshot.entries {
        for part in [key, value] {
            bytes.put_u32(u32::try_from(part.len()).expect("a record is smaller than its batch"));
            bytes.put_slice(part);
        }
    }
    bytes.put_u32(crc32fast::hash(&bytes));
    bytes.freeze()
}

/// A file without its checksum, if that is correct.
fn intact(bytes: &Bytes) -> Option<Bytes> {
    let checked = bytes.len().checked_sub(CRC_BYTES).filter(|&length| length >= HEADER_BYTES)?;
    let is_intact = crc32fast::hash(&bytes[..checked]) == (&bytes[checked..]).get_u32();
    is_intact.then(|| bytes.slice(..checked))
}

fn decode(replica: ReplicaId, offset: Offset, bytes: &Bytes) -> Option<Snapshot> {
    let mut rest = intact(bytes).filter(|file| file.starts_with(FORMAT))?.split_off(FORMAT.len());
    if (ReplicaId(rest.get_u64()), Offset(rest.get_i64())) != (replica, offset) {
        return None;
    }
    let mut entries = Vec::new();
    for _ in 0..rest.get_u64() {
        entries.push((take(&mut rest)?, take(&mut rest)?));
    }
    rest.is_empty().then_some(Snapshot { offset, entries })
}

fn take(rest: &mut Bytes) -> Option<Bytes> {
    let length = rest.try_get_u32().ok()? as usize;
    (rest.len() >= length).then(|| rest.split_to(length))
}

#[cfg(test)]
mod tests {
    use vltava_storage::disk::sim::SimDisk;

    use super::*;

    const REPLICA: ReplicaId = ReplicaId(7);

    fn snapshot(offset: i64) -> Snapshot {
        let entry = |n: i64| (Bytes::from(format!("key {n}")), Bytes::from(format!("value {n}")));
        Snapshot { offset: Offset(offset), entries: (0..offset % 10).map(entry).collect() }
    }

    fn snapshots() -> Snapshots {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
        disk.create_dir(&replica_dir(REPLICA)).unwrap();
        Snapshots::new(disk, Arc::default(), REPLICA)
    }

    #[test]
    fn decoding_rejects_damaged_or_foreign_snapshot() {
        let bytes = encode(REPLICA, &snapshot(13));
        let read = |bytes: Bytes| decode(REPLICA, Offset(13), &bytes);
        assert_eq!(read(bytes.clone()), Some(snapshot(13)));
        assert_eq!(decode(ReplicaId(8), Offset(13), &bytes), None, "of another replica");
        assert_eq!(decode(REPLICA, Offset(14), &bytes), None, "renamed");
        for length in 0..bytes.len() {
            assert_eq!(read(bytes.slice(..length)), None, "cut to {length}");
        }
        for position in 0..bytes.len() {
            let mut bad = bytes.to_vec();
            bad[position] ^= 0x10;
            assert_eq!(read(bad.into()), None, "bit flipped at {position}");
        }
    }

    #[test]
    fn newest_valid_committed_snapshot_is_loaded() {
        let snapshots = snapshots();
        let newest = |start, committed| snapshots.newest_in(Offset(start)..=Offset(committed));
        assert_eq!(newest(0, 100), None);
        for offset in [11, 22, 33] {
            snapshots.write(&snapshot(offset)).unwrap();
        }
        assert_eq!(snapshots.offsets().unwrap(), [Offset(22), Offset(33)], "two are kept");
        assert_eq!(newest(0, 33), Some(snapshot(33)));
        assert_eq!(newest(0, 32), Some(snapshot(22)), "33 is not committed");
        assert_eq!(newest(0, 21), None);
        assert_eq!(newest(34, 100), None, "the log start has passed them");

        let torn = encode(REPLICA, &snapshot(44)).slice(..50);
        let file = snapshots.disk.create(&snapshots.path(Offset(44)), 50).unwrap();
        file.write_at(0, &[IoSlice::new(&torn)]).unwrap();
        assert_eq!(newest(0, 100), Some(snapshot(33)));
    }

    #[test]
    fn files_with_other_names_are_ignored() {
        for name in ["unfinished.committed", "10.committed", "0000000000000010.log"] {
            assert_eq!(parse_name(name), None, "{name}");
        }
        assert_eq!(parse_name("0000000000000010.committed"), Some(Offset(16)));
    }

    #[test]
    fn snapshot_matches_its_sample() {
        let mut samples = vltava_samples::Samples::new("coordinator-snapshot");
        samples.bytes(snapshots().path(Offset(13)).display(), &encode(REPLICA, &snapshot(13)));
        samples.check();
    }
}
