//! Pipelines inside a running broker, fed and read by a client.

#![allow(clippy::unwrap_used)] // the configured exception knows only `#[test]` functions

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::time::Duration;

use vltava::{Broker, Config};
use vltava_client::http::{self, HttpResponse};
use vltava_client::security::ClientSecurity;
use vltava_client::{
    Client, ClientError, ClusterTopic, EARLIEST, Outgoing, Producer, ProducerOptions,
};
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, TopicPartition};
use vltava_protocol::record::Codec;
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_streams::log_access::AppendError;
use vltava_streams::{Host, Pipeline, PipelineStatus, RunError, Topology, raw, utf8};

/// As in the binary: the decoders reserve what a request claims to hold.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Generous: reaching it fails a test, and never passes one.
const TIMEOUT: Duration = Duration::from_mins(1);

fn shouting() -> Topology {
    let t = Topology::new("shouting");
    t.stream("in", (raw(), utf8()))
        .map_values(utf8(), |r, out| {
            out.text(&r.value.to_uppercase());
        })
        .to("out");
    t
}

async fn connect(broker: &Broker) -> Client {
    Client::connect(&broker.bootstrap(), TIMEOUT).await.unwrap()
}

async fn send(broker: &Broker, client: &mut Client, values: &[&str], codec: Codec) {
    send_to(broker, client, PartitionIndex(0), values, codec).await;
}

async fn send_to(
    broker: &Broker,
    client: &mut Client,
    partition: PartitionIndex,
    values: &[&str],
    codec: Codec,
) {
    let options = ProducerOptions { codec, ..ProducerOptions::default() };
    let mut producer = Producer::start(client, "in", options).await.unwrap();
    let record = |value: &&str| Outgoing {
        partition,
        key: None,
        value: Some((*value).to_owned().into()),
        headers: Vec::new(),
        // Retention would delete older records.
        timestamp: broker.node().clock.now(),
    };
    let records: Vec<_> = values.iter().map(record).collect();
    producer.send(&records).await.unwrap();
}

/// The topic `out`, and where it begins.
async fn find_output(
    client: &mut Client,
) -> Result<(ClusterTopic, BTreeMap<PartitionIndex, Offset>), ClientError> {
    let topic = client.topic("out", true).await?;
    let positions = client.list_offsets(&topic, &[PartitionIndex(0)], EARLIEST).await?;
    Ok((topic, positions))
}

/// Waits for the first `count` values of `out`.
async fn receive(client: &mut Client, count: usize) -> Vec<String> {
    let read = async {
        let mut values = Vec::new();
        let (topic, mut positions) = loop {
            match find_output(client).await {
                Ok(found) => break found,
                // The pipeline is creating it right now.
                Err(error) => assert!(error.is_transient(), "{error}"),
            }
        };
        while values.len() < count {
            let wait = Duration::from_millis(500);
            let consumed = client.fetch(&topic, &mut positions, wait).await.unwrap();
            let texts = consumed.records.iter().map(|r| r.value.clone().unwrap());
            values.extend(texts.map(|text| String::from_utf8(text).unwrap()));
        }
        values
    };
    tokio::time::timeout(TIMEOUT, read).await.expect("the outputs come")
}

fn run(topology: Topology, broker: &Broker) -> Result<Pipeline, RunError> {
    tokio::task::block_in_place(|| topology.run_in(broker))
}

fn end(pipeline: Pipeline) {
    tokio::task::block_in_place(|| drop(pipeline));
}

