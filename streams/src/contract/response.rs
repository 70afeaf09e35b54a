//! Checks and reads the response of a worker.
//!
//! The text is read one level at a time. So an error can name its place, and a list that is too long is
//! rejected before it takes any memory.

use std::borrow::Cow;
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::{Error as _, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use vltava_protocol::ids::Timestamp;

use super::{ANSWER_BYTES_MAX, ANSWER_OUTPUTS_MAX, Encoding, Encodings, STATE_BYTES_MAX};

/// The most bytes of a response that an error quotes.
const QUOTED_BYTES: usize = 80;
/// The most bytes that are kept of the reason with which a worker fails an event.
const REASON_BYTES_MAX: usize = 1000;

/// A worker's response for one key.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ItemAnswer {
    /// The key's state, as JSON.
    pub state: Update<Vec<u8>>,
    /// The time of the key's timer.
    pub wake_at: Update<Timestamp>,
    /// One for each event.
    pub results: Vec<EventResult>,
}

/// The outputs of an event, or why the worker has failed it.
pub type EventResult = Result<Vec<Output>, String>;

/// A field of a response that may be absent or null.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub enum Update<T> {
    /// It is absent.
    #[default]
    Keep,
    /// It is null.
    Delete,
    /// It has this value.
    Set(T),
}

impl<T> Update<T> {
    /// What becomes of `before`.
    pub fn apply(self, before: Option<T>) -> Option<T> {
        match self {
            Self::Keep => before,
            Self::Delete => None,
            Self::Set(value) => Some(value),
        }
    }
}

/// A record that a worker has made from an event. It has the event's time.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Output {
    /// The key's bytes, if it is not that of the event.
    pub key: Update<Bytes>,
    /// The value's bytes; `None` is a null.
    pub value: Option<Bytes>,
    /// Names and values of the headers, if they are not those of the event.
    pub headers: Option<Vec<(String, Option<Bytes>)>>,
}

/// A response that breaks the contract.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("invalid response: {} {problem}: `{quote}`", if place.is_empty() { "the body" } else { place })]
pub struct InvalidAnswer {
    /// The path to what is wrong, such as `items[3].results[0]`. Empty for the whole body.
    pub place: String,
    /// What is wrong with it.
    pub problem: String,
    /// Some of its text, printable.
    pub quote: String,
}

impl InvalidAnswer {
    fn new(text: &[u8], problem: impl fmt::Display) -> Self {
        let start = String::from_utf8_lossy(&text[..text.len().min(QUOTED_BYTES)]);
        let quote = printable(&start) + if text.len() > QUOTED_BYTES { "…" } else { "" };
        Self { place: String::new(), problem: problem.to_string(), quote }
    }

    fn at(raw: &RawValue, problem: impl fmt::Display) -> Self {
        Self::new(raw.get().as_bytes(), problem)
    }

    /// The same error, from one level further out.
    fn within(mut self, part: impl fmt::Display) -> Self {
        let dot = if self.place.is_empty() || self.place.starts_with('[') { "" } else { "." };
        self.place = format!("{part}{dot}{}", self.place);
        self
    }
}

type Checked<T> = Result<T, InvalidAnswer>;

/// Checks the response to a call whose items had `counts` events, and returns its items. `encodings` are
/// those of the outputs. Only the response to a step that `is_keyed` may set a state or a timer.
pub fn read_answer(
    body: &Bytes,
    counts: &[usize],
    encodings: Encodings,
    is_keyed: bool,
) -> Result<Vec<ItemAnswer>, InvalidAnswer> {
    if body.len() > ANSWER_BYTES_MAX {
        return Err(InvalidAnswer::new(body, format!("exceeds {ANSWER_BYTES_MAX} bytes")));
    }
    let whole: &RawValue = serde_json::from_slice(body).map_err(|error| not_json(body, &error))?;
    let [items] = fields(whole, ["items"])?;
    let items = items.ok_or_else(|| InvalidAnswer::at(whole, "has no \"items\""))?;
    let mut reader = Reader { body, encodings, is_keyed, outputs: 0 };
    let read = exactly(items, counts.len(), &mut |at, item| reader.item(item, counts[at]));
    read.map_err(|error| error.within("items"))
}

struct Reader<'b> {
    body: &'b Bytes,
    encodings: Encodings,
    is_keyed: bool,
    /// The outputs and headers so far.
    outputs: usize,
}

