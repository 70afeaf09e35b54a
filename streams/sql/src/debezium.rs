//! Debezium's change events, as JSON with or without the wrapper of Kafka Connect, or as Avro.
//!
//! Their decimals and times are bytes and numbers. The names in the event's own schema say what those mean,
//! and for JSON without a schema the declared columns do.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value as Json;
use vltava_schemas::{Schema, SchemaType};

use crate::value::{Arena, Decimal, Failure, Interval, Value, time};

/// What stands for an unchanged TOAST value in a text, in bytes, and in arrays of UUIDs and of integers.
const PLACEHOLDERS: [&str; 4] = [
    "__debezium_unavailable_value",
    "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==",
    "b68a35a7-17ad-35b3-af2a-ae46edb4545a",
    "95,95,100,101,98,101,122,105,117,109,95,117,110,97,\
     118,97,105,108,97,98,108,101,95,118,97,108,117,101",
];

/// What the values of a column mean.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Logical {
    /// With its scale, unless each value has its own.
    Decimal(Option<i32>),
    Date,
    /// Without a time zone, in units of this many nanoseconds.
    Timestamp(i128),
    /// A time of day, in units of this many nanoseconds.
    Time(i128),
    Instant,
    /// A number of microseconds.
    Interval,
    Json,
}

/// The logical types of a row or a key, by the names of its columns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Logicals(pub(crate) BTreeMap<String, Logical>);

/// Reads either the keys or the values of a topic. It keeps the logical types of the last schema.
#[derive(Clone, Debug, Default)]
pub(crate) struct Events {
    avro: Option<(Weak<Schema>, Logicals)>,
    connect: Option<(String, Logicals)>,
}

impl Events {
    /// A key or a value without its wrapper, and its logical types if it has a schema. `schema` is the one
    /// with which it was decoded.
    pub(crate) fn open<'a>(
        &mut self,
        json: &'a [u8],
        schema: Option<&Arc<Schema>>,
        arena: &'a Arena,
    ) -> Result<(Value<'a>, Option<&Logicals>), Failure> {
        let value = match str::from_utf8(json.trim_ascii()) {
            // An object is validated when its fields are read.
            Ok(text) if text.starts_with('{') => Value::Json(text),
            _ => Value::parse_json(json, arena)?,
        };
        if let Some(schema) = schema.filter(|it| it.schema_type() == SchemaType::Avro) {
            if self.avro.as_ref().is_none_or(|last| last.0.as_ptr() != Arc::as_ptr(schema)) {
                self.avro = Some((Arc::downgrade(schema), Logicals::of_avro(schema)?));
            }
            return Ok((value, self.avro.as_ref().map(|last| &last.1)));
        }
        match wrapper(value, arena)? {
            [Some(Value::Json(schema)), Some(payload)] => {
                if self.connect.as_ref().is_none_or(|last| last.0 != schema) {
                    self.connect = Some((schema.to_owned(), Logicals::parse(schema, "field")?));
                }
                Ok((payload, self.connect.as_ref().map(|last| &last.1)))
            }
            [Some(Value::Null), Some(payload)] => Ok((payload, None)),
            _ => Ok((value, None)),
        }
    }
}

/// The fields `schema` and `payload` of an object that has no others.
fn wrapper<'a>(value: Value<'a>, arena: &'a Arena) -> Result<[Option<Value<'a>>; 2], Failure> {
    let mut parts = [None; 2];
    if value.is_object() {
        for member in value.members('{', arena)? {
            let member = member?;
            let at = ["schema", "payload"].iter().position(|it| *it == member.written_name);
            let Some(at) = at else { return Ok([None; 2]) };
            parts[at] = Some(member.value(arena)?);
        }
    }
    Ok(parts)
}

