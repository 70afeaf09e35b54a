//! `mirror`: the topics and groups of another cluster.

use std::process::{Child, Stdio};

use rdkafka::config::ClientConfig;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use vltava_tests::harness::{
    Broker, BrokerOptions, RawClient, Suite, Tested, eventually, requests,
};

use super::commands::on;
use super::{COMMAND_DEADLINE, run};
use crate::suite::{BINARY, vltava};

pub(super) fn add(suite: &mut Suite) {
    suite.add(topics_and_groups_migrate_in).takes(8, 40);
    suite.add(topics_and_groups_migrate_out).takes(8, 40);
    suite.add(one_topic_that_cannot_move_stops_no_other).takes(8, 40);
    suite.add(transaction_in_the_copy_hides_no_records).takes(8, 40);
    suite.add(deleted_copy_is_recreated).takes(8, 40);
    suite.add(restart_of_the_source_is_no_truncation).takes(8, 40);
    suite.add(positions_migrate_out_after_the_logs_diverged).takes(8, 40);
    suite.add(positions_migrate_out_after_records_are_deleted).takes(8, 40);
}

/// What a consumer sees of each record.
const SHOWN: &str = "%o %t %k %v %h";

fn topics_and_groups_migrate_in() -> Tested {
    let source = Broker::start(BrokerOptions::new(BINARY))?;
    let target = Broker::start(BrokerOptions::new(BINARY))?;
    let topic = requests::unique("moving");
    let create =
        ["topic", "create", &topic, "--partitions", "1", "--config", "retention.ms=9000000"];
    on(&source, &create, "")?;
    let produce = |broker: &Broker, codec: &str, lines: &str| {
        let options = ["--key-separator", ":", "--header", "from=here", "--compression", codec];
        on(broker, &[&["produce", &topic][..], &options].concat(), lines)
    };
    produce(&source, "none", "a:1\nb:2\nc:3\nd:4\n")?;
    produce(&source, "zstd", "e:5\nf:6\n")?;
    let read = |broker: &Broker, most: &str| {
        let options = ["--from-beginning", "--max-messages", most, "--format", SHOWN];
        on(broker, &[&["consume", &topic][..], &options].concat(), "")
    };
    let next = ["consume", &topic, "--group", "shop", "--from-beginning", "--max-messages", "3"];
    assert_eq!(on(&source, &next, "")?, "1\n2\n3\n");
    // The copy begins where the original does.
    let delete = requests::delete_records_request(&topic, 2);
    let deleted = RawClient::connect(source.bootstrap())?.call(2, &delete)?;
    assert_eq!(deleted.topics[0].partitions[0].error_code, 0);

    let mirror = ["mirror", "--from", source.bootstrap(), "--topics", "moving*", "--until-in-sync"];
    let printed = on(&target, &mirror, "")?;
    let last = printed.lines().last().unwrap_or_default();
    assert_eq!(last, "in sync  partitions 1  records behind 0  groups 1  waiting 0  switched 0");
    assert_eq!(read(&target, "4")?, read(&source, "4")?);
    let mut client = RawClient::connect(target.bootstrap())?;
    assert_eq!(requests::list_offsets(&mut client, 7, &topic, -2)?.offset, 2);
    let explained = run(&["topic", "explain", &topic, "--admin", target.admin()], "")?.stdout;
    assert!(
        explained.contains(&format!("from {}. It is in sync.", source.bootstrap())),
        "{explained}"
    );
    produce(&source, "lz4", "g:7\n")?;
    on(&target, &mirror, "")?;
    assert_eq!(read(&target, "5")?, read(&source, "5")?);
    assert!(on(&target, &["topic", "describe", &topic], "")?.contains("retention.ms=9000000"));

    // The group continues at its position, and producers after the last record.
    produce(&target, "none", "h:8\n")?;
    assert_eq!(on(&target, &next, "")?, "4\n5\n6\n");
    assert!(read(&target, "6")?.lines().last().is_some_and(|line| line.starts_with("7 ")));

    // If the original continues, too, the mirror does not mix the two, and says from where on they differ.
    produce(&source, "none", "i:9\n")?;
    let mixed = run(&[&mirror[..], &["--bootstrap", target.bootstrap()]].concat(), "")?;
    let printed = format!("Those of {} from offset 7 on are missing", source.bootstrap());
    assert!(mixed.stderr.contains(&printed), "{}", mixed.stderr);

    // A topic that was created again is another one.
    on(&source, &["topic", "delete", &topic], "")?;
    on(&source, &create, "")?;
    let rejected = run(&[&mirror[..], &["--bootstrap", target.bootstrap()]].concat(), "")?;
    assert!(rejected.stderr.contains("was deleted and created again"), "{}", rejected.stderr);
    Ok(())
}

