//! Differences that Confluent's rules ignore, although the reader may reject a document because of them.
//!
//! These are warnings: a rejection would stop producers whose schemas that registry accepts.

use std::collections::HashSet;

use super::shape::{Combinator, Part, Shape};
use super::unions::Matching;
use super::{Compared, Comparison, Grade, Note};
use crate::json::document::Element;
use crate::json::graph::{ArrayRules, Graph, Node, NodeId, ObjectRules, Types};

/// How many references, branches and properties deep two alternatives are searched for a contradiction.
const MAX_OVERLAP_DEPTH: usize = 5;

/// What a subschema hides from the `unevaluatedItems` or `unevaluatedProperties` of its parent.
#[derive(PartialEq)]
enum Evaluates<'a> {
    Property(&'a str),
    Pattern(&'a str),
    Prefix(usize),
    Contained,
    Remainder,
}

/// A node with its schema.
type Subschema<'a> = (&'a Graph, &'a Node);

impl<'a> Comparison<'a> {
    pub(super) fn unchecked(&mut self, reader: Shape<'a>, keyword: &str) {
        self.warn(Note {
            kind: "UNCHECKED_KEYWORD",
            at: (reader, &[keyword]),
            sentence: format_args!("the reader may reject values that the writer allows"),
            remedy: "keep the writer's constraints, or check that no such record exists",
        });
    }

    /// Warns about `keyword`, unless a value that satisfies all of `ours` satisfies `theirs`.
    fn implies(
        &mut self,
        ours: &[Shape<'a>],
        theirs: Shape<'a>,
        (reader, keyword): (Shape<'a>, &str),
    ) -> Compared {
        let mut doubtful = None;
        for shape in ours {
            match self.grade(*shape, theirs)? {
                Grade::Compatible => return Ok(()),
                Grade::Doubtful => doubtful = Some(*shape),
                Grade::Incompatible => {}
            }
        }
        if let Some(shape) = doubtful {
            return self.include(shape, theirs);
        }
        self.unchecked(reader, keyword);
        Ok(())
    }

    pub(super) fn conditions(&mut self, writer: Shape<'a>, reader: Shape<'a>) -> Compared {
        let (ours, theirs) = (writer.node.condition, reader.node.condition);
        let Some(new) = theirs[0].map(|id| reader.child(id)) else { return Ok(()) };
        let old = writer.child_or_any(ours[0]);
        if ours[0].is_none()
            || self.grade(old, new)?.max(self.grade(new, old)?) != Grade::Compatible
        {
            self.unchecked(reader, "if");
            return Ok(());
        }
        for (position, keyword) in [(1, "then"), (2, "else")] {
            let (old, new) =
                (writer.child_or_any(ours[position]), reader.child_or_any(theirs[position]));
            self.implies(&[old], new, (reader, keyword))?;
        }
        Ok(())
    }

    pub(super) fn unchecked_items(
        &mut self,
        (writer, ours): (Shape<'a>, &ArrayRules),
        (reader, theirs): (Shape<'a>, &ArrayRules),
    ) -> Compared {
        if self.worst == Grade::Incompatible {
            return Ok(());
        }
        let hidden = self.hidden(writer, ours.unevaluated)?;
        let hides_the_same = hidden == self.hidden(reader, theirs.unevaluated)?;
        for position in 0..=ours.prefix.len().max(theirs.prefix.len()) {
            let (old, new) = (ours.schema_at(position), theirs.schema_at(position));
            let applies = hidden.is_empty() || (hides_the_same && new.is_none());
            let old = writer.child_or_any(old.or(ours.unevaluated.filter(|_| applies)));
            let keyword = if new.is_some() { "items" } else { "unevaluatedItems" };
            self.implies(
                &[old],
                reader.child_or_any(new.or(theirs.unevaluated)),
                (reader, keyword),
            )?;
        }
        if let Some(new) = theirs.contains.map(|id| reader.child(id)) {
            let old = writer.child_or_any(ours.contains);
            let least =
                |rules: &ArrayRules| rules.contains.map_or(0, |_| rules.contained.min.unwrap_or(1));
            let may_find_more =
                theirs.contained.max.is_some() && self.grade(new, old)? != Grade::Compatible;
            if may_find_more || least(theirs) > least(ours) {
                self.unchecked(reader, "contains");
            } else {
                self.implies(&[old], new, (reader, "contains"))?;
            }
        }
        Ok(())
    }

    pub(super) fn unchecked_properties(
        &mut self,
        (writer, ours): (Shape<'a>, &'a ObjectRules),
        (reader, theirs): (Shape<'a>, &'a ObjectRules),
    ) -> Compared {
        if self.worst == Grade::Incompatible {
            return Ok(());
        }
        if let Some(new) = theirs.names {
            self.implies(
                &[writer.child_or_any(ours.names)],
                reader.child(new),
                (reader, "propertyNames"),
            )?;
        }
        let hidden = self.hidden(writer, ours.unevaluated)?;
        let rest = |applies: bool| {
            writer.child_or_any(ours.additional.or(ours.unevaluated.filter(|_| applies)))
        };
        let new_rest = reader.child_or_any(theirs.additional.or(theirs.unevaluated));
        let keyword = if theirs.additional.is_some() {
            "additionalProperties"
        } else {
            "unevaluatedProperties"
        };
        let new_names = theirs.properties.iter().filter(|(name, _)| ours.property(name).is_none());
        for (name, _) in ours.properties.iter().chain(new_names) {
            self.budget.spend(hidden.len())?;
            let is_visible =
                hidden.iter().all(|it| matches!(it, Evaluates::Property(other) if other != name));
            let mut old = self.declared(name, (writer, ours), false)?;
            old.extend(old.is_empty().then(|| rest(is_visible)));
            let new = self.declared(name, (reader, theirs), true)?;
            if new.is_empty() {
                self.implies(&old, new_rest, (reader, keyword))?;
            }
            let is_named = theirs.property(name).is_some();
            for (position, shape) in new.into_iter().enumerate() {
                let keyword =
                    if position == 0 && is_named { "properties" } else { "patternProperties" };
                self.implies(&old, shape, (reader, keyword))?;
            }
        }
        // The names that neither declares. Only patterns with the same text match the same names.
        let same = |rules: &ObjectRules, text: &str| {
            let position =
                rules.patterns.binary_search_by(|it| it.0.text.as_str().cmp(text)).ok()?;
            Some(rules.patterns[position].1)
        };
        for (pattern, new) in &theirs.patterns {
            self.spend_on(&pattern.text)?;
            let candidates = match same(ours, &pattern.text) {
                Some(old) => vec![writer.child(old)],
                None => ours
                    .patterns
                    .iter()
                    .map(|it| writer.child(it.1))
                    .chain([rest(hidden.is_empty())])
                    .collect(),
            };
            for old in candidates {
                self.implies(&[old], reader.child(*new), (reader, "patternProperties"))?;
            }
        }
        for (pattern, old) in &ours.patterns {
            self.spend_on(&pattern.text)?;
            if same(theirs, &pattern.text).is_none() {
                self.implies(&[writer.child(*old)], new_rest, (reader, keyword))?;
            }
        }
        let hides_the_same =
            theirs.additional.is_none() && hidden == self.hidden(reader, theirs.unevaluated)?;
        self.implies(&[rest(hidden.is_empty() || hides_the_same)], new_rest, (reader, keyword))
    }

    /// The schemas that `properties` and `patternProperties` have for a name. A pattern that is not
    /// supported counts as `unknown`.
    fn declared(
        &mut self,
        name: &str,
        (parent, rules): (Shape<'a>, &ObjectRules),
        unknown: bool,
    ) -> Compared<Vec<Shape<'a>>> {
        let mut shapes = Vec::from_iter(rules.property(name).map(|id| parent.child(id)));
        for (pattern, schema) in &rules.patterns {
            if self.is_match(pattern, name)?.unwrap_or(unknown) {
                shapes.push(parent.child(*schema));
            }
        }
        Ok(shapes)
    }

    /// What the subschemas of `parent` hide from its keyword `unevaluated`.
    fn hidden(
        &mut self,
        parent: Shape<'a>,
        unevaluated: Option<NodeId>,
    ) -> Compared<Vec<Evaluates<'a>>> {
        let mut found = Vec::new();
        let mut seen = HashSet::new();
        let mut stack = Vec::from_iter(unevaluated.map(|_| (parent.node, false)));
        let is_array =
            matches!(parent.part, Part::Typed(Types::ARRAY) | Part::Untyped(Types::ARRAY));
        while let Some((node, is_inner)) = stack.pop() {
            let before = found.len();
            if let Some(rules) = node.array.as_ref().filter(|_| is_array) {
                found.extend(
                    rules
                        .contains
                        .filter(|_| rules.contains_evaluates)
                        .map(|_| Evaluates::Contained),
                );
                if is_inner {
                    found.push(Evaluates::Prefix(rules.prefix.len()));
                    found.extend(
                        rules
                            .schema_at(usize::MAX)
                            .or(rules.unevaluated)
                            .map(|_| Evaluates::Remainder),
                    );
                }
            }
            if let Some(rules) = node.object.as_ref().filter(|_| is_inner && !is_array) {
                found.extend(rules.properties.iter().map(|it| Evaluates::Property(&it.0)));
                found.extend(rules.patterns.iter().map(|it| Evaluates::Pattern(&it.0.text)));
                found.extend(rules.additional.or(rules.unevaluated).map(|_| Evaluates::Remainder));
            }
            self.budget.spend(found.len() - before)?;
            for id in
                node.conjuncts().chain(node.unions().flatten().copied()).chain(node.conditionals())
            {
                self.budget.spend(1)?;
                stack.extend(seen.insert(id).then(|| (&parent.graph[id], true)));
            }
        }
        Ok(found)
    }

    /// A value must match exactly one of the reader's alternatives, so a new or wider one can make it
    /// invalid.
    pub(super) fn overlaps(
        &mut self,
        writer: Shape<'a>,
        reader: Shape<'a>,
        matching: &Matching<'a>,
    ) -> Compared {
        let Matching { writers, readers, partners } = matching;
        let is_exclusive = writer.combinator() == Some(Combinator::One);
        let repeats = |shape: Shape<'_>| {
            shape.node.one_of.as_ref().is_some_and(|it| it.distinct < it.all.len())
        };
        let text = |shape: Shape<'a>| shape.json().get("oneOf").map(Element::text);
        let mut overlaps = repeats(reader) && !(is_exclusive && text(writer) == text(reader));
        for (branch, partner) in readers.iter().zip(partners) {
            if overlaps || readers.len() == 1 {
                break;
            } else if let Some(partner) = partner.filter(|_| is_exclusive)
                && self.grade(*branch, writers[partner])? == Grade::Compatible
            {
                continue;
            }
            let mut others =
                writers.iter().enumerate().filter(|(position, _)| Some(*position) != *partner);
            overlaps = others.any(|(_, other)| {
                let types = match other.part {
                    Part::Any => return true,
                    Part::Typed(types) => types,
                    _ => Types::ALL,
                };
                !self.exclude((other.graph, other.node), (branch.graph, branch.node), types, 0)
            });
        }
        if overlaps {
            self.warn(Note {
                kind: "UNCHECKED_ONE_OF",
                at: (reader, &["oneOf"]),
                sentence: format_args!("a value of the writer may match two alternatives, which the reader rejects"),
                remedy: "give each alternative a required property with a \"const\" of its own, or use \"anyOf\"",
            });
        }
        Ok(())
    }

    /// Whether it is certain that no value of `types` satisfies both.
    fn exclude(&mut self, a: Subschema<'a>, b: Subschema<'a>, types: Types, depth: usize) -> bool {
        let types = types & a.1.possible & b.1.possible;
        if self.overlap_budget.spend(1).is_err() || depth == MAX_OVERLAP_DEPTH {
            return false;
        }
        types == Types::NONE || self.refutes(a, b, types, depth) || self.refutes(b, a, types, depth)
    }

    /// Whether a keyword of `a` contradicts `b`.
    fn refutes(
        &mut self,
        (graph, a): Subschema<'a>,
        b: Subschema<'a>,
        types: Types,
        depth: usize,
    ) -> bool {
        let values = a.constant.as_ref().map(std::slice::from_ref).or(a.values.as_deref());
        if let Some(values) = values.filter(|_| b.1.constant.is_some() || b.1.values.is_some()) {
            let mut work = 0;
            let is_shared =
                values.iter().map(|it| graph.value(a, *it)).any(|value| match b.1.constant {
                    Some(index) => b.0.value(b.1, index).order(value, &mut work).is_eq(),
                    None => b.0.enumerates(b.1, value, &mut work),
                });
            return self.overlap_budget.spend(work).is_ok() && !is_shared;
        }
        if let (Types::OBJECT, Some(ours), Some(theirs)) = (types, &a.object, &b.1.object) {
            for name in &ours.required {
                if self.overlap_budget.spend(1 + name.len() / 32).is_err() {
                    return false;
                }
                let other = theirs
                    .property(name)
                    .or(theirs.additional.filter(|_| theirs.patterns.is_empty()));
                let Some(other) = other.map(|id| (b.0, &b.0[id])) else { continue };
                let own = ours.property(name).map(|id| (graph, &graph[id]));
                if other.1.possible == Types::NONE
                    || own.is_some_and(|own| self.exclude(own, other, Types::ALL, depth + 1))
                {
                    return true;
                }
            }
        }
        let branches = a.all_of.as_ref().map_or(0, |it| it.distinct);
        if self.overlap_budget.spend(branches).is_err() {
            return false;
        }
        let mut excludes = |id: NodeId| self.exclude((graph, &graph[id]), b, types, depth + 1);
        a.conjuncts().any(&mut excludes)
            || a.unions().any(|ids| ids.iter().copied().all(&mut excludes))
    }
}
