//! From a record to columns, and back.

use serde_json::{Value as Json, json};

use super::{AvroSchema, Kind, Logical, Node, NodeId, Record};
use crate::limits::{Budget, MAX_DEPTH};
use crate::temporal::Temporal;
use crate::{Column, SchemaError, Type};

impl AvroSchema {
    pub(crate) fn columns(&self) -> Option<Vec<Column>> {
        let Kind::Record(record) = &self.nodes[self.root].kind else { return None };
        let budget = Budget::for_payload(0);
        Some(Expansion { nodes: &self.nodes, path: vec![self.root], budget }.columns(record))
    }
}

/// Spells out types. A named type can be used many times, so there is a budget.
struct Expansion<'a> {
    nodes: &'a [Node],
    /// The types that contain the current one.
    path: Vec<NodeId>,
    budget: Budget,
}

impl Expansion<'_> {
    fn columns(&mut self, record: &Record) -> Vec<Column> {
        let columns = record.fields.iter().map(|field| {
            let (ty, nullable) = self.nullable(field.node);
            Column { name: field.name.clone(), ty, nullable }
        });
        columns.collect()
    }

    fn nullable(&mut self, id: NodeId) -> (Type, bool) {
        let branches = match &self.nodes[id].kind {
            Kind::Union(branches) => branches,
            _ => std::slice::from_ref(&id),
        };
        let is_null = |id: &NodeId| matches!(self.nodes[*id].kind, Kind::Null);
        match branches {
            [only] if !is_null(only) => (self.ty(*only), false),
            [null, other] | [other, null] if is_null(null) => (self.ty(*other), true),
            _ => {
                // A long union is not searched: each use of its record would search it again.
                (Type::Any, branches.len() > MAX_DEPTH || branches.iter().any(is_null))
            }
        }
    }

    fn ty(&mut self, id: NodeId) -> Type {
        let node = &self.nodes[id];
        match (&node.kind, node.logical) {
            (_, Some(Logical::Decimal { precision, scale })) => Type::Decimal { precision, scale },
            (_, Some(Logical::Temporal(Temporal::Date))) => Type::Date,
            (_, Some(Logical::Temporal(Temporal::Time(_)))) => Type::Time,
            (_, Some(Logical::Temporal(_))) => Type::Timestamp,
            (_, Some(Logical::Uuid)) | (Kind::String | Kind::Enum(_), _) => Type::Text,
            (Kind::Boolean, _) => Type::Boolean,
            (Kind::Int, _) => Type::Int,
            (Kind::Long, _) => Type::Long,
            (Kind::Float, _) => Type::Float,
            (Kind::Double, _) => Type::Double,
            (Kind::Bytes | Kind::Fixed(_), _) => Type::Bytes,
            _ if self.path.len() == MAX_DEPTH || self.path.contains(&id) => Type::Any,
            (kind, _) => {
                self.path.push(id);
                let ty = self.container(kind).unwrap_or(Type::Any);
                self.path.pop();
                ty
            }
        }
    }

    fn container(&mut self, kind: &Kind) -> Option<Type> {
        self.budget.spend(1).ok()?;
        match kind {
            Kind::Array(item) => Some(Type::Array(Box::new(self.nullable(*item).0))),
            Kind::Map(value) => Some(Type::Map(Box::new(self.nullable(*value).0))),
            Kind::Record(record) => {
                self.budget
                    .spend(record.fields.iter().map(|it| 1 + it.name.len() / 64).sum())
                    .ok()?;
                Some(Type::Record(self.columns(record)))
            }
            _ => None,
        }
    }
}

/// A nullable column gets the default null, so adding or removing one is compatible.
pub(crate) fn define(name: &str, columns: &[Column]) -> Result<String, SchemaError> {
    let schema = AvroSchema::parse(&record(name, columns)?.to_string(), &[])?;
    schema.validate_new()?;
    Ok(schema.text)
}

/// A nested record is named after its column, in the namespace of its parent's full name. So its
/// name is unique, and does not change with other columns.
fn record(name: &str, columns: &[Column]) -> Result<Json, SchemaError> {
    let fields = columns.iter().map(|column| {
        let ty = schema_of(&column.ty, name, &column.name)?;
        Ok(if column.nullable {
            json!({"name": column.name, "type": ["null", ty], "default": null})
        } else {
            json!({"name": column.name, "type": ty})
        })
    });
    let fields = fields.collect::<Result<Vec<_>, SchemaError>>()?;
    Ok(json!({"type": "record", "name": name, "fields": fields}))
}

fn schema_of(ty: &Type, parent: &str, column: &str) -> Result<Json, SchemaError> {
    Ok(match ty {
        Type::Boolean => json!("boolean"),
        Type::Int => json!("int"),
        Type::Long => json!("long"),
        Type::Float => json!("float"),
        Type::Double => json!("double"),
        Type::Text => json!("string"),
        Type::Bytes => json!("bytes"),
        Type::Decimal { precision, scale } => {
            json!({"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale})
        }
        Type::Date => json!({"type": "int", "logicalType": "date"}),
        Type::Time => json!({"type": "long", "logicalType": "time-micros"}),
        Type::Timestamp => json!({"type": "long", "logicalType": "timestamp-micros"}),
        Type::Array(item) => {
            json!({"type": "array", "items": ["null", schema_of(item, parent, column)?]})
        }
        Type::Map(value) => {
            json!({"type": "map", "values": ["null", schema_of(value, parent, column)?]})
        }
        Type::Record(columns) => record(&format!("{parent}.{column}"), columns)?,
        Type::Any => {
            let sentence = format!("Avro needs a single type for the column {column}");
            return Err(SchemaError::Invalid(sentence));
        }
    })
}
