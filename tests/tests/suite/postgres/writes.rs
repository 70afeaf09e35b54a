//! Writes that read: random ones against PostgreSQL, and their conflicts with other writers.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use postgres::{Client, NoTls, SimpleQueryMessage};
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rdkafka::producer::Producer;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{
    Broker, BrokerOptions, Cluster, RawBatch, RawClient, Shared, Suite, Tested, eventually, load,
    now_ms, requests, rounds, seed,
};

use super::sessions::{
    TIMEOUT, check_detected, code, connect, connect_with_notices, hold_row, log_in, options, run,
    used_bytes,
};
use crate::suite::BINARY;
use crate::suite::databases::server::{Kind, Server};
use crate::suite::security::new_user;
use crate::suite::security::permissions::{READ, Rules, TOPIC, WRITE};

pub(super) fn add(suite: &mut Suite) {
    let broker = &Shared::new(2, || Broker::start(options()));
    suite.add(random_writes_equal_postgresql).needs(&[Kind::Postgres.need()]).takes(6, 100);
    suite.add_with(broker, commit_fails_if_another_writer_was_first).takes(2, 30);
    suite.add_with(broker, delete_counts_no_row_of_an_open_transaction);
    suite.add_with(broker, update_waits_for_the_rows_that_a_transaction_hides).takes(2, 30);
    suite.add_with(broker, update_keeps_other_fields_headers_and_key_bytes);
    suite.add_with(broker, statement_cannot_read_the_writes_of_its_transaction);
    suite.add_with(broker, delete_by_key_counts_the_rows_that_existed).takes(2, 30);
    suite.add_with(broker, write_passes_on_the_warnings_of_its_query);
    suite.add_with(broker, write_that_reads_needs_both_permissions);
    suite.add_with(broker, seed_is_loaded_and_replaced_in_one_transaction).takes(4, 60);
    suite.add(concurrent_updates_and_a_producer_lose_nothing).takes(8, 100);
    suite.add(only_the_memory_of_its_user_bounds_a_truncate).takes(8, 100);
    suite.add(missed_conflict_is_detected).takes(2, 30);
}

/// The row counts of the statements, or the SQLSTATE of their error.
fn outcome(client: &mut Client, text: &str) -> String {
    let count = |message| match message {
        SimpleQueryMessage::CommandComplete(rows) => Some(rows.to_string()),
        _ => None,
    };
    match client.simple_query(text) {
        Ok(all) => all.into_iter().filter_map(count).collect::<Vec<_>>().join(" "),
        failed => code(failed),
    }
}

fn random_writes_equal_postgresql() -> Tested {
    let options = BrokerOptions::new(BINARY).postgres().set("num.partitions", "2");
    let (broker, server) = (Broker::start(options)?, Server::start(Kind::Postgres)?);
    let mut ours = connect(&broker, "anyone")?;
    let mut theirs = Client::connect(&server.address("postgres"), NoTls)?;
    let columns = "n int NOT NULL DEFAULT 4, s text DEFAULT 'x', m numeric(4, 1), d date";
    // Without `DEFERRABLE`, an update of keys would depend on the order of the rows.
    for (client, key) in [(&mut ours, "PRIMARY KEY"), (&mut theirs, "PRIMARY KEY DEFERRABLE")] {
        for (table, key) in [("indexed", key), ("keyed", key), ("keyless", "")] {
            run(client, &format!("CREATE TABLE {table} (id int {key}, {columns})"))?;
        }
    }
    run(&mut ours, "CREATE INDEX ON indexed")?;
    let mut random = ChaCha8Rng::seed_from_u64(seed());
    let mut outcomes = BTreeSet::new();
    for round in 0..rounds(150) {
        let table = *["indexed", "keyed", "keyless"].choose(&mut random).expect("there are some");
        let rows = format!("SELECT * FROM {table} ORDER BY id, n, s COLLATE \"C\", m, d");
        let ids = run(&mut theirs, &format!("SELECT coalesce(id, 0) FROM {table} ORDER BY 1"))?;
        let text = random_write(&mut random, table, &ids, 10 * round + 10);
        let expected = outcome(&mut theirs, &text);
        assert_eq!(outcome(&mut ours, &text), expected, "{text}");
        assert_eq!(run(&mut ours, &rows)?, run(&mut theirs, &rows)?, "{text}");
        outcomes.insert(expected);
    }
    for expected in ["0", "1", "2", "22012", "23502", "23505"] {
        assert!(outcomes.contains(expected), "no statement gives {expected}: {outcomes:?}");
    }
    // Parameters get their types from the columns and from the query.
    let text = "UPDATE indexed SET s = $1, n = n + $2, d = $3::text::date WHERE id > $4";
    for client in [&mut ours, &mut theirs] {
        client.execute("INSERT INTO indexed (id) VALUES (-1), (-2)", &[])?;
        assert!(client.execute(text, &[&"p", &2_i32, &"2024-02-29", &-2_i32])? > 0);
    }
    let rows = "SELECT * FROM indexed ORDER BY id";
    assert_eq!(run(&mut ours, rows)?, run(&mut theirs, rows)?);
    Ok(())
}

