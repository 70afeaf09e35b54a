//! What a statement can name on this node, and how a stored one is bound again.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use vltava_metadata::MetadataImage;
use vltava_metadata::config::topic::{ROWS, ROWS_TABLE};
use vltava_metadata::image::TopicImage;
use vltava_metadata::security::Operation;
use vltava_metadata::statements::{Statement, Uses};
use vltava_schemas::wire::SchemaKey;
use vltava_sinks::{MySql, Postgres};
use vltava_sql::{Catalog, DatabaseTable, Plan, TopicInfo, ast};
use vltava_streams::log_access::schemas::{NoSchema, Registered, SchemaRequest};
use vltava_streams::{Keys, Program, Sink};

use crate::access::Access;
use crate::access::statements::MissingRight;

/// The version of the language in which new statements are stored. Raise it when a text changes its meaning.
pub(super) const DIALECT: u16 = 1;
/// The most bytes of a secret.
const SECRET_BYTES_MAX: u64 = 64 << 10;

/// The topics and secrets that a user may name. Internal topics are never among them. Secrets are read from
/// files, so do not bind on an async worker.
///
/// Binding never waits for the registry. Repeat it until [`SqlCatalog::fetch_schemas`] has nothing to fetch.
#[derive(Clone, Debug)]
pub struct SqlCatalog {
    access: Access,
    /// See [`Uses::reads`].
    partitions: BTreeMap<String, i32>,
    /// By subject. `None` if a statement has asked for it, and it is not fetched yet. Clones share them.
    schemas: Arc<Mutex<BTreeMap<String, Option<Fetched>>>>,
    is_stored: bool,
}

type Fetched = Result<Option<Registered>, String>;

impl Access {
    /// What the caller's statements can name. Reading a topic needs its own check.
    pub fn sql_catalog(&self) -> SqlCatalog {
        SqlCatalog {
            access: self.clone(),
            partitions: BTreeMap::new(),
            schemas: Arc::default(),
            is_stored: false,
        }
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

    fn topic_names(&self) -> Vec<String> {
        let metadata = self.access.metadata();
        let topics = metadata.topics(Operation::Describe).filter(|it| !it.kind().is_internal());
        let mut names: Vec<_> = topics.map(|topic| topic.name.to_string()).collect();
        names.sort_unstable();
        names
    }

    fn schema(&self, subject: &str) -> Fetched {
        let mut schemas = self.schemas.lock();
        if !self.is_stored && self.access.schemas().exists() {
            schemas.entry(subject.to_owned()).or_default();
        }
        schemas.get(subject).cloned().flatten().unwrap_or(Ok(None))
    }

    fn is_stored(&self) -> bool {
        self.is_stored
    }

    fn keys(&self, secret: &str) -> Result<Keys, String> {
        Keys::parse(&self.secret(secret)?).map_err(|error| format!("secret {secret}: {error}"))
    }

    fn database(&self, secret: &str, table: &DatabaseTable) -> Result<Arc<dyn Sink>, String> {
        let (address, DatabaseTable { name, key, columns }) = (self.secret(secret)?, table);
        let (address, columns) = (address.trim(), columns.iter().map(String::as_str));
        let invalid = |error| format!("secret {secret}: {error}");
        match address.split_once("://").map(|(scheme, _)| scheme) {
            Some("postgres" | "postgresql") => Ok(Arc::new(
                Postgres::at(address).map_err(invalid)?.table(name, key).columns(columns),
            )),
            Some("mysql") => {
                Ok(Arc::new(MySql::at(address).map_err(invalid)?.table(name, key).columns(columns)))
            }
            _ => Err(format!(
                "secret {secret} is not an address that starts with postgres:// or mysql://"
            )),
        }
    }
}

impl SqlCatalog {
    /// The catalog in which a statement was created.
    pub(super) async fn of_stored(access: Access, statement: &Statement) -> Result<Self, NoSchema> {
        let mut schemas = BTreeMap::new();
        for (subject, id) in &statement.uses.schemas {
            let found = match access.request_schema(&SchemaRequest::Named(SchemaKey::Id(*id))).await
            {
                Err(NoSchema::Missing) => Err(NoSchema::Refused(format!(
                    "the schema {id} of {subject} was deleted: replace the statement"
                ))),
                found => found,
            };
            schemas.insert(subject.clone(), Some(Ok(Some(found?))));
        }
        let (partitions, schemas) = (statement.uses.reads.clone(), Arc::new(Mutex::new(schemas)));
        Ok(Self { access, partitions, schemas, is_stored: true })
    }

    /// Fetches the schemas that were asked for, and taken to be missing. Returns whether any of them is not.
    /// Then the result of binding is void.
    pub async fn fetch_schemas(&self) -> bool {
        let (asked, mut has_news) = (self.schemas.lock().clone(), false);
        let mut outage = None;
        for (subject, _) in asked.into_iter().filter(|(_, fetched)| fetched.is_none()) {
            let found = match outage.clone() {
                // Each request could wait as long as the first.
                Some(outage) => Err(outage),
                None => self.access.request_schema(&SchemaRequest::Latest(subject.clone())).await,
            };
            outage = found.clone().err().filter(|it| matches!(it, NoSchema::Unavailable(_)));
            let fetched = match found {
                Err(NoSchema::Missing) => Ok(None),
                found => found.map(Some).map_err(|error| error.to_string()),
            };
            has_news |= !matches!(fetched, Ok(None));
            self.schemas.lock().insert(subject, Some(fetched));
        }
        has_news
    }

