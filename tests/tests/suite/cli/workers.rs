//! `vltava worker` and `vltava pipeline skip`, with a worker that the test serves.

use serde_json::{Value, json};
use vltava_tests::harness::reader::read_topic;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{Broker, BrokerOptions, Suite, Tested, eventually, http};

use super::run;
use crate::suite::BINARY;

pub(super) fn add(suite: &mut Suite) {
    suite.add(worker_is_created_replaced_and_deleted_under_a_pipeline).takes(2, 30);
    suite.add(failing_event_is_shown_and_skipped).takes(2, 30);
    suite.add(try_carries_state_checks_responses_and_writes_nothing).takes(2, 30);
}

const SPENT: &str =
    "CREATE PIPELINE shop AS INSERT INTO totals SELECT * FROM WORKER(spent, orders, customer)";

/// Sums the totals of each key. A negative one fails the whole call.
fn spent(body: &[u8]) -> (u16, String) {
    let call: Value = serde_json::from_slice(body).unwrap_or_default();
    let mut items = Vec::new();
    for item in call["items"].as_array().into_iter().flatten() {
        let mut sum = item["state"].as_u64().unwrap_or(0);
        let mut results = Vec::new();
        for event in item["events"].as_array().into_iter().flatten() {
            let Some(total) = event["value"]["total"].as_u64() else {
                return (500, "negative total".to_owned());
            };
            sum += total;
            results.push(json!([{ "value": { "spent": sum } }]));
        }
        items.push(json!({ "state": sum, "results": results }));
    }
    (200, json!({ "items": items }).to_string())
}

struct Shop(Broker);

impl Shop {
    /// A broker with one customer's orders.
    fn with_totals(totals: &[i64]) -> Tested<Self> {
        let broker = Broker::start(BrokerOptions::new(BINARY).set("num.partitions", "1"))?;
        let order = |total| json!({ "customer": "ada", "total": total }).to_string() + "\n";
        let orders: String = totals.iter().map(order).collect();
        let output = run(&["produce", "orders", "--bootstrap", broker.bootstrap()], &orders)?;
        assert!(output.status.success(), "{}", output.stderr);
        Ok(Self(broker))
    }

    /// The standard output of a command, or its standard error if it fails.
    fn run(&self, line: &str) -> Tested<Result<String, String>> {
        let address = if line.starts_with("worker try") {
            ["--bootstrap", self.0.bootstrap()]
        } else {
            ["--admin", self.0.admin()]
        };
        let output = run(&line.split(' ').chain(address).collect::<Vec<_>>(), "")?;
        Ok(if output.status.success() { Ok(output.stdout) } else { Err(output.stderr) })
    }

    fn prints(&self, line: &str, expected: &str) -> Tested {
        let output = self.run(line)?;
        assert!(output.as_ref().is_ok_and(|it| it.contains(expected)), "{line}: {output:?}");
        Ok(())
    }

    fn rejects(&self, line: &str, expected: &str) -> Tested {
        let output = self.run(line)?;
        assert!(output.as_ref().is_err_and(|it| it.contains(expected)), "{line}: {output:?}");
        Ok(())
    }

    fn await_output(&self, line: &str, expected: &str) -> Tested {
        eventually(expected, || Ok(self.run(line)?.is_ok_and(|it| it.contains(expected))))
    }

    fn await_totals(&self, count: usize) -> Tested {
        eventually("the totals are written", || {
            Ok(read_topic(self.0.bootstrap(), "totals", 1)?[0].len() == count)
        })
    }

    fn page(&self, path: &str) -> Tested<http::Response> {
        http::request(self.0.admin(), &format!("GET {path}"), &[], "")
    }
}

