//! `topic alter`, commands for many topics at once, and `config`.
//!
//! Apache Kafka's brokers apply a change shortly after they have acknowledged it, so the tests wait for its
//! effects.

use serde_json::Value;
use vltava_tests::harness::{
    Broker, BrokerOptions, RawClient, Suite, Tested, eventually, requests,
};

use super::commands::{document, on};
use super::run;
use crate::suite::BINARY;

/// Tests that work with any broker.
pub(super) fn add_portable(suite: &mut Suite) {
    suite.add(topics_are_altered).takes(2, 30);
    suite.add(many_topics_are_created_at_once).takes(2, 30);
    suite.add(topic_configuration_is_changed_and_described).takes(2, 30);
    suite.add(broker_configuration_is_changed_and_described).takes(2, 30);
}

/// A key in the JSON output.
fn key(broker: &Broker, arguments: &[&str], key: &str) -> Tested<Value> {
    let command = [&["config", "describe"], arguments, &["--key", key]].concat();
    Ok(document(broker, &command)?["configs"][0].clone())
}

/// Runs a command that must fail with one line that names the cause.
fn rejected(broker: &Broker, arguments: &[&str], cause: &str) -> Tested {
    exits_with(1, broker, arguments, cause)
}

fn exits_with(status: i32, broker: &Broker, arguments: &[&str], cause: &str) -> Tested {
    let output = run(&[arguments, &["--bootstrap", broker.bootstrap()]].concat(), "")?;
    assert_eq!(output.status.code(), Some(status), "{arguments:?}");
    assert_eq!(output.stderr.lines().count(), 1, "{}", output.stderr);
    assert!(output.stderr.contains(cause), "{arguments:?}: {}", output.stderr);
    Ok(())
}

fn topics_are_altered() -> Tested {
    let broker = Broker::start(BrokerOptions::new(BINARY))?;
    let name = requests::unique("altered");
    on(&broker, &["topic", "create", &name, "--partitions", "2", "--config", "segment.ms=7"], "")?;
    let alter = ["topic", "alter", &name, "--partitions", "4", "--config", "retention.ms=60000"];
    let alter = [&alter[..], &["--delete-config", "segment.ms"]].concat();
    on(&broker, &[&alter[..], &["--validate-only"]].concat(), "")?;
    // The number of partitions, and the settings.
    let shows = |partitions: usize, key: &str, value: &str| {
        let described = document(&broker, &["topic", "describe", &name])?;
        let count = described[0]["partitions"].as_array().map(Vec::len);
        let set = described[0]["config"].as_object().ok_or("an object")?;
        let is_only = set.len() == 1 && set.get(key).is_some_and(|set| set == value);
        Ok(count == Some(partitions) && is_only)
    };
    eventually("what was created", || shows(2, "segment.ms", "7"))?;
    on(&broker, &alter, "")?;
    eventually("what was altered", || shows(4, "retention.ms", "60000"))?;
    rejected(&broker, &["topic", "alter", &name, "--partitions", "3"], "INVALID_PARTITIONS")?;
    rejected(&broker, &["topic", "alter", &name, "--config", "no.such=1"], "no.such")?;
    rejected(&broker, &["consume", "nobody"], "topic nobody does not exist")?;
    rejected(&broker, &["topic", "alter", "nobody", "--partitions", "3"], "nobody")
}

