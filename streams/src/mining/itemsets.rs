//! Frequent itemsets and association rules.
//!
//! Sets are extended by one item at a time, with the items that precede the set's last one in its baskets.
//! One scan of these baskets finds all extensions: the *occurrence deliver* of LCM (Uno et al., "LCM: An
//! Efficient Algorithm for Enumerating Frequent Closed Item Sets", 2003). The rules are those of Agrawal,
//! Imieliński and Swami, "Mining Association Rules between Sets of Items in Large Databases", 1993.

use std::collections::HashMap;

/// The most items scanned per basket: enough for all pairs if baskets have 19 items on average.
const SCANS_PER_BASKET: usize = 200;
/// The most sets found.
const SETS_MAX: usize = 20_000;

/// Baskets without duplicate items.
#[derive(Debug, Default)]
pub(crate) struct Baskets<'b> {
    numbers: HashMap<&'b str, u32>,
    /// The items by their numbers.
    pub(crate) names: Vec<&'b str>,
    items: Vec<u32>,
    /// Where each basket ends.
    ends: Vec<usize>,
}

/// See [`Baskets::frequent`].
#[derive(Debug)]
pub(crate) struct Itemsets {
    /// The number of baskets with each set. Its items are in the order of the search.
    sets: HashMap<Vec<u32>, u32>,
    /// The number of baskets.
    pub(crate) baskets: u32,
    /// Whether the search was completed.
    pub(crate) is_complete: bool,
}

/// Baskets with `premise` often contain `conclusion`.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Rule {
    pub(crate) premise: Vec<u32>,
    pub(crate) conclusion: Vec<u32>,
    /// The number of baskets with both, with the premise, with the conclusion, and in total.
    pub(crate) both: u32,
    pub(crate) with_premise: u32,
    pub(crate) with_conclusion: u32,
    pub(crate) baskets: u32,
    /// The expected number of baskets with both if one item of the premise were independent of the rest: the
    /// maximum over these items.
    pub(crate) expected_max: f64,
}

impl<'b> Baskets<'b> {
    pub(crate) fn add(&mut self, items: impl Iterator<Item = &'b str>) {
        for item in items {
            let next = self.names.len() as u32;
            let number = *self.numbers.entry(item).or_insert(next);
            if number == next {
                self.names.push(item);
            }
            self.items.push(number);
        }
        self.ends.push(self.items.len());
    }

    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    /// The sets of up to `length` items that are in at least `least` baskets.
    pub(crate) fn frequent(&self, least: u32, length: usize) -> Itemsets {
        let mut counts = vec![0; self.names.len()];
        self.items.iter().for_each(|item| counts[*item as usize] += 1);
        let mut order: Vec<u32> = (0..counts.len() as u32).collect();
        order.retain(|item| counts[*item as usize] >= least.max(1));
        // The rarest items come last, so few baskets are scanned for their combinations.
        order.sort_unstable_by_key(|item| std::cmp::Reverse(counts[*item as usize]));
        let mut rank = vec![u32::MAX; counts.len()];
        order.iter().zip(0..).for_each(|(item, place)| rank[*item as usize] = place);
        let mut items = Vec::new();
        let mut spans = Vec::new();
        let mut start = 0;
        for end in &self.ends {
            let first = items.len();
            let ranks = self.items[start..*end].iter().map(|item| rank[*item as usize]);
            items.extend(ranks.filter(|rank| *rank != u32::MAX));
            items[first..].sort_unstable();
            spans.push((first, items.len()));
            start = *end;
        }
        let holders = vec![Vec::new(); order.len()];
        let least = least.max(1) as usize;
        let sets = HashMap::new();
        let set = Vec::new();
        let scans = 0;
        let scans_max = self.len() * SCANS_PER_BASKET;
        let mut search =
            Search { items, order, least, length, holders, set, sets, scans, scans_max };
        let is_complete = search.extend(search.order.len(), &spans);
        Itemsets { sets: search.sets, baskets: self.ends.len() as u32, is_complete }
    }
}

struct Search {
    /// The baskets, one after the other, as ascending ranks of items.
    items: Vec<u32>,
    /// The item of each rank.
    order: Vec<u32>,
    least: usize,
    length: usize,
    /// For each rank, the baskets that contain it in addition to the set: their start, and the position of
    /// the rank.
    holders: Vec<Vec<(usize, usize)>>,
    /// The current set.
    set: Vec<u32>,
    sets: HashMap<Vec<u32>, u32>,
    scans: usize,
    scans_max: usize,
}

