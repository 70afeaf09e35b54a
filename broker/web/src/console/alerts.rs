//! The page *Alerts*: all findings with the state of their alerts, the mutes, and the changes of those.

use axum::extract::Query;
use axum::{Json, Router};
use serde::{Deserialize, Serialize};
use vltava_findings::mutes;
use vltava_findings::overview::ShownFinding;
use vltava_findings::rules::Rule;
use vltava_findings::text::{duration, plural, sentence};
use vltava_metadata::config::mute::{MUTES, Mute, MutedSubject, SUBJECT_KINDS, VALUE_BYTES_MAX};
use vltava_metadata::decide::configs::{ConfigChange, ConfigOperation, ConfigTarget};
use vltava_metadata::security::{Operation, Resource};
use vltava_metadata::shell::option;
use vltava_metadata::time;
use vltava_monitor::collect::history::Event;

use super::change::{self, Change, Effect, Preview};
use super::context::{ConsoleState, RequestContext};
use super::error::ApiError;
use super::list::{ListParams, Page, ROWS_MAX};
use crate::http::routing::get;

pub(super) fn routes() -> Router<ConsoleState> {
    Router::new()
        .route("/alerts", get(alerts))
        .route("/changes/mute", change::route::<AddMute>())
        .route("/changes/unmute", change::route::<RemoveMute>())
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct TabParams {
    /// `problems` (the default), `remarks` or `muted`.
    tab: String,
}

/// `GET /console/api/alerts?tab=`.
#[derive(Debug, Serialize)]
struct AlertsPage {
    /// The findings of the tab.
    #[serde(flatten)]
    page: Page<ShownFinding>,
    problems: usize,
    remarks: usize,
    muted: usize,
    /// Alerts that are open, but that the nodes do not report now: they are ending, or cannot be checked.
    unconfirmed: Vec<Event>,
    /// Those that have not ended; `None` if the visitor may not see the settings of the cluster.
    mutes: Option<Vec<MuteRow>>,
    /// `None` as well.
    webhook: Option<WebhookRow>,
    rules: &'static [Rule],
    may_mute: bool,
    now_ms: i64,
}

#[derive(Debug, Serialize)]
struct MuteRow {
    #[serde(flatten)]
    mute: Mute,
    /// The current findings that it selects.
    findings: usize,
}

#[derive(Debug, Serialize)]
struct WebhookRow {
    /// On the node that responds.
    is_configured: bool,
    level: String,
    /// Messages that it has yet to get.
    waiting: usize,
    /// Why the last delivery has failed.
    failure: Option<String>,
}

async fn alerts(
    cx: RequestContext,
    Query(TabParams { tab }): Query<TabParams>,
    Query(params): Query<ListParams>,
) -> Json<AlertsPage> {
    let (cluster, unresponsive) = cx.cluster().await;
    let config = cx.access().live_config();
    let now_ms = cx.access().clock().now().0;
    let sees_settings = cx.access().metadata().may(Operation::DescribeConfigs, Resource::Cluster);
    let active = config.mutes().into_iter().filter(|mute| mutes::is_active(mute, now_ms));
    let row = |mute| MuteRow { findings: selected(&mute, &cluster.findings), mute };
    let mutes = sees_settings.then(|| active.map(row).collect());
    let failure = cluster.nodes.iter().find_map(|node| node.alerting.webhook_failure.as_ref());
    let webhook = sees_settings.then(|| WebhookRow {
        is_configured: config.findings_webhook_file.is_some(),
        level: config.findings_webhook_level.clone(),
        waiting: cx.collector.alerts_waiting(),
        failure: failure.map(|failure| sentence(&failure.reason)),
    });
    let mut unconfirmed = cx.collector.unconfirmed(&cluster.findings);
    unconfirmed.truncate(ROWS_MAX);
    let (muted, others): (Vec<_>, Vec<_>) =
        cluster.findings.into_iter().partition(|it| it.is_muted);
    let (problems, remarks): (Vec<_>, Vec<_>) =
        others.into_iter().partition(ShownFinding::is_problem);
    let counts = (problems.len(), remarks.len(), muted.len());
    let mut rows = match tab.as_str() {
        "remarks" => remarks,
        "muted" => muted,
        _ => problems,
    };
    let matches = params.filter();
    rows.retain(|it| matches(&it.title) || matches(it.rule.name()));
    let unanswered = [unresponsive, cluster.down].concat();
    let page = params.page(rows, unanswered, &|a, b| {
        (a.level, a.rule, &a.about, &a.title).cmp(&(b.level, b.rule, &b.about, &b.title))
    });
    Json(AlertsPage {
        page,
        problems: counts.0,
        remarks: counts.1,
        muted: counts.2,
        unconfirmed,
        mutes,
        webhook,
        rules: Rule::ALL,
        may_mute: cx.may_change(Operation::AlterConfigs, Resource::Cluster),
        now_ms,
    })
}

fn selected(mute: &Mute, findings: &[ShownFinding]) -> usize {
    findings.iter().filter(|finding| mutes::selects(mute, finding)).count()
}

/// The rule and the subject of a mute. Empty texts stand for all.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Target {
    rule: String,
    kind: String,
    name: String,
    is_prefix: bool,
}

