//! Selects topics, groups and subjects by their names.

use vltava_client::{ClientError, ClusterTopic};
use vltava_metadata::image::SCHEMAS_TOPIC;

use super::environment::Client;

/// Names, each of which may end with `*`.
#[derive(Clone, Debug)]
pub struct Selection {
    names: Vec<String>,
    except: Vec<String>,
}

impl Selection {
    pub fn new(names: &[String], except: &[String]) -> Self {
        let trimmed = |names: &[String]| {
            let names = names.iter().map(|name| name.trim().to_owned());
            names.filter(|name| !name.is_empty()).collect()
        };
        Self { names: trimmed(names), except: trimmed(except) }
    }

    pub fn contains(&self, name: &str) -> bool {
        matches(&self.names, name) && !matches(&self.except, name)
    }

    /// Whether a name that begins like this may be selected.
    pub(super) fn may_begin_with(&self, prefix: &str) -> bool {
        let covers =
            |name: &String| name.strip_suffix('*').is_some_and(|it| prefix.starts_with(it));
        self.names.iter().any(|name| name.starts_with(prefix) || covers(name))
            && !self.except.iter().any(covers)
    }

    /// The selected names that are given in full.
    pub fn named(&self) -> impl Iterator<Item = &String> {
        self.names.iter().filter(|name| !name.ends_with('*') && self.contains(name))
    }

    /// The selected topics that the source has, and its schemas, without which records cannot be read.
    pub(super) async fn topics(
        &self,
        source: &mut Client,
    ) -> Result<Vec<ClusterTopic>, ClientError> {
        let mut topics = source.cluster(None, false).await?.topics;
        let has_schemas = !matches(&self.except, SCHEMAS_TOPIC);
        let is_wanted = |name: &str| self.contains(name) || (has_schemas && name == SCHEMAS_TOPIC);
        topics.retain(|topic| !topic.internal && is_wanted(&topic.name));
        Ok(topics)
    }

    /// The problem if there is nothing to copy, or if a named topic is not among `topics`.
    pub(super) fn missing(&self, topics: &[ClusterTopic], source: &str) -> Option<String> {
        match self.named().find(|name| !topics.iter().any(|topic| topic.name == **name)) {
            Some(name) if name.starts_with("__") => {
                Some(format!("{name} is not copied: each cluster has its own internal topics"))
            }
            Some(name) => Some(format!("{source} has no topic {name}")),
            None if topics.iter().any(|topic| self.contains(&topic.name)) => None,
            None => Some(format!("{source} has no such topics")),
        }
    }
}

fn matches(patterns: &[String], name: &str) -> bool {
    patterns.iter().any(|pattern| match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == pattern,
    })
}
