//! The processes and directories of a cluster whose nodes may exit, or never become ready.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::schedule::NODES;
use crate::harness::process::{self, Output};
use crate::harness::{BrokerOptions, Cluster, Tested, paths};
use crate::under_test::CLOCK_FILE;

const COMMAND_DEADLINE: Duration = Duration::from_mins(2);

/// Short intervals, so that damage is found, and a wrong clock has its effect, within a disaster.
const SETTINGS: [(&str, &str); 5] = [
    ("log.retention.check.interval.ms", "500"),
    ("log.scrub.interval.ms", "2000"),
    ("offsets.retention.check.interval.ms", "500"),
    ("offsets.topic.num.partitions", "3"),
    ("transaction.state.log.num.partitions", "1"),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum State {
    /// By a fault or by the operator.
    Stopped,
    /// By itself.
    Exited,
    Starting,
    /// The other nodes have not admitted it yet, or are no majority.
    Waiting,
    /// It was admitted, but has no copy of the metadata yet.
    Fetching,
    Ready,
}

/// What the test knows about the machine of a node.
#[derive(Default)]
pub(super) struct Machine {
    pub peer_address: String,
    /// Its data, while that is not mounted.
    pub volume: Option<PathBuf>,
    pub has_wrong_clock: bool,
    /// Whether its last process has ended with an orderly stop.
    pub has_stopped_cleanly: bool,
    /// Where the log of its last process begins.
    log_start: usize,
}

pub(super) struct Nodes {
    pub cluster: Cluster,
    /// By node id, from 1.
    pub machines: Vec<Machine>,
    binary: String,
    /// Has a file for each node whose clock was set, named after its id.
    clocks: TempDir,
    /// The data directories that the operator has moved aside.
    aside: Vec<PathBuf>,
    begun: Instant,
    history: Vec<String>,
}

impl Nodes {
    pub(super) fn found(binary: &str) -> Tested<Self> {
        let clocks = paths::fresh("clocks")?;
        let cluster = Cluster::start_with(binary, NODES, |options: BrokerOptions, node| {
            let clock = clocks.path().join(node.to_string());
            let options = options.environment(CLOCK_FILE, &clock.to_string_lossy());
            SETTINGS.iter().fold(options, |options, (key, value)| options.set(key, value))
        })?;
        let machine = |node| Machine {
            peer_address: cluster.peer_address(node).to_owned(),
            ..Machine::default()
        };
        let machines = (1..=NODES).map(machine).collect();
        let binary = binary.to_owned();
        let begun = Instant::now();
        Ok(Self {
            cluster,
            machines,
            binary,
            clocks,
            aside: Vec::new(),
            begun,
            history: Vec::new(),
        })
    }

    /// Adds an event to the history.
    pub(super) fn note(&mut self, event: &str) {
        self.history.push(format!("{:4} s  {event}", self.begun.elapsed().as_secs()));
    }

    pub(super) fn history(&self) -> String {
        self.history.join("\n")
    }

    pub(super) fn machine(&mut self, node: usize) -> &mut Machine {
        &mut self.machines[node - 1]
    }

    pub(super) fn data_dir(&self, node: usize) -> PathBuf {
        self.cluster.brokers()[node - 1].data_dir().to_owned()
    }

    /// Sets the clock of a machine, whether its node is running or not.
    pub(super) fn set_clock(&mut self, node: usize, ahead_ms: i64) -> Tested {
        self.machine(node).has_wrong_clock = ahead_ms != 0;
        Ok(std::fs::write(self.clocks.path().join(node.to_string()), ahead_ms.to_string())?)
    }

    pub(super) fn state(&mut self, node: usize) -> Tested<State> {
        let broker = self.cluster.node(node);
        if broker.pid().is_none() {
            return Ok(State::Stopped);
        }
        if broker.is_ready()? {
            return Ok(State::Ready);
        }
        if !broker.is_running()? {
            return Ok(State::Exited);
        }
        let log = self.log(node)?;
        let is_waiting = log.rfind("cannot join the cluster yet") > log.rfind(" joined")
            || log.contains("cannot register yet");
        if is_waiting {
            return Ok(State::Waiting);
        }
        let is_fetching = log.contains("waiting for the cluster's metadata");
        Ok(if is_fetching { State::Fetching } else { State::Starting })
    }

    pub(super) fn ready(&mut self) -> Tested<Vec<usize>> {
        let mut ready = Vec::new();
        for node in 1..=NODES {
            if self.state(node)? == State::Ready {
                ready.push(node);
            }
        }
        Ok(ready)
    }

    /// The addresses of the nodes that are ready.
    pub(super) fn bootstrap(&mut self) -> Tested<String> {
        let ready = self.ready()?;
        let brokers = self.cluster.brokers();
        Ok(ready.iter().map(|node| brokers[node - 1].bootstrap()).collect::<Vec<_>>().join(","))
    }

    /// What the last process of a node has written to standard error.
    pub(super) fn log(&self, node: usize) -> Tested<String> {
        let log = std::fs::read(self.cluster.brokers()[node - 1].stderr_path())?;
        Ok(String::from_utf8_lossy(&log[self.machines[node - 1].log_start..]).into_owned())
    }

    /// Stops a node, in an orderly way if it is ready. Fails if it has panicked.
    pub(super) fn stop(&mut self, node: usize) -> Tested {
        if self.state(node)? == State::Ready {
            let status = self.cluster.node(node).terminate()?;
            self.machine(node).has_stopped_cleanly = status.success();
        }
        self.cluster.node(node).kill9()?;
        match self.log(node)?.lines().find(|line| line.contains("panicked")) {
            Some(line) => Err(format!("node {node}: {line}").into()),
            None => Ok(()),
        }
    }

    /// Restarts a node, and does not wait for it.
    pub(super) fn restart(&mut self, node: usize) -> Tested {
        self.stop(node)?;
        let log_start = self.cluster.node(node).stderr_path().metadata()?.len() as usize;
        let machine = self.machine(node);
        machine.log_start = log_start;
        machine.has_stopped_cleanly = false;
        self.cluster.node(node).begin_restart()
    }

    /// Stops a node, and keeps its data directory under another name.
    pub(super) fn move_aside(&mut self, node: usize) -> Tested {
        self.stop(node)?;
        let data = self.data_dir(node);
        if data.exists() {
            let aside = data.with_extension(format!("aside-{}", self.aside.len()));
            std::fs::rename(data, &aside)?;
            self.aside.push(aside);
        }
        Ok(())
    }

    /// Restarts a node with its volume, if that is not mounted. Returns whether it was not.
    pub(super) fn mount(&mut self, node: usize) -> Tested<bool> {
        let Some(volume) = self.machine(node).volume.take() else { return Ok(false) };
        self.note(&format!("the volume of node {node} returns"));
        self.move_aside(node)?;
        std::fs::rename(volume, self.data_dir(node))?;
        self.restart(node).map(|()| true)
    }

    /// The segments that the documentation tells an operator to dump: those of abandoned replicas, and those
    /// in the directories that were moved aside or are not mounted.
    pub(super) fn kept_segments(&self) -> Vec<PathBuf> {
        let volumes = self.machines.iter().filter_map(|machine| machine.volume.clone());
        let abandoned = (1..=NODES).map(|node| self.data_dir(node).join("abandoned"));
        let dirs = self.aside.iter().cloned().chain(volumes).chain(abandoned);
        dirs.flat_map(|dir| segments(&dir)).collect()
    }

    /// The segments of the replicas that the nodes use.
    pub(super) fn used_segments(&self) -> Vec<PathBuf> {
        (1..=NODES).flat_map(|node| segments(&self.data_dir(node).join("logs"))).collect()
    }

    /// The segments on all disks.
    pub(super) fn all_segments(&self) -> Vec<PathBuf> {
        [self.used_segments(), self.kept_segments()].concat()
    }

    /// Runs a line that begins with `vltava` in a shell, with a node as the default for `--bootstrap`. It may
    /// end with any status.
    pub(super) fn run(&self, node: usize, line: &str) -> Tested<Output> {
        let arguments = line.strip_prefix("vltava ").ok_or("not a command of vltava")?;
        let mut command = process::isolated("sh");
        command.arg("-c").arg(format!("exec \"$0\" {arguments}")).arg(&self.binary);
        command.env("VLTAVA_BOOTSTRAP", self.cluster.brokers()[node - 1].listen_address());
        process::run(&mut command, b"", COMMAND_DEADLINE)
    }

    /// What `vltava log dump --records` prints of these segments.
    pub(super) fn dump(&self, segments: &[PathBuf]) -> Tested<String> {
        let mut command = process::isolated(&self.binary);
        command.args(["log", "dump", "--records"]).args(segments);
        Ok(process::run(&mut command, b"", COMMAND_DEADLINE)?.stdout)
    }
}

/// All files below a directory, in order. A running node may delete any of them.
pub(super) fn files(dir: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut found: Vec<_> =
        paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect();
    found.sort();
    found
}

pub(super) fn segments(dir: &Path) -> Vec<PathBuf> {
    files(dir).into_iter().filter(|path| path.extension().is_some_and(|it| it == "log")).collect()
}