/// The row after an event, as a JSON object. `None` if the event deletes it.
pub(crate) fn row_after<'a>(
    event: Value<'a>,
    arena: &'a Arena,
) -> Result<Option<&'a str>, Failure> {
    let (mut operation, mut after) = ("", "");
    for member in event.members('{', arena)? {
        let member = member?;
        match member.written_name {
            "op" => operation = member.json.trim_matches('"'),
            "after" => after = member.json,
            _ => {}
        }
    }
    match operation {
        "c" | "r" | "u" if after.starts_with('{') => Ok(Some(after)),
        _ if operation == "d" || event.is_null() => Ok(None),
        _ => Err(Failure::new(
            "it is not a change event of Debezium, with op and after; if the connector unwraps its \
             events, declare the table without an envelope",
        )),
    }
}

impl Logicals {
    pub(crate) fn of_avro(schema: &Schema) -> Result<Self, Failure> {
        Self::parse(&schema.resolved().map_err(Failure::new)?, "name")
    }

    /// Reads the schema of a key or an event. `label` is the property with the name of a field.
    fn parse(schema: &str, label: &str) -> Result<Self, Failure> {
        let schema: Json = serde_json::from_str(schema).map_err(Failure::new)?;
        let own = definition(&schema)["fields"].as_array();
        // In Avro, only the first of them defines the record.
        let mut rows =
            own.into_iter().flatten().filter(|it| it[label] == "before" || it[label] == "after");
        let fields = rows.find_map(|row| definition(row)["fields"].as_array()).or(own);
        let all = fields.into_iter().flatten().filter_map(|field| {
            let ty = definition(if label == "name" { &field["type"] } else { field });
            Some((field[label].as_str()?.to_owned(), Logical::of(ty)?))
        });
        Ok(Self(all.collect()))
    }

    /// The value that a column has in SQL.
    pub(crate) fn convert<'a>(
        &self,
        name: &str,
        value: Value<'a>,
        arena: &'a Arena,
    ) -> Result<Value<'a>, Failure> {
        if let Value::Text(text) | Value::Json(text) = value
            && let text = text.trim_start_matches(['[', '{', '"'])
            && let Some(rest) = PLACEHOLDERS.iter().find_map(|it| text.strip_prefix(it))
            && (rest.is_empty() || rest.starts_with(['"', ']']))
        {
            return Err(Failure::new(format_args!(
                "PostgreSQL has not sent {name}, which is large and unchanged: set REPLICA IDENTITY FULL \
                 for its table, and update the row again"
            )));
        }
        let Some(logical) = self.0.get(name) else { return Ok(value) };
        logical.convert(value, arena).map_err(|failure| failure.within(name))
    }

    /// A row with all its columns converted.
    pub(crate) fn whole<'a>(&self, row: &'a str, arena: &'a Arena) -> Result<&'a str, Failure> {
        let mut out = arena.row_writer();
        out.push('{');
        for member in Value::Json(row).members('{', arena)? {
            let member = member?;
            member.write_name(&mut out);
            self.convert(member.name(arena)?, member.value(arena)?, arena)?.write_json(&mut out);
        }
        out.push('}');
        out.finish()
    }
}

/// The type within a field of Avro, a union with null, or an array.
fn definition(ty: &Json) -> &Json {
    let inner = match ty {
        Json::Array(branches) => branches.iter().find(|it| *it != "null"),
        _ => ty.get("items").or_else(|| ty.get("type").filter(|it| !it.is_string())),
    };
    inner.map_or(ty, definition)
}

impl Logical {
    fn of(ty: &Json) -> Option<Self> {
        let name = ty.get("connect.name").or_else(|| ty.get("name")).unwrap_or(ty).as_str()?;
        let packages = ["io.debezium.time.", "io.debezium.data.", "org.apache.kafka.connect.data."];
        Some(match packages.iter().find_map(|package| name.strip_prefix(package))? {
            "Decimal" => {
                let parameters = ty.get("connect.parameters").unwrap_or(&ty["parameters"]);
                Self::Decimal(parameters["scale"].as_str().and_then(|it| it.parse().ok()))
            }
            "VariableScaleDecimal" => Self::Decimal(None),
            "Date" => Self::Date,
            "Timestamp" => Self::Timestamp(1_000_000),
            "MicroTimestamp" => Self::Timestamp(1_000),
            "NanoTimestamp" => Self::Timestamp(1),
            "Time" => Self::Time(1_000_000),
            "MicroTime" => Self::Time(1_000),
            "NanoTime" => Self::Time(1),
            "ZonedTimestamp" => Self::Instant,
            "MicroDuration" => Self::Interval,
            "Json" => Self::Json,
            _ => return None,
        })
    }

