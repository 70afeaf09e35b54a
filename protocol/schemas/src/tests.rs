//! A fuzzer for all formats. It mutates schemas, payloads and JSON documents, and checks that
//! nothing panics and that the functions of [`Schema`] agree with each other.
//!
//! `VLTAVA_TEST_SCALE` multiplies the rounds.

use std::panic::{AssertUnwindSafe, catch_unwind};

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::tree::Json;
use crate::{MessageId, Schema, SchemaType, Value};

/// Where the mutations start.
struct Sample {
    schema_type: SchemaType,
    schema: &'static str,
    value: &'static str,
    /// What a mutation inserts into the schema, separated by spaces.
    words: &'static str,
}

const AVRO: Sample = Sample {
    schema_type: SchemaType::Avro,
    schema: r#"{"type":"record","name":"Order","namespace":"shop","aliases":["Old"],"fields":[
        {"name":"id","type":"long","default":1},
        {"name":"note","type":["null","string","double"],"aliases":["text"]},
        {"name":"state","type":{"type":"enum","name":"State","symbols":["NEW","PAID"],"default":"NEW"}},
        {"name":"price","type":{"type":"bytes","logicalType":"decimal","precision":50,"scale":2}},
        {"name":"key","type":{"type":"fixed","name":"Key","size":2,"logicalType":"decimal","precision":4}},
        {"name":"at","type":{"type":"long","logicalType":"timestamp-millis"}},
        {"name":"tags","type":{"type":"map","values":["float","boolean","State"]},"default":{"a":1.5}},
        {"name":"parts","type":{"type":"array","items":"Order"},"default":[]}]}"#,
    value: r#"{"id":-7,"note":"é\n","state":"PAID","price":1e45,"key":-12,"at":"2026-03-01T12:30:00Z",
        "tags":{"a":0.1,"b":true},"parts":[{"state":"NEW","price":0.05,"key":0,"at":1}]}"#,
    words: "null int long float bytes string record enum fixed array map Order shop.State default \
            date time-micros timestamp-nanos uuid 16 namespace",
};

const PROTOBUF: Sample = Sample {
    schema_type: SchemaType::Protobuf,
    schema: r#"syntax = "proto3"; package shop; import "google/protobuf/timestamp.proto";
        option java_package = "a.b";
        message Order {
          enum State { NEW = 0; PAID = 1 [deprecated = true]; }
          message Part { sint32 count = 1; Order order = 2; }
          reserved 20 to 25; reserved "old";
          int64 id = 1; optional string note = 2; State state = 3; repeated float sizes = 4;
          map<string, Part> parts = 5; google.protobuf.Timestamp at = 6;
          oneof payment { bytes card = 7; fixed64 account = 8; }
        }"#,
    value: r#"{"id":-7,"note":"é\n","state":"PAID","sizes":[0.1,2],"at":"2026-03-01T12:30:00Z",
        "parts":{"a":{"count":-1,"order":{"account":5}}},"card":"/wA="}"#,
    words: "proto2 message enum oneof repeated optional required group extend extensions max option \
            bool double uint64 sfixed32 string Order .shop.Order.Part packed default ; = /* //",
};

const JSON: Sample = Sample {
    schema_type: SchemaType::Json,
    schema: r##"{"$schema":"http://json-schema.org/draft-07/schema#","title":"Order","type":"object",
        "definitions":{"part":{"oneOf":[{"type":"null"},{"$ref":"#"}]}},
        "properties":{
          "id":{"type":"integer","minimum":-10,"multipleOf":1},
          "note":{"type":["string","null"],"pattern":"^.+\\s*$","maxLength":9},
          "state":{"enum":["NEW","PAID"],"default":"NEW"},
          "price":{"allOf":[{"type":"number"},{"not":{"const":3}}]},
          "at":{"type":"string","format":"date-time"},
          "parts":{"type":"array","items":{"$ref":"#/definitions/part"},"uniqueItems":true}},
        "dependencies":{"note":["id"]},"required":["id"],"additionalProperties":false}"##,
    value: r#"{"id":-7,"note":"é\n","state":"PAID","price":12.50,"at":"2026-03-01T12:30:00Z",
        "parts":[null,{"id":1,"parts":[]}]}"#,
    words: "anyOf allOf not if then else contains prefixItems patternProperties propertyNames $ref $id \
            $defs unevaluatedProperties exclusiveMaximum minItems object array boolean true # 04",
};

