//! What cannot be compared with PostgreSQL: topics without declarations, changes, permissions and clusters.

use std::sync::mpsc;
use std::time::Duration;

use kafka_protocol::messages::CreatePartitionsRequest;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use postgres::{Client, Config, NoTls, SimpleQueryMessage};
use rdkafka::config::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use vltava_tests::harness::{
    Broker, BrokerOptions, Cluster, RawBatch, RawClient, Shared, Suite, Tested, Worker, eventually,
    http, now_ms, process, requests, until,
};

use crate::suite::security::permissions::{ALL, READ, Rules, TOPIC, WRITE};
use crate::suite::security::{PASSWORD, delete_user, new_user};
use crate::suite::{BINARY, vltava};

pub(super) const TIMEOUT: Duration = Duration::from_mins(1);

pub(super) fn add(suite: &mut Suite) {
    let broker = &Shared::new(2, || Broker::start(options()));
    suite.add_with(broker, value_that_does_not_fit_its_sampled_type_fails);
    suite.add_with(broker, cursor_follows_changes_until_it_is_canceled).takes(2, 20);
    suite.add_with(broker, write_goes_to_the_partitions_of_its_key);
    suite.add_with(broker, tombstone_follows_its_row_when_partitions_are_added);
    suite.add_with(broker, tombstone_follows_a_row_that_is_held_back).takes(2, 30);
    suite.add_with(broker, only_commit_writes_to_the_log);
    suite.add_with(broker, prepared_statement_does_not_outlive_its_permission);
    suite.add_with(broker, unsupported_statement_has_a_hint);
    suite.add(cursor_does_not_outlive_the_permission_for_its_secret).takes(2, 20);
    suite.add(long_query_is_charged_and_returns_its_memory_when_canceled).takes(2, 20);
    suite.add(token_confirms_only_its_own_replacement).takes(2, 40);
    suite.add(keys_with_other_bytes_are_reported).takes(2, 20);
    suite.add(planted_bugs_are_detected).takes(2, 60);
    suite.add(every_node_looks_up_what_another_has_written).takes(3, 60);
}

pub(super) fn options() -> BrokerOptions {
    let options = BrokerOptions::new(BINARY).secured().postgres();
    options.set("postgres.ssl.enable", "false").set("num.partitions", "1")
}

pub(super) fn connect(broker: &Broker, user: &str) -> Tested<Client> {
    Ok(connect_with_notices(broker, user)?.0)
}

pub(super) fn connect_with_notices(
    broker: &Broker,
    user: &str,
) -> Tested<(Client, mpsc::Receiver<String>)> {
    let url = format!("postgres://{user}:{PASSWORD}@{}/vltava", broker.postgres()?);
    let mut config = url.parse::<Config>()?;
    let (sender, notices) = mpsc::channel();
    config.notice_callback(move |notice| drop(sender.send(notice.message().to_owned())));
    Ok((config.connect(NoTls)?, notices))
}

/// A new user with all permissions on topics, and a connection of that user.
pub(super) fn log_in(broker: &Broker) -> Tested<(String, Client)> {
    let user = new_user(broker)?;
    Rules::of(broker, &user)?.allow(TOPIC, ALL)?;
    let client = connect(broker, &user)?;
    Ok((user, client))
}

/// Returns the rows of the statements, with a space between the values.
pub(super) fn run(client: &mut Client, text: &str) -> Tested<Vec<String>> {
    let mut rows = Vec::new();
    for message in client.simple_query(text).map_err(|error| format!("{text}: {error:?}"))? {
        if let SimpleQueryMessage::Row(row) = message {
            let values: Vec<_> = (0..row.len()).map(|at| row.get(at).unwrap_or("NULL")).collect();
            rows.push(values.join(" "));
        }
    }
    Ok(rows)
}

fn create_table(client: &mut Client, name: &str) -> Tested {
    run(client, &format!("CREATE TABLE {name} (id integer PRIMARY KEY, note text)"))?;
    run(client, &format!("CREATE INDEX ON {name}")).map(drop)
}

/// Waits until the index of a table has reached the end of its log.
fn await_index(broker: &Broker, user: &str, table: &str) -> Tested {
    let (mut client, notices) = connect_with_notices(broker, user)?;
    eventually("a lookup does not scan", || {
        run(&mut client, &format!("SELECT note FROM {table} WHERE id = 1"))?;
        Ok(!notices.try_iter().collect::<String>().contains("the query scans"))
    })
}

