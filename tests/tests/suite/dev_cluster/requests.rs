//! Faults of single requests.

use std::time::{Duration, Instant};

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, EndTxnRequest, HeartbeatRequest, JoinGroupRequest,
    LeaveGroupRequest, OffsetCommitRequest, SyncGroupRequest, TxnOffsetCommitRequest,
};
use kafka_protocol::protocol::{Request, StrBytes};
use serde_json::json;
use vltava_protocol::ErrorCode;
use vltava_protocol::api::KnownApi;
use vltava_protocol::messages::streams::StreamsGroupHeartbeatRequest;
use vltava_tests::harness::{DevCluster, RawBatch, Suite, Tested, members, now_ms, requests};

use super::{TOPIC, deliver, produce, producer, start, values};
use crate::suite::BINARY;

/// No handler returns this error.
const INJECTED: ErrorCode = ErrorCode::UnknownLeaderEpoch;

pub(super) fn add(suite: &mut Suite) {
    suite.add(lost_response_duplicates_a_record_only_without_idempotence).takes(1, 60);
    suite.add(delayed_response_follows_the_complete_request).takes(1, 60);
    suite.add(error_replaces_a_request_or_only_its_response).takes(1, 60);
    suite.add(error_is_in_the_response_of_each_api_and_version).takes(1, 60);
    suite.add(error_reaches_the_partitions_of_a_fetch_session).takes(1, 60);
    suite.add(fault_is_counted_over_all_nodes).takes(1, 60);
}

fn lost_response_duplicates_a_record_only_without_idempotence() -> Tested {
    let mut cluster = start(1)?;
    for client in ["plain", "idempotent"] {
        cluster.send(
            json!({"op": "fault", "api": "Produce", "do": "lose_response", "client": client}),
        )?;
    }
    assert_eq!(produce(&mut cluster.connect(1)?, "other")?, ErrorCode::None);
    deliver(&producer(&cluster, "idempotent", true)?, "once")?;
    deliver(&producer(&cluster, "plain", false)?, "twice")?;
    assert_eq!(values(&cluster)?, ["other", "once", "twice", "twice"]);
    cluster.close()
}

fn delayed_response_follows_the_complete_request() -> Tested {
    let mut cluster = start(1)?;
    for delay_ms in [200, 3_600_000] {
        cluster.send(
            json!({"op": "fault", "api": "Produce", "do": "delay_response", "delay_ms": delay_ms}),
        )?;
    }
    let mut client = cluster.connect(1)?;
    let begun = Instant::now();
    assert_eq!(produce(&mut client, "late")?, ErrorCode::None);
    assert!(begun.elapsed() >= Duration::from_millis(200));

    let batch = RawBatch::of_value("unanswered", now_ms()).encode();
    client.send(requests::PRODUCE_VERSION, &requests::produce_request(TOPIC, 0, -1, batch))?;
    cluster.send(json!({"op": "wait", "fault": 2}))?;
    assert_eq!(values(&cluster)?, ["late", "unanswered"]);
    cluster.close()?;
    client.expect_closed()
}

fn error_replaces_a_request_or_only_its_response() -> Tested {
    let mut cluster = start(1)?;
    let mut client = cluster.connect(1)?;
    cluster.send(json!({"op": "wait", "node": {"coordinator": "audit"}}))?;
    assert_eq!(members::committed_offset(cluster.bootstrap(), "audit", TOPIC)?, -1);
    for (after, value, committed) in [(false, "rejected", -1), (true, "stored", 7)] {
        for api in ["Produce", "OffsetCommit"] {
            let error = INJECTED.name();
            cluster.send(
                json!({"op": "fault", "api": api, "do": "error", "error": error, "after": after}),
            )?;
        }
        assert_eq!(produce(&mut client, value)?, INJECTED);
        assert_eq!(client.call(8, &commit())?.topics[0].partitions[0].error_code, INJECTED.code());
        assert_eq!(members::committed_offset(cluster.bootstrap(), "audit", TOPIC)?, committed);
    }
    assert_eq!(produce(&mut client, "normal")?, ErrorCode::None);
    assert_eq!(values(&cluster)?, ["stored", "normal"]);
    cluster.close()
}

fn commit() -> OffsetCommitRequest {
    let topic = OffsetCommitRequestTopic::default()
        .with_name(requests::topic_name(TOPIC))
        .with_partitions(vec![OffsetCommitRequestPartition::default().with_committed_offset(7)]);
    let group = StrBytes::from_static_str("audit");
    OffsetCommitRequest::default().with_group_id(group.into()).with_topics(vec![topic])
}

