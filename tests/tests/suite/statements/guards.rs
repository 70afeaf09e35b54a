//! Nothing destroys history or breaks a reader without saying so first.

use std::time::Duration;

use serde_json::{Value, json};
use vltava_tests::harness::reader::read_topic;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{
    Broker, BrokerOptions, RawBatch, RawClient, Release, Tested, eventually, now_ms, process,
    requests,
};

use super::life::{output, produce_lines};
use super::{REBUILT, SUMS};
use crate::suite::{BINARY, vltava};

/// Creates the topic `orders` with one partition.
fn with_orders(broker: Broker, configs: &[(&str, &str)]) -> Tested<(Broker, Sql)> {
    let mut client = RawClient::connect(broker.bootstrap())?;
    client.call(7, &requests::create_topic_request("orders", 1, configs))?;
    requests::await_leaders(&mut client, "orders", 1)?;
    let sql = Sql::at(broker.admin());
    Ok((broker, sql))
}

fn start() -> Tested<(Broker, Sql)> {
    with_orders(Broker::start(BrokerOptions::new(BINARY))?, &[])
}

fn order(broker: &Broker, count: usize) -> Tested {
    produce_lines(broker, "orders", &"k|{\"customer\":\"ada\",\"total\":1}\n".repeat(count))
}

/// Deletes the orders before an offset, as retention does.
fn expire(broker: &Broker, before: i64) -> Tested {
    let request = requests::delete_records_request("orders", before);
    let response = RawClient::connect(broker.bootstrap())?.call(2, &request)?;
    assert_eq!(response.topics[0].partitions[0].error_code, 0, "{response:?}");
    Ok(())
}

/// Waits until the last record of a table has this sum.
fn await_spent(broker: &Broker, table: &str, spent: i64) -> Tested {
    eventually(&format!("{table} has the sum {spent}"), || {
        let last = read_topic(broker.bootstrap(), table, 1)?.remove(0).pop();
        let value = last.and_then(|record| record.value).unwrap_or_default();
        Ok(serde_json::from_slice::<Value>(&value).is_ok_and(|row| row["spent"] == spent))
    })
}

/// Runs `vltava sql`. Returns whether it has succeeded, and its messages.
fn script(broker: &Broker, text: &str, flags: &[&str]) -> Tested<(bool, String)> {
    let mut command = vltava();
    command.args(["sql", "--admin", broker.admin()]).args(flags);
    let output = process::run(&mut command, text.as_bytes(), Duration::from_mins(1))?;
    Ok((output.status.success(), output.stdout + &output.stderr))
}

/// The preview of a statement, which is not confirmed.
fn preview(sql: &Sql, text: &str) -> Tested<String> {
    let last = sql.send(text, &Value::Null)?;
    Ok(last.get("confirm").ok_or_else(|| format!("{text}: {last}"))?.to_string())
}

pub(super) fn loss_of_history_needs_more_than_yes() -> Tested {
    let (broker, sql) = start()?;
    order(&broker, 10)?;
    expire(&broker, 4)?;
    sql.run(SUMS)?;
    await_spent(&broker, "totals", 6)?;
    // The pipeline has never read the first four.
    assert!(!preview(&sql, REBUILT)?.contains("History is lost"));
    let latest = REBUILT.replace("REBUILD", "REBUILD WITH (start = 'latest')");
    assert!(preview(&sql, &latest)?.contains("up to 6 records of orders that the option start"));

    expire(&broker, 7)?;
    // A replacement that keeps the state loses nothing, and does not forget where that state began.
    assert!(script(&broker, SUMS, &["--yes"])?.0);
    for text in [REBUILT, "DROP PIPELINE sums"] {
        let (has_run, said) = script(&broker, text, &["--yes"])?;
        assert!(!has_run && said.contains("up to 3 records of orders"), "{said}");
        assert!(said.contains("--accept-loss"), "{said}");
        let confirmed = &sql.send(text, &Value::Null)?["confirm"]["confirmed"];
        let echoed = json!({ "sql": text, "confirmed": confirmed }).to_string();
        assert!(sql.request("POST /sql", &echoed)?.body.contains("has not run"));
    }
    let reset = output(&broker, "pipeline reset sums --to-earliest")?;
    assert!(reset.contains("history would be lost") && reset.contains("--force"), "{reset}");
    assert!(sql.runs("sums", SUMS)?);

    let confirmed = &sql.send(REBUILT, &Value::Null)?["confirm"]["confirmed"];
    expire(&broker, 8)?;
    assert!(sql.send(REBUILT, confirmed)?.get("end").is_some(), "retention has voided the token");
    eventually("it has switched", || sql.runs("sums", REBUILT))?;
    await_spent(&broker, "totals", 2)?;
    assert!(!preview(&sql, REBUILT)?.contains("History is lost"));

    expire(&broker, 9)?;
    let (has_run, said) = script(&broker, "DROP PIPELINE sums", &["--accept-loss"])?;
    assert!(has_run && said.contains("up to 1 record of orders"), "{said}");
    assert!(sql.report("sums")?.is_null());
    Ok(())
}

