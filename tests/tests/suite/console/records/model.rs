//! Pages through random logs on three nodes, and compares the pages with what Fetch returns.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rdkafka::config::ClientConfig;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use serde_json::Value;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{
    BrokerOptions, Cluster, RawBatch, RawClient, Tested, batch, eventually, now_ms, requests,
    rounds, seed,
};

use super::super::Visitor;
use super::{Place, places, write};
use crate::suite::BINARY;

const PARTITIONS: i32 = 4;
/// The value of the marker of a transaction in the model. No page shows one, but its time counts.
const MARKER: &str = "marker";
const KEYS: usize = 40;
const DEADLINE: Duration = Duration::from_mins(1);

type Transactional = ThreadedProducer<DefaultProducerContext>;

/// A record of the model. Its value begins with `aborted` or `undecided` if its transaction is.
#[derive(Clone, Debug)]
struct Record {
    place: Place,
    time_ms: i64,
    key: String,
    value: String,
}

/// Writes a random log.
struct Writer<'a> {
    random: &'a mut ChaCha8Rng,
    topic: &'a str,
    leaders: Vec<RawClient>,
    time_ms: i64,
    /// Whether the timestamps grow with the offsets.
    is_ordered: bool,
}

pub(super) fn pages_of_random_logs_equal_fetches() -> Tested {
    let options = |options: BrokerOptions, _| {
        options
            .set("transaction.state.log.num.partitions", "1")
            .set("log.cleaner.backoff.ms", "100")
    };
    let mut cluster = Cluster::start_with(BINARY, 3, options)?;
    let bootstrap = cluster.bootstrap();
    let visitor = |node| Visitor { name: String::new(), sql: Sql::at(cluster.node(node).admin()) };
    let visitors = [1, 2, 3].map(visitor);
    for round in 0..rounds(3) {
        let seed = seed() + u64::from(round);
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        let is_ordered = round % 3 != 1;
        let is_compacted = round % 3 == 2;
        let mut configs = vec![("internal.segment.bytes", "200000")];
        if is_compacted {
            configs.extend([("cleanup.policy", "compact"), ("max.compaction.lag.ms", "100")]);
        }
        let client = &mut RawClient::connect(&bootstrap)?;
        let topic = &requests::create_topic(client, "random", PARTITIONS, &configs)?;
        let leaders = requests::leaders(&bootstrap, topic, PARTITIONS)?;
        let mut writer = Writer { random, topic, leaders, time_ms: now_ms() - 600_000, is_ordered };
        // The last transaction stays open as long as its producer exists.
        let (_producer, start) = if is_compacted {
            (None, writer.compacted_log()?)
        } else {
            (Some(writer.log_with_transactions(&bootstrap)?), writer.delete_some()?)
        };
        let model = writer.fetch_all(start)?;
        for visitor in &visitors {
            for _ in 0..4 {
                walk(visitor, topic, &model, is_ordered, random)
                    .map_err(|failed| format!("seed {seed}: {:?}", failed.message()))?;
            }
        }
    }
    Ok(())
}

