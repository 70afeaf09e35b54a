//! Full disks, whether the broker can see it in advance or not.

use std::io::{ErrorKind, Write};
use std::path::Path;

use vltava_tests::harness::{
    Broker, BrokerOptions, Cluster, RawBatch, RawClient, Tested, Volume, eventually, http, load,
    now_ms, process, requests,
};

use super::{STORAGE_ERROR, TIMEOUT, health, produce};
use crate::suite::{BINARY, vltava};

/// Writes a file until the disk is full.
fn fill(path: &Path) -> Tested {
    let mut file = std::fs::File::create(path)?;
    let block = vec![b'x'; 64 << 10];
    loop {
        match file.write_all(&block) {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::StorageFull => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }
}

/// The disk accepts data that it cannot write, and has space again later, like a thinly provisioned volume.
/// After a restart of the machine, data that the kernel considered written would read as zeros, unless the
/// broker handles it.
pub(crate) fn acknowledged_records_survive_write_errors() -> Tested {
    const RECORDS: i32 = 100;
    let below = Volume::tmpfs(160 << 20)?;
    let volume = Volume::ext4(&below.path(), 400 << 20)?;
    let options = BrokerOptions::new(BINARY).data_dir(&volume.path().join("data"));
    let mut broker = Broker::start(options)?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "thin", 1, &[])?;
    let batch = |number: i32| {
        let mut batch = RawBatch::of(RECORDS, now_ms());
        for record in &mut batch.records {
            record.value = Some(format!("{number:03000}").into_bytes());
        }
        batch.encode()
    };
    let mut acknowledged = 0;
    let mut is_full = false;
    for number in 0..90 {
        let response = requests::produce(&mut client, &topic, batch(number));
        match response {
            Ok(response) if response.error_code == 0 => acknowledged += 1,
            _ => break,
        }
        if number == 30 {
            fill(&below.path().join("filler"))?;
            is_full = true;
        }
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
    assert!(is_full, "only {acknowledged} batches were taken");
    std::fs::remove_file(below.path().join("filler"))?;
    broker.kill9()?;
    // The first start may still fail because of these errors, and a supervisor would retry it. If the journal
    // was affected too, the volume is read-only.
    if broker.restart().is_ok() || broker.restart().is_ok() {
        broker.kill9()?;
    } else {
        println!("the volume is read-only");
    }
    volume.remount()?;
    broker.restart()?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    requests::await_leaders(&mut client, &topic, 1)?;
    let read = load::read(&mut client, &topic, 0)?;
    assert!(read.len() >= (acknowledged * RECORDS) as usize, "{} of {acknowledged}00", read.len());
    for (offset, record) in read {
        let expected = format!("{:03000}", offset / i64::from(RECORDS)).into_bytes();
        assert!(record.value == Some(expected), "another record at offset {offset}");
    }
    Ok(())
}

/// The file system turns read-only, like ext4 after an error. Records can be read, writes are rejected, and
/// `/health` reports it. After a restart, nothing is missing.
pub(crate) fn read_only_file_system_loses_nothing() -> Tested {
    let below = Volume::tmpfs(160 << 20)?;
    let volume = Volume::ext4(&below.path(), 128 << 20)?;
    let options = BrokerOptions::new(BINARY).data_dir(&volume.path().join("data"));
    let mut broker = Broker::start(options)?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "frozen", 1, &[])?;
    for offset in 0..10 {
        assert_eq!(produce(&mut client, &topic, 1000)?, Ok(offset));
    }
    volume.turn_read_only()?;
    eventually("writes are rejected", || Ok(produce(&mut client, &topic, 1000)?.is_err()))?;
    eventually("/health reports it", || Ok(!health(&broker)?.is_empty()))?;
    broker.kill9()?;
    volume.remount()?;
    broker.restart()?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    requests::await_leaders(&mut client, &topic, 1)?;
    assert!(load::read(&mut client, &topic, 0)?.len() >= 10);
    assert!(produce(&mut client, &topic, 1000)?.is_ok());
    Ok(())
}

/// Producers have filled the disk. Expired records are deleted, and the producers continue.
pub(crate) fn retention_frees_a_full_disk() -> Tested {
    let volume = Volume::tmpfs(60 << 20)?;
    let options = BrokerOptions::new(BINARY)
        .data_dir(&volume.path().join("data"))
        .set("log.retention.ms", "15000")
        .set("log.segment.bytes", "4194304")
        .set("log.retention.check.interval.ms", "1000");
    let mut broker = Broker::start(options)?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "full", 1, &[])?;
    eventually("space is set aside", || Ok(volume.path().join("data/reserve").exists()))?;
    let mut taken = 0;
    while produce(&mut client, &topic, 900_000)?.is_ok() {
        taken += 1;
        assert!(taken < 100, "more than the disk has");
    }
    assert_eq!(produce(&mut client, &topic, 900_000)?, Err(STORAGE_ERROR));
    assert!(health(&broker)?.contains("the disk is full"), "{}", health(&broker)?);
    // A crash at this point makes nothing worse.
    broker.kill9()?;
    broker.restart()?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    eventually("there is space again", || Ok(produce(&mut client, &topic, 900_000)?.is_ok()))?;
    eventually("all is well", || Ok(health(&broker)?.is_empty()))
}

