//! Shards on a complete node, across restarts.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use vltava::start;
use vltava::start::RunningNode;
use vltava_coordinator::shard::toy::{Ask, Toy};
use vltava_coordinator::snapshot::SNAPSHOT_RECORDS;
use vltava_metadata::config::BrokerConfig;
use vltava_metadata::config::broker::{ClusterFlags, Flags};
use vltava_metadata::config::settings::Settings;
use vltava_metadata::decide::{NewTopic, TopicRef};
use vltava_node::coordinator::context::{CoordinatorContext, Response};
use vltava_node::coordinator::runtime::CoordinatorRuntime;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{NodeId, Timestamp};

const TOPIC: &str = "__toys";

pub(crate) async fn start_node(dir: &Path) -> RunningNode {
    let flags = Flags {
        node_id: NodeId(1),
        data_dir: dir.to_owned(),
        listen: "127.0.0.1:0".parse().unwrap(),
        advertise: None,
        advertise_external: None,
        admin: None,
        http: None,
        registry: None,
        postgres: None,
        cluster: ClusterFlags::default(),
    };
    let config = BrokerConfig::new(flags, Settings::default()).unwrap();
    start::start(config, start::SealedTopics::new()).await.unwrap()
}

struct Toys {
    running: RunningNode,
    runtime: Arc<CoordinatorRuntime<Toy>>,
}

impl Toys {
    async fn start(dir: &Path) -> Self {
        let running = start_node(dir).await;
        let node = running.node();
        let partitions = node.partitions.clone();
        let clock = node.clock.clone();
        let runtime = CoordinatorRuntime::new(
            TOPIC,
            partitions,
            clock,
            |_| Toy::default(),
            Arc::new(|_, work| match work {}),
        );
        runtime.observe(&node.metadata);
        Self { running, runtime }
    }

    async fn create(&self) {
        let topic = NewTopic {
            name: TOPIC.into(),
            partitions: 2,
            replication_factor: 1,
            configs: vec![("cleanup.policy".into(), Some("compact".into()))],
            ..NewTopic::default()
        };
        let created = self.running.node().controller.create_topics(None, vec![topic], false).await;
        assert!(created.iter().all(Result::is_ok), "{created:?}");
    }

    /// Waits until the context leads, like a client that retries on `COORDINATOR_LOAD_IN_PROGRESS`.
    async fn context(&self, key: &str) -> Arc<CoordinatorContext<Toy>> {
        let context = self.runtime.context_of(key).unwrap();
        while context.epoch().is_err() {
            tokio::task::yield_now().await;
        }
        context
    }

    async fn ask(&self, key: &'static str, ask: Ask) -> Result<Option<String>, ErrorCode> {
        match self.context(key).await.submit(ask)? {
            Response::Ready(response) => response,
            Response::Deferred(deferred) => deferred.await?,
        }
    }

