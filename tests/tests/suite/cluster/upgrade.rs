//! Upgrades from the earlier releases to this build and to the version that only the tests' binary supports,
//! and back.
//!
//! The tests' binary acts as an earlier release, unless the environment names a real one:
//!
//! ```text
//! VLTAVA_TEST_FIRST_BINARY=/path/to/vltava cargo test --workspace --test system cluster::upgrade
//! ```

use std::path::Path;

use kafka_protocol::messages::UpdateFeaturesRequest;
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use serde_json::{Value, json};
use vltava_metadata::ClusterVersion;
use vltava_protocol::ErrorCode;
use vltava_tests::harness::broker::stable_port;
use vltava_tests::harness::cluster::LoadedCluster;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::streams_group::{self, StreamsMember};
use vltava_tests::harness::tools::Tools;
use vltava_tests::harness::{
    Broker, BrokerOptions, Cluster, Failed, RawClient, Release, Suite, Tested, eventually, members,
    process, requests, until,
};

use super::{NODES, TIMEOUT};
use crate::suite::statements::cluster::bring_back;
use crate::suite::statements::{create_topic, records, write_to_all};
use crate::suite::{BINARY, vltava};

mod statements;
mod steps;
mod store;

/// Only [`Release::Next`] has them.
const NEW_SETTINGS: [&str; 2] = ["internal.next.max.message.bytes=900000", "compression.type=none"];
const WEEK_MS: i64 = 7 * 86_400_000;

pub(super) fn add_under_load(suite: &mut Suite) {
    for (case, old, new) in [
        ("from_the_first_release", Release::First, Release::Current),
        ("from_the_second_release", Release::Second, Release::Current),
        ("to_the_next_release", Release::Current, Release::Next),
    ] {
        suite
            .add_case(upgrade_and_rollback_lose_nothing, case, move |test| test(old, new))
            .extended_if(old == Release::First)
            .takes(15, 50);
    }
    // Without a real binary, these would compare this build with itself.
    for (case, old) in
        [("from_the_first_release", Release::First), ("from_the_second_release", Release::Second)]
    {
        if old.real_binary().is_some() {
            let test = statements::every_kind_of_statement_continues_with_its_state;
            suite.add_case(test, case, move |test| test(old)).exclusive().extended();
        }
    }
    if Release::Second.real_binary().is_some() {
        suite.add(store::backups_and_tiered_topics_stay_readable).extended().takes(90, 50);
    }
}

/// Upgrades, kills, rolls back, upgrades again and finalizes, while clients write and read.
fn upgrade_and_rollback_lose_nothing(old: Release, new: Release) -> Tested {
    let cluster = Cluster::start_with(BINARY, NODES, |options, _| old.options(options))?;
    let mut busy = LoadedCluster::start(cluster)?;
    let bootstrap = busy.cluster.bootstrap();
    let from = old.version();
    let to = new.version();
    for node in 1..=NODES {
        upgrade(&mut busy, node, new)?;
        if node == 2 {
            let reason =
                format!("node 3: this build supports cluster versions up to {from}, not {to}");
            expect_failure(&bootstrap, "cluster finalize", &reason)?;
        }
    }
    let possible = format!("has version {from}, and can be finalized to {to}");
    expect(&bootstrap, "cluster finalize --dry-run", &possible)?;

    // It has registered with the new version, and is rolled back while it is down.
    busy.cluster.node(1).kill9()?;
    let mut client = RawClient::connect(busy.cluster.node(2).bootstrap())?;
    eventually("the others have a controller, and reject the request to finalize", || {
        let message = finalize(&mut client, to)?.ok_or("finalized without node 1")?;
        Ok(message.contains("node 1 does not respond"))
    })?;
    for node in 1..=NODES {
        old.restart(busy.cluster.node(node))?;
        busy.await_progress()?;
        busy.await_in_sync()?;
    }
    let unchanged = format!("has version {from}, and no node supports a newer one");
    expect(&bootstrap, "cluster finalize", &unchanged)?;
    busy.audit()?;

    (1..=NODES).try_for_each(|node| upgrade(&mut busy, node, new))?;
    expect(&bootstrap, "cluster finalize", &format!("from {from} to {to}"))?;
    if new == Release::Next {
        for (topic, setting) in busy.topics.iter().zip(NEW_SETTINGS) {
            expect(&bootstrap, &format!("config alter topic {topic} --set {setting}"), "")?;
        }
    }
    for node in 1..=NODES {
        old.check_rejects(busy.cluster.node(node), &too_new(old, new))?;
        new.restart(busy.cluster.node(node))?;
        busy.await_progress()?;
        busy.await_in_sync()?;
    }
    busy.finish().map(drop)
}

