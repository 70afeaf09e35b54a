//! Functions of texts. Positions and lengths count characters, from 1.

use md5::{Digest, Md5};
use sha2::Sha256;

use super::Param::{Any, Array, Integer, Number, Text};
use super::{Args, Function};
use crate::expr::Outcome;
use crate::value::{Arena, Failure, Value, Writer, json};

/// A negative `integer` has 8 digits, and not the 16 of a `bigint`.
pub(in crate::expr) const INTEGER_HEX: Function = Function::new("to_hex", &[Integer], |args| {
    written(args.arena, &|out| write!(out, "{:x}", args.integer(0) & i64::from(u32::MAX)))
});

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new("length char_length character_length", &[Text], |args| {
        Ok(Value::integer(length(args.text(0))))
    }),
    Function::new("octet_length", &[Text], |args| Ok(Value::integer(args.text(0).len() as i64))),
    Function::new("lower", &[Text], |args| with_case(args, |_| false)),
    Function::new("upper", &[Text], |args| with_case(args, |_| true)),
    Function::new("initcap", &[Text], |args| with_case(args, |before| !before.is_alphanumeric())),
    Function::new("btrim trim", &[Text, Text], |args| trim(args, true, true)).optional(1),
    Function::new("ltrim", &[Text, Text], |args| trim(args, true, false)).optional(1),
    Function::new("rtrim", &[Text, Text], |args| trim(args, false, true)).optional(1),
    Function::new("lpad", &[Text, Integer, Text], |args| pad(args, true)).optional(1),
    Function::new("rpad", &[Text, Integer, Text], |args| pad(args, false)).optional(1),
    Function::new("left", &[Text, Integer], |args| {
        Ok(Value::Text(split_signed(args.text(0), args.integer(1)).0))
    }),
    Function::new("right", &[Text, Integer], |args| {
        let text = args.text(0);
        let count = args.integer(1);
        Ok(Value::Text(if count == 0 { "" } else { split_signed(text, -count).1 }))
    }),
    Function::new("substring substr", &[Text, Integer, Integer], |args| {
        substring(args.text(0), args.integer(1), args.integer_at(2)).map(Value::Text)
    })
    .optional(1),
    Function::new("overlay", &[Text, Text, Integer, Integer], overlay).optional(1),
    Function::new("strpos", &[Text, Text], |args| {
        let found = args.text(0).find(args.text(1));
        Ok(Value::integer(found.map_or(0, |at| length(&args.text(0)[..at]) + 1)))
    }),
    Function::new("starts_with", &[Text, Text], |args| {
        Ok(Value::Bool(args.text(0).starts_with(args.text(1))))
    }),
    Function::new("replace", &[Text, Text, Text], replace),
    Function::new("translate", &[Text, Text, Text], translate),
    Function::new("reverse", &[Text], |args| {
        written(args.arena, &|out| args.text(0).chars().rev().for_each(|it| out.push(it)))
    }),
    Function::new("repeat", &[Text, Integer], repeat),
    Function::new("split_part", &[Text, Text, Integer], split_part),
    Function::new("concat", &[Any, Any], |args| join(args, "", &mut values(args.values)))
        .variadic()
        .taking_nulls(),
    Function::new("concat_ws", &[Text, Any, Any], |args| match args.text_at(0) {
        Some(separator) => join(args, separator, &mut values(&args.values[1..])),
        None => Ok(Value::Null),
    })
    .variadic()
    .taking_nulls(),
    Function::new("format", &[Text, Any], format).variadic().taking_nulls(),
    Function::new("string_to_array", &[Text, Text], string_to_array),
    Function::new("array_to_string", &[Array, Text], |args| {
        join(args, args.text(1), &mut args.values[0].elements(args.arena)?)
    }),
    Function::new("ascii", &[Text], |args| {
        Ok(Value::integer(args.text(0).chars().next().map_or(0, |it| u32::from(it).into())))
    }),
    Function::new("chr", &[Integer], |args| {
        let code = u32::try_from(args.integer(0)).ok().filter(|code| *code > 0);
        let character = code.and_then(char::from_u32);
        let character = character.ok_or_else(|| Failure::new("no character has this code"))?;
        written(args.arena, &|out| out.push(character))
    }),
    Function::new("to_hex", &[Number], |args| {
        let number =
            args.integer_at(0).ok_or_else(|| Failure::new("the number is not a bigint"))?;
        written(args.arena, &|out| write!(out, "{number:x}"))
    }),
    Function::new("md5", &[Text], |args| hex(&Md5::digest(args.text(0)), args.arena)),
    Function::new("sha256", &[Text], |args| hex(&Sha256::digest(args.text(0)), args.arena)),
];

