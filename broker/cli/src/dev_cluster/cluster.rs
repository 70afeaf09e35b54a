//! A cluster under the control of a test: its directory, ports and processes, and the operations on them.
//!
//! An operation first records what is to hold, and then waits until it does. So one that times out leaves the
//! cluster in a known state. Errors are texts for the author of the test.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::num::{NonZeroU16, NonZeroUsize};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::net::TcpSocket;
use tokio::sync::watch;
use tokio::time::Instant;
use vltava::dev_node::messages::{Call, Conditions, DiskState, Setup, View};
use vltava_base::tasks::Tasks;
use vltava_metadata::image::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use vltava_node::coordinator::runtime::partition_for;
use vltava_protocol::ids::NodeId;

use super::DevClusterArgs;
use super::faults::{Fault, Faults};
use super::operation::{
    NewFault, NewTopic, Operation, PROTOCOL, Ready, ReadyNode, Reply, Role, Target,
};
use super::process::{self, Process};
use super::proxy::{self, Cuts};
use super::survey::{Survey, are_linked};

/// Bounds of the pause between two checks of a condition. It grows with the time that has passed.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(2);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(50);
/// A hundred years.
const AHEAD_MS_MAX: i64 = 100 * 365 * 86_400_000;
const REPLICAS_DEFAULT: u16 = 3;
const BACKLOG: u32 = 1024;

pub(super) struct Cluster {
    nodes: BTreeMap<NodeId, Node>,
    dir: PathBuf,
    /// Set if `dir` is to be removed.
    temporary: Option<TempDir>,
    sets: Vec<String>,
    ahead_ms: i64,
    faults: Arc<Mutex<Faults>>,
    cuts: watch::Sender<Cuts>,
    /// A message for each node that has exited by itself.
    exits: Vec<String>,
    /// When the current operation began, and what it waits for.
    begun: Instant,
    awaited: String,
    _proxies: Tasks,
}

struct Node {
    kafka: Port,
    admin: Port,
    http: Port,
    /// The node listens for others at `peer`; they connect to `proxy_port`.
    peer: Port,
    proxy_port: u16,
    log: PathBuf,
    disk: DiskState,
    /// `None` while it is down.
    process: Option<Process>,
}

/// A port that is bound without listening. The node can listen on it, but the kernel gives it to nobody else
/// while the node is down.
struct Port {
    number: u16,
    socket: TcpSocket,
}

impl Port {
    /// Port 0 is a free one.
    fn bind(ip: Ipv4Addr, number: u16) -> Result<Self, String> {
        let bind = || {
            let socket = TcpSocket::new_v4()?;
            socket.set_reuseaddr(true)?;
            socket.bind((ip, number).into())?;
            io::Result::Ok(Self { number: socket.local_addr()?.port(), socket })
        };
        bind().map_err(|error| format!("cannot use port {number}: {error}"))
    }

    /// BSD lets two sockets share a port only if their addresses differ.
    fn reserve(number: u16) -> Result<Self, String> {
        Self::bind(Ipv4Addr::UNSPECIFIED, number)
    }

    fn address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.number).into()
    }
}

impl Cluster {
    /// Acquires the directory and the ports. No node runs yet.
    pub(super) fn new(args: &DevClusterArgs) -> Result<Self, String> {
        let (dir, temporary) = directory(args.data_dir.as_deref())?;
        let cuts = watch::Sender::new(Cuts::new());
        let mut proxies = Tasks::default();
        let mut nodes = BTreeMap::new();
        for index in 0..args.nodes {
            let id = NodeId(i32::from(index) + 1);
            let port = |above: u16| args.port.map_or(0, |first| first + above + index);
            let peer = Port::reserve(0)?;
            let proxy = Port::bind(Ipv4Addr::LOCALHOST, port(1000))?;
            let listener = proxy.socket.listen(BACKLOG);
            let listener =
                listener.map_err(|error| format!("cannot use port {}: {error}", proxy.number))?;
            let proxying = proxy::run(listener, id, peer.address(), cuts.subscribe());
            proxies.spawn_boxed(Box::pin(proxying));
            let node = Node {
                kafka: Port::reserve(port(0))?,
                admin: Port::reserve(port(2000))?,
                http: Port::reserve(port(3000))?,
                peer,
                proxy_port: proxy.number,
                log: dir.join(format!("node-{id}.log")),
                disk: DiskState::Ok,
                process: None,
            };
            nodes.insert(id, node);
        }
        Ok(Self {
            nodes,
            dir,
            temporary,
            sets: args.sets.clone(),
            ahead_ms: 0,
            faults: Arc::default(),
            cuts,
            exits: Vec::new(),
            begun: Instant::now(),
            awaited: String::new(),
            _proxies: proxies,
        })
    }

