//! Portals, which are statements with their arguments and their progress. A cursor is a portal, too.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use vltava_base::resources::Reservation;
use vltava_query::{Options, Prepared, Response};
use vltava_sql::ast::Statement;
use vltava_sql::response::Line;
use vltava_sql::{Argument, Span, SqlError, SqlState};

use super::statement::{Command, Parsed};
use super::{Session, Stop, error, sleep_until, wait};
use crate::values::{self, CopyWriter};

/// The longest time for which `FETCH` collects changes.
const FETCH_WAIT: Duration = Duration::from_secs(1);
/// After this time without a further row or change, the client gets those that have arrived.
const CHANGE_WAIT: Duration = Duration::from_millis(5);
/// After this many rows, other tasks get a turn.
const ROWS_PER_TURN: u64 = 256;
/// An estimate of the memory of a portal, without its arguments. A query reserves its own memory.
const PORTAL_BYTES: usize = 1 << 10;
/// An estimate of the rows that can wait in a named portal after its query has released that memory.
const WAITING_ROWS_BYTES: usize = 64 << 10;

pub(super) struct Portal {
    pub(super) parsed: Arc<Parsed>,
    pub(super) formats: Vec<i16>,
    /// Its number in the order of opening, from 1.
    pub(super) number: u64,
    /// Whether it stays open after a commit.
    pub(super) is_held: bool,
    is_named: bool,
    /// The rows that `FETCH` or `SHOW` has sent.
    pub(super) sent: u64,
    /// For the query of a `COPY`.
    pub(super) copy: Option<Box<CopyWriter>>,
    /// They are taken when it starts.
    arguments: Option<Vec<Argument>>,
    /// `None` before the start and after the end.
    response: Option<Response>,
    memory: Option<Reservation>,
}

/// How the execution of a portal has ended.
pub(super) enum Outcome {
    Empty,
    /// It has reached the row limit of the Execute message.
    Suspended,
    /// With the command tag.
    Complete(String),
    /// Its tag [waits](super::writes) for the commit, or for the next statement.
    Unreported,
}

impl Portal {
    pub(super) fn new(parsed: Arc<Parsed>, arguments: Vec<Argument>, formats: Vec<i16>) -> Self {
        let arguments = Some(arguments);
        Self {
            parsed,
            formats,
            number: 0,
            is_held: false,
            is_named: false,
            sent: 0,
            copy: None,
            arguments,
            response: None,
            memory: None,
        }
    }

    /// Fails the second time, so that no statement takes effect twice.
    pub(super) fn take_arguments(&mut self) -> Result<Vec<Argument>, SqlError> {
        self.arguments.take().ok_or_else(|| {
            error(
                SqlState::ObjectNotInPrerequisiteState,
                "the portal has already run",
                "bind it again",
            )
        })
    }
}

impl Session {
    /// Prepares a portal for being kept under a name.
    pub(super) fn open(&mut self, name: &str, mut portal: Portal) -> Result<Portal, SqlError> {
        if name.is_empty() {
            self.portals.remove("");
        } else if self.portals.contains_key(name) {
            let message = format!("cursor \"{name}\" already exists");
            return Err(error(SqlState::DuplicateCursor, message, ""));
        }
        let mut bytes = PORTAL_BYTES
            + portal.parsed.unreserved_bytes()
            + size_of_val(portal.formats.as_slice());
        for argument in portal.arguments.iter().flatten() {
            bytes += size_of::<Argument>() + argument.text.as_ref().map_or(0, String::len);
        }
        if !name.is_empty() && portal.parsed.query().is_some() {
            bytes += WAITING_ROWS_BYTES;
        }
        portal.memory = self.reserve(name, bytes)?;
        self.opened += 1;
        portal.number = self.opened;
        portal.is_named = !name.is_empty();
        Ok(portal)
    }

    /// Opens a cursor. One with `EMIT CHANGES` sees every record that is written after this has returned. Any
    /// other must see none of those, so this waits for its first row: until then, its query may start again.
    pub(super) async fn declare(
        &mut self,
        name: &str,
        is_held: bool,
        query: &Arc<Prepared>,
        declaration: &mut Portal,
    ) -> Result<(), Stop> {
        if !is_held {
            self.transaction.require_block("a cursor without WITH HOLD")?;
        }
        let parsed =
            Parsed::new(&declaration.parsed.text, Command::Sql(Arc::clone(query)), &[], &[]);
        let cursor = Portal::new(Arc::new(parsed), declaration.take_arguments()?, Vec::new());
        let mut cursor = self.open(name, cursor)?;
        cursor.is_held = is_held;
        let mut response = self.start(query, cursor.take_arguments()?, true).await?;
        let mut has_started = false;
        while !has_started {
            let next = wait(&mut self.connection, self.deadline, response.peek()).await?;
            if matches!(next, Some(Line::Row(_) | Line::End {})) {
                break;
            }
            let line = response.next().await;
            has_started = matches!(line, Some(Line::Following {}));
            self.report(line)?;
        }
        cursor.response = Some(response);
        self.portals.insert(name.to_owned(), cursor);
        Ok(())
    }

