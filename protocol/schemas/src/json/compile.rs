//! From the text of a schema to its [`Graph`].
//!
//! A subschema is compiled only if the root can reach it, as in Confluent's registry: an error in an
//! unused definition goes unnoticed. A queue takes the place of recursion.

use std::collections::HashMap;
use std::fmt::Display;
use std::sync::Arc;

use super::document::{Document, Element, Kind};
use super::graph::{
    ArrayRules, Bounds, Branches, Graph, LIMITS, Node, NodeId, NumberRules, ObjectRules, Place,
    Reference, Source, StringRules, Types,
};
use super::number::MAX_DIVISOR_DIGITS;
use super::pattern::{Pattern, PatternError};
use super::references::{Draft, Resources, Target, split_fragment};
use crate::error::excerpt;
use crate::limits::{Budget, MAX_DEPTH};
use crate::{Import, SchemaError};

/// What a node takes from the budget, which thereby bounds memory.
const NODE_STEPS: usize = 32;
/// Through how many references and branches [`Node::possible`] is derived, at least.
const TYPE_ROUNDS: usize = 6;

type Compiled<T> = Result<T, SchemaError>;

/// Also returns the steps that it took.
pub(super) fn compile(text: &str, imports: &[Import<'_>]) -> Compiled<(Graph, usize)> {
    let mut sources = vec![read("", text)?];
    for Import { name, text } in imports {
        sources.push(read(name, text).map_err(|error| match error {
            SchemaError::Invalid(reason) => {
                SchemaError::invalid(format!("reference \"{}\": {reason}", excerpt(name)))
            }
            other => other,
        })?);
    }
    let mut budget = Budget::for_schemas();
    let resources = Resources::of(&sources, &mut budget)?;
    let mut compiler = Compiler {
        sources: &sources,
        at: resources.enter(Place::default(), 0),
        resources,
        budget,
        queue: Vec::new(),
        ids: HashMap::new(),
        patterns: HashMap::new(),
        anchor_ids: HashMap::new(),
        dynamic_anchors: Vec::new(),
    };
    compiler.id_of(compiler.at)?;
    let mut nodes = Vec::new();
    while let Some(&next) = compiler.queue.get(nodes.len()) {
        compiler.at = next;
        nodes.push(compiler.node()?);
    }
    let dynamic_anchors = compiler.dynamic_anchors;
    let steps = compiler.budget.spent();
    narrow_types(&mut nodes);
    Ok((Graph { sources, nodes, dynamic_anchors }, steps))
}

fn read(name: &str, text: &str) -> Compiled<Source> {
    let mut document = Document::default();
    // A property takes two levels of JSON.
    document.read(text.as_bytes(), 2 * MAX_DEPTH + 2)?;
    Ok(Source { name: split_fragment(name).0.to_owned(), document })
}

/// Restricts [`Node::possible`] by the types of references and branches.
fn narrow_types(nodes: &mut [Node]) {
    for index in std::iter::repeat_n((0..nodes.len()).rev(), TYPE_ROUNDS).flatten() {
        let node = &nodes[index];
        let of = |id: NodeId| nodes[id.0 as usize].possible;
        let unions = node.unions().map(|ids| ids.iter().fold(Types::NONE, |sum, id| sum | of(*id)));
        let possible = node.conjuncts().map(of).chain(unions).fold(node.possible, |a, b| a & b);
        nodes[index].possible = possible;
    }
}

struct Compiler<'a> {
    sources: &'a [Source],
    resources: Resources<'a>,
    budget: Budget,
    /// The subschema that is being compiled.
    at: Target,
    /// All subschemas that have an id, in that order.
    queue: Vec<Target>,
    ids: HashMap<Place, NodeId>,
    patterns: HashMap<&'a str, Arc<Pattern>>,
    anchor_ids: HashMap<&'a str, usize>,
    dynamic_anchors: Vec<Vec<(usize, NodeId)>>,
}

impl<'a> Compiler<'a> {
    fn node(&mut self) -> Compiled<Node> {
        let Target { place, resource } = self.at;
        let schema = place.json(self.sources);
        let mut node = Node { place, resource, literal: schema.as_bool(), ..Node::default() };
        if node.literal.is_none() {
            self.expect(schema, Kind::Object, "a schema: an object or a boolean")?;
        }
        self.references(&mut node)?;
        // Until 2019-09, the keywords next to `$ref` are ignored.
        if self.draft() >= Draft::V2019 || self.get("$ref").is_none() {
            self.values(&mut node)?;
            let named = node.types.unwrap_or_default();
            node.number = self.number(named.intersects(Types::NUMBER))?;
            node.string = self.string(named.intersects(Types::STRING))?;
            node.array = self.array(named.intersects(Types::ARRAY))?;
            node.object = self.object(named.intersects(Types::OBJECT))?;
            node.all_of = self.branches("allOf")?;
            node.any_of = self.branches("anyOf")?;
            node.one_of = self.branches("oneOf")?;
            node.not = self.child("not")?;
            node.condition = [self.child("if")?, self.child("then")?, self.child("else")?];
        }
        let all = if node.literal == Some(false) { Types::NONE } else { Types::ALL };
        let type_of = |index: &u32| Types::of(schema.document.at(*index));
        let listed =
            node.values.iter().map(|it| it.iter().map(type_of).fold(Types::NONE, |a, b| a | b));
        let limits = listed.chain(node.constant.as_ref().map(type_of)).chain(node.types);
        node.possible = limits.fold(all, |a, b| a & b);
        Ok(node)
    }

