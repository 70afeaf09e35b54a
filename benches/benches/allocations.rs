//! Counts the allocations of each step that a batch goes through, and the allocations and store searches of
//! SQL statements for each record. Nothing is timed.
//!
//! Runs with the benchmarks and, since the counts do not depend on the machine, also as a test: a step that
//! allocates more than its budget fails. Only allocations of the thread that does the step count, and only
//! after a few rounds that fill the reused buffers.

use std::collections::{BTreeMap, VecDeque};
use std::hint::black_box;

use allocation_counter::{AllocationInfo, measure, opt_out};
use bytes::{Bytes, BytesMut};
use vltava_benches::fixtures::{self, Batch, NOW, Values};
use vltava_benches::jobs::Job;
use vltava_benches::logs::{Workbench, append, fill, lone_voter};
use vltava_benches::nexmark::{self, Event, OPTIONS, Query, TOPICS};
use vltava_benches::tasks::{Chunk, Feeder, SINK, SOURCE};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::frame::{FRAME_BYTES_MAX, FRAME_LENGTH_BYTES, FrameDecoder, parse_head};
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicId, TopicName};
use vltava_protocol::messages::fetch::{FetchPartitionResponse, FetchResponse, FetchTopicResponse};
use vltava_protocol::messages::{ProduceRequest, decode_request};
use vltava_protocol::record::batch::BatchHeader;
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;
use vltava_protocol::record::partitioner::partition_of_key;
use vltava_protocol::record::validate::{Scratch, validate};
use vltava_replication::replica::message::PeerBody;
use vltava_replication::replica::raft_node::GroupConfig;
use vltava_replication::replica::{Conditions, Output, Replica};
use vltava_sql::ast::Statement;
use vltava_sql::{Catalog, Plan, TopicInfo};
use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::log::Durability;
use vltava_storage::state::{Membership, ReplicaState};
use vltava_streams::in_memory::{OwnedRecord, Stepper};

const SCRATCH: &str = env!("CARGO_TARGET_TMPDIR");
const FETCH_VERSION: i16 = 17;
/// The number of times that a step is done before counting starts. By then, buffers that grow by doubling
/// have reached their size.
const WARM_UP: u32 = 300;
/// The number of times that a step is counted.
const COUNTED: u32 = 100;

/// The most allocations and store searches of a statement for each input record.
const STATEMENT_BUDGETS: [(&str, f64, f64); 10] = [
    ("filter", 0.02, 0.0),
    ("count", 0.2, 1.05),
    ("q4", 1.0, 4.6),
    ("q5", 1.3, 3.4),
    ("q7", 0.7, 2.4),
    ("q8", 3.2, 5.0),
    ("q9", 1.4, 4.0),
    ("q15", 0.1, 5.1),
    ("q16", 0.5, 4.1),
    ("q20", 1.3, 4.0),
];
/// The statements that are not Nexmark's.
const SIMPLE: [Query; 2] = [
    Query { name: "filter", note: "", text: "SELECT auction, price FROM bid WHERE price > 10000" },
    Query { name: "count", note: "", text: "SELECT count(*) AS bids FROM bid GROUP BY auction" },
];
const PARTITIONS: i32 = 2;
/// A statement gets its events in rounds. They are a millisecond apart, so windows close and rows expire from
/// the end of the warm-up on.
const ROUND_EVENTS: usize = 2000;
const WARM_UP_ROUNDS: usize = 8;
const COUNTED_ROUNDS: usize = 10;

/// The counts of one step.
struct Step {
    name: &'static str,
    allocations: f64,
    bytes: f64,
    /// The most allocations it may make, on average.
    budget: f64,
}

fn count(name: &'static str, budget: f64, mut step: impl FnMut()) -> Step {
    for _ in 0..WARM_UP {
        step();
    }
    let AllocationInfo { count_total, bytes_total, .. } = measure(|| {
        for _ in 0..COUNTED {
            step();
        }
    });
    let per_step = |total: u64| total as f64 / f64::from(COUNTED);
    Step { name, allocations: per_step(count_total), bytes: per_step(bytes_total), budget }
}

