//! Turns `INSERT`, `UPDATE` and `DELETE` into records.

mod change;
mod copy;
mod keys;
mod reading;
mod restriction;
mod staging;
mod target;

use std::collections::BTreeSet;

use vltava_protocol::ids::PartitionIndex;
use vltava_streams::Timestamp;

pub use self::change::Encoders;
use self::keys::Choices;
use self::reading::Reading;
pub use self::reading::{Position, Selection};
pub use self::staging::Staging;
use self::target::{KEY, RANDOM_UUID, TIME, Target, TargetColumn};
use crate::ast::{
    CopyInput, Delete, Expr, ExprKind, Insert, Name, RowsText, Statement, TableName, Update,
};
use crate::catalog::Catalog;
use crate::column::{Argument, ColumnType, Shape};
use crate::declaration::Declaration;
use crate::error::{Span, SqlError, SqlState};
use crate::expr::{Binding, Cast, CastType, Scope, Typing, children, compile};
use crate::lower::timestamp;
use crate::plan::inference::{Basis, Context, Inference};
use crate::rules::Rules;
use crate::syntax::parse_rows;
use crate::value::{Arena, Failure, OwnedValue, Value, record_key, with_arena};

/// The most [memory](Record::memory) of the records of one transaction.
pub const MEMORY_MAX: usize = 16 << 20;
/// The work that is counted for each byte of a compiled regular expression.
const WORK_PER_REGEX_BYTE: usize = 32;
/// An upper bound for the framing of a header in a batch.
const HEADER_OVERHEAD_BYTES: usize = 10;

/// The name and the value of a header.
pub type Header = (Vec<u8>, Option<Vec<u8>>);

/// A record that a statement writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// Each record of a table has a key.
    pub key: Option<Vec<u8>>,
    /// `None` deletes the row.
    pub value: Option<Vec<u8>>,
    /// `None` stands for the time of the commit.
    pub time: Option<Timestamp>,
    /// Those of the record that an `UPDATE` replaces.
    pub headers: Box<[Header]>,
    /// The partitions that are known to have its key. A commit writes all records of the key to these.
    pub partitions: Vec<PartitionIndex>,
}

impl Record {
    /// A copy of an existing record, without its time.
    pub fn of(record: &vltava_protocol::record::Record<'_>) -> Self {
        let headers =
            record.headers.iter().map(|it| (it.key.to_vec(), it.value.map(<[u8]>::to_vec)));
        let [key, value] = [record.key, record.value].map(|it| it.map(<[u8]>::to_vec));
        Self { key, value, headers: headers.collect(), ..Self::default() }
    }

    /// The length of its key, its value and its headers.
    pub fn bytes(&self) -> usize {
        let headers = self.headers.iter().flat_map(|(name, value)| value.iter().chain([name]));
        let parts: usize = self.key.iter().chain(&self.value).chain(headers).map(Vec::len).sum();
        parts + self.headers.len() * HEADER_OVERHEAD_BYTES
    }

    /// The bytes that it takes in a buffer, with an allowance for its allocations.
    pub fn memory(&self) -> usize {
        self.bytes() + 2 * size_of::<Self>() + size_of_val(&*self.headers)
    }
}

/// An `INSERT`, an `UPDATE` or a `DELETE` whose names are resolved.
#[derive(Debug)]
pub struct Write<'s> {
    span: Span,
    target: Target,
    /// Each of `rows` has an item for each of these.
    columns: Vec<TargetColumn>,
    rows: Rows<'s>,
}

