//! MySQL and MariaDB.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use mysql::consts::CapabilityFlags;
use mysql::prelude::Queryable;
use mysql::{Conn, DriverError, MySqlError, Opts, OptsBuilder, SslOpts, Value};
use vltava_protocol::ids::{LeaderEpoch, Offset};
use vltava_streams::log_access::Position;
use vltava_streams::{Json, RawRecord, Sink, SinkConnection, SinkError, SinkSource};

use crate::table::{Column, InvalidAddress, Mapping, Row, Table, TypeNames, to_run};
use crate::tls::Authorities;
use crate::value::{Kind, key_in};

/// How long the server may take to respond. Statements wait for locks for five seconds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECT_WAIT: Duration = Duration::from_secs(5);
/// A statement takes at most this many rows, a power of two, and this many values.
const ROWS_MAX: usize = 512;
const VALUES_MAX: usize = 65_535;

/// Strict, or the server cuts what does not fit. A writer that hangs holds its locks for 20 seconds, not for
/// the eight hours that are usual.
const SESSION: &str = "SET sql_mode = 'STRICT_ALL_TABLES', time_zone = '+00:00', wait_timeout = 20, \
                       innodb_lock_wait_timeout = 5";
const NAMES: &str = "SET NAMES utf8mb4";
const POSITIONS: &str = "CREATE TABLE vltava_positions (sink VARCHAR(500), topic_id CHAR(22), part INT, \
                         next BIGINT NOT NULL, epoch INT NOT NULL, generation INT NOT NULL, \
                         PRIMARY KEY (sink, topic_id, part)) \
                         ENGINE = InnoDB CHARACTER SET utf8mb4 COLLATE utf8mb4_bin";
const POSITION: &str = "WHERE sink = ? AND topic_id = ? AND part = ?";

const TYPES: TypeNames = TypeNames {
    key: "VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin",
    boolean: "BOOLEAN",
    integer: "BIGINT",
    number: "DOUBLE",
    text: "TEXT",
    json: "JSON",
    moment: "DATETIME(6)",
};

/// A database of MySQL 8 or MariaDB 10.6 and later.
#[derive(Clone)]
pub struct MySql {
    options: Opts,
}

impl MySql {
    /// The database at `mysql://user:password@host:port/database`. Nothing is connected yet.
    pub fn at(address: &str) -> Result<Self, InvalidAddress> {
        // Its own message may hold the address, and so the password.
        let expected = "mysql://user:password@host:port/database is expected";
        let (address, authorities) = Authorities::split(address);
        let options = Opts::from_url(&address).map_err(|_| InvalidAddress(expected.to_owned()))?;
        if options.get_db_name().is_none() {
            return Err(InvalidAddress("it names no database".to_owned()));
        }
        let tls = authorities.map(|authorities| match authorities {
            Authorities::Public => SslOpts::default(),
            Authorities::Of(file) => SslOpts::default().with_root_cert_path(Some(file)),
        });
        let options = OptsBuilder::from_opts(options)
            .ssl_opts(tls)
            .prefer_socket(false)
            .tcp_connect_timeout(Some(CONNECT_WAIT))
            .read_timeout(Some(RESPONSE_TIMEOUT))
            .write_timeout(Some(RESPONSE_TIMEOUT))
            // An update says whether there is such a row, also if that is as it should be.
            .additional_capabilities(CapabilityFlags::CLIENT_FOUND_ROWS)
            .init(vec![SESSION, NAMES]);
        Ok(Self { options: options.into() })
    }

    /// A table, and its column with the records' keys: its primary key, or unique.
    pub fn table(self, name: &str, key: &str) -> Table<Self> {
        Table::new(self, name, key)
    }
}

impl std::fmt::Debug for MySql {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MySql").field("host", &self.options.get_ip_or_hostname()).finish()
    }
}

impl Sink for Table<MySql> {
    fn connect(&self, source: &SinkSource<'_>) -> Result<Box<dyn SinkConnection>, SinkError> {
        let mut server = Conn::new(self.database.options.clone()).map_err(error)?;
        let position =
            (self.mapping.position_key(source)?, source.topic_id.to_string(), source.partition.0);
        // Before any transaction: two that lock a missing row and then write it are a deadlock.
        let find = format!("SELECT epoch FROM vltava_positions {POSITION}");
        let found: Option<i32> = server.exec_first(find, &position).map_err(no_positions)?;
        if found.is_none() {
            let (sink, topic, part) = &position;
            let row = (sink, topic, part, source.first.0, self.mapping.generation);
            let insert = "INSERT IGNORE INTO vltava_positions (sink, topic_id, part, next, generation, \
                          epoch) VALUES (?, ?, ?, ?, ?, -1)";
            server.exec_drop(insert, row).map_err(error)?;
        }
        let mapping = self.mapping.clone();
        let schema = Schema::read(&mut server, &self.mapping)?;
        Ok(Box::new(Connection { server, mapping, schema, position, first: source.first }))
    }

