//! The machines of a cluster and of its clients, and the loop that advances their time.

use std::cell::RefCell;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::{JoinHandle, spawn_local};
use vltava::start::{Faults, SealedTopics, StartError, start_with_faults};
use vltava_access::{Access, Node};
use vltava_metadata::ClusterVersion;
use vltava_metadata::config::BrokerConfig;
use vltava_metadata::config::broker::{ClusterFlags, Flags};
use vltava_metadata::config::settings::Settings;
use vltava_metadata::security::Caller;
use vltava_node::log_dir::LogDirError;
use vltava_protocol::ids::NodeId;
use vltava_storage::disk::sim::SimDisk;
use vltava_storage::wal::WalError;

use crate::history::{self, Random};
use crate::ledger::{self, Ledger};
use crate::network::Network;
use crate::process::Process;
use crate::workload::Workload;
use crate::{bounds, system, transactions};

const KAFKA_PORT: u16 = 9092;
const PEER_PORT: u16 = 9093;
const SETTINGS: [&str; 3] = [
    "memory.bytes=536870912",
    "offsets.topic.num.partitions=2",
    "transaction.state.log.num.partitions=2",
];
/// The time between two checks of a condition.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The index of the clients' machine.
pub(crate) const CLIENTS: usize = 99;

/// The address of the machine with this index.
pub(crate) fn ip(index: usize) -> IpAddr {
    [10, 0, 0, index as u8 + 1].into()
}

/// The address at which clients reach the node on a machine.
pub(crate) fn broker(index: usize) -> String {
    SocketAddr::new(ip(index), KAFKA_PORT).to_string()
}

pub(crate) fn node_id(index: usize) -> NodeId {
    NodeId(index as i32 + 1)
}

/// The machine of a node.
pub(crate) struct Machine {
    pub(crate) disk: SimDisk,
    /// Counts the power cuts.
    boots: u64,
    pub(crate) running: Option<Running>,
    /// The disks that the operator has moved aside.
    pub(crate) former_disks: Vec<SimDisk>,
    /// Whether only the reserve of the disk is left.
    pub(crate) is_full: Arc<AtomicBool>,
    /// Whether the node starts with `--join` instead of `--peers`.
    joins: bool,
    /// Whether the operator has removed the node, and never starts it again.
    pub(crate) is_removed: bool,
    /// Whether a fault entitles the node to exit with an error. The next start then follows its advice.
    pub(crate) may_fail: bool,
    /// The error with which its last process has ended.
    pub(crate) failure: Rc<RefCell<Option<StartError>>>,
}

impl Machine {
    fn new(disk: SimDisk) -> Self {
        Self {
            disk,
            boots: 0,
            running: None,
            former_disks: Vec::new(),
            is_full: Arc::default(),
            joins: false,
            is_removed: false,
            may_fail: false,
            failure: Rc::default(),
        }
    }
}

/// The process of a node.
pub(crate) struct Running {
    pub(crate) process: Process,
    main: JoinHandle<()>,
    /// Set from the registration to the begin of a stop.
    node: Rc<RefCell<Option<Arc<Node>>>>,
    stop: Rc<Notify>,
}

pub(crate) struct World {
    pub(crate) network: Network,
    pub(crate) machines: Vec<Machine>,
    pub(crate) clients: Process,
    pub(crate) ledger: Rc<RefCell<Ledger>>,
    /// Further settings of the nodes that start from now on, as `key=value`.
    pub(crate) settings: Vec<&'static str>,
    /// A machine that `--join` does not name.
    pub(crate) unnamed: Option<usize>,
    /// The number of nodes that have founded the cluster.
    founders: usize,
    random: Random,
}

impl World {
    /// The machines for a new cluster, whose nodes are not started yet.
    pub(crate) fn new(nodes: usize, mut random: Random) -> Self {
        let network = Network::new(random.fork());
        let machine = |_| Machine::new(SimDisk::new(random.within(0..u64::MAX)));
        let machines = (0..nodes).map(machine).collect();
        let clients = Process::new(ip(CLIENTS), &network, random.fork());
        Self {
            network,
            machines,
            clients,
            ledger: Rc::default(),
            settings: Vec::new(),
            unnamed: None,
            founders: nodes,
            random,
        }
    }

    /// The machines whose nodes were not removed.
    pub(crate) fn members(&self) -> Vec<usize> {
        (0..self.machines.len()).filter(|index| !self.machines[*index].is_removed).collect()
    }

    /// Adds a machine whose node joins the cluster when it is started. Returns its index.
    pub(crate) fn add_machine(&mut self) -> usize {
        let disk = SimDisk::new(self.random.within(0..u64::MAX));
        self.machines.push(Machine { joins: true, ..Machine::new(disk) });
        self.machines.len() - 1
    }

