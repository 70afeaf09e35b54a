//! Most disks are lost permanently, and an operator continues with what is left.

use kafka_protocol::messages::ElectLeadersRequest;
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use rdkafka::ClientConfig;
use rdkafka::error::KafkaError;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use vltava_tests::harness::{
    Cluster, RawBatch, RawClient, Tested, batch, eventually, load, now_ms, process, requests,
};

use super::{
    NODES, TIMEOUT, await_segments, flip_metadata, metadata_voters, second_segment,
    topic_with_segments,
};
use crate::suite::{BINARY, vltava};

/// How many offsets a log skips if it may have lost its end.
const AFTER_A_LOSS: i64 = 1_000_000_000;
/// The number of records in each partition of a filled topic.
const SOME: usize = 10;

/// A partition loses two of its three disks. It has no leader until an operator accepts the loss. Then the
/// remaining records are available, and are copied to the new disks.
pub(crate) fn partition_without_majority_recovers_after_accepted_loss() -> Tested {
    const LAST: usize = NODES + 1;
    let mut cluster = Cluster::start(BINARY, LAST)?;
    // Soon the last founder is no longer a metadata voter, and the metadata survives the loss of one of the
    // others.
    cluster.await_that(|it| Ok((metadata_voters(it)? == NODES).then_some(())))?;
    let topic = filled_topic(&cluster, LAST)?;
    let partitions = cluster.partitions(&topic)?;
    let mut partitions = partitions.iter().map(|partition| {
        let nodes: Vec<_> = partition.replica_nodes.iter().map(|node| node.0 as usize).collect();
        (partition.partition_index, partition.leader_id.0 as usize, nodes)
    });
    let found = partitions.find(|(_, _, nodes)| nodes.contains(&LAST));
    let (index, leader, mut nodes) = found.ok_or("every node gets replicas")?;
    // Its leader is lost, whichever node that is.
    nodes.sort_by_key(|node| (*node != LAST, *node != leader));
    let left = nodes.pop().ok_or("a partition has replicas")?;
    for node in &nodes {
        cluster.node(*node).wipe()?;
    }
    cluster.restart(&nodes)?;
    let name = format!("{topic}-{index}");
    let reported = recover(&mut cluster, left, &[])?;
    assert!(reported.contains(&format!("{name} has no leader")), "{reported}");
    let reported = recover(&mut cluster, left, &["--accept-loss"])?;
    assert!(reported.contains(&format!("{name} was recovered")), "{reported}");
    cluster.await_in_sync(&topic, NODES)?;
    cluster.await_that(|cluster| is_whole(cluster, &topic, LAST))
}

/// Two of three nodes are lost with their disks, and with them most metadata voters. Everything on the third
/// node is available again, and is copied to the new nodes.
pub(crate) fn cluster_without_majority_recovers_after_accepted_loss() -> Tested {
    let mut cluster = Cluster::start(BINARY, NODES)?;
    let topic = filled_topic(&cluster, NODES)?;
    let pairs = requests::unique("pairs");
    let mut command = vltava();
    command.args(["topic", "create", &pairs, "--partitions", "3", "--replication-factor", "2"]);
    process::succeed(command.args(["--bootstrap", &cluster.bootstrap()]), b"", TIMEOUT)?;
    for node in [2, 3] {
        cluster.node(node).wipe()?;
    }
    let refused = recover(&mut cluster, 1, &["--accept-loss"]).expect_err("it needs --metadata");
    let refused = refused.message().unwrap_or_default();
    assert!(refused.contains("--metadata"), "{refused}");
    recover_everything(&mut cluster, 1)?;
    cluster.await_that(|cluster| is_whole(cluster, &topic, NODES))?;
    cluster.restart(&[2, 3])?;
    cluster.await_in_sync(&topic, NODES)?;
    cluster.await_that(|it| Ok((metadata_voters(it)? == NODES).then_some(())))?;
    // Both replicas of this topic were on the lost nodes.
    recover(&mut cluster, 1, &["--accept-loss"])?;
    cluster.await_in_sync(&pairs, 2)?;
    let mut offsets = Vec::new();
    for index in 0..3 {
        offsets.push(cluster.await_that(|it| write(&it.bootstrap(), &pairs, index).map(Some))?);
    }
    assert!(offsets.contains(&AFTER_A_LOSS), "{offsets:?}");
    cluster.node(1).kill9()?;
    cluster.await_that(|cluster| is_whole(cluster, &topic, NODES))?;
    cluster.await_that(|cluster| {
        let mut client = RawClient::connect(&cluster.bootstrap())?;
        requests::create_topic(&mut client, "later", 1, &[]).map(Some)
    })?;
    Ok(())
}

