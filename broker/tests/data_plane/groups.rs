//! Groups over the wire: every version of every API, parked requests, and what ends them.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread;

use bytes::Bytes;
use uuid::Uuid;
use vltava_coordinator::group::GroupShard;
use vltava_findings::group_report::GroupReport;
use vltava_kit::requests::topic_name;
use vltava_kit::{RawClient, raw};
use vltava_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use vltava_protocol::messages::leave_group_request::MemberIdentity;
use vltava_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use vltava_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use vltava_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use vltava_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use vltava_protocol::messages::{
    DeleteGroupsRequest, DescribeGroupsRequest, FindCoordinatorRequest, HeartbeatRequest,
    JoinGroupRequest, LeaveGroupRequest, ListGroupsRequest, OffsetCommitRequest,
    OffsetDeleteRequest, OffsetFetchRequest, StrBytes, SyncGroupRequest,
};
use vltava_protocol::record::{BatchFields, Codec};

use crate::batches::batch_at;
use crate::node::TestNode;
use crate::produce::append;

const FAST: &str = "group.initial.rebalance.delay.ms=0";

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Asks until the group has a coordinator and that is loaded, as clients do.
fn find(client: &mut RawClient, group: &str) {
    let request = FindCoordinatorRequest::default().with_coordinator_keys(vec![text(group)]);
    let found = client.call(4, &request).unwrap();
    assert_eq!(found.coordinators[0].error_code, 0, "{found:?}");
    loop {
        let request = OffsetFetchRequest::default().with_group_id(text(group).into());
        let fetched = client.call(7, &request).unwrap();
        if fetched.error_code != 14 {
            assert_eq!(fetched.error_code, 0);
            return;
        }
    }
}

fn join(group: &str, member: &str) -> JoinGroupRequest {
    let range = JoinGroupRequestProtocol::default()
        .with_name(text("range"))
        .with_metadata(Bytes::from_static(b"\0\0\0\0\0\x01\0\x01t\xff\xff\xff\xff"));
    JoinGroupRequest::default()
        .with_group_id(text(group).into())
        .with_session_timeout_ms(10_000)
        .with_rebalance_timeout_ms(10_000)
        .with_member_id(text(member))
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![range])
}

/// Joins with the id that it is given, and syncs as the leader of a group of one.
fn lead(client: &mut RawClient, group: &str) -> (StrBytes, i32) {
    let rejected = client.call(5, &join(group, "")).unwrap();
    assert_eq!(rejected.error_code, 79, "{rejected:?}");
    let request = join(group, &rejected.member_id);
    let joined = client.call(5, &request).unwrap();
    assert_eq!((joined.error_code, &joined.leader), (0, &joined.member_id));
    let request = sync(group, &joined.member_id, joined.generation_id);
    let synced = client.call(3, &request).unwrap();
    assert_eq!((synced.error_code, &*synced.assignment), (0, &b"all"[..]));
    (joined.member_id, joined.generation_id)
}

fn sync(group: &str, member: &str, generation: i32) -> SyncGroupRequest {
    let all = SyncGroupRequestAssignment::default()
        .with_member_id(text(member))
        .with_assignment(Bytes::from_static(b"all"));
    SyncGroupRequest::default()
        .with_group_id(text(group).into())
        .with_member_id(text(member))
        .with_generation_id(generation)
        .with_assignments(vec![all])
}

fn commit(group: &str, topic: &str, partition: i32, offset: i64) -> OffsetCommitRequest {
    let partition = OffsetCommitRequestPartition::default()
        .with_partition_index(partition)
        .with_committed_offset(offset)
        .with_committed_metadata(Some(text("note")));
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![partition]);
    OffsetCommitRequest::default()
        .with_group_id(text(group).into())
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic])
}

fn fetch_one(group: &str, topic: &str) -> OffsetFetchRequest {
    let topic = OffsetFetchRequestTopic::default()
        .with_name(topic_name(topic))
        .with_partition_indexes(vec![0]);
    OffsetFetchRequest::default().with_group_id(text(group).into()).with_topics(Some(vec![topic]))
}

fn committed(client: &mut RawClient, group: &str, topic: &str) -> i64 {
    let request = fetch_one(group, topic);
    let fetched = client.call(5, &request).unwrap();
    assert_eq!(fetched.error_code, 0);
    fetched.topics[0].partitions[0].committed_offset
}

