//! The automaton of a pattern: its states, the transitions between them, and how a record changes them.
//!
//! A state is a step of the pattern; a repeated step has several. A *partial match* is the records taken so
//! far, and the open transitions after the last one. Each record is tried on every open transition:
//!
//! ```text
//! 1. a closing guard holds         the transition closes, and the record is not taken
//! 2. the state takes the record    a new partial match branches off
//! 3. the transition stays open     if it is `Any`, or `Relaxed` and the record was not taken
//! ```
//!
//! If several states take a record under the same name, they share one new partial match, with the
//! transitions of all of them.
//!
//! This is Glushkov's construction (The Abstract Theory of Automata, 1961): it has no empty transitions, so
//! each record is processed once. Guards express what regular expressions cannot.

use std::collections::{BTreeMap, BTreeSet};

use super::PatternError;
use super::part::{Contiguity, Part, Repeat};

/// The most states and transitions of a pattern.
const STATES_MAX: usize = 1000;
const TRANSITIONS_MAX: usize = 10_000;
/// The most parts that may come in any order, which gives 24 orders.
const ANY_ORDER_MAX: usize = 4;

/// The index of a condition in the pattern.
pub(crate) type RuleId = u16;
/// The index of a name.
pub(crate) type NameId = u16;
pub(crate) type TransitionId = u16;
type StateId = u16;

/// A condition under which a transition does not take a record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Guard {
    /// If this holds, the transition closes.
    Close(RuleId),
    /// If the first holds, the transition closes, until the second has held once.
    CloseUntil(RuleId, RuleId),
    /// If this holds, the record is skipped.
    Reject(RuleId),
}

type Guards = BTreeSet<Guard>;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Transition {
    /// `None` is the end: the match is complete as soon as no guard is left.
    to: Option<StateId>,
    kind: Contiguity,
    guards: Guards,
}

#[derive(Clone, Debug)]
struct State {
    name: NameId,
    rule: RuleId,
    /// This state completes the match.
    is_last: bool,
    transitions: BTreeSet<TransitionId>,
}

/// A compiled pattern.
#[derive(Clone, Default, Debug)]
pub(crate) struct Automaton {
    pub(crate) names: Vec<String>,
    states: Vec<State>,
    transitions: Vec<Transition>,
    /// For each transition: the one that replaces it when one of its guards is lifted.
    lifted: Vec<Vec<(RuleId, TransitionId)>>,
    ids: BTreeMap<Transition, TransitionId>,
    /// The transitions to the first states. They are always open.
    pub(crate) start: Vec<TransitionId>,
}

/// The effect of a record on a partial match.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct Outcome {
    /// The transitions that are still open.
    pub(crate) open: Vec<TransitionId>,
    /// No guard is left, so the match is complete without this record.
    pub(crate) is_complete: bool,
    /// The new partial matches, one for each name under which the record was taken.
    pub(crate) taken: Vec<Branch>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Branch {
    pub(crate) name: NameId,
    pub(crate) rule: RuleId,
    pub(crate) transitions: Vec<TransitionId>,
    pub(crate) is_complete: bool,
}

/// A compiled part: its first and last states, and the guards that apply if it is skipped.
#[derive(Clone, Default, Debug)]
struct Fragment {
    first: BTreeSet<(StateId, Guards)>,
    last: BTreeSet<(StateId, Guards)>,
    skips: BTreeSet<Guards>,
}

impl Automaton {
    /// `has_end`: the end of the time completes matches that wait for it.
    pub(crate) fn new(pattern: &Part<RuleId>, has_end: bool) -> Result<Self, PatternError> {
        let mut this = Self::default();
        let whole = this.fragment(pattern)?;
        for (to, guards) in whole.first {
            let transition =
                this.transition(Transition { to: Some(to), kind: Contiguity::Any, guards })?;
            this.start.push(transition);
        }
        for (state, guards) in whole.last {
            if guards.is_empty() {
                this.states[usize::from(state)].is_last = true;
                continue;
            }
            if !has_end && guards.iter().any(|guard| matches!(guard, Guard::Close(_))) {
                return Err(PatternError::NoEnd);
            }
            let transition =
                this.transition(Transition { to: None, kind: Contiguity::Relaxed, guards })?;
            this.states[usize::from(state)].transitions.insert(transition);
        }
        this.lift_guards()?;
        Ok(this)
    }

