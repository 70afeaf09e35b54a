//! What distinguishes the topology of a materialized view, whose result must equal its query.

use crate::topology::{Program, Topology};

/// How the readers of a materialized view treat the rows that fail in it, or in the statements before it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OnError {
    /// A read fails, as the query would.
    Fail,
    /// A read only warns.
    Skip,
}

impl Topology {
    /// Marks the topology as that of a materialized view. A record that fails is then missing from the
    /// result for good, so it counts as a failing row.
    #[doc(hidden)]
    #[must_use]
    pub fn of_view(self, on_error: OnError) -> Self {
        Self { view: Some(on_error), ..self }
    }
}

impl Program {
    /// How a user computes the results again. `of_pipeline` is that advice for a pipeline. Its commands
    /// reject a materialized view.
    pub(crate) fn how_to_start_over(&self, of_pipeline: String) -> String {
        match self.view {
            Some(_) => "run its statement as `CREATE OR REPLACE MATERIALIZED VIEW`".to_owned(),
            None => of_pipeline,
        }
    }
}
