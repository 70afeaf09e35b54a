//! Association rules: finds what is bought together.

use serde::Serialize;

use super::Function;
use super::mining::{Finding, Items, Results, Search, WindowState, rounded};
use super::windowed::Windowed;
use crate::format::{JsonFormat, Utf8};
use crate::mining::itemsets::{Baskets, Rule};
use crate::mining::random::mix;
use crate::mining::sample;
use crate::operator_kind::OperatorKind;
use crate::record::Record;
use crate::task::chain::Chain;
use crate::topology::stream::Stream;
use crate::windows::TimeWindows;

/// The most distinct items that count per basket, because the number of pairs grows with the square.
const ITEMS_MAX: usize = 50;
/// The most items of a basket that are searched for distinct ones.
const SCANNED_ITEMS_MAX: usize = 1000;
/// The default number of baskets kept. Searching them takes about ten milliseconds, as long as a step may
/// take; larger samples are searched on another thread. If a rule holds in up to 7 % of all baskets, the
/// error is half a percentage point.
const SAMPLE: usize = 10_000;
const SAMPLE_MAX: usize = 100_000;
const LENGTH_MAX: usize = 5;
/// The fewest baskets in which a rule must hold.
const BASKETS_MIN: u32 = 5;
/// The most rules emitted per window.
const RULES_MAX: usize = 100;
/// By how many standard deviations a rule must hold more often than by chance, and more often than the same
/// rule without one of its products predicts. Among so many pairs, some always occur together a little too
/// often.
const DEVIATIONS: f64 = 5.0;
/// 95 % of a normal distribution lies within this many standard deviations.
const CERTAIN: f64 = 1.96;

/// Which rules are emitted. See [`rules`].
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Rules {
    support: f64,
    confidence: f64,
    max_len: usize,
    sample: usize,
}

/// Rules of two products that hold in a tenth of the baskets with the first product, and in a thousandth of
/// all baskets.
pub fn rules() -> Rules {
    Rules { support: 0.001, confidence: 0.1, max_len: 2, sample: SAMPLE }
}

impl Rules {
    /// The minimum fraction of all baskets that contain all products of a rule, from 0 to 1.
    #[must_use]
    pub fn support(self, support: f64) -> Self {
        Self { support, ..self }
    }

    /// The minimum fraction of the baskets with `if` that also contain `then`, from 0 to 1.
    #[must_use]
    pub fn confidence(self, confidence: f64) -> Self {
        Self { confidence, ..self }
    }

    /// The most products in a rule: 2 by default, and up to 5.
    #[must_use]
    pub fn max_len(self, max_len: usize) -> Self {
        Self { max_len: max_len.clamp(2, LENGTH_MAX), ..self }
    }

    /// How many baskets per window are kept: 10,000 by default, and up to 100,000. If there are more, a
    /// random sample is kept. Searching 100,000 takes about a tenth of a second per window, on a separate
    /// thread while the task continues.
    #[must_use]
    pub fn sample(self, baskets: usize) -> Self {
        Self { sample: baskets.clamp(1, SAMPLE_MAX), ..self }
    }
}

impl<C: Chain> Windowed<C, TimeWindows> {
    /// Finds what is bought together, for each window and across all partitions. `basket` lists the items of
    /// a record's basket; how many there are of each does not matter.
    ///
    /// Emits one record per rule, at most 100 per window. First comes the rule that exceeds chance by the
    /// most baskets. The key is the rule, such as `beer > crisps`, the value is JSON:
    ///
    /// ```json
    /// {"if":["beer"],"then":"crisps","baskets":41,"of":120,"lift":5.0,"all":1200,
    ///  "support":0.034,"confidence":0.342,"conviction":1.415,"exact":true}
    /// ```
    ///
    /// Those who buy beer also buy crisps: 41 of 120 baskets, 5 times as many as by chance. `exact` is false
    /// if not everything was counted. If there are more baskets than are [kept](Rules::sample), the numbers
    /// are estimates from a random sample, and `error_points` is the error of `support` in percentage points,
    /// with 95 % confidence. Of a basket with more than 50 distinct products, only 50 count; `cut` is the
    /// number of such baskets. `"complete":false` means that there were too many combinations to search all
    /// of them.
    ///
    /// A window is emitted two seconds after it closes, and again, corrected, if a task reports late, for
    /// example after a crash. `store` names the store, as in [`Stream::aggregate`].
    ///
    /// ```
    /// use std::time::Duration;
    /// use vltava_streams::{Json, Topology, json, rules, tumbling, utf8};
    ///
    /// let shop = Topology::new("shop");
    /// shop.stream("orders", (utf8(), json()))
    ///     .window(tumbling(Duration::from_hours(1)))
    ///     .association_rules("bought-together", rules(), |order, basket| {
    ///         let items = order.value.get("items").into_iter().flat_map(Json::items);
    ///         for item in items.filter_map(|item| item.get("sku")?.as_str()) {
    ///             basket.add(&item);
    ///         }
    ///     })
    ///     .to("together");
    /// # shop.build()?;
    /// # Ok::<(), vltava_streams::BuildError>(())
    /// ```
    ///
    /// # Panics
    /// If the windows are sliding, or with `emit_updates`: there is one result per window.
    #[track_caller]
    pub fn association_rules<F>(
        self,
        store: &str,
        rules: Rules,
        basket: F,
    ) -> Stream<impl Chain<Key = Utf8, Value = JsonFormat> + use<C, F>>
    where
        F: for<'a> FnMut(Record<'a, C::Key, C::Value>, &mut Items) + Function,
    {
        self.find(OperatorKind::AssociationRules, store, rules, basket)
    }
}

