//! The identity provider's keys as this node knows them, and the task that keeps them current.
//!
//! Only a successful fetch changes the keys, so they outlast an outage of the provider. A copy in the data
//! directory is for a node that starts during one. It is not synced, because its loss does no other harm.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

use super::keys::{Key, parse_set};
use super::source::{Source, read_file};

/// The shortest time between two fetches that tokens cause. Anybody can send a token.
const REQUEST_INTERVAL_MIN: Duration = Duration::from_secs(30);

/// The pauses between fetches.
#[derive(Clone, Copy, Debug)]
pub(super) struct Schedule {
    pub(super) refresh: Duration,
    pub(super) backoff: Duration,
    pub(super) backoff_max: Duration,
}

/// What metrics and findings say about the provider.
#[derive(Clone, Debug, Default)]
pub struct ProviderStatus {
    /// The URL at which a fetch starts.
    pub url: String,
    /// The keys that this node has.
    pub keys: usize,
    pub fetches: u64,
    pub failed_fetches: u64,
    /// Since when all fetches have failed, and the reason of the last one.
    pub outage: Option<(Instant, String)>,
}

type Subscriber = Box<dyn Fn() + Send + Sync>;

pub(super) struct KeyStore {
    source: Source,
    copy_path: PathBuf,
    state: watch::Sender<State>,
    /// Wakes the task early.
    requested: Notify,
    /// They are called after a key was withdrawn.
    subscribers: Mutex<Vec<Subscriber>>,
}

struct State {
    keys: Arc<[Key]>,
    is_fetching: bool,
    /// When a token last caused a fetch.
    requested: Option<Instant>,
    status: ProviderStatus,
}

impl std::fmt::Debug for KeyStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyStore").field("source", &self.source).finish_non_exhaustive()
    }
}

impl KeyStore {
    /// A store with the keys of the copy, if that is from the same source. The caller must start
    /// [`KeyStore::run`].
    pub(super) fn new(source: Source, copy_path: PathBuf) -> Self {
        let copy = read_file(&copy_path).ok().filter(|copy| copy["url"] == source.url());
        let keys: Arc<[Key]> = copy.and_then(|it| parse_set(&it).ok()).unwrap_or_default().into();
        let status = ProviderStatus { url: source.url(), keys: keys.len(), ..Default::default() };
        let state = watch::Sender::new(State { keys, is_fetching: true, requested: None, status });
        Self { source, copy_path, state, requested: Notify::new(), subscribers: Mutex::default() }
    }

    pub(super) fn keys(&self) -> Arc<[Key]> {
        self.state.borrow().keys.clone()
    }

    pub(super) fn status(&self) -> ProviderStatus {
        self.state.borrow().status.clone()
    }

    pub(super) fn subscribe(&self, subscriber: Subscriber) {
        self.subscribers.lock().push(subscriber);
    }

    /// Waits until new keys make `is_true` return true. Cancel-safe.
    pub(super) async fn until(&self, is_true: impl Fn() -> bool) {
        // Cannot fail, because `self` owns the sender.
        let _ = self.state.subscribe().wait_for(|_| is_true()).await;
    }

    /// Waits for the fetch in progress, or for a new one. Returns false at once if it is too early for that.
    /// Cancel-safe.
    pub(super) async fn refresh(&self) -> bool {
        let mut attempts = None;
        self.state.send_if_modified(|state| {
            let is_due = state.requested.is_none_or(|at| at.elapsed() >= REQUEST_INTERVAL_MIN);
            if !state.is_fetching && is_due {
                state.is_fetching = true;
                state.requested = Some(Instant::now());
                self.requested.notify_one();
            }
            attempts = state.is_fetching.then(|| state.attempts());
            false
        });
        let Some(before) = attempts else { return false };
        self.state.subscribe().wait_for(|state| state.attempts() > before).await.is_ok()
    }

