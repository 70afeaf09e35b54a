//! Which dialect a session and a replaced pipeline get, while the operator changes the cluster's.

use postgres::error::SqlState;
use postgres::{Client, NoTls, SimpleQueryMessage};
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{Broker, BrokerOptions, Release, Suite, Tested, process, until};

use super::DEADLINE;
use crate::suite::{BINARY, vltava};

pub(super) fn add(suite: &mut Suite) {
    suite.add(sessions_and_pipelines_change_their_dialect_only_when_asked).takes(2, 40);
    suite.add(upgraded_cluster_keeps_its_results_until_dialect_3_is_selected).takes(2, 40);
}

fn options() -> BrokerOptions {
    BrokerOptions::new(BINARY).postgres().set("num.partitions", "1")
}

fn connect(broker: &Broker) -> Tested<Client> {
    Ok(Client::connect(&format!("postgres://any@{}/vltava", broker.postgres()?), NoTls)?)
}

/// Runs a command that must succeed.
fn run(broker: &Broker, command: &str) -> Tested {
    let mut vltava = vltava();
    vltava.args(command.split(' ')).arg("--bootstrap").arg(broker.bootstrap());
    process::succeed(&mut vltava, b"", DEADLINE).map(drop)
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
    let broker = Broker::start(options().set("sql.dialect", "2"))?;
    let sql = Sql::at(broker.admin());
    let mut port = connect(&broker)?;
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

    run(&broker, "config alter cluster --set sql.dialect=3")?;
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

fn upgraded_cluster_keeps_its_results_until_dialect_3_is_selected() -> Tested {
    const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 7)";
    let check = |broker: &Broker, half: &str, has_remark: bool| -> Tested {
        let found = value(&mut connect(broker)?, "SELECT round(n / 2, 1) FROM t")?;
        assert_eq!(found.as_deref(), Some(half));
        let overview =
            Sql::at(broker.admin()).request("GET /console/api/overview?all=true", "")?.body;
        assert_eq!(overview.contains("SqlDialectOutdated"), has_remark, "{overview}");
        Ok(())
    };
    let new = Broker::start(options())?;
    connect(&new)?.batch_execute(TABLE)?;
    check(&new, "3.0", false)?;

    let mut broker = Broker::start(Release::Second.options(options().stable_port()?))?;
    connect(&broker)?.batch_execute(TABLE)?;
    Release::Current.restart(&mut broker)?;
    check(&broker, "3.5", false)?;
    run(&broker, "cluster finalize")?;
    check(&broker, "3.5", true)?;
    let deleted = run(&broker, "config alter cluster --delete sql.dialect");
    assert!(format!("{deleted:?}").contains("sql.dialect cannot be deleted"), "{deleted:?}");
    broker.restart()?;
    check(&broker, "3.5", true)?;
    Sql::at(broker.admin()).reject("CREATE VIEW v AS SELECT n FROM t", "needs dialect 3")?;

    run(&broker, "config alter cluster --set sql.dialect=3")?;
    check(&broker, "3.0", false)?;
    broker.restart()?;
    check(&broker, "3.0", false)
}
