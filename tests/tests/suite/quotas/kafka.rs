//! Throttling as Kafka's clients see it.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::{
    ApiVersionsRequest, CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest,
    DescribeClientQuotasRequest, ProduceRequest,
};
use vltava_tests::harness::requests::{self, FETCH_VERSION, PRODUCE_VERSION, TIMEOUT_MS};
use vltava_tests::harness::{
    Broker, BrokerOptions, RawBatch, RawClient, Tested, eventually, now_ms,
};

use super::{broker, quota, run};
use crate::suite::BINARY;
use crate::suite::share_groups::consumer::Consumer;

const THROTTLING_QUOTA_EXCEEDED: i16 = 89;
/// A throttle time that no test waits for.
const LONG_MS: i32 = 100_000;

fn batch(bytes: usize) -> Bytes {
    RawBatch::of_size(bytes, now_ms()).encode()
}

fn end_offset(client: &mut RawClient, topic: &str) -> Tested<i64> {
    Ok(requests::list_offsets(client, requests::LIST_OFFSETS_VERSION, topic, -1)?.offset)
}

pub(super) fn producer_waits_even_if_it_ignores_the_throttle_time() -> Tested {
    let broker = broker()?;
    let connect = || RawClient::connect(broker.bootstrap());
    let mut observer = connect()?;
    let topic = requests::create_topic(&mut observer, "throttled", 1, &[])?;
    let request = |acks, bytes| requests::produce_request(&topic, 0, acks, batch(bytes));

    // Without acks, and gone at once: one window is free, and the third request waits for the second.
    quota(&broker, "set --default-user producer_byte_rate=100000")?;
    let started = Instant::now();
    let mut client = connect()?;
    for bytes in [100_000, 30_000, 100] {
        client.send(3, &request(0, bytes))?;
    }
    drop(client);
    eventually("all records are written", || Ok(end_offset(&mut observer, &topic)? == 3))?;
    assert!(started.elapsed() >= Duration::from_millis(300));

    quota(&broker, "set --default-user producer_byte_rate=100")?;
    let (mut client, mut reconnected) = (connect()?, connect()?);
    let response = client.call(PRODUCE_VERSION, &request(-1, 100_000))?;
    assert_eq!(response.responses[0].partition_responses[0].base_offset, 3);
    assert!((900_000..1_002_000).contains(&response.throttle_time_ms), "{response:?}");
    let waiting =
        [&mut client, &mut reconnected].map(|it| it.send(PRODUCE_VERSION, &request(-1, 100)));
    quota(&broker, "list")?;
    assert_eq!(end_offset(&mut observer, &topic)?, 4, "both wait, but other requests do not");
    quota(&broker, "delete --default-user")?;
    for (mut client, correlation) in [client, reconnected].into_iter().zip(waiting) {
        let response = client.receive::<ProduceRequest>(PRODUCE_VERSION, correlation?)?;
        let code = response.responses[0].partition_responses[0].error_code;
        assert_eq!((code, response.throttle_time_ms), (0, 0));
    }
    assert!(broker.stderr()?.contains("client is throttled"));
    Ok(())
}

pub(super) fn consumers_get_one_window_and_new_connections_get_nothing() -> Tested {
    let broker = broker()?;
    let connect = || RawClient::connect(broker.bootstrap());
    let mut client = connect()?;
    let topic = requests::create_topic(&mut client, "throttled", 1, &[])?;
    let reset = format!("config alter group {topic} --set share.auto.offset.reset=earliest");
    assert_eq!(run(&broker, &reset)?.stderr, "");
    for _ in 0..3 {
        requests::produce(&mut client, &topic, batch(100_000))?;
    }
    let fetch = |version| -> Tested<(usize, i32)> {
        let request =
            requests::fetch_request(&topic, 0).with_min_bytes(1).with_max_wait_ms(i32::MAX);
        let response = connect()?.call(version, &request)?;
        let partition = &response.responses[0].partitions[0];
        assert_eq!((partition.error_code, partition.high_watermark), (0, 3));
        Ok((partition.records.as_ref().map_or(0, Bytes::len), response.throttle_time_ms))
    };
    quota(&broker, "set --default-client-id consumer_byte_rate=100")?;
    let (bytes, throttle_ms) = fetch(FETCH_VERSION)?;
    assert!(bytes / 100_000 == 1 && throttle_ms > LONG_MS, "{bytes} bytes, {throttle_ms} ms");
    for version in [4, FETCH_VERSION] {
        let (bytes, throttle_ms) = fetch(version)?;
        assert!(bytes == 0 && throttle_ms > LONG_MS, "{bytes} bytes, {throttle_ms} ms");
    }
    assert_eq!(Consumer::join(broker.bootstrap(), &topic)?.poll()?, []);

    quota(&broker, "delete --default-client-id")?;
    quota(&broker, "set --default-client-id consumer_byte_rate=1000")?;
    assert_eq!(Consumer::join(broker.bootstrap(), &topic)?.take()?, [(0, 1)]);
    assert_eq!(fetch(FETCH_VERSION)?.0, 0, "share groups use the same quota");
    Ok(())
}

pub(super) fn processing_time_delays_every_request() -> Tested {
    let broker = Broker::start(BrokerOptions::new(BINARY).set("quota.window.num", "1"))?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    quota(&broker, "set --client-id vltava-tests request_percentage=0.000001")?;
    // Without an authorizer, everybody may change quotas, so the first requests are spared.
    let metadata = requests::metadata_request(&[]);
    for _ in 0..9 {
        assert_eq!(client.call(12, &metadata)?.throttle_time_ms, 0);
    }
    client.call(12, &metadata)?;
    let started = Instant::now();
    let throttle_ms = client.call(12, &metadata)?.throttle_time_ms;
    assert!((1..=1_000).contains(&throttle_ms), "{throttle_ms}");
    assert!(client.call(2, &ApiVersionsRequest::default())?.throttle_time_ms > 0);
    assert!(started.elapsed() >= Duration::from_secs(1));
    Ok(())
}

