//! Every kind of reader gets the committed records of both tiers, each once and in order.

use serde_json::{Value, json};
use vltava_kit::share::{ACCEPT, Consumer};
use vltava_protocol::record::batch::split_batches;
use vltava_tests::harness::reader::read_topic;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{Shared, Suite, Tested, eventually, process, requests, until};

use super::topic::{BOUNDARY, END, OBJECT_BYTES, Topic, check_records, value};
use super::{Site, get};
use crate::suite::cli::COMMAND_DEADLINE;
use crate::suite::clients::library::{LIBRARIES, Library};
use crate::suite::clients::member::Processes;

pub(super) fn add(suite: &mut Suite, site: &Shared<Site>) {
    for library in LIBRARIES {
        suite
            .add_case_with(site, client_reads_both_tiers, library.name, move |test, site| {
                test(site, library)
            })
            .needs(library.needs)
            .takes(7, 25);
    }
    suite.add_with(site, fetch_passes_an_aborted_transaction_in_one_response).takes(4, 15);
    suite.add_with(site, share_group_gets_each_record_once).takes(5, 15);
    suite.add_with(site, http_reads_both_tiers).takes(4, 15);
    suite.add_with(site, console_pages_through_both_tiers).takes(8, 15);
    suite.add_with(site, search_includes_remote_records_on_request).takes(4, 15);
    suite.add_with(site, query_and_backfill_read_both_tiers).takes(8, 15);
    suite.add_with(site, mirror_copies_both_tiers).takes(6, 25);
    suite.add_with(site, http_and_mirror_report_an_accepted_loss).takes(6, 25);
    suite.add(partitions_take_turns_in_a_small_cache).takes(15, 15);
}

/// The topic also has a lost object. Remote segments have no aborted records at any isolation level.
fn client_reads_both_tiers(site: &Site, library: Library) -> Tested {
    let (topic, mut expected) = Topic::with_transactions(&site.cli, library.name)?;
    let (lost, path) = site.second_object(topic)?;
    std::fs::remove_file(path)?;
    topic.expect_storage_error(lost.start)?;
    topic.accept_loss()?;
    expected.retain(|offset| !lost.contains(offset));

    let mut command = (library.command)()?;
    let mut members = Processes::new()?;
    command.args(["member", &site.cli.bootstrap, topic.name, topic.name, "default", "new"]);
    members.start(command)?;
    members.wait("the last record", |all| all[0].reads.iter().any(|it| it.offset == END - 1))?;
    let reads = members.inspect(|all| all[0].reads.clone());
    assert_eq!(reads.iter().map(|it| it.offset).collect::<Vec<_>>(), expected);
    assert!(reads.iter().all(|it| it.content.contains(&value(it.offset))), "{reads:?}");
    Ok(())
}

fn fetch_passes_an_aborted_transaction_in_one_response(site: &Site) -> Tested {
    let (topic, _) = Topic::with_transactions(&site.cli, "aborted")?;
    let records = until("the downloads end", || {
        let fetched = requests::fetch(&mut topic.leader()?, topic.name, 70)?;
        Ok(fetched.records.filter(|records| !records.is_empty()))
    })?;
    assert!(split_batches(&records).flatten().any(|(header, _)| header.record_count > 0));
    Ok(())
}

fn share_group_gets_each_record_once(site: &Site) -> Tested {
    let (topic, expected) = Topic::with_transactions(&site.cli, "jobs")?;
    site.cli.run("config alter group jobs --set share.auto.offset.reset=earliest")?;
    let mut consumer = Consumer::join(&site.cli.bootstrap, topic.name)?;
    let mut offsets = Vec::new();
    while offsets.len() < expected.len() {
        for (offset, deliveries) in consumer.take()? {
            assert_eq!(deliveries, 1, "the wait for the download of {offset} is no delivery");
            consumer.acknowledge(offset, ACCEPT)?;
            offsets.push(offset);
        }
    }
    assert_eq!(offsets, expected);
    Ok(())
}

fn http_reads_both_tiers(site: &Site) -> Tested {
    let (_, expected) = Topic::with_transactions(&site.cli, "http")?;
    let mut next = 0;
    let mut offsets = Vec::new();
    eventually("the end of the topic", || {
        let path = format!("/topics/http/partitions/0/records?offset={next}");
        let page = get(site.broker().http()?, &path)?;
        offsets.extend(offsets_in(&page));
        next = page["next_offset"].as_i64().ok_or("no next offset")?;
        Ok(next == END)
    })?;
    assert_eq!(offsets, expected);
    Ok(())
}

fn console_pages_through_both_tiers(site: &Site) -> Tested {
    for (direction, is_forward) in [("newer", true), ("older", false)] {
        let (topic, expected) = Topic::with_transactions(&site.cli, direction)?;
        let mut position = format!("oldest={is_forward}");
        let mut offsets = Vec::new();
        eventually("the last page", || {
            let path = format!("/console/api/topics/{}/records?limit=20&{position}", topic.name);
            let page = get(site.broker().admin(), &path)?;
            if let Some(unread) = page["unread"].get(0) {
                assert_eq!(unread["reason"], "downloading");
                return Ok(false);
            }
            offsets.extend(offsets_in(&page));
            position = format!("{direction}={}", page[direction].as_str().ok_or("no cursor")?);
            Ok(page[format!("has_{direction}")] == false)
        })?;
        offsets.sort_unstable();
        assert_eq!(offsets, expected, "{direction}");
    }
    Ok(())
}