    /// Tries a record on the open transitions of a partial match. `holds` returns whether it matches a rule.
    pub(crate) fn advance(
        &self,
        transitions: &[TransitionId],
        mut holds: impl FnMut(RuleId) -> bool,
    ) -> Outcome {
        let mut outcome = Outcome::default();
        for id in transitions {
            let mut id = *id;
            while let Some((_, next)) =
                self.lifted[usize::from(id)].iter().find(|(lifts, _)| holds(*lifts))
            {
                id = *next;
            }
            let Transition { to, kind, guards } = &self.transitions[usize::from(id)];
            let is_closed = guards.iter().any(|guard| match guard {
                Guard::Close(rule) | Guard::CloseUntil(rule, _) => holds(*rule),
                Guard::Reject(_) => false,
            });
            if is_closed {
                continue;
            }
            let Some(to) = to else {
                outcome.is_complete |= guards.is_empty();
                outcome.open.push(id);
                continue;
            };
            let state = &self.states[usize::from(*to)];
            let is_rejected =
                guards.iter().any(|guard| matches!(guard, Guard::Reject(rule) if holds(*rule)));
            let is_taken = !is_rejected && holds(state.rule);
            if is_taken {
                outcome.take(state);
            }
            if *kind == Contiguity::Any || *kind == Contiguity::Relaxed && !is_taken {
                outcome.open.push(id);
            }
        }
        self.tidy(&mut outcome.open, outcome.is_complete);
        outcome
            .taken
            .iter_mut()
            .for_each(|taken| self.tidy(&mut taken.transitions, taken.is_complete));
        outcome
    }

    /// Whether a partial match with these open transitions is complete when its time ends.
    pub(crate) fn ends_with_time(&self, transitions: &[TransitionId]) -> bool {
        transitions.iter().any(|transition| self.transitions[usize::from(*transition)].to.is_none())
    }

    /// Removes duplicates and, from a complete match, the transitions to the end.
    fn tidy(&self, transitions: &mut Vec<TransitionId>, is_complete: bool) {
        transitions.sort_unstable();
        transitions.dedup();
        transitions.retain(|transition| {
            !is_complete || self.transitions[usize::from(*transition)].to.is_some()
        });
    }

    fn transition(&mut self, transition: Transition) -> Result<TransitionId, PatternError> {
        if let Some(id) = self.ids.get(&transition) {
            return Ok(*id);
        }
        if self.transitions.len() >= TRANSITIONS_MAX {
            return Err(PatternError::TooLarge);
        }
        let id = self.transitions.len() as TransitionId;
        self.transitions.push(transition.clone());
        self.ids.insert(transition, id);
        Ok(id)
    }

    /// Adds the transitions that replace others when a guard is lifted.
    fn lift_guards(&mut self) -> Result<(), PatternError> {
        while let Some(transition) = self.transitions.get(self.lifted.len()).cloned() {
            let lifts = transition.guards.iter().filter_map(|guard| match guard {
                Guard::CloseUntil(_, until) => Some(*until),
                _ => None,
            });
            let mut lifted = Vec::new();
            for lifts in lifts.collect::<BTreeSet<RuleId>>() {
                let guards = transition.guards.iter().copied();
                let guards = guards.filter(
                    |guard| !matches!(guard, Guard::CloseUntil(_, until) if *until == lifts),
                );
                let guards = guards.collect();
                lifted.push((lifts, self.transition(Transition { guards, ..transition.clone() })?));
            }
            self.lifted.push(lifted);
        }
        Ok(())
    }

    fn fragment(&mut self, part: &Part<RuleId>) -> Result<Fragment, PatternError> {
        match part {
            Part::Step(name, rule) => {
                let state = BTreeSet::from([(self.state(name, *rule)?, Guards::new())]);
                Ok(Fragment { first: state.clone(), last: state, skips: BTreeSet::new() })
            }
            Part::Then(first, between, second) => {
                let first = self.fragment(first)?;
                let second = self.fragment(second)?;
                self.join(first, *between, second)
            }
            Part::Without(part, _, rule) => {
                let mut fragment = self.fragment(part)?;
                fragment.guard_exits(&Guards::from([Guard::Close(*rule)]));
                Ok(fragment)
            }
            Part::OneOf(parts) if parts.is_empty() => Err(PatternError::Empty),
            Part::OneOf(parts) => {
                let mut all = Fragment::default();
                for part in parts {
                    all.add(self.fragment(part)?);
                }
                Ok(all)
            }
            Part::AnyOrder(parts) if parts.is_empty() => Err(PatternError::Empty),
            Part::AnyOrder(parts) if parts.len() > ANY_ORDER_MAX => Err(PatternError::AnyOrder),
            Part::AnyOrder(parts) => {
                let mut all = Fragment::default();
                for order in orders(parts.iter().collect()) {
                    let mut chain = self.fragment(order[0])?;
                    for part in &order[1..] {
                        let next = self.fragment(part)?;
                        chain = self.join(chain, Contiguity::Relaxed, next)?;
                    }
                    all.add(chain);
                }
                Ok(all)
            }
            Part::Repeat(repeat) => self.repeat(repeat),
        }
    }

    fn state(&mut self, name: &str, rule: RuleId) -> Result<StateId, PatternError> {
        if self.states.len() >= STATES_MAX {
            return Err(PatternError::TooLarge);
        }
        let known = self.names.iter().position(|known| known == name);
        let name = known.unwrap_or_else(|| {
            self.names.push(name.to_owned());
            self.names.len() - 1
        });
        let state =
            State { name: name as NameId, rule, is_last: false, transitions: BTreeSet::new() };
        self.states.push(state);
        Ok((self.states.len() - 1) as StateId)
    }

