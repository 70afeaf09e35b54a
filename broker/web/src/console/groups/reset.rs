//! Changes where a group continues, by the rules of [`vltava_client::group::reset`].
//!
//! ```text
//! GET  /groups/NAME/reset?to=latest ──> a plan, with the new offset of each partition
//! POST /changes/reset-offsets          the plan as the change: first its preview, then confirmed
//! ```
//!
//! **Invariant:** the offsets of the plan are applied, and no others. They are looked up once, because
//! producers move the end of a log, and members the committed offsets, while the user reads the preview.
//! A plan is not trusted: it needs the same permissions as any commit, and its offsets must be inside their
//! logs.

use std::collections::{BTreeMap, HashMap};

use axum::Json;
use axum::extract::{Path, Query};
use serde::{Deserialize, Serialize};
use vltava_access::group_changes::{GroupChange, TopicOffsets};
use vltava_client::group::reset::{LogBounds, SHARE_GROUP_WARNING, Target};
use vltava_coordinator::group::pipelines::{PROTECTED_REASON, is_own_repartition};
use vltava_findings::group_report::GroupReport;
use vltava_findings::text::{excerpt, plural, sentence};
use vltava_metadata::security::{Operation, Resource};
use vltava_metadata::time;
use vltava_monitor::collect::log_bounds::{Bounds, PARTITIONS_MAX, Place};
use vltava_monitor::collect::queries::SetAsideList;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp};

use super::target::{self, is_queue};
use crate::console::change::{Change, Effect, Preview};
use crate::console::context::RequestContext;
use crate::console::error::ApiError;

/// A plan returns in the body of a request, which the admin listener limits to 128 KiB.
const PLAN_BYTES_MAX: usize = 120 << 10;

/// What the user has typed. All fields are text, so that an error can name the invalid one.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ResetForm {
    /// Empty for all partitions that have offsets.
    topic: String,
    /// Such as `0,2`; empty for all.
    partitions: String,
    /// `earliest`, `latest`, or the name of one of the following fields.
    to: String,
    time: String,
    offset: String,
    shift: String,
}

/// The plan of a reset, and the change that applies it.
#[derive(Serialize, Deserialize)]
pub(super) struct ResetOffsets {
    group: String,
    is_queue: bool,
    form: ResetForm,
    /// By topic and partition.
    offsets: Vec<Planned>,
}

#[derive(Serialize, Deserialize)]
struct Planned {
    topic: String,
    partition: PartitionIndex,
    /// As text: clients can commit numbers that JavaScript would round.
    before: Option<String>,
    after: Offset,
    /// The records between the two offsets that are still in the log; negative if they are read again.
    skipped: Option<i64>,
    /// Why the offset is not the requested one.
    note: String,
}

/// `GET /groups/NAME/reset`: looks up the new offsets. Changes nothing.
pub(super) async fn plan(
    cx: RequestContext,
    Path(group): Path<String>,
    Query(form): Query<ResetForm>,
) -> Result<Json<ResetOffsets>, ApiError> {
    let report = target::report(&cx, Operation::Read, &group, SetAsideList::Short).await?;
    let wanted = form.target()?.0;
    let committed = committed(&report);
    let places: Vec<Place> = match target::scope(&form.topic, &form.partitions)? {
        Some(scope) => {
            let partitions = target::partitions(&cx, &scope)?.into_iter();
            partitions.map(|index| (scope.topic.clone(), index)).collect()
        }
        None => committed.keys().cloned().collect(),
    };
    let time = if let Target::Time(time) = wanted { Some(time) } else { None };
    let logs = logs(&cx, &places, time).await?;
    let mut offsets = Vec::with_capacity(places.len());
    for (place, bounds) in places.into_iter().zip(logs) {
        let before = committed.get(&place).copied();
        let (topic, partition) = place;
        let log = LogBounds {
            start: bounds.start,
            end: bounds.last_stable_offset,
            at_time: bounds.at_time,
        };
        let Some((after, note)) = wanted.resolve(before, log) else {
            let error = format!("The group has no offset to shift in {topic}-{partition}.");
            return Err(ApiError::field("shift", error));
        };
        let skipped = before.map(|it| after - it.max(bounds.start).min(bounds.high_watermark));
        let before = before.map(|before| before.to_string());
        offsets.push(Planned { topic, partition, before, after, skipped, note });
    }
    let plan = ResetOffsets { group, is_queue: is_queue(&report), form, offsets };
    if serde_json::to_vec(&plan).is_ok_and(|json| json.len() > PLAN_BYTES_MAX) {
        return Err(too_many());
    }
    Ok(Json(plan))
}

