//! The calls of the command line to the schema registry.
//!
//! They travel as JSON in a tagged field on the Kafka connection. So a command needs one address and one
//! login, works without an HTTP listener, and cannot take its schemas from another cluster than its records.

use serde::{Deserialize, Serialize};
use vltava_coordinator::registry::tree_bytes;

use super::schemas::{
    Config, Deleted, Mode, NewSchema, RegistryError, SchemaKey, Schemas, Stored, Version,
};

/// The most memory that a call may take for its metadata, rules or configuration. They are parsed before any
/// permission is checked.
const TREE_BYTES_MAX: usize = 16 << 20;

/// A request. Its response is a `Result<T, RegistryError>`. Unless a variant names `T`, that is what the
/// method of [`Schemas`] with its name returns.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Call {
    Subjects {
        prefix: String,
        deleted: Deleted,
    },
    Versions {
        subject: String,
        deleted: Deleted,
    },
    Version {
        subject: String,
        version: Version,
        deleted: Deleted,
    },
    Schema {
        key: SchemaKey,
        subject: String,
    },
    /// The schema of a record, as a [`Complete`].
    ForReading {
        key: SchemaKey,
        subject: String,
    },
    /// A version to write records with, as a [`Complete`] without usages.
    ForWriting {
        subject: String,
        version: Version,
    },
    Lookup {
        subject: String,
        schema: NewSchema,
    },
    Check {
        subject: String,
        schema: NewSchema,
        with: Option<Version>,
    },
    Register {
        subject: String,
        schema: NewSchema,
    },
    Delete {
        subject: String,
        version: Option<Version>,
        is_permanent: bool,
    },
    Config {
        scope: Option<String>,
        is_inherited: bool,
    },
    SetConfig {
        scope: Option<String>,
        config: Config,
    },
    UnsetLevel {
        scope: Option<String>,
    },
    Mode {
        scope: Option<String>,
        is_inherited: bool,
    },
    SetMode {
        scope: Option<String>,
        mode: Mode,
        is_forced: bool,
    },
    DeleteMode {
        scope: Option<String>,
    },
}

/// A schema with all that is needed to parse it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Complete {
    pub stored: Stored,
    /// The names and the texts of all that it refers to, dependencies first.
    pub imports: Vec<(String, String)>,
}

/// Executes a [`Call`] with the permissions of `registry`. Both the call and the response are JSON. Fails if
/// `call` is malformed.
pub async fn respond(registry: &Schemas, call: &[u8]) -> Result<Vec<u8>, serde_json::Error> {
    use serde_json::to_vec;

    if tree_bytes(call) > TREE_BYTES_MAX {
        let reason = "metadata, rules or a configuration may have 64 KiB".to_owned();
        return to_vec(&Err::<(), _>(RegistryError::TooLarge(reason)));
    }
    match serde_json::from_slice(call)? {
        Call::Subjects { prefix, deleted } => to_vec(&registry.subjects(&prefix, deleted).await),
        Call::Versions { subject, deleted } => to_vec(&registry.versions(&subject, deleted).await),
        Call::Version { subject, version, deleted } => {
            to_vec(&registry.version(&subject, version, deleted).await)
        }
        Call::Schema { key, subject } => to_vec(&registry.schema(key, &subject).await),
        Call::ForReading { key, subject } => to_vec(&for_reading(registry, key, &subject).await),
        Call::ForWriting { subject, version } => {
            to_vec(&for_writing(registry, &subject, version).await)
        }
        Call::Lookup { subject, schema } => {
            to_vec(&registry.lookup(&subject, schema, Deleted::Include).await)
        }
        Call::Check { subject, schema, with } => {
            to_vec(&registry.check(&subject, schema, with).await)
        }
        Call::Register { subject, schema } => to_vec(&registry.register(&subject, schema).await),
        Call::Delete { subject, version, is_permanent } => {
            to_vec(&registry.delete(&subject, version, is_permanent).await)
        }
        Call::Config { scope, is_inherited } => {
            to_vec(&registry.config(scope.as_deref(), is_inherited).await)
        }
        Call::SetConfig { scope, config } => {
            to_vec(&registry.set_config(scope.as_deref(), config).await)
        }
        Call::UnsetLevel { scope } => to_vec(&registry.unset_level(scope.as_deref()).await),
        Call::Mode { scope, is_inherited } => {
            to_vec(&registry.mode(scope.as_deref(), is_inherited).await)
        }
        Call::SetMode { scope, mode, is_forced } => {
            to_vec(&registry.set_mode(scope.as_deref(), mode, is_forced).await)
        }
        Call::DeleteMode { scope } => to_vec(&registry.delete_mode(scope.as_deref()).await),
    }
}

async fn for_reading(
    registry: &Schemas,
    key: SchemaKey,
    subject: &str,
) -> Result<Complete, RegistryError> {
    let stored = registry.schema(key, subject).await?;
    Ok(Complete { imports: registry.imports(&stored.version).await?, stored })
}

async fn for_writing(
    registry: &Schemas,
    subject: &str,
    version: Version,
) -> Result<Complete, RegistryError> {
    let version = match registry.version(subject, version, Deleted::Exclude).await {
        // Nobody needs a permission to learn that the cluster has no schemas at all.
        Err(RegistryError::Forbidden(_)) if !registry.exists() => {
            return Err(RegistryError::SubjectNotFound(subject.to_owned()));
        }
        version => version?,
    };
    let imports = registry.imports(&version).await?;
    Ok(Complete { stored: Stored { version, usages: Vec::new() }, imports })
}
