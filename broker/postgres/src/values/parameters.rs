//! Decodes the parameters of a Bind message.

use bytes::Buf;
use pgwire::messages::extendedquery::Bind;
use uuid::Uuid;
use vltava_schemas::calendar::{self, Civil, DAY, HOUR, MINUTE, SECOND, Written};
use vltava_sql::{Argument, ColumnType, SqlError, SqlState, text_elements};

use super::{EPOCH_DAYS, JSONB_VERSION, check_formats, is_binary, numeric};
use crate::messages::{error, text, violation};

const OID: u32 = 26;
const JSON: u32 = 114;
const UNKNOWN: u32 = 705;
const UUID: u32 = 2950;
/// Further types that clients send: the OID, that of its arrays, and the type that it becomes.
const ALIASES: [(u32, u32, ColumnType); 6] = [
    (19, 1003, ColumnType::Text),   // name
    (1042, 1014, ColumnType::Text), // character
    (1043, 1015, ColumnType::Text), // character varying
    (OID, 1028, ColumnType::BigInt),
    (JSON, 199, ColumnType::Jsonb),
    // As a text, it also fits a column that release 1.1 has declared as `uuid`.
    (UUID, 2951, ColumnType::Text),
];
/// The maximum size of the decoded parameters of one message. A few bytes can stand for a long number.
const DECODED_BYTES_MAX: usize = 8 << 20;
/// What each value counts in addition to its text. This limits the number of elements in arrays.
const VALUE_BYTES: usize = 64;

/// The type of a parameter for which the client has given this OID. `None` if it must be inferred.
pub(crate) fn parameter_type(oid: u32) -> Result<Option<ColumnType>, SqlError> {
    if matches!(oid, 0 | UNKNOWN) { Ok(None) } else { resolve(oid).map(|(ty, _)| Some(ty)) }
}

/// The type of an OID, and the OID of its elements if it is an array, or else the same OID.
fn resolve(oid: u32) -> Result<(ColumnType, u32), SqlError> {
    let alias = ALIASES.into_iter().find(|alias| alias.0 == oid || alias.1 == oid);
    match (ColumnType::from_oid(oid).filter(|_| alias.is_none()), alias) {
        (Some(ty @ ColumnType::Array(element)), _) => Ok((ty, element.oid())),
        (Some(ty), _) => Ok((ty, oid)),
        (_, Some((scalar, _, ty))) => Ok((if scalar == oid { ty } else { ty.array() }, scalar)),
        _ => {
            let message = format!("parameters of the type with the OID {oid} are not supported");
            Err(error(SqlState::FeatureNotSupported, message, "send the value as text"))
        }
    }
}

/// Decodes the parameters of a statement. `oids` are those of its `ParameterDescription`.
pub(crate) fn arguments(
    bind: &Bind,
    oids: &[u32],
    types: &[ColumnType],
) -> Result<Vec<Argument>, SqlError> {
    let given = bind.parameters.len();
    let needed = types.len();
    if given != needed {
        return Err(violation(format!("the statement has {needed} parameters, and not {given}")));
    }
    check_formats(&bind.parameter_format_codes, needed)?;
    let mut arguments = Vec::with_capacity(needed);
    let mut bytes_left = DECODED_BYTES_MAX;
    for (index, ((bytes, oid), ty)) in bind.parameters.iter().zip(oids).zip(types).enumerate() {
        let (sent, oid) = resolve(*oid)?;
        let is_binary = is_binary(&bind.parameter_format_codes, index);
        let mut decoder =
            Decoder { number: index + 1, oid, is_binary, bytes_left: &mut bytes_left };
        let text = bytes.as_deref().map(|bytes| match sent {
            ColumnType::Array(element) => decoder.array(*element, bytes),
            _ => decoder.scalar(sent, bytes),
        });
        arguments.push(Argument { ty: *ty, text: text.transpose()? });
    }
    Ok(arguments)
}

/// Decodes one parameter.
struct Decoder<'a> {
    number: usize,
    /// The type of the value, or that of its elements.
    oid: u32,
    is_binary: bool,
    bytes_left: &'a mut usize,
}