impl Target {
    /// A mute for good, without a reason. The rule may be one that does not exist.
    fn mute(&self) -> Result<Mute, ApiError> {
        if self.rule.is_empty() && self.kind.is_empty() {
            return Err(ApiError::field("rule", "Choose a rule, a subject, or both."));
        }
        if !self.kind.is_empty() && !SUBJECT_KINDS.contains(&self.kind.as_str()) {
            return Err(ApiError::field(
                "kind",
                format!("Choose one of: {}.", SUBJECT_KINDS.join(", ")),
            ));
        }
        check_length("rule", &self.rule)?;
        check_length("name", &self.name)?;
        let subject = (!self.kind.is_empty()).then(|| MutedSubject {
            kind: self.kind.clone(),
            name: self.name.clone(),
            is_prefix: self.is_prefix,
        });
        Ok(Mute {
            rule: (!self.rule.is_empty()).then(|| self.rule.clone()),
            subject,
            ..Mute::default()
        })
    }
}

fn check_length(field: &str, text: &str) -> Result<(), ApiError> {
    if text.len() > VALUE_BYTES_MAX {
        return Err(ApiError::field(
            field,
            format!("At most {VALUE_BYTES_MAX} bytes are allowed."),
        ));
    }
    Ok(())
}

/// `changes/mute`.
#[derive(Debug, Deserialize)]
struct AddMute {
    #[serde(flatten)]
    target: Target,
    /// Such as `2h`; empty for good.
    #[serde(default)]
    duration: String,
    #[serde(default)]
    reason: String,
}

impl AddMute {
    fn mute(&self, now_ms: i64) -> Result<Mute, ApiError> {
        let mut mute = Mute { reason: self.reason.clone(), ..self.target.mute()? };
        if let Some(name) = &mut mute.rule {
            let rule = mutes::rule_named(name)
                .ok_or_else(|| ApiError::field("rule", "There is no such rule."))?;
            rule.name().clone_into(name);
        }
        if !self.target.kind.is_empty() && self.target.name.is_empty() {
            return Err(ApiError::field("name", "Enter a name."));
        }
        check_length("reason", &self.reason)?;
        if !self.duration.is_empty() {
            let for_ms = time::short_duration_ms(&self.duration).ok();
            mute.until_ms = for_ms.and_then(|for_ms| mutes::end_after(now_ms, for_ms));
            if mute.until_ms.is_none() {
                return Err(ApiError::field(
                    "duration",
                    "Enter a time of up to a year, such as 30m, 2h or 7d.",
                ));
            }
        }
        Ok(mute)
    }
}

