//! Apache Avro, as in its [specification](https://avro.apache.org/docs/1.12.0/specification/).
//! Where that leaves a choice, Avro's Java library decides, because Confluent's registry uses it.
//!
//! A schema is a list of [`Node`]s that refer to each other by index, so types can be recursive.

mod columns;
mod compatibility;
mod decode;
mod encode;
mod logical;
mod parse;
mod resolution;
#[cfg(test)]
mod tests;
mod text;

use std::collections::HashMap;

pub(crate) use columns::define;
pub(crate) use encode::Dialect;
use logical::Logical;

use crate::SchemaError;

/// An index into [`AvroSchema::nodes`].
type NodeId = usize;

#[derive(Debug)]
pub(crate) struct AvroSchema {
    /// With the types of all imports.
    nodes: Vec<Node>,
    root: NodeId,
    /// The nodes before this one belong to the imports.
    first_own: NodeId,
    /// The top-level types of the imports. The text only names them.
    imported: Vec<NodeId>,
    text: String,
    /// The bytes of all texts. Defaults make a value larger than its JSON by about that much.
    source_len: usize,
    /// The steps that parsing took.
    pub(crate) steps: usize,
    /// The first violation of the specification that does not keep records from being read.
    flaw: Option<SchemaError>,
    /// See [`Schema::has_unions`](crate::Schema::has_unions).
    pub(crate) has_unions: bool,
}

impl AvroSchema {
    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    pub(crate) fn name(&self) -> Option<&str> {
        let root = &self.nodes[self.root];
        matches!(root.kind, Kind::Record(_)).then(|| root.full_name())
    }

    pub(crate) fn type_names(&self) -> Vec<&str> {
        self.nodes.iter().map(Node::full_name).collect()
    }

    /// The bytes of the full names of all types, and of their aliases.
    pub(crate) fn name_bytes(&self) -> usize {
        let types = self.nodes.iter().filter_map(|node| node.named.as_ref());
        types.flat_map(|it| it.aliases.iter().chain([&it.name])).map(|name| name.0.len()).sum()
    }

    pub(crate) fn validate_new(&self) -> Result<(), SchemaError> {
        self.flaw.clone().map_or(Ok(()), Err)
    }
}

/// A type.
#[derive(Debug)]
struct Node {
    kind: Kind,
    logical: Option<Logical>,
    /// Of records, enums and fixed types.
    named: Option<Box<Named>>,
    properties: Properties,
}

impl Node {
    fn new(kind: Kind) -> Self {
        Self { kind, logical: None, named: None, properties: Vec::new() }
    }

    /// What identifies it in a union: `shop.Order`, `array`, `int`.
    fn full_name(&self) -> &str {
        self.named.as_ref().map_or(self.kind.keyword(), |named| &named.name.0)
    }

    /// Whether JSON shows its values in base64.
    fn is_base64(&self) -> bool {
        matches!(self.kind, Kind::Bytes | Kind::Fixed(_))
            && self.logical.is_none_or(|it| it == Logical::Other)
    }

    /// Whether it is a union with more than one branch besides null.
    fn has_several_branches(&self, nodes: &[Self]) -> bool {
        let Kind::Union(branches) = &self.kind else { return false };
        branches.iter().filter(|&&id| !matches!(nodes[id].kind, Kind::Null)).nth(1).is_some()
    }
}

/// Attributes that the specification does not reserve, in the order of the text. The values are
/// canonical JSON.
type Properties = Vec<(String, String)>;

#[derive(Debug)]
enum Kind {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
    Fixed(usize),
    Enum(Box<Enum>),
    Array(NodeId),
    Map(NodeId),
    Union(Vec<NodeId>),
    Record(Box<Record>),
}

impl Kind {
    fn primitive(name: &str) -> Option<Self> {
        Some(match name {
            "null" => Self::Null,
            "boolean" => Self::Boolean,
            "int" => Self::Int,
            "long" => Self::Long,
            "float" => Self::Float,
            "double" => Self::Double,
            "bytes" => Self::Bytes,
            "string" => Self::String,
            _ => return None,
        })
    }

    fn keyword(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Int => "int",
            Self::Long => "long",
            Self::Float => "float",
            Self::Double => "double",
            Self::Bytes => "bytes",
            Self::String => "string",
            Self::Fixed(_) => "fixed",
            Self::Enum(_) => "enum",
            Self::Array(_) => "array",
            Self::Map(_) => "map",
            Self::Union(_) => "union",
            Self::Record(_) => "record",
        }
    }
}

#[derive(Debug)]
struct Named {
    name: Name,
    doc: Option<String>,
    aliases: Vec<Name>,
}

impl Named {
    /// Whether it reads the type with this full name.
    fn is_called(&self, name: &str, in_any_namespace: bool) -> bool {
        self.aliases.iter().chain([&self.name]).any(|own| own.0 == name)
            || in_any_namespace && name.rsplit('.').next() == Some(self.name.parts().1)
    }
}

/// A full name: the namespace, if there is one, a dot, and the simple name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Name(String);

impl Name {
    /// A `name` with a dot has its own namespace. An empty namespace is none.
    fn new(name: &str, namespace: &str) -> Self {
        match name.rsplit_once('.').unwrap_or((namespace, name)) {
            ("", simple) => Self(simple.to_owned()),
            (namespace, simple) => Self(format!("{namespace}.{simple}")),
        }
    }

    /// The namespace and the simple name.
    fn parts(&self) -> (&str, &str) {
        self.0.rsplit_once('.').unwrap_or(("", &self.0))
    }
}

#[derive(Debug)]
struct Enum {
    symbols: Vec<String>,
    positions: HashMap<String, usize>,
    /// What a reader takes for a symbol that it does not have.
    default: Option<String>,
}

#[derive(Debug)]
struct Record {
    fields: Vec<Field>,
    positions: HashMap<String, usize>,
    /// Whether its type is written `error`, as in Avro's RPC.
    is_error: bool,
}

impl Record {
    fn field(&self, name: &str) -> Option<&Field> {
        self.positions.get(name).map(|at| &self.fields[*at])
    }
}

#[derive(Debug)]
struct Field {
    name: String,
    /// The name as a JSON string, and a colon.
    key: Vec<u8>,
    node: NodeId,
    doc: Option<String>,
    /// Canonical JSON.
    default: Option<String>,
    /// Unless it is `ascending`.
    order: Option<&'static str>,
    aliases: Vec<String>,
    properties: Properties,
}
