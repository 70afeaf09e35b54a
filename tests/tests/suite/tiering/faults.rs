//! What works without downloads, and what readers get if the store or an object fails.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::AtomicI32;

use vltava_protocol::ErrorCode;
use vltava_tests::harness::reader::{Reader, reader_config};
use vltava_tests::harness::requests::{self, LATEST_TIERED, LIST_OFFSETS_VERSION};
use vltava_tests::harness::s3::{Fault, Proxy, Server};
use vltava_tests::harness::volume::Volume;
use vltava_tests::harness::{
    Cluster, Need, RawBatch, Shared, Suite, Tested, batch, eventually, http, process,
};

use super::topic::{BOUNDARY, EARLIEST, EARLIEST_LOCAL, END, START_MS, Topic, check_records};
use super::{Site, configure, get};
use crate::suite::backup::{Cli, UNREACHABLE, directory, start_with};
use crate::suite::cli::COMMAND_DEADLINE;

const UNREADABLE: &str = "RemoteObjectUnreadable";

pub(super) fn add(suite: &mut Suite) {
    let server = Shared::new(2, Server::start);
    let needs = Need::s3();
    suite.add_with(&server, records_wait_on_the_disk_during_an_outage).needs(needs).takes(20, 15);
    suite.add_with(&server, statistics_and_scrubbing_download_nothing).needs(needs).takes(7, 25);
    suite.add_with(&server, records_stay_until_an_object_is_read_back).needs(needs).takes(8, 15);
    suite.add(local_retention_pauses_while_the_store_is_lost).takes(8, 15);
    suite.add(outage_stops_writes_before_a_follower_is_full).needs(&[Need::Mounts]).takes(15, 30);
    suite.add(missing_object_stops_readers_until_it_returns).takes(12, 15);
    suite.add(corrupt_object_stops_readers_until_its_loss_is_accepted).takes(8, 15);
    suite.add(advice_for_a_lost_remote_index_keeps_the_objects).takes(12, 15);
}

fn records_wait_on_the_disk_during_an_outage(server: &Server) -> Tested {
    let (mut cluster, cli, proxy) = start_behind(server, "log.retention.check.interval.ms")?;
    let topic = Topic::filled(&cli, "orders")?;
    proxy.set(Some(Fault::Down));
    topic.start_uploads()?;
    topic.write(0, END..200)?;
    eventually("an upload fails", || Ok(cluster.node(1).stderr()?.contains("cannot upload")))?;
    cluster.node(1).restart()?;

    let reader = follow(topic);
    topic.expect_storage_error(0)?;
    eventually("the outage has its findings", || {
        let overview = get(cluster.node(1).admin(), "/console/api/overview?all=true")?;
        let findings = overview["findings"].to_string();
        Ok(["DownloadsFailing", "UploadsStalled", UNREACHABLE]
            .into_iter()
            .all(|it| findings.contains(it)))
    })?;
    topic.write(0, 200..210)?;
    assert_eq!((topic.offset(EARLIEST)?, topic.offset(EARLIEST_LOCAL)?), (0, BOUNDARY));
    let local = requests::fetch(&mut topic.leader()?, topic.name, BOUNDARY)?;
    assert_eq!(batch::split(&local.records.unwrap_or_default())?[0].base_offset, BOUNDARY);

    proxy.set(None);
    eventually("the uploads continue", || Ok(topic.offset(EARLIEST_LOCAL)? == 210))?;
    expect_progress(&reader, 0..210)?;
    eventually("the finding ends", || Ok(!cli.has_finding(UNREACHABLE)?))
}

fn statistics_and_scrubbing_download_nothing(server: &Server) -> Tested {
    let (mut cluster, cli, proxy) = start_behind(server, "log.scrub.interval.ms")?;
    let topic = Topic::filled(&cli, "orders")?;
    // Local retention has read an object back.
    let downloads = proxy.segment_requests()["GET"];
    cli.run("group reset-offsets billing --topic orders --to-offset 20 --execute")?;
    cli.run("group describe billing")?;
    cli.run("group explain billing")?;
    assert!(cli.run("topic explain orders")?.contains("in the object store"));
    for page in ["overview?all=true", "flow", "topics", "topics/orders", "groups/billing"] {
        get(cluster.node(1).admin(), &format!("/console/api/{page}"))?;
    }
    let metrics = cluster.metrics(1)?;
    let remote = metrics.lines().find_map(|it| it.strip_prefix("vltava_tiering_remote_bytes "));
    assert!(remote.ok_or("the metric is missing")?.parse::<f64>()? > 15_000.0, "{remote:?}");
    // The scrubber reaches a newer topic only after it has scanned the tiered one.
    cli.run("topic create newer")?;
    cli.run("produce newer --value intact")?;
    cluster.node(1).damage(b"intact", b"broken")?;
    eventually("the scrubber finds the damage", || {
        Ok(cluster.node(1).stderr()?.contains("found damaged records on disk partition=newer-0"))
    })?;
    // Without an admin listener, the command uses Kafka's protocol.
    cluster.node(1).next_options(|options| options.admin("off"));
    cluster.node(1).restart()?;
    let explained = cli.run("group explain billing")?;
    assert!(explained.contains("105 records behind\n"), "{explained}");
    assert_eq!(proxy.segment_requests()["GET"], downloads);
    topic.expect_records(0..END)?;
    assert!(proxy.segment_requests()["GET"] > downloads);
    Ok(())
}

