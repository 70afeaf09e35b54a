//! Reads that wait. No test here sleeps, or repeats a read until it has the expected result.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, sync_channel};

use kafka_protocol::messages::{CreateTopicsRequest, DeleteTopicsRequest};
use postgres::Client;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rdkafka::producer::Producer;
use serde_json::json;
use vltava_base::resources::FixedPool;
use vltava_protocol::record::partitioner::partition_of_key;
use vltava_tests::harness::reader::read_topic;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{
    Broker, BrokerOptions, Cluster, RawBatch, RawClient, Release, Shared, Suite, Tested,
    eventually, now_ms, process, requests, until,
};

use super::sessions::{TIMEOUT, code, connect, connect_with_notices, hold_row, options, run};
use crate::suite::security::permissions::{ALL, GROUP, READ, Rules, TOPIC};
use crate::suite::security::{PASSWORD, new_user};
use crate::suite::{BINARY, vltava};

pub(super) fn add(suite: &mut Suite) {
    let broker = &Shared::new(2, || {
        Broker::start(options().set("sql.dialect", "3").set("streams.niceness", "0"))
    });
    suite.add_with(broker, view_that_cannot_be_fresh_fails_and_says_why);
    suite.add_with(broker, view_fails_while_its_table_has_another_declaration);
    suite.add_with(broker, view_fails_while_its_input_has_another_kind);
    suite.add_with(broker, offsets_of_a_view_cannot_skip_records);
    suite.add_with(broker, first_read_of_a_view_has_the_types_of_its_rows);
    suite.add_with(broker, failing_rows_fail_each_view_that_does_not_skip_them);
    suite.add_with(broker, output_of_a_pipeline_warns_of_all_before_it);
    suite.add_with(broker, table_that_has_lost_its_pipeline_or_its_rows_warns);
    suite.add_with(broker, view_is_not_read_without_the_writes_of_its_transaction);
    suite.add_with(broker, flush_and_own_writes_wait_for_an_open_transaction).takes(2, 30);
    suite.add_with(broker, view_is_filled_without_a_reader_behind_an_open_transaction);
    suite.add_with(broker, session_reads_its_row_behind_the_commits_of_others).takes(2, 20);
    suite.add(read_only_warns_before_finalizing).takes(2, 20);
    suite.add(user_has_few_waits_and_they_end_with_their_clients).takes(4, 30);
    suite.add(scan_has_a_row_that_is_compacted_while_it_waits).takes(2, 40);
    suite.add(tombstone_follows_a_row_that_is_compacted_while_it_is_located).takes(2, 40);
    suite.add(chain_of_views_has_each_write_at_once).takes(3, 60);
}

/// A connection of a user who may create statements, with its notices.
struct Owner {
    user: String,
    client: Client,
    notices: Receiver<String>,
}

impl Owner {
    fn new(broker: &Broker) -> Tested<Self> {
        let user = new_user(broker)?;
        Rules::of(broker, &user)?.allow(TOPIC, ALL)?;
        Rules::of(broker, &user)?.allow(GROUP, ALL)?;
        Self::connect(broker, user)
    }

    fn connect(broker: &Broker, user: String) -> Tested<Self> {
        let (client, notices) = connect_with_notices(broker, &user)?;
        Ok(Self { user, client, notices })
    }

    /// Runs each statement as its own transaction.
    fn execute(&mut self, statements: &str) -> Tested {
        statements.split(';').try_for_each(|it| run(&mut self.client, it).map(drop))
    }

    /// The rows and the warnings of a query.
    fn read(&mut self, query: &str) -> Tested<(Vec<String>, String)> {
        self.notices.try_iter().for_each(drop);
        Ok((run(&mut self.client, query)?, self.notices.try_iter().collect()))
    }

    /// The rows of a query that must not warn.
    fn rows(&mut self, query: &str) -> Tested<Vec<String>> {
        let (rows, warnings) = self.read(query)?;
        assert_eq!(warnings, "", "{query}");
        Ok(rows)
    }
}

/// The SQLSTATE and the message of a statement that must fail.
fn failure(client: &mut Client, text: &str) -> String {
    let error = client.batch_execute(text).expect_err(text);
    let error = error.as_db_error().expect(text);
    format!("{} {}", error.code().code(), error.message())
}

