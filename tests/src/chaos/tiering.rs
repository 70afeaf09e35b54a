//! Tiers all topics that can be tiered, including those that pipelines and mirrors create. Records stay on
//! the disks for a few seconds, so audits, rebuilds and clients that are behind read from the store.

use std::time::Duration;

use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::protocol::StrBytes;
use vltava_metadata::image::TopicKind;

use super::operator::{all_topics, retry};
use super::site::{OFFSETS_SKIPPED, Site, TOPIC_RESOURCE};
use crate::harness::requests::{EARLIEST_LOCAL, LATEST, LATEST_TIERED};
use crate::harness::{RawClient, Tested, within};

const SETTINGS: [(&str, &str); 3] = [
    ("local.retention.ms", "2000"),
    ("remote.storage.enable", "true"),
    // This is also the time between two small uploads of a partition. Each audit reads all objects, and each
    // restore copies them, so a shorter time would saturate the CPUs late in a round.
    ("segment.ms", "10000"),
];
/// A backup whose coordinator has failed keeps the local segments for up to four minutes.
const DELETION_DEADLINE: Duration = Duration::from_mins(5);

/// The topic, the index and the first local offset of each tiered partition that has local records.
pub(super) struct LocalStarts(Vec<(String, i32, i64)>);

/// Tiers the topics, if the round has tiering. It must be repeated after a step, which may have created
/// topics or changed `segment.ms`.
pub(super) fn enable(site: &Site) -> Tested<LocalStarts> {
    let mut starts = Vec::new();
    let topics = if site.is_tiered() { retry(|| configure(site))? } else { Vec::new() };
    for (topic, partitions) in topics {
        for partition in 0..partitions {
            let start = site.offset(&topic, partition, EARLIEST_LOCAL)?;
            if (site.offset(&topic, partition, LATEST)? - start) % OFFSETS_SKIPPED != 0 {
                starts.push((topic.clone(), partition, start));
            }
        }
    }
    Ok(LocalStarts(starts))
}

impl LocalStarts {
    /// Waits until each partition has uploaded more records, and its leader has deleted them locally.
    pub(super) fn await_advanced(self, site: &Site) -> Tested {
        self.0.into_iter().try_for_each(|(topic, partition, start)| {
            let offset = |timestamp| site.offset(&topic, partition, timestamp);
            let what = format!("offset {start} of {topic} [{partition}]");
            // Late in a round, a partition may upload only one tiny object per minute.
            within(DELETION_DEADLINE, &format!("{what} is uploaded"), || {
                Ok((offset(LATEST_TIERED)? >= start).then_some(()))
            })?;
            within(DELETION_DEADLINE, &format!("{what} is only remote"), || {
                Ok((offset(EARLIEST_LOCAL)? > start).then_some(()))
            })
        })
    }
}

/// Applies the settings, and returns the topics with their numbers of partitions.
fn configure(site: &Site) -> Tested<Vec<(String, i32)>> {
    let configs = SETTINGS.map(|(key, value)| {
        AlterableConfig::default()
            .with_name(StrBytes::from_static_str(key))
            .with_value(Some(StrBytes::from_static_str(value)))
    });
    let mut request = IncrementalAlterConfigsRequest::default();
    let mut tiered = Vec::new();
    for topic in all_topics(&site.plain())? {
        let name = topic.name.ok_or("a topic without a name")?.0;
        if TopicKind::of(&name) == TopicKind::Data
            && site.setting(&name, "cleanup.policy")? == "delete"
        {
            tiered.push((name.to_string(), topic.partitions.len() as i32));
            let resource = AlterConfigsResource::default().with_resource_type(TOPIC_RESOURCE);
            request
                .resources
                .push(resource.with_resource_name(name).with_configs(configs.to_vec()));
        }
    }
    let response = RawClient::connect(&site.plain())?.call(1, &request)?;
    match response.responses.iter().find(|it| it.error_code != 0) {
        Some(rejected) => Err(format!("cannot tier a topic: {rejected:?}").into()),
        None => Ok(tiered),
    }
}
