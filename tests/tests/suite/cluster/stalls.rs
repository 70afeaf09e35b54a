//! A node whose disk hangs: its syncs never return, as with a network volume that is stuck.

use std::time::{Duration, Instant};

use vltava_tests::harness::cluster::LoadedCluster;
use vltava_tests::harness::{BrokerOptions, Cluster, Tested, Volume, paths, process};

use super::{NODES, TIMEOUT};
use crate::suite::{BINARY, vltava};

/// Another node must lead and acknowledge records within this time.
const FAILOVER_MAX: Duration = Duration::from_secs(30);

pub(crate) fn leader_on_a_frozen_disk_is_replaced_and_reported() -> Tested {
    let directory = paths::fresh("frozen")?;
    let device = Volume::ext4(directory.path(), 512 << 20)?;
    // With a journal, writes may block as well, and the whole node then counts as down.
    let volume = Volume::ext4_without_journal(&device.path(), 256 << 20)?;
    let data = volume.path().join("data");
    let cluster = Cluster::start_with(BINARY, NODES, |options: BrokerOptions, node| {
        if node == 1 { options.data_dir(&data) } else { options }
    })?;
    let busy = LoadedCluster::start(cluster)?;
    busy.await_in_sync()?;
    let leads = |cluster: &Cluster| -> Tested<bool> {
        let mut partitions = Vec::new();
        for topic in &busy.topics {
            partitions.extend(cluster.partitions(topic)?);
        }
        Ok(partitions.iter().any(|it| it.leader_id.0 == 1))
    };
    assert!(leads(&busy.cluster)?, "each node leads its share");

    let (frozen, begun) = (device.freeze()?, Instant::now());
    busy.cluster.await_that(|cluster| Ok((!leads(cluster)?).then_some(())))?;
    busy.await_progress_in_each_partition()?;
    assert!(begun.elapsed() < FAILOVER_MAX, "{:?}", begun.elapsed());

    let stall = format!("the disk of {} has stalled", data.display());
    for node in [2, 1] {
        let report = busy.cluster.await_that(|cluster| {
            let mut doctor = vltava();
            doctor.args(["doctor", "--admin", cluster.brokers()[node - 1].admin()]);
            let report = process::run(&mut doctor, b"", TIMEOUT)?.stdout;
            Ok(report.contains("The disk of node 1 is failing").then_some(report))
        })?;
        assert!(report.to_lowercase().contains(&stall.to_lowercase()), "{report}");
    }
    for (path, status, text) in [
        ("/health", "503", stall.as_str()),
        ("/ready", "503", "the disk has stalled"),
        ("/metrics", "200", "vltava_topic_leaders"),
    ] {
        let response = busy.cluster.get_admin(1, path)?;
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
        assert!(response.contains(text), "{response}");
    }
    assert!(busy.longest_delay_ms(0) < FAILOVER_MAX.as_millis() as i64);

    drop(frozen);
    busy.await_in_sync()?;
    busy.cluster.await_that(|cluster| {
        Ok(cluster.get_admin(1, "/health")?.starts_with("HTTP/1.1 200").then_some(()))
    })?;
    busy.finish().map(drop)
}
