//! What is delivered when, and what is counted as lost.

use super::AcknowledgeType::{Accept, Reject, Release, Unsent};
use super::DeliveryTime::{At, Now};
use super::*;
use crate::group::Group;
use crate::group::request::{LEAVE, LEAVE_STATIC, LeavingMember};
use crate::group::share::administer::ShareChange;
use crate::group::tests::requests::join;

impl Queue {
    /// The records that were recently deleted, and the set-aside ones that were dropped.
    fn losses(&self) -> (u64, u64) {
        let losses = self.partition().losses();
        (losses.deleted.recent_records(self.now), losses.dropped.recent_records(self.now))
    }
}

#[test]
fn only_partitions_that_are_newer_than_the_subscription_start_at_their_beginning() {
    let mut queue = Queue::unread(ShareSettings::default(), 2);
    queue.append(2, None, Now);
    queue.heartbeat("a", 0);
    queue.heartbeat("a", LEAVE);
    let id = queue.id.0;
    queue.change_metadata(MetadataRecord::Partitions { id, added: vec![vec![(1, 1)]] });
    queue.fail_over();
    queue.pass(1_000);
    queue.heartbeat("b", 0);
    for (index, expected) in [(0, &[][..]), (1, &[]), (2, &[0, 1])] {
        queue.id.1 = PartitionIndex(index);
        assert_eq!(queue.fetch("b", 9), expected, "partition {index}");
    }

    queue.change_metadata(MetadataRecord::TopicDeleted { id });
    queue.create_topic(2, 1);
    queue.pass(1_000);
    queue.heartbeat("b", 0);
    assert_eq!(queue.fetch("b", 9), [0, 1], "the topic was created again");

    queue.heartbeat("b", LEAVE);
    queue.submit(GroupRequest::AlterShareGroup(ShareChange::Delete(vec![queue.id.0])));
    queue.heartbeat("c", 0);
    assert!(queue.fetch("c", 9).is_empty(), "the subscription is new");
}

#[test]
fn topic_that_is_created_after_the_subscription_starts_at_its_beginning() {
    let mut queue = Queue::unread(ShareSettings::default(), 1);
    queue.change_metadata(MetadataRecord::TopicDeleted { id: queue.id.0 });
    queue.heartbeat("a", 0);
    queue.create_topic(2, 1);
    queue.append(2, None, Now);
    queue.pass(1_000);
    queue.heartbeat("a", 0);
    assert_eq!(queue.fetch("a", 9), [0, 1]);
}

#[test]
fn added_partition_is_reported_before_it_is_read_and_its_deleted_records_are_lost() {
    let mut queue = Queue::new(ShareSettings::default());
    let added = vec![vec![(1, 1)]];
    queue.change_metadata(MetadataRecord::Partitions { id: queue.id.0, added });
    queue.id.1 = PartitionIndex(1);
    assert_eq!(queue.share().partitions_in(&queue.metadata)[&queue.id].start(), Offset::ZERO);

    queue.append(5, None, Now);
    queue.log_start = Offset(4);
    queue.pass(1_000);
    queue.heartbeat("a", 0);
    assert_eq!(queue.fetch("a", 9), [4]);
    assert_eq!(queue.losses(), (4, 0));
}

#[test]
fn classic_consumer_cannot_join_a_share_group_without_members() {
    let mut queue = Queue::new(ordered());
    queue.append(1, None, At(Timestamp(i64::MAX)));
    assert!(queue.fetch("a", 9).is_empty());
    for member in ["a", "b"] {
        queue.heartbeat(member, LEAVE);
    }
    let request = join("c", bytes::Bytes::new());
    let GroupResponse::Join(response) = queue.submit(GroupRequest::Join(request)) else { panic!() };
    assert_eq!(response.error, ErrorCode::InconsistentGroupProtocol);
    queue.fail_over();
    assert_eq!(queue.partition().summary(queue.now).delayed, 1);
}

