//! Most disks are lost permanently, and an operator continues with what is left.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use kafka_protocol::messages::ElectLeadersRequest;
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use rdkafka::ClientConfig;
use rdkafka::error::KafkaError;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use vltava_protocol::ErrorCode;
use vltava_protocol::messages::extensions::RECOVERY_TAG;
use vltava_tests::harness::{
    Cluster, RawBatch, RawClient, Tested, batch, eventually, load, now_ms, process, requests,
};

use super::{NODES, TIMEOUT, flip_metadata, metadata_voters};
use crate::suite::{BINARY, vltava};

/// How many offsets a log skips if it may have lost its end.
const AFTER_A_LOSS: i64 = 1_000_000_000;
/// The same after a loss of metadata, which raises the offset bounds.
const AFTER_LOST_METADATA: i64 = 5 * AFTER_A_LOSS;
/// The number of records in each partition of a filled topic.
pub(super) const SOME: usize = 10;
/// A part of the reason why a node is not admitted.
const EMPTY_DIRECTORY: &str = "has an empty data directory";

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
    // Otherwise, a leader that has not noticed the loss yet would let the empty nodes join.
    let is_settled = |it: &MetadataResponsePartition| {
        let lost = it.replica_nodes.iter().filter(|node| nodes.contains(&(node.0 as usize)));
        (it.leader_id.0 < 0) == (lost.count() == nodes.len())
    };
    cluster.await_that(|it| Ok(it.partitions(&topic)?.iter().all(is_settled).then_some(())))?;
    let name = format!("{topic}-{index}");
    eventually("the partition is listed", || {
        let reported = recover(&mut cluster, left, &[]);
        Ok(reported.is_ok_and(|it| it.contains(&format!("{name} has no leader"))))
    })?;
    let reported = accept_loss_of(&mut cluster, &nodes, left)?;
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
    let rejected = recover(&mut cluster, 1, &["--accept-loss"]).expect_err("it needs --metadata");
    let rejected = rejected.message().unwrap_or_default();
    assert!(rejected.contains("--metadata"), "{rejected}");
    recover_everything(&mut cluster, 1)?;
    cluster.await_that(|cluster| is_whole(cluster, &topic, NODES))?;
    // Both replicas of one of the pairs were on the lost nodes.
    accept_loss_of(&mut cluster, &[2, 3], 1)?;
    cluster.await_in_sync(&topic, NODES)?;
    cluster.await_that(|it| Ok((metadata_voters(it)? == NODES).then_some(())))?;
    cluster.await_in_sync(&pairs, 2)?;
    let mut offsets = Vec::new();
    for index in 0..3 {
        offsets.push(cluster.await_that(|it| write(&it.bootstrap(), &pairs, index).map(Some))?);
    }
    assert!(offsets.contains(&AFTER_LOST_METADATA), "{offsets:?}");
    cluster.node(1).kill9()?;
    cluster.await_that(|cluster| is_whole(cluster, &topic, NODES))?;
    cluster.await_that(|cluster| {
        let mut client = RawClient::connect(&cluster.bootstrap())?;
        requests::create_topic(&mut client, "later", 1, &[]).map(Some)
    })?;
    Ok(())
}

/// Two of three nodes never return, and nodes with other ids take their places.
pub(crate) fn lost_nodes_are_drained_and_removed_after_a_recovery() -> Tested {
    let mut cluster = Cluster::start(BINARY, NODES)?;
    let topic = filled_topic(&cluster, NODES)?;
    for node in [2, 3] {
        cluster.node(node).wipe()?;
    }
    recover_everything(&mut cluster, 1)?;
    for _ in 0..2 {
        cluster.add(|options, _| Ok(options))?;
    }
    let bootstrap = cluster.node(1).bootstrap().to_owned();
    for step in ["drain", "remove"] {
        cluster.in_parallel(|_, node| {
            if [2, 3].contains(&node) {
                let mut command = vltava();
                command.args(["cluster", step, &node.to_string(), "--bootstrap", &bootstrap]);
                process::succeed(&mut command, b"", TIMEOUT)?;
            }
            Ok(())
        })?;
    }
    cluster.await_in_sync(&topic, NODES)?;
    cluster.await_that(|it| Ok((metadata_voters(it)? == NODES).then_some(())))?;
    cluster.await_that(|cluster| is_whole(cluster, &topic, NODES))
}

