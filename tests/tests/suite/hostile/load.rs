//! Many clients, slow clients, and clients that disconnect. Most tests start their own broker, with small
//! limits and its own memory.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{ApiVersionsRequest, FetchRequest, ProduceRequest};
use vltava_tests::harness::{
    Broker, BrokerOptions, RawBatch, RawClient, Shared, Suite, Tested, eventually, good_client,
    http, now_ms, raw, requests,
};

use crate::suite::BINARY;

pub(super) fn add(suite: &mut Suite, broker: &Shared<Broker>) {
    suite.add_with(broker, connection_resets_leak_nothing);
    suite.add_with(broker, greedy_client_does_not_starve_others);
    suite.add_with(broker, partition_twice_in_one_fetch_gets_one_result);
    suite.add_with(broker, partition_twice_in_one_produce_gets_correct_offsets);
}

/// Tests that start their own broker.
pub(super) fn add_with_limits(suite: &mut Suite) {
    suite.add(trickling_requests_time_out).takes(5, 20);
    suite.add(stalled_large_requests_block_no_client).takes(5, 20);
    suite.add(large_requests_are_served_in_turn).takes(5, 20);
    suite.add(silent_connections_are_closed).takes(5, 20);
    suite.add(connections_of_an_address_are_bounded).takes(5, 20);
    suite.add(connections_of_all_are_bounded).takes(5, 20);
}

/// The time limit for everything, even on a busy machine.
const TIMEOUT: Duration = Duration::from_mins(1);
/// The most memory for an idle connection that has sent a request, in bytes.
const CONNECTION_BYTES_MAX: u64 = 16 << 10;

fn start(sets: &[(&str, &str)]) -> Tested<Broker> {
    let options = BrokerOptions::new(BINARY);
    Broker::start(sets.iter().fold(options, |options, (key, value)| options.set(key, value)))
}

fn resident(broker: &Broker) -> Tested<u64> {
    Ok(broker.resident_bytes()?.ok_or("no broker process")?)
}

fn hello(client: &mut RawClient) -> Tested {
    assert_eq!(client.call(0, &ApiVersionsRequest::default())?.error_code, 0);
    Ok(())
}

/// Connections that have sent one request and are then idle.
pub(super) fn thousands_of_idle_connections_use_bounded_memory() -> Tested {
    const CONNECTIONS: u64 = 3_000;
    let broker = &start(&[])?;
    good_client::check(broker.bootstrap())?;
    let before = resident(broker)?;
    let mut clients = Vec::new();
    for _ in 0..CONNECTIONS {
        let mut client = RawClient::connect(broker.bootstrap())?;
        hello(&mut client)?;
        clients.push(client);
    }
    let grown = resident(broker)?.saturating_sub(before);
    assert!(grown <= CONNECTIONS * CONNECTION_BYTES_MAX, "{CONNECTIONS} cost {grown} bytes");
    good_client::check(broker.bootstrap())?;
    // None of them was closed in favor of others.
    for client in clients.iter_mut().step_by(97) {
        hello(client)?;
    }
    Ok(())
}

/// Requests that arrive byte by byte and never finish: they are closed after the receive timeout, and do not
/// delay others.
fn trickling_requests_time_out() -> Tested {
    let broker = &start(&[("socket.request.receive.timeout.ms", "2000")])?;
    let began = Instant::now();
    let mut clients = Vec::new();
    for _ in 0..100 {
        let mut client = RawClient::connect(broker.bootstrap())?;
        client.send_bytes(&(50_i32 << 20).to_be_bytes())?;
        clients.push(client);
    }
    while !clients.is_empty() {
        assert!(began.elapsed() < TIMEOUT, "{} still hold on", clients.len());
        good_client::check(broker.bootstrap())?;
        clients.retain_mut(|client| client.send_bytes(&[0]).is_ok());
    }
    assert!(began.elapsed() >= Duration::from_secs(2), "cut off too early");
    Ok(())
}

/// Incomplete large requests use all request memory, and their clients send nothing more: they must be
/// closed.
fn stalled_large_requests_block_no_client() -> Tested {
    let broker = &start(&[("queued.max.request.bytes", "4000000")])?;
    let before = resident(broker)?;
    let half = vec![0; 1 << 20];
    let mut stalled = Vec::new();
    for _ in 0..20 {
        let mut client = RawClient::connect(broker.bootstrap())?;
        client.send_bytes(&(90_i32 << 20).to_be_bytes())?;
        // What the broker does not read stays in the socket's buffers or in the client.
        client.stream().set_write_timeout(Some(Duration::from_millis(100)))?;
        let _ = client.send_bytes(&half);
        stalled.push(client);
    }
    // The smallest requests need no request memory, and small ones have a reserve. The third client must
    // wait for the stalled ones.
    good_client::check(broker.bootstrap())?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "room", 1, &[])?;
    let batch = RawBatch::of_size(200_000, now_ms()).encode();
    assert_eq!(requests::produce(&mut client, &topic, batch)?.error_code, 0);
    let batch = RawBatch::of_size(900_000, now_ms()).encode();
    assert_eq!(requests::produce(&mut client, &topic, batch)?.error_code, 0);
    let grown = resident(broker)?.saturating_sub(before);
    assert!(grown <= 64 << 20, "20 halves cost {grown} bytes");
    Ok(())
}

