//! The thread of one request, and its limits.
//!
//! **Invariant:** it computes only in [`Session::compute`], which charges its CPU time. It waits only in
//! [`Session::wait`], which ends it when its connection closes or a permission is removed. Only a change of a
//! pipeline, and a sample that waits for memory, outlast the connection.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::panic::resume_unwind;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use vltava_access::Access;
use vltava_access::freshness::Tolerance;
use vltava_access::visible::{RECORDS_HIDDEN, shows_records};
use vltava_base::limits::quotas::ClientQuota;
use vltava_base::resources::{Exhausted, Reservation, Use};
use vltava_base::tasks::spawn_blocking;
use vltava_metadata::quotas::QuotaKey;
use vltava_metadata::security::acl::{ResourceType, command};
use vltava_metadata::security::{Operation, Resource};
use vltava_port::set_niceness;
use vltava_schemas::wire::SchemaKey;
use vltava_sql::response::Line;
use vltava_sql::run::RunError;
use vltava_sql::{Fallback, Span, SqlError, SqlState};
use vltava_statements::SqlAccess;
use vltava_streams::PipelineReport;
use vltava_streams::log_access::schemas::{NoSchema, Registered, SchemaRequest};

use super::capacity::{Activity, Capacity};
use super::place::QueryPlace;
use crate::FrontEnd;

/// How long a query or a sample waits for earlier ones to end.
pub(super) const ADMISSION_WAIT: Duration = Duration::from_secs(20);
/// The same for an optional check. `EMIT CHANGES` waits this long for the permit of a client that has left.
pub(super) const SHORT_ADMISSION_WAIT: Duration = Duration::from_secs(2);
/// A sample has no state and no rows, so it reserves the memory of a query divided by this.
pub(super) const SAMPLES_PER_QUERY: usize = 4;
/// The CPU time that a request may use at the priority of the broker, so that a small one does not wait.
pub(super) const OWN_TIME_MAX: Duration = Duration::from_millis(1);
/// A longer wait for a quota is reported.
const THROTTLE_REPORTED: Duration = Duration::from_millis(100);
/// A query is idle once its client has read nothing for this long.
const IDLE_TIME: Duration = Duration::from_millis(250);
/// How long a query whose client reads nothing may keep a place for which another query waits.
const BLOCKING_TIME_MAX: Duration = Duration::from_secs(5);
/// Lines are sent once they are this long together.
const CHUNK_BYTES: usize = 64 << 10;

/// Why a request ends early.
#[derive(Debug)]
pub(super) enum Stop {
    Failed(SqlError),
    Disconnected,
    /// See [`RunError::Repeat`].
    Repeat(Fallback),
}

impl Stop {
    /// A failure that no word of the text has caused.
    pub(super) fn failed(message: impl Display, help: impl Display) -> Self {
        Self::failed_with(SqlState::SystemError, message, help)
    }

    /// The same with a specific SQLSTATE.
    pub(super) fn failed_with(state: SqlState, message: impl Display, help: impl Display) -> Self {
        Self::Failed(SqlError::new(Span::default(), message, help).with_state(state))
    }
}

impl From<SqlError> for Stop {
    fn from(error: SqlError) -> Self {
        Self::Failed(error)
    }
}

impl From<RunError> for Stop {
    fn from(error: RunError) -> Self {
        match error {
            RunError::Repeat(fallback) => Self::Repeat(fallback),
            error => Self::failed_with(error.state(), error, ""),
        }
    }
}

/// Allows a sample to run until it is dropped.
pub(super) struct Place {
    _permit: Reservation,
    _memory: Reservation,
}

