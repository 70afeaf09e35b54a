//! Lists, checks and reads the restore points in a store. It never writes, and needs no cluster.
//!
//! A listing may be stale, so an object counts as missing only if a request for it says so. The points of a
//! generation form a tree, because a deposed coordinator may add one that its successor has not seen. Each
//! point is valid with its own chain.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::iter::successors;

use futures_util::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use vltava_metadata::records::MetadataRecord;
use vltava_metadata::time;
use vltava_protocol::ids::Timestamp;
use vltava_storage::bugs::{Bug, planted};

use self::references::Unlisted;
use crate::lineage::Opened;
use crate::manifest::{Header, Highest, Manifest, ReadError, State};
use crate::names::{BACKUP, PointId, Serial};
use crate::pack::{Pack, PartitionKey, PieceKind};
use crate::store::{Store, StoreError};

mod references;

/// How many small requests run at once.
pub(crate) const REQUESTS_MAX: usize = 16;
/// How many whole objects are downloaded at once.
const DOWNLOADS_MAX: usize = 4;
/// The size of the first read of a header. A header with more than about 500 packs needs a second one.
const HEADER_BYTES: u64 = 4096;

/// Opens the store of a source of the cluster by its URL.
pub type OpenSource = Box<dyn Fn(&str) -> Opened + Send + Sync>;

/// One listing of a cluster's backups, and what has been read of them.
pub struct Catalog<'a> {
    store: &'a dyn Store,
    /// The names and sizes of all listed objects.
    pub objects: BTreeMap<String, u64>,
    /// The listed points, oldest first.
    pub points: Vec<PointId>,
    /// The points whose headers were read, and all their predecessors.
    links: BTreeMap<PointId, Link>,
    /// It fails unless the caller replaces it. Only the check of remote segments uses it.
    pub open_source: OpenSource,
    unlisted: BTreeMap<Serial, Unlisted>,
}

#[derive(Debug, Default)]
struct Link {
    predecessor: Option<PointId>,
    /// A missing or corrupt object in the chain.
    damage: Option<ReadError>,
}

/// All that a restore reads from the manifests of a chain.
#[derive(Clone, Debug)]
pub struct Point {
    pub id: PointId,
    pub state: State,
    /// A snapshot of the metadata.
    pub metadata: Vec<MetadataRecord>,
    /// In the order of loading, with only the pieces that the point needs.
    pub packs: Vec<Pack>,
}

/// Which point to restore.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Wanted {
    Newest,
    AtOrBefore(Timestamp),
    Point(Serial),
}

impl fmt::Display for Wanted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Newest => f.write_str("newest"),
            Self::AtOrBefore(at) => f.write_str(&time::show(*at)),
            Self::Point(serial) => write!(f, "{serial}"),
        }
    }
}

/// The result of [`Catalog::choose`].
#[derive(Debug)]
pub struct Choice {
    pub point: Option<Point>,
    /// The newer points that match but cannot be used, with the reasons, newest first.
    pub passed_over: Vec<(PointId, String)>,
}

impl<'a> Catalog<'a> {
    pub async fn list(store: &'a dyn Store) -> Result<Self, StoreError> {
        let objects = store.list(BACKUP).await?;
        let mut points: Vec<_> = objects.keys().filter_map(|it| PointId::of_object(it)).collect();
        points.sort_unstable();
        let open_source: OpenSource =
            Box::new(|_| Err(StoreError::Failed("the source of the cluster is not open".into())));
        let (links, unlisted) = (BTreeMap::new(), BTreeMap::new());
        Ok(Self { store, objects, points, links, open_source, unlisted })
    }

    /// Returns why a point cannot be restored: an object of its chain is missing or has the wrong size, or
    /// was found to be corrupt. The first call for a generation reads the headers of all its points.
    pub async fn damage(&mut self, id: PointId) -> Result<Option<ReadError>, ReadError> {
        if !self.links.contains_key(&id) {
            let related = self.points.iter().filter(|it| it.generation == id.generation);
            let mut unread: BTreeSet<_> = related.copied().chain([id]).collect();
            let mut links = BTreeMap::<PointId, Link>::new();
            while !unread.is_empty() {
                let reads = stream::iter(unread).map(|id| self.link(id));
                links.extend(reads.buffered(REQUESTS_MAX).boxed().try_collect::<Vec<_>>().await?);
                let predecessors = links.values().filter_map(|link| link.predecessor);
                unread = predecessors.filter(|it| !links.contains_key(it)).collect();
            }
            self.links.extend(links);
            self.inherit_damage();
        }
        Ok(self.links[&id].damage.clone())
    }

