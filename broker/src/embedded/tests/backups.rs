//! Backups of a single node into a directory.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::timeout;
use vltava_findings::overview::Overview;
use vltava_findings::rules::{Commands, Rule};
use vltava_metadata::restore::Phase;
use vltava_monitor::collect::Collector;
use vltava_protocol::ids::{LeaderEpoch, Offset};

use super::{LIMIT, commit, restore_in, send};
use crate::{Broker, Config};

/// Waits until the overview of `vltava doctor` meets a condition.
async fn until(broker: &Broker, is_met: impl Fn(&Overview) -> bool) -> Overview {
    let collector = Collector::new(broker.node());
    let met = async {
        loop {
            let (cluster, unresponsive) = collector.cluster(&Commands::default()).await;
            let overview = collector.overview(cluster, unresponsive, false);
            if is_met(&overview) {
                return overview;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(LIMIT, met).await.unwrap()
}

fn hourly() -> Config {
    Config::new().set("backup.interval.ms", "3600000").set("backup.freeze.max.ms", "10000")
}

#[tokio::test]
async fn periodic_backup_is_reported_and_is_repeated_right_after_a_restore() {
    let store = tempfile::tempdir().unwrap();
    let config = hourly().set("store.url", &format!("file://{}", store.path().display()));
    let broker = Broker::start_async(config).await.unwrap();
    until(&broker, |it| it.backup.is_some_and(|newest| newest.age_ms.is_some())).await;
    let metrics = broker.node().metrics.encode();
    assert!(metrics.contains("\nvltava_backup_age_seconds "), "{metrics}");
    assert!(broker.node().objects.backups.freezes.counts().iter().sum::<u64>() > 0);

    let newest =
        || broker.node().objects.backups.status().and_then(|(.., status)| status.newest_complete);
    let before = newest();
    commit(broker.node(), &restore_in(Some(Phase::Ready))).await;
    until(&broker, |overview| overview.backup.is_none()).await;
    commit(broker.node(), &restore_in(None)).await;
    until(&broker, |_| newest() > before).await;
}

#[tokio::test]
async fn backup_without_a_store_is_a_finding_and_has_no_age() {
    let broker = Broker::start_async(hourly()).await.unwrap();
    let cause = |overview: &Overview| {
        let found = overview.findings.iter().find(|it| it.rule == Rule::BackupOverdue);
        found.map(|it| it.cause.clone())
    };
    let overview = until(&broker, |it| cause(it).is_some()).await;
    assert!(cause(&overview).unwrap().contains("store.url is not set"), "{overview:?}");
    assert!(!broker.node().metrics.encode().contains("\nvltava_backup_age_seconds"));
}

#[tokio::test]
async fn freeze_ends_without_a_request_to_thaw() {
    let broker = Broker::start_async(Config::new()).await.unwrap();
    send(&broker, "t").await.unwrap();
    for step in [
        json!({ "Prepare": { "attempt": 1, "saved": [], "excluded": [] } }),
        json!({ "Freeze": { "attempt": 1, "max_ms": 100 } }),
    ] {
        let response =
            broker.node().objects.backups.respond(serde_json::from_value(step).unwrap()).await;
        assert_eq!(serde_json::to_value(response).unwrap(), Value::from("Done"));
    }
    assert_eq!(timeout(LIMIT, send(&broker, "t")).await.unwrap(), Some(Offset(1)));
}

#[tokio::test]
async fn coordinator_of_an_earlier_epoch_gets_no_turn() {
    let broker = Broker::start_async(Config::new()).await.unwrap();
    let controller = &broker.node().controller;
    let epoch = controller.group_zero().leadership().epoch;
    assert!(controller.turn(LeaderEpoch(epoch.0 - 1)).await.is_err());
    assert!(controller.turn(epoch).await.is_ok());
}
