//! What a statement can name.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vltava_protocol::ids::TopicId;
use vltava_streams::log_access::schemas::Registered;
use vltava_streams::{Keys, Sink};

use crate::column::Shape;
use crate::declaration::Declaration;
use crate::error::SqlError;

/// The dialect that release 1.0 runs. Statements get it until the cluster has version 6.
pub const FIRST_DIALECT: u16 = 1;
/// The dialect of release 1.1.
pub const SECOND_DIALECT: u16 = 2;
/// The newest dialect, which needs cluster version 7. Raise it when the plan or the meaning of an existing
/// statement changes.
pub const DIALECT: u16 = 3;

/// The start of the error of a [`Catalog`] for a secret that the author may not use.
pub const SECRET_DENIED: &str = "not authorized";

/// Memory that stays [reserved](Catalog::reserve) until this is dropped.
pub type Reserved = Box<dyn Send + Sync>;

/// The part of a cluster that the author of a statement may see. The defaults describe a cluster that has
/// only topics, and grant no permission.
pub trait Catalog {
    /// A topic, or `None` if it does not exist or is hidden from the author.
    fn topic(&self, name: &str) -> Option<TopicInfo>;

    /// The columns that make up the keys of a topic with an index. Without any, only `_key` is looked up.
    fn index(&self, _topic: &str) -> Option<Vec<String>> {
        None
    }

    /// Whether a visible topic is compacted.
    fn is_compacted(&self, _topic: &str) -> bool {
        false
    }

    /// Called when a statement is rejected because it reads a topic that is missing or hidden.
    fn report_missing(&self, _topic: &str) {}

    /// Whether the author may read the records of a visible topic, and so may list its columns.
    fn may_read(&self, _topic: &str) -> bool {
        false
    }

    /// Whether the author may write to a visible topic.
    fn may_write(&self, _topic: &str) -> bool {
        false
    }

    /// Charges the author for the memory of a listing of the cluster. It never waits, and the error needs no
    /// position.
    fn reserve(&self, _bytes: usize) -> Result<Reserved, SqlError> {
        Ok(Box::new(()))
    }

    /// The names of all visible topics, for suggestions.
    fn topic_names(&self) -> Vec<String>;

    /// The latest schema of a subject, such as `orders-value`; `None` if it has none. The error says why that
    /// is not known.
    fn schema(&self, _subject: &str) -> Result<Option<Registered>, String> {
        Ok(None)
    }

    /// The declaration with this name, or of the topic with this name. The error says why it cannot be used.
    fn declaration(&self, _name: &str) -> Result<Option<Declaration>, String> {
        Ok(None)
    }

    /// The stored text of a topic's declaration. An implementation with many topics must not parse it.
    fn declaration_text(&self, topic: &str) -> Option<String> {
        self.declaration(topic).ok()?.map(|table| table.to_string())
    }

    /// The plain view with this name, or `None` if there is none or it is hidden. The error says why the
    /// author cannot read it, and needs no position.
    fn view(&self, _name: &str) -> Result<Option<View>, SqlError> {
        Ok(None)
    }

    /// The names of all visible plain views.
    fn view_names(&self) -> Vec<String> {
        Vec::new()
    }

    /// The materialized view whose rows or errors are in a visible topic.
    fn view_owning(&self, _topic: &str) -> Option<String> {
        None
    }

    /// The definition of a plain or a materialized view, if the author may see it.
    fn definition(&self, _view: &str) -> Option<ViewDefinition> {
        None
    }

    /// The settings of the client's connection, by their names in lower case.
    fn settings(&self) -> Arc<BTreeMap<String, String>> {
        Arc::default()
    }

    /// What the newest records of a topic have; `None` if that is not known. With an envelope, it is about
    /// the rows in the events. A stored statement gets [its own](crate::Plan::samples).
    fn sample(&self, _topic: &str) -> Option<Arc<Sample>> {
        None
    }

