//! The harness for tests with real processes, and the pipelines that those tests run. The simulator is the
//! crate `vltava-sim`.

// It has no code, but gives this package the features of the whole workspace.
use vltava_features as _;

pub mod ballast;
pub mod chaos;
pub mod embedded;
pub mod fragile;
pub mod harness;
pub mod numbers;
pub mod pairs;
pub mod stalled_disk;
pub mod under_test;
