//! Statements on a single node.

use std::time::Duration;

use serde_json::Value;
use vltava_tests::harness::reader::read_topic;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{
    Broker, BrokerOptions, RawBatch, RawClient, Tested, eventually, now_ms, process, requests,
};
use vltava_tests::numbers::{COUNTS, NUMBERS};

use super::{REBUILT, SUMS, await_sums, create_topic, order, records, topics, totals};
use crate::suite::{BINARY, PIPELINES_BINARY, vltava};

/// A broker with the topic `orders`.
fn start() -> Tested<(Broker, Sql)> {
    let broker = Broker::start(BrokerOptions::new(BINARY).stable_port()?)?;
    create_topic(broker.bootstrap(), "orders")?;
    let sql = Sql::at(broker.admin());
    Ok((broker, sql))
}

/// All that a command prints, whether it succeeds or not.
pub(super) fn output(broker: &Broker, arguments: &str) -> Tested<String> {
    let mut command = vltava();
    command.args(arguments.split(' ')).args(["--admin", broker.admin()]);
    command.env("VLTAVA_BOOTSTRAP", broker.bootstrap());
    let output = process::run(&mut command, b"", Duration::from_mins(1))?;
    Ok(output.stdout + &output.stderr)
}

/// Writes a record for each line, which is a key, `|` and a value.
pub(crate) fn produce_lines(broker: &Broker, topic: &str, lines: &str) -> Tested {
    let mut command = vltava();
    command.args(["produce", topic, "--key-separator", "|"]);
    command.env("VLTAVA_BOOTSTRAP", broker.bootstrap());
    let output = process::run(&mut command, lines.as_bytes(), Duration::from_mins(1))?;
    assert!(output.status.success(), "{}", output.stderr);
    Ok(())
}

fn copy(name: &str, from: &str, to: &str) -> String {
    format!("CREATE PIPELINE {name} AS INSERT INTO {to} SELECT * FROM {from}")
}

pub(super) fn invalid_statement_leaves_nothing() -> Tested {
    let (broker, sql) = start()?;
    sql.run(&copy("first", "orders", "a"))?;
    sql.run(&copy("second", "a", "b"))?;
    sql.run(SUMS)?;
    let before = topics(broker.bootstrap())?;
    for (statement, expected) in [
        (copy("p", "missing", "c"), "missing"),
        (copy("first", "orders", "c"), "already exists"),
        (copy("p", "b", "orders"), "would return to its input b"),
        (copy("p", "\"__streams.first.orders\"", "c"), "__streams.first.orders"),
        (copy("p", "orders", "\"__repartition.sums.x\""), "internal topic"),
        // The topic is marked as a table.
        (copy("p", "totals", "b"), "the result is a table"),
        ("CREATE TABLE a WITH (topic = 'c')".to_owned(), "already means the topic a"),
        ("CREATE TABLE t WITH (topic = '__consumer_offsets')".to_owned(), "internal topic"),
        ("DROP TABLE orders".to_owned(), "no table orders"),
        (SUMS.replace("sums", "p").replace("totals", "b"), "not marked"),
        ("DROP PIPELINE p".to_owned(), "does not exist"),
    ] {
        sql.reject(&statement, expected)?;
    }
    sql.run("DROP PIPELINE IF EXISTS p")?;
    assert_eq!(topics(broker.bootstrap())?, before);
    Ok(())
}

