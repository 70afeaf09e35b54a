//! `vltava pipeline` with a program that contains a pipeline: list, describe, pause, and helpful errors if
//! there is no pipeline to ask.

use std::net::TcpListener;

use serde_json::{Value, json};
use vltava_tests::harness::{
    Broker, BrokerOptions, RawBatch, Suite, Tested, eventually, now_ms, requests,
};
use vltava_tests::numbers::{COUNTED, COUNTS, LATE, NUMBERS, REASON, REJECTED, SECONDS};

use super::commands::on;
use super::run;
use crate::suite::{BINARY, PIPELINES_BINARY};

/// Tests that need a process of ours.
pub(super) fn add(suite: &mut Suite) {
    suite.add(pipelines_are_listed_described_and_paused).takes(2, 30);
    suite.add(status_is_printed_as_json).takes(2, 30);
    suite.add(why_names_the_operator_and_only_the_own_outputs).takes(2, 30);
    suite.add(late_records_are_called_late).takes(2, 30);
    suite.add(state_stores_are_printed).takes(2, 30);
    suite.add(reset_deletes_the_state).takes(2, 30);
    suite.add(reset_that_skips_records_keeps_their_results).takes(2, 30);
    suite.add(missing_pipeline_is_named).takes(2, 30);
}

fn program() -> Tested<Broker> {
    let binary = PIPELINES_BINARY;
    Broker::start(BrokerOptions::new(binary).set("num.partitions", "2"))
}

/// Runs `vltava pipeline …`, which must succeed. Returns its lines, with one space between words.
fn lines(broker: &Broker, arguments: &[&str]) -> Tested<Vec<String>> {
    let output = run(&[&["pipeline"], arguments, &["--admin", broker.admin()]].concat(), "")?;
    assert!(output.status.success(), "{arguments:?}: {}", output.stderr);
    let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    Ok(output.stdout.lines().map(words).collect())
}

/// The single JSON document of a command, which must succeed.
fn document(broker: &Broker, arguments: &[&str]) -> Tested<Value> {
    let reported = lines(broker, &[arguments, &["--json"]].concat())?;
    Ok(serde_json::from_str(&reported.join("\n"))?)
}

/// Sends records of one producer. The pipeline rejects number 7, makes one part of number 0, and two of
/// number 1.
fn send(broker: &Broker, records: &str) -> Tested {
    on(broker, &["produce", NUMBERS, "--key-separator", ":"], records).map(drop)
}

fn await_list(broker: &Broker, row: &str) -> Tested {
    eventually(row, || Ok(lines(broker, &["list"])? == ["PIPELINE STATE TASKS LAG", row]))
}

/// A pipeline that has read three records and committed their results.
fn program_with_records() -> Tested<Broker> {
    let broker = program()?;
    send(&broker, "k:1 0\nk:1 1\nk:1 7\n")?;
    eventually("the outputs of three records are committed", || {
        let status = document(&broker, &["describe", NUMBERS])?;
        let tasks = status["tasks"].as_array().ok_or("a list of tasks")?;
        let read: i64 = tasks.iter().filter_map(|task| task["committable_offset"].as_i64()).sum();
        Ok(read == 3 && tasks.iter().all(|task| task["standby"] != true))
    })?;
    Ok(broker)
}

