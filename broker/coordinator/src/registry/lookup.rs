//! Finds the version of a subject that has a schema, by the rules of Confluent's registry.
//!
//! A version with the same definition is preferred. Otherwise the latest equivalent one is taken: it has the
//! same [`lookup_text`](vltava_schemas::Schema::lookup_text), and its references and its property
//! `confluent:version` count only if the request has any.
//!
//! If these rules find nothing, those of release 1.0 apply, so that an upgrade stops no producer.

use std::sync::Arc;

use serde_json::{Value, json};

use super::{Basis, Definition, Parse, RegistryError, Source, SubjectVersion};

/// The property of the metadata that holds the version, if a registration has asked for one.
pub(super) const VERSION_PROPERTY: &str = "confluent:version";

impl Basis {
    /// The version that has this schema.
    pub fn lookup(&self, parse: Parse<'_>) -> Result<Option<SubjectVersion>, RegistryError> {
        let Some(first) = self.wanted.first() else { return Ok(None) };
        let with_definition = |wanted: &Definition| {
            self.candidates.iter().map(|(it, _)| it).find(|it| *it.definition == *wanted)
        };
        // Every start of a producer sends a text that is stored already.
        if let Some(found) = with_definition(first).filter(|_| !self.normalize) {
            return Ok(Some(found.clone()));
        }
        let by_sent_text = || self.with_text(first, first, parse);
        let (canonical, text) = match self.canonical(parse) {
            Ok(canonical) => canonical,
            // Another registry may have stored a text that our parser rejects.
            Err(error) => return by_sent_text().cloned().map(Some).ok_or(error),
        };
        let found = self.wanted.iter().find_map(|it| {
            let metadata = it.metadata.clone();
            let rule_set = it.rule_set.clone();
            let wanted = Definition { metadata, rule_set, ..canonical.clone() };
            with_definition(&wanted).or_else(|| {
                let found = self.candidates.iter().find(|(stored, source)| {
                    may_be_equivalent(&wanted, stored)
                        && parse(source).is_ok_and(|parsed| parsed.lookup_text() == text)
                });
                found.map(|(stored, _)| stored)
            })
        });
        let found = found.or_else(by_sent_text);
        Ok(found.or_else(|| self.with_text(&canonical, first, parse)).cloned())
    }

    /// The latest version with the text and the references of `wanted`, and the metadata and the rules of
    /// `sent`. Outside an import, any match if `sent` has none. A request for the next version then finds
    /// only a version that stores its number, such as the one that the same request has added.
    fn with_text(
        &self,
        wanted: &Definition,
        sent: &Definition,
        parse: Parse<'_>,
    ) -> Option<&SubjectVersion> {
        let found = self.candidates.iter().find(|(version, source)| {
            let stored = &*version.definition;
            let is_numbered = stored.property(VERSION_PROPERTY).is_some();
            let may_omit = self.id.is_none() && (is_numbered || !self.wants_next);
            let admits = |asked: Option<&Value>, present: Option<&Value>| {
                asked == present || asked.is_none() && may_omit
            };
            // The text of another registry need not be our canonical one.
            let is_foreign = version.timestamp.is_none();
            (wanted.schema_type, &wanted.references) == (stored.schema_type, &stored.references)
                && admits(sent.metadata.as_ref(), stored.metadata.as_ref())
                && admits(sent.rule_set.as_ref(), stored.rule_set.as_ref())
                && (wanted.schema == stored.schema
                    || is_foreign && parse(source).is_ok_and(|it| it.text() == wanted.schema))
        });
        found.map(|(version, _)| version)
    }

    /// The definition to store, and the text by which it is compared.
    pub(super) fn canonical(
        &self,
        parse: Parse<'_>,
    ) -> Result<(Definition, String), RegistryError> {
        let mut parsed = parse(&self.source)?;
        let mut definition = Definition::clone(&self.source.definition);
        if self.normalize {
            definition.schema = parsed.normalized();
            definition.references.sort_unstable();
            definition.references.dedup();
            let imports = self.source.imports.clone();
            let normalized = Source { definition: Arc::new(definition.clone()), imports };
            parsed = parse(&normalized).unwrap_or(parsed);
        } else {
            parsed.text().clone_into(&mut definition.schema);
        }
        Ok((definition, parsed.lookup_text()))
    }
}

/// Compares all that needs no parsing. `wanted` has a canonical text.
fn may_be_equivalent(wanted: &Definition, stored: &SubjectVersion) -> bool {
    let definition = &*stored.definition;
    let has_references = wanted.references == definition.references;
    // A text that was registered here is canonical, so another order of its properties has the same length.
    let may_have_text = !has_references
        || stored.timestamp.is_none()
        || wanted.schema.len() == definition.schema.len();
    wanted.schema_type == definition.schema_type
        && (has_references || wanted.references.is_empty())
        && may_have_text
        && wanted.rule_set == definition.rule_set
        && has_metadata(wanted, stored)
}

fn has_metadata(wanted: &Definition, stored: &SubjectVersion) -> bool {
    let number = stored.version.to_string();
    let asked = wanted.property(VERSION_PROPERTY);
    // A version without the property is found by its number.
    let version = stored.definition.property(VERSION_PROPERTY).or(asked.and(Some(number.as_str())));
    asked.is_none_or(|asked| Some(asked) == version)
        && metadata(wanted, version) == metadata(&stored.definition, version)
}

/// The metadata without its empty members, which clients send in several forms, and with `version` as its
/// [`VERSION_PROPERTY`], if that is given.
pub(super) fn metadata(definition: &Definition, version: Option<&str>) -> Option<Value> {
    if definition.metadata.is_none() && version.is_none() {
        return None;
    }
    let members = definition.metadata.as_ref().and_then(Value::as_object);
    let mut members = members.cloned().unwrap_or_default();
    members.retain(|_, it| ![Value::Null, json!([]), json!({})].contains(it));
    if let Some(version) = version
        && let Value::Object(properties) = members.entry("properties").or_insert_with(|| json!({}))
    {
        properties.insert(VERSION_PROPERTY.to_owned(), version.into());
    }
    Some(Value::Object(members))
}
