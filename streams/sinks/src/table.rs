//! What goes from a record to a row, whichever the database.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use vltava_protocol::ids::Offset;
use vltava_streams::log_access::Position;
use vltava_streams::{Json, RawRecord, SinkError, SinkSource};

use crate::value::{Kind, Unit, text_in};

/// A database's address that cannot be used.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("not a database address: {0}")]
pub struct InvalidAddress(pub(crate) String);

// `main` shows errors by their `Debug`.
impl fmt::Debug for InvalidAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A table that is kept in step with a topic, in a database `D`.
///
/// A record's key, which is text, is that of its row. Its value is a JSON object, of which each column has a
/// part: text, numbers and booleans as they are, objects and arrays as JSON, and `NULL` for what is missing.
/// A record without a value deletes the row. Other columns of the table keep their defaults.
///
/// Dates and times are text such as `2024-04-05T10:00:00+02:00`, and are kept in UTC; without an offset they
/// are taken for UTC. What a column cannot hold as it is fails: `3.7` where whole numbers are kept, a time of
/// day where dates are, and numbers where times are, unless the program says [what](Self::in_seconds) they
/// [mean](Self::in_millis).
pub struct Table<D> {
    pub(crate) database: D,
    pub(crate) mapping: Arc<Mapping>,
}

/// See [`Table`].
pub(crate) struct Mapping {
    /// The table's name, perhaps with that of its schema.
    pub(crate) table: String,
    pub(crate) key: String,
    pub(crate) columns: Vec<Column>,
    pub(crate) generation: i32,
    pub(crate) timeout: Duration,
    /// A column of which the program has said something, and which it does not have.
    unknown: Option<String>,
}

pub(crate) struct Column {
    pub(crate) name: String,
    part: Part,
    /// What its numbers are, if they are times.
    pub(crate) unit: Option<Unit>,
}

/// The part of a record's value that a column has.
type Part = Box<dyn for<'a> Fn(Json<'a>) -> Option<Json<'a>> + Send + Sync>;

/// What a transaction changes.
pub(crate) struct Changes<'a> {
    pub(crate) rows: Vec<Row<'a>>,
    /// Keys of the rows that are to go.
    pub(crate) deleted: Vec<&'a str>,
}

pub(crate) struct Row<'a> {
    pub(crate) offset: Offset,
    pub(crate) key: &'a str,
    /// One for each column.
    pub(crate) cells: Vec<Option<Json<'a>>>,
}

/// The names of a database's types, for the statements that somebody is to run.
pub(crate) struct TypeNames {
    pub(crate) key: &'static str,
    pub(crate) boolean: &'static str,
    pub(crate) integer: &'static str,
    pub(crate) number: &'static str,
    pub(crate) text: &'static str,
    pub(crate) json: &'static str,
    pub(crate) moment: &'static str,
}

impl<D> Table<D> {
    pub(crate) fn new(database: D, table: &str, key: &str) -> Self {
        let table = table.to_owned();
        let key = key.to_owned();
        let timeout = Duration::from_mins(2);
        let columns = Vec::new();
        let mapping = Mapping { table, key, columns, generation: 1, timeout, unknown: None };
        Self { database, mapping: Arc::new(mapping) }
    }

    /// Columns that have the fields of the same names.
    #[must_use]
    pub fn columns<'n>(self, names: impl IntoIterator<Item = &'n str>) -> Self {
        names.into_iter().fold(self, |table, name| {
            let field = name.to_owned();
            table.column(name, move |value| value.get(&field))
        })
    }

    /// A column that has any part of the value.
    #[must_use]
    pub fn column<F>(mut self, name: &str, part: F) -> Self
    where
        F: for<'a> Fn(Json<'a>) -> Option<Json<'a>> + Send + Sync + 'static,
    {
        let column = Column { name: name.to_owned(), part: Box::new(part), unit: None };
        self.mapping().columns.push(column);
        self
    }

    /// The numbers in these columns are seconds since 1970.
    #[must_use]
    pub fn in_seconds<'n>(self, columns: impl IntoIterator<Item = &'n str>) -> Self {
        self.in_unit(columns, Unit::Seconds)
    }

    /// The numbers in these columns are milliseconds since 1970.
    #[must_use]
    pub fn in_millis<'n>(self, columns: impl IntoIterator<Item = &'n str>) -> Self {
        self.in_unit(columns, Unit::Millis)
    }

    fn in_unit<'n>(mut self, columns: impl IntoIterator<Item = &'n str>, unit: Unit) -> Self {
        for name in columns {
            let mapping = self.mapping();
            match mapping.columns.iter_mut().find(|column| column.name == name) {
                Some(column) => column.unit = Some(unit),
                None => mapping.unknown = Some(name.to_owned()),
            }
        }
        self
    }

    /// To be raised when the columns have changed, from 1: all records are written once more, and programs
    /// that still have an earlier generation stop.
    #[must_use]
    pub fn generation(mut self, generation: i32) -> Self {
        self.mapping().generation = generation;
        self
    }

    /// How long a record may wait that refers to a row of another partition, or whose unique value another
    /// row still has. Then it fails. Two minutes by default.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.mapping().timeout = timeout;
        self
    }

    fn mapping(&mut self) -> &mut Mapping {
        Arc::get_mut(&mut self.mapping).expect("there are no connections yet")
    }
}

