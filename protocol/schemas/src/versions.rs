//! Decides whether the records of another version of a schema can be read without changing a value.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::limits::Budget;
use crate::{Flow, Loss, MessageId, Schema, SchemaType, Step};

/// How a field differs between a writer's version and a reader's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Change {
    /// A top-level field has another name. A [resolution](Schema::resolve) restores it.
    Renamed,
    /// A nested field has another name, or the reader lacks this member of a `oneof`.
    Unmatched,
    /// The JSON of its type can be taken for another value of the reader's type, as base64 is for a string.
    Type,
    /// It is a `double`, and the reader has a `float`.
    Precision,
    /// Its union has a branch that the reader lacks.
    Branch,
    /// It has only one type, and the reader has a union. This is never a reason to reject a record.
    NoUnion,
}

/// The full name of a record or a message, and the name of its field. Both are empty for the whole value.
pub(crate) type FieldName<'a> = (&'a str, &'a str);

/// Gets the innermost field of a value that is not null, and in Avro the type of that value.
pub(crate) type VisitField<'v> = dyn FnMut(FieldName<'_>, Option<&str>) + 'v;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FieldChange {
    change: Change,
    /// The writer's [`FieldName`] of the innermost field.
    owner: String,
    field: String,
    /// The writer's type. It is empty if the change applies to all values of the field.
    type_name: String,
}

impl FieldChange {
    pub(crate) fn new(change: Change, (owner, field): FieldName<'_>, type_name: &str) -> Self {
        Self { change, owner: owner.into(), field: field.into(), type_name: type_name.into() }
    }

    fn alters(&self, (owner, field): FieldName<'_>, type_name: Option<&str>) -> bool {
        self.change != Change::NoUnion
            && self.field == field
            && self.owner == owner
            && type_name.is_none_or(|it| self.type_name.is_empty() || self.type_name == it)
    }
}

/// The version of a schema that a reader knows, and what the reader does with the records.
#[derive(Debug, Clone)]
pub struct ReaderVersion {
    /// That version, if its topic has a subject.
    pub schema: Option<Arc<Schema>>,
    /// The schema with which it writes the values.
    pub target: Option<Arc<Schema>>,
    /// The message of `target` that it writes.
    pub target_message: MessageId,
    /// The top-level fields that it reads by name.
    pub named: Vec<String>,
    /// Whether it also passes on whole records.
    pub reads_all: bool,
    /// Whether it applies a [resolution](Schema::resolve).
    pub resolves_names: bool,
    /// Whether it writes values without their branches.
    pub loses_branches: bool,
    /// The values that must keep their types without their branches, each with the schema that it reaches.
    pub lost: Vec<(Flow, Arc<Schema>)>,
}

/// The changes in a writer's version that matter to a reader.
#[derive(Debug, Clone, Default)]
pub struct Changes {
    fields: BTreeSet<FieldChange>,
    losses: Vec<Loss>,
    /// Why all records fail, if they would be written as another type.
    rejection: Option<String>,
}