impl<'b> Reader<'b> {
    fn item(&mut self, item: &'b RawValue, events: usize) -> Checked<ItemAnswer> {
        let [state, wake_at, results] = fields(item, ["state", "wake_at", "results"])?;
        let results = results.ok_or_else(|| InvalidAnswer::at(item, "has no \"results\""))?;
        let results = exactly(results, events, &mut |_, result| self.result(result));
        let state = update(state, |state| match state.get().as_bytes() {
            text if text.len() > STATE_BYTES_MAX => {
                Err(InvalidAnswer::at(state, format!("exceeds {STATE_BYTES_MAX} bytes")))
            }
            text => self.if_keyed(state).map(|()| text.to_vec()),
        });
        let wake_at = update(wake_at, |at| {
            self.if_keyed(at)?;
            let time = at.get().parse().ok().filter(|time| *time >= 0).map(Timestamp);
            time.ok_or_else(|| InvalidAnswer::at(at, "is not whole milliseconds since 1970"))
        });
        Ok(ItemAnswer {
            results: results.map_err(|error| error.within("results"))?,
            state: state.map_err(|error| error.within("state"))?,
            wake_at: wake_at.map_err(|error| error.within("wake_at"))?,
        })
    }

    fn if_keyed(&self, field: &RawValue) -> Checked<()> {
        let problem = "is set, but the worker is called as a function, without state or timer";
        if self.is_keyed { Ok(()) } else { Err(InvalidAnswer::at(field, problem)) }
    }

    fn result(&mut self, result: &'b RawValue) -> Checked<EventResult> {
        let mut outputs = Vec::new();
        if result.get().starts_with('[') {
            elements(result, &mut |_, output| {
                outputs.push(self.output(output)?);
                Ok(())
            })?;
        } else if !is_null(result) {
            let reason = fields(result, ["error"]).ok().and_then(|[reason]| text(reason?));
            let problem = "is neither a list of outputs nor {\"error\":\"why\"}";
            let reason = reason.ok_or_else(|| InvalidAnswer::at(result, problem))?;
            return Ok(Err(printable(&reason[..reason.floor_char_boundary(REASON_BYTES_MAX)])));
        }
        Ok(Ok(outputs))
    }

    fn output(&mut self, output: &'b RawValue) -> Checked<Output> {
        self.count(output)?;
        let [key, value, headers] = fields(output, ["key", "value", "headers"])?;
        let value = value.ok_or_else(|| InvalidAnswer::at(output, "has no \"value\""))?;
        let key = update(key, |key| self.decode(self.encodings.0, key));
        let value = update(Some(value), |value| self.decode(self.encodings.1, value));
        let headers = update(headers, |headers| self.headers(headers));
        Ok(Output {
            key: key.map_err(|error| error.within("key"))?,
            value: value.map_err(|error| error.within("value"))?.apply(None),
            headers: headers.map_err(|error| error.within("headers"))?.apply(None),
        })
    }

    fn headers(&mut self, headers: &'b RawValue) -> Checked<Vec<(String, Option<Bytes>)>> {
        let mut all = Vec::new();
        walk(headers, '{', &mut |name, value| {
            self.count(value)?;
            let bytes = update(Some(value), |value| match fields(value, ["base64"]) {
                Ok([Some(encoded)]) => self.decode(Encoding::Base64, encoded),
                _ => self.decode(Encoding::Text, value),
            });
            all.push((name.to_owned(), bytes?.apply(None)));
            Ok(())
        })?;
        Ok(all)
    }

    fn count(&mut self, part: &RawValue) -> Checked<()> {
        self.outputs += 1;
        if self.outputs > ANSWER_OUTPUTS_MAX {
            let problem = format!("exceeds the {ANSWER_OUTPUTS_MAX} outputs of a response");
            return Err(InvalidAnswer::at(part, problem));
        }
        Ok(())
    }

    /// The bytes of a key or a value that is not null.
    fn decode(&self, encoding: Encoding, raw: &'b RawValue) -> Checked<Bytes> {
        let (bytes, expected) = match encoding {
            Encoding::Json => return Ok(self.body.slice_ref(raw.get().as_bytes())),
            Encoding::Text => (text(raw).map(|text| text.into_owned().into()), "a string"),
            Encoding::Int32 => {
                (raw.get().parse().ok().map(|it: i32| it.to_be_bytes().into()), "a 32-bit integer")
            }
            Encoding::Int64 => {
                (raw.get().parse().ok().map(|it: i64| it.to_be_bytes().into()), "a 64-bit integer")
            }
            Encoding::Base64 => {
                (text(raw).and_then(|text| STANDARD.decode(&*text).ok()), "a string in base64")
            }
        };
        bytes.map(Bytes::from).ok_or_else(|| InvalidAnswer::at(raw, format!("is not {expected}")))
    }
}