fn written<'a>(arena: &'a Arena, write: &dyn Fn(&mut Writer<'a>)) -> Outcome<'a> {
    let mut out = arena.writer();
    write(&mut out);
    out.finish().map(Value::Text)
}

fn length(text: &str) -> i64 {
    text.chars().count() as i64
}

/// Splits behind `count` characters, or at an end.
fn split(text: &str, count: i64) -> (&str, &str) {
    let at = text.char_indices().nth(count.max(0) as usize).map_or(text.len(), |(at, _)| at);
    text.split_at(at)
}

/// A negative count is from the end.
fn split_signed(text: &str, count: i64) -> (&str, &str) {
    split(text, if count < 0 { length(text) + count } else { count })
}

/// One character for one, as in PostgreSQL: `ß` stays.
pub(in crate::expr) fn to_case(character: char, is_upper: bool) -> char {
    if character.is_ascii() {
        return if is_upper {
            character.to_ascii_uppercase()
        } else {
            character.to_ascii_lowercase()
        };
    }
    if is_upper {
        let mut upper = character.to_uppercase();
        return upper.next().filter(|_| upper.len() == 0).unwrap_or(character);
    }
    character.to_lowercase().next().unwrap_or(character)
}

/// `is_upper` gets the character before each one.
fn with_case<'a>(args: Args<'_, 'a>, is_upper: fn(char) -> bool) -> Outcome<'a> {
    written(args.arena, &|out| {
        let mut before = ' ';
        for character in args.text(0).chars() {
            out.push(to_case(character, is_upper(before)));
            before = character;
        }
    })
}

fn trim<'a>(args: Args<'_, 'a>, at_start: bool, at_end: bool) -> Outcome<'a> {
    let text = args.text(0);
    let characters = args.text_at(1).unwrap_or(" ");
    args.arena.charge(text.len() * (characters.len() / 8))?;
    let is_trimmed = |it: char| characters.contains(it);
    let text = if at_start { text.trim_start_matches(is_trimmed) } else { text };
    Ok(Value::Text(if at_end { text.trim_end_matches(is_trimmed) } else { text }))
}

fn pad<'a>(args: Args<'_, 'a>, at_start: bool) -> Outcome<'a> {
    let (text, _) = split(args.text(0), args.integer(1));
    let missing = (args.integer(1) - length(text)).max(0) as usize;
    written(args.arena, &|out| {
        out.push_str(if at_start { "" } else { text });
        for character in args.text_at(2).unwrap_or(" ").chars().cycle().take(missing) {
            if out.is_full() {
                break;
            }
            out.push(character);
        }
        out.push_str(if at_start { text } else { "" });
    })
}

fn substring(text: &str, start: i64, count: Option<i64>) -> Result<&str, Failure> {
    let (_, rest) = split(text, start - 1);
    match count {
        None => Ok(rest),
        Some(..0) => Err(Failure::new("the length is negative")),
        Some(count) => Ok(split(rest, count + (start - 1).min(0)).0),
    }
}

fn overlay<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    let text = args.text(0);
    let new = args.text(1);
    let start = args.integer(2);
    let before = substring(text, 1, Some(start - 1))?;
    let after = substring(text, start + args.integer_at(3).unwrap_or_else(|| length(new)), None)?;
    written(args.arena, &|out| write!(out, "{before}{new}{after}"))
}

