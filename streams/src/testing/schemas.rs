//! The schema registry of a test driver. It does not check compatibility.

use std::collections::BTreeMap;
use std::sync::Arc;

use vltava_schemas::wire::{self, SchemaKey};
use vltava_schemas::{MessageId, Schema, SchemaType};

use super::TestDriver;
use crate::log_access::schemas::{NoSchema, Registered, SchemaRequest};
use crate::schemas::encoder::Encoder;

#[derive(Default, Debug)]
pub(super) struct Registry {
    /// In the order of their ids, from 1.
    schemas: Vec<Registered>,
    latest: BTreeMap<String, Registered>,
}

impl Registry {
    fn register(&mut self, subject: &str, schema_type: SchemaType, text: &str) -> Registered {
        let schema = Schema::parse(schema_type, text, &[]);
        let schema = schema.unwrap_or_else(|error| panic!("the schema of {subject}: {error}"));
        let same = self.schemas.iter().find(|it| it.schema.text() == schema.text()).cloned();
        let registered = same.unwrap_or_else(|| {
            let new = Registered { id: self.schemas.len() as u32 + 1, schema: Arc::new(schema) };
            self.schemas.push(new.clone());
            new
        });
        self.latest.insert(subject.to_owned(), registered.clone());
        registered
    }

    fn latest(&self, subject: &str) -> Registered {
        let latest = self.latest.get(subject).cloned();
        latest.unwrap_or_else(|| panic!("the subject {subject} has no schema: call `register`"))
    }

    fn named(&self, key: SchemaKey) -> Option<Registered> {
        let is_named = |it: &&Registered| match key {
            SchemaKey::Id(id) => id == it.id,
            SchemaKey::Guid(guid) => guid == wire::guid(it.schema.text(), &[], None, None),
        };
        self.schemas.iter().find(is_named).cloned()
    }
}

impl TestDriver {
    /// Makes a schema the latest version of a subject, such as `orders-value`. Returns its id.
    ///
    /// # Panics
    /// If the schema is invalid.
    pub fn register(&mut self, subject: &str, schema_type: SchemaType, text: &str) -> u32 {
        self.registry.register(subject, schema_type, text).id
    }

    /// The bytes that a serializer writes for a JSON value, with the latest schema of a subject.
    ///
    /// # Panics
    /// If the subject has no schema, or the value does not match it.
    pub fn encode(&self, subject: &str, json: &str) -> Vec<u8> {
        let encoder = Encoder::new(self.registry.latest(subject), MessageId::FIRST);
        let mut out = Vec::new();
        let encoded = encoder.json(json.as_bytes(), &mut out);
        encoded.unwrap_or_else(|error| panic!("{json} does not match {subject}: {error}"));
        out
    }

    /// A key or a value that begins with a schema id, as JSON.
    ///
    /// # Panics
    /// If it has no id of this driver, or does not match that schema.
    pub fn decode(&self, bytes: &[u8]) -> String {
        let (id, payload) = wire::split_prefix(bytes).expect("the bytes begin with a schema id");
        let registered = self.registry.named(SchemaKey::Id(id)).expect("the schema is registered");
        let mut json = Vec::new();
        registered.schema.to_json(payload, &mut json).expect("the bytes match their schema");
        String::from_utf8(json).expect("JSON is UTF-8")
    }

    /// Gives the outputs and the waiting tasks their schemas.
    pub(super) fn provide_schemas(&mut self) {
        for output in self.runner.program.output_schemas.iter().filter(|it| !it.is_known()) {
            let subject = &output.subject;
            let registered = match &output.request {
                SchemaRequest::Register { schema_type, text, .. } => {
                    self.registry.register(subject, *schema_type, text)
                }
                _ => self.registry.latest(subject),
            };
            output
                .set(registered)
                .unwrap_or_else(|error| panic!("the schema of {subject}: {error}"));
        }
        for task in self.runner.tasks.values_mut() {
            if let Some(key) = task.resources().schemas.wanted().map(|(lookup, _)| lookup.key) {
                task.resources_mut()
                    .schemas
                    .on_response(self.registry.named(key).ok_or(NoSchema::Missing));
            }
        }
    }
}
