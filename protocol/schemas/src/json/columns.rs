//! The properties of a schema as columns, and the schema for given columns.

use std::collections::{HashMap, HashSet};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::civil::{Date, Time};
use jiff::fmt::temporal::{Pieces, PiecesOffset};

use super::document::{Element, Kind};
use super::graph::{Graph, Node, NodeId, Types};
use super::number::Number;
use crate::error::excerpt;
use crate::limits::{Budget, Exhausted, MAX_DEPTH};
use crate::scan::compact;
use crate::{Column, DataError, SchemaError, Type, Value, print};

/// Types that are nested deeper are [`Type::Any`].
const MAX_TYPE_DEPTH: usize = 16;
/// What a nested column takes from the budget, besides the bytes of its name.
const COLUMN_STEPS: usize = 100;
/// A double holds any number of this many digits.
const DOUBLE_DIGITS: usize = 15;

/// The columns of a schema that describes objects.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) columns: Vec<Column>,
}

impl Row {
    /// `None` unless all values are objects or null, and a property is declared.
    pub(super) fn of(graph: &Graph) -> Option<Self> {
        let mut typer = Typer { graph, budget: Budget::for_schemas(), enclosing: Vec::new() };
        let root = &graph[Graph::ROOT];
        let subschemas = typer.subschemas(&[Graph::ROOT]).ok()?;
        typer.enclosing.push(with_children(&subschemas));
        let columns = typer.columns(&subschemas);
        let has_objects = root.possible.without(Types::NULL) == Types::OBJECT;
        // Schemas often leave out `"type": "object"`.
        ((has_objects || root.possible == Types::ALL) && !columns.is_empty())
            .then_some(Self { columns })
    }

    pub(super) fn read(
        &self,
        object: Element<'_>,
        wanted: &[bool],
        scratch: &mut Vec<u8>,
        visit: &mut dyn FnMut(usize, Value<'_>),
    ) -> Result<(), DataError> {
        if !matches!(object.kind(), Kind::Object | Kind::Null) {
            return Err(object.error(format!("expected an object, found {}", object.kind_name())));
        }
        for (index, (column, is_wanted)) in self.columns.iter().zip(wanted).enumerate() {
            if *is_wanted && let Some(json) = object.get(&column.name) {
                scratch.clear();
                visit(index, value(&column.ty, json, scratch)?);
            }
        }
        Ok(())
    }
}

/// A number that neither `i64` nor `f64` holds exactly stays JSON.
fn value<'a>(
    ty: &Type,
    json: Element<'a>,
    scratch: &'a mut Vec<u8>,
) -> Result<Value<'a>, DataError> {
    let text = json.text();
    let digits = Value::Json(text.as_bytes());
    let value = match (json.kind(), ty) {
        (Kind::Null, _) => Some(Value::Null),
        (Kind::Boolean, Type::Boolean | Type::Any) => json.as_bool().map(Value::Boolean),
        (Kind::Number, Type::Long) => {
            let number = Number::new(text);
            number.is_integer().then(|| number.to_i64().map_or(digits, Value::Integer))
        }
        (Kind::Number, Type::Double) => Some(double(text, scratch).map_or(digits, Value::Float)),
        (Kind::Number, Type::Any) => Some(digits),
        (Kind::String, Type::Text | Type::Any) => Some(Value::Text(text)),
        (Kind::String, Type::Bytes) => {
            STANDARD.decode_vec(text, scratch).ok().map(|()| Value::Bytes(scratch))
        }
        (Kind::String, Type::Date) => text.parse::<Date>().ok().map(|date| {
            Value::Date((date.duration_since(print::EPOCH.date()).as_hours() / 24) as i32)
        }),
        (Kind::String, Type::Timestamp) => timestamp(text).map(Value::Timestamp),
        (Kind::Array, Type::Array(_) | Type::Any)
        | (Kind::Object, Type::Record(_) | Type::Map(_) | Type::Any) => {
            compact(text.as_bytes(), scratch);
            Some(Value::Json(scratch))
        }
        _ => None,
    };
    value.ok_or_else(|| {
        let expected = match ty {
            Type::Boolean => "a boolean",
            Type::Long => "an integer",
            Type::Double => "a number",
            Type::Bytes => "base64",
            Type::Date => "a date such as 2026-03-01",
            Type::Timestamp => "a timestamp such as 2026-03-01T12:30:00Z",
            Type::Array(_) => "an array",
            Type::Record(_) | Type::Map(_) => "an object",
            _ => "a string",
        };
        json.error(format!("expected {expected}, found {}", json.kind_name()))
    })
}

/// The double that prints as the same number.
fn double(text: &str, scratch: &mut Vec<u8>) -> Option<f64> {
    let number = Number::new(text);
    let double = text.parse::<f64>().ok().filter(|it| it.is_finite())?;
    if double.is_normal() && number.precision() <= DOUBLE_DIGITS {
        return Some(double);
    }
    print::double(double, scratch);
    (Number::new(str::from_utf8(scratch).ok()?) == number).then_some(double)
}

