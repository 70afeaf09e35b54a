//! Errors in the text of a statement.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The most characters of a line that are shown on each side of an error.
const CONTEXT_CHARS: usize = 80;

/// A place in a text. Lines and columns start at 1; columns and the length count characters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    /// The line of the first character.
    pub line: u32,
    /// The column of the first character.
    pub column: u32,
    /// The number of characters.
    pub length: u32,
}

/// Why a statement cannot run. As JSON, it is `{line, column, length, message, help}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("line {}, column {}: {message}; {help}", span.line, span.column)]
pub struct SqlError {
    /// The word that is wrong.
    #[serde(flatten)]
    pub span: Span,
    /// What is wrong.
    pub message: String,
    /// What to write instead.
    pub help: String,
    /// The kind of the error, for PostgreSQL's clients.
    #[serde(skip)]
    pub state: SqlState,
}

/// A SQLSTATE. The variants are in the order of their codes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are PostgreSQL's")]
pub enum SqlState {
    ProtocolViolation,
    FeatureNotSupported,
    /// The columns of a prepared statement have changed. PostgreSQL has no separate code for that.
    StaleStatement,
    CardinalityViolation,
    DataException,
    StringDataRightTruncation,
    NumericValueOutOfRange,
    InvalidDatetimeFormat,
    DivisionByZero,
    InvalidRowCountInLimitClause,
    InvalidRowCountInResultOffsetClause,
    CharacterNotInRepertoire,
    InvalidParameterValue,
    InvalidTextRepresentation,
    InvalidBinaryRepresentation,
    BadCopyFileFormat,
    NotNullViolation,
    UniqueViolation,
    ActiveSqlTransaction,
    ReadOnlySqlTransaction,
    NoActiveSqlTransaction,
    InFailedSqlTransaction,
    IdleInTransactionSessionTimeout,
    InvalidSqlStatementName,
    InvalidAuthorizationSpecification,
    InvalidPassword,
    DependentObjectsStillExist,
    InvalidCursorName,
    InvalidSavepointSpecification,
    TransactionRollback,
    SerializationFailure,
    StatementCompletionUnknown,
    #[default]
    SyntaxErrorOrAccessRuleViolation,
    InsufficientPrivilege,
    SyntaxError,
    InvalidName,
    DuplicateColumn,
    AmbiguousColumn,
    AmbiguousAlias,
    AmbiguousFunction,
    UndefinedColumn,
    UndefinedObject,
    DuplicateAlias,
    GroupingError,
    DatatypeMismatch,
    WrongObjectType,
    CannotCoerce,
    UndefinedFunction,
    UndefinedTable,
    UndefinedParameter,
    DuplicateCursor,
    DuplicatePreparedStatement,
    DuplicateTable,
    InvalidTableDefinition,
    InvalidObjectDefinition,
    InsufficientResources,
    OutOfMemory,
    TooManyConnections,
    ProgramLimitExceeded,
    ObjectNotInPrerequisiteState,
    QueryCanceled,
    AdminShutdown,
    CannotConnectNow,
    IdleSessionTimeout,
    SystemError,
    InternalError,
}

impl SqlState {
    /// The SQLSTATE of a failing row. Its reason comes from the header of a record, which has no code.
    pub fn of_failure(reason: &str) -> Self {
        const CAUSES: [(&str, SqlState); 18] = [
            ("there is no relation", SqlState::UndefinedTable),
            ("there is no type", SqlState::UndefinedObject),
            ("there is no schema", SqlState::UndefinedObject),
            ("there is no setting", SqlState::UndefinedObject),
            ("there is no privilege", SqlState::InvalidParameterValue),
            ("it is not supported", SqlState::FeatureNotSupported),
            ("division by zero", SqlState::DivisionByZero),
            ("the number is out of range", SqlState::NumericValueOutOfRange),
            ("a number has more than", SqlState::NumericValueOutOfRange),
            ("the text is not a valid date", SqlState::InvalidDatetimeFormat),
            ("the text is not a valid time", SqlState::InvalidDatetimeFormat),
            ("the text is not a valid interval", SqlState::InvalidDatetimeFormat),
            ("the text is not a valid", SqlState::InvalidTextRepresentation),
            ("the text is too long for", SqlState::StringDataRightTruncation),
            ("the step of a series", SqlState::InvalidParameterValue),
            ("a series has more than", SqlState::ProgramLimitExceeded),
            ("a subquery that is used as a value", SqlState::CardinalityViolation),
            ("the record takes too much work", SqlState::ProgramLimitExceeded),
        ];
        // The cause follows the expression in which it has happened.
        let cause = reason.rsplit(": ").next().unwrap_or(reason);
        CAUSES.iter().find(|it| cause.starts_with(it.0)).map_or(Self::DataException, |it| it.1)
    }