#[test]
fn partition_is_unfetched_only_while_one_of_its_members_is_idle() {
    let mut queue = Queue::unread(ShareSettings::default(), 1);
    let unfetched = |queue: &Queue| {
        let Some(Group::Modern(group)) = queue.shard.group(GROUP) else { panic!() };
        group.unfetched_partitions(&queue.metadata, Timestamp(queue.now.0 - 10_000)).len()
    };
    queue.heartbeat("a", 0);
    queue.fetch("a", 1);
    queue.append(2, None, Now);
    assert_eq!(unfetched(&queue), 0);
    queue.pass(10_000);
    assert_eq!(unfetched(&queue), 1);
    assert_eq!(queue.fetch("a", 1), [0]);
    queue.pass(20_000);
    assert_eq!(unfetched(&queue), 0, "the member is at work");
    queue.pass(10_000);
    assert_eq!(unfetched(&queue), 1, "its lock has expired");
    queue.heartbeat("a", LEAVE);
    assert_eq!(unfetched(&queue), 0);
}

#[test]
fn deleted_records_are_counted_unless_their_holder_accepts_them() {
    let mut queue = Queue::new(ordered());
    queue.append(100, None, At(Timestamp(i64::MAX)));
    queue.append(3, None, Now);
    assert_eq!(queue.fetch("a", 9), [100, 101, 102]);
    queue.acknowledge("a", &[102], Reject);
    queue.append(10, None, Now);
    queue.log_start = Offset(110);
    assert_eq!(queue.fetch("b", 9), [110, 111, 112]);
    assert_eq!(queue.losses(), (107, 1));
    assert_eq!((queue.partition().start(), queue.partition().done_ahead()), (Offset(110), 0));

    assert!(queue.acknowledge("a", &[100], Accept) && queue.acknowledge("a", &[101], Release));
    queue.fail_over();
    assert_eq!(queue.losses(), (108, 1));
    queue.now.0 += 86_400_000;
    assert_eq!(queue.losses(), (0, 0));
}

#[test]
fn set_aside_records_beyond_the_limit_are_counted() {
    let mut queue = Queue::new(ShareSettings::default());
    queue.append(21_000, None, Now);
    while let [first, .., last] = queue.fetch("a", 1_000)[..] {
        let types = [Reject, Accept].repeat(500);
        let acknowledgements =
            vec![Acknowledgement { first: Offset(first), last: Offset(last), types }];
        queue
            .send("a", 0, PartitionRequest { acknowledgements, ..PartitionRequest::default() })
            .unwrap();
    }
    assert_eq!(queue.losses(), (0, 500));
    let redriven = queue.submit(GroupRequest::AlterShareGroup(ShareChange::Redrive(Vec::new())));
    assert_eq!(redriven, GroupResponse::ShareGroupAltered(10_000));
}

#[test]
fn gap_finishes_the_compacted_backlog_of_a_key() {
    let mut queue = Queue::new(ordered());
    queue.append(1_000, Some(1), Now);
    assert_eq!(queue.fetch("a", 9), [0]);
    let acknowledgements = vec![Acknowledgement::uniform(Offset(0), Offset(0), Unsent)];
    let gaps = vec![(Offset(0), Offset(998))];
    queue
        .send("a", 0, PartitionRequest { acknowledgements, gaps, ..PartitionRequest::default() })
        .unwrap();
    assert_eq!(queue.fetch("a", 9), [999]);
    assert_eq!(queue.losses(), (0, 0));
}

/// The sizes are those of Kafka.
#[test]
fn released_batch_shrinks_until_only_the_failing_record_is_set_aside() {
    let mut queue = Queue::new(ShareSettings::default());
    queue.append(100, None, Now);
    let mut sizes = Vec::new();
    while let batch @ [_, ..] = &queue.fetch("a", 500)[..] {
        sizes.push(batch.len());
        assert!(queue.acknowledge("a", batch, if batch.contains(&7) { Release } else { Accept }));
    }
    assert_eq!(sizes, [&[100, 100, 100, 50][..], &[1; 50], &[50]].concat());
    assert!(queue.partition().set_aside().map(|it| it.offset).eq([Offset(7)]));
}

/// Halving 125 records leaves one over.
#[test]
fn rest_of_a_throttled_batch_does_not_shrink_later_batches() {
    let mut queue = Queue::new(ShareSettings { deliveries_max: 10, ..ShareSettings::default() });
    queue.append(500, None, Now);
    let mut sizes = vec![Vec::new(); 500];
    while let batch @ [_, ..] = &queue.fetch("a", 250)[..] {
        for offset in batch {
            sizes[*offset as usize].push(batch.len());
        }
        assert!(queue.acknowledge("a", batch, Release));
    }
    assert!(sizes.iter().all(|it| it.len() == 10));
    for offset in [0, 125, 250, 375] {
        assert_eq!(sizes[offset], [250, 250, 250, 250, 250, 125, 62, 31, 15, 1], "{offset}");
    }
}