/// The parts between separators. An empty separator separates nothing.
fn parts<'a>(text: &'a str, separator: &'a str) -> impl Iterator<Item = &'a str> + Clone {
    let mut rest = Some(text);
    std::iter::from_fn(move || {
        let text = rest?;
        let end = match separator.as_bytes() {
            [] => None,
            [byte] => memchr::memchr(*byte, text.as_bytes()),
            _ => text.find(separator),
        };
        rest = end.map(|end| &text[end + separator.len()..]);
        Some(&text[..end.unwrap_or(text.len())])
    })
}

fn replace<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    written(args.arena, &|out| {
        for (index, part) in parts(args.text(0), args.text(1)).enumerate() {
            out.push_str(if index > 0 { args.text(2) } else { "" });
            out.push_str(part);
        }
    })
}

fn translate<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    args.arena.charge(args.text(0).len() * args.text(1).len())?;
    written(args.arena, &|out| {
        for character in args.text(0).chars() {
            let index = args.text(1).chars().position(|it| it == character);
            if let Some(new) =
                index.map_or(Some(character), |index| args.text(2).chars().nth(index))
            {
                out.push(new);
            }
        }
    })
}

fn repeat<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    let text = args.text(0);
    written(args.arena, &|out| {
        for _ in 0..args.integer(1) {
            if text.is_empty() || out.is_full() {
                break;
            }
            out.push_str(text);
        }
    })
}

fn split_part<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    let mut parts = parts(args.text(0), args.text(1));
    let index = match args.integer(2) {
        0 => return Err(Failure::new("the position is zero")),
        position @ 1.. => position - 1,
        position => parts.clone().count() as i64 + position,
    };
    Ok(Value::Text(usize::try_from(index).ok().and_then(|it| parts.nth(it)).unwrap_or_default()))
}

fn string_to_array<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    let mut out = args.arena.writer();
    out.push('[');
    for part in parts(args.text(0), args.text(1)).filter(|_| !args.text(0).is_empty()) {
        out.separate();
        json::write_string(part, &mut out);
    }
    out.push(']');
    out.finish().map(Value::Json)
}

fn values<'a>(values: &[Value<'a>]) -> impl Iterator<Item = Outcome<'a>> {
    values.iter().copied().map(Ok)
}

/// The text of a value that is concatenated. PostgreSQL writes booleans as `t` and `f` there.
fn printed<'a>(value: Value<'a>, arena: &'a Arena) -> Result<Option<&'a str>, Failure> {
    match value {
        Value::Bool(value) => Ok(Some(if value { "t" } else { "f" })),
        _ => value.to_text(arena),
    }
}

/// Leaves out NULLs.
fn join<'a>(
    args: Args<'_, 'a>,
    separator: &str,
    values: &mut dyn Iterator<Item = Outcome<'a>>,
) -> Outcome<'a> {
    let mut out = args.arena.writer();
    let mut next = "";
    for value in values {
        if let Some(text) = printed(value?, args.arena)? {
            out.push_str(std::mem::replace(&mut next, separator));
            out.push_str(text);
        }
    }
    out.finish().map(Value::Text)
}

fn format<'a>(args: Args<'_, 'a>) -> Outcome<'a> {
    let Some(mut rest) = args.text_at(0) else { return Ok(Value::Null) };
    let mut out = args.arena.writer();
    let mut values = args.values[1..].iter();
    while let Some((plain, after)) = rest.split_once('%') {
        out.push_str(plain);
        match after.as_bytes().first() {
            Some(b'%') => out.push('%'),
            Some(b's') => {
                let value =
                    values.next().ok_or_else(|| Failure::new("there are too few arguments"))?;
                out.push_str(printed(*value, args.arena)?.unwrap_or_default());
            }
            _ => return Err(Failure::new("a format can contain only %s and %%")),
        }
        rest = &after[1..];
    }
    out.push_str(rest);
    out.finish().map(Value::Text)
}

fn hex<'a>(bytes: &[u8], arena: &'a Arena) -> Outcome<'a> {
    written(arena, &|out| {
        for byte in bytes {
            write!(out, "{byte:02x}");
        }
    })
}
