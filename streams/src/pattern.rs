//! Patterns over the records of a key: what users write, and the core that finds matches.
//!
//! ```text
//! Pattern ──> part.rs, the tree as it was written ──> automaton.rs, states and transitions
//! records ──> operators/pattern.rs ──> partial.rs, partial matches as rows ──> seen.rs, what closures see
//! ```
//!
//! The automaton is independent of records and closures: it only asks whether a record matches a rule.

use std::sync::Arc;
use std::time::Duration;

use crate::buffer::Buffer;
use crate::format::Format;
use crate::record::Record;

mod after_match;
pub(crate) mod automaton;
mod part;
pub(crate) mod partial;
mod seen;
#[cfg(test)]
mod tests;

pub use after_match::AfterMatch;
pub(crate) use after_match::Step;
use automaton::{Automaton, NameId, RuleId};
use part::{Contiguity, Part};
use partial::Partial;
pub use seen::{Candidate, Found, Seen, Taken};
use vltava_protocol::format::stable_hash;

/// The default limit for the partial matches of a key, and the highest one that a pattern can set.
const PARTIAL_DEFAULT: usize = 256;
const PARTIAL_MAX: usize = 10_000;

/// Why a pattern is not valid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PatternError {
    /// Nothing defines when the match is complete.
    #[error(
        "it ends with `without` or `greedy`, and nothing says how long to wait: add `within`; for \
         `greedy`, `until` will do"
    )]
    NoEnd,
    /// `times` is less than one.
    #[error("`times` must be at least 1; use `optional` for a part that may be missing")]
    Times,
    /// There are no parts.
    #[error("`one_of` and `in_any_order` need a part")]
    Empty,
    /// There would be too many orders.
    #[error("`in_any_order` takes four parts at most")]
    AnyOrder,
    /// It expands to too many steps.
    #[error("it is too large: each repetition of `times` counts")]
    TooLarge,
    /// No step has this name.
    #[error("`after_match` names {0:?}, which is not a step")]
    NoStep(String),
    /// An option of the whole pattern was set on a part of it.
    #[error("`within`, `after_match` and `most` apply to the whole pattern: write them last")]
    OfPart,
}

type Condition<K, V> = dyn for<'a> Fn(Candidate<'a, K, V>) -> bool + Send + Sync;
type Keep<K, V> = dyn for<'a> Fn(Record<'a, K, V>, &mut Buffer) + Send + Sync;

/// Which records a step matches, and what is kept of them.
pub(crate) struct Rule<K: Format, V: Format> {
    pub(crate) conditions: Vec<Arc<Condition<K, V>>>,
    pub(crate) keep: Option<Arc<Keep<K, V>>>,
}

impl<K: Format, V: Format> Clone for Rule<K, V> {
    fn clone(&self) -> Self {
        Self { conditions: self.conditions.clone(), keep: self.keep.clone() }
    }
}

/// A pattern to find in the records of a key, for [`Stream::pattern`](crate::Stream::pattern).
///
/// It consists of [steps](step), each of which takes one record, and of smaller patterns. A method such as
/// `times` applies to everything before it, so write it inside the parentheses of the part that it is meant
/// for: `a.followed_by(b.times(3))`.
#[must_use = "a pattern does nothing by itself"]
#[derive(Clone)]
pub struct Pattern<K: Format, V: Format> {
    part: Part<Arc<Rule<K, V>>>,
    within: Option<Duration>,
    after_match: Option<AfterMatch>,
    most: Option<usize>,
    error: Option<PatternError>,
}

/// A step that takes any record; restrict it with [`Pattern::when`]. Results and conditions find its records
/// under this name. If several steps have the same name, they find the records of all of them.
pub fn step<K: Format, V: Format>(name: &str) -> Pattern<K, V> {
    let rule = Rule { conditions: Vec::new(), keep: None };
    Pattern::new(Part::Step(name.to_owned(), Arc::new(rule)), None)
}

/// Any one of these.
pub fn one_of<K: Format, V: Format>(
    patterns: impl IntoIterator<Item = Pattern<K, V>>,
) -> Pattern<K, V> {
    Pattern::of(patterns, Part::OneOf)
}

/// All of these, up to four, in any order. Records that do not match the next one may come between them.
pub fn in_any_order<K: Format, V: Format>(
    patterns: impl IntoIterator<Item = Pattern<K, V>>,
) -> Pattern<K, V> {
    Pattern::of(patterns, Part::AnyOrder)
}

/// How often a part is repeated: `3`, `3..=5`, or `3..`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Times {
    min: u32,
    max: Option<u32>,
}

impl From<u32> for Times {
    fn from(times: u32) -> Self {
        Self { min: times, max: Some(times) }
    }
}

impl From<std::ops::RangeInclusive<u32>> for Times {
    fn from(times: std::ops::RangeInclusive<u32>) -> Self {
        Self { min: *times.start(), max: Some(*times.end()) }
    }
}

