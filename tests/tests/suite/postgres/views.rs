//! Views: random commands against PostgreSQL, and their topics, permissions and faults.

use std::collections::BTreeSet;
use std::time::Duration;

use kafka_protocol::messages::CreatePartitionsRequest;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use postgres::{Client, NoTls};
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rdkafka::producer::Producer;
use vltava_metadata::audit::{Event, Outcome};
use vltava_protocol::ErrorCode;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{
    Broker, BrokerOptions, RawBatch, RawClient, Shared, Suite, Tested, eventually, now_ms,
    requests, rounds, seed,
};

use super::sessions::{code, connect, hold_row, options, run};
use crate::suite::BINARY;
use crate::suite::databases::server::{Kind, Server};
use crate::suite::security::audit::await_events;
use crate::suite::security::permissions::{ALL, DELETE, GROUP, READ, Rules, TOPIC};
use crate::suite::security::{PASSWORD, new_user, set_config};

const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

pub(super) fn add(suite: &mut Suite) {
    let broker = &Shared::new(2, || {
        Broker::start(options().set("sql.dialect", "3").set("audit.interval.ms", "200"))
    });
    suite.add(random_commands_equal_postgresql).needs(&[Kind::Postgres.need()]).takes(6, 100);
    suite.add_with(broker, only_a_materialized_view_changes_its_topic).takes(2, 30);
    suite.add_with(broker, failed_or_canceled_create_leaves_nothing).takes(2, 30);
    suite.add_with(broker, replacement_keeps_what_dependents_need).takes(2, 30);
    suite.add_with(broker, replacement_that_cannot_be_filled_keeps_the_old_view).takes(4, 30);
    suite.add_with(broker, drop_table_deletes_only_its_own_topic).takes(2, 30);
    suite.add_with(broker, plain_view_has_the_permissions_of_its_reader).takes(2, 30);
    suite.add(view_beyond_a_limit_of_its_user_leaves_nothing).takes(1, 30);
    suite.add(kill_during_create_or_cascade_leaves_no_topic).takes(4, 60);
}

fn open_broker() -> Tested<Broker> {
    let options = BrokerOptions::new(BINARY).postgres();
    Broker::start(options.set("sql.dialect", "3").set("num.partitions", "1"))
}

/// A new user with all permissions on topics and groups, and a connection of that user.
fn log_in(broker: &Broker) -> Tested<(String, Client)> {
    let user = new_user(broker)?;
    let mut rules = Rules::of(broker, &user)?;
    [TOPIC, GROUP].into_iter().try_for_each(|resource| rules.allow(resource, ALL))?;
    let client = connect(broker, &user)?;
    Ok((user, client))
}

/// The SQLSTATE and the message of a statement that must fail.
fn error(client: &mut Client, text: &str) -> String {
    let error = client.batch_execute(text).expect_err(text);
    let error = error.as_db_error().expect("the server has responded");
    format!("{} {}", error.code().code(), error.message())
}

fn check_errors(client: &mut Client, all: &[(&str, &str)]) {
    for (text, expected) in all {
        let error = error(client, text);
        assert!(error.starts_with(expected), "{text}: {error}");
    }
}

/// The topics whose names contain a text, including the internal ones of pipelines.
fn topics(broker: &Broker, part: &str) -> Tested<BTreeSet<String>> {
    let request = requests::metadata_request(&[]).with_topics(None);
    let all = RawClient::connect(broker.bootstrap())?.call(12, &request)?.topics;
    let names = all.into_iter().filter_map(|topic| Some(topic.name?.to_string()));
    Ok(names.filter(|name| name.contains(part)).collect())
}

