//! What a node responds about a partition that it does not lead.

use kafka_protocol::messages::BrokerId;
use vltava_protocol::ErrorCode;
use vltava_tests::harness::{Cluster, RawBatch, RawClient, Tested, eventually, now_ms, requests};

use super::NODES;
use crate::suite::BINARY;

pub(super) fn follower_lists_offsets_and_keeps_the_last_epoch() -> Tested {
    let mut cluster = Cluster::start(BINARY, NODES)?;
    let topic =
        requests::create_topic(&mut RawClient::connect(&cluster.bootstrap())?, "t", 1, &[])?;
    let mut leader = requests::leader(&cluster.bootstrap(), &topic, 0)?;
    let produced = requests::produce(&mut leader, &topic, RawBatch::of(3, now_ms()).encode())?;
    assert_eq!(produced.error_code, 0);
    let epoch = requests::list_offsets(&mut leader, 7, &topic, -1)?.leader_epoch;
    let follower = cluster.leader(&topic, 0)? % NODES + 1;
    let mut client = RawClient::connect(cluster.node(follower).bootstrap())?;

    let rejected = requests::list_offsets(&mut client, 7, &topic, -1)?;
    assert_eq!(rejected.error_code, ErrorCode::NotLeaderOrFollower.code());
    let debugging = requests::list_offsets_request(&topic, 0..1, -1).with_replica_id(BrokerId(-2));
    eventually("the end of the follower's log", || {
        Ok(client.call(7, &debugging)?.topics[0].partitions[0].offset == 3)
    })?;

    for node in (1..=NODES).filter(|node| *node != follower) {
        cluster.node(node).kill9()?;
    }
    eventually("a partition without a leader", || {
        let response = client.call(12, &requests::metadata_request(&[&topic]))?;
        let partition = &response.topics[0].partitions[0];
        assert!(partition.leader_epoch >= epoch, "{partition:?}");
        Ok(partition.leader_id.0 == -1)
    })
}
