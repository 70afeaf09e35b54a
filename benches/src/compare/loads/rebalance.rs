//! Rebalances: the time until a group has given a new member its partitions, with librdkafka.

use std::thread;
use std::time::{Duration, Instant};

use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;

use super::Cx;
use crate::compare::metric::{Metric, Sample};
use crate::compare::target::Target;
use crate::error::{BenchError, foreign};

const PARTITIONS: usize = 500;
const MEMBERS: usize = 50;
/// How often the last member leaves and returns. The median counts.
const ROUNDS: usize = 5;
/// The time without a change before each round, if the group is to be quiet. Vltava's members send heartbeats
/// more often for 30 s after a change. The rounds are spread over the usual interval of 5 s.
const QUIET_MS: [u64; 3] = [31_000, 32_700, 34_300];
const TIMEOUT: Duration = Duration::from_mins(2);
/// The interval at which all members are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The protocol of the group, and whether the changes follow each other.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Rebalance {
    Classic,
    /// KIP-848.
    Consumer,
    /// KIP-848, in a group that has not changed for a while.
    QuietConsumer,
}

impl Rebalance {
    /// Runs it once.
    pub(crate) fn run(self, cx: &Cx<'_>, target: &Target) -> Result<Vec<Sample>, BenchError> {
        let mut client = target.client()?;
        let topic = cx.topic();
        client.create_ready_topic(&topic, PARTITIONS as i32)?;
        let join = || self.join(target, &topic);
        let mut members = (1..MEMBERS).map(|_| join()).collect::<Result<Vec<_>, _>>()?;
        settle(&members)?;
        let mut times = Vec::new();
        for &quiet_ms in self.rounds() {
            thread::sleep(Duration::from_millis(quiet_ms));
            let begun = Instant::now();
            members.push(join()?);
            settle(&members)?;
            times.push(begun.elapsed());
            // The member announces that it leaves. That may wait for the others, which must be polled
            // meanwhile.
            let last = members.pop();
            let leaving = thread::spawn(move || drop(last));
            settle(&members)?;
            leaving.join().expect("a consumer is closed");
        }
        thread::scope(|scope| {
            for member in members {
                scope.spawn(move || drop(member));
            }
        });
        client.delete_topic(&topic)?;
        times.sort_unstable();
        Ok(vec![Sample(Metric::Rebalanced, times[times.len() / 2].as_secs_f64() * 1e3)])
    }

    /// The pause before each round, in milliseconds.
    fn rounds(self) -> &'static [u64] {
        match self {
            Self::Classic | Self::Consumer => &[0; ROUNDS],
            Self::QuietConsumer => &QUIET_MS,
        }
    }

    fn join(self, target: &Target, topic: &str) -> Result<BaseConsumer, BenchError> {
        let protocol = match self {
            Self::Classic => "classic",
            Self::Consumer | Self::QuietConsumer => "consumer",
        };
        let consumer: BaseConsumer = ClientConfig::new()
            .set("bootstrap.servers", target.bootstrap())
            .set("group.id", topic)
            .set("group.protocol", protocol)
            .set("enable.auto.commit", "false")
            .create()
            .map_err(foreign::<KafkaError>("creating a consumer"))?;
        consumer.subscribe(&[topic]).map_err(foreign::<KafkaError>("subscribing"))?;
        Ok(consumer)
    }
}

/// Waits until the members have all partitions, and each has some.
fn settle(members: &[BaseConsumer]) -> Result<(), BenchError> {
    let end = Instant::now() + TIMEOUT;
    loop {
        let mut assigned = 0;
        let mut is_everyone = true;
        for member in members {
            // Takes part in the rebalance. There are no records.
            drop(member.poll(Duration::ZERO));
            let own = member.assignment().map_err(foreign::<KafkaError>("an assignment"))?.count();
            assigned += own;
            is_everyone &= own > 0;
        }
        if is_everyone && assigned == PARTITIONS {
            return Ok(());
        }
        if Instant::now() > end {
            return Err(BenchError::TooLong("a rebalance"));
        }
        thread::sleep(POLL_INTERVAL);
    }
}
