//! A record as a row: the types and values of its top-level fields, the same for all formats.

use std::collections::BTreeMap;

/// What makes a record of another version a record of the reader's.
/// See [`Schema::resolve`](crate::Schema::resolve).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Resolution {
    /// The reader's names of the fields that the writer calls otherwise, by the writer's names.
    pub renamed: BTreeMap<String, String>,
    /// The fields that the writer lacks, each with its default in JSON. Null is not listed.
    pub defaults: Vec<(String, String)>,
    /// The types in those defaults, in the form of [`Schema::types_for`](crate::Schema::types_for).
    pub types: BTreeMap<String, String>,
}

/// A field of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Column {
    /// As the schema spells it.
    pub name: String,
    /// The type of the values that are not null.
    pub ty: Type,
    /// Whether it can be null or absent.
    pub nullable: bool,
}

/// The type of a [`Column`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Type {
    /// True or false.
    Boolean,
    /// A signed integer of 32 bits.
    Int,
    /// A signed integer of 64 bits.
    Long,
    /// A float of 32 bits.
    Float,
    /// A float of 64 bits.
    Double,
    /// An exact number.
    Decimal {
        /// The most digits.
        precision: u32,
        /// How many of them follow the point.
        scale: u32,
    },
    /// Also enums and UUIDs.
    Text,
    /// Of any or of a fixed length.
    Bytes,
    /// A day without a time zone.
    Date,
    /// A time of day.
    Time,
    /// An instant. A local timestamp counts as one in UTC.
    Timestamp,
    /// Items of one type, which may be null.
    Array(Box<Type>),
    /// Values of one type, which may be null, by keys that are texts.
    Map(Box<Type>),
    /// Named fields.
    Record(Vec<Column>),
    /// Any JSON: a union of several types, a recursive type, or one that is too large to spell out.
    Any,
}

/// The value of a top-level field, as [`Schema::read_fields`](crate::Schema::read_fields) gives it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Value<'a> {
    /// Null or absent.
    Null,
    /// Of [`Type::Boolean`].
    Boolean(bool),
    /// Of [`Type::Int`] and [`Type::Long`].
    Integer(i64),
    /// Of [`Type::Float`] and [`Type::Double`]. A float of 32 bits has the value that its JSON has.
    Float(f64),
    /// Of [`Type::Decimal`]: `unscaled / 10^scale`. One that does not fit is a [`Value::Json`].
    Decimal {
        /// The digits.
        unscaled: i128,
        /// How many of them follow the point.
        scale: u32,
    },
    /// Of [`Type::Text`].
    Text(&'a str),
    /// Of [`Type::Bytes`].
    Bytes(&'a [u8]),
    /// Days since 1970-01-01.
    Date(i32),
    /// Nanoseconds since midnight.
    Time(i64),
    /// Nanoseconds since 1970-01-01T00:00:00Z.
    Timestamp(i128),
    /// An array, a map or a record, as JSON in UTF-8. A column of [`Type::Any`] has this, or any
    /// of the others.
    Json(&'a [u8]),
}
