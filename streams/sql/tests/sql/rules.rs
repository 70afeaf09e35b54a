//! Inverts each flag of `Rules`, and checks that an example or a test then fails.
//!
//! Running all examples for each flag would take minutes. So an example in `scenarios` names the flag that it
//! detects, with the comment `-- flag NAME`. Other flags change what no example shows, and have a test.

use std::panic::{AssertUnwindSafe, catch_unwind};

use vltava_streams::weighted::plant;

use crate::examples::{self, Example, comments};
use crate::{
    cycles, dialects, distinct, edges, groups, materialized, names, plans, spellings, writes,
};

const TESTS: &[(&str, fn())] = &[
    ("avoids_cycles", cycles::third_dialect_repartitions_only_the_table_on_the_cycle),
    ("combines_changes", materialized::pipelines_get_the_new_plans_only_in_dialect_3),
    ("combines_rows", dialects::plans_of_each_dialect_match_their_samples),
    ("counts_deleted_rows", writes::delete_by_key_counts_existing_rows_only_in_dialect_3),
    ("derives_growth", materialized::state_grows_with_the_records_only_if_a_note_says_so),
    ("distinguishes_quoted_fields", groups::different_arguments_with_the_same_text_share_no_state),
    (
        "filters_right_side",
        plans::right_side_of_an_inner_join_is_tested_before_and_after_it_is_stored,
    ),
    ("groups_below_joins", materialized::pipelines_get_the_new_plans_only_in_dialect_3),
    ("keeps_spellings", spellings::only_spelled_keys_add_state_and_only_in_dialect_3),
    ("limits_records", edges::long_key_fails_except_in_a_pipeline_of_the_first_dialect),
    ("names_lookups", plans::lookup_keeps_its_name_in_a_replacement),
    ("preserves_types", names::key_does_not_become_the_first_message),
    ("shares_marks", groups::shared_marks_match_their_samples),
    ("shares_sources", dialects::plans_of_each_dialect_match_their_samples),
    ("skips_unchanged_rankings", plans::row_without_a_place_changes_its_ranking_only_in_dialect_1),
    ("stores_chunks", dialects::only_dialect_2_keeps_a_rarely_read_side_in_chunks),
    ("stores_distinct_values", distinct::second_dialect_keeps_its_sets),
];

/// The names of the flags. They are read from the source, so that a new one cannot be forgotten.
fn flags() -> Vec<&'static str> {
    let lines = include_str!("../../src/rules.rs").lines();
    lines.filter_map(|line| line.strip_suffix(": bool,")?.rsplit(' ').next()).collect()
}

/// Whether a check panics while a flag is inverted.
fn detects(flag: &'static str, check: &dyn Fn()) -> bool {
    plant(Some(flag));
    let outcome = catch_unwind(AssertUnwindSafe(check));
    plant(None);
    outcome.is_err()
}

#[test]
fn each_inverted_flag_is_detected() {
    let mut examples = examples::all("3");
    examples.retain(|it| it.place.contains("/scenarios/"));
    let flags = flags();
    assert!(TESTS.iter().all(|(flag, _)| flags.contains(flag)), "not all flags are in {flags:?}");
    let mut missed = Vec::new();
    for flag in flags {
        let fails = |example: &&Example| detects(flag, &|| example.check().unwrap());
        let mut named = examples.iter().filter(|it| comments(&it.text, "flag").contains(&flag));
        let mut tests = TESTS.iter().filter(|it| it.0 == flag);
        if named.any(|it| fails(&it)) || tests.any(|(_, test)| detects(flag, test)) {
            continue;
        }
        missed.push(match examples.iter().find(fails) {
            Some(example) => format!("add `-- flag {flag}` to the example at {}", example.place),
            None => format!("add an example or a test that detects the inversion of {flag}"),
        });
    }
    assert!(missed.is_empty(), "{}", missed.join("\n"));
}
