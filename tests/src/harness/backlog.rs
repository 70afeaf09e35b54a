//! Records that are written while a node is down, so that it has to catch up.

use std::time::Duration;

use super::{Cluster, RawBatch, RawClient, Tested, now_ms, requests, within};

/// The size of the only record of each batch, in bytes.
const RECORD_BYTES: usize = 400_000;
/// Gigabytes take minutes without optimization, on a busy machine.
const CATCH_UP_DEADLINE: Duration = Duration::from_mins(5);
/// The most connections to leaders for the backlog of one partition.
const ATTEMPTS_MAX: usize = 10;

/// The records that were written to the partitions of a topic.
#[derive(Debug)]
pub struct Backlog {
    pub topic: String,
    /// The offset of the last record, by partition.
    last_offsets: Vec<i64>,
}

impl Backlog {
    /// Writes at least `bytes` to each partition. A batch is repeated if its leader changes.
    pub fn write(cluster: &Cluster, topic: &str, partitions: i32, bytes: usize) -> Tested<Self> {
        let batch = RawBatch::of_size(RECORD_BYTES, now_ms()).encode();
        let fill = |partition| {
            let request = requests::produce_request(topic, partition, -1, batch.clone());
            let mut left = bytes.div_ceil(RECORD_BYTES);
            let mut last_offset = -1;
            let mut failure = String::new();
            for _ in 0..ATTEMPTS_MAX {
                let mut leader = requests::leader(&cluster.bootstrap(), topic, partition)?;
                while left > 0 {
                    let response = leader.call(requests::PRODUCE_VERSION, &request)?;
                    let result = &response.responses[0].partition_responses[0];
                    if result.error_code != 0 {
                        failure = format!("{topic} [{partition}]: error {}", result.error_code);
                        break;
                    }
                    left -= 1;
                    last_offset = result.base_offset;
                }
                if left == 0 {
                    return Ok(last_offset);
                }
            }
            Err(failure.into())
        };
        let last_offsets = (0..partitions).map(fill).collect::<Tested<_>>()?;
        Ok(Self { topic: topic.to_owned(), last_offsets })
    }

    /// Waits until the node at `address` serves the last record of each partition from its own replica.
    pub fn await_on(&self, address: &str) -> Tested {
        let mut client = RawClient::connect(address)?;
        for (partition, offset) in (0..).zip(&self.last_offsets) {
            let mut request = requests::fetch_request(&self.topic, *offset);
            request.topics[0].partitions[0].partition = partition;
            let what = format!("{address} has offset {offset} of {} [{partition}]", self.topic);
            within(CATCH_UP_DEADLINE, &what, || {
                let records = requests::fetch_with(&mut client, &request)?.records;
                Ok(records.filter(|records| !records.is_empty()))
            })?;
        }
        Ok(())
    }
}
