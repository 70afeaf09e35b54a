//! Declared tables, the input that has a column without an alias, and the columns of `field.*`.

use std::sync::Arc;

use vltava_schemas::{MessageId, SchemaType, Type};

use super::from::quoted;
use super::scope::Names;
use super::tree::{Member, Op, Output, Reading, Slot, ValueOf};
use super::types::field_of;
use super::{Binder, Relation, Rows, hash};
use crate::Plan;
use crate::ast::{CreatePipeline, Expr, ExprKind, Name, TableName, Target};
use crate::column::Modifier;
use crate::debezium::{Logical, Logicals};
use crate::declaration::{ANY, Declaration};
use crate::error::{Span, SqlError};
use crate::pg_catalog::names::defined_name;

impl Plan {
    /// Whether it reads a topic by its plain name as a stream. If the topic were compacted, that name would
    /// mean a table.
    pub fn reads_as_plain_stream(&self, topic: &str) -> bool {
        self.tree.uses.plain_streams.contains(topic)
    }
}

impl Binder<'_> {
    pub(super) fn find_declaration(
        &self,
        name: &str,
        span: Span,
    ) -> Result<Option<Declaration>, SqlError> {
        let help = Declaration::HOW_TO_REMOVE;
        let found =
            self.catalog.declaration(name).map_err(|reason| SqlError::new(span, reason, help));
        Ok(found?.filter(|table| self.rules.applies(table)))
    }

    /// The declaration for a name in `FROM`. A marked or compacted topic gets one if it is read by its plain
    /// name, so that a stored statement does not depend on its settings. The statement stores it under the
    /// name as it is written, so a later topic with that spelling changes nothing either.
    pub(super) fn declaration(
        &mut self,
        name: &str,
        reading: Reading,
        written: &TableName,
    ) -> Result<Option<Declaration>, SqlError> {
        let span = written.span;
        if !self.rules.reads_declarations {
            return Ok(None);
        }
        let is_new = !self.catalog.origin().is_stored;
        let defined = is_new.then(|| defined_name(name, written, self.catalog)).flatten();
        let defined = defined.as_deref().unwrap_or(name);
        let mut found = self.find_declaration(defined, span)?;
        let is_plain = reading == Reading::Records && is_new && found.is_none();
        let mut is_marked = is_plain && self.catalog.topic(name).is_some_and(|it| it.is_table);
        let is_compacted = is_plain && !is_marked && self.catalog.is_compacted(name);
        if is_compacted && self.rules.reads_compacted_as_table {
            self.note_change(span, || {
                format!("`{name}` means the rows of the compacted topic, and not its records")
            });
            is_marked = true;
        } else if is_compacted {
            self.uses.warnings.insert(format!(
                "{name} is compacted, but is read as a stream, with each version of a row that compaction has \
                 not removed yet; write TABLE({0}) for its rows, or CHANGES({0}) for its changes",
                quoted(name)
            ));
        }
        if let Some(table) = &mut found {
            // Reading ignores `NOT NULL` and `DEFAULT`, so changing them must not require a rebuild.
            table.not_null.clear();
            table.defaults.clear();
        }
        let found = found.or_else(|| is_marked.then(|| Declaration::plain(name)));
        if reading == Reading::Records && found.is_none() {
            self.uses.plain_streams.insert(name.to_owned());
        }
        self.uses.tables.extend(found.clone().map(|table| (name.to_owned(), table)));
        Ok(found)
    }

    /// Rejects a target whose declaration could not read the results.
    pub(super) fn check_declared_target(&self, create: &CreatePipeline) -> Result<(), SqlError> {
        let Target::Topic(TableName { text, span, .. }) = &create.target else { return Ok(()) };
        let message = match self.find_declaration(text, *span)? {
            Some(table) if table.decoding().is_some() => {
                format!("a pipeline cannot write the envelope or the key format of {text}")
            }
            Some(table) if table.topic != *text => {
                format!("{text} is not a topic, but the table of the topic {}", table.topic)
            }
            _ => return Ok(()),
        };
        Err(SqlError::new(*span, message, "write to another topic"))
    }

    /// A warning, unless the columns of the target's primary key are those of the result's key.
    pub(super) fn other_key(&self, create: &CreatePipeline, output: &Output) -> Option<String> {
        let Target::Topic(TableName { text, .. }) = &create.target else { return None };
        let names = self.catalog.declaration(text).ok()?.filter(|it| !it.is_derived())?.primary_key;
        let is_named = |slot: Slot, name: &String| {
            output.fields.iter().any(|(own, field)| match own {
                Some(own) => own == name && *field == slot,
                None => self.columns[*field].members.contains(&(Member::Field(name.clone()), slot)),
            })
        };
        let key =
            output.table.as_ref().map_or(std::slice::from_ref(&output.key), |it| &it.slots[..]);
        let is_same = key.len() == names.len()
            && key.iter().all(|slot| names.iter().any(|name| is_named(*slot, name)));
        (!is_same && !names.is_empty()).then(|| {
            format!(
                "{text} declares the primary key ({}), but the result has the key ({}); to change that, \
                 select the key AS _key",
                names.join(", "),
                self.texts(key)
            )
        })
    }

    /// Applies a declaration to the scan of its topic.
    pub(super) fn apply_declaration(
        &mut self,
        table: &Declaration,
        rows: &mut Rows,
        relation: &mut Relation,
    ) -> Result<(), SqlError> {
        let record = relation.items[0].1;
        let span = rows.node.span;
        // The timestamps of a computed table say when its rows were written, and not since when they hold.
        rows.is_read_first |= table.is_derived();
        let mut key = table.primary_key.clone();
        if let Some(decoding) = table.decoding() {
            self.columns[record].decoding = Some(Arc::new(decoding));
            if table.has_envelope() {
                self.unwrap_schema(record, span)?;
                if key.is_empty() {
                    key = self.key_of_events(record, &table.topic);
                }
            }
            self.columns[record].key_schema = None;
            // Producers have chosen partitions by the encoded keys.
            rows.placed = None;
            rows.origin = format!("{} declared {:08x}", rows.origin, hash(&table.to_string()));
        }
        let path = |name: &str| [Name { text: name.to_owned(), span }];
        let mut names = Names::new(self, std::slice::from_ref(relation), rows.time);
        names.declaration = Some(table);
        let mut items = Vec::new();
        for (name, ty) in &table.columns {
            // With the alias, the name cannot mean a column of an outer query.
            let kind = ExprKind::Path([path(&table.topic), path(name)].concat());
            let field = Expr { kind, span };
            let column = match ty.name.text.as_str() {
                ANY => field,
                // A statement writes JSON as it is, so a string must not be parsed again.
                "jsonb" if table.is_derived() => Expr::call("to_jsonb", span, vec![field]),
                _ => {
                    let to = table.cast_to(ty);
                    Expr { kind: ExprKind::Cast { value: field.into(), to, is_try: false }, span }
                }
            };
            let slot = names.slot(&column, &mut rows.node.ops)?;
            names.binder.columns[slot].declared_in = Some(record);
            names.binder.columns[slot].modifier = Modifier::of(ty);
            items.push((Some(name.clone()), slot));
        }
        if table.has_all_columns() {
            relation.items.clear();
        }
        relation.items.extend(items);
        for name in key {
            self.type_within(record, &path(&name))?;
            let cast = relation.items.iter().find(|(own, _)| own.as_ref() == Some(&name));
            let slot = cast.map_or_else(|| self.member(record, &Member::Field(name)), |it| it.1);
            self.columns[relation.key].primary_key.get_or_insert_default().push(slot);
        }
        if table.has_one_row() {
            self.columns[relation.key].primary_key.get_or_insert_default();
        }
        self.check_size(span, 0)
    }

    /// Gives a record the columns of its field `after`, with the types that they are converted to.
    fn unwrap_schema(&mut self, record: Slot, span: Span) -> Result<(), SqlError> {
        let record = &mut self.columns[record];
        let schema = record.schema.take();
        let event = record.ty.take();
        let Some(schema) = schema.filter(|it| it.schema_type() == SchemaType::Avro) else {
            return Ok(());
        };
        let after = event.as_deref().and_then(|it| field_of(it, "after")).cloned();
        let (Some(Type::Record(mut columns)), Ok(logicals)) = (after, Logicals::of_avro(&schema))
        else {
            let message = "the schema of this topic is not that of Debezium's events";
            return Err(SqlError::new(span, message, "declare the table without an envelope"));
        };
        for column in &mut columns {
            column.ty = match (logicals.0.get(&column.name), &column.ty) {
                (None, _) | (_, Type::Decimal { .. }) => continue,
                (Some(Logical::Date), Type::Int | Type::Date) => Type::Date,
                (Some(Logical::Instant), Type::Text) => Type::Timestamp,
                (Some(Logical::Time(_)), Type::Int | Type::Long | Type::Time) => Type::Text,
                (Some(_), _) => Type::Any,
            };
        }
        record.ty = Some(Arc::new(Type::Record(columns)));
        Ok(())
    }

    /// The fields of Debezium's keys, if they are known and all of them are columns.
    fn key_of_events(&mut self, record: Slot, topic: &str) -> Vec<String> {
        let key: Vec<_> = if let Some(schema) = &self.columns[record].key_schema {
            schema.columns(MessageId::FIRST).into_iter().flatten().map(|it| it.name).collect()
        } else {
            let Some(sample) = self.catalog.sample(topic) else { return Vec::new() };
            self.uses.samples.entry(topic.to_owned()).or_default().key.clone_from(&sample.key);
            sample.key.clone()
        };
        let is_in_row = key.iter().all(|name| self.has_field(record, name) == Some(true));
        if is_in_row { key } else { Vec::new() }
    }

    /// Whether a relation has a column: by its declaration, its schema, or else the newest records. `None` if
    /// that is not known.
    pub(super) fn has_column(&mut self, relation: &Relation, name: &str) -> Option<bool> {
        if relation.items.iter().any(|(own, _)| own.as_deref() == Some(name)) {
            return Some(true);
        }
        let objects = relation.items.iter().filter(|it| it.0.is_none() && !relation.is_element);
        self.any_has_field(&objects.map(|it| it.1).collect::<Vec<_>>(), name)
    }

    fn any_has_field(&mut self, objects: &[Slot], name: &str) -> Option<bool> {
        let all: Vec<_> = objects.iter().map(|object| self.has_field(*object, name)).collect();
        if all.contains(&Some(true)) { Some(true) } else { (!all.contains(&None)).then_some(false) }
    }

    /// Like [`Self::has_column`], for an object.
    pub(super) fn has_field(&mut self, object: Slot, name: &str) -> Option<bool> {
        if let Some(columns) = self.declared(object) {
            return Some(columns.iter().any(|it| it.name == name));
        }
        let column = &self.columns[object];
        if !column.parts.is_empty() {
            return self.any_has_field(&column.parts.clone(), name);
        }
        let ValueOf { topic, added } =
            column.value_of.as_ref().filter(|_| self.rules.resolves_by_fields)?;
        if added.iter().any(|own| own == name) {
            return Some(true);
        }
        // `CHANGES` reads whole events, but the sample has their rows.
        let has_events =
            self.uses.tables.values().any(|it| it.topic == *topic && it.has_envelope());
        if has_events && column.decoding.is_none() {
            return None;
        }
        let found = self.catalog.sample(topic)?.fields.get(name).cloned();
        let fields = &mut self.uses.samples.entry(topic.clone()).or_default().fields;
        fields.extend(found);
        Some(fields.contains(name))
    }

    /// Keeps only those of several candidates for a name that are known to have it, if any is.
    pub(super) fn narrow<T: Copy>(
        &mut self,
        candidates: &mut Vec<T>,
        has_name: impl Fn(&mut Self, T) -> Option<bool>,
    ) {
        if candidates.len() > 1 && self.rules.resolves_by_fields {
            let mut known = candidates.clone();
            known.retain(|it| has_name(self, *it) == Some(true));
            if !known.is_empty() {
                *candidates = known;
            }
        }
    }
}