#[derive(Debug)]
enum Rows<'s> {
    Inserted(&'s [Vec<Expr>], &'s [RowsText]),
    Copied(&'s CopyInput),
    Deleted(Vec<Vec<Choices<'s>>>),
    Read(Box<Reading<'s>>),
}

impl<'s> Write<'s> {
    /// Checks a statement against the declaration and the schemas of its topic.
    pub fn new(statement: &'s Statement, catalog: &dyn Catalog) -> Result<Self, SqlError> {
        match statement {
            Statement::Insert(it) => Self::of_insert(it, Target::new(&it.table, catalog)?),
            Statement::InsertQuery(it) => Self::of_query(it, Target::new(&it.table, catalog)?),
            Statement::Update(it) => Self::of_change(&it.rows, Some(it), catalog),
            Statement::Delete(it) => Self::of_change(it, None, catalog),
            _ => Err(SqlError::new(Span::default(), "this statement writes no rows", "")),
        }
    }

    /// A write of no rows, to find the records that any write to a table [misses](Self::misses).
    pub fn empty(table: &TableName, catalog: &dyn Catalog) -> Result<Self, SqlError> {
        Ok(Self::without_rows(table.span, Target::new(table, catalog)?))
    }

    fn without_rows(span: Span, target: Target) -> Self {
        Self { span, target, columns: Vec::new(), rows: Rows::Inserted(&[], &[]) }
    }

    fn of_insert(insert: &'s Insert, target: Target) -> Result<Self, SqlError> {
        let span = insert.table.span;
        let columns: Vec<TargetColumn> = if insert.columns.is_empty() {
            target
                .columns
                .iter()
                .take(insert.rows.first().map_or(usize::MAX, Vec::len))
                .cloned()
                .collect()
        } else {
            insert.columns.iter().map(|name| target.column(name)).collect::<Result<_, _>>()?
        };
        let rows = insert
            .copy
            .as_deref()
            .map_or(Rows::Inserted(&insert.rows, &insert.more_rows), Rows::Copied);
        let write = Self { span, target, columns, rows };
        write.check_lengths(&insert.rows)?;
        Ok(write)
    }

    fn check_lengths(&self, rows: &[Vec<Expr>]) -> Result<(), SqlError> {
        let Self { target, columns, .. } = self;
        if let Some(row) = rows.iter().find(|row| row.len() != columns.len()) {
            let message = match columns.len() {
                0 => format!("{} has no declared columns", target.topic),
                count => format!("the number of values must be {count}, and is {}", row.len()),
            };
            let help = "list a column for each value, as in INSERT INTO t (a, b) VALUES (1, 2)";
            return Err(SqlError::new(row[0].span, message, help).with_state(SqlState::SyntaxError));
        }
        Ok(())
    }

    /// An `UPDATE` of the rows that `delete` chooses, or else that statement itself.
    fn of_change(
        delete: &'s Delete,
        update: Option<&'s Update>,
        catalog: &dyn Catalog,
    ) -> Result<Self, SqlError> {
        let (span, target) = (delete.table.span, Target::new(&delete.table, catalog)?);
        if !target.is_table {
            let help = "if its keys identify rows, declare it with CREATE TABLE";
            let error = SqlError::new(span, "the records of a stream cannot be changed", help);
            return Err(error.with_state(SqlState::FeatureNotSupported));
        }
        // A condition on the whole key, and on nothing else, needs no rows.
        let Some(rows) = keys::alternatives(delete, &target, false).filter(|_| update.is_none())
        else {
            return Self::of_rows(delete, update, target, catalog);
        };
        Ok(Self { span, columns: target.key_columns(span)?, target, rows: Rows::Deleted(rows) })
    }

    /// The topic that it writes.
    pub fn topic(&self) -> &str {
        &self.target.topic
    }

    /// Whether its keys identify rows.
    pub fn is_table(&self) -> bool {
        self.target.is_table
    }

    /// Whether it makes the keys of its records from a primary key.
    pub fn has_primary_key(&self) -> bool {
        self.target.key != [KEY]
    }

    /// Whether each of its keys is random, so that no partition can have it yet.
    pub fn has_new_keys(&self) -> bool {
        let Self { target, columns, .. } = self;
        target.defaults.iter().any(|(TargetColumn { name, .. }, default)| {
            !self.changes_rows()
                && default.plain_call() == Some(RANDOM_UUID)
                && target.key.contains(name)
                && columns.iter().all(|it| it.name != *name)
        })
    }

    /// Whether it is a `DELETE` by key that must report how many of its keys had rows.
    pub fn counts_existing_rows(&self) -> bool {
        matches!(self.rows, Rows::Deleted(_)) && self.target.rules.counts_deleted_rows
    }

    /// Whether its keys contain the id of a schema.
    pub fn has_key_schema(&self) -> bool {
        self.target.key_encoder.is_some() && self.target.key_bytes.is_none()
    }

    /// Whether it would give the row of a record another key, and so could not replace or delete it.
    pub fn misses(&self, key: &[u8], json: &[u8]) -> bool {
        let own = with_arena(|arena| self.target.key_of_row(json, arena));
        // No statement can name a row whose primary key is NULL or invalid.
        own.ok().flatten().is_some_and(|own| own != key)
    }

    /// Unless it [reads](Self::reads), the types of its parameters: those that are `given`, or else those of
    /// their casts or columns.
    pub fn parameters(&self, given: &[Option<ColumnType>]) -> Vec<ColumnType> {
        let mut types = given.to_vec();
        match &self.rows {
            Rows::Inserted(rows, more) => {
                let mut note = |rows: &[Vec<Expr>]| {
                    for (expr, column) in rows.iter().flat_map(|row| row.iter().zip(&self.columns))
                    {
                        infer(expr, Some(column.ty), &mut types);
                    }
                };
                note(rows);
                for piece in more.iter().filter(|it| it.text.contains('$')) {
                    note(&parse_rows(piece).expect("the statement was parsed"));
                }
            }
            Rows::Copied(_) => {}
            Rows::Deleted(rows) => {
                for (choices, column) in rows.iter().flat_map(|row| row.iter().zip(&self.columns)) {
                    let ty = if choices.is_array { column.ty.array() } else { column.ty };
                    for expr in choices.list {
                        infer(expr, Some(ty), &mut types);
                    }
                }
            }
            Rows::Read(_) => panic!("a query has its own parameters"),
        }
        types.into_iter().map(|ty| ty.unwrap_or(ColumnType::Text)).collect()
    }

    /// Unless it [reads](Self::reads), computes a record for each row, or for each distinct key.
    pub fn records(
        &self,
        arguments: &[Argument],
        staging: &mut Staging,
    ) -> Result<Vec<Record>, SqlError> {
        let values = arguments.iter().map(Argument::value).collect::<Result<Vec<_>, _>>()?;
        // One arena bounds the work of the whole statement.
        with_arena(|arena| {
            let slots = values.iter().map(OwnedValue::get).collect();
            let mut run = Execution { write: self, arguments, slots, staging, arena };
            match &self.rows {
                Rows::Inserted(rows, more) => {
                    let mut records = Vec::new();
                    let mut insert = |row: &Vec<Expr>| run.insert(row).map(|it| records.push(it));
                    rows.iter().try_for_each(&mut insert)?;
                    for piece in *more {
                        let rows = parse_rows(piece)?;
                        self.check_lengths(&rows)?;
                        rows.iter().try_for_each(&mut insert)?;
                    }
                    Ok(records)
                }
                Rows::Copied(input) => self.copied_records(input, run.staging),
                Rows::Deleted(rows) => {
                    let mut keys = BTreeSet::new();
                    rows.iter().try_for_each(|row| run.delete(&self.columns, row, &mut keys))?;
                    Ok(keys.into_iter().map(tombstone).collect())
                }
                Rows::Read(_) => panic!("its records come from a query"),
            }
        })
    }
}

impl Declaration {
    /// Checks that each default fits its column.
    pub(crate) fn check_defaults(&self, rules: Rules) -> Result<(), SqlError> {
        let write = &Write::without_rows(Span::default(), Target::declared(self, rules)?);
        let staging = &mut Staging::new(Timestamp(0), [0; 16], 0);
        with_arena(|arena| {
            let mut run = Execution { write, arguments: &[], slots: Vec::new(), staging, arena };
            write
                .target
                .defaults
                .iter()
                .try_for_each(|(column, it)| run.value(column, it).map(drop))
        })
    }
}

/// Gives a type to each parameter in `expr` that has none yet.
fn infer(expr: &Expr, expected: Option<ColumnType>, types: &mut Vec<Option<ColumnType>>) {
    use ColumnType::{BigInt, Double, Integer, Numeric, Real, SmallInt};
    let expected = match &expr.kind {
        ExprKind::Parameter(number) => {
            let index = usize::from(*number) - 1;
            types.resize(types.len().max(index + 1), None);
            types[index] = types[index].or(expected);
            return;
        }
        ExprKind::Cast { to, .. } => ColumnType::named(to),
        ExprKind::Negate(_) | ExprKind::Binary(..) => expected
            .filter(|ty| matches!(ty, SmallInt | Integer | BigInt | Real | Double | Numeric)),
        ExprKind::Call(call) if ["coalesce", "nullif"].contains(&call.name.text.as_str()) => {
            expected
        }
        _ => None,
    };
    for child in children(expr) {
        infer(child, expected, types);
    }
}

struct Execution<'a> {
    write: &'a Write<'a>,
    arguments: &'a [Argument],
    /// The values of `arguments`.
    slots: Vec<Value<'a>>,
    staging: &'a mut Staging,
    arena: &'a Arena,
}

impl<'a> Execution<'a> {
    fn insert(&mut self, row: &[Expr]) -> Result<Record, SqlError> {
        let mut fields = Vec::new();
        for (column, expr) in self.write.columns.iter().zip(row).filter(|it| !it.1.is_default()) {
            fields.push((column.name.as_str(), self.value(column, expr)?));
        }
        self.record(fields, row[0].span)
    }

    /// The value of an expression, in the type of its column.
    fn value(&mut self, column: &TargetColumn, expr: &Expr) -> Result<Value<'a>, SqlError> {
        // An invalid expression has no type, so its own error comes first.
        let value = self.evaluate(expr)?;
        let cast = self.assignment(column, expr)?;
        let value = self.assign(cast, expr, value).and_then(|it| column.fit(it, self.arena));
        value.map_err(|it| it.within(&column.name)).map_err(failed_at(expr.span))
    }

    /// The record of a new row, from the names and the [assigned](Self::assign) values of some columns. The
    /// others get their defaults. It counts toward the memory of the transaction.
    fn record(
        &mut self,
        mut fields: Vec<(&'a str, Value<'a>)>,
        span: Span,
    ) -> Result<Record, SqlError> {
        let target = &self.write.target;
        self.add_defaults(&mut fields, &|_| true, span)?;
        let field = |name: &str| fields.iter().find(|it| it.0 == name).map(|it| it.1);
        let key: Vec<_> = target.key.iter().map(|it| field(it).unwrap_or(Value::Null)).collect();
        if let Some(name) = target.required.iter().find(|it| field(it).is_none_or(Value::is_null)) {
            return Err(not_null(name, span));
        }
        let indexed: Vec<_> =
            target.indexed.iter().map(|it| field(it).unwrap_or(Value::Null)).collect();
        self.check_index(&indexed, &key, span)?;
        let time = field(TIME).map(|it| self.timestamp(it)).transpose().map_err(failed_at(span))?;
        fields.retain(|(name, _)| ![KEY, TIME].contains(name));
        let key = target.encode_key(&key, self.arena).map_err(failed_at(span))?;
        let value = target.encode_value(fields, self.arena).map_err(failed_at(span))?;
        self.count(Record { key, value: Some(value), time, ..Record::default() })
    }

    /// Adds the defaults of the `wanted` columns that have no value yet.
    fn add_defaults(
        &mut self,
        fields: &mut Vec<(&'a str, Value<'a>)>,
        wanted: &dyn Fn(&str) -> bool,
        span: Span,
    ) -> Result<(), SqlError> {
        for (column, default) in &self.write.target.defaults {
            if wanted(&column.name) && fields.iter().all(|it| it.0 != column.name) {
                // The place of a default is in its declaration.
                let value = self.value(column, default).map_err(|it| SqlError { span, ..it })?;
                fields.push((&column.name, value));
            }
        }
        Ok(())
    }

    fn check_index(
        &self,
        indexed: &[Value<'a>],
        key: &[Value<'a>],
        span: Span,
    ) -> Result<(), SqlError> {
        let target = &self.write.target;
        // Such a row would fail each scan of the table.
        if !indexed.is_empty()
            && let Some(expected) = record_key(indexed, self.arena).map_err(failed_at(span))?
            && record_key(key, self.arena).map_err(failed_at(span))? != Some(expected)
        {
            let names = target.indexed.join(", ");
            let message = format!("the key is not the value of ({names}), as the index requires");
            let help = "declare those columns as the PRIMARY KEY, or drop the index";
            return Err(SqlError::new(span, message, help).with_state(SqlState::DataException));
        }
        Ok(())
    }

    /// The timestamp of a record, from the value of `_time`.
    fn timestamp(&self, time: Value<'a>) -> Result<Timestamp, Failure> {
        let micros = time.to_time().and_then(Value::micros);
        let in_utc = micros.filter(|_| self.write.target.rules.has_typed_values);
        timestamp(in_utc.map_or(time, Value::Instant))
    }

    /// The cast of `expr` to the type of its column. It rejects the types that PostgreSQL does not assign.
    fn assignment(&mut self, column: &TargetColumn, expr: &Expr) -> Result<Option<Cast>, SqlError> {
        let Some(to) = column.cast.filter(|it| it.is_typed) else { return Ok(column.cast) };
        let mut inference = Inference::new(self, Basis::Certain);
        inference.assignment(expr, &column.name, (column.ty, to)).map(Some)
    }

    /// Casts the value of `expr` to the type of its column.
    fn assign(
        &self,
        cast: Option<Cast>,
        expr: &Expr,
        value: Value<'a>,
    ) -> Result<Value<'a>, Failure> {
        let Some(to) = cast.filter(|_| !value.is_null()) else { return Ok(value) };
        if to.to != CastType::Json || to.is_array {
            return to.apply(value, false, self.arena);
        }
        // Any other text may be a string of JSON, which must not be parsed again.
        let is_unparsed = match expr.kind {
            ExprKind::Text(_) => true,
            ExprKind::Parameter(number) => {
                self.arguments[usize::from(number) - 1].ty == ColumnType::Text
            }
            _ => false,
        };
        match if is_unparsed { to.apply(value, false, self.arena)? } else { value } {
            // The readers of the table would parse it again.
            Value::Text(_) => Err(Failure::new("a jsonb column cannot hold a bare string")),
            json => Ok(json),
        }
    }

    fn delete(
        &mut self,
        columns: &[TargetColumn],
        row: &[Choices<'_>],
        deleted: &mut BTreeSet<Vec<u8>>,
    ) -> Result<(), SqlError> {
        let Write { target, span, .. } = self.write;
        let mut values = Vec::new();
        for (column, choices) in columns.iter().zip(row) {
            let mut equal = Vec::new();
            for expr in choices.list {
                let value = self.evaluate(expr)?;
                equal.extend(
                    choices.values(column, value, self.arena).map_err(failed_at(expr.span))?,
                );
            }
            values.push(equal);
        }
        for key in keys::combinations(&values) {
            if let Some(key) = target.encode_key(&key, self.arena).map_err(failed_at(*span))? {
                deleted.extend(self.count(tombstone(key))?.key);
            }
        }
        Ok(())
    }

    fn evaluate(&mut self, expr: &Expr) -> Result<Value<'a>, SqlError> {
        let program = compile(expr, self)?;
        let arena = self.arena;
        let value = program.eval(&self.slots, arena).map_err(failed_at(expr.span))?;
        // The value may be a constant of the program.
        let value = match OwnedValue::new(value) {
            OwnedValue::Plain(plain) => plain,
            OwnedValue::Text(text) => Value::Text(arena.text(&text)),
            OwnedValue::Json(json) => Value::Json(arena.text(&json)),
        };
        arena.charge(0).map_err(failed_at(expr.span))?;
        Ok(value)
    }

    fn count(&mut self, record: Record) -> Result<Record, SqlError> {
        self.staging.memory += record.memory();
        if self.staging.memory > MEMORY_MAX {
            return Err(too_much(self.write.span));
        }
        if let Some(charge) = &self.staging.charge {
            charge(record.memory())?;
        }
        Ok(record)
    }
}

impl Context for Execution<'_> {
    fn shape(&mut self, expr: &Expr, _: Basis) -> Option<Shape> {
        let ExprKind::Parameter(number) = expr.kind else { return None };
        Some(Shape::Scalar(self.arguments.get(usize::from(number) - 1)?.ty))
    }
}

