//! The result of comparing two schemas.

use std::fmt;

/// A report lists at most this many problems, and as many warnings.
pub(crate) const MAX_DIFFERENCES: usize = 50;

/// Whether one schema, the *reader*, can read all that another one, the *writer*, describes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CompatibilityReport {
    /// What the reader cannot read. Empty if it is compatible.
    pub problems: Vec<Difference>,
    /// What it reads with another meaning, such as a timestamp in another unit. In JSON Schema: what
    /// it may reject, although the change is compatible under Confluent's rules.
    pub warnings: Vec<Difference>,
}

impl CompatibilityReport {
    /// Whether there is no problem. Warnings do not count.
    pub fn is_compatible(&self) -> bool {
        self.problems.is_empty()
    }

    pub(crate) fn add_problem(&mut self, difference: Difference) {
        if self.problems.len() < MAX_DIFFERENCES {
            self.problems.push(difference);
        }
    }

    pub(crate) fn add_warning(&mut self, difference: Difference) {
        if self.warnings.len() < MAX_DIFFERENCES {
            self.warnings.push(difference);
        }
    }
}

/// One difference between two schemas. It prints as `path: sentence; remedy`.
///
/// The texts say "reader" and "writer", because only the caller knows which one is the new schema.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// Confluent's name for the kind, such as `READER_FIELD_MISSING_DEFAULT_VALUE`.
    pub kind: &'static str,
    /// Where it is, such as `Order.items[].price`.
    pub path: String,
    /// What differs. Lower case, without a period.
    pub sentence: String,
    /// What to change, such as `give the field a default`.
    pub remedy: String,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.path.is_empty() {
            write!(f, "{}: ", self.path)?;
        }
        write!(f, "{}; {}", self.sentence, self.remedy)
    }
}
