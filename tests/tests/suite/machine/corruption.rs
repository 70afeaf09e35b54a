//! Flipped bits and missing bytes on the disk.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use vltava_protocol::record::batch::BATCH_HEADER_BYTES;
use vltava_tests::harness::reader::read_topic;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{
    Broker, BrokerOptions, RawClient, Tested, batch, eventually, http, process, requests,
};

use super::{STORAGE_ERROR, TIMEOUT, health};
use crate::suite::{BINARY, vltava};

/// `CORRUPT_MESSAGE`: clients report it to their users.
const CORRUPT_MESSAGE: i16 = 2;

fn name_of(path: &Path) -> Tested<&str> {
    Ok(path.file_name().and_then(|name| name.to_str()).ok_or("a name in UTF-8")?)
}

/// If a changed byte gave a topic another name, the topic would look empty to its clients.
pub(super) fn corrupt_metadata_prevents_the_start() -> Tested {
    let mut broker = Broker::start(BrokerOptions::new(BINARY))?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "named", 1, &[])?;
    requests::create_topic(&mut client, "behind-it", 1, &[])?;
    broker.terminate()?;
    let changed = broker.damage(topic.as_bytes(), topic.to_uppercase().as_bytes())?;
    let failed = broker.restart().expect_err("it does not start");
    let message = failed.message().unwrap_or_default();
    for reported in [name_of(&changed)?, "is damaged at position", "checksum"] {
        assert!(message.contains(reported), "{reported} is not reported: {message}");
    }
    let mut repair = vltava();
    repair.args(["log", "repair", "--data-dir"]).arg(broker.data_dir());
    let plan = process::run(&mut repair, b"", TIMEOUT)?;
    assert!(!plan.status.success() && plan.stderr.contains("needs a backup"), "{plan:?}");
    Ok(())
}

/// The start does not read such a batch, and its records are still well-formed.
pub(super) fn corrupt_record_is_reported_and_never_passed_on() -> Tested {
    let mut broker = Broker::start(BrokerOptions::new(BINARY))?;
    for value in ["first", "second", "third"] {
        let line = format!("{{\"v\":\"{value}\"}}\n");
        process::succeed(
            vltava().args(["produce", "t", "--bootstrap", broker.bootstrap()]),
            line.as_bytes(),
            TIMEOUT,
        )?;
    }
    broker.terminate()?;
    broker.damage(b"second", b"SECOND")?;
    broker.restart()?;
    let admin = |arguments: &[&str]| {
        process::run(vltava().args(arguments).args(["--admin", broker.admin()]), b"", TIMEOUT)
    };
    let consume = |topic: &str, count: &str| {
        let mut command = vltava();
        command.args(["consume", topic, "--from-beginning", "--max", count]);
        process::run(command.args(["--bootstrap", broker.bootstrap()]), b"", TIMEOUT)
    };
    let consumed = consume("t", "3")?;
    assert_eq!(consumed.stdout, "{\"v\":\"first\"}\n");
    assert!(consumed.stderr.contains("the batch at offset 1 is damaged"), "{consumed:?}");

    let created = admin(&["sql", "-c", "CREATE PIPELINE p AS INSERT INTO copies SELECT * FROM t"])?;
    assert!(created.status.success(), "{created:?}");
    assert!(consume("copies", "1")?.stdout.contains("first"));
    eventually("doctor reports the damage", || {
        Ok(admin(&["doctor"])?.stdout.contains("Records of t-0 are damaged"))
    })?;
    let status = status(&broker)?;
    assert!(status.contains("t-0 are damaged") && !status.contains("No problems"), "{status}");
    for (topic, is_complete) in [("t", false), ("copies", true)] {
        let output = admin(&["sql", "-c", &format!("SELECT * FROM {topic}")])?;
        assert!(
            !output.stdout.contains("SECOND") && !output.stdout.contains("third"),
            "{output:?}"
        );
        assert_eq!(output.status.success(), is_complete, "{output:?}");
    }
    let found = admin(&["find", "SECOND"])?;
    assert!(!found.status.success() && !found.stdout.contains("SECOND"), "{found:?}");
    for (offset, expected) in [(0, 200), (1, 503), (2, 200), (3, 404), (4, 404)] {
        let line = format!("GET /console/api/record?topic=t&partition=0&offset={offset}");
        let response = http::request(broker.admin(), &line, &[], "")?;
        assert_eq!(response.status, expected, "{line}: {}", response.body);
    }
    Ok(())
}

