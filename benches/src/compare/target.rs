//! The compared brokers. Each is a process with its own data directory.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde::Serialize;
use tempfile::TempDir;
use vltava_kit::{Broker, Process};

use super::kafka;
use super::kafka_streams::KafkaStreams;
use crate::client::Client;
use crate::error::{BenchError, foreign, io_error};
use crate::vltava::{embedded, scratch, serving, stop};

/// The timeout for one of our brokers to start or stop a pipeline.
const RESPONSE_WITHIN: Duration = Duration::from_mins(1);

/// The kind of broker or pipeline under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, clap::ValueEnum)]
pub(crate) enum Kind {
    /// Apache Kafka, one KRaft node.
    Kafka,
    /// Vltava with `log.durability=page-cache`, which gives the same guarantees as Kafka.
    PageCache,
    /// Vltava with its default `log.durability=fsync`.
    Fsync,
    /// Kafka Streams, a process of its own, on Apache Kafka.
    StreamsOnKafka,
    /// Kafka Streams, a process of its own, on Vltava with `page-cache`.
    StreamsOnVltava,
    /// A pipeline of Vltava inside the broker, with `page-cache`.
    Pipeline,
}

impl Kind {
    /// All brokers.
    pub(crate) const ALL: &[Self] = &[Self::Kafka, Self::PageCache, Self::Fsync];
    /// All kinds that run pipelines.
    pub(crate) const STREAMS: &[Self] =
        &[Self::StreamsOnKafka, Self::StreamsOnVltava, Self::Pipeline];
    /// The kinds that run the long rows with state.
    pub(crate) const STATEFUL: &[Self] = &[Self::StreamsOnKafka, Self::Pipeline];
    /// The brokers with the same guarantees.
    pub(crate) const ALIKE: &[Self] = &[Self::Kafka, Self::PageCache];

    /// The name in tables.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Kafka => "Kafka",
            Self::PageCache => "Vltava page-cache",
            Self::Fsync => "Vltava fsync",
            Self::StreamsOnKafka => "Kafka Streams on Kafka",
            Self::StreamsOnVltava => "Kafka Streams on Vltava",
            Self::Pipeline => "Vltava in process",
        }
    }
}

/// What is needed to start them.
#[derive(Debug)]
pub(crate) struct Tools {
    /// Our binary.
    pub(crate) vltava: PathBuf,
    /// Kafka Streams' artifacts, where they are needed.
    pub(crate) kafka_streams: Option<KafkaStreams>,
}

/// A running broker. Dropping it kills it and removes its data.
#[derive(Debug)]
pub(crate) struct Target {
    kind: Kind,
    running: Running,
    dir: TempDir,
}

/// A running server process.
#[derive(Debug)]
enum Running {
    Kafka(Process, SocketAddr),
    Vltava(Box<Broker>),
}

/// The elapsed time, and the CPU time that a broker used in it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Spent {
    /// The elapsed time.
    pub(crate) wall: Duration,
    /// The broker's CPU time.
    pub(crate) cpu_time: Duration,
}

impl Spent {
    /// The broker's seconds per gibibyte, if the work was `bytes`.
    pub(crate) fn per_gibibyte(&self, bytes: u64) -> f64 {
        self.cpu_time.as_secs_f64() * (1_u64 << 30) as f64 / bytes as f64
    }

    /// The megabytes per second, if the work was `bytes`.
    pub(crate) fn rate(&self, bytes: u64) -> f64 {
        bytes as f64 / 1e6 / self.wall.as_secs_f64()
    }
}

impl Target {
    /// Starts a broker on an empty directory.
    pub(crate) fn start(kind: Kind, tools: &Tools) -> Result<Self, BenchError> {
        Ok(Self::start_timed(kind, tools)?.0)
    }

