//! A broken node or a careless operator cannot damage a cluster.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Stdio;

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetCommitRequest};
use serde_json::{Value, json};
use vltava_protocol::ErrorCode;
use vltava_tests::harness::broker::{stable_address, stable_port};
use vltava_tests::harness::{
    Broker, BrokerOptions, Cluster, RawBatch, RawClient, Tested, eventually, members, now_ms,
    process, requests,
};

use super::rollout::await_response;
use super::{NODES, TIMEOUT, copied};
use crate::suite::{BINARY, vltava};

/// Higher than any valid epoch.
const ABSURD: u64 = 1 << 62;

/// The special value for the earliest offset in ListOffsets.
const EARLIEST: i64 = -2;

/// The requests that these tests send, with their numbers on the wire.
#[derive(Clone, Copy, Debug)]
enum PeerApi {
    DescribeNode = 0,
    Heartbeat = 2,
    AppendMetadata = 3,
    DiscardMetadata = 5,
    ConsolePipelines = 32,
    ConsoleOutputs = 33,
    PipelineRequest = 34,
    ConsoleCharts = 38,
    ConsoleBrowse = 39,
    ConsoleTransactions = 40,
    ConsoleGroups = 41,
    ConsoleNode = 42,
    ConsoleAlerts = 43,
    ChangeGroup = 44,
    AnnounceStop = 45,
    ConsoleMeasure = 46,
    AbortTransaction = 47,
    ConsoleLogBounds = 48,
    ReportReplicas = 50,
    AwaitStable = 68,
    ReachOffsets = 69,
}

/// Connects to a node as `from`, and sends a request if the connection is for requests.
fn connect(
    address: &str,
    from: &Value,
    purpose: &Value,
    request: Option<(PeerApi, &Value)>,
) -> Tested<Value> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let version = vltava_replication::codec::FRAME_VERSION;
    let hello = json!({ "from": from, "purpose": purpose, "versions": [version, version] });
    stream.write_all(b"VLTV")?;
    let mut response = Value::Null;
    let request = request.map(|(api, request)| {
        let by = json!({ "principal": "System:node", "host": "127.0.0.1" });
        let call = json!({ "by": by, "request": request });
        [&[api as u8], call.to_string().as_bytes()].concat()
    });
    for text in [Some(hello.to_string().into_bytes()), request].into_iter().flatten() {
        stream.write_all(&[&(text.len() as u32).to_be_bytes(), text.as_slice()].concat())?;
        let mut length = [0; 4];
        stream.read_exact(&mut length)?;
        let mut bytes = vec![0; u32::from_be_bytes(length) as usize];
        stream.read_exact(&mut bytes)?;
        response = serde_json::from_slice(&bytes)?;
    }
    Ok(response)
}

fn ask(address: &str, from: &Value, api: PeerApi, request: &Value) -> Tested<Value> {
    connect(address, from, &json!("Requests"), Some((api, request)))
}

