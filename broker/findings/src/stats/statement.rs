//! The signs that the results of a SQL pipeline are incomplete.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use vltava_protocol::format::Since;

/// What the tasks of a SQL pipeline have noticed, on one node or on all.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "each is a separate problem")]
pub struct StatementStats {
    /// The rows that its table lacks at present because they fail.
    pub failing_rows: u64,
    /// Its width, if a task that computes its tables is so far behind that the readers must wait for it.
    #[serde(default, skip_serializing_if = "Since::is_absent")]
    pub saturated_width: Since<7, i32>,
    /// Its joins, by the names of their nodes.
    pub joins: BTreeMap<String, JoinStats>,
    /// A topic and its partition that has had no record with an event time, and for which time waits.
    pub empty_partition: Option<(String, i32)>,
    /// Whether any partition has had such a record.
    pub has_event_time: bool,
    /// Whether the event time of a partition is in 1970, as if seconds were read as milliseconds.
    pub is_in_1970: bool,
    /// It has release 1.0's plan over tables, and the cluster can run the current one.
    pub has_old_plan: bool,
    /// The topic of its table was deleted, or has got more partitions.
    pub has_changed_table: bool,
    /// An input that was the table of another statement, and that no statement writes any more.
    #[serde(skip_serializing_if = "Since::is_absent")]
    pub frozen_input: Since<7, String>,
}

/// What a join has seen since its state began.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct JoinStats {
    /// Its line and column in the statement.
    pub site: String,
    pub left_rows: u64,
    pub right_rows: u64,
    pub has_matched: bool,
}

impl StatementStats {
    /// Adds the part of another node.
    pub(crate) fn add(&mut self, part: &Self) {
        self.failing_rows = self.failing_rows.saturating_add(part.failing_rows);
        if self.saturated_width.is_absent() {
            self.saturated_width = part.saturated_width;
        }
        for (node, join) in &part.joins {
            let known = self.joins.entry(node.clone()).or_default();
            known.site.clone_from(&join.site);
            known.left_rows += join.left_rows;
            known.right_rows += join.right_rows;
            known.has_matched |= join.has_matched;
        }
        self.empty_partition = self.empty_partition.take().max(part.empty_partition.clone());
        self.has_event_time |= part.has_event_time;
        self.is_in_1970 |= part.is_in_1970;
        self.has_old_plan |= part.has_old_plan;
        self.has_changed_table |= part.has_changed_table;
        if self.frozen_input.is_absent() {
            self.frozen_input.clone_from(&part.frozen_input);
        }
    }
}
