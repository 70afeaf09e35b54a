//! The permit and the memory of a query, and what it keeps of them while it is idle.
//!
//! A query is idle while it waits for its client, or for new records. It then holds only the memory that it
//! uses, and holds that in the pool of sessions, for which nothing waits. If it does not fit there, it keeps
//! its place. If its client then reads nothing while another query waits for that place, it fails.
//!
//! **Invariant:** a query computes only with its whole place. It waits for that as a new query does, so idle
//! queries cannot block each other.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use vltava_base::resources::{Reservation, Use};
use vltava_sql::response::Line;
use vltava_sql::{Plan, is_catalog_topic, is_computed_topic};

use super::capacity::Activity;
use super::session::{ADMISSION_WAIT, SAMPLES_PER_QUERY, SHORT_ADMISSION_WAIT, Session, Stop};

/// An estimate of what an idle query holds besides its run and its rows: its stack, and unread lines.
const IDLE_BYTES: usize = 256 << 10;
/// Idle queries leave one part in this many of a user's memory for sessions to prepared statements.
const STATEMENTS_PART: usize = 4;
/// How often `EMIT CHANGES` asks for its memory.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Allows a query to run until it is dropped.
pub(super) struct QueryPlace {
    kind: Kind,
    /// The memory of the query while it runs.
    pub(super) bytes: usize,
    held: Mutex<Held>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Scan,
    Stream,
    /// It reads only the catalog. It needs no permit, so that a tool can connect beside long scans.
    Catalog,
}

struct Held {
    permit: Option<Reservation>,
    memory: Vec<Reservation>,
    is_idle: bool,
}

impl QueryPlace {
    /// Waits for the place of a new query. The memory of its `lookups` becomes a part of that.
    pub(super) fn new(
        session: &Session,
        plan: &Plan,
        is_stream: bool,
        lookups: Vec<Reservation>,
    ) -> Result<Self, Stop> {
        let mut bytes = session.query_bytes();
        let topics = || plan.reads.iter().map(|input| input.topic.as_str());
        let kind = if is_stream {
            Kind::Stream
        } else if topics().all(is_computed_topic) && topics().any(is_catalog_topic) {
            if !session.access().memory(Use::Queries).has(bytes) {
                bytes /= SAMPLES_PER_QUERY;
            }
            Kind::Catalog
        } else {
            Kind::Scan
        };
        let found: usize = lookups.iter().map(Reservation::amount).sum();
        let mut held = kind.admit(session, bytes.saturating_sub(found))?;
        held.memory.extend(lookups);
        Ok(Self { kind, bytes, held: Mutex::new(held) })
    }

    /// Makes it the place of an idle query that uses this many bytes, if it can. Returns whether it is idle.
    pub(super) fn pause(&self, session: &Session, used: usize) -> bool {
        let mut held = self.held.lock();
        let pool = session.access().memory(Use::SqlSessions);
        let per_user = Use::SqlSessions.limits(pool.total()).per_user;
        let bytes = used + IDLE_BYTES;
        let needed = bytes + per_user / STATEMENTS_PART;
        if held.is_idle || needed > per_user || !pool.has(needed) {
            return held.is_idle;
        }
        let Ok(memory) = pool.try_reserve(bytes) else { return false };
        // A cursor has its permit already. `EMIT CHANGES` keeps its own, which no other kind of query needs.
        if session.idle_permit.is_some() {
            held.permit = None;
        } else if self.kind != Kind::Stream {
            let Ok(permit) = session.capacity.pool(Activity::Idle).try_reserve(1) else {
                return false;
            };
            held.permit = Some(permit);
        }
        held.memory = vec![memory];
        held.is_idle = true;
        true
    }

    pub(super) fn is_idle(&self) -> bool {
        self.held.lock().is_idle
    }

    /// Whether something waits for the permit or the memory that the query holds.
    pub(super) fn is_awaited(&self) -> bool {
        let held = self.held.lock();
        held.permit.iter().chain(&held.memory).any(Reservation::is_awaited)
    }

    /// Waits for the whole place, if the query is idle. `EMIT CHANGES` waits without a limit.
    pub(super) fn resume(&self, session: &mut Session) -> Result<(), Stop> {
        if !self.is_idle() {
            return Ok(());
        }
        if self.kind != Kind::Stream {
            let admitted = self.kind.admit(session, self.bytes)?;
            *self.held.lock() = admitted;
            return Ok(());
        }
        let pool = session.access().memory(Use::Queries);
        // In the queue, it would take all free memory, and a running write that needs more would fail.
        let acquire = || pool.acquire_last(self.bytes, RETRY_PAUSE);
        let memory = if let Ok(memory) = session.wait(timeout(SHORT_ADMISSION_WAIT, acquire()))? {
            memory
        } else {
            let warning = "the changes are delayed until other queries return their memory";
            session.send(&Line::Warning(warning.to_owned()))?;
            // While this waits for the client, it must not count as waiting for memory.
            session.flush()?;
            session.wait(acquire())?
        };
        let mut held = self.held.lock();
        held.memory = vec![memory];
        held.is_idle = false;
        Ok(())
    }
}

impl Kind {
    fn admit(self, session: &Session, bytes: usize) -> Result<Held, Stop> {
        let now = Instant::now();
        let reserve = |activity, kind, wait| session.reserve_permit(activity, kind, now + wait);
        let permit = match self {
            Self::Scan => Some(reserve(Activity::Query, "queries", ADMISSION_WAIT)?),
            Self::Stream => {
                Some(reserve(Activity::Stream, "queries with EMIT CHANGES", SHORT_ADMISSION_WAIT)?)
            }
            Self::Catalog => None,
        };
        let memory = vec![session.reserve_memory(bytes, now + ADMISSION_WAIT)?];
        Ok(Held { permit, memory, is_idle: false })
    }
}