    /// Starts all nodes, and returns when each of them knows all others.
    pub(super) async fn start(&mut self, timeout: Duration) -> Result<Ready, String> {
        for id in self.ids() {
            self.spawn(id)?;
        }
        let settled = tokio::time::timeout(timeout, self.settle()).await;
        settled.unwrap_or_else(|_| Err(self.timed_out(timeout)))?;
        let nodes = self.nodes.iter().map(|(id, node)| ReadyNode {
            id: *id,
            kafka: node.kafka.address(),
            admin: node.admin.address(),
            http: node.http.address(),
            log: node.log.display().to_string(),
        });
        let nodes: Vec<ReadyNode> = nodes.collect();
        let bootstrap: Vec<String> = nodes.iter().map(|node| node.kafka.to_string()).collect();
        let bootstrap = bootstrap.join(",");
        let data_dir = self.dir.display().to_string();
        Ok(Ready { protocol: PROTOCOL, bootstrap, data_dir, nodes })
    }

    /// Runs an operation other than `close`.
    pub(super) async fn run(
        &mut self,
        operation: Operation,
        timeout: Duration,
    ) -> Result<Reply, String> {
        // `close` reports a node that has exited meanwhile.
        let _ = self.reap();
        self.begun = Instant::now();
        let done = tokio::time::timeout(timeout, Box::pin(self.execute(operation))).await;
        done.unwrap_or_else(|_| Err(self.timed_out(timeout)))
    }

    /// Kills the nodes, and removes a temporary directory. Fails if a fault never fired, or a node has exited
    /// by itself.
    pub(super) async fn close(mut self) -> Result<(), String> {
        let _ = self.reap();
        let processes = self.nodes.values_mut().filter_map(|node| node.process.take());
        let processes: Vec<Process> = processes.collect();
        // All at once, so that none starts an election.
        for process in &processes {
            let _ = process.signal(Signal::KILL);
        }
        for process in processes {
            process.kill().await;
        }
        let mut problems: Vec<String> = self.faults.lock().unfired().collect();
        problems.append(&mut self.exits);
        if let Some(Err(error)) = self.temporary.map(TempDir::close) {
            problems.push(format!("cannot remove {}: {error}", self.dir.display()));
        }
        if problems.is_empty() { Ok(()) } else { Err(problems.join("; ")) }
    }

    async fn execute(&mut self, operation: Operation) -> Result<Reply, String> {
        let nothing = |()| Reply::default();
        match operation {
            Operation::Topic(topic) => self.create_topic(topic).await.map(nothing),
            Operation::Kill { node } => self.end_node(&node, Signal::KILL).await,
            Operation::Stop { node } => self.end_node(&node, Signal::TERM).await,
            Operation::Start { node } => self.start_node(&node).await,
            Operation::Pause { node } => self.pause(&node).await,
            Operation::Resume { node } => self.resume(&node).await,
            Operation::Cut { node, to } => self.cut(&node, to.as_ref()).await,
            Operation::Heal {} => {
                self.cuts.send_modify(Cuts::clear);
                Ok(Reply::default())
            }
            Operation::Disk { node, state } => {
                let id = self.find(&node).await?;
                self.node(id).disk = state;
                self.apply_conditions().await.map(|()| id.into())
            }
            Operation::Clock { advance_ms } => self.advance_clocks(advance_ms).await,
            Operation::Fault(fault) => self.add_fault(&fault).await,
            Operation::Wait { fault: None, node: None } => self.settle().await.map(nothing),
            Operation::Wait { fault: Some(number), node: None } => {
                self.await_fault(number).await.map(nothing)
            }
            Operation::Wait { fault: None, node: Some(node) } => {
                let id = self.find(&node).await?;
                self.await_ready(id).await.map(|()| id.into())
            }
            Operation::Wait { .. } => Err("wait takes fault or node, not both".to_owned()),
            Operation::Close {} => unreachable!("the caller ends the cluster"),
        }
    }

