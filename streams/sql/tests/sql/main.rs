//! Tests of whole statements, without a broker.

#![allow(clippy::unwrap_used)]

mod answers;
mod chains;
mod changes;
mod copies;
mod cycles;
mod debezium;
mod dialects;
mod distinct;
mod edges;
mod examples;
mod fields;
mod fuzz;
mod groups;
mod hints;
mod keys;
mod lookups;
mod lost;
mod materialized;
mod names;
mod nanoseconds;
mod operators;
mod options;
mod over;
mod partials;
mod pg_catalog;
mod plans;
mod prepared;
mod rules;
mod run;
mod samples;
mod scans;
mod schemas;
mod since;
mod spellings;
mod spill;
mod support;
mod syntax;
mod tables;
mod types;
mod views;
mod warnings;
mod workers;
mod writes;
