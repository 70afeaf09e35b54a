//! Lists, checks and reads the restore points in a store. It never writes, and needs no cluster.
//!
//! A listing may be stale, so an object counts as missing only if a request for it says so. The points of a
//! generation form a tree, because a deposed coordinator may add one that its successor has not seen. Each
//! point is valid with its own chain.
//!
//! [`Catalog::defect`] alone decides whether a point is complete, for all commands and for the coordinator.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use vltava_metadata::records::MetadataRecord;
use vltava_protocol::ids::{StoreKeyId, TopicId};
use vltava_storage::bugs::{Bug, planted};

pub use self::choice::{Choice, ChoiceError, Inversion, Rejection, Wanted};
use self::references::{Unlisted, source_urls};
pub use self::segments::Segments;
use crate::encryption::{CHUNK_BYTES, Cipher, stored_bytes};
use crate::lineage::Opened;
use crate::manifest::{Header, Highest, Manifest, ReadError, Required, State};
use crate::names::{BACKUP, PointId, Serial};
use crate::pack::{Pack, PartitionKey, PieceKind};
use crate::store::{OBJECT_BYTES_MAX, Store, StoreError};

mod choice;
mod references;
mod segments;

/// How many small requests run at once.
pub(crate) const REQUESTS_MAX: usize = 16;
/// How many whole objects are downloaded at once.
const DOWNLOADS_MAX: usize = 4;
/// Manifests are read together only up to this size. A forged one is recognized only after its download.
const MANIFESTS_BYTES_MAX: u64 = 64 << 20;
/// The size of the first read of a header. A header with more than about 500 packs needs a second one.
const HEADER_BYTES: u64 = 4096;
/// How many points of another cluster are tried to find out whether it is related.
const RELATION_POINTS_MAX: usize = 4;
/// How many more points than the listed ones are read. Each is the predecessor of another one.
const UNLISTED_POINTS_MAX: usize = 100_000;
/// The most packs and pieces in a chain. A new generation begins at two million, but may take hours.
const CHAIN_PIECES_MAX: usize = 32_000_000;

/// Opens the store of a source of the cluster by its URL.
pub type OpenSource<'a> = Box<dyn Fn(&str) -> Opened + Send + Sync + 'a>;

/// One listing of a cluster's backups, and what has been read of them.
pub struct Catalog<'a> {
    store: &'a dyn Store,
    /// The points that count as damaged if they are not encrypted.
    required: Required,
    /// The names and sizes of all listed objects.
    pub objects: BTreeMap<String, u64>,
    /// The listed points, oldest first.
    pub points: Vec<PointId>,
    /// How many of the largest listed manifest may be read at once.
    manifests_max: usize,
    /// The points whose headers were read, and all their predecessors.
    links: BTreeMap<PointId, Link>,
    /// The points of each generation that are listed or in `links`.
    generations: BTreeMap<Serial, BTreeSet<PointId>>,
    /// The results of [`Self::damage_for`] since the last change of the damage.
    damage_by_topics: BTreeMap<BTreeSet<TopicId>, BTreeMap<PointId, Option<ReadError>>>,
    /// It fails unless the caller replaces it. Only the check of remote segments uses it.
    pub open_source: OpenSource<'a>,
    unlisted: BTreeMap<Serial, Unlisted>,
    /// The remote segments whose content is corrupt, or could not be read.
    bad_segments: BTreeMap<String, ReadError>,
    /// The keys of the remote segments in the references that were read.
    segment_keys: BTreeSet<StoreKeyId>,
    /// The oldest point in `links` that was decrypted. Anyone can add a manifest that names an unknown key.
    first_encrypted: Option<PointId>,
    /// Whether any reference to a remote segment was read.
    pub has_segments: bool,
}

#[derive(Debug, Default)]
struct Link {
    predecessor: Option<PointId>,
    key: Option<StoreKeyId>,
    /// The damage of the point's manifest and of its new packs.
    own: Vec<Damage>,
    /// A missing or corrupt object in the chain.
    damage: Option<ReadError>,
}

/// An object that is missing or corrupt, or cannot be decrypted.
#[derive(Debug)]
struct Damage {
    error: ReadError,
    /// The topics that need it. `None` stands for all.
    topics: Option<BTreeSet<TopicId>>,
}

impl Damage {
    fn of_all(error: ReadError) -> Self {
        Self { error, topics: None }
    }

