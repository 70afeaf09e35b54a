//! Reads the JSON of a result's row as values of the types that its columns promise.

use crate::column::{Column, ColumnType};
use crate::error::{Span, SqlError, SqlState};
use crate::expr::CastType;
use crate::value::json::Member;
use crate::value::{Arena, Failure, Interval, Value, jsonb, with_arena};

/// A longer `jsonb` value keeps its white space and the order of its fields, which bounds the work.
const NORMALIZED_BYTES_MAX: usize = 64 << 10;

/// A value that is not NULL. The texts are those that PostgreSQL prints.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "the names are SQL's")]
pub enum Cell<'a> {
    Boolean(bool),
    SmallInt(i16),
    Integer(i32),
    BigInt(i64),
    Real(f32),
    Double(f64),
    /// It has no exponent.
    Numeric(&'a str),
    Text(&'a str),
    /// With the days since 1970.
    Date(&'a str, i32),
    /// With the microseconds since 1970.
    Timestamp(&'a str, i64),
    Interval {
        text: &'a str,
        months: i32,
        days: i32,
        micros: i64,
    },
    Jsonb(&'a str),
    /// In lower case, with four dashes.
    Uuid(&'a str),
    /// With the type of its elements.
    Array(ColumnType, &'a [Option<Cell<'a>>]),
}

/// Calls `each` with the index and the value of each column. Fails if a value does not fit its column.
pub fn read_cells(
    row: &str,
    columns: &[Column],
    each: &mut dyn FnMut(usize, Option<Cell<'_>>),
) -> Result<(), SqlError> {
    with_arena(|arena| {
        let members = if row.starts_with('{') {
            jsonb::sorted(row, arena)
        } else {
            Err(Failure::new("a row is not a JSON object"))
        };
        let members = members.map_err(|failure| {
            SqlError::new(Span::default(), failure, "name the columns instead of *")
                .with_state(SqlState::DataException)
        })?;
        for (index, column) in columns.iter().enumerate() {
            let key = (column.field.len(), column.field.as_str());
            let found = members.binary_search_by_key(&key, |(name, _)| (name.len(), *name));
            let member = found.ok().map(|at| members[at].1).filter(|it| it.json != "null");
            if let (ColumnType::Array(ty), Some(member)) = (column.ty, member) {
                let all =
                    elements(member, *ty, arena).ok_or_else(|| misfit(member, column, arena))?;
                each(index, Some(Cell::Array(*ty, &all)));
                continue;
            }
            let cell = member
                .map(|it| cell(it, column.ty, arena).ok_or_else(|| misfit(it, column, arena)));
            each(index, cell.transpose()?);
        }
        Ok(())
    })
}

fn elements<'a>(
    array: Member<'a>,
    ty: ColumnType,
    arena: &'a Arena,
) -> Option<Vec<Option<Cell<'a>>>> {
    let members = array.value(arena).ok()?.members('[', arena).ok()?;
    let element = |member: Member<'a>| match member.json {
        "null" => Some(None),
        _ => cell(member, ty, arena).map(Some),
    };
    members.map(|member| element(member.ok()?)).collect()
}

fn cell<'a>(member: Member<'a>, ty: ColumnType, arena: &'a Arena) -> Option<Cell<'a>> {
    let json = member.json;
    let value = member.value(arena).ok();
    let text = |value: Value<'a>| value.to_text(arena).ok().flatten();
    let integer = || match value? {
        Value::Number(number) => number.to_i64(),
        _ => None,
    };
    // Floating-point fields of schemas have these texts, and numbers beyond the range of a decimal.
    let special = match value {
        Some(Value::Text(special @ ("NaN" | "Infinity" | "-Infinity"))) => Some(special),
        _ => None,
    };
    Some(match (ty, value) {
        (ColumnType::Boolean, Some(Value::Bool(value))) => Cell::Boolean(value),
        (ColumnType::SmallInt, _) => Cell::SmallInt(integer()?.try_into().ok()?),
        (ColumnType::Integer, _) => Cell::Integer(integer()?.try_into().ok()?),
        (ColumnType::BigInt, _) => Cell::BigInt(integer()?),
        (ColumnType::Real, _) => {
            let number: f32 = special.unwrap_or(json).parse().ok()?;
            (number.is_finite() || special.is_some()).then_some(Cell::Real(number))?
        }
        (ColumnType::Double, _) => {
            let number: f64 = special.unwrap_or(json).parse().ok()?;
            (number.is_finite() || special.is_some()).then_some(Cell::Double(number))?
        }
        (ColumnType::Numeric, Some(number @ Value::Number(_))) => Cell::Numeric(text(number)?),
        // Clients in C would silently cut the text at a zero byte.
        (ColumnType::Text, Some(Value::Text(text))) if !text.contains('\0') => Cell::Text(text),
        (ColumnType::Uuid, _) => Cell::Uuid(text(CastType::Uuid.cast(value?, false, arena).ok()?)?),
        (ColumnType::Interval, _) => {
            let interval = value?.to_interval()?;
            let Interval { months, days, micros } = interval;
            Cell::Interval { text: text(Value::Interval(interval))?, months, days, micros }
        }
        (ColumnType::Jsonb, Some(Value::Json(_) | Value::Number(_)))
            if json.len() <= NORMALIZED_BYTES_MAX =>
        {
            Cell::Jsonb(text(value?).unwrap_or(json))
        }
        (ColumnType::Jsonb, _) => Cell::Jsonb(json),
        _ => match (ty, value?.to_time()?) {
            (ColumnType::Date, date @ Value::Date(days)) => Cell::Date(text(date)?, days),
            // As in expressions, a local timestamp of a schema counts as an instant in UTC.
            (ColumnType::TimestampTz, Value::Instant(micros) | Value::Local(micros)) => {
                Cell::Timestamp(text(Value::Instant(micros))?, micros)
            }
            (ColumnType::Timestamp, time @ (Value::Local(_) | Value::Date(_))) => {
                let micros = time.micros()?;
                Cell::Timestamp(text(Value::Local(micros))?, micros)
            }
            _ => return None,
        },
    })
}

fn misfit<'a>(member: Member<'a>, column: &Column, arena: &'a Arena) -> SqlError {
    use ColumnType::{BigInt, Double, Integer, Real, SmallInt, Text};
    let (state, reason, help) = match (column.ty, member.value(arena)) {
        (_, Err(failure)) => {
            (SqlState::DataException, failure.to_string(), "leave this column out")
        }
        (SmallInt | Integer | BigInt | Real | Double, Ok(Value::Number(_))) => (
            SqlState::NumericValueOutOfRange,
            "a number does not fit it".to_owned(),
            "cast the column with ::numeric",
        ),
        (Text, Ok(Value::Text(_))) => (
            SqlState::CharacterNotInRepertoire,
            "a value contains a zero byte".to_owned(),
            "convert the column with to_jsonb(…)",
        ),
        (_, Ok(value)) => (
            SqlState::DatatypeMismatch,
            format!("a value is {}", value.described()),
            "cast the column, for example with ::text",
        ),
    };
    let message =
        format!("the column {} has the type {}, but {reason}", column.name, column.ty.name());
    SqlError::new(Span::default(), message, help).with_state(state)
}
