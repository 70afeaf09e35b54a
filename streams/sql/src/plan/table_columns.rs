//! Chooses the tables that the relations of the catalog list for a query, and finds their columns.
//!
//! The columns of an undeclared table need a sample, and a cluster may have thousands of tables. So a table
//! is left out if the conditions on its name or its OID reject it, or those on a relation that it is joined
//! with by that OID.
//!
//! **Invariant:** leaving a table out never changes the result.

use std::collections::BTreeSet;
use std::sync::Arc;

use vltava_streams::Timestamp;

use super::bind_query;
use super::prepared::{Inferred, Purpose};
use super::tree::weighted::{TableJoinKind, Weighted};
use super::tree::{Member, Node, Op, Slot, Slots, Source, Tree};
use crate::ast::{ObjectKind, Statement};
use crate::catalog::Catalog;
use crate::column::Column;
use crate::error::{SqlError, SqlState};
use crate::pg_catalog::{Listing, Needs, PerTable, Relation, Rows, Snapshot, Table};
use crate::rules::Rules;
use crate::syntax::parse;
use crate::value::{Arena, Value, with_arena};

/// The most columns that a query lists. A column counts once more for each such part of its name.
const COLUMNS_MAX: usize = 100_000;
const NAME_BYTES: usize = 64;
/// The most warnings about tables whose columns cannot be found.
const WARNINGS_MAX: usize = 10;
const HELP: &str = "choose tables by table_name, or by relname in a join with pg_class";

/// A scan of a relation whose rows each describe one table.
struct Scan<'t> {
    node: &'t Node,
    relation: &'static Relation,
    needs: Needs,
    /// The fields with the OID and with the name of that table.
    identity: [Option<Slot>; 2],
    /// The positions of the tables that can pass its conditions.
    passing: BTreeSet<usize>,
}

pub(crate) fn find(
    tree: &Tree,
    now: Timestamp,
    catalog: &dyn Catalog,
) -> Result<Listing, SqlError> {
    let Some(snapshot) = &tree.uses.catalog else { return Ok(Listing::default()) };
    let mut listing = Listing { snapshot: Arc::clone(snapshot), ..Listing::default() };
    let nodes = tree.root.all();
    // All scans share one arena, and so its limit on the work.
    let scans: Vec<_> = with_arena(|arena| {
        nodes.iter().filter_map(|node| Scan::new(node, tree, snapshot, arena)).collect()
    });
    let mut columns_left = COLUMNS_MAX;
    for scan in &scans {
        let span = tree.uses.views.place(scan.node.span);
        let mut chosen = scan.passing.clone();
        for partners in nodes.iter().flat_map(|node| scan.partners(node, &scans)) {
            chosen.retain(|at| partners.iter().any(|it| it.passing.contains(at)));
        }
        chosen.retain(|at| match scan.needs {
            Needs::Key => !snapshot.tables[*at].key().is_empty(),
            Needs::Defaults => snapshot.tables[*at].has_defaults(),
            Needs::Nothing | Needs::Columns => true,
        });
        let described = chosen.iter().map(|at| &snapshot.tables[*at]);
        let mut bytes = 0;
        for table in described.filter(|it| scan.needs != Needs::Nothing && snapshot.may_query(it)) {
            if table.columns.get().is_some() {
                continue;
            }
            // One broken view or declaration must not keep a tool from listing all other tables.
            let mut columns = columns_of(table, tree, now, catalog).unwrap_or_else(|error| {
                if listing.warnings.len() < WARNINGS_MAX {
                    let message =
                        format!("cannot list the columns of {}: {}", table.name, error.message);
                    listing.warnings.push(message);
                }
                Vec::new()
            });
            // A name may come from a record, and PostgreSQL's texts have no zero byte.
            for column in columns.iter_mut().filter(|it| it.name.contains('\0')) {
                column.name = column.name.replace('\0', "\u{fffd}");
            }
            let count: usize = columns.iter().map(|it| 1 + it.field.len() / NAME_BYTES).sum();
            columns_left = columns_left.checked_sub(count).ok_or_else(|| {
                SqlError::new(span, format!("a query can list at most {COLUMNS_MAX} columns"), HELP)
                    .with_state(SqlState::ProgramLimitExceeded)
            })?;
            bytes += count * (size_of::<Column>() + 2 * NAME_BYTES);
            table.columns.get_or_init(|| columns);
        }
        bytes += chosen.len() * size_of::<usize>();
        listing.memory.push(catalog.reserve(bytes).map_err(|error| SqlError { span, ..error })?);
        let all = listing.chosen.entry(&scan.relation.name).or_default();
        chosen.extend(all.iter().copied());
        *all = chosen.into_iter().collect();
    }
    Ok(listing)
}

impl<'t> Scan<'t> {
    fn new(node: &'t Node, tree: &Tree, snapshot: &Snapshot, arena: &Arena) -> Option<Self> {
        let Source::Scan { topic, record, .. } = &*node.source else { return None };
        let relation = Relation::of_topic(topic)?;
        let Rows::PerTable(PerTable { identity, needs, .. }) = relation.rows else { return None };
        let identity = identity.map(|name| {
            let mut members = tree.columns[*record].members.iter();
            members.find(|it| matches!(&it.0, Member::Field(own) if own == name)).map(|it| it.1)
        });
        let mut scan = Self { node, relation, needs, identity, passing: BTreeSet::new() };
        scan.passing = scan.test(&snapshot.tables, tree, arena);
        Some(scan)
    }

