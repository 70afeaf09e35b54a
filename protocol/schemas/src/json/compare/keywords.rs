//! Confluent's rules for the keywords of each type. The kinds have its names.

use super::shape::{Part, Shape};
use super::{Compared, Comparison, Grade, Note};
use crate::json::canonical;
use crate::json::graph::{ArrayRules, Bounds, LIMITS, NodeId, ObjectRules, Types, find};
use crate::json::number::Number;
use crate::json::pattern::{Pattern, PatternError};
use crate::limits::Exhausted;

/// A keyword, and the kinds for when the reader adds it and when it makes it stricter.
type Limit = (&'static str, &'static str, &'static str);

const LENGTH: [Limit; 2] = [
    ("minLength", "MIN_LENGTH_ADDED", "MIN_LENGTH_INCREASED"),
    ("maxLength", "MAX_LENGTH_ADDED", "MAX_LENGTH_DECREASED"),
];
const ITEMS: [Limit; 2] = [
    ("minItems", "MIN_ITEMS_ADDED", "MIN_ITEMS_INCREASED"),
    ("maxItems", "MAX_ITEMS_ADDED", "MAX_ITEMS_DECREASED"),
];
const CONTAINS: [Limit; 2] = [
    ("minContains", "MIN_CONTAINS_ADDED", "MIN_CONTAINS_INCREASED"),
    ("maxContains", "MAX_CONTAINS_ADDED", "MAX_CONTAINS_DECREASED"),
];
const PROPERTIES: [Limit; 2] = [
    ("minProperties", "MIN_PROPERTIES_ADDED", "MIN_PROPERTIES_INCREASED"),
    ("maxProperties", "MAX_PROPERTIES_ADDED", "MAX_PROPERTIES_DECREASED"),
];
const NUMBERS: [Limit; 4] = [
    (LIMITS[0], "MINIMUM_ADDED", "MINIMUM_INCREASED"),
    (LIMITS[1], "MAXIMUM_ADDED", "MAXIMUM_DECREASED"),
    (LIMITS[2], "EXCLUSIVE_MINIMUM_ADDED", "EXCLUSIVE_MINIMUM_INCREASED"),
    (LIMITS[3], "EXCLUSIVE_MAXIMUM_ADDED", "EXCLUSIVE_MAXIMUM_DECREASED"),
];
const MULTIPLE: Limit = ("multipleOf", "MULTIPLE_OF_ADDED", "MULTIPLE_OF_CHANGED");
const PATTERN: Limit = ("pattern", "PATTERN_ADDED", "PATTERN_CHANGED");
const UNIQUE: Limit = ("uniqueItems", "UNIQUE_ITEMS_ADDED", "UNIQUE_ITEMS_ADDED");

/// A keyword for the remaining children, and the kinds for when the reader forbids them and when it
/// constrains them.
type Remainder = (&'static str, &'static str, &'static str);

const ADDITIONAL_ITEMS: Remainder =
    ("additionalItems", "ADDITIONAL_ITEMS_REMOVED", "ADDITIONAL_ITEMS_NARROWED");
const UNEVALUATED_ITEMS: Remainder =
    ("unevaluatedItems", "UNEVALUATED_ITEMS_REMOVED", "UNEVALUATED_ITEMS_NARROWED");
const ADDITIONAL_PROPERTIES: Remainder =
    ("additionalProperties", "ADDITIONAL_PROPERTIES_REMOVED", "ADDITIONAL_PROPERTIES_NARROWED");
const UNEVALUATED_PROPERTIES: Remainder =
    ("unevaluatedProperties", "UNEVALUATED_PROPERTIES_REMOVED", "UNEVALUATED_PROPERTIES_NARROWED");

/// What an array or object allows where it declares nothing: its content model.
#[derive(Clone, Copy, PartialEq)]
enum Content<'a> {
    Open,
    Partial(Shape<'a>),
    Closed,
}

impl<'a> Content<'a> {
    /// Of one keyword. Only `true` counts as open, `{}` does not.
    fn of(parent: Shape<'a>, keyword: Option<NodeId>) -> Self {
        match keyword.map(|id| (id, parent.graph[id].literal)) {
            None | Some((_, Some(true))) => Self::Open,
            Some((_, Some(false))) => Self::Closed,
            Some((id, None)) => Self::Partial(parent.child(id)),
        }
    }

    fn of_both(parent: Shape<'a>, additional: Option<NodeId>, unevaluated: Option<NodeId>) -> Self {
        match (Self::of(parent, additional), Self::of(parent, unevaluated)) {
            (Self::Open, Self::Partial(shape)) if shape.part == Part::Any => Self::Open,
            (Self::Open, content) | (content, _) => content,
        }
    }
}

impl<'a> Comparison<'a> {
    pub(super) fn types(&mut self, writer: Shape<'a>, reader: Shape<'a>) {
        let note = Note {
            kind: "TYPE_NARROWED",
            at: (reader, &["type"]),
            sentence: format_args!("the writer has {writer}, and the reader accepts only {reader}"),
            remedy: "keep the wider type",
        };
        if reader.part == Part::Typed(Types::INTEGER) && writer.part != reader.part {
            self.reject(note);
        } else if let (Part::Untyped(_), Part::Typed(types)) = (writer.part, reader.part)
            && writer.node.possible.without(types) != Types::NONE
        {
            self.warn(Note { kind: "UNCHECKED_TYPE_ADDED", ..note });
        }
    }

    pub(super) fn values(&mut self, writer: Shape<'a>, reader: Shape<'a>) -> Compared {
        let mut work = 0;
        let (keyword, lost) = if reader.part == Part::Enum {
            let mut values = writer.node.values.iter().flatten().map(|index| writer.value(*index));
            ("enum", values.find(|value| !reader.graph.enumerates(reader.node, *value, &mut work)))
        } else {
            let both = writer.node.constant.zip(reader.node.constant);
            let both = both.map(|(ours, theirs)| (writer.value(ours), reader.value(theirs)));
            ("const", both.filter(|it| it.0.order(it.1, &mut work).is_ne()).map(|it| it.0))
        };
        self.budget.spend(work / 4)?;
        if let Some(lost) = lost {
            self.budget.spend(lost.text().len() / 16)?;
            let lost = canonical::text(lost);
            self.reject(Note {
                kind: if keyword == "enum" { "ENUM_ARRAY_NARROWED" } else { "ENUM_ARRAY_CHANGED" },
                at: (reader, &[keyword]),
                sentence: format_args!("the writer allows {lost:.100}, and the reader does not"),
                remedy: "keep the value",
            });
        }
        Ok(())
    }

    pub(super) fn negations(&mut self, writer: Shape<'a>, reader: Shape<'a>) -> Compared {
        let note = Note {
            kind: "NOT_TYPE_EXTENDED",
            at: (reader, &["not"]),
            sentence: format_args!("the reader may exclude more values than the writer"),
            remedy: "exclude the same values, or fewer",
        };
        match self
            .grade(reader.child_or_any(reader.node.not), writer.child_or_any(writer.node.not))?
        {
            Grade::Compatible => {}
            Grade::Doubtful => self.warn(Note { kind: "UNCHECKED_NOT", ..note }),
            Grade::Incompatible => self.reject(note),
        }
        Ok(())
    }

    pub(super) fn numbers(&mut self, writer: Shape<'a>, reader: Shape<'a>) -> Compared {
        let (Some(ours), Some(theirs)) = (&writer.node.number, &reader.node.number) else {
            return Ok(());
        };
        for (position, limit) in NUMBERS.into_iter().enumerate() {
            let Some(new) = theirs.limits[position].map(|it| reader.value(it)) else { continue };
            let mut work = 0;
            let order = ours.limits[position].map(|old| new.order(writer.value(old), &mut work));
            self.budget.spend(work)?;
            let is_stricter =
                order.map(|it| if position % 2 == 0 { it.is_gt() } else { it.is_lt() });
            self.limit(reader, limit, is_stricter);
            if order.is_some_and(std::cmp::Ordering::is_eq)
                && theirs.is_exclusive.get(position) > ours.is_exclusive.get(position)
            {
                self.unchecked(reader, LIMITS[position + 2]);
            }
        }
        if let Some(new) = theirs.multiple_of.map(|it| reader.value(it).text()) {
            let old = ours.multiple_of.map(|it| writer.value(it).text());
            self.budget.spend(new.len() + old.map_or(0, str::len))?;
            self.limit(
                reader,
                MULTIPLE,
                old.map(|it| !Number::new(it).is_multiple_of(Number::new(new))),
            );
        }
        Ok(())
    }

    pub(super) fn strings(&mut self, writer: Shape<'a>, reader: Shape<'a>) -> Compared {
        let (Some(ours), Some(theirs)) = (&writer.node.string, &reader.node.string) else {
            return Ok(());
        };
        self.bounds(reader, LENGTH, ours.length, theirs.length);
        if let Some(new) = &theirs.pattern {
            self.budget.spend(new.text.len() / 64)?;
            self.limit(reader, PATTERN, ours.pattern.as_ref().map(|old| old.text != new.text));
        }
        Ok(())
    }

    fn bounds(&mut self, reader: Shape<'a>, [min, max]: [Limit; 2], ours: Bounds, theirs: Bounds) {
        if let Some(new) = theirs.min {
            self.limit(reader, min, ours.min.map(|old| new > old));
        }
        if let Some(new) = theirs.max {
            self.limit(reader, max, ours.max.map(|old| new < old));
        }
    }

    /// For a keyword that the reader has. `is_stricter` is `None` if the writer lacks it.
    fn limit(
        &mut self,
        reader: Shape<'a>,
        (keyword, added, changed): Limit,
        is_stricter: Option<bool>,
    ) {
        let (kind, sentence, remedy) = match is_stricter {
            None => (added, "only the reader has this constraint", "remove it"),
            Some(true) => (
                changed,
                "the reader may reject values that the writer allows",
                "keep the writer's value",
            ),
            Some(false) => return,
        };
        self.reject(Note {
            kind,
            at: (reader, &[keyword]),
            sentence: format_args!("{sentence}"),
            remedy,
        });
    }

    fn remainder(
        &mut self,
        (keyword, removed, narrowed): Remainder,
        (writer, ours): (Shape<'a>, Option<NodeId>),
        (reader, theirs): (Shape<'a>, Option<NodeId>),
    ) -> Compared {
        let (kind, verb) = match (Content::of(writer, ours), Content::of(reader, theirs)) {
            (Content::Closed, _) | (_, Content::Open) => return Ok(()),
            (Content::Partial(ours), Content::Partial(theirs)) => {
                return self.include(ours, theirs);
            }
            (_, Content::Closed) => (removed, "forbids"),
            (Content::Open, Content::Partial(_)) => (narrowed, "constrains"),
        };
        self.reject(Note {
            kind,
            at: (reader, &[keyword]),
            sentence: format_args!("the reader {verb} undeclared content that the writer allows"),
            remedy: "keep the writer's value, or set the compatibility level to NONE for this change",
        });
        Ok(())
    }

    pub(super) fn arrays(&mut self, writer: Shape<'a>, reader: Shape<'a>) -> Compared {
        let (Some(ours), Some(theirs)) = (&writer.node.array, &reader.node.array) else {
            return Ok(());
        };
        match (ours.items, theirs.items) {
            (Some(old), Some(new)) => self.include(writer.child(old), reader.child(new))?,
            (None, Some(_)) => self.limit(reader, ("items", "SCHEMA_ADDED", "SCHEMA_ADDED"), None),
            (_, None) => {}
        }
        self.tuples((writer, ours), (reader, theirs))?;
        self.remainder(ADDITIONAL_ITEMS, (writer, ours.additional), (reader, theirs.additional))?;
        self.remainder(
            UNEVALUATED_ITEMS,
            (writer, ours.unevaluated),
            (reader, theirs.unevaluated),
        )?;
        self.bounds(reader, ITEMS, ours.count, theirs.count);
        self.bounds(reader, CONTAINS, ours.contained, theirs.contained);
        if theirs.is_unique && !ours.is_unique {
            self.limit(reader, UNIQUE, None);
        }
        self.unchecked_items((writer, ours), (reader, theirs))
    }

    fn tuples(
        &mut self,
        (writer, ours): (Shape<'a>, &ArrayRules),
        (reader, theirs): (Shape<'a>, &ArrayRules),
    ) -> Compared {
        for position in 0..ours.prefix.len().max(theirs.prefix.len()) {
            self.budget.spend(1)?;
            let item = |parent: Shape<'a>, rules: &ArrayRules| match rules.prefix.get(position) {
                Some(id) => Content::Partial(parent.child(*id)),
                None => Content::of_both(parent, rules.additional, rules.unevaluated),
            };
            match (item(writer, ours), item(reader, theirs)) {
                (Content::Partial(old), Content::Partial(new)) => self.include(old, new)?,
                (Content::Open, Content::Partial(new)) if new.part != Part::Any => self.reject(Note {
                    kind: "ITEM_ADDED_TO_OPEN_CONTENT_MODEL",
                    at: (new, &[]),
                    sentence: format_args!("only the reader declares item {position}, and the writer's open array may have any value there"),
                    remedy: "close the array in all versions, or set the compatibility level to NONE",
                }),
                (Content::Partial(old), Content::Closed) if old.part != Part::Never => self.reject(Note {
                    kind: "ITEM_REMOVED_FROM_CLOSED_CONTENT_MODEL",
                    at: (old, &[]),
                    sentence: format_args!("the writer has item {position}, and the reader's closed array does not"),
                    remedy: "keep the item",
                }),
                _ => {}
            }
        }
        Ok(())
    }

    pub(super) fn objects(&mut self, writer: Shape<'a>, reader: Shape<'a>) -> Compared {
        let (Some(ours), Some(theirs)) = (&writer.node.object, &reader.node.object) else {
            return Ok(());
        };
        for (name, old) in &ours.properties {
            self.spend_on(name)?;
            if theirs.property(name).is_none() {
                self.removed(name, writer.child(*old), (reader, theirs))?;
            }
        }
        for (name, new) in &theirs.properties {
            self.spend_on(name)?;
            match ours.property(name) {
                Some(old) => self.include(writer.child(old), reader.child(*new))?,
                None => self.added(name, reader.child(*new), (writer, ours), reader)?,
            }
        }
        self.required((writer, ours), (reader, theirs))?;
        self.dependencies((writer, ours), (reader, theirs))?;
        self.remainder(
            ADDITIONAL_PROPERTIES,
            (writer, ours.additional),
            (reader, theirs.additional),
        )?;
        self.remainder(
            UNEVALUATED_PROPERTIES,
            (writer, ours.unevaluated),
            (reader, theirs.unevaluated),
        )?;
        self.bounds(reader, PROPERTIES, ours.count, theirs.count);
        self.unchecked_properties((writer, ours), (reader, theirs))
    }

    pub(super) fn spend_on(&mut self, name: &str) -> Compared {
        self.budget.spend(1 + name.len() / 32)
    }

    /// `None` if the pattern is not supported.
    pub(super) fn is_match(&mut self, pattern: &Pattern, name: &str) -> Compared<Option<bool>> {
        self.budget.spend(1)?;
        match pattern.is_match(name, &mut self.memory, &mut self.budget) {
            Err(PatternError::Exhausted) => Err(Exhausted),
            outcome => Ok(outcome.ok()),
        }
    }

    /// For a name that `properties` lacks. An object with patterns never counts as open.
    fn content(
        &mut self,
        name: &str,
        parent: Shape<'a>,
        rules: &ObjectRules,
    ) -> Compared<Content<'a>> {
        for (pattern, schema) in &rules.patterns {
            if self.is_match(pattern, name)? == Some(true) {
                return Ok(Content::Partial(parent.child(*schema)));
            }
        }
        let content = Content::of_both(parent, rules.additional, rules.unevaluated);
        Ok(if content == Content::Open && !rules.patterns.is_empty() {
            Content::Closed
        } else {
            content
        })
    }

    fn removed(
        &mut self,
        name: &str,
        old: Shape<'a>,
        (reader, theirs): (Shape<'a>, &ObjectRules),
    ) -> Compared {
        match self.content(name, reader, theirs)? {
            Content::Partial(new) => self.include(old, new)?,
            Content::Closed if old.part != Part::Never => self.reject(Note {
                kind: "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL",
                at: (reader, &["properties", name]),
                sentence: format_args!(
                    "the writer has \"{name:.100}\", and the reader's closed object does not"
                ),
                remedy: "keep the property, and make it optional",
            }),
            Content::Open | Content::Closed => {}
        }
        Ok(())
    }

    fn added(
        &mut self,
        name: &str,
        new: Shape<'a>,
        (writer, ours): (Shape<'a>, &ObjectRules),
        reader: Shape<'a>,
    ) -> Compared {
        match self.content(name, writer, ours)? {
            Content::Partial(old) => self.include(old, new)?,
            Content::Open if new.part != Part::Any => self.reject(Note {
                kind: "PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL",
                at: (reader, &["properties", name]),
                sentence: format_args!("only the reader declares \"{name:.100}\", and the writer's open object may have any value there"),
                remedy: "close the object with \"additionalProperties\": false in all versions, or set the compatibility level to NONE",
            }),
            Content::Open | Content::Closed => {}
        }
        Ok(())
    }

    fn required(
        &mut self,
        (writer, ours): (Shape<'a>, &ObjectRules),
        (reader, theirs): (Shape<'a>, &ObjectRules),
    ) -> Compared {
        for name in &theirs.required {
            self.spend_on(name)?;
            if ours.requires(name) {
                continue;
            }
            let declared = theirs.property(name).map(|id| reader.graph.json(&reader.graph[id]));
            let kind = match ours.property(name) {
                _ if declared.is_none_or(|schema| schema.get("default").is_some()) => None,
                Some(_) => Some("REQUIRED_ATTRIBUTE_ADDED"),
                None if self.content(name, writer, ours)? == Content::Open => None,
                None => Some("REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL"),
            };
            let note = Note {
                kind: kind.unwrap_or("UNCHECKED_REQUIRED"),
                at: (reader, &["required"]),
                sentence: format_args!(
                    "the reader requires \"{name:.100}\", and the writer may omit it"
                ),
                remedy: match kind {
                    Some(_) => "make it optional, or give it a default",
                    None => "make it optional, unless all consumers fill in a default",
                },
            };
            if kind.is_some() { self.reject(note) } else { self.warn(note) }
        }
        Ok(())
    }

    fn dependencies(
        &mut self,
        (writer, ours): (Shape<'a>, &ObjectRules),
        (reader, theirs): (Shape<'a>, &ObjectRules),
    ) -> Compared {
        for (name, names) in &theirs.dependent_required {
            names.iter().chain([name]).try_for_each(|name| self.spend_on(name))?;
            let old = find(&ours.dependent_required, name);
            if let Some(new) =
                names.iter().find(|it| old.is_none_or(|old| old.binary_search(it).is_err()))
            {
                self.reject(Note {
                    kind: if old.is_some() {
                        "DEPENDENCY_ARRAY_EXTENDED"
                    } else {
                        "DEPENDENCY_ARRAY_ADDED"
                    },
                    at: (reader, &[]),
                    sentence: format_args!(
                        "only the reader requires \"{new:.100}\" together with \"{name:.100}\""
                    ),
                    remedy: "remove the dependency",
                });
            }
        }
        for (name, new) in &theirs.dependent_schemas {
            self.spend_on(name)?;
            match find(&ours.dependent_schemas, name) {
                Some(old) => self.include(writer.child(*old), reader.child(*new))?,
                None => self.reject(Note {
                    kind: "DEPENDENCY_SCHEMA_ADDED",
                    at: (reader, &[]),
                    sentence: format_args!(
                        "only the reader has a schema that depends on \"{name:.100}\""
                    ),
                    remedy: "remove the dependency",
                }),
            }
        }
        Ok(())
    }
}
