//! Writes keys with a schema. Operators see only the text of a key, so its types travel beside it.

use std::collections::BTreeMap;

use vltava_schemas::{Branches, DataError, Flow, MessageId, ReaderVersion, SchemaType, Step};
use vltava_streams::{Encoded, Encoder, RawRecord, Schemas, Side};

use super::reader::{Layout, Reader};
use crate::plan::tree::{KeyTarget, Member, Output, Slot, Slots, Tree};
use crate::value::{Arena, Failure};

/// An [exact key](crate::plan::tree::Member::ExactKey), as JSON: whether its text may replace it, its types,
/// and its own JSON.
type Exact = (bool, BTreeMap<String, String>, String);

impl Reader {
    /// The slot and the value of the [`Exact`] key, if it is needed. `origin` is the task's input record,
    /// whose key is still encoded.
    pub(super) fn exact_key<'a>(
        &self,
        (record, origin): (&RawRecord<'_>, &RawRecord<'_>),
        schemas: &Schemas,
        arena: &'a Arena,
    ) -> Result<Option<(Slot, &'a str)>, Failure> {
        let Layout::Json { parts, .. } = &self.layout else { return Ok(None) };
        let Some((KeyTarget { schema: target, has_choice, expects_format }, slot)) =
            &parts.exact_key
        else {
            return Ok(None);
        };
        let slot = *slot;
        let format = target.schema_type();
        if origin.offset != record.offset || origin.source != record.source {
            return Ok(None);
        }
        let encoded = origin.key.and_then(|key| Encoded::in_batch(Side::Key, key, origin.headers));
        let Some(encoded) = encoded else { return Ok(Some((slot, ""))) };
        let schema =
            &schemas.get(&encoded, origin.source.topic.as_str()).map_err(Failure::new)?.schema;
        let mut scratch = Vec::new();
        let payload = encoded.payload(&mut scratch);
        let message = schema.message_of(payload).map_err(Failure::new)?;
        if *expects_format
            && schema.schema_type() != format
            && (schema.has_ambiguous_text(message) || target.has_ambiguous_text(MessageId::FIRST))
        {
            return Err(Failure::new(
                "its key has another format than its subject, and could be read as another value; \
                 build the whole key from _key::text or _key::jsonb with jsonb_build_object",
            ));
        }
        let is_plain = !schema.has_unions() && message == MessageId::FIRST;
        // The text of a key whose only field is null is no key at all.
        if schema.schema_type() != format || is_plain && !*has_choice && record.key.is_some() {
            return Ok(Some((slot, "")));
        }
        let mut names = schema.types_for(payload, Some(&**target)).map_err(Failure::new)?;
        if let Some(name) = schema.name(message).filter(|_| format == SchemaType::Protobuf) {
            names.insert(String::new(), name.to_owned());
        }
        let mut json = Vec::new();
        schema.to_json(payload, &mut json).map_err(Failure::new)?;
        let exact: Exact = (is_plain, names, String::from_utf8(json).map_err(Failure::new)?);
        Ok(Some((slot, arena.text(&serde_json::to_string(&exact).map_err(Failure::new)?))))
    }
}

/// What the keys of other versions are compared with, if the keys of `record` can reach a schema.
pub(super) fn key_version(
    tree: &Tree,
    record: Slot,
    (is_table, has_exact): (bool, bool),
    needed: &Slots,
) -> Option<ReaderVersion> {
    let column = &tree.columns[record];
    let needs =
        |member: Member| column.members.iter().any(|it| it.0 == member && needed.contains(&it.1));
    let is_used = needs(Member::Key) || is_table && tree.output.table.is_some();
    let schema = column.key_schema.clone().filter(|_| is_used)?;
    let target = column.key_target.as_ref().map(|it| it.schema.clone());
    let mut lost: Vec<_> =
        column.members.iter().flat_map(|it| tree.columns[it.1].lost.clone()).collect();
    // Only the text of a key reaches another format.
    let is_exact =
        has_exact && target.as_ref().is_some_and(|it| it.schema_type() == schema.schema_type());
    if let Some(target) = target.clone().filter(|_| column.is_key_written && !is_exact) {
        lost.push((Flow { from: vec![Step::Key], is_text: true, ..Flow::default() }, target));
    }
    (target.is_some() || !lost.is_empty()).then_some(ReaderVersion {
        schema: Some(schema),
        target,
        target_message: MessageId::FIRST,
        named: Vec::new(),
        reads_all: true,
        // The text of a key with one field has no name, and the encoder rejects any other unknown name.
        resolves_names: true,
        loses_branches: !has_exact,
        lost,
    })
}

/// The key of a result's record, from its text and its [`Exact`] key.
pub(super) fn encode_key<'a>(
    output: &Output,
    text: Option<&'a [u8]>,
    exact: Option<&str>,
    arena: &'a Arena,
) -> Result<Option<&'a [u8]>, Failure> {
    let Some(encoder) = &output.key_encoder else { return Ok(text) };
    let mut out = arena.buffer();
    let has_key =
        encode(output, encoder, (text, exact), &mut arena.buffer(), &mut out).map_err(|error| {
            Failure::new(format_args!("the key does not match the schema of its topic: {error}"))
        })?;
    Ok(if has_key && !output.is_dry { Some(out.finish()) } else { text })
}

/// Returns whether there is a key.
fn encode(
    output: &Output,
    encoder: &Encoder,
    (text, exact): (Option<&[u8]>, Option<&str>),
    scratch: &mut Vec<u8>,
    out: &mut Vec<u8>,
) -> Result<bool, DataError> {
    let mut known = Branches { takes_first: output.takes_first_branch, ..Branches::default() };
    if let Some(exact) = exact.filter(|it| !it.is_empty()) {
        let (is_plain, mut names, json): Exact =
            serde_json::from_str(exact).map_err(|error| DataError::new(error.to_string()))?;
        let target = &encoder.registered().schema;
        // The first message may have another name in the target.
        if is_plain && !output.takes_first_branch && target.schema_type() == SchemaType::Protobuf {
            names.retain(|_, name| target.find_message(name).is_some());
        }
        let mut types = known.clone();
        for (place, name) in names {
            types.insert(place, &name);
        }
        let encoded = encoder.typed_json(json.as_bytes(), &types, out);
        let has_shape = || {
            let any = Branches { takes_first: true, ..Branches::default() };
            encoder.typed_json(json.as_bytes(), &any, &mut Vec::new()).is_ok()
        };
        // By its text, a key of one type also fits another shape, such as a record with one field.
        if encoded.is_ok() || !is_plain || !types.sole.is_empty() && has_shape() {
            return encoded.map(|()| true);
        }
        if !types.sole.is_empty() && !output.takes_first_branch {
            return Err(DataError::new(
                "it has another shape, and could get another branch; build it with a cast of _key",
            ));
        }
    }
    let Some(text) = text else { return Ok(false) };
    if let (None, Some(twin)) = (exact, &output.key_types.twin) {
        return Err(DataError::new(format!(
            "its message is not known, and may be {twin}; to write the first message, use _key::text \
             as the key"
        )));
    }
    if output.key_types.may_have_branches {
        known = Branches { has_trimmed_floats: true, ..Branches::all_lost() };
    }
    known.rounding.clone_from(&output.key_types.rounding);
    encoder.typed_text(text, &known, scratch, out).map(|()| true)
}
