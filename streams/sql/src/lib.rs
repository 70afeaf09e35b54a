//! SQL for Vltava: a statement becomes a [`Topology`](vltava_streams::Topology) of the ordinary operators.
//!
//! ```text
//! text ─syntax─> ast ─plan─> Plan ─lower─> Topology ─┬─> a node runs it as a pipeline
//!                                                    └─> `run` feeds it records: queries and dry runs
//! ```
//!
//! **Architecture invariant:** this crate reads no clock, and does no I/O except that it reads the rules of
//! named time zones from the system's files. What it needs of a cluster comes through [`Catalog`]. Only
//! `syntax` names the parser library.
//!
//! # Modules
//!
//! From the ground up; each imports only from those above it:
//!
//! ```text
//! error, ast             errors with their place; statements as trees
//! from_functions         the functions of FROM that read relations
//! value                  numbers, times and JSON; rows and keys as bytes
//! expr                   expressions as flat steps; functions and aggregates
//! syntax                 text to trees, within limits
//! column, cell           the types of result columns and of parameters; the values of such columns
//! debezium, declaration  change events of a database; how a topic is read as a table
//! catalog                what a statement can name
//! rules                  the differences between the dialects
//! pg_catalog             the relations and functions that PostgreSQL's clients expect
//! plan                   resolves names, and checks what a statement means
//! lower                  turns a plan into operators
//! compile                both together: what a statement reads, writes and keeps
//! view                   checks the definition of a plain view
//! run                    runs a plan in memory, over records that the caller reads
//! write                  the records of INSERT, UPDATE and DELETE
//! ```

#![warn(missing_docs)]

pub mod ast;
mod catalog;
mod cell;
mod column;
mod compile;
mod debezium;
mod declaration;
mod error;
mod expr;
mod from_functions;
mod lower;
mod pg_catalog;
mod plan;
pub mod response;
mod rules;
pub mod run;
mod syntax;
mod value;
mod view;
pub mod write;

pub use catalog::{
    Catalog, Choices, DIALECT, DatabaseTable, FIRST_DIALECT, Reserved, SECOND_DIALECT,
    SECRET_DENIED, Sample, StatementOrigin, TopicInfo, TopicSize, View, ViewDefinition,
};
pub use cell::{Cell, read_cells};
pub use column::{Argument, Column, ColumnType, Modifier, Shape};
pub use compile::{Fallback, Plan, QUERY_ERRORS, QUERY_RESULT, Writes};
pub use declaration::Declaration;
pub use error::{Span, SqlError, SqlState};
pub use expr::{Expression, FunctionInfo, functions};
pub use lower::{SORT_HEADER, StoreShape};
pub use pg_catalog::is_catalog_topic;
pub use pg_catalog::names::{existing_name, without_schema};
pub use plan::Input;
pub use plan::index::LookupKeys;
pub use plan::one_row::is_computed_topic;
pub use plan::prepared::Signature;
pub use syntax::{INSERT_BYTES_MAX, KEYWORDS, TEXT_BYTES_MAX, is_complete, parse};
pub use value::array::{quoted_element, text_elements};
pub use value::free_thread_buffers;
pub use view::view_statement;
