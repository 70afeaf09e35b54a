//! A consumer that is far behind and reads from the disk at a fixed pace while something else is measured.
//! The question is how it affects other clients through the broker, not how fast it is.
//!
//! It must use almost no resources of this machine, as if it ran on another one. So it discards the received
//! data without reading it. A client that copies a mebibyte into new pages is busy for two milliseconds on
//! one of two cores, and the measurement would then show the client's own load.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Weak};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rustix::net::{RecvFlags, recv};
use vltava_benches::fixtures::{self, Batch};
use vltava_protocol::record::compression::Codec;

use super::Cx;
use super::reads::{BATCH_BYTES, forget};
use crate::client::Client;
use crate::compare::contents::fetch_frame;
use crate::compare::pump::Pump;
use crate::compare::target::Target;
use crate::error::{BenchError, io_error};

/// The time between two of its requests.
const PACE: Duration = Duration::from_millis(25);
/// The number of batches in a request: a mebibyte.
const REQUEST_BATCHES: usize = (1 << 20) / BATCH_BYTES;
/// The timeout for a broker's response.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A running consumer.
#[derive(Debug)]
pub(super) struct Behind {
    topic: String,
    /// The consumer reads as long as this exists.
    life: Arc<()>,
    reading: JoinHandle<Result<u64, BenchError>>,
}

impl Behind {
    /// Fills a topic, removes it from the page cache, and starts to read it.
    pub(super) fn start(cx: &Cx<'_>, target: &Target) -> Result<Self, BenchError> {
        let topic = cx.topic();
        target.client()?.create_lasting_topic(&topic, 1)?;
        let address = target.address();
        let batch = fixtures::batch(BATCH_BYTES, Codec::None);
        let requests = cx.scale.bytes as usize / batch.bytes.len();
        let batches = std::slice::from_ref(&batch);
        let (partitions, acks, connections, window) = (1, -1, 1, 5);
        let pump = Pump { topic: &topic, partitions, acks, connections, window, requests, batches };
        pump.run(address)?;
        forget(target.dir())?;
        let life = Arc::new(());
        let name = topic.clone();
        let alive = Arc::downgrade(&life);
        let reading = thread::spawn(move || read(&name, &batch, address, &alive));
        Ok(Self { topic, life, reading })
    }

    /// Stops the consumer, and deletes its topic. It must have read something.
    pub(super) fn stop(self, client: &mut Client) -> Result<(), BenchError> {
        drop(self.life);
        let records = self.reading.join().expect("a reader does not panic")?;
        if records == 0 {
            return Err(BenchError::TooLong("a consumer far behind"));
        }
        client.delete_topic(&self.topic)
    }
}

/// Reads a partition that contains copies of one batch until it should stop. Returns the number of records.
fn read(
    topic: &str,
    batch: &Batch,
    address: SocketAddr,
    alive: &Weak<()>,
) -> Result<u64, BenchError> {
    let mut socket = TcpStream::connect(address).map_err(io_error("cannot connect"))?;
    socket.set_read_timeout(Some(TIMEOUT)).map_err(io_error("cannot set a timeout"))?;
    let bytes_max = (REQUEST_BATCHES * batch.bytes.len()) as i32;
    let start = Instant::now();
    let mut due = Duration::ZERO;
    let mut records = 0;
    while alive.strong_count() > 0 {
        thread::sleep(due.saturating_sub(start.elapsed()));
        due = (due + PACE).max(start.elapsed());
        let offsets = std::iter::once((0, records as i64));
        let request = fetch_frame(topic, offsets, bytes_max, 0);
        socket.write_all(&request).map_err(io_error("cannot send"))?;
        let length = drop_response(&mut socket).map_err(io_error("cannot receive"))?;
        // The data around the batches is shorter than one batch.
        records += (length / batch.bytes.len()) as u64 * batch.records;
    }
    Ok(records)
}

/// Receives a response and discards its content inside the kernel. Returns its length.
fn drop_response(socket: &mut TcpStream) -> std::io::Result<usize> {
    let mut length = [0; 4];
    socket.read_exact(&mut length)?;
    let length = u32::from_be_bytes(length) as usize;
    let mut unused = vec![0; length];
    let mut left = length;
    while left > 0 {
        match recv(&*socket, &mut unused[..left], RecvFlags::TRUNC)? {
            (_, 0) => return Err(ErrorKind::UnexpectedEof.into()),
            (_, dropped) => left -= dropped,
        }
    }
    Ok(length)
}
