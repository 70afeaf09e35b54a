//! Extends tiered topics and takes a restore point after each step of an upgrade from release 1.1. So each
//! release reads the remote segments of the other one, and continues its backup.

use std::ops::Range;

use serde_json::Value;
use vltava_tests::harness::{Broker, BrokerOptions, Cluster, Release, Tested, process};

use super::steps::{STEPS, Step};
use super::{NODES, TIMEOUT};
use crate::suite::BINARY;
use crate::suite::backup::{Cli, directory, point_id, start_with, with_store};
use crate::suite::tiering::topic::{EARLIEST_LOCAL, Topic};

/// The tiered topics. Each one prefers another node as its leader, which uploads its records.
const TOPICS: [(&str, [i32; NODES]); NODES] =
    [("one", [1, 2, 3]), ("two", [2, 3, 1]), ("three", [3, 1, 2])];
/// The records that each topic gets in a round, and how many of them stay local until the next round.
const RECORDS: i64 = 30;
const LOCAL_RECORDS: i64 = 3;
/// The rounds whose points are restored in the end: before the first step, with different releases, after the
/// rollback, before finalizing, and after the last step.
const RESTORED_ROUNDS: [usize; 5] = [0, 2, 7, 10, STEPS.len()];

pub(super) fn backups_and_tiered_topics_stay_readable() -> Tested {
    let (_store, url) = directory()?;
    let (mut cluster, cli) = start_with(NODES, &url, |options| Release::Second.options(options))?;
    for (name, nodes) in TOPICS {
        Topic::create(&cli, name, 1)?;
        cluster.await_in_sync(name, NODES)?;
        cluster.reassign(name, &nodes)?;
    }
    let mut points: Vec<String> = Vec::new();
    for (round, step) in [None].into_iter().chain(STEPS.map(Some)).enumerate() {
        if matches!(step, Some(Step::Finalize)) {
            // A restore also reads the newest point, so release 1.1 cannot use this store afterwards.
            restore(&url, &points[round - 1], round - 1, Release::Second)?;
        }
        step.map_or(Ok(()), |step| step.apply(&mut cluster, Release::Second))?;
        await_preferred_leaders(&cluster, &cli)?;
        let Range { start, end } = offsets(round);
        for (name, _) in TOPICS {
            let topic = Topic { cli: &cli, name };
            topic.write(0, start..end - LOCAL_RECORDS)?;
            topic.offload()?;
            topic.write(0, end - LOCAL_RECORDS..end)?;
        }
        check_topics(&cli, round)?;
        points.push(take_point(&cluster, &cli)?);
    }
    drop(cluster);
    cli.run("backup verify --from URL --remote")?;
    RESTORED_ROUNDS
        .into_iter()
        .try_for_each(|round| restore(&url, &points[round], round, Release::Current))
}

/// The offsets of the records that a round writes.
fn offsets(round: usize) -> Range<i64> {
    let start = RECORDS * round as i64;
    start..start + RECORDS
}

fn await_preferred_leaders(cluster: &Cluster, cli: &Cli) -> Tested {
    cluster.await_that(|cluster| {
        process::succeed(&mut cli.command("cluster balance"), b"", TIMEOUT)?;
        for (name, nodes) in TOPICS {
            if cluster.leader(name, 0)? as i32 != nodes[0] {
                return Ok(None);
            }
        }
        Ok(Some(()))
    })
}

/// Returns the id of a complete point. A request may fail while leaders move.
fn take_point(cluster: &Cluster, cli: &Cli) -> Tested<String> {
    cluster.await_that(|_| {
        let output = process::succeed(&mut cli.command("backup now --json"), b"", TIMEOUT)?;
        point_id(&serde_json::from_str::<Value>(&output.stdout)?).map(Some)
    })
}

/// Checks that each topic has the records up to a round, of which the first ones are only remote.
fn check_topics(cli: &Cli, round: usize) -> Tested {
    TOPICS.into_iter().try_for_each(|(name, _)| {
        let topic = Topic { cli, name };
        assert!(topic.offset(EARLIEST_LOCAL)? > 0, "{name} has all records on its disk");
        topic.expect_records(0..offsets(round).end)
    })
}

/// Restores the point of a round on one node, with the command of that node's release.
fn restore(url: &str, point: &str, round: usize, release: Release) -> Tested {
    let broker = Broker::start(release.options(with_store(BrokerOptions::new(BINARY), url)))?;
    let mut command = process::isolated(release.real_binary().unwrap_or_else(|| BINARY.into()));
    command.args(["restore", "start", "--from", url, "--at", point, "--admin", broker.admin()]);
    process::succeed(&mut command, b"", TIMEOUT)?;
    check_topics(&Cli { bootstrap: broker.bootstrap().to_owned(), url: url.to_owned() }, round)
}
