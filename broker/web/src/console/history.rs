//! The page *History*: what was wrong at a time, what happened before, and which groups were late that day.

use std::collections::HashMap;
use std::ops::RangeInclusive;

use axum::extract::Query;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde::{Deserialize, Serialize};

use super::context::{ConsoleState, RequestContext};
use super::error::ApiError;
use crate::collect::history::{Event, HISTORY_MS, HistoryPart, LateGroups, open_findings};
use crate::collect::queries;

const HOUR_MS: i64 = 3_600_000;
/// The lags of a day are shown, with some time after the one that is asked for.
const DAY_MS: i64 = 24 * HOUR_MS;
const AFTERWARDS_MS: i64 = 6 * HOUR_MS;
/// Each point is the greatest lag of ten minutes.
const POINT_MS: i64 = HOUR_MS / 6;
const POINTS: usize = (DAY_MS / POINT_MS) as usize;
/// Groups that are shown, those with the greatest lags.
const GROUPS_MAX: usize = 10;
/// Events that are shown.
const EVENTS_MAX: usize = 200;

/// `history?at=`, in milliseconds since the Unix epoch; now if there is none.
#[derive(Debug, Deserialize)]
struct HistoryParams {
    at: Option<String>,
}

pub(super) fn routes() -> Router<ConsoleState> {
    Router::new().route("/history", get(history))
}

/// What was wrong at a time, and what happened before it.
async fn history(
    cx: RequestContext,
    Query(HistoryParams { at }): Query<HistoryParams>,
) -> Result<Response, ApiError> {
    let now_ms = cx.access().clock().now().0;
    let at_ms = match at.as_deref().filter(|at| !at.is_empty()).map(str::parse) {
        None => now_ms,
        // Not `clamp`, which panics if the clock is at the first days of 1970.
        Some(Ok(at)) => now_ms.min(at).max(HISTORY_MS),
        Some(Err(_)) => {
            let error = "`at` must be a time in milliseconds since the Unix epoch.";
            return Err(ApiError::BadRequest(error.to_owned()));
        }
    };
    let late = day_around(at_ms, now_ms);
    let query = queries::History { events: at_ms - HISTORY_MS..=at_ms, late: late.clone() };
    let responses = cx.collector.query_all(query).await;
    let missing = responses.missing();
    Ok(Json(History::new(HistoryPart::merge(responses.parts), &late, missing)).into_response())
}

/// `GET /console/api/history?at=`.
#[derive(Debug, Serialize)]
pub(super) struct History {
    /// Findings that were open, the most urgent first.
    open: Vec<Event>,
    /// What happened before, the newest first.
    events: Vec<Event>,
    /// When the lags begin, and the time of each point.
    from_ms: i64,
    point_ms: i64,
    late: Vec<LateGroup>,
    /// Nodes whose part is missing.
    unresponsive: Vec<i32>,
}

/// The lags of one group over the day; 0 where it was not late.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct LateGroup {
    name: String,
    lags_ms: Vec<i64>,
}

/// The day whose lags are shown with the time `at_ms`.
pub(super) fn day_around(at_ms: i64, now_ms: i64) -> RangeInclusive<i64> {
    // Whole points, so that they do not change as time passes.
    let end = at_ms.saturating_add(AFTERWARDS_MS).min(now_ms) / POINT_MS * POINT_MS + POINT_MS;
    end - DAY_MS..=end - 1
}

impl History {
    /// `all` is the merged history of all nodes.
    pub(super) fn new(all: HistoryPart, day: &RangeInclusive<i64>, unresponsive: Vec<i32>) -> Self {
        let HistoryPart { mut events, late: minutes } = all;
        let open = open_findings(&events);
        events.truncate(EVENTS_MAX);
        let late = late(&minutes, *day.start());
        Self { open, events, from_ms: *day.start(), point_ms: POINT_MS, late, unresponsive }
    }
}

fn late(minutes: &[LateGroups], from_ms: i64) -> Vec<LateGroup> {
    let mut groups: HashMap<&str, Vec<i64>> = HashMap::new();
    for minute in minutes {
        let Ok(at) = usize::try_from((minute.at_ms - from_ms).div_euclid(POINT_MS)) else {
            continue;
        };
        for (name, lag_ms) in &minute.lags_ms {
            let points = groups.entry(name).or_insert_with(|| vec![0; POINTS]);
            if let Some(most) = points.get_mut(at) {
                *most = (*most).max(*lag_ms);
            }
        }
    }
    let group = |(name, lags_ms): (&str, _)| LateGroup { name: name.to_owned(), lags_ms };
    let mut late: Vec<_> = groups.into_iter().map(group).collect();
    let peak = |group: &LateGroup| group.lags_ms.iter().max().copied();
    late.sort_unstable_by(|a, b| (peak(b), &a.name).cmp(&(peak(a), &b.name)));
    late.truncate(GROUPS_MAX);
    late
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_point_is_the_greatest_lag_of_ten_minutes() {
        let now = 100 * DAY_MS + 7 * 60_000;
        let day = day_around(now, now);
        assert!(day.contains(&now) && day.end() - now < POINT_MS);
        assert_eq!(
            *day_around(now - DAY_MS, now).end(),
            now - DAY_MS + AFTERWARDS_MS + 3 * 60_000 - 1
        );
        let minute = |back: i64, lag_ms| {
            let lags_ms = [("mailer".to_owned(), lag_ms)].into();
            LateGroups { at_ms: now - back * 60_000, lags_ms }
        };
        let late =
            late(&[minute(0, 20), minute(1, 50), minute(15, 30), minute(2_000, 9)], *day.start());
        assert_eq!(late.len(), 1);
        assert_eq!(late[0].lags_ms[POINTS - 3..], [0, 30, 50]);
    }
}
