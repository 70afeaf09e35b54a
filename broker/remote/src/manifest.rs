//! The manifest of a restore point. A point exists once its manifest does, so that is written last.
//!
//! ```text
//! manifest = section(Header) section([Pack]) section(State) section([MetadataRecord] or null)
//! section  = length: u32 | CRC-32: u32 | cluster version: u16 | JSON, compressed with zstd
//! ```
//!
//! Integers are big-endian. The length and the CRC cover what follows the CRC.
//!
//! A point needs the packs of all its predecessors, which form its *chain*. A chain can have gigabytes of
//! JSON, so each section is decoded separately: a check of the chain reads only the headers, and a restore
//! reads only one state.

use std::collections::BTreeMap;
use std::io::Read;

use bytes::{Buf, BufMut, Bytes};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use vltava_metadata::ClusterVersion;
use vltava_metadata::decide::ControlError;
use vltava_metadata::decide::restore::Source;
use vltava_metadata::records::MetadataRecord;
use vltava_protocol::format::{Newer, Since, from_json};
use vltava_protocol::ids::{LeaderEpoch, Offset, Timestamp};

use crate::names::PointId;
use crate::pack::{Pack, PartitionKey, Position};
use crate::store::{OBJECT_BYTES_MAX, StoreError};

/// The length and the CRC of a section.
const PREFIX_BYTES: u64 = 8;

/// Why a part of a backup cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the object {name} is damaged: {reason}")]
    Damaged { name: String, reason: String },
    #[error(transparent)]
    Newer(#[from] Newer),
}

impl ReadError {
    pub(crate) fn damaged(name: impl Into<String>, reason: impl Into<String>) -> Self {
        Self::Damaged { name: name.into(), reason: reason.into() }
    }

    /// Whether an object is missing or corrupt. No other error is a reason to give up a point.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::Store(StoreError::NotFound(_)))
    }
}

/// The objects that a point needs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Header {
    pub id: PointId,
    /// An older point of the same generation.
    pub predecessor: Option<PointId>,
    /// The names and sizes of the new packs.
    pub packs: Vec<(String, u64)>,
}

impl Header {
    /// The encoded size of the header of a manifest that begins with `start`.
    pub(crate) fn bytes(mut start: &[u8]) -> u64 {
        PREFIX_BYTES + start.try_get_u32().map_or(0, u64::from)
    }

    /// Removes the header from the start of the manifest of `id`.
    pub(crate) fn take(id: PointId, data: &mut Bytes) -> Result<Self, ReadError> {
        let header: Self = parse(id, &take_section(id, data)?)?;
        let is_earlier = |it: PointId| it.generation == id.generation && it.serial < id.serial;
        if header.id != id || !header.predecessor.is_none_or(is_earlier) {
            return Err(ReadError::damaged(id.object(), "its content does not match its name"));
        }
        Ok(header)
    }
}

/// The partitions at a point, and all else that is needed to continue its chain.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct State {
    pub cluster_id: String,
    pub version: ClusterVersion,
    /// Where the saved log of each partition ends. A partition without a position is restored empty.
    #[serde(with = "pairs")]
    pub positions: BTreeMap<PartitionKey, Position>,
    /// The partitions that should be saved, but have the position of an earlier point, or none. Sorted.
    pub stale: Vec<PartitionKey>,
    /// The highest numbers in the chain, except for those that `positions` has. So it has the partitions
    /// that are deleted or not saved, and group 0.
    pub highest: Highest,
    pub totals: Totals,
    /// The retention at the cut. A lower one does not apply to the point.
    #[serde(default, skip_serializing_if = "Since::is_absent")]
    pub retention_ms: Since<7, i64>,
}

/// The size of a chain.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Totals {
    /// The earliest time of its points.
    pub since: Timestamp,
    pub points: u64,
    /// The bytes with which each partition was first saved.
    pub base_bytes: u64,
    /// All other bytes.
    pub increment_bytes: u64,
    pub increment_pieces: u64,
}

