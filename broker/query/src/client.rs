//! Prepared statements, for a front end whose clients need the types of a result before its rows.
//!
//! **Invariant:** a result is complete, or it ends with an error.

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};
use vltava_access::Access;
use vltava_access::freshness::Tolerance;
use vltava_base::limits::quotas::ClientQuota;
use vltava_base::resources::Reservation;
use vltava_base::tasks::{WorkTime, spawn, spawn_blocking};
use vltava_sql::ast::{Insert, Statement};
use vltava_sql::response::Line;
use vltava_sql::{Argument, ColumnType, Span, SqlError, SqlState};
use vltava_statements::SqlAccess;

use super::capacity::{Activity, Capacity};
use super::lookup::Reused;
use super::session::{ADMISSION_WAIT, Session, Stop};
use super::statements::prepared::{self, Options, Prepared};
use super::statements::{copy, write};
use super::writes::{Writes, unknown_outcome};
use crate::FrontEnd;

/// A shorter text is parsed without a permit, so that a client can always roll back or close a cursor.
const SHORT_TEXT_BYTES_MAX: usize = 1024;

/// Runs the statements of one connection. The front end must wait for the quota of processing time, and run
/// its task with [`ClientQuota::metered`].
pub struct Client {
    pub(super) access: Access,
    pub(super) quota: Arc<ClientQuota>,
    capacity: Capacity,
    front_end: FrontEnd,
    /// The dialect of its next queries. With `None`, they follow the cluster's setting.
    pub dialect: Option<u16>,
    /// What the next statement that it prepares accepts of a view whose rows determine its types.
    pub tolerance: Tolerance,
}

/// The lines of a running statement. Dropping it cancels the statement.
#[derive(Debug)]
pub struct Response {
    ready: std::vec::IntoIter<Line>,
    /// `None` once the last line is ready.
    chunks: Option<mpsc::Receiver<Vec<Line>>>,
    /// For the rows of a lookup.
    _memory: Option<Reservation>,
}

impl Client {
    /// A client with the permissions of `access`.
    pub fn new(access: Access, capacity: &Capacity, front_end: FrontEnd) -> Self {
        let quota = access.quota(front_end.client_id);
        let capacity = capacity.of_caller(&access);
        Self { access, quota, capacity, front_end, dialect: None, tolerance: Tolerance::default() }
    }

    /// Parses statements that are separated by semicolons.
    pub async fn parse(&self, text: &str) -> Result<Vec<Statement>, SqlError> {
        if text.len() > vltava_sql::INSERT_BYTES_MAX {
            // This rejects the text without copying it.
            return vltava_sql::parse(text);
        }
        let text = text.to_owned();
        if text.len() > SHORT_TEXT_BYTES_MAX {
            return self
                .call(move |session| Ok(session.prepare(|| vltava_sql::parse(&text))??))
                .await;
        }
        // Even a short text can need most of a thread's stack.
        spawn_blocking(move || vltava_sql::parse(&text)).await.map_err(|_| interrupted())?
    }

    /// Finds the types of a statement's parameters and columns. `types` are those that the client has given.
    pub async fn prepare(
        &self,
        statement: Statement,
        types: &[Option<ColumnType>],
    ) -> Result<Arc<Prepared>, SqlError> {
        if matches!(statement, Statement::Session(_)) {
            return Ok(Arc::new(Prepared::new(statement, types)));
        }
        let types = types.to_vec();
        self.call(move |session| prepared::prepare(session, statement, &types)).await.map(Arc::new)
    }

