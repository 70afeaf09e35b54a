//! What nobody may change in an internal topic, because its owner would lose state.
//!
//! Their logs are shortened by their owners or by compaction, so retention must never apply. And they find a
//! key's partition by the number of partitions.

use vltava_protocol::ids::RESULTS_PREFIX;

use super::{ControlError, MorePartitions};
use crate::config::key::ConfigError;
use crate::config::layers::Overrides;
use crate::image::TopicKind;

/// The settings that a topic with this name always has.
fn fixed_config(topic: &str) -> &'static [(&'static str, &'static str)] {
    match TopicKind::of(topic) {
        // Those for a database are compacted.
        _ if topic.starts_with(RESULTS_PREFIX) => {
            &[("durability", "fsync"), ("retention.bytes", "-1"), ("retention.ms", "-1")]
        }
        TopicKind::Data => &[],
        TopicKind::Offsets | TopicKind::Transactions | TopicKind::Schemas => {
            &[("cleanup.policy", "compact"), ("durability", "fsync")]
        }
        // Its retention is a setting of the nodes, and `access` lets no client change the topic.
        TopicKind::Audit => &[
            ("cleanup.policy", "delete"),
            ("durability", "fsync"),
            ("min.insync.replicas", "1"),
            ("retention.bytes", "-1"),
        ],
        TopicKind::Changelog | TopicKind::Repartition => &[
            ("cleanup.policy", "delete"),
            ("durability", "fsync"),
            ("retention.bytes", "-1"),
            ("retention.ms", "-1"),
        ],
    }
}

/// Adds the fixed settings to a topic's own, so that no default of a broker applies in their place. Rejects
/// other values for them.
pub(super) fn with_fixed_config(
    topic: &str,
    mut config: Overrides,
) -> Result<Overrides, ControlError> {
    for &(name, fixed) in fixed_config(topic) {
        let value = config.insert(name.to_owned(), fixed.to_owned());
        if let Some(value) = value.filter(|value| value != fixed) {
            return Err(ConfigError::Value { name, value, rule: rule(topic, name, fixed) }.into());
        }
    }
    Ok(config)
}

/// Rejects a reset of a fixed setting.
pub(super) fn check_reset(topic: &str, key: &str) -> Result<(), ControlError> {
    match fixed_config(topic).iter().find(|(name, _)| *name == key) {
        Some((name, fixed)) => Err(ControlError::ConfigOperation(rule(topic, name, fixed))),
        None => Ok(()),
    }
}

fn rule(topic: &str, name: &str, fixed: &str) -> String {
    format!("The internal topic {topic} always has {name}={fixed}")
}

/// Rejects more partitions, except those that a pipeline adds for the new partitions of its source.
pub(super) fn check_growth(wanted: &MorePartitions) -> Result<(), ControlError> {
    match TopicKind::of(&wanted.topic) {
        TopicKind::Data => Ok(()),
        TopicKind::Changelog | TopicKind::Repartition if wanted.is_by_pipeline => Ok(()),
        _ => Err(ControlError::InternalPartitions(wanted.topic.clone())),
    }
}