fn records_stay_until_an_object_is_read_back(server: &Server) -> Tested {
    let (mut cluster, cli, proxy) = start_behind(server, "log.retention.check.interval.ms")?;
    let topic = Topic::filled(&cli, "orders")?;
    proxy.set(Some(Fault::SegmentReadsDenied));
    cluster.node(1).restart()?;
    topic.start_uploads()?;
    eventually("the records are uploaded", || Ok(topic.offset(LATEST_TIERED)? == END - 1))?;
    eventually("a finding says why they stay", || {
        let overview = get(cluster.node(1).admin(), "/console/api/overview?all=true")?;
        Ok(overview["findings"].to_string().contains("local retention is paused"))
    })?;
    assert_eq!(topic.offset(EARLIEST_LOCAL)?, BOUNDARY);
    proxy.set(None);
    eventually("local retention continues", || Ok(topic.offset(EARLIEST_LOCAL)? == END))
}

fn local_retention_pauses_while_the_store_is_lost() -> Tested {
    let site = Site::start(1, &[("log.retention.check.interval.ms", "100")])?;
    let topic = Topic::create(&site.cli, "orders", 1)?;
    topic.write(0, 0..BOUNDARY)?;
    topic.alter("remote.storage.enable=true")?;
    eventually("records are uploaded", || Ok(topic.offset(LATEST_TIERED)? > BOUNDARY / 2))?;
    // Local retention in another topic shows that the node has found the store.
    Topic::filled(&site.cli, "other")?;
    let aside = site.store.path().with_extension("aside");
    std::fs::rename(site.store.path(), &aside)?;
    let has_logged = |text: &str| -> Tested<bool> { Ok(site.broker().stderr()?.contains(text)) };
    eventually("the node misses the store", || has_logged("local retention is paused"))?;
    topic.start_uploads()?;
    // The scan that starts an upload of a newer topic has also applied the local retention of this one.
    let newer = Topic::create(&site.cli, "newer", 1)?;
    newer.write(0, 0..3)?;
    newer.start_uploads()?;
    eventually("an upload fails", || has_logged("stay on the disk partition=newer-0"))?;
    assert_eq!(topic.offset(EARLIEST_LOCAL)?, 0);
    std::fs::rename(&aside, site.store.path())?;
    eventually("local retention continues", || Ok(topic.offset(EARLIEST_LOCAL)? == BOUNDARY))
}

fn outage_stops_writes_before_a_follower_is_full() -> Tested {
    let volume = Volume::tmpfs(128 << 20)?;
    let (store, url) = directory()?;
    let data = volume.path().join("data");
    let is_first = Cell::new(true);
    let (cluster, cli) = start_with(3, &url, |options| {
        let options = configure(options, &[("log.retention.check.interval.ms", "500")]);
        if is_first.replace(false) { options.data_dir(&data) } else { options }
    })?;
    let topic = Topic::create(&cli, "orders", 3)?;
    topic.start_uploads()?;
    let partition = cluster.await_that(|cluster| {
        let partitions = cluster.partitions(topic.name)?;
        Ok(partitions.iter().find(|it| it.leader_id.0 > 1).map(|it| it.partition_index))
    })?;
    let gets = |code: ErrorCode| -> Tested<bool> {
        let batch = RawBatch::of(1, START_MS).encode();
        let request = requests::produce_request(topic.name, partition, -1, batch);
        let mut leader = requests::leader(&cli.bootstrap, topic.name, partition)?;
        let response = leader.call(requests::PRODUCE_VERSION, &request)?;
        Ok(response.responses[0].partition_responses[0].error_code == code.code())
    };
    let aside = store.path().with_extension("aside");
    std::fs::rename(store.path(), &aside)?;
    eventually("an outage alone stops no writes", || gets(ErrorCode::None))?;
    let space = rustix::fs::statvfs(&data)?;
    let filler = vec![1_u8; (space.f_bavail * space.f_frsize - (10 << 20)) as usize];
    std::fs::write(volume.path().join("filler"), filler)?;
    eventually("the leader rejects records", || gets(ErrorCode::KafkaStorageError))?;
    std::fs::rename(&aside, store.path())?;
    eventually("the writes continue", || gets(ErrorCode::None))
}

fn missing_object_stops_readers_until_it_returns() -> Tested {
    let site = Site::start(1, &[])?;
    let topic = Topic::filled(&site.cli, "orders")?;
    let (offsets, path) = site.second_object(topic)?;
    let aside = site.store.path().join("aside");
    std::fs::rename(&path, &aside)?;
    let reader = expect_stop(&site, topic, offsets.start)?;
    site.cli.fail("backup now", "is incomplete: the store has no object data/")?;
    std::fs::rename(&aside, &path)?;
    expect_progress(&reader, 0..END)?;
    eventually("the finding ends", || Ok(!site.cli.has_finding(UNREADABLE)?))
}