/// Two nodes are declared lost too early, and return with their disks. They are a majority of the old
/// cluster, but they stop when they find the new one. After a restart, they join it.
pub(crate) fn nodes_rejoin_after_their_loss_was_accepted() -> Tested {
    let mut cluster = Cluster::start(BINARY, NODES)?;
    let topic = filled_topic(&cluster, NODES)?;
    let others = [2, 3];
    for node in others {
        cluster.node(node).kill9()?;
    }
    recover_everything(&mut cluster, 1)?;
    come_back(&mut cluster, &others)?;
    cluster.await_in_sync(&topic, NODES)?;
    cluster.await_that(|it| Ok((metadata_voters(it)? == NODES).then_some(())))?;
    cluster.node(1).kill9()?;
    cluster.await_that(|cluster| is_whole(cluster, &topic, NODES))
}

/// Two of three nodes have damaged metadata, and records that the third one lacks. The recovery of the
/// metadata leaves the topic alone, so it continues where it ended.
pub(crate) fn recovery_of_the_metadata_loses_no_record_of_a_topic() -> Tested {
    let mut cluster = Cluster::start(BINARY, NODES)?;
    let topic = filled_topic(&cluster, 1)?;
    let first = cluster.node(1).bootstrap().to_owned();
    cluster.node(3).freeze()?;
    let last = cluster.await_that(|_| write(&first, &topic, 0).map(Some))?;
    let damaged = [1, 2];
    for node in damaged {
        cluster.node(node).terminate()?;
        flip_metadata(cluster.node(node).data_dir())?;
    }
    cluster.node(3).thaw()?;
    let reported = recover(&mut cluster, 3, &["--accept-loss", "--metadata"])?;
    assert!(reported.contains("No topic was changed"), "{reported}");
    cluster.restart(&damaged)?;
    cluster.await_in_sync(&topic, NODES)?;
    let next = cluster.await_that(|it| write(&it.bootstrap(), &topic, 0).map(Some))?;
    assert!((last + 1..AFTER_A_LOSS).contains(&next), "{next} after {last}");
    Ok(())
}

/// Two of three replicas are damaged, and may have records that the third one lacks. The recovery of all
/// partitions is rejected, and that of the named partition continues from the third replica.
pub(crate) fn damaged_replicas_are_abandoned_only_by_name() -> Tested {
    let mut cluster = Cluster::start(BINARY, NODES)?;
    let topic = topic_with_segments(&cluster)?;
    (1..=NODES).try_for_each(|node| await_segments(&mut cluster, node, &topic))?;
    for node in [1, 2] {
        cluster.node(node).terminate()?;
        std::fs::remove_file(second_segment(cluster.node(node).data_dir())?)?;
    }
    // If it still were the leader, the damaged replicas would be replaced without an operator.
    cluster.node(3).kill9()?;
    cluster.restart(&[1, 2, 3])?;
    eventually("the metadata has a leader", || Ok(recover(&mut cluster, 3, &[]).is_ok()))?;
    let rejected = recover(&mut cluster, 3, &["--accept-loss"]).expect_err("replicas are damaged");
    let rejected = rejected.message().unwrap_or_default();
    assert!(rejected.contains(&format!("has not reported its replica of {topic}-0")), "{rejected}");

    let named = TopicPartitions::default().with_topic(requests::topic_name(&topic));
    let unclean = ElectLeadersRequest::default()
        .with_election_type(1)
        .with_topic_partitions(Some(vec![named.with_partitions(vec![0])]))
        .with_timeout_ms(requests::TIMEOUT_MS);
    let response = RawClient::connect(cluster.node(3).bootstrap())?.call(2, &unclean)?;
    assert_eq!(response.error_code, 0, "{response:?}");
    cluster.await_in_sync(&topic, NODES)?;
    await_segments(&mut cluster, 1, &topic)?;

    assert!(abandoned_batches(&mut cluster, 1, &format!("{topic}-0-"))? > 0);
    let admin = cluster.node(1).admin().to_owned();
    let is_reported = || -> Tested<bool> {
        let mut doctor = vltava();
        doctor.args(["doctor", "--all", "--admin", &admin]);
        let output = process::run(&mut doctor, b"", TIMEOUT)?;
        Ok(output.stdout.contains("Node 1 keeps abandoned replicas"))
    };
    eventually("the abandoned replica is reported", is_reported)?;
    std::fs::remove_dir_all(cluster.node(1).data_dir().join("abandoned"))?;
    eventually("the finding ends", || Ok(!is_reported()?))
}

