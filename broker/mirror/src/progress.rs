//! The progress of each topic, shared by the tasks of the mirror.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use vltava_client::{ClientError, ClusterTopic};
use vltava_protocol::ids::{Offset, PartitionIndex, TopicId};

use super::Clusters;
use super::environment::Client;
use super::topics::{TopicCopy, is_same};

/// An open transaction is reported once it has blocked a partition for this long.
const OPEN_TRANSACTION_REPORTED_AFTER: Duration = Duration::from_secs(10);

type Offsets = BTreeMap<PartitionIndex, Offset>;
/// The end offsets of the source, by topic.
pub(super) type EndOffsets = HashMap<String, Offsets>;

/// All topics of a mirror, by name.
#[derive(Debug, Default)]
pub(super) struct Progress(Mutex<BTreeMap<String, TopicProgress>>);

/// How far one topic is copied.
#[derive(Clone, Debug)]
pub(super) struct TopicProgress {
    /// The topic as last described by the source.
    pub original: ClusterTopic,
    /// The end offsets of the original: from the last poll, and from the one before.
    ends: Offsets,
    earlier: Offsets,
    /// Up to where partitions are copied, in offsets of the original.
    pub copied: Offsets,
    /// The original and the copy for which `copied` was verified. `None` once one of them has changed.
    pub verified: Option<(Arc<ClusterTopic>, Arc<ClusterTopic>)>,
    /// The id of the copy. A copy that was deleted has lost the positions of its groups.
    pub copy_id: TopicId,
    /// Since when the copy is known. Groups that were read earlier may lack their positions in it.
    known_since: Instant,
    /// Partitions that wait for the end of a transaction, and since when.
    undecided: BTreeMap<PartitionIndex, Instant>,
    pub problem: Option<Problem>,
    /// With which settings the copy keeps less than the original.
    warning: Option<String>,
}

/// Why a topic, or a part of it, is not copied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Problem {
    pub reason: String,
    /// Whether a retry may succeed.
    pub is_transient: bool,
}

impl TopicProgress {
    /// The number of offsets that are not copied yet.
    pub(super) fn behind(&self) -> i64 {
        let missing = |(partition, end): (&PartitionIndex, &Offset)| {
            (*end - self.copied.get(partition).copied().unwrap_or_default()).max(0)
        };
        self.ends.iter().map(missing).sum()
    }

    /// The same, unless the copy is not verified or the end of a partition is unknown.
    pub(super) fn verified_behind(&self) -> Option<i64> {
        let has_ends = self.original.partitions.iter().all(|it| self.ends.contains_key(&it.index));
        (self.is_verified() && has_ends).then(|| self.behind())
    }

    /// Whether `copied` is about the original as it is now.
    pub(super) fn is_verified(&self) -> bool {
        self.verified.as_ref().is_some_and(|(original, _)| is_same(original, &self.original))
    }

    /// Whether this position is after the end of the original, and the copy is complete.
    pub(super) fn is_beyond(&self, partition: PartitionIndex, offset: Offset) -> bool {
        let (end, copied) = (self.ends.get(&partition), self.copied.get(&partition));
        end.is_some_and(|end| offset > *end && copied >= Some(end))
    }

    /// Whether the copy has reached the end offsets of the poll before the last one.
    fn keeps_up(&self) -> bool {
        self.has(&self.earlier)
    }

    /// Whether each partition is copied up to these ends.
    fn has(&self, ends: &Offsets) -> bool {
        let is_copied = |partition: &vltava_client::ClusterPartition| {
            let end = ends.get(&partition.index);
            let copied = self.copied.get(&partition.index);
            end.zip(copied).is_some_and(|(end, copied)| copied >= end)
        };
        self.is_verified() && self.original.partitions.iter().all(is_copied)
    }

    /// What blocks the copy.
    fn reasons(&self, source: &str) -> impl Iterator<Item = String> {
        let waits = self
            .undecided
            .iter()
            .filter(|(_, since)| since.elapsed() > OPEN_TRANSACTION_REPORTED_AFTER);
        let undecided = waits.map(move |(partition, _)| {
            let name = &self.original.name;
            format!("{name}-{partition} waits for a transaction that is still open in {source}")
        });
        self.problem.iter().map(|problem| problem.reason.clone()).chain(undecided)
    }
}

