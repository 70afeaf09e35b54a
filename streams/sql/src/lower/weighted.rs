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
mod subtotals;

use std::sync::Arc;

use vltava_streams::weighted::{ROW_BYTES_MAX, Route, Rows, Weighted, WeightedOperator};
use vltava_streams::{Emitter, Timestamp};

use super::bytes::{NULL_GROUP, RowFormat, damaged, topic_key};
use super::reader::{Layout, Reader};
use super::{Branch, Lowering, Row, WEIGHTED_SHUFFLE, Write, prune};
use crate::expr::Program;
use crate::plan::tree::weighted::Weighted as Operator;
use crate::plan::tree::{Key, KeyForm, Node, Op, Slot, Slots, Source, Store};
use crate::value::topic_key::NULL_TEXT;
use crate::value::{Arena, Failure, Fields, Value, read_value, with_arena, write_value};
use partial::Partials;

/// The rows of a node. The branches of a union stay apart until they are shuffled.
struct Table {
    parts: Vec<Part>,
}

struct Part {
    input: Input,
    /// The steps that have yet to run.
    ops: Vec<(Op, Option<Fields>)>,
    /// The values by whose text a shuffle has placed the rows.
    placed: Option<Vec<Slot>>,
    /// Whether the rows have passed a shuffle.
    is_shuffled: bool,
}

enum Input {
    /// Weighted rows, and their columns.
    Rows(Weighted, Vec<Slot>),
    /// The records of a stream, each of which is a new row. The operator that parses them also runs the
    /// steps, so a record that fails there is rejected, and never gets a weight.
    Records(Box<Branch>),
}

/// Takes the keys and the rows that a step makes.
trait Emit {
    fn emit(&mut self, key: &[u8], row: &[u8]);
}

impl Emit for Rows {
    #[inline]
    fn emit(&mut self, key: &[u8], row: &[u8]) {
        Self::emit(self, key, row);
    }
}

impl Emit for Emitter {
    #[inline]
    fn emit(&mut self, key: &[u8], row: &[u8]) {
        Self::emit(self, Some(key), Some(row));
    }
}

/// Emits keys and rows for the slots of a row. If it fails, the row is absent and counts as failing.
type WriteRow =
    Arc<dyn Fn(&[Value<'_>], &Arena, &mut dyn Emit) -> Result<(), Failure> + Send + Sync>;

impl Table {
    fn new(rows: Weighted, columns: Vec<Slot>, placed: Option<Vec<Slot>>) -> Self {
        let input = Input::Rows(rows, columns);
        Self { parts: vec![Part { input, ops: Vec::new(), placed, is_shuffled: true }] }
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
            Source::Weighted(Operator::Subtotals(it)) => self.subtotals(it, span),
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
    /// are in the right task only if there is no other.
    fn arrange_by(
        &mut self,
        table: Table,
        (slots, route): (Option<&[Slot]>, Route),
        name: &str,
        (write, partials): (&WriteRow, Option<&Partials>),
    ) -> Weighted {
        let width = self.tree.uses.choices.width;
        let partitions = width.map(|it| if slots.is_some_and(<[Slot]>::is_empty) { 1 } else { it });
        let parts = table.parts.into_iter().map(|part| {
            let is_placed = width == Some(1) && part.is_shuffled
                || slots.is_some() && part.placed.as_deref() == slots;
            let mut rows = self.weighted_step(part, write.clone());
            if let Some(partials) = partials {
                rows = rows.combine(partials.clone());
            }
            if is_placed {
                rows.placed_by(route)
            } else {
                self.shuffle(rows, name, route, partitions)
            }
        });
        parts.reduce(Weighted::merge).expect("a union has a branch")
    }

    /// A shuffle whose name starts with `name`.
    fn shuffle(
        &mut self,
        rows: Weighted,
        name: &str,
        route: Route,
        partitions: Option<i32>,
    ) -> Weighted {
        let store = self.own_store(&format!("{name}.in"), WEIGHTED_SHUFFLE.to_owned());
        self.keep(&store, &[]);
        partitions.into_iter().fold(rows.shuffle(&store.name, route), Weighted::partitions)
    }

    fn weighted_step(&mut self, Part { input, ops, .. }: Part, write: WriteRow) -> Weighted {
        let (rows, columns) = match input {
            Input::Rows(rows, columns) => (rows, columns),
            Input::Records(mut branch) => {
                branch.reader.ops.extend(ops);
                return self.step(*branch, of_records(write)).inserted();
            }
        };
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

    /// Notes that a store keeps the rows of a node.
    fn note_growth(&mut self, store: &str, input: &Node) {
        if let Some(topic) = input.kept_stream(&self.tree.columns) {
            let stores = self.growing.entry(topic.to_owned()).or_default();
            if stores.iter().all(|known| known != store) {
                stores.push(store.to_owned());
            }
        }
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

/// Writes the rows of a record that has no weight yet.
fn of_records(write: WriteRow) -> Write {
    Arc::new(move |Row { slots, arena, .. }, out| {
        slots.map_or(Ok(()), |slots| write(slots, arena, &mut *out))?;
        if out.added_bytes() > ROW_BYTES_MAX {
            return Err(Failure::new("the rows that are made from it exceed 8 MiB"));
        }
        Ok(())
    })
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
