//! The part of PostgreSQL's catalog that its clients read.
//!
//! Each relation is a declared table over a topic that exists only within a run. So it needs no operator of
//! its own. Only queries can read it.

pub(crate) mod functions;
pub(crate) mod names;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value as Json, json};
use vltava_protocol::record::partitioner::murmur2;

use crate::ast::ObjectKind;
use crate::catalog::{Catalog, TopicInfo};
use crate::column::{Column, ColumnType};
use crate::declaration::Declaration;
use crate::error::{SqlError, SqlState};

/// The name of the only database, and of the owner of everything in it.
const DATABASE: &str = "vltava";
/// The schema of all topics.
const SCHEMA: &str = "public";
const TOPIC_PREFIX: &str = "__pg_catalog.";

/// These numbers are the same as in PostgreSQL.
const OWNER_OID: u32 = 10;
const CATALOG_OID: u32 = 11;
const SCHEMA_OID: u32 = 2200;
const FIRST_TABLE_OID: u32 = 16_384;
const UTF8: i64 = 6;

/// A relation of the catalog.
pub(crate) struct Relation {
    name: &'static str,
    /// As in `CREATE TABLE`.
    columns: &'static str,
    rows: Rows,
}

/// How the rows of a relation are computed. Each is an array with the values of all columns.
enum Rows {
    Constant(fn() -> Vec<Json>),
    PerTable(fn(&Table) -> Option<Json>),
    /// It gets the position of a column, from 1.
    PerColumn(fn(&Table, usize, &Column) -> Json),
}

/// A topic or a plain view that the user may describe.
pub(crate) struct Table {
    pub(crate) oid: u32,
    pub(crate) name: String,
    /// For a plain view, this is its name.
    pub(crate) topic: String,
    pub(crate) kind: ObjectKind,
}

/// The tables whose columns a query lists, each with the columns of `SELECT *`.
pub(crate) type TableColumns = Vec<(Table, Vec<Column>)>;

static RELATIONS: [Relation; 9] = [
    Relation {
        name: "pg_database",
        columns: "oid bigint, datname text, datdba bigint, encoding integer, datlocprovider text, \
            datcollate text, datctype text, daticulocale text, datacl jsonb",
        rows: Rows::Constant(|| {
            vec![json!([1, DATABASE, OWNER_OID, UTF8, "c", "C", "C", null, null])]
        }),
    },
    Relation {
        name: "pg_namespace",
        columns: "oid bigint, nspname text, nspowner bigint",
        rows: Rows::Constant(|| {
            vec![
                json!([CATALOG_OID, "pg_catalog", OWNER_OID]),
                json!([SCHEMA_OID, SCHEMA, OWNER_OID]),
            ]
        }),
    },
    Relation {
        name: "pg_type",
        columns: "oid bigint, typname text, typnamespace bigint, typtype text, typdelim text, \
            typarray bigint, typinput text",
        rows: Rows::Constant(|| {
            let rows = |ty: ColumnType| {
                let (name, array) = (ty.internal_name(), ty.array().oid());
                [
                    json!([ty.oid(), name, CATALOG_OID, "b", ",", array, format!("{name}_in")]),
                    json!([array, format!("_{name}"), CATALOG_OID, "b", ",", 0, "array_in"]),
                ]
            };
            ColumnType::scalars().flat_map(rows).collect()
        }),
    },
    Relation {
        name: "pg_class",
        columns: "oid bigint, relname text, relnamespace bigint, relowner bigint, relam bigint, \
            relkind text, relpersistence text",
        rows: Rows::PerTable(|table| {
            let kind = match table.kind {
                ObjectKind::Table => "r",
                ObjectKind::View => "v",
                ObjectKind::MaterializedView => "m",
            };
            Some(json!([table.oid, table.name, SCHEMA_OID, OWNER_OID, 0, kind, "p"]))
        }),
    },
    Relation {
        name: "pg_attribute",
        columns: "attrelid bigint, attname text, atttypid bigint, attnum smallint, atttypmod integer, \
            attnotnull boolean, attisdropped boolean",
        rows: Rows::PerColumn(|table, position, column| {
            json!([table.oid, column.name, column.ty.oid(), position, -1, false, false])
        }),
    },
    Relation { name: "pg_am", columns: "oid bigint, amname text", rows: Rows::Constant(Vec::new) },
    Relation {
        name: "pg_extension",
        columns: "extname text, extversion text",
        rows: Rows::Constant(Vec::new),
    },
    Relation {
        name: "information_schema.tables",
        columns: "table_catalog text, table_schema text, table_name text, table_type text",
        rows: Rows::PerTable(|table| {
            let kind = match table.kind {
                ObjectKind::Table => "BASE TABLE",
                ObjectKind::View => "VIEW",
                // The standard has none, so PostgreSQL does not list them here either.
                ObjectKind::MaterializedView => return None,
            };
            Some(json!([DATABASE, SCHEMA, table.name, kind]))
        }),
    },
    Relation {
        name: "information_schema.columns",
        columns: "table_catalog text, table_schema text, table_name text, column_name text, \
            ordinal_position integer, is_nullable text, data_type text, udt_name text",
        rows: Rows::PerColumn(|table, position, column| {
            let (ty, own) = (column.ty, column.ty.internal_name());
            let (name, own) = match ty {
                ColumnType::Array(_) => ("ARRAY", format!("_{own}")),
                _ => (ty.name(), own.to_owned()),
            };
            json!([DATABASE, SCHEMA, table.name, column.name, position, "YES", name, own])
        }),
    },
];