    fn conflict_wait(&self) -> Duration {
        self.mapping.timeout
    }
}

/// What the table is like.
struct Schema {
    /// The types of its columns, by their names in lower case, and what those take.
    types: HashMap<String, (String, Kind)>,
    engine: String,
    /// Its unique keys, with the names of their columns.
    unique: Vec<String>,
}

impl Schema {
    fn read(server: &mut Conn, mapping: &Mapping) -> Result<Self, SinkError> {
        let (schema, table) = match mapping.table.split_once('.') {
            Some((schema, table)) => (Some(schema), table),
            None => (None, mapping.table.as_str()),
        };
        let of = "WHERE table_schema = COALESCE(?, DATABASE()) AND table_name = ?";
        let columns = format!(
            "SELECT LOWER(column_name), LOWER(data_type), column_type \
             FROM information_schema.columns {of}"
        );
        let columns: Vec<(String, String, String)> =
            server.exec(columns, (schema, table)).map_err(error)?;
        let types = columns.into_iter().map(|(column, name, whole)| {
            let kind = Kind::of(&name, &whole);
            (column, (name, kind))
        });
        let engine = format!("SELECT engine FROM information_schema.tables {of}");
        let engine: Option<Option<String>> =
            server.exec_first(engine, (schema, table)).map_err(error)?;
        let unique = format!(
            "SELECT LOWER(GROUP_CONCAT(column_name ORDER BY seq_in_index)) \
             FROM information_schema.statistics {of} AND non_unique = 0 GROUP BY index_name"
        );
        let unique = server.exec(unique, (schema, table)).map_err(error)?;
        let engine = engine.flatten().unwrap_or_default();
        Ok(Self { types: types.collect(), engine, unique })
    }

    fn check(&self, mapping: &Mapping, rows: &[Row<'_>]) -> Result<(), SinkError> {
        let table = &mapping.table;
        let known: Vec<&str> = self.types.keys().map(String::as_str).collect();
        if let Some(statement) = mapping.missing(&known, rows, &TYPES, quoted) {
            return Err(to_run(&format!("{table} lacks columns for the records"), &statement));
        }
        if !self.unique.contains(&mapping.key.to_lowercase()) {
            let statement =
                format!("ALTER TABLE {} ADD UNIQUE ({})", quoted(table), quoted(&mapping.key));
            return Err(to_run(&format!("{} of {table} is not unique", mapping.key), &statement));
        }
        if !self.engine.eq_ignore_ascii_case("innodb") {
            let statement = format!("ALTER TABLE {} ENGINE = InnoDB", quoted(table));
            return Err(to_run(&format!("{table} does not support transactions"), &statement));
        }
        Ok(())
    }

    /// The value of a column, as its type wants it.
    fn value(&self, row: &Row<'_>, at: usize, column: &Column) -> Result<Value, SinkError> {
        let known = self.types.get(&column.name.to_lowercase());
        let (name, kind) = known.map_or(("", &Kind::Any), |(name, kind)| (name, kind));
        let is_text = ["char", "text"].iter().any(|text| name.contains(text));
        let is_number =
            matches!(kind, Kind::Integer | Kind::Decimal(_)) || *kind == Kind::Any && !is_text;
        let is_true = row.cells[at].and_then(Json::as_bool);
        if let Some(is_true) = is_true.filter(|_| is_number) {
            return Ok(Value::Int(is_true.into()));
        }
        let text = row.text(at, column, kind)?;
        Ok(text.map_or(Value::NULL, |text| Value::Bytes(text.into_owned().into_bytes())))
    }

    /// A record's key. The server would take a text for the number with which it begins, or for zero.
    fn key(&self, column: &str, key: &str) -> Result<Value, SinkError> {
        let known = self.types.get(&column.to_lowercase());
        let (name, kind) = known.map_or(("", &Kind::Any), |(name, kind)| (name, kind));
        let key = key_in(key, kind)?;
        if !name.ends_with("int") {
            return Ok(key.as_ref().into());
        }
        // That is the type of `BOOLEAN`.
        if let ("tinyint", Ok(is_true)) = (name, key.parse::<bool>()) {
            return Ok(Value::Int(is_true.into()));
        }
        let number = key.parse().map(Value::Int).or_else(|_| key.parse().map(Value::UInt));
        let reason = || format!("its key {key:?} is not a number, as {column} is");
        number.map_err(|_| SinkError::Record { offset: None, reason: reason() })
    }
}

impl Kind {
    /// What a type takes, by its name and in full, such as `decimal` and `decimal(10,2)`.
    fn of(name: &str, whole: &str) -> Self {
        match name {
            "tinyint" | "smallint" | "mediumint" | "int" | "bigint" => Self::Integer,
            "decimal" | "float" | "double" => Self::with_scale(whole),
            "date" => Self::Date,
            "time" => Self::TimeOfDay,
            "datetime" | "timestamp" => Self::Timestamp,
            "json" => Self::Json,
            "enum" | "set" => {
                let texts = whole.split_once('(').map_or("", |(_, texts)| texts);
                let texts = texts.trim_end_matches(')').split(',');
                Self::OneOf(texts.map(|text| text.trim_matches('\'').to_owned()).collect())
            }
            _ => Self::Any,
        }
    }
}

struct Connection {
    server: Conn,
    mapping: Arc<Mapping>,
    schema: Schema,
    /// The key of its row in `vltava_positions`.
    position: (String, String, i32),
    /// The first offset of the log.
    first: Offset,
}

impl SinkConnection for Connection {
    fn begin(&mut self) -> Result<Position, SinkError> {
        self.server.query_drop("START TRANSACTION").map_err(error)?;
        let lock =
            format!("SELECT next, epoch, generation FROM vltava_positions {POSITION} FOR UPDATE");
        let found = self.server.exec_first(lock, &self.position).map_err(error)?;
        let (next, epoch, generation): (i64, i32, i32) =
            found.ok_or_else(|| SinkError::Transient("the position was deleted".to_owned()))?;
        let next = Position { offset: Offset(next), leader_epoch: LeaderEpoch(epoch) };
        self.mapping.position_of(next, generation, self.first)
    }