/// No client reads the damaged batch, and the node never runs for a whole interval of the scrubber.
pub(super) fn scrubber_continues_after_a_restart() -> Tested {
    let mut broker = Broker::start(BrokerOptions::new(BINARY))?;
    for value in ["first", "second", "third"] {
        let mut command = vltava();
        command.args(["produce", "t", "--value", value, "--bootstrap", broker.bootstrap()]);
        process::succeed(&mut command, b"", TIMEOUT)?;
    }
    broker.terminate()?;
    broker.damage(b"second", b"SECOND")?;
    let path = broker.data_dir().join("scrub.json");
    // First a round is due. Then none is, so only the saved damage leads to a scan.
    for age_ms in [604_800_000, 0] {
        let mut saved: serde_json::Value = serde_json::from_slice(&std::fs::read(&path)?)?;
        saved["age_ms"] = age_ms.into();
        saved["position"] = serde_json::Value::Null;
        std::fs::write(&path, saved.to_string())?;
        broker.restart()?;
        let health = super::get_admin(&broker, "/health")?;
        assert!(age_ms > 0 || health.contains("damaged"), "{health}");
        eventually("the damage is reported", || {
            Ok(super::get_admin(&broker, "/health")?.contains("records of t-0 are damaged"))
        })?;
        broker.terminate()?;
    }
    Ok(())
}

fn status(broker: &Broker) -> Tested<String> {
    let mut command = vltava();
    command.args(["cluster", "status", "--bootstrap", broker.bootstrap()]);
    Ok(process::succeed(&mut command, b"", TIMEOUT)?.stdout)
}

/// No checksum covers the offset of a batch. A reader that trusts a higher one skips the records up to it.
pub(super) fn corrupt_offset_of_a_batch_is_reported() -> Tested {
    let broker = Broker::start(BrokerOptions::new(BINARY))?;
    for value in ["1", "2", "3"] {
        let mut command = vltava();
        command.args(["produce", "t", "--value", &format!("{{\"v\":{value}}}")]);
        process::succeed(command.args(["--bootstrap", broker.bootstrap()]), b"", TIMEOUT)?;
    }
    let mut client = RawClient::connect(broker.bootstrap())?;
    let second = requests::fetch(&mut client, "t", 1)?.records.ok_or("no records")?;
    broker.damage(&second[..BATCH_HEADER_BYTES], &2_i64.to_be_bytes())?;
    for arguments in [&["sql", "-c", "SELECT count(*) FROM t"][..], &["find", "needle"]] {
        let mut command = vltava();
        command.args(arguments).args(["--admin", broker.admin()]);
        let output = process::run(&mut command, b"", TIMEOUT)?;
        assert!(!output.status.success() && !output.stderr.contains("no match"), "{output:?}");
    }
    assert!(super::get_admin(&broker, "/health")?.contains("records of t-0 are damaged"));
    Ok(())
}

/// A changed offset would cause a silent gap, or duplicate reads.
pub(super) fn corrupt_group_offsets_are_reported() -> Tested {
    let mut broker = Broker::start(BrokerOptions::new(BINARY))?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "read", 1, &[])?;
    for offset in 0..3 {
        assert_eq!(super::produce(&mut client, &topic, 100)?, Ok(offset));
    }
    let consume = |broker: &Broker| {
        let mut command = vltava();
        command.args(["consume", &topic, "--group", "readers-of-it", "--max", "1"]);
        command.args(["--from-beginning", "--bootstrap", broker.bootstrap()]);
        process::run(&mut command, b"", TIMEOUT)
    };
    for _ in 0..2 {
        let output = consume(&broker)?;
        assert!(output.status.success(), "{}", output.stderr);
    }
    let register = |broker: &Broker, subject: &str| {
        let mut command = vltava();
        command.args(["schema", "register", subject, "-", "--type", "avro"]);
        command.args(["--bootstrap", broker.bootstrap()]);
        process::succeed(&mut command, br#""string""#, TIMEOUT)
    };
    for subject in ["earlier", "damaged-subject", "later"] {
        register(&broker, subject)?;
    }
    broker.terminate()?;
    broker.damage(b"damaged-subject", b"D")?;
    broker.damage(b"readers-of-it", b"readers-of-IT")?;
    broker.restart()?;
    eventually("/health reports it", || {
        let reported = health(&broker)?;
        Ok(reported.contains("groups of 1 coordinator partition are")
            && reported.contains("checksum"))
    })?;
    eventually("doctor advises the repair", || {
        let doctor = ["doctor", "--all", "--admin", broker.admin()];
        let reported = process::run(vltava().args(doctor), b"", TIMEOUT)?.stdout;
        Ok(reported.contains("cannot load the schema registry")
            && reported.contains("vltava log repair --data-dir"))
    })?;
    broker.terminate()?;
    let mut repair = vltava();
    repair.args(["log", "repair", "--execute", "--data-dir"]).arg(broker.data_dir());
    let reported = process::succeed(&mut repair, b"", TIMEOUT)?.stdout;
    assert!(reported.contains("2 logs will be truncated"), "{reported}");
    broker.restart()?;
    register(&broker, "later")?;
    let output = consume(&broker)?;
    assert!(output.status.success(), "{}", output.stderr);
    Ok(())
}

