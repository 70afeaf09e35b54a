//! The progress of each topic, shared by the tasks of the mirror.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use vltava_client::{Client, ClientError, ClusterTopic};
use vltava_protocol::ids::{Offset, PartitionIndex, TopicId};

use super::topics::TopicCopy;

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
    /// The id of the topic that the copy is of. Empty if there is no copy yet.
    pub copy_of: String,
    /// The id of the copy. A copy that was deleted has lost the positions of its groups.
    pub copy_id: TopicId,
    /// When it was copied last, by the wall clock.
    pub copied_ms: i64,
    /// Partitions that wait for the end of a transaction, and since when.
    undecided: BTreeMap<PartitionIndex, Instant>,
    pub problem: Option<Problem>,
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

    /// Whether this position is after the end of the original.
    pub(super) fn is_beyond(&self, partition: PartitionIndex, offset: Offset) -> bool {
        self.ends.get(&partition).is_some_and(|end| offset > *end)
    }

    /// Whether the copy has reached the end offsets of the poll before the last one.
    fn keeps_up(&self) -> bool {
        self.has(&self.earlier)
    }

    /// Whether each partition is copied up to these ends.
    fn has(&self, ends: &Offsets) -> bool {
        let is_copied = |partition: &vltava_client::ClusterPartition| {
            let (end, copied) = (ends.get(&partition.index), self.copied.get(&partition.index));
            end.zip(copied).is_some_and(|(end, copied)| copied >= end)
        };
        self.original.partitions.iter().all(is_copied)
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
    /// Replaces the list of topics with that of the source. Returns the names of new topics.
    pub(super) fn update_topics(&self, topics: Vec<ClusterTopic>) -> Vec<String> {
        let mut known = self.0.lock();
        let names: HashSet<String> = topics.iter().map(|topic| topic.name.clone()).collect();
        known.retain(|name, _| names.contains(name));
        let mut new = Vec::new();
        for original in topics {
            if let Some(topic) = known.get_mut(&original.name) {
                topic.original = original;
                continue;
            }
            new.push(original.name.clone());
            let topic = TopicProgress {
                ends: Offsets::new(),
                earlier: Offsets::new(),
                copied: Offsets::new(),
                copy_of: String::new(),
                copy_id: TopicId::ZERO,
                copied_ms: 0,
                undecided: BTreeMap::new(),
                problem: None,
                original,
            };
            known.insert(topic.original.name.clone(), topic);
        }
        new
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

    /// Records where a partition of the copy ends. If `is_undecided`, the next records of the original belong
    /// to an open transaction.
    pub(super) fn record_position(
        &self,
        copy: &TopicCopy,
        partition: PartitionIndex,
        is_undecided: bool,
    ) {
        self.change(&copy.name, |topic| {
            topic.copied.insert(partition, copy.positions[&partition]);
            if is_undecided {
                topic.undecided.entry(partition).or_insert_with(Instant::now);
            } else {
                topic.undecided.remove(&partition);
            }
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
}
