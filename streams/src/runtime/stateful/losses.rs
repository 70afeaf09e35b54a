//! Stops a task whose partitions have lost records, or reject its outputs.

use std::time::Duration;

use super::StatefulExecutor;
use crate::bugs::{Bug, planted};
use crate::runtime::delivery::DeliveryError;
use crate::runtime::silence::TICK;

/// A leader that was deposed while its node was suspended notices it within this time.
const DEPOSED_MAX: Duration = Duration::from_secs(5);

impl StatefulExecutor {
    /// Stops the task if a delivery has failed for good.
    pub(super) fn stop_if_undeliverable(&mut self, failure: Option<&DeliveryError>) {
        match failure {
            Some(DeliveryError::Permanent(reason)) => self.cx.stop(reason),
            Some(DeliveryError::Lost(reason)) if self.confirm_loss() => self.cx.stop(reason),
            Some(DeliveryError::Truncated(reason))
                if !self.cx.is_stopped() && self.confirm_loss() =>
            {
                let advice = self.cx.pipeline.program().how_to_start_over(format!(
                    "process the input again with `vltava pipeline reset {} --to-earliest`, which \
                     repeats all outputs, or, for a table in SQL, with `REBUILD`",
                    self.cx.pipeline.name()
                ));
                self.cx.stop_for_decision(&format!("{reason}; {advice}"));
            }
            _ => {}
        }
    }

    /// Notes a report that records are lost, and returns whether leaders keep reporting it. A leader that
    /// does not know yet that it was deposed reports the same for a while.
    pub(super) fn confirm_loss(&mut self) -> bool {
        let (first, last) = self.reported_loss.unwrap_or((self.cx.now, self.cx.now));
        let first = if self.cx.now - last > TICK { self.cx.now } else { first };
        self.reported_loss = Some((first, self.cx.now));
        self.cx.now - first >= DEPOSED_MAX || planted(Bug::OldLeaderBelieved)
    }
}
