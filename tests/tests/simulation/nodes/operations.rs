//! The scenarios with an operator, with faults of disks, and with recoveries. The seed modulo the number of
//! a scenario's cases selects one.

use vltava_tests::harness::Suite;

use super::simulate;

pub(super) fn add(suite: &mut Suite) {
    suite.add(nodes_are_suspended_replaced_added_and_removed).takes(8, 100);
    suite.add(damaged_records_are_repaired_or_kept).takes(15, 100);
    suite.add(disasters_lose_only_what_plans_name).takes(12, 100);
    suite.add(random_changes_violate_no_invariant).takes(10, 100);
    suite.add(random_disk_faults_violate_no_invariant).takes(5, 100);
    suite.add(random_recoveries_violate_no_invariant).takes(10, 100);
    #[cfg(feature = "planted-bugs")]
    suite.add(planted_bugs_of_recoveries_are_detected).takes(12, 100);
}

fn nodes_are_suspended_replaced_added_and_removed() {
    simulate("members", 1, 12);
}

fn damaged_records_are_repaired_or_kept() {
    simulate("damage", 1, 11);
}

fn disasters_lose_only_what_plans_name() {
    simulate("disasters", 1, 7);
}

fn random_changes_violate_no_invariant() {
    simulate("operator", 1, 1);
}

fn random_disk_faults_violate_no_invariant() {
    simulate("disks", 1, 1);
}

fn random_recoveries_violate_no_invariant() {
    simulate("recovery", 1, 4);
}

#[cfg(feature = "planted-bugs")]
fn planted_bugs_of_recoveries_are_detected() {
    for (bug, case, violation) in [
        ("abandoned-replica-deleted", 0, "the last intact copy"),
        ("producer-epochs-given-twice", 0, "is assigned twice"),
        ("floor-ignored", 0, "of the added partition"),
        ("schema-ids-given-twice", 1, "the schema id"),
        ("skip-ends-at-billion", 1, "passed before a recovery"),
        ("empty-directory-admitted", 2, "has replaced the only replica"),
        ("offset-bound-not-raised", 2, "passed before a recovery"),
        ("unopened-replica-ignored", 3, "intact on a running node"),
        ("damaged-log-ignored", 3, "intact on a running node"),
    ] {
        let (has_passed, output) = super::run(&["--scenario", "disasters", "--bug", bug], case, 1);
        assert!(!has_passed && output.contains(violation), "{bug}: {output}");
    }
}
