//! The schemas on the page of a topic.

use std::time::Duration;

use serde::Serialize;
use vltava_node::access::Access;
use vltava_node::access::schema_decoder::Side;
use vltava_node::access::schemas::{Deleted, Version};

/// How long the page waits for the registry.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The most bytes of a schema that are shown.
const TEXT_BYTES_MAX: usize = 32 << 10;

/// The latest schema of a topic's keys or values.
#[derive(Debug, Serialize)]
pub(super) struct TopicSchema {
    side: &'static str,
    subject: String,
    version: i32,
    id: u32,
    /// `Avro`, `Protobuf` or `JSON Schema`.
    format: String,
    text: String,
    is_truncated: bool,
}

/// The schemas of a topic that the caller may read; `None` if the registry does not answer.
pub(super) async fn of_topic(access: &Access, topic: &str) -> Option<Vec<TopicSchema>> {
    let (registry, mut schemas) = (access.schemas(), Vec::new());
    for side in [Side::Value, Side::Key].into_iter().filter(|_| registry.exists()) {
        // The list is filtered by the caller's rights, so no refusal is logged at each refresh.
        let (subject, deleted) = (side.subject(topic), Deleted::Exclude);
        let latest = async {
            if registry.subjects(&subject, deleted).await?.iter().all(|it| it.subject != subject) {
                return Ok(None);
            }
            registry.version(&subject, Version::Latest, deleted).await.map(Some)
        };
        let latest = match tokio::time::timeout(TIMEOUT, latest).await.ok()? {
            Ok(Some(latest)) => latest,
            Err(error) if error.is_retriable() => return None,
            _ => continue,
        };
        let text = &latest.definition.schema;
        schemas.push(TopicSchema {
            side: side.name(),
            subject,
            version: latest.version,
            id: latest.id,
            format: latest.definition.schema_type.to_string(),
            text: text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned(),
            is_truncated: text.len() > TEXT_BYTES_MAX,
        });
    }
    Some(schemas)
}
