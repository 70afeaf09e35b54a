//! The schema registry.

mod error;
mod model;

pub use self::error::RegistryError;
pub use self::model::{
    Compatibility, Config, Definition, Deleted, Level, Listed, Mode, NewSchema, Reference,
    SchemaKey, Stored, SubjectVersion, Version,
};
