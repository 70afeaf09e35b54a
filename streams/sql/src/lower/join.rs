//! Joins. Their operators only pair the rows of both sides; the next step reads them.

use std::time::Duration;

use vltava_schemas::limits::Budget;
use vltava_schemas::{ReaderVersion, Schema};
use vltava_streams::{
    Borrowed, Buffer, Event, JoinWindow, Raw, Reject, Side, Table, Timestamp, decoded, fail_record,
    json, nullable, raw, within,
};

use super::bytes::{RowFormat, read_list, read_pair, write_pair, write_part};
use super::keyed::NullKeys;
use super::reader::{Layout, Matched, Pairs, Parts};
use super::{Branch, Lowering, Records, checked, prune};
use crate::error::Span;
use crate::expr::Program;
use crate::plan::has_open_type;
use crate::plan::tree::{
    Join, JoinMethod, Key, KeyForm, Member, Node, Op, Reading, Slot, Slots, Source, WindowKind,
};
use crate::value::{Failure, read_key};

/// The most rows of a table that have the same values in the columns by which a stream looks them up.
const LISTED_ROWS_MAX: usize = 1000;
/// The longest interval of a join that scans one side, and the most windows of the other side in it.
const SCANNED_MS_MAX: u128 = 60_000;
const SCANS_MAX: i64 = 4;

