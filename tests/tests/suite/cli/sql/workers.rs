//! Workers in queries, dry runs and replacements.

use serde_json::{Value, json};
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{Tested, eventually, http};

use super::{broker_with_orders, run, sql, succeed};

const QUERY: &str = "SELECT id, WORKER.twice(id) FROM orders ORDER BY id LIMIT 2";
const PUSH: &str = "CREATE OR REPLACE PIPELINE notify AS INSERT INTO WORKER crm \
                    SELECT WORKER.twice(id) FROM orders WHERE country = 'SK'";

fn twice(body: &[u8]) -> (u16, String) {
    let call: Value = serde_json::from_slice(body).unwrap_or_default();
    let result = |event: &Value| json!([{ "value": event["value"].as_i64().map(|it| 2 * it) }]);
    let item = |item: &Value| {
        let events = item["events"].as_array().into_iter().flatten();
        json!({ "results": events.map(result).collect::<Vec<_>>() })
    };
    let items: Vec<_> = call["items"].as_array().into_iter().flatten().map(item).collect();
    (200, json!({ "items": items }).to_string())
}

pub(super) fn query_calls_workers_only_if_asked_and_never_pushes() -> Tested {
    let broker = broker_with_orders()?;
    let (twice, calls) = http::server_with(twice)?;
    let (crm, pushes) = http::server()?;
    let create = |name: &str, url: &str| -> Tested {
        let output = run(&["worker", "create", name, "--url", url, "--admin", broker.admin()], "")?;
        assert!(output.status.success(), "{}", output.stderr);
        Ok(())
    };
    let rejects = |arguments: &[&str], text: &str, expected: &str| -> Tested {
        let output = sql(&broker, arguments, text)?;
        assert!(!output.status.success() && output.stderr.contains(expected), "{}", output.stderr);
        Ok(())
    };
    rejects(&["--call-workers"], QUERY, "worker twice does not exist")?;
    create("twice", &twice)?;
    create("crm", &crm)?;
    rejects(&[], QUERY, "this would call the worker twice")?;
    rejects(&["try"], PUSH, "this would call the worker twice")?;
    assert!(succeed(&broker, &[], &format!("EXPLAIN {PUSH}"))?.contains("calls the worker twice"));
    assert!(calls.try_recv().is_err());

    let rows = succeed(&broker, &["--call-workers", "--json"], QUERY)?;
    assert_eq!(rows, "{\"id\":1,\"twice\":2}\n{\"id\":2,\"twice\":4}\n");
    let tried = succeed(&broker, &["try", "--call-workers", "--json"], PUSH)?;
    assert!(tried.contains(r#""twice":4}"#), "{tried}");
    assert!(pushes.try_recv().is_err());
    // That worker responds with an empty body.
    rejects(
        &["--call-workers"],
        &QUERY.replace("twice", "crm"),
        "the worker crm: invalid response",
    )?;

    let created = succeed(&broker, &[], &PUSH.replace("crm", "later"))?;
    assert!(created.contains("Its records will wait: worker later does not exist."), "{created}");
    rejects(&["--yes"], PUSH, "rows that wait for a worker would go elsewhere")?;
    succeed(
        &broker,
        &[],
        "CREATE PIPELINE lost AS INSERT INTO WORKER nobody SELECT id FROM orders",
    )?;
    let mut events = 0;
    eventually("all orders wait for the worker", || {
        let report = Sql::at(broker.admin()).report("lost")?;
        let tasks = report["tasks"].as_array().ok_or("no tasks")?;
        let waiting = |task: &Value| task["inboxes"][0]["events"].as_u64();
        events = tasks.iter().filter_map(waiting).sum::<u64>();
        Ok(events > 1 && tasks.iter().all(|task| waiting(task) == task["lag"].as_u64()))
    })?;
    let warning = sql(&broker, &[], "DROP PIPELINE lost")?.stderr;
    assert!(warning.contains(&format!("{events} events that waited for a worker")), "{warning}");
    create("later", &crm)?;
    eventually("the row is pushed", || {
        Ok(pushes.try_iter().any(|(_, body)| body == br#"{"twice":4}"#))
    })
}
