//! Checks rows against the settings of the topic.
//!
//! A broker rejects a whole batch for one record, while the batches of other partitions are written. Checked
//! here, such a record is a bad row with a line number. Without the permission to describe the topic's
//! settings, nothing is checked.

use vltava_client::Client;
use vltava_client::admin::Resource;
use vltava_findings::text::{duration, plural};
use vltava_metadata::{shell, time};
use vltava_protocol::ids::Timestamp;
use vltava_protocol::record::batch::BATCH_HEADER_BYTES;
use vltava_protocol::record::compression::Codec;

use super::rows::{Row, RowError};

/// What a topic accepts and keeps. `None` is no limit, or an unknown one.
#[derive(Debug)]
pub(crate) struct TopicLimits {
    topic: String,
    codec: Codec,
    batch_bytes_max: Option<usize>,
    ahead_ms_max: Option<i64>,
    behind_ms_max: Option<i64>,
    retention_ms: Option<i64>,
    needs_key: bool,
    replaces_timestamps: bool,
    has_warned: bool,
}

impl TopicLimits {
    pub(crate) async fn fetch(client: &mut Client, topic: &str, codec: Codec) -> Self {
        let described = client.describe_configs(&[Resource::Topic(topic.to_owned())]).await;
        let entries = described.ok().and_then(|mut topics| topics.pop()?.ok()).unwrap_or_default();
        let value = |key: &str| entries.iter().find(|entry| entry.name == key)?.value.as_deref();
        Self::new(topic, codec, value)
    }

    /// `value` returns a setting of the topic.
    pub(super) fn new<'a>(
        topic: &str,
        codec: Codec,
        value: impl Fn(&str) -> Option<&'a str>,
    ) -> Self {
        let limit = |key| value(key)?.parse::<i64>().ok().filter(|limit| *limit >= 0);
        let policy = value("cleanup.policy").unwrap_or_default();
        Self {
            topic: topic.to_owned(),
            codec,
            batch_bytes_max: limit("max.message.bytes").map(|bytes| bytes as usize),
            ahead_ms_max: limit("message.timestamp.after.max.ms"),
            behind_ms_max: limit("message.timestamp.before.max.ms"),
            retention_ms: limit("retention.ms").filter(|_| policy.contains("delete")),
            needs_key: policy.contains("compact"),
            replaces_timestamps: value("message.timestamp.type") == Some("LogAppendTime"),
            has_warned: false,
        }
    }

    pub(crate) fn batch_bytes_max(&self) -> usize {
        self.batch_bytes_max.unwrap_or(usize::MAX)
    }

    /// Returns the row, unless the broker would reject it.
    pub(super) fn check(&self, row: Row, now: Timestamp) -> Result<Row, RowError> {
        let bad = |reason| Err(RowError::bad(row.line, reason));
        if self.needs_key && row.key.is_none() {
            return bad("the record has no key, which a compacted topic needs".to_owned());
        }
        if self.codec == Codec::None && row.bytes() + BATCH_HEADER_BYTES > self.batch_bytes_max() {
            let bytes = plural(row.bytes(), "byte");
            return bad(format!("the record has {bytes}, too many for max.message.bytes"));
        }
        if let Some(timestamp) = row.timestamp.filter(|_| !self.replaces_timestamps) {
            let ahead_ms = timestamp.0.saturating_sub(now.0);
            for (distance_ms, limit_ms, side, key) in [
                (ahead_ms, self.ahead_ms_max, "ahead", "message.timestamp.after.max.ms"),
                (-ahead_ms, self.behind_ms_max, "old", "message.timestamp.before.max.ms"),
            ] {
                if let Some(limit_ms) = limit_ms.filter(|limit_ms| distance_ms > *limit_ms) {
                    let at = time::show(timestamp);
                    let limit = duration(limit_ms);
                    return bad(format!("the timestamp {at} is more than {limit} {side} ({key})"));
                }
            }
        }
        Ok(row)
    }

    /// Warns of the first row that the topic accepts, but does not keep as it is.
    pub(super) fn warning(&mut self, row: &Row, now: Timestamp) -> Option<String> {
        self.timestamp_warning(row.timestamp?, now)
    }

    /// The same for the timestamp of a record.
    pub(crate) fn timestamp_warning(
        &mut self,
        timestamp: Timestamp,
        now: Timestamp,
    ) -> Option<String> {
        if self.has_warned {
            return None;
        }
        let (problem, setting) = if self.replaces_timestamps {
            let problem = "the topic replaces timestamps with the time of the append";
            (problem.to_owned(), "message.timestamp.type=CreateTime")
        } else {
            let retention_ms =
                self.retention_ms.filter(|limit| now.0.saturating_sub(timestamp.0) > *limit)?;
            let at = time::show(timestamp);
            let retention = duration(retention_ms);
            let problem = format!(
                "the timestamp {at} is older than the topic's retention of {retention}, so such \
                 records may be deleted within minutes"
            );
            (problem, "retention.ms=-1")
        };
        self.has_warned = true;
        let topic = shell::word(&self.topic);
        Some(format!("{problem}. To keep them: vltava topic alter {topic} --config {setting}"))
    }
}