/// The target has a topic with other records, an empty one that keeps records longer, and a group that
/// continues at its own position.
fn one_topic_that_cannot_move_stops_no_other() -> Tested {
    let source = Broker::start(BrokerOptions::new(BINARY))?;
    let target = Broker::start(BrokerOptions::new(BINARY))?;
    let (foreign, early) = (requests::unique("apart"), requests::unique("apart"));
    for topic in [&foreign, &early] {
        on(&source, &["topic", "create", topic, "--config", "retention.ms=600000"], "")?;
        on(&source, &["produce", topic], "1\n2\n3\n4\n")?;
        on(&target, &["topic", "create", topic, "--config", "retention.ms=-1"], "")?;
    }
    on(&source, &["topic", "alter", &foreign, "--partitions", "4"], "")?;
    on(&target, &["produce", &foreign], "x\n")?;
    let read = |broker: &Broker, most: &str| {
        let next = ["consume", &early, "--group", "shop", "--from-beginning", "--max-messages"];
        on(broker, &[&next[..], &[most]].concat(), "")
    };
    read(&source, "2")?;
    let mirror = ["mirror", "--from", source.bootstrap(), "--topics", "apart*", "--until-in-sync"];
    let mirror = [&mirror[..], &["--bootstrap", target.bootstrap()]].concat();
    let before = on(&target, &["topic", "describe", &foreign], "")?;
    let rejected = run(&mirror, "")?.stderr;
    assert_eq!(on(&target, &["topic", "describe", &foreign], "")?, before);
    let reason = format!("{foreign} is not copied: it has records in");
    assert!(rejected.contains(&reason), "{rejected}");
    assert!(on(&target, &["topic", "describe", &early], "")?.contains("retention.ms=-1"));
    assert_eq!(read(&target, "1")?, "3\n");

    // The group has read on here, so it keeps its position, whatever happens to the one of the source.
    read(&source, "2")?;
    let without = [&mirror[..], &["--except", &foreign]].concat();
    let done = run(&without, "")?;
    assert!(done.stdout.contains("switched 1 (shop)"), "{} {}", done.stdout, done.stderr);
    assert_eq!(read(&target, "1")?, "4\n");
    Ok(())
}

/// The other cluster numbers the records itself.
fn topics_and_groups_migrate_out() -> Tested {
    let source = Broker::start(BrokerOptions::new(BINARY))?;
    let other = Broker::start(BrokerOptions::new(BINARY))?;
    let topic = requests::unique("leaving");
    on(&source, &["topic", "create", &topic, "--config", "durability=fsync"], "")?;
    on(&source, &["produce", &topic], "1\n2\n3\n4\n5\n6\n")?;
    let next = ["consume", &topic, "--group", "shop", "--from-beginning", "--max-messages", "3"];
    assert_eq!(on(&source, &next, "")?, "1\n2\n3\n");
    let delete = requests::delete_records_request(&topic, 2);
    let deleted = RawClient::connect(source.bootstrap())?.call(2, &delete)?;
    assert_eq!(deleted.topics[0].partitions[0].error_code, 0);

    let mirror = ["mirror", "--to", other.bootstrap(), "--topics", &topic, "--until-in-sync"];
    on(&source, &mirror, "")?;
    on(&source, &["produce", &topic], "7\n")?;
    on(&source, &["topic", "alter", &topic, "--partitions", "2"], "")?;
    let printed = on(&source, &mirror, "")?;
    assert!(printed.contains("in sync  partitions 2"), "{printed}");
    let all = ["consume", &topic, "--partition", "0", "--offset", "0", "--max-messages", "5"];
    let all = [&all[..], &["--format", "%o %v"]].concat();
    assert_eq!(on(&other, &all, "")?, "0 3\n1 4\n2 5\n3 6\n4 7\n");
    assert_eq!(on(&other, &next, "")?, "4\n5\n6\n");

    // Once producers have switched, the mirror writes nothing behind their records.
    on(&other, &["produce", &topic, "--partition", "0"], "8\n")?;
    on(&source, &mirror, "")?;
    on(&source, &["produce", &topic, "--partition", "0"], "9\n")?;
    let rejected = run(&[&mirror[..], &["--bootstrap", source.bootstrap()]].concat(), "")?;
    let printed = "both clusters have records of their own";
    assert!(rejected.stderr.contains(printed), "{} {}", rejected.stdout, rejected.stderr);
    let all = [&all[..7], &["6", "--format", "%v"]].concat();
    assert_eq!(on(&other, &all, "")?, "3\n4\n5\n6\n7\n8\n");
    Ok(())
}

