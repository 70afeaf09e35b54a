//! Committed offsets of a topic that is deleted while their coordinator is down.

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetCommitRequest, OffsetFetchRequest};
use vltava_tests::harness::http::request;
use vltava_tests::harness::{Cluster, RawClient, Tested, members, requests};

use super::NODES;
use crate::suite::BINARY;

const GROUP: &str = "readers";

/// The group would skip the first records of the new topic.
pub(super) fn recreated_topic_has_no_offsets_if_the_coordinator_was_down() -> Tested {
    let mut cluster = Cluster::start_with(BINARY, NODES, |options, _| {
        options
            .set("offsets.topic.num.partitions", "1")
            .set("offsets.topic.replication.factor", "1")
    })?;
    let bootstrap = cluster.bootstrap();
    let group = GroupId(GROUP.into());
    let topic = requests::create_topic(&mut RawClient::connect(&bootstrap)?, "orders", 1, &[])?;
    let offsets = OffsetCommitRequestTopic::default()
        .with_name(requests::topic_name(&topic))
        .with_partitions(vec![OffsetCommitRequestPartition::default().with_committed_offset(7)]);
    let commit =
        OffsetCommitRequest::default().with_group_id(group.clone()).with_topics(vec![offsets]);
    cluster.await_that(|_| {
        let response = requests::coordinator(&bootstrap, GROUP)?.call(8, &commit)?;
        Ok((response.topics[0].partitions[0].error_code == 0).then_some(()))
    })?;
    assert_eq!(members::committed_offset(&bootstrap, GROUP, &topic)?, 7);

    let coordinator = cluster.leader("__consumer_offsets", 0)?;
    cluster.node(coordinator).terminate()?;
    let mut client = RawClient::connect(&bootstrap)?;
    requests::delete_topic(&mut client, &topic)?;
    assert_eq!(
        client.call(7, &requests::create_topic_request(&topic, 1, &[]))?.topics[0].error_code,
        0
    );
    cluster.node(coordinator).restart()?;

    assert_eq!(members::committed_offset(&bootstrap, GROUP, &topic)?, -1);
    let all = OffsetFetchRequest::default().with_group_id(group).with_topics(None);
    let response = requests::coordinator(&bootstrap, GROUP)?.call(7, &all)?;
    assert_eq!((response.error_code, response.topics), (0, Vec::new()));
    let line = format!("GET /groups/{GROUP}");
    let report = request(cluster.node(coordinator).admin(), &line, &[], "")?.json()?;
    assert_eq!(report["offsets"].as_array().map(Vec::len), Some(0), "{report}");
    Ok(())
}
