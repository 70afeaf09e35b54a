//! A node whose disk hangs: its calls never return, as with a network volume that is stuck.

use std::time::{Duration, Instant};

use vltava_tests::harness::backlog::Backlog;
use vltava_tests::harness::cluster::LoadedCluster;
use vltava_tests::harness::{
    BrokerOptions, Cluster, RawBatch, RawClient, Tested, Volume, http, now_ms, paths, process,
    requests, rounds, within,
};
use vltava_tests::stalled_disk::{DiskCall, DiskControl, Wait};

use super::{NODES, TIMEOUT};
use crate::suite::{BINARY, vltava};

/// Another node must lead and acknowledge records within this time.
const FAILOVER_MAX: Duration = Duration::from_secs(30);
const BULK_PARTITIONS: i32 = 3;

/// The journal makes writes block, too, so the node may or may not keep a thread for its requests.
pub(crate) fn leader_on_a_frozen_disk_is_replaced_and_reported() -> Tested {
    let directory = paths::fresh("frozen")?;
    let device = Volume::ext4(directory.path(), 512 << 20)?;
    let volume = Volume::ext4(&device.path(), 256 << 20)?;
    let data = volume.path().join("data");
    let cluster = Cluster::start_with(BINARY, NODES, |options: BrokerOptions, node| {
        if node == 1 { options.data_dir(&data) } else { options }
    })?;
    let busy = LoadedCluster::start(cluster)?;
    busy.await_in_sync()?;
    let leads = |cluster: &Cluster| -> Tested<bool> {
        let mut client = RawClient::connect(cluster.brokers()[1].bootstrap())?;
        let names: Vec<&str> = busy.topics.iter().map(String::as_str).collect();
        let topics = client.call(12, &requests::metadata_request(&names))?.topics;
        Ok(topics.iter().flat_map(|topic| &topic.partitions).any(|it| it.leader_id.0 == 1))
    };
    assert!(leads(&busy.cluster)?, "each node leads its share");

    let frozen = device.freeze()?;
    let begun = Instant::now();
    busy.cluster.await_that(|cluster| Ok((!leads(cluster)?).then_some(())))?;
    busy.await_progress_in_each_partition()?;
    assert!(begun.elapsed() < FAILOVER_MAX, "{:?}", begun.elapsed());
    await_reported(&busy.cluster, 1, 2)?;
    assert!(busy.longest_delay_ms(0) < FAILOVER_MAX.as_millis() as i64);

    drop(frozen);
    busy.await_in_sync()?;
    await_healthy(&busy.cluster, 1)?;
    busy.finish().map(drop)
}

/// With one thread, the first write blocks the whole node. With many, only its partition is stuck.
pub(crate) fn leader_whose_write_hangs_is_replaced_and_reported(threads: usize) -> Tested {
    let controls = (0..NODES).map(|_| DiskControl::new()).collect::<Tested<Vec<_>>>()?;
    let cluster = Cluster::start_with(BINARY, NODES, |options: BrokerOptions, node| {
        controls[node - 1].attach(options).environment("TOKIO_WORKER_THREADS", &threads.to_string())
    })?;
    let topic =
        requests::create_topic(&mut RawClient::connect(&cluster.bootstrap())?, "t", 1, &[])?;
    cluster.await_in_sync(&topic, NODES)?;
    // The group becomes quiescent after two seconds. If it takes longer, the test only checks less.
    std::thread::sleep(Duration::from_secs(3));
    let leader = cluster.leader(&topic, 0)?;
    let other = leader % NODES + 1;
    let connect = |node: usize| RawClient::connect(cluster.brokers()[node - 1].bootstrap());

    let mut writer = connect(leader)?;
    let stall = controls[leader - 1].stall(DiskCall::Write, Wait::Block)?;
    let produce = requests::produce_request(&topic, 0, -1, RawBatch::of(1, now_ms()).encode());
    writer.send(requests::PRODUCE_VERSION, &produce)?;
    // By themselves, quiescent followers would wake only after 90 seconds.
    within(Duration::from_mins(1), "another node leads", || {
        let topics = connect(other)?.call(12, &requests::metadata_request(&[&topic]))?.topics;
        let now = topics[0].partitions[0].leader_id.0;
        Ok((now > 0 && now as usize != leader).then_some(()))
    })?;
    await_reported(&cluster, leader, other)?;
    // A client would otherwise wait for its own timeout.
    writer.expect_closed()?;

    drop(stall);
    await_healthy(&cluster, leader)?;
    cluster
        .await_that(|cluster| Ok((!doctor(cluster, other)?.contains("DiskFailing")).then_some(())))
}

pub(crate) fn read_that_hangs_is_reported() -> Tested {
    let control = DiskControl::new()?;
    let mut cluster = Cluster::start_with(BINARY, NODES, |options: BrokerOptions, node| {
        if node == 1 { control.attach(options) } else { options }
    })?;
    let topic =
        requests::create_topic(&mut RawClient::connect(&cluster.bootstrap())?, "t", 1, &[])?;
    cluster.await_in_sync(&topic, NODES)?;
    let mut leader = requests::leader(&cluster.bootstrap(), &topic, 0)?;
    let batch = RawBatch::of(1, now_ms()).encode();
    assert_eq!(requests::produce(&mut leader, &topic, batch)?.error_code, 0);
    let connect = |cluster: &Cluster| RawClient::connect(cluster.brokers()[0].bootstrap());
    let await_record = |cluster: &Cluster| {
        cluster.await_that(|cluster| {
            let fetched = requests::fetch(&mut connect(cluster)?, &topic, 0)?;
            Ok(fetched.records.filter(|it| !it.is_empty()).map(drop))
        })
    };
    // A node reads from its disk only what its process has not written. The other two nodes may have
    // acknowledged the record without it.
    await_record(&cluster)?;
    cluster.node(1).terminate()?;
    cluster.node(1).restart()?;
    await_record(&cluster)?;

    let mut reader = connect(&cluster)?;
    let stall = control.stall(DiskCall::Read, Wait::Block)?;
    reader.send(requests::FETCH_VERSION, &requests::fetch_request(&topic, 0))?;
    await_reported(&cluster, 1, 2)?;

    drop(stall);
    await_healthy(&cluster, 1)
}

