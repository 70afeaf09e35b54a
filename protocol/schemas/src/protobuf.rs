//! Protocol Buffers, proto2 and proto3.
//!
//! ```text
//! text ── parse ──┐                   ┌─> print: the canonical text
//!                 ├─> syntax tree ────┴─> resolve ─┬─> normalize, descriptor
//! base64 ─────────┘                                └─> model ─> compare, check, decode, encode, columns
//! ```
//!
//! In JSON a field has its name from the `.proto` file. An absent field is left out if Protobuf can tell that
//! it is absent, and otherwise has its zero value. Fields that the message does not declare, extensions among
//! them, are valid and are skipped. [`well_known`] lists the messages that are not objects in JSON.

mod builtin;
mod check;
mod columns;
mod compare;
mod decode;
mod descriptor;
mod encode;
mod model;
mod normalize;
mod parse;
mod print;
mod resolve;
mod scalar;
mod syntax;
#[cfg(test)]
mod tests;
mod well_known;
mod wire;

use std::collections::HashSet;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_PAD_INDIFFERENT};

pub(crate) use self::columns::define;
use self::model::{Kind, Model};
use self::resolve::Resolver;
use self::syntax::File;
use crate::error::excerpt;
use crate::versions::VisitField;
use crate::{
    Branches, Column, CompatibilityReport, DataError, Import, MessageId, SchemaError, Value,
};

type Parsed<T> = Result<T, SchemaError>;

const NO_EDITIONS: &str = "editions are not supported; use the syntax \"proto2\" or \"proto3\"";

#[derive(Debug)]
pub(crate) struct ProtobufSchema {
    text: String,
    /// With full names.
    file: File,
    /// Its imports that are neither given nor built in. No type of them is used.
    missing_imports: HashSet<String>,
    model: Model,
    /// The steps that resolving its names took.
    pub(crate) steps: usize,
    /// The bytes of the full names that it declares and uses.
    pub(crate) name_bytes: usize,
}

