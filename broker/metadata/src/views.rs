//! Plain views, and the relations that SQL owns.
//!
//! A *relation* is a plain view or a topic, and both kinds have random ids of the same type. A plain view is
//! only a stored query. A *materialized view* is a [statement](crate::statements) that owns its topics for
//! as long as it is not being dropped. No setting of a topic says that SQL owns it, because clients and
//! mirrors can set any setting.
//!
//! **Invariant:** no plain view has the name of a topic, or the name that a topic is declared with.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use vltava_protocol::ids::{Offset, TopicId};

use crate::config::layers::Overrides;
use crate::config::topic::{INDEX, INDEX_COLUMNS, INDEX_KEY, ROWS, ROWS_TABLE, TABLE};
use crate::statements::{self, Phase, Statement, Statements, base_name};

/// What follows the name of a materialized view in that of its topic for errors.
pub const ERRORS_SUFFIX: &str = ".errors";
/// The memory of a view's entry, without its texts.
const ENTRY_BYTES: usize = 256;

/// The id of a plain view or of a topic.
pub type RelationId = TopicId;

/// A plain view.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct View {
    pub name: String,
    /// The user who has defined it, such as `User:ada`. It counts toward that user's limits, but is read with
    /// the permissions of the reader.
    pub owner: String,
    /// The version of the language in which its text is meant.
    pub dialect: u16,
    pub definition: Definition,
    /// The relation behind each name in its text. A topic may have been deleted since.
    pub inputs: BTreeMap<String, RelationId>,
}

/// The query of a plain view.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Definition {
    /// The query after `AS`, as it was written.
    pub text: String,
    /// The list of names before `AS`.
    pub aliases: Vec<String>,
    /// Its columns when it was defined.
    pub columns: Vec<Column>,
}

/// The name of a column, and that of its type.
pub type Column = (String, String);

/// A plain view as it was when a statement was created.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ViewCopy {
    pub id: RelationId,
    pub definition: Definition,
    /// For each name in its text, the name that the view or the topic behind it had then.
    pub inputs: BTreeMap<String, String>,
}

/// What the readers of a materialized view rely on.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ViewResult {
    /// The `CREATE TABLE` of its topic.
    pub declaration: String,
    pub columns: Vec<Column>,
    /// The columns of its primary key, if it has one.
    pub key: Vec<String>,
    /// Whether it has at most one row. A join with it then keeps the key of the other side.
    pub has_one_row: bool,
    /// Whether it has a `*` whose fields are not among its columns.
    pub has_other_columns: bool,
}

/// The views that one `DROP` removes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DroppedViews {
    pub plain: BTreeSet<RelationId>,
    /// Their statements enter [`Phase::Dropping`], with this `revision`.
    pub materialized: BTreeSet<String>,
    pub revision: Offset,
}

/// A view or a pipeline that needs a relation. It has its name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Dependent {
    View(String),
    Materialized(String),
    Pipeline(String),
}

/// The plain views of a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Views {
    by_id: BTreeMap<RelationId, Arc<View>>,
    ids: BTreeMap<String, RelationId>,
}

impl Views {
    pub fn get(&self, id: RelationId) -> Option<&Arc<View>> {
        self.by_id.get(&id)
    }

    pub fn named(&self, name: &str) -> Option<(RelationId, &Arc<View>)> {
        let id = *self.ids.get(name)?;
        Some((id, &self.by_id[&id]))
    }

    /// All views, in the order of their names.
    pub fn all(&self) -> impl ExactSizeIterator<Item = (RelationId, &Arc<View>)> {
        self.ids.values().map(|id| (*id, &self.by_id[id]))
    }

    /// Adds or changes a view. No other one may have its name.
    pub(crate) fn insert(&mut self, id: RelationId, view: View) {
        self.remove(id);
        self.ids.insert(view.name.clone(), id);
        self.by_id.insert(id, Arc::new(view));
    }

    pub(crate) fn remove(&mut self, id: RelationId) {
        if let Some(view) = self.by_id.remove(&id) {
            self.ids.remove(&view.name);
        }
    }
}

impl View {
    /// The size that counts toward the limits.
    pub fn bytes(&self) -> usize {
        self.definition.bytes() + self.inputs.keys().map(String::len).sum::<usize>()
    }
}

impl Definition {
    fn bytes(&self) -> usize {
        let aliases: usize = self.aliases.iter().map(String::len).sum();
        ENTRY_BYTES + self.text.len() + aliases + bytes_of(&self.columns)
    }
}

impl ViewCopy {
    pub(crate) fn bytes(&self) -> usize {
        let names = self.inputs.iter().map(|(written, name)| written.len() + name.len());
        self.definition.bytes() + names.sum::<usize>()
    }
}

impl ViewResult {
    /// Whether it has the key and the columns of `old`, and perhaps more columns after them.
    pub fn extends(&self, old: &Self) -> bool {
        self.key == old.key
            && self.columns.starts_with(&old.columns)
            && (self.has_one_row || !old.has_one_row)
            && (self.has_other_columns || !old.has_other_columns)
    }

    /// The settings of its topic that only the view can change.
    pub fn settings(&self) -> [(&'static str, String); 5] {
        // The setting cannot list other names. Without any, only conditions on `_key` use the index.
        let is_plain = |name: &String| !name.contains(',') && name.trim() == name;
        let indexed = if self.key.iter().all(is_plain) { &self.key[..] } else { &[] };
        [
            ("cleanup.policy", "compact".to_owned()),
            (ROWS, ROWS_TABLE.to_owned()),
            (TABLE, self.declaration.clone()),
            (INDEX, INDEX_KEY.to_owned()),
            (INDEX_COLUMNS, indexed.join(",")),
        ]
    }

    pub(crate) fn bytes(&self) -> usize {
        self.declaration.len() + bytes_of(&self.columns)
    }
}

impl DroppedViews {
    /// Stops the statements of the materialized views, and their rebuilds.
    pub(crate) fn stop(&self, all: &mut Arc<Statements>) {
        for name in &self.materialized {
            let dropping = |statement: &Arc<Statement>| Statement {
                revision: self.revision,
                phase: Phase::Dropping,
                ..Statement::clone(statement)
            };
            let state = all.get(name).map(dropping);
            statements::apply(all, name.clone(), state);
        }
    }
}

impl Dependent {
    /// The view or the pipeline that a statement belongs to.
    pub fn of_statement(name: &str, statement: &Statement) -> Self {
        let name = base_name(name).to_owned();
        if statement.uses.is_view { Self::Materialized(name) } else { Self::Pipeline(name) }
    }

    pub fn name(&self) -> &str {
        let (Self::View(name) | Self::Materialized(name) | Self::Pipeline(name)) = self;
        name
    }

    /// Its kind in SQL, in lower case.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::View(_) => "view",
            Self::Materialized(_) => "materialized view",
            Self::Pipeline(_) => "pipeline",
        }
    }
}

/// The name by which SQL finds a topic with these settings, if it is declared. It is the same as that of
/// `vltava_sql::Declaration::name_in`.
pub(crate) fn declared_name(config: &Overrides) -> Option<&str> {
    let text = config.get(TABLE)?.trim().strip_prefix("CREATE TABLE \"")?;
    text.split_once('"').filter(|(_, rest)| rest.starts_with(' ')).map(|(name, _)| name)
}

fn bytes_of(columns: &[Column]) -> usize {
    columns.iter().map(|(name, ty)| name.len() + ty.len()).sum()
}