pub(super) fn statement_without_history_is_dropped_without_asking() -> Tested {
    let (broker, sql) =
        with_orders(Broker::start(BrokerOptions::new(BINARY))?, &[("retention.ms", "7200000")])?;
    let recent = |hours: u32| {
        format!("SELECT count(*) AS n FROM orders WHERE _time > now() - INTERVAL '{hours} hours'")
    };
    let cases = [
        ("stream", "SELECT * FROM orders".to_owned(), false),
        ("hour", recent(1), false),
        ("day", recent(24), true),
        ("both", format!("{} UNION ALL SELECT -count(*) FROM orders", recent(1)), true),
    ];
    let mut client = RawClient::connect(broker.bootstrap())?;
    for _ in 0..3 {
        let batch = RawBatch::of_value("{}", now_ms() - 90 * 60_000).encode();
        assert_eq!(requests::produce(&mut client, "orders", batch)?.error_code, 0);
    }
    order(&broker, 2)?;
    for (name, query, _) in &cases {
        sql.run(&format!("CREATE PIPELINE \"{name}\" AS INSERT INTO {name}_out {query}"))?;
    }
    sql.run(&format!("CREATE PIPELINE later AS INSERT INTO later_out {}", recent(1)))?;
    expire(&broker, 2)?;
    for (name, _, asks) in cases {
        let last = sql.send(&format!("DROP PIPELINE \"{name}\""), &Value::Null)?;
        assert!(last.get(if asks { "confirm" } else { "end" }).is_some(), "{name}: {last}");
    }
    // A client can delete records that retention would keep.
    expire(&broker, 4)?;
    assert!(preview(&sql, "DROP PIPELINE later")?.contains("History is lost"));
    requests::delete_topic(&mut client, "orders")?;
    assert!(script(&broker, "DROP PIPELINE \"day\"", &[])?.0);
    let (_broker, sql) = with_orders(broker, &[])?;
    assert!(preview(&sql, "DROP PIPELINE \"both\"")?.contains("an earlier topic orders"));
    Ok(())
}

pub(super) fn statement_from_before_finalizing_may_have_read_all_records() -> Tested {
    let options = Release::Second.options(BrokerOptions::new(BINARY).stable_port()?);
    let mut broker = Broker::start(options)?;
    Release::Current.restart(&mut broker)?;
    let (broker, sql) = with_orders(broker, &[])?;
    order(&broker, 5)?;
    sql.run(SUMS)?;
    assert!(!preview(&sql, REBUILT)?.contains("History is lost"));
    expire(&broker, 2)?;
    assert!(preview(&sql, REBUILT)?.contains("may have read up to 2 records of orders"));
    Ok(())
}

pub(super) fn readers_are_named_and_know_of_a_frozen_input() -> Tested {
    let (broker, sql) = start()?;
    sql.run(SUMS)?;
    let down =
        "CREATE OR REPLACE PIPELINE down AS INSERT INTO down SELECT sum(spent) AS s FROM totals";
    sql.run(down)?;
    sql.run("CREATE PIPELINE third AS INSERT INTO third SELECT s FROM down")?;
    for text in [SUMS, REBUILT] {
        let same = preview(&sql, text)?;
        assert!(same.contains("read by down.") && !same.contains("lose these"), "{same}");
        let renamed = preview(&sql, &text.replace("AS spent", "AS paid"))?;
        assert!(renamed.contains("lose these columns, and get NULL instead: spent."), "{renamed}");
    }
    let count = |text: &str| -> Tested<usize> {
        Ok(script(&broker, "SHOW PIPELINES", &["--json"])?.1.matches(text).count())
    };
    assert_eq!(count("depends on")? + count("was dropped")?, 0);
    sql.run("PAUSE PIPELINE sums")?;
    eventually("both readers say so", || Ok(count("results of sums, which is paused")? == 2))?;
    sql.run("RESUME PIPELINE sums")?;
    requests::delete_topic(&mut RawClient::connect(broker.bootstrap())?, "orders")?;
    eventually("both readers say so", || Ok(count("results of sums, which is stopped")? == 2))?;
    let doctor = |text: &str| eventually(text, || Ok(output(&broker, "doctor")?.contains(text)));
    doctor("`down` and `third` are out of date")?;

    let (has_run, said) = script(&broker, "DROP PIPELINE sums", &[])?;
    assert!(has_run && said.contains("no longer updated for down."), "{said}");
    assert_eq!(count("No pipeline updates `totals`")?, 1);
    doctor("reads a table whose pipeline was dropped")?;
    sql.run(down)?;
    assert_eq!(count("was dropped")?, 0);
    Ok(())
}