#[tokio::test(flavor = "multi_thread")]
async fn produced_records_reach_the_pipeline_output() {
    let broker = Broker::ephemeral().unwrap();
    let mut client = connect(&broker).await;
    send(&broker, &mut client, &["ahoj"], Codec::None).await;
    let pipeline = run(shouting(), &broker).unwrap();
    send(&broker, &mut client, &["svete", "vltavo"], Codec::Zstd).await;
    assert_eq!(receive(&mut client, 3).await, ["AHOJ", "SVETE", "VLTAVO"]);
    assert_eq!(pipeline.status().state, "running");
    // A second pipeline of the same name would commit the same positions.
    assert!(matches!(run(shouting(), &broker), Err(RunError::NotNow(_))));
    end(pipeline);
    assert!(broker.pipelines().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn pipeline_resumes_at_its_committed_offset() {
    let dir = tempfile::tempdir().unwrap();
    let mut expected = Vec::new();
    for round in 0..3 {
        let broker = Broker::start(Config::new().data_dir(dir.path())).unwrap();
        let mut client = connect(&broker).await;
        let value = format!("round {round}");
        send(&broker, &mut client, &[&value], Codec::Lz4).await;
        expected.push(value.to_uppercase());
        let pipeline = run(shouting(), &broker).unwrap();
        assert_eq!(receive(&mut client, expected.len()).await, expected);
        end(pipeline);
        let committed = client.committed("shouting", None).await.unwrap();
        let positions: Vec<_> = committed.values().map(|of| of.offset).collect();
        assert_eq!(positions, [Offset(round + 1)], "Kafka's tools see how far it is");
        tokio::task::block_in_place(|| drop(broker));
    }
}

/// Waits until the pipeline's status meets a condition.
async fn until(pipeline: &Pipeline, what: &str, is_so: impl Fn(&PipelineStatus) -> bool) {
    let waited = async {
        while !is_so(&pipeline.status()) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let waited = tokio::time::timeout(TIMEOUT, waited).await;
    assert!(waited.is_ok(), "{what}: {:?}", pipeline.status());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_pipeline_follows_its_topic() {
    let broker = Broker::ephemeral().unwrap();
    let mut client = connect(&broker).await;
    send(&broker, &mut client, &["a"], Codec::None).await;
    let pipeline = run(shouting(), &broker).unwrap();
    assert_eq!(receive(&mut client, 1).await, ["A"]);

    client.create_partitions("in", 3, false).await.unwrap();
    send_to(&broker, &mut client, PartitionIndex(2), &["b"], Codec::None).await;
    assert_eq!(receive(&mut client, 2).await, ["A", "B"]);
    until(&pipeline, "a task for each partition", |status| status.tasks.len() == 3).await;

    client.delete_topics(&["in".to_owned()]).await.unwrap().remove(0).unwrap();
    until(&pipeline, "tasks that say why they have stopped", |status| {
        let stops: Vec<_> = status.tasks.iter().filter_map(|task| task.stopped.as_ref()).collect();
        stops.len() == 3 && stops.iter().all(|stop| stop.contains("topic in was deleted"))
    })
    .await;
    // Another topic of that name is read from its beginning, also after a restart.
    send(&broker, &mut client, &["c"], Codec::None).await;
    assert_eq!(receive(&mut client, 3).await, ["A", "B", "C"]);
    until(&pipeline, "a pipeline that runs", |status| status.state == "running").await;
    end(pipeline);
    let pipeline = run(shouting(), &broker).unwrap();
    send(&broker, &mut client, &["d"], Codec::None).await;
    assert_eq!(receive(&mut client, 4).await, ["A", "B", "C", "D"]);
    end(pipeline);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_append_can_be_bound_to_an_epoch() {
    let broker = Broker::ephemeral().unwrap();
    let mut client = connect(&broker).await;
    send(&broker, &mut client, &["a"], Codec::None).await;
    let tp = TopicPartition::new("in", PartitionIndex(0));
    let partition = broker.log_access().open(&tp).unwrap();
    let epoch = partition.view().leader_epoch;
    // Without a producer, so that it is no duplicate the second time.
    let mut builder = BatchBuilder::new(Codec::None, None);
    builder.append(broker.node().clock.now(), None, Some(b"b"), &[]);
    let batch = builder.build(&BatchFields::default()).unwrap();
    for (append_in, expected) in [
        (None, Ok(())),
        (Some(epoch), Ok(())),
        (Some(LeaderEpoch(epoch.0 - 1)), Err(AppendError::Fenced)),
        (Some(LeaderEpoch(epoch.0 + 1)), Err(AppendError::Fenced)),
    ] {
        let result = match partition.append(append_in, &batch) {
            Ok(mut ticket) => poll_fn(|cx| ticket.poll(cx.waker())).await,
            Err(error) => Err(error),
        };
        assert_eq!(result, expected, "{append_in:?} in {epoch:?}");
    }
    assert_eq!(partition.view().high_watermark, Offset(3));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_pipeline_follows_the_topic_that_it_writes() {
    let broker = Broker::ephemeral().unwrap();
    let mut client = connect(&broker).await;
    send(&broker, &mut client, &["a"], Codec::None).await;
    let pipeline = run(shouting(), &broker).unwrap();
    assert_eq!(receive(&mut client, 1).await, ["A"]);
    until(&pipeline, "a commit", |status| status.tasks[0].committable_offset == 1).await;
    client.delete_topics(&["out".to_owned()]).await.unwrap().remove(0).unwrap();
    send(&broker, &mut client, &["b"], Codec::None).await;
    let is_done = |status: &PipelineStatus| status.tasks[0].committable_offset == 2;
    until(&pipeline, "a topic that is created again", is_done).await;
    assert_eq!(receive(&mut client, 1).await, ["B"]);
    end(pipeline);
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_pipeline_can_be_resumed_without_a_restart() {
    let broker = Broker::start(Config::new().admin("127.0.0.1:0")).unwrap();
    let admin = broker.admin_addr().unwrap().to_string();
    let mut client = connect(&broker).await;
    let t = Topology::new("picky");
    t.stream("in", (raw(), utf8()))
        .map_values(utf8(), |r, out| {
            assert_ne!(r.value, "bad", "nobody thought of this");
            out.text(r.value);
        })
        .to("out");
    send(&broker, &mut client, &["a", "bad", "b"], Codec::None).await;
    let pipeline = run(t, &broker).unwrap();
    let is_stopped_at_record =
        |status: &PipelineStatus| status.state == "stopped" && status.tasks[0].lag == 2;
    until(&pipeline, "the bad record and the one behind it", is_stopped_at_record).await;

    let resume = async || -> PipelineStatus {
        let response =
            http::post(&admin, "/pipelines/picky/resume", TIMEOUT, &ClientSecurity::default())
                .await
                .unwrap();
        serde_json::from_slice(&response.body).unwrap()
    };
    let again = resume().await;
    assert_eq!(again.state, "stopped", "{again:?}");
    assert!(again.tasks[0].stopped.as_ref().unwrap().contains("nobody thought of this"));

    let offsets =
        |offset| [(("in".to_owned(), PartitionIndex(0)), Offset(offset))].into_iter().collect();
    client.set_offsets("picky", &offsets(2)).await.unwrap();
    assert_eq!(resume().await.state, "running");
    assert_eq!(receive(&mut client, 2).await, ["a", "b"]);
    // Others must not set offsets that the running pipeline would overwrite at once.
    let rejected = client.set_offsets("picky", &offsets(0)).await.unwrap_err();
    assert!(rejected.to_string().contains("UNKNOWN_MEMBER_ID"), "{rejected}");
    http::post(&admin, "/pipelines/picky/pause", TIMEOUT, &ClientSecurity::default())
        .await
        .unwrap();
    client.set_offsets("picky", &offsets(2)).await.unwrap();
    assert_eq!(resume().await.state, "running");
    assert_eq!(receive(&mut client, 3).await, ["a", "b", "b"]);
    end(pipeline);
}

#[tokio::test(flavor = "multi_thread")]
async fn operators_see_and_pause_pipelines() {
    let broker = Broker::start(Config::new().admin("127.0.0.1:0")).unwrap();
    let admin = broker.admin_addr().unwrap().to_string();
    let mut client = connect(&broker).await;
    send(&broker, &mut client, &["a"], Codec::None).await;
    let pipeline = run(shouting(), &broker).unwrap();
    receive(&mut client, 1).await;

    let status = async |response: HttpResponse| -> PipelineStatus {
        assert_eq!(response.status, 200);
        serde_json::from_slice(&response.body).unwrap()
    };
    let response =
        http::post(&admin, "/pipelines/shouting/pause", TIMEOUT, &ClientSecurity::default())
            .await
            .unwrap();
    assert_eq!(status(response).await.state, "paused");
    send(&broker, &mut client, &["b"], Codec::None).await;
    let response = http::get(&admin, "/pipelines/shouting", TIMEOUT, &ClientSecurity::default())
        .await
        .unwrap();
    assert_eq!(status(response).await.tasks[0].lag, 1);
    let metrics = http::get(&admin, "/metrics", TIMEOUT, &ClientSecurity::default()).await.unwrap();
    let metrics = String::from_utf8(metrics.body).unwrap();
    for line in [
        r#"vltava_pipeline_lag_records{pipeline="shouting"} 1"#,
        r#"vltava_pipeline_node_records_total{pipeline="shouting",node="stream-0"} 1"#,
    ] {
        assert!(metrics.contains(line), "{line} in {metrics}");
    }
    let response =
        http::post(&admin, "/pipelines/shouting/resume", TIMEOUT, &ClientSecurity::default())
            .await
            .unwrap();
    assert_eq!(status(response).await.state, "running");
    assert_eq!(receive(&mut client, 2).await, ["A", "B"]);
    let response =
        http::get(&admin, "/pipelines/none", TIMEOUT, &ClientSecurity::default()).await.unwrap();
    assert_eq!(response.status, 404);
    end(pipeline);
}

/// Numbers the records by their value.
fn numbering() -> Topology {
    let t = Topology::new("numbering");
    let counts = t.stream("in", (raw(), utf8())).select_key(utf8(), |r| r.value).count("seen");
    counts.map_values(utf8(), |r, out| write!(out, "{}{}", r.key, r.value)).to("out");
    t
}

#[tokio::test(flavor = "multi_thread")]
async fn added_partitions_stop_keyed_tasks_only_after_their_first_record() {
    let broker = Broker::ephemeral().unwrap();
    let mut client = connect(&broker).await;
    let pipeline = run(numbering(), &broker).unwrap();
    client.create_partitions("in", 2, false).await.unwrap();
    send_to(&broker, &mut client, PartitionIndex(1), &["a"], Codec::None).await;
    assert_eq!(receive(&mut client, 1).await, ["a1"]);

    client.create_partitions("in", 3, false).await.unwrap();
    send(&broker, &mut client, &["a"], Codec::None).await;
    until(&pipeline, "three tasks that have stopped", |status| {
        status.tasks.iter().filter(|task| task.stopped.is_some()).count() == 3
    })
    .await;
    assert_eq!(pipeline.status().nodes[0].records, 1);
    end(pipeline);
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_that_were_set_before_a_start_are_never_ignored() {
    let broker = Broker::start(Config::new().admin("127.0.0.1:0")).unwrap();
    let admin = broker.admin_addr().unwrap().to_string();
    let mut client = connect(&broker).await;
    let offsets =
        |offset| [(("in".to_owned(), PartitionIndex(0)), Offset(offset))].into_iter().collect();
    send(&broker, &mut client, &["a", "a"], Codec::None).await;
    // As a mirror does, which copies no changelog.
    client.set_offsets("numbering", &offsets(1)).await.unwrap();
    let pipeline = run(numbering(), &broker).unwrap();
    assert_eq!(pipeline.status().state, "stopped");
    for change in ["pause", "reset", "resume"] {
        let path = format!("/pipelines/numbering/{change}");
        let response =
            http::post(&admin, &path, TIMEOUT, &ClientSecurity::default()).await.unwrap();
        assert_eq!(response.status, 200, "{change}");
    }
    assert_eq!(receive(&mut client, 1).await, ["a1"]);
    end(pipeline);

    client.set_offsets("numbering", &offsets(0)).await.unwrap();
    let pipeline = run(numbering(), &broker).unwrap();
    assert_eq!(receive(&mut client, 3).await, ["a1", "a1", "a2"]);
    end(pipeline);
}