impl Search {
    /// Finds extensions of the set among the ranks before `below`. `spans` are the parts of its baskets with
    /// such ranks. Returns false if the search has become too long.
    fn extend(&mut self, below: usize, spans: &[(usize, usize)]) -> bool {
        self.scans += spans.iter().map(|(start, end)| end - start).sum::<usize>();
        if self.scans > self.scans_max {
            return false;
        }
        self.holders[..below].iter_mut().for_each(Vec::clear);
        for &(start, end) in spans {
            for at in start..end {
                self.holders[self.items[at] as usize].push((start, at));
            }
        }
        // Extending a rank changes only the lists of earlier ranks, which are done.
        for rank in 0..below {
            if self.holders[rank].len() < self.least {
                continue;
            }
            self.set.push(self.order[rank]);
            self.sets.insert(self.set.clone(), self.holders[rank].len() as u32);
            if self.sets.len() >= SETS_MAX {
                return false;
            }
            if self.set.len() < self.length {
                let spans = std::mem::take(&mut self.holders[rank]);
                if !self.extend(rank, &spans) {
                    return false;
                }
            }
            self.set.pop();
        }
        true
    }
}

impl Itemsets {
    /// The rules with at least this confidence and up to `conclusions` items in the conclusion.
    pub(crate) fn rules(&self, confidence: f64, conclusions: u32) -> impl Iterator<Item = Rule> {
        let long = self.sets.iter().filter(|(set, _)| set.len() > 1);
        long.flat_map(move |(set, both)| {
            let all = (1_u32 << set.len()) - 1;
            let splits = (1..all).filter(move |split| (all ^ split).count_ones() <= conclusions);
            splits.filter_map(move |split| self.rule(set, *both, split))
        })
        .filter(move |rule| rule.confidence() >= confidence)
    }

    /// The rule whose premise has the items of the set that are marked in `split`.
    fn rule(&self, set: &[u32], both: u32, split: u32) -> Option<Rule> {
        let all = (1 << set.len()) - 1;
        let part = |bits: u32| {
            let items = set.iter().enumerate().filter(|(at, _)| bits >> at & 1 == 1);
            items.map(|(_, item)| *item).collect::<Vec<_>>()
        };
        // A subset is missing only if the search was too long.
        let count = |bits| match bits {
            0 => Some(self.baskets),
            _ => self.sets.get(&part(bits)).copied(),
        };
        let with_premise = count(split)?;
        let mut expected_max = 0.0_f64;
        for item in (0..set.len()).map(|at| 1 << at).filter(|item| split & item > 0) {
            let share = f64::from(count(all ^ item)?) / f64::from(count(split ^ item)?);
            expected_max = expected_max.max(f64::from(with_premise) * share);
        }
        Some(Rule {
            premise: part(split),
            conclusion: part(all ^ split),
            both,
            with_premise,
            with_conclusion: count(all ^ split)?,
            baskets: self.baskets,
            expected_max,
        })
    }
}

impl Rule {
    /// The share of the baskets with the premise that also contain the conclusion.
    pub(crate) fn confidence(&self) -> f64 {
        f64::from(self.both) / f64::from(self.with_premise)
    }

    /// The expected number of baskets with both if they were independent.
    pub(crate) fn expected(&self) -> f64 {
        f64::from(self.with_premise) * f64::from(self.with_conclusion) / f64::from(self.baskets)
    }

    /// How many times more often both occur together than by chance.
    pub(crate) fn lift(&self) -> f64 {
        f64::from(self.both) / self.expected()
    }

    /// How many times more often the rule would fail if it were chance. Infinite if it never fails.
    pub(crate) fn conviction(&self) -> f64 {
        (1.0 - f64::from(self.with_conclusion) / f64::from(self.baskets))
            / (1.0 - self.confidence())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::mining::random::Random;

    fn of(all: &[Vec<String>]) -> Baskets<'_> {
        let mut baskets = Baskets::default();
        for basket in all {
            baskets.add(basket.iter().map(String::as_str));
        }
        baskets
    }

