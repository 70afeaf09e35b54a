//! What pipelines ask of the schema registry.

use std::sync::Arc;
use std::task::{Poll, Waker};

use vltava_schemas::wire::SchemaKey;
use vltava_schemas::{Schema, SchemaType};

use super::Ticket;

/// A request for one schema.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SchemaRequest {
    /// The schema that a record names. It may be soft deleted.
    Named {
        /// Its id or its GUID.
        key: SchemaKey,
        /// See `Encoded::subject`.
        subject: String,
    },
    /// The latest version of this subject.
    Latest(String),
    /// Registers a schema, unless the subject has it.
    Register {
        /// The subject.
        subject: String,
        /// The format of the text.
        schema_type: SchemaType,
        /// The schema, which has no references.
        text: String,
    },
}

/// A schema with its id.
#[derive(Clone, Debug)]
pub struct Registered {
    /// The id in the prefix of its records.
    pub id: u32,
    /// The schema.
    pub schema: Arc<Schema>,
}

/// Why a [`SchemaRequest`] has no schema as its result.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NoSchema {
    /// The registry has confirmed that the schema or the subject does not exist.
    #[error("the registry has no such schema")]
    Missing,
    /// Somebody has to act: a permission is missing, or the schema is invalid or incompatible.
    #[error("{0}")]
    Rejected(String),
    /// The registry cannot respond now.
    #[error("{0}")]
    Unavailable(String),
}

/// The result of a [`SchemaRequest`].
pub type SchemaTicket = Box<dyn Ticket<Result<Registered, NoSchema>>>;

impl Ticket<Result<Registered, NoSchema>> for NoSchema {
    fn poll(&mut self, _: &Waker) -> Poll<Result<Registered, NoSchema>> {
        Poll::Ready(Err(self.clone()))
    }
}
