//! Decides when to take restore points, to begin a generation, and to expire old ones. It also deletes the
//! remote segments of tiered topics, because points refer to them.
//!
//! A *lane* adds points to one generation. The bases of a new generation can take hours, so it has a second
//! lane, and the old generation gets points until the new one can replace it.
//!
//! **Invariant:** a check of the store's owner precedes each point, each manifest and each expiry pass. So no
//! node is frozen while the store is down. Nothing is kept on this node: a new coordinator continues from the
//! newest manifest that it finds, and a deposed one can only add valid points.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{join, select};
use futures_util::lock::Mutex as AsyncMutex;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use vltava_metadata::{ClusterVersion, MetadataImage};

use self::chain::{Chain, Unwritten, lacks_all_topics};
use self::needed::RecentCuts;
use crate::catalog::{Catalog, Defect, read_manifest, separate_damage};
use crate::cluster::{BackupError, Cluster};
use crate::encryption::Cipher;
use crate::key_choice;
use crate::manifest::{Manifest, ReadError, Required};
use crate::names::{PointId, Serial, Token, parse_segment};
use crate::owner::Owner;
use crate::store::{CLUSTER, Store, StoreError};

mod attempt;
mod chain;
mod deletion;
mod expiration;
mod handle;
mod needed;

pub use chain::is_saved;
pub use expiration::{ExpiryPlan, ExpiryRequest, Points};
pub use handle::{Command, DeletionStatus, Handle, LaneStatus, Outcome, Status, Ticket};

/// How often commands, settings and the time are checked.
const TICK: Duration = Duration::from_millis(200);
/// The pause after a failure doubles between these limits, but does not grow beyond the interval.
const BACKOFF_MS_MIN: i64 = 3_000;
const BACKOFF_MS_MAX: i64 = 600_000;
/// The time between two expiry passes or checks of a chain, unless the retention is short.
const PASS_MS_MAX: i64 = 3_600_000;

/// Coordinates the backups while this node leads group 0 in one epoch. It never returns, and may be dropped
/// at any time. It does not use the store until backups are enabled or requested, or a topic is tiered.
pub async fn run(cluster: &dyn Cluster, store: &dyn Store, handle: &Handle) {
    let coordinator = Coordinator {
        cluster,
        store,
        handle,
        owner: AsyncMutex::default(),
        token: Mutex::default(),
        cuts: AsyncMutex::default(),
        recent_cuts: Mutex::default(),
        in_use: Mutex::default(),
        checks_segments: AtomicBool::new(true),
        bad_segment: Mutex::default(),
        written: Mutex::default(),
    };
    loop {
        let work =
            Box::pin(join(coordinator.take_and_expire_points(), deletion::run(&coordinator)));
        select(work, pin!(coordinator.until(|| handle.is_waiting(Command::Adopt)))).await;
        *coordinator.status_of(Role::Current) = LaneStatus::default();
        *coordinator.status_of(Role::Next) = LaneStatus::default();
        let submitted = handle.submitted();
        let outcome = coordinator.adopt().await;
        handle.complete(Command::Adopt, submitted, &outcome);
    }
}

struct Coordinator<'a> {
    cluster: &'a dyn Cluster,
    store: &'a dyn Store,
    handle: &'a Handle,
    owner: AsyncMutex<Owner>,
    /// A copy of the owner's newest token, because a cut must not wait for the store.
    token: Mutex<Token>,
    /// The number of cuts. It is locked during one, so that the freezes of two lanes do not overlap.
    cuts: AsyncMutex<u64>,
    recent_cuts: Mutex<RecentCuts>,
    /// The generation of the last point, if one was written or attempted since the last expiry pass.
    in_use: Mutex<Option<Serial>>,
    /// Whether the remote segments of the next point are checked. It stays set until a point has them all.
    checks_segments: AtomicBool,
    /// The name of the remote segment that was last reported to its replicas, until a point has them all.
    bad_segment: Mutex<Option<String>>,
    /// The last point that this coordinator has written to each generation, and the steady time of that.
    written: Mutex<BTreeMap<Serial, (PointId, i64)>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Current,
    Next,
}

