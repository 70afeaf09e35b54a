//! Checks verdicts against the validator, with random schemas, changes and documents.

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::{Map, Value, json};

use crate::CompatibilityReport;
use crate::json::JsonSchema;

const SCHEMAS: usize = 400;
const CHANGES: usize = 6;
const DOCUMENTS: usize = 60;

const NAMES: [&str; 3] = ["a", "b", "ab"];
const TYPES: [&str; 7] = ["null", "boolean", "integer", "number", "string", "array", "object"];
/// The keywords of a schema come from one of these, so that they meet.
const FAMILIES: [&[&str]; 5] = [
    &[
        "type",
        "enum",
        "const",
        "minimum",
        "exclusiveMaximum",
        "multipleOf",
        "maxLength",
        "pattern",
        "default",
    ],
    &[
        "properties",
        "properties",
        "required",
        "additionalProperties",
        "patternProperties",
        "unevaluatedProperties",
        "allOf",
    ],
    &[
        "type",
        "properties",
        "required",
        "dependencies",
        "propertyNames",
        "maxProperties",
        "additionalProperties",
    ],
    &[
        "items",
        "prefixItems",
        "additionalItems",
        "unevaluatedItems",
        "contains",
        "maxContains",
        "minItems",
        "uniqueItems",
    ],
    &["allOf", "anyOf", "oneOf", "oneOf", "not", "if", "then", "else", "type", "$ref"],
];

struct Generator(ChaCha8Rng);

impl Generator {
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.0).unwrap()
    }

    fn some(&mut self, mut one: impl FnMut(&mut Self) -> Value) -> Value {
        (0..self.0.random_range(1..4)).map(|_| one(self)).collect()
    }

    fn members(&mut self, names: &[&str], mut one: impl FnMut(&mut Self) -> Value) -> Value {
        let count = self.0.random_range(0..3);
        (0..count).map(|_| (self.pick(names), one(self))).collect()
    }

    fn document(&mut self, depth: usize) -> Value {
        match self.0.random_range(0..if depth == 0 { 5 } else { 11 }) {
            0 => json!(self.pick(&[None, Some(true)])),
            1 => json!(self.pick(&[0, 1, 2, 3])),
            2 => json!(self.pick(&[0.5, 1.0, 1.5])),
            3 | 4 => json!(self.pick(&["", "a", "b", "ab"])),
            5 => json!([]),
            6 | 7 => self.some(|it| it.document(depth - 1)),
            _ => self.members(&["a", "b", "ab", "c"], |it| it.document(depth - 1)),
        }
    }

    fn schema(&mut self, depth: usize) -> Value {
        if self.0.random_bool(0.15) {
            return json!(self.0.random_bool(0.3));
        }
        let mut schema = Map::new();
        let family = if depth == 0 { FAMILIES[0] } else { self.pick(&FAMILIES) };
        for _ in 0..self.0.random_range(0..=depth + 1) {
            let keyword = self.pick(family);
            schema.insert(keyword.to_owned(), self.keyword(keyword, depth.saturating_sub(1)));
        }
        schema.into()
    }

    fn keyword(&mut self, keyword: &str, depth: usize) -> Value {
        match keyword {
            "type" if self.0.random() => json!(self.pick(&TYPES)),
            "type" => self.some(|it| json!(it.pick(&TYPES))),
            "enum" => self.some(|it| it.document(0)),
            "const" | "default" => self.document(0),
            "multipleOf" => json!(self.pick(&[0.5, 1.0, 2.0])),
            "pattern" => json!(self.pick(&["^a", "b"])),
            "uniqueItems" => json!(self.0.random::<bool>()),
            "required" => json!([self.pick(&NAMES)]),
            "properties" => self.members(&NAMES, |it| it.schema(depth)),
            "patternProperties" => self.members(&["^a", "b"], |it| it.schema(depth)),
            "dependencies" if self.0.random() => self.members(&NAMES, |it| it.schema(depth)),
            "dependencies" => self.members(&NAMES, |it| it.keyword("required", 0)),
            "allOf" | "anyOf" | "oneOf" | "prefixItems" => self.some(|it| it.schema(depth)),
            "items" if self.0.random_bool(0.3) => self.some(|it| it.schema(depth)),
            "$ref" => json!("#/$defs/node"),
            _ if keyword.starts_with('m') || keyword == "exclusiveMaximum" => {
                json!(self.pick(&[0, 1, 2]))
            }
            _ if keyword.starts_with("additional") || keyword.starts_with("unevaluated") => {
                if self.0.random() { json!(false) } else { self.schema(depth) }
            }
            _ => self.schema(depth),
        }
    }

    /// Adds, removes or replaces one keyword, property or branch.
    fn change(&mut self, schema: &mut Value) {
        let Some(keywords) = schema.as_object_mut() else { return *schema = self.schema(1) };
        let present: Vec<String> = keywords.keys().cloned().collect();
        let Some(keyword) = present.choose(&mut self.0) else { return *schema = self.schema(1) };
        let has_schemas = !["type", "enum", "required"].contains(&keyword.as_str());
        match (self.0.random_range(0..8), &mut keywords[keyword]) {
            (0, _) => _ = keywords.remove(keyword),
            (1 | 2, _) => {
                let related = FAMILIES.iter().find(|it| it.contains(&keyword.as_str())).unwrap();
                let added = self.pick(related);
                keywords.insert(added.to_owned(), self.keyword(added, 0));
            }
            (3, Value::Array(branches)) if has_schemas => branches.push(self.schema(1)),
            (3, Value::Object(members)) if keyword == "properties" => {
                members.insert(self.pick(&NAMES).to_owned(), self.schema(0));
            }
            (4.., Value::Array(branches)) if has_schemas => {
                let position = self.0.random_range(0..branches.len());
                self.change(&mut branches[position]);
            }
            (4.., Value::Object(members))
                if ["properties", "patternProperties", "dependencies"]
                    .contains(&keyword.as_str()) =>
            {
                members.values_mut().take(1).for_each(|it| self.change(it));
            }
            (4.., inner @ Value::Object(_)) => self.change(inner),
            (_, value) => *value = self.keyword(keyword, 1),
        }
    }
}

