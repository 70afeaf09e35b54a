use std::task::Wake;

use bytes::{BufMut, Bytes};
use tokio::io::DuplexStream;
use tokio::sync::Semaphore;
use uuid::Uuid;
use vltava_base::limits::request_memory::RequestMemory;
use vltava_metadata::security::Principal;
use vltava_port::log_access::remote::{Continuity, Fetched};
use vltava_port::log_access::{AppendError, PartitionAccess, Pending, Position, Role, View, Watch};
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId};

use super::frames::{RECORDS_BYTES_MAX, encode_response};
use super::*;
use crate::peers::intake::Intake;

const TOPIC: TopicId = TopicId(Uuid::from_u128(7));
const LEADER: View =
    View { leader_epoch: LeaderEpoch(3), role: Role::Leader, is_in_sync: true, ..View::NONE };

/// A partition whose reads return as many bytes as they ask for.
struct Log {
    view: Mutex<View>,
    watches: Mutex<Vec<Weak<Waker>>>,
    /// Reads block while this has no permit.
    disk: Semaphore,
}

impl Log {
    fn new() -> Arc<Self> {
        let view = Mutex::new(LEADER);
        let watches = Mutex::default();
        Arc::new(Self { view, watches, disk: Semaphore::new(1) })
    }

    fn set(&self, view: View) {
        *self.view.lock() = view;
        self.watches.lock().iter().filter_map(Weak::upgrade).for_each(|it| it.wake_by_ref());
    }
}

impl PartitionAccess for Log {
    fn topic_id(&self) -> TopicId {
        TOPIC
    }

    fn view(&self) -> View {
        *self.view.lock()
    }

    fn read(&self, _: Offset, bytes_max: usize) -> Result<Vec<Bytes>, ErrorCode> {
        drop(tokio::runtime::Handle::current().block_on(self.disk.acquire()));
        Ok(vec![vec![1; bytes_max / 2].into(); 2])
    }

    fn end_offset_for_epoch(&self, _: LeaderEpoch) -> Option<Offset> {
        None
    }

    fn waits_since(&self, _: Offset) -> Option<Timestamp> {
        Some(Timestamp(9))
    }

    fn append(
        &self,
        _: Option<LeaderEpoch>,
        _: &Bytes,
    ) -> Result<Pending<AppendError>, AppendError> {
        unreachable!()
    }

    fn delete_records(&self, _: Offset) {}

    fn watch(&self, waker: Waker) -> Watch {
        let watch = Arc::new(waker);
        self.watches.lock().push(Arc::downgrade(&watch));
        Box::new(watch)
    }
}

fn read(bytes_max: usize) -> Read {
    Read { topic: TOPIC, partition: PartitionIndex(2), from: Position::at(Offset(0)), bytes_max }
}

/// A connection to a node that has `log`, and the result of that node's side.
fn serve(log: &Arc<Log>) -> (DuplexStream, JoinHandle<io::Result<()>>) {
    let (client, stream) = tokio::io::duplex(1 << 16);
    let log = log.clone();
    let open = move |read: &Read, by: Option<Caller>| -> Opened {
        match by {
            Some(by) if by.principal == Principal::Anonymous => Err(ReadError::Denied),
            _ if read.topic == TOPIC => Ok(log.clone() as Arc<dyn PartitionAccess>),
            _ => Err(ReadError::NoLeader),
        }
    };
    let intake = Intake::new(RequestMemory::new(None));
    (client, tokio::spawn(server::serve(stream, intake, Duration::from_secs(1), open)))
}

fn connect(log: &Arc<Log>) -> (Arc<Link>, JoinHandle<io::Result<()>>) {
    let link = Link::new();
    let (stream, server) = serve(log);
    let own = link.clone();
    tokio::spawn(async move {
        drop(own.exchange(stream).await);
        own.close();
    });
    (link, server)
}

#[derive(Default)]
struct Woken(Notify);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

/// The next state of a read after `known`.
async fn next(read: &mut Box<dyn RemoteRead>, known: &ReadState) -> ReadState {
    let woken = Arc::new(Woken::default());
    loop {
        let state = read.poll(&woken.clone().into());
        if state != *known {
            return state;
        }
        woken.0.notified().await;
    }
}

fn records(view: View, bytes: usize) -> ReadState {
    let batches = vec![vec![1; bytes].into()];
    ReadState::Done(Ok(Fetched { view, batches, continuity: Continuity::Whole, waits_since: None }))
}

#[test]
fn responses_arrive_as_they_were_sent() {
    let view = View {
        log_start_offset: Offset(1),
        tombstones_dropped: Offset(2),
        high_watermark: Offset(3),
        withheld: 4,
        ..LEADER
    };
    let empty = |continuity| {
        let waits_since = Some(Timestamp(5));
        ReadState::Done(Ok(Fetched { view, batches: Vec::new(), continuity, waits_since }))
    };
    let errors = [ReadError::NoLeader, ReadError::Unreachable, ReadError::Unreadable];
    let responses = [ReadState::Pending, ReadState::Waiting(view), records(view, 6)]
        .into_iter()
        .chain([Continuity::LostFrom(Offset(2)), Continuity::Behind, Continuity::Beyond].map(empty))
        .chain(errors.map(|error| ReadState::Done(Err(error))));
    for response in responses {
        let (mut frame, batches) = encode_response(8, response.clone());
        frame.extend(batches);
        let mut part = frame.split_to(frame.len() - 1);
        assert_eq!((missing_bytes(&part), take_response(&mut part).unwrap()), (1, None));
        part.unsplit(frame);
        assert_eq!(take_response(&mut part).unwrap(), Some((8, response)));
    }
}