#[derive(Default)]
struct Lane {
    chain: Chain,
    /// It is written before the next cut. So its upload is not lost, and a full store causes no freezes.
    unwritten: Option<Unwritten>,
    /// Whether the last attempt has written a point with all partitions that had a leader.
    is_uploaded: bool,
    /// The steady time at which the last attempt began or, if it failed, ended.
    attempted_ms: Option<i64>,
    /// Set if the last attempt has failed.
    backoff_ms: Option<i64>,
    /// The steady time of the last check of the chain.
    checked_ms: Option<i64>,
    /// The number of the last command before the last attempt.
    submitted: u64,
}

impl Coordinator<'_> {
    /// An early expiry may delete the generations of the lanes, so they stop for it, and then resume.
    async fn take_and_expire_points(&self) {
        loop {
            let work = Box::pin(join(self.take_points(), expiration::run(self)));
            select(work, pin!(expiration::serve_plans(self))).await;
            *self.status_of(Role::Current) = LaneStatus::default();
            *self.status_of(Role::Next) = LaneStatus::default();
            expiration::execute_plan(self).await;
        }
    }

    async fn take_points(&self) {
        let (mut current, mut next) = self.resume().await;
        loop {
            self.until(|| self.is_wanted(&current)).await;
            if current.chain.newest.is_none()
                || next.chain.newest.is_some()
                || current.chain.key != self.cluster.image().store_keys.active
                || self.handle.is_waiting(Command::Full)
                || current.chain.is_exhausted(self.cluster.settings(), self.cluster.now())
            {
                self.renew(&mut current, &mut next).await;
                current = std::mem::take(&mut next);
                let status = std::mem::take(&mut *self.status_of(Role::Next));
                *self.status_of(Role::Current) = status;
            } else {
                self.step(&mut current, Role::Current, true).await;
            }
        }
    }

    /// Waits until a point is wanted and the store can be read. Returns the current and the next lane.
    async fn resume(&self) -> (Lane, Lane) {
        let mut waiting = Lane::default();
        loop {
            self.until(|| self.is_wanted(&waiting)).await;
            let submitted = self.handle.submitted();
            let lanes = self.read_lanes().await;
            self.record(&mut waiting, Role::Current, lanes.as_ref().err());
            let outcome = match lanes {
                Ok(lanes) => return lanes,
                Err(error) => Err(error),
            };
            self.handle.complete(Command::Point, submitted, &outcome);
            self.handle.complete(Command::Full, submitted, &outcome);
        }
    }

    /// The current generation is the newest one with a complete point. A newer one is still being uploaded.
    async fn read_lanes(&self) -> Result<(Lane, Lane), BackupError> {
        let _ = self.check_no_copy().await?;
        let mut points = self.catalog().await?.points;
        let owner = self.owner.lock().await;
        points.retain(|id| owner.owns(id.serial.token));
        drop(owner);
        points.sort_unstable_by_key(|id| (id.generation, id.serial));
        let generation = points.iter().rfind(|id| id.is_complete).map(|id| id.generation);
        let current = points.iter().copied().rfind(|id| Some(id.generation) == generation);
        let next = points.last().copied().filter(|id| Some(*id) != current);
        Ok((self.read_lane(current).await?, self.read_lane(next).await?))
    }

    async fn read_lane(&self, newest: Option<PointId>) -> Result<Lane, ReadError> {
        let mut lane = Lane::default();
        if let Some(id) = newest {
            let chain = self.read_manifest(id).await.and_then(|manifest| {
                Ok(Chain {
                    newest,
                    key: manifest.header.key,
                    state: manifest.state()?,
                    metadata: Vec::new(),
                })
            });
            match chain {
                Ok(chain) => lane.chain = chain,
                Err(damage) if damage.is_damage() => self.report_damage(&damage),
                // This node has the cluster's key, so it would not continue that generation for long.
                Err(error) if error.is_undecryptable() => {
                    tracing::warn!(%error, "cannot continue the newest backup; starting a full backup");
                }
                Err(error) => return Err(error),
            }
        }
        Ok(lane)
    }

    /// Runs both lanes until `next` lacks only partitions that `current` cannot save either.
    async fn renew(&self, current: &mut Lane, next: &mut Lane) {
        let (is_alone, is_done) = (AtomicBool::new(false), AtomicBool::new(false));
        let old = async {
            while current.chain.newest.is_some() && !is_done.load(Ordering::Relaxed) {
                if self.is_scheduled(current) || self.handle.is_waiting(Command::Point) {
                    self.step(current, Role::Current, true).await;
                }
                self.cluster.sleep(TICK).await;
            }
            is_alone.store(true, Ordering::Relaxed);
        };
        let new = async {
            while !is_done.load(Ordering::Relaxed) {
                self.cluster.sleep(TICK).await;
                if self.handle.is_waiting(Command::Full) {
                    *next = Lane::default();
                }
                let serves = is_alone.load(Ordering::Relaxed);
                // Without a schedule, each command gives this lane one attempt.
                let is_requested = next.submitted < self.handle.submitted()
                    || (serves && self.handle.is_waiting(Command::Point));
                if is_requested || self.is_scheduled(next) {
                    self.step(next, Role::Next, serves).await;
                    let status = self.status_of(Role::Current);
                    let stale = &next.chain.state.stale;
                    let is_as_good = stale.iter().all(|it| status.stale.binary_search(it).is_ok());
                    is_done.store(next.is_uploaded && (serves || is_as_good), Ordering::Relaxed);
                }
            }
        };
        join(Box::pin(old), Box::pin(new)).await;
    }

    /// Tries to add a point. If the lane `serves` the commands for a point, they get the result.
    async fn step(&self, lane: &mut Lane, role: Role, serves: bool) {
        let is_full = lane.chain.newest.is_none() && lane.unwritten.is_none();
        lane.submitted = self.handle.submitted();
        lane.attempted_ms = Some(self.cluster.steady_ms());
        lane.is_uploaded = false;
        let outcome = Box::pin(self.add_point(lane, role)).await;
        self.record(lane, role, outcome.as_ref().err());
        if outcome == Ok(None) {
            // The commands wait for the new generation.
            *lane = Lane::default();
            return;
        }
        if serves {
            self.handle.complete(Command::Point, lane.submitted, &outcome);
        }
        if is_full {
            self.handle.complete(Command::Full, lane.submitted, &outcome);
        }
    }

    /// Returns a new complete point, or `None` if the chain is damaged, or must end because it has no key.
    async fn add_point(&self, lane: &mut Lane, role: Role) -> Outcome {
        let token_written = self.check_no_copy().await?;
        let begun = lane.unwritten.as_ref().map_or(&lane.chain, |point| &point.chain);
        if begun.is_outdated(&self.cluster.image()) {
            return Ok(None);
        }
        if let Some(newest) = lane.chain.newest {
            // A full store accepts no point, but expired generations must still make room there.
            *self.in_use.lock() = Some(newest.generation);
        } else {
            self.rewrite_marker().await;
        }
        token_written?;
        self.flush(lane).await?;
        // An operator may destroy the cluster after a requested point, so its chain is always checked.
        if self.is_pass_due(lane.checked_ms) || self.handle.is_waiting(Command::Point) {
            if let Some(damage) = self.check_points(lane.chain.newest).await? {
                self.report_damage(&damage);
                return Ok(None);
            }
            lane.checked_ms = Some(self.cluster.steady_ms());
            self.checks_segments.store(true, Ordering::Relaxed);
        }
        let taken = attempt::take(self, &lane.chain, role).await?;
        let id = taken.point.id;
        lane.unwritten = Some(taken.point);
        let bad_segment = self.flush(lane).await?;
        lane.is_uploaded = taken.is_uploaded;
        match taken.problem.or(bad_segment) {
            Some(reason) => Err(BackupError::Incomplete { point: id.serial, reason }),
            None => Ok(Some(id)),
        }
    }

    /// Writes the object `cluster` again. A replication of the bucket that was set up later would never copy
    /// it, and a rule that archives old objects would affect it first.
    async fn rewrite_marker(&self) {
        let id = self.cluster.image().cluster_id.clone();
        if let Err(error) = self.store.put(CLUSTER, id.into()).await {
            tracing::warn!(%error, "cannot write the object `cluster` again");
        }
    }

    /// Writes the unwritten point of a lane, if there is one, and returns the result of [`Self::write`].
    async fn flush(&self, lane: &mut Lane) -> Result<Option<String>, BackupError> {
        let Some(point) = &mut lane.unwritten else { return Ok(None) };
        let problem = self.write(point).await?;
        lane.chain = std::mem::take(&mut point.chain);
        lane.unwritten = None;
        Ok(problem)
    }

    /// Writes a manifest. Returns why its remote segments make the point incomplete.
    async fn write(&self, point: &Unwritten) -> Result<Option<String>, BackupError> {
        let id = point.id;
        self.check_owner().await?;
        self.written.lock().insert(id.generation, (id, self.cluster.steady_ms()));
        self.store.put(&id.object(), point.manifest.clone()).await?;
        tracing::debug!(point = %id.serial, is_complete = id.is_complete, "wrote a restore point");
        *self.in_use.lock() = Some(id.generation);
        if !id.is_complete {
            return Ok(None);
        }
        let is_tiered = point.chain.state.positions.values().any(|it| it.last_segment.is_some());
        let is_requested =
            [Command::Point, Command::Full].iter().any(|it| self.handle.is_waiting(*it));
        if is_tiered && (is_requested || self.checks_segments.load(Ordering::Relaxed)) {
            if let Some(problem) = self.check_segments(id).await {
                return Ok(Some(problem));
            }
            self.checks_segments.store(false, Ordering::Relaxed);
            *self.bad_segment.lock() = None;
        }
        let mut status = self.handle.status.lock();
        status.newest_complete = status.newest_complete.max(Some(id));
        Ok(None)
    }

    /// Returns why a new point is not complete, and the remedy. A new generation would need the same objects.
    async fn check_segments(&self, id: PointId) -> Option<String> {
        let defect = async { self.catalog().await?.defect(id, None).await };
        match defect.await {
            Ok(None) => None,
            Ok(Some(Defect::Segment(error))) => {
                self.report_segment(&error);
                Some(format!(
                    "{error}; unless a replica uploads it again, put it back from a copy of the store, or \
                     see which records it had with `vltava store accept-loss`"
                ))
            }
            Ok(Some(Defect::Unchecked(error))) | Err(error) => {
                Some(format!("its remote segments cannot be checked: {error}"))
            }
            Ok(Some(defect)) => Some(format!("it is {defect}; run `vltava backup now --full`")),
        }
    }

    /// Reports a bad segment only once, because each report restarts the checks of all its replicas.
    fn report_segment(&self, error: &ReadError) {
        if let ReadError::Store(StoreError::NotFound(name)) | ReadError::Damaged { name, .. } =
            error
            && let Some((key, end_offset, _)) = parse_segment(name)
            && self.bad_segment.lock().replace(name.clone()).as_ref() != Some(name)
        {
            self.cluster.report_bad_object(key, end_offset);
        }
    }

    /// Lists the backups, with access to the remote segments that are still in a source.
    async fn catalog(&self) -> Result<Catalog<'_>, StoreError> {
        let mut catalog = Catalog::list(self.store, self.required()).await?;
        catalog.open_source = Box::new(|url: &str| self.cluster.open_source(url));
        Ok(catalog)
    }

    /// Finds the newest usable point for the status, and returns the damage in the chain of `newest`.
    async fn check_points(&self, newest: Option<PointId>) -> Result<Option<ReadError>, ReadError> {
        let Status { is_known, newest_complete: known, .. } = self.handle.status();
        let mut catalog = self.catalog().await?;
        let mut usable = catalog.points.clone();
        usable.extend(known);
        // A missing segment can be in thousands of points, which are not checked again.
        usable.retain(|id| id.is_complete && (!is_known || Some(*id) <= known));
        usable.sort_unstable();
        while let Some(id) = usable.last().copied()
            && catalog.defect(id, None).await?.is_some()
        {
            usable.pop();
        }
        if known.is_none()
            && let Some(id) = usable.last().copied()
        {
            let state = separate_damage(catalog.state(id).await)?;
            // The age of such a point would suggest that the data is safe.
            if state.is_ok_and(|state| lacks_all_topics(&state, &self.cluster.image())) {
                usable.clear();
            }
        }
        let damage = if let Some(id) = newest { catalog.damage(id).await? } else { None };
        let mut status = self.handle.status.lock();
        status.is_known = true;
        // The other lane may have written a point in the meantime.
        if status.newest_complete == known {
            status.newest_complete = usable.pop();
        }
        Ok(damage)
    }

    async fn adopt(&self) -> Outcome {
        self.check_allowed()?;
        self.owner.lock().await.adopt(self.cluster, self.store).await?;
        tracing::info!("adopted the store");
        *self.handle.status.lock() = Status::default();
        self.check_no_copy().await.map(|_| None)
    }

    /// The check before a write.
    async fn check_owner(&self) -> Result<(), BackupError> {
        Ok(self.check_no_copy().await??)
    }

    /// The check before a deletion. The inner result says whether the store has accepted the token.
    async fn check_no_copy(&self) -> Result<Result<(), StoreError>, BackupError> {
        self.check_allowed()?;
        let mut owner = self.owner.lock().await;
        let token = owner.check(self.cluster, self.store).await;
        self.handle.status.lock().has_foreign_owner = owner.foreign.is_some();
        Ok(token?.map(|token| *self.token.lock() = token))
    }

    fn check_allowed(&self) -> Result<(), BackupError> {
        let image = self.cluster.image();
        if image.version < ClusterVersion::V6 {
            return Err(BackupError::NotFinalized);
        }
        if image.is_restoring() {
            return Err(BackupError::Restoring);
        }
        key_choice::cipher(&image, &self.store.keyring())?;
        Ok(())
    }

    fn required(&self) -> Required {
        Required(self.cluster.image().store_keys.required_from())
    }

    async fn read_manifest(&self, id: PointId) -> Result<Manifest, ReadError> {
        read_manifest(self.store, id, None, self.required()).await
    }

    /// The cipher for the next point of a chain, whose cut has the metadata `image`.
    fn cipher(&self, chain: &Chain, image: &MetadataImage) -> Result<Cipher, BackupError> {
        if chain.is_outdated(image) {
            return Err(BackupError::NoCut("the cluster has just got a key".to_owned()));
        }
        let keyring = self.store.keyring();
        match chain.newest {
            Some(_) => Ok(keyring.cipher(chain.key).map_err(StoreError::from)?),
            None => Ok(key_choice::cipher(image, &keyring)?),
        }
    }

    /// Publishes the result of an attempt, and delays the next one after a failure.
    fn record(&self, lane: &mut Lane, role: Role, error: Option<&BackupError>) {
        let previous_ms = lane.backoff_ms.take().unwrap_or(0);
        if let Some(error) = error {
            tracing::warn!(%error, "a backup has failed");
            lane.backoff_ms = Some((2 * previous_ms).clamp(BACKOFF_MS_MIN, BACKOFF_MS_MAX));
            lane.attempted_ms = Some(self.cluster.steady_ms());
        }
        let stale = lane.chain.state.stale.clone();
        let mut status = self.status_of(role);
        let failures = if error.is_some() { status.failures.saturating_add(1) } else { 0 };
        *status = LaneStatus { error: error.cloned(), failures, stale, upload: None };
    }

    fn report_damage(&self, damage: &ReadError) {
        tracing::error!(%damage, "the newest backup is damaged; starting a full backup");
        self.handle.status.lock().damage = Some((self.cluster.now(), damage.to_string()));
    }

    fn status_of(&self, role: Role) -> MappedMutexGuard<'_, LaneStatus> {
        MutexGuard::map(self.handle.status.lock(), |status| match role {
            Role::Current => &mut status.current,
            Role::Next => &mut status.next,
        })
    }

    /// Waits for the end of a running cut. Long computations begin with this, or they would delay its `Thaw`.
    async fn wait_for_cut(&self) {
        drop(self.cuts.lock().await);
    }

    fn recent_cuts(&self) -> MutexGuard<'_, RecentCuts> {
        let mut cuts = self.recent_cuts.lock();
        cuts.prune(self.cluster.steady_ms(), self.cluster.settings().settle_ms);
        cuts
    }

    fn is_wanted(&self, lane: &Lane) -> bool {
        self.is_scheduled(lane)
            || self.handle.is_waiting(Command::Point)
            || self.handle.is_waiting(Command::Full)
    }

    fn is_scheduled(&self, lane: &Lane) -> bool {
        let interval_ms = self.cluster.settings().interval_ms;
        let backoff_ms = lane.backoff_ms.map(|it| it.min(interval_ms).max(BACKOFF_MS_MIN));
        interval_ms > 0
            && self.has_elapsed(lane.attempted_ms, backoff_ms.unwrap_or(interval_ms))
            && !self.cluster.image().is_restoring()
    }

    fn is_pass_due(&self, last_ms: Option<i64>) -> bool {
        self.has_elapsed(last_ms, PASS_MS_MAX.min(self.cluster.settings().retention_ms / 4))
    }

    fn has_elapsed(&self, since_ms: Option<i64>, duration_ms: i64) -> bool {
        since_ms.is_none_or(|since_ms| self.cluster.steady_ms() - since_ms >= duration_ms)
    }

    /// Waits for at least one tick, so that no loop can spin.
    async fn until(&self, condition: impl Fn() -> bool) {
        loop {
            self.cluster.sleep(TICK).await;
            if condition() {
                return;
            }
        }
    }
}
