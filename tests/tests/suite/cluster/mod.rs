//! A cluster of three brokers: clients continue whatever happens to a minority, and find everything that was
//! acknowledged.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kafka_protocol::messages::{DescribeQuorumRequest, TopicName, describe_quorum_request};
use kafka_protocol::protocol::StrBytes;
use vltava_protocol::ErrorCode;
use vltava_tests::harness::cluster::LoadedCluster;
use vltava_tests::harness::{
    Broker, BrokerOptions, Cluster, Need, Network, RawBatch, RawClient, Suite, Tested, eventually,
    load, now_ms, process, requests,
};

use crate::suite::{BINARY, vltava};

mod addresses;
mod catch_up;
mod compaction;
mod damage;
mod finishing;
mod followers;
mod formats;
mod identity;
mod lags;
mod links;
mod moves;
mod offsets;
mod own_client;
mod racks;
mod recovery;
mod registry;
mod reports;
mod rollout;
mod stalls;
mod upgrade;

const NODES: usize = 3;
const FIVE: usize = 5;
/// How long a command may take.
const TIMEOUT: Duration = Duration::from_mins(2);

/// Tests with producers and a consumer group that run all the time.
fn add_under_load(suite: &mut Suite) {
    suite.add(five_nodes_survive_two_failures_at_once).takes(15, 50);
    suite.add(rolling_restart_loses_nothing).takes(15, 50);
    upgrade::add_under_load(suite);
    suite.add(wiped_node_is_refilled_and_votes_again).takes(15, 50);
    suite.add(drained_node_can_be_removed).takes(15, 50);
    suite.add(moves::undrained_node_gets_its_replicas_back).takes(15, 50);
    suite.add(damaged_metadata_is_replaced_from_other_nodes).takes(15, 50);
    suite.add(links::tls_between_nodes_is_enabled_under_load).takes(15, 50);
    suite.add(links::node_without_its_directory_key_is_rejected).takes(15, 50);
}

/// Tests that write a few records, and mostly wait for the nodes.
fn add_without_load(suite: &mut Suite) {
    suite.add(one_of_two_replicas_refills_the_other).takes(8, 20);
    suite.add(recovery::partition_without_majority_recovers_after_accepted_loss).takes(8, 20);
    suite.add(recovery::cluster_without_majority_recovers_after_accepted_loss).takes(8, 20);
    suite.add(recovery::lost_nodes_are_drained_and_removed_after_a_recovery).takes(25, 20);
    suite.add(recovery::empty_volume_costs_no_partition_with_a_single_replica).takes(20, 15);
    suite.add(recovery::nodes_rejoin_after_their_loss_was_accepted).takes(8, 20);
    suite.add(recovery::recovery_of_the_metadata_loses_no_record_of_a_topic).takes(8, 20);
    suite.add(recovery::repaired_metadata_counts_after_all_nodes_found_damage).takes(20, 15);
    suite.add(recovery::partition_continues_from_the_intact_part_of_a_damaged_log).takes(20, 15);
    suite.add(recovery::intact_part_of_a_fenced_leader_counts_after_a_restart).takes(20, 15);
    suite.add(recovery::offsets_and_ids_are_not_reused_after_a_loss).takes(8, 20);
    suite.add(recovery::transaction_open_at_a_loss_is_aborted).takes(8, 20);
    suite.add(finishing::recovery_is_finished_topic_by_topic).takes(25, 20);
    suite.add(finishing::resume_reports_a_stop_on_another_node).takes(8, 25);
    suite.add(identity::invalid_peer_requests_stop_no_node).takes(8, 20);
    suite.add(moves::node_can_be_stopped_as_soon_as_it_is_removed).takes(8, 20);
    suite.add(moves::check_ids_counts_a_node_that_is_down).takes(8, 20);
    suite.add(identity::duplicate_node_id_is_rejected).takes(8, 20);
    suite.add(identity::clone_of_a_running_node_serves_no_client).takes(8, 20);
    suite.add(identity::copy_from_before_the_cluster_grew_stops_no_other_node).takes(20, 10);
    suite.add(identity::first_node_of_a_grown_cluster_rejoins_with_an_empty_disk).takes(8, 20);
    suite.add(identity::wrong_clock_deletes_nothing).takes(8, 20);
    suite.add(identity::corrected_clock_deletes_no_offsets).takes(8, 20);
    suite.add(replica_with_a_missing_segment_is_replaced).takes(8, 20);
    suite.add(replica_with_a_flipped_bit_is_repaired).takes(8, 20);
    suite.add(racks::consumers_read_from_their_own_rack).takes(8, 20);
    suite.add(racks::members_get_the_partitions_of_their_own_rack).takes(8, 20);
    suite.add(own_client::own_client_continues_without_its_first_broker).takes(8, 20);
    suite
        .add(own_client::own_client_reads_each_record_once_while_a_leader_is_replaced)
        .takes(6, 20);
    suite.add(min_insync_replicas_above_the_majority_is_enforced).takes(8, 20);
    suite.add(every_node_describes_the_metadata_quorum).takes(8, 20);
    suite.add(lags::every_node_reports_the_lag_of_a_group).takes(8, 20);
    suite.add(offsets::recreated_topic_has_no_offsets_if_the_coordinator_was_down).takes(8, 20);
    suite.add(reports::reports_name_a_cut_link_on_every_node).takes(8, 20);
    suite.add(reports::reports_name_killed_nodes_and_what_commands_wait_for).takes(8, 20);
    suite.add(reports::reports_of_a_suspended_node_blame_no_other).takes(8, 20);
}