    /// Adds the transitions from the last states of one part to the first of another.
    fn connect(
        &mut self,
        last: &BTreeSet<(StateId, Guards)>,
        kind: Contiguity,
        first: &BTreeSet<(StateId, Guards)>,
    ) -> Result<(), PatternError> {
        for (from, behind) in last {
            for (to, before) in first {
                let transition =
                    self.transition(Transition { to: Some(*to), kind, guards: behind | before })?;
                self.states[usize::from(*from)].transitions.insert(transition);
            }
        }
        Ok(())
    }

    /// Joins two consecutive parts.
    fn join(
        &mut self,
        one: Fragment,
        kind: Contiguity,
        other: Fragment,
    ) -> Result<Fragment, PatternError> {
        self.connect(&one.last, kind, &other.first)?;
        let mut all = Fragment { first: one.first, last: other.last, skips: BTreeSet::new() };
        for skip in &one.skips {
            all.first.extend(other.first.iter().map(|(state, guards)| (*state, skip | guards)));
            all.skips.extend(other.skips.iter().map(|other| skip | other));
        }
        for skip in &other.skips {
            all.last.extend(one.last.iter().map(|(state, guards)| (*state, guards | skip)));
        }
        if all.first.len().max(all.last.len()).max(all.skips.len()) > TRANSITIONS_MAX {
            return Err(PatternError::TooLarge);
        }
        Ok(all)
    }

    /// Creates one state per repetition. Without a maximum, the last one leads back to itself.
    fn repeat(&mut self, repeat: &Repeat<RuleId>) -> Result<Fragment, PatternError> {
        let Repeat { part, min, max, between, until, .. } = repeat;
        if max.is_some_and(|max| max < (*min).max(1)) {
            return Err(PatternError::Times);
        }
        let count = max.unwrap_or((*min).max(1));
        let mut rest = None::<Fragment>;
        let mut greedy = Guards::new();
        for turn in (1..=count).rev() {
            let mut fragment = self.fragment(part)?;
            if repeat.is_greedy && *max != Some(*min) {
                let first = fragment.first.iter();
                let rules = first.map(|(state, _)| self.states[usize::from(*state)].rule);
                let guard =
                    |rule| until.map_or(Guard::Close(rule), |it| Guard::CloseUntil(rule, it));
                greedy = rules.map(guard).collect();
            }
            let back = until.map(|until| fragment.guard_entries(Guard::Close(until)));
            if let Some(until) = until {
                let guard = if turn > 1 { Guard::Close(*until) } else { Guard::Reject(*until) };
                fragment.first = fragment.guard_entries(guard);
            }
            if max.is_none() && turn == count {
                self.connect(&fragment.last, *between, back.as_ref().unwrap_or(&fragment.first))?;
                fragment.guard_exits(&greedy);
            }
            rest = Some(match rest.take() {
                None => fragment,
                Some(mut rest) => {
                    if turn >= *min {
                        rest.skips.insert(greedy.clone());
                    }
                    self.join(fragment, *between, rest)?
                }
            });
        }
        let mut all = rest.expect("there is at least one turn");
        if *min == 0 || repeat.is_optional {
            all.skips.insert(greedy);
        }
        Ok(all)
    }
}

impl Outcome {
    fn take(&mut self, state: &State) {
        let known = self.taken.iter_mut().find(|taken| taken.name == state.name);
        if let Some(taken) = known {
            taken.transitions.extend(&state.transitions);
            taken.is_complete |= state.is_last;
            return;
        }
        let name = state.name;
        let rule = state.rule;
        let is_complete = state.is_last;
        let transitions = state.transitions.iter().copied().collect();
        self.taken.push(Branch { name, rule, transitions, is_complete });
    }
}

impl Fragment {
    fn add(&mut self, other: Self) {
        self.first.extend(other.first);
        self.last.extend(other.last);
        self.skips.extend(other.skips);
    }

    /// The first states, with an additional guard for entering them.
    fn guard_entries(&self, guard: Guard) -> BTreeSet<(StateId, Guards)> {
        let more = Guards::from([guard]);
        self.first.iter().map(|(state, guards)| (*state, guards | &more)).collect()
    }

    /// Adds guards to whatever follows.
    fn guard_exits(&mut self, more: &Guards) {
        let last = std::mem::take(&mut self.last).into_iter();
        self.last = last.map(|(state, guards)| (state, &guards | more)).collect();
        self.skips = self.skips.iter().map(|guards| guards | more).collect();
    }
}

/// All permutations.
pub(crate) fn orders<T: Clone>(things: Vec<T>) -> Vec<Vec<T>> {
    if things.len() < 2 {
        return vec![things];
    }
    let mut all = Vec::new();
    for at in 0..things.len() {
        let mut others = things.clone();
        let first = others.remove(at);
        all.extend(orders(others).into_iter().map(|rest| [vec![first.clone()], rest].concat()));
    }
    all
}
