//! Texts, descriptors, verdicts and payloads. `oracle` compares random ones with `protox` and
//! `prost-reflect`.

mod compatibility;
mod oracle;
mod payloads;
mod texts;

use crate::{DataError, Import, MessageId, Schema, SchemaError, SchemaType};

fn parse(text: &str, imports: &[(&str, &str)]) -> Result<Schema, SchemaError> {
    let imports: Vec<_> = imports.iter().map(|&(name, text)| Import { name, text }).collect();
    Schema::parse(SchemaType::Protobuf, text, &imports)
}

fn schema(text: &str) -> Schema {
    parse(text, &[]).unwrap_or_else(|error| panic!("{error}\n{text}"))
}

fn proto3(declarations: &str) -> String {
    format!("syntax = \"proto3\"; {declarations}")
}

fn decode(schema: &Schema, payload: &[u8]) -> Result<String, DataError> {
    let mut json = Vec::new();
    schema.to_json(payload, &mut json)?;
    Ok(String::from_utf8(json).unwrap())
}

fn encode(schema: &Schema, json: &str) -> Result<Vec<u8>, DataError> {
    let mut payload = Vec::new();
    schema.encode(MessageId::FIRST, json.as_bytes(), &mut payload)?;
    Ok(payload)
}
