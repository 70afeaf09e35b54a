//! What the simulator checks.

use vltava_protocol::ids::{LeaderEpoch, Offset, TopicPartition};

use super::StatefulExecutor;
use crate::log_access::Position;
use crate::state::changelog;
use crate::state::store::StateStore;

impl StatefulExecutor {
    /// Its state: as of an offset of the changelog if it follows, or as of its epoch if it
    /// is active. `None` while something is uncommitted.
    pub(crate) fn known(&self) -> Option<(Result<Position, LeaderEpoch>, &StateStore)> {
        let is_settled = !self.cx.has_changes && self.steps.are_committed();
        let at = if self.log.is_replaying() {
            Ok(self.log.replayed_to()?)
        } else {
            Err(self.leadership.epoch().filter(|_| is_settled)?)
        };
        Some((at, self.cx.task.known()))
    }

    pub(crate) fn log(&self) -> TopicPartition {
        let source = &self.cx.inputs.first().tp;
        TopicPartition::new(
            changelog::name_of(&self.cx.pipeline.program().namespace, &source.topic),
            source.partition,
        )
    }

    /// The end of its checkpoint.
    pub(crate) fn checkpoint_end(&self) -> Option<Offset> {
        self.log.checkpoints().end()
    }

    /// The epoch in which it is active.
    pub(crate) fn active_epoch(&self) -> Option<LeaderEpoch> {
        self.leadership.epoch().filter(|_| !self.log.is_replaying())
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.cx.is_stopped()
    }
}
