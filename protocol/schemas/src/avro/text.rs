//! The text of a schema, byte for byte as Java's `Schema.toString` prints it. Ids and GUIDs
//! depend on it.
//!
//! The normalized text also sorts properties and aliases, and writes the numbers in defaults as
//! their types have them. Unlike Confluent's registry, it never drops a default or moves a type
//! into another namespace.

use std::borrow::Cow;
use std::collections::HashMap;
use std::fmt::Write;

use super::{AvroSchema, Field, Kind, Logical, Name, Named, Node, NodeId, Properties};
use crate::SchemaError;
use crate::limits::{MAX_DEPTH, MAX_SCHEMA_BYTES};
use crate::tree::Json;

impl AvroSchema {
    /// Fails if the text exceeds a limit, because it spells out each type where it is first used.
    pub(super) fn canonical(&self) -> Result<String, SchemaError> {
        self.print(false, false)
    }

    pub(crate) fn normalized(&self) -> String {
        // It can fail only by a few bytes of length.
        self.print(true, false).unwrap_or_else(|_| self.text.clone())
    }

    pub(crate) fn resolved(&self) -> Result<String, SchemaError> {
        self.print(false, true)
    }

    pub(crate) fn lookup_text(&self) -> String {
        // If it exceeds a limit, no client can send the schema without references.
        self.print(true, true).unwrap_or_else(|_| self.text.clone())
    }

    fn print(&self, normalize: bool, resolve: bool) -> Result<String, SchemaError> {
        let mut known = vec![false; self.nodes.len()];
        for &id in &self.imported {
            known[id] = !resolve;
        }
        let mut printer = Printer {
            nodes: &self.nodes,
            first_own: if resolve { 0 } else { self.first_own },
            known,
            normalize,
            resolve,
            out: String::new(),
        };
        printer.node(self.root, "", 0)?;
        Ok(printer.out)
    }
}

struct Printer<'a> {
    nodes: &'a [Node],
    first_own: NodeId,
    /// The named types that need no definition any more.
    known: Vec<bool>,
    normalize: bool,
    /// Whether imported types are written out. Numbers then keep their form, which a lookup distinguishes.
    resolve: bool,
    out: String,
}

