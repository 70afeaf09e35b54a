//! Turns `INSERT … VALUES` and `DELETE` into records.

mod keys;
mod target;

use std::collections::BTreeSet;

use vltava_protocol::ids::PartitionIndex;
use vltava_streams::Timestamp;

use self::keys::Choices;
use self::target::{KEY, TIME, Target, TargetColumn};
use crate::ast::{Delete, Expr, ExprKind, Insert, Name, Statement, TableName};
use crate::catalog::Catalog;
use crate::column::{Argument, ColumnType, Shape};
use crate::error::{Span, SqlError, SqlState};
use crate::expr::{Binding, Cast, CastType, Scope, Typing, children, compile};
use crate::lower::timestamp;
use crate::plan::inference::{Basis, Context, Inference};
use crate::value::{Arena, Failure, OwnedValue, Value, record_key, with_arena};

/// The most [memory](Record::memory) of the records of one transaction.
pub const MEMORY_MAX: usize = 16 << 20;
/// The work that is counted for each byte of a compiled regular expression.
const WORK_PER_REGEX_BYTE: usize = 32;

/// A record that a statement writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Each record of a table has a key.
    pub key: Option<Vec<u8>>,
    /// `None` deletes the row.
    pub value: Option<Vec<u8>>,
    /// `None` stands for the time of the commit.
    pub time: Option<Timestamp>,
    /// The partitions that are known to have its key. A commit writes all records of the key to these.
    pub partitions: Vec<PartitionIndex>,
}

impl Record {
    /// The length of its key and its value.
    pub fn bytes(&self) -> usize {
        self.key.iter().chain(&self.value).map(Vec::len).sum()
    }

    /// The bytes that it takes in a buffer, with an allowance for its allocations.
    pub fn memory(&self) -> usize {
        self.bytes() + 2 * size_of::<Self>()
    }
}

