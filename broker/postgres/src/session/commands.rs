//! Runs each kind of statement, and gives it its command tag.

use std::sync::Arc;

use pgwire::messages::response::TransactionStatus;
use vltava_query::Prepared;
use vltava_sql::ast::{SessionStatement, Statement};
use vltava_sql::response::Line;
use vltava_sql::{Column, SqlError, SqlState};

use super::portal::{self, Outcome, Portal};
use super::statement::Command;
use super::{Session, Stop, error, set_config, settings, wait};
use crate::values;

impl Session {
    /// Starts or continues a portal, which sends up to `rows_max` rows.
    pub(super) async fn run(
        &mut self,
        portal: &mut Portal,
        rows_max: u64,
    ) -> Result<Outcome, Stop> {
        let parsed = Arc::clone(&portal.parsed);
        self.client.dialect = self.settings.dialect();
        let (sent, tag) = match &parsed.command {
            Command::Empty => return Ok(Outcome::Empty),
            Command::Session(statement, query) => {
                let before = portal.sent;
                let tag = self.run_own(statement, query.as_ref(), portal, rows_max).await?;
                (portal.sent - before, tag)
            }
            Command::Sql(prepared) if prepared.columns.is_some() => {
                let formats = portal.formats.clone();
                let sent = self.send_rows(portal, &formats, rows_max, None).await?;
                (sent, command_tag(&prepared.statement, sent))
            }
            Command::Sql(prepared)
                if matches!(prepared.statement, Statement::Flush(_) | Statement::Refresh(_)) =>
            {
                self.flush(prepared, portal).await?;
                (0, command_tag(&prepared.statement, 0))
            }
            Command::Sql(prepared) => {
                let rows = self.change(prepared, portal).await?;
                if self.transaction.unreported.is_some() {
                    return Ok(Outcome::Unreported);
                }
                (0, command_tag(&prepared.statement, rows))
            }
        };
        Ok(if sent == rows_max { Outcome::Suspended } else { Outcome::Complete(tag) })
    }

    /// Runs a statement that only waits. It changes nothing, so it can be canceled.
    async fn flush(&mut self, prepared: &Arc<Prepared>, portal: &mut Portal) -> Result<(), Stop> {
        let mut response = self.start(prepared, portal.take_arguments()?, false).await?;
        loop {
            match wait(&mut self.connection, self.deadline, response.next()).await? {
                Some(Line::End {}) => return Ok(()),
                other => self.report_at_once(other).await?,
            }
        }
    }

    /// Passes on a line of a statement that may continue to wait for a long time.
    async fn report_at_once(&mut self, line: Option<Line>) -> Result<(), Stop> {
        let is_warning = matches!(line, Some(Line::Warning(_)));
        self.report(line)?;
        if is_warning {
            self.connection.flush().await?;
        }
        Ok(())
    }

    /// Runs a statement that changes rows or the catalog. Returns the number of rows.
    async fn change(&mut self, prepared: &Arc<Prepared>, portal: &mut Portal) -> Result<u64, Stop> {
        self.check_writable()?;
        let arguments = portal.take_arguments()?;
        if prepared.statement.is_write() {
            return self.write(prepared, arguments).await;
        }
        let mut response = self.start(prepared, arguments, false).await?;
        // Only a materialized view can be canceled. Any other change might take effect all the same.
        let is_cancelable =
            matches!(&prepared.statement, Statement::CreatePipeline(it) if it.view.is_some());
        loop {
            let line = if is_cancelable {
                wait(&mut self.connection, self.deadline, response.next()).await
            } else {
                Ok(response.next().await)
            };
            match line {
                Ok(Some(Line::End {})) => break,
                Ok(other) if is_cancelable => self.report_at_once(other).await?,
                Ok(other) => self.report(other)?,
                Err(stop @ Stop::Failed(_)) => match response.cancel().await {
                    Some(Line::End {}) => break,
                    Some(Line::Error(error)) => return Err(error.into()),
                    _ => return Err(stop),
                },
                Err(stop) => return Err(stop),
            }
        }
        self.transaction.lasting_changes += 1;
        Ok(0)
    }

