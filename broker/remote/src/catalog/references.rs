//! Finds the remote segments that a restore point needs and no store has. It checks only names and sizes.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt, stream};
use vltava_metadata::records::MetadataRecord;
use vltava_protocol::format::from_json;

use super::{
    Catalog, DOWNLOADS_MAX, Damage, Defect, check_size, cipher_of, forged_pack, read_manifest,
    separate_damage, separate_unreadable,
};
use crate::encryption::{Cipher, MissingKey, stored_bytes};
use crate::lineage::Lineage;
use crate::manifest::{ReadError, Required};
use crate::names::{self, PointId, Serial};
use crate::pack::{Pack, PartitionKey, PieceKind, Position, Reference};
use crate::store::{Store, StoreError, get_content};

/// Each restore adds a source only if the previous copy was incomplete, so no real cluster has more.
const SOURCES_MAX: usize = 64;
/// The largest piece with references. A node writes at most 8,192 to one, each with less than 200 bytes.
const PIECE_BYTES_MAX: u64 = 4 << 20;
/// The most remote segments that a generation refers to.
const REFERENCES_MAX: usize = 32_000_000;

/// The references of a generation whose objects are not listed in the cluster's own store, are corrupt, or
/// lack their key.
#[derive(Debug, Default)]
pub(super) struct Unlisted {
    partitions: BTreeMap<PartitionKey, BTreeMap<String, Object>>,
    /// The stores of the cluster's sources, from each point on whose metadata has changed.
    sources: BTreeMap<PointId, Lineage>,
}

#[derive(Debug)]
struct Object {
    /// The size in the store.
    bytes: u64,
    missing_key: Option<MissingKey>,
    since: PointId,
    lost_since: Option<PointId>,
    is_in_source: bool,
}

/// What one point adds to its generation.
struct Added {
    references: Vec<(PartitionKey, Reference)>,
    /// The packs whose references cannot be read.
    damage: Vec<Damage>,
    /// `None` if the metadata is unchanged.
    sources: Option<Vec<String>>,
}

impl Catalog<'_> {
    /// Reads the references of all generations. That is faster than to let [`Self::defect`] find out for each
    /// point that it has none.
    pub async fn read_all_references(&mut self) -> Result<(), ReadError> {
        let generations: BTreeSet<_> =
            self.all_points().await?.into_iter().map(|id| id.generation).collect();
        for generation in generations {
            self.find_unlisted(generation).await?;
        }
        Ok(())
    }

    /// Returns the defect of the first bad remote segment in these partitions of a point.
    pub(super) async fn check_segments(
        &mut self,
        id: PointId,
        positions: &BTreeMap<PartitionKey, Position>,
    ) -> Result<Option<Defect>, ReadError> {
        if positions.is_empty() {
            return Ok(None);
        }
        self.find_unlisted(id.generation).await?;
        let unlisted = &self.unlisted[&id.generation];
        let sources = unlisted.sources.range(..=id).next_back();
        let sources = sources.map_or_default(|(_, stores)| stores.clone());
        for (key, position) in positions {
            let Some(objects) = unlisted.partitions.get(key) else { continue };
            for (name, object) in objects {
                if id < object.since
                    || object.lost_since.is_some_and(|since| since <= id)
                    || names::parse_segment(name).is_some_and(|it| it.1 <= position.log_start)
                {
                    continue;
                }
                if let Err(error) = self.check_segment(name, object, &sources).await? {
                    let defect =
                        if error.is_damage() { Defect::Segment } else { Defect::Unchecked };
                    return Ok(Some(defect(error)));
                }
            }
        }
        Ok(None)
    }

    /// The outer error is a failure of the cluster's own store.
    async fn check_segment(
        &self,
        name: &str,
        object: &Object,
        sources: &Lineage,
    ) -> Result<Result<(), ReadError>, StoreError> {
        if let Some(missing) = object.missing_key {
            return Ok(Err(ReadError::MissingKey { name: name.to_owned(), missing }));
        }
        if let Some(error) = self.bad_segments.get(name) {
            return Ok(Err(error.clone()));
        }
        if object.is_in_source && !sources.0.is_empty() {
            return Ok(Ok(()));
        }
        let bytes = match self.store.head(name).await {
            Err(StoreError::NotFound(_)) => sources.head(name).await,
            result => Ok(result?),
        };
        Ok(bytes.map_err(ReadError::from).and_then(|bytes| check_size(name, bytes, object.bytes)))
    }

    /// The first call for a generation reads all its manifests, and lists its tiered partitions.
    async fn find_unlisted(&mut self, generation: Serial) -> Result<(), ReadError> {
        if !self.unlisted.contains_key(&generation) {
            let mut unlisted = self.read_references(generation).await?;
            unlisted.remove_listed(self.store, &self.bad_segments).await?;
            self.unlisted.insert(generation, unlisted);
        }
        Ok(())
    }

    async fn read_references(&mut self, generation: Serial) -> Result<Unlisted, ReadError> {
        let store = self.store;
        let mut all = Unlisted::default();
        let keyring = store.keyring();
        let required = self.required;
        let mut ids = self.generations.get(&generation).cloned().unwrap_or_default();
        ids.retain(|id| self.links.contains_key(id));
        let ids: Vec<_> = ids.into_iter().map(|id| (id, self.listed_bytes(id))).collect();
        let mut count = 0;
        let reads = stream::iter(ids).map(|(id, bytes)| async move {
            separate_unreadable(read_added(store, id, bytes, required).await)
                .map(|added| (id, added))
        });
        let mut reads = reads.buffered(DOWNLOADS_MAX.min(self.manifests_max)).boxed();
        while let Some((id, added)) = reads.try_next().await? {
            let own = &mut self.links.entry(id).or_default().own;
            let Added { references, damage, sources } = match added {
                Ok(added) => added,
                Err(error) => {
                    own.push(Damage::of_all(error));
                    continue;
                }
            };
            own.extend(damage);
            if let Some(urls) = sources {
                let stores = urls.iter().map(|url| (self.open_source)(url.as_str())).collect();
                all.sources.insert(id, Lineage(stores));
            }
            for (key, Reference { name, bytes, is_lost, key: store_key }) in references {
                self.segment_keys.extend(store_key.filter(|_| !is_lost));
                let bytes = stored_bytes(bytes, store_key);
                let missing_key = keyring.cipher(store_key).err();
                let new =
                    Object { bytes, missing_key, since: id, lost_since: None, is_in_source: false };
                let objects = all.partitions.entry(key).or_default();
                // Each interim point of a long upload repeats the references of the previous one.
                count += usize::from(!objects.contains_key(&name));
                let object = objects.entry(name).or_insert(new);
                object.lost_since = object.lost_since.or(is_lost.then_some(id));
            }
            check_count(id, count)?;
        }
        self.has_segments |= count > 0;
        self.inherit_damage(generation);
        Ok(all)
    }
}

