//! `vltava dev-cluster --control`: reads operations from standard input, and writes one line for each.
//!
//! **Invariant:** nothing else is written to standard output, and no node outlives this process.

use std::io::{self, BufRead, Read, Write};
use std::time::Duration;

use serde::Serialize;
use tokio::sync::mpsc;
use vltava::process::StopSignals;
use vltava_base::tasks;

use super::DevClusterArgs;
use super::cluster::Cluster;
use super::operation::{self, LINE_BYTES_MAX, Operation, Reply};
use crate::serve::raise_open_files_limit;

const START_MAX: Duration = Duration::from_mins(1);

/// Runs until `close`, the end of the input, or a signal. An error is the reason for exit status 1.
pub(super) async fn run(args: &DevClusterArgs) -> Result<(), String> {
    // The nodes inherit it.
    raise_open_files_limit();
    let (mut signals, mut lines, mut cluster) = match prepare(args) {
        Ok(prepared) => prepared,
        Err(error) => return reply(Err::<Reply, _>(error)).await,
    };
    let end = tokio::select! {
        end = serve(&mut cluster, &mut lines) => end,
        _ = signals.next() => End::Silent,
    };
    let closed = cluster.close().await;
    match end {
        End::NotStarted(error) => reply(Err::<Reply, _>(error)).await,
        End::Close => reply(closed.map(|()| Reply::default())).await,
        End::Silent => closed,
    }
}

/// Why the process ends.
enum End {
    NotStarted(String),
    Close,
    /// Nobody waits for a line.
    Silent,
}

type Lines = mpsc::Receiver<Vec<u8>>;

fn prepare(args: &DevClusterArgs) -> Result<(StopSignals, Lines, Cluster), String> {
    let signals = StopSignals::take().map_err(|error| format!("cannot handle signals: {error}"))?;
    let (sender, lines) = mpsc::channel(1);
    let read = move || {
        let mut input = io::stdin().lock();
        // A read error also counts as the end.
        while let Ok(Some(line)) = read_line(&mut input)
            && sender.blocking_send(line).is_ok()
        {}
    };
    let reader = std::thread::Builder::new().name("input".to_owned()).spawn(read);
    reader.map_err(|error| format!("cannot start a thread: {error}"))?;
    Ok((signals, lines, Cluster::new(args)?))
}

async fn serve(cluster: &mut Cluster, lines: &mut Lines) -> End {
    let ready = match cluster.start(START_MAX).await {
        Ok(ready) => ready,
        Err(error) => return End::NotStarted(error),
    };
    let mut is_read = write(operation::encode(&Ok(ready))).await;
    while is_read && let Some(line) = lines.recv().await {
        let result = match operation::parse(&line) {
            Ok((Operation::Close {}, _)) => return End::Close,
            Ok((operation, timeout)) => cluster.run(operation, timeout).await,
            Err(error) => Err(error),
        };
        is_read = write(operation::encode(&result)).await;
    }
    End::Silent
}

/// Writes the last line, and passes its error on.
async fn reply(result: Result<impl Serialize, String>) -> Result<(), String> {
    write(operation::encode(&result)).await;
    result.map(drop)
}

/// Returns whether the output is still open. A reader that is slow must not stop the proxy.
async fn write(line: String) -> bool {
    let written = tasks::spawn_blocking(move || writeln!(io::stdout().lock(), "{line}"));
    matches!(written.await, Ok(Ok(())))
}

/// Reads a line without its end; `None` at the end of the input. Of a line that is too long, it keeps only
/// enough to show that.
fn read_line(input: &mut impl BufRead) -> io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    if input.by_ref().take(LINE_BYTES_MAX as u64 + 1).read_until(b'\n', &mut line)? == 0 {
        return Ok(None);
    }
    if line.pop_if(|last| *last == b'\n').is_none() {
        input.skip_until(b'\n')?;
    }
    Ok(Some(line))
}
