//! What `$ref` can point to: the sources, their subschemas with an `$id`, and anchors.

use std::collections::HashMap;

use super::document::{Element, Kind};
use super::graph::{Place, Source};
use crate::SchemaError;
use crate::limits::Budget;

/// The URI of a schema without an `$id`.
const DEFAULT_URI: &str = "schema://registry/";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Draft {
    V4,
    V6,
    V7,
    V2019,
    V2020,
}

impl Draft {
    /// The draft of which `uri` is the meta-schema.
    pub(super) fn of_uri(uri: &str) -> Option<Self> {
        let rest = uri.strip_prefix("http://").or(uri.strip_prefix("https://"))?;
        match rest.strip_prefix("json-schema.org/")?.trim_end_matches('#') {
            "schema" | "draft-04/schema" => Some(Self::V4),
            "draft-06/schema" => Some(Self::V6),
            "draft-07/schema" => Some(Self::V7),
            "draft/2019-09/schema" => Some(Self::V2019),
            "draft/2020-12/schema" => Some(Self::V2020),
            _ => None,
        }
    }

    fn declared_by(schema: Element<'_>) -> Option<Self> {
        Self::of_uri(schema.get("$schema")?.as_str()?)
    }
}

/// A subschema with a URI of its own, against which the references inside it are resolved.
struct Resource {
    uri: String,
    root: Place,
    draft: Draft,
}

/// A subschema, and the resource that it belongs to.
#[derive(Debug, Clone, Copy)]
pub(super) struct Target {
    pub(super) place: Place,
    pub(super) resource: usize,
}

pub(super) struct Resources<'a> {
    sources: &'a [Source],
    all: Vec<Resource>,
    by_uri: HashMap<String, usize>,
    by_place: HashMap<Place, usize>,
    /// By the name of the import, for references that repeat it whatever their base is.
    by_name: HashMap<&'a str, usize>,
    anchors: HashMap<(usize, &'a str), Place>,
    /// `$recursiveAnchor` has the empty name.
    dynamic_anchors: HashMap<&'a str, Vec<Target>>,
}

impl<'a> Resources<'a> {
    pub(super) fn of(sources: &'a [Source], budget: &mut Budget) -> Result<Self, SchemaError> {
        let mut this = Self {
            sources,
            all: Vec::new(),
            by_uri: HashMap::new(),
            by_place: HashMap::new(),
            by_name: HashMap::new(),
            anchors: HashMap::new(),
            dynamic_anchors: HashMap::new(),
        };
        for (source, Source { name, document }) in sources.iter().enumerate() {
            let main = this.by_place.get(&Place::default()).map(|it| &this.all[*it]);
            let (base, draft) = main.map_or((DEFAULT_URI, Draft::V7), |it| (&it.uri, it.draft));
            let draft = Draft::declared_by(document.root()).unwrap_or(draft);
            let root = Place { source, index: 0 };
            let resource = this.add(Resource { uri: resolve(base, name), root, draft }, budget)?;
            this.by_name.insert(name.trim_start_matches("./"), resource);
            this.index(root, resource, budget)?;
        }
        Ok(this)
    }

    fn add(&mut self, resource: Resource, budget: &mut Budget) -> Result<usize, SchemaError> {
        budget.spend(resource.uri.len())?;
        self.by_uri.entry(resource.uri.clone()).or_insert(self.all.len());
        self.by_place.insert(resource.root, self.all.len());
        self.all.push(resource);
        Ok(self.all.len() - 1)
    }

    /// Notes the identifiers of a subschema and of all inside it.
    fn index(
        &mut self,
        place: Place,
        mut resource: usize,
        budget: &mut Budget,
    ) -> Result<(), SchemaError> {
        let schema = place.json(self.sources);
        let text = |keyword| schema.get(keyword).and_then(Element::as_str);
        let draft = self.all[resource].draft;
        let is_only_reference = draft <= Draft::V7 && text("$ref").is_some() && place.index > 0;
        let id = text(if draft == Draft::V4 { "id" } else { "$id" }).filter(|_| !is_only_reference);
        let (uri, fragment) = split_fragment(id.unwrap_or_default());
        if !uri.is_empty() {
            budget.spend(self.all[resource].uri.len())?;
            let uri = resolve(&self.all[resource].uri, uri);
            let draft = Draft::declared_by(schema).unwrap_or(draft);
            resource = self.add(Resource { uri, root: place, draft }, budget)?;
        }
        let is_recursive = schema.get("$recursiveAnchor").and_then(Element::as_bool) == Some(true);
        let dynamic = text("$dynamicAnchor").or(is_recursive.then_some(""));
        for anchor in [Some(fragment), text("$anchor"), dynamic].into_iter().flatten() {
            self.anchors.entry((resource, anchor)).or_insert(place);
        }
        if let Some(anchor) = dynamic {
            self.dynamic_anchors.entry(anchor).or_default().push(Target { place, resource });
        }
        for (keyword, value) in schema.members() {
            let has_several = match keyword.text() {
                "properties" | "patternProperties" | "dependencies" | "dependentSchemas"
                | "definitions" | "$defs" => true,
                "allOf"
                | "anyOf"
                | "oneOf"
                | "not"
                | "if"
                | "then"
                | "else"
                | "items"
                | "prefixItems"
                | "additionalItems"
                | "unevaluatedItems"
                | "contains"
                | "additionalProperties"
                | "unevaluatedProperties"
                | "propertyNames" => value.kind() == Kind::Array,
                _ => continue,
            };
            if has_several {
                value.items().try_for_each(|it| self.index(place.with(it), resource, budget))?;
            } else {
                self.index(place.with(value), resource, budget)?;
            }
        }
        Ok(())
    }

