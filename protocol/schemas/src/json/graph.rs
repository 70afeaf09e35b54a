//! A compiled schema: one node for each subschema that the root can reach, in the same form for all
//! drafts. References can form cycles.

use std::fmt::{self, Write};
use std::ops::{BitAnd, BitOr, Index};
use std::sync::Arc;

use super::document::{Document, Element, Kind, Step};
use super::pattern::Pattern;
use crate::error::excerpt;

#[derive(Debug)]
pub(super) struct Graph {
    /// The schema itself is the first.
    pub(super) sources: Vec<Source>,
    /// The root is the first.
    pub(super) nodes: Vec<Node>,
    /// For each name of a dynamic anchor: the resources that have it, in ascending order, and where.
    pub(super) dynamic_anchors: Vec<Vec<(usize, NodeId)>>,
}

/// The text of the schema, or of an import.
#[derive(Debug)]
pub(super) struct Source {
    /// Empty for the schema itself.
    pub(super) name: String,
    pub(super) document: Document,
}

/// A value in one of the sources.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Place {
    pub(super) source: usize,
    pub(super) index: u32,
}

impl Place {
    pub(super) fn json(self, sources: &[Source]) -> Element<'_> {
        sources[self.source].document.at(self.index)
    }

    /// The place of another value of the same source.
    pub(super) fn with(self, value: Element<'_>) -> Self {
        Self { index: value.index, ..self }
    }

    /// For messages: `#/properties/price`, or `money.json#/required`.
    pub(super) fn pointer(self, sources: &[Source]) -> String {
        let mut pointer = excerpt(&sources[self.source].name) + "#";
        for step in self.json(sources).path() {
            _ = match step {
                Step::Item(index) => write!(pointer, "/{index}"),
                Step::Member(name) => write!(pointer, "/{}", pointer_step(name)),
            };
        }
        pointer
    }
}

/// A name as a step of a JSON pointer in a message.
pub(super) fn pointer_step(name: &str) -> String {
    excerpt(name).replace('~', "~0").replace('/', "~1")
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct NodeId(pub(super) u32);

impl Graph {
    pub(super) const ROOT: NodeId = NodeId(0);

    /// The memory of the nodes and the documents, without that of the nodes' rules.
    pub(super) fn bytes(&self) -> usize {
        let documents: usize = self.sources.iter().map(|it| it.document.index_bytes()).sum();
        documents + self.nodes.capacity() * size_of::<Node>()
    }

    pub(super) fn root_json(&self) -> Element<'_> {
        self.sources[0].document.root()
    }

    /// The subschema as it is written.
    pub(super) fn json(&self, node: &Node) -> Element<'_> {
        node.place.json(&self.sources)
    }

    /// A value that one of the node's keywords has.
    pub(super) fn value(&self, node: &Node, index: u32) -> Element<'_> {
        self.sources[node.place.source].document.at(index)
    }

    /// Whether the node's `enum` has `value`. Adds its steps to `work`.
    pub(super) fn enumerates(&self, node: &Node, value: Element<'_>, work: &mut usize) -> bool {
        let values = node.values.as_deref().unwrap_or_default();
        values.binary_search_by(|index| self.value(node, *index).order(value, work)).is_ok()
    }
}

impl Index<NodeId> for Graph {
    type Output = Node;

    fn index(&self, id: NodeId) -> &Node {
        &self.nodes[id.0 as usize]
    }
}

