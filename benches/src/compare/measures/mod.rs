//! What a broker needs without a load, with one file for each measurement. They run one after another in one
//! [`Life`], since a broker with a thousand partitions is expensive to set up.

use bytes::Bytes;
use vltava_benches::fixtures;
use vltava_protocol::record::compression::Codec;

use super::loads::Cx;
use super::metric::Sample;
use super::target::{Kind, Target};
use crate::error::BenchError;

mod cold_start;
mod compaction;
mod creation;
mod idle;
mod recovery;
mod restore;

pub(crate) use compaction::Compaction;
pub(crate) use restore::Restore;

/// A measurement that needs a broker of its own.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Alone {
    Life(Life),
    Compaction(Compaction),
    Restore(Restore),
}

impl Alone {
    /// Runs it once.
    pub(crate) fn run(&self, cx: &Cx<'_>, kind: Kind) -> Result<Vec<Sample>, BenchError> {
        match self {
            Self::Life(life) => life.run(cx, kind),
            Self::Compaction(compaction) => compaction.run(cx, kind),
            Self::Restore(restore) => restore.run(cx, kind),
        }
    }
}

/// A broker that starts on an empty directory, gets partitions, is idle, crashes and recovers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Life {
    /// The number of topics with one partition. They are created one after another, and this time is
    /// measured.
    pub(crate) topics: u32,
    /// The number of topics with a thousand partitions.
    pub(crate) wide_topics: u32,
    /// Whether it crashes and recovers at the end.
    pub(crate) recovers: bool,
}

impl Life {
    /// Runs it once.
    fn run(&self, cx: &Cx<'_>, kind: Kind) -> Result<Vec<Sample>, BenchError> {
        let (mut target, first) = cold_start::measure(cx, kind)?;
        let mut samples = vec![first];
        if self.topics > 0 {
            samples.push(creation::measure(&target, self.topics)?);
        }
        for number in 0..self.wide_topics {
            target.client()?.create_ready_topic(&format!("wide-{number}"), WIDE_PARTITIONS)?;
        }
        samples.extend(idle::measure(cx, &target)?);
        if self.recovers {
            samples.push(recovery::measure(&mut target)?);
        }
        Ok(samples)
    }
}

/// The number of partitions of a wide topic.
const WIDE_PARTITIONS: i32 = 1000;
/// The topic of the first record.
const FIRST_TOPIC: &str = "first";

fn one_record() -> Bytes {
    fixtures::batch(256, Codec::None).bytes
}

/// Retries to produce until the broker acknowledges it.
fn first_acknowledged(target: &Target) -> Result<(), BenchError> {
    let batch = one_record();
    let mut client = crate::client::until_served(|| target.client())?;
    crate::client::until_served(|| client.produce(FIRST_TOPIC, &batch))
}