#[test]
fn coordinators_are_found_in_every_version() {
    let node = TestNode::start();
    let mut client = node.connect();
    for version in 0..=6 {
        for key_type in [0, 1] {
            if version == 0 && key_type != 0 {
                continue;
            }
            let key = text("group");
            let request = FindCoordinatorRequest::default();
            let request = if version < 4 {
                request.with_key(key.clone())
            } else {
                request.with_coordinator_keys(vec![key.clone()])
            };
            let request = if version > 0 { request.with_key_type(key_type) } else { request };
            let found = client.call(version, &request).unwrap();
            let (code, port) = if version < 4 {
                (found.error_code, found.port)
            } else {
                assert_eq!(found.coordinators[0].key, key);
                (found.coordinators[0].error_code, found.coordinators[0].port)
            };
            assert_eq!((code, port > 0), (0, true), "v{version}");
        }
    }
}

#[test]
fn offsets_are_committed_and_fetched_in_every_version() {
    let node = TestNode::start();
    let id = node.create("t", 1, &[]);
    let mut client = node.connect();
    find(&mut client, "g");
    for version in 2..=9 {
        let offset = i64::from(version) * 10;
        let request = commit("g", "t", 0, offset);
        let done = client.call(version, &request).unwrap();
        assert_eq!(done.topics[0].partitions[0].error_code, 0, "v{version}");
        assert_eq!(committed(&mut client, "g", "t"), offset);
    }
    for version in 1..=7 {
        let request = fetch_one("g", "t");
        let fetched = client.call(version, &request).unwrap();
        let found = &fetched.topics[0].partitions[0];
        assert_eq!((found.committed_offset, found.error_code), (90, 0), "v{version}");
        assert_eq!(found.metadata.as_deref(), Some("note"));
        if version >= 2 {
            let all =
                OffsetFetchRequest::default().with_group_id(text("g").into()).with_topics(None);
            let fetched = client.call(version, &all).unwrap();
            assert_eq!(fetched.topics[0].partitions[0].committed_offset, 90);
        }
    }
    for version in 8..=9 {
        let topic = OffsetFetchRequestTopics::default()
            .with_name(topic_name("t"))
            .with_partition_indexes(vec![0, 7]);
        let group = |group: &str| {
            OffsetFetchRequestGroup::default()
                .with_group_id(text(group).into())
                .with_topics(Some(vec![topic.clone()]))
        };
        let request = OffsetFetchRequest::default().with_groups(vec![group("g"), group("unknown")]);
        let fetched = client.call(version, &request).unwrap();
        let offsets: Vec<Vec<i64>> = fetched
            .groups
            .iter()
            .map(|g| g.topics[0].partitions.iter().map(|p| p.committed_offset).collect())
            .collect();
        assert_eq!(offsets, [[90, -1], [-1, -1]], "v{version}");
    }
    commits_by_id(&mut client, id.0);
}

/// Version 10, byte by byte: topics by id.
fn commits_by_id(client: &mut RawClient, id: Uuid) {
    let body = |id: Uuid, offset: u8| {
        let mut body = b"\x02g\xff\xff\xff\xff\x01\0\x02".to_vec();
        body.extend_from_slice(id.as_bytes());
        body.extend_from_slice(b"\x02\0\0\0\0\0\0\0\0\0\0\0");
        body.push(offset);
        body.extend_from_slice(b"\xff\xff\xff\xff\x01\0\0\0");
        body
    };
    for (id, code) in [(id, 0), (Uuid::from_u128(1), 100)] {
        client
            .send_frame(&raw::with_header::<OffsetCommitRequest>(10, 0, &body(id, 99)).unwrap())
            .unwrap();
        let done = client.receive::<OffsetCommitRequest>(10, 0).unwrap();
        assert_eq!(done.topics[0].topic_id, id);
        assert_eq!(done.topics[0].partitions[0].error_code, code);
    }
    for (id, expected) in [(id, (99, 0)), (Uuid::from_u128(1), (-1, 100))] {
        let mut body = b"\x02\x02g\0\xff\xff\xff\xff\x02".to_vec();
        body.extend_from_slice(id.as_bytes());
        body.extend_from_slice(b"\x02\0\0\0\0\0\0\0\0");
        client.send_frame(&raw::with_header::<OffsetFetchRequest>(10, 0, &body).unwrap()).unwrap();
        let fetched = client.receive::<OffsetFetchRequest>(10, 0).unwrap();
        let found = &fetched.groups[0].topics[0];
        assert_eq!(found.topic_id, id);
        let partition = &found.partitions[0];
        assert_eq!((partition.committed_offset, partition.error_code), expected);
    }
}

