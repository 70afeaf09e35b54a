//! Incremental fetch sessions (KIP-227): the broker remembers the partitions that a consumer fetches.
//!
//! A session holds the ordered list of a client's partitions, and for each of them the high watermark and the
//! log start offset that were sent last. So both requests and responses only name partitions that have
//! changed. The rules are those of Kafka's `FetchManager`, `FetchSession` and `FetchSessionCache`:
//!
//! ```text
//! (id, epoch)      (0, -1) sessionless · (0, 0) create · (id, 0) close it, create another
//!                  (id, -1) close it, sessionless · (id, n) incremental: n must be the next epoch
//! response         a partition is left out unless it has records, an error, a diverging epoch,
//!                  or its high watermark or log start offset moved; an error forgets the watermark
//! fairness         a partition that gave records moves to the end of the session's order
//! ```
//!
//! The cache is an optional optimization, with a limit on the number of sessions and on that of partitions in
//! all sessions together. If it is full, the response has session id 0, and the client continues with full
//! requests. A session that grows beyond the limit is closed. The cache is not locked while a session is
//! processed. Sessions do not survive a restart: clients get `FETCH_SESSION_ID_NOT_FOUND` and start again.
//! The state is passive: `now` is an argument.
//!
//! Unlike in Kafka, a full cache is shared fairly: a new session evicts sessions of the user who has the
//! most, if that is more than its own user would have. So one user has all of it only while nobody else asks.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use vltava_metadata::limits::{Exceeded, Limit, UserLimits, scaled};
use vltava_metadata::security::Principal;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{
    LeaderEpoch, Offset, PartitionIndex, TOPIC_NAME_BYTES_MAX, Timestamp, TopicId, TopicName,
};
/// A session that has been idle for longer can be evicted for any new one, and a session that is older than
/// this for a larger new one (Kafka's fixed eviction time).
pub const EVICTION_MS: i64 = 120_000;

/// The maximum number of partitions in all sessions of a large node together, at about 300 bytes each. Kafka
/// only limits the number of sessions, which a client can fill with partitions that do not exist.
pub const PARTITIONS_MAX: usize = 200_000;

/// The session id that means "no session".
pub const SESSION_NONE: i32 = 0;
/// The session epoch that requests a new session.
pub const EPOCH_INITIAL: i32 = 0;
/// The session epoch that requests no session, and closes the one with the given id.
pub const EPOCH_FINAL: i32 = -1;

/// A partition as the request names it: by topic name before version 13, and by topic id since then.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PartitionKey {
    pub topic: TopicKey,
    /// The partition of the topic.
    pub partition: PartitionIndex,
}

/// A topic as the request names it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum TopicKey {
    /// Fetch versions 4 to 12.
    Name(TopicName),
    /// Fetch versions since 13.
    Id(TopicId),
}

/// A client's request for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionFetch {
    pub key: PartitionKey,
    /// The first offset to fetch.
    pub fetch_offset: Offset,
    /// The current leader epoch according to the client. `NONE` skips the check.
    pub current_leader_epoch: LeaderEpoch,
    /// The epoch of the last record that the client has (since version 12). `NONE` skips the check.
    pub last_fetched_epoch: LeaderEpoch,
    /// The maximum number of bytes to return, though the first batch of a response may be larger.
    pub max_bytes: i32,
}

/// The result for one partition of a fetch. Determines whether an incremental response includes it.
#[derive(Clone, Copy, Debug)]
pub struct Outcome {
    /// The size of the records in the response.
    pub record_bytes: usize,
    /// The high watermark in the response, `NONE` with an error.
    pub high_watermark: Offset,
    /// The log start offset in the response, `NONE` with an error.
    pub log_start_offset: Offset,
    /// Whether the response must include the partition in any case.
    pub must_report: MustReport,
}

/// Why a response includes a partition even if it has not changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MustReport {
    /// There is no reason.
    No,
    /// The log has diverged from the client's epoch.
    Diverging,
    /// The client should read it from a preferred read replica.
    PreferredReplica,
    /// There is an error. The cached high watermark is cleared, so that the recovery is reported as well.
    Error,
}

/// The sessions of one broker.
#[derive(Debug)]
pub struct FetchSessions {
    slots: usize,
    partitions_max: usize,
    table: Mutex<Table>,
    limits: Arc<UserLimits>,
}

