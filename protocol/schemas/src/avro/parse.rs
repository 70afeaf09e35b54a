//! From the text of a schema to its nodes.
//!
//! As in Java since 1.12, a type may be used before it is defined, and defined again in the same
//! way. Invalid names and defaults are only noted: registries hold many schemas that have them.

use std::collections::{HashMap, HashSet};

use super::text::{self, unique_entries};
use super::{
    AvroSchema, Enum, Field, Kind, Logical, Name, Named, Node, NodeId, Properties, Record,
};
use crate::error::{excerpt, suggestion};
use crate::limits::{Budget, MAX_DEPTH};
use crate::tree::Json;
use crate::{Import, SchemaError, print};

const TYPE_KEYS: [&str; 10] =
    ["aliases", "doc", "fields", "items", "name", "namespace", "size", "symbols", "type", "values"];
const FIELD_KEYS: [&str; 6] = ["aliases", "default", "doc", "name", "order", "type"];
const PRIMITIVES: [&str; 8] =
    ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];

type Parsed<T> = Result<T, SchemaError>;

impl AvroSchema {
    pub(crate) fn parse(text: &str, imports: &[Import<'_>]) -> Parsed<Self> {
        let mut parser = Parser {
            nodes: Vec::new(),
            names: HashMap::new(),
            undefined: HashSet::new(),
            budget: Budget::for_schemas(),
            flaw: None,
        };
        let mut imported = Vec::new();
        for import in imports {
            let root = parser.document(import.text);
            imported.push(root.map_err(|error| within(error, "reference", import.name))?);
        }
        // The imports are registered already, with whatever flaws they have.
        parser.flaw = None;
        let first_own = parser.nodes.len();
        let root = parser.document(text)?;
        let flaw = parser.flaw.take().or_else(|| parser.check_defaults(first_own).err());
        let source_len = text.len() + imports.iter().map(|it| it.text.len()).sum::<usize>();
        let nodes = parser.nodes;
        let steps = parser.budget.spent();
        let text = String::new();
        let has_unions = nodes.iter().any(|node| node.has_several_branches(&nodes));
        let mut schema =
            Self { nodes, root, first_own, imported, text, source_len, steps, flaw, has_unions };
        schema.text = schema.canonical()?;
        Ok(schema)
    }
}

struct Parser {
    nodes: Vec<Node>,
    names: HashMap<Name, NodeId>,
    /// Types that are used, and whose definition has not begun.
    undefined: HashSet<NodeId>,
    budget: Budget,
    flaw: Option<SchemaError>,
}

impl Parser {
    fn document(&mut self, text: &str) -> Parsed<NodeId> {
        let root = self.node(&Json::parse_with_comments(text)?, "", 0)?;
        let Some(&missing) = self.undefined.iter().min() else { return Ok(root) };
        let name = self.nodes[missing].named.as_ref().map_or("", |it| it.name.parts().1);
        let mut hint = suggestion(name, PRIMITIVES);
        if hint.is_empty() {
            hint.push_str("; define it, or add a reference to the schema that does");
        }
        let name = excerpt(self.nodes[missing].full_name());
        Err(SchemaError::invalid(format!("unknown type \"{name}\"{hint}")))
    }