/// A topic with forty records in segments of up to ten. Returns the segments in the order of their offsets.
fn forty_records(broker: &Broker) -> Tested<(String, Vec<PathBuf>)> {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "cut", 1, &[("segment.bytes", "1048576")])?;
    for offset in 0..40 {
        assert_eq!(super::produce(&mut client, &topic, 100_000)?, Ok(offset));
    }
    Ok((topic, large_segments(broker)?))
}

/// The segments of about a mebibyte, in the order of their offsets.
fn large_segments(broker: &Broker) -> Tested<Vec<PathBuf>> {
    let mut segments = Vec::new();
    for replica in std::fs::read_dir(broker.data_dir().join("logs"))? {
        for file in std::fs::read_dir(replica?.path())? {
            let path = file?.path();
            let is_segment = path.extension().is_some_and(|extension| extension == "log");
            segments.extend((is_segment && path.metadata()?.len() > 900_000).then_some(path));
        }
    }
    segments.sort();
    Ok(segments)
}

/// Reads from the start until an error. Returns the number of records and the error.
fn read_to_error(client: &mut RawClient, topic: &str) -> Tested<(i64, i16)> {
    let mut next = 0;
    loop {
        let response = requests::fetch(client, topic, next)?;
        if response.error_code != 0 {
            return Ok((next, response.error_code));
        }
        let batches = batch::split(&response.records.unwrap_or_default())?;
        next = batches.last().ok_or(format!("nothing at {next}, and no error"))?.end_offset();
    }
}

/// The header of a batch changes while the broker runs. Everything before it is served, even if a response
/// would extend into the damaged part.
pub(super) fn records_before_a_corrupt_batch_are_served() -> Tested {
    let broker = Broker::start(BrokerOptions::new(BINARY))?;
    let (topic, segments) = forty_records(&broker)?;
    let second = std::fs::OpenOptions::new().write(true).open(&segments[1])?;
    second.write_all_at(&[0, 255, 255, 255], 72)?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    let (read, error) = read_to_error(&mut client, &topic)?;
    assert!((5..15).contains(&read), "{read} records");
    assert_eq!(error, CORRUPT_MESSAGE);
    Ok(())
}

/// The newest file is deleted after a crash. Its offsets must not be assigned to other records.
pub(super) fn missing_newest_segment_is_detected() -> Tested {
    let mut broker = Broker::start(BrokerOptions::new(BINARY))?;
    let (topic, segments) = forty_records(&broker)?;
    broker.kill9()?;
    std::fs::remove_file(segments.last().ok_or("a segment")?)?;
    broker.restart()?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    requests::await_leaders(&mut client, &topic, 1)?;
    let (read, error) = read_to_error(&mut client, &topic)?;
    assert!((25..40).contains(&read), "{read} records");
    assert_eq!(error, CORRUPT_MESSAGE);
    assert_eq!(super::produce(&mut client, &topic, 100)?, Err(STORAGE_ERROR));
    Ok(())
}

