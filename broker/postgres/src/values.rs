//! Rows and parameters in PostgreSQL's text and binary formats.
//!
//! Formats are given as in a Bind message: none for text, one for all values, or one for each value.

use std::fmt::{self, Display, LowerExp, Write};

use bytes::{BufMut, BytesMut};
use pgwire::messages::data::{
    DataRow, FORMAT_CODE_BINARY, FORMAT_CODE_TEXT, FieldDescription, RowDescription,
};
use uuid::Uuid;
use vltava_schemas::calendar::{self, DAY};
use vltava_sql::{Cell, Column, ColumnType, Modifier, SqlError, quoted_element, read_cells};

pub(crate) use self::copy::CopyWriter;
pub(crate) use self::interval::IntervalStyle;
pub(crate) use self::parameters::{arguments, parameter_type};
use crate::messages::violation;

mod copy;
mod interval;
mod numeric;
mod parameters;
#[cfg(test)]
mod tests;

/// The day from which binary dates and times count.
const EPOCH_DAYS: i64 = calendar::days(2000, 1, 1);
/// The first byte of a binary `jsonb`.
const JSONB_VERSION: u8 = 1;
/// The OID of the type `name`, which only the catalog has.
const NAME: u32 = 19;

/// Checks the formats for `count` values.
pub(crate) fn check_formats(formats: &[i16], count: usize) -> Result<(), SqlError> {
    if formats.len() > 1 && formats.len() != count {
        return Err(violation(format!("there are {} formats for {count} values", formats.len())));
    }
    match formats.iter().find(|it| !matches!(**it, FORMAT_CODE_TEXT | FORMAT_CODE_BINARY)) {
        Some(format) => Err(violation(format!("there is no format {format}"))),
        None => Ok(()),
    }
}

fn is_binary(formats: &[i16], index: usize) -> bool {
    formats.get(index).or(formats.first()) == Some(&FORMAT_CODE_BINARY)
}

pub(crate) fn row_description(columns: &[Column], formats: &[i16]) -> RowDescription {
    let fields = columns.iter().enumerate().map(|(index, column)| {
        let size = match column.ty {
            ColumnType::Boolean => 1,
            ColumnType::SmallInt => 2,
            ColumnType::Integer | ColumnType::Real | ColumnType::Date => 4,
            ColumnType::BigInt
            | ColumnType::Double
            | ColumnType::Timestamp
            | ColumnType::TimestampTz => 8,
            ColumnType::Interval | ColumnType::Uuid => 16,
            _ => -1,
        };
        // The name may come from a record, and a zero byte would end it.
        let (name, format) =
            (column.name.replace('\0', "\u{fffd}"), i16::from(is_binary(formats, index)));
        FieldDescription::new(name, 0, 0, column.type_oid(), size, column.modifier.number(), format)
    });
    RowDescription::new(fields.collect())
}

/// Encodes a row that is given as a JSON object.
pub(crate) fn data_row(
    row: &str,
    columns: &[Column],
    formats: &[i16],
    style: IntervalStyle,
) -> Result<DataRow, SqlError> {
    let mut out = BytesMut::with_capacity(row.len() + 4 * columns.len());
    read_cells(row, columns, &mut |index, cell| match (cell, is_binary(formats, index)) {
        (Some(Cell::Array(_, elements)), false) if columns[index].modifier == Modifier::Vector => {
            write_value(Some(Cell::Text(&vector_text(elements))), Some(style), &mut out);
        }
        (Some(Cell::Array(..)), true) if columns[index].modifier == Modifier::Names => {
            // The OID of the elements follows the length, the dimensions and the flags.
            let oid = out.len() + 12;
            write_value(cell, None, &mut out);
            out[oid..oid + 4].copy_from_slice(&NAME.to_be_bytes());
        }
        (_, is_binary) => write_value(cell, (!is_binary).then_some(style), &mut out),
    })?;
    Ok(DataRow::new(out, columns.len() as i16))
}

