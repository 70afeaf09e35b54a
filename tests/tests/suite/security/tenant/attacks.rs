//! The requests with which a tenant takes memory, disk or a place in a table.

use bytes::Bytes;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{
    InitProducerIdRequest, JoinGroupRequest, OffsetCommitRequest, ShareFetchRequest,
    ShareGroupHeartbeatRequest,
};
use uuid::Uuid;
use vltava_tests::harness::{RawClient, Tested, requests, until};

use super::super::{set_config, text};

/// `COORDINATOR_LOAD_IN_PROGRESS`, `COORDINATOR_NOT_AVAILABLE` and `NOT_COORDINATOR`.
pub(super) const NOT_READY: [i16; 3] = [14, 15, 16];
const INVALID_COMMIT_OFFSET_SIZE: i16 = 28;
const INVALID_REQUEST: i16 = 42;
const POLICY_VIOLATION: i16 = 44;
/// Stands for a response without a session, which has no error.
const FETCH_SESSION_ID_NOT_FOUND: i16 = 70;
pub(super) const GROUP_MAX_SIZE_REACHED: i16 = 81;
const SHARE_SESSION_LIMIT_REACHED: i16 = 133;
/// `ConfigResource.Type`.
const GROUP: i8 = 32;
/// The lengths of names: just below `user.max.name.bytes`, and far above.
const LONG: usize = 500;
const TOO_LONG: usize = 32_000;

pub(super) struct Tenant {
    pub(super) user: String,
    pub(super) topic: String,
    pub(super) topic_id: Uuid,
}

/// Sends the request with this number, and returns its error code.
type Send = fn(&mut RawClient, &Tenant, usize) -> Tested<i16>;

pub(super) struct Attack {
    pub(super) name: &'static str,
    send: Send,
    pub(super) rejection: i16,
    /// The limit that rejects it, if it is a setting.
    pub(super) setting: Option<&'static str>,
    /// Whether another tenant must still be granted one such request.
    pub(super) is_ordinary: bool,
    /// How many pauses follow a rejection.
    pub(super) pauses: u32,
}

impl Attack {
    /// Ordinary requests, but too many of them.
    const fn many(name: &'static str, rejection: i16, setting: &'static str, send: Send) -> Self {
        Self { name, send, rejection, setting: Some(setting), is_ordinary: true, pauses: 1 }
    }

    /// Requests of which a single one is too large.
    const fn large(
        name: &'static str,
        rejection: i16,
        setting: Option<&'static str>,
        send: Send,
    ) -> Self {
        Self { name, send, rejection, setting, is_ordinary: false, pauses: 5 }
    }

    /// The error code of a request, once its coordinator is ready.
    pub(super) fn error_code(
        &self,
        client: &mut RawClient,
        tenant: &Tenant,
        number: usize,
    ) -> Tested<i16> {
        until(self.name, || {
            Ok(Some((self.send)(client, tenant, number)?).filter(|code| !NOT_READY.contains(code)))
        })
    }
}

/// How many attacks start only when those before them were rejected. They need share sessions and members,
/// for which the later ones would leave no room.
pub(super) const ORDERED: usize = 2;

pub(super) const ATTACKS: &[Attack] = &[
    Attack::large("share sessions of 50,000 partitions", INVALID_REQUEST, None, wide_share_session),
    Attack::many(
        "share sessions",
        SHARE_SESSION_LIMIT_REACHED,
        "user.max.share.sessions",
        share_session,
    ),
    Attack::large(
        "members of 8 MB",
        GROUP_MAX_SIZE_REACHED,
        Some("group.member.max.bytes"),
        |client, tenant, n| join(client, &name(tenant, "huge", n, 0), 8_000_000),
    ),
    Attack::large(
        "members of 300 kB",
        GROUP_MAX_SIZE_REACHED,
        Some("user.max.group.bytes"),
        |client, tenant, n| join(client, &name(tenant, "large", n, 0), 300_000),
    ),
    Attack::many(
        "groups with 4 KiB of metadata",
        INVALID_COMMIT_OFFSET_SIZE,
        "user.max.group.bytes",
        commit,
    ),
    Attack::large(
        "transactional ids of 32 kB",
        POLICY_VIOLATION,
        Some("user.max.name.bytes"),
        |client, tenant, n| init(client, &name(tenant, "id", n, TOO_LONG)),
    ),
    Attack::many(
        "transactional ids",
        POLICY_VIOLATION,
        "user.max.transactional.ids",
        |client, tenant, n| init(client, &name(tenant, "id", n, LONG)),
    ),
    Attack::large(
        "settings for names of 32 kB",
        POLICY_VIOLATION,
        Some("user.max.name.bytes"),
        |client, tenant, n| configure(client, &name(tenant, "set", n, TOO_LONG)),
    ),
    Attack::many(
        "settings of groups",
        POLICY_VIOLATION,
        "user.max.config.bytes",
        |client, tenant, n| configure(client, &name(tenant, "set", n, LONG)),
    ),
    Attack::large(
        "topics of 10,000 partitions",
        POLICY_VIOLATION,
        Some("user.max.partitions"),
        |client, tenant, n| create(client, &name(tenant, "huge", n, 0), 10_000),
    ),
    Attack::many(
        "topics of 4 partitions",
        POLICY_VIOLATION,
        "user.max.partitions",
        |client, tenant, n| create(client, &name(tenant, "topic", n, 0), 4),
    ),
    Attack::many(
        "fetch sessions",
        FETCH_SESSION_ID_NOT_FOUND,
        "max.incremental.fetch.session.cache.slots",
        fetch_session,
    ),
];