/// What a task sends with each basket of its sample, and when a window closes.
///
/// ```text
/// part   tally | draw u64 | items          or only the tally, when the window closes
/// row    key: prefix | t | partition i32    value: tally | 1 if it is the last one
///        key: prefix | k                    value: baskets kept u64
///        key: prefix | b | draw u64         value: items, each: length u8 | item
/// ```
#[derive(Clone, Copy, Default)]
struct Tally {
    partition: i32,
    baskets: u64,
    /// Baskets with too many items.
    cut: u64,
}

const TALLY_BYTES: usize = 20;

impl Tally {
    fn encode(self) -> Vec<u8> {
        let Self { partition, baskets, cut } = self;
        [&partition.to_be_bytes()[..], &baskets.to_be_bytes(), &cut.to_be_bytes()].concat()
    }

    fn decode(row: &[u8]) -> Option<(Self, &[u8])> {
        let (partition, rest) = row.split_first_chunk()?;
        let (baskets, rest) = rest.split_first_chunk()?;
        let (cut, rest) = rest.split_first_chunk()?;
        let (baskets, cut) = (u64::from_be_bytes(*baskets), u64::from_be_bytes(*cut));
        Some((Self { partition: i32::from_be_bytes(*partition), baskets, cut }, rest))
    }
}

/// The distinct items of a basket, encoded, and whether some were left out.
fn basket_of(items: &Items) -> (Vec<u8>, bool) {
    let mut kept: Vec<&str> = Vec::new();
    for (at, (item, _)) in items.iter().enumerate() {
        if kept.contains(&item) {
            continue;
        }
        if kept.len() == ITEMS_MAX || at >= SCANNED_ITEMS_MAX {
            return (encode(&kept), true);
        }
        kept.push(item);
    }
    (encode(&kept), false)
}

fn encode(items: &[&str]) -> Vec<u8> {
    items.iter().flat_map(|item| [&[item.len() as u8], item.as_bytes()].concat()).collect()
}

fn decode(mut row: &[u8]) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let (length, rest) = row.split_first()?;
        let (item, rest) = rest.split_at_checked(usize::from(*length))?;
        row = rest;
        std::str::from_utf8(item).ok()
    })
}

impl Finding for Rules {
    fn count(&self, state: &mut WindowState<'_>, items: &Items, parts: &mut Vec<Vec<u8>>) {
        let row = [state.key, b"t"].concat();
        let known = state.rows.get(state.store_id, &row).and_then(Tally::decode);
        let Tally { baskets, cut, .. } = known.map_or_default(|(tally, _)| tally);
        let (basket, is_cut) = basket_of(items);
        let partition = state.partition;
        let baskets = baskets + 1;
        let tally = Tally { partition, baskets, cut: cut + u64::from(is_cut) };
        state.rows.put(state.store_id, &row, Some(&tally.encode()));
        let draw = mix(mix(mix(state.start as u64) ^ partition as u64) ^ baskets);
        if sample::may_be_in(draw, baskets, self.sample) {
            parts.push([&tally.encode()[..], &draw.to_be_bytes(), &basket].concat());
        }
    }

    fn close(&self, state: &mut WindowState<'_>, parts: &mut Vec<Vec<u8>>) {
        let tally = state.rows.get(state.store_id, &[state.key, b"t"].concat());
        parts.extend(tally.map(<[u8]>::to_vec));
    }

    fn combine(&self, state: &mut WindowState<'_>, part: &[u8]) {
        let Some((Tally { partition, .. }, basket)) = Tally::decode(part) else { return };
        let row = [state.key, b"t", &partition.to_be_bytes()].concat();
        let is_last = u8::from(basket.is_empty());
        state.rows.put(state.store_id, &row, Some(&[&part[..TALLY_BYTES], &[is_last]].concat()));
        let Some((draw, basket)) = basket.split_first_chunk() else { return };
        let row = [state.key, b"k"].concat();
        let kept = crate::state::changelog::number(state.rows, state.store_id, &row) as usize;
        let baskets = [state.key, b"b"].concat();
        let thing = (u64::from_be_bytes(*draw), basket);
        let now = sample::put(state.rows, (state.store_id, &baskets), thing, (kept, self.sample));
        if now != kept {
            state.rows.put(state.store_id, &row, Some(&(now as u64).to_be_bytes()));
        }
    }