    fn references(&mut self, node: &mut Node) -> Compiled<()> {
        for keyword in ["$ref", "$recursiveRef", "$dynamicRef"] {
            let Some(value) = self.get(keyword) else { continue };
            let text = self.text(value)?;
            let (uri, fragment) = split_fragment(text);
            if !uri.is_empty() {
                self.budget.spend(self.resources.uri(self.at.resource).len() / 8)?;
            }
            let Some(target) = self.resources.find(text, self.at.resource) else {
                if Draft::of_uri(text).is_some() {
                    // Of a meta-schema, only its types are checked.
                    (node.types, node.has_type_list) = (Some(Types::OBJECT | Types::BOOLEAN), true);
                    node.object = Some(Box::default());
                    continue;
                }
                let remedy = "; register it, and list it in the references under that name";
                let remedy = if uri.is_empty() { "" } else { remedy };
                return Err(self.error(value, format!("cannot find \"{}\"{remedy}", excerpt(text))));
            };
            let dynamic_anchor = match keyword {
                "$ref" => None,
                _ => self.dynamic_anchor(fragment, target)?,
            };
            node.references.push(Reference { target: self.id_of(target)?, dynamic_anchor });
        }
        Ok(())
    }

    /// A reference is dynamic only if its first target has the dynamic anchor.
    fn dynamic_anchor(&mut self, name: &'a str, first: Target) -> Compiled<Option<usize>> {
        let targets = self.resources.with_dynamic_anchor(name).to_vec();
        self.budget.spend(targets.len())?;
        if !targets.iter().any(|target| target.place == first.place) {
            return Ok(None);
        }
        if !self.anchor_ids.contains_key(name) {
            let entries = targets.into_iter().map(|it| Ok((it.resource, self.id_of(it)?)));
            let mut entries = entries.collect::<Compiled<Vec<_>>>()?;
            entries.sort_unstable();
            self.anchor_ids.insert(name, self.dynamic_anchors.len());
            self.dynamic_anchors.push(entries);
        }
        Ok(self.anchor_ids.get(name).copied())
    }

    /// `type`, `enum` and `const`.
    fn values(&mut self, node: &mut Node) -> Compiled<()> {
        if let Some(value) = self.get("type") {
            node.has_type_list = value.kind() == Kind::Array;
            let names = if node.has_type_list { value.items().collect() } else { vec![value] };
            let mut types = Types::NONE;
            for name in names {
                let text = self.text(name)?;
                let unknown = || self.error(name, format!("unknown type \"{}\"", excerpt(text)));
                types = types | Types::named(text).ok_or_else(unknown)?;
            }
            node.types = Some(types);
        }
        if let Some(values) = self.typed("enum", Kind::Array, "an array")? {
            let mut values: Vec<_> = values.items().collect();
            self.sort(&mut values)?;
            node.values = Some(values.iter().map(|value| value.index).collect());
        }
        node.constant = self.get("const").map(|value| value.index);
        Ok(())
    }

    fn number(&self, is_named: bool) -> Compiled<Option<Box<NumberRules>>> {
        if !is_named && !self.has_any(&LIMITS) && self.get("multipleOf").is_none() {
            return Ok(None);
        }
        let mut rules = NumberRules::default();
        for (position, keyword) in LIMITS.into_iter().enumerate() {
            match self.get(keyword).and_then(Element::as_bool) {
                Some(flag) if position >= 2 => rules.is_exclusive[position - 2] = flag,
                _ => {
                    let limit = self.typed(keyword, Kind::Number, "a number")?;
                    rules.limits[position] = limit.map(|it| it.index);
                }
            }
        }
        if let Some(value) = self.get("multipleOf") {
            let divisor = value.as_number().filter(|it| it.is_positive());
            if divisor.is_none_or(|it| it.precision() > MAX_DIVISOR_DIGITS) {
                let reason =
                    format!("expected a number above 0 of at most {MAX_DIVISOR_DIGITS} digits");
                return Err(self.error(value, reason));
            }
            rules.multiple_of = Some(value.index);
        }
        Ok(Some(rules.into()))
    }

