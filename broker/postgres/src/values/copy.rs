//! The rows of `COPY TO`, in its three formats.

use bytes::{Buf, BufMut, BytesMut};
use pgwire::messages::copy::CopyData;
use pgwire::messages::data::DataRow;
use vltava_sql::ast::{CopyFormat, CopyHeader, CopyOptions};
use vltava_sql::{Column, SqlError};

/// The signature of the binary format, its flags, and the length of its extension.
const BINARY_HEADER: &[u8] = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0";
/// The bytes that the text format writes as a backslash and a letter.
const LETTERS: [(u8, u8); 6] =
    [(0x08, b'b'), (0x0c, b'f'), (b'\n', b'n'), (b'\r', b'r'), (b'\t', b't'), (0x0b, b'v')];

/// Writes a message for each row, because clients expect that.
pub(crate) struct CopyWriter {
    options: CopyOptions,
    /// Whether each column is always in quotes.
    are_quoted: Vec<bool>,
    /// Clients expect the binary header in the message of the first row.
    out: BytesMut,
}

impl CopyWriter {
    pub(crate) fn new(options: &CopyOptions, columns: &[Column]) -> Result<Self, SqlError> {
        let names: Vec<_> = columns.iter().map(|column| column.name.as_str()).collect();
        let header = if options.format == CopyFormat::Binary { BINARY_HEADER } else { &[] };
        let are_quoted = options.force_quote.select(&names)?;
        Ok(Self { options: options.clone(), are_quoted, out: header.into() })
    }

    /// The line with the names of the columns, if there is one.
    pub(crate) fn header(&mut self, columns: &[Column]) -> Option<CopyData> {
        let names = columns.iter().map(|column| (Some(column.name.as_bytes()), false));
        (self.options.header == CopyHeader::Present).then(|| {
            write_line(names, &self.options, &mut self.out);
            self.take()
        })
    }

    /// The values of `row` must be binary exactly if the format is.
    pub(crate) fn row(&mut self, row: &DataRow) -> CopyData {
        if self.options.format == CopyFormat::Binary {
            self.out.put_i16(row.field_count);
            self.out.put_slice(&row.data);
        } else {
            let mut rest = &row.data[..];
            let values = self.are_quoted.iter().map(|is_quoted| {
                let length = usize::try_from(rest.get_i32()).ok();
                (length.and_then(|length| rest.split_off(..length)), *is_quoted)
            });
            write_line(values, &self.options, &mut self.out);
        }
        self.take()
    }

    /// What follows the last row, if anything does.
    pub(crate) fn trailer(mut self) -> Option<CopyData> {
        (self.options.format == CopyFormat::Binary).then(|| {
            self.out.put_i16(-1);
            self.take()
        })
    }

    fn take(&mut self) -> CopyData {
        CopyData::new(self.out.split().freeze())
    }
}

/// Each value comes with whether it must be in quotes.
fn write_line<'a>(
    values: impl ExactSizeIterator<Item = (Option<&'a [u8]>, bool)>,
    options: &CopyOptions,
    out: &mut BytesMut,
) {
    let is_alone = values.len() == 1;
    for (index, (value, is_quoted)) in values.enumerate() {
        if index > 0 {
            out.put_u8(options.delimiter);
        }
        match value {
            None => out.put_slice(options.null.as_bytes()),
            Some(value) if options.format == CopyFormat::Text => write_text(value, options, out),
            // Without quotes, that line would end the data.
            Some(value) => write_csv(value, is_quoted || is_alone && value == b"\\.", options, out),
        }
    }
    out.put_u8(b'\n');
}

fn write_text(value: &[u8], options: &CopyOptions, out: &mut BytesMut) {
    for &byte in value {
        match LETTERS.iter().find(|it| it.0 == byte) {
            Some((_, letter)) => out.put_slice(&[b'\\', *letter]),
            None if byte == b'\\' || byte == options.delimiter => out.put_slice(&[b'\\', byte]),
            None => out.put_u8(byte),
        }
    }
}

fn write_csv(value: &[u8], is_quoted: bool, options: &CopyOptions, out: &mut BytesMut) {
    let &CopyOptions { delimiter, quote, escape, .. } = options;
    let is_special = |byte: &u8| [delimiter, quote, b'\n', b'\r'].contains(byte);
    if !is_quoted && value != options.null.as_bytes() && !value.iter().any(is_special) {
        return out.put_slice(value);
    }
    out.put_u8(quote);
    for &byte in value {
        if byte == quote || byte == escape {
            out.put_u8(escape);
        }
        out.put_u8(byte);
    }
    out.put_u8(quote);
}
