//! Tests of partition counts and statuses. `parse` explains the notation of topologies.

use super::*;
use crate::group::streams::topology::tests::parse;

/// The layout in a cluster with the topics `a:2 b:4 c:6`, and the given ones.
fn layout(topology: &str, topics: &str) -> Layout {
    let words = ["a:2", "b:4", "c:6"].into_iter().chain(topics.split_whitespace());
    let topics: BTreeMap<_, _> = words.map(|word| word.split_once(':').unwrap()).collect();
    let topology = Topology::new(parse(topology)).unwrap();
    Layout::new(&topology, &|name| topics.get(name).map(|count| count.parse().unwrap()))
}

fn missing(layout: &Layout) -> Vec<String> {
    layout.missing.iter().map(|it| format!("{}:{}", it.name, it.partitions)).collect()
}

#[test]
fn tasks_appear_when_the_internal_topics_exist() {
    for (topology, created, tasks) in [
        ("a b >r; <r +x", "r:4 x:4", &[4, 4][..]),
        ("a >r; <r:7 >s; <s", "r:7 s:7", &[2, 7, 7]),
        // In a join, a source decides, or else a fixed count, or else the largest count.
        ("b >r; a <r =a,r +x", "r:2 x:2", &[4, 2]),
        ("a >r; b >s; <r:3 <s =r,s", "r:3 s:3", &[2, 4, 3]),
        ("a >r; b >s; <r <s =r,s", "r:4 s:4", &[2, 4, 4]),
        // The count of a join is not passed on.
        ("b >r; <r >s; a <s =a,s >t; <t +x", "r:4 s:2 t:4 x:4", &[4, 4, 2, 4]),
        // Copartition groups overlap.
        ("a >r >s; b <r <s =r,s =b,s", "r:4 s:4", &[2, 4]),
        // A foreign-key join is a cycle.
        ("a <s =a,s >r +x; b <r =b,r >s +y", "s:2 x:2 r:4 y:4", &[2, 4]),
        // Inputs serve as changelogs, although they have fewer partitions than there are tasks.
        ("a b +a +x", "x:4", &[4]),
        ("a >r; b <r +r", "r:2", &[2, 4]),
    ] {
        let before = layout(topology, "");
        let all = missing(&before);
        assert_eq!(all.join(" "), created, "{topology}");
        assert!(before.tasks.is_empty());
        for topic in &all {
            assert_eq!(layout(topology, topic).partitions, before.partitions, "{topology}");
        }
        let after = layout(topology, created);
        assert_eq!(after.not_ready, None, "{topology}");
        assert!(after.tasks.values().map(|it| &it.count).eq(tasks), "{topology}");
    }
    assert!(layout("a +a; b", "").tasks.values().map(|it| it.is_stateful).eq([true, false]));
}

#[test]
fn status_names_the_first_problem() {
    use Cause::{
        IncorrectlyPartitionedTopics as Incorrect, MissingInternalTopics, MissingSourceTopics,
    };
    for (topology, topics, cause, detail) in [
        ("a b =a,b; m +m", "", MissingSourceTopics, "Source topics m are missing."),
        ("q p; o n m", "", MissingSourceTopics, "m, n, o and 2 additional topics are missing."),
        ("a a-1 =a,a-1 +x", "a-1:3", Incorrect, "same number of partitions: [{a=2, a-1=3}]"),
        ("a >r >s; <r:1 <s:3 =r,s", "", Incorrect, "[{r=1, s=3}]"),
        ("c >r; a b <r =a,r =b,r", "", Incorrect, "[{a=2, b=4}]"),
        ("a >r; b <r:3 =b,r", "", Incorrect, "[3] of repartition topic [r] doesn't match"),
        ("a +x +y", "y:3", Incorrect, "y has different number of partitions: expected 2, found 3"),
        ("a >r; <r", "r:1", Incorrect, "expected 2, found 1"),
        ("a +y +x", "", MissingInternalTopics, "Internal topics are missing: x, y"),
    ] {
        let layout = layout(topology, topics);
        let found = layout.not_ready.unwrap();
        assert!(found.cause == cause && found.detail.contains(detail), "{topology}: {found:?}");
        assert!(layout.tasks.is_empty());
        assert_eq!(layout.missing.is_empty(), cause != MissingInternalTopics);
    }
}

#[test]
fn count_from_another_order_of_subtopologies_is_kept() {
    let topology = "a <r >s; b >r; <s +x";
    assert_eq!(missing(&layout(topology, "")), ["r:4", "s:2", "x:2"]);
    assert_eq!(layout(topology, "r:4 s:4 x:4").tasks["2"].count, 4);
    let resized = layout(topology, "r:4 s:4 x:2");
    assert_eq!(resized.not_ready.unwrap().cause, Cause::IncorrectlyPartitionedTopics);
}

#[test]
fn largest_count_passes_backwards_through_a_long_chain() {
    let links: Vec<_> = (0..2_000).map(|at| format!("<r{} >r{at}", at + 1)).collect();
    let layout = layout(&format!("{}; <first:{} >r2000", links.join(";"), i32::MAX), "");
    assert_eq!(layout.missing.len(), 2_001);
    assert!(layout.missing.iter().all(|topic| topic.partitions == i32::MAX));
    assert!(layout.tasks.is_empty());
}
