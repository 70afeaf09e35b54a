//! Decides how much order the records of a run need.

use vltava_protocol::ids::TopicName;
use vltava_streams::OperatorKind;
use vltava_streams::in_memory::Stepper;
use vltava_streams::weighted::is_weighted;

use super::Mode;
use crate::compile::Plan;

/// How the partitions of a run are merged.
pub(super) enum Order {
    /// Before the first stage: by single records if it `is_ordered`, and otherwise by parts of batches.
    Serial { is_ordered: bool },
    /// After the first stage, which processes all partitions at once.
    Scan(Merge),
}

/// How a scan merges the outputs of the first stage.
pub(super) struct Merge {
    /// For each source, whether the order of its single records matters.
    pub(super) are_ordered: Vec<bool>,
    /// Whether the later stages must finish each part of the input before they get the next.
    pub(super) is_stepwise: bool,
}

impl Order {
    pub(super) fn new(plan: &Plan, mode: Mode, stepper: &Stepper) -> Self {
        let program = stepper.program();
        let nodes = program.nodes();
        // The key of a table can be in several partitions.
        let is_ordered = plan.reads.iter().any(|input| input.is_table)
            || program.has_state() && nodes.iter().any(|node| !node.operator.ignores_order());
        // Weighted sources compare the timestamps themselves, so the order does not matter.
        let is_postponed = mode == Mode::Answer
            && plan.reads.iter().all(|it| it.is_table)
            && nodes.iter().any(|node| node.topic.as_deref().is_some_and(is_weighted));
        let is_ordered = is_ordered && !is_postponed;

        let topics: Vec<_> = plan.reads.iter().map(|it| TopicName::new(&it.topic)).collect();
        let is_timed = nodes.iter().any(|node| node.operator == OperatorKind::Timed);
        let ends_early = plan.limit.is_some() && !plan.is_sorted && !plan.writes.is_table;
        if mode != Mode::Answer
            || plan.is_serial
            || ends_early
            || !plan.calls.is_empty()
            || !topics.iter().all(|topic| stepper.can_lend(topic))
            || stepper.unweighted_stores().any(|kind| follows_time(kind, is_timed))
        {
            return Self::Serial { is_ordered };
        }
        // A table is complete before the first lookup, so only its own records need an order.
        let is_lookup = |kind| {
            matches!(kind, OperatorKind::Table | OperatorKind::Join | OperatorKind::LeftJoin)
        };
        let orders_all = plan.needs_order && !stepper.unweighted_stores().all(is_lookup);
        let inputs = plan.reads.iter().zip(&topics);
        let are_ordered = inputs.map(|(input, topic)| {
            is_ordered && (orders_all || input.is_table && !stepper.reads_as_weighted(topic))
        });
        Self::Scan(Merge {
            are_ordered: are_ordered.collect(),
            is_stepwise: stepper.merges_streams(),
        })
    }
}

/// Whether the results of an operator with a store may depend on when the time of its task advances. In a
/// scan, a record that the first stage drops does not advance it. Most operators of a query wait for the end
/// of the input, and event time does not advance before that.
fn follows_time(kind: OperatorKind, is_timed: bool) -> bool {
    match kind {
        OperatorKind::OverTime => !is_timed,
        OperatorKind::Aggregate
        | OperatorKind::Changes
        | OperatorKind::Dedup
        | OperatorKind::InOrder
        | OperatorKind::Join
        | OperatorKind::JoinWithin
        | OperatorKind::LeftJoin
        | OperatorKind::LeftJoinWithin
        | OperatorKind::OuterJoinWithin
        | OperatorKind::Pattern
        | OperatorKind::Process
        | OperatorKind::Sessions
        | OperatorKind::Table
        | OperatorKind::Window => false,
        _ => true,
    }
}