/// An unknown node sends invalid requests, and so does one that pretends to be another node.
pub(crate) fn invalid_peer_requests_stop_no_node() -> Tested {
    let mut cluster = Cluster::start(BINARY, NODES)?;
    let addresses: Vec<_> = (1..=NODES).map(|node| cluster.peer_address(node).to_owned()).collect();
    let identity = |node: i32, directory_id: &str, cluster_id: &str| {
        json!({ "cluster_id": cluster_id, "node": node, "directory_id": directory_id, "broker_epoch": 1,
                "directory_epoch": 1, "address": "", "crashes": [] })
    };
    let unknown = identity(77, "x", "");
    let reported = ask(&addresses[0], &unknown, PeerApi::DescribeNode, &Value::Null)?;
    let reported = &reported["Ok"];
    let cluster_id = reported["cluster_id"].as_str().ok_or("a cluster has an id")?;
    let directory_ids: Vec<_> = (0..NODES)
        .map(|at| reported["controllers"][at]["directory_id"].as_str().unwrap_or_default())
        .collect();
    let outsider = identity(77, "x", cluster_id);
    let second = identity(2, directory_ids[1], cluster_id);

    let frames = connect(&addresses[0], &outsider, &json!({ "Frames": "Control" }), None)?;
    assert!(frames.get("Refused").is_some(), "{frames}");
    let heartbeat = |at: usize, epoch: &Value| {
        json!({ "directory_id": directory_ids[at], "directory_epoch": epoch, "replica": at + 1,
                "is_full": false, "keys": { "secrets": [], "authorities": [] } })
    };
    let absurd = json!(ABSURD);
    for from in [&outsider, &second] {
        for (api, request) in
            [(PeerApi::Heartbeat, heartbeat(0, &absurd)), (PeerApi::DiscardMetadata, Value::Null)]
        {
            for address in [&addresses[0], &addresses[2]] {
                let response = ask(address, from, api, &request)?;
                assert!(response.get("Err").is_some(), "{api:?}: {response}");
            }
        }
    }
    for (api, request) in extreme_requests() {
        let invalid = json!([[[-1]]]);
        for (from, request, key) in
            [(&outsider, &request, "Err"), (&second, &invalid, "Err"), (&second, &request, "Ok")]
        {
            let response = ask(&addresses[0], from, api, request)?;
            assert!(response.get(key).is_some(), "{api:?}: {response}");
        }
    }
    impossible_changes(&addresses[0], &outsider, &second)?;
    // A node may report this epoch for itself, but it is ignored: the node's real epoch is still accepted
    // later.
    let ok = json!({ "Ok": "Ok" });
    let response = ask(&addresses[2], &second, PeerApi::Heartbeat, &heartbeat(1, &absurd))?;
    assert_eq!(response, ok);
    let welcome = connect(&addresses[1], &unknown, &json!("Requests"), None)?;
    let epoch = &welcome["Welcome"]["node"]["directory_epoch"];
    let response = ask(&addresses[2], &second, PeerApi::Heartbeat, &heartbeat(1, epoch))?;
    assert_eq!(response, ok, "{welcome}");

    // The metadata leader rejects a record that would stop all nodes.
    let record = json!({ "TopicDeleted": { "id": "AAAAAAAAAAAAAAAAAAAAAQ" } });
    let append = |at: i64, address: &str| {
        let request = json!({ "at": at, "records": [record] });
        ask(address, &second, PeerApi::AppendMetadata, &request)
    };
    cluster.await_that(|_| {
        for address in &addresses {
            let behind = append(0, address)?;
            let Some(end) = behind["Ok"]["Behind"]["end"].as_i64() else { continue };
            let rejected = append(end, address)?;
            let code = rejected["Err"]["code"].as_i64();
            return Ok((code == Some(ErrorCode::InvalidRecord.code().into())).then_some(()));
        }
        Ok(None)
    })?;

    for node in 1..=NODES {
        cluster.metrics(node)?;
        let bootstrap = cluster.node(node).bootstrap().to_owned();
        cluster.await_that(|_| {
            requests::create_topic(&mut RawClient::connect(&bootstrap)?, "well", 3, &[]).map(Some)
        })?;
    }
    Ok(())
}

/// Changes that can be decoded are rejected: from an outsider as such, and from a member for their content.
fn impossible_changes(address: &str, outsider: &Value, member: &Value) -> Tested {
    let reset = json!({ "Reset": { "__consumer_offsets": [[-1, i64::MIN]] } });
    for (api, request) in [
        (PeerApi::ChangeGroup, json!({ "group": "", "change": reset })),
        (PeerApi::ChangeGroup, json!({ "group": "x".repeat(100_000), "change": "Delete" })),
        (PeerApi::AbortTransaction, json!({ "id": "", "started": i64::MIN })),
    ] {
        let code =
            |from: &Value| Tested::Ok(ask(address, from, api, &request)?["Err"]["code"].as_i64());
        assert_eq!(code(outsider)?, Some(ErrorCode::InvalidRequest.code().into()), "{api:?}");
        let undecodable = i64::from(ErrorCode::UnsupportedVersion.code());
        assert!(code(member)?.is_some_and(|code| code != undecodable), "{api:?}");
    }
    Ok(())
}

