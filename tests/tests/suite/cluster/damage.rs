//! Changed bytes in the records of replicas, on real disks. The simulator of whole nodes has more cases.

use vltava_protocol::record::batch::{BATCH_HEADER_BYTES, split_batches};
use vltava_tests::harness::{BrokerOptions, Cluster, RawClient, Suite, Tested, process, requests};

use super::{NODES, TIMEOUT};
use crate::suite::{BINARY, vltava};

const TOPIC: &str = "t";
const VALUES: [&str; 4] = ["value-0", "value-1", "value-2", "value-3"];

pub(super) fn add(suite: &mut Suite) {
    suite.add(replicas_that_are_damaged_in_different_batches_repair_each_other).takes(40, 10);
}

/// A cluster with one batch for each of [`VALUES`], and the first leader of that partition.
fn filled() -> Tested<(Cluster, usize)> {
    let often = |options: BrokerOptions, _| options.set("log.scrub.interval.ms", "1000");
    let cluster = Cluster::start_with(BINARY, NODES, often)?;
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

/// No replica is intact: first while they are in service, and then while none of them can be opened.
fn replicas_that_are_damaged_in_different_batches_repair_each_other() -> Tested {
    let (mut cluster, leader) = filled()?;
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
