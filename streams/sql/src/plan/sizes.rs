//! What the planner decides from the sizes of the inputs of a new statement.
//!
//! **Invariant:** a size affects a plan only through its [`Choices`], which a stored statement gets back.

use std::collections::BTreeSet;

use super::tree::{Node, Source};
use super::{Binder, subtotals};
use crate::catalog::Choices;
use crate::error::SqlError;
use crate::rules::needs_dialect;

/// The input for which a statement gets one more partition. A task with more keys than a step has rows writes
/// a result for almost each row, so too few partitions also cost CPU time.
const PARTITION_BYTES: u64 = 64 << 20;
/// A table with fewer records is small. With many more keys, few rows of a step would share a subtotal.
const SMALL_RECORDS: u64 = 10_000;

impl Binder<'_> {
    /// Makes the choices of a pipeline whose rows come from `root`.
    pub(super) fn choose(&mut self, root: &Node) -> Result<(), SqlError> {
        if let Some((_, span)) = self.options.partitions.filter(|_| !self.rules.has_width) {
            return Err(needs_dialect("the option partitions", span));
        }
        let nodes = root.all();
        let earlier = self.catalog.choices();
        let mut width = self.options.partitions.map(|(count, _)| count);
        if self.rules.has_width && nodes.iter().any(|it| matches!(*it.source, Source::Weighted(_)))
        {
            let own = width.or(earlier.as_ref().and_then(|it| it.width));
            width = Some(own.unwrap_or_else(|| self.default_width()));
        }
        let is_small = |topic: &&str| match &earlier {
            Some(earlier) => earlier.small_tables.contains(*topic),
            None => self.catalog.size(topic).is_some_and(|it| it.records < SMALL_RECORDS),
        };
        let grouped = nodes.iter().filter(|_| self.rules.groups_below_joins);
        let tables = grouped.flat_map(|node| subtotals::joined_tables(node));
        let small_tables: BTreeSet<_> = tables.filter(is_small).map(str::to_owned).collect();
        self.uses.failure = (!small_tables.is_empty()).then(|| self.hidden_column("failure"));
        self.uses.choices = Choices { width, small_tables };
        Ok(())
    }

    /// One partition, and one more for each 64 MiB of input, up to the partitions of the widest input. An
    /// input whose size is not known may have any.
    fn default_width(&self) -> i32 {
        let topics: BTreeSet<_> = self.reads.iter().map(|read| &read.topic).collect();
        let counts = topics.iter().filter_map(|topic| self.catalog.topic(topic));
        let widest = counts.map(|it| it.partitions).max().unwrap_or(1);
        if widest == 1 {
            return 1;
        }
        let sizes = topics.iter().map(|it| self.catalog.size(it).map_or(u64::MAX, |it| it.bytes));
        let more = sizes.fold(0, u64::saturating_add) / PARTITION_BYTES;
        i32::try_from(1 + more).map_or(widest, |width| width.min(widest))
    }
}
