//! A statement that is ready to run: what it reads, writes and stores, and its topology.

use vltava_streams::{Timestamp, Topology};

use crate::ast::{CreatePipeline, Query};
use crate::catalog::Catalog;
use crate::error::{Span, SqlError};

/// The topic to which the topology of a query writes its rows. It exists only in memory.
pub const QUERY_RESULT: &str = "__query.result";
/// The topic to which the topology of a query writes rejected and late records.
pub const QUERY_ERRORS: &str = "__query.errors";
/// The header of each row of a query with `ORDER BY`. The rows are in order if these bytes ascend.
pub const SORT_HEADER: &str = "vltava.sort";

/// A statement whose names are resolved, and whose topology is known to build. `Clone + Send + Sync`.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The topics that it reads, each once: tables first. Empty for a query without `FROM`.
    pub reads: Vec<Input>,
    /// What it writes.
    pub writes: Writes,
    /// The names of the fields of a result, in order. `*` stands for all fields of a record.
    pub columns: Vec<String>,
    /// The secrets that it uses, by name.
    pub secrets: Vec<String>,
    /// Its stores.
    pub stores: Vec<StoreShape>,
    /// Whether the rows of a query have a [`SORT_HEADER`].
    pub is_sorted: bool,
    /// The `LIMIT` of a query. The topology does not apply it.
    pub limit: Option<u64>,
    /// For a query without `FROM`: its only row, as JSON, or none. Such a plan has no topology.
    pub constant: Option<Vec<Vec<u8>>>,
}

/// A topic that a statement reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Input {
    /// Its name.
    pub topic: String,
    /// Whether it is read as `TABLE(topic)`, and so always from its beginning.
    pub is_table: bool,
    /// Whether all its records come before those of the streams, whatever their timestamps.
    pub is_read_first: bool,
    /// Where the statement names it.
    pub span: Span,
}

/// The topics that a statement writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Writes {
    /// The topic after `INSERT INTO`; `None` for a database.
    pub topic: Option<String>,
    /// With a column `_topic`: the text with which all its values start.
    pub prefix: Option<String>,
    /// Whether the result is a table: a record replaces the previous one with its key, and a null deletes it.
    pub is_table: bool,
    /// The topic for records that fail: the option `errors`, or `<pipeline>.errors`.
    pub errors: String,
    /// The topic for late records, if it is not `errors`.
    pub late: Option<String>,
    /// Further topics, such as that for the excess of a rate limit.
    pub others: Vec<String>,
}

/// A store of a statement. Another statement can continue with its state if name and shape are equal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreShape {
    /// Its name in the topology, such as `group-by-customer`.
    pub name: String,
    /// What its content means: sources, keys, windows and stored columns.
    pub shape: String,
    /// The aggregates in it, such as `sum(total)`. One that is added starts empty, and the others continue.
    pub aggregates: Vec<String>,
    /// The conditions that its records have passed. If they change, the state continues, but rests on the
    /// old ones.
    pub filters: Vec<String>,
}

impl Plan {
    /// Binds a pipeline.
    pub fn of_pipeline(create: &CreatePipeline, catalog: &dyn Catalog) -> Result<Self, SqlError> {}

    /// Binds a query. `now` is the value of `now()`. Its topology writes to [`QUERY_RESULT`] and [`QUERY_ERRORS`].
    pub fn of_query(query: &Query, emit_changes: bool, now: Timestamp, catalog: &dyn Catalog) -> Result<Self, SqlError> {}

    /// A new topology with this name. With `target`, it writes its results there instead of `writes.topic`.
    pub fn topology(&self, name: &str, target: Option<&str>) -> Topology {}

    /// The text of `EXPLAIN`.
    pub fn explain(&self) -> String {}
}
