//! A cluster of `vltava dev-cluster --control`: faults without privileges, and replies that mean that their
//! effect holds. `docs/reference/dev-cluster-control.md` lists the operations.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};

use serde_json::{Value, json};

use super::{RawClient, Tested, paths, process, report, until};

/// The timeout of an operation that names none. Generous: the machine may be busy.
const TIMEOUT_MS: u32 = 120_000;
const LOG_LINES_MAX: usize = 60;

/// A running cluster. Dropping it ends its processes.
#[derive(Debug)]
pub struct DevCluster {
    process: Child,
    output: BufReader<ChildStdout>,
    /// The first line.
    pub ready: Value,
    /// Contains the cluster's temporary directory.
    _scratch: tempfile::TempDir,
}

impl DevCluster {
    /// Starts a cluster with this many nodes.
    pub fn start(binary: &str, nodes: usize) -> Tested<Self> {
        Self::start_with(binary, nodes, |command| command)
    }

    /// Like [`DevCluster::start`], with further arguments or variables.
    pub fn start_with(
        binary: &str,
        nodes: usize,
        change: impl FnOnce(&mut Command) -> &mut Command,
    ) -> Tested<Self> {
        let mut command = process::isolated(binary);
        let scratch = paths::fresh("dev-cluster")?;
        command
            .args(["dev-cluster", &nodes.to_string(), "--control"])
            .env("TMPDIR", scratch.path());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut process = change(&mut command).spawn()?;
        let output = BufReader::new(process.stdout.take().ok_or("the output is piped")?);
        let mut cluster = Self { process, output, ready: Value::Null, _scratch: scratch };
        cluster.ready = cluster.receive()??;
        Ok(cluster)
    }

    /// Runs an operation, and returns its reply.
    ///
    /// Errors: the reply is one.
    pub fn send(&mut self, mut operation: Value) -> Tested<Value> {
        if operation.get("timeout_ms").is_none() {
            operation["timeout_ms"] = TIMEOUT_MS.into();
        }
        let reply = self.send_line(operation.to_string().as_bytes())?;
        Ok(reply.map_err(|error| format!("{operation}: {error}"))?)
    }

    /// Sends a line, which lacks its end. Returns the reply, or the text of its error.
    pub fn send_line(&mut self, line: &[u8]) -> Tested<Result<Value, String>> {
        let input = self.process.stdin.as_mut().ok_or("the input has ended")?;
        input.write_all(&[line, b"\n"].concat())?;
        self.receive()
    }

    fn receive(&mut self) -> Tested<Result<Value, String>> {
        let mut line = String::new();
        self.output.read_line(&mut line)?;
        let reply: Value = serde_json::from_str(&line).map_err(|_| format!("reply {line:?}"))?;
        if line.starts_with(r#"{"ok":true"#) {
            return Ok(Ok(reply));
        }
        let error = reply["error"].as_str().filter(|_| line.starts_with(r#"{"ok":false"#));
        Ok(Err(error.ok_or_else(|| format!("reply {line:?}"))?.to_owned()))
    }

    /// The addresses of all nodes, for Kafka clients.
    pub fn bootstrap(&self) -> &str {
        self.ready["bootstrap"].as_str().unwrap_or_default()
    }

    /// A field of a node in the first line: `kafka`, `admin`, `http` or `log`.
    pub fn field(&self, node: usize, name: &str) -> &str {
        self.ready["nodes"][node - 1][name].as_str().unwrap_or_default()
    }

    /// A connection to one node.
    pub fn connect(&self, node: usize) -> Tested<RawClient> {
        RawClient::connect(self.field(node, "kafka"))
    }

    /// Runs an operation, and returns the node that its reply names.
    pub fn node_of(&mut self, operation: Value) -> Tested<usize> {
        Ok(self.send(operation)?["node"].as_u64().ok_or("the reply names no node")? as usize)
    }

    /// Waits until partition 0 of a topic has a leader, and returns it.
    pub fn leader(&mut self, topic: &str) -> Tested<usize> {
        self.node_of(json!({"op": "wait", "node": {"leader": [topic, 0]}}))
    }

    /// The id of the process that controls the nodes.
    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Closes the input of that process.
    pub fn end_input(&mut self) {
        self.process.stdin = None;
    }

    /// Waits until that process exits.
    ///
    /// Errors: it has written a line that nobody has asked for.
    pub fn await_exit(&mut self) -> Tested<ExitStatus> {
        let status = until("dev-cluster exits", || Ok(self.process.try_wait()?))?;
        let mut rest = String::new();
        match self.output.read_line(&mut rest)? {
            0 => Ok(status),
            _ => Err(format!("an additional line: {rest}").into()),
        }
    }

    /// Fails if a fault never fired, or a node has exited by itself.
    pub fn close(mut self) -> Tested {
        self.send(json!({"op": "close"})).map(drop)
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        for node in 1..=self.ready["nodes"].as_array().map_or(0, Vec::len) {
            let log = std::fs::read_to_string(self.field(node, "log")).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let tail = &lines[lines.len().saturating_sub(LOG_LINES_MAX)..];
            report::attach(&format!("node {node}"), &tail.join("\n"));
        }
        // This closes its input first.
        let _ = self.process.wait();
    }
}