fn too_many() -> ApiError {
    ApiError::field(
        "topic",
        "Too many partitions are selected. Choose fewer, or use the command line.",
    )
}

impl Change for ResetOffsets {
    async fn preview(&self, cx: &RequestContext) -> Result<Preview, ApiError> {
        let report = target::report(cx, Operation::Read, &self.group, SetAsideList::Short).await?;
        let scope = target::scope(&self.form.topic, &self.form.partitions)?;
        let scope = scope.as_ref().map_or_else(|| "--all-topics".to_owned(), target::topic_option);
        let options = [scope, self.form.target()?.1, "--execute".to_owned()];
        self.check(cx, &report).await?;
        Ok(Preview {
            effects: self.offsets.iter().map(Planned::effect).collect(),
            warnings: self.warnings(&report),
            command: target::command(cx, "reset-offsets", &options, &self.group),
            confirm_name: Some(self.group.clone()),
        })
    }

    async fn apply(&self, cx: &RequestContext) -> Result<(), ApiError> {
        let mut offsets = TopicOffsets::new();
        for Planned { topic, partition, after, .. } in &self.offsets {
            offsets.entry(topic.clone()).or_default().push((*partition, *after));
        }
        let change = if self.is_queue { GroupChange::ResetShareGroup } else { GroupChange::Reset };
        target::apply(cx, &self.group, change(offsets)).await
    }

    fn topics(&self) -> Vec<&str> {
        self.offsets.iter().map(|it| it.topic.as_str()).collect()
    }
}

impl ResetOffsets {
    /// Checks that the plan is still valid.
    async fn check(&self, cx: &RequestContext, report: &GroupReport) -> Result<(), ApiError> {
        let outdated = |reason: &str| ApiError::Conflict(format!("{reason} Nothing was applied."));
        let places: Vec<Place> =
            self.offsets.iter().map(|it| (it.topic.clone(), it.partition)).collect();
        if !places.is_sorted_by(|a, b| a < b) {
            return Err(ApiError::BadRequest(
                "A plan must list each partition once, in order.".to_owned(),
            ));
        }
        if self.is_queue != is_queue(report) {
            return Err(outdated("The group has another type now."));
        }
        let logs = logs(cx, &places, None).await?;
        let committed = committed(report);
        let mut is_back = false;
        for ((planned, place), log) in self.offsets.iter().zip(&places).zip(logs) {
            let name = planned.name();
            let current = committed.get(place);
            // Consumers would continue where `auto.offset.reset` says, which may skip everything.
            if !(log.start..=log.last_stable_offset).contains(&planned.after) {
                let after = planned.after;
                return Err(outdated(&format!("The offset {after} is no longer in {name}.")));
            }
            // Members commit until the reset restarts them.
            if report.members.is_empty() && current.map(ToString::to_string) != planned.before {
                return Err(outdated(&format!("The offset of the group in {name} has changed.")));
            }
            is_back |= current.is_some_and(|current| planned.after < *current);
        }
        // The coordinator checks this too, but not for a preview, and not if it runs a release before 1.2.
        let is_protected =
            committed.keys().any(|(topic, _)| is_own_repartition(&self.group, topic));
        if is_back && is_protected && !self.is_queue {
            return Err(ApiError::Conflict(sentence(PROTECTED_REASON)));
        }
        Ok(())
    }

    fn warnings(&self, report: &GroupReport) -> Vec<String> {
        let sum = |sign: i64| {
            let moves = self.offsets.iter().filter_map(|it| it.skipped);
            moves.map(|it| it.saturating_mul(sign).max(0)).fold(0, i64::saturating_add)
        };
        let mut warnings = Vec::new();
        if sum(1) > 0 {
            warnings.push(format!("The group skips {}.", plural(sum(1), "record")));
        }
        if sum(-1) > 0 {
            warnings.push(format!("The group reads {} again.", plural(sum(-1), "record")));
        }
        if self.is_queue {
            warnings.push(sentence(SHARE_GROUP_WARNING));
        }
        if !report.members.is_empty() {
            warnings.push(format!(
                "The group has {}. The new offsets replace whatever is committed after this preview.",
                plural(report.members.len(), "member")
            ));
        }
        warnings
    }
}