pub(super) fn view_stops_if_records_expire_unread() -> Tested {
    let (broker, sql) =
        with_orders(Broker::start(BrokerOptions::new(BINARY).set("sql.dialect", "3"))?, &[])?;
    order(&broker, 3)?;
    expire(&broker, 1)?;
    sql.run(
        "CREATE MATERIALIZED VIEW v AS SELECT customer, sum(total) AS spent FROM orders GROUP BY 1",
    )?;
    sql.run(SUMS)?;
    await_spent(&broker, "v", 2)?;
    await_spent(&broker, "totals", 2)?;
    let reset = output(&broker, "pipeline reset v --to-latest --force")?;
    assert!(reset.contains("v is a materialized view"), "{reset}");
    for command in ["reset", "finish"] {
        let body = sql.request(&format!("POST /pipelines/v/{command}"), "")?.body;
        assert!(body.contains("v is a materialized view"), "{body}");
    }
    let forget = output(&broker, "pipeline forget v result")?;
    assert!(forget.contains("v is a materialized view"), "{forget}");
    for name in ["v", "sums"] {
        assert!(output(&broker, &format!("pipeline pause {name}"))?.contains("is paused"));
    }
    order(&broker, 10)?;
    expire(&broker, 8)?;
    for name in ["v", "sums"] {
        output(&broker, &format!("pipeline resume {name}"))?;
    }
    await_spent(&broker, "totals", 7)?;
    eventually("the view stops", || Ok(sql.report("v")?["state"] == "stopped"))?;
    await_spent(&broker, "v", 2)?;
    let (has_run, said) = script(&broker, "SELECT spent FROM v", &[])?;
    assert!(!has_run && said.contains("v is not up to date"), "{said}");
    eventually("the flow page marks the view", || {
        Ok(sql.request("GET /console/api/flow", "")?.body.contains(r#""views":["v"]"#))
    })?;

    let report = sql.report("v")?.to_string();
    assert!(report.contains("offsets 3 to 7 of orders-0 were deleted"), "{report}");
    skip_as_advised(&broker, &report)?;
    await_spent(&broker, "v", 7)?;
    one_advice_skips_in_all_partitions(&broker, &sql)
}

/// Two partitions lose an unread record, and the third must stay where it is.
fn one_advice_skips_in_all_partitions(broker: &Broker, sql: &Sql) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "wide", 3, &[])?;
    let write_to_each = || -> Tested {
        for partition in ["0", "1", "2"] {
            let mut produce = vltava();
            produce.args(["produce", &topic, "--partition", partition]);
            produce.env("VLTAVA_BOOTSTRAP", broker.bootstrap());
            process::succeed(&mut produce, b"{}\n{}\n", Duration::from_mins(1))?;
        }
        Ok(())
    };
    write_to_each()?;
    sql.run(&format!("CREATE MATERIALIZED VIEW w AS SELECT count(*) AS spent FROM \"{topic}\""))?;
    assert!(output(broker, "pipeline pause w")?.contains("is paused"));
    write_to_each()?;
    for partition in [0, 1] {
        let mut request = requests::delete_records_request(&topic, 3);
        request.topics[0].partitions[0].partition_index = partition;
        assert_eq!(client.call(2, &request)?.topics[0].partitions[0].error_code, 0);
    }
    output(broker, "pipeline resume w")?;
    eventually("the view stops", || Ok(sql.report("w")?["state"] == "stopped"))?;
    skip_as_advised(broker, &sql.report("w")?.to_string())?;
    await_spent(broker, "w", 10)
}

/// Runs the commands with which a stopped view skips deleted records.
fn skip_as_advised(broker: &Broker, report: &str) -> Tested {
    let (_, skip) = report.split_once("to skip the").ok_or("there is no advice")?;
    for command in skip.split('`').filter_map(|it| it.strip_prefix("vltava ")).take(3) {
        let mut vltava = vltava();
        vltava.args(command.split(' ')).env("VLTAVA_BOOTSTRAP", broker.bootstrap());
        vltava.args(
            command.starts_with("pipeline").then(|| ["--admin", broker.admin()]).iter().flatten(),
        );
        process::succeed(&mut vltava, b"", Duration::from_mins(1))?;
    }
    Ok(())
}

pub(super) fn small_table_with_a_long_history_is_compacted() -> Tested {
    const ORDERS: usize = 30_000;
    let options = BrokerOptions::new(BINARY).set("log.cleaner.backoff.ms", "100");
    let (broker, sql) = with_orders(Broker::start(options)?, &[])?;
    order(&broker, ORDERS)?;
    // Its records take 6 MB, which is less than a segment.
    sql.run(&SUMS.replace(" FROM", ", repeat('x', 160) AS padding FROM"))?;
    await_spent(&broker, "totals", ORDERS as i64)?;
    eventually("at most 1 MiB is left", || {
        Ok(read_topic(broker.bootstrap(), "totals", 1)?[0].len() < ORDERS / 5)
    })?;
    let mut describe = vltava();
    describe.args(["topic", "describe", "totals"]).env("VLTAVA_BOOTSTRAP", broker.bootstrap());
    let described = process::run(&mut describe, b"", Duration::from_mins(1))?.stdout;
    assert!(described.contains("16777216"), "{described}");
    Ok(())
}
