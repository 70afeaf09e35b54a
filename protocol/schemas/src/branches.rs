//! What the JSON of a value does not show: the branches of its unions, and its message.
//!
//! A place in a value is a JSON Pointer (RFC 6901), such as `/items/0/price`. The empty one is the whole
//! value.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::Rounding;

/// What [`Schema::types_for`](crate::Schema::types_for) puts before a type that is the only one of its place.
pub(crate) const SOLE: &str = "?";

/// The records among the branches of one union: the names of their fields, by their full names.
pub type UnionRecords = BTreeMap<String, BTreeSet<String>>;

/// The types that [`Schema::encode_typed`](crate::Schema::encode_typed) must give to the parts of a value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Branches {
    /// By their places: full names such as `shop.Debit`, or else keywords such as `long` and `array`.
    pub names: BTreeMap<String, String>,
    /// The same for values whose schema has no other type at their place, except null. Such a type selects
    /// the branch of a union. Where the target has no choice either, the value only has to fit.
    pub sole: BTreeMap<String, String>,
    /// The places of parts whose branches were lost. A value in them is an error if it is the JSON of
    /// several branches, as `5` is of `int` and `long`.
    pub lost: Vec<String>,
    /// The unions from which those parts may come. A value is an error if it would become one of their
    /// records, and has the fields of another.
    pub sources: Option<Arc<[UnionRecords]>>,
    /// Whether a float in those parts may have lost its point, as 5.0 does when it becomes a number of SQL.
    pub has_trimmed_floats: bool,
    /// Whether any other value that fits two named types becomes the first, as in release 1.0. Then a
    /// namespace may also change, and a union may lack a [sole](Self::sole) type.
    pub takes_first: bool,
    /// How the numbers of each top-level field become floats. The empty name stands for all other values.
    /// The default is the nearest float.
    pub rounding: Option<Arc<BTreeMap<String, Rounding>>>,
}

impl Branches {
    /// For a value that was decoded, and of which only the JSON is left.
    pub fn all_lost() -> Self {
        Self { lost: vec![String::new()], ..Self::default() }
    }

    /// Adds an entry of [`Schema::types_for`](crate::Schema::types_for).
    pub fn insert(&mut self, place: String, name: &str) {
        match name.strip_prefix(SOLE) {
            Some(name) => self.sole.insert(place, name.to_owned()),
            None => self.names.insert(place, name.to_owned()),
        };
    }

    pub(crate) fn rounding_of(&self, field: &str) -> Rounding {
        let own = self.rounding.as_ref().and_then(|all| all.get(field).or_else(|| all.get("")));
        own.copied().unwrap_or(Rounding::Nearest)
    }

    /// Appends the name of a field, the key of a map or the index of an item to a place.
    pub fn descend(place: &mut String, step: &str) {
        place.push('/');
        for character in step.chars() {
            match character {
                '~' => place.push_str("~0"),
                '/' => place.push_str("~1"),
                other => place.push(other),
            }
        }
    }

    /// The rest of `place` after `outer`, if it is that place or inside it.
    pub fn within<'p>(place: &'p str, outer: &str) -> Option<&'p str> {
        place.strip_prefix(outer).filter(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}
