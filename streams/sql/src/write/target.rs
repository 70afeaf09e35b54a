//! The topic that a statement writes: its columns, and the encoding of its keys and values.

use vltava_schemas::{Branches, MessageId, SchemaType, Type};
use vltava_streams::Encoder;

use super::restriction::Restriction;
use crate::ast::{Expr, Name, TableName};
use crate::catalog::Catalog;
use crate::column::ColumnType;
use crate::declaration::{ANY, Declaration};
use crate::error::{Span, SqlError, SqlState};
use crate::expr::{Cast, CastType};
use crate::lower::{limit_key, topic_key};
use crate::pg_catalog::names::existing_name;
use crate::rules::Rules;
use crate::value::{Arena, Failure, RowWriter, Value};

pub(super) const KEY: &str = "_key";
pub(super) const TIME: &str = "_time";
pub(super) const RANDOM_UUID: &str = "gen_random_uuid";

#[derive(Clone, Debug)]
pub(super) struct TargetColumn {
    pub(super) name: String,
    /// The type of a parameter in its place.
    pub(super) ty: ColumnType,
    /// `None` if values are written as they are.
    pub(super) cast: Option<Cast>,
    /// Only a dialect with typed values has one.
    restriction: Option<Restriction>,
}

impl TargetColumn {
    /// Checks or rounds a value that has the type of the column, as its declaration says.
    pub(super) fn fit<'a>(&self, value: Value<'a>, arena: &'a Arena) -> Result<Value<'a>, Failure> {
        self.restriction.map_or(Ok(value), |it| it.apply(value, arena))
    }

    /// The form in which the column has a value that equals this one. Only a time of day has several forms.
    pub(super) fn stored_form<'a>(
        &self,
        value: Value<'a>,
        arena: &'a Arena,
    ) -> Result<Value<'a>, Failure> {
        let Some(Restriction::Clock { keeps_offset, .. }) = self.restriction else {
            return Ok(value);
        };
        Restriction::Clock { unit: 1, keeps_offset }.apply(value, arena)
    }
}

#[derive(Debug)]
pub(super) struct Target {
    pub(super) topic: String,
    pub(super) is_table: bool,
    /// Those of the declaration, or else of the schema. Without either, it may have any.
    pub(super) columns: Vec<TargetColumn>,
    /// The values of omitted columns. A table without a primary key has one for `_key`.
    pub(super) defaults: Vec<(TargetColumn, Expr)>,
    /// The columns that cannot be NULL, including the key of a table.
    pub(super) required: Vec<String>,
    /// The names of the primary key, or else `_key`.
    pub(super) key: Vec<String>,
    /// The columns of an index that is not on the primary key. They must give the same keys.
    pub(super) indexed: Vec<String>,
    /// The length of keys that are big-endian integers.
    pub(super) key_bytes: Option<usize>,
    pub(super) key_encoder: Option<Encoder>,
    pub(super) value_encoder: Option<Encoder>,
    pub(super) rules: Rules,
}

