//! The types of flexible versions (KIP-482), for the messages that are decoded by hand.

use kafka_protocol::protocol::buf::ByteBuf;
use uuid::Uuid;

use super::{Decodable, Malformed, StrBytes};

pub(super) type Read<T> = Result<T, Malformed>;

pub(super) const SHORT: Malformed = Malformed::of("the body ends too early");

pub(super) fn byte(body: &mut impl ByteBuf) -> Read<u8> {
    body.try_get_u8().map_err(|_| SHORT)
}

pub(super) fn short(body: &mut impl ByteBuf) -> Read<i16> {
    body.try_get_i16().map_err(|_| SHORT)
}

pub(super) fn int(body: &mut impl ByteBuf) -> Read<i32> {
    body.try_get_i32().map_err(|_| SHORT)
}

pub(super) fn long(body: &mut impl ByteBuf) -> Read<i64> {
    body.try_get_i64().map_err(|_| SHORT)
}

pub(super) fn uuid(body: &mut impl ByteBuf) -> Read<Uuid> {
    body.try_get_u128().map(Uuid::from_u128).map_err(|_| SHORT)
}

/// Reads an unsigned 32-bit varint.
fn varint(body: &mut impl ByteBuf) -> Read<u32> {
    let mut value = 0;
    for shift in (0..32).step_by(7) {
        let byte = byte(body)?;
        value |= u32::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(value);
        }
    }
    Err(Malformed::of("a length has more than five bytes"))
}

/// Reads a compact length, which is one greater on the wire; `None` is null.
fn length(body: &mut impl ByteBuf) -> Read<Option<usize>> {
    Ok(varint(body)?.checked_sub(1).map(|length| length as usize))
}

pub(super) fn nullable_text(body: &mut impl ByteBuf) -> Read<Option<StrBytes>> {
    let Some(length) = length(body)? else { return Ok(None) };
    if length > i16::MAX as usize {
        return Err(Malformed::of("a string is too long"));
    }
    if length > body.remaining() {
        return Err(SHORT);
    }
    let text = StrBytes::try_from(body.get_bytes(length));
    text.map(Some).map_err(|_| Malformed::of("a string is not UTF-8"))
}

pub(super) fn text(body: &mut impl ByteBuf) -> Read<StrBytes> {
    nullable_text(body)?.ok_or(Malformed::of("a non-nullable string is null"))
}

/// Reserves no memory in advance, because the count may be hostile.
pub(super) fn nullable_array<B: ByteBuf, T>(
    body: &mut B,
    mut element: impl FnMut(&mut B) -> Read<T>,
) -> Read<Option<Vec<T>>> {
    let Some(count) = length(body)? else { return Ok(None) };
    let mut elements = Vec::new();
    for _ in 0..count {
        elements.push(element(body)?);
    }
    Ok(Some(elements))
}

pub(super) fn array<B: ByteBuf, T>(
    body: &mut B,
    element: impl FnMut(&mut B) -> Read<T>,
) -> Read<Vec<T>> {
    nullable_array(body, element)?.ok_or(Malformed::of("a non-nullable array is null"))
}

/// Skips tagged fields: none of these requests defines any.
pub(super) fn tags(body: &mut impl ByteBuf) -> Read<()> {
    for _ in 0..varint(body)? {
        varint(body)?;
        let length = varint(body)? as usize;
        if length > body.remaining() {
            return Err(SHORT);
        }
        body.advance(length);
    }
    Ok(())
}

/// Reads a structure with its generated decoder.
pub(super) fn generated<T: Decodable>(body: &mut impl ByteBuf, version: i16) -> Read<T> {
    T::decode(body, version).map_err(|error| Malformed(error.to_string().into()))
}
