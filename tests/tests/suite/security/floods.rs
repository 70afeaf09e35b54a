//! Floods of HTTP requests, the data that makes them costly, and the checks that others are still served.

use std::io::{ErrorKind, Write};
use std::net::TcpStream;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use serde_json::json;
use vltava_tests::harness::batch::{codec, put_varint};
use vltava_tests::harness::http::{Response, Stream, request};
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{
    Broker, RawBatch, RawClient, Tested, eventually, now_ms, requests, rounds,
};

use super::PASSWORD;
use super::pages::basic;

/// The requests of a full flood: as many as the admin listener accepts from one address.
pub(super) const AT_ONCE: usize = 128;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(5);

/// Equal requests in progress. Dropping it closes their connections.
pub(super) struct Flood(Vec<TcpStream>);

impl Flood {
    pub(super) fn start(
        address: &str,
        user: &str,
        line: &str,
        body: &str,
        count: usize,
    ) -> Tested<Self> {
        let credentials = basic(user, PASSWORD);
        let length = body.len().to_string();
        let headers = [
            ("authorization", credentials.as_str()),
            ("content-type", "application/json"),
            ("content-length", length.as_str()),
        ];
        let mut sockets = Vec::new();
        for _ in 0..count {
            let mut socket = Stream::open(address, line, &headers)?.writer;
            // The node may have evicted the connection.
            let _ = socket.write_all(body.as_bytes());
            socket.set_nonblocking(true)?;
            sockets.push(socket);
        }
        Ok(Self(sockets))
    }

    /// Waits until at least `count` requests have a status or were disconnected, and closes those. Returns
    /// the statuses.
    pub(super) fn await_responses(&mut self, count: usize) -> Tested<Vec<u16>> {
        let left = self.0.len().saturating_sub(count);
        let mut statuses = Vec::new();
        eventually("the requests of a flood get responses", || {
            self.0.retain(|socket| {
                let mut start = *b"HTTP/1.1 ???";
                let peeked = socket.peek(&mut start);
                statuses.extend(String::from_utf8_lossy(&start[9..]).parse::<u16>().ok());
                peeked.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
            });
            Ok(self.0.len() <= left)
        })?;
        Ok(statuses)
    }
}

/// Sends one request of a user.
pub(super) fn send(address: &str, user: &str, line: &str, body: &str) -> Tested<Response> {
    Sql::at(address).logged_in(user, PASSWORD).request(line, body)
}

/// The body of a slow SQL request that needs no permission.
pub(super) fn slow_sql() -> String {
    json!({ "sql": "SELECT md5(repeat('a', 1000000)) AS c;".repeat(80) }).to_string()
}

/// Appends a record whose Avro key expands when it is decoded, one whose value expands as JSON, and then
/// batches that are a thousand times larger when they are decompressed: 18 MB, or 99 MB in a scaled run.
pub(super) fn store_bombs(broker: &Broker, topic: &str) -> Tested {
    let schema = json!({ "schema": r#"{"type":"array","items":"null"}"# }).to_string();
    let line = format!("POST /subjects/{topic}-key/versions");
    let id = request(broker.http()?, &line, &[], schema)?.json()?["id"].as_u64();
    let mut key = vec![0_u8];
    key.extend(u32::try_from(id.ok_or("the schema has no id")?)?.to_be_bytes());
    put_varint(&mut key, rounds(100_000).into());
    key.push(0);
    let mut expanding = RawBatch::of(2, now_ms());
    expanding.records[0].key = Some(key);
    expanding.records[1].value = Some(vec![1; 900_000]);
    let (records, bombs) = if rounds(1) == 1 { (20, 2) } else { (110, 4) };
    let mut bomb = RawBatch::of(records, now_ms());
    for record in &mut bomb.records {
        record.value = Some(vec![b'x'; 900_000]);
    }
    let mut client = RawClient::connect(broker.bootstrap())?;
    for (mut batch, copies) in [(expanding, 1), (bomb, bombs)] {
        batch.attributes = codec::ZSTD;
        batch.payload = Some(zstd::encode_all(&batch.encoded_records()[..], 1)?);
        let bytes = batch.encode();
        for _ in 0..copies {
            assert_eq!(requests::produce(&mut client, topic, bytes.clone())?.error_code, 0);
        }
    }
    Ok(())
}

/// Checks that a reader of `topic` and a super user are served on all HTTP ports, without a retry.
pub(super) fn check_served(broker: &Broker, user: &str, topic: &str, during: &str) -> Tested {
    let admin = broker.admin();
    let rest = broker.http()?;
    let registry = broker.listener("registry")?;
    let search = format!("GET /console/api/search?topic={topic}&text=value&limit=1");
    let read = format!("GET /topics/{topic}/partitions/0/records?limit=1");
    for (address, line, body, expected) in [
        (admin, search.as_str(), "", "matches"),
        (admin, "POST /sql", r#"{"sql":"SELECT 1 AS n"}"#, "\"end\""),
        (rest, read.as_str(), "", "\"offset\""),
        (registry, "GET /subjects", "", "["),
    ] {
        for response in [send(address, user, line, body)?, Sql::at(address).request(line, body)?] {
            let is_served = response.status == 200 && response.body.contains(expected);
            if !is_served {
                return Err(format!("{line} during {during:.200}: {response:?}").into());
            }
        }
    }
    match request(admin, "GET /metrics", &[], "")?.status {
        200 => Ok(()),
        status => Err(format!("GET /metrics during {during:.200}: {status}").into()),
    }
}

/// Runs `work`, and also returns the highest sample of the node's `RssAnon`, in bytes. The kernel keeps only
/// the peak that includes the mapped log.
pub(super) fn watch_memory<T>(
    broker: &Broker,
    work: impl FnOnce() -> Tested<T>,
) -> Tested<(T, u64)> {
    std::thread::scope(|scope| {
        let (working, ended) = channel::<()>();
        let watcher = scope.spawn(move || -> Tested<u64> {
            let mut peak = 0_u64;
            while ended.recv_timeout(SAMPLE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                peak = peak.max(broker.process()?.own_bytes()?);
            }
            Ok(peak)
        });
        let done = work()?;
        drop(working);
        Ok((done, watcher.join().map_err(|_| "the watcher has panicked")??))
    })
}