impl Decoder<'_> {
    fn invalid(&self) -> SqlError {
        let state = if self.is_binary {
            SqlState::InvalidBinaryRepresentation
        } else {
            SqlState::InvalidTextRepresentation
        };
        let message = format!("the parameter ${} is not valid for its type", self.number);
        let help = "an array must have one dimension, a number must be finite, and a year must be 1 to 9999";
        error(state, message, help)
    }

    fn charge(&mut self, bytes: usize) -> Result<(), SqlError> {
        *self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or_else(|| {
            error(
                SqlState::ProgramLimitExceeded,
                "the parameters are too large",
                "use several statements",
            )
        })?;
        Ok(())
    }

    fn scalar(&mut self, ty: ColumnType, bytes: &[u8]) -> Result<String, SqlError> {
        let decoded = match (self.oid, ty, self.is_binary) {
            (UUID, _, true) => Uuid::from_slice(bytes).ok().map(|it| it.to_string()),
            (UUID, _, false) => Uuid::try_parse_ascii(bytes).ok().map(|it| it.to_string()),
            (OID, _, true) => bytes.try_into().ok().map(|it| u32::from_be_bytes(it).to_string()),
            (_, ColumnType::Date | ColumnType::Timestamp | ColumnType::TimestampTz, false) => {
                Some(complete_time(text(bytes)?))
            }
            (JSON, ..) | (_, ColumnType::Text, _) | (.., false) => Some(text(bytes)?.to_owned()),
            _ => binary_scalar(ty, bytes),
        };
        let decoded = decoded.ok_or_else(|| self.invalid())?;
        self.charge(decoded.len())?;
        Ok(decoded)
    }

    /// Decodes an array to JSON.
    fn array(&mut self, ty: ColumnType, bytes: &[u8]) -> Result<String, SqlError> {
        // One element more than the limit allows is enough to exceed it.
        let count_max = *self.bytes_left / VALUE_BYTES + 1;
        let elements = if self.is_binary {
            binary_elements(bytes, self.oid, count_max)
        } else {
            text_elements(bytes, count_max)
        };
        let elements = elements.ok_or_else(|| self.invalid())?;
        self.charge(elements.len() * VALUE_BYTES)?;
        let mut values = Vec::with_capacity(elements.len());
        for element in elements {
            let text = element.map(|bytes| self.scalar(ty, &bytes)).transpose()?;
            let json = Argument { ty, text }.to_json()?;
            self.charge(json.len())?;
            values.push(json);
        }
        Ok(format!("[{}]", values.join(",")))
    }
}

fn binary_scalar(ty: ColumnType, mut bytes: &[u8]) -> Option<String> {
    let decoded = match ty {
        ColumnType::Boolean => (bytes.try_get_u8().ok()? != 0).to_string(),
        ColumnType::SmallInt => bytes.try_get_i16().ok()?.to_string(),
        ColumnType::Integer => bytes.try_get_i32().ok()?.to_string(),
        ColumnType::BigInt => bytes.try_get_i64().ok()?.to_string(),
        ColumnType::Real => bytes.try_get_f32().ok()?.to_string(),
        ColumnType::Double => bytes.try_get_f64().ok()?.to_string(),
        ColumnType::Date => time(i64::from(bytes.try_get_i32().ok()?).checked_mul(DAY)?)?,
        ColumnType::Timestamp | ColumnType::TimestampTz => time(bytes.try_get_i64().ok()?)?,
        ColumnType::Interval => {
            let (micros, days) = (bytes.try_get_i64().ok()?, bytes.try_get_i32().ok()?);
            format!("{} months {days} days {micros} microseconds", bytes.try_get_i32().ok()?)
        }
        ColumnType::Numeric => return numeric::read(bytes),
        ColumnType::Jsonb => {
            return text(bytes.strip_prefix(&[JSONB_VERSION])?).ok().map(str::to_owned);
        }
        _ => return None,
    };
    bytes.is_empty().then_some(decoded)
}

/// The text of a binary time. The casts to `date` and `timestamp` ignore the parts that they do not need.
fn time(micros: i64) -> Option<String> {
    let micros = micros.checked_add(EPOCH_DAYS * DAY).filter(|it| calendar::is_valid(*it))?;
    let Civil { year, month, day, time, .. } = Civil::of(micros);
    let (hour, minute, second) = (time / HOUR, time % HOUR / MINUTE, time % MINUTE / SECOND);
    Some(format!(
        "{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}.{:06}Z",
        time % SECOND
    ))
}

/// Adds midnight and UTC where a text has no time of day or no offset. JDBC sends a date as `2026-01-31 +01`.
fn complete_time(text: &str) -> String {
    let text = text.trim_ascii();
    match (Written::parse(text), text.split_once(' ')) {
        (Some(Written { clock: None, .. }), _) => format!("{text} 00:00Z"),
        (Some(Written { offset: None, .. }), _) => format!("{text}Z"),
        (None, Some((date, offset))) if offset.starts_with(['+', '-']) => {
            format!("{date} 00:00{offset}")
        }
        _ => text.to_owned(),
    }
}

/// At most `count_max` elements of a binary array with one dimension.
fn binary_elements(mut bytes: &[u8], oid: u32, count_max: usize) -> Option<Vec<Option<Vec<u8>>>> {
    let mut word = || bytes.try_get_u32().ok();
    let (dimensions, _has_nulls, element_oid) = (word()?, word()?, word()?);
    let (count, _first_index) = if dimensions == 0 { (0, 1) } else { (word()? as usize, word()?) };
    if dimensions > 1 || element_oid != oid {
        return None;
    }
    let mut elements = Vec::new();
    for _ in 0..count.min(count_max) {
        elements.push(match bytes.try_get_i32().ok()? {
            -1 => None,
            length => Some(bytes.split_off(..usize::try_from(length).ok()?)?.to_vec()),
        });
    }
    (bytes.is_empty() || count > count_max).then_some(elements)
}
