//! A tiered topic from its settings to its deletion, on a new replica, and after a restore.

use vltava_protocol::ErrorCode;
use vltava_tests::harness::{
    Broker, BrokerOptions, RawClient, Release, Shared, Suite, Tested, eventually, requests, until,
};

use super::topic::{BOUNDARY, EARLIEST, EARLIEST_LOCAL, END, LATEST, START_MS, Topic, value};
use super::{Site, get};
use crate::suite::BINARY;
use crate::suite::backup::{Cli, directory, objects, with_store};

const MAX_TIMESTAMP: i64 = -3;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;

pub(super) fn add(suite: &mut Suite, site: &Shared<Site>) {
    suite.add_with(site, invalid_settings_are_rejected);
    suite.add(tiering_is_rejected_before_finalizing).takes(5, 30);
    suite.add(offsets_and_epochs_cover_both_tiers).takes(5, 30);
    suite.add(new_replica_copies_only_local_records).takes(10, 30);
    suite.add(objects_are_deleted_with_their_records).takes(12, 15);
    suite.add(restore_reads_the_source_until_it_has_copied_the_objects).takes(10, 30);
}

fn invalid_settings_are_rejected(site: &Site) -> Tested {
    let mut client = RawClient::connect(&site.cli.bootstrap)?;
    for (setting, message) in [
        (("cleanup.policy", "compact"), "only supports topics with cleanup.policy=delete"),
        (("retention.ms", "5"), "must not be more than retention.ms property value: 5"),
        (("remote.log.copy.disable", "true"), "must be set to the identical value"),
    ] {
        let settings = [("remote.storage.enable", "true"), ("local.retention.ms", "6"), setting];
        let response = client.call(7, &requests::create_topic_request("invalid", 1, &settings))?;
        let result = &response.topics[0];
        assert_eq!(result.error_code, ErrorCode::InvalidConfig.code());
        assert!(result.error_message.as_ref().is_some_and(|it| it.contains(message)), "{result:?}");
    }
    let topic = Topic::create(&site.cli, "altered", 1)?;
    topic.start_uploads()?;
    site.cli
        .fail("topic alter altered --config remote.storage.enable=false", "invalid to disable")?;
    topic.alter("remote.storage.enable=false remote.log.delete.on.disable=true")?;
    site.cli.fail("topic alter altered --config cleanup.policy=compact", "was ever tiered")
}

fn tiering_is_rejected_before_finalizing() -> Tested {
    let (store, url) = directory()?;
    let mut broker =
        Broker::start(Release::First.options(BrokerOptions::new(BINARY)).stable_port()?)?;
    let cli = Cli { bootstrap: broker.bootstrap().to_owned(), url };
    let topic = Topic::create(&cli, "orders", 1)?;
    topic.write(0, 0..30)?;
    broker.next_options(|options| with_store(options, &cli.url));
    Release::Current.restart(&mut broker)?;
    for command in ["topic alter orders", "topic create payments"] {
        cli.fail(&format!("{command} --config remote.storage.enable=true"), "cluster finalize")?;
    }
    assert_eq!(std::fs::read_dir(store.path())?.count(), 0);
    cli.run("cluster finalize")?;
    topic.offload()?;
    topic.expect_records(0..30)
}

fn offsets_and_epochs_cover_both_tiers() -> Tested {
    let mut site = Site::start(1, &[])?;
    let topic = Topic::create(&site.cli, "orders", 1)?;
    let mut epochs = Vec::new();
    for offsets in [0..40, 40..BOUNDARY, BOUNDARY..END] {
        topic.write(0, offsets.clone())?;
        epochs.push(topic.offset_and_epoch(LATEST)?.1);
        if offsets.end == BOUNDARY {
            topic.offload()?;
            assert_eq!(topic.offset(EARLIEST_PENDING_UPLOAD)?, -1);
        }
        site.cluster.node(1).restart()?;
    }
    let epoch_of =
        |offset: i64| epochs[usize::from(offset >= 40) + usize::from(offset >= BOUNDARY)];
    without_store(&site, || {
        for (timestamp, offset) in [
            (EARLIEST, 0),
            (LATEST_TIERED, BOUNDARY - 1),
            (EARLIEST_LOCAL, BOUNDARY),
            (EARLIEST_PENDING_UPLOAD, BOUNDARY),
            (MAX_TIMESTAMP, END - 1),
        ] {
            assert_eq!(
                topic.offset_and_epoch(timestamp)?,
                (offset, epoch_of(offset)),
                "{timestamp}"
            );
        }
        for (&epoch, end) in epochs.iter().zip([40, BOUNDARY, END]) {
            assert_eq!(topic.end_of_epoch(epoch)?, (end, epoch));
        }
        Ok(())
    })?;
    for offset in (0..END).rev() {
        assert_eq!(topic.offset_and_epoch(START_MS + offset)?, (offset, epoch_of(offset)));
    }
    // The log now starts inside a remote batch.
    topic.leader()?.call(2, &requests::delete_records_request(topic.name, 44))?;
    assert_eq!((topic.offset(EARLIEST)?, topic.offset(START_MS)?), (44, 44));
    topic.expect_records(44..END)
}

