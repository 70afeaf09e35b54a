//! Which dialect a session and a replaced pipeline get, while the operator changes the cluster's.

use postgres::error::SqlState;
use postgres::{Client, NoTls, SimpleQueryMessage};
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{Broker, BrokerOptions, Suite, Tested, process, until};

use super::DEADLINE;
use crate::suite::{BINARY, vltava};

pub(super) fn add(suite: &mut Suite) {
    suite.add(sessions_and_pipelines_change_their_dialect_only_when_asked).takes(2, 40);
}

fn value(client: &mut Client, query: &str) -> Tested<Option<String>> {
    Ok(client.simple_query(query)?.iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
        _ => None,
    }))
}

fn sessions_and_pipelines_change_their_dialect_only_when_asked() -> Tested {
    const HALF: &str = "SELECT round(n / 2, 1) FROM t WHERE id = 1";
    const PIPELINE: &str = "AS INSERT INTO halves SELECT id, round(n / 2, 1) AS half FROM t";
    let options = BrokerOptions::new(BINARY).postgres().set("num.partitions", "1");
    let broker = Broker::start(options.set("sql.dialect", "2"))?;
    let sql = Sql::at(broker.admin());
    let mut port =
        Client::connect(&format!("postgres://any@{}/vltava", broker.postgres()?), NoTls)?;
    port.batch_execute("CREATE TABLE t (id int PRIMARY KEY, n int, old uuid); CREATE INDEX ON t")?;
    port.batch_execute("INSERT INTO t VALUES (1, 7, 'no uuid')")?;
    sql.run(&format!("CREATE PIPELINE p {PIPELINE}"))?;
    sql.reject("CREATE TABLE u (tags text[])", "needs dialect 3")?;
    let same_types = port.prepare("SELECT round(n / 2, 1)::text FROM t WHERE id = $1")?;
    let other_types = port.prepare("SELECT n / 2 FROM t")?;
    assert_eq!(port.query_one(&same_types, &[&1])?.get::<_, &str>(0), "3.5");

    port.batch_execute("SET vltava.dialect = 3")?;
    assert_eq!(value(&mut port, HALF)?.as_deref(), Some("3.0"));
    assert_eq!(port.query_one(&same_types, &[&1])?.get::<_, &str>(0), "3.0");
    let stale = port.query(&other_types, &[]).err().ok_or("its column has another type")?;
    assert_eq!(stale.code(), Some(&SqlState::FEATURE_NOT_SUPPORTED), "{stale:?}");
    assert!(port.batch_execute("CREATE TABLE u (tags text[])").is_err());
    assert!(port.batch_execute("SET vltava.dialect = 1").is_err());
    port.batch_execute("RESET vltava.dialect")?;
    assert_eq!(value(&mut port, HALF)?.as_deref(), Some("3.5"));

    let alter = ["config", "alter", "cluster", "--set", "sql.dialect=3", "--bootstrap"];
    process::succeed(vltava().args(alter).arg(broker.bootstrap()), b"", DEADLINE)?;
    assert_eq!(value(&mut port, HALF)?.as_deref(), Some("3.0"));
    assert_eq!(value(&mut port, "SELECT old FROM t")?.as_deref(), Some("no uuid"));
    port.batch_execute("SET vltava.dialect = 2")?;
    assert_eq!(value(&mut port, HALF)?.as_deref(), Some("3.5"));
    port.batch_execute("RESET ALL")?;
    sql.run("SELECT N FROM t")?;
    sql.reject("SET vltava.dialect = 2; SELECT N FROM t", "names keep their case")?;

    port.batch_execute("CREATE TABLE u (id uuid PRIMARY KEY, tags text[])")?;
    let types = "SELECT string_agg(data_type || ' ' || udt_name, ', ' ORDER BY ordinal_position) \
        FROM information_schema.columns WHERE table_name = 'u'";
    assert_eq!(value(&mut port, types)?.as_deref(), Some("uuid uuid, ARRAY _text"));

    let kept = sql.run(&format!("CREATE OR REPLACE PIPELINE p {PIPELINE}"))?;
    assert!(kept.contains("It keeps dialect 2") && kept.contains("all of its state"), "{kept}");
    let moved = sql.run(&format!("CREATE OR REPLACE PIPELINE p REBUILD {PIPELINE}"))?;
    assert!(moved.contains("from dialect 2 to dialect 3"), "{moved}");
    assert!(moved.contains("line 1, column 79: `n / 2` truncates the quotient"), "{moved}");
    until("the rebuild has replaced the row", || {
        Ok(value(&mut port, "SELECT half FROM halves")?.filter(|it| it == "3.0").map(drop))
    })
}