/// The directory of the only replica is deleted. `vltava log repair` advises a recovery, which needs a plan.
pub(super) fn only_replica_without_files_can_restart_empty() -> Tested {
    let mut broker = Broker::start(BrokerOptions::new(BINARY))?;
    let (topic, segments) = forty_records(&broker)?;
    broker.terminate()?;
    std::fs::remove_dir_all(segments[0].parent().ok_or("a segment is in a directory")?)?;
    broker.restart()?;
    let recover = |more: &[&str]| {
        let mut command = vltava();
        command.args(["cluster", "recover", "--topics", &topic, "--bootstrap", broker.bootstrap()]);
        process::succeed(command.args(more), b"", TIMEOUT)
    };
    let plan = recover(&[])?.stdout;
    assert!(plan.contains("It restarts empty"), "{plan}");
    let id = plan.split_whitespace().next_back().ok_or("the command ends with the id")?;
    recover(&["--accept-loss", id])?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    requests::await_leaders(&mut client, &topic, 1)?;
    let written = super::produce(&mut client, &topic, 100)?;
    assert!(written.is_ok_and(|offset| offset >= 40), "{written:?}");
    Ok(())
}

/// A byte is missing in the middle. The records before it can be read, but nothing can be written, until an
/// operator accepts the loss of everything after it.
pub(super) fn truncated_log_is_readable_until_repaired() -> Tested {
    let mut broker = Broker::start(BrokerOptions::new(BINARY))?;
    let (topic, segments) = forty_records(&broker)?;
    broker.terminate()?;
    let second = std::fs::OpenOptions::new().write(true).open(&segments[1])?;
    second.set_len(second.metadata()?.len() - 1)?;

    broker.restart()?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    requests::await_leaders(&mut client, &topic, 1)?;
    let (intact, error) = read_to_error(&mut client, &topic)?;
    assert_eq!(error, CORRUPT_MESSAGE);
    assert_eq!(super::produce(&mut client, &topic, 100)?, Err(STORAGE_ERROR));
    for (time, expected) in [(-2, 0), (-1, intact), (0, 0)] {
        let found =
            requests::list_offsets(&mut client, requests::LIST_OFFSETS_VERSION, &topic, time)?;
        assert_eq!((found.error_code, found.offset), (0, expected), "time {time}");
    }
    // A consumer that was further ahead keeps its position.
    assert_eq!(requests::fetch(&mut client, &topic, 39)?.error_code, CORRUPT_MESSAGE);
    let reported = health(&broker)?;
    for part in [format!("{topic}-0 is damaged from offset {intact} on"), "log repair".into()] {
        assert!(reported.contains(&part), "{part} is not reported: {reported}");
    }
    eventually("the status reports the damage, and nothing else", || {
        let status = status(&broker)?;
        Ok(status.contains(&format!("{topic}-0 is damaged")) && !status.contains("catching up"))
    })?;
    let metrics = super::get_admin(&broker, "/metrics")?;
    assert!(metrics.contains("vltava_raft_groups_fenced_total 1"), "{metrics}");
    broker.terminate()?;
    let data_dir = broker.data_dir().to_str().ok_or("paths are UTF-8 here")?.to_owned();
    // A coordinator would load the discarded records from it.
    let snapshot = segments[0].with_file_name("0000000000000028.committed");
    std::fs::write(&snapshot, b"")?;
    let repair = |more: &[&str]| {
        let mut command = vltava();
        command.args(["log", "repair", "--data-dir", &data_dir]).args(more);
        process::succeed(&mut command, b"", TIMEOUT)
    };
    for _ in 0..2 {
        let reported = repair(&[])?.stdout;
        assert!(
            reported.contains("is damaged at") && reported.contains("nothing was changed"),
            "{reported}"
        );
    }
    assert!(repair(&["--accept-loss", "0000000000000000"]).is_err(), "that is another plan");
    let plan = repair(&[])?.stdout;
    let id = plan.split_whitespace().next_back().ok_or("the command ends with the id")?;
    assert!(plan.contains("may be aborted, even if it was committed"), "{plan}");
    assert!(snapshot.exists(), "a plan changes nothing");
    let reported = repair(&["--accept-loss", id])?.stdout;
    assert!(!snapshot.exists(), "{reported}");
    let kept = reported.split("before ").nth(1).and_then(|rest| rest.split_whitespace().next());
    let kept: i64 = kept.ok_or("an offset")?.parse()?;
    assert_eq!(kept, intact, "{reported}");
    assert!((10..40).contains(&kept), "{reported}");
    broker.restart()?;
    // The discarded segments are kept, and reported until an operator deletes them.
    let abandoned = broker.data_dir().join("abandoned");
    let dir = std::fs::read_dir(&abandoned)?.next().ok_or("an abandoned replica")??.path();
    for segment in &segments {
        assert!(dir.join(segment.file_name().ok_or("a name")?).is_file(), "{}", segment.display());
    }
    assert!(super::get_admin(&broker, "/health")?.contains("1 abandoned replica"));
    std::fs::remove_dir_all(abandoned)?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    requests::await_leaders(&mut client, &topic, 1)?;
    assert_eq!(vltava_tests::harness::load::read(&mut client, &topic, 0)?.len() as i64, kept);
    // No new record gets the offset of a discarded one.
    assert_eq!(super::produce(&mut client, &topic, 100)?, Ok(kept + 1_000_000_000));
    assert_eq!(health(&broker)?, "");
    broker.terminate()?;
    assert!(repair(&[])?.stdout.contains("no damaged logs found"));
    Ok(())
}

