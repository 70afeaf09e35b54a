//! The schema registry, as pipelines and SQL use it.

use vltava_streams::log_access::schemas::{NoSchema, Registered, SchemaRequest};

use super::{Definition, RegistryError, Schemas};
use crate::Access;

impl Access {
    /// Gets a schema with the caller's permissions. Unlike elsewhere, a forbidden one does not look like a
    /// missing one: a pipeline would send its records to the dead letters, or write JSON to a topic with a
    /// schema.
    pub async fn request_schema(&self, request: &SchemaRequest) -> Result<Registered, NoSchema> {
        let schemas = self.schemas();
        let found = match (respond(&schemas, request).await, request) {
            (Err(RegistryError::Forbidden(_)), SchemaRequest::Named { key, .. }) => {
                let user = &self.caller().principal;
                let reason =
                    format!("not authorized: {user} may read no subject with the schema {key}");
                return Err(NoSchema::Rejected(reason));
            }
            // Who may only describe a topic can still name it, if it has no schema.
            (Err(denied @ RegistryError::Forbidden(_)), SchemaRequest::Latest(subject)) => schemas
                .as_system()
                .latest(subject)
                .await
                .and_then(|it| it.map_or(Ok(None), |_| Err(denied))),
            (found, _) => found,
        };
        found.map_err(|error| failure(&error))?.ok_or(NoSchema::Missing)
    }
}

/// `None` only if the registry has said that the id or the subject does not exist.
async fn respond(
    schemas: &Schemas,
    request: &SchemaRequest,
) -> Result<Option<Registered>, RegistryError> {
    let (id, schema) = match request {
        SchemaRequest::Named { key, subject } => match schemas.resolve(*key, subject).await {
            Ok(resolved) => (resolved.stored.version.id, resolved.schema.clone()?),
            Err(RegistryError::IdNotFound(_)) => return Ok(None),
            Err(error) => return Err(error),
        },
        SchemaRequest::Latest(subject) => match schemas.latest(subject).await? {
            Some((version, schema)) => (version.id, schema),
            None => return Ok(None),
        },
        SchemaRequest::Register { subject, schema_type, text } => {
            let version =
                schemas.register(subject, Definition::new(*schema_type, text).into()).await?;
            (version.id, schemas.parse(&version).await?)
        }
    };
    Ok(Some(Registered { id, schema }))
}

fn failure(error: &RegistryError) -> NoSchema {
    if error.is_retriable() {
        NoSchema::Unavailable(error.to_string())
    } else {
        NoSchema::Rejected(error.to_string())
    }
}