/// One node continues without what the others have decided and written since. Nothing is assigned twice: no
/// offset, no producer id, and no replica id, even when the others return with their disks.
pub(crate) fn offsets_and_ids_are_not_reused_after_a_loss() -> Tested {
    let mut cluster = Cluster::start(BINARY, NODES)?;
    let topic = filled_topic(&cluster, 1)?;
    let first = cluster.node(1).bootstrap().to_owned();
    let left = cluster.node(3).bootstrap().to_owned();
    cluster.node(3).freeze()?;
    let passed = cluster.await_that(|_| write(&first, &topic, 0).map(Some))?;
    let (producer, _) = cluster
        .await_that(|_| requests::init_producer(&mut RawClient::connect(&first)?).map(Some))?;
    let lost = cluster.await_that(|_| {
        requests::create_topic(&mut RawClient::connect(&first)?, "lost", 1, &[]).map(Some)
    })?;
    cluster.await_that(|_| write(&first, &lost, 0).map(Some))?;
    let others = [1, 2];
    for node in others {
        cluster.node(node).kill9()?;
    }
    cluster.node(3).thaw()?;
    recover_everything(&mut cluster, 3)?;

    let next = cluster.await_that(|_| write(&left, &topic, 0).map(Some))?;
    let kept = next - AFTER_A_LOSS;
    assert!((1..=passed + 1).contains(&kept), "{next} after {passed}");
    let mut client = requests::leaders(&left, &topic, 1)?.remove(0);
    // A consumer that has read all lost records continues after them.
    let read = requests::fetch(&mut client, &topic, passed + 1)?;
    let batches = batch::split(&read.records.unwrap_or_default())?;
    let read: Vec<_> =
        batches.iter().filter(|it| !it.records().is_ok_and(|it| it.is_empty())).collect();
    assert_eq!(read.iter().map(|it| it.base_offset).collect::<Vec<_>>(), [next]);
    let (another, _) = requests::init_producer(&mut RawClient::connect(&left)?)?;
    assert!(another > producer + 1000, "{another} after {producer}");
    let fresh = requests::unique("fresh");
    let mut command = vltava();
    command.args(["topic", "create", &fresh, "--partitions", "1", "--replication-factor", "3"]);
    process::succeed(command.args(["--bootstrap", &left]), b"", TIMEOUT)?;
    come_back(&mut cluster, &others)?;
    cluster.await_in_sync(&fresh, NODES)?;
    cluster.await_in_sync(&topic, NODES)?;
    assert!(abandoned_batches(&mut cluster, 1, &format!("{topic}-0-"))? > SOME);
    assert!(abandoned_batches(&mut cluster, 1, "__cluster_metadata-0-")? > 0);
    for node in 1..=NODES {
        let records = cluster
            .await_that(|it| Ok(Some(load::read_from_leader(&it.bootstrap(), &fresh, 0)?.1)))?;
        assert_eq!(records.len(), 0, "records of another topic");
        let leader = cluster.leader(&fresh, 0)?;
        if node < NODES {
            cluster.node(leader).kill9()?;
            cluster.await_that(|it| Ok((it.leader(&fresh, 0)? != leader).then_some(())))?;
            cluster.node(leader).restart()?;
            cluster.await_in_sync(&fresh, NODES)?;
        }
    }
    Ok(())
}

/// A transaction that was open at a loss may have lost records, or its marker. Its producer must abort
/// it, and then continues.
pub(crate) fn transaction_open_at_a_loss_is_aborted() -> Tested {
    let mut cluster = Cluster::start(BINARY, NODES)?;
    let topic = filled_topic(&cluster, 1)?;
    let producer: ThreadedProducer<DefaultProducerContext> = ClientConfig::new()
        .set("bootstrap.servers", cluster.bootstrap())
        .set("transactional.id", "open")
        .set("transaction.timeout.ms", "600000")
        .create()?;
    let send = || {
        let record = BaseRecord::<str, str>::to(&topic).partition(0).payload("record");
        producer.send(record).map_err(|(error, _)| error)
    };
    producer.init_transactions(TIMEOUT)?;
    producer.begin_transaction()?;
    send()?;
    producer.flush(TIMEOUT)?;
    cluster.await_in_sync("__transaction_state", NODES)?;
    let left = cluster.leader(&topic, 0)?;
    for node in (1..=NODES).filter(|node| *node != left) {
        cluster.node(node).kill9()?;
    }
    recover_everything(&mut cluster, left)?;
    send()?;
    let refused = producer.commit_transaction(TIMEOUT);
    let is_abortable =
        matches!(&refused, Err(KafkaError::Transaction(it)) if it.txn_requires_abort());
    assert!(is_abortable, "{refused:?}");
    producer.abort_transaction(TIMEOUT)?;
    producer.begin_transaction()?;
    send()?;
    Ok(producer.commit_transaction(TIMEOUT)?)
}