impl ReaderVersion {
    /// Compares it with `message` of `writer`. The result holds for all records of that message.
    pub fn compare(&self, writer: &Schema, message: MessageId) -> Changes {
        let fields = self.changed_fields(writer, message);
        let own = self.schema.as_deref();
        if self.lost.is_empty() {
            return Changes { fields, ..Changes::default() };
        }
        let all = own.and_then(|it| it.changes(writer, message, &|_| true));
        // A record of another type than the subject's is like a branch of its topic.
        let had_union = |field: FieldName<'_>| match &all {
            Some(all) => all.contains(&FieldChange::new(Change::NoUnion, field, "")),
            None => field.1.is_empty() && own.is_some_and(|it| it.avro().is_some()),
        };
        let resolution = own.and_then(|it| it.resolve(writer, message));
        let mut budget = Budget::for_schemas();
        let losses = self.lost.iter().filter_map(|(flow, target)| {
            // The flow that used up the budget has rejected all records.
            budget.spend(0).ok()?;
            let flow = flow.in_version(resolution.as_ref());
            Some(target.avro()?.losses(writer.avro()?, &flow, &had_union, &mut budget))
        });
        let losses = losses.flatten().collect();
        let mut whole = self.lost.iter().filter(|it| it.0.to.is_empty());
        let rejection = whole.find_map(|(flow, target)| match flow.from[..] {
            [] => self.renaming(writer, message, flow, target),
            [Step::Key] if flow.is_text => self.misread_key(writer, message, target),
            _ => None,
        });
        Changes { fields, losses, rejection }
    }

    fn declares(&self, writer: &Schema, message: MessageId) -> bool {
        self.schema.as_ref().is_some_and(|it| it.is_version_of(MessageId::FIRST, writer, message))
    }

    /// The text of a key shows neither its message, nor whether it is the whole key or its only field.
    fn misread_key(&self, writer: &Schema, message: MessageId, target: &Schema) -> Option<String> {
        let fields = target.columns(MessageId::FIRST)?;
        let is_other = writer.schema_type() == SchemaType::Protobuf
            && !target.is_version_of(MessageId::FIRST, writer, message)
            && (!self.declares(writer, message)
                || target.find_message(writer.name(message)?).is_some());
        let problem = if is_other {
            format!("{} could become {}", writer.name(message)?, target.name(MessageId::FIRST)?)
        } else if writer.has_ambiguous_text(message) || target.has_ambiguous_text(MessageId::FIRST)
        {
            "its text could be read as another value".to_owned()
        } else {
            return None;
        };
        Some(format!(
            "{problem}; build the whole key from _key::text or _key::jsonb, as in \
             jsonb_build_object('{}', …)",
            fields.first().map_or("id", |it| it.name.as_str())
        ))
    }

    /// A whole record of a type that the reader does not know must keep its name.
    fn renaming(
        &self,
        writer: &Schema,
        message: MessageId,
        flow: &Flow,
        target: &Arc<Schema>,
    ) -> Option<String> {
        // A key is always the first message of its schema.
        let is_value = self.target.as_ref().is_some_and(|it| Arc::ptr_eq(it, target));
        let written = if is_value { self.target_message } else { MessageId::FIRST };
        let name = writer.name(message)?;
        let other = target.name(written).or(is_value.then_some("another type"))?;
        // A row is recognized when it is written only if it has exactly the fields of a top-level message.
        let fields = |of: &Schema| of.other_messages().into_iter().find(|it| it.0 == name);
        let is_checked_later = self.schema.as_deref().is_some_and(|it| {
            it.avro().is_some() && it.type_names().contains(&name)
                || !flow.is_echo && fields(it).is_some_and(|own| Some(own) == fields(writer))
        });
        let is_kept = match target.avro().zip(writer.avro()) {
            Some((target, _)) => target.has_root_called(name),
            None => target.is_version_of(written, writer, message),
        };
        (!is_kept && !is_checked_later && !self.declares(writer, message)).then(|| {
            format!("{name} could become {other}; to convert it, select its fields by name")
        })
    }

    fn changed_fields(&self, writer: &Schema, message: MessageId) -> BTreeSet<FieldChange> {
        let Some(schema) = &self.schema else { return BTreeSet::new() };
        let is_named = |name: &str| self.named.iter().any(|it| it == name);
        let mut found = schema.changes(writer, message, &is_named).unwrap_or_default();
        let target = self.target.as_deref();
        if let Some(target) = target.filter(|_| self.reads_all) {
            // A whole record keeps a field that the target has as the writer does.
            let in_target = target.changes(writer, message, &|_| true);
            let is_kept = |own: &FieldChange| {
                !matches!(own.change, Change::Branch | Change::NoUnion)
                    && in_target
                        .as_ref()
                        .is_some_and(|all| all.iter().all(|it| it.field != own.field))
            };
            let all = schema.changes(writer, message, &|_| true).unwrap_or_default();
            found.extend(all.into_iter().filter(|it| !is_kept(it)));
        }
        found.retain(|it| match it.change {
            Change::Renamed => !self.resolves_names,
            Change::Unmatched => true,
            Change::Type | Change::NoUnion => target.is_some(),
            Change::Precision => target.is_some_and(Schema::has_floats),
            Change::Branch => target.is_some() && self.loses_branches,
        });
        found
    }
}

impl Changes {
    /// Whether the writer has only one type where the reader has a union.
    pub fn lacks_unions(&self) -> bool {
        self.fields.iter().any(|it| it.change == Change::NoUnion)
    }

    /// Fails with a reason if `payload` has a value whose type would be [lost](ReaderVersion::lost).
    pub fn check_losses(&self, writer: &Schema, payload: &[u8]) -> Result<(), String> {
        self.rejection.clone().map_or(Ok(()), Err)?;
        if self.losses.is_empty() {
            return Ok(());
        }
        let mut found = None;
        let visited = writer.each_field(payload, &mut |field, type_name| {
            found = found.or_else(|| self.losses.iter().find(|it| it.applies_to(field, type_name)));
        });
        visited.map_err(|error| format!("it does not match its schema: {error}"))?;
        found.map_or(Ok(()), |Loss { problem, remedy, .. }| Err(format!("{problem}; {remedy}")))
    }

    /// Fails with a reason if `payload` has a value in a changed field. `writer` has the id `id`.
    pub fn check(&self, writer: &Schema, id: u32, payload: &[u8]) -> Result<(), String> {
        if self.fields.iter().all(|it| it.change == Change::NoUnion) {
            return Ok(());
        }
        let mut found = None;
        let visited = writer.each_field(payload, &mut |field, type_name| {
            found = found.or_else(|| self.fields.iter().find(|it| it.alters(field, type_name)));
        });
        visited.map_err(|error| format!("it does not match the schema {id}: {error}"))?;
        let Some(FieldChange { change, field, type_name, .. }) = found else { return Ok(()) };
        let part = if field.is_empty() { "it".to_owned() } else { format!("its field {field}") };
        let problem = match change {
            Change::Renamed | Change::Unmatched => {
                "has another name for it or lacks that member of a oneof".to_owned()
            }
            Change::Branch => format!("lacks its branch {type_name}"),
            _ => format!("has another type than {type_name} for it"),
        };
        Err(format!(
            "{part} would be changed or lost, because the statement's version {problem}: use a pipeline \
             and a target that have the schema {id}"
        ))
    }
}