    /// Ends the process of a node, and gives it an empty disk. Returns the old one.
    pub(crate) fn replace_disk(&mut self, index: usize) -> SimDisk {
        tracing::info!(node = %node_id(index), "the node gets an empty disk");
        self.kill(index);
        let data_dir = self.config(index).flags.data_dir;
        std::fs::remove_dir_all(data_dir).expect("the current directory is our own");
        let machine = &mut self.machines[index];
        machine.joins = true;
        machine.failure.take();
        std::mem::replace(&mut machine.disk, SimDisk::new(self.random.within(0..u64::MAX)))
    }

    pub(crate) fn workload(&mut self) -> Workload {
        let brokers = self.members().into_iter().map(broker).collect();
        Workload { ledger: self.ledger.clone(), brokers, random: self.random.fork() }
    }

    /// The node on a machine, if it serves clients.
    pub(crate) fn node(&self, index: usize) -> Option<Arc<Node>> {
        self.machines[index].running.as_ref()?.node.borrow().clone()
    }

    /// Starts the node on a machine, unless it runs or was removed.
    pub(crate) fn start(&mut self, index: usize) {
        if self.machines[index].running.is_some() || self.machines[index].is_removed {
            return;
        }
        if let Some(failure) = self.machines[index].failure.take() {
            self.follow_advice(index, &failure);
        }
        let config = self.config(index);
        let workload = self.workload();
        let machine = &mut self.machines[index];
        let faults = Faults {
            boot_id: Some(format!("boot-{}", machine.boots)),
            simulated_disk: Some(Arc::new(machine.disk.clone())),
            is_disk_full: Some(machine.is_full.clone()),
            ..Faults::default()
        };
        let process = Process::new(ip(index), &self.network, self.random.fork());
        let node = Rc::default();
        let stop = Rc::default();
        let serving = serve(config, faults, workload, Rc::clone(&node), Rc::clone(&stop));
        let failure = machine.failure.clone();
        let main = process.spawn(async move { drop(failure.replace(serving.await.err())) });
        machine.running = Some(Running { process, main, node, stop });
    }

    /// Does what an operator is told to do before the next start of a node that has failed.
    fn follow_advice(&mut self, index: usize, failure: &StartError) {
        match failure {
            StartError::LostMetadata
            | StartError::LogDir(LogDirError::Wal(WalError::Io { .. })) => {}
            // A removed node must not return, and the advice may be to keep the directory for now.
            StartError::Out(reason, advice)
                if reason.contains("was removed") || !advice.starts_with("move") => {}
            StartError::Out(..) | StartError::LogDir(LogDirError::Wal(_)) => {
                let disk = self.replace_disk(index);
                self.machines[index].former_disks.push(disk);
            }
            _ => ledger::violate(format!("node {} has failed: {failure}", node_id(index))),
        }
    }

    /// Asks a node to stop. Its process ends when it has done so.
    pub(crate) fn stop(&self, index: usize) {
        if let Some(running) = &self.machines[index].running {
            running.node.take();
            running.stop.notify_one();
        }
    }

    /// Ends the process of a node. The page cache survives.
    pub(crate) fn kill(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        if let Some(running) = machine.running.take() {
            running.process.kill();
            machine.disk = machine.disk.crash();
            self.network.detach(ip(index));
        }
    }

    pub(crate) fn cut_power(&mut self, index: usize) {
        self.network.cut_power(ip(index));
        self.kill(index);
        let machine = &mut self.machines[index];
        machine.boots += 1;
        machine.disk = machine.disk.power_cut(machine.boots);
    }

    /// Adds the content of all disks to the history, and ends all processes.
    pub(crate) fn end(self) {
        for machine in self.machines {
            machine.disk.tree().values().for_each(|content| history::note_bytes(content));
            machine.running.into_iter().for_each(|running| running.process.kill());
        }
        self.clients.kill();
    }

    /// Errors: the first violation.
    pub(crate) fn run_for(&mut self, time: Duration) -> Result<(), String> {
        let end = system::now() + time;
        while system::now() < end {
            self.step(end);
            ledger::check()?;
        }
        if system::has_other_thread() {
            return Err("a thread was started without `tasks` or `host`".to_owned());
        }
        Ok(())
    }