/// A subschema. Values of its keywords are indexes into its source.
#[derive(Debug, Default)]
pub(super) struct Node {
    pub(super) place: Place,
    /// The innermost subschema with an `$id` that contains it.
    pub(super) resource: usize,
    /// Set for the schemas `true` and `false`.
    pub(super) literal: Option<bool>,
    pub(super) types: Option<Types>,
    /// Whether `type` is an array.
    pub(super) has_type_list: bool,
    /// It accepts no value of another type, whichever keyword says so.
    pub(super) possible: Types,
    /// `enum`, in ascending order.
    pub(super) values: Option<Vec<u32>>,
    pub(super) constant: Option<u32>,
    /// Each of these four exists if it has a keyword, or if `type` names its type.
    pub(super) number: Option<Box<NumberRules>>,
    pub(super) string: Option<Box<StringRules>>,
    pub(super) array: Option<Box<ArrayRules>>,
    pub(super) object: Option<Box<ObjectRules>>,
    pub(super) references: Vec<Reference>,
    pub(super) all_of: Option<Branches>,
    pub(super) any_of: Option<Branches>,
    pub(super) one_of: Option<Branches>,
    pub(super) not: Option<NodeId>,
    /// `if`, `then` and `else`.
    pub(super) condition: [Option<NodeId>; 3],
}

impl Node {
    /// The subschemas that each value of this one satisfies as well.
    pub(super) fn conjuncts(&self) -> impl Iterator<Item = NodeId> {
        let all_of = self.all_of.iter().flat_map(Branches::distinct).copied();
        self.references.iter().map(|reference| reference.target).chain(all_of)
    }

    /// `anyOf` and `oneOf`.
    pub(super) fn unions(&self) -> impl Iterator<Item = &[NodeId]> {
        self.any_of.iter().chain(&self.one_of).map(Branches::distinct)
    }

    /// The subschemas outside of unions that apply to some of its values.
    pub(super) fn conditionals(&self) -> impl Iterator<Item = NodeId> {
        let dependent = self.object.iter().flat_map(|rules| &rules.dependent_schemas);
        self.condition.into_iter().flatten().chain(dependent.map(|(_, schema)| *schema))
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Reference {
    pub(super) target: NodeId,
    /// An index into [`Graph::dynamic_anchors`], if an outer resource can replace the target.
    pub(super) dynamic_anchor: Option<usize>,
}

/// The subschemas of `allOf`, `anyOf` or `oneOf`. They are ordered by their JSON, so that equal
/// ones of two versions meet early in a comparison.
#[derive(Debug)]
pub(super) struct Branches {
    /// Those that repeat another one come last.
    pub(super) all: Vec<NodeId>,
    pub(super) distinct: usize,
}

impl Branches {
    pub(super) fn distinct(&self) -> &[NodeId] {
        &self.all[..self.distinct]
    }
}

/// Inclusive bounds on a count.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Bounds {
    pub(super) min: Option<usize>,
    pub(super) max: Option<usize>,
}

#[derive(Debug, Default)]
pub(super) struct NumberRules {
    /// In the order of [`LIMITS`].
    pub(super) limits: [Option<u32>; 4],
    /// Whether `minimum` and `maximum` are exclusive, as draft 4 writes it.
    pub(super) is_exclusive: [bool; 2],
    pub(super) multiple_of: Option<u32>,
}

/// The lower limits have even positions.
pub(super) const LIMITS: [&str; 4] = ["minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum"];

#[derive(Debug, Default)]
pub(super) struct StringRules {
    pub(super) length: Bounds,
    pub(super) pattern: Option<Arc<Pattern>>,
}

#[derive(Debug, Default)]
pub(super) struct ArrayRules {
    /// `prefixItems`, or `items` as an array.
    pub(super) prefix: Vec<NodeId>,
    /// For all items, if there is no prefix.
    pub(super) items: Option<NodeId>,
    /// For those after the prefix.
    pub(super) additional: Option<NodeId>,
    /// `additionalItems` has no effect unless `items` is an array.
    pub(super) ignores_additional: bool,
    pub(super) unevaluated: Option<NodeId>,
    pub(super) contains: Option<NodeId>,
    pub(super) contained: Bounds,
    /// Since 2020-12, `unevaluatedItems` skips the items that `contains` accepts.
    pub(super) contains_evaluates: bool,
    pub(super) count: Bounds,
    pub(super) is_unique: bool,
}

impl ArrayRules {
    /// The schema of the item at `position`, apart from `unevaluatedItems`.
    pub(super) fn schema_at(&self, position: usize) -> Option<NodeId> {
        let rest = self.items.or(self.additional.filter(|_| !self.ignores_additional));
        self.prefix.get(position).copied().or(rest)
    }
}

/// All names are in ascending order.
#[derive(Debug, Default)]
pub(super) struct ObjectRules {
    pub(super) properties: Vec<(String, NodeId)>,
    pub(super) patterns: Vec<(Arc<Pattern>, NodeId)>,
    pub(super) additional: Option<NodeId>,
    pub(super) unevaluated: Option<NodeId>,
    pub(super) names: Option<NodeId>,
    pub(super) required: Vec<String>,
    pub(super) dependent_required: Vec<(String, Vec<String>)>,
    pub(super) dependent_schemas: Vec<(String, NodeId)>,
    pub(super) count: Bounds,
}

impl ObjectRules {
    pub(super) fn property(&self, name: &str) -> Option<NodeId> {
        find(&self.properties, name).copied()
    }

