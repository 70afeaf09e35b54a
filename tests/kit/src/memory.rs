//! The peak of a broker's anonymous memory. The kernel keeps only a peak that includes the mapped logs.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use super::{Process, Tested, child};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The highest `RssAnon` of all processes that were [started with it](crate::BrokerOptions::sample_memory).
/// Clones share the value.
#[derive(Clone, Debug, Default)]
pub struct MemoryPeak(Arc<AtomicU64>);

impl MemoryPeak {
    /// The highest sample in bytes, or 0 if there is none.
    pub fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Samples a process ten times a second, until it ends.
    pub(crate) fn follow(&self, process: &Process) -> Tested {
        // An open file never refers to a later process with the same id.
        let status = File::open(format!("/proc/{}/status", process.id()))?;
        let peak = Arc::clone(&self.0);
        thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(length) = status.read_at(&mut buffer, 0) {
                let text = String::from_utf8_lossy(&buffer[..length]);
                // A process that has ended keeps the file without this field, until its parent reaps it.
                if let Some(kibibytes) = child::number(&text, "RssAnon:") {
                    peak.fetch_max(kibibytes * 1024, Ordering::Relaxed);
                }
                thread::sleep(SAMPLE_INTERVAL);
            }
        });
        Ok(())
    }
}
