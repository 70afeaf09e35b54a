//! Share sessions (KIP-932): the broker remembers which partitions a member of a share group reads here.
//!
//! A session belongs to one member and one node. It begins with epoch 0, each request has the next epoch,
//! and -1 ends it, as does the end of its connection. While a request is in progress, its session is taken
//! out, so a request that fails ends it, too.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use vltava_coordinator::group::ids::TopicIdPartition;
use vltava_coordinator::shard::Sender;
use vltava_metadata::limits::{Charge, Exceeded, Limit, UserLimits};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicId};

/// The epoch that begins a session.
pub const EPOCH_INITIAL: i32 = 0;
/// The epoch that ends a session.
pub const EPOCH_FINAL: i32 = -1;
/// The maximum number of partitions of a session. Each request does some work for all of them.
const PARTITIONS_MAX: usize = 10_000;
/// A session that has been idle for longer can be replaced by a new one.
const EVICTION_MS: i64 = 120_000;

/// The group and the member.
pub type SessionKey = (String, String);
/// The address of a listener, and the number of a connection there.
pub type ConnectionKey = (SocketAddr, u64);

/// The share sessions of this node, by group and member.
#[derive(Debug)]
pub struct ShareSessions {
    limits: Arc<UserLimits>,
    sessions: Mutex<HashMap<SessionKey, ShareSession>>,
    /// The groups and partitions whose dead letters are being copied.
    copying: Mutex<HashSet<CopyKey>>,
}

/// A group, and a partition.
pub type CopyKey = (String, TopicId, PartitionIndex);

/// The session of one member with this node.
#[derive(Debug, Default)]
pub struct ShareSession {
    /// The epoch of the next request.
    epoch: i32,
    last_used: Timestamp,
    /// The number of the last request to the coordinator.
    number: u32,
    /// The number of consecutive responses that timed out without records.
    pub empty_responses: u32,
    /// The coordinator's generation of this session; `None` before its first response.
    pub generation: Option<u32>,
    /// The connection with which it ends, if there is one.
    pub connection: Option<ConnectionKey>,
    pub partitions: SessionPartitions,
    /// For the session and for its partitions, if its user has limits.
    charges: Option<(Charge, Charge)>,
}

/// The partitions that a member reads here.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionPartitions {
    by_id: BTreeMap<TopicIdPartition, SessionPartition>,
    /// The position of the one to read next.
    next: usize,
}

impl SessionPartitions {
    pub fn push(&mut self, partition: SessionPartition) {
        self.by_id.insert(partition.id, partition);
    }

    pub fn remove(&mut self, id: TopicIdPartition) {
        self.by_id.remove(&id);
    }

    pub fn get_mut(&mut self, id: TopicIdPartition) -> Option<&mut SessionPartition> {
        self.by_id.get_mut(&id)
    }

    /// All partitions, starting with the one to read next.
    pub fn iter(&self) -> impl Iterator<Item = &SessionPartition> {
        self.by_id.values().skip(self.next).chain(self.by_id.values().take(self.next))
    }

    /// Moves the first partition to the end.
    pub fn rotate(&mut self) {
        self.next = (self.next + 1) % self.by_id.len().max(1);
    }
}

/// A partition that a member reads in a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionPartition {
    pub id: TopicIdPartition,
    /// Where new records begin, according to the coordinator's last response.
    pub end: Option<Offset>,
    /// Whether that response has asked for the records from there on.
    pub wants_candidates: bool,
    /// A reset by duration counts back from here. Counted from now, the record that it selects could move to
    /// the next remote segment during each download.
    pub added_at: Timestamp,
}

impl ShareSession {
    pub fn partition(&self, id: TopicIdPartition) -> Option<&SessionPartition> {
        self.partitions.by_id.get(&id)
    }

    /// Counts the partitions after a change. Errors: `INVALID_REQUEST` if they are too many for a session,
    /// `SHARE_SESSION_LIMIT_REACHED` if they are for its user.
    pub fn count_partitions(&mut self) -> Result<(), ErrorCode> {
        let partitions = self.partitions.by_id.len();
        if partitions > PARTITIONS_MAX {
            let text = "cannot keep a share session: it has too many partitions";
            tracing::warn!(partitions, max = PARTITIONS_MAX, "{text}");
            return Err(ErrorCode::InvalidRequest);
        }
        let Some((_, charge)) = &mut self.charges else { return Ok(()) };
        charge.try_set(partitions).map_err(|_| ErrorCode::ShareSessionLimitReached)
    }

    /// The number for the next request to the coordinator.
    pub fn next_number(&mut self) -> u32 {
        self.number = self.number.wrapping_add(1);
        self.number
    }
}

impl ShareSessions {
    pub fn new(limits: Arc<UserLimits>) -> Self {
        Self { limits, sessions: Mutex::default(), copying: Mutex::default() }
    }

    /// Marks a copy of dead letters as in progress. Returns `false` if one is in progress already.
    pub fn begin_copy(&self, key: CopyKey) -> bool {
        self.copying.lock().insert(key)
    }

    pub fn end_copy(&self, key: &CopyKey) {
        self.copying.lock().remove(key);
    }

