//! What an orchestrator relies on: the admin port during the start, `/ready`, and `--stop-timeout`.

use std::process::Command;
use std::thread;

use rustix::process::Signal;
use vltava_tests::harness::broker::stable_port;
use vltava_tests::harness::http::request;
use vltava_tests::harness::{
    Broker, BrokerOptions, Cluster, RawBatch, RawClient, Suite, Tested, eventually, now_ms,
    process, requests,
};

use super::{NODES, TIMEOUT};
use crate::suite::{BINARY, vltava};

const WAITING: &str = "waiting to stop";
/// The end of the warning of a node that stops while it is needed.
const FORCED: &str = "stopping although partitions may become unavailable";

pub(super) fn add(suite: &mut Suite) {
    suite.add(admin_port_names_the_missing_founders).takes(2, 30);
    suite.add(start_that_waits_for_the_disk_logs_its_stage).takes(11, 1).extended();
    suite.add(removed_node_is_not_ready).takes(2, 30);
    suite.add(nodes_that_get_sigterm_together_keep_the_majority).takes(8, 30);
    suite.add(node_that_catches_up_is_not_ready_and_delays_stops).takes(8, 30);
    suite.add(wait_to_stop_ends_at_the_timeout_or_with_sigint).takes(6, 30);
}

/// Three nodes that are ready, and a topic with one partition.
fn start(stop_timeout: &str) -> Tested<(Cluster, String)> {
    let mut cluster = Cluster::start_with(BINARY, NODES, |options, _| {
        options.environment("VLTAVA_STOP_TIMEOUT", stop_timeout)
    })?;
    let topic = cluster.await_that(|cluster| {
        let mut client = RawClient::connect(&cluster.bootstrap())?;
        let topic = requests::create_topic(&mut client, "orders", 1, &[])?;
        Ok((cluster.partitions(&topic)?[0].replica_nodes.len() == NODES).then_some(topic))
    })?;
    (1..=NODES).try_for_each(|node| await_response(cluster.node(node).admin(), 200, "ready"))?;
    Ok((cluster, topic))
}

/// Waits until `/ready` responds with this status and line.
pub(super) fn await_response(admin: &str, status: u16, line: &str) -> Tested {
    eventually(&format!("{admin}/ready responds with {status} {line}"), || {
        let response = request(admin, "GET /ready", &[], "");
        Ok(response.is_ok_and(|it| it.status == status && it.body == format!("{line}\n")))
    })
}

fn await_log(broker: &Broker, text: &str) -> Tested {
    eventually(&format!("the log has `{text}`"), || Ok(broker.stderr()?.contains(text)))
}

/// Appends a batch with `acks=all`.
fn produce(cluster: &Cluster, topic: &str, bytes: usize) -> Tested {
    cluster.await_that(|cluster| {
        let mut leader = requests::leader(&cluster.bootstrap(), topic, 0)?;
        let batch = RawBatch::of_size(bytes, now_ms()).encode();
        let response = requests::produce(&mut leader, topic, batch)?;
        Ok((response.error_code == 0).then_some(()))
    })
}

fn admin_port_names_the_missing_founders() -> Tested {
    let (unused, one, two) = (stable_port()?, stable_port()?, stable_port()?);
    // As in a pod, the node has an address of its own, and the default admin port.
    let [high, low] = unused.to_be_bytes();
    let host = format!("127.{high}.{low}.1");
    let admin = format!("{host}:9644");
    let peers = format!("0=127.0.0.1:{one},1=127.0.0.1:{two}");
    let options = |node| {
        let options = BrokerOptions::new(BINARY).environment("VLTAVA_PEERS", &peers);
        options.environment("VLTAVA_NODE_ID", node)
    };
    let probe =
        || process::run(vltava().args(["health", "--ready", "--admin", &admin]), b"", TIMEOUT);
    let (_first, _second) = thread::scope(|scope| {
        let first = scope.spawn(|| Broker::start(options("0").admin(&admin)));
        let reason = "waiting for nodes that are unreachable, or have different --peers: 1";
        await_response(&admin, 503, reason)?;
        assert_eq!(request(&admin, "GET /health", &[], "")?.status, 503);
        let rejected = probe()?;
        assert!(
            rejected.status.code() == Some(1) && rejected.stderr.contains(reason),
            "{rejected:?}"
        );
        let mut in_pod = vltava();
        in_pod.arg("health").env("VLTAVA_BOOTSTRAP", format!("{host}:{unused}"));
        let failed = process::run(&mut in_pod, b"", TIMEOUT)?;
        assert!(failed.status.code() == Some(1) && failed.stderr.contains(reason), "{failed:?}");
        let second = Broker::start(options("1"))?;
        Tested::Ok((first.join().map_err(|_| "a start panicked")??, second))
    })?;
    await_response(&admin, 200, "ready")?;
    assert_eq!(probe()?.stdout, "ready\n");
    Ok(())
}

