//! The schemas of requests, derived from their decoders.
//!
//! A decoder reads from a [`Probe`], which notes each read and answers it from a script. If a changed answer
//! makes the decoder read bytes, that field is a string. If it makes the decoder read other values, the field
//! is a list, and those values are its entry.

use std::ops::Range;

use bytes::{Buf, Bytes, TryGetError};
use kafka_protocol::protocol::buf::ByteBuf;
use vltava_protocol::api::KnownApi;
use vltava_protocol::messages::RequestBody;

use self::served::served_requests;

#[path = "../../../../fuzz/served.rs"]
mod served;

/// The request of one API.
pub(super) struct Schema {
    pub(super) key: i16,
    decodes: fn(&mut Probe, i16) -> bool,
}

const fn schema_of<R: RequestBody>(key: i16) -> Schema {
    Schema { key, decodes: |probe, version| R::read(probe, version).is_ok() }
}

/// One row for each API that the broker serves.
pub(super) const SCHEMAS: &[Schema] = served_requests!(schema_of);

/// A field of a request, or of an entry of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Field {
    /// A number, a flag or a UUID of this many bytes.
    Number(usize),
    /// A string, or bytes.
    Text(Length),
    List(Length, Vec<Field>),
    /// The tagged fields that end a structure.
    Tags,
}

/// How a length is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Length {
    /// A varint that is one greater.
    Compact,
    Short,
    Int,
    /// The byte before a nullable structure, -1 or 1. Such a structure is treated as a list of one entry.
    Presence,
    /// A zero byte follows the content, as in the strings of PostgreSQL.
    Terminated,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Read {
    /// A number of this many bytes, which may be a length.
    Maybe(Length, usize),
    Number(usize),
    Bytes,
}

/// The input of a decoder.
#[derive(Clone, Default)]
struct Probe {
    /// The answer to each read; 0 after the last one.
    answers: Vec<u8>,
    reads: Vec<Read>,
}

impl Schema {
    pub(super) fn api(&self) -> &'static KnownApi {
        KnownApi::find(self.key).expect("a served API is known")
    }

    pub(super) fn fields(&self, version: i16) -> Vec<Field> {
        let shortest = self.complete(version, Vec::new()).expect("some request is valid");
        self.fields_in(version, &shortest, 0..shortest.reads.len())
    }

    /// The shortest valid request that begins with these answers, if there is one.
    fn complete(&self, version: i16, mut answers: Vec<u8>) -> Option<Probe> {
        loop {
            let mut probe = Probe { answers: answers.clone(), reads: Vec::new() };
            if (self.decodes)(&mut probe, version) {
                probe.answers.resize(probe.reads.len(), 0);
                return Some(probe);
            }
            if probe.reads.len() <= answers.len() {
                return None;
            }
            // The last answer meant null, which is not allowed there. The next one means empty.
            answers.resize(probe.reads.len() - 1, 0);
            answers.push(1);
        }
    }

    /// The fields of a range of the reads in `request`, in which all lists are empty.
    fn fields_in(&self, version: i16, request: &Probe, reads: Range<usize>) -> Vec<Field> {
        let field = |at: usize| {
            let (length, bytes) = match request.reads[at] {
                Read::Maybe(length, bytes) => (length, bytes),
                Read::Number(bytes) => return Some(Field::Number(bytes)),
                Read::Bytes => return None,
            };
            let with =
                |answer| self.complete(version, [&request.answers[..at], &[answer]].concat());
            let added = |other: &Probe| other.reads.len() - request.reads.len();
            // As a compact length, 1 means empty. As a number of tagged fields, it adds three reads.
            if length == Length::Compact && with(1).is_none_or(|other| added(&other) >= 3) {
                return Some(Field::Tags);
            }
            let one = with(1 + u8::from(length == Length::Compact)).expect("one entry is valid");
            Some(match added(&one) {
                _ if one.reads.get(at + 1) == Some(&Read::Bytes) => Field::Text(length),
                0 => Field::Number(bytes),
                entry => Field::List(length, self.fields_in(version, &one, at + 1..at + 1 + entry)),
            })
        };
        reads.filter_map(field).collect()
    }
}

impl Probe {
    fn answer(&mut self, read: Read) -> u8 {
        self.reads.push(read);
        self.answers.get(self.reads.len() - 1).copied().unwrap_or(0)
    }
}

impl Buf for Probe {
    fn remaining(&self) -> usize {
        self.chunk().len()
    }

    fn chunk(&self) -> &[u8] {
        &[0; 16]
    }

    fn advance(&mut self, bytes: usize) {
        self.answer(Read::Number(bytes));
    }

    fn try_get_u8(&mut self) -> Result<u8, TryGetError> {
        Ok(self.answer(Read::Maybe(Length::Compact, 1)))
    }

    fn try_get_i8(&mut self) -> Result<i8, TryGetError> {
        Ok(if self.answer(Read::Maybe(Length::Presence, 1)) == 0 { -1 } else { 1 })
    }

    fn try_get_i16(&mut self) -> Result<i16, TryGetError> {
        Ok(self.answer(Read::Maybe(Length::Short, 2)).into())
    }

    fn try_get_i32(&mut self) -> Result<i32, TryGetError> {
        Ok(self.answer(Read::Maybe(Length::Int, 4)).into())
    }
}

impl ByteBuf for Probe {
    fn peek_bytes(&mut self, range: Range<usize>) -> Bytes {
        vec![b'x'; range.len()].into()
    }

    fn get_bytes(&mut self, size: usize) -> Bytes {
        self.answer(Read::Bytes);
        self.peek_bytes(0..size)
    }
}