/// Requests that can be decoded, with extreme values.
fn extreme_requests() -> Vec<(PeerApi, Value)> {
    let id = json!({ "producer": i64::MIN, "epoch": -1, "sequence": i32::MIN });
    let effect = |kind: &str| {
        let output = json!({ "topic": "__consumer_offsets", "partition": 0, "id": id });
        json!(["\0", { "node": "", "kind": kind, "output": output }])
    };
    let span = json!({ "start_ms": i64::MAX, "step_ms": 10_000, "points": u64::MAX });
    let (topic, statement) =
        ("AAAAAAAAAAAAAAAAAAAAAQ", json!({ "name": "", "revision": i64::MIN }));
    let task = json!({ "statement": statement, "partition": -1, "ends": [[topic, i64::MAX]] });
    vec![
        (
            PeerApi::AwaitStable,
            json!({ "ends": [[[topic, -1], i64::MAX], [[topic, 0], i64::MIN]] }),
        ),
        (PeerApi::ReachOffsets, json!({ "tasks": [task], "hold_ms": u32::MAX })),
        (PeerApi::ConsolePipelines, json!({ "name": "x".repeat(100_000) })),
        (PeerApi::ConsoleOutputs, json!([effect("written"), effect("passed")])),
        (PeerApi::ConsoleCharts, json!({ "key": u64::MAX, "span": span })),
        (PeerApi::ConsoleNode, Value::Null),
        (PeerApi::ReportReplicas, Value::Null),
        (PeerApi::ConsoleMeasure, json!({ "marks": [[1, i64::MIN]] })),
        (
            PeerApi::ConsoleBrowse,
            json!({ "topic": "AAAAAAAAAAAAAAAAAAAAAA", "positions": [[0, { "Before": i64::MIN }]],
                    "reading": "Follow", "is_committed": false, "limit": u64::MAX, "value_bytes": 0 }),
        ),
        (PeerApi::ConsoleGroups, json!({ "filter": "x".repeat(100_000) })),
        (PeerApi::ConsoleTransactions, json!({ "Named": "" })),
        (PeerApi::ConsoleLogBounds, json!({ "partitions": [["", -1]], "time": i64::MIN })),
        (PeerApi::ConsoleAlerts, json!({ "digest": u64::MAX, "ledger": [] })),
        (PeerApi::AnnounceStop, json!({ "is_stopping": false })),
        (PeerApi::PipelineRequest, json!({ "name": "", "action": "Pause" })),
    ]
}

/// A new machine is configured as node 2, which exists already.
pub(crate) fn duplicate_node_id_is_rejected() -> Tested {
    let mut cluster = Cluster::start(BINARY, NODES)?;
    let data = tempfile::tempdir()?;
    let peers = format!("127.0.0.1:{}", stable_port()?);
    let mut another = vltava();
    another
        .args(["serve", "--node-id", "2", "--join", cluster.peer_address(1)])
        .args(["--listen", "127.0.0.1:0", "--admin", "off", "--listen-peers", &peers])
        .arg("--data-dir")
        .arg(data.path())
        .stdin(Stdio::null());
    let rejected = process::run(&mut another, b"", TIMEOUT)?;
    let expected =
        format!("node 2 is already running at {}: choose another id", cluster.peer_address(2));
    assert!(!rejected.status.success() && rejected.stderr.contains(&expected), "{rejected:?}");

    // It is not accepted while the real node 2 restarts, either.
    let log = data.path().with_extension("log");
    cluster.node(2).kill9()?;
    #[allow(clippy::disallowed_methods)] // Not a broker's file.
    let errors = std::fs::File::create(&log)?;
    let mut another = another.stderr(errors).spawn()?;
    let printed = cluster.await_that(|_| {
        let printed = std::fs::read_to_string(&log)?;
        Ok(printed.contains("its id stays reserved").then_some(printed))
    });
    let back = cluster.node(2).restart();
    let ended = another.wait()?;
    std::fs::remove_file(&log)?;
    printed?;
    back?;
    assert!(!ended.success(), "{ended}");
    Ok(())
}

/// A clone of a node's machine starts while the original runs. It would acknowledge records in its copies of
/// the partitions with a single replica.
pub(crate) fn clone_of_a_running_node_serves_no_client() -> Tested {
    let mut cluster = Cluster::start(BINARY, NODES)?;
    cluster.node(3).terminate()?;
    let copy = copied(cluster.node(3))?;
    cluster.node(3).restart()?;
    let admin = stable_address()?;
    let options = BrokerOptions::new(BINARY).argument("--node-id").argument("3");
    let options = options.joining(cluster.peer_address(1), &stable_address()?);
    let mut clone = Broker::prepare(options.data_dir(&copy).admin(&admin))?;
    // Its first start has the same broker epoch as the original, and its second one a higher one.
    for _ in 0..2 {
        clone.begin_restart()?;
        await_response(&admin, 503, "waiting until no other process runs with this node's id")?;
    }
    await_response(cluster.node(3).admin(), 200, "ready")
}