impl Lowering<'_> {
    pub(super) fn join(&mut self, join: &Join, mut needed: Slots, span: Span) -> Branch {
        needed.extend(join.conditions.iter().flat_map(Program::slots));
        let right_slots = &needed & &join.right.node.slots(&self.tree.columns);
        let needed = [&needed - &right_slots, right_slots.clone()];
        let (records, left, right) = match &join.method {
            JoinMethod::Lookup { is_read_first } => {
                self.lookup(join, &needed, *is_read_first, span)
            }
            JoinMethod::Foreign(reference) => self.foreign(join, &needed, reference, span),
            JoinMethod::Interval(..) | JoinMethod::ByKey => self.by_key(join, &needed, span),
        };
        let conditions = join.conditions.clone();
        let keeps_left = join.keeps_left;
        let layout = Layout::Joined(Pairs { left, right, right_slots, conditions, keeps_left });
        let is_table = join.method.gives_table();
        Branch { is_table, is_settled: is_table, ..self.branch(records, layout) }
    }

    fn lookup(
        &mut self,
        join: &Join,
        needed: &[Slots; 2],
        is_read_first: bool,
        span: Span,
    ) -> (Records, RowFormat, Matched) {
        // A record without a key is passed on, so that the operator counts it if it is dropped.
        let (records, left) = self.rows(&join.left, &needed[0], NullKeys::Keep);
        let name = &join.store.name;
        if let Some((topic, parts)) = self.whole_table(join, &needed[1]) {
            self.at(span);
            self.keep(&join.store, &[]);
            // The store has only the JSON of each row, with the names of its own version.
            let version = parts.version().map(|it| ReaderVersion {
                resolves_names: false,
                loses_branches: true,
                ..it
            });
            let rows = self.app.stream(topic, (raw(), decoded(nullable(json()))));
            let table = rows.expecting(Side::Value, version).into_table(name);
            return (self.look_up(records, table, join, is_read_first), left, Matched::Json(parts));
        }
        let (mut rows, format) = self.rows(&join.right, &needed[1], NullKeys::Drop);
        self.at(span);
        self.keep(&join.store, format.slots());
        let mut right = Matched::Row(format.clone());
        if join.right.rows.is_some() {
            let lists = self.own_store(&format!("{name}.lists"), join.store.shape.clone());
            let listed = rows.aggregate(&lists.name, raw(), |list, change, out| {
                checked(|_| update_list(list.flatten(), change.value, out));
            });
            rows = listed.version(self.keep(&lists, format.slots())).boxed();
            right = Matched::List(format);
        }
        (self.look_up(records, rows.into_table(name), join, is_read_first), left, right)
    }

    fn look_up<T: Borrowed>(
        &self,
        records: Records,
        mut table: Table<Raw, T>,
        join: &Join,
        is_read_first: bool,
    ) -> Records {
        if is_read_first {
            table = table.read_first();
        }
        let joined: Records = if join.keeps_left {
            let joined = records.left_join(&table, raw(), |record, row, out| {
                write_pair(record.value, row.and_then(T::bytes), out);
            });
            joined.boxed()
        } else {
            records
                .join(&table, raw(), |record, row, out| {
                    write_pair(record.value, T::bytes(row), out);
                })
                .boxed()
        };
        if !self.tree.rules.names_lookups {
            // Metrics and dead letters keep the names of release 1.0.
            return joined;
        }
        // The counts of its matches are stored under its name, so a replacement must not change that.
        joined.named(&format!("lookup-in-{}", join.store.name))
    }

    /// The topic of the table, if its records can be stored as they are. Then the store does not depend on
    /// the columns that a statement uses, and the runtime can repair it if compaction has removed a deletion.
    fn whole_table<'j>(&self, join: &'j Join, needed: &Slots) -> Option<(&'j str, Parts)> {
        let right = &join.right;
        let mut needed = needed.clone();
        let Source::Scan { topic, reading: Reading::Table { keep: None }, record } =
            &*right.node.source
        else {
            return None;
        };
        let is_plain = prune(self.tree, &right.node.ops, &mut needed).is_empty();
        let mut parts = Parts::new(Some(topic), *record, self.tree, &needed);
        let is_in_place = right.repartition.is_none() && right.rows.is_none();
        // A union that is copied needs its branches. An older statement keeps its store.
        let is_open = |slot: Slot| self.tree.columns[slot].ty.as_deref().is_none_or(has_open_type);
        let reads_union = parts.reads_all()
            || parts.object.iter().any(|(_, fields)| fields.iter().any(|(_, slot)| is_open(slot)));
        let needs_branches = reads_union
            && self.tree.rules.preserves_types
            && parts.schema.as_deref().is_some_and(Schema::has_unions)
            && parts.others.iter().any(|it| it.0 == Member::Branches);
        // So does a single type that would go into another branch of the target.
        let (copied, mut budget) = (&self.tree.columns[*record].copied, Budget::for_schemas());
        let has_loss = |own: &Schema| {
            copied.iter().any(|(flow, to)| flow.loss(own, to, &mut budget).is_some())
        };
        let needs_branches = needs_branches || parts.schema.as_deref().is_some_and(has_loss);
        parts.lost.extend_from_slice(copied);
        (is_plain && is_in_place && !needs_branches && parts.are_in_table())
            .then_some((topic, parts))
    }

    /// The window of a join of two streams, with a side in chunks if that is rarely read. The choice is part
    /// of the dialect. Other settings cannot read the chunks, so it must follow from the store's `shape`.
    fn join_window(&self, join: &Join, shape: &mut String) -> Option<JoinWindow> {
        let JoinMethod::Interval(window, length) = join.method else { return None };
        if !self.tree.rules.stores_chunks || join.keeps_left {
            return Some(window);
        }
        // A side whose records follow their matches is read only by records that are out of order. With a
        // short interval, most of the records that those scan would not match.
        let is = |one_way: JoinWindow| window == one_way && length >= Duration::from_secs(1);
        Some(match [&join.right, &join.left].map(|other| has_few_rows(&other.node, length)) {
            [false, false] if is(within(Duration::ZERO).before(length)) => {
                window.in_chunks(true, true)
            }
            [false, false] if is(within(Duration::ZERO).after(length)) => {
                window.in_chunks(false, true)
            }
            [false, false] => window,
            [is_left, _] => {
                // The shape has the interval, but not all that `has_few_rows` depends on.
                shape.push_str(if is_left { " scanning the left" } else { " scanning the right" });
                window.in_chunks(is_left, false)
            }
        })
    }

    /// Two streams within a window, or else two tables.
    fn by_key(
        &mut self,
        join: &Join,
        needed: &[Slots; 2],
        span: Span,
    ) -> (Records, RowFormat, Matched) {
        let (keeps_left, keeps_right) = (join.keeps_left, join.keeps_right);
        let nulls = |keeps: bool| if keeps { NullKeys::Keep } else { NullKeys::Drop };
        let time = |side: usize| join.micros.map(|(_, times)| times[side]);
        let (mut one, left) =
            self.rows_with_micros(&join.left, &needed[0], nulls(keeps_left), time(0));
        let (mut other, right) =
            self.rows_with_micros(&join.right, &needed[1], nulls(keeps_right), time(1));
        self.at(span);
        match join.method {
            // In event time, the clock has removed late records. Results of timers lag on purpose.
            JoinMethod::Interval(_, length)
                if !self.tree.is_timed && !join.left.node.waits() && !join.right.node.waits() =>
            {
                one = self.without_late(one, join, length, keeps_left);
                other = self.without_late(other, join, length, keeps_right);
            }
            JoinMethod::ByKey if keeps_right && join.right.key.form == KeyForm::Typed => {
                other = mark_null_keys(other, join.right.key.slots.len());
            }
            _ => {}
        }
        let name = &join.store.name;
        let options = &self.tree.options;
        let most = options.matches_limit.map(|most| u32::try_from(most).unwrap_or(u32::MAX));
        let mut store = join.store.clone();
        let window = self.join_window(join, &mut store.shape).map(|it| it.grace(self.grace()));
        let window =
            window.map(|it| join.micros.map_or(it, |([least, most], _)| it.in_micros(least, most)));
        let joined = match window.map(|window| most.map_or(window, |most| window.most(most))) {
            Some(window) if keeps_right => {
                one.outer_join_within(name, other, window, raw(), |_, left, right, out| {
                    write_pair(left.flatten(), right.flatten(), out);
                })
            }
            Some(window) if keeps_left => {
                one.left_join_within(name, other, window, raw(), |_, left, right, out| {
                    write_pair(left, right.flatten(), out);
                })
            }
            Some(window) => one.join_within(name, other, window, raw(), |_, left, right, out| {
                write_pair(left, right, out);
            }),
            None => one.join_table(name, other, raw(), move |left, right, out| {
                let (left, right) = (left.flatten(), right.flatten());
                let has_left = left.is_some() && (keeps_left || right.is_some());
                if has_left || keeps_right && right.is_some() {
                    write_pair(left, right, out);
                }
            }),
        };
        let version = self.keep(&store, &[left.slots(), right.slots()].concat());
        (joined.version(version), left, Matched::Row(right))
    }

    /// Rejects the records that are so late that the join has forgotten all that they could match. `length`
    /// is that of its interval.
    fn without_late(
        &mut self,
        mut records: Records,
        join: &Join,
        length: Duration,
        has_null_keys: bool,
    ) -> Records {
        let store = self.own_store(&format!("{}.late", join.store.name), "nothing".to_owned());
        self.keep(&store, &[]);
        if has_null_keys {
            // The operator that knows the task's time needs a key.
            let paired = records.flat_map((raw(), raw()), |record, out| {
                out.emit_with(|key, value| {
                    write_pair(record.key, None, key);
                    value.bytes(record.value.unwrap_or_default());
                });
            });
            records = paired.boxed();
        }
        let kept_ms = (length + self.grace()).as_millis() as i64;
        let marked = records.process(&store.name, (raw(), raw()), raw(), move |event, _, work| {
            let Event::Record(record) = event else { return };
            let key = if has_null_keys {
                read_pair(record.key).unwrap_or_default()[0]
            } else {
                record.key
            };
            let is_late =
                key.is_some() && record.timestamp().0.saturating_add(kept_ms) < work.now().0;
            work.emit(key, record.value.filter(|_| !is_late));
        });
        let tried = marked.try_map(raw(), |record, out| {
            out.bytes(record.value.ok_or_else(|| Reject::new("too late for its join"))?);
            Ok(())
        });
        tried.rejects_to(self.late()).boxed()
    }

    fn foreign(
        &mut self,
        join: &Join,
        needed: &[Slots; 2],
        reference: &[Slot],
        span: Span,
    ) -> (Records, RowFormat, Matched) {
        let reference = Key { slots: reference.to_vec(), form: join.right.key.form };
        let left = self.format(&needed[0]);
        let one = self.referring(&join.left, reference, &left);
        let (other, right) = self.rows(&join.right, &needed[1], NullKeys::Drop);
        self.at(span);
        let keeps_left = join.keeps_left;
        let joined = one.join_foreign(
            &join.store.name,
            other,
            |record, key| {
                if let Ok([Some(reference), _]) = read_pair(record.value) {
                    key.bytes(reference);
                }
            },
            raw(),
            move |left, right, out| match (read_pair(left), right.flatten()) {
                (Err(failure), _) => fail_record(failure),
                (Ok(_), None) if !keeps_left => {}
                (Ok([_, left]), right) => write_pair(left, right, out),
            },
        );
        let version = self.keep(&join.store, &[left.slots(), right.slots()].concat());
        (joined.version(version).boxed(), left, Matched::Row(right))
    }
}

