//! Records as rows: reads the wanted fields of a JSON object, and writes one.

use std::sync::{Arc, OnceLock};

use vltava_schemas::scan;

use super::arena::{Arena, with_arena};
use super::json::{self, Member, Members};
use super::{Failure, Value};

/// Up to this many wanted fields, a scan finds a name faster than a binary search.
const SCANNED_MAX: usize = 16;
/// The most expected fields, and the most bytes before the value of each.
const EXPECTED_MAX: usize = 32;
const LEAD_BYTES_MAX: usize = 64;
/// In a slot until its field is found. JSON has no dates.
const MISSING: Value<'static> = Value::Date(0);

/// The top-level fields that a statement reads, each with its slot.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fields {
    /// Sorted by name.
    wanted: Vec<(Box<str>, usize)>,
    /// The first fields of the first record, whose names differ. Most records of a topic have the same ones,
    /// and one comparison then replaces scanning a name, searching for it, and checking that it is unique.
    expected: OnceLock<Vec<Expected>>,
}

#[derive(Clone, Debug)]
struct Expected {
    /// The text between the previous value and its own, such as `,"id":`.
    lead: Box<str>,
    name: Box<str>,
    slot: Option<usize>,
}

impl Fields {
    #[inline]
    pub(crate) fn slot(&self, name: &str) -> Option<usize> {
        if self.wanted.len() <= SCANNED_MAX {
            return self.wanted.iter().find(|(it, _)| **it == *name).map(|(_, slot)| *slot);
        }
        let index = self.wanted.binary_search_by(|(it, _)| (**it).cmp(name)).ok()?;
        Some(self.wanted[index].1)
    }

    /// Adds a name that has no slot yet.
    pub(crate) fn add(&mut self, name: &str, slot: usize) {
        let index = self.wanted.partition_point(|(it, _)| **it < *name);
        self.wanted.insert(index, (name.into(), slot));
        self.expected.take();
    }

    fn expected_from(&self, object: &str) -> Vec<Expected> {
        let mut members = scan::Members::of(object);
        let mut all = Vec::<Expected>::new();
        while all.len() < EXPECTED_MAX {
            let start = members.position();
            let Some(Ok(member)) = members.next() else { break };
            let lead = &object[start..members.position() - member.json.len()];
            let name = member.written_name;
            let is_repeated = all.iter().any(|it| *it.name == *name);
            if is_repeated || member.is_name_escaped || lead.len() > LEAD_BYTES_MAX {
                break;
            }
            all.push(Expected { lead: lead.into(), name: name.into(), slot: self.slot(name) });
        }
        all
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, usize)> {
        self.wanted.iter().map(|(name, slot)| (&**name, *slot))
    }

    /// Validates a record, and sets the slots of the wanted fields, in one pass. A missing field is NULL.
    /// Returns the whole object.
    ///
    /// Fails if the record is not a JSON object, has two fields of one name, or lacks a wanted field while it
    /// has an unwanted one that differs only in case.
    pub(crate) fn read<'a>(
        &self,
        record: &'a [u8],
        slots: &mut [Value<'a>],
        arena: &'a Arena,
    ) -> Result<Value<'a>, Failure> {
        let object = json::trimmed(record)?;
        if !object.starts_with('{') {
            return Err(Failure::new("the value is not a JSON object"));
        }
        for (_, slot) in &self.wanted {
            slots[*slot] = MISSING;
        }
        // The scanner's own iterator is inlined here.
        let (mut members, mut matched, mut found) = (scan::Members::of(object), 0, 0);
        let expected = self.expected.get_or_init(|| self.expected_from(object));
        for Expected { lead, name, slot } in expected {
            let Some(member) = members.next_after(lead.as_bytes()).map(Member) else { break };
            matched += 1;
            if let Some(slot) = *slot {
                slots[slot] = member.value(arena).map_err(|failure| failure.within(name))?;
                found += 1;
            }
        }
        if found == self.wanted.len() && &object[members.position()..] == "}" {
            return Ok(Value::Json(object));
        }
        let mut names = Names::default();
        expected[..matched].iter().for_each(|it| names.insert(&it.name));
        for member in members {
            let member = Member(member.map_err(|_| json::malformed())?);
            let name = member.name(arena)?;
            names.insert(name);
            if let Some(slot) = self.slot(name) {
                slots[slot] = member.value(arena).map_err(|failure| failure.within(name))?;
                found += 1;
            }
        }
        if names.may_repeat {
            check_unique(object, arena)?;
        }
        if found < self.wanted.len() {
            for (name, slot) in self.iter() {
                if slots[slot] == MISSING {
                    slots[slot] = Value::Null;
                    if names.may_have_other_case(name) {
                        check_case(object, name, &|other| self.slot(other).is_some(), arena)?;
                    }
                }
            }
        }
        Ok(Value::Json(object))
    }
}

/// A Bloom filter of an object's names, without regard to case. It saves most objects a second pass.
#[derive(Default)]
struct Names {
    bits: [u64; 32],
    may_repeat: bool,
}

