//! `ApiVersions` (key 18), versions 0-5: the APIs that this broker serves, from the table of handlers.
//!
//! An unsupported version gets a version 0 response with `UNSUPPORTED_VERSION` and the supported range
//! (KIP-511). From version 3, the client sends the name and version of its software (`INVALID_REQUEST` if
//! they are malformed), and the response includes features (KIP-584): the `metadata.version` of Kafka whose
//! behavior is implemented, the version of this cluster, and those of groups and transactions.
//!
//! From version 5, the client may name the cluster and the node that it expects at this address. If this is
//! another one, the error is `REBOOTSTRAP_REQUIRED` (KIP-1242).
//!
//! The client metrics APIs are listed only if a subscription exists, as in Kafka without a metrics receiver.
//! Otherwise each client would ask for subscriptions, and librdkafka would log that.

use vltava_metadata::ClusterVersion;
use vltava_metadata::version::FEATURE;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::Offset;
use vltava_protocol::messages::admin::AnyApiVersions;
use vltava_protocol::messages::api_versions_response::{
    ApiVersion, FinalizedFeatureKey, SupportedFeatureKey,
};
use vltava_protocol::messages::{ApiVersionsResponse, StrBytes, encode_response};

use super::HANDLERS;
use super::telemetry::Subscription;
use crate::connection::{CloseCause, Reply};
use crate::context::RequestContext;

pub const API: Api = Api::new(ApiKey::ApiVersions, 0..=5);

/// First version with the client's name and features.
const NAMED_FROM: i16 = 3;
/// The stored software name and version of a client are truncated to this length.
const SOFTWARE_CHARS_MAX: usize = 80;
/// The epoch of the finalized features if there are none yet.
const FEATURES_EPOCH_UNKNOWN: i64 = -1;
const STREAMS_FEATURE: &str = "streams.version";
/// Kafka's features, each with the only level that is supported.
pub(super) const FEATURES: [(&str, i16); 5] = [
    // The consumer protocol is on (KIP-848).
    ("group.version", 1),
    // Tools recognize a cluster's version by it: 4.4-IV2.
    ("metadata.version", 33),
    // Share groups are on (KIP-932), with dead letter topics (KIP-1191).
    ("share.version", 2),
    // Streams groups are on (KIP-1071).
    (STREAMS_FEATURE, 1),
    // Clients start a new epoch with each transaction (KIP-890).
    ("transaction.version", 2),
];

pub async fn handle(cx: &RequestContext, asked: AnyApiVersions) -> ApiVersionsResponse {
    if let Err(code) = check(cx, &asked) {
        cx.count(code);
        return ApiVersionsResponse::default()
            .with_error_code(code.code())
            .with_finalized_features_epoch(FEATURES_EPOCH_UNKNOWN);
    }
    let request = asked.request;
    if cx.api_version >= NAMED_FROM {
        let name = &request.client_software_name;
        let version = &request.client_software_version;
        let software = format!("{name} {version}").chars().take(SOFTWARE_CHARS_MAX).collect();
        cx.traffic.introduced(software, cx.peer.ip().to_string());
    }
    let has_telemetry = Subscription::any(cx);
    let is_telemetry =
        |key| matches!(key, ApiKey::GetTelemetrySubscriptions | ApiKey::PushTelemetry);
    let apis = HANDLERS.iter().map(|handler| handler.api);
    let apis = apis.filter(|api| has_telemetry || !is_telemetry(api.key));
    let response = ApiVersionsResponse::default().with_api_keys(apis.map(advertised).collect());
    with_features(response, cx.metadata().version()).with_throttle_time_ms(cx.throttle.time_ms())
}

fn check(cx: &RequestContext, asked: &AnyApiVersions) -> Result<(), ErrorCode> {
    let named = is_software_name(&asked.request.client_software_name)
        && is_software_name(&asked.request.client_software_version);
    if cx.api_version >= NAMED_FROM && !named {
        return Err(ErrorCode::InvalidRequest);
    }
    let (cluster, node) = match (&asked.cluster_id, asked.node_id) {
        (None, None) => return Ok(()),
        (Some(cluster), Some(node)) => (cluster.as_str(), node),
        _ => return Err(ErrorCode::InvalidRequest),
    };
    let metadata = cx.metadata();
    // A node that has not read its metadata yet must not make clients close all their connections.
    let is_this_cluster = metadata.cluster_id().is_empty() || metadata.cluster_id() == cluster;
    if is_this_cluster && node == cx.node_id() {
        return Ok(());
    }
    tracing::warn!(
        client = %cx.peer, expected_cluster = cluster, expected_node = %node,
        "a client expects another node at this address, and must bootstrap again"
    );
    Err(ErrorCode::RebootstrapRequired)
}