/// The node waits for its disk while it creates the replica of the first topic. It must not lead the
/// metadata, because a new leader sends nothing more to a follower that has not responded.
pub(crate) fn stalled_node_still_follows_the_metadata() -> Tested {
    let controls = (0..NODES).map(|_| DiskControl::new()).collect::<Tested<Vec<_>>>()?;
    let cluster = Cluster::start_with(BINARY, NODES, |options: BrokerOptions, node| {
        controls[node - 1].attach(options)
    })?;
    let connect = |node: usize| RawClient::connect(cluster.brokers()[node - 1].bootstrap());
    let before = requests::create_topic(&mut connect(1)?, "before", 1, &[])?;
    cluster.await_in_sync(&before, NODES)?;
    let controller = connect(1)?.call(12, &requests::metadata_request(&[]))?.controller_id;
    let controller = usize::try_from(controller.0)?;
    let stalled = controller % NODES + 1;

    let _syncs = controls[stalled - 1].stall(DiskCall::Sync, Wait::Block)?;
    let _directories = controls[stalled - 1].stall(DiskCall::CreateDirectory, Wait::Block)?;
    for name in ["first", "second"] {
        let topic = cluster.await_that(|_| {
            requests::create_topic(&mut connect(controller)?, name, 1, &[]).map(Some)
        })?;
        requests::await_elected(&mut connect(stalled)?, &topic)?;
    }
    Ok(())
}

/// `VLTAVA_TEST_SCALE=45` runs it for fifteen minutes.
pub(crate) fn busy_cores_and_healthy_disks_cause_no_finding_and_no_election() -> Tested {
    let cluster = Cluster::start_with(BINARY, NODES, |options: BrokerOptions, _| {
        options.set("log.retention.check.interval.ms", "1000")
    })?;
    let busy = LoadedCluster::start(cluster)?;
    let cluster = &busy.cluster;
    let mut client = RawClient::connect(&cluster.bootstrap())?;
    let configs = [("segment.bytes", "33554432"), ("retention.bytes", "134217728")];
    let bulk = requests::create_topic(&mut client, "bulk", BULK_PARTITIONS, &configs)?;
    cluster.await_in_sync(&bulk, NODES)?;
    busy.await_in_sync()?;
    let names: Vec<&str> = busy.topics.iter().chain([&bulk]).map(String::as_str).collect();
    let mut leaders = || -> Tested<Vec<_>> {
        let response = client.call(12, &requests::metadata_request(&names))?;
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        let leaders = partitions.map(|it| (it.leader_id, it.leader_epoch));
        Ok(leaders.chain([(response.controller_id, 0)]).collect())
    };
    let first_leaders = leaders()?;

    let end = Instant::now() + Duration::from_secs(20 * u64::from(rounds(1)));
    let (mut checks, mut written_mib) = (0, 0);
    std::thread::scope(|scope| -> Tested {
        for _ in 0..std::thread::available_parallelism()?.get() {
            scope.spawn(|| while Instant::now() < end {});
        }
        while Instant::now() < end {
            Backlog::write(cluster, &bulk, BULK_PARTITIONS, 16 << 20)?;
            written_mib += 16 * BULK_PARTITIONS;
            checks += 1;
            let report = doctor(cluster, checks % NODES + 1)?;
            assert!(report.contains("No problems found"), "{report}");
            assert_eq!(leaders()?, first_leaders);
        }
        Ok(())
    })?;
    println!("{written_mib} MiB were written, and {checks} checks found no problem");
    busy.finish().map(drop)
}

/// Waits until `vltava doctor` at the `other` node names the disk of the `stalled` one, whose own monitors
/// must respond, too.
fn await_reported(cluster: &Cluster, stalled: usize, other: usize) -> Tested {
    let broker = &cluster.brokers()[stalled - 1];
    let title = format!("The disk of node {stalled} is failing");
    let report =
        cluster.await_that(|it| Ok(Some(doctor(it, other)?).filter(|it| it.contains(&title))))?;
    let cause = format!("The disk of {} has stalled", broker.data_dir().display());
    assert!(report.contains(&cause), "{report}");
    assert!(!report.contains("reject"), "{report}");
    cluster.await_that(|it| Ok(doctor(it, stalled)?.contains("has stalled").then_some(())))?;
    for path in ["/health", "/ready", "/metrics"] {
        cluster.await_that(|_| {
            let response = http::request(broker.admin(), &format!("GET {path}"), &[], "")?;
            let is_named = response.status == 503 && response.body.contains("has stalled");
            Ok((is_named || response.body.contains("vltava_topic_leaders")).then_some(()))
        })?;
    }
    Ok(())
}

fn await_healthy(cluster: &Cluster, node: usize) -> Tested {
    cluster.await_that(|cluster| {
        Ok(cluster.get_admin(node, "/health")?.starts_with("HTTP/1.1 200").then_some(()))
    })
}

/// Everything that `vltava doctor` prints if it asks this node.
fn doctor(cluster: &Cluster, node: usize) -> Tested<String> {
    let mut doctor = vltava();
    doctor.args(["doctor", "--admin", cluster.brokers()[node - 1].admin()]);
    let output = process::run(&mut doctor, b"", TIMEOUT)?;
    Ok(output.stdout + &output.stderr)
}
