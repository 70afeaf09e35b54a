//! Whether a reader's schema accepts all documents of a writer's.
//!
//! The check follows the rules of Confluent's registry, which compare keyword by keyword. They reject some
//! harmless changes, such as from `const` to `enum`. They also accept some that make documents invalid:
//! those are [warnings](unchecked) here.
//!
//! Each pair of subschemas has a [`Grade`]. It starts as the best one, which is how recursive schemas
//! end, and can only get worse. Then the pairs that have used it are graded again. Sentences are
//! written afterwards, only for the pairs that the result depends on.

mod keywords;
mod shape;
mod unchecked;
mod unions;

use std::collections::{HashMap, HashSet, VecDeque};
use std::fmt::Arguments;

use self::shape::{Part, Shape};
use super::graph::{Graph, Types, pointer_step};
use super::pattern::Memory;
use crate::limits::{Budget, Exhausted};
use crate::report::MAX_DIFFERENCES;
use crate::{CompatibilityReport, Difference, SchemaError};

/// Deeper pairs wait in the queue, so that long chains of references need no stack.
const MAX_RECURSION: usize = 24;
/// What a pair takes from the budget, which thereby bounds memory.
const PAIR_STEPS: usize = 8;

pub(super) fn compare(writer: &Graph, reader: &Graph) -> Result<CompatibilityReport, SchemaError> {
    let mut comparison = Comparison {
        pairs: Vec::new(),
        ids: HashMap::new(),
        queue: VecDeque::new(),
        current: None,
        worst: Grade::Compatible,
        depth: 0,
        report: None,
        budget: Budget::for_schemas(),
        overlap_budget: Budget::for_schemas(),
        memory: Memory::default(),
    };
    let root = comparison.pair(Shape::of(writer, Graph::ROOT), Shape::of(reader, Graph::ROOT))?;
    while let Some(id) = comparison.queue.pop_front() {
        comparison.evaluate(id)?;
    }
    Ok(comparison.explain(root)?)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Grade {
    Compatible,
    /// Compatible under Confluent's rules, but the reader may reject a document.
    Doubtful,
    Incompatible,
}

struct Pair<'a> {
    writer: Shape<'a>,
    reader: Shape<'a>,
    grade: Grade,
    is_queued: bool,
    /// The pairs that have used its present grade.
    dependents: Vec<usize>,
}

/// Collects the differences that have the grade of the whole comparison.
struct Report {
    grade: Grade,
    differences: Vec<Difference>,
    /// The pairs that have more of them.
    nested: VecDeque<usize>,
}

/// A difference, before it is known whether anybody reads it.
#[derive(Clone, Copy)]
struct Note<'a> {
    kind: &'static str,
    /// The subschema, and the steps from there.
    at: (Shape<'a>, &'a [&'a str]),
    sentence: Arguments<'a>,
    remedy: &'a str,
}

type Compared<T = ()> = Result<T, Exhausted>;

struct Comparison<'a> {
    pairs: Vec<Pair<'a>>,
    ids: HashMap<(Shape<'a>, Shape<'a>), usize>,
    queue: VecDeque<usize>,
    /// The pair that is being graded, and its grade so far.
    current: Option<usize>,
    worst: Grade,
    depth: usize,
    report: Option<Report>,
    budget: Budget,
    /// For proving that alternatives exclude each other. Its end causes a warning, not an error.
    overlap_budget: Budget,
    memory: Memory,
}

impl<'a> Comparison<'a> {
    /// Makes the current pair depend on this one.
    fn pair(&mut self, writer: Shape<'a>, reader: Shape<'a>) -> Compared<usize> {
        self.budget.spend(1)?;
        let new = self.pairs.len();
        let id = *self.ids.entry((writer, reader)).or_insert(new);
        if id == new {
            self.budget.spend(PAIR_STEPS)?;
            let grade = Grade::Compatible;
            let dependents = Vec::new();
            self.pairs.push(Pair { writer, reader, grade, is_queued: true, dependents });
            if self.depth < MAX_RECURSION { self.evaluate(id)? } else { self.queue.push_front(id) }
        }
        let dependents = &mut self.pairs[id].dependents;
        dependents.extend(self.current.filter(|current| dependents.last() != Some(current)));
        Ok(id)
    }

    fn evaluate(&mut self, id: usize) -> Compared {
        self.pairs[id].is_queued = false;
        let outer = (self.current.replace(id), self.worst, self.report.take());
        self.worst = Grade::Compatible;
        self.depth += 1;
        self.rules(self.pairs[id].writer, self.pairs[id].reader)?;
        if self.worst > self.pairs[id].grade {
            self.pairs[id].grade = self.worst;
            for dependent in std::mem::take(&mut self.pairs[id].dependents) {
                if !std::mem::replace(&mut self.pairs[dependent].is_queued, true) {
                    self.queue.push_back(dependent);
                }
            }
        }
        (self.current, self.worst, self.report) = outer;
        self.depth -= 1;
        Ok(())
    }