impl Writer<'_> {
    /// The timestamp, the key and the value of another record.
    fn next(&mut self, fate: &str) -> (i64, String, String) {
        self.time_ms += self.random.random_range(if self.is_ordered { 0..3 } else { -40..42 });
        let color = ["red", "green", "green", "green", "green"][self.random.random_range(0..5)];
        let bytes =
            if self.random.random_bool(0.01) { 40_000 } else { self.random.random_range(0..400) };
        let key = format!("key-{}", self.random.random_range(0..KEYS));
        (self.time_ms, key, format!("{fate} {color} {}", "x".repeat(bytes)))
    }

    fn batches(&mut self, count: usize) -> Tested {
        for _ in 0..count {
            let mut batch = RawBatch::of(self.random.random_range(1..30), self.time_ms);
            for record in &mut batch.records {
                let (time_ms, key, value) = self.next("plain");
                record.timestamp_delta = time_ms - batch.base_timestamp;
                (record.key, record.value) = (Some(key.into()), Some(value.into()));
            }
            // The last partition stays empty.
            let partition = self.random.random_range(0..PARTITIONS - 1);
            write(&mut self.leaders[partition as usize], self.topic, partition, &batch)?;
        }
        Ok(())
    }

    fn log_with_transactions(&mut self, bootstrap: &str) -> Tested<Transactional> {
        let producer: Transactional = ClientConfig::new()
            .set("bootstrap.servers", bootstrap)
            .set("transactional.id", self.topic)
            .set("transaction.timeout.ms", "600000")
            .set("retry.backoff.ms", "10")
            .create()?;
        producer.init_transactions(DEADLINE)?;
        // A transaction begins only after the markers of the one before it are written.
        for fate in ["aborted", "committed", "aborted", "undecided"] {
            self.batches(12)?;
            producer.begin_transaction()?;
            for partition in (0..PARTITIONS - 1).cycle().take(9) {
                let (time_ms, key, value) = self.next(fate);
                let record = BaseRecord::to(self.topic).partition(partition).timestamp(time_ms);
                producer.send(record.key(&key).payload(&value)).map_err(|(error, _)| error)?;
            }
            producer.flush(DEADLINE)?;
            self.batches(3)?;
            match fate {
                "aborted" => producer.abort_transaction(DEADLINE)?,
                "committed" => producer.commit_transaction(DEADLINE)?,
                _ => {}
            }
        }
        Ok(producer)
    }

    /// Deletes the first records of partition 0, and returns its new start.
    fn delete_some(&mut self) -> Tested<i64> {
        let start = self.random.random_range(1..8);
        let response =
            self.leaders[0].call(2, &requests::delete_records_request(self.topic, start))?;
        assert_eq!(response.topics[0].partitions[0].error_code, 0);
        Ok(start)
    }

    /// Returns the start of partition 0, once each key is left once in each partition.
    fn compacted_log(&mut self) -> Tested<i64> {
        self.batches(60)?;
        eventually("the compaction", || {
            let records = self.fetch_all(0)?;
            let keys: BTreeSet<_> = records.iter().map(|it| (it.place.0, &it.key)).collect();
            Ok(keys.len() == records.len())
        })?;
        Ok(0)
    }

    /// All records, by partition and offset. Partition 0 begins at `start`.
    fn fetch_all(&mut self, start: i64) -> Tested<Vec<Record>> {
        let mut all = Vec::new();
        for (leader, partition) in self.leaders.iter_mut().zip(0..) {
            let mut next = if partition == 0 { start } else { 0 };
            loop {
                let mut request = requests::fetch_request(self.topic, next);
                request.topics[0].partitions[0].partition = partition;
                let fetched = requests::fetch_with(leader, &request)?;
                assert_eq!(fetched.error_code, 0);
                let batches = batch::split(&fetched.records.unwrap_or_default())?;
                let from = next;
                let Some(last) = batches.last() else { break };
                next = last.end_offset();
                for batch in &batches {
                    for mut record in batch.records()? {
                        if batch.attributes & batch::CONTROL != 0 {
                            (record.key, record.value) = (None, Some(MARKER.into()));
                        }
                        let offset = batch.base_offset + i64::from(record.offset_delta);
                        all.extend((offset >= from).then_some(Record {
                            place: (partition.into(), offset),
                            time_ms: batch.base_timestamp + record.timestamp_delta,
                            key: String::from_utf8(record.key.unwrap_or_default())?,
                            value: String::from_utf8(record.value.unwrap_or_default())?,
                        }));
                    }
                }
            }
        }
        Ok(all)
    }
}