    /// Starts a broker on an empty directory. Also returns when its process was started. Formatting Kafka's
    /// directory happens before that and does not count.
    pub(crate) fn start_timed(kind: Kind, tools: &Tools) -> Result<(Self, Instant), BenchError> {
        let dir = scratch()?;
        let plain = |durability| serving(&tools.vltava, &[durability]);
        let options = match kind {
            Kind::Kafka | Kind::StreamsOnKafka => {
                kafka::format(dir.path())?;
                let started = Instant::now();
                let (process, address) = kafka::start(dir.path())?;
                return Ok((
                    Self { kind, running: Running::Kafka(process, address), dir },
                    started,
                ));
            }
            Kind::PageCache | Kind::StreamsOnVltava => plain("log.durability=page-cache"),
            Kind::Fsync => plain("log.durability=fsync"),
            Kind::Pipeline => embedded()?,
        };
        let mut broker = Box::new(Broker::prepare(options.data_dir(&dir.path().join("data")))?);
        let started = Instant::now();
        broker.restart()?;
        Ok((Self { kind, running: Running::Vltava(broker), dir }, started))
    }

    /// Kills the process with `kill -9` and starts it again on the same directory. Returns when it was
    /// started.
    pub(crate) fn crash_and_restart(&mut self) -> Result<Instant, BenchError> {
        match &mut self.running {
            Running::Kafka(process, _) => process.kill()?,
            Running::Vltava(broker) => broker.kill9()?,
        }
        let started = Instant::now();
        match &mut self.running {
            Running::Kafka(process, _) => *process = kafka::start(self.dir.path())?.0,
            Running::Vltava(broker) => broker.restart()?,
        }
        Ok(started)
    }

    /// [Stops](stop) one of our brokers gracefully, or kills Kafka.
    pub(crate) fn stop(mut self) -> Result<(), BenchError> {
        match &mut self.running {
            // The broker inside this program is never instrumented.
            Running::Vltava(broker) if self.kind != Kind::Pipeline => stop(broker),
            _ => Ok(()),
        }
    }

    /// The kind of broker.
    pub(crate) fn kind(&self) -> Kind {
        self.kind
    }

    pub(crate) fn process(&self) -> &Process {
        match &self.running {
            Running::Kafka(process, _) => process,
            Running::Vltava(broker) => {
                broker.process().expect("a killed broker is restarted at once")
            }
        }
    }

    /// Sends a line to a broker that runs pipelines, and waits for its reply.
    pub(crate) fn ask(&self, line: &str, response: &str) -> Result<(), BenchError> {
        let asked = self.process().ask(line, response, RESPONSE_WITHIN);
        asked.map_err(|failed| foreign(self.kind.name())(BenchError::from(failed)))
    }

    /// The address for Kafka's protocol.
    pub(crate) fn address(&self) -> SocketAddr {
        match &self.running {
            Running::Kafka(_, address) => *address,
            Running::Vltava(broker) => broker.address(),
        }
    }

    /// The address as a string, for third-party clients.
    pub(crate) fn bootstrap(&self) -> String {
        self.address().to_string()
    }

    /// Its data directory.
    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Opens a connection.
    pub(crate) fn client(&self) -> Result<Client, BenchError> {
        Client::connect(self.address())
    }

    /// Does `work` and returns the time that it took.
    pub(crate) fn spent<T>(
        &self,
        work: impl FnOnce() -> Result<T, BenchError>,
    ) -> Result<(T, Spent), BenchError> {
        let process = self.process();
        let before = process.cpu_time()?;
        let started = Instant::now();
        let done = work()?;
        let wall = started.elapsed();
        let cpu_time = process.cpu_time()?.saturating_sub(before);
        Ok((done, Spent { wall, cpu_time }))
    }

    /// Waits until all earlier writes are on the disk, so that they do not slow down the next run.
    pub(crate) fn settle(&self) -> Result<(), BenchError> {
        let dir = self.dir.path();
        let open = rustix::fs::open(dir, rustix::fs::OFlags::RDONLY, rustix::fs::Mode::empty());
        let synced = open.and_then(rustix::fs::syncfs);
        synced.map_err(|error| io_error("cannot sync the file system")(error.into()))
    }
}