/// Starts the nodes from 2 on, which listen for other nodes at `addresses`.
fn join_as_voters(members: &str, addresses: &[String]) -> Tested<Vec<Broker>> {
    let others = (2..).zip(addresses).map(|(node, address): (usize, _)| {
        let options = BrokerOptions::new(BINARY).argument("--node-id").argument(&node.to_string());
        Broker::start(options.joining(members, address))
    });
    let others = others.collect::<Tested<Vec<_>>>()?;
    eventually("all nodes are voters", || {
        let mut status = vltava();
        status.args(["cluster", "status", "--bootstrap", others[0].bootstrap()]);
        let status = process::run(&mut status, b"", TIMEOUT)?.stdout;
        let is_voter = |line: &&str| line.ends_with(" voter") || line.ends_with(" leader");
        Ok(status.lines().filter(is_voter).count() == NODES)
    })?;
    Ok(others)
}

/// The first node returns with a copy from the time when it was alone, and rejects the others.
pub(crate) fn copy_from_before_the_cluster_grew_stops_no_other_node() -> Tested {
    let addresses = Cluster::peer_addresses(NODES)?;
    let members = addresses.join(",");
    let mut first = Broker::start(BrokerOptions::new(BINARY).stable_port()?)?;
    first.terminate()?;
    let copy = copied(&first)?;
    first.next_joining(&members, &addresses[0]);
    first.restart()?;
    let mut others = join_as_voters(&members, &addresses[1..])?;
    requests::create_topic(&mut RawClient::connect(first.bootstrap())?, "grown", 1, &[])?;
    first.terminate()?;
    let options = BrokerOptions::new(BINARY).data_dir(&copy);
    let rejected = Broker::start(options.clone().joining(&members, &addresses[0]));
    let reason = rejected.err().and_then(|it| it.message().map(str::to_owned)).unwrap_or_default();
    assert!(reason.contains("an outdated copy of its data"), "{reason}");
    // Without their addresses, the copy cannot ask the other nodes.
    let _outdated = Broker::start(options.joining(&addresses[0], &addresses[0]))?;
    // This finding appears after several checks of their membership.
    eventually("the other nodes report the rejection", || {
        for other in &mut others {
            assert!(other.is_running()?, "{}", other.stderr_tail());
        }
        let logs = others.iter().map(Broker::stderr).collect::<Tested<String>>()?;
        Ok(logs.contains("Other nodes reject node"))
    })
}

/// A single broker grows into a cluster, and then loses its disk. All nodes have the same `--join`, which
/// also names the node itself and one that does not exist.
pub(crate) fn first_node_of_a_grown_cluster_rejoins_with_an_empty_disk() -> Tested {
    let address = |_| Ok(format!("127.0.0.1:{}", stable_port()?));
    let addresses = (0..=NODES).map(address).collect::<Tested<Vec<_>>>()?;
    let members = addresses.join(",");
    let metadata = |broker: &Broker| {
        RawClient::connect(broker.bootstrap())?.call(12, &requests::metadata_request(&[]))
    };
    let mut first = Broker::start(BrokerOptions::new(BINARY).stable_port()?)?;
    let cluster_id = metadata(&first)?.cluster_id;
    first.terminate()?;
    first.next_joining(&members, &addresses[1]);
    first.restart()?;
    let _others = join_as_voters(&members, &addresses[2..])?;
    // After one more change of the metadata, a majority knows the new voters.
    requests::create_topic(&mut RawClient::connect(first.bootstrap())?, "grown", 1, &[])?;

    first.kill9()?;
    first.wipe()?;
    // The operator's shell names client settings that were on the lost disk.
    let settings = first.data_dir().join("admin.properties").display().to_string();
    first.next_environment("VLTAVA_COMMAND_CONFIG", &settings);
    first.restart()?;
    assert_eq!(metadata(&first)?.cluster_id, cluster_id);
    Ok(())
}