impl Progress {
    /// Replaces the list of topics with that of the source.
    pub(super) fn update_topics(&self, topics: Vec<ClusterTopic>) {
        let mut known = self.0.lock();
        let names: HashSet<String> = topics.iter().map(|topic| topic.name.clone()).collect();
        known.retain(|name, _| names.contains(name));
        for original in topics {
            if let Some(topic) = known.get_mut(&original.name) {
                topic.original = original;
                continue;
            }
            let topic = TopicProgress {
                ends: Offsets::new(),
                earlier: Offsets::new(),
                copied: Offsets::new(),
                verified: None,
                copy_id: TopicId::ZERO,
                known_since: Instant::now(),
                warning: None,
                undecided: BTreeMap::new(),
                problem: None,
                original,
            };
            known.insert(topic.original.name.clone(), topic);
        }
    }

    /// Reads the end offsets of the source.
    pub(super) async fn update_ends(&self, source: &mut Client) -> Result<(), ClientError> {
        let originals: Vec<_> = self.0.lock().values().map(|it| it.original.clone()).collect();
        let mut ends = source.ends(&originals).await?;
        for (name, topic) in &mut *self.0.lock() {
            let ends = ends.remove(name).unwrap_or_default();
            topic.earlier = std::mem::replace(&mut topic.ends, ends);
        }
        Ok(())
    }

    /// Marks the copies that were deleted or have changed as not verified. With many idle topics, a worker
    /// would notice that only much later.
    pub(super) async fn check_copies(&self, target: &mut Client) -> Result<(), ClientError> {
        let copies = self.all(|_, topic| Some(topic.verified.as_ref()?.1.clone()));
        let names: Vec<_> = copies.iter().flatten().map(|copy| &*copy.name).collect();
        let now = target.cluster(Some(&names), false).await?.topics;
        let now: HashMap<_, _> = now.iter().map(|topic| (&topic.name, topic)).collect();
        for copy in copies.iter().flatten() {
            if !now.get(&copy.name).is_some_and(|now| is_same(now, copy)) {
                // Unless a worker has verified it again meanwhile.
                self.change(&copy.name, |topic| {
                    topic.verified.take_if(|(_, verified)| Arc::ptr_eq(verified, copy));
                });
            }
        }
        Ok(())
    }

    /// Marks the end offsets of the source as unknown.
    pub(super) fn clear_ends(&self) {
        self.0.lock().values_mut().for_each(|topic| topic.ends.clear());
    }

    pub(super) fn get<T>(&self, topic: &str, get: impl FnOnce(&TopicProgress) -> T) -> Option<T> {
        self.0.lock().get(topic).map(get)
    }

    pub(super) fn change(&self, topic: &str, change: impl FnOnce(&mut TopicProgress)) {
        if let Some(topic) = self.0.lock().get_mut(topic) {
            change(topic);
        }
    }

    /// Records the state of a copy. The next records of the `undecided` partitions belong to open
    /// transactions.
    pub(super) fn record(
        &self,
        clusters: &Clusters,
        copy: &TopicCopy,
        undecided: &[PartitionIndex],
    ) {
        let name = &copy.name;
        let from = &clusters.source.name;
        let to = &clusters.target.name;
        self.change(name, |topic| {
            let now = Instant::now();
            if std::mem::replace(&mut topic.copy_id, copy.target.id) != copy.target.id {
                topic.known_since = now;
            }
            topic.copied.clone_from(&copy.positions);
            topic.verified = Some((copy.source.clone(), copy.target.clone()));
            let since = |partition| topic.undecided.get(partition).copied().unwrap_or(now);
            topic.undecided = undecided.iter().map(|it| (*it, since(it))).collect();
            topic.problem =
                copy.problem(clusters).map(|reason| Problem { reason, is_transient: false });
            let lossy = copy.lossy_settings(clusters).filter(|_| copy.rejection.is_none());
            topic.warning = lossy.map(|lossy| {
                format!("{name} retains less data in {to} than in {from}, with {lossy}")
            });
        });
    }

