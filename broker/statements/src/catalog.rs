//! The catalog that resolves the names in a SQL statement: topics, schemas and secrets.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use vltava_access::Access;
use vltava_metadata::ClusterVersion;
use vltava_metadata::config::topic::{INDEX_COLUMNS, ROWS, ROWS_TABLE, TABLE};
use vltava_metadata::image::{MetadataImage, TopicImage};
use vltava_metadata::security::{Operation, Resource};
use vltava_metadata::statements::{Sampled, Statement};
use vltava_metadata::views::ViewCopy;
use vltava_pipelines::indexes;
use vltava_protocol::ids::NodeId;
use vltava_schemas::wire::SchemaKey;
use vltava_sql::ast::CreatePipeline;
use vltava_sql::{
    Catalog, Choices, DatabaseTable, Declaration, FIRST_DIALECT, Sample, SqlError, StatementOrigin,
    TopicInfo, TopicSize, View, ViewDefinition,
};
use vltava_streams::log_access::schemas::{NoSchema, Registered, SchemaRequest};
use vltava_streams::{Keys, Sink};

use super::SqlAccess;
use super::secrets;
use super::sizes::{Sizes, choices_of};
use super::views::view_of;

/// What the newest records of some topics have.
pub type Samples = BTreeMap<String, Arc<Sample>>;

/// The topics, schemas and secrets that a user's statements may refer to. Internal topics are excluded.
/// Secrets are read from files, so do not bind a statement on an async worker.
///
/// Binding never waits for the schema registry: a schema that is not fetched yet counts as missing. Call
/// [`SqlCatalog::fetch_schemas`] after binding, and bind again for as long as it returns `true`.
#[derive(Clone, Debug)]
pub struct SqlCatalog {
    access: Access,
    /// For a stored statement, the number of partitions that is stored for each of its inputs.
    partitions: BTreeMap<String, i32>,
    /// The lookup of each subject that a statement has referred to. All clones use the same map.
    schemas: Arc<Mutex<BTreeMap<String, SchemaLookup>>>,
    /// For a stored statement, the texts of its declarations.
    tables: BTreeMap<String, String>,
    /// For a stored statement, its copies of plain views.
    views: BTreeMap<String, ViewCopy>,
    samples: Samples,
    /// `None` for the current version of the cluster.
    version: Option<ClusterVersion>,
    /// Whether this is the catalog of a stored statement, whose schemas are fixed.
    is_stored: bool,
    dialect: u16,
    sizes: Sizes,
    /// Those of a stored statement, or of the one that a new statement continues.
    choices: Option<Choices>,
    aliases: Arc<Mutex<Aliases>>,
}

/// The topics that are declared with another name than their own. Without this, a listing of all columns
/// would search all topics for each one.
#[derive(Debug, Default)]
struct Aliases {
    /// The image that it was made from.
    image: Weak<MetadataImage>,
    /// The topics for each such name.
    topics: BTreeMap<String, Vec<String>>,
}

impl Aliases {
    fn of(image: &Arc<MetadataImage>) -> Self {
        let mut topics: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for topic in image.topics() {
            let declared = topic.config.get(TABLE).and_then(|it| Declaration::name_in(it));
            if let Some(name) = declared.filter(|name| *name != topic.name.as_str()) {
                topics.entry(name.to_owned()).or_default().push(topic.name.to_string());
            }
        }
        Self { image: Arc::downgrade(image), topics }
    }
}

/// The state of the lookup of a subject in the schema registry.
#[derive(Clone, Debug)]
enum SchemaLookup {
    /// A statement needs the schema, and the registry has not been asked yet.
    Pending,
    Found(Registered),
    /// The registry has no schema for the subject.
    Missing,
    /// The request has failed, with this message.
    Failed(String),
}

