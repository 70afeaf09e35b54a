//! The manifest of a restore point. A point exists once its manifest does, so that is written last.
//!
//! ```text
//! manifest = section(Header) section([Pack]) section(State) section([MetadataRecord] or null)
//! section  = length: u32 | CRC-32: u32 | cluster version: u16 | JSON, compressed with zstd
//!
//! with a key: length: u32 | CRC-32: u32 | cluster version: u16 | "key " | key id: u32 | cluster id
//!             and then the encrypted manifest
//! ```
//!
//! Integers are big-endian. The length and the CRC cover what follows the CRC.
//!
//! A point needs the packs of all its predecessors, which form its *chain*. A chain can have gigabytes of
//! JSON, so each section is decoded separately: a check of the chain reads only the headers, and a restore
//! reads only one state.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;

use bytes::{Buf, BufMut, Bytes};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use vltava_metadata::ClusterVersion;
use vltava_metadata::decide::ControlError;
use vltava_metadata::decide::restore::Source;
use vltava_metadata::records::MetadataRecord;
use vltava_protocol::format::{Newer, Since, from_json};
use vltava_protocol::ids::{LeaderEpoch, Offset, StoreKeyId, Timestamp};
use vltava_storage::bugs::{Bug, planted};

use crate::encryption::{Cipher, Keyring, MissingKey};
use crate::names::PointId;
use crate::pack::{Pack, PartitionKey, Position};
use crate::store::{OBJECT_BYTES_MAX, StoreError};

/// The length and the CRC of a section.
const PREFIX_BYTES: u64 = 8;
/// The start of the section that names a key. No frame of zstd begins like that.
const KEY_SECTION: &[u8] = b"key ";
/// The JSON of a header has at most this many times its compressed size, because many are read at once.
const HEADER_RATIO_MAX: u64 = 1_000;

/// Why a part of a backup cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the object {name} is damaged: {reason}")]
    Damaged { name: String, reason: String },
    #[error(transparent)]
    Newer(#[from] Newer),
    #[error(
        "the object {0} is not encrypted, so anyone with access to the store may have written it"
    )]
    Unencrypted(String),
    #[error("cannot decrypt {name}: {missing}")]
    MissingKey { name: String, missing: MissingKey },
    #[error(
        "cannot decrypt {0}, because it is in the directory of another cluster: the last part of the URL must \
         be the id of the cluster that has written the backup"
    )]
    OtherCluster(String),
}

/// Which points must be encrypted: those whose owner token has at least this sequence number, or none.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Required(pub Option<u64>);

impl Required {
    /// All points if there is any key, unless an operator `accepts_unencrypted` ones.
    pub fn by(keyring: &Keyring, accepts_unencrypted: bool) -> Self {
        Self(keyring.keys.newest().filter(|_| !accepts_unencrypted).map(|_| 0))
    }
}

impl ReadError {
    pub(crate) fn damaged(name: impl Into<String>, reason: impl Into<String>) -> Self {
        Self::Damaged { name: name.into(), reason: reason.into() }
    }

    /// Whether an object is missing or corrupt. No other error is a reason to give up a point.
    pub fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::Damaged { .. } | Self::Unencrypted(_) | Self::Store(StoreError::NotFound(_))
        )
    }

    /// Whether an object may be intact, but cannot be decrypted. That says nothing about other objects.
    pub fn is_undecryptable(&self) -> bool {
        matches!(self, Self::MissingKey { .. } | Self::OtherCluster(_))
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
    /// The key of the manifest and of its packs.
    #[serde(skip)]
    pub key: Option<StoreKeyId>,
}

impl Header {
    /// Decodes the header in the `start` of a manifest that has `stored_bytes`. `None` if it needs more.
    pub(crate) fn decode(
        id: PointId,
        mut start: Bytes,
        stored_bytes: u64,
        keyring: &Keyring,
        required: Required,
    ) -> Result<Option<Self>, ReadError> {
        if !has_section(&start) {
            return Ok(None);
        }
        let unread = stored_bytes.saturating_sub(start.len() as u64);
        let cipher = take_cipher(id, &mut start, keyring, required)?;
        let mut start =
            cipher.decrypt_start(&id.object(), start, unread).ok_or_else(|| forged(id))?;
        has_section(&start).then(|| Self::take(id, &mut start, cipher.key())).transpose()
    }

