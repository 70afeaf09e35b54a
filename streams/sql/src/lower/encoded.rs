//! Reads the records that name a schema.
//!
//! The fields of Avro and Protobuf go to their slots without JSON in between. The whole object, as for `*`,
//! is made only for the records that pass the conditions before its first use.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use base64::display::Base64Display;
use base64::prelude::BASE64_STANDARD;
use vltava_schemas::wire::split_prefix;
use vltava_schemas::{
    self as schemas, Changes, DataError, MessageId, Resolution, Schema, SchemaType,
};
use vltava_streams::{Encoded, RawRecord, Schemas, Side, TypeCounts};

use super::declared::{check_key, to_json};
use super::reader::{Each, Layout, Parts, Reader};
use crate::debezium::{Events, Logicals, row_after};
use crate::plan::tree::{Member, Op, Slot};
use crate::value::json::write_string;
use crate::value::{Arena, Decimal, Failure, Value, time};

/// The most projections that a step keeps. With one more, it makes them again.
const PROJECTIONS_MAX: usize = 1000;

/// What a step has besides its record.
pub(super) struct Context<'c> {
    /// See [`Reader::rows`].
    pub(super) types: &'c mut [TypeCounts],
    pub(super) schemas: &'c Schemas,
    pub(super) projections: &'c mut Projections,
}

/// What a step has derived from the schemas of its records.
#[derive(Clone, Default)]
pub(super) struct Projections {
    versions: Versions,
    /// Their number after those of freed schemas were last removed.
    pruned_count: usize,
    events: Events,
}

/// By the id of a schema and its message.
type Versions = BTreeMap<(u32, MessageId), Version>;

/// How the records of one schema are read.
#[derive(Clone)]
pub(super) struct Version {
    /// Dead letters from different contexts can have one id for several schemas.
    schema: Weak<Schema>,
    /// There is none if the schema is no record, or needs a resolution.
    projection: Option<Projection>,
    resolution: Option<Resolution>,
    /// See [`Member::NewUnions`].
    has_new_unions: bool,
    /// How it differs from the statement's version.
    changes: Changes,
}

/// Where the fields of one schema go. Fields are matched by name, and one that the schema lacks is NULL.
#[derive(Clone)]
struct Projection {
    /// Both by the index of the column.
    wanted: Vec<bool>,
    slots: Vec<Slot>,
    /// The number of steps at the start that do not need the whole object.
    early_ops: usize,
}

