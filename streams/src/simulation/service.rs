//! The simulated workers, and each node's calls to them.
//!
//! `count` is keyed. It draws random numbers, so no call can be repeated with the same result. `log` gets
//! pushes. Both respond late or never, are down, or fail everything; and `count` dies of some records, or
//! responds with status 502 to each call that has one of some others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Poll, Waker};

use bytes::Bytes;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};

use crate::log_access::Ticket;
use crate::log_access::calls::{CallError, CallRequest, CallTicket};

/// The most calls of a node to one worker.
const CONCURRENCY: usize = 4;
const TIMEOUT_MS: u64 = 3000;
/// The time between the probes of a node during an outage.
const PROBE_MS: u64 = 200;
/// How long after a key's last record its timer fires.
const WAKE_MS: i64 = 700;

type Response = Result<Bytes, CallError>;

/// The workers, what they have seen, and the calls in progress.
pub(super) struct Service {
    random: ChaCha8Rng,
    /// They are down until this time.
    pub(super) down: u64,
    /// They fail all calls until this time.
    pub(super) broken: u64,
    /// Until this time, `count` responds with status 502 to calls that have a [jam](is_jam).
    pub(super) jammed: u64,
    /// They respond late or never.
    pub(super) is_slow: bool,
    /// By node and worker.
    callers: BTreeMap<(usize, String), Caller>,
    /// The value of each event, by its id.
    pub(super) events: BTreeMap<String, String>,
    /// The random numbers of the states that `count` has got.
    pub(super) states: BTreeSet<u64>,
    /// By key: the last id that `log` has accepted, and the values of those that were above the one before.
    pub(super) pushed: BTreeMap<String, (String, Vec<String>)>,
    pub(super) calls: u64,
    pub(super) violation: Option<String>,
}

#[derive(Default)]
struct Caller {
    /// Each with the time at which it gets its response.
    open: Vec<(u64, Response, Slot)>,
    next_probe: u64,
    is_in_outage: bool,
    waiting: Vec<Waker>,
}

#[derive(Clone, Default)]
struct Slot(Arc<Mutex<(Option<Response>, Option<Waker>)>>);

impl Ticket<Response> for Slot {
    fn poll(&mut self, waker: &Waker) -> Poll<Response> {
        let (response, known) = &mut *self.0.lock();
        *known = Some(waker.clone());
        response.take().map_or(Poll::Pending, Poll::Ready)
    }
}

/// The number that the producer has given a record.
pub(super) fn number_of(value: &str) -> u64 {
    value.split(':').next().and_then(|number| number.parse().ok()).unwrap_or_default()
}

/// Whether `count` dies of this record.
pub(super) fn is_poison(value: &str) -> bool {
    number_of(value) % 150 == 40
}

/// Whether `count` responds to this record with an error.
pub(super) fn is_rejected(value: &str) -> bool {
    number_of(value) % 50 == 7
}

/// Whether this record can make `count` seem unavailable.
pub(super) fn is_jam(value: &str) -> bool {
    number_of(value) % 25 == 11
}

fn has_jam(request: &CallRequest) -> bool {
    let call: Value = serde_json::from_slice(&request.body).unwrap();
    let items = call["items"].as_array().unwrap().iter();
    let mut events = items.flat_map(|item| item["events"].as_array().unwrap());
    events.any(|event| event["value"].as_str().is_some_and(is_jam))
}