/// A follower with a full disk has fallen behind, so it cannot append the entry that moves the log start.
/// Its leader has space, and would apply retention only after an hour.
pub(crate) fn retention_frees_the_full_disk_of_a_follower() -> Tested {
    let volume = Volume::tmpfs(160 << 20)?;
    let data = volume.path().join("data");
    let mut cluster = Cluster::start_with(BINARY, 3, |options: BrokerOptions, node| {
        let options = options.set("log.retention.check.interval.ms", "3600000");
        if node == 3 { options.data_dir(&data) } else { options }
    })?;
    let mut client = RawClient::connect(&cluster.bootstrap())?;
    let topic = requests::create_topic(&mut client, "behind", 1, &[("segment.bytes", "4194304")])?;
    let write = |cluster: &Cluster, count: usize| {
        (0..count).try_for_each(|_| {
            cluster.await_that(|cluster| {
                let mut leader = requests::leader(&cluster.bootstrap(), &topic, 0)?;
                Ok(produce(&mut leader, &topic, 900_000)?.ok().map(drop))
            })
        })
    };
    write(&cluster, 50)?;
    cluster.await_in_sync(&topic, 3)?;
    volume.fill()?;
    // These records take more than the reserve.
    write(&cluster, 15)?;
    cluster.await_in_sync(&topic, 2)?;
    // The leader keeps the records that the follower lacks, so it offers no snapshot.
    let mut alter = vltava();
    alter.args(["topic", "alter", &topic, "--config", "retention.bytes=16000000"]);
    process::succeed(alter.args(["--bootstrap", cluster.brokers()[0].bootstrap()]), b"", TIMEOUT)?;
    cluster.await_in_sync(&topic, 3)?;
    eventually("all is well", || Ok(health(&cluster.brokers()[2])?.is_empty()))?;

    // After a crash, the follower can lead, and its log has the same bounds.
    let start = requests::offset(&cluster.bootstrap(), &topic, 0, -2)?;
    let end = requests::offset(&cluster.bootstrap(), &topic, 0, -1)?;
    cluster.node(3).kill9()?;
    cluster.restart(&[3])?;
    cluster.reassign(&topic, &[3])?;
    let mut leader = requests::leader(&cluster.bootstrap(), &topic, 0)?;
    let fetched = requests::fetch(&mut leader, &topic, start)?;
    assert_eq!(
        (fetched.error_code, fetched.log_start_offset, fetched.high_watermark),
        (0, start, end)
    );
    Ok(())
}

/// Nothing expires, so an operator has to delete something. A deletion changes the metadata, which also needs
/// space.
pub(crate) fn deleting_a_topic_frees_a_full_disk() -> Tested {
    let volume = Volume::tmpfs(60 << 20)?;
    let options = BrokerOptions::new(BINARY).data_dir(&volume.path().join("data"));
    let broker = Broker::start(options)?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    let old = requests::create_topic(&mut client, "old", 1, &[])?;
    while produce(&mut client, &old, 900_000)?.is_ok() {}
    // The console suggests what to do, and shows which topic uses the most space.
    eventually("the finding", || {
        let overview =
            http::request(broker.admin(), "GET /console/api/overview?all=true", &[], "")?.json()?;
        let findings = overview["findings"].as_array().ok_or("no findings")?;
        let full = findings.iter().find(|it| it["title"] == "The disk of node 1 is full");
        let step = full.and_then(|finding| finding["steps"][1]["command"].as_str());
        Ok(step.is_some_and(|it| it.starts_with("vltava topic explain") && it.contains(&old)))
    })?;
    // A new group can still commit.
    let run = |arguments: &[&str]| {
        let mut command = vltava();
        command.args(arguments).args(["--bootstrap", broker.bootstrap()]);
        process::succeed(&mut command, b"", TIMEOUT)
    };
    run(&["consume", &old, "--group", "new", "--max", "1", "--from-beginning"])?;
    let other = requests::create_topic(&mut client, "other", 1, &[])?;
    assert_eq!(produce(&mut client, &other, 100)?, Err(STORAGE_ERROR));
    run(&["topic", "delete", &old])?;
    eventually("there is space again", || Ok(produce(&mut client, &other, 900_000)?.is_ok()))?;
    eventually("all is well", || Ok(health(&broker)?.is_empty()))
}

/// The first group is created while another program has filled the disk.
pub(crate) fn groups_work_after_a_full_disk() -> Tested {
    let volume = Volume::tmpfs(60 << 20)?;
    let options = BrokerOptions::new(BINARY).data_dir(&volume.path().join("data"));
    let broker = Broker::start(options)?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "read", 1, &[])?;
    assert_eq!(produce(&mut client, &topic, 100)?, Ok(0));
    let consume = || {
        let mut command = vltava();
        command.args(["consume", &topic, "--group", "first", "--max", "1", "--from-beginning"]);
        process::run(command.args(["--bootstrap", broker.bootstrap()]), b"", TIMEOUT)
    };
    let filler = volume.path().join("filler");
    fill(&filler)?;
    // Space for it was reserved.
    assert!(consume()?.status.success());
    std::fs::remove_file(filler)?;
    eventually("records are taken again", || Ok(produce(&mut client, &topic, 100)?.is_ok()))?;
    assert!(consume()?.status.success());
    Ok(())
}