impl Target {
    pub(super) fn new(name: &TableName, catalog: &dyn Catalog) -> Result<Self, SqlError> {
        let Name { text, span } = &existing_name(name, catalog)?;
        let rules = Rules::of_query(catalog);
        let invalid = |reason| SqlError::new(*span, reason, Declaration::HOW_TO_REMOVE);
        let declared = catalog.declaration(text).map_err(invalid)?.filter(|it| rules.applies(it));
        let is_declared = declared.is_some();
        let table = declared.unwrap_or_else(|| Declaration::plain(text));
        let Some(info) = catalog.topic(&table.topic) else {
            let error = SqlError::new(
                *span,
                format!("there is no topic {text}"),
                "CREATE TABLE creates one",
            );
            return Err(error.with_state(SqlState::UndefinedTable));
        };
        if table.has_envelope() {
            let message = format!("{text} has the change events of a database");
            let error = SqlError::new(*span, message, "change the row in that database");
            return Err(error.with_state(SqlState::FeatureNotSupported));
        }
        let encoder = |part: &str| {
            let subject = format!("{}-{part}", table.topic);
            let found = catalog.schema(&subject).map_err(|reason| {
                let message = format!("cannot read the schema of the subject {subject}: {reason}");
                SqlError::new(*span, message, format!("see `vltava schema show {subject}`"))
            })?;
            Ok::<_, SqlError>(found.map(|schema| Encoder::new(schema, MessageId::FIRST)))
        };
        let (key_encoder, value_encoder) = (encoder("key")?, encoder("value")?);
        let Self { mut columns, mut defaults, .. } = Self::declared(&table, rules)?;
        if columns.is_empty() {
            let fields = value_encoder.as_ref().and_then(Encoder::columns).unwrap_or_default();
            columns.extend(fields.iter().map(|field| {
                TargetColumn {
                    name: field.name.clone(),
                    ty: ColumnType::of_schema(&field.ty),
                    cast: cast_for_schema(
                        &field.ty,
                        key_encoder.is_none() && table.primary_key.contains(&field.name),
                    )
                    .map(Cast::from),
                    restriction: None,
                }
            }));
        }
        let key_bytes = table.decoding().and_then(|it| it.key_bytes);
        let has_own_keys = !is_declared || table.is_derived() || !table.primary_key.is_empty();
        let mut key = table.primary_key;
        if key.is_empty() {
            key.push(KEY.to_owned());
        }
        // The encoder takes the values in the order of its fields.
        let fields = key_encoder.as_ref().and_then(Encoder::columns).unwrap_or_default();
        if fields.len() == key.len() && fields.iter().all(|it| key.contains(&it.name)) {
            key = fields.iter().map(|it| it.name.clone()).collect();
        }
        let topic = table.topic;
        let is_compacted = rules.reads_compacted_as_table && catalog.is_compacted(&topic);
        let is_table = is_declared || info.is_table || is_compacted;
        let is_plain = is_table && key_encoder.is_none() && key_bytes.is_none();
        let indexed = catalog.index(&topic).filter(|it| is_plain && *it != key).unwrap_or_default();
        if !has_own_keys && is_plain && indexed.is_empty() {
            let column = TargetColumn {
                name: KEY.to_owned(),
                ty: ColumnType::Text,
                cast: None,
                restriction: None,
            };
            defaults.push((column, Expr::call(RANDOM_UUID, *span, Vec::new())));
        }
        let required = key.iter().filter(|_| is_table).cloned().chain(table.not_null).collect();
        Ok(Self {
            topic,
            is_table,
            columns,
            defaults,
            required,
            key,
            indexed,
            key_bytes,
            key_encoder,
            value_encoder,
            rules,
        })
    }

    /// Only the columns of a declaration, and their defaults.
    pub(super) fn declared(table: &Declaration, rules: Rules) -> Result<Self, SqlError> {
        let mut columns = Vec::new();
        for (name, declared) in &table.columns {
            let to = table.cast_to(declared);
            let ty = ColumnType::named(&to).unwrap_or(ColumnType::Text);
            let mut cast = (to.name.text != ANY).then(|| Cast::named(&to)).transpose()?;
            if let Some(cast) = &mut cast {
                cast.is_typed = rules.has_typed_values;
            }
            let restriction = Restriction::of(declared).filter(|_| rules.has_typed_values);
            columns.push(TargetColumn { name: name.clone(), ty, cast, restriction });
        }
        let default = |it: &TargetColumn| Some((it.clone(), table.defaults.get(&it.name)?.clone()));
        Ok(Self {
            topic: table.topic.clone(),
            is_table: true,
            defaults: columns.iter().filter_map(default).collect(),
            columns,
            required: Vec::new(),
            key: Vec::new(),
            indexed: Vec::new(),
            key_bytes: None,
            key_encoder: None,
            value_encoder: None,
            rules,
        })
    }

    pub(super) fn column(&self, name: &Name) -> Result<TargetColumn, SqlError> {
        let other = name.respelled(self.columns.iter().map(|it| it.name.as_str()));
        let Name { text, span } =
            other.as_ref().filter(|_| self.rules.ignores_case).unwrap_or(name);
        let column =
            |ty| Ok(TargetColumn { name: text.clone(), ty, cast: None, restriction: None });
        let (message, state) = match text.as_str() {
            KEY if self.key == [KEY] => return column(ColumnType::Text),
            TIME => return column(ColumnType::TimestampTz),
            KEY => ("the primary key determines _key".to_owned(), SqlState::FeatureNotSupported),
            "_value" | "_headers" | "_topic" | "_partition" | "_offset" => {
                (format!("{text} cannot be inserted"), SqlState::FeatureNotSupported)
            }
            _ if self.columns.is_empty() => return column(ColumnType::Text),
            _ => match self.columns.iter().find(|it| it.name == *text) {
                Some(found) => return Ok(found.clone()),
                None => (format!("{} has no column {text}", self.topic), SqlState::UndefinedColumn),
            },
        };
        Err(SqlError::new(*span, message, "DESCRIBE lists the columns").with_state(state))
    }