fn pipelines_are_listed_described_and_paused() -> Tested {
    let mut broker = program_with_records()?;
    assert_eq!(lines(&broker, &["list"])?, ["PIPELINE STATE TASKS LAG", "numbers running 2 0"]);

    let described = lines(&broker, &["describe", NUMBERS])?;
    assert_eq!(described[0], "numbers is running");
    assert!(described[1].starts_with("latency of 4 records: p50 "), "{described:#?}");
    assert!(described[2].starts_with("turnaround of 4 records: p50 "), "{described:#?}");
    let starts = [
        "NODE OPERATOR RECORDS BYTES REJECTS FAULTS DROPPED RECORDS/S US/RECORD",
        "stream-0 stream 3 ",
        "try_map-1 try_map 3 ",
        "rejects-2 rejects 1 ",
        "flat_map-3 flat_map 2 ",
        "to_each-4 to_each 3 ",
        "SOURCE BROKER POSITION COMMITTABLE LAG LAG MS KEPT STOPPED",
    ];
    for (line, start) in described[3..].iter().zip(starts) {
        assert!(line.starts_with(start), "{start} is not where it should be: {described:#?}");
    }
    assert!(described[5].contains(" 1 0 0 "), "one record is rejected: {}", described[5]);
    let drawn = lines(&broker, &["explain", NUMBERS])?;
    assert!(drawn[0] == "topology numbers" && drawn[1].starts_with("stream-0 (stream numbers)"));
    let drawn = lines(&broker, &["explain", NUMBERS, "--mermaid"])?;
    assert!(drawn[0] == "flowchart LR" && drawn.contains(&"n0 --> n1".to_owned()), "{drawn:#?}");
    // The records have the same key, so one partition has them all.
    let mut tasks = described[3 + starts.len()..].to_vec();
    tasks.sort_by_key(|task| task.split(' ').nth(2).map(str::to_owned));
    assert!(tasks.len() == 2 && tasks[0].ends_with(" 0 0 0 0 0 B -"), "{tasks:?}");
    // Its state is its position, and its sequences for the output partitions.
    assert!(tasks[1].contains(" 3 3 0 0 ") && tasks[1].ends_with(" B -"), "{tasks:?}");

    for _ in 0..2 {
        assert_eq!(lines(&broker, &["pause", NUMBERS])?, ["numbers is paused"]);
    }
    send(&broker, "k:1 10\nk:1 11\n")?;
    await_list(&broker, "numbers paused 2 2")?;
    broker.restart()?;
    await_list(&broker, "numbers paused 2 2")?;
    for _ in 0..2 {
        assert_eq!(lines(&broker, &["resume", NUMBERS])?, ["numbers is running"]);
    }
    await_list(&broker, "numbers running 2 0")
}

fn status_is_printed_as_json() -> Tested {
    let broker = program_with_records()?;
    let listed = document(&broker, &["list"])?["pipelines"].take();
    assert_eq!(listed.as_array().map(Vec::len), Some(1), "{listed:#}");
    let described = document(&broker, &["describe", NUMBERS])?;
    for status in [&listed[0], &described] {
        assert_eq!(status["name"], NUMBERS);
        assert_eq!(status["state"], "running");
        let records: Vec<_> = status["nodes"]
            .as_array()
            .ok_or("a list of nodes")?
            .iter()
            .map(|node| (node["name"].as_str(), node["records"].as_u64()))
            .collect();
        assert_eq!(records[0], (Some("stream-0"), Some(3)), "{status:#}");
        assert_eq!(status["nodes"][1]["rejects"], 1);
        let position = |task: &Value| task["position"].as_i64().unwrap_or_default();
        let tasks = status["tasks"].as_array().ok_or("a list of tasks")?;
        assert_eq!(tasks.iter().map(position).sum::<i64>(), 3);
        assert_eq!(status["latency_us"]["count"], 4);
        assert_eq!(status["turnaround_us"]["count"], 4);
    }
    assert_eq!(document(&broker, &["pause", NUMBERS])?["state"], "paused");
    assert_eq!(document(&broker, &["describe", NUMBERS])?["state"], "paused");
    assert_eq!(document(&broker, &["resume", NUMBERS])?["state"], "running");
    Ok(())
}

/// All records have the same key, and probably the same timestamp.
fn why_names_the_operator_and_only_the_own_outputs() -> Tested {
    let broker = Broker::start(BrokerOptions::new(PIPELINES_BINARY).argument("--counts"))?;
    send(&broker, "k:1 0\nk:1 0\nk:1 7\n")?;
    let rejected = format!("try_map-1 rejected it: {REASON}");
    let letter = [format!("try_map-1 wrote to {REJECTED}"), format!("{REJECTED}/0/0 1 7")];
    let counted = [format!("to-4 wrote to {COUNTED}"), format!("{COUNTED}/0/0 ")];
    let stored = |node| format!("it went into the state of {node}");
    let dropped = || "seen (dedup) dropped it".to_owned();
    let passed = "repartition-2 passed it to another task".to_owned();
    for (pipeline, offset, effects) in [
        (NUMBERS, 2, [&[rejected][..], &letter].concat()),
        (
            COUNTS,
            0,
            [&[stored("seen (dedup)"), dropped(), stored("counts (aggregate)")][..], &counted]
                .concat(),
        ),
        (COUNTS, 1, vec![dropped()]),
        (SECONDS, 1, vec![passed, stored("a-second (window)")]),
    ] {
        eventually(&format!("{pipeline} explains offset {offset} with {effects:?}"), || {
            let lines = lines(&broker, &["why", pipeline, &format!("{NUMBERS}/0/{offset}")])?;
            let mut pairs = lines[1..].iter().zip(&effects);
            Ok(lines.len() == effects.len() + 1
                && pairs.all(|(line, start)| line.starts_with(start)))
        })?;
    }
    fails(&["why", "nobody", "numbers/0/0"], broker.admin(), "has a pipeline nobody")?;
    fails(&["why", NUMBERS, "numbers/0/3"], broker.admin(), "does not exist")
}