    pub(super) async fn start(
        &mut self,
        prepared: &Arc<Prepared>,
        arguments: Vec<Argument>,
        is_cursor: bool,
    ) -> Result<Response, Stop> {
        if !self.transaction.writes.is_empty() {
            self.warn("this statement does not see the uncommitted writes of its transaction");
        }
        let uncommitted = self.transaction.writes.topics();
        let options = Options { uncommitted, is_cursor, ..self.settings.options() };
        let work = Box::pin(self.client.execute(prepared, arguments, &options));
        Ok(wait(&mut self.connection, self.deadline, work).await??)
    }

    /// Sends the next rows of a cursor, and returns their number. A cursor that fails is closed.
    pub(super) async fn fetch(
        &mut self,
        name: &str,
        formats: &[i16],
        rows_max: u64,
    ) -> Result<u64, Stop> {
        let mut cursor = self.portals.remove(name).ok_or_else(|| missing(name))?;
        let sent = match self.send_rows(&mut cursor, formats, rows_max, Some(FETCH_WAIT)).await {
            // The position is one in the text of `DECLARE`.
            Err(Stop::Failed(it)) => return Err(SqlError { span: Span::default(), ..it }.into()),
            sent => sent?,
        };
        self.portals.insert(name.to_owned(), cursor);
        Ok(sent)
    }

    /// Sends up to `rows_max` rows, and returns their number. With a `timeout`, `EMIT CHANGES` sends only
    /// those that are available.
    pub(super) async fn send_rows(
        &mut self,
        portal: &mut Portal,
        formats: &[i16],
        rows_max: u64,
        timeout: Option<Duration>,
    ) -> Result<u64, Stop> {
        let Some((prepared, columns)) = portal.parsed.query() else {
            return Err(error(
                SqlState::FeatureNotSupported,
                "the portal is not a query",
                "use DECLARE",
            )
            .into());
        };
        values::check_formats(formats, columns.len())?;
        if let Some(arguments) = portal.arguments.take() {
            // Drivers implement their cursors in this way.
            let is_cursor = portal.is_named && rows_max != u64::MAX;
            portal.response = Some(self.start(prepared, arguments, is_cursor).await?);
        }
        let is_stream = emits_changes(prepared);
        let end = timeout.filter(|_| is_stream).map(|it| Instant::now() + it);
        let style = self.settings.interval_style();
        let mut sent = 0_u64;
        let mut skipped = 0_u64;
        let mut pause = end;
        while sent < rows_max && end.is_none_or(|end| Instant::now() < end) {
            let Some(response) = &mut portal.response else { break };
            let line = tokio::select! {
                biased;
                line = wait(&mut self.connection, self.deadline, response.next()) => line?,
                () = sleep_until(pause) => {
                    if end.is_some() {
                        break;
                    }
                    self.connection.flush().await?;
                    pause = None;
                    continue;
                }
            };
            match line {
                Some(Line::Row(row) | Line::Change(row)) => {
                    let json = row.value.as_ref().map_or("{}", |it| it.get());
                    match values::data_row(json, columns, formats, style) {
                        Ok(row) => {
                            match &mut portal.copy {
                                Some(writer) => self.connection.send(&writer.row(&row)),
                                None => self.connection.send(&row),
                            }
                            sent += 1;
                        }
                        Err(misfit) if self.settings.options().tolerance.skips_errors => {
                            if skipped == 0 {
                                self.warn(&format!("skipped a row: {}", misfit.message));
                            }
                            skipped += 1;
                        }
                        Err(misfit) => return Err(misfit.into()),
                    }
                    if (sent + skipped).is_multiple_of(ROWS_PER_TURN) {
                        self.let_others_run().await?;
                    }
                }
                Some(Line::End {}) => portal.response = None,
                Some(Line::Following {}) if rows_max == u64::MAX && portal.copy.is_none() => self
                    .notify(
                        "most clients show no rows until a query ends; to follow changes, write \
                     DECLARE c CURSOR FOR before the query, and repeat FETCH 100 FROM c",
                    ),
                other => self.report(other)?,
            }
            self.connection.flush_if_full().await?;
            if is_stream && (sent > 0 || end.is_none()) || sent > 0 && pause.is_none() {
                pause = Some(Instant::now() + CHANGE_WAIT);
            }
        }
        if skipped > 1 {
            self.warn(&format!("skipped {skipped} rows whose values do not fit their columns"));
        }
        Ok(sent)
    }
}

fn emits_changes(prepared: &Prepared) -> bool {
    matches!(prepared.statement, Statement::Select { emit_changes: true, .. })
}

pub(super) fn missing(name: &str) -> SqlError {
    let help = "a cursor or a portal is closed when it fails, and when its transaction ends";
    error(SqlState::InvalidCursorName, format!("cursor \"{name}\" does not exist"), help)
}