/// An `INSERT` or a `DELETE` whose names are resolved.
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
    Inserted(&'s [Vec<Expr>]),
    Deleted(Vec<Vec<Choices<'s>>>),
}

impl<'s> Write<'s> {
    /// Checks a statement against the declaration and the schemas of its topic.
    pub fn new(statement: &'s Statement, catalog: &dyn Catalog) -> Result<Self, SqlError> {
        match statement {
            Statement::Insert(it) => Self::of_insert(it, Target::new(&it.table, catalog)?),
            Statement::Delete(it) => Self::of_delete(it, Target::new(&it.table, catalog)?),
            _ => Err(SqlError::new(Span::default(), "this statement writes no rows", "")),
        }
    }

    /// A write of no rows, to find the records that any write to a table [misses](Self::misses).
    pub fn empty(table: &TableName, catalog: &dyn Catalog) -> Result<Self, SqlError> {
        let target = Target::new(table, catalog)?;
        Ok(Self { span: table.span, target, columns: Vec::new(), rows: Rows::Inserted(&[]) })
    }

    fn of_insert(insert: &'s Insert, target: Target) -> Result<Self, SqlError> {
        let span = insert.table.span;
        let columns: Vec<TargetColumn> = if insert.columns.is_empty() {
            target.columns.iter().take(insert.rows[0].len()).cloned().collect()
        } else {
            insert.columns.iter().map(|name| target.column(name)).collect::<Result<_, _>>()?
        };
        if let Some(row) = insert.rows.iter().find(|row| row.len() != columns.len()) {
            let message = match columns.len() {
                0 => format!("{} has no declared columns", target.topic),
                count => format!("the number of values must be {count}, and is {}", row.len()),
            };
            let help = "list a column for each value, as in INSERT INTO t (a, b) VALUES (1, 2)";
            return Err(SqlError::new(row[0].span, message, help).with_state(SqlState::SyntaxError));
        }
        Ok(Self { span, target, columns, rows: Rows::Inserted(&insert.rows) })
    }

    fn of_delete(delete: &'s Delete, target: Target) -> Result<Self, SqlError> {
        let span = delete.table.span;
        let unsupported = |message: &str, help: &str| {
            SqlError::new(span, message, help).with_state(SqlState::FeatureNotSupported)
        };
        if !target.is_table {
            let help = "if its keys identify rows, declare it with CREATE TABLE";
            return Err(unsupported("the records of a stream cannot be deleted", help));
        }
        let rows = keys::alternatives(delete, &target).ok_or_else(|| {
            let help = format!("write WHERE {} = …, or use IN", target.key.join(" = … AND "));
            unsupported("DELETE needs a condition on the whole key, and on nothing else", &help)
        })?;
        let column = |text: &String| target.column(&Name { text: text.clone(), span });
        let columns = target.key.iter().map(column).collect::<Result<_, _>>()?;
        Ok(Self { span, target, columns, rows: Rows::Deleted(rows) })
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

    /// The types of its parameters: those that are `given`, or else those of their casts or columns.
    pub fn parameters(&self, given: &[Option<ColumnType>]) -> Vec<ColumnType> {
        let mut types = given.to_vec();
        match &self.rows {
            Rows::Inserted(rows) => {
                for (expr, column) in rows.iter().flat_map(|row| row.iter().zip(&self.columns)) {
                    infer(expr, Some(column.ty), &mut types);
                }
            }
            Rows::Deleted(rows) => {
                for (choices, column) in rows.iter().flat_map(|row| row.iter().zip(&self.columns)) {
                    let ty = if choices.is_array { column.ty.array() } else { column.ty };
                    for expr in choices.list {
                        infer(expr, Some(ty), &mut types);
                    }
                }
            }
        }
        types.into_iter().map(|ty| ty.unwrap_or(ColumnType::Text)).collect()
    }

    /// Computes a record for each row, or for each distinct key. `buffered` is the memory of the earlier
    /// records of the transaction.
    pub fn records(
        &self,
        arguments: &[Argument],
        now: Timestamp,
        buffered: usize,
    ) -> Result<Vec<Record>, SqlError> {
        let values = arguments.iter().map(Argument::value).collect::<Result<Vec<_>, _>>()?;
        // One arena bounds the work of the whole statement.
        with_arena(|arena| {
            let slots = values.iter().map(OwnedValue::get).collect();
            let mut run = Execution { write: self, arguments, slots, now, arena, memory: buffered };
            match &self.rows {
                Rows::Inserted(rows) => rows.iter().map(|row| run.insert(row)).collect(),
                Rows::Deleted(rows) => {
                    let mut keys = BTreeSet::new();
                    rows.iter().try_for_each(|row| run.delete(row, &mut keys))?;
                    Ok(keys.into_iter().map(tombstone).collect())
                }
            }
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
    now: Timestamp,
    arena: &'a Arena,
    /// The memory of the transaction's records so far.
    memory: usize,
}

impl<'a> Execution<'a> {
    fn insert(&mut self, row: &[Expr]) -> Result<Record, SqlError> {
        let Write { target, columns, .. } = self.write;
        let span = row[0].span;
        let mut fields = Vec::new();
        for (column, expr) in columns.iter().zip(row) {
            // An invalid expression has no type, so its own error comes first.
            let value = self.evaluate(expr)?;
            let cast = self.assignment(column, expr)?;
            let value = self.assign(cast, expr, value).and_then(|it| column.fit_length(it));
            let value = value.map_err(|it| it.within(&column.name));
            fields.push((column.name.as_str(), value.map_err(failed_at(expr.span))?));
        }
        let field = |name: &str| fields.iter().find(|it| it.0 == name).map(|it| it.1);
        let key: Vec<_> = target.key.iter().map(|it| field(it).unwrap_or(Value::Null)).collect();
        if let Some(name) = target.required.iter().find(|it| field(it).is_none_or(Value::is_null)) {
            let message = format!("{name} cannot be NULL");
            let help = "a row needs its NOT NULL columns, and its PRIMARY KEY or else _key";
            return Err(SqlError::new(span, message, help).with_state(SqlState::NotNullViolation));
        }
        let indexed: Vec<_> =
            target.indexed.iter().map(|it| field(it).unwrap_or(Value::Null)).collect();
        // Such a row would fail each scan of the table.
        if !indexed.is_empty()
            && let Some(expected) = record_key(&indexed, self.arena).map_err(failed_at(span))?
            && record_key(&key, self.arena).map_err(failed_at(span))? != Some(expected)
        {
            let names = target.indexed.join(", ");
            let message = format!("the key is not the value of ({names}), as the index requires");
            let help = "declare those columns as the PRIMARY KEY, or drop the index";
            return Err(SqlError::new(span, message, help).with_state(SqlState::DataException));
        }
        let in_utc = |time: Value<'a>| {
            let micros = time.to_time().and_then(Value::micros);
            micros.filter(|_| target.rules.has_typed_values).map_or(time, Value::Instant)
        };
        let time = field(TIME).map(in_utc).map(timestamp).transpose().map_err(failed_at(span))?;
        fields.retain(|(name, _)| ![KEY, TIME].contains(name));
        let key = target.encode_key(&key, self.arena).map_err(failed_at(span))?;
        let value = target.encode_value(fields, self.arena).map_err(failed_at(span))?;
        self.count(Record { key, value: Some(value), time, partitions: Vec::new() })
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
        row: &[Choices<'_>],
        deleted: &mut BTreeSet<Vec<u8>>,
    ) -> Result<(), SqlError> {
        let Write { target, columns, span, .. } = self.write;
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
        self.memory += record.memory();
        if self.memory <= MEMORY_MAX {
            return Ok(record);
        }
        let message = format!("a transaction can write at most {} MiB", MEMORY_MAX >> 20);
        let error = SqlError::new(self.write.span, message, "commit fewer rows at a time");
        Err(error.with_state(SqlState::ProgramLimitExceeded))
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
                "now" => constant(Value::from_millis(self.now.0)),
                "current_date" => constant(Value::date(self.now.0 * 1_000)),
                _ => None,
            },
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
    Record { key: Some(key), value: None, time: None, partitions: Vec::new() }
}

fn failed_at(span: Span) -> impl Fn(Failure) -> SqlError {
    move |failure| SqlError::new(span, &failure, "correct the value").with_state(failure.state())
}
