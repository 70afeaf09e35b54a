//! What one query sees of the cluster: the tables and views that its user may describe, and its settings.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use vltava_protocol::record::partitioner::murmur2;

use super::identifiers::quote;
use super::types;
use crate::ast::{ObjectKind, Statement};
use crate::catalog::{Catalog, Reserved, ViewDefinition};
use crate::column::{Column, ColumnType, Modifier};
use crate::declaration::Declaration;
use crate::error::SqlError;
use crate::rules::Rules;
use crate::syntax::parse;

/// Smaller OIDs belong to PostgreSQL's own objects.
const FIRST_TABLE_OID: u32 = 16_384;
/// An estimate of the memory of a table in a snapshot and its maps, without its texts.
const TABLE_BYTES: usize = size_of::<Table>() + 256;
/// An estimate of how many times as large as its text a parsed declaration is, together with that text.
const PARSED_FACTOR: usize = 8;

/// All relations and functions of a query use the same snapshot, so they agree with each other.
#[derive(Default)]
pub(crate) struct Snapshot {
    pub(crate) tables: Vec<Table>,
    /// The positions of the tables, also by the OIDs of their indexes.
    by_oid: BTreeMap<u32, usize>,
    by_name: BTreeMap<String, usize>,
    pub(super) settings: Arc<BTreeMap<String, String>>,
    /// It covers the tables with all that they compute later, except for their columns.
    _memory: Option<Reserved>,
}

/// A topic or a plain view that the user may describe.
pub(crate) struct Table {
    pub(crate) oid: u32,
    /// The OID of its primary key and of the index of that key, if it has one.
    pub(crate) key_oid: u32,
    pub(crate) name: String,
    /// For a plain view, this is its name.
    pub(crate) topic: String,
    pub(crate) kind: ObjectKind,
    pub(crate) is_readable: bool,
    pub(super) is_writable: bool,
    /// The columns of `SELECT *`. They are set only if the query needs them.
    pub(crate) columns: OnceLock<Vec<Column>>,
    /// It is set only if the query needs it.
    pub(super) bytes: OnceLock<u64>,
    pub(super) definition: Option<ViewDefinition>,
    declaration_text: String,
    /// Most queries need only a few of thousands of declarations, so each is parsed when it is needed.
    declaration: OnceLock<Option<Declaration>>,
    /// A function can ask for it in each row, and that of a materialized view must be parsed.
    query_text: OnceLock<Option<String>>,
}

impl Snapshot {
    /// Fails if the user has no memory for it. The error has no position.
    pub(crate) fn new(catalog: &dyn Catalog) -> Result<Self, SqlError> {
        let mut tables = tables(catalog);
        let (mut by_oid, mut by_name) = (BTreeMap::new(), BTreeMap::new());
        for (at, table) in tables.iter_mut().enumerate() {
            table.is_readable = catalog.may_read(&table.topic);
            if table.kind == ObjectKind::Table {
                table.is_writable = catalog.may_write(&table.topic);
            } else {
                table.definition = catalog.definition(&table.topic);
            }
            by_oid.extend([(table.oid, at), (table.key_oid, at)]);
            by_name.extend([(table.name.clone(), at), (table.topic.clone(), at)]);
        }
        let memory = catalog.reserve(tables.iter().map(Table::memory_bytes).sum())?;
        Ok(Self { tables, by_oid, by_name, settings: catalog.settings(), _memory: Some(memory) })
    }

    /// Finds the sizes of the tables that the user may read.
    pub(crate) fn measure(&self, catalog: &dyn Catalog) {
        for table in self.tables.iter().filter(|it| it.is_readable) {
            let bytes = match table.kind {
                ObjectKind::View => Some(0),
                _ => catalog.size(&table.topic).map(|size| size.bytes),
            };
            if let Some(bytes) = bytes {
                table.bytes.get_or_init(|| bytes);
            }
        }
    }

    pub(super) fn table(&self, oid: u32) -> Option<&Table> {
        self.by_oid.get(&oid).map(|at| &self.tables[*at]).filter(|it| it.oid == oid)
    }

    /// The table whose primary key has this OID.
    pub(super) fn table_of_key(&self, oid: u32) -> Option<&Table> {
        let table = self.by_oid.get(&oid).map(|at| &self.tables[*at]);
        table.filter(|it| it.key_oid == oid && !it.key().is_empty())
    }

    pub(super) fn named(&self, name: &str) -> Option<&Table> {
        self.by_name.get(name).map(|at| &self.tables[*at])
    }

    /// Whether the user may read a table. For a plain view, that includes all its visible inputs.
    pub(crate) fn may_query(&self, table: &Table) -> bool {
        let (mut left, mut seen) = (vec![table], BTreeSet::new());
        while let Some(table) = left.pop() {
            if !table.is_readable {
                return false;
            }
            if table.kind == ObjectKind::View && seen.insert(table.oid) {
                let inputs = table.definition.iter().flat_map(|it| &it.inputs);
                left.extend(inputs.filter_map(|name| self.named(name)));
            }
        }
        true
    }

    /// The user of the session. Only a connection to the PostgreSQL port has one.
    pub(super) fn user(&self) -> Option<&str> {
        self.settings.get("session_authorization").map(String::as_str)
    }
}

impl Table {
    /// Its names and the text of its query each have a second copy.
    fn memory_bytes(&self) -> usize {
        let definition = self.definition.as_ref().map_or(0, |it| {
            it.text.len()
                + it.inputs.iter().map(|name| size_of::<String>() + name.len()).sum::<usize>()
        });
        let texts = self.name.len() + self.topic.len() + definition;
        TABLE_BYTES + 2 * texts + PARSED_FACTOR * self.declaration_text.len()
    }

