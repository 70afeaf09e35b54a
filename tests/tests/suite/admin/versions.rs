//! The newest versions of administrative APIs, byte by byte.

use bytes::{BufMut, Bytes};
use kafka_protocol::messages::{ApiKey, ApiVersionsResponse, DescribeClusterRequest};
use kafka_protocol::protocol::Decodable;
use vltava_protocol::ErrorCode;
use vltava_tests::harness::{
    Broker, BrokerOptions, RawClient, Shared, Suite, Tested, eventually, raw, requests,
};

use super::calls::{self, BROKER};
use super::log_dirs;
use crate::suite::BINARY;

pub(super) fn add(suite: &mut Suite, broker: &Shared<Broker>) {
    suite.add_with(broker, client_that_expects_another_node_must_bootstrap_again);
    suite.add_with(broker, deleted_group_has_no_error_message);
    suite.add_with(broker, transactional_commit_names_topics_by_id);
}

/// Sends a request of a flexible version, and returns the response after its correlation id.
fn call(broker: &Broker, api: ApiKey, version: i16, body: &[u8]) -> Tested<Bytes> {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let mut frame = raw::header(api as i16, version, 7, 2)?;
    frame.put_slice(body);
    client.send_frame(&frame)?;
    Ok(client.read_frame()?.ok_or("connection closed instead of a response")?.split_off(4))
}

/// A short compact string.
fn text(text: Option<&str>) -> Vec<u8> {
    text.map_or(vec![0], |text| [&[text.len() as u8 + 1], text.as_bytes()].concat())
}

fn client_that_expects_another_node_must_bootstrap_again(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let cluster = client.call(0, &DescribeClusterRequest::default())?.cluster_id;
    for (cluster, node, expected) in [
        (None, -1_i32, ErrorCode::None),
        (Some(&*cluster), 1, ErrorCode::None),
        (Some(&*cluster), 2, ErrorCode::RebootstrapRequired),
        (Some("another"), 1, ErrorCode::RebootstrapRequired),
        (Some(&*cluster), -1, ErrorCode::InvalidRequest),
        (None, 1, ErrorCode::InvalidRequest),
    ] {
        let body = [b"\x02a\x021", &text(cluster)[..], &node.to_be_bytes(), b"\0"].concat();
        let mut response = call(broker, ApiKey::ApiVersions, 5, &body)?;
        let response = ApiVersionsResponse::decode(&mut response, 4)?;
        assert_eq!(response.error_code, expected.code(), "{cluster:?} {node}");
        assert_eq!(response.api_keys.is_empty(), !expected.is_none(), "{cluster:?} {node}");
    }
    Ok(())
}

fn deleted_group_has_no_error_message(broker: &Broker) -> Tested {
    let name = requests::unique("missing");
    let group = text(Some(&name));
    let body = [b"\x02", &group[..], b"\0"].concat();
    // GROUP_ID_NOT_FOUND, null, and the tagged fields of the group and of the response.
    let expected = [b"\0\0\0\0\0\x02", &group[..], b"\0\x45\0\0\0"].concat();
    eventually("the coordinator reports that the group does not exist", || {
        let has_coordinator = requests::coordinator(broker.bootstrap(), &name).is_ok();
        Ok(has_coordinator && call(broker, ApiKey::DeleteGroups, 3, &body)? == expected)
    })
}

fn transactional_commit_names_topics_by_id(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "by-id", 1, &[])?;
    let known = requests::topic_id(&mut client, &topic)?.into_bytes();
    for (id, code) in
        [(known, ErrorCode::UnknownTopicOrPartition), ([7; 16], ErrorCode::UnknownTopicId)]
    {
        // Producer, epoch and generation; no member; then offset 0 for partition 9.
        let head = [&b"\x02t\x02g"[..], &[0; 14], b"\x01\0\x02"].concat();
        let body = [&head[..], &id, b"\x02\0\0\0\x09", &[0; 16]].concat();
        let code = code.code().to_be_bytes();
        let expected = [&b"\0\0\0\0\0\x02"[..], &id, b"\x02\0\0\0\x09", &code, &[0; 3]].concat();
        assert_eq!(call(broker, ApiKey::TxnOffsetCommit, 6, &body)?, expected);
    }
    Ok(())
}

pub(super) fn drained_node_is_cordoned() -> Tested {
    for (drained, is_cordoned, altered) in [
        ("2", 0, ErrorCode::UnknownTopicOrPartition),
        ("1", 1, ErrorCode::InvalidReplicaAssignment),
    ] {
        let broker = Broker::start(BrokerOptions::new(BINARY).set("cluster.drain.nodes", drained))?;
        let response = call(&broker, ApiKey::DescribeLogDirs, 5, b"\0\0")?;
        // Only the tagged fields of the directory and of the response follow.
        assert!(response.ends_with(&[is_cordoned, 0, 0]), "{response:?}");
        let mut client = RawClient::connect(broker.bootstrap())?;
        let own = log_dirs::own_path(&mut client)?.ok_or("no directory")?;
        assert_eq!(log_dirs::alter(&mut client, 2, &[&own], "missing", 0)?, [altered.code()]);
    }
    Ok(())
}

pub(super) fn contradictory_setting_leaves_a_node_drained() -> Tested {
    let mut broker = Broker::start(BrokerOptions::new(BINARY))?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    calls::set(&mut client, BROKER, "", "cluster.drain.nodes", "1")?;
    calls::set(&mut client, BROKER, "", "log.cleaner.max.compaction.lag.ms", "1000")?;
    broker.terminate()?;
    broker.next_options(|options| options.set("log.cleaner.min.compaction.lag.ms", "2000"));
    broker.restart()?;
    let response = call(&broker, ApiKey::DescribeLogDirs, 5, b"\0\0")?;
    assert!(response.ends_with(&[1, 0, 0]), "the node is not cordoned: {response:?}");
    assert!(broker.stderr()?.contains("ignoring the dynamic settings that contradict each other"));
    Ok(())
}
