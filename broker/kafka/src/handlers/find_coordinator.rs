//! `FindCoordinator` (key 10), versions 0-6: the node that coordinates a group or a transactional id.
//!
//! The first request for a group creates `__consumer_offsets`, and the first one for a transactional id
//! `__transaction_state`. It waits until the topic has leaders. There is no share coordinator (key type 2),
//! because the group coordinator owns the state of share groups. The error is `UNSUPPORTED_VERSION`, which
//! makes clients fail at once. (They would retry on `COORDINATOR_NOT_AVAILABLE`, the Java admin client even
//! without a pause.) A key type that the version does not support is `INVALID_REQUEST`, and so is a share
//! group's key not of the form `group:topic id:partition` (`SharePartitionKey.validate`). Up to version 3, a
//! request has one key, and the response includes the name of the error code, even without an error
//! (`FindCoordinatorResponse.prepareOldResponse`). From version 4, a request has many keys.
//!
//! A request of the older form waits for an election. librdkafka 2.12 asks three times within 100 ms for the
//! coordinator of a transaction's offsets, and then hangs beyond its timeout. Kafka rarely shows that: it
//! names the old coordinator until there is a new one.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;
use vltava_metadata::image::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use vltava_metadata::security::{Operation, Resource};
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{NodeId, TopicId};
use vltava_protocol::messages::find_coordinator_response::Coordinator;
use vltava_protocol::messages::{
    BrokerId, FindCoordinatorRequest, FindCoordinatorResponse, StrBytes,
};

use super::groups::text;
use super::metadata::FIRST_LEADERS_MAX;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::FindCoordinator, 0..=6);

/// First version with many keys in a request.
const BATCHED_FROM: i16 = 4;
/// Key types: 0 groups, 1 transactions, 2 share groups.
const KEY_TYPE_GROUP: i8 = 0;
const KEY_TYPE_TRANSACTION: i8 = 1;
const KEY_TYPE_SHARE: i8 = 2;
/// First version with a key type.
const TRANSACTIONS_FROM: i16 = 1;
/// First version with share groups (KIP-932).
const SHARE_FROM: i16 = 6;
/// How long a request waits for an election.
const ELECTION_WAIT: Duration = Duration::from_secs(2);

/// The address of a coordinator, or the error.
type Lookup = Result<(NodeId, String, u16), ErrorCode>;

pub async fn handle(
    cx: &RequestContext,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    match request.key_type {
        KEY_TYPE_GROUP => create_topic(cx, OFFSETS_TOPIC).await,
        KEY_TYPE_TRANSACTION => create_topic(cx, TRANSACTIONS_TOPIC).await,
        _ => {}
    }
    let find = |key: &str| {
        let verdict = check(cx, request.key_type);
        let verdict = verdict.and_then(|()| verdict_on(request.key_type, key, cx.api_version));
        verdict.and_then(|()| find(cx, request.key_type, key))
    };
    let counted = |found: Lookup| {
        cx.count(found.as_ref().err().copied().unwrap_or_default());
        found
    };
    if cx.api_version < BATCHED_FROM {
        let wait = if cx.is_long { Duration::ZERO } else { ELECTION_WAIT };
        let mut attempts = cx.read_attempts(Instant::now() + wait);
        let mut found = find(&request.key);
        while found == Err(ErrorCode::CoordinatorNotAvailable) && attempts.retry_read().await {
            found = find(&request.key);
        }
        return single(counted(found), cx.api_version);
    }
    let coordinators = request.coordinator_keys.iter().map(|key| {
        let (code, node, host, port) = parts(counted(find(key)));
        Coordinator::default()
            .with_key(text(key))
            .with_node_id(node)
            .with_host(host)
            .with_port(port)
            .with_error_code(code.code())
            .with_error_message(Some(StrBytes::default()))
    });
    FindCoordinatorResponse::default().with_coordinators(coordinators.collect())
}

fn single(found: Lookup, version: i16) -> FindCoordinatorResponse {
    let (code, node, host, port) = parts(found);
    let message = (version >= 1).then(|| text(code.name()));
    FindCoordinatorResponse::default()
        .with_error_code(code.code())
        .with_error_message(message)
        .with_node_id(node)
        .with_host(host)
        .with_port(port)
}