/// Whether a node has one row for each window, and only a few within a short interval of this length.
fn has_few_rows(node: &Node, length: Duration) -> bool {
    let Source::Aggregation(groups) = &*node.source else { return false };
    let Some(WindowKind::Tumble(windows)) = groups.window.as_ref().map(|it| &it.kind) else {
        return false;
    };
    // A scan reads at least about a second.
    let scanned_ms = length.as_millis().max(1000);
    groups.input.key.slots.is_empty()
        && !node.ops.iter().any(|op| matches!(op, Op::Unnest { .. }))
        && scanned_ms <= SCANNED_MS_MAX
        && windows
            .windows_at(Timestamp(0))
            .all(|it| it.end.0 - it.start.0 >= scanned_ms as i64 / SCANS_MAX)
}

/// Appends a byte to each key of `count` values that has a NULL, so that it matches none of the other side.
fn mark_null_keys(records: Records, count: usize) -> Records {
    let marked = records.flat_map((raw(), raw()), move |record, out| {
        checked(|arena| {
            let bytes = record.key.unwrap_or_default();
            let values = arena.slots(count);
            read_key(bytes, values)?;
            let mut key = arena.buffer();
            key.extend_from_slice(bytes);
            key.extend(values.iter().any(|it| it.is_null()).then_some(0));
            out.emit(Some(&key), record.value);
            Ok(())
        });
    });
    marked.boxed()
}

/// Applies a pair of an old row and a new one to the list of the rows with one key.
fn update_list(
    list: Option<&[u8]>,
    change: Option<&[u8]>,
    out: &mut Buffer,
) -> Result<(), Failure> {
    let [mut old, new] = read_pair(change)?;
    let kept =
        read_list(list.unwrap_or_default()).filter(|row| old.take_if(|old| old == row).is_none());
    for (count, row) in kept.chain(new).enumerate() {
        if count == LISTED_ROWS_MAX {
            return Err(Failure::new(format!(
                "{LISTED_ROWS_MAX} rows of the table have its values in the columns of ON already"
            )));
        }
        write_part(Some(row), out);
    }
    Ok(())
}
