//! The settings of a topic, a group or a node, as `DescribeConfigs` has them, and the change of one setting.

use axum::extract::Path;
use axum::{Json, Router};
use serde::{Deserialize, Serialize};
use vltava_findings::text::{name, sentence};
use vltava_metadata::config::ConfigError;
use vltava_metadata::config::layers::ConfigSource;
use vltava_metadata::config::resource::ResourceKind;
use vltava_metadata::decide::ControlError;
use vltava_metadata::decide::configs::{ConfigChange, ConfigOperation, ConfigTarget};
use vltava_metadata::security::Operation;
use vltava_metadata::shell::{argument, option};
use vltava_monitor::collect::settings::{Kind, Setting, SettingsQuery};
use vltava_protocol::ids::NodeId;

use super::change::{self, Change, Effect, Preview};
use super::context::{ConsoleState, RequestContext};
use super::error::ApiError;
use crate::http::routing::get;

/// `GET /settings/KIND/NAME`.
#[derive(Serialize)]
struct SettingsPage {
    /// None if the user may not see them.
    settings: Option<Vec<Setting>>,
    may_change: bool,
}

/// `change-setting`.
#[derive(Debug, Deserialize)]
struct ChangeSetting {
    #[serde(flatten)]
    of: SettingsQuery,
    key: String,
    /// None removes the value, so that an inherited one applies.
    value: Option<String>,
    /// Sets the value of all nodes, instead of that of the named one.
    #[serde(default)]
    for_all_nodes: bool,
}

pub(super) fn routes() -> Router<ConsoleState> {
    Router::new()
        .route("/settings/{kind}/{name}", get(settings))
        .route("/changes/change-setting", change::route::<ChangeSetting>())
}

async fn settings(
    cx: RequestContext,
    Path(query): Path<SettingsQuery>,
) -> Result<Json<SettingsPage>, ApiError> {
    // Not `require`: a page that refreshes would fill the audit log with rejections.
    let may_see = cx.access().metadata().may(Operation::DescribeConfigs, query.resource());
    let settings = if may_see { Some(fetch(&query, &cx).await?) } else { None };
    let may_change = cx.may_change(Operation::AlterConfigs, query.resource());
    Ok(Json(SettingsPage { settings, may_change }))
}

/// The node that knows the settings: only a node itself knows those that it was started with.
fn node_of(query: &SettingsQuery, cx: &RequestContext) -> Result<NodeId, ApiError> {
    if query.kind != Kind::Node {
        return Ok(cx.access().node_id());
    }
    let node = query.name.parse().ok().map(NodeId);
    let node = node.filter(|node| cx.access().metadata().brokers().contains_key(node));
    node.ok_or_else(|| ApiError::missing("node", &query.name))
}

async fn fetch(query: &SettingsQuery, cx: &RequestContext) -> Result<Vec<Setting>, ApiError> {
    let node = node_of(query, cx)?;
    let response = if node == cx.access().node_id() {
        cx.collector.query_local(query.clone()).await.ok()
    } else {
        cx.collector.query_node(node, query).await
    };
    let no_response = || ApiError::Unavailable(format!("Node {node} did not respond."));
    response.ok_or_else(no_response)?.ok_or_else(|| ApiError::missing("topic", &query.name))
}

impl ChangeSetting {
    async fn run(&self, cx: &RequestContext, validate_only: bool) -> Result<(), ApiError> {
        let target = match self.of.kind {
            Kind::Topic => ConfigTarget::Topic(self.of.name.clone()),
            Kind::Group => ConfigTarget::Resource(ResourceKind::Group, self.of.name.clone()),
            Kind::Node => {
                ConfigTarget::Broker((!self.for_all_nodes).then_some(node_of(&self.of, cx)?))
            }
        };
        let operation = self.value.clone().map_or(ConfigOperation::Delete, ConfigOperation::Set);
        let change = ConfigChange {
            target,
            replaces: false,
            operations: vec![(self.key.clone(), operation)],
        };
        let results = cx.access().clone().alter_configs(vec![change], validate_only).await;
        results.into_iter().collect::<Result<(), _>>().map_err(|error| match error {
            ControlError::Config(error) | ControlError::BrokerConfig(error) => {
                let is_unknown = matches!(error, ConfigError::Unknown { .. });
                ApiError::field(
                    if is_unknown { "key" } else { "value" },
                    sentence(&error.to_string()),
                )
            }
            error => error.into(),
        })
    }