impl Relation {
    /// The properties of each relation's topic.
    pub(crate) const TOPIC: TopicInfo = TopicInfo { partitions: 1, is_table: true };

    pub(crate) fn named(name: &str) -> Option<&'static Self> {
        RELATIONS.iter().find(|it| it.name.eq_ignore_ascii_case(name))
    }

    pub(crate) fn of_topic(topic: &str) -> Option<&'static Self> {
        Self::named(topic.strip_prefix(TOPIC_PREFIX)?)
    }

    pub(crate) fn declaration(&self) -> Declaration {
        let Self { name, columns, .. } = self;
        let text = format!("CREATE TABLE {name} ({columns}) WITH (topic = '{TOPIC_PREFIX}{name}')");
        Declaration::parse(&text).expect("the declarations of the catalog are valid")
    }

    pub(crate) fn lists_columns(&self) -> bool {
        matches!(self.rows, Rows::PerColumn(_))
    }

    /// Its rows as JSON objects.
    pub(crate) fn rows(
        &self,
        catalog: &dyn Catalog,
        listed: &TableColumns,
    ) -> impl Iterator<Item = String> {
        let rows: Box<dyn Iterator<Item = Json> + '_> = match self.rows {
            Rows::Constant(rows) => Box::new(rows().into_iter()),
            Rows::PerTable(row) => {
                Box::new(tables(catalog).into_iter().filter_map(move |it| row(&it)))
            }
            Rows::PerColumn(row) => Box::new(listed.iter().flat_map(move |(table, columns)| {
                columns.iter().enumerate().map(move |(at, column)| row(table, at + 1, column))
            })),
        };
        let columns = self.declaration().columns;
        rows.map(move |row| {
            let fields: BTreeMap<_, _> =
                columns.iter().enumerate().map(|(at, (name, _))| (name, &row[at])).collect();
            json!(fields).to_string()
        })
    }
}

/// Whether a topic that a query reads is a relation of the catalog. The run has its records already, and
/// needs no permission for them.
pub fn is_catalog_topic(topic: &str) -> bool {
    Relation::of_topic(topic).is_some()
}

/// Turns the error for an unknown name into one for a part of the catalog that is not supported.
pub(crate) fn unsupported(error: SqlError) -> SqlError {
    let help = "only a part of PostgreSQL's catalog is supported: SHOW TOPICS lists the topics, and \
        DESCRIBE name shows the columns of one";
    SqlError { help: help.to_owned(), ..error }.with_state(SqlState::FeatureNotSupported)
}

/// The visible topics and plain views, without the topics for the errors of materialized views.
pub(crate) fn tables(catalog: &dyn Catalog) -> Vec<Table> {
    let mut tables = Vec::new();
    let mut oids = BTreeSet::new();
    let mut spare_oid: u32 = 3 << 29;
    let topics =
        catalog.topic_names().into_iter().filter_map(|topic| match catalog.view_owning(&topic) {
            Some(view) => (view == topic).then_some((topic, ObjectKind::MaterializedView)),
            None => Some((topic, ObjectKind::Table)),
        });
    let views = catalog.view_names().into_iter().map(|name| (name, ObjectKind::View));
    for (topic, kind) in topics.chain(views) {
        // A hash of the name is the same on all nodes, and stays when other topics are created.
        let mut oid = FIRST_TABLE_OID + murmur2(topic.as_bytes()).unsigned_abs() / 2;
        if !oids.insert(oid) {
            oid = spare_oid;
            spare_oid += 1;
        }
        let text = catalog.declaration_text(&topic).unwrap_or_default();
        let name = Declaration::name_in(&text).unwrap_or(&topic).to_owned();
        tables.push(Table { oid, name, topic, kind });
    }
    tables
}
