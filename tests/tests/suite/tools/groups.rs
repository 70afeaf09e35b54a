//! kafka-consumer-groups and kafka-groups: what they show, reset and delete, for a group without members and
//! for an active one.

use std::time::{Duration, Instant};

use vltava_tests::harness::tools::{Tools, lines};
use vltava_tests::harness::{Broker, Tested};

/// How long a member may take to join.
const JOIN_DEADLINE: Duration = Duration::from_mins(1);
/// The columns of an offset deletion.
const COLUMNS: &str = "TOPIC PARTITION STATUS";
/// The columns of a reset.
const RESET: &str = "GROUP TOPIC PARTITION NEW-OFFSET";
/// The columns of a description.
const OFFSETS: &str = "GROUP TOPIC PARTITION CURRENT-OFFSET LOG-END-OFFSET LAG CONSUMER-ID HOST \
                       CLIENT-ID";
const MEMBERS: &str = "GROUP CONSUMER-ID HOST CLIENT-ID #PARTITIONS";
const VERBOSE: &str = "GROUP CONSUMER-ID HOST CLIENT-ID #PARTITIONS CURRENT-EPOCH \
                       CURRENT-ASSIGNMENT TARGET-EPOCH TARGET-ASSIGNMENT";
const STATE: &str = "GROUP COORDINATOR (ID) ASSIGNMENT-STRATEGY STATE #MEMBERS";

/// Fills a topic of two partitions with ten records each, and reads them in a group whose member then leaves.
fn prepare(tools: &mut Tools) -> Tested {
    tools.check("topics --create --topic {topic} --partitions 2", &["Created topic {topic}."])?;
    let input: Vec<String> = (0..20).map(|i| format!("key-{}\tvalue-{i}\n", i % 10)).collect();
    let produce = "console-producer --topic {topic} --reader-property parse.key=true";
    assert_eq!(tools.run_with(produce, &input.concat())?.code, 0);
    let consume = "console-consumer --topic {topic} --group {group} --from-beginning \
                   --max-messages 20 --timeout-ms 60000";
    let output = tools.run(consume)?;
    assert_eq!((output.code, lines(&output.out).len()), (0, 20), "{output:#?}");
    Ok(())
}

/// The end offsets of the two partitions: ten keys, used twice each, are distributed by their hashes.
fn ends(tools: &mut Tools) -> Tested<(i64, i64)> {
    let output = tools.run("get-offsets --topic {topic}")?;
    let lines = lines(&output.out);
    let end = |index: usize| -> Tested<i64> {
        let line = lines.get(index).ok_or("a line for each partition")?;
        Ok(line.rsplit(':').next().ok_or("an offset after the last colon")?.parse()?)
    };
    let (first, second) = (end(0)?, end(1)?);
    assert_eq!(first + second, 20);
    assert!(first >= 2 && second >= 2, "{lines:?}");
    Ok((first, second))
}