/// Several requests of 20 MiB at once, with memory for one: all get a response.
fn large_requests_are_served_in_turn() -> Tested {
    let broker = &start(&[("queued.max.request.bytes", "10000000")])?;
    let bootstrap = broker.bootstrap();
    let giant = |_| -> Tested {
        let mut client = RawClient::connect(bootstrap)?;
        // No topic accepts the batch, but the request is read completely.
        let records = Bytes::from(vec![0; 20 << 20]);
        let response = requests::produce(&mut client, "nobody", records)?;
        assert_eq!(response.error_code, 3);
        Ok(())
    };
    std::thread::scope(|scope| {
        let senders: Vec<_> = (0..8).map(|at| scope.spawn(move || giant(at))).collect();
        senders.into_iter().try_for_each(|sender| sender.join().map_err(|_| "panicked")?)
    })?;
    // Resident memory proves nothing here: the allocator returns freed memory when it sees fit.
    eventually("the requests have released their memory", || {
        let metrics = http::request(broker.admin(), "GET /metrics", &[], "")?.body;
        Ok(metrics.lines().any(|line| line == "vltava_request_memory_bytes 0"))
    })
}

/// Idle and incomplete connections, as after a power failure of the clients.
fn silent_connections_are_closed() -> Tested {
    let broker = &start(&[("connections.max.idle.ms", "1000")])?;
    let mut clients = Vec::new();
    for at in 0..60 {
        let mut client = RawClient::connect(broker.bootstrap())?;
        match at % 3 {
            0 => {}
            1 => client.send_bytes(&[0, 0, 0, 50, 0, 18])?,
            _ => hello(&mut client)?,
        }
        clients.push(client);
    }
    for client in &mut clients {
        client.expect_closed()?;
    }
    good_client::check(broker.bootstrap())
}

fn connections_of_an_address_are_bounded() -> Tested {
    let limits =
        [("max.connections.per.ip", "1"), ("max.connections.per.ip.overrides", "127.0.0.1:5")];
    let broker = &start(&limits)?;
    let mut clients = Vec::new();
    for _ in 0..5 {
        clients.push(RawClient::connect(broker.bootstrap())?);
        hello(clients.last_mut().ok_or("it was just pushed")?)?;
    }
    // The kernel accepts the connection, the broker closes it.
    RawClient::connect(broker.bootstrap())?.expect_closed()?;
    for client in &mut clients {
        hello(client)?;
    }
    drop(clients);
    eventually("the broker notices that the others have disconnected", || {
        Ok(RawClient::connect(broker.bootstrap()).and_then(|mut client| hello(&mut client)).is_ok())
    })
}

/// As in Kafka, connections above the limit are not rejected, but wait until another one is closed.
fn connections_of_all_are_bounded() -> Tested {
    let broker = &start(&[("max.connections", "3")])?;
    let mut clients = Vec::new();
    for _ in 0..3 {
        clients.push(RawClient::connect(broker.bootstrap())?);
        hello(clients.last_mut().ok_or("it was just pushed")?)?;
    }
    let mut waiting = RawClient::connect(broker.bootstrap())?;
    let correlation_id = waiting.send(0, &ApiVersionsRequest::default())?;
    waiting.stream().set_read_timeout(Some(Duration::from_millis(200)))?;
    assert!(waiting.read_frame().is_err(), "one too many is served");
    waiting.stream().set_read_timeout(Some(TIMEOUT))?;
    drop(clients.pop());
    waiting.receive::<ApiVersionsRequest>(0, correlation_id)?;
    Ok(())
}

/// Connections are reset in the middle of requests: their descriptors and memory are released.
fn connection_resets_leak_nothing(broker: &Broker) -> Tested {
    const RESETS: usize = 500;
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "resets", 1, &[])?;
    let records = RawBatch::of_size(50_000, now_ms()).encode();
    let produce = raw::encode(
        requests::PRODUCE_VERSION,
        7,
        &requests::produce_request(&topic, 0, -1, records),
    )?;
    let mut wait = requests::fetch_request(&topic, i64::from(i32::MAX));
    wait.max_wait_ms = 10_000;
    let fetch = raw::encode(requests::FETCH_VERSION, 8, &wait)?;
    let before = descriptors(broker)?;
    for at in 0..RESETS {
        let mut client = RawClient::connect(broker.bootstrap())?;
        client.send(0, &ApiVersionsRequest::default())?;
        // Closing the socket with an unread response sends a reset.
        client.stream().peek(&mut [0])?;
        match at % 3 {
            0 => client.send_bytes(&produce[..produce.len() / 2])?,
            1 => client.send_bytes(&produce)?,
            _ => client.send_bytes(&fetch)?,
        }
    }
    good_client::check(broker.bootstrap())?;
    let Some(before) = before else { return Ok(()) };
    eventually("connections that were reset are closed", || {
        Ok(descriptors(broker)? <= Some(before + RESETS / 10))
    })
}