    fn of_pack(error: ReadError, pack: &Pack) -> Self {
        Self { error, topics: Some(pack.pieces.iter().map(|piece| piece.key.topic).collect()) }
    }
}

/// Why a point is not complete.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Defect {
    /// A manifest or a pack is missing or corrupt.
    #[error("{}: {}", if matches!(.0, ReadError::Unencrypted(_)) { "not trusted" } else { "damaged" }, .0)]
    Damaged(ReadError),
    /// A partition is as in an earlier point, or empty.
    #[error("incomplete")]
    Stale,
    /// A remote segment is missing or corrupt.
    #[error("incomplete: {0}")]
    Segment(ReadError),
    /// A key is missing. Or a remote segment is not in the cluster's own store, and that of a source cannot
    /// be read.
    #[error("not known to be complete: {0}")]
    Unchecked(ReadError),
}

impl Defect {
    /// The error of the object that causes it.
    pub fn error(&self) -> Option<&ReadError> {
        match self {
            Self::Damaged(error) | Self::Segment(error) | Self::Unchecked(error) => Some(error),
            Self::Stale => None,
        }
    }
}

/// All that a restore reads from the manifests of a chain.
#[derive(Clone, Debug)]
pub struct Point {
    pub id: PointId,
    /// The key of its manifests and packs.
    pub key: Option<StoreKeyId>,
    pub state: State,
    /// A snapshot of the metadata.
    pub metadata: Vec<MetadataRecord>,
    /// In the order of loading, with only the pieces that the point needs.
    pub packs: Vec<Pack>,
}

impl<'a> Catalog<'a> {
    pub async fn list(store: &'a dyn Store, required: Required) -> Result<Self, StoreError> {
        let objects = store.list(BACKUP).await?;
        let mut points: Vec<_> = objects.keys().filter_map(|it| PointId::of_object(it)).collect();
        points.sort_unstable();
        let mut generations = BTreeMap::<Serial, BTreeSet<PointId>>::new();
        for id in &points {
            generations.entry(id.generation).or_default().insert(*id);
        }
        let largest = points.iter().map(|id| objects[&id.object()]).fold(1, u64::max);
        let manifests_max = (MANIFESTS_BYTES_MAX / largest).max(1) as usize;
        let open_source: OpenSource<'a> =
            Box::new(|_| Err(StoreError::Failed("the source of the cluster is not open".into())));
        let links = BTreeMap::new();
        let unlisted = BTreeMap::new();
        let bad_segments = BTreeMap::new();
        let segment_keys = BTreeSet::new();
        Ok(Self {
            store,
            required,
            objects,
            points,
            manifests_max,
            links,
            generations,
            damage_by_topics: BTreeMap::new(),
            open_source,
            unlisted,
            bad_segments,
            segment_keys,
            has_segments: false,
            first_encrypted: None,
        })
    }

    /// The keys that the points and their remote segments need, as far as those were read.
    pub fn needed_keys(&self) -> BTreeSet<StoreKeyId> {
        let of_points = self.links.values().filter_map(|link| link.key);
        of_points.chain(self.segment_keys.iter().copied()).collect()
    }

    /// Reads the state of one point, without checking its chain.
    pub async fn state(&self, id: PointId) -> Result<State, ReadError> {
        self.manifest(id).await?.state()
    }

    async fn manifest(&self, id: PointId) -> Result<Manifest, ReadError> {
        read_manifest(self.store, id, self.listed_bytes(id), self.required).await
    }

    fn listed_bytes(&self, id: PointId) -> Option<u64> {
        self.objects.get(&id.object()).copied()
    }

    /// Returns why a point is not complete for these topics, or for all. It checks the names and sizes of the
    /// objects, and their content only as far as this catalog has verified it. The point need not be listed.
    pub async fn defect(
        &mut self,
        id: PointId,
        topics: Option<&BTreeSet<TopicId>>,
    ) -> Result<Option<Defect>, ReadError> {
        match self.damage_for(id, topics).await {
            Ok(None) => {}
            Ok(Some(damage)) => return Ok(Some(Defect::Damaged(damage))),
            Err(error) if error.is_undecryptable() => return Ok(Some(Defect::Unchecked(error))),
            Err(error) => return Err(error),
        }
        let mut defect = None;
        // Most points need no request here, once the references of their generation are known.
        let is_all_listed = self.unlisted.get(&id.generation).is_some_and(Unlisted::is_empty);
        if !is_all_listed || (!id.is_complete && topics.is_some()) {
            let mut state = match separate_damage(self.state(id).await)? {
                Ok(state) => state,
                Err(damage) => return Ok(Some(Defect::Damaged(damage))),
            };
            let is_selected = |key: &PartitionKey| topics.is_none_or(|it| it.contains(&key.topic));
            state.positions.retain(|key, it| is_selected(key) && it.last_segment.is_some());
            defect = self.check_segments(id, &state.positions).await?;
            // That check reads more of the chain, and may have found damage.
            if let Some(damage) = self.damage_for(id, topics).await? {
                return Ok(Some(Defect::Damaged(damage)));
            }
            if !state.stale.iter().any(is_selected) {
                return Ok(defect);
            }
        }
        Ok(defect.or((!id.is_complete).then_some(Defect::Stale)))
    }

