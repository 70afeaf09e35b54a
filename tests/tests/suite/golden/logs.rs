//! The logs of an archive: codecs, segments, a moved start, compaction, producer state, and a move.

use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, ListPartitionReassignmentsRequest,
};
use vltava_protocol::ErrorCode;
use vltava_tests::harness::{RawBatch, RawClient, Tested, eventually, requests};

use super::site::Site;
use super::{START_MS, check, listing, retry};

/// Each batch has a later timestamp, and so starts a segment.
const SEGMENTED: &str = "--config segment.ms=1";
const MOVED_SEGMENTS: i64 = 30;
const THROTTLE: &str = "leader.replication.throttled.rate";

/// Appends a batch to the first partition of a topic, and returns its offset.
pub(super) fn append(site: &Site, topic: &str, batch: &RawBatch) -> Tested<i64> {
    let mut leader = requests::leader(&site.bootstrap, topic, 0)?;
    let response = requests::produce(&mut leader, topic, batch.encode())?;
    check(response.error_code).map(|()| response.base_offset)
}

/// A batch of one record, `seconds` after the start.
pub(super) fn record(key: &str, value: Option<&str>, seconds: i64) -> RawBatch {
    let mut batch = RawBatch::of(1, START_MS + 1000 * seconds);
    (batch.records[0].key, batch.records[0].value) = (Some(key.into()), value.map(Vec::from));
    batch
}

/// Returns the id and the epoch of a producer whose batches were all deleted.
pub(super) fn write(site: &Site) -> Tested<(i64, i16)> {
    site.run("topic create codecs posted")?;
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        site.run(&format!("produce codecs --compression {codec} --value {}", codec.repeat(30)))?;
    }
    let schema = r#"{"schema":"{\"type\":\"string\"}"}"#;
    retry("a schema", || site.http("POST /subjects/words-value/versions", &[], schema))?;

    site.run("topic create cached --config durability=page-cache")?;
    append(site, "cached", &RawBatch::of(3, START_MS))?;
    site.run(&format!("topic create moved --replication-factor 1 {SEGMENTED}"))?;
    for second in 0..MOVED_SEGMENTS {
        append(site, "moved", &record("m", Some("x"), second))?;
    }

    let compact = "--config cleanup.policy=compact --config max.compaction.lag.ms=1";
    site.run(&format!("topic create compacted {compact} {SEGMENTED}"))?;
    let changes =
        [("a", Some("1")), ("b", Some("2")), ("a", None), ("c", Some("3")), ("b", Some("4"))];
    for (second, (key, value)) in (0..).zip(changes) {
        append(site, "compacted", &record(key, value, second))?;
    }
    eventually("compaction", || Ok(listing::records(site, "compacted")?.len() == 3))?;

    site.run(&format!("topic create trimmed {SEGMENTED}"))?;
    let (id, epoch) = requests::init_producer(&mut RawClient::connect(&site.bootstrap)?)?;
    for sequence in 0..2 {
        append(site, "trimmed", &numbered((id, epoch), sequence))?;
    }
    for second in 10..13 {
        append(site, "trimmed", &RawBatch::of(2, START_MS + 1000 * second))?;
    }
    let mut leader = requests::leader(&site.bootstrap, "trimmed", 0)?;
    let deleted = leader.call(2, &requests::delete_records_request("trimmed", 4))?;
    check(deleted.topics[0].partitions[0].error_code)?;
    Ok((id, epoch))
}

fn numbered((id, epoch): (i64, i16), sequence: i32) -> RawBatch {
    record("n", Some(&sequence.to_string()), sequence.into()).producer(id, epoch, sequence)
}

/// Only the producer snapshot knows the batch. The listing shows that it is not appended again.
pub(super) fn repeat_last_batch(site: &Site, producer: (i64, i16)) -> Tested {
    assert_eq!(retry("a repeated batch", || append(site, "trimmed", &numbered(producer, 1)))?, 1);
    let gap = format!("error {}", ErrorCode::OutOfOrderSequenceNumber.code());
    retry("a gap is rejected", || match append(site, "trimmed", &numbered(producer, 3)) {
        Err(failed) if failed.message() == Some(&gap) => Ok(()),
        other => Err(format!("{other:?}").into()),
    })?;
    retry("the next batch", || append(site, "trimmed", &numbered(producer, 2))).map(drop)
}

/// Writes a record over HTTP. The listing shows that a second call writes nothing.
pub(super) fn post(site: &Site) -> Tested {
    let body = r#"{"records":[{"key":"prague","value":{"bridges":18}}]}"#;
    let post = || site.http("POST /topics/posted", &[("idempotency-key", "order-17")], body);
    let response = retry("a post", post)?;
    assert!(response.contains(r#""offset":0"#), "{response}");
    Ok(())
}

/// Moves a partition to the two nodes that do not have it, too slowly to finish.
pub(super) fn begin_move(site: &Site) -> Tested {
    site.run(&format!("config alter cluster --set {THROTTLE}=200"))?;
    let from = replicas(site)?;
    let to = (1..=3).map(BrokerId).filter(|node| !from.contains(node)).collect();
    let topic = ReassignableTopic::default()
        .with_name(requests::topic_name("moved"))
        .with_partitions(vec![ReassignablePartition::default().with_replicas(Some(to))]);
    let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]);
    let response = RawClient::connect(&site.bootstrap)?.call(0, &request)?;
    check(response.responses[0].partitions[0].error_code)?;
    // Some segments are copied meanwhile. How many does not matter.
    std::thread::sleep(std::time::Duration::from_secs(3));
    assert!(is_moving(site)?);
    Ok(())
}

pub(super) fn complete_move(site: &Site) -> Tested {
    site.run_until_success(&format!("config alter cluster --delete {THROTTLE}"))?;
    eventually("the move is complete", || Ok(!is_moving(site)? && replicas(site)?.len() == 2))
}

fn replicas(site: &Site) -> Tested<Vec<BrokerId>> {
    let request = requests::metadata_request(&["moved"]);
    let response = RawClient::connect(&site.bootstrap)?.call(12, &request)?;
    Ok(response.topics[0].partitions[0].replica_nodes.clone())
}

fn is_moving(site: &Site) -> Tested<bool> {
    let request = ListPartitionReassignmentsRequest::default().with_topics(None);
    let response = RawClient::connect(&site.bootstrap)?.call(0, &request)?;
    check(response.error_code).map(|()| response.topics.iter().any(|it| &**it.name == "moved"))
}