impl SqlAccess<'_> {
    /// Returns the catalog for the caller's new statements. It does not check the permission to read a topic.
    pub fn sql_catalog(self) -> SqlCatalog {
        SqlCatalog {
            access: self.0.clone(),
            partitions: BTreeMap::new(),
            schemas: Arc::default(),
            tables: BTreeMap::new(),
            views: BTreeMap::new(),
            samples: Samples::new(),
            version: None,
            is_stored: false,
            dialect: self.dialect(),
            sizes: Sizes::default(),
            choices: None,
            aliases: Arc::default(),
        }
    }

    /// The dialect of queries and new statements.
    pub fn dialect(self) -> u16 {
        self.node().metadata.image().sql_dialect(&self.0.live_config())
    }

    /// The visible topics that a name in SQL can mean: the one with that name, and those declared with it.
    pub(super) fn topics_called(self, name: &str) -> Vec<Arc<TopicImage>> {
        self.sql_catalog().topics_called(name)
    }
}

impl Catalog for SqlCatalog {
    fn topic(&self, name: &str) -> Option<TopicInfo> {
        let metadata = self.access.metadata();
        let topic = metadata.visible_topic(name).filter(|topic| !topic.kind().is_internal())?;
        let partitions =
            self.partitions.get(name).copied().unwrap_or(topic.partitions.len() as i32);
        Some(TopicInfo { partitions, is_table: is_table(topic) })
    }

    fn index(&self, topic: &str) -> Option<Vec<String>> {
        let metadata = self.access.metadata();
        let topic = metadata.visible_topic(topic).filter(|it| indexes::is_indexed(it))?;
        let columns = topic.config.get(INDEX_COLUMNS).map_or("", String::as_str);
        Some(columns.split_terminator(',').map(|name| name.trim().to_owned()).collect())
    }

    fn is_compacted(&self, topic: &str) -> bool {
        let metadata = self.access.metadata();
        let topic = metadata.visible_topic(topic).filter(|topic| !topic.kind().is_internal());
        let node = self.access.unchecked_node();
        topic.is_some_and(|it| {
            node.partitions.effective(&node.metadata.image(), it).cleanup_policy.compact
        })
    }

    fn report_missing(&self, topic: &str) {
        self.access.metadata().report_if_denied(Operation::Read, Resource::Topic(topic.into()));
    }

    fn may_read(&self, topic: &str) -> bool {
        self.access.metadata().may(Operation::Read, Resource::Topic(topic.into()))
    }

    fn may_write(&self, topic: &str) -> bool {
        self.access.metadata().may(Operation::Write, Resource::Topic(topic.into()))
    }

    fn topic_names(&self) -> Vec<String> {
        let metadata = self.access.metadata();
        let topics = metadata.topics(Operation::Describe).filter(|it| !it.kind().is_internal());
        let mut names: Vec<_> = topics.map(|topic| topic.name.to_string()).collect();
        names.sort_unstable();
        names
    }

    fn schema(&self, subject: &str) -> Result<Option<Registered>, String> {
        let mut schemas = self.schemas.lock();
        if !self.is_stored && self.access.schemas().exists() {
            schemas.entry(subject.to_owned()).or_insert(SchemaLookup::Pending);
        }
        match schemas.get(subject) {
            Some(SchemaLookup::Found(schema)) => Ok(Some(schema.clone())),
            Some(SchemaLookup::Failed(message)) => Err(message.clone()),
            Some(SchemaLookup::Pending | SchemaLookup::Missing) | None => Ok(None),
        }
    }

    fn declaration(&self, name: &str) -> Result<Option<Declaration>, String> {
        let parse = |text: &String| {
            Declaration::parse(text)
                .map_err(|it| format!("the declaration of {name} is invalid: {}", it.message))
        };
        if self.is_stored {
            return self.tables.get(name).map(parse).transpose();
        }
        let topics = self.topics_called(name);
        if let [one, other, ..] = &topics[..] {
            return Err(format!(
                "{name} means both the topic {} and the topic {}",
                one.name, other.name
            ));
        }
        let Some(text) = topics.first().and_then(|it| it.config.get(TABLE)) else {
            return Ok(None);
        };
        let mut table = parse(text)?;
        // A client can set any text, and a statement would store a copy of it.
        if table.has_new_types() && self.version() < ClusterVersion::V7 {
            return Err(format!("the declaration of {name} needs cluster version 7"));
        }
        // The setting may have been copied from another topic.
        table.topic = topics[0].name.to_string();
        Ok(Some(table))
    }

