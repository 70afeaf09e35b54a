use std::cell::RefCell;
use std::time::Instant;

use bytes::Bytes;
use tokio::time::timeout;
use vltava_access::Access;
use vltava_client::security::ClientSecurity;
use vltava_client::{Client, LATEST, Outgoing, Producer, ProducerOptions, Versions, admin, text};
use vltava_coordinator::group::GroupRequest;
use vltava_metadata::decide::NewTopic;
use vltava_metadata::records::MetadataRecord;
use vltava_metadata::restore::{Phase, Restore};
use vltava_metadata::security::Operation;
use vltava_monitor::collect::health_problems;
use vltava_node::background::rollout::unready_reason;
use vltava_node::partition::admission::Writer;
use vltava_node::peers::request::THIS_NODE;
use vltava_objects::restores;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{
    Offset, PartitionIndex, ProducerEpoch, ProducerId, Sequence, Timestamp, TopicId,
};
use vltava_protocol::messages::ProduceRequest;
use vltava_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use vltava_protocol::record::Codec;
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::validate::Validated;

use super::*;

mod backups;
mod producers;
mod uploads;

/// Longer than any step takes on a busy machine.
const LIMIT: Duration = Duration::from_mins(1);

/// Sends one record to an auto-created topic, and returns its offset.
async fn send(broker: &Broker, topic: &str) -> Option<Offset> {
    let mut client = Client::connect(&broker.bootstrap(), LIMIT).await.unwrap();
    let mut producer =
        Producer::start(&mut client, topic, ProducerOptions::default()).await.unwrap();
    let record = Outgoing {
        partition: PartitionIndex(0),
        key: None,
        value: Some("x".into()),
        headers: Vec::new(),
        timestamp: Timestamp(7),
    };
    producer.send(&[record]).await.unwrap()[0].base_offset
}

#[tokio::test]
async fn secure_broker_accepts_only_its_first_user() {
    let broker = Broker::start_async(Config::new().secure()).await.unwrap();
    assert!(Client::connect(&broker.bootstrap(), LIMIT).await.is_err());
    let settings = std::fs::read_to_string(broker.client_settings().unwrap()).unwrap();
    let security = ClientSecurity::from_properties(&settings).unwrap();
    let client = Client::connect_with(&broker.bootstrap(), LIMIT, security).await;
    assert!(client.unwrap().topic("rivers", true).await.is_ok());
}

#[tokio::test]
async fn brokers_with_one_security_directory_accept_the_same_login() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config::new().secure_with(dir.path());
    let first = Broker::start_async(config.clone()).await.unwrap();
    let settings = std::fs::read_to_string(dir.path().join("admin.properties")).unwrap();
    for broker in [first, Broker::start_async(config).await.unwrap()] {
        assert!(!broker.data_dir().join(setup::DIR).join("ca.pem").exists());
        assert!(Client::connect(&broker.bootstrap(), LIMIT).await.is_err());
        let security = ClientSecurity::from_properties(&settings).unwrap();
        Client::connect_with(&broker.bootstrap(), LIMIT, security).await.unwrap();
    }
    let file = Config::new().secure_with(dir.path().join("ca.pem"));
    let error = Broker::start_async(file).await.unwrap_err().to_string();
    assert!(error.contains("security directory") && error.contains("ca.pem"), "{error}");
}

#[test]
fn broker_on_the_default_port_has_the_default_admin_listener() {
    let usual = || Config::new().listen("0.0.0.0:9092");
    for (config, expected) in [
        (Config::new(), None),
        (Config::new().listen("127.0.0.1:9192"), None),
        (usual(), Some("127.0.0.1:9644")),
        (usual().admin("127.0.0.1:7"), Some("127.0.0.1:7")),
        (usual().admin("off"), None),
    ] {
        let admin = config.read(Path::new("unused")).unwrap().flags.admin;
        assert_eq!(admin.map(|it| it.to_string()).as_deref(), expected, "{config:?}");
    }
}

