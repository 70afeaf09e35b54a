//! The values of a request, and its hostile variants. Each variant changes one field, or repeats a list next
//! to a long string.

use bytes::{Buf, BufMut};
use vltava_protocol::record::varint::{put_unsigned, read_unsigned};
use vltava_tests::harness;

use super::schema::{Field, Length};

/// Enough repetitions to make a response large, but not so large that it is rejected.
pub(super) const FEW: usize = 200;
/// The most topics, resources or partitions that some APIs accept in a request.
const MANY: usize = 10_000;
/// Enough to make quadratic work take many times as long as linear work.
pub(super) const VERY_MANY: usize = 30_000;
/// Nearly the most entries with a name that a request can have. They are only sent with `VLTAVA_TEST_SCALE`.
const MOST: usize = 125_000;
/// The longest string that Kafka accepts.
const LONG: usize = i16::MAX as usize;
/// A line of the log that starts with this was written by a client.
pub(super) const FORGED: &str = "FORGED";

/// What the fields that no valid request has set refer to.
pub(super) struct Names<'a> {
    /// A topic, a group and a transactional id.
    pub(super) name: &'a str,
    pub(super) topic_id: uuid::Uuid,
}

#[derive(Clone)]
pub(super) enum Value {
    Number(Vec<u8>),
    Text(Length, Option<Vec<u8>>),
    List {
        length: Length,
        entries: Option<Vec<Vec<Value>>>,
        /// The entry that variants are made of, even if the list has none.
        sample: Vec<Value>,
    },
    Tags,
}

/// A changed value or structure.
pub(super) struct Variant {
    /// The positions of the changed fields, and the change.
    pub(super) label: String,
    pub(super) bytes: Vec<u8>,
    /// How often a list is repeated; 0 if none is.
    pub(super) repeats: usize,
}

/// Values for which there is no example: every number is 1, and every list has one entry.
pub(super) fn invent(fields: &[Field], names: &Names<'_>) -> Vec<Value> {
    let value = |field: &Field| match field {
        Field::Number(16) => Value::Number(names.topic_id.as_bytes().to_vec()),
        Field::Number(bytes) => Value::Number(number(1, *bytes)),
        Field::Text(length) => Value::Text(*length, Some(names.name.into())),
        Field::List(length, entry) => {
            let sample = invent(entry, names);
            Value::List { length: *length, entries: Some(vec![sample.clone()]), sample }
        }
        Field::Tags => Value::Tags,
    };
    fields.iter().map(value).collect()
}

/// Reads the values of a valid request, and drops its tagged fields.
pub(super) fn parse(fields: &[Field], body: &mut &[u8], names: &Names<'_>) -> Vec<Value> {
    let unsigned = |body: &mut &[u8]| read_unsigned(body).expect("a valid varint") as usize;
    let count = |body: &mut &[u8], length| match length {
        Length::Compact => unsigned(body).checked_sub(1),
        Length::Short => usize::try_from(body.get_i16()).ok(),
        Length::Int => usize::try_from(body.get_i32()).ok(),
        Length::Presence => usize::try_from(body.get_i8()).ok(),
        Length::Terminated => unreachable!("Kafka has no such strings"),
    };
    let value = |field: &Field| match field {
        Field::Number(bytes) => Value::Number(body.copy_to_bytes(*bytes).into()),
        Field::Text(length) => {
            Value::Text(*length, count(body, *length).map(|it| body.copy_to_bytes(it).into()))
        }
        Field::List(length, entry) => {
            let entries: Option<Vec<_>> = count(body, *length)
                .map(|count| (0..count).map(|_| parse(entry, body, names)).collect());
            let first = entries.iter().flatten().next().cloned();
            Value::List {
                length: *length,
                entries,
                sample: first.unwrap_or_else(|| invent(entry, names)),
            }
        }
        Field::Tags => {
            for _ in 0..unsigned(body) {
                let (_tag, size) = (unsigned(body), unsigned(body));
                body.advance(size);
            }
            Value::Tags
        }
    };
    fields.iter().map(value).collect()
}

pub(super) fn encode(values: &[Value]) -> Vec<u8> {
    values.iter().map(Value::encode).collect::<Vec<_>>().concat()
}

/// The variants of a request, or of an entry of a list.
pub(super) fn variants(values: &[Value]) -> Vec<Variant> {
    let mut all = Vec::new();
    for (at, value) in values.iter().enumerate() {
        for Variant { label, bytes, repeats } in value.variants() {
            let with = |values: &[Value]| {
                [&encode(&values[..at])[..], &bytes, &encode(&values[at + 1..])].concat()
            };
            all.push(Variant { label: format!("{at} {label}"), bytes: with(values), repeats });
            // A handler may use a string once for each entry of a list.
            for (other, value) in values.iter().enumerate() {
                if let Value::Text(length, _) = value
                    && repeats == MANY
                    && !label.ends_with("long")
                {
                    let mut values = values.to_vec();
                    values[other] = Value::Text(*length, Some(vec![b'x'; LONG]));
                    let label = format!("{at} {label} and {other} long");
                    all.push(Variant { label, bytes: with(&values), repeats });
                }
            }
        }
    }
    all
}

