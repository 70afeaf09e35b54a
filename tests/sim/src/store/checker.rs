//! The invariants of the store, checked at each request that changes it. Only the decoders are the product's.
//!
//! 1. Different content never gets the same name. With a key from the start, all content is encrypted.
//! 2. Except for its stale partitions, a point has the metadata and the logs as they were committed at one
//!    step of the history. Its packs exist before its manifest.
//! 3. No object is deleted that a listed point needs.
//! 4. No point is deleted unless newer, intact and complete ones cover the retention in number and in time.
//! 5. No point is deleted before its retention ends, whatever the settings and the clocks do, unless an
//!    operator has accepted a plan with it.
//!
//! A *late* manifest arrives when its generation may already have expired. No rule can protect its objects,
//! so it only must not be restored without them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use vltava_metadata::MetadataImage;
use vltava_metadata::records::MetadataRecord;
use vltava_protocol::ids::Timestamp;
use vltava_protocol::record::batch::split_batches;
use vltava_remote::encryption::Keyring;
use vltava_remote::manifest::{Manifest, Required, State};
use vltava_remote::names::{BACKUP, DATA, PointId};
use vltava_remote::pack::{Pack, PartitionKey, PieceKind, Position};
use vltava_storage::log::Durability;
use vltava_storage::snapshot::SnapshotManifest;

use self::retention::Requests;
use self::segments::{Segments, segments_of};
use super::metadata::{BACKUP_ENABLE, group_of, key_of};
use crate::checker::{Model, Violation, violated};
use crate::coordinators::Continuation;
use crate::coverage::Coverage;
use crate::network::Time;

mod retention;
mod segments;

/// The fewest complete points that expiry must leave.
const POINTS_MIN: usize = 3;

/// What was committed at one step of the history.
pub(super) struct Step {
    pub(super) at: Time,
    /// The wall clock of the coordinator whose cut was at this step.
    pub(super) time: Timestamp,
    /// How far that clock was ahead.
    pub(super) clock_error_ms: i64,
    /// The retention that no later request may lower for the points of this step.
    pub(super) retention: Time,
    pub(super) image: Arc<MetadataImage>,
    pub(super) groups: Vec<(Durability, Arc<Model>)>,
    pub(super) continuation: Continuation,
}

/// The true content of the logs in a point.
type Logs = BTreeMap<PartitionKey, (Position, Arc<Model>)>;

/// A point whose manifest was sent to the store.
pub(super) struct KnownPoint {
    pub(super) id: PointId,
    pub(super) step: Arc<Step>,
    pub(super) logs: Logs,
    pub(super) metadata: Vec<MetadataRecord>,
    /// The packs that it has added.
    pub(super) packs: Vec<Pack>,
    /// The names of all manifests and packs in its chain.
    pub(super) needs: Vec<String>,
    /// The names of the remote segments that it refers to.
    pub(super) segments: Vec<String>,
}

#[derive(Default)]
pub(super) struct Checker {
    pub(super) interval: Time,
    pub(super) retention: Time,
    pub(super) has_wrong_clocks: bool,
    pub(super) is_cloned: bool,
    pub(super) keyring: Keyring,
    pub(super) requires_key: bool,
    pub(super) requests: Requests,
    pub(super) steps: Vec<Arc<Step>>,
    /// The current content of the store.
    pub(super) objects: BTreeMap<String, Bytes>,
    /// The objects that a fault has removed.
    pub(super) removed: BTreeSet<String>,
    pub(super) corrupted: BTreeSet<String>,
    /// The number of requests to write or delete a manifest, or to delete a remote segment.
    pub(super) owner_requests: usize,
    pub(super) segments: Segments,
    pub(super) coverage: Coverage,
    /// The content of all objects that were ever sent. Manifests are still encrypted.
    sent: BTreeMap<String, Bytes>,
    points: BTreeMap<String, Arc<KnownPoint>>,
    late: BTreeSet<PointId>,
}

impl Checker {
    /// The points whose manifests are in the store.
    pub(super) fn listed(&self) -> impl Iterator<Item = &Arc<KnownPoint>> {
        self.points.iter().filter(|(name, _)| self.objects.contains_key(*name)).map(|(_, it)| it)
    }

    /// A point that the cluster has written, even if it has expired.
    pub(super) fn point(&self, id: PointId) -> Option<Arc<KnownPoint>> {
        self.points.get(&id.object()).cloned()
    }

    /// The content that the cluster has written under a name.
    pub(super) fn content_of(&self, name: &str) -> Option<Bytes> {
        self.sent.get(name).cloned()
    }

    /// The content of a pack or a remote segment, if it is encrypted with one of the keys.
    fn decrypted(&self, name: &str, data: &Bytes) -> Option<Bytes> {
        let mut ciphers = self.keyring.keys.ids().flat_map(|key| self.keyring.cipher(Some(key)));
        ciphers.find_map(|cipher| cipher.decrypt(name, data.clone()))
    }

