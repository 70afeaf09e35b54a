//! Whether one schema can read what another one has written: Avro's rules of schema resolution.
//!
//! Each pair of a reader's and a writer's type is compared once, from a list and not by
//! recursion. In a union, only the branch that a reader would choose counts. Java's check accepts
//! any branch with the same simple name, even if its reader then fails on another one.

use std::collections::HashSet;
use std::mem::discriminant;

use super::{AvroSchema, Enum, Field, Kind, Logical, Node, NodeId, Record};
use crate::error::excerpt;
use crate::limits::{Budget, Exhausted};
use crate::{CompatibilityReport, Difference, SchemaError};

/// A path shows at most this many of its last steps.
const PATH_STEPS: usize = 32;

impl AvroSchema {
    pub(crate) fn can_read(&self, writer: &Self) -> Result<CompatibilityReport, SchemaError> {
        let mut comparison = Comparison {
            readers: &self.nodes,
            writers: &writer.nodes,
            pairs: Vec::new(),
            seen: HashSet::new(),
            current: 0,
            budget: Budget::for_schemas(),
            report: CompatibilityReport::default(),
        };
        let root = self.nodes[self.root].named.as_ref().map_or("", |named| named.name.parts().1);
        comparison.add(self.root, writer.root, root)?;
        while let Some(&Pair { reader, writer, .. }) = comparison.pairs.get(comparison.current) {
            comparison.compare(reader, writer)?;
            comparison.current += 1;
        }
        Ok(comparison.report)
    }
}

struct Pair<'a> {
    reader: NodeId,
    writer: NodeId,
    /// The pair that this one is a part of, and the step from there.
    parent: usize,
    step: &'a str,
}

struct Comparison<'a> {
    readers: &'a [Node],
    writers: &'a [Node],
    pairs: Vec<Pair<'a>>,
    seen: HashSet<(NodeId, NodeId)>,
    /// The pair that is being compared.
    current: usize,
    budget: Budget,
    report: CompatibilityReport,
}

/// How well a reader's type matches a writer's, before their members are compared. Best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Match {
    Exact,
    Alias,
    SimpleName,
    Promotion,
}

impl<'a> Comparison<'a> {
    fn add(&mut self, reader: NodeId, writer: NodeId, step: &'a str) -> Result<(), Exhausted> {
        if self.seen.insert((reader, writer)) {
            self.pairs.push(Pair { reader, writer, parent: self.current, step });
        }
        self.budget.spend(8)
    }

    fn compare(&mut self, reader_id: NodeId, writer_id: NodeId) -> Result<(), Exhausted> {
        let (reader, writer) = (&self.readers[reader_id], &self.writers[writer_id]);
        match (&reader.kind, &writer.kind) {
            (_, Kind::Union(branches)) => {
                return branches.iter().try_for_each(|&branch| self.add(reader_id, branch, ""));
            }
            (Kind::Union(branches), _) => return self.choose(branches, writer_id),
            _ if self.matches(reader, writer)?.is_none() => return self.mismatch(reader, writer),
            (Kind::Array(reader), Kind::Array(writer)) => self.add(*reader, *writer, "[]")?,
            (Kind::Map(reader), Kind::Map(writer)) => self.add(*reader, *writer, "*")?,
            (Kind::Record(reader), Kind::Record(writer)) => self.records(reader, writer)?,
            (Kind::Enum(reader), Kind::Enum(writer)) => self.enums(reader, writer)?,
            (Kind::Fixed(read), Kind::Fixed(written)) if read != written => {
                let sentence = format!("the reader has {read} bytes, and the writer {written}");
                self.problem("FIXED_SIZE_MISMATCH", "", sentence, "keep the size")?;
            }
            _ => {}
        }
        self.meanings(reader, writer)
    }

    fn matches(&mut self, reader: &Node, writer: &Node) -> Result<Option<Match>, Exhausted> {
        let aliases = reader.named.as_ref().map_or(0, |named| named.aliases.len());
        let name_len = reader.full_name().len() + writer.full_name().len();
        self.budget.spend((1 + aliases) * (1 + name_len / 128))?;
        if discriminant(&reader.kind) != discriminant(&writer.kind) {
            let is_promotion = matches!(
                (&writer.kind, &reader.kind),
                (Kind::Int, Kind::Long)
                    | (Kind::Int | Kind::Long, Kind::Float)
                    | (Kind::Int | Kind::Long | Kind::Float, Kind::Double)
                    | (Kind::String, Kind::Bytes)
                    | (Kind::Bytes, Kind::String)
            );
            return Ok(is_promotion.then_some(Match::Promotion));
        }
        Ok(match (&reader.named, &writer.named) {
            (Some(reader), Some(writer)) if reader.name != writer.name => {
                if reader.aliases.contains(&writer.name) {
                    Some(Match::Alias)
                } else {
                    (reader.name.parts().1 == writer.name.parts().1).then_some(Match::SimpleName)
                }
            }
            _ => Some(Match::Exact),
        })
    }

