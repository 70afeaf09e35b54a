//! Queries with a lower bound on `_time`, over both tiers and over transactions.

use std::ops::Range;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use serde_json::{Value, json};
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{Shared, Suite, Tested, eventually, now_ms, seed};

use super::topic::{LATEST, START_MS, Topic, value};
use super::{Site, configure};
use crate::suite::backup::{directory, start_with};
use crate::suite::cli::COMMAND_DEADLINE;

/// The same as `_time`, but the planner finds no bound for it.
const FULL_SCAN: &str = "_time + INTERVAL '0 seconds'";

pub(super) fn add(suite: &mut Suite, site: &Shared<Site>) {
    suite.add(query_from_a_time_equals_a_full_scan_and_downloads_less).takes(8, 15);
    suite.add(query_that_starts_one_batch_late_is_detected).takes(6, 15);
    suite.add_with(site, query_from_a_time_reports_an_accepted_loss).takes(4, 15);
}

/// The topic `t`, whose timestamps are up to ten records out of order.
struct History {
    /// The offsets and the timestamps of its committed records.
    committed: Vec<(i64, i64)>,
    /// Bounds in all its parts, the latest first.
    bounds: Vec<i64>,
    /// The least timestamp that only local records can have.
    local_ms: i64,
    /// It keeps the last transaction open.
    _producer: ThreadedProducer<DefaultProducerContext>,
}

impl History {
    fn write(site: &Site) -> Tested<Self> {
        let topic = Topic::create(&site.cli, "t", 1)?;
        let mut random = ChaCha8Rng::seed_from_u64(seed());
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", &site.cli.bootstrap).set("batch.num.messages", "3");
        let plain: ThreadedProducer<DefaultProducerContext> =
            config.set("enable.idempotence", "true").create()?;
        let producer: ThreadedProducer<DefaultProducerContext> =
            config.set("transactional.id", "t").create()?;
        producer.init_transactions(COMMAND_DEADLINE)?;
        let mut bounds = Vec::new();
        let mut send = |producer: &ThreadedProducer<DefaultProducerContext>,
                        offsets: Range<i64>,
                        start_ms: i64|
         -> Tested<Vec<(i64, i64)>> {
            let time = |offset: i64| (offset, start_ms + offset + random.random_range(0..10_i64));
            let records: Vec<_> = offsets.map(time).collect();
            for &(offset, time) in &records {
                let text = value(offset);
                let record = BaseRecord::to("t").key("key").payload(&text).timestamp(time);
                producer.send(record).map_err(|(error, _)| error)?;
            }
            bounds.extend(records.iter().step_by(4).flat_map(|&(_, time)| [time, time + 1]));
            producer.flush(COMMAND_DEADLINE)?;
            Ok(records)
        };
        let mut committed = send(&plain, 0..120, START_MS)?;
        // The markers of transactions have the present time, so only later records can start a query.
        let local_ms = now_ms() + 30 * 60_000;
        for (offsets, start_ms, commits) in [
            (120..139, START_MS, false),
            (140..149, START_MS, true),
            (150..169, local_ms, true),
            (170..189, local_ms, false),
            (190..209, local_ms, true),
        ] {
            if offsets.start == 150 {
                topic.offload()?;
            }
            producer.begin_transaction()?;
            let records = send(&producer, offsets.clone(), start_ms)?;
            if commits {
                producer.commit_transaction(COMMAND_DEADLINE)?;
                committed.extend(records);
            } else {
                producer.abort_transaction(COMMAND_DEADLINE)?;
            }
            eventually("the marker is written", || Ok(topic.offset(LATEST)? == offsets.end + 1))?;
        }
        producer.begin_transaction()?;
        send(&producer, 210..230, local_ms)?;
        // The open transaction holds these back.
        send(&plain, 230..240, local_ms)?;
        bounds.sort_unstable_by(|a, b| b.cmp(a));
        Ok(Self { committed, bounds, local_ms, _producer: producer })
    }

    /// The bounds for which a query lacks a committed record, or has another one.
    fn wrong_bounds(&self, site: &Site, column: &str, bounds: &[i64]) -> Tested<Vec<i64>> {
        let mut wrong = Vec::new();
        for &bound in bounds {
            let lines = select(site, "t", column, bound)?;
            let found = lines.iter().filter_map(|line| line["row"]["value"]["n"].as_i64());
            let expected = self.committed.iter().filter(|it| it.1 >= bound).map(|it| it.0);
            wrong.extend(found.ne(expected).then_some(bound));
        }
        Ok(wrong)
    }
}

/// The lines of a query for the records from a timestamp on. It must succeed.
fn select(site: &Site, topic: &str, column: &str, bound: i64) -> Tested<Vec<Value>> {
    let time = format!("to_timestamp(0) + {bound} * INTERVAL '1 millisecond'");
    let text = format!("SELECT n FROM {topic} WHERE {column} >= {time} ORDER BY n LIMIT 1000");
    let request = json!({ "sql": text }).to_string();
    let body = Sql::at(site.broker().admin()).request("POST /sql", &request)?.body;
    let lines = body.lines().filter(|line| !line.is_empty()).map(serde_json::from_str);
    let lines = lines.collect::<Result<Vec<Value>, _>>()?;
    assert_eq!(lines.last(), Some(&json!({ "end": {} })), "{text}");
    Ok(lines)
}

fn downloaded_bytes(site: &Site) -> Tested<u64> {
    let metrics = site.cluster.metrics(1)?;
    let line = metrics.lines().find(|it| it.starts_with("vltava_tiering_downloaded_bytes_total"));
    Ok(line.and_then(|it| it.rsplit(' ').next()).ok_or("no metric of downloads")?.parse()?)
}

fn query_from_a_time_equals_a_full_scan_and_downloads_less() -> Tested {
    let site = Site::start(1, &[])?;
    let history = History::write(&site)?;
    let before = downloaded_bytes(&site)?;
    let check = |column: &str, bounds: &[i64]| -> Tested<u64> {
        let wrong = history.wrong_bounds(&site, column, bounds)?;
        assert!(wrong.is_empty(), "{column}: {wrong:?}");
        Ok(downloaded_bytes(&site)? - before)
    };
    assert_eq!(check("_time", &[history.local_ms])?, 0);
    let newest = check("_time", &[START_MS + 115])?;
    let all = check(FULL_SCAN, &[START_MS + 115])?;
    assert!(newest > 0 && newest < all / 2, "{newest} of {all} bytes");
    check("_time", &history.bounds)?;
    check(FULL_SCAN, &history.bounds).map(drop)
}

fn query_that_starts_one_batch_late_is_detected() -> Tested {
    let (store, url) = directory()?;
    let (cluster, cli) = start_with(1, &url, |options| {
        configure(options, &[]).environment("VLTAVA_PLANTED_BUG", "a query starts one batch late")
    })?;
    let site = Site { cluster, cli, store };
    let history = History::write(&site)?;
    assert!(!history.wrong_bounds(&site, "_time", &history.bounds)?.is_empty());
    Ok(())
}

fn query_from_a_time_reports_an_accepted_loss(site: &Site) -> Tested {
    let topic = Topic::filled(&site.cli, "recent")?;
    let (lost, path) = site.second_object(topic)?;
    std::fs::remove_file(path)?;
    topic.accept_loss()?;
    for (offset, is_reported) in [(lost.end - 1, true), (lost.end, false)] {
        let lines = Value::from(select(site, topic.name, "_time", START_MS + offset)?);
        assert_eq!(lines.to_string().contains("were lost"), is_reported, "{lines}");
    }
    Ok(())
}