    /// The columns of [`Self::key`].
    pub(super) fn key_columns(&self, span: Span) -> Result<Vec<TargetColumn>, SqlError> {
        self.key.iter().map(|text| self.column(&Name { text: text.clone(), span })).collect()
    }

    /// The key of a record, from the values of [`Self::key`].
    pub(super) fn encode_key<'a>(
        &self,
        values: &[Value<'a>],
        arena: &'a Arena,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let Some(text) = topic_key(values, arena)? else { return Ok(None) };
        if self.is_table {
            limit_key(text)?;
        }
        if let Some(length) = self.key_bytes {
            let number = Value::from_utf8(Some(text), "the key")?;
            let number = CastType::Integer(8 * length as u32).cast(number, false, arena)?;
            let Value::Number(number) = number else { return Err(Failure::damaged()) };
            return Ok(number.to_i64().map(|it| it.to_be_bytes()[8 - length..].to_vec()));
        }
        let Some(encoder) = &self.key_encoder else { return Ok(Some(text.to_vec())) };
        // Only the text is encoded, so it must fit a single branch of a union.
        let has_unions = encoder.registered().schema.has_unions();
        let known = if has_unions { Branches::all_lost() } else { Branches::default() };
        let mut key = Vec::new();
        encoder.typed_text(text, &known, &mut Vec::new(), &mut key).map_err(|error| {
            Failure::new(format_args!("the key does not match the schema of its topic: {error}"))
        })?;
        Ok(Some(key))
    }

    /// The key that the primary key of a row gives. `None` if that has a NULL.
    pub(super) fn key_of_row<'a>(
        &self,
        json: &'a [u8],
        arena: &'a Arena,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let values = self.values_of_row(&self.key, json, arena)?;
        if values.iter().any(|it| it.is_null()) {
            Ok(None)
        } else {
            self.encode_key(&values, arena)
        }
    }

    /// The values of some columns of a row, in their types.
    pub(super) fn values_of_row<'a>(
        &self,
        names: &[String],
        json: &'a [u8],
        arena: &'a Arena,
    ) -> Result<Vec<Value<'a>>, Failure> {
        let row = Value::parse_json(json, arena)?;
        let mut values = Vec::new();
        for name in names {
            let value = row.field(name, arena)?;
            let cast = self.columns.iter().find(|it| it.name == *name).and_then(|it| it.cast);
            let cast = cast.filter(|_| !value.is_null());
            values.push(cast.map_or(Ok(value), |to| to.apply(value, false, arena))?);
        }
        Ok(values)
    }

    /// The value of a record, from the names and values of its fields.
    pub(super) fn encode_value<'a>(
        &self,
        mut fields: Vec<(&str, Value<'a>)>,
        arena: &'a Arena,
    ) -> Result<Vec<u8>, Failure> {
        let row = object(&fields, arena)?;
        let Some(encoder) = &self.value_encoder else { return Ok(row) };
        let mut value = Vec::new();
        let mut encoded = encoder.json(&row, &mut value);
        // In JSON Schema, an optional field that is missing may match where a null does not.
        if encoded.is_err() && encoder.registered().schema.schema_type() == SchemaType::Json {
            fields.retain(|(_, value)| !value.is_null());
            encoded = encoder.json(&object(&fields, arena)?, &mut value).or(encoded);
        }
        encoded.map_err(|error| {
            Failure::new(format_args!("the row does not match the schema of its topic: {error}"))
        })?;
        Ok(value)
    }
}

fn object<'a>(fields: &[(&str, Value<'a>)], arena: &'a Arena) -> Result<Vec<u8>, Failure> {
    let values: Vec<_> = fields.iter().map(|(_, value)| *value).collect();
    let writer = RowWriter::new(fields.iter().map(|(name, _)| Some(*name)));
    Ok(writer.write(&values, arena)?.as_bytes().to_vec())
}

/// The cast that makes a literal fit a field of a schema. The encoder itself reads times, but in the text of
/// a key, equal times must have one spelling.
fn cast_for_schema(ty: &Type, is_text_key: bool) -> Option<CastType> {
    match ty {
        Type::Date if is_text_key => Some(CastType::Date),
        Type::Timestamp if is_text_key => Some(CastType::Instant),
        Type::Boolean => Some(CastType::Bool),
        Type::Int | Type::Long | Type::Float | Type::Double | Type::Decimal { .. } => {
            Some(CastType::Decimal(None))
        }
        Type::Array(_) | Type::Map(_) | Type::Record(_) => Some(CastType::Json),
        Type::Text | Type::Bytes | Type::Date | Type::Time | Type::Timestamp | Type::Any => None,
    }
}
