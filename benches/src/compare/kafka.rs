//! Runs Apache Kafka from its published artifacts: one KRaft node with the production defaults, and Kafka's
//! own performance tools.
//!
//! Maven downloads the artifacts into the build directory when they are first needed. Nothing is installed.
//! The settings are those of the `server.properties` that Kafka ships. They mostly set the replication factor
//! of the internal topics to one.

use std::fmt::Write as _;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{self, Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, thread};

use vltava_kit::Process;
use vltava_kit::broker::stable_port;

use crate::client::Client;
use crate::error::{BenchError, foreign, io_error};
use crate::vltava::own_path;

/// The version in `peers/kafka*/pom.xml`.
pub(crate) const VERSION: &str = "4.4.0";
/// The heap of `kafka-server-start.sh`.
const HEAP: [&str; 2] = ["-Xms1g", "-Xmx1g"];
/// The other options of `kafka-run-class.sh`.
pub(super) const JVM: [&str; 6] = [
    "-server",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:+ExplicitGCInvokesConcurrent",
    "-Djava.awt.headless=true",
];
/// Any cluster id is fine.
const CLUSTER_ID: &str = "dGhlLXJpdmVyLXJ1bnM2Nw";
const READY_WITHIN: Duration = Duration::from_mins(2);
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(2);

/// A command that runs the class `main` with these `options` of the virtual machine.
fn java(options: &[&str], main: &str) -> Result<Command, BenchError> {
    let (class_path, _) = artifacts("kafka")?;
    let logging = project("kafka").join("log4j2.properties");
    let mut command = Command::new("java");
    command.args(options).arg("-cp").arg(class_path);
    command.arg(format!("-Dlog4j2.configurationFile={}", logging.display()));
    command.arg(main);
    Ok(command)
}

/// Runs one of Kafka's tools like its scripts do. Returns its standard output.
pub(crate) fn tool(main: &str, arguments: &[String]) -> Result<String, BenchError> {
    let options: Vec<&str> = ["-Xmx512m"].iter().chain(&JVM).copied().collect();
    succeed(java(&options, main)?.args(arguments))
}

/// Writes the settings and formats the data directory, as `kafka-storage.sh format` does.
pub(crate) fn format(dir: &Path) -> Result<(), BenchError> {
    format_node(dir, 0, &[(stable_port()?, stable_port()?)])
}

/// Formats the directory of one of several nodes, with these ports for clients and for controllers.
pub(crate) fn format_node(dir: &Path, node: usize, ports: &[(u16, u16)]) -> Result<(), BenchError> {
    let (broker, controller) = ports[node];
    let mut settings = String::new();
    for (key, value) in SETTINGS {
        let _ = writeln!(settings, "{key}={value}");
    }
    for key in REPLICATED {
        let _ = writeln!(settings, "{key}={}", ports.len());
    }
    let listeners = format!("PLAINTEXT://127.0.0.1:{broker},CONTROLLER://127.0.0.1:{controller}");
    let voter = |(id, (_, port)): (usize, &(u16, u16))| format!("{id}@127.0.0.1:{port}");
    let voters = (1..).zip(ports).map(voter).collect::<Vec<_>>().join(",");
    let _ = write!(
        settings,
        "node.id={}\nlisteners={listeners}\n\
         advertised.listeners=PLAINTEXT://127.0.0.1:{broker}\n\
         controller.quorum.voters={voters}\nlog.dirs={}\n",
        node + 1,
        dir.join("data").display()
    );
    put(&dir.join("server.properties"), &settings)?;
    put(&dir.join("port"), &broker.to_string())?;
    let mut format = java(&["-Xmx128m"], "kafka.tools.StorageTool")?;
    format.args(["format", "-t", CLUSTER_ID, "-c"]).arg(dir.join("server.properties"));
    succeed(&mut format).map(drop)
}

/// Starts a node on a formatted directory.
pub(super) fn launch(dir: &Path) -> Result<Process, BenchError> {
    let options: Vec<&str> = HEAP.iter().chain(&JVM).copied().collect();
    let mut command = java(&options, "kafka.Kafka")?;
    Ok(Process::start(command.arg(dir.join("server.properties")))?)
}

/// Starts a node on a formatted directory and waits until it responds.
pub(crate) fn start(dir: &Path) -> Result<(Process, SocketAddr), BenchError> {
    let port = fs::read_to_string(dir.join("port")).map_err(io_error("cannot read a port"))?;
    let port = port.parse().map_err(foreign("reading a port"))?;
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let mut process = launch(dir)?;
    let end = Instant::now() + READY_WITHIN;
    while Client::connect(address).is_err() {
        if process.exit_status()?.is_some() || Instant::now() > end {
            return Err(BenchError::NotReady { said: process.stderr_tail() });
        }
        thread::sleep(ASK_AGAIN_AFTER);
    }
    Ok((process, address))
}