    /// The types in the newest rows of a topic; `None` if they are not known.
    fn shape(&self, _topic: &str) -> Option<Shape> {
        None
    }

    /// How much a topic has now; `None` if that is not known. Only a statement without
    /// [`choices`](Self::choices) asks for it.
    fn size(&self, _topic: &str) -> Option<TopicSize> {
        None
    }

    /// The [choices](crate::Plan::choices) of a stored statement, or of the one whose state a new statement
    /// continues.
    fn choices(&self) -> Option<Choices> {
        None
    }

    /// When the statement was created.
    fn origin(&self) -> StatementOrigin {
        StatementOrigin::NEW
    }

    /// The keys for sealed fields that are stored under this name, or why they cannot be used.
    fn keys(&self, secret: &str) -> Result<Keys, String> {
        Err(format!("there is no secret {secret}"))
    }

    /// The sink for a table of the database whose address is stored under this name, or why it cannot be
    /// used. It must not connect.
    fn database(&self, secret: &str, _: &DatabaseTable) -> Result<Arc<dyn Sink>, String> {
        Err(format!("there is no secret {secret}"))
    }
}

/// When a statement was created, which decides the rules that it is bound with.
#[derive(Clone, Copy, Debug)]
pub struct StatementOrigin {
    /// Its dialect, from [`FIRST_DIALECT`] to [`DIALECT`].
    pub dialect: u16,
    /// Whether it was created earlier, and [`Catalog::schema`] gives its [schemas of that
    /// time](crate::Plan::schemas), including the one that it has defined.
    pub is_stored: bool,
    /// Whether the cluster has version 6. Until then, a new statement will run with the rules of release 1.0.
    pub is_finalized: bool,
}

impl StatementOrigin {
    /// A new statement in a new cluster.
    pub const NEW: Self = Self { dialect: DIALECT, is_stored: false, is_finalized: true };
}

/// The definition of a plain view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// It stays the same when the view is renamed or replaced. It is zero until the view is stored.
    pub id: TopicId,
    /// The query after `AS`, as it was written.
    pub text: String,
    /// The list of names before `AS`.
    pub aliases: Vec<String>,
    /// The names and the types of its columns when it was defined.
    pub columns: Vec<(String, String)>,
    /// For each name in its text, the current name of the view or the topic that it meant at that time.
    pub inputs: BTreeMap<String, String>,
}

/// What PostgreSQL's catalog shows of a view.
#[derive(Clone, Debug)]
pub struct ViewDefinition {
    /// The query of a plain view, or the whole statement of a materialized view.
    pub text: String,
    /// The current names of the topics and the views that it names.
    pub inputs: BTreeSet<String>,
}

/// The names in the records of a topic that has no schema.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    /// The fields of their rows.
    pub fields: BTreeSet<String>,
    /// The fields of Debezium's keys, in their order.
    pub key: Vec<String>,
}

/// The size of all partitions of a topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TopicSize {
    /// Its records, including those that later ones have replaced.
    pub records: u64,
    /// Their bytes, as they are stored.
    pub bytes: u64,
}

/// What the planner has decided from the sizes of a statement's inputs. It is stored with the statement, so
/// that every start derives the same plan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Choices {
    /// The partitions of its operators over tables, and with the option `partitions` of all its internal
    /// topics. `None` if they all follow its inputs.
    pub width: Option<i32>,
    /// The tables that are joined only after the other rows are grouped.
    pub small_tables: BTreeSet<String>,
}

/// A table of a database that a statement keeps up to date.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseTable {
    /// Its name.
    pub name: String,
    /// The column for the keys of the records.
    pub key: String,
    /// The other columns, each for the field of the same name.
    pub columns: Vec<String>,
}

/// What a statement needs to know of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicInfo {
    /// The number of its partitions.
    pub partitions: i32,
    /// Whether each record replaces the previous one with its key: the topic is marked `vltava.rows=table`.
    pub is_table: bool,
}
