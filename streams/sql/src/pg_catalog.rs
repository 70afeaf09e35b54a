//! PostgreSQL's catalog.
//!
//! Each relation is a declared table over a topic that exists only within a run. So it needs no operator of
//! its own. Only queries can read it. `relations.txt` has the columns of all relations.
//!
//! **Invariant:** rows and functions know the cluster only through a [`Snapshot`], which has nothing that the
//! user may not see.

pub(crate) mod functions;
mod identifiers;
mod information_schema;
pub(crate) mod names;
mod rows;
mod snapshot;
mod types;

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use serde_json::{Map, Value as Json};

use crate::catalog::{Reserved, TopicInfo};
use crate::column::ColumnType;
use crate::declaration::Declaration;
use crate::error::{Span, SqlError, SqlState};
pub(crate) use snapshot::{Snapshot, Table, tables};

/// The name of the only database, and of the owner of everything in it.
const DATABASE: &str = "vltava";
/// The schema of all topics.
const SCHEMA: &str = "public";
const TOPIC_PREFIX: &str = "__pg_catalog.";
/// The column that has the OID of its relation. Each relation has it, but `*` omits it.
pub(crate) const TABLE_OID: &str = "tableoid";

/// These numbers are the same as in PostgreSQL.
const OWNER_OID: u32 = 10;
const CATALOG_OID: u32 = 11;
const SCHEMA_OID: u32 = 2200;
const SCHEMAS: [(u32, &str); 3] =
    [(CATALOG_OID, "pg_catalog"), (SCHEMA_OID, SCHEMA), (13_000, "information_schema")];
const UTF8: i64 = 6;

static RELATIONS: LazyLock<Vec<Relation>> = LazyLock::new(|| {
    let text = include_str!("pg_catalog/relations.txt").replace("\n ", "");
    text.lines().filter(|it| !it.is_empty() && !it.starts_with('#')).map(Relation::new).collect()
});

/// A relation of the catalog.
pub(crate) struct Relation {
    pub(crate) name: String,
    oid: u32,
    pub(crate) declaration: Declaration,
    /// The columns whose types behave differently from those that they are declared with.
    pub(crate) special_columns: Vec<(String, SpecialType)>,
    /// The values of the columns that are never NULL, unless a row sets them.
    defaults: Map<String, Json>,
    pub(crate) rows: Rows,
}

/// A type that only the catalog has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SpecialType {
    /// `int2vector` or `oidvector`: an array whose subscripts start at 0.
    Vector,
    /// An array that is cast from a vector. It keeps the subscripts, but has the text of an array.
    CastVector,
    /// The result of a cast to this type, such as `regclass`. It is a name, but is compared as an OID.
    Object(&'static str),
    /// `regproc`: the name of a function, or `-`, which equals 0.
    Function,
    /// `name`, which differs from `text` only in the type of its arrays.
    Name,
    /// `name[]`. Some clients parse it themselves, and fail on a `text[]`.
    Names,
}

/// How the rows of a relation are computed. Each is an object with the columns that differ from their
/// defaults.
#[derive(Clone, Copy)]
pub(crate) enum Rows {
    /// It lists a kind of object that does not exist here.
    Empty,
    Global(fn(&Snapshot) -> Vec<Json>),
    PerTable(PerTable),
}

/// Rows that each describe one table or its index.
#[derive(Clone, Copy)]
pub(crate) struct PerTable {
    /// The columns with the OID and with the name of that table or index. Either may be empty.
    pub(crate) identity: [&'static str; 2],
    pub(crate) needs: Needs,
    rows: fn(&Snapshot, &Table) -> Vec<Json>,
}

/// What must be known of a table to compute its rows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Needs {
    Nothing,
    /// Its columns, if it has a primary key.
    Key,
    /// Its columns, if one of them has a default.
    Defaults,
    Columns,
}

/// What a query gets from the catalog.
#[derive(Default)]
pub(crate) struct Listing {
    pub(crate) snapshot: Arc<Snapshot>,
    /// For each relation, the positions of the tables whose rows the query may need.
    pub(crate) chosen: BTreeMap<&'static str, Vec<usize>>,
    /// It covers the columns of those tables.
    pub(crate) memory: Vec<Reserved>,
    /// They name the tables that are listed without their columns.
    pub(crate) warnings: Vec<String>,
}

impl Relation {
    /// The properties of each relation's topic.
    pub(crate) const TOPIC: TopicInfo = TopicInfo { partitions: 1, is_table: true };

    /// Reads an entry of `relations.txt`.
    fn new(entry: &str) -> Self {
        let mut words = entry.split_whitespace();
        let name = words.next().expect("the line is not empty");
        let oid: u32 =
            words.next().and_then(|it| it.parse().ok()).expect("an OID follows the name");
        let mut declaration = Declaration::plain(&format!("{TOPIC_PREFIX}{name}"));
        let mut special_columns = Vec::new();
        let mut defaults = Map::from_iter([(TABLE_OID.to_owned(), Json::from(oid))]);
        for word in words {
            let (column, written) = word.split_once(':').expect("each column has a type");
            let own = written.trim_end_matches('!');
            let ty = types::column_type(own).expect("each type is known");
            declaration.columns.push((column.to_owned(), ty.written(Span::default())));
            let special = match own {
                "int2vector" | "oidvector" => Some(SpecialType::Vector),
                "regproc" => Some(SpecialType::Function),
                "name" => Some(SpecialType::Name),
                _ => None,
            };
            special_columns.extend(special.map(|it| (column.to_owned(), it)));
            if own != written {
                let default = match ty {
                    ColumnType::Boolean => false.into(),
                    ColumnType::Text => if own == "regproc" { "-" } else { "" }.into(),
                    ColumnType::Array(_) => Json::Array(Vec::new()),
                    _ => 0.into(),
                };
                defaults.insert(column.to_owned(), default);
            }
        }
        let rows = name.strip_prefix("information_schema.");
        let rows = rows.map_or_else(|| rows::of(name), information_schema::rows_of);
        Self { name: name.to_owned(), oid, declaration, special_columns, defaults, rows }
    }

    pub(crate) fn named(name: &str) -> Option<&'static Self> {
        RELATIONS.iter().find(|it| it.name.eq_ignore_ascii_case(name))
    }

    pub(crate) fn of_topic(topic: &str) -> Option<&'static Self> {
        Self::named(topic.strip_prefix(TOPIC_PREFIX)?)
    }

    /// Its rows as JSON objects.
    pub(crate) fn rows<'l>(&'l self, listing: &'l Listing) -> impl Iterator<Item = String> {
        let snapshot = &*listing.snapshot;
        let rows: Box<dyn Iterator<Item = Json> + 'l> = match self.rows {
            Rows::Empty => Box::new(std::iter::empty()),
            Rows::Global(rows) => Box::new(rows(snapshot).into_iter()),
            Rows::PerTable(PerTable { rows, .. }) => {
                let chosen = listing.chosen.get(self.name.as_str()).into_iter().flatten();
                Box::new(chosen.flat_map(move |at| rows(snapshot, &snapshot.tables[*at])))
            }
        };
        rows.map(|row| {
            let mut fields = self.defaults.clone();
            let Json::Object(own) = row else { unreachable!("each row is an object") };
            fields.extend(own);
            Json::Object(fields).to_string()
        })
    }
}

impl Rows {
    fn per_table(
        identity: [&'static str; 2],
        needs: Needs,
        rows: fn(&Snapshot, &Table) -> Vec<Json>,
    ) -> Self {
        Self::PerTable(PerTable { identity, needs, rows })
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