/// How many batches `vltava log dump` prints of the abandoned replica whose directory starts with `prefix`.
fn abandoned_batches(cluster: &mut Cluster, node: usize, prefix: &str) -> Tested<usize> {
    let abandoned = cluster.node(node).data_dir().join("abandoned");
    let mut command = vltava();
    command.args(["log", "dump", "--json"]);
    for dir in std::fs::read_dir(abandoned)? {
        let dir = dir?;
        if dir.file_name().to_string_lossy().starts_with(prefix) {
            for file in std::fs::read_dir(dir.path())? {
                command.arg(file?.path());
            }
        }
    }
    let dumped = process::succeed(&mut command, b"", TIMEOUT)?.stdout;
    Ok(dumped.lines().filter(|line| line.contains("\"end_offset\"")).count())
}

/// Writes a record and returns its offset.
fn write(bootstrap: &str, topic: &str, index: i32) -> Tested<i64> {
    let mut leader = requests::leaders(bootstrap, topic, index + 1)?.remove(index as usize);
    let records = RawBatch::of(1, now_ms()).encode();
    let request = requests::produce_request(topic, index, -1, records);
    let answer = leader.call(requests::PRODUCE_VERSION, &request)?;
    let answer = &answer.responses[0].partition_responses[0];
    if answer.error_code != 0 {
        return Err(format!("error {}", answer.error_code).into());
    }
    Ok(answer.base_offset)
}

/// Restarts nodes that were declared lost: they stop when they learn about it, and join after another start.
fn come_back(cluster: &mut Cluster, nodes: &[usize]) -> Tested {
    // They may become ready before they learn about it.
    let _ = cluster.restart(nodes);
    for node in nodes {
        cluster.node(*node).await_exit()?;
    }
    cluster.restart(nodes)
}

/// Creates a topic with some records in each partition, on all its nodes.
fn filled_topic(cluster: &Cluster, partitions: usize) -> Tested<String> {
    let mut client = RawClient::connect(&cluster.bootstrap())?;
    let topic = requests::create_topic(&mut client, "burnt", partitions as i32, &[])?;
    let leaders = requests::leaders(&cluster.bootstrap(), &topic, partitions as i32)?;
    for (mut leader, index) in leaders.into_iter().zip(0..) {
        for _ in 0..SOME {
            let records = RawBatch::of(1, now_ms()).encode();
            let request = requests::produce_request(&topic, index, -1, records);
            let answer = leader.call(requests::PRODUCE_VERSION, &request)?;
            assert_eq!(answer.responses[0].partition_responses[0].error_code, 0);
        }
    }
    cluster.await_in_sync(&topic, NODES)?;
    Ok(topic)
}

/// Whether all records of a [`filled_topic`] can be read.
fn is_whole(cluster: &Cluster, topic: &str, partitions: usize) -> Tested<Option<()>> {
    for index in 0..partitions as i32 {
        if load::read_from_leader(&cluster.bootstrap(), topic, index)?.1.len() != SOME {
            return Ok(None);
        }
    }
    Ok(Some(()))
}

/// Recovers the metadata from a node, and then the partitions.
fn recover_everything(cluster: &mut Cluster, node: usize) -> Tested {
    recover(cluster, node, &["--accept-loss", "--metadata"])?;
    recover(cluster, node, &["--accept-loss"]).map(drop)
}

/// The output of `vltava cluster recover` on a node.
fn recover(cluster: &mut Cluster, node: usize, words: &[&str]) -> Tested<String> {
    let mut command = vltava();
    command.args(["cluster", "recover", "--bootstrap", cluster.node(node).bootstrap()]);
    process::succeed(command.args(words), b"", TIMEOUT).map(|ended| ended.stdout)
}
