//! The life of statements, with a crash after every record.

use std::collections::BTreeMap;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::TopicId;

use super::*;
use crate::limits::{Maxima, UserLimits};

fn new(name: &str, reads: &[&str], writes: &str) -> NewStatement {
    let reads = reads.iter().map(|topic| ((*topic).to_owned(), 1)).collect();
    let prefix = writes.strip_suffix('*').map(str::to_owned);
    let table = prefix.is_none().then(|| writes.to_owned());
    let writes = table.iter().cloned().collect();
    let uses = Uses { reads, writes, table, prefix, ..Uses::default() };
    let name = name.to_owned();
    let text = "text".to_owned();
    let owner = "User:ada ::1".to_owned();
    NewStatement { name, text, dialect: 1, owner, uses, mode: Mode::Create }
}

/// Applies a decision, as it arrives through the log.
fn apply<T>(image: &mut MetadataImage, decision: Decision<T>) -> Result<T, StatementRejection> {
    let (record, result) = decision.map_err(|error| match error {
        ControlError::Statement(rejection) => rejection,
        other => panic!("{other}"),
    })?;
    if let Some(record) = record {
        let record = MetadataRecord::decode(&record.encode()).unwrap();
        image.apply(image.applied, record).unwrap();
    }
    Ok(result)
}

fn step(
    image: &mut MetadataImage,
    decide: impl Fn(&MetadataImage) -> Decision<Fence>,
) -> Result<Fence, StatementRejection> {
    let decision = decide(image);
    apply(image, decision)
}

fn create(image: &mut MetadataImage, new: &NewStatement) -> Result<Fence, StatementRejection> {
    step(image, |image| define(image, new))
}

fn add_topic(image: &mut MetadataImage, name: &str) {
    let id = TopicId::from_bits(u128::from(image.next_replica_id));
    let (partitions, config) = (vec![vec![(image.next_replica_id, 1)]], BTreeMap::new());
    let record = MetadataRecord::Topic { name: name.to_owned(), id, partitions, config };
    image.apply(image.applied, record).unwrap();
}

fn topics(image: &MetadataImage) -> Vec<String> {
    let names: BTreeSet<_> = image.topics().map(|topic| topic.name.to_string()).collect();
    names.into_iter().collect()
}

/// Completes all drops. Only the first record of each decision is applied, as if the node crashed after it.
fn finish_drops(image: &mut MetadataImage) {
    while let Some((name, statement)) =
        image.statements.iter().find(|(_, it)| it.phase == Phase::Dropping)
    {
        let first = finish_drop(image, &statement.fence(name)).remove(0);
        apply(image, first).unwrap();
    }
}

#[test]
fn invalid_or_taken_name_and_internal_topic_are_rejected() {
    let mut image = MetadataImage::default();
    create(&mut image, &new("taken", &["a"], "b")).unwrap();
    add_topic(&mut image, "__streams.rust.a");
    let internal = |topic: &str| StatementRejection::Internal(topic.to_owned());
    for (name, reads, writes, expected) in [
        ("", "a", "c", StatementRejection::Name),
        ("a.b", "a", "c", StatementRejection::Name),
        (&"x".repeat(NAME_BYTES_MAX + 1), "a", "c", StatementRejection::Name),
        ("taken--rebuild-1", "a", "c", StatementRejection::Name),
        ("taken--rebuild", "a", "c", StatementRejection::Name),
        ("taken", "a", "c", StatementRejection::Exists("taken".into())),
        ("rust", "a", "c", StatementRejection::Leftovers("rust".into())),
        ("p", "__streams.rust.a", "c", internal("__streams.rust.a")),
        ("p", "a", "__repartition.rust.x", internal("__repartition.rust.x")),
        ("p", "a", "__results.rust.x", internal("__results.rust.x")),
        ("p", "a", "_*", internal("_")),
        ("p", "a", "__re*", internal("__re")),
    ] {
        assert_eq!(create(&mut image, &new(name, &[reads], writes)), Err(expected), "{name}");
    }
    create(&mut image, &new("rus", &["a"], "_c*")).unwrap();
}

#[test]
fn number_and_size_are_limited() {
    for (bytes, most) in [(1, STATEMENTS_MAX), (TEXT_BYTES_MAX, TEXTS_BYTES_MAX / TEXT_BYTES_MAX)] {
        let mut image = MetadataImage::default();
        let sized = |at: usize, bytes| NewStatement {
            text: "x".repeat(bytes),
            ..new(&format!("p{at}"), &["a"], "b")
        };
        assert_eq!(
            create(&mut image, &sized(0, TEXT_BYTES_MAX + 1)),
            Err(StatementRejection::Limit)
        );
        let first = create(&mut image, &sized(0, bytes)).unwrap();
        let statement = image.statements["p0"].clone();
        let statements = std::sync::Arc::make_mut(&mut image.statements);
        statements.extend((1..most).map(|at| (format!("p{at}"), statement.clone())));
        assert_eq!(create(&mut image, &sized(most, 1)), Err(StatementRejection::Limit));
        create(&mut image, &NewStatement { mode: Mode::Replace(first), ..sized(0, bytes) })
            .unwrap();
    }
}

