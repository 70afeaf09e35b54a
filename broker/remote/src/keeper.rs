//! Keeps the local records of a replica until their objects are confirmed, and replaces bad objects.
//!
//! ```text
//! local retention is due ──> HEAD, or GET of a suspect ── intact ──> the records may be deleted
//! a bad object is reported ──> the same for all objects      └─ bad ──> build from the log ──> PUT ──> GET
//! ```
//!
//! **Invariant:** local retention deletes a record only if this process has confirmed its object after the
//! last report, or if the loss of that object was accepted. So nothing here must survive a restart. Only a
//! corrupt object with the right size needs more, and the [`Suspects`] in the metadata remember it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use parking_lot::Mutex;
use vltava_metadata::image::Suspects;
use vltava_protocol::ids::Offset;
use vltava_storage::bugs::{Bug, planted};
use vltava_storage::read_view::ReadView;
use vltava_storage::remote_index::RemoteSegment;

use crate::download::{self, DownloadError, fetch};
use crate::lineage::{Lineage, marked};
use crate::upkeep::{RepairError, rebuild, separate_damage};
use crate::upload::{Leader, put};

/// An object may span many tiny local segments. It is checked for them at most this often.
const CHECK_INTERVAL_MS: i64 = 10_000;
/// The pause after a failure is a quarter of the time since the first one, within these bounds.
const RETRY_MS_MIN: i64 = 1_000;
const RETRY_MS_MAX: i64 = 60_000;

/// A local replica and its node. It need not lead.
#[async_trait]
pub trait Holder: Leader {
    /// The stores from which objects are read.
    fn stores(&self) -> Lineage;

    /// Waits for the newest metadata, and fails unless that has the topic.
    async fn confirm_topic(&self) -> Result<(), String>;
}

/// A missing or corrupt object, of which a replica has records.
#[derive(Clone, Debug)]
pub struct BadObject {
    pub error: DownloadError,
    pub repair: RepairError,
    /// The steady time of the last attempt.
    tried_ms: i64,
}

/// The checks of one replica. Calls of [`Self::step`] must not overlap.
#[derive(Debug)]
pub struct Keeper {
    /// Whether the node has read an intact object since its start. Until then, each check reads its object,
    /// because a HEAD succeeds without the permission to decrypt.
    has_read: Arc<AtomicBool>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The end of the records that local retention wants to delete, and of those that it may delete.
    due: Offset,
    confirmed: Offset,
    /// The last object that was confirmed for a deletion, and when.
    recent: Option<(RemoteSegment, i64)>,
    /// The last report in the metadata, and all offsets that were reported.
    observed: Option<Suspects>,
    suspects: Option<Suspects>,
    /// The number of reports. A check that began before the last one does not count.
    reports: u64,
    /// The next offset of a running *survey*, which checks all objects that have local records.
    survey: Option<Offset>,
    /// A corrupt object was found, so all checks read their objects until the survey ends.
    reads_all: bool,
    /// Whether this replica has read an object only to show that reads work.
    has_sampled: bool,
    bad: BTreeMap<RemoteSegment, BadObject>,
    /// The store gives no usable response. That pauses all checks.
    outage: Option<(Failures, DownloadError)>,
    /// Repairs fail. That pauses all checks except those for a deletion.
    repairs: Option<Failures>,
}

/// Why an object is checked, in the order of priority.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Purpose {
    Deletion,
    Survey,
    Retry,
    Sample,
}

/// The steady times of the first failure in a series, and of the next attempt.
#[derive(Clone, Copy, Debug)]
struct Failures {
    since_ms: i64,
    retry_ms: i64,
}

/// The result of a check that the store has responded to.
enum Checked {
    Intact,
    Replaced(DownloadError),
    Bad(DownloadError, RepairError),
}

impl Keeper {
    /// All keepers of a node share `has_read`, which begins as false.
    pub fn new(has_read: Arc<AtomicBool>) -> Self {
        Self { has_read, state: Mutex::default() }
    }

    /// Handles bad objects that this node has found.
    pub fn report(&self, suspects: Suspects, log_start: Offset) {
        if planted(Bug::SuspectsIgnored) {
            return;
        }
        let mut state = self.state.lock();
        state.suspects = Some(suspects.including(state.suspects, log_start));
        state.confirmed = state.confirmed.min(suspects.base_offset);
        state.recent = None;
        state.survey = Some(Offset::ZERO);
        state.reports += 1;
        // An operator who asks for a plan may have put an object back.
        state.repairs = state.repairs.map(|it| Failures { retry_ms: it.since_ms, ..it });
    }