fn upgrade(busy: &mut LoadedCluster, node: usize, new: Release) -> Tested {
    assert!(busy.cluster.node(node).terminate()?.success());
    new.restart(busy.cluster.node(node))?;
    busy.await_progress()?;
    busy.await_in_sync()
}

/// The message with which `old` rejects a directory that `new` has finalized.
fn too_new(old: Release, new: Release) -> String {
    let supported = old.version();
    let version = ClusterVersion(new.version());
    format!(
        "has cluster version {version}, and this build supports up to {supported}: use Vltava {} \
         or later",
        version.first_release()
    )
}

/// New records and settings are used only after finalizing, and a finding reminds of that. The upgrade skips
/// a release.
pub(super) fn upgrade_of_one_node_waits_for_the_operator() -> Tested {
    let mut broker =
        Broker::start(Release::First.options(BrokerOptions::new(BINARY).stable_port()?))?;
    let bootstrap = broker.bootstrap().to_owned();
    expect(&bootstrap, "topic create t", "")?;
    let alter = |setting: &str| format!("config alter topic t --set {setting}");
    expect_failure(&bootstrap, &alter(NEW_SETTINGS[0]), "Unknown topic config name")?;
    expect_failure(&bootstrap, &alter(NEW_SETTINGS[1]), "must be one of")?;

    Release::Next.restart(&mut broker)?;
    let advice = "requires cluster version 8, and the cluster has version 5: upgrade all nodes, then \
                  run `vltava cluster finalize`";
    for setting in NEW_SETTINGS {
        expect_failure(&bootstrap, &alter(setting), advice)?;
        expect_failure(&bootstrap, &format!("topic create u --config {setting}"), advice)?;
    }
    assert!(!is_reminded(&broker)?);
    broker.next_environment("VLTAVA_CLOCK_AHEAD_MS", &WEEK_MS.to_string());
    broker.restart()?;
    eventually("the reminder", || is_reminded(&broker))?;
    assert!(!has_new_record(&broker.data_dir().join("logs"))?);

    expect(&bootstrap, "cluster finalize", "from 5 to 8")?;
    eventually("the end of the reminder", || Ok(!is_reminded(&broker)?))?;
    let mut client = RawClient::connect(&bootstrap)?;
    assert_eq!(finalize(&mut client, 8)?, None, "it can be repeated");
    assert!(finalize(&mut client, 6)?.is_some_and(|it| it.contains("cannot lower")));
    for setting in NEW_SETTINGS {
        expect(&bootstrap, &alter(setting), "")?;
    }
    let reason = too_new(Release::Current, Release::Next);
    Release::Current.check_rejects(&mut broker, &reason)?;
    let mut repair = vltava();
    repair.args(["log", "repair", "--execute", "--data-dir"]).arg(broker.data_dir());
    let repaired = process::run(&mut repair, b"", TIMEOUT)?;
    assert!(repaired.stderr.contains(&reason), "{repaired:?}");

    Release::Next.restart(&mut broker)?;
    assert!(has_new_record(&broker.data_dir().join("logs"))?);
    expect(&bootstrap, "config describe topic t", "900000")?;

    // The file from a backup before the upgrade.
    let file = broker.data_dir().join("version");
    broker.kill9()?;
    #[allow(clippy::disallowed_methods, reason = "an operator replaces it")]
    std::fs::write(&file, r#"{"cluster_version":5,"first_release":"1.0"}"#)?;
    Release::Next.restart(&mut broker)?;
    eventually("the version is stored again", || {
        Ok(std::fs::read_to_string(&file)?.contains(r#""cluster_version":8"#))
    })?;
    std::fs::remove_file(&file)?;
    Release::Next.check_rejects(&mut broker, "before Vltava 1.0")
}

/// Release 1.0 cannot load the records of a streams group, so none is written while a rollback is possible.
pub(super) fn streams_group_is_served_only_after_finalizing() -> Tested {
    let mut broker =
        Broker::start(Release::First.options(BrokerOptions::new(BINARY).stable_port()?))?;
    let bootstrap = broker.bootstrap().to_owned();
    expect(&bootstrap, "topic create app --partitions 1", "")?;
    let heartbeat = |member: &mut StreamsMember| {
        until("the coordinator has loaded", || {
            let Ok(mut client) = requests::coordinator(&bootstrap, "app") else { return Ok(None) };
            let code = member.heartbeat(&mut client)?;
            Ok((!code.is_retriable()).then_some(code))
        })
    };
    let alter = "config alter group app --set streams.initial.rebalance.delay.ms=0";

    Release::Current.restart(&mut broker)?;
    assert_eq!(heartbeat(&mut StreamsMember::new("app", 1, 1))?, ErrorCode::UnsupportedVersion);
    eventually("the log has the remedy", || {
        let log = broker.stderr()?.to_lowercase();
        Ok(log.lines().any(|it| it.contains("streams") && it.contains("vltava cluster finalize")))
    })?;
    expect_failure(&bootstrap, alter, "version 6")?;

    Release::First.restart(&mut broker)?;
    assert_eq!(members::committed_offset(&bootstrap, "app", "app")?, -1, "the coordinator loads");
    let topics = run(&bootstrap, "topic list")?.stdout;
    assert!(topics.contains("app") && !topics.contains("app-"), "{topics}");

    Release::Current.restart(&mut broker)?;
    expect(&bootstrap, "cluster finalize", "from 5 to 7")?;
    assert_eq!(members::committed_offset(&bootstrap, "app", "app")?, -1, "the coordinator loads");
    let group = streams_group::describe(&bootstrap, "app")?;
    assert_eq!(group.error_code, ErrorCode::GroupIdNotFound.code(), "{group:?}");
    expect(&bootstrap, alter, "")?;
    let mut member = StreamsMember::new("app", 2, 1);
    let all = streams_group::tasks("app", 1);
    eventually("the member has all tasks", || {
        assert_eq!(heartbeat(&mut member)?, ErrorCode::None);
        Ok(member.assigned.active == all)
    })?;
    let epoch = member.epoch;
    broker.restart()?;
    assert_eq!(heartbeat(&mut member)?, ErrorCode::None);
    assert_eq!((member.epoch, member.assigned.active), (epoch, all));
    Ok(())
}

/// The node has stored the version, and has crashed before the cluster got it.
pub(super) fn upgrade_with_interrupted_finalizing_is_reported() -> Tested {
    let mut broker = Broker::start(Release::First.options(BrokerOptions::new(BINARY)))?;
    broker.kill9()?;
    #[allow(clippy::disallowed_methods, reason = "in place of a crash at the right moment")]
    std::fs::write(
        broker.data_dir().join("version"),
        r#"{"cluster_version":6,"first_release":"1.1"}"#,
    )?;
    Release::Current.restart(&mut broker)?;
    let doctor = process::run(vltava().args(["doctor", "--admin", broker.admin()]), b"", TIMEOUT)?;
    assert!(
        doctor.stdout.contains("UpgradeNotFinalized") && !doctor.status.success(),
        "{doctor:?}"
    );
    expect(broker.bootstrap(), "cluster finalize", "from 5 to 7")?;
    eventually("the end of the finding", || Ok(!is_reminded(&broker)?))
}

/// Dialect 2 would share the source of one statement, and the values of `DISTINCT` of the other.
pub(super) fn replaced_statement_keeps_the_stores_of_its_dialect() -> Tested {
    let statements = [
        ("twice", "SELECT x FROM TIMED(a, t) UNION ALL SELECT y FROM TIMED(a, t)"),
        ("marks", "SELECT k, count(DISTINCT x) AS n, sum(DISTINCT x) AS s FROM a GROUP BY k"),
    ];
    let store = |broker: &Broker, name: &str, query: &str| -> Tested<String> {
        let text = format!("CREATE OR REPLACE PIPELINE {name} AS INSERT INTO {name} {query}");
        let arguments = ["sql", "--yes", "--admin", broker.admin()];
        let output = process::run(vltava().args(arguments), text.as_bytes(), TIMEOUT)?;
        assert!(output.status.success(), "{output:?}");
        Ok(output.stdout + &output.stderr)
    };
    let mut broker = Broker::start(Release::First.options(BrokerOptions::new(BINARY)))?;
    expect(broker.bootstrap(), "topic create a", "")?;
    for (name, query) in statements {
        store(&broker, name, query)?;
    }
    Release::Current.restart(&mut broker)?;
    // Release 1.0 could read none of these after a rollback.
    let sql = Sql::at(broker.admin());
    sql.reject("CREATE TABLE a (x int)", "cluster version 6")?;
    sql.reject("CREATE PIPELINE p AS INSERT INTO b SELECT (x).* FROM a", "release 1.0")?;
    sql.reject("CREATE PIPELINE p AS INSERT INTO b SELECT * FROM marks", "TABLE(marks)")?;
    let explain = |query: &str| -> Tested<String> {
        let text = format!("EXPLAIN CREATE PIPELINE p AS INSERT INTO b {query}");
        Ok(sql.request("POST /sql", &json!({ "sql": text }).to_string())?.body)
    };
    let plan = explain(statements[1].1)?;
    assert!(plan.contains("group-by-") && !plan.contains("distinct-"), "{plan}");
    assert!(!plan.contains("finalize"), "{plan}");
    for query in [
        "SELECT * FROM marks",
        "SELECT n AS _key FROM TABLE(marks)",
        "SELECT row_number() OVER (ORDER BY x) AS place FROM a",
    ] {
        let text = format!("CREATE PIPELINE p AS INSERT INTO b {query}");
        sql.reject(&text, "valid after `vltava cluster finalize`")?;
        let plan = explain(query)?;
        assert!(plan.contains("only after `vltava cluster finalize`"), "{plan}");
    }
    let invalid =
        sql.send("CREATE PIPELINE p AS INSERT INTO b SELECT * FROM gone", &Value::Null)?;
    assert!(invalid["error"]["help"].as_str().is_some_and(|it| !it.contains("finalize")));
    expect_failure(broker.bootstrap(), "topic create b --config vltava.table=x", "version 6")?;
    expect(broker.bootstrap(), "cluster finalize", "from 5 to 7")?;
    assert!(explain(statements[1].1)?.contains("distinct-"));
    for (old, query) in statements {
        let new = format!("new_{old}");
        store(&broker, &new, query)?;
        // The second replacement shows which dialect the first one has stored.
        for name in [old, old, new.as_str()] {
            let printed = store(&broker, name, query)?;
            assert!(printed.contains("with all of its state"), "{printed}");
            assert_eq!(printed.contains("release 1.0"), name == old, "{printed}");
        }
    }
    Ok(())
}

/// Orders wait in the state of a join while nodes change their release, and then get their payments.
pub(super) fn join_continues_and_is_reported_in_a_mixed_cluster() -> Tested {
    let mixed = |options, node| if node == 2 { Release::First.options(options) } else { options };
    let mut cluster = Cluster::start_with(BINARY, NODES, mixed)?;
    let bootstrap = cluster.bootstrap();
    for topic in ["orders", "payments", "paid"] {
        create_topic(&bootstrap, topic)?;
        cluster.await_in_sync(topic, NODES)?;
    }
    cluster.await_coordinators()?;
    let sql = Sql::at(cluster.node(3).admin());
    sql.run(
        "CREATE PIPELINE paid AS INSERT INTO paid SELECT o.id FROM orders o JOIN payments p \
         ON p.id = o.id AND p._time BETWEEN o._time AND o._time + INTERVAL '1 hour'",
    )?;
    let write =
        |topic| (0..12).try_for_each(|id| write_to_all(&bootstrap, topic, &json!({ "id": id })));
    let new_fields = || -> Tested<[bool; 2]> {
        let report = sql.report("paid")?.to_string();
        Ok([r#""join":"#, r#""stores":"#].map(|field| report.contains(field)))
    };
    write("orders")?;
    write("payments")?;
    await_pairs(&cluster)?;
    await_reports(&mut cluster, 2)?;
    // Node 1 runs release 1.0 until the last round.
    for (node, release) in [(1, Release::First), (2, Release::Current), (1, Release::Current)] {
        cluster.node(node).next_options(|options| release.options(options));
        bring_back(&mut cluster, node)?;
        write("payments")?;
        await_pairs(&cluster)?;
        await_reports(&mut cluster, 1)?;
        assert_eq!(new_fields()?, [false; 2]);
    }
    expect(&bootstrap, "cluster finalize", "from 5 to 7")?;
    write("payments")?;
    await_pairs(&cluster)?;
    eventually("the report has the new fields", || Ok(new_fields()? == [true; 2]))
}

/// Waits until `paid` has exactly one record for each pair of an order and its payment.
fn await_pairs(cluster: &Cluster) -> Tested {
    let ids = |topic: &str| -> Tested<Vec<Option<i64>>> {
        let all = records(&cluster.bootstrap(), topic)?;
        let mut ids: Vec<_> = all.iter().map(|(_, value)| value["id"].as_i64()).collect();
        ids.sort_unstable();
        Ok(ids)
    };
    cluster.await_that(|_| {
        let (orders, payments, paid) = (ids("orders")?, ids("payments")?, ids("paid")?);
        let pairs = orders.iter().flat_map(|id| payments.iter().filter(move |it| *it == id));
        if pairs.eq(&paid) { Ok(Some(())) } else { Err(Failed::from(format!("paid: {paid:?}"))) }
    })
}

/// Waits until a node understands the statistics of all nodes, and this build's commands understand it.
fn await_reports(cluster: &mut Cluster, node: usize) -> Tested {
    let admin = cluster.node(node).admin().to_owned();
    let bootstrap = cluster.node(node).bootstrap().to_owned();
    let ask = |command: &str| {
        process::run(vltava().args(command.split(' ')).arg("--admin").arg(&admin), b"", TIMEOUT)
    };
    cluster.await_that(|_| {
        let report = Sql::at(&admin).report("paid")?;
        let doctor: Value = serde_json::from_str(&ask("doctor --all --json")?.stdout)?;
        if report["runs_on"] != json!([1, 2, 3]) || doctor["nodes"] != NODES {
            return Err(Failed::from(format!("node {node} misses a node: {report} {doctor}")));
        }
        // Release 1.0 gives this command no findings, so only its table is checked.
        Ok(run(&bootstrap, "cluster status")?.stdout.contains("voter").then_some(()))
    })?;
    for command in ["pipeline list", "pipeline describe paid"] {
        let output = ask(command)?;
        assert!(output.status.success() && output.stdout.contains("paid"), "{output:?}");
    }
    Ok(())
}

/// Founders of different releases agree on the older version. After finalizing, only the newer one can join.
pub(super) fn upgrade_decides_who_may_found_and_join() -> Tested {
    let mixed = |options, node| if node == 2 { Release::First.options(options) } else { options };
    let mut cluster = Cluster::start_with(BINARY, 2, mixed)?;
    let bootstrap = cluster.bootstrap();
    expect_failure(&bootstrap, "cluster finalize", "node 2: this build supports")?;
    // The failed attempt has not kept node 1 from going back.
    Release::First.restart(cluster.node(1))?;
    Release::Current.restart(cluster.node(1))?;
    Release::Current.restart(cluster.node(2))?;
    expect(&bootstrap, "cluster finalize", "from 5 to 7")?;

    let address = format!("127.0.0.1:{}", stable_port()?);
    let old =
        Release::First.options(BrokerOptions::new(BINARY)).argument("--node-id").argument("3");
    let rejected = Broker::start(old.joining(cluster.peer_address(1), &address));
    let rejected = rejected.err().ok_or("an old node has joined")?;
    let reason = "the cluster has version 7, and node 3 supports up to 5";
    assert!(rejected.message().is_some_and(|it| it.contains(reason)), "{rejected:?}");
    let joined = cluster.join()?;
    let reason = too_new(Release::First, Release::Current);
    Release::First.check_rejects(cluster.node(joined), &reason)?;

    let mut new = Broker::start(BrokerOptions::new(BINARY))?;
    expect(new.bootstrap(), "cluster finalize", "has version 7, and no node")?;
    Release::First.check_rejects(&mut new, &reason)
}

pub(super) fn upgrade_is_finalized_by_kafka_features() -> Tested {
    let mut broker = Broker::start(Release::First.options(BrokerOptions::new(BINARY)))?;
    Release::Current.restart(&mut broker)?;
    let mut tools = Tools::open(&broker, "features")?;
    for (command, is_success, level) in [
        ("upgrade --feature vltava.version=7 --dry-run", true, 5),
        ("upgrade --feature vltava.version=8", false, 5),
        ("upgrade --feature vltava.version=7", true, 7),
        ("downgrade --feature vltava.version=5", false, 7),
    ] {
        let output = tools.run(&format!("features {command}"))?;
        assert_eq!(output.code == 0, is_success, "{command}: {output:#?}");
        let described = tools.run("features describe")?.out;
        let streams = described.lines().find(|line| line.contains("streams.version"));
        let is_enabled = streams.is_some_and(|line| line.contains("FinalizedVersionLevel: 1"));
        assert_eq!(is_enabled, level == 7, "after {command}: {described}");
        let described = described.split_whitespace().collect::<Vec<_>>().join(" ");
        let expected = format!(
            "vltava.version SupportedMinVersion: 5 SupportedMaxVersion: 7 FinalizedVersionLevel: {level}"
        );
        assert!(described.contains(&expected), "after {command}: {described}");
    }
    Ok(())
}

/// Sends the request itself, without the checks of the command. Returns the error message, if any.
fn finalize(client: &mut RawClient, version: u16) -> Tested<Option<String>> {
    let update = FeatureUpdateKey::default().with_feature("vltava.version".into());
    let updates = vec![update.with_max_version_level(version.cast_signed())];
    let response =
        client.call(1, &UpdateFeaturesRequest::default().with_feature_updates(updates))?;
    Ok((response.error_code != 0).then(|| response.error_message.unwrap_or_default().to_string()))
}

fn is_reminded(broker: &Broker) -> Tested<bool> {
    let mut doctor = vltava();
    doctor.args(["doctor", "--all", "--json", "--admin", broker.admin()]);
    let output = process::run(&mut doctor, b"", TIMEOUT)?;
    assert!(output.stdout.contains("findings"), "{output:?}");
    Ok(output.stdout.contains("UpgradeNotFinalized"))
}

/// Whether the metadata log has the kind of record that [`Release::Next`] introduces.
fn has_new_record(logs: &Path) -> Tested<bool> {
    for file in std::fs::read_dir(logs.join("0000000000000001"))? {
        let bytes = std::fs::read(file?.path())?;
        if String::from_utf8_lossy(&bytes).contains(r#"{"v":8,"record":{"Started""#) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Runs a command that must succeed and print `expected`.
fn expect(bootstrap: &str, arguments: &str, expected: &str) -> Tested {
    match run(bootstrap, arguments)? {
        output if output.status.success() && output.stdout.contains(expected) => Ok(()),
        output => Err(Failed::from(format!("{arguments}: no {expected:?} in {output:?}"))),
    }
}

fn expect_failure(bootstrap: &str, arguments: &str, reason: &str) -> Tested {
    match run(bootstrap, arguments)? {
        output if !output.status.success() && output.stderr.contains(reason) => Ok(()),
        output => Err(Failed::from(format!("{arguments}: no failure {reason:?} in {output:?}"))),
    }
}

fn run(bootstrap: &str, arguments: &str) -> Tested<process::Output> {
    process::run(vltava().args(arguments.split(' ')).args(["--bootstrap", bootstrap]), b"", TIMEOUT)
}
