//! A request that waits or streams does not outlast its permission or its login.

use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{
    GroupId, HeartbeatRequest, JoinGroupRequest, LeaveGroupRequest, ShareFetchRequest,
    ShareGroupHeartbeatRequest,
};
use vltava_tests::harness::http::Stream;
use vltava_tests::harness::{
    Broker, RawBatch, RawClient, Shared, Suite, Tested, eventually, now_ms, requests,
};

use super::pages::{Listener, basic, request_as};
use super::permissions::{GROUP, READ, Rules, TOPIC, WRITE};
use super::{PASSWORD, connect_as, delete_user, new_user, text};

pub(super) fn add(suite: &mut Suite, broker: &Shared<Broker>) {
    suite.add_with(broker, http_stream_ends_when_its_user_is_deleted).takes(1, 30);
    suite
        .add_with(broker, waiting_http_read_gets_nothing_after_its_permission_is_revoked)
        .takes(1, 30);
    suite
        .add_with(broker, waiting_share_fetch_gets_nothing_after_its_permission_is_revoked)
        .takes(1, 30);
    suite
        .add_with(broker, waiting_join_gets_no_members_after_its_permission_is_revoked)
        .takes(1, 30);
}

const WAIT_MS: i32 = 30_000;

fn http_stream_ends_when_its_user_is_deleted(broker: &Broker) -> Tested {
    let admin = &mut RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(admin, "streamed", 1, &[])?;
    let user = new_user(broker)?;
    Rules::of(broker, &user)?.allow(TOPIC, WRITE)?;
    let credentials = basic(&user, PASSWORD);
    let clusters = request_as(broker, Listener::Rest, "GET /v3/clusters", &credentials)?.json()?;
    let cluster = clusters["data"][0]["cluster_id"].as_str().ok_or("no cluster id")?;
    let line = format!("POST /v3/clusters/{cluster}/topics/{topic}/records");
    let headers = [
        ("authorization", credentials.as_str()),
        ("content-type", "application/json"),
        ("transfer-encoding", "chunked"),
    ];
    let mut stream = Stream::open(broker.http()?, &line, &headers)?;
    assert_eq!(stream.head()?.0, 200);
    stream.send("{}")?;
    assert!(stream.piece()?.contains(r#""error_code":200"#));

    delete_user(broker, &user)?;
    let response = stream.send("{}").and_then(|()| stream.piece());
    assert!(response.is_err(), "the stream continues: {response:?}");
    assert_eq!(requests::fetch(admin, &topic, 0)?.high_watermark, 1);
    Ok(())
}

fn waiting_http_read_gets_nothing_after_its_permission_is_revoked(broker: &Broker) -> Tested {
    let admin = &mut RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(admin, "awaited", 1, &[])?;
    let user = new_user(broker)?;
    let mut rules = Rules::of(broker, &user)?;
    rules.allow(TOPIC, READ)?;
    let credentials = basic(&user, PASSWORD);
    let line = format!("GET /topics/{topic}/partitions/0/records?offset=0");
    assert_eq!(request_as(broker, Listener::Rest, &line, &credentials)?.status, 200);
    let line = format!("{line}&wait_ms={WAIT_MS}");
    let waiting = Stream::open(broker.http()?, &line, &[("authorization", &credentials)])?;

    rules.clear()?;
    requests::produce(admin, &topic, RawBatch::of(1, now_ms()).encode())?;
    let response = waiting.response()?;
    assert_eq!(response.status, 404, "{}", response.body);
    Ok(())
}

fn waiting_share_fetch_gets_nothing_after_its_permission_is_revoked(broker: &Broker) -> Tested {
    for (resource, rejection) in [(TOPIC, 29), (GROUP, 30)] {
        let user = new_user(broker)?;
        let admin = &mut RawClient::connect(broker.bootstrap())?;
        let name = requests::create_topic(admin, "queue", 1, &[])?;
        requests::coordinator(broker.bootstrap(), &name)?;
        let mut rules = Rules::of(broker, &user)?;
        rules.allow(TOPIC, READ)?;
        rules.allow(GROUP, READ)?;
        let client = &mut connect_as(broker, &user)?;
        let join = ShareGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text(&name)))
            .with_member_id(text("member"))
            .with_subscribed_topic_names(Some(vec![requests::topic_name(&name)]));
        eventually("the member has joined", || Ok(client.call(1, &join)?.error_code == 0))?;
        let topic = FetchTopic::default()
            .with_topic_id(requests::topic_id(admin, &name)?)
            .with_partitions(vec![FetchPartition::default()]);
        let fetch = ShareFetchRequest::default()
            .with_group_id(Some(GroupId(text(&name))))
            .with_member_id(Some(text("member")))
            .with_max_bytes(1 << 20)
            .with_max_records(10)
            .with_topics(vec![topic]);
        assert_eq!(client.call(1, &fetch)?.error_code, 0);
        let waiting =
            client.send(1, &fetch.with_share_session_epoch(1).with_max_wait_ms(WAIT_MS))?;

        rules.deny(resource, READ)?;
        requests::produce(admin, &name, RawBatch::of(1, now_ms()).encode())?;
        let response = client.receive::<ShareFetchRequest>(1, waiting)?;
        let partition = response.responses.iter().flat_map(|topic| &topic.partitions).next();
        assert_eq!(partition.map_or(response.error_code, |it| it.error_code), rejection);
        assert!(partition.is_none_or(|it| it.acquired_records.is_empty()), "{response:?}");
    }
    Ok(())
}

fn waiting_join_gets_no_members_after_its_permission_is_revoked(broker: &Broker) -> Tested {
    const REBALANCE_IN_PROGRESS: i16 = 27;
    let user = new_user(broker)?;
    let name = requests::unique("joined");
    let first = &mut requests::coordinator(broker.bootstrap(), &name)?;
    let group = GroupId(text(&name));
    let mut rules = Rules::of(broker, &user)?;
    rules.allow(GROUP, READ)?;
    let join = JoinGroupRequest::default()
        .with_group_id(group.clone())
        .with_session_timeout_ms(WAIT_MS)
        .with_rebalance_timeout_ms(WAIT_MS)
        .with_protocol_type(text("any"))
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(text("any"))]);
    let joined = first.call(3, &join)?;
    assert_eq!(joined.error_code, 0);
    let second = &mut connect_as(broker, &user)?;
    let waiting = second.send(3, &join)?;
    let heartbeat = HeartbeatRequest::default()
        .with_group_id(group.clone())
        .with_member_id(joined.member_id.clone())
        .with_generation_id(joined.generation_id);
    eventually("the second member waits", || {
        Ok(first.call(2, &heartbeat)?.error_code == REBALANCE_IN_PROGRESS)
    })?;

    rules.clear()?;
    let leave = LeaveGroupRequest::default().with_group_id(group).with_member_id(joined.member_id);
    assert_eq!(first.call(2, &leave)?.error_code, 0);
    let response = second.receive::<JoinGroupRequest>(3, waiting)?;
    assert_eq!((response.error_code, response.members.len()), (30, 0));
    Ok(())
}
