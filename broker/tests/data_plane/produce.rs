//! Produce: acknowledgements, order, rejections.

use bytes::Bytes;
use vltava_kit::requests::topic_name;
use vltava_kit::{RawClient, raw};
use vltava_protocol::messages::ProduceRequest;
use vltava_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use vltava_protocol::messages::produce_response::PartitionProduceResponse;
use vltava_protocol::record::{Attributes, BatchFields, Codec};

use crate::batches::{batch, batch_at, idempotent};
use crate::fetch;
use crate::node::TestNode;

pub(crate) fn request(topic: &str, partition: i32, records: Bytes) -> ProduceRequest {
    let data = PartitionProduceData::default().with_index(partition).with_records(Some(records));
    ProduceRequest::default().with_acks(-1).with_timeout_ms(30_000).with_topic_data(vec![
        TopicProduceData::default().with_name(topic_name(topic)).with_partition_data(vec![data]),
    ])
}

pub(crate) fn produce(
    client: &mut RawClient,
    version: i16,
    request: &ProduceRequest,
) -> PartitionProduceResponse {
    let mut response = client.call(version, request).unwrap();
    response.responses.remove(0).partition_responses.remove(0)
}

/// Produces one batch to partition 0; its base offset.
pub(crate) fn append(client: &mut RawClient, topic: &str, records: Bytes) -> i64 {
    let response = produce(client, 9, &request(topic, 0, records));
    assert_eq!(response.error_code, 0, "{response:?}");
    response.base_offset
}

#[test]
fn every_version_appends_and_responds() {
    let node = TestNode::start();
    let id = node.create("t", 1, &[]);
    let mut client = node.connect();
    for (version, base_offset) in (3..=13).zip((0..).step_by(2)) {
        for acks in [-1, 1] {
            let mut request = request("t", 0, batch(&["v"])).with_acks(acks);
            if version >= 13 {
                request.topic_data[0].topic_id = id.0;
                request.topic_data[0].name = topic_name("");
            }
            let response = produce(&mut client, version, &request);
            let expected = base_offset + i64::from(acks == 1);
            assert_eq!((response.error_code, response.base_offset), (0, expected), "v{version}");
            assert_eq!(response.log_append_time_ms, -1);
            if version >= 5 {
                assert_eq!(response.log_start_offset, 0);
            }
        }
    }
}

#[test]
fn pipelined_batches_get_dense_offsets_in_order() {
    let node = TestNode::start();
    node.create("t", 1, &[]);
    let mut client = node.connect();
    let request = request("t", 0, batch(&["a", "b", "c"]));
    let frames: Vec<u8> = (0..200).flat_map(|id| raw::encode(9, id, &request).unwrap()).collect();
    client.send_bytes(&frames).unwrap();
    for at in 0..200 {
        let response = client.receive::<ProduceRequest>(9, at).unwrap();
        let partition = &response.responses[0].partition_responses[0];
        assert_eq!((partition.error_code, partition.base_offset), (0, 3 * i64::from(at)));
    }
}

#[test]
fn without_acknowledgement_there_is_no_response_and_an_error_closes() {
    let node = TestNode::start();
    node.create("t", 1, &[]);
    let mut client = node.connect();
    client.send(9, &request("t", 0, batch(&["a"])).with_acks(0)).unwrap();
    assert_eq!(append(&mut client, "t", batch(&["b"])), 1);
    client.send(9, &request("absent", 0, batch(&["a"])).with_acks(0)).unwrap();
    client.expect_closed().unwrap();
}

#[test]
fn rejections_carry_their_codes() {
    let node = TestNode::start();
    node.create("t", 1, &[]);
    node.create("compact", 1, &["cleanup.policy=compact"]);
    node.create("small", 1, &["max.message.bytes=100"]);
    let good = batch(&["a"]);
    let mut bad_crc = good.to_vec();
    *bad_crc.last_mut().unwrap() ^= 1;
    let two = [&good[..], &good[..]].concat();
    let transactional = BatchFields {
        attributes: Attributes::default().with_transactional(),
        producer_id: vltava_protocol::ids::ProducerId(5),
        producer_epoch: vltava_protocol::ids::ProducerEpoch(0),
        base_sequence: vltava_protocol::ids::Sequence(0),
        ..BatchFields::default()
    };
    let transactional = batch_at(1_000, &["a"], Codec::None, &transactional);
    let zstd = batch_at(1_000, &["a"], Codec::Zstd, &BatchFields::default());
    let long = "x".repeat(200);
    let mut client = node.connect();
    for (what, topic, partition, records, version, code) in [
        ("topic", "absent", 0, good.clone(), 9, 3),
        ("partition", "t", 1, good.clone(), 9, 3),
        ("partition below", "t", -1, good.clone(), 9, 3),
        ("crc", "t", 0, bad_crc.into(), 9, 2),
        ("two batches", "t", 0, two.into(), 9, 87),
        ("no batch", "t", 0, Bytes::new(), 9, 87),
        ("size", "small", 0, batch(&[&long]), 9, 10),
        ("transaction without id", "t", 0, transactional, 9, 53),
        ("zstd", "t", 0, zstd.clone(), 6, 76),
        ("zstd", "t", 0, zstd, 7, 0),
    ] {
        let response = produce(&mut client, version, &request(topic, partition, records));
        assert_eq!(response.error_code, code, "{what}: {response:?}");
        if code != 0 {
            assert_eq!(response.base_offset, -1, "{what}");
        }
    }
    let response = produce(&mut client, 9, &request("t", 0, good).with_acks(2));
    assert_eq!(response.error_code, 21);
    assert_eq!(append(&mut client, "t", batch(&["b"])), 1, "rejected ones leave nothing");
}

