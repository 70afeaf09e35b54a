//! The machine and the software versions of a measurement.

use std::fs;
use std::process::Command;
use std::time::Duration;

use serde::Serialize;

use super::kafka;
use crate::error::{BenchError, foreign, io_error};

/// The unit of times in `/proc` on every Linux (`USER_HZ`).
const TICK: Duration = Duration::from_millis(10);

/// The machine, the versions, the commit.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Machine {
    processor: String,
    cores: usize,
    memory_gib: f64,
    kernel: String,
    /// The congestion control of TCP. If it uses pacing, like BBR, it sets a timer for each segment sent over
    /// loopback, and then a large part of the measured time is due to the timers.
    congestion_control: String,
    java: String,
    rustc: String,
    kafka: &'static str,
    librdkafka: String,
    vltava: &'static str,
    commit: String,
    date: String,
}

impl Machine {
    /// Collects the data of this machine. Values that are not available are marked as such.
    pub(crate) fn detect() -> Self {
        let cpu = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let memory = fs::read_to_string("/proc/meminfo").unwrap_or_default();
        let kibibytes = field(&memory, "MemTotal").and_then(|text| {
            text.split_ascii_whitespace().next().and_then(|number| number.parse::<f64>().ok())
        });
        let directory = env!("CARGO_MANIFEST_DIR");
        let git = |arguments: &[&str]| first_line("git", &[&["-C", directory], arguments].concat());
        let is_clean = git(&["status", "--porcelain", "--untracked-files=no"]).is_empty();
        let commit = git(&["rev-parse", "--short=12", "HEAD"]);
        Self {
            processor: field(&cpu, "model name").unwrap_or("unknown").to_owned(),
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            memory_gib: (kibibytes.unwrap_or(0.0) / 104_857.6).round() / 10.0,
            kernel: first_line("uname", &["-sr"]),
            congestion_control: first_line("cat", &["/proc/sys/net/ipv4/tcp_congestion_control"]),
            java: first_line("java", &["--version"]),
            rustc: first_line("rustc", &["--version"]),
            kafka: kafka::VERSION,
            librdkafka: rdkafka::util::get_rdkafka_version().1,
            vltava: env!("CARGO_PKG_VERSION"),
            commit: if is_clean { commit } else { format!("{commit} with changes") },
            date: first_line("date", &["-u", "+%Y-%m-%d %H:%M UTC"]),
        }
    }

    /// A description in two lines.
    pub(crate) fn describe(&self) -> String {
        let Self { processor, cores, memory_gib, kernel, java, rustc, .. } = self;
        let Self { congestion_control, .. } = self;
        let Self { kafka, librdkafka, vltava, commit, date, .. } = self;
        format!(
            "{date}, {cores} cores of {processor}, {memory_gib} GiB, {kernel}, \
             TCP {congestion_control}.\n\
             Vltava {vltava} ({commit}, {rustc}), Apache Kafka {kafka} ({java}, 1 GiB heap), \
             librdkafka {librdkafka}.\n"
        )
    }
}

/// The CPU time of all cores that the host of a virtual machine has taken from it so far, for other
/// machines or because this one had used up its share.
pub(crate) fn stolen_time() -> Duration {
    /// Fields of the line `cpu`: user, nice, system, idle, iowait, irq, softirq, steal.
    const STEAL: usize = 7;
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    let all = stat.lines().find_map(|line| line.strip_prefix("cpu ")).unwrap_or_default();
    let ticks = all.split_ascii_whitespace().nth(STEAL).and_then(|ticks| ticks.parse().ok());
    TICK * ticks.unwrap_or(0)
}

/// The part of a process's CPU time so far that it has spent outside of the kernel. Most kernels estimate it
/// from where their timer interrupts the process.
pub(crate) fn user_time(process_id: u32) -> Result<Duration, BenchError> {
    /// The position of `utime` among the fields after the name in parentheses.
    const USER: usize = 11;
    let path = format!("/proc/{process_id}/stat");
    let stat = fs::read_to_string(&path).map_err(io_error(format!("cannot read {path}")))?;
    let (_, fields) = stat.rsplit_once(')').unwrap_or_default();
    let ticks = fields.split_ascii_whitespace().nth(USER).unwrap_or_default();
    Ok(TICK * ticks.parse::<u32>().map_err(foreign(format!("reading {path}")))?)
}

/// The value after `name` in a file with `name: value` lines.
fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_once(':').map(|(_, value)| value.trim())
}

fn first_line(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
    text.unwrap_or_default().lines().next().unwrap_or_default().to_owned()
}
