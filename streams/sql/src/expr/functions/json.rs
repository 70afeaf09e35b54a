//! Functions of arrays and objects. An array of SQL is one of JSON, and JSON's scalars are ordinary values.

use super::Param::{Any, Array, Bool, Json, Object, Path, Text};
use super::{Args, Function};
use crate::expr::{Outcome, operators};
use crate::value::json::{Members, write_string};
use crate::value::jsonb::{self, Style};
use crate::value::{Arena, Failure, Value, Writer, check_unique};

pub(in crate::expr) const JSONB_CONCAT: Function = Function::new("||", &[Any, Any], concat);

pub(in crate::expr) const BUILD_ARRAY: Function =
    Function::new("jsonb_build_array json_build_array", &[Any], |args| {
        container('[', args.arena, &mut |out| {
            for value in args.values {
                out.separate();
                value.write_json(out);
            }
            Ok(())
        })
    })
    .variadic()
    .taking_nulls();

/// `array[1]` is the first element, and `object['name']` a field.
pub(in crate::expr) const INDEX: Function = Function::new("", &[Any, Any], |args| {
    let value = args.values[0];
    let arena = args.arena;
    if let Some(name) = args.text_at(1) {
        return value.field(name, arena);
    }
    let mut members = value.members('[', arena)?;
    let member =
        usize::try_from(index(args)?.saturating_sub(1)).ok().and_then(|it| members.nth(it));
    member.map_or(Ok(Value::Null), |member| member?.value(arena))
});

pub(super) const FUNCTIONS: &[Function] = &[
    BUILD_ARRAY,
    Function::new("jsonb_build_object json_build_object", &[Any], build_object)
        .variadic()
        .taking_nulls(),
    Function::new("to_jsonb to_json", &[Any], |args| Ok(args.values[0])),
    Function::new("jsonb_typeof json_typeof", &[Json], |args| {
        Ok(Value::Text(match args.values[0] {
            value @ (Value::Bool(_) | Value::Number(_) | Value::Json(_)) => value.type_name(),
            _ => "string",
        }))
    }),
    Function::new("jsonb_array_length json_array_length cardinality", &[Array], |args| {
        Ok(Value::integer(args.values[0].members('[', args.arena)?.count() as i64))
    }),
    Function::new("array_length", &[Array, super::Param::Integer], |args| {
        let count = args.values[0].members('[', args.arena)?.count() as i64;
        Ok(if count > 0 && args.integer(1) == 1 { Value::integer(count) } else { Value::Null })
    }),
    Function::new("jsonb_object_keys json_object_keys", &[Object], object_keys),
    Function::new("jsonb_extract_path json_extract_path", &[Json, Any], extract_path).variadic(),
    Function::new("jsonb_extract_path_text json_extract_path_text", &[Json, Any], |args| {
        args.as_text(extract_path(args)?)
    })
    .variadic(),
    Function::new("jsonb_exists", &[Json, Text], exists),
    Function::new("jsonb_exists_any", &[Json, Path], |args| exists_some(args, true)),
    Function::new("jsonb_exists_all", &[Json, Path], |args| exists_some(args, false)),
    Function::new("jsonb_strip_nulls json_strip_nulls", &[Json], |args| {
        let Value::Json(_) = args.values[0] else { return Ok(args.values[0]) };
        let mut out = args.arena.writer();
        jsonb::write(args.values[0], Style::WithoutNulls, &mut out, args.arena)?;
        out.finish().map(Value::Json)
    }),
    Function::new("jsonb_set", &[Json, Path, Json, Bool], set).optional(1).taking_nulls(),
    Function::new("array_append", &[Array, Any], |args| {
        container('[', args.arena, &mut |out| {
            copy_members(args.values[0], out, &mut |_| Ok(true), args.arena)?;
            out.separate();
            args.values[1].write_json(out);
            Ok(())
        })
    })
    .taking_nulls(),
    Function::new("array_cat", &[Array, Array], |args| match args.pair() {
        (Value::Null, array) | (array, Value::Null) => Ok(array),
        _ => concat(args),
    })
    .taking_nulls(),
    Function::new("array_remove", &[Array, Any], array_remove).taking_nulls(),
    Function::new("array_position", &[Array, Any], array_position),
    Function::new("any_equal", &[Any, Array], |args| match args.pair() {
        (_, Value::Null) => Ok(Value::Null),
        (value, array) => operators::is_in(value, &mut array.elements(args.arena)?, args),
    })
    .taking_nulls(),
];

