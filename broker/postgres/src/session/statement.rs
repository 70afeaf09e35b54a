//! Prepared statements, and what is known about them before they run.

use std::borrow::Cow;
use std::sync::Arc;

use pgwire::messages::data::RowDescription;
use pgwire::messages::extendedquery::Parse;
use vltava_base::resources::Reservation;
use vltava_query::Prepared;
use vltava_sql::ast::{SessionStatement, Statement};
use vltava_sql::{Column, ColumnType, INSERT_BYTES_MAX, SqlError, SqlState, TEXT_BYTES_MAX};

use super::{Session, Stop, error, set_config, settings, wait};
use crate::values;

/// Estimates of the memory of a statement: a fixed part, and that of each token, column and parameter.
const STATEMENT_BYTES: usize = 2 << 10;
const ITEM_BYTES: usize = 128;
/// A name or a literal is in the text, in the tree and in the plan.
const TEXT_COPIES: usize = 3;

/// A statement that can be bound.
pub(super) struct Parsed {
    /// The whole text of its message.
    pub(super) text: Arc<str>,
    pub(super) command: Command,
    /// The types of its parameters, and the OIDs by which the client knows them.
    pub(super) types: Vec<ColumnType>,
    pub(super) oids: Vec<u32>,
    pub(super) memory: Option<Reservation>,
}

pub(super) enum Command {
    Empty,
    /// The session runs it. `DECLARE` and `COPY TO` also have their query.
    Session(SessionStatement, Option<Arc<Prepared>>),
    Sql(Arc<Prepared>),
}

impl Command {
    fn prepared(&self) -> Option<&Arc<Prepared>> {
        match self {
            Self::Session(_, Some(prepared)) | Self::Sql(prepared) => Some(prepared),
            Self::Session(_, None) | Self::Empty => None,
        }
    }
}

impl Parsed {
    /// A statement of `text`. `oids` are those that the client has sent, and `given` are their types.
    pub(super) fn new(
        text: &Arc<str>,
        command: Command,
        oids: &[u32],
        given: &[Option<ColumnType>],
    ) -> Self {
        let mut types = match &command {
            Command::Session(SessionStatement::SetConfig(calls), _) => {
                set_config::parameters(calls, given)
            }
            _ => command.prepared().map_or_default(|it| it.parameters.clone()),
        };
        let unused = given.iter().skip(types.len());
        types.extend(unused.map(|ty| ty.unwrap_or(ColumnType::Text)));
        let oids = types.iter().enumerate().map(|(index, ty)| match given.get(index) {
            Some(Some(_)) => oids[index],
            _ => ty.oid(),
        });
        Self { text: Arc::clone(text), command, oids: oids.collect(), types, memory: None }
    }

    pub(super) fn session_statement(&self) -> Option<&SessionStatement> {
        match &self.command {
            Command::Session(statement, _) => Some(statement),
            Command::Empty | Command::Sql(_) => None,
        }
    }

    /// The statement and its columns, if a cursor can read it.
    pub(super) fn query(&self) -> Option<(&Arc<Prepared>, &[Column])> {
        let Command::Sql(prepared) = &self.command else { return None };
        Some((prepared, prepared.columns.as_deref()?))
    }

    /// The memory that has to be reserved to keep it.
    pub(super) fn unreserved_bytes(&self) -> usize {
        if self.memory.is_some() {
            return 0;
        }
        estimated_bytes(&self.text) + self.types.len() * ITEM_BYTES + self.column_bytes()
    }

    /// The memory of its columns. With `*`, that does not depend on its text.
    pub(super) fn column_bytes(&self) -> usize {
        let names = self.command.prepared().into_iter().flat_map(|it| it.signature.names());
        names.map(|name| ITEM_BYTES + name.len() * TEXT_COPIES).sum()
    }
}

impl Session {
    pub(super) async fn parse_text(&mut self, text: &Arc<str>) -> Result<Vec<Statement>, Stop> {
        self.text = Some(Arc::clone(text));
        Ok(wait(&mut self.connection, self.deadline, Box::pin(self.client.parse(text))).await??)
    }