    /// Like [`Self::damage`], but it ignores the packs that have nothing of these topics.
    async fn damage_for(
        &mut self,
        id: PointId,
        topics: Option<&BTreeSet<TopicId>>,
    ) -> Result<Option<ReadError>, ReadError> {
        let any = self.damage(id).await?;
        let link = &self.links[&id];
        let is_unencrypted = link.key.is_none() && link.own.iter().all(|it| it.topics.is_some());
        // Encryption cannot be turned off, so the cluster has not written such a point.
        if is_unencrypted && self.first_encrypted.is_some_and(|first| first < id) {
            return Ok(Some(ReadError::Unencrypted(id.object())));
        }
        let Some(topics) = topics.filter(|_| any.is_some()) else { return Ok(any) };
        let known = self.damage_by_topics.entry(topics.clone()).or_default();
        let chain = successors(Some(id), |it| self.links[it].predecessor);
        let unknown: Vec<_> = chain.take_while(|it| !known.contains_key(it)).collect();
        for member in unknown.into_iter().rev() {
            let link = &self.links[&member];
            let mut own = link.own.iter();
            let needed = own.find(|it| it.topics.as_ref().is_none_or(|it| !it.is_disjoint(topics)));
            let inherited = link.predecessor.and_then(|it| known[&it].as_ref());
            let damage = needed.map(|damage| &damage.error).or(inherited).cloned();
            known.insert(member, damage);
        }
        Ok(known[&id].clone())
    }

    /// Returns a manifest or a pack in a point's chain that is missing or has the wrong size, or was found to
    /// be corrupt. It fails if the chain cannot be decrypted.
    pub async fn damage(&mut self, id: PointId) -> Result<Option<ReadError>, ReadError> {
        self.read_links(id).await?;
        match self.links[&id].damage.clone() {
            Some(error) if error.is_undecryptable() => Err(error),
            damage => Ok(damage),
        }
    }

    /// The first call for a generation reads the headers of all its points.
    async fn read_links(&mut self, id: PointId) -> Result<(), ReadError> {
        if self.links.contains_key(&id) {
            return Ok(());
        }
        let mut unread = self.generations.get(&id.generation).cloned().unwrap_or_default();
        unread.retain(|it| !self.links.contains_key(it));
        unread.insert(id);
        let mut links = BTreeMap::<PointId, Link>::new();
        while !unread.is_empty() {
            let count = self.links.len() + links.len() + unread.len();
            if count > self.points.len() + UNLISTED_POINTS_MAX {
                let text =
                    "the manifests name too many restore points that the store does not list";
                return Err(StoreError::Failed(text.to_owned()).into());
            }
            let reads = stream::iter(unread).map(|id| self.link(id));
            let reads = reads.buffered(REQUESTS_MAX.min(self.manifests_max));
            let read = reads.boxed().try_collect::<Vec<_>>().await?;
            unread = read.iter().filter_map(|(_, link)| link.predecessor).collect();
            links.extend(read);
            unread.retain(|it| !links.contains_key(it) && !self.links.contains_key(it));
        }
        self.generations.entry(id.generation).or_default().extend(links.keys().copied());
        let is_decrypted = |link: &Link| {
            link.key.is_some() && !link.own.iter().any(|it| it.error.is_undecryptable())
        };
        let encrypted = links.iter().filter(|(_, link)| is_decrypted(link)).map(|(id, _)| *id);
        self.first_encrypted = encrypted.chain(self.first_encrypted).min();
        self.links.extend(links);
        self.inherit_damage(id.generation);
        Ok(())
    }