    pub(super) fn has_intact(&self, name: &str) -> bool {
        self.objects.contains_key(name) && !self.corrupted.contains(name)
    }

    pub(super) fn is_intact(&self, point: &KnownPoint) -> bool {
        point.needs.iter().all(|name| self.has_intact(name))
    }

    fn is_late(&self, id: PointId) -> bool {
        let newer = self.points.values().filter(|it| it.id.generation > id.generation);
        newer.filter(|it| it.id.is_complete).count() >= POINTS_MIN
    }

    /// Handles the creation of an object, which may be long after its request.
    pub(super) fn on_created(&mut self, name: &str) {
        if let Some(id) = self.points.get(name).map(|it| it.id).filter(|id| self.is_late(*id)) {
            self.coverage.hit("manifest arrived late");
            self.late.insert(id);
        }
    }

    /// Invariants 1 and 2.
    pub(super) fn check_put(&mut self, name: &str, data: &Bytes) -> Result<(), Violation> {
        let decrypted = self.decrypted(name, data);
        let has_records = name.starts_with(DATA) || name.starts_with(BACKUP);
        if self.requires_key
            && has_records
            && decrypted.is_none()
            && PointId::of_object(name).is_none()
        {
            violated!("{name} is not encrypted");
        }
        let content = decrypted.unwrap_or_else(|| data.clone());
        if self
            .sent
            .insert(name.to_owned(), content.clone())
            .is_some_and(|earlier| earlier != content)
        {
            violated!("{name} is written with two contents");
        }
        let Some(id) = PointId::of_object(name) else { return Ok(()) };
        self.owner_requests += 1;
        if !self.points.contains_key(name) {
            let point =
                self.check_point(id, data).map_err(|it| Violation(format!("{name}: {it}")))?;
            self.points.insert(name.to_owned(), Arc::new(point));
        }
        Ok(())
    }

    fn check_point(&mut self, id: PointId, data: &Bytes) -> Result<KnownPoint, Violation> {
        let manifest = Manifest::decode(
            id,
            data.clone(),
            &self.keyring,
            Required(self.requires_key.then_some(0)),
        )?;
        let state = manifest.state()?;
        let packs = manifest.packs()?;
        let mut needs = Vec::new();
        let mut metadata = Vec::new();
        let mut before = Logs::new();
        if let Some(predecessor) = manifest.header.predecessor {
            let Some(known) = self.points.get(&predecessor.object()) else {
                violated!("its predecessor was never written");
            };
            (needs, metadata, before) =
                (known.needs.clone(), known.metadata.clone(), known.logs.clone());
            if predecessor.serial.token != id.serial.token {
                self.coverage.hit("chain continued with another token");
            }
        }
        let metadata = manifest.metadata()?.unwrap_or(metadata);
        needs.extend(packs.iter().map(|pack| pack.name.clone()));
        let missing = needs.iter().find(|it| !self.has_intact(it) && !self.removed.contains(*it));
        if let Some(missing) = missing.filter(|_| !self.is_late(id)) {
            violated!("it is written without {missing}");
        }
        needs.push(id.object());
        if id.is_complete != state.stale.is_empty() {
            violated!("its stale partitions are {:?}", state.stale);
        }
        // Two coordinators may have cut at the same time.
        let mut found = Err(Violation("no cut was at its time".to_owned()));
        for step in self.steps.iter().filter(|step| step.time == id.time) {
            found = found.or_else(|_| {
                logs_at(step, &state, &metadata, &before).map(|logs| (step.clone(), logs))
            });
        }
        let (step, logs) = found?;
        if step.image.store_keys.active.is_some() && manifest.header.key.is_none() {
            violated!("it is not encrypted, although the cluster had a key at its cut");
        }
        for (key, (position, model)) in &logs {
            let saved = before.get(key).map(|(saved, _)| *saved);
            let result = self.check_pieces(*key, &packs, saved, *position, model);
            result.map_err(|it| Violation(format!("group {}: {it}", group_of(key.topic))))?;
        }
        self.coverage.hit(if id.is_complete { "complete point" } else { "incomplete point" });
        if self.points.values().any(|it| it.id > id) {
            self.coverage.hit("point written after a newer one");
        }
        let segments = segments_of(&logs);
        Ok(KnownPoint { id, step, logs, metadata, packs, needs, segments })
    }

