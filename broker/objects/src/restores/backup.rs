//! Reads the manifests of a restore point. That runs on the store's threads, since they can be large.

use std::collections::BTreeSet;
use std::sync::Arc;

use vltava_metadata::decide::ControlError;
use vltava_metadata::decide::restore::{Source, is_selected, sentence};
use vltava_metadata::image::TopicKind;
use vltava_metadata::records::MetadataRecord;
use vltava_metadata::restore::Restore;
use vltava_protocol::ids::PartitionIndex;
use vltava_remote::catalog::{Catalog, Choice, ChoiceError, Defect, Point, Wanted};
use vltava_remote::load::{Target, check_numbers};
use vltava_remote::manifest::{Highest, ReadError, Required};
use vltava_remote::names::{PointId, Serial};
use vltava_remote::pack::PartitionKey;
use vltava_remote::store::Store;
use vltava_storage::log::PartitionLog;

use super::StartRestore;
use super::error::RestoreError;
use crate::object_store::{ObjectStores, StoreUrl};

/// The most characters of an item in a note. Its text comes from the store.
const ITEM_CHARS_MAX: usize = 300;

const ACCESS: &str = "Users, passwords and ACLs are restored as they were at the point, so deleted users, old \
    passwords and revoked permissions may return. Repeat those changes.";
const NO_LOGINS: &str = "The point has ACLs, but this cluster has no authorizer. Every client can read all \
    restored records.";
const DAMAGED: &str =
    "Offsets and ids may be assigned again if they are far higher in these manifests";
const UNREADABLE: &str =
    "The offsets and ids of an earlier restore may be assigned again, because of these errors";
const OLDER: &str = "The point is incomplete, and has an earlier state of these partitions";
const MISSING: &str = "The point is incomplete, and these partitions are restored empty";
const SEGMENTS: &str = "Some remote records cannot be read. The first error is";
const EXCLUDED: &str = "These topics were not backed up, and are restored empty";

/// A restore point, and its store.
pub(super) struct Backup {
    pub(super) url: StoreUrl,
    pub(super) store: Arc<dyn Store>,
    pub(super) point: Point,
    /// The defect that the operator has accepted.
    defect: Option<Defect>,
    /// The newer points in the store, oldest first.
    newer: Vec<PointId>,
    highest: Highest,
    /// The errors of the manifests whose numbers `highest` lacks.
    unreadable: Vec<ReadError>,
}

impl Backup {
    /// Reads and checks the point that matches a request.
    pub(super) async fn choose(
        stores: &Arc<ObjectStores>,
        request: &StartRestore,
    ) -> Result<Self, RestoreError> {
        let check = (request.topics.clone(), request.accepts_incomplete);
        let backup =
            Self::open(stores, &request.url, request.at, request.accepts_unencrypted, Some(check))
                .await?;
        let mut keys = Vec::new();
        for record in &backup.point.metadata {
            if let MetadataRecord::TopicState { name, id, partitions, .. } = record
                && is_selected(request.topics.as_ref(), name)
            {
                let indexes = (0..partitions.len() as i32).map(PartitionIndex);
                keys.extend(indexes.map(|partition| PartitionKey { topic: *id, partition }));
            }
        }
        check_numbers(&backup.point.state.positions, &backup.highest.partitions, &keys)?;
        Ok(backup)
    }

    /// Reads the point that matches. `check` has the topics for which it must be complete, and whether an
    /// incomplete one is accepted.
    async fn open(
        stores: &Arc<ObjectStores>,
        url: &str,
        wanted: Wanted,
        accepts_unencrypted: bool,
        check: Option<(Option<BTreeSet<String>>, bool)>,
    ) -> Result<Self, RestoreError> {
        let url = stores.resolve(&stores.restore_url(url)?).await?;
        let store = stores.open(&url);
        let all_stores = stores.clone();
        let read = async move {
            let required = Required::by(&store.keyring(), accepts_unencrypted);
            let mut catalog = list(&*store, required, all_stores.clone()).await?;
            let Choice { point, defect } = if let Some((topics, accepts_incomplete)) = check {
                catalog.choose(wanted, topics.as_ref(), accepts_incomplete).await?
            } else {
                let id = catalog.find(wanted)?;
                Choice { point: catalog.read(id).await?, defect: None }
            };
            let newer = catalog.points.iter().copied().filter(|id| *id > point.id).collect();
            let (mut highest, mut unreadable) = catalog.highest(&point).await?;
            unreadable
                .extend(raise_to_other_restores(&all_stores, &url, required, &mut highest).await);
            for error in &unreadable {
                tracing::warn!(%error, "cannot read the highest offsets and ids of another restore point");
            }
            Ok::<_, RestoreError>(Self {
                url,
                store: store.clone(),
                point,
                defect,
                newer,
                highest,
                unreadable,
            })
        };
        stores.threads.run(Box::pin(read)).await?
    }

    /// Reads the point of a running restore. The loader reports a pack that is missing by now.
    pub(super) async fn read(
        stores: &Arc<ObjectStores>,
        restore: &Restore,
    ) -> Result<Self, RestoreError> {
        let serial = Serial::parse(&restore.point).ok_or(ChoiceError::NoPoint)?;
        let mut backup =
            Self::open(stores, &restore.url, Wanted::Point(serial), !restore.is_encrypted, None)
                .await?;
        if restore.is_encrypted && backup.point.key.is_none() {
            return Err(ReadError::Unencrypted(backup.point.id.object()).into());
        }
        // Unless the operator was warned at the start, a failed request must not lower the skipped numbers.
        let is_noted = restore.notes.iter().any(|note| note.starts_with(UNREADABLE));
        match backup.unreadable.iter().position(|error| !error.is_damage()) {
            Some(failed) if !is_noted => Err(backup.unreadable.swap_remove(failed).into()),
            _ => Ok(backup),
        }
    }