    /// Starts a statement, with the caller's present permissions.
    ///
    /// Each [`Line::Row`] and [`Line::Change`] has a value with the fields of the statement's columns, also
    /// for a deleted row. There is no [`Line::Rejected`].
    pub async fn execute(
        &self,
        prepared: &Arc<Prepared>,
        arguments: Vec<Argument>,
        options: &Options,
    ) -> Result<Response, SqlError> {
        let dialect = SqlAccess(&self.access).dialect_of(&prepared.statement, self.dialect)?;
        let lookup = prepared.lookup.lock().clone().filter(|_| prepared.dialect == Some(dialect));
        let mut must_scan = None;
        if let Some(lookup) = lookup {
            let (access, Options { tolerance, uncommitted, .. }) = (&self.access, options);
            match lookup.execute(access, &self.quota, &arguments, *tolerance, uncommitted).await {
                Some(Reused::Done(lines, memory)) => {
                    return Ok(Response {
                        ready: lines.into_iter(),
                        chunks: None,
                        _memory: Some(memory),
                    });
                }
                Some(Reused::Failed(error)) => return Err(error),
                Some(Reused::MustScan(reason)) => must_scan = Some(reason),
                None => {}
            }
            *prepared.lookup.lock() = None;
        }
        let prepared = Arc::clone(prepared);
        let options = options.clone();
        let is_cursor = options.is_cursor
            && matches!(prepared.statement, Statement::Select { emit_changes: false, .. });
        // If a cursor found no permit when it becomes idle, it could be canceled in favor of other queries.
        let idle_permit = if is_cursor {
            Some(self.reserve(Activity::Idle, "too many cursors are open").await?)
        } else {
            None
        };
        let thread = self.reserve_thread().await?;
        let (session, chunks) = self.session();
        unmetered(|| {
            session.spawn(move |session| {
                let _thread = thread;
                session.must_scan = must_scan;
                session.idle_permit = idle_permit;
                prepared::execute(session, &prepared, &arguments, &options)
            });
        });
        Ok(Response { ready: Vec::new().into_iter(), chunks: Some(chunks), _memory: None })
    }

    /// Adds the records of a write to `writes`, and returns the number of its rows. If it fails or is
    /// dropped, it adds only its `warnings`.
    pub async fn stage(
        &self,
        prepared: &Arc<Prepared>,
        arguments: Vec<Argument>,
        options: Options,
        writes: &mut Writes,
        warnings: &mut Vec<String>,
    ) -> Result<u64, SqlError> {
        let prepared = Arc::clone(prepared);
        let buffered = writes.memory;
        let options = Options { uncommitted: writes.topics(), ..options };
        let staged = self.call_with_warnings(warnings, move |session| {
            write::stage(session, &prepared, &arguments, &options, buffered)
        });
        writes.add(staged.await?)
    }

    /// Checks a `COPY FROM` before its data is sent, and returns the number of its columns.
    pub async fn check_copy(&self, insert: &Insert) -> Result<usize, SqlError> {
        let prepared = Prepared::new(Statement::Insert(insert.clone()), &[]);
        self.call(move |session| copy::check(session, &prepared)).await
    }

    /// Like [`Self::stage`], for a `COPY FROM`. `memory` is that of `data`, and is held for as long as that.
    pub async fn stage_copy(
        &self,
        insert: &Insert,
        (data, memory): (Vec<u8>, Vec<Reservation>),
        writes: &mut Writes,
        warnings: &mut Vec<String>,
    ) -> Result<u64, SqlError> {
        let mut insert = insert.clone();
        insert.copy.as_mut().expect("the statement is a COPY").data = Some(data);
        let buffered = writes.memory;
        let staged = self.call_with_warnings(warnings, move |session| {
            let _memory = memory;
            let prepared = Prepared::new(Statement::Insert(insert), &[]);
            write::stage(session, &prepared, &[], &Options::default(), buffered)
        });
        writes.add(staged.await?)
    }

    /// Writes all records or none. It continues if the future is dropped, so that no transaction stays open.
    pub async fn commit(&self, writes: Writes) -> Result<(), SqlError> {
        let access = self.access.clone();
        let quota = Arc::clone(&self.quota);
        let (sender, outcome) = oneshot::channel();
        drop(spawn(async move { drop(sender.send(quota.metered(writes.commit(&access)).await)) }));
        outcome.await.unwrap_or_else(|_| Err(unknown_outcome("the commit was interrupted")))
    }