impl Unlisted {
    pub(super) fn is_empty(&self) -> bool {
        self.partitions.is_empty()
    }

    async fn remove_listed(
        &mut self,
        store: &dyn Store,
        bad_segments: &BTreeMap<String, ReadError>,
    ) -> Result<(), StoreError> {
        // A cluster is restored at most once, so all its points with sources have the same ones.
        let lineage = self.sources.values().find(|it| !it.0.is_empty());
        let mut sources = lineage.cloned().unwrap_or_default().0;
        for (key, objects) in &mut self.partitions {
            let prefix = names::partition(*key);
            let listed = store.list(&prefix).await?;
            objects.retain(|name, object| {
                listed.get(name) != Some(&object.bytes)
                    || bad_segments.contains_key(name)
                    || object.missing_key.is_some()
            });
            for source in &mut sources {
                let (Ok(opened), false) = (source.clone(), objects.is_empty()) else { continue };
                // Later points may not need this source. Those that do get its error when they are checked.
                let listed = opened.list(&prefix).await.unwrap_or_else(|error| {
                    *source = Err(error);
                    BTreeMap::new()
                });
                for (name, object) in &mut *objects {
                    object.is_in_source |= listed.get(name) == Some(&object.bytes);
                }
            }
        }
        self.partitions.retain(|_, objects| !objects.is_empty());
        Ok(())
    }
}

async fn read_added(
    store: &dyn Store,
    id: PointId,
    listed_bytes: Option<u64>,
    required: Required,
) -> Result<Added, ReadError> {
    let manifest = read_manifest(store, id, listed_bytes, required).await?;
    let cipher = cipher_of(store, &manifest)?;
    let mut references = Vec::new();
    let mut damage = Vec::new();
    for mut pack in manifest.packs()? {
        pack.pieces.retain(|piece| piece.kind == PieceKind::References);
        match separate_damage(read_pieces(store, &cipher, &pack).await)? {
            Ok(found) => references.extend(found),
            Err(error) => damage.push(Damage::of_pack(error, &pack)),
        }
        check_count(id, references.len())?;
    }
    Ok(Added { references, damage, sources: manifest.metadata()?.map(source_urls) })
}

fn check_count(id: PointId, references: usize) -> Result<(), StoreError> {
    if references > REFERENCES_MAX {
        return Err(StoreError::Failed(format!(
            "the generation {} refers to more than {REFERENCES_MAX} remote segments",
            id.generation
        )));
    }
    Ok(())
}

/// Reads the references in all pieces of `pack`.
async fn read_pieces(
    store: &dyn Store,
    cipher: &Cipher,
    pack: &Pack,
) -> Result<Vec<(PartitionKey, Reference)>, ReadError> {
    let mut references = Vec::new();
    let (Some(first), Some(last)) = (pack.pieces.first(), pack.pieces.last()) else {
        return Ok(references);
    };
    if pack.pieces.iter().any(|piece| piece.bytes > PIECE_BYTES_MAX) {
        return Err(ReadError::damaged(&pack.name, "a piece has too many references"));
    }
    let range = first.start..last.start.saturating_add(last.bytes);
    let data = match get_content(store, cipher, &pack.name, range, pack.bytes).await {
        Ok(data) => data.ok_or_else(|| forged_pack(pack))?,
        Err(error) => {
            // A range fails in the same way if the pack is truncated, and if the store is down.
            check_size(
                &pack.name,
                store.head(&pack.name).await?,
                stored_bytes(pack.bytes, cipher.key()),
            )?;
            return Err(error.into());
        }
    };
    for piece in &pack.pieces {
        let content = piece.content(&data, first.start);
        let list = content.and_then(|json| from_json::<Vec<Reference>>(&json).ok());
        let list = list.ok_or_else(|| ReadError::damaged(&pack.name, "a piece is invalid"))?;
        references.extend(list.into_iter().map(|reference| (piece.key, reference)));
    }
    Ok(references)
}

/// The URLs of a cluster's sources in a snapshot of its metadata.
pub(super) fn source_urls(metadata: Vec<MetadataRecord>) -> Vec<String> {
    let urls = |record| if let MetadataRecord::Sources { urls } = record { urls } else { vec![] };
    metadata.into_iter().flat_map(urls).take(SOURCES_MAX).collect()
}