    async fn link(&self, id: PointId) -> Result<(PointId, Link), ReadError> {
        let (mut predecessor, mut key) = (None, None);
        let check = async {
            let header = self.header(id).await?;
            predecessor = header.predecessor;
            key = header.key;
            let mut errors = BTreeMap::new();
            for (name, expected) in header.packs {
                let size = self.size(&name).await.map_err(ReadError::from);
                let checked =
                    size.and_then(|bytes| check_size(&name, bytes, stored_bytes(expected, key)));
                errors.extend(separate_damage(checked)?.err().map(|error| (name, error)));
            }
            let mut own = Vec::new();
            if !errors.is_empty() {
                for pack in self.manifest(id).await?.packs()? {
                    own.extend(errors.remove(&pack.name).map(|it| Damage::of_pack(it, &pack)));
                }
                own.extend(errors.into_values().map(Damage::of_all));
            }
            Ok::<_, ReadError>(own)
        };
        let own = separate_unreadable(check.await)?.unwrap_or_else(|error| {
            if let ReadError::MissingKey { missing, .. } = &error {
                key = Some(missing.0);
            }
            vec![Damage::of_all(error)]
        });
        Ok((id, Link { predecessor, key, own, damage: None }))
    }

    async fn header(&self, id: PointId) -> Result<Header, ReadError> {
        let name = id.object();
        let keyring = self.store.keyring();
        // Only a whole chunk can be decrypted.
        let bytes = HEADER_BYTES + keyring.keys.newest().map_or(0, |_| CHUNK_BYTES as u64);
        let size = self.size(&name).await?;
        let start = get_start(self.store, &name, size.min(bytes)).await?;
        match Header::decode(id, start, size, &keyring, self.required)? {
            Some(header) => Ok(header),
            None => Ok(self.manifest(id).await?.header),
        }
    }

    async fn size(&self, name: &str) -> Result<u64, StoreError> {
        match self.objects.get(name) {
            Some(bytes) => Ok(*bytes),
            None => self.store.head(name).await,
        }
    }

    /// Passes damage on to all successors in a generation. One pass is enough, since a predecessor is older.
    fn inherit_damage(&mut self, generation: Serial) {
        self.damage_by_topics.clear();
        let mut damaged = BTreeMap::<PointId, ReadError>::new();
        for id in self.generations.get(&generation).into_iter().flatten() {
            let Some(link) = self.links.get_mut(id) else { continue };
            let own = link.own.first().map(|damage| damage.error.clone());
            link.damage = own.or_else(|| damaged.get(&link.predecessor?).cloned());
            damaged.extend(link.damage.clone().map(|damage| (*id, damage)));
        }
    }

    /// Reads the manifests of a point's chain, whatever the state of its packs. The point need not be listed.
    pub async fn read(&mut self, id: PointId) -> Result<Point, ReadError> {
        if let Some(damage) = self.damage_for(id, Some(&BTreeSet::new())).await? {
            return Err(damage);
        }
        let newest = self.manifest(id).await?;
        let key = newest.header.key;
        let state = newest.state()?;
        drop(newest);
        let mut without_base: BTreeSet<_> = state.positions.keys().copied().collect();
        let mut packs = Vec::new();
        let mut metadata = None;
        let mut pieces = 0;
        let store = self.store;
        let required = self.required;
        let chain = successors(Some(id), |it| self.links[it].predecessor);
        let chain: Vec<_> = chain.map(|it| (it, self.listed_bytes(it))).collect();
        let reads = stream::iter(chain).map(|(it, bytes)| async move {
            (it, read_manifest(store, it, bytes, required).await)
        });
        let mut reads = reads.buffered(DOWNLOADS_MAX.min(self.manifests_max)).boxed();
        while let Some((member, manifest)) = reads.next().await {
            let manifest = separate_damage(manifest)?.inspect_err(|damage| {
                // Otherwise `choose` would read the chain again for each of its successors.
                self.links.entry(member).or_default().own.push(Damage::of_all(damage.clone()));
                self.inherit_damage(member.generation);
            })?;
            if manifest.header.key != key {
                return Err(ReadError::damaged(member.object(), "its generation has another key"));
            }
            if metadata.is_none() {
                metadata = manifest.metadata()?;
            }
            let added = manifest.packs()?;
            pieces += added.iter().map(|pack| 1 + pack.pieces.len()).sum::<usize>();
            if pieces > CHAIN_PIECES_MAX {
                return Err(ReadError::damaged(id.object(), "its chain has too many pieces"));
            }
            let newest_first = added.into_iter().rev();
            packs.extend(newest_first.filter_map(|pack| needed_part(pack, &mut without_base)));
        }
        packs.reverse();
        match metadata {
            Some(metadata) if without_base.is_empty() => {
                Ok(Point { id, key, state, metadata, packs })
            }
            _ => Err(ReadError::damaged(id.object(), "its chain lacks a base or the metadata")),
        }
    }

