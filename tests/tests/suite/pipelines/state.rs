//! Kills the process of counting pipelines at random times under load. Each count must exist once and in
//! order, whatever was being read, stored or written; and each record must be in one window.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use vltava_tests::harness::load::{self, Load};
use vltava_tests::harness::{self, Broker, BrokerOptions, Cluster, Failed, Tested, process};
use vltava_tests::numbers::audit::{Counts, PARTITIONS, await_counts, await_windows, read_counts};
use vltava_tests::numbers::{COUNTS, NUMBERS};

use super::crash::one_crash;
use crate::suite::{PIPELINES_BINARY, vltava};

const ROUNDS: u32 = 6;
const NODES: usize = 3;
const SOME: usize = 500;
const PRODUCERS: u32 = 4;
/// A cluster takes three times as long for a record, and each reset counts all of them again.
const CLUSTER_PRODUCERS: u32 = 2;
const DEADLINE: Duration = Duration::from_mins(1);

pub(crate) fn counts_are_exact_through_sigkill() -> Tested {
    let mut random = ChaCha8Rng::seed_from_u64(harness::seed());
    let options = BrokerOptions::new(PIPELINES_BINARY)
        .argument("--counts")
        .set("num.partitions", &PARTITIONS.to_string())
        .stable_port()?;
    let mut broker = Broker::start(options)?;
    let load = Load::start(broker.bootstrap(), &[NUMBERS.to_owned()], PARTITIONS, PRODUCERS)?;
    for _ in 0..harness::rounds(ROUNDS) {
        one_crash(&mut broker, &load, &mut random)
            .and_then(|()| read_counts(broker.bootstrap()).map(drop))?;
    }
    let acknowledged = load.finish()?;
    load::audit(broker.bootstrap(), &[NUMBERS.to_owned()], PARTITIONS, &acknowledged)?;
    await_counts(broker.bootstrap()).and_then(|()| await_windows(broker.bootstrap()))?;
    Ok(())
}

/// The same pipelines on three nodes, which are killed one after the other.
pub(crate) fn counts_are_exact_through_failovers_and_resets() -> Tested {
    let mut cluster = Cluster::start_with(PIPELINES_BINARY, NODES, |options, _| {
        options.argument("--counts").set("num.partitions", &PARTITIONS.to_string())
    })?;
    let load =
        Load::start(&cluster.bootstrap(), &[NUMBERS.to_owned()], PARTITIONS, CLUSTER_PRODUCERS)?;
    load.await_more(SOME, DEADLINE)?;
    for node in 1..=NODES {
        cluster.node(node).kill9()?;
        load.await_more_in_each(SOME as u64 / PARTITIONS as u64)?;
        cluster.node(node).restart()?;
        cluster.await_in_sync(NUMBERS, NODES)?;
        // Nothing is paused, so a resume must not restart anything, here or on other nodes.
        for node in 1..=NODES {
            resume(cluster.node(node).admin(), COUNTS)?;
        }
    }
    let acknowledged = load.finish()?;
    load::audit(&cluster.bootstrap(), &[NUMBERS.to_owned()], PARTITIONS, &acknowledged)?;
    await_counts(&cluster.bootstrap())?;
    await_windows(&cluster.bootstrap())?;
    let (_, counted) = read_counts(&cluster.bootstrap())?;
    let admins: Vec<_> = (1..=NODES).map(|node| cluster.node(node).admin().to_owned()).collect();
    for admin in &admins {
        assert_eq!(kept_as_of(admin)?, counted, "{admin}");
    }
    // A reset on any node makes all of them delete their state and count again, also right after another.
    reset(&admins[NODES - 1], &cluster.bootstrap())?;
    for admin in &admins {
        reset(admin, &cluster.bootstrap())?;
        cluster.await_that(|_| {
            for admin in &admins {
                if kept_as_of(admin)? != counted {
                    return Ok(None);
                }
            }
            Ok(Some(()))
        })?;
    }
    Ok(())
}

/// Each node has only some of the partitions.
pub(crate) fn five_nodes_count_with_three_replicas() -> Tested {
    let cluster = Cluster::start_with(PIPELINES_BINARY, 5, |options, _| {
        options.argument("--counts").set("num.partitions", &PARTITIONS.to_string())
    })?;
    let load =
        Load::start(&cluster.bootstrap(), &[NUMBERS.to_owned()], PARTITIONS, CLUSTER_PRODUCERS)?;
    load.await_more(SOME, DEADLINE)?;
    let acknowledged = load.finish()?;
    load::audit(&cluster.bootstrap(), &[NUMBERS.to_owned()], PARTITIONS, &acknowledged)?;
    await_counts(&cluster.bootstrap())?;
    await_windows(&cluster.bootstrap())
}

/// The counts on all nodes, as reported by one of them.
fn kept_as_of(admin: &str) -> Tested<Counts> {
    let response = request(admin, "GET", &format!("{COUNTS}/stores/counts"))?;
    let response: serde_json::Value = serde_json::from_str(&response)?;
    let kept = response["kept"].as_array().ok_or("no rows")?.iter();
    let count =
        |row: &serde_json::Value| Some((row["key"].as_str()?.to_owned(), row["value"].as_i64()?));
    if response["positions"].as_array().map(Vec::len) != Some(PARTITIONS as usize) {
        return Err(Failed::from(format!("{admin} has not asked all tasks: {response}")));
    }
    Ok(kept.filter_map(count).collect())
}

/// Resets the counting pipeline to the first record.
fn reset(admin: &str, bootstrap: &str) -> Tested {
    let mut command = vltava();
    command.args(["pipeline", "reset", COUNTS, "--to-earliest", "--admin", admin]);
    command.args(["--bootstrap", bootstrap]);
    process::succeed(&mut command, b"", DEADLINE).map(drop)
}

fn resume(admin: &str, pipeline: &str) -> Tested {
    request(admin, "POST", &format!("{pipeline}/resume")).map(drop)
}

/// A node's response about a pipeline.
pub(super) fn request(admin: &str, method: &str, path: &str) -> Tested<String> {
    let mut socket = TcpStream::connect(admin)?;
    let request = format!(
        "{method} /pipelines/{path} HTTP/1.1\r\nhost: {admin}\r\ncontent-type: application/json\r\n\
         content-length: 0\r\nconnection: close\r\n\r\n"
    );
    socket.write_all(request.as_bytes())?;
    let mut response = String::new();
    socket.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").ok_or("no whole response")?;
    if !head.starts_with("HTTP/1.1 200") {
        return Err(Failed::from(format!("{path} at {admin}: {response}")));
    }
    Ok(body.to_owned())
}