#[test]
fn missing_resources_get_distinct_errors() {
    let node = TestNode::start();
    node.create("t", 1, &[]);
    let mut client = node.connect();
    find(&mut client, "g");
    let mut request = commit("g", "t", 0, 5);
    request.topics.extend(commit("g", "t", 1, 5).topics);
    request.topics.extend(commit("g", "none", 0, 5).topics);
    let done = client.call(8, &request).unwrap();
    let codes: Vec<i16> = done.topics.iter().map(|t| t.partitions[0].error_code).collect();
    assert_eq!(codes, [0, 3, 3]);
    assert_eq!(committed(&mut client, "g", "t"), 5);

    let partition = |index| OffsetDeleteRequestPartition::default().with_partition_index(index);
    let topic = |topic: &str| {
        OffsetDeleteRequestTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(vec![partition(0), partition(1)])
    };
    let request = OffsetDeleteRequest::default()
        .with_group_id(text("g").into())
        .with_topics(vec![topic("none"), topic("t")]);
    let deleted = client.call(0, &request).unwrap();
    let codes: Vec<Vec<i16>> = deleted
        .topics
        .iter()
        .map(|topic| topic.partitions.iter().map(|p| p.error_code).collect())
        .collect();
    assert_eq!((deleted.error_code, codes), (0, vec![vec![3, 3], vec![0, 3]]));
    assert_eq!(committed(&mut client, "g", "t"), -1);
    let request = request.with_group_id(text("unknown").into());
    let deleted = client.call(0, &request).unwrap();
    assert_eq!((deleted.error_code, deleted.topics.len()), (69, 0));
}

#[test]
fn member_joins_heartbeats_and_leaves() {
    let node = TestNode::with(&[FAST]);
    node.create("t", 1, &[]);
    let mut client = node.connect();
    find(&mut client, "g");
    let (member, generation) = lead(&mut client, "g");
    for version in 0..=4 {
        let request = HeartbeatRequest::default()
            .with_group_id(text("g").into())
            .with_member_id(member.clone())
            .with_generation_id(generation);
        let alive = client.call(version, &request).unwrap();
        assert_eq!(alive.error_code, 0);
    }
    for version in 0..=6 {
        let request =
            DescribeGroupsRequest::default().with_groups(vec![text("g").into(), text("h").into()]);
        let request = request.with_include_authorized_operations(version >= 3);
        let described = client.call(version, &request).unwrap();
        let [group, none] = &described.groups[..] else { panic!("{described:?}") };
        assert_eq!((&*group.group_state, group.error_code), ("Stable", 0));
        assert_eq!((&*group.protocol_data, group.members.len()), ("range", 1));
        assert_eq!(&*group.members[0].client_host, "/127.0.0.1");
        assert_eq!(&*group.members[0].member_assignment, b"all");
        assert_eq!(group.authorized_operations > 0, version >= 3);
        assert_eq!(&*none.group_state, "Dead");
        assert_eq!(none.error_code, if version >= 6 { 69 } else { 0 });
    }
    for version in 0..=5 {
        let request = ListGroupsRequest::default();
        let request =
            if version >= 4 { request.with_states_filter(vec![text("stable")]) } else { request };
        let listed = client.call(version, &request).unwrap();
        assert_eq!((listed.error_code, listed.groups.len()), (0, 1));
        assert_eq!(&**listed.groups[0].group_id, "g");
    }
    for version in 0..=2 {
        let groups = vec![text("g").into(), text("unknown").into(), text("g").into()];
        let request = DeleteGroupsRequest::default().with_groups_names(groups);
        let deleted = client.call(version, &request).unwrap();
        let codes: Vec<i16> = deleted.results.iter().map(|result| result.error_code).collect();
        assert_eq!(codes, [68, 69]);
    }
    leave(&mut client, &member);
    let request = DeleteGroupsRequest::default().with_groups_names(vec![text("g").into()]);
    let deleted = client.call(2, &request).unwrap();
    assert_eq!(deleted.results[0].error_code, 0);
}