    fn convert<'a>(self, value: Value<'a>, arena: &'a Arena) -> Result<Value<'a>, Failure> {
        let micros = |number: Decimal, nanos: i128| {
            let micros = number.to_i64().map(|it| (i128::from(it) * nanos).div_euclid(1000));
            time::checked(micros.and_then(|it| i64::try_from(it).ok()))
        };
        let parsed = || time::checked(value.to_time().and_then(Value::micros));
        Ok(match (self, value) {
            _ if value.is_array() => {
                let mut out = arena.row_writer();
                out.push('[');
                for element in value.elements(arena)? {
                    out.separate();
                    self.convert(element?, arena)?.write_json(&mut out);
                }
                out.push(']');
                Value::Json(out.finish()?)
            }
            (Self::Decimal(scale), Value::Text(_)) => decimal(value, scale)?,
            (Self::Decimal(_), Value::Json(_)) => {
                let scale = value.field("scale", arena)?.to_text(arena)?;
                decimal(value.field("value", arena)?, scale.and_then(|it| it.parse().ok()))?
            }
            (Self::Date, Value::Number(days)) => {
                Value::date(micros(days, i128::from(time::DAY) * 1000)?)
            }
            (Self::Timestamp(unit), Value::Number(count)) => Value::Local(micros(count, unit)?),
            (Self::Time(unit), Value::Number(count)) => {
                let micros = micros(count, unit)?;
                let mut out = arena.writer();
                out.push_str(if micros < 0 { "-" } else { "" });
                time::write_clock(micros.unsigned_abs(), &mut out);
                Value::Text(out.finish()?)
            }
            (Self::Interval, Value::Number(count)) => {
                let micros = count.to_i64().ok_or_else(Failure::overflow)?;
                Value::Interval(Interval { micros, ..Interval::default() })
            }
            (Self::Date, Value::Text(_)) => Value::date(parsed()?),
            (Self::Timestamp(_), Value::Text(_)) => Value::Local(parsed()?),
            (Self::Instant, Value::Text(_)) => Value::Instant(parsed()?),
            (Self::Json, Value::Text(text)) => Value::parse_json(text.as_bytes(), arena)?,
            _ => value,
        })
    }
}

/// A number whose digits are the base64 of a big-endian integer in two's complement.
fn decimal(digits: Value<'_>, scale: Option<i32>) -> Result<Value<'static>, Failure> {
    let invalid = || {
        Failure::new(
            "it is not a decimal in base64 with a known scale: declare the column as in numeric(12, 2), \
             or the table with decimals = 'string'",
        )
    };
    let (Value::Text(text), Some(scale)) = (digits, scale) else { return Err(invalid()) };
    let mut bytes = [0; 128];
    let length = BASE64_STANDARD.decode_slice(text, &mut bytes).map_err(|_| invalid())?;
    let (first, rest) = bytes[..length].split_first().ok_or_else(invalid)?;
    let push = |sum: i128, byte: &u8| Some(sum.checked_mul(256)? + i128::from(*byte));
    let number = rest.iter().try_fold(i128::from(first.cast_signed()), push).and_then(|unscaled| {
        let zeros = 10_i128.checked_pow(scale.min(0).unsigned_abs())?;
        Decimal::new(unscaled.checked_mul(zeros)?, scale.max(0))
    });
    number.map(Value::Number).ok_or_else(Failure::overflow)
}
