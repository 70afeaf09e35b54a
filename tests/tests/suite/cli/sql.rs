//! `vltava sql` and `POST /sql`: queries and dry runs.

use std::collections::{BTreeMap, VecDeque};
use std::io::Write;
use std::path::Path;

use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use serde_json::{Value, json};
use vltava_tests::harness::http::Stream;
use vltava_tests::harness::process::{self, Output};
use vltava_tests::harness::{
    Broker, BrokerOptions, Cluster, RawClient, Suite, Tested, eventually, paths, requests,
};

use super::{COMMAND_DEADLINE, run, write};
use crate::suite::BINARY;

mod schemas;
mod workers;

pub(super) fn add(suite: &mut Suite) {
    suite.add(query_prints_exact_and_escaped_rows).takes(2, 30);
    suite.add(exit_status_shows_errors_and_incomplete_results).takes(2, 30);
    suite.add(query_behind_an_open_transaction_warns).takes(2, 30);
    suite.add(pipeline_is_created_queried_replaced_and_dropped).takes(2, 30);
    suite.add(schemas::pipeline_reads_and_defines_schemas).takes(2, 30);
    suite.add(dry_run_chains_pipelines_and_changes_nothing).takes(2, 30);
    suite.add(workers::query_calls_workers_only_if_asked_and_never_pushes).takes(2, 30);
    suite.add(streams_are_limited_and_end_with_their_client_topic_or_node).takes(2, 30);
    suite.add(unsorted_rows_are_streamed_and_stalled_clients_delay_no_query).takes(4, 30);
    suite.add(open_queries_leave_memory_for_samples_and_writes).takes(4, 20);
    suite.add(node_behind_a_proxy_hides_records_without_logins).takes(2, 30);
}

const ORDERS: &str = r#"{"id":1,"country":"CZ","total":0.10}
{"id":2,"country":"SK","total":5}
{"id":3,"country":"CZ","total":12345678901234567.89}
"#;
const TOTALS: &str = "CREATE OR REPLACE PIPELINE totals AS INSERT INTO totals \
                      SELECT country, count(*) AS orders FROM orders GROUP BY country;";

/// A response of `POST /sql` in progress.
pub(crate) struct Lines {
    stream: Stream,
    unread: VecDeque<String>,
}

impl Lines {
    pub(crate) fn post(admin: &str, headers: &[(&str, &str)], sql: &str) -> Tested<Self> {
        let body = json!({ "sql": sql }).to_string();
        let length = body.len().to_string();
        let own = [("content-type", "application/json"), ("content-length", length.as_str())];
        let mut stream = Stream::open(admin, "POST /sql", &[headers, &own].concat())?;
        stream.writer.write_all(body.as_bytes())?;
        assert_eq!(stream.head()?.0, 200);
        Ok(Self { stream, unread: VecDeque::new() })
    }

    /// The next line that is not empty.
    pub(crate) fn read(&mut self) -> Tested<Value> {
        eventually("a line arrives", || {
            if self.unread.is_empty() {
                let piece = self.stream.piece()?;
                assert!(!piece.is_empty(), "the response has ended");
                self.unread
                    .extend(piece.lines().filter(|line| !line.is_empty()).map(str::to_owned));
            }
            Ok(!self.unread.is_empty())
        })?;
        Ok(serde_json::from_str(&self.unread.pop_front().ok_or("no line")?)?)
    }
}

fn sql(broker: &Broker, arguments: &[&str], input: &str) -> Tested<Output> {
    run(&[&["sql"], arguments, &["--admin", broker.admin()]].concat(), input)
}

/// The standard output of a command that must succeed.
fn succeed(broker: &Broker, arguments: &[&str], input: &str) -> Tested<String> {
    let output = sql(broker, arguments, input)?;
    assert!(output.status.success(), "{arguments:?} {input}: {}", output.stderr);
    Ok(output.stdout)
}

