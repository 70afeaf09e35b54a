//! Replaces the names of types and of custom options with full names, and spells out maps and groups.
//!
//! A name is looked up from the innermost scope outward, in the file and all that it imports. Full names can
//! be far longer than the text, so each one that is built is counted against a budget.

use std::collections::HashSet;

use super::Parsed;
use super::scalar::Scalar;
use super::syntax::{
    Assignment, Field, FieldKind, File, Label, Message, Scope, Value, camel_case, capitalize, join,
};
use crate::SchemaError;
use crate::error::excerpt;
use crate::limits::Budget;

/// How many bytes of a name are one step of the budget.
const NAME_BYTES_PER_STEP: usize = 8;

pub(super) struct Resolver {
    types: HashSet<String>,
    extensions: HashSet<String>,
    /// An import that is neither given nor built in: the likely cause of an unknown type.
    missing_import: Option<String>,
    pub(super) budget: Budget,
    /// The bytes of the full names so far, without those that a lookup has only tried.
    pub(super) name_bytes: usize,
}

impl Resolver {
    pub(super) fn new(files: &[File], missing_import: Option<String>) -> Parsed<Self> {
        let types = HashSet::new();
        let extensions = HashSet::new();
        let mut resolver = Self {
            types,
            extensions,
            missing_import,
            budget: Budget::for_schemas(),
            name_bytes: 0,
        };
        for file in files {
            resolver.declare(&file.package, &file.scope)?;
        }
        Ok(resolver)
    }

    fn declare(&mut self, at: &str, scope: &Scope) -> Parsed<()> {
        for message in &scope.messages {
            self.declare_message(at, message)?;
        }
        for enumeration in &scope.enums {
            self.declare_type(at, &enumeration.name)?;
        }
        for field in scope.extends.iter().flat_map(|extend| &extend.fields) {
            let name = self.join(at, &field.name)?;
            self.extensions.insert(name);
            self.declare_group(at, field)?;
        }
        Ok(())
    }

    fn declare_message(&mut self, at: &str, message: &Message) -> Parsed<()> {
        let name = self.declare_type(at, &message.name)?;
        for (field, _) in message.all_fields() {
            self.declare_group(&name, field)?;
        }
        self.declare(&name, &message.scope)
    }

    fn declare_group(&mut self, at: &str, field: &Field) -> Parsed<()> {
        match &field.kind {
            FieldKind::Group(body) => self.declare_message(at, body),
            // Pays for the name that `expand` gives the entry.
            FieldKind::Map { .. } => self.join(at, &field.name).map(drop),
            _ => Ok(()),
        }
    }

    fn declare_type(&mut self, at: &str, name: &str) -> Parsed<String> {
        let name = self.join(at, name)?;
        self.types.insert(name.clone());
        Ok(name)
    }

    /// Afterwards each type is a scalar, or a full name with a leading dot. A custom option that is defined
    /// has its full name without the dot, and a map in the place of its path.
    pub(super) fn qualify(&mut self, file: &mut File) -> Parsed<()> {
        let at = file.package.as_str();
        self.options(at, &mut file.options)?;
        for service in &mut file.services {
            self.options(at, &mut service.options)?;
            for method in &mut service.methods {
                self.options(at, &mut method.options)?;
                method.messages.iter_mut().try_for_each(|(name, _)| self.type_name(at, name))?;
            }
        }
        self.scope(at, &mut file.scope)
    }

    fn scope(&mut self, at: &str, scope: &mut Scope) -> Parsed<()> {
        for message in &mut scope.messages {
            self.message(at, message)?;
        }
        for enumeration in &mut scope.enums {
            self.options(at, &mut enumeration.options)?;
            for constant in &mut enumeration.constants {
                self.options(at, &mut constant.options)?;
            }
        }
        for extend in &mut scope.extends {
            self.type_name(at, &mut extend.message)?;
            // A descriptor repeats the name in each field.
            self.budget.spend(extend.fields.len() * extend.message.len() / NAME_BYTES_PER_STEP)?;
            self.fields(at, &mut extend.fields)?;
        }
        Ok(())
    }

    fn message(&mut self, at: &str, message: &mut Message) -> Parsed<()> {
        let at = &self.join(at, &message.name)?;
        self.options(at, &mut message.options)?;
        self.fields(at, &mut message.fields)?;
        for oneof in &mut message.oneofs {
            self.options(at, &mut oneof.options)?;
            self.fields(at, &mut oneof.fields)?;
        }
        for extensions in &mut message.extensions {
            self.options(at, &mut extensions.options)?;
            // A descriptor and the normalized text repeat the options for each range.
            let size: usize = extensions.options.iter().map(Assignment::size).sum();
            self.budget.spend(extensions.ranges.len().saturating_mul(size))?;
        }
        self.scope(at, &mut message.scope)
    }