impl From<std::ops::RangeFrom<u32>> for Times {
    fn from(times: std::ops::RangeFrom<u32>) -> Self {
        Self { min: times.start, max: None }
    }
}

impl<K: Format, V: Format> Pattern<K, V> {
    fn new(part: Part<Arc<Rule<K, V>>>, error: Option<PatternError>) -> Self {
        Self { part, within: None, after_match: None, most: None, error }
    }

    fn of(
        patterns: impl IntoIterator<Item = Self>,
        all: impl FnOnce(Vec<Part<Arc<Rule<K, V>>>>) -> Part<Arc<Rule<K, V>>>,
    ) -> Self {
        let mut error = None;
        let parts = patterns.into_iter().map(|pattern| pattern.into_part(&mut error)).collect();
        Self::new(all(parts), error)
    }

    /// The tree without the options, to include it in a larger pattern.
    fn into_part(self, error: &mut Option<PatternError>) -> Part<Arc<Rule<K, V>>> {
        let is_whole = self.within.is_some() || self.after_match.is_some() || self.most.is_some();
        let own = self.error.or_else(|| is_whole.then_some(PatternError::OfPart));
        *error = error.take().or(own);
        self.part
    }

    fn then(self, between: Contiguity, next: Self) -> Self {
        let mut error = None;
        let first = Box::new(self.into_part(&mut error));
        let next = Box::new(next.into_part(&mut error));
        Self::new(Part::Then(first, between, next), error)
    }

    /// Takes only records for which this and all earlier conditions are true. If the pattern has several
    /// steps, the condition applies to each. `record.seen` has the records taken before. For the same record
    /// and the same `seen`, the result must be the same.
    pub fn when<F>(mut self, condition: F) -> Self
    where
        F: for<'a> Fn(Candidate<'a, K, V>) -> bool + Send + Sync + 'static,
    {
        let condition: Arc<Condition<K, V>> = Arc::new(condition);
        self.part.each_step(&mut |rule| Arc::make_mut(rule).conditions.push(condition.clone()));
        self
    }

    /// Keeps what this closure writes instead of the record's value, in the same format. Everything that is
    /// kept stays in memory and in the changelog until the partial match ends, so keep only what later steps
    /// and the result need. A record fails if more than 64 KiB of it would be kept.
    pub fn keep<F>(mut self, keep: F) -> Self
    where
        F: for<'a> Fn(Record<'a, K, V>, &mut Buffer) + Send + Sync + 'static,
    {
        let keep: Arc<Keep<K, V>> = Arc::new(keep);
        self.part.each_step(&mut |rule| Arc::make_mut(rule).keep = Some(keep.clone()));
        self
    }

    /// Then `next`, starting with the very next record of the key.
    pub fn next(self, next: Self) -> Self {
        self.then(Contiguity::Strict, next)
    }

    /// Then `next`, starting with the first record that it matches.
    pub fn followed_by(self, next: Self) -> Self {
        self.then(Contiguity::Relaxed, next)
    }

    /// Then `next`, starting with any later record that it matches: each one gives a separate match.
    pub fn followed_by_any(self, next: Self) -> Self {
        self.then(Contiguity::Any, next)
    }

    /// No record for which this is true may come before the next part starts, nor start it. At the end of a
    /// pattern, it means that no such record comes [`within`](Pattern::within) the time: the match is
    /// complete when that time ends, with or without another record. Records before the first one taken do
    /// not count.
    pub fn without<F>(self, name: &str, condition: F) -> Self
    where
        F: for<'a> Fn(Candidate<'a, K, V>) -> bool + Send + Sync + 'static,
    {
        let mut error = None;
        let part = Box::new(self.into_part(&mut error));
        Self::new(Part::Without(part, name.to_owned(), rule(condition)), error)
    }

    /// Repeats it: `3`, `3..=5` or `3..`. Records that do not match the next repetition may come between two.
    pub fn times(self, times: impl Into<Times>) -> Self {
        let Times { min, max } = times.into();
        let mut error = None;
        let part = self.into_part(&mut error);
        Self::new(part.repeated(min, max), error)
    }

    /// The part may be missing.
    pub fn optional(mut self) -> Self {
        self.part.repeat().is_optional = true;
        self
    }

    /// As many [repetitions](Pattern::times) as possible. While more are allowed, a record that could start
    /// one is neither skipped nor taken by the next part. It has no effect on a fixed number, as in
    /// `times(3)`.
    pub fn greedy(mut self) -> Self {
        self.part.repeat().is_greedy = true;
        self
    }

    /// No other records may come between its repetitions.
    pub fn consecutive(mut self) -> Self {
        self.part.repeat().between = Contiguity::Strict;
        self
    }

    /// Any records may come between its repetitions, even ones that could start the next one. Each choice
    /// gives a separate match, so the number of partial matches can double with every record.
    pub fn allow_combinations(mut self) -> Self {
        self.part.repeat().between = Contiguity::Any;
        self
    }

    /// No repetition starts with a record for which this is true, nor after it.
    pub fn until<F>(mut self, condition: F) -> Self
    where
        F: for<'a> Fn(Candidate<'a, K, V>) -> bool + Send + Sync + 'static,
    {
        self.part.repeat().until = Some(rule(condition));
        self
    }

    /// The maximum duration of a match. A record that is this much later than the first one is outside.
    pub fn within(mut self, time: Duration) -> Self {
        self.within = Some(time);
        self
    }

    /// Where the next match may start; by default, after the last record of this one.
    pub fn after_match(mut self, after_match: AfterMatch) -> Self {
        self.after_match = Some(after_match);
        self
    }

    /// The most partial matches per key: 256 by default, up to 10,000. If there are more, some are dropped:
    /// first those that start inside an older one, wait for the same records, and would not count next to it;
    /// then the oldest.
    pub fn most(mut self, partial_matches: usize) -> Self {
        self.most = Some(partial_matches.clamp(1, PARTIAL_MAX));
        self
    }

    /// The pattern in one line, with a warning if it can be expensive.
    pub(crate) fn explain(&self) -> String {
        if !self.part.doubles() {
            return self.to_string();
        }
        let most = self.most.unwrap_or(PARTIAL_DEFAULT);
        format!("{self}  (each record may double its partial matches: {most} are kept a key)")
    }

    pub(crate) fn compile(self) -> Result<Compiled<K, V>, PatternError> {
        let text = self.to_string();
        if let Some(error) = self.error {
            return Err(error);
        }
        let mut rules: Vec<Arc<Rule<K, V>>> = Vec::new();
        let part = self.part.map(&mut |rule: Arc<Rule<K, V>>| {
            let known = rules.iter().position(|known| Arc::ptr_eq(known, &rule));
            known.unwrap_or_else(|| {
                rules.push(rule);
                rules.len() - 1
            }) as RuleId
        });
        if rules.len() > usize::from(RuleId::MAX) {
            return Err(PatternError::TooLarge);
        }
        let automaton = Automaton::new(&part, self.within.is_some())?;
        let after_match = self.after_match.unwrap_or_default();
        let target = after_match.target().map(|target| {
            let name = automaton.names.iter().position(|name| name == target);
            name.map(|name| name as NameId).ok_or_else(|| PatternError::NoStep(target.to_owned()))
        });
        Ok(Compiled {
            automaton,
            rules,
            within_ms: self.within.map(crate::windows::millis),
            target: target.transpose()?,
            after_match,
            most: self.most.unwrap_or(PARTIAL_DEFAULT),
            fingerprint: stable_hash(&[format!("{text} {} {}", K::NAME, V::NAME).as_bytes()]),
        })
    }
}

