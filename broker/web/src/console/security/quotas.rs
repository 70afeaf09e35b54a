//! Quotas: the list with the clients that they throttle now, and the changes that set and delete one.

use std::cmp::{Ordering, Reverse};
use std::collections::HashMap;

use axum::Json;
use axum::extract::Query;
use serde::{Deserialize, Serialize};
use vltava_access::Access;
use vltava_base::limits::quotas::HTTP_CLIENT_ID;
use vltava_findings::quotas::{THROTTLED_CLIENTS_MAX, ThrottledClient, parse_rate, rate_text};
use vltava_findings::rules::Commands;
use vltava_findings::text::{self, name};
use vltava_metadata::MetadataImage;
use vltava_metadata::decide::ControlError;
use vltava_metadata::decide::quotas::{self as decide, QuotaChange};
use vltava_metadata::quotas::{
    Name, Quota, QuotaEntity, QuotaKey, QuotaValues, Quotas, Rate, USER,
};
use vltava_metadata::security::{Operation, Resource, acl};
use vltava_metadata::shell;
use vltava_monitor::collect::Responses;

use super::permissions::{self, blocking};
use crate::console::change::{Change, Effect, Preview};
use crate::console::context::RequestContext;
use crate::console::error::ApiError;
use crate::console::list::{ListParams, Page, ROWS_MAX};

/// `GET /console/api/quotas`.
#[derive(Serialize)]
pub(super) struct QuotaList {
    #[serde(flatten)]
    page: Page<QuotaRow>,
    /// The clients that have waited longest within the last minute.
    throttled: Vec<Throttled>,
    /// Whether there are no others: all nodes have responded and listed all, and the visitor may see all.
    is_throttled_complete: bool,
    may_change: bool,
}

#[derive(Serialize)]
struct QuotaRow {
    entity: QuotaEntity,
    key: QuotaKey,
    /// In the unit of the key, for each node.
    rate: f64,
    rate_text: String,
    /// The largest share of its time that a client has waited for this quota, from 0 to 1; null if unknown.
    waiting: Option<f64>,
}

#[derive(Serialize)]
struct Throttled {
    node: i32,
    /// The share of the time that it has waited, from 0 to 1.
    waiting: f64,
    #[serde(flatten)]
    client: ThrottledClient,
}

pub(super) async fn list(
    cx: RequestContext,
    Query(params): Query<ListParams>,
) -> Result<Json<QuotaList>, ApiError> {
    permissions::quotas(cx.access())?;
    let responses = cx.collector.visible_stats().await;
    // Again, because a node may have taken seconds.
    let image = permissions::quotas(cx.access())?;
    let (unanswered, Responses { parts, .. }) = (responses.missing(), responses);
    let is_throttled_complete = unanswered.is_empty()
        && cx.access().metadata().may(Operation::Describe, Resource::Cluster)
        && parts.iter().all(|part| part.throttled.len() < THROTTLED_CLIENTS_MAX);
    let mut throttled = Vec::new();
    for part in parts {
        throttled.extend(part.throttled.into_iter().map(|client| Throttled {
            node: part.node,
            waiting: (client.delay_ms as f64 / client.since_ms.max(1) as f64).min(1.0),
            client,
        }));
    }
    throttled.sort_by_key(|it| Reverse(it.client.delay_ms));
    let is_throttled_complete = is_throttled_complete && throttled.len() <= ROWS_MAX;
    throttled.truncate(ROWS_MAX);
    let may_change = cx.may_change(Operation::AlterConfigs, Resource::Cluster);
    let list = blocking(&cx, move |_| {
        let rows = rows(&image.quotas, &params, &throttled, is_throttled_complete);
        let mut page = params.page(rows, unanswered, &|a, b| compare(&params.sort, a, b));
        for row in &mut page.rows {
            row.rate_text = rate_text(row.key, row.rate);
        }
        QuotaList { page, throttled, is_throttled_complete, may_change }
    });
    Ok(Json(list.await?))
}

/// The quotas that match the filter, without their texts.
fn rows(
    quotas: &Quotas,
    params: &ListParams,
    throttled: &[Throttled],
    is_complete: bool,
) -> Vec<QuotaRow> {
    let mut longest: HashMap<(&str, &str), f64> = HashMap::new();
    for Throttled { client, waiting, .. } in throttled {
        let known = longest.entry((&client.set_for, &client.quota)).or_default();
        *known = known.max(*waiting);
    }
    let mut rows = Vec::new();
    let matches = params.filter();
    for (entity, values) in quotas.entries() {
        let set_for = entity.to_string();
        for (key, rate) in values.iter().filter(|(key, _)| matches(&set_for) || matches(key.name()))
        {
            let waiting = longest.get(&(set_for.as_str(), key.name())).copied();
            rows.push(QuotaRow {
                entity: entity.clone(),
                key: *key,
                rate: rate.get(),
                rate_text: String::new(),
                waiting: waiting.or(is_complete.then_some(0.0)),
            });
        }
    }
    rows
}

