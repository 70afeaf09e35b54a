//! Pipelines in a separate process and in this one: killed under load, read by standard clients, and
//! inspected with Kafka's tools.

mod checkpoints;
mod cluster;
mod compacted;
mod crash;
mod fatal;
mod operators;
mod readers;
mod reference;
mod remote;
mod reset;
mod state;
mod tables;
mod teams;

use vltava_tests::harness::{Need, Suite, Tested};

pub(super) fn add(suite: &mut Suite) {
    suite.add("counts_are_exact_through_sigkill", state::counts_are_exact).takes(20, 60);
    suite.add("own_outputs_are_read_once_after_a_reset", reset::own_outputs_are_read_once);
    suite
        .add("missed_tombstone_deletes_its_row", compacted::a_missed_tombstone_deletes_its_row)
        .takes(3, 30);
    suite.add("operators_read_by_librdkafka", operators::read_by_librdkafka).takes(5, 30);
    suite.add("fatal_record_is_skipped_after_two_crashes", fatal::one_node_comes_back).takes(2, 50);
    for (name, test) in [
        ("sigterm_repeats_nothing", crash::a_stop_repeats_nothing as fn() -> Tested),
        ("next_leader_continues_after_sigkill", cluster::another_node_goes_on),
        (
            "restart_replays_only_what_the_checkpoint_lacks",
            checkpoints::restart_replays_only_the_rest,
        ),
        ("suspended_node_blocks_no_task", cluster::a_silent_node_holds_up_nobody),
        ("fatal_record_is_skipped_after_it_crashed_two_nodes", fatal::a_cluster_comes_back),
        ("counts_are_exact_through_failovers_and_resets", state::another_node_counts_on),
        ("any_node_answers_for_the_pipelines_of_all", teams::any_node_answers),
        ("five_nodes_count_with_three_replicas", state::more_nodes_than_replicas),
    ] {
        suite.add(name, test).system().takes(15, 80);
    }
    suite
        .add("join_reads_from_other_nodes", remote::join_reads_from_other_nodes)
        .system()
        .takes(50, 40);
    for (name, test) in [
        ("nothing_is_lost_by_sigkill", crash::nothing_is_lost as fn() -> Tested),
        ("results_are_those_of_the_reference", reference::same_as_kafka_streams),
        ("operators_read_by_java", operators::read_by_java),
    ] {
        suite.add(name, test).needs(&[Need::JAVA]).takes(15, 80);
    }
}
