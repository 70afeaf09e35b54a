//! Finds the inputs that tasks read from other nodes, and the settings that would end that.

use vltava_access::Node;
use vltava_findings::stats::{ApartInput, PlacementChange};
use vltava_metadata::MetadataImage;
use vltava_metadata::decide::follow::{anchor_of, is_together, towards};
use vltava_metadata::image::{PartitionImage, TopicImage};
use vltava_protocol::ids::PartitionIndex;

/// The size of a partition in bytes, if this node leads it.
type Sizes<'a> = &'a dyn Fn(&TopicImage, PartitionIndex) -> Option<u64>;

/// The inputs of this node's pipelines that are not on the nodes of their tasks.
pub(super) fn apart_inputs(node: &Node) -> Vec<ApartInput> {
    let image = node.metadata.image();
    let size = |topic: &TopicImage, index| {
        let partition = node.partitions.reader_by_id(topic.id, index)?;
        partition.leadership().is_leader.then(|| partition.view().size_bytes())
    };
    let mut found = Vec::new();
    for pipeline in node.pipelines.all() {
        for (input, changelog) in pipeline.changelogs_by_input() {
            found.extend(apart_input(&image, pipeline.name(), &input, &changelog, &size));
        }
    }
    found
}

fn apart_input(
    image: &MetadataImage,
    pipeline: &str,
    input: &str,
    changelog: &str,
    size: Sizes<'_>,
) -> Option<ApartInput> {
    let (input, changelog) = (&**image.topic(input)?, &**image.topic(changelog)?);
    // A task runs on the leader of its changelog.
    let is_remote = |(log, input): &(&PartitionImage, &PartitionImage)| {
        log.target_nodes().first().is_some_and(|node| !input.target_nodes().contains(node))
    };
    let partitions = changelog.partitions.iter().zip(&input.partitions).filter(is_remote).count();
    if partitions == 0 {
        return None;
    }
    let groups = [input, changelog].map(|topic| image.placement_group(&topic.name));
    let mut changes = Vec::new();
    // Linking the roots keeps what follows already. So the advice for two pipelines never conflicts.
    for (own, other) in [(&groups[0], &groups[1]), (&groups[1], &groups[0])] {
        let (root, followed) = (own.first()?, other.first()?);
        if root.id != followed.id && (root.kind().is_internal() || !followed.kind().is_internal()) {
            let moved = moves(image, own, false, other, size);
            changes.push(named(&moved, root, &followed.name));
        }
    }
    for (topic, group) in [input, changelog].into_iter().zip(&groups) {
        let Some(followed) = topic.follows() else { continue };
        changes.push(named(&moves(image, &[topic], true, group, size), topic, followed));
    }
    // Otherwise they are on their way, or racks prevent it.
    changes.retain(|change| change.partitions > 0);
    (!changes.is_empty()).then(|| ApartInput {
        pipeline: pipeline.to_owned(),
        input: input.name.to_string(),
        partitions: partitions as u64,
        changes,
    })
}

fn named(change: &PlacementChange, topic: &TopicImage, follows: &str) -> PlacementChange {
    PlacementChange { topic: topic.name.to_string(), follows: follows.to_owned(), ..*change }
}

/// What would move if those partitions of `topics` that are apart, or those that are not, followed `group`.
fn moves(
    image: &MetadataImage,
    topics: &[&TopicImage],
    is_apart: bool,
    group: &[&TopicImage],
    size: Sizes<'_>,
) -> PlacementChange {
    let mut change = PlacementChange::default();
    for topic in topics {
        for (index, partition) in (0..).map(PartitionIndex).zip(&topic.partitions) {
            let Some(anchor) = anchor_of(group, index) else { continue };
            let nodes = partition.target_nodes();
            if partition.is_apart != is_apart || is_together(&nodes, &anchor) {
                continue;
            }
            let new = towards(image, &nodes, &anchor, |_| true);
            let copies = new.iter().filter(|node| !nodes.contains(node)).count() as u64;
            if copies == 0 && !is_together(&new, &anchor) {
                continue;
            }
            change.partitions += 1;
            if let Some(bytes) = size(topic, index) {
                change.led_partitions += 1;
                change.led_bytes += copies * bytes;
            }
        }
    }
    change
}

#[cfg(test)]
mod tests {
    use vltava_metadata::records::MetadataRecord;
    use vltava_protocol::ids::TopicId;

    use super::*;

    const LOG: &str = "__streams.shop.bills";

    /// For topics with one partition of 100 bytes: each change as a topic, the one to follow, and its bytes.
    fn advice(payments: (&[i32], &str), log: &[i32], apart: &[u128]) -> Vec<String> {
        let mut image = MetadataImage::default();
        let topics =
            [("bills", (&[1, 2, 3][..], "")), ("payments", payments), (LOG, (log, "bills"))];
        for (id, (name, (nodes, follows))) in (1..).zip(topics) {
            let replicas = (image.next_replica_id..).zip(nodes.iter().copied()).collect();
            let config = [("placement.follows".to_owned(), follows.to_owned())].into();
            let name = name.to_owned();
            let id = TopicId::from_bits(id);
            let topic = MetadataRecord::Topic { name, id, partitions: vec![replicas], config };
            image.apply(image.applied, topic).unwrap();
        }
        for id in apart {
            let apart =
                MetadataRecord::Apart { id: TopicId::from_bits(*id), partitions: [0].into() };
            image.apply(image.applied, apart).unwrap();
        }
        let found = apart_input(&image, "shop", "payments", LOG, &|_, _| Some(100));
        let changes = found.into_iter().flat_map(|input| input.changes);
        changes.map(|it| format!("{} {} {}", it.topic, it.follows, it.led_bytes)).collect()
    }

    #[test]
    fn remote_input_gets_the_changes_that_make_it_local() {
        let none = Vec::<String>::new();
        assert_eq!(advice((&[4, 5, 1], ""), &[1, 2, 3], &[]), none, "the task has a replica");
        assert_eq!(advice((&[3, 4, 5], "bills"), &[1, 2, 3], &[]), none, "it is about to move");
        let linked = ["payments bills 200", "bills payments 400"];
        assert_eq!(advice((&[3, 4, 5], ""), &[1, 2, 3], &[]), linked);
        assert_eq!(advice((&[3, 4, 5], "bills"), &[1, 2, 3], &[2]), ["payments bills 200"]);
        let set_again = [format!("{LOG} bills 100")];
        assert_eq!(advice((&[1, 2, 3], "bills"), &[4, 2, 3], &[3]), set_again);
    }
}
