//! What all changes of a group share: the group, the partitions that a form names, and the rejections.

use vltava_access::group_changes::GroupChange;
use vltava_client::group::protocol::Partitions;
use vltava_client::group::scope::Scope;
use vltava_client::group::share::SHARE;
use vltava_coordinator::group::pipelines::{PROTECTED_ERROR, PROTECTED_REASON};
use vltava_findings::group_report::GroupReport;
use vltava_findings::text::{excerpt, sentence};
use vltava_metadata::security::{Operation, Resource};
use vltava_metadata::shell::{argument, option};
use vltava_monitor::collect::log_bounds::PARTITIONS_MAX;
use vltava_monitor::collect::queries::SetAsideList;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::PartitionIndex;

use crate::console::context::RequestContext;
use crate::console::error::ApiError;

pub(super) fn is_queue(report: &GroupReport) -> bool {
    report.kind == SHARE
}

/// The report on a group on which the user has the permission that a change needs.
pub(super) async fn report(
    cx: &RequestContext,
    operation: Operation,
    group: &str,
    set_aside: SetAsideList,
) -> Result<GroupReport, ApiError> {
    cx.access().group(operation, group).map_err(|_| ApiError::denied())?;
    let report = cx.collector.group_report_with(group, set_aside).await;
    report.map_err(|code| ApiError::of_group(group, code))
}

/// The fields `topic` and `partitions` of a form, such as `0, 2`; `None` for all topics.
pub(super) fn scope(topic: &str, partitions: &str) -> Result<Option<Scope>, ApiError> {
    let invalid = |error: &str| ApiError::field("partitions", sentence(error));
    let list: Vec<_> = partitions.split([',', ' ']).filter(|it| !it.is_empty()).collect();
    if topic.is_empty() {
        return if list.is_empty() { Ok(None) } else { Err(invalid("choose a topic first")) };
    }
    if list.len() > PARTITIONS_MAX {
        return Err(invalid(&format!("list at most {PARTITIONS_MAX} partitions")));
    }
    let partitions = if list.is_empty() {
        None
    } else {
        let parsed = format!(":{}", list.join(",")).parse::<Scope>();
        parsed.map_err(|error| invalid(&error))?.partitions
    };
    Ok(Some(Scope { topic: topic.to_owned(), partitions }))
}

/// The partitions of a scope, in order. The user must have the permission to read them.
pub(super) fn partitions(
    cx: &RequestContext,
    scope: &Scope,
) -> Result<Vec<PartitionIndex>, ApiError> {
    let name = scope.topic.as_str();
    cx.require(Operation::Read, Resource::Topic(name.into()))?;
    let missing =
        || ApiError::field("topic", format!("The topic {} does not exist.", excerpt(name)));
    let count = cx.access().metadata().visible_topic(name).ok_or_else(missing)?.partitions.len();
    let all: Vec<_> = (0..count as i32).map(PartitionIndex).collect();
    let mut selected = Partitions::new();
    let result = scope.select(&all, &mut selected);
    result.map_err(|error| ApiError::field("partitions", format!("The partition {error}.")))?;
    Ok(selected.into_values().flatten().collect())
}

/// `--topic orders:0,2`.
pub(super) fn topic_option(scope: &Scope) -> String {
    let Some(partitions) = &scope.partitions else { return option("topic", &scope.topic) };
    let partitions: Vec<_> = partitions.iter().map(ToString::to_string).collect();
    option("topic", &format!("{}:{}", scope.topic, partitions.join(",")))
}

/// `vltava group VERB OPTIONS GROUP`.
pub(super) fn command(cx: &RequestContext, verb: &str, options: &[String], group: &str) -> String {
    let start = [cx.commands().plain(&format!("group {verb}"))];
    [&start[..], options, &[argument(group)]].concat().join(" ")
}

/// Applies a change through the group's coordinator.
pub(super) async fn apply(
    cx: &RequestContext,
    group: &str,
    change: GroupChange,
) -> Result<(), ApiError> {
    let Err(code) = cx.access().change_group(group, change).await else { return Ok(()) };
    Err(match code {
        ErrorCode::GroupIdNotFound => ApiError::missing("group", group),
        ErrorCode::NonEmptyGroup | ErrorCode::UnknownMemberId => in_use(),
        PROTECTED_ERROR => {
            ApiError::Conflict(format!("The cluster is being restored, or {PROTECTED_REASON}."))
        }
        code => ApiError::of_coordinator(code),
    })
}

pub(super) fn in_use() -> ApiError {
    let error = "The group is in use: stop its members, or pause its pipeline if it has one.";
    ApiError::Conflict(error.to_owned())
}
