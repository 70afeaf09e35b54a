//! Queries the state stores of a pipeline, for a caller who may read its inputs.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::RawValue;
use vltava_metadata::security::acl::ResourceType;
use vltava_metadata::security::{Operation, Resource};
use vltava_protocol::ids::{Offset, Timestamp, TopicPartition};
use vltava_streams::{Kept, Pipeline};

use super::ErrorKind::Denied;
use super::{PipelineResult, Reply, missing_permission};
use crate::Access;
use crate::visible::{sees_pipeline_topic, sources};

/// The parameters of a query.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct StoreQuery {
    /// If the key has several values, the one at this time, in milliseconds since 1970.
    pub at: Option<i64>,
    pub from: Option<String>,
    pub to: Option<String>,
}

/// Queries a store for a key or a range, and formats the values.
pub(super) fn query_store(
    pipeline: &Pipeline,
    access: &Access,
    store: &str,
    key: Option<&str>,
    query: &StoreQuery,
) -> PipelineResult {
    let check = || missing_input(pipeline, access).map_or(Ok(()), |it| Err(Denied.because(it)));
    check()?;
    let found = pipeline.store(store).and_then(|store| {
        let store = store.paged();
        let found = match (key, query.at) {
            (Some(key), Some(at)) => store.get_at(key.as_bytes(), Timestamp(at)),
            (Some(key), None) => store.get(key.as_bytes()),
            (None, _) => {
                let from = query.from.as_deref().unwrap_or_default();
                store.range(from.as_bytes(), query.to.as_deref().map(str::as_bytes))
            }
        };
        Ok((found?, store.format()))
    });
    // The query has waited for its task, and the permission may have been revoked meanwhile.
    check()?;
    let (found, format) = found?;
    let position = |(tp, offset): &(TopicPartition, Offset)| json!({ "topic": tp.topic.as_str(), "partition": tp.partition.0, "offset": offset.0 });
    let kept = found.kept.iter().map(|kept| StoreRow::new(kept, format)).collect();
    let positions = found.positions.iter().map(position).collect();
    let page = StorePage { kept, positions, is_cut: found.is_cut };
    Ok(Reply::Rows(serde_json::to_string(&page).expect("its keys are strings")))
}

/// The permission that the caller lacks to see a pipeline's state, which is made from its input records.
fn missing_input(pipeline: &Pipeline, access: &Access) -> Option<String> {
    let status = pipeline.status();
    let metadata = access.metadata();
    if let Err(permission) = metadata.check_secrets_of(pipeline.name()) {
        return Some(format!("not authorized: this needs the permission {permission}"));
    }
    let is_denied =
        |topic: &&str| metadata.check(Operation::Read, Resource::Topic((*topic).into())).is_err();
    let topic = sources(&status).find(is_denied)?;
    Some(if sees_pipeline_topic(topic, &metadata) {
        missing_permission(Operation::Read, ResourceType::Topic, topic)
    } else {
        "not authorized: this needs the permission `read` on an input topic of the pipeline that \
         you may not describe; the log of the node names it"
            .to_owned()
    })
}

#[derive(Serialize)]
struct StorePage<'a> {
    kept: Vec<StoreRow<'a>>,
    positions: Vec<serde_json::Value>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_cut: bool,
}

#[derive(Serialize)]
struct StoreRow<'a> {
    key: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    start: Option<i64>,
    value: StoreValue<'a>,
}

/// Borrows the stored bytes, because a tree of JSON values can be many times larger.
#[derive(Serialize)]
#[serde(untagged)]
enum StoreValue<'a> {
    Number(Option<i64>),
    Json(&'a RawValue),
    Text(&'a str),
    Bytes(&'a [u8]),
}

impl<'a> StoreRow<'a> {
    fn new(kept: &'a Kept, format: &str) -> Self {
        let bytes = kept.value.as_slice();
        let value = match (format, std::str::from_utf8(bytes)) {
            ("int64", _) => StoreValue::Number(bytes.try_into().map(i64::from_be_bytes).ok()),
            (_, Ok(text)) => {
                serde_json::from_str(text).map_or(StoreValue::Text(text), StoreValue::Json)
            }
            _ => StoreValue::Bytes(bytes),
        };
        Self { key: String::from_utf8_lossy(&kept.key), start: kept.start.map(|it| it.0), value }
    }
}