    fn sorted(baskets: &Baskets<'_>, set: &[u32]) -> String {
        let mut names: Vec<_> = set.iter().map(|item| baskets.names[*item as usize]).collect();
        names.sort_unstable();
        names.concat()
    }

    /// Counts the baskets for each subset of the first 8 letters.
    fn brute_force(all: &[Vec<String>], least: u32, length: usize) -> BTreeMap<String, u32> {
        let subsets = (1..256_u32).map(|bits| {
            let letters = ('1'..='8').enumerate().filter(|(at, _)| bits >> at & 1 == 1);
            letters.map(|(_, letter)| letter).collect::<String>()
        });
        let counted = subsets.filter(|set| set.len() <= length).map(|set| {
            let holds = |basket: &&Vec<String>| {
                set.chars().all(|letter| basket.contains(&letter.to_string()))
            };
            let count = all.iter().filter(holds).count() as u32;
            (set, count)
        });
        counted.filter(|(_, count)| *count >= least).collect()
    }

    fn letters(texts: &[&str]) -> Vec<Vec<String>> {
        texts.iter().map(|text| text.chars().map(String::from).collect()).collect()
    }

    #[test]
    fn six_baskets_have_19_frequent_sets_and_56_rules() {
        let all = letters(&["1245", "235", "1245", "1235", "12345", "234"]);
        let found = of(&all).frequent(3, 5);
        assert_eq!((found.sets.len(), found.is_complete), (19, true));
        assert_eq!(found.rules(0.6, 5).count(), 56);
        let rules = found.rules(0.6, 5).filter(|rule| rule.premise.len() == 1);
        rules.for_each(|rule| {
            assert!((rule.expected_max - rule.expected()).abs() < 1e-9, "{rule:?}");
        });
    }

    #[test]
    fn sets_and_rules_are_those_of_brute_force() {
        for seed in 0..200 {
            let mut random = Random::new(seed);
            let mut basket = |_| {
                let often = random.unit();
                let letters = ('1'..='8').filter(|_| random.unit() < often);
                letters.map(String::from).collect()
            };
            let all: Vec<Vec<String>> = (0..40).map(&mut basket).collect();
            let least = 1 + seed as u32 % 9;
            let length = 1 + seed as usize % 6;
            let baskets = of(&all);
            let found = baskets.frequent(least, length);
            let sets = found.sets.iter().map(|(set, count)| (sorted(&baskets, set), *count));
            let expected = brute_force(&all, least, length);
            assert_eq!(sets.collect::<BTreeMap<_, _>>(), expected, "seed {seed}");
            let mut rules = 0;
            for rule in found.rules(0.3, 8) {
                let count = |set: &[u32]| expected[&sorted(&baskets, set)];
                let both = [&rule.premise[..], &rule.conclusion].concat();
                assert_eq!(rule.both, count(&both));
                assert_eq!(rule.with_premise, count(&rule.premise));
                assert_eq!(rule.with_conclusion, count(&rule.conclusion));
                rules += 1;
            }
            let all_rules = expected.iter().flat_map(|(set, both)| {
                let premises = expected.iter().filter(|(premise, _)| {
                    premise.len() < set.len() && premise.chars().all(|item| set.contains(item))
                });
                premises.map(move |(_, premise)| f64::from(*both) / f64::from(*premise))
            });
            assert_eq!(rules, all_rules.filter(|confidence| *confidence >= 0.3).count());
        }
    }

    #[test]
    fn rule_has_support_confidence_and_lift() {
        let rule = Rule {
            premise: vec![0],
            conclusion: vec![1],
            both: 41,
            with_premise: 120,
            with_conclusion: 82,
            baskets: 1200,
            expected_max: 8.2,
        };
        assert!((rule.confidence() - 0.3417).abs() < 1e-4);
        assert!((rule.lift() - 5.0).abs() < 1e-9);
        assert!((rule.conviction() - 1.4152).abs() < 1e-4);
    }

    #[test]
    fn search_stops_at_its_limit_and_reports_it() {
        let basket: Vec<String> = (0..15).map(|item| item.to_string()).collect();
        let all = vec![basket; 2000];
        let baskets = of(&all);
        let found = baskets.frequent(5, 4);
        assert!(!found.is_complete);
        assert!(found.sets.values().all(|count| *count == 2000));
        assert!(baskets.frequent(5, 2).is_complete);
    }
}
