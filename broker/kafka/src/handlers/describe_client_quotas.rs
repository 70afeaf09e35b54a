//! `DescribeClientQuotas` (key 48), versions 0-1: the quotas of the entities that match a filter (KIP-546,
//! `ClientQuotasImage.describe`).

use vltava_metadata::decide::quotas::canonical_address;
use vltava_metadata::quotas::{CLIENT_ID, IP, Name, QuotaEntity, QuotaValues, USER};
use vltava_metadata::security::{Operation, Resource};
use vltava_protocol::ErrorCode;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::messages::describe_client_quotas_request::ComponentData;
use vltava_protocol::messages::describe_client_quotas_response::{
    EntityData, EntryData, ValueData,
};
use vltava_protocol::messages::{
    DescribeClientQuotasRequest, DescribeClientQuotasResponse, StrBytes,
};

use crate::connection::CloseCause;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::DescribeClientQuotas, 0..=1);

/// The match types of a component.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const ANY: i8 = 2;

/// The entity types that an entity must have, each with its name; `None` matches every name.
type Filter<'a> = Vec<(&'a str, Option<Name>)>;

pub async fn handle(
    cx: &RequestContext,
    request: DescribeClientQuotasRequest,
) -> Result<DescribeClientQuotasResponse, CloseCause> {
    let response = DescribeClientQuotasResponse::default().with_error_message(None);
    let metadata = cx.metadata();
    let image = metadata.image(Operation::DescribeConfigs, Resource::Cluster);
    let found = image.map_err(|code| (code, None)).and_then(|image| {
        let filter = filter(&request.components).map_err(|(code, text)| (code, Some(text)))?;
        Ok((image, filter))
    });
    let (image, filter) = match found {
        Ok(found) => found,
        Err((code, message)) => {
            cx.count(code);
            let response = response.with_error_message(message.map(StrBytes::from_string));
            return Ok(response.with_error_code(code.code()).with_entries(None));
        }
    };
    let mut budget = cx.response_budget();
    let entries = image.quotas.entries().filter(|(it, _)| matches(it, &filter, request.strict));
    let entries = entries.map(|(entity, values)| budget.take(entry(entity, values)));
    Ok(response.with_entries(Some(entries.collect::<Result<_, _>>()?)))
}

fn filter(components: &[ComponentData]) -> Result<Filter<'_>, (ErrorCode, String)> {
    let invalid = |message: &str| Err((ErrorCode::InvalidRequest, message.to_owned()));
    let mut filter = Filter::new();
    for ComponentData { entity_type, match_type, _match: name, .. } in components {
        let kind = entity_type.as_str();
        if kind.is_empty() {
            return invalid("Invalid empty entity type.");
        }
        if ![USER, CLIENT_ID, IP].contains(&kind) {
            return Err((ErrorCode::UnsupportedVersion, format!("Unsupported entity type {kind}")));
        }
        if filter.iter().any(|(other, _)| *other == kind) {
            return invalid(&format!(
                "Entity type {kind} cannot appear more than once in the filter."
            ));
        }
        let name = match (*match_type, name.as_deref()) {
            (EXACT, Some(name)) => {
                let address = canonical_address(name).filter(|_| kind == IP);
                Some(Name::Exact(address.unwrap_or_else(|| name.to_owned())))
            }
            (DEFAULT, None) => Some(Name::Default),
            (ANY, None) => None,
            (EXACT, None) => {
                return invalid(
                    "Request specified MATCH_TYPE_EXACT, but set match string to null.",
                );
            }
            (DEFAULT | ANY, Some(_)) => {
                let name = if *match_type == DEFAULT { "DEFAULT" } else { "SPECIFIED" };
                return invalid(&format!(
                    "Request specified MATCH_TYPE_{name}, but also specified a match string."
                ));
            }
            (other, _) => return invalid(&format!("Unknown match type {other}")),
        };
        filter.push((kind, name));
    }
    if filter.len() > 1 && filter.iter().any(|(kind, _)| *kind == IP) {
        return invalid(
            "Invalid entity filter component combination. IP filter component should not be used \
             with user or clientId filter component.",
        );
    }
    Ok(filter)
}

/// A strict filter matches no entity that has other types, too.
fn matches(entity: &QuotaEntity, filter: &Filter<'_>, is_strict: bool) -> bool {
    let has = |(kind, wanted): &(&str, Option<Name>)| {
        let is_wanted = |name| wanted.as_ref().is_none_or(|wanted| wanted == name);
        entity.parts().any(|(other, name)| other == *kind && is_wanted(name))
    };
    filter.iter().all(has) && (!is_strict || entity.parts().count() == filter.len())
}

fn entry(entity: &QuotaEntity, values: &QuotaValues) -> EntryData {
    let parts = entity.parts().map(|(kind, name)| {
        let name = name.exact().map(|name| StrBytes::from_string(name.to_owned()));
        EntityData::default()
            .with_entity_type(StrBytes::from_static_str(kind))
            .with_entity_name(name)
    });
    let values = values.iter().map(|(key, rate)| {
        ValueData::default().with_key(StrBytes::from_static_str(key.name())).with_value(rate.get())
    });
    EntryData::default().with_entity(parts.collect()).with_values(values.collect())
}
