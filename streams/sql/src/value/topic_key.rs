//! The keys of records as values, and the values that share such a key.
//!
//! A key of one value is its plain text, so 1 and "1" have the same one, and so do NULL and `[null]`. While a
//! result has several of them, the first [kind](KeyKind) has that key, and the others add a mark to it.

use std::borrow::Cow;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;

use super::{Arena, Decimal, Failure, Value, record_key};

/// The text of a key that is a single NULL.
pub(crate) const NULL_TEXT: &[u8] = b"[null]";
/// How bytes that are not UTF-8 are a value.
const BINARY: (&str, &str) = ("{\"base64\":\"", "\"}");

/// Two values of one kind have the same key only if they are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyKind {
    Null,
    /// A number, a boolean, a time, an array or an object.
    Other,
    Text,
    /// An object that [stands for bytes](binary).
    Binary,
}

impl KeyKind {
    /// In the order of their numbers.
    pub(crate) const ALL: [Self; 4] = [Self::Null, Self::Other, Self::Text, Self::Binary];

    pub(crate) fn of(value: Value<'_>, arena: &Arena) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Text(_) => Self::Text,
            _ if binary(value, arena).is_some() => Self::Binary,
            _ => Self::Other,
        }
    }

    /// It is `false` only if no value of this kind has this plain key.
    pub(crate) fn may_have(self, plain: &[u8]) -> bool {
        match (self, plain) {
            (Self::Null, _) => plain == NULL_TEXT,
            (Self::Text | Self::Binary, _) | (_, [b'[' | b'{', ..] | b"true" | b"false") => true,
            (_, [b'-' | b'0'..=b'9', ..]) => str::from_utf8(plain).is_ok_and(|text| {
                Decimal::parse(text).is_some()
                    || Value::Text(text).to_time().is_some()
                    || Value::Text(text).to_interval().is_some()
            }),
            _ => false,
        }
    }

    /// No text has the first byte of a mark.
    fn mark(self) -> &'static [u8] {
        match self {
            Self::Null | Self::Other => b"\xffjson",
            Self::Text => b"\xfftext",
            Self::Binary => b"\xffbytes",
        }
    }

    /// The key of a value of this kind. Bytes that end like a marked key always get a mark of their own.
    pub(crate) fn key(self, plain: &[u8], is_first: bool) -> Cow<'_, [u8]> {
        let looks_marked =
            self == Self::Binary && Self::ALL.iter().any(|kind| plain.ends_with(kind.mark()));
        if is_first && !looks_marked { plain.into() } else { [plain, self.mark()].concat().into() }
    }
}

/// Whether `key` is the `_key` of a value, with or without its mark.
pub(crate) fn is_key_of<'a>(
    key: Value<'a>,
    value: Value<'a>,
    arena: &'a Arena,
) -> Result<bool, Failure> {
    let (Some(key), Some(plain)) = (plain_key(key, arena)?, plain_key(value, arena)?) else {
        return Ok(false);
    };
    Ok(key == plain || *key == *KeyKind::of(value, arena).key(plain, false))
}

/// The key of a single value. NULL has none.
pub(crate) fn plain_key<'a>(
    value: Value<'a>,
    arena: &'a Arena,
) -> Result<Option<&'a [u8]>, Failure> {
    binary(value, arena).map_or_else(|| record_key(&[value], arena), |it| Ok(Some(it)))
}

/// The key or a header of a record as a value: its text, or `{"base64": …}` if it is not UTF-8.
pub(crate) fn value_of<'a>(bytes: Option<&'a [u8]>, arena: &'a Arena) -> Value<'a> {
    let Some(bytes) = bytes else { return Value::Null };
    str::from_utf8(bytes).map_or_else(|_| Value::Json(arena.text(&binary_json(bytes))), Value::Text)
}

/// The object that stands for some bytes.
pub(crate) fn binary_json(bytes: &[u8]) -> String {
    format!("{}{}{}", BINARY.0, BASE64_STANDARD.encode(bytes), BINARY.1)
}

/// The bytes of a value that [`value_of`] has encoded.
pub(crate) fn binary<'a>(value: Value<'_>, arena: &'a Arena) -> Option<&'a [u8]> {
    let Value::Json(object) = value else { return None };
    let encoded = object.strip_prefix(BINARY.0)?.strip_suffix(BINARY.1)?;
    Some(arena.bytes(&BASE64_STANDARD.decode(encoded).ok()?))
}
