//! Arrays and objects by their meaning, as PostgreSQL's `jsonb`: white space and the order of fields do not
//! count.
//!
//! These functions descend into nested values, at most [`DEPTH_MAX`] levels: [`Members`] rejects more. Each
//! level reads its text again, and is charged for it.
//!
//! [`DEPTH_MAX`]: vltava_schemas::scan::DEPTH_MAX

use super::arena::{Arena, Writer};
use super::json::{self, Member, Members};
use super::{Failure, Value};

/// The members with their names. Those of an object are in `jsonb`'s order: by length, then by bytes.
pub(crate) fn sorted<'a>(
    text: &'a str,
    arena: &'a Arena,
) -> Result<&'a [(&'a str, Member<'a>)], Failure> {
    let count = Members::of(text).count();
    // The check comes before the allocation, which is counted again.
    arena.charge(2 * text.len() + count * size_of::<Member<'_>>() / 2)?;
    let members = arena.filled(count, ("", Member::default()));
    for (place, member) in members.iter_mut().zip(Members::of(text)) {
        let member = member?;
        *place = (member.name(arena)?, member);
    }
    if text.starts_with('{') {
        members.sort_unstable_by_key(|(name, _)| (name.len(), *name));
        if let Some(pair) = members.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            return Err(Failure::duplicate(pair[0].0));
        }
    }
    Ok(members)
}

/// The member of an object with this name.
pub(crate) fn find<'a>(
    object: &'a str,
    name: &str,
    arena: &'a Arena,
) -> Result<Option<Member<'a>>, Failure> {
    arena.charge(object.len())?;
    let mut found = None;
    for member in Members::of(object) {
        let member = member?;
        if member.name(arena)? == name && found.replace(member).is_some() {
            return Err(Failure::duplicate(name));
        }
    }
    Ok(found)
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Style {
    /// As PostgreSQL prints `jsonb`.
    Text,
    /// Compact, and the same for equal values.
    Key,
    /// Compact, without the fields that are null.
    WithoutNulls,
}

pub(crate) fn write<'a>(
    value: Value<'a>,
    style: Style,
    out: &mut Writer<'_>,
    arena: &'a Arena,
) -> Result<(), Failure> {
    let Value::Json(text) = value else {
        if style == Style::Key { value.normalized() } else { value }.write_json(out);
        return Ok(());
    };
    let (comma, colon) = if style == Style::Text { (", ", ": ") } else { (",", ":") };
    let is_object = text.starts_with('{');
    let mut separator = "";
    out.push_str(&text[..1]);
    for (name, member) in sorted(text, arena)? {
        if is_object && style == Style::WithoutNulls && member.json == "null" {
            continue;
        }
        out.push_str(std::mem::replace(&mut separator, comma));
        if is_object {
            json::write_string(name, out);
            out.push_str(colon);
        }
        write(member.value(arena)?, style, out, arena)?;
    }
    out.push_str(&text[text.len() - 1..]);
    Ok(())
}

/// The same text for equal values.
pub(crate) fn canonical<'a>(value: Value<'a>, arena: &'a Arena) -> Result<&'a str, Failure> {
    let mut out = arena.row_writer();
    write(value, Style::Key, &mut out, arena)?;
    out.finish()
}

/// `outer @> inner` below the top level, where an array does not contain a bare scalar.
pub(crate) fn contains<'a>(
    outer: Value<'a>,
    inner: Value<'a>,
    arena: &'a Arena,
) -> Result<bool, Failure> {
    let (Value::Json(outer), Value::Json(inner)) = (outer, inner) else {
        return Ok(outer == inner);
    };
    if outer[..1] != inner[..1] {
        return Ok(false);
    }
    arena.charge(inner.len())?;
    for wanted in Members::of(inner) {
        let wanted = wanted?;
        let (name, value) = (wanted.name(arena)?, wanted.value(arena)?);
        arena.charge(outer.len())?;
        let mut is_found = false;
        if outer.starts_with('{') {
            if let Some(member) = find(outer, name, arena)? {
                is_found = contains(member.value(arena)?, value, arena)?;
            }
        } else {
            let mut members = Members::of(outer);
            while !is_found && let Some(member) = members.next() {
                is_found = contains(member?.value(arena)?, value, arena)?;
            }
        }
        if !is_found {
            return Ok(false);
        }
    }
    Ok(true)
}