/// Random parameters that select records, and the records of the model that they select.
fn selection(model: &[Record], random: &mut ChaCha8Rng) -> (String, Vec<Record>) {
    let mut query = format!("limit={}", random.random_range(20..120));
    let mut selected = model.to_vec();
    selected.retain(|it| it.value != MARKER);
    let mut select = |parameter: String, is_selected: &dyn Fn(&Record) -> bool| {
        query.extend(["&", &parameter]);
        selected.retain(is_selected);
    };
    let partition = random.random_range(0..4);
    let key = format!("key-{}", random.random_range(0..KEYS));
    if random.random_bool(0.3) {
        select(format!("partition={partition}"), &|it| it.place.0 == partition);
    }
    match random.random_range(0..4) {
        0 => select("text=RED".to_owned(), &|it| it.value.contains("red")),
        1 => select(format!("key={key}"), &|it| it.key == key),
        _ => {}
    }
    if random.random_bool(0.4) {
        let open: Vec<_> = model.iter().filter(|it| it.value.starts_with("undecided")).collect();
        select("committed=true".to_owned(), &|it| {
            let is_stable =
                open.iter().all(|open| open.place.0 != it.place.0 || open.place > it.place);
            is_stable && !it.value.starts_with("aborted")
        });
    }
    (query, selected)
}

/// From a random start, turns the pages to both ends. Together they must have each selected record once.
fn walk(
    visitor: &Visitor,
    topic: &str,
    model: &[Record],
    is_ordered: bool,
    random: &mut ChaCha8Rng,
) -> Tested {
    let (query, mut selected) = selection(model, random);
    let pivot = &model[random.random_range(0..model.len())];
    let is_late = |record: &Record| {
        let earlier =
            model.iter().filter(|it| it.place.0 == record.place.0 && it.place <= record.place);
        earlier.map(|it| it.time_ms).max() >= Some(pivot.time_ms)
    };
    // The start, and the number of records from there on.
    let (start, after) = match random.random_range(0..4) {
        0 => (String::new(), 0),
        1 => ("oldest=true".to_owned(), selected.len()),
        2 => (format!("time={}", pivot.time_ms), selected.iter().filter(|it| is_late(it)).count()),
        _ => {
            let after = selected.iter().filter(|it| it.place.1 >= pivot.place.1);
            (format!("offset={}", pivot.place.1), after.count())
        }
    };
    let get = |place: &str| {
        let page = visitor.get(&format!("topics/{topic}/records?{query}&{place}"))?;
        assert_eq!(page["unread"], Value::Array(Vec::new()), "{query}&{place}");
        Tested::Ok(page)
    };
    let turn =
        |page: &Value, way: &str| get(&format!("{way}={}", page[way].as_str().unwrap_or("?")));
    // The newest first.
    let mut pages = vec![get(&start)?];
    while pages[0]["has_newer"] == true {
        pages.insert(0, turn(&pages[0], "newer")?);
    }
    let onward = if start.is_empty() { 0 } else { pages.iter().map(|it| places(it).len()).sum() };
    assert_eq!(onward, after, "{query}&{start}");
    while let Some(last) = pages.last().filter(|page| page["has_older"] == true) {
        pages.push(turn(last, "older")?);
    }
    let mut found: Vec<_> = pages.iter().flat_map(places).collect();
    for shown in pages.iter().filter_map(|page| page["records"].as_array()).flatten() {
        let record = selected
            .iter()
            .find(|it| shown["partition"] == it.place.0 && shown["offset"] == it.place.1);
        let record = record.ok_or_else(|| format!("{query}&{start}: {shown} is not selected"))?;
        let fate =
            record.value.split(' ').next().filter(|it| matches!(*it, "aborted" | "undecided"));
        assert_eq!(
            (shown["transaction"].as_str(), shown["key"].as_str()),
            (fate, Some(&*record.key))
        );
        assert_eq!(shown["time_ms"], record.time_ms);
        assert!(record.value.starts_with(shown["value"].as_str().unwrap_or("?")), "{shown}");
    }
    // An offset is another time in each partition, and a search that is out of time may skip a partition.
    let is_hurried = pages.iter().any(|page| page["is_out_of_time"] == true);
    // Markers have the broker's time, so a start by time can be at any of them.
    let is_at_marker = start.starts_with("time") && model.iter().any(|it| it.value == MARKER);
    if is_ordered && !start.starts_with("offset") && !is_at_marker && !is_hurried {
        selected.sort_unstable_by_key(|it| std::cmp::Reverse((it.time_ms, it.place)));
    } else {
        found.sort_unstable();
    }
    let expected: Vec<_> = selected.iter().map(|it| it.place).collect();
    assert_eq!(found, expected, "{query}&{start}");
    Ok(())
}
