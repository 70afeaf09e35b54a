//! Settings take effect at run time: a topic's on its log, a broker's on all topics.

use std::path::Path;

use vltava_tests::harness::batch::split;
use vltava_tests::harness::{
    Broker, RawBatch, RawClient, Shared, Suite, Tested, eventually, now_ms, requests,
};

use super::calls::{self, BROKER, TOPIC};

pub(super) fn add(suite: &mut Suite, broker: &Shared<Broker>) {
    suite.add_with(broker, max_message_bytes_of_a_topic_takes_effect);
    suite.add_with(broker, message_max_bytes_of_all_topics_takes_effect);
    suite.add_with(broker, compression_type_takes_effect);
    suite.add_with(broker, timestamp_settings_take_effect);
    suite.add_with(broker, retention_time_takes_effect);
    suite.add_with(broker, retention_spares_a_compacted_topic);
    suite.add_with(broker, segment_size_takes_effect);
    suite.add_with(broker, durability_is_changed_and_validated);
    suite.add_with(broker, connection_limit_takes_effect);
}

fn produce_of(client: &mut RawClient, topic: &str, bytes: usize) -> Tested<i16> {
    let batch = RawBatch::of_size(bytes, now_ms()).encode();
    Ok(requests::produce(client, topic, batch)?.error_code)
}

fn max_message_bytes_of_a_topic_takes_effect(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "large", 1, &[])?;
    assert_eq!(produce_of(&mut client, &topic, 20_000)?, 0);
    calls::set(&mut client, TOPIC, &topic, "max.message.bytes", "10000")?;
    eventually("the limit", || Ok(produce_of(&mut client, &topic, 20_000)? == 10))?;
    assert_eq!(produce_of(&mut client, &topic, 5000)?, 0);
    calls::unset(&mut client, TOPIC, &topic, "max.message.bytes")?;
    eventually("the end of the limit", || Ok(produce_of(&mut client, &topic, 20_000)? == 0))
}

fn message_max_bytes_of_all_topics_takes_effect(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let node = calls::broker_name(&mut client)?;
    let topic = requests::create_topic(&mut client, "inherits", 1, &[])?;
    let own = [("max.message.bytes", "100000")];
    let other = requests::create_topic(&mut client, "its-own", 1, &own)?;
    calls::set(&mut client, BROKER, "", "message.max.bytes", "10000")?;
    eventually("the limit", || Ok(produce_of(&mut client, &topic, 20_000)? == 10))?;
    assert_eq!(produce_of(&mut client, &other, 20_000)?, 0, "the topic's own is nearer");
    // A broker's own value overrides the cluster-wide one.
    calls::set(&mut client, BROKER, &node, "message.max.bytes", "30000")?;
    eventually("the broker's own", || Ok(produce_of(&mut client, &topic, 20_000)? == 0))?;
    assert_eq!(produce_of(&mut client, &topic, 40_000)?, 10);
    let made = requests::create_topic(&mut client, "made-later", 1, &[])?;
    assert_eq!(produce_of(&mut client, &made, 40_000)?, 10);
    calls::unset(&mut client, BROKER, &node, "message.max.bytes")?;
    calls::unset(&mut client, BROKER, "", "message.max.bytes")?;
    eventually("the default", || Ok(produce_of(&mut client, &topic, 40_000)? == 0))
}

fn compression_type_takes_effect(broker: &Broker) -> Tested {
    const CODEC: i16 = 7;
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "compressed", 1, &[])?;
    for (name, codec) in [("gzip", 1), ("zstd", 4), ("uncompressed", 0), ("lz4", 3), ("snappy", 2)]
    {
        calls::set(&mut client, TOPIC, &topic, "compression.type", name)?;
        eventually(name, || {
            let batch = RawBatch::of(100, now_ms()).encode();
            let response = requests::produce(&mut client, &topic, batch)?;
            assert_eq!(response.error_code, 0);
            let fetched = requests::fetch(&mut client, &topic, response.base_offset)?;
            let records = fetched.records.ok_or("records are fetched")?;
            let batches = split(&records)?;
            let is_it = |batch: &&vltava_tests::harness::batch::FetchedBatch| {
                batch.base_offset == response.base_offset
            };
            let batch = batches.iter().find(is_it).ok_or("the batch is fetched")?;
            assert_eq!(batch.record_count, 100);
            Ok(batch.attributes & CODEC == codec)
        })?;
    }
    Ok(())
}

fn timestamp_settings_take_effect(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "times", 1, &[])?;
    let produce = |client: &mut RawClient| {
        requests::produce(client, &topic, RawBatch::of(1, now_ms() - 1000).encode())
    };
    assert_eq!(produce(&mut client)?.log_append_time_ms, -1);
    calls::set(&mut client, TOPIC, &topic, "message.timestamp.type", "LogAppendTime")?;
    eventually("the log's time", || Ok(produce(&mut client)?.log_append_time_ms > 0))?;
    calls::unset(&mut client, TOPIC, &topic, "message.timestamp.type")?;
    calls::set(&mut client, TOPIC, &topic, "message.timestamp.before.max.ms", "100")?;
    eventually("the window", || Ok(produce(&mut client)?.error_code == 32))
}

fn start(client: &mut RawClient, topic: &str) -> Tested<i64> {
    Ok(requests::list_offsets(client, 7, topic, -2)?.offset)
}