    /// Fetches the keys now, and again and again.
    pub(super) async fn run(self: Arc<Self>, schedule: Schedule) {
        let mut backoff = schedule.backoff;
        loop {
            let pause = if self.clone().fetch_on_thread().await {
                backoff = schedule.backoff;
                schedule.refresh
            } else {
                let pause = backoff.min(schedule.backoff_max);
                backoff = pause.saturating_mul(2);
                pause
            };
            let _ = tokio::time::timeout(pause, self.requested.notified()).await;
            self.state.send_if_modified(|state| {
                state.is_fetching = true;
                false
            });
        }
    }

    /// Returns whether the fetch has succeeded. It does not use the blocking pool, for which a shutdown
    /// would wait.
    async fn fetch_on_thread(self: Arc<Self>) -> bool {
        let store = self.clone();
        let (sender, receiver) = oneshot::channel();
        let thread = std::thread::Builder::new().name("oauth-keys".to_owned());
        let fetched = match thread.spawn(move || drop(sender.send(store.fetch()))) {
            Ok(_) => receiver.await.unwrap_or_else(|_| Err("the thread has panicked".to_owned())),
            Err(error) => Err(format!("cannot start a thread: {error}")),
        };
        fetched.map(|keys| self.replace(keys)).map_err(|reason| self.fail(reason)).is_ok()
    }

    fn fetch(&self) -> Result<Vec<Key>, String> {
        let set = self.source.fetch()?;
        let keys = parse_set(&set)?;
        if !self.source.is_file()
            && let Err(error) = self.write_copy(&set)
        {
            let path = self.copy_path.display();
            tracing::warn!(%path, %error, "cannot store the identity provider's keys");
            // It may have a key that was withdrawn.
            let _ = std::fs::remove_file(&self.copy_path);
        }
        Ok(keys)
    }

    #[allow(clippy::disallowed_methods, reason = "the file is not a log")]
    fn write_copy(&self, set: &Value) -> std::io::Result<()> {
        let copy = json!({ "url": self.source.url(), "keys": set["keys"] });
        if read_file(&self.copy_path).is_ok_and(|stored| stored == copy) {
            return Ok(());
        }
        let temporary = self.copy_path.with_extension("new");
        std::fs::write(&temporary, copy.to_string())?;
        std::fs::rename(temporary, &self.copy_path)
    }

    fn replace(&self, mut keys: Vec<Key>) {
        let (old, mut added, mut withdrawn) = (self.keys(), 0, 0);
        for index in 0..keys.len() {
            // A public key has one flag, even if it is published under several ids.
            let known = old.iter().chain(&keys[..index]).find(|it| it.is_same(&keys[index]));
            match known.map(|it| it.is_withdrawn.clone()) {
                Some(flag) => keys[index].is_withdrawn = flag,
                None => added += 1,
            }
        }
        for key in old.iter().filter(|old| !keys.iter().any(|key| key.is_same(old))) {
            key.is_withdrawn.store(true, Ordering::Relaxed);
            withdrawn += 1;
        }
        self.state.send_modify(|state| {
            let status = &mut state.status;
            if status.outage.take().is_some() || added + withdrawn > 0 {
                let url = &status.url;
                let keys = keys.len();
                tracing::info!(url, keys, added, withdrawn, "fetched the identity provider's keys");
            }
            status.fetches += 1;
            status.keys = keys.len();
            state.keys = keys.into();
            state.is_fetching = false;
        });
        if withdrawn > 0 {
            self.subscribers.lock().iter().for_each(|subscriber| subscriber());
        }
    }

    fn fail(&self, reason: String) {
        self.state.send_modify(|state| {
            state.is_fetching = false;
            let status = &mut state.status;
            let url = &status.url;
            let keys = status.keys;
            if status.outage.as_ref().is_none_or(|(_, last)| *last != reason) {
                tracing::warn!(
                    url,
                    reason,
                    keys,
                    "cannot fetch the identity provider's keys; retrying"
                );
            }
            let since = status.outage.take().map_or_else(Instant::now, |(since, _)| since);
            status.outage = Some((since, reason));
            status.failed_fetches += 1;
        });
    }
}

impl State {
    fn attempts(&self) -> u64 {
        self.status.fetches + self.status.failed_fetches
    }
}
