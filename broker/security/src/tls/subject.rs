//! Distinguished names as text (RFC 2253), exactly as Java's `X500Principal.getName` writes them. Kafka's
//! ACLs and mapping rules are written against that text, and its escapes keep one attribute from looking like
//! two.

use std::fmt::Write;

const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const OBJECT_IDENTIFIER: u8 = 0x06;
const UTF8_STRING: u8 = 0x0c;
const PRINTABLE_STRING: u8 = 0x13;
const TELETEX_STRING: u8 = 0x14;
const IA5_STRING: u8 = 0x16;
const GENERAL_STRING: u8 = 0x1b;
const BMP_STRING: u8 = 0x1e;

/// All other attributes are written as an object identifier, with the value in hexadecimal.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

/// A value in DER. The parser of certificates cannot be used for names: it sorts the attributes of a set.
#[derive(Clone, Copy, Debug)]
pub(super) struct Element<'a> {
    tag: u8,
    pub(super) value: &'a [u8],
    /// With the tag and the length.
    encoded: &'a [u8],
}

impl<'a> Element<'a> {
    /// The element at the start of `bytes`.
    pub(super) fn first(bytes: &'a [u8]) -> Option<Self> {
        let (&[tag, first], rest) = bytes.split_first_chunk()?;
        let (digits, rest) = rest.split_at_checked(usize::from(first.saturating_sub(0x80)))?;
        let length = match digits.len() {
            0 if first < 0x80 => usize::from(first),
            1..=3 => digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit)),
            _ => return None,
        };
        Some(Self { tag, value: rest.get(..length)?, encoded: &bytes[..2 + digits.len() + length] })
    }

    /// The elements in this one, which must have this tag.
    fn children(self, tag: u8) -> Option<Vec<Self>> {
        let mut children = Vec::new();
        let mut rest = self.value;
        while !rest.is_empty() {
            let child = Self::first(rest)?;
            rest = &rest[child.encoded.len()..];
            children.push(child);
        }
        (self.tag == tag).then_some(children)
    }
}

/// The text of a `Name` in DER, such as `CN=alice,OU=Ops,O=Acme,C=DE`: the last part comes first. None if it
/// is malformed. That includes invalid strings, where Java would give different names the same text.
pub fn distinguished_name(der: &[u8]) -> Option<String> {
    let mut parts = Vec::new();
    for set in Element::first(der)?.children(SEQUENCE)?.into_iter().rev() {
        let attributes: Option<Vec<_>> = set.children(SET)?.into_iter().map(attribute).collect();
        parts.push(attributes.filter(|all| !all.is_empty())?.join("+"));
    }
    Some(parts.join(","))
}

pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("a String takes every write");
        text
    })
}

fn attribute(pair: Element<'_>) -> Option<String> {
    let [id @ Element { tag: OBJECT_IDENTIFIER, .. }, value] = pair.children(SEQUENCE)?[..] else {
        return None;
    };
    let id = dotted(id.value)?;
    let Some((_, keyword)) = KEYWORDS.iter().find(|(known, _)| *known == id) else {
        return Some(format!("{id}=#{}", hex(value.encoded)));
    };
    let text = match value.tag {
        UTF8_STRING | PRINTABLE_STRING | IA5_STRING | GENERAL_STRING => {
            String::from_utf8(value.value.to_vec()).ok()?
        }
        TELETEX_STRING => value.value.iter().copied().map(char::from).collect(),
        BMP_STRING => {
            let (units, []) = value.value.as_chunks() else { return None };
            let units = units.iter().copied().map(u16::from_be_bytes);
            char::decode_utf16(units).collect::<Result<_, _>>().ok()?
        }
        _ => return Some(format!("{keyword}=#{}", hex(value.encoded))),
    };
    Some(format!("{keyword}={}", escaped(&text)))
}

/// An object identifier as text. Each number has seven bits per byte, and the first one holds two numbers.
fn dotted(bytes: &[u8]) -> Option<String> {
    let mut numbers = Vec::new();
    for digits in bytes.split_inclusive(|byte| *byte < 0x80) {
        if digits[0] == 0x80 || digits[digits.len() - 1] >= 0x80 {
            return None;
        }
        let add =
            |number: u128, digit: &u8| Some(number.checked_mul(128)? | u128::from(digit & 0x7f));
        numbers.push(digits.iter().try_fold(0, add)?);
    }
    let root = (*numbers.first()? / 40).min(2);
    numbers[0] -= root * 40;
    let all = [root].into_iter().chain(numbers).map(|number| number.to_string());
    Some(all.collect::<Vec<_>>().join("."))
}

fn escaped(value: &str) -> String {
    const BLANK: [char; 2] = [' ', '\r'];
    let inner =
        value.len() - value.trim_start_matches(BLANK).len()..value.trim_end_matches(BLANK).len();
    let mut text = String::new();
    for (at, character) in value.char_indices() {
        match character {
            '\0' => text.push_str("\\00"),
            ',' | '=' | '+' | '<' | '>' | '#' | ';' | '"' | '\\' => text.extend(['\\', character]),
            _ if !inner.contains(&at) => text.extend(['\\', character]),
            _ => text.push(character),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn element(tag: u8, value: &[u8]) -> Vec<u8> {
        [&[tag, u8::try_from(value.len()).unwrap()], value].concat()
    }

    fn name(id: &[u8], tag: u8, value: &[u8]) -> Vec<u8> {
        let pair = [element(OBJECT_IDENTIFIER, id), element(tag, value)].concat();
        element(SEQUENCE, &element(SET, &element(SEQUENCE, &pair)))
    }

    #[test]
    fn values_are_escaped_and_invalid_ones_rejected() {
        const CN: &[u8] = &[0x55, 4, 3];
        const EMAIL: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 1];
        for (id, tag, value, expected) in [
            (CN, UTF8_STRING, &b"x,CN=admin"[..], Some(r"CN=x\,CN\=admin")),
            (CN, UTF8_STRING, b" a b  ", Some(r"CN=\ a b\ \ ")),
            (CN, PRINTABLE_STRING, b"admin\0x", Some(r"CN=admin\00x")),
            (CN, TELETEX_STRING, b"M\xfcller", Some("CN=Müller")),
            (CN, BMP_STRING, b"\0a\x01\x0d", Some("CN=ač")),
            (CN, 0x04, b"ab", Some("CN=#04026162")),
            (EMAIL, IA5_STRING, b"a@b", Some("1.2.840.113549.1.9.1=#1603614062")),
            (CN, UTF8_STRING, b"\xff", None),
            (CN, BMP_STRING, b"\0a\0", None),
            (&[0x55, 4, 0x80, 3], UTF8_STRING, b"admin", None),
        ] {
            assert_eq!(distinguished_name(&name(id, tag, value)).as_deref(), expected);
        }
    }

    #[test]
    fn mutated_name_never_has_the_text_of_another_value() {
        let original = name(&[0x55, 4, 3], UTF8_STRING, b"admin");
        for at in 0..original.len() {
            assert_eq!(distinguished_name(&original[..at]), None);
            for byte in (0..=u8::MAX).filter(|byte| *byte != original[at]) {
                let mut mutated = original.clone();
                mutated[at] = byte;
                let is_same = distinguished_name(&mutated).as_deref() == Some("CN=admin");
                assert!(!is_same || original[at] == UTF8_STRING, "{mutated:?}");
            }
        }
    }
}
