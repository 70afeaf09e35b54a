//! Reads and changes client quotas (KIP-546).

use std::collections::BTreeMap;

use vltava_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use vltava_protocol::messages::{AlterClientQuotasRequest, DescribeClientQuotasRequest};

use super::connection::Versions;
use super::{Client, ClientError, text};

/// What quotas are set for: names by entity type (`user`, `client-id`, `ip`). `None` is the default.
pub type QuotaEntity = BTreeMap<String, Option<String>>;

impl Client {
    /// All quotas of the cluster: the values of each entity, by key.
    pub async fn quotas(
        &mut self,
    ) -> Result<BTreeMap<QuotaEntity, BTreeMap<String, f64>>, ClientError> {
        let request = DescribeClientQuotasRequest::default();
        let response = self.ask(Versions::of(0, 1), |_| request).await?;
        let what = || "quotas".to_owned();
        ClientError::check(what, response.error_code, response.error_message.as_ref())?;
        let entries = response.entries.iter().flatten().map(|entry| {
            let entity = entry.entity.iter().map(|part| {
                (part.entity_type.to_string(), part.entity_name.as_ref().map(ToString::to_string))
            });
            let values = entry.values.iter().map(|value| (value.key.to_string(), value.value));
            (entity.collect(), values.collect())
        });
        Ok(entries.collect())
    }

    /// Sets quotas of an entity, and removes those whose value is `None`. Its other quotas stay.
    pub async fn alter_quotas(
        &mut self,
        entity: &QuotaEntity,
        values: &[(String, Option<f64>)],
        validate_only: bool,
    ) -> Result<(), ClientError> {
        let parts = entity.iter().map(|(kind, name)| {
            let part = EntityData::default().with_entity_type(text(kind));
            part.with_entity_name(name.as_deref().map(text))
        });
        let ops = values.iter().map(|(key, value)| {
            let op = OpData::default().with_key(text(key));
            op.with_value(value.unwrap_or_default()).with_remove(value.is_none())
        });
        let entry = EntryData::default().with_entity(parts.collect()).with_ops(ops.collect());
        let request = AlterClientQuotasRequest::default()
            .with_entries(vec![entry])
            .with_validate_only(validate_only);
        let response = self.ask(Versions::of(0, 1), |_| request).await?;
        let what = || {
            let part = |(kind, name): (&String, &Option<String>)| {
                format!(" {kind}={}", name.as_deref().unwrap_or("<default>"))
            };
            format!("quota of{}", entity.iter().rev().map(part).collect::<String>())
        };
        let result = response.entries.first().ok_or_else(|| self.silence(&what()))?;
        ClientError::check(what, result.error_code, result.error_message.as_ref())
    }
}
