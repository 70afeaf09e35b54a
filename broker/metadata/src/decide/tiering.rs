//! Checks the settings of tiered topics, with Kafka's messages (`LogConfig.validateTopicLogConfigValues`).
//!
//! The other keys of tiering are not checked until it is enabled. Release 1.0 has stored any values for them.

use super::ControlError;
use crate::config::layers::Overrides;
use crate::config::topic::{LIKE_TOTAL, TIERED};
use crate::config::{BrokerConfig, ConfigError, TopicConfig};
use crate::image::{MetadataImage, TopicKind, is_tiered};

const NO_STORE: &str = "Tiered Storage functionality is disabled in the broker. Topic cannot be configured \
    with remote log storage.";
const COMPACTED: &str = "Remote log storage only supports topics with cleanup.policy=delete or \
    cleanup.policy being an empty list.";
const DISABLED: &str = "It is invalid to disable remote storage without deleting remote data. If you want \
    to keep the remote data and turn to read only, please set \
    `remote.storage.enable=true,remote.log.copy.disable=true`. If you want to disable remote storage and \
    delete all remote data, please set `remote.storage.enable=false,remote.log.delete.on.disable=true`.";

/// Checks the normalized settings that the topic `name` is to get. The topic need not exist yet.
pub(super) fn check_settings(
    image: &MetadataImage,
    name: &str,
    overrides: &Overrides,
    broker: &BrokerConfig,
) -> Result<(), ControlError> {
    let before = image.topic(name).filter(|topic| topic.was_tiered);
    if before.is_none() && !is_tiered(overrides) {
        return Ok(());
    }
    let was_enabled = before.is_some_and(|topic| is_tiered(&topic.config));
    let config =
        TopicConfig::effective(overrides, &image.layers(broker.flags.node_id, &broker.settings));
    let reason = match (was_enabled, config.remote_storage_enable) {
        // A restored cluster can have tiered topics but no store, and their settings must still change.
        (false, true) if !broker.has_store() => NO_STORE,
        (_, true) if config.cleanup_policy.compact => COMPACTED,
        (_, true) if TopicKind::of(name) != TopicKind::Data => "an internal topic cannot be tiered",
        (_, true) => return check_local_retention(&config),
        (true, false) if !config.remote_log_delete_on_disable => DISABLED,
        (_, false) if config.cleanup_policy.compact => {
            "a topic that was ever tiered cannot be compacted"
        }
        (_, false) => return Ok(()),
    };
    Err(ConfigError::Unsupported { name: TIERED, reason }.into())
}

fn check_local_retention(config: &TopicConfig) -> Result<(), ControlError> {
    let mut limits = vec![
        (
            "local.retention.bytes",
            config.local_retention_bytes,
            "retention.bytes",
            config.retention_bytes,
        ),
        ("local.retention.ms", config.local_retention_ms, "retention.ms", config.retention_ms),
    ];
    limits.retain(|&(_, local, _, total)| local != LIKE_TOTAL && local != total);
    for &(name, local, other, total) in &limits {
        if total < 0 || (0..total).contains(&local) {
            continue;
        }
        let rule = if local < 0 {
            format!("Value must not be -1 as {other} value is set as {total}.")
        } else {
            format!("Value must not be more than {other} property value: {total}")
        };
        return Err(ConfigError::Value { name, value: local.to_string(), rule }.into());
    }
    match limits.first() {
        Some((name, _, other, _)) if config.remote_log_copy_disable => {
            Err(ControlError::ConfigOperation(format!(
                "When `remote.log.copy.disable` is set to true, the `{name}` and `{other}` must be set to \
                 the identical value because there will be no more logs copied to the remote storage."
            )))
        }
        _ => Ok(()),
    }
}
