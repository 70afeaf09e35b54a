//! Creates statements and waits for pipelines, over the admin listener.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use ureq::Agent;
use ureq::http::{Response, StatusCode};
use vltava_benches::nexmark::OPTIONS;
use vltava_kit::Broker;
use vltava_streams::{FinishError, PipelineStatus, TaskInfo};

use crate::client::Client;
use crate::error::{BenchError, foreign};

/// A query of TPC-H can take minutes.
const TIMEOUT: Duration = Duration::from_mins(10);
const ROWS_MAX: u32 = 100_000;
const POLL: Duration = Duration::from_millis(20);

pub(crate) struct Admin {
    address: String,
    kafka: SocketAddr,
    agent: Agent,
}

impl Admin {
    pub(crate) fn of(broker: &Broker) -> Self {
        let config = Agent::config_builder().http_status_as_error(false);
        let agent = config.timeout_global(Some(TIMEOUT)).build().into();
        Self { address: broker.admin().to_owned(), kafka: broker.address(), agent }
    }

    /// Creates a pipeline that writes the rows of a query to `target`.
    pub(crate) fn create(&self, name: &str, target: &str, query: &str) -> Result<(), BenchError> {
        self.create_with(name, OPTIONS, target, query)
    }

    /// Like [`Self::create`], with other options than Nexmark's.
    pub(crate) fn create_with(
        &self,
        name: &str,
        options: &str,
        target: &str,
        query: &str,
    ) -> Result<(), BenchError> {
        let sql =
            format!("CREATE PIPELINE \"{name}\" WITH ({options}) AS INSERT INTO {target} {query}");
        self.run(&sql).map(drop)
    }

    /// Runs statements that must succeed, and returns the lines of the response.
    pub(crate) fn run(&self, sql: &str) -> Result<String, BenchError> {
        let request = json!({ "sql": sql, "max_rows": ROWS_MAX });
        let lines = body(self.agent.post(self.url("sql")).send_json(request))?;
        let last = lines.lines().rfind(|line| !line.is_empty()).unwrap_or_default();
        let is_done = serde_json::from_str(last).is_ok_and(|last: Value| last.get("end").is_some());
        if is_done { Ok(lines) } else { Err(foreign("running a statement")(lines)) }
    }

    pub(crate) fn create_worker(&self, name: &str, url: &str) -> Result<(), BenchError> {
        let request = self.agent.post(self.url(&format!("workers/{name}")));
        body(request.send_json(json!({ "url": url }))).map(drop)
    }

    /// Waits until a pipeline has committed the results of all its input, and has closed the windows that
    /// end by `until`, or by now.
    pub(crate) fn catch_up(&self, name: &str, until: Option<i64>) -> Result<(), BenchError> {
        let url = self.url(&format!("pipelines/{name}/finish"));
        let end = Instant::now() + TIMEOUT;
        while Instant::now() < end {
            let until = until.map(|until| ("until", until.to_string()));
            let response = self.agent.post(&url).query_pairs(until).send_json(json!({}));
            let is_working = response.as_ref().is_ok_and(|it| it.status() == StatusCode::ACCEPTED);
            match body(response) {
                Ok(_) if is_working => {}
                Err(error) if error.to_string().contains(&FinishError::NoState.to_string()) => {
                    return self.await_offsets(name, end);
                }
                done => return done.map(drop),
            }
        }
        Err(BenchError::TooLong("a pipeline"))
    }

    /// Waits for a pipeline without state, which reads one topic.
    fn await_offsets(&self, name: &str, end: Instant) -> Result<(), BenchError> {
        let mut client = Client::connect(self.kafka)?;
        while Instant::now() < end {
            let tasks = self.status(name)?.tasks;
            if let Some(TaskInfo { topic, .. }) = tasks.first() {
                let partitions = client.partitions(topic)?;
                let is_committed = |(partition, end): (i32, i64)| {
                    tasks.iter().any(|it| it.partition == partition && it.committable_offset >= end)
                };
                if (0..).zip(client.end_offsets(topic, partitions)?).all(is_committed) {
                    return Ok(());
                }
            }
            thread::sleep(POLL);
        }
        Err(BenchError::TooLong("a pipeline"))
    }

    /// Checks that a pipeline runs, has read records, and that none has failed or was late.
    pub(crate) fn check(&self, name: &str) -> Result<(), BenchError> {
        let status = self.status(name)?;
        let has_read = status.nodes.iter().any(|node| node.records > 0);
        let has_lost = status.nodes.iter().any(|node| node.rejects + node.faults + node.late > 0);
        let is_fine = status.state == "running" && has_read && !has_lost;
        if is_fine { Ok(()) } else { Err(foreign(name)(json!(status))) }
    }

    pub(crate) fn status(&self, name: &str) -> Result<PipelineStatus, BenchError> {
        let text = body(self.agent.get(self.url(&format!("pipelines/{name}"))).call())?;
        serde_json::from_str(&text).map_err(foreign("reading a report"))
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}/{path}", self.address)
    }
}

fn body(response: Result<Response<ureq::Body>, ureq::Error>) -> Result<String, BenchError> {
    let mut response = response.map_err(foreign("a request"))?;
    let text = response.body_mut().read_to_string().map_err(foreign("a response"))?;
    if response.status().is_success() { Ok(text) } else { Err(foreign("a request")(text)) }
}