/// A group without members: describe, list, reset in every way, delete offsets, delete.
pub(crate) fn kafka_consumer_groups_manages_an_empty_group(broker: &Broker) -> Tested {
    let mut tools = Tools::open(broker, "empty-group")?;
    prepare(&mut tools)?;
    let (first, second) = ends(&mut tools)?;
    let tools = &mut tools;
    let at = |partition: i32, offset: i64, end: i64| {
        format!("{{group}} {{topic}} {partition} {offset} {end} {} - - -", end - offset)
    };
    let both = [at(0, first, first), at(1, second, second)];
    let describe = "consumer-groups --describe --group {group}";
    tools.check(describe, &[OFFSETS, &both[0], &both[1]])?;
    tools.check(&format!("{describe} --members"), &[MEMBERS])?;
    tools.check(&format!("{describe} --members --verbose"), &[VERBOSE])?;
    tools.check(&format!("{describe} --state"), &[STATE, "{group} {bootstrap} (1) - Empty 0"])?;
    for (list, line) in [
        ("consumer-groups --list", "{group}"),
        ("consumer-groups --list --state", "{group} Empty"),
        ("consumer-groups --list --state empty", "{group} Empty"),
        ("consumer-groups --list --type", "{group} Classic"),
        ("groups --list", "{group} Classic consumer"),
        ("groups --list --group-type classic", "{group} Classic consumer"),
        ("groups --list --consumer", "{group} Classic consumer"),
    ] {
        let output = tools.run(list)?;
        assert!(lines(&output.out).iter().any(|listed| listed == line), "{list}: {output:#?}");
    }
    let output = tools.run("consumer-groups --list --state stable")?;
    assert!(!output.out.contains("{group}"), "{output:#?}");

    reset(tools, first, second)?;

    let all = "consumer-groups --delete-offsets --group {group} --topic {topic}";
    tools.check(&format!("{all}:0"), &deleted(&[0]))?;
    tools.check(describe, &[OFFSETS, &at(1, 1, second)])?;
    tools.check(all, &deleted(&[0, 1]))?;
    let gone = "Deletion of requested consumer groups ('{group}') was successful.";
    // A group without offsets is removed at the broker's next cleanup, or deleted here. The reset creates it
    // again.
    tools.check_below_heading(
        &format!("{RESET_TOPIC} --to-earliest --execute"),
        &moved(&[(0, 0), (1, 0)]),
    )?;
    tools.check("consumer-groups --delete --group {group}", &[gone])?;
    let output = tools.run(describe)?;
    assert!(output.out.contains("Group {group} not found."), "{output:#?}");
    let output = tools.run("consumer-groups --delete --group {group}")?;
    let missing = "* Group '{group}' could not be deleted due to: \
                   org.apache.kafka.common.errors.GroupIdNotFoundException: The group id does \
                   not exist.";
    assert!(lines(&output.out).iter().any(|line| line == missing), "{output:#?}");
    Ok(())
}

/// The common part of every reset of the whole topic.
const RESET_TOPIC: &str = "consumer-groups --reset-offsets --group {group} --topic {topic}";

/// The output of a successful deletion.
fn deleted(partitions: &[i32]) -> Vec<String> {
    let head = ["Request succeeded for deleting offsets from group {group}.", COLUMNS];
    let line = |partition: &i32| format!("{{topic}} {partition} Successful");
    head.map(str::to_owned).into_iter().chain(partitions.iter().map(line)).collect()
}

/// The output of a reset to these offsets.
fn moved(offsets: &[(i32, i64)]) -> Vec<String> {
    let line =
        |(partition, offset): &(i32, i64)| format!("{{group}} {{topic}} {partition} {offset}");
    std::iter::once(RESET.to_owned()).chain(offsets.iter().map(line)).collect()
}

/// Every kind of reset; at the end, the group is at offset 1 in partition 1.
fn reset(tools: &mut Tools, first: i64, second: i64) -> Tested {
    let whole = |tools: &mut Tools, how: &str, to: [i64; 2]| {
        tools
            .check_below_heading(&format!("{RESET_TOPIC} {how}"), &moved(&[(0, to[0]), (1, to[1])]))
    };
    whole(tools, "--to-earliest --dry-run", [0, 0])?;
    whole(tools, "--to-current --execute", [first, second])?;
    whole(tools, "--to-earliest --execute", [0, 0])?;
    whole(tools, "--shift-by 2 --execute", [2, 2])?;
    whole(tools, "--shift-by -1 --execute", [1, 1])?;
    whole(tools, "--to-offset 2 --execute", [2, 2])?;
    whole(tools, "--to-offset 1000 --execute", [first, second])?;
    whole(tools, "--to-datetime 2020-01-01T00:00:00.000 --execute", [0, 0])?;
    whole(tools, "--to-latest --execute", [first, second])?;
    whole(tools, "--by-duration PT1H --execute", [0, 0])?;
    whole(tools, "--shift-by 1000 --execute", [first, second])?;
    tools.check_below_heading(
        &format!("{RESET_TOPIC}:1 --to-offset 2 --execute"),
        &moved(&[(1, 2)]),
    )?;
    let everything = "consumer-groups --reset-offsets --group {group} --all-topics";
    tools.check_below_heading(
        &format!("{everything} --to-current --dry-run"),
        &moved(&[(0, first), (1, 2)]),
    )?;
    let exported = format!("\"{{topic}}\",0,{first}\n\"{{topic}}\",1,1\n");
    let file = tools.file("reset.csv", &exported)?;
    tools.check_below_heading(
        &format!("consumer-groups --reset-offsets --group {{group}} --from-file {file} --execute"),
        &moved(&[(0, first), (1, 1)]),
    )?;
    let csv = [format!("\"{{topic}}\",0,{first}"), "\"{topic}\",1,1".to_owned()];
    let export = format!("{RESET_TOPIC} --to-current --dry-run --export");
    tools.check_in_any_order(&export, &csv)
}

