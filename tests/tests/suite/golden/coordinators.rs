//! The groups and transactions of an archive. Their clients stop in the middle, and continue with the same
//! ids and epochs.

use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, ConsumerGroupHeartbeatRequest,
    EndTxnRequest, GroupId, InitProducerIdRequest, JoinGroupRequest, OffsetCommitRequest,
    SyncGroupRequest, TransactionalId, TxnOffsetCommitRequest,
};
use kafka_protocol::protocol::Request;
use serde::{Deserialize, Serialize};
use vltava_protocol::ErrorCode;
use vltava_tests::harness::batch::TRANSACTIONAL;
use vltava_tests::harness::requests::{self, topic_name};
use vltava_tests::harness::{RawBatch, Tested};

use super::site::Site;
use super::{START_MS, check, logs, retry};
use crate::suite::share_groups::consumer::{ACCEPT, Consumer, REJECT, RELEASE};

const LEDGER: &str = "ledger";
/// The name of a share group and of its topic.
const JOBS: &str = "jobs";
const ASSIGNMENT: &[u8] = b"assignment";
/// The groups with a member, and those with the offsets of transactions.
pub(super) const GROUPS: [&str; 5] = ["classic", "consumer", "committed", "aborted", "open"];

/// The ids and epochs of the clients that continue.
#[derive(Serialize, Deserialize)]
pub(super) struct Members {
    classic: (String, i32),
    consumer: (String, i32),
    open_transaction: (i64, i16),
}

pub(super) fn begin(site: &Site) -> Tested<Members> {
    site.run(&format!("topic create {LEDGER} {JOBS}"))?;
    for (name, is_committed) in [("committed", true), ("aborted", false)] {
        end_transaction(site, name, begin_transaction(site, name)?, is_committed)?;
    }
    let open_transaction = begin_transaction(site, "open")?;
    let classic = join_classic(site)?;
    let consumer = join_consumer(site)?;
    commit(site, "classic", &classic, 1)?;
    commit(site, "consumer", &consumer, 2)?;

    site.run(&format!("config alter group {JOBS} --set share.auto.offset.reset=earliest"))?;
    logs::append(site, JOBS, &RawBatch::of(4, START_MS))?;
    let mut worker = share_consumer(site)?;
    assert_eq!(worker.take()?.len(), 4);
    for (offset, outcome) in (0..).zip([ACCEPT, RELEASE, REJECT, RELEASE]) {
        worker.acknowledge(offset, outcome)?;
    }
    Ok(Members { classic, consumer, open_transaction })
}

pub(super) fn complete(site: &Site, members: &Members) -> Tested {
    end_transaction(site, "open", members.open_transaction, true)?;
    continue_groups(site, members)
}

/// Checks that the producer of the open transaction can no longer commit it.
pub(super) fn expect_fenced(site: &Site, members: &Members) -> Tested {
    let request = end_request("open", members.open_transaction, true);
    retry("the producer is fenced", || {
        let mut client = requests::transaction_coordinator(&site.bootstrap, "open")?;
        match client.call(3, &request)?.error_code {
            code if code == ErrorCode::ProducerFenced.code() => Ok(()),
            code => Err(format!("error {code}").into()),
        }
    })
}

pub(super) fn continue_groups(site: &Site, members: &Members) -> Tested {
    assert_eq!(sync_classic(site, &members.classic, Vec::new())?, ASSIGNMENT);
    commit(site, "classic", &members.classic, 3)?;
    commit(site, "consumer", &members.consumer, 4)?;
    assert_eq!(share_consumer(site)?.take()?, [(1, 2), (3, 2)]);
    Ok(())
}

fn share_consumer(site: &Site) -> Tested<Consumer> {
    Ok(Consumer::join(&site.bootstrap, JOBS)?.at(requests::leader(&site.bootstrap, JOBS, 0)?))
}

fn group_id(name: &str) -> GroupId {
    GroupId(name.to_owned().into())
}

/// Sends a request to the coordinator of a group until `code` finds no error in the response.
fn ask_group<R: Request>(
    site: &Site,
    group: &str,
    (version, request): (i16, &R),
    code: fn(&R::Response) -> i16,
) -> Tested<R::Response> {
    retry(&format!("request {} of {group}", R::KEY), || {
        let response = requests::coordinator(&site.bootstrap, group)?.call(version, request)?;
        check(code(&response)).map(|()| response)
    })
}

/// The same for a transactional id. An EndTxn on a new connection only counts when it is repeated.
fn ask_transaction<R: Request>(
    site: &Site,
    id: &str,
    request: &R,
    code: fn(&R::Response) -> i16,
) -> Tested<R::Response> {
    retry(&format!("request {} of {id}", R::KEY), || {
        let mut client = requests::transaction_coordinator(&site.bootstrap, id)?;
        let mut response = client.call(3, request)?;
        if code(&response) != 0 {
            response = client.call(3, request)?;
        }
        check(code(&response)).map(|()| response)
    })
}

fn join_classic(site: &Site) -> Tested<(String, i32)> {
    let request = JoinGroupRequest::default()
        .with_group_id(group_id("classic"))
        .with_session_timeout_ms(1_800_000)
        .with_rebalance_timeout_ms(1_000)
        .with_protocol_type("golden".into())
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name("only".into())]);
    let joined = ask_group(site, "classic", (3, &request), |it| it.error_code)?;
    let member = (joined.member_id.to_string(), joined.generation_id);
    let assignment = SyncGroupRequestAssignment::default().with_member_id(joined.member_id);
    sync_classic(site, &member, vec![assignment.with_assignment(ASSIGNMENT.into())])?;
    Ok(member)
}

