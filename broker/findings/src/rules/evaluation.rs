//! Runs rules so that a panic of one hides no finding of the others.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::{About, Finding, Level, Rule, step};
use crate::text::plain_list;

/// The title of the finding about rules that have panicked.
const TITLE: &str = "Some checks for problems keep failing";

/// The findings of one check so far.
#[derive(Default)]
pub(super) struct Evaluation {
    found: Vec<Finding>,
    /// The subjects of the rules that have panicked.
    failed: BTreeSet<&'static str>,
}

impl Evaluation {
    /// Adds the findings of a rule. `subject` completes "The node cannot check".
    pub(super) fn add<I: IntoIterator<Item = Finding>>(
        &mut self,
        subject: &'static str,
        rule: impl FnOnce() -> I,
    ) {
        self.run(subject, |found| found.extend(rule()));
    }

    /// Runs a step that may change the findings so far. Returns `None` after a panic.
    pub(super) fn run<T>(
        &mut self,
        subject: &'static str,
        work: impl FnOnce(&mut Vec<Finding>) -> T,
    ) -> Option<T> {
        let result = catch_unwind(AssertUnwindSafe(|| work(&mut self.found)));
        if result.is_err() {
            self.failed.insert(subject);
        }
        result.ok()
    }

    /// All findings, with one more if a rule has panicked. It omits the panic's message, which may have
    /// names or records.
    pub(super) fn finish(mut self) -> Vec<Finding> {
        if !self.failed.is_empty() {
            let subjects = plain_list(&Vec::from_iter(self.failed));
            let log = "journalctl -u vltava | grep -A 1 panicked".to_owned();
            self.found.push(Finding {
                level: Level::Warning,
                rule: Rule::NodeProblem,
                title: TITLE.to_owned(),
                cause: format!(
                    "The node cannot check {subjects} without a panic, so findings may be missing. No alert \
                     is resolved meanwhile."
                ),
                steps: vec![step("This is a bug. For its location, see the node's log:", log)],
                about: About::Cluster,
            });
        }
        self.found
    }
}

/// Whether a rule has panicked, so that the absence of a finding says nothing.
pub(crate) fn is_incomplete(found: &[Finding]) -> bool {
    found.iter().any(|finding| finding.rule == Rule::NodeProblem && finding.title == TITLE)
}

/// The finding about a rule for groups that has panicked.
#[cfg(test)]
pub(crate) fn failure_of_a_rule() -> Finding {
    let mut evaluation = Evaluation::default();
    evaluation.add::<Option<Finding>>("groups", || panic!("a planned panic"));
    evaluation.finish().remove(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rule_that_panics_is_reported_and_the_others_still_run() {
        let other = Finding { title: "other".to_owned(), ..failure_of_a_rule() };
        let mut evaluation = Evaluation::default();
        evaluation.add("disks", || Some(other.clone()));
        evaluation.add::<Option<Finding>>("groups", || panic!("a planned panic"));
        evaluation.add("clients", || Some(other.clone()));
        let found = evaluation.finish();
        assert_eq!(found[..2], [other.clone(), other]);
        assert!(found[2].cause.starts_with("The node cannot check groups without a panic"));
        assert!(is_incomplete(&found) && !is_incomplete(&found[..2]));
    }
}
