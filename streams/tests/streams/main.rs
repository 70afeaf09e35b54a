//! Tests of the public API: topologies in the test driver, and pipelines on the stream threads.

#![allow(clippy::unwrap_used)] // The configured exception covers only `#[test]` functions.

use std::time::Duration;

mod combine;
mod event_time;
mod failures;
mod joins;
mod json;
mod kafka_joins;
mod mining;
mod operators;
mod patterns;
mod runtime;
mod samples;
mod schemas;
mod state;
mod tables;
mod windows;
mod workers;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}