#[test]
fn invalid_record_is_identified() {
    let node = TestNode::start();
    node.create("compact", 1, &["cleanup.policy=compact"]);
    let mut builder = vltava_protocol::record::BatchBuilder::new(Codec::None, None);
    for key in [Some(&b"k"[..]), None] {
        builder.append(vltava_protocol::ids::Timestamp(1), key, Some(b"v"), &[]);
    }
    let records = builder.build(&BatchFields::default()).unwrap();
    let mut client = node.connect();
    for version in [7, 8] {
        let request = request("compact", 0, records.clone());
        let response = produce(&mut client, version, &request);
        assert_eq!(response.error_code, 87);
        let at_fault: Vec<i32> =
            response.record_errors.iter().map(|error| error.batch_index).collect();
        assert_eq!(at_fault, if version >= 8 { vec![1] } else { vec![] });
        assert_eq!(response.error_message.is_some(), version >= 8);
    }
}

#[test]
fn topics_are_found_by_id_and_unknown_ids_rejected() {
    let node = TestNode::start();
    let id = node.create("t", 1, &[]);
    let mut client = node.connect();
    for (id, partition, code) in [(id.0, 0, 0), (id.0, 3, 3), (uuid::Uuid::from_u128(7), 0, 100)] {
        let mut request = request("", partition, batch(&["a"]));
        request.topic_data[0].topic_id = id;
        let response = produce(&mut client, 13, &request);
        assert_eq!(response.error_code, code);
    }
}

#[test]
fn idempotent_producer_sequence_is_enforced() {
    let node = TestNode::start();
    node.create("t", 1, &[]);
    let mut client = node.connect();
    for (records, code, offset) in [
        (idempotent(9, 0, 0, &["a", "b"]), 0, 0),
        (idempotent(9, 0, 2, &["c"]), 0, 2),
        (idempotent(9, 0, 0, &["a", "b"]), 0, 0),
        (idempotent(9, 0, 5, &["e"]), 45, -1),
        (idempotent(9, 1, 0, &["d"]), 0, 3),
        (idempotent(9, 0, 3, &["d"]), 47, -1),
    ] {
        let response = produce(&mut client, 9, &request("t", 0, records));
        assert_eq!((response.error_code, response.base_offset), (code, offset));
    }
}

#[test]
fn log_append_time_is_returned_and_stored() {
    let node = TestNode::start();
    node.create("t", 1, &["message.timestamp.type=LogAppendTime"]);
    let mut client = node.connect();
    let response = produce(&mut client, 9, &request("t", 0, batch(&["a"])));
    assert!(response.log_append_time_ms > 1_577_836_800_000, "{response:?}");
    let records = fetch::read(&mut client, "t", 0);
    let header = vltava_protocol::record::BatchHeader::parse(&records).unwrap();
    assert_eq!(header.max_timestamp.0, response.log_append_time_ms);
}

#[test]
fn large_compressed_batch_is_validated_on_the_pool() {
    let node = TestNode::start();
    node.create("t", 1, &[]);
    // Random digits compress to less than half; 400 KiB stay above the limit for inline validation.
    let mut state = 1_u64;
    let mut digit = || {
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        char::from(b'0' + (state >> 33) as u8 % 10)
    };
    let value: String = (0..400 << 10).map(|_| digit()).collect();
    let records = batch_at(1_000, &[&value], Codec::Lz4, &BatchFields::default());
    assert!(records.len() > 64 << 10);
    let mut client = node.connect();
    assert_eq!(append(&mut client, "t", records.clone()), 0);
    assert_eq!(fetch::read(&mut client, "t", 0)[16..], records[16..]);
}
