//! Formats: how closures see the keys and values of records.
//!
//! A format is a stateless marker type. It turns bytes into a *view* that borrows from the log, without
//! allocations. `View<'a>` is a generic associated type, so that the borrowed argument of a closure has a
//! name.

use std::fmt;

use vltava_schemas::wire::split_prefix;

use crate::format::decoded::Form;
use crate::format::json::Json;

pub(crate) mod any_format;
pub(crate) mod decoded;
pub(crate) mod json;
pub(crate) mod protobuf;

/// Bytes that do not fit their format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{expected} expected: {reason}")]
pub struct Malformed {
    /// The format's name.
    pub expected: &'static str,
    /// What is wrong.
    pub reason: &'static str,
}

/// There is no format with this name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("unknown format {0:?}; the formats are bytes, int32, int64, json, raw and utf8")]
pub struct UnknownFormat(pub &'static str);

/// How to read the bytes of a key or a value.
pub trait Format: Copy + Send + Sync + fmt::Debug + 'static {
    /// What a closure sees, borrowed from the log.
    type View<'a>: Copy;

    /// The format's name, shown by [`explain`](crate::Topology::explain).
    const NAME: &'static str;

    /// Describes the type of the values. State that was stored with one shape is not read with another.
    fn shape(self) -> String {
        Self::NAME.to_owned()
    }

    /// Checks that the format exists, because one that is chosen by name may not. Called when a topology is
    /// built.
    fn check(self) -> Result<(), UnknownFormat> {
        Ok(())
    }

    /// What a source makes of the records that name a schema. With `None`, it leaves them as they are.
    #[doc(hidden)]
    fn decodes_to(self) -> Option<Form> {
        None
    }

    /// The view of `bytes`; `None` is a null.
    fn view(self, bytes: Option<&[u8]>) -> Result<Self::View<'_>, Malformed>;

    /// The same view with a shorter lifetime. Always return `view` itself. The method exists because the
    /// compiler does not know that every `View` can be shortened.
    fn shorten<'short, 'long: 'short>(view: Self::View<'long>) -> Self::View<'short>;
}

/// A format whose views contain their bytes, so that a part of a record can become its key or value without a
/// copy.
pub trait Borrowed: Format {
    /// The bytes of a view.
    fn bytes(view: Self::View<'_>) -> Option<&[u8]>;
}

/// See [`raw`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Raw;

/// See [`bytes()`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Blob;

/// See [`utf8`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Utf8;

/// See [`int32`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Int32;

/// See [`int64`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Int64;

/// See [`json`] and [`lazy_json`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JsonFormat {
    checked: bool,
}

/// See [`nullable`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Nullable<F>(F);

/// The plain bytes, or `None` for a null. Never malformed.
pub fn raw() -> Raw {
    Raw
}

/// The plain bytes. A null is malformed.
pub fn bytes() -> Blob {
    Blob
}

/// UTF-8 text. A null is malformed.
pub fn utf8() -> Utf8 {
    Utf8
}

/// A big-endian 32-bit number, as Kafka's `IntegerSerializer` writes it.
pub fn int32() -> Int32 {
    Int32
}

/// A big-endian 64-bit number, as Kafka's `LongSerializer` writes it.
pub fn int64() -> Int64 {
    Int64
}

/// JSON. The whole text is validated before a closure sees it. It may follow the prefix with the id of a JSON
/// Schema, which is skipped.
pub fn json() -> JsonFormat {
    JsonFormat { checked: true }
}

/// JSON that is parsed only where it is read. A syntax error is not reported, and the fields from there on
/// are missing.
pub fn lazy_json() -> JsonFormat {
    JsonFormat { checked: false }
}

/// The view of `format`, or `None` for a null.
pub fn nullable<F: Format>(format: F) -> Nullable<F> {
    Nullable(format)
}

fn present<'a>(bytes: Option<&'a [u8]>, expected: &'static str) -> Result<&'a [u8], Malformed> {
    bytes.ok_or(Malformed { expected, reason: "found null" })
}

fn array<const N: usize>(
    bytes: Option<&[u8]>,
    expected: &'static str,
) -> Result<[u8; N], Malformed> {
    let bytes = present(bytes, expected)?;
    bytes.try_into().map_err(|_| Malformed { expected, reason: "wrong length" })
}

impl Format for Raw {
    type View<'a> = Option<&'a [u8]>;

    const NAME: &'static str = "raw";

    #[inline]
    fn view(self, bytes: Option<&[u8]>) -> Result<Option<&[u8]>, Malformed> {
        Ok(bytes)
    }

    fn shorten<'short, 'long: 'short>(view: Self::View<'long>) -> Self::View<'short> {
        view
    }
}

impl Borrowed for Raw {
    fn bytes(view: Self::View<'_>) -> Option<&[u8]> {
        view
    }
}

impl Format for Blob {
    type View<'a> = &'a [u8];

    const NAME: &'static str = "bytes";

    #[inline]
    fn view(self, bytes: Option<&[u8]>) -> Result<&[u8], Malformed> {
        present(bytes, "bytes")
    }

    fn shorten<'short, 'long: 'short>(view: Self::View<'long>) -> Self::View<'short> {
        view
    }
}

impl Borrowed for Blob {
    fn bytes(view: Self::View<'_>) -> Option<&[u8]> {
        Some(view)
    }
}

