//! Reads the keys and the envelopes of a declared table.

use std::sync::Arc;

use smallvec::SmallVec;
use vltava_schemas::Schema;
use vltava_streams::{Encoded, RawRecord, Schemas, Side, raw};

use super::Records;
use crate::debezium::Events;
use crate::declaration::Decoding;
use crate::value::{Arena, Failure, Value, record_key, with_arena};

/// A key that cannot be read gets this byte, the reason, and this byte again before it. So its row fails
/// like any other, until a tombstone with that key deletes it. No text has this byte.
const UNREADABLE: u8 = 0xff;

/// Gives each record the key that a pipeline would write for the same values.
pub(super) fn decode_keys(records: Records, decoding: Arc<Decoding>) -> Records {
    let mut events = Events::default();
    let decoded = records.flat_map_with_origin(
        (raw(), raw()),
        Vec::new(),
        move |record, origin, _, schemas, out| {
            with_arena(|arena| match key_of(origin, &decoding, &mut events, schemas, arena) {
                Ok(key) => out.emit(key, record.value),
                Err(failure) => {
                    let reason = failure.to_string();
                    let parts = [b"", reason.as_bytes(), origin.key.unwrap_or_default()];
                    out.emit(Some(&parts.join(&UNREADABLE)), record.value);
                }
            });
        },
    );
    decoded.boxed()
}

/// Fails if [`decode_keys`] could not read a key.
pub(super) fn check_key(key: Option<&[u8]>) -> Result<(), Failure> {
    let Some([UNREADABLE, rest @ ..]) = key else { return Ok(()) };
    let reason = rest.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    Err(Failure::new(format_args!("its key cannot be read: {reason}")))
}

fn key_of<'a>(
    record: &RawRecord<'a>,
    decoding: &Decoding,
    events: &mut Events,
    schemas: &Schemas,
    arena: &'a Arena,
) -> Result<Option<&'a [u8]>, Failure> {
    let Some(key) = record.key else {
        // The table stays wrong after such an event, so the event must count as a failing row.
        let reason = "there is none; the event is a TRUNCATE, which deletes no rows here, or its table has \
            no primary key";
        return if decoding.envelope.is_some() { Err(Failure::new(reason)) } else { Ok(None) };
    };
    if let Some(length) = decoding.key_bytes {
        if key.len() != length {
            return Err(Failure::new(format_args!(
                "it has {} bytes instead of {length}",
                key.len()
            )));
        }
        let high = i64::from(key[0].cast_signed());
        let number = key[1..].iter().fold(high, |sum, byte| sum << 8 | i64::from(*byte));
        return record_key(&[Value::integer(number)], arena);
    }
    let (json, schema) = to_json(Side::Key, key, record, schemas, arena)?;
    if schema.is_none() && !matches!(key.first(), Some(b'{' | b'"')) {
        return record_key(&[Value::from_utf8(Some(key), "it")?], arena);
    }
    let (key, logicals) = events.open(json, schema, arena)?;
    let logicals = logicals.or(decoding.envelope.as_ref());
    let Some(logicals) = logicals.filter(|_| key.is_object()) else {
        return record_key(&[key], arena);
    };
    let mut values = SmallVec::<_, 8>::new();
    for entry in key.entries(arena)? {
        let (name, value) = entry?;
        values.push(logicals.convert(name, value, arena)?);
    }
    record_key(&values, arena)
}

/// The JSON of a record's key or value, and the schema that it names.
pub(super) fn to_json<'a, 's>(
    side: Side,
    data: &'a [u8],
    record: &RawRecord<'a>,
    schemas: &'s Schemas,
    arena: &'a Arena,
) -> Result<(&'a [u8], Option<&'s Arc<Schema>>), Failure> {
    let Some(encoded) = Encoded::in_batch(side, data, record.headers) else {
        return Ok((data, None));
    };
    let found = schemas.get(&encoded, record.source.topic.as_str()).map_err(Failure::new)?;
    let mut json = arena.buffer();
    found.schema.to_json(encoded.payload(&mut arena.buffer()), &mut json).map_err(|error| {
        Failure::new(format_args!("it does not match the schema {}: {error}", found.id))
    })?;
    arena.charge(json.len())?;
    Ok((json.finish(), Some(&found.schema)))
}
