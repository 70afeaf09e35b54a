//! Scenarios that are repeated with a fault at each disk operation.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

use vltava_storage::disk::sim::{Failed, Fault, FaultPlan};

use super::interpreter::Interpreter;
use crate::coverage::Coverage;

/// What happens at a disk operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DiskFault {
    /// The power fails.
    PowerCut,
    /// An I/O error: a write is complete but reported as failed; other operations have no effect.
    Io,
    /// A short write because the disk is full; other operations have no effect.
    Full,
    /// The disk is full for a while.
    FullForAWhile,
}

impl DiskFault {
    /// The faults of a scenario with this command.
    pub(super) fn all_of(command: &str) -> Option<&'static [Self]> {
        match command {
            "power-cut-anywhere" => Some(&[Self::PowerCut]),
            "disk-error-anywhere" => Some(&[Self::Io, Self::Full, Self::FullForAWhile]),
            _ => None,
        }
    }

    /// How the disk fails.
    pub(super) fn plan(self, op: u64) -> FaultPlan {
        match self {
            Self::PowerCut => FaultPlan::from(op, Fault::Io),
            Self::Io => FaultPlan { written: 256, ..FaultPlan::once(op, Fault::Io) },
            Self::Full => FaultPlan { written: 128, ..FaultPlan::once(op, Fault::Full) },
            Self::FullForAWhile => FaultPlan::full(op),
        }
    }
}

impl fmt::Display for DiskFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::PowerCut => "a power cut",
            Self::Io => "an I/O error",
            Self::Full => "a full disk once",
            Self::FullForAWhile => "a full disk for a while",
        })
    }
}

/// The possible consequences of a failed disk operation.
const CONSEQUENCES: [&str; 5] = [
    "disk poisoned by a failed sync",
    "flush round failed",
    "replica began again after a failed write",
    "replica could not be opened yet",
    "start failed, again later",
];

/// The combined results of all runs.
#[derive(Debug, Default)]
pub(super) struct Report {
    runs: u64,
    /// The failed operations, by the kind of file.
    failed: BTreeMap<&'static str, BTreeSet<&'static str>>,
    rejections: BTreeSet<String>,
    coverage: Coverage,
}

impl Report {
    /// Adds a run in which the fault occurred.
    pub(super) fn add(&mut self, interpreter: &Interpreter) {
        self.runs += 1;
        if let Some(Failed { what, path }) = interpreter.failed().first() {
            self.failed.entry(kind_of(path)).or_default().insert(what);
        }
        self.rejections.extend(interpreter.rejections().iter().cloned());
        self.coverage.add(&interpreter.coverage());
    }

    /// Rounds the count, because the exact one changes with every saved operation.
    pub(super) fn answers(&self) -> Vec<String> {
        let mut answers = vec![format!("ran more than {} times", self.runs / 100 * 100)];
        if !self.failed.is_empty() {
            for (kind, whats) in &self.failed {
                let whats: Vec<_> = whats.iter().copied().collect();
                answers.push(format!("failed, of {kind}: {}", whats.join(", ")));
            }
            answers.extend(
                self.rejections.iter().map(|rejection| format!("a client received: {rejection}")),
            );
            let hit = CONSEQUENCES.iter().filter(|what| self.coverage.count(what) > 0);
            answers.extend(hit.map(|what| format!("it led to: {what}")));
        }
        answers
    }
}

fn kind_of(path: &Path) -> &'static str {
    match path.extension().and_then(|extension| extension.to_str()) {
        Some("log") => "a segment",
        Some("index") => "an index",
        Some("producers") => "a producer snapshot",
        Some("wal") => "a write-ahead file",
        _ if path == Path::new("wal") => "the write-ahead set's directory",
        _ if path == Path::new("logs") => "the replicas' directory",
        _ if path.starts_with("logs") => "a replica's directory",
        _ => "the root",
    }
}
