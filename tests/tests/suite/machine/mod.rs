//! A broker on a faulty machine: a disk that is full or loses writes, too few descriptors, flipped bits, a
//! log that nobody reads. Everything acknowledged must survive, and temporary problems must resolve without
//! an operator.
//!
//! Tests that need their own file system need root.
#![allow(clippy::disallowed_methods, reason = "these tests do to files what a machine does")]

mod corruption;
mod crash;
mod limits;
mod power_cut;
mod space;

use std::time::Duration;

use vltava_tests::harness::{Broker, Need, RawBatch, RawClient, Suite, Tested, now_ms, requests};

/// The time limit of a command or a request.
const TIMEOUT: Duration = Duration::from_mins(1);

/// `KAFKA_STORAGE_ERROR`: clients retry.
const STORAGE_ERROR: i16 = 56;

pub(super) fn add(suite: &mut Suite) {
    suite.add(limits::more_partitions_than_descriptors_work);
    suite.add(limits::idle_connections_leave_descriptors_for_files);
    suite.add(limits::full_log_pipe_blocks_nothing);
    suite.add(limits::sighup_stops_the_broker_unless_ignored);
    suite.add(limits::repeated_sigterm_stops_the_broker_in_order);
    suite.add(limits::too_low_size_limits_are_named_at_the_start);
    suite.add(corruption::corrupt_metadata_prevents_the_start);
    suite.add(corruption::table_of_a_pipeline_follows_a_repair).takes(3, 60);
    suite.add(corruption::truncated_log_is_readable_until_repaired);
    suite.add(corruption::records_before_a_corrupt_batch_are_served);
    suite.add(corruption::missing_newest_segment_is_detected);
    suite.add(corruption::only_replica_without_files_can_restart_empty).takes(20, 5);
    suite.add(corruption::corrupt_producer_state_is_reported);
    // These tests mostly wait.
    suite.add(corruption::corrupt_record_is_reported_and_never_passed_on).takes(10, 5);
    suite.add(corruption::corrupt_offset_of_a_batch_is_reported).takes(10, 5);
    suite.add(corruption::scrubber_continues_after_a_restart).takes(10, 5);
    suite.add(corruption::corrupt_group_offsets_are_reported).takes(10, 5);
    suite
        .add(space::acknowledged_records_survive_write_errors)
        .needs(&[Need::Mounts])
        .takes(20, 10);
    suite.add(space::read_only_file_system_loses_nothing).needs(&[Need::Mounts]).takes(20, 10);
    suite.add(space::retention_frees_a_full_disk).needs(&[Need::Mounts]).takes(20, 10);
    suite
        .add(space::retention_frees_the_full_disk_of_a_follower)
        .needs(&[Need::Mounts])
        .takes(30, 20)
        .extended();
    suite.add(space::deleting_a_topic_frees_a_full_disk).needs(&[Need::Mounts]).takes(20, 10);
    suite.add(space::groups_work_after_a_full_disk).needs(&[Need::Mounts]).takes(20, 10);
    suite.add(crash::acknowledged_records_survive_sigkill).takes(15, 60);
    suite
        .add(power_cut::acknowledged_records_survive_a_power_cut)
        .needs(&[Need::Mounts])
        .takes(10, 50);
}

/// The problems in the `/health` response; empty if there are none.
fn health(broker: &Broker) -> Tested<String> {
    let response = get_admin(broker, "/health")?;
    let body = response.split_once("\r\n\r\n").ok_or("no body")?.1.trim().to_owned();
    Ok(if response.starts_with("HTTP/1.1 200") { String::new() } else { body })
}

fn get_admin(broker: &Broker, path: &str) -> Tested<String> {
    use std::io::{Read, Write};
    let mut socket = std::net::TcpStream::connect(broker.admin())?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    write!(socket, "GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")?;
    let mut response = String::new();
    socket.read_to_string(&mut response)?;
    Ok(response)
}

/// Appends a record of `bytes` bytes to partition 0. Returns its offset or the error code.
fn produce(client: &mut RawClient, topic: &str, bytes: usize) -> Tested<Result<i64, i16>> {
    let response = requests::produce(client, topic, RawBatch::of_size(bytes, now_ms()).encode())?;
    Ok(if response.error_code == 0 { Ok(response.base_offset) } else { Err(response.error_code) })
}
