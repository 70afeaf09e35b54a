//! Applies one record, or the passing of time, to the partial matches of a key. Everything happens in memory
//! first; only the final state is written to rows.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::HashMap;

use super::KEPT_BYTES_MAX;
use crate::buffer::Buffer;
use crate::format::Format;
use crate::pattern::automaton::{NameId, RuleId, TransitionId};
use crate::pattern::partial::{
    Chain, Head, KeyPrefix, NO_NODE, Node, Partial, Uses, index_of, node_id, record_of,
};
use crate::pattern::{AfterMatch, Candidate, Compiled, Found, Seen, Step};
use crate::record::Record;
use crate::state::store::StateStore;
use crate::task::processor::FaultCause;
use crate::task::resources::failures::{has_failed, take_failure};
use crate::windows::Window;

const TIMED_OUT: &str = "the match was not complete in time";
pub(super) const TOO_MANY: &str = "too many partial matches for this key";

/// Writes the part of a match that was there when its time ended.
pub(super) type Half<K, V> = dyn for<'a> Fn(Found<'a, K, V>, &mut Buffer) + Send + Sync;

/// The closures that write complete matches, and those that were not completed in time.
pub(super) struct Writers<'w, K: Format, V: Format> {
    pub(super) found: &'w mut dyn for<'a> FnMut(Found<'a, K, V>, &mut Buffer),
    pub(super) half: Option<&'w Half<K, V>>,
}

/// A record to emit, or, with a reason, one for the topic of incomplete matches.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) at: i64,
    pub(super) written: Written,
    pub(super) reason: Option<&'static str>,
}

/// What a closure has made of a match.
#[derive(Debug)]
pub(super) struct Written {
    pub(super) window: Window,
    pub(super) value: Option<Vec<u8>>,
    /// Why the closure has failed, if it has.
    pub(super) failure: Option<String>,
}

pub(super) struct Search<'a, K: Format, V: Format> {
    pattern: &'a Compiled<K, V>,
    value: V,
    key: K::View<'a>,
    key_prefix: &'a KeyPrefix,
    before: Head,
    partials: Vec<Partial>,
    uses: Uses,
    /// Nodes for the current record. None of them is a row yet.
    fresh: Vec<Fresh>,
    /// What each rule keeps of the record.
    kept: Vec<(RuleId, Option<Vec<u8>>)>,
    pub(super) outcomes: Vec<Outcome>,
    /// Why a condition has failed for the record, if one has.
    pub(super) failure: Option<String>,
}

struct Fresh {
    before: u64,
    name: NameId,
    at: i64,
    /// Index into `Search::kept`.
    kept: usize,
}

/// What happens to a partial match if there are too many.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Eviction {
    Stays,
    /// Dropped: another one makes it redundant.
    IsStoodFor,
    Goes,
}

/// Caches which rules match the record. Most do not depend on the records taken so far, so they run once.
struct RuleCache<'r, K: Format, V: Format> {
    record: Record<'r, K, V>,
    of_all: Vec<Option<bool>>,
    of_one: Vec<(RuleId, bool)>,
    failure: Option<String>,
}

impl<K: Format, V: Format> RuleCache<'_, K, V> {
    fn get(&mut self, pattern: &Compiled<K, V>, rule: RuleId, seen: Seen<'_, V>) -> bool {
        let own = self.of_one.iter().find(|(known, _)| *known == rule).map(|(_, holds)| *holds);
        if let Some(holds) = self.of_all[usize::from(rule)].or(own) {
            return holds;
        }
        seen.was_used.set(false);
        let candidate = Candidate { record: self.record.shorten(), seen };
        let conditions = &pattern.rules[usize::from(rule)].conditions;
        let holds = conditions.iter().all(|condition| condition(candidate));
        let failure = take_failure();
        self.failure = self.failure.take().or(failure);
        if seen.was_used.get() {
            self.of_one.push((rule, holds));
        } else {
            self.of_all[usize::from(rule)] = Some(holds);
        }
        holds
    }
}

impl<'a, K: Format, V: Format> Search<'a, K, V> {
    pub(super) fn new(
        pattern: &'a Compiled<K, V>,
        value: V,
        key: K::View<'a>,
        key_prefix: &'a KeyPrefix,
        before: Head,
    ) -> Self {
        let partials = before.partials.clone();
        let fresh = Vec::new();
        let kept = Vec::new();
        let outcomes = Vec::new();
        let uses = before.releases.clone();
        let failure = None;
        Self {
            pattern,
            value,
            key,
            key_prefix,
            before,
            partials,
            uses,
            fresh,
            kept,
            outcomes,
            failure,
        }
    }