    fn string(&mut self, is_named: bool) -> Compiled<Option<Box<StringRules>>> {
        if !is_named && !self.has_any(&["minLength", "maxLength", "pattern"]) {
            return Ok(None);
        }
        let pattern = self.get("pattern").map(|value| self.pattern(value)).transpose()?;
        Ok(Some(StringRules { length: self.bounds("minLength", "maxLength")?, pattern }.into()))
    }

    fn array(&mut self, is_named: bool) -> Compiled<Option<Box<ArrayRules>>> {
        let items = ["items", "prefixItems", "additionalItems", "unevaluatedItems", "contains"];
        if !is_named
            && !self.has_any(&items)
            && !self.has_any(&["minItems", "maxItems", "uniqueItems"])
        {
            return Ok(None);
        }
        let mut rules = ArrayRules {
            unevaluated: self.child("unevaluatedItems")?,
            contains: self.child("contains")?,
            contains_evaluates: self.draft() == Draft::V2020,
            count: self.bounds("minItems", "maxItems")?,
            ..ArrayRules::default()
        };
        let unique = self.typed("uniqueItems", Kind::Boolean, "a boolean")?;
        rules.is_unique = unique.and_then(Element::as_bool) == Some(true);
        if rules.contains.is_some() && self.draft() >= Draft::V2019 {
            rules.contained = self.bounds("minContains", "maxContains")?;
            rules.contained.min.get_or_insert(1);
        }
        let items = self.get("items");
        let is_boolean = items.is_some_and(|it| it.kind() == Kind::Boolean);
        if let Some(prefix) = items.filter(|it| it.kind() == Kind::Array) {
            rules.prefix = self.children(prefix)?;
            rules.additional = self.child("additionalItems")?;
        } else if let Some(prefix) = self.typed("prefixItems", Kind::Array, "an array")? {
            rules.prefix = self.children(prefix)?;
            rules.additional = self.child("items")?;
        } else if is_boolean && self.draft() >= Draft::V2019 {
            rules.additional = self.child("items")?;
        } else {
            rules.items = self.child("items")?;
            rules.additional = self.child("additionalItems")?;
            rules.ignores_additional = true;
        }
        Ok(Some(rules.into()))
    }

    fn object(&mut self, is_named: bool) -> Compiled<Option<Box<ObjectRules>>> {
        const DEPENDENCIES: [&str; 3] = ["dependencies", "dependentRequired", "dependentSchemas"];
        let values =
            ["properties", "patternProperties", "additionalProperties", "unevaluatedProperties"];
        let names = ["required", "propertyNames", "minProperties", "maxProperties"];
        if !is_named && ![&values[..], &names, &DEPENDENCIES].iter().any(|it| self.has_any(it)) {
            return Ok(None);
        }
        let mut rules = ObjectRules {
            additional: self.child("additionalProperties")?,
            unevaluated: self.child("unevaluatedProperties")?,
            names: self.child("propertyNames")?,
            required: self.get("required").map_or(Ok(Vec::new()), |names| self.names(names))?,
            count: self.bounds("minProperties", "maxProperties")?,
            ..ObjectRules::default()
        };
        for (name, schema) in self.members("properties")? {
            rules.properties.push((name.text().to_owned(), self.id(schema)?));
        }
        for (pattern, schema) in self.members("patternProperties")? {
            rules.patterns.push((self.pattern(pattern)?, self.id(schema)?));
        }
        let mut dependencies = Vec::new();
        for keyword in DEPENDENCIES {
            dependencies.extend(self.members(keyword)?);
        }
        dependencies.sort_unstable_by_key(|(name, value)| (name.text(), value.index));
        for (name, value) in dependencies {
            if value.kind() != Kind::Array {
                rules.dependent_schemas.push((name.text().to_owned(), self.id(value)?));
            } else if value.len() > 0 {
                rules.dependent_required.push((name.text().to_owned(), self.names(value)?));
            }
        }
        Ok(Some(rules.into()))
    }

    fn branches(&mut self, keyword: &str) -> Compiled<Option<Branches>> {
        let Some(list) = self.typed(keyword, Kind::Array, "an array")? else { return Ok(None) };
        // Ids in the order of the text, which columns follow.
        self.children(list)?;
        let mut schemas: Vec<_> = list.items().collect();
        self.sort(&mut schemas)?;
        let mut all = Vec::new();
        let mut repeated = Vec::new();
        let mut work = 0;
        for (position, schema) in schemas.iter().enumerate() {
            let is_new = position == 0 || schemas[position - 1].order(*schema, &mut work).is_ne();
            if is_new { &mut all } else { &mut repeated }.push(self.id(*schema)?);
        }
        let distinct = all.len();
        all.append(&mut repeated);
        Ok(Some(Branches { all, distinct }))
    }