impl Mapping {
    /// Under what its position is kept: that of another table is another one.
    pub(crate) fn position_key(&self, source: &SinkSource<'_>) -> Result<String, SinkError> {
        let key = format!("{}/{}", source.sink, self.table);
        let unknown =
            |name| SinkError::Stop(format!("column {name} is used before the program declares it"));
        self.unknown.as_ref().map_or(Ok(key), |name| Err(unknown(name)))
    }

    /// Where to resume, with the position and the generation that were found.
    pub(crate) fn position_of(
        &self,
        next: Position,
        generation: i32,
        first: Offset,
    ) -> Result<Position, SinkError> {
        match generation.cmp(&self.generation) {
            Ordering::Less => Ok(Position::at(first)),
            Ordering::Equal => Ok(next),
            Ordering::Greater => Err(SinkError::Stop(format!(
                "a program with generation {generation} has taken over, and this one has {}",
                self.generation
            ))),
        }
    }

    pub(crate) fn changes<'a>(&self, records: &[RawRecord<'a>]) -> Result<Changes<'a>, SinkError> {
        let mut changes = Changes { rows: Vec::new(), deleted: Vec::new() };
        for record in records {
            let key = std::str::from_utf8(record.key.unwrap_or_default());
            let key = key.map_err(|_| rejected(record.offset, "its key is not UTF-8"))?;
            let Some(value) = record.value else {
                changes.deleted.push(key);
                continue;
            };
            let value =
                Json::checked(value).map_err(|it| rejected(record.offset, &it.to_string()))?;
            if !value.text().starts_with('{') {
                return Err(rejected(record.offset, "its value is not a JSON object"));
            }
            let cell = |column: &Column| (column.part)(value).filter(|part| !part.is_null());
            let cells = self.columns.iter().map(cell).collect();
            changes.rows.push(Row { offset: record.offset, key, cells });
        }
        Ok(changes)
    }

    /// The statement that makes the table, or the columns that are not among those `known`; `None` if there
    /// is nothing to make.
    pub(crate) fn missing(
        &self,
        known: &[&str],
        rows: &[Row<'_>],
        types: &TypeNames,
        quoted: impl Fn(&str) -> String,
    ) -> Option<String> {
        let column = |(at, column): (usize, &Column)| {
            let is_known = known.iter().any(|known| known.eq_ignore_ascii_case(&column.name));
            let cell = rows.iter().find_map(|row| row.cells[at]);
            let kind = if column.unit.is_some() { types.moment } else { types.of(cell) };
            (!is_known).then(|| format!("{} {kind}", quoted(&column.name)))
        };
        let columns: Vec<String> = self.columns.iter().enumerate().filter_map(column).collect();
        let (table, key) = (quoted(&self.table), quoted(&self.key));
        if known.is_empty() {
            let key = format!("{key} {} PRIMARY KEY", types.key);
            let columns = [vec![key], columns].concat().join(", ");
            return Some(format!("CREATE TABLE {table} ({columns})"));
        }
        if !known.iter().any(|known| known.eq_ignore_ascii_case(&self.key)) {
            return Some(format!("ALTER TABLE {table} ADD {key} {} PRIMARY KEY", types.key));
        }
        let added: Vec<_> = columns.iter().map(|column| format!("ADD {column}")).collect();
        (!added.is_empty()).then(|| format!("ALTER TABLE {table} {}", added.join(", ")))
    }
}

