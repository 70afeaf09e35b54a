//! Nodes with different programs: each node answers for the pipelines of all.

use serde_json::{Value, json};
use vltava_tests::harness::http::request;
use vltava_tests::harness::{Cluster, RawBatch, Tested, now_ms, requests};
use vltava_tests::numbers::{COUNTS, NUMBERS, SECONDS};

use crate::suite::PIPELINES_BINARY;

/// Only this node has the pipelines that count.
const COUNTING: usize = 3;

pub(crate) fn any_node_answers() -> Tested {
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