/// A file of the data directory is a pipe, so reading it blocks the thread of the start, as a slow disk does.
fn start_that_waits_for_the_disk_logs_its_stage() -> Tested {
    let mut broker = Broker::prepare(BrokerOptions::new(BINARY))?;
    std::fs::create_dir(broker.data_dir())?;
    process::succeed(
        Command::new("mkfifo").arg(broker.data_dir().join("streams.at-work")),
        b"",
        TIMEOUT,
    )?;
    let line = r#"the node is still starting stage="recovering the data directory""#;
    broker.restart_until_logged(line)
}

/// Of two nodes, one stops at once, and the other one when the first is back. All three stop together.
fn nodes_that_get_sigterm_together_keep_the_majority() -> Tested {
    let (mut cluster, topic) = start("10m")?;
    for node in [2, 3] {
        cluster.node(node).signal(Signal::TERM)?;
    }
    eventually("a node stops", || {
        Ok(!cluster.node(2).is_running()? || !cluster.node(3).is_running()?)
    })?;
    let (first, second) = if cluster.node(2).is_running()? { (3, 2) } else { (2, 3) };
    await_log(cluster.node(second), WAITING)?;
    cluster.node(second).signal(Signal::TERM)?;
    produce(&cluster, &topic, 100)?;
    assert_eq!(request(cluster.node(second).admin(), "GET /ready", &[], "")?.status, 200);
    cluster.node(first).restart()?;
    assert!(cluster.node(second).await_exit()?.success());
    produce(&cluster, &topic, 100)?;
    cluster.node(second).restart()?;
    (1..=NODES).try_for_each(|node| cluster.node(node).signal(Signal::TERM))?;
    for node in 1..=NODES {
        assert!(cluster.node(node).await_exit()?.success());
        assert!(!cluster.node(node).stderr()?.contains(FORCED));
    }
    Ok(())
}

/// A node has lost its disk. It gets the metadata in seconds, but the topic would take minutes.
fn node_that_catches_up_is_not_ready_and_delays_stops() -> Tested {
    let (mut cluster, topic) = start("10m")?;
    let throttle = |cluster: &Cluster, rate: u32| {
        let mut command = vltava();
        command.args(["config", "alter", "cluster", "--bootstrap", &cluster.bootstrap(), "--set"]);
        command.arg(format!("leader.replication.throttled.rate={rate}"));
        process::succeed(&mut command, b"", TIMEOUT).map(drop)
    };
    (0..3).try_for_each(|_| produce(&cluster, &topic, 900_000))?;
    throttle(&cluster, 5_000)?;
    cluster.node(3).wipe()?;
    cluster.node(3).restart()?;
    await_response(cluster.node(3).admin(), 503, "1 replica is catching up")?;
    let leader = cluster.leader(&topic, 0)?;
    let follower = 3 - leader;
    cluster.node(follower).signal(Signal::TERM)?;
    await_log(cluster.node(follower), &format!("first={topic}-0"))?;
    throttle(&cluster, 100_000_000)?;
    assert!(cluster.node(follower).is_running()?);
    assert_eq!(request(cluster.node(3).admin(), "GET /ready", &[], "")?.status, 503);
    // The new rate does not end the pause after the leader's last chunk.
    cluster.node(leader).restart()?;
    await_response(cluster.node(3).admin(), 200, "ready")?;
    assert!(cluster.node(follower).await_exit()?.success());
    produce(&cluster, &topic, 100)
}

fn wait_to_stop_ends_at_the_timeout_or_with_sigint() -> Tested {
    let (mut cluster, _) = start("1s")?;
    cluster.node(1).kill9()?;
    assert!(cluster.node(2).terminate()?.success());
    await_log(cluster.node(2), &format!("the stop timeout has passed: {FORCED}"))?;
    let ready = request(cluster.node(3).admin(), "GET /ready", &[], "")?;
    assert_eq!(ready.status, 200, "also without a majority");
    cluster.node(2).next_environment("VLTAVA_STOP_TIMEOUT", "10m");
    cluster.node(2).restart()?;
    let broker = cluster.node(2);
    let before = broker.stderr()?.len();
    broker.signal(Signal::TERM)?;
    eventually("it waits again", || Ok(broker.stderr()?[before..].contains(WAITING)))?;
    // A SIGINT right after the first signal counts as a repetition of it.
    eventually("SIGINT ends the wait", || {
        let has_ended = broker.stderr()?.contains(&format!("SIGINT: {FORCED}"));
        if !has_ended {
            broker.signal(Signal::INT)?;
        }
        Ok(has_ended)
    })?;
    broker.await_exit().map(drop)
}

fn removed_node_is_not_ready() -> Tested {
    let (mut cluster, _) = start("0s")?;
    let bootstrap = cluster.bootstrap();
    for step in ["drain", "remove"] {
        let mut command = vltava();
        command.args(["cluster", step, "3", "--bootstrap", &bootstrap]);
        process::succeed(&mut command, b"", TIMEOUT)?;
    }
    await_response(cluster.node(3).admin(), 503, "this node was removed from the cluster")?;
    await_response(cluster.node(1).admin(), 200, "ready")
}
