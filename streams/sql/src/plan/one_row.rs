//! The table of one row, from which a query computes the rows that come from no topic.
//!
//! A `SELECT` without `FROM` starts with [`Source::Nothing`], which needs no topology. It gets this table
//! only when an operator needs an input.

use super::tree::{Key, KeyForm, Member, Node, Op, Reading, Source};
use super::{Binder, Input, Rows};
use crate::error::{SqlError, SqlState};
use crate::pg_catalog::is_catalog_topic;

/// The topic of that table. It exists only within a run.
pub(crate) const ONE_ROW: &str = "__query.row";

/// Whether a run computes the records of a topic itself, so that its caller must not read them.
pub fn is_computed_topic(topic: &str) -> bool {
    topic == ONE_ROW || is_catalog_topic(topic)
}

impl Binder<'_> {
    /// The same rows, with an input if they lack one.
    pub(super) fn with_input(&mut self, rows: Rows) -> Result<Rows, SqlError> {
        if !matches!(*rows.node.source, Source::Nothing) {
            return Ok(rows);
        }
        let span = rows.node.span;
        if self.now.is_none() {
            let message = "a materialized view or a pipeline needs a topic for these rows";
            return Err(SqlError::new(span, message, "insert the rows into a table")
                .with_state(SqlState::FeatureNotSupported));
        }
        let topic = ONE_ROW.to_owned();
        self.reads.push(Input { topic: topic.clone(), is_table: true, is_read_first: false, span });
        let record = self.hidden_column("row");
        let key = self.member(record, &Member::Key);
        self.columns[key].primary_key = Some(Vec::new());
        let (time, steps): (_, Vec<_>) =
            rows.node.ops.into_iter().partition(|op| matches!(op, Op::Time(_)));
        let scan = Source::Scan { topic, reading: Reading::Table { keep: None }, record };
        let mut one = self.add_weights(Rows {
            node: Node { ops: time, ..Node::new(scan, span) },
            table: Some(Key { slots: vec![key], form: KeyForm::Topic }),
            origin: self.texts(&[record]),
            ..rows
        });
        one.node.ops.extend(steps);
        Ok(one)
    }
}
