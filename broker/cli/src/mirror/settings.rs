//! Gives a copy the settings of its original. Otherwise, it may lose records that the original keeps, or
//! refuse some that the original takes.

use std::collections::BTreeMap;

use vltava_client::admin::{ConfigChange, ConfigEntry, Resource};
use vltava_client::{Client, ClientError, ClusterTopic};
use vltava_metadata::config::topic::topic_key;

/// These decide which records a topic keeps and takes. They are copied even if they are the defaults of the
/// source: its broker may have others than the target.
const DECISIVE: [&str; 10] = [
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

/// Changes what differs from the `wanted` settings. Says of a new copy what it does without.
pub(super) async fn align(
    target: &mut Client,
    copy: &ClusterTopic,
    wanted: &[ConfigEntry],
    is_leaving: bool,
    is_new: bool,
) -> Result<(), ClientError> {
    let name = &copy.name;
    let has = describe(target, name).await?;
    let has: BTreeMap<_, _> = has.into_iter().map(|entry| (entry.name, entry.value)).collect();
    let (mut changes, mut lost) = (Vec::new(), Vec::new());
    for entry in wanted {
        let Some(original) = &entry.value else { continue };
        let is_set = entry.source != "default";
        if !is_set && !DECISIVE.contains(&&*entry.name) {
            continue;
        }
        let value = applicable(&entry.name, original, is_leaving);
        let has_effect = topic_key(&entry.name).is_some_and(|key| key.no_effect.is_none());
        match has.get(&entry.name).filter(|_| has_effect) {
            Some(Some(current)) if *current == value => {}
            Some(_) => changes.push(ConfigChange::Set(entry.name.clone(), value.clone())),
            None => {}
        }
        if is_set && (value != *original || !has_effect || !has.contains_key(&entry.name)) {
            lost.push(format!("{}={original}", entry.name));
        }
    }
    let resource = Resource::Topic(name.clone());
    if !changes.is_empty()
        && let Err(error) = target.alter_config(&resource, &changes, false).await
    {
        if error.is_passing() {
            return Err(error);
        }
        // One of them is not possible there.
        for change in changes {
            match target.alter_config(&resource, std::slice::from_ref(&change), false).await {
                Err(error) if error.is_passing() => return Err(error),
                Err(error) => lost.push(format!("{} ({error})", key(&change))),
                Ok(()) => {}
            }
        }
    }
    if is_new && !lost.is_empty() {
        eprintln!("vltava: the copy of {name} does without {}", lost.join(", "));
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
fn applicable(key: &str, value: &str, is_leaving: bool) -> String {
    match key {
        // All records would get new timestamps.
        "message.timestamp.type" if is_leaving => "CreateTime".to_owned(),
        // Kafka refuses records that are further ahead.
        "message.timestamp.after.max.ms" if is_leaving => i64::MAX.to_string(),
        _ => value.to_owned(),
    }
}