pub(super) fn administrator_undoes_a_quota_at_once_and_cannot_lock_itself_out() -> Tested {
    // A wait for processing time lasts a minute.
    let broker = Broker::start(BrokerOptions::new(BINARY).secured().set("quota.window.num", "60"))?;
    quota(&broker, "set --default-user request_percentage=0.000001")?;
    let mut admin = RawClient::connect(broker.bootstrap())?;
    for _ in 0..10 {
        admin.call(12, &requests::metadata_request(&[]))?;
    }
    // Neither this connection waits, nor a new one: `quota` fails if the command reports a wait.
    assert_eq!(admin.call(1, &DescribeClientQuotasRequest::default())?.throttle_time_ms, 0);
    quota(&broker, "delete --default-user")?;

    for key in ["max.connections", "max.connections.per.ip"] {
        let stderr = run(&broker, &format!("config alter cluster --set {key}=0"))?.stderr;
        assert!(stderr.contains("no client could connect"), "{stderr}");
    }
    Ok(())
}

pub(super) fn mutations_are_rejected_or_delayed_by_version() -> Tested {
    let broker = broker()?;
    let connect = || RawClient::connect(broker.bootstrap());
    // The bucket holds 0.011 partitions.
    quota(&broker, "set --default-user controller_mutation_rate=0.001")?;
    let request = |names: &[&str], validate_only| {
        let topics =
            names.iter().flat_map(|name| requests::create_topic_request(name, 2, &[]).topics);
        let request = requests::create_topic_request("", 1, &[]).with_topics(topics.collect());
        request.with_validate_only(validate_only)
    };
    let create = |mut client: RawClient, version, request| -> Tested<(Vec<i16>, bool)> {
        let response = client.call::<CreateTopicsRequest>(version, &request)?;
        let codes = response.topics.iter().map(|topic| topic.error_code).collect();
        Ok((codes, response.throttle_time_ms > LONG_MS))
    };
    // Connections that have used an old version before the quota is used up.
    let [mut creator, mut grower, mut deleter] = [connect()?, connect()?, connect()?];
    for client in [&mut creator, &mut grower, &mut deleter] {
        client.call(5, &request(&["a"], true))?;
    }
    let new = |names: &[&str], validate_only| create(connect()?, 7, request(names, validate_only));
    assert_eq!(new(&["not valid"], false)?, (vec![17], false), "it is refunded");
    assert_eq!(new(&["a", "b"], false)?, (vec![0, THROTTLING_QUOTA_EXCEEDED], true));
    let mut reconnected = connect()?;
    let held_back = reconnected.send(5, &request(&["late"], false))?;
    assert_eq!(new(&["a"], false)?, (vec![36], false));
    assert_eq!(new(&["b"], true)?, (vec![0], false));
    assert_eq!(create(creator, 5, request(&["b"], false))?, (vec![0], true));

    let more = CreatePartitionsTopic::default()
        .with_name(requests::topic_name("a"))
        .with_count(3)
        .with_assignments(None);
    let grow =
        CreatePartitionsRequest::default().with_topics(vec![more]).with_timeout_ms(TIMEOUT_MS);
    let delete = DeleteTopicsRequest::default()
        .with_topic_names(vec![requests::topic_name("b")])
        .with_timeout_ms(TIMEOUT_MS);
    let rounds = [(1, THROTTLING_QUOTA_EXCEEDED, connect()?, connect()?), (0, 0, grower, deleter)];
    for (newer, code, mut grower, mut deleter) in rounds {
        let grown = grower.call(2 + newer, &grow)?;
        assert_eq!((grown.results[0].error_code, grown.throttle_time_ms > LONG_MS), (code, true));
        let deleted = deleter.call(4 + newer, &delete)?;
        let is_throttled = deleted.throttle_time_ms > LONG_MS;
        assert_eq!((deleted.responses[0].error_code, is_throttled), (code, true));
    }
    let automatic = requests::metadata_request(&["c"]).with_allow_auto_topic_creation(true);
    let response = connect()?.call(12, &automatic)?;
    assert_eq!((response.topics[0].error_code, response.throttle_time_ms), (3, 0));

    assert_eq!(new(&["late"], true)?.0, [0], "an old version has not escaped by reconnecting");
    quota(&broker, "delete --default-user")?;
    assert_eq!(reconnected.receive::<CreateTopicsRequest>(5, held_back)?.topics[0].error_code, 0);
    Ok(())
}

pub(super) fn connections_over_the_rate_of_an_address_wait() -> Tested {
    let broker = Broker::start(BrokerOptions::new(BINARY).set("quota.window.num", "1"))?;
    // Ten at once, and then one in 100 ms.
    let assert_rate = || -> Tested {
        let started = Instant::now();
        for _ in 0..14 {
            RawClient::connect(broker.bootstrap())?.call(0, &ApiVersionsRequest::default())?;
        }
        assert!(started.elapsed() >= Duration::from_millis(300));
        Ok(())
    };
    quota(&broker, "set --ip 127.0.0.1 connection_creation_rate=10")?;
    assert_rate()?;
    quota(&broker, "delete --ip 127.0.0.1")?;
    assert_eq!(
        run(&broker, "config alter cluster --set max.connection.creation.rate=10")?.stderr,
        ""
    );
    assert_rate()
}