fn compare(column: &str, a: &QuotaRow, b: &QuotaRow) -> Ordering {
    let by_column = match column {
        "key" => a.key.cmp(&b.key),
        "rate" => a.key.cmp(&b.key).then(a.rate.total_cmp(&b.rate)),
        "waiting" => a.waiting.unwrap_or(-1.0).total_cmp(&b.waiting.unwrap_or(-1.0)),
        _ => Ordering::Equal,
    };
    by_column.then_with(|| (&a.entity, a.key).cmp(&(&b.entity, b.key)))
}

/// `POST /console/api/changes/set-quota`.
#[derive(Deserialize)]
pub(super) struct SetQuota {
    entity: QuotaEntity,
    key: QuotaKey,
    /// As for `vltava quota set`, such as `10MB`.
    value: String,
}

impl SetQuota {
    /// The entity in its canonical form, and the rate.
    fn checked(&self) -> Result<(QuotaEntity, Rate), ApiError> {
        let entity = checked_entity(&self.entity)?;
        if (self.key == QuotaKey::ConnectionCreationRate) != entity.ip.is_some() {
            let error =
                "Only an address has `connection_creation_rate`, and it has no other quota.";
            return Err(ApiError::field("key", error));
        }
        let error = "Enter a positive number. Bytes may end with kB, MB, GB, KiB, MiB or GiB.";
        let rate = parse_rate(self.key, self.value.trim());
        Ok((entity, rate.ok_or_else(|| ApiError::field("value", error))?))
    }
}

impl Change for SetQuota {
    async fn preview(&self, cx: &RequestContext) -> Result<Preview, ApiError> {
        cx.require(Operation::AlterConfigs, Resource::Cluster)?;
        let image = permissions::quotas(cx.access())?;
        let key = self.key;
        let (entity, rate) = self.checked()?;
        for decision in decide::alter(&image, &[change(&entity, key, Some(rate))]) {
            decision.map_err(|it| ApiError::field("value", text::sentence(&it.to_string())))?;
        }
        let before = rate_of(&image, &entity, key);
        if before == Some(rate) {
            return Err(ApiError::field("value", "The quota has this value already."));
        }
        let argument = format!("{}={}", key.name(), rate.get());
        Ok(Preview {
            effects: vec![Effect {
                subject: subject(&entity, key),
                before: before.map(|rate| exact_text(key, rate)),
                after: Some(exact_text(key, rate)),
            }],
            command: command(&cx.commands(), "quota set", &entity, &argument),
            warnings: blocking(cx, move |access| reach(access, &image, &entity, key, rate)).await?,
            confirm_name: None,
        })
    }

    async fn apply(&self, cx: &RequestContext) -> Result<(), ApiError> {
        let (entity, rate) = self.checked()?;
        alter(cx, change(&entity, self.key, Some(rate))).await
    }
}

/// Whom else a new quota limits, or that another one overrides it.
fn reach(
    access: &Access,
    image: &MetadataImage,
    entity: &QuotaEntity,
    key: QuotaKey,
    rate: Rate,
) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut after = Quotas::clone(&image.quotas);
    let caller = access.caller();
    after.set(entity.clone(), QuotaValues::from([(key, rate)]));
    let applying = applying(&after, entity, key);
    if let Some(other) = applying.first().filter(|_| applying.iter().all(|it| it.entity != *entity))
    {
        let other = name(&other.entity.to_string());
        warnings.push(format!("This has no effect while the quota of {other} exists."));
    } else if entity.parts().all(|(_, name)| *name == Name::Default) {
        let warning = "This limits every client that has no more specific quota, super users too.";
        warnings.push(warning.to_owned());
    }
    let limits_reading = matches!(key, QuotaKey::ConsumerByteRate | QuotaKey::RequestPercentage);
    let own = after.of_client(key, caller.principal.name(), HTTP_CLIENT_ID);
    if limits_reading && own.iter().any(|quota| quota.entity == *entity) {
        warnings.push("This also limits how fast you can read records in the console.".to_owned());
    }
    warnings
}

/// `POST /console/api/changes/delete-quota`.
#[derive(Deserialize)]
pub(super) struct DeleteQuota {
    /// As in the list.
    entity: QuotaEntity,
    key: QuotaKey,
}

