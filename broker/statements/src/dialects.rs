//! The dialect in which a statement is bound, and what a replacement says about a change of it.

use vltava_metadata::ClusterVersion;
use vltava_metadata::statements::Statement;
use vltava_sql::ast::{self, CreatePipeline, ObjectKind};
use vltava_sql::{DIALECT, Plan, SECOND_DIALECT, Span, SqlError, SqlState};

use super::SqlAccess;
use super::catalog::Samples;

/// The most changes of meaning that a preview lists.
const LISTED_MAX: usize = 100;
/// A longer change is cut. It quotes an expression.
const CHANGE_BYTES_MAX: usize = 300;

impl SqlAccess<'_> {
    /// The dialect of a client's statement. `chosen` is that of its session, which applies only to reading
    /// and writing rows, and to `DROP TABLE`. So whatever is stored has the dialect that the operator has
    /// selected.
    pub fn dialect_of(
        self,
        statement: &ast::Statement,
        chosen: Option<u16>,
    ) -> Result<u16, SqlError> {
        use ast::Statement::{CreatePipeline, Describe, Explain, Select};
        match (statement, chosen) {
            (Explain(explained), _) => self.dialect_of(explained, chosen),
            (CreatePipeline(create), _) => {
                let old = self.metadata().visible_statement(&create.name.text).map(|it| it.dialect);
                Ok(self.dialect_for(create, old))
            }
            (_, Some(chosen))
                if matches!(statement, Select { .. } | Describe(_)) || statement.is_write() =>
            {
                if chosen > SECOND_DIALECT
                    && self.node().metadata.image().version < ClusterVersion::V7
                {
                    let message = format!("dialect {chosen} needs cluster version 7");
                    let help = "run RESET vltava.dialect, or upgrade all nodes and run `vltava cluster finalize`";
                    return Err(SqlError::new(Span::default(), message, help)
                        .with_state(SqlState::ObjectNotInPrerequisiteState));
                }
                Ok(chosen)
            }
            // A script for dialect 2 does not expect to lose a topic.
            (ast::Statement::Drop(drop), Some(chosen)) if drop.kind == ObjectKind::Table => {
                Ok(chosen.min(self.dialect()))
            }
            _ => Ok(self.dialect()),
        }
    }

    /// The dialect of a new pipeline. `old` is that of the one with its name. Only `REBUILD` moves a pipeline
    /// between the dialects 2 and 3, because its state and its earlier results have the old meaning.
    pub(super) fn dialect_for(self, create: &CreatePipeline, old: Option<u16>) -> u16 {
        match old {
            Some(old) if create.or_replace && !create.rebuild && create.view.is_none() => {
                old.max(SECOND_DIALECT)
            }
            _ => self.dialect(),
        }
    }

    /// The sentences of a preview about the dialect of a replacement.
    pub(super) async fn dialect_notes(
        self,
        create: &CreatePipeline,
        samples: &Samples,
        old: &Statement,
        (dialect, plan): (u16, &Plan),
    ) -> Vec<String> {
        let selected = self.dialect();
        if (old.dialect == DIALECT) == (dialect == DIALECT) {
            let note =
                format!("It keeps dialect {dialect}. Only REBUILD moves it to dialect {selected}.");
            return ((dialect == DIALECT) != (selected == DIALECT))
                .then_some(note)
                .into_iter()
                .collect();
        }
        let mut notes =
            vec![format!("It moves from dialect {} to dialect {dialect}.", old.dialect)];
        let typed = if dialect == DIALECT {
            Some(plan.clone())
        } else {
            let catalog = self.sql_catalog().in_dialect(DIALECT);
            Self::bind_in(catalog.for_new(samples.clone(), ClusterVersion::V7), create).await.ok()
        };
        let Some(changes) = typed.as_ref().map(Plan::changes_of_meaning) else {
            notes.push(format!(
                "It is not valid in dialect {DIALECT}, so the differences are not known."
            ));
            return notes;
        };
        let count = changes.len();
        notes.extend(changes.take(LISTED_MAX).map(|change| {
            let (shown, rest) = change.split_at(change.floor_char_boundary(CHANGE_BYTES_MAX));
            format!(
                "Only in dialect {DIALECT}, at {shown}{}",
                if rest.is_empty() { "." } else { "…" }
            )
        }));
        match count.saturating_sub(LISTED_MAX) {
            _ if count == 0 => notes.push("No expression changes its meaning.".to_owned()),
            0 => {}
            more => notes.push(format!("{more} more expressions change their meaning.")),
        }
        notes
    }
}
