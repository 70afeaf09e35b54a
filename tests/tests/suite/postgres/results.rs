//! Types and keys pass from one statement to the next, through the declaration of its table.

use postgres::Client;
use rdkafka::producer::Producer;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{
    Broker, BrokerOptions, RawClient, Suite, Tested, eventually, requests,
};

use super::sessions::{TIMEOUT, code, connect, hold_row, options, run};
use crate::suite::BINARY;
use crate::suite::security::new_user;
use crate::suite::security::permissions::{ALL, ALTER_CONFIGS, GROUP, Rules, TOPIC};

pub(super) fn add(suite: &mut Suite) {
    suite.add(types_and_keys_pass_through_declarations).takes(2, 40);
    suite.add(change_of_a_declaration_needs_its_permission).takes(2, 20);
}

fn await_rows(client: &mut Client, query: &str, expected: &[&str]) -> Tested {
    eventually(&format!("{query} gives {expected:?}"), || Ok(run(client, query)? == expected))
}

/// The columns of a table, and their types.
fn columns(client: &mut Client, table: &str) -> Tested<String> {
    let query = format!(
        "SELECT column_name, udt_name FROM information_schema.columns WHERE table_name = '{table}' \
         ORDER BY ordinal_position"
    );
    Ok(run(client, &query)?.join(", "))
}

fn types_and_keys_pass_through_declarations() -> Tested {
    let options = BrokerOptions::new(BINARY).postgres();
    let broker = Broker::start(options.set("sql.dialect", "3").set("num.partitions", "1"))?;
    let (client, sql) = (&mut connect(&broker, "anyone")?, &Sql::at(broker.admin()));
    run(
        client,
        "CREATE TABLE s (id int PRIMARY KEY, placed timestamp, sent timestamp, price numeric(9, 2))",
    )?;
    let staged = "SELECT id, sent - placed AS took, date_trunc('day', sent) AS day, price FROM s";
    // The readers are created before there are rows to sample.
    sql.run(&format!("CREATE PIPELINE stg AS INSERT INTO stg {staged}"))?;
    sql.run(
        "CREATE PIPELINE jan AS INSERT INTO jan SELECT price, max(took) AS took, count(*) AS n FROM stg \
         WHERE day BETWEEN '2024-01-01' AND '2024-01-31' GROUP BY price",
    )?;
    assert_eq!(columns(client, "jan")?, "price numeric, took interval, n int8");
    run(
        client,
        "INSERT INTO s VALUES (1, '2024-01-22', '2024-01-31', 19.90), (2, '2024-01-21', '2024-01-31', 19.90)",
    )?;
    run(client, "CREATE INDEX ON jan")?;
    let lookup = "SELECT '$' || price, took, n / 3 FROM jan WHERE price = 19.9";
    await_rows(client, lookup, &["$19.90 10 days 0"])?;
    assert!(
        run(client, &format!("EXPLAIN {lookup}"))?
            .concat()
            .contains("looks up keys in the index of jan")
    );

    let join = "EXPLAIN CREATE PIPELINE j AS INSERT INTO j SELECT a.id FROM stg a, stg b, stg o \
        WHERE a.day = b.day AND o.price = a.id AND o.id = b.id";
    let plan = run(client, join)?;
    let first =
        plan.iter().find(|line| line.starts_with("keeps join")).ok_or("there is no join")?;
    assert!(!first.split(':').next().unwrap_or_default().contains("day"), "{plan:#?}");

    sql.run("DROP PIPELINE jan")?;
    readers_never_round_a_changed_type(&broker, client, sql)?;
    first_declaration_stops_no_view(&broker, client, sql)?;
    declaration_follows_its_pipeline(client, sql)?;
    deleted_table_is_declared_again(&broker, client)
}

fn rebuild_text(columns: &str) -> String {
    format!("CREATE OR REPLACE PIPELINE stg REBUILD AS INSERT INTO stg SELECT {columns} FROM s")
}

fn rebuild(sql: &Sql, columns: &str) -> Tested {
    let text = rebuild_text(columns);
    sql.run(&text)?;
    eventually("the rebuild has switched", || sql.runs("stg", &text))
}

