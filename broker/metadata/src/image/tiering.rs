//! The topics that may have objects in the store. A deleted one is *purging* until its objects are gone.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId};

use super::{MetadataImage, PartitionImage, TopicImage};
use crate::config::layers::Overrides;
use crate::config::topic::TIERED;

/// The offsets of a partition among which missing or corrupt objects were found. A replica reads their
/// objects back before it deletes its own records. A repair does not change them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Suspects {
    pub base_offset: Offset,
    pub end_offset: Offset,
    /// Distinguishes a new report of the same offsets. It is only compared for equality.
    pub found_at: Timestamp,
}

impl Suspects {
    /// Also spans the `earlier` offsets, unless they are before the log start.
    #[must_use]
    pub fn including(self, earlier: Option<Self>, log_start: Offset) -> Self {
        let earlier = earlier.filter(|it| it.end_offset > log_start).unwrap_or(self);
        Self {
            base_offset: self.base_offset.min(earlier.base_offset),
            end_offset: self.end_offset.max(earlier.end_offset),
            found_at: self.found_at,
        }
    }
}

impl MetadataImage {
    /// Whether the store may have remote segments of this cluster.
    pub fn uses_tiering(&self) -> bool {
        !self.purging.is_empty() || self.tiered_topics > 0
    }

    pub(super) fn set_was_tiered(&mut self, id: TopicId) {
        let Some(topic) = self.topic_by_id(id) else {
            Arc::make_mut(&mut self.purging).insert(id);
            return;
        };
        if !topic.was_tiered {
            let topic = TopicImage { was_tiered: true, ..TopicImage::clone(topic) };
            self.topics.insert(topic.name.clone(), Arc::new(topic));
            self.tiered_topics += 1;
        }
    }

    /// Remembers that a partition has lost its remote index. `losses` cannot tell that, because a restore
    /// raises them and yet brings the index back.
    pub(super) fn note_restart(&mut self, id: TopicId, index: i32, restarted: &PartitionImage) {
        // During a restore, the store has no segments yet, and a new founder may load the index again.
        if !self.is_restoring()
            && self.topic_by_id(id).is_some_and(|topic| topic.was_tiered)
            && let Some(founder) = restarted.founders.first()
        {
            let epoch = restarted.first_state(*founder).log_start.epoch_before;
            self.set_restart_epoch(id, index, epoch);
        }
    }

    pub(super) fn set_restart_epoch(&mut self, id: TopicId, index: i32, epoch: LeaderEpoch) {
        Arc::make_mut(&mut self.restart_epochs).insert((id, PartitionIndex(index)), epoch);
    }

    pub(super) fn set_suspects(&mut self, id: TopicId, index: PartitionIndex, suspects: Suspects) {
        if self.topic_by_id(id).is_some_and(|it| it.was_tiered && it.partition(index).is_some()) {
            Arc::make_mut(&mut self.suspects).insert((id, index), suspects);
        }
    }

    pub(super) fn forget_purged(&mut self, ids: &[TopicId]) {
        for id in ids {
            Arc::make_mut(&mut self.purging).remove(id);
        }
    }
}

/// Whether the settings of a topic enable tiering. The key inherits nothing from a node.
pub(crate) fn is_tiered(config: &Overrides) -> bool {
    config.get(TIERED).is_some_and(|value| value == "true")
}