impl Service {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            random: ChaCha8Rng::seed_from_u64(seed + 2),
            down: 0,
            broken: 0,
            jammed: 0,
            is_slow: false,
            callers: BTreeMap::new(),
            events: BTreeMap::new(),
            states: BTreeSet::new(),
            pushed: BTreeMap::new(),
            calls: 0,
            violation: None,
        }
    }

    /// See [`LogAccess::call`](crate::log_access::LogAccess::call).
    pub(super) fn call(
        &mut self,
        (node, worker): (usize, &str),
        now: u64,
        waker: &Waker,
        request: &mut dyn FnMut() -> Option<CallRequest>,
    ) -> Option<CallTicket> {
        let caller = self.callers.entry((node, worker.to_owned())).or_default();
        if caller.open.len() >= CONCURRENCY || now < caller.next_probe {
            caller.waiting.retain(|known| !known.will_wake(waker));
            caller.waiting.push(waker.clone());
            return None;
        }
        let request = request()?;
        let is_declined = request.is_repeated && !caller.is_in_outage;
        self.calls += 1;
        let failure = |text: &str| Err(CallError::Failure(text.to_owned()));
        let mut response = match () {
            () if now < self.down => Err(CallError::Outage("connection refused".to_owned())),
            () if now < self.broken && worker != "log" && self.random.random() => {
                Ok("<html>".into())
            }
            () if now < self.broken => failure("status 500"),
            () if worker == "log" => Ok(self.log(&request)),
            () if now < self.jammed && has_jam(&request) => {
                let status = "status 502".to_owned();
                Err(if is_declined {
                    CallError::Declined(status)
                } else {
                    CallError::Outage(status)
                })
            }
            () => self.count(&request).map_or(failure("connection reset"), Ok),
        };
        let is_outage = matches!(response, Err(CallError::Outage(_)));
        let mut delay = self.random.random_range(0..20);
        if self.is_slow && self.random.random_ratio(1, 10) {
            delay = self.random.random_range(0..2000);
        } else if self.is_slow && self.random.random_ratio(1, 100) {
            (delay, response) = (TIMEOUT_MS, failure("timeout"));
        }
        let slot = Slot::default();
        let caller = self.callers.get_mut(&(node, worker.to_owned()))?;
        caller.is_in_outage = is_outage;
        if is_outage {
            caller.next_probe = now + PROBE_MS;
        }
        caller.open.push((now + delay, response, slot.clone()));
        Some(Box::new(slot))
    }

    /// Delivers the responses that are due, and wakes those that wait for a free call.
    pub(super) fn respond(&mut self, now: u64) {
        for Caller { open, next_probe, waiting, .. } in self.callers.values_mut() {
            open.retain(|(_, _, slot)| Arc::strong_count(&slot.0) > 1);
            for (_, response, slot) in open.extract_if(.., |(due, _, _)| *due <= now) {
                let (place, waker) = &mut *slot.0.lock();
                *place = Some(response);
                waker.take().into_iter().for_each(Waker::wake);
            }
            if open.len() < CONCURRENCY && now >= *next_probe {
                waiting.drain(..).for_each(Waker::wake);
            }
        }
    }

    fn fail(&mut self, what: String) {
        self.violation.get_or_insert(what);
    }

    fn log(&mut self, request: &CallRequest) -> Bytes {
        let key = request.headers.iter().find(|(name, _)| *name == "vltava-key");
        let (last, values) = self.pushed.entry(key.unwrap().1.clone()).or_default();
        if request.id > *last {
            last.clone_from(&request.id);
            values.push(String::from_utf8_lossy(&request.body).into_owned());
        }
        Bytes::new()
    }

    /// `None` if it dies.
    fn count(&mut self, request: &CallRequest) -> Option<Bytes> {
        let call: Value = serde_json::from_slice(&request.body).unwrap();
        let items = call["items"].as_array().unwrap();
        let keys: BTreeSet<_> = items.iter().map(|item| item["key"].as_str()).collect();
        if keys.len() < items.len() {
            self.fail(format!("a key is in a call twice: {call}"));
        }
        let responses: Vec<_> = items.iter().map(|item| self.count_item(item)).collect();
        let responses = responses.into_iter().collect::<Option<Vec<_>>>()?;
        Some(json!({ "items": responses }).to_string().into())
    }

    /// Each output is `number draw before after wake_at`: the event's value, the random numbers of the states
    /// before and after it, and the time of the timer or 0.
    fn count_item(&mut self, item: &Value) -> Option<Value> {
        let (mut state, mut wake_at) = (0, 0);
        if let Some(known) = item["state"].as_array() {
            (state, wake_at) = (known[0].as_u64().unwrap(), known[1].as_i64().unwrap());
            self.states.insert(state);
        }
        let mut results = Vec::new();
        let mut is_dead = false;
        for (at, event) in item["events"].as_array().unwrap().iter().enumerate() {
            let id = event["id"].as_str().unwrap();
            let time = event["time"].as_i64().unwrap();
            let is_timer = event["timer"] == true;
            let value = event["value"].as_str();
            let value = value.map_or("timer 0", |value| value.trim_end_matches(" record"));
            if self.events.insert(id.to_owned(), value.to_owned()).is_some_and(|it| it != value) {
                self.fail(format!("event {id} has had another value than {value}"));
            }
            let given = item["wake_at"].as_i64().unwrap_or(0);
            if is_timer && (at, time, given) != (0, wake_at, 0)
                || !is_timer && at == 0 && given != wake_at
            {
                self.fail(format!("the timer is not the one that was set: {item}"));
            }
            is_dead |= is_poison(value);
            if is_rejected(value) {
                results.push(json!({ "error": "rejected" }));
                continue;
            }
            let before = std::mem::replace(&mut state, self.random.random_range(1..1 << 50));
            wake_at = if is_timer || self.random.random_ratio(1, 5) { 0 } else { time + WAKE_MS };
            let output = format!("{value} {before} {state} {wake_at}");
            results.push(json!([{ "value": output }]));
        }
        let timer = (wake_at != 0).then_some(wake_at);
        (!is_dead)
            .then(|| json!({ "state": [state, wake_at], "wake_at": timer, "results": results }))
    }
}