impl Names {
    /// A word of the filter, and three bits in it.
    #[inline]
    fn place(name: &str) -> (usize, u64) {
        let folded =
            name.bytes().fold(0_u64, |sum, byte| sum.rotate_left(7) ^ u64::from(byte | 0x20));
        let hash = folded.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let bit = |shift: u32| 1 << (hash >> shift & 63);
        ((hash >> 59) as usize, bit(53) | bit(47) | bit(41))
    }

    #[inline]
    fn insert(&mut self, name: &str) {
        let (word, bits) = Self::place(name);
        self.may_repeat |= self.bits[word] & bits == bits;
        self.bits[word] |= bits;
    }

    fn may_have_other_case(&self, name: &str) -> bool {
        let (word, bits) = Self::place(name);
        self.bits[word] & bits == bits
    }
}

/// Fails if an object has two fields of one name.
pub(crate) fn check_unique<'a>(object: &'a str, arena: &'a Arena) -> Result<(), Failure> {
    arena.charge(2 * object.len())?;
    let names = arena.filled(Members::of(object).count(), "");
    for (name, member) in names.iter_mut().zip(Members::of(object)) {
        *name = member?.name(arena)?;
    }
    names.sort_unstable();
    let pair = names.windows(2).find(|pair| pair[0] == pair[1]);
    pair.map_or(Ok(()), |pair| Err(Failure::duplicate(pair[0])))
}

/// Fails if an object lacks `name`, but has it in another case that the statement does not know.
pub(super) fn check_case<'a>(
    object: &'a str,
    name: &str,
    is_known: &dyn Fn(&str) -> bool,
    arena: &'a Arena,
) -> Result<(), Failure> {
    arena.charge(object.len())?;
    let mut similar = None;
    for member in Members::of(object) {
        let other = member?.name(arena)?;
        if other == name {
            return Ok(());
        }
        if other.eq_ignore_ascii_case(name) && !is_known(other) {
            similar = Some(other);
        }
    }
    similar.map_or(Ok(()), |other| {
        Err(Failure::new(format_args!(
            "there is no field {name}, but {other}: names keep their case"
        )))
    })
}

/// Writes rows as JSON objects.
#[derive(Clone, Debug)]
pub(crate) struct RowWriter {
    /// `,"name":` for a named column, `None` for a `*`.
    prefixes: Arc<[Option<Box<str>>]>,
    named: Arc<Fields>,
    stars: usize,
}

impl RowWriter {
    /// A column is a name, or `None` for a `*`.
    pub(crate) fn new<'n>(columns: impl IntoIterator<Item = Option<&'n str>>) -> Self {
        let mut named = Fields::default();
        let mut prefix = |name: &str| {
            named.add(name, 0);
            with_arena(|arena| {
                let name =
                    Value::Text(name).to_json(arena).expect("a statement is shorter than a row");
                format!(",{name}:").into()
            })
        };
        let prefixes: Arc<[_]> = columns.into_iter().map(|name| name.map(&mut prefix)).collect();
        let stars = prefixes.iter().filter(|prefix| prefix.is_none()).count();
        Self { prefixes, named: named.into(), stars }
    }

    /// Takes a value for each column. That of a `*` is an object whose fields are copied as they are, or
    /// NULL. A named column replaces such a field. Fails if two `*` have a field of one name.
    pub(crate) fn write<'a>(
        &self,
        values: &[Value<'a>],
        arena: &'a Arena,
    ) -> Result<&'a str, Failure> {
        if let ([None], [value @ Value::Json(object)]) = (&*self.prefixes, values)
            && value.is_object()
        {
            return Ok(object);
        }
        let mut out = arena.row_writer();
        out.push('{');
        let mut is_first = true;
        for (prefix, &value) in self.prefixes.iter().zip(values) {
            if let Some(prefix) = prefix {
                out.push_str(if is_first { &prefix[1..] } else { prefix });
                is_first = false;
                value.write_json(&mut out);
                continue;
            }
            for member in value.members('{', arena)? {
                let member = member?;
                if self.named.slot(member.name(arena)?).is_none() {
                    member.write_name(&mut out);
                    out.push_str(member.json);
                    is_first = false;
                }
            }
        }
        out.push('}');
        let row = out.finish()?;
        if self.stars > 1 {
            check_unique(row, arena)?;
        }
        Ok(row)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_record_does_not_change_how_others_are_read() {
        let parts = [
            "",
            r#""a":1"#,
            r#""a": [2]"#,
            r#""\u0061":3"#,
            r#""A":4"#,
            r#""b":"\n""#,
            r#""b":01"#,
        ];
        let pairs = parts.iter().flat_map(|one| parts.map(|other| format!("{one},{other}")));
        let bodies = pairs.chain(parts.map(str::to_owned));
        let records: Vec<_> =
            bodies.flat_map(|it| ["}", "}}", ""].map(|end| format!("{{{it}{end}"))).collect();
        let read_after = |first: &str| {
            let mut fields = Fields::default();
            fields.add("a", 0);
            let read = |record: &str| {
                with_arena(|arena| {
                    let slots = arena.slots(1);
                    fields.read(record.as_bytes(), slots, arena).map(|_| format!("{slots:?}"))
                })
            };
            read(first).ok();
            records.iter().map(|it| read(it)).collect::<Vec<_>>()
        };
        let plain = read_after("{}");
        for first in &records {
            assert_eq!(read_after(first), plain, "after {first}");
        }
    }
}
