//! The floor: a cluster that does only the work that a replicated write cannot avoid. It is the baseline for
//! the CPU time and the latency of Vltava on the same machine, with the same client.
//!
//! ```text
//! client ──Produce──> leader: verify, write ──the same frame──> followers: verify, write
//!        <─response── at a majority         <──count of frames──
//! ```
//!
//! Each node is a process with one `epoll` loop, and leads the partitions for which the client sends it
//! requests. It has no elections, no index and no recovery, and it understands only the Produce requests of
//! this program.

use std::fs::OpenOptions;
use std::io::{self, BufReader, Read};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use clap::Args;
use tempfile::TempDir;
use vltava_benches::fixtures::Batch;
use vltava_kit::{Process, eventually};

use self::disk::{Flusher, Logs};
use self::node::Node;
use crate::compare::target::Kind;
use crate::error::{BenchError, foreign, io_error, with_stderr};
use crate::vltava::{ANY_PORT, own_path, scratch};

mod disk;
mod link;
mod node;

/// The line that a node prints when it has connected to its followers.
const CONNECTED: &str = "connected";
const READY_WITHIN: Duration = Duration::from_mins(1);

/// The options of one node.
#[derive(Debug, Args)]
pub(crate) struct Options {
    #[arg(long)]
    dir: PathBuf,
    #[arg(long)]
    partitions: usize,
    /// Acknowledge a batch only after it is synced.
    #[arg(long)]
    fsync: bool,
}

/// Runs a node until one of its connections is closed. It prints its address, and then reads a line with the
/// addresses of the other nodes.
pub(crate) fn run(options: &Options) -> io::Result<()> {
    let logs = Logs::create(&options.dir, options.partitions)?;
    let flusher = options.fsync.then(|| Flusher::start(&options.dir)).transpose()?;
    let listener = TcpListener::bind(ANY_PORT)?;
    println!("{}", listener.local_addr()?);
    let mut others = String::new();
    io::stdin().read_line(&mut others)?;
    let followers = others.split_whitespace().map(TcpStream::connect).collect::<Result<_, _>>()?;
    println!("{CONNECTED}");
    Node::accept(&listener, followers, logs, flusher)?.run()
}

/// The running nodes. Each accepts one client. Dropping this kills them.
pub(super) struct Floor {
    pub(super) processes: Vec<Process>,
    pub(super) addresses: Vec<SocketAddr>,
    dirs: Vec<TempDir>,
}

impl Floor {
    /// Starts nodes with the durability of `kind`. Each has a replica of every partition.
    pub(super) fn start(kind: Kind, nodes: usize, partitions: usize) -> Result<Self, BenchError> {
        let mut floor = Self { processes: Vec::new(), addresses: Vec::new(), dirs: Vec::new() };
        for _ in 0..nodes {
            let mut command = Command::new(own_path()?);
            let dir = scratch()?;
            command.args(["floor", "--partitions", &partitions.to_string(), "--dir"]);
            command.arg(dir.path()).args((kind == Kind::Fsync).then_some("--fsync"));
            let process = Process::start(&mut command)?;
            let address = process.await_line(READY_WITHIN, |_| true);
            let address = address.map_err(|it| with_stderr("the floor", &it.into(), &process))?;
            floor.addresses.push(address.parse().map_err(foreign("starting the floor"))?);
            floor.processes.push(process);
            floor.dirs.push(dir);
        }
        for (process, own) in floor.processes.iter().zip(&floor.addresses) {
            let others = floor.addresses.iter().filter(|it| *it != own).map(SocketAddr::to_string);
            process.ask(&others.collect::<Vec<_>>().join(" "), CONNECTED, READY_WITHIN)?;
        }
        Ok(floor)
    }

    /// Checks that every node has exactly the acknowledged number of copies of `batch` in each partition.
    pub(super) fn check(&self, batch: &Batch, acknowledged: &[u64]) -> Result<(), BenchError> {
        for dir in &self.dirs {
            for (partition, copies) in acknowledged.iter().enumerate() {
                check_log(&dir.path().join(disk::log_name(partition)), batch, *copies)?;
            }
        }
        Ok(())
    }
}

/// Checks that a file consists of this many copies of `batch`, with consecutive offsets.
fn check_log(path: &Path, batch: &Batch, copies: u64) -> Result<(), BenchError> {
    let failed = || io_error(format!("cannot read {}", path.display()));
    let file = OpenOptions::new().read(true).open(path).map_err(failed())?;
    let bytes = copies * batch.bytes.len() as u64;
    // A response needs only a majority, so one node may still be writing.
    eventually("the floor has all acknowledged batches", || Ok(file.metadata()?.len() >= bytes))?;
    let wrong = |what: String| Err(foreign("checking the floor")(what));
    if file.metadata().map_err(failed())?.len() > bytes {
        return wrong(format!("{} has more than {bytes} bytes", path.display()));
    }
    let (mut expected, mut found) = (batch.bytes.to_vec(), batch.bytes.to_vec());
    let mut reader = BufReader::new(file);
    for offset in (0..copies).map(|copy| copy * batch.records) {
        expected[..size_of::<u64>()].copy_from_slice(&offset.to_be_bytes());
        reader.read_exact(&mut found).map_err(failed())?;
        if found != expected {
            return wrong(format!("{} has a wrong batch at offset {offset}", path.display()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::FileExt;

    use vltava_benches::fixtures;
    use vltava_protocol::record::compression::Codec;

    #[test]
    fn check_rejects_an_extra_batch_and_a_damaged_one() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let batch = fixtures::batch(1 << 10, Codec::None);
        let write =
            |bytes: &[u8], at: usize| file.as_file().write_all_at(bytes, at as u64).unwrap();
        let length = batch.bytes.len();
        write(&batch.bytes.repeat(2), 0);
        assert!(check_log(file.path(), &batch, 2).is_err(), "the second offset is wrong");
        write(&batch.records.to_be_bytes(), length);
        check_log(file.path(), &batch, 2).unwrap();
        assert!(check_log(file.path(), &batch, 1).is_err());
        write(&[!batch.bytes[length - 1]], 2 * length - 1);
        assert!(check_log(file.path(), &batch, 2).is_err());
    }
}
