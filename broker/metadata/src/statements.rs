//! The SQL statements that the cluster runs as pipelines: the newest text of each name, not a log of
//! commands.
//!
//! This crate does not parse them. A record lists what its statement uses, so that permissions and cycles are
//! decided from the metadata alone, also for a text that no longer binds.
//!
//! ```text
//! CREATE ──> Running ── DROP ──> Dropping ── offsets and internal topics are deleted ──> no record
//!             │   ▲
//!   its rebuild   └── it takes the text and the state of the rebuild, whose record is dropped
//!   has caught up │
//!             ▼   │
//!           Switching
//! ```
//!
//! A *rebuild* is a statement of its own, with a [generated name](rebuild_name).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use vltava_protocol::ids::{CHANGELOG_PREFIX, Offset, REPARTITION_PREFIX, RESULTS_PREFIX, TopicId};

use crate::views::{ViewCopy, ViewResult};

/// What separates the name of a pipeline from the number of its rebuild.
pub const REBUILD_INFIX: &str = "--rebuild-";

/// All statements of a cluster, by the names of their pipelines.
pub type Statements = BTreeMap<String, Arc<Statement>>;

/// A statement, and how far it is in its life.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Statement {
    /// The end of the metadata log when this state was decided. It differs after every change.
    pub revision: Offset,
    pub phase: Phase,
    /// `CREATE PIPELINE …`, as it was written.
    pub text: String,
    /// The version of the language in which the text is meant.
    pub dialect: u16,
    /// The user with whose permissions it runs, as
    /// [`Caller::to_setting`](crate::security::Caller::to_setting).
    pub owner: String,
    pub uses: Uses,
    /// The name that its internal topics have: its own, or that of the rebuild whose state it has taken.
    pub namespace: String,
    /// Whether it counts against the quotas of its owner, as all statements do that are defined from cluster
    /// version 6 on. The quotas were not chosen for older ones, which could fall behind the retention of
    /// their inputs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_charged: bool,
}

/// How far a statement is in its life.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Phase {
    /// Every node runs it, unless it is paused or cannot start.
    Running,
    /// It has stopped, and its table is being brought to the rows of its rebuild.
    Switching,
    /// It has stopped, and its offsets and internal topics are being deleted.
    Dropping,
}

/// The topics, schemas, secrets and workers that a statement names.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Uses {
    /// Its inputs, with their numbers of partitions when it was created. It is always bound with these, so
    /// that all nodes have the same topology, whenever they start it.
    pub reads: BTreeMap<String, i32>,
    /// Its outputs, including those for rejected records.
    pub writes: BTreeSet<String>,
    /// The output that is a table.
    pub table: Option<String>,
    /// The id of that topic and its number of partitions when the statement's state began. Only a statement
    /// over tables has them, because it can always be rebuilt. Since cluster version 6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub table_layout: Option<(TopicId, usize)>,
    /// Whether that table is a materialized view. It has the name of the statement, which owns it. Since
    /// cluster version 7.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_view: bool,
    /// The columns and the key of that view. Since cluster version 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<ViewResult>,
    /// The plain views that it reads, also through other views, by the names that they had when it was
    /// created. Since cluster version 7.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub views: BTreeMap<String, ViewCopy>,
    /// It also writes to any topic whose name starts with this.
    pub prefix: Option<String>,
    pub secrets: BTreeSet<String>,
    /// The workers that it calls. They need not exist.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub workers: BTreeSet<String>,
    /// The subjects of its topics, with the ids of their schemas when it was created. Like `reads`, they do
    /// not follow later versions.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub schemas: BTreeMap<String, u32>,
    /// The declarations of its inputs when it was created, by the names in its text. Since cluster version 6.
    /// In dialect 3, a plain one for its own table says that a user had declared that table.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tables: BTreeMap<String, String>,
    /// What it has learned from the records of its inputs, by their topics. Since cluster version 6.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub samples: BTreeMap<String, Sampled>,
    /// The partitions of its operators over tables, as they were chosen when it was created. Since cluster
    /// version 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub width: Option<i32>,
    /// The inputs that its plan treats as small, because they were then. Since cluster version 7.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub small_tables: BTreeSet<String>,
    /// The timestamps of its results may be arbitrarily old. So outputs are created without a retention time,
    /// which would delete them at once.
    pub has_old_timestamps: bool,
    /// Where the state of a statement whose result is a table began in each input. Since cluster version 7.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub starts: BTreeMap<String, InputStart>,
    /// The inputs that were the tables of other statements when it was created. Since cluster version 7.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub derived: BTreeSet<String>,
}

/// The first records of an input that a statement may have read.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct InputStart {
    pub id: TopicId,
    /// By partition. Further partitions began at 0.
    pub offsets: Vec<Offset>,
    /// Whether the statement forgets the records of this topic if the topic is deleted.
    pub follows_deletion: bool,
    /// Whether the statement reads it as a stream only because it was neither a table nor compacted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_plain_stream: bool,
}

