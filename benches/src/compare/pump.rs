//! Produces prepared batches through many connections at once. Each connection has a few requests in flight.
//! This is a closed loop that runs as fast as the broker responds.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use vltava_benches::fixtures::{self, Batch, PRODUCE_VERSION};
use vltava_protocol::messages::ProduceResponse;

use super::contents::Contents;
use super::wire::{Wire, wait};
use crate::client::{check, decode};
use crate::error::BenchError;

/// The timeout for a broker's response.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The position of a request's correlation id: after length, key and version.
const CORRELATION_ID: std::ops::Range<usize> = 8..12;

/// What is produced, and how.
#[derive(Debug)]
pub(crate) struct Pump<'a> {
    pub(crate) topic: &'a str,
    /// The number of its partitions. Each connection produces to all of them in turn.
    pub(crate) partitions: i32,
    /// `acks` on the wire.
    pub(crate) acks: i16,
    pub(crate) connections: usize,
    /// The number of requests in flight on each connection: `max.in.flight.requests.per.connection`.
    pub(crate) window: usize,
    /// The number of requests of all connections together. Each has one batch.
    pub(crate) requests: usize,
    /// The batches of the requests, in turn.
    pub(crate) batches: &'a [Batch],
}

impl Pump<'_> {
    /// Produces everything to the server at `address`. Returns what was produced.
    pub(crate) fn run(&self, address: SocketAddr) -> Result<Contents, BenchError> {
        let frames = self.frames();
        let mut wires = Vec::with_capacity(self.connections);
        for _ in 0..self.connections {
            wires.push(Wire::connect(address)?);
        }
        let mut in_flight: Vec<VecDeque<i32>> = vec![VecDeque::new(); self.connections];
        let mut contents = Contents::default();
        let (mut sent, mut received) = (0, 0);
        while received < self.requests {
            for (at, (wire, in_flight)) in wires.iter_mut().zip(&mut in_flight).enumerate() {
                while let Some(encoded) = wire.next()? {
                    acknowledged(encoded, in_flight.pop_front())?;
                    received += 1;
                }
                while in_flight.len() < self.window && sent < self.requests {
                    let (frame, batch) = &frames[(at + sent / self.connections) % frames.len()];
                    let correlation_id = sent as i32;
                    let mut frame = frame.clone();
                    frame[CORRELATION_ID].copy_from_slice(&correlation_id.to_be_bytes());
                    wire.queue(&frame);
                    contents.add(&batch.bytes, batch.records, 1);
                    in_flight.push_back(correlation_id);
                    sent += 1;
                }
                wire.flush()?;
            }
            if received < self.requests && !wait(&mut wires, TIMEOUT)? {
                return Err(BenchError::TooLong("a Produce"));
            }
        }
        Ok(contents)
    }

    /// Returns a frame for every batch of every partition.
    fn frames(&self) -> Vec<(Vec<u8>, &Batch)> {
        let places = (0..self.partitions).flat_map(|at| self.batches.iter().map(move |b| (at, b)));
        places
            .map(|(partition, batch)| {
                let to = (self.topic, partition);
                let frame = fixtures::produce_frame_to(to, self.acks, &batch.bytes, 0);
                (frame.to_vec(), batch)
            })
            .collect()
    }
}

/// Checks one response.
pub(crate) fn acknowledged(frame: Bytes, correlation_id: Option<i32>) -> Result<(), BenchError> {
    let correlation_id = correlation_id.ok_or(BenchError::Malformed("Produce"))?;
    let response: ProduceResponse = decode(frame, correlation_id, PRODUCE_VERSION, "Produce")?;
    let partition = response.responses.first().and_then(|topic| topic.partition_responses.first());
    check("Produce", partition.map(|partition| partition.error_code))
}