/// What a mutation inserts into any text.
const WORDS: &str =
    r#"0 -1 0.5 1e400 1e-400 2147483648 9223372036854775808 null {} [] "" , \u0000 \ud800 é"#;

struct Fuzzer {
    random: ChaCha8Rng,
    /// The last inputs, for the report of a failure.
    schema_text: String,
    input: Vec<u8>,
    /// How many mutated schemas, documents and payloads were valid.
    accepted: [usize; 3],
}

impl Fuzzer {
    /// Replaces, repeats or removes a word, or a part of the text between two commas or semicolons.
    fn mutate_text(&mut self, text: &str, words: &str) -> String {
        let by_word = self.random.random_ratio(2, 3);
        let is_separator = |character: char| match character {
            ',' | ';' => true,
            _ => by_word && !character.is_alphanumeric() && character != '$',
        };
        let parts: Vec<&str> = text.split(is_separator).filter(|part| !part.is_empty()).collect();
        let words: Vec<&str> = words.split(' ').chain(WORDS.split(' ')).collect();
        let mut pick = |choices: &[&'_ str]| self.random.random_range(0..choices.len());
        let (old, other, word) = (parts[pick(&parts)], parts[pick(&parts)], words[pick(&words)]);
        let start = old.as_ptr().addr() - text.as_ptr().addr();
        let (before, after) = (&text[..start], &text[start + old.len()..]);
        match self.random.random_range(0..8) {
            0 => [before, after.strip_prefix([',', ';']).unwrap_or(after)].concat(),
            1 => [before, old, ",", old, after].concat(),
            2..5 => [before, other, after].concat(),
            _ => [before, word, after].concat(),
        }
    }

    fn mutate_bytes(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut bytes = bytes.to_vec();
        for _ in 0..self.random.random_range(1..=2) {
            let at = self.random.random_range(0..=bytes.len());
            match (self.random.random_range(0..8), bytes.get_mut(at)) {
                (0..3, Some(byte)) => *byte ^= 1 << self.random.random_range(0..8),
                (3, Some(_)) => _ = bytes.remove(at),
                (4, _) => bytes.truncate(at),
                (5, _) => _ = bytes.splice(at..at, vec![0xff; self.random.random_range(1..10)]),
                (6, _) => bytes.extend_from_within(at..),
                _ => bytes.insert(at, self.random.random()),
            }
        }
        bytes
    }

    fn round(&mut self, sample: &Sample, original: &Schema, payload: &[u8]) {
        sample.schema.clone_into(&mut self.schema_text);
        for _ in 0..self.random.random_range(1..=2) {
            self.schema_text = self.mutate_text(&self.schema_text.clone(), sample.words);
        }
        let mutated = Schema::parse(sample.schema_type, &self.schema_text, &[]).ok();
        if let Some(schema) = &mutated {
            self.accepted[0] += 1;
            check_schema(schema, original);
            self.document(schema, sample.value);
            self.payload(schema, payload);
        } else {
            sample.schema.clone_into(&mut self.schema_text);
        }
        let schema = mutated.as_ref().unwrap_or(original);
        for _ in 0..2 {
            let document = self.mutate_text(sample.value, "NaN true");
            self.accepted[1] += usize::from(self.document(schema, &document));
            let payload = self.mutate_bytes(payload);
            self.accepted[2] += usize::from(self.payload(schema, &payload));
        }
    }

    /// What is encoded must be valid.
    fn document(&mut self, schema: &Schema, json: &str) -> bool {
        self.input = json.into();
        let is_json = serde_json::from_str::<serde::de::IgnoredAny>(json).is_ok();
        assert!(is_json || Json::parse(json.as_bytes()).is_err());
        let mut payload = Vec::new();
        let is_encoded = schema.encode(MessageId::FIRST, json.as_bytes(), &mut payload).is_ok();
        assert!(if is_encoded { self.payload(schema, &payload) } else { payload.is_empty() });
        is_encoded
    }

    /// What is valid must be readable.
    fn payload(&mut self, schema: &Schema, payload: &[u8]) -> bool {
        self.input = payload.into();
        let assert_json = |json: &[u8]| {
            serde_json::from_slice::<serde::de::IgnoredAny>(json).expect("the output is JSON");
            assert!(str::from_utf8(json).is_ok() && !json.contains(&b'\n'));
        };
        let mut json = Vec::new();
        let decoded = schema.to_json(payload, &mut json).inspect(|()| assert_json(&json));
        let mut visited = [false; 16];
        let fields = schema.read_fields(payload, &[true; 16], &mut json, &mut |index, value| {
            assert!(!std::mem::replace(&mut visited[index], true), "field {index} again");
            if let Value::Json(json) = value {
                assert_json(json);
            }
        });
        let is_valid = schema.check(payload).is_ok();
        if is_valid {
            decoded.unwrap();
            // In JSON Schema, `format` gives a column its type, but is not validated.
            assert!(fields.is_ok() || schema.schema_type() == SchemaType::Json, "{fields:?}");
        }
        is_valid
    }
}

fn check_schema(schema: &Schema, original: &Schema) {
    let parse = |text: &str| {
        Schema::parse(schema.schema_type(), text, &[])
            .unwrap_or_else(|error| panic!("{error}: {text}"))
    };
    let again = parse(schema.text());
    assert_eq!(again.text(), schema.text());
    let normalized = schema.normalized();
    assert_eq!(parse(&normalized).normalized(), normalized);
    // An error is an acceptable result of these.
    _ = (schema.can_read(original), original.can_read(schema));
    if let Some(columns) = schema.columns(MessageId::FIRST)
        && let Ok(text) = Schema::define(schema.schema_type(), "Defined", &columns)
    {
        parse(&text);
    }
}

fn fuzz(sample: &Sample) {
    let scale = std::env::var("VLTAVA_TEST_SCALE").ok().and_then(|text| text.parse().ok());
    let rounds = 250 * scale.unwrap_or(1);
    let original = Schema::parse(sample.schema_type, sample.schema, &[]).unwrap();
    let mut payload = Vec::new();
    original.encode(MessageId::FIRST, sample.value.as_bytes(), &mut payload).unwrap();
    let random = ChaCha8Rng::seed_from_u64(1);
    let mut fuzzer =
        Fuzzer { random, schema_text: String::new(), input: Vec::new(), accepted: [0; 3] };
    for round in 0..rounds {
        let result = catch_unwind(AssertUnwindSafe(|| fuzzer.round(sample, &original, &payload)));
        assert!(
            result.is_ok(),
            "round {round}\n{}\n{}",
            fuzzer.schema_text,
            fuzzer.input.escape_ascii()
        );
        // Schemas also arrive as descriptors in base64, whose letters are mutated here.
        if let Some(serialized) = original.serialized() {
            let mutated = fuzzer.mutate_bytes(serialized.as_bytes());
            let text = String::from_utf8_lossy(&mutated);
            if let Ok(schema) = Schema::parse(sample.schema_type, &text, &[]) {
                let result = catch_unwind(AssertUnwindSafe(|| check_schema(&schema, &original)));
                assert!(result.is_ok(), "round {round}\n{text}");
            }
        }
    }
    let accepted = fuzzer.accepted;
    assert!(accepted.iter().all(|count| *count > rounds / 50), "too few are valid: {accepted:?}");
}

#[test]
fn mutated_schemas_and_payloads_of_avro() {
    fuzz(&AVRO);
}

#[test]
fn mutated_schemas_and_payloads_of_protobuf() {
    fuzz(&PROTOBUF);
}

#[test]
fn mutated_schemas_and_payloads_of_json_schema() {
    fuzz(&JSON);
}

#[test]
fn long_namespace_of_many_types_is_parsed_but_exceeds_the_limit_of_names() {
    let field =
        |i| format!(r#"{{"name":"f{i}","type":{{"type":"fixed","name":"T{i}","size":1}}}}"#);
    let fields = (0..250).map(field).collect::<Vec<_>>().join(",");
    let messages = (0..250).map(|i| format!("message M{i} {{}}")).collect::<Vec<_>>().join(" ");
    for (length, is_accepted) in [(100, true), (5000, false)] {
        let namespace = "n".repeat(length);
        let avro = format!(r#"{{"type":"record","name":"{namespace}.R","fields":[{fields}]}}"#);
        let protobuf = format!("package {namespace}; {messages}");
        for (format, text) in [(SchemaType::Avro, avro), (SchemaType::Protobuf, protobuf)] {
            let schema = Schema::parse(format, &text, &[]).unwrap();
            assert_eq!(schema.check_name_bytes(0).is_ok(), is_accepted, "{format}, {length}");
        }
    }
}
