//! Requests that are rejected up front, ListGroups, and hostile sizes.

use bytes::Bytes;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId};

use super::scene::{Scene, play, subscription};
use crate::group::client::{Client, Protocol};
use crate::group::config::PENDING_MEMBERS_MAX;
use crate::group::request::*;
use crate::group::response::GroupResponse;
use crate::group::{CoordinatorShard, Effect, GroupConfig, GroupRequest, Seq, Token};

#[test]
fn empty_group_id_is_rejected_for_membership_requests() {
    play(
        "
        join a group=      => a join INVALID_GROUP_ID
        sync a group=      => a sync INVALID_GROUP_ID
        beat a group=      => a beat INVALID_GROUP_ID
        leave a group=     => leave INVALID_GROUP_ID
        forget t-0 group=  => forget INVALID_GROUP_ID
        offsets - t-0=1 group= => - offsets t-0=NONE
        fetch t-0 group=   => fetch t-0=1
        delete group=      => delete ok
        describe group=    => describe GROUP_ID_NOT_FOUND Group  not found.
        ",
    );
}

#[test]
fn list_groups_applies_filters() {
    play(
        "
        offsets - t-0=1 group=simple => - offsets t-0=NONE
        join a v=3         =>
        list               => list g:PreparingRebalance:consumer simple:Empty:
        +0                 => a joined 1 range leader=a members=a
        list states=empty  => list simple:Empty:
        list states=COMPLETINGREBALANCE => list g:CompletingRebalance:consumer
        list states=Dead   => list
        list types=Classic => list g:CompletingRebalance:consumer simple:Empty:
        list types=consumer => list
        ",
    );
}

#[test]
fn followers_reject_everything() {
    play(
        "
        lose               =>
        join a             => a join NOT_COORDINATOR
        fetch t-0          => fetch NOT_COORDINATOR
        elect              =>
        fetch t-0          => fetch t-0=-1
        ",
    );
}

#[test]
fn fetch_omits_offset_of_earlier_topic_with_same_name() {
    let mut scene = Scene::new(GroupConfig::default());
    let id = |id| TopicId(uuid::Uuid::from_u128(id));
    let topic = |topic_id| ByTopic {
        name: "t".into(),
        topic_id,
        partitions: vec![(PartitionIndex(0), ())],
    };
    let offset = OffsetToCommit {
        offset: Offset(5),
        leader_epoch: LeaderEpoch::NONE,
        metadata: "".into(),
        log_start_offset: Offset::ZERO,
    };
    let commit = OffsetCommitRequest {
        member_id: "".into(),
        instance_id: None,
        generation: -1,
        retention_ms: None,
        knows_group_id_not_found: true,
        restarts_members: false,
        topics: vec![ByTopic {
            name: "t".into(),
            topic_id: id(1),
            partitions: vec![(PartitionIndex(0), offset)],
        }],
    };
    let mut out = Vec::new();
    let commit = ("g".into(), GroupRequest::OffsetCommit(commit));
    scene.shard.handle(Token(0), commit, scene.now, &mut out);
    scene.shard.on_committed(Seq(1), scene.now, &mut out);
    for (token, topic_id, expected) in
        [(1, id(1), 5), (2, TopicId::ZERO, 5), (3, id(2), -1), (4, id(1), 5)]
    {
        let fetch = OffsetFetchRequest {
            topics: Some(vec![topic(topic_id)]),
            require_stable: false,
            member: None,
        };
        let response = ask(&mut scene, token, "g", GroupRequest::OffsetFetch(fetch));
        let GroupResponse::OffsetFetch(topics) = response else {
            panic!("a fetch gets a response");
        };
        assert_eq!(topics[0].partitions[0].1.offset, Offset(expected), "{token}");
    }
}

pub(super) fn join(client_id: &str, metadata: Bytes) -> JoinRequest {
    JoinRequest {
        member_id: "".into(),
        instance_id: None,
        client: Client { id: client_id.into(), host: "/127.0.0.1".into() },
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 10_000,
        protocol_type: "consumer".into(),
        protocols: vec![Protocol { name: "range".into(), metadata }],
        reason: None,
        requires_member_id: true,
        can_skip_assignment: true,
        metadata: std::sync::Arc::default(),
    }
}

/// Sends a request that gets a response at once.
fn ask(scene: &mut Scene, token: u64, group: &str, request: GroupRequest) -> GroupResponse {
    let mut out = Vec::new();
    scene.shard.handle(Token(token), (group.into(), request), scene.now, &mut out);
    let reply = out.into_iter().find_map(|effect| match effect {
        Effect::Reply { response, .. } => Some(response),
        Effect::Append { .. } => None,
    });
    reply.expect("an immediate response")
}

#[test]
fn strings_too_long_for_record_are_rejected() {
    let mut scene = Scene::new(GroupConfig::default());
    let longest = "x".repeat(0x7fff);
    let long = "x".repeat(0x8000);
    let rubbish = Bytes::from_static(b"rubbish");
    let request = join("c", rubbish.clone());
    let response = ask(&mut scene, 0, &long, GroupRequest::Join(request));
    assert_eq!(response, GroupResponse::Failed(ErrorCode::InvalidGroupId));
    let request = join(&long, rubbish.clone());
    let response = ask(&mut scene, 1, "g", GroupRequest::Join(request));
    assert_eq!(response, GroupResponse::Failed(ErrorCode::InvalidRequest));

    // A client id of the maximum length is cut in the member id.
    let request = GroupRequest::Join(join(&longest, rubbish));
    let GroupResponse::Join(response) = ask(&mut scene, 2, &longest, request) else {
        panic!("a join gets a response");
    };
    assert_eq!(response.error, ErrorCode::MemberIdRequired);
    assert_eq!(response.member_id.len(), 255 + "-".len() + 36);
}

#[test]
fn pending_members_are_limited() {
    let mut scene = Scene::new(GroupConfig::default());
    for token in 0..=PENDING_MEMBERS_MAX as u64 {
        let request = GroupRequest::Join(join("c", subscription("t")));
        let GroupResponse::Join(response) = ask(&mut scene, token, "g", request) else {
            panic!("a join gets a response");
        };
        let expected = if token < PENDING_MEMBERS_MAX as u64 {
            ErrorCode::MemberIdRequired
        } else {
            ErrorCode::GroupMaxSizeReached
        };
        assert_eq!(response.error, expected, "{token}");
    }
}

#[test]
fn a_megabyte_of_metadata_reaches_the_leader() {
    let mut scene =
        Scene::new(GroupConfig { initial_rebalance_delay_ms: 0, ..GroupConfig::default() });
    let metadata = Bytes::from(vec![7; 1 << 20]);
    let mut request = join("c", metadata.clone());
    request.requires_member_id = false;
    let mut out = Vec::new();
    let request = ("g".into(), GroupRequest::Join(request));
    scene.shard.handle(Token(0), request, scene.now, &mut out);
    scene.shard.on_time(scene.now, &mut out);
    let Some(Effect::Reply { response: GroupResponse::Join(joined), .. }) = out.pop() else {
        panic!("the join phase is over: {out:?}");
    };
    assert_eq!(joined.members[0].metadata, metadata);
}