/// No row has the id `fresh` or a greater one, because only here would an `INSERT` of its key fail.
fn random_write(random: &mut ChaCha8Rng, table: &str, ids: &[String], fresh: u32) -> String {
    let mut id = || ids.choose(random).map_or("0", String::as_str);
    let (a, b, k) = (id(), id(), random.random_range(0..5));
    let other = if table == "keyed" { "indexed" } else { "keyed" };
    let mut pick = |all: &[&str]| (*all.choose(random).expect("there are some")).to_owned();
    let condition = pick(&[
        "true",
        &format!("t.id = {a} AND t.n >= 0"),
        &format!("t.id IN ({a}, {b}) AND t.s IS DISTINCT FROM 'y'"),
        &format!("t.n % 3 = {k} OR t.m IS NULL"),
        &format!("t.id > {a}"),
        &format!("t.n IN (SELECT n FROM {other})"),
        &format!("NOT EXISTS (SELECT 1 FROM {table} u WHERE u.n > t.n)"),
    ]);
    let assignments = pick(&[
        "n = t.n + 1",
        "n = t.m, m = t.n % 100 / 4.0",
        &format!("n = {k} / (t.n % 2)"),
        &format!("n = nullif(t.n, {k})"),
        "n = DEFAULT, s = DEFAULT, m = DEFAULT",
        "s = t.d, d = '2024-01-31'",
        "s = t.s || t.n, d = t.d + 1",
        "m = t.n * 300",
        "n = t.s",
        "m = (SELECT count(*) FROM keyless u WHERE u.n = t.n)",
        "id = t.id - 1",
        &format!("id = {b}"),
    ]);
    let values = format!(
        "INSERT INTO {table} (id, n, m) VALUES ({fresh}, {k}, 1.25), ({fresh} - 1, DEFAULT, NULL), \
         ({fresh} - 2, 2, {k})"
    );
    let update = format!("UPDATE {table} t SET {assignments} WHERE {condition}");
    let copy =
        format!("INSERT INTO {table} (id, n, d) SELECT id, n + 1, '2020-01-01' FROM {other}");
    if ids.len() < 3 {
        return values;
    }
    pick(&[
        &values,
        &update,
        &update,
        &update,
        &update,
        &update,
        &format!("BEGIN; {update}; ROLLBACK").replace(&assignments, "n = 0"),
        &format!("UPDATE {table} t SET n = o.n + {k} FROM {other} o WHERE o.id = t.id"),
        &format!("DELETE FROM {table} t WHERE {condition}"),
        &format!("DELETE FROM {table} t USING {other} o WHERE o.n = t.n AND o.n > {k}"),
        &format!("DELETE FROM {table} WHERE id IN ({a}, {b}, {fresh})"),
        &format!("TRUNCATE {table}; {copy}"),
        &format!("{values}; TRUNCATE {table}; {copy}"),
        &format!(
            "INSERT INTO {table} SELECT {fresh}, count(*), max(s) FROM {table} t WHERE {condition}"
        ),
    ])
}

