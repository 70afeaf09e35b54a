//! The dialect of SQL queries and new statements.
//!
//! It changes the results of queries, so only the operator changes it. The setting's default is for new
//! clusters. An upgraded cluster gets the value 2 with version 7, and no request deletes that setting.

use std::sync::Arc;

use super::MetadataImage;
use crate::ClusterVersion;
use crate::config::BrokerConfig;

/// The name of the setting.
pub(crate) const SQL_DIALECT: &str = "sql.dialect";
/// The dialect of queries before cluster version 7.
const BEFORE_V7: u16 = 2;

impl MetadataImage {
    /// The dialect of queries and new statements on a node with this `config`.
    pub fn sql_dialect(&self, config: &BrokerConfig) -> u16 {
        if self.version < ClusterVersion::V7 {
            return BEFORE_V7;
        }
        // A node's live configuration follows its image, so it may still lack the value from finalizing.
        let selected = self.cluster_config.get(SQL_DIALECT).and_then(|value| value.parse().ok());
        selected.unwrap_or(config.sql_dialect as u16)
    }

    /// Gives the cluster the dialect from before version 7, unless one is selected.
    pub(crate) fn keep_old_dialect(&mut self) {
        let settings = Arc::make_mut(&mut self.cluster_config);
        settings.entry(SQL_DIALECT.to_owned()).or_insert_with(|| BEFORE_V7.to_string());
    }
}