/// Leaves by every version; it works once.
fn leave(client: &mut RawClient, member: &StrBytes) {
    for version in 0..=5 {
        let request = LeaveGroupRequest::default().with_group_id(text("g").into());
        let request = if version < 3 {
            request.with_member_id(member.clone())
        } else {
            let member = MemberIdentity::default().with_member_id(member.clone());
            request.with_members(vec![member])
        };
        let left = client.call(version, &request).unwrap();
        let code = if version < 3 { left.error_code } else { left.members[0].error_code };
        assert_eq!(code, if version == 0 { 0 } else { 25 }, "v{version}");
    }
}

#[test]
fn every_version_joins_and_syncs() {
    let node = TestNode::with(&[FAST]);
    let mut client = node.connect();
    find(&mut client, "g");
    for version in 0..=9 {
        let group = format!("g{version}");
        let mut joined = client.call(version, &join(&group, "")).unwrap();
        if version >= 4 {
            assert_eq!(joined.error_code, 79);
            let request = join(&group, &joined.member_id);
            joined = client.call(version, &request).unwrap();
        }
        assert_eq!((joined.error_code, joined.generation_id), (0, 1), "v{version}");
        assert_eq!(joined.members.len(), 1);
        let version = version.min(5);
        let mut request = sync(&group, &joined.member_id, 1);
        if version == 5 {
            let missing = client.call(5, &request).unwrap();
            assert_eq!(missing.error_code, 23);
            request.protocol_type = Some(text("consumer"));
            request.protocol_name = Some(text("range"));
        }
        let synced = client.call(version, &request).unwrap();
        assert_eq!((synced.error_code, &*synced.assignment), (0, &b"all"[..]));
    }
}

#[test]
fn a_parked_join_waits_for_others_and_ends_with_its_connection() {
    let node = TestNode::with(&[FAST]);
    let (mut a, mut b) = (node.connect(), node.connect());
    find(&mut a, "g");
    let (first, _) = lead(&mut a, "g");
    let rejected = b.call(5, &join("g", "")).unwrap();
    let second = rejected.member_id;
    b.send(5, &join("g", &second)).unwrap();
    // A waiting request does not block others.
    let beat = HeartbeatRequest::default()
        .with_group_id(text("g").into())
        .with_member_id(first.clone())
        .with_generation_id(1);
    loop {
        let alive = a.call(3, &beat).unwrap();
        if alive.error_code == 27 {
            break;
        }
        assert_eq!(alive.error_code, 0);
    }
    let groups = node.broker.node().groups.clone();
    let parked = || {
        let contexts = groups.contexts();
        let parked = contexts.iter().filter_map(|context| context.read(GroupShard::parked).ok());
        parked.sum::<usize>()
    };
    assert_eq!(parked(), 1);
    drop(b);
    while parked() > 0 {
        thread::yield_now();
    }
    // The member stays, as in Kafka, and comes back over another connection.
    let mut b = node.connect();
    let sent = b.send(5, &join("g", &second)).unwrap();
    let joined = a.call(5, &join("g", &first)).unwrap();
    assert_eq!((joined.error_code, joined.generation_id, joined.members.len()), (0, 2, 2));
    let joined = b.receive::<JoinGroupRequest>(5, sent).unwrap();
    assert_eq!((joined.error_code, joined.generation_id), (0, 2));

    // A parked one gets its response when the broker stops.
    let sent = b.send(3, &sync("g", &second, 2)).unwrap();
    while parked() == 0 {
        thread::yield_now();
    }
    drop(groups);
    let broker = node.broker;
    let stopping = thread::spawn(move || broker.shutdown());
    let synced = b.receive::<SyncGroupRequest>(3, sent).unwrap();
    stopping.join().unwrap();
    assert_eq!(synced.error_code, 16);
}

