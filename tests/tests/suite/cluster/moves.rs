//! Replicas leave nodes and return, and leadership leaves a node with a full disk.

use kafka_protocol::messages::UnregisterBrokerRequest;
use vltava_tests::harness::cluster::LoadedCluster;
use vltava_tests::harness::{BrokerOptions, Cluster, RawClient, Tested, Volume, process, requests};

use super::{NODES, TIMEOUT};
use crate::suite::{BINARY, vltava};

/// With fewer than three nodes, the metadata has one voter. It needs the removed node until that is settled.
pub(crate) fn node_can_be_stopped_as_soon_as_it_is_removed() -> Tested {
    let mut cluster = Cluster::start(BINARY, NODES)?;
    let is_complete = |status: &String| status.contains("any single node can be stopped");
    cluster.await_that(|it| Ok(Some(cluster_command(it, &["status"])?).filter(is_complete)))?;
    let mut own = RawClient::connect(cluster.node(1).bootstrap())?;
    let request = UnregisterBrokerRequest::default().with_broker_id(1.into());
    assert_eq!(own.call(0, &request)?.error_code, 0);
    cluster.node(1).kill9()?;
    cluster_command(&cluster, &["remove", "2"])?;
    cluster.node(2).kill9()?;
    let mut last = RawClient::connect(cluster.node(3).bootstrap())?;
    requests::create_topic(&mut last, "alone", 1, &[]).map(drop)
}

/// A node counts until it is removed, also while it is down.
pub(crate) fn check_ids_counts_a_node_that_is_down() -> Tested {
    let mut cluster = Cluster::start(BINARY, NODES)?;
    let is_complete = |status: &String| status.contains("any single node can be stopped");
    cluster.await_that(|it| Ok(Some(cluster_command(it, &["status"])?).filter(is_complete)))?;
    let bootstrap = [3, 2, 1].map(|node| cluster.node(node).bootstrap().to_owned()).join(",");
    let check = |below: &str| {
        let mut command = vltava();
        command.args(["cluster", "check-ids", "--below", below, "--bootstrap", &bootstrap]);
        process::run(&mut command, b"", TIMEOUT)
    };
    assert_eq!(check("4")?.stdout, "all node ids are below 4\n");
    cluster.node(3).kill9()?;
    let rejected = check("3")?;
    assert_eq!(rejected.status.code(), Some(1), "{rejected:?}");
    assert!(rejected.stderr.contains("the cluster still has node 3."), "{rejected:?}");
    cluster.node(2).kill9()?;
    cluster.node(1).kill9()?;
    let passed = check("3")?;
    assert!(passed.status.success(), "{passed:?}");
    assert_eq!(passed.stdout, "no node responds, so nothing was checked\n");
    Ok(())
}

/// A node is drained although no other node can take its replicas, and then gets them back. Clients and
/// groups continue all the time, and at the end everything is as before.
pub(crate) fn undrained_node_gets_its_replicas_back() -> Tested {
    let busy = LoadedCluster::start(Cluster::start(BINARY, NODES)?)?;
    busy.await_in_sync()?;
    let reported = cluster_command(&busy.cluster, &["drain", "3"])?;
    assert!(reported.contains("lose a replica"), "{reported}");
    assert!(reported.contains("node 3 is empty"), "{reported}");
    let status = cluster_command(&busy.cluster, &["status"])?;
    assert!(status.contains("Partitions with two replicas"), "{status}");
    busy.await_progress()?;
    busy.cluster.await_coordinators()?;
    cluster_command(&busy.cluster, &["undrain", "3"])?;
    busy.await_in_sync()?;
    busy.cluster.await_in_sync("__consumer_offsets", NODES)?;
    cluster_command(&busy.cluster, &["balance"])?;
    busy.cluster.await_coordinators()?;
    busy.cluster.await_that(|cluster| {
        let status = cluster_command(cluster, &["status"])?;
        Ok(status.contains("any single node can be stopped").then_some(()))
    })?;
    assert!(!busy.cluster.get_admin(3, "/health")?.contains("abandoned"));
    busy.finish().map(drop)
}

/// The disk of a node is full: the others lead its partitions until there is space again.
pub(crate) fn node_with_a_full_disk_leads_nothing() -> Tested {
    // Room for what the clients write until the end.
    let volume = Volume::tmpfs(256 << 20)?;
    let data = volume.path().join("data");
    let cluster = Cluster::start_with(BINARY, NODES, |options: BrokerOptions, node| {
        if node == 1 { options.data_dir(&data) } else { options }
    })?;
    let busy = LoadedCluster::start(cluster)?;
    busy.await_in_sync()?;
    let leads = |cluster: &Cluster| {
        let mut partitions = Vec::new();
        for topic in &busy.topics {
            partitions.extend(cluster.partitions(topic)?);
        }
        Ok::<_, libtest_mimic::Failed>(partitions.iter().any(|it| it.leader_id.0 == 1))
    };
    assert!(leads(&busy.cluster)?, "each node leads its share");
    let filler = volume.fill()?;
    busy.cluster.await_that(|cluster| Ok((!leads(cluster)?).then_some(())))?;
    busy.await_progress()?;
    let is_full = |status: &String| status.contains("The disk of node 1 is full");
    busy.cluster.await_that(|it| Ok(Some(cluster_command(it, &["status"])?).filter(is_full)))?;
    volume.free(&filler)?;
    busy.await_in_sync()?;
    busy.cluster.await_that(|cluster| {
        cluster_command(cluster, &["balance"])?;
        Ok(leads(cluster)?.then_some(()))
    })?;
    busy.await_progress()?;
    busy.finish().map(drop)
}

fn cluster_command(cluster: &Cluster, words: &[&str]) -> Tested<String> {
    let mut command = vltava();
    command.arg("cluster").args(words).args(["--bootstrap", &cluster.bootstrap()]);
    Ok(process::succeed(&mut command, b"", TIMEOUT)?.stdout)
}
