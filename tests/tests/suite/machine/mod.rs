//! A broker on a faulty machine: a disk that is full or loses writes, too few descriptors, flipped bits, a
//! log that nobody reads. Everything acknowledged must survive, and temporary problems must resolve without
//! an operator.
//!
//! Tests that need their own file system need root.
#![allow(clippy::disallowed_methods, reason = "these tests do to files what a machine does")]

mod bits;
mod limits;
mod space;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use libtest_mimic::{Completion, Failed, Trial};
use vltava_tests::harness::{self, Broker, RawBatch, RawClient, Tested, Volume, now_ms, requests};

/// The binary under test.
const BINARY: &str = env!("CARGO_BIN_EXE_vltava-under-test");
/// The time limit for everything that should resolve by itself.
const PATIENCE: Duration = Duration::from_mins(1);
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// `KAFKA_STORAGE_ERROR`: clients retry.
const STORAGE_ERROR: i16 = 56;

type Row = (&'static str, fn() -> Tested);

fn main() -> ExitCode {
    let anywhere: [Row; 11] = [
        ("a_thousand_files_are_enough", limits::few_descriptors),
        ("idle_connections_take_no_files", limits::idle_connections),
        ("a_log_that_nobody_reads_stops_nothing", limits::unread_log),
        ("a_hangup_stops_it_in_order", limits::hangup),
        ("changed_metadata_is_not_believed", bits::metadata),
        ("a_damaged_log_is_read_and_cut_when_told_to", bits::repair),
        ("what_lies_before_a_damaged_segment_is_sent", bits::while_running),
        ("a_newest_segment_that_is_gone_is_missed", bits::gone),
        ("changed_offsets_are_not_believed", bits::offsets),
        ("forgotten_producers_are_told_of", bits::producers),
        ("a_limit_that_allows_no_log_is_named", limits::address_space),
    ];
    let on_volumes: [Row; 5] = [
        ("acknowledged_records_survive_write_errors", space::write_errors),
        ("a_read_only_file_system_takes_nothing_away", space::read_only),
        ("retention_frees_a_full_disk", space::retention),
        ("a_full_disk_is_helped_by_deleting_a_topic", space::deletion),
        ("groups_work_after_a_full_disk", space::first_group),
    ];
    let is_external = std::env::var(harness::broker::EXTERNAL).is_ok();
    let trial = |(name, test): Row, needs_volume: bool| {
        Trial::ignorable_test(name, move || {
            if is_external {
                return Ok(Completion::ignored_with("someone else's broker has its own machine"));
            }
            if needs_volume && let Some(skipped) = Volume::unavailable() {
                return skipped;
            }
            test().map(|()| Completion::Completed)
        })
    };
    let trials = anywhere.map(|row| trial(row, false)).into_iter();
    harness::run(trials.chain(on_volumes.map(|row| trial(row, true))).collect(), 1)
}

/// Waits until a condition holds.
fn eventually(what: &str, mut holds: impl FnMut() -> Tested<bool>) -> Tested {
    let end = Instant::now() + PATIENCE;
    while !holds()? {
        if Instant::now() >= end {
            return Err(Failed::from(format!("{what}: not within {PATIENCE:?}")));
        }
        std::thread::sleep(LOOK_EVERY);
    }
    Ok(())
}

/// The problems in the `/health` response; empty if there are none.
fn health(broker: &Broker) -> Tested<String> {
    let answer = ask_admin(broker, "/health")?;
    let body = answer.split_once("\r\n\r\n").ok_or("no body")?.1.trim().to_owned();
    Ok(if answer.starts_with("HTTP/1.1 200") { String::new() } else { body })
}

fn ask_admin(broker: &Broker, path: &str) -> Tested<String> {
    use std::io::{Read, Write};
    let mut socket = std::net::TcpStream::connect(broker.admin())?;
    socket.set_read_timeout(Some(PATIENCE))?;
    write!(socket, "GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")?;
    let mut answer = String::new();
    socket.read_to_string(&mut answer)?;
    Ok(answer)
}

/// Appends a record of `bytes` bytes to partition 0. Returns its offset or the error code.
fn produce(client: &mut RawClient, topic: &str, bytes: usize) -> Tested<Result<i64, i16>> {
    let answer = requests::produce(client, topic, RawBatch::of_size(bytes, now_ms()).encode())?;
    Ok(if answer.error_code == 0 { Ok(answer.base_offset) } else { Err(answer.error_code) })
}