pub(super) fn add(suite: &mut Suite) {
    addresses::add(suite);
    damage::add(suite);
    rollout::add(suite);
    suite.add(sigkill_of_each_node_loses_nothing).takes(15, 80);
    suite.add(catch_up::leaders_catch_up_a_follower_with_little_memory_and_read_once).takes(6, 80);
    suite.add(followers::follower_lists_offsets_and_keeps_the_last_epoch);
    suite.add(upgrade::upgrade_of_one_node_waits_for_the_operator).takes(7, 15);
    suite.add(formats::log_of_a_newer_version_is_not_repaired).takes(6, 15);
    suite.add(upgrade::upgrade_with_interrupted_finalizing_is_reported);
    suite.add(upgrade::replaced_statement_keeps_the_stores_of_its_dialect);
    suite.add(upgrade::join_continues_and_is_reported_in_a_mixed_cluster).takes(20, 60);
    suite.add(upgrade::streams_group_is_served_only_after_finalizing);
    suite.add(upgrade::upgrade_decides_who_may_found_and_join);
    suite.add(upgrade::upgrade_is_finalized_by_kafka_features).needs(&[Need::JAVA]);
    add_under_load(suite);
    add_without_load(suite);
    suite.add(isolated_leader_acknowledges_nothing).needs(&[Need::Namespaces]).takes(15, 50);
    suite.add(one_way_link_loses_nothing).needs(&[Need::Namespaces]).takes(15, 50);
    suite.add(slow_and_lossy_links_lose_nothing).needs(&[Need::Namespaces]).takes(15, 50);
    suite.add(moves::node_with_a_full_disk_leads_nothing).needs(&[Need::Mounts]).takes(15, 50);
    for (case, threads) in [("one_thread", 1), ("many_threads", 32)] {
        let test = stalls::leader_whose_write_hangs_is_replaced_and_reported;
        suite.add_case(test, case, move |test| test(threads)).takes(30, 10);
    }
    suite
        .add(stalls::busy_cores_and_healthy_disks_cause_no_finding_and_no_election)
        .takes(25, 200)
        .extended();
    suite.add(stalls::read_that_hangs_is_reported).takes(30, 10);
    suite.add(stalls::stalled_node_still_follows_the_metadata).takes(25, 10);
    suite
        .add(stalls::leader_on_a_frozen_disk_is_replaced_and_reported)
        .needs(&[Need::Mounts, Need::Program("fsfreeze", "util-linux")])
        .takes(25, 40);
    suite.add(compaction::compacted_topic_survives_sigkill_and_stays_small).takes(20, 60);
    suite.add(registry::schema_id_is_not_assigned_again_after_a_recovery).takes(8, 20);
    suite.add(registry::schema_id_is_never_assigned_twice).takes(15, 80);
    suite.add(compaction::idle_topic_is_compacted_after_its_maximum_lag).takes(1, 30);
    suite
        .add(compaction::work_that_lacks_disk_space_is_a_finding)
        .needs(&[Need::Mounts])
        .takes(30, 20);
}

fn sigkill_of_each_node_loses_nothing() -> Tested {
    let mut busy = LoadedCluster::start(Cluster::start_with_all_coordinators(BINARY, NODES)?)?;
    for node in [1, 2, 3, 1] {
        busy.cluster.node(node).kill9()?;
        busy.await_progress()?;
        busy.cluster.node(node).restart()?;
        busy.await_in_sync()?;
    }
    busy.finish().map(drop)
}

