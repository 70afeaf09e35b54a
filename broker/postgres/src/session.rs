//! A connection after its login: simple and extended queries.
//!
//! ```text
//! Parse ─> statement ─ Bind ─> portal ─ Execute ─> rows        Query does all three for each statement
//! ```
//!
//! **Invariant:** each Query and each Sync gets one `ReadyForQuery`. After an error in an extended query, all
//! messages up to the next Sync are skipped.

mod commands;
mod copy;
mod notices;
mod portal;
mod set_config;
mod settings;
mod statement;
mod transaction;
mod writes;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use pgwire::messages::PgWireFrontendMessage as Message;
use pgwire::messages::data::{NoData, ParameterDescription};
use pgwire::messages::extendedquery::{
    Bind, BindComplete, CloseComplete, Execute, Parse, ParseComplete, PortalSuspended,
    TARGET_TYPE_BYTE_PORTAL, TARGET_TYPE_BYTE_STATEMENT,
};
use pgwire::messages::response::{
    CommandComplete, EmptyQueryResponse, ReadyForQuery, TransactionStatus,
};
use pgwire::messages::startup::ParameterStatus;
use tokio::time::Instant;
use vltava_base::resources::{Pool, Reservation, Use};
use vltava_query::Client;
use vltava_sql::{SqlError, SqlState};

use self::portal::{Outcome, Portal};
use self::settings::Settings;
use self::statement::Parsed;
use self::transaction::Transaction;
use crate::connection::{Closed, Connection, Interrupt, shutting_down};
use crate::messages::{Incoming, error};
use crate::values;

/// The unnamed statement and the unnamed portal need no reservation up to this size. So ordinary queries and
/// `DEALLOCATE` still run when the pool is used up.
const UNNAMED_BYTES_FREE: usize = 32 << 10;

struct Session {
    connection: Connection,
    client: Client,
    memory: Pool,
    settings: Settings,
    transaction: Transaction,
    /// The unnamed statement has the empty name, and so has the unnamed portal.
    statements: HashMap<String, Arc<Parsed>>,
    /// They include the cursors.
    portals: HashMap<String, Portal>,
    /// The number of portals that were ever opened.
    opened: u64,
    /// The text to which the position of an error refers.
    text: Option<Arc<str>>,
    /// When the current statement exceeds `statement_timeout`.
    deadline: Option<Instant>,
}

/// Why a message was not handled to its end.
enum Stop {
    Failed(SqlError),
    Closed,
}

impl From<SqlError> for Stop {
    fn from(error: SqlError) -> Self {
        Self::Failed(error)
    }
}

impl From<Interrupt> for Stop {
    fn from(interrupt: Interrupt) -> Self {
        let message = match interrupt {
            Interrupt::Canceled => "the client has canceled the statement",
            Interrupt::Timeout => "the statement has exceeded statement_timeout",
            Interrupt::Shutdown => return shutting_down().into(),
            Interrupt::Closed => return Self::Closed,
        };
        error(SqlState::QueryCanceled, message, "").into()
    }
}

impl From<Closed> for Stop {
    fn from(_: Closed) -> Self {
        Self::Closed
    }
}

/// Handles the messages of a connection until it ends, or its login is `revoked`. An open transaction is then
/// rolled back.
pub(crate) async fn serve(
    mut connection: Connection,
    client: Client,
    parameters: BTreeMap<String, String>,
    revoked: impl Future<Output = SqlError>,
) {
    let (settings, warning) = match Settings::at_startup(&parameters) {
        Ok(started) => started,
        Err(error) => {
            connection.fail(&error).await;
            return;
        }
    };
    let mut session = Session {
        memory: connection.access().memory(Use::SqlSessions),
        transaction: Transaction::new(settings.snapshot(), 0),
        connection,
        client,
        settings,
        statements: HashMap::new(),
        portals: HashMap::new(),
        opened: 0,
        text: None,
        deadline: None,
    };
    if let Some(warning) = warning {
        session.warn(&warning);
    }
    session.send_ready();
    let reason = tokio::select! {
        // In this order, so that a session makes no progress after its login has ended.
        biased;
        reason = revoked => reason,
        () = session.handle_messages() => return,
    };
    session.connection.fail(&reason).await;
}

