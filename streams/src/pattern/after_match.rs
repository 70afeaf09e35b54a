//! Where the next match may start after a match.

use super::automaton::NameId;

/// Where the next match may start, like `AFTER MATCH SKIP` in SQL.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub enum AfterMatch {
    /// Anywhere. Every match is found, so there are usually many matches with the same records.
    NoSkip,
    /// After the first record of the match.
    ToNext,
    /// After the last record of the match.
    #[default]
    PastLast,
    /// At the first record that this step has taken, but after the first one of the match.
    ToFirst(String),
    /// At the last record that this step has taken, but after the first one of the match.
    ToLast(String),
}

/// A record of a match: its number, and the name of the step that has taken it.
pub(crate) type Step = (u64, NameId);

impl AfterMatch {
    /// The name of its step.
    pub(crate) fn target(&self) -> Option<&str> {
        match self {
            Self::ToFirst(name) | Self::ToLast(name) => Some(name),
            _ => None,
        }
    }

    /// The first record at which a match may start after this one. `target` is the named step.
    fn next(&self, records: &[Step], target: Option<NameId>) -> u64 {
        let (first, last) = (records[0].0, records[records.len() - 1].0);
        let mut named = records.iter().filter(|(_, name)| Some(*name) == target);
        let named = match self {
            Self::NoSkip => return 0,
            Self::PastLast => return last + 1,
            Self::ToNext => None,
            Self::ToFirst(_) => named.next(),
            Self::ToLast(_) => named.next_back(),
        };
        named.map_or(0, |(record, _)| *record).max(first + 1)
    }

    /// Selects the matches that count among those that are complete at the same time, and returns the first
    /// record at which a later one may start. The match that started first has priority, then the one with
    /// the most records.
    pub(crate) fn choose<M>(
        &self,
        mut matches: Vec<(Vec<Step>, M)>,
        target: Option<NameId>,
    ) -> (Vec<M>, u64) {
        matches.sort_by(|(one, _), (other, _)| {
            let begin = one[0].0.cmp(&other[0].0);
            begin.then(other.len().cmp(&one.len())).then_with(|| one.cmp(other))
        });
        let mut chosen = Vec::new();
        let mut from = 0;
        for (records, found) in matches {
            if records[0].0 >= from {
                from = from.max(self.next(&records, target));
                chosen.push(found);
            }
        }
        (chosen, from)
    }
}
