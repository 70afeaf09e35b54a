//! JSON Schema, drafts 4, 6, 7, 2019-09 and 2020-12. A schema without `$schema` is of draft 7.
//!
//! ```text
//! text ─> Document ─> compile ─> Graph of nodes ─> validate, compare, columns
//! ```
//!
//! A payload is a JSON text. `format` and `content…` are annotations, and are not validated.
//! References lead only to the schema itself and to its imports: nothing is ever fetched.

mod canonical;
mod columns;
mod compare;
mod compile;
mod document;
mod graph;
mod number;
mod pattern;
mod references;
#[cfg(test)]
mod tests;
mod validate;

use std::cell::Cell;
use std::sync::OnceLock;

use self::columns::Row;
pub(crate) use self::columns::define;
use self::document::{Document, Element};
use self::graph::Graph;
use crate::limits::MAX_DEPTH;
use crate::scan::compact;
use crate::{Column, CompatibilityReport, DataError, Import, SchemaError, Value};

/// A thread keeps its buffers only after a payload of at most this size.
const MAX_RETAINED_PAYLOAD_BYTES: usize = 64 << 10;

/// A compiled JSON Schema.
#[derive(Debug)]
pub(crate) struct JsonSchema {
    text: String,
    graph: Graph,
    /// The steps that compiling took, plus the bytes of the graph.
    pub(crate) steps: usize,
    row: OnceLock<Option<Row>>,
}

impl JsonSchema {
    pub(crate) fn parse(text: &str, imports: &[Import<'_>]) -> Result<Self, SchemaError> {
        let (graph, steps) = compile::compile(text, imports)?;
        let steps = steps + graph.bytes();
        Ok(Self { text: canonical::text(graph.root_json()), graph, steps, row: OnceLock::new() })
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    pub(crate) fn normalized(&self) -> String {
        canonical::normalized(self.graph.root_json())
    }

    pub(crate) fn name(&self) -> Option<&str> {
        self.graph.root_json().get("title")?.as_str()
    }

    pub(crate) fn can_read(&self, writer: &Self) -> Result<CompatibilityReport, SchemaError> {
        compare::compare(&writer.graph, &self.graph)
    }

    pub(crate) fn columns(&self) -> Option<Vec<Column>> {
        self.row().map(|row| row.columns.clone())
    }

    fn row(&self) -> Option<&Row> {
        self.row.get_or_init(|| Row::of(&self.graph)).as_ref()
    }

    pub(crate) fn check(&self, payload: &[u8]) -> Result<(), DataError> {
        with_payload(payload, &mut |value, stacks| {
            validate::validate(&self.graph, value, payload.len(), stacks)
        })
    }

    /// Takes any JSON, so that people can see the records that violate their schema.
    #[expect(clippy::unused_self, reason = "all formats have the same methods")]
    pub(crate) fn to_json(&self, payload: &[u8], out: &mut Vec<u8>) -> Result<(), DataError> {
        with_payload(payload, &mut |_, _| Ok(()))?;
        compact(payload, out);
        Ok(())
    }

    /// Checks the types of the wanted fields, and nothing else of the schema.
    pub(crate) fn read_fields(
        &self,
        payload: &[u8],
        wanted: &[bool],
        scratch: &mut Vec<u8>,
        visit: &mut dyn FnMut(usize, Value<'_>),
    ) -> Result<(), DataError> {
        let row = self.row().ok_or_else(|| DataError::new("the schema has no properties"))?;
        with_payload(payload, &mut |value, _| row.read(value, wanted, scratch, visit))
    }

    pub(crate) fn encode(&self, json: &[u8], out: &mut Vec<u8>) -> Result<(), DataError> {
        self.check(json)?;
        compact(json, out);
        Ok(())
    }
}

/// What reading a payload needs. Each thread reuses its own, so that no record allocates.
#[derive(Default)]
struct Buffers {
    document: Document,
    stacks: validate::Stacks,
}

thread_local! {
    static BUFFERS: Cell<Option<Box<Buffers>>> = const { Cell::new(None) };
}

type UsePayload<'a> = dyn FnMut(Element<'_>, &mut validate::Stacks) -> Result<(), DataError> + 'a;

fn with_payload(payload: &[u8], use_it: &mut UsePayload<'_>) -> Result<(), DataError> {
    let mut buffers = BUFFERS.take().unwrap_or_default();
    let result = match buffers.document.read(payload, MAX_DEPTH) {
        Ok(()) => use_it(buffers.document.root(), &mut buffers.stacks),
        Err(error) => Err(error.into()),
    };
    if payload.len() <= MAX_RETAINED_PAYLOAD_BYTES {
        BUFFERS.set(Some(buffers));
    }
    result
}