    /// Takes out a member's session, or begins one. Errors: `SHARE_SESSION_NOT_FOUND`,
    /// `INVALID_SHARE_SESSION_EPOCH`, `SHARE_SESSION_LIMIT_REACHED`.
    pub fn take(
        &self,
        sender: Sender<'_>,
        key: &SessionKey,
        epoch: i32,
        now: Timestamp,
    ) -> Result<ShareSession, ErrorCode> {
        let mut sessions = self.sessions.lock();
        let known = sessions.remove(key);
        if epoch == EPOCH_INITIAL {
            drop(known);
            let begun = self.begin(&mut sessions, sender, key, now);
            return begun.map_err(|_| ErrorCode::ShareSessionLimitReached);
        }
        let session = known.ok_or(ErrorCode::ShareSessionNotFound)?;
        if epoch != EPOCH_FINAL && epoch != session.epoch {
            sessions.insert(key.clone(), session);
            return Err(ErrorCode::InvalidShareSessionEpoch);
        }
        Ok(session)
    }

    /// A new session. Idle ones are evicted if it may need their place.
    fn begin(
        &self,
        sessions: &mut HashMap<SessionKey, ShareSession>,
        Sender { user, is_limited, .. }: Sender<'_>,
        (group, member): &SessionKey,
        now: Timestamp,
    ) -> Result<ShareSession, Exceeded> {
        let is_idle = |session: &ShareSession| now.0 - session.last_used.0 >= EVICTION_MS;
        let mut session = ShareSession::default();
        if is_limited {
            self.limits.check(Limit::NameBytes, user, group.len().max(member.len()))?;
            let [mut count, partitions] = [Limit::ShareSessions, Limit::SharePartitions]
                .map(|it| self.limits.charge(it, user));
            if count.room() == 0 || partitions.room() < PARTITIONS_MAX {
                let is_own = |it: &ShareSession| it.charges.iter().any(|it| it.0.user() == user);
                sessions.retain(|_, session| !(is_idle(session) && is_own(session)));
            }
            count.try_set(1)?;
            session.charges = Some((count, partitions));
        }
        if sessions.len() >= self.limits.max(Limit::NodeShareSessions, user) {
            sessions.retain(|_, session| !is_idle(session));
        }
        self.limits.check(Limit::NodeShareSessions, user, sessions.len() + 1)?;
        Ok(session)
    }

    /// Takes out the sessions that end with a connection.
    pub fn take_of(&self, connection: ConnectionKey) -> Vec<(SessionKey, ShareSession)> {
        let mut sessions = self.sessions.lock();
        sessions.extract_if(|_, session| session.connection == Some(connection)).collect()
    }

    /// Keeps a session for the next request.
    pub fn keep(&self, key: SessionKey, mut session: ShareSession, now: Timestamp) {
        session.epoch = if session.epoch == i32::MAX { 1 } else { session.epoch + 1 };
        session.last_used = now;
        self.sessions.lock().insert(key, session);
    }
}

#[cfg(test)]
mod tests {
    use vltava_metadata::limits::Maxima;

    use super::*;

    fn sessions(maxima: Maxima) -> ShareSessions {
        ShareSessions::new(Arc::new(UserLimits::new(maxima)))
    }

    fn key(member: &str) -> SessionKey {
        ("g".to_owned(), member.to_owned())
    }

    #[test]
    fn session_requires_consecutive_epochs_and_free_capacity() {
        let sessions = sessions(Maxima::unlimited().with(Limit::NodeShareSessions, 2));
        let take = |epoch| sessions.take(Sender::NODE, &key("m"), epoch, Timestamp(0));
        assert_eq!(take(1).err(), Some(ErrorCode::ShareSessionNotFound));
        for epoch in [0, 1, 2] {
            sessions.keep(key("m"), take(epoch).unwrap(), Timestamp(0));
        }
        assert_eq!(take(2).err(), Some(ErrorCode::InvalidShareSessionEpoch));
        take(EPOCH_FINAL).unwrap();
        assert_eq!(take(3).err(), Some(ErrorCode::ShareSessionNotFound));
        for number in 0..2 {
            sessions.keep(key(&number.to_string()), ShareSession::default(), Timestamp(number));
        }
        assert_eq!(take(0).err(), Some(ErrorCode::ShareSessionLimitReached));
        assert!(sessions.take(Sender::NODE, &key("m"), 0, Timestamp(EVICTION_MS)).is_ok());
    }

    #[test]
    fn sessions_of_a_user_count_also_during_their_requests() {
        let maxima = Maxima::unlimited().with(Limit::ShareSessions, 2);
        let sessions = sessions(maxima.with(Limit::SharePartitions, 1));
        let begin = |user, member| {
            sessions.take(
                Sender { user, is_limited: true, is_node: false },
                &key(member),
                0,
                Timestamp(0),
            )
        };
        let add_partition = |session: &mut ShareSession| {
            let id = (TopicId::ZERO, PartitionIndex(0));
            let end = None;
            session.partitions.push(SessionPartition {
                id,
                end,
                wants_candidates: false,
                added_at: Timestamp(0),
            });
            session.count_partitions()
        };
        let (mut first, mut second) = (begin("a", "1").unwrap(), begin("a", "2").unwrap());
        assert_eq!(begin("a", "3").err(), Some(ErrorCode::ShareSessionLimitReached));
        assert_eq!(add_partition(&mut first), Ok(()));
        assert_eq!(add_partition(&mut second), Err(ErrorCode::ShareSessionLimitReached));
        assert_eq!(add_partition(&mut begin("b", "3").unwrap()), Ok(()));
        sessions.keep(key("1"), first, Timestamp(0));
        assert_eq!(add_partition(&mut begin("a", "1").unwrap()), Ok(()), "it replaces the first");
    }
}