/// A node starts once without its volume. Its only copy of a partition is served when the volume is back, and
/// is abandoned only by an operator.
pub(crate) fn empty_volume_costs_no_partition_with_a_single_replica() -> Tested {
    let mut cluster = Cluster::start(BINARY, NODES)?;
    let topic = requests::unique("lone");
    let mut command = vltava();
    command.args(["topic", "create", &topic, "--partitions", "1", "--replication-factor", "1"]);
    process::succeed(command.args(["--bootstrap", &cluster.bootstrap()]), b"", TIMEOUT)?;
    let write_one =
        |cluster: &Cluster| cluster.await_that(|it| write(&it.bootstrap(), &topic, 0).map(Some));
    assert_eq!(write_one(&cluster)?, 0);
    let host = cluster.leader(&topic, 0)?;
    let data = cluster.node(host).data_dir().to_owned();
    let volume = data.with_extension("volume");
    cluster.node(host).terminate()?;
    std::fs::rename(&data, &volume)?;
    cluster.node(host).restart_until_logged(EMPTY_DIRECTORY)?;
    let other = host % NODES + 1;
    let earlier = await_plan(&mut cluster, other)?;
    let earlier_id = earlier.rsplit(' ').next().ok_or("the command ends with the id")?;
    cluster.node(host).wipe()?;
    std::fs::rename(&volume, &data)?;
    cluster.node(host).restart()?;
    // Through the node that makes the plans, so that it has heard of the new leader.
    let planner = cluster.node(other).bootstrap().to_owned();
    let next = cluster.await_that(|_| write(&planner, &topic, 0).map(Some))?;
    assert_eq!(next, 1, "the log continues");

    cluster.node(host).wipe()?;
    cluster.node(host).restart_until_logged(EMPTY_DIRECTORY)?;
    let plan = await_plan(&mut cluster, other)?;
    assert!(!plan.ends_with(earlier_id), "that plan would have lost fewer records: {plan}");
    let reported = recover(&mut cluster, other, &["--accept-loss"])?;
    assert!(reported.contains(&format!("{topic}-0 was recovered")), "{reported}");
    cluster.await_that(|it| Ok((it.leader(&topic, 0)? == host).then_some(())))?;
    assert_eq!(write_one(&cluster)?, AFTER_A_LOSS);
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
    assert!(reported.contains("No partition was recovered"), "{reported}");
    cluster.restart(&damaged)?;
    cluster.await_in_sync(&topic, NODES)?;
    let next = cluster.await_that(|it| write(&it.bootstrap(), &topic, 0).map(Some))?;
    assert!((last + 1..AFTER_A_LOSS).contains(&next), "{next} after {last}");
    assert!(reported.contains("pause until you confirm their settings"), "{reported}");
    assert!(reported.contains("revoked permissions may return"), "{reported}");
    let admin = cluster.node(3).admin().to_owned();
    cluster.await_that(|_| {
        let mut doctor = vltava();
        doctor.args(["doctor", "--all", "--admin", &admin]);
        let found = process::run(&mut doctor, b"", TIMEOUT)?.stdout;
        let parts = ["Retention and compaction are paused", "passwords"];
        Ok(parts.iter().all(|part| found.contains(part)).then_some(()))
    })
}

/// All nodes start with damaged metadata. They keep it, so the cluster continues once a majority is repaired.
pub(crate) fn repaired_metadata_counts_after_all_nodes_found_damage() -> Tested {
    let mut cluster = Cluster::start(BINARY, NODES)?;
    let topic = filled_topic(&cluster, 1)?;
    for node in 1..=NODES {
        cluster.node(node).terminate()?;
        flip_metadata(cluster.node(node).data_dir())?;
    }
    for node in 1..=NODES {
        cluster.node(node).restart_until_logged("cannot join the cluster yet")?;
    }
    let repair = |cluster: &mut Cluster, node: usize| -> Tested {
        cluster.node(node).kill9()?;
        cluster.node(node).damage(b"{\"kluster\"", b"{\"Cluster\"").map(drop)
    };
    repair(&mut cluster, 1)?;
    cluster.node(1).restart_until_logged("cannot register yet")?;
    // A single repaired copy would suffice for a recovery.
    let first = cluster.node(1).bootstrap().to_owned();
    cluster.await_that(|_| {
        Ok(recover_at(&first, &["--metadata"])?.contains("out of service").then_some(()))
    })?;

    repair(&mut cluster, 2)?;
    cluster.restart(&[1, 2])?;
    cluster.node(3).restart()?;
    cluster.await_in_sync(&topic, NODES)?;
    cluster.await_that(|cluster| is_whole(cluster, &topic, 1))?;
    let next = cluster.await_that(|it| write(&it.bootstrap(), &topic, 0).map(Some))?;
    assert!(next < AFTER_A_LOSS, "{next}");
    Ok(())
}