    fn add(&mut self, node: Node) -> NodeId {
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    fn node(&mut self, json: &Json<'_>, namespace: &str, depth: usize) -> Parsed<NodeId> {
        let keyword = match json {
            Json::String(name) => return self.reference(name, namespace),
            Json::Array(branches) => return self.union(branches, namespace, depth),
            Json::Object(_) => required_text(json, "type")?,
            _ => {
                let found = json.kind();
                let sentence = format!("a type is a name, an object or an array, not {found}");
                return Err(SchemaError::invalid(sentence));
            }
        };
        let kind = match keyword {
            "record" | "error" | "array" | "map" if depth == MAX_DEPTH => {
                return Err(SchemaError::TooDeep);
            }
            "record" | "error" | "enum" | "fixed" => {
                return self.definition(keyword, json, namespace, depth + 1);
            }
            "array" => Kind::Array(self.node(required(json, "items")?, namespace, depth + 1)?),
            "map" => Kind::Map(self.node(required(json, "values")?, namespace, depth + 1)?),
            _ => match Kind::primitive(keyword) {
                Some(kind) => kind,
                None => return self.reference(keyword, namespace),
            },
        };
        Ok(self.add(annotated(kind, json)))
    }

    /// Names repeat their namespace, so together they can be much longer than the text.
    fn name(&mut self, name: &str, namespace: &str) -> Parsed<Name> {
        self.budget.spend((name.len() + namespace.len()) / 4)?;
        Ok(Name::new(name, namespace))
    }

    fn reference(&mut self, name: &str, namespace: &str) -> Parsed<NodeId> {
        if let Some(kind) = Kind::primitive(name) {
            return Ok(self.add(Node::new(kind)));
        }
        let full = self.name(name, namespace)?;
        let known = self.names.get(&full).or_else(|| self.names.get(&Name::new(name, "")));
        Ok(known.copied().unwrap_or_else(|| self.declare(full)))
    }

    /// Adds a node that has only its name so far.
    fn declare(&mut self, name: Name) -> NodeId {
        let named = Named { name: name.clone(), doc: None, aliases: Vec::new() };
        let id = self.add(Node { named: Some(Box::new(named)), ..Node::new(Kind::Null) });
        self.names.insert(name, id);
        self.undefined.insert(id);
        id
    }

    fn union(&mut self, branches: &[Json<'_>], namespace: &str, depth: usize) -> Parsed<NodeId> {
        let mut ids = Vec::new();
        let mut seen = HashSet::new();
        for branch in branches {
            if let Json::Array(_) = branch {
                return Err(SchemaError::invalid("a union cannot directly contain a union"));
            }
            let id = self.node(branch, namespace, depth)?;
            let name = self.nodes[id].full_name();
            if !seen.insert(name.to_owned()) {
                return Err(SchemaError::invalid(format!("a union has {} twice", excerpt(name))));
            }
            ids.push(id);
        }
        Ok(self.add(Node::new(Kind::Union(ids))))
    }

    fn definition(
        &mut self,
        keyword: &str,
        json: &Json<'_>,
        namespace: &str,
        depth: usize,
    ) -> Parsed<NodeId> {
        let namespace = optional_text(json, "namespace").unwrap_or(namespace);
        let name = self.name(required_text(json, "name")?, namespace)?;
        if Kind::primitive(&name.0).is_some() || name.parts().1.is_empty() {
            let name = excerpt(&name.0);
            return Err(SchemaError::invalid(format!("a type cannot be named \"{name}\"")));
        }
        name.0.split('.').for_each(|part| self.check_name(part));
        let id = self.names.get(&name).copied().unwrap_or_else(|| self.declare(name.clone()));
        let is_first = self.undefined.remove(&id);
        let namespace = name.parts().0;
        let kind = match keyword {
            "enum" => self.symbols(json).map_err(|error| within(error, "enum", &name.0)),
            "fixed" => size(json).map_err(|error| within(error, "fixed", &name.0)),
            _ => self.record(json, &name, keyword == "error", depth),
        };
        let mut node = annotated(kind?, json);
        let aliases = aliases(json)?.into_iter().map(|alias| self.name(alias, namespace));
        let aliases = distinct(aliases.collect::<Parsed<_>>()?);
        let doc = optional_text(json, "doc").map(str::to_owned);
        if !is_first && !self.is_same(&self.nodes[id], &node) {
            let name = excerpt(&name.0);
            return Err(SchemaError::invalid(format!("{name} has two different definitions")));
        }
        if is_first {
            node.named = Some(Box::new(Named { name, doc, aliases }));
            self.nodes[id] = node;
        }
        Ok(id)
    }

    fn symbols(&mut self, json: &Json<'_>) -> Parsed<Kind> {
        let mut symbols = Vec::new();
        let mut positions = HashMap::new();
        for symbol in texts(required(json, "symbols")?, "symbols")? {
            self.check_name(symbol);
            if positions.insert(symbol.to_owned(), symbols.len()).is_some() {
                let symbol = excerpt(symbol);
                return Err(SchemaError::invalid(format!("the symbol {symbol} appears twice")));
            }
            symbols.push(symbol.to_owned());
        }
        let default = optional_text(json, "default").map(str::to_owned);
        if let Some(default) = default.as_ref().filter(|it| !positions.contains_key(*it)) {
            let default = excerpt(default);
            return Err(SchemaError::invalid(format!("the default {default} is not a symbol")));
        }
        Ok(Kind::Enum(Box::new(Enum { symbols, positions, default })))
    }

    fn record(
        &mut self,
        json: &Json<'_>,
        name: &Name,
        is_error: bool,
        depth: usize,
    ) -> Parsed<Kind> {
        let in_record = |error| within(error, "record", &name.0);
        let Some(Json::Array(list)) = json.get("fields") else {
            return Err(in_record(SchemaError::invalid("\"fields\" must be an array")));
        };
        let namespace = name.parts().0;
        let mut fields = Vec::new();
        let mut positions = HashMap::new();
        for json in list {
            let name = required_text(json, "name").map_err(in_record)?;
            if positions.insert(name.to_owned(), fields.len()).is_some() {
                let sentence = format!("the field {} appears twice", excerpt(name));
                return Err(in_record(SchemaError::invalid(sentence)));
            }
            let field = self.field(name, json, namespace, depth);
            fields.push(field.map_err(|error| within(error, "field", name))?);
        }
        Ok(Kind::Record(Box::new(Record { fields, positions, is_error })))
    }

    fn field(
        &mut self,
        name: &str,
        json: &Json<'_>,
        namespace: &str,
        depth: usize,
    ) -> Parsed<Field> {
        self.check_name(name);
        let node = self.node(required(json, "type")?, namespace, depth)?;
        let order = json.get("order").map(|order| order.as_str().unwrap_or("").to_lowercase());
        let order = match order.as_deref() {
            None | Some("ascending") => None,
            Some("descending") => Some("descending"),
            Some("ignore") => Some("ignore"),
            Some(_) => {
                return Err(SchemaError::invalid(
                    "\"order\" must be ascending, descending or ignore",
                ));
            }
        };
        let default = match (json.get("default"), &self.nodes[node].kind) {
            (Some(Json::String(number)), Kind::Float | Kind::Double) => {
                let invalid = |_| SchemaError::invalid("the default is not a number");
                Some(text::double(number.trim().parse().map_err(invalid)?))
            }
            (default, _) => default.map(text::canonical_json),
        };
        let mut key = Vec::new();
        print::string(name, &mut key);
        key.push(b':');
        Ok(Field {
            name: name.to_owned(),
            key,
            node,
            doc: optional_text(json, "doc").map(str::to_owned),
            default,
            order,
            aliases: distinct(aliases(json)?).into_iter().map(str::to_owned).collect(),
            properties: properties(json, |key| FIELD_KEYS.contains(&key)),
        })
    }

    fn check_name(&mut self, name: &str) {
        if self.flaw.is_none() && !is_identifier(name) {
            self.flaw = Some(SchemaError::invalid(format!(
                "\"{}\" is not a valid name: use letters, digits and _, and no digit first",
                excerpt(name)
            )));
        }
    }

    /// Whether two types are equal, except for documentation and aliases. The named types in them
    /// have been compared already.
    fn is_same(&self, a: &Node, b: &Node) -> bool {
        let same = |a: &NodeId, b: &NodeId| {
            let (first, second) = (&self.nodes[*a], &self.nodes[*b]);
            a == b || first.named.is_none() && second.named.is_none() && self.is_same(first, second)
        };
        let same_field = |(a, b): (&Field, &Field)| {
            (&a.name, &a.default, a.order) == (&b.name, &b.default, b.order)
                && same_properties(&a.properties, &b.properties)
                && same(&a.node, &b.node)
        };
        let is_same_kind = match (&a.kind, &b.kind) {
            (Kind::Fixed(a), Kind::Fixed(b)) => a == b,
            (Kind::Enum(a), Kind::Enum(b)) => a.symbols == b.symbols,
            (Kind::Array(a), Kind::Array(b)) | (Kind::Map(a), Kind::Map(b)) => same(a, b),
            (Kind::Union(a), Kind::Union(b)) => {
                a.len() == b.len() && a.iter().zip(b).all(|(a, b)| same(a, b))
            }
            (Kind::Record(a), Kind::Record(b)) => {
                a.fields.len() == b.fields.len() && a.fields.iter().zip(&b.fields).all(same_field)
            }
            (a, b) => a.keyword() == b.keyword(),
        };
        is_same_kind && same_properties(&a.properties, &b.properties)
    }

    /// Checks the defaults in the nodes from `first` on.
    fn check_defaults(&mut self, first: NodeId) -> Parsed<()> {
        for node in &self.nodes[first..] {
            let Kind::Record(record) = &node.kind else { continue };
            for field in &record.fields {
                let Some(default) = &field.default else { continue };
                let json = Json::parse(default.as_bytes())?;
                if !is_default(&self.nodes, field.node, &json, &mut self.budget, 0)? {
                    let expected = match &self.nodes[field.node] {
                        Node { kind: Kind::Union(_), .. } => "any branch of the union".to_owned(),
                        other => format!("the type {}", excerpt(other.full_name())),
                    };
                    let sentence =
                        format!("the default {} does not match {expected}", excerpt(default));
                    return Err(within(SchemaError::Invalid(sentence), "field", &field.name));
                }
            }
        }
        Ok(())
    }
}

/// Whether Java accepts `json` as a default for the type `id`.
fn is_default(
    nodes: &[Node],
    id: NodeId,
    json: &Json<'_>,
    budget: &mut Budget,
    depth: usize,
) -> Parsed<bool> {
    budget.spend(1)?;
    if depth > 2 * MAX_DEPTH {
        return Err(SchemaError::TooDeep);
    }
    let mut members = Vec::new();
    match (&nodes[id].kind, json) {
        (Kind::Null, Json::Null)
        | (Kind::Boolean, Json::Bool(_))
        | (Kind::Float | Kind::Double, Json::Number(_))
        | (Kind::String | Kind::Bytes | Kind::Enum(_) | Kind::Fixed(_), Json::String(_)) => {}
        (Kind::Float | Kind::Double, Json::String(text)) => {
            return Ok(matches!(&**text, "NaN" | "Infinity" | "-Infinity"));
        }
        (Kind::Int, Json::Number(digits)) => return Ok(digits.parse::<i32>().is_ok()),
        (Kind::Long, Json::Number(digits)) => return Ok(digits.parse::<i64>().is_ok()),
        (Kind::Array(item), Json::Array(items)) => {
            members.extend(items.iter().map(|it| (*item, it)));
        }
        (Kind::Map(value), Json::Object(entries)) => {
            members.extend(entries.iter().map(|(_, it)| (*value, it)));
        }
        (Kind::Record(record), Json::Object(entries)) => {
            for field in &record.fields {
                budget.spend(1 + entries.len() * (1 + field.name.len() / 16) / 8)?;
                match json.get(&field.name) {
                    Some(value) => members.push((field.node, value)),
                    None if field.default.is_some() => {}
                    None => return Ok(false),
                }
            }
        }
        (Kind::Union(branches), _) => {
            for &branch in branches {
                if is_default(nodes, branch, json, budget, depth + 1)? {
                    return Ok(true);
                }
            }
            return Ok(false);
        }
        _ => return Ok(false),
    }
    budget.spend(members.len() / 8)?;
    for (id, json) in members {
        if !is_default(nodes, id, json, budget, depth + 1)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn is_identifier(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Says in front of an error where it is, as in `field price: `.
fn within(error: SchemaError, kind: &str, name: &str) -> SchemaError {
    match error {
        SchemaError::Invalid(sentence) => {
            SchemaError::Invalid(format!("{kind} {}: {sentence}", excerpt(name)))
        }
        other => other,
    }
}

fn annotated(kind: Kind, json: &Json<'_>) -> Node {
    let is_enum = matches!(kind, Kind::Enum(_));
    let properties =
        properties(json, |key| TYPE_KEYS.contains(&key) || is_enum && key == "default");
    Node { logical: Logical::of(&kind, json), kind, named: None, properties }
}

fn properties(json: &Json<'_>, is_reserved: impl Fn(&str) -> bool) -> Properties {
    let Json::Object(entries) = json else { return Vec::new() };
    let entries = unique_entries(entries).into_iter().filter(|(key, _)| !is_reserved(key));
    entries.map(|(key, value)| (key.to_owned(), text::canonical_json(value))).collect()
}

fn same_properties(a: &Properties, b: &Properties) -> bool {
    a.len() == b.len() && a.iter().collect::<HashSet<_>>() == b.iter().collect()
}

fn size(json: &Json<'_>) -> Parsed<Kind> {
    let size = match json.get("size") {
        Some(Json::Number(digits)) => digits.parse::<i32>().ok(),
        _ => None,
    };
    let size = size.and_then(|size| usize::try_from(size).ok());
    size.map(Kind::Fixed).ok_or_else(|| SchemaError::invalid("\"size\" must be a number of bytes"))
}

fn required<'j, 'a>(json: &'j Json<'a>, key: &str) -> Parsed<&'j Json<'a>> {
    json.get(key).ok_or_else(|| SchemaError::invalid(format!("\"{key}\" is missing")))
}

fn required_text<'j>(json: &'j Json<'_>, key: &str) -> Parsed<&'j str> {
    let value = required(json, key)?;
    let invalid =
        || SchemaError::invalid(format!("\"{key}\" must be a string, not {}", value.kind()));
    value.as_str().ok_or_else(invalid)
}

fn optional_text<'j>(json: &'j Json<'_>, key: &str) -> Option<&'j str> {
    json.get(key)?.as_str()
}

fn texts<'j>(json: &'j Json<'_>, key: &str) -> Parsed<Vec<&'j str>> {
    let texts = match json {
        Json::Array(items) => items.iter().map(Json::as_str).collect(),
        _ => None,
    };
    texts.ok_or_else(|| SchemaError::invalid(format!("\"{key}\" must be an array of strings")))
}

fn aliases<'j>(json: &'j Json<'_>) -> Parsed<Vec<&'j str>> {
    json.get("aliases").map_or(Ok(Vec::new()), |aliases| texts(aliases, "aliases"))
}

fn distinct<T: Clone + Eq + std::hash::Hash>(mut items: Vec<T>) -> Vec<T> {
    let mut seen = HashSet::new();
    items.retain(|item| seen.insert(item.clone()));
    items
}