impl Printer<'_> {
    fn node(&mut self, id: NodeId, namespace: &str, depth: usize) -> Result<(), SchemaError> {
        let node = &self.nodes[id];
        match (&node.kind, &node.named) {
            (_, Some(named)) if self.known[id] => {
                string(relative(&named.name, namespace), &mut self.out);
            }
            (Kind::Union(branches), _) => {
                self.out.push('[');
                for &branch in branches {
                    self.node(branch, namespace, depth)?;
                    self.out.push(',');
                }
                close(']', &mut self.out);
            }
            (Kind::Record(_) | Kind::Array(_) | Kind::Map(_), _) if depth == MAX_DEPTH => {
                return Err(SchemaError::TooDeep);
            }
            (Kind::Array(_) | Kind::Map(_), _) | (_, Some(_)) => {
                self.object(id, namespace, depth)?;
            }
            (kind, None) if node.properties.is_empty() => string(kind.keyword(), &mut self.out),
            (_, None) => self.object(id, namespace, depth)?,
        }
        if self.out.len() > MAX_SCHEMA_BYTES { Err(SchemaError::TooLarge) } else { Ok(()) }
    }

    fn object(&mut self, id: NodeId, namespace: &str, depth: usize) -> Result<(), SchemaError> {
        let node = &self.nodes[id];
        self.known[id] = true;
        // A type from inside an import is defined again, which is valid only in the same way.
        let normalize = self.normalize;
        self.normalize &= id >= self.first_own;
        let is_error = matches!(&node.kind, Kind::Record(record) if record.is_error);
        self.out.push_str("{\"type\":");
        string(
            if is_error && !self.normalize { "error" } else { node.kind.keyword() },
            &mut self.out,
        );
        let namespace = match &node.named {
            Some(named) => self.heading(named, namespace),
            None => namespace,
        };
        match &node.kind {
            Kind::Fixed(size) => self.raw("size", &size.to_string()),
            Kind::Enum(values) => {
                self.strings("symbols", values.symbols.iter().map(String::as_str).collect());
                self.optional("default", values.default.as_deref());
            }
            Kind::Array(inner) | Kind::Map(inner) => {
                self.raw(if let Kind::Array(_) = node.kind { "items" } else { "values" }, "");
                self.node(*inner, namespace, depth + 1)?;
            }
            Kind::Record(record) => {
                self.raw("fields", "[");
                for field in &record.fields {
                    self.field(field, namespace, depth + 1)?;
                    self.out.push(',');
                }
                close(']', &mut self.out);
            }
            _ => {}
        }
        self.properties(&node.properties, node.logical);
        if let Some(named) = node.named.as_ref().filter(|named| !named.aliases.is_empty()) {
            let mut aliases: Vec<&Name> = named.aliases.iter().collect();
            if self.normalize {
                aliases.sort_unstable();
            }
            self.strings("aliases", aliases.iter().map(|it| relative(it, namespace)).collect());
        }
        self.out.push('}');
        self.normalize = normalize;
        Ok(())
    }

    /// Returns the namespace of the type.
    fn heading<'n>(&mut self, named: &'n Named, outer: &str) -> &'n str {
        let (namespace, name) = named.name.parts();
        self.optional("name", Some(name));
        self.optional("namespace", (namespace != outer).then_some(namespace));
        self.optional("doc", named.doc.as_deref().filter(|doc| !self.normalize || !doc.is_empty()));
        namespace
    }

    fn field(&mut self, field: &Field, namespace: &str, depth: usize) -> Result<(), SchemaError> {
        self.out.push_str("{\"name\":");
        string(&field.name, &mut self.out);
        self.raw("type", "");
        self.node(field.node, namespace, depth)?;
        self.optional("doc", field.doc.as_deref());
        if let Some(default) = &field.default {
            self.json("default", default, Some(field.node));
        }
        self.optional("order", field.order);
        if !field.aliases.is_empty() {
            let mut aliases: Vec<&str> = field.aliases.iter().map(String::as_str).collect();
            if self.normalize {
                aliases.sort_unstable();
            }
            self.strings("aliases", aliases);
        }
        self.properties(&field.properties, None);
        self.out.push('}');
        Ok(())
    }

    fn properties(&mut self, properties: &Properties, logical: Option<Logical>) {
        let mut properties: Vec<_> = properties.iter().collect();
        if self.normalize {
            let first: &[&str] = match logical {
                Some(Logical::Decimal { scale: 1.., .. }) => &["logicalType", "precision", "scale"],
                Some(Logical::Decimal { .. }) => &["logicalType", "precision"],
                Some(_) => &["logicalType"],
                None => &[],
            };
            properties.sort_unstable_by_key(|(key, _)| (!first.contains(&key.as_str()), key));
        }
        for (key, value) in properties {
            self.json(key, value, None);
        }
    }

    fn raw(&mut self, key: &str, value: &str) {
        self.out.push(',');
        string(key, &mut self.out);
        self.out.push(':');
        self.out.push_str(value);
    }

    fn optional(&mut self, key: &str, text: Option<&str>) {
        if let Some(text) = text {
            self.raw(key, "");
            string(text, &mut self.out);
        }
    }

    fn strings(&mut self, key: &str, texts: Vec<&str>) {
        self.raw(key, "[");
        for text in texts {
            string(text, &mut self.out);
            self.out.push(',');
        }
        close(']', &mut self.out);
    }

    /// Appends a property, or a default of the type `id`.
    fn json(&mut self, key: &str, canonical: &str, id: Option<NodeId>) {
        if self.normalize
            && let Ok(json) = Json::parse(canonical.as_bytes())
        {
            self.raw(key, "");
            value(&json, Some(self.nodes), id.filter(|_| !self.resolve), &mut self.out);
        } else {
            self.raw(key, canonical);
        }
    }
}