/// One replica has lost its segment, one is damaged in its last record, and the third lacks most records. The
/// partition continues from the intact part of the second, but only by a plan, and no log is deleted.
pub(crate) fn partition_continues_from_the_intact_part_of_a_damaged_log() -> Tested {
    const LAST: &[u8] = b"the last record";
    let mut cluster = Cluster::start(BINARY, NODES)?;
    let topic = filled_topic(&cluster, 1)?;
    let first = cluster.node(1).bootstrap().to_owned();
    cluster.node(3).terminate()?;
    let mut intact = 0;
    for _ in 0..SOME {
        intact = cluster.await_that(|_| write(&first, &topic, 0).map(Some))? + 1;
    }
    let mut command = vltava();
    command.args(["produce", &topic, "--bootstrap", &first]);
    process::succeed(&mut command, &[LAST, b" is cut off\n".as_slice()].concat(), TIMEOUT)?;
    for node in [1, 2] {
        cluster.node(node).terminate()?;
    }
    let (unreadable, _) = find(&cluster.node(1).data_dir().join("logs"), LAST)?;
    std::fs::remove_file(unreadable)?;
    let (longest, position) = find(&cluster.node(2).data_dir().join("logs"), LAST)?;
    File::options().write(true).open(longest)?.set_len(position + LAST.len() as u64)?;
    cluster.restart(&[1, 2, 3])?;

    let plan = await_plan(&mut cluster, 1)?;
    for part in [
        "1 out of service unknown abandoned".to_owned(),
        format!("2 damaged offset {intact} "),
        format!("Any records from offset {intact} on are lost"),
    ] {
        assert!(plan.contains(&part), "{part}: {plan}");
    }
    let unclean = ElectLeadersRequest::default()
        .with_election_type(1)
        .with_topic_partitions(None)
        .with_timeout_ms(requests::TIMEOUT_MS);
    let mut client = RawClient::connect(&first)?;
    let outdated = r#"{"metadata":false,"accepted":"0000000000000000"}"#;
    for request in
        [unclean.clone().with_unknown_tagged_field(RECOVERY_TAG, outdated.into()), unclean]
    {
        assert_eq!(client.call(2, &request)?.error_code, ErrorCode::ReplicaNotAvailable.code());
    }

    let id = plan.rsplit(' ').next().ok_or("the command ends with the id")?;
    let reported = recover(&mut cluster, 1, &["--accept-loss", id])?;
    assert!(reported.contains(&format!("{topic}-0 was recovered")), "{reported}");
    cluster.await_in_sync(&topic, NODES)?;
    let next = cluster.await_that(|it| write(&it.bootstrap(), &topic, 0).map(Some))?;
    assert_eq!(next, intact + AFTER_A_LOSS);
    find(&cluster.node(2).data_dir().join("abandoned"), LAST)?;
    cluster.node(2).kill9()?;
    cluster.node(2).restart()?;
    cluster.await_in_sync(&topic, NODES)?;

    assert!(abandoned_batches(&mut cluster, 3, &format!("{topic}-0-"))? > 0);
    let admin = cluster.node(3).admin().to_owned();
    let is_reported = || -> Tested<bool> {
        let mut doctor = vltava();
        doctor.args(["doctor", "--all", "--admin", &admin]);
        let output = process::run(&mut doctor, b"", TIMEOUT)?;
        Ok(output.stdout.contains("Node 3 keeps abandoned replicas"))
    };
    eventually("the abandoned replica is reported", is_reported)?;
    std::fs::remove_dir_all(cluster.node(3).data_dir().join("abandoned"))?;
    eventually("the finding ends", || Ok(!is_reported()?))
}

/// One node is lost, one lacks most records, and the third is damaged where its start does not read. That
/// replica leads until it reads the damage for the follower. After a restart, its intact part counts.
pub(crate) fn intact_part_of_a_fenced_leader_counts_after_a_restart() -> Tested {
    let mut cluster = Cluster::start(BINARY, NODES)?;
    let topic = filled_topic(&cluster, 1)?;
    let first = cluster.node(1).bootstrap().to_owned();
    cluster.node(3).terminate()?;
    let intact = cluster.await_that(|_| write(&first, &topic, 0).map(Some))? + 1;
    let mut command = vltava();
    command.args(["produce", &topic, "--bootstrap", &first]);
    process::succeed(&mut command, b"in the middle\n", TIMEOUT)?;
    cluster.await_that(|_| write(&first, &topic, 0).map(Some))?;
    for node in [1, 2] {
        cluster.node(node).terminate()?;
    }
    cluster.node(2).damage(b"in the middle", b"in the muddle")?;
    cluster.restart(&[2, 3])?;
    eventually("the leader finds the damage", || {
        Ok(cluster.node(2).stderr()?.contains("replica fenced"))
    })?;
    cluster.node(2).terminate()?;
    cluster.node(2).restart()?;

    let plan = await_plan(&mut cluster, 2)?;
    assert!(plan.contains(&format!("2 damaged offset {intact} ")), "{plan}");
    let reported = recover(&mut cluster, 2, &["--accept-loss"])?;
    assert!(reported.contains(&format!("{topic}-0 was recovered")), "{reported}");
    let left = cluster.node(2).bootstrap().to_owned();
    let next = cluster.await_that(|_| write(&left, &topic, 0).map(Some))?;
    assert_eq!(next, intact + AFTER_A_LOSS);
    Ok(())
}