/// A group with a member: its description, and what is rejected while the member exists.
pub(crate) fn kafka_consumer_groups_describes_a_live_group(broker: &Broker) -> Tested {
    let (mut tools, mut member) =
        (Tools::open(broker, "live-group")?, Tools::open(broker, "member")?);
    prepare(&mut tools)?;
    let (first, second) = ends(&mut tools)?;
    let topic = &tools.topic;
    let group = &tools.group;
    let session = "--command-property session.timeout.ms=6000";
    member.start(&format!("console-consumer --topic {topic} --group {group} {session}"), "")?;
    let tools = &mut tools;
    let stable = [STATE, "{group} {bootstrap} (1) range Stable 1"];
    let describe = "consumer-groups --describe --group {group}";
    let end = Instant::now() + JOIN_DEADLINE;
    while lines(&tools.run(&format!("{describe} --state"))?.out) != stable {
        assert!(Instant::now() < end, "the member does not join");
    }
    let output = tools.run(&format!("{describe} --members --verbose"))?;
    let printed = lines(&output.out);
    let member_id = printed.get(1).and_then(|line| line.split(' ').nth(1));
    let member_id = member_id.ok_or_else(|| format!("no member: {output:#?}"))?.to_owned();
    assert!(member_id.starts_with("console-consumer-"), "{output:#?}");
    let who = format!("{member_id} /127.0.0.1 console-consumer");
    assert_eq!(printed, [VERBOSE, &format!("{{group}} {who} 2 - {{topic}}:0,1 - -")]);
    tools.check(&format!("{describe} --members"), &[MEMBERS, &format!("{{group}} {who} 2")])?;
    let at =
        |partition: i32, end: i64| format!("{{group}} {{topic}} {partition} {end} {end} 0 {who}");
    tools.check(describe, &[OFFSETS, &at(0, first), &at(1, second)])?;

    let output = tools.run(&format!("{RESET_TOPIC} --to-earliest --execute"))?;
    let rejected = "Error: Assignments can only be reset if the group '{group}' is inactive, but \
                   the current state is Stable.";
    assert!(lines(&output.out).iter().any(|line| line == rejected), "{output:#?}");
    let output = tools.run("consumer-groups --delete --group {group}")?;
    assert!(output.out.contains("GroupNotEmptyException: The group is not empty."), "{output:#?}");
    let output = tools.run("consumer-groups --delete-offsets --group {group} --topic {topic}")?;
    let forbidden = "GroupSubscribedToTopicException: Deleting offsets of a topic is forbidden \
                     while the consumer group is actively subscribed to it.";
    assert_eq!(output.out.matches(forbidden).count(), 2, "{output:#?}");

    // The member's process is killed with its virtual machine, so its session must time out.
    drop(member);
    let gone = [STATE, "{group} {bootstrap} (1) - Empty 0"];
    tools.await_lines(&format!("{describe} --state"), &gone)?;
    Ok(())
}