fn view_that_cannot_be_fresh_fails_and_says_why(broker: &Broker) -> Tested {
    let mut owner = Owner::new(broker)?;
    owner.execute(
        "CREATE TABLE pay (id int PRIMARY KEY, n int);
         CREATE MATERIALIZED VIEW big AS SELECT id, n FROM pay WHERE n > 1;
         CREATE MATERIALIZED VIEW shared AS SELECT count(*) AS n FROM big;
         INSERT INTO pay VALUES (1, 1), (2, 2);
         REFRESH MATERIALIZED VIEW CONCURRENTLY shared",
    )?;
    let user = new_user(broker)?;
    Rules::of(broker, &user)?.allow_on(TOPIC, "shared", READ)?;
    let mut reader = Owner::connect(broker, user)?;
    let select = "SELECT n FROM shared";
    reader.execute("BEGIN READ ONLY; FLUSH; FLUSH public.shared; COMMIT")?;
    assert_eq!(reader.rows(select)?, ["1"]);
    assert_eq!(code(reader.client.batch_execute("FLUSH big")), "42P01");
    assert_eq!(code(owner.client.batch_execute("REFRESH MATERIALIZED VIEW pay")), "0A000");
    assert_eq!(code(owner.client.batch_execute("SET vltava.max_staleness = 'soon'")), "22023");

    owner.execute("PAUSE PIPELINE big")?;
    let paused = "shared is not up to date: the materialized view big is paused";
    let hidden = "shared is not up to date: a statement on which it depends is paused";
    assert_eq!(failure(&mut owner.client, select), format!("55000 {paused}"));
    assert_eq!(failure(&mut owner.client, "FLUSH"), "55000 big is not up to date: it is paused");
    assert_eq!(failure(&mut reader.client, select), format!("55000 {hidden}"));
    reader.execute("SET vltava.max_staleness = 'any'")?;
    assert_eq!(reader.read(select)?, (vec!["1".to_owned()], hidden.to_owned()));

    let http = Sql::at(broker.admin()).logged_in(&owner.user, PASSWORD);
    http.reject(select, paused)?;
    http.reject("SET vltava.max_staleness = 0", "the statements that follow")?;
    let body = json!({ "sql": format!("SET vltava.max_staleness = 'any'; {select}") });
    let lines = http.request("POST /sql", &body.to_string())?.body;
    assert!(lines.contains(paused) && lines.contains(r#"{"end":"#), "{lines}");

    owner.execute("INSERT INTO pay VALUES (3, 3); RESUME PIPELINE big")?;
    assert_eq!(owner.rows(select)?, ["2"]);
    let delete = DeleteTopicsRequest::default().with_topic_names(vec![requests::topic_name("pay")]);
    RawClient::connect(broker.bootstrap())?
        .call(5, &delete.with_timeout_ms(requests::TIMEOUT_MS))?;
    assert!(failure(&mut owner.client, select).ends_with("big reads pay, which was deleted"));
    Ok(())
}

/// Runs the command line, with arguments that are separated by commas. Returns its errors.
fn cli(broker: &Broker, arguments: &str, input: &str) -> Tested<String> {
    let mut command = vltava();
    command.args(arguments.split(',')).env("VLTAVA_BOOTSTRAP", broker.bootstrap());
    Ok(process::run(&mut command, input.as_bytes(), TIMEOUT)?.stderr)
}

/// The rows of a view whose input was repaired. It counts as stopped until the node has seen that.
fn rows_after_repair(owner: &mut Owner, view: &str) -> Tested<Vec<String>> {
    eventually("the view runs", || Ok(owner.execute(&format!("FLUSH {view}")).is_ok()))?;
    owner.rows(&format!("SELECT n FROM {view}"))
}

fn view_fails_while_its_table_has_another_declaration(broker: &Broker) -> Tested {
    let mut owner = Owner::new(broker)?;
    let table = "TABLE owed (id int PRIMARY KEY, v numeric(5, 1) NOT NULL)";
    owner.execute(&format!(
        "CREATE {table}; INSERT INTO owed VALUES (2, 10);
         CREATE MATERIALIZED VIEW owed_sum AS SELECT sum(v) AS n FROM owed;
         CREATE MATERIALIZED VIEW owed_top AS SELECT max(n) AS n FROM owed_sum;
         CREATE TABLE debtors (id int PRIMARY KEY);
         CREATE MATERIALIZED VIEW debts AS SELECT v FROM owed JOIN debtors USING (id);
         CREATE OR REPLACE TABLE debtors (id int PRIMARY KEY, city text);
         CREATE VIEW debtor_cities AS SELECT city FROM debtors"
    ))?;
    let select = "SELECT n FROM owed_top";
    let cause =
        "55000 owed_top is not up to date: the materialized view owed_sum reads owed, which has";
    cli(broker, "topic,delete,owed", "")?;
    cli(broker, "produce,owed,--key-separator,|", "1|{\"id\":1,\"v\":5}\n1|{\"id\":1,\"v\":7.26}")?;
    assert_eq!(failure(&mut owner.client, select), format!("{cause} lost its declaration"));
    assert_eq!(code(owner.client.batch_execute("CREATE TABLE owed (id int PRIMARY KEY)")), "2BP01");
    owner.execute(&format!("CREATE {table}"))?;
    assert_eq!(rows_after_repair(&mut owner, "owed_top")?, ["7.3"]);

    cli(broker, "topic,alter,owed,--config,vltava.table=CREATE TABLE \"owed\" (\"v\" text)", "")?;
    assert_eq!(failure(&mut owner.client, select), format!("{cause} got another declaration"));
    // Only the changed input can return to the declaration with which `debts` was created.
    let without_city = "CREATE OR REPLACE TABLE debtors (id int PRIMARY KEY)";
    assert_eq!(code(owner.client.batch_execute(without_city)), "2BP01");
    owner.execute(&format!("CREATE OR REPLACE {table}"))?;
    assert_eq!(rows_after_repair(&mut owner, "owed_top")?, ["7.3"]);
    Ok(())
}

fn view_fails_while_its_input_has_another_kind(broker: &Broker) -> Tested {
    let mut owner = Owner::new(broker)?;
    let produce = || cli(broker, "produce,kinds,--key-separator,|", "1|{}\n1|{}");
    let set_policy =
        |to| cli(broker, &format!("topic,alter,kinds,--config,cleanup.policy={to}"), "");
    let view = "MATERIALIZED VIEW by_name AS SELECT count(*) AS n FROM kinds";
    let select = "SELECT n FROM by_name";
    produce()?;
    owner.execute(&format!(
        "CREATE {view}; CREATE MATERIALIZED VIEW by_key AS SELECT count(*) AS n FROM TABLE(kinds)"
    ))?;
    set_policy("compact")?;
    assert!(failure(&mut owner.client, select).ends_with("was a stream, and is now a table"));
    assert_eq!(owner.rows("SELECT n FROM by_key")?, ["1"]);
    owner.execute(&format!("CREATE OR REPLACE {view}"))?;
    assert_eq!(owner.rows(select)?, ["1"]);
    set_policy("delete")?;
    assert!(failure(&mut owner.client, select).ends_with("was a table, and is now a stream"));
    set_policy("compact")?;
    assert_eq!(rows_after_repair(&mut owner, "by_name")?, ["1"]);

    set_policy("delete")?;
    owner.execute(&format!("CREATE OR REPLACE {view}"))?;
    cli(broker, "topic,delete,kinds", "")?;
    produce()?;
    let cause = "it reads kinds, which was deleted and created again";
    assert!(failure(&mut owner.client, select).ends_with(cause));
    eventually("the view has stopped", || {
        let pipelines = run(&mut owner.client, "SHOW PIPELINES")?;
        Ok(pipelines.iter().any(|it| it.starts_with("by_name stopped") && it.contains(cause)))
    })
}

fn offsets_of_a_view_cannot_skip_records(broker: &Broker) -> Tested {
    let mut owner = Owner::new(broker)?;
    owner.execute(
        "CREATE TABLE held (id int PRIMARY KEY); INSERT INTO held VALUES (1);
         CREATE MATERIALIZED VIEW held_copy AS SELECT id FROM held;
         PAUSE PIPELINE held_copy; INSERT INTO held VALUES (2)",
    )?;
    let reset = "group,reset-offsets,held_copy,--topic,held,--to-latest,--execute";
    for arguments in [reset, "group,delete,held_copy"] {
        // Until the view has paused, its group is in use.
        eventually(arguments, || {
            Ok(cli(broker, arguments, "")?.contains("CREATE OR REPLACE MATERIALIZED VIEW"))
        })?;
    }
    owner.execute("RESUME PIPELINE held_copy")?;
    assert_eq!(owner.rows("SELECT count(*) FROM held_copy")?, ["2"]);
    Ok(())
}

fn first_read_of_a_view_has_the_types_of_its_rows(broker: &Broker) -> Tested {
    let (mut owner, mut kafka) = (Owner::new(broker)?, RawClient::connect(broker.bootstrap())?);
    let topic = requests::create_topic(&mut kafka, "weather", 1, &[])?;
    let record = RawBatch::of_value(r#"{"airport":"EWR"}"#, now_ms());
    requests::produce(&mut kafka, &topic, record.encode())?;
    owner.execute(&format!(
        "CREATE MATERIALIZED VIEW airports AS SELECT airport, count(*) FROM \"{topic}\" GROUP BY 1
         WITH NO DATA"
    ))?;
    assert_eq!(owner.rows("SELECT airport FROM airports")?, ["EWR"]);
    Ok(())
}

fn failing_rows_fail_each_view_that_does_not_skip_them(broker: &Broker) -> Tested {
    let (mut owner, mut kafka) = (Owner::new(broker)?, RawClient::connect(broker.bootstrap())?);
    owner.execute(
        "CREATE TABLE parts (id int PRIMARY KEY, n int);
         CREATE MATERIALIZED VIEW ratios AS SELECT id, div(6, n) AS ratio FROM parts;
         CREATE MATERIALIZED VIEW strict AS SELECT count(*) AS n FROM ratios;
         CREATE MATERIALIZED VIEW lax WITH (on_error = 'skip') AS SELECT count(*) AS n FROM ratios;
         INSERT INTO parts VALUES (1, 0), (2, 2)",
    )?;
    let count = "is incomplete: the materialized view ratios has 1 failing row";
    let error = failure(&mut owner.client, "SELECT n FROM strict");
    let has_reason = error.ends_with("division by zero");
    assert!(error.starts_with(&format!("22012 strict {count}")) && has_reason, "{error}");
    let user = new_user(broker)?;
    Rules::of(broker, &user)?.allow_on(TOPIC, "strict", READ)?;
    assert_eq!(
        failure(&mut connect(broker, &user)?, "SELECT n FROM strict"),
        "22000 strict is incomplete: a statement on which it depends has 1 failing row"
    );
    let create = "CREATE MATERIALIZED VIEW inverse AS SELECT id, 1 / n AS q FROM parts";
    let error = format!("{:?}", owner.client.batch_execute(create).expect_err(create));
    assert!(error.contains("division by zero") && !error.contains("inverse.errors"), "{error}");

    let cause = format!("{count}; the topic ratios.errors has the reasons");
    assert_eq!(owner.read("SELECT n FROM lax")?, (vec!["1".to_owned()], format!("lax {cause}")));
    assert_eq!(owner.rows("SELECT count(*) > 0 FROM \"ratios.errors\"")?, ["t"]);
    let skipping = "SET LOCAL vltava.on_error = 'skip'; SELECT n FROM strict";
    assert_eq!(owner.read(skipping)?, (vec!["1".to_owned()], format!("strict {cause}")));
    owner.execute("INSERT INTO parts VALUES (1, 1)")?;
    assert_eq!(owner.rows("SELECT n FROM strict")?, ["2"]);

    // The record of a stream is never replaced.
    let topic = requests::create_topic(&mut kafka, "clicks", 1, &[])?;
    let mut produce =
        |value| requests::produce(&mut kafka, &topic, RawBatch::of_value(value, now_ms()).encode());
    produce(r#"{"k":1}"#)?;
    owner.execute(&format!(
        "CREATE MATERIALIZED VIEW clicked AS SELECT k, count(*) AS n FROM \"{topic}\" GROUP BY k"
    ))?;
    produce(r#"{"k":1}"#)?;
    assert_eq!(owner.rows("FLUSH clicked; SELECT n FROM clicked")?, ["2"]);
    produce("no JSON")?;
    assert!(failure(&mut owner.client, "FLUSH clicked").contains("it has 1 failing row"));
    Ok(())
}

/// Creates the table `NAME`, and two pipelines that lead to `NAME_copy`. The first has the option.
fn create_pipelines(owner: &mut Owner, name: &str, option: &str) -> Tested {
    owner.execute(&format!(
        "CREATE TABLE {name} (id int PRIMARY KEY, n int);
         CREATE PIPELINE {name}_up WITH ({option}) AS INSERT INTO {name}_ratios
           SELECT id, div(6, n) AS ratio FROM {name};
         CREATE PIPELINE {name}_down AS INSERT INTO {name}_copy SELECT id, ratio FROM {name}_ratios"
    ))
}

fn output_of_a_pipeline_warns_of_all_before_it(broker: &Broker) -> Tested {
    let mut owner = Owner::new(broker)?;
    create_pipelines(&mut owner, "few", "state_limit = '4 KiB'")?;
    owner.execute("INSERT INTO few VALUES (1, 0), (2, 2); FLUSH few_copy")?;
    let select = "SELECT ratio FROM few_copy";
    let (rows, warning) = owner.read(select)?;
    assert!(
        rows == ["3"] && warning.contains("the pipeline few_up has 1 failing row"),
        "{warning}"
    );

    let rows: Vec<_> = (3..1000).map(|id| format!("({id}, 1)")).collect();
    owner.execute(&format!("INSERT INTO few VALUES {}", rows.join(", ")))?;
    for text in ["FLUSH few_copy", select] {
        let warning = owner.read(text)?.1;
        let is_stopped =
            warning.starts_with("few_copy is not up to date: the pipeline few_up has stopped");
        assert!(is_stopped && warning.contains("state_limit"), "{text}: {warning}");
    }
    Ok(())
}

fn table_that_has_lost_its_pipeline_or_its_rows_warns(broker: &Broker) -> Tested {
    let mut owner = Owner::new(broker)?;
    create_pipelines(&mut owner, "gone", "repartition = true")?;
    owner.execute("INSERT INTO gone VALUES (2, 2); FLUSH gone_copy; DROP PIPELINE gone_up")?;
    for table in ["gone_ratios", "gone_copy"] {
        let (rows, warning) = owner.read(&format!("SELECT ratio FROM {table}"))?;
        let cause = "may not be up to date: the pipeline that wrote gone_ratios was dropped";
        assert!(rows == ["3"] && warning.starts_with(&format!("{table} {cause}")), "{warning}");
    }
    owner.execute("CREATE OR REPLACE TABLE gone_ratios (id int PRIMARY KEY, ratio numeric)")?;
    assert_eq!(owner.rows("SELECT ratio FROM gone_copy")?, ["3"]);

    // A pipeline creates its table again, but writes only the later changes to it.
    requests::delete_topic(&mut RawClient::connect(broker.bootstrap())?, "gone_copy")?;
    owner.execute("INSERT INTO gone_ratios VALUES (3, 2)")?;
    eventually("the table exists", || Ok(owner.execute("FLUSH gone_copy").is_ok()))?;
    let (rows, warning) = owner.read("SELECT ratio FROM gone_copy")?;
    assert!(rows == ["2"] && warning.contains("gone_copy was deleted"), "{warning}");
    Ok(())
}

fn view_is_not_read_without_the_writes_of_its_transaction(broker: &Broker) -> Tested {
    let mut owner = Owner::new(broker)?;
    owner.execute(
        "CREATE TABLE seeds (id int PRIMARY KEY); CREATE TABLE weeds (id int PRIMARY KEY)",
    )?;
    let (_, warnings) = owner.read(
        "INSERT INTO seeds VALUES (1);
         CREATE MATERIALIZED VIEW sown AS SELECT id FROM seeds; REFRESH MATERIALIZED VIEW sown",
    )?;
    assert!(warnings.contains("does not see the uncommitted writes"), "{warnings}");
    let select = "SELECT id FROM sown";
    assert_eq!(owner.rows(select)?, ["1"]);
    for text in [select, "FLUSH sown"] {
        assert_eq!(
            failure(&mut owner.client, &format!("INSERT INTO seeds VALUES (2); {text}")),
            "25001 cannot read sown, because it lacks the uncommitted writes of this transaction"
        );
    }
    assert_eq!(owner.read(&format!("INSERT INTO weeds VALUES (3); {select}"))?.0, ["1"]);

    // The second execution reuses the lookup of the first.
    let lookup = owner.client.prepare("SELECT id FROM sown WHERE id = $1")?;
    assert_eq!(owner.client.query(&lookup, &[&1_i32])?.len(), 1);
    owner.execute("BEGIN; INSERT INTO seeds VALUES (4)")?;
    assert_eq!(code(owner.client.query(&lookup, &[&4_i32])), "25001");
    owner.execute("ROLLBACK")
}

fn read_only_warns_before_finalizing() -> Tested {
    let mut broker = Broker::start(Release::Second.options(options()))?;
    Release::Current.restart(&mut broker)?;
    let mut owner = Owner::new(&broker)?;
    create_pipelines(&mut owner, "old", "repartition = true")?;
    assert_eq!(
        failure(&mut owner.client, "FLUSH"),
        "0A000 FLUSH, and a write that reads, need cluster version 7"
    );
    owner.execute("INSERT INTO old VALUES (1, 0)")?;
    let select = "SELECT ratio FROM old_copy";
    eventually("the row fails", || {
        Ok(owner.read(select)?.1.contains("the pipeline old_up has 1 failing row"))
    })?;
    owner.execute("PAUSE PIPELINE old_up")?;
    assert_eq!(owner.read(select)?.1, "old_copy is not up to date: the pipeline old_up is paused");
    Ok(())
}

fn flush_and_own_writes_wait_for_an_open_transaction(broker: &Broker) -> Tested {
    let (mut writer, mut other) = (Owner::new(broker)?, Owner::new(broker)?);
    writer.execute(
        "CREATE TABLE blocked (id int PRIMARY KEY);
         CREATE MATERIALIZED VIEW counted AS SELECT count(*) AS n FROM blocked",
    )?;
    let producer = hold_row(broker, "blocked", 0)?;
    writer.execute("INSERT INTO blocked VALUES (1)")?;
    let select = "SELECT n FROM counted";
    assert_eq!(other.rows(select)?, ["0"], "it does not wait for the writes of others");
    for text in ["FLUSH counted", "SELECT id FROM blocked"] {
        let limited = format!("SET LOCAL statement_timeout = 200; {text}");
        assert_eq!(code(writer.client.batch_execute(&limited)), "57014", "{text}");
    }
    // Another connection of the user has the same writes.
    let mut pooled = connect(broker, &writer.user)?;
    let (mut waiting, notices) = connect_with_notices(broker, &writer.user)?;
    let flush = std::thread::spawn(move || waiting.batch_execute("FLUSH counted"));
    assert!(failure(&mut pooled, select).starts_with("55000 counted is not up to date: an open"));
    assert!(notices.recv_timeout(TIMEOUT)?.contains("is still waiting"));
    producer.commit_transaction(TIMEOUT)?;
    flush.join().expect("the client does not panic")?;
    assert_eq!(other.rows("FLUSH counted; SELECT n FROM counted")?, ["2"]);
    assert_eq!(writer.rows("SELECT count(*) FROM blocked")?, ["2"]);
    Ok(())
}

fn view_is_filled_without_a_reader_behind_an_open_transaction(broker: &Broker) -> Tested {
    let (mut owner, mut kafka) = (Owner::new(broker)?, RawClient::connect(broker.bootstrap())?);
    let input = requests::create_topic(&mut kafka, "unread", 2, &[])?;
    // With old timestamps, only the end of the input can complete the groups.
    requests::produce(&mut kafka, &input, RawBatch::of_value(r#"{"id":1}"#, 1000).encode())?;
    let _producer = hold_row(broker, &input, 1)?;
    owner.execute(&format!(
        "CREATE MATERIALIZED VIEW sizes WITH (partitions = 2) AS SELECT n, count(*) AS ids
         FROM (SELECT id, count(*) AS n FROM \"{input}\" GROUP BY id) g GROUP BY n WITH NO DATA"
    ))?;
    eventually("the view has its row", || {
        Ok(read_topic(broker.bootstrap(), "sizes", 2)?.concat().len() == 1)
    })
}

fn user_has_few_waits_and_they_end_with_their_clients() -> Tested {
    let broker = Broker::start(options())?;
    let (mut owner, mut kafka) = (Owner::new(&broker)?, RawClient::connect(broker.bootstrap())?);
    let waits_max = FixedPool::FreshWaits.limits(1).per_user;
    let outputs: Vec<_> = (0..=waits_max).map(|number| format!("out{number}")).collect();
    let topics = outputs.iter().flat_map(|it| requests::create_topic_request(it, 1, &[]).topics);
    let create = CreateTopicsRequest::default().with_topics(topics.collect());
    kafka.call(7, &create.with_timeout_ms(requests::TIMEOUT_MS))?;
    let input = requests::create_topic(&mut kafka, "calls", 1, &[])?;
    requests::produce(&mut kafka, &input, RawBatch::of_value(r#"{"n":1}"#, now_ms()).encode())?;
    // The worker does not exist, so no wait for one of the outputs gets an outcome.
    let http = Sql::at(broker.admin()).logged_in(&owner.user, PASSWORD);
    http.run(&format!(
        "CREATE PIPELINE stuck AS INSERT INTO out0
           SELECT WORKER.absent(n) AS result, 'out' || n AS _topic FROM \"{input}\""
    ))?;
    // A `FLUSH` waits for 16 topics at once, and without a time limit, so a slow machine loses no wait.
    let parts: Vec<_> = outputs.chunks(16).collect();
    let flushes = parts.iter().map(|it| http.begin(&format!("FLUSH {}", it.join(", "))));
    let mut flushes = flushes.collect::<Tested<Vec<_>>>()?;
    let queued = until("one wait exceeds the limit", || {
        let mut queued: Vec<&String> = Vec::new();
        for topic in &outputs {
            queued.extend(is_queued(&mut owner, topic)?.then_some(topic));
        }
        Ok(queued.pop().filter(|_| queued.is_empty()))
    })?;

    owner.execute("CREATE TABLE own (id int PRIMARY KEY); INSERT INTO own VALUES (1)")?;
    assert_eq!(owner.rows("SELECT id FROM own")?, ["1"], "its own write needs no permit");

    drop(flushes.remove(usize::from(parts[0].contains(queued))));
    eventually("it takes the place of a FLUSH", || Ok(!is_queued(&mut owner, queued)?))
}

/// Whether the wait for a topic that is behind has no permit.
fn is_queued(reader: &mut Owner, topic: &str) -> Tested<bool> {
    let (_, warning) = reader.read(&format!("SELECT 1 AS n FROM {topic}"))?;
    assert!(warning.contains("is not up to date"), "{topic}: {warning}");
    Ok(warning.contains("too many other reads are waiting"))
}

/// The number of rows of [`overtake_scan`], and the key whose record it replaces.
const ROWS: usize = 5000;
const REPLACED_KEY: &str = "4900";

/// Runs the statement for a new table, whose records are all in the wrong partition for [`REPLACED_KEY`].
/// While the statement scans it, that key gets a new record, and compaction removes the old one. Returns the
/// rows of the statement, and the number of records in the other partition.
fn overtake_scan(statement: fn(&str) -> String) -> Tested<(Vec<String>, usize)> {
    let options = BrokerOptions::new(BINARY).postgres().set("log.cleaner.backoff.ms", "50");
    let broker = Broker::start(options)?;
    let configs = [
        ("cleanup.policy", "compact"),
        ("max.compaction.lag.ms", "1"),
        ("min.cleanable.dirty.ratio", "0"),
    ];
    let topic =
        requests::create_topic(&mut RawClient::connect(broker.bootstrap())?, "t", 2, &configs)?;
    let command = |arguments: &str, input: &str| -> Tested {
        let mut command = vltava();
        command.args(arguments.split(' ')).env("VLTAVA_BOOTSTRAP", broker.bootstrap());
        process::succeed(&mut command, input.as_bytes(), TIMEOUT).map(drop)
    };
    let default = usize::try_from(partition_of_key(REPLACED_KEY.as_bytes(), 2).0)?;
    let produce = format!("produce {topic} --key-separator | --partition {}", 1 - default);
    let count = |partition: usize| -> Tested<usize> {
        Ok(read_topic(broker.bootstrap(), &topic, 2)?[partition].len())
    };
    let value = json!({ "note": "x".repeat(1000) }).to_string();
    let lines: Vec<_> = (0..ROWS).map(|key| format!("{key}|{value}")).collect();
    command(&produce, &lines.join("\n"))?;
    // The scan waits after its second read, and each has at most two batches of 1 MB.
    command("quota set --client-id postgres consumer_byte_rate=1", "")?;
    let mut client = connect(&broker, "anyone")?;
    let text = statement(&topic);
    let scan = std::thread::spawn(move || run(&mut client, &text));
    eventually("the scan waits", || Ok(broker.stderr()?.contains("client is throttled")))?;
    // With the same codec, compaction would merge the new record into the last batch of the scan.
    command(&format!("{produce} --compression lz4"), &format!("{REPLACED_KEY}|{value}"))?;
    eventually("the old record is removed", || Ok(count(1 - default)? == ROWS))?;
    command("quota delete --client-id postgres", "")?;
    Ok((scan.join().map_err(|_| "the scan has panicked")??, count(default)?))
}

fn scan_has_a_row_that_is_compacted_while_it_waits() -> Tested {
    let (rows, _) = overtake_scan(|topic| format!("SELECT count(*) FROM TABLE(\"{topic}\")"))?;
    assert_eq!(rows, [ROWS.to_string()]);
    Ok(())
}

fn tombstone_follows_a_row_that_is_compacted_while_it_is_located() -> Tested {
    let delete = |topic: &str| format!("DELETE FROM \"{topic}\" WHERE _key = '{REPLACED_KEY}'");
    assert_eq!(overtake_scan(delete)?.1, 0, "the tombstone is not in the partition of its row");
    Ok(())
}

/// Runs the rounds of a test. During each, another thread runs `write` with the number of the round.
fn under_load(
    mut client: Client,
    write: impl Fn(i32) -> String + Send,
    rounds: i32,
    mut test: impl FnMut(i32) -> Tested,
) -> Tested {
    let scale = std::env::var("VLTAVA_TEST_SCALE").map_or(Ok(1), |it| it.parse())?;
    std::thread::scope(|scope| {
        let (begin, begun) = sync_channel(0);
        let load =
            scope.spawn(move || begun.iter().try_for_each(|it| client.batch_execute(&write(it))));
        let mut rounds = (1..=rounds * scale).take_while(move |round| begin.send(*round).is_ok());
        let result = rounds.try_for_each(&mut test);
        drop(rounds);
        load.join().map_err(|_| "the load has panicked")??;
        result
    })
}

fn session_reads_its_row_behind_the_commits_of_others(broker: &Broker) -> Tested {
    let (mut owner, other) = (Owner::new(broker)?, Owner::new(broker)?);
    owner.execute(
        "CREATE TABLE busy (id int PRIMARY KEY); CREATE INDEX ON busy;
         CREATE TABLE busy2 (id int PRIMARY KEY)",
    )?;
    let lookup = owner.client.prepare("SELECT id FROM busy WHERE id = $1")?;
    let write = |id| format!("INSERT INTO busy VALUES (-{id}); INSERT INTO busy2 VALUES ({id})");
    under_load(other.client, write, 50, |id| {
        owner.execute(&format!("INSERT INTO busy VALUES ({id})"))?;
        assert_eq!(owner.client.query(&lookup, &[&id])?.len(), 1, "row {id}");
        Ok(())
    })
}

fn chain_of_views_has_each_write_at_once() -> Tested {
    let configure = |it: BrokerOptions, _| {
        // On a busy machine, tasks with a low priority could exceed the time limit of a read.
        let it = it.postgres().set("streams.niceness", "0");
        it.set("num.partitions", "2").set("sql.dialect", "3")
    };
    let cluster = Cluster::start_with(BINARY, 3, configure)?;
    let nodes = cluster.brokers().iter().map(|it| Owner::connect(it, "anyone".to_owned()));
    let mut nodes = nodes.collect::<Tested<Vec<_>>>()?;
    nodes[0].execute(
        "CREATE TABLE items (id int PRIMARY KEY, k int, n int);
         CREATE MATERIALIZED VIEW kept AS SELECT id, k, n FROM items WHERE n > 0;
         CREATE MATERIALIZED VIEW sums AS SELECT k, sum(n) AS total FROM kept GROUP BY k;
         CREATE MATERIALIZED VIEW top AS SELECT k, max(total) AS total FROM sums GROUP BY k",
    )?;
    nodes.iter_mut().try_for_each(|node| node.execute("FLUSH top"))?;
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let mut rows = BTreeMap::new();
    let other_keys =
        |n| format!("INSERT INTO items VALUES ({}, {}, {n})", 100 + n % 7, 100 + n % 3);
    under_load(connect(&cluster.brokers()[0], "anyone")?, other_keys, 12, |round| {
        let (writer, id) = (random.random_range(0..3), random.random_range(0..8));
        let (k, n) = (random.random_range(0..3), random.random_range(0..100));
        if random.random_ratio(1, 5) {
            rows.remove(&id);
            nodes[writer].execute(&format!("DELETE FROM items WHERE id = {id}"))?;
        } else {
            rows.extend([(id, (k, n)), (id + 1, (k, round))]);
            let values = format!("({id}, {k}, {n}), ({}, {k}, {round})", id + 1);
            nodes[writer].execute(&format!("INSERT INTO items VALUES {values}"))?;
        }
        let mut sums = BTreeMap::new();
        for (k, n) in rows.values().filter(|(_, n)| *n > 0) {
            *sums.entry(k).or_insert(0) += n;
        }
        let expected: Vec<_> = sums.iter().map(|(k, total)| format!("{k} {total}")).collect();
        let (reader, before) = match round % 3 {
            0 => (writer, ""),
            1 => ((writer + 1) % 3, "SET LOCAL vltava.max_staleness = 0;"),
            _ => ((writer + 2) % 3, "FLUSH top;"),
        };
        let filter = if random.random() { "k IN (0, 1, 2)" } else { "k < 100" };
        let select = format!("{before} SELECT k, total FROM top WHERE {filter} ORDER BY k");
        assert_eq!(nodes[reader].read(&select)?.0, expected, "round {round}: {select}");
        Ok(())
    })
}
