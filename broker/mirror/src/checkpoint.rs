//! What the mirror knows about a copy, and cannot read from its records.
//!
//! A checkpoint is saved before each append, as the metadata of an offset of [`CHECKPOINTS_GROUP`] in the
//! target. So the copy never has a record from the mirror that its checkpoint does not cover. Checkpoints may
//! be lost at any time: then the copy is compared in full, or rejected.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use vltava_client::{ClientError, ClusterTopic};
use vltava_findings::mirror::CHECKPOINTS_GROUP;
use vltava_protocol::format::{Newer, from_json};
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId};

use super::environment::Client;

/// How often unchanged checkpoints are saved: their times advance, and committed offsets expire.
const SAVE_INTERVAL: Duration = Duration::from_mins(1);

/// The checkpoints of a topic.
#[derive(Clone, Debug, Default)]
pub(super) struct Checkpoints {
    /// `None` if the topic in the target is not known to be a copy.
    pub origin: Option<Origin>,
    pub partitions: BTreeMap<PartitionIndex, Checkpoint>,
    /// What the target has, and when it last got all of them.
    saved: BTreeMap<PartitionIndex, Extent>,
    saved_all: Option<Instant>,
}

/// Which topic is a copy of which.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Origin {
    pub original: TopicId,
    pub copy: TopicId,
    /// Whether a mirror has created the copy. Only then may it add partitions.
    pub is_created: bool,
}

/// The checkpoint of a partition.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    pub extent: Extent,
    /// The last observation whose end the copy has reached, and the one that it reaches next.
    reached: Observation,
    next: Observation,
}

/// How far a partition is copied, in offsets of the original.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Extent {
    /// The mirror has appended at least everything before `copied`, and at most everything before `fetched`.
    pub copied: Offset,
    pub fetched: Offset,
    /// A leader epoch in which the original reached `fetched`. If it ends earlier, the log was truncated.
    pub epoch: LeaderEpoch,
    /// Where that epoch was seen to end before `fetched`. Retention may delete the evidence later.
    pub truncated_at: Option<Offset>,
    /// A leader epoch in which the copy reached `copied`.
    pub copy_epoch: LeaderEpoch,
    /// Whether there were records before `fetched`.
    pub has_records: bool,
}

/// At `at_ms`, no tombstone from `end` on was compacted yet. So each stays for at least `kept_ms` from then.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Observation {
    pub end: Offset,
    pub at_ms: i64,
    /// The lowest `delete.retention.ms` that was seen since.
    pub kept_ms: i64,
}

impl Checkpoint {
    /// Notes the end of the original, as a fetch has returned it.
    pub(super) fn observe(&mut self, observation: Observation) {
        if !self.extent.has_records {
            self.restart(observation);
        }
        if self.extent.copied >= self.next.end {
            self.reached = std::mem::replace(&mut self.next, observation);
        }
        for earlier in [&mut self.reached, &mut self.next] {
            earlier.kept_ms = earlier.kept_ms.min(observation.kept_ms);
        }
    }

    /// Notes that no key of the copy was removed from the original before this observation.
    pub(super) fn restart(&mut self, observation: Observation) {
        self.reached = Observation { end: Offset::ZERO, ..observation };
        self.next = self.reached;
    }

    /// Whether compaction may have removed a tombstone that the copy still needs.
    pub(super) fn may_miss_tombstones(&self, now_ms: i64, kept_ms: i64) -> bool {
        let last = if self.extent.copied >= self.next.end { self.next } else { self.reached };
        self.extent.has_records && now_ms - last.at_ms >= last.kept_ms.min(kept_ms)
    }
}

impl Checkpoints {
    pub(super) fn new(origin: Origin) -> Self {
        Self { origin: Some(origin), ..Self::default() }
    }

    /// Forgets the checkpoints that are not about `copy`, and takes those from the target that are further:
    /// another mirror may have continued.
    pub(super) async fn load(
        &mut self,
        target: &mut Client,
        copy: &ClusterTopic,
    ) -> Result<(), ClientError> {
        let partitions = copy.partitions.iter().map(|partition| partition.index).collect();
        let asked = [(copy.name.clone(), partitions)].into();
        let saved = target.committed(CHECKPOINTS_GROUP, Some(&asked)).await?;
        if self.origin.is_none_or(|origin| origin.copy != copy.id) {
            *self = Self::default();
        }
        self.saved.clear();
        for ((_, partition), saved) in saved {
            if let Some((origin, checkpoint)) = parse_saved("a checkpoint", &saved.metadata, parse)?
                && origin.copy == copy.id
                && *self.origin.get_or_insert(origin) == origin
                && self
                    .partitions
                    .get(&partition)
                    .is_none_or(|own| own.extent.copied < checkpoint.extent.copied)
            {
                self.partitions.insert(partition, checkpoint);
            }
        }
        Ok(())
    }

    /// Whether an extent has changed since it was saved.
    pub(super) fn is_changed(&self) -> bool {
        self.partitions.iter().any(|(partition, it)| self.saved.get(partition) != Some(&it.extent))
    }

    /// Saves those whose extent has changed, and from time to time all.
    pub(super) async fn save(
        &mut self,
        target: &mut Client,
        topic: &str,
    ) -> Result<(), ClientError> {
        let origin = self.origin.expect("only a verified copy is continued");
        if self.saved_all.is_none_or(|at| at.elapsed() > SAVE_INTERVAL) {
            self.saved.clear();
            self.saved_all = Some(Instant::now());
        }
        let mut offsets = BTreeMap::new();
        for (partition, checkpoint) in &self.partitions {
            if self.saved.get(partition) != Some(&checkpoint.extent) {
                // If the commit fails, it is unknown what the target has.
                self.saved.remove(partition);
                let text = serde_json::to_string(&(origin, checkpoint)).expect("it has no maps");
                offsets.insert((topic.to_owned(), *partition), (checkpoint.extent.copied, text));
            }
        }
        if !offsets.is_empty() {
            target.set_noted_offsets(CHECKPOINTS_GROUP, &offsets).await?;
            self.saved = self.partitions.iter().map(|(at, it)| (*at, it.extent)).collect();
        }
        Ok(())
    }
}

fn parse(text: &str) -> Option<(Origin, Checkpoint)> {
    from_json(text.as_bytes()).ok()
}

/// Parses what a mirror has saved as the metadata of an offset. `None` if a tool has reset the offset, which
/// leaves no metadata. Any other text is an error, because the next save would replace it.
pub(super) fn parse_saved<T>(
    what: &str,
    metadata: &str,
    parse: impl FnOnce(&str) -> Option<T>,
) -> Result<Option<T>, Newer> {
    let newer = || Newer::new(format!("{what} of the mirror"));
    (!metadata.is_empty()).then(|| parse(metadata).ok_or_else(newer)).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_matches_its_sample() {
        let mut samples = vltava_samples::Samples::new("mirror-checkpoint");
        samples.json::<(Origin, Checkpoint)>("checkpoint");
        samples.check();
    }

    #[test]
    fn checkpoint_with_an_unknown_field_is_newer() {
        let origin = Origin { original: TopicId::ZERO, copy: TopicId::ZERO, is_created: true };
        let known = serde_json::to_string(&(origin, Checkpoint::default())).unwrap();
        let is_found = |text: &str| parse_saved("it", text, parse).map(|it| it.is_some());
        assert_eq!((is_found(&known), is_found("")), (Ok(true), Ok(false)));
        assert!(is_found(&known.replace("\"copied\"", "\"more\":1,\"copied\"")).is_err());
    }
}
