//! Finds the columns that `pg_attribute` and `information_schema.columns` list, by describing `SELECT *`.

use std::collections::BTreeSet;

use bytes::Bytes;
use vltava_streams::Timestamp;

use super::index::KeyConditions;
use super::prepared::{Inferred, Purpose};
use super::tree::{Node, Source, Tree};
use super::{Binder, Relation, bind_query};
use crate::ast::{ObjectKind, Statement};
use crate::catalog::Catalog;
use crate::column::Column;
use crate::error::{SqlError, SqlState};
use crate::pg_catalog::{self, TableColumns};
use crate::syntax::parse;
use crate::value::with_arena;

/// Each table may need its schemas and a sample.
const TABLES_MAX: usize = 100;
const COLUMNS_MAX: usize = 10_000;
/// A column counts once more for each such part of its name.
const NAME_BYTES: usize = 256;
const HELP: &str = "choose tables with = or IN on table_name, or on attrelid in pg_attribute";

impl Binder<'_> {
    /// Notes the column that identifies a table, if the relation lists columns.
    pub(super) fn note_table_slot(&mut self, topic: &str, relation: &Relation) {
        if lists_columns(topic) {
            let mut items = relation.items.iter();
            let found = items.find(|it| matches!(it.0.as_deref(), Some("table_name" | "attrelid")));
            self.uses.table_slots.extend(found.map(|it| it.1));
        }
    }
}

fn lists_columns(topic: &str) -> bool {
    pg_catalog::Relation::of_topic(topic).is_some_and(pg_catalog::Relation::lists_columns)
}

/// The columns of all tables that the user may read, and that can pass the conditions of a query.
pub(crate) fn find(
    tree: &Tree,
    now: Timestamp,
    catalog: &dyn Catalog,
) -> Result<TableColumns, SqlError> {
    let mut scans = tree.root.all();
    scans.retain(|it| matches!(&*it.source, Source::Scan { topic, .. } if lists_columns(topic)));
    let Some(span) = scans.first().map(|it| tree.uses.views.place(it.span)) else {
        return Ok(Vec::new());
    };
    let mut tables = pg_catalog::tables(catalog);
    if let Some(chosen) = chosen_tables(tree, &scans) {
        tables.retain(|it| {
            chosen.contains(it.name.as_bytes()) || chosen.contains(it.oid.to_string().as_bytes())
        });
    }
    tables.retain(|it| catalog.may_read(&it.topic));
    let too_many = || {
        let message =
            format!("a query can list at most {COLUMNS_MAX} columns of {TABLES_MAX} tables");
        SqlError::new(span, message, HELP).with_state(SqlState::ProgramLimitExceeded)
    };
    if tables.len() > TABLES_MAX {
        return Err(too_many());
    }
    let mut found = Vec::new();
    let mut columns_left = COLUMNS_MAX;
    for table in tables {
        let described = describe(&table.topic, tree, now, catalog);
        // The user may read a view only with the permissions on its inputs.
        let is_denied = |error: &SqlError| error.state == SqlState::InsufficientPrivilege;
        if table.kind == ObjectKind::View && described.as_ref().is_err_and(is_denied) {
            continue;
        }
        let columns = described.map_err(|error| {
            let message = format!("cannot list the columns of {}: {}", table.name, error.message);
            SqlError::new(span, message, HELP).with_state(error.state)
        })?;
        let count: usize = columns.iter().map(|it| 1 + it.field.len() / NAME_BYTES).sum();
        columns_left = columns_left.checked_sub(count).ok_or_else(too_many)?;
        found.push((table, columns));
    }
    Ok(found)
}

/// The names and OIDs in the conditions on these scans. `None` if one of them needs all tables.
fn chosen_tables(tree: &Tree, scans: &[&Node]) -> Option<BTreeSet<Bytes>> {
    let mut chosen = BTreeSet::new();
    for scan in scans {
        let mut slots = tree.uses.table_slots.iter();
        let condition = slots.find_map(|slot| KeyConditions::on_column(&scan.ops, *slot))?;
        chosen.extend(with_arena(|arena| condition.keys(&[], arena)).ok()?.exact);
    }
    Some(chosen)
}

fn describe(
    topic: &str,
    tree: &Tree,
    now: Timestamp,
    catalog: &dyn Catalog,
) -> Result<Vec<Column>, SqlError> {
    let parsed = parse(&format!("SELECT * FROM public.\"{}\"", topic.replace('"', "\"\"")))?;
    let [Statement::Select { query, .. }] = &parsed[..] else { unreachable!("the name is quoted") };
    let purpose = Purpose::Describe(Inferred::new(&[]));
    let (_, signature) = bind_query(query, tree.options.clone(), (now, true), catalog, purpose)?;
    Ok(signature.columns)
}
