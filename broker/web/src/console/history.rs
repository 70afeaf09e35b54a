//! The page *History*: what was wrong during a time, what was changed, and which groups were late.

use std::collections::HashMap;
use std::ops::Range;

use axum::extract::Query;
use axum::{Json, Router};
use serde::Serialize;
use vltava_monitor::collect::history::{Event, HISTORY_MS, HistoryPart, LateGroups, open_findings};
use vltava_monitor::collect::queries;

use super::context::{ConsoleState, RequestContext};
use super::error::ApiError;
use super::range::RangeParams;
use crate::http::routing::get;

const MINUTE_MS: i64 = 60_000;
const RANGE_DEFAULT_MS: i64 = 24 * 60 * MINUTE_MS;
/// About the most points of a late group.
const POINTS_MAX: i64 = 180;
/// Groups that are shown, those with the greatest lags.
const GROUPS_MAX: usize = 6;
/// Events that are shown, the newest ones.
const EVENTS_MAX: usize = 500;

/// `GET /console/api/history`, with [`RangeParams`].
#[derive(Debug, Serialize)]
struct History {
    from_ms: i64,
    to_ms: i64,
    /// Findings that were open at the end, the most urgent first.
    open: Vec<Event>,
    /// What happened during the time, the newest first, and how many older events are left out.
    events: Vec<Event>,
    more_events: usize,
    late: Late,
    unanswered: Vec<i32>,
}

/// The groups that were late, and how many others were.
#[derive(Debug, Serialize)]
struct Late {
    /// The start of the first point, and the length of each.
    start_ms: i64,
    step_ms: i64,
    groups: Vec<LateGroup>,
    more_groups: usize,
}

#[derive(Debug, Serialize)]
struct LateGroup {
    name: String,
    /// The greatest lag in each point; `null` where it was not found to be late.
    lags_ms: Vec<Option<i64>>,
}

pub(super) fn routes() -> Router<ConsoleState> {
    Router::new().route("/history", get(history))
}

async fn history(
    cx: RequestContext,
    Query(range): Query<RangeParams>,
) -> Result<Json<History>, ApiError> {
    let time_ms = range.resolve(cx.access().clock().now().0, RANGE_DEFAULT_MS)?;
    let (from_ms, to_ms) = (time_ms.start, time_ms.end);
    // A finding may have opened long before.
    let query =
        queries::History { events: to_ms - HISTORY_MS..=to_ms, late: from_ms - MINUTE_MS..=to_ms };
    let responses = cx.collector.query_all(query).await;
    let unanswered = responses.missing();
    let HistoryPart { mut events, late, .. } = HistoryPart::merge(responses.parts);
    let open = open_findings(&events);
    events.retain(|event| event.at_ms >= from_ms);
    let more_events = events.len().saturating_sub(EVENTS_MAX);
    events.truncate(EVENTS_MAX);
    let late = Late::of(&late, &time_ms);
    Ok(Json(History { from_ms, to_ms, open, events, more_events, late, unanswered }))
}

impl Late {
    fn of(minutes: &[LateGroups], time_ms: &Range<i64>) -> Self {
        let step_ms =
            ((time_ms.end - time_ms.start - 1) / (POINTS_MAX * MINUTE_MS) + 1) * MINUTE_MS;
        // Whole points, so that they do not change as time passes.
        let start_ms = time_ms.start.div_euclid(step_ms) * step_ms;
        let points = ((time_ms.end - 1 - start_ms) / step_ms + 1) as usize;
        let mut groups: HashMap<&str, Vec<Option<i64>>> = HashMap::new();
        for minute in minutes.iter().filter(|it| (start_ms..time_ms.end).contains(&it.at_ms)) {
            let at = ((minute.at_ms - start_ms) / step_ms) as usize;
            for (name, lag_ms) in &minute.lags_ms {
                let most = &mut groups.entry(name).or_insert_with(|| vec![None; points])[at];
                *most = Some(*lag_ms).max(*most);
            }
        }
        let group = |(name, lags_ms): (&str, _)| LateGroup { name: name.to_owned(), lags_ms };
        let mut groups: Vec<_> = groups.into_iter().map(group).collect();
        let peak = |group: &LateGroup| group.lags_ms.iter().max().copied();
        groups.sort_unstable_by(|a, b| (peak(b), &a.name).cmp(&(peak(a), &b.name)));
        let more_groups = groups.len().saturating_sub(GROUPS_MAX);
        groups.truncate(GROUPS_MAX);
        Self { start_ms, step_ms, groups, more_groups }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_of_late_groups_get_finer_with_a_shorter_time() {
        let now_ms = 100 * RANGE_DEFAULT_MS + 7 * MINUTE_MS + 1;
        let minutes = [(0, 20), (1, 50), (3, 10), (15, 30), (2_000, 9)].map(|(back, lag_ms)| {
            let lags_ms = [("mailer".to_owned(), lag_ms)].into();
            LateGroups { at_ms: now_ms - 1 - back * MINUTE_MS, lags_ms }
        });
        let day = Late::of(&minutes, &(now_ms - RANGE_DEFAULT_MS..now_ms));
        assert_eq!(day.step_ms, 8 * MINUTE_MS);
        assert_eq!(day.groups[0].lags_ms[178..], [None, Some(30), Some(50)]);
        let zoomed = Late::of(&minutes, &(now_ms - 3 * MINUTE_MS..now_ms));
        assert_eq!(zoomed.groups[0].lags_ms, [Some(10), None, Some(50), Some(20)]);
    }
}
