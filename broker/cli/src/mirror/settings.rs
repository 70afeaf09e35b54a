//! Gives a copy the settings of its original. Otherwise it may delete records that the original keeps, or
//! reject records that the original accepts.

use std::collections::HashMap;

use vltava_client::admin::{ConfigChange, ConfigEntry, Resource};
use vltava_client::{Client, ClientError, ClusterTopic};
use vltava_metadata::config::topic::topic_key;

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

pub(super) async fn describe(
    client: &mut Client,
    topic: &str,
) -> Result<Vec<ConfigEntry>, ClientError> {
    let resource = [Resource::Topic(topic.to_owned())];
    let entries = client.describe_configs(&resource).await?.pop().transpose()?;
    Ok(entries.unwrap_or_default())
}

/// Changes the settings that differ from the `wanted` ones. For a new copy, reports the settings that could
/// not be applied.
pub(super) async fn align(
    target: &mut Client,
    copy: &ClusterTopic,
    wanted: &[ConfigEntry],
    is_outbound: bool,
    is_new: bool,
) -> Result<(), ClientError> {
    let name = &copy.name;
    let current_values = describe(target, name).await?;
    let current_values: HashMap<_, _> =
        current_values.into_iter().map(|entry| (entry.name, entry.value)).collect();
    let (mut changes, mut not_applied) = (Vec::new(), Vec::new());
    for entry in wanted {
        let Some(original) = &entry.value else { continue };
        let is_set = entry.source != "default";
        if !is_set && !ALWAYS_COPIED.contains(&&*entry.name) {
            continue;
        }
        let value = applicable(&entry.name, original, is_outbound);
        let has_effect = topic_key(&entry.name).is_some_and(|key| key.no_effect.is_none());
        match current_values.get(&entry.name).filter(|_| has_effect) {
            Some(Some(current)) if *current == value => {}
            Some(_) => changes.push(ConfigChange::Set(entry.name.clone(), value.clone())),
            None => {}
        }
        if is_set
            && (value != *original || !has_effect || !current_values.contains_key(&entry.name))
        {
            not_applied.push(format!("{}={original}", entry.name));
        }
    }
    let resource = Resource::Topic(name.clone());
    if !changes.is_empty()
        && let Err(error) = target.alter_config(&resource, &changes, false).await
    {
        if error.is_transient() {
            return Err(error);
        }
        // The target rejects at least one of them, so apply them one by one.
        for change in changes {
            match target.alter_config(&resource, std::slice::from_ref(&change), false).await {
                Err(error) if error.is_transient() => return Err(error),
                Err(error) => not_applied.push(format!("{} ({error})", key(&change))),
                Ok(()) => {}
            }
        }
    }
    if is_new && !not_applied.is_empty() {
        crate::output::warn(&format!(
            "cannot apply these settings to the copy of {name}: {}",
            not_applied.join(", ")
        ));
    }
    Ok(())
}

fn key(change: &ConfigChange) -> &str {
    match change {
        ConfigChange::Set(key, _)
        | ConfigChange::Delete(key)
        | ConfigChange::Append(key, _)
        | ConfigChange::Subtract(key, _) => key,
    }
}

/// The value for the copy.
fn applicable(key: &str, value: &str, is_outbound: bool) -> String {
    match key {
        // All records would get new timestamps.
        "message.timestamp.type" if is_outbound => "CreateTime".to_owned(),
        // Kafka rejects records that are further ahead.
        "message.timestamp.after.max.ms" if is_outbound => i64::MAX.to_string(),
        _ => value.to_owned(),
    }
}