/// The highest numbers that a cluster is known to have used. A restored cluster continues above them.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Highest {
    /// The end offset and the epoch of each partition. For a topic with a floor, it also has those with which
    /// the next partition would begin.
    #[serde(with = "pairs")]
    pub partitions: BTreeMap<PartitionKey, (Offset, LeaderEpoch)>,
    pub next_producer_id: i64,
    pub schema_id: u32,
}

impl Highest {
    /// The `metadata` of a point, changed so that it continues above these numbers.
    pub fn source(&self, metadata: &[MetadataRecord]) -> Result<Source, ControlError> {
        let ends = self.partitions.iter().map(|(key, end)| ((key.topic, key.partition), *end));
        Source::new(metadata, self.next_producer_id, self.schema_id, &ends.collect())
    }

    pub(crate) fn raise(&mut self, key: PartitionKey, end: Offset, epoch: LeaderEpoch) {
        let known = self.partitions.entry(key).or_insert((end, epoch));
        *known = (known.0.max(end), known.1.max(epoch));
    }

    /// Includes all numbers of a point and its predecessors.
    pub(crate) fn include(&mut self, state: &State) {
        for (key, position) in &state.positions {
            self.raise(*key, position.end_offset, position.epoch);
        }
        for (key, (end, epoch)) in &state.highest.partitions {
            self.raise(*key, *end, *epoch);
        }
        self.next_producer_id = self.next_producer_id.max(state.highest.next_producer_id);
        self.schema_id = self.schema_id.max(state.highest.schema_id);
    }
}

/// A manifest whose checksums are verified. Its large sections are decoded on demand.
pub struct Manifest {
    pub header: Header,
    packs: Bytes,
    state: Bytes,
    metadata: Bytes,
}

impl Manifest {
    /// Encodes a manifest. `metadata` is `None` if it equals that of the predecessor.
    pub fn encode(
        id: PointId,
        predecessor: Option<PointId>,
        packs: &[Pack],
        state: &State,
        metadata: Option<&[MetadataRecord]>,
    ) -> Bytes {
        let sizes = packs.iter().map(|pack| (pack.name.clone(), pack.bytes)).collect();
        let mut data = Vec::new();
        for json in [
            serde_json::to_vec(&Header { id, predecessor, packs: sizes }),
            serde_json::to_vec(packs),
            serde_json::to_vec(state),
            serde_json::to_vec(&metadata),
        ] {
            let json = json.expect("strings, numbers and lists are JSON");
            let mut section = state.version.0.to_be_bytes().to_vec();
            let compressed = zstd::bulk::compress(&json, zstd::DEFAULT_COMPRESSION_LEVEL);
            section.extend(compressed.expect("compression in memory cannot fail"));
            data.put_u32(section.len() as u32);
            data.put_u32(crc32fast::hash(&section));
            data.extend(section);
        }
        data.into()
    }

    /// Verifies that `data` is the manifest of `id`.
    pub fn decode(id: PointId, mut data: Bytes) -> Result<Self, ReadError> {
        Ok(Self {
            header: Header::take(id, &mut data)?,
            packs: take_section(id, &mut data)?,
            state: take_section(id, &mut data)?,
            metadata: take_section(id, &mut data)?,
        })
    }

    /// The packs that the point adds to its chain.
    pub fn packs(&self) -> Result<Vec<Pack>, ReadError> {
        parse(self.header.id, &self.packs)
    }

    pub fn state(&self) -> Result<State, ReadError> {
        parse(self.header.id, &self.state)
    }

    /// The snapshot of the metadata, unless it equals that of the predecessor.
    pub fn metadata(&self) -> Result<Option<Vec<MetadataRecord>>, ReadError> {
        parse(self.header.id, &self.metadata)
    }
}