/// The names that the newest records of a topic had when a statement was created.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sampled {
    /// Those of their fields that the statement has looked for.
    pub fields: BTreeSet<String>,
    /// The fields of their keys.
    pub key: Vec<String>,
}

impl Uses {
    /// The size of its declarations, samples, offsets and views.
    pub(crate) fn copied_bytes(&self) -> usize {
        let names = self.samples.values().flat_map(|it| it.fields.iter().chain(&it.key));
        let views = self.views.values().map(ViewCopy::bytes);
        let texts = self.tables.values().chain(names).map(String::len);
        let offsets = self.starts.values().map(|it| size_of_val(&it.offsets[..]));
        texts.chain(offsets).chain(views).chain(self.result.iter().map(ViewResult::bytes)).sum()
    }

    /// Whether it has a field that release 1.1 cannot read.
    pub(crate) fn needs_version_7(&self) -> bool {
        self.is_view
            || self.result.is_some()
            || self.width.is_some()
            || !self.views.is_empty()
            || !self.small_tables.is_empty()
            || !self.starts.is_empty()
            || !self.derived.is_empty()
    }

    /// Whether the statement may write to a topic.
    pub fn writes_to(&self, topic: &str) -> bool {
        self.writes.contains(topic) || self.prefix.as_ref().is_some_and(|it| topic.starts_with(it))
    }
}

/// One state of a statement. Work that is done for it is rejected once the statement has changed, so a node
/// that is behind cannot leave anything to a later statement with the same name.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Fence {
    pub name: String,
    pub revision: Offset,
}

impl Fence {
    /// The statement, if it is still in this state.
    pub fn statement<'s>(&self, statements: &'s Statements) -> Option<&'s Arc<Statement>> {
        statements.get(&self.name).filter(|statement| statement.revision == self.revision)
    }
}

impl Statement {
    /// The fence of its present state.
    pub fn fence(&self, name: &str) -> Fence {
        Fence { name: name.to_owned(), revision: self.revision }
    }

    /// Its owner without the address, such as `User:ada`.
    pub fn owner_name(&self) -> &str {
        self.owner.rsplit_once(' ').map_or(&self.owner, |(principal, _)| principal)
    }

    /// The size of its text, declarations and samples.
    pub fn bytes(&self) -> usize {
        self.text.len() + self.uses.copied_bytes()
    }

    /// The internal topic to which a rebuild writes its rows. It continues to do so after the switch.
    pub fn rebuilt_rows(&self) -> Option<String> {
        self.namespace
            .contains(REBUILD_INFIX)
            .then(|| format!("{RESULTS_PREFIX}{}.rows", self.namespace))
    }
}

/// The name of a rebuild of a pipeline. No other one of this cluster ever has it.
pub fn rebuild_name(pipeline: &str, revision: Offset) -> String {
    format!("{pipeline}{REBUILD_INFIX}{revision}")
}

/// The pipeline that the one with this name rebuilds; otherwise the name itself.
pub fn base_name(name: &str) -> &str {
    name.split_once(REBUILD_INFIX).map_or(name, |(base, _)| base)
}

/// The rebuild of a pipeline that is in progress, with its name.
pub fn rebuild_of<'s>(
    statements: &'s Statements,
    pipeline: &str,
) -> Option<(&'s String, &'s Arc<Statement>)> {
    let prefix = format!("{pipeline}{REBUILD_INFIX}");
    let mut rebuilds =
        statements.range(prefix.clone()..).take_while(|(it, _)| it.starts_with(&prefix));
    rebuilds.find(|(_, rebuild)| rebuild.phase == Phase::Running)
}

/// The namespace of an internal topic of a pipeline. It has no dot; the rest of the name may have some.
pub fn namespace_of(topic: &str) -> Option<&str> {
    let prefixes = [CHANGELOG_PREFIX, REPARTITION_PREFIX, RESULTS_PREFIX];
    let rest = prefixes.into_iter().find_map(|prefix| topic.strip_prefix(prefix))?;
    Some(rest.split_once('.')?.0)
}

/// Adds, changes or removes a statement. An unchanged map keeps its `Arc`, so that it does not look changed.
///
/// A rebuild ends with the same record that drops its pipeline or hands its state over, so no crash can
/// come between the two.
pub(crate) fn apply(statements: &mut Arc<Statements>, name: String, state: Option<Statement>) {
    if statements.get(&name).map(|known| &**known) == state.as_ref() {
        return;
    }
    let statements = Arc::make_mut(statements);
    let Some(statement) = state else {
        statements.remove(&name);
        return;
    };
    let ended = rebuild_of(statements, &name).filter(|(rebuild, _)| {
        statement.phase == Phase::Dropping || statement.namespace == **rebuild
    });
    if let Some((rebuild, state)) = ended {
        let revision = statement.revision;
        let phase = Phase::Dropping;
        let rebuild = rebuild.clone();
        let state = Statement { revision, phase, ..Statement::clone(state) };
        statements.insert(rebuild, Arc::new(state));
    }
    statements.insert(name, Arc::new(statement));
}