/// Creates a table with two partitions, and with the rows 1 and 2. Returns its topic.
fn create_table(broker: &Broker, client: &mut Client) -> Tested<String> {
    let topic = requests::create_topic(&mut RawClient::connect(broker.bootstrap())?, "t", 2, &[])?;
    run(client, &format!("CREATE TABLE \"{topic}\" (id int PRIMARY KEY, n int)"))?;
    run(client, &format!("INSERT INTO \"{topic}\" VALUES (1, 0), (2, 0)"))?;
    Ok(topic)
}

fn batch(key: &[u8], value: Option<&str>) -> RawBatch {
    let mut batch = RawBatch::of(1, now_ms());
    (batch.records[0].key, batch.records[0].value) = (Some(key.into()), value.map(Into::into));
    batch
}

fn produce(kafka: &mut RawClient, topic: &str, partition: i32, batch: &RawBatch) -> Tested {
    let response =
        kafka.call(9, &requests::produce_request(topic, partition, -1, batch.encode()))?;
    assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    Ok(())
}

fn commit_fails_if_another_writer_was_first(broker: &Broker) -> Tested {
    let ((_, mut client), (_, mut other)) = (log_in(broker)?, log_in(broker)?);
    let mut kafka = RawClient::connect(broker.bootstrap())?;
    let topic = create_table(broker, &mut client)?;
    let named = |text: &str| text.replace('@', &format!("\"{topic}\""));
    let mut check = |own: &str, between: &mut dyn FnMut() -> Tested, expected: &str| {
        run(&mut client, &named(&format!("BEGIN; {own}")))?;
        between()?;
        assert_eq!(outcome(&mut client, "COMMIT"), expected, "conflict of {own}");
        run(&mut client, &named("INSERT INTO @ VALUES (1, 0)")).map(drop)
    };
    let update = "UPDATE @ SET n = n + 1 WHERE id = 1";
    for (own, theirs, expected) in [
        (update, update, "40001"),
        (update, "UPDATE @ SET n = 5 WHERE id = 2", "0"),
        (update, "DELETE FROM @ WHERE id = 1", "40001"),
        ("DELETE FROM @ WHERE n = 0", update, "40001"),
        ("DELETE FROM @ WHERE id = 1", "DELETE FROM @ WHERE id = 1", "40001"),
        ("DELETE FROM @ WHERE id = 1", update, "0"),
        ("DELETE FROM @ WHERE id IN (1, 9)", "DELETE FROM @ WHERE id = 9", "0"),
        ("TRUNCATE @", update, "40001"),
        ("INSERT INTO @ SELECT id, n + 1 FROM @", update, "40001"),
        ("UPDATE @ SET id = 3 WHERE id = 1", "INSERT INTO @ VALUES (3, 0)", "40001"),
    ] {
        check(own, &mut || run(&mut other, &named(theirs)).map(drop), expected)?;
    }
    for partition in 0..2 {
        let row = batch(b"1", Some(r#"{"id":1,"n":9}"#));
        check(update, &mut || produce(&mut kafka, &topic, partition, &row), "40001")?;
    }
    // An aborted record is no conflict, but that of an open transaction is one.
    run(&mut other, &named("INSERT INTO @ VALUES (21, 0)"))?;
    let update = "UPDATE @ SET n = 1 WHERE id = 21";
    let mut abort = || {
        hold_row(broker, &topic, 0)?.abort_transaction(TIMEOUT)?;
        run(&mut other, &named("FLUSH @")).map(drop)
    };
    check(update, &mut abort, "0")?;
    let mut open = Vec::new();
    check(update, &mut || hold_row(broker, &topic, 0).map(|it| open.push(it)), "40001")?;
    open[0].abort_transaction(TIMEOUT)?;

    // A row that is new since a `TRUNCATE` stays.
    run(&mut client, &named("BEGIN; TRUNCATE @"))?;
    run(&mut other, &named("INSERT INTO @ VALUES (22, 0)"))?;
    run(&mut client, &named("INSERT INTO @ VALUES (21, 0); COMMIT"))?;
    assert_eq!(run(&mut client, &named("SELECT id FROM @ ORDER BY id"))?, ["21", "22"]);

    run(&mut client, &named(&format!("BEGIN; {update}")))?;
    requests::delete_topic(&mut kafka, &topic)?;
    run(&mut other, &named("CREATE TABLE @ (id int PRIMARY KEY, n int)"))?;
    assert_eq!(outcome(&mut client, "COMMIT"), "42P01");
    Ok(())
}

fn missed_conflict_is_detected() -> Tested {
    let test = commit_fails_if_another_writer_was_first;
    check_detected("a missed conflict", test, "conflict of UPDATE")
}

fn update_waits_for_the_rows_that_a_transaction_hides(broker: &Broker) -> Tested {
    let ((_, mut client), (_, mut other)) = (log_in(broker)?, log_in(broker)?);
    let topic = create_table(broker, &mut other)?;
    let producer = hold_row(broker, &topic, 1)?;
    let row = batch(b"7", Some(r#"{"id":7}"#));
    produce(&mut RawClient::connect(broker.bootstrap())?, &topic, 1, &row)?;
    let update = format!("UPDATE \"{topic}\" SET n = 1");
    assert_eq!(outcome(&mut client, &format!("SET statement_timeout = 300; {update}")), "57014");
    producer.commit_transaction(TIMEOUT)?;
    assert_eq!(outcome(&mut client, &update), "4");
    Ok(())
}

fn delete_counts_no_row_of_an_open_transaction(broker: &Broker) -> Tested {
    let (_, mut client) = log_in(broker)?;
    let topic = create_table(broker, &mut client)?;
    let delete = |ids: &str| format!("DELETE FROM \"{topic}\" WHERE id IN ({ids})");
    let producer = hold_row(broker, &topic, 1)?;
    // These rows are committed, although the open transaction holds some of them back.
    run(&mut client, &format!("INSERT INTO \"{topic}\" VALUES (3, 0), (4, 0), (5, 0), (6, 0)"))?;
    assert_eq!(outcome(&mut client, &delete("2, 3, 4, 5, 6, 7")), "5");
    let limited = format!("SET LOCAL statement_timeout = 300; {}", delete("1, 21"));
    assert_eq!(outcome(&mut client, &limited), "57014");
    producer.abort_transaction(TIMEOUT)?;
    assert_eq!(outcome(&mut client, &delete("1, 21")), "1");
    Ok(())
}

fn update_keeps_other_fields_headers_and_key_bytes(broker: &Broker) -> Tested {
    let ((_, mut client), mut kafka) = (log_in(broker)?, RawClient::connect(broker.bootstrap())?);
    let topic = requests::create_topic(&mut kafka, "raw", 1, &[])?;
    run(&mut client, &format!("CREATE TABLE \"{topic}\" (n int)"))?;
    let mut old = batch(b"\xfe\x00", Some(r#"{"a":1.50e0,"n":1,"z":{"y": []}}"#));
    old.records[0].headers = vec![("h".to_owned(), Some(vec![0xff])), ("h".to_owned(), None)];
    produce(&mut kafka, &topic, 0, &old)?;
    assert_eq!(outcome(&mut client, &format!("UPDATE \"{topic}\" SET n = n + 1")), "1");
    let (_, new) = load::read(&mut kafka, &topic, 0)?.remove(1);
    assert_eq!(new.value, Some(br#"{"a":1.50e0,"n":2,"z":{"y": []}}"#.into()));
    assert_eq!((&new.key, &new.headers), (&old.records[0].key, &old.records[0].headers));

    produce(&mut kafka, &topic, 0, &batch(b"broken", Some("no JSON")))?;
    run(&mut client, &format!("TRUNCATE \"{topic}\""))?;
    assert_eq!(run(&mut client, &format!("SELECT count(n) FROM \"{topic}\""))?, ["0"]);
    Ok(())
}

fn statement_cannot_read_the_writes_of_its_transaction(broker: &Broker) -> Tested {
    let (_, mut client) = log_in(broker)?;
    let table = format!("\"{}\"", create_table(broker, &mut client)?);
    for (second, expected) in [
        ("UPDATE @ SET n = n + 1 WHERE id = 2 AND n = 0", "1 1"),
        ("UPDATE @ SET n = n + 1 WHERE id = 1", "25001"),
        ("UPDATE @ SET n = 0 WHERE id = 1 AND n = 99", "25001"),
        ("UPDATE @ SET n = (SELECT sum(n) FROM @) WHERE id = 2", "25001"),
        ("UPDATE @ SET n = 1 + unnest(ARRAY[]::int[]) WHERE id = 2", "0A000"),
        ("UPDATE @ SET n = 1 + row_number() OVER () WHERE id = 2", "0A000"),
        ("UPDATE @ SET n = sum(n) WHERE id = 2", "42803"),
        ("DELETE FROM @ WHERE n = 99", "25001"),
        ("TRUNCATE @; UPDATE @ SET n = 0 WHERE id = 2", "25001"),
        ("INSERT INTO @ SELECT id + 5, n FROM @", "25001"),
    ] {
        let text = format!("UPDATE @ SET n = n + 1 WHERE id = 1; {second}").replace('@', &table);
        assert_eq!(outcome(&mut client, &text), expected, "{second}");
    }
    let moved = "INSERT INTO @ VALUES (3, 0); UPDATE @ SET id = 3 WHERE id = 2";
    assert_eq!(outcome(&mut client, &moved.replace('@', &table)), "25001");
    let undone = "BEGIN; SAVEPOINT a; TRUNCATE @; ROLLBACK TO a; UPDATE @ SET n = n * 2; COMMIT";
    run(&mut client, &undone.replace('@', &table))?;
    assert_eq!(run(&mut client, &format!("SELECT * FROM {table} ORDER BY id"))?, ["1 2", "2 2"]);
    Ok(())
}

fn delete_by_key_counts_the_rows_that_existed(broker: &Broker) -> Tested {
    let ((_, mut client), mut kafka) = (log_in(broker)?, RawClient::connect(broker.bootstrap())?);
    for (partitions, index) in [(1, ""), (2, ""), (2, "CREATE INDEX ON @")] {
        let topic = requests::create_topic(&mut kafka, "counted", partitions, &[])?;
        let named = |text: &str| {
            text.replace('-', "DELETE FROM @ WHERE id IN ").replace('@', &format!("\"{topic}\""))
        };
        run(&mut client, &named(&format!("CREATE TABLE @ (id int PRIMARY KEY); {index}")))?;
        for (text, expected) in [
            ("INSERT INTO @ VALUES (1), (2), (3)", "3"),
            ("-(1, 1, 9)", "1"),
            ("-(1)", "0"),
            ("INSERT INTO @ VALUES (4); -(2, 4); -(2, 4)", "1 2 0"),
            ("BEGIN; TRUNCATE @; INSERT INTO @ VALUES (5); -(3, 5); ROLLBACK", "0 0 1 1 0"),
            ("SET LOCAL vltava.dialect = 2; -(8, 9)", "0 2"),
        ] {
            assert_eq!(outcome(&mut client, &named(text)), expected, "{text}; {index}");
        }
        // Another transaction must not hide a row that the client has just committed.
        let producer = hold_row(broker, &topic, 0)?;
        run(&mut client, &named("INSERT INTO @ VALUES (4), (5), (6), (7)"))?;
        assert_eq!(outcome(&mut client, &named("-(3, 4, 5, 6, 7, 8)")), "5");
        producer.abort_transaction(TIMEOUT)?;
    }
    Ok(())
}

fn write_passes_on_the_warnings_of_its_query(broker: &Broker) -> Tested {
    let (user, _) = log_in(broker)?;
    let (mut client, notices) = connect_with_notices(broker, &user)?;
    run(&mut client, "CREATE TABLE long_keys (id text PRIMARY KEY, n int)")?;
    run(&mut client, "CREATE INDEX ON long_keys")?;
    // The key is too long for a lookup.
    let condition = format!("id IN ('a', '{}')", "k".repeat(9000));
    run(&mut client, "INSERT INTO long_keys VALUES ('a', 0)")?;
    for (value, expected) in [("1 / n", "22012"), ("1", "1")] {
        let update = format!("UPDATE long_keys SET n = {value} WHERE {condition}");
        assert_eq!(outcome(&mut client, &update), expected);
        let notices: String = notices.try_iter().collect();
        assert!(notices.contains("the query scans long_keys"), "{value}: {notices}");
    }
    Ok(())
}

fn write_that_reads_needs_both_permissions(broker: &Broker) -> Tested {
    let (_, mut owner) = log_in(broker)?;
    // An `INSERT` into this table needs only the permission to write.
    run(&mut owner, "CREATE TABLE guarded (n int); INSERT INTO guarded VALUES (1)")?;
    for operation in [READ, WRITE] {
        let user = new_user(broker)?;
        Rules::of(broker, &user)?.allow(TOPIC, operation)?;
        let mut client = connect(broker, &user)?;
        for text in [
            "UPDATE guarded SET n = 2",
            "TRUNCATE guarded",
            "DELETE FROM guarded WHERE _key = 'k'",
            "INSERT INTO guarded SELECT n FROM guarded",
        ] {
            assert_eq!(outcome(&mut client, text), "42501", "{text}");
        }
    }
    assert_eq!(run(&mut owner, "SELECT n FROM guarded")?, ["1"]);
    Ok(())
}

/// These are the statements of `dbt seed`.
fn seed_is_loaded_and_replaced_in_one_transaction(broker: &Broker) -> Tested {
    let (_, mut client) = log_in(broker)?;
    let table = r#""vltava"."public"."seed""#;
    let rows: Vec<_> = (0..3_000).map(|id| format!("({id},'2024-01-31'::date)")).collect();
    let insert =
        format!("/* dbt */ insert into {table} (\"id\", \"day\") values {}", rows.join(","));
    for first in
        [format!("create table {table} (id integer, day date)"), format!("truncate table {table}")]
    {
        for text in ["BEGIN", &first, &insert, "COMMIT"] {
            client.batch_execute(text)?;
        }
        assert_eq!(run(&mut client, "SELECT count(*), sum(id) FROM seed")?, ["3000 4498500"]);
    }
    run(&mut client, "CREATE TABLE large (note text)")?;
    // A literal is NULL in the rows whose grouping set lacks it.
    let totals = "INSERT INTO large SELECT 'all' FROM seed WHERE id = 0 GROUP BY ROLLUP (1)";
    run(&mut client, totals)?;
    assert_eq!(run(&mut client, "SELECT count(*), count(note) FROM large")?, ["2 1"]);
    let large = "INSERT INTO large SELECT repeat('x', 900000 + id) FROM seed WHERE id < 20";
    assert_eq!(outcome(&mut client, large), "54000");
    Ok(())
}

/// A user of the smallest node has 20 MiB, and a query takes 14 MiB of those.
fn only_the_memory_of_its_user_bounds_a_truncate() -> Tested {
    const MIB: f64 = 1_048_576.0;
    let broker = Broker::start(options().set("memory.bytes", &(256 << 20).to_string()))?;
    let ((_, mut client), mut kafka) = (log_in(&broker)?, RawClient::connect(broker.bootstrap())?);
    let topic = create_table(&broker, &mut client)?;
    let named = |text: &str| text.replace('@', &format!("\"{topic}\""));
    let mut fill = |batches: i32, rows: i32, width: usize| {
        (0..batches).try_for_each(|number| {
            let mut batch = RawBatch::of(rows, now_ms());
            for (id, record) in (number * rows..).zip(&mut batch.records) {
                let key = format!("{id:0width$}");
                (record.key, record.value) = (Some(key.into()), Some(b"{}".into()));
            }
            produce(&mut kafka, &topic, number % 2, &batch)
        })
    };
    // The rows of this query take 9 MiB, and would fit into a transaction.
    run(&mut client, "CREATE TABLE notes (note text)")?;
    let wide = "INSERT INTO notes SELECT repeat('x', 100000 + id) FROM @, generate_series(1, 45) g";
    assert_eq!(outcome(&mut client, &named(wide)), "53200");

    // The tombstones would not fit into a transaction as records. The keys stay charged until the commit.
    fill(8, 10_000, 6)?;
    run(&mut client, &named("BEGIN; TRUNCATE @"))?;
    assert!(used_bytes(&broker, "queries")? > 4.0 * MIB);
    run(&mut client, "COMMIT")?;
    assert_eq!(run(&mut client, &named("SELECT count(*) FROM @"))?, ["0"]);

    fill(24, 900, 1_000)?;
    let error = client.batch_execute(&named("TRUNCATE @")).expect_err("the keys take 21 MiB");
    assert!(format!("{error:?}").contains("by ranges of their keys"), "{error:?}");
    eventually("the memory is returned", || Ok(used_bytes(&broker, "queries")? < 1.0))
}

fn concurrent_updates_and_a_producer_lose_nothing() -> Tested {
    let cluster = Cluster::start_with(BINARY, 3, |it, _| it.postgres().set("num.partitions", "2"))?;
    let brokers = cluster.brokers();
    let mut client = connect(&brokers[0], "anyone")?;
    run(&mut client, "CREATE TABLE accounts (id int PRIMARY KEY, n int, moves int, version int)")?;
    run(&mut client, "CREATE INDEX ON accounts")?;
    run(&mut client, "INSERT INTO accounts VALUES (0, 0, 0, 0), (1, 0, 0, 0), (2, 0, 0, 0)")?;
    let mut kafka = requests::leader(brokers[0].bootstrap(), "accounts", 1)?;
    let mut write_version = |version: u32| {
        let row = format!(r#"{{"id":9,"moves":0,"version":{version}}}"#);
        produce(&mut kafka, "accounts", 1, &batch(b"9", Some(&row)))
    };
    write_version(0)?;
    let is_done = AtomicBool::new(false);
    let moves = thread::scope(|scope| {
        let movers: Vec<_> = (0..)
            .zip(brokers)
            .map(|(at, broker)| scope.spawn(move || transfer(broker, at)))
            .collect();
        let toucher = scope.spawn(|| -> Tested {
            let sql = Sql::at(brokers[1].admin());
            let touch = || sql.run("UPDATE accounts SET moves = moves + 1 WHERE id = 9");
            // The node may not know the table yet, and the producer may win each time.
            let touched = eventually("an update is committed", || Ok(touch().is_ok()));
            (0..10).for_each(|_| drop(touch()));
            is_done.store(true, Ordering::Relaxed);
            touched
        });
        // Each wait for a query gives the updates a chance.
        for version in (1..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
            write_version(version)?;
            run(&mut client, "SELECT count(*) FROM accounts; SELECT count(*) FROM accounts")?;
        }
        toucher.join().expect("it does not panic")?;
        movers.into_iter().map(|it| it.join().expect("it does not panic")).sum::<Tested<u64>>()
    })?;
    let totals = "FLUSH accounts; SELECT sum(n), sum(moves) FROM accounts WHERE id < 9";
    assert_eq!(run(&mut client, totals)?, [format!("0 {moves}")]);
    let versions = "SELECT version FROM CHANGES(accounts) WHERE id = 9 ORDER BY _offset";
    let versions = run(&mut client, versions)?.into_iter().map(|it| it.parse::<u32>());
    let versions = versions.collect::<Result<Vec<_>, _>>()?;
    assert!(versions.is_sorted(), "an update has undone a record: {versions:?}");
    Ok(())
}

/// Moves amounts between two accounts, and returns the number of changed rows.
fn transfer(broker: &Broker, from: i32) -> Tested<u64> {
    let mut client = connect(broker, "anyone")?;
    eventually("the node knows the table", || {
        Ok(client.prepare("SELECT n FROM accounts").is_ok())
    })?;
    let text = "UPDATE accounts SET n = n + CASE WHEN id = $1 THEN -$3::int ELSE $3::int END, \
        moves = moves + 1 WHERE id IN ($1, $2)";
    let mut rows = 0;
    for amount in 1..=rounds(12).cast_signed() {
        // The statement is repeated by the node, so the client sees no conflict.
        rows += client.execute(text, &[&from, &((from + 1) % 3), &amount])?;
    }
    assert_eq!(rows, 2 * u64::from(rounds(12)));
    Ok(rows)
}
