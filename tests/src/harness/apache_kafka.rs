//! A node of Apache Kafka, from its published artifacts: the other cluster in tests of migration.

use std::fmt::Write;
use std::fs::File;
use std::process::{Child, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::broker::stable_port;
use super::{Failed, RawClient, Tested, paths, process, requests, toolchain};

/// Any cluster id is fine.
const CLUSTER_ID: &str = "dGhlLXJpdmVyLXJ1bnM2Nw";
const DEADLINE: Duration = Duration::from_mins(2);
/// For one node with little memory. It stores ACLs, but none applies to its clients.
const SETTINGS: &str = "process.roles=broker,controller\n\
    node.id=1\n\
    controller.listener.names=CONTROLLER\n\
    listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT\n\
    authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
    super.users=User:ANONYMOUS\n\
    offsets.topic.replication.factor=1\n\
    offsets.topic.num.partitions=1\n\
    transaction.state.log.replication.factor=1\n\
    transaction.state.log.min.isr=1\n\
    transaction.state.log.num.partitions=1\n\
    log.cleaner.dedupe.buffer.size=4000000\n\
    group.initial.rebalance.delay.ms=0\n";

/// A running node. Dropping it kills its process.
#[derive(Debug)]
pub struct ApacheKafka {
    process: Child,
    scratch: TempDir,
    bootstrap: String,
}

impl ApacheKafka {
    /// Starts a node on an empty directory, and waits until it responds.
    pub fn start() -> Tested<Self> {
        let java = toolchain::java()?;
        let scratch = paths::fresh("apache-kafka")?;
        let (port, controller) = (stable_port()?, stable_port()?);
        let bootstrap = format!("127.0.0.1:{port}");
        let mut settings = SETTINGS.to_owned();
        let data = scratch.path().join("data");
        write!(
            settings,
            "listeners=PLAINTEXT://{bootstrap},CONTROLLER://127.0.0.1:{controller}\n\
             advertised.listeners=PLAINTEXT://{bootstrap}\n\
             controller.quorum.voters=1@127.0.0.1:{controller}\n\
             log.dirs={}\n",
            data.display()
        )?;
        let path = scratch.path().join("server.properties");
        std::fs::write(&path, settings)?;
        let mut format = java.command("kafka.tools.StorageTool");
        format.args(["format", "-t", CLUSTER_ID, "-c"]).arg(&path);
        process::succeed(&mut format, b"", DEADLINE)?;
        let output = File::create(scratch.path().join("log"))?;
        let mut command = java.command("kafka.Kafka");
        command.arg(&path).stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        let process = command.spawn()?;
        let kafka = Self { process, scratch, bootstrap };
        let end = Instant::now() + DEADLINE;
        // It accepts connections before it serves requests.
        while RawClient::connect(&kafka.bootstrap)
            .and_then(|mut client| client.call(12, &requests::metadata_request(&[])))
            .map_or(true, |metadata| metadata.brokers.is_empty())
        {
            if Instant::now() > end {
                let log = std::fs::read_to_string(kafka.scratch.path().join("log"))?;
                return Err(Failed::from(format!("Apache Kafka does not respond\n{log}")));
            }
            thread::sleep(Duration::from_millis(100));
        }
        Ok(kafka)
    }

    /// `host:port` for clients.
    pub fn bootstrap(&self) -> &str {
        &self.bootstrap
    }
}

impl Drop for ApacheKafka {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