    /// Makes the next statement see the latest schemas.
    pub fn forget_schemas(&self) {
        self.schemas.lock().clear();
    }

    /// The content of a secret. No error has any part of it.
    fn secret(&self, name: &str) -> Result<String, String> {
        if !self.access.metadata().may_use_secret(name) {
            let right = MissingRight::to_secret(name);
            return Err(format!("not authorized: this needs the right {right}"));
        }
        let node = self.access.node_id();
        let directory = self.access.config().secrets_dir.as_ref();
        let directory =
            directory.ok_or_else(|| format!("secrets.dir is not set on node {node}"))?;
        read_secret(Path::new(directory), name)
            .map_err(|error| format!("cannot read secret {name} on node {node}: {error}"))
    }
}

#[allow(clippy::disallowed_methods, reason = "operators write these files")]
fn read_secret(directory: &Path, name: &str) -> Result<String, String> {
    if !name.bytes().all(|it| it.is_ascii_alphanumeric() || b"_-".contains(&it)) {
        return Err("a name has only letters, digits, `_` and `-`".to_owned());
    }
    let mut text = String::new();
    let file = File::open(directory.join(name));
    let read = file.and_then(|file| file.take(SECRET_BYTES_MAX + 1).read_to_string(&mut text));
    if read.map_err(|error| error.to_string())? as u64 > SECRET_BYTES_MAX {
        return Err(format!("it has more than {SECRET_BYTES_MAX} bytes"));
    }
    Ok(text)
}

pub(super) fn is_table(topic: &TopicImage) -> bool {
    topic.config.get(ROWS).is_some_and(|rows| rows == ROWS_TABLE)
}

/// What a new statement uses.
pub(super) fn uses_in(image: &MetadataImage, plan: &Plan) -> Uses {
    let has_event_time = |it: Program| it.nodes().iter().any(|node| node.operator == "timed");
    let mut streams =
        plan.reads.iter().filter(|it| !it.is_table).filter_map(|it| image.topic(&it.topic));
    let has_old_timestamps = streams
        .any(|it| it.config.get("retention.ms").is_some_and(|ms| ms == "-1"))
        || plan.topology("new", None).build().is_ok_and(has_event_time);
    let partitions = |topic: &str| image.topic(topic).map_or(1, |it| it.partitions.len() as i32);
    uses_of(plan, partitions, has_old_timestamps)
}

/// What a plan uses. `partitions` is the number that an input has.
fn uses_of(plan: &Plan, partitions: impl Fn(&str) -> i32, has_old_timestamps: bool) -> Uses {
    let writes = &plan.writes;
    let topics = writes.topic.iter().chain([&writes.errors]).chain(&writes.late);
    Uses {
        reads: plan.reads.iter().map(|it| (it.topic.clone(), partitions(&it.topic))).collect(),
        writes: topics.chain(&writes.others).cloned().collect(),
        table: writes.topic.clone().filter(|_| writes.is_table),
        prefix: writes.prefix.clone(),
        secrets: plan.secrets.iter().cloned().collect(),
        workers: plan.workers().cloned().collect(),
        schemas: plan.schemas.clone(),
        has_old_timestamps,
    }
}

/// Binds a stored statement in [its catalog](SqlCatalog::of_stored), or says why that is not possible.
pub(super) fn bind_stored(catalog: &SqlCatalog, statement: &Statement) -> Result<Plan, String> {
    if statement.dialect != DIALECT {
        let (dialect, node) = (statement.dialect, catalog.access.node_id());
        return Err(format!("it is in version {dialect} of the language: upgrade node {node}"));
    }
    let invalid = |error| format!("its statement is no longer valid: {error}");
    let parsed = vltava_sql::parse(&statement.text).map_err(invalid)?;
    let [ast::Statement::CreatePipeline(create)] = &parsed[..] else {
        return Err("its text is not one CREATE PIPELINE".to_owned());
    };
    let reads = &statement.uses.reads;
    let plan = Plan::of_pipeline(create, catalog).map_err(invalid)?;
    // Rights and cycles were checked for the list in the record.
    let partitions = |topic: &str| reads.get(topic).copied().unwrap_or_default();
    if uses_of(&plan, partitions, statement.uses.has_old_timestamps) != statement.uses {
        return Err(
            "its statement now uses other topics than when it was created: replace it".to_owned()
        );
    }
    Ok(plan)
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "it acts as the operator")]
mod tests {
    use super::*;

    #[test]
    fn secret_is_a_small_file_in_the_directory() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("secrets");
        std::fs::create_dir(&directory).unwrap();
        let outside = parent.path().join("outside");
        std::fs::write(&outside, "no").unwrap();
        std::fs::write(directory.join("crm"), "yes").unwrap();
        std::fs::write(directory.join("large"), "x".repeat(SECRET_BYTES_MAX as usize + 1)).unwrap();
        assert_eq!(read_secret(&directory, "crm").as_deref(), Ok("yes"));
        for name in ["../outside", outside.to_str().unwrap(), "", "large", "missing"] {
            assert!(read_secret(&directory, name).is_err(), "{name}");
        }
    }
}
