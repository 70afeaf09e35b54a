//! Valid requests of streams groups.

use vltava_protocol::messages::streams::{
    StreamsGroupDescribeRequest, StreamsGroupHeartbeatRequest, Subtopology, TopicInfo, Topology,
};
use vltava_tests::harness::{RawClient, Tested};

pub(crate) fn internal_topic(name: &str) -> TopicInfo {
    TopicInfo { name: name.to_owned(), ..TopicInfo::default() }
}

/// A subtopology with one source topic and one changelog.
pub(crate) fn subtopology(source: &str) -> Subtopology {
    Subtopology {
        subtopology_id: "0".to_owned(),
        source_topics: vec![source.to_owned()],
        state_changelog_topics: vec![internal_topic(&format!("{source}-changelog"))],
        ..Subtopology::default()
    }
}

pub(crate) fn join(group: &str, subtopology: Subtopology) -> StreamsGroupHeartbeatRequest {
    StreamsGroupHeartbeatRequest {
        member_epoch: 0,
        rebalance_timeout_ms: 60_000,
        topology: Some(Topology { epoch: 0, subtopologies: vec![subtopology] }),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        process_id: Some("process".to_owned()),
        ..leave(group)
    }
}

pub(crate) fn leave(group: &str) -> StreamsGroupHeartbeatRequest {
    StreamsGroupHeartbeatRequest {
        group_id: group.to_owned(),
        member_id: "member".to_owned(),
        member_epoch: -1,
        ..StreamsGroupHeartbeatRequest::default()
    }
}

/// The member leaves first, because only an empty group accepts a hostile variant of the topology.
pub(super) fn heartbeat(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    let group = format!("streams-{name}");
    client.call(1, &leave(&group))?;
    Ok(vec![client.call(1, &join(&group, subtopology(name)))?.error_code])
}

/// Describes the group of [`heartbeat`]. If the client may not join, that call must have succeeded before.
pub(super) fn describe(client: &mut RawClient, name: &str) -> Tested<Vec<i16>> {
    heartbeat(client, name)?;
    let group_ids = vec![format!("streams-{name}")];
    let request = StreamsGroupDescribeRequest { group_ids, ..Default::default() };
    Ok(client.call(1, &request)?.groups.iter().map(|group| group.error_code).collect())
}