fn frame(batch: &Batch, steps: &mut Vec<Step>) {
    let whole = fixtures::produce_frame("measurements", &batch.bytes, 1);
    let mut buffer = BytesMut::new();
    let mut decoder = FrameDecoder::new(FRAME_BYTES_MAX);
    steps.push(count("frame split off the connection's buffer", 1.0, || {
        opt_out(|| buffer = BytesMut::from(&whole[..]));
        black_box(decoder.decode(&mut buffer).expect("well formed"));
    }));
    let frame = whole.slice(FRAME_LENGTH_BYTES..);
    steps.push(count("request header read", 0.0, || {
        black_box(parse_head(&mut frame.clone()).expect("well formed"));
    }));
    let mut body = frame.clone();
    let head = parse_head(&mut body).expect("well formed");
    steps.push(count("Produce body read", 2.0, || {
        let request: ProduceRequest =
            decode_request(body.clone(), head.api_version).expect("well formed");
        black_box(request);
    }));
}

fn door(batch: &Batch, steps: &mut Vec<Step>) {
    let rules = fixtures::rules();
    let mut scratch = Scratch::default();
    steps.push(count("batch validated", 0.0, || {
        black_box(validate(&batch.bytes, NOW, &rules, &mut scratch).expect("let in"));
    }));
    let compressed = fixtures::batch(batch.plain_bytes as usize + 64, Codec::Lz4);
    steps.push(count("batch validated, lz4", 2.0, || {
        black_box(validate(&compressed.bytes, NOW, &rules, &mut scratch).expect("let in"));
    }));
}

fn log(batch: &Batch, steps: &mut Vec<Step>) {
    let header = BatchHeader::parse(&batch.bytes).expect("just built");
    let mut bench = Workbench::new(SCRATCH);
    let mut log = bench.log(Durability::PageCache);
    steps.push(count("batch written, published, committed", 1.0, || {
        let index = append(&mut log, &batch.bytes, &header);
        log.commit_to(index);
    }));
    drop((log, bench));
    let mut bench = Workbench::new(SCRATCH);
    let mut log = bench.log(Durability::Fsync);
    steps.push(count("the same, and made durable alone in a round", 5.0, || {
        let index = append(&mut log, &batch.bytes, &header);
        log.commit_to(index);
        bench.queue.push(log.take_flush_items());
        bench.flusher.round().expect("the disk works");
    }));
}

fn group(batch: &Batch, steps: &mut Vec<Step>) {
    let header = BatchHeader::parse(&batch.bytes).expect("just built");
    let mut bench = Workbench::new(SCRATCH);
    let log = bench.log(Durability::Fsync);
    let config = GroupConfig::default();
    let mut replica = Replica::<()>::new(log, Durability::Fsync, config, bench.queue.clone());
    replica.start();
    steps.push(count("through a group of one voter, and durable", 10.0, || {
        let mut output = Output::default();
        // It is not the leader until the first rounds have made its vote durable.
        black_box(
            replica.append(Conditions::default(), &batch.bytes, &header, NOW, &mut output).ok(),
        );
        for (_, ticket) in bench.flusher.round().expect("the disk works").completed {
            replica.on_durable(ticket, &mut output);
        }
    }));
}

/// The replicas share one flusher. As on the link of a busy partition, commit notifications are dropped.
fn three_voters(name: &'static str, budget: f64, batch: &Batch, durability: Durability) -> Step {
    const VOTERS: [ReplicaId; 3] = [ReplicaId(1), ReplicaId(2), ReplicaId(3)];
    let header = BatchHeader::parse(&batch.bytes).expect("just built");
    let mut bench = Workbench::new(SCRATCH);
    let mut replicas = VOTERS.map(|id| {
        let membership = Membership { voters: VOTERS.into(), ..Membership::default() };
        let state = ReplicaState { memberships: vec![(LogIndex(1), membership)], ..lone_voter() };
        let log = bench.log_of(id, state, durability);
        let queue = bench.queue.clone();
        let mut replica = Replica::<()>::new(log, durability, GroupConfig::default(), queue);
        replica.set_first_candidate(VOTERS[0]);
        replica
    });
    replicas.iter_mut().for_each(Replica::start);
    let mut in_flight = VecDeque::new();
    let mut drive = |replicas: &mut [Replica<()>; 3], first: Output<()>| {
        in_flight.extend(first.messages);
        while !(in_flight.is_empty() && bench.queue.is_empty()) {
            while let Some(message) = in_flight.pop_front() {
                if matches!(&message.body, PeerBody::Append { entries, .. } if entries.is_empty()) {
                    continue;
                }
                let mut output = Output::default();
                let to = message.to.0 as usize - 1;
                replicas[to].step(message, &mut output).expect("the message is valid");
                in_flight.extend(output.messages);
            }
            for (id, ticket) in bench.flusher.round().expect("the disk works").completed {
                let mut output = Output::default();
                replicas[id.0 as usize - 1].on_durable(ticket, &mut output);
                in_flight.extend(output.messages);
            }
        }
    };
    drive(&mut replicas, Output::default());
    count(name, budget, || {
        let mut output = Output::default();
        let appended =
            replicas[0].append(Conditions::default(), &batch.bytes, &header, NOW, &mut output);
        drive(&mut replicas, output);
        let committed = replicas[0].log().expect("it is in service").committed();
        assert_eq!(committed, appended.expect("the first candidate leads").index);
    })
}