    /// Maps all topics, in the order of their names.
    pub(super) fn all<T>(&self, mut map: impl FnMut(&str, &TopicProgress) -> T) -> Vec<T> {
        self.0.lock().iter().map(|(name, topic)| map(name, topic)).collect()
    }

    /// Where all partitions end in the source, as of the last poll. `None` if a leader has not responded.
    pub(super) fn ends(&self) -> Option<EndOffsets> {
        let ends = |(name, topic): (&String, &TopicProgress)| {
            let mut led = topic.original.partitions.iter().filter(|it| it.leader.is_some());
            let is_known = led.all(|partition| topic.ends.contains_key(&partition.index));
            is_known.then(|| (name.clone(), topic.ends.clone()))
        };
        self.0.lock().iter().map(ends).collect()
    }

    /// Whether everything up to these ends is copied, except for topics with a permanent problem.
    /// Topics and partitions without an end are new.
    pub(super) fn has_all(&self, ends: &EndOffsets) -> bool {
        let is_done = |(name, topic): (&String, &TopicProgress)| match &topic.problem {
            Some(problem) => !problem.is_transient,
            None if !topic.is_verified() => false,
            None => ends.get(name).into_iter().flatten().all(|(partition, end)| {
                topic.copied.get(partition).is_some_and(|copied| copied >= end)
            }),
        };
        self.0.lock().iter().all(is_done)
    }

    /// Whether each topic has a known position, or a problem.
    pub(super) fn is_known(&self) -> bool {
        let is_known = |topic: &TopicProgress| !topic.copied.is_empty() || topic.problem.is_some();
        self.0.lock().values().all(is_known)
    }

    /// Whether a worker and the list of topics disagree about an original.
    pub(super) fn is_outdated(&self) -> bool {
        let is_outdated = |topic: &TopicProgress| {
            topic.problem.is_none() && topic.verified.is_some() && !topic.is_verified()
        };
        self.0.lock().values().any(is_outdated)
    }

    /// Since when all copies are known.
    pub(super) fn known_since(&self) -> Option<Instant> {
        self.0.lock().values().map(|topic| topic.known_since).max()
    }

    /// Whether any topic has a problem that retries will not fix.
    pub(super) fn has_permanent_problem(&self) -> bool {
        let is_permanent = |problem: &Problem| !problem.is_transient;
        self.0.lock().values().any(|topic| topic.problem.as_ref().is_some_and(is_permanent))
    }

    /// The progress of all topics together.
    pub(super) fn summary(&self, source: &str) -> Summary {
        let topics = self.0.lock();
        let has_problem = topics.values().any(|topic| topic.problem.is_some());
        let state = if topics.values().all(|topic| topic.has(&topic.ends)) && !has_problem {
            SyncState::InSync
        } else if topics.values().all(TopicProgress::keeps_up) && !has_problem {
            SyncState::Following
        } else {
            SyncState::Copying
        };
        Summary {
            state,
            partitions: topics.values().map(|topic| topic.original.partitions.len()).sum(),
            behind: topics.values().map(TopicProgress::behind).sum(),
            warnings: topics.values().filter_map(|topic| topic.warning.clone()).collect(),
            reasons: topics.values().flat_map(|topic| topic.reasons(source)).collect(),
        }
    }
}

/// How close the target is to the source.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SyncState {
    /// The copy is complete.
    InSync,
    /// New records are copied within a second or two.
    Following,
    /// It is further behind, or a part is not copied at all.
    Copying,
}

/// The progress of all topics together.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Summary {
    pub state: SyncState,
    pub partitions: usize,
    /// The number of offsets that are not copied yet.
    pub behind: i64,
    /// What blocks the copy.
    pub reasons: Vec<String>,
    /// What the operator should know, although it blocks nothing.
    pub warnings: Vec<String>,
}