    /// Runs until `check` succeeds. Errors: a violation, or the last error of `check` after `limit`.
    pub(crate) fn run_until(
        &mut self,
        limit: Duration,
        mut check: impl FnMut(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        let end = system::now() + limit;
        while let Err(reason) = check(self) {
            if system::now() >= end {
                return Err(format!("after {limit:?}, {reason}"));
            }
            self.run_for(CHECK_INTERVAL)?;
        }
        Ok(())
    }

    /// Runs until a task of the clients' process has ended, for at most `limit`.
    pub(crate) fn complete<T: 'static>(
        &mut self,
        what: &str,
        limit: Duration,
        task: impl Future<Output = T> + 'static,
    ) -> Result<T, String> {
        let (sender, mut output) = tokio::sync::oneshot::channel();
        let task = self.clients.spawn(async { drop(sender.send(task.await)) });
        let has_ended =
            |_: &mut Self| task.is_finished().then_some(()).ok_or(format!("cannot {what}"));
        self.run_until(limit, has_ended)?;
        output.try_recv().map_err(|_| format!("cannot {what} without a panic"))
    }

    /// Advances the time to the next packet or turn, but not beyond `end`.
    fn step(&mut self, end: Duration) {
        let mut next = self.network.next_due().map_or(end, |due| due.min(end));
        for process in self.processes() {
            next = process.next_turn().map_or(next, |turn| turn.min(next));
        }
        system::advance_to(next);
        self.network.clone().deliver(|to| {
            self.processes().filter(|it| it.machine() == to).for_each(Process::wake);
        });
        self.processes().for_each(Process::run_if_due);
        for index in 0..self.machines.len() {
            if self.machines[index].running.as_ref().is_some_and(|it| it.main.is_finished()) {
                self.kill(index);
                let machine = &self.machines[index];
                if let Some(error) = &*machine.failure.borrow() {
                    tracing::info!(node = %node_id(index), %error, "the node has exited");
                    if !machine.may_fail {
                        ledger::violate(format!("node {} has failed: {error}", node_id(index)));
                    }
                }
            }
        }
    }

    fn processes(&mut self) -> impl Iterator<Item = &mut Process> {
        let running = self.machines.iter_mut().filter_map(|machine| machine.running.as_mut());
        running.map(|running| &mut running.process).chain([&mut self.clients])
    }

    fn config(&self, index: usize) -> BrokerConfig {
        let peer = |index| (node_id(index), SocketAddr::new(ip(index), PEER_PORT).to_string());
        let mut cluster = ClusterFlags::default();
        if self.machines[index].joins {
            let is_named = |other: &usize| *other != index && Some(*other) != self.unnamed;
            let others = self.members().into_iter().filter(is_named);
            cluster.join = Some(others.map(|other| peer(other).1).collect::<Vec<_>>().join(","));
            cluster.listen_peers = Some(SocketAddr::new(ip(index), PEER_PORT));
        } else {
            cluster.peers = (0..self.founders).map(peer).collect();
        }
        let flags = Flags {
            node_id: node_id(index),
            // The path is relative, because nodes send it to each other.
            data_dir: format!("node-{}", node_id(index)).into(),
            listen: SocketAddr::new(ip(index), KAFKA_PORT),
            advertise: None,
            advertise_external: None,
            admin: None,
            http: None,
            registry: None,
            postgres: None,
            cluster,
        };
        std::fs::create_dir_all(&flags.data_dir).expect("the current directory is our own");
        let mut settings: Vec<_> =
            SETTINGS.iter().chain(&self.settings).map(|it| (*it).to_owned()).collect();
        if ClusterVersion::newest() == ClusterVersion::FIRST {
            // The release with that version has no such setting.
            settings.retain(|it| !it.starts_with("memory.bytes="));
        }
        let settings = Settings::collect(None, [], &settings);
        let settings = settings.expect("the settings are valid").settings;
        BrokerConfig::new(flags, settings).expect("the settings are valid")
    }
}

/// The life of a node, as in `vltava serve`, with its writers and checks inside.
async fn serve(
    config: BrokerConfig,
    faults: Faults,
    mut workload: Workload,
    node: Rc<RefCell<Option<Arc<Node>>>>,
    stop: Rc<Notify>,
) -> Result<(), StartError> {
    let running = tokio::select! {
        started = start_with_faults(config, SealedTopics::new(), faults) => started?,
        () = stop.notified() => return Ok(()),
    };
    let access = Access::new(running.node().clone(), Caller::system("simulator"));
    let tasks = [
        spawn_local(transactions::write(workload.fork(), access.clone())),
        spawn_local(workload.append(access)),
        spawn_local(bounds::watch(running.node().clone())),
    ];
    let serving = async {
        running.registered().await?;
        node.replace(Some(running.node().clone()));
        Err(running.failure().await)
    };
    let result = tokio::select! {
        result = serving => result,
        () = stop.notified() => Ok(()),
    };
    node.take();
    tasks.iter().for_each(JoinHandle::abort);
    running.shutdown().await;
    result
}
