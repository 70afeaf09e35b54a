//! JSON that is read in place.
//!
//! Fields are found by scanning the text. Nothing is allocated, except for strings with escapes. To read a
//! few fields of a record, this is much faster than decoding all of it; to read most of its fields, use
//! [`Json::parse`] with a struct that borrows its fields.
//!
//! **Invariant:** no [`Json`] is nested deeper than [`DEPTH_MAX`]. The scanner would not find the fields
//! after a deeper value.

use std::borrow::Cow;

use serde::Deserialize;
use vltava_schemas::scan::{self, DEPTH_MAX, Member, Members};

use crate::format::Malformed;

const NOT_JSON: Malformed = Malformed { expected: "json", reason: "the text is not JSON" };
const NOT_TEXT: Malformed = Malformed { expected: "json", reason: "the bytes are not UTF-8" };
const NO_SUCH: Malformed = Malformed { expected: "json", reason: "the fields are not as expected" };

const TOO_DEEP: Malformed =
    Malformed { expected: "json", reason: "it is nested more than 128 levels deep" };

/// Below this, a floating-point number can represent every integer exactly.
const EXACT_MAX: f64 = 9_007_199_254_740_992.0;

/// A JSON value: its text, borrowed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Json<'a>(&'a str);

impl<'a> Json<'a> {
    /// The value in `bytes`, which must be UTF-8 and not nested too deeply. Does not validate the JSON.
    pub fn lazy(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let text = std::str::from_utf8(bytes).map_err(|_| NOT_TEXT)?;
        if is_too_deep(bytes) {
            return Err(TOO_DEEP);
        }
        Ok(Self(text.trim_ascii()))
    }

    /// The value in `bytes`, which must be exactly one JSON value.
    pub fn checked(bytes: &'a [u8]) -> Result<Self, Malformed> {
        match str::from_utf8(bytes.trim_ascii()) {
            Ok(text) if scan::is_valid(text) => Ok(Self(text)),
            _ => Self::lazy(bytes).and(Err(NOT_JSON)),
        }
    }

    /// The text.
    pub fn text(self) -> &'a str {
        self.0
    }

    /// A field of an object.
    pub fn get(self, field: &str) -> Option<Self> {
        let is_wanted = |member: &Member<'_>| {
            if member.is_name_escaped {
                return scan::unescaped(member.written_name).is_some_and(|name| name == field);
            }
            member.written_name == field
        };
        self.members('{').find(is_wanted).map(|member| Self(member.json))
    }

    /// The fields of an object, in order, with their names. Any other value has none.
    pub fn fields(self) -> impl Iterator<Item = (String, Json<'a>)> {
        self.members('{')
            .map_while(|it| Some((scan::unescaped(it.written_name)?.into(), Self(it.json))))
    }

    /// The items of an array, in order. Any other value has none.
    pub fn items(self) -> impl Iterator<Item = Json<'a>> {
        self.members('[').map(|member| Self(member.json))
    }

    /// The value as a string. Borrowed, unless it has escapes; many programs, such as Python's `json.dumps`,
    /// escape all non-ASCII characters.
    pub fn as_str(self) -> Option<Cow<'a, str>> {
        scan::unescaped(self.0.strip_prefix('"')?.strip_suffix('"')?)
    }

    /// The value as a string that borrows from the record, for operators that need one, such as
    /// [`select_key`](crate::Stream::select_key). `None` for a string with escapes.
    pub fn as_borrowed_str(self) -> Option<&'a str> {
        match self.as_str()? {
            Cow::Borrowed(text) => Some(text),
            Cow::Owned(_) => None,
        }
    }

    /// The value as an integer, in any notation: `3`, `3.0` and `3e0` are equal.
    pub fn as_i64(self) -> Option<i64> {
        self.0.parse().ok().or_else(|| {
            let number = self.as_f64()?;
            (number.fract() == 0.0 && number.abs() < EXACT_MAX).then_some(number as i64)
        })
    }

    /// The value as a number.
    pub fn as_f64(self) -> Option<f64> {
        let first = *self.0.as_bytes().first()?;
        (first == b'-' || first.is_ascii_digit()).then(|| self.0.parse().ok()).flatten()
    }

    /// The value as a boolean.
    pub fn as_bool(self) -> Option<bool> {
        match self.0 {
            "true" => Some(true),
            "false" => Some(false),
            _ => None,
        }
    }

    /// Whether the value is `null`.
    pub fn is_null(self) -> bool {
        self.0 == "null"
    }

    /// Decodes the value. Strings may borrow from the record. At most 127 levels of nesting are decoded.
    pub fn parse<T: Deserialize<'a>>(self) -> Result<T, Malformed> {
        serde_json::from_str(self.0).map_err(|_| NO_SUCH)
    }

    /// The members before the first syntax error, if the value starts with this bracket.
    fn members(self, bracket: char) -> impl Iterator<Item = Member<'a>> {
        Members::of(if self.0.starts_with(bracket) { self.0 } else { "[]" }).map_while(Result::ok)
    }
}