    /// The source that this change writes. Its name is also the kind of resource in `vltava config`.
    fn source(&self) -> ConfigSource {
        match self.of.kind {
            Kind::Topic => ConfigSource::Topic,
            Kind::Group => ConfigSource::Group,
            Kind::Node if self.for_all_nodes => ConfigSource::Cluster,
            Kind::Node => ConfigSource::Broker,
        }
    }

    fn command(&self, cx: &RequestContext) -> String {
        let change = match &self.value {
            Some(value) => option("set", &format!("{}={value}", self.key)),
            None => option("delete", &self.key),
        };
        let source = self.source();
        let command = format!("{} {change} {}", cx.commands().plain("config alter"), source.name());
        if source == ConfigSource::Cluster {
            return command;
        }
        format!("{command} {}", argument(&self.of.name))
    }
}

impl Change for ChangeSetting {
    async fn preview(&self, cx: &RequestContext) -> Result<Preview, ApiError> {
        cx.require(Operation::AlterConfigs, self.of.resource())?;
        let setting = fetch(&self.of, cx).await?.into_iter().find(|it| it.key == self.key);
        // A node accepts unknown keys, as Kafka does for its plugins.
        if setting.is_none() && self.of.kind == Kind::Node {
            return Err(ApiError::field("key", "A node has no such setting."));
        }
        self.run(cx, true).await?;
        let mut values = setting.map_or_default(|it| it.values);
        let source = self.source();
        let mut warnings = Vec::new();
        if source == ConfigSource::Cluster {
            values.retain(|(source, _)| source != ConfigSource::Broker.name());
            warnings.push("A node that has a value of its own keeps it.".to_owned());
        }
        let before = values.first().map(|(_, value)| value.clone());
        let inherited = values.into_iter().find(|(it, _)| it != source.name());
        let after = self.value.clone().or(inherited.map(|(_, value)| value));
        let is_loss = may_delete_records(&self.key, before.as_deref(), after.as_deref());
        if is_loss {
            warnings
                .push("This may delete records within minutes, which cannot be undone.".to_owned());
        }
        let subject = match source {
            ConfigSource::Cluster => format!("{} of all nodes", name(&self.key)),
            ConfigSource::Broker => format!("{} of node {}", name(&self.key), self.of.name),
            _ => format!("{} of {} {}", name(&self.key), source.name(), name(&self.of.name)),
        };
        let confirm_name = if self.of.kind == Kind::Node { &self.key } else { &self.of.name };
        Ok(Preview {
            effects: vec![Effect { subject, before, after }],
            warnings,
            command: self.command(cx),
            confirm_name: is_loss.then(|| confirm_name.clone()),
        })
    }

    async fn apply(&self, cx: &RequestContext) -> Result<(), ApiError> {
        self.run(cx, false).await
    }

    fn topics(&self) -> Vec<&str> {
        if self.of.kind == Kind::Topic { vec![self.of.name.as_str()] } else { Vec::new() }
    }
}

/// Whether a new value of a setting lets retention or compaction remove records that the old one kept.
fn may_delete_records(key: &str, before: Option<&str>, after: Option<&str>) -> bool {
    if key.ends_with("cleanup.policy") {
        let has = |value: Option<&str>, policy| value.is_some_and(|value| value.contains(policy));
        return ["compact", "delete"].into_iter().any(|it| has(after, it) && !has(before, it));
    }
    // A negative limit is none.
    let limit = |value: &str| {
        value.trim().parse::<i64>().ok().filter(|limit| *limit >= 0).unwrap_or(i64::MAX)
    };
    // Without a value, a key in another unit applies, and its limit may be any.
    let is_lower = after.map_or(0, limit) < before.map_or(i64::MAX, limit);
    (key.contains("retention.") && !key.contains("interval") || key.ends_with("compaction.lag.ms"))
        && is_lower
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lower_limits_and_new_policies_may_delete_records() {
        for (key, before, after, expected) in [
            ("retention.ms", "1000", "999", true),
            ("retention.ms", "-1", " 5", true),
            ("retention.ms", "5", "-1", false),
            ("retention.ms", "5", "-0", true),
            ("log.retention.bytes", "-1", "0", true),
            ("log.retention.check.interval.ms", "9", "1", false),
            ("cleanup.policy", "delete", "compact", true),
            ("cleanup.policy", "compact,delete", "compact", false),
            ("segment.ms", "9", "1", false),
        ] {
            assert_eq!(
                may_delete_records(key, Some(before), Some(after)),
                expected,
                "{key} {after}"
            );
        }
        assert!(may_delete_records("log.retention.ms", Some("-1"), None), "the hours apply again");
    }
}
