//! The operators of the tree for patterns, silence, rate limits, data mining and workers.

use std::collections::BTreeMap;
use std::time::Duration;

use vltava_streams::{Clusters, Rate, Rules, TimeWindows};

use super::weighted::OverCall;
use super::{Column, Keyed, Node, Slot, Slots, SortKey};
use crate::expr::{Aggregate, Program};

/// An operator that standard SQL does not have, or `MATCH_RECOGNIZE`.
#[derive(Clone)]
pub(crate) enum Special {
    Pattern(Recognizer),
    Silence { input: Keyed, time: Duration },
    RateLimit { input: Node, rate: Rate, excess: Excess },
    Clusters { input: Node, clusters: Clusters, features: Vec<(String, Slot)>, results: Results },
    Rules { input: Node, baskets: Baskets, rules: Rules, results: Results },
    Function { input: Node, function: Function },
    Worker(KeyedWorker),
    Over(StreamOver),
}

/// The window functions of a stream with the same partitions and order. That starts with the time.
#[derive(Clone)]
pub(crate) struct StreamOver {
    pub(crate) input: Keyed,
    pub(crate) order: Vec<SortKey>,
    pub(crate) calls: Vec<OverCall>,
}

/// A call of a worker without state.
#[derive(Clone)]
pub(crate) struct Function {
    pub(crate) worker: String,
    /// The value of the event.
    pub(crate) argument: Slot,
    pub(crate) result: Slot,
}

/// A worker with a state and a timer for each key.
#[derive(Clone)]
pub(crate) struct KeyedWorker {
    pub(crate) input: Keyed,
    pub(crate) worker: String,
    /// The fields of an event's value; a `*` has no name.
    pub(crate) fields: Vec<(Option<String>, Slot)>,
    /// The value of an output.
    pub(crate) record: Slot,
}

/// What happens to the rows above a rate.
#[derive(Clone)]
pub(crate) enum Excess {
    To(String),
    Wait(u32),
}

/// The input of association rules.
#[derive(Clone)]
pub(crate) struct Baskets {
    pub(crate) windows: TimeWindows,
    pub(crate) items: Slot,
    /// The field with an item's name, if the items are objects.
    pub(crate) field: Option<String>,
}

/// The columns of what a data mining operator emits.
#[derive(Clone)]
pub(crate) struct Results {
    pub(crate) key: Slot,
    pub(crate) columns: Vec<(ResultPart, Slot)>,
}

/// A part of such a result.
#[derive(Clone, Copy)]
pub(crate) enum ResultPart {
    Field(&'static str),
    /// Of the feature with this index.
    Mean(usize),
    WindowStart,
    WindowEnd,
}

impl Special {
    /// The slots that have values after it.
    pub(super) fn slots(&self, columns: &[Column]) -> Slots {
        match self {
            Self::Pattern(pattern) => pattern.results().collect(),
            Self::Silence { input, .. } => input.node.slots(columns),
            Self::Over(StreamOver { input, calls, .. }) => {
                calls.iter().map(|call| call.result).chain(input.node.slots(columns)).collect()
            }
            Self::RateLimit { input, .. } => input.slots(columns),
            Self::Clusters { results, .. } | Self::Rules { results, .. } => results.slots(),
            Self::Function { input, function } => {
                input.slots(columns).into_iter().chain([function.result]).collect()
            }
            Self::Worker(KeyedWorker { record, .. }) => {
                columns[*record].members.iter().map(|(_, slot)| *slot).chain([*record]).collect()
            }
        }
    }
}

impl Results {
    pub(crate) fn slots(&self) -> Slots {
        self.columns.iter().map(|(_, slot)| *slot).chain([self.key]).collect()
    }
}

/// A bound `MATCH_RECOGNIZE`.
#[derive(Clone)]
pub(crate) struct Recognizer {
    /// The time whose microseconds order the rows of one millisecond.
    pub(crate) time: Option<Slot>,
    pub(crate) input: Keyed,
    pub(crate) pattern: Part,
    pub(crate) after_match: vltava_streams::AfterMatch,
    /// By variable. One without a condition takes any row.
    pub(crate) conditions: BTreeMap<String, Formula>,
    pub(crate) measures: Vec<(Slot, Formula)>,
}

/// A part of a pattern.
#[derive(Clone)]
pub(crate) enum Part {
    Variable(String),
    Sequence(Vec<Part>),
    Alternatives(Vec<Part>),
    Repeat {
        part: Box<Part>,
        min: u32,
        max: Option<u32>,
    },
    /// A repeated variable after which nothing more is needed. It takes all rows that it can.
    Trailing {
        variable: String,
        min: u32,
        max: Option<u32>,
    },
}

/// An expression over the rows of a match.
#[derive(Clone)]
pub(crate) struct Formula {
    pub(crate) navigations: Vec<Navigation>,
    pub(crate) program: Program,
}

/// A value that is computed from some rows of a match.
#[derive(Clone)]
pub(crate) struct Navigation {
    /// The variable that has taken these rows; `None` for all rows.
    pub(crate) variable: Option<String>,
    pub(crate) choice: Choice,
    pub(crate) argument: Program,
    pub(crate) result: Slot,
}

#[derive(Clone, Copy)]
pub(crate) enum Choice {
    /// The row that has this many before it.
    First(usize),
    /// The row that has this many after it.
    Last(usize),
    All(Aggregate),
}

impl Recognizer {
    /// The slots of a match.
    fn results(&self) -> impl Iterator<Item = Slot> {
        self.input.key.slots.iter().copied().chain(self.measures.iter().map(|(slot, _)| *slot))
    }
}

impl Formula {
    /// The slots of the input rows that it reads.
    pub(crate) fn slots(&self) -> impl Iterator<Item = Slot> {
        let is_input = |slot: &Slot| self.navigations.iter().all(|it| it.result != *slot);
        let arguments = self.navigations.iter().flat_map(|it| it.argument.slots());
        self.program.slots().filter(is_input).chain(arguments)
    }
}
