//! Lowers the operators over tables to [weighted rows](vltava_streams::weighted).
//!
//! A row is its packed values, without a header: a statement whose weighted part changes is rebuilt.

mod bag;
mod changes;
mod group;
mod join;
mod output;
mod over;
mod partial;
mod recent;
mod source;

use std::sync::Arc;

use vltava_streams::Timestamp;
use vltava_streams::weighted::{Route, Rows, Weighted, WeightedOperator};

use super::bytes::{NULL_GROUP, NULL_TEXT, RowFormat, damaged, topic_key};
use super::reader::{Layout, Reader};
use super::{Lowering, WEIGHTED_SHUFFLE, prune};
use crate::expr::Program;
use crate::plan::tree::weighted::Weighted as Operator;
use crate::plan::tree::{Key, KeyForm, Node, Op, Slot, Slots, Source, Store};
use crate::value::{Arena, Failure, Fields, Value, read_value, with_arena, write_value};
use partial::Partials;

/// The rows of a node. The branches of a union stay apart until they are shuffled.
struct Table {
    parts: Vec<Part>,
}

struct Part {
    rows: Weighted,
    columns: Vec<Slot>,
    /// The steps that have yet to run.
    ops: Vec<(Op, Option<Fields>)>,
    /// The values by whose text a shuffle has placed the rows.
    placed: Option<Vec<Slot>>,
}