fn readers_never_round_a_changed_type(broker: &Broker, client: &mut Client, sql: &Sql) -> Tested {
    let finer = "id, price / 16 AS price";
    run(client, "CREATE MATERIALIZED VIEW total AS SELECT sum(price) FROM stg")?;
    sql.reject(&rebuild_text(finer), "the materialized view total depends on stg")?;
    run(client, "DROP MATERIALIZED VIEW total")?;

    sql.run("CREATE PIPELINE copy AS INSERT INTO copy SELECT id, price FROM stg")?;
    await_rows(client, "SELECT price FROM copy", &["19.90", "19.90"])?;
    // An open transaction keeps the rebuild from catching up before the view exists.
    let open = hold_row(broker, "s", 0)?;
    let preview = sql.run(&rebuild_text(finer))?;
    run(client, "CREATE MATERIALIZED VIEW late AS SELECT sum(price) FROM stg WITH NO DATA")?;
    open.abort_transaction(TIMEOUT)?;
    eventually("the switch waits for the view", || {
        Ok(run(client, "SHOW PIPELINES")?.concat().contains("needs the old columns"))
    })?;
    run(client, "DROP MATERIALIZED VIEW late")?;
    eventually("the rebuild has switched", || sql.runs("stg", &rebuild_text(finer)))?;
    assert!(preview.contains("fail the rows that do not fit: price."), "{preview}");
    await_rows(client, "SELECT price FROM copy", &[])?;
    sql.run("DROP PIPELINE copy").map(drop)
}

fn first_declaration_stops_no_view(broker: &Broker, client: &mut Client, sql: &Sql) -> Tested {
    let mut kafka = RawClient::connect(broker.bootstrap())?;
    let settings = [("cleanup.policy", "compact"), ("vltava.rows", "table")];
    let table = requests::create_topic(&mut kafka, "older", 1, &settings)?;
    let body = format!("AS INSERT INTO \"{table}\" SELECT id, sent FROM s");
    sql.run(&format!("CREATE PIPELINE older {body}"))?;
    run(client, &format!("CREATE MATERIALIZED VIEW counted AS SELECT count(*) FROM \"{table}\""))?;
    let rebuild = format!("CREATE OR REPLACE PIPELINE older REBUILD {body}");
    sql.reject(&rebuild, "the materialized view counted depends on older")?;
    run(client, "DROP MATERIALIZED VIEW counted")?;
    sql.run("DROP PIPELINE older").map(drop)
}

fn deleted_table_is_declared_again(broker: &Broker, client: &mut Client) -> Tested {
    let mut kafka = RawClient::connect(broker.bootstrap())?;
    let visits = requests::create_topic(&mut kafka, "visits", 1, &[])?;
    let query = format!("SELECT day::date, count(*) AS n FROM \"{visits}\" GROUP BY 1");
    run(client, &format!("CREATE PIPELINE days AS INSERT INTO days {query}"))?;
    requests::delete_topic(&mut kafka, "days")?;
    run(client, &format!("INSERT INTO \"{visits}\" (day) VALUES ('2024-01-31')"))?;
    eventually("the table exists again", || Ok(columns(client, "days")? == "day date, n int8"))
}

fn declaration_follows_its_pipeline(client: &mut Client, sql: &Sql) -> Tested {
    rebuild(sql, "id, sent::date AS day")?;
    assert_eq!(columns(client, "stg")?, "id int4, day date");

    // The rows of the dropped pipeline stay, so the new key cannot be promised.
    let has_key = |client: &mut Client| {
        let plan = run(client, "EXPLAIN CREATE PIPELINE k AS INSERT INTO k SELECT * FROM stg")?;
        Tested::Ok(!plan.contains(&"has the key stg._key".to_owned()))
    };
    assert!(has_key(client)?);
    sql.run("DROP PIPELINE stg")?;
    sql.run("CREATE PIPELINE stg AS INSERT INTO stg SELECT placed, count(*) AS n FROM s GROUP BY placed")?;
    assert_eq!(
        (columns(client, "stg")?.as_str(), has_key(client)?),
        ("placed timestamp, n int8", false)
    );

    run(client, "CREATE OR REPLACE TABLE stg (id text)")?;
    rebuild(sql, "id, price")?;
    assert_eq!(columns(client, "stg")?, "id text");
    Ok(())
}

fn change_of_a_declaration_needs_its_permission() -> Tested {
    let broker = Broker::start(options().set("sql.dialect", "3"))?;
    let user = new_user(&broker)?;
    let mut rules = Rules::of(&broker, &user)?;
    rules.allow(TOPIC, ALL)?;
    rules.allow(GROUP, ALL)?;
    rules.deny_on(TOPIC, "stg", ALTER_CONFIGS)?;
    let client = &mut connect(&broker, &user)?;
    run(client, "CREATE TABLE s (id int PRIMARY KEY, n int)")?;
    run(client, "CREATE PIPELINE stg AS INSERT INTO stg SELECT id, n FROM s")?;
    run(client, "CREATE PIPELINE same AS INSERT INTO stg SELECT id, n + 1 AS n FROM s")?;
    run(client, "DROP PIPELINE same")?;
    for text in ["CREATE PIPELINE other AS INSERT INTO stg SELECT id FROM s", &rebuild_text("id")] {
        assert_eq!(code(client.batch_execute(text)), "42501", "{text}");
    }
    assert_eq!(columns(client, "stg")?, "id int4, n int4");
    Ok(())
}
