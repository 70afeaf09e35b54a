//! Weighted rows, for SQL over tables. A change is a row with a signed weight, and an update is two changes.
//!
//! Operators and shuffles collect the changes of a step, and add them up at its end. One host runs every
//! [`WeightedOperator`]. It divides the work into pages, and stores what a step has no room for.
//!
//! **Invariant:** no change is dropped, because its retraction would follow. A row either fails by its own
//! content, and is then counted with its weight, or the task halts and commits nothing of the step.

mod backlog;
mod changes;
mod host;
mod operator;
mod partial;
mod sorted;
mod source;
mod stateless;

pub use changes::{Changes, Halt, Weight, key_in, push_key};
pub use operator::{Call, Out, Progress, State, WeightedOperator};
pub use partial::{RowCombiner, read_partial};
pub use sorted::SortedOperator;
pub use source::TableSource;
pub use stateless::{ROW_BYTES_MAX, Route, Rows, WEIGHT_HEADER};
pub use vltava_port::bugs::{plant, plant_in_process, planted};

use crate::format::Raw;
use crate::operator_kind::OperatorKind;
pub use crate::repartition::is_weighted;
use crate::repartition::{WEIGHTED_SUFFIX, name_of};
use crate::task::chain::Root;
use crate::task::processor::WEIGHTED;
use crate::topology::operator::Function;
use crate::topology::read_topic;
use crate::topology::stream::BoxedStream;
use changes::{write_change, write_part};
pub(crate) use host::lasting_failures;
use host::{Host, Input};
use stateless::{Map, Shuffle};

/// A partition of a weighted topic rejects appends while it has this much after its log start.
pub const RETAINED_BYTES_MAX: u64 = 64 << 20;

type Records = BoxedStream<Raw, Raw>;

/// A stream of changes, each with a key, a row and a weight. It also carries the timestamps of its records.
#[derive(Debug)]
#[must_use = "a stream that leads nowhere does not run"]
pub struct Weighted {
    records: Records,
    /// That of the last shuffle.
    route: Option<Route>,
}

impl Records {
    /// The value of each record is a new row. A null is no row, and a missing key is an empty one.
    pub fn inserted(self) -> Weighted {
        let mut bytes = Vec::new();
        let records = self.flat_map((Raw, Raw), move |record, out| {
            let Some(row) = record.value else { return };
            bytes.clear();
            write_part(&[record.key.unwrap_or_default()], &mut bytes);
            write_change(&[row], 1, &mut bytes);
            out.emit(None, Some(&bytes));
        });
        Weighted::new(records.boxed(), None)
    }

    /// The input of a [`TableSource`], which must be shuffled. The records are upserts that steps without
    /// state have made from a topic, or from the results of a worker. One that fails there deletes its key.
    pub fn table_entries(self) -> Weighted {
        Weighted::new(self.then(OperatorKind::SendRows, source::SendRows::default()).boxed(), None)
    }

    /// The changes of a table of upserts. `store` has its current rows.
    pub fn weighted_changes(self, store: &str, version: &str) -> Weighted {
        let mut bytes = Vec::new();
        let records = self.changes(store, (Raw, Raw), move |change, out| {
            if change.before == change.after {
                return;
            }
            bytes.clear();
            write_part(&[change.key.unwrap_or_default()], &mut bytes);
            for (row, weight) in [(change.before, -1), (change.after, 1)] {
                if let Some(row) = row.flatten() {
                    write_change(&[row], weight, &mut bytes);
                }
            }
            out.emit(None, Some(&bytes));
        });
        Weighted::new(records.version(version).boxed(), None)
    }
}

impl Weighted {
    fn new(records: Records, route: Option<Route>) -> Self {
        records.node.plan.lock().nodes[records.node.id.0].formats = Some(WEIGHTED);
        Self { records, route }
    }

    /// Replaces each row by any number of rows with its weight. `write` gets the key and the row, and must
    /// depend on nothing else. After an error, the row gives none and counts as failing. The value of its
    /// dead letter is `header` and the row.
    pub fn map<F>(self, header: &[u8], write: F) -> Self
    where
        F: FnMut(&[u8], &[u8], &mut Rows) -> Result<(), String> + Function,
    {
        Self::new(
            self.records.then(OperatorKind::MapRows, Map::new(header, write)).boxed(),
            self.route,
        )
    }

    /// The changes of both. The same tasks then run both.
    pub fn merge(self, other: Self) -> Self {
        Self::new(self.records.merge(other.records), self.route)
    }

    /// Brings the changes whose keys have the same route into one task.
    pub fn shuffle(self, name: &str, route: Route) -> Self {
        let plan = self.records.node.plan.clone();
        let topic = name_of(&plan.lock().name, &format!("{name}{WEIGHTED_SUFFIX}"));
        self.records.node.keep(name, None);
        self.records.end(OperatorKind::Repartition, Some(&topic), Shuffle::new(&topic, route));
        let root = Root { formats: (Raw, Raw), delay_ms: 0 };
        Self::new(read_topic(&plan, &topic, root).named(name), Some(route))
    }

    /// Sets the number of partitions of the last shuffle. By default, it is that of the topics before it.
    ///
    /// # Panics
    /// If the number is not positive.
    pub fn partitions(self, partitions: i32) -> Self {
        Self { records: self.records.partitions(partitions), ..self }
    }

    /// Declares that the changes are where a shuffle with this route would bring them.
    pub fn placed_by(self, route: Route) -> Self {
        Self { route: Some(route), ..self }
    }

    /// The rows that an operator emits, with empty keys. Its stores are called `name`, with their suffixes.
    ///
    /// # Panics
    /// Without an input, or with more than 254.
    pub fn operate<O: WeightedOperator>(
        inputs: Vec<Self>,
        name: &str,
        version: &str,
        operator: O,
    ) -> Self {
        let inputs = inputs.into_iter().enumerate().map(|(at, Self { records, route })| {
            let input = Input::new(name, u8::try_from(at).expect("an operator has few inputs"));
            Self::new(records.then(OperatorKind::Collect, input).boxed(), route)
        });
        let Self { records, route } = inputs.reduce(Self::merge).expect("it has an input");
        let records = records.then(O::KIND, Host::new(name, operator, route)).keeping(name);
        for store in host::store_names::<O>(name).filter(|store| store != name) {
            records.node.keep(&store, Some(String::new()));
        }
        Self::new(records.version(version).boxed(), route)
    }

    /// The records of an operator that calls only [`Out::upsert`]. If one of them fails, the task halts.
    pub fn into_records(self) -> Records {
        self.records
    }
}