type Fill<'f, 'a> = &'f mut dyn FnMut(&mut Writer<'a>) -> Result<(), Failure>;

fn container<'a>(bracket: char, arena: &'a Arena, fill: Fill<'_, 'a>) -> Outcome<'a> {
    let mut out = arena.writer();
    out.push(bracket);
    fill(&mut out)?;
    out.push(if bracket == '[' { ']' } else { '}' });
    out.finish().map(Value::Json)
}

fn bracket(value: Value<'_>) -> char {
    if value.is_object() { '{' } else { '[' }
}

/// Copies the members that `keeps` accepts. It gets a field's name, or an element.
fn copy_members<'a>(
    from: Value<'a>,
    out: &mut Writer<'_>,
    keeps: &mut dyn FnMut(Value<'a>) -> Result<bool, Failure>,
    arena: &'a Arena,
) -> Result<(), Failure> {
    for member in from.members(bracket(from), arena)? {
        let member = member?;
        if from.is_object() && keeps(Value::Text(member.name(arena)?))? {
            member.write_name(out);
            out.push_str(member.json);
        } else if from.is_array() && keeps(member.value(arena)?)? {
            out.separate();
            out.push_str(member.json);
        }
    }
    Ok(())
}

fn write_field(name: &str, value: Value<'_>, out: &mut Writer<'_>) {
    out.separate();
    write_string(name, out);
    out.push(':');
    value.write_json(out);
}

fn build_object<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    let object = container('{', args.arena, &mut |out| {
        for pair in args.values.chunks(2) {
            let (Some(name), Some(value)) = (pair[0].to_text(args.arena)?, pair.get(1)) else {
                return Err(Failure::new("the arguments must be pairs of a name and a value"));
            };
            write_field(name, *value, out);
        }
        Ok(())
    })?;
    if let Value::Json(text) = object {
        check_unique(text, args.arena)?;
    }
    Ok(object)
}

fn object_keys<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    let Value::Json(object) = args.values[0] else { return Ok(Value::Null) };
    container('[', args.arena, &mut |out| {
        for (name, _) in jsonb::sorted(object, args.arena)? {
            out.separate();
            write_string(name, out);
        }
        Ok(())
    })
}

fn array_remove<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    let (array, removed) = args.pair();
    let arena = args.arena;
    if array.is_null() {
        return Ok(Value::Null);
    }
    let mut keeps = |element: Value<'a>| -> Result<bool, Failure> {
        arena.charge(removed.size())?;
        Ok(!element.equals(removed, arena)?.unwrap_or(element.is_null() && removed.is_null()))
    };
    container('[', arena, &mut |out| copy_members(array, out, &mut keeps, arena))
}

fn array_position<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    for (position, element) in (1..).zip(args.values[0].elements(args.arena)?) {
        args.arena.charge(args.values[1].size())?;
        if element?.equals(args.values[1], args.arena)? == Some(true) {
            return Ok(Value::integer(position));
        }
    }
    Ok(Value::Null)
}

fn index(args: Args<'_, '_>) -> Result<i64, Failure> {
    args.integer_at(1).ok_or_else(|| Failure::new("an index must be a text or a whole number"))
}

/// An index from 0, or a negative one from the end, as an index from 0.
fn position(array: &str, index: i64) -> i64 {
    if index < 0 { index + Members::of(array).count() as i64 } else { index }
}