fn fetch(batch: &Batch, steps: &mut Vec<Step>) {
    let mut bench = Workbench::new(SCRATCH);
    let mut log = bench.log(Durability::PageCache);
    fill(&mut log, batch, 4 << 20);
    let cell = log.view();
    let from = Offset(cell.high_watermark().0 - batch.records as i64);
    let read = || {
        let view = cell.read();
        let slices = view.read(from, view.high_watermark, 1 << 20, true).expect("in the log");
        slices.iter().map(|slice| slice.bytes().expect("the file is there")).collect::<Vec<Bytes>>()
    };
    steps.push(count("last batch found, as slices", 2.0, || {
        black_box(read());
    }));
    let partition = FetchPartitionResponse {
        records: read(),
        ..FetchPartitionResponse::empty(PartitionIndex(0), ErrorCode::None)
    };
    let topic = FetchTopicResponse {
        topic: TopicName::new("measurements"),
        topic_id: TopicId::ZERO,
        partitions: vec![partition],
    };
    let response = FetchResponse { topics: vec![topic], ..FetchResponse::default() };
    steps.push(count("Fetch response encoded", 4.0, || {
        black_box(response.encode(1, FETCH_VERSION).expect("it fits its version"));
    }));
}

/// A chain allocates per batch, not per record: ten times as many records need no more allocations.
fn stream(steps: &mut Vec<Step>) {
    for (name, batch_bytes) in [
        ("batch of 16 KiB through filter and map_values", 16 << 10),
        ("batch of 160 KiB through filter and map_values", 160 << 10),
    ] {
        let topology = Job::FilterMark.topology("bench", SOURCE, SINK);
        let chunk = Chunk::new(Values::Noise(fixtures::VALUE_BYTES), batch_bytes, 1);
        let mut feeder = Feeder::new(topology, chunk);
        steps.push(count(name, 2.0, || {
            black_box(feeder.feed());
            opt_out(|| feeder.advance());
        }));
    }
}

/// Nexmark's topics.
struct Topics;

impl Catalog for Topics {
    fn topic(&self, name: &str) -> Option<TopicInfo> {
        TOPICS.contains(&name).then_some(TopicInfo { partitions: PARTITIONS, is_table: false })
    }

    fn topic_names(&self) -> Vec<String> {
        TOPICS.map(str::to_owned).into()
    }
}

fn start(query: &Query) -> Stepper {
    let text =
        format!("CREATE PIPELINE bench WITH ({OPTIONS}) AS INSERT INTO {SINK} {}", query.text);
    let statements = vltava_sql::parse(&text).expect("the statement is valid");
    let [Statement::CreatePipeline(create)] = &statements[..] else { panic!("{text}") };
    let plan = Plan::of_pipeline(create, &Topics).expect("the statement is valid");
    let program = plan.topology("bench", None).build().expect("a plan has a valid topology");
    Stepper::new(program, &BTreeMap::new(), PARTITIONS).expect("all topics are equally wide")
}

