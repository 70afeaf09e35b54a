//! The Java admin client, method by method: the responses must be the same as those of Apache Kafka 4.4.0.
//!
//! `AdminTranscript` prints every response. `tests/clients/java/admin.transcript` is its output for Apache
//! Kafka, and `streams.transcript` is that of `StreamsTranscript`. To record them again with a newly started
//! Kafka, run:
//!
//! ```text
//! VLTAVA_TEST_BOOTSTRAP=host:port VLTAVA_TEST_RECORD=1 cargo test --workspace --test system admin_client
//! ```
//!
//! If all calls of a section are advertised, it must be identical, line by line, except for [`DIFFERENCES`].
//! In all other sections, every call must fail immediately as unsupported.
#![allow(clippy::disallowed_methods, reason = "the transcript is a file of the source tree")]

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use vltava_tests::harness::{
    Broker, Failed, RawClient, Tested, paths, process, requests, toolchain,
};

/// The time limit for the whole program.
const DEADLINE: Duration = Duration::from_mins(3);
/// Writes the transcript instead of comparing it.
const RECORD: &str = "VLTAVA_TEST_RECORD";

/// Deliberate differences: the prefix of Kafka's line, and our whole line; `None` for a line that only one of
/// the two has.
const DIFFERENCES: [(Option<&str>, Option<&str>); 15] = [
    // Topics have a setting for their durability.
    (
        None,
        Some(
            "  durability=fsync DEFAULT_CONFIG STRING [ConfigSynonym(name=log.durability, \
             value=fsync, source=DEFAULT_CONFIG)]",
        ),
    ),
    // Topics can be excluded from backups.
    (None, Some("  backup.enable=true DEFAULT_CONFIG BOOLEAN []")),
    // Topics have Confluent's settings for the validation of schemas.
    (None, Some("  confluent.key.schema.validation=false DEFAULT_CONFIG STRING []")),
    (None, Some("  confluent.value.schema.validation=false DEFAULT_CONFIG STRING []")),
    (
        None,
        Some("  confluent.key.subject.name.strategy=TopicNameStrategy DEFAULT_CONFIG STRING []"),
    ),
    (
        None,
        Some("  confluent.value.subject.name.strategy=TopicNameStrategy DEFAULT_CONFIG STRING []"),
    ),
    // Kafka's feature for eligible leader replicas turns this into a dynamic default of the cluster.
    (
        Some("  min.insync.replicas=1 DYNAMIC_DEFAULT_BROKER_CONFIG INT "),
        Some(
            "  min.insync.replicas=1 DEFAULT_CONFIG INT [ConfigSynonym(name=min.insync.replicas, \
             value=1, source=DEFAULT_CONFIG)]",
        ),
    ),
    // The connection limit is fixed when the broker starts.
    (
        Some("  max.connections=2147483647 DEFAULT_CONFIG INT "),
        Some(
            "  max.connections=2147483647 DEFAULT_CONFIG INT read-only \
             [ConfigSynonym(name=max.connections, value=2147483647, source=DEFAULT_CONFIG)]",
        ),
    ),
    // A group can belong to a pipeline.
    (None, Some("  pipeline.paused=false DEFAULT_CONFIG BOOLEAN []")),
    // Share groups have settings of our own, and by default see only what is committed.
    (None, Some("  share.deliver.at=false DEFAULT_CONFIG BOOLEAN []")),
    (None, Some("  share.isolation.level=read_committed DEFAULT_CONFIG STRING []")),
    (None, Some("  share.order=none DEFAULT_CONFIG STRING []")),
    (None, Some("  share.retry.delay.max.ms=600000 DEFAULT_CONFIG INT []")),
    (None, Some("  share.retry.delay.ms=0 DEFAULT_CONFIG INT []")),
    // Some of Kafka's settings are missing.
    (Some("  share."), None),
];

/// One method: the calls that it needs, and one line per response.
struct Section<'a> {
    method: &'a str,
    keys: Vec<i16>,
    lines: Vec<&'a str>,
}