fn corrupt_object_stops_readers_until_its_loss_is_accepted() -> Tested {
    let mut site = Site::start(1, &[])?;
    let topic = Topic::filled(&site.cli, "orders")?;
    let (lost, path) = site.second_object(topic)?;
    let mut content = std::fs::read(&path)?;
    content[1000] ^= 1;
    std::fs::write(&path, content)?;
    let reader = expect_stop(&site, topic, lost.start)?;
    eventually("the topic reports the object", || {
        Ok(site.cli.run("topic explain orders")?.contains("missing or corrupt"))
    })?;
    let backup = process::succeed(&mut site.cli.command("backup now"), b"", COMMAND_DEADLINE)?;
    assert!(backup.stderr.contains("missing or corrupt"), "{backup:?}");
    site.cli.fail("store accept-loss orders 0 --offset 999999", "no object has the offset")?;
    let plan = site.cli.run("store accept-loss orders 0")?;
    assert!(plan.contains(&format!("offsets {} to {}", lost.start, lost.end - 1)), "{plan}");
    topic.expect_storage_error(lost.start)?;
    topic.accept_loss()?;
    site.cli.back_up()?;
    let remaining = (0..lost.start).chain(lost.end..END);
    expect_progress(&reader, remaining.clone())?;
    eventually("the finding ends", || Ok(!site.cli.has_finding(UNREADABLE)?))?;
    site.cluster.node(1).restart()?;
    topic.expect_records(remaining)
}

fn advice_for_a_lost_remote_index_keeps_the_objects() -> Tested {
    let mut site = Site::start(1, &[("log.retention.check.interval.ms", "100")])?;
    let id = Topic::filled(&site.cli, "orders")?.id()?;
    let uploaded = site.objects(id)?;
    site.cluster.node(1).terminate()?;
    for log in std::fs::read_dir(site.broker().data_dir().join("logs"))? {
        for file in std::fs::read_dir(log?.path())? {
            let path = file?.path();
            if path.extension().is_some_and(|it| it == "remote") {
                std::fs::remove_file(path)?;
            }
        }
    }
    let repair = format!("log repair --data-dir {}", site.broker().data_dir().display());
    site.cli.fail(&repair, "run `vltava cluster recover --topics")?;
    site.cluster.node(1).restart()?;
    eventually("the damage is a finding", || site.cli.has_finding("the remote index is damaged"))?;
    let plan = site.cli.json("cluster recover")?;
    let plan = plan["plan_id"].as_str().ok_or("no plan")?;
    site.cli.run(&format!("cluster recover --accept-loss {plan}"))?;
    eventually("a deletion pass reports the objects", || {
        let overview = get(site.broker().admin(), "/console/api/overview?all=true")?;
        Ok(overview["findings"].to_string().contains("RemoteRecordsStranded"))
    })?;
    assert_eq!(site.objects(id)?, uploaded);
    Ok(())
}

/// Checks that no reader skips the bad object that begins at `offset`. Returns a consumer that waits there.
fn expect_stop(site: &Site, topic: Topic<'_>, offset: i64) -> Tested<Reader> {
    let reader = follow(topic);
    topic.expect_storage_error(offset)?;
    let mut leader = topic.leader()?;
    let name = topic.name;
    let listed =
        requests::list_offsets(&mut leader, LIST_OFFSETS_VERSION, name, START_MS + offset)?;
    assert_eq!(listed.error_code, ErrorCode::KafkaStorageError.code());
    let line = format!("GET /topics/{name}/partitions/0/records?offset={offset}");
    assert_eq!(http::request(site.broker().http()?, &line, &[], "")?.status, 503);
    let path = format!("/console/api/topics/{name}/records?partition=0&offset={offset}");
    assert!(get(site.broker().admin(), &path)?["unread"][0].is_object());
    eventually("the object is a finding", || site.cli.has_finding(UNREADABLE))?;
    assert!(!site.broker().stderr()?.contains("found damaged records"), "the replica is intact");
    expect_progress(&reader, 0..offset).map(|()| reader)
}

/// Starts a node that reaches a new bucket through a proxy, with 100 ms for the setting `interval`.
fn start_behind(server: &Server, interval: &str) -> Tested<(Cluster, Cli, Proxy)> {
    let url = server.create_store()?;
    let proxy = Proxy::start(server)?;
    let settings = [("store.endpoint", proxy.endpoint.as_str()), (interval, "100")];
    let (cluster, cli) = start_with(1, &url, |options| configure(options, &settings))?;
    Ok((cluster, cli, proxy))
}

/// Starts a consumer that fails if its position is reset.
fn follow(topic: Topic<'_>) -> Reader {
    let config = reader_config(&topic.cli.bootstrap, "reader");
    Reader::start(&config, topic.name, Arc::new(AtomicI32::new(1)))
}

fn expect_progress(reader: &Reader, offsets: impl Iterator<Item = i64> + Clone) -> Tested {
    let count = offsets.clone().count();
    eventually("the consumer has its records", || Ok(reader.records()?.concat().len() >= count))?;
    check_records(&reader.records()?[0], offsets);
    Ok(())
}
