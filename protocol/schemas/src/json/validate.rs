//! Validates a value against a [`Graph`].
//!
//! Branches of `anyOf` and `oneOf` fail all the time, also for valid values. So a [`Failure`] is a few
//! words without an allocation, and only the last one becomes a sentence. That sentence shows the
//! schema's values, but never those of the payload: it ends up in logs.

use super::canonical;
use super::document::{Element, Kind};
use super::graph::{
    ArrayRules, Bounds, Graph, LIMITS, Node, NodeId, NumberRules, ObjectRules, Reference,
    StringRules, Types,
};
use super::number::Number;
use super::pattern::{Memory, Pattern, PatternError};
use crate::DataError;
use crate::error::{excerpt, suggestion};
use crate::limits::{Budget, Exhausted, MAX_DEPTH};

/// How many subschemas may be evaluated inside each other. A level of a value often takes several:
/// the property, its `oneOf`, the branch's `$ref`. Each takes up to 3 KiB of stack in a debug build.
const MAX_NESTED_SCHEMAS: usize = 4 * MAX_DEPTH;
/// How many bytes of a text count as one step.
const BYTES_PER_STEP: usize = 32;

/// Buffers that validations reuse.
#[derive(Default)]
pub(super) struct Stacks {
    /// The items and members that have been evaluated, for `unevaluatedItems` and
    /// `unevaluatedProperties`.
    evaluated: Vec<u32>,
    /// The resources that have been entered, for dynamic references.
    scope: Vec<usize>,
    sorted: Vec<u32>,
    pattern: Memory,
}

/// `bytes` is the size of the payload, which sets the budget.
pub(super) fn validate(
    graph: &Graph,
    value: Element<'_>,
    bytes: usize,
    stacks: &mut Stacks,
) -> Result<(), DataError> {
    if let Some(duplicate) = value.document.duplicate() {
        // Consumers disagree on which of them counts.
        return Err(duplicate.error("occurs twice in its object"));
    }
    stacks.evaluated.clear();
    stacks.scope.clear();
    let mut validator = Validator { graph, stacks, budget: Budget::for_payload(bytes), depth: 0 };
    validator.apply(Graph::ROOT, value, false).map_err(|failure| {
        let at = value.document.at(failure.value);
        at.error(failure.rule.sentence(graph, at))
    })
}

#[derive(Clone, Copy)]
struct Failure<'a> {
    /// The index of the value that violates the rule.
    value: u32,
    rule: Rule<'a>,
}

