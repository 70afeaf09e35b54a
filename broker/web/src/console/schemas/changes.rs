//! Registers a schema, sets a compatibility level, and deletes versions.
//!
//! A deletion is always soft, so records stay readable. Only `vltava schema delete` can make it permanent.

use serde::Deserialize;
use vltava_access::schemas::{
    Config, Definition, Deleted, Level, Listed, Mode, NewSchema, Reference, RegistryError, Schemas,
    Version, names,
};
use vltava_findings::text;
use vltava_metadata::security::{Operation, Resource};
use vltava_metadata::shell::{argument, option, word};
use vltava_schemas::SchemaType;

use super::error::optional;
use super::subject::level;
use crate::console::change::{Change, Effect, Preview};
use crate::console::context::RequestContext;
use crate::console::error::ApiError;

/// The most versions that the preview of a deletion lists one by one.
const LISTED_MAX: usize = 20;

/// `register-schema`. Its preview also needs the permission to read the subject.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RegisterSchema {
    subject: String,
    format: SchemaType,
    schema: String,
    /// Each is `NAME=SUBJECT@VERSION`.
    #[serde(default)]
    references: Vec<String>,
}

/// `set-compatibility`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SetCompatibility {
    /// `None` for the default of the registry.
    subject: Option<String>,
    /// `None` lets a subject inherit its level.
    level: Option<Level>,
}

/// `delete-schema`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DeleteSchema {
    subject: String,
    /// `None` for all versions.
    version: Option<i32>,
}

impl Change for RegisterSchema {
    async fn preview(&self, cx: &RequestContext) -> Result<Preview, ApiError> {
        let registry = cx.access().schemas();
        let subject = names::subject(&self.subject)?;
        cx.require(Operation::Write, Resource::Subject(&subject))?;
        let schema = self.new_schema()?;
        cx.admit_reading().await?;
        check_writable(&registry, Some(&subject)).await?;
        let checked = registry.check(&subject, schema.clone(), None).await.map_err(of_schema)?;
        let known = optional(registry.lookup(&subject, schema, Deleted::Exclude).await);
        if let Some(known) = known.map_err(of_schema)? {
            let error = format!("Version {} has this schema already.", known.version);
            return Err(ApiError::field("schema", error));
        }
        if !checked.problems.is_empty() {
            let problems = checked.problems;
            return Err(of_schema(RegistryError::Incompatible { subject, problems }));
        }
        let versions = optional(registry.versions(&subject, Deleted::Include).await)?;
        let versions = versions.unwrap_or_default();
        let next = versions.last().map_or(1, |it| i64::from(it.version) + 1);
        let effect = Effect {
            subject: format!("Latest schema of subject {subject}"),
            before: versions.iter().rfind(|it| !it.is_deleted).map(describe),
            after: Some(format!("version {next}, {}", self.format)),
        };
        let mut warnings: Vec<_> = checked.warnings.iter().map(|it| text::sentence(it)).collect();
        if effect.before.is_some() && level(&registry, Some(&subject)).await?.0 == Level::None {
            warnings.push(
                "The level is NONE, so the schema was not checked for compatibility.".to_owned(),
            );
        }
        let references = self.references.iter().map(|it| format!(" {}", option("reference", it)));
        let command = format!(
            "printf %s {} | {} --type {}{} {} -",
            word(&self.schema),
            cx.commands().plain("schema register"),
            self.format.name().to_lowercase(),
            references.collect::<String>(),
            argument(&subject),
        );
        Ok(Preview { effects: vec![effect], warnings, command, confirm_name: None })
    }

    async fn apply(&self, cx: &RequestContext) -> Result<(), ApiError> {
        let registry = cx.access().schemas();
        registry.register(&self.subject, self.new_schema()?).await.map(drop).map_err(of_schema)
    }
}

impl RegisterSchema {
    fn new_schema(&self) -> Result<NewSchema, ApiError> {
        // The registry would take an empty text for that of the latest version.
        if self.schema.trim().is_empty() || self.schema.contains('\0') {
            return Err(ApiError::field("schema", "Enter the text of a schema."));
        }
        let reference = |line: &String| {
            let (name, target) = line.split_once('=')?;
            let (subject, version) = target.rsplit_once('@')?;
            let version = version.parse().ok().filter(|version| *version > 0)?;
            Some(Reference { name: name.to_owned(), subject: subject.to_owned(), version })
        };
        let references: Option<Vec<_>> = self.references.iter().map(reference).collect();
        let invalid = || ApiError::field("references", "Write each as NAME=SUBJECT@VERSION.");
        let references = references.ok_or_else(invalid)?;
        Ok(Definition { references, ..Definition::new(self.format, &self.schema) }.into())
    }
}

/// Names the field for what is wrong with a schema.
fn of_schema(error: RegistryError) -> ApiError {
    match error {
        RegistryError::Incompatible { problems, .. } => {
            let lines = problems.join(".\n• ");
            ApiError::field("schema", format!("It is not compatible:\n• {lines}."))
        }
        RegistryError::InvalidSchema(_) | RegistryError::TooLarge(_) => {
            ApiError::field("schema", text::sentence(&error.to_string()))
        }
        error => error.into(),
    }
}

