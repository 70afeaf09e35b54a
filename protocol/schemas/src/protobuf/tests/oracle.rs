//! Random schemas and payloads, against `protox` and `prost-reflect`, which the product does not use.

use std::fmt::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use prost_reflect::prost_types::{DescriptorProto, FileDescriptorProto};
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor,
    ReflectMessage, Value,
};
use protox::file::{File, FileResolver, GoogleFileResolver};
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::json;

use super::{decode, encode, schema};
use crate::protobuf::builtin;
use crate::protobuf::scalar::Scalar;

const SCHEMAS: u64 = 25;
const PAYLOADS: usize = 8;

struct Files(String);

impl FileResolver for Files {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        let ours = |_| File::from_source(name, builtin::text(name).unwrap_or(&self.0));
        GoogleFileResolver::new().open_file(name).or_else(ours)
    }
}

pub(super) fn compile(text: &str) -> DescriptorPool {
    let mut compiler = protox::Compiler::with_file_resolver(Files(text.to_owned()));
    compiler.open_file("default").unwrap_or_else(|error| panic!("{error:?}\n{text}"));
    // The compiler's own pool ignores `packed`, unless it is read from its bytes.
    DescriptorPool::decode(&compiler.descriptor_pool().encode_to_vec()[..]).unwrap()
}

/// Without what `protoc` adds, and without the order of fields and nested messages.
fn comparable(mut file: FileDescriptorProto) -> FileDescriptorProto {
    fn visit(message: &mut DescriptorProto) {
        message.field.sort_by_key(|field| field.number);
        message.field.iter_mut().for_each(|field| field.json_name = None);
        message.nested_type.sort_by(|a, b| a.name.cmp(&b.name));
        message.nested_type.iter_mut().for_each(visit);
    }
    file.message_type.iter_mut().for_each(visit);
    file.extension.iter_mut().for_each(|field| field.json_name = None);
    file.source_code_info = None;
    file.syntax.take_if(|syntax| syntax == "proto2");
    for method in file.service.iter_mut().flat_map(|service| &mut service.method) {
        method.client_streaming.take_if(|streams| !*streams);
    }
    file
}

/// Returns the descriptor of `protox`, which must be ours.
fn assert_same_descriptor(text: &str) -> DescriptorPool {
    let pool = compile(text);
    let theirs = pool.get_file_by_name("default").unwrap().file_descriptor_proto().clone();
    let ours = STANDARD.decode(schema(text).serialized().unwrap()).unwrap();
    let ours = FileDescriptorProto::decode(&ours[..]).unwrap();
    assert_eq!(comparable(ours), comparable(theirs), "{text}");
    pool
}

#[test]
fn descriptors_are_those_of_protox() {
    assert_same_descriptor(
        &super::texts::ORDER.replace("(confluent.field_meta).tags = \"b\",", ""),
    );
    assert_same_descriptor(
        r#"package a.b; import public "google/protobuf/empty.proto"; option optimize_for = CODE_SIZE;
        message M {
            optional bytes a = 1 [default = "x\001"]; optional int32 b = 2 [default = -0x10];
            optional E c = 3 [default = Y]; required string d = 4 [default = "é", ctype = CORD];
            extensions 100 to max; reserved 5, 7 to 9;
            enum E { X = -1; Y = 1; reserved 5 to 6, 10 to max; reserved "Z"; }
        }
        extend M { repeated b.M more = 100; }"#,
    );
}

fn random_schema(rng: &mut ChaCha8Rng) -> String {
    let (proto3, maps) = (rng.random_bool(0.6), rng.random_bool(0.5));
    let mut text = format!("syntax = 'proto{}'; package p.q;", 2 + u8::from(proto3));
    let mut types: Vec<_> = Scalar::ALL.iter().map(|(_, name)| *name).collect();
    types.extend(["E", "E", "M0", "q.M1", ".p.q.M2", "M1"]);
    let keys: Vec<_> = Scalar::ALL.iter().filter(|(scalar, _)| scalar.is_key()).collect();
    for message in 0..3 {
        let mut numbers = [1, 2, 3, 4, 5, 15, 16, 2048, 536_870_911];
        numbers.shuffle(rng);
        let mut fields = String::new();
        let mut oneof = String::new();
        for number in &numbers[..rng.random_range(2..9)] {
            let ty = types.choose(rng).unwrap();
            let packable = !ty.contains('M') && !["string", "bytes"].contains(ty);
            let field = format!("f_{number} = {number}");
            match rng.random_range(0..8) {
                0 | 1 => write!(oneof, "{ty} {field};"),
                2 if maps => write!(fields, "map<{}, {ty}> {field};", keys.choose(rng).unwrap().1),
                3 if packable => write!(fields, "repeated {ty} {field} [packed = {}];", !proto3),
                4 => write!(fields, "repeated {ty} {field};"),
                5 | 6 if proto3 => write!(fields, "{ty} {field};"),
                5 => {
                    write!(fields, "repeated group G{number} = {number} {{ optional {ty} g = 1; }}")
                }
                _ => write!(fields, "optional {ty} {field};"),
            }
            .unwrap();
        }
        let oneof = if oneof.is_empty() { oneof } else { format!("oneof choice {{ {oneof} }}") };
        write!(text, "message M{message} {{ {oneof} {fields} }}").unwrap();
    }
    text + "enum E { ZERO = 0; ONE = 1; MINUS = -5; }"
}