    fn commit(&mut self, changes: &[RawRecord<'_>], next: Position) -> Result<(), SinkError> {
        let changes = self.mapping.changes(changes)?;
        if !changes.rows.is_empty() || !changes.deleted.is_empty() {
            self.schema.check(&self.mapping, &changes.rows)?;
        }
        // First, so that their unique values are free.
        self.delete(&changes.deleted)?;
        self.write(&changes.rows)?;
        let (sink, topic, part) = &self.position;
        let Position { offset, leader_epoch } = next;
        let position = (offset.0, leader_epoch.0, self.mapping.generation, sink, topic, part);
        let update =
            format!("UPDATE vltava_positions SET next = ?, epoch = ?, generation = ? {POSITION}");
        self.server.exec_drop(update, position).map_err(error)?;
        self.server.query_drop("COMMIT").map_err(error)
    }
}

impl Connection {
    fn delete(&mut self, keys: &[&str]) -> Result<(), SinkError> {
        let (table, key) = (quoted(&self.mapping.table), quoted(&self.mapping.key));
        for keys in powers_of_two(keys, ROWS_MAX) {
            let marks = vec!["?"; keys.len()].join(", ");
            let keys = keys.iter().map(|key| self.schema.key(&self.mapping.key, key));
            let keys = keys.collect::<Result<Vec<_>, _>>()?;
            let delete = format!("DELETE FROM {table} WHERE {key} IN ({marks})");
            self.server.exec_drop(delete, keys).map_err(error)?;
        }
        Ok(())
    }

