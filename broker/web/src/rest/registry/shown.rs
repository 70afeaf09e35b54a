//! Schemas and lists in responses.

use std::borrow::Cow;

use serde::Serialize;
use serde_json::Value;
use vltava_access::schemas::{Reference, RegistryError, SubjectVersion, names};
use vltava_schemas::SchemaType;

use super::RestResult;
use super::call::Call;
use crate::rest::error::RestError;

/// A version of a subject. Only a [lenient](Call::is_lenient) client gets all fields.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Shown<'a> {
    #[serde(flatten)]
    pub(super) place: Option<Place<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    guid: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    schema_type: Option<SchemaType>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    references: Vec<Reference>,
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata: Option<&'a Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rule_set: Option<&'a Value>,
    pub(super) schema: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ts: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<bool>,
}

#[derive(Debug, Serialize)]
pub(super) struct Place<'a> {
    subject: &'a str,
    version: i32,
    id: u32,
}

impl<'a> Shown<'a> {
    /// The version as it is stored.
    pub(super) fn stored(of: &'a SubjectVersion, is_lenient: bool) -> Self {
        let definition = &*of.definition;
        let schema_type = of.definition.schema_type;
        Self {
            place: Some(Place { subject: &of.subject, version: of.version, id: of.id }),
            guid: is_lenient.then(|| of.guid.to_string()),
            schema_type: (is_lenient || schema_type != SchemaType::Avro).then_some(schema_type),
            references: definition.references.clone(),
            metadata: definition.metadata.as_ref(),
            rule_set: definition.rule_set.as_ref(),
            schema: Cow::Borrowed(&definition.schema),
            ts: of.timestamp.filter(|_| is_lenient),
            deleted: is_lenient.then_some(of.is_deleted),
        }
    }

    /// The version as the parameters `format` and `referenceFormat` ask for.
    pub(super) async fn new(call: &Call, of: &'a SubjectVersion) -> Result<Self, RestError> {
        let mut shown = Self::stored(of, call.is_lenient);
        match (call.parameter("format"), of.definition.schema_type) {
            (Some("serialized"), SchemaType::Protobuf) => {
                let schema = call.schemas.parse(of).await?;
                let serialized = call.api.compute(move || schema.serialized()).await;
                shown.schema = serialized.expect("it is Protobuf").into();
            }
            (Some("resolved"), SchemaType::Avro) if !shown.references.is_empty() => {
                let schema = call.schemas.parse(of).await?;
                let resolved = call.api.compute(move || schema.resolved()).await;
                shown.schema = resolved.map_err(RegistryError::from)?.into();
            }
            _ => {}
        }
        if call.parameter("referenceFormat") == Some("qualified") {
            for reference in &mut shown.references {
                reference.subject = names::referenced(&of.subject, &reference.subject);
            }
        }
        Ok(shown)
    }
}

/// A response with this value.
#[allow(clippy::unnecessary_wraps, reason = "it is the end of every handler")]
pub(super) fn json(value: &impl Serialize) -> RestResult {
    Ok(serde_json::to_vec(value).expect("all keys are strings"))
}

/// A response with the part of a list that `offset` and `limit` select.
pub(super) fn page(call: &Call, items: Vec<Value>) -> RestResult {
    let (offset, limit) = call.range()?;
    json(&Value::Array(items.into_iter().skip(offset).take(limit).collect()))
}
