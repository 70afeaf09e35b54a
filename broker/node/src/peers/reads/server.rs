//! Serves the reads of another node's pipelines and clients.
//!
//! **Invariant:** a read does not stay [`ReadState::Waiting`] when there are records. If the disk or the
//! connection delays them, the read becomes pending again.

use std::collections::HashMap;
use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::Wake;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufWriter};
use tokio::sync::{Notify, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use vltava_base::resources::{FixedPool, Pool, Reservation};
use vltava_base::tasks;
use vltava_metadata::security::Caller;
use vltava_port::log_access::PartitionAccess;
use vltava_port::log_access::remote::{ReadError, ReadState};

use super::frames::{PING, RECORDS_BYTES_MAX, REQUEST_BYTES_MAX, Read, Request, encode_response};
use super::{Opened, READS_MAX};
use crate::peers::intake::Intake;

// The reads of clients leave room for the largest read of a pipeline.
const _: () = assert!(RECORDS_BYTES_MAX <= FixedPool::PeerTransitBytes.limits(1).reserve);

/// Each read of the disk takes at least this much of its pool, which also bounds their threads.
const TRANSIT_BYTES_MIN: usize = 1 << 20;
/// Responses that wait to be sent. Beyond this, reads wait.
const QUEUED_MAX: usize = 1024;
/// After this time without its records, a waiting read is reported as pending.
const SLOW: Duration = Duration::from_millis(50);
/// Pings per node timeout.
const PINGS: u32 = 2;

/// A response, and the share of the limit that it holds until it is sent.
type Queued = (u64, ReadState, Option<Reservation>);

/// Responds to one read, within its caller's part of the connection's limit.
struct Responder {
    queue: mpsc::Sender<Queued>,
    capacity: Pool,
}

/// Is woken when a partition changes.
#[derive(Default)]
struct Changed(Notify);

impl Wake for Changed {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

/// Serves the reads that arrive from another node, until its connection ends. `timeout` is the node timeout,
/// and `open` returns the local replica of a partition.
pub(in crate::peers) async fn serve(
    stream: impl AsyncRead + AsyncWrite,
    mut intake: Intake,
    timeout: Duration,
    open: impl Fn(&Read, Option<Caller>) -> Opened,
) -> io::Result<()> {
    let (mut reader, writer) = tokio::io::split(stream);
    let (queue, queued) = mpsc::channel(QUEUED_MAX);
    let transit = FixedPool::PeerTransitBytes.create();
    let receiving = async {
        // Aborted when the connection ends.
        let mut tasks = JoinSet::new();
        let mut reads: HashMap<u64, AbortHandle> = HashMap::new();
        let mut ping = tokio::time::interval(timeout / PINGS);
        ping.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                frame = intake.frame(&mut reader, |_| REQUEST_BYTES_MAX) => match Request::decode(&frame?)? {
                    Request::Cancel(id) => reads.remove(&id).iter().for_each(AbortHandle::abort),
                    Request::Read(id, read, by) => {
                        // Reads that the other node has seen end may still be counted here.
                        if reads.len() >= 2 * READS_MAX || reads.contains_key(&id) {
                            return Err(io::Error::other("too many reads, or two with one id"));
                        }
                        let capacity = transit.of(by.as_ref().map(|by| by.principal.name()));
                        let responder = Responder { queue: queue.clone(), capacity };
                        let log = open(&read, by);
                        reads.insert(id, tasks.spawn(responder.run(id, read, log)));
                    }
                },
                Some(ended) = tasks.join_next() => match ended {
                    Ok(id) => drop(reads.remove(&id)),
                    Err(error) if error.is_cancelled() => {}
                    Err(error) => return Err(io::Error::other(error)),
                },
                // If the queue is full, other bytes are on their way.
                _ = ping.tick(), if !reads.is_empty() => {
                    drop(queue.try_send((PING, ReadState::Pending, None)));
                }
            }
        }
    };
    let Err(error): io::Result<Infallible> = tokio::select! {
        failure = receiving => failure,
        failure = send(writer, queued) => failure,
    };
    if error.kind() == io::ErrorKind::UnexpectedEof { Ok(()) } else { Err(error) }
}

/// Sends the queued responses, in their order.
async fn send(
    writer: impl AsyncWrite + Unpin,
    mut queued: mpsc::Receiver<Queued>,
) -> io::Result<Infallible> {
    let mut writer = BufWriter::new(writer);
    loop {
        let (id, response, _capacity) = queued.recv().await.ok_or(io::ErrorKind::NotConnected)?;
        let (head, batches) = encode_response(id, response);
        writer.write_all(&head).await?;
        for batch in batches {
            writer.write_all(&batch).await?;
        }
        if queued.is_empty() {
            writer.flush().await?;
        }
    }
}

impl Responder {
    /// Responds to a read until it is done. Returns its id.
    async fn run(self, id: u64, read: Read, log: Opened) -> u64 {
        let log = match log {
            Ok(log) => log,
            Err(error) => {
                self.send((id, ReadState::Done(Err(error)), None)).await;
                return id;
            }
        };
        let changed = Arc::new(Changed::default());
        let _watch = log.watch(changed.clone().into());
        let mut sent = ReadState::Pending;
        loop {
            let mut reading = pin!(self.read(&log, read));
            let (state, capacity) = tokio::select! {
                biased;
                read = &mut reading => read,
                () = tokio::time::sleep(SLOW), if sent != ReadState::Pending => {
                    sent = ReadState::Pending;
                    self.send((id, ReadState::Pending, None)).await;
                    reading.await
                }
            };
            if matches!(state, ReadState::Done(_)) {
                self.send((id, state, capacity)).await;
                return id;
            }
            drop(capacity);
            if state != sent {
                sent = state.clone();
                self.send((id, state, None)).await;
            }
            changed.0.notified().await;
        }
    }

    /// Reads the partition, within the limit and on a thread that may block.
    async fn read(
        &self,
        log: &Arc<dyn PartitionAccess>,
        Read { from, bytes_max, .. }: Read,
    ) -> (ReadState, Option<Reservation>) {
        if let Some(state) = ReadState::without_records(log.as_ref(), from, bytes_max) {
            return (state, None);
        }
        let capacity = Some(self.capacity.acquire(bytes_max.max(TRANSIT_BYTES_MIN)).await);
        let log = log.clone();
        // The thread holds the capacity, because it continues if the read is canceled.
        let read =
            tasks::spawn_blocking(move || (ReadState::of(log.as_ref(), from, bytes_max), capacity));
        read.await.unwrap_or((ReadState::Done(Err(ReadError::Unreadable)), None))
    }

    async fn send(&self, response: Queued) {
        // This fails only when the connection has ended.
        drop(self.queue.send(response).await);
    }
}