    fn declaration_text(&self, topic: &str) -> Option<String> {
        self.access.metadata().visible_topic(topic)?.config.get(TABLE).cloned()
    }

    fn view(&self, name: &str) -> Result<Option<View>, SqlError> {
        if self.is_stored {
            return Ok(self.views.get(name).cloned().map(view_of));
        }
        SqlAccess(&self.access).readable_view(name)
    }

    fn view_names(&self) -> Vec<String> {
        let image = self.access.unchecked_node().metadata.image();
        let names = image.views.all().map(|(_, view)| &view.name);
        names.filter(|name| SqlAccess(&self.access).sees(name)).cloned().collect()
    }

    fn view_owning(&self, topic: &str) -> Option<String> {
        self.access.metadata().view_owning(topic).map(str::to_owned)
    }

    fn definition(&self, view: &str) -> Option<ViewDefinition> {
        SqlAccess(&self.access).definition(view)
    }

    fn sample(&self, topic: &str) -> Option<Arc<Sample>> {
        self.samples.get(topic).cloned()
    }

    fn origin(&self) -> StatementOrigin {
        let is_finalized = self.version() >= ClusterVersion::V6;
        StatementOrigin { dialect: self.dialect, is_stored: self.is_stored, is_finalized }
    }

    fn size(&self, topic: &str) -> Option<TopicSize> {
        self.sizes.get(topic)
    }

    fn choices(&self) -> Option<Choices> {
        self.choices.clone()
    }

    fn keys(&self, secret: &str) -> Result<Keys, String> {
        secrets::encryption_keys(&self.access, secret)
    }

    fn database(&self, secret: &str, table: &DatabaseTable) -> Result<Arc<dyn Sink>, String> {
        secrets::database_sink(&self.access, secret, table)
    }
}

impl SqlCatalog {
    /// See [`SqlAccess::topics_called`].
    fn topics_called(&self, name: &str) -> Vec<Arc<TopicImage>> {
        let image = self.access.unchecked_node().metadata.image();
        let mut aliases = self.aliases.lock();
        if !std::ptr::eq(aliases.image.as_ptr(), Arc::as_ptr(&image)) {
            *aliases = Aliases::of(&image);
        }
        let metadata = self.access.metadata();
        let names =
            aliases.topics.get(name).into_iter().flatten().map(String::as_str).chain([name]);
        let visible = names
            .filter(|it| metadata.visible_topic(it).is_some_and(|it| !it.kind().is_internal()));
        visible.filter_map(|it| image.topic(it)).cloned().collect()
    }

    fn version(&self) -> ClusterVersion {
        self.version.unwrap_or_else(|| self.access.unchecked_node().controller.image().version)
    }

    /// Returns the catalog for a new statement that is bound in this version of the dialect.
    pub(super) fn in_dialect(self, dialect: u16) -> Self {
        Self { dialect, ..self }
    }

    /// Returns the catalog for a statement that is stored at this version, even if the cluster is finalized
    /// while it is bound.
    pub(super) fn for_new(self, samples: Samples, version: ClusterVersion) -> Self {
        Self { samples, version: Some(version), ..self }
    }

    /// Returns the catalog for a statement that may continue with the state of another. That state has the
    /// plan which the sizes of the inputs gave at that time.
    pub(super) fn continuing(self, create: &CreatePipeline) -> Self {
        let image = self.access.unchecked_node().metadata.image();
        let old = image.statements.get(&create.name.text);
        let old = old.filter(|it| create.or_replace && !create.rebuild && it.uses.width.is_some());
        Self { choices: old.map(|it| choices_of(&it.uses)), ..self }
    }