#[test]
fn declarations_count_toward_the_size() {
    let mut image = MetadataImage::default();
    let mut declared = |at: usize, bytes: usize| {
        let mut statement = new(&format!("p{at}"), &["a"], "b");
        statement.text.clear();
        statement.uses.tables.insert("a".to_owned(), "x".repeat(bytes));
        create(&mut image, &statement)
    };
    assert_eq!(declared(0, COPIED_BYTES_MAX + 1), Err(StatementRejection::Limit));
    for at in 1..=TEXTS_BYTES_MAX / COPIED_BYTES_MAX {
        declared(at, COPIED_BYTES_MAX).unwrap();
    }
    assert_eq!(declared(0, 1), Err(StatementRejection::Limit));
}

/// Compares with the transitive closure of the graph of topics.
#[test]
fn statement_is_rejected_exactly_if_it_closes_a_cycle() {
    const TOPICS: [&str; 8] = ["a0", "a1", "b0", "b1", "c0", "c1", "d0", "d1"];
    let mut rejected = 0;
    for seed in 0..200 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut image = MetadataImage::default();
        let mut leads = [[false; 8]; 8];
        for number in 0..10 {
            let [one, other, to] = [(); 3].map(|()| random.random_range(0..8_usize));
            let (writes, written) = if random.random_bool(0.3) {
                (format!("{}*", &TOPICS[to][..1]), vec![to & !1, to | 1])
            } else {
                (TOPICS[to].to_owned(), vec![to])
            };
            let mut with = leads;
            for to in written {
                (with[one][to], with[other][to]) = (true, true);
            }
            for (via, from, to) in (0..512).map(|it| (it / 64, it / 8 % 8, it % 8)) {
                with[from][to] |= with[from][via] && with[via][to];
            }
            let statement = new(&format!("p{number}"), &[TOPICS[one], TOPICS[other]], &writes);
            let created = create(&mut image, &statement);
            if (0..8).any(|topic| with[topic][topic]) {
                assert!(
                    matches!(created, Err(StatementRejection::Cycle(_))),
                    "seed {seed}: {created:?}"
                );
                rejected += 1;
            } else {
                created.unwrap();
                leads = with;
            }
        }
    }
    assert!((200..1800).contains(&rejected), "{rejected}");
}

#[test]
fn replacement_needs_the_newest_revision_and_may_reverse_the_direction() {
    let mut image = MetadataImage::default();
    let first = create(&mut image, &new("p", &["a"], "b")).unwrap();
    let reversed = NewStatement { mode: Mode::Replace(first), ..new("p", &["b"], "a") };
    create(&mut image, &reversed).unwrap();
    assert_eq!(create(&mut image, &reversed), Err(StatementRejection::Changed("p".into())));
}

#[test]
fn drop_deletes_state_and_pause_but_no_output() {
    let mut image = MetadataImage::default();
    let running = create(&mut image, &new("p", &["a"], "b")).unwrap();
    let kept = ["__streams.p2.a", "a", "b", "p.errors"];
    for topic in kept.into_iter().chain(["__streams.p.a", "__repartition.p.x", "__results.p.y"]) {
        add_topic(&mut image, topic);
    }
    let config = [(PAUSED.to_owned(), "true".to_owned())].into();
    let pause =
        MetadataRecord::ResourceConfig { kind: ResourceKind::Group, name: "p".into(), config };
    image.apply(image.applied, pause).unwrap();
    assert!(matches!(finish_drop(&image, &running)[..], [Err(_)]));
    assert!(matches!(delete_state(&image, &running)[..], [Err(_)]));

    let dropping = step(&mut image, |image| begin_drop(image, "p")).unwrap();
    assert_eq!(step(&mut image, |image| begin_drop(image, "p")), Ok(dropping.clone()));
    assert_eq!(
        create(&mut image, &new("p", &["a"], "b")),
        Err(StatementRejection::Dropping("p".into()))
    );
    finish_drops(&mut image);
    assert_eq!(topics(&image), kept);
    assert!(image.paused_pipelines().is_empty());

    create(&mut image, &new("p", &["a"], "b")).unwrap();
    assert!(matches!(finish_drop(&image, &dropping)[..], [Err(_)]), "a node that is behind");
}

