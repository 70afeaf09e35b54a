//! Finds the remote segments that a restore point needs and no store has. It checks only names and sizes.

use std::collections::BTreeMap;

use futures_util::{StreamExt, TryStreamExt, stream};
use vltava_metadata::records::MetadataRecord;
use vltava_protocol::format::from_json;

use super::{Catalog, DOWNLOADS_MAX, check_size, read_manifest, read_state, separate_damage};
use crate::lineage::Lineage;
use crate::manifest::{ReadError, State};
use crate::names::{self, PointId, Serial};
use crate::pack::{PartitionKey, PieceKind, Reference};
use crate::store::{Store, StoreError};

/// The references of a generation whose objects are not listed in the cluster's own store.
#[derive(Debug, Default)]
pub(super) struct Unlisted {
    partitions: BTreeMap<PartitionKey, BTreeMap<String, Object>>,
    /// The stores of the cluster's sources, from each point on whose metadata has changed.
    sources: BTreeMap<PointId, Lineage>,
}

#[derive(Debug)]
struct Object {
    bytes: u64,
    since: PointId,
    lost_since: Option<PointId>,
    is_in_source: bool,
}

/// What one point adds to its generation.
struct Added {
    references: Vec<(PartitionKey, Reference)>,
    /// `None` if the metadata is unchanged.
    sources: Option<Vec<String>>,
}

impl Catalog<'_> {
    /// Returns the error of the first remote segment of a point that is missing or has a wrong size. Other
    /// damage is left to [`Self::read`]. The first call for a generation with remote segments reads all its
    /// manifests, and lists its tiered partitions.
    pub async fn missing_segment(&mut self, id: PointId) -> Result<Option<ReadError>, ReadError> {
        let is_all_listed = self.unlisted.get(&id.generation).map(|it| it.partitions.is_empty());
        if self.damage(id).await?.is_some() || is_all_listed == Some(true) {
            return Ok(None);
        }
        let Ok(mut state) = separate_damage(read_state(self.store, id).await)? else {
            return Ok(None);
        };
        state.positions.retain(|_, position| position.last_segment.is_some());
        if state.positions.is_empty() {
            return Ok(None);
        }
        if is_all_listed.is_none() {
            let mut unlisted = self.read_references(id.generation).await?;
            unlisted.remove_listed(self.store).await?;
            self.unlisted.insert(id.generation, unlisted);
        }
        let checked = self.unlisted[&id.generation].check(self.store, id, state).await;
        Ok(separate_damage(checked)?.err())
    }

    async fn read_references(&mut self, generation: Serial) -> Result<Unlisted, ReadError> {
        let (store, mut all) = (self.store, Unlisted::default());
        let mut ids: Vec<_> = self.links.keys().copied().collect();
        ids.retain(|id| id.generation == generation && self.links[id].damage.is_none());
        let reads = stream::iter(ids).map(|id| async move {
            separate_damage(read_added(store, id).await).map(|added| (id, added))
        });
        let mut reads = reads.buffered(DOWNLOADS_MAX).boxed();
        while let Some((id, added)) = reads.try_next().await? {
            self.links.entry(id).or_default().damage = added.as_ref().err().cloned();
            let Ok(Added { references, sources }) = added else { continue };
            if let Some(urls) = sources {
                let stores = urls.iter().map(|url| (self.open_source)(url.as_str())).collect();
                all.sources.insert(id, Lineage(stores));
            }
            for (key, Reference { name, bytes, is_lost }) in references {
                let new = Object { bytes, since: id, lost_since: None, is_in_source: false };
                let object = all.partitions.entry(key).or_default().entry(name).or_insert(new);
                object.lost_since = object.lost_since.or(is_lost.then_some(id));
            }
        }
        self.inherit_damage();
        Ok(all)
    }
}

impl Unlisted {
    async fn remove_listed(&mut self, store: &dyn Store) -> Result<(), StoreError> {
        // A cluster is restored at most once, so all its points with sources have the same ones.
        let lineage = self.sources.values().find(|it| !it.0.is_empty());
        let mut sources = lineage.cloned().unwrap_or_default().0;
        for (key, objects) in &mut self.partitions {
            let prefix = names::partition(*key);
            let listed = store.list(&prefix).await?;
            objects.retain(|name, object| listed.get(name) != Some(&object.bytes));
            for source in &mut sources {
                let (Ok(opened), false) = (source.clone(), objects.is_empty()) else { continue };
                // Later points may not need this source. `check` reports its error for those that do.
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

    async fn check(&self, store: &dyn Store, id: PointId, state: State) -> Result<(), ReadError> {
        let sources = self.sources.range(..=id).next_back();
        let sources = sources.map(|(_, stores)| stores.clone()).unwrap_or_default();
        for (key, position) in state.positions {
            let Some(objects) = self.partitions.get(&key) else { continue };
            for (name, object) in objects {
                if (object.is_in_source && !sources.0.is_empty())
                    || id < object.since
                    || object.lost_since.is_some_and(|since| since <= id)
                    || names::parse_segment(name).is_some_and(|it| it.1 <= position.log_start)
                {
                    continue;
                }
                let bytes = match store.head(name).await {
                    Err(StoreError::NotFound(_)) => sources.head(name).await,
                    result => result,
                };
                check_size(name, bytes?, object.bytes)?;
            }
        }
        Ok(())
    }
}

async fn read_added(store: &dyn Store, id: PointId) -> Result<Added, ReadError> {
    let manifest = read_manifest(store, id).await?;
    let mut references = Vec::new();
    for mut pack in manifest.packs()? {
        pack.pieces.retain(|piece| piece.kind == PieceKind::References);
        let (Some(first), Some(last)) = (pack.pieces.first(), pack.pieces.last()) else { continue };
        let range = first.start..last.start.saturating_add(last.bytes);
        let data = store.get(&pack.name, Some(range)).await?;
        for piece in &pack.pieces {
            let content = piece.content(&data, first.start);
            let list = content.and_then(|json| from_json::<Vec<Reference>>(&json).ok());
            let list = list.ok_or_else(|| ReadError::damaged(&pack.name, "a piece is invalid"))?;
            references.extend(list.into_iter().map(|reference| (piece.key, reference)));
        }
    }
    let urls = |record| if let MetadataRecord::Sources { urls } = record { urls } else { vec![] };
    let sources = manifest.metadata()?.map(|all| all.into_iter().flat_map(urls).collect());
    Ok(Added { references, sources })
}