    /// Returns the catalog of a stored statement, with the schemas and partition counts stored for it.
    pub(super) async fn of_stored(access: Access, statement: &Statement) -> Result<Self, NoSchema> {
        let mut schemas = BTreeMap::new();
        for (subject, id) in &statement.uses.schemas {
            let request =
                SchemaRequest::Named { key: SchemaKey::Id(*id), subject: subject.clone() };
            let found = match access.request_schema(&request).await {
                Err(NoSchema::Missing) => Err(NoSchema::Rejected(format!(
                    "the schema {id} of {subject} was deleted: replace the statement"
                ))),
                found => found,
            };
            schemas.insert(subject.clone(), SchemaLookup::Found(found?));
        }
        let partitions = statement.uses.reads.clone();
        let schemas = Arc::new(Mutex::new(schemas));
        let sample = |(topic, Sampled { fields, key })| (topic, Arc::new(Sample { fields, key }));
        let samples = statement.uses.samples.clone().into_iter().map(sample).collect();
        let tables = statement.uses.tables.clone();
        Ok(Self {
            access,
            partitions,
            schemas,
            tables,
            views: statement.uses.views.clone(),
            samples,
            // Its plan must not depend on how much of the metadata this node has.
            version: (statement.dialect != FIRST_DIALECT).then_some(ClusterVersion::V6),
            is_stored: true,
            dialect: statement.dialect,
            sizes: Sizes::default(),
            choices: Some(choices_of(&statement.uses)),
            aliases: Arc::default(),
        })
    }

    /// Fetches the pending schemas, which binding has treated as missing. Returns `true` if one of them
    /// exists or its request has failed. In that case, the statement must be bound again. The same holds
    /// after it has fetched the size of an input.
    pub async fn fetch_schemas(&self) -> bool {
        let lookups = self.schemas.lock().clone();
        let pending = lookups.into_iter().filter(|(_, it)| matches!(it, SchemaLookup::Pending));
        let mut must_bind_again = self.sizes.fetch(&self.access).await;
        let mut outage = None;
        for (subject, _) in pending {
            let found = match outage.clone() {
                // The registry is unavailable, and each further request could wait as long as the first.
                Some(outage) => Err(outage),
                None if self.schema_weight() > self.access.resources().query_bytes() => {
                    let reason = "the statement's other schemas take all the memory of a query";
                    Err(NoSchema::Rejected(reason.to_owned()))
                }
                None => self.access.request_schema(&SchemaRequest::Latest(subject.clone())).await,
            };
            outage = found.clone().err().filter(|it| matches!(it, NoSchema::Unavailable(_)));
            let lookup = match found {
                Ok(schema) => SchemaLookup::Found(schema),
                Err(NoSchema::Missing) => SchemaLookup::Missing,
                Err(error) => SchemaLookup::Failed(error.to_string()),
            };
            must_bind_again |= !matches!(lookup, SchemaLookup::Missing);
            self.schemas.lock().insert(subject, lookup);
        }
        must_bind_again
    }

    fn schema_weight(&self) -> usize {
        let weight = |lookup: &SchemaLookup| match lookup {
            SchemaLookup::Found(found) => found.schema.total_weight(),
            _ => 0,
        };
        self.schemas.lock().values().map(weight).sum()
    }

    /// Returns the name of the table that a topic is declared as.
    pub fn declared_name(&self, topic: &str) -> Option<String> {
        let metadata = self.access.metadata();
        // Parsing the declarations of all topics could take seconds.
        let text = metadata.visible_topic(topic)?.config.get(TABLE)?;
        Some(Declaration::name_in(text).unwrap_or(topic).to_owned())
    }

    /// Clears the cached schemas and sizes, so that the next statement uses the latest versions.
    pub fn forget_schemas(&self) {
        self.schemas.lock().clear();
        self.sizes.clear();
    }

    pub(super) fn node_id(&self) -> NodeId {
        self.access.node_id()
    }
}

/// Whether the topic's configuration marks it as a table.
pub(super) fn is_table(topic: &TopicImage) -> bool {
    topic.config.get(ROWS).is_some_and(|rows| rows == ROWS_TABLE)
}
