//! The subscriptions to client metrics (KIP-714), and which of them concern a client.
//!
//! A subscription is a resource of the type `client-metrics` with the keys `metrics`, `interval.ms` and
//! `match`, as `kafka-client-metrics.sh` or `kafka-configs.sh` sets them (`ClientMetricsManager`).

use uuid::Uuid;
use vltava_metadata::config::resource::ResourceKind;
use vltava_protocol::record::batch::crc32c;

use super::patterns;
use crate::context::RequestContext;

/// How often clients without a subscription ask for one again.
const INTERVAL_MS: i32 = 300_000;

/// The metrics that one client must push; possibly none.
pub(super) struct Subscription {
    /// Changes whenever another field does.
    pub(super) id: i32,
    pub(super) interval_ms: i32,
    /// Prefixes of names; `*` for all.
    pub(super) metrics: Vec<String>,
}

impl Subscription {
    /// Whether any subscription exists.
    pub(super) fn any(cx: &RequestContext) -> bool {
        let image = cx.access.login_metadata();
        image.resource_configs.iter().any(|((kind, _), _)| *kind == ResourceKind::ClientMetrics)
    }

    /// The sum of all subscriptions that match the client.
    pub(super) async fn of(cx: &RequestContext, instance: Uuid) -> Self {
        let image = cx.access.login_metadata();
        let mut metrics = Vec::new();
        let mut interval_ms = INTERVAL_MS;
        'subscriptions: for ((kind, _), config) in image.resource_configs.iter() {
            let list = |key: &str| config.get(key).map_or("", String::as_str).split(',');
            if *kind != ResourceKind::ClientMetrics {
                continue;
            }
            for condition in list("match").map(str::trim) {
                if !condition.is_empty() && !matches(cx, instance, condition).await {
                    continue 'subscriptions;
                }
            }
            let named = list("metrics").map(str::trim).filter(|it| !it.is_empty());
            metrics.extend(named.map(str::to_owned));
            let interval = config.get("interval.ms").and_then(|text| text.parse().ok());
            interval_ms = interval_ms.min(interval.unwrap_or(INTERVAL_MS));
        }
        if metrics.iter().any(|name| name == "*") {
            // Clients treat `*` as a literal prefix unless it is the only entry.
            metrics = vec!["*".to_owned()];
        }
        metrics.sort_unstable();
        metrics.dedup();
        let text = format!("{metrics:?} {interval_ms}");
        let id = crc32c(text.as_bytes()).cast_signed();
        Self { id, interval_ms, metrics }
    }
}

/// Whether a client has an attribute that matches: `client_software_name=apache-kafka-.*`.
async fn matches(cx: &RequestContext, instance: Uuid, condition: &str) -> bool {
    let Some((attribute, pattern)) = condition.split_once('=') else { return false };
    let profile = cx.traffic.profile();
    let (software, version) = profile.software.split_once(' ').unwrap_or((&profile.software, ""));
    let value = match attribute.trim() {
        "client_instance_id" => instance.to_string(),
        "client_id" => cx.client_id.as_deref().unwrap_or("").to_owned(),
        "client_software_name" => software.to_owned(),
        "client_software_version" => version.to_owned(),
        "client_source_address" => cx.peer.ip().to_string(),
        "client_source_port" => cx.peer.port().to_string(),
        _ => return false,
    };
    let Ok(pattern) = patterns::compile(cx, pattern.trim()).await else { return false };
    patterns::matching(cx, pattern, vec![(value, ())]).await.is_ok_and(|found| !found.is_empty())
}
