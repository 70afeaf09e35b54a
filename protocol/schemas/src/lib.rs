//! Avro, Protobuf and JSON Schema: parsing, compatibility, and the records that they describe.
//!
//! [`Schema`] is the same for all three formats. [`wire`] finds the id of a record's schema. The
//! *payload* is what follows that id; in Protobuf it begins with the message indexes.
//!
//! # Values as JSON
//!
//! JSON is the one form of a value that all formats share. [`Schema::to_json`] writes it, and
//! [`Schema::encode`] reads it:
//!
//! | value | JSON |
//! | --- | --- |
//! | a branch of a union | the value itself, without a tag; see [`Branches`] |
//! | enum | the symbol |
//! | bytes | base64, with padding |
//! | decimal | a number with all digits: `12.50` |
//! | date, time | `"2026-03-01"`, `"12:30:00.25"` |
//! | timestamp | `"2026-03-01T12:30:00.25Z"`; a local one has no `Z` |
//! | floats that are not finite | `"NaN"`, `"Infinity"`, `"-Infinity"` |
//!
//! # Limits
//!
//! Schemas and payloads come from clients. All work is linear in their size or counted against a
//! budget, and recursion fits into a stack of 2 MiB: see [`limits`].

mod avro;
mod branches;
pub mod calendar;
mod column;
mod decimal;
mod error;
mod float;
mod flow;
mod json;
pub mod limits;
mod print;
mod protobuf;
mod report;
pub mod scan;
mod schema;
mod temporal;
#[cfg(test)]
mod tests;
mod tree;
mod varint;
mod versions;
pub mod wire;

pub use branches::{Branches, UnionRecords};
pub use column::{Column, Resolution, Type, Value};
pub use error::{DataError, SchemaError};
pub use float::Rounding;
pub use flow::{Flow, Loss, Step};
pub use report::{CompatibilityReport, Difference};
pub use schema::{Import, MessageId, Schema, SchemaType};
pub use versions::{Changes, ReaderVersion};
