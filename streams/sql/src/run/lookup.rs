//! A query that only filters, projects and sorts the records of some keys.
//!
//! **Invariant:** it gives the rows of a [`Run`](super::Run), or no result. It reports no errors: the caller
//! then starts a run, which does.

use vltava_streams::{RawRecord, Schemas, Timestamp};

use super::results::{Row, json, text};
use crate::ast::{Limit, Query};
use crate::catalog::Catalog;
use crate::column::Argument;
use crate::compile::{Plan, QUERY_ERRORS};
use crate::lower::Direct;
use crate::plan::index::{KeyConditions, LookupKeys};
use crate::plan::options::Options;
use crate::plan::prepared::{Purpose, Signature};
use crate::plan::tree::Tree;
use crate::plan::{Input, bind_query};
use crate::value::{Arena, OwnedValue, Value, with_arena};

/// The work for all keys or all rows, which takes about a millisecond. So a lookup needs no thread.
const WORK_MAX: usize = 512 << 10;
const ARGUMENT_BYTES_MAX: usize = 32 << 10;
/// Estimates of the memory for a column, and for a unit of the work of binding.
const COLUMN_BYTES: usize = 256;
const BYTES_PER_WORK: usize = 32;

/// A bound query that needs no topology.
pub struct Lookup {
    /// The topic of its table.
    pub topic: String,
    /// An estimate of its memory.
    pub bytes: usize,
    conditions: KeyConditions,
    direct: Direct,
    limit: Option<Limit>,
    offset: Option<Limit>,
    parameter_count: usize,
}

impl Lookup {
    /// `None` unless the plan is such a query. The result takes no arguments.
    pub fn of(plan: &Plan) -> Option<Self> {
        let counts = [plan.limit, Some(plan.offset)].map(|rows| rows.map(Limit::Rows));
        Self::new(&plan.tree, &plan.reads, counts, 0)
    }

    /// Binds a prepared query for all its executions. [`Self::of`] must have accepted the plan of one.
    pub fn of_prepared(
        query: &Query,
        catalog: &dyn Catalog,
        signature: &Signature,
    ) -> Option<Self> {
        let options = Options::of_query(QUERY_ERRORS, false);
        let purpose = Purpose::Reuse(signature);
        let (bound, _) = bind_query(query, options, (Timestamp(0), true), catalog, purpose).ok()?;
        let counts = [query.limit, query.offset].map(|count| count.map(|(rows, _)| rows));
        Self::new(&bound.tree, &bound.reads, counts, signature.parameters.len())
    }

    fn new(
        tree: &Tree,
        reads: &[Input],
        [limit, offset]: [Option<Limit>; 2],
        parameter_count: usize,
    ) -> Option<Self> {
        let [Input { topic, .. }] = reads else { return None };
        Some(Self {
            topic: topic.clone(),
            bytes: size_of::<Self>()
                + tree.columns.len() * COLUMN_BYTES
                + tree.uses.work * BYTES_PER_WORK,
            conditions: KeyConditions::of(tree, topic)?.ok()?,
            direct: Direct::of(tree)?,
            limit,
            offset,
            parameter_count,
        })
    }

    /// The keys whose records it needs.
    pub fn keys(&self, arguments: &[Argument]) -> Option<LookupKeys> {
        let values = self.values(arguments)?;
        with_arena(|arena| self.conditions.keys(&begin(&values, arena), arena).ok())
    }

    /// The result for the current records of those keys. `schemas` has those that their values name.
    pub fn rows(
        &self,
        arguments: &[Argument],
        records: &[RawRecord<'_>],
        schemas: &Schemas,
    ) -> Option<Vec<Row>> {
        let values = self.values(arguments)?;
        let count = |count| match count {
            Limit::Rows(rows) => usize::try_from(rows).ok(),
            Limit::Parameter(number) => match values.get(usize::from(number) - 1)?.get() {
                Value::Number(rows) => usize::try_from(rows.to_i64()?).ok(),
                _ => None,
            },
        };
        let limit = self.limit.map_or(Some(usize::MAX), count)?;
        let offset = self.offset.map_or(Some(0), count)?;
        let rows =
            with_arena(|arena| self.direct.rows(&begin(&values, arena), records, schemas, arena));
        let rows = rows.ok()?.into_iter().skip(offset).take(limit).map(|row| Row {
            topic: None,
            key: Some(text(&row.key)),
            time: row.time.0,
            headers: Vec::new(),
            value: Some(json(&row.json)),
        });
        Some(rows.collect())
    }

    fn values(&self, arguments: &[Argument]) -> Option<Vec<OwnedValue>> {
        let bytes: usize =
            arguments.iter().filter_map(|it| it.text.as_ref()).map(String::len).sum();
        if arguments.len() != self.parameter_count || bytes > ARGUMENT_BYTES_MAX {
            return None;
        }
        arguments.iter().map(|argument| argument.value().ok()).collect()
    }
}

/// Limits the work, and returns the slots of the parameters.
fn begin<'a>(values: &'a [OwnedValue], arena: &Arena) -> Vec<Value<'a>> {
    arena.restrict(WORK_MAX);
    values.iter().map(OwnedValue::get).collect()
}