#[derive(Clone, Copy)]
enum Rule<'a> {
    Never,
    Type(Types),
    Enum(&'a Node),
    Const(&'a Node),
    /// A keyword of the node that has a number.
    Number(&'a Node, &'static str),
    Count(&'a Bounds, &'static str),
    Pattern(&'a Pattern),
    Unique,
    Contains,
    Missing(&'a str),
    Undeclared(&'a ObjectRules),
    Name,
    NoBranch(&'a Node),
    SeveralBranches,
    Not,
    // The result is unknown, so `not` and other branches cannot make up for these three.
    Unsupported(&'a Pattern, &'static str),
    TooDeep,
    Exhausted,
}

type Outcome<'a, T = ()> = Result<T, Failure<'a>>;

impl<'a> Rule<'a> {
    fn unless(self, holds: bool, value: Element<'_>) -> Outcome<'a> {
        if holds { Ok(()) } else { Err(self.at(value)) }
    }

    fn at(self, value: Element<'_>) -> Failure<'a> {
        Failure { value: value.index, rule: self }
    }

    fn sentence(self, graph: &Graph, value: Element<'_>) -> String {
        let keyword =
            |node, name| excerpt(&graph.json(node).get(name).map_or_default(canonical::text));
        match self {
            Self::Never => "is not allowed".to_owned(),
            Self::Type(types) => format!("expected {types}, found {}", value.kind_name()),
            Self::Enum(node) => format!("is not one of {}", keyword(node, "enum")),
            Self::Const(node) => format!("is not {}", keyword(node, "const")),
            Self::Number(node, name) => format!("violates \"{name}\": {}", keyword(node, name)),
            Self::Count(Bounds { min, max }, unit) => match (min, max) {
                (Some(min), Some(max)) => format!("the number of {unit} must be {min} to {max}"),
                (_, Some(max)) => format!("the number of {unit} must be at most {max}"),
                _ => format!("the number of {unit} must be at least {}", min.unwrap_or_default()),
            },
            Self::Pattern(pattern) => format!("does not match {}", excerpt(&pattern.text)),
            Self::Unique => "repeats an earlier item".to_owned(),
            Self::Contains => "has no item that matches \"contains\"".to_owned(),
            Self::Missing(name) => format!("the required field \"{}\" is missing", excerpt(name)),
            Self::Undeclared(rules) => {
                let known = rules.properties.iter().map(|(name, _)| name.as_str());
                format!("is not in the schema{}", suggestion(value.text(), known))
            }
            Self::Name => "has a name that \"propertyNames\" does not allow".to_owned(),
            Self::NoBranch(node) if !node.possible.intersects(Types::of(value)) => {
                Self::Type(node.possible).sentence(graph, value)
            }
            Self::NoBranch(node) => {
                format!("matches no alternative of {}", node.place.pointer(&graph.sources))
            }
            Self::SeveralBranches => "matches more than one alternative of \"oneOf\"".to_owned(),
            Self::Not => "matches the schema of \"not\"".to_owned(),
            Self::Unsupported(pattern, what) => {
                format!("cannot be checked: the pattern {} has {what}", excerpt(&pattern.text))
            }
            Self::TooDeep => "cannot be checked: the schema refers to itself too often".to_owned(),
            Self::Exhausted => DataError::from(Exhausted).reason().to_owned(),
        }
    }
}

impl From<Exhausted> for Failure<'_> {
    fn from(_: Exhausted) -> Self {
        Self { value: 0, rule: Rule::Exhausted }
    }
}

struct Validator<'a, 's> {
    graph: &'a Graph,
    stacks: &'s mut Stacks,
    budget: Budget,
    depth: usize,
}

impl<'a> Validator<'a, '_> {
    /// With `collects`, a success leaves the evaluated children of `value` on the stack.
    fn apply(&mut self, id: NodeId, value: Element<'_>, collects: bool) -> Outcome<'a> {
        self.budget.spend(1)?;
        Rule::TooDeep.unless(self.depth < MAX_NESTED_SCHEMAS, value)?;
        let node = &self.graph[id];
        let (evaluated, scope) = (self.stacks.evaluated.len(), self.stacks.scope.len());
        if self.stacks.scope.last() != Some(&node.resource) {
            self.stacks.scope.push(node.resource);
        }
        self.depth += 1;
        let outcome = self.keywords(node, value, collects);
        self.depth -= 1;
        self.stacks.scope.truncate(scope);
        if outcome.is_err() || !collects {
            self.stacks.evaluated.truncate(evaluated);
        }
        outcome
    }

    /// Like [`Self::apply`], for a subschema that may fail. Returns why it does.
    fn attempt(
        &mut self,
        id: NodeId,
        value: Element<'_>,
        collects: bool,
    ) -> Outcome<'a, Option<Failure<'a>>> {
        match self.apply(id, value, collects) {
            Err(
                failure @ Failure {
                    rule: Rule::Unsupported(..) | Rule::TooDeep | Rule::Exhausted,
                    ..
                },
            ) => Err(failure),
            outcome => Ok(outcome.err()),
        }
    }

    fn keywords(&mut self, node: &'a Node, value: Element<'_>, collects: bool) -> Outcome<'a> {
        self.scalars(node, value)?;
        let array = node.array.as_deref().filter(|_| value.kind() == Kind::Array);
        let object = node.object.as_deref().filter(|_| value.kind() == Kind::Object);
        let unevaluated =
            array.and_then(|it| it.unevaluated).or(object.and_then(|it| it.unevaluated));
        let collects = collects || unevaluated.is_some();
        let first = self.stacks.evaluated.len();
        if let Some(rules) = array {
            self.array(rules, value, collects)?;
        }
        if let Some(rules) = object {
            self.object(rules, value, collects)?;
        }
        for reference in &node.references {
            let target = self.target(*reference)?;
            self.apply(target, value, collects)?;
        }
        self.combinations(node, value, collects)?;
        match unevaluated {
            Some(schema) => self.unevaluated(schema, object, value, first),
            None => Ok(()),
        }
    }

    /// The keywords that have no subschemas, except those of arrays and objects.
    fn scalars(&mut self, node: &'a Node, value: Element<'_>) -> Outcome<'a> {
        Rule::Never.unless(node.literal != Some(false), value)?;
        let mut work = if value.kind() == Kind::Number { value.text().len() / 8 } else { 0 };
        let is_listed = node.values.is_none() || self.graph.enumerates(node, value, &mut work);
        let constant = node.constant.map(|index| self.graph.value(node, index));
        let is_constant = constant.is_none_or(|it| it.order(value, &mut work).is_eq());
        self.budget.spend(work)?;
        if let Some(types) = node.types {
            Rule::Type(types).unless(types.intersects(Types::of(value)), value)?;
        }
        Rule::Enum(node).unless(is_listed, value)?;
        Rule::Const(node).unless(is_constant, value)?;
        match (value.kind(), &node.number, &node.string) {
            (Kind::Number, Some(rules), _) => self.number(node, rules, value),
            (Kind::String, _, Some(rules)) => self.string(rules, value),
            _ => Ok(()),
        }
    }

    fn number(&mut self, node: &'a Node, rules: &NumberRules, value: Element<'_>) -> Outcome<'a> {
        for (position, limit) in rules.limits.into_iter().enumerate() {
            let Some(limit) = limit.map(|index| self.graph.value(node, index)) else { continue };
            let mut work = 0;
            let order = value.order(limit, &mut work);
            self.budget.spend(work)?;
            let inward = if position % 2 == 0 { order } else { order.reverse() };
            let is_exclusive = rules.is_exclusive.get(position).copied().unwrap_or(true);
            let holds = if is_exclusive { inward.is_gt() } else { inward.is_ge() };
            Rule::Number(node, LIMITS[position]).unless(holds, value)?;
        }
        if let Some(divisor) = rules.multiple_of.map(|it| self.graph.value(node, it).text()) {
            self.budget.spend(value.text().len() + divisor.len())?;
            let holds = Number::new(value.text()).is_multiple_of(Number::new(divisor));
            Rule::Number(node, "multipleOf").unless(holds, value)?;
        }
        Ok(())
    }

    fn string(&mut self, rules: &'a StringRules, value: Element<'_>) -> Outcome<'a> {
        if rules.length != Bounds::default() {
            self.budget.spend(value.text().len() / BYTES_PER_STEP)?;
            count(&rules.length, value.text().chars().count(), "characters", value)?;
        }
        match &rules.pattern {
            Some(pattern) => Rule::Pattern(pattern).unless(self.is_match(pattern, value)?, value),
            None => Ok(()),
        }
    }

    fn is_match(&mut self, pattern: &'a Pattern, text: Element<'_>) -> Outcome<'a, bool> {
        let outcome = pattern.is_match(text.text(), &mut self.stacks.pattern, &mut self.budget);
        outcome.map_err(|error| match error {
            PatternError::Unsupported(what) => Rule::Unsupported(pattern, what).at(text),
            _ => Rule::Exhausted.at(text),
        })
    }

    fn array(&mut self, rules: &'a ArrayRules, array: Element<'_>, collects: bool) -> Outcome<'a> {
        count(&rules.count, array.len(), "items", array)?;
        for (position, item) in array.items().enumerate() {
            let Some(schema) = rules.schema_at(position) else { break };
            self.apply(schema, item, false)?;
            self.stacks.evaluated.extend(collects.then_some(item.index));
        }
        if let Some(schema) = rules.contains {
            self.contains(rules, schema, array, collects && rules.contains_evaluates)?;
        }
        if rules.is_unique { self.unique(array) } else { Ok(()) }
    }

    fn contains(
        &mut self,
        rules: &'a ArrayRules,
        schema: NodeId,
        array: Element<'_>,
        collects: bool,
    ) -> Outcome<'a> {
        let mut found = 0;
        for item in array.items() {
            if self.attempt(schema, item, false)?.is_none() {
                found += 1;
                self.stacks.evaluated.extend(collects.then_some(item.index));
            }
        }
        Rule::Contains.unless(found > 0 || rules.contained.min == Some(0), array)?;
        count(&rules.contained, found, "items that match \"contains\"", array)
    }

    fn unique(&mut self, array: Element<'_>) -> Outcome<'a> {
        let sorted = &mut self.stacks.sorted;
        let mut work = 0;
        let mut order =
            |a: u32, b: u32| array.document.at(a).order(array.document.at(b), &mut work);
        sorted.clear();
        sorted.extend(array.items().map(|item| item.index));
        sorted.sort_unstable_by(|a, b| order(*a, *b));
        let equal = sorted.windows(2).find(|pair| order(pair[0], pair[1]).is_eq());
        self.budget.spend(work)?;
        equal
            .map_or(Ok(()), |pair| Err(Failure { value: pair[0].max(pair[1]), rule: Rule::Unique }))
    }

    fn object(
        &mut self,
        rules: &'a ObjectRules,
        object: Element<'_>,
        collects: bool,
    ) -> Outcome<'a> {
        count(&rules.count, object.len(), "fields", object)?;
        for (name, value) in object.members() {
            self.budget.spend(1 + name.text().len() / BYTES_PER_STEP)?;
            let declared = rules.property(name.text());
            let mut is_evaluated = declared.is_some();
            if let Some(schema) = declared {
                self.apply(schema, value, false)?;
            }
            if !rules.patterns.is_empty() || rules.names.is_some() {
                is_evaluated |= self.by_name(rules, name, value)?;
            }
            if let Some(schema) = rules.additional.filter(|_| !is_evaluated) {
                Rule::Undeclared(rules).unless(self.graph[schema].literal != Some(false), name)?;
                self.apply(schema, value, false)?;
                is_evaluated = true;
            }
            self.stacks.evaluated.extend((collects && is_evaluated).then_some(value.index));
        }
        self.require(&rules.required, object)?;
        self.dependencies(rules, object, collects)
    }

    /// `propertyNames` and `patternProperties`. Returns whether a pattern matches.
    fn by_name(
        &mut self,
        rules: &'a ObjectRules,
        name: Element<'_>,
        value: Element<'_>,
    ) -> Outcome<'a, bool> {
        if let Some(schema) = rules.names {
            Rule::Name.unless(self.attempt(schema, name, false)?.is_none(), name)?;
        }
        let mut is_matched = false;
        for (pattern, schema) in &rules.patterns {
            if self.is_match(pattern, name)? {
                self.apply(*schema, value, false)?;
                is_matched = true;
            }
        }
        Ok(is_matched)
    }

    fn dependencies(
        &mut self,
        rules: &'a ObjectRules,
        object: Element<'_>,
        collects: bool,
    ) -> Outcome<'a> {
        for (name, required) in &rules.dependent_required {
            if self.has(object, name)? {
                self.require(required, object)?;
            }
        }
        for (name, schema) in &rules.dependent_schemas {
            if self.has(object, name)? {
                self.apply(*schema, object, collects)?;
            }
        }
        Ok(())
    }

    fn require(&mut self, names: &'a [String], object: Element<'_>) -> Outcome<'a> {
        names
            .iter()
            .try_for_each(|name| Rule::Missing(name).unless(self.has(object, name)?, object))
    }

    fn has(&mut self, object: Element<'_>, name: &str) -> Outcome<'a, bool> {
        self.budget.spend(1 + name.len() / BYTES_PER_STEP)?;
        Ok(object.get(name).is_some())
    }

    /// The outermost resource with the dynamic anchor decides.
    fn target(&mut self, reference: Reference) -> Outcome<'a, NodeId> {
        let Some(anchor) = reference.dynamic_anchor else { return Ok(reference.target) };
        self.budget.spend(self.stacks.scope.len())?;
        let anchors = &self.graph.dynamic_anchors[anchor];
        let find = |resource| anchors.binary_search_by_key(resource, |anchor| anchor.0).ok();
        Ok(self.stacks.scope.iter().find_map(find).map_or(reference.target, |it| anchors[it].1))
    }

    fn combinations(&mut self, node: &'a Node, value: Element<'_>, collects: bool) -> Outcome<'a> {
        if let Some(branches) = &node.all_of {
            for branch in branches.distinct() {
                self.apply(*branch, value, collects)?;
            }
        }
        if let Some(branches) = &node.any_of {
            let enough = if collects { usize::MAX } else { 1 };
            self.matches(node, branches.distinct(), enough, value, collects)?;
        }
        if let Some(branches) = &node.one_of {
            let matches = self.matches(node, &branches.all, 2, value, collects)?;
            Rule::SeveralBranches.unless(matches == 1, value)?;
        }
        if let Some(schema) = node.not {
            Rule::Not.unless(self.attempt(schema, value, false)?.is_some(), value)?;
        }
        if let [Some(condition), then, otherwise] = node.condition {
            let holds = self.attempt(condition, value, collects)?.is_none();
            if let Some(schema) = if holds { then } else { otherwise } {
                self.apply(schema, value, collects)?;
            }
        }
        Ok(())
    }

    /// Counts the branches that match, up to `enough`. Fails if there is none: with the reason of
    /// the branch that has the value's type, if only one has.
    fn matches(
        &mut self,
        node: &'a Node,
        branches: &[NodeId],
        enough: usize,
        value: Element<'_>,
        collects: bool,
    ) -> Outcome<'a, usize> {
        self.budget.spend(branches.len() / 8)?;
        let types = Types::of(value);
        let mut matches = 0;
        let mut reason = None;
        let unknown = Rule::NoBranch(node).at(value);
        for branch in branches {
            if matches < enough && self.graph[*branch].possible.intersects(types) {
                match self.attempt(*branch, value, collects)? {
                    None => matches += 1,
                    Some(failure) => {
                        reason = Some(if reason.is_none() { failure } else { unknown });
                    }
                }
            }
        }
        if matches > 0 { Ok(matches) } else { Err(reason.unwrap_or(unknown)) }
    }

    /// Applies `schema` to the children that are not on the stack from `first` on.
    fn unevaluated(
        &mut self,
        schema: NodeId,
        object: Option<&'a ObjectRules>,
        parent: Element<'_>,
        first: usize,
    ) -> Outcome<'a> {
        let end = self.stacks.evaluated.len();
        self.budget.spend(end - first + parent.len())?;
        self.stacks.evaluated[first..].sort_unstable();
        for child in parent.items() {
            if self.stacks.evaluated[first..end].binary_search(&child.index).is_err() {
                if let Some(rules) = object.filter(|_| self.graph[schema].literal == Some(false)) {
                    // The name of a member is the token before its value.
                    return Err(Failure { value: child.index - 1, rule: Rule::Undeclared(rules) });
                }
                self.apply(schema, child, false)?;
                self.stacks.evaluated.push(child.index);
            }
        }
        Ok(())
    }
}

fn count<'a>(bounds: &'a Bounds, count: usize, unit: &'static str, at: Element<'_>) -> Outcome<'a> {
    let allowed = bounds.min.unwrap_or(0)..=bounds.max.unwrap_or(usize::MAX);
    Rule::Count(bounds, unit).unless(allowed.contains(&count), at)
}
