//! Why a command for a pipeline has failed.

use std::fmt::Display;

use tokio::task::JoinError;
use vltava_metadata::decide::ControlError;
use vltava_streams::QueryError;

/// The failure of a command, with a message that its caller may see.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct PipelineError {
    pub kind: ErrorKind,
    pub message: String,
}

/// The kind of a failure. Its number is the equivalent HTTP status, which is also used in the audit log and
/// between nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u16)]
pub enum ErrorKind {
    /// The store does not support the query.
    Invalid = 400,
    /// The caller lacks a permission.
    Denied = 403,
    /// The pipeline or the store does not exist.
    NotFound = 404,
    /// The command is not possible in the current state.
    Conflict = 409,
    /// The command has panicked, or another node's response is invalid.
    Internal = 500,
    /// A task or a node did not respond, so the command may have taken effect.
    Unavailable = 503,
}

impl ErrorKind {
    pub(super) fn because(self, message: impl Display) -> PipelineError {
        PipelineError { kind: self, message: message.to_string() }
    }

    pub(super) fn from_number(number: u16) -> Self {
        let kinds =
            [Self::Invalid, Self::Denied, Self::NotFound, Self::Conflict, Self::Unavailable];
        kinds.into_iter().find(|kind| *kind as u16 == number).unwrap_or(Self::Internal)
    }
}

impl PipelineError {
    /// The error for a pipeline that no node has, except possibly those that did not respond.
    pub fn missing(name: &str, unanswered: &[i32]) -> Self {
        let nodes: Vec<_> = unanswered.iter().map(|node| format!("node {node}")).collect();
        let unless = match &nodes[..] {
            [] => String::new(),
            nodes => format!(" on the nodes that responded; {} did not", nodes.join(" and ")),
        };
        ErrorKind::NotFound.because(format!("pipeline {name} does not exist{unless}"))
    }
}

impl From<ControlError> for PipelineError {
    fn from(error: ControlError) -> Self {
        ErrorKind::Conflict.because(error)
    }
}

impl From<QueryError> for PipelineError {
    fn from(error: QueryError) -> Self {
        let kind = match &error {
            QueryError::NoStore(_) | QueryError::Nothing(_) => ErrorKind::NotFound,
            QueryError::NoRange(_) => ErrorKind::Invalid,
            QueryError::Rejected(_) => ErrorKind::Conflict,
            QueryError::Unanswered => ErrorKind::Unavailable,
        };
        kind.because(error)
    }
}

impl From<JoinError> for PipelineError {
    fn from(error: JoinError) -> Self {
        tracing::error!(%error, "cannot execute a command for a pipeline");
        ErrorKind::Internal.because("an internal task has failed")
    }
}