impl Session {
    async fn handle_messages(&mut self) {
        let mut skips = false;
        while let Ok(incoming) = self.connection.read().await {
            self.start_timeout();
            if !matches!(incoming, Incoming::Message(Message::Sync(_))) {
                self.report_write();
            }
            let (handled, ends_batch) = match incoming {
                Incoming::Message(Message::Sync(_)) => (self.commit_implicit().await, true),
                _ if skips => continue,
                Incoming::Message(Message::Query(it)) => (self.query(it.query.into()).await, true),
                Incoming::Message(message) => (self.extended(message).await, false),
                Incoming::Rejected { is_extended, error } => (Err(error.into()), !is_extended),
            };
            skips = handled.is_err() && !ends_batch;
            match handled {
                Ok(()) => {}
                Err(Stop::Closed) => return,
                Err(Stop::Failed(error)) => {
                    self.send_error(&error);
                    self.abort();
                }
            }
            self.text = None;
            self.shrink();
            if ends_batch {
                self.send_ready();
                if self.connection.flush().await.is_err() {
                    return;
                }
            }
        }
    }

    fn send_ready(&mut self) {
        for (name, value) in self.settings.take_unreported() {
            self.connection.send(&ParameterStatus::new(name.to_owned(), value));
        }
        self.connection.send(&ReadyForQuery::new(self.transaction.status));
        if self.transaction.status != TransactionStatus::Idle {
            self.connection.idle_timeout = self.settings.idle_in_transaction_timeout();
        }
    }

