//! Messages that arrive long after their senders have timed out.

use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use crate::network::Time;
use crate::world::TICK;

/// The most messages that are in transit.
const MESSAGES_MAX: usize = 100;
/// The longest delay: several transactions, but much less than the expiration of a producer.
const DELAY_TICKS_MAX: Time = 200;

/// Delayed messages, each with the time at which it arrives.
#[derive(Debug)]
pub(super) struct Late<T>(Vec<(Time, T)>);

impl<T> Default for Late<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> Late<T> {
    /// Delays a message by a random time, or drops it if there are too many.
    pub(super) fn push(&mut self, message: T, now: Time, rng: &mut ChaCha8Rng) {
        if self.0.len() < MESSAGES_MAX {
            self.0.push((now + rng.random_range(0..DELAY_TICKS_MAX) * TICK, message));
        }
    }

    /// Removes and returns the messages that arrive now.
    pub(super) fn take_due(&mut self, now: Time) -> Vec<T> {
        self.0.extract_if(.., |(at, _)| *at <= now).map(|(_, message)| message).collect()
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}
