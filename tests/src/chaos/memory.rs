//! Fails a round if the anonymous memory of a node has exceeded its `memory.bytes`.

use parking_lot::Mutex;

use crate::harness::{BrokerOptions, MemoryPeak, Tested};

/// The samples of all nodes of a round, including those of destroyed clusters.
#[derive(Default)]
pub(super) struct Memory(Mutex<Vec<Sampled>>);

struct Sampled {
    node: usize,
    limit_bytes: u64,
    peak: MemoryPeak,
}

impl Memory {
    /// Gives a node this `memory.bytes`, and samples all its later processes.
    pub(super) fn limit(&self, options: BrokerOptions, node: usize, bytes: u64) -> BrokerOptions {
        let peak = MemoryPeak::default();
        let options = options.set("memory.bytes", &bytes.to_string()).sample_memory(&peak);
        self.0.lock().push(Sampled { node, limit_bytes: bytes, peak });
        options
    }

    /// Checks all samples so far.
    pub(super) fn check(&self) -> Tested {
        for Sampled { node, limit_bytes, peak } in self.0.lock().iter() {
            let bytes = peak.bytes();
            if bytes > *limit_bytes {
                let message = format!("RssAnon was {bytes}, and memory.bytes is {limit_bytes}");
                return Err(format!("node {node} has used too much memory: {message}").into());
            }
        }
        Ok(())
    }

    /// Checks the samples for the last time, and prints the peaks.
    pub(super) fn finish(&self) -> Tested {
        let describe = |it: &Sampled| format!("node {}: {}", it.node, it.peak.bytes() >> 20);
        let peaks: Vec<_> = self.0.lock().iter().map(describe).collect();
        println!("        peaks of RssAnon in MiB: {}", peaks.join(", "));
        self.check()
    }
}