    fn explain(mut self, root: usize) -> Compared<CompatibilityReport> {
        let grade = self.pairs[root].grade;
        if grade == Grade::Compatible {
            return Ok(CompatibilityReport::default());
        }
        self.budget = Budget::for_schemas();
        self.overlap_budget = Budget::for_schemas();
        self.report = Some(Report { grade, differences: Vec::new(), nested: [root].into() });
        let mut seen = HashSet::new();
        while let Some(id) = self.report.as_mut().and_then(|report| report.nested.pop_front()) {
            if seen.insert(id) {
                self.worst = Grade::Compatible;
                self.rules(self.pairs[id].writer, self.pairs[id].reader)?;
            }
        }
        let differences = self.report.map_or_default(|report| report.differences);
        let mut result = CompatibilityReport::default();
        if grade == Grade::Doubtful {
            result.warnings = differences;
        } else if differences.is_empty() {
            // The explanations of recursive alternatives can point at each other.
            result.add_problem(Difference {
                kind: "COMBINED_TYPE_SUBSCHEMAS_CHANGED",
                path: "#".to_owned(),
                sentence: "an alternative of the writer has no counterpart in the reader"
                    .to_owned(),
                remedy: "keep each alternative".to_owned(),
            });
        } else {
            result.problems = differences;
        }
        Ok(result)
    }

    /// The grade of a pair, which does not count for the current one.
    fn grade(&mut self, writer: Shape<'a>, reader: Shape<'a>) -> Compared<Grade> {
        let id = self.pair(writer, reader)?;
        Ok(self.pairs[id].grade)
    }

    /// Makes the differences of a pair count for the current one.
    fn include(&mut self, writer: Shape<'a>, reader: Shape<'a>) -> Compared {
        let id = self.pair(writer, reader)?;
        let grade = self.pairs[id].grade;
        self.worst = self.worst.max(grade);
        if let Some(report) = self.report.as_mut().filter(|report| report.grade == grade) {
            report.nested.push_back(id);
        }
        Ok(())
    }

    fn reject(&mut self, note: Note<'_>) {
        self.note(Grade::Incompatible, note);
    }

    fn warn(&mut self, note: Note<'_>) {
        self.note(Grade::Doubtful, note);
    }

    fn note(
        &mut self,
        grade: Grade,
        Note { kind, at: (shape, steps), sentence, remedy }: Note<'_>,
    ) {
        self.worst = self.worst.max(grade);
        let Some(report) = self.report.as_mut().filter(|report| report.grade == grade) else {
            return;
        };
        let mut path = shape.node.place.pointer(&shape.graph.sources);
        path.extend(steps.iter().map(|step| format!("/{}", pointer_step(step))));
        let sentence = sentence.to_string();
        let remedy = remedy.to_owned();
        report.differences.push(Difference { kind, path, sentence, remedy });
        if report.differences.len() == MAX_DIFFERENCES {
            // No difference has this grade.
            report.grade = Grade::Compatible;
            report.nested.clear();
        }
    }

    fn rules(&mut self, writer: Shape<'a>, reader: Shape<'a>) -> Compared {
        if writer.part == Part::Never || reader.part == Part::Any || self.unions(writer, reader)? {
            return Ok(());
        }
        if !writer.is_like(reader) {
            self.type_changed(writer, reader);
            return Ok(());
        }
        match reader.part {
            Part::Typed(types) | Part::Untyped(types) => {
                self.types(writer, reader);
                match types {
                    Types::INTEGER | Types::NUMBER => self.numbers(writer, reader),
                    Types::STRING => self.strings(writer, reader),
                    Types::ARRAY => self.arrays(writer, reader),
                    Types::OBJECT => self.objects(writer, reader),
                    _ => Ok(()),
                }
            }
            Part::Enum | Part::Const => self.values(writer, reader),
            Part::Not => self.negations(writer, reader),
            Part::If => self.conditions(writer, reader),
            _ => Ok(()),
        }
    }

    fn type_changed(&mut self, writer: Shape<'a>, reader: Shape<'a>) {
        let note = Note {
            kind: "TYPE_CHANGED",
            at: (reader, &[]),
            sentence: format_args!("the writer has {writer}, and the reader has {reader}"),
            remedy: "keep the type and its form, or add the new one as an alternative",
        };
        // Kafka Connect has changed the type of its decimals.
        let is_bytes = |shape: Shape<'_>| {
            shape.json().get("connect.type").is_some_and(|it| it.as_str() == Some("bytes"))
        };
        if is_bytes(writer) && is_bytes(reader) {
            self.warn(Note { kind: "UNCHECKED_CONNECT_BYTES", ..note });
        } else {
            self.reject(note);
        }
    }
}
