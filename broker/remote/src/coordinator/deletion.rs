//! Deletes the remote segments of expired records and of deleted topics.
//!
//! A segment has expired if its end offset and its epoch are at or below the [`Bound`] of its partition. Its
//! name has both, so unused uploads expire in the same way, and no listing is compared with an index. A pass
//! uses the bounds and the deleted topics of the previous one, which gives followers and readers time.
//!
//! **Invariant:** no segment of a restore point is deleted, however often passes run. A pass reads in this
//! order, so that a point cannot move past it:
//!
//! ```text
//! bounds ────────────────────> this coordinator's recent cuts ──> the listed points
//! no later cut needs an        their manifests may still          all others, once the writes of earlier
//! expired segment              be written or unlisted             coordinators have settled
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{MappedMutexGuard, MutexGuard};
use vltava_metadata::MetadataImage;
use vltava_metadata::records::MetadataRecord;
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId};
use vltava_storage::bugs::{Bug, planted};

use super::needed::{Generation, Needed};
use super::{BACKOFF_MS_MIN, Coordinator, DeletionStatus};
use crate::cluster::{BackupError, Bound};
use crate::expiry;
use crate::manifest::ReadError;
use crate::names::{DATA, Serial, parse_segment};
use crate::pack::PartitionKey;
use crate::store::StoreError;

/// The longest time between two checks of the owner. A copy of the cluster may notice the original only
/// after such a check, which must happen before the copy begins to delete.
const IDLE_CHECK_MS: i64 = 60_000;
/// The same during a pass.
const BUSY_CHECK_MS: i64 = 10_000;
/// The most objects that are deleted without a check of the owner, and the most topics in one record.
const BATCH_MAX: usize = 1_000;
/// The most pages in the listing of one partition.
const PAGES_MAX: usize = 100_000;
/// The most unknown prefixes in the status.
const UNKNOWN_MAX: usize = 100;

/// Waits for the first tiered topic, then checks the owner and runs passes. It never returns.
pub(super) async fn run(cx: &Coordinator<'_>) {
    cx.until(|| {
        let image = cx.cluster.image();
        image.uses_tiering() && !image.is_restoring()
    })
    .await;
    let mut deleter = Deleter {
        cx,
        owned_since_ms: None,
        has_written_token: false,
        checked_ms: None,
        next: Expired::default(),
        generations: BTreeMap::new(),
        empty_since_ms: BTreeMap::new(),
    };
    let mut passed_ms = None;
    loop {
        let interval_ms = cx.cluster.settings().deletion_interval_ms;
        let is_owner = deleter.check_owner(0).await.is_ok();
        if is_owner && cx.has_elapsed(passed_ms, interval_ms) {
            let error = deleter.pass().await.err();
            if let Some(error) = &error {
                tracing::warn!(%error, "cannot delete expired records from the store");
            }
            let mut status = deleter.status();
            status.failures = if error.is_some() { status.failures.saturating_add(1) } else { 0 };
            status.passes += 1;
            status.error = error;
            passed_ms = Some(cx.cluster.steady_ms());
        }
        // Uploads wait for the first check, because it writes the object `cluster`.
        let pause_ms = if is_owner { interval_ms.min(IDLE_CHECK_MS) } else { BACKOFF_MS_MIN };
        let paused_ms = Some(cx.cluster.steady_ms());
        cx.until(|| cx.has_elapsed(paused_ms, pause_ms)).await;
    }
}

/// The state between passes. All times are steady ones.
struct Deleter<'a> {
    cx: &'a Coordinator<'a>,
    /// The first check of the owner that has written a token, which stops earlier coordinators and copies of
    /// the cluster. While a full store rejects the token, it is the first check without a foreign one.
    owned_since_ms: Option<i64>,
    has_written_token: bool,
    /// The last successful check.
    checked_ms: Option<i64>,
    /// What the next pass may delete.
    next: Expired,
    generations: BTreeMap<Serial, Generation>,
    /// The purging topics that have had no segments in the last passes.
    empty_since_ms: BTreeMap<TopicId, i64>,
}

/// What the running cluster no longer needs.
#[derive(Default)]
struct Expired {
    bounds: BTreeMap<PartitionKey, Bound>,
    topics: BTreeSet<TopicId>,
}

/// The inputs and the results of one pass.
#[derive(Default)]
struct Pass {
    image: Arc<MetadataImage>,
    expired: Expired,
    cuts: Vec<Arc<Needed>>,
    /// The start of the wait after which this pass may delete.
    owned_since_ms: Option<i64>,
    /// The topics that have segments, or whose listing has failed.
    occupied: BTreeSet<TopicId>,
    unknown_prefixes: Vec<String>,
    stranded_bytes: BTreeMap<PartitionKey, u64>,
}

