//! The loads, with one file for each. A load is data (see [`super::rows`]) that runs against a broker and
//! returns samples. It checks that the consumed records are the produced ones.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use vltava_benches::fixtures::Values;

use super::target::{Kind, Tools};

pub(super) mod application;
mod behind;
pub(super) mod exchange;
pub(super) mod fleet;
mod java;
mod librdkafka;
pub(super) mod open_loop;
pub(super) mod reads;
pub(super) mod rebalance;
mod rounds;
pub(super) mod streaming;
pub(super) mod transactions;

/// The size of the loads.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scale {
    /// The payload of one exchange.
    pub(crate) bytes: u64,
    /// The most records in one exchange. It limits loads with small records.
    pub(crate) records_max: u64,
    /// The duration of a load at a fixed rate.
    pub(crate) seconds: u64,
    /// How long an idle broker is observed.
    pub(crate) idle_seconds: u64,
}

impl Scale {
    /// About ten minutes in total.
    pub(crate) const QUICK: Self =
        Self { bytes: 192 << 20, records_max: 500_000, seconds: 5, idle_seconds: 5 };
    /// About an hour in total.
    pub(crate) const FULL: Self =
        Self { bytes: 512 << 20, records_max: 2_000_000, seconds: 12, idle_seconds: 20 };

    /// The number of records of `record_bytes` in one exchange.
    pub(crate) fn records(&self, record_bytes: u64) -> u64 {
        (self.bytes / record_bytes).min(self.records_max)
    }
}

/// The context of every load.
#[derive(Debug)]
pub(crate) struct Cx<'a> {
    /// The brokers and third-party tools.
    pub(crate) tools: &'a Tools,
    /// The size of the loads.
    pub(crate) scale: Scale,
    /// The number of topic names used so far.
    topics: Cell<u32>,
    /// The inputs of pipelines that are already filled.
    sources: RefCell<BTreeMap<(Kind, Values, usize), String>>,
}

impl<'a> Cx<'a> {
    /// A context.
    pub(crate) fn new(tools: &'a Tools, scale: Scale) -> Self {
        Self { tools, scale, topics: Cell::new(0), sources: RefCell::default() }
    }

    /// Returns a new topic name.
    pub(crate) fn topic(&self) -> String {
        self.topics.set(self.topics.get() + 1);
        format!("compare-{:04}", self.topics.get())
    }

    /// Returns the name of the topic with this many batches of these values on this broker, and whether the
    /// name is new.
    pub(crate) fn source(&self, kind: Kind, values: Values, batches: usize) -> (String, bool) {
        let mut sources = self.sources.borrow_mut();
        let before = sources.len();
        let name = sources.entry((kind, values, batches)).or_insert_with(|| self.topic()).clone();
        (name, sources.len() > before)
    }
}
