//! Changed bytes in the records of replicas.

use vltava_protocol::record::batch::{BATCH_HEADER_BYTES, split_batches};
use vltava_tests::harness::{
    BrokerOptions, Cluster, RawClient, Suite, Tested, eventually, process, requests,
};

use super::{NODES, TIMEOUT, flip_metadata, metadata_quorum};
use crate::suite::{BINARY, vltava};

const TOPIC: &str = "t";
const VALUES: [&str; 4] = ["value-0", "value-1", "value-2", "value-3"];

pub(super) fn add(suite: &mut Suite) {
    suite.add(two_damaged_replicas_are_refilled_from_the_third).takes(40, 10);
    suite.add(replicas_stay_in_service_if_all_are_damaged).takes(40, 10);
    suite.add(replicas_that_are_damaged_in_different_batches_repair_each_other).takes(40, 10);
    suite.add(damaged_replicas_fill_a_new_disk_after_their_repair).takes(40, 10);
    suite.add(empty_directory_does_not_replace_the_partner_of_a_damaged_replica).takes(40, 10);
    suite.add(move_to_a_damaged_replica_waits_for_its_repair).takes(40, 10);
    suite.add(move_that_only_removes_replicas_first_repairs_unknown_damage).takes(40, 10);
    suite.add(move_that_only_removes_replicas_first_replaces_a_deleted_segment).takes(40, 10);
    suite.add(move_that_damage_blocks_can_be_canceled).takes(40, 10);
    suite.add(damage_that_hides_the_first_offset_is_repaired).takes(40, 10);
    suite.add(leader_with_damaged_metadata_lets_another_voter_fill_a_new_node).takes(40, 10);
}

/// A cluster with one batch for each of [`VALUES`], and the first leader of that partition.
fn filled(scrub_ms: &'static str) -> Tested<(Cluster, usize)> {
    filled_with(|options, _| options.set("log.scrub.interval.ms", scrub_ms))
}

/// The same at cluster version 5, where only whole replicas are replaced.
fn filled_at_version_5() -> Tested<(Cluster, usize)> {
    filled_with(|options, _| {
        options.set("log.scrub.interval.ms", "1000").environment("VLTAVA_NEWEST_VERSION", "5")
    })
}

fn filled_with(
    options: impl Fn(BrokerOptions, usize) -> BrokerOptions,
) -> Tested<(Cluster, usize)> {
    let cluster = Cluster::start_with(BINARY, NODES, options)?;
    VALUES.iter().try_for_each(|value| produce(&cluster, value))?;
    await_intact(&cluster)?;
    let leader = cluster.leader(TOPIC, 0)?;
    Ok((cluster, leader))
}

fn produce(cluster: &Cluster, value: &str) -> Tested {
    let mut command = vltava();
    command.args(["produce", TOPIC, "--value", value, "--bootstrap", &cluster.bootstrap()]);
    process::succeed(&mut command, b"", TIMEOUT).map(drop)
}

/// The number of [`VALUES`] that the node at `address` serves unchanged.
fn intact_values(address: &str) -> Tested<usize> {
    let records = requests::fetch(&mut RawClient::connect(address)?, TOPIC, 0)?.records;
    let text = String::from_utf8_lossy(records.as_deref().unwrap_or_default()).into_owned();
    Ok(VALUES.iter().filter(|value| text.contains(*value)).count())
}

fn await_intact(cluster: &Cluster) -> Tested {
    for address in cluster.bootstrap().split(',') {
        cluster.await_that(|_| Ok((intact_values(address)? == VALUES.len()).then_some(())))?;
    }
    cluster.await_in_sync(TOPIC, NODES)
}

/// Changes a different value on each of these nodes, while they run.
fn damage(cluster: &mut Cluster, nodes: &[usize]) -> Tested {
    for (node, value) in nodes.iter().zip(VALUES) {
        cluster.node(*node).damage(value.as_bytes(), b"V")?;
    }
    Ok(())
}

fn two_damaged_replicas_are_refilled_from_the_third() -> Tested {
    let (mut cluster, leader) = filled_at_version_5()?;
    damage(&mut cluster, &[leader, leader % NODES + 1])?;
    await_intact(&cluster)
}