/// Removes a section from the start of `data`, and returns its compressed JSON.
fn take_section(id: PointId, data: &mut Bytes) -> Result<Bytes, ReadError> {
    let truncated = || ReadError::damaged(id.object(), "it is truncated");
    let length = data.try_get_u32().map_err(|_| truncated())? as usize;
    let crc = data.try_get_u32().map_err(|_| truncated())?;
    if crc32fast::hash(data.get(..length).ok_or_else(truncated)?) != crc {
        return Err(ReadError::damaged(id.object(), "its checksum is wrong"));
    }
    let mut section = data.split_to(length);
    let version = ClusterVersion(section.try_get_u16().map_err(|_| truncated())?);
    if version > ClusterVersion::newest() {
        let what = format!("the restore point {} of cluster version {version}", id.serial);
        return Err(Newer::new(what).into());
    }
    Ok(section)
}

fn parse<T: DeserializeOwned>(id: PointId, compressed: &[u8]) -> Result<T, ReadError> {
    let mut json = Vec::new();
    zstd::Decoder::with_buffer(compressed)
        .and_then(|decoder| decoder.take(OBJECT_BYTES_MAX).read_to_end(&mut json))
        .map_err(|error| ReadError::damaged(id.object(), error.to_string()))?;
    // The parser's message may quote the content, which includes secrets.
    from_json(&json).map_err(|error| {
        ReadError::damaged(id.object(), format!("its JSON is invalid at byte {}", error.column()))
    })
}

/// A map of partitions as a list of pairs, because the keys of a JSON object are strings.
mod pairs {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use crate::pack::PartitionKey;

    pub(super) fn serialize<S: Serializer, V: Serialize>(
        map: &BTreeMap<PartitionKey, V>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.collect_seq(map)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>, V: Deserialize<'de>>(
        from: D,
    ) -> Result<BTreeMap<PartitionKey, V>, D::Error> {
        Ok(Vec::<(PartitionKey, V)>::deserialize(from)?.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use vltava_samples::Samples;

    use super::*;

    const METADATA: &[MetadataRecord] = &[MetadataRecord::SchemaIds { highest: 7 }];

    fn id() -> PointId {
        PointId::of_object("backup/7-05c1e2aa-1/points/12-9f3a11c2-40_5_complete").unwrap()
    }

    fn encode(version: ClusterVersion, predecessor: Option<PointId>) -> Bytes {
        let state = State { version, ..State::default() };
        Manifest::encode(id(), predecessor, &[], &state, Some(METADATA))
    }

    #[test]
    fn manifests_match_their_samples() {
        let mut samples = Samples::new("backup-manifests");
        samples.text("name", id().object());
        samples.json::<Header>("header");
        samples.json::<Pack>("pack");
        samples.json::<crate::pack::Reference>("reference");
        samples.json::<State>("state");
        // Another release of zstd may compress differently, so this sample is only read.
        let new = || serde_json::to_string(&encode(ClusterVersion::V6, None)[..]).unwrap();
        let stored: Vec<u8> = serde_json::from_str(&samples.stored_or("manifest", new)).unwrap();
        let manifest = Manifest::decode(id(), stored.into()).unwrap();
        assert!(manifest.packs().unwrap().is_empty());
        assert_eq!(manifest.state().unwrap().version, ClusterVersion::V6);
        assert_eq!(manifest.metadata().unwrap().as_deref(), Some(METADATA));
        samples.check();
    }

    #[test]
    fn damage_is_detected_and_differs_from_a_newer_version() {
        let is_damage = |id, data| Manifest::decode(id, data).err().unwrap().is_damage();
        let data = encode(ClusterVersion::V6, None);
        for at in 0..data.len() {
            let mut changed = data.to_vec();
            changed[at] ^= 1;
            assert!(is_damage(id(), data.slice(..at)), "truncated at {at}");
            assert!(is_damage(id(), changed.into()), "changed at {at}");
        }
        assert!(is_damage(PointId { is_complete: false, ..id() }, data), "renamed");
        assert!(is_damage(id(), encode(ClusterVersion::V6, Some(id()))), "a cycle");
        assert!(!is_damage(id(), encode(ClusterVersion(99), None)));
    }
}
