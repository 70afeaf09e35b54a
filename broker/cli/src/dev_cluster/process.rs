//! The process of one node, seen from its parent: signals, calls, and the answers to its questions.

use std::fs::OpenOptions;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use serde::Serialize;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::{mpsc, oneshot};
use vltava::dev_node::messages::{Call, FromNode, Setup, ToNode, View};
use vltava_base::tasks;

use super::faults::Faults;

/// How much of a log an error shows.
const TAIL_BYTES_MAX: u64 = 2048;

type Returned = Result<Option<View>, String>;
type Calls = mpsc::Receiver<(Call, oneshot::Sender<Returned>)>;

/// A running `vltava dev-node`. Dropping it kills the process.
#[derive(Debug)]
pub(super) struct Process {
    child: Child,
    calls: mpsc::Sender<(Call, oneshot::Sender<Returned>)>,
    pub(super) is_paused: bool,
    /// Whether it was asked to exit.
    pub(super) is_ending: bool,
}

impl Process {
    /// Starts a node that appends to `log`. Must be called on the main thread: the node dies with the thread
    /// that has started it.
    pub(super) fn start(setup: Setup, log: &Path, faults: Arc<Mutex<Faults>>) -> io::Result<Self> {
        let program = std::env::current_exe()?;
        let mut child = Command::new(&program)
            .arg("dev-node")
            .env_clear()
            // Ctrl-C in a terminal is for the parent only.
            .process_group(0)
            .kill_on_drop(true)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(OpenOptions::new().create(true).append(true).open(log)?)
            .spawn()
            .map_err(|error| io::Error::other(format!("{}: {error}", program.display())))?;
        let (input, output) = child.stdin.take().zip(child.stdout.take()).expect("both are piped");
        let (calls, received) = mpsc::channel(1);
        tasks::spawn(async move {
            // After an error, the node exits because its input ends, and that is reported.
            let _ = exchange(setup, input, output, received, faults).await;
        });
        Ok(Self { child, calls, is_paused: false, is_ending: false })
    }

    /// Returns the node's result, or an error if it exits first. Cancel-safe.
    pub(super) async fn call(&self, call: Call) -> Returned {
        let (sender, returned) = oneshot::channel();
        // If the process has exited, this drops the sender.
        let _ = self.calls.send((call, sender)).await;
        returned.await.unwrap_or_else(|_| Err("it has exited".to_owned()))
    }

    pub(super) fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(kill_process(self.pid()?, signal)?)
    }

    /// Whether all threads have stopped after a SIGSTOP.
    pub(super) fn has_stopped(&self) -> io::Result<bool> {
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG;
        Ok(waitid(WaitId::Pid(self.pid()?), options)?.is_some())
    }

    /// `None` while the process exists.
    pub(super) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Returns when the process is gone.
    pub(super) async fn kill(mut self) {
        // It can only fail if the process is gone already.
        let _ = self.child.kill().await;
    }

    fn pid(&self) -> io::Result<Pid> {
        let pid = self.child.id().and_then(|id| Pid::from_raw(id as i32));
        pid.ok_or_else(|| io::Error::other("it has exited"))
    }
}

/// Talks to a node until it exits. Only the latest call can return: earlier ones have timed out.
async fn exchange(
    setup: Setup,
    mut input: ChildStdin,
    output: ChildStdout,
    mut calls: Calls,
    faults: Arc<Mutex<Faults>>,
) -> io::Result<()> {
    input.write_all(&line_of(&setup)?).await?;
    let mut lines = BufReader::new(output).lines();
    let mut latest = 0;
    let mut caller = None;
    loop {
        let message = tokio::select! {
            call = calls.recv() => {
                let Some((call, sender)) = call else { return Ok(()) };
                latest += 1;
                caller = Some(sender);
                ToNode::Call { id: latest, call }
            }
            line = lines.next_line() => {
                let Some(line) = line? else { return Ok(()) };
                match serde_json::from_str(&line)? {
                    FromNode::Question { id, api_key, client_id, is_complete } => {
                        let effect = faults.lock().fire(setup.node, api_key, &client_id, is_complete);
                        ToNode::Answer { id, effect }
                    }
                    FromNode::Return { id, result } => {
                        if let Some(caller) = caller.take_if(|_| id == latest) {
                            let _ = caller.send(result);
                        }
                        continue;
                    }
                }
            }
        };
        input.write_all(&line_of(&message)?).await?;
    }
}

fn line_of(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    Ok(line)
}

/// The last whole lines of a log.
pub(super) fn tail(log: &Path) -> io::Result<String> {
    let mut file = OpenOptions::new().read(true).open(log)?;
    let start = file.metadata()?.len().saturating_sub(TAIL_BYTES_MAX);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(TAIL_BYTES_MAX).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let partial = text.trim_end().split_once('\n').filter(|_| start > 0);
    Ok(partial.map_or(text.trim_end(), |(_, whole)| whole).to_owned())
}