impl Planned {
    fn name(&self) -> String {
        format!("{}-{}", self.topic, self.partition)
    }

    fn effect(&self) -> Effect {
        let moved = self.skipped.map(|skipped| match skipped {
            0 => "no records skipped".to_owned(),
            1.. => format!("{} skipped", plural(skipped, "record")),
            _ => format!("{} read again", plural(skipped.unsigned_abs(), "record")),
        });
        let note = (!self.note.is_empty()).then(|| excerpt(&self.note));
        let remarks: Vec<_> = moved.into_iter().chain(note).collect();
        let after = match &remarks[..] {
            [] => self.after.to_string(),
            remarks => format!("{} ({})", self.after, remarks.join("; ")),
        };
        Effect {
            subject: self.name(),
            before: self.before.as_deref().map(excerpt),
            after: Some(after),
        }
    }
}

impl ResetForm {
    /// The target, and the option of the command for it.
    fn target(&self) -> Result<(Target, String), ApiError> {
        Ok(match self.to.as_str() {
            "earliest" => (Target::Earliest, "--to-earliest".to_owned()),
            "latest" => (Target::Latest, "--to-latest".to_owned()),
            "time" => {
                let at = time::datetime(self.time.trim()).ok().filter(|at| at.0 >= 0);
                let error = "Enter a time after 1970, such as 2026-11-24T18:30:00.";
                let at = at.ok_or_else(|| ApiError::field("time", error))?;
                (Target::Time(at), format!("--to-datetime {}", time::show(at)))
            }
            "offset" => {
                let offset = self.offset.trim().parse::<i64>().ok().filter(|offset| *offset >= 0);
                let error = "Enter a whole number that is not negative.";
                let offset = offset.ok_or_else(|| ApiError::field("offset", error))?;
                (Target::Offset(offset), format!("--to-offset {offset}"))
            }
            "shift" => {
                let error = "Enter a whole number. A negative one moves back.";
                let shift =
                    self.shift.trim().parse().map_err(|_| ApiError::field("shift", error))?;
                (Target::Shift(shift), format!("--shift-by {shift}"))
            }
            _ => {
                return Err(ApiError::field(
                    "to",
                    "Choose earliest, latest, time, offset or shift.",
                ));
            }
        })
    }
}

/// The committed offsets; for a queue, the first offsets that are not done.
fn committed(report: &GroupReport) -> BTreeMap<Place, Offset> {
    let offsets = report.offsets.iter().map(|it| (&it.topic, it.partition, it.offset));
    let shared = report.shared.iter().map(|it| (&it.topic, it.partition, it.start));
    let all = offsets.chain(shared);
    all.map(|(topic, index, at)| ((topic.clone(), PartitionIndex(index)), Offset(at))).collect()
}

/// The bounds of these partitions, in their order. Fails unless the user may read all, and all are available.
async fn logs(
    cx: &RequestContext,
    places: &[Place],
    time: Option<Timestamp>,
) -> Result<Vec<Bounds>, ApiError> {
    if places.is_empty() {
        return Err(ApiError::field("topic", "The group has no offsets yet. Choose a topic."));
    }
    if places.len() > PARTITIONS_MAX {
        return Err(too_many());
    }
    for (topic, index) in places {
        cx.require(Operation::Read, Resource::Topic(topic.as_str().into()))?;
        if cx
            .access()
            .metadata()
            .visible_topic(topic)
            .is_none_or(|it| it.partition(*index).is_none())
        {
            return Err(ApiError::missing("partition", &format!("{topic}-{index}")));
        }
    }
    let found: HashMap<Place, Bounds> = cx.collector.log_bounds(places.to_vec(), time).await;
    let hint = time.map_or("", |_| " If its records are in the object store, try again.");
    let bounds = places.iter().map(|place| {
        let (topic, index) = place;
        let error = || {
            ApiError::Unavailable(format!("The partition {topic}-{index} is unavailable.{hint}"))
        };
        found.get(place).copied().ok_or_else(error)
    });
    bounds.collect()
}
