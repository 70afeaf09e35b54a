//! Compares `allOf`, `anyOf` and `oneOf`, written or implicit.

use std::collections::VecDeque;

use super::shape::{Combinator, Shape};
use super::{Compared, Comparison, Grade, Note};

/// Which branch of the writer is compared with which of the reader.
pub(super) struct Matching<'a> {
    pub(super) writers: Vec<Shape<'a>>,
    pub(super) readers: Vec<Shape<'a>>,
    /// For each of `readers`, a position in `writers`.
    pub(super) partners: Vec<Option<usize>>,
}

impl<'a> Comparison<'a> {
    /// Returns whether that has settled the pair. Otherwise they are compared as plain types.
    pub(super) fn unions(&mut self, writer: Shape<'a>, reader: Shape<'a>) -> Compared<bool> {
        let combinators = (writer.combinator(), reader.combinator());
        if combinators == (None, None) {
            return Ok(false);
        }
        let (writers, readers) = (writer.branches(), reader.branches());
        let (from, to) = (writers.len(), readers.len());
        self.budget.spend(from + to)?;
        // One branch is the same under each combinator.
        let is_comparable = match combinators {
            (_, Some(Combinator::Any)) => true,
            (Some(Combinator::All), _) if to == 1 => true,
            (_, Some(Combinator::One)) if from == 1 => true,
            (ours, theirs) => ours == theirs || (from, to) == (1, 1),
        };
        let (kind, sentence, remedy) = match combinators {
            (None, _) | (_, None) if !is_comparable => return Ok(false),
            _ if !is_comparable => (
                "COMBINED_TYPE_CHANGED",
                "the reader combines its subschemas in another way",
                "keep the form, or use \"anyOf\" in the reader",
            ),
            (_, Some(Combinator::All)) if from < to => (
                "PRODUCT_TYPE_EXTENDED",
                "the reader has more constraints",
                "remove the additional ones",
            ),
            (Some(Combinator::Any | Combinator::One), _) if from > to => {
                ("SUM_TYPE_NARROWED", "the reader has fewer alternatives", "keep each alternative")
            }
            _ => {
                let matching = Matching { writers, readers, partners: vec![None; to] };
                return self.branches(writer, reader, matching);
            }
        };
        let sentence =
            format_args!("{sentence}: the writer has {writer}, and the reader has {reader}");
        self.reject(Note { kind, at: (reader, &[]), sentence, remedy });
        Ok(true)
    }

    /// Each branch of the side that has fewer needs a partner of its own.
    fn branches(
        &mut self,
        writer: Shape<'a>,
        reader: Shape<'a>,
        mut matching: Matching<'a>,
    ) -> Compared<bool> {
        let needed = matching.writers.len().min(matching.readers.len());
        let mut single = self.match_greedily(&mut matching)?;
        let mut matched = matching.writers.len() - single.len();
        for start in std::mem::take(&mut single) {
            if matched < needed && self.augment(&mut matching, start)? {
                matched += 1;
            } else {
                single.push(start);
            }
        }
        let Matching { writers, readers, partners } = &matching;
        if matched == needed {
            for (branch, partner) in readers.iter().zip(partners) {
                partner.map_or(Ok(()), |partner| self.include(writers[partner], *branch))?;
            }
            if reader.combinator() == Some(Combinator::One) {
                self.overlaps(writer, reader, &matching)?;
            }
            return Ok(true);
        }
        // Two single branches of one kind are probably two versions of the same.
        self.budget.spend(single.len() * readers.len() / 8)?;
        let free = || readers.iter().zip(partners).filter(|it| it.1.is_none()).map(|it| *it.0);
        let similar = |ours: Shape<'a>| Some((ours, free().find(|theirs| ours.is_like(*theirs))?));
        if let Some((ours, theirs)) = single.iter().find_map(|it| similar(writers[*it])) {
            self.include(ours, theirs)?;
        } else if writer.combinator().and(reader.combinator()).is_none() {
            return Ok(false);
        } else if let Some(ours) = single.first().map(|it| writers[*it]) {
            self.reject(Note {
                kind: "COMBINED_TYPE_SUBSCHEMAS_CHANGED",
                at: (reader, &[]),
                sentence: format_args!(
                    "the writer has {ours}, which has no counterpart in the reader"
                ),
                remedy: "keep each alternative and constraint, or widen it",
            });
        }
        self.worst = Grade::Incompatible;
        Ok(true)
    }

    /// Pairs branches that are plainly compatible, and returns the writer's others. Each search
    /// continues behind the last partner, so two similar lists take linear time.
    fn match_greedily(&mut self, matching: &mut Matching<'a>) -> Compared<Vec<usize>> {
        let mut single = Vec::new();
        let mut next = 0;
        let Matching { writers, readers, partners } = matching;
        'writers: for (ours, branch) in writers.iter().enumerate() {
            for theirs in (next..readers.len()).chain(0..next) {
                self.budget.spend(1)?;
                if partners[theirs].is_none()
                    && self.grade(*branch, readers[theirs])? == Grade::Compatible
                {
                    (partners[theirs], next) = (Some(ours), theirs + 1);
                    continue 'writers;
                }
            }
            single.push(ours);
        }
        Ok(single)
    }

    /// Finds a partner for the writer's branch `start`, if need be by giving other branches new
    /// ones: a breadth-first search for an augmenting path.
    fn augment(&mut self, matching: &mut Matching<'a>, start: usize) -> Compared<bool> {
        let Matching { writers, readers, partners } = matching;
        // For each of the reader's branches: who wants it, and which one that would release.
        let mut wanted_by: Vec<Option<(usize, Option<usize>)>> = vec![None; readers.len()];
        let mut queue = VecDeque::from([(start, None)]);
        while let Some((ours, released)) = queue.pop_front() {
            self.budget.spend(readers.len())?;
            for (theirs, branch) in readers.iter().enumerate() {
                if wanted_by[theirs].is_some()
                    || self.grade(writers[ours], *branch)? == Grade::Incompatible
                {
                    continue;
                }
                wanted_by[theirs] = Some((ours, released));
                if let Some(partner) = partners[theirs] {
                    queue.push_back((partner, Some(theirs)));
                    continue;
                }
                let mut free = Some(theirs);
                while let Some((taken, (taker, released))) =
                    free.and_then(|it| Some((it, wanted_by[it]?)))
                {
                    partners[taken] = Some(taker);
                    free = released;
                }
                return Ok(true);
            }
        }
        Ok(false)
    }
}