    /// The data topics that a restore of these `topics` has, and the size of all logs that it loads.
    pub(super) fn content(&self, topics: Option<&BTreeSet<String>>) -> (Vec<String>, u64) {
        let mut names = Vec::new();
        let mut ids = BTreeSet::new();
        for record in &self.point.metadata {
            if let MetadataRecord::TopicState { name, id, .. } = record
                && is_selected(topics, name)
            {
                ids.insert(*id);
                names.extend((TopicKind::of(name) == TopicKind::Data).then(|| name.clone()));
            }
        }
        let pieces = self.point.packs.iter().flat_map(|pack| &pack.pieces);
        let loaded = pieces.filter(|piece| ids.contains(&piece.key.topic));
        (names, loaded.map(|piece| piece.bytes).fold(0, u64::saturating_add))
    }

    /// The metadata to import.
    pub(super) fn source(&self) -> Result<Source, ControlError> {
        self.highest.source(&self.point.metadata)
    }

    /// What to load into the log of a partition.
    pub(super) fn target(&self, key: PartitionKey, log: PartitionLog) -> Target {
        let position = self.point.state.positions.get(&key).copied();
        let (highest_offset, highest_epoch) =
            self.highest.partitions.get(&key).copied().unwrap_or_default();
        Target { key, log, position, highest_offset, highest_epoch }
    }

    /// The [notes](Restore::notes) on what a restore of these topics will lack.
    pub(super) fn notes(
        &self,
        topics: Option<&BTreeSet<String>>,
        has_authorizer: bool,
    ) -> Vec<String> {
        let state = &self.point.state;
        let mut older = Vec::new();
        let mut missing = Vec::new();
        let mut excluded = Vec::new();
        for record in &self.point.metadata {
            let MetadataRecord::TopicState { name, id, partitions, .. } = record else { continue };
            if !is_selected(topics, name) {
                continue;
            }
            for partition in (0..partitions.len() as i32).map(PartitionIndex) {
                let key = PartitionKey { topic: *id, partition };
                match (state.stale.binary_search(&key).is_ok(), state.positions.contains_key(&key))
                {
                    (true, true) => older.push(format!("{name}-{partition}")),
                    (true, false) => missing.push(format!("{name}-{partition}")),
                    (false, false) => excluded.push(name.clone()),
                    (false, true) => {}
                }
            }
        }
        let errors = |is_damage: bool| {
            let errors = self.unreadable.iter().filter(move |it| it.is_damage() == is_damage);
            // A key that is missing for one point is usually missing for many.
            let undecryptable = errors.clone().find(|it| it.is_undecryptable());
            errors.filter(|it| !it.is_undecryptable()).chain(undecryptable).map(ToString::to_string)
        };
        let newer = self.newer.last().map(|newest| {
            let count = self.newer.len();
            format!("The changes in newer points are not restored. The store has {count}, up to {newest}.")
        });
        let segment = self.defect.as_ref().and_then(Defect::error).map(ToString::to_string);
        let is_acl = |record: &MetadataRecord| match record {
            MetadataRecord::Acls { added, .. } => !added.is_empty(),
            _ => false,
        };
        let is_exposed = !has_authorizer && self.point.metadata.iter().any(is_acl);
        let notes = [
            newer,
            note(DAMAGED, errors(true)),
            note(UNREADABLE, errors(false)),
            note(OLDER, older),
            note(MISSING, missing),
            note(SEGMENTS, segment),
            note(EXCLUDED, excluded),
            Some(ACCESS.to_owned()),
            is_exposed.then(|| NO_LOGINS.to_owned()),
        ];
        notes.into_iter().flatten().collect()
    }
}

/// Lists a backup. Its sources must be under `store.restore.urls`, too.
async fn list(
    store: &dyn Store,
    required: Required,
    stores: Arc<ObjectStores>,
) -> Result<Catalog<'_>, ReadError> {
    let mut catalog = Catalog::list(store, required).await?;
    catalog.open_source = Box::new(move |url: &str| stores.open_source(url));
    Ok(catalog)
}

/// Includes the numbers of the related clusters in `store.url`. An earlier restore of `source` has continued
/// at the same offsets, so a database sink or a worker would take new records for repeated ones.
///
/// Returns the errors instead of failing, because the backup of another cluster must not prevent a restore.
async fn raise_to_other_restores(
    stores: &Arc<ObjectStores>,
    source: &StoreUrl,
    required: Required,
    highest: &mut Highest,
) -> Vec<ReadError> {
    let mut urls = match stores.neighbors().await {
        Ok(urls) => urls,
        Err(error) => return vec![error.into()],
    };
    urls.retain(|url| url != source);
    let mut errors = Vec::new();
    for url in urls {
        let store = stores.open(&url);
        let unreadable = match Catalog::list(&*store, required).await {
            Ok(mut catalog) => catalog.raise_if_related(highest).await,
            Err(error) => Err(error.into()),
        };
        errors.extend(unreadable.unwrap_or_else(|error| vec![error]));
    }
    errors
}

fn note(text: &str, items: impl IntoIterator<Item = String>) -> Option<String> {
    let shorten = |item: String| item.chars().take(ITEM_CHARS_MAX).collect::<String>();
    let items: BTreeSet<_> = items.into_iter().map(shorten).collect();
    (!items.is_empty()).then(|| sentence(text, &items))
}