/// Emits keys and rows for the slots of a row. If it fails, the row is absent and counts as failing.
type WriteRow = Arc<dyn Fn(&[Value<'_>], &Arena, &mut Rows) -> Result<(), Failure> + Send + Sync>;

impl Table {
    fn new(rows: Weighted, columns: Vec<Slot>, placed: Option<Vec<Slot>>) -> Self {
        Self { parts: vec![Part { rows, columns, ops: Vec::new(), placed }] }
    }
}

impl Lowering<'_> {
    /// The rows of a weighted node, with values in the needed slots.
    fn table(&mut self, node: &Node, mut needed: Slots) -> Table {
        let ops = prune(self.tree, &node.ops, &mut needed);
        let span = node.span;
        let mut table = match &*node.source {
            Source::Weighted(Operator::Source(it)) => self.weighted_source(it, &needed, span),
            Source::Weighted(Operator::Changes(it)) => self.weighted_changes(it, &needed, span),
            Source::Weighted(Operator::Join(it)) => self.weighted_join(it, &needed, span),
            Source::Weighted(Operator::Group(it)) => self.weighted_group(it, &needed, span),
            Source::Weighted(Operator::Over(it)) => self.weighted_over(it, &needed, span),
            Source::Weighted(Operator::Recent(it)) => self.weighted_recent(it, &needed, span),
            Source::Union { inputs, .. } => self.weighted_union(inputs, &needed),
            _ => unreachable!("the planner gives weights to the inputs of a weighted operator"),
        };
        for part in &mut table.parts {
            part.ops.extend(ops.iter().cloned());
        }
        self.at(span);
        table
    }

    fn weighted_union(&mut self, inputs: &[Node], needed: &Slots) -> Table {
        let columns = &self.tree.columns;
        let mut parts = Vec::new();
        for (at, input) in inputs.iter().enumerate() {
            let own = |slot: &Slot| columns[*slot].parts[at];
            let copies = needed.iter().map(|slot| (Op::Let(*slot, Program::slot(own(slot))), None));
            for mut part in self.table(input, needed.iter().map(own).collect()).parts {
                part.ops.extend(copies.clone());
                parts.push(Part { placed: None, ..part });
            }
        }
        Table { parts }
    }

    /// The rows that `write` emits, each in the task of its key. That must have the text of `key`.
    fn arrange_with(&mut self, table: Table, key: &Key, name: &str, write: &WriteRow) -> Weighted {
        let route = if key.form == KeyForm::Typed { route_typed } else { route_text };
        self.arrange_by(table, (Some(&key.slots), route), name, (write, None))
    }

    /// Like [`Self::arrange_with`], for any route, and for rows that are combined. Without slots, the rows
    /// are always shuffled.
    fn arrange_by(
        &mut self,
        table: Table,
        (slots, route): (Option<&[Slot]>, Route),
        name: &str,
        (write, partials): (&WriteRow, Option<&Partials>),
    ) -> Weighted {
        let parts = table.parts.into_iter().map(|part| {
            let is_placed = slots.is_some() && part.placed.as_deref() == slots;
            let mut rows = self.weighted_step(part, write.clone());
            if let Some(partials) = partials {
                rows = rows.combine(partials.clone());
            }
            if is_placed { rows.placed_by(route) } else { self.shuffle(rows, name, route) }
        });
        parts.reduce(Weighted::merge).expect("a union has a branch")
    }

    /// A shuffle whose name starts with `name`.
    fn shuffle(&mut self, rows: Weighted, name: &str, route: Route) -> Weighted {
        let store = self.own_store(&format!("{name}.in"), WEIGHTED_SHUFFLE.to_owned());
        self.keep(&store, &[]);
        rows.shuffle(&store.name, route)
    }

    fn weighted_step(
        &mut self,
        Part { rows, columns, ops, .. }: Part,
        write: WriteRow,
    ) -> Weighted {
        let reader = Reader { layout: Layout::Nothing, ops, slot_count: self.tree.columns.len() };
        let reader = Arc::new(reader.with_common_steps());
        rows.map(&self.letter_header(&columns), move |_, row, out| {
            let done = with_arena(|arena| {
                let slots = arena.slots(reader.slot_count);
                unpack(&columns, row, slots)?;
                reader.run(None, 0, Timestamp::NONE, slots, arena, &mut |slots| {
                    write(slots, arena, out)
                })
            });
            done.map_err(|failure| failure.to_string())
        })
    }

    /// What must precede a row with these columns, so that its dead letter is JSON.
    fn letter_header(&mut self, columns: &[Slot]) -> Vec<u8> {
        RowFormat::new(columns.to_vec(), &self.tree.columns, &mut self.texts).into_header()
    }

    /// The rows that an operator emits, which have these columns.
    fn operate(
        &mut self,
        inputs: Vec<Weighted>,
        store: &Store,
        operator: impl WeightedOperator,
        columns: Vec<Slot>,
        placed: Option<Vec<Slot>>,
    ) -> Table {
        Table::new(self.operator_rows(inputs, store, operator, &columns), columns, placed)
    }

    /// Like [`Self::operate`], for an operator that no step follows.
    fn operator_rows(
        &mut self,
        inputs: Vec<Weighted>,
        store: &Store,
        operator: impl WeightedOperator,
        columns: &[Slot],
    ) -> Weighted {
        let own = self.own_store(&store.name, store.shape.clone());
        let store = Store { filters: store.filters.clone(), ..own };
        let version = self.keep(&store, columns);
        if let Some(kept) = self.stores.last_mut() {
            let all = columns.iter().map(|slot| &self.tree.columns[*slot]);
            kept.exact_texts = all.map(|it| format!("{} {}", it.text, it.exact_text)).collect();
        }
        Weighted::operate(inputs, &store.name, &version, operator)
    }
}

/// Appends the values of some slots.
#[inline]
fn pack(columns: &[Slot], slots: &[Value<'_>], out: &mut Vec<u8>) {
    for slot in columns {
        write_value(slots[*slot], out);
    }
}

/// Sets the slots of the first columns of a row.
#[inline]
fn unpack<'a>(columns: &[Slot], mut row: &'a [u8], slots: &mut [Value<'a>]) -> Result<(), Failure> {
    for slot in columns {
        slots[*slot] = read_value(&mut row).ok_or_else(damaged)?;
    }
    Ok(())
}

/// The route of a key that is a text already.
fn route_text(key: &[u8], out: &mut Vec<u8>) -> bool {
    out.extend_from_slice(if key == NULL_GROUP { NULL_TEXT } else { key });
    true
}

/// The route of a [typed key](crate::value::key): the text that its values would have in a topic.
fn route_typed(key: &[u8], out: &mut Vec<u8>) -> bool {
    let Some(mut packed) = key.strip_prefix(&NULL_GROUP[..1]) else { return route_text(key, out) };
    with_arena(|arena| {
        let mut counted = packed;
        let values = arena.slots(std::iter::from_fn(|| read_value(&mut counted)).count());
        values.fill_with(|| read_value(&mut packed).unwrap_or(Value::Null));
        route_text(topic_key(values, arena).ok().flatten().unwrap_or(key), out)
    })
}