#[derive(Debug)]
struct Table {
    slots: HashMap<i32, Slot>,
    /// The sum of the slots' sizes.
    partitions: usize,
    /// Generates session ids, so that a client cannot guess those of others.
    ids: ChaCha8Rng,
}

/// The part of a session that eviction needs. It is in the table, so that eviction does not lock sessions.
#[derive(Debug)]
struct Slot {
    session: Arc<Mutex<Session>>,
    /// The only principal that can use the session. For all others, it does not exist.
    owner: Principal,
    created: Timestamp,
    last_used: Timestamp,
    size: usize,
}

#[derive(Debug)]
struct Session {
    /// The epoch that the next incremental request must have.
    epoch: i32,
    uses_topic_ids: bool,
    order: BTreeMap<u64, Cached>,
    places: HashMap<PartitionKey, u64>,
    next_place: u64,
}

#[derive(Debug)]
struct Cached {
    fetch: PartitionFetch,
    high_watermark: Offset,
    log_start_offset: Offset,
}

/// A request's view of its session: the partitions to serve, in order, and how to complete it.
#[derive(Debug)]
pub struct FetchContext {
    kind: Kind,
    partitions: Vec<PartitionFetch>,
}

#[derive(Debug)]
enum Kind {
    Sessionless,
    /// A full request that asks for a session.
    Full {
        uses_topic_ids: bool,
        owner: Principal,
    },
    Incremental {
        id: i32,
        /// The session's epoch while this request is the newest one.
        epoch: i32,
        session: Arc<Mutex<Session>>,
    },
}

/// The session id of a response, and the partitions that it includes.
#[derive(Debug, PartialEq, Eq)]
pub struct SessionResponse {
    /// The session id of the response, or [`SESSION_NONE`].
    pub session_id: i32,
    /// For each partition of the context, in order: whether the response includes it.
    pub reported: Vec<bool>,
}

impl FetchSessions {
    /// Creates a cache for `slots` sessions (`max.incremental.fetch.session.cache.slots`). `seed` is for
    /// random session ids, so that clients of an earlier process do not hit the sessions of others.
    /// All sessions together have at most `partitions_max` partitions, or fewer on a small node.
    pub fn new(slots: usize, partitions_max: usize, seed: u64) -> Self {
        let ids = ChaCha8Rng::seed_from_u64(seed);
        let table = Table { slots: HashMap::new(), partitions: 0, ids };
        Self { slots, partitions_max, table: Mutex::new(table), limits: Arc::default() }
    }

    fn partitions_max(&self) -> usize {
        scaled(self.partitions_max as i64, self.limits.memory_bytes()) as usize
    }

    /// The same cache, which notes there when it has no room for a session.
    #[must_use]
    pub fn reporting_to(self, limits: Arc<UserLimits>) -> Self {
        Self { limits, ..self }
    }

    /// Opens the context of a request: the partitions of its session, updated with those in the
    /// request (`FetchManager.newContext`). Returns the top-level error code of the response if
    /// the request is rejected.
    pub fn open(
        &self,
        now: Timestamp,
        owner: &Principal,
        (session_id, session_epoch): (i32, i32),
        uses_topic_ids: bool,
        named: Vec<PartitionFetch>,
        forgotten: &[PartitionKey],
    ) -> Result<FetchContext, ErrorCode> {
        if session_epoch == EPOCH_INITIAL || session_epoch == EPOCH_FINAL {
            let ended = self.table.lock().remove_of(owner, session_id);
            drop(ended);
            let kind = if session_epoch == EPOCH_FINAL {
                Kind::Sessionless
            } else {
                Kind::Full { uses_topic_ids, owner: owner.clone() }
            };
            return Ok(FetchContext { kind, partitions: distinct(named) });
        }
        let found = self
            .table
            .lock()
            .slots
            .get(&session_id)
            .and_then(|slot| (slot.owner == *owner).then(|| Arc::clone(&slot.session)));
        let shared = found.ok_or(ErrorCode::FetchSessionIdNotFound)?;
        let mut session = shared.lock();
        if session.epoch != session_epoch {
            return Err(ErrorCode::InvalidFetchSessionEpoch);
        }
        if session.uses_topic_ids != uses_topic_ids {
            return Err(ErrorCode::FetchSessionTopicIdError);
        }
        let before = session.order.len();
        let can_be_kept = named.iter().all(is_keepable);
        if can_be_kept {
            for fetch in named {
                session.upsert(fetch);
            }
        }
        for key in forgotten {
            session.forget(key);
        }
        session.epoch = next_epoch(session.epoch);
        let epoch = session.epoch;
        let size = session.order.len();
        let partitions: Vec<_> =
            session.order.values().map(|cached| cached.fetch.clone()).collect();
        drop(session);
        // A session that has not grown stays within the limit.
        let most = if size > before { self.partitions_max() } else { usize::MAX };
        if !can_be_kept || !self.table.lock().used(session_id, &shared, now, (size, most)) {
            let ended = self.table.lock().remove(session_id);
            drop(ended);
            return Err(ErrorCode::FetchSessionIdNotFound);
        }
        if partitions.is_empty() {
            // The client has removed all partitions, which closes the session, as in Kafka.
            self.table.lock().remove(session_id);
            return Ok(FetchContext { kind: Kind::Sessionless, partitions });
        }
        Ok(FetchContext {
            kind: Kind::Incremental { id: session_id, epoch, session: shared },
            partitions,
        })
    }

