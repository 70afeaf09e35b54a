//! A pattern as the user has written it: a tree of parts. `T` defines which records a step takes.

use std::fmt;

/// Which records may come between two consecutive steps.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Contiguity {
    /// None.
    Strict,
    /// Records that the second step does not take.
    Relaxed,
    /// Any.
    Any,
}

/// A part of a pattern.
#[derive(Clone, Debug)]
pub(crate) enum Part<T> {
    /// One record, taken under a name.
    Step(String, T),
    /// One part, then another.
    Then(Box<Part<T>>, Contiguity, Box<Part<T>>),
    /// A part that is followed by no such record before the next part.
    Without(Box<Part<T>>, String, T),
    OneOf(Vec<Part<T>>),
    AnyOrder(Vec<Part<T>>),
    Repeat(Box<Repeat<T>>),
}

/// A repeated or optional part.
#[derive(Clone, Debug)]
pub(crate) struct Repeat<T> {
    pub(crate) part: Part<T>,
    pub(crate) min: u32,
    /// `None` if there is no maximum.
    pub(crate) max: Option<u32>,
    pub(crate) is_optional: bool,
    /// Records that could start another repetition are not skipped.
    pub(crate) is_greedy: bool,
    /// What may come between two repetitions.
    pub(crate) between: Contiguity,
    /// No repetition starts with a record for which this is true, nor after it, except for the first.
    pub(crate) until: Option<T>,
}

impl<T> Part<T> {
    /// The same tree with other rules.
    pub(crate) fn map<U>(self, rule: &mut dyn FnMut(T) -> U) -> Part<U> {
        let mut all = |parts: Vec<Self>| parts.into_iter().map(|part| part.map(rule)).collect();
        match self {
            Self::OneOf(parts) => Part::OneOf(all(parts)),
            Self::AnyOrder(parts) => Part::AnyOrder(all(parts)),
            Self::Step(name, step) => Part::Step(name, rule(step)),
            Self::Then(first, between, second) => {
                let first = first.map(rule);
                Part::Then(Box::new(first), between, Box::new(second.map(rule)))
            }
            Self::Without(part, name, forbidden) => {
                let part = part.map(rule);
                Part::Without(Box::new(part), name, rule(forbidden))
            }
            Self::Repeat(repeat) => {
                let Repeat { part, min, max, is_optional, is_greedy, between, until } = *repeat;
                let part = part.map(rule);
                let until = until.map(rule);
                let repeat = Repeat { part, min, max, is_optional, is_greedy, between, until };
                Part::Repeat(Box::new(repeat))
            }
        }
    }

    /// Calls `change` with the rule of each step.
    pub(crate) fn each_step(&mut self, change: &mut dyn FnMut(&mut T)) {
        match self {
            Self::Step(_, rule) => change(rule),
            Self::Then(first, _, second) => {
                first.each_step(change);
                second.each_step(change);
            }
            Self::Without(part, ..) => part.each_step(change),
            Self::OneOf(parts) | Self::AnyOrder(parts) => {
                for part in parts {
                    part.each_step(change);
                }
            }
            Self::Repeat(repeat) => repeat.part.each_step(change),
        }
    }

    /// Whether each record can double the number of partial matches.
    pub(crate) fn doubles(&self) -> bool {
        match self {
            Self::Step(..) => false,
            Self::Then(first, _, second) => first.doubles() || second.doubles(),
            Self::Without(part, ..) => part.doubles(),
            Self::OneOf(parts) | Self::AnyOrder(parts) => parts.iter().any(Self::doubles),
            Self::Repeat(repeat) => {
                let is_loop = repeat.max != Some(1);
                is_loop && repeat.between == Contiguity::Any || repeat.part.doubles()
            }
        }
    }

    /// Turns this part into a repeated one, which initially occurs once.
    pub(crate) fn repeat(&mut self) -> &mut Repeat<T> {
        if !matches!(self, Self::Repeat(_)) {
            let part = std::mem::replace(self, Self::OneOf(Vec::new()));
            *self = part.repeated(1, Some(1));
        }
        let Self::Repeat(repeat) = self else { unreachable!("it has just become one") };
        repeat
    }

    pub(crate) fn repeated(self, min: u32, max: Option<u32>) -> Self {
        let between = Contiguity::Relaxed;
        let is_optional = false;
        let is_greedy = false;
        let until = None;
        Self::Repeat(Box::new(Repeat {
            part: self,
            min,
            max,
            is_optional,
            is_greedy,
            between,
            until,
        }))
    }
}

/// The part as written in code, without the conditions.
impl<T> fmt::Display for Part<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Step(name, _) => f.write_str(name),
            Self::Then(first, between, second) => {
                let word = match between {
                    Contiguity::Strict => "next",
                    Contiguity::Relaxed => "followed_by",
                    Contiguity::Any => "followed_by_any",
                };
                write!(f, "{first}.{word}({second})")
            }
            Self::Without(part, name, _) => write!(f, "{part}.without({name})"),
            Self::OneOf(parts) => write_all(f, "one_of", parts),
            Self::AnyOrder(parts) => write_all(f, "in_any_order", parts),
            Self::Repeat(repeat) => repeat.fmt(f),
        }
    }
}

fn write_all<T>(f: &mut fmt::Formatter<'_>, word: &str, parts: &[Part<T>]) -> fmt::Result {
    let parts: Vec<String> = parts.iter().map(ToString::to_string).collect();
    write!(f, "{word}({})", parts.join(", "))
}

impl<T> fmt::Display for Repeat<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.part)?;
        match (self.min, self.max) {
            (1, Some(1)) => {}
            (min, Some(max)) if min == max => write!(f, ".times({min})")?,
            (min, Some(max)) => write!(f, ".times({min}..={max})")?,
            (min, None) => write!(f, ".times({min}..)")?,
        }
        match self.between {
            Contiguity::Strict => f.write_str(".consecutive()")?,
            Contiguity::Relaxed => {}
            Contiguity::Any => f.write_str(".allow_combinations()")?,
        }
        let words = [
            (self.is_greedy, ".greedy()"),
            (self.until.is_some(), ".until(…)"),
            (self.is_optional, ".optional()"),
        ];
        words.iter().filter(|(is_said, _)| *is_said).try_for_each(|(_, word)| f.write_str(word))
    }
}