fn parts(found: Lookup) -> (ErrorCode, BrokerId, StrBytes, i32) {
    match found {
        Ok((node, host, port)) => {
            (ErrorCode::None, node.into(), StrBytes::from_string(host), port.into())
        }
        Err(code) => (code, BrokerId(-1), StrBytes::default(), -1),
    }
}

/// Authorization precedes every other check. [`find`] authorizes groups and transactional ids.
fn check(cx: &RequestContext, key_type: i8) -> Result<(), ErrorCode> {
    let metadata = cx.metadata();
    match key_type {
        KEY_TYPE_SHARE => metadata.check(Operation::ClusterAction, Resource::Cluster),
        _ => Ok(()),
    }
}

/// Whether there is a coordinator for keys of this type.
fn verdict_on(key_type: i8, key: &str, version: i16) -> Result<(), ErrorCode> {
    match key_type {
        KEY_TYPE_GROUP => Ok(()),
        KEY_TYPE_TRANSACTION if version >= TRANSACTIONS_FROM => Ok(()),
        KEY_TYPE_SHARE if version >= SHARE_FROM && is_share_key(key) => {
            Err(ErrorCode::UnsupportedVersion)
        }
        _ => Err(ErrorCode::InvalidRequest),
    }
}

fn is_share_key(key: &str) -> bool {
    let mut parts = key.split(':');
    let [Some(group), Some(topic), Some(partition), None] = std::array::from_fn(|_| parts.next())
    else {
        return false;
    };
    !group.is_empty() && topic.parse::<TopicId>().is_ok() && partition.parse::<i32>().is_ok()
}

/// Creates the topic of the coordinators if it does not exist yet, and gives it a moment to elect its first
/// leaders: clients back off after an error.
async fn create_topic(cx: &RequestContext, topic: &str) {
    if let Err(error) = cx.ensure_coordinators_topic(topic).await {
        tracing::warn!(topic, %error, "cannot create the coordinator topic");
        return;
    }
    // Only once: otherwise a partition that stays without a leader would delay every request.
    let awaited = &cx.shared.awaited_coordinators[usize::from(topic == TRANSACTIONS_TOPIC)];
    if !awaited.load(Ordering::Relaxed) {
        cx.await_first_coordinators(topic, FIRST_LEADERS_MAX).await;
        awaited.store(true, Ordering::Relaxed);
    }
}

fn find(cx: &RequestContext, key_type: i8, key: &str) -> Lookup {
    let (node, endpoint) = if key_type == KEY_TYPE_TRANSACTION {
        cx.transaction(Operation::Describe, key)?.coordinator()?
    } else {
        cx.group(Operation::Describe, key)?.coordinator()?
    };
    Ok((node, endpoint.host, endpoint.port))
}

#[cfg(test)]
mod tests {
    use vltava_protocol::messages::encode_response;

    use super::*;

    #[test]
    fn key_type_selects_the_coordinator() {
        for (key_type, version, expected) in [
            (0, 0, Ok(())),
            (0, 6, Ok(())),
            (1, 1, Ok(())),
            (2, 6, Err(ErrorCode::UnsupportedVersion)),
            (2, 5, Err(ErrorCode::InvalidRequest)),
            (3, 6, Err(ErrorCode::InvalidRequest)),
            (-1, 6, Err(ErrorCode::InvalidRequest)),
        ] {
            let key = "group:AAAAAAAAAAAAAAAAAAAAAQ:0";
            assert_eq!(verdict_on(key_type, key, version), expected, "{key_type} v{version}");
        }
        for key in
            ["", "group", ":AAAAAAAAAAAAAAAAAAAAAQ:0", "g:b:1", "g:AAAAAAAAAAAAAAAAAAAAAQ:0:1"]
        {
            assert_eq!(verdict_on(2, key, 6), Err(ErrorCode::InvalidRequest), "{key}");
        }
    }

    #[test]
    fn old_versions_get_a_single_coordinator() {
        for version in 0..BATCHED_FROM {
            for found in [Ok((NodeId(1), "h".to_owned(), 9)), Err(ErrorCode::InvalidRequest)] {
                let response = single(found, version);
                encode_response(1, ApiKey::FindCoordinator, version, &response).unwrap();
            }
        }
    }
}
