//! The schemas of a statement's topics: the columns of its inputs, and the encoding of its result.

use std::sync::Arc;

use vltava_schemas::{Column, MessageId, Schema, SchemaType, Type};
use vltava_streams::Encoder;
use vltava_streams::log_access::schemas::Registered;

use super::options::Format;
use super::originals::{has_open_type, no_message};
use super::scope::{Names, unknown_among};
use super::tree::{Node, Output, Slot, Source};
use super::types::{field_of, heap_bytes, of_column_type, scalar_name, type_of};
use super::{Binder, TYPE_BYTES_PER_WORK};
use crate::ast::{BinaryOperator, CreatePipeline, Expr, ExprKind, Name, TableName, Target};
use crate::error::{Span, SqlError, SqlState};

/// A column of the result.
struct Written<'b> {
    name: &'b str,
    ty: Option<&'b Type>,
    span: Span,
}

impl Binder<'_> {
    /// The schema of a topic's `key` or `value`, if it has one.
    pub(super) fn schema(
        &mut self,
        topic: &str,
        part: &str,
        span: Span,
    ) -> Result<Option<Registered>, SqlError> {
        let subject = format!("{topic}-{part}");
        let found = self.catalog.schema(&subject).map_err(|reason| {
            let message = format!("cannot read the schema of the subject {subject}: {reason}");
            SqlError::new(span, message, format!("see `vltava schema show {subject}`"))
        })?;
        self.uses.schemas.extend(found.as_ref().map(|found| (subject, found.id)));
        Ok(found)
    }

    /// Gives the record of a topic the columns of its schema. Returns whether its keys have a schema.
    pub(super) fn declare(
        &mut self,
        topic: &str,
        record: Slot,
        span: Span,
    ) -> Result<bool, SqlError> {
        let value = self.schema(topic, "value", span)?.map(|it| it.schema);
        let columns = value.as_ref().and_then(|it| it.columns(MessageId::FIRST));
        self.columns[record].schema = value;
        self.columns[record].ty = columns.map(|all| Arc::new(Type::Record(all)));
        self.columns[record].key_schema = self.schema(topic, "key", span)?.map(|it| it.schema);
        Ok(self.columns[record].key_schema.is_some())
    }

    /// Adds a column whose type is known.
    pub(super) fn typed_column(&mut self, text: &str, ty: Type) -> Slot {
        let slot = self.column(text);
        self.columns[slot].ty = Some(Arc::new(ty));
        slot
    }

    /// The fields of an object, if a schema declares them.
    pub(super) fn declared(&self, object: Slot) -> Option<&[Column]> {
        declared(self.columns[object].ty.as_deref()?)
    }

    /// The type of the fields in `path` of a column. It is an error if a schema lacks one of them.
    pub(super) fn type_within(&self, slot: Slot, path: &[Name]) -> Result<Option<&Type>, SqlError> {
        let mut ty = self.columns[slot].ty.as_deref();
        for name in path {
            let Some(object) = ty else { break };
            ty = field_of(object, &name.text);
            if let Some(columns) = declared(object).filter(|_| ty.is_none()) {
                return Err(unknown_among(name, columns.iter().map(|it| it.name.as_str())));
            }
        }
        Ok(ty)
    }

    /// Chooses the schemas with which a pipeline writes. `spans` has the place of each field of `output`.
    pub(super) fn encode(
        &mut self,
        create: &CreatePipeline,
        output: &mut Output,
        root: &Node,
        spans: &[Span],
    ) -> Result<(), SqlError> {
        let (Target::Topic(TableName { text: topic, span, .. }), format) =
            (&create.target, self.options.format)
        else {
            return self.options.format.map_or(Ok(()), |_| {
                Err(SqlError::new(
                    create.name.span,
                    "only a topic has a format",
                    "remove the option",
                ))
            });
        };
        if format == Some(Format::Json) {
            return Ok(());
        }
        let (key, mut value) =
            (self.schema(topic, "key", *span)?, self.schema(topic, "value", *span)?);
        // Columns can share a large type, and the type of the row has a copy for each.
        for (_, slot) in &output.fields {
            let bytes = self.columns[*slot].ty.as_deref().map_or(0, heap_bytes);
            self.charge(*span, bytes / TYPE_BYTES_PER_WORK)?;
        }
        let written = self.written(output, spans);
        let mut new = None;
        let mut message = MessageId::FIRST;
        let row_type = row_type(&written);
        match (format, &value) {
            // It was registered when the statement was created, and that id is the one to write.
            (Some(Format::Schema(_)), Some(_)) if self.catalog.origin().is_stored => {}
            (Some(Format::Schema(schema_type)), _) => {
                let schema = Arc::new(define(schema_type, topic, *span, written)?);
                new = Some((format!("{topic}-value"), schema.clone()));
                value = Some(Registered { id: 0, schema });
            }
            (_, Some(Registered { schema, .. })) => {
                let fits = |message: MessageId| check_fit(schema, message, topic, *span, &written);
                message = match &self.options.message {
                    Some(Name { text, span }) => {
                        schema.find_message(text).ok_or_else(|| no_message(schema, text, *span))?
                    }
                    None => self.choose_message(output, schema, *span, |it| fits(it).is_ok())?,
                };
                fits(message)?;
                self.check_message_is_kept(output, (&**schema, message), *span, |it| {
                    fits(it).is_ok()
                })?;
            }
            (_, None) => {}
        }
        if output.topic.is_some() && (key.is_some() || value.is_some()) {
            let message = format!("the schema of {topic} is not that of the topics in _topic");
            return Err(SqlError::new(
                *span,
                message,
                "add WITH (format = 'json'), or remove _topic",
            ));
        }
        self.uses.new_schema = new;
        output.row_type = row_type.filter(|_| value.is_some()).map(Arc::new);
        if let Some(value) = &value {
            self.keep_originals(output, root, &value.schema, message);
            self.check_originals(output, &value.schema, spans)?;
            output.copied_id = self.is_copy(output, root, value).then_some(value.id);
        }
        if let Some(key) = &key {
            output.key_types = self.key_types(output, root, &key.schema, *span)?;
        }
        output.key_encoder = key.map(|key| Arc::new(Encoder::new(key, MessageId::FIRST)));
        output.value_encoder = value.map(|value| Arc::new(Encoder::new(value, message)));
        Ok(())
    }

    /// Whether the result has the values of one topic as they are, and that has the schema of the target.
    /// JSON Schema is excluded, because only writing validates it.
    fn is_copy(&self, output: &Output, root: &Node, target: &Registered) -> bool {
        let Source::Scan { topic, record, .. } = &*root.source else { return false };
        let source = self.columns[*record].schema.as_ref();
        output.fields == [(None, *record)]
            && self.options.message.is_none()
            && target.schema.schema_type() != SchemaType::Json
            // In another context, the same id can be another schema.
            && self.uses.schemas.get(&format!("{topic}-value")) == Some(&target.id)
            && source.is_some_and(|schema| schema.text() == target.schema.text())
    }

    /// The columns of the result, with those of each `*`. The error has the place of one that is not known.
    fn written<'b>(&'b self, output: &'b Output, spans: &[Span]) -> Vec<Result<Written<'b>, Span>> {
        let is_named = |name: &str| output.fields.iter().any(|it| it.0.as_deref() == Some(name));
        let mut all = Vec::new();
        for ((name, slot), &span) in output.fields.iter().zip(spans) {
            match (name, self.declared(*slot)) {
                (Some(name), _) => {
                    all.push(Ok(Written { name, ty: self.columns[*slot].ty.as_deref(), span }));
                }
                (None, Some(columns)) => {
                    let kept = columns.iter().filter(|it| !is_named(&it.name));
                    all.extend(
                        kept.map(|it| Ok(Written { name: &it.name, ty: Some(&it.ty), span })),
                    );
                }
                (None, None) => all.push(Err(span)),
            }
        }
        all
    }
}

