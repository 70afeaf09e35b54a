//! Streams groups. The first letter of a member's id names its process, and the topic `t` is the source.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_metadata::MetadataImage;
use vltava_metadata::config::resource::ResourceKind;
use vltava_metadata::records::MetadataRecord;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Offset, ProducerId, Timestamp, TopicId};
use vltava_protocol::messages::streams::{
    Endpoint, KeyValue, Status, StreamsGroupHeartbeatRequest as Request,
    StreamsGroupHeartbeatResponse as Response, TaskOffset,
};
use vltava_protocol::version::ClusterVersion;

use super::limits;
use crate::group::client::Client;
use crate::group::ids::MemberId;
use crate::group::kind::Kind;
use crate::group::records::OF_PIPELINE;
use crate::group::request::*;
use crate::group::streams::member::StreamsHeartbeat;
use crate::group::streams::task::{Role, Tasks, from_lists, to_lists};
use crate::group::streams::topology::tests::parse;
use crate::group::streams_group::describe_topology;
use crate::group::{
    CoordinatorShard, Effect, Group, GroupConfig, GroupRecord, GroupResponse, GroupShard, Token,
};

/// A shard whose appends are committed at once, and the threads of an application.
struct App {
    shard: GroupShard,
    metadata: Arc<MetadataImage>,
    log: Vec<GroupRecord>,
    rejects_appends: bool,
    now: Timestamp,
    topology: &'static str,
    threads: BTreeMap<&'static str, Thread>,
    /// The topics that the shard has asked for, with their partition counts.
    requested: Vec<(String, i32)>,
}

/// Like the Java client, a thread lists its tasks only if they have changed, or after a failure.
#[derive(Clone, Debug, Default)]
struct Thread {
    epoch: i32,
    tasks: Tasks,
    listed: Option<Tasks>,
}

pub(super) fn join(member: &str, topology: &str) -> Request {
    Request {
        rebalance_timeout_ms: 300_000,
        topology: Some(parse(topology)),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        process_id: Some(member[..1].into()),
        user_endpoint: Some(Endpoint { host: member[..1].into(), port: 80 }),
        task_offsets: Some(vec![TaskOffset {
            subtopology_id: "0".into(),
            partition: 0,
            offset: 1,
        }]),
        ..plain(member, 0)
    }
}

fn plain(member: &str, member_epoch: i32) -> Request {
    Request { group_id: "g".into(), member_id: member.into(), member_epoch, ..Request::default() }
}

fn as_static(request: Request) -> Request {
    Request { instance_id: Some("i".into()), ..request }
}

fn codes(response: &Response) -> Vec<i8> {
    response.status.iter().map(|status| status.status_code).collect()
}

impl App {
    fn new(topology: &'static str, topics: &[(&str, usize)]) -> Self {
        let mut app = Self {
            shard: GroupShard::new(GroupConfig::default(), 0),
            metadata: Arc::default(),
            log: Vec::new(),
            rejects_appends: false,
            now: Timestamp(1_000_000),
            topology,
            threads: BTreeMap::new(),
            requested: Vec::new(),
        };
        app.image().version = ClusterVersion::V6;
        app.set("initial.rebalance.delay.ms", 0);
        app.set("assignment.interval.ms", 0);
        for (name, count) in topics {
            app.create(name, *count);
        }
        app.fail_over();
        app
    }

    /// The next version of the metadata.
    fn image(&mut self) -> &mut MetadataImage {
        let image = Arc::make_mut(&mut self.metadata);
        image.applied.0 += 1;
        image
    }

    fn set(&mut self, name: &str, value: i32) {
        let all = Arc::make_mut(&mut self.image().resource_configs);
        let own = all.entry((ResourceKind::Group, "g".into())).or_default();
        own.insert(format!("streams.{name}"), value.to_string());
    }

    fn create(&mut self, name: &str, count: usize) {
        let id = TopicId::from_bits(name.as_bytes()[0].into());
        let partitions = vec![vec![(1, 1)]; count];
        let topic =
            MetadataRecord::Topic { name: name.into(), id, partitions, config: BTreeMap::new() };
        let image = self.image();
        image.apply(image.applied, topic).unwrap();
    }