/// The number of the broker's open descriptors; `None` for an external broker.
fn descriptors(broker: &Broker) -> Tested<Option<usize>> {
    let Some(pid) = broker.pid() else { return Ok(None) };
    Ok(Some(std::fs::read_dir(format!("/proc/{pid}/fd"))?.count()))
}

/// One client keeps the broker busy all the time; others still get their responses.
fn greedy_client_does_not_starve_others(broker: &Broker) -> Tested {
    let mut greedy = RawClient::connect(broker.bootstrap())?;
    let one = raw::encode(12, 7, &requests::metadata_request(&["nobody"]))?;
    let many: Vec<u8> = one.iter().copied().cycle().take(one.len() * 2_000).collect();
    let mut writer = greedy.stream().try_clone()?;
    std::thread::scope(|scope| {
        // Both threads end when the sockets are closed.
        scope.spawn(move || while std::io::Write::write_all(&mut writer, &many).is_ok() {});
        let mut reader = greedy.stream().try_clone()?;
        scope.spawn(move || std::io::copy(&mut reader, &mut std::io::sink()));
        let mut polite = RawClient::connect(broker.bootstrap())?;
        // The flood never ends by itself, so any response shows that others get their turn.
        let served = (0..200)
            .try_for_each(|_| hello(&mut polite))
            .and_then(|()| good_client::check(broker.bootstrap()));
        greedy.stream().shutdown(std::net::Shutdown::Both)?;
        served
    })?;
    greedy.finish().or(Ok(()))
}

/// A Fetch for nonexistent partitions of an existing topic.
fn fetch_of(topic: &str, partitions: std::ops::Range<i32>) -> FetchRequest {
    let asked = partitions.map(|index| {
        FetchPartition::default()
            .with_partition(index)
            .with_fetch_offset(0)
            .with_partition_max_bytes(1 << 20)
    });
    let topic = FetchTopic::default()
        .with_topic(requests::topic_name(topic))
        .with_partitions(asked.collect());
    FetchRequest::default()
        .with_replica_id((-1).into())
        .with_max_wait_ms(0)
        .with_max_bytes(50 << 20)
        .with_topics(vec![topic])
}

/// Each one also requests a session; the memory for sessions is bounded.
pub(super) fn fetch_of_100_000_partitions_uses_bounded_memory(broker: &Broker) -> Tested {
    const PARTITIONS: i32 = 100_000;
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "hundred-thousand", 1, &[])?;
    let request = fetch_of(&topic, 0..PARTITIONS).with_session_epoch(0);
    for _ in 0..10 {
        let response = client.call(requests::FETCH_VERSION, &request)?;
        let partitions = &response.responses[0].partitions;
        assert_eq!((response.error_code, partitions.len()), (0, PARTITIONS as usize));
        assert_eq!(partitions.iter().filter(|partition| partition.error_code == 3).count(), 99_999);
    }
    if let Some(resident) = broker.resident_bytes()? {
        assert!(resident <= super::RESIDENT_BYTES_MAX, "they cost {resident} bytes");
    }
    Ok(())
}

/// The last entry counts, and there is one response.
fn partition_twice_in_one_fetch_gets_one_result(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "twice", 1, &[])?;
    let mut request = fetch_of(&topic, 0..1);
    let mut again = request.topics[0].partitions[0].clone();
    again.fetch_offset = 7;
    request.topics[0].partitions.push(again);
    let response = client.call(requests::FETCH_VERSION, &request)?;
    let codes: Vec<i16> =
        response.responses.iter().flat_map(|t| &t.partitions).map(|p| p.error_code).collect();
    assert_eq!(codes, [1], "offset 7 is out of range");
    Ok(())
}

/// Two batches for one partition in one request. Apache Kafka keeps the last one and responds once, which
/// silently loses the first. The test only requires that each response is true.
fn partition_twice_in_one_produce_gets_correct_offsets(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "twice", 1, &[])?;
    let records = RawBatch::of(2, now_ms()).encode();
    let mut request: ProduceRequest = requests::produce_request(&topic, 0, -1, records);
    let again = request.topic_data[0].partition_data[0].clone();
    request.topic_data[0].partition_data.push(again);
    let response = client.call(requests::PRODUCE_VERSION, &request)?;
    let responses: Vec<_> =
        response.responses.iter().flat_map(|t| &t.partition_responses).collect();
    let offsets: Vec<_> = responses.iter().map(|a| (a.error_code, a.base_offset)).collect();
    let end = requests::list_offsets(&mut client, 7, &topic, -1)?.offset;
    let expected: Vec<(i16, i64)> = (0..end / 2).map(|at| (0, 2 * at)).collect();
    assert_eq!(offsets, expected, "the log ends at {end}");
    Ok(())
}