    /// The number of sessions, for metrics.
    pub fn len(&self) -> usize {
        self.table.lock().slots.len()
    }

    /// The number of partitions in all sessions, for metrics.
    pub fn partitions(&self) -> usize {
        self.table.lock().partitions
    }

    /// Whether there are no sessions.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Stores a new session, and evicts others if necessary. Returns `None` if the cache is full
    /// (`FetchSessionCacheShard.maybeCreateSession`).
    fn create(&self, now: Timestamp, session: Session, owner: Principal) -> Option<i32> {
        let size = session.order.len();
        let mut table = self.table.lock();
        // Dropped after unlocking, because the sessions may be large.
        let most = (self.slots, self.partitions_max());
        let evicted = table.evict_for(now, size, most);
        let Some(evicted) = evicted.or_else(|| table.evict_fairly(&owner, size, most)) else {
            let limit = Limit::FetchSessions;
            let user = owner.name().to_owned();
            let max = self.slots;
            let wanted = 1 + table.slots.values().filter(|slot| slot.owner == owner).count();
            drop(table);
            self.limits.reject(Exceeded { limit, user, wanted, max, is_lowered: false });
            return None;
        };
        let id = table.fresh_id();
        let session = Arc::new(Mutex::new(session));
        let slot = Slot { session, owner, created: now, last_used: now, size };
        table.slots.insert(id, slot);
        table.partitions += size;
        assert!(table.slots.len() <= self.slots, "sessions stay within their slots");
        assert!(table.partitions <= most.1, "and their partitions within theirs");
        drop(table);
        drop(evicted);
        Some(id)
    }
}

impl Table {
    /// Removes a session. The caller should drop it after unlocking the table.
    fn remove(&mut self, id: i32) -> Option<Slot> {
        let slot = self.slots.remove(&id)?;
        self.partitions -= slot.size;
        Some(slot)
    }

    fn remove_of(&mut self, owner: &Principal, id: i32) -> Option<Slot> {
        self.slots.get(&id).filter(|slot| slot.owner == *owner)?;
        self.remove(id)
    }

    /// Records the use and the size of a session. Returns false if it has grown beyond the limit. If it was
    /// evicted in the meantime, it still serves this request, but the next one will not find it.
    fn used(
        &mut self,
        id: i32,
        session: &Arc<Mutex<Session>>,
        now: Timestamp,
        (size, partitions_max): (usize, usize),
    ) -> bool {
        let Some(slot) = self.slots.get_mut(&id) else { return true };
        if !Arc::ptr_eq(&slot.session, session) {
            return true;
        }
        let partitions = self.partitions - slot.size + size;
        if partitions > partitions_max {
            return false;
        }
        self.partitions = partitions;
        slot.size = size;
        slot.last_used = now;
        true
    }