/// A transaction that is aborted or open takes offsets, but a consumer sees no records there.
fn transaction_in_the_copy_hides_no_records() -> Tested {
    let source = Broker::start(BrokerOptions::new(BINARY))?;
    let target = Broker::start(BrokerOptions::new(BINARY))?;
    for (policy, is_aborted) in [("cleanup.policy=compact", true), ("cleanup.policy=delete", false)]
    {
        let topic = requests::unique("hidden");
        on(&source, &["topic", "create", &topic, "--config", policy], "")?;
        let produce = |lines| on(&source, &["produce", &topic, "--key-separator", ":"], lines);
        produce("a:1\nb:2\n")?;
        let mirror =
            ["mirror", "--from", source.bootstrap(), "--topics", &topic, "--until-in-sync"];
        on(&target, &mirror, "")?;
        let producer = transactional(&target, &topic)?;
        begin(&producer, &topic, &["x"])?;
        if is_aborted {
            producer.abort_transaction(COMMAND_DEADLINE)?;
        }
        produce("c:3\nd:4\ne:5\n")?;
        let rejected = run(&[&mirror[..], &["--bootstrap", target.bootstrap()]].concat(), "")?;
        let printed = "from offset 2 on are missing";
        assert!(
            rejected.stderr.contains(printed),
            "{policy}: {} {}",
            rejected.stdout,
            rejected.stderr
        );
    }
    Ok(())
}

/// The original gets no new record, so no append fails.
fn deleted_copy_is_recreated() -> Tested {
    for is_leaving in [false, true] {
        let source = Broker::start(BrokerOptions::new(BINARY))?;
        let target = Broker::start(BrokerOptions::new(BINARY))?;
        let topic = requests::unique("again");
        on(&source, &["produce", &topic], "1\n2\n3\n")?;
        commit(&source, &topic, 2)?;
        let (way, other, this) =
            if is_leaving { ("--to", &target, &source) } else { ("--from", &source, &target) };
        let mut command = vltava();
        command
            .args(["mirror", way, other.bootstrap(), "--topics", &topic])
            .args(["--bootstrap", this.bootstrap()]);
        let _mirror = Running(command.stdin(Stdio::null()).stdout(Stdio::null()).spawn()?);
        let is_carried = || Ok(position(&target, &topic)? == Some(2));
        eventually("the position is carried over", is_carried)?;
        on(&target, &["topic", "delete", &topic], "")?;
        eventually("the position is carried over again", is_carried)?;
        let all = ["consume", &topic, "--from-beginning", "--max-messages", "3"];
        assert_eq!(on(&target, &all, "")?, "1\n2\n3\n");
    }
    Ok(())
}

/// The leader epoch of the checkpoint ends where the copy does.
fn restart_of_the_source_is_no_truncation() -> Tested {
    let mut source = Broker::start(BrokerOptions::new(BINARY))?;
    let target = Broker::start(BrokerOptions::new(BINARY))?;
    let topic = requests::unique("restarted");
    for lines in ["1\n2\n", "3\n"] {
        source.restart()?;
        on(&source, &["produce", &topic], lines)?;
        let mirror =
            ["mirror", "--from", source.bootstrap(), "--topics", &topic, "--until-in-sync"];
        on(&target, &mirror, "")?;
    }
    let all = ["consume", &topic, "--from-beginning", "--max-messages", "3"];
    assert_eq!(on(&target, &all, "")?, "1\n2\n3\n");
    Ok(())
}

