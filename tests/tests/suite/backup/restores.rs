//! Restores beside a source that is still running: a drill, an older point, and a deleted topic.

use std::path::Path;
use std::sync::mpsc::Receiver;

use kafka_protocol::messages::TransactionalId;
use vltava_protocol::ErrorCode;
use vltava_protocol::record::plain::MIRROR;
use vltava_tests::harness::reader::read_topic;
use vltava_tests::harness::requests::{self, LIST_OFFSETS_VERSION, PRODUCE_VERSION};
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{BrokerOptions, RawBatch, Suite, Tested, eventually, http, now_ms};

use super::{Cli, OFFSETS_SKIPPED, directory, file_name, objects, start, start_with};
use crate::suite::cli::COMMAND_DEADLINE;

pub(super) fn add(suite: &mut Suite) {
    suite.add(restored_cluster_is_idle_until_finish_and_then_continues).takes(10, 50);
    suite.add(older_point_assigns_no_offset_twice).takes(5, 30);
    suite.add(second_restore_skips_the_offsets_of_the_first).takes(5, 30);
    suite.add(deleted_topic_is_copied_back_into_the_running_cluster).takes(8, 40);
}

fn restored_cluster_is_idle_until_finish_and_then_continues() -> Tested {
    let (store, url) = directory()?;
    let set = |options: BrokerOptions| options.set("log.retention.check.interval.ms", "100");
    let (mut source_nodes, source) = start_with(1, &url, set)?;
    source.run("topic create orders expiring")?;
    source.run("produce expiring --value old")?;
    source.run(r#"produce orders --value {"who":"a","n":1}"#)?;
    let sql = Sql::at(source_nodes.node(1).admin());
    sql.run("CREATE PIPELINE sums AS INSERT INTO sums SELECT sum(n) FROM orders GROUP BY who")?;
    // Its record waits, because the worker does not exist yet.
    sql.run("CREATE PIPELINE pushes AS INSERT INTO WORKER crm SELECT n FROM orders")?;
    eventually("the first sum", || Ok(source.values("sums")? == [r#"{"sum":1}"#]))?;
    source.back_up()?;
    let list = source.json("backup list --from URL")?;
    let source_id = file_name(Path::new(list["url"].as_str().ok_or("no URL")?))?;
    let before = objects(store.path(), &source_id)?;
    assert!(before.len() >= 4, "the cluster, a token, a pack and a manifest");

    let (mut target_nodes, target) = start_with(1, &url, set)?;
    source.fail("restore start --from URL", "restore into a new cluster")?;
    target.fail("restore start --from /elsewhere", "store.restore.urls")?;
    target.run("restore start --from URL")?;
    // The source gets the same work later. So once it is done, the target has had the time for it.
    let (target_calls, source_calls) = (enable_work(&target)?, enable_work(&source)?);
    source_calls.recv_timeout(COMMAND_DEADLINE)?;
    eventually("retention on the source", || has_expired(&source))?;
    let mut leader = requests::leader(&target.bootstrap, "orders", 0)?;
    let rejected = requests::produce(&mut leader, "orders", RawBatch::of(1, now_ms()).encode())?;
    assert_eq!(rejected.error_code, ErrorCode::PolicyViolation.code());
    target.fail("backup now", "vltava restore finish")?;
    assert_eq!(Sql::at(target_nodes.node(1).admin()).report("sums")?["state"], "paused");
    assert_eq!(target.values("expiring")?, ["old"]);
    assert_eq!(target_calls.try_iter().count(), 0);

    target.run("restore finish")?;
    assert_eq!(target_calls.recv_timeout(COMMAND_DEADLINE)?.1, br#"{"n":1}"#);
    target.run(r#"produce orders --value {"who":"a","n":10}"#)?;
    assert_eq!(target_calls.recv_timeout(COMMAND_DEADLINE)?.1, br#"{"n":10}"#);
    eventually("the second sum", || Ok(target.values("sums")?.len() > 1))?;
    assert_eq!(target.values("sums")?, [r#"{"sum":1}"#, r#"{"sum":11}"#]);
    eventually("retention on the target", || has_expired(&target))?;
    target.back_up()?;
    assert_eq!(objects(store.path(), &source_id)?, before);
    target.fail("backup list --from URL", "several clusters")
}

/// Makes the record in `expiring` overdue, and creates the worker. Returns the calls to it.
fn enable_work(cli: &Cli) -> Tested<Receiver<http::Message>> {
    let (url, calls) = http::server()?;
    cli.run("config alter topic expiring --set retention.ms=1")?;
    cli.run(&format!("worker create crm --url {url}"))?;
    Ok(calls)
}

fn has_expired(cli: &Cli) -> Tested<bool> {
    let mut leader = requests::leader(&cli.bootstrap, "expiring", 0)?;
    Ok(requests::list_offsets(&mut leader, LIST_OFFSETS_VERSION, "expiring", -2)?.offset > 0)
}

fn older_point_assigns_no_offset_twice() -> Tested {
    let (store, url) = directory()?;
    let (_source_nodes, source) = start(1, &url)?;
    source.run("topic create saved")?;
    source.run("topic create unsaved --config backup.enable=false")?;
    source.run("produce saved --value first")?;
    source.run("produce unsaved --value confidential")?;
    let older = source.back_up()?;
    // A mirror may leave gaps. So a single batch uses more offsets than a restore skips anyway.
    let mut batch = RawBatch::of(1, now_ms());
    batch.base_offset = 1;
    batch.last_offset_delta = Some(i32::MAX - 1);
    for topic in ["saved", "unsaved"] {
        let request = requests::produce_request(topic, 0, -1, batch.encode())
            .with_transactional_id(Some(TransactionalId(MIRROR.into())));
        let mut leader = requests::leader(&source.bootstrap, topic, 0)?;
        let response = leader.call(PRODUCE_VERSION, &request)?;
        assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    }
    source.run("backup now --full")?;
    let packs: Vec<u8> = objects(store.path(), "packs")?.into_values().flatten().collect();
    let packs = String::from_utf8_lossy(&packs);
    assert!(packs.contains("first") && !packs.contains("confidential"));

    let (_target_nodes, target) = start(1, &url)?;
    target.run(&format!("restore start --from URL --at {older}"))?;
    target.run("restore finish")?;
    for (topic, expected) in [("saved", vec!["first", "next"]), ("unsaved", vec!["next"])] {
        let mut leader = requests::leader(&target.bootstrap, topic, 0)?;
        // Only a request like those of kafka-go does not get the empty batches.
        for (version, session_epoch, is_empty) in [(10, -1, true), (10, 0, false), (11, -1, false)]
        {
            let request = requests::fetch_request(topic, 1).with_session_epoch(session_epoch);
            let fetched = leader.call(version, &request)?.responses.remove(0).partitions.remove(0);
            assert_eq!(fetched.error_code, 0);
            assert_eq!(
                fetched.records.unwrap_or_default().is_empty(),
                is_empty,
                "version {version}"
            );
        }
        let batch = RawBatch::of_value("next", now_ms()).encode();
        let appended = requests::produce(&mut leader, topic, batch)?;
        assert!(appended.base_offset > i64::from(i32::MAX) + OFFSETS_SKIPPED, "{appended:?}");
        assert_eq!(target.values(topic)?, expected);
        // KafkaJS never passes the empty batches unless a record follows them in the same response.
        let request = requests::fetch_request(topic, 1).with_session_epoch(-1).with_max_bytes(1);
        let fetched = leader.call(11, &request)?.responses.remove(0).partitions.remove(0);
        assert!(String::from_utf8_lossy(&fetched.records.unwrap_or_default()).contains("next"));
    }
    Ok(())
}

fn second_restore_skips_the_offsets_of_the_first() -> Tested {
    let (_store, url) = directory()?;
    let (_source_nodes, source) = start(1, &url)?;
    source.run("topic create orders")?;
    source.back_up()?;
    let list = source.json("backup list --from URL")?;
    let from = list["url"].as_str().ok_or("no URL")?;
    let mut used = 0;
    for _ in 0..2 {
        let (_target_nodes, target) = start(1, &url)?;
        target.run(&format!("restore start --from {from}"))?;
        target.run("restore finish")?;
        let mut leader = requests::leader(&target.bootstrap, "orders", 0)?;
        let appended =
            requests::produce(&mut leader, "orders", RawBatch::of(1, now_ms()).encode())?;
        assert!(appended.base_offset >= used + OFFSETS_SKIPPED, "{appended:?}");
        used = appended.base_offset;
        target.back_up()?;
    }
    Ok(())
}

/// Follows the procedure in `docs/operate/backup.md`.
fn deleted_topic_is_copied_back_into_the_running_cluster() -> Tested {
    const CONSUME: &str = "consume orders --group billing --from-beginning --max-messages 2";
    let (_store, url) = directory()?;
    let (mut live_nodes, live) = start_with(1, &url, |it| it.argument("--http=127.0.0.1:0"))?;
    // A cluster with schemas has the topic `_schemas`, which the mirror must not copy back.
    let registered = http::request(
        live_nodes.node(1).http()?,
        "POST /subjects/payments-value/versions",
        &[("content-type", "application/json")],
        r#"{"schema":"\"string\""}"#,
    )?;
    assert_eq!(registered.status, 200, "{registered:?}");
    live.run("topic create orders payments --config max.message.bytes=70000")?;
    for value in 1..=3 {
        live.run(&format!("produce orders --value {value}"))?;
    }
    assert_eq!(live.run(CONSUME)?, "1\n2\n");
    let records = read_topic(&live.bootstrap, "orders", 1)?;
    let printed = live.run("backup now")?;
    let time = printed.split(' ').find(|word| word.ends_with('Z')).ok_or("no time is printed")?;
    live.run("topic delete orders")?;
    live.back_up()?;

    let (spare_nodes, spare) = start(1, &url)?;
    spare.fail("restore start --from URL --topics orders", "has no data topic")?;
    spare.run(&format!("restore start --from URL --topics orders --at {time}"))?;
    assert!(!spare.run("topic list")?.contains("payments"));
    spare.run("topic alter orders --config retention.ms=-1 --config retention.bytes=-1")?;
    let from = &spare.bootstrap;
    live.run(&format!("mirror --from {from} --topics orders --except _schemas --until-in-sync"))?;
    drop(spare_nodes);

    assert_eq!(read_topic(&live.bootstrap, "orders", 1)?, records);
    assert!(live.run("topic describe orders")?.contains("max.message.bytes=70000"));
    live.run("produce orders --value 4")?;
    assert_eq!(live.run(CONSUME)?, "3\n4\n");
    Ok(())
}