    /// Its steps that depend only on the identity of a table.
    fn steps(&self) -> Vec<&'t Op> {
        let mut known: Slots = self.identity.into_iter().flatten().collect();
        let steps = self.node.ops.iter().filter(|op| {
            let (Op::Let(_, program) | Op::Filter(program)) = op else { return false };
            let is_known = program.slots().all(|slot| known.contains(&slot));
            if let (Op::Let(slot, _), true) = (op, is_known) {
                known.insert(*slot);
            }
            is_known
        });
        steps.collect()
    }

    /// The positions of the tables that can pass its steps, or whose indexes can. A step that fails rejects
    /// nothing, and all tables pass once the arena has no work left.
    fn test(&self, tables: &[Table], tree: &Tree, arena: &Arena) -> BTreeSet<usize> {
        let steps = self.steps();
        if !steps.iter().any(|op| matches!(op, Op::Filter(_))) {
            return (0..tables.len()).collect();
        }
        let slots = arena.slots(tree.columns.len());
        let mut passes = |oid: u32, name: &str| {
            if arena.charge(0).is_err() {
                return true;
            }
            let values = [Value::integer(oid.into()), Value::Text(arena.text(name))];
            for (slot, value) in self.identity.into_iter().zip(values) {
                if let Some(slot) = slot {
                    slots[slot] = value;
                }
            }
            let result = steps.iter().find_map(|op| match op {
                Op::Let(slot, program) => program.assign(*slot, slots, arena).err().map(|_| true),
                Op::Filter(program) => match program.is_true(slots, arena) {
                    Ok(true) => None,
                    other => Some(other.is_err()),
                },
                _ => None,
            });
            result.unwrap_or(true)
        };
        let passing = tables
            .iter()
            .enumerate()
            .filter(|(_, it)| passes(it.oid, &it.name) || passes(it.key_oid, &it.key_name()));
        passing.map(|(at, _)| at).collect()
    }

    /// The column with the OID, which is the cast of that field.
    fn oid_column(&self) -> Option<Slot> {
        let field = self.identity[0]?;
        self.node.ops.iter().find_map(|op| match op {
            Op::Let(slot, program) if program.slots().eq([field]) => Some(*slot),
            _ => None,
        })
    }

    /// For each equality with its OID in a join that drops its unmatched rows: the scans with the other OID.
    fn partners<'s>(&self, node: &Node, scans: &'s [Self]) -> Vec<Vec<&'s Self>> {
        let Source::Weighted(Weighted::Join(join)) = &*node.source else { return Vec::new() };
        let sides = match join.kind {
            TableJoinKind::Inner => 0..2,
            TableJoinKind::Left | TableJoinKind::Mark(_) => 1..2,
            TableJoinKind::Full => 0..0,
        };
        let mut found = Vec::new();
        for side in sides.filter(|side| self.is_only_joined_in(&join.inputs[*side])) {
            let pairs = join.keys[side].slots.iter().zip(&join.keys[1 - side].slots);
            for ((own, other), matches_null) in pairs.zip(&join.matches_null) {
                if Some(*own) == self.oid_column() && !matches_null {
                    found.push(scans.iter().filter(|it| it.oid_column() == Some(*other)).collect());
                }
            }
        }
        found.retain(|partners: &Vec<_>| !partners.is_empty());
        found
    }

    /// Whether its rows reach a node only through joins, so that no row of a table affects those of another.
    fn is_only_joined_in(&self, node: &Node) -> bool {
        match &*node.source {
            Source::Weighted(Weighted::Source(rows)) => {
                std::ptr::eq(&raw const rows.input, self.node)
            }
            Source::Weighted(Weighted::Join(join)) => {
                join.inputs.iter().any(|input| self.is_only_joined_in(input))
            }
            _ => false,
        }
    }
}

/// The columns of `SELECT *`.
fn columns_of(
    table: &Table,
    tree: &Tree,
    now: Timestamp,
    catalog: &dyn Catalog,
) -> Result<Vec<Column>, SqlError> {
    if let Some(columns) = table.declared_columns(Rules::of_query(catalog)) {
        return Ok(columns);
    }
    let parsed = parse(&format!("SELECT * FROM public.\"{}\"", table.topic.replace('"', "\"\"")))?;
    let [Statement::Select { query, .. }] = &parsed[..] else { unreachable!("the name is quoted") };
    let purpose = Purpose::Describe(Inferred::new(&[]));
    let lacks_input = |error: &SqlError| {
        matches!(error.state, SqlState::InsufficientPrivilege | SqlState::UndefinedTable)
    };
    match bind_query(query, tree.options.clone(), (now, true), catalog, purpose) {
        Ok((_, signature)) => Ok(signature.columns),
        // A view has no columns for a user who may not read its inputs, or after one of them was deleted.
        Err(error) if table.kind == ObjectKind::View && lacks_input(&error) => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}