/// Waits until a node has a plan that can be executed. Returns the words of the plan, which end with its id.
fn await_plan(cluster: &mut Cluster, node: usize) -> Tested<String> {
    let bootstrap = cluster.node(node).bootstrap().to_owned();
    let plan = cluster.await_that(|_| {
        let plan = recover_at(&bootstrap, &[])?;
        Ok(plan.contains("--accept-loss").then_some(plan))
    })?;
    Ok(plan.split_whitespace().collect::<Vec<_>>().join(" "))
}

/// The segment in a directory of replicas that contains these bytes, and their position.
fn find(replicas: &Path, text: &[u8]) -> Tested<(PathBuf, u64)> {
    for replica in std::fs::read_dir(replicas)? {
        for file in std::fs::read_dir(replica?.path())? {
            let path = file?.path();
            let bytes = std::fs::read(&path)?;
            if let Some(at) = bytes.windows(text.len()).position(|window| window == text) {
                return Ok((path, at as u64));
            }
        }
    }
    Err("no segment has the record".into())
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
    let kept = next - AFTER_LOST_METADATA;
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
    let rejected = producer.commit_transaction(TIMEOUT);
    let is_abortable =
        matches!(&rejected, Err(KafkaError::Transaction(it)) if it.txn_requires_abort());
    assert!(is_abortable, "{rejected:?}");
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
    let response = leader.call(requests::PRODUCE_VERSION, &request)?;
    let response = &response.responses[0].partition_responses[0];
    if response.error_code != 0 {
        return Err(format!("error {}", response.error_code).into());
    }
    Ok(response.base_offset)
}

/// Restarts nodes that were declared lost: they stop when they learn about it, and join after another start.
pub(super) fn come_back(cluster: &mut Cluster, nodes: &[usize]) -> Tested {
    // They may become ready before they learn about it.
    let _ = cluster.restart(nodes);
    for node in nodes {
        cluster.node(*node).await_exit()?;
    }
    cluster.restart(nodes)
}

/// Creates a topic with some records in each partition, on all its nodes.
pub(super) fn filled_topic(cluster: &Cluster, partitions: usize) -> Tested<String> {
    let mut client = RawClient::connect(&cluster.bootstrap())?;
    let topic = requests::create_topic(&mut client, "burnt", partitions as i32, &[])?;
    let leaders = requests::leaders(&cluster.bootstrap(), &topic, partitions as i32)?;
    for (mut leader, index) in leaders.into_iter().zip(0..) {
        for _ in 0..SOME {
            let records = RawBatch::of(1, now_ms()).encode();
            let request = requests::produce_request(&topic, index, -1, records);
            let response = leader.call(requests::PRODUCE_VERSION, &request)?;
            assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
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
pub(super) fn recover_everything(cluster: &mut Cluster, node: usize) -> Tested {
    recover(cluster, node, &["--accept-loss", "--metadata"])?;
    recover(cluster, node, &["--accept-loss"]).map(drop)
}

/// Starts wiped nodes, which wait until their loss is accepted on the node `left`. Returns the output of that
/// command.
fn accept_loss_of(cluster: &mut Cluster, nodes: &[usize], left: usize) -> Tested<String> {
    let reported = OnceLock::new();
    let earlier = cluster.node(left).stderr()?.len();
    cluster.in_parallel(|broker, node| {
        if nodes.contains(&node) {
            broker.restart()?;
        } else if node == left {
            eventually("the nodes wait for admission", || {
                let log = broker.stderr()?.split_off(earlier);
                Ok(nodes.iter().all(|it| log.contains(&format!("node {it} {EMPTY_DIRECTORY}"))))
            })?;
            let output = recover_at(broker.bootstrap(), &["--accept-loss"])?;
            reported.get_or_init(|| output);
        }
        Ok(())
    })?;
    Ok(reported.into_inner().ok_or("the command has run")?)
}

/// The output of `vltava cluster recover` on a node.
pub(super) fn recover(cluster: &mut Cluster, node: usize, words: &[&str]) -> Tested<String> {
    recover_at(cluster.node(node).bootstrap(), words)
}

fn recover_at(bootstrap: &str, words: &[&str]) -> Tested<String> {
    let mut command = vltava();
    command.args(["cluster", "recover", "--bootstrap", bootstrap]);
    process::succeed(command.args(words), b"", TIMEOUT).map(|ended| ended.stdout)
}