/// A pipeline and its rebuild, each with a changelog.
fn rebuilding() -> (MetadataImage, Fence) {
    let mut image = MetadataImage::default();
    let old = create(&mut image, &new("p", &["a"], "t")).unwrap();
    let wanted = NewStatement { mode: Mode::Rebuild(old), ..new("p", &["b"], "t") };
    let rebuild = create(&mut image, &wanted).unwrap();
    assert_eq!(
        create(&mut image, &wanted),
        Err(StatementRejection::Rebuilding("p".into(), rebuild.name.clone()))
    );
    add_topic(&mut image, "__streams.p.a");
    add_topic(&mut image, &format!("__streams.{}.b", rebuild.name));
    (image, rebuild)
}

#[test]
fn switch_hands_over_the_state_of_the_rebuild() {
    let (mut image, rebuild) = rebuilding();
    let switching = step(&mut image, |image| begin_switch(image, &rebuild)).unwrap();
    let cancel = step(&mut image, |image| begin_drop(image, &rebuild.name));
    assert_eq!(cancel, Err(StatementRejection::Switching("p".into())));
    for decision in delete_state(&image, &switching) {
        apply(&mut image, decision).unwrap();
    }
    step(&mut image, |image| finish_switch(image, &switching)).unwrap();
    assert!(step(&mut image, |image| begin_switch(image, &rebuild)).is_err());

    let mut restored = MetadataImage::default();
    image.snapshot().for_each(|record| restored.apply(restored.applied, record).unwrap());
    assert_eq!(restored.statements, image.statements);

    finish_drops(&mut image);
    assert_eq!(image.statements.keys().collect::<Vec<_>>(), ["p"]);
    assert!(image.statements["p"].uses.reads.contains_key("b"));
    assert_eq!(topics(&image), [format!("__streams.{}.b", rebuild.name)]);

    step(&mut image, |image| begin_drop(image, "p")).unwrap();
    finish_drops(&mut image);
    assert_eq!(topics(&image), [""; 0]);
}

#[test]
fn drop_of_a_pipeline_ends_its_rebuild_but_not_the_reverse() {
    for (is_rebuild, left) in [(true, &["__streams.p.a"][..]), (false, &[])] {
        let (mut image, rebuild) = rebuilding();
        let name = if is_rebuild { &rebuild.name } else { "p" };
        step(&mut image, |image| begin_drop(image, name)).unwrap();
        finish_drops(&mut image);
        assert_eq!(topics(&image), left);
        assert_eq!(image.statements.len(), left.len());
    }
}

#[test]
fn table_with_another_writer_is_not_rebuilt() {
    let mut image = MetadataImage::default();
    let old = create(&mut image, &new("p", &["a"], "table")).unwrap();
    create(&mut image, &new("q", &["a"], "ta*")).unwrap();
    let wanted = NewStatement { mode: Mode::Rebuild(old), ..new("p", &["a"], "table") };
    assert_eq!(create(&mut image, &wanted), Err(StatementRejection::SharedTable("table".into())));
}

#[test]
fn user_above_its_limits_can_replace_and_rebuild_but_not_grow() {
    let mut image = MetadataImage::default();
    create(&mut image, &new("first", &["a"], "b")).unwrap();
    let fence = create(&mut image, &new("second", &["a"], "c")).unwrap();
    let maxima = Maxima::unlimited().with(Limit::Pipelines, 1).with(Limit::PipelineBytes, 5);
    let limits = UserLimits::new(maxima);
    for (user, name, text, mode, expected) in [
        ("ada", "third", "text", Mode::Create, Some(Limit::Pipelines)),
        ("bob", "third", "text", Mode::Create, None),
        ("ada", "second", "same", Mode::Replace(fence.clone()), None),
        ("ada", "second", "same", Mode::Rebuild(fence.clone()), None),
        ("ada", "second", "texts", Mode::Replace(fence), Some(Limit::PipelineBytes)),
    ] {
        let statement = NewStatement { text: text.to_owned(), mode, ..new(name, &["a"], "c") };
        let by = Some(Limited { user, limits: &limits });
        image.version = ClusterVersion::FIRST;
        define_limited(&image, by, &statement).unwrap();
        image.version = ClusterVersion::V6;
        let exceeded = define_limited(&image, by, &statement).err().map(|error| match error {
            ControlError::Limit(exceeded) => exceeded.limit,
            other => panic!("{other}"),
        });
        assert_eq!(exceeded, expected, "{user}: {statement:?}");
    }
}

#[test]
fn replacement_in_the_first_dialect_is_charged_from_version_6_on() {
    let mut image = MetadataImage::default();
    let first = new("first", &["a"], "b");
    let fence = create(&mut image, &first).unwrap();
    image.version = ClusterVersion::V6;
    assert!(!image.statements["first"].is_charged);
    create(&mut image, &NewStatement { mode: Mode::Replace(fence), ..first }).unwrap();
    assert!(image.statements["first"].is_charged);
}
