//! Frames: false lengths, malformed bodies, unknown requests, floods.

use std::io::{ErrorKind, Write};
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::{
    ApiVersionsRequest, ApiVersionsResponse, GroupId, MetadataRequest, OffsetFetchRequest,
    ProduceRequest, ResponseHeader,
};
use kafka_protocol::protocol::{Decodable, StrBytes};
use vltava_tests::harness::{
    Broker, RawBatch, RawClient, Shared, Suite, Tested, good_client, now_ms, raw, requests,
};

pub(super) fn add(suite: &mut Suite, broker: &Shared<Broker>) {
    suite.add_with(broker, negative_length_closes);
    suite.add_with(broker, most_negative_length_closes);
    suite.add_with(broker, zero_length_closes);
    suite.add_with(broker, length_over_100_mib_closes);
    suite.add_with(broker, largest_length_closes);
    suite.add_with(broker, http_request_closes);
    suite.add_with(broker, incomplete_frame_closes);
    suite.add_with(broker, incomplete_large_frame_is_not_allocated);
    suite.add_with(broker, request_too_long_for_its_api_closes);
    suite.add_with(broker, many_empty_partitions_close);
    suite.add_with(broker, long_requests_are_served);
    suite.add_with(broker, header_cut_short_closes);
    suite.add_with(broker, one_byte_at_a_time_is_served);
    suite.add_with(broker, body_cut_short_closes);
    suite.add_with(broker, trailing_bytes_never_hang);
    suite.add_with(broker, negative_topic_count_closes);
    suite.add_with(broker, giant_topic_count_closes);
    suite.add_with(broker, large_topic_count_closes);
    suite.add_with(broker, giant_compact_count_never_hangs);
    suite.add_with(broker, endless_varint_closes);
    suite.add_with(broker, unknown_api_key_closes);
    suite.add_with(broker, negative_api_key_closes);
    suite.add_with(broker, removed_api_key_closes);
    suite.add_with(broker, unknown_version_closes);
    suite.add_with(broker, negative_version_closes);
    suite.add_with(broker, api_versions_of_an_unknown_version_is_unsupported_version);
    suite.add_with(broker, api_versions_is_served_in_every_version);
    suite.add_with(broker, api_versions_checks_the_client_name);
    suite.add_with(broker, null_client_id_is_served);
    suite.add_with(broker, flood_gets_its_responses_in_order);
    suite.add_with(broker, client_that_never_reads_uses_bounded_memory);
}

fn negative_length_closes(broker: &Broker) -> Tested {
    length_closes(broker, -1)
}

fn most_negative_length_closes(broker: &Broker) -> Tested {
    length_closes(broker, i32::MIN)
}

fn zero_length_closes(broker: &Broker) -> Tested {
    length_closes(broker, 0)
}

fn length_over_100_mib_closes(broker: &Broker) -> Tested {
    length_closes(broker, (100 << 20) + 1)
}

fn largest_length_closes(broker: &Broker) -> Tested {
    length_closes(broker, i32::MAX)
}

fn negative_topic_count_closes(broker: &Broker) -> Tested {
    topic_count_closes(broker, -2)
}

fn giant_topic_count_closes(broker: &Broker) -> Tested {
    topic_count_closes(broker, i32::MAX)
}

fn large_topic_count_closes(broker: &Broker) -> Tested {
    topic_count_closes(broker, 200_000_000)
}

fn unknown_api_key_closes(broker: &Broker) -> Tested {
    unknown_request_closes(broker, 9_999, 0)
}

fn negative_api_key_closes(broker: &Broker) -> Tested {
    unknown_request_closes(broker, -1, 0)
}

fn removed_api_key_closes(broker: &Broker) -> Tested {
    unknown_request_closes(broker, 4, 0)
}

fn unknown_version_closes(broker: &Broker) -> Tested {
    unknown_request_closes(broker, 3, 99)
}

fn negative_version_closes(broker: &Broker) -> Tested {
    unknown_request_closes(broker, 3, -1)
}

fn length_closes(broker: &Broker, length: i32) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    client.send_bytes(&length.to_be_bytes())?;
    // A broker may have closed the connection already: only its response counts, not whether this write
    // succeeds.
    let _ = client.send_bytes(b"whatever follows");
    client.expect_closed()
}