/// A repair skips the offsets of the records that it discards, so no epoch tells a reader of the loss.
pub(super) fn table_of_a_pipeline_follows_a_repair() -> Tested {
    let mut broker = Broker::start(BrokerOptions::new(BINARY))?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "rows", 1, &[("segment.bytes", "1048576")])?;
    // The second segment changes one row, and adds another.
    let padding = "x".repeat(950_000);
    for (key, n, note) in [("a", 1, ""), ("b", 2, &*padding), ("a", 10, &*padding), ("c", 100, "")]
    {
        let mut command = vltava();
        command.args([
            "produce",
            &topic,
            "--key-separator",
            "|",
            "--bootstrap",
            broker.bootstrap(),
        ]);
        let line = format!(r#"{key}|{{"n":{n},"note":"{note}"}}"#);
        process::succeed(&mut command, line.as_bytes(), TIMEOUT)?;
    }
    Sql::at(broker.admin()).run(&format!(
        r#"CREATE PIPELINE p AS INSERT INTO total SELECT sum(n) AS n FROM TABLE("{topic}")"#
    ))?;
    let await_sum = |broker: &Broker, sum: &str| {
        eventually(sum, || {
            let last = read_topic(broker.bootstrap(), "total", 1)?.concat().pop();
            Ok(last.and_then(|record| record.value).is_some_and(|it| it == sum.as_bytes()))
        })
    };
    await_sum(&broker, r#"{"n":112}"#)?;

    broker.terminate()?;
    std::fs::remove_file(large_segments(&broker)?.last().ok_or("a segment")?)?;
    let repair = |more: &[&str]| {
        let mut command = vltava();
        command.args(["log", "repair", "--data-dir"]).arg(broker.data_dir()).args(more);
        process::succeed(&mut command, b"", TIMEOUT)
    };
    let plan = repair(&[])?.stdout;
    let id = plan.split_whitespace().next_back().ok_or("the command ends with the id")?;
    repair(&["--accept-loss", id])?;
    broker.restart()?;
    await_sum(&broker, r#"{"n":3}"#)
}

/// A topic without other replicas has lost its information about the producers of deleted records. It
/// continues to serve, and reports the loss.
pub(super) fn corrupt_producer_state_is_reported() -> Tested {
    let mut broker = Broker::start(BrokerOptions::new(BINARY))?;
    let (topic, _) = forty_records(&broker)?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    let deleted = client.call(2, &requests::delete_records_request(&topic, 35))?;
    assert_eq!(deleted.topics[0].partitions[0].low_watermark, 35);
    broker.terminate()?;
    let mut changed = 0;
    for replica in std::fs::read_dir(broker.data_dir().join("logs"))? {
        for file in std::fs::read_dir(replica?.path())? {
            let path = file?.path();
            if path.extension().is_some_and(|extension| extension == "producers") {
                let mut bytes = std::fs::read(&path)?;
                bytes[20] ^= 1;
                std::fs::write(&path, &bytes)?;
                changed += 1;
            }
        }
    }
    assert!(changed > 0, "producers are kept in files");
    broker.restart()?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    requests::await_leaders(&mut client, &topic, 1)?;
    assert_eq!(super::produce(&mut client, &topic, 100)?, Ok(40));
    let reported = super::get_admin(&broker, "/health")?;
    assert!(reported.starts_with("HTTP/1.1 200"), "{reported}");
    assert!(
        reported.contains(&format!("{topic}-0 lost the state of some producers")),
        "{reported}"
    );
    broker.restart()?;
    assert!(super::get_admin(&broker, "/health")?.ends_with("\r\n\r\nok\n"));
    Ok(())
}