    fn write(&mut self, rows: &[Row<'_>]) -> Result<(), SinkError> {
        if self.schema.unique.len() > 1 {
            // An upsert would change the row that has one of the other unique values.
            return rows.iter().try_for_each(|row| self.write_one(row));
        }
        let names: Vec<String> = self.names().collect();
        let rows_max = (VALUES_MAX / names.len()).clamp(1, ROWS_MAX);
        for rows in powers_of_two(rows, rows_max) {
            let mut values = Vec::with_capacity(rows.len() * names.len());
            for row in rows {
                values.extend(self.values(row)?);
            }
            let marks = format!("({})", vec!["?"; names.len()].join(", "));
            let update: Vec<_> =
                names.iter().map(|name| format!("{name} = VALUES({name})")).collect();
            let upsert = format!(
                "INSERT INTO {} ({}) VALUES {} ON DUPLICATE KEY UPDATE {}",
                quoted(&self.mapping.table),
                names.join(", "),
                vec![marks; rows.len()].join(", "),
                update.join(", ")
            );
            self.server.exec_drop(upsert, values).map_err(error)?;
        }
        Ok(())
    }

    fn write_one(&mut self, row: &Row<'_>) -> Result<(), SinkError> {
        let table = quoted(&self.mapping.table);
        let names = self.names().collect::<Vec<_>>();
        let mut values = self.values(row)?;
        let set: Vec<_> = names.iter().map(|name| format!("{name} = ?")).collect();
        let update = format!("UPDATE {table} SET {} WHERE {} = ?", set.join(", "), names[0]);
        values.push(values[0].clone());
        self.server.exec_drop(update, &values).map_err(error)?;
        if self.server.affected_rows() == 0 {
            values.pop();
            let marks = vec!["?"; names.len()].join(", ");
            let insert = format!("INSERT INTO {table} ({}) VALUES ({marks})", names.join(", "));
            self.server.exec_drop(insert, values).map_err(error)?;
        }
        Ok(())
    }

    /// The columns, the key first.
    fn names(&self) -> impl Iterator<Item = String> {
        let columns = self.mapping.columns.iter().map(|column| quoted(&column.name));
        std::iter::once(quoted(&self.mapping.key)).chain(columns)
    }

    fn values(&self, row: &Row<'_>) -> Result<Vec<Value>, SinkError> {
        let mut values = vec![self.schema.key(&self.mapping.key, row.key)?];
        for (at, column) in self.mapping.columns.iter().enumerate() {
            values.push(self.schema.value(row, at, column)?);
        }
        Ok(values)
    }
}

/// Parts whose lengths are powers of two, the longest first: so there are few different statements, and the
/// server need not prepare each again.
fn powers_of_two<T>(mut rest: &[T], most: usize) -> impl Iterator<Item = &[T]> {
    std::iter::from_fn(move || {
        let length = 1 << rest.len().min(most).checked_ilog2()?;
        let (part, others) = rest.split_at(length);
        rest = others;
        Some(part)
    })
}

fn quoted(name: &str) -> String {
    let parts: Vec<_> = name.split('.').map(|it| format!("`{}`", it.replace('`', "``"))).collect();
    parts.join(".")
}

fn no_positions(error: mysql::Error) -> SinkError {
    match &error {
        mysql::Error::MySqlError(found) if found.state == "42S02" => {
            to_run("the table vltava_positions does not exist", POSITIONS)
        }
        _ => self::error(error),
    }
}

fn error(error: mysql::Error) -> SinkError {
    // The error's own text wraps its cause in the name of the variant.
    let text = match &error {
        mysql::Error::MySqlError(cause) => format!("{} ({})", cause.message, cause.code),
        mysql::Error::IoError(cause) => cause.to_string(),
        mysql::Error::CodecError(cause) => cause.to_string(),
        mysql::Error::DriverError(cause) => cause.to_string(),
        mysql::Error::UrlError(cause) => cause.to_string(),
        mysql::Error::TlsError(cause) => cause.to_string(),
        mysql::Error::FromValueError(_) | mysql::Error::FromRowError(_) => error.to_string(),
    };
    match error {
        mysql::Error::MySqlError(error) => kind_of(&error, text),
        mysql::Error::DriverError(DriverError::PacketTooLarge) => {
            SinkError::Record { offset: None, reason: text }
        }
        _ => SinkError::Transient(text),
    }
}

fn kind_of(MySqlError { state, code, .. }: &MySqlError, text: String) -> SinkError {
    match (code, state.get(..2)) {
        // A unique value that another row has; a parent that is missing, or that has children.
        (1062 | 1169 | 1216 | 1217 | 1451 | 1452 | 1557 | 1586, _) => SinkError::Conflict(text),
        // Values, by the codes whose SQLSTATE does not say so: cut, incorrect, against a check, too large for
        // a packet or a row.
        (1118 | 1153 | 1265 | 1366 | 3819 | 4025, _) | (_, Some("22" | "23" | "45")) => {
            SinkError::Record { offset: None, reason: text }
        }
        // Too many connections of this user.
        (1203 | 1226, _) => SinkError::Transient(text),
        // Missing or forbidden.
        (_, Some("28" | "42")) => SinkError::Stop(text),
        _ => SinkError::Transient(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_have_few_distinct_lengths() {
        let lengths = |count: usize, most| {
            let rows = vec![(); count];
            powers_of_two(&rows, most).map(<[()]>::len).collect::<Vec<_>>()
        };
        assert_eq!(lengths(1000, 512), [512, 256, 128, 64, 32, 8]);
        assert_eq!(lengths(7, 5), [4, 2, 1]);
        assert_eq!(lengths(0, 512), [0; 0]);
    }

    #[test]
    fn reason_is_the_message_of_the_cause() {
        let state = "22001".to_owned();
        let message = "Data too long".to_owned();
        let rejected = error(MySqlError { state, message, code: 1406 }.into());
        assert!(
            matches!(rejected, SinkError::Record { reason, .. } if reason == "Data too long (1406)")
        );
        let broken = error(std::io::Error::other("reset").into());
        assert!(matches!(broken, SinkError::Transient(reason) if reason == "reset"));
    }

    #[test]
    fn address_is_validated_without_revealing_its_password() {
        let rejected = MySql::at("mysql://me:secret@host:x/db").unwrap_err().to_string();
        assert!(!rejected.contains("secret"), "{rejected}");
        assert!(MySql::at("mysql://me@host").is_err());
        let shown = format!("{:?}", MySql::at("mysql://me:secret@host/db").unwrap());
        assert_eq!(shown, "MySql { host: \"host\" }");
    }
}