fn with_features(
    response: ApiVersionsResponse,
    version: Option<(ClusterVersion, Offset)>,
) -> ApiVersionsResponse {
    let supported = |name, min, max| {
        let feature = SupportedFeatureKey::default().with_name(StrBytes::from_static_str(name));
        feature.with_min_version(min).with_max_version(max)
    };
    let finalized = |name, level| {
        let feature = FinalizedFeatureKey::default().with_name(StrBytes::from_static_str(name));
        feature.with_min_version_level(level).with_max_version_level(level)
    };
    let (oldest, newest) = (ClusterVersion::FIRST.0 as i16, ClusterVersion::newest().0 as i16);
    let mut features = FEATURES.map(|(name, level)| supported(name, level, level)).to_vec();
    features.push(supported(FEATURE, oldest, newest));
    let response = response.with_supported_features(features);
    let Some((version, applied)) = version else {
        return response.with_finalized_features_epoch(FEATURES_EPOCH_UNKNOWN);
    };
    let mut features = FEATURES.map(|(name, level)| finalized(name, level)).to_vec();
    features.retain(|feature| is_enabled(feature.name.as_str(), version));
    features.push(finalized(FEATURE, version.0 as i16));
    response.with_finalized_features_epoch(applied.0).with_finalized_features(features)
}

/// Whether one of Kafka's features has its level in this cluster version. Otherwise, its level is 0.
pub(super) fn is_enabled(feature: &str, version: ClusterVersion) -> bool {
    feature != STREAMS_FEATURE || version >= ClusterVersion::V6
}

/// The response to an unsupported version.
pub fn unsupported(correlation_id: i32) -> Reply {
    let response = ApiVersionsResponse::default()
        .with_error_code(ErrorCode::UnsupportedVersion.code())
        .with_api_keys(vec![advertised(API)]);
    match encode_response(correlation_id, ApiKey::ApiVersions, 0, &response) {
        Ok(frame) => Reply::Frame(frame.into_frame_of()),
        Err(error) => Reply::Close(CloseCause::Encode(error.to_string())),
    }
}

fn advertised(api: Api) -> ApiVersion {
    ApiVersion::default()
        .with_api_key(api.key as i16)
        .with_min_version(api.advertised_min)
        .with_max_version(api.max)
}

/// `[a-zA-Z0-9](?:[a-zA-Z0-9\-.]*[a-zA-Z0-9])?` (`ApiVersionsRequest.isValid`).
fn is_software_name(name: &str) -> bool {
    let ends = |at: Option<&u8>| at.is_some_and(u8::is_ascii_alphanumeric);
    let bytes = name.as_bytes();
    ends(bytes.first())
        && ends(bytes.last())
        && bytes.iter().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.'))
}

#[cfg(test)]
mod tests {
    use vltava_protocol::messages::ResponsePart;

    use super::*;

    #[test]
    fn software_names_are_validated() {
        for (name, good) in [
            ("librdkafka", true),
            ("apache-kafka-java", true),
            ("4.1.0", true),
            ("a", true),
            ("", false),
            ("-a", false),
            ("a.", false),
            ("a b", false),
            ("ä", false),
        ] {
            assert_eq!(is_software_name(name), good, "{name:?}");
        }
    }

    #[test]
    fn first_version_has_all_kinds_of_group_except_streams_groups() {
        let version = Some((ClusterVersion::FIRST, Offset(1)));
        let response = with_features(ApiVersionsResponse::default(), version);
        for (name, level) in
            [("group.version", Some(1)), ("share.version", Some(2)), (STREAMS_FEATURE, None)]
        {
            let finalized = response.finalized_features.iter().find(|it| &*it.name == name);
            assert_eq!(finalized.map(|it| it.max_version_level), level, "{name}");
            assert!(response.supported_features.iter().any(|it| &*it.name == name), "{name}");
        }
    }

    #[test]
    fn unknown_version_gets_the_supported_range() {
        let Reply::Frame(frame) = unsupported(7) else { panic!("closed") };
        // length, correlation id, error 35, one key: 18, 0, 5; no throttle time in version 0
        let expected = [0, 0, 0, 16, 0, 0, 0, 7, 0, 35, 0, 0, 0, 1, 0, 18, 0, 0, 0, 5];
        let parts: Vec<_> = frame.parts().iter().filter_map(ResponsePart::in_memory).collect();
        assert_eq!(parts, [&expected[..]]);
    }

    #[test]
    fn features_are_finalized_once_there_is_a_cluster() {
        let before = with_features(ApiVersionsResponse::default(), None);
        assert_eq!((before.finalized_features_epoch, before.finalized_features.len()), (-1, 0));
        let version = Some((ClusterVersion::V6, Offset(7)));
        let response = with_features(ApiVersionsResponse::default(), version);
        assert_eq!(response.finalized_features_epoch, 7);
        for supported in &response.supported_features {
            let is_it = |feature: &&FinalizedFeatureKey| feature.name == supported.name;
            let finalized = response.finalized_features.iter().find(is_it).unwrap();
            let levels = supported.min_version..=supported.max_version;
            assert!(levels.contains(&finalized.max_version_level), "{:?}", supported.name);
        }
    }

    #[test]
    fn produce_is_advertised_from_zero() {
        let all: Vec<ApiVersion> = HANDLERS.iter().map(|h| advertised(h.api)).collect();
        let produce = all.iter().find(|api| api.api_key == 0).unwrap();
        assert_eq!((produce.min_version, produce.max_version), (0, 13));
    }
}