fn worker_is_created_replaced_and_deleted_under_a_pipeline() -> Tested {
    let shop = Shop::with_totals(&[5, 7])?;
    let (busy, _rejected) = http::server_with(|_| (503, "card 4111".to_owned()))?;
    let (url, _calls) = http::server_with(spent)?;
    shop.rejects("worker describe spent", "worker spent does not exist")?;
    shop.prints(&format!("worker create spent --url {busy}"), "worker spent created")?;
    shop.rejects(&format!("worker create spent --url {url}"), "already exists; --replace")?;
    shop.prints("worker describe spent", "spent is unchecked")?;

    Sql::at(shop.0.admin()).run(SPENT)?;
    shop.await_output("worker describe spent", "broker 1 has found it unavailable")?;
    shop.await_output("pipeline describe shop", "cannot call worker spent: status 503")?;
    eventually("the flow has the backlog", || {
        Ok(shop.page("/console/api/flow")?.json()?["pipelines"][0]["workers"][0]["events"] == 2)
    })?;
    for line in [
        r#"vltava_worker_unavailable{worker="spent"} 1"#,
        r#"vltava_pipeline_worker_backlog_events{pipeline="shop",worker="spent"} 2"#,
    ] {
        eventually(line, || Ok(shop.page("/metrics")?.body.contains(line)))?;
    }
    let reset = format!("pipeline reset shop --to-current --bootstrap {}", shop.0.bootstrap());
    shop.rejects(&reset, "would discard 2 events")?;

    shop.prints(&format!("worker create spent --url {url} --replace"), "worker spent replaced")?;
    shop.await_totals(2)?;
    shop.await_output("worker describe spent", "spent is ok")?;
    shop.prints("worker list", &url)?;
    shop.rejects("worker delete spent", "is used by shop")?;
    shop.prints("worker delete spent --force", "deleted; shop will wait")?;
    shop.rejects("worker delete spent", "worker spent does not exist")
}

fn failing_event_is_shown_and_skipped() -> Tested {
    let (shop, (url, _calls)) = (Shop::with_totals(&[5, -1, 7])?, http::server_with(spent)?);
    shop.prints(&format!("worker create spent --url {url}"), "created")?;
    let sql = Sql::at(shop.0.admin());
    sql.run(SPENT)?;
    let mut id = String::new();
    eventually("the event fails alone", || {
        let report = sql.report("shop")?;
        let tasks = report["tasks"].as_array().into_iter().flatten();
        let failing = tasks.filter_map(|task| task["inboxes"][0]["failing"]["id"].as_str());
        id = failing.collect();
        Ok(!id.is_empty())
    })?;
    shop.prints("pipeline describe shop", "status 500: negative total")?;
    shop.rejects("pipeline skip shop 7", "is not an event of this pipeline")?;
    shop.prints(&format!("pipeline skip shop {id}"), &id)?;
    shop.await_totals(2)?;
    eventually("the event is a dead letter", || {
        Ok(read_topic(shop.0.bootstrap(), "shop.errors", 1)?[0].len() == 1)
    })
}

fn try_carries_state_checks_responses_and_writes_nothing() -> Tested {
    let (shop, (url, _calls)) = (Shop::with_totals(&[-1, 5, 7])?, http::server_with(spent)?);
    let topics = || -> Tested<String> {
        Ok(run(&["topic", "list", "--bootstrap", shop.0.bootstrap()], "")?.stdout)
    };
    let before = topics()?;
    let line = format!("worker try {url} --topic orders");
    for (options, expected) in [
        ("--key-field customer --last 2", r#"{"value":{"spent":12}}"#),
        ("--key-field customer --last 2 --batch 9", "2 records gave 2 outputs in 1 call,"),
        ("--push", "3 records accepted in 3 calls,"),
    ] {
        shop.prints(&format!("{line} {options}"), expected)?;
    }
    for (options, expected) in [
        ("--key-field customer", "status 500: negative total"),
        ("--last 1", "invalid response: items[0].state"),
        ("--keyed", "orders/0/0 has no key"),
    ] {
        shop.rejects(&format!("{line} {options}"), expected)?;
    }
    assert_eq!(topics()?, before);
    Ok(())
}
