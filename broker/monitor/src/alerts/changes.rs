//! Detects changes of topics, settings and the software of clients. They often cause findings.

use std::collections::{HashMap, HashSet};

use vltava_findings::rules::About;
use vltava_findings::stats::NodeStats;
use vltava_findings::text::{name, plain_list, plural};
use vltava_metadata::MetadataImage;
use vltava_metadata::config::layers::Overrides;
use vltava_metadata::config::resource::{DEAD_LETTER_OWNER, ResourceKind};
use vltava_metadata::image::TopicKind;

use crate::collect::history::Event;

/// The most changes of one kind in one check. A program may create thousands of topics.
const CHANGES_MAX: usize = 20;
/// The number of clients from which their software is forgotten.
const CLIENTS_MAX: usize = 10_000;

/// The metadata and the clients at the last check.
#[derive(Default)]
pub(super) struct ChangeDetector {
    image: Option<MetadataImage>,
    /// By client id.
    software: HashMap<String, String>,
}

type Changes = Vec<(About, String)>;

impl ChangeDetector {
    /// The changes since the last check. The first one finds none.
    pub(super) fn detect(
        &mut self,
        image: &MetadataImage,
        nodes: &[NodeStats],
        now_ms: i64,
    ) -> Vec<Event> {
        let before = self.image.replace(image.clone());
        let mut changes = before.map_or_else(Vec::new, |before| of_metadata(&before, image));
        changes.extend(self.of_clients(nodes));
        let event = |(about, title)| Event::of_change(about, title, now_ms);
        changes.into_iter().map(event).collect()
    }

    /// Clients with other software than before: somebody has deployed them.
    fn of_clients(&mut self, nodes: &[NodeStats]) -> Changes {
        let mut changes = Changes::new();
        let clients = nodes.iter().flat_map(|node| &node.clients);
        let clients = clients.filter(|client| !client.software.is_empty());
        let in_use: HashSet<(&str, &str)> =
            clients.clone().map(|it| (it.client_id.as_str(), it.software.as_str())).collect();
        // Clients with random ids fill it.
        if self.software.len() >= CLIENTS_MAX {
            self.software.clear();
        }
        for client in clients {
            let known = self.software.get(&client.client_id);
            // Programs that share an id may be connected to different nodes.
            if known.is_some_and(|it| in_use.contains(&(client.client_id.as_str(), it.as_str()))) {
                continue;
            }
            let before = self.software.insert(client.client_id.clone(), client.software.clone());
            let Some(before) = before else { continue };
            let (id, after) = (name(&client.client_id), name(&client.software));
            changes.push((
                About::Cluster,
                format!("{id} now uses {after} instead of {}", name(&before)),
            ));
        }
        changes.truncate(CHANGES_MAX);
        changes
    }
}

fn of_metadata(before: &MetadataImage, after: &MetadataImage) -> Changes {
    if before.applied == after.applied {
        return Changes::new();
    }
    let mut changes = Changes::new();
    for topic in before.topics_gone_in(after).filter(|it| it.kind() == TopicKind::Data) {
        changes.push((
            About::Topic(topic.name.to_string()),
            format!("{} was deleted", name(&topic.name)),
        ));
    }
    for topic in after.topics_unlike(before).filter(|it| it.kind() == TopicKind::Data) {
        let shown = name(&topic.name);
        let about = About::Topic(topic.name.to_string());
        let Some(old) = before.topic(&topic.name).filter(|old| old.id == topic.id) else {
            let partitions = plural(topic.partitions.len() as i64, "partition");
            changes.push((about, format!("{shown} was created with {partitions}")));
            continue;
        };
        if old.partitions.len() < topic.partitions.len() {
            let partitions = plural(topic.partitions.len() as i64, "partition");
            changes.push((about.clone(), format!("{shown} has {partitions} now")));
        }
        changes.extend(
            settings(&old.config, &topic.config).map(|it| (about, format!("{shown}: {it}"))),
        );
    }
    let more = changes.len().saturating_sub(CHANGES_MAX);
    changes.truncate(CHANGES_MAX);
    if more > 0 {
        let title = format!("{} to topics", plural(more as i64, "more change"));
        changes.push((About::Cluster, title));
    }
    for ((kind, group), config) in &*after.resource_configs {
        let old = before.resource_configs.get(&(*kind, group.clone()));
        if *kind == ResourceKind::Group
            && let Some(changed) = settings(old.unwrap_or(&Overrides::new()), config)
        {
            changes.push((About::Group(group.clone()), format!("{}: {changed}", name(group))));
        }
    }
    // Their values may be secret.
    if before.cluster_config != after.cluster_config
        || before.broker_configs != after.broker_configs
    {
        changes.push((About::Cluster, "Settings of the brokers were changed".to_owned()));
    }
    changes
}