    /// Its five characters.
    pub fn code(self) -> &'static str {
        match self {
            Self::ProtocolViolation => "08P01",
            Self::FeatureNotSupported | Self::StaleStatement => "0A000",
            Self::CardinalityViolation => "21000",
            Self::DataException => "22000",
            Self::StringDataRightTruncation => "22001",
            Self::NumericValueOutOfRange => "22003",
            Self::InvalidDatetimeFormat => "22007",
            Self::DivisionByZero => "22012",
            Self::InvalidRowCountInLimitClause => "2201W",
            Self::InvalidRowCountInResultOffsetClause => "2201X",
            Self::CharacterNotInRepertoire => "22021",
            Self::InvalidParameterValue => "22023",
            Self::InvalidTextRepresentation => "22P02",
            Self::InvalidBinaryRepresentation => "22P03",
            Self::BadCopyFileFormat => "22P04",
            Self::NotNullViolation => "23502",
            Self::UniqueViolation => "23505",
            Self::ActiveSqlTransaction => "25001",
            Self::ReadOnlySqlTransaction => "25006",
            Self::NoActiveSqlTransaction => "25P01",
            Self::InFailedSqlTransaction => "25P02",
            Self::IdleInTransactionSessionTimeout => "25P03",
            Self::InvalidSqlStatementName => "26000",
            Self::InvalidAuthorizationSpecification => "28000",
            Self::InvalidPassword => "28P01",
            Self::DependentObjectsStillExist => "2BP01",
            Self::InvalidCursorName => "34000",
            Self::InvalidSavepointSpecification => "3B001",
            Self::TransactionRollback => "40000",
            Self::SerializationFailure => "40001",
            Self::StatementCompletionUnknown => "40003",
            Self::SyntaxErrorOrAccessRuleViolation => "42000",
            Self::InsufficientPrivilege => "42501",
            Self::SyntaxError => "42601",
            Self::InvalidName => "42602",
            Self::DuplicateColumn => "42701",
            Self::AmbiguousColumn => "42702",
            Self::AmbiguousAlias => "42P09",
            Self::AmbiguousFunction => "42725",
            Self::UndefinedColumn => "42703",
            Self::UndefinedObject => "42704",
            Self::DuplicateAlias => "42712",
            Self::GroupingError => "42803",
            Self::DatatypeMismatch => "42804",
            Self::WrongObjectType => "42809",
            Self::CannotCoerce => "42846",
            Self::UndefinedFunction => "42883",
            Self::UndefinedTable => "42P01",
            Self::UndefinedParameter => "42P02",
            Self::DuplicateCursor => "42P03",
            Self::DuplicatePreparedStatement => "42P05",
            Self::DuplicateTable => "42P07",
            Self::InvalidTableDefinition => "42P16",
            Self::InvalidObjectDefinition => "42P17",
            Self::InsufficientResources => "53000",
            Self::OutOfMemory => "53200",
            Self::TooManyConnections => "53300",
            Self::ProgramLimitExceeded => "54000",
            Self::ObjectNotInPrerequisiteState => "55000",
            Self::QueryCanceled => "57014",
            Self::AdminShutdown => "57P01",
            Self::CannotConnectNow => "57P03",
            Self::IdleSessionTimeout => "57P05",
            Self::SystemError => "58000",
            Self::InternalError => "XX000",
        }
    }
}

impl SqlError {
    /// Creates an error. Neither text ends with a full stop.
    pub fn new(span: Span, message: impl fmt::Display, help: impl fmt::Display) -> Self {
        Self {
            span,
            message: message.to_string(),
            help: help.to_string(),
            state: SqlState::default(),
        }
    }

    /// The same error with another SQLSTATE.
    #[must_use]
    pub fn with_state(self, state: SqlState) -> Self {
        Self { state, ..self }
    }

    /// The error in four lines, for a terminal: the place and the message, the line of `text` with the error,
    /// a line that underlines the word, and the help. Control characters become spaces.
    pub fn render(&self, text: &str) -> String {
        let Span { line, column, length } = self.span;
        let clean = |text: &str| text.replace(char::is_control, " ");
        let source = text.lines().nth((line as usize).saturating_sub(1)).unwrap_or_default();
        let before = (column as usize).saturating_sub(1).min(source.chars().count());
        let skipped = before.saturating_sub(CONTEXT_CHARS);
        let length = (length as usize).clamp(1, CONTEXT_CHARS);
        let shown = source.chars().skip(skipped).take(before - skipped + length + CONTEXT_CHARS);
        format!(
            "line {line}, column {column}: {}\n{line} | {}\n{} | {}{}\nhelp: {}",
            clean(&self.message),
            clean(&shown.collect::<String>()),
            " ".repeat(line.to_string().len()),
            " ".repeat(before - skipped),
            "^".repeat(length),
            clean(&self.help),
        )
    }
}

/// The candidate that `word` is most likely a misspelling of, if one is near enough.
pub(crate) fn closest<'a>(
    word: &str,
    candidates: impl IntoIterator<Item = &'a str>,
) -> Option<&'a str> {
    let word = word.to_lowercase();
    let limit = (word.len() / 3).clamp(1, 3);
    let near = candidates.into_iter().filter(|it| it.len().abs_diff(word.len()) <= limit);
    let distances = near.map(|it| (strsim::osa_distance(&word, &it.to_lowercase()), it));
    distances.min().filter(|(distance, _)| *distance <= limit).map(|(_, candidate)| candidate)
}