/// The element or the field that a step of a path names. In an array, a text is read as an index.
fn step<'a>(from: Value<'a>, name: &str, arena: &'a Arena) -> Result<Option<&'a str>, Failure> {
    match from {
        Value::Json(object) if from.is_object() => {
            Ok(jsonb::find(object, name, arena)?.map(|member| member.json))
        }
        _ => name.parse().map_or(Ok(None), |index| element(from, index, arena)),
    }
}

fn element<'a>(from: Value<'a>, index: i64, arena: &'a Arena) -> Result<Option<&'a str>, Failure> {
    let (Value::Json(array), true) = (from, from.is_array()) else { return Ok(None) };
    let mut members = from.members('[', arena)?;
    let member = usize::try_from(position(array, index)).ok().and_then(|it| members.nth(it));
    Ok(member.transpose()?.map(|member| member.json))
}

fn found<'a>(json: Option<&'a str>, arena: &'a Arena) -> Outcome<'a> {
    json.map_or(Ok(Value::Null), |json| crate::value::json::value(json, arena))
}

/// `->`
pub(in crate::expr) fn get<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    let from = args.values[0];
    let arena = args.arena;
    match args.text_at(1) {
        Some(name) if from.is_object() => found(step(from, name, arena)?, arena),
        Some(_) => Ok(Value::Null),
        None => found(element(from, index(args)?, arena)?, arena),
    }
}

/// `#>`
pub(in crate::expr) fn get_path<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    follow(args.values[0], &mut args.values[1].elements(args.arena)?, args.arena)
}

fn extract_path<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    follow(args.values[0], &mut args.values[1..].iter().copied().map(Ok), args.arena)
}

type Steps<'s, 'a> = &'s mut dyn Iterator<Item = Outcome<'a>>;

fn follow<'a>(mut value: Value<'a>, path: Steps<'_, 'a>, arena: &'a Arena) -> Outcome<'a> {
    for name in path {
        let Some(name) = name?.to_text(arena)? else { return Ok(Value::Null) };
        value = found(step(value, name, arena)?, arena)?;
    }
    Ok(value)
}

/// `{a,0}` as an array, or `None` if the text is not of that form.
pub(super) fn parse_path<'a>(text: &str, arena: &'a Arena) -> Result<Option<Value<'a>>, Failure> {
    let names = text.strip_prefix('{').and_then(|text| text.strip_suffix('}'));
    let Some(names) = names.filter(|it| !it.contains(['"', '\\', '{', '}'])) else {
        return Ok(None);
    };
    let array = container('[', arena, &mut |out| {
        for name in names.split_terminator(',') {
            out.separate();
            write_string(name.trim_ascii(), out);
        }
        Ok(())
    });
    array.map(Some)
}

/// `@>`
pub(in crate::expr) fn contains<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    let (outer, inner) = args.pair();
    Ok(Value::Bool(if outer.is_array() && !matches!(inner, Value::Json(_)) {
        has_element(outer, inner, args.arena)?
    } else {
        jsonb::contains(outer, inner, args.arena)?
    }))
}

fn has_element<'a>(array: Value<'a>, scalar: Value<'a>, arena: &'a Arena) -> Result<bool, Failure> {
    for element in array.elements(arena)? {
        if element? == scalar {
            return Ok(true);
        }
    }
    Ok(false)
}

/// `?`
pub(in crate::expr) fn exists<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    has(args.values[0], args.text(1), args.arena).map(Value::Bool)
}

fn has<'a>(value: Value<'a>, name: &'a str, arena: &'a Arena) -> Result<bool, Failure> {
    match value {
        _ if value.is_array() => has_element(value, Value::Text(name), arena),
        Value::Json(object) => Ok(jsonb::find(object, name, arena)?.is_some()),
        _ => Ok(value == Value::Text(name)),
    }
}

/// Stops at the first name whose existence is `decisive`.
fn exists_some<'a>(args: Args<'_, 'a>, decisive: bool) -> Outcome<'a> {
    for name in args.values[1].elements(args.arena)? {
        if let Some(name) = name?.to_text(args.arena)?
            && has(args.values[0], name, args.arena)? == decisive
        {
            return Ok(Value::Bool(decisive));
        }
    }
    Ok(Value::Bool(!decisive))
}