impl Format for Utf8 {
    type View<'a> = &'a str;

    const NAME: &'static str = "utf8";

    #[inline]
    fn view(self, bytes: Option<&[u8]>) -> Result<&str, Malformed> {
        let bytes = present(bytes, "utf8")?;
        std::str::from_utf8(bytes)
            .map_err(|_| Malformed { expected: "utf8", reason: "the bytes are not UTF-8" })
    }

    fn shorten<'short, 'long: 'short>(view: Self::View<'long>) -> Self::View<'short> {
        view
    }
}

impl Borrowed for Utf8 {
    fn bytes(view: Self::View<'_>) -> Option<&[u8]> {
        Some(view.as_bytes())
    }
}

impl Format for Int32 {
    type View<'a> = i32;

    const NAME: &'static str = "int32";

    #[inline]
    fn view(self, bytes: Option<&[u8]>) -> Result<i32, Malformed> {
        array(bytes, "int32").map(i32::from_be_bytes)
    }

    fn shorten<'short, 'long: 'short>(view: Self::View<'long>) -> Self::View<'short> {
        view
    }
}

impl Format for Int64 {
    type View<'a> = i64;

    const NAME: &'static str = "int64";

    #[inline]
    fn view(self, bytes: Option<&[u8]>) -> Result<i64, Malformed> {
        array(bytes, "int64").map(i64::from_be_bytes)
    }

    fn shorten<'short, 'long: 'short>(view: Self::View<'long>) -> Self::View<'short> {
        view
    }
}

impl Format for JsonFormat {
    type View<'a> = Json<'a>;

    const NAME: &'static str = "json";

    #[inline]
    fn view(self, bytes: Option<&[u8]>) -> Result<Json<'_>, Malformed> {
        let bytes = present(bytes, "json")?;
        if let Ok((_, payload)) = split_prefix(bytes) {
            // Also if it is lazy: Avro or Protobuf would look like JSON without fields.
            let reason = "a schema id is followed by another format: read it with `decoded`";
            return Json::checked(payload).map_err(|_| Malformed { expected: "json", reason });
        }
        if self.checked { Json::checked(bytes) } else { Json::lazy(bytes) }
    }

    fn shorten<'short, 'long: 'short>(view: Self::View<'long>) -> Self::View<'short> {
        view
    }
}

impl Borrowed for JsonFormat {
    fn bytes(view: Self::View<'_>) -> Option<&[u8]> {
        Some(view.text().as_bytes())
    }
}

impl<F: Format> Format for Nullable<F> {
    type View<'a> = Option<F::View<'a>>;

    const NAME: &'static str = F::NAME;

    fn shape(self) -> String {
        self.0.shape()
    }

    fn decodes_to(self) -> Option<Form> {
        self.0.decodes_to()
    }

    #[inline]
    fn view(self, bytes: Option<&[u8]>) -> Result<Option<F::View<'_>>, Malformed> {
        bytes.map(|bytes| self.0.view(Some(bytes))).transpose()
    }

    fn shorten<'short, 'long: 'short>(view: Self::View<'long>) -> Self::View<'short> {
        view.map(F::shorten)
    }
}

impl<F: Borrowed> Borrowed for Nullable<F> {
    fn bytes(view: Self::View<'_>) -> Option<&[u8]> {
        view.and_then(F::bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::typed::typed;

    #[test]
    fn views_borrow_the_bytes_or_report_an_error() {
        assert_eq!(raw().view(None), Ok(None));
        assert_eq!(bytes().view(Some(b"ab")), Ok(&b"ab"[..]));
        assert_eq!(bytes().view(None).unwrap_err().to_string(), "bytes expected: found null");
        assert_eq!(utf8().view(Some("žluť".as_bytes())), Ok("žluť"));
        assert!(utf8().view(Some(&[0xff])).is_err());
        assert_eq!(int32().view(Some(&[0, 0, 1, 0])), Ok(256));
        assert_eq!(int64().view(Some(&(-2i64).to_be_bytes())), Ok(-2));
        assert!(int64().view(Some(&[0; 4])).is_err());
        assert_eq!(nullable(int32()).view(None), Ok(None));
        assert!(nullable(int32()).view(Some(&[1])).is_err());
    }

    #[test]
    fn json_is_validated_unless_lazy() {
        let broken = br#"{"a":1,"b":tru}"#;
        assert!(json().view(Some(broken)).is_err());
        let lazy = lazy_json().view(Some(broken)).unwrap();
        assert_eq!(lazy.get("a").and_then(Json::as_i64), Some(1));
        assert!(json().view(Some(b"{} x")).is_err(), "bytes behind the value");
    }

    #[test]
    fn no_format_reads_json_that_is_nested_too_deeply() {
        let brackets = "[".repeat(20_000) + &"]".repeat(20_000);
        let small = format!(r#"{{"id":"o-1","items":{brackets}}}"#);
        for text in [brackets, small] {
            let bytes = Some(text.as_bytes());
            assert!(json().view(bytes).is_err());
            assert!(lazy_json().view(bytes).is_err());
            assert!(nullable(json()).view(bytes).is_err());
            assert!(typed::<serde_json::Value>().view(bytes).is_err());
        }
    }
}