fn metric(broker: &Broker, name: &str) -> Tested<f64> {
    let metrics = http::request(broker.admin(), "GET /metrics", &[], "")?.body;
    let value = metrics.lines().find_map(|line| line.strip_prefix(name));
    Ok(value.unwrap_or("0").trim().parse()?)
}

/// What is reserved of a pool of memory.
pub(super) fn used_bytes(broker: &Broker, pool: &str) -> Tested<f64> {
    metric(broker, &format!(r#"vltava_memory_pool_used_bytes{{pool="{pool}"}}"#))
}

/// The error code of a statement that must fail.
pub(super) fn code<T>(result: Result<T, postgres::Error>) -> String {
    let error = result.map(drop).expect_err("the statement must fail");
    error.code().map_or_else(|| format!("{error:?}"), |state| state.code().to_owned())
}

fn value_that_does_not_fit_its_sampled_type_fails(broker: &Broker) -> Tested {
    let ((_, mut client), mut kafka) = (log_in(broker)?, RawClient::connect(broker.bootstrap())?);
    let topic = requests::create_topic(&mut kafka, "sampled", 1, &[])?;
    let mut produce =
        |value| requests::produce(&mut kafka, &topic, RawBatch::of_value(value, now_ms()).encode());
    produce(r#"{"a":1,"b":"x","c":true,"d":1}"#)?;
    produce(r#"{"a":0,"d":"x"}"#)?;
    let select = client.prepare(&format!("SELECT * FROM \"{topic}\""))?;
    let types: Vec<_> = select.columns().iter().map(|column| column.type_().name()).collect();
    assert_eq!(types, ["numeric", "text", "bool", "jsonb"]);
    assert_eq!(client.query(&select, &[])?.len(), 2);
    produce(r#"{"a":"x"}"#)?;
    assert_eq!(code(client.query(&select, &[])), "42804");

    run(&mut client, "SET vltava.on_error = 'skip'")?;
    assert_eq!(run(&mut client, &format!("SELECT div(6, a) FROM \"{topic}\""))?, ["6"]);
    Ok(())
}

fn cursor_follows_changes_until_it_is_canceled(broker: &Broker) -> Tested {
    let ((_, mut writer), (_, mut reader)) = (log_in(broker)?, log_in(broker)?);
    create_table(&mut writer, "followed")?;
    run(&mut reader, "BEGIN; DECLARE c CURSOR FOR SELECT note FROM followed EMIT CHANGES")?;
    assert!(run(&mut reader, "FETCH 10 FROM c")?.is_empty());
    for (write, expected) in [
        ("INSERT INTO followed VALUES (1, 'first')", "first 1 f"),
        ("INSERT INTO followed VALUES (1, 'second')", "second 1 f"),
        ("DELETE FROM followed WHERE id = 1", "NULL 1 t"),
    ] {
        run(&mut writer, write)?;
        assert_eq!(until(write, || Ok(run(&mut reader, "FETCH 1 FROM c")?.pop()))?, expected);
    }

    let token = reader.cancel_token();
    let fetching = std::thread::spawn(move || {
        loop {
            let fetched = reader.batch_execute("FETCH 1 FROM c");
            if fetched.is_err() {
                return (code(fetched), reader);
            }
        }
    });
    // A request to cancel has no effect between two statements, and a late one can end the next statement.
    eventually("a fetch is canceled", || {
        token.cancel_query(NoTls)?;
        Ok(fetching.is_finished())
    })?;
    let (state, mut reader) = fetching.join().map_err(|_| "the reader has panicked")?;
    assert_eq!(state, "57014");
    eventually("the session continues", || Ok(run(&mut reader, "ROLLBACK; SELECT 1").is_ok()))
}

fn long_query_is_charged_and_returns_its_memory_when_canceled() -> Tested {
    const PARTITIONS: i32 = 4;
    let broker = Broker::start(options())?;
    let ((user, mut client), mut kafka) =
        (log_in(&broker)?, RawClient::connect(broker.bootstrap())?);
    let topic = requests::create_topic(&mut kafka, "long", PARTITIONS, &[])?;
    for partition in 0..PARTITIONS {
        let mut batch = RawBatch::of(1000, now_ms());
        for record in &mut batch.records {
            record.value = Some(format!(r#"{{"l":{:?}}}"#, [0; 200]).into_bytes());
        }
        let request = requests::produce_request(&topic, partition, -1, batch.encode());
        assert_eq!(kafka.call(9, &request)?.responses[0].partition_responses[0].error_code, 0);
    }
    // Each record makes 40,000 rows, so only the jobs can use up the quota.
    let query = client.prepare(&format!(
        "SELECT count(*) AS n FROM \"{topic}\", UNNEST(l) a, UNNEST(l) b WHERE a + b = 1"
    ))?;
    let mut quota = vltava();
    quota.args(["quota", "set", "--user", &user, "request_percentage=20"]);
    process::succeed(quota.env("VLTAVA_BOOTSTRAP", broker.bootstrap()), b"", TIMEOUT)?;
    let memory = || used_bytes(&broker, "queries");
    let throttles =
        || metric(&broker, r#"vltava_quota_throttles_total{quota="request_percentage"}"#);

    let token = client.cancel_token();
    let running = std::thread::spawn(move || (code(client.query(&query, &[])), client));
    eventually("the query is throttled", || Ok(throttles()? > 0.0 && memory()? > 0.0))?;
    token.cancel_query(NoTls)?;
    eventually("the query ends", || Ok(running.is_finished()))?;
    // The connection stays open, so only the cancellation can return the memory.
    let (state, _client) = running.join().map_err(|_| "the client has panicked")?;
    assert_eq!(state, "57014");
    eventually("the memory is returned", || Ok(memory()? < 1.0))
}

fn write_goes_to_the_partitions_of_its_key(broker: &Broker) -> Tested {
    let ((_, mut client), mut kafka) = (log_in(broker)?, RawClient::connect(broker.bootstrap())?);
    let configs = [("vltava.rows", "table"), ("vltava.index", "key")];
    for (configs, ahead) in
        [(&configs[..1], -600_000), (&configs[..1], 600_000), (&configs[..], 600_000)]
    {
        let topic = requests::create_topic(&mut kafka, "misplaced", 3, configs)?;
        // At least one of these is not the default partition.
        for (partition, value) in [(0, Some(b"{}".to_vec())), (2, None)] {
            let mut batch = RawBatch::of(1, now_ms() + ahead);
            (batch.records[0].key, batch.records[0].value) = (Some(b"k".to_vec()), value);
            let response =
                kafka.call(9, &requests::produce_request(&topic, partition, -1, batch.encode()))?;
            assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
        }
        let insert = format!("INSERT INTO \"{topic}\" (_key, note) VALUES ('k', 'new')");
        let delete = format!("DELETE FROM \"{topic}\" WHERE _key = 'k'");
        let both = format!("{delete}; {insert}");
        for (write, rows) in [(&insert, 1), (&delete, 0), (&both, 1), (&delete, 0)] {
            run(&mut client, write)?;
            for filter in ["true", "_key = 'k'"] {
                let select = format!("SELECT note FROM \"{topic}\" WHERE {filter}");
                assert_eq!(run(&mut client, &select)?, vec!["new"; rows], "{write}; {select}");
            }
        }
        // Both partitions have got all five records and their markers, so each ends with the tombstone.
        let mut ends = Vec::new();
        for partition in 0..3 {
            let mut batch = RawBatch::of(1, now_ms());
            batch.records[0].key = Some(b"end".to_vec());
            let response =
                kafka.call(9, &requests::produce_request(&topic, partition, -1, batch.encode()))?;
            ends.push(response.responses[0].partition_responses[0].base_offset);
        }
        assert_eq!(ends, [10, 0, 10]);
    }
    Ok(())
}

fn tombstone_follows_its_row_when_partitions_are_added(broker: &Broker) -> Tested {
    let ((_, mut client), mut kafka) = (log_in(broker)?, RawClient::connect(broker.bootstrap())?);
    create_table(&mut client, "grown")?;
    run(&mut client, "INSERT INTO grown VALUES (1), (2), (3), (4)")?;
    run(&mut client, "BEGIN; DELETE FROM grown WHERE id IN (1, 2, 3, 4)")?;
    let topic = CreatePartitionsTopic::default().with_name(requests::topic_name("grown"));
    let topics = vec![topic.with_count(3).with_assignments(None)];
    let request = CreatePartitionsRequest::default().with_topics(topics);
    kafka.call(3, &request.with_timeout_ms(requests::TIMEOUT_MS))?;
    requests::await_leaders(&mut kafka, "grown", 3)?;
    assert_eq!(code(client.batch_execute("COMMIT")), "40001");
    run(&mut client, "DELETE FROM grown WHERE id IN (1, 2, 3, 4)")?;
    // This record follows four rows, only four tombstones, and their marker.
    run(&mut client, "INSERT INTO grown VALUES (1, 'last')")?;
    let select = "SELECT _partition, _offset FROM CHANGES(grown) WHERE note = 'last'";
    assert_eq!(run(&mut client, select)?, ["0 9"]);
    Ok(())
}

/// Writes the row with the key 21 in a transaction that stays open.
pub(super) fn hold_row(broker: &Broker, topic: &str, partition: i32) -> Tested<BaseProducer> {
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", broker.bootstrap())
        .set("transactional.id", topic)
        .create()?;
    producer.init_transactions(TIMEOUT)?;
    producer.begin_transaction()?;
    let record =
        BaseRecord::<str, str>::to(topic).partition(partition).key("21").payload(r#"{"id":21}"#);
    producer.send(record).map_err(|(error, _)| error)?;
    producer.flush(TIMEOUT)?;
    Ok(producer)
}

fn tombstone_follows_a_row_that_is_held_back(broker: &Broker) -> Tested {
    let (user, mut client) = log_in(broker)?;
    let mut kafka = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut kafka, "held", 2, &[])?;
    let table = format!("\"{topic}\"");
    let key = "21";
    let row = r#"{"id":21}"#;
    create_table(&mut client, &table)?;
    let mut append = |partition| -> Tested<i64> {
        let mut batch = RawBatch::of(1, now_ms());
        (batch.records[0].key, batch.records[0].value) = (Some(key.into()), Some(row.into()));
        let request = requests::produce_request(&topic, partition, -1, batch.encode());
        Ok(kafka.call(9, &request)?.responses[0].partition_responses[0].base_offset)
    };
    // The default partition of the key is 0, but the index finds it only in 1.
    assert_eq!(append(1)?, 0);
    await_index(broker, &user, &table)?;
    let producer = hold_row(broker, &topic, 0)?;
    run(&mut client, &format!("DELETE FROM {table} WHERE id = 21"))?;
    assert!(append(0)? > 1, "partition 0 has no tombstone");
    // These keys have both default partitions. The index locates the `INSERT`, and a scan the `DELETE`.
    for id in 1..=8 {
        let (key, row) = (id.to_string(), format!(r#"{{"id":{id}}}"#));
        let record = BaseRecord::<str, str>::to(&topic).partition(1).key(&key).payload(&row);
        producer.send(record).map_err(|(error, _)| error)?;
    }
    producer.flush(TIMEOUT)?;
    let before = (append(0)?, append(1)?);
    run(
        &mut client,
        &format!("INSERT INTO {table} VALUES (1), (2), (3), (4), (5), (6), (7), (8)"),
    )?;
    run(&mut client, &format!("DROP INDEX ON {table}"))?;
    run(&mut client, &format!("DELETE FROM {table} WHERE id IN (1, 2, 3, 4, 5, 6, 7, 8)"))?;
    assert_eq!((append(0)?, append(1)?), (before.0 + 1, before.1 + 18));
    Ok(producer.commit_transaction(TIMEOUT)?)
}

fn keys_with_other_bytes_are_reported() -> Tested {
    let options = BrokerOptions::new(BINARY).postgres().argument("--http").argument("127.0.0.1:0");
    let broker = Broker::start(options.set("num.partitions", "1"))?;
    let (sender, notices) = mpsc::channel();
    let mut config: Config = format!("postgres://anyone@{}/vltava", broker.postgres()?).parse()?;
    config.notice_callback(move |notice| drop(sender.send(notice.message().to_owned())));
    let mut client = config.connect(NoTls)?;
    run(&mut client, "CREATE TABLE t; INSERT INTO t (_key, a, b) VALUES ('1', 1, 2)")?;
    for (key, warns) in [("a", false), ("a, b", true)] {
        run(
            &mut client,
            &format!("CREATE OR REPLACE TABLE t (a int, b int, PRIMARY KEY ({key}))"),
        )?;
        // CREATE TABLE has created this topic, so the advice to drop the table would delete its rows.
        let warning =
            "may now miss rows; to remove a declaration and keep the records, run `vltava topic";
        assert_eq!(notices.try_iter().any(|it| it.contains(warning)), warns);
    }

    let register = |ty: &str| {
        let body = format!(r#"{{"schema":"\"{ty}\""}}"#);
        let line = "POST /subjects/k-key/versions";
        let headers = [("content-type", "application/json")];
        eventually("the schema is registered", || {
            Ok(http::request(broker.http()?, line, &headers, &body)?.status == 200)
        })
    };
    register("int")?;
    run(&mut client, "CREATE TABLE k")?;
    let writes = ["DELETE FROM k WHERE _key = '1'", "INSERT INTO k (_key, a) VALUES ('1', 1)"];
    for write in writes {
        run(&mut client, write)?;
    }
    register("long")?;
    assert_eq!(writes.map(|write| code(client.batch_execute(write))), ["55000"; 2]);
    Ok(())
}

fn only_commit_writes_to_the_log(broker: &Broker) -> Tested {
    let ((_, mut client), (_, mut leaving)) = (log_in(broker)?, log_in(broker)?);
    create_table(&mut client, "ledger")?;
    run(&mut leaving, "BEGIN; INSERT INTO ledger VALUES (1, 'disconnected')")?;
    leaving.close()?;
    run(&mut client, "BEGIN; INSERT INTO ledger VALUES (2, 'rolled back'); ROLLBACK")?;
    run(&mut client, "BEGIN; INSERT INTO ledger VALUES (3, 'committed'); COMMIT")?;
    assert_eq!(run(&mut client, "SELECT _offset, _key FROM CHANGES(ledger)")?, ["0 3"]);
    Ok(())
}

#[allow(clippy::disallowed_methods, reason = "it acts as the operator")]
fn cursor_does_not_outlive_the_permission_for_its_secret() -> Tested {
    let secrets = tempfile::tempdir()?;
    std::fs::write(secrets.path().join("cards"), format!("k1={}=", "A".repeat(43)))?;
    let broker = Broker::start(options().set("secrets.dir", &secrets.path().to_string_lossy()))?;
    let (user, mut client) = log_in(&broker)?;
    let mut rules = Rules::of(&broker, &user)?;
    rules.allow_on(TOPIC, "secret:cards", READ)?;
    let query = "SELECT card FROM UNSEAL(t, 'cards', card) EMIT CHANGES";
    run(&mut client, &format!("CREATE TABLE t; DECLARE c CURSOR WITH HOLD FOR {query}"))?;
    rules.deny_on(TOPIC, "secret:cards", READ)?;
    let failure = (0..10).map(|_| client.batch_execute("FETCH c")).find(Result::is_err);
    assert_eq!(failure.map(code).as_deref(), Some("42501"));
    Ok(())
}

fn prepared_statement_does_not_outlive_its_permission(broker: &Broker) -> Tested {
    let (user, mut client) = log_in(broker)?;
    let mut rules = Rules::of(broker, &user)?;
    create_table(&mut client, "guarded")?;
    for (text, operation) in [
        ("INSERT INTO guarded VALUES ($1, 'secret')", WRITE),
        ("SELECT note FROM guarded WHERE id = $1", READ),
        ("SELECT note FROM guarded WHERE id >= $1", READ),
        ("DELETE FROM guarded WHERE id = $1", WRITE),
    ] {
        await_index(broker, &user, "guarded")?;
        let statement = client.prepare(text)?;
        assert_eq!(client.execute(&statement, &[&1_i32])?, 1, "{text}");
        rules.deny(TOPIC, operation)?;
        assert_eq!(code(client.execute(&statement, &[&1_i32])), "42501", "{text}");
        rules.clear()?;
        rules.allow(TOPIC, ALL)?;
    }

    run(&mut client, "BEGIN; INSERT INTO guarded VALUES (2, 'buffered')")?;
    rules.deny(TOPIC, WRITE)?;
    assert_eq!(code(client.batch_execute("COMMIT")), "42501");
    assert!(run(&mut client, "SELECT * FROM guarded")?.is_empty());

    let listed = "SELECT table_name FROM information_schema.tables WHERE table_name = 'guarded'";
    let listed = client.prepare(listed)?;
    assert_eq!(client.execute(&listed, &[])?, 1);
    rules.clear()?;
    assert_eq!(client.execute(&listed, &[])?, 0);
    delete_user(broker, &user)?;
    eventually("the session ends", || Ok(run(&mut client, "SELECT 1").is_err()))
}

fn token_confirms_only_its_own_replacement() -> Tested {
    let broker = Broker::start(BrokerOptions::new(BINARY).postgres())?;
    let (mut client, notices) = connect_with_notices(&broker, "anyone")?;
    create_table(&mut client, "notes")?;
    let create = |name: &str| {
        format!("CREATE OR REPLACE PIPELINE {name} AS INSERT INTO {name} SELECT note FROM notes")
    };
    run(&mut client, &create("one"))?;
    let error = client.batch_execute(&create("one")).expect_err("it needs a confirmation");
    let token = error.as_db_error().and_then(|it| it.hint()?.split('\'').nth(1));
    run(&mut client, &format!("SET vltava.confirm = '{}'", token.ok_or("there is no token")?))?;
    for (name, expected) in [("two", "pipeline two created"), ("one", "pipeline one replaced")] {
        run(&mut client, &create(name))?;
        assert!(notices.try_iter().any(|notice| notice == expected), "{expected}");
    }
    assert_eq!(code(client.batch_execute(&create("one"))), "55000");
    Ok(())
}

fn planted_bugs_are_detected() -> Tested {
    check_detected("ROLLBACK writes", only_commit_writes_to_the_log, r#"["0 2", "1 3"]"#)?;
    check_detected(
        "a prepared statement outlives a permission",
        prepared_statement_does_not_outlive_its_permission,
        "the statement must fail",
    )
}

/// Checks that a test fails with this symptom on a broker that has the bug.
pub(super) fn check_detected(bug: &str, test: fn(&Broker) -> Tested, symptom: &str) -> Tested {
    let options = options().environment("VLTAVA_PLANTED_BUG", bug);
    let failed = Worker::spawn(move |_| test(&Broker::start(options)?)).finish().expect_err(bug);
    if failed.message().is_some_and(|it| it.contains(symptom)) { Ok(()) } else { Err(failed) }
}

fn unsupported_statement_has_a_hint(broker: &Broker) -> Tested {
    let (_, mut client) = log_in(broker)?;
    create_table(&mut client, "plain")?;
    for text in [
        "UPDATE plain SET note = 'x' WHERE id = 1 RETURNING id",
        "INSERT INTO plain VALUES (1) ON CONFLICT DO NOTHING",
        "CREATE INDEX ON plain (note)",
        "ALTER TABLE plain ADD COLUMN more text",
        "COPY plain TO '/tmp/plain'",
        "COPY plain FROM PROGRAM 'true'",
        "COPY plain FROM STDIN (FORMAT binary)",
        "LISTEN plain",
        "SELECT set_config('jit', 'off', false) FROM plain",
        "SELECT set_config('TimeZone', 'Europe/Prague', false)",
        "SET search_path = analytics",
        "SET IntervalStyle = sql_standard",
        "SET ROLE other",
        "BEGIN ISOLATION LEVEL SERIALIZABLE",
    ] {
        let error = client.batch_execute(text).expect_err(text);
        let found = error.as_db_error().map(|it| (it.code().code(), it.hint().is_some()));
        assert_eq!(found, Some(("0A000", true)), "{text}: {error:?}");
    }
    Ok(())
}

fn every_node_looks_up_what_another_has_written() -> Tested {
    let cluster = Cluster::start_with(BINARY, 3, |it, _| it.postgres().set("num.partitions", "3"))?;
    let clients = cluster.brokers().iter().map(|broker| connect(broker, "anyone"));
    let mut clients = clients.collect::<Tested<Vec<_>>>()?;
    create_table(&mut clients[0], "notes")?;
    let select = "SELECT note FROM notes WHERE id IN (1, 2, 3, 4)";
    for client in &mut clients {
        eventually("the node knows the index", || {
            let plan = run(client, &format!("EXPLAIN {select}"));
            Ok(plan.is_ok_and(|lines| lines.concat().contains("looks up")))
        })?;
    }
    for (writer, note) in ["a", "b", "c"].into_iter().enumerate() {
        let insert = "INSERT INTO notes VALUES (1, $1), (2, $1), (3, $1), (4, $1)";
        clients[writer].execute(insert, &[&note])?;
        for client in &mut clients {
            assert_eq!(run(client, select)?, [note; 4]);
        }
    }

    // The default partition of the key is 0. Two nodes must read the held row from the third.
    let producer = hold_row(&cluster.brokers()[0], "notes", 1)?;
    for (client, note) in clients.iter_mut().zip(["x", "y", "z"]) {
        client.execute("INSERT INTO notes VALUES (21, $1)", &[&note])?;
    }
    producer.commit_transaction(TIMEOUT)?;
    let select = "SELECT _partition FROM CHANGES(notes) WHERE note IN ('x', 'y', 'z')";
    eventually("the rows follow the held one", || Ok(run(&mut clients[0], select)? == ["1"; 3]))
}