    /// Removes the header from the start of the manifest of `id`.
    fn take(id: PointId, data: &mut Bytes, key: Option<StoreKeyId>) -> Result<Self, ReadError> {
        let section = take_section(id, data)?;
        let bytes_max = OBJECT_BYTES_MAX.min(section.len() as u64 * HEADER_RATIO_MAX);
        let header = Self { key, ..parse(id, &section, bytes_max)? };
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
        cipher: &Cipher,
    ) -> Bytes {
        let sizes = packs.iter().map(|pack| (pack.name.clone(), pack.bytes)).collect();
        let mut data = Vec::new();
        for json in [
            serde_json::to_vec(&Header { id, predecessor, packs: sizes, key: None }),
            serde_json::to_vec(packs),
            serde_json::to_vec(state),
            serde_json::to_vec(&metadata),
        ] {
            let json = json.expect("strings, numbers and lists are JSON");
            let compressed = zstd::bulk::compress(&json, zstd::DEFAULT_COMPRESSION_LEVEL);
            data.extend(section(
                state.version,
                &compressed.expect("compression in memory cannot fail"),
            ));
        }
        let Some(key) = cipher.key() else { return data.into() };
        let names = [KEY_SECTION, &key.0.to_be_bytes(), cipher.cluster_id().as_bytes()].concat();
        let mut stored = section(state.version, &names);
        stored.extend_from_slice(&cipher.encrypt(&id.object(), data.into()));
        stored.into()
    }

    /// Verifies that `data` is the manifest of `id`, and decrypts it.
    pub fn decode(
        id: PointId,
        mut data: Bytes,
        keyring: &Keyring,
        required: Required,
    ) -> Result<Self, ReadError> {
        let cipher = take_cipher(id, &mut data, keyring, required)?;
        let mut data = cipher.decrypt(&id.object(), data).ok_or_else(|| forged(id))?;
        Ok(Self {
            header: Header::take(id, &mut data, cipher.key())?,
            packs: take_section(id, &mut data)?,
            state: take_section(id, &mut data)?,
            metadata: take_section(id, &mut data)?,
        })
    }

    /// The packs that the point adds to its chain.
    pub fn packs(&self) -> Result<Vec<Pack>, ReadError> {
        let packs: Vec<Pack> = parse(self.header.id, &self.packs, OBJECT_BYTES_MAX)?;
        let names: BTreeSet<_> = packs.iter().map(|pack| &pack.name).collect();
        if names.len() < packs.len() || !packs.iter().all(Pack::is_valid) {
            return Err(ReadError::damaged(self.header.id.object(), "its packs are invalid"));
        }
        Ok(packs)
    }

    pub fn state(&self) -> Result<State, ReadError> {
        parse(self.header.id, &self.state, OBJECT_BYTES_MAX)
    }

    /// The snapshot of the metadata, unless it equals that of the predecessor.
    pub fn metadata(&self) -> Result<Option<Vec<MetadataRecord>>, ReadError> {
        parse(self.header.id, &self.metadata, OBJECT_BYTES_MAX)
    }
}

fn section(version: ClusterVersion, content: &[u8]) -> Vec<u8> {
    let covered = [&version.0.to_be_bytes(), content].concat();
    let mut section = Vec::new();
    section.put_u32(covered.len() as u32);
    section.put_u32(crc32fast::hash(&covered));
    section.extend(covered);
    section
}

/// Whether `data` begins with a whole section.
fn has_section(data: &[u8]) -> bool {
    let length = data.first_chunk().map_or(0, |length| u32::from_be_bytes(*length));
    PREFIX_BYTES + u64::from(length) <= data.len() as u64
}

/// Removes the section that names the key of a manifest, if it has one. Returns the cipher for the rest.
fn take_cipher(
    id: PointId,
    data: &mut Bytes,
    keyring: &Keyring,
    required: Required,
) -> Result<Cipher, ReadError> {
    let name = id.object();
    let mut rest = data.clone();
    let first = take_section(id, &mut rest)?;
    let Some((key, cluster_id)) =
        first.strip_prefix(KEY_SECTION).and_then(<[u8]>::split_first_chunk)
    else {
        let is_required = required.0.is_some_and(|first| id.serial.token.sequence >= first);
        if is_required && !planted(Bug::UnencryptedPointAccepted) {
            return Err(ReadError::Unencrypted(name));
        }
        return Ok(Cipher::default());
    };
    *data = rest;
    match keyring.cipher(Some(StoreKeyId(u32::from_be_bytes(*key)))) {
        Ok(cipher) if cipher.cluster_id().as_bytes() == cluster_id => Ok(cipher),
        Ok(_) => Err(ReadError::OtherCluster(name)),
        Err(missing) => Err(ReadError::MissingKey { name, missing }),
    }
}