    /// Returns the highest numbers in `restored` and in all other points, whether or not those can be
    /// restored. It also returns the errors of the manifests whose numbers are unknown.
    pub async fn highest(
        &mut self,
        restored: &Point,
    ) -> Result<(Highest, Vec<ReadError>), ReadError> {
        let mut highest = Highest::default();
        highest.include(&restored.state);
        if planted(Bug::OffsetsSkippedFromOlderPoint) {
            return Ok((highest, Vec::new()));
        }
        let unreadable = self.raise(&mut highest).await?;
        Ok((highest, unreadable))
    }

    /// Raises `highest` to the numbers of this cluster if its newest readable point has one of those
    /// partitions. Only a restore gives two clusters the same topic id.
    /// Returns the errors of unreadable manifests.
    pub async fn raise_if_related(
        &mut self,
        highest: &mut Highest,
    ) -> Result<Vec<ReadError>, ReadError> {
        let mut own = Highest::default();
        let mut unreadable = Vec::new();
        // A forged point must not hide the relation.
        for id in self.points.iter().rev().take(RELATION_POINTS_MAX) {
            match separate_unreadable(self.state(*id).await)? {
                Ok(state) => {
                    own.include(&state);
                    break;
                }
                Err(error) => unreadable.push(error),
            }
        }
        unreadable.truncate(1);
        own.partitions.remove(&PartitionKey::METADATA);
        let is_related = own.partitions.keys().any(|key| highest.partitions.contains_key(key));
        if is_related { self.raise(highest).await } else { Ok(unreadable) }
    }

    async fn raise(&mut self, highest: &mut Highest) -> Result<Vec<ReadError>, ReadError> {
        let mut unreadable = Vec::new();
        // A state includes the numbers of its predecessors, so only the end of each chain is read.
        let mut included = BTreeSet::new();
        for id in self.all_points().await?.into_iter().rev() {
            if !included.remove(&id) {
                match separate_unreadable(self.state(id).await)? {
                    Ok(state) => highest.include(&state),
                    // It is forged, or older than all encrypted points.
                    Err(ReadError::Unencrypted(_)) => continue,
                    Err(damage) => {
                        unreadable.push(damage);
                        continue;
                    }
                }
            }
            included.extend(self.links[&id].predecessor);
        }
        Ok(unreadable)
    }

    /// Reads all manifests and packs, and returns an error for each that is missing or corrupt, or cannot be
    /// decrypted. Afterwards, [`Self::damage`] includes them. `progress` is called with the size of each
    /// object that was read. `segments` gets the remote segments that the logs refer to.
    pub async fn verify(
        &mut self,
        mut segments: Option<&mut Segments>,
        progress: &(dyn Fn(u64) + Sync),
    ) -> Result<Vec<ReadError>, ReadError> {
        let store = self.store;
        let mut found = Vec::new();
        // The points of one cut share their packs, and the newest one describes the most pieces.
        let mut checked = BTreeMap::<String, Option<ReadError>>::new();
        for id in self.all_points().await?.into_iter().rev() {
            let packs = self.manifest(id).await.and_then(|manifest| {
                manifest.state()?;
                let metadata = manifest.metadata()?;
                if let (Some(segments), Some(metadata)) = (&mut segments, metadata) {
                    segments.sources.extend(source_urls(metadata));
                }
                Ok((manifest.packs()?, cipher_of(store, &manifest)?))
            });
            progress(self.listed_bytes(id).unwrap_or(0));
            let damage = match separate_unreadable(packs)? {
                Ok((packs, cipher)) => {
                    let mut unread = packs.clone();
                    unread.retain(|pack| !checked.contains_key(&pack.name));
                    let reads = stream::iter(unread)
                        .map(|pack| async move { (store.get(&pack.name, None).await, pack) });
                    let mut reads = reads.buffered(DOWNLOADS_MAX).boxed();
                    while let Some((data, pack)) = reads.next().await {
                        progress(pack.bytes);
                        let data = data.map_err(ReadError::from);
                        let result = data.and_then(|data| {
                            verify_pack(&pack, data, &cipher, segments.as_deref_mut())
                        });
                        checked.insert(pack.name, separate_damage(result)?.err());
                    }
                    let damage =
                        |pack: &Pack| Some(Damage::of_pack(checked[&pack.name].clone()?, pack));
                    packs.iter().filter_map(damage).collect()
                }
                Err(damage) => {
                    found.push(damage.clone());
                    vec![Damage::of_all(damage)]
                }
            };
            self.links.entry(id).or_default().own = damage;
        }
        let generations: Vec<_> = self.generations.keys().copied().collect();
        for generation in generations {
            self.inherit_damage(generation);
        }
        found.extend(checked.into_values().flatten());
        Ok(found)
    }