    pub(super) fn requires(&self, name: &str) -> bool {
        self.required.binary_search_by(|required| required.as_str().cmp(name)).is_ok()
    }
}

/// The value of `name` in a list that is ordered by names.
pub(super) fn find<'a, T>(entries: &'a [(String, T)], name: &str) -> Option<&'a T> {
    let position = entries.binary_search_by(|(other, _)| other.as_str().cmp(name)).ok()?;
    Some(&entries[position].1)
}

/// A set of JSON's types. Integers and other numbers count as two.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Types(u8);

impl Types {
    pub(super) const NONE: Self = Self(0);
    pub(super) const NULL: Self = Self(1);
    pub(super) const BOOLEAN: Self = Self(2);
    pub(super) const INTEGER: Self = Self(4);
    const FRACTION: Self = Self(8);
    pub(super) const NUMBER: Self = Self(4 | 8);
    pub(super) const STRING: Self = Self(16);
    pub(super) const ARRAY: Self = Self(32);
    pub(super) const OBJECT: Self = Self(64);
    pub(super) const ALL: Self = Self(127);

    const NAMES: [(&str, Self); 7] = [
        ("number", Self::NUMBER),
        ("integer", Self::INTEGER),
        ("string", Self::STRING),
        ("boolean", Self::BOOLEAN),
        ("array", Self::ARRAY),
        ("object", Self::OBJECT),
        ("null", Self::NULL),
    ];

    pub(super) fn named(name: &str) -> Option<Self> {
        Self::NAMES.into_iter().find(|(other, _)| *other == name).map(|(_, types)| types)
    }

    pub(super) fn of(value: Element<'_>) -> Self {
        match value.kind() {
            Kind::Null => Self::NULL,
            Kind::Boolean => Self::BOOLEAN,
            Kind::Number if value.as_number().is_some_and(|it| !it.is_integer()) => Self::FRACTION,
            Kind::Number => Self::INTEGER,
            Kind::String => Self::STRING,
            Kind::Array => Self::ARRAY,
            Kind::Object => Self::OBJECT,
        }
    }

    pub(super) fn intersects(self, other: Self) -> bool {
        self & other != Self::NONE
    }

    pub(super) fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// The fewest names of `type` that include these.
    pub(super) fn split(self) -> impl Iterator<Item = (&'static str, Self)> {
        let is_number = self.intersects(Self::FRACTION);
        let redundant = if is_number { Self::INTEGER } else { Self::NUMBER };
        Self::NAMES.into_iter().filter(move |(_, it)| *it != redundant && self.intersects(*it))
    }
}

impl BitAnd for Types {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl BitOr for Types {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// `a string or null`.
impl fmt::Display for Types {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, (name, _)) in self.split().enumerate() {
            let article = match name {
                "null" => "",
                "integer" | "array" | "object" => "an ",
                _ => "a ",
            };
            write!(f, "{}{article}{name}", if position > 0 { " or " } else { "" })?;
        }
        if *self == Self::NONE { f.write_str("no value") } else { Ok(()) }
    }
}
