//! The controller of a complete node, across restarts.

use std::sync::Arc;

use vltava::start;
use vltava::start::RunningNode;
use vltava_access::Access;
use vltava_access::schemas::Definition;
use vltava_metadata::config::BrokerConfig;
use vltava_metadata::config::broker::{ClusterFlags, Flags};
use vltava_metadata::config::settings::Settings;
use vltava_metadata::decide::configs::{ConfigChange, ConfigOperation, ConfigTarget};
use vltava_metadata::decide::{ControlError, NewTopic, TopicRef};
use vltava_metadata::records::MetadataRecord;
use vltava_metadata::security::Caller;
use vltava_node::controller::Controller;
use vltava_protocol::ids::{NodeId, TopicId};

async fn start(dir: &std::path::Path) -> (RunningNode, Arc<Controller>) {
    let flags = Flags {
        node_id: NodeId(1),
        data_dir: dir.to_owned(),
        listen: "127.0.0.1:0".parse().unwrap(),
        advertise: Some(("broker.example".into(), 9092)),
        advertise_external: None,
        admin: None,
        http: None,
        registry: None,
        postgres: None,
        cluster: ClusterFlags::default(),
    };
    let config = BrokerConfig::new(flags, Settings::default()).unwrap();
    let running = start::start(config, start::SealedTopics::new()).await.unwrap();
    let controller = running.node().controller.clone();
    (running, controller)
}