    /// Ends the partial matches whose time is over at `now`, in order. For some patterns, the end of the time
    /// completes the match.
    pub(super) fn expire(&mut self, rows: &StateStore, now: i64, writers: &mut Writers<'_, K, V>) {
        let pattern = self.pattern;
        loop {
            let ends = self.partials.iter().filter_map(|partial| pattern.ends(partial)).min();
            let Some(ends) = ends.filter(|ends| *ends <= now) else { return };
            let all = std::mem::take(&mut self.partials).into_iter();
            let (over, rest) = all.partition(|partial| pattern.ends(partial) == Some(ends));
            self.partials = rest;
            let over: Vec<Partial> = over;
            for partial in &over {
                self.uses.add(partial.last, -1);
            }
            let (complete, halves): (Vec<_>, Vec<_>) = over
                .into_iter()
                .partition(|partial| pattern.automaton.ends_with_time(&partial.transitions));
            let from = self.find(rows, complete, ends, ends.saturating_sub(1), writers);
            for half in halves.iter().filter(|half| half.begin >= from) {
                self.emit_incomplete(rows, half, ends, TIMED_OUT, writers);
            }
        }
    }

    /// Applies the record to all partial matches. It may also start one.
    pub(super) fn meet(
        &mut self,
        rows: &StateStore,
        record: Record<'_, K, V>,
        writers: &mut Writers<'_, K, V>,
    ) -> Result<(), FaultCause> {
        let pattern = self.pattern;
        let at = record.timestamp().0;
        let of_all = vec![None; pattern.rules.len()];
        let mut answers = RuleCache { record, of_all, of_one: Vec::new(), failure: None };
        let mut complete = Vec::new();
        let mut young = Vec::new();
        let mut old = std::mem::take(&mut self.partials);
        let begin = self.before.next;
        let transitions = pattern.automaton.start.clone();
        old.push(Partial { begin, began: at, last: NO_NODE, is_found: false, transitions });
        for partial in &mut old {
            answers.of_one.clear();
            let was_used = Cell::new(false);
            let seen = self.seen(rows, partial.last, &was_used);
            let outcome = pattern
                .automaton
                .advance(&partial.transitions, |rule| answers.get(pattern, rule, seen));
            partial.transitions = outcome.open;
            if outcome.is_complete {
                partial.is_found = true;
                complete.push(partial.clone());
            }
            for branch in outcome.taken {
                let kept = self.keep(branch.rule, record)?;
                let last = node_id(self.before.next, self.fresh.len());
                self.fresh.push(Fresh { before: partial.last, name: branch.name, at, kept });
                let is_found = branch.is_complete;
                let transitions = branch.transitions;
                let partial = Partial { last, is_found, transitions, ..*partial };
                if is_found {
                    complete.push(partial.clone());
                }
                young.push(partial);
            }
        }
        self.failure = answers.failure;
        old.pop();
        for partial in old.extract_if(.., |partial| partial.transitions.is_empty()) {
            self.uses.add(partial.last, -1);
        }
        young.retain(|partial| !partial.transitions.is_empty());
        self.partials = old;
        self.partials.append(&mut young);
        self.find(rows, complete, at, at, writers);
        self.evict_partials(rows, at, writers);
        Ok(())
    }

    /// Stores the partial matches that are left. Returns the key's state before and after.
    pub(super) fn close(mut self, rows: &mut StateStore) -> (Head, Head) {
        let next = self.before.next;
        let young = self.partials.iter().filter(|partial| record_of(partial.last) == next);
        let young: Vec<u64> = young.map(|partial| partial.last).collect();
        let mut uses = std::mem::take(&mut self.uses);
        for id in &young {
            let node = self.fresh(*id).expect("it was taken just now");
            uses.put(rows, self.key_prefix, *id, &node);
        }
        let releases = uses.remove_unused(rows, self.key_prefix);
        let next = next + u64::from(!young.is_empty());
        let head = Head { next, timer: self.before.timer, partials: self.partials, releases };
        (self.before, head)
    }

