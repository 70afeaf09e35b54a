//! The page of a subject: its versions, one of them, and how that differs from another one.
//!
//! The browser compares the two texts. The broker says whether each version reads the records of the other.

use axum::Json;
use axum::extract::Query;
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use vltava_access::schemas::{
    Deleted, Level, Listed, Mode, Reference, RegistryError, Schemas, SubjectVersion, Version, names,
};
use vltava_metadata::security::{Operation, Resource};
use vltava_schemas::Schema;

use super::error::optional;
use crate::console::context::RequestContext;
use crate::console::error::ApiError;
use crate::console::list::ROWS_MAX;
use crate::console::quota::charged;

/// The most versions that are listed: the newest ones. A link can still name any other.
const VERSIONS_MAX: usize = 1_000;

/// `schema?subject=&version=&against=`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct SubjectParams {
    subject: String,
    /// By default, the latest one that is not deleted.
    version: String,
    /// The version to compare it with, if any.
    against: String,
}

#[derive(Serialize)]
struct SubjectPage {
    subject: String,
    /// The topic that the subject is named after, if the user may see it.
    topic: Option<String>,
    compatibility: Level,
    /// Whether the subject has no level of its own.
    is_inherited: bool,
    mode: Mode,
    /// The newest first, including those that are soft deleted.
    versions: Vec<Listed>,
    version_count: usize,
    shown: VersionText,
    /// The first of the versions that refer to the shown one.
    referenced_by: Vec<Listed>,
    referenced_by_count: usize,
    comparison: Option<Comparison>,
    may: Permissions,
}

/// Which changes the user may make.
#[derive(Serialize)]
struct Permissions {
    register: bool,
    configure: bool,
    delete: bool,
}

#[derive(Serialize)]
struct VersionText {
    #[serde(flatten)]
    listed: Listed,
    guid: String,
    text: String,
    /// Each subject has its context.
    references: Vec<Reference>,
    /// As JSON.
    metadata: Option<String>,
    rule_set: Option<String>,
}

#[derive(Serialize)]
struct Comparison {
    against: VersionText,
    /// Whether the shown version reads the records of the other one, and the reverse.
    reads: Reading,
    is_read: Reading,
}

/// Whether one schema reads the records of another one.
#[derive(Default, Serialize)]
struct Reading {
    /// Empty if it does.
    problems: Vec<String>,
    warnings: Vec<String>,
    /// Why that is not known.
    error: Option<String>,
}

pub(super) async fn subject(
    cx: RequestContext,
    Query(params): Query<SubjectParams>,
) -> Result<Response, ApiError> {
    let registry = cx.access().schemas();
    let subject = names::subject(&params.subject)?;
    let quota = cx.admit_reading().await?;
    let mut versions = registry.versions(&subject, Deleted::Include).await?;
    versions.reverse();
    let latest = versions.iter().find(|it| !it.is_deleted).or(versions.first());
    let number = match &*params.version {
        "" => latest.map_or(Version::Latest, |it| Version::Number(it.version)),
        text => text.parse()?,
    };
    let shown = registry.version(&subject, number, Deleted::Include).await?;
    let comparison = if params.against.is_empty() {
        None
    } else {
        let against = registry.version(&subject, params.against.parse()?, Deleted::Include).await?;
        Some(compare(&cx, &registry, &shown, &against).await?)
    };
    let number = Version::Number(shown.version);
    let mut referenced_by =
        optional(registry.referenced_by(&subject, number, Deleted::Exclude).await)?
            .unwrap_or_default();
    let (compatibility, is_inherited) = level(&registry, Some(&subject)).await?;
    let (version_count, referenced_by_count) = (versions.len(), referenced_by.len());
    versions.truncate(VERSIONS_MAX);
    referenced_by.truncate(ROWS_MAX);
    let may = |operation| cx.may_change(operation, Resource::Subject(&subject));
    let page = SubjectPage {
        mode: registry.mode(Some(&subject), true).await?,
        topic: topic_of(&cx, &subject),
        may: Permissions {
            register: may(Operation::Write),
            configure: may(Operation::AlterConfigs),
            delete: may(Operation::Delete),
        },
        shown: VersionText::of(&shown),
        subject,
        compatibility,
        is_inherited,
        versions,
        version_count,
        referenced_by,
        referenced_by_count,
        comparison,
    };
    Ok(charged(&quota, Json(page).into_response()))
}

/// The compatibility level of a subject or of the registry, and whether it is inherited.
pub(super) async fn level(
    registry: &Schemas,
    scope: Option<&str>,
) -> Result<(Level, bool), RegistryError> {
    let own = optional(registry.config(scope, false).await)?;
    if let Some(level) = own.and_then(|config| config.compatibility_level) {
        return Ok((level, false));
    }
    Ok((registry.config(scope, true).await?.compatibility_level.unwrap_or_default(), true))
}

/// The topic `T` of the subject `T-key` or `T-value`, if it exists and the user may see it.
pub(super) fn topic_of(cx: &RequestContext, subject: &str) -> Option<String> {
    let name = names::unqualified(subject);
    let topic = name.strip_suffix("-value").or_else(|| name.strip_suffix("-key"))?;
    cx.access().metadata().visible_topic(topic).map(|_| topic.to_owned())
}

async fn compare(
    cx: &RequestContext,
    registry: &Schemas,
    shown: &SubjectVersion,
    against: &SubjectVersion,
) -> Result<Comparison, RegistryError> {
    let [reads, is_read] = match (registry.parse(shown).await, registry.parse(against).await) {
        (Ok(shown), Ok(against)) => {
            let work = move || [Reading::of(&shown, &against), Reading::of(&against, &shown)];
            cx.access().compute(work).await
        }
        (Err(error), _) | (_, Err(error)) if error.is_retriable() => return Err(error),
        // The texts can still be compared.
        (Err(error), _) | (_, Err(error)) => [(); 2].map(|()| Reading::unknown(&error)),
    };
    Ok(Comparison { against: VersionText::of(against), reads, is_read })
}

impl Reading {
    fn of(reader: &Schema, writer: &Schema) -> Self {
        match reader.can_read(writer) {
            Ok(report) => Self {
                problems: report.problems.iter().map(ToString::to_string).collect(),
                warnings: report.warnings.iter().map(ToString::to_string).collect(),
                error: None,
            },
            Err(error) => Self::unknown(&error),
        }
    }

    fn unknown(error: &dyn std::error::Error) -> Self {
        Self { error: Some(error.to_string()), ..Self::default() }
    }
}

impl VersionText {
    fn of(version: &SubjectVersion) -> Self {
        let definition = &version.definition;
        let qualified = |reference: &Reference| Reference {
            subject: names::referenced(&version.subject, &reference.subject),
            ..reference.clone()
        };
        Self {
            listed: version.listed(),
            guid: version.guid.to_string(),
            text: definition.schema.clone(),
            references: definition.references.iter().map(qualified).collect(),
            metadata: definition.metadata.as_ref().map(ToString::to_string),
            rule_set: definition.rule_set.as_ref().map(ToString::to_string),
        }
    }
}
