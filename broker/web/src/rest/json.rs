//! Converts keys and values between JSON and bytes.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use vltava_access::schema_decoder::{Decoder, Encoded};
use vltava_access::schemas::Listed;
use vltava_schemas::{SchemaType, scan};

use super::error::RestError;

/// The representation of bytes in JSON (`EmbeddedFormat`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[serde(rename_all = "UPPERCASE")]
pub(super) enum Format {
    /// A base64 string.
    Binary,
    /// Any JSON value, stored as its text.
    Json,
    /// A string, stored as its characters.
    String,
    /// A value of a schema, stored in the schema's encoding after its id. So are the next two.
    Avro,
    JsonSchema,
    Protobuf,
}

impl Format {
    /// The type of the schema that this format needs.
    pub(super) fn schema_type(self) -> Option<SchemaType> {
        SchemaType::ALL.into_iter().find(|it| Self::from(*it) == self)
    }

    /// Converts the JSON text `data` to bytes, without a schema.
    pub(super) fn read(self, data: &str) -> Result<Vec<u8>, RestError> {
        let text = || serde_json::from_str::<String>(data).map_err(RestError::conversion);
        match self {
            Self::Json => Ok(normalize(data)),
            Self::String => Ok(text()?.into_bytes()),
            Self::Binary => STANDARD.decode(text()?).map_err(RestError::conversion),
            Self::Avro | Self::JsonSchema | Self::Protobuf => {
                Err(RestError::conversion("the format needs a schema"))
            }
        }
    }
}

impl From<SchemaType> for Format {
    fn from(schema_type: SchemaType) -> Self {
        match schema_type {
            SchemaType::Avro => Self::Avro,
            SchemaType::Json => Self::JsonSchema,
            SchemaType::Protobuf => Self::Protobuf,
        }
    }
}

/// Bytes in a response: decoded if they have a schema, as JSON if they are valid, otherwise as text if they
/// are UTF-8, otherwise in base64.
#[derive(Debug, Serialize)]
pub(super) struct Shown<'a> {
    #[serde(rename = "type")]
    format: Format,
    #[serde(flatten)]
    schema: Option<Described>,
    data: Data<'a>,
}

/// The schema of bytes.
#[derive(Debug, Serialize)]
#[serde(untagged)]
enum Described {
    Version {
        subject: String,
        schema_version: i32,
        schema_id: u32,
        #[serde(skip_serializing_if = "Option::is_none")]
        schema_message: Option<String>,
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        schema_branches: BTreeMap<String, String>,
    },
    /// Why bytes that seem to have one are not decoded.
    Error { schema_error: String },
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
enum Data<'a> {
    Json(&'a RawValue),
    Text(&'a str),
    Base64(String),
}

impl<'a> Shown<'a> {
    pub(super) fn of(bytes: &'a [u8]) -> Self {
        let text = std::str::from_utf8(bytes).ok();
        // A null would mean no value.
        let json = text.and_then(|text| serde_json::from_str::<&RawValue>(text).ok());
        let (format, data) = match (json.filter(|json| json.get() != "null"), text) {
            (Some(json), _) => (Format::Json, Data::Json(json)),
            (None, Some(text)) => (Format::String, Data::Text(text)),
            (None, None) => (Format::Binary, Data::Base64(base64(bytes))),
        };
        Self { format, schema: None, data }
    }

    /// Shows `bytes`, which name a schema. `json` is an empty buffer.
    pub(super) fn decoded(
        bytes: &'a [u8],
        encoded: &Encoded<'_>,
        decoder: &mut Decoder,
        json: &'a mut Vec<u8>,
    ) -> Self {
        let (schema_message, schema_branches) = decoder.types(encoded);
        let decoded = decoder.decode(encoded, json).map_err(|error| error.to_string());
        let json: &[u8] = json;
        let decoded = decoded.and_then(|listed| {
            Ok((listed, serde_json::from_slice(json).map_err(|error| error.to_string())?))
        });
        match decoded {
            Ok((Listed { subject, version, id, schema_type, .. }, json)) => {
                let subject = subject.clone();
                let schema_version = *version;
                let schema_id = *id;
                let schema = Some(Described::Version {
                    subject,
                    schema_version,
                    schema_id,
                    schema_message,
                    schema_branches,
                });
                Self { format: (*schema_type).into(), schema, data: Data::Json(json) }
            }
            Err(_) if encoded.may_be_number() => Self::of(bytes),
            Err(schema_error) => {
                Self { schema: Some(Described::Error { schema_error }), ..Self::of(bytes) }
            }
        }
    }
}

pub(super) fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Removes white space between tokens and normalizes strings, so that equal keys become equal bytes,
/// whichever client wrote them. Numbers keep all their digits.
fn normalize(json: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(json.len());
    for piece in scan::pieces(json.as_bytes()) {
        // A string with an unpaired surrogate is invalid, and stays unchanged.
        let string = piece.contains(&b'\\').then(|| serde_json::from_slice::<String>(piece).ok());
        match string.flatten() {
            Some(string) => {
                serde_json::to_writer(&mut out, &string).expect("writing to a vector cannot fail");
            }
            None => out.extend_from_slice(piece),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_format_converts_its_data_to_bytes() {
        for (format, data, expected) in [
            (Format::Json, r#"{ "b" : [1, 2.50], "a": "x y" }"#, r#"{"b":[1,2.50],"a":"x y"}"#),
            (Format::Json, "12345678901234567890.10", "12345678901234567890.10"),
            (Format::Json, r#""\u010de\u0161tina \/ \" \\""#, r#""čeština / \" \\""#),
            (Format::Json, r#"{"\\":"\"" , "\u0041":"\n"}"#, r#"{"\\":"\"","A":"\n"}"#),
            (Format::Json, r#""\ud800 x""#, r#""\ud800 x""#),
            (Format::String, r#""a \"b\"""#, r#"a "b""#),
            (Format::Binary, r#""dmx0YXZh""#, "vltava"),
        ] {
            let read = format.read(data).unwrap();
            assert_eq!(String::from_utf8(read).unwrap(), expected, "{data}");
        }
        for (format, data) in
            [(Format::Binary, r#""a b""#), (Format::Binary, "7"), (Format::String, "{}")]
        {
            assert_eq!(format.read(data).unwrap_err().code, 42_203, "{data}");
        }
    }

    #[test]
    fn bytes_are_shown_as_json_text_or_base64() {
        for (bytes, shown) in [
            (&br#"{"a":1.10}"#[..], r#"{"type":"JSON","data":{"a":1.10}}"#),
            (b"vltava", r#"{"type":"STRING","data":"vltava"}"#),
            (b"null", r#"{"type":"STRING","data":"null"}"#),
            (b"", r#"{"type":"STRING","data":""}"#),
            (b"\xff", r#"{"type":"BINARY","data":"/w=="}"#),
        ] {
            assert_eq!(serde_json::to_string(&Shown::of(bytes)).unwrap(), shown);
        }
    }

    #[test]
    fn deep_nesting_does_not_overflow_the_stack() {
        let deep = "[".repeat(100_000) + &"]".repeat(100_000);
        assert_eq!(Format::Json.read(&deep).unwrap(), deep.as_bytes());
        assert!(serde_json::to_string(&Shown::of(deep.as_bytes())).unwrap().contains(&deep));
    }
}
