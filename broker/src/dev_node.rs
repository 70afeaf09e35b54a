//! A node of `vltava dev-cluster --control`: a real node with [`Faults`], which its parent process controls
//! through [`messages`].
//!
//! **Invariant:** it listens only on loopback, and opens only a data directory that it has created. So its
//! clock cannot make retention delete real records.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use vltava_access::{Access, Node};
use vltava_base::clock::Clock;
use vltava_base::tasks;
use vltava_kafka::handlers::HANDLERS;
pub use vltava_kafka::handlers::faults::APIS_WITH_ERRORS;
use vltava_kafka::handlers::faults::{Fault, Question, RequestFaults};
use vltava_metadata::config::BrokerConfig;
use vltava_metadata::config::broker::{ClusterFlags, Flags};
use vltava_metadata::config::settings::Settings;
use vltava_metadata::decide::{ControlError, NewTopic};
use vltava_metadata::image::TopicImage;
use vltava_node::peers::request::THIS_NODE;
use vltava_pipelines::task_producers;
use vltava_protocol::ErrorCode;
use vltava_protocol::api::ApiKey;
use vltava_protocol::ids::PartitionIndex;

use self::messages::{
    Call, Conditions, DiskState, Effect, FromNode, PartitionView, Setup, ToNode, View,
};
use crate::process::StopSignals;
use crate::start::{self, Faults, SealedTopics};

#[allow(missing_docs, reason = "the names of most fields say everything")]
pub mod messages;

/// Marks a data directory as one of a test cluster.
const MARKER_FILE: &str = "dev-node";
/// Tests start often, and their data need not survive the machine.
const DEFAULTS: [(&str, &str); 4] = [
    ("group.initial.rebalance.delay.ms", "0"),
    ("log.durability", "page-cache"),
    ("offsets.topic.num.partitions", "3"),
    ("transaction.state.log.num.partitions", "3"),
];
/// How often to check whether a new log start offset is committed.
const COMMIT_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The API with this name of Kafka's, if a node serves it.
pub fn api_named(name: &str) -> Option<ApiKey> {
    let mut served = HANDLERS.iter().map(|handler| handler.api.key);
    served.find(|api| vltava_kafka::handlers::name_of(*api as i16) == Some(name))
}

/// Runs the node until a signal stops it. Takes the parent's messages from `input`, and writes its own to
/// standard output. An error is a line for the node's log.
pub fn run(
    setup: Setup,
    input: mpsc::UnboundedReceiver<ToNode>,
) -> Pin<Box<dyn Future<Output = Result<(), String>>>> {
    Box::pin(async move {
        let config = configuration(&setup)?;
        claim(&setup.data_dir).map_err(|error| {
            format!("cannot use the data directory {}: {error}", setup.data_dir.display())
        })?;
        let mut signals =
            StopSignals::take().map_err(|error| format!("cannot handle signals: {error}"))?;
        let (requests, questions) = RequestFaults::new();
        let dev = Arc::new(DevNode {
            clock: Arc::default(),
            is_disk_full: Arc::default(),
            requests,
            conditions: Mutex::default(),
            node: OnceLock::new(),
        });
        dev.clock.ignore_majority();
        dev.apply(Some(setup.conditions));
        tasks::spawn(dev.clone().serve(input, questions));
        let running = tokio::select! {
            started = start::start_with_faults(config, SealedTopics::new(), dev.faults()) => {
                started.map_err(|error| error.to_string())?
            }
            _ = signals.next() => return Ok(()),
        };
        let failure = async {
            if let Err(error) = running.registered().await {
                return error;
            }
            dev.node.get_or_init(|| running.node().clone());
            dev.apply(None);
            running.failure().await
        };
        let ended = tokio::select! {
            error = failure => Err(error.to_string()),
            _ = signals.next() => Ok(()),
        };
        running.shutdown().await;
        ended
    })
}

