//! Counts of the JSON types that the fields of a task's inputs have.

use serde::{Deserialize, Serialize};

/// A field of the JSON objects in a topic.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct InputField {
    /// The topic.
    pub topic: String,
    /// The name of the field.
    pub name: String,
}

/// The type of a JSON value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
#[serde(rename_all = "lowercase")]
pub enum JsonType {
    /// `null`, or a missing field.
    Null,
    /// `true` or `false`.
    Boolean,
    /// A number.
    Number,
    /// A string.
    Text,
    /// An array.
    Array,
    /// An object.
    Object,
}

impl JsonType {
    /// All types, in their order.
    pub const ALL: [Self; 6] =
        [Self::Null, Self::Boolean, Self::Number, Self::Text, Self::Array, Self::Object];

    /// Its name in a status, such as `text`.
    pub fn name(self) -> &'static str {
        ["null", "boolean", "number", "text", "array", "object"][self as usize]
    }
}

/// How often a field has had each type.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct TypeCounts([u64; JsonType::ALL.len()]);

impl TypeCounts {
    /// Counts one value.
    #[inline]
    pub fn count(&mut self, kind: JsonType) {
        self.0[kind as usize] += 1;
    }

    /// The number of values of a type.
    pub fn of(&self, kind: JsonType) -> u64 {
        self.0[kind as usize]
    }

    pub(crate) fn total(&self) -> u64 {
        self.0.iter().sum()
    }

    /// Moves these counts to `sum`.
    pub(crate) fn drain_to(&mut self, sum: &mut Self) {
        sum.0.iter_mut().zip(std::mem::take(self).0).for_each(|(sum, count)| *sum += count);
    }
}