/// Adds one batch to each partition. `ends` has their end offsets.
fn feed(
    stepper: &mut Stepper,
    events: &[&Event],
    ends: &mut BTreeMap<(&str, PartitionIndex), i64>,
) {
    let mut batches = BTreeMap::new();
    for Event { topic, key, value, time } in events {
        let (key, value) = (key.as_deref().map(str::as_bytes), value.as_bytes());
        let tp = (*topic, partition_of_key(key.unwrap_or(value), PARTITIONS));
        let end = ends.entry(tp).or_default();
        let new = || (Offset(*end), BatchBuilder::new(Codec::None, None));
        batches.entry(tp).or_insert_with(new).1.append(Timestamp(*time), key, Some(value), &[]);
        *end += 1;
    }
    for ((topic, partition), (base_offset, mut builder)) in batches {
        let batch = builder.build(&BatchFields { base_offset, ..BatchFields::default() });
        stepper.feed(&TopicName::new(topic), partition, batch.expect("it is not compressed"));
    }
}

/// The allocations and the store searches of a statement's tasks for each input record. The tasks run in
/// memory, so the changelog and the delivery of outputs are not included.
fn statement(query: &Query, events: &[Event]) -> [f64; 2] {
    let mut stepper = start(query);
    let mut ends = BTreeMap::new();
    let topics = query.topics();
    let (mut records, mut results, mut allocations, mut searches) = (0, 0, 0, 0);
    for (round, events) in events.chunks(ROUND_EVENTS).enumerate() {
        if round == WARM_UP_ROUNDS {
            records = 0;
            results = 0;
            allocations = 0;
            searches = stepper.searches();
        }
        let events: Vec<_> = events.iter().filter(|it| topics.contains(&it.topic)).collect();
        feed(&mut stepper, &events, &mut ends);
        let mut copies = 0;
        let mut written = |topic: &str, is_internal: bool, record: OwnedRecord| {
            assert!(is_internal || topic == SINK, "{} has rejected {record:?}", query.name);
            results += usize::from(!is_internal);
            copies += allocations_of(&record);
        };
        let measured = measure(|| while stepper.step(&mut written).expect("no task stops") {});
        allocations += measured.count_total - copies;
        records += events.len();
    }
    assert!(results > 0, "{} has no results", query.name);
    [allocations, stepper.searches() - searches].map(|total| total as f64 / records as f64)
}

/// The allocations for the copy of a written record, which a [`Stepper`] makes and a node does not.
fn allocations_of(record: &OwnedRecord) -> u64 {
    let of = |bytes: &Option<Vec<u8>>| u64::from(bytes.as_ref().is_some_and(|it| !it.is_empty()));
    let headers: u64 = record.headers.iter().map(|(_, value)| 1 + of(value)).sum();
    of(&record.key) + of(&record.value) + u64::from(headers > 0) + headers
}

fn main() {
    let batch = fixtures::batch(16 << 10, Codec::None);
    let mut steps = Vec::new();
    frame(&batch, &mut steps);
    door(&batch, &mut steps);
    log(&batch, &mut steps);
    group(&batch, &mut steps);
    steps.push(three_voters(
        "through three voters, page cache",
        19.0,
        &batch,
        Durability::PageCache,
    ));
    steps.push(three_voters("through three voters, and durable", 26.0, &batch, Durability::Fsync));
    fetch(&batch, &mut steps);
    stream(&mut steps);
    println!("\nallocations per batch of {} bytes, {} records:", batch.bytes.len(), batch.records);
    let mut exceeded = Vec::new();
    let mut check = |name: &str, count: f64, unit: &str, budget: f64| {
        if count > budget {
            exceeded.push(format!("{name}: {count:.3} {unit}, the budget is {budget}"));
        }
    };
    for Step { name, allocations, bytes, budget } in steps {
        println!("{name:<46} {allocations:>6.2} of {bytes:>7.0} bytes");
        check(name, allocations, "allocations", budget);
    }
    println!("\nallocations and store searches per record:");
    let length = (WARM_UP_ROUNDS + COUNTED_ROUNDS) * ROUND_EVENTS;
    let events: Vec<_> = nexmark::events(&TOPICS, 1).take(length).collect();
    for (name, allocations_max, searches_max) in STATEMENT_BUDGETS {
        let query = SIMPLE.into_iter().chain(Query::all()).find(|query| query.name == name);
        let [allocations, searches] = statement(&query.expect("a budget names a query"), &events);
        println!("{name:<6} {allocations:>6.2} {searches:>6.2}");
        check(name, allocations, "allocations", allocations_max);
        check(name, searches, "searches", searches_max);
    }
    assert!(exceeded.is_empty(), "{}", exceeded.join("\n"));
}
