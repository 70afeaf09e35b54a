//! The state of `array_agg` and `string_agg`: the arguments of each row, in the order of arrival.
//!
//! A row is a JSON array. Rows are separated by the character 0, which JSON escapes.

use smallvec::SmallVec;

use super::Outcome;
use crate::value::{Arena, Failure, Value, write_text};

/// The largest state. It is rewritten for each record of its group.
const BYTES_MAX: usize = 256 << 10;
const SEPARATOR: char = '\0';

/// Pieces of one or more rows each. They are joined only when the list is written.
#[derive(Clone, Debug, Default)]
pub(super) struct List<'a> {
    pieces: SmallVec<&'a str, 3>,
    /// With a separator for each row.
    bytes: usize,
}

impl<'a> List<'a> {
    /// Appends one row, or what [`List::write`] has written. After a failure, it is unchanged.
    pub(super) fn push(&mut self, rows: &'a str) -> Result<(), Failure> {
        if !rows.is_empty() {
            self.grow(rows.len() + 1)?;
            self.pieces.push(rows);
        }
        Ok(())
    }

    /// Appends one row whose first element is its sort key. That key does not count toward the limit, so the
    /// list must not be written.
    pub(super) fn push_sorted(&mut self, row: &'a str) -> Result<(), Failure> {
        let key_bytes = row.find(',').ok_or_else(Failure::damaged)?;
        self.grow(row.len() - key_bytes + 1)?;
        self.pieces.push(row);
        Ok(())
    }

    /// Appends the rows of another one. After a failure, it is unchanged.
    pub(super) fn append(&mut self, other: &Self) -> Result<(), Failure> {
        self.grow(other.bytes)?;
        self.pieces.extend_from_slice_copy(&other.pieces);
        Ok(())
    }

    fn grow(&mut self, bytes: usize) -> Result<(), Failure> {
        if self.bytes + bytes > BYTES_MAX {
            return Err(Failure::new(format_args!(
                "its group would collect more than {} KiB: use smaller groups, a window or FILTER",
                BYTES_MAX >> 10
            )));
        }
        self.bytes += bytes;
        Ok(())
    }

    /// Removes the first row with this text, if there is one.
    pub(super) fn remove(&mut self, row: &str) {
        let found = self.pieces.iter().enumerate().find_map(|(index, piece)| {
            let mut start = 0;
            for own in piece.split(SEPARATOR) {
                if own == row {
                    return Some((index, start));
                }
                start += own.len() + 1;
            }
            None
        });
        let Some((index, start)) = found else { return };
        let piece = self.pieces.remove(index);
        for rest in [&piece[start + row.len()..], &piece[..start]] {
            let rest = rest.trim_matches(SEPARATOR);
            if !rest.is_empty() {
                self.pieces.insert(index, rest);
            }
        }
        self.bytes -= row.len() + 1;
    }

    /// Writes the rows as a packed text.
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        let pieces = self.pieces.iter().flat_map(|piece| ["\0", *piece]);
        write_text(pieces.skip(1), out);
    }

    fn rows(&self) -> impl Iterator<Item = Value<'a>> {
        self.pieces.iter().flat_map(|&piece| piece.split(SEPARATOR)).map(Value::Json)
    }

    /// Sorts rows whose first element is their sort key, and removes that element. With `is_distinct`,
    /// only the first row with each key remains.
    pub(super) fn sorted(&self, is_distinct: bool, arena: &'a Arena) -> Result<Self, Failure> {
        let mut pieces: SmallVec<&'a str, 3> =
            self.pieces.iter().flat_map(|&piece| piece.split(SEPARATOR)).collect();
        pieces.sort_unstable();
        if is_distinct {
            pieces.dedup_by(|row, first| row.split(',').next() == first.split(',').next());
        }
        for row in &mut pieces {
            let mut out = arena.writer();
            write!(out, "[{}", row.split_once(',').ok_or_else(Failure::damaged)?.1);
            *row = out.finish()?;
        }
        Ok(Self { pieces, bytes: self.bytes })
    }

    /// The result of `array_agg`, whose rows are `[value]`.
    pub(super) fn to_array(&self, arena: &'a Arena) -> Outcome<'a> {
        if self.pieces.is_empty() {
            return Ok(Value::Null);
        }
        let mut out = arena.writer();
        out.push('[');
        for row in self.rows() {
            for member in row.members('[', arena)? {
                out.separate();
                out.push_str(member?.json);
            }
        }
        out.push(']');
        out.finish().map(Value::Json)
    }

    /// The result of `string_agg`, whose rows are `[value, separator]`.
    pub(super) fn to_text(&self, arena: &'a Arena) -> Outcome<'a> {
        let mut out = arena.writer();
        let mut has_value = false;
        for row in self.rows() {
            let mut elements = row.elements(arena)?;
            let mut next = || elements.next().ok_or_else(Failure::damaged)??.to_text(arena);
            let Some(value) = next()? else { continue };
            out.push_str(next()?.filter(|_| has_value).unwrap_or_default());
            out.push_str(value);
            has_value = true;
        }
        if has_value { out.finish().map(Value::Text) } else { Ok(Value::Null) }
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;
    use crate::value::{read_value, with_arena};

    #[test]
    fn list_equals_a_vector_after_random_changes_and_writes() {
        let rows = ["[1]", "[11]", "[[1]]", "[null]", r#"["é\u0000["]"#];
        let mut random = ChaCha8Rng::seed_from_u64(1);
        with_arena(|arena| {
            let mut list = List::default();
            let mut model = Vec::new();
            for _ in 0..1000 {
                let row = rows[random.random_range(0..rows.len())];
                match random.random_range(0..6) {
                    0 | 1 => {
                        list.push(row).unwrap();
                        model.push(row);
                    }
                    2 => {
                        let mut bytes = arena.buffer();
                        list.write(&mut bytes);
                        let Some(Value::Text(text)) = read_value(&mut bytes.finish()) else {
                            panic!("the state is not a text")
                        };
                        list = List::default();
                        list.push(text).unwrap();
                    }
                    _ => {
                        list.remove(row);
                        if let Some(at) = model.iter().position(|it| *it == row) {
                            model.remove(at);
                        }
                    }
                }
                let values: Vec<_> = model.iter().map(|row| &row[1..row.len() - 1]).collect();
                let array = format!("[{}]", values.join(","));
                let expected = if model.is_empty() { Value::Null } else { Value::Json(&array) };
                assert_eq!(list.to_array(arena), Ok(expected));
                assert_eq!(list.bytes, model.iter().map(|row| row.len() + 1).sum::<usize>());
            }
        });
    }

    #[test]
    fn full_list_rejects_rows_until_one_is_removed() {
        let row = format!("[\"{}\"]", "x".repeat(1019));
        let mut list = List::default();
        (0..256).for_each(|_| list.push(&row).unwrap());
        assert!(list.push("[1]").is_err());
        assert!(list.append(&list.clone()).is_err());
        assert_eq!(list.rows().count(), 256);
        list.remove(&row);
        assert_eq!(list.push(&row), Ok(()));
    }
}