/// Strings that are long, nested, costly as a regular expression or as a list, or full of control characters.
pub(super) fn hostile_texts() -> Vec<(&'static str, String)> {
    let words: Vec<_> = (0..5_000).map(|word| word.to_string()).collect();
    vec![
        ("empty", String::new()),
        ("long", "x".repeat(LONG)),
        ("nested", "([{".repeat(1_000)),
        ("quotes", r"\Q\E".repeat(LONG / 4)),
        ("folded classes", "(?i)".to_owned() + &r"[\s\S]".repeat(500)),
        ("words", words.join(",")),
        ("control characters", format!("a\r\n{FORGED}\0\u{1b}[2J\u{9b}\u{202e}")),
    ]
}

impl Value {
    pub(super) fn encode(&self) -> Vec<u8> {
        match self {
            Self::Number(bytes) => bytes.clone(),
            Self::Text(length, text) => {
                prefixed(*length, text.as_ref().map(Vec::len), text.as_deref().unwrap_or_default())
            }
            Self::List { length, entries, .. } => {
                let bytes: Vec<_> = entries.iter().flatten().map(|entry| encode(entry)).collect();
                prefixed(*length, entries.as_ref().map(Vec::len), &bytes.concat())
            }
            Self::Tags => vec![0],
        }
    }

    fn variants(&self) -> Vec<Variant> {
        let once = |label: &str, bytes| Variant { label: label.to_owned(), bytes, repeats: 0 };
        match self {
            Self::Number(bytes) => {
                let end = |first, rest| [vec![first], vec![rest; bytes.len() - 1]].concat();
                let ends = [("0", 0, 0), ("-1", 0xff, 0xff), ("min", 0x80, 0), ("max", 0x7f, 0xff)];
                ends.map(|(label, first, rest)| once(label, end(first, rest))).into()
            }
            Self::Text(length, _) => {
                let mut texts = hostile_texts();
                if *length != Length::Short {
                    texts.push(("too long", r"\w".repeat(100_000)));
                }
                let texts = texts.into_iter().map(|(label, text)| (label, Some(text.into_bytes())));
                let texts = texts.chain([("null", None)]);
                texts.map(|(label, text)| once(label, Self::Text(*length, text).encode())).collect()
            }
            Self::List { length: length @ Length::Presence, sample, .. } => {
                let present =
                    |it: Variant| Variant { bytes: prefixed(*length, Some(1), &it.bytes), ..it };
                let null = once("null", prefixed(*length, None, &[]));
                variants(sample).into_iter().map(present).chain([null]).collect()
            }
            Self::List { length, sample, .. } => {
                let list = |count, entries: &[u8]| prefixed(*length, Some(count), entries);
                let repeated = |label: &str, repeats, entries: Vec<u8>| Variant {
                    label: label.to_owned(),
                    bytes: list(repeats, &entries),
                    repeats,
                };
                let mut all = vec![
                    once("null", prefixed(*length, None, &[])),
                    once("empty", list(0, &[])),
                    once("false count", list(i32::MAX as usize, &[])),
                    repeated("a few times", FEW, encode(sample).repeat(FEW)),
                    repeated("many times", MANY, encode(sample).repeat(MANY)),
                    repeated("many different", MANY, numbered(sample, MANY)),
                    repeated("very many different", VERY_MANY, numbered(sample, VERY_MANY)),
                ];
                if harness::rounds(1) > 1 {
                    all.push(repeated("most different", MOST, numbered(sample, MOST)));
                }
                let entry = |it: Variant| Variant { bytes: list(1, &it.bytes), ..it };
                all.extend(variants(sample).into_iter().map(entry));
                all
            }
            Self::Tags => {
                let mut bytes = Vec::new();
                put_unsigned(&mut bytes, FEW as u32);
                for tag in 0..FEW as u32 {
                    put_unsigned(&mut bytes, 100 + tag);
                    bytes.push(0);
                }
                vec![once("unknown tags", bytes)]
            }
        }
    }
}

/// Entries that differ in their first string or id.
fn numbered(sample: &[Value], entries: usize) -> Vec<u8> {
    let is_key = |value: &Value| match value {
        Value::Text(..) => true,
        Value::Number(bytes) => bytes.len() >= 4,
        _ => false,
    };
    let at = sample.iter().position(is_key).unwrap_or(0);
    let (before, after) = (encode(&sample[..at]), encode(&sample[at + 1..]));
    let entry = |count: usize| {
        let key = match &sample[at] {
            Value::Text(length, _) => Value::Text(*length, Some(count.to_string().into())).encode(),
            Value::Number(bytes) => number(count, bytes.len()),
            other => other.encode(),
        };
        [&before[..], &key, &after].concat()
    };
    (0..entries).map(entry).collect::<Vec<_>>().concat()
}

fn number(value: usize, bytes: usize) -> Vec<u8> {
    (value as u128).to_be_bytes()[16 - bytes..].to_vec()
}

/// `content` after a length, which is `None` for null.
fn prefixed(length: Length, count: Option<usize>, content: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let count = count.map_or(-1, |count| count as i64);
    match length {
        Length::Compact => put_unsigned(&mut bytes, (count + 1) as u32),
        Length::Short => bytes.put_i16(count as i16),
        Length::Int => bytes.put_i32(count as i32),
        Length::Presence => bytes.put_i8(count as i8),
        Length::Terminated => {
            // An earlier zero byte would hide the rest of the text. Null lacks the terminator.
            let content = content.iter().copied().filter(|byte| *byte != 0);
            return content.chain((count >= 0).then_some(0)).collect();
        }
    }
    bytes.extend_from_slice(content);
    bytes
}