fn search_includes_remote_records_on_request(site: &Site) -> Tested {
    const FIND: &str = "find padding --topic searched --limit 500 --json";
    let (_, expected) = Topic::with_transactions(&site.cli, "searched")?;
    let local = process::succeed(&mut site.cli.command(FIND), b"", COMMAND_DEADLINE)?;
    assert_eq!(sorted(&local.stdout, "offset")?, (BOUNDARY..END).collect::<Vec<_>>());
    assert!(local.stderr.contains("Add --remote"), "{local:?}");
    assert_eq!(sorted(&site.cli.run(&format!("{FIND} --remote"))?, "offset")?, expected);
    Ok(())
}

fn query_and_backfill_read_both_tiers(site: &Site) -> Tested {
    let (_, expected) = Topic::with_transactions(&site.cli, "queried")?;
    assert_eq!(select(site, "queried")?, expected);
    let (topic, expected) = Topic::with_transactions(&site.cli, "backfilled")?;
    check_backfill(site, topic, &expected)
}

fn mirror_copies_both_tiers(site: &Site) -> Tested {
    let (topic, expected) = Topic::with_transactions(&site.cli, "mirrored")?;
    let target = Site::start(1, &[])?;
    let from = &site.cli.bootstrap;
    target.cli.run(&format!("mirror --from {from} --topics mirrored --until-in-sync"))?;
    assert!(target.cli.run("topic describe mirrored")?.contains("remote.storage.enable=true"));
    Topic { cli: &target.cli, ..topic }.expect_records(expected)
}

fn http_and_mirror_report_an_accepted_loss(site: &Site) -> Tested {
    let topic = Topic::filled(&site.cli, "lossy")?;
    let (lost, path) = site.second_object(topic)?;
    std::fs::remove_file(path)?;
    topic.accept_loss()?;
    let (first, last) = (lost.start, lost.end - 1);
    let read = |offset: i64| {
        get(site.broker().http()?, &format!("/topics/lossy/partitions/0/records?offset={offset}"))
    };
    assert_eq!(read(0)?["next_offset"], first);
    assert_eq!(read(first)?["lost_offsets"], json!({ "first": first, "last": last }));
    let target = Site::start(1, &[])?;
    let from = &site.cli.bootstrap;
    let line = format!("mirror --from {from} --topics lossy --until-in-sync");
    let mirror = process::succeed(&mut target.cli.command(&line), b"", COMMAND_DEADLINE)?;
    let warning = format!("offsets {first} to {last} of lossy-0 were lost");
    assert!(mirror.stderr.contains(&warning), "{mirror:?}");
    Ok(())
}

fn partitions_take_turns_in_a_small_cache() -> Tested {
    const PARTITIONS: i32 = 8;
    let site = Site::start(1, &[("store.cache.bytes", &(3 * OBJECT_BYTES).to_string())])?;
    let topic = Topic::create(&site.cli, "wide", PARTITIONS)?;
    (0..PARTITIONS).try_for_each(|partition| topic.write(partition, 0..36))?;
    topic.offload()?;
    (0..PARTITIONS).try_for_each(|partition| topic.write(partition, 36..39))?;
    for records in read_topic(&site.cli.bootstrap, topic.name, PARTITIONS)? {
        check_records(&records, 0..39);
    }
    let expected: Vec<i64> = (0..39).flat_map(|offset| [offset; PARTITIONS as usize]).collect();
    check_backfill(&site, topic, &expected)
}

fn check_backfill(site: &Site, topic: Topic<'_>, expected: &[i64]) -> Tested {
    let text =
        format!("CREATE PIPELINE numbers AS INSERT INTO numbers SELECT n FROM {}", topic.name);
    Sql::at(site.broker().admin()).run(&text)?;
    let numbers = until("the backfill is complete", || {
        Ok(Some(select(site, "numbers")?).filter(|it| it.len() >= expected.len()))
    })?;
    assert_eq!(numbers, expected);
    Ok(())
}

/// The values of the field `n` in a topic, sorted.
fn select(site: &Site, topic: &str) -> Tested<Vec<i64>> {
    let mut command = site.cli.command("sql --json -c");
    command.arg(format!("SELECT n FROM {topic}"));
    sorted(&process::succeed(&mut command, b"", COMMAND_DEADLINE)?.stdout, "n")
}

/// The numbers in one field of JSON lines.
fn sorted(lines: &str, field: &str) -> Tested<Vec<i64>> {
    let mut numbers = Vec::new();
    for line in lines.lines() {
        numbers.extend(serde_json::from_str::<Value>(line)?[field].as_i64());
    }
    numbers.sort_unstable();
    Ok(numbers)
}

fn offsets_in(page: &Value) -> impl Iterator<Item = i64> {
    page["records"].as_array().into_iter().flatten().filter_map(|it| it["offset"].as_i64())
}