    /// `None` if it has no valid declaration, or if the user may not read it.
    pub(super) fn declaration(&self) -> Option<&Declaration> {
        let has_text = self.is_readable && !self.declaration_text.is_empty();
        let parse = || has_text.then(|| Declaration::parse(&self.declaration_text).ok()).flatten();
        self.declaration.get_or_init(parse).as_ref()
    }

    /// The columns of its primary key. As in PostgreSQL, a materialized view has none. Otherwise, dbt would
    /// drop its index.
    pub(crate) fn key(&self) -> &[String] {
        let table = (self.kind == ObjectKind::Table).then(|| self.declaration()).flatten();
        table.map_or(&[], |it| &it.primary_key)
    }

    /// The name of its primary key, and of the index of that key.
    pub(crate) fn key_name(&self) -> String {
        format!("{}_pkey", self.name)
    }

    /// The columns of its primary key as in a statement.
    pub(super) fn key_list(&self) -> String {
        self.key().iter().map(|name| quote(name)).collect::<Vec<_>>().join(", ")
    }

    /// The statement that would create the index of its primary key.
    pub(super) fn index_statement(&self, has_schema: bool) -> String {
        let (index, schema) = (quote(&self.key_name()), if has_schema { "public." } else { "" });
        let (table, columns) = (quote(&self.name), self.key_list());
        format!("CREATE UNIQUE INDEX {index} ON {schema}{table} USING btree ({columns})")
    }

    /// Its columns with their positions, from 1.
    pub(super) fn numbered_columns(&self) -> impl Iterator<Item = (usize, &Column)> {
        (1..).zip(self.columns.get().into_iter().flatten())
    }

    /// The same for the columns of its primary key, in the order of that key.
    pub(super) fn key_columns(&self) -> impl Iterator<Item = (usize, &Column)> {
        self.key().iter().filter_map(|name| self.numbered_columns().find(|it| it.1.name == *name))
    }

    /// A statement's result can have NULL in its key.
    pub(super) fn is_not_null(&self, column: &str) -> bool {
        self.declaration().filter(|it| !it.is_derived()).is_some_and(|table| {
            table.not_null.contains(column) || table.primary_key.iter().any(|it| it == column)
        })
    }

    pub(crate) fn has_defaults(&self) -> bool {
        self.declaration().is_some_and(|it| !it.defaults.is_empty())
    }

    /// The default of a column. As in PostgreSQL, a text in quotes has a cast.
    pub(super) fn default_of(&self, column: &Column) -> Option<String> {
        let text = self.declaration()?.default_of(&column.name).filter(|it| it != "NULL")?;
        let ty = types::format(column.type_oid(), -1)?;
        Some(if text.ends_with('\'') { format!("{text}::{ty}") } else { text })
    }

    /// The columns of `SELECT *`, if its declaration gives all their types.
    pub(crate) fn declared_columns(&self, rules: Rules) -> Option<Vec<Column>> {
        let table = self.declaration().filter(|it| it.has_all_columns() && rules.applies(it))?;
        let columns = table.columns.iter().map(|(name, written)| {
            let ty = ColumnType::named(&table.cast_to(written))?;
            let modifier = Modifier::of(written).fitting(ty, rules.has_typed_values);
            Some(Column { modifier, ..Column::new(name, ty) })
        });
        columns.collect()
    }

    /// The query of a view, if the user may see it.
    pub(super) fn query_text(&self) -> Option<String> {
        self.query_text.get_or_init(|| self.find_query_text()).clone()
    }

    fn find_query_text(&self) -> Option<String> {
        let text = &self.definition.as_ref()?.text;
        if self.kind == ObjectKind::View {
            return Some(format!("{text};"));
        }
        let Statement::CreatePipeline(create) = parse(text).ok()?.pop()? else { return None };
        Some(format!("{};", create.view?.query_text))
    }
}

/// The visible topics and plain views, without the topics for the errors of materialized views. Nothing is
/// known yet of their permissions.
pub(crate) fn tables(catalog: &dyn Catalog) -> Vec<Table> {
    let mut oids = BTreeSet::new();
    let mut spare_oid: u32 = 3 << 29;
    let mut oid_of = |name: &str| {
        // A hash of the name is the same on all nodes, and stays when other topics are created.
        let oid = FIRST_TABLE_OID + murmur2(name.as_bytes()).unsigned_abs() / 2;
        if oids.insert(oid) {
            return oid;
        }
        spare_oid += 1;
        spare_oid
    };
    let topics =
        catalog.topic_names().into_iter().filter_map(|topic| match catalog.view_owning(&topic) {
            Some(view) => (view == topic).then_some((topic, ObjectKind::MaterializedView)),
            None => Some((topic, ObjectKind::Table)),
        });
    let views = catalog.view_names().into_iter().map(|name| (name, ObjectKind::View));
    let tables = topics.chain(views).map(|(topic, kind)| {
        let declaration_text = catalog.declaration_text(&topic).unwrap_or_default();
        Table {
            oid: oid_of(&topic),
            key_oid: oid_of(&format!("key of {topic}")),
            name: Declaration::name_in(&declaration_text).unwrap_or(&topic).to_owned(),
            topic,
            kind,
            is_readable: false,
            is_writable: false,
            columns: OnceLock::new(),
            bytes: OnceLock::new(),
            definition: None,
            declaration_text,
            declaration: OnceLock::new(),
            query_text: OnceLock::new(),
        }
    });
    tables.collect()
}
