//! Finds the most frequent items.

use serde::Serialize;

use super::Function;
use super::mining::{Finding, Items, Results, Search, WindowState};
use super::windowed::Windowed;
use crate::format::{JsonFormat, Utf8};
use crate::mining::space_saving::{Count, SpaceSaving};
use crate::operator_kind::OperatorKind;
use crate::record::Record;
use crate::task::chain::Chain;
use crate::topology::stream::Stream;
use crate::windows::TimeWindows;

/// The number of counters. An item without one occurred in less than one of 1,000 cases.
const COUNTERS: usize = 1000;
/// The most items emitted per window.
const TOP_MAX: usize = 100;

impl<C: Chain> Windowed<C, TimeWindows> {
    /// Emits the `count` most frequent items of each window, at most 100, across all partitions. `items`
    /// lists the items of a record.
    ///
    /// The key is the item, the value is JSON:
    ///
    /// ```json
    /// {"place":1,"item":"crisps","count":41,"of":3000,"exact":true}
    /// ```
    ///
    /// `of` is the number of all items. With more than a thousand different ones, `count` can be too high, by
    /// at most a thousandth of `of`. Then `exact` is false, and `at_least` is a lower bound. A window is
    /// emitted two seconds after it closes, when all tasks have reported, and again, corrected, if a task
    /// reports late, for example after a crash. `store` names the store, as in [`Stream::aggregate`].
    ///
    /// ```
    /// use std::time::Duration;
    /// use vltava_streams::{Topology, tumbling, utf8};
    ///
    /// let shop = Topology::new("shop");
    /// shop.stream("sales", (utf8(), utf8()))
    ///     .window(tumbling(Duration::from_mins(1)))
    ///     .top_items("best", 10, |sale, items| items.add(sale.value))
    ///     .to("best-sellers");
    /// # shop.build()?;
    /// # Ok::<(), vltava_streams::BuildError>(())
    /// ```
    ///
    /// # Panics
    /// If the windows are sliding, or with `emit_updates`: there is one result per window.
    #[track_caller]
    pub fn top_items<F>(
        self,
        store: &str,
        count: usize,
        items: F,
    ) -> Stream<impl Chain<Key = Utf8, Value = JsonFormat> + use<C, F>>
    where
        F: for<'a> FnMut(Record<'a, C::Key, C::Value>, &mut Items) + Function,
    {
        self.find(OperatorKind::TopItems, store, TopItems { count: count.min(TOP_MAX) }, items)
    }
}

#[derive(Clone, Debug)]
struct TopItems {
    count: usize,
}

#[derive(Serialize)]
struct TopItem<'a> {
    place: usize,
    item: &'a str,
    count: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    at_least: Option<u64>,
    of: u64,
    exact: bool,
}

fn counters<'p>(state: &'p mut WindowState<'_>) -> SpaceSaving<'p> {
    SpaceSaving::new(state.rows, state.store_id, state.key, COUNTERS)
}

/// Encodes two numbers and an item. Without an item, the numbers are totals.
fn part(one: u64, other: u64, item: &[u8]) -> Vec<u8> {
    [&one.to_be_bytes()[..], &other.to_be_bytes(), item].concat()
}

impl Finding for TopItems {
    fn count(&self, state: &mut WindowState<'_>, items: &Items, _: &mut Vec<Vec<u8>>) {
        let mut counters = counters(state);
        for (item, times) in items.iter() {
            counters.count(item.as_bytes(), times);
        }
    }

    fn close(&self, state: &mut WindowState<'_>, parts: &mut Vec<Vec<u8>>) {
        let counters = counters(state);
        let tally = counters.tally();
        parts.push(part(tally.total, tally.floor, b""));
        parts.extend(counters.all().iter().map(|(item, count)| {
            part(count.at_least, count.at_most.saturating_sub(tally.floor), item)
        }));
    }

    fn combine(&self, state: &mut WindowState<'_>, part: &[u8]) {
        let Some((one, rest)) = part.split_first_chunk() else { return };
        let Some((other, item)) = rest.split_first_chunk() else { return };
        let (one, other) = (u64::from_be_bytes(*one), u64::from_be_bytes(*other));
        if item.is_empty() {
            counters(state).add_total(one, other);
        } else {
            counters(state).add(item, Count { at_least: one, at_most: other });
        }
    }

    fn find(&self, state: &mut WindowState<'_>, found: &mut Results) -> Option<Search> {
        let counters = counters(state);
        let tally = counters.tally();
        let mut all = counters.all();
        all.sort_by_key(|(_, count)| std::cmp::Reverse((count.at_most, count.at_least)));
        for (place, (item, count)) in (1..=self.count).zip(&all) {
            let Ok(item) = std::str::from_utf8(item) else { continue };
            let most = count.at_most.saturating_add(tally.missed).min(tally.total);
            let exact = most == count.at_least;
            let at_least = (!exact).then_some(count.at_least);
            found
                .add(item, &TopItem { place, item, count: most, at_least, of: tally.total, exact });
        }
        None
    }
}