impl ProtobufSchema {
    pub(crate) fn parse(text: &str, imports: &[Import<'_>]) -> Parsed<Self> {
        let file = read(text)?;
        let text = print::file(&file)?;
        let mut loaded = load(file, imports)?;
        Self::link(&text, loaded.clone()).or_else(|error| {
            if !matches!(error, SchemaError::Invalid(_)) {
                return Err(error);
            }
            // Confluent's registry accepts schemas that use a built-in type without its import.
            for (_, text) in builtin::all() {
                loaded.files.push(parse::file(text)?);
            }
            Self::link(&text, loaded).map_err(|_| error)
        })
    }

    fn link(text: &str, Loaded { mut files, names, missing }: Loaded) -> Parsed<Self> {
        let alias = alias_target(&files[0]).cloned();
        let mut resolver = Resolver::new(&files, missing.first().cloned())?;
        files.iter_mut().try_for_each(|file| resolver.qualify(file))?;
        let file = files[0].clone();
        for file in &mut files {
            resolve::expand(&file.package, &mut file.scope);
        }
        if let Some(target) = names.iter().position(|name| Some(name) == alias.as_ref()) {
            files.swap(0, target + 1);
        }
        let model = Model::new(&files)?;
        let missing_imports = missing.into_iter().collect();
        let steps = resolver.budget.spent();
        let name_bytes = resolver.name_bytes;
        Ok(Self { text: text.to_owned(), file, missing_imports, model, steps, name_bytes })
    }

    pub(crate) fn has_extended_groups(&self) -> bool {
        self.file.has_extended_groups
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// The canonical text, if the normalized one would exceed the limits of a schema.
    pub(crate) fn normalized(&self) -> String {
        let normalized = normalize::normalize(self.file.clone(), &self.model);
        normalized.and_then(|file| print::file(&file)).unwrap_or_else(|_| self.text.clone())
    }

    pub(crate) fn serialized(&self) -> String {
        let mut file = self.file.clone();
        // A client would reject a descriptor whose imports it cannot get.
        for imports in [&mut file.imports, &mut file.public_imports] {
            imports.retain(|name| !self.missing_imports.contains(name));
        }
        resolve::expand(&file.package, &mut file.scope);
        STANDARD.encode(descriptor::write(&file, &self.model))
    }

    pub(crate) fn can_read(&self, writer: &Self) -> Parsed<CompatibilityReport> {
        compare::can_read(self, writer)
    }

    pub(crate) fn message_of(&self, payload: &[u8]) -> Result<MessageId, DataError> {
        self.model.split(payload).map(|(message, _)| MessageId(message))
    }

    pub(crate) fn find_message(&self, name: &str) -> Option<MessageId> {
        let Kind::Message(index) = *self.model.types.get(name)? else { return None };
        self.index_of(MessageId(index)).map(MessageId)
    }

    pub(crate) fn name(&self, message: MessageId) -> Option<&str> {
        Some(&self.model.messages[self.index_of(message)?].name)
    }

    pub(crate) fn type_names(&self) -> Vec<&str> {
        (0..self.model.messages.len()).filter_map(|index| self.name(MessageId(index))).collect()
    }

    pub(crate) fn columns(&self, message: MessageId) -> Option<Vec<Column>> {
        columns::columns(&self.model, self.index_of(message)?)
    }

    pub(crate) fn check(&self, payload: &[u8]) -> Result<(), DataError> {
        check::payload(&self.model, payload).map(drop)
    }

    pub(crate) fn each_field(
        &self,
        payload: &[u8],
        visit: &mut VisitField<'_>,
    ) -> Result<(), DataError> {
        decode::each_field(&self.model, payload, visit)
    }

    pub(crate) fn to_json(&self, payload: &[u8], out: &mut Vec<u8>) -> Result<(), DataError> {
        decode::to_json(&self.model, payload, out)
    }

    pub(crate) fn read_fields(
        &self,
        payload: &[u8],
        wanted: &[bool],
        scratch: &mut Vec<u8>,
        visit: &mut dyn FnMut(usize, Value<'_>),
    ) -> Result<(), DataError> {
        decode::read_fields(&self.model, payload, wanted, scratch, visit)
    }

    pub(crate) fn encode(
        &self,
        message: MessageId,
        json: &[u8],
        known: &Branches,
        out: &mut Vec<u8>,
    ) -> Result<(), DataError> {
        let index = self.index_of(message);
        let index = index.ok_or_else(|| DataError::new("the schema declares no such message"))?;
        encode::payload(&self.model, index, json, known, out)
    }

    /// `None` unless a payload can be this message.
    fn index_of(&self, MessageId(index): MessageId) -> Option<usize> {
        (!self.model.messages.get(index)?.indexes.is_empty()).then_some(index)
    }
}

/// A text, or a descriptor in base64. No text with a declaration is also base64: it has a `;` or a `{`.
fn read(text: &str) -> Parsed<File> {
    parse::file(text).or_else(|error| {
        let bytes = STANDARD_PAD_INDIFFERENT.decode(text.trim()).map_err(|_| error)?;
        // What is stored is the text, so that is what counts.
        parse::file(&print::file(&descriptor::read(&bytes)?)?)
    })
}

/// The import of a file that consists of one `import public`. Message indexes then refer to that import.
fn alias_target(file: &File) -> Option<&String> {
    let is_empty = file.scope.is_empty() && file.services.is_empty() && file.imports.is_empty();
    file.public_imports.first().filter(|_| is_empty && file.public_imports.len() == 1)
}

#[derive(Clone)]
struct Loaded {
    /// The schema itself, then what it imports.
    files: Vec<File>,
    /// Of the imports.
    names: Vec<String>,
    missing: Vec<String>,
}

/// Adds the given imports, and the built-in files that any file imports. A given one replaces a built-in one.
fn load(file: File, imports: &[Import<'_>]) -> Parsed<Loaded> {
    let mut loaded = Loaded { files: vec![file], names: Vec::new(), missing: Vec::new() };
    let mut seen = HashSet::new();
    // The last ones are the closest to the schema, so they win if a name has several versions.
    for import in imports.iter().rev().filter(|import| seen.insert(import.name.to_owned())) {
        loaded.files.push(read(import.text).map_err(|error| match error {
            SchemaError::Invalid(sentence) => {
                SchemaError::invalid(format!("in \"{}\": {sentence}", excerpt(import.name)))
            }
            other => other,
        })?);
        loaded.names.push(import.name.to_owned());
    }
    let mut next = 0;
    while let Some(file) = loaded.files.get(next) {
        let new: Vec<_> =
            file.all_imports().filter(|n| seen.insert((*n).clone())).cloned().collect();
        for name in new {
            if let Some(text) = builtin::text(&name) {
                loaded.files.push(parse::file(text)?);
                loaded.names.push(name);
            } else {
                loaded.missing.push(name);
            }
        }
        next += 1;
    }
    Ok(loaded)
}