    /// Runs `work` on its own thread, and discards the lines that it sends.
    pub(super) async fn call<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Session) -> Result<T, Stop> + Send + 'static,
    ) -> Result<T, SqlError> {
        self.call_with_warnings(&mut Vec::new(), work).await
    }

    /// Like [`Self::call`], but collects the warnings among those lines, also if `work` fails.
    async fn call_with_warnings<T: Send + 'static>(
        &self,
        warnings: &mut Vec<String>,
        work: impl FnOnce(&mut Session) -> Result<T, Stop> + Send + 'static,
    ) -> Result<T, SqlError> {
        let thread = self.reserve_thread().await?;
        let (mut session, mut chunks) = self.session();
        let done = unmetered(|| {
            spawn_blocking(move || {
                let done = work(&mut session);
                let flushed = session.flush();
                vltava_sql::free_thread_buffers();
                drop((session, thread));
                done.and_then(|done| flushed.map(|()| done))
            })
        });
        while let Some(chunk) = chunks.recv().await {
            for line in chunk {
                if let Line::Warning(warning) = line {
                    warnings.push(warning);
                }
            }
        }
        match done.await {
            Ok(Ok(done)) => Ok(done),
            Ok(Err(Stop::Failed(error))) => Err(error),
            Ok(Err(Stop::Disconnected | Stop::Repeat(_))) | Err(_) => Err(interrupted()),
        }
    }

    fn session(&self) -> (Session, mpsc::Receiver<Vec<Line>>) {
        let (mut session, lines) =
            Session::new(self.access.clone(), self.capacity.clone(), self.front_end.clone());
        session.dialect = self.dialect;
        session.tolerance = self.tolerance;
        (session, lines)
    }

    /// Waits for a permit. `exhausted` is the message of the error if none becomes free.
    async fn reserve(&self, activity: Activity, exhausted: &str) -> Result<Reservation, SqlError> {
        let deadline = tokio::time::Instant::now() + ADMISSION_WAIT;
        self.capacity.pool(activity).reserve(1, deadline).await.map_err(|_| {
            let help = "close a cursor, try again, or use another node";
            SqlError::new(Span::default(), exhausted, help)
                .with_state(SqlState::InsufficientResources)
        })
    }

    async fn reserve_thread(&self) -> Result<Reservation, SqlError> {
        self.reserve(Activity::Thread, "too many statements are running").await
    }
}

impl Response {
    /// The next line. The last one is [`Line::End`], [`Line::Error`] or [`Line::Confirm`]. Cancel-safe.
    pub async fn next(&mut self) -> Option<Line> {
        self.peek().await?;
        self.ready.next()
    }

    /// Waits for the next line, without taking it. Cancel-safe.
    pub async fn peek(&mut self) -> Option<&Line> {
        while self.ready.as_slice().is_empty() {
            let chunk = self.chunks.as_mut()?.recv().await;
            let chunk = chunk.unwrap_or_else(|| vec![Line::Error(interrupted())]);
            if matches!(chunk.last(), Some(Line::End {} | Line::Error(_) | Line::Confirm { .. })) {
                self.chunks = None;
            }
            self.ready = chunk.into_iter();
        }
        self.ready.as_slice().first()
    }

    /// Cancels the statement, and waits until it has undone its changes. Returns its last line if it has
    /// ended by itself, or could not undo them.
    pub async fn cancel(mut self) -> Option<Line> {
        let mut last = self.ready.next_back();
        if let Some(chunks) = &mut self.chunks {
            chunks.close();
            while let Some(mut chunk) = chunks.recv().await {
                last = chunk.pop().or(last);
            }
        }
        last.filter(|line| matches!(line, Line::End {} | Line::Error(_)))
    }
}

/// A response that is complete, with its last line.
impl From<Vec<Line>> for Response {
    fn from(lines: Vec<Line>) -> Self {
        Self { ready: lines.into_iter(), chunks: None, _memory: None }
    }
}

/// Starts the thread of a session. That charges its own time, because it mostly waits.
fn unmetered<T>(start: impl FnOnce() -> T) -> T {
    WorkTime::default().measure(start)
}

fn interrupted() -> SqlError {
    SqlError::new(Span::default(), "the statement was interrupted", "see the log of the node")
        .with_state(SqlState::InternalError)
}
