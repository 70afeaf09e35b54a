//! PostgreSQL.
//!
//! All values go there as text, one array for each column, and the server reads them as the column's type
//! says. So one statement does for any number of rows.

use std::borrow::Cow;
use std::collections::HashMap;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use tokio::runtime::{self, Runtime};
use tokio::time::timeout;
use tokio_postgres::config::SslMode;
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Config, Error, NoTls, Socket};
use tokio_postgres_rustls::MakeRustlsConnect;
use vltava_protocol::ids::{LeaderEpoch, Offset};
use vltava_streams::log_access::Position;
use vltava_streams::{RawRecord, Sink, SinkConnection, SinkError, SinkSource};

use crate::table::{InvalidAddress, Mapping, Row, Table, TypeNames, to_run};
use crate::tls::Authorities;
use crate::value::{Kind, key_in};

const CONNECT_WAIT: Duration = Duration::from_secs(5);
/// The connection to a silent server is closed after so long: longer than a statement may take.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(40);

/// A writer that hangs holds its locks for 20 seconds, not for ever.
const SESSION: &str = "SET timezone = 'UTC'; SET lock_timeout = '5s'; SET statement_timeout = '30s'; \
                       SET idle_in_transaction_session_timeout = '20s'";
const POSITIONS: &str = "CREATE TABLE vltava_positions (sink text, topic_id text, part int, \
                         next bigint NOT NULL, epoch int NOT NULL, generation int NOT NULL, \
                         PRIMARY KEY (sink, topic_id, part))";
const POSITION: &str = "WHERE sink = $1 AND topic_id = $2 AND part = $3";

const TYPES: TypeNames = TypeNames {
    key: "text",
    boolean: "boolean",
    integer: "bigint",
    number: "numeric",
    text: "text",
    json: "jsonb",
    moment: "timestamptz",
};

/// A value of a statement.
type Typed<'a> = (&'a (dyn ToSql + Sync), Type);

/// A database of PostgreSQL 12 or later.
#[derive(Clone)]
pub struct Postgres {
    config: Config,
    tls: Option<MakeRustlsConnect>,
}

impl Postgres {
    /// The database at `postgres://user:password@host:port/database`. Nothing is connected yet.
    pub fn at(address: &str) -> Result<Self, InvalidAddress> {
        // Its own message may hold the address, and so the password.
        let expected = "postgres://user:password@host:port/database is expected";
        let (address, authorities) = Authorities::split(address);
        let mut config =
            Config::from_str(&address).map_err(|_| InvalidAddress(expected.to_owned()))?;
        let tls = authorities.as_ref().map(connector).transpose().map_err(InvalidAddress)?;
        if tls.is_some() {
            config.ssl_mode(SslMode::Require);
        }
        config.connect_timeout(CONNECT_WAIT).application_name("vltava");
        Ok(Self { config, tls })
    }

    /// A table, and its column with the records' keys: its primary key, or unique.
    pub fn table(self, name: &str, key: &str) -> Table<Self> {
        Table::new(self, name, key)
    }
}

impl std::fmt::Debug for Postgres {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let hosts = self.config.get_hosts();
        f.debug_struct("Postgres").field("hosts", &hosts).finish_non_exhaustive()
    }
}

/// Has connections encrypted.
#[expect(
    deprecated,
    reason = "`ring` builds in half the time; it has no post-quantum key exchange"
)]
fn connector(authorities: &Authorities) -> Result<MakeRustlsConnect, String> {
    let mut roots: RootCertStore = webpki_roots::TLS_SERVER_ROOTS.iter().cloned().collect();
    if let Authorities::Of(file) = authorities {
        let unusable = |error: &dyn std::fmt::Display| format!("{}: {error}", file.display());
        let found = CertificateDer::pem_file_iter(file).map_err(|error| unusable(&error))?;
        for certificate in found {
            let certificate = certificate.map_err(|error| unusable(&error))?;
            roots.add(certificate).map_err(|error| unusable(&error))?;
        }
    }
    let config = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
    Ok(MakeRustlsConnect::new(config))
}