fn produce(broker: &Broker, topic: &str, lines: &str) -> Tested {
    let output = run(&["produce", topic, "--bootstrap", broker.bootstrap()], lines)?;
    assert!(output.status.success(), "{}", output.stderr);
    Ok(())
}

fn broker_with_orders() -> Tested<Broker> {
    let broker = Broker::start(BrokerOptions::new(BINARY))?;
    produce(&broker, "orders", ORDERS)?;
    Ok(broker)
}

fn text(path: &Path) -> Tested<&str> {
    Ok(path.to_str().ok_or("paths are UTF-8 here")?)
}

fn node_behind_a_proxy_hides_records_without_logins() -> Tested {
    let options = BrokerOptions::new(BINARY).set("console.url", "https://ops.example/vltava/");
    let mut broker = Broker::start(options)?;
    produce(&broker, "orders", ORDERS)?;
    let hidden = sql(&broker, &[], "SELECT country FROM orders")?;
    assert!(hidden.stderr.contains("Records are hidden"), "{hidden:?}");

    broker.next_options(|options| options.set("console.records.public", "true"));
    broker.restart()?;
    eventually("the records are shown", || {
        Ok(sql(&broker, &[], "SELECT country FROM orders")?.stdout.contains("SK"))
    })?;
    let change = sql(&broker, &["--yes"], TOTALS)?;
    assert!(change.stderr.contains("changes need a login"), "{change:?}");
    let pause = run(&["pipeline", "pause", "totals", "--admin", broker.admin()], "")?;
    assert!(pause.stderr.contains("changes need a login"), "{pause:?}");
    Ok(())
}