impl Change for AddMute {
    async fn preview(&self, cx: &RequestContext) -> Result<Preview, ApiError> {
        cx.require(Operation::AlterConfigs, Resource::Cluster)?;
        let now_ms = cx.access().clock().now().0;
        let mute = self.mute(now_ms)?;
        let before =
            existing(cx, &mute, now_ms).map_or_else(|| "reported".to_owned(), |old| state(&old));
        let mut command = vec![mutes::command(&cx.commands(), "mute", &mute)];
        let after = if let Some(until_ms) = mute.until_ms {
            command.push(option("for", &self.duration));
            format!("muted for {}", duration(until_ms - now_ms))
        } else {
            command.push("--forever".to_owned());
            state(&mute)
        };
        command.extend((!mute.reason.is_empty()).then(|| option("reason", &mute.reason)));
        let warning = match selected(&mute, &cx.cluster().await.0.findings) {
            0 => "No current finding matches.".to_owned(),
            count => format!(
                "The mute hides {}, and resolves open alerts at the webhook.",
                plural(count, "current finding")
            ),
        };
        Ok(Preview {
            effects: vec![Effect::changed(mutes::describe(&mute), before, after)],
            warnings: vec![warning],
            command: command.join(" "),
            confirm_name: None,
        })
    }

    async fn apply(&self, cx: &RequestContext) -> Result<(), ApiError> {
        let now_ms = cx.access().clock().now().0;
        let mute = self.mute(now_ms)?;
        let entries = cx.access().live_config().findings_mutes.clone();
        let entry = mute.to_string();
        remove(cx, mutes::ended(&entries, now_ms)).await?;
        alter(cx, ConfigOperation::Append(entry.clone())).await?;
        remove(cx, mutes::with_target(&entries, &mute, Some(&entry))).await
    }
}

/// `changes/unmute`.
#[derive(Debug, Deserialize)]
struct RemoveMute(Target);

impl Change for RemoveMute {
    async fn preview(&self, cx: &RequestContext) -> Result<Preview, ApiError> {
        cx.require(Operation::AlterConfigs, Resource::Cluster)?;
        let mute = existing(cx, &self.0.mute()?, cx.access().clock().now().0);
        let mute = mute.ok_or_else(|| ApiError::NotFound("There is no such mute.".to_owned()))?;
        let count = selected(&mute, &cx.cluster().await.0.findings);
        let warning =
            (count > 0).then(|| format!("The mute hides {} now.", plural(count, "finding")));
        Ok(Preview {
            effects: vec![Effect::changed(mutes::describe(&mute), state(&mute), "reported")],
            warnings: warning.into_iter().collect(),
            command: mutes::command(&cx.commands(), "unmute", &mute),
            confirm_name: None,
        })
    }

    async fn apply(&self, cx: &RequestContext) -> Result<(), ApiError> {
        let entries = cx.access().live_config().findings_mutes.clone();
        remove(cx, mutes::with_target(&entries, &self.0.mute()?, None)).await
    }
}

async fn remove(cx: &RequestContext, list: Option<String>) -> Result<(), ApiError> {
    let Some(list) = list else { return Ok(()) };
    alter(cx, ConfigOperation::Subtract(list)).await
}

/// The active mute with the same target.
fn existing(cx: &RequestContext, mute: &Mute, now_ms: i64) -> Option<Mute> {
    let mut all = cx.access().live_config().mutes().into_iter();
    all.find(|old| mutes::has_same_target(old, mute) && mutes::is_active(old, now_ms))
}

fn state(mute: &Mute) -> String {
    format!("muted {}", mutes::end(mute))
}

async fn alter(cx: &RequestContext, operation: ConfigOperation) -> Result<(), ApiError> {
    let operations = vec![(MUTES.to_owned(), operation)];
    let change = ConfigChange { target: ConfigTarget::Broker(None), replaces: false, operations };
    let results = cx.access().clone().alter_configs(vec![change], false).await;
    Ok(results.into_iter().collect::<Result<(), _>>()?)
}