impl Change for SetCompatibility {
    async fn preview(&self, cx: &RequestContext) -> Result<Preview, ApiError> {
        let registry = cx.access().schemas();
        let subject = self.subject.as_deref().map(names::subject).transpose()?;
        let scope = subject.as_deref();
        cx.require(Operation::AlterConfigs, scope.map_or(Resource::Cluster, Resource::Subject))?;
        check_writable(&registry, scope).await?;
        let (before, was_inherited) = level(&registry, scope).await?;
        let after = match (self.level, scope) {
            (Some(level), _) => level,
            (None, Some(subject)) => {
                level(&registry, names::scope_of(names::context(subject)).as_deref()).await?.0
            }
            (None, None) => return Err(ApiError::field("level", "Choose a level.")),
        };
        let was_inherited = was_inherited && scope.is_some();
        if (before, was_inherited) == (after, self.level.is_none()) {
            return Err(ApiError::field("level", "This compatibility level is already set."));
        }
        let shown = |level: Level, is_inherited| {
            format!("{}{}", level.name(), if is_inherited { " (inherited)" } else { "" })
        };
        let effect = Effect::changed(
            scope.map_or("Default compatibility".to_owned(), |it| format!("Compatibility of {it}")),
            shown(before, was_inherited),
            shown(after, self.level.is_none()),
        );
        let mut warnings =
            vec!["The level applies to new versions. Existing ones are not checked again."];
        if before.is_backward() && !after.is_backward() {
            warnings.push("A new version may then be unable to read existing records.");
        }
        if before.is_forward() && !after.is_forward() {
            warnings
                .push("Consumers with an older version may then be unable to read new records.");
        }
        let what = self.level.map_or("--unset".to_owned(), |it| format!("--set {}", it.name()));
        let commands = cx.commands();
        let what = format!("schema compatibility {what}");
        Ok(Preview {
            effects: vec![effect],
            warnings: warnings.into_iter().map(str::to_owned).collect(),
            command: scope.map_or_else(|| commands.plain(&what), |it| commands.about(&what, it)),
            confirm_name: None,
        })
    }

    async fn apply(&self, cx: &RequestContext) -> Result<(), ApiError> {
        let registry = cx.access().schemas();
        let scope = self.subject.as_deref();
        if self.level.is_none() {
            return Ok(registry.unset_level(scope).await?);
        }
        let config = Config { compatibility_level: self.level, ..Config::default() };
        Ok(registry.set_config(scope, config).await?)
    }
}

impl Change for DeleteSchema {
    async fn preview(&self, cx: &RequestContext) -> Result<Preview, ApiError> {
        let registry = cx.access().schemas();
        let subject = names::subject(&self.subject)?;
        cx.require(Operation::Delete, Resource::Subject(&subject))?;
        check_writable(&registry, Some(&subject)).await?;
        let versions = registry.versions(&subject, Deleted::Exclude).await?;
        let is_chosen = |it: &&Listed| self.version.is_none_or(|version| version == it.version);
        let (chosen, kept): (Vec<_>, Vec<_>) = versions.iter().partition(is_chosen);
        let Some(last) = chosen.last() else {
            return Err(ApiError::field("version", "This version does not exist, or is deleted."));
        };
        let mut effects = Vec::new();
        for version in chosen.iter().rev().take(LISTED_MAX) {
            self.check_unused(&registry, version).await?;
            effects
                .push(Effect::removed(format!("Schema of subject {subject}"), describe(version)));
        }
        if let Some(more @ 1..) = chosen.len().checked_sub(LISTED_MAX) {
            effects.push(Effect::removed("Earlier versions", more.to_string()));
        }
        let mut warnings = vec!["Records with these schemas stay readable.".to_owned()];
        match kept.last() {
            None => warnings.push(
                "The subject has no version left. Producers that use its latest one will fail, and \
                 all producers will fail if its topic validates schemas."
                    .to_owned(),
            ),
            Some(latest) if latest.version < last.version => {
                warnings.push(format!("Version {} becomes the latest one.", latest.version));
            }
            Some(_) => {}
        }
        let what = self.version.map_or(String::new(), |version| format!(" --version {version}"));
        let command = cx.commands().about(&format!("schema delete{what}"), &subject);
        Ok(Preview { effects, warnings, command, confirm_name: Some(subject) })
    }

    async fn apply(&self, cx: &RequestContext) -> Result<(), ApiError> {
        let registry = cx.access().schemas();
        let version = self.version.map(Version::Number);
        registry.delete(&self.subject, version, false).await?;
        Ok(())
    }
}

impl DeleteSchema {
    /// Fails if a version that stays refers to this one. The registry checks it again, for all subjects.
    async fn check_unused(&self, registry: &Schemas, target: &Listed) -> Result<(), ApiError> {
        let users = registry
            .referenced_by(&target.subject, Version::Number(target.version), Deleted::Exclude)
            .await?;
        let stays = |it: &&Listed| self.version.is_some() || it.subject != target.subject;
        let Some(user) = users.iter().find(stays) else { return Ok(()) };
        Err(ApiError::Conflict(format!(
            "Version {} of the subject {} refers to version {}. Delete that one first.",
            user.version,
            text::name(&user.subject),
            target.version,
        )))
    }
}

async fn check_writable(registry: &Schemas, scope: Option<&str>) -> Result<(), ApiError> {
    match registry.mode(scope, true).await? {
        Mode::ReadWrite => Ok(()),
        mode => Err(ApiError::Conflict(format!(
            "The mode is {}. Change it with `vltava schema mode`.",
            mode.name()
        ))),
    }
}

fn describe(version: &Listed) -> String {
    format!("version {}, {}, id {}", version.version, version.schema_type, version.id)
}