fn error_is_in_the_response_of_each_api_and_version() -> Tested {
    let mut started = start(1)?;
    let cluster = &mut started;
    let produce = requests::produce_request(TOPIC, 0, -1, RawBatch::of(1, now_ms()).encode());
    check(cluster, &produce, |it| it.responses[0].partition_responses[0].error_code)?;
    check(cluster, &requests::fetch_request(TOPIC, 0), |it| {
        it.responses[0].partitions[0].error_code
    })?;
    check(cluster, &commit(), |it| it.topics[0].partitions[0].error_code)?;
    let topic = TxnOffsetCommitRequestTopic::default()
        .with_partitions(vec![TxnOffsetCommitRequestPartition::default()]);
    let in_transaction = TxnOffsetCommitRequest::default().with_topics(vec![topic]);
    check(cluster, &in_transaction, |it| it.topics[0].partitions[0].error_code)?;
    check(cluster, &EndTxnRequest::default(), |it| it.error_code)?;
    check(cluster, &JoinGroupRequest::default(), |it| it.error_code)?;
    check(cluster, &SyncGroupRequest::default(), |it| it.error_code)?;
    check(cluster, &HeartbeatRequest::default(), |it| it.error_code)?;
    check(cluster, &LeaveGroupRequest::default(), |it| it.error_code)?;
    check(cluster, &ConsumerGroupHeartbeatRequest::default(), |it| it.error_code)?;
    check(cluster, &StreamsGroupHeartbeatRequest::default(), |it| it.error_code)?;
    started.close()
}

/// Injects an error into a request in each version that the tests can encode.
fn check<R: Request>(
    cluster: &mut DevCluster,
    request: &R,
    code: fn(R::Response) -> i16,
) -> Tested {
    let (api, mut client) =
        (KnownApi::find(R::KEY).ok_or("unknown API")?.name, cluster.connect(1)?);
    for after in [false, true] {
        for version in R::VERSIONS.min..=R::VERSIONS.max {
            let error = INJECTED.name();
            cluster.send(
                json!({"op": "fault", "api": api, "do": "error", "error": error, "after": after}),
            )?;
            assert_eq!(code(client.call(version, request)?), INJECTED.code(), "{api} {version}");
        }
    }
    Ok(())
}

/// A request in a session names only the partitions that have changed.
fn error_reaches_the_partitions_of_a_fetch_session() -> Tested {
    let mut cluster = start(1)?;
    let mut client = cluster.connect(1)?;
    let first = requests::fetch_request(TOPIC, 0).with_session_epoch(0);
    let session = client.call(requests::FETCH_VERSION, &first)?.session_id;
    let next = |epoch| {
        first.clone().with_topics(Vec::new()).with_session_id(session).with_session_epoch(epoch)
    };
    assert_eq!(produce(&mut client, "first")?, ErrorCode::None);
    for error in [INJECTED.name(), "FETCH_SESSION_ID_NOT_FOUND"] {
        cluster.send(json!({"op": "fault", "api": "Fetch", "do": "error", "error": error}))?;
    }
    assert_eq!(requests::fetch_with(&mut client, &next(1))?.error_code, INJECTED.code());
    let rejected = client.call(requests::FETCH_VERSION, &next(2))?;
    assert_eq!(rejected.error_code, ErrorCode::FetchSessionIdNotFound.code());
    assert_eq!(requests::fetch_with(&mut client, &next(2))?.high_watermark, 1);
    cluster.close()
}

fn fault_is_counted_over_all_nodes() -> Tested {
    let mut cluster = DevCluster::start(BINARY, 3)?;
    let is_lost = |cluster: &DevCluster, node| -> Tested<bool> {
        let mut client = cluster.connect(node)?;
        client.send(12, &requests::metadata_request(&[]))?;
        Ok(client.read_frame()?.is_none())
    };
    cluster.send(json!({"op": "fault", "api": "Metadata", "do": "lose_response", "count": 2}))?;
    let lost = [is_lost(&cluster, 1)?, is_lost(&cluster, 2)?, is_lost(&cluster, 3)?];
    assert_eq!(lost, [true, true, false]);

    let reply = cluster
        .send(json!({"op": "fault", "api": "Metadata", "do": "lose_response", "node": 2}))?;
    assert_eq!(reply, json!({"ok": true, "node": 2, "fault": 2}));
    cluster.send(json!({"op": "stop", "node": 2}))?;
    cluster.send(json!({"op": "start", "node": 2}))?;
    let lost = [is_lost(&cluster, 1)?, is_lost(&cluster, 2)?, is_lost(&cluster, 2)?];
    assert_eq!(lost, [false, true, false], "the fault outlasts a restart");

    let coordinator = cluster.node_of(json!({"op": "wait", "node": {"coordinator": "audit"}}))?;
    let found = requests::coordinator(cluster.field(coordinator, "kafka"), "audit")?;
    assert_eq!(found.stream().peer_addr()?.to_string(), cluster.field(coordinator, "kafka"));
    cluster.close()
}