impl Scope for Execution<'_> {
    fn typing(&mut self, expr: &Expr) -> Result<Typing, SqlError> {
        if self.write.target.rules.has_typed_values {
            Inference::new(self, Basis::Certain).typing(expr)
        } else {
            Typing::untyped(expr)
        }
    }

    fn substitute(&mut self, expr: &Expr) -> Result<Option<Binding>, SqlError> {
        let constant = |value: Value<'_>| Some(Binding::Constant(OwnedValue::new(value)));
        Ok(match &expr.kind {
            ExprKind::Parameter(number) if usize::from(*number) <= self.slots.len() => {
                Some(Binding::Slot(usize::from(*number) - 1))
            }
            ExprKind::Call(call) if call.args.is_empty() => match call.name.text.as_str() {
                "now" => constant(Value::from_millis(self.staging.now.0)),
                "current_date" => constant(Value::date(self.staging.now.0 * 1_000)),
                RANDOM_UUID => constant(Value::Text(self.staging.next_uuid(self.arena))),
                _ => None,
            },
            ExprKind::Subquery(_) => {
                let help = "write INSERT INTO t SELECT …, with the values as its columns";
                return Err(SqlError::new(expr.span, "VALUES cannot have a subquery", help)
                    .with_state(SqlState::FeatureNotSupported));
            }
            _ => None,
        })
    }

    fn charge_bytes(&mut self, span: Span, bytes: usize) -> Result<(), SqlError> {
        self.arena.charge(bytes * WORK_PER_REGEX_BYTE).map_err(failed_at(span))
    }

    fn column(&mut self, path: &[Name]) -> Result<(Binding, usize), SqlError> {
        let Name { text, span } = &path[0];
        let help = format!("if it is a text, write '{text}'");
        let error = SqlError::new(*span, format_args!("{text} is not a constant"), help);
        Err(error.with_state(SqlState::UndefinedColumn))
    }
}

fn tombstone(key: Vec<u8>) -> Record {
    Record { key: Some(key), ..Record::default() }
}

fn not_null(name: &str, span: Span) -> SqlError {
    let help = "a row needs its NOT NULL columns, and its PRIMARY KEY or else _key";
    SqlError::new(span, format!("{name} cannot be NULL"), help)
        .with_state(SqlState::NotNullViolation)
}

/// The error for records beyond [`MEMORY_MAX`].
pub fn too_much(span: Span) -> SqlError {
    let message = format!(
        "a transaction can write at most {} MiB, and each row takes {} bytes besides its data",
        MEMORY_MAX >> 20,
        Record::default().memory()
    );
    let help = "divide the rows among several transactions, for example by ranges of their keys; to \
        delete all rows, use TRUNCATE, and to copy a large result, use a materialized view";
    SqlError::new(span, message, help).with_state(SqlState::ProgramLimitExceeded)
}

fn failed_at(span: Span) -> impl Fn(Failure) -> SqlError {
    move |failure| SqlError::new(span, &failure, "correct the value").with_state(failure.state())
}