    /// Evicts sessions so that one of `size` partitions fits, and returns them: first those that have been
    /// idle longest, then the smallest ones that are old enough and smaller than the new one
    /// (`FetchSessionCacheShard.tryEvict`, which evicts one). Evicts nothing if that would not be enough.
    /// Scans all slots only if the cache is full.
    fn evict_for(
        &mut self,
        now: Timestamp,
        size: usize,
        (slots_max, partitions_max): (usize, usize),
    ) -> Option<Vec<Slot>> {
        let fits = |count, partitions| count < slots_max && partitions + size <= partitions_max;
        let mut count = self.slots.len();
        let mut partitions = self.partitions;
        if fits(count, partitions) {
            return Some(Vec::new());
        }
        let mut victims: Vec<_> = self
            .slots
            .iter()
            .filter_map(|(&id, slot)| {
                let is_stale = now.0 - slot.last_used.0 > EVICTION_MS;
                let is_evictable = now.0 - slot.created.0 > EVICTION_MS && slot.size < size;
                let rank = if is_stale { (0, slot.last_used.0) } else { (1, slot.size as i64) };
                (is_stale || is_evictable).then_some((rank, id, slot.size))
            })
            .collect();
        victims.sort_unstable();
        let mut taken = 0;
        while !fits(count, partitions) {
            let (_, _, size) = victims.get(taken)?;
            count -= 1;
            partitions -= size;
            taken += 1;
        }
        Some(victims[..taken].iter().filter_map(|&(_, id, _)| self.remove(id)).collect())
    }

    /// Evicts sessions of the users who have the largest part of the slots or of the partitions, while that
    /// is larger than the part of `owner` with its new session. Evicts nothing if that would not be enough.
    fn evict_fairly(
        &mut self,
        owner: &Principal,
        size: usize,
        (slots_max, partitions_max): (usize, usize),
    ) -> Option<Vec<Slot>> {
        // Both fractions, multiplied by both maxima.
        let part = |count: usize, size: usize| (count * partitions_max).max(size * slots_max);
        let mut users: BTreeMap<&str, (usize, Vec<_>)> = BTreeMap::new();
        for (id, slot) in &self.slots {
            let (partitions, sessions) = users.entry(slot.owner.name()).or_default();
            *partitions += slot.size;
            sessions.push((slot.last_used, *id));
        }
        let (own_partitions, own_sessions) = users.remove(owner.name()).unwrap_or_default();
        let own_part = part(own_sessions.len() + 1, own_partitions + size);
        let mut victims = Vec::new();
        let mut total = self.partitions;
        while self.slots.len() - victims.len() >= slots_max || total + size > partitions_max {
            let largest = users.values_mut().max_by_key(|it| part(it.1.len(), it.0));
            let (partitions, sessions) = largest.filter(|it| part(it.1.len(), it.0) > own_part)?;
            let idlest = (0..sessions.len()).min_by_key(|at| sessions[*at])?;
            let (_, id) = sessions.swap_remove(idlest);
            *partitions -= self.slots[&id].size;
            total -= self.slots[&id].size;
            victims.push(id);
        }
        Some(victims.into_iter().filter_map(|id| self.remove(id)).collect())
    }

    /// Returns an id in `1..=i32::MAX` that no session has. There are far fewer slots than ids.
    fn fresh_id(&mut self) -> i32 {
        loop {
            let id = (self.ids.next_u32() >> 1) as i32;
            if id != SESSION_NONE && !self.slots.contains_key(&id) {
                return id;
            }
        }
    }
}

impl Session {
    fn new(uses_topic_ids: bool) -> Self {
        Self {
            epoch: next_epoch(EPOCH_INITIAL),
            uses_topic_ids,
            order: BTreeMap::new(),
            places: HashMap::new(),
            next_place: 0,
        }
    }

    fn upsert(&mut self, fetch: PartitionFetch) {
        if let Some(place) = self.places.get(&fetch.key) {
            let cached = self.order.get_mut(place).expect("places and order name the same entries");
            cached.fetch = fetch;
            return;
        }
        self.push(Cached { fetch, high_watermark: Offset::NONE, log_start_offset: Offset::NONE });
    }

    fn forget(&mut self, key: &PartitionKey) {
        if let Some(place) = self.places.remove(key) {
            self.order.remove(&place);
        }
    }

    fn push(&mut self, cached: Cached) {
        self.places.insert(cached.fetch.key.clone(), self.next_place);
        self.order.insert(self.next_place, cached);
        self.next_place += 1;
    }