/// Five replicas survive two failures at once, even if one of the nodes leads the metadata.
fn five_nodes_survive_two_failures_at_once() -> Tested {
    let everywhere =
        |options: BrokerOptions, _| options.set("default.replication.factor", &FIVE.to_string());
    let mut busy = LoadedCluster::start(Cluster::start_with(BINARY, FIVE, everywhere)?)?;
    for nodes in [[1, 2], [3, 4], [5, 1]] {
        for node in nodes {
            busy.cluster.node(node).kill9()?;
        }
        busy.await_progress()?;
        busy.cluster.restart(&nodes)?;
        busy.topics.iter().try_for_each(|topic| busy.cluster.await_in_sync(topic, FIVE))?;
    }
    busy.finish().map(drop)
}

fn rolling_restart_loses_nothing() -> Tested {
    let mut busy = LoadedCluster::start(Cluster::start(BINARY, NODES)?)?;
    for node in 1..=NODES {
        let status = busy.cluster.node(node).terminate()?;
        assert!(status.success(), "{status}");
        busy.await_progress()?;
        busy.cluster.node(node).restart()?;
        busy.await_in_sync()?;
    }
    busy.finish().map(drop)
}

fn wiped_node_is_refilled_and_votes_again() -> Tested {
    let mut busy = LoadedCluster::start(Cluster::start(BINARY, NODES)?)?;
    busy.cluster.node(2).wipe()?;
    busy.await_progress()?;
    busy.cluster.node(2).restart()?;
    // A consumer resets its position if a node denies that its topic exists.
    let mut client = RawClient::connect(busy.cluster.node(2).bootstrap())?;
    assert!(!requests::topic_id(&mut client, &busy.topics[0])?.is_nil());
    busy.await_in_sync()?;
    // Its vote counts: the others are no majority now.
    busy.cluster.node(1).kill9()?;
    busy.await_progress()?;
    busy.cluster.node(1).restart()?;
    busy.await_in_sync()?;
    busy.finish().map(drop)
}

/// A copy of a node's data.
fn copied(node: &Broker) -> Tested<PathBuf> {
    let copy = node.data_dir().with_extension("copy");
    let mut command = Command::new("cp");
    process::succeed(command.arg("-a").args([node.data_dir(), &copy]), b"", TIMEOUT)?;
    Ok(copy)
}

fn drained_node_can_be_removed() -> Tested {
    let mut busy = LoadedCluster::start(Cluster::start_with_all_coordinators(BINARY, NODES)?)?;
    busy.cluster.join()?;
    let bootstrap = busy.cluster.node(2).bootstrap().to_owned();
    let cluster_command = |words: &[&str]| {
        let mut command = vltava();
        command.arg("cluster").args(words).args(["--bootstrap", &bootstrap]);
        process::succeed(&mut command, b"", TIMEOUT)
    };
    cluster_command(&["drain", "1"])?;
    busy.await_progress()?;
    busy.cluster.node(1).kill9()?;
    cluster_command(&["remove", "1"])?;
    busy.await_progress()?;
    let rejected = busy.cluster.node(1).restart().expect_err("the others do not know it any more");
    let reason = rejected.message().unwrap_or_default();
    assert!(reason.contains("node 1 was removed from the cluster"), "{reason}");
    for topic in &busy.topics {
        for partition in busy.cluster.partitions(topic)? {
            let nodes: Vec<_> = partition.replica_nodes.iter().map(|node| node.0).collect();
            assert!(nodes.len() == NODES && !nodes.contains(&1), "{topic}: {nodes:?}");
        }
    }
    eventually("the status reports no missing replica", || {
        Ok(cluster_command(&["status"])?.stdout.contains("any single node can be stopped"))
    })?;
    let rejected = cluster_command(&["drain", "9"]).expect_err("there is no such node");
    let reason = rejected.message().unwrap_or_default();
    assert!(reason.contains("the cluster has no node 9"), "{reason}");
    busy.finish().map(drop)
}

