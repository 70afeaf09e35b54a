//! Runs Nexmark's queries in Flink SQL on Apache Kafka: one virtual machine each, for all queries.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;
use vltava_benches::nexmark::Query;
use vltava_kit::Process;
use vltava_kit::requests::unique;

use super::input::{Input, Part};
use super::job::{CpuTime, Job, PARTITIONS};
use super::rows::Rows;
use crate::client::Client;
use crate::compare::kafka::{self, compile, project};
use crate::error::{BenchError, foreign, io_error, with_stderr};
use crate::vltava::scratch;

/// The names of the two configurations, with their settings. The limits are those of Nexmark's setup.
pub(super) const CONFIGURATIONS: [(&str, &str); 2] = [
    ("Flink", ""),
    (
        "Flink with mini-batches",
        "table.exec.mini-batch.enabled=true,table.exec.mini-batch.allow-latency=2s,\
         table.exec.mini-batch.size=50000,table.exec.deduplicate.mini-batch.compact-changes-enabled=true",
    ),
];
const PROGRAM: &str = "Nexmark";
/// The collector is the one for throughput, and no query pays for the first use of the heap's pages.
/// Compiler threads never end, so their time can be subtracted.
const JVM: [&str; 7] = [
    "-Xms8g",
    "-Xmx8g",
    "-XX:+UseParallelGC",
    "-XX:+AlwaysPreTouch",
    "-XX:-UseDynamicNumberOfCompilerThreads",
    "--add-opens=java.base/java.lang=ALL-UNNAMED",
    "--add-opens=java.base/java.util=ALL-UNNAMED",
];
/// By default, Kafka removes the files of a deleted topic a minute later, during the next measurement.
const KAFKA_SETTING: &str = "log.segment.delete.delay.ms=1000";
/// The names of the threads that compile code.
const COMPILERS: [&str; 2] = ["C1 Compiler", "C2 Compiler"];
/// This is longer than the program's own timeouts, so that a late response is not taken for the next one.
const RESPONSE_WITHIN: Duration = Duration::from_mins(10);

/// Both processes. Dropping it kills them.
pub(super) struct Flink {
    process: Process,
    kafka: Process,
    address: SocketAddr,
    queries: Vec<Query>,
    _dir: TempDir,
}

/// The query that Flink is running.
pub(super) struct FlinkJob<'a> {
    flink: &'a Flink,
    client: Client,
    prefix: String,
    inputs: Vec<String>,
    results: String,
    is_table: bool,
}

impl Flink {
    /// Downloads the artifacts, unless they exist, and starts both. `settings` are Flink's, as `key=value`.
    pub(super) fn start(settings: &[String]) -> Result<Self, BenchError> {
        let queries = fs::read_to_string(project("flink").join("nexmark.sql"));
        let queries =
            Query::parse(queries.map_err(io_error("cannot read Flink's queries"))?.leak());
        let class_path = compile("flink", PROGRAM)?;
        let dir = scratch()?;
        kafka::format(dir.path())?;
        let file = OpenOptions::new().append(true).open(dir.path().join("server.properties"));
        file.and_then(|mut file| writeln!(file, "{KAFKA_SETTING}"))
            .map_err(io_error("cannot write a setting"))?;
        let (kafka, address) = kafka::start(dir.path())?;
        let mut command = Command::new("java");
        command.args(JVM).arg("-cp").arg(class_path).arg(PROGRAM);
        command.arg(address.to_string()).arg(dir.path().join("flink"));
        command.arg(format!("parallelism.default={PARTITIONS}")).args(settings);
        let process = Process::start(&mut command)?;
        Ok(Self { process, kafka, address, queries, _dir: dir })
    }

    /// Starts a query on new topics, and calls `work`. Then it stops the query and deletes the topics.
    pub(super) fn run<T>(
        &self,
        query: &str,
        settings: &str,
        input: &mut Input,
        work: impl FnOnce(&mut FlinkJob<'_>, &mut Input) -> Result<T, BenchError>,
    ) -> Result<T, BenchError> {
        let query = self.queries.iter().find(|it| it.name == query);
        let query = query.ok_or_else(|| foreign("Flink")("it lacks the query"))?;
        let name = unique(query.name);
        let key = query.note;
        let text = query.text.replace('\n', " ");
        let mut client = Client::connect(self.address)?;
        let prefix = format!("{name}.");
        let inputs = input.topics(&prefix).collect();
        let results = format!("{prefix}results");
        input.create_topics(&mut client, &prefix)?;
        client.create_lasting_topic(&results, PARTITIONS)?;
        let mut job =
            FlinkJob { flink: self, client, prefix, inputs, results, is_table: !key.is_empty() };
        let started = self.ask(&format!("start {name} {key} {settings} {text}"));
        let result = started.and_then(|()| work(&mut job, input));
        let stopped = job.stop();
        result.and_then(|result| stopped.map(|()| result))
    }

    fn ask(&self, command: &str) -> Result<(), BenchError> {
        let asked = self.process.ask(command, "done", RESPONSE_WITHIN);
        asked.map_err(|failed| with_stderr("a command", &failed.into(), &self.process))?;
        let failure = self.process.await_line(RESPONSE_WITHIN, |_| true)?;
        if failure.is_empty() { Ok(()) } else { Err(foreign("a command")(failure)) }
    }
}

impl FlinkJob<'_> {
    fn stop(mut self) -> Result<(), BenchError> {
        self.flink.ask("stop")?;
        self.inputs.iter().try_for_each(|topic| self.client.delete_topic(topic))?;
        self.client.delete_topic(&self.results)
    }
}

impl Job for FlinkJob<'_> {
    fn process(&mut self, part: &Part) -> Result<(), BenchError> {
        part.write(&mut self.client, &self.prefix)?;
        let mut words = vec!["await".to_owned()];
        // The source of the table ends, and its metrics with it.
        for topic in self.inputs.iter().filter(|topic| !topic.ends_with("side")) {
            let ends = self.client.end_offsets(topic, PARTITIONS)?.into_iter().enumerate();
            words.extend(ends.map(|(partition, end)| format!("{topic}-{partition}={end}")));
        }
        self.flink.ask(&words.join(" "))
    }

    fn commit(&mut self) -> Result<(), BenchError> {
        self.flink.ask("checkpoint")
    }

    fn cpu_time(&self) -> Result<CpuTime, BenchError> {
        let mut time = CpuTime::default();
        for process in [&self.flink.process, &self.flink.kafka] {
            time.compiling +=
                process.threads_time(COMPILERS[0])? + process.threads_time(COMPILERS[1])?;
            time.total += process.cpu_time()?;
        }
        Ok(time)
    }

    fn finish(&mut self, _until: i64) -> Result<Rows, BenchError> {
        self.flink.ask("drain")?;
        Rows::read(self.flink.address, (&self.results, PARTITIONS), self.is_table)
    }
}