fn random_message(
    descriptor: &MessageDescriptor,
    depth: u32,
    rng: &mut ChaCha8Rng,
) -> DynamicMessage {
    let mut message = DynamicMessage::new(descriptor.clone());
    for field in descriptor.fields() {
        if depth == 3 || rng.random_bool(0.3) {
            continue;
        }
        let kind = field.kind();
        let count = 0..rng.random_range(0..4);
        let mut random = |kind: &Kind| random_value(kind, depth, rng);
        let value = if let Some(entry) = kind.as_message().filter(|_| field.is_map()) {
            let (key, value) = (entry.map_entry_key_field(), entry.map_entry_value_field());
            let entry = |_| (random(&key.kind()).into_map_key().unwrap(), random(&value.kind()));
            Value::Map(count.map(entry).collect())
        } else if field.is_list() {
            Value::List(count.map(|_| random(&kind)).collect())
        } else {
            random(&kind)
        };
        message.set_field(&field, value);
    }
    message
}

fn random_value(kind: &Kind, depth: u32, rng: &mut ChaCha8Rng) -> Value {
    let bits = rng.random::<i64>() >> [0, 30, 56, 63].choose(rng).unwrap();
    match kind {
        Kind::Double => Value::F64(bits as f64 / 3.0),
        Kind::Float => Value::F32(bits as f32 / 3.0),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => Value::I32(bits as i32),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => Value::I64(bits),
        Kind::Uint32 | Kind::Fixed32 => Value::U32(bits as u32),
        Kind::Uint64 | Kind::Fixed64 => Value::U64(bits as u64),
        Kind::Bool => Value::Bool(bits < 0),
        Kind::String => Value::String("é\"\n".repeat(*[0, 1, 40].choose(rng).unwrap())),
        Kind::Bytes => Value::Bytes(bits.to_le_bytes()[rng.random_range(0..9)..].to_vec().into()),
        Kind::Enum(_) => Value::EnumNumber(*[0, 1, -5, 9].choose(rng).unwrap()),
        Kind::Message(inner) => Value::Message(random_message(inner, depth + 1, rng)),
    }
}

fn message_as_json(message: &DynamicMessage) -> serde_json::Value {
    let descriptor = message.descriptor();
    let shown = descriptor.fields().filter(|f| !f.supports_presence() || message.has_field(f));
    shown.map(|f| (f.name().to_owned(), value_as_json(&f, &message.get_field(&f)))).collect()
}

fn value_as_json(field: &FieldDescriptor, value: &Value) -> serde_json::Value {
    // Both sides go through the same parser, which does not always find the nearest double.
    let float = |digits: serde_json::Result<String>| digits.unwrap().parse().unwrap();
    match value {
        Value::Bool(value) => json!(value),
        Value::I32(value) => json!(value),
        Value::I64(value) => json!(value),
        Value::U32(value) => json!(value),
        Value::U64(value) => json!(value),
        Value::F32(f) => float(serde_json::to_string(f)),
        Value::F64(f) => float(serde_json::to_string(f)),
        Value::String(text) => json!(text),
        Value::Bytes(bytes) => json!(STANDARD.encode(bytes)),
        Value::EnumNumber(number) => {
            let constant = field.kind().as_enum().unwrap().get_value(*number);
            constant.map_or(json!(number), |constant| json!(constant.name()))
        }
        Value::Message(message) => message_as_json(message),
        Value::List(items) => items.iter().map(|item| value_as_json(field, item)).collect(),
        Value::Map(entries) => {
            let field = field.kind().as_message().unwrap().map_entry_value_field();
            let key = |key: &MapKey| match key {
                MapKey::String(text) => text.clone(),
                other => value_as_json(&field, &other.clone().into()).to_string(),
            };
            entries.iter().map(|(k, value)| (key(k), value_as_json(&field, value))).collect()
        }
    }
}

#[test]
fn random_payloads_mean_what_they_mean_to_prost_reflect() {
    for seed in 0..SCHEMAS {
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let text = random_schema(rng);
        let pool = assert_same_descriptor(&text);
        let descriptor = pool.get_message_by_name("p.q.M0").unwrap();
        let ours = schema(&text);
        let serialized = STANDARD.encode(pool.get_file_by_name("default").unwrap().encode_to_vec());
        let from_descriptor = schema(&serialized);
        let normalized = schema(&ours.normalized());
        for _ in 0..PAYLOADS {
            // Messages in a row are one message: that repeats, replaces and merges fields.
            let parts = (0..rng.random_range(1..4)).map(|_| random_message(&descriptor, 0, rng));
            let body: Vec<u8> = parts.flat_map(|part| part.encode_to_vec()).collect();
            let expected =
                message_as_json(&DynamicMessage::decode(descriptor.clone(), &body[..]).unwrap());
            let payload = [&[0], &body[..]].concat();
            let json = decode(&ours, &payload).unwrap();
            assert_eq!(json.parse::<serde_json::Value>().unwrap(), expected, "seed {seed}: {text}");
            assert_eq!(decode(&from_descriptor, &payload).unwrap(), json, "seed {seed}");
            assert_eq!(decode(&normalized, &payload).unwrap(), json, "seed {seed}");

            let encoded = encode(&ours, &json).unwrap();
            let theirs = DynamicMessage::decode(descriptor.clone(), &encoded[1..]).unwrap();
            assert_eq!(message_as_json(&theirs), expected, "seed {seed}: {text}");
            // Their maps have a random order, and leave out zero values.
            if !text.contains("map<") {
                assert_eq!(encoded[1..], theirs.encode_to_vec(), "seed {seed}: {text}");
            }
        }
    }
}