fn forged(id: PointId) -> ReadError {
    ReadError::damaged(id.object(), "it is not authentic")
}

/// Removes a section from the start of `data`, and returns its content.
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

fn parse<T: DeserializeOwned>(
    id: PointId,
    compressed: &[u8],
    bytes_max: u64,
) -> Result<T, ReadError> {
    let mut json = Vec::new();
    zstd::Decoder::with_buffer(compressed)
        .and_then(|decoder| decoder.take(bytes_max).read_to_end(&mut json))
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
    use crate::encryption::Keys;
    use crate::pack::{Piece, PieceKind};

    const METADATA: &[MetadataRecord] = &[MetadataRecord::SchemaIds { highest: 7 }];

    fn id() -> PointId {
        PointId::of_object("backup/7-05c1e2aa-1/points/12-9f3a11c2-40_5_complete").unwrap()
    }

    fn encode(version: ClusterVersion, predecessor: Option<PointId>) -> Bytes {
        let state = State { version, ..State::default() };
        Manifest::encode(id(), predecessor, &[], &state, Some(METADATA), &Cipher::default())
    }

    fn decode(id: PointId, data: Bytes) -> Result<Manifest, ReadError> {
        Manifest::decode(id, data, &Keyring::default(), Required::default())
    }

    fn keyring(secret: u8, cluster_id: &str) -> Keyring {
        Keyring { keys: Keys::new([[secret; 32]]), cluster_id: cluster_id.into() }
    }

    fn encrypted() -> Bytes {
        let state = State { version: ClusterVersion::V7, ..State::default() };
        let own = keyring(1, "c");
        Manifest::encode(
            id(),
            None,
            &[],
            &state,
            Some(METADATA),
            &own.cipher(own.keys.newest()).unwrap(),
        )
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
        let manifest = decode(id(), stored.into()).unwrap();
        assert!(manifest.packs().unwrap().is_empty());
        assert_eq!(manifest.state().unwrap().version, ClusterVersion::V6);
        assert_eq!(manifest.metadata().unwrap().as_deref(), Some(METADATA));
        let new = || serde_json::to_string(&encrypted()[..]).unwrap();
        let stored: Vec<u8> = serde_json::from_str(&samples.stored_or("encrypted", new)).unwrap();
        let manifest = Manifest::decode(id(), stored.into(), &keyring(1, "c"), Required(Some(0)));
        assert_eq!(manifest.unwrap().metadata().unwrap().as_deref(), Some(METADATA));
        samples.check();
    }

    #[test]
    fn wrong_key_or_directory_is_not_damage_but_a_change_is() {
        let error = |data, keyring| {
            Manifest::decode(id(), data, &keyring, Required(Some(12))).err().unwrap()
        };
        for keyring in [Keyring::default(), keyring(2, "c"), keyring(1, "d")] {
            let error = error(encrypted(), keyring);
            assert!(error.is_undecryptable() && !error.is_damage(), "{error}");
        }
        let data = encrypted();
        for at in 0..data.len() {
            let mut changed = data.to_vec();
            changed[at] ^= 1;
            assert!(error(changed.into(), keyring(1, "c")).is_damage(), "changed at {at}");
            assert!(error(data.slice(..at), keyring(1, "c")).is_damage(), "truncated at {at}");
        }
        let plain = encode(ClusterVersion::V7, None);
        assert_eq!(error(plain.clone(), keyring(1, "c")), ReadError::Unencrypted(id().object()));
        assert!(Manifest::decode(id(), plain, &keyring(1, "c"), Required(Some(13))).is_ok());
    }

    #[test]
    fn pieces_that_overlap_or_exceed_their_pack_are_damage() {
        for (ranges, is_valid) in [
            ([(0, 4), (6, 4)], true),
            ([(0, 7), (6, 4)], false),
            ([(0, 4), (6, 5)], false),
            ([(0, 4), (u64::MAX, 1)], false),
        ] {
            let key = PartitionKey::METADATA;
            let kind = PieceKind::Base;
            let pieces =
                ranges.map(|(start, bytes)| Piece { key, start, bytes, crc: 0, kind }).into();
            let packs = [Pack { name: "pack".to_owned(), bytes: 10, pieces }];
            let data =
                Manifest::encode(id(), None, &packs, &State::default(), None, &Cipher::default());
            assert_eq!(decode(id(), data).unwrap().packs().is_ok(), is_valid, "{ranges:?}");
        }
    }

    #[test]
    fn damage_is_detected_and_differs_from_a_newer_version() {
        let is_damage = |id, data| decode(id, data).err().unwrap().is_damage();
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