/// Returns the member's assignment.
fn sync_classic(
    site: &Site,
    (member, generation): &(String, i32),
    assignments: Vec<SyncGroupRequestAssignment>,
) -> Tested<bytes::Bytes> {
    let request = SyncGroupRequest::default()
        .with_group_id(group_id("classic"))
        .with_member_id(member.clone().into())
        .with_generation_id(*generation)
        .with_assignments(assignments);
    Ok(ask_group(site, "classic", (3, &request), |it| it.error_code)?.assignment)
}

fn join_consumer(site: &Site) -> Tested<(String, i32)> {
    let request = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(group_id("consumer"))
        .with_member_id("member".into())
        .with_rebalance_timeout_ms(1_000)
        .with_subscribed_topic_names(Some(vec![topic_name(LEDGER)]))
        .with_topic_partitions(Some(Vec::new()));
    let joined = ask_group(site, "consumer", (1, &request), |it| it.error_code)?;
    Ok(("member".to_owned(), joined.member_epoch))
}

/// Only a member with its current epoch can commit.
fn commit(site: &Site, group: &str, (member, epoch): &(String, i32), offset: i64) -> Tested {
    let partition = OffsetCommitRequestPartition::default()
        .with_committed_offset(offset)
        .with_committed_metadata(Some(format!("at {offset}").into()));
    let topic = OffsetCommitRequestTopic::default().with_name(topic_name(LEDGER));
    let request = OffsetCommitRequest::default()
        .with_group_id(group_id(group))
        .with_member_id(member.clone().into())
        .with_generation_id_or_member_epoch(*epoch)
        .with_topics(vec![topic.with_partitions(vec![partition])]);
    ask_group(site, group, (9, &request), |it| it.topics[0].partitions[0].error_code).map(drop)
}

/// Writes a record, and an offset for the group of the same name. Returns the producer's id and epoch.
fn begin_transaction(site: &Site, name: &str) -> Tested<(i64, i16)> {
    let id = TransactionalId(name.to_owned().into());
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(id.clone()))
        .with_transaction_timeout_ms(900_000);
    let started = ask_transaction(site, name, &request, |it| it.error_code)?;
    let (producer, epoch) = (started.producer_id, started.producer_epoch);

    let topic = AddPartitionsToTxnTopic::default().with_name(topic_name(LEDGER));
    let request = AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(id.clone())
        .with_v3_and_below_producer_id(producer)
        .with_v3_and_below_producer_epoch(epoch)
        .with_v3_and_below_topics(vec![topic.with_partitions(vec![0])]);
    ask_transaction(site, name, &request, |it| {
        it.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
    })?;
    let batch = logs::record(name, Some("1"), 0).producer(producer.0, epoch, 0);
    let batch = RawBatch { attributes: TRANSACTIONAL, ..batch }.encode();
    let request =
        requests::produce_request(LEDGER, 0, -1, batch).with_transactional_id(Some(id.clone()));
    retry("a transactional batch", || {
        let mut leader = requests::leader(&site.bootstrap, LEDGER, 0)?;
        let response = leader.call(requests::PRODUCE_VERSION, &request)?;
        check(response.responses[0].partition_responses[0].error_code)
    })?;

    let request = AddOffsetsToTxnRequest::default()
        .with_transactional_id(id.clone())
        .with_producer_id(producer)
        .with_producer_epoch(epoch)
        .with_group_id(group_id(name));
    ask_transaction(site, name, &request, |it| it.error_code)?;
    let partition = TxnOffsetCommitRequestPartition::default().with_committed_offset(7);
    let topic = TxnOffsetCommitRequestTopic::default().with_name(topic_name(JOBS));
    let request = TxnOffsetCommitRequest::default()
        .with_transactional_id(id)
        .with_producer_id(producer)
        .with_producer_epoch(epoch)
        .with_group_id(group_id(name))
        .with_topics(vec![topic.with_partitions(vec![partition])]);
    ask_group(site, name, (3, &request), |it| it.topics[0].partitions[0].error_code)?;
    Ok((producer.0, epoch))
}

fn end_request(name: &str, (id, epoch): (i64, i16), is_committed: bool) -> EndTxnRequest {
    EndTxnRequest::default()
        .with_transactional_id(TransactionalId(name.to_owned().into()))
        .with_producer_id(id.into())
        .with_producer_epoch(epoch)
        .with_committed(is_committed)
}

/// Returns when the marker is in the log, so that the offsets of later records are always the same.
fn end_transaction(site: &Site, name: &str, producer: (i64, i16), is_committed: bool) -> Tested {
    let request = end_request(name, producer, is_committed);
    ask_transaction(site, name, &request, |it| it.error_code)?;
    retry("the marker", || {
        let fetched =
            requests::fetch(&mut requests::leader(&site.bootstrap, LEDGER, 0)?, LEDGER, 0)?;
        check(fetched.error_code)?;
        (fetched.last_stable_offset == fetched.high_watermark)
            .then_some(())
            .ok_or("it is open".into())
    })
}