/// The differences, such as `retention.ms=1000 (was 5000)`; none if there are none.
fn settings(before: &Overrides, after: &Overrides) -> Option<String> {
    let set = after.iter().filter(|(key, value)| before.get(*key) != Some(*value));
    let set = set.filter(|(key, _)| *key != DEAD_LETTER_OWNER);
    let set = set.map(|(key, value)| match before.get(key) {
        Some(old) => format!("{key}={value} (was {old})"),
        None => format!("{key}={value}"),
    });
    let unset = before.keys().filter(|key| !after.contains_key(*key) && *key != DEAD_LETTER_OWNER);
    let changed: Vec<String> =
        set.chain(unset.map(|key| format!("{key} is the default again"))).collect();
    (!changed.is_empty()).then(|| plain_list(&changed))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use vltava_findings::stats::ClientStats;
    use vltava_metadata::records::MetadataRecord;
    use vltava_protocol::ids::{Offset, TopicId};

    use super::*;

    #[test]
    fn software_changes_only_when_no_node_reports_the_old_one() {
        let node = |software: &str| {
            let client_id = "app".to_owned();
            let software = software.to_owned();
            let clients = vec![ClientStats { client_id, software, ..ClientStats::default() }];
            NodeStats { clients, ..NodeStats::default() }
        };
        let mut detector = ChangeDetector::default();
        let checks = [["old", "old"], ["old", "new"], ["old", "new"], ["new", "new"]];
        let changes = checks.map(|software| detector.of_clients(&software.map(node)).len());
        assert_eq!(changes, [0, 0, 0, 1]);
    }

    #[test]
    fn changes_are_reported_with_their_values() {
        let mut detector = ChangeDetector::default();
        let mut image = MetadataImage::default();
        let mut titles = |image: &MetadataImage| {
            let events = detector.detect(image, &[], 7);
            events.into_iter().map(|event| event.title).collect::<Vec<_>>()
        };
        assert_eq!(titles(&image), [""; 0]);
        let name = "orders".to_owned();
        let id = TopicId(uuid::Uuid::from_u128(1));
        let partitions = vec![vec![(1, 1)]; 2];
        let topic = MetadataRecord::Topic { name, id, partitions, config: BTreeMap::new() };
        image.apply(Offset(1), topic).unwrap();
        assert_eq!(titles(&image), ["`orders` was created with 2 partitions"]);
        let kind = ResourceKind::Group;
        let name = "billing".to_owned();
        let config = [("share.order".to_owned(), "key".to_owned())].into();
        image.apply(Offset(2), MetadataRecord::ResourceConfig { kind, name, config }).unwrap();
        assert_eq!(titles(&image), ["`billing`: share.order=key"]);
        let old = [("retention.ms".to_owned(), "5".to_owned())].into();
        let new = [("retention.ms".to_owned(), "1".to_owned())].into();
        assert_eq!(settings(&old, &new).unwrap(), "retention.ms=1 (was 5)");
        assert_eq!(settings(&old, &Overrides::new()).unwrap(), "retention.ms is the default again");
    }
}