/// Nanoseconds since 1970. Without an offset, which Python's producers often omit, the time is UTC.
fn timestamp(text: &str) -> Option<i128> {
    let pieces = Pieces::parse(text).ok()?;
    let local = pieces.date().to_datetime(pieces.time().unwrap_or(Time::midnight()));
    let offset =
        pieces.offset().as_ref().map_or(0, |it| PiecesOffset::to_numeric_offset(it).seconds());
    Some(local.duration_since(print::EPOCH).as_nanos() - i128::from(offset) * 1_000_000_000)
}

/// A subschema that applies to a value, and whether it does so whenever the value is not null.
type Applied<'a> = (&'a Node, bool);

/// Identifies a type, to find where it contains itself.
fn with_children(subschemas: &[Applied<'_>]) -> Vec<*const Node> {
    let nodes = subschemas.iter().filter(|(node, _)| node.object.is_some() || node.array.is_some());
    nodes.map(|(node, _)| std::ptr::from_ref(*node)).collect()
}

struct Typer<'a> {
    graph: &'a Graph,
    budget: Budget,
    /// The types that are being derived.
    enclosing: Vec<Vec<*const Node>>,
}

impl<'a> Typer<'a> {
    /// `schemas`, and all that they apply to the same value.
    fn subschemas(&mut self, schemas: &[NodeId]) -> Result<Vec<Applied<'a>>, Exhausted> {
        let graph = self.graph;
        let mut stack: Vec<_> = schemas.iter().rev().map(|id| (*id, true)).collect();
        let mut found = Vec::new();
        let mut seen = HashSet::new();
        while let Some((id, is_certain)) = stack.pop() {
            if !seen.insert((id, is_certain)) {
                continue;
            }
            let node = &graph[id];
            found.push((node, is_certain));
            let mut inner: Vec<_> = node.conjuncts().map(|id| (id, is_certain)).collect();
            for branches in node.unions() {
                let not_null = branches.iter().filter(|id| graph[**id].possible != Types::NULL);
                let is_only = not_null.clone().count() == 1;
                self.budget.spend(branches.len())?;
                inner.extend(not_null.map(|id| (*id, is_certain && is_only)));
            }
            inner.extend(node.conditionals().map(|id| (id, false)));
            self.budget.spend(4 + inner.len())?;
            inner.sort_unstable_by(|a, b| b.cmp(a));
            stack.append(&mut inner);
        }
        Ok(found)
    }

    /// A property that only some alternatives declare can have any value.
    fn columns(&mut self, subschemas: &[Applied<'a>]) -> Vec<Column> {
        let mut names = Vec::new();
        let mut schemas = HashMap::<&str, Vec<NodeId>>::new();
        let mut required = HashSet::new();
        for (node, is_certain) in subschemas {
            let Some(rules) = &node.object else { continue };
            required.extend(rules.required.iter().filter(|_| *is_certain));
            let mut properties: Vec<_> = rules.properties.iter().collect();
            properties.sort_unstable_by_key(|(_, id)| self.graph[*id].place.index);
            for (name, id) in properties {
                names.extend((!schemas.contains_key(name.as_str())).then_some(name));
                schemas.entry(name).or_default().extend(is_certain.then_some(*id));
            }
        }
        let may_be_null = self.enclosing.len() == 1 && {
            let root = self.graph[Graph::ROOT].possible;
            root != Types::ALL && root.intersects(Types::NULL)
        };
        let column = |name: &String| {
            let schemas = &schemas[name.as_str()];
            let is_optional = may_be_null || !required.contains(name);
            let nullable = is_optional || self.possible(schemas).intersects(Types::NULL);
            Column { name: name.clone(), ty: self.type_of(schemas).unwrap_or(Type::Any), nullable }
        };
        names.into_iter().map(column).collect()
    }

    fn possible(&self, schemas: &[NodeId]) -> Types {
        schemas.iter().fold(Types::ALL, |types, id| types & self.graph[*id].possible)
    }

    /// The type of the values that satisfy all `schemas`.
    fn type_of(&mut self, schemas: &[NodeId]) -> Result<Type, Exhausted> {
        Ok(match self.possible(schemas).without(Types::NULL) {
            Types::BOOLEAN => Type::Boolean,
            Types::INTEGER => Type::Long,
            numbers if numbers != Types::NONE && numbers & Types::NUMBER == numbers => Type::Double,
            Types::STRING => {
                let certain =
                    self.subschemas(schemas).unwrap_or_default().into_iter().filter(|it| it.1);
                let mut types = certain.filter_map(|(node, _)| string_type(self.graph.json(node)));
                types.next().unwrap_or(Type::Text)
            }
            types @ (Types::ARRAY | Types::OBJECT) => {
                let subschemas = self.subschemas(schemas)?;
                let identity = with_children(&subschemas);
                if self.enclosing.len() == MAX_TYPE_DEPTH || self.enclosing.contains(&identity) {
                    return Ok(Type::Any);
                }
                self.enclosing.push(identity);
                let ty = self.container(types, &subschemas);
                self.enclosing.pop();
                ty?
            }
            _ => Type::Any,
        })
    }

    fn container(&mut self, types: Types, subschemas: &[Applied<'a>]) -> Result<Type, Exhausted> {
        let certain = subschemas.iter().filter(|it| it.1).map(|it| it.0);
        if types == Types::ARRAY {
            let items: Vec<_> = certain.filter_map(|node| node.array.as_ref()?.items).collect();
            return Ok(Type::Array(self.type_of(&items)?.into()));
        }
        for rules in subschemas.iter().filter_map(|(node, _)| node.object.as_ref()) {
            self.budget.spend(rules.required.len())?;
            rules
                .properties
                .iter()
                .try_for_each(|it| self.budget.spend(COLUMN_STEPS + it.0.len()))?;
        }
        let columns = self.columns(subschemas);
        if !columns.is_empty() {
            return Ok(Type::Record(columns));
        }
        let uniform =
            certain.filter_map(|it| it.object.as_ref()).filter(|it| it.patterns.is_empty());
        let values: Vec<_> = uniform.filter_map(|rules| rules.additional).collect();
        Ok(Type::Map(self.type_of(&values)?.into()))
    }
}

fn string_type(schema: Element<'_>) -> Option<Type> {
    let text = |keyword| schema.get(keyword).and_then(Element::as_str);
    match (text("format"), text("contentEncoding")) {
        (Some("date"), _) => Some(Type::Date),
        (Some("date-time"), _) => Some(Type::Timestamp),
        (_, Some("base64")) => Some(Type::Bytes),
        _ => None,
    }
}

/// Objects are closed, so that a later version can add a column and stay backward compatible.
pub(crate) fn define(name: &str, columns: &[Column]) -> Result<String, SchemaError> {
    let mut out = Vec::from(r#"{"$schema":"http://json-schema.org/draft-07/schema#","title":"#);
    print::string(name, &mut out);
    out.extend(br#","type":"object""#);
    write_properties(columns, 1, &mut out)?;
    out.push(b'}');
    Ok(String::from_utf8_lossy(&out).into_owned())
}

fn write_properties(
    columns: &[Column],
    depth: usize,
    out: &mut Vec<u8>,
) -> Result<(), SchemaError> {
    let mut names = HashSet::new();
    out.extend(br#","properties":{"#);
    for Column { name, ty, nullable } in columns {
        if !names.insert(name) {
            return Err(SchemaError::invalid(format!(
                "two columns are named \"{}\"",
                excerpt(name)
            )));
        }
        print::string(name, out);
        out.push(b':');
        write_type(ty, *nullable, depth, out)?;
        out.push(b',');
    }
    print::close(b'}', out);
    out.extend(br#","required":["#);
    for column in columns.iter().filter(|column| !column.nullable) {
        print::string(&column.name, out);
        out.push(b',');
    }
    print::close(b']', out);
    out.extend(br#","additionalProperties":false"#);
    Ok(())
}

fn write_type(
    ty: &Type,
    nullable: bool,
    depth: usize,
    out: &mut Vec<u8>,
) -> Result<(), SchemaError> {
    if depth > MAX_DEPTH {
        return Err(SchemaError::TooDeep);
    }
    // Decimals get no `multipleOf`, which validators compute with floats. The format `time` needs an offset.
    let (name, more) = match ty {
        Type::Any => {
            out.extend(b"{}");
            return Ok(());
        }
        Type::Boolean => ("boolean", ""),
        Type::Int | Type::Long => ("integer", ""),
        Type::Float | Type::Double | Type::Decimal { .. } => ("number", ""),
        Type::Text | Type::Time => ("string", ""),
        Type::Bytes => ("string", r#","contentEncoding":"base64""#),
        Type::Date => ("string", r#","format":"date""#),
        Type::Timestamp => ("string", r#","format":"date-time""#),
        Type::Array(_) => ("array", r#","items":"#),
        Type::Map(_) => ("object", r#","additionalProperties":"#),
        Type::Record(_) => ("object", ""),
    };
    let types = if nullable { format!(r#"["{name}","null"]"#) } else { format!(r#""{name}""#) };
    out.extend(format!(r#"{{"type":{types}{more}"#).bytes());
    match ty {
        Type::Array(inner) | Type::Map(inner) => write_type(inner, true, depth + 1, out)?,
        Type::Record(columns) => write_properties(columns, depth + 1, out)?,
        _ => {}
    }
    out.push(b'}');
    Ok(())
}