    /// The listed points and their predecessors, oldest first.
    async fn all_points(&mut self) -> Result<Vec<PointId>, ReadError> {
        for id in self.points.clone() {
            self.read_links(id).await?;
        }
        Ok(self.links.keys().copied().collect())
    }
}

/// Reads at most `listed_bytes`, so that an object that has grown since the listing takes no more memory.
pub(crate) async fn read_manifest(
    store: &dyn Store,
    id: PointId,
    listed_bytes: Option<u64>,
    required: Required,
) -> Result<Manifest, ReadError> {
    let name = id.object();
    let data = match listed_bytes {
        Some(bytes) if bytes > OBJECT_BYTES_MAX => {
            return Err(ReadError::damaged(name, "it is too large"));
        }
        Some(bytes) => get_start(store, &name, bytes).await?,
        None => store.get(&name, None).await?,
    };
    Manifest::decode(id, data, &store.keyring(), required)
}

/// Reads the first `bytes` of an object, which may be none.
async fn get_start(store: &dyn Store, name: &str, bytes: u64) -> Result<Bytes, StoreError> {
    if bytes == 0 { Ok(Bytes::new()) } else { store.get(name, Some(0..bytes)).await }
}

/// The cipher for the packs of a manifest.
fn cipher_of(store: &dyn Store, manifest: &Manifest) -> Result<Cipher, StoreError> {
    Ok(store.keyring().cipher(manifest.header.key)?)
}

fn forged_pack(pack: &Pack) -> ReadError {
    ReadError::damaged(&pack.name, "it is not authentic")
}

fn verify_pack(
    pack: &Pack,
    data: Bytes,
    cipher: &Cipher,
    mut segments: Option<&mut Segments>,
) -> Result<(), ReadError> {
    check_size(&pack.name, data.len() as u64, stored_bytes(pack.bytes, cipher.key()))?;
    let data = &cipher.decrypt(&pack.name, data).ok_or_else(|| forged_pack(pack))?;
    for piece in &pack.pieces {
        let damaged =
            |reason: &str| ReadError::damaged(&pack.name, format!("{} {reason}", piece.key));
        let content = piece.content(data, 0).ok_or_else(|| damaged("has a wrong checksum"))?;
        if let Some(segments) = &mut segments {
            segments.add(piece, &content).map_err(|it| damaged(&format!("is invalid: {it}")))?;
        }
    }
    Ok(())
}

fn check_size(name: &str, bytes: u64, expected: u64) -> Result<(), ReadError> {
    if bytes == expected {
        return Ok(());
    }
    Err(ReadError::damaged(name, format!("its size is {bytes} instead of {expected}")))
}

/// Moves damage to the inner result. The outer error says nothing about the backup.
pub(crate) fn separate_damage<T>(
    result: Result<T, ReadError>,
) -> Result<Result<T, ReadError>, ReadError> {
    match result {
        Err(error) if !error.is_damage() => Err(error),
        result => Ok(result),
    }
}

/// Like [`separate_damage`], but the inner result also has the error of an object that cannot be decrypted.
fn separate_unreadable<T>(result: Result<T, ReadError>) -> Result<Result<T, ReadError>, ReadError> {
    match result {
        Err(error) if error.is_undecryptable() => Ok(Err(error)),
        result => separate_damage(result),
    }
}

/// Keeps the pieces of the partitions whose newest base has not been seen yet. Packs come newest first.
fn needed_part(mut pack: Pack, without_base: &mut BTreeSet<PartitionKey>) -> Option<Pack> {
    pack.pieces.reverse();
    pack.pieces.retain(|piece| match piece.kind {
        PieceKind::Base => without_base.remove(&piece.key),
        PieceKind::References => false,
        _ => without_base.contains(&piece.key),
    });
    pack.pieces.reverse();
    pack.pieces.shrink_to_fit();
    (!pack.pieces.is_empty()).then_some(pack)
}