    async fn create_topic(&mut self, topic: NewTopic) -> Result<(), String> {
        let NewTopic { name, partitions, replicas, settings } = topic;
        let default_replicas = REPLICAS_DEFAULT.min(self.nodes.len() as u16);
        let call = Call::CreateTopic {
            name: name.clone(),
            partitions: partitions.map_or(1, NonZeroU16::get),
            replicas: replicas.map_or(default_replicas, NonZeroU16::get),
            settings,
        };
        let id = self.until("a node", Survey::best_connected).await?;
        self.awaited = format!("node {id} to create topic {name}");
        let created = self.running(id)?.call(call).await;
        created.map_err(|error| format!("cannot create topic {name}: {error}"))?;
        self.until(&format!("topic {name}"), |survey| survey.check_topic(&name)).await
    }

    async fn end_node(&mut self, node: &Target, signal: Signal) -> Result<Reply, String> {
        let id = self.find(node).await?;
        let process = if signal == Signal::KILL { self.process(id)? } else { self.running(id)? };
        process.signal(signal).map_err(|error| format!("cannot signal node {id}: {error}"))?;
        process.is_ending = true;
        while self.node(id).process.is_some() {
            self.pause_for(format!("node {id} to exit")).await?;
        }
        Ok(id.into())
    }

    async fn start_node(&mut self, node: &Target) -> Result<Reply, String> {
        let id = self.find(node).await?;
        if self.node(id).process.is_some() {
            return Err(format!("node {id} is not down"));
        }
        if self.node(id).disk == DiskState::Failed {
            return Err(format!("the disk of node {id} has failed: set its state to ok first"));
        }
        self.spawn(id)?;
        let is_reached = |other: &NodeId| {
            are_linked(&self.cuts.borrow(), id, *other)
                && self.nodes[other].disk != DiskState::Failed
        };
        if 2 * self.running_ids().into_iter().filter(is_reached).count() > self.nodes.len() {
            self.await_ready(id).await?;
            self.run_timers(id).await?;
        }
        Ok(id.into())
    }

    async fn pause(&mut self, node: &Target) -> Result<Reply, String> {
        let id = self.find(node).await?;
        let failed = |error: io::Error| format!("cannot pause node {id}: {error}");
        let process = self.running(id)?;
        process.signal(Signal::STOP).map_err(failed)?;
        process.is_paused = true;
        while !self.process(id)?.has_stopped().map_err(failed)? {
            self.pause_for(format!("the threads of node {id} to stop")).await?;
        }
        Ok(id.into())
    }

    async fn resume(&mut self, node: &Target) -> Result<Reply, String> {
        let id = self.find(node).await?;
        let process = self.process(id)?;
        if !process.is_paused {
            return Err(format!("node {id} is not paused"));
        }
        process
            .signal(Signal::CONT)
            .map_err(|error| format!("cannot resume node {id}: {error}"))?;
        process.is_paused = false;
        self.apply_conditions().await?;
        self.run_timers(id).await?;
        Ok(id.into())
    }

    async fn cut(&mut self, node: &Target, to: Option<&Target>) -> Result<Reply, String> {
        let id = self.find(node).await?;
        let Some(to) = to else {
            let others = self.nodes.keys().copied().filter(|other| *other != id);
            let both_ways = others.flat_map(|other| [(id, other), (other, id)]);
            self.cuts.send_modify(|cuts| cuts.extend(both_ways));
            return Ok(id.into());
        };
        let to = self.find(to).await?;
        if to == id {
            return Err(format!("cannot cut node {id} from itself"));
        }
        self.cuts.send_modify(|cuts| cuts.extend([(id, to)]));
        Ok(Reply { to: Some(to), ..id.into() })
    }

    async fn advance_clocks(&mut self, ms: u64) -> Result<Reply, String> {
        let ahead_ms = self.ahead_ms.saturating_add_unsigned(ms);
        if ahead_ms > AHEAD_MS_MAX {
            return Err(format!("the clocks can be at most {AHEAD_MS_MAX} ms ahead"));
        }
        self.ahead_ms = ahead_ms;
        self.apply_conditions().await?;
        for id in self.running_ids() {
            self.run_timers(id).await?;
        }
        Ok(Reply { ahead_ms: Some(ahead_ms), ..Reply::default() })
    }

