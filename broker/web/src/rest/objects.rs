//! Splits a stream of JSON objects, which arrives in pieces of any size.
//!
//! It only tracks brackets and strings, and reads each byte once. An object that is too long uses no
//! memory, and does not affect the next one.

use bytes::{Buf, Bytes, BytesMut};

/// An object of the stream.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum StreamItem {
    Object(Bytes),
    /// The object was too long, and was dropped.
    TooLarge,
}

/// An invalid byte between two objects.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("expected an object, found {:?}", char::from(*.0))]
pub(super) struct UnexpectedByte(u8);

/// Buffers the bytes of a stream, and returns each object once it is complete.
#[derive(Debug)]
pub(super) struct Objects {
    bytes_max: usize,
    buffer: BytesMut,
    /// Bytes of the buffer that were scanned.
    scanned: usize,
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
    is_too_large: bool,
}

impl Objects {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            buffer: BytesMut::new(),
            scanned: 0,
            depth: 0,
            is_in_string: false,
            is_escaped: false,
            is_too_large: false,
        }
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Whether an object has begun and not ended.
    pub(super) fn is_open(&self) -> bool {
        self.depth > 0
    }

    /// The bytes in the buffer.
    pub(super) fn bytes(&self) -> usize {
        self.buffer.len()
    }

    /// The next object, if it is complete.
    pub(super) fn next(&mut self) -> Result<Option<StreamItem>, UnexpectedByte> {
        while let Some(&byte) = self.buffer.get(self.scanned) {
            self.scanned += 1;
            if self.depth == 0 {
                match byte {
                    b'{' => self.depth = 1,
                    b' ' | b'\t' | b'\n' | b'\r' => {
                        self.buffer.advance(1);
                        self.scanned = 0;
                    }
                    _ => return Err(UnexpectedByte(byte)),
                }
                continue;
            }
            self.scan(byte);
            if self.depth == 0 {
                let object = self.buffer.split_to(self.scanned).freeze();
                self.scanned = 0;
                let is_too_large =
                    std::mem::take(&mut self.is_too_large) || object.len() > self.bytes_max;
                return Ok(Some(if is_too_large {
                    StreamItem::TooLarge
                } else {
                    StreamItem::Object(object)
                }));
            }
        }
        if self.buffer.len() > self.bytes_max {
            self.is_too_large = true;
            self.buffer.clear();
            self.scanned = 0;
        }
        Ok(None)
    }

    /// Updates the state for a byte within an object.
    fn scan(&mut self, byte: u8) {
        if self.is_in_string {
            self.is_in_string = byte != b'"' || self.is_escaped;
            self.is_escaped = byte == b'\\' && !self.is_escaped;
            return;
        }
        match byte {
            b'"' => self.is_in_string = true,
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => self.depth -= 1,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The objects, with `-` for one that is too long, and the error at the end.
    fn find(text: &str, piece: usize) -> Vec<String> {
        let mut objects = Objects::new(20);
        let mut found = Vec::new();
        for piece in text.as_bytes().chunks(piece) {
            objects.push(piece);
            loop {
                match objects.next() {
                    Ok(Some(StreamItem::Object(object))) => {
                        found.push(String::from_utf8(object.to_vec()).unwrap());
                    }
                    Ok(Some(StreamItem::TooLarge)) => found.push("-".to_owned()),
                    Ok(None) => break,
                    Err(error) => {
                        found.push(error.to_string());
                        return found;
                    }
                }
            }
            assert!(objects.bytes() <= 20 + piece.len());
        }
        if objects.is_open() {
            found.push("open".to_owned());
        }
        found
    }

    #[test]
    fn objects_are_found_in_pieces_of_any_size() {
        let long = format!(r#"{{"a":"{}"}}{{}}"#, "x".repeat(100));
        for (text, expected) in [
            ("", &[][..]),
            ("{}{}", &["{}", "{}"]),
            (" {\"a\":[{}]}\r\n{} ", &[r#"{"a":[{}]}"#, "{}"]),
            (r#"{"}\"}":"\\"}{}"#, &[r#"{"}\"}":"\\"}"#, "{}"]),
            (r#"{"a":1}, {}"#, &[r#"{"a":1}"#, "expected an object, found ','"]),
            ("[{}]", &["expected an object, found '['"]),
            (r#"{"a":"#, &["open"]),
            (&long, &["-", "{}"]),
        ] {
            for piece in 1..=text.len().max(1) {
                assert_eq!(find(text, piece), expected, "{text} in pieces of {piece}");
            }
        }
    }
}