fn random_commands_equal_postgresql() -> Tested {
    let (broker, server) = (open_broker()?, Server::start(Kind::Postgres)?);
    let mut ours = connect(&broker, "anyone")?;
    let mut theirs = Client::connect(&server.address("postgres"), NoTls)?;
    let list = "SELECT relname, relkind FROM pg_class \
        WHERE relnamespace = 2200 AND relkind IN ('r', 'v', 'm') ORDER BY relname";
    let mut random = ChaCha8Rng::seed_from_u64(seed());
    let (mut history, mut codes) = (Vec::new(), BTreeSet::new());
    for _ in 0..rounds(250) {
        let relations = run(&mut theirs, list)?;
        let text = random_command(&mut random, &relations);
        history.push(text.clone());
        let outcome = |client: &mut Client, text: &str| match client.batch_execute(text) {
            Ok(()) => "00000".to_owned(),
            failed => code(failed),
        };
        run(&mut theirs, "BEGIN")?;
        let mut expected = outcome(&mut theirs, &text);
        if let Some(name) =
            text.strip_prefix("CREATE OR REPLACE VIEW ").filter(|_| expected == "00000")
        {
            // PostgreSQL finds a cycle only when the view is read, and its materialized views have no copies.
            expected = outcome(&mut theirs, &format!("SELECT * FROM {}", &name[..1]));
            if expected == "00000" && is_copied(&mut theirs, &name[..1])? {
                run(&mut theirs, "ROLLBACK")?;
                continue;
            }
        }
        run(&mut theirs, "COMMIT")?;
        assert_eq!(outcome(&mut ours, &text), expected, "{history:#?}");
        codes.insert(expected);
        let relations = run(&mut theirs, list)?;
        assert_eq!(run(&mut ours, list)?, relations, "{history:#?}");
        // The tables have no rows, so this compares the columns, also behind renamed and replaced views.
        if let Some(relation) = relations.choose(&mut random) {
            let query = format!("SELECT * FROM {}", &relation[..1]);
            let columns = |client: &mut Client| -> Tested<Vec<String>> {
                let prepared = client.prepare(&query)?;
                Ok(prepared
                    .columns()
                    .iter()
                    .map(|it| format!("{} {}", it.name(), it.type_()))
                    .collect())
            };
            assert_eq!(columns(&mut ours)?, columns(&mut theirs)?, "{query} after {history:#?}");
        }
    }
    for expected in ["00000", "2BP01", "42809", "42P01", "42P07"] {
        assert!(codes.contains(expected), "{codes:?}");
    }
    Ok(())
}

/// Whether a materialized view of PostgreSQL reads a view, also through other views.
fn is_copied(postgres: &mut Client, view: &str) -> Tested<bool> {
    let query = format!(
        "WITH RECURSIVE readers (id) AS (
             SELECT '{view}'::regclass::oid UNION
             SELECT ev_class FROM readers JOIN pg_depend ON refobjid = id JOIN pg_rewrite r ON r.oid = objid)
         SELECT 1 FROM readers JOIN pg_class c ON c.oid = id WHERE relkind = 'm'"
    );
    Ok(!run(postgres, &query)?.is_empty())
}

/// `relations` has the name and the `relkind` of each one. Most commands fit them.
fn random_command(random: &mut ChaCha8Rng, relations: &[String]) -> String {
    let any = |random: &mut ChaCha8Rng| (*NAMES.choose(random).expect("there are names"), "r");
    let known = |random: &mut ChaCha8Rng| {
        let found = relations.choose(random).filter(|_| random.random_bool(0.9));
        found.and_then(|it| it.split_once(' ')).unwrap_or_else(|| any(random))
    };
    let ((name, kind), (new, _), (first, _), (second, _)) =
        (known(random), any(random), known(random), known(random));
    let query = match random.random_range(0..5) {
        0 => format!("SELECT id FROM {first}"),
        1 => format!("SELECT * FROM public.{first}"),
        2 => format!("SELECT id, 'x'::text AS note FROM {first}"),
        3 => format!("SELECT id, true AS note FROM {first} WHERE id IN (SELECT id FROM {second})"),
        _ => format!("SELECT x.id FROM {first} x JOIN {second} y ON x.id = y.id"),
    };
    let mut maybe = |words| if random.random_bool(0.4) { words } else { "" };
    let (if_exists, if_not_exists, cascade) =
        (maybe("IF EXISTS "), maybe("IF NOT EXISTS "), maybe(" CASCADE"));
    let words = match *[kind, kind, kind, kind, kind, "r", "v", "m"]
        .choose(random)
        .expect("there are kinds")
    {
        "r" => "TABLE",
        "v" => "VIEW",
        _ => "MATERIALIZED VIEW",
    };
    match random.random_range(0..16) {
        0 | 1 => format!("CREATE TABLE {if_not_exists}{new} (id integer PRIMARY KEY)"),
        2..6 => format!("CREATE VIEW {new} AS {query}"),
        6 | 7 => format!("CREATE MATERIALIZED VIEW {if_not_exists}{new} AS {query}"),
        8..11 => format!("CREATE OR REPLACE VIEW {name} AS {query}"),
        11 if kind == "v" => format!("ALTER TABLE {name} RENAME TO {new}"),
        11 | 12 => format!("ALTER VIEW {if_exists}{name} RENAME TO {new}"),
        13 => format!("DROP {words} {if_exists}{name}, {first}{cascade}"),
        _ => format!("DROP {words} {if_exists}{name}{cascade}"),
    }
}