fn new_replica_copies_only_local_records() -> Tested {
    let site = Site::start(2, &[])?;
    let topic = Topic::create(&site.cli, "orders", 1)?;
    let move_to = |node: usize| {
        site.cluster.reassign(topic.name, &[node as i32])?;
        eventually("the new replica leads", || Ok(site.cluster.leader(topic.name, 0)? == node))
    };
    move_to(1)?;
    topic.write(0, 0..BOUNDARY)?;
    topic.offload()?;
    topic.write(0, BOUNDARY..END)?;
    let earliest = topic.offset_and_epoch(EARLIEST)?;

    without_store(&site, || move_to(2))?;
    assert_eq!(topic.offset(EARLIEST_LOCAL)?, BOUNDARY);
    assert_eq!(topic.offset_and_epoch(EARLIEST)?, earliest);
    // The first node has no replica, so it waits for a download on the leader.
    let page = get(site.broker().http()?, "/topics/orders/partitions/0/records?offset=0")?;
    assert_eq!(page["records"][0]["offset"], 0);
    topic.write(0, END..150)?;
    topic.offload()?;
    topic.expect_records(0..150)
}

fn objects_are_deleted_with_their_records() -> Tested {
    let site = Site::start(1, &[("log.retention.check.interval.ms", "50")])?;
    let (topic, other) = (Topic::filled(&site.cli, "orders")?, Topic::filled(&site.cli, "other")?);
    let (id, other_id) = (topic.id()?, other.id()?);
    let mut objects = site.objects(id)?;
    topic.alter("retention.bytes=9000")?;
    let start = until("retention", || Ok(Some(topic.offset(EARLIEST)?).filter(|it| *it > 0)))?;
    assert!(
        (48..BOUNDARY - 36).contains(&start),
        "half of the log remains, but it starts at {start}"
    );
    objects.retain(|end, _| *end > start);
    eventually("the expired objects are deleted", || Ok(site.objects(id)? == objects))?;
    topic.expect_records(start..END)?;

    topic.alter("remote.storage.enable=false remote.log.delete.on.disable=true")?;
    eventually("disabling deletes all objects", || Ok(site.objects(id)?.is_empty()))?;
    topic.expect_records(BOUNDARY..END)?;

    other.expect_records(0..END)?;
    site.cli.run("topic delete other")?;
    eventually("the deleted topic has no objects", || Ok(site.objects(other_id)?.is_empty()))
}

fn restore_reads_the_source_until_it_has_copied_the_objects() -> Tested {
    let source = Site::start(1, &[])?;
    Topic::filled(&source.cli, "orders")?;
    source.cli.back_up()?;
    source.cli.run("backup verify --from URL")?;
    let packs: Vec<u8> = objects(source.store.path(), "packs")?.into_values().flatten().collect();
    let packs = String::from_utf8_lossy(&packs);
    assert!((0..END).filter(|offset| packs.contains(&value(*offset))).eq(BOUNDARY..END));
    let originals = objects(source.store.path(), "data")?;

    let mut target = Site::start(1, &[("store.restore.urls", &source.cli.url)])?;
    let topic = Topic { cli: &target.cli, name: "orders" };
    target.cli.run(&format!("restore start --from {}", source.cli.url))?;
    topic.expect_records(0..END)?;
    assert_eq!(objects(target.store.path(), "data")?.len(), 0);
    target.cli.run("restore finish")?;
    eventually("the source is no longer needed", || {
        Ok(target.cli.run("restore status")?.contains("need no other cluster's store"))
    })?;
    assert_eq!(objects(source.store.path(), "data")?, originals);
    drop(source);
    // A start empties the cache.
    target.cluster.node(1).restart()?;
    topic.expect_records(0..END)
}

/// Runs `work` while the directory of the store is missing.
fn without_store(site: &Site, work: impl FnOnce() -> Tested) -> Tested {
    let (parent, _) = directory()?;
    let aside = parent.path().join("aside");
    std::fs::rename(site.store.path(), &aside)?;
    work()?;
    Ok(std::fs::rename(&aside, site.store.path())?)
}
