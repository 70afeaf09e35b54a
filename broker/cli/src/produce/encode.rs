//! Encodes keys and values from JSON, if their topic has a schema.

use bytes::Bytes;
use clap::Args;
use vltava_access::schema_calls::{Call, Complete};
use vltava_access::schema_decoder::Side;
use vltava_access::schemas::Version;
use vltava_client::Client;
use vltava_schemas::{Branches, Column, MessageId, Schema, wire};

use super::rows::Row;
use crate::CommandError;
use crate::schema::registry::{self, UsedSchema};

/// Which schemas are used.
#[derive(Debug, Args)]
pub(super) struct SchemaArgs {
    /// Write the input unchanged. By default, it is encoded with the latest schemas of the subjects
    /// TOPIC-value and TOPIC-key, if they exist.
    #[arg(long, conflicts_with_all = ["subject", "schema_version", "message"])]
    raw: bool,
    /// Encode values with a schema of this subject.
    #[arg(long, value_name = "NAME")]
    subject: Option<String>,
    /// Encode values with this version of the subject.
    #[arg(long, value_name = "N")]
    schema_version: Option<Version>,
    /// Protobuf: the full name of the values' message. By default, the first one of the schema.
    #[arg(long, value_name = "NAME")]
    message: Option<String>,
}

/// The schemas of keys and values. What has none stays as it is.
#[derive(Default)]
pub(super) struct Encoder {
    key: Option<Writer>,
    value: Option<Writer>,
}

/// Writes with one schema.
struct Writer {
    used: UsedSchema,
    schema: Schema,
    message: MessageId,
    /// `None` unless the schema describes a record.
    columns: Option<Vec<Column>>,
    /// The input may come from `vltava consume`, which shows no branches.
    branches: Branches,
}

impl Encoder {
    pub(super) async fn fetch(
        client: &mut Client,
        topic: &str,
        args: &SchemaArgs,
    ) -> Result<Self, CommandError> {
        let SchemaArgs { raw, subject, schema_version, message } = args;
        if *raw {
            return Ok(Self::default());
        }
        let is_required = subject.is_some() || schema_version.is_some() || message.is_some();
        let subject = subject.clone().unwrap_or_else(|| Side::Value.subject(topic));
        let version = schema_version.unwrap_or(Version::Latest);
        let value = Writer::fetch(client, subject, version, message.as_deref()).await;
        let value = if is_required { Some(value?) } else { optional(value, topic)? };
        if let (Some(Writer { used, schema, .. }), None) = (&value, message)
            && let Some(twin) = schema.twin()
        {
            return Err(CommandError::Failed(format!(
                "the first message of {used} has the same fields as {twin}: choose one with --message"
            )));
        }
        let key = Writer::fetch(client, Side::Key.subject(topic), Version::Latest, None).await;
        Ok(Self { key: optional(key, topic)?, value })
    }

    /// The schemas of keys and of values.
    pub(super) fn used(&self) -> [Option<UsedSchema>; 2] {
        [&self.key, &self.value].map(|writer| writer.as_ref().map(|it| it.used.clone()))
    }

    /// The fields of a value, if a schema gives them.
    pub(super) fn columns(&self) -> &[Column] {
        self.value.as_ref().and_then(|it| it.columns.as_deref()).unwrap_or_default()
    }

    /// Leaves the value as it is.
    pub(super) fn encode_key(&self, mut row: Row) -> Result<Row, String> {
        if let (Some(writer), Some(key)) = (&self.key, &mut row.key) {
            *key = writer.encode(Side::Key, key)?;
        }
        Ok(row)
    }

    pub(super) fn encode(&self, row: Row) -> Result<Row, String> {
        let mut row = self.encode_key(row)?;
        if let Some(writer) = &self.value {
            row.value = writer.encode(Side::Value, &row.value)?;
        }
        Ok(row)
    }
}

/// `None` if the topic has no such schema. If that is not known, the command must not write plain text.
fn optional(
    fetched: Result<Writer, CommandError>,
    topic: &str,
) -> Result<Option<Writer>, CommandError> {
    match fetched {
        Ok(writer) => Ok(Some(writer)),
        Err(CommandError::Registry(error)) if error.is_not_found() => Ok(None),
        Err(error) if registry::is_absent(&error) => Ok(None),
        Err(CommandError::Registry(error)) => Err(CommandError::Failed(format!(
            "cannot read the schemas of {topic} (--raw writes without them): {error}"
        ))),
        Err(error) => Err(error),
    }
}

impl Writer {
    async fn fetch(
        client: &mut Client,
        subject: String,
        version: Version,
        message: Option<&str>,
    ) -> Result<Self, CommandError> {
        let complete: Complete =
            registry::call(client, &Call::ForWriting { subject, version }).await?;
        let schema = registry::parse(&complete)?;
        let it = complete.stored.version;
        let used = UsedSchema {
            id: it.id,
            subject: it.subject,
            version: it.version,
            ..UsedSchema::default()
        };
        let find = |name| {
            schema.find_message(name).ok_or_else(|| {
                let advice = schema.message_advice();
                CommandError::Failed(format!("{used} has no message {name}: {advice}"))
            })
        };
        let message = message.map_or(Ok(MessageId::FIRST), find)?;
        let branches = if schema.has_unions() { Branches::all_lost() } else { Branches::default() };
        Ok(Self { columns: schema.columns(message), used, schema, message, branches })
    }

    /// `text` is JSON. For a schema such as `"string"`, it needs no quotes.
    fn encode(&self, side: Side, text: &[u8]) -> Result<Bytes, String> {
        let mut out = wire::prefix(self.used.id).to_vec();
        let Err(error) = self.schema.encode_typed(self.message, text, &self.branches, &mut out)
        else {
            return Ok(out.into());
        };
        // A value that only lacks its tag must not become a string.
        let lacks_tag = || {
            let any = Branches { takes_first: true, ..Branches::default() };
            self.schema.has_unions()
                && self.schema.encode_typed(self.message, text, &any, &mut Vec::new()).is_ok()
        };
        if let (None, Ok(text)) = (&self.columns, std::str::from_utf8(text))
            && !lacks_tag()
        {
            let quoted = serde_json::Value::from(text).to_string();
            if self
                .schema
                .encode_typed(self.message, quoted.as_bytes(), &self.branches, &mut out)
                .is_ok()
            {
                return Ok(out.into());
            }
        }
        Err(format!("the {} does not match {}: {error}", side.name(), self.used))
    }
}