    /// Prepares a statement of `text`, with the OIDs that the client has given for its parameters.
    pub(super) async fn prepare(
        &mut self,
        text: &Arc<str>,
        statement: Option<Statement>,
        oids: &[u32],
    ) -> Result<Parsed, Stop> {
        let mut given = Vec::with_capacity(oids.len());
        for oid in oids {
            given.push(values::parameter_type(*oid)?);
        }
        let command = match statement {
            None => Command::Empty,
            Some(Statement::Session(statement)) => {
                self.transaction.admit(Some(&statement))?;
                let query = match &statement {
                    SessionStatement::Declare { query, .. }
                    | SessionStatement::CopyTo { query, .. } => {
                        Some(self.prepare_sql(Statement::clone(query), &given).await?)
                    }
                    _ => None,
                };
                Command::Session(statement, query)
            }
            Some(statement) => Command::Sql(self.prepare_sql(statement, &given).await?),
        };
        Ok(Parsed::new(text, command, oids, &given))
    }

    async fn prepare_sql(
        &mut self,
        statement: Statement,
        given: &[Option<ColumnType>],
    ) -> Result<Arc<Prepared>, Stop> {
        self.transaction.admit(None)?;
        self.client.dialect = self.settings.dialect();
        self.client.tolerance = self.settings.options().tolerance;
        let work = Box::pin(self.client.prepare(statement, given));
        Ok(wait(&mut self.connection, self.deadline, work).await??)
    }

    pub(super) fn statement(&self, name: &str) -> Result<&Arc<Parsed>, SqlError> {
        self.statements.get(name).ok_or_else(|| {
            let message = format!("prepared statement \"{name}\" does not exist");
            error(SqlState::InvalidSqlStatementName, message, "")
        })
    }

    /// The columns of a statement that returns rows. Those of `FETCH` depend on the open cursors.
    pub(super) fn columns<'a>(&'a self, parsed: &'a Parsed) -> Option<Cow<'a, [Column]>> {
        let source: &Parsed = match parsed.session_statement() {
            Some(SessionStatement::Show(name)) => {
                return Some(Cow::Owned(settings::columns(name.as_deref())));
            }
            Some(SessionStatement::SetConfig(calls)) => {
                return Some(Cow::Owned(set_config::columns(calls)));
            }
            Some(SessionStatement::Fetch { name, .. }) => &self.portals.get(name)?.parsed,
            _ => parsed,
        };
        source.query().map(|(_, columns)| Cow::Borrowed(columns))
    }

    pub(super) fn row_description(
        &self,
        parsed: &Parsed,
        formats: &[i16],
    ) -> Result<Option<RowDescription>, SqlError> {
        let Some(columns) = self.columns(parsed) else { return Ok(None) };
        values::check_formats(formats, columns.len())?;
        Ok(Some(values::row_description(&columns, formats)))
    }
}

/// Replaces the recursive query with which asyncpg looks up the types of arrays. No type here has more than
/// one level, so it needs no recursion.
pub(super) fn replace_type_query(parse: &mut Parse) {
    // asyncpg can send `oid[]` without looking it up first.
    const OID_ARRAY: u32 = 1028;
    if parse.query.starts_with("WITH RECURSIVE typeinfo_tree(") {
        parse.type_oids = vec![OID_ARRAY];
        "SELECT oid, 'pg_catalog' AS ns, typname AS name, typtype AS kind, NULL AS basetype, \
            nullif(typelem, 0) AS elemtype, typdelim AS elemdelim, typelem::regtype AS elemtype_name, \
            NULL AS range_subtype, NULL AS attrtypoids, NULL AS attrnames \
         FROM pg_catalog.pg_type WHERE oid = ANY($1)"
            .clone_into(&mut parse.query);
    }
}

/// The memory of the statements of a text. Each space or symbol counts as a token.
pub(super) fn estimated_bytes(text: &str) -> usize {
    let is_separator = |byte: &u8| byte.is_ascii_punctuation() || byte.is_ascii_whitespace();
    // A longer text is rejected, or is an `INSERT` that has only one piece at a time as a tree.
    let tokens = text.bytes().take(TEXT_BYTES_MAX).filter(is_separator).count();
    STATEMENT_BYTES
        + tokens * ITEM_BYTES
        + text.len().min(TEXT_BYTES_MAX) * TEXT_COPIES
        + text.len().clamp(TEXT_BYTES_MAX, INSERT_BYTES_MAX)
        - TEXT_BYTES_MAX
}