/// A request in progress. Its methods block.
pub(super) struct Session {
    access: Access,
    runtime: Handle,
    pub(super) capacity: Capacity,
    front_end: FrontEnd,
    sender: mpsc::Sender<Vec<Line>>,
    unsent: Vec<Line>,
    unsent_bytes: usize,
    /// The place of a query that is about to be repeated, which need not wait for admission again.
    pub(super) kept_place: Option<Arc<QueryPlace>>,
    /// The place of its latest query.
    pub(super) place: Weak<QueryPlace>,
    /// While that query sends rows and may become idle: the bytes that it uses meanwhile.
    pub(super) idle_bytes: Option<usize>,
    /// The topics that it has read.
    pub(super) topics: Vec<String>,
    /// The secrets that its latest query uses.
    pub(super) secrets: Vec<String>,
    /// The schemas of which it has warned.
    rejected_schemas: BTreeSet<SchemaKey>,
    /// What [`Self::warn`] has sent.
    warnings: BTreeSet<String>,
    /// The CPU time that it has charged.
    worked: Duration,
    pub(super) quota: Arc<ClientQuota>,
    has_reported_quota: bool,
    /// Why the lookup of its statement has already given way to a scan.
    pub(super) must_scan: Option<String>,
    /// For a cursor: the permit with which its query can become idle.
    pub(super) idle_permit: Option<Reservation>,
    /// The value of `vltava.dialect`. `None` stands for the cluster's.
    pub(super) dialect: Option<u16>,
    /// See [`Client::tolerance`](crate::Client::tolerance).
    pub(super) tolerance: Tolerance,
}

impl Session {
    /// `capacity` must be that of the caller. The receiver gets the lines of the response.
    pub(super) fn new(
        access: Access,
        capacity: Capacity,
        front_end: FrontEnd,
    ) -> (Self, mpsc::Receiver<Vec<Line>>) {
        // One place is for the last line, so that a finished statement holds no thread.
        let (sender, lines) = mpsc::channel(2);
        let runtime = Handle::current();
        let worked = Duration::ZERO;
        let session = Self {
            quota: access.quota(front_end.client_id),
            has_reported_quota: false,
            must_scan: None,
            idle_permit: None,
            dialect: None,
            tolerance: Tolerance::default(),
            access,
            runtime,
            capacity,
            front_end,
            sender,
            unsent: Vec::new(),
            unsent_bytes: 0,
            kept_place: None,
            place: Weak::new(),
            idle_bytes: None,
            topics: Vec::new(),
            secrets: Vec::new(),
            rejected_schemas: BTreeSet::new(),
            warnings: BTreeSet::new(),
            worked,
        };
        (session, lines)
    }

    /// Starts the thread. It sends the lines of `statements`, and then the last line, which they return.
    pub(super) fn spawn(
        mut self,
        statements: impl FnOnce(&mut Self) -> Result<Line, Stop> + Send + 'static,
    ) {
        drop(spawn_blocking(move || {
            // This fails if the client has left.
            let Ok(place) = self.sender.clone().try_reserve_owned() else { return };
            // Unsent lines are dropped. They may be rows that the caller may no longer read.
            match statements(&mut self) {
                Ok(last) => drop(place.send(vec![last])),
                Err(Stop::Failed(error)) => drop(place.send(vec![Line::Error(error)])),
                Err(Stop::Disconnected) => {}
                Err(Stop::Repeat(_)) => unreachable!("`Query::complete` repeats its query"),
            }
            vltava_sql::free_thread_buffers();
        }));
    }

    pub(super) fn access(&self) -> &Access {
        &self.access
    }

