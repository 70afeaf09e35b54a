//! The schema registry, as pipelines and SQL use it.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use tokio::task::JoinHandle;
use vltava_streams::log_access::Ticket;
use vltava_streams::log_access::schemas::{NoSchema, Registered, SchemaRequest};

use crate::access::Access;
use crate::access::schemas::{Definition, RegistryError, Schemas};

impl Access {
    /// Gets a schema with the caller's rights. Unlike elsewhere, a forbidden one does not look like a missing
    /// one: a pipeline would send its records to the dead letters, or write JSON to a topic with a schema.
    pub async fn request_schema(&self, request: &SchemaRequest) -> Result<Registered, NoSchema> {
        let schemas = self.schemas();
        let error = match respond(&schemas, request).await {
            Ok(found) => return found.ok_or(NoSchema::Missing),
            Err(error) => error,
        };
        let is_hidden = error.is_not_found() || matches!(error, RegistryError::Forbidden(_));
        if !is_hidden || matches!(request, SchemaRequest::Register { .. }) {
            return Err(failure(&error));
        }
        match (respond(&schemas.as_system(), request).await, request) {
            (Ok(None), _) => Err(NoSchema::Missing),
            (Err(error), _) if error.is_not_found() => Err(NoSchema::Missing),
            (Err(error), _) if error.is_retriable() => Err(failure(&error)),
            (_, SchemaRequest::Named(key)) => Err(NoSchema::Refused(format!(
                "not authorized: {} may read no subject with the schema {key}",
                self.caller().principal
            ))),
            _ => Err(failure(&error)),
        }
    }
}

async fn respond(
    schemas: &Schemas,
    request: &SchemaRequest,
) -> Result<Option<Registered>, RegistryError> {
    let (id, schema) = match request {
        SchemaRequest::Named(key) => {
            let resolved = schemas.resolve(*key, "").await?;
            (resolved.stored.version.id, resolved.schema.clone()?)
        }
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
        NoSchema::Refused(error.to_string())
    }
}

/// A request that runs on the node's runtime.
pub(super) struct SchemaTask(pub(super) JoinHandle<Result<Registered, NoSchema>>);

impl Ticket<Result<Registered, NoSchema>> for SchemaTask {
    fn poll(&mut self, waker: &Waker) -> Poll<Result<Registered, NoSchema>> {
        let polled = Pin::new(&mut self.0).poll(&mut Context::from_waker(waker));
        polled.map(|ended| ended.unwrap_or_else(|_| Err(node_gone())))
    }
}

pub(super) fn node_gone() -> NoSchema {
    NoSchema::Unavailable("the node is shutting down".to_owned())
}
