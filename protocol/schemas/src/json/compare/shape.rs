//! A subschema as Confluent's registry sees it: as exactly one kind of constraint.
//!
//! Several kinds are an implicit `allOf`, and a list of types is an `anyOf`. So
//! `{"type":["string","null"],"enum":["a",null]}` is `allOf(enum, anyOf(string, null))`.

use std::fmt;
use std::hash::{Hash, Hasher};

use crate::json::document::Element;
use crate::json::graph::{Graph, Node, NodeId, Types};

/// More references to references are not followed in one step. They may form a cycle.
const MAX_HOPS: usize = 8;

#[derive(Clone, Copy)]
pub(super) struct Shape<'a> {
    pub(super) graph: &'a Graph,
    pub(super) node: &'a Node,
    pub(super) part: Part,
}

/// Which of a node's keywords a [`Shape`] stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Part {
    Any,
    Never,
    /// The implicit `allOf` of the other parts.
    Whole,
    TypeList,
    /// One type with its keywords.
    Typed(Types),
    /// The keywords of a type that `type` does not name. They accept values of all other types.
    Untyped(Types),
    Enum,
    Const,
    Not,
    If,
    AllOf,
    AnyOf,
    OneOf,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Combinator {
    All,
    Any,
    One,
}

impl<'a> Shape<'a> {
    pub(super) fn of(graph: &'a Graph, id: NodeId) -> Self {
        let mut node = &graph[id];
        for _ in 0..MAX_HOPS {
            let mut parts = parts(node);
            let part = match (parts.next(), parts.next(), &node.references[..]) {
                (None, _, []) => Part::Any,
                (Some(part), None, []) => part,
                (None, _, [reference]) => {
                    node = &graph[reference.target];
                    continue;
                }
                _ => break,
            };
            return Self { graph, node, part };
        }
        Self { graph, node, part: Part::Whole }
    }

    /// Another subschema of the same schema.
    pub(super) fn child(self, id: NodeId) -> Self {
        Self::of(self.graph, id)
    }

    /// The subschema of a keyword. An absent one allows everything.
    pub(super) fn child_or_any(self, id: Option<NodeId>) -> Self {
        id.map_or(Self { part: Part::Any, ..self }, |id| self.child(id))
    }

    pub(super) fn json(self) -> Element<'a> {
        self.graph.json(self.node)
    }

    pub(super) fn value(self, index: u32) -> Element<'a> {
        self.graph.value(self.node, index)
    }

    pub(super) fn combinator(self) -> Option<Combinator> {
        match self.part {
            Part::Whole | Part::AllOf => Some(Combinator::All),
            Part::TypeList | Part::AnyOf => Some(Combinator::Any),
            Part::OneOf => Some(Combinator::One),
            _ => None,
        }
    }

    /// What the combinator combines. Without one, the shape itself.
    pub(super) fn branches(self) -> Vec<Self> {
        let node = self.node;
        let listed = match self.part {
            Part::Whole => {
                let targets = node.references.iter().map(|it| self.child(it.target));
                return parts(node).map(|part| Self { part, ..self }).chain(targets).collect();
            }
            Part::TypeList => {
                let types = node.types.unwrap_or_default().split();
                return types.map(|(_, it)| Self { part: Part::Typed(it), ..self }).collect();
            }
            Part::AllOf => &node.all_of,
            Part::AnyOf => &node.any_of,
            Part::OneOf => &node.one_of,
            _ => return vec![self],
        };
        listed.iter().flat_map(|it| it.distinct().iter()).map(|id| self.child(*id)).collect()
    }

    /// Whether both are the same kind of constraint.
    pub(super) fn is_like(self, other: Self) -> bool {
        match (self.part, other.part) {
            (Part::Typed(a) | Part::Untyped(a), Part::Typed(b) | Part::Untyped(b)) => {
                a.intersects(b)
            }
            (a, b) => a == b || self.combinator().and(other.combinator()).is_some(),
        }
    }
}

fn parts(node: &Node) -> impl Iterator<Item = Part> {
    let named = node.types.unwrap_or_default();
    let untyped =
        |exists: bool, types| (exists && !named.intersects(types)).then_some(Part::Untyped(types));
    let has_no_branch = node.unions().any(<[NodeId]>::is_empty) || node.types == Some(Types::NONE);
    let is_never = node.literal == Some(false) || has_no_branch;
    let parts = [
        node.values.as_ref().map(|_| Part::Enum),
        node.constant.map(|_| Part::Const),
        node.types
            .map(|types| if node.has_type_list { Part::TypeList } else { Part::Typed(types) }),
        untyped(node.number.is_some(), Types::NUMBER),
        untyped(node.string.is_some(), Types::STRING),
        untyped(node.array.is_some(), Types::ARRAY),
        untyped(node.object.is_some(), Types::OBJECT),
        node.all_of.as_ref().filter(|it| it.distinct > 0).map(|_| Part::AllOf),
        node.any_of.as_ref().map(|_| Part::AnyOf),
        node.one_of.as_ref().map(|_| Part::OneOf),
        node.not.map(|_| Part::Not),
        node.condition.iter().any(Option::is_some).then_some(Part::If),
    ];
    parts.into_iter().flatten().filter(move |_| !is_never).chain(is_never.then_some(Part::Never))
}

impl PartialEq for Shape<'_> {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self.node, other.node) && self.part == other.part
    }
}

impl Eq for Shape<'_> {}

impl Hash for Shape<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (std::ptr::from_ref(self.node), self.part).hash(state);
    }
}

/// For sentences: `a string`, `"enum" with a string`.
impl fmt::Display for Shape<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keyword = match self.part {
            Part::Any => return f.write_str("any value"),
            Part::Never => return f.write_str("no value"),
            Part::Typed(types) => return types.fmt(f),
            Part::TypeList => return self.node.types.unwrap_or_default().fmt(f),
            Part::Untyped(types) => return write!(f, "keywords for {types}"),
            Part::Whole => {
                let mut parts: Vec<_> =
                    parts(self.node).map(|part| Self { part, ..*self }.to_string()).collect();
                parts.extend(self.node.references.first().map(|_| "\"$ref\"".to_owned()));
                return f.write_str(&parts.join(" with "));
            }
            Part::Enum => "enum",
            Part::Const => "const",
            Part::Not => "not",
            Part::If => "if",
            Part::AllOf => "allOf",
            Part::AnyOf => "anyOf",
            Part::OneOf => "oneOf",
        };
        write!(f, "\"{keyword}\"")
    }
}