#[test]
fn invalid_responses_are_errors() {
    let (head, _) = encode_response(8, records(LEADER, 0));
    let with_length = |body: &[u8]| [&(body.len() as u32).to_be_bytes(), body].concat();
    let cut = (4..head.len()).map(|end| with_length(&head[4..end]));
    let changed = [12, 49].map(|code| [&head[..code], &[9], &head[code + 1..]].concat());
    for frame in cut.chain(changed).chain([vec![0xff; 4]]) {
        assert!(take_response(&mut frame[..].into()).is_err(), "{frame:?}");
    }
}

#[tokio::test]
async fn invalid_requests_end_the_connection_with_an_error() {
    let mut twice = BytesMut::new();
    Request::Read(1, read(10), None).put(&mut twice);
    Request::Read(1, read(20), None).put(&mut twice);
    let mut short = BytesMut::new();
    short.put_u32(9);
    short.put_bytes(0, 9);
    for frames in [&twice[..], &short, &[0; 4], &[0xff; 4]] {
        let (mut client, server) = serve(&Log::new());
        client.write_all(frames).await.unwrap();
        assert_eq!(server.await.unwrap().unwrap_err().kind(), io::ErrorKind::Other, "{frames:?}");
    }
}

#[tokio::test]
async fn waiting_read_is_pending_again_while_the_disk_is_slow() {
    let log = Log::new();
    let (link, _server) = connect(&log);
    let mut reading = link.begin(read(usize::MAX), None);
    let waiting = next(&mut reading, &ReadState::Pending).await;
    assert_eq!(waiting, ReadState::Waiting(LEADER));
    let open = View { withheld: 2, ..LEADER };
    log.set(open);
    let waiting = next(&mut reading, &waiting).await;
    assert_eq!(waiting, ReadState::Waiting(open));
    let busy = log.disk.acquire().await;
    let grown = View { high_watermark: Offset(3), ..LEADER };
    log.set(grown);
    assert_eq!(next(&mut reading, &waiting).await, ReadState::Pending);
    drop(busy);
    assert!(next(&mut reading, &ReadState::Pending).await == records(grown, RECORDS_BYTES_MAX));
}

#[tokio::test]
async fn read_fails_without_its_leader_or_its_connection() {
    let failed = |error| ReadState::Done(Err(error));
    let log = Log::new();
    let waiting = ReadState::Waiting(LEADER);
    let (link, server) = connect(&log);
    let mut unknown = link.begin(Read { topic: TopicId::ZERO, ..read(10) }, None);
    assert_eq!(next(&mut unknown, &ReadState::Pending).await, failed(ReadError::NoLeader));
    let faults: [(&dyn Fn(), _); 3] = [
        (&|| log.set(View { role: Role::Follower, ..LEADER }), ReadError::NoLeader),
        (&|| link.fail_deposed(|_| true), ReadError::NoLeader),
        (&|| server.abort(), ReadError::Unreachable),
    ];
    for (fault, error) in faults {
        log.set(LEADER);
        let mut reading = link.begin(read(10), None);
        assert_eq!(next(&mut reading, &ReadState::Pending).await, waiting);
        fault();
        assert_eq!(next(&mut reading, &waiting).await, failed(error));
    }
}

#[tokio::test]
async fn denied_read_fails_alone() {
    let (link, _server) = connect(&Log::new());
    let mut denied = link.begin(read(10), Some(Caller::anonymous("::1".parse().unwrap())));
    let mut other = link.begin(read(10), None);
    assert_eq!(
        next(&mut denied, &ReadState::Pending).await,
        ReadState::Done(Err(ReadError::Denied))
    );
    assert_eq!(next(&mut other, &ReadState::Pending).await, ReadState::Waiting(LEADER));
}

#[tokio::test]
async fn one_user_blocks_no_other_and_all_users_block_no_pipeline() {
    let user = |number: usize| Caller::from_setting(&format!("User:{number} ::1")).unwrap();
    for (users, other) in [(1, Some(user(1))), (32, None)] {
        let log = Log::new();
        log.set(View { high_watermark: Offset(3), ..LEADER });
        let _busy = log.disk.acquire().await;
        let (link, _server) = connect(&log);
        let _flood: Vec<_> =
            (0..32).map(|at| link.begin(read(10), Some(user(at % users)))).collect();
        // A read of zero bytes needs a part of the limit, but not this log's disk.
        let mut reading = link.begin(read(0), other);
        let state =
            tokio::time::timeout(Duration::from_mins(1), next(&mut reading, &ReadState::Pending))
                .await;
        assert!(matches!(state, Ok(ReadState::Done(Ok(_)))), "{users} users: {state:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn leader_sends_pings_until_the_read_is_dropped() {
    let log = Log::new();
    let (link, _server) = connect(&log);
    let reading = link.begin(read(10), None);
    tokio::time::sleep(Duration::from_mins(1)).await;
    assert!(link.silence().unwrap() < Duration::from_secs(1));
    drop(reading);
    tokio::time::sleep(Duration::from_mins(1)).await;
    assert!(link.state.lock().heard.elapsed() > Duration::from_secs(50));
    assert!(log.watches.lock().iter().all(|watch| watch.strong_count() == 0));
}