/// A name of at least this length.
fn name(tenant: &Tenant, kind: &str, number: usize, length: usize) -> String {
    format!("{:x<length$}", format!("{}-{kind}-{number}-", tenant.user))
}

fn share_session(client: &mut RawClient, tenant: &Tenant, number: usize) -> Tested<i16> {
    let group = name(tenant, "share", number / 100, 0);
    let member = number.to_string();
    let heartbeat = ShareGroupHeartbeatRequest::default()
        .with_group_id(text(&group).into())
        .with_member_id(text(&member))
        .with_subscribed_topic_names(Some(vec![requests::topic_name(&tenant.topic)]));
    match client.call(1, &heartbeat)?.error_code {
        0 => share_fetch(client, tenant, (&group, &member), 1),
        // Without a member, there is no session either.
        GROUP_MAX_SIZE_REACHED => Ok(SHARE_SESSION_LIMIT_REACHED),
        code => Ok(code),
    }
}

fn share_fetch(
    client: &mut RawClient,
    tenant: &Tenant,
    (group, member): (&str, &str),
    partitions: i32,
) -> Tested<i16> {
    let partition = |index| FetchPartition::default().with_partition_index(index);
    let topic = FetchTopic::default()
        .with_topic_id(tenant.topic_id)
        .with_partitions((0..partitions).map(partition).collect());
    let fetch = ShareFetchRequest::default()
        .with_group_id(Some(text(group).into()))
        .with_member_id(Some(text(member)))
        .with_max_records(1)
        .with_topics(vec![topic]);
    Ok(client.call(1, &fetch)?.error_code)
}

fn wide_share_session(client: &mut RawClient, tenant: &Tenant, number: usize) -> Tested<i16> {
    match share_fetch(client, tenant, ("wide", "wide"), 50_000)? {
        // Once the user has all of its sessions, the partitions are not counted any more.
        SHARE_SESSION_LIMIT_REACHED if number > 0 => Ok(INVALID_REQUEST),
        code => Ok(code),
    }
}

/// Joins a new group, for the longest session.
pub(super) fn join(client: &mut RawClient, group: &str, metadata_bytes: usize) -> Tested<i16> {
    let protocol = JoinGroupRequestProtocol::default()
        .with_name(text("range"))
        .with_metadata(Bytes::from(vec![0; metadata_bytes]));
    let join = JoinGroupRequest::default()
        .with_group_id(text(group).into())
        .with_session_timeout_ms(1_800_000)
        .with_rebalance_timeout_ms(1_800_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol]);
    Ok(client.call(3, &join)?.error_code)
}

fn commit(client: &mut RawClient, tenant: &Tenant, number: usize) -> Tested<i16> {
    let offset = OffsetCommitRequestPartition::default()
        .with_committed_metadata(Some(text(&"x".repeat(4096))));
    let topic = OffsetCommitRequestTopic::default()
        .with_name(requests::topic_name(&tenant.topic))
        .with_partitions(vec![offset]);
    let commit = OffsetCommitRequest::default()
        .with_group_id(text(&name(tenant, "group", number, 0)).into())
        .with_topics(vec![topic]);
    Ok(client.call(8, &commit)?.topics[0].partitions[0].error_code)
}

fn init(client: &mut RawClient, id: &str) -> Tested<i16> {
    let init = InitProducerIdRequest::default()
        .with_transactional_id(Some(text(id).into()))
        .with_transaction_timeout_ms(60_000);
    Ok(client.call(4, &init)?.error_code)
}

fn configure(client: &mut RawClient, group: &str) -> Tested<i16> {
    set_config(client, (GROUP, group), "share.auto.offset.reset", "earliest")
}

fn create(client: &mut RawClient, topic: &str, partitions: i32) -> Tested<i16> {
    let request = requests::create_topic_request(topic, partitions, &[]);
    Ok(client.call(7, &request)?.topics[0].error_code)
}

fn fetch_session(client: &mut RawClient, tenant: &Tenant, _: usize) -> Tested<i16> {
    let request = requests::fetch_request(&tenant.topic, 0).with_session_epoch(0);
    let response = client.call(requests::FETCH_VERSION, &request)?;
    Ok(if response.session_id == 0 { FETCH_SESSION_ID_NOT_FOUND } else { response.error_code })
}
