//! Selects topics, groups and subjects by their names.

use vltava_client::{ClientError, ClusterTopic};

use super::environment::Client;

/// Names, each of which may end with `*`.
#[derive(Clone, Debug)]
pub(crate) struct Selection {
    names: Vec<String>,
    except: Vec<String>,
}

impl Selection {
    pub(crate) fn new(names: &[String], except: &[String]) -> Self {
        let trimmed = |names: &[String]| {
            let names = names.iter().map(|name| name.trim().to_owned());
            names.filter(|name| !name.is_empty()).collect()
        };
        Self { names: trimmed(names), except: trimmed(except) }
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        let matches = |pattern: &String| match pattern.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == pattern,
        };
        self.names.iter().any(matches) && !self.except.iter().any(matches)
    }

    /// The selected names that are given in full.
    pub(crate) fn named(&self) -> impl Iterator<Item = &String> {
        self.names.iter().filter(|name| !name.ends_with('*') && self.contains(name))
    }

    /// The selected topics that the source has.
    pub(super) async fn topics(
        &self,
        source: &mut Client,
    ) -> Result<Vec<ClusterTopic>, ClientError> {
        let mut topics = source.cluster(None, false).await?.topics;
        topics.retain(|topic| !topic.internal && self.contains(&topic.name));
        Ok(topics)
    }

    /// The problem if there is nothing to copy, or if a named topic is not among `topics`.
    pub(super) fn missing(&self, topics: &[ClusterTopic], source: &str) -> Option<String> {
        match self.named().find(|name| !topics.iter().any(|topic| topic.name == **name)) {
            Some(name) if name.starts_with("__") => {
                Some(format!("{name} is not copied: each cluster has its own internal topics"))
            }
            Some(name) => Some(format!("{source} has no topic {name}")),
            None => topics.is_empty().then(|| format!("{source} has no such topics")),
        }
    }
}