fn late_records_are_called_late() -> Tested {
    let broker = Broker::start(BrokerOptions::new(PIPELINES_BINARY).argument("--counts"))?;
    let mut leader = requests::leader(broker.bootstrap(), NUMBERS, 0)?;
    let now = now_ms();
    let mut sent = 0;
    // A rate needs records between two samples, and time advances only with the next watermark.
    eventually("doctor and why report a late record", || {
        for timestamp in [now, now - 3_600_000] {
            requests::produce(&mut leader, NUMBERS, RawBatch::of_value("5 0", timestamp).encode())?;
        }
        sent += 2;
        let findings = run(&["doctor", "--all", "--json", "--admin", broker.admin()], "")?.stdout;
        assert!(!findings.contains("rejects"), "{findings}");
        let why = lines(&broker, &["why", SECONDS, &format!("{NUMBERS}/0/{}", (sent - 3).max(1))])?;
        Ok(findings.contains(&format!("They are kept in the topic `{LATE}`."))
            && why.contains(&"it was too late for a-second (window)".to_owned())
            && why.iter().any(|line| line.starts_with(&format!("{LATE}/0/"))))
    })
}

fn state_stores_are_printed() -> Tested {
    let binary = PIPELINES_BINARY;
    let options = BrokerOptions::new(binary).set("num.partitions", "2").argument("--counts");
    let broker = Broker::start(options)?;
    send(&broker, "k:5 0\nk:5 1\nl:5 2\n")?;
    // The windows are still open, and the records may be in two of them.
    eventually("three records are in windows", || {
        let reported = lines(&broker, &["query", SECONDS, "a-second", "5"])?.join("");
        let response: Value = serde_json::from_str(&reported)?;
        let windows = response["kept"].as_array().ok_or("no rows")?;
        assert!(windows.iter().all(|window| window["start"].is_i64()), "{reported}");
        assert!(response["positions"][0]["offset"].is_i64(), "{reported}");
        Ok(windows.iter().filter_map(|window| window["value"].as_i64()).sum::<i64>() == 3)
    })?;
    fails(&["query", SECONDS, "a-second"], broker.admin(), "ask for a single key")?;
    fails(&["query", SECONDS, "nothing", "5"], broker.admin(), "has no store called \"nothing\"")
}

/// A reset includes all tasks, also those after a `group_by`. Otherwise records would count twice.
fn reset_deletes_the_state() -> Tested {
    let binary = PIPELINES_BINARY;
    let options = BrokerOptions::new(binary).set("num.partitions", "2").argument("--counts");
    let broker = Broker::start(options)?;
    let counted = |count: i64| {
        eventually(&format!("{count} records are counted"), || {
            let reported = lines(&broker, &["query", SECONDS, "a-second", "5"])?.join("");
            let response: Value = serde_json::from_str(&reported)?;
            let windows = response["kept"].as_array().ok_or("no rows")?.iter();
            Ok(windows.filter_map(|window| window["value"].as_i64()).sum::<i64>() == count)
        })
    };
    let bootstrap = ["--bootstrap", broker.bootstrap()];
    send(&broker, "k:5 0\nk:5 1\nl:5 2\n")?;
    counted(3)?;
    for (target, count) in [("--to-latest", 0), ("--to-earliest", 3), ("--to-earliest", 3)] {
        let reported = lines(&broker, &[&["reset", SECONDS, target][..], &bootstrap].concat())?;
        let last = reported.last().map(String::as_str);
        assert_eq!(last, Some("seconds was reset, and is running"), "{reported:#?}");
        counted(count)?;
    }
    send(&broker, "k:5 3\n")?;
    counted(4)?;
    let counts = || {
        let options = ["--from-beginning", "--max", "4", "--format", "%p:%o"];
        on(&broker, &[&["consume", COUNTED][..], &options].concat(), "")
    };
    let before = counts()?;
    let reset = ["reset", COUNTS, "--to-earliest", "--drop-outputs"];
    lines(&broker, &[&reset[..], &bootstrap].concat())?;
    let after = counts()?;
    assert!(after.lines().all(|place| !before.contains(place)), "{before}{after}");
    let reset = ["pipeline", "reset", NUMBERS, "--to-earliest", "--drop-outputs"];
    let rejected = run(&[&reset[..], &bootstrap, &["--admin", broker.admin()]].concat(), "")?;
    assert!(rejected.stderr.contains("record by record"), "{}", rejected.stderr);
    Ok(())
}