/// A server whose connection is closed when it is silent.
struct Server {
    client: Client,
    runtime: Runtime,
}

/// Why there is no response.
enum Failure {
    Server(Error),
    Timeout,
}

impl Server {
    fn connect(database: &Postgres) -> Result<Self, SinkError> {
        let runtime = runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| SinkError::Transient(error.to_string()))?;
        let client = match database.tls.clone() {
            Some(tls) => runtime.block_on(open(&database.config, tls)),
            None => runtime.block_on(open(&database.config, NoTls)),
        };
        Ok(Self { client: client.map_err(error)?, runtime })
    }

    /// Waits for a response.
    fn wait<T>(&self, response: impl Future<Output = Result<T, Error>>) -> Result<T, Failure> {
        self.runtime.block_on(within(response))
    }
}

async fn within<T>(response: impl Future<Output = Result<T, Error>>) -> Result<T, Failure> {
    let response = timeout(RESPONSE_TIMEOUT, response).await;
    response.map_err(|_| Failure::Timeout)?.map_err(Failure::Server)
}

async fn open<T>(config: &Config, tls: T) -> Result<Client, Failure>
where
    T: MakeTlsConnect<Socket>,
    T::Stream: Send + 'static,
{
    let (client, connection) = within(config.connect(tls)).await?;
    // It runs while a caller waits for a response, and that caller sees its error.
    tokio::spawn(connection);
    Ok(client)
}

impl Sink for Table<Postgres> {
    fn connect(&self, source: &SinkSource<'_>) -> Result<Box<dyn SinkConnection>, SinkError> {
        let server = Server::connect(&self.database)?;
        server.wait(server.client.batch_execute(SESSION)).map_err(error)?;
        let sink = self.mapping.position_key(source)?;
        let position = (sink, source.topic_id.to_string(), source.partition.0);
        // Before any transaction: the next one locks it.
        let insert = "INSERT INTO vltava_positions (sink, topic_id, part, next, generation, epoch) \
                      VALUES ($1, $2, $3, $4, $5, -1) ON CONFLICT DO NOTHING";
        let row: &[Typed<'_>] = &[
            (&position.0, Type::TEXT),
            (&position.1, Type::TEXT),
            (&position.2, Type::INT4),
            (&source.first.0, Type::INT8),
            (&self.mapping.generation, Type::INT4),
        ];
        server.wait(server.client.execute_typed(insert, row)).map_err(no_positions)?;
        let mapping = self.mapping.clone();
        let types = types(&server, &self.mapping)?;
        Ok(Box::new(Connection { server, mapping, types, position, first: source.first }))
    }

    fn conflict_wait(&self) -> Duration {
        self.mapping.timeout
    }
}