#[test]
fn broker_logs_errors_by_default() {
    let _broker = Broker::start(Config::new()).unwrap();
    assert!(tracing::enabled!(tracing::Level::WARN) && !tracing::enabled!(tracing::Level::INFO));
}

/// Checks that the port is closed and the directory removed.
fn assert_gone(addr: SocketAddr, data_dir: &Path) {
    assert!(std::net::TcpStream::connect(addr).is_err(), "{addr} still listens");
    assert!(!data_dir.parent().unwrap().exists(), "{} is left", data_dir.display());
}

#[test]
fn broker_runs_outside_a_runtime() {
    let broker = Broker::ephemeral().unwrap();
    let addr = broker.kafka_addr();
    let data_dir = broker.data_dir().to_owned();
    assert!(data_dir.is_dir());
    let created = broker.runtime().block_on(async {
        let topic = NewTopic { name: "t".into(), partitions: 3, ..NewTopic::default() };
        let topic = NewTopic { replication_factor: 1, ..topic };
        broker.node().controller.create_topics(None, vec![topic], false).await.remove(0).is_ok()
    });
    assert!(created);
    assert!(broker.node().partitions.get("t", PartitionIndex(2)).is_some());
    drop(broker);
    assert_gone(addr, &data_dir);
}

#[tokio::test]
async fn broker_runs_inside_a_single_threaded_runtime() {
    let broker = Broker::start_async(Config::new()).await.unwrap();
    assert_eq!(send(&broker, "t").await, Some(Offset(0)));
    let other = Broker::ephemeral().unwrap();
    assert_eq!(send(&other, "t").await, Some(Offset(0)), "each has topics of its own");
    assert_eq!(send(&broker, "t").await, Some(Offset(1)));
    let addr = broker.kafka_addr();
    let data_dir = broker.data_dir().to_owned();
    drop(broker);
    assert_gone(addr, &data_dir);
    assert_eq!(send(&other, "t").await, Some(Offset(1)), "the other broker is not affected");
    let addr = other.kafka_addr();
    let data_dir = other.data_dir().to_owned();
    other.shutdown();
    assert_gone(addr, &data_dir);
}

#[test]
fn broker_stops_when_its_owner_panics() {
    let panicked = std::thread::spawn(|| {
        let broker = Broker::ephemeral().unwrap();
        std::panic::panic_any((broker.kafka_addr(), broker.data_dir().to_owned()));
    });
    let payload = panicked.join().unwrap_err();
    let (addr, data_dir) = payload.downcast_ref::<(SocketAddr, PathBuf)>().unwrap();
    assert_gone(*addr, data_dir);
}

#[tokio::test]
async fn waiting_client_does_not_delay_shutdown() {
    let broker = Broker::ephemeral().unwrap();
    send(&broker, "t").await;
    let bootstrap = broker.bootstrap();
    let mut client = Client::connect(&bootstrap, LIMIT).await.unwrap();
    let topic = client.topic("t", false).await.unwrap();
    let mut positions = [(PartitionIndex(0), Offset(1))].into();
    let waiting = tokio::spawn(async move { client.fetch(&topic, &mut positions, LIMIT).await });
    tokio::task::yield_now().await;
    let began = Instant::now();
    drop(broker);
    assert!(began.elapsed() < LIMIT / 2, "the fetch would have waited longer");
    // The request gets an empty response or a connection error, but it completes.
    drop(waiting.await.unwrap());
}

#[tokio::test]
async fn given_data_directory_is_kept_and_reused() {
    let scratch = tempfile::tempdir().unwrap();
    let config = Config::new().data_dir(scratch.path().join("d")).set("num.partitions", "2");
    for offset in 0..2 {
        let broker = Broker::start_async(config.clone()).await.unwrap();
        assert_eq!(send(&broker, "t").await, Some(Offset(offset)));
        assert!(broker.node().partitions.get("t", PartitionIndex(1)).is_some());
        assert_eq!(broker.node().config.num_partitions, 2);
        let error = Broker::start_async(config.clone()).await.unwrap_err();
        assert!(error.to_string().contains("in use"), "{error}");
        broker.shutdown();
    }
}

