//! The start and the end of a cluster, invalid lines, and what keeps faults away from real brokers.

use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use vltava::dev_node::messages::{Call, Conditions, DiskState, Setup, ToNode};
use vltava_protocol::ids::NodeId;
use vltava_tests::harness::{
    Broker, BrokerOptions, DevCluster, Suite, Tested, eventually, good_client, http, paths,
    process, requests,
};

use super::{rejection, start};
use crate::suite::cli::{COMMAND_DEADLINE, run};
use crate::suite::{BINARY, vltava};

pub(super) fn add(suite: &mut Suite) {
    suite.add(options_apply_and_the_environment_does_not).takes(1, 60);
    suite.add(failed_start_is_the_first_line).takes(1, 60);
    suite.add(invalid_lines_get_an_error_each).takes(1, 60);
    suite.add(every_end_removes_nodes_and_directory).takes(1, 60);
    suite.add(unused_fault_or_crashed_node_fails_the_end).takes(1, 60);
    suite.add(paused_node_dies_with_its_parent).takes(1, 60);
    suite.add(dev_node_rejects_the_directory_of_a_broker).takes(1, 60);
    suite.add(serve_takes_no_faults).takes(1, 60);
}

/// Lines that a cluster with one running node rejects, each with a part of its error.
const INVALID: &[(&str, &str)] = &[
    ("", "not a JSON object"),
    ("kill 1", "not a JSON object"),
    ("[]", "not a JSON object"),
    (r#"{"op":"heal"}{"op":"heal"}"#, "not a JSON object"),
    ("{}", "the field op"),
    (r#"{"op":12}"#, "the field op"),
    (r#"{"op":"explode"}"#, "unknown variant `explode`"),
    (r#"{"op":"close","now":true}"#, "unknown field `now`"),
    (r#"{"op":"heal","timeout_ms":3600001}"#, "timeout_ms must be"),
    (r#"{"op":"heal","timeout_ms":"1"}"#, "timeout_ms must be"),
    (r#"{"op":"kill"}"#, "missing field `node`"),
    (r#"{"op":"kill","node":0}"#, "there is no node 0"),
    (r#"{"op":"kill","node":"1"}"#, "a node is an id"),
    (r#"{"op":"kill","node":{"leader":["orders",-1]}}"#, "a node is an id"),
    (r#"{"op":"kill","node":{"leader":["orders",0],"coordinator":"g"}}"#, "a node is an id"),
    (r#"{"op":"kill","node":{"leader":["other",0]},"timeout_ms":50}"#, "the leader of other-0"),
    (r#"{"op":"kill","node":{"leader":["orders",1]},"timeout_ms":50}"#, "the leader of orders-1"),
    (r#"{"op":"start","node":1}"#, "node 1 is not down"),
    (r#"{"op":"resume","node":1}"#, "node 1 is not paused"),
    (r#"{"op":"cut","node":1,"to":1}"#, "from itself"),
    (r#"{"op":"disk","node":1,"state":"slow"}"#, "unknown variant `slow`"),
    (r#"{"op":"clock","advance_ms":-1}"#, "invalid value"),
    (r#"{"op":"clock","advance_ms":18446744073709551615}"#, "at most"),
    (r#"{"op":"topic","name":"orders"}"#, "already exists"),
    (r#"{"op":"topic","name":"a b"}"#, "cannot create topic a b"),
    (r#"{"op":"topic","name":"t","size":1}"#, "unknown field `size`"),
    (r#"{"op":"topic","name":"t","partitions":0}"#, "invalid value"),
    (r#"{"op":"topic","name":"t","replicas":2}"#, "cannot create topic t"),
    (r#"{"op":"topic","name":"t","settings":{"retention.ms":1}}"#, "expected a string"),
    (r#"{"op":"topic","name":"t","settings":{"no.such.key":"1"}}"#, "no.such.key"),
    (r#"{"op":"fault","api":"produce","do":"lose_response"}"#, "unknown api produce"),
    (r#"{"op":"fault","api":"Fetch","do":"lose_response","after":true}"#, "takes no"),
    (r#"{"op":"fault","api":"Fetch","do":"lose_response","count":0}"#, "invalid value"),
    (r#"{"op":"fault","api":"Fetch","do":"lose_response","node":2}"#, "there is no node 2"),
    (r#"{"op":"fault","api":"Fetch","do":"delay_response"}"#, "needs delay_ms"),
    (r#"{"op":"fault","api":"Fetch","do":"delay_response","delay_ms":3600001}"#, "at most"),
    (r#"{"op":"fault","api":"Fetch","do":"error"}"#, "needs the field error"),
    (r#"{"op":"fault","api":"Fetch","do":"error","error":"NONE"}"#, "unknown error NONE"),
    (r#"{"op":"fault","api":"Metadata","do":"error","error":"CORRUPT_MESSAGE"}"#, "only into"),
    (r#"{"op":"wait","fault":1}"#, "there is no fault 1"),
    (r#"{"op":"wait","fault":1,"node":1}"#, "not both"),
];

fn options_apply_and_the_environment_does_not() -> Tested {
    // It and the ports that follow from it are below those of all other tests.
    let port = (12_400 + std::process::id() % 500).to_string();
    let scratch = paths::fresh("kept")?;
    let mut cluster = DevCluster::start_with(BINARY, 1, |command| {
        command
            .args(["--set", "offsets.topic.num.partitions=2", "--port", &port, "--data-dir"])
            .arg(scratch.path())
            .env("VLTAVA_NUM_PARTITIONS", "many")
    })?;
    assert_eq!(cluster.ready["protocol"], 1);
    assert_eq!(cluster.bootstrap(), format!("127.0.0.1:{port}"));
    assert_eq!(http::request(cluster.field(1, "http"), "GET /subjects", &[], "")?.status, 200);
    cluster.send(json!({"op": "topic", "name": "wide", "partitions": 4}))?;
    for role in ["coordinator", "transaction_coordinator"] {
        cluster.send(json!({"op": "wait", "node": {role: "any"}}))?;
    }
    let topics = requests::metadata_request(&["wide", "__consumer_offsets", "__transaction_state"]);
    let topics = cluster.connect(1)?.call(12, &topics)?.topics;
    assert_eq!(topics.iter().map(|it| it.partitions.len()).collect::<Vec<_>>(), [4, 2, 3]);
    cluster.close()?;
    assert!(scratch.path().join("node-1.log").exists());
    Ok(())
}

fn failed_start_is_the_first_line() -> Tested {
    for (arguments, cause) in [
        (["--set", "num.partitions=many"], "num.partitions"),
        (["--set", "listeners=PLAINTEXT://0.0.0.0:0"], "cannot set listeners"),
        (["--data-dir", env!("CARGO_MANIFEST_DIR")], "it is not empty"),
    ] {
        let output = run(&[&["dev-cluster", "--control"], &arguments[..]].concat(), "")?;
        let line: Value = serde_json::from_str(&output.stdout)?;
        assert!(line["error"].as_str().is_some_and(|it| it.contains(cause)), "{line}");
        assert!(output.stderr.contains(cause) && output.stderr.lines().count() == 1, "{output:?}");
        assert_eq!(output.status.code(), Some(1));
    }
    let output = run(&["dev-cluster", "--control", "--secure"], "")?;
    assert_eq!((output.status.code(), output.stdout.as_str()), (Some(2), ""));
    Ok(())
}

fn invalid_lines_get_an_error_each() -> Tested {
    let mut cluster = start(1)?;
    let padded = |bytes: usize| [br#"{"op":"heal"}"#.as_slice(), &vec![b' '; bytes - 13]].concat();
    let lines = INVALID.iter().map(|(line, cause)| (line.as_bytes().to_vec(), *cause)).chain([
        (b"{\"op\":\"\xff\"}".to_vec(), "not a JSON object"),
        ([br#"{"op":"#.as_slice(), &vec![b'['; 60_000]].concat(), "not a JSON object"),
        (padded(65_537), "at most 65536 bytes"),
        (padded(1 << 20), "at most 65536 bytes"),
    ]);
    for (line, cause) in lines {
        let reply = cluster.send_line(&line)?;
        let line = String::from_utf8_lossy(&line[..line.len().min(100)]);
        assert!(reply.as_ref().is_err_and(|it| it.contains(cause)), "{line}: {reply:?}");
    }
    assert!(cluster.send_line(&padded(65_536))?.is_ok());
    good_client::check(cluster.bootstrap())?;
    for (op, rejected, expected) in [
        ("pause", ["pause", "stop"], "node 1 is paused"),
        ("kill", ["kill", "resume"], "node 1 is down"),
    ] {
        cluster.send(json!({"op": op, "node": 1}))?;
        for op in rejected {
            assert_eq!(rejection(&mut cluster, &json!({"op": op, "node": 1}))?, expected);
        }
    }
    cluster.close()
}

/// The state and the parent of a process, while it exists.
fn stat(pid: u32) -> Option<(String, u32)> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    Some((fields.next()?.to_owned(), fields.next()?.parse().ok()?))
}

fn is_gone(pid: u32) -> bool {
    stat(pid).is_none_or(|(state, _)| state == "Z")
}

/// The process of the only node.
fn node_pid(cluster: &DevCluster) -> Tested<u32> {
    let entries = std::fs::read_dir("/proc")?.flatten();
    let mut pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let child = pids.find(|pid| stat(*pid).is_some_and(|(_, parent)| parent == cluster.pid()));
    Ok(child.ok_or("the node has no process")?)
}

fn signal(pid: u32, signal: Signal) -> Tested {
    Ok(kill_process(Pid::from_raw(pid as i32).ok_or("no process id")?, signal)?)
}

fn every_end_removes_nodes_and_directory() -> Tested {
    for end in ["close", "input", "signal"] {
        let mut cluster = DevCluster::start(BINARY, 1)?;
        let node = node_pid(&cluster)?;
        match end {
            "close" => drop(cluster.send(json!({"op": "close"}))?),
            "input" => cluster.end_input(),
            _ => signal(cluster.pid(), Signal::TERM)?,
        }
        assert_eq!(cluster.await_exit()?.code(), Some(0), "{end}");
        let dir = cluster.ready["data_dir"].as_str().ok_or("no directory")?;
        assert!(is_gone(node) && !Path::new(dir).exists(), "{end}");
    }
    Ok(())
}

fn unused_fault_or_crashed_node_fails_the_end() -> Tested {
    let mut cluster = DevCluster::start(BINARY, 1)?;
    cluster.send(json!({"op": "fault", "api": "EndTxn", "do": "lose_response"}))?;
    let error = rejection(&mut cluster, &json!({"op": "wait", "fault": 1, "timeout_ms": 10}))?;
    assert_eq!(error, "timed out after 10 ms waiting for fault 1: it has fired 0 of 1 times");
    let node = node_pid(&cluster)?;
    signal(node, Signal::KILL)?;
    eventually("the node is down", || {
        Ok(rejection(&mut cluster, &json!({"op": "resume", "node": 1}))? == "node 1 is down")
    })?;
    let error = rejection(&mut cluster, &json!({"op": "close"}))?;
    assert!(error.starts_with("fault 1 (EndTxn) never fired; node 1 has exited"), "{error}");
    assert_eq!(cluster.await_exit()?.code(), Some(1));

    let fault = r#"{"op":"fault","api":"Fetch","do":"lose_response"}"#;
    let output = run(&["dev-cluster", "1", "--control"], fault)?;
    assert_eq!(output.stdout.lines().nth(1), Some(r#"{"ok":true,"fault":1}"#));
    assert_eq!(output.stderr, "vltava: fault 1 (Fetch) never fired\n");
    assert_eq!(output.status.code(), Some(1));
    Ok(())
}

fn paused_node_dies_with_its_parent() -> Tested {
    let mut cluster = DevCluster::start(BINARY, 1)?;
    let node = node_pid(&cluster)?;
    cluster.send(json!({"op": "pause", "node": 1}))?;
    signal(cluster.pid(), Signal::KILL)?;
    eventually("the node is gone", || Ok(is_gone(node)))
}

/// What would make a node unusable.
fn worst_conditions() -> Conditions {
    Conditions { ahead_ms: 30 * 86_400_000, disk: DiskState::Failed, api_keys: vec![0, 1, 3] }
}

fn setup(data_dir: &Path) -> Setup {
    Setup {
        node: NodeId(1),
        data_dir: data_dir.to_owned(),
        kafka_port: 0,
        admin_port: 0,
        http_port: 0,
        peer_port: 0,
        peers: Vec::new(),
        sets: Vec::new(),
        conditions: worst_conditions(),
    }
}

fn dev_node_rejects_the_directory_of_a_broker() -> Tested {
    let mut broker = Broker::start(BrokerOptions::new(BINARY))?;
    broker.terminate()?;
    let mut node = vltava().arg("dev-node").stdin(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut input = node.stdin.take().ok_or("the input is piped")?;
    writeln!(input, "{}", serde_json::to_string(&setup(broker.data_dir()))?)?;
    eventually("dev-node exits", || Ok(node.try_wait()?.is_some()))?;
    let error = String::from_utf8(node.wait_with_output()?.stderr)?;
    assert!(error.ends_with("it was not created by dev-cluster --control\n"), "{error}");
    Ok(())
}

/// Neither an option nor the lines of the two protocols lead to a fault. `security::start` checks the
/// environment, and `tidy` that there is no other way in the code.
fn serve_takes_no_faults() -> Tested {
    let rejected = process::run(vltava().args(["serve", "--control"]), b"", COMMAND_DEADLINE)?;
    assert_eq!(rejected.status.code(), Some(2));

    let scratch = paths::fresh("serve")?;
    let mut command = vltava();
    command.args(["serve", "--listen", "127.0.0.1:0", "--admin", "off", "--until-stdin-ends"]);
    command.arg("--data-dir").arg(scratch.path()).stderr(Stdio::null());
    let mut broker = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let (mut input, output) = broker.stdin.take().zip(broker.stdout.take()).ok_or("not piped")?;
    let lines = [
        serde_json::to_value(setup(scratch.path()))?,
        serde_json::to_value(ToNode::Call { id: 1, call: Call::Apply(worst_conditions()) })?,
        json!({"op": "disk", "node": 1, "state": "failed"}),
        // More than the pipe holds, so the broker has read the other lines when this one is written.
        json!(" ".repeat(1 << 20)),
    ];
    lines.iter().try_for_each(|line| writeln!(input, "{line}"))?;
    let mut output = BufReader::new(output);
    let mut ready = String::new();
    output.read_line(&mut ready)?;
    let address = ready.split(' ').find_map(|word| word.strip_prefix("kafka="));
    good_client::check(address.ok_or("no ready line")?)?;
    drop(input);
    assert_eq!(output.read_to_end(&mut Vec::new())?, 0, "it has replied");
    assert!(broker.wait()?.success());
    Ok(())
}