impl Names<'_, '_> {
    /// The type of an expression. `skip` gives the number of names at the start of a path that are no column.
    pub(super) fn type_of(
        &mut self,
        expr: &Expr,
        skip: &dyn Fn(&[Name]) -> usize,
    ) -> Option<Arc<Type>> {
        if self.binder.uses.schemas.is_empty() && self.binder.options.format.is_none() {
            return None;
        }
        let mut of_path = |path: &[Name]| {
            if path[0].text.is_empty() {
                return self.binder.columns[self.binder.subqueries.result_at(path[0].span)?]
                    .ty
                    .as_deref()
                    .cloned();
            }
            let path = &path[skip(path)..];
            let (slot, taken) = self.resolve(path).ok()?;
            self.binder.type_within(slot, &path[taken..]).ok()?.cloned()
        };
        let ty = match (type_of(expr, &mut of_path), self.certain_shape(expr).scalar()) {
            // `||` takes an array for a text.
            (None | Some(Type::Text), Some(certain)) => of_column_type(certain)?,
            (ty, _) => ty?,
        };
        Some(self.binder.keep_type(ty))
    }

    /// Rejects a comparison of a field of a schema with a constant of another type: every record would fail.
    pub(super) fn check_comparison(&mut self, expr: &Expr) -> Result<(), SqlError> {
        use BinaryOperator::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual, NotEqual};
        let ExprKind::Binary(
            left,
            Equal | NotEqual | Less | LessOrEqual | Greater | GreaterOrEqual,
            right,
        ) = &expr.kind
        else {
            return Ok(());
        };
        if self.binder.rules.has_typed_values {
            return Ok(());
        }
        for (field, constant) in [(left, right), (right, left)] {
            if let (ExprKind::Path(path), ExprKind::Number(_) | ExprKind::Text(_)) =
                (&field.kind, &constant.kind)
                && self.binder.purpose.typed_literal(constant).is_none()
                && let Ok((slot, taken)) = self.resolve(path)
                && self.binder.columns[slot]
                    .member_of
                    .is_some_and(|it| self.binder.declared(it).is_some())
                && let Some(own) =
                    self.binder.type_within(slot, &path[taken..])?.and_then(scalar_name)
                && let Some(other) = type_of(constant, &mut |_| None).as_ref().and_then(scalar_name)
                && own != other
            {
                let name = &path[path.len() - 1].text;
                let message = format!("{name} is {own}, and cannot be compared with {other}");
                return Err(SqlError::new(
                    constant.span,
                    message,
                    format!("write {own}, or cast {name}"),
                )
                .with_state(SqlState::UndefinedFunction));
            }
        }
        Ok(())
    }
}