/// References lead to a node whose children are of the whole schema again.
fn compile(schema: &Value, draft: &str) -> JsonSchema {
    let mut schema = if schema.is_object() { schema.clone() } else { json!({"allOf": [schema]}) };
    schema["$schema"] = json!(format!("http://json-schema.org/{draft}/schema"));
    schema["$defs"] = json!({"node": {"properties": {"a": {"$ref": "#"}}, "items": {"$ref": "#"}}});
    JsonSchema::parse(&schema.to_string(), &[]).unwrap()
}

#[test]
fn compatible_reader_without_warnings_accepts_each_document_of_the_writer() {
    let mut generator = Generator(ChaCha8Rng::seed_from_u64(1));
    // Clean verdicts; warnings and problems that a document confirms.
    let mut counts = [0; 3];
    for _ in 0..SCHEMAS {
        let original = generator.schema(2);
        let draft = generator.pick(&["draft-07", "draft/2020-12"]);
        let writer = compile(&original, draft);
        assert_eq!(
            compile(&original, draft).can_read(&writer).unwrap(),
            CompatibilityReport::default(),
            "{original}"
        );
        let documents = (0..DOCUMENTS).map(|_| generator.document(2).to_string());
        let documents: Vec<_> =
            documents.filter(|it| writer.check(it.as_bytes()).is_ok()).collect();
        for _ in 0..CHANGES {
            let mut changed = original.clone();
            for _ in 0..generator.pick(&[1, 1, 2]) {
                generator.change(&mut changed);
            }
            let reader = compile(&changed, draft);
            let report = reader.can_read(&writer).unwrap();
            let rejected = documents.iter().find(|it| reader.check(it.as_bytes()).is_err());
            if report == CompatibilityReport::default() {
                assert_eq!(rejected, None, "{draft}\n{original}\n{changed}");
                counts[0] += 1;
            } else {
                counts[if report.is_compatible() { 1 } else { 2 }] +=
                    usize::from(rejected.is_some());
            }
        }
    }
    assert!(
        counts[0] > SCHEMAS && counts[1] > SCHEMAS / 20 && counts[2] > SCHEMAS / 2,
        "{counts:?}"
    );
}
