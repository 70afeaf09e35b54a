//! The schema registry: the list of subjects, the page of one, and the schemas on the page of a topic.

use std::time::Duration;

use axum::extract::Query;
use axum::{Json, Router};
use serde::Serialize;
use vltava_access::Access;
use vltava_access::schema_decoder::Side;
use vltava_access::schemas::{Deleted, Level, Listed, Mode, Version};
use vltava_metadata::security::{Operation, Resource};

use self::changes::{DeleteSchema, RegisterSchema, SetCompatibility};
use super::change;
use super::context::{ConsoleState, RequestContext};
use super::error::ApiError;
use super::list::{ListParams, Page};
use crate::http::routing::get;

mod changes;
mod error;
mod subject;

/// How long the page waits for the registry.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The most bytes of a schema that are shown.
const TEXT_BYTES_MAX: usize = 32 << 10;

/// The latest schema of a topic's keys or values.
#[derive(Debug, Serialize)]
pub(super) struct TopicSchema {
    side: &'static str,
    subject: String,
    version: i32,
    id: u32,
    /// `Avro`, `Protobuf` or `JSON Schema`.
    format: String,
    text: String,
    is_truncated: bool,
}

/// The subjects that the user may read, and the defaults of the registry.
#[derive(Debug, Serialize)]
struct Subjects {
    #[serde(flatten)]
    page: Page<SubjectRow>,
    compatibility: Level,
    mode: Mode,
    may_configure: bool,
    /// Whether this listener accepts changes at all. The permission depends on the subject.
    may_register: bool,
}

/// A subject with its latest version.
#[derive(Debug, Serialize)]
struct SubjectRow {
    #[serde(flatten)]
    latest: Listed,
    topic: Option<String>,
}

pub(super) fn routes() -> Router<ConsoleState> {
    Router::new()
        .route("/schemas", get(subjects))
        // The name is a parameter, because a browser would resolve a subject such as `..` in a path.
        .route("/schema", get(subject::subject))
        .route("/changes/register-schema", change::route::<RegisterSchema>())
        .route("/changes/set-compatibility", change::route::<SetCompatibility>())
        .route("/changes/delete-schema", change::route::<DeleteSchema>())
}

async fn subjects(
    cx: RequestContext,
    Query(params): Query<ListParams>,
) -> Result<Json<Subjects>, ApiError> {
    let registry = cx.access().schemas();
    let matches = params.filter();
    let mut listed = registry.subjects(":*:", Deleted::Exclude).await?;
    listed.retain(|it| matches(&it.subject));
    let ascending = |a: &Listed, b: &Listed| {
        let order = match &*params.sort {
            "schema_type" => a.schema_type.cmp(&b.schema_type),
            "version" => a.version.cmp(&b.version),
            "id" => a.id.cmp(&b.id),
            "timestamp" => a.timestamp.cmp(&b.timestamp),
            _ => std::cmp::Ordering::Equal,
        };
        order.then_with(|| a.subject.cmp(&b.subject))
    };
    let Page { rows, total, unanswered } = params.page(listed, Vec::new(), &ascending);
    let row =
        |latest: Listed| SubjectRow { topic: subject::topic_of(&cx, &latest.subject), latest };
    Ok(Json(Subjects {
        page: Page { rows: rows.into_iter().map(row).collect(), total, unanswered },
        compatibility: subject::level(&registry, None).await?.0,
        mode: registry.mode(None, true).await?,
        may_configure: cx.may_change(Operation::AlterConfigs, Resource::Cluster),
        may_register: cx.check_changes().is_ok(),
    }))
}

/// The schemas of a topic that the caller may read; `None` if the registry does not respond.
pub(super) async fn of_topic(access: &Access, topic: &str) -> Option<Vec<TopicSchema>> {
    let registry = access.schemas();
    let mut schemas = Vec::new();
    for side in [Side::Value, Side::Key].into_iter().filter(|_| registry.exists()) {
        // The list is filtered by the caller's permissions, so no rejection is logged at each refresh.
        let (subject, deleted) = (side.subject(topic), Deleted::Exclude);
        let latest = async {
            if registry.subjects(&subject, deleted).await?.iter().all(|it| it.subject != subject) {
                return Ok(None);
            }
            registry.version(&subject, Version::Latest, deleted).await.map(Some)
        };
        let latest = match tokio::time::timeout(TIMEOUT, latest).await.ok()? {
            Ok(Some(latest)) => latest,
            Err(error) if error.is_retriable() => return None,
            _ => continue,
        };
        let text = &latest.definition.schema;
        schemas.push(TopicSchema {
            side: side.name(),
            subject,
            version: latest.version,
            id: latest.id,
            format: latest.definition.schema_type.to_string(),
            text: text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned(),
            is_truncated: text.len() > TEXT_BYTES_MAX,
        });
    }
    Some(schemas)
}
