//! Local retention keeps the records of missing and corrupt objects, and replicas upload them again.

use std::cell::Cell;

use vltava_protocol::ErrorCode;
use vltava_tests::harness::requests::{self, LATEST_TIERED};
use vltava_tests::harness::volume::Volume;
use vltava_tests::harness::{Need, RawBatch, Suite, Tested, eventually, http};

use super::topic::{BOUNDARY, EARLIEST_LOCAL, START_MS, Topic};
use super::{Site, configure, get};
use crate::suite::backup::{directory, file_name, objects, start_with};

const QUICK_PROBES: (&str, &str) = ("log.retention.check.interval.ms", "200");

pub(super) fn add(suite: &mut Suite) {
    suite.add(adoption_of_an_empty_store_needs_a_plan_and_loses_no_local_record).takes(10, 15);
    suite.add(replica_move_keeps_the_records_of_a_lost_store).takes(20, 10);
    suite.add(object_that_a_backup_finds_missing_is_uploaded_again).takes(6, 15);
    suite.add(corrupt_object_is_replaced_by_a_follower_after_a_restart).takes(15, 25);
    suite
        .add(full_follower_keeps_the_last_copy_and_stops_writes)
        .needs(&[Need::Mounts])
        .takes(25, 20);
    suite.add(tiny_objects_are_limited).takes(6, 20);
}