    /// Runs a statement about the session, and returns its tag.
    async fn run_own(
        &mut self,
        statement: &SessionStatement,
        query: Option<&Arc<Prepared>>,
        portal: &mut Portal,
        rows_max: u64,
    ) -> Result<String, Stop> {
        if matches!(statement, SessionStatement::Commit | SessionStatement::Rollback)
            && self.transaction.status == TransactionStatus::Idle
        {
            self.warn("no transaction is open");
        }
        let tag = match statement {
            SessionStatement::Begin(modes) => self.begin(modes).map(|()| "BEGIN")?,
            SessionStatement::Commit if self.transaction.status != TransactionStatus::Error => {
                self.commit().await?;
                "COMMIT"
            }
            SessionStatement::Commit | SessionStatement::Rollback => {
                self.roll_back();
                "ROLLBACK"
            }
            SessionStatement::Savepoint(name) => self.add_savepoint(name).map(|()| "SAVEPOINT")?,
            SessionStatement::Release(name) => {
                self.transaction.release(name).map(|()| "RELEASE")?
            }
            SessionStatement::RollbackTo(name) => self.roll_back_to(name).map(|()| "ROLLBACK")?,
            SessionStatement::Set { values, is_local } => {
                if let Some(warning) = self.settings.assign(values, *is_local)? {
                    self.warn(&warning);
                }
                "SET"
            }
            SessionStatement::SetConfig(_) if portal.sent > 0 => "SELECT 0",
            SessionStatement::SetConfig(calls) => {
                let row = set_config::run(&mut self.settings, calls, &portal.take_arguments()?)?;
                self.send_own_row(&row, &set_config::columns(calls), portal)?;
                "SELECT 1"
            }
            SessionStatement::NoEffect(tag) => tag,
            SessionStatement::Reset(name) => {
                self.settings.reset(name.as_deref()).map(|()| "RESET")?
            }
            SessionStatement::Show(name) => {
                let (columns, rows) =
                    (settings::columns(name.as_deref()), self.settings.rows(name.as_deref())?);
                for row in rows.iter().skip(portal.sent as usize).take(rows_max as usize) {
                    self.send_own_row(row, &columns, portal)?;
                }
                "SHOW"
            }
            SessionStatement::Deallocate(Some(name)) => {
                self.statement(name)?;
                self.statements.remove(name);
                "DEALLOCATE"
            }
            SessionStatement::Deallocate(None) => {
                self.statements.retain(|name, _| name.is_empty());
                "DEALLOCATE ALL"
            }
            SessionStatement::DiscardAll => self.discard_all().map(|()| "DISCARD ALL")?,
            SessionStatement::Declare { name, is_held, .. } => {
                let query = query.expect("DECLARE is prepared with its query");
                self.declare(name, *is_held, query, portal).await?;
                "DECLARE CURSOR"
            }
            SessionStatement::Fetch { count: Some(0), .. } => {
                let message = "a cursor cannot repeat a row";
                let help = "fetch at least 1 row";
                return Err(error(SqlState::FeatureNotSupported, message, help).into());
            }
            SessionStatement::Fetch { name, count } => {
                let remaining = count.unwrap_or(u64::MAX) - portal.sent;
                let sent = self.fetch(name, &portal.formats, remaining.min(rows_max)).await?;
                portal.sent += sent;
                return Ok(format!("FETCH {sent}"));
            }
            SessionStatement::CopyTo { options, .. } => {
                let query = query.expect("COPY is prepared with its query");
                let rows = Box::pin(self.copy_to(query, options, portal)).await?;
                return Ok(format!("COPY {rows}"));
            }
            SessionStatement::CopyFrom(insert) => {
                return Ok(format!("COPY {}", Box::pin(self.copy_from(insert, portal)).await?));
            }
            SessionStatement::Close(Some(name)) => {
                self.portals.remove(name).ok_or_else(|| portal::missing(name))?;
                "CLOSE CURSOR"
            }
            SessionStatement::Close(None) => {
                self.portals.clear();
                "CLOSE CURSOR ALL"
            }
        };
        Ok(tag.to_owned())
    }

    pub(super) fn check_writable(&self) -> Result<(), SqlError> {
        if self.settings.is_read_only() {
            let message = "a read-only transaction cannot change anything";
            return Err(error(SqlState::ReadOnlySqlTransaction, message, ""));
        }
        Ok(())
    }

    fn send_own_row(
        &mut self,
        row: &str,
        columns: &[Column],
        portal: &mut Portal,
    ) -> Result<(), SqlError> {
        let style = self.settings.interval_style();
        self.connection.send(&values::data_row(row, columns, &portal.formats, style)?);
        portal.sent += 1;
        Ok(())
    }

    fn discard_all(&mut self) -> Result<(), Stop> {
        if self.transaction.status != TransactionStatus::Idle {
            let message = "DISCARD ALL cannot run in a transaction";
            return Err(error(SqlState::ActiveSqlTransaction, message, "end it first").into());
        }
        self.portals.clear();
        self.statements.retain(|name, _| name.is_empty());
        Ok(self.settings.reset(None)?)
    }
}

pub(super) fn command_tag(statement: &Statement, rows: u64) -> String {
    let words = match statement {
        Statement::Insert(_) | Statement::InsertQuery(_) => return format!("INSERT 0 {rows}"),
        Statement::Update(_) => return format!("UPDATE {rows}"),
        Statement::Truncate(_) => "TRUNCATE TABLE",
        Statement::Delete(_) => return format!("DELETE {rows}"),
        Statement::Explain(_) => "EXPLAIN",
        Statement::CreatePipeline(create) if create.view.is_some() => "CREATE MATERIALIZED VIEW",
        Statement::CreatePipeline(_) => "CREATE PIPELINE",
        Statement::CreateView(_) => "CREATE VIEW",
        Statement::RenameView(it) => return format!("ALTER {}", it.kind.words().to_uppercase()),
        Statement::Drop(it) => return format!("DROP {}", it.kind.words().to_uppercase()),
        Statement::DropPipeline { .. } => "DROP PIPELINE",
        Statement::PausePipeline(_) => "PAUSE PIPELINE",
        Statement::ResumePipeline(_) => "RESUME PIPELINE",
        Statement::Flush(_) => "FLUSH",
        Statement::Refresh(_) => "REFRESH MATERIALIZED VIEW",
        Statement::CreateTable(_) => "CREATE TABLE",
        Statement::CreateIndex { .. } => "CREATE INDEX",
        Statement::DropIndex { .. } => "DROP INDEX",
        _ => return format!("SELECT {rows}"),
    };
    words.to_owned()
}