fn configuration(setup: &Setup) -> Result<BrokerConfig, String> {
    let local = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let cluster = ClusterFlags {
        peers: setup.peers.iter().map(|(node, port)| (*node, local(*port).to_string())).collect(),
        join: None,
        listen_peers: Some(local(setup.peer_port)),
    };
    let flags = Flags {
        node_id: setup.node,
        data_dir: setup.data_dir.clone(),
        listen: local(setup.kafka_port),
        advertise: None,
        advertise_external: None,
        admin: Some(local(setup.admin_port)),
        http: Some(local(setup.http_port)),
        registry: None,
        postgres: None,
        cluster: if setup.peers.len() > 1 { cluster } else { ClusterFlags::default() },
    };
    let collected = Settings::collect(None, [], &setup.sets);
    let mut settings = collected.map_err(|error| error.to_string())?.settings;
    if settings.get("listeners").is_some() {
        return Err("cannot set listeners with --control: use --port".to_owned());
    }
    if settings.get("cluster.secret.file").is_some() {
        return Err("cannot set cluster.secret.file with --control".to_owned());
    }
    let defaults = DEFAULTS.map(|(key, value)| (key, value.to_owned()));
    settings.set_defaults(&defaults, "--control").map_err(|error| error.to_string())?;
    BrokerConfig::new(flags, settings).map_err(|error| error.to_string())
}

/// Creates the data directory, or checks that an earlier start has.
fn claim(dir: &Path) -> io::Result<()> {
    let marker = dir.join(MARKER_FILE);
    if marker.exists() {
        return Ok(());
    }
    // A node that was killed at its first start may have left an empty one.
    std::fs::create_dir_all(dir)?;
    if std::fs::read_dir(dir)?.next().is_some() {
        return Err(io::Error::other("it was not created by dev-cluster --control"));
    }
    File::create_new(marker).map(drop)
}

/// The means by which the parent changes a node.
struct DevNode {
    clock: Arc<Clock>,
    is_disk_full: Arc<AtomicBool>,
    requests: Arc<RequestFaults>,
    conditions: Mutex<Conditions>,
    /// Set once the node is ready.
    node: OnceLock<Arc<Node>>,
}

impl DevNode {
    fn faults(&self) -> Faults {
        Faults {
            clock: self.clock.clone(),
            boot_id: None,
            is_disk_full: Some(self.is_disk_full.clone()),
            simulated_disk: None,
            wrap_disk: None,
            requests: Some(self.requests.clone()),
        }
    }

    /// Applies new conditions, or else the last ones again.
    fn apply(&self, new: Option<Conditions>) {
        let mut conditions = self.conditions.lock();
        if let Some(new) = new {
            self.clock.advance(new.ahead_ms - conditions.ahead_ms);
            *conditions = new;
        }
        self.requests.intercept(conditions.api_keys.clone());
        self.is_disk_full.store(conditions.disk == DiskState::Full, Ordering::Relaxed);
        if let Some(node) = self.node.get()
            && conditions.disk == DiskState::Failed
            && !node.partitions.is_disk_failed()
        {
            // As after a failed sync, without waiting for the next one.
            tracing::error!("an injected fault takes the disk offline until the next start");
            node.partitions.log_dir().queue.poison();
            node.partitions.on_disk_failed();
        }
    }

    /// Exchanges messages with the parent, until the process ends.
    async fn serve(
        self: Arc<Self>,
        mut input: mpsc::UnboundedReceiver<ToNode>,
        mut questions: mpsc::Receiver<Question>,
    ) {
        let mut unanswered = HashMap::<u64, oneshot::Sender<Fault>>::new();
        let mut id = 0;
        loop {
            tokio::select! {
                Some(Question { api, client_id, is_complete, answer }) = questions.recv() => {
                    id += 1;
                    unanswered.insert(id, answer);
                    send(&FromNode::Question { id, api_key: api as i16, client_id, is_complete });
                }
                message = input.recv() => match message {
                    None => return,
                    Some(ToNode::Call { id, call }) => self.begin(id, call),
                    Some(ToNode::Answer { id, effect }) => {
                        if let Some((answer, effect)) = unanswered.remove(&id).zip(effect) {
                            // The client may have disconnected.
                            let _ = answer.send(fault_of(effect));
                        }
                    }
                },
            }
        }
    }

