//! Registrations and checks as Confluent's API has them. The commands and the console differ in two ways:
//! they show only the sentences of a rejection, and an import keeps the text of the other registry.

use std::sync::Arc;

use vltava_metadata::security::{Operation, Resource};

use super::{
    Compatibility, Definition, Deleted, NewSchema, RegistryError, Result, Schemas, SubjectVersion,
    Version, names,
};

/// The most bytes of the old schema in a rejection.
const OLD_SCHEMA_BYTES_MAX: usize = 10 << 10;

impl Schemas {
    /// Like [`register`](Self::register), but an import stores the canonical text, and `Incompatible` has the
    /// [details](Compatibility::is_detail).
    pub async fn register_over_http(
        &self,
        subject: &str,
        mut schema: NewSchema,
    ) -> Result<SubjectVersion> {
        if schema.id.is_some()
            && self.access.metadata().may(Operation::AlterConfigs, Resource::Cluster)
        {
            match self.canonical_text(subject, &schema.definition).await {
                Ok(text) => schema.definition.schema = text,
                Err(error) if error.is_retriable() => return Err(error),
                // The registration reports the error, and is audited.
                Err(_) => {}
            }
        }
        let mut result = self.submit(subject, schema).await;
        if let Err(RegistryError::Incompatible { problems, .. }) = &mut result {
            self.add_old_schema(subject, problems).await;
        }
        result
    }

    /// Like [`check`](Self::check), with the [details](Compatibility::is_detail).
    pub async fn check_over_http(
        &self,
        subject: &str,
        schema: NewSchema,
        with: Option<Version>,
    ) -> Result<Compatibility> {
        let mut checked = self.compare(subject, schema, with).await?;
        self.add_old_schema(subject, &mut checked.problems).await;
        Ok(checked)
    }

    async fn canonical_text(&self, subject: &str, definition: &Definition) -> Result<String> {
        definition.check_limits()?;
        let subject = names::subject(subject)?;
        let mut definition = definition.clone();
        for reference in &mut definition.references {
            if reference.version == -1 {
                let target = names::referenced(&subject, &reference.subject);
                let latest = self.version(&target, Version::Latest, Deleted::Exclude).await?;
                reference.version = latest.version;
            }
        }
        let source = self.source(&subject, &Arc::new(definition)).await?;
        Ok(self.access.node.registry.parse(source).await?.text().to_owned())
    }

    /// Adds the text of the incompatible version after its number, if the caller may read the subject.
    async fn add_old_schema(&self, subject: &str, problems: &mut Vec<String>) {
        let numbers = problems.iter().map(|it| Compatibility::old_version(it));
        let found = numbers.enumerate().find_map(|(at, number)| Some((at, number?)));
        let (Some((at, number)), Ok(subject)) = (found, names::subject(subject)) else { return };
        if !self.access.metadata().may(Operation::Read, Resource::Subject(&subject)) {
            return;
        }
        let old = self.version(&subject, Version::Number(number), Deleted::Include).await;
        let Ok(old) = old else { return };
        let text = &old.definition.schema;
        let end = text.floor_char_boundary(OLD_SCHEMA_BYTES_MAX);
        let detail = if end == text.len() {
            format!("{{oldSchema: '{text}'}}")
        } else {
            format!("{{oldSchema: <truncated> '{}...'}}", &text[..end])
        };
        problems.insert(at + 1, detail);
    }
}