    /// Handles what the metadata has for the partition, unless that is unchanged.
    pub fn observe(&self, suspects: Suspects, log_start: Offset) {
        let earlier = self.state.lock().observed.replace(suspects);
        if earlier != Some(suspects) {
            self.report(suspects, log_start);
        }
    }

    /// Local retention must keep the records from this offset on.
    pub fn kept_from(&self) -> Offset {
        self.state.lock().confirmed
    }

    /// Notes that local retention is `due` for the records before an offset. Returns whether [`Self::step`]
    /// should run now.
    pub fn poll(&self, view: &ReadView, due: Offset, steady_ms: i64) -> bool {
        let mut state = self.state.lock();
        state.due = due;
        state.confirmed = state.confirmed.min(due);
        state
            .bad
            .retain(|segment, _| local_objects(view, segment.base_offset).next() == Some(*segment));
        if state.bad.is_empty() {
            state.repairs = None;
        }
        state.next(view, self.has_read.load(Ordering::Relaxed), steady_ms).is_some()
    }

    /// Whether local retention is due for records that a bad object or an outage keeps on the disk.
    pub fn is_holding(&self) -> bool {
        let state = self.state.lock();
        let is_bad = state.bad.keys().next().is_some_and(|it| it.base_offset < state.due);
        state.confirmed < state.due && (is_bad || state.outage.is_some())
    }

    /// Whether an object with local records is bad, or is not checked yet after a report.
    pub fn suspects_objects(&self) -> bool {
        let state = self.state.lock();
        !state.bad.is_empty() || state.survey.is_some()
    }

    /// The oldest bad object that this replica has failed to replace.
    pub fn first_bad(&self) -> Option<(RemoteSegment, BadObject)> {
        self.state.lock().bad.first_key_value().map(|(segment, bad)| (*segment, bad.clone()))
    }

    /// The steady time since which the checks get no usable response, and the last error.
    pub fn outage(&self) -> Option<(i64, DownloadError)> {
        let state = self.state.lock();
        state.outage.as_ref().map(|(failures, error)| (failures.since_ms, error.clone()))
    }

    /// Checks the next object, and replaces it if it is bad. Returns false if none is due. Cancel-safe.
    pub async fn step(&self, holder: &dyn Holder) -> bool {
        let has_read = self.has_read.load(Ordering::Relaxed);
        let (segment, purpose, is_read, reports) = {
            let mut state = self.state.lock();
            let next = state.next(&holder.view(), has_read, holder.steady_ms());
            let Some((segment, purpose)) = next else { return false };
            (
                segment,
                purpose,
                !has_read || state.reads_all || state.is_suspect(segment),
                state.reports,
            )
        };
        let checked = self.check(holder, segment, is_read).await;
        let now_ms = holder.steady_ms();
        let mut state = self.state.lock();
        match checked {
            Ok(checked) => {
                state.outage = None;
                if state.reports == reports {
                    state.on_checked(segment, purpose, checked, now_ms);
                }
            }
            Err(error) => {
                let earlier = state.outage.take().map(|(failures, _)| failures);
                state.outage = Some((Failures::after(earlier, now_ms), error));
            }
        }
        true
    }

    async fn check(
        &self,
        holder: &dyn Holder,
        segment: RemoteSegment,
        is_read: bool,
    ) -> Result<Checked, DownloadError> {
        let key = holder.key();
        let stores = holder.stores();
        let found = if is_read {
            let _turn = holder.reserve(segment.bytes.into()).await;
            fetch(&stores, key, &segment).await.map(drop)
        } else {
            download::check(&stores, key, &segment).await
        };
        let Err(error) = separate_damage(found)? else {
            // The source of a restore says nothing about the own store, and old metadata may lack suspects.
            let is_first = is_read && !self.has_read.load(Ordering::Relaxed);
            if is_first && stores.0.len() == 1 && holder.confirm_topic().await.is_ok() {
                self.has_read.store(true, Ordering::Relaxed);
            }
            return Ok(Checked::Intact);
        };
        Ok(match replace(holder, segment).await {
            Ok(()) => {
                tracing::warn!(%error, "uploaded the records of a remote segment again");
                Checked::Replaced(error)
            }
            Err(repair) => Checked::Bad(error, repair),
        })
    }
}