    fn send_outcome(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Empty => self.connection.send(&EmptyQueryResponse::new()),
            Outcome::Suspended => self.connection.send(&PortalSuspended::new()),
            Outcome::Complete(tag) => self.connection.send(&CommandComplete::new(tag)),
            Outcome::Unreported => {}
        }
    }

    fn start_timeout(&mut self) {
        self.deadline = self.settings.statement_timeout().map(|it| Instant::now() + it);
    }

    /// Runs a simple query. Its last statement is complete only after the implicit commit.
    async fn query(&mut self, text: Arc<str>) -> Result<(), Stop> {
        self.statements.remove("");
        self.portals.remove("");
        let _memory = self.reserve("", statement::estimated_bytes(&text))?;
        let mut last = None;
        for statement in self.parse_text(&text).await? {
            if let Some(outcome) = last.take() {
                self.send_outcome(outcome);
                self.report_write();
                self.let_others_run().await?;
                self.connection.await_quota().await;
                self.start_timeout();
            }
            let parsed = Arc::new(self.prepare(&text, Some(statement), &[]).await?);
            if !parsed.types.is_empty() {
                let message = "a simple query has no parameters";
                let help = "write the value";
                return Err(error(SqlState::UndefinedParameter, message, help).into());
            }
            let _columns = self.reserve("", parsed.column_bytes())?;
            if let Some(description) = self.row_description(&parsed, &[])? {
                self.connection.send(&description);
            }
            last =
                Some(self.run(&mut Portal::new(parsed, Vec::new(), Vec::new()), u64::MAX).await?);
        }
        self.commit_implicit().await?;
        self.send_outcome(last.unwrap_or(Outcome::Empty));
        Ok(())
    }

    async fn extended(&mut self, message: Message) -> Result<(), Stop> {
        match message {
            Message::Parse(parse) => self.parse(parse).await?,
            Message::Bind(bind) => self.bind(bind)?,
            Message::Describe(it) => self.describe(it.target_type, &it.name.unwrap_or_default())?,
            Message::Execute(execute) => self.execute(execute).await?,
            Message::Close(it) => self.close(it.target_type, &it.name.unwrap_or_default())?,
            Message::Flush(_) => self.connection.flush().await?,
            _ => return Err(invalid_message().into()),
        }
        Ok(())
    }

    async fn parse(&mut self, mut parse: Parse) -> Result<(), Stop> {
        statement::replace_type_query(&mut parse);
        let name = parse.name.unwrap_or_default();
        let text = Arc::<str>::from(parse.query);
        if name.is_empty() {
            self.statements.remove("");
        } else if self.statements.contains_key(&name) {
            let message = format!("prepared statement \"{name}\" already exists");
            return Err(error(SqlState::DuplicatePreparedStatement, message, "").into());
        }
        let memory = self.reserve("", statement::estimated_bytes(&text))?;
        let mut statements = self.parse_text(&text).await?;
        if statements.len() > 1 {
            let message = "a prepared statement cannot contain several statements";
            return Err(error(SqlState::SyntaxError, message, "send them one by one").into());
        }
        let mut parsed = self.prepare(&text, statements.pop(), &parse.type_oids).await?;
        drop(memory);
        parsed.memory = self.reserve(&name, parsed.unreserved_bytes())?;
        self.statements.insert(name, Arc::new(parsed));
        self.connection.send(&ParseComplete::new());
        Ok(())
    }

    fn bind(&mut self, bind: Bind) -> Result<(), SqlError> {
        let parsed =
            Arc::clone(self.statement(bind.statement_name.as_deref().unwrap_or_default())?);
        self.transaction.admit(parsed.session_statement())?;
        let arguments = values::arguments(&bind, &parsed.oids, &parsed.types)?;
        if let Some(columns) = self.columns(&parsed) {
            values::check_formats(&bind.result_column_format_codes, columns.len())?;
        }
        let name = bind.portal_name.unwrap_or_default();
        let portal =
            self.open(&name, Portal::new(parsed, arguments, bind.result_column_format_codes))?;
        self.portals.insert(name, portal);
        self.connection.send(&BindComplete::new());
        Ok(())
    }

    fn describe(&mut self, target: u8, name: &str) -> Result<(), SqlError> {
        let description = match target {
            TARGET_TYPE_BYTE_STATEMENT => {
                let parsed = Arc::clone(self.statement(name)?);
                self.connection.send(&ParameterDescription::new(parsed.oids.clone()));
                self.row_description(&parsed, &[])?
            }
            TARGET_TYPE_BYTE_PORTAL => {
                let portal = self.portals.get(name).ok_or_else(|| portal::missing(name))?;
                self.row_description(&portal.parsed, &portal.formats)?
            }
            _ => return Err(invalid_message()),
        };
        match description {
            Some(description) => self.connection.send(&description),
            None => self.connection.send(&NoData::new()),
        }
        Ok(())
    }

    /// Runs a portal. One that fails is closed, so that it cannot continue after a missing row.
    async fn execute(&mut self, execute: Execute) -> Result<(), Stop> {
        let name = execute.name.unwrap_or_default();
        if let Some(portal) = self.portals.get(&name) {
            self.transaction.admit(portal.parsed.session_statement())?;
        }
        let mut portal = self.portals.remove(&name).ok_or_else(|| portal::missing(&name))?;
        self.text = Some(Arc::clone(&portal.parsed.text));
        let rows_max = if execute.max_rows > 0 { execute.max_rows as u64 } else { u64::MAX };
        let outcome = self.run(&mut portal, rows_max).await?;
        self.portals.entry(name).or_insert(portal);
        self.send_outcome(outcome);
        Ok(())
    }

    fn close(&mut self, target: u8, name: &str) -> Result<(), SqlError> {
        match target {
            TARGET_TYPE_BYTE_STATEMENT => drop(self.statements.remove(name)),
            TARGET_TYPE_BYTE_PORTAL => drop(self.portals.remove(name)),
            _ => return Err(invalid_message()),
        }
        self.connection.send(&CloseComplete::new());
        Ok(())
    }

    /// Reserves the memory of something that is kept under this name.
    fn reserve(&self, name: &str, bytes: usize) -> Result<Option<Reservation>, SqlError> {
        if name.is_empty() && bytes <= UNNAMED_BYTES_FREE {
            return Ok(None);
        }
        self.memory.try_reserve(name.len() + bytes).map(Some).map_err(|exhausted| {
            let cause = "prepared statements, cursors and savepoints hold too much memory";
            let help = "close some, shrink the driver's cache of statements, or raise memory.bytes";
            error(SqlState::OutOfMemory, format!("{cause}: {exhausted} bytes"), help)
        })
    }

    /// Interrupts work that never has to wait, so that it can be canceled and does not block its thread.
    async fn let_others_run(&mut self) -> Result<(), Stop> {
        self.connection.flush_if_full().await?;
        wait(&mut self.connection, self.deadline, tokio::task::yield_now()).await
    }
}

/// Waits for `work`, and drops it if the statement is canceled or times out.
async fn wait<T>(
    connection: &mut Connection,
    deadline: Option<Instant>,
    work: impl Future<Output = T>,
) -> Result<T, Stop> {
    tokio::select! {
        biased;
        done = work => Ok(done),
        interrupt = connection.interrupted() => Err(interrupt.into()),
        () = sleep_until(deadline) => Err(Interrupt::Timeout.into()),
    }
}

/// Without a deadline, it never returns.
async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

fn invalid_message() -> SqlError {
    error(SqlState::ProtocolViolation, "the message has an invalid type or target", "")
}