    pub(super) fn sql(&self) -> SqlAccess<'_> {
        SqlAccess(&self.access)
    }

    /// The reports that the caller may see, and the nodes that did not respond.
    pub(super) fn reports(
        &self,
        name: Option<String>,
    ) -> Result<(Vec<PipelineReport>, Vec<i32>), Stop> {
        self.wait(self.front_end.reports.0.with_access(self.access.clone()).pipeline_reports(name))
    }

    /// Waits for a future, which must be cancel-safe.
    pub(super) fn wait<T>(&self, future: impl Future<Output = T>) -> Result<T, Stop> {
        let done = self.runtime.block_on(async {
            tokio::select! {
                biased;
                () = self.sender.closed() => Err(Stop::Disconnected),
                done = future => Ok(done),
            }
        })?;
        self.topics.iter().try_for_each(|topic| self.check_read(topic, Span::default()))?;
        if let Some(secret) =
            self.secrets.iter().find(|it| !self.access().metadata().may_use_secret(it))
        {
            let message = format!("the permission to use the secret {secret} was revoked");
            return Err(Stop::failed_with(SqlState::InsufficientPrivilege, message, ""));
        }
        Ok(done)
    }

    pub(super) fn sleep(&self, time: Duration) -> Result<(), Stop> {
        self.wait(tokio::time::sleep(time))
    }

    /// Waits for a change, even if the client leaves: only a node that stops may leave it half done.
    pub(super) fn complete<T>(&self, change: impl Future<Output = T>) -> Result<T, Stop> {
        let mut shutdown = self.front_end.shutdown.subscribe();
        self.runtime.block_on(async {
            tokio::select! {
                biased;
                _ = shutdown.wait_for(|is_requested| *is_requested) => Err(Stop::Disconnected),
                done = change => Ok(done),
            }
        })
    }

    /// Computes in this thread. A query does little here, and most on the stream threads.
    pub(super) fn work<T>(&mut self, work: impl FnOnce() -> T) -> Result<T, Stop> {
        self.compute(None, work)
    }

    /// Computes at the priority of the stream threads, but not on them, so it may wait or take long. For a
    /// sample, the caller holds the permit from [`Session::admit_sample`] or [`Access::admit_reader`].
    pub(super) fn work_long<T: Send>(
        &mut self,
        work: impl FnOnce() -> T + Send,
    ) -> Result<T, Stop> {
        if self.worked < OWN_TIME_MAX {
            return self.work(work);
        }
        let niceness = self.access.config().streams_niceness;
        let quota = Arc::clone(&self.quota);
        // This thread returns to a pool, and could not raise its priority again.
        let work = move || {
            // The stream threads log the same failure.
            _ = set_niceness(niceness);
            let done = work();
            quota.charge_time(cpu_time());
            done
        };
        let done = self.work(|| {
            thread::scope(|scope| {
                let thread = thread::Builder::new().name("sql".to_owned());
                thread
                    .spawn_scoped(scope, work)
                    .map(|it| it.join().unwrap_or_else(|it| resume_unwind(it)))
            })
        })?;
        done.map_err(|error| Stop::failed(format!("cannot start a thread: {error}"), "try again"))
    }

    /// Computes something whose cost does not depend on records, in its turn.
    pub(super) fn prepare<T>(&mut self, work: impl FnOnce() -> T) -> Result<T, Stop> {
        self.compute(Some(Activity::Prepare), work)
    }

    /// The CPU time of all that it has computed in this thread.
    pub(super) fn cpu_time(&self) -> Duration {
        self.worked
    }

    fn compute<T>(
        &mut self,
        activity: Option<Activity>,
        work: impl FnOnce() -> T,
    ) -> Result<T, Stop> {
        self.await_quota(QuotaKey::RequestPercentage)?;
        let _permit = if let Some(activity) = activity {
            Some(self.wait(self.capacity.pool(activity).acquire(1))?)
        } else {
            // Work that never waits must still end with the connection or a permission.
            self.wait(std::future::ready(None))?
        };
        let started = cpu_time();
        let done = work();
        let took = cpu_time().saturating_sub(started);
        self.quota.charge_time(took);
        self.worked += took;
        Ok(done)
    }

    /// Charges records that were read, once the caller's quota admits more.
    pub(super) fn charge_read(&mut self, bytes: usize) -> Result<(), Stop> {
        self.await_quota(QuotaKey::ConsumerByteRate)?;
        self.quota.charge(QuotaKey::ConsumerByteRate, bytes as f64);
        Ok(())
    }

    /// Charges records that will be written.
    pub(super) fn charge_write(&self, bytes: usize) {
        self.quota.charge(QuotaKey::ProducerByteRate, bytes as f64);
    }

    /// Waits while a quota is used up, and says so once.
    pub(super) fn await_quota(&mut self, key: QuotaKey) -> Result<(), Stop> {
        let delay = self.quota.throttle(key);
        if delay.is_zero() {
            return Ok(());
        }
        if delay >= THROTTLE_REPORTED && !std::mem::replace(&mut self.has_reported_quota, true) {
            self.send(&Line::Warning(format!("the quota {} slows this down", key.name())))?;
            self.flush()?;
        }
        self.wait(self.quota.wait())
    }

    /// Reserves the place of a sample. On the smallest node, it still fits beside a query of the same user.
    pub(super) fn admit_sample(&self) -> Result<Place, Stop> {
        self.reserve_sample(ADMISSION_WAIT)
    }

    /// Like [`Session::admit_sample`], for a check without which the statement still succeeds.
    pub(super) fn admit_check(&self) -> Result<Place, Stop> {
        self.reserve_sample(SHORT_ADMISSION_WAIT)
    }

    fn reserve_sample(&self, timeout: Duration) -> Result<Place, Stop> {
        let bytes = self.query_bytes() / SAMPLES_PER_QUERY;
        let deadline = Instant::now() + timeout;
        let kind = "of the statements that sample a topic";
        let permit = self.reserve_permit(Activity::Sample, kind, deadline)?;
        Ok(Place { _permit: permit, _memory: self.reserve_memory(bytes, deadline)? })
    }

    pub(super) fn reserve_permit(
        &self,
        activity: Activity,
        kind: &str,
        deadline: Instant,
    ) -> Result<Reservation, Stop> {
        let permit = self.wait(self.capacity.pool(activity).reserve(1, deadline))?;
        permit.map_err(|exhausted| {
            let message = match exhausted {
                Exhausted::User(most) => format!("this user already runs {most} {kind}"),
                Exhausted::Node(most) => format!("this node already runs {most} {kind}"),
            };
            Stop::failed_with(
                SqlState::InsufficientResources,
                message,
                "try again, close a cursor, or use another node",
            )
        })
    }

    pub(super) fn reserve_memory(
        &self,
        bytes: usize,
        deadline: Instant,
    ) -> Result<Reservation, Stop> {
        let pool = self.access().memory(Use::Queries);
        self.wait(pool.reserve(bytes, deadline))?.map_err(|exhausted| {
            let help = "end another query, use another node, or raise memory.bytes";
            let cause = "other open queries hold the memory that this one needs";
            Stop::failed_with(SqlState::OutOfMemory, format!("{cause}: {exhausted} bytes"), help)
        })
    }

    /// The most memory of a query: its state, its rows, and the records that it has not processed yet.
    pub(super) fn query_bytes(&self) -> usize {
        self.access().resources().query_bytes()
    }

    /// Fails unless the caller may read a topic. From now on, the session ends with that permission.
    pub(super) fn begin_reading(&mut self, topic: &str, span: Span) -> Result<(), Stop> {
        if !shows_records(self.access()) {
            return Err(Stop::failed_with(SqlState::InsufficientPrivilege, RECORDS_HIDDEN, ""));
        }
        self.check_read(topic, span)?;
        if !self.topics.iter().any(|known| known == topic) {
            self.topics.push(topic.to_owned());
        }
        Ok(())
    }

    fn check_read(&self, topic: &str, span: Span) -> Result<(), SqlError> {
        self.access().metadata().check(Operation::Read, Resource::Topic(topic.into())).map_err(
            |_| {
                let permission = command::permission(Operation::Read, ResourceType::Topic, topic);
                SqlError::new(
                    span,
                    format!("not authorized to read {topic}"),
                    format!("this needs the permission `{permission}`"),
                )
                .with_state(SqlState::InsufficientPrivilege)
            },
        )
    }

    /// The schema that a record names, or why there is none. One that cannot be used gives a warning.
    pub(super) fn schema(
        &mut self,
        key: SchemaKey,
        subject: String,
    ) -> Result<Result<Registered, NoSchema>, Stop> {
        let found =
            self.wait(self.access().request_schema(&SchemaRequest::Named { key, subject }))?;
        match &found {
            Err(NoSchema::Rejected(reason)) if self.rejected_schemas.insert(key) => {
                let warning = format!("the records with the schema {key} cannot be read: {reason}");
                self.send(&Line::Warning(warning)).map(|()| found)
            }
            Ok(_) | Err(NoSchema::Missing | NoSchema::Rejected(_)) => Ok(found),
            Err(NoSchema::Unavailable(reason)) => {
                Err(Stop::failed(format!("cannot get the schema {key}: {reason}"), "try again"))
            }
        }
    }

    /// Sends a warning of a write, but only once, because a write may be repeated.
    pub(super) fn warn(&mut self, warning: String) -> Result<(), Stop> {
        if self.warnings.insert(warning.clone()) {
            self.send_owned(Line::Warning(warning))
        } else {
            Ok(())
        }
    }

    /// Sends a line, at the latest with the next [`Session::flush`].
    pub(super) fn send(&mut self, line: &Line) -> Result<(), Stop> {
        self.send_owned(line.clone())
    }

    /// Like [`Session::send`], without a copy.
    pub(super) fn send_owned(&mut self, line: Line) -> Result<(), Stop> {
        self.unsent_bytes += size_of::<Line>();
        if let Line::Row(row) | Line::Change(row) = &line {
            self.unsent_bytes += row.key.as_ref().map_or(0, String::len);
            self.unsent_bytes += row.value.as_ref().map_or(0, |value| value.get().len());
        }
        self.unsent.push(line);
        if self.unsent_bytes < CHUNK_BYTES { Ok(()) } else { self.flush() }
    }

    /// Sends a line during a wait. It overtakes the lines that have not been flushed.
    pub(super) fn send_at_once(&self, line: Line) -> Result<(), Stop> {
        self.room()?.send(vec![line]);
        Ok(())
    }

    pub(super) fn flush(&mut self) -> Result<(), Stop> {
        let lines = std::mem::take(&mut self.unsent);
        let is_large = std::mem::take(&mut self.unsent_bytes) > 2 * CHUNK_BYTES;
        if !lines.is_empty() {
            self.room()?.send(lines);
        }
        if is_large {
            // The query must keep its memory until the front end has passed these lines on. That is so
            // once it has taken a further chunk.
            self.room()?.send(Vec::new());
            drop(self.room()?);
        }
        Ok(())
    }

    /// Waits until the front end can take a chunk. If that takes long, the query becomes idle. One
    /// that cannot become idle fails instead of blocking other queries.
    fn room(&self) -> Result<mpsc::Permit<'_, Vec<Line>>, Stop> {
        if let Some(place) = self.place.upgrade() {
            let mut blocked = Duration::ZERO;
            while self.wait(timeout(IDLE_TIME, self.sender.reserve()))?.is_err() {
                if place.is_idle() || self.idle_bytes.is_some_and(|used| place.pause(self, used)) {
                    break;
                }
                blocked = if place.is_awaited() { blocked + IDLE_TIME } else { Duration::ZERO };
                if blocked >= BLOCKING_TIME_MAX {
                    return Err(Stop::failed_with(
                        SqlState::InsufficientResources,
                        "the query was canceled, because its client had stopped reading while other \
                         queries were waiting",
                        "read the rows without long pauses, select fewer rows, or raise memory.bytes",
                    ));
                }
            }
        }
        self.wait(self.sender.reserve())?.map_err(|_| Stop::Disconnected)
    }
}

/// The CPU time that this thread has used. A wait for memory must not count as work.
pub(super) fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}
