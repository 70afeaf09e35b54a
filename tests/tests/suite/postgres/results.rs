//! Types and keys pass from one statement to the next, through the declaration of its table.

use postgres::Client;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{Broker, BrokerOptions, Suite, Tested, eventually};

use super::sessions::{connect, run};
use crate::suite::BINARY;

pub(super) fn add(suite: &mut Suite) {
    suite.add(types_and_keys_pass_through_declarations).takes(2, 40);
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
    declaration_follows_its_pipeline(client, sql)
}

fn declaration_follows_its_pipeline(client: &mut Client, sql: &Sql) -> Tested {
    let rebuild = |columns: &str| {
        let text = format!(
            "CREATE OR REPLACE PIPELINE stg REBUILD AS INSERT INTO stg SELECT {columns} FROM s"
        );
        sql.run(&text)?;
        eventually("the rebuild has switched", || sql.runs("stg", &text))
    };
    rebuild("id, sent::date AS day")?;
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
    rebuild("id, price")?;
    assert_eq!(columns(client, "stg")?, "id text");
    Ok(())
}
