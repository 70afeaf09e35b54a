//! Learns how long the members of a group let records wait before they commit progress.

/// The evidence from which the usual pause counts as known.
const EVIDENCE_MIN: u32 = 12;
/// The evidence of the time between two commits. A mere wait counts as 1: it may be short by chance, because
/// the record arrived just before a periodic commit.
const FULL_INTERVAL_EVIDENCE: u32 = 4;
/// A pause is remembered for at least this time, and at least `MEMORY_FACTOR` times its length.
const MEMORY_MS: i64 = 1_800_000;
const MEMORY_FACTOR: i64 = 4;

/// A pause that has ended with progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pause {
    pub(super) ms: i64,
    pub(super) kind: PauseKind,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PauseKind {
    /// From one commit to the next, while records waited.
    FullInterval,
    /// From the arrival of a record to its commit.
    Wait,
    /// A rebalance may have ended it early.
    Interrupted,
    /// It was reported as a stall.
    Reported,
}

/// The longest pauses of the current and the previous period.
#[derive(Debug, Default)]
pub(super) struct Pauses {
    evidence: u32,
    current_ms: i64,
    previous_ms: i64,
    period_began_at: Option<i64>,
    period_evidence: u32,
    /// The length and the end of the last reported pause. One incident must not hide the next, so it becomes
    /// usual only if it recurs.
    outlier: Option<(i64, i64)>,
}

impl Pauses {
    pub(super) fn add(&mut self, Pause { mut ms, kind }: Pause, now: i64) {
        let is_over = now - *self.period_began_at.get_or_insert(now) > memory_ms(self.current_ms);
        if is_over && self.period_evidence >= EVIDENCE_MIN {
            self.previous_ms = std::mem::take(&mut self.current_ms);
            self.period_began_at = Some(now);
            self.period_evidence = 0;
        }
        let evidence = match kind {
            PauseKind::FullInterval => FULL_INTERVAL_EVIDENCE,
            PauseKind::Wait => 1,
            PauseKind::Interrupted => 0,
            PauseKind::Reported => {
                // Members that stalled at the same time are one incident.
                let began_at = now - ms;
                let earlier = self.outlier.replace((ms, now)).filter(|(earlier_ms, ended_at)| {
                    (0..memory_ms(*earlier_ms)).contains(&(began_at - ended_at))
                });
                ms = earlier.map_or(0, |(earlier_ms, _)| earlier_ms.min(ms));
                0
            }
        };
        self.current_ms = self.current_ms.max(ms);
        self.evidence = self.evidence.saturating_add(evidence);
        self.period_evidence = self.period_evidence.saturating_add(evidence);
    }

    /// The longest usual pause; `None` until enough were observed.
    pub(super) fn usual_ms(&self, now: i64) -> Option<i64> {
        // If the group has become slower, its next pause is as long as the reported one.
        let outlier = self.outlier.filter(|(ms, ended_at)| now - ended_at < ms * 3 / 2);
        let longest = self.current_ms.max(self.previous_ms).max(outlier.map_or(0, |(ms, _)| ms));
        (self.evidence >= EVIDENCE_MIN).then_some(longest)
    }
}

fn memory_ms(pause_ms: i64) -> i64 {
    MEMORY_MS.max(MEMORY_FACTOR * pause_ms)
}