#[test]
fn pipelined_commits_get_responses_in_order_and_the_last_one_counts() {
    let node = TestNode::start();
    node.create("t", 1, &[]);
    let mut client = node.connect();
    find(&mut client, "g");
    let send = |offset| client.send(8, &commit("g", "t", 0, offset)).unwrap();
    let sent: Vec<_> = (0..200).map(send).collect();
    for id in sent {
        let done = client.receive::<OffsetCommitRequest>(8, id).unwrap();
        assert_eq!(done.topics[0].partitions[0].error_code, 0);
    }
    assert_eq!(committed(&mut client, "g", "t"), 199);
}

#[test]
fn offsets_are_deleted_with_their_topic_or_group() {
    let node = TestNode::start();
    node.create("t", 1, &[]);
    let mut client = node.connect();
    find(&mut client, "g");
    let done = client.call(8, &commit("g", "t", 0, 5)).unwrap();
    assert_eq!(done.topics[0].partitions[0].error_code, 0);
    node.delete("t");
    while committed(&mut client, "g", "t") != -1 {
        thread::yield_now();
    }
    node.create("t", 1, &[]);
    let done = client.call(8, &commit("g", "t", 0, 7)).unwrap();
    assert_eq!(done.topics[0].partitions[0].error_code, 0);

    node.delete("__consumer_offsets");
    let done = client.call(8, &commit("g", "t", 0, 8)).unwrap();
    assert_eq!(done.topics[0].partitions[0].error_code, 16, "nobody coordinates it");
    find(&mut client, "g");
    assert_eq!(committed(&mut client, "g", "t"), -1);
}

/// A page of the admin listener.
fn page(node: &TestNode, path: &str) -> String {
    let mut socket = TcpStream::connect(node.broker.admin_addr().unwrap()).unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).unwrap();
    let mut page = String::new();
    socket.read_to_string(&mut page).unwrap();
    page.split_once("\r\n\r\n").unwrap().1.to_owned()
}

#[test]
fn admin_listener_reports_group_and_lag() {
    let node = TestNode::with(&[FAST, "group.metrics.max=1"]);
    node.create("t", 1, &[]);
    let mut client = node.connect();
    find(&mut client, "g");
    for (at, codec) in [(1_000, Codec::None), (5_000, Codec::Zstd)] {
        let batch = batch_at(at, &["a", "b", "c"], codec, &BatchFields::default());
        append(&mut client, "t", batch);
    }
    let (member, generation) = lead(&mut client, "g");
    // In the middle of a compressed batch.
    let request = commit("g", "t", 0, 4).with_member_id(member.clone());
    let request = request.with_generation_id_or_member_epoch(generation);
    let done = client.call(8, &request).unwrap();
    assert_eq!(done.topics[0].partitions[0].error_code, 0);
    let report: GroupReport = serde_json::from_str(&page(&node, "/groups/g")).unwrap();
    assert_eq!((report.state.as_str(), report.generation), ("Stable", generation));
    assert_eq!(report.members[0].member_id, &*member);
    assert_eq!(report.rebalances.last().unwrap().cause, "member joined");
    let offset = &report.offsets[0];
    assert_eq!((offset.offset, offset.end_offset, offset.lag_records), (4, Some(6), Some(2)));
    // Their timestamps are from 1970, but they arrived just now.
    assert!((0..60_000).contains(&offset.lag_ms.unwrap()), "{offset:?}");

    let done = client.call(8, &commit("h", "t", 0, 6)).unwrap();
    assert_eq!(done.topics[0].partitions[0].error_code, 0);
    let report: GroupReport = serde_json::from_str(&page(&node, "/groups/h")).unwrap();
    assert_eq!((report.lag_records, report.lag_ms, report.state.as_str()), (0, 0, "Empty"));
    let metrics = page(&node, "/metrics");
    for line in [
        "vltava_groups{state=\"Stable\"} 1",
        "vltava_groups{state=\"Empty\"} 1",
        "vltava_group_offset_commits_total 2",
        "vltava_group_rebalances_total 1",
        "vltava_group_members{group=\"g\"} 1",
        "vltava_group_lag_records{group=\"g\"} 2",
        "vltava_group_lag_records{others=\"true\"} 0",
        "vltava_group_coordinator_load_duration_seconds_count 50",
    ] {
        assert!(metrics.contains(line), "{line} not in\n{metrics}");
    }
}