    fn choose(&mut self, branches: &[NodeId], writer_id: NodeId) -> Result<(), Exhausted> {
        let writer = &self.writers[writer_id];
        let mut best: Option<(Match, NodeId)> = None;
        for &branch in branches {
            match self.matches(&self.readers[branch], writer)? {
                Some(Match::Exact) => return self.add(branch, writer_id, ""),
                Some(found) if best.is_none_or(|(best, _)| found < best) => {
                    best = Some((found, branch));
                }
                _ => {}
            }
        }
        if let Some((_, branch)) = best {
            return self.add(branch, writer_id, "");
        }
        let name = excerpt(writer.full_name());
        let sentence = format!("the writer can write {name}, which the reader's union lacks");
        self.problem("MISSING_UNION_BRANCH", "", sentence, "keep the same types in the union")
    }

    fn mismatch(&mut self, reader: &Node, writer: &Node) -> Result<(), Exhausted> {
        let (read, written) = (excerpt(reader.full_name()), excerpt(writer.full_name()));
        if discriminant(&reader.kind) == discriminant(&writer.kind) {
            let sentence = format!("the reader's type is named {read}, and the writer's {written}");
            let remedy =
                format!("keep the name, or give the reader's type the alias \"{written}\"");
            return self.problem("NAME_MISMATCH", "", sentence, &remedy);
        }
        let sentence = format!("the writer's {written} cannot be read as the reader's {read}");
        self.problem(
            "TYPE_MISMATCH",
            "",
            sentence,
            "keep the type, and add a field for the new one",
        )
    }

    fn records(&mut self, reader: &'a Record, writer: &Record) -> Result<(), Exhausted> {
        for field in &reader.fields {
            let mut sources: Vec<&Field> = Vec::new();
            for name in std::iter::once(&field.name).chain(&field.aliases) {
                self.budget.spend(1 + name.len() / 32)?;
                sources.extend(writer.positions.get(name).map(|&at| &writer.fields[at]));
            }
            let Some(source) = sources.first() else {
                if field.default.is_none() {
                    let sentence =
                        "the writer lacks this field, and the reader has no default for it";
                    let kind = "READER_FIELD_MISSING_DEFAULT_VALUE";
                    let remedy = "give the field a default";
                    self.problem(kind, &field.name, sentence.to_owned(), remedy)?;
                }
                continue;
            };
            if let Some(other) = sources.iter().find(|other| other.name != source.name) {
                let (first, second) = (excerpt(&source.name), excerpt(&other.name));
                let sentence =
                    format!("the reader's field matches both {first} and {second} of the writer");
                self.problem("NAME_MISMATCH", &field.name, sentence, "remove the alias")?;
            }
            self.add(field.node, source.node, &field.name)?;
        }
        Ok(())
    }

    fn enums(&mut self, reader: &Enum, writer: &Enum) -> Result<(), Exhausted> {
        if reader.default.is_some() {
            return Ok(());
        }
        self.budget.spend(writer.symbols.iter().map(|symbol| 1 + symbol.len() / 32).sum())?;
        let missing = writer.symbols.iter().filter(|it| !reader.positions.contains_key(*it));
        let missing: Vec<&str> = missing.map(String::as_str).collect();
        if missing.is_empty() {
            return Ok(());
        }
        let sentence = format!("the reader's enum lacks {}", excerpt(&missing.join(", ")));
        let remedy = "keep the same symbols, or give the reader's enum a default";
        self.problem("MISSING_ENUM_SYMBOLS", "", sentence, remedy)
    }

    /// Avro resolves only the underlying types, so milliseconds can be read as microseconds.
    fn meanings(&mut self, reader: &Node, writer: &Node) -> Result<(), Exhausted> {
        let meaning = |node: &Node| match node.logical? {
            Logical::Decimal { scale, .. } => Some(format!("a decimal with scale {scale}")),
            Logical::Temporal(temporal) => Some(temporal.to_string()),
            Logical::Uuid | Logical::Other => None,
        };
        let (read, written) = (meaning(reader), meaning(writer));
        if read != written {
            let read = read.unwrap_or_else(|| format!("plain {}", reader.kind.keyword()));
            let written = written.unwrap_or_else(|| format!("plain {}", writer.kind.keyword()));
            let sentence =
                format!("what is written as {written} is read as {read}, without conversion");
            let remedy = "keep the logical type, and add a field for the new one";
            let warning = self.difference("LOGICAL_TYPE_CHANGED", "", sentence, remedy)?;
            self.report.add_warning(warning);
        }
        Ok(())
    }

    fn problem(
        &mut self,
        kind: &'static str,
        step: &str,
        sentence: String,
        remedy: &str,
    ) -> Result<(), Exhausted> {
        let problem = self.difference(kind, step, sentence, remedy)?;
        self.report.add_problem(problem);
        Ok(())
    }

    /// A difference at `step` of the current pair.
    fn difference(
        &mut self,
        kind: &'static str,
        step: &str,
        sentence: String,
        remedy: &str,
    ) -> Result<Difference, Exhausted> {
        let ancestors = std::iter::successors(Some(self.current), |&at| {
            (at > 0).then(|| self.pairs[at].parent)
        });
        let steps = std::iter::once(step).chain(ancestors.map(|at| self.pairs[at].step));
        let steps: Vec<&str> = steps.filter(|step| !step.is_empty()).take(PATH_STEPS).collect();
        let mut path = String::new();
        for step in steps.iter().rev() {
            if !path.is_empty() && *step != "[]" {
                path.push('.');
            }
            path.push_str(&excerpt(step));
        }
        self.budget.spend(8 + path.len() / 8)?;
        Ok(Difference { kind, path, sentence, remedy: remedy.to_owned() })
    }
}