/// Clients can still reach the old leader, but the other nodes cannot.
fn isolated_leader_acknowledges_nothing() -> Tested {
    let network = &Network::new(NODES)?;
    let busy = LoadedCluster::start(Cluster::start_on(BINARY, NODES, network)?)?;
    let topic = &busy.topics[0];
    let leader = busy.cluster.leader(topic, 0)?;
    let mut client = requests::leaders(&busy.cluster.bootstrap(), topic, 1)?.remove(0);
    let others: Vec<_> = (1..=NODES).filter(|node| *node != leader).collect();
    for other in &others {
        network.cut(leader, *other)?;
        network.cut(*other, leader)?;
    }
    // The old leader may accept the batch, but cannot acknowledge it. Whether the batch survives is
    // undefined, so it uses a producer of its own.
    let mut batch = RawBatch::of(1, now_ms());
    batch.records[0].value = Some(b"99 0 -".to_vec());
    let mut request = requests::produce_request(topic, 0, -1, batch.encode());
    request.timeout_ms = 3_000;
    let response = client.call(requests::PRODUCE_VERSION, &request)?;
    let code = response.responses[0].partition_responses[0].error_code;
    assert_ne!(code, 0, "a leader without a majority has acknowledged");
    busy.await_progress()?;
    for other in &others {
        network.join(leader, *other)?;
        network.join(*other, leader)?;
    }
    busy.await_in_sync()?;
    busy.finish().map(drop)
}

fn one_way_link_loses_nothing() -> Tested {
    let network = &Network::new(NODES)?;
    let busy = LoadedCluster::start(Cluster::start_on(BINARY, NODES, network)?)?;
    let leader = busy.cluster.leader(&busy.topics[0], 0)?;
    let other = leader % NODES + 1;
    for (from, to) in [(leader, other), (other, leader)] {
        network.cut(from, to)?;
        busy.await_progress()?;
        network.join(from, to)?;
        busy.await_in_sync()?;
    }
    busy.finish().map(drop)
}

/// The link of each node in turn, including the leader's, is much too slow for the load.
fn slow_and_lossy_links_lose_nothing() -> Tested {
    let network = &Network::new(NODES)?;
    let busy = LoadedCluster::start(Cluster::start_on(BINARY, NODES, network)?)?;
    for node in 1..=NODES {
        network.slow_down(node)?;
        // Long enough to fill the link's queue.
        (0..3).try_for_each(|_| busy.await_progress())?;
        network.speed_up(node)?;
        busy.await_in_sync()?;
        busy.audit()?;
    }
    busy.finish().map(drop)
}

/// `min.insync.replicas` above the majority: while one node is suspended but not yet detected, no batch with
/// acks=all is acknowledged.
fn min_insync_replicas_above_the_majority_is_enforced() -> Tested {
    let mut cluster = Cluster::start(BINARY, NODES)?;
    let mut client = RawClient::connect(&cluster.bootstrap())?;
    let configs = [("min.insync.replicas", "3")];
    let topic = requests::create_topic(&mut client, "careful", 1, &configs)?;
    cluster.await_in_sync(&topic, NODES)?;
    let leader = cluster.leader(&topic, 0)?;
    let bootstrap = cluster.node(leader).bootstrap().to_owned();
    let produce = |acks, timeout_ms| {
        let mut leader = requests::leaders(&bootstrap, &topic, 1)?.remove(0);
        let records = RawBatch::of(1, now_ms()).encode();
        let mut request = requests::produce_request(&topic, 0, acks, records);
        request.timeout_ms = timeout_ms;
        let response = leader.call(requests::PRODUCE_VERSION, &request)?;
        Tested::Ok(response.responses[0].partition_responses[0].error_code)
    };
    let is_taken = |_: &Cluster| Ok((produce(-1, 10_000)? == 0).then_some(()));
    cluster.await_that(is_taken)?;
    let follower = leader % NODES + 1;
    cluster.node(follower).freeze()?;
    let rejected = produce(-1, 500)?;
    let known = [ErrorCode::RequestTimedOut, ErrorCode::NotEnoughReplicas].map(ErrorCode::code);
    assert!(known.contains(&rejected), "error {rejected}");
    assert_eq!(produce(1, 10_000)?, 0, "a majority is enough for one who asks for less");
    // Once the others know that it is silent, they say so at once.
    let is_rejected =
        |_: &Cluster| Ok((produce(-1, 500)? == ErrorCode::NotEnoughReplicas.code()).then_some(()));
    cluster.await_that(is_rejected)?;
    cluster.node(follower).thaw()?;
    cluster.await_that(is_taken)
}

/// A file is missing on one node: the others fill a new replica there, without an operator.
fn replica_with_a_missing_segment_is_replaced() -> Tested {
    heal(Cluster::start(BINARY, NODES)?, "replicas_replaced", |segment| {
        std::fs::remove_file(segment)
    })
}

