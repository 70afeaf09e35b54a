//! `UpdateFeatures` (key 57), versions 0-2: finalizes the cluster version, the feature `vltava.version`
//! (KIP-584).
//!
//! Kafka's own features have a single level here, and no feature can be lowered. As in Kafka 4, an error of
//! one feature is that of the whole request. Unlike in Kafka, all nodes must be running.

use vltava_metadata::ClusterVersion;
use vltava_metadata::decide::ControlError;
use vltava_metadata::decide::version::VersionRejection;
use vltava_metadata::security::rejections::shortened;
use vltava_metadata::security::{Operation, Resource};
use vltava_metadata::version::FEATURE;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::ids::NodeId;
use vltava_protocol::messages::update_features_request::FeatureUpdateKey;
use vltava_protocol::messages::update_features_response::UpdatableFeatureResult;
use vltava_protocol::messages::{UpdateFeaturesRequest, UpdateFeaturesResponse};

use super::api_versions::{FEATURES, is_enabled};
use super::control::{message, within};
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::UpdateFeatures, 0..=2);

/// `FeatureUpdate.UpgradeType.UPGRADE`.
const UPGRADE: i8 = 1;

pub async fn handle(cx: &RequestContext, request: UpdateFeaturesRequest) -> UpdateFeaturesResponse {
    let current = cx.metadata().version().map_or(ClusterVersion::FIRST, |(version, _)| version);
    let result = match wanted_version(&request.feature_updates, current, cx.node_id()) {
        Ok(Some(version)) => {
            let finalizing = cx.access.clone().finalize(version, request.validate_only);
            match within(request.timeout_ms, finalizing).await {
                Some(result) => result,
                None if request.validate_only || request.timeout_ms <= 0 => {
                    Err(ControlError::TimedOut)
                }
                None => Err(VersionRejection::Unfinished(version).into()),
            }
        }
        unchanged => {
            let allowed = cx.metadata().check(Operation::Alter, Resource::Cluster);
            allowed.map_err(ControlError::Denied).and(unchanged.map(drop).map_err(Into::into))
        }
    };
    let response = UpdateFeaturesResponse::default();
    if let Err(error) = result {
        cx.count(error.code());
        return response.with_error_code(error.code().code()).with_error_message(message(&error));
    }
    // Version 2 omits these.
    let results = request.feature_updates.into_iter().map(|update| {
        UpdatableFeatureResult::default().with_feature(update.feature).with_error_message(None)
    });
    response.with_error_message(None).with_results(results.collect())
}

/// The cluster version in the request, if any. Fails if it would change anything else, with the messages of
/// `FeatureControlManager`.
fn wanted_version(
    updates: &[FeatureUpdateKey],
    current: ClusterVersion,
    node: NodeId,
) -> Result<Option<ClusterVersion>, VersionRejection> {
    let mut wanted = None;
    for update in updates {
        let name = update.feature.as_str();
        let level = update.max_version_level;
        let is_upgrade = update.upgrade_type == UPGRADE && !update.allow_downgrade;
        let reason = match FEATURES.iter().find(|(known, _)| *known == name) {
            Some(_) if !is_enabled(name, current) => {
                "Run `vltava cluster finalize` to enable it.".to_owned()
            }
            Some((_, only)) if *only == level => continue,
            Some((_, only)) => format!("Local controller {node} only supports versions {only}"),
            None if name != FEATURE => {
                format!("Local controller {node} does not support this feature.")
            }
            None if wanted.is_some() => "The request names it more than once.".to_owned(),
            None if !is_upgrade || level < 0 => "The cluster version cannot be lowered.".to_owned(),
            None => {
                wanted = Some(ClusterVersion(level.unsigned_abs()));
                continue;
            }
        };
        return Err(VersionRejection::Feature(format!(
            "The update failed for all features since the following feature had an error: Invalid \
             update version {level} for feature {}. {reason}",
            shortened(name)
        )));
    }
    Ok(wanted)
}

#[cfg(test)]
mod tests {
    use vltava_protocol::messages::StrBytes;

    use super::*;

    fn check(updates: &[(&'static str, i16, i8)], expected: Result<Option<u16>, &str>) {
        let update = |&(name, level, kind): &(&'static str, i16, i8)| {
            let update = FeatureUpdateKey::default().with_feature(StrBytes::from_static_str(name));
            update.with_max_version_level(level).with_upgrade_type(kind)
        };
        let keys: Vec<_> = updates.iter().map(update).collect();
        let got = wanted_version(&keys, ClusterVersion::FIRST, NodeId(1));
        match (got, expected) {
            (Ok(got), Ok(expected)) => assert_eq!(got, expected.map(ClusterVersion)),
            (Err(got), Err(expected)) => assert!(got.to_string().contains(expected), "{got}"),
            (got, _) => panic!("{updates:?}: {got:?}"),
        }
    }

    #[test]
    fn only_an_upgrade_of_the_cluster_version_changes_anything() {
        check(&[], Ok(None));
        check(&[("group.version", 1, UPGRADE)], Ok(None));
        check(&[("group.version", 1, UPGRADE), (FEATURE, 6, UPGRADE)], Ok(Some(6)));
        check(&[(FEATURE, 6, UPGRADE), ("group.version", 0, 2)], Err("only supports versions 1"));
        check(&[("streams.version", 1, UPGRADE)], Err("vltava cluster finalize"));
        check(&[("other", 1, UPGRADE)], Err("does not support this feature"));
        check(&[(FEATURE, 6, 2)], Err("cannot be lowered"));
        check(&[(FEATURE, -6, UPGRADE)], Err("cannot be lowered"));
        check(&[(FEATURE, 5, UPGRADE), (FEATURE, 6, UPGRADE)], Err("more than once"));
    }
}