    fn fields(&mut self, at: &str, fields: &mut [Field]) -> Parsed<()> {
        for field in fields {
            self.options(at, &mut field.options)?;
            match &mut field.kind {
                FieldKind::Named(name) | FieldKind::ExpandedGroup(name) => {
                    self.type_name(at, name)?;
                }
                FieldKind::Map { key, value } => {
                    if !Scalar::named(key).is_some_and(Scalar::is_key) {
                        return Err(SchemaError::invalid(format!(
                            "the key of the map {} must be an integer, a bool or a string",
                            excerpt(&join(at, &field.name))
                        )));
                    }
                    self.type_name(at, value)?;
                }
                FieldKind::Group(body) => self.message(at, body)?,
            }
        }
        Ok(())
    }

    fn type_name(&mut self, at: &str, name: &mut String) -> Parsed<()> {
        if Scalar::named(name).is_some() {
            return Ok(());
        }
        if let Some(full) = find(&self.types, at, name, &mut self.budget)? {
            self.name_bytes += full.len();
            *name = format!(".{full}");
            return Ok(());
        }
        let remedy = match &self.missing_import {
            Some(path) => needs_reference(path),
            None => "define it, or import its file".to_owned(),
        };
        let place = if at.is_empty() { String::new() } else { format!(" in {}", excerpt(at)) };
        Err(SchemaError::invalid(format!("unknown type {}{place}; {remedy}", excerpt(name))))
    }

    fn options(&mut self, at: &str, options: &mut [Assignment]) -> Parsed<()> {
        for option in options {
            if option.custom
                && let Some(name) = find(&self.extensions, at, &option.name, &mut self.budget)?
            {
                self.name_bytes += name.len();
                let value = option.nested_value();
                *option = Assignment { name, custom: true, path: Vec::new(), value };
            }
            self.value(at, &mut option.value)?;
        }
        Ok(())
    }

    fn value(&mut self, at: &str, value: &mut Value) -> Parsed<()> {
        match value {
            Value::List(items) => items.iter_mut().try_for_each(|item| self.value(at, item)),
            Value::Map(entries) => entries.iter_mut().try_for_each(|(key, value)| {
                if key.starts_with(['[', '(']) {
                    let name = &key[1..key.len() - 1];
                    let full = find(&self.extensions, at, name, &mut self.budget)?;
                    *key = format!("[{}]", full.as_deref().unwrap_or(name));
                    self.name_bytes += key.len();
                }
                self.value(at, value)
            }),
            Value::Text(_) | Value::Word(_) => Ok(()),
        }
    }

    fn join(&mut self, at: &str, name: &str) -> Parsed<String> {
        self.name_bytes += at.len() + name.len();
        counted_join(at, name, &mut self.budget)
    }
}

fn needs_reference(path: &str) -> String {
    let path = excerpt(path);
    format!(
        "the import \"{path}\" needs a reference: register that file, and name it in 'references'"
    )
}

fn counted_join(at: &str, name: &str, budget: &mut Budget) -> Parsed<String> {
    budget.spend(1 + (at.len() + name.len()) / NAME_BYTES_PER_STEP)?;
    Ok(join(at, name))
}

fn find(
    known: &HashSet<String>,
    at: &str,
    name: &str,
    budget: &mut Budget,
) -> Parsed<Option<String>> {
    let (mut at, name) = name.strip_prefix('.').map_or((at, name), |full| ("", full));
    loop {
        let candidate = counted_join(at, name, budget)?;
        if known.contains(&candidate) {
            return Ok(Some(candidate));
        }
        if at.is_empty() {
            return Ok(None);
        }
        at = at.rsplit_once('.').map_or("", |(outer, _)| outer);
    }
}

/// Gives each map and group of a qualified scope its message, as descriptors have it. These follow the
/// declared messages, whose indexes therefore stay.
pub(super) fn expand(at: &str, scope: &mut Scope) {
    for field in scope.extends.iter_mut().flat_map(|extend| &mut extend.fields) {
        scope.messages.extend(implied_message(at, field));
    }
    for message in &mut scope.messages {
        let at = join(at, &message.name);
        let members = message.oneofs.iter_mut().flat_map(|oneof| &mut oneof.fields);
        for field in message.fields.iter_mut().chain(members) {
            message.scope.messages.extend(implied_message(&at, field));
        }
        expand(&at, &mut message.scope);
    }
}

fn implied_message(at: &str, field: &mut Field) -> Option<Message> {
    let mut message = Message { implied: true, ..Message::default() };
    match &mut field.kind {
        FieldKind::Named(_) | FieldKind::ExpandedGroup(_) => return None,
        FieldKind::Map { key, value } => {
            let member = |name: &str, number, type_name: &str| Field {
                label: None,
                kind: FieldKind::Named(type_name.to_owned()),
                name: name.to_owned(),
                number,
                options: Vec::new(),
            };
            message.name = capitalize(&camel_case(&field.name)) + "Entry";
            message.fields = vec![member("key", 1, key), member("value", 2, value)];
            message.options = vec![Assignment::standard("map_entry", Value::Word("true".into()))];
            field.label = Some(Label::Repeated);
            field.kind = FieldKind::Named(format!(".{}", join(at, &message.name)));
        }
        FieldKind::Group(body) => {
            message = Message { implied: true, ..std::mem::take(&mut **body) };
            field.name.make_ascii_lowercase();
            field.kind = FieldKind::ExpandedGroup(format!(".{}", join(at, &message.name)));
        }
    }
    Some(message)
}
