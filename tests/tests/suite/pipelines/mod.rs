//! Pipelines in a separate process and in this one: killed under load, read by standard clients, and
//! inspected with Kafka's tools.

mod cluster;
mod compacted;
mod crash;
mod fatal;
mod operators;
mod readers;
mod reference;
mod reset;
mod state;
mod tables;

use std::process::ExitCode;

use libtest_mimic::Trial;
use vltava_tests::harness;

/// As in the shipped binary: an oversized array count reserves memory, but does not touch it.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let trials = vec![
        Trial::ignorable_test("nothing_is_lost_by_sigkill", crash::nothing_is_lost),
        harness::trial("sigterm_repeats_nothing", crash::a_stop_repeats_nothing),
        Trial::ignorable_test("counts_are_exact_through_sigkill", state::counts_are_exact),
        harness::trial("another_node_goes_on", cluster::another_node_goes_on),
        harness::trial("a_silent_node_holds_up_nobody", cluster::a_silent_node_holds_up_nobody),
        Trial::ignorable_test(
            "results_are_those_of_the_reference",
            reference::same_as_kafka_streams,
        ),
        harness::trial("a_fatal_record_ends_two_processes", fatal::one_node_comes_back),
        harness::trial("a_fatal_record_ends_two_nodes", fatal::a_cluster_comes_back),
        harness::trial("another_node_counts_on", state::another_node_counts_on),
        harness::trial("five_nodes_count_with_three_replicas", state::more_nodes_than_replicas),
        harness::trial("own_outputs_are_read_once", reset::own_outputs_are_read_once),
        harness::trial(
            "a_missed_tombstone_deletes_its_row",
            compacted::a_missed_tombstone_deletes_its_row,
        ),
        harness::trial("operators_read_by_librdkafka", operators::read_by_librdkafka),
        Trial::ignorable_test("operators_read_by_java", operators::read_by_java),
    ];
    harness::run(trials, 1)
}
