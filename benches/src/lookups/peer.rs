//! A PostgreSQL server without logins, whose buffers hold the whole table.

use std::fs;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;
use vltava_kit::broker::stable_port;
use vltava_kit::{Process, Tested, process, until};

use super::TIMEOUT;

/// PostgreSQL does not run as root.
const NOBODY: u32 = 65_534;
/// The unit of the times in `/proc/PID/stat`.
const TICK: Duration = Duration::from_millis(10);

pub(super) struct Postgres {
    pub(super) address: String,
    process: Process,
    _directory: TempDir,
}

impl Postgres {
    /// Starts the server, and does not wait until it accepts connections.
    pub(super) fn start() -> Tested<Self> {
        // Another user may be unable to reach the build directory.
        let (directory, port) = (tempfile::tempdir()?, stable_port()?);
        let (mut initdb, mut server) = (program("initdb")?, program("postgres")?);
        for command in [&mut initdb, &mut server] {
            command.current_dir(directory.path()).args(["-D", "data"]);
            if rustix::process::geteuid().is_root() {
                chown(directory.path(), Some(NOBODY), Some(NOBODY))?;
                command.uid(NOBODY).gid(NOBODY);
            }
        }
        initdb.args(["--no-sync", "--auth=trust", "--username=vltava", "--encoding=UTF8"]);
        process::succeed(&mut initdb, b"", TIMEOUT)?;
        server.args(["-h", "127.0.0.1", "-k", "", "--shared_buffers=512MB"]);
        let process = Process::start(server.arg(format!("--port={port}")))?;
        Ok(Self { address: format!("127.0.0.1:{port}"), process, _directory: directory })
    }

    /// The CPU time of all its processes so far, including ended ones.
    pub(super) fn cpu_time(&self) -> Tested<Duration> {
        let pid = self.process.id().to_string();
        // If a child ends meanwhile, its time moves to the parent, and everything is read again.
        until("the processes of PostgreSQL are read", || {
            let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?;
            let all = std::iter::once(pid.as_str()).chain(children.split_whitespace());
            Ok(all.map(ticks).sum::<Option<u32>>().map(|sum| TICK * sum))
        })
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // A killed server would leave its shared memory behind.
        let _ = self.process.terminate(TIMEOUT);
    }
}

/// A command for one of PostgreSQL's programs.
pub(super) fn program(name: &str) -> Tested<Command> {
    let path =
        process::find(name).ok_or_else(|| format!("{name} is missing: install postgresql"))?;
    Ok(process::isolated(path))
}

/// The sum of `utime`, `stime`, `cutime` and `cstime` of a process, unless it has ended.
fn ticks(pid: &str) -> Option<u32> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (_, fields) = stat.rsplit_once(") ")?;
    fields.split(' ').skip(11).take(4).map(|field| field.parse::<u32>().ok()).sum()
}
