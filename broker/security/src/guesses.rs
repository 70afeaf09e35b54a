//! Slows down the guessing of passwords, by address.
//!
//! An address has a few slots for checks of passwords, on all ports together. A right password frees its slot
//! at once, and a wrong one keeps it for a while. So more connections do not guess faster, and do not fill
//! the queue in which the passwords of other addresses are checked.
//!
//! Nothing depends on a user's name alone, or anybody could lock that user out. A user who has logged in from
//! an address before has separate slots there, and is not delayed by a neighbor with a wrong password.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use vltava_base::tasks;
use vltava_metadata::config::BrokerConfig;

const SLOTS: usize = 10;
/// The most pairs of an address and a user that are remembered. After that, all are forgotten.
const KNOWN_MAX: usize = 100_000;

/// The slots of all addresses.
#[derive(Debug)]
pub struct Guesses {
    /// How long a wrong password keeps its slot.
    window: Duration,
    hasher: RandomState,
    state: Mutex<State>,
}

/// Addresses and pairs are known by their hashes.
#[derive(Debug, Default)]
struct State {
    /// They exist while a slot is taken.
    slots: HashMap<u64, Weak<Semaphore>>,
    known: HashSet<u64>,
}

/// A permit to check one password. Unless it is [freed](Guesses::free), it stays taken for the window: also
/// if the client leaves, which it could do as soon as the response is late.
#[derive(Debug)]
pub struct Slot {
    permit: Option<OwnedSemaphorePermit>,
    window: Duration,
    /// The pair of address and user, unless it is known.
    new_pair: Option<u64>,
}

impl Drop for Slot {
    fn drop(&mut self) {
        let (Some(permit), Ok(runtime)) = (self.permit.take(), Handle::try_current()) else {
            return;
        };
        let window = self.window;
        // There is at most one such task for each slot, and it ends by itself.
        tasks::spawn_on(&runtime, async move {
            tokio::time::sleep(window).await;
            drop(permit);
        });
    }
}

impl Guesses {
    pub fn of(config: &BrokerConfig) -> Self {
        let window_ms = config.connection_failed_authentication_window_ms.unsigned_abs();
        Self::new(Duration::from_millis(window_ms.into()))
    }

    fn new(window: Duration) -> Self {
        Self { window, hasher: RandomState::new(), state: Mutex::default() }
    }

    /// Waits for a slot, in the order of arrival. Calls `on_wait` if there is none at once.
    pub async fn slot(&self, address: IpAddr, user: &str, on_wait: impl FnOnce()) -> Slot {
        let network = network_of(address);
        let pair = self.hasher.hash_one((network, user));
        let (slots, is_known) = {
            let mut state = self.state.lock();
            let is_known = state.known.contains(&pair);
            (state.slots_of(if is_known { pair } else { self.hasher.hash_one(network) }), is_known)
        };
        if slots.available_permits() == 0 {
            on_wait();
        }
        let permit = slots.acquire_owned().await.expect("it is never closed");
        Slot { permit: Some(permit), window: self.window, new_pair: (!is_known).then_some(pair) }
    }

    /// Frees a slot whose password was right.
    pub fn free(&self, mut slot: Slot) {
        slot.permit = None;
        if let Some(pair) = slot.new_pair {
            let known = &mut self.state.lock().known;
            if known.len() >= KNOWN_MAX {
                known.clear();
            }
            known.insert(pair);
        }
    }
}

impl State {
    fn slots_of(&mut self, key: u64) -> Arc<Semaphore> {
        if let Some(slots) = self.slots.get(&key).and_then(Weak::upgrade) {
            return slots;
        }
        if self.slots.len() == self.slots.capacity() {
            self.slots.retain(|_, slots| slots.strong_count() > 0);
            // Otherwise a table that stays nearly full would be searched for each new address.
            self.slots.reserve(self.slots.len());
        }
        let slots = Arc::new(Semaphore::new(SLOTS));
        self.slots.insert(key, Arc::downgrade(&slots));
        slots
    }
}

/// A machine can use any address of its IPv6 network, which has 64 bits (RFC 4291).
fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        v4 @ IpAddr::V4(_) => v4,
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    const WINDOW: Duration = Duration::from_secs(2);

    /// Returns how long the login has waited.
    async fn log_in(guesses: &Guesses, address: &str, user: &str, is_right: bool) -> Duration {
        let begun = Instant::now();
        let slot = guesses.slot(address.parse().unwrap(), user, || {}).await;
        if is_right {
            guesses.free(slot);
        }
        begun.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn parallel_guesses_from_one_network_share_its_slots() {
        let guesses = Arc::new(Guesses::new(WINDOW));
        let mut guessing = tokio::task::JoinSet::new();
        for at in 0..100 {
            let guesses = guesses.clone();
            let address = format!("2001:db8::{at}");
            guessing.spawn(async move { log_in(&guesses, &address, &at.to_string(), false).await });
        }
        let mut waits = guessing.join_all().await;
        waits.sort_unstable();
        let windows = waits.iter().map(|wait| wait.as_secs() / WINDOW.as_secs());
        assert!(windows.eq((0..100).map(|at| at / SLOTS as u64)), "{waits:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn guesses_delay_neither_other_addresses_nor_known_users() {
        let guesses = Guesses::new(WINDOW);
        for _ in 0..10 * SLOTS {
            assert_eq!(log_in(&guesses, "10.0.0.1", "ada", true).await, Duration::ZERO);
        }
        for _ in 0..SLOTS {
            log_in(&guesses, "10.0.0.1", "admin", false).await;
        }
        assert_eq!(log_in(&guesses, "10.0.0.2", "admin", true).await, Duration::ZERO);
        assert_eq!(log_in(&guesses, "10.0.0.1", "ada", true).await, Duration::ZERO);
        assert!(log_in(&guesses, "::ffff:10.0.0.1", "admin", true).await >= WINDOW);
        for _ in 0..SLOTS {
            log_in(&guesses, "10.0.0.1", "ada", false).await;
        }
        assert!(log_in(&guesses, "10.0.0.1", "ada", true).await >= WINDOW, "also a known user");
    }
}