    async fn link(&self, id: PointId) -> Result<(PointId, Link), ReadError> {
        let mut predecessor = None;
        let check = async {
            let header = self.header(id).await?;
            predecessor = header.predecessor;
            for (name, expected) in header.packs {
                check_size(&name, self.size(&name).await?, expected)?;
            }
            Ok::<(), ReadError>(())
        };
        let damage = separate_damage(check.await)?.err();
        Ok((id, Link { predecessor, damage }))
    }

    async fn header(&self, id: PointId) -> Result<Header, ReadError> {
        let name = id.object();
        let range = (self.size(&name).await? > HEADER_BYTES).then_some(0..HEADER_BYTES);
        let mut data = self.store.get(&name, range).await?;
        if Header::bytes(&data) > HEADER_BYTES {
            data = self.store.get(&name, None).await?;
        }
        Header::take(id, &mut data)
    }

    async fn size(&self, name: &str) -> Result<u64, StoreError> {
        match self.objects.get(name) {
            Some(bytes) => Ok(*bytes),
            None => self.store.head(name).await,
        }
    }

    /// Passes damage on to all successors. One pass is enough, since a predecessor is older.
    fn inherit_damage(&mut self) {
        let mut damaged = BTreeMap::<PointId, ReadError>::new();
        for (id, link) in &mut self.links {
            if link.damage.is_none() {
                link.damage = link.predecessor.and_then(|it| damaged.get(&it).cloned());
            }
            damaged.extend(link.damage.clone().map(|damage| (*id, damage)));
        }
    }

    /// Selects and reads the newest matching point whose objects all exist. One that lacks only remote
    /// segments counts as incomplete, because a single old segment can be missing in all points.
    pub async fn choose(
        &mut self,
        wanted: Wanted,
        accepts_incomplete: bool,
    ) -> Result<Choice, ReadError> {
        let mut candidates = self.points.clone();
        candidates.retain(|id| match wanted {
            Wanted::Newest => true,
            Wanted::AtOrBefore(time) => id.time <= time,
            Wanted::Point(serial) => id.serial == serial,
        });
        let mut passed_over = Vec::new();
        while let Some(id) = candidates.pop() {
            if !id.is_complete && !accepts_incomplete {
                passed_over.push((id, "it is incomplete".to_owned()));
                continue;
            }
            if !accepts_incomplete && let Some(error) = self.missing_segment(id).await? {
                passed_over.push((id, format!("it is incomplete: {error}")));
                continue;
            }
            match separate_damage(self.read(id).await)? {
                Ok(point) => return Ok(Choice { point: Some(point), passed_over }),
                Err(damage) => passed_over.push((id, damage.to_string())),
            }
        }
        Ok(Choice { point: None, passed_over })
    }

