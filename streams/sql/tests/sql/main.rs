//! Tests of whole statements, without a broker.

#![allow(clippy::unwrap_used)]

mod copies;
mod dialects;
mod examples;
mod fields;
mod fuzz;
mod groups;
mod keys;
mod lost;
mod names;
mod nanoseconds;
mod operators;
mod options;
mod plans;
mod run;
mod samples;
mod schemas;
mod support;
mod tables;
mod warnings;
mod workers;