fn query_prints_exact_and_escaped_rows() -> Tested {
    let broker = broker_with_orders()?;
    let sums = "SELECT country, sum(total) AS total FROM orders GROUP BY country ORDER BY country";
    let output = sql(&broker, &["-c", sums], "")?;
    assert_eq!(output.stdout, "country  total\nCZ       12345678901234567.99\nSK       5\n");
    assert_eq!(
        (output.status.code(), output.stderr.as_str()),
        (Some(0), "(2 rows from 3 records)\n")
    );
    let newest = sql(&broker, &["--json", "--last", "1"], "SELECT id FROM orders")?;
    assert_eq!(
        (&*newest.stdout, &*newest.stderr),
        ("{\"id\":3}\n", "(1 row from the newest 1 record)\n")
    );
    let followed = sql(&broker, &["--last", "3"], "SELECT id FROM orders LIMIT 2 EMIT CHANGES")?;
    assert_eq!(followed.stdout, "{\"id\":1}\n{\"id\":2}\n");
    assert!(followed.stderr.contains("\n(2 rows from "), "{}", followed.stderr);
    let described = succeed(&broker, &["--json", "-c", "DESCRIBE orders"], "")?;
    assert!(described.contains(r#"{"field":"total","types":"number","nulls":0,"#), "{described}");
    let described = sql(&broker, &["--last", "1"], "DESCRIBE orders")?;
    assert_eq!(described.stderr, "(3 rows from the newest 1 record)\n");
    let misspelled = "CREATE OR REPLACE PIPELINE p AS INSERT INTO p SELECT totl FROM orders";
    // The third one replaces the pipeline.
    for mode in ["try", "--yes", "--yes"] {
        let Output { stderr, .. } = sql(&broker, &[mode], misspelled)?;
        assert_eq!(stderr.matches("the closest name is total").count(), 1, "{stderr}");
    }

    produce(&broker, "hostile", "{\"\\u001b[2J\":\r\"\\u001b[2J\u{9b}\u{202e}\"}\n\u{1b}[2J\n")?;
    let declared = "CREATE OR REPLACE TABLE \"\u{1b}[2J\" (\"\u{202e}\" int) WITH (topic = 'declared'); \
        DESCRIBE declared; SHOW TOPICS";
    for statement in
        [declared, "SELECT * FROM hostile", "DESCRIBE hostile", "SELECT \u{202e}\u{1b}[2J"]
    {
        for format in [&[][..], &["--json"], &["try"]] {
            let Output { stdout, stderr, .. } = sql(&broker, format, statement)?;
            let printed = stdout + &stderr;
            assert!(printed.contains("[2J"), "{statement}: {printed:?}");
            assert!(
                !printed.contains(['\u{1b}', '\u{9b}', '\u{202e}', '\r']),
                "{statement}: {printed:?}"
            );
        }
    }
    Ok(())
}

fn query_behind_an_open_transaction_warns() -> Tested {
    let broker = Broker::start(BrokerOptions::new(BINARY))?;
    let request = requests::create_topic_request("orders", 1, &[]);
    RawClient::connect(broker.bootstrap())?.call(7, &request)?;
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", broker.bootstrap())
        .set("transactional.id", "slow")
        .set("transaction.timeout.ms", "600000")
        .create()?;
    producer.init_transactions(COMMAND_DEADLINE)?;
    producer.begin_transaction()?;
    producer
        .send(BaseRecord::<str, str>::to("orders").payload("{}"))
        .map_err(|(error, _)| error)?;
    producer.flush(COMMAND_DEADLINE)?;
    produce(&broker, "orders", ORDERS)?;
    let count = || sql(&broker, &["--json"], "SELECT count(*) AS n FROM orders");
    let Output { stdout, stderr, .. } = count()?;
    assert_eq!(stdout, "{\"n\":0}\n");
    assert!(
        stderr.contains("open transaction holds back the newest records of orders-0"),
        "{stderr}"
    );
    producer.commit_transaction(COMMAND_DEADLINE)?;
    eventually("all records count", || {
        let Output { stdout, stderr, .. } = count()?;
        Ok(stdout == "{\"n\":4}\n" && !stderr.contains("transaction"))
    })
}

fn exit_status_shows_errors_and_incomplete_results() -> Tested {
    let broker = broker_with_orders()?;
    for (arguments, status, stdout, stderr) in [
        (
            &["-c", "SELECT 1 AS a;\nSELECT * FROM order_s; SELECT 2"][..],
            1,
            "a\n1\n",
            "\n2 | SELECT * FROM order_s; SELECT 2\n  |               ^^^^^^^\n",
        ),
        (&["-c", "SELECT 1 AS a; SELEKT"], 1, "", "vltava: line 1, column 16: "),
        (
            &["-c", "SELECT id FROM orders", "--max-rows", "1"],
            3,
            "id\n3\n",
            "the result lacks 2 rows",
        ),
        (
            &["-c", "SELECT id FROM orders WHERE 1 / (id - 2) > 0"],
            3,
            "id\n3\n",
            "rejected orders/0/1: ",
        ),
        (&["-c", "PAUSE PIPELINE none"], 1, "", "there is no pipeline none"),
        (&["/no/such.sql"], 1, "", "vltava: /no/such.sql: "),
    ] {
        let output = sql(&broker, arguments, "")?;
        assert_eq!(
            (output.status.code(), output.stdout.as_str()),
            (Some(status), stdout),
            "{arguments:?}"
        );
        assert!(output.stderr.contains(stderr), "{arguments:?}: {}", output.stderr);
    }
    Ok(())
}

fn pipeline_is_created_queried_replaced_and_dropped() -> Tested {
    let broker = broker_with_orders()?;
    let has = |statement: &str, part: &str| {
        eventually(part, || Ok(succeed(&broker, &["--json"], statement)?.contains(part)))
    };
    assert!(succeed(&broker, &[], TOTALS)?.starts_with("pipeline totals created\n"));
    has("SELECT * FROM TABLE(totals) WHERE country = 'CZ'", r#"{"country":"CZ","orders":2}"#)?;
    has(
        "SHOW TOPICS",
        r#"{"topic":"totals","partitions":1,"kind":"table","declared_as":"totals"}"#,
    )?;

    // The statement before the replacement runs once, and the one after it only with it.
    let script =
        format!("SELECT 'first' AS a; {} SELECT 'last' AS a", TOTALS.replace("AS orders", "AS n"));
    let rejected = sql(&broker, &[], &script)?;
    assert_eq!((rejected.status.code(), rejected.stdout.as_str()), (Some(1), "a\nfirst\n"));
    assert!(
        rejected.stderr.ends_with("vltava: not replaced: confirm it with --yes\n"),
        "{}",
        rejected.stderr
    );
    let replaced = succeed(&broker, &["--yes"], &script)?;
    assert!(replaced.starts_with("a\nfirst\npipeline totals replaced\n"), "{replaced}");
    assert!(replaced.ends_with("a\nlast\n"), "{replaced}");

    succeed(&broker, &[], "PAUSE PIPELINE totals")?;
    has("SHOW PIPELINES", r#"{"pipeline":"totals","state":"paused","#)?;
    succeed(&broker, &[], "RESUME PIPELINE totals")?;
    has("SHOW PIPELINES", r#"{"pipeline":"totals","state":"running","#)?;
    assert_eq!(succeed(&broker, &[], "DROP PIPELINE totals")?, "pipeline totals dropped\n");
    eventually("it is not listed", || Ok(succeed(&broker, &[], "SHOW PIPELINES")?.is_empty()))
}

fn dry_run_chains_pipelines_and_changes_nothing() -> Tested {
    let broker = broker_with_orders()?;
    let scratch = paths::fresh("sql")?;
    let (script, expected) = (scratch.path().join("a.sql"), scratch.path().join("a.jsonl"));
    let busy =
        "CREATE PIPELINE busy AS INSERT INTO busy SELECT * FROM TABLE(totals) WHERE orders > 1";
    write(&script, &format!("{TOTALS}\n{busy};"))?;
    let rows = succeed(&broker, &["try", text(&script)?, "--json"], "")?;
    assert!(
        rows.ends_with("{\"_topic\":\"busy\",\"_key\":\"CZ\",\"country\":\"CZ\",\"orders\":2}\n"),
        "{rows}"
    );
    assert_eq!(rows.lines().count(), 3, "{rows}");
    write(&expected, &rows)?;
    let compare = ["try", text(&script)?, "--expect", text(&expected)?];
    assert_eq!(succeed(&broker, &compare, "")?, "the rows are as expected\n");
    let sample = sql(&broker, &[&compare[..], &["--last", "2"]].concat(), "")?;
    assert_eq!(sample.status.code(), Some(1));
    assert!(
        sample.stdout.contains(r#"missing:    {"_key":"CZ","_topic":"busy","#),
        "{}",
        sample.stdout
    );
    let all = succeed(&broker, &["--json"], "SHOW TOPICS; SHOW PIPELINES")?;
    assert_eq!(all, "{\"topic\":\"orders\",\"partitions\":1,\"kind\":\"stream\"}\n");
    Ok(())
}

fn open_queries_leave_memory_for_samples_and_writes() -> Tested {
    // Four queries leave only 512 KiB of the second node's pool, which is too little for a sample.
    for (mib, count, expected) in [(256_u64, 3, "contry"), (600, 4, "the fields were not checked")]
    {
        let options = BrokerOptions::new(BINARY).set("memory.bytes", &(mib << 20).to_string());
        let broker = Broker::start(options)?;
        produce(&broker, "orders", ORDERS)?;
        produce(&broker, "lists", &format!("{{\"items\":{:?}}}\n", [0; 100]).repeat(1000))?;
        // Its result does not fit into the buffers of a connection.
        let large = "SELECT repeat('x', 500) AS x FROM lists, UNNEST(lists.items) e LIMIT 100000";
        let stall = || Lines::post(broker.admin(), &[], large);
        let mut queries = (0..count).map(|_| stall()).collect::<Result<Vec<_>, _>>()?;
        for query in &mut queries {
            assert!(query.read()?["row"].is_object());
        }
        let create = "CREATE PIPELINE copy AS INSERT INTO copied SELECT contry FROM orders";
        let created = sql(&broker, &[], create)?;
        assert!(created.status.success() && created.stderr.contains(expected), "{created:?}");
        queries.truncate(3);
        let inserted = sql(&broker, &[], "INSERT INTO orders (id) VALUES (4)")?;
        assert!(inserted.status.success(), "{inserted:?}");

        // With room for only one more query, its lookup must be a part of its memory.
        queries.truncate(count - 1);
        succeed(
            &broker,
            &[],
            "CREATE TABLE t (id text PRIMARY KEY, note text); CREATE INDEX ON t",
        )?;
        succeed(&broker, &[], "INSERT INTO t VALUES ('a', repeat('x', 600000))")?;
        eventually("the query uses the index", || {
            let counted = sql(&broker, &[], "SELECT count(*) AS n FROM t WHERE id = 'a'")?;
            assert_eq!(counted.stdout, "n\n1\n", "{counted:?}");
            Ok(!counted.stderr.contains("the query scans"))
        })?;
    }
    Ok(())
}

fn unsorted_rows_are_streamed_and_stalled_clients_delay_no_query() -> Tested {
    let broker = Broker::start(BrokerOptions::new(BINARY).set("memory.bytes", "8589934592"))?;
    produce(&broker, "t", &format!("{{\"items\":{:?}}}\n", [0; 100]).repeat(1001))?;
    // Each result has 1 GB, which is more than the memory of a query.
    let large = "SELECT repeat('x', 10000) AS x FROM t, UNNEST(t.items) e LIMIT 100000";
    let mut stalled = Vec::new();
    for _ in 0..4 {
        let mut lines = Lines::post(broker.admin(), &[], large)?;
        assert!(lines.read()?["row"].is_object());
        stalled.push(lines);
    }
    let rows =
        succeed(&broker, &["--json", "--max-rows", "0"], "SELECT e FROM t, UNNEST(t.items) e")?;
    assert_eq!(rows.lines().count(), 100_100);
    Ok(())
}

fn streams_are_limited_and_end_with_their_client_topic_or_node() -> Tested {
    let mut broker = broker_with_orders()?;
    produce(&broker, "others", ORDERS)?;
    let admin = broker.admin().to_owned();
    let follow = |query: &str| -> Tested<(Value, Lines)> {
        let mut lines = Lines::post(&admin, &[], &format!("SELECT id FROM {query} EMIT CHANGES"))?;
        Ok((lines.read()?, lines))
    };
    let ((_, mut first), (_, mut other)) = (follow("orders")?, follow("others")?);
    let leaving = [follow("orders")?, follow("orders")?, follow("orders")?, follow("orders")?];
    assert_eq!(
        follow("orders")?.0["error"]["message"],
        "this node already runs 6 queries with EMIT CHANGES"
    );
    assert_eq!(succeed(&broker, &[], "SELECT count(*) AS n FROM orders")?, "n\n3\n");
    drop(leaving);
    eventually("its place is free", || Ok(follow("orders")?.0 == json!({ "following": {} })))?;

    produce(&broker, "orders", "{\"id\":4}\nhello\n")?;
    let lines = [first.read()?, first.read()?];
    assert!(lines.iter().any(|line| line["change"]["value"] == json!({ "id": 4 })), "{lines:?}");
    assert!(lines.iter().any(|line| line["rejected"]["origin"] == "orders/0/4"), "{lines:?}");
    requests::delete_topic(&mut RawClient::connect(broker.bootstrap())?, "others")?;
    assert_eq!(other.read()?["error"]["message"], "the topic others was deleted");
    assert_eq!(broker.terminate()?.code(), Some(0));
    assert!(first.read().is_err(), "a response that is cut off has no last line");
    Ok(())
}

/// Each partition has one replica, so most are read from another node, in several reads each.
pub(super) fn query_reads_all_nodes_or_fails() -> Tested {
    let mut cluster = Cluster::start(BINARY, 3)?;
    let create = ["topic", "create", "t", "--partitions", "3", "--replication-factor", "1"];
    let created = run(&[&create[..], &["--bootstrap", &cluster.bootstrap()]].concat(), "")?;
    assert!(created.status.success(), "{}", created.stderr);
    let mut lines = Vec::new();
    let mut sums = BTreeMap::<u32, u32>::new();
    for number in 0..6_000 {
        lines.push(
            json!({ "kind": number % 7, "n": number, "text": "x".repeat(1_000) }).to_string(),
        );
        *sums.entry(number % 7).or_default() += number;
    }
    let load = [
        "produce",
        "t",
        "--format",
        "jsonl",
        "--key-field",
        "n",
        "--bootstrap",
        &cluster.bootstrap(),
    ];
    assert!(run(&load, &lines.join("\n"))?.status.success());
    let query = "SELECT kind, sum(n) AS n FROM t GROUP BY kind ORDER BY kind";
    let expected: Vec<_> =
        sums.iter().map(|(kind, n)| json!({ "kind": kind, "n": n }).to_string()).collect();
    for node in 1..=3 {
        eventually("the node knows the topic", || {
            Ok(!succeed(cluster.node(node), &[], "SHOW TOPICS")?.is_empty())
        })?;
        assert_eq!(
            succeed(cluster.node(node), &["--json"], query)?.trim_end(),
            expected.join("\n")
        );
    }
    let leader = cluster.leader("t", 0)?;
    cluster.node(leader).kill9()?;
    let output = sql(cluster.node(leader % 3 + 1), &[], query)?;
    assert_eq!((output.status.code(), output.stdout.as_str()), (Some(1), ""));
    assert!(output.stderr.starts_with("vltava: cannot read t-0 "), "{}", output.stderr);
    Ok(())
}

/// `script` from util-linux runs a command in a pseudoterminal.
pub(super) fn prompt_completes_names_and_keeps_history() -> Tested {
    let broker = broker_with_orders()?;
    let scratch = paths::fresh("prompt")?;
    let (history, screen) = (scratch.path().join("history"), scratch.path().join("screen"));
    let command = format!("{BINARY} sql --admin {} --history {}", broker.admin(), text(&history)?);
    let mut script = process::isolated("script");
    script.env("TERM", "xterm").args(["-qefc", &command, text(&screen)?]);
    let mut script =
        script.stdin(std::process::Stdio::piped()).stdout(std::process::Stdio::null()).spawn()?;
    let mut keyboard = script.stdin.take().ok_or("no input")?;
    let shown = || std::fs::read_to_string(&screen).unwrap_or_default();
    // Keys that are typed before a prompt appears may be lost.
    let typed = [
        ("", "sql> ", "SELECT id FROM ord\t\r"),
        ("", "...> ", "WHERE countr\t = 'SK';\r"),
        ("(1 row from 3", "sql> ", "\\d orders\r"),
        ("(3 rows from 3", "sql> ", "\u{4}"),
    ]
    .into_iter()
    .try_for_each(|(output, prompt, keys)| {
        eventually(prompt, || {
            Ok(shown().split_once(output).is_some_and(|it| it.1.contains(prompt)))
        })?;
        Tested::Ok(keyboard.write_all(keys.as_bytes())?)
    })
    .and_then(|()| eventually("it exits", || Ok(script.try_wait()?.is_some())));
    script.kill()?;
    assert!(typed.is_ok() && script.wait()?.success(), "{}", shown());
    assert!(
        std::fs::read_to_string(history)?.contains(r"SELECT id FROM orders\nWHERE country = 'SK';")
    );
    Ok(())
}