/// How `name` is written inside `namespace`.
fn relative<'a>(name: &'a Name, namespace: &str) -> &'a str {
    let (own, simple) = name.parts();
    let is_keyword = Kind::primitive(simple).is_some()
        || matches!(simple, "record" | "enum" | "array" | "map" | "union" | "fixed");
    if own == namespace && !is_keyword { simple } else { &name.0 }
}

/// `json` as Java prints it after parsing it.
pub(super) fn canonical_json(json: &Json<'_>) -> String {
    let mut out = String::new();
    value(json, None, None, &mut out);
    out
}

/// Appends `json`. With `nodes` it is normalized, as a value of the type `id` if that is known.
fn value(json: &Json<'_>, nodes: Option<&[Node]>, id: Option<NodeId>, out: &mut String) {
    let kind = nodes.zip(id).and_then(|(nodes, id)| match &nodes[id].kind {
        Kind::Union(branches) => Some(&nodes[*branches.first()?].kind),
        kind => Some(kind),
    });
    let member = |key: &str| match kind? {
        Kind::Array(inner) | Kind::Map(inner) => Some(*inner),
        Kind::Record(record) => Some(record.fields[*record.positions.get(key)?].node),
        _ => None,
    };
    match json {
        Json::Null => out.push_str("null"),
        Json::Bool(value) => out.push_str(if *value { "true" } else { "false" }),
        Json::Number(digits) => out.push_str(&number(digits, kind)),
        Json::String(text) => string(text, out),
        Json::Array(items) => {
            out.push('[');
            for item in items {
                value(item, nodes, member(""), out);
                out.push(',');
            }
            close(']', out);
        }
        Json::Object(entries) => {
            let mut entries = unique_entries(entries);
            if nodes.is_some() {
                entries.sort_unstable_by_key(|(key, _)| *key);
            }
            out.push('{');
            for (key, entry) in entries {
                string(key, out);
                out.push(':');
                value(entry, nodes, member(key), out);
                out.push(',');
            }
            close('}', out);
        }
    }
}

/// Each key once: at its first position, with its last value.
pub(super) fn unique_entries<'j, 'a>(
    entries: &'j [(Cow<'a, str>, Json<'a>)],
) -> Vec<(&'j str, &'j Json<'a>)> {
    let mut last: HashMap<&str, _> = entries.iter().map(|(key, value)| (&**key, value)).collect();
    entries.iter().filter_map(|(key, _)| last.remove_entry(&**key)).collect()
}

fn number(digits: &str, kind: Option<&Kind>) -> String {
    let parsed = match kind {
        Some(Kind::Float) => digits.parse::<f32>().and_then(|it| format!("{it:e}").parse()),
        Some(Kind::Double) => digits.parse(),
        _ if digits.contains(['.', 'e', 'E']) => digits.parse(),
        _ => return if digits == "-0" { "0" } else { digits }.to_owned(),
    };
    double(parsed.expect("Rust parses all numbers of JSON"))
}

/// As Java's `Double.toString`, in quotes if it is not finite.
pub(super) fn double(value: f64) -> String {
    if value.is_nan() {
        "\"NaN\"".to_owned()
    } else if value.is_infinite() {
        if value > 0.0 { "\"Infinity\"" } else { "\"-Infinity\"" }.to_owned()
    } else if value == 0.0 || (1e-3..1e7).contains(&value.abs()) {
        format!("{value:?}")
    } else {
        let text = format!("{value:E}");
        if text.contains('.') { text } else { text.replace('E', ".0E") }
    }
}

/// Java writes the hexadecimal digits of an escape in upper case.
fn string(text: &str, out: &mut String) {
    out.push('"');
    for character in text.chars() {
        match character {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\u{8}' => out.push_str("\\b"),
            '\u{c}' => out.push_str("\\f"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\0'..' ' => _ = write!(out, "\\u{:04X}", u32::from(character)),
            _ => out.push(character),
        }
    }
    out.push('"');
}

/// Ends an array or object whose members were each followed by a comma.
fn close(bracket: char, out: &mut String) {
    if out.ends_with(',') {
        out.pop();
    }
    out.push(bracket);
}
