//! Tests of whole statements, without a broker.

#![allow(clippy::unwrap_used)]

mod examples;
mod fuzz;
mod plans;
mod run;
mod support;