    /// Conditions are applied in order. Other calls may wait, so each has a task.
    fn begin(&self, id: u64, call: Call) {
        let finish = move |result| send(&FromNode::Return { id, result });
        match (call, self.node.get().cloned()) {
            (Call::Apply(conditions), _) => {
                self.apply(Some(conditions));
                finish(Ok(None));
            }
            (_, None) => finish(Err("it is not ready".to_owned())),
            (Call::View, Some(node)) => finish(Ok(Some(view(&node)))),
            (Call::CreateTopic { name, partitions, replicas, settings }, Some(node)) => {
                let topic = NewTopic {
                    name,
                    partitions: partitions.into(),
                    replication_factor: replicas.into(),
                    assignments: Vec::new(),
                    configs: settings.into_iter().map(|(key, value)| (key, Some(value))).collect(),
                };
                tasks::spawn(async move { finish(create_topic(&node, topic).await) });
            }
            (Call::CreateInternalTopic(name), Some(node)) => {
                tasks::spawn(async move {
                    finish(outcome(node.controller.auto_create(None, &[name]).await));
                });
            }
            (Call::RunTimers, Some(node)) => {
                tasks::spawn(async move { finish(run_timers(&node).await.map(|()| None)) });
            }
        }
    }
}

/// Retries while the metadata has no leader, as right after a fault. The parent has the deadline.
async fn create_topic(node: &Node, topic: NewTopic) -> Result<Option<View>, String> {
    let is_new = node.metadata.image().topic(&topic.name).is_none();
    let mut is_retry = false;
    loop {
        let created = node.controller.create_topics(None, vec![topic.clone()], false).await;
        match &created[..] {
            [Err(error)] if error.code() == ErrorCode::RequestTimedOut => is_retry = true,
            [Err(ControlError::Exists(_))] if is_new && is_retry => return Ok(None),
            _ => return outcome(created),
        }
    }
}

fn outcome<T, E: ToString>(results: Vec<Result<T, E>>) -> Result<Option<View>, String> {
    results.into_iter().find_map(Result::err).map_or(Ok(None), |error| Err(error.to_string()))
}

/// Ignores errors: without a parent, the input ends, and the process with it.
fn send(message: &FromNode) {
    let line = serde_json::to_string(message).expect("all keys are strings");
    let _ = writeln!(io::stdout().lock(), "{line}");
}

fn fault_of(effect: Effect) -> Fault {
    match effect {
        Effect::LoseResponse => Fault::LoseResponse,
        Effect::DelayResponse { ms } => Fault::DelayResponse(Duration::from_millis(ms.into())),
        Effect::Error { code } => {
            Fault::Error(ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError))
        }
    }
}

fn view(node: &Arc<Node>) -> View {
    let access = Access::new(node.clone(), THIS_NODE);
    let image = node.metadata.image();
    let partitions = |topic: &TopicImage| -> Vec<PartitionView> {
        let all = (0..).map(PartitionIndex).zip(&topic.partitions).map(|(index, partition)| {
            let (known, in_sync) = access.replication(topic, index);
            let leads = known.is_leader && known.confirmed && !known.is_offline;
            PartitionView {
                replicas: partition.replicas.iter().map(|(_, node)| *node).collect(),
                leader: known.leader,
                in_sync: in_sync.map_or_default(|nodes| nodes.to_vec()),
                leads_in: leads.then_some(known.epoch),
            }
        });
        all.collect()
    };
    View {
        applied: image.applied,
        alive: image.brokers.keys().copied().filter(|it| node.peers.is_alive(*it)).collect(),
        is_disk_failed: node.partitions.is_disk_failed(),
        topics: image.topics().map(|topic| (topic.name.to_string(), partitions(topic))).collect(),
    }
}

/// Wakes the coordinators, expires producers, and applies retention. Returns when that is committed.
async fn run_timers(node: &Node) -> Result<(), String> {
    let image = node.metadata.image();
    // A node deletes nothing by age until the others have reported the new time, too.
    node.peers.check_clock();
    if node.clock.is_doubted() {
        let is_alone = image.brokers.keys().filter(|it| node.peers.is_alive(**it)).count() < 2;
        if !is_alone {
            return Err("its clock differs from those of the other nodes".to_owned());
        }
    }
    for context in node.groups.contexts() {
        context.wake();
    }
    for context in node.transactions.contexts() {
        context.wake();
    }
    if image.is_restoring() {
        return Ok(());
    }
    node.partitions.expire_producers(node.clock.steady(), &task_producers(&image));
    for partition in node.partitions.all() {
        let Some(start) = partition.apply_retention(node.clock.now()) else { continue };
        while partition.view().log_start_offset < start && partition.leadership().is_leader {
            tokio::time::sleep(COMMIT_POLL_INTERVAL).await;
        }
    }
    Ok(())
}