    /// Reads the manifests of a point's chain. The point need not be listed.
    pub async fn read(&mut self, id: PointId) -> Result<Point, ReadError> {
        if let Some(damage) = self.damage(id).await? {
            return Err(damage);
        }
        let store = self.store;
        let state = read_state(store, id).await?;
        let mut without_base: BTreeSet<_> = state.positions.keys().copied().collect();
        let (mut packs, mut metadata) = (Vec::new(), None);
        let chain: Vec<_> = successors(Some(id), |it| self.links[it].predecessor).collect();
        let reads =
            stream::iter(chain).map(|it| async move { (it, read_manifest(store, it).await) });
        let mut reads = reads.buffered(DOWNLOADS_MAX).boxed();
        while let Some((member, manifest)) = reads.next().await {
            let manifest = separate_damage(manifest)?.inspect_err(|damage| {
                // Otherwise `choose` would read the chain again for each of its successors.
                self.links.entry(member).or_default().damage = Some(damage.clone());
                self.inherit_damage();
            })?;
            if metadata.is_none() {
                metadata = manifest.metadata()?;
            }
            let newest_first = manifest.packs()?.into_iter().rev();
            packs.extend(newest_first.filter_map(|pack| needed_part(pack, &mut without_base)));
        }
        packs.reverse();
        match metadata {
            Some(metadata) if without_base.is_empty() => Ok(Point { id, state, metadata, packs }),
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

    /// Raises `highest` to the numbers of this cluster if its newest point has one of those partitions. Only
    /// a restore gives two clusters the same topic id. Returns the errors of unreadable manifests.
    pub async fn raise_if_related(
        &mut self,
        highest: &mut Highest,
    ) -> Result<Vec<ReadError>, ReadError> {
        let Some(newest) = self.points.last().copied() else { return Ok(Vec::new()) };
        let mut own = Highest::default();
        own.include(&read_state(self.store, newest).await?);
        own.partitions.remove(&PartitionKey::METADATA);
        let is_related = own.partitions.keys().any(|key| highest.partitions.contains_key(key));
        if is_related { self.raise(highest).await } else { Ok(Vec::new()) }
    }

    async fn raise(&mut self, highest: &mut Highest) -> Result<Vec<ReadError>, ReadError> {
        let mut unreadable = Vec::new();
        // A state includes the numbers of its predecessors, so only the end of each chain is read.
        let mut included = BTreeSet::new();
        for id in self.all_points().await?.into_iter().rev() {
            if !included.remove(&id) {
                match separate_damage(read_state(self.store, id).await)? {
                    Ok(state) => highest.include(&state),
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

    /// Reads all manifests and packs, and returns an error for each that is missing or corrupt. Afterwards,
    /// [`Self::damage`] includes them. `progress` is called with the size of each object that was read.
    pub async fn verify(
        &mut self,
        progress: &(dyn Fn(u64) + Sync),
    ) -> Result<Vec<ReadError>, ReadError> {
        let (store, mut found) = (self.store, Vec::new());
        // The points of one cut share their packs, and the newest one describes the most pieces.
        let mut checked = BTreeMap::<String, Option<ReadError>>::new();
        for id in self.all_points().await?.into_iter().rev() {
            let packs = read_manifest(store, id).await.and_then(|manifest| {
                manifest.state()?;
                manifest.metadata()?;
                manifest.packs()
            });
            progress(self.objects.get(&id.object()).copied().unwrap_or(0));
            let damage = match separate_damage(packs)? {
                Ok(packs) => {
                    let mut unread = packs.clone();
                    unread.retain(|pack| !checked.contains_key(&pack.name));
                    let checks = stream::iter(unread).map(|pack| verify_pack(store, pack));
                    let mut checks = checks.buffered(DOWNLOADS_MAX).boxed();
                    while let Some((pack, result)) = checks.next().await {
                        progress(pack.bytes);
                        checked.insert(pack.name, separate_damage(result)?.err());
                    }
                    packs.iter().find_map(|pack| checked[&pack.name].clone())
                }
                Err(damage) => {
                    found.push(damage.clone());
                    Some(damage)
                }
            };
            self.links.entry(id).or_default().damage = damage;
        }
        self.inherit_damage();
        found.extend(checked.into_values().flatten());
        Ok(found)
    }

    /// The listed points and their predecessors, oldest first.
    async fn all_points(&mut self) -> Result<Vec<PointId>, ReadError> {
        for id in self.points.clone() {
            self.damage(id).await?;
        }
        Ok(self.links.keys().copied().collect())
    }
}

/// Reads the state of one point, without checking its chain.
pub async fn read_state(store: &dyn Store, id: PointId) -> Result<State, ReadError> {
    read_manifest(store, id).await?.state()
}

pub(crate) async fn read_manifest(store: &dyn Store, id: PointId) -> Result<Manifest, ReadError> {
    Manifest::decode(id, store.get(&id.object(), None).await?)
}

async fn verify_pack(store: &dyn Store, pack: Pack) -> (Pack, Result<(), ReadError>) {
    let result = store.get(&pack.name, None).await.map_err(ReadError::from).and_then(|data| {
        check_size(&pack.name, data.len() as u64, pack.bytes)?;
        match pack.pieces.iter().find(|piece| piece.content(&data, 0).is_none()) {
            Some(piece) => {
                Err(ReadError::damaged(&pack.name, format!("{} has a wrong checksum", piece.key)))
            }
            None => Ok(()),
        }
    });
    (pack, result)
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
