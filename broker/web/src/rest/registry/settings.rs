//! `/config`, `/mode` and `/contexts`, and what the registry says about itself.

use serde_json::{Value, json};
use vltava_access::schemas::{Config, Mode, RegistryError};

use super::RestResult;
use super::call::Call;
use super::shown::{json, page};
use crate::rest::error::RestError;

type HasType = fn(&Value) -> bool;

/// The fields of a configuration besides its level, with their types. Clients fail on any other type.
const FIELDS: [(&str, HasType); 12] = [
    ("alias", Value::is_string),
    ("aliasForDeks", Value::is_string),
    ("compatibilityGroup", Value::is_string),
    ("compatibilityPolicy", Value::is_string),
    ("defaultMetadata", Value::is_object),
    ("defaultRuleSet", Value::is_object),
    ("normalize", Value::is_boolean),
    ("overrideMetadata", Value::is_object),
    ("overrideRuleSet", Value::is_object),
    ("validateFields", Value::is_boolean),
    ("validateNewSchemas", Value::is_boolean),
    ("validateRules", Value::is_boolean),
];

/// Clients use it as a health check.
pub(super) async fn root(_: &Call) -> RestResult {
    json(&json!({}))
}

/// There are no associations. Confluent's serializers ask before they use the subject `TOPIC-value`.
pub(super) async fn associations(_: &Call) -> RestResult {
    json(&json!([]))
}

pub(super) async fn cluster(call: &Call) -> RestResult {
    let id = &*call.api.cluster_id;
    let clusters = json!({ "kafka-cluster": id, "schema-registry-cluster": "schema-registry" });
    json(&json!({ "scope": { "path": [], "clusters": clusters }, "id": "" }))
}

pub(super) async fn version(_: &Call) -> RestResult {
    json(&json!({ "version": env!("CARGO_PKG_VERSION"), "commitId": "vltava" }))
}

pub(super) async fn deployment(_: &Call) -> RestResult {
    json(&json!({ "attributes": [] }))
}

pub(super) async fn config(call: &Call) -> RestResult {
    json(&call.schemas.config(Some(&call.scope()), call.flag("defaultToGlobal")).await?)
}

/// Sets the fields of the body, removes those that are null, and returns the result.
pub(super) async fn set_config(call: &Call) -> RestResult {
    let (config, unset) = parse_config(&call.object()?)?;
    let mut own = call.schemas.update_config(Some(&call.scope()), config, unset).await?;
    let level = own.compatibility_level.take();
    own.other.extend(level.map(|level| ("compatibility".to_owned(), json!(level))));
    json(&own)
}

/// The configuration of a request, and the names of the fields that it removes.
fn parse_config(body: &Value) -> Result<(Config, Vec<String>), RestError> {
    let is_null = |name: &&str| body.get(*name).is_some_and(Value::is_null);
    let mut unset: Vec<_> =
        FIELDS.iter().map(|it| it.0).filter(is_null).map(String::from).collect();
    if is_null(&"compatibility") {
        unset.push("compatibilityLevel".to_owned());
    }
    let mut known = json!({});
    for (name, has_type) in FIELDS.into_iter().filter(|(name, _)| !body[name].is_null()) {
        if !has_type(&body[name]) {
            return Err(RestError::malformed(format!("{name} has the wrong type")));
        }
        known[name] = body[name].clone();
    }
    let mut config: Config = serde_json::from_value(known).map_err(RestError::malformed)?;
    // The second name is that of `GET`. Confluent's registry ignores it, and reports a success.
    let levels = ["compatibility", "compatibilityLevel"].map(|name| &body[name]);
    if let Some(level) = levels.into_iter().find(|level| !level.is_null()) {
        config.compatibility_level = Some(level.as_str().unwrap_or_default().parse()?);
    }
    Ok((config, unset))
}

/// Returns what was deleted.
pub(super) async fn delete_config(call: &Call) -> RestResult {
    json(&call.schemas.delete_config(Some(&call.scope())).await?)
}

fn with_mode(mode: Mode) -> RestResult {
    json(&json!({ "mode": mode }))
}

pub(super) async fn mode(call: &Call) -> RestResult {
    with_mode(call.schemas.mode(Some(&call.scope()), call.flag("defaultToGlobal")).await?)
}

/// Sets the mode, or removes it if it is null.
pub(super) async fn set_mode(call: &Call) -> RestResult {
    let body = call.object()?;
    if body.get("mode").is_some_and(Value::is_null) {
        return match call.schemas.delete_mode(Some(&call.scope())).await {
            Ok(_) | Err(RegistryError::SubjectNotFound(_)) => json(&json!({ "mode": null })),
            Err(error) => Err(error.into()),
        };
    }
    let mode = body["mode"].as_str().ok_or(RegistryError::InvalidMode)?.parse()?;
    call.schemas.set_mode(Some(&call.scope()), mode, call.flag("force")).await?;
    with_mode(mode)
}

/// Returns what was deleted.
pub(super) async fn delete_mode(call: &Call) -> RestResult {
    if call.flag("recursive") {
        let reason = "recursive=true is not supported: delete the mode of each subject";
        return Err(RegistryError::NotPermitted(reason.to_owned()).into());
    }
    with_mode(call.schemas.delete_mode(Some(&call.scope())).await?)
}

pub(super) async fn contexts(call: &Call) -> RestResult {
    let mut contexts = call.schemas.contexts().await?;
    contexts.retain(|name| name.starts_with(call.parameter("contextPrefix").unwrap_or_default()));
    page(call, contexts.into_iter().map(Into::into).collect())
}

pub(super) async fn delete_context(call: &Call) -> RestResult {
    call.schemas.delete_context(call.segment("context").unwrap_or_default()).await?;
    Ok(Vec::new())
}

#[cfg(test)]
mod tests {
    use vltava_access::schemas::Level;

    use super::*;

    #[test]
    fn configuration_keeps_known_fields_and_rejects_invalid_ones() {
        let body = json!({ "compatibility": "full", "normalize": true, "alias": "a", "other": 1 });
        let (config, unset) = parse_config(&body).unwrap();
        assert!(unset.is_empty());
        assert_eq!((config.compatibility_level, config.normalize), (Some(Level::Full), Some(true)));
        assert_eq!(json!(config.other), json!({ "alias": "a" }));
        let cleared = parse_config(&json!({ "compatibility": null, "alias": null })).unwrap();
        assert_eq!(cleared, (Config::default(), vec!["alias".into(), "compatibilityLevel".into()]));
        for (body, code) in [
            (json!({ "compatibility": "ALL" }), 42_203),
            (json!({ "compatibilityLevel": 1 }), 42_203),
            (json!({ "validateFields": "yes" }), 400),
        ] {
            assert_eq!(parse_config(&body).unwrap_err().code, code, "{body}");
        }
    }
}
