//! What can be wrong with a schema, and with a value.

use std::fmt;

use crate::limits::{MAX_DEPTH, MAX_IMPORTED_BYTES, MAX_JSON_BYTES, MAX_SCHEMA_BYTES};

/// Why a schema cannot be parsed, compared or defined.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SchemaError {
    /// The text is not a schema of its format. The sentence says where and why.
    #[error("{0}")]
    Invalid(String),
    /// The text, or all texts together, exceed the [`limits`](crate::limits).
    #[error(
        "the schema is larger than {} MiB, or than {} MiB with its references",
        MAX_SCHEMA_BYTES >> 20,
        MAX_IMPORTED_BYTES >> 20
    )]
    TooLarge,
    /// Types are nested deeper than [`MAX_DEPTH`].
    #[error("the schema is nested more than {MAX_DEPTH} levels deep")]
    TooDeep,
    /// The budget of work is used up. After a comparison, the result is unknown.
    #[error("the schema is too complex to analyze")]
    TooComplex,
}

impl SchemaError {
    pub(crate) fn invalid(sentence: impl Into<String>) -> Self {
        Self::Invalid(sentence.into())
    }
}

/// Why a payload or a JSON document does not match its schema.
///
/// It prints as `field items[2].price: expected a number, found a string`, or as the reason alone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataError(Box<Details>);

/// Boxed, so that the results on the hot path fit into registers.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Details {
    path: String,
    reason: String,
}

impl DataError {
    /// An error of the whole value. Callers add the path while they return.
    #[cold]
    pub fn new(reason: impl Into<String>) -> Self {
        Self(Box::new(Details { path: String::new(), reason: reason.into() }))
    }

    #[cold]
    pub(crate) fn too_deep() -> Self {
        Self::new(format!("is nested more than {MAX_DEPTH} levels deep"))
    }

    #[cold]
    pub(crate) fn too_large() -> Self {
        Self::new(format!("is larger than {} MiB as JSON", MAX_JSON_BYTES >> 20))
    }

    /// Puts the name of a field, or the key of a map, in front of the path.
    #[cold]
    #[must_use]
    pub fn in_field(self, name: &str) -> Self {
        self.inside(&excerpt(name))
    }

    /// Puts the index of an item in front of the path.
    #[cold]
    #[must_use]
    pub fn in_item(self, index: usize) -> Self {
        self.inside(&format!("[{index}]"))
    }

    fn inside(mut self, step: &str) -> Self {
        let path = &mut self.0.path;
        if !path.is_empty() && !path.starts_with('[') {
            path.insert(0, '.');
        }
        path.insert_str(0, step);
        self
    }

    /// Where the error is, such as `items[2].price`. Empty for the whole value.
    pub fn path(&self) -> &str {
        &self.0.path
    }

    /// What is wrong there.
    pub fn reason(&self) -> &str {
        &self.0.reason
    }
}

impl fmt::Display for DataError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.path() {
            "" => f.write_str(self.reason()),
            path => write!(f, "field {path}: {}", self.reason()),
        }
    }
}

impl std::error::Error for DataError {}

/// The beginning of a client's text, short enough for a message.
pub(crate) fn excerpt(text: &str) -> String {
    match text.char_indices().nth(100) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

/// `; did you mean "amount"?` if one of `known` is similar to `name`, else nothing.
pub(crate) fn suggestion<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    let comparable = |other: &&str| other.len() <= 64 && other.len().abs_diff(name.len()) <= 2;
    let distances = known.into_iter().filter(comparable).take(256);
    match distances.map(|other| (strsim::osa_distance(name, other), other)).min() {
        Some((distance, other)) if distance <= 2 && distance < name.len() => {
            format!("; did you mean \"{other}\"?")
        }
        _ => String::new(),
    }
}
