//! Thousands of clients that never log in do not keep out the others.

use std::io::Write;
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use vltava_tests::harness::{
    Broker, BrokerOptions, RawBatch, RawClient, Tested, http, now_ms, requests, rounds,
};

use super::permissions::{Rules, TOPIC, WRITE};
use super::{connect_as, new_user};
use crate::suite::BINARY;

/// Each is a file in both processes.
const CONNECTIONS: u32 = 2_000;
const THREADS: usize = 8;
/// How many records the producer writes in the meantime.
const RECORDS: usize = 2_000;
/// The beginning of a TLS `ClientHello` of 512 bytes.
const HALF_A_HELLO: [u8; 11] = [0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3];
/// The beginning of a frame of 64 bytes.
const HALF_A_FRAME: [u8; 6] = [0, 0, 0, 64, 0, 18];

/// A connection that never gets further. `kind` is how it begins.
fn connect(broker: &Broker, kind: usize) -> Tested<TcpStream> {
    let address = broker.listener(if kind % 4 == 1 { "SASL_SSL" } else { "SASL_PLAINTEXT" })?;
    if kind % 4 == 3 {
        let mut client = RawClient::connect(address)?;
        assert!(client.log_in("admin", "a guess").is_err(), "the password is wrong");
        return Ok(client.stream().try_clone()?);
    }
    let mut stream = TcpStream::connect(address)?;
    match kind % 4 {
        0 => {}
        1 => stream.write_all(&HALF_A_HELLO)?,
        _ => stream.write_all(&HALF_A_FRAME)?,
    }
    Ok(stream)
}

/// Keeps `count` connections connected. All but the silent ones send a byte now and then, and one that was
/// disconnected is back at once.
fn flood(broker: &Broker, count: usize, came: &AtomicUsize, stop: &AtomicBool) {
    let mut connections: Vec<Option<TcpStream>> = (0..count).map(|_| None).collect();
    while !stop.load(Ordering::Relaxed) {
        for (kind, place) in connections.iter_mut().enumerate() {
            let is_there = match place {
                // A silent one notices nothing.
                Some(_) if kind % 4 == 0 => true,
                Some(stream) => stream.write_all(&[0]).is_ok(),
                None => false,
            };
            if !is_there && !stop.load(Ordering::Relaxed) {
                // The broker may reject it at once.
                *place = connect(broker, kind).ok();
                came.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

/// A client that has logged in continues, new ones get in, and the admin port responds.
pub(crate) fn unauthenticated_flood_blocks_no_client() -> Tested {
    // Otherwise the flood would wait for its wrong passwords.
    let options = BrokerOptions::new(BINARY).set("connection.failed.authentication.window.ms", "0");
    let broker = Broker::start(options.secured())?;
    let user = new_user(&broker)?;
    let count = rounds(CONNECTIONS) as usize;
    Rules::of(&broker, &user)?.allow(TOPIC, WRITE)?;
    let topic = requests::create_topic(&mut RawClient::connect(broker.bootstrap())?, "t", 1, &[])?;
    let mut producer = connect_as(&broker, &user)?;
    let came = AtomicUsize::new(0);
    let stop = AtomicBool::new(false);
    let slowest = std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| flood(&broker, count / THREADS, &came, &stop));
        }
        let mut work = || -> Tested<[Duration; 3]> {
            while came.load(Ordering::Relaxed) < count {
                std::thread::sleep(Duration::from_millis(10));
            }
            let mut slowest = [Duration::ZERO; 3];
            let mut time = |what: usize, begun: Instant| {
                slowest[what] = slowest[what].max(begun.elapsed());
            };
            for record in 0..RECORDS {
                let begun = Instant::now();
                let response =
                    requests::produce(&mut producer, &topic, RawBatch::of(1, now_ms()).encode());
                assert_eq!(response?.error_code, 0);
                time(0, begun);
                if record % 100 == 0 {
                    let begun = Instant::now();
                    let health = http::request(broker.admin(), "GET /health", &[], "")?;
                    assert_eq!(health.status, 200, "{health:?}");
                    time(1, begun);
                    let begun = Instant::now();
                    connect_as(&broker, &user)?;
                    time(2, begun);
                }
            }
            Ok(slowest)
        };
        let slowest = work();
        stop.store(true, Ordering::Relaxed);
        slowest
    });
    let [produce, health, login] = slowest?;
    let came = came.into_inner();
    println!(
        "{came} connections; slowest: produce {produce:?}, health {health:?}, login {login:?}"
    );
    Ok(())
}