/// The directory with the sources of a peer.
pub(crate) fn project(peer: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("peers").join(peer)
}

/// Returns the class path of the artifacts that `peers/PEER/pom.xml` lists, and the directory that contains
/// them. Downloads the artifacts unless they exist.
fn artifacts(peer: &str) -> Result<(String, PathBuf), BenchError> {
    let own = own_path()?;
    let found = own.ancestors().find(|path| path.join("CACHEDIR.TAG").is_file());
    // It must be absolute, since Maven resolves paths relative to the project.
    let root = path::absolute(found.unwrap_or(Path::new("target")).join("bench-tools"))
        .map_err(io_error("cannot find the working directory"))?;
    fs::create_dir_all(&root).map_err(io_error("cannot create a directory for artifacts"))?;
    // A new version in the file must not get the artifacts of the previous one.
    let pom = project(peer).join("pom.xml");
    let text = fs::read(&pom).map_err(io_error("cannot read a pom.xml"))?;
    let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(text);
    let list = root.join(format!("{peer}-{hash:016x}.class-path"));
    if !list.exists() {
        let partial = list.with_extension("partial");
        let mut maven = Command::new("mvn");
        maven.args(["--quiet", "--batch-mode", "--file"]).arg(pom);
        maven.arg(format!("-Doutput.directory={}", root.join(peer).display()));
        maven.arg("dependency:build-classpath");
        maven.arg(format!("-Dmdep.outputFile={}", partial.display()));
        succeed(&mut maven)?;
        fs::rename(&partial, &list).map_err(io_error("cannot save the class path"))?;
    }
    let class_path = fs::read_to_string(&list).map_err(io_error("cannot read a class path"))?;
    Ok((class_path.trim().to_owned(), root))
}

/// Compiles `peers/PEER/PROGRAM.java`. Returns its class path, with its resources and artifacts.
pub(crate) fn compile(peer: &str, program: &str) -> Result<String, BenchError> {
    let (artifacts, root) = artifacts(peer)?;
    let classes = root.join(format!("{peer}-classes"));
    fs::create_dir_all(&classes).map_err(io_error("cannot create a directory for classes"))?;
    let mut compiler = Command::new("javac");
    compiler.arg("-cp").arg(&artifacts).arg("-d").arg(&classes);
    succeed(compiler.arg(project(peer).join(program).with_extension("java")))?;
    Ok(format!("{}:{}:{artifacts}", classes.display(), project(peer).display()))
}

/// The settings of Kafka's own `config/server.properties`, without addresses and paths. Also sets no initial
/// delay for consumer groups, because that would distort the measurements.
const SETTINGS: [(&str, &str); 12] = [
    ("process.roles", "broker,controller"),
    ("inter.broker.listener.name", "PLAINTEXT"),
    ("controller.listener.names", "CONTROLLER"),
    ("listener.security.protocol.map", "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT"),
    ("num.network.threads", "3"),
    ("num.io.threads", "8"),
    ("socket.send.buffer.bytes", "102400"),
    ("socket.receive.buffer.bytes", "102400"),
    ("num.recovery.threads.per.data.dir", "2"),
    ("transaction.state.log.min.isr", "1"),
    ("log.segment.bytes", "1073741824"),
    ("group.initial.rebalance.delay.ms", "0"),
];

/// The replication factors of internal topics, which are set to the number of nodes.
const REPLICATED: [&str; 3] = [
    "offsets.topic.replication.factor",
    "transaction.state.log.replication.factor",
    "share.coordinator.state.topic.replication.factor",
];

#[allow(clippy::disallowed_methods, reason = "a foreign program's settings")]
fn put(path: &Path, text: &str) -> Result<(), BenchError> {
    fs::write(path, text).map_err(io_error("cannot write a setting"))
}

/// Runs a program that must end with success; gives its standard output.
pub(crate) fn succeed(command: &mut Command) -> Result<String, BenchError> {
    let what = command.get_program().display().to_string();
    let output = command.stdin(Stdio::null()).output().map_err(io_error(what.clone()))?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        return Ok(stdout);
    }
    let said = format!("{stdout}{}", String::from_utf8_lossy(&output.stderr));
    Err(BenchError::Foreign { what, said })
}