/// No replica is intact: first while they are in service, and then while none of them can be opened.
fn replicas_that_are_damaged_in_different_batches_repair_each_other() -> Tested {
    let (mut cluster, leader) = filled("1000")?;
    let is_repaired = |cluster: &Cluster| -> Tested {
        await_intact(cluster)?;
        for node in 1..=NODES {
            let is_healthy = |cluster: &Cluster| {
                Ok((!cluster.get_admin(node, "/health")?.contains("damaged")).then_some(()))
            };
            cluster.await_that(is_healthy)?;
            let metrics = cluster.metrics(node)?;
            assert!(metrics.contains("vltava_raft_replicas_replaced_total 0"), "{metrics}");
        }
        Ok(())
    };
    damage(&mut cluster, &[1, 2, 3])?;
    is_repaired(&cluster)?;

    let mut client = RawClient::connect(cluster.node(leader).bootstrap())?;
    let records = requests::fetch(&mut client, TOPIC, 0)?.records.unwrap_or_default();
    for (node, (_, batch)) in (1..=NODES).zip(split_batches(&records).flatten()) {
        cluster.node(node).terminate()?;
        let saved = std::fs::read_to_string(cluster.node(node).data_dir().join("scrub.json"))?;
        assert!(saved.contains(r#""damaged":[]"#), "{saved}");
        // The first byte of the base offset. A start reads it only if no index covers it.
        let segment = cluster.node(node).damage(&batch[..BATCH_HEADER_BYTES], &[1])?;
        std::fs::remove_file(segment.with_extension("index"))?;
    }
    let mut repair = vltava();
    repair.args(["log", "repair", "--execute", "--data-dir"]).arg(cluster.node(1).data_dir());
    let rejected = process::run(&mut repair, b"", TIMEOUT)?;
    assert!(rejected.stderr.contains("`vltava cluster recover`"), "{rejected:?}");
    cluster.restart(&[1, 2, 3])?;
    is_repaired(&cluster)?;
    for node in 1..=NODES {
        assert!(cluster.node(node).stderr()?.contains("cannot open the replica"));
    }
    produce(&cluster, "later")
}

/// No replica has the first batch intact, so none can be repaired, and none may be deleted.
fn replicas_stay_in_service_if_all_are_damaged() -> Tested {
    let (mut cluster, _) = filled("1000")?;
    // Otherwise, a node could verify its log before that is changed.
    (1..=NODES).try_for_each(|node| cluster.node(node).freeze())?;
    (1..=NODES).try_for_each(|node| damage(&mut cluster, &[node]))?;
    (1..=NODES).try_for_each(|node| cluster.node(node).thaw())?;
    for node in 1..=NODES {
        let is_reported = |cluster: &Cluster| {
            let health = cluster.get_admin(node, "/health")?;
            Ok(health.contains("records of t-0 are damaged").then_some(()))
        };
        cluster.await_that(is_reported)?;
    }
    produce(&cluster, "later")?;
    for (node, address) in (1..).zip(cluster.bootstrap().split(',')) {
        assert!(cluster.metrics(node)?.contains("vltava_raft_groups_fenced_total 0"));
        cluster.await_that(|_| Ok((intact_values(address)? == VALUES.len() - 1).then_some(())))?;
    }
    let status = cluster.await_that(|cluster| {
        let mut command = vltava();
        command.args(["cluster", "status", "--bootstrap", &cluster.bootstrap()]);
        let status = process::succeed(&mut command, b"", TIMEOUT)?.stdout;
        Ok((status.matches("t-0 are damaged").count() >= NODES).then_some(status))
    })?;
    assert!(!status.contains("No problems") && !status.contains("can be stopped"), "{status}");
    Ok(())
}

/// Nothing reads the damaged batches, except the transfer to the new disk. Neither of the others is intact.
fn damaged_replicas_fill_a_new_disk_after_their_repair() -> Tested {
    let (mut cluster, leader) = filled("3600000")?;
    let wiped = leader % NODES + 1;
    damage(&mut cluster, &[leader, wiped % NODES + 1])?;
    cluster.node(wiped).wipe()?;
    cluster.node(wiped).restart()?;
    await_intact(&cluster)
}

/// The node that starts without its volume has the only intact one of two replicas.
fn empty_directory_does_not_replace_the_partner_of_a_damaged_replica() -> Tested {
    let (mut cluster, leader) = filled("3600000")?;
    let partner = leader % NODES + 1;
    cluster.reassign(TOPIC, &[leader as i32, partner as i32])?;
    cluster
        .await_that(|it| Ok((it.partitions(TOPIC)?[0].replica_nodes.len() == 2).then_some(())))?;
    // The move has verified the leader's log. A verdict is valid for a minute, or until a restart.
    cluster.node(leader).terminate()?;
    cluster.node(leader).restart()?;
    cluster.await_in_sync(TOPIC, 2)?;
    let data = cluster.node(partner).data_dir().to_owned();
    let volume = data.with_extension("volume");
    cluster.node(partner).terminate()?;
    std::fs::rename(&data, &volume)?;
    cluster.await_that(|it| Ok((it.partitions(TOPIC)?[0].leader_id.0 < 0).then_some(())))?;
    damage(&mut cluster, &[leader])?;
    cluster.node(partner).restart_until_logged("has an empty data directory")?;
    let node = cluster.node(leader);
    eventually("the damage is found", || Ok(node.stderr()?.contains("found damaged records")))?;
    cluster.node(partner).wipe()?;
    std::fs::rename(&volume, &data)?;
    cluster.node(partner).restart()?;
    let address = cluster.node(leader).bootstrap().to_owned();
    cluster.await_that(|_| Ok((intact_values(&address)? == VALUES.len()).then_some(())))
}

fn move_to_a_damaged_replica_waits_for_its_repair() -> Tested {
    let (mut cluster, leader) = filled_at_version_5()?;
    damage(&mut cluster, &[leader])?;
    let node = cluster.node(leader);
    eventually("the damage is found", || Ok(node.stderr()?.contains("found damaged records")))?;
    let address = node.bootstrap().to_owned();
    cluster.reassign(TOPIC, &[leader as i32])?;
    cluster.await_that(|_| Ok((intact_values(&address)? == VALUES.len()).then_some(())))
}

/// Nothing has read the damaged batch of the follower that remains.
fn move_that_only_removes_replicas_first_repairs_unknown_damage() -> Tested {
    let (mut cluster, leader) = filled("3600000")?;
    let remaining = leader % NODES + 1;
    damage(&mut cluster, &[remaining])?;
    cluster.reassign(TOPIC, &[remaining as i32])?;
    let address = cluster.node(remaining).bootstrap().to_owned();
    cluster.await_that(|_| Ok((intact_values(&address)? == VALUES.len()).then_some(())))
}

/// The follower that remains can read all batches for as long as it keeps the file open.
fn move_that_only_removes_replicas_first_replaces_a_deleted_segment() -> Tested {
    let (mut cluster, leader) = filled("3600000")?;
    let (remaining, value) = (leader % NODES + 1, VALUES[0].as_bytes());
    // This changes no byte, and only finds the segment.
    std::fs::remove_file(cluster.node(remaining).damage(value, value)?)?;
    cluster.reassign(TOPIC, &[remaining as i32])?;
    cluster.node(remaining).terminate()?;
    cluster.node(remaining).restart()?;
    let address = cluster.node(remaining).bootstrap().to_owned();
    cluster.await_that(|_| Ok((intact_values(&address)? == VALUES.len()).then_some(())))
}

/// The new replica is running, but will never have the batch that could repair the only other one.
fn move_that_damage_blocks_can_be_canceled() -> Tested {
    let (mut cluster, leader) = filled("1000")?;
    let added = leader % NODES + 1;
    cluster.reassign(TOPIC, &[leader as i32])?;
    damage(&mut cluster, &[leader])?;
    let node = cluster.node(leader);
    eventually("the damage is found", || Ok(node.stderr()?.contains("found damaged records")))?;
    cluster.begin_reassign(TOPIC, &[added as i32])?;
    let node = cluster.node(added);
    eventually("the snapshot is rejected", || {
        Ok(node.stderr()?.contains("cannot verify a received snapshot"))
    })?;
    cluster.reassign(TOPIC, &[leader as i32])
}

/// A consumer that asks for the first offset does not fetch before it has one.
fn damage_that_hides_the_first_offset_is_repaired() -> Tested {
    const EARLIEST: i64 = -2;
    const MAGIC_AT: usize = 16;
    let (mut cluster, leader) = filled("3600000")?;
    let mut client = RawClient::connect(cluster.node(leader).bootstrap())?;
    let records = requests::fetch(&mut client, TOPIC, 0)?.records.unwrap_or_default();
    let header = &records[..BATCH_HEADER_BYTES];
    let changed = [&header[..MAGIC_AT], [3].as_slice()].concat();
    cluster.node(leader).damage(header, &changed)?;
    cluster.await_that(|cluster| {
        let mut client = requests::leader(&cluster.bootstrap(), TOPIC, 0)?;
        let listed = requests::list_offsets(&mut client, 1, TOPIC, EARLIEST)?;
        Ok((listed.error_code == 0).then_some(()))
    })
}

/// The new node becomes ready only if the damaged voter stays until the intact one has filled it.
fn leader_with_damaged_metadata_lets_another_voter_fill_a_new_node() -> Tested {
    let (mut cluster, _) = filled("1000")?;
    let (leader, _) = metadata_quorum(&cluster)?;
    let wiped = leader % NODES + 1;
    cluster.node(wiped).terminate()?;
    let node = cluster.node(leader);
    eventually("the stop is noticed", || Ok(node.stderr()?.contains("the node is unreachable")))?;
    flip_metadata(node.data_dir())?;
    eventually("the damage is found", || Ok(node.stderr()?.contains("found damaged records")))?;
    cluster.node(wiped).wipe()?;
    cluster.node(wiped).restart()
}