    async fn stop(self) {
        self.runtime.shutdown().await;
        self.running.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn committed_offsets_survive_restart_until_topic_deletion() {
    let dir = tempfile::tempdir().unwrap();
    let toys = Toys::start(dir.path()).await;
    assert_eq!(toys.runtime.context_of("a").unwrap_err(), ErrorCode::NotCoordinator);
    toys.create().await;
    let mut puts = Vec::new();
    for n in 0..50 {
        // Decided in order, before any of them is committed.
        let key = if n % 2 == 0 { "a" } else { "b" };
        puts.push(toys.context(key).await.submit(Ask::Put(key, n.to_string())).unwrap());
    }
    for (n, put) in puts.into_iter().enumerate() {
        let Response::Deferred(deferred) = put else { panic!("{n} was not committed yet") };
        assert_eq!(deferred.await.unwrap(), Ok(Some(n.to_string())));
    }
    toys.stop().await;

    let toys = Toys::start(dir.path()).await;
    assert_eq!(toys.ask("a", Ask::Get("a")).await, Ok(Some("48".into())));
    assert_eq!(toys.ask("b", Ask::Get("b")).await, Ok(Some("49".into())));

    let Ok(Response::Deferred(deferred)) = toys.context("a").await.submit(Ask::Wait(None)) else {
        panic!()
    };
    let name = vec![TopicRef::Name(TOPIC.into())];
    let deleted = toys.running.node().controller.delete_topics(name).await;
    assert!(deleted.iter().all(Result::is_ok), "{deleted:?}");
    let (Err(code) | Ok(Err(code))) = deferred.await else { panic!("its topic is gone") };
    assert_eq!(code, ErrorCode::NotCoordinator);
    assert_eq!(toys.runtime.context_of("a").unwrap_err(), ErrorCode::NotCoordinator);
    toys.create().await;
    assert_eq!(toys.ask("a", Ask::Get("a")).await, Ok(None));
    toys.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waits_time_out_or_are_dropped_with_their_caller() {
    let dir = tempfile::tempdir().unwrap();
    let toys = Toys::start(dir.path()).await;
    toys.create().await;
    let context = toys.context("a").await;
    let later = Timestamp(toys.running.node().clock.steady().0 + 3_600_000);
    let long = context.submit(Ask::Wait(Some(later))).ok();
    // Earlier than the deadline that the task sleeps until.
    let soon = Timestamp(later.0 - 3_600_000 + 20);
    let Ok(Response::Deferred(short)) = context.submit(Ask::Wait(Some(soon))) else { panic!() };
    assert_eq!(short.await.unwrap(), Ok(None));
    assert_eq!(context.read(|toy| toy.waiting.len()).unwrap(), 1);
    drop(long);
    assert_eq!(context.read(|toy| (toy.waiting.len(), toy.cancelled.len())).unwrap(), (0, 1));
    toys.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn correction_of_the_clock_reloads_the_shard_instead_of_running_its_timers() {
    let dir = tempfile::tempdir().unwrap();
    let toys = Toys::start(dir.path()).await;
    toys.create().await;
    let context = toys.context("a").await;
    let clock = toys.running.node().clock.clone();
    let in_an_hour = Timestamp(clock.agreed().0 + 3_600_000);
    let wait = context.submit(Ask::Wait(Some(in_an_hour))).unwrap();
    let put = context.submit(Ask::Put("a", "1".to_owned())).unwrap();
    clock.follow_majority(30 * 86_400_000);
    context.wake();
    assert!(matches!(put.wait().await, Ok(Ok(_))), "an append in flight completes");
    assert_eq!(wait.wait().await.flatten(), Err(ErrorCode::NotCoordinator));
    assert_eq!(toys.ask("a", Ask::Get("a")).await, Ok(Some("1".to_owned())));
    let soon = Timestamp(clock.agreed().0 + 20);
    assert_eq!(toys.ask("a", Ask::Wait(Some(soon))).await, Ok(None), "it has the new time");
    toys.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn loading_begins_with_the_snapshot() {
    const KEYS: [&str; 3] = ["a", "c", "e"];
    let dir = tempfile::tempdir().unwrap();
    let toys = Toys::start(dir.path()).await;
    toys.create().await;
    let context = toys.context("a").await;
    let mut last = None;
    for n in 0..SNAPSHOT_RECORDS + 5 {
        let key = KEYS[usize::try_from(n).unwrap() % KEYS.len()];
        last = Some(context.submit(Ask::Put(key, n.to_string())).unwrap());
        if n + 1 == SNAPSHOT_RECORDS || n % 1000 == 0 {
            let Some(Response::Deferred(deferred)) = last.take() else { panic!() };
            deferred.await.unwrap().unwrap();
        }
        if n + 1 == SNAPSHOT_RECORDS {
            let housekeeping = context.clone();
            tokio::task::spawn_blocking(move || housekeeping.housekeep()).await.unwrap();
        }
    }
    let Some(Response::Deferred(deferred)) = last else { panic!() };
    deferred.await.unwrap().unwrap();
    let expected: BTreeMap<_, _> = context.read(|toy| toy.committed.clone()).unwrap();
    let view = context.partition().view();
    let snapshots = context.snapshots().newest(&view).unwrap();
    // The sweep may have written a few rows again before it.
    let at = snapshots.offset.0;
    assert!((SNAPSHOT_RECORDS..view.high_watermark.0).contains(&at), "{at}");
    assert_eq!(snapshots.entries.len(), KEYS.len());
    drop(context);
    toys.stop().await;

    let toys = Toys::start(dir.path()).await;
    let context = toys.context("a").await;
    assert_eq!(context.read(|toy| toy.committed.clone()).unwrap(), expected);
    drop(context);
    toys.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shard_that_panics_is_reported_and_loaded_again_with_all_its_appends() {
    let dir = tempfile::tempdir().unwrap();
    let toys = Toys::start(dir.path()).await;
    toys.create().await;
    for in_timer in [false, true] {
        let context = toys.context("a").await;
        let value = in_timer.to_string();
        let parked = context.submit(Ask::Wait(None)).unwrap();
        // It is probably not committed at the panic.
        drop(context.submit(Ask::Put("a", value.clone())).unwrap());
        assert_eq!(toys.ask("a", Ask::Panic { in_timer }).await, Err(ErrorCode::NotCoordinator));
        assert_eq!(parked.wait().await, Err(ErrorCode::NotCoordinator));
        assert_eq!(toys.ask("a", Ask::Get("a")).await, Ok(Some(value)));
        assert_eq!(
            toys.running.node().supervisor.failing(),
            ["run its coordinators without a panic"]
        );
    }
    toys.stop().await;
}
