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

use vltava_tests::harness::{Need, Suite};

pub(super) fn add(suite: &mut Suite) {
    suite.add(state::counts_are_exact_through_sigkill).takes(20, 60);
    suite.add(reset::own_outputs_are_read_once_after_a_reset);
    suite.add(reset::only_a_reset_deletes_the_changelog_that_a_pipeline_has_created).takes(2, 30);
    suite.add(compacted::missed_tombstone_deletes_its_row).takes(3, 30);
    suite.add(operators::results_of_operators_are_read_by_librdkafka).takes(5, 30);
    suite.add(fatal::fatal_record_is_skipped_after_two_crashes).takes(2, 50);
    suite.add(crash::sigterm_repeats_nothing).takes(15, 80);
    suite.add(cluster::next_leader_continues_after_sigkill).takes(15, 80);
    suite.add(checkpoints::restart_replays_only_what_the_checkpoint_lacks).takes(15, 80);
    for (case, is_separate) in [("shared_disk", false), ("separate_disk", true)] {
        suite
            .add_case(checkpoints::checkpoint_that_does_not_fit_waits, case, move |test| {
                test(is_separate)
            })
            .needs(&[Need::Mounts])
            .takes(10, 40);
    }
    suite.add(cluster::suspended_node_blocks_no_task).takes(15, 80);
    suite.add(fatal::fatal_record_is_skipped_after_it_crashed_two_nodes).takes(15, 80);
    suite.add(state::counts_are_exact_through_failovers_and_resets).takes(15, 80);
    suite.add(teams::any_node_responds_for_the_pipelines_of_all).takes(15, 80);
    suite.add(state::five_nodes_count_with_three_replicas).takes(15, 80);
    suite.add(remote::join_reads_from_other_nodes).takes(50, 40);
    suite.add(crash::nothing_is_lost_by_sigkill).needs(&[Need::JAVA]).takes(15, 80);
    suite.add(reference::results_are_those_of_the_reference).needs(&[Need::JAVA]).takes(15, 80);
    suite.add(operators::results_of_operators_are_read_by_java).needs(&[Need::JAVA]).takes(15, 80);
}