/// A node starts with a clock that is eight days ahead, and leads partitions. Only records above the size
/// limit may be deleted.
pub(crate) fn wrong_clock_deletes_nothing() -> Tested {
    let often = |options: BrokerOptions, _| options.set("log.retention.check.interval.ms", "300");
    let mut cluster = Cluster::start_with(BINARY, NODES, often)?;
    let mut client = RawClient::connect(&cluster.bootstrap())?;
    let kept = requests::create_topic(&mut client, "kept", 3, &[])?;
    let small = requests::create_topic(&mut client, "small", 3, &[])?;
    for topic in [&kept, &small] {
        for (mut leader, index) in
            requests::leaders(&cluster.bootstrap(), topic, 3)?.into_iter().zip(0..)
        {
            let records = RawBatch::of(1, now_ms()).encode();
            let request = requests::produce_request(topic, index, -1, records);
            let response = leader.call(requests::PRODUCE_VERSION, &request)?;
            assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
        }
        cluster.await_in_sync(topic, NODES)?;
    }
    cluster.node(1).terminate()?;
    cluster.node(1).next_environment("VLTAVA_CLOCK_AHEAD_MS", "691200000");
    cluster.node(1).restart()?;
    let bootstrap = cluster.node(2).bootstrap().to_owned();
    let command = |words: &[&str]| {
        let mut command = vltava();
        process::succeed(command.args(words).args(["--bootstrap", &bootstrap]), b"", TIMEOUT)
    };
    cluster.await_in_sync(&kept, NODES)?;
    let led = |cluster: &Cluster, topic: &str| {
        command(&["cluster", "balance"])?;
        let partitions = cluster.partitions(topic)?;
        Tested::Ok(partitions.iter().position(|partition| partition.leader_id.0 == 1))
    };
    let by_it = cluster.await_that(|cluster| led(cluster, &kept))?;
    let small_by_it = cluster.await_that(|cluster| led(cluster, &small))?;
    command(&["config", "alter", "topic", &small, "--set", "retention.bytes=0"])?;
    let start = |topic: &str, index: usize| {
        let mut leader = requests::leaders(&bootstrap, topic, 3)?.remove(index);
        let index = index as i32;
        let request = requests::list_offsets_request(topic, index..index + 1, EARLIEST);
        Tested::Ok(leader.call(7, &request)?.topics[0].partitions[0].offset)
    };
    cluster.await_that(|_| Ok((start(&small, small_by_it)? > 0).then_some(())))?;
    assert_eq!(start(&kept, by_it)?, 0, "deleted by a wrong clock");
    let status = command(&["cluster", "status"])?.stdout;
    assert!(status.contains("The clock of node 1 differs"), "{status}");
    assert!(!status.contains("No problems"), "{status}");
    Ok(())
}

/// Node 1 starts with a clock that is 30 days behind, and is then corrected. The offsets that it stores must
/// not look expired to the next coordinator.
pub(crate) fn corrected_clock_deletes_no_offsets() -> Tested {
    const MONTH_MS: i64 = 30 * 86_400_000;
    let mut cluster = Cluster::start_with(BINARY, NODES, |options, node| {
        let error_ms = if node == 1 { MONTH_MS } else { 0 };
        options
            .set("offsets.topic.num.partitions", "3")
            .set("offsets.retention.check.interval.ms", "100")
            .environment("VLTAVA_CLOCK_AHEAD_MS", &(-error_ms).to_string())
            .environment("VLTAVA_CLOCK_JUMP_MS", &error_ms.to_string())
    })?;
    let [first, second] = [1, 2].map(|node| cluster.node(node).bootstrap().to_owned());
    let mut client = RawClient::connect(&second)?;
    let kept = requests::create_topic(&mut client, "kept", 1, &[])?;
    let brief = requests::create_topic(&mut client, "brief", 1, &[])?;
    cluster.await_coordinators()?;
    let group = cluster.await_that(|_| {
        // One group for each partition of `__consumer_offsets`.
        for group in ["A", "B", "C"] {
            if commit(&mut RawClient::connect(&first)?, group, &kept, -1)? {
                return Ok(Some(group));
            }
        }
        let mut balance = vltava();
        balance.args(["cluster", "balance", "--bootstrap", &second]);
        process::succeed(&mut balance, b"", TIMEOUT).map(|_| None)
    })?;
    cluster.node(1).terminate()?;
    cluster.node(1).restart()?;

    // When this offset is gone, the next coordinator has checked the group for expiry.
    cluster.await_that(|_| {
        let mut coordinator = requests::coordinator(&second, group)?;
        Ok(commit(&mut coordinator, group, &brief, 1)?.then_some(()))
    })?;
    let offset = |topic: &str| members::committed_offset(&second, group, topic);
    cluster.await_that(|_| Ok((offset(&brief)? == -1).then_some(())))?;
    assert_eq!(offset(&kept)?, 7, "deleted because of a wrong clock");
    Ok(())
}

/// Commits offset 7 of partition 0, and returns whether that succeeded. A retention of -1 is the default.
fn commit(
    client: &mut RawClient,
    group: &'static str,
    topic: &str,
    retention_ms: i64,
) -> Tested<bool> {
    let offsets = OffsetCommitRequestTopic::default()
        .with_name(requests::topic_name(topic))
        .with_partitions(vec![OffsetCommitRequestPartition::default().with_committed_offset(7)]);
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(group.into()))
        .with_retention_time_ms(retention_ms)
        .with_topics(vec![offsets]);
    // Later versions have no retention time.
    Ok(client.call(4, &request)?.topics[0].partitions[0].error_code == 0)
}