/// A batch of one record.
fn batch_of(value: &[u8], fields: &BatchFields) -> Bytes {
    let mut builder = BatchBuilder::new(Codec::None, None);
    builder.append(Timestamp(7), None, Some(value), &[]);
    builder.build(fields).unwrap()
}

#[tokio::test]
async fn metadata_of_a_newer_build_stops_no_node() {
    let scratch = tempfile::tempdir().unwrap();
    let config = Config::new().data_dir(scratch.path());
    let broker = Broker::start_async(config.clone()).await.unwrap();
    send(&broker, "t").await.unwrap();
    let newer = batch_of(br#"{"v":9,"record":{"Later":{}}}"#, &BatchFields::default());
    let group_zero = broker.node().controller.group_zero().clone();
    let epoch = group_zero.leadership().epoch;
    let admission = group_zero.admit(Writer::Coordinator(epoch)).unwrap();
    let appended = group_zero.append(&admission, &Validated::own(newer), Timestamp(7)).unwrap();
    appended.ack.await.unwrap();
    broker.shutdown();

    let broker = Broker::start_async(config).await.unwrap();
    let problems = health_problems(broker.node());
    assert!(problems[0].line.contains("requires cluster version 9"), "{problems:?}");
    let mut client = Client::connect(&broker.bootstrap(), LIMIT).await.unwrap();
    let cluster = client.cluster(None, false).await.unwrap();
    assert_eq!(cluster.nodes.len(), 1, "it can be asked");
}

#[tokio::test]
async fn retry_is_deduplicated_after_the_clock_jumps_forward() {
    const DAYS_MS: i64 = 2 * 86_400_000;
    let broker = Broker::start_async(Config::new()).await.unwrap();
    send(&broker, "t").await.unwrap();
    let mut client = Client::connect(&broker.bootstrap(), LIMIT).await.unwrap();
    client.topic("t", false).await.unwrap();
    let fields = BatchFields {
        producer_id: ProducerId(7),
        producer_epoch: ProducerEpoch(0),
        base_sequence: Sequence(0),
        ..BatchFields::default()
    };
    let batch = batch_of(b"once", &fields);
    for _ in 0..2 {
        let data = PartitionProduceData::default().with_records(Some(batch.clone()));
        let topic = TopicProduceData::default().with_name(text("t").into());
        let request = ProduceRequest::default()
            .with_acks(-1)
            .with_timeout_ms(30_000)
            .with_topic_data(vec![topic.with_partition_data(vec![data])]);
        let response = client.ask(Versions::of(3, 12), |_| request).await.unwrap();
        let partition = &response.responses[0].partition_responses[0];
        assert_eq!((partition.error_code, partition.base_offset), (0, 1));
        let node = broker.node();
        node.clock.jump(DAYS_MS);
        node.partitions.expire_producers(node.clock.steady(), &std::collections::HashSet::new());
    }
}

#[tokio::test]
async fn wildcard_listener_advertises_the_dialed_address() {
    let config = Config::new().listen("0.0.0.0:0");
    let broker = Broker::start_async(config).await.unwrap();
    let port = broker.kafka_addr().port();
    // macOS has only one loopback address.
    let second = Some("127.0.0.2").filter(|host| std::net::TcpListener::bind((*host, 0)).is_ok());
    for host in std::iter::once("127.0.0.1").chain(second) {
        let mut client = Client::connect(&format!("{host}:{port}"), LIMIT).await.unwrap();
        let nodes = client.cluster(Some(&[]), false).await.unwrap().nodes;
        assert_eq!((&*nodes[0].host, nodes[0].port), (host, port));
    }
}

#[tokio::test]
async fn second_listener_is_advertised_with_its_own_port() {
    let config = Config::new()
        .advertise("localhost", 19_092)
        .set("listeners", "FIRST://127.0.0.1:0,SECOND://127.0.0.1:0")
        .set("listener.security.protocol.map", "FIRST:PLAINTEXT,SECOND:PLAINTEXT");
    let broker = Broker::start_async(config).await.unwrap();
    let image = broker.node().metadata.image();
    let listeners = &image.brokers.values().next().unwrap().listeners;
    assert_eq!(listeners["FIRST"], ("localhost".to_owned(), 19_092));
    let (host, port) = &listeners["SECOND"];
    assert_eq!(host, "localhost");
    let mut client = Client::connect(&format!("127.0.0.1:{port}"), LIMIT).await.unwrap();
    assert_eq!(client.cluster(Some(&[]), false).await.unwrap().nodes[0].port, *port);
}

#[test]
fn failed_start_reports_its_cause() {
    let check = |config: Config, expected: &str| {
        let error = Broker::start(config).unwrap_err().to_string();
        assert!(error.contains(expected), "{error} lacks {expected}");
    };
    check(Config::new().set("num.partition", "1"), "num.partition");
    check(Config::new().set("num.partitions", "none"), "num.partitions");
    check(Config::new().set("group.min.session.timeout.ms", "2000000"), "session.timeout");
    let broker = Broker::start(Config::new().admin("127.0.0.1:0")).unwrap();
    assert_ne!(broker.admin_addr().unwrap().port(), 0);
    check(Config::new().listen(broker.kafka_addr()), "cannot listen");
}

#[test]
fn canceled_start_shuts_down() {
    let scratch = tempfile::tempdir().unwrap();
    let config = Config::new().data_dir(scratch.path());
    let runtime = runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let starting = Broker::start_async(config.clone());
        tokio::select! {
            biased;
            // If this thread was descheduled for the whole start, the broker is dropped instead.
            started = starting => drop(started.unwrap()),
            () = tokio::task::yield_now() => {}
        }
    });
    // Its lock is free again once it has ended; until then the directory is in use.
    let began = Instant::now();
    while let Err(error) = Broker::start(config.clone()) {
        assert!(matches!(error, BrokerError::Start(StartError::Lock(_))), "{error}");
        assert!(began.elapsed() < LIMIT, "the abandoned broker never ends");
    }
}