/// A bit flips in a file that no client reads: the scrubber finds it, and the batch is repaired.
fn replica_with_a_flipped_bit_is_repaired() -> Tested {
    let often = |options: BrokerOptions, _| options.set("log.scrub.interval.ms", "1000");
    heal(Cluster::start_with(BINARY, NODES, often)?, "batches_repaired", |segment| {
        let file = File::options().read(true).write(true).open(segment)?;
        let middle = file.metadata()?.len() / 2;
        let mut byte = [0];
        file.read_exact_at(&mut byte, middle)?;
        file.write_all_at(&[byte[0] ^ 1], middle)
    })
}

/// The metadata of a node is damaged while it is down, and again while it runs. It stops, gets a new metadata
/// replica from the others at the next start, and keeps everything else.
fn damaged_metadata_is_replaced_from_other_nodes() -> Tested {
    const VICTIM: usize = 2;
    let often = |options: BrokerOptions, _| options.set("log.scrub.interval.ms", "1000");
    let mut busy = LoadedCluster::start(Cluster::start_with(BINARY, NODES, often)?)?;
    for is_running in [false, true] {
        busy.cluster.node(VICTIM).terminate()?;
        if is_running {
            // A process does not verify again what it has written itself.
            busy.cluster.node(VICTIM).restart()?;
        }
        flip_metadata(busy.cluster.node(VICTIM).data_dir())?;
        if is_running {
            let status = busy.cluster.node(VICTIM).await_exit()?;
            assert!(!status.success(), "{status}");
        }
        busy.await_progress()?;
        busy.cluster.node(VICTIM).restart()?;
        busy.await_in_sync()?;
        busy.cluster.await_that(|it| Ok((metadata_voters(it)? == NODES).then_some(())))?;
        // Followers apply a membership change only when they learn of its commit. A later commit proves that.
        busy.cluster.await_that(|it| {
            requests::create_topic(&mut RawClient::connect(&it.bootstrap())?, "later", 1, &[])
                .map(Some)
        })?;
        // Its vote counts: without it, the third node could not decide anything.
        busy.cluster.node(1).kill9()?;
        let name = format!("decided-{is_running}");
        busy.cluster.await_that(|it| {
            let mut client = RawClient::connect(&it.bootstrap())?;
            requests::create_topic(&mut client, &name, 1, &[]).map(Some)
        })?;
        busy.cluster.node(1).restart()?;
        busy.await_in_sync()?;
    }
    busy.finish().map(drop)
}

/// Changes a letter in the cluster's first metadata record.
fn flip_metadata(data_dir: &Path) -> Tested {
    for replica in std::fs::read_dir(data_dir.join("logs"))? {
        let replica = replica?;
        let id = u64::from_str_radix(&replica.file_name().to_string_lossy(), 16)?;
        // Replica ids of topics start here.
        if id >= 1000 {
            continue;
        }
        for file in std::fs::read_dir(replica.path())? {
            let path = file?.path();
            let bytes = std::fs::read(&path)?;
            let text = b"{\"Cluster\"";
            if let Some(at) = bytes.windows(text.len()).position(|window| window == text) {
                let file = File::options().write(true).open(path)?;
                return Ok(file.write_all_at(b"k", at as u64 + 2)?);
            }
        }
    }
    Err("the first record of the metadata is not there".into())
}

/// The number of metadata voters.
fn metadata_voters(cluster: &Cluster) -> Tested<usize> {
    Ok(metadata_quorum(cluster)?.1)
}

fn quorum_request() -> DescribeQuorumRequest {
    let partition = describe_quorum_request::PartitionData::default().with_partition_index(0);
    let topic = describe_quorum_request::TopicData::default()
        .with_topic_name(TopicName(StrBytes::from_static_str("__cluster_metadata")))
        .with_partitions(vec![partition]);
    DescribeQuorumRequest::default().with_topics(vec![topic])
}

fn every_node_describes_the_metadata_quorum() -> Tested {
    let cluster = Cluster::start(BINARY, NODES)?;
    eventually("the same complete quorum from all nodes", || {
        let mut states = Vec::new();
        for node in cluster.bootstrap().split(',') {
            let response = RawClient::connect(node)?.call(2, &quorum_request())?;
            let group = &response.topics[0].partitions[0];
            let copies = group.current_voters.iter().filter(|it| it.log_end_offset > 0).count();
            states.push((group.leader_id, group.error_code, copies, response.nodes.len()));
        }
        Ok(states == [(states[0].0, 0, NODES, NODES); NODES])
    })
}

