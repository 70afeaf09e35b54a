//! Tests of the validation and the sorted form of topologies.

use vltava_protocol::messages::streams::{CopartitionGroup, KeyValue};

use super::*;

/// Parses subtopologies that are separated by `;`, and numbers them. `a` is a source topic, `<r` reads a
/// repartition topic, `>r` writes it, and `+c` is a changelog. `<r:4` has a fixed count, and `=a,r` is a
/// copartition group.
pub(crate) fn parse(text: &str) -> wire::Topology {
    let topic = |word: &str| {
        let (name, count) = word.split_once(':').unwrap_or((word, "0"));
        TopicInfo { name: name.into(), partitions: count.parse().unwrap(), ..TopicInfo::default() }
    };
    let mut topology = wire::Topology::default();
    for (id, words) in text.split(';').enumerate() {
        let mut part = Subtopology { subtopology_id: id.to_string(), ..Subtopology::default() };
        for word in words.split_whitespace() {
            match word.split_at(1) {
                ("<", name) => part.repartition_source_topics.push(topic(name)),
                (">", name) => part.repartition_sink_topics.push(name.into()),
                ("+", name) => part.state_changelog_topics.push(topic(name)),
                ("=", names) => part.copartition_groups.push(group(&part, names)),
                _ => part.source_topics.push(word.into()),
            }
        }
        topology.subtopologies.push(part);
    }
    topology
}

fn group(subtopology: &Subtopology, names: &str) -> CopartitionGroup {
    let mut group = CopartitionGroup::default();
    for name in names.split(',') {
        let at = inputs(subtopology).position(|input| input == name).unwrap();
        match at.checked_sub(subtopology.source_topics.len()) {
            Some(at) => group.repartition_source_topics.push(at as i16),
            None => group.source_topics.push(at as i16),
        }
    }
    group
}

#[track_caller]
fn assert_invalid(topology: wire::Topology, expected: &str) {
    let Rejection { error, message } = Topology::new(topology).unwrap_err();
    assert_eq!(error, ErrorCode::StreamsInvalidTopology);
    assert!(message.contains(expected) && message.len() < 1000, "{message}");
}

#[test]
fn order_of_lists_does_not_matter() {
    let sorted = parse("a b c <r <s +x +y =a,b,r =c,s; d >r >s");
    let mut shuffled = parse("c a b <s <r +y +x =s,c =b,a,r; d >s >r");
    shuffled.subtopologies.reverse();
    assert_eq!(Topology::new(shuffled).unwrap().sorted(), &sorted);
}

#[test]
fn partitions_of_inputs_belong_to_tasks() {
    let topology = Topology::new(parse("a >r; __audit <r +c")).unwrap();
    let task_of = |topic| topology.task_of(topic, PartitionIndex(3)).map(|task| task.to_string());
    assert_eq!(["a", "r", "c"].map(task_of), [Some("0_3".into()), Some("1_3".into()), None]);
    assert!(topology.inputs_of("1").eq(["__audit", "r"]));
    assert_eq!(topology.inputs_of("2").count(), 0);
    assert_eq!(topology.topics(), ["__audit", "a", "c", "r"].into());
}

#[test]
fn invalid_topologies_are_rejected() {
    for (text, expected) in [
        ("a >r/s", "r/s are not valid"),
        ("a".repeat(32_767).as_str(), "are not valid"),
        ("__consumer_offsets", "prohibited"),
        ("a +__audit", "prohibited"),
        ("a; a", "a is read twice"),
        ("a <a:1", "a is read twice"),
        ("a +c; b +c", "internal topic c twice"),
        ("a; +c", "No source topics found for subtopology 1"),
        ("a +c:2", "undefined partition count"),
        ("a >r; <r:-1", "-1 partitions"),
        ("a <r", "r has no partition count"),
        ("a; <r >s; <s >r", "r has no partition count"),
    ] {
        assert_invalid(parse(text), expected);
    }
    let changed = |change: fn(&mut Subtopology)| {
        let mut topology = parse("a b +c =a,b; d");
        change(&mut topology.subtopologies[0]);
        topology
    };
    assert_invalid(changed(|it| it.subtopology_id = "1".into()), "have the id 1");
    assert_invalid(changed(|it| it.subtopology_id = "1".repeat(2000)), "exceeds 255 bytes");
    assert_invalid(changed(|it| it.copartition_groups[0].source_topics.push(2)), "index 2");
    assert_invalid(changed(|it| it.copartition_groups[0].source_topics.push(-1)), "index -1");
    assert_invalid(changed(|it| it.copartition_groups[0].source_topic_regex.push(0)), "index 0");
    let large = changed(|subtopology| {
        let config = KeyValue { key: "k".into(), value: "v".repeat(10_000) };
        subtopology.state_changelog_topics[0].topic_configs = vec![config; 100];
    });
    assert_invalid(large, "at most 983040");
    assert_invalid(
        changed(|it| it.copartition_groups[0].source_topics = vec![0; 5000]),
        "most 5000",
    );
    let pattern = changed(|it| it.source_topic_regex.push("a.*".into()));
    assert_eq!(Topology::new(pattern).unwrap_err().error, ErrorCode::InvalidRequest);
}