    fn sort(&mut self, values: &mut [Element<'_>]) -> Compiled<()> {
        let mut work = 0;
        values.sort_unstable_by(|a, b| a.order(*b, &mut work));
        Ok(self.budget.spend(work / 4)?)
    }

    fn pattern(&mut self, value: Element<'a>) -> Compiled<Arc<Pattern>> {
        let text = self.text(value)?;
        if let Some(pattern) = self.patterns.get(text) {
            return Ok(pattern.clone());
        }
        let pattern = match Pattern::new(text, &mut self.budget) {
            Ok(pattern) => Arc::new(pattern),
            Err(PatternError::Invalid(reason)) => {
                return Err(self.error(value, format!("invalid regular expression: {reason}")));
            }
            Err(_) => return Err(SchemaError::TooComplex),
        };
        self.patterns.insert(text, pattern.clone());
        Ok(pattern)
    }

    fn bounds(&self, min: &str, max: &str) -> Compiled<Bounds> {
        let count = |keyword| {
            let Some(value) = self.get(keyword) else { return Ok(None) };
            match value
                .as_number()
                .filter(|it| it.is_integer())
                .map(|it| (it.is_positive(), it.to_i64()))
            {
                Some((true, None)) => Ok(Some(usize::MAX)),
                Some((_, Some(count @ 0..))) => Ok(Some(count as usize)),
                _ => Err(self.error(value, "expected an integer of 0 or more")),
            }
        };
        Ok(Bounds { min: count(min)?, max: count(max)? })
    }

    /// An array of strings, as a set in ascending order.
    fn names(&self, list: Element<'a>) -> Compiled<Vec<String>> {
        self.expect(list, Kind::Array, "an array of names")?;
        let names = list.items().map(|name| self.text(name).map(str::to_owned));
        let mut names = names.collect::<Compiled<Vec<_>>>()?;
        names.sort_unstable();
        names.dedup();
        Ok(names)
    }

    fn members(&self, keyword: &str) -> Compiled<Vec<(Element<'a>, Element<'a>)>> {
        let object = self.typed(keyword, Kind::Object, "an object")?;
        Ok(object.into_iter().flat_map(Element::members).collect())
    }

    fn children(&mut self, list: Element<'_>) -> Compiled<Vec<NodeId>> {
        list.items().map(|schema| self.id(schema)).collect()
    }

    fn child(&mut self, keyword: &str) -> Compiled<Option<NodeId>> {
        self.get(keyword).map(|schema| self.id(schema)).transpose()
    }

    /// The id of a subschema of the current one.
    fn id(&mut self, schema: Element<'_>) -> Compiled<NodeId> {
        self.id_of(self.resources.enter(self.at.place.with(schema), self.at.resource))
    }

    fn id_of(&mut self, target: Target) -> Compiled<NodeId> {
        if let Some(id) = self.ids.get(&target.place) {
            return Ok(*id);
        }
        self.budget.spend(NODE_STEPS)?;
        let id = NodeId(self.queue.len() as u32);
        self.ids.insert(target.place, id);
        self.queue.push(target);
        Ok(id)
    }

    fn draft(&self) -> Draft {
        self.resources.draft(self.at.resource)
    }

    /// The value of a keyword, if the draft has that keyword.
    fn get(&self, keyword: &str) -> Option<Element<'a>> {
        let value = self.at.place.json(self.sources).get(keyword)?;
        let since = match keyword {
            "const" | "contains" | "propertyNames" => Draft::V6,
            "if" | "then" | "else" => Draft::V7,
            "dependentRequired"
            | "dependentSchemas"
            | "unevaluatedItems"
            | "unevaluatedProperties"
            | "$recursiveRef" => Draft::V2019,
            "prefixItems" | "$dynamicRef" => Draft::V2020,
            _ => Draft::V4,
        };
        (self.draft() >= since).then_some(value)
    }

    fn has_any(&self, keywords: &[&str]) -> bool {
        keywords.iter().any(|keyword| self.get(keyword).is_some())
    }

    fn typed(&self, keyword: &str, kind: Kind, expected: &str) -> Compiled<Option<Element<'a>>> {
        self.get(keyword).map(|value| self.expect(value, kind, expected)).transpose()
    }

    fn text(&self, value: Element<'a>) -> Compiled<&'a str> {
        self.expect(value, Kind::String, "a string").map(Element::text)
    }

    fn expect(&self, value: Element<'a>, kind: Kind, expected: &str) -> Compiled<Element<'a>> {
        if value.kind() == kind {
            return Ok(value);
        }
        Err(self.error(value, format!("expected {expected}, found {}", value.kind_name())))
    }

    fn error(&self, value: Element<'_>, reason: impl Display) -> SchemaError {
        let pointer = self.at.place.with(value).pointer(self.sources);
        SchemaError::invalid(format!("{pointer}: {reason}"))
    }
}