    /// Checks that the new pieces of a partition lead from its `saved` position to `position`.
    fn check_pieces(
        &mut self,
        key: PartitionKey,
        packs: &[Pack],
        saved: Option<Position>,
        position: Position,
        model: &Model,
    ) -> Result<(), Violation> {
        let is_lost = |saved: &Position| {
            let committed = model.end_of(saved.index);
            saved.index > position.index
                || committed.is_some_and(|it| it != (saved.epoch, saved.end_offset))
        };
        let mut last = saved.filter(|it| !is_lost(it)).map(|it| it.index);
        let first = packs.iter().flat_map(|pack| &pack.pieces).find(|piece| piece.key == key);
        if first.is_some_and(|piece| matches!(piece.kind, PieceKind::Entries { .. })) {
            self.coverage.hit("log continued without a base");
        }
        for pack in packs {
            for piece in pack.pieces.iter().filter(|piece| piece.key == key) {
                let content = self.sent.get(&pack.name).and_then(|data| piece.content(data, 0));
                let Some(content) = content else { violated!("{} lacks {piece:?}", pack.name) };
                match piece.kind {
                    PieceKind::Base => {
                        self.coverage.hit(match (saved, last) {
                            (None, _) => "first base",
                            (Some(_), None) => "new base after a loss",
                            (Some(_), Some(_)) => "new base without a loss",
                        });
                        last = Some(SnapshotManifest::decode(&content)?.index);
                    }
                    PieceKind::Segment { .. } | PieceKind::References => {}
                    PieceKind::Entries { first: mut index } => {
                        for batch in split_batches(&content) {
                            if last != Some(index.prev()) || !model.has(index, &batch?.1) {
                                violated!(
                                    "entry {index} does not continue what is saved: {saved:?}"
                                );
                            }
                            (last, index) = (Some(index), index.next());
                        }
                    }
                }
            }
        }
        if last != Some(position.index) {
            violated!("the pieces end at {last:?}, not at {position:?}");
        }
        Ok(())
    }

    /// Invariants 3 to 5.
    pub(super) fn check_delete(&mut self, name: &str, now: Time) -> Result<(), Violation> {
        self.check_segment_deletion(name)?;
        let deleted = self.points.get(name).map(|it| it.id);
        self.owner_requests += usize::from(deleted.is_some());
        let needing = self.listed().find(|point| {
            Some(point.id) != deleted
                && !self.late.contains(&point.id)
                && point.needs.iter().any(|it| it == name)
        });
        if let Some(point) = needing {
            violated!("{name} is deleted, although {} needs it", point.id.object());
        }
        let Some(deleted) = deleted.filter(|id| !self.late.contains(id)) else { return Ok(()) };
        if self.requests.accepted_before.is_some_and(|time| deleted.time < time) {
            self.coverage.hit("point expired early");
            return Ok(());
        }
        self.coverage.hit("point expired");
        self.check_age(deleted, now)?;
        let newer =
            self.listed().filter(|it| it.id > deleted && it.id.is_complete && self.is_intact(it));
        let ages: Vec<_> = newer.map(|point| now - point.step.at).collect();
        let retention = if self.requests.changed.is_some() { 0 } else { self.retention };
        let covers_time = self.has_wrong_clocks || ages.iter().any(|age| *age >= retention);
        if !covers_time || ages.len() < POINTS_MIN.max((retention / self.interval) as usize) {
            violated!(
                "{name} is deleted, and leaves the ages {ages:?} for a retention of {}",
                self.retention
            );
        }
        Ok(())
    }
}

/// The logs of a point, if it is what was committed at `step`. `before` are those of its predecessor.
fn logs_at(
    step: &Step,
    state: &State,
    metadata: &[MetadataRecord],
    before: &Logs,
) -> Result<Logs, Violation> {
    let mut records: Vec<_> = step.image.snapshot().collect();
    records.retain(|record| !matches!(record, MetadataRecord::StoreTokens { .. }));
    if records != metadata {
        violated!("it has the metadata {metadata:?} instead of {records:?}");
    }
    let mut logs = Logs::new();
    for topic in step.image.topics().filter(|topic| !topic.config.contains_key(BACKUP_ENABLE)) {
        let group = group_of(topic.id);
        let key = key_of(group);
        let model = &step.groups[group].1;
        if state.stale.contains(&key) {
            logs.extend(before.get(&key).map(|earlier| (key, earlier.clone())));
            continue;
        }
        let Some(position) = state.positions.get(&key) else { violated!("it lacks group {group}") };
        let index = model.last_index();
        let end = model.end_offset();
        // An entry that deletes all local records is gone before the model sees it.
        let is_uploaded = || model.uploads().any(|segment| segment.end_offset == end);
        let is_unseen = position.index > index && (position.log_start == end || is_uploaded());
        let is_last = position.index == index && position.log_start <= model.log_start();
        if position.end_offset != end || !(is_last || is_unseen) {
            violated!(
                "group {group} has {position:?}, but had committed index {index} and offset {end}"
            );
        }
        if model.end_of(position.index).is_some_and(|(epoch, _)| epoch != position.epoch) {
            violated!("group {group} has {position:?}, but that entry has another epoch");
        }
        logs.insert(key, (*position, model.clone()));
    }
    if logs.iter().map(|(key, (position, _))| (key, position)).ne(&state.positions) {
        violated!("a stale, excluded or deleted partition has a wrong position: {state:?}");
    }
    Ok(logs)
}
