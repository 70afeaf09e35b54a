//! Computes a source once if a statement has it several times.
//!
//! Each occurrence has its own slots. A first lowering lists the occurrences, and the slots that they need.
//! In a second one, the first occurrence computes all of these, and the others copy them from its slots.

use std::collections::BTreeMap;

use super::reader::Layout;
use super::{Branch, Lowering, Records};
use crate::error::Span;
use crate::expr::Program;
use crate::plan::tree::{Column, Member, Node, Op, Reading, Shared, Slot, Slots, Source, Tree};

/// An occurrence of a source that can be shared.
pub(crate) struct Occurrence {
    identity: Identity,
    /// Its columns without their members. The first one identifies the occurrence.
    slots: Vec<Slot>,
    needed: Slots,
    /// Whether it is an input of an occurrence that repeats an earlier one, and so disappears with that.
    is_in_repetition: bool,
}

/// Sources with the same identity have the same rows.
#[derive(PartialEq)]
enum Identity {
    /// A topic, with its time from a field.
    Timed(String, Reading, Member),
    /// The groups in windows of the `SELECT` at this place, which occurs again if it is in a `WITH`.
    Windows(Span),
}

/// Starts another stream with the records of a shared source, which have this layout.
pub(super) type Fork = (Box<dyn Fn() -> Records>, Layout);

impl Lowering<'_> {
    /// Like [`Self::source`], but uses the operators of an earlier occurrence if the tree says so.
    pub(super) fn shared_source(&mut self, node: &Node, needed: Slots) -> Vec<Branch> {
        let Some((identity, slots)) = identify(node, &self.tree.columns) else {
            return self.source(node, needed);
        };
        let Some(shared) = self.tree.shared.iter().find(|it| it.occurrences.contains(&slots[0]))
        else {
            let is_in_repetition = self.is_in_repetition;
            self.is_in_repetition |= self.occurrences.iter().any(|it| it.identity == identity);
            let branches = self.source(node, needed.clone());
            self.is_in_repetition = is_in_repetition;
            self.occurrences.push(Occurrence { identity, slots, needed, is_in_repetition });
            return branches;
        };
        let first = shared.slots[&slots[0]];
        if first == slots[0] {
            let branch = self.source(node, shared.needed.clone()).pop().expect("it has one branch");
            self.forks.insert(first, (Box::new(branch.records.fork()), branch.reader.layout));
        }
        let (fork, layout) = &self.forks[&first];
        let mut branch = self.branch(fork(), layout.clone());
        let copied = shared.slots.iter().filter(|(own, from)| own != from && needed.contains(own));
        branch
            .reader
            .ops
            .extend(copied.map(|(own, from)| (Op::Let(*own, Program::slot(*from)), None)));
        vec![branch]
    }
}

fn identify(node: &Node, columns: &[Column]) -> Option<(Identity, Vec<Slot>)> {
    match &*node.source {
        Source::Timed { input, time, .. } => {
            let (Source::Scan { topic, reading, record }, [Op::Time(written)]) =
                (&*input.source, &input.ops[..])
            else {
                return None;
            };
            let (field, _) = columns[*record].members.iter().find(|(_, slot)| slot == time)?;
            let identity = Identity::Timed(topic.clone(), *reading, field.clone());
            columns[*record].message.is_none().then(|| (identity, vec![*record, *written]))
        }
        // Without its own topic, it could bring topics with different partition counts into one task.
        Source::Aggregation(groups) if groups.input.repartition.is_some() => {
            let window = groups.window.as_ref()?;
            let mut slots = vec![window.start, window.end];
            slots.extend(&groups.input.key.slots);
            slots.extend(groups.aggregates.iter().map(|call| call.result));
            Some((Identity::Windows(node.span), slots))
        }
        _ => None,
    }
}

/// The tree in which equal sources are shared, if there are any.
pub(crate) fn share(tree: &Tree, mut rest: Vec<Occurrence>) -> Option<Tree> {
    // Each occurrence of a topic checks its own flows into the schemas of the result.
    let has_schema = tree.output.key_encoder.is_some() || tree.output.value_encoder.is_some();
    if !tree.rules.shares_sources || has_schema || tree.options.emits_updates() {
        return None;
    }
    let mut tree = tree.clone();
    while !rest.is_empty() {
        let first = rest.remove(0);
        let others: Vec<_> = rest.extract_if(.., |it| it.identity == first.identity).collect();
        if others.iter().all(|it| it.is_in_repetition) {
            continue;
        }
        let mut occurrences = Slots::new();
        let mut slots = BTreeMap::new();
        let mut needed = Slots::new();
        for occurrence in std::iter::once(&first).chain(&others) {
            occurrences.insert(occurrence.slots[0]);
            slots.extend(occurrence.slots.iter().copied().zip(first.slots.iter().copied()));
            for (member, own) in tree.columns[occurrence.slots[0]].members.clone() {
                slots.insert(own, same_member(&mut tree.columns, first.slots[0], member, own));
            }
            needed.extend(occurrence.needed.iter().filter_map(|slot| slots.get(slot)));
        }
        tree.shared.push(Shared { occurrences, slots, needed });
    }
    (!tree.shared.is_empty()).then_some(tree)
}

/// The slot of a member of `record`, which is added if only another occurrence has it, in the slot `other`.
fn same_member(columns: &mut Vec<Column>, record: Slot, member: Member, other: Slot) -> Slot {
    if let Some(&(_, slot)) = columns[record].members.iter().find(|(it, _)| *it == member) {
        columns[slot].is_trusted |= columns[other].is_trusted;
        return slot;
    }
    let slot = columns.len();
    columns.push(Column { member_of: Some(record), ..columns[other].clone() });
    columns[record].members.push((member, slot));
    slot
}