/// Whether more than [`DEPTH_MAX`] arrays and objects are open at once before the first syntax error, where
/// the scanner stops.
fn is_too_deep(text: &[u8]) -> bool {
    // Most texts have too few brackets for it, and counting them is much faster.
    let brackets = |part: &[u8]| part.iter().map(|byte| u8::from(byte | 0x20 == b'{')).sum::<u8>();
    if text.chunks(u8::MAX.into()).map(|part| usize::from(brackets(part))).sum::<usize>()
        <= DEPTH_MAX
    {
        return false;
    }
    let mut depth = 0_usize;
    for piece in scan::pieces(text) {
        match piece[0] {
            b'[' | b'{' if depth == DEPTH_MAX => return true,
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORDER: &[u8] = br#" {"id":"o-1","note":"a\"b","total":12.5,"n":-3,"paid":true,
        "gone":null,"items":[{"sku":"x","qty":2},{"sku":"y","qty":1}]} "#;

    #[test]
    fn fields_are_found_and_borrowed() {
        let order = Json::checked(ORDER).unwrap();
        assert!(matches!(order.get("id").unwrap().as_str(), Some(Cow::Borrowed("o-1"))));
        assert!(matches!(order.get("note").unwrap().as_str(), Some(Cow::Owned(s)) if s == "a\"b"));
        assert_eq!(order.get("total").unwrap().as_f64(), Some(12.5));
        assert_eq!(order.get("n").unwrap().as_i64(), Some(-3));
        assert_eq!(order.get("paid").unwrap().as_bool(), Some(true));
        assert!(order.get("gone").unwrap().is_null());
        assert_eq!(order.get("absent"), None);
        assert_eq!(order.get("id").unwrap().as_f64(), None);
    }

    #[test]
    fn a_string_is_its_text_however_it_is_written() {
        for (json, text) in
            [(r#""k\u00e1va""#, "káva"), (r#""5\" pipe""#, "5\" pipe"), ("\"čaj\"", "čaj")]
        {
            assert_eq!(Json(json).as_str().as_deref(), Some(text));
            let borrowed = Json(json).as_borrowed_str();
            assert_eq!(borrowed, (!json.contains('\\')).then_some(text));
        }
        assert_eq!(Json("5").as_str(), None);
    }

    #[test]
    fn an_integer_is_one_however_it_is_written() {
        for (json, number) in [
            ("1.0", Some(1)),
            ("-1.50e1", Some(-15)),
            ("9223372036854775807", Some(i64::MAX)),
            ("9007199254740993.0", None),
            ("1e300", None),
            ("1.5", None),
            ("\"1\"", None),
        ] {
            assert_eq!(Json(json).as_i64(), number, "{json}");
        }
    }

    #[test]
    fn arrays_are_walked() {
        let order = Json::checked(ORDER).unwrap();
        let items = order.get("items").unwrap().items();
        let skus: Vec<_> = items.map(|item| item.get("sku").unwrap().0).collect();
        assert_eq!(skus, ["\"x\"", "\"y\""]);
        assert_eq!(order.items().count(), 0);
    }

    #[test]
    fn a_struct_borrows_from_the_record() {
        #[derive(Deserialize)]
        struct Order<'a> {
            id: &'a str,
            total: f64,
        }
        let order: Order<'_> = Json::checked(ORDER).unwrap().parse().unwrap();
        assert_eq!((order.id, order.total), ("o-1", 12.5));
        assert!(Json::lazy(b"{}").unwrap().parse::<Order<'_>>().is_err());
    }

    #[test]
    fn too_deeply_nested_json_is_rejected() {
        let nested = |open: &str, close: &str, depth: usize| {
            let json = format!("{}1{}", open.repeat(depth), close.repeat(depth));
            (Json::lazy(json.as_bytes()).map(drop), Json::checked(json.as_bytes()).map(drop))
        };
        for (open, close, levels) in [
            ("[", "]", 1),
            ("{\"a\":", "}", 1),
            ("[{\"]\":", "}]", 2),
            // Strings with brackets and escapes, next to deep nesting.
            (r#"{"}}]]\"}}]]":"\\","b":["]\\\"]","#, "]}", 2),
        ] {
            assert_eq!(nested(open, close, DEPTH_MAX / levels), (Ok(()), Ok(())), "{open}");
            let deep = (Err(TOO_DEEP), Err(TOO_DEEP));
            assert_eq!(nested(open, close, DEPTH_MAX / levels + 1), deep, "{open}");
            assert_eq!(nested(open, close, 100_000), deep, "{open}");
        }
        assert_eq!(Json::lazy("[".repeat(100_000).as_bytes()), Err(TOO_DEEP));
        let text = format!("{{\"text\":\"{}\",\"n\":[{}1]}}", "[{".repeat(999), "[],".repeat(999));
        assert!(Json::checked(text.as_bytes()).is_ok(), "many brackets, but not within each other");
    }
}