impl State {
    /// The object that is to be checked now.
    fn next(
        &mut self,
        view: &ReadView,
        has_read: bool,
        now_ms: i64,
    ) -> Option<(RemoteSegment, Purpose)> {
        let deletion = self.next_for_deletion(view, now_ms).map(|it| (it, Purpose::Deletion));
        let surveyed = self.survey.and_then(|from| {
            local_objects(view, from).find(|segment| !self.bad.contains_key(segment))
        });
        self.survey = self.survey.filter(|_| surveyed.is_some());
        self.reads_all &= self.survey.is_some();
        let other = surveyed.map(|it| (it, Purpose::Survey)).or_else(|| {
            let oldest = self.bad.iter().min_by_key(|(_, bad)| bad.tried_ms);
            oldest.map(|(segment, _)| (*segment, Purpose::Retry))
        });
        let other = other.or_else(|| {
            let sample = local_objects(view, Offset::ZERO).next();
            sample.filter(|_| !has_read && !self.has_sampled).map(|it| (it, Purpose::Sample))
        });
        if deletion.is_none() && other.is_none() {
            self.outage = None;
        }
        let is_over = |failures: Option<Failures>| failures.is_none_or(|it| now_ms >= it.retry_ms);
        let next = deletion.or(other.filter(|_| is_over(self.repairs)));
        next.filter(|_| is_over(self.outage.as_ref().map(|(failures, _)| *failures)))
    }

    /// Confirms the due records that need no request, and returns the object of the next ones, unless it is
    /// known to be bad.
    fn next_for_deletion(&mut self, view: &ReadView, now_ms: i64) -> Option<RemoteSegment> {
        if self.confirmed.max(view.local_start()) >= self.due {
            return None;
        }
        let recent = self.recent.filter(|(_, at)| now_ms - at < CHECK_INTERVAL_MS).map(|it| it.0);
        let next = local_objects(view, self.confirmed).find(|it| Some(*it) != recent);
        let next = next.filter(|segment| segment.base_offset < self.due);
        self.confirmed = next.map_or(self.due, |it| self.confirmed.max(it.base_offset));
        next.filter(|segment| !self.bad.contains_key(segment))
    }

    fn is_suspect(&self, segment: RemoteSegment) -> bool {
        let overlaps = |it: Suspects| {
            it.base_offset < segment.end_offset && segment.base_offset < it.end_offset
        };
        self.suspects.is_some_and(overlaps) || self.bad.contains_key(&segment)
    }

    fn on_checked(
        &mut self,
        segment: RemoteSegment,
        purpose: Purpose,
        checked: Checked,
        now_ms: i64,
    ) {
        self.has_sampled |= purpose == Purpose::Sample;
        let is_intact = matches!(checked, Checked::Intact);
        if let Checked::Replaced(error) | Checked::Bad(error, _) = &checked {
            self.reads_all |= matches!(error, DownloadError::Corrupt(..));
        }
        if let Checked::Bad(error, repair) = checked {
            if !self.bad.contains_key(&segment) {
                tracing::error!(%error, %repair, "a replica cannot upload its records again, and keeps them");
            }
            self.bad.insert(segment, BadObject { error, repair, tried_ms: now_ms });
            self.confirmed = self.confirmed.min(segment.base_offset);
            self.recent = None;
            self.repairs = Some(Failures::after(self.repairs, now_ms));
        } else {
            self.bad.remove(&segment);
            if purpose == Purpose::Deletion {
                self.confirmed = self.due.min(segment.end_offset);
                self.recent = Some((segment, now_ms));
            }
        }
        if purpose == Purpose::Survey {
            self.survey = Some(segment.end_offset);
        } else if !is_intact && purpose != Purpose::Retry {
            // What has damaged this object may have damaged others.
            self.survey.get_or_insert(Offset::ZERO);
        }
    }
}

impl Failures {
    fn after(earlier: Option<Self>, now_ms: i64) -> Self {
        let since_ms = earlier.map_or(now_ms, |it| it.since_ms);
        let pause_ms = ((now_ms - since_ms) / 4).clamp(RETRY_MS_MIN, RETRY_MS_MAX);
        Self { since_ms, retry_ms: now_ms + pause_ms }
    }
}

/// The objects that have local records from an offset on, except for those whose loss was accepted.
fn local_objects(view: &ReadView, from: Offset) -> impl Iterator<Item = RemoteSegment> {
    view.remote.iter_from(from.max(view.local_start())).filter(|segment| !segment.is_lost)
}

/// Uploads an object again under its name, and reads it back.
async fn replace(holder: &dyn Holder, segment: RemoteSegment) -> Result<(), RepairError> {
    // An object of a purged topic would never be deleted.
    holder.confirm_topic().await.map_err(RepairError::Unconfirmed)?;
    let _turn = holder.reserve(segment.bytes.into()).await;
    let data = rebuild(holder, segment).await?;
    let upload = async {
        let store = marked(holder.store()).await?;
        put(holder, &*store, &segment, data).await?;
        fetch(&Lineage(vec![Ok(store)]), holder.key(), &segment).await
    };
    upload.await.map(drop).map_err(|error| RepairError::Upload(error.to_string()))
}
