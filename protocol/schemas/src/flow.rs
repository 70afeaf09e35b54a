//! Describes how a part of an input reaches a result as plain JSON, without its [branches](crate::Branches).

use crate::limits::Budget;
use crate::versions::FieldName;
use crate::{Resolution, Schema};

/// The type with which a float that is not finite is visited. Its JSON is a string.
pub(crate) const NOT_FINITE: &str = "NaN or Infinity";

/// A step from a value to the values in it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// The field or the key with this name. In a result, it can also be the tag of a branch.
    Field(String),
    /// The items of an array.
    Item,
    /// Any field, key or item.
    Any,
    /// The only key of an object, which is computed. In a union, it is the tag of a branch.
    Tag,
    /// Any number of steps, or none.
    Deep,
    /// What the text of a key shows: the only field of a record, or else the value itself.
    Key,
}

/// The values at one place of an input can appear at one place of a result.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
#[allow(clippy::struct_excessive_bools, reason = "independent facts of a flow")]
pub struct Flow {
    /// The place in the input.
    pub from: Vec<Step>,
    /// The place in the result.
    pub to: Vec<Step>,
    /// The only type that passes, if a condition tests it.
    pub only: Option<String>,
    /// The fields of the value that are replaced.
    pub except: Vec<String>,
    /// Whether only objects and arrays pass, and can gain or lose members.
    pub is_edited: bool,
    /// Whether it passes a worker, which may return it or anything else.
    pub is_echo: bool,
    /// Whether the result is the text of a key, in which a string has no quotes.
    pub is_text: bool,
    /// Whether it passes a `_key`, which makes a string of any value.
    pub is_quoted: bool,
    /// Whether a top-level field passes as a value of SQL, whose times have only microseconds.
    pub cuts_times: bool,
}

/// A type of an input's field whose values could be written as another type.
#[derive(Debug, Clone)]
pub struct Loss {
    pub(crate) owner: String,
    pub(crate) field: String,
    pub(crate) type_name: String,
    /// What would happen.
    pub problem: String,
    /// How to avoid it.
    pub remedy: String,
}

impl Loss {
    pub(crate) fn applies_to(&self, field: FieldName<'_>, type_name: Option<&str>) -> bool {
        field == (&self.owner, &self.field) && type_name == Some(&self.type_name)
    }
}

impl Flow {
    /// The first type of `source` whose ordinary values could become another type in `target`.
    pub fn loss(&self, source: &Schema, target: &Schema, budget: &mut Budget) -> Option<Loss> {
        let all = target.avro()?.losses(source.avro()?, self, &|_| false, budget);
        all.into_iter().find(|it| it.type_name != NOT_FINITE)
    }

    /// Whether a time in the top-level field `name` reaches the result without its nanoseconds.
    pub fn cuts(&self, name: &str) -> bool {
        let is_named = |(at, step): (usize, &Step)| {
            *step == Step::Deep || at == 0 && matches!(step, Step::Field(own) if own == name)
        };
        self.cuts_times && !self.is_edited && self.from.iter().enumerate().all(is_named)
    }

    /// The flow with the names that another version has for its top-level fields.
    pub(crate) fn in_version(&self, resolution: Option<&Resolution>) -> Self {
        let mut flow = self.clone();
        if let (Some(Step::Field(name)), Some(resolution)) = (flow.from.first_mut(), resolution)
            && let Some((theirs, _)) = resolution.renamed.iter().find(|it| it.1 == name)
        {
            name.clone_from(theirs);
        }
        flow
    }
}