    /// Makes a node do what has become due by `clock`. One that is not ready has no timers yet.
    async fn run_timers(&mut self, id: NodeId) -> Result<(), String> {
        while self.ahead_ms > 0 && self.view(id).await?.is_some() {
            self.awaited = format!("node {id} to apply retention");
            match self.running(id)?.call(Call::RunTimers).await {
                Ok(_) => break,
                Err(reason) => self.pause_for(format!("node {id}: {reason}")).await?,
            }
        }
        Ok(())
    }

    async fn add_fault(&mut self, new: &NewFault) -> Result<Reply, String> {
        let fault = Fault::new(new)?;
        let node = match &new.node {
            Some(node) => Some(self.find(node).await?),
            None => None,
        };
        let number = self.faults.lock().add(fault, node)?;
        self.apply_conditions().await?;
        Ok(Reply { node, fault: Some(number), ..Reply::default() })
    }

    async fn await_fault(&mut self, number: NonZeroUsize) -> Result<(), String> {
        loop {
            let (fired, count) = self.faults.lock().progress(number)?;
            if fired == count {
                return Ok(());
            }
            self.pause_for(format!("fault {number}: it has fired {fired} of {count} times"))
                .await?;
        }
    }

    async fn await_ready(&mut self, id: NodeId) -> Result<(), String> {
        while self.view(id).await?.is_none() {
            self.pause_for(format!("node {id} to be ready")).await?;
        }
        Ok(())
    }

    async fn settle(&mut self) -> Result<(), String> {
        self.until("the cluster to settle", Survey::check_settled).await?;
        // A partition that had no leader when the clocks moved has not applied retention.
        for id in self.running_ids() {
            self.run_timers(id).await?;
        }
        Ok(())
    }

    /// The id of a node. Waits until a running node has the role.
    async fn find(&mut self, node: &Target) -> Result<NodeId, String> {
        let role = match node {
            Target::Id(id) if self.nodes.contains_key(id) => return Ok(*id),
            Target::Id(id) => {
                return Err(format!("there is no node {id}: ids are 1 to {}", self.nodes.len()));
            }
            Target::Role(role) => role,
        };
        let what = role.to_string();
        let (topic, key) = match role {
            Role::Leader(topic, index) => {
                return self.until(&what, |survey| Ok(survey.leader(topic, *index)?.0)).await;
            }
            Role::Coordinator(group) => (OFFSETS_TOPIC, group),
            Role::TransactionCoordinator(id) => (TRANSACTIONS_TOPIC, id),
        };
        // The first client that looks for a coordinator creates its topic, too.
        while self.survey().await.partition_count(topic).is_err() {
            let id = self.until(&what, Survey::best_connected).await?;
            self.awaited = format!("{what}: node {id} is creating topic {topic}");
            let created = self.running(id)?.call(Call::CreateInternalTopic(topic.to_owned())).await;
            if let Err(error) = created {
                self.pause_for(format!("{what}: cannot create topic {topic}: {error}")).await?;
            }
        }
        let coordinator = |survey: &Survey| {
            let index = partition_for(key, survey.partition_count(topic)?);
            Ok(survey.leader(topic, index.map_or(0, |index| index.0 as usize))?.0)
        };
        self.until(&what, coordinator).await
    }

    /// Surveys the nodes until `check` succeeds.
    async fn until<T>(
        &mut self,
        what: &str,
        check: impl Fn(&Survey) -> Result<T, String>,
    ) -> Result<T, String> {
        what.clone_into(&mut self.awaited);
        loop {
            match check(&self.survey().await) {
                Ok(value) => return Ok(value),
                Err(reason) => self.pause_for(format!("{what}: {reason}")).await?,
            }
        }
    }

    async fn survey(&self) -> Survey {
        let mut survey = Survey { cuts: self.cuts.borrow().clone(), ..Survey::default() };
        for (id, node) in &self.nodes {
            let Some(process) = node.running() else { continue };
            match process.call(Call::View).await {
                Ok(Some(view)) => drop(survey.views.insert(*id, view)),
                _ => survey.starting.push(*id),
            }
        }
        survey
    }

    /// The view of a running node; `None` if it is not ready.
    async fn view(&mut self, id: NodeId) -> Result<Option<View>, String> {
        Ok(self.running(id)?.call(Call::View).await.ok().flatten())
    }