#[test]
fn last_attempt_comes_after_older_records_and_before_new_ones() {
    let mut queue = Queue::new(ShareSettings::default());
    queue.append(3, None, Now);
    assert_eq!(queue.fetch("a", 1), [0]);
    for _ in 0..4 {
        assert_eq!(queue.fetch("b", 1), [1]);
        assert!(queue.acknowledge("b", &[1], Release));
    }
    assert!(queue.acknowledge("a", &[0], Release));
    for offset in 0..3 {
        assert_eq!(queue.fetch("b", 3), [offset]);
        assert!(queue.acknowledge("b", &[offset], Accept));
    }
}

#[test]
fn late_acknowledgement_is_rejected_for_its_partition_before_the_session_ends() {
    let mut queue = Queue::new(ShareSettings::default());
    queue.append(2, None, Now);
    assert_eq!(queue.fetch("a", 1), [0]);
    queue.pass(20_000);
    queue.append(1, None, Now);
    assert_eq!(queue.fetch("a", 1), [1]);
    queue.pass(10_000);
    let ended = queue.generations["a"];
    assert!(!queue.acknowledge("a", &[0], Accept));
    assert!(queue.acknowledge("a", &[1], Accept), "its lock has not expired");
    let rejected = queue.send("a", 1, PartitionRequest::default());
    assert_eq!(rejected, Err(ErrorCode::ShareSessionNotFound));

    assert_eq!(queue.fetch("a", 1), [0]);
    queue.generations.insert("a".to_owned(), ended);
    assert!(!queue.acknowledge("a", &[0], Accept), "it does not mean the new delivery");
}

#[test]
fn rejected_heartbeat_renews_no_lock() {
    let mut queue = Queue::new(ShareSettings::default());
    queue.append(1, None, Now);
    assert_eq!(queue.fetch("a", 1), [0]);
    queue.pass(20_000);
    assert_eq!(queue.heartbeat("unknown", 7), None);
    queue.pass(10_000);
    assert_eq!(queue.fetch("b", 1), [0]);
}

#[test]
fn partition_is_revoked_only_when_the_member_holds_none_of_its_records() {
    let mut queue = Queue::unread(ShareSettings::default(), 4);
    let (epoch, _) = queue.heartbeat("a", 0).unwrap();
    for index in 0..4 {
        queue.id.1 = PartitionIndex(index);
        queue.records.clear();
        queue.fetch("a", 1);
        queue.append(2, None, Now);
        assert_eq!(queue.fetch("a", 1), [0]);
    }
    for member in ["b", "c", "d"] {
        queue.pass(1_000);
        queue.heartbeat(member, 0);
    }
    let (epoch, partitions) = queue.heartbeat("a", epoch).unwrap();
    assert_eq!(partitions, [0, 1, 2, 3]);
    let mut assigned = Vec::new();
    for index in 0..4 {
        queue.id.1 = PartitionIndex(index);
        assert!(queue.acknowledge("a", &[0], Accept));
        assigned.extend(queue.fetch("a", 1).first().map(|_| index));
    }
    assert_eq!(assigned.len(), 3, "it acquires nothing from the partition that it loses");
    assert_eq!(queue.heartbeat("a", epoch), Some((epoch, assigned)));
}

#[test]
fn administrator_removes_a_static_member_of_the_consumer_protocol() {
    for named in ["", "m"] {
        let mut queue = Queue::unread(ShareSettings::default(), 1);
        for epoch in [0, LEAVE_STATIC] {
            queue.submit(GroupRequest::ModernHeartbeat(Box::new(ModernHeartbeat {
                kind: Kind::Consumer,
                instance_id: Some("one".into()),
                rebalance_timeout_ms: Some(1_000),
                owned: Some([].into()),
                ..queue.heartbeat_request("m", epoch)
            })));
        }
        assert_eq!(queue.shard.group(GROUP).unwrap().member_count(), 1);
        let instance_id = Some("one".into());
        let leaving = LeavingMember { member_id: named.into(), instance_id, reason: None };
        queue.submit(GroupRequest::Leave(vec![leaving]));
        assert_eq!(queue.shard.group(GROUP).unwrap().member_count(), 0);
    }
}