impl Reader {
    /// Like [`Reader::rows_in`], also for a record that names a schema.
    pub(super) fn decoded_rows<'a>(
        &'a self,
        record: &RawRecord<'a>,
        slots: &mut [Value<'a>],
        cx: Context<'_>,
        arena: &'a Arena,
        each: &mut Each<'_>,
    ) -> Result<(), Failure> {
        if matches!(&self.layout, Layout::Json { parts, .. } if Some(record.timestamp) < parts.since)
        {
            return Ok(());
        }
        let (Layout::Json { parts, .. }, Some(value)) = (&self.layout, record.value) else {
            return self.rows_in(slots, record, cx.types, arena, each);
        };
        if let Some(decoding) = &parts.decoding {
            check_key(record.key)?;
            if let Some(declared) = &decoding.envelope {
                return self.event_rows((parts, declared), record, cx, slots, arena, each);
            }
        }
        let Context { types, schemas, projections } = cx;
        let needs =
            |is_it: fn(&Member) -> bool| parts.others.iter().any(|(member, _)| is_it(member));
        let encoded = || Encoded::in_batch(Side::Value, value, record.headers);
        let prefixed =
            split_prefix(value).ok().and_then(|(id, payload)| Some((id, payload, encoded()?)));
        let Some((id, payload, encoded)) = prefixed.filter(|_| parts.topic.is_some()) else {
            return match parts.message {
                Some(_) => Ok(()),
                None => self.rows_in(slots, record, types, arena, each),
            };
        };
        let needs_value = needs(|it| *it == Member::Value);
        let needs_type = parts.message.is_some() || needs(|it| matches!(it, Member::TypeAt(_)));
        if !needs_value && !needs_type && parts.object.is_none() {
            return self.rows_in(slots, record, types, arena, each);
        }
        let schema =
            &schemas.get(&encoded, record.source.topic.as_str()).map_err(Failure::new)?.schema;
        let mismatch = |error: DataError| {
            Failure::new(format_args!("its value does not match the schema {id}: {error}"))
        };
        let to_json = || {
            let mut json = arena.buffer();
            schema.to_json(payload, &mut json).map_err(mismatch)?;
            arena.charge(json.len()).map(|()| json.finish())
        };
        let message = schema.message_of(payload).map_err(mismatch)?;
        if let (Some(own), Some(selected)) = (&parts.schema, parts.message)
            && own.name(selected) != schema.name(message)
        {
            return Ok(());
        }
        let Version { projection, resolution, has_new_unions, changes, .. } =
            self.version(parts, (id, message), schema, projections);
        if *has_new_unions {
            parts.note_new_unions(slots);
        }
        changes.check(schema, id, payload).map_err(Failure::new)?;
        // A record that the conditions leave out loses nothing.
        let kept = changes.check_losses(schema, payload);
        let mut reject = |_: &[Value<'_>]| kept.clone().map_err(Failure::new);
        let each: &mut Each<'_> = if kept.is_ok() { each } else { &mut reject };
        parts
            .read_types((&**schema, payload), (resolution.as_ref(), changes), slots, arena)
            .map_err(mismatch)?;
        let (Some(projection), Some((object, fields)), false) =
            (projection, &parts.object, needs_value)
        else {
            let json = match resolution {
                _ if schema.schema_type() == SchemaType::Json => payload,
                Some(resolution) => resolved(to_json()?, resolution, arena)?,
                None => to_json()?,
            };
            let cut =
                parts.read(&RawRecord { value: Some(json), ..*record }, types, slots, arena)?;
            return self.run(cut, 0, record.timestamp, slots, arena, each);
        };
        let (mut failure, mut cut) = (None, None);
        if !projection.wanted.is_empty() || !parts.is_whole {
            let mut visit = |at: usize, value: schemas::Value<'_>| {
                let slot = projection.slots[at];
                cut = parts.keep_exact(slot, value, slots, arena).or(cut);
                match convert(value, arena) {
                    Ok(value) => slots[slot] = value,
                    Err(error) => failure = Some((slot, error)),
                }
            };
            let (wanted, scratch) = (&projection.wanted, &mut arena.buffer());
            schema.read_fields(payload, wanted, scratch, &mut visit).map_err(mismatch)?;
        }
        if let Some((slot, failure)) = failure {
            let name = fields.iter().find(|(_, own)| *own == slot).map_or("", |(name, _)| name);
            return Err(failure.within(name));
        }
        let cut = parts.finish(record, types, slots, arena)?.or(cut);
        if !self.run_early(projection.early_ops, record, slots, arena)? {
            return Ok(());
        }
        if parts.is_whole {
            slots[*object] = Value::Json(str::from_utf8(to_json()?).map_err(Failure::new)?);
        }
        self.run(cut, projection.early_ops, record.timestamp, slots, arena, each)
    }

    /// Reads a change event of Debezium. Only the columns that are needed are converted, and can fail.
    fn event_rows<'a>(
        &'a self,
        (parts, declared): (&Parts, &Logicals),
        record: &RawRecord<'a>,
        cx: Context<'_>,
        slots: &mut [Value<'a>],
        arena: &'a Arena,
        each: &mut Each<'_>,
    ) -> Result<(), Failure> {
        let Context { types, schemas, projections } = cx;
        let value = record.value.unwrap_or_default();
        let (json, schema) = to_json(Side::Value, value, record, schemas, arena)?;
        let (event, logicals) = projections.events.open(json, schema, arena)?;
        let Some(after) = row_after(event, arena)? else { return Ok(()) };
        let logicals = logicals.unwrap_or(declared);
        let is_whole = parts.is_whole || parts.others.iter().any(|it| it.0 == Member::Value);
        let row = if is_whole { logicals.whole(after, arena)? } else { after };
        if let Some((object, fields)) = &parts.object {
            fields.read(after.as_bytes(), slots, arena)?;
            for (name, slot) in fields.iter() {
                slots[slot] = logicals.convert(name, slots[slot], arena)?;
            }
            slots[*object] = Value::Json(row);
        }
        parts.finish(&RawRecord { value: Some(row.as_bytes()), ..*record }, types, slots, arena)?;
        self.run(None, 0, record.timestamp, slots, arena, each)
    }

    /// Runs the [early](Projection::early_ops) steps. Returns whether the row passes their conditions.
    #[inline]
    fn run_early<'a>(
        &'a self,
        count: usize,
        record: &RawRecord<'_>,
        slots: &mut [Value<'a>],
        arena: &'a Arena,
    ) -> Result<bool, Failure> {
        for (op, _) in &self.ops[..count] {
            match op {
                Op::Let(slot, program) => slots[*slot] = program.eval(slots, arena)?,
                Op::Time(slot) => slots[*slot] = Value::from_millis(record.timestamp.0),
                Op::Filter(condition) if !condition.is_true(slots, arena)? => return Ok(false),
                _ => {}
            }
        }
        Ok(true)
    }

