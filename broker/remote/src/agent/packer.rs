//! Copies logs into packs, one log after the other. A log that cannot be read does not affect the others.

use std::collections::VecDeque;

use bytes::Bytes;
use vltava_protocol::ids::Offset;
use vltava_storage::extent::Extent;
use vltava_storage::ids::LogIndex;
use vltava_storage::log::ReadError;
use vltava_storage::read_view::ReadView;
use vltava_storage::remote_index::{RemoteIndex, RemoteSegment};

use crate::encryption::Cipher;
use crate::names;
use crate::pack::{Pack, PartitionKey, Piece, PieceKind, Reference};

/// The most references in one piece, which then has about 1 MiB.
const REFERENCES_MAX: usize = 8192;

/// The logs of one upload.
pub(super) struct Packer {
    prefix: String,
    pack_bytes: usize,
    count: u64,
    sources: VecDeque<(PartitionKey, Source)>,
}

/// The result of [`Packer::fill`].
pub(super) struct Filled {
    /// `None` if nothing could be read.
    pub(super) pack: Option<Pack>,
    pub(super) data: Bytes,
    /// The logs that end in this pack, or have failed.
    pub(super) finished: Vec<(PartitionKey, Result<(), ReadError>)>,
}

impl Packer {
    pub(super) fn new(
        prefix: String,
        pack_bytes: usize,
        mut sources: Vec<(PartitionKey, Source)>,
    ) -> Self {
        // Small logs come first, so that an interrupted upload saves as many as possible.
        // All references precede them, so that one request reads those of a pack.
        sources.sort_by_cached_key(|(_, it)| (it.references.is_empty(), it.estimated_bytes()));
        Self { prefix, pack_bytes, count: 0, sources: sources.into() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sources.is_empty()
    }

    pub(super) fn estimated_bytes(&self) -> u64 {
        self.sources.iter().map(|(_, source)| source.estimated_bytes()).sum()
    }

    /// Reads the next pack. Blocks on the disk.
    pub(super) fn fill(&mut self, cipher: &Cipher) -> Filled {
        // The margin is for the last batch.
        let mut data = Vec::with_capacity(self.pack_bytes + self.pack_bytes / 8);
        let mut pieces = Vec::new();
        let mut finished = Vec::new();
        while data.len() < self.pack_bytes
            && let Some((key, mut source)) = self.sources.pop_front()
        {
            let start = data.len();
            let had_references = !source.references.is_empty();
            let result = source.read(key, &mut data, self.pack_bytes).map(|kind| {
                let bytes = (data.len() - start) as u64;
                let crc = crc32fast::hash(&data[start..]);
                pieces.push(Piece { key, start: start as u64, bytes, crc, kind });
            });
            if result.is_err() || source.is_empty() {
                finished.push((key, result));
            } else if had_references && source.references.is_empty() {
                self.sources.push_back((key, source));
            } else {
                self.sources.push_front((key, source));
            }
        }
        let name = format!("{}{}", self.prefix, self.count);
        let bytes = data.len() as u64;
        self.count += 1;
        let data = cipher.encrypt(&name, data.into());
        let pack = (!pieces.is_empty()).then_some(Pack { name, bytes, pieces });
        Filled { pack, data, finished }
    }
}

/// What is left to copy of one log.
#[derive(Default)]
pub(super) struct Source {
    references: Vec<RemoteSegment>,
    base: Option<Bytes>,
    segments: VecDeque<Extent>,
    /// The last index in the base, or in earlier packs.
    before_entries: LogIndex,
    entries: VecDeque<Extent>,
}

impl Source {
    /// A log that is saved up to `index`.
    pub(super) fn after(index: LogIndex) -> Self {
        Self { before_entries: index, ..Self::default() }
    }

    /// A log that starts anew with the snapshot at `index`.
    pub(super) fn with_base(index: LogIndex, base: Bytes, segments: Vec<Extent>) -> Self {
        Self { base: Some(base), segments: segments.into(), ..Self::after(index) }
    }

    /// Adds the later entries that are committed in `view`.
    pub(super) fn with_entries(self, view: &ReadView) -> Result<Self, ReadError> {
        let entries = view.extents(self.before_entries.next()..view.committed.next())?;
        Ok(Self { entries: entries.into(), ..self })
    }

    /// Adds references to the lost segments and to those after `last`, or to all if the index lacks that.
    pub(super) fn with_references(self, index: &RemoteIndex, last: Option<u64>) -> Self {
        let known = index.iter_from(Offset::ZERO).find(|it| Some(it.random) == last);
        let end = known.map_or(Offset::ZERO, |it| it.end_offset);
        let new = index.iter_from(Offset::ZERO).filter(|it| it.is_lost || it.end_offset > end);
        Self { references: new.collect(), ..self }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.references.is_empty()
            && self.base.is_none()
            && self.segments.is_empty()
            && self.entries.is_empty()
    }

    fn estimated_bytes(&self) -> u64 {
        let batches: u64 =
            self.segments.iter().chain(&self.entries).map(Extent::estimated_bytes).sum();
        batches + self.base.as_ref().map_or(0, |base| base.len() as u64)
    }

    /// Appends the next piece to `data`.
    fn read(
        &mut self,
        key: PartitionKey,
        data: &mut Vec<u8>,
        pack_bytes: usize,
    ) -> Result<PieceKind, ReadError> {
        if !self.references.is_empty() {
            let kept = self.references.len().saturating_sub(REFERENCES_MAX);
            let references = self.references.drain(kept..).map(|segment| Reference {
                name: names::segment(key, &segment),
                bytes: segment.bytes.into(),
                is_lost: segment.is_lost,
                key: segment.key,
            });
            let json = serde_json::to_vec(&references.collect::<Vec<_>>());
            data.extend(json.expect("strings and numbers are JSON"));
            return Ok(PieceKind::References);
        }
        if let Some(base) = self.base.take() {
            data.extend_from_slice(&base);
            return Ok(PieceKind::Base);
        }
        let is_in_base = !self.segments.is_empty();
        let extents = if is_in_base { &mut self.segments } else { &mut self.entries };
        let extent = extents.front_mut().expect("an empty source is not read");
        let base_index = extent.base_index();
        let first = extent.next_index();
        let position = extent.read(data, pack_bytes)?;
        if extent.is_empty() {
            extents.pop_front();
        }
        Ok(if is_in_base {
            PieceKind::Segment { base_index, position }
        } else {
            PieceKind::Entries { first }
        })
    }
}
