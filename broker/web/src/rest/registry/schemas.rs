//! `/schemas`: schemas by their ids and GUIDs.

use serde_json::json;
use vltava_access::schemas::{Deleted, Listed, RegistryError, SchemaKey, Stored, names};
use vltava_schemas::SchemaType;

use super::RestResult;
use super::call::Call;
use super::shown::{Shown, json, page};
use crate::http::admission::Turn;
use crate::rest::error::RestError;

/// The versions of all subjects with a prefix.
pub(super) async fn all(call: &Call) -> RestResult {
    let prefix = call.prefix("");
    let (offset, limit) = call.range()?;
    call.api.usage.keep_turn(&call.api.access, Turn::List).await?;
    let is_latest_only = call.flag("latestOnly");
    let is_lenient = call.is_lenient;
    let all = call.schemas.all(&prefix, call.deleted(), is_latest_only, offset, limit).await?;
    let write = move || {
        json(&all.iter().map(|version| Shown::stored(version, is_lenient)).collect::<Vec<_>>())
    };
    call.api.compute(write).await
}

/// The formats.
pub(super) async fn types(_: &Call) -> RestResult {
    json(&json!(SchemaType::ALL))
}

/// The schema with the id or the GUID of the path.
async fn find(call: &Call) -> Result<Stored, RestError> {
    let (text, key) = if let Some(guid) = call.segment("guid") {
        (guid, guid.parse().map(SchemaKey::Guid).ok())
    } else {
        let id = call.segment("id").unwrap_or_default();
        let number: i32 = id.parse().map_err(|_| RestError::path_not_found())?;
        (id, u32::try_from(number).map(SchemaKey::Id).ok())
    };
    let key = key.ok_or_else(|| RegistryError::IdNotFound(text.to_owned()))?;
    Ok(call.schemas.schema(key, &call.subject()).await?)
}

/// One schema, also if it is soft deleted.
pub(super) async fn schema(call: &Call) -> RestResult {
    let stored = find(call).await?;
    let mut shown = Shown::new(call, &stored.version).await?;
    // A client that knows GUIDs is not an old one.
    shown.place = shown.place.filter(|_| call.is_lenient || call.segment("guid").is_some());
    json(&shown)
}

/// The text of one schema.
pub(super) async fn text(call: &Call) -> RestResult {
    Ok(Shown::new(call, &find(call).await?.version).await?.schema.into_owned().into_bytes())
}

async fn usages(call: &Call, deleted: Deleted) -> Result<Vec<Listed>, RestError> {
    let mut usages = find(call).await?.usages;
    usages.retain(|usage| deleted.admits(usage.is_deleted));
    Ok(usages)
}

/// The subjects that have a schema.
pub(super) async fn subjects(call: &Call) -> RestResult {
    let mut usages = usages(call, call.deleted()).await?;
    usages.dedup_by(|one, other| one.subject == other.subject);
    page(call, usages.into_iter().map(|usage| usage.subject.into()).collect())
}

/// The versions that have a schema.
pub(super) async fn versions(call: &Call) -> RestResult {
    let usages = usages(call, call.deleted()).await?;
    let place = |usage: &Listed| json!({ "subject": usage.subject, "version": usage.version });
    page(call, usages.iter().map(place).collect())
}

/// The id of a schema in each context.
pub(super) async fn ids(call: &Call) -> RestResult {
    let usages = usages(call, Deleted::Include).await?;
    let mut ids: Vec<_> = usages.iter().map(|it| (names::context(&it.subject), it.id)).collect();
    ids.sort_unstable();
    ids.dedup();
    page(
        call,
        ids.into_iter().map(|(context, id)| json!({ "context": context, "id": id })).collect(),
    )
}
