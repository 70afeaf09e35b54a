//! The client of the command line, on which a mirror runs for months.

use std::collections::BTreeMap;
use std::time::Duration;

use vltava_client::Client;
use vltava_client::coordinator::CoordinatorKey;
use vltava_protocol::ids::{Offset, PartitionIndex};
use vltava_tests::harness::{Cluster, RawBatch, RawClient, Tested, eventually, now_ms, requests};

use super::{NODES, TIMEOUT};
use crate::suite::BINARY;

/// The client was given one address, and that node never returns.
pub(super) fn own_client_continues_without_its_first_broker() -> Tested {
    let mut cluster = Cluster::start(BINARY, NODES)?;
    cluster.await_coordinators()?;
    let first = cluster.node(1).bootstrap().to_owned();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut client = runtime.block_on(Client::connect(&first, TIMEOUT))?;
    eventually("the client knows all nodes", || {
        let view = runtime.block_on(client.cluster(Some(&[]), false))?;
        Ok(view.nodes.len() == NODES)
    })?;
    cluster.node(1).kill9()?;
    runtime.block_on(client.coordinator(CoordinatorKey::Group("any")))?;
    assert_ne!(client.bootstrap(), first);
    Ok(())
}

pub(super) fn own_client_reads_each_record_once_while_a_leader_is_replaced() -> Tested {
    let mut cluster = Cluster::start(BINARY, NODES)?;
    let bootstrap = cluster.bootstrap();
    let name = requests::create_topic(&mut RawClient::connect(&bootstrap)?, "t", 3, &[])?;
    for partition in 0..3 {
        let request =
            requests::produce_request(&name, partition, -1, RawBatch::of(1, now_ms()).encode());
        let response = requests::leader(&bootstrap, &name, partition)?.call(9, &request)?;
        assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut client = runtime.block_on(Client::connect(&bootstrap, TIMEOUT))?;
    let mut topic = runtime.block_on(client.topic(&name, false))?;
    // The client asks the leaders in the order of their ids, so it has records when it fails at this one.
    let last = topic.partitions.iter().filter_map(|it| it.leader).max().ok_or("no leader")?;
    cluster.node(last.0 as usize).kill9()?;

    let mut positions: BTreeMap<_, _> = (0..3).map(|it| (PartitionIndex(it), Offset(0))).collect();
    let mut read = Vec::new();
    eventually("the end of all partitions", || {
        let fetch = client.fetch_with_retries(&mut topic, &mut positions, Duration::ZERO);
        let consumed = runtime.block_on(fetch).expect("the client waits for the new leader");
        read.extend(consumed.records.iter().map(|record| record.partition.0));
        Ok(positions.values().all(|position| *position == Offset(1)))
    })?;
    read.sort_unstable();
    assert_eq!(read, [0, 1, 2]);
    Ok(())
}