    /// Records the result for one partition. Returns whether an incremental response must include it
    /// (`CachedPartition.maybeUpdateResponseData`).
    fn note(&mut self, key: &PartitionKey, outcome: &Outcome) -> bool {
        let Some(&place) = self.places.get(key) else {
            return true; // removed by a newer request; the epoch check prevents this
        };
        let cached = self.order.get_mut(&place).expect("places and order name the same entries");
        let moved = cached.high_watermark != outcome.high_watermark
            || cached.log_start_offset != outcome.log_start_offset;
        cached.high_watermark = match outcome.must_report {
            MustReport::Error => Offset::NONE,
            MustReport::No | MustReport::Diverging | MustReport::PreferredReplica => {
                outcome.high_watermark
            }
        };
        cached.log_start_offset = outcome.log_start_offset;
        if outcome.record_bytes > 0 {
            let cached = self.order.remove(&place).expect("found above");
            self.push(cached);
        }
        moved || outcome.record_bytes > 0 || outcome.must_report != MustReport::No
    }
}

impl FetchContext {
    /// The partitions to serve, in the order to serve them.
    pub fn partitions(&self) -> &[PartitionFetch] {
        &self.partitions
    }

    /// Completes the request. `outcomes` are those of [`Self::partitions`], in order. Creates the session
    /// that a full request has asked for. Fails if a newer request of the same session has arrived in the
    /// meantime (`updateAndGenerateResponseData`).
    pub fn respond(
        self,
        sessions: &FetchSessions,
        now: Timestamp,
        outcomes: &[Outcome],
    ) -> Result<SessionResponse, ErrorCode> {
        assert_eq!(self.partitions.len(), outcomes.len(), "every partition has its outcome");
        let everything = vec![true; outcomes.len()];
        match self.kind {
            Kind::Sessionless => {
                Ok(SessionResponse { session_id: SESSION_NONE, reported: everything })
            }
            Kind::Full { uses_topic_ids, owner } => {
                if !self.partitions.iter().all(is_keepable) {
                    return Ok(SessionResponse { session_id: SESSION_NONE, reported: everything });
                }
                let mut session = Session::new(uses_topic_ids);
                for (fetch, outcome) in self.partitions.into_iter().zip(outcomes) {
                    let high_watermark = match outcome.must_report {
                        MustReport::Error => Offset::NONE,
                        MustReport::No | MustReport::Diverging | MustReport::PreferredReplica => {
                            outcome.high_watermark
                        }
                    };
                    let log_start_offset = outcome.log_start_offset;
                    session.push(Cached { fetch, high_watermark, log_start_offset });
                }
                let is_kept = !session.order.is_empty();
                let id = is_kept.then(|| sessions.create(now, session, owner)).flatten();
                Ok(SessionResponse { session_id: id.unwrap_or(SESSION_NONE), reported: everything })
            }
            Kind::Incremental { id, epoch, session } => {
                let mut session = session.lock();
                if session.epoch != epoch {
                    return Err(ErrorCode::InvalidFetchSessionEpoch);
                }
                let reported = self
                    .partitions
                    .iter()
                    .zip(outcomes)
                    .map(|(fetch, outcome)| session.note(&fetch.key, outcome))
                    .collect();
                Ok(SessionResponse { session_id: id, reported })
            }
        }
    }
}

/// Whether a session may store this partition. Limits the length of the topic's name, because no topic has
/// a longer one and all entries should have a similar cost.
fn is_keepable(fetch: &PartitionFetch) -> bool {
    match &fetch.key.topic {
        TopicKey::Name(name) => name.len() <= TOPIC_NAME_BYTES_MAX,
        TopicKey::Id(_) => true,
    }
}

/// Removes duplicates. If a partition is named twice, the last values count, at the first position, as
/// in Kafka's linked map.
fn distinct(named: Vec<PartitionFetch>) -> Vec<PartitionFetch> {
    let mut places: HashMap<PartitionKey, usize> = HashMap::with_capacity(named.len());
    let mut partitions: Vec<PartitionFetch> = Vec::with_capacity(named.len());
    for fetch in named {
        if let Some(&place) = places.get(&fetch.key) {
            partitions[place] = fetch;
        } else {
            places.insert(fetch.key.clone(), partitions.len());
            partitions.push(fetch);
        }
    }
    partitions
}

/// The epoch after `epoch`. Wraps around to 1, never to 0 (`FetchMetadata.nextEpoch`).
fn next_epoch(epoch: i32) -> i32 {
    if epoch < 0 {
        EPOCH_FINAL
    } else if epoch == i32::MAX {
        1
    } else {
        epoch + 1
    }
}

#[cfg(test)]
mod tests;