pub(super) fn pipeline_keeps_its_declarations_and_sampled_fields() -> Tested {
    let (mut broker, sql) = start()?;
    let bootstrap = &broker.bootstrap().to_owned();
    let produce = |topic: &str, key: &str, value: &str| {
        let mut command = vltava();
        command.args(["produce", topic, "--key-separator", "|"]).env("VLTAVA_BOOTSTRAP", bootstrap);
        process::succeed(&mut command, format!("{key}|{value}").as_bytes(), Duration::from_mins(1))
    };
    // `DROP TABLE` would delete a topic that `CREATE TABLE` has created.
    create_topic(bootstrap, "pg.rates")?;
    let declare = "CREATE TABLE rates WITH (topic = 'pg.rates', envelope = 'debezium')";
    sql.run(declare)?;
    sql.reject(declare, "OR REPLACE")?;
    produce("pg.rates", r#"{"id":1}"#, r#"{"op":"c","after":{"id":1,"rate":2}}"#)?;
    produce("orders", "a", r#"{"currency":1,"total":5}"#)?;
    sql.run(
        "CREATE PIPELINE p AS INSERT INTO totals \
         SELECT total * rate AS spent FROM TABLE(orders) JOIN rates ON currency = id",
    )?;
    let has = |spent: i64| Ok(totals(bootstrap, "spent")? == [("a".to_owned(), spent)].into());
    eventually("the rows are joined", || has(10))?;

    sql.run("DROP TABLE rates")?;
    sql.reject("SELECT * FROM rates", "no topic rates")?;
    produce("orders", "a", r#"{"currency":1,"total":7,"rate":0}"#)?;
    broker.kill9()?;
    broker.restart()?;
    produce("pg.rates", r#"{"id":1}"#, r#"{"op":"u","after":{"id":1,"rate":3}}"#)?;
    eventually("the stored statement reads as before", || has(21))
}

pub(super) fn name_of_a_program_or_a_group_is_rejected() -> Tested {
    let broker = Broker::start(BrokerOptions::new(PIPELINES_BINARY).argument("--counts"))?;
    let sql = Sql::at(broker.admin());
    eventually("the program has started its pipeline", || Ok(!sql.report(COUNTS)?.is_null()))?;
    sql.reject(&copy(COUNTS, NUMBERS, "out"), COUNTS)?;
    sql.reject(&format!("DROP PIPELINE {COUNTS}"), "only SQL pipelines")?;

    let mut command = vltava();
    command.args([
        "group",
        "reset-offsets",
        "readers",
        "--topic",
        NUMBERS,
        "--to-earliest",
        "--execute",
    ]);
    process::succeed(
        command.env("VLTAVA_BOOTSTRAP", broker.bootstrap()),
        b"",
        Duration::from_mins(1),
    )?;
    sql.reject(&copy("readers", NUMBERS, "out"), "has members or offsets")
}

pub(super) fn replacement_keeps_state_and_drop_removes_it() -> Tested {
    let (broker, sql) = start()?;
    let bootstrap = broker.bootstrap();
    order(bootstrap, "ada", 50)?;
    sql.run(SUMS)?;
    await_sums(bootstrap, str::to_owned)?;
    let described = output(&broker, "pipeline describe sums")?;
    assert!(described.contains("owner: User:ANONYMOUS") && described.contains(SUMS), "{described}");

    let stale = sql.send(SUMS, &Value::Null)?["confirm"]["confirmed"].clone();
    assert!(sql.run(SUMS)?.contains("with all of its state"));
    assert!(sql.send(SUMS, &stale)?.get("confirm").is_some(), "the preview is out of date");
    sql.reject(&REBUILT.replace(" REBUILD", ""), "REBUILD")?;
    let rounded = sql.send(&SUMS.replace("sum(total)", "round(sum(total))"), &Value::Null)?;
    assert!(rounded.to_string().contains("keeps its old columns"), "{rounded}");
    let with_max = SUMS.replace(" FROM", ", max(total) AS most FROM");
    assert!(sql.run(&with_max)?.contains("start now: max(orders.total)"));
    order(bootstrap, "ada", 7)?;
    await_sums(bootstrap, str::to_owned)?;
    assert_eq!(totals(bootstrap, "most")?["ada"], 7);

    assert_eq!(
        output(&broker, "pipeline reset sums --to-earliest")?.lines().last(),
        Some("sums was reset, and is running")
    );
    eventually("the maximum is computed again", || Ok(totals(bootstrap, "most")?["ada"] == 50))?;
    await_sums(bootstrap, str::to_owned)?;

    assert_eq!(output(&broker, "pipeline pause sums")?, "sums is paused\n");
    sql.run("DROP PIPELINE sums")?;
    assert_eq!(topics(bootstrap)?, ["orders", "sums.errors", "totals"]);
    assert!(sql.report("sums")?.is_null());
    // With the old state, the sums would double. With the old offsets or the pause, they would not change.
    sql.run(&SUMS.replace("AS spent", "AS again"))?;
    let all: i64 =
        records(bootstrap, "orders")?.iter().filter_map(|it| it.1["total"].as_i64()).sum();
    eventually("it starts clean", || Ok(totals(bootstrap, "again")?["ada"] == all))
}

pub(super) fn rebuild_writes_only_differences() -> Tested {
    let (broker, sql) = start()?;
    let bootstrap = broker.bootstrap();
    for customer in ["ada", "Ada", "bob"] {
        order(bootstrap, customer, 5)?;
    }
    sql.run(SUMS)?;
    await_sums(bootstrap, str::to_owned)?;
    let before = records(bootstrap, "totals")?.len();
    // The second rebuild replaces one that copies its rows, and finds no difference.
    for text in [REBUILT, &format!("{REBUILT} HAVING true")] {
        assert!(sql.run(text)?.contains("computed again"));
        eventually("it has switched", || sql.runs("sums", text))?;
        await_sums(bootstrap, str::to_lowercase)?;
        assert_eq!(records(bootstrap, "totals")?.len(), before + 2, "ada changes, Ada is deleted");
    }
    order(bootstrap, "BOB", 1)?;
    await_sums(bootstrap, str::to_lowercase)?;
    sql.run("DROP PIPELINE sums")?;
    eventually("all state is gone", || {
        Ok(topics(bootstrap)? == ["orders", "sums.errors", "totals"])
    })?;

    sql.run(&copy("stream", "orders", "copies"))?;
    let again =
        "CREATE OR REPLACE PIPELINE stream REBUILD AS INSERT INTO copies SELECT * FROM orders";
    sql.reject(again, "the same table")
}

pub(super) fn record_whose_route_cannot_exist_fails_alone() -> Tested {
    let (broker, _) = start()?;
    create_topic(broker.bootstrap(), "to.a_b")?;
    for customer in ["a.b", "a_b"] {
        order(broker.bootstrap(), customer, 1)?;
    }
    let run = |line: &str, input: &str| {
        let mut command = vltava();
        command.args(line.split(' ')).env("VLTAVA_BOOTSTRAP", broker.bootstrap());
        process::run(&mut command, input.as_bytes(), Duration::from_mins(1))
    };
    run("schema register to.later-value - --type avro", r#""string""#)?;
    let router = "CREATE PIPELINE router AS INSERT INTO rest SELECT *, 'to.' || customer AS _topic FROM orders";
    let created = format!("{:?}", run("sql", router)?);
    assert!(created.contains("ignores the schemas of to.later-value"), "{created}");
    let orders = records(broker.bootstrap(), "orders")?;
    let count = |customer: &str| orders.iter().filter(|it| it.1["customer"] == customer).count();
    eventually("later records pass", || {
        Ok(records(broker.bootstrap(), "to.a_b")?.len() == count("a_b"))
    })?;
    let failed =
        || Ok(read_topic(broker.bootstrap(), "router.errors", 1)?[0].len() == count("a.b"));
    eventually("the others have failed", failed)
}

pub(super) fn statement_without_its_input_is_stopped_until_that_returns() -> Tested {
    let (mut broker, sql) = start()?;
    sql.run(&copy("copier", "orders", "copies"))?;
    requests::delete_topic(&mut RawClient::connect(broker.bootstrap())?, "orders")?;
    broker.kill9()?;
    broker.restart()?;
    let sql = Sql::at(broker.admin());
    eventually("it has stopped", || Ok(sql.report("copier")?["state"] == "stopped"))?;
    for command in ["pipeline list", "pipeline describe copier", "pipeline resume copier", "doctor"]
    {
        eventually(command, || {
            Ok(output(&broker, command)?.contains("statement is no longer valid"))
        })?;
    }
    let metrics = sql.request("GET /metrics", "")?.body;
    assert!(metrics.contains("pipeline_tasks_stopped{pipeline=\"copier\"} 1"), "{metrics}");
    assert!(!topics(broker.bootstrap())?.contains(&"orders".to_owned()));

    create_topic(broker.bootstrap(), "orders")?;
    order(broker.bootstrap(), "ada", 1)?;
    let orders = records(broker.bootstrap(), "orders")?.len();
    eventually("it continues", || Ok(records(broker.bootstrap(), "copies")?.len() == orders))
}

pub(super) fn renamed_field_and_dropping_join_are_findings() -> Tested {
    let (broker, sql) = start()?;
    create_topic(broker.bootstrap(), "customers")?;
    let produce = |topic, lines: String| produce_lines(&broker, topic, &lines);
    produce("customers", "c1|{\"city\":\"Brno\"}\n".to_owned())?;
    sql.run(
        "CREATE PIPELINE shop AS INSERT INTO sales SELECT o.total, c.city \
        FROM orders o JOIN TABLE(customers) c ON o.customer = c._key",
    )?;
    // Two windows of each kind of record, so that it does not matter where they end.
    produce("orders", "k|{\"customer\":\"c1\",\"total\":1}\n".repeat(200))?;
    eventually("the orders are joined", || Ok(records(broker.bootstrap(), "sales")?.len() == 200))?;
    let is_clear = |report: &str| !report.contains("has changed") && !report.contains("drops more");
    assert!(is_clear(&output(&broker, "doctor --all")?));

    produce("orders", "k|{\"customer\":\"c2\",\"amount\":1}\n".repeat(200))?;
    eventually("doctor reports the field and the join", || {
        let report = output(&broker, "doctor --all")?;
        Ok(report.contains("`total` of `orders` is missing or NULL")
            && report.contains("drops more"))
    })?;
    let report = output(&broker, "pipeline describe shop")?;
    assert!(report.contains("orders.total has the type null in "), "{report}");

    produce("orders", "k|{\"customer\":\"c1\",\"total\":1}\n".repeat(2000))?;
    eventually("both findings end", || Ok(is_clear(&output(&broker, "doctor --all")?)))
}

/// The task after the shuffle stops at its limit, so its topic fills up.
pub(super) fn lag_of_a_table_stays_in_its_input() -> Tested {
    const CHANGES: i64 = 140;
    let (broker, sql) = start()?;
    let statement = |limit: &str| {
        format!(
            "CREATE OR REPLACE PIPELINE p WITH (state_limit = '{limit}') AS INSERT INTO totals \
             SELECT max(_offset) AS last, max(note) IS NULL AS is_empty FROM TABLE(orders)"
        )
    };
    sql.run(&statement("16 KiB"))?;
    let value = format!(r#"{{"note":"{}"}}"#, "x".repeat(900_000));
    let batch = RawBatch::of_value(&value, now_ms()).encode();
    let request = requests::produce_request("orders", 0, -1, batch);
    let mut leader = requests::leader(broker.bootstrap(), "orders", 0)?;
    for _ in 0..CHANGES {
        assert_eq!(leader.call(9, &request)?.responses[0].partition_responses[0].error_code, 0);
    }
    eventually("the reader waits after 64 MiB", || {
        let report = sql.report("p")?;
        Ok(report["tasks"].as_array().into_iter().flatten().any(|task| {
            let is_waiting = task["topic"] == "orders" && task["waits"]["reason"] == "output";
            is_waiting
                && task["committable_offset"].as_i64().is_some_and(|it| (60..90).contains(&it))
        }))
    })?;
    sql.run(&statement("1 GiB"))?;
    eventually("the table is complete", || {
        Ok(totals(broker.bootstrap(), "last")?.into_values().eq([CHANGES - 1]))
    })
}

pub(super) fn table_follows_late_records_and_a_smaller_topic() -> Tested {
    let (broker, sql) = start()?;
    let write = |partition: i32, key: &str, n: i32, at: &str| -> Tested {
        let mut command = vltava();
        command.args("produce orders --format jsonl --key-field k --timestamp-field at".split(' '));
        command.args(["--partition", &partition.to_string(), "--bootstrap", broker.bootstrap()]);
        let line = format!(r#"{{"k":"{key}","n":{n},"at":"2024-01-01T{at}:00Z"}}"#);
        let output = process::run(&mut command, line.as_bytes(), Duration::from_mins(1))?;
        assert!(output.status.success(), "{}", output.stderr);
        Ok(())
    };
    let await_keys = |keys: &'static str| {
        eventually(keys, || Ok(totals(broker.bootstrap(), "n")?.keys().eq(keys.split(' '))))
    };
    write(1, "a", 0, "02:00")?;
    for (partition, key) in [(0, "x"), (1, "y"), (2, "z")] {
        write(partition, key, 1, "03:00")?;
    }
    let text = "CREATE PIPELINE p AS INSERT INTO totals SELECT n FROM TABLE(orders) WHERE n > 0";
    sql.run(text)?;
    await_keys("x y z")?;
    for (key, at) in [("b", "04:00"), ("a", "01:00"), ("c", "04:00")] {
        write(0, key, 1, at)?;
    }
    await_keys("b c x y z")?;

    let mut client = RawClient::connect(broker.bootstrap())?;
    requests::delete_topic(&mut client, "orders")?;
    let created = client.call(7, &requests::create_topic_request("orders", 1, &[]))?;
    assert_eq!(created.topics[0].error_code, 0);
    write(0, "a", 1, "01:00")?;
    await_keys("a")
}

pub(super) fn joined_tables_can_have_different_numbers_of_partitions() -> Tested {
    let (broker, sql) = start()?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    for (topic, partitions) in [("a", 1), ("b", 2), ("c", 4)] {
        let created = client.call(7, &requests::create_topic_request(topic, partitions, &[]))?;
        assert_eq!(created.topics[0].error_code, 0);
        produce_lines(&broker, topic, r#"k|{"n":7}"#)?;
    }
    for [x, y, z] in [["a", "b", "c"], ["b", "a", "c"], ["c", "b", "a"]] {
        let name = [x, y, z].concat();
        let table = [("cleanup.policy", "compact"), ("vltava.rows", "table")];
        client.call(7, &requests::create_topic_request(&name, super::PARTITIONS, &table))?;
        sql.run(&format!(
            "CREATE PIPELINE {name} AS INSERT INTO {name} SELECT x.n FROM TABLE({x}) x \
             JOIN TABLE({y}) y ON x.n = y.n WHERE x.n IN (SELECT z.n FROM TABLE({z}) z)"
        ))?;
        eventually("the join has its row", || {
            Ok(records(broker.bootstrap(), &name)?.iter().any(|(_, row)| row["n"] == 7))
        })?;
    }
    Ok(())
}

pub(super) fn incomplete_results_are_reported_until_they_are_repaired() -> Tested {
    let (broker, _) = start()?;
    let run = |text: &str| output(&broker, &format!("sql -c {}", text.replace(' ', "\t")));
    produce_lines(&broker, "orders", r#"a|{"n":0,"parent":"b","at":1700000000}"#)?;
    let ratios =
        "CREATE PIPELINE ratios AS INSERT INTO ratios SELECT 1 / n AS r FROM TABLE(orders)";
    assert!(!run(ratios)?.contains("REBUILD"));
    run("CREATE PIPELINE pairs AS INSERT INTO pairs \
        SELECT b.n FROM TABLE(orders) a JOIN TABLE(orders) b ON a.parent = b._key")?;
    let created = run("CREATE PIPELINE timed AS INSERT INTO timed \
        SELECT count(*) AS n FROM TUMBLE(orders, at, '1 minute') GROUP BY window_start")?;
    assert!(created.contains("write to_timestamp(at)"), "{created}");
    let problems =
        [("ratios", "1 failing row"), ("pairs", "without any match"), ("timed", "idle =")];
    for (name, problem) in problems {
        eventually(problem, || {
            let described = output(&broker, &format!("pipeline describe {name}"))?;
            let all = [described, output(&broker, "doctor --all")?, run("SHOW PIPELINES")?];
            Ok(all.iter().all(|report| report.contains(problem)))
        })?;
    }
    assert!(output(&broker, "doctor")?.contains("event times in 1970"));
    eventually("describe shows the row of a store", || {
        let described = output(&broker, "pipeline describe pairs")?;
        Ok(described.lines().any(|it| it.split_whitespace().take(2).eq(["rows-of-orders", "1"])))
    })?;

    let row = |key| format!("{key}|{}\n", r#"{"n":1,"parent":"b","at":1700000001}"#);
    produce_lines(&broker, "orders", &('a'..='z').map(row).collect::<String>())?;
    eventually("the problems end", || {
        let report = output(&broker, "doctor --all")?;
        Ok(problems.iter().all(|it| !report.contains(it.1))
            && !records(broker.bootstrap(), "ratios")?.is_empty())
    })?;
    run("DROP PIPELINE ratios")?;
    assert!(run(ratios)?.contains("ratios has rows that this pipeline has not written"));
    let second = run(&ratios.replacen("ratios", "second", 1))?;
    assert!(second.contains("The table ratios is also written by ratios"), "{second}");
    Ok(())
}

pub(super) fn joins_remember_across_a_restart_whether_they_have_matched() -> Tested {
    let (mut broker, sql) = start()?;
    produce_lines(&broker, "orders", r#"a|{"n":1,"once":"a","never":"x"}"#)?;
    for name in ["once", "never"] {
        sql.run(&format!(
            "CREATE PIPELINE {name} AS INSERT INTO {name} \
             SELECT a.n FROM TABLE(orders) a LEFT JOIN TABLE(orders) b ON a.{name} = b._key"
        ))?;
    }
    let await_state = |broker: &Broker, rows: usize| {
        for name in ["once", "never"] {
            eventually("the rows are joined", || {
                Ok(records(broker.bootstrap(), name)?.len() >= rows)
            })?;
        }
        eventually("only the join without a match is reported", || {
            let report = output(broker, "doctor --all")?;
            Ok(report.contains("`never` has a join") && !report.contains("`once` has a join"))
        })
    };
    await_state(&broker, 1)?;
    broker.restart()?;
    await_state(&broker, 1)?;
    produce_lines(&broker, "orders", r#"b|{"n":2,"once":"x","never":"x"}"#)?;
    await_state(&broker, 2)?;
    assert!(!output(&broker, "pipeline describe once")?.contains("without any match"));
    Ok(())
}

pub(super) fn deleted_table_is_reported_until_it_is_rebuilt() -> Tested {
    let (broker, sql) = start()?;
    let text = "CREATE OR REPLACE PIPELINE sums AS INSERT INTO totals SELECT n FROM TABLE(orders)";
    let is_complete = || Ok(totals(broker.bootstrap(), "n")?.into_values().eq([1]));
    let is_reported = || output(&broker, "doctor").map(|it| it.contains("PipelineTableChanged"));
    produce_lines(&broker, "orders", r#"a|{"n":1}"#)?;
    sql.run(text)?;
    eventually("the row is written", is_complete)?;
    assert!(output(&broker, "pipeline reset sums --to-earliest")?.contains("sums REBUILD"));

    requests::delete_topic(&mut RawClient::connect(broker.bootstrap())?, "totals")?;
    sql.run(text)?;
    eventually("the loss is reported after a replacement", is_reported)?;
    sql.run(&text.replace(" AS", " REBUILD AS"))?;
    eventually("the row is back", is_complete)?;
    eventually("the finding ends", || Ok(!is_reported()?))
}