#[test]
fn shutdown_joins_all_threads() {
    thread_local! {
        static HELD: RefCell<Option<Arc<()>>> = const { RefCell::new(None) };
    }
    // A thread releases its reference only when it exits.
    let token = Arc::new(());
    let hold = |token: Arc<()>| move || HELD.set(Some(token));
    let (on_worker, on_pool) = (hold(token.clone()), hold(token.clone()));
    let broker = Broker::start(Config::new()).unwrap();
    let runtime = broker.runtime();
    runtime.block_on(runtime.spawn(async move { on_worker() })).unwrap();
    runtime.block_on(runtime.spawn_blocking(on_pool)).unwrap();
    assert!(Arc::strong_count(&token) > 1);
    drop(broker);
    assert_eq!(Arc::strong_count(&token), 1);
}

#[tokio::test]
async fn abandoned_request_does_not_affect_others() {
    let broker = Broker::ephemeral().unwrap();
    let mut client = Client::connect(&broker.bootstrap(), LIMIT).await.unwrap();
    let topic = admin::NewTopic { name: "t".to_owned(), ..Default::default() };
    client.create_topics(&[topic], false).await.unwrap().pop().unwrap().unwrap();
    let topic = loop {
        let topic = client.topic("t", false).await.unwrap();
        if topic.partitions[0].leader.is_some() {
            break topic;
        }
    };
    let partition = PartitionIndex(0);
    let start = Offset::ZERO;
    for _ in 0..3 {
        // No record arrives during the maximum wait, and the caller cancels before that.
        let mut positions = [(partition, start)].into();
        let fetch = client.fetch(&topic, &mut positions, LIMIT / 2);
        assert!(timeout(Duration::from_millis(20), fetch).await.is_err());
        let end = client.list_offsets(&topic, &[partition], LATEST).await.unwrap();
        assert_eq!(end[&partition], start);
    }
}