impl TypeNames {
    /// A type for values such as this one.
    fn of(&self, cell: Option<Json<'_>>) -> &'static str {
        match cell.map(|cell| cell.text().as_bytes()[0]) {
            Some(b't' | b'f') => self.boolean,
            Some(b'{' | b'[') => self.json,
            // `3.0` is an integer, but the next one may be `3.5`.
            Some(b'-' | b'0'..=b'9')
                if cell.is_some_and(|cell| cell.text().parse::<i64>().is_ok()) =>
            {
                self.integer
            }
            Some(b'-' | b'0'..=b'9') => self.number,
            _ => self.text,
        }
    }
}

/// The text of a value: without quotation marks, unless it is to stay JSON.
pub(crate) fn text_of(cell: Json<'_>, is_json: bool) -> Cow<'_, str> {
    let text = if is_json { None } else { cell.as_str() };
    text.unwrap_or(Cow::Borrowed(cell.text()))
}

impl Row<'_> {
    /// What a column of a kind gets, if anything.
    pub(crate) fn text(
        &self,
        at: usize,
        column: &Column,
        kind: &Kind,
    ) -> Result<Option<Cow<'_, str>>, SinkError> {
        let text = self.cells[at].map(|cell| text_in(cell, kind, column.unit)).transpose();
        text.map_err(|reason| rejected(self.offset, &format!("{}: {reason}", column.name)))
    }
}

/// Somebody is to run a statement.
pub(crate) fn to_run(what: &str, statement: &str) -> SinkError {
    SinkError::Stop(format!("{what}. Run this in the database: {statement};"))
}

pub(crate) fn rejected(offset: Offset, reason: &str) -> SinkError {
    SinkError::Record { offset: Some(offset), reason: reason.to_owned() }
}

impl<D> std::fmt::Debug for Table<D> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let columns: Vec<_> = self.mapping.columns.iter().map(|column| &column.name).collect();
        f.debug_struct("Table")
            .field("table", &self.mapping.table)
            .field("key", &self.mapping.key)
            .field("columns", &columns)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::{PartitionIndex, Timestamp, TopicPartition};
    use vltava_protocol::record::record::Headers;

    use super::*;

    const TYPES: TypeNames = TypeNames {
        key: "key",
        boolean: "boolean",
        integer: "integer",
        number: "number",
        text: "text",
        json: "json",
        moment: "moment",
    };

    fn table() -> Table<()> {
        Table::new((), "people", "id")
            .columns(["name", "age", "score", "paid", "tags", "gone"])
            .column("city", |person| person.get("address")?.get("city"))
    }

    fn with_changes(value: Option<&str>, look: impl Fn(Result<Changes<'_>, SinkError>)) {
        let source = TopicPartition::new("people", PartitionIndex(0));
        let record = RawRecord {
            source: &source,
            offset: Offset(7),
            timestamp: Timestamp(0),
            key: Some(b"1"),
            value: value.map(str::as_bytes),
            headers: Headers::default(),
        };
        look(table().mapping.changes(&[record]));
    }

    #[test]
    fn a_record_becomes_a_row() {
        let person = r#"{"name":"Ev\u0061","age":3,"score":1.50,"paid":true,"tags":["a"],
            "gone":null,"address":{"city":"Brno"}}"#;
        with_changes(Some(person), |changes| {
            let changes = changes.unwrap();
            let cells = changes.rows[0].cells.iter();
            let texts: Vec<_> = cells.map(|cell| cell.map(|cell| text_of(cell, false))).collect();
            let texts: Vec<_> = texts.iter().map(|text| text.as_deref()).collect();
            let age = [Some("Eva"), Some("3"), Some("1.50"), Some("true"), Some("[\"a\"]")];
            assert_eq!(texts, [&age[..], &[None, Some("Brno")]].concat());
            let missing = |known: &[&str]| {
                table().mapping.missing(known, &changes.rows, &TYPES, ToOwned::to_owned)
            };
            assert_eq!(
                missing(&[]).unwrap(),
                "CREATE TABLE people (id key PRIMARY KEY, name text, age integer, score number, \
                 paid boolean, tags json, gone text, city text)"
            );
            let known = ["ID", "name", "age", "score", "paid", "gone"];
            assert_eq!(missing(&known).unwrap(), "ALTER TABLE people ADD tags json, ADD city text");
            assert_eq!(
                missing(&["id", "name", "age", "score", "paid", "tags", "gone", "city"]),
                None
            );
        });
        with_changes(None, |changes| assert_eq!(changes.unwrap().deleted, ["1"]));
    }

    #[test]
    fn non_object_value_is_rejected_with_its_offset() {
        for value in ["oops", "3", "[]", "{\"a\":1} x"] {
            with_changes(Some(value), |changes| {
                let rejected = changes.map(|_| ()).unwrap_err();
                assert!(matches!(rejected, SinkError::Record { offset: Some(Offset(7)), .. }));
            });
        }
    }
}
