//! Nodes with different programs: each node responds for the pipelines of all.

use std::time::Duration;

use serde_json::{Value, json};
use vltava_tests::harness::http::request;
use vltava_tests::harness::{Cluster, RawBatch, Tested, load, now_ms, process, requests};
use vltava_tests::numbers::{COUNTED, COUNTS, NUMBERS, SECONDS};

use crate::suite::{PIPELINES_BINARY, vltava};

/// Only this node has the pipelines that count.
const COUNTING: usize = 3;
const DEADLINE: Duration = Duration::from_mins(1);

pub(crate) fn any_node_responds_for_the_pipelines_of_all() -> Tested {
    let mut cluster = Cluster::start_with(PIPELINES_BINARY, COUNTING, |options, node| {
        if node == COUNTING { options.argument("--counts") } else { options }
    })?;
    let admin = cluster.node(1).admin().to_owned();
    let call = |line: &str| -> Tested<Value> {
        request(&admin, line, &[("content-type", "application/json")], "")?.json()
    };
    let wait_for = |cluster: &Cluster, line: &str, is_right: &dyn Fn(&Value) -> bool| {
        cluster.await_that(|_| Ok(Some(call(line)?).filter(is_right)))
    };
    let list = wait_for(&cluster, "GET /pipelines", &|list| list["unanswered"] == json!([]))?;
    let pipelines = list["pipelines"].as_array().ok_or("no pipelines")?.iter();
    let places: Value = pipelines.map(|it| json!([it["name"], it["runs_on"]])).collect();
    assert_eq!(places, json!([[COUNTS, [3]], [NUMBERS, [1, 2, 3]], [SECONDS, [3]]]));

    let mut leader = requests::leader(&cluster.bootstrap(), NUMBERS, 0)?;
    requests::produce(&mut leader, NUMBERS, RawBatch::of_value("5 0", now_ms()).encode())?;
    wait_for(&cluster, &format!("GET /pipelines/{NUMBERS}"), &|status| {
        status["tasks"].as_array().is_some_and(|tasks| tasks.len() == 1)
            && status["tasks"][0]["committable_offset"] == 1
    })?;
    let store = format!("GET /pipelines/{COUNTS}/stores/counts");
    wait_for(&cluster, &store, &|rows| rows["kept"][0]["value"] == 1)?;
    let drawn = request(&admin, &format!("GET /pipelines/{COUNTS}/explain"), &[], "")?;
    assert!(drawn.body.starts_with("topology counts\n"), "{}", drawn.body);
    for (change, state) in [("pause", "paused"), ("resume", "running")] {
        wait_for(&cluster, &format!("POST /pipelines/{COUNTS}/{change}"), &|it| {
            it["state"] == state
        })?;
    }
    changes_are_forwarded(&cluster, &admin)?;

    cluster.node(COUNTING).kill9()?;
    for line in ["GET /pipelines", "GET /console/api/pipelines"] {
        let list = wait_for(&cluster, line, &|list| list["unanswered"] == json!([COUNTING]))?;
        assert_eq!(list["pipelines"].as_array().map(Vec::len), Some(1), "{list}");
    }
    for line in [format!("GET /pipelines/{COUNTS}"), store] {
        let error = call(&line)?["error"].to_string();
        assert!(error.contains("node 3 did not"), "{error}");
    }
    Ok(())
}

/// Sends `finish`, `forget` and `reset` to a node without the program. Its input has one record.
fn changes_are_forwarded(cluster: &Cluster, admin: &str) -> Tested {
    let run = |line: &str, expected: &str| -> Tested {
        let mut command = vltava();
        command.arg("pipeline").args(line.split(' ')).args(["--admin", admin]);
        let output =
            process::run(command.env("VLTAVA_BOOTSTRAP", cluster.bootstrap()), b"", DEADLINE)?;
        let output = output.stdout + &output.stderr;
        assert!(output.contains(expected), "{line}: {output}");
        Ok(())
    };
    run("finish seconds", "seconds has processed its input")?;
    // Only the task knows which stores it has.
    run("forget counts counts", "counts uses")?;

    // A new changelog may be led by a node without the program, and must move while the pipeline is paused.
    run("reset seconds --to-latest", "seconds was reset, and is running")?;
    run("reset counts --to-earliest", "counts was reset, and is running")?;
    cluster.await_that(|cluster| {
        let (_, counts) = load::read_from_leader(&cluster.bootstrap(), COUNTED, 0)?;
        let is_one = |value: &Option<Vec<u8>>| value.as_deref() == Some(&1_i64.to_be_bytes()[..]);
        Ok((counts.len() == 2 && counts.iter().all(|(_, it)| is_one(&it.value))).then_some(()))
    })
}
