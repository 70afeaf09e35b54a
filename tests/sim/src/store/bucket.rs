//! The simulated store. Requests fail, are slow, lose their response, and take effect minutes late or twice.
//! Listings are stale. Reads of single objects are current, as with all supported stores.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use vltava_remote::encryption::Keyring;
use vltava_remote::store::{Store, StoreError};

use super::checker::Checker;
use super::executor::Executor;
use crate::network::Time;
use crate::world::TICK;

/// The longest way of a request or a response for which a node still waits.
pub(super) const SLOW: Time = 10 * TICK;
pub(super) const DELAYS: Delays = Delays { slow: SLOW, late: 180 * TICK, stale: 20 * TICK };

#[derive(Clone, Copy)]
pub(super) struct Delays {
    /// The longest way of a request or a response. It is at most [`SLOW`].
    pub(super) slow: Time,
    /// The longest delay of a change for which no node waits.
    pub(super) late: Time,
    /// The greatest age of a listing.
    pub(super) stale: Time,
}

#[derive(Clone)]
pub(super) struct Bucket {
    pub(super) executor: Arc<Executor>,
    delays: Delays,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) checker: Checker,
    /// How many of a thousand messages have each kind of fault.
    pub(super) fault_permille: u64,
    /// The end of the last outage.
    pub(super) down_until: Time,
    /// Whether it rejects every PUT.
    pub(super) is_full: bool,
    /// Each change, with the previous content of its object.
    changes: Vec<(Time, String, Option<Bytes>)>,
}

impl State {
    /// Writes or removes an object.
    pub(super) fn set(&mut self, now: Time, name: &str, data: Option<Bytes>) {
        if data.is_some() && !self.checker.objects.contains_key(name) {
            self.checker.on_created(name);
        }
        let previous = replace(&mut self.checker.objects, name, data);
        self.changes.push((now, name.to_owned(), previous));
    }

    pub(super) fn objects_at(&self, time: Time) -> BTreeMap<String, Bytes> {
        let mut objects = self.checker.objects.clone();
        for (_, name, previous) in self.changes.iter().rev().take_while(|(at, ..)| *at > time) {
            replace(&mut objects, name, previous.clone());
        }
        objects
    }
}

fn replace(
    objects: &mut BTreeMap<String, Bytes>,
    name: &str,
    data: Option<Bytes>,
) -> Option<Bytes> {
    match data {
        Some(data) => objects.insert(name.to_owned(), data),
        None => objects.remove(name),
    }
}

impl Bucket {
    pub(super) fn new(executor: Arc<Executor>, delays: Delays) -> Self {
        Self { executor, delays, state: Arc::default() }
    }

    /// Another store of the same cluster, with these objects and without faults.
    pub(super) fn with_objects(&self, objects: BTreeMap<String, Bytes>) -> Self {
        let other = Self::new(self.executor.clone(), self.delays);
        let keyring = self.keyring();
        other.with(|it| (it.checker.objects, it.checker.keyring) = (objects, keyring));
        other
    }

    pub(super) fn with<R>(&self, call: impl FnOnce(&mut State) -> R) -> R {
        call(&mut self.state.lock())
    }

    /// Decides whether a message has this fault.
    pub(super) fn has_fault(&self, what: &'static str) -> bool {
        let has_fault = self.executor.within(0..1000) < self.with(|it| it.fault_permille);
        if has_fault {
            self.executor.hit(what);
        }
        has_fault
    }

    fn delay(&self) -> Time {
        let is_slow = self.has_fault("store: slow");
        self.executor.within(if is_slow { TICK..self.delays.slow } else { 10..80 })
    }

    fn connect(&self) -> Result<(), StoreError> {
        if self.executor.now() < self.with(|it| it.down_until) {
            self.executor.hit("store: down");
            return Err(StoreError::Failed("the store is down".to_owned()));
        }
        Ok(())
    }

    async fn respond<T>(&self, response: Result<T, StoreError>) -> Result<T, StoreError> {
        self.executor.pass(self.delay()).await;
        if self.has_fault("store: response lost") {
            return Err(StoreError::Failed("the response was lost".to_owned()));
        }
        response
    }

    async fn change(&self, name: &str, data: Option<Bytes>) -> Result<(), StoreError> {
        if self.has_fault("store: change failed") {
            return self.respond(Err(StoreError::Failed("an internal error".to_owned()))).await;
        }
        if self.has_fault("store: change took effect late") {
            self.change_after(self.executor.within(TICK..self.delays.late), name, data);
            return self.respond(Err(StoreError::Failed("a timeout".to_owned()))).await;
        }
        if self.has_fault("store: change repeated") {
            self.change_after(self.executor.within(TICK..self.delays.late), name, data.clone());
        }
        let delay = self.delay();
        self.change_after(delay, name, data);
        self.executor.pass(delay).await;
        self.respond(Ok(())).await
    }

    /// The change takes effect even if its sender is gone by then.
    fn change_after(&self, delay: Time, name: &str, data: Option<Bytes>) {
        let bucket = self.clone();
        let name = name.to_owned();
        self.executor.spawn(Box::pin(async move {
            bucket.executor.pass(delay).await;
            bucket.with(|it| it.set(bucket.executor.now(), &name, data));
            bucket.executor.check(bucket.with(|it| it.checker.check_references()));
        }));
    }
}

#[async_trait]
impl Store for Bucket {
    async fn put(&self, name: &str, data: Bytes) -> Result<(), StoreError> {
        self.connect()?;
        if self.with(|it| it.is_full) {
            return self.respond(Err(StoreError::Failed("the store is full".to_owned()))).await;
        }
        self.executor.check(self.with(|it| it.checker.check_put(name, &data)));
        self.change(name, Some(data)).await
    }

    async fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        self.connect()?;
        let response = match (self.with(|it| it.checker.objects.get(name).cloned()), range) {
            (None, _) => Err(StoreError::NotFound(name.to_owned())),
            (Some(data), None) => Ok(data),
            (Some(data), Some(range)) if range.is_empty() || range.end > data.len() as u64 => {
                Err(StoreError::Failed(format!("{name} has no range {range:?}")))
            }
            (Some(data), Some(range)) => Ok(data.slice(range.start as usize..range.end as usize)),
        };
        self.respond(response).await
    }

    async fn head(&self, name: &str) -> Result<u64, StoreError> {
        Ok(self.get(name, None).await?.len() as u64)
    }

    async fn list(&self, prefix: &str) -> Result<BTreeMap<String, u64>, StoreError> {
        self.connect()?;
        let mut time = self.executor.now();
        if self.with(|it| it.fault_permille > 0) && self.executor.one_in(3) {
            self.executor.hit("store: stale listing");
            time = time.saturating_sub(self.executor.within(0..self.delays.stale));
        }
        let mut objects = self.with(|it| it.objects_at(time));
        objects.retain(|name, _| name.starts_with(prefix));
        let sizes = objects.into_iter().map(|(name, data)| (name, data.len() as u64)).collect();
        self.respond(Ok(sizes)).await
    }

    async fn delete(&self, name: &str) -> Result<(), StoreError> {
        self.connect()?;
        self.executor.check(self.with(|it| it.checker.check_delete(name, self.executor.now())));
        self.change(name, None).await
    }

    fn keyring(&self) -> Keyring {
        self.with(|it| it.checker.keyring.clone())
    }
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bucket").finish_non_exhaustive()
    }
}
