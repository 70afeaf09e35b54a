//! The invariant that no request and no wrong clock makes a point expire before its retention ends.

use vltava_protocol::ids::Timestamp;
use vltava_remote::names::PointId;

use super::Checker;
use crate::checker::{Violation, violated};
use crate::network::Time;
use crate::store::bucket::SLOW;

/// A pass that began before a change of the retention has ended after this time.
const PASS_MAX: Time = 2 * SLOW;

/// What users have requested.
#[derive(Default)]
pub(in crate::store) struct Requests {
    /// When the settings were last changed, and the retention since then.
    pub(in crate::store) changed: Option<(Time, Time)>,
    /// The operator has accepted the loss of the points before this time.
    pub(in crate::store) accepted_before: Option<Timestamp>,
}

impl Checker {
    /// Checks the true age of a point that is deleted.
    pub(super) fn check_age(&mut self, id: PointId, now: Time) -> Result<(), Violation> {
        let step = &self.points[&id.object()].step;
        let current = self.requests.changed.filter(|(at, _)| now - at > PASS_MAX);
        let retention = step.retention.max(current.map_or(0, |(_, retention)| retention));
        // Nothing distinguishes repeated jumps forward from rare points. The first one must have no effect.
        let later = self.steps.windows(2).filter(|pair| pair[0].at >= step.at);
        let jumps = later.filter(|pair| pair[1].clock_error_ms > pair[0].clock_error_ms).count();
        let quarters = 4_u64.saturating_sub(jumps.saturating_sub(1) as u64);
        let age = now - step.at;
        if age < retention * quarters / 4 {
            violated!(
                "{} is deleted at the age {age}, with a retention of {retention} and {jumps} clock jumps",
                id.object()
            );
        }
        if self.requests.changed.is_some() {
            self.coverage.hit("point expired after a change of the settings");
        }
        Ok(())
    }
}
