//! Version negotiation, and the responses to unsupported or malformed requests.

use std::io::{Read, Write};
use std::net::TcpStream;

use vltava_kit::eventually;
use vltava_kit::requests::topic_name;
use vltava_protocol::messages::create_topics_request::CreatableTopic;
use vltava_protocol::messages::metadata_request::MetadataRequestTopic;
use vltava_protocol::messages::{
    ApiKey, ApiVersionsRequest, CreateTopicsRequest, InitProducerIdRequest, MetadataRequest,
    StrBytes, TransactionalId,
};

use crate::node::TestNode;

#[test]
fn api_versions_lists_what_is_served() {
    let node = TestNode::start();
    let mut client = node.connect();
    for version in 0..=4 {
        let request = ApiVersionsRequest::default();
        let request = if version >= 3 {
            request
                .with_client_software_name(StrBytes::from_static_str("wire"))
                .with_client_software_version(StrBytes::from_static_str("1.0"))
        } else {
            request
        };
        let response = client.call(version, &request).unwrap();
        assert_eq!(response.error_code, 0);
        let range = |key: ApiKey| {
            let api = response.api_keys.iter().find(|api| api.api_key == key as i16).unwrap();
            (api.min_version, api.max_version)
        };
        assert_eq!(range(ApiKey::Produce), (0, 13));
        assert_eq!(range(ApiKey::Fetch), (4, 18));
        assert_eq!(range(ApiKey::ListOffsets), (1, 11));
        assert_eq!(range(ApiKey::ApiVersions), (0, 5));
    }
}

#[test]
fn an_unknown_version_of_api_versions_gets_a_response_in_version_0() {
    let node = TestNode::start();
    let mut client = node.connect();
    // Key 18, version 99, correlation id 7: the rest must not be parsed.
    client.send_bytes(&[0, 0, 0, 10, 0, 18, 0, 99, 0, 0, 0, 7, 0xff, 0xff]).unwrap();
    let frame = client.read_frame().unwrap().unwrap();
    assert_eq!(frame[..], [0, 0, 0, 7, 0, 35, 0, 0, 0, 1, 0, 18, 0, 0, 0, 5]);
    let response = client.call(0, &ApiVersionsRequest::default()).unwrap();
    assert_eq!(response.error_code, 0, "the connection lives on");
}

#[test]
fn invalid_software_name_is_rejected() {
    let node = TestNode::start();
    let mut client = node.connect();
    let request = ApiVersionsRequest::default()
        .with_client_software_name(StrBytes::from_static_str("no name"))
        .with_client_software_version(StrBytes::from_static_str("1"));
    let response = client.call(3, &request).unwrap();
    assert_eq!((response.error_code, response.api_keys.len()), (42, 0));
}

#[test]
fn unsupported_or_malformed_request_closes_the_connection() {
    let node = TestNode::start();
    for bytes in [
        &[0, 0, 0, 10, 0, 4, 0, 0, 0, 0, 0, 1, 0xff, 0xff][..], // LeaderAndIsr, gone
        &[0, 0, 0, 10, 0, 0, 0, 2, 0, 0, 0, 1, 0xff, 0xff],     // Produce 2: advertised only
        &[0, 0, 0, 10, 0, 1, 0, 19, 0, 0, 0, 1, 0xff, 0xff],    // Fetch 19, not invented
        &[0, 0, 0, 10, 0, 52, 0, 0, 0, 0, 0, 1, 0xff, 0xff],    // Vote: known, never ours
        &[0, 0, 0, 4, 0, 3, 0, 1],                              // half a header
        &[0, 0, 0, 14, 0, 1, 0, 4, 0, 0, 0, 1, 0xff, 0xff, 1, 2, 3, 4], // half a Fetch
        // OffsetForLeaderEpoch 2 with 2^31-1 topics
        &[0, 0, 0, 14, 0, 23, 0, 2, 0, 0, 0, 1, 0xff, 0xff, 0x7f, 0xff, 0xff, 0xff],
        &[0xff, 0xff, 0xff, 0xff],
        &[0, 0, 0, 0],
        &[0x7f, 0xff, 0xff, 0xff],
        b"GET / HTTP/1.1\r\n\r\n",
    ] {
        let mut client = node.connect();
        client.send_bytes(bytes).unwrap();
        client.expect_closed().unwrap();
    }
    let mut client = node.connect();
    let response = client.call(0, &ApiVersionsRequest::default()).unwrap();
    assert_eq!(response.error_code, 0, "others are served all the while");
}

#[test]
fn creation_completes_after_its_request_times_out() {
    let node = TestNode::start();
    let mut client = node.connect();
    // Whether or not the millisecond is enough, the topic is created, without a later change to trigger it.
    for at in 0..5 {
        let topic = format!("t{at}");
        let creation = CreatableTopic::default()
            .with_name(topic_name(&topic))
            .with_num_partitions(20)
            .with_replication_factor(1);
        let request = CreateTopicsRequest::default().with_topics(vec![creation]).with_timeout_ms(1);
        let response = client.call(7, &request).unwrap();
        assert!([0, 7].contains(&response.topics[0].error_code), "{response:?}");
        let asked = MetadataRequestTopic::default().with_name(Some(topic_name(&topic)));
        let request = MetadataRequest::default().with_topics(Some(vec![asked]));
        let request = request.with_allow_auto_topic_creation(false);
        let exists = || Ok(client.call(9, &request)?.topics[0].error_code == 0);
        eventually("the topic exists", exists).unwrap();
    }
}

#[test]
fn producer_ids_are_never_given_twice() {
    let node = TestNode::start();
    let mut given = std::collections::HashSet::new();
    for _ in 0..3 {
        let mut client = node.connect();
        for version in 0..=5 {
            let request = InitProducerIdRequest::default().with_transactional_id(None);
            let response = client.call(version, &request).unwrap();
            assert_eq!((response.error_code, response.producer_epoch), (0, 0));
            assert!(given.insert(response.producer_id.0), "{}", response.producer_id.0);
        }
    }
    let mut client = node.connect();
    for (id, code) in [("", 42), ("t", 16)] {
        let id = Some(TransactionalId(StrBytes::from_static_str(id)));
        let request = InitProducerIdRequest::default()
            .with_transactional_id(id)
            .with_transaction_timeout_ms(1000);
        let response = client.call(4, &request).unwrap();
        assert_eq!((response.error_code, response.producer_id.0), (code, -1));
    }
}

#[test]
fn admin_listener_reports_request_metrics() {
    let node = TestNode::start();
    let mut client = node.connect();
    client.call(0, &ApiVersionsRequest::default()).unwrap();
    for (path, wanted) in
        [("/health", "ok\n"), ("/metrics", "vltava_requests_total{api=\"ApiVersions\"} 1\n")]
    {
        let mut socket = TcpStream::connect(node.broker.admin_addr().unwrap()).unwrap();
        let request =
            format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
        socket.write_all(request.as_bytes()).unwrap();
        let mut page = String::new();
        socket.read_to_string(&mut page).unwrap();
        assert!(page.contains(wanted), "{wanted} not in\n{page}");
    }
}

#[test]
fn shutdown_ends_connections_and_long_polls() {
    let node = TestNode::start();
    node.create("t", 1, &[]);
    let mut client = node.connect();
    let request = crate::fetch::request(&[("t", 0, 0)]).with_max_wait_ms(600_000).with_min_bytes(1);
    client.send(11, &request).unwrap();
    let began = std::time::Instant::now();
    // Whether or not the request has started, the connection closes at once.
    node.broker.shutdown();
    assert!(began.elapsed() < std::time::Duration::from_mins(1));
}