    fn fail_over(&mut self) {
        self.shard = GroupShard::new(GroupConfig::default(), 0);
        for (key, value) in self.log.iter().map(GroupRecord::encode) {
            self.shard.apply_committed(GroupRecord::decode(&key, value.as_deref()).unwrap());
        }
        self.shard.update_metadata(&self.metadata);
        self.act(GroupShard::on_elected);
    }

    fn act(
        &mut self,
        act: impl FnOnce(&mut GroupShard, Timestamp, &mut Vec<Effect>),
    ) -> Option<GroupResponse> {
        let mut out = Vec::new();
        let mut reply = None;
        let mut is_rejected = false;
        act(&mut self.shard, self.now, &mut out);
        while !out.is_empty() {
            match out.remove(0) {
                Effect::Append { .. } if is_rejected => {}
                Effect::Append { seq, .. } if self.rejects_appends => {
                    is_rejected = true;
                    self.shard.on_rejected(seq, ErrorCode::NotEnoughReplicas, self.now, &mut out);
                }
                Effect::Append { seq, records } => {
                    self.log.extend(records);
                    self.shard.on_committed(seq, self.now, &mut out);
                }
                Effect::Reply { response, .. } => reply = Some(response),
            }
        }
        reply
    }

    fn wait(&mut self, ms: i64) {
        self.now.0 += ms;
        self.act(GroupShard::on_time);
    }

    fn ask(&mut self, request: &GroupRequest) -> Result<Option<GroupResponse>, ErrorCode> {
        // A classic join may stay parked.
        let token = Token(matches!(request, GroupRequest::Join(_)).into());
        match self
            .act(|shard, now, out| shard.handle(token, ("g".into(), request.clone()), now, out))
        {
            Some(GroupResponse::Failed(code)) => Err(code),
            Some(GroupResponse::Rejected(rejection)) => Err(rejection.error),
            Some(GroupResponse::Join(join)) if !join.error.is_none() => Err(join.error),
            response => Ok(response),
        }
    }

    fn send(&mut self, request: Request) -> Result<Response, ErrorCode> {
        let checked = StreamsHeartbeat::new(request, Client::default(), Arc::clone(&self.metadata));
        let request = GroupRequest::StreamsHeartbeat(Box::new(checked.map_err(|it| it.error)?));
        let Some(GroupResponse::StreamsHeartbeat(response, topics)) = self.ask(&request)? else {
            panic!("no response to {request:?}")
        };
        self.requested.extend(topics.into_iter().map(|topic| (topic.name, topic.partitions)));
        Ok(*response)
    }

    fn next_request(&mut self, member: &'static str) -> Request {
        let thread = self.threads.entry(member).or_default();
        if thread.epoch == 0 {
            return join(member, self.topology);
        }
        let mut request = plain(member, thread.epoch);
        if thread.listed.take().as_ref() != Some(&thread.tasks) {
            let lists = to_lists(&thread.tasks);
            request.active_tasks = Some(lists.active_tasks);
            request.standby_tasks = Some(lists.standby_tasks);
            request.warmup_tasks = Some(lists.warmup_tasks);
        }
        request
    }

    /// Sends the next heartbeat of a thread, which then follows the response.
    fn beat(&mut self, member: &'static str) -> Result<Response, ErrorCode> {
        let request = self.next_request(member);
        let result = self.send(request);
        let thread = self.threads.get_mut(member).unwrap();
        match &result {
            Ok(response) => {
                (thread.epoch, thread.listed) = (response.member_epoch, Some(thread.tasks.clone()));
                if let (Some(active), Some(standby)) =
                    (&response.active_tasks, &response.standby_tasks)
                {
                    thread.tasks = from_lists(active, standby);
                }
            }
            Err(ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMemberId) => {
                *thread = Thread::default();
            }
            Err(_) => {}
        }
        self.check();
        result
    }

