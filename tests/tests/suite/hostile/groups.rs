//! Groups and topics of extreme size.

use bytes::Bytes;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    FindCoordinatorRequest, GroupId, HeartbeatRequest, JoinGroupRequest, JoinGroupResponse,
    LeaveGroupRequest, OffsetCommitRequest,
};
use kafka_protocol::protocol::StrBytes;
use vltava_protocol::ErrorCode;
use vltava_tests::harness::{Broker, RawClient, Shared, Suite, Tested, requests, until};

pub(super) fn add(suite: &mut Suite, broker: &Shared<Broker>) {
    suite.add_with(broker, group_id_of_30_kb_is_accepted);
    suite.add_with(broker, member_metadata_of_1_mb_is_accepted);
    suite.add_with(broker, abandoned_joins_block_no_member);
    suite.add_with(broker, topic_with_100_000_partitions_is_policy_violation);
    suite.add_with(broker, request_with_20_000_topics_is_policy_violation);
}

const JOIN_VERSION: i16 = 5;
/// A broker's error codes while its coordinator is being created or loaded.
const NOT_YET: [i16; 3] = [
    ErrorCode::CoordinatorLoadInProgress.code(),
    ErrorCode::CoordinatorNotAvailable.code(),
    ErrorCode::NotCoordinator.code(),
];
const NONE_OR_REBALANCE: [i16; 2] = [ErrorCode::None.code(), ErrorCode::RebalanceInProgress.code()];

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Repeats a request until its group's coordinator is available.
fn coordinated<T>(mut ask: impl FnMut() -> Tested<T>, code: impl Fn(&T) -> i16) -> Tested<T> {
    until("the group has a coordinator", || {
        Ok(Some(ask()?).filter(|response| !NOT_YET.contains(&code(response))))
    })
}

fn find_coordinator(client: &mut RawClient, group: &str) -> Tested {
    let request = FindCoordinatorRequest::default().with_key(text(group));
    let found = coordinated(|| client.call(3, &request), |response| response.error_code)?;
    assert_eq!(found.error_code, 0);
    Ok(())
}

fn join_request(group: &str, member: &StrBytes, metadata: Bytes) -> JoinGroupRequest {
    let protocol = JoinGroupRequestProtocol::default()
        .with_name(StrBytes::from_static_str("range"))
        .with_metadata(metadata);
    JoinGroupRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_session_timeout_ms(10_000)
        .with_rebalance_timeout_ms(10_000)
        .with_member_id(member.clone())
        .with_protocol_type(StrBytes::from_static_str("consumer"))
        .with_protocols(vec![protocol])
}

/// Joins like a new member: first to get an id, then with it.
fn join(client: &mut RawClient, group: &str, metadata: &Bytes) -> Tested<JoinGroupResponse> {
    find_coordinator(client, group)?;
    let first = join_request(group, &StrBytes::default(), metadata.clone());
    let response =
        coordinated(|| client.call(JOIN_VERSION, &first), |response| response.error_code)?;
    assert_eq!(response.error_code, ErrorCode::MemberIdRequired.code());
    client.call(JOIN_VERSION, &join_request(group, &response.member_id, metadata.clone()))
}

fn leave(client: &mut RawClient, group: &str, member: &StrBytes) -> Tested {
    let member = MemberIdentity::default().with_member_id(member.clone());
    let request =
        LeaveGroupRequest::default().with_group_id(GroupId(text(group))).with_members(vec![member]);
    assert_eq!(client.call(3, &request)?.error_code, 0);
    Ok(())
}

