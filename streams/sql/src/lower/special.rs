//! Silence, rate limits, clusters and association rules, as the operators of those names.

use std::sync::Arc;
use std::time::Duration;

use vltava_streams::{
    Buffer, Chain, Clusters, Json, JsonFormat, Rate, Record, Rules, Stream, Utf8, raw,
};

use super::bytes::{RowFormat, length_of, read_list};
use super::keyed::{NullKeys, unchanged_key};
use super::reader::Layout;
use super::{Branch, Lowering, Records, checked};
use crate::error::Span;
use crate::plan::special::FEATURES_MAX;
use crate::plan::tree::special::{Baskets, Excess, ResultPart, Results, Special};
use crate::plan::tree::{Keyed, Node, Slot, Slots, Store};
use crate::value::{Arena, Decimal, Failure, Value};

/// The operator has a fixed number of features. Those that a statement does not use are 0, and so have no
/// effect.
const FEATURES: [&str; FEATURES_MAX] = ["0", "1", "2", "3", "4", "5", "6", "7"];
/// The operator would skip a longer item.
const ITEM_BYTES_MAX: usize = 255;

/// Writes what a data mining operator needs of a row.
type Extract =
    Arc<dyn for<'a> Fn(&[Value<'a>], &'a Arena, &mut Vec<u8>) -> Result<(), Failure> + Send + Sync>;

impl Lowering<'_> {
    pub(super) fn special(
        &mut self,
        plan: &Special,
        store: &Store,
        needed: &Slots,
        span: Span,
    ) -> Vec<Branch> {
        let branch = match plan {
            Special::RateLimit { input, rate, excess } => {
                return self.rate_limit(input, (*rate, excess), store, needed, span);
            }
            Special::Function { input, function } => {
                return self.function((input, function), store, needed.clone(), span);
            }
            Special::Worker(worker) => self.keyed_worker(worker, store, needed, span),
            Special::Over(over) => self.stream_over(over, store, needed, span),
            Special::Pattern(pattern) => self.pattern(pattern, store, needed, span),
            Special::Silence { input, time } => self.silence(input, *time, store, needed, span),
            Special::Clusters { input, clusters, features, results } => {
                self.clusters(input, (clusters, features), store, results, span)
            }
            Special::Rules { input, baskets, rules, results } => {
                self.rules(input, (*rules, baskets), store, results, span)
            }
        };
        vec![branch]
    }

    fn silence(
        &mut self,
        input: &Keyed,
        time: Duration,
        store: &Store,
        needed: &Slots,
        span: Span,
    ) -> Branch {
        let (records, format) = self.rows(input, needed, NullKeys::Group);
        self.at(span);
        // Otherwise a row that arrives ahead of the task's time would hide the gap before it.
        let order = Store { name: format!("{}.order", store.name), ..store.clone() };
        let records = records.in_order(&order.name).version(self.keep(&order, format.slots()));
        let records = records.silence(&store.name, time).version(self.keep(store, format.slots()));
        self.branch(records.boxed(), Layout::Row(format))
    }

    fn rate_limit(
        &mut self,
        input: &Node,
        (rate, excess): (Rate, &Excess),
        store: &Store,
        needed: &Slots,
        span: Span,
    ) -> Vec<Branch> {
        let format = self.format(needed);
        let (excess, stored) = match excess {
            Excess::To(topic) => (vltava_streams::Excess::To(topic), &[][..]),
            Excess::Wait(rows) => (vltava_streams::Excess::Wait(*rows), format.slots()),
        };
        let mut limited = Vec::new();
        for branch in self.node_for_store(input, needed.clone(), store) {
            self.at(span);
            let store = self.own_store(&store.name, store.shape.clone());
            let records = self.step(branch, unchanged_key(format.clone()));
            let records =
                records.rate_limit(&store.name, rate, excess).version(self.keep(&store, stored));
            limited.push(self.branch(records.boxed(), Layout::Row(format.clone())));
        }
        limited
    }

    fn clusters(
        &mut self,
        input: &Node,
        (clusters, features): (&Clusters, &[(String, Slot)]),
        store: &Store,
        results: &Results,
        span: Span,
    ) -> Branch {
        let needed = features.iter().map(|(_, slot)| *slot).collect();
        let features = features.to_vec();
        let extract: Extract = Arc::new(move |slots, _, out| {
            for (name, slot) in &features {
                let Value::Number(number) = slots[*slot] else {
                    let kind = slots[*slot].type_name();
                    return Err(Failure::new(format!(
                        "the feature {name} is {kind}, not a number"
                    )));
                };
                out.extend(number.to_f64().to_be_bytes());
            }
            Ok(())
        });
        let records = self.extracted((input, store), needed, &extract, span);
        let found = records.clusters(&store.name, clusters.clone(), FEATURES, |record| {
            let numbers = record.value.unwrap_or_default().as_chunks().0;
            std::array::from_fn(|at| numbers.get(at).map_or(0.0, |it| f64::from_be_bytes(*it)))
        });
        self.mined(found, store, results)
    }

    fn rules(
        &mut self,
        input: &Node,
        (rules, baskets): (Rules, &Baskets),
        store: &Store,
        results: &Results,
        span: Span,
    ) -> Branch {
        let Baskets { windows, items, field } = baskets.clone();
        let extract: Extract = Arc::new(move |slots, arena, out| {
            for item in slots[items].elements(arena)? {
                let item = field.iter().try_fold(item?, |item, field| item.field(field, arena))?;
                let name = item.to_text(arena)?.unwrap_or_default().as_bytes();
                if name.len() > ITEM_BYTES_MAX {
                    return Err(Failure::new(format!(
                        "an item has more than {ITEM_BYTES_MAX} bytes"
                    )));
                }
                out.extend(length_of(Some(name)));
                out.extend_from_slice(name);
            }
            Ok(())
        });
        let records = self.extracted((input, store), Slots::from([items]), &extract, span);
        let windows = records.window(windows.grace(self.grace())).late_to(self.late());
        let found = windows.association_rules(&store.name, rules, |record, basket| {
            for item in read_list(record.value.unwrap_or_default()) {
                basket.add(&String::from_utf8_lossy(item));
            }
        });
        self.mined(found, store, results)
    }

    /// One record for each row of a node, or each change of a table that leaves a row.
    fn extracted(
        &mut self,
        (input, store): (&Node, &Store),
        needed: Slots,
        extract: &Extract,
        span: Span,
    ) -> Records {
        let branches = self.node_for_store(input, needed, store);
        self.at(span);
        let records = branches.into_iter().map(|branch| {
            let extract = extract.clone();
            let write: super::Write = Arc::new(move |row, out| {
                let (Some(slots), mut value) = (row.slots, row.arena.buffer()) else {
                    return Ok(());
                };
                extract(slots, row.arena, &mut value)?;
                out.emit(None, Some(&value));
                Ok(())
            });
            self.step(branch, write)
        });
        records.reduce(Stream::merge).expect("only a query without FROM has no branch")
    }

    /// The JSON of a data mining operator, as rows.
    fn mined<C>(&mut self, found: Stream<C>, store: &Store, results: &Results) -> Branch
    where
        C: Chain<Key = Utf8, Value = JsonFormat>,
    {
        let format = self.format(&results.slots());
        let slot_count = self.tree.columns.len();
        let own = format.clone();
        let results = results.clone();
        let found = found.version(self.keep(store, &[]));
        let rows = found.map((raw(), raw()), move |record, key, value| {
            key.text(record.key);
            checked(|arena| write_result(&record, (&results, &own, slot_count), arena, value));
        });
        self.branch(rows.boxed(), Layout::Row(format))
    }
}