/// A record without fields, as JSON Schema's plain `object`, may have any.
fn declared(ty: &Type) -> Option<&[Column]> {
    match ty {
        Type::Record(columns) if !columns.is_empty() => Some(columns),
        _ => None,
    }
}

fn row_type(written: &[Result<Written<'_>, Span>]) -> Option<Type> {
    let columns = written.iter().map(|column| {
        let Written { name, ty, .. } = column.as_ref().ok()?;
        Some(Column {
            name: (*name).to_owned(),
            ty: ty.cloned().unwrap_or(Type::Any),
            nullable: true,
        })
    });
    columns.collect::<Option<_>>().map(Type::Record)
}

/// The schema of a result. All its fields can be NULL, so one that is added or removed is compatible.
fn define(
    schema_type: SchemaType,
    topic: &str,
    span: Span,
    written: Vec<Result<Written<'_>, Span>>,
) -> Result<Schema, SqlError> {
    let mut columns = Vec::new();
    for column in written {
        let Written { name, ty, span } = column.map_err(|span| {
            SqlError::new(
                span,
                "no schema has the columns of this *",
                "list them, each with a cast",
            )
        })?;
        let ty = ty.cloned().or((schema_type == SchemaType::Json).then_some(Type::Any));
        let ty = ty.ok_or_else(|| {
            let help = "cast it, as in ::text, ::bigint, ::decimal(12, 2) or ::timestamptz";
            SqlError::new(span, format!("the schema needs the type of {name}"), help)
        })?;
        columns.push(Column { name: name.to_owned(), ty, nullable: true });
    }
    let mut name = topic.replace(|it: char| !it.is_ascii_alphanumeric(), "_");
    if !name.starts_with(|it: char| it.is_ascii_alphabetic()) {
        name.insert(0, 'T');
    }
    // In upper case, it is no keyword and no primitive type.
    name[..1].make_ascii_uppercase();
    let text = Schema::define(schema_type, &name, &columns);
    text.and_then(|text| Schema::parse(schema_type, &text, &[])).map_err(|error| {
        let message = format!("{schema_type} cannot describe this result: {error}");
        let is_open = columns.iter().any(|it| has_open_type(&it.ty));
        let help = if is_open && schema_type == SchemaType::Avro {
            "to keep a union, register a schema for the target and remove the option format; \
             or select single values, as in column.field::bigint"
        } else {
            "rename or cast the column, or choose another format"
        };
        SqlError::new(span, message, help)
    })
}

/// Checks the columns of a result against the schema that its topic has.
fn check_fit(
    schema: &Schema,
    message: MessageId,
    topic: &str,
    span: Span,
    written: &[Result<Written<'_>, Span>],
) -> Result<(), SqlError> {
    let columns = schema.columns(message);
    if columns.is_none() && !schema.has_unions() && schema.schema_type() != SchemaType::Json {
        let message = format!("the schema of {topic} is not a record, so it cannot hold a row");
        return Err(SqlError::new(span, message, "write to another topic"));
    }
    let Some(columns) = columns.filter(|all| !all.is_empty()) else { return Ok(()) };
    for &Written { name, ty, span } in written.iter().flatten() {
        let Some(column) = columns.iter().find(|it| it.name == name) else {
            let name = Name { text: name.to_owned(), span };
            let message = format!("the schema of {topic} has no column {}", name.text);
            return Err(SqlError {
                message,
                ..unknown_among(&name, columns.iter().map(|it| it.name.as_str()))
            });
        };
        if let (Some(own), Some(wanted)) = (ty.and_then(scalar_name), scalar_name(&column.ty))
            && own != wanted
        {
            let message = format!("{name} is {own}, and in the schema of {topic} it is {wanted}");
            return Err(SqlError::new(span, message, "cast it"));
        }
    }
    // A `*` without a schema may have any column.
    let may_be = |column: &Result<Written<'_>, Span>, name: &str| {
        column.as_ref().ok().is_none_or(|it| it.name == name)
    };
    let lacking = schema
        .required(message)
        .into_iter()
        .find(|name| !written.iter().any(|it| may_be(it, name)));
    lacking.map_or(Ok(()), |name| {
        let message = format!("the schema of {topic} requires the column {name}");
        Err(SqlError::new(span, message, format!("select it, or a value AS {name}")))
    })
}
