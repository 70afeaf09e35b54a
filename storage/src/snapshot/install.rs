//! Receives a snapshot and replaces the log with it.

use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::Arc;

use vltava_protocol::format::Newer;

use crate::compaction::{LoadedSet, open_segment};
use crate::config::LogConfig;
use crate::disk::{Disk, NoSpace, check_space};
use crate::error::{AppendError, ReadError};
use crate::ids::{FileId, Generation, LogIndex, ReplicaId, SegmentId};
use crate::index::{BatchStart, SegmentIndex};
use crate::log::{
    Created, Ids, PartitionLog, VerifiedSnapshot, create_segment, replay_producers, write_remote,
};
use crate::manifest::SnapshotManifest;
use crate::paths::{
    index_file_name, list_file_name, producers_file_name, remote_file_name, replica_dir,
    segment_path,
};
use crate::producers::ProducerTable;
use crate::recovery::scan_batches;
use crate::segment::{ManifestSegment, Segment};
use crate::segment_file::SegmentFile;
use crate::segment_header::SEGMENT_HEADER_BYTES;
use crate::segments::epochs_of;
use crate::side_file;
use crate::state::RemoteFile;

/// Why a snapshot cannot be installed.
#[derive(Debug, thiserror::Error)]
pub enum InstallError {
    /// The disk has failed or is full.
    #[error("disk: {0}")]
    Io(#[from] io::Error),
    /// The snapshot does not fit next to the log. Nothing was written.
    #[error(transparent)]
    NoSpace(#[from] NoSpace),
    /// The log already has everything in the snapshot.
    #[error("the snapshot ends at {index}, the log is committed up to {committed}")]
    Stale {
        /// The end of the snapshot.
        index: LogIndex,
        /// The commit index of the log.
        committed: LogIndex,
    },
    /// The chunk was not requested.
    #[error("a chunk of segment {base_index} at {position} was not requested")]
    Chunk {
        /// The segment.
        base_index: LogIndex,
        /// The start of the chunk.
        position: u64,
    },
    /// This build cannot read the snapshot.
    #[error(transparent)]
    Newer(#[from] Newer),
    /// The received bytes do not match the manifest.
    #[error("segment {base_index} does not match the manifest at {position}: {reason}")]
    Damaged {
        /// The segment.
        base_index: LogIndex,
        /// The position.
        position: u64,
        /// What is wrong.
        reason: String,
    },
}

/// A snapshot that is being received, next to the log that it will replace.
#[derive(Debug)]
pub struct SnapshotInstall {
    disk: Arc<dyn Disk>,
    replica: ReplicaId,
    dir: PathBuf,
    config: LogConfig,
    generation: Generation,
    manifest: SnapshotManifest,
    /// All segments of the manifest: the replicated log, then the compacted part.
    described: Vec<ManifestSegment>,
    /// The same segments here, and how much of each was written: 0 before it is created.
    parts: Vec<(SegmentId, u64)>,
    /// The segment that will be written after the installation.
    active: SegmentId,
    /// The part being written.
    writing: Option<(usize, Arc<Segment>, Arc<SegmentFile>)>,
    /// The first parts, which are complete, verified and durable.
    verified: Vec<Arc<Segment>>,
    checked: Option<VerifiedSnapshot>,
}

impl SnapshotInstall {
    /// Starts to receive a snapshot. The log stays in use.
    pub fn begin(log: &PartitionLog, manifest: SnapshotManifest) -> Result<Self, InstallError> {
        let index = manifest.index;
        let committed = log.committed();
        if index <= committed {
            return Err(InstallError::Stale { index, committed });
        }
        check_space(
            &**log.disk(),
            manifest.bytes().saturating_add(manifest.remote.encoded_bytes()),
        )?;
        let ids = log.ids();
        let generation = ids.next_generation();
        let described: Vec<_> = manifest.all_segments().copied().collect();
        let id = |part: usize| match part.checked_sub(manifest.segments.len()) {
            Some(compacted) => SegmentId::compacted(generation, compacted),
            None => ids.next_segment(),
        };
        let parts = (0..described.len()).map(|part| (id(part), 0)).collect();
        Ok(Self {
            disk: log.disk().clone(),
            replica: log.replica(),
            dir: replica_dir(log.replica()),
            config: *log.config(),
            generation,
            manifest,
            described,
            parts,
            active: ids.next_segment(),
            writing: None,
            verified: Vec::new(),
            checked: None,
        })
    }

    /// The manifest of the snapshot.
    pub fn manifest(&self) -> &SnapshotManifest {
        &self.manifest
    }

    /// The next data to request: the base index of a segment, and the position to continue at. `None` if the
    /// snapshot is complete.
    pub fn missing(&self) -> Option<(LogIndex, u64)> {
        let described = self.described.iter().zip(&self.parts);
        described
            .map(|(segment, (_, written))| (segment, (*written).max(SEGMENT_HEADER_BYTES)))
            .find(|(segment, written)| *written < segment.end_position)
            .map(|(segment, written)| (segment.base_index, written))
    }

    /// Writes the next [missing](SnapshotInstall::missing) chunk. Bytes beyond the end in the manifest are
    /// ignored, because the leader's segment may have grown meanwhile.
    ///
    /// The last chunk of a segment also verifies and syncs it. So no call takes longer in a larger snapshot.
    pub fn write_chunk(
        &mut self,
        base_index: LogIndex,
        position: u64,
        data: &[u8],
    ) -> Result<(), InstallError> {
        if self.missing() != Some((base_index, position)) {
            return Err(InstallError::Chunk { base_index, position });
        }
        let part = self.part_of(base_index);
        let wanted = self.described[part].end_position - position;
        let data = &data[..data.len().min(usize::try_from(wanted).unwrap_or(usize::MAX))];
        let file = self.file_of(part)?;
        file.file.write_at(position, &[IoSlice::new(data)])?;
        file.file.start_write_back(position..position + data.len() as u64);
        self.parts[part].1 = position + data.len() as u64;
        if self.parts[part].1 == self.described[part].end_position {
            self.writing = None;
            self.verify_first(part + 1)?;
        }
        Ok(())
    }

    /// Verifies and syncs those of the first `count` parts that have not been verified yet.
    fn verify_first(&mut self, count: usize) -> Result<(), InstallError> {
        for part in self.verified.len()..count {
            let segment = match part.checked_sub(self.manifest.segments.len()) {
                Some(compacted) => self.check_compacted(compacted)?,
                None => self.check(part)?,
            };
            self.verified.push(segment);
        }
        Ok(())
    }

    /// Completes the verification of all received batches, and makes all files durable.
    pub fn finish(&mut self) -> Result<(), InstallError> {
        if let Some((base_index, position)) = self.missing() {
            return Err(InstallError::Chunk { base_index, position });
        }
        if self.checked.is_some() {
            return Ok(());
        }
        self.verify_first(self.parts.len())?;
        let mut segments = self.verified.clone();
        let compacted = self.save_compacted(segments.split_off(self.manifest.segments.len()))?;
        let remote = self.save_remote()?;
        let index = self.manifest.index;
        let epoch = self.manifest.epoch;
        let snapshot = ProducerTable::decode(&self.manifest.producers)?
            .filter(|(as_of, ..)| *as_of <= index)
            .map(|(as_of, _, table)| (as_of, table));
        let producers = replay_producers(snapshot, &segments, index).map_err(read_error)?;
        let path = self.dir.join(producers_file_name(index));
        let file = side_file::write(&*self.disk, &path, &producers.encode(index, epoch))?;
        file.sync()?;
        let made = match self.start_active() {
            // This is a second call.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                return Err(damaged(index, 0, "it was finished before"));
            }
            other => other?,
        };
        segments.push(made.segment);
        let epochs = epochs_of(&segments, self.manifest.log_start.first_index);
        let active = made.file;
        let created = made.item;
        self.checked = Some(VerifiedSnapshot {
            segments,
            active,
            created,
            epochs,
            producers,
            compacted,
            remote,
        });
        Ok(())
    }

    /// Writes and syncs the remote index, if there is one.
    fn save_remote(&self) -> io::Result<Option<RemoteFile>> {
        let index = &self.manifest.remote;
        if !index.was_used() {
            return Ok(None);
        }
        let (file, saved) = write_remote(&*self.disk, &self.dir, self.generation, index)?;
        file.sync()?;
        Ok(Some(saved))
    }

    /// Durably creates the segment after the snapshot.
    fn start_active(&self) -> io::Result<Created> {
        let at = BatchStart {
            position: SEGMENT_HEADER_BYTES,
            index: self.manifest.index.next(),
            offset: self.manifest.end_offset,
            epoch_before: self.manifest.epoch,
        };
        let replica = self.replica;
        let generation = self.generation;
        let made =
            create_segment(&self.disk, replica, self.active, generation, at, 0, &self.config)?;
        made.file.file.sync()?;
        // The row with the new generation reports all of it as durable, including the names. The names of a
        // replica that was just created may not be durable yet.
        for dir in self.dir.ancestors() {
            self.disk.sync_dir(dir)?;
        }
        Ok(made)
    }

    /// Makes the segment after the snapshot newer than all segments that the log has started meanwhile. The
    /// segment that is being written must be the newest, because the row's durable position and the choice of
    /// the next id depend on it.
    fn renew_active(&mut self, newest: SegmentId, ids: &Ids) -> io::Result<()> {
        if self.active > newest {
            return Ok(());
        }
        let old = segment_path(FileId { replica: self.replica, segment: self.active });
        self.active = ids.next_segment();
        let made = self.start_active()?;
        let checked = self.checked.as_mut().expect("a snapshot is finished before it is installed");
        checked.segments.pop();
        checked.segments.push(made.segment);
        checked.active = made.file;
        checked.created = made.item;
        if let Err(error) = self.disk.remove(&old) {
            // This is an empty segment that a newer one replaces.
            tracing::debug!(path = %old.display(), %error, "cannot remove an empty segment; the next start removes it");
        }
        Ok(())
    }

    /// Removes the received data. Otherwise, the next start removes it.
    pub fn abandon(mut self) {
        self.writing = None;
        self.verified.clear();
        self.checked = None;
        if self.manifest.remote.was_used() {
            self.disk.remove(&self.dir.join(remote_file_name(self.generation))).ok();
        }
        let ids = self.parts.iter().filter(|(_, written)| *written > 0).map(|(id, _)| *id);
        for segment in ids.chain([self.active]) {
            for name in [crate::paths::segment_file_name(segment), index_file_name(segment)] {
                match self.disk.remove(&self.dir.join(name)) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => {
                        tracing::warn!(%error, "cannot remove a file of an incomplete snapshot");
                    }
                    _ => {}
                }
            }
        }
    }

    pub(crate) fn into_verified(self) -> (SnapshotManifest, Generation, VerifiedSnapshot) {
        let checked = self.checked.expect("a snapshot is finished before it is installed");
        (self.manifest, self.generation, checked)
    }

    fn part_of(&self, base_index: LogIndex) -> usize {
        self.described.partition_point(|segment| segment.base_index < base_index)
    }

    /// The file of a part, created with the first chunk.
    fn file_of(&mut self, part: usize) -> io::Result<Arc<SegmentFile>> {
        if let Some((writing, _, file)) = &self.writing
            && *writing == part
        {
            return Ok(file.clone());
        }
        let described = self.described[part];
        let segment = self.parts[part].0;
        let index = if segment.is_compacted() { LogIndex(segment.0) } else { described.base_index };
        let at = BatchStart {
            position: SEGMENT_HEADER_BYTES,
            index,
            offset: described.base_offset,
            epoch_before: described.epoch_before,
        };
        let made = create_segment(
            &self.disk,
            self.replica,
            segment,
            self.generation,
            at,
            described.end_position - SEGMENT_HEADER_BYTES,
            &self.config,
        )?;
        self.parts[part].1 = SEGMENT_HEADER_BYTES;
        let file = made.file.clone();
        self.writing = Some((part, made.segment, made.file));
        Ok(file)
    }

    /// Verifies a segment of the compacted part, and syncs it with its index.
    fn check_compacted(&self, at: usize) -> Result<Arc<Segment>, InstallError> {
        let set = self.manifest.compacted.as_ref().expect("its segments are among the parts");
        let list = self.generation;
        let set = set.renamed(self.generation);
        let id = FileId { replica: self.replica, segment: SegmentId::compacted(list, at) };
        self.disk.open(&segment_path(id), set.segments[at].end_position)?.sync()?;
        let interval = self.config.index_interval_bytes;
        open_segment(&self.disk, self.replica, list, &set, at, interval).map_err(read_error)
    }

    /// Writes and syncs the list of the compacted part, if there is one.
    fn save_compacted(&self, segments: Vec<Arc<Segment>>) -> io::Result<Option<LoadedSet>> {
        let Some(set) = &self.manifest.compacted else { return Ok(None) };
        let list = self.generation;
        let set = set.renamed(self.generation);
        let path = self.dir.join(list_file_name(list));
        side_file::write(&*self.disk, &path, &set.encode())?.sync()?;
        Ok(Some(LoadedSet { list, set, segments }))
    }

    /// Verifies the checksums of a whole part, and syncs it with its index.
    fn check(&self, part: usize) -> Result<Arc<Segment>, InstallError> {
        let described = self.described[part];
        let path = self.dir.join(crate::paths::segment_file_name(self.parts[part].0));
        let file = self.disk.open(&path, described.end_position)?;
        let id = FileId { replica: self.replica, segment: self.parts[part].0 };
        let file = Arc::new(SegmentFile { id, path, file });
        let header = crate::segment_header::SegmentHeader {
            id,
            generation: self.generation,
            base_index: described.base_index,
            base_offset: described.base_offset,
            epoch_before: described.epoch_before,
        };
        let mut index = SegmentIndex::new(&header, self.config.index_interval_bytes);
        let length = described.end_position;
        if let Some(reason) =
            scan_batches(&mut index, &file, length, None, 0, &self.manifest.epochs)?
        {
            return Err(damaged(described.base_index, index.end().position, &reason));
        }
        let end = index.end();
        let manifest = &self.manifest;
        let next = match manifest.segments.get(part + 1) {
            Some(next) => (next.base_index, next.base_offset, next.epoch_before),
            None => (manifest.index.next(), manifest.end_offset, manifest.epoch),
        };
        if (end.index, end.offset, end.epoch_before) != next {
            return Err(damaged(
                described.base_index,
                end.position,
                "it does not end where the next one begins",
            ));
        }
        file.file.sync()?;
        let path = self.dir.join(index_file_name(id.segment));
        side_file::write(&*self.disk, &path, &index.encode(&header))?.sync()?;
        let capacity = self.config.segment_bytes.max(length);
        Ok(Arc::new(Segment::new(self.disk.clone(), &file, header, capacity, index)))
    }
}

fn damaged(base_index: LogIndex, position: u64, reason: &str) -> InstallError {
    InstallError::Damaged { base_index, position, reason: reason.into() }
}

fn read_error(error: ReadError) -> InstallError {
    match error {
        ReadError::Io(error) => InstallError::Io(error),
        other => InstallError::Io(io::Error::new(io::ErrorKind::InvalidData, other)),
    }
}

impl PartitionLog {
    /// Replaces the log with a finished snapshot, which raft has accepted. The old content of the log is
    /// dropped, including the position of a failed write. The switch is durable with the next flush.
    ///
    /// After an error, the log is unchanged, and the snapshot is lost.
    pub fn install(&mut self, mut install: SnapshotInstall) -> Result<(), AppendError> {
        let newest = self.newest_segment();
        if let Err(error) = install.renew_active(newest, self.ids()) {
            install.abandon();
            return Err(error.into());
        }
        let (manifest, generation, checked) = install.into_verified();
        self.replace(&manifest, generation, checked);
        Ok(())
    }
}