/// `||`: merges two objects. Otherwise it joins arrays, and an object counts as an array of itself.
pub(in crate::expr) fn concat<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    let (left, right) = args.pair();
    let arena = args.arena;
    if let (Value::Json(newer), true, true) = (right, left.is_object(), right.is_object()) {
        let newer = jsonb::sorted(newer, arena)?;
        let is_new = |name: &str| {
            newer.binary_search_by_key(&(name.len(), name), |it| (it.0.len(), it.0)).is_ok()
        };
        return container('{', arena, &mut |out| {
            let mut keeps = |name| Ok(!matches!(name, Value::Text(name) if is_new(name)));
            copy_members(left, out, &mut keeps, arena)?;
            copy_members(right, out, &mut |_| Ok(true), arena)
        });
    }
    container('[', arena, &mut |out| {
        for value in [left, right] {
            if value.is_array() {
                copy_members(value, out, &mut |_| Ok(true), arena)?;
            } else {
                out.separate();
                value.write_json(out);
            }
        }
        Ok(())
    })
}

/// `-`: without a name, the names of an array, or the element at an index.
pub(in crate::expr) fn without<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    let (from, removed) = args.pair();
    let arena = args.arena;
    let index = match (from, removed) {
        (_, Value::Text(_)) => None,
        _ if removed.is_array() => None,
        (Value::Json(array), Value::Number(_)) if from.is_array() => {
            Some(position(array, index(args)?))
        }
        _ => return Err(Failure::mismatch("subtract", from, removed)),
    };
    let mut at = -1;
    let mut keeps = |member: Value<'a>| {
        at += 1;
        Ok(match (member, removed) {
            (Value::Text(_), Value::Json(_)) => !has_element(removed, member, arena)?,
            (_, Value::Text(_)) => member != removed,
            _ => index != Some(at),
        })
    };
    container(bracket(from), arena, &mut |out| copy_members(from, out, &mut keeps, arena))
}

/// Follows the path, and replaces the text of what it finds there.
fn set<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    let root = args.values[0];
    let new = args.values[2];
    let arena = args.arena;
    let creates = args.values.get(3).copied().unwrap_or(Value::Bool(true));
    if root.is_null() || args.values[1].is_null() || creates.is_null() {
        return Ok(Value::Null);
    }
    let Value::Json(text) = root else {
        return Err(Failure::new(format_args!("cannot set a path in {}", root.described())));
    };
    if creates == Value::Bool(false) && Members::of(text).next().is_none() {
        return Ok(root);
    }
    let mut parent = root;
    let mut path = args.values[1].elements(arena)?.peekable();
    while let (Some(name), Value::Json(inner)) = (path.next(), parent) {
        let name = name?.to_text(arena)?.ok_or_else(|| Failure::new("the path contains NULL"))?;
        let index = name.parse::<i64>();
        if parent.is_array() && index.is_err() {
            return Err(Failure::new("the path has a name where an array needs an index"));
        }
        let child = step(parent, name, arena)?;
        if path.peek().is_some() {
            parent = found(child, arena)?;
            continue;
        }
        if child.is_none() && creates == Value::Bool(false) {
            break;
        }
        let is_first = parent.is_array() && index.is_ok_and(|index| index < 0);
        let gap = if is_first { &inner[1..1] } else { &inner[inner.len() - 1..inner.len() - 1] };
        let old = child.unwrap_or(gap);
        let comma = if child.is_none() && Members::of(inner).next().is_some() { "," } else { "" };
        let start = old.as_ptr().addr() - text.as_ptr().addr();
        let mut out = arena.writer();
        out.push_str(&text[..start]);
        out.push_str(if is_first { "" } else { comma });
        if child.is_none() && parent.is_object() {
            write_string(name, &mut out);
            out.push(':');
        }
        new.write_json(&mut out);
        out.push_str(if is_first { comma } else { "" });
        out.push_str(&text[start + old.len()..]);
        return out.finish().map(Value::Json);
    }
    Ok(root)
}
