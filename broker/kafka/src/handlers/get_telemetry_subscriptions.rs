//! `GetTelemetrySubscriptions` (key 71), version 0: the metrics that a client should push (KIP-714).

use uuid::Uuid;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::messages::{
    GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse,
};
use vltava_protocol::record::compression::Codec;

use super::groups::text;
use super::telemetry::Subscription;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::GetTelemetrySubscriptions, 0..=0);

/// The most bytes of metrics in one request (`telemetry.max.bytes`). Kafka's default is larger, but a client
/// needs about 30 kB uncompressed.
pub(super) const METRICS_BYTES_MAX: usize = 128 << 10;
/// The best first.
const CODECS: [Codec; 4] = [Codec::Zstd, Codec::Lz4, Codec::Gzip, Codec::Snappy];

pub async fn handle(
    cx: &RequestContext,
    request: GetTelemetrySubscriptionsRequest,
) -> GetTelemetrySubscriptionsResponse {
    let known = request.client_instance_id;
    let instance = if known.is_nil() { Uuid::new_v4() } else { known };
    let subscription = Subscription::of(cx, instance).await;
    GetTelemetrySubscriptionsResponse::default()
        .with_client_instance_id(instance)
        .with_subscription_id(subscription.id)
        .with_accepted_compression_types(CODECS.map(|codec| codec as i8).to_vec())
        .with_push_interval_ms(subscription.interval_ms)
        .with_telemetry_max_bytes(METRICS_BYTES_MAX as i32)
        .with_delta_temporality(true)
        .with_requested_metrics(subscription.metrics.iter().map(|name| text(name)).collect())
}