fn write_result(
    record: &Record<'_, Utf8, JsonFormat>,
    (results, format, slot_count): (&Results, &RowFormat, usize),
    arena: &Arena,
    out: &mut Buffer,
) -> Result<(), Failure> {
    let slots = arena.slots(slot_count);
    slots[results.key] = Value::Text(record.key);
    let json = record.value;
    let window = record.window();
    for (part, slot) in &results.columns {
        slots[*slot] = match *part {
            // The operator writes it only if it is false.
            ResultPart::Field("complete") => Value::Bool(json.get("complete").is_none()),
            ResultPart::Field(field) => value_of(json.get(field), arena)?,
            ResultPart::Mean(at) => {
                value_of(json.get("mean").and_then(|it| it.get(FEATURES[at])), arena)?
            }
            ResultPart::WindowStart => {
                window.map_or(Value::Null, |it| Value::from_millis(it.start.0))
            }
            ResultPart::WindowEnd => window.map_or(Value::Null, |it| Value::from_millis(it.end.0)),
        };
    }
    let mut row = arena.buffer();
    format.write(slots, &mut row);
    out.bytes(&row);
    Ok(())
}

/// The operators compute with floating-point numbers, whose text may have more digits than a decimal.
fn value_of<'a>(json: Option<Json<'a>>, arena: &'a Arena) -> Result<Value<'a>, Failure> {
    let Some(json) = json else { return Ok(Value::Null) };
    match json.as_f64() {
        Some(number) => Ok(Decimal::from_f64(number).map_or(Value::Null, Value::Number)),
        None => Value::parse_json(json.text().as_bytes(), arena),
    }
}