fn only_a_materialized_view_changes_its_topic(broker: &Broker) -> Tested {
    let ((_, mut client), mut kafka) = (log_in(broker)?, RawClient::connect(broker.bootstrap())?);
    run(
        &mut client,
        "CREATE TABLE own_t (id integer PRIMARY KEY, n integer); INSERT INTO own_t VALUES (1, 5), (2, 5);
         COMMIT;
         CREATE VIEW own_v AS SELECT n FROM own_t;
         CREATE MATERIALIZED VIEW own_m AS SELECT n, count(*) FROM own_v GROUP BY n",
    )?;
    assert!(requests::fetch(&mut kafka, "own_m", 0)?.records.is_some_and(|it| !it.is_empty()));
    for topic in ["own_m", "own_m.errors"] {
        let batch = RawBatch::of_value("{}", now_ms()).encode();
        let produced = requests::produce(&mut kafka, topic, batch)?;
        assert_eq!(produced.error_code, ErrorCode::InvalidTopicException.code());
        assert!(requests::delete_topic(&mut kafka, topic).is_err());
    }
    // A producer would wait for an unknown topic.
    let metadata = kafka.call(12, &requests::metadata_request(&["own_v"]))?;
    assert_eq!(metadata.topics[0].error_code, ErrorCode::InvalidTopicException.code());
    let more =
        CreatePartitionsTopic::default().with_name(requests::topic_name("own_m")).with_count(9);
    let more = CreatePartitionsRequest::default().with_topics(vec![more.with_assignments(None)]);
    let deleted = kafka.call(2, &requests::delete_records_request("own_m", -1))?;
    let codes = [
        deleted.topics[0].partitions[0].error_code,
        kafka.call(3, &more.with_timeout_ms(requests::TIMEOUT_MS))?.results[0].error_code,
        kafka.call(7, &requests::create_topic_request("own_v", 1, &[]))?.topics[0].error_code,
        set_config(&mut kafka, (TOPIC, "own_m"), "cleanup.policy", "delete")?,
        set_config(&mut kafka, (TOPIC, "own_m"), "cleanup.policy", "compact,delete")?,
        set_config(&mut kafka, (TOPIC, "own_m"), "backup.enable", "false")?,
    ];
    assert_eq!(codes, [ErrorCode::PolicyViolation.code(); 6]);
    for text in [
        "INSERT INTO own_m VALUES (1, 1)",
        "DELETE FROM own_m WHERE n = 5",
        "INSERT INTO own_v VALUES (1)",
        "CREATE PIPELINE own_p AS INSERT INTO own_m SELECT n, count(*) FROM own_t GROUP BY n",
        "CREATE OR REPLACE PIPELINE own_m AS INSERT INTO own_x SELECT * FROM own_t",
        "DROP PIPELINE own_m",
        "DROP INDEX ON own_m",
        "DROP TABLE own_m",
        "CREATE TABLE own_e (id integer PRIMARY KEY) WITH (topic = 'own_m.errors')",
    ] {
        check_errors(&mut client, &[(text, "42809")]);
    }
    run(&mut client, "ALTER VIEW own_v RENAME TO own_w; INSERT INTO own_t VALUES (3, 5)")?;
    assert_eq!(run(&mut client, "SELECT * FROM own_m")?, ["5 3"]);
    assert_eq!(
        run(&mut client, "SHOW CREATE VIEW own_w")?,
        [r#"CREATE VIEW "own_w" AS SELECT n FROM own_t"#]
    );
    assert_eq!(run(&mut client, "DESCRIBE own_w")?, ["n integer NULL NULL"]);
    run(&mut client, "DROP TABLE own_t CASCADE")?;
    assert_eq!(topics(broker, "own_")?, BTreeSet::new());
    Ok(())
}

fn failed_or_canceled_create_leaves_nothing(broker: &Broker) -> Tested {
    let (_, mut client) = log_in(broker)?;
    run(
        &mut client,
        "CREATE TABLE source (id integer PRIMARY KEY); INSERT INTO source VALUES (0), (1); COMMIT;
         CREATE MATERIALIZED VIEW before AS SELECT id FROM source",
    )?;
    run(&mut client, r#"CREATE TABLE "taken.errors" (id integer PRIMARY KEY)"#)?;
    let create = |query| format!("CREATE MATERIALIZED VIEW undone AS {query}");
    for (text, expected) in [
        (create("SELECT missing FROM source"), "42703"),
        ("CREATE MATERIALIZED VIEW taken AS SELECT id FROM source".to_owned(), "42P07"),
        ("CREATE MATERIALIZED VIEW \"undone!\" AS SELECT id FROM source".to_owned(), "42602"),
        (create("SELECT id, 1 / id AS q FROM source"), "22012"),
    ] {
        check_errors(&mut client, &[(&text, expected)]);
        let left = topics(broker, "undone")?;
        assert!(left.iter().all(|it| it.starts_with("__")), "{text}: {left:?}");
    }
    // An open transaction keeps the view from being filled, until its client cancels it.
    let open = hold_row(broker, "source", 0)?;
    let (token, text) = (client.cancel_token(), create("SELECT id FROM source"));
    let creating = std::thread::spawn(move || (error(&mut client, &text), client));
    eventually("the view exists", || Ok(topics(broker, "undone")?.contains("undone")))?;
    token.cancel_query(NoTls)?;
    let (canceled, mut client) = creating.join().map_err(|_| "the client has panicked")?;
    assert!(canceled.starts_with("57014"), "{canceled}");
    assert!(topics(broker, "undone")?.iter().all(|it| it.starts_with("__")));
    open.abort_transaction(Duration::from_mins(1))?;

    // A view that cannot be filled is dropped too, unless nobody waits for it.
    run(&mut client, "PAUSE PIPELINE before; INSERT INTO source VALUES (2)")?;
    check_errors(&mut client, &[(&create("SELECT id FROM before"), "55000")]);
    run(&mut client, &create("SELECT id FROM before WITH NO DATA"))?;
    run(&mut client, "DROP MATERIALIZED VIEW undone, before")?;
    assert_eq!(topics(broker, "undone")?, BTreeSet::new());
    Ok(())
}

fn replacement_keeps_what_dependents_need(broker: &Broker) -> Tested {
    let (_, mut client) = log_in(broker)?;
    let replace = |columns| {
        format!("CREATE OR REPLACE MATERIALIZED VIEW rep_m AS SELECT {columns} FROM rep_v")
    };
    run(
        &mut client,
        &format!(
            "CREATE TABLE rep_t (id integer PRIMARY KEY, n integer); INSERT INTO rep_t VALUES (1, 5);
             CREATE VIEW rep_v AS SELECT * FROM rep_t; {}; {};
             CREATE MATERIALIZED VIEW rep_sum AS SELECT sum(n) FROM rep_m",
            replace("n AS other, id"),
            replace("id, n"),
        ),
    )?;
    check_errors(
        &mut client,
        &[
            (&replace("id"), "42P16"),
            (&replace("id, n::text AS n"), "42P16"),
            (
                "CREATE OR REPLACE VIEW rep_v AS SELECT * FROM rep_t WHERE n > 0",
                "2BP01 the materialized view rep_m depends on rep_v",
            ),
        ],
    );
    run(&mut client, "CREATE OR REPLACE VIEW rep_v AS SELECT * FROM rep_t")?;
    run(&mut client, &replace("id, n + 1 AS n, 'new'::text AS note"))?;
    assert_eq!(
        run(&mut client, "SELECT * FROM rep_m; FLUSH rep_sum; SELECT * FROM rep_sum")?,
        ["1 6 new", "6"]
    );

    // A join relies on a single row, and a reader of `*` on any field.
    RawClient::connect(broker.bootstrap())?
        .call(7, &requests::create_topic_request("rep_s", 1, &[]))?;
    run(
        &mut client,
        "CREATE MATERIALIZED VIEW rep_all AS SELECT * FROM rep_s;
         CREATE VIEW rep_reader AS SELECT a, b, sum FROM rep_all, rep_sum",
    )?;
    let declare =
        |columns| format!("CREATE OR REPLACE TABLE rep_t (id integer PRIMARY KEY, {columns})");
    check_errors(
        &mut client,
        &[
            (
                "CREATE OR REPLACE MATERIALIZED VIEW rep_sum AS SELECT sum(n) FROM rep_m GROUP BY id",
                "42P16",
            ),
            ("CREATE OR REPLACE MATERIALIZED VIEW rep_all AS SELECT a FROM rep_s", "42P16"),
            (&declare("n text"), "2BP01 the view rep_v depends on rep_t"),
            ("CREATE TABLE rep_s (a integer PRIMARY KEY)", "2BP01 the materialized view rep_all"),
        ],
    );
    run(&mut client, &declare("n integer, more text"))?;
    run(&mut client, "DROP MATERIALIZED VIEW rep_all CASCADE")?;
    run(&mut client, "DROP TABLE rep_t CASCADE").map(drop)
}

fn replacement_that_cannot_be_filled_keeps_the_old_view(broker: &Broker) -> Tested {
    let ((user, mut client), old) = (log_in(broker)?, "SELECT id, n FROM kept_t");
    let replace = |query: &str| format!("CREATE OR REPLACE MATERIALIZED VIEW kept_m {query}");
    run(&mut client, "CREATE TABLE kept_t (id integer PRIMARY KEY, n integer)")?;
    run(&mut client, "INSERT INTO kept_t VALUES (1, 0), (2, 5)")?;
    run(&mut client, &replace(&format!("AS {old}")))?;
    let divided = "AS SELECT id, 10 / n AS n FROM kept_t";
    let failed = error(&mut client, &replace(divided));
    assert!(failed.starts_with("22") && !failed.contains("undone"), "{failed}");

    // An open transaction keeps the rebuild from catching up, until it is paused.
    let open = hold_row(broker, "kept_t", 0)?;
    let (mut other, text) = (connect(broker, &user)?, replace("AS SELECT id FROM kept_t"));
    let replacing = std::thread::spawn(move || error(&mut other, &text));
    let mut rebuild = String::new();
    eventually("the rebuild runs", || {
        let all = run(&mut client, "SHOW PIPELINES")?;
        let mut names = all.iter().filter_map(|it| it.split(' ').next());
        let sql = Sql::at(broker.admin()).logged_in(&user, PASSWORD);
        let is_new = |it: &&str| {
            let text = replace("AS SELECT id FROM kept_t");
            it.starts_with("kept_m--rebuild") && sql.runs(it, &text).unwrap_or(false)
        };
        names.find(is_new).unwrap_or_default().clone_into(&mut rebuild);
        Ok(!rebuild.is_empty())
    })?;
    run(&mut client, &format!("PAUSE PIPELINE \"{rebuild}\""))?;
    let paused = replacing.join().map_err(|_| "the client has panicked")?;
    assert_eq!(paused, "55000 the replacement cannot be filled: it is paused");
    open.abort_transaction(Duration::from_mins(1))?;
    assert_eq!(run(&mut client, "SELECT * FROM kept_m ORDER BY id")?, ["1 0", "2 5"]);

    run(&mut client, &replace(&format!("WITH (on_error = 'skip') {divided}")))?;
    assert_eq!(run(&mut client, "SELECT * FROM kept_m")?, ["2 2"]);
    // Without dependents, the key can change, and the index follows.
    run(&mut client, &replace("AS SELECT n, count(*) FROM kept_t GROUP BY n"))?;
    assert_eq!(run(&mut client, "SELECT * FROM kept_m WHERE n = 5")?, ["5 1"]);
    assert_eq!(run(&mut client, "SELECT * FROM kept_m ORDER BY n")?, ["0 1", "5 1"]);
    run(&mut client, "DROP TABLE kept_t CASCADE").map(drop)
}

fn drop_table_deletes_only_its_own_topic(broker: &Broker) -> Tested {
    let ((user, mut client), mut kafka) =
        (log_in(broker)?, RawClient::connect(broker.bootstrap())?);
    let copied = "CREATE TABLE \"del_copied\" (id integer) WITH (topic = 'del_copied')";
    kafka.call(7, &requests::create_topic_request("del_copied", 1, &[("vltava.table", copied)]))?;
    kafka.call(7, &requests::create_topic_request("del_older", 1, &[]))?;
    run(
        &mut client,
        "CREATE TABLE del_older (id integer PRIMARY KEY); CREATE TABLE del_own (id integer PRIMARY KEY);
         CREATE VIEW del_v AS SELECT * FROM del_own;
         CREATE PIPELINE del_p WITH (errors = rejected) AS INSERT INTO written SELECT * FROM del_v",
    )?;
    let all = "DROP TABLE del_copied, del_older, del_own CASCADE";
    check_errors(&mut client, &[(all, "2BP01 the pipeline del_p depends on del_own")]);
    run(&mut client, "DROP PIPELINE del_p")?;
    let mut rules = Rules::of(broker, &user)?;
    for name in ["del_own", "del_v"] {
        rules.deny_on(TOPIC, name, DELETE)?;
        check_errors(&mut client, &[(all, "42501")]);
        rules.clear()?;
        rules.allow(TOPIC, ALL)?;
    }
    run(&mut client, all)?;
    run(&mut client, "CREATE TABLE del_second (id integer PRIMARY KEY)")?;
    run(&mut client, "SET vltava.dialect = 2; DROP TABLE del_second")?;
    assert!(topics(broker, "del_")?.iter().eq(["del_copied", "del_older", "del_second"]));

    let is_drop = |it: &&Event| it.action == "table.drop" && it.result == Outcome::Ok;
    let events = await_events(broker, &format!("--kind change --user {user}"), |all| {
        all.iter().any(|it| is_drop(&it)) && all.iter().any(|it| it.result == Outcome::Denied)
    })?;
    let details = &events.iter().find(is_drop).ok_or("a drop")?.details;
    assert_eq!([&details["views"][0], &details["deleted_topics"][0]], ["del_v", "del_own"]);
    assert!(events.iter().any(|it| it.action == "view.create"));
    Ok(())
}

fn plain_view_has_the_permissions_of_its_reader(broker: &Broker) -> Tested {
    let ((_, mut owner), user) = (log_in(broker)?, new_user(broker)?);
    run(
        &mut owner,
        "CREATE TABLE secret (id integer PRIMARY KEY); INSERT INTO secret VALUES (1);
         CREATE VIEW plain AS SELECT id FROM secret; CREATE VIEW hidden AS SELECT id FROM plain;
         CREATE MATERIALIZED VIEW shared AS SELECT id FROM secret",
    )?;
    let (mut rules, mut reader) = (Rules::of(broker, &user)?, connect(broker, &user)?);
    rules.allow_on(TOPIC, "plain", ALL)?;
    rules.allow_on(TOPIC, "shared", READ)?;
    assert_eq!(run(&mut reader, "SELECT * FROM shared")?, ["1"]);
    assert_eq!(
        run(&mut reader, "SELECT relname, relkind FROM pg_class ORDER BY 1")?,
        ["plain v", "shared m"]
    );
    for (text, expected) in [
        ("SELECT * FROM plain", "42501"),
        ("DESCRIBE plain", "42501"),
        ("SHOW CREATE VIEW plain", "42501"),
        ("SHOW CREATE MATERIALIZED VIEW shared", "42501"),
        ("DROP VIEW plain", "2BP01"),
        ("DROP VIEW plain CASCADE", "42501"),
        ("DROP MATERIALIZED VIEW shared", "42501"),
        ("ALTER VIEW plain RENAME TO other", "42501"),
        ("CREATE VIEW other AS SELECT * FROM shared", "42501"),
        ("SELECT * FROM hiden", "42P01"),
    ] {
        let error = format!("{:?}", reader.batch_execute(text).expect_err(text));
        assert!(
            error.contains(expected) && !error.contains("secret") && !error.contains("hidden"),
            "{error}"
        );
    }
    check_errors(&mut reader, &[("SELECT * FROM hidden", "42P01"), ("DROP VIEW hidden", "42P01")]);
    rules.allow_on(TOPIC, "secret", READ)?;
    assert_eq!(run(&mut reader, "SELECT * FROM plain")?, ["1"]);
    Sql::at(broker.admin()).logged_in(&user, PASSWORD).run("SELECT * FROM plain")?;

    // A new topic with the name of a deleted input is not that input.
    requests::delete_topic(&mut RawClient::connect(broker.bootstrap())?, "secret")?;
    run(&mut owner, "CREATE TABLE secret (id integer PRIMARY KEY)")?;
    check_errors(
        &mut owner,
        &[("SELECT * FROM plain", "42P01 a topic that the view plain reads was deleted")],
    );
    Ok(())
}

fn view_beyond_a_limit_of_its_user_leaves_nothing() -> Tested {
    let limited = options().set("user.max.partitions", "2").set("user.max.pipeline.bytes", "2000");
    let broker = Broker::start(limited.set("sql.dialect", "3"))?;
    let (_, mut client) = log_in(&broker)?;
    run(&mut client, "CREATE TABLE t (id integer PRIMARY KEY)")?;
    let long = format!("CREATE VIEW large AS SELECT id, '{}' AS note FROM t", "x".repeat(2000));
    for (text, limit) in [
        ("CREATE MATERIALIZED VIEW large AS SELECT id FROM t", "user.max.partitions"),
        (&long, "user.max.pipeline.bytes"),
    ] {
        let error = format!("{:?}", client.batch_execute(text).expect_err(text));
        assert!(error.contains(limit) && error.contains("ask for a higher limit"), "{error}");
    }
    assert_eq!(run(&mut client, "SELECT relname FROM pg_class WHERE relkind <> 'i'")?, ["t"]);
    assert_eq!(topics(&broker, "large")?, BTreeSet::new());
    Ok(())
}

fn kill_during_create_or_cascade_leaves_no_topic() -> Tested {
    let mut broker = open_broker()?;
    let chain =
        "CREATE TABLE IF NOT EXISTS k_t (id integer PRIMARY KEY); INSERT INTO k_t VALUES (1); COMMIT;
        CREATE OR REPLACE VIEW k_v AS SELECT id FROM k_t;
        CREATE MATERIALIZED VIEW IF NOT EXISTS k_a AS SELECT id FROM k_v;
        CREATE MATERIALIZED VIEW IF NOT EXISTS k_b AS SELECT count(*) FROM k_a";
    // Each kill follows the first sign of its change, while the nodes start or stop the pipelines.
    for (text, topic, exists) in [(chain, "k_b", true), ("DROP TABLE k_t CASCADE", "k_t", false)] {
        let mut client = connect(&broker, "anyone")?;
        let running = std::thread::spawn(move || drop(client.batch_execute(text)));
        eventually(
            "the change has begun",
            || Ok(topics(&broker, "k_")?.contains(topic) == exists),
        )?;
        broker.kill9()?;
        running.join().map_err(|_| "the client has panicked")?;
        broker.restart()?;
        let mut client = connect(&broker, "anyone")?;
        if exists {
            assert_eq!(run(&mut client, &format!("{chain}; FLUSH k_b; SELECT * FROM k_b"))?, ["1"]);
        } else {
            assert_eq!(run(&mut client, "SELECT relname FROM pg_class")?, [""; 0]);
        }
    }
    eventually("the state of the views is deleted", || Ok(topics(&broker, "k_")?.is_empty()))
}