fn topic(name: &str, partitions: i32) -> NewTopic {
    NewTopic { name: name.into(), partitions, replication_factor: 1, ..NewTopic::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_changes_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (running, controller) = start(dir.path()).await;
    let created = controller.create_topics(None, vec![topic("a", 3), topic("b", 1)], false).await;
    assert!(created.iter().all(Result::is_ok), "{created:?}");
    assert_eq!(running.node().partitions.all().len(), 4 + 1, "group 0 is one too");
    let deleted = controller.delete_topics(vec![TopicRef::Name("b".into())]).await;
    assert!(deleted[0].is_ok());
    assert_eq!(controller.allocate_producer_ids().await, Ok(0..1000));
    let before = controller.image();
    running.shutdown().await;

    let (running, controller) = start(dir.path()).await;
    assert_eq!(controller.image(), before, "a node that has not moved adds nothing");
    assert!(running.node().partitions.get("a", vltava_protocol::ids::PartitionIndex(2)).is_some());
    assert_eq!(controller.allocate_producer_ids().await, Ok(1000..2000));
    let again = controller.create_topics(None, vec![topic("a", 1)], false).await;
    assert_eq!(again, [Err(ControlError::Exists("a".into()))]);
    running.shutdown().await;
}

/// Only keys that are being set are logged, not those that are only validated, were set before, or come from
/// the broker.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_without_effect_are_logged_when_they_are_set() {
    let dir = tempfile::tempdir().unwrap();
    let (running, controller) = start(dir.path()).await;
    let set = |name: &str, value: &str| ConfigChange {
        target: ConfigTarget::Topic("a".into()),
        replaces: false,
        operations: vec![(name.to_owned(), ConfigOperation::Set(value.to_owned()))],
    };
    let created = controller.auto_create(None, &["__consumer_offsets".to_owned()]).await;
    assert_eq!(created, [Ok(())]);
    let configs = vec![("flush.ms".to_owned(), Some("5".to_owned()))];
    let created =
        controller.create_topics(None, vec![NewTopic { configs, ..topic("a", 1) }], false);
    assert!(created.await[0].is_ok());
    for (name, value, validate_only) in [
        ("preallocate", "true", false),
        ("flush.messages", "5", true),
        ("retention.ms", "5", false),
    ] {
        let altered = controller.alter_configs(None, vec![set(name, value)], validate_only).await;
        assert_eq!(altered, [Ok(())], "{name}");
    }
    assert_eq!(controller.no_effect.logged(), ["flush.ms", "preallocate"]);
    running.shutdown().await;

    let (running, controller) = start(dir.path()).await;
    assert!(controller.no_effect.logged().is_empty(), "{:?}", controller.no_effect.logged());
    running.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_many_concurrent_creations_succeeds() {
    let dir = tempfile::tempdir().unwrap();
    let (running, controller) = start(dir.path()).await;
    let mut creations = tokio::task::JoinSet::new();
    for _ in 0..16 {
        let controller = controller.clone();
        creations
            .spawn(async move { controller.create_topics(None, vec![topic("a", 1)], false).await });
    }
    let results: Vec<_> = creations.join_all().await.into_iter().flatten().collect();
    assert_eq!(results.iter().filter(|result| result.is_ok()).count(), 1);
    let automatic = controller.auto_create(None, &["a".to_owned(), "c".to_owned()]).await;
    assert_eq!(automatic, [Ok(()), Ok(())]);
    let checked = controller.create_topics(None, vec![topic("d", 1)], true).await;
    assert!(checked[0].is_ok());
    assert_eq!(controller.image().topic_count(), 2, "checking creates nothing");
    running.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn canceled_caller_leaves_no_partial_change() {
    let dir = tempfile::tempdir().unwrap();
    let (running, controller) = start(dir.path()).await;
    for round in 0..50 {
        // Polled this many times and then dropped, which covers every await point.
        let topics = vec![topic(&format!("t{round}"), 1)];
        let mut creation = Box::pin(controller.create_topics(None, topics, false));
        for _ in 0..=round % 7 {
            if poll_once(&mut creation).await {
                break;
            }
        }
    }
    let last = controller.create_topics(None, vec![topic("last", 1)], false).await;
    assert!(last[0].is_ok(), "{last:?}");
    let image = controller.image();
    let view = controller.group_zero().view();
    assert_eq!(image.applied, view.log_end_offset, "everything appended is applied");
    for topic in image.topics() {
        let index = vltava_protocol::ids::PartitionIndex(0);
        assert!(running.node().partitions.get(&topic.name, index).is_some(), "{}", topic.name);
    }
    running.shutdown().await;
}

/// Polls once and yields. Returns whether the future is done.
async fn poll_once<F: Future + Unpin>(future: &mut F) -> bool {
    let done = std::future::poll_fn(|cx| {
        std::task::Poll::Ready(std::pin::Pin::new(&mut *future).poll(cx).is_ready())
    })
    .await;
    tokio::task::yield_now().await;
    done
}

/// The log contains a record that cannot be applied.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn record_that_stops_the_node_can_be_skipped() {
    let dir = tempfile::tempdir().unwrap();
    let (running, controller) = start(dir.path()).await;
    assert!(controller.create_topics(None, vec![topic("a", 1)], false).await[0].is_ok());
    let group_zero = controller.group_zero();
    let epoch = group_zero.leadership().epoch;
    let offset = group_zero.view().log_end_offset;
    let unknown = MetadataRecord::TopicDeleted { id: TopicId::from_bits(7) };
    let rejected = controller.append_all(epoch, std::slice::from_ref(&unknown)).await;
    assert!(matches!(rejected, Err(ControlError::InvalidRecord(_))), "{rejected:?}");
    let _ = controller.append(epoch, &unknown).await.unwrap().await;
    let stuck = controller.create_topics(None, vec![topic("b", 1)], false).await;
    assert!(matches!(stuck[..], [Err(ControlError::Follow(_))]), "{stuck:?}");
    running.shutdown().await;

    let (running, controller) = start(dir.path()).await;
    assert!(controller.skip_record(offset + 1).await.is_err(), "it is not in the way");
    let (planned, reason) = controller.plan_skip(offset).unwrap().skipped.unwrap();
    assert!(planned == offset && reason.ends_with("it does not exist"), "{planned}: {reason}");
    controller.skip_record(offset).await.unwrap();
    running.shutdown().await;

    let (running, controller) = start(dir.path()).await;
    assert!(controller.create_topics(None, vec![topic("b", 1)], false).await[0].is_ok());
    assert_eq!(controller.image().topic_count(), 2);
    assert!(controller.skip_record(offset).await.is_err());
    running.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_replaces_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let (running, controller) = start(dir.path()).await;
    for name in ["a", "b", "c"] {
        assert!(controller.create_topics(None, vec![topic(name, 2)], false).await[0].is_ok());
    }
    let gone = vec![TopicRef::Name("b".into())];
    assert!(controller.delete_topics(gone).await[0].is_ok());
    let before = controller.image();
    controller.cut_log().await.unwrap();
    assert_eq!(controller.group_zero().view().log_start_offset, before.applied);
    assert_eq!(controller.image().topics_unlike(&before).count(), 0, "nothing has changed");
    running.shutdown().await;

    let (running, controller) = start(dir.path()).await;
    let after = controller.image();
    assert!(after.topics().eq(before.topics()), "{after:?}");
    assert_eq!(after.next_replica_id, before.next_replica_id);
    assert!(controller.create_topics(None, vec![topic("b", 1)], false).await[0].is_ok());
    running.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_replica_stores_a_schema_id_before_it_responds() {
    let dir = tempfile::tempdir().unwrap();
    let (running, controller) = start(dir.path()).await;
    let schemas = Access::new(running.node().clone(), Caller::system("test")).schemas();
    for name in ["string", "long"] {
        let definition = Definition { schema: format!("\"{name}\""), ..Definition::default() };
        let registered = schemas.register(name, definition.into()).await.unwrap();
        assert_eq!(controller.image().highest_schema_id, registered.id);
    }
    drop(schemas);
    running.shutdown().await;
}
