//! The settings of share groups (`GroupConfig`), and those that Kafka does not have.

use serde::{Deserialize, Serialize};
use vltava_metadata::MetadataImage;
use vltava_metadata::config::BrokerConfig;
use vltava_metadata::config::offset_reset::OffsetReset;
use vltava_metadata::config::resource::{DEAD_LETTER_TOPIC, ResourceKind};

/// A partition with less than `runs_max` divided by this is never full, whatever the others have.
const RESERVE_DIVISOR: usize = 100;

/// The settings of one share group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareSettings {
    /// `share.record.lock.duration.ms`.
    pub lock_ms: i32,
    /// `share.delivery.count.limit`.
    pub deliveries_max: u16,
    /// `share.partition.max.record.locks`.
    pub locks_max: u64,
    /// `group.share.max.waiting.records`: the maximum number of runs in all partitions of the group.
    pub runs_max: usize,
    /// `share.order`: whether records with the same key are delivered one after the other.
    pub is_ordered: bool,
    /// `share.retry.delay.ms`, doubled with each delivery.
    pub retry_delay_ms: i64,
    /// `share.retry.delay.max.ms`.
    pub retry_delay_max_ms: i64,
    /// `share.deliver.at`: whether the header `deliver-at` delays the first delivery.
    pub has_delivery_times: bool,
    /// `errors.deadletterqueue.topic.name`.
    pub dead_letter_topic: Option<String>,
    /// `share.renew.acknowledge.enable`.
    pub may_renew: bool,
    /// `share.auto.offset.reset`.
    pub reset: OffsetReset,
}

impl Default for ShareSettings {
    fn default() -> Self {
        Self {
            lock_ms: 30_000,
            deliveries_max: 5,
            locks_max: 2_000,
            runs_max: 2_000_000,
            is_ordered: false,
            retry_delay_ms: 0,
            retry_delay_max_ms: 600_000,
            has_delivery_times: false,
            dead_letter_topic: None,
            may_renew: true,
            reset: OffsetReset::Latest,
        }
    }
}

impl From<&BrokerConfig> for ShareSettings {
    /// The settings of a group that has none of its own.
    fn from(config: &BrokerConfig) -> Self {
        Self {
            lock_ms: config.group_share_record_lock_duration_ms,
            deliveries_max: config.group_share_delivery_count_limit as u16,
            locks_max: config.group_share_partition_max_record_locks as u64,
            runs_max: config.group_share_max_waiting_records as usize,
            ..Self::default()
        }
    }
}

impl ShareSettings {
    /// The settings of a group: its own, or those of the broker.
    pub fn of(metadata: &MetadataImage, group: &str, defaults: Self) -> Self {
        let own = metadata.resource_configs.get(&(ResourceKind::Group, group.to_owned()));
        let Some(own) = own else { return defaults };
        let text = |name: &str| own.get(name).map(String::as_str).filter(|text| !text.is_empty());
        let number = |name: &str, default: i64| {
            text(name).and_then(|text| text.parse().ok()).unwrap_or(default)
        };
        let small = |name: &str, default: i32| number(name, default.into()).min(i32::MAX.into());
        Self {
            lock_ms: small("share.record.lock.duration.ms", defaults.lock_ms) as i32,
            deliveries_max: small("share.delivery.count.limit", defaults.deliveries_max.into())
                as u16,
            locks_max: number("share.partition.max.record.locks", defaults.locks_max as i64) as u64,
            runs_max: defaults.runs_max,
            is_ordered: text("share.order") == Some("key"),
            retry_delay_ms: number("share.retry.delay.ms", defaults.retry_delay_ms),
            retry_delay_max_ms: number("share.retry.delay.max.ms", defaults.retry_delay_max_ms),
            has_delivery_times: text("share.deliver.at") == Some("true"),
            dead_letter_topic: text(DEAD_LETTER_TOPIC).map(str::to_owned),
            may_renew: text("share.renew.acknowledge.enable") != Some("false"),
            reset: text("share.auto.offset.reset")
                .and_then(OffsetReset::parse)
                .unwrap_or(defaults.reset),
        }
    }

    /// Whether the delivery of a record depends on its key or its headers.
    pub fn needs_records(&self) -> bool {
        self.is_ordered || self.has_delivery_times
    }

    /// Whether a partition with so many runs may open no more records.
    pub(super) fn is_full(&self, partition_runs: usize, group_runs: usize) -> bool {
        group_runs >= self.runs_max && partition_runs >= self.runs_max / RESERVE_DIVISOR
    }

    /// How long a record waits after this many attempts.
    pub(super) fn delay_after(&self, attempts: u16) -> i64 {
        let doubled = 1_i64.checked_shl(u32::from(attempts.saturating_sub(1)));
        let delay =
            self.retry_delay_ms.saturating_mul(doubled.filter(|it| *it > 0).unwrap_or(i64::MAX));
        delay.min(self.retry_delay_max_ms.max(self.retry_delay_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_delay_doubles_up_to_maximum() {
        let settings = ShareSettings {
            retry_delay_ms: 100,
            retry_delay_max_ms: 500,
            ..ShareSettings::default()
        };
        let delays: Vec<_> = [1, 2, 3, 4, 90].map(|it| settings.delay_after(it)).into();
        assert_eq!(delays, [100, 200, 400, 500, 500]);
        assert_eq!(ShareSettings::default().delay_after(3), 0);
    }
}
