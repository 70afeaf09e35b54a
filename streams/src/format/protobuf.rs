//! Records as the types that `prost` generates.

use std::fmt;
use std::marker::PhantomData;

use prost::encoding::decode_varint;
use vltava_schemas::wire::split_prefix;

use crate::format::{Borrowed, Format, Malformed, present};

const NOT_MESSAGE: Malformed =
    Malformed { expected: "protobuf", reason: "the bytes are not a message of this type" };

/// See [`protobuf`].
pub struct Protobuf<T>(PhantomData<fn() -> T>);

/// A Protobuf message of a type that `prost` has generated, with or without the prefix of Confluent's
/// serializers. Fields are matched by their numbers, so the registry is not asked. A closure gets the value
/// with [`Message::get`], and writes one with [`Buffer::protobuf`](crate::Buffer::protobuf).
///
/// The bytes are decoded once to validate them, and again for each `get`.
pub fn protobuf<T: prost::Message + Default + 'static>() -> Protobuf<T> {
    Protobuf(PhantomData)
}

/// A value of [`protobuf`].
pub struct Message<'a, T> {
    /// Without a prefix.
    bytes: &'a [u8],
    of: PhantomData<fn() -> T>,
}

impl<T: prost::Message + Default> Message<'_, T> {
    /// The value.
    pub fn get(self) -> T {
        T::decode(self.bytes).expect("it was checked")
    }
}

impl<T: prost::Message + Default + 'static> Format for Protobuf<T> {
    type View<'a> = Message<'a, T>;

    const NAME: &'static str = "protobuf";

    fn view(self, bytes: Option<&[u8]>) -> Result<Message<'_, T>, Malformed> {
        let bytes = without_prefix(present(bytes, Self::NAME)?).ok_or(NOT_MESSAGE)?;
        T::decode(bytes).map_err(|_| NOT_MESSAGE)?;
        Ok(Message { bytes, of: PhantomData })
    }

    fn shorten<'short, 'long: 'short>(view: Self::View<'long>) -> Self::View<'short> {
        view
    }
}

impl<T: prost::Message + Default + 'static> Borrowed for Protobuf<T> {
    fn bytes(view: Self::View<'_>) -> Option<&[u8]> {
        Some(view.bytes)
    }
}

/// The message alone. None begins with a 0, because no field has that number.
pub(crate) fn without_prefix(bytes: &[u8]) -> Option<&[u8]> {
    split_prefix(bytes).map_or(Some(bytes), |(_, payload)| without_indexes(payload))
}

/// Skips the message indexes: their count and each of them, as zigzag varints.
pub(crate) fn without_indexes(mut payload: &[u8]) -> Option<&[u8]> {
    for _ in 0..decode_varint(&mut payload).ok()? / 2 {
        decode_varint(&mut payload).ok()?;
    }
    Some(payload)
}

// Written by hand, because the derived implementations would require the same traits of `T`.
impl<T> Clone for Protobuf<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Protobuf<T> {}

impl<T> fmt::Debug for Protobuf<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Protobuf")
    }
}

impl<T> Clone for Message<'_, T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Message<'_, T> {}

impl<T> fmt::Debug for Message<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Message").field(&self.bytes).finish()
    }
}
