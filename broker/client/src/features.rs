//! The levels of features (KIP-584).

use std::collections::BTreeMap;

use vltava_protocol::ids::NodeId;
use vltava_protocol::messages::update_features_request::FeatureUpdateKey;
use vltava_protocol::messages::{ApiVersionsRequest, UpdateFeaturesRequest};

use super::connection::{CLIENT_ID, Versions};
use super::{Client, ClientError, text};

/// What one node reports about a feature.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FeatureLevels {
    /// The level of the cluster; `None` until the node has its metadata.
    pub finalized: Option<i16>,
    /// The highest level that the node supports.
    pub supported: i16,
}

impl Client {
    /// Asks each node of the cluster about a feature, also those that are down.
    pub async fn feature_levels(
        &mut self,
        feature: &str,
    ) -> Result<BTreeMap<NodeId, Result<FeatureLevels, ClientError>>, ClientError> {
        let mut levels = BTreeMap::new();
        for node in self.connectivity().await?.nodes {
            self.learn_address(node.id, (node.host, node.port));
            levels.insert(node.id, self.levels_on(node.id, feature).await);
        }
        Ok(levels)
    }

    async fn levels_on(
        &mut self,
        node: NodeId,
        feature: &str,
    ) -> Result<FeatureLevels, ClientError> {
        let response = self.ask_node(node, Versions::of(3, 3), versions_request).await?;
        ClientError::check(|| format!("node {node}"), response.error_code, None)?;
        let finalized = response.finalized_features.iter().find(|it| it.name.as_str() == feature);
        let supported = response.supported_features.iter().find(|it| it.name.as_str() == feature);
        let supported = supported
            .ok_or_else(|| ClientError::Missing(format!("node {node} has no feature {feature}")))?;
        Ok(FeatureLevels {
            finalized: finalized.map(|it| it.max_version_level),
            supported: supported.max_version,
        })
    }

    /// Whether the cluster evaluates address ranges in ACLs (KIP-1276), or else rejects them. Before version
    /// 4.4, Kafka stores such rules, but they never match.
    pub async fn knows_address_ranges(&mut self) -> Result<bool, ClientError> {
        /// The level of `metadata.version` in Kafka 4.4-IV1.
        const LEVEL_MIN: i16 = 32;
        let response = self.ask(Versions::of(0, 3), versions_request).await?;
        ClientError::check(|| "the cluster".to_owned(), response.error_code, None)?;
        let mut features = response.finalized_features.iter();
        Ok(features
            .any(|it| it.name.as_str() == "metadata.version" && it.max_version_level >= LEVEL_MIN))
    }

    /// Raises the finalized level of a feature. With `validate_only`, only checks that this is possible.
    pub async fn upgrade_feature(
        &mut self,
        feature: &str,
        level: i16,
        validate_only: bool,
    ) -> Result<(), ClientError> {
        let update = FeatureUpdateKey::default().with_feature(text(feature));
        let request = UpdateFeaturesRequest::default()
            .with_feature_updates(vec![update.with_max_version_level(level)])
            .with_validate_only(validate_only)
            .with_timeout_ms(self.timeout_ms());
        let response = self.ask(Versions::of(2, 2), |_| request).await?;
        let what = || "the cluster".to_owned();
        ClientError::check(what, response.error_code, response.error_message.as_ref())
    }
}

/// Versions below 3 omit these fields.
fn versions_request(_version: i16) -> ApiVersionsRequest {
    ApiVersionsRequest::default()
        .with_client_software_name(text(CLIENT_ID))
        .with_client_software_version(text(env!("CARGO_PKG_VERSION")))
}