fn many_topics_are_created_at_once() -> Tested {
    let broker = Broker::start(BrokerOptions::new(BINARY))?;
    let prefix = requests::unique("many");
    let names: Vec<String> = (0..250).map(|number| format!("{prefix}-{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let create = [&["topic", "create", "--partitions", "1"], &names[..]].concat();
    let created = document(&broker, &create)?;
    assert_eq!(created.as_array().map(Vec::len), Some(250));
    // One of them exists, the other one does not: the command does what is possible.
    let [last, new] = [names[249], &format!("{prefix}-new")];
    let again = ["topic", "create", last, new, "--bootstrap", broker.bootstrap()];
    let again = run(&again, "")?;
    assert_eq!(again.status.code(), Some(1));
    assert!(again.stderr.contains(last) && again.stderr.contains("ALREADY_EXISTS"));
    assert!(again.stdout.contains(new), "{}", again.stdout);
    let delete = [&["topic", "delete", new], &names[..]].concat();
    assert_eq!(on(&broker, &delete, "")?.lines().count(), 251);
    eventually("no topics", || Ok(!on(&broker, &["topic", "list"], "")?.contains(&prefix)))?;
    let twice = run(&[&delete[..], &["--bootstrap", broker.bootstrap()]].concat(), "")?;
    assert!(twice.stderr.contains("and 250 more"), "{}", twice.stderr);
    Ok(())
}

fn topic_configuration_is_changed_and_described() -> Tested {
    let broker = Broker::start(BrokerOptions::new(BINARY))?;
    let name = requests::unique("configured");
    on(&broker, &["topic", "create", &name, "--config", "retention.ms=60000"], "")?;
    requests::await_leaders(&mut RawClient::connect(broker.bootstrap())?, &name, 1)?;
    let topic = ["topic", name.as_str()];
    let describe = [&["config", "describe"], &topic[..]].concat();
    let alter = |change: &[&str]| {
        let command = [&["config", "alter"], &topic[..], change].concat();
        on(&broker, &command, "")
    };
    let set = key(&broker, &topic, "retention.ms")?;
    assert_eq!((&set["value"], &set["source"]), (&"60000".into(), &"topic".into()));
    assert_eq!(set["type"], "long");
    assert!(set["documentation"].as_str().is_some_and(|text| text.len() > 20), "{set}");
    let unset = key(&broker, &topic, "segment.bytes")?;
    let synonyms = unset["synonyms"].as_array().ok_or("synonyms")?;
    let default = synonyms.iter().find(|synonym| synonym["source"] == "default");
    assert_eq!(default.ok_or("a default")?["key"], "log.segment.bytes", "{unset}");

    let is = |policy: &str, source: &str| {
        eventually(policy, || {
            let now = key(&broker, &topic, "cleanup.policy")?;
            Ok(now["value"] == policy && now["source"] == source)
        })
    };
    let extend = ["--append", "cleanup.policy=compact", "--set", "segment.ms=9"];
    alter(&[&extend[..], &["--validate-only"]].concat())?;
    is("delete", "default")?;
    alter(&extend)?;
    is("delete,compact", "topic")?;
    alter(&["--subtract", "cleanup.policy=delete"])?;
    is("compact", "topic")?;
    alter(&["--delete", "cleanup.policy", "--delete", "segment.ms"])?;
    is("delete", "default")?;

    let set = on(&broker, &describe, "")?;
    assert!(set.contains("retention.ms") && !set.contains("segment.bytes"), "{set}");
    let all = on(&broker, &[&describe[..], &["--all"]].concat(), "")?;
    assert!(all.contains("segment.bytes") && all.contains("default"), "{all}");
    for (change, cause) in [("no.such.key=1", "no.such.key"), ("retention.ms=soon", "retention.ms")]
    {
        rejected(&broker, &["config", "alter", "topic", &name, "--set", change], cause)?;
    }
    rejected(&broker, &["config", "describe", "topic", "nobody"], "nobody")?;
    rejected(&broker, &[&describe[..], &["--key", "no.such.key"]].concat(), "no.such.key")
}

fn broker_configuration_is_changed_and_described() -> Tested {
    let broker = Broker::start(BrokerOptions::new(BINARY))?;
    let all = on(&broker, &["config", "describe", "broker", "1", "--all"], "")?;
    for key in [
        "message.max.bytes = ",
        "default: num.partitions",
        ", restart required)",
        "no restart required",
    ] {
        assert!(all.contains(key), "{key}: {all}");
    }
    if !broker.is_external() {
        assert!(all.contains("default: memory.bytes = "), "{all}");
        assert!(all.contains("default: user.max.partitions = "), "{all}");
    }
    let of_cluster = |change: &[&str]| {
        let alter = [&["config", "alter", "cluster"], change].concat();
        on(&broker, &alter, "")
    };
    of_cluster(&["--set", "message.max.bytes=1500000"])?;
    let source = || key(&broker, &["cluster"], "message.max.bytes");
    eventually("the cluster's value", || Ok(source()?["value"] == "1500000"))?;
    assert_eq!(source()?["source"], "cluster");
    of_cluster(&["--delete", "message.max.bytes"])?;
    eventually("the default", || Ok(source()?.is_null()))?;
    let fixed = ["config", "alter", "broker", "1", "--set", "node.id=7"];
    rejected(&broker, &fixed, "node.id")?;
    rejected(&broker, &["config", "describe", "broker", "77"], "77")?;
    exits_with(2, &broker, &["config", "describe", "broker", "one"], "one")?;
    exits_with(2, &broker, &["config", "describe", "cluster", "x"], "no name")
}
