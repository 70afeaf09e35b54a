//! Decodes complete messages, and builds errors. The library would accept unterminated strings, and replace
//! invalid UTF-8, so strings are checked here first.

use std::fmt::Display;

use bytes::BytesMut;
use pgwire::messages::startup::Startup;
use pgwire::messages::{DecodeContext, Message, PgWireFrontendMessage};
use vltava_sql::{Span, SqlError, SqlState};

/// The type and the length of a message.
pub(crate) const HEADER_BYTES: usize = 5;
/// The length and the protocol version, or the code of a request, at the start of a connection.
pub(crate) const STARTUP_HEADER_BYTES: usize = 8;
/// A longer message or hint is cut.
const FIELD_BYTES_MAX: usize = 8 << 10;

/// A message for a session.
pub(crate) enum Incoming {
    /// A simple query, or a message of the extended query protocol.
    Message(PgWireFrontendMessage),
    /// A message that fails like a statement, without ending the session.
    Rejected { is_extended: bool, error: SqlError },
}

/// An error that has no position in a statement.
pub(crate) fn error(state: SqlState, message: impl Display, help: impl Display) -> SqlError {
    SqlError::new(Span::default(), message, help).with_state(state)
}

pub(crate) fn violation(message: impl Display) -> SqlError {
    error(SqlState::ProtocolViolation, message, "")
}

/// The fields of an error or a notice. They may quote records, so control characters become spaces.
pub(crate) fn fields(severity: &str, code: &str, message: &str, hint: &str) -> Vec<(u8, String)> {
    let all = [(b'S', severity), (b'V', severity), (b'C', code), (b'M', message), (b'H', hint)];
    let present = all.into_iter().filter(|(_, text)| !text.is_empty());
    let cleaned = present.map(|(kind, text)| {
        let (shown, cut) = text.split_at(text.floor_char_boundary(FIELD_BYTES_MAX));
        let shown = shown.replace(|ch: char| ch.is_control() && ch != '\n', " ");
        (kind, if cut.is_empty() { shown } else { shown + "…" })
    });
    cleaned.collect()
}

/// A text from the client. As in PostgreSQL, it cannot contain a zero byte.
pub(crate) fn text(bytes: &[u8]) -> Result<&str, SqlError> {
    str::from_utf8(bytes).ok().filter(|text| !text.contains('\0')).ok_or_else(|| {
        let message = "a text is not valid UTF-8, or contains a zero byte";
        error(SqlState::CharacterNotInRepertoire, message, "UTF8 is the only client encoding")
    })
}

pub(crate) fn decode_startup(mut frame: BytesMut) -> Result<Startup, SqlError> {
    if frame[4..6] != [0, 3] {
        let message = "this version of the protocol is not supported";
        return Err(error(SqlState::FeatureNotSupported, message, "use version 3.0"));
    }
    let is_valid =
        str::from_utf8(&frame[STARTUP_HEADER_BYTES..]).is_ok_and(|it| it.ends_with('\0'));
    let startup = Startup::decode(&mut frame, &DecodeContext::default()).ok().flatten();
    startup.filter(|_| is_valid).ok_or_else(|| violation("the startup message is malformed"))
}

/// Decodes a message after the login. An error ends the session.
pub(crate) fn decode(mut frame: BytesMut) -> Result<Incoming, SqlError> {
    let kind = frame[0];
    let mut body = &frame[HEADER_BYTES..];
    // All strings are at the start. The first byte of Describe and Close is a letter.
    let strings = match kind {
        b'H' | b'S' => 0_u8,
        b'Q' | b'D' | b'E' | b'C' => 1,
        b'P' | b'B' => 2,
        b'F' => {
            let message = "function call messages are not supported";
            let error =
                error(SqlState::FeatureNotSupported, message, "call the function with SELECT");
            return Ok(Incoming::Rejected { is_extended: false, error });
        }
        _ => return Err(violation(format!("a message has the unexpected type {kind}"))),
    };
    let malformed = || violation(format!("a message of type {} is malformed", char::from(kind)));
    for _ in 0..strings {
        let end = body.iter().position(|byte| *byte == 0).ok_or_else(malformed)?;
        if let Err(error) = text(&body[..end]) {
            return Ok(Incoming::Rejected { is_extended: kind != b'Q', error });
        }
        body = &body[end + 1..];
    }
    // Otherwise, a zero byte in a statement would cut off the rest of it.
    let is_complete = match (kind, body) {
        (b'P', [high, low, types @ ..]) => {
            types.len() == 4 * usize::from(u16::from_be_bytes([*high, *low]))
        }
        (b'B' | b'E', _) => true,
        _ => body.is_empty(),
    };
    let mut context = DecodeContext::default();
    (context.awaiting_frontend_ssl, context.awaiting_frontend_startup) = (false, false);
    let message = PgWireFrontendMessage::decode(&mut frame, &context).ok().flatten();
    message.filter(|_| is_complete).map(Incoming::Message).ok_or_else(malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(kind: u8, body: &[u8]) -> &'static str {
        let frame = [&[kind][..], &(body.len() as u32 + 4).to_be_bytes(), body].concat();
        match decode(BytesMut::from(&frame[..])) {
            Ok(Incoming::Message(_)) => "ok",
            Ok(Incoming::Rejected { error, .. }) | Err(error) => error.state.code(),
        }
    }

    #[test]
    fn damaged_messages_are_rejected_without_a_panic() {
        let messages: [(u8, &[u8]); 5] = [
            (b'Q', b"SELECT 1\0"),
            (b'P', b"s\0SELECT $1\0\0\x01\0\0\0\x17"),
            (b'B', b"p\0s\0\0\x01\0\x01\0\x01\0\0\0\x01\xff\0\x01\0\0"),
            (b'D', b"Ss\0"),
            (b'E', b"p\0\0\0\0\x01"),
        ];
        for (kind, body) in messages {
            assert_eq!(outcome(kind, body), "ok");
            for at in 0..body.len() {
                assert_eq!(outcome(kind, &body[..at]), "08P01");
                for byte in 0..=u8::MAX {
                    outcome(kind, &[&body[..at], &[byte], &body[at + 1..]].concat());
                }
            }
        }
        assert_eq!(outcome(b'Q', b"SELECT '\xff'\0"), "22021");
        assert_eq!(outcome(b'Q', b"SELECT 1\0 WHERE false\0"), "08P01");
    }
}