/// The text of an `int2vector` has spaces between its numbers, and no braces.
fn vector_text(elements: &[Option<Cell<'_>>]) -> String {
    let numbers = elements.iter().filter_map(|element| match element {
        Some(Cell::SmallInt(number)) => Some(number.to_string()),
        _ => None,
    });
    numbers.collect::<Vec<_>>().join(" ")
}

/// Writes a value after its length: as a text in a style, or else in the binary format.
fn write_value(cell: Option<Cell<'_>>, style: Option<IntervalStyle>, out: &mut BytesMut) {
    out.put_i32(-1);
    let Some(cell) = cell else { return };
    let start = out.len();
    match style {
        Some(style) => write_text(cell, style, out).expect("the buffer grows"),
        None => write_binary(cell, out),
    }
    let length = (out.len() - start) as i32;
    out[start - 4..start].copy_from_slice(&length.to_be_bytes());
}

fn write_binary(cell: Cell<'_>, out: &mut BytesMut) {
    match cell {
        Cell::Boolean(value) => out.put_u8(value.into()),
        Cell::SmallInt(number) => out.put_i16(number),
        Cell::Integer(number) => out.put_i32(number),
        Cell::BigInt(number) => out.put_i64(number),
        Cell::Real(number) => out.put_f32(number),
        Cell::Double(number) => out.put_f64(number),
        Cell::Numeric(text) => numeric::write(text, out),
        Cell::Text(text) => out.put_slice(text.as_bytes()),
        Cell::Date(_, days) => out.put_i32(days - EPOCH_DAYS as i32),
        Cell::Timestamp(_, micros) => out.put_i64(micros - EPOCH_DAYS * DAY),
        Cell::Interval { months, days, micros, .. } => {
            out.put_i64(micros);
            out.put_i32(days);
            out.put_i32(months);
        }
        Cell::Jsonb(text) => {
            out.put_u8(JSONB_VERSION);
            out.put_slice(text.as_bytes());
        }
        Cell::Uuid(text) => {
            out.put_slice(Uuid::try_parse(text).expect("the cell is checked").as_bytes());
        }
        Cell::Array(ty, elements) => {
            let dimensions = i32::from(!elements.is_empty());
            out.put_i32(dimensions);
            out.put_i32(elements.iter().any(Option::is_none).into());
            out.put_u32(ty.oid());
            if dimensions > 0 {
                out.put_i32(elements.len() as i32);
                out.put_i32(1);
            }
            for element in elements {
                write_value(*element, None, out);
            }
        }
    }
}

fn write_text(cell: Cell<'_>, style: IntervalStyle, out: &mut BytesMut) -> fmt::Result {
    match cell {
        Cell::Boolean(value) => out.write_str(if value { "t" } else { "f" }),
        Cell::SmallInt(number) => write!(out, "{number}"),
        Cell::Integer(number) => write!(out, "{number}"),
        Cell::BigInt(number) => write!(out, "{number}"),
        Cell::Real(number) => write_float(number, f32::DIGITS, out),
        Cell::Double(number) => write_float(number, f64::DIGITS, out),
        Cell::Interval { months, days, micros, .. } if style == IntervalStyle::Iso8601 => {
            interval::write_iso(months, days, micros, out)
        }
        Cell::Numeric(text)
        | Cell::Text(text)
        | Cell::Date(text, _)
        | Cell::Timestamp(text, _)
        | Cell::Interval { text, .. }
        | Cell::Jsonb(text)
        | Cell::Uuid(text) => out.write_str(text),
        Cell::Array(_, elements) => {
            let mut text = BytesMut::new();
            out.write_char('{')?;
            for (at, element) in elements.iter().enumerate() {
                out.write_str(if at > 0 { "," } else { "" })?;
                let Some(element) = element else {
                    out.write_str("NULL")?;
                    continue;
                };
                text.clear();
                write_text(*element, style, &mut text)?;
                out.write_str(&quoted_element(&String::from_utf8_lossy(&text)))?;
            }
            out.write_char('}')
        }
    }
}

/// Writes the shortest exact digits. A number gets an exponent if it is tiny, or has more than `digits`
/// digits before the point.
fn write_float(number: impl Display + LowerExp, digits: u32, out: &mut BytesMut) -> fmt::Result {
    let scientific = format!("{number:e}");
    let Some((mantissa, exponent)) = scientific.split_once('e') else {
        return out.write_str(&scientific.replace("inf", "Infinity"));
    };
    let exponent: i64 = exponent.parse().expect("an exponent is an integer");
    if (-4..i64::from(digits)).contains(&exponent) {
        write!(out, "{number}")
    } else {
        write!(out, "{mantissa}e{exponent:+03}")
    }
}