    pub(super) fn draft(&self, resource: usize) -> Draft {
        self.all[resource].draft
    }

    pub(super) fn uri(&self, resource: usize) -> &str {
        &self.all[resource].uri
    }

    /// The subschema at `place`, which is inside `outer`.
    pub(super) fn enter(&self, place: Place, outer: usize) -> Target {
        Target { place, resource: self.by_place.get(&place).copied().unwrap_or(outer) }
    }

    /// The subschemas that have this dynamic anchor.
    pub(super) fn with_dynamic_anchor(&self, name: &str) -> &[Target] {
        self.dynamic_anchors.get(name).map_or(&[], Vec::as_slice)
    }

    /// What `reference` means in the resource `from`.
    pub(super) fn find(&self, reference: &str, from: usize) -> Option<Target> {
        let (uri, fragment) = split_fragment(reference);
        let found = if uri.is_empty() {
            from
        } else {
            let by_name = || self.by_name.get(uri.trim_start_matches("./"));
            *self.by_uri.get(&resolve(self.uri(from), uri)).or_else(by_name)?
        };
        let root = self.enter(self.all[found].root, found);
        let fragment = percent_decoded(fragment)?;
        if fragment.is_empty() {
            return Some(root);
        }
        let Some(pointer) = fragment.strip_prefix('/') else {
            let place = *self.anchors.get(&(root.resource, fragment.as_str()))?;
            return Some(Target { place, ..root });
        };
        // Generators give each subschema an `$id`, and still point from the top of the file.
        let from_top = || self.follow(self.enter(Place { index: 0, ..root.place }, found), pointer);
        // Confluent's registry also finds the entries of `definitions` under `$defs`.
        let renamed =
            || self.follow(root, &format!("definitions/{}", pointer.strip_prefix("$defs/")?));
        self.follow(root, pointer).or_else(from_top).or_else(renamed)
    }

    /// Follows a JSON pointer (RFC 6901), which has lost its first slash.
    fn follow(&self, mut at: Target, pointer: &str) -> Option<Target> {
        for step in pointer.split('/') {
            let step = step.replace("~1", "/").replace("~0", "~");
            let parent = at.place.json(self.sources);
            let child = parent.get(&step).or_else(|| parent.item(step.parse().ok()?))?;
            at = self.enter(at.place.with(child), at.resource);
        }
        Some(at)
    }
}

pub(super) fn split_fragment(uri: &str) -> (&str, &str) {
    uri.split_once('#').unwrap_or((uri, ""))
}

/// A `%` without two digits stands for itself.
fn percent_decoded(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next()?);
    for part in parts {
        let byte = part.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok());
        bytes.push(byte.unwrap_or(b'%'));
        bytes.extend(&part.as_bytes()[if byte.is_some() { 2 } else { 0 }..]);
    }
    String::from_utf8(bytes).ok()
}

/// Resolves a reference without a fragment against an absolute URI (RFC 3986, section 5.2).
fn resolve(base: &str, reference: &str) -> String {
    let has_scheme = reference.split(['/', '?']).next().is_some_and(|first| first.contains(':'));
    let (scheme, rest) = base.split_once(':').unwrap_or_default();
    if has_scheme || reference.is_empty() {
        return if has_scheme { reference } else { base }.to_owned();
    } else if reference.starts_with("//") {
        return format!("{scheme}:{reference}");
    }
    let rest = rest.split('?').next().unwrap_or_default();
    let host = rest.strip_prefix("//").map_or(0, |it| 2 + it.find('/').unwrap_or(it.len()));
    let (host, path) = rest.split_at(host);
    let mut segments: Vec<&str> = path.split('/').skip(1).collect();
    segments.pop();
    if reference.starts_with('/') {
        segments.clear();
    }
    for segment in reference.trim_start_matches('/').split('/') {
        match segment {
            "." => {}
            ".." => _ = segments.pop(),
            _ => segments.push(segment),
        }
    }
    format!("{scheme}:{host}/{}", segments.join("/"))
}
