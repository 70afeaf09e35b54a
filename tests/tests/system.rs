//! The system tests: foreign clients, Apache Kafka, databases, a browser, power cuts, and long runs of
//! clusters. A test whose tool is missing is skipped, and fails with `CI=true`.
//!
//! ```text
//! cargo test --workspace --test system [FILTER]
//! ```

mod suite;

fn main() -> std::process::ExitCode {
    suite::main(vltava_tests::harness::Tier::System)
}
