//! `SHOW TOPICS` and `SHOW PIPELINES`.

use serde::Serialize;
use vltava_sql::Catalog;
use vltava_sql::response::Summary;
use vltava_streams::PipelineReport;

use super::{Runner, row};
use crate::session::Stop;

impl Runner<'_> {
    pub(super) fn show_topics(&mut self) -> Result<(), Stop> {
        #[derive(Serialize)]
        struct Listed<'a> {
            topic: &'a str,
            /// None for a plain view.
            partitions: Option<i32>,
            kind: &'static str,
            #[serde(skip_serializing_if = "Option::is_none")]
            declared_as: Option<String>,
        }
        let listed = |topic: &String| {
            let Some(info) = self.topics.topic(topic) else {
                return row(&Listed { topic, partitions: None, kind: "view", declared_as: None });
            };
            let declared_as = self.topics.cluster.declared_name(topic);
            let kind = match self.topics.view_owning(topic) {
                Some(view) if view == *topic => "materialized view",
                _ if info.is_table || declared_as.is_some() => "table",
                _ => "stream",
            };
            row(&Listed { topic, partitions: Some(info.partitions), kind, declared_as })
        };
        let rows = self.session.prepare(|| {
            let mut names = [self.topics.topic_names(), self.topics.view_names()].concat();
            names.sort_unstable();
            names.iter().map(listed).collect()
        })?;
        self.send_rows(rows, Summary::default())
    }

    pub(super) fn show_pipelines(&mut self) -> Result<(), Stop> {
        #[derive(Serialize)]
        struct Listed<'a> {
            pipeline: &'a str,
            state: &'a str,
            lag: Option<i64>,
            /// None for a pipeline in Rust.
            owner: Option<&'a str>,
            reason: Option<String>,
        }
        let rows = self.reports(None)?.into_iter().map(|PipelineReport { status, .. }| {
            let stopped = status.tasks.iter().find_map(|task| task.stopped.clone());
            let waits = status.tasks.iter().find_map(|task| task.waits.as_ref());
            let waits = waits.filter(|_| status.state == "waiting").map(ToString::to_string);
            let error = status.tasks.iter().find_map(|task| task.error.clone());
            let warning = status.statement.as_ref().and_then(|it| it.warnings.first().cloned());
            let lag: i64 = status.tasks.iter().map(|task| task.lag).sum();
            // A stopped task may have read records whose results it cannot write.
            let is_lag_known = !status.is_lag_unknown() && (lag > 0 || stopped.is_none());
            row(&Listed {
                pipeline: &status.name,
                state: &status.state,
                lag: is_lag_known.then_some(lag),
                owner: status.statement.as_ref().map(|statement| statement.owner.as_str()),
                reason: status.reason.clone().or(stopped).or(error).or(waits).or(warning),
            })
        });
        self.send_rows(rows.collect(), Summary::default())
    }
}
