//! `PushTelemetry` (key 72), version 0: a client's own metrics (KIP-714). `/metrics` shows them.

use std::sync::Arc;

use vltava_base::telemetry::metrics::telemetry::Sender;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::Timestamp;
use vltava_protocol::messages::{PushTelemetryRequest, PushTelemetryResponse};
use vltava_protocol::record::compression::{Codec, decompress};

use super::get_telemetry_subscriptions::METRICS_BYTES_MAX;
use super::telemetry::Subscription;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::PushTelemetry, 0..=0);

/// The limit after decompression.
const INFLATED_BYTES_MAX: usize = 4 * METRICS_BYTES_MAX;
/// A client's metrics are kept for this many intervals without a push.
const INTERVALS_KEPT: i64 = 3;

pub async fn handle(cx: &RequestContext, request: PushTelemetryRequest) -> PushTelemetryResponse {
    let code = push(cx, request).await.err().unwrap_or(ErrorCode::None);
    cx.count(code);
    PushTelemetryResponse::default().with_error_code(code.code())
}

async fn push(cx: &RequestContext, request: PushTelemetryRequest) -> Result<(), ErrorCode> {
    let instance = request.client_instance_id;
    if instance.is_nil() {
        return Err(ErrorCode::InvalidRequest);
    }
    let subscription = Subscription::of(cx, instance).await;
    if request.subscription_id != subscription.id || subscription.metrics.is_empty() {
        return Err(ErrorCode::UnknownSubscriptionId);
    }
    let telemetry = Arc::clone(&cx.metrics().telemetry);
    let now = cx.clock().steady();
    if request.terminating {
        telemetry.forget(instance);
        return Ok(());
    }
    if request.metrics.len() > METRICS_BYTES_MAX {
        return Err(ErrorCode::TelemetryTooLarge);
    }
    let interval_ms = i64::from(subscription.interval_ms);
    // Clients spread their pushes by up to half an interval.
    if telemetry.last(instance).is_some_and(|last| now.0 - last.0 < interval_ms / 2) {
        return Err(ErrorCode::ThrottlingQuotaExceeded);
    }
    let codec = u8::try_from(request.compression_type).ok().and_then(Codec::from_id);
    let codec = codec.ok_or(ErrorCode::UnsupportedCompressionType)?;
    let client_id = cx.client_id.as_deref().unwrap_or("").to_owned();
    let principal = cx.caller().principal.clone();
    // A small request may become a large tree.
    let taken = cx.compute(move || {
        let mut data = Vec::new();
        decompress(codec, &request.metrics, INFLATED_BYTES_MAX, &mut data).ok()?;
        let until = Timestamp(now.0 + INTERVALS_KEPT * interval_ms);
        let sender = Sender { instance, user: principal.name(), client_id: &client_id, until };
        telemetry.push(sender, &data, now).ok()
    });
    taken.await.ok_or(ErrorCode::InvalidRecord)
}
