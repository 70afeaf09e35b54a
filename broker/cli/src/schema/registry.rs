//! The client of this cluster's registry.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;
use serde::de::DeserializeOwned;
use vltava_access::schema_calls::{Call, Complete};
use vltava_access::schemas::{Deleted, Listed, RegistryError};
use vltava_client::waiting::Wait;
use vltava_client::{Client, ClientError};
use vltava_schemas::{Import, Schema};

use crate::CommandError;

/// As a prefix of subjects: all contexts.
pub(super) const ALL_CONTEXTS: &str = ":*:";

/// Calls the registry, and repeats the call while that is not available, for up to the request timeout. `T`
/// is the type that belongs to the call. A broker without a registry is `ClientError::Unsupported`.
pub(crate) async fn call<T: DeserializeOwned>(
    client: &mut Client,
    call: &Call,
) -> Result<T, CommandError> {
    let request = bytes::Bytes::from(serde_json::to_vec(call).expect("all keys are strings"));
    let mut wait = Wait::begin();
    loop {
        let error: CommandError = match client.call_registry(request.clone()).await {
            Ok(response) => match serde_json::from_slice::<Result<T, RegistryError>>(&response) {
                Ok(Err(error)) if error.is_retriable() => error.into(),
                Ok(response) => return Ok(response?),
                Err(error) => return Err(malformed(client, &error).into()),
            },
            Err(error) if error.is_transient() => error.into(),
            Err(error) => return Err(error.into()),
        };
        if !wait.retry(client.timeout(), &error).await {
            return Err(error);
        }
    }
}

fn malformed(client: &Client, error: &serde_json::Error) -> ClientError {
    let address = client.bootstrap().to_owned();
    let reason = error.to_string();
    ClientError::Malformed { address, api: "a call to the schema registry", reason }
}

/// Like [`call`], with `None` for a subject, a version, a schema or a setting that does not exist.
pub(super) async fn find<T: DeserializeOwned>(
    client: &mut Client,
    request: &Call,
) -> Result<Option<T>, CommandError> {
    use RegistryError::{NoConfig, NoMode};

    match call(client, request).await {
        Err(CommandError::Registry(NoConfig(_) | NoMode(_))) => Ok(None),
        Err(CommandError::Registry(error)) if error.is_not_found() => Ok(None),
        found => found.map(Some),
    }
}

/// The latest version of each subject, in all contexts.
pub(super) async fn subjects(
    client: &mut Client,
    deleted: Deleted,
) -> Result<Vec<Listed>, CommandError> {
    call(client, &Call::Subjects { prefix: ALL_CONTEXTS.to_owned(), deleted }).await
}

/// Whether the error says that the broker has no registry, as Apache Kafka has none.
pub(crate) fn is_absent(error: &CommandError) -> bool {
    matches!(error, CommandError::Client(ClientError::Unsupported { .. }))
}

pub(crate) fn parse(complete: &Complete) -> Result<Schema, RegistryError> {
    let definition = &complete.stored.version.definition;
    let imports: Vec<_> =
        complete.imports.iter().map(|(name, text)| Import { name, text }).collect();
    let parsed = Schema::parse(definition.schema_type, &definition.schema, &imports);
    parsed.map_err(|error| RegistryError::InvalidSchema(error.to_string()))
}

/// The version with which a record is written. It prints as `orders-value v3`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub(crate) struct UsedSchema {
    /// Of a record that is read: the branches of its unions.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) branches: BTreeMap<String, String>,
    pub(crate) id: u32,
    /// Of a record that is read: its Protobuf message, unless that is the first one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) message: Option<String>,
    pub(crate) subject: String,
    pub(crate) version: i32,
}

impl fmt::Display for UsedSchema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} v{}", self.subject, self.version)
    }
}
