//! Uploads of a single node into a directory, and the restore of a tiered topic.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{from_value, json};
use tokio::time::timeout;
use vltava_access::Access;
use vltava_access::backups::{BackupCall, BackupProgress};
use vltava_metadata::decide::NewTopic;
use vltava_metadata::restore::Phase;
use vltava_node::partition::Partition;
use vltava_node::peers::request::THIS_NODE;
use vltava_objects::tiering::accept_loss;
use vltava_protocol::ids::{Offset, PartitionIndex};

use super::{LIMIT, send};
use crate::{Broker, Config};

async fn until(is_met: impl Fn() -> bool) {
    let met = async {
        while !is_met() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(LIMIT, met).await.unwrap();
}

async fn start(store: &Path) -> Broker {
    let url = format!("file://{}", store.display());
    let config = Config::new().set("store.url", &url).set("store.restore.urls", &url);
    Broker::start_async(config.set("backup.freeze.max.ms", "10000")).await.unwrap()
}

fn partition(broker: &Broker) -> Arc<Partition> {
    broker.node().partitions.get("t", PartitionIndex(0)).unwrap()
}

/// The file of the only remote segment.
fn object(store: &Path, broker: &Broker) -> PathBuf {
    let prefix = format!("{}/data/{}/0", broker.node().cluster_id, partition(broker).topic_id());
    std::fs::read_dir(store.join(prefix)).unwrap().next().unwrap().unwrap().path()
}

/// Starts a broker with a record that is only remote.
async fn start_tiered(store: &Path) -> Broker {
    let broker = start(store).await;
    let configs =
        [("remote.storage.enable", "true"), ("local.retention.ms", "1"), ("retention.ms", "-1")];
    let topic = NewTopic {
        name: "t".into(),
        partitions: 1,
        replication_factor: 1,
        assignments: Vec::new(),
        configs: configs.map(|(key, value)| (key.to_owned(), Some(value.to_owned()))).into(),
    };
    broker.node().controller.create_topics(None, vec![topic], false).await.remove(0).unwrap();
    send(&broker, "t").await.unwrap();
    until(|| partition(&broker).view().local_start() == Offset(1)).await;
    assert_eq!(partition(&broker).view().log_start_offset, Offset::ZERO);
    broker
}

#[tokio::test]
async fn loss_is_rejected_if_the_object_is_intact_or_the_store_is_not_mounted() {
    let dir = tempfile::tempdir().unwrap();
    let broker = start_tiered(dir.path()).await;
    let accept = || accept_loss(&broker.node().objects, partition(&broker), Offset::ZERO);
    assert!(accept().await.unwrap_err().to_string().contains("intact"));

    let prefix = dir.path().join(&broker.node().cluster_id);
    let aside = dir.path().join("aside");
    std::fs::rename(&prefix, &aside).unwrap();
    assert!(accept().await.is_err());
    std::fs::rename(&aside, &prefix).unwrap();

    std::fs::remove_file(object(dir.path(), &broker)).unwrap();
    accept().await.unwrap();
    assert!(partition(&broker).view().remote.find(Offset::ZERO).unwrap().is_lost);
}

#[tokio::test]
async fn restore_needs_the_remote_segments_until_it_has_copied_them() {
    let dir = tempfile::tempdir().unwrap();
    let source = start_tiered(dir.path()).await;
    let access = Access::new(source.node().clone(), THIS_NODE);
    let submitted = access.call_backup_here(from_value(json!({"Submit": "Point"})).unwrap());
    if let Ok(BackupProgress::Running { ticket, .. }) = submitted {
        let poll = || access.call_backup_here(BackupCall::Poll(ticket));
        until(|| matches!(poll(), Ok(BackupProgress::Done(_)))).await;
    }

    let target = start(dir.path()).await;
    let access = Access::new(target.node().clone(), THIS_NODE);
    let url = format!("file://{}/{}", dir.path().display(), source.node().cluster_id);
    let request = json!({"url": url, "at": "Newest", "accepts_incomplete": false});
    let restore = || Box::pin(access.start_restore(from_value(request.clone()).unwrap()));
    let original = object(dir.path(), &source);
    let aside = dir.path().join(".aside");
    std::fs::rename(&original, &aside).unwrap();
    let error = restore().await.unwrap_err().to_string();
    assert!(error.contains("no object data/"), "{error}");
    std::fs::rename(&aside, &original).unwrap();

    restore().await.unwrap();
    let image = || target.node().metadata.image();
    until(|| image().restore.as_ref().is_some_and(|it| it.phase == Phase::Ready)).await;
    assert_eq!(*image().sources, [url.replace("file://", "")]);
    access.finish_restore().await.unwrap();
    until(|| image().sources.is_empty()).await;
    let name = original.strip_prefix(dir.path().join(&source.node().cluster_id)).unwrap();
    let copy = dir.path().join(&target.node().cluster_id).join(name);
    assert_eq!(std::fs::read(copy).unwrap(), std::fs::read(&original).unwrap());
}
