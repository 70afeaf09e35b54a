//! What a statement can name.

use vltava_streams::Keys;

/// The part of a cluster that the author of a statement may see.
pub trait Catalog {
    /// A topic, or `None` if it does not exist or is hidden from the author.
    fn topic(&self, name: &str) -> Option<TopicInfo>;

    /// The names of all visible topics, for suggestions.
    fn topic_names(&self) -> Vec<String>;

    /// The keys for sealed fields that are stored under this name, or why they cannot be used.
    fn keys(&self, secret: &str) -> Result<Keys, String>;
}

/// What a statement needs to know of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicInfo {
    /// The number of its partitions.
    pub partitions: i32,
    /// Whether each record replaces the previous one with its key: the topic is marked `vltava.rows=table`.
    pub is_table: bool,
}