fn reset_that_skips_records_keeps_their_results() -> Tested {
    let broker = Broker::start(BrokerOptions::new(PIPELINES_BINARY).argument("--counts"))?;
    send(&broker, "k:5 0\nk:5 1\n")?;
    let finished = lines(&broker, &["finish", COUNTS])?;
    assert_eq!(finished, ["counts has processed its input, and closed the windows up to now"]);
    fails(&["finish", COUNTS, "--until", "2999-01-01"], broker.admin(), "in the future")?;
    let reset = |arguments: &[&str]| {
        let addresses = ["--bootstrap", broker.bootstrap(), "--admin", broker.admin()];
        run(&[&["pipeline", "reset", "--to-latest"], arguments, &addresses].concat(), "")
    };
    let rejected = reset(&[COUNTS, "--drop-outputs"])?;
    assert!(
        !rejected.status.success() && rejected.stderr.contains("--force"),
        "{}",
        rejected.stderr
    );
    assert_eq!(document(&broker, &["describe", COUNTS])?["state"], "running");
    let options = ["--from-beginning", "--max", "2", "--format", "%o"];
    assert_eq!(on(&broker, &[&["consume", COUNTED][..], &options].concat(), "")?, "0\n1\n");
    let cut = reset(&[SECONDS])?;
    assert!(cut.status.success() && cut.stderr.contains("vltava.partial"), "{}", cut.stderr);
    Ok(())
}

/// Runs a command that must fail with exit code 1, and one line with the address and the cause.
fn fails(arguments: &[&str], admin: &str, cause: &str) -> Tested {
    let output = run(&[&["pipeline"], arguments, &["--admin", admin]].concat(), "")?;
    assert_eq!((output.status.code(), output.stdout.as_str()), (Some(1), ""), "{arguments:?}");
    assert_eq!(output.stderr.lines().count(), 1, "{arguments:?}: {}", output.stderr);
    for named in [admin, cause] {
        assert!(output.stderr.contains(named), "{named} is not named: {}", output.stderr);
    }
    Ok(())
}

fn missing_pipeline_is_named() -> Tested {
    let nobody = TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string();
    for arguments in [
        &["list"][..],
        &["list", "--json"],
        &["describe", NUMBERS],
        &["pause", NUMBERS],
        &["resume", NUMBERS, "--json"],
    ] {
        fails(arguments, &nobody, "refused")?;
    }
    // A broker without pipelines has nothing to list.
    let broker = Broker::start(BrokerOptions::new(BINARY))?;
    assert_eq!(lines(&broker, &["list"])?, ["PIPELINE STATE TASKS LAG"]);
    assert_eq!(document(&broker, &["list"])?, json!({ "pipelines": [], "unanswered": [] }));
    for name in ["nobody", "a/b c", "ü"] {
        for command in ["describe", "pause", "resume"] {
            let cause = format!("pipeline {name} does not exist");
            fails(&[command, name], broker.admin(), &cause)?;
            fails(&[command, name, "--json"], broker.admin(), &cause)?;
        }
    }
    // This port belongs to the Kafka listener, not to the admin listener.
    fails(&["list"], broker.bootstrap(), "")
}