fn old_records(client: &mut RawClient, topic: &str) -> Tested {
    let old = now_ms() - 3_600_000;
    assert_eq!(requests::produce(client, topic, RawBatch::of(5, old).encode())?.error_code, 0);
    Ok(())
}

fn retention_time_takes_effect(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let kept = requests::create_topic(&mut client, "kept", 1, &[("retention.ms", "-1")])?;
    let topic = requests::create_topic(&mut client, "aging", 1, &[])?;
    old_records(&mut client, &topic)?;
    old_records(&mut client, &kept)?;
    assert_eq!(start(&mut client, &topic)?, 0, "a week is kept by default");
    calls::set(&mut client, TOPIC, &topic, "retention.ms", "60000")?;
    eventually("retention", || Ok(start(&mut client, &topic)? == 5))?;
    assert_eq!(start(&mut client, &kept)?, 0);
    // Topics without a value of their own use the cluster-wide one.
    let inherits = requests::create_topic(&mut client, "aging-too", 1, &[])?;
    old_records(&mut client, &inherits)?;
    calls::set(&mut client, BROKER, "", "log.retention.ms", "60000")?;
    eventually("retention of all", || Ok(start(&mut client, &inherits)? == 5))?;
    assert_eq!(start(&mut client, &kept)?, 0);
    calls::unset(&mut client, BROKER, "", "log.retention.ms")
}

/// In a compacted topic, records may be deleted only by compaction, never by age.
fn retention_spares_a_compacted_topic(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let configs = [("cleanup.policy", "compact"), ("retention.ms", "60000")];
    let topic = requests::create_topic(&mut client, "compacted", 1, &configs)?;
    let witness = requests::create_topic(&mut client, "witness", 1, &[("retention.ms", "60000")])?;
    let mut batch = RawBatch::of(5, now_ms() - 3_600_000);
    for (n, record) in batch.records.iter_mut().enumerate() {
        record.key = Some(n.to_string().into_bytes());
    }
    assert_eq!(requests::produce(&mut client, &topic, batch.encode())?.error_code, 0);
    // It was written later, so it is checked later: once its records are deleted, the other topic was checked
    // too.
    old_records(&mut client, &witness)?;
    eventually("retention", || Ok(start(&mut client, &witness)? == 5))?;
    old_records(&mut client, &witness)?;
    eventually("retention again", || Ok(start(&mut client, &witness)? == 10))?;
    assert_eq!(start(&mut client, &topic)?, 0);
    let fetched = requests::fetch(&mut client, &topic, 0)?;
    let batches = split(&fetched.records.ok_or("records are fetched")?)?;
    assert_eq!(batches.iter().map(|batch| batch.record_count).sum::<i32>(), 5);
    Ok(())
}

/// The number of segment files below a directory.
fn segment_files(dir: &Path) -> Tested<usize> {
    let mut count = 0;
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            count += segment_files(&path)?;
        } else if path.extension().is_some_and(|extension| extension == "log") {
            count += 1;
        }
    }
    Ok(count)
}

fn segment_size_takes_effect(broker: &Broker) -> Tested {
    if broker.is_external() {
        return Ok(()); // The files of an external broker are not accessible.
    }
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "segments", 1, &[])?;
    let fill = |client: &mut RawClient| -> Tested {
        for _ in 0..6 {
            assert_eq!(produce_of(client, &topic, 500_000)?, 0);
        }
        Ok(())
    };
    let before = segment_files(broker.data_dir())?;
    fill(&mut client)?;
    assert_eq!(segment_files(broker.data_dir())?, before, "a gigabyte is a segment by default");
    calls::set(&mut client, TOPIC, &topic, "segment.bytes", "1048576")?;
    fill(&mut client)?;
    let after = segment_files(broker.data_dir())?;
    assert!(after >= before + 2, "{before} files became {after}");
    Ok(())
}

fn durability_is_changed_and_validated(broker: &Broker) -> Tested {
    if broker.is_external() {
        return Ok(()); // Kafka does not have this key.
    }
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "durable", 1, &[])?;
    for (value, source) in [("page-cache", 1), ("fsync", 1)] {
        calls::set(&mut client, TOPIC, &topic, "durability", value)?;
        let described = calls::key(&mut client, TOPIC, &topic, "durability")?;
        assert_eq!((described.value.as_deref(), described.config_source), (Some(value), source));
        assert_eq!(produce_of(&mut client, &topic, 5000)?, 0);
    }
    let wrong = calls::alter(&mut client, TOPIC, &topic, &[("durability", calls::SET, Some("x"))])?;
    assert_eq!(wrong.0, 40);
    Ok(())
}

/// Whether the broker serves a new connection. Above the limit, it closes the connection without a response.
fn is_served(broker: &Broker) -> bool {
    let connected = RawClient::connect(broker.bootstrap());
    connected.is_ok_and(|mut client| client.call(9, &requests::metadata_request(&[])).is_ok())
}

fn connection_limit_takes_effect(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let node = calls::broker_name(&mut client)?;
    assert!(is_served(broker));
    calls::set(&mut client, BROKER, &node, "max.connections.per.ip", "1")?;
    eventually("the limit", || Ok(!is_served(broker)))?;
    calls::unset(&mut client, BROKER, &node, "max.connections.per.ip")?;
    eventually("the end of the limit", || Ok(is_served(broker)))
}