    fn fresh(&self, id: u64) -> Option<Node<'_>> {
        if id == NO_NODE || record_of(id) != self.before.next {
            return None;
        }
        let Fresh { before, name, at, kept } = *self.fresh.get(index_of(id))?;
        Some(Node { before, name, at, kept: self.kept[kept].1.as_deref() })
    }

    fn chain<'s>(&'s self, rows: &'s StateStore, last: u64) -> Chain<'s> {
        Chain { rows, key_prefix: self.key_prefix, last, newest: self.fresh(last) }
    }

    fn seen<'s>(
        &'s self,
        rows: &'s StateStore,
        last: u64,
        was_used: &'s Cell<bool>,
    ) -> Seen<'s, V> {
        let value = self.value;
        let names = &self.pattern.automaton.names[..];
        Seen { value, names, chain: self.chain(rows, last), was_used }
    }

    /// Stores what the rule keeps of the record, and returns its index.
    fn keep(&mut self, rule: RuleId, record: Record<'_, K, V>) -> Result<usize, FaultCause> {
        if let Some(at) = self.kept.iter().position(|(known, _)| *known == rule) {
            return Ok(at);
        }
        let kept = match &self.pattern.rules[usize::from(rule)].keep {
            None => record.raw().value.map(<[u8]>::to_vec),
            Some(keep) => {
                let mut out = Buffer::default();
                keep(record.shorten(), &mut out);
                if has_failed() {
                    return Err(FaultCause::Closure);
                }
                out.get().map(<[u8]>::to_vec)
            }
        };
        if kept.as_ref().is_some_and(|kept| kept.len() > KEPT_BYTES_MAX) {
            return Err(FaultCause::TooLargeToKeep);
        }
        self.value.view(kept.as_deref())?;
        self.kept.push((rule, kept));
        Ok(self.kept.len() - 1)
    }

    /// Writes the matches that count among those complete at `at`, and drops partial matches that started too
    /// early to count any more. Returns the first record at which a match may start.
    fn find(
        &mut self,
        rows: &StateStore,
        complete: Vec<Partial>,
        at: i64,
        ends: i64,
        writers: &mut Writers<'_, K, V>,
    ) -> u64 {
        if complete.is_empty() {
            return 0;
        }
        let matches = complete.into_iter().map(|partial| {
            let taken = self.chain(rows, partial.last).newest_first();
            let mut taken: Vec<Step> = taken.map(|(id, node)| (record_of(id), node.name)).collect();
            taken.reverse();
            (taken, partial)
        });
        let after_match = &self.pattern.after_match;
        let target = self.pattern.target;
        let (chosen, from) = after_match.choose(matches.collect(), target);
        for partial in &chosen {
            let written = self.write(rows, partial, ends, writers.found);
            self.outcomes.push(Outcome { at, written, reason: None });
        }
        for partial in self.partials.extract_if(.., |partial| partial.begin < from) {
            if record_of(partial.last) != self.before.next {
                self.uses.add(partial.last, -1);
            }
        }
        from
    }

    /// Drops partial matches if there are too many: first the redundant ones, then the oldest.
    fn evict_partials(&mut self, rows: &StateStore, at: i64, writers: &mut Writers<'_, K, V>) {
        let too_many = self.partials.len().saturating_sub(self.pattern.most);
        if too_many == 0 {
            return;
        }
        self.partials.sort_by_key(|partial| (partial.begin, Reverse(partial.last)));
        let mut fates = vec![Eviction::Stays; self.partials.len()];
        for at in self.stood_for().into_iter().take(too_many) {
            fates[at] = Eviction::IsStoodFor;
        }
        let missing = too_many - fates.iter().filter(|fate| **fate != Eviction::Stays).count();
        let oldest = fates.iter_mut().filter(|fate| **fate == Eviction::Stays).take(missing);
        oldest.for_each(|fate| *fate = Eviction::Goes);
        let all = std::mem::take(&mut self.partials).into_iter().zip(fates);
        let (rest, gone): (Vec<_>, Vec<_>) = all.partition(|(_, fate)| *fate == Eviction::Stays);
        self.partials = rest.into_iter().map(|(partial, _)| partial).collect();
        for (partial, fate) in &gone {
            let same = self.partials.binary_search_by_key(&partial.begin, |other| other.begin);
            // A match that starts at the same record can still be found.
            let goes_on = self.pattern.after_match != AfterMatch::NoSkip && same.is_ok();
            if *fate == Eviction::Goes && !goes_on {
                self.emit_incomplete(rows, partial, at, TOO_MANY, writers);
            }
            if record_of(partial.last) != self.before.next {
                self.uses.add(partial.last, -1);
            }
        }
    }

    /// The redundant partial matches: another one waits for the same records, and has started earlier or
    /// taken more. If that one becomes a match, these do not count. The first ones started soonest after the
    /// other: if it times out first, they are the smallest loss.
    fn stood_for(&self) -> Vec<usize> {
        let after_match = &self.pattern.after_match;
        let mut before = HashMap::<&[TransitionId], &Partial>::new();
        let mut found = Vec::new();
        for (at, partial) in self.partials.iter().enumerate() {
            let Some(other) = before.insert(&partial.transitions, partial) else { continue };
            let is_same = other.begin == partial.begin && *after_match != AfterMatch::NoSkip;
            if is_same || *after_match == AfterMatch::PastLast {
                found.push((partial.began.saturating_sub(other.began), at));
            }
        }
        found.sort_unstable();
        found.into_iter().map(|(_, at)| at).collect()
    }

    /// Reports an incomplete match, unless it was already found as a match.
    fn emit_incomplete(
        &mut self,
        rows: &StateStore,
        partial: &Partial,
        at: i64,
        reason: &'static str,
        writers: &mut Writers<'_, K, V>,
    ) {
        if partial.is_found {
            return;
        }
        let written = match writers.half {
            Some(half) => self.write(rows, partial, at, &mut |found, out| half(found, out)),
            None => Written { window: Window::of(partial.began, at), value: None, failure: None },
        };
        self.outcomes.push(Outcome { at, written, reason: Some(reason) });
    }

    fn write(
        &self,
        rows: &StateStore,
        partial: &Partial,
        ends: i64,
        write: &mut dyn for<'f> FnMut(Found<'f, K, V>, &mut Buffer),
    ) -> Written {
        let window = Window::of(partial.began.min(ends), partial.began.max(ends));
        let mut out = Buffer::default();
        let was_used = Cell::new(false);
        let seen = self.seen(rows, partial.last, &was_used);
        write(Found { key: K::shorten(self.key), window, seen }, &mut out);
        Written { window, value: out.get().map(<[u8]>::to_vec), failure: take_failure() }
    }
}