/// The leader of the metadata, and the number of its voters.
fn metadata_quorum(cluster: &Cluster) -> Tested<(usize, usize)> {
    let request = quorum_request();
    for node in cluster.bootstrap().split(',') {
        let Ok(mut client) = RawClient::connect(node) else { continue };
        let group = client.call(1, &request)?.topics.remove(0).partitions.remove(0);
        if group.error_code == 0 {
            return Ok((group.leader_id.0 as usize, group.current_voters.len()));
        }
    }
    Err("nobody leads the metadata".into())
}

/// Damages a segment of a stopped follower, and waits until `metric` counts its repair and it has everything
/// again.
fn heal(mut cluster: Cluster, metric: &str, damage: fn(&Path) -> std::io::Result<()>) -> Tested {
    let topic = topic_with_segments(&cluster)?;
    let victim = cluster.leader(&topic, 0)? % NODES + 1;
    await_segments(&mut cluster, victim, &topic)?;
    cluster.node(victim).terminate()?;
    damage(&second_segment(cluster.node(victim).data_dir())?)?;
    cluster.node(victim).restart()?;
    let is_repaired = |cluster: &Cluster| {
        let metrics = cluster.metrics(victim)?;
        Ok(metrics.contains(&format!("vltava_raft_{metric}_total 1")).then_some(()))
    };
    cluster.await_that(is_repaired)?;
    cluster.await_in_sync(&topic, NODES)?;
    await_segments(&mut cluster, victim, &topic)?;
    assert!(!cluster.node(victim).data_dir().join("abandoned").exists());
    Ok(())
}

/// Creates a topic with one partition, whose records fill several segments.
fn topic_with_segments(cluster: &Cluster) -> Tested<String> {
    let mut client = RawClient::connect(&cluster.bootstrap())?;
    let configs = [("segment.bytes", "1048576")];
    let topic = requests::create_topic(&mut client, "damaged", 1, &configs)?;
    let mut leader = requests::leaders(&cluster.bootstrap(), &topic, 1)?.remove(0);
    for _ in 0..40 {
        let batch = RawBatch::of_size(100_000, now_ms()).encode();
        assert_eq!(requests::produce(&mut leader, &topic, batch)?.error_code, 0);
    }
    Ok(topic)
}

/// Waits until a node has all records of a [`topic_with_segments`]. Followers serve reads, too, and an
/// in-sync replica may still be slightly behind.
fn await_segments(cluster: &mut Cluster, node: usize, topic: &str) -> Tested {
    let bootstrap = cluster.node(node).bootstrap().to_owned();
    cluster.await_that(|_| {
        let mut client = RawClient::connect(&bootstrap)?;
        Ok((load::read(&mut client, topic, 0)?.len() == 40).then_some(()))
    })
}

/// The file of the second segment of a [`topic_with_segments`].
fn second_segment(data_dir: &Path) -> Tested<PathBuf> {
    let mut segments = Vec::new();
    for replica in std::fs::read_dir(data_dir.join("logs"))? {
        for file in std::fs::read_dir(replica?.path())? {
            let path = file?.path();
            let is_segment = path.extension().is_some_and(|extension| extension == "log");
            segments.extend((is_segment && path.metadata()?.len() > 900_000).then_some(path));
        }
    }
    segments.sort();
    Ok(segments.swap_remove(1))
}

/// With two replicas, both are needed for every decision, and a replaced disk never votes.
fn one_of_two_replicas_refills_the_other() -> Tested {
    let mut cluster = Cluster::start(BINARY, NODES)?;
    let topic = requests::unique("pair");
    let mut command = vltava();
    command.args(["topic", "create", &topic, "--replication-factor", "2", "--bootstrap"]);
    process::succeed(command.arg(cluster.bootstrap()), b"", TIMEOUT)?;
    let produce = |cluster: &Cluster| {
        let mut leader = requests::leaders(&cluster.bootstrap(), &topic, 1)?.remove(0);
        let batch = RawBatch::of_size(10, now_ms()).encode();
        let response = requests::produce(&mut leader, &topic, batch)?;
        Ok((response.error_code == 0).then_some(response.base_offset))
    };
    assert_eq!(cluster.await_that(produce)?, 0);
    let leader = cluster.leader(&topic, 0)?;
    cluster.node(leader).wipe()?;
    cluster.node(leader).restart()?;
    cluster.await_in_sync(&topic, 2)?;
    assert_eq!(cluster.await_that(produce)?, 1, "what was acknowledged is there");
    Ok(())
}
