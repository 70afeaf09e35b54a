use bytes::{Bytes, BytesMut};
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncReadExt, DuplexStream};
use vltava_base::clock::Clock;
use vltava_replication::codec::decode;
use vltava_storage::ids::{LogIndex, ReplicaId};

use super::deferred_commits::SWEEP_INTERVAL;
use super::*;
use crate::peers::link::send_frame;

fn chunk(to: u64, bytes: usize) -> PeerMessage {
    let data = Bytes::from(vec![0; bytes]);
    let index = LogIndex(1);
    let base_index = LogIndex(1);
    let position = 0;
    let body = PeerBody::Chunk { index, base_index, position, data };
    PeerMessage { from: ReplicaId(1), to: ReplicaId(to), term: 1, body }
}

fn notification(to: u64, term: u64) -> PeerMessage {
    let body = PeerBody::Heartbeat { commit: LogIndex(1), is_quiescent: false };
    PeerMessage { from: ReplicaId(1), to: ReplicaId(to), term, body }
}

/// Takes the messages of the next frame.
fn take(outbox: &Outbox) -> Vec<PeerMessage> {
    let mut frame = PeerFrame::default();
    outbox.fill(&mut frame);
    frame.messages
}

#[tokio::test]
async fn outbox_rejects_messages_when_closed_or_full() {
    let outbox = Arc::<Outbox>::default();
    assert!(!outbox.push(chunk(2, 1), Urgency::Urgent));
    outbox.open(Weak::new(), WAITING_BYTES_MAX);
    assert!(outbox.push(chunk(2, WAITING_BYTES_MAX), Urgency::Urgent), "one is taken in any case");
    assert!(!outbox.push(chunk(3, 1), Urgency::Urgent));
    assert_eq!(take(&outbox).len(), 1);
    assert!(outbox.push(chunk(3, 1), Urgency::Urgent));
    outbox.open(Weak::new(), WAITING_BYTES_MAX);
    assert!(take(&outbox).is_empty(), "that was for an earlier connection");
}

#[tokio::test]
async fn full_outbox_accepts_messages_with_reserved_memory() {
    let outbox = Arc::<Outbox>::default();
    assert!(!outbox.push(notification(2, 1), Urgency::Reserved), "there is no connection");
    outbox.open(Weak::new(), 1000);
    assert!(outbox.push(chunk(2, 1000), Urgency::Urgent));
    assert!(!outbox.push(notification(3, 1), Urgency::Urgent));
    assert!(outbox.push(notification(3, 1), Urgency::Reserved));
    assert_eq!(take(&outbox).len(), 2);
}

#[tokio::test]
async fn busy_outbox_accepts_one_snapshot_offer_that_exceeds_its_limit() {
    let outbox = Arc::<Outbox>::default();
    outbox.open(Weak::new(), 1000);
    assert!(outbox.push(chunk(2, 1), Urgency::Urgent));
    for expected in [true, false] {
        let manifest = Bytes::from(vec![0; 2000]);
        let body = PeerBody::Snapshot { index: LogIndex(1), last_term: 1, manifest };
        assert_eq!(outbox.push(PeerMessage { body, ..chunk(3, 0) }, Urgency::Urgent), expected);
    }
}

#[tokio::test]
async fn frame_size_is_bounded() {
    let outbox = Arc::<Outbox>::default();
    outbox.open(Weak::new(), WAITING_BYTES_MAX);
    (0..5).for_each(|to| assert!(outbox.push(chunk(to, FRAME_BYTES_FULL / 2), Urgency::Urgent)));
    let taken: Vec<_> = (0..4).map(|_| take(&outbox).len()).collect();
    assert_eq!(taken, [2, 2, 1, 0]);
}

#[tokio::test]
async fn chunk_requested_twice_is_sent_once() {
    let outbox = Arc::<Outbox>::default();
    outbox.open(Weak::new(), WAITING_BYTES_MAX);
    for (to, bytes) in [(2, 7), (3, 7), (2, 9)] {
        assert!(outbox.push(chunk(to, bytes), Urgency::Urgent));
    }
    assert_eq!(take(&outbox), [chunk(3, 7), chunk(2, 9)]);
    assert!(outbox.push(chunk(2, WAITING_BYTES_MAX), Urgency::Urgent), "nothing is left");
}

/// An outbox with the task of its link, and the other end of a connection that buffers `capacity` bytes.
fn connect(capacity: usize) -> (Arc<Outbox>, Receiver) {
    let (near, stream) = tokio::io::duplex(capacity);
    let writer = FrameWriter::new(near, 1, Arc::new(Clock::default()));
    let outbox = Arc::<Outbox>::default();
    let writer = Arc::new(tokio::sync::Mutex::new(writer));
    outbox.open(Arc::downgrade(&writer), WAITING_BYTES_MAX);
    let link = outbox.clone();
    drop(tokio::spawn(async move {
        loop {
            link.filled().await;
            send_frame(&link, &writer, false).await.unwrap();
        }
    }));
    (outbox, Receiver { stream, buffer: BytesMut::new() })
}

struct Receiver {
    stream: DuplexStream,
    buffer: BytesMut,
}

impl Receiver {
    /// The addressees of the messages of the next frame.
    async fn frame(&mut self) -> Vec<u64> {
        self.messages().await.iter().map(|message| message.to.0).collect()
    }

