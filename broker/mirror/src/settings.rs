//! The settings of a topic. A copy gets those of its original when it is created, and the mirror never
//! changes them afterwards: shortening the retention in the old cluster must not empty the new one.

use vltava_client::ClientError;
use vltava_client::admin::{ConfigEntry, Resource};
use vltava_metadata::config::topic::{
    INDEX, INDEX_COLUMNS, PLACEMENT_FOLLOWS, ROWS, TABLE, topic_key,
};

use super::environment::Client;

/// These decide which records a topic keeps and accepts. They are copied even if they are the defaults of the
/// source: the target may have other defaults.
const ALWAYS_COPIED: [&str; 10] = [
    "cleanup.policy",
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms",
    "message.timestamp.type",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];

const TIERED: &str = "remote.storage.enable";

/// These only tell Vltava's SQL how to read a topic. Kafka would reject them, and its copy does not need
/// them.
const OF_SQL: [&str; 4] = [INDEX, INDEX_COLUMNS, ROWS, TABLE];

/// The effective settings of a topic.
#[derive(Clone, Debug)]
pub(super) struct Settings(Vec<ConfigEntry>);

impl Settings {
    pub(super) async fn describe(client: &mut Client, topic: &str) -> Result<Self, ClientError> {
        let resource = [Resource::Topic(topic.to_owned())];
        let entries = client.describe_configs(&resource).await?.pop().transpose()?;
        Ok(Self(entries.unwrap_or_default()))
    }

    fn get(&self, key: &str) -> Option<&str> {
        self.0.iter().find(|entry| entry.name == key)?.value.as_deref()
    }

    pub(super) fn number(&self, key: &str) -> Option<i64> {
        self.get(key)?.parse().ok()
    }

    fn has_policy(&self, policy: &str) -> bool {
        self.get("cleanup.policy").is_some_and(|policies| policies.contains(policy))
    }

    pub(super) fn is_compacted(&self) -> bool {
        self.has_policy("compact")
    }

    pub(super) fn is_tiered(&self) -> bool {
        self.get(TIERED) == Some("true")
    }

    /// The value of `retention.ms` or `retention.bytes`, if records are deleted by it.
    pub(super) fn retention(&self, key: &str) -> Option<i64> {
        self.number(key).filter(|limit| *limit >= 0 && self.has_policy("delete"))
    }

    /// How long tombstones stay after they were first compacted.
    pub(super) fn tombstones_kept_ms(&self) -> i64 {
        self.number("delete.retention.ms").unwrap_or(0)
    }

    /// The settings for a new copy, each after those that it may need to be valid.
    pub(super) fn for_copy(&self, is_outbound: bool) -> Vec<(String, String)> {
        let copied = |entry: &ConfigEntry| {
            let (key, value) = (&*entry.name, entry.value.as_ref()?);
            let has_effect = topic_key(key).is_some_and(|key| key.no_effect.is_none());
            let value = match key {
                // The followed topic may not be mirrored, and the mirror may lack the permission. Without
                // uploads, all remote records of the original would stay on the disks of the target. The
                // consent to delete remote records was given only for the original.
                PLACEMENT_FOLLOWS | "remote.log.copy.disable" | "remote.log.delete.on.disable" => {
                    return None;
                }
                _ if is_outbound && OF_SQL.contains(&key) => return None,
                // All records would get new timestamps.
                "message.timestamp.type" if is_outbound => "CreateTime".to_owned(),
                // Kafka rejects records that are further ahead.
                "message.timestamp.after.max.ms" if is_outbound => i64::MAX.to_string(),
                _ => value.clone(),
            };
            (has_effect && (entry.is_set || ALWAYS_COPIED.contains(&key)))
                .then(|| (key.to_owned(), value))
        };
        let is_tiering =
            |(key, _): &(String, String)| key == TIERED || key.starts_with("local.retention.");
        let (tiering, others): (Vec<_>, Vec<_>) =
            self.0.iter().filter_map(copied).partition(is_tiering);
        [others, tiering].concat()
    }

    /// The settings that a copy needs, and that are neither defaults nor among `applied`, as `key=value`.
    pub(super) fn not_applied(
        &self,
        applied: &[(String, String)],
        is_outbound: bool,
    ) -> Vec<String> {
        let missing = |entry: &ConfigEntry| {
            let setting = (entry.name.clone(), entry.value.clone().filter(|_| entry.is_set)?);
            (!applied.contains(&setting)).then(|| format!("{}={}", setting.0, setting.1))
        };
        let needed = self.0.iter().filter(|entry| !(is_outbound && OF_SQL.contains(&&*entry.name)));
        needed.filter_map(missing).collect()
    }

    /// The settings with which a copy keeps less than this topic. `None` if there are none.
    pub(super) fn lossy_in(&self, copy: &Self, is_outbound: bool) -> Option<String> {
        let limit = |settings: &Self, key| settings.number(key).map(i64::cast_unsigned);
        let mut keys = Vec::new();
        for (policy, limits) in [
            ("delete", ["retention.ms", "retention.bytes"]),
            ("compact", ["delete.retention.ms", "min.compaction.lag.ms"]),
        ] {
            if copy.has_policy(policy) && self.has_policy(policy) {
                // As an unsigned number, -1 is the highest limit.
                keys.extend(limits.into_iter().filter(|key| limit(copy, key) < limit(self, key)));
            } else if copy.has_policy(policy) && !keys.contains(&"cleanup.policy") {
                keys.push("cleanup.policy");
            }
        }
        let difference =
            |key: &str| Some(format!("{key}={} instead of {}", copy.get(key)?, self.get(key)?));
        let mut differences: Vec<_> = keys.into_iter().filter_map(difference).collect();
        if is_outbound && copy.get("message.timestamp.type") == Some("LogAppendTime") {
            differences
                .push("message.timestamp.type=LogAppendTime instead of CreateTime".to_owned());
        }
        (!differences.is_empty()).then(|| differences.join(", "))
    }
}
