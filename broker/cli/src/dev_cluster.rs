//! `vltava dev-cluster`: runs a test cluster on this machine.
//!
//! Each broker is a process, so that it can be killed and restarted like a real one; its ready line shows
//! `node=` and `pid=`. All brokers exit with this command, even if it is killed.
//!
//! With `--control`, a test drives the cluster through standard input:
//!
//! ```text
//! test ── operation ──> control ──> process ── messages ──> node, node, node
//!                          └── cuts ──> proxy <── all connections between them ──┘
//! ```

use std::path::{Path, PathBuf};
use std::process::Stdio;

use clap::Args;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use vltava_security::setup;
use vltava_security::setup::Setup;

use super::serve::instructions;
use super::{CommandError, output};

mod cluster;
mod control;
mod faults;
pub(crate) mod node;
mod operation;
mod process;
mod proxy;
mod survey;

/// The defaults without `--control`.
const DATA_DIR: &str = "./vltava-cluster";
const PORT: u16 = 9092;

/// `vltava dev-cluster`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  vltava dev-cluster 3
  vltava dev-cluster 3 --secure
  vltava dev-cluster 3 --control
  vltava dev-cluster 3 --data-dir /tmp/cluster --port 19092 --set num.partitions=4")]
pub struct DevClusterArgs {
    /// Number of brokers.
    #[arg(value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// Data directory, with a subdirectory and a log file for each broker. By default ./vltava-cluster, or a
    /// temporary one with --control.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Client port of the first broker; the others use the next ones. Ports between nodes are 1000 higher,
    /// and admin ports 2000 higher. By default 9092, or free ports with --control.
    #[arg(long, value_name = "PORT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=60_000))]
    port: Option<u16>,
    /// Require logins, and TLS for Kafka clients and between nodes. Client settings for --command-config are
    /// written to the data directory.
    #[arg(long)]
    secure: bool,
    /// For tests: read operations and faults from standard input, and reply to each, as lines of JSON.
    #[arg(long, conflicts_with = "secure")]
    control: bool,
    /// Set a configuration key on all brokers. Can be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    sets: Vec<String>,
}

impl DevClusterArgs {
    fn data_dir(&self) -> &Path {
        self.data_dir.as_deref().unwrap_or(Path::new(DATA_DIR))
    }

    fn port(&self) -> u16 {
        self.port.unwrap_or(PORT)
    }
}

/// Runs until it is stopped, or all brokers have exited.
pub async fn run(args: DevClusterArgs) -> Result<(), CommandError> {
    if args.control {
        return control::run(&args).await.map_err(CommandError::Failed);
    }
    let io = |what: String| move |error| CommandError::Io { what, error };
    let mut terminate = signal(SignalKind::terminate()).map_err(io("signals".to_owned()))?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(io("signals".to_owned()))?;
    std::fs::create_dir_all(args.data_dir()).map_err(io(args.data_dir().display().to_string()))?;
    let mut brokers = tokio::task::JoinSet::new();
    let (stop, _) = tokio::sync::watch::channel(false);
    if args.secure {
        // Before the brokers, which would each create their own.
        let dir = args.data_dir().join(setup::DIR);
        let setup = Setup::prepare(&dir).map_err(io(dir.display().to_string()))?;
        output::lines(&instructions(&setup, &format!("127.0.0.1:{}", args.port())))?;
    }
    for node in 1..=args.nodes {
        let (broker, restart) = start(&args, node)?;
        brokers.spawn(watch(node, broker, restart, stop.subscribe()));
    }
    let all_exited = async { while brokers.join_next().await.is_some() {} };
    tokio::select! {
        () = all_exited => return Err(CommandError::Failed("all brokers have exited".to_owned())),
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    stop.send_replace(true);
    while brokers.join_next().await.is_some() {}
    Ok(())
}

/// Starts a broker. Also returns the command to restart it.
fn start(args: &DevClusterArgs, node: u16) -> Result<(Child, String), CommandError> {
    let port = |above: u16, node: u16| format!("127.0.0.1:{}", args.port() + above + node - 1);
    let peers: Vec<_> = (1..=args.nodes).map(|it| format!("{it}={}", port(1000, it))).collect();
    let log = args.data_dir().join(format!("node-{node}.log"));
    let io = |error| CommandError::Io { what: log.display().to_string(), error };
    let log_file = std::fs::OpenOptions::new().create(true).append(true).open(&log).map_err(io)?;
    let program = std::env::current_exe().map_err(io)?;
    let mut command = Command::new(program);
    command
        .args(["serve", "--node-id", &node.to_string()])
        .args(["--listen", &port(0, node), "--admin", &port(2000, node)])
        .arg("--data-dir")
        .arg(args.data_dir().join(format!("node-{node}")));
    if args.nodes > 1 {
        command.args(["--peers", &peers.join(",")]);
    }
    if args.secure {
        command.arg("--secure").arg(args.data_dir().join(setup::DIR));
    }
    for set in &args.sets {
        command.args(["--set", set]);
    }
    let plain = command.as_std();
    let words = std::iter::once(plain.get_program()).chain(plain.get_args());
    let restart = words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ");
    command.arg("--until-stdin-ends").stdin(Stdio::piped()).stdout(Stdio::piped());
    Ok((command.stderr(log_file).spawn().map_err(io)?, restart))
}

/// Prints a broker's ready line with its process id, and reports its exit.
async fn watch(
    node: u16,
    mut broker: Child,
    restart: String,
    mut stop: tokio::sync::watch::Receiver<bool>,
) {
    let pid = broker.id().unwrap_or_default();
    let mut lines = BufReader::new(broker.stdout.take().expect("it is piped")).lines();
    let shown = async {
        while let Ok(Some(line)) = lines.next_line().await {
            // The cluster runs on if standard output is closed.
            let _ = output::line(&format!("{line} pid={pid}"));
        }
    };
    tokio::select! {
        () = shown => {}
        _ = stop.wait_for(|stops| *stops) => drop(broker.stdin.take()),
    }
    let ended = broker.wait().await;
    if !*stop.borrow() {
        let how = ended.map_or_else(|error| error.to_string(), |status| status.to_string());
        eprintln!("vltava: node {node} exited: {how}. To restart it:\n    {restart}");
    }
}