fn restore_in(phase: Option<Phase>) -> MetadataRecord {
    let state = phase.map(|phase| Restore {
        url: "s3://forbidden/cluster".to_owned(),
        point: "1-00000000-1".to_owned(),
        time: Timestamp(7),
        topics: None,
        phase,
        notes: Vec::new(),
        is_encrypted: false,
    });
    MetadataRecord::Restore { state }
}

/// Commits a record without the controller's checks, and waits until it is applied.
async fn commit(node: &Node, record: &MetadataRecord) {
    let group_zero = node.controller.group_zero();
    let batch = batch_of(&record.encode(), &BatchFields::default());
    let admission = group_zero.admit(Writer::Coordinator(group_zero.leadership().epoch)).unwrap();
    let appended = group_zero.append(&admission, &Validated::own(batch), Timestamp(7)).unwrap();
    node.metadata.reached(appended.base_offset.next()).await.unwrap();
}

#[tokio::test]
async fn founder_that_cannot_be_loaded_is_reported_and_does_not_start_empty() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config::new().data_dir(dir.path());
    let broker = Broker::start_async(config.clone()).await.unwrap();
    let node = broker.node();
    commit(node, &restore_in(Some(Phase::Importing))).await;
    let topic = MetadataRecord::Topic {
        name: "__consumer_offsets".to_owned(),
        id: TopicId(uuid::Uuid::from_u128(7)),
        partitions: vec![vec![(node.metadata.image().next_replica_id, node.node_id.0)]],
        config: [].into(),
    };
    commit(node, &topic).await;
    commit(node, &restore_in(Some(Phase::Loading))).await;
    broker.shutdown();

    let broker = Broker::start_async(config).await.unwrap();
    let node = broker.node();
    let is_ready_and_stalled = async {
        while node.objects.restores.error().is_none() || unready_reason(node).is_some() {
            tokio::task::yield_now().await;
        }
    };
    timeout(LIMIT, is_ready_and_stalled).await.unwrap();
    let status = restores::status(&node.objects).await.unwrap();
    assert_eq!((status.restore.phase, status.bytes), (Phase::Loading, None));
    assert!(status.errors[&node.node_id].contains("store.restore.urls"), "{status:?}");
    assert!(node.partitions.unopened().is_empty(), "waiting is no failure of the replica");

    commit(node, &restore_in(Some(Phase::Recovering))).await;
    assert!(node.partitions.get("__consumer_offsets", PartitionIndex(0)).is_none());
    assert!(node.partitions.unopened()[0].error.contains("restore into a new cluster"));
}

#[tokio::test]
async fn restore_allows_reads_when_it_is_ready_and_writes_when_it_is_finished() {
    let broker = Broker::start_async(Config::new()).await.unwrap();
    send(&broker, "t").await.unwrap();
    let node = broker.node();
    let index = PartitionIndex(0);
    let access = Access::new(node.clone(), THIS_NODE);
    let rejected = ErrorCode::PolicyViolation;
    for (phase, is_readable, written, group_error) in [
        (Some(Phase::Importing), false, Err(rejected), ErrorCode::CoordinatorLoadInProgress),
        (Some(Phase::Ready), true, Err(rejected), rejected),
        (None, true, Ok(Offset(1)), ErrorCode::NotCoordinator),
    ] {
        commit(node, &restore_in(phase)).await;
        let topic = access.topic(Operation::Write, "t").unwrap();
        assert_eq!(topic.partition(index).is_ok(), is_readable, "{phase:?}");
        let batch = batch_of(b"x", &BatchFields::default());
        let result = topic.append(index, &batch, (Instant::now() + LIMIT).into()).await;
        assert_eq!(result.map_err(|failure| failure.code), written, "{phase:?}");
        let deleted = access.group(Operation::Delete, "g").unwrap().submit(GroupRequest::Delete);
        assert_eq!(deleted.err(), Some(group_error), "{phase:?}");
    }
}