    fn version<'p>(
        &self,
        parts: &Parts,
        key: (u32, MessageId),
        schema: &Arc<Schema>,
        projections: &'p mut Projections,
    ) -> &'p Version {
        let Projections { versions: all, pruned_count, .. } = projections;
        if all.len() > *pruned_count {
            let has_room = all.len() <= PROJECTIONS_MAX;
            all.retain(|_, version| has_room && version.schema.strong_count() > 0);
            *pruned_count = all.len();
        }
        let new = || {
            let resolution = parts.schema.as_ref().and_then(|own| own.resolve(schema, key.1));
            let is_direct = resolution.is_none() && schema.schema_type() != SchemaType::Json;
            let projection = if is_direct { self.projection(parts, schema, key.1) } else { None };
            let has_new_unions = parts.has_new_unions(schema, resolution.as_ref());
            let changes = parts.version().map_or_default(|it| it.compare(schema, key.1));
            let schema = Arc::downgrade(schema);
            Version { schema, projection, resolution, has_new_unions, changes }
        };
        let version = all.entry(key).or_insert_with(new);
        if version.schema.as_ptr() != Arc::as_ptr(schema) {
            *version = new();
        }
        version
    }

    fn projection(&self, parts: &Parts, schema: &Schema, message: MessageId) -> Option<Projection> {
        let (object, fields) = parts.object.as_ref()?;
        let columns = schema.columns(message)?;
        let mut slots: Vec<_> = columns.iter().map(|column| fields.slot(&column.name)).collect();
        slots.truncate(slots.iter().rposition(Option::is_some).map_or(0, |last| last + 1));
        let is_early = |(op, _): &&(Op, _)| match op {
            Op::Let(_, program) | Op::Filter(program) => {
                program.slots().all(|slot| slot != *object)
            }
            Op::Time(_) => true,
            Op::Key(..) | Op::Unnest { .. } => false,
        };
        Some(Projection {
            wanted: slots.iter().map(Option::is_some).collect(),
            slots: slots.into_iter().map(Option::unwrap_or_default).collect(),
            early_ops: self.ops.iter().take_while(is_early).count(),
        })
    }
}

/// An object with the names and the defaults of the statement's version.
fn resolved<'a>(
    json: &'a [u8],
    resolution: &Resolution,
    arena: &'a Arena,
) -> Result<&'a [u8], Failure> {
    let mut out = arena.row_writer();
    out.push('{');
    let mut write = |name: &str, json: &str| {
        out.separate();
        write_string(name, &mut out);
        out.push(':');
        out.push_str(json);
    };
    for member in Value::Json(str::from_utf8(json).map_err(Failure::new)?).members('{', arena)? {
        let member = member?;
        let name = member.name(arena)?;
        write(resolution.renamed.get(name).map_or(name, String::as_str), member.json);
    }
    for (name, json) in &resolution.defaults {
        write(name, json);
    }
    out.push('}');
    out.finish().map(str::as_bytes)
}

/// The value that the JSON of a field would give, except that instants and dates have their types.
fn convert<'a>(value: schemas::Value<'_>, arena: &'a Arena) -> Result<Value<'a>, Failure> {
    let number = |number: Option<Decimal>| number.map(Value::Number).ok_or_else(Failure::overflow);
    let written = |text: std::fmt::Arguments<'_>| {
        let mut out = arena.row_writer();
        out.write_fmt(text);
        out.finish()
    };
    Ok(match value {
        schemas::Value::Null => Value::Null,
        schemas::Value::Boolean(value) => Value::Bool(value),
        schemas::Value::Integer(value) => Value::integer(value),
        schemas::Value::Float(value) if value.is_nan() => Value::Text("NaN"),
        schemas::Value::Float(value) if value.is_infinite() => {
            Value::Text(if value > 0.0 { "Infinity" } else { "-Infinity" })
        }
        schemas::Value::Float(value) => {
            number(Decimal::parse(written(format_args!("{value:e}"))?))?
        }
        schemas::Value::Decimal { unscaled, scale } => {
            number(i32::try_from(scale).ok().and_then(|scale| Decimal::new(unscaled, scale)))?
        }
        schemas::Value::Text(text) => Value::Text(arena.text(text)),
        schemas::Value::Bytes(bytes) => {
            Value::Text(written(format_args!("{}", Base64Display::new(bytes, &BASE64_STANDARD)))?)
        }
        schemas::Value::Date(days) => {
            Value::date(time::checked(i64::from(days).checked_mul(time::DAY))?)
        }
        schemas::Value::Time(nanos) => {
            let mut out = arena.writer();
            time::write_clock(nanos.unsigned_abs() / 1000, &mut out);
            Value::Text(out.finish()?)
        }
        schemas::Value::Timestamp(nanos) => {
            Value::Instant(time::checked(i64::try_from(nanos.div_euclid(1000)).ok())?)
        }
        schemas::Value::Json(json) => Value::parse_json(arena.bytes(json), arena)?,
    })
}