    /// No task is active twice, or twice in a process.
    fn check(&self) {
        let mut active = BTreeSet::new();
        let mut opened = BTreeSet::new();
        for (member, thread) in &self.threads {
            for (task, role) in &thread.tasks {
                assert!(*role == Role::Standby || active.insert(task), "{:?}", self.threads);
                assert!(opened.insert((&member[..1], task)), "{:?}", self.threads);
            }
        }
    }

    fn settle(&mut self, members: &[&'static str]) {
        for member in members.repeat(8) {
            self.beat(member).ok();
        }
        assert_eq!(self.group().state_name(), "Stable", "{:#?}", self.group());
    }

    /// The numbers of active tasks and of standbys in the threads whose ids begin with `prefix`.
    fn counts(&self, prefix: &str) -> [usize; 2] {
        let threads = self.threads.iter().filter(|(member, _)| member.starts_with(prefix));
        let tasks = threads.flat_map(|(_, thread)| &thread.tasks);
        [Role::Active, Role::Standby].map(|role| tasks.clone().filter(|it| it.1 == role).count())
    }

    fn group(&self) -> &Group {
        self.shard.group("g").unwrap()
    }

    /// Commits a partition of `t` with and without a transaction, and returns the common error.
    fn commit(&mut self, member: &str, generation: i32, partition: i32) -> Option<ErrorCode> {
        let commit = OffsetCommitRequest {
            member_id: member.into(),
            generation,
            ..limits::offset(partition, 0)
        };
        let pending = TransactionalCommit {
            producer: ProducerId(1),
            started: self.now,
            commit: commit.clone(),
        };
        let error = self.ask(&GroupRequest::CommitInTransaction(pending)).err();
        assert_eq!(self.ask(&GroupRequest::OffsetCommit(commit)).err(), error);
        error
    }
}

#[test]
fn invalid_or_premature_heartbeat_writes_nothing() {
    let mut app = App::new("t", &[("t", 2)]);
    let valid = || join("a1", "t");
    for request in [
        Request { member_id: String::new(), ..valid() },
        Request { rebalance_timeout_ms: -1, ..valid() },
        Request { topology: None, ..valid() },
        Request { member_epoch: 1, ..valid() },
        Request { standby_tasks: None, ..valid() },
        Request { active_tasks: Some(Vec::new()), ..plain("a1", 1) },
        plain("a1", LEAVE_STATIC),
        plain("a1", -3),
    ] {
        assert_eq!(app.send(request.clone()), Err(ErrorCode::InvalidRequest), "{request:?}");
    }
    assert_eq!(app.send(plain("a1", 1)), Err(ErrorCode::GroupIdNotFound));
    app.image().version = ClusterVersion::FIRST;
    assert_eq!(app.send(valid()), Err(ErrorCode::UnsupportedVersion));
    assert!(app.log.is_empty() && app.shard.group("g").is_none());
}

#[test]
fn first_member_waits_for_the_delay_and_its_topics() {
    let mut app = App::new("t +c", &[]);
    app.set("initial.rebalance.delay.ms", 3_000);
    let first = app.beat("a1").unwrap();
    assert_eq!(codes(&first), [Status::ASSIGNMENT_DELAYED, Status::MISSING_SOURCE_TOPICS]);
    assert_eq!((first.member_epoch, first.heartbeat_interval_ms), (1, 5_000));
    app.create("t", 2);
    app.beat("a1").unwrap();
    app.ask(&GroupRequest::StreamsTopicsFailed("denied".into())).unwrap();
    for (ms, attempts) in [(9_999, 1), (1, 2)] {
        app.wait(ms);
        assert!(
            app.beat("a1").unwrap().status[0].status_detail.ends_with("c; Creation failed: denied")
        );
        assert_eq!(app.requested, vec![("c".to_owned(), 2); attempts]);
    }
    app.fail_over();
    assert_eq!(app.group().state_name(), "NotReady");
    app.create("c", 2);
    assert!(app.beat("a1").unwrap().status.is_empty());
    assert_eq!(app.counts("a"), [2, 0]);
}

#[test]
fn member_does_not_create_the_topics_of_another_topology() {
    let mut app = App::new("t", &[("t", 2)]);
    let mut newer = join("a1", "t +c");
    newer.topology.as_mut().unwrap().epoch = 1;
    app.send(newer.clone()).unwrap();
    app.wait(10_000);
    app.beat("b1").unwrap();
    assert_eq!(app.requested.len(), 1);
    app.send(newer).unwrap();
    assert_eq!(app.requested.len(), 2);
}

#[test]
fn task_changes_its_role_without_being_closed() {
    let mut app = App::new("t +c", &[("t", 2), ("c", 2)]);
    app.set("num.standby.replicas", 1);
    for (member, counts) in [
        ("a1", [2, 0]),
        ("b1", [0, 1]),
        ("a1", [1, 1]),
        ("b1", [0, 1]),
        ("a1", [1, 1]),
        ("b1", [1, 1]),
    ] {
        app.beat(member).unwrap();
        assert_eq!(app.counts(member), counts, "{member}");
    }
    app.threads.remove("a1");
    app.send(plain("a1", LEAVE)).unwrap();
    // The response with the promotion is lost.
    let request = app.next_request("b1");
    app.send(request).unwrap();
    app.beat("b1").unwrap();
    assert_eq!(app.counts("b"), [2, 0]);
}

#[test]
fn older_epoch_commits_only_active_tasks_that_were_held_since_then() {
    let mut app = App::new("t +c", &[("t", 2), ("c", 2)]);
    let old = app.beat("a1").unwrap().member_epoch;
    app.send(join("c1", "t +c")).unwrap();
    app.send(plain("c1", LEAVE)).unwrap();
    assert!(app.beat("a1").unwrap().member_epoch > old);
    app.set("num.standby.replicas", 1);
    app.beat("b1").unwrap();
    app.beat("a1").unwrap();
    let moved = to_lists(&app.threads["a1"].tasks).standby_tasks[0].partitions[0];
    assert_eq!(app.commit("a1", old, moved), None, "the task is being revoked");
    app.settle(&["a1", "b1"]);
    app.fail_over();
    assert_eq!(app.commit("a1", old, 1 - moved), None);
    assert_eq!(app.commit("a1", old, moved), Some(ErrorCode::StaleMemberEpoch));
    assert_eq!(app.commit("b1", old, moved), Some(ErrorCode::StaleMemberEpoch));
}

#[test]
fn static_member_raises_the_epoch_only_in_a_new_process() {
    let mut app = App::new("t", &[("t", 2)]);
    let first = app.send(as_static(join("a1", "t"))).unwrap();
    assert_eq!(app.send(as_static(join("a2", "t"))), Err(ErrorCode::UnreleasedInstanceId));
    for (old, new, epoch) in [("a1", "a2", 2), ("a2", "b1", 3)] {
        app.send(as_static(plain(old, LEAVE_STATIC))).unwrap();
        let next = app.send(as_static(join(new, "t"))).unwrap();
        assert_eq!((next.member_epoch, &next.active_tasks), (epoch, &first.active_tasks));
        assert_eq!(app.send(as_static(plain(old, 2))), Err(ErrorCode::FencedInstanceId));
    }
    // A member that joins again without its instance id releases it.
    app.send(join("b1", "t")).unwrap();
    app.send(as_static(join("c1", "t"))).unwrap();
}

#[test]
fn shutdown_survives_a_failover_until_all_members_have_left_or_paused() {
    let mut app = App::new("t", &[("t", 2)]);
    let epoch = app.send(as_static(join("a1", "t"))).unwrap().member_epoch;
    app.send(join("b1", "t")).unwrap();
    app.send(Request { shutdown_application: true, ..plain("b1", LEAVE) }).unwrap();
    app.fail_over();
    assert_eq!(codes(&app.send(plain("a1", epoch)).unwrap()), [Status::SHUTDOWN_APPLICATION]);
    app.send(as_static(plain("a1", LEAVE_STATIC))).unwrap();
    assert!(app.send(as_static(join("a2", "t"))).unwrap().status.is_empty());
}

#[test]
fn endpoint_has_the_existing_partitions_of_all_its_threads() {
    let mut app = App::new("t u", &[("t", 2), ("u", 1)]);
    app.settle(&["a1", "a2"]);
    let Response { member_epoch, endpoint_information_epoch, partitions_by_user_endpoint, .. } =
        app.beat("a1").unwrap();
    let table = partitions_by_user_endpoint.unwrap();
    let topics = table.iter().flat_map(|entry| &entry.active_partitions);
    let topics: Vec<_> = topics.map(|it| format!("{}{:?}", it.topic, it.partitions)).collect();
    assert_eq!(topics, ["t[0, 1]", "u[0]"]);
    let records = app.log.len();
    app.fail_over();
    let request = Request { endpoint_information_epoch, ..plain("a1", member_epoch) };
    assert_eq!(app.send(request).unwrap().partitions_by_user_endpoint, None);
    assert_eq!(app.log.len(), records, "a failover changes nothing");
}

#[test]
fn description_has_derived_counts_and_the_offsets_of_existing_tasks() {
    let mut app = App::new("t +c", &[("t", 2), ("c", 2)]);
    let offsets =
        [1, 2].map(|partition| TaskOffset { subtopology_id: "0".into(), partition, offset: 7 });
    app.send(Request { task_offsets: Some(offsets.to_vec()), ..join("a1", "t +c") }).unwrap();
    let response = app.ask(&GroupRequest::DescribeModern(Kind::Streams));
    let Ok(Some(GroupResponse::DescribeStreams(group, topology))) = response else { panic!() };
    assert_eq!(group.members[0].task_offsets, offsets[..1]);
    let parts = describe_topology(topology.as_deref(), &app.metadata).subtopologies.unwrap();
    assert_eq!(parts[0].state_changelog_topics[0].partitions, 2);
}

#[test]
fn reported_offsets_count_with_their_ids_until_their_member_leaves() {
    let mut app = App::new("t", &[]);
    let mut weight_with = |count: i32| {
        let offset = |partition| TaskOffset { subtopology_id: "0".into(), partition, offset: 1 };
        let task_offsets = Some((0..count).map(offset).collect());
        app.send(Request { task_offsets, ..join("a1", "t") }).unwrap();
        let weight = app.group().weight();
        app.send(plain("a1", LEAVE)).unwrap();
        // The division ignores the small changes of the history and the endpoints.
        (weight + 5_000 - app.group().weight()) / 10_000
    };
    assert_eq!([10_000, 200_000].map(&mut weight_with), [49, 0]);
}

#[test]
fn group_does_not_keep_old_metadata_in_memory() {
    let mut app = App::new("t", &[("t", 1)]);
    app.beat("a1").unwrap();
    let old = Arc::clone(&app.metadata);
    app.create("u", 1);
    app.shard.update_metadata(&app.metadata);
    assert_eq!(Arc::strong_count(&old), 1);
}

#[test]
fn member_with_large_tags_is_rejected() {
    let mut app = App::new("t", &[("t", 1)]);
    let tag = KeyValue { key: "k".into(), value: "v".repeat(3_000) };
    let with_tags =
        |count| Request { client_tags: Some(vec![tag.clone(); count]), ..join("a1", "t") };
    assert_eq!(app.send(with_tags(3)), Err(ErrorCode::InvalidRequest));
    assert!(app.log.is_empty());
    app.send(with_tags(2)).unwrap();
}

#[test]
fn each_revocation_has_the_whole_rebalance_timeout() {
    let mut app = App::new("t", &[("t", 12)]);
    app.set("session.timeout.ms", i32::MAX);
    app.settle(&["a1"]);
    for (member, kept) in [("b1", 6), ("c1", 4)] {
        app.beat(member).unwrap();
        app.beat("a1").unwrap();
        assert_eq!(app.counts("a"), [kept, 0]);
        app.wait(200_000);
    }
    app.beat("a1").unwrap();
}

#[test]
fn static_member_that_pauses_during_a_revocation_stays_for_its_session() {
    for fails_over in [false, true] {
        let mut app = App::new("t", &[("t", 2)]);
        app.set("session.timeout.ms", i32::MAX);
        let epoch = app.send(as_static(join("a1", "t"))).unwrap().member_epoch;
        app.beat("b1").unwrap();
        let kept = app.send(as_static(plain("a1", epoch))).unwrap().active_tasks.unwrap();
        assert_eq!(kept[0].partitions.len(), 1);
        app.send(as_static(plain("a1", LEAVE_STATIC))).unwrap();
        if fails_over {
            app.fail_over();
        }
        app.wait(400_000);
        assert_eq!(app.group().streams().unwrap().roster.members().len(), 2);
    }
}

#[test]
fn offsets_that_were_reported_before_the_topics_existed_place_the_tasks() {
    let mut app = App::new("t +c", &[("t", 1)]);
    app.send(Request { task_offsets: None, ..join("a1", "t +c") }).unwrap();
    app.beat("b1").unwrap();
    app.create("c", 1);
    app.beat("b1").unwrap();
    assert_eq!(app.counts("b"), [1, 0]);
}

#[test]
fn coordinator_waits_for_newer_metadata_but_not_forever() {
    let mut app = App::new("t", &[("t", 2)]);
    app.settle(&["a1", "b1"]);
    app.image().applied = Offset(1);
    app.fail_over();
    assert_eq!(app.beat("a1"), Err(ErrorCode::CoordinatorLoadInProgress));
    app.wait(22_500);
    // A new epoch does not restart the wait.
    app.threads.remove("b1");
    app.send(plain("b1", LEAVE)).unwrap();
    app.beat("a1").unwrap();
    app.fail_over();
    assert_eq!(app.beat("a1").unwrap().member_epoch, 4);
}

#[test]
fn only_an_empty_group_changes_its_topology_or_its_protocol() {
    let mut app = App::new("t", &[("t", 2), ("u", 2)]);
    let classic = GroupRequest::Join(limits::join(MemberId::default(), 0));
    assert_eq!(app.commit("", -1, 0), None);
    let mut newer = join("a1", "t");
    newer.topology.as_mut().unwrap().epoch = 1;
    app.send(newer).unwrap();
    assert_eq!(codes(&app.send(join("b1", "u")).unwrap()), [Status::STALE_TOPOLOGY]);
    assert_eq!(app.ask(&classic), Err(ErrorCode::InconsistentGroupProtocol));
    app.wait(45_000);
    app.send(join("b1", "u")).unwrap();
    assert_eq!(app.send(join("a1", "t")), Err(ErrorCode::InvalidRequest));
    app.wait(45_000);

    app.ask(&classic).unwrap();
    assert_eq!(app.send(join("a1", "t")), Err(ErrorCode::GroupIdNotFound));
    assert_eq!(app.shard.iter_committed().count(), 2, "the classic group and its offset");
    app.fail_over();
    app.settle(&["a1"]);
    app.fail_over();
    assert_eq!(app.group().type_name(), "streams");
    assert_eq!(app.shard.committed_offsets_of(&"g".into()).count(), 1);
}

#[test]
fn readiness_of_an_empty_group_is_checked_without_the_shard() {
    let mut app = App::new("t", &[]);
    app.beat("a1").unwrap();
    app.send(plain("a1", LEAVE)).unwrap();
    let group = app.group().streams().unwrap();
    let (before, after) = (group.readiness(), group.readiness());
    assert_eq!(before.not_ready(&app.metadata).unwrap().detail, "Source topics t are missing.");
    app.create("t", 1);
    assert_eq!(after.not_ready(&app.metadata), None);
}

#[test]
fn no_member_joins_an_empty_group_that_a_pipeline_has_taken_over() {
    for kind in [Kind::Consumer, Kind::Streams] {
        let mut app = App::new("t", &[("t", 2)]);
        let join_error = |app: &mut App| {
            if kind == Kind::Streams {
                app.send(join("a1", "t")).err()
            } else {
                app.ask(&limits::heartbeat(kind, "a1", 0, 1)).err()
            }
        };
        assert_eq!(join_error(&mut app), None);
        app.wait(45_000);
        let mut commit = limits::offset(0, 0);
        commit.topics[0].partitions[0].1.metadata = OF_PIPELINE.into();
        app.ask(&GroupRequest::OffsetCommit(commit)).unwrap();
        assert_eq!(app.group().type_name(), kind.name());
        assert_eq!(join_error(&mut app), Some(ErrorCode::GroupIdNotFound));
    }
}

#[test]
fn stale_member_sees_no_topic_of_the_group() {
    // The name is in the status while the topic is missing, and otherwise in the endpoints.
    for existing in ["u", "secret"] {
        let mut app = App::new("secret", &[(existing, 2)]);
        let mut newer = join("a1", "secret");
        newer.topology.as_mut().unwrap().epoch = 1;
        for (request, sees) in [(newer, true), (join("b1", "u"), false)] {
            let response = format!("{:?}", app.send(request).unwrap());
            assert_eq!(response.contains("secret"), sees, "{response}");
        }
    }
}

#[test]
fn offsets_of_inputs_expire_only_after_a_whole_period_without_members() {
    let mut app = App::new("t", &[("t", 2)]);
    app.set("session.timeout.ms", i32::MAX);
    app.settle(&["a1"]);
    assert_eq!(app.commit("a1", 2, 0), None);
    app.wait(GroupConfig::default().offsets_retention_ms);
    assert_eq!(app.shard.committed_offsets_of(&"g".into()).count(), 1);
    app.send(plain("a1", LEAVE)).unwrap();
    app.wait(GroupConfig::default().offsets_retention_ms - 1);
    assert_eq!(app.shard.committed_offsets_of(&"g".into()).count(), 1);
    app.wait(600_000);
    assert_eq!(app.shard.iter_committed().count(), 0);
}

#[test]
fn group_recovers_from_every_prefix_of_its_log() {
    let mut app = App::new("t", &[("t", 4)]);
    app.send(join("a1", "t")).unwrap();
    app.send(as_static(join("b1", "t"))).unwrap();
    app.send(as_static(plain("b1", LEAVE_STATIC))).unwrap();
    app.send(as_static(join("b2", "t"))).unwrap();
    app.wait(45_000);
    app.ask(&GroupRequest::Delete).unwrap();
    let log = app.log.clone();
    for end in 0..=log.len() {
        app.log = log[..end].to_vec();
        app.threads = BTreeMap::new();
        app.fail_over();
        for _ in 0..2 {
            app.beat("a1").unwrap();
            app.wait(30_000);
        }
        app.settle(&["a1"]);
        assert_eq!(app.counts("a"), [4, 0], "{end} records");
    }
}

#[test]
fn tasks_are_exclusive_and_finally_assigned_in_random_histories() {
    const MEMBERS: [&str; 6] = ["a1", "a2", "a3", "b1", "b2", "c1"];
    for seed in 0..30 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut app = App::new("t >r; <r +c", &[("t", 5), ("r", 5), ("c", 5)]);
        app.set("assignment.interval.ms", 300);
        // This takes less than a session timeout.
        for _ in 0..300 {
            let member = MEMBERS[rng.random_range(0..MEMBERS.len())];
            app.wait(100);
            app.rejects_appends = rng.random_ratio(1, 30);
            match rng.random_range(0..50) {
                0 => app.fail_over(),
                1 | 2 => app.set("num.standby.replicas", rng.random_range(0..3)),
                3 => _ = app.threads.remove(member),
                4..8 => {
                    app.threads.remove(member);
                    app.send(plain(member, LEAVE)).ok();
                }
                8..14 => {
                    // The response is lost.
                    let request = app.next_request(member);
                    app.send(request).ok();
                }
                _ => _ = app.beat(member),
            }
        }
        app.rejects_appends = false;
        app.set("assignment.interval.ms", 0);
        app.set("num.standby.replicas", 1);
        app.settle(&MEMBERS);
        assert_eq!(app.counts(""), [10, 5], "seed {seed}");
    }
}