    /// Pauses between two checks. Fails if a node has exited by itself meanwhile.
    async fn pause_for(&mut self, awaited: String) -> Result<(), String> {
        self.awaited = awaited;
        let pause = (self.begun.elapsed() / 16).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX);
        tokio::time::sleep(pause).await;
        self.reap()
    }

    fn timed_out(&self, timeout: Duration) -> String {
        format!("timed out after {} ms waiting for {}", timeout.as_millis(), self.awaited)
    }

    /// Marks the nodes whose processes are gone as down. Fails if one has exited by itself, or has failed to
    /// stop cleanly.
    fn reap(&mut self) -> Result<(), String> {
        let known = self.exits.len();
        for (id, node) in &mut self.nodes {
            let Some(status) = node.process.as_mut().and_then(Process::exit_status) else {
                continue;
            };
            let is_ending = node.process.take().is_some_and(|process| process.is_ending);
            if !is_ending || status.code().is_some_and(|code| code != 0) {
                let tail = process::tail(&node.log).unwrap_or_else(|error| error.to_string());
                self.exits.push(format!("node {id} has exited ({status}); its log ends:\n{tail}"));
            }
        }
        self.exits.get(known).cloned().map_or(Ok(()), Err)
    }

    /// Sends the running nodes their conditions. The others get them when they start or resume.
    async fn apply_conditions(&mut self) -> Result<(), String> {
        for id in self.running_ids() {
            self.awaited = format!("node {id} to respond");
            let call = Call::Apply(self.conditions(id));
            let applied = self.running(id)?.call(call).await;
            applied.map_err(|reason| format!("cannot reach node {id}: {reason}"))?;
        }
        Ok(())
    }

    fn conditions(&self, id: NodeId) -> Conditions {
        let api_keys = self.faults.lock().api_keys();
        Conditions { ahead_ms: self.ahead_ms, disk: self.nodes[&id].disk, api_keys }
    }

    fn spawn(&mut self, id: NodeId) -> Result<(), String> {
        let node = &self.nodes[&id];
        let setup = Setup {
            node: id,
            data_dir: self.dir.join(format!("node-{id}")),
            kafka_port: node.kafka.number,
            admin_port: node.admin.number,
            http_port: node.http.number,
            peer_port: node.peer.number,
            peers: self.nodes.iter().map(|(id, node)| (*id, node.proxy_port)).collect(),
            sets: self.sets.clone(),
            conditions: self.conditions(id),
        };
        let process = Process::start(setup, &node.log, self.faults.clone());
        let process = process.map_err(|error| format!("cannot start node {id}: {error}"))?;
        self.node(id).process = Some(process);
        self.awaited = format!("node {id} to respond");
        Ok(())
    }

    fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    fn running_ids(&self) -> Vec<NodeId> {
        self.nodes.iter().filter(|(_, node)| node.running().is_some()).map(|(id, _)| *id).collect()
    }

    fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).expect("ids are checked when they are read")
    }

    /// The process of a node that is not down.
    fn process(&mut self, id: NodeId) -> Result<&mut Process, String> {
        self.node(id).process.as_mut().ok_or_else(|| format!("node {id} is down"))
    }

    /// The process of a node that is neither down, nor paused, nor stopping.
    fn running(&mut self, id: NodeId) -> Result<&mut Process, String> {
        match self.process(id)? {
            Process { is_paused: true, .. } => Err(format!("node {id} is paused")),
            Process { is_ending: true, .. } => Err(format!("node {id} is stopping")),
            process => Ok(process),
        }
    }
}

impl Node {
    fn running(&self) -> Option<&Process> {
        self.process.as_ref().filter(|process| !process.is_paused && !process.is_ending)
    }
}

/// The directory of a cluster, with an absolute path: the given one, or else a temporary one.
fn directory(given: Option<&Path>) -> Result<(PathBuf, Option<TempDir>), String> {
    let Some(given) = given else {
        let temporary = TempDir::with_prefix("vltava-");
        let temporary =
            temporary.map_err(|error| format!("cannot create a temporary directory: {error}"))?;
        return Ok((temporary.path().to_owned(), Some(temporary)));
    };
    let prepare = || {
        let dir = std::path::absolute(given)?;
        if dir.to_str().is_none() {
            return Err(io::Error::other("its path is not UTF-8"));
        }
        std::fs::create_dir_all(&dir)?;
        if std::fs::read_dir(&dir)?.next().is_some() {
            return Err(io::Error::other("it is not empty"));
        }
        Ok((dir, None))
    };
    prepare().map_err(|error| format!("cannot use the directory {}: {error}", given.display()))
}