/// The error for a text that is no JSON, with a quote from around the place.
fn not_json(body: &[u8], error: &serde_json::Error) -> InvalidAnswer {
    let lines = body.split_inclusive(|byte| *byte == b'\n').take(error.line().saturating_sub(1));
    let place = lines.map(<[u8]>::len).sum::<usize>() + error.column();
    let from = place.min(body.len()).saturating_sub(QUOTED_BYTES / 2);
    InvalidAnswer::new(&body[from..], format!("is not JSON ({error})"))
}

fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

fn is_null(raw: &RawValue) -> bool {
    raw.get() == "null"
}

/// A string that is copied only if it has escapes.
#[derive(Deserialize)]
struct Text<'t>(#[serde(borrow)] Cow<'t, str>);

fn text(raw: &RawValue) -> Option<Cow<'_, str>> {
    serde_json::from_str(raw.get()).ok().map(|Text(text)| text)
}

fn update<'b, T>(
    field: Option<&'b RawValue>,
    read: impl FnOnce(&'b RawValue) -> Checked<T>,
) -> Checked<Update<T>> {
    match field {
        None => Ok(Update::Keep),
        Some(field) if is_null(field) => Ok(Update::Delete),
        Some(field) => read(field).map(Update::Set),
    }
}

/// The fields of an object with these names. Others are ignored.
fn fields<'b, const N: usize>(
    object: &'b RawValue,
    names: [&str; N],
) -> Checked<[Option<&'b RawValue>; N]> {
    let mut found = [None; N];
    walk(object, '{', &mut |name, value| {
        if let Some(at) = names.iter().position(|known| *known == name) {
            found[at] = Some(value);
        }
        Ok(())
    })?;
    Ok(found)
}

/// Reads a list that must have `length` elements.
fn exactly<'b, T>(
    list: &'b RawValue,
    length: usize,
    read: &mut dyn FnMut(usize, &'b RawValue) -> Checked<T>,
) -> Checked<Vec<T>> {
    let mut all = Vec::with_capacity(length);
    let found = elements(list, &mut |at, element| {
        if at < length {
            all.push(read(at, element)?);
        }
        Ok(())
    })?;
    if found != length {
        let problem = format!("has the length {found}, but the call needs {length}");
        return Err(InvalidAnswer::at(list, problem));
    }
    Ok(all)
}

/// Visits the elements of a list, and returns their number.
fn elements<'b>(
    list: &'b RawValue,
    visit: &mut dyn FnMut(usize, &'b RawValue) -> Checked<()>,
) -> Checked<usize> {
    let mut count = 0;
    walk(list, '[', &mut |_, element| {
        visit(count, element).map_err(|error| error.within(format_args!("[{count}]")))?;
        count += 1;
        Ok(())
    })?;
    Ok(count)
}

/// Gets a field with its name, or an element without one.
type Visit<'v, 'b> = &'v mut dyn FnMut(&str, &'b RawValue) -> Checked<()>;

/// Visits the parts of an object or a list, which must start with `open`.
fn walk<'b>(raw: &'b RawValue, open: char, visit: Visit<'_, 'b>) -> Checked<()> {
    if !raw.get().starts_with(open) {
        let problem = if open == '{' { "is not an object" } else { "is not a list" };
        return Err(InvalidAnswer::at(raw, problem));
    }
    let mut walker = Walker { visit, failure: None };
    let walked = serde_json::Deserializer::from_str(raw.get()).deserialize_any(&mut walker);
    walked.map_err(|error| {
        walker.failure.unwrap_or_else(|| InvalidAnswer::at(raw, format!("is not JSON ({error})")))
    })
}

struct Walker<'v, 'b> {
    visit: Visit<'v, 'b>,
    failure: Option<InvalidAnswer>,
}

impl<'b> Walker<'_, 'b> {
    /// Returns whether the walk continues.
    fn step(&mut self, name: &str, value: &'b RawValue) -> bool {
        self.failure = (self.visit)(name, value).err();
        self.failure.is_none()
    }
}

impl<'b> Visitor<'b> for &mut Walker<'_, 'b> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or a list")
    }

    fn visit_seq<A: SeqAccess<'b>>(self, mut list: A) -> Result<(), A::Error> {
        while let Some(element) = list.next_element()? {
            self.step("", element).then_some(()).ok_or_else(|| A::Error::custom("invalid"))?;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'b>>(self, mut object: A) -> Result<(), A::Error> {
        while let Some((Text(name), value)) = object.next_entry()? {
            self.step(&name, value).then_some(()).ok_or_else(|| A::Error::custom("invalid"))?;
        }
        Ok(())
    }
}