fn http_request_closes(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    client.send_bytes(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")?;
    client.expect_closed()
}

fn incomplete_frame_closes(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    client.send_bytes(&1_000_i32.to_be_bytes())?;
    client.send_bytes(&[0; 10])?;
    good_client::check(broker.bootstrap())?;
    client.finish()?;
    client.expect_closed()
}

/// A length of 99 MiB must not allocate that much: memory is used only as bytes arrive. Apache Kafka does
/// allocate it, so it can be made to run out of memory.
fn incomplete_large_frame_is_not_allocated(broker: &Broker) -> Tested {
    if broker.is_external() {
        return Ok(());
    }
    let mut clients = Vec::new();
    for _ in 0..20 {
        let mut client = RawClient::connect(broker.bootstrap())?;
        client.send_bytes(&(99_i32 << 20).to_be_bytes())?;
        client.send_bytes(&[0; 4_096])?;
        clients.push(client);
    }
    good_client::check(broker.bootstrap())?;
    if let Some(resident) = broker.resident_bytes()? {
        assert!(resident <= super::RESIDENT_BYTES_MAX, "promises alone cost {resident} bytes");
    }
    for client in &mut clients {
        client.finish()?;
        client.expect_closed()?;
    }
    Ok(())
}

/// 25 million names would fit into a frame, and need gigabytes when they are decoded. The request is rejected
/// by its length before they are sent.
fn request_too_long_for_its_api_closes(broker: &Broker) -> Tested {
    if broker.is_external() {
        return Ok(());
    }
    let mut client = RawClient::connect(broker.bootstrap())?;
    client.send_bytes(&75_000_000_i32.to_be_bytes())?;
    client.send_bytes(&raw::header(3, 1, 1, 1)?)?;
    client.expect_closed()
}

/// Only Produce requests may be this long, for their records.
fn many_empty_partitions_close(broker: &Broker) -> Tested {
    const PARTITIONS: i32 = 1_000_000;
    if broker.is_external() {
        return Ok(());
    }
    let mut body = BytesMut::new();
    // No transactional id, acks, timeout, one topic.
    body.put_slice(&[0xff, 0xff, 0, 1, 0, 0, 0x75, 0x30, 0, 0, 0, 1, 0, 1, b't']);
    body.put_i32(PARTITIONS);
    (0..PARTITIONS).for_each(|index| body.put_i64(i64::from(index) << 32));
    let mut client = RawClient::connect(broker.bootstrap())?;
    client.send_frame(&raw::with_header::<ProduceRequest>(7, 1, &body)?)?;
    client.expect_closed()
}

fn long_requests_are_served(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let names: Vec<String> = (0..10_000).map(|at| format!("{at:0>60}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let request = requests::metadata_request(&names).with_allow_auto_topic_creation(false);
    assert_eq!(client.call(12, &request)?.topics.len(), names.len());
    let group = requests::unique("long");
    let mut client = requests::coordinator(broker.bootstrap(), &group)?;
    let topics = names[..50].iter().map(|name| {
        OffsetFetchRequestTopics::default()
            .with_name(requests::topic_name(name))
            .with_partition_indexes((0..1000).collect())
    });
    let group = OffsetFetchRequestGroup::default()
        .with_group_id(GroupId(StrBytes::from_string(group)))
        .with_topics(Some(topics.collect()));
    let response = client.call(8, &OffsetFetchRequest::default().with_groups(vec![group]))?;
    let found = response.groups[0].topics.iter().map(|topic| topic.partitions.len());
    assert_eq!(found.sum::<usize>(), 50_000);
    Ok(())
}

fn header_cut_short_closes(broker: &Broker) -> Tested {
    let whole = raw::encode(1, 7, &MetadataRequest::default())?;
    for length in 1..10 {
        let mut client = RawClient::connect(broker.bootstrap())?;
        client.send_frame(&whole[4..4 + length])?;
        client.expect_closed()?;
    }
    Ok(())
}

fn one_byte_at_a_time_is_served(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let request = requests::metadata_request(&[]);
    for byte in raw::encode(9, 7, &request)? {
        client.send_bytes(&[byte])?;
    }
    client.receive::<MetadataRequest>(9, 7)?;
    Ok(())
}

fn body_cut_short_closes(broker: &Broker) -> Tested {
    let records = RawBatch::of(1, now_ms()).encode();
    let whole = raw::encode(9, 7, &requests::produce_request("cut-short", 0, -1, records))?;
    let header = raw::header(0, 9, 7, 2)?.len();
    for cut in [1, 2, 10, 50, whole.len() - 4 - header - 1] {
        let mut client = RawClient::connect(broker.bootstrap())?;
        client.send_frame(&whole[4..whole.len() - cut])?;
        client.expect_closed()?;
    }
    Ok(())
}

/// Extra bytes after a complete body: a broker may respond or close the connection, but must not wait.
fn trailing_bytes_never_hang(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let mut frame = raw::encode(9, 7, &requests::metadata_request(&[]))?;
    frame.extend_from_slice(&[0xff; 100]);
    client.send_frame(&frame[4..])?;
    client.read_frame()?;
    Ok(())
}

/// Produce v3 has a plain array of topics: null transactional id, acks, timeout, count.
fn topic_count_closes(broker: &Broker, count: i32) -> Tested {
    let mut body = BytesMut::new();
    body.put_i16(-1);
    body.put_i16(-1);
    body.put_i32(1_000);
    body.put_i32(count);
    let mut client = RawClient::connect(broker.bootstrap())?;
    client.send_frame(&raw::with_header::<ProduceRequest>(3, 7, &body)?)?;
    client.expect_closed()
}

/// Metadata v9 with a compact count of 2³² − 2. Apache Kafka reads it as null and responds.
fn giant_compact_count_never_hangs(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let body = [0xff, 0xff, 0xff, 0xff, 0x0f, 0, 0, 0, 0];
    client.send_frame(&raw::with_header::<MetadataRequest>(9, 7, &body)?)?;
    client.read_frame()?;
    Ok(())
}

fn endless_varint_closes(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    client.send_frame(&raw::with_header::<MetadataRequest>(9, 7, &[0xff; 64])?)?;
    client.expect_closed()
}

fn unknown_request_closes(broker: &Broker, key: i16, version: i16) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let header = raw::header(key, version, 7, 1)?;
    client.send_frame(&header)?;
    client.expect_closed()
}

/// The only request that gets a response for an unsupported version: in version 0, which every client can
/// read.
fn api_versions_of_an_unknown_version_is_unsupported_version(broker: &Broker) -> Tested {
    for version in [99, i16::MAX] {
        let mut client = RawClient::connect(broker.bootstrap())?;
        let mut frame = raw::header(18, version, 7, 2)?;
        frame.put_slice(b"a body of a version that is not known yet");
        client.send_frame(&frame)?;
        let mut rest = client.read_frame()?.ok_or("closed instead of error 35")?;
        assert_eq!(ResponseHeader::decode(&mut rest, 0)?.correlation_id, 7);
        let response = ApiVersionsResponse::decode(&mut rest, 0)?;
        assert_eq!((response.error_code, rest.remaining()), (35, 0));
        let own = response.api_keys.iter().find(|api| api.api_key == 18);
        assert!(own.ok_or("its own range is named")?.max_version >= 3);
        // The connection stays open, because newer clients use this to negotiate a lower version.
        client.call(0, &ApiVersionsRequest::default())?;
    }
    Ok(())
}

fn api_versions_is_served_in_every_version(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    for version in 0..=4 {
        let request = ApiVersionsRequest::default()
            .with_client_software_name(StrBytes::from_static_str("vltava-tests"))
            .with_client_software_version(StrBytes::from_static_str("1.0-beta.2"));
        let response = client.call(version, &request)?;
        assert_eq!(response.error_code, 0);
        let produce = response.api_keys.iter().find(|api| api.api_key == 0);
        let produce = produce.ok_or("Produce is advertised")?;
        assert_eq!(produce.min_version, 0, "librdkafka looks for Produce 0 in the range");
    }
    Ok(())
}

fn api_versions_checks_the_client_name(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    for (name, code) in [("good-name.1", 0), ("", 42), ("-bad", 42), ("bad name", 42)] {
        let request = ApiVersionsRequest::default()
            .with_client_software_name(StrBytes::from_static_str(name))
            .with_client_software_version(StrBytes::from_static_str("1"));
        assert_eq!(client.call(3, &request)?.error_code, code, "{name:?}");
    }
    Ok(())
}

fn null_client_id_is_served(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let mut frame = BytesMut::new();
    frame.put_i16(18);
    frame.put_i16(0);
    frame.put_i32(7);
    frame.put_i16(-1);
    client.send_frame(&frame)?;
    let response = client.receive::<ApiVersionsRequest>(0, 7)?;
    assert_eq!(response.error_code, 0);
    Ok(())
}

/// 5,000 requests without waiting for a response: all get one, in order.
fn flood_gets_its_responses_in_order(broker: &Broker) -> Tested {
    const FLOOD: i32 = 5_000;
    let mut client = RawClient::connect(broker.bootstrap())?;
    let mut writer = client.stream().try_clone()?;
    let mut bytes = Vec::new();
    for correlation_id in 0..FLOOD {
        let request = match correlation_id % 3 {
            0 => raw::encode(0, correlation_id, &ApiVersionsRequest::default())?,
            1 => raw::encode(12, correlation_id, &requests::metadata_request(&["nobody"]))?,
            _ => raw::encode(12, correlation_id, &requests::fetch_request("nobody", 0))?,
        };
        bytes.extend_from_slice(&request);
    }
    let sender = std::thread::spawn(move || writer.write_all(&bytes));
    for expected in 0..FLOOD {
        let mut frame = client.read_frame()?.ok_or("closed within the flood")?;
        assert_eq!(frame.get_i32(), expected);
    }
    sender.join().map_err(|_| "the sender panicked")??;
    Ok(())
}

/// Requests 4 GiB and reads nothing: the broker must stop reading instead of buffering.
fn client_that_never_reads_uses_bounded_memory(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "never-reads", 1, &[])?;
    let batch = RawBatch::of_size(1_000_000, now_ms());
    assert_eq!(requests::produce(&mut client, &topic, batch.encode())?.error_code, 0);
    let fetch = raw::encode(12, 7, &requests::fetch_request(&topic, 0))?;
    client.stream().set_write_timeout(Some(Duration::from_secs(2)))?;
    for _ in 0..4_000 {
        match client.stream().write(&fetch) {
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            Err(error) if error.kind() == ErrorKind::ConnectionReset => break,
            Err(error) => return Err(error.into()),
        }
    }
    good_client::check(broker.bootstrap())?;
    if let Some(resident) = broker.resident_bytes()? {
        assert!(resident <= super::RESIDENT_BYTES_MAX, "unread responses cost {resident} bytes");
    }
    Ok(())
}