    fn find(&self, state: &mut WindowState<'_>, found: &mut Results) -> Option<Search> {
        let rows = |kind: &[u8]| {
            state.rows.at(state.store_id, &[state.key, kind].concat()).map(|(_, row)| row)
        };
        let mut all = Sampled { has_all: true, ..Sampled::default() };
        for (tally, is_last) in rows(b"t").filter_map(Tally::decode) {
            all.all += tally.baskets;
            all.cut += tally.cut;
            all.has_all &= is_last == [1];
        }
        let mut bytes = Vec::new();
        let mut ends = Vec::new();
        for basket in rows(b"b") {
            bytes.extend_from_slice(basket);
            ends.push(bytes.len());
        }
        let rules = *self;
        let is_long = ends.len() > SAMPLE;
        let search = move |found: &mut Results| {
            let starts = std::iter::once(0).chain(ends.iter().copied());
            let mut baskets = Baskets::default();
            starts.zip(&ends).for_each(|(start, end)| baskets.add(decode(&bytes[start..*end])));
            rules.search(&baskets, all, found);
        };
        if is_long {
            return Some(Box::new(search));
        }
        search(found);
        None
    }
}

impl Rules {
    /// Adds the rules that hold in these baskets.
    fn search(self, baskets: &Baskets<'_>, all: Sampled, found: &mut Results) {
        let kept = baskets.len();
        let least = ((self.support * kept as f64).ceil() as u32).max(BASKETS_MIN);
        let sets = baskets.frequent(least, self.max_len);
        let surplus = |rule: &Rule| f64::from(rule.both) - rule.expected_max;
        let mut rules: Vec<_> = sets.rules(self.confidence, 1).collect();
        rules.retain(|rule| surplus(rule) > DEVIATIONS * rule.expected_max.sqrt());
        rules.sort_by(|one, other| {
            let order = surplus(other).total_cmp(&surplus(one));
            let order = order.then_with(|| other.confidence().total_cmp(&one.confidence()));
            let items = |rule: &Rule| [&rule.premise[..], &rule.conclusion].concat();
            order.then_with(|| items(one).cmp(&items(other)))
        });
        let all = Sampled { kept, is_complete: sets.is_complete, ..all };
        for rule in rules.iter().take(RULES_MAX) {
            let name = |item: &u32| baskets.names[*item as usize];
            let premise: Vec<_> = rule.premise.iter().map(name).collect();
            let then = rule.conclusion.first().map_or("", name);
            let key = format!("{} > {then}", premise.join(" + "));
            found.add(&key, &all.describe(rule, premise, then));
        }
    }
}

/// How much of the data the sample covers.
#[derive(Clone, Copy, Default)]
struct Sampled {
    kept: usize,
    all: u64,
    cut: u64,
    /// All tasks have sent their final count.
    has_all: bool,
    is_complete: bool,
}

#[derive(Serialize)]
struct FoundRule<'a> {
    #[serde(rename = "if")]
    premise: Vec<&'a str>,
    then: &'a str,
    baskets: u64,
    of: u64,
    lift: f64,
    all: u64,
    support: f64,
    confidence: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    conviction: Option<f64>,
    exact: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error_points: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cut: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    complete: Option<bool>,
}

impl Sampled {
    fn describe<'a>(&self, rule: &Rule, premise: Vec<&'a str>, then: &'a str) -> FoundRule<'a> {
        let kept = self.kept as f64;
        let all = self.all.max(self.kept as u64);
        let estimate = |baskets: u32| (f64::from(baskets) * all as f64 / kept).round() as u64;
        let support = f64::from(rule.both) / kept;
        // The finite population correction: the sample was drawn without replacement.
        let unseen = (1.0 - kept / all as f64).sqrt();
        let error = CERTAIN * (support * (1.0 - support) / kept).sqrt() * unseen;
        let is_whole = self.has_all && all == self.kept as u64;
        FoundRule {
            premise,
            then,
            baskets: estimate(rule.both),
            of: estimate(rule.with_premise),
            lift: rounded(rule.lift()),
            all,
            support: rounded(support),
            confidence: rounded(rule.confidence()),
            conviction: Some(rule.conviction()).filter(|it| it.is_finite()).map(rounded),
            exact: is_whole && self.cut == 0,
            error_points: (!is_whole).then(|| rounded(100.0 * error)),
            cut: Some(self.cut).filter(|cut| *cut > 0),
            complete: (!self.is_complete).then_some(false),
        }
    }
}
