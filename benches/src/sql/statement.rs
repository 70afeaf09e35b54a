//! Runs one of Nexmark's queries as a statement in a new broker.

use std::path::Path;
use std::time::Duration;

use vltava_benches::nexmark::{OPTIONS, Query};
use vltava_kit::Broker;

use super::admin::Admin;
use super::input::{Input, Part};
use super::job::{CpuTime, Job, PARTITIONS};
use super::rows::Rows;
use crate::client::{Client, LASTING};
use crate::error::BenchError;
use crate::vltava::{ANY_PORT, launch, serving, stop};

/// The same guarantees as Kafka's.
pub(super) const SETTINGS: [&str; 1] = ["log.durability=page-cache"];
/// The size of Flink's heap.
pub(super) const MEMORY: &str = "streams.state.memory.bytes=8589934592";
/// The queries whose result is a table.
const TABLES: [&str; 8] = ["q3", "q4", "q9", "q15", "q16", "q17", "q18", "q19"];
/// The tables whose interim rows the option `emit` omits. The others are computed from tables, and always do.
pub(super) const WITH_INTERIM_ROWS: [&str; 6] = ["q9", "q15", "q16", "q17", "q18", "q19"];
pub(super) const RESULTS: &str = "results";

/// Dropping it kills the broker.
pub(super) struct Statement {
    name: &'static str,
    broker: Broker,
    admin: Admin,
    client: Client,
}

impl Statement {
    /// `emit` is the value of that option.
    pub(super) fn start(
        (binary, emit): (&Path, &str),
        query: &Query,
        input: &Input,
    ) -> Result<Self, BenchError> {
        let broker = launch(serving(binary, &[SETTINGS[0], MEMORY]).admin(ANY_PORT))?;
        let admin = Admin::of(&broker);
        let mut client = Client::connect(broker.address())?;
        input.create_topics(&mut client, "")?;
        // The statement would create a compacted topic for a table, but Flink's results are not compacted.
        let mut configs = vec![LASTING];
        configs.extend(TABLES.contains(&query.name).then_some(("vltava.rows", "table")));
        client.create_topic_with(RESULTS, PARTITIONS, 1, &configs)?;
        admin.create_with(
            query.name,
            &format!("{OPTIONS}, emit = '{emit}'"),
            RESULTS,
            query.text,
        )?;
        Ok(Self { name: query.name, broker, admin, client })
    }
}

impl Job for Statement {
    fn process(&mut self, part: &Part) -> Result<(), BenchError> {
        part.write(&mut self.client, "")?;
        self.commit()
    }

    fn commit(&mut self) -> Result<(), BenchError> {
        self.admin.catch_up(self.name, Some(0))
    }

    fn cpu_time(&self) -> Result<CpuTime, BenchError> {
        Ok(CpuTime { total: self.broker.cpu_time()?, compiling: Duration::ZERO })
    }

    fn finish(&mut self, until: i64) -> Result<Rows, BenchError> {
        self.admin.catch_up(self.name, Some(until))?;
        self.admin.check(self.name)?;
        let is_table = TABLES.contains(&self.name);
        let rows = Rows::read(self.broker.address(), (RESULTS, PARTITIONS), is_table)?;
        stop(&mut self.broker)?;
        Ok(rows)
    }
}