fn adoption_of_an_empty_store_needs_a_plan_and_loses_no_local_record() -> Tested {
    let site = Site::start(1, &[QUICK_PROBES])?;
    let topic = Topic::create(&site.cli, "orders", 1)?;
    upload_and_keep(topic)?;
    site.cli.run("store adopt")?;
    let uploaded = objects(site.store.path(), "data")?;
    for prefix in std::fs::read_dir(site.store.path())? {
        std::fs::remove_dir_all(prefix?.path())?;
    }
    topic.start_uploads()?;

    site.cli.fail("store adopt", "Partition 0 of `orders` lacks")?;
    site.cli.fail("store adopt --accept-loss other", "the facts have changed")?;
    let headers = [("Content-Type", "application/json")];
    let direct =
        http::request(site.broker().admin(), "POST /backup", &headers, r#"{"Submit":"Adopt"}"#)?;
    assert!(direct.body.contains("the store lacks objects"), "{direct:?}");
    assert_eq!(topic.offset(EARLIEST_LOCAL)?, 0);

    site.cli.run("store adopt --accept-loss")?;
    eventually("local retention continues", || Ok(topic.offset(EARLIEST_LOCAL)? == BOUNDARY))?;
    for (path, content) in uploaded {
        assert_eq!(std::fs::read(path)?, content);
    }
    topic.expect_records(0..BOUNDARY)
}

fn replica_move_keeps_the_records_of_a_lost_store() -> Tested {
    let site = Site::start(2, &[QUICK_PROBES])?;
    let topic = Topic::create(&site.cli, "orders", 1)?;
    site.cluster.reassign(topic.name, &[1])?;
    eventually("node 1 leads", || Ok(site.cluster.leader(topic.name, 0)? == 1))?;
    upload_and_keep(topic)?;
    for prefix in std::fs::read_dir(site.store.path())? {
        std::fs::remove_dir_all(prefix?.path())?;
    }
    site.cli.fail("store adopt", "Partition 0 of `orders` lacks")?;
    // The scan that starts this upload also passes the missing objects to the log.
    topic.write(0, BOUNDARY..2 * BOUNDARY)?;
    eventually("an upload has failed", || {
        let overview = get(site.broker().admin(), "/console/api/overview?all=true")?;
        Ok(overview["findings"].to_string().contains("UploadsStalled"))
    })?;
    site.cluster.reassign(topic.name, &[2])?;
    eventually("node 2 leads", || Ok(site.cluster.leader(topic.name, 0)? == 2))?;
    assert_eq!(topic.offset(EARLIEST_LOCAL)?, 0);
    Ok(())
}

fn object_that_a_backup_finds_missing_is_uploaded_again() -> Tested {
    let site = Site::start(1, &[QUICK_PROBES])?;
    let topic = Topic::create(&site.cli, "orders", 1)?;
    upload_and_keep(topic)?;
    let (_, path) = site.second_object(topic)?;
    std::fs::remove_file(&path)?;
    site.cli.fail("backup now", &file_name(&path)?)?;
    eventually("the object is uploaded again", || Ok(path.exists()))?;
    site.cli.back_up().map(drop)
}

/// The leader has none of the records, and the only replica that has them is down when it finds the object.
fn corrupt_object_is_replaced_by_a_follower_after_a_restart() -> Tested {
    let mut site = Site::start(3, &[QUICK_PROBES])?;
    let topic = Topic::create(&site.cli, "orders", 1)?;
    site.cluster.reassign(topic.name, &[3])?;
    eventually("node 3 leads", || Ok(site.cluster.leader(topic.name, 0)? == 3))?;
    upload_and_keep(topic)?;
    site.cluster.reassign(topic.name, &[1, 2, 3])?;
    let (offsets, path) = site.second_object(topic)?;
    site.cluster.node(3).terminate()?;
    let original = std::fs::read(&path)?;
    let mut content = original.clone();
    content[1000] ^= 1;
    std::fs::write(&path, content)?;
    eventually("another node leads", || Ok(site.cluster.leader(topic.name, 0)? < 3))?;
    topic.expect_storage_error(offsets.start)?;
    let leader = site.cluster.leader(topic.name, 0)?;
    eventually("the leader has told the others", || {
        Ok(site.cluster.node(leader).stderr()?.contains("reported bad objects"))
    })?;
    site.cluster.node(leader).restart()?;
    site.cluster.node(3).restart()?;
    eventually("the object is uploaded again", || Ok(std::fs::read(&path)? == original))
}

/// Only the follower has the records, and the store rejects their upload.
fn full_follower_keeps_the_last_copy_and_stops_writes() -> Tested {
    let volume = Volume::tmpfs(128 << 20)?;
    let (store, url) = directory()?;
    let data = volume.path().join("data");
    let is_first = Cell::new(true);
    let (cluster, cli) = start_with(2, &url, |options| {
        let options = configure(options, &[QUICK_PROBES]);
        if is_first.replace(false) { options.data_dir(&data) } else { options }
    })?;
    let site = Site { cluster, cli, store };
    let topic = Topic::create(&site.cli, "orders", 1)?;
    site.cluster.reassign(topic.name, &[1])?;
    eventually("node 1 leads", || Ok(site.cluster.leader(topic.name, 0)? == 1))?;
    upload_and_keep(topic)?;
    site.cluster.reassign(topic.name, &[2, 1])?;
    eventually("node 2 leads", || {
        site.cli.run("cluster balance")?;
        Ok(site.cluster.leader(topic.name, 0)? == 2)
    })?;
    assert!(topic.offset(EARLIEST_LOCAL)? > BOUNDARY / 2);
    let (offsets, path) = site.second_object(topic)?;
    let original = std::fs::read(&path)?;
    // No file can replace a directory that has a file.
    std::fs::remove_file(&path)?;
    std::fs::create_dir(&path)?;
    std::fs::write(path.join("obstacle"), "")?;

    let space = rustix::fs::statvfs(&data)?;
    let filler = vec![1_u8; (space.f_bavail * space.f_frsize - (10 << 20)) as usize];
    std::fs::write(volume.path().join("filler"), filler)?;
    let gets = |code: ErrorCode| -> Tested<bool> {
        let request =
            requests::produce_request(topic.name, 0, -1, RawBatch::of(1, START_MS).encode());
        let response = topic.leader()?.call(requests::PRODUCE_VERSION, &request)?;
        Ok(response.responses[0].partition_responses[0].error_code == code.code())
    };
    eventually("a finding says why", || site.cli.has_finding("cannot upload it again"))?;
    eventually("the leader rejects records", || gets(ErrorCode::KafkaStorageError))?;
    let (first, last) = (offsets.start, offsets.end - 1);
    let call =
        format!(r#"{{"topic":"orders","partition":0,"step":{{"Accept":[{first},{last}]}}}}"#);
    let headers = [("Content-Type", "application/json")];
    let loss = http::request(site.broker().admin(), "POST /store/loss", &headers, &call)?;
    assert!(loss.body.contains("node 1 still has the records"), "{loss:?}");

    std::fs::remove_dir_all(&path)?;
    eventually("the object is uploaded again", || {
        Ok(std::fs::read(&path).is_ok_and(|content| content == original))
    })?;
    eventually("the writes continue", || gets(ErrorCode::None))
}

fn tiny_objects_are_limited() -> Tested {
    const RECORDS: i64 = 300;
    let site = Site::start(1, &[])?;
    let topic = Topic::create(&site.cli, "orders", 1)?;
    topic.write(0, 0..RECORDS)?;
    topic.alter("internal.segment.bytes=1 segment.ms=1")?;
    topic.start_uploads()?;
    eventually("all records are uploaded", || Ok(topic.offset(LATEST_TIERED)? == RECORDS - 1))?;
    let count = site.objects(topic.id()?)?.len();
    assert!(count <= 70, "{count} objects");
    Ok(())
}

/// Writes records, and waits until most are in the store. They all stay on the disk.
fn upload_and_keep(topic: Topic<'_>) -> Tested {
    topic.write(0, 0..BOUNDARY)?;
    topic.alter("remote.storage.enable=true")?;
    eventually("records are uploaded", || Ok(topic.offset(LATEST_TIERED)? >= BOUNDARY - 15))
}