/// Group ids can be as long as any string in the protocol; this one is a bit shorter.
fn group_id_of_30_kb_is_accepted(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let group = requests::unique(&"g".repeat(30_000));
    let joined = join(&mut client, &group, &Bytes::from_static(b"m"))?;
    assert_eq!((joined.error_code, joined.generation_id), (0, 1));
    let heartbeat = HeartbeatRequest::default()
        .with_group_id(GroupId(text(&group)))
        .with_generation_id(1)
        .with_member_id(joined.member_id.clone());
    let beat = client.call(3, &heartbeat)?.error_code;
    assert!(NONE_OR_REBALANCE.contains(&beat), "{beat}");
    leave(&mut client, &group, &joined.member_id)?;
    // The same for offsets of a group without members.
    let topic = requests::create_topic(&mut client, "long-group", 1, &[])?;
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(7);
    let topic = OffsetCommitRequestTopic::default()
        .with_name(requests::topic_name(&topic))
        .with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(text(&group)))
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic]);
    let committed = client.call(7, &request)?;
    assert_eq!(committed.topics[0].partitions[0].error_code, 0);
    Ok(())
}

/// Many members, each with a subscription of 1 MB: all are served, and their memory is released when they
/// leave.
fn member_metadata_of_1_mb_is_accepted(broker: &Broker) -> Tested {
    let metadata = Bytes::from(vec![7; 1_000_000]);
    let group = requests::unique("large-members");
    let bootstrap = broker.bootstrap();
    let member = || -> Tested<(RawClient, JoinGroupResponse)> {
        let mut client = RawClient::connect(bootstrap)?;
        let joined = join(&mut client, &group, &metadata)?;
        Ok((client, joined))
    };
    let members = std::thread::scope(|scope| {
        let joining: Vec<_> = (0..10).map(|_| scope.spawn(member)).collect();
        let joined = joining.into_iter().map(|member| member.join().map_err(|_| "it panicked")?);
        joined.collect::<Tested<Vec<_>>>()
    })?;
    for (mut client, joined) in members {
        // In one generation, or on a slow machine in several.
        assert!(NONE_OR_REBALANCE.contains(&joined.error_code), "{}", joined.error_code);
        leave(&mut client, &group, &joined.member_id)?;
    }
    if let Some(resident) = broker.resident_bytes()? {
        assert!(resident <= super::RESIDENT_BYTES_MAX, "members cost {resident} bytes");
    }
    Ok(())
}

/// Members that join and disconnect before they get a response.
fn abandoned_joins_block_no_member(broker: &Broker) -> Tested {
    let group = requests::unique("vanishing");
    for _ in 0..200 {
        let mut client = RawClient::connect(broker.bootstrap())?;
        client.send(JOIN_VERSION, &join_request(&group, &StrBytes::default(), Bytes::new()))?;
        let id = StrBytes::from_static_str("nobody");
        client.send(JOIN_VERSION, &join_request(&group, &id, Bytes::from(vec![1; 10_000])))?;
    }
    // For a member that stays, the group works like a new one.
    let mut client = RawClient::connect(broker.bootstrap())?;
    let joined = join(&mut client, &group, &Bytes::from_static(b"m"))?;
    assert_eq!(joined.error_code, 0);
    leave(&mut client, &group, &joined.member_id)
}

/// More partitions than a controller creates at once (`ReplicationControlManager`).
fn topic_with_100_000_partitions_is_policy_violation(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let name = requests::unique("hundred-thousand");
    let request = requests::create_topic_request(&name, 100_000, &[]);
    let response = client.call(5, &request)?;
    assert_eq!(response.topics[0].error_code, ErrorCode::PolicyViolation.code());
    Ok(())
}

fn request_with_20_000_topics_is_policy_violation(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let name = requests::unique("many");
    let mut request = requests::create_topic_request(&name, 1, &[]);
    let one = request.topics[0].clone();
    request.topics.extend(
        (1..20_000).map(|at| one.clone().with_name(requests::topic_name(&format!("{name}-{at}")))),
    );
    let response = client.call(5, &request)?;
    assert_eq!(response.topics.len(), 20_000);
    assert!(response.topics.iter().all(|it| it.error_code == ErrorCode::PolicyViolation.code()));
    Ok(())
}