pub(crate) fn admin_client_matches_the_transcript(broker: &Broker) -> Tested {
    let java = toolchain::java()?;
    let mut command = java.command("AdminTranscript");
    check(broker, command.arg(broker.bootstrap()), "admin.transcript")
}

/// Kafka Streams migrates to the classic protocol and back, serves interactive queries from active and
/// standby tasks, and restarts a static member. The admin client and `kafka-streams-groups` manage its group.
pub(crate) fn streams_group_matches_the_transcript(broker: &Broker) -> Tested {
    let state = paths::fresh("streams")?;
    let mut command = toolchain::java()?.command("StreamsTranscript");
    check(broker, command.arg(broker.bootstrap()).arg(state.path()), "streams.transcript")
}

/// Compares or records a transcript.
fn check(broker: &Broker, program: &mut Command, file: &str) -> Tested {
    let output = process::succeed(program, b"", DEADLINE)?;
    let recorded = paths::tests_crate().join("clients/java").join(file);
    if std::env::var_os(RECORD).is_some() {
        std::fs::write(recorded, output.stdout)?;
        return Ok(());
    }
    let recorded = std::fs::read_to_string(recorded)?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    let advertised = requests::advertised(&mut client)?;
    let found = compare(&sections(&recorded)?, &sections(&output.stdout)?, &advertised);
    if found.is_empty() {
        return Ok(());
    }
    Err(Failed::from(found.join("\n")))
}

/// All differences that are not deliberate.
fn compare(
    kafka: &[Section<'_>],
    ours: &[Section<'_>],
    advertised: &BTreeMap<i16, (i16, i16)>,
) -> Vec<String> {
    let mut found = Vec::new();
    for (kafka, ours) in kafka.iter().zip(ours) {
        let served = kafka.keys.iter().all(|key| advertised.contains_key(key));
        if kafka.method != ours.method {
            found.push(format!("{} instead of {}", ours.method, kafka.method));
        } else if served {
            let different = differences(&kafka.lines, &ours.lines);
            found.extend(different.into_iter().map(|line| format!("{}: {line}", kafka.method)));
        } else {
            let wrong = ours.lines.iter().filter(|line| !is_unsupported(line));
            let wrong = wrong.filter(|line| !kafka.lines.contains(line));
            found.extend(wrong.map(|line| format!("{} is not served: {line}", kafka.method)));
        }
    }
    if kafka.len() != ours.len() {
        found.push(format!("{} sections instead of {}", ours.len(), kafka.len()));
    }
    found
}

/// Lines that only one of the two has, except for deliberate differences.
fn differences(kafka: &[&str], ours: &[&str]) -> Vec<String> {
    let meant = |line: &str, is_ours: bool| {
        DIFFERENCES.iter().any(|(kafkas, own)| match if is_ours { own } else { kafkas } {
            Some(text) if is_ours => line == *text,
            Some(text) => line.starts_with(text),
            None => false,
        })
    };
    let missing = kafka.iter().filter(|line| !ours.contains(line) && !meant(line, false));
    let added = ours.iter().filter(|line| !kafka.contains(line) && !meant(line, true));
    let missing = missing.map(|line| format!("- {line}"));
    missing.chain(added.map(|line| format!("+ {line}"))).collect()
}

fn is_unsupported(line: &str) -> bool {
    line.contains(": UnsupportedVersionException: ") && !line.ends_with("(slow)")
}

/// Splits a transcript at its headings, `== METHOD [KEY,KEY...]`.
fn sections(text: &str) -> Tested<Vec<Section<'_>>> {
    let mut sections: Vec<Section<'_>> = Vec::new();
    for line in text.lines() {
        let Some(heading) = line.strip_prefix("== ") else {
            sections.last_mut().ok_or("a heading comes first")?.lines.push(line);
            continue;
        };
        let (method, keys) = heading.split_once(" [").ok_or("keys follow the method")?;
        let keys = keys.trim_end_matches(']').split(',').map(str::parse);
        let keys = keys.collect::<Result<_, _>>()?;
        sections.push(Section { method, keys, lines: Vec::new() });
    }
    Ok(sections)
}