impl Deleter<'_> {
    async fn pass(&mut self) -> Result<(), BackupError> {
        let cx = self.cx;
        // The image is newer than the listing, so a new topic is not reported as unknown.
        let children = cx.store.children(DATA).await?;
        let mut pass = self.begin().await?;
        let mut result = Ok(());
        for child in children {
            let Ok(topic) = child.parse::<TopicId>() else {
                pass.unknown_prefixes.push(format!("{DATA}{child}/"));
                continue;
            };
            if let Err(error) = self.sweep_topic(&mut pass, topic).await {
                // One locked object must not affect other topics, but an outage ends the pass.
                self.check_owner(0).await?;
                pass.occupied.insert(topic);
                result = Err(error);
            }
        }
        self.forget_purged(&pass).await?;
        pass.unknown_prefixes.truncate(UNKNOWN_MAX);
        self.status().unknown_prefixes = pass.unknown_prefixes;
        self.status().stranded_bytes = pass.stranded_bytes;
        let tokens = cx.owner.lock().await.obsolete();
        expiry::delete(cx.store, tokens).await?;
        result
    }

    /// Determines what this pass and the next one may delete.
    async fn begin(&mut self) -> Result<Pass, BackupError> {
        let cx = self.cx;
        let image = cx.cluster.turn().await.map_err(BackupError::Metadata)?.image;
        let mut bounds = BTreeMap::new();
        for topic in image.topics().filter(|topic| topic.was_tiered) {
            for partition in (0..topic.partitions.len() as i32).map(PartitionIndex) {
                let key = PartitionKey { topic: topic.id, partition };
                bounds.extend(cx.cluster.bound(key).map(|bound| (key, bound)));
            }
        }
        if bounds != self.next.bounds {
            // The commit proves that these bounds are older than all cuts of a later coordinator.
            let record = MetadataRecord::Purged { ids: Vec::new() };
            cx.cluster.commit_record(record).await.map_err(BackupError::Metadata)?;
        }
        let topics = BTreeSet::clone(&image.purging);
        let mut expired = std::mem::replace(&mut self.next, Expired { bounds, topics });
        // A restore can bring back the id of a topic that the previous pass has purged.
        expired.topics.retain(|topic| image.purging.contains(topic));
        let is_first = cx.owner.lock().await.is_first;
        let owned_since_ms = self.owned_since_ms;
        if !is_first && !cx.has_elapsed(owned_since_ms, cx.cluster.settings().settle_ms) {
            return Ok(Pass { image, ..Pass::default() });
        }
        cx.wait_for_cut().await;
        let cuts = cx.recent_cuts().all();
        self.read_points().await?;
        Ok(Pass { image, expired, cuts, owned_since_ms, ..Pass::default() })
    }

    /// Reads the manifests that are new in the listing. A damaged one fails the pass, because it is unknown
    /// which segments an intact copy of it would need.
    async fn read_points(&mut self) -> Result<(), BackupError> {
        let points = self.cx.catalog().await?.points;
        // A directory that has lost its mount has no points either.
        self.check_owner(0).await?;
        let listed: BTreeSet<Serial> = points.iter().map(|id| id.generation).collect();
        self.generations.retain(|serial, _| listed.contains(serial));
        for id in points {
            self.check_owner(BUSY_CHECK_MS).await?;
            let generation = self.generations.entry(id.generation).or_default();
            if generation.points.contains(&id) {
                continue;
            }
            let manifest = match self.cx.read_manifest(id).await {
                // The point has expired since the listing.
                Err(ReadError::Store(StoreError::NotFound(_))) => continue,
                manifest => manifest?,
            };
            self.cx.wait_for_cut().await;
            for (key, position) in &manifest.state()?.positions {
                generation.needed.include(*key, position);
            }
            generation.points.insert(id);
        }
        Ok(())
    }

    async fn sweep_topic(&mut self, pass: &mut Pass, topic: TopicId) -> Result<(), BackupError> {
        let prefix = format!("{DATA}{topic}/");
        let count = match pass.image.topic_by_id(topic) {
            Some(known) if known.was_tiered => known.partitions.len() as i32,
            None if pass.image.purging.contains(&topic) => i32::MAX,
            _ => {
                pass.unknown_prefixes.push(prefix);
                return Ok(());
            }
        };
        for child in self.cx.store.children(&prefix).await? {
            let prefix = format!("{prefix}{child}/");
            if let Ok(index) = child.parse::<i32>()
                && (0..count).contains(&index)
            {
                let key = PartitionKey { topic, partition: PartitionIndex(index) };
                self.sweep_partition(pass, key, &prefix).await?;
            } else {
                pass.unknown_prefixes.push(prefix);
            }
        }
        Ok(())
    }

    /// Names are listed in the order of their end offsets, so the listing stops at the retained segments.
    async fn sweep_partition(
        &mut self,
        pass: &mut Pass,
        key: PartitionKey,
        prefix: &str,
    ) -> Result<(), BackupError> {
        let restart = pass.image.restart_epochs.get(&(key.topic, key.partition)).copied();
        let may_expire =
            self.bound(&pass.expired, key).is_some_and(|it| it.log_start > Offset::ZERO);
        // A topic that keeps all its records would otherwise cost a listing per partition in each pass.
        if !may_expire && restart.is_none() && !pass.image.purging.contains(&key.topic) {
            return Ok(());
        }
        let mut token = None;
        for _ in 0..PAGES_MAX {
            self.check_owner(BUSY_CHECK_MS).await?;
            let page = self.cx.store.list_page(prefix, token).await?;
            self.cx.wait_for_cut().await;
            let bound = self.bound(&pass.expired, key);
            let mut unused = Vec::new();
            let mut is_past_bound = false;
            for (name, bytes) in page.objects {
                let Some((_, end_offset, epoch)) = parse_segment(&name) else { continue };
                pass.occupied.insert(key.topic);
                if restart.is_some_and(|restart| epoch <= restart) {
                    let total = pass.stranded_bytes.entry(key).or_default();
                    *total = total.saturating_add(bytes);
                } else if let Some(bound) = bound.filter(|it| end_offset <= it.log_start) {
                    let has_expired = epoch <= bound.epoch || planted(Bug::BoundWithoutEpoch);
                    if has_expired && !self.is_in_point(pass, key, end_offset) {
                        unused.push(name);
                    }
                } else {
                    is_past_bound = true;
                }
            }
            for names in unused.chunks(BATCH_MAX) {
                self.check_owner(BUSY_CHECK_MS).await?;
                if self.owned_since_ms != pass.owned_since_ms {
                    // The deletions have made room for the first token, and a copy needs time to respond.
                    return Ok(());
                }
                expiry::delete(self.cx.store, names.to_vec()).await?;
            }
            token = page.next;
            if is_past_bound || token.is_none() {
                return Ok(());
            }
        }
        Err(StoreError::Failed(format!("the listing of {prefix} is too long")).into())
    }

    /// The bound up to which this pass may delete.
    fn bound(&self, expired: &Expired, key: PartitionKey) -> Option<Bound> {
        if expired.topics.contains(&key.topic) {
            return Some(Bound { log_start: Offset(i64::MAX), epoch: LeaderEpoch(i32::MAX) });
        }
        let (earlier, now) = (*expired.bounds.get(&key)?, self.cx.cluster.bound(key)?);
        // An unclean election can move the log start back.
        (earlier.log_start <= now.log_start || planted(Bug::BoundWithoutEpoch)).then_some(earlier)
    }

    fn is_in_point(&self, pass: &Pass, key: PartitionKey, end_offset: Offset) -> bool {
        let is_needed = self.generations.values().any(|it| it.needed.has(key, end_offset))
            || pass.cuts.iter().any(|needed| needed.has(key, end_offset));
        is_needed && !planted(Bug::DeletionIgnoresPoints)
    }

    /// Ends the purging of the topics that have been empty for long enough to rule out a late upload.
    async fn forget_purged(&mut self, pass: &Pass) -> Result<(), BackupError> {
        let cluster = self.cx.cluster;
        let now_ms = cluster.steady_ms();
        let settle_ms = cluster.settings().settle_ms;
        let earlier = std::mem::take(&mut self.empty_since_ms);
        let mut purged = Vec::new();
        for topic in pass.image.purging.difference(&pass.occupied) {
            let since_ms = earlier.get(topic).copied();
            if since_ms.is_some_and(|since_ms| now_ms - since_ms >= settle_ms) {
                purged.push(*topic);
            }
            self.empty_since_ms.insert(*topic, since_ms.unwrap_or(now_ms));
        }
        for ids in purged.chunks(BATCH_MAX) {
            // A directory that has lost its mount also looks empty.
            self.check_owner(0).await?;
            let record = MetadataRecord::Purged { ids: ids.to_vec() };
            cluster.commit_record(record).await.map_err(BackupError::Metadata)?;
        }
        Ok(())
    }

    /// Checks the owner of the store, unless the last successful check is younger than `age_ms`.
    async fn check_owner(&mut self, age_ms: i64) -> Result<(), BackupError> {
        if !self.cx.has_elapsed(self.checked_ms, age_ms) {
            return Ok(());
        }
        let result = self.cx.check_no_copy().await;
        self.checked_ms = result.is_ok().then(|| self.cx.cluster.steady_ms());
        if matches!(result, Ok(Ok(()))) && !self.has_written_token {
            self.owned_since_ms = None;
            self.has_written_token = true;
        }
        self.owned_since_ms = self.owned_since_ms.or(self.checked_ms);
        // A rejected token stops no deletion, but is reported: a copy of the cluster cannot see this one.
        let error = match &result {
            Ok(written) => written.clone().err().map(BackupError::from),
            Err(error) => Some(error.clone()),
        };
        let failures = self.status().owner_failures.saturating_add(1);
        self.status().owner_failures = if error.is_none() { 0 } else { failures };
        let before = std::mem::replace(&mut self.status().owner_error, error.clone());
        if let (None, Some(error)) = (before, error) {
            tracing::warn!(%error, "cannot use the store for tiered topics");
        }
        result.map(drop)
    }

    fn status(&self) -> MappedMutexGuard<'_, DeletionStatus> {
        MutexGuard::map(self.cx.handle.status.lock(), |status| &mut status.deletion)
    }
}