fn rule<K: Format, V: Format, F>(condition: F) -> Arc<Rule<K, V>>
where
    F: for<'a> Fn(Candidate<'a, K, V>) -> bool + Send + Sync + 'static,
{
    Arc::new(Rule { conditions: vec![Arc::new(condition)], keep: None })
}

/// The pattern as written in code, without the conditions.
impl<K: Format, V: Format> std::fmt::Display for Pattern<K, V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.part)?;
        if let Some(within) = self.within {
            write!(f, ".within({within:?})")?;
        }
        let after_match = self.after_match.as_ref();
        after_match.map_or(Ok(()), |after_match| write!(f, ".after_match({after_match:?})"))
    }
}

impl<K: Format, V: Format> std::fmt::Debug for Pattern<K, V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Pattern({self})")
    }
}

/// A compiled pattern.
pub(crate) struct Compiled<K: Format, V: Format> {
    pub(crate) automaton: Automaton,
    pub(crate) rules: Vec<Arc<Rule<K, V>>>,
    pub(crate) within_ms: Option<i64>,
    pub(crate) after_match: AfterMatch,
    /// The step that `after_match` names.
    pub(crate) target: Option<NameId>,
    pub(crate) most: usize,
    /// Changes when the pattern changes. Closures cannot be compared.
    pub(crate) fingerprint: u64,
}

impl<K: Format, V: Format> Compiled<K, V> {
    /// A pattern that matches nothing.
    pub(crate) fn nothing() -> Self {
        Self {
            automaton: Automaton::default(),
            rules: Vec::new(),
            within_ms: None,
            after_match: AfterMatch::default(),
            target: None,
            most: PARTIAL_DEFAULT,
            fingerprint: 0,
        }
    }

    /// When the time of a partial match ends.
    pub(crate) fn ends(&self, partial: &Partial) -> Option<i64> {
        self.within_ms.map(|within| partial.began.saturating_add(within))
    }
}