/// The types of the table's columns, by their names, and what those take.
fn types(server: &Server, mapping: &Mapping) -> Result<HashMap<String, (String, Kind)>, SinkError> {
    let columns = "SELECT attname::text, format_type(atttypid, -1), format_type(atttypid, atttypmod) \
                   FROM pg_attribute \
                   WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped";
    let table = quoted(&mapping.table);
    let table: &[Typed<'_>] = &[(&table, Type::TEXT)];
    let columns = server.wait(server.client.query_typed(columns, table)).map_err(error)?;
    let types =
        columns.iter().map(|column| (column.get(0), (column.get(1), kind_of(column.get(2)))));
    Ok(types.collect())
}

fn kind_of(name: &str) -> Kind {
    if let Some(items) = name.strip_suffix("[]") {
        return Kind::List(Box::new(kind_of(items)));
    }
    match name {
        "smallint" | "integer" | "bigint" => Kind::Integer,
        "date" => Kind::Date,
        "json" | "jsonb" => Kind::Json,
        _ if name.starts_with("numeric") => Kind::with_scale(name),
        _ if name.starts_with("timestamp") => Kind::Timestamp,
        _ if name.starts_with("time") && !name.ends_with("with time zone") => Kind::TimeOfDay,
        _ => Kind::Any,
    }
}

struct Connection {
    server: Server,
    mapping: Arc<Mapping>,
    types: HashMap<String, (String, Kind)>,
    /// The key of its row in `vltava_positions`.
    position: (String, String, i32),
    /// The first offset of the log.
    first: Offset,
}

impl SinkConnection for Connection {
    fn begin(&mut self) -> Result<Position, SinkError> {
        let Server { client, .. } = &self.server;
        self.server.wait(client.batch_execute("BEGIN")).map_err(error)?;
        let lock =
            format!("SELECT next, epoch, generation FROM vltava_positions {POSITION} FOR UPDATE");
        let key = values(&self.position);
        let found = self.server.wait(client.query_typed(&lock, &key)).map_err(error)?;
        let found = found.first();
        let found =
            found.ok_or_else(|| SinkError::Transient("the position was deleted".to_owned()))?;
        let next =
            Position { offset: Offset(found.get(0)), leader_epoch: LeaderEpoch(found.get(1)) };
        self.mapping.position_of(next, found.get(2), self.first)
    }

    fn commit(&mut self, changes: &[RawRecord<'_>], next: Position) -> Result<(), SinkError> {
        let mapping = self.mapping.clone();
        let changes = mapping.changes(changes)?;
        if !changes.rows.is_empty() || !changes.deleted.is_empty() {
            let known: Vec<&str> = self.types.keys().map(String::as_str).collect();
            if let Some(statement) = mapping.missing(&known, &changes.rows, &TYPES, quoted) {
                let what = format!("{} lacks columns for the records", mapping.table);
                return Err(to_run(&what, &statement));
            }
        }
        // First, so that their unique values are free.
        self.delete(&changes.deleted)?;
        self.write(&changes.rows)?;
        let update = format!(
            "UPDATE vltava_positions SET next = $4, epoch = $5, generation = $6 {POSITION}"
        );
        let mut values = values(&self.position).to_vec();
        values.push((&next.offset.0, Type::INT8));
        values.push((&next.leader_epoch.0, Type::INT4));
        values.push((&mapping.generation, Type::INT4));
        let Server { client, .. } = &self.server;
        self.server.wait(client.execute_typed(&update, &values)).map_err(error)?;
        self.server.wait(client.batch_execute("COMMIT")).map_err(error)
    }
}

impl Connection {
    fn delete(&mut self, keys: &[&str]) -> Result<(), SinkError> {
        if keys.is_empty() {
            return Ok(());
        }
        let (table, key) = (quoted(&self.mapping.table), quoted(&self.mapping.key));
        let delete = format!(
            "DELETE FROM {table} WHERE {key} IN (SELECT it::{} FROM unnest($1) AS it)",
            self.type_of(&self.mapping.key)
        );
        let keys = keys.iter().map(|key| self.key(key)).collect::<Result<Vec<_>, _>>()?;
        let keys: &[Typed<'_>] = &[(&keys, Type::TEXT_ARRAY)];
        let deleted = self.server.wait(self.server.client.execute_typed(&delete, keys));
        deleted.map(drop).map_err(error)
    }

    fn write(&mut self, rows: &[Row<'_>]) -> Result<(), SinkError> {
        if rows.is_empty() {
            return Ok(());
        }
        let columns = &self.mapping.columns;
        let (table, key) = (quoted(&self.mapping.table), quoted(&self.mapping.key));
        let names = std::iter::once(&self.mapping.key).chain(columns.iter().map(|it| &it.name));
        let names: Vec<&String> = names.collect();
        let list = |item: &dyn Fn(usize, &str) -> String| {
            let items = names.iter().enumerate().map(|(at, name)| item(at, name));
            items.collect::<Vec<_>>().join(", ")
        };
        // The types are without their lengths: with them, a cast would cut what is too long.
        let upsert = format!(
            "INSERT INTO {table} ({}) SELECT {} FROM unnest({}) AS r({}) ON CONFLICT ({key}) DO UPDATE SET {}",
            list(&|_, name| quoted(name)),
            list(&|at, name| format!("c{at}::{}", self.type_of(name))),
            list(&|at, _| format!("${}", at + 1)),
            list(&|at, _| format!("c{at}")),
            list(&|_, name| format!("{0} = EXCLUDED.{0}", quoted(name))),
        );
        let keys = rows.iter().map(|row| self.key(row.key).map(Some)).collect::<Result<_, _>>()?;
        let mut values: Vec<Vec<Option<String>>> = vec![keys];
        for (at, column) in columns.iter().enumerate() {
            let kind = self.kind_of(&column.name);
            let text = |row: &Row<'_>| Ok(row.text(at, column, kind)?.map(Cow::into_owned));
            values.push(rows.iter().map(text).collect::<Result<_, SinkError>>()?);
        }
        let mut typed: Vec<Typed<'_>> = Vec::new();
        for values in &values {
            typed.push((values, Type::TEXT_ARRAY));
        }
        let written = self.server.wait(self.server.client.execute_typed(&upsert, &typed));
        written.map(drop).map_err(|error| match error.code() {
            "42P10" => {
                let statement = format!("ALTER TABLE {table} ADD UNIQUE ({key})");
                to_run(&format!("{key} of {table} is not unique"), &statement)
            }
            _ => self::error(error),
        })
    }

    fn key(&self, key: &str) -> Result<String, SinkError> {
        key_in(key, self.kind_of(&self.mapping.key)).map(Cow::into_owned)
    }

    fn kind_of(&self, column: &str) -> &Kind {
        self.types.get(column).map_or(&Kind::Any, |(_, kind)| kind)
    }

    fn type_of(&self, column: &str) -> &str {
        self.types.get(column).map_or("text", |(name, _)| name)
    }
}

/// A position's key, as the first values of a statement.
fn values((sink, topic, part): &(String, String, i32)) -> [Typed<'_>; 3] {
    [(sink, Type::TEXT), (topic, Type::TEXT), (part, Type::INT4)]
}

fn quoted(name: &str) -> String {
    let parts: Vec<_> =
        name.split('.').map(|it| format!("\"{}\"", it.replace('"', "\"\""))).collect();
    parts.join(".")
}

impl Failure {
    /// The server's code, if it sent one.
    fn code(&self) -> &str {
        match self {
            Self::Server(error) => error.code().map_or("", SqlState::code),
            Self::Timeout => "",
        }
    }
}

fn no_positions(error: Failure) -> SinkError {
    match error.code() {
        "42P01" => to_run("the table vltava_positions does not exist", POSITIONS),
        _ => self::error(error),
    }
}

/// An error says what went wrong, and its cause says why.
fn with_cause(error: &Error) -> String {
    let cause = std::error::Error::source(error);
    cause.map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
}

#[allow(clippy::needless_pass_by_value)] // For `map_err`.
fn error(failure: Failure) -> SinkError {
    let text = match &failure {
        Failure::Timeout => "the server does not respond".to_owned(),
        Failure::Server(error) => match error.as_db_error() {
            Some(cause) => format!("{} ({})", cause.message(), cause.code().code()),
            None => with_cause(error),
        },
    };
    let code = failure.code();
    match (code, code.get(..2)) {
        // A missing parent, or one that has children; a unique value that another row has; an exclusion.
        ("23503" | "23505" | "23P01", _) => SinkError::Conflict(text),
        // What a trigger raises, and what is too large for an index.
        ("P0001" | "54000", _) | (_, Some("22" | "23")) => {
            SinkError::Record { offset: None, reason: text }
        }
        // Missing or forbidden.
        (_, Some("28" | "3D" | "42")) => SinkError::Stop(text),
        _ => SinkError::Transient(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_is_validated_without_revealing_its_password() {
        let rejected = Postgres::at("postgres://me:secret@host:x/db").unwrap_err().to_string();
        assert!(!rejected.contains("secret"), "{rejected}");
        let shown = format!("{:?}", Postgres::at("postgres://me:secret@host/db").unwrap());
        assert!(!shown.contains("secret"), "{shown}");
    }
}
