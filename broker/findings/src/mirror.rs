//! The progress of a running `vltava mirror` on the topics that it copies to this cluster. The mirror is an
//! ordinary client, so it stores its progress as the metadata of committed offsets.

use serde::{Deserialize, Serialize};

use crate::text::{duration, excerpt, plural};

/// The group of `vltava mirror`. It reads nothing, so it has no progress.
pub const GROUP: &str = "vltava-mirror";

/// The group in which a mirror saves how far it has copied each partition.
pub const CHECKPOINTS_GROUP: &str = "vltava-mirror/vltava-mirror/checkpoints";

/// The group in which a mirror records what it has committed for another group.
pub fn mirror_group_of(group: &str) -> String {
    format!("{GROUP}/{group}")
}

/// Whether a group belongs to a mirror.
pub fn is_of_mirror(group: &str) -> bool {
    group.strip_prefix(GROUP).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// A mirror reports every few seconds. After this long without a report, it counts as stopped.
const STOPPED_AFTER_MS: i64 = 30_000;

/// The metadata of the offset of partition 0 of each topic.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MirrorState {
    /// The brokers of the other cluster.
    pub from: String,
    /// The number of records of this topic that are not copied yet. `None` while that is not verified.
    pub behind: Option<i64>,
    /// The number of groups in the other cluster that read topics of this mirror.
    pub groups: usize,
    /// How many of them have read beyond the end of the copy.
    pub waiting: usize,
    /// How many of them have members or positions of their own here.
    pub switched: usize,
    /// The age of the positions of groups, if they are not current.
    pub positions_age_ms: Option<i64>,
    /// Why this topic, or a part of it, is not copied.
    pub problem: String,
}

/// The last report on a topic.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MirrorReport {
    pub state: MirrorState,
    /// The age of the report.
    pub age_ms: i64,
}

/// Sentences on the state of the mirror, and on whether clients can switch to this cluster.
pub fn explain(report: &MirrorReport) -> Vec<String> {
    let state = &report.state;
    let MirrorState { from, behind, groups, waiting, switched, .. } = state;
    let from = excerpt(from);
    if report.age_ms > STOPPED_AFTER_MS {
        let since = duration(report.age_ms);
        return vec![format!(
            "The mirror from {from} stopped {since} ago. If you have not moved all clients yet, start it again."
        )];
    }
    if !state.problem.is_empty() {
        return vec![format!("The mirror from {from} has a problem: {}.", state.problem)];
    }
    let records = |count: i64| plural(count, "record");
    let mut sentences = vec![match behind {
        None => format!("A mirror copies this topic from {from}. It is checking the copy."),
        Some(0) => format!("A mirror copies this topic from {from}. It is in sync."),
        Some(behind) => {
            format!("A mirror copies this topic from {from}. It is {} behind.", records(*behind))
        }
    }];
    let of_groups = |count: usize| plural(i64::try_from(count).unwrap_or(i64::MAX), "group");
    if let Some(age_ms) = state.positions_age_ms {
        let age = duration(age_ms);
        sentences.push(format!("Do not switch consumers yet: their positions here are {age} old."));
    } else if *waiting > 0 {
        sentences.push(format!(
            "Do not switch consumers yet: the copy has not reached the positions of {}.",
            of_groups(*waiting)
        ));
    } else if *groups > *switched {
        sentences.push(format!(
            "The positions of {} are here: consumers that switch continue where they were.",
            of_groups(*groups - *switched)
        ));
    }
    if *switched > 0 {
        sentences.push(format!("Already switched: {}.", of_groups(*switched)));
    }
    sentences
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_says_whether_consumers_can_switch() {
        let state = MirrorState {
            from: "kafka:9092".into(),
            behind: Some(1),
            groups: 3,
            waiting: 1,
            switched: 0,
            positions_age_ms: None,
            problem: String::new(),
        };
        let report =
            |state: &MirrorState, age_ms| explain(&MirrorReport { state: state.clone(), age_ms });
        assert_eq!(
            report(&state, 0),
            [
                "A mirror copies this topic from kafka:9092. It is 1 record behind.",
                "Do not switch consumers yet: the copy has not reached the positions of 1 group."
            ]
        );
        let state = MirrorState { behind: Some(0), waiting: 0, switched: 1, ..state };
        assert_eq!(
            report(&state, 0),
            [
                "A mirror copies this topic from kafka:9092. It is in sync.",
                "The positions of 2 groups are here: consumers that switch continue where they were.",
                "Already switched: 1 group."
            ]
        );
        let late = MirrorState { behind: None, positions_age_ms: Some(26_000), ..state.clone() };
        assert_eq!(
            report(&late, 0)[..2],
            [
                "A mirror copies this topic from kafka:9092. It is checking the copy.",
                "Do not switch consumers yet: their positions here are 26 s old."
            ]
        );
        let failing = MirrorState { problem: "orders-0: TIMED_OUT".into(), ..state.clone() };
        assert_eq!(
            report(&failing, 0),
            ["The mirror from kafka:9092 has a problem: orders-0: TIMED_OUT."]
        );
        assert_eq!(
            report(&state, 120_000),
            [
                "The mirror from kafka:9092 stopped 2 min ago. If you have not moved all clients yet, start it \
                 again."
            ]
        );
    }
}