impl Change for DeleteQuota {
    async fn preview(&self, cx: &RequestContext) -> Result<Preview, ApiError> {
        cx.require(Operation::AlterConfigs, Resource::Cluster)?;
        let image = permissions::quotas(cx.access())?;
        let entity = self.entity.clone();
        let key = self.key;
        let missing = || ApiError::NotFound("This quota does not exist.".to_owned());
        let rate = rate_of(&image, &entity, key).ok_or_else(missing)?;
        Ok(Preview {
            effects: vec![Effect::removed(subject(&entity, key), exact_text(key, rate))],
            command: command(&cx.commands(), "quota delete", &entity, key.name()),
            warnings: blocking(cx, move |_| successors(&image, &entity, key)).await?,
            confirm_name: None,
        })
    }

    async fn apply(&self, cx: &RequestContext) -> Result<(), ApiError> {
        alter(cx, change(&self.entity, self.key, None)).await
    }
}

/// The quotas that apply in place of a deleted one. They may be lower.
fn successors(image: &MetadataImage, entity: &QuotaEntity, key: QuotaKey) -> Vec<String> {
    let mut after = Quotas::clone(&image.quotas);
    after.set(entity.clone(), QuotaValues::new());
    let (before, mut quotas) =
        (applying(&image.quotas, entity, key), applying(&after, entity, key));
    quotas.retain(|quota| !before.contains(quota));
    let applies = |Quota { entity, rate }: Quota| {
        let entity = name(&entity.to_string());
        let rate = exact_text(key, rate);
        format!("The quota of {entity} will apply instead: {rate}.")
    };
    quotas.into_iter().map(applies).collect()
}

/// The quotas that apply to a client of an entity, whose other names have no quota of their own.
fn applying(quotas: &Quotas, entity: &QuotaEntity, key: QuotaKey) -> Vec<Quota> {
    // No entity has an empty name.
    let [user, client_id, ip] = [&entity.user, &entity.client_id, &entity.ip]
        .map(|part| part.as_ref().and_then(Name::exact).unwrap_or_default());
    match ip.parse() {
        Ok(address) => quotas.of_address(address).into_iter().collect(),
        Err(_) => quotas.of_client(key, user, client_id),
    }
}

/// Checks an entity from a form, whose fields are `user`, `client_id` and `ip`.
fn checked_entity(entity: &QuotaEntity) -> Result<QuotaEntity, ApiError> {
    let parts = parts(entity);
    for part in &parts {
        let field = part.0.replace('-', "_");
        if let Err(error) = decide::entity(std::slice::from_ref(part)) {
            return Err(ApiError::field(field, text::sentence(&error)));
        }
        if part.1.as_deref().is_some_and(|name| name.contains(shell::is_hidden)) {
            return Err(ApiError::field(field, "The name contains an invisible character."));
        }
    }
    decide::entity(&parts).map_err(|_| match entity.ip {
        Some(_) => {
            ApiError::field("ip", "An address cannot be combined with a user or a client id.")
        }
        None => ApiError::field("user", "Enter a user, a client id, both, or an address."),
    })
}

fn parts(entity: &QuotaEntity) -> Vec<(String, Option<String>)> {
    entity.parts().map(|(kind, name)| (kind.to_owned(), name.exact().map(Into::into))).collect()
}

fn change(entity: &QuotaEntity, key: QuotaKey, rate: Option<Rate>) -> QuotaChange {
    QuotaChange {
        entity: parts(entity),
        values: vec![(key.name().to_owned(), rate.map(Rate::get))],
    }
}

async fn alter(cx: &RequestContext, change: QuotaChange) -> Result<(), ApiError> {
    let results = cx.access().clone().alter_quotas(vec![change], false).await;
    Ok(results.into_iter().collect::<Result<(), ControlError>>()?)
}

fn rate_of(image: &MetadataImage, entity: &QuotaEntity, key: QuotaKey) -> Option<Rate> {
    image.quotas.get(entity)?.get(&key).copied()
}

fn subject(entity: &QuotaEntity, key: QuotaKey) -> String {
    format!("{} of {}", name(key.name()), name(&entity.to_string()))
}

/// A rate with all its digits, if [`rate_text`] rounds it.
fn exact_text(key: QuotaKey, rate: Rate) -> String {
    let text = rate_text(key, rate.get());
    match text.strip_suffix("B/s").map(|it| it.replace(' ', "") + "B") {
        Some(short) if rate.get() >= 1e3 && parse_rate(key, &short) != Some(rate) => {
            format!("{text} ({} bytes) on each node", text::count(rate.get() as i64))
        }
        _ => format!("{text} on each node"),
    }
}

fn command(commands: &Commands, what: &str, entity: &QuotaEntity, argument: &str) -> String {
    let options = entity.parts().map(|(kind, name)| match name.exact() {
        None => format!("--default-{kind}"),
        // The command removes this prefix once.
        Some(name) if kind == USER && name.starts_with(acl::USER) => {
            shell::option(kind, &format!("{}{name}", acl::USER))
        }
        Some(name) => shell::option(kind, name),
    });
    format!("{} {} {argument}", commands.plain(what), options.collect::<Vec<_>>().join(" "))
}
