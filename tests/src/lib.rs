//! The deterministic simulator ([`sim`]), the harness for tests with real processes ([`harness`]), and the
//! pipelines that those tests run.

pub mod fragile;
pub mod harness;
pub mod numbers;
pub mod sim;

/// Compiles the code in `README.md`.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
pub struct Readme;