impl Names<'_, '_> {
    /// Whether an expression is the plain name of a declared column that an input has.
    pub(super) fn is_declared(&self, expr: &Expr) -> bool {
        let ExprKind::Path(path) = &expr.kind else { return false };
        let [name] = &path[..] else { return false };
        let known = self.relations.iter().flat_map(|it| &it.items).filter_map(|it| it.0.as_deref());
        let name = self.binder.spelled(name, known);
        let mut declared = self.binder.uses.tables.values().flat_map(|it| &it.columns);
        let mut items = self.relations.iter().flat_map(|it| &it.items);
        declared.any(|(own, _)| *own == name.text)
            && items.any(|(own, _)| own.as_ref() == Some(&name.text))
    }

    /// Whether a name before `.*` may be a column, and is no input.
    pub(super) fn is_only_column(&mut self, name: &Name) -> bool {
        self.relations.iter().all(|it| it.alias.as_ref() != Some(&name.text))
            && self.relations.iter().any(|it| self.binder.has_column(it, &name.text) != Some(false))
    }

    /// The slot of an object whose fields are columns. It is read as the only element of an `UNNEST`.
    pub(super) fn object(&mut self, object: &Expr, ops: &mut Vec<Op>) -> Result<Slot, SqlError> {
        self.binder.check_dialect("* after a field", object.span)?;
        let kind = ExprKind::Array(vec![object.clone()]);
        let (array, _) = self.program(&Expr { kind, span: object.span })?;
        let text = self.describe(object);
        let element = self.binder.column(&format!("({text})"));
        self.binder.columns[element].flows = Some(self.flows(object, &|_| 0));
        self.binder.columns[element].ty = self.type_of(object, &|_| 0);
        self.note_shape(element, object);
        ops.push(Op::Unnest { element, array, keeps_empty: false, number: None });
        Ok(element)
    }
}
