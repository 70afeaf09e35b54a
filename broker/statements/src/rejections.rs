//! The errors of commands: their SQLSTATEs, their hints and their audit events.

use vltava_access::Change;
use vltava_metadata::audit::Outcome;
use vltava_metadata::decide::ControlError;
use vltava_metadata::decide::statements::{NAME_BYTES_MAX, StatementRejection};
use vltava_metadata::decide::views::ViewRejection;
use vltava_sql::{Span, SqlError, SqlState};

/// Why a statement was not created or dropped.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StatementError {
    /// It is wrong, or does not fit the cluster.
    #[error(transparent)]
    Invalid(SqlError),
    /// The caller lacks a permission.
    #[error(transparent)]
    Denied(SqlError),
    /// The cluster cannot do it now. It is safe to try again.
    #[error("{0}")]
    Failed(String),
}

pub(super) fn rejected(error: ControlError, span: Span) -> StatementError {
    let rejection = match error {
        ControlError::Statement(rejection) => rejection,
        ControlError::View(rejection) => return view_error(&rejection, span),
        ControlError::Limit(exceeded) => {
            let help =
                "drop pipelines or views that are no longer needed, or ask for a higher limit";
            return invalid(SqlState::InsufficientResources, span, exceeded, help);
        }
        other => return StatementError::Failed(other.to_string()),
    };
    let help = match &rejection {
        StatementRejection::Name => {
            format!("use up to {NAME_BYTES_MAX} letters, digits, `_` and `-`, without `--rebuild`")
        }
        StatementRejection::Exists(_) => {
            "write CREATE OR REPLACE PIPELINE, or choose another name".to_owned()
        }
        StatementRejection::Missing(_) => {
            "SHOW PIPELINES lists them; only SQL pipelines can be dropped".to_owned()
        }
        StatementRejection::Changed(_)
        | StatementRejection::Dropping(_)
        | StatementRejection::Switching(_) => "try again in a moment".to_owned(),
        StatementRejection::Rebuilding(_, rebuild) => {
            format!("wait until that is done, or cancel it with `DROP PIPELINE \"{rebuild}\"`")
        }
        StatementRejection::Leftovers(_) => "choose another name".to_owned(),
        StatementRejection::Internal(_) => "use a name that does not start with `__`".to_owned(),
        StatementRejection::Cycle(_) | StatementRejection::SharedTable(_) => {
            "write to another topic".to_owned()
        }
        StatementRejection::Limit => "drop pipelines that are no longer needed".to_owned(),
    };
    StatementError::Invalid(SqlError::new(span, rejection, help))
}

pub(super) fn view_error(rejection: &ViewRejection, span: Span) -> StatementError {
    let (state, help) = match rejection {
        ViewRejection::Name => (
            SqlState::InvalidName,
            "use up to 249 letters, digits, `.`, `_` and `-`, and do not start with `__`",
        ),
        ViewRejection::Taken(_) => (
            SqlState::DuplicateTable,
            "choose another name, or drop the other one first; `vltava topic delete` deletes a topic that SQL does not own",
        ),
        ViewRejection::ViewName(_) => {
            (SqlState::DuplicateTable, "choose another name, or drop the other one first")
        }
        ViewRejection::Written(_) => (SqlState::DuplicateTable, "choose another name"),
        ViewRejection::Owned { .. } => (
            SqlState::WrongObjectType,
            "write CREATE OR REPLACE MATERIALIZED VIEW or DROP MATERIALIZED VIEW, or use another topic",
        ),
        ViewRejection::Changed => (SqlState::SerializationFailure, "try again in a moment"),
        ViewRejection::Cycle(_) => (SqlState::InvalidObjectDefinition, "read its inputs instead"),
        ViewRejection::Columns(_) => (
            SqlState::InvalidTableDefinition,
            "create a view with another name, or first drop this one with CASCADE",
        ),
        ViewRejection::Needed { .. } => {
            (SqlState::DependentObjectsStillExist, "drop that one first")
        }
        ViewRejection::Limit => {
            (SqlState::ProgramLimitExceeded, "drop views that are no longer needed")
        }
    };
    invalid(state, span, rejection, help)
}

pub(super) fn invalid(
    state: SqlState,
    span: Span,
    message: impl std::fmt::Display,
    help: impl std::fmt::Display,
) -> StatementError {
    StatementError::Invalid(SqlError::new(span, message, help).with_state(state))
}

/// Audits a command that has ended before it was committed. Without an error, it was a preview.
pub(super) fn finish(mut change: Change, error: Option<&StatementError>) {
    match error {
        // For its author, a statement with a hidden topic is only invalid.
        Some(error) if matches!(error, StatementError::Denied(_)) || change.has_denial() => {
            change.finish_as(Outcome::Denied, None);
        }
        Some(_) => change.finish_as(Outcome::Failed, None),
        None => change.discard(),
    }
}
