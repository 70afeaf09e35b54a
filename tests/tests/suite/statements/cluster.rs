//! Statements on three nodes, of which one after the other is killed.

use std::thread;

use serde_json::{Value, json};
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{Cluster, Tested};

use super::{REBUILT, SUMS, await_sums, create_topic, order, topics};
use crate::suite::BINARY;

const NODES: usize = 3;

fn start() -> Tested<Cluster> {
    let mut cluster = Cluster::start(BINARY, NODES)?;
    create_topic(&cluster.bootstrap(), "orders")?;
    cluster.await_in_sync("orders", NODES)?;
    cluster.await_coordinators()?;
    sql(&mut cluster, 1).run(SUMS)?;
    Ok(cluster)
}

fn sql(cluster: &mut Cluster, node: usize) -> Sql {
    Sql::at(cluster.node(node).admin())
}

fn await_true(cluster: &Cluster, holds: impl Fn() -> Tested<bool>) -> Tested {
    cluster.await_that(|_| Ok(holds()?.then_some(())))
}

/// Starts a node again, and waits until the cluster can lose another one.
pub(crate) fn bring_back(cluster: &mut Cluster, node: usize) -> Tested {
    cluster.node(node).restart()?;
    cluster.await_that(|cluster| {
        let mut all = topics(&cluster.bootstrap())?;
        all.push("__consumer_offsets".to_owned());
        for topic in all {
            if cluster
                .partitions(&topic)?
                .iter()
                .any(|it| it.isr_nodes.len() < it.replica_nodes.len())
            {
                return Ok(None);
            }
        }
        Ok(Some(()))
    })
}

pub(super) fn sums_are_exact_through_sigkill_and_on_a_new_node() -> Tested {
    let mut cluster = start()?;
    let bootstrap = cluster.bootstrap();
    for node in 1..=NODES {
        order(&bootstrap, "ada", 1)?;
        cluster.node(node).kill9()?;
        order(&bootstrap, &format!("customer-{node}"), 10)?;
        await_sums(&bootstrap, str::to_owned)?;
        bring_back(&mut cluster, node)?;
    }
    let new = cluster.join()?;
    let at_new = sql(&mut cluster, new);
    await_true(&cluster, || {
        Ok(at_new.runs("sums", SUMS)? && at_new.report("sums")?["runs_on"] == json!([1, 2, 3, 4]))
    })?;
    order(&bootstrap, "ada", 100)?;
    await_sums(&bootstrap, str::to_owned)
}

/// Each node is killed once during a rebuild and once during a drop, so one of them is the one that does the
/// work. It is killed as soon as another node knows of the change.
pub(super) fn drop_and_rebuild_complete_after_sigkill() -> Tested {
    let mut cluster = start()?;
    let bootstrap = cluster.bootstrap();
    for node in 1..=NODES {
        let other = sql(&mut cluster, node % NODES + 1);
        order(&bootstrap, "Ada", 1)?;
        order(&bootstrap, "ada", 2)?;
        other.run(REBUILT)?;
        cluster.node(node).kill9()?;
        order(&bootstrap, "ADA", 4)?;
        bring_back(&mut cluster, node)?;
        await_true(&cluster, || other.runs("sums", REBUILT))?;
        await_sums(&bootstrap, str::to_lowercase)?;

        let dropping = other.clone();
        // It may report that the drop is not complete yet.
        let command =
            thread::spawn(move || dropping.send("DROP PIPELINE sums", &Value::Null).is_ok());
        await_true(&cluster, || {
            Ok(other.report("sums")?["state"] == "dropping" || command.is_finished())
        })?;
        cluster.node(node).kill9()?;
        command.join().map_err(|_| "the command has panicked")?;
        await_true(&cluster, || Ok(other.report("sums")?.is_null()))?;
        bring_back(&mut cluster, node)?;
        await_true(&cluster, || Ok(topics(&bootstrap)? == ["orders", "sums.errors", "totals"]))?;
        other.run(&REBUILT.replace(" REBUILD", ""))?;
        order(&bootstrap, "bob", 8)?;
        await_sums(&bootstrap, str::to_lowercase)?;
    }
    Ok(())
}
