//! `/subjects` and `/compatibility`: the versions of subjects.

use serde_json::json;
use vltava_access::schemas::{
    Compatibility, Deleted, Listed, RegistryError, SubjectVersion, Version,
};

use super::RestResult;
use super::call::Call;
use super::shown::{Shown, json, page};

/// The names of the subjects; by default, of all contexts.
pub(super) async fn all(call: &Call) -> RestResult {
    let subjects = call.schemas.subjects(&call.prefix(":*:"), call.deleted()).await?;
    page(call, subjects.into_iter().map(|latest| latest.subject.into()).collect())
}

/// The numbers of a subject's versions.
pub(super) async fn versions(call: &Call) -> RestResult {
    let is_signed = call.flag("deletedAsNegative");
    let deleted = if is_signed { Deleted::Include } else { call.deleted() };
    let versions = call.schemas.versions(&call.subject(), deleted).await?;
    // The sign alone does not make a soft deleted subject visible.
    if call.deleted() == Deleted::Exclude && versions.iter().all(|it| it.is_deleted) {
        return Err(RegistryError::SubjectNotFound(call.subject()).into());
    }
    let number = |it: &Listed| if is_signed && it.is_deleted { -it.version } else { it.version };
    page(call, versions.iter().map(|it| number(it).into()).collect())
}

/// The version of the path. `latest` never means a soft deleted one.
async fn find(call: &Call, deleted: Deleted) -> Result<SubjectVersion, RegistryError> {
    let (subject, version) = (call.subject(), call.version()?.unwrap_or(Version::Latest));
    let found = call.schemas.version(&subject, version, deleted).await?;
    if version != Version::Latest || !found.is_deleted {
        return Ok(found);
    }
    match call.schemas.version(&subject, version, Deleted::Exclude).await {
        Err(RegistryError::SubjectNotFound(_)) => Err(RegistryError::VersionNotFound(-1)),
        live => live,
    }
}

/// One version.
pub(super) async fn version(call: &Call) -> RestResult {
    json(&Shown::new(call, &find(call, call.deleted()).await?).await?)
}

/// The text of one version.
pub(super) async fn text(call: &Call) -> RestResult {
    Ok(Shown::new(call, &find(call, call.deleted()).await?).await?.schema.into_owned().into_bytes())
}

/// The latest version whose metadata has the properties `key=…&value=…`.
pub(super) async fn version_with(call: &Call) -> RestResult {
    let [keys, values] = ["key", "value"].map(|name| call.parameters(name).map(String::from));
    let properties = keys.zip(values).collect();
    let found = call.schemas.version_with(&call.subject(), properties, call.deleted()).await?;
    json(&Shown::new(call, &found).await?)
}

/// The ids of the schemas that refer to a version.
pub(super) async fn referenced_by(call: &Call) -> RestResult {
    let version = Version::Number(find(call, Deleted::Include).await?.version);
    let referring = call.schemas.referenced_by(&call.subject(), version, call.deleted()).await?;
    let mut ids: Vec<_> = referring.iter().map(|it| it.id).collect();
    ids.sort_unstable();
    ids.dedup();
    page(call, ids.into_iter().map(Into::into).collect())
}

/// The version that has the schema of the body.
pub(super) async fn lookup(call: &Call) -> RestResult {
    let found = call.schemas.lookup(&call.subject(), call.schema()?, call.deleted()).await?;
    json(&Shown::new(call, &found).await?)
}

/// Registers the schema of the body, unless the subject has it.
pub(super) async fn register(call: &Call) -> RestResult {
    let registered = call.schemas.register_over_http(&call.subject(), call.schema()?).await?;
    if !call.is_lenient {
        return json(&json!({ "id": registered.id }));
    }
    json(&Shown::new(call, &registered).await?)
}

/// Deletes a version and returns its number, or all versions and returns a list.
pub(super) async fn delete(call: &Call) -> RestResult {
    let version = call.version()?;
    let deleted = call.schemas.delete(&call.subject(), version, call.flag("permanent")).await?;
    json(&if version.is_some() { json!(deleted.first()) } else { json!(deleted) })
}

/// Whether the schema of the body is compatible with one version, or could be registered.
///
/// Clients take any message for a problem. So a change that is accepted, but alters the meaning of values,
/// is in a field of its own, and old clients get it only with `verbose`.
pub(super) async fn check(call: &Call) -> RestResult {
    let is_verbose = call.flag("verbose");
    let checked =
        call.schemas.check_over_http(&call.subject(), call.schema()?, call.version()?).await;
    let Compatibility { problems, warnings } = match checked {
        Err(invalid @ RegistryError::InvalidSchema(_)) if is_verbose => {
            Compatibility { problems: vec![invalid.to_string()], warnings: Vec::new() }
        }
        checked => checked?,
    };
    let mut response = json!({ "is_compatible": problems.is_empty() });
    if is_verbose {
        response["messages"] = problems.into();
    }
    if !warnings.is_empty() && (is_verbose || call.is_lenient) {
        response["warnings"] = warnings.into();
    }
    json(&response)
}