/// A late record in the original stops the copy, but what was copied before is still the same.
fn positions_migrate_out_after_the_logs_diverged() -> Tested {
    let source = Broker::start(BrokerOptions::new(BINARY))?;
    let other = Broker::start(BrokerOptions::new(BINARY))?;
    let topic = requests::unique("parted");
    on(&source, &["produce", &topic], "1\n2\n3\n4\n")?;
    commit(&source, &topic, 2)?;
    let mirror = ["mirror", "--to", other.bootstrap(), "--topics", &topic, "--until-in-sync"];
    on(&source, &mirror, "")?;
    on(&other, &["produce", &topic], "switched\n")?;
    on(&source, &["produce", &topic], "late\n")?;
    commit(&source, &topic, 3)?;
    let rejected = run(&[&mirror[..], &["--bootstrap", source.bootstrap()]].concat(), "")?;
    assert!(rejected.stderr.contains("from offset 4 on are missing"), "{}", rejected.stderr);
    assert_eq!(position(&other, &topic)?, Some(3));
    Ok(())
}

/// The records before a position cannot be counted any more.
fn positions_migrate_out_after_records_are_deleted() -> Tested {
    let source = Broker::start(BrokerOptions::new(BINARY))?;
    let other = Broker::start(BrokerOptions::new(BINARY))?;
    let topic = requests::unique("deleted");
    on(&source, &["topic", "create", &topic], "")?;
    let producer = transactional(&source, &topic)?;
    // The markers are at 2, 5 and 8.
    for values in [["1", "2"], ["3", "4"], ["5", "6"]] {
        begin(&producer, &topic, &values)?;
        producer.commit_transaction(COMMAND_DEADLINE)?;
    }
    let mirror = ["mirror", "--to", other.bootstrap(), "--topics", &topic, "--until-in-sync"];
    on(&source, &mirror, "")?;
    let mut client = RawClient::connect(source.bootstrap())?;
    let mut delete = |offset| -> Tested {
        let deleted = client.call(2, &requests::delete_records_request(&topic, offset))?;
        assert_eq!(deleted.topics[0].partitions[0].error_code, 0);
        Ok(())
    };
    delete(3)?;
    commit(&source, &topic, 4)?;
    on(&source, &mirror, "")?;
    assert_eq!(position(&other, &topic)?, Some(3));

    // Records that are deleted before they are copied are named.
    on(&source, &["produce", &topic], "7\n8\n9\n")?;
    delete(11)?;
    let done = run(&[&mirror[..], &["--bootstrap", source.bootstrap()]].concat(), "")?;
    assert!(done.stderr.contains(&format!(" to 10 of {topic}-0 were deleted")), "{}", done.stderr);
    Ok(())
}

/// Sets the position of the group "shop".
fn commit(broker: &Broker, topic: &str, offset: i64) -> Tested {
    let reset = ["group", "reset-offsets", "shop", "--topic", topic, "--execute", "--to-offset"];
    on(broker, &[&reset[..], &[&offset.to_string()]].concat(), "").map(drop)
}

/// The position of the group "shop", if it has one.
fn position(broker: &Broker, topic: &str) -> Tested<Option<i64>> {
    let export = ["group", "reset-offsets", "shop", "--all-topics", "--to-current", "--export"];
    let printed = run(&[&export[..], &["--bootstrap", broker.bootstrap()]].concat(), "")?.stdout;
    Ok(printed.trim().strip_prefix(&format!("{topic},0,")).and_then(|offset| offset.parse().ok()))
}

fn transactional(broker: &Broker, id: &str) -> Tested<ThreadedProducer<DefaultProducerContext>> {
    let producer: ThreadedProducer<DefaultProducerContext> = ClientConfig::new()
        .set("bootstrap.servers", broker.bootstrap())
        .set("transactional.id", id)
        .create()?;
    producer.init_transactions(COMMAND_DEADLINE)?;
    Ok(producer)
}

/// Writes records in a transaction, and leaves it open.
fn begin(
    producer: &ThreadedProducer<DefaultProducerContext>,
    topic: &str,
    values: &[&str],
) -> Tested {
    producer.begin_transaction()?;
    for value in values {
        producer
            .send(BaseRecord::to(topic).key(*value).payload(*value))
            .map_err(|(error, _)| error)?;
    }
    Ok(producer.flush(COMMAND_DEADLINE)?)
}

/// A mirror that runs until the test ends.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}