    async fn messages(&mut self) -> Vec<PeerMessage> {
        loop {
            if let Some(frame) = decode(&mut self.buffer).unwrap() {
                return frame.messages;
            }
            self.stream.read_buf(&mut self.buffer).await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn deferrable_message_waits_only_on_a_busy_link() {
    let (outbox, mut receiver) = connect(1 << 20);
    let push = |to, urgency| assert!(wakeups::coalesce(|| outbox.push(chunk(to, 1), urgency)));
    let millisecond = Duration::from_millis(1);
    for (to, urgency) in [(1, Urgency::Urgent), (2, Urgency::Deferrable), (3, Urgency::Urgent)] {
        tokio::time::sleep(millisecond).await;
        let pushed = Instant::now();
        push(to, urgency);
        assert_eq!((receiver.frame().await, pushed.elapsed()), (vec![to], Duration::ZERO));
    }
    push(4, Urgency::Deferrable);
    tokio::time::sleep(millisecond).await;
    let pushed = Instant::now();
    push(5, Urgency::Urgent);
    assert_eq!(receiver.frame().await, [4, 5]);
    push(6, Urgency::Deferrable);
    assert_eq!((receiver.frame().await, pushed.elapsed()), (vec![6], DEFER_MAX));
}

/// Each message has its number as its term, like a commit index that only grows.
#[tokio::test(start_paused = true)]
async fn replaceable_message_or_a_later_one_arrives_in_order_and_in_time() {
    const MESSAGES: u64 = 300;
    for seed in 0..20 {
        let mut rng = rand::rngs::Xoshiro256PlusPlus::seed_from_u64(seed);
        let (outbox, mut receiver) = connect(1 << 20);
        let received = Arc::new(Mutex::new(Vec::new()));
        let arrivals = received.clone();
        drop(tokio::spawn(async move {
            loop {
                let messages = receiver.messages().await;
                arrivals.lock().extend(messages.iter().map(|it| (it.to, it.term, Instant::now())));
            }
        }));
        let mut sent = Vec::new();
        for term in 1..=MESSAGES {
            let (urgency, delay) = [
                (Urgency::Urgent, Duration::ZERO),
                (Urgency::Deferrable, DEFER_MAX),
                (Urgency::Replaceable, 2 * SWEEP_INTERVAL),
            ][rng.random_range(0..6).min(2)];
            let message = notification(rng.random_range(2..10), term);
            sent.push((message.to, term, urgency, Instant::now() + delay));
            assert!(wakeups::coalesce(|| outbox.push(message, urgency)));
            tokio::time::sleep(Duration::from_millis(rng.random_range(0..12))).await;
        }
        tokio::time::sleep(3 * SWEEP_INTERVAL).await;
        let received = received.lock();
        for (to, term, urgency, deadline) in sent {
            let first = received.iter().position(|it| it.0 == to && it.1 >= term).unwrap();
            let (_, arrived, at) = received[first];
            assert!(at <= deadline, "seed {seed}, message {term}");
            assert!(arrived == term || urgency == Urgency::Replaceable, "seed {seed}, {term}");
            assert!(received[first + 1..].iter().all(|it| it.0 != to || it.1 > term));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn busy_group_sends_only_its_last_commit_notification() {
    let (outbox, mut receiver) = connect(1 << 20);
    for term in 0..20 {
        assert!(outbox.push(notification(2, 2 * term), Urgency::Urgent));
        assert_eq!(receiver.messages().await, [notification(2, 2 * term)]);
        assert!(outbox.push(notification(2, 2 * term + 1), Urgency::Replaceable));
        tokio::time::sleep(SWEEP_INTERVAL.saturating_sub(Duration::from_millis(1))).await;
    }
    assert_eq!(receiver.messages().await, [notification(2, 39)]);
}

#[tokio::test(start_paused = true)]
async fn messages_of_one_scope_are_one_frame_that_needs_no_task() {
    let (outbox, mut receiver) = connect(1 << 20);
    wakeups::coalesce(|| {
        (1..=3).for_each(|to| assert!(outbox.push(chunk(to, 1), Urgency::Urgent)));
    });
    assert!(take(&outbox).is_empty());
    assert_eq!(receiver.frame().await, [1, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn random_messages_arrive_once_in_order_and_in_time() {
    const MESSAGES: u64 = 300;
    for seed in 0..20 {
        let mut rng = rand::rngs::Xoshiro256PlusPlus::seed_from_u64(seed);
        let (outbox, mut receiver) = connect([100, 5_000, 1 << 20][seed as usize % 3]);
        let receiving = tokio::spawn(async move {
            let mut received = Vec::new();
            while received.len() < MESSAGES as usize {
                received.extend(receiver.frame().await.into_iter().map(|to| (to, Instant::now())));
            }
            received
        });
        let mut deadlines = Vec::new();
        for to in 1..=MESSAGES {
            let (urgency, delay) =
                [(Urgency::Urgent, Duration::ZERO), (Urgency::Deferrable, DEFER_MAX)]
                    [rng.random_range(0..2)];
            let bytes = if rng.random_ratio(1, 50) { 2 * INLINE_BYTES_MAX } else { 200 };
            let push = || outbox.push(chunk(to, bytes), urgency);
            assert!(if rng.random_ratio(3, 4) { wakeups::coalesce(push) } else { push() });
            deadlines.push((to, Instant::now() + delay));
            if rng.random_ratio(2, 3) {
                tokio::time::sleep(Duration::from_millis(rng.random_range(1..7))).await;
            }
        }
        let received = tokio::time::timeout(2 * DEFER_MAX, receiving).await.unwrap().unwrap();
        for (received, (to, deadline)) in received.into_iter().zip(deadlines) {
            assert!(received.0 == to && received.1 <= deadline, "seed {seed}, message {to}");
        }
    }
}
