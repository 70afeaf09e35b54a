//! Keeps the points in the data directory, so that charts survive a restart.
//!
//! ```text
//! charts/TIER-SLOT    crc32 u32 | start i64 | point
//! ```
//!
//! A point replaces the expired one in its slot, so the number of files is fixed. They are not synced: a
//! file that a crash has damaged fails its checksum, and is a gap.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::point::Point;
use super::store::{Stored, TIERS};

const DIRECTORY: &str = "charts";

/// The files of a store.
pub(super) struct Files {
    dir: PathBuf,
    /// The last write has failed, and that is logged.
    pub(super) is_failing: bool,
}

impl Files {
    pub(super) fn new(data_dir: &Path) -> Self {
        Self { dir: data_dir.join(DIRECTORY), is_failing: false }
    }

    /// All intact points. Some may have expired.
    pub(super) fn load(&self) -> Vec<Stored> {
        let slots = TIERS.iter().enumerate();
        let slots = slots.flat_map(|(tier, size)| (0..size.points).map(move |slot| (tier, slot)));
        let load = |(tier, slot)| decode(tier, &std::fs::read(self.path(tier, slot)).ok()?);
        slots.filter_map(load).collect()
    }

    /// Writes points. If that fails, they are only in memory.
    pub(super) fn save(&mut self, points: &[Stored]) {
        let result = points.iter().try_for_each(|point| self.write(point));
        let was_failing = std::mem::replace(&mut self.is_failing, result.is_err());
        if let Err(error) = result
            && !was_failing
        {
            tracing::warn!(%error, dir = %self.dir.display(), "cannot save the charts");
        }
    }

    #[allow(clippy::disallowed_methods, reason = "these files may be lost, unlike those of a log")]
    fn write(&self, Stored { tier, at_ms, point }: &Stored) -> io::Result<()> {
        // Never the data directory itself, which may have been removed after a shutdown.
        if !self.dir.is_dir() {
            std::fs::create_dir(&self.dir)?;
        }
        let mut body = at_ms.to_le_bytes().to_vec();
        point.encode(&mut body);
        let size = TIERS[*tier];
        let path = self.path(*tier, at_ms.div_euclid(size.step_ms).rem_euclid(size.points));
        std::fs::write(path, [&crc32fast::hash(&body).to_le_bytes()[..], &body].concat())
    }

    fn path(&self, tier: usize, slot: i64) -> PathBuf {
        self.dir.join(format!("{tier}-{slot}"))
    }
}

fn decode(tier: usize, bytes: &[u8]) -> Option<Stored> {
    let (crc, body) = bytes.split_first_chunk()?;
    if u32::from_le_bytes(*crc) != crc32fast::hash(body) {
        return None;
    }
    let (at_ms, point) = body.split_first_chunk()?;
    Some(Stored { tier, at_ms: i64::from_le_bytes(*at_ms), point: Arc::new(Point::decode(point)?) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collect::series::point::Values;

    #[test]
    #[allow(clippy::disallowed_methods, reason = "it damages a file")]
    fn damaged_file_loses_only_its_point() {
        let dir = tempfile::tempdir().unwrap();
        let mut files = Files::new(dir.path());
        let point = Arc::new(Point::new(Vec::new(), Values::UNKNOWN));
        let stored = |at_ms| Stored { tier: 0, at_ms, point: point.clone() };
        files.save(&[stored(0), stored(10_000)]);
        let intact = std::fs::read(files.path(0, 0)).unwrap();
        for at in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[at] ^= 1;
            for damaged in [&flipped[..], &intact[..at]] {
                std::fs::write(files.path(0, 0), damaged).unwrap();
                let loaded: Vec<_> = files.load().iter().map(|it| it.at_ms).collect();
                assert_eq!(loaded, [10_000], "byte {at}");
            }
        }
    }
}
