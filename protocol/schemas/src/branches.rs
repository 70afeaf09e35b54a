//! What the JSON of a value does not show: the branches of its unions, and its message.
//!
//! A place in a value is a JSON Pointer (RFC 6901), such as `/items/0/price`. The empty one is the whole
//! value.

use std::collections::BTreeMap;

/// The types that [`Schema::encode_typed`](crate::Schema::encode_typed) must give to the parts of a value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Branches {
    /// By their places: full names such as `shop.Debit`, or else keywords such as `long` and `array`.
    pub names: BTreeMap<String, String>,
    /// Whether other parts may have had a branch, too. A part that fits several is then an error.
    pub is_incomplete: bool,
}

impl Branches {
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
