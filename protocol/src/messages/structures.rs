//! Derives the codecs of an API from the declarations of its structures. They implement the traits of
//! `kafka-protocol`, so the broker and the clients use them like its own messages.
//!
//! All versions must be flexible (KIP-482). Tagged fields are skipped, and never written.

use std::sync::Arc;

use kafka_protocol::protocol::buf::ByteBuf;

use super::flexible::{Read, SHORT, array, byte, nullable_array, nullable_text, text};
use crate::record::varint::{put_unsigned, unsigned_bytes};

/// Receives encoded bytes, and either stores or counts them.
pub(super) type Output<'a> = dyn FnMut(&[u8]) + 'a;

/// The type of a field.
pub(super) trait Wire: Sized {
    fn read_from(body: &mut impl ByteBuf, version: i16) -> Read<Self>;

    fn write_to(&self, output: &mut Output<'_>, version: i16);
}

/// A type with fields. If it is nullable, a byte precedes it, which is negative for null (KIP-893).
pub(super) trait Structure: Wire {}

/// Declares structures. The type of a field may be followed by `[versions]` and by `= default`. In other
/// versions, the field is not written, and is read as its default.
macro_rules! structures {
    (@first $first:expr $(, $second:expr)?) => { $first };
    ($(
        $(#[$doc:meta])*
        pub struct $name:ident {$(
            $(#[$field_doc:meta])*
            pub $field:ident: $kind:ty $([$versions:expr])? $(= $default:expr)?,
        )*}
    )*) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name {
            $($(#[$field_doc])* pub $field: $kind,)*
        }

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: structures!(@first $($default,)? <$kind>::default()),)* }
            }
        }

        impl Structure for $name {}

        impl Wire for $name {
            fn read_from(body: &mut impl ByteBuf, version: i16) -> Read<Self> {
                let mut structure = Self::default();
                $(if structures!(@first $($versions,)? 0..).contains(&version) {
                    structure.$field = Wire::read_from(body, version)?;
                })*
                $crate::messages::flexible::tags(body)?;
                Ok(structure)
            }

            fn write_to(&self, output: &mut Output<'_>, version: i16) {
                $(if structures!(@first $($versions,)? 0..).contains(&version) {
                    self.$field.write_to(output, version);
                })*
                // The number of tagged fields.
                output(&[0]);
            }
        }

        impl $crate::messages::Decodable for $name {
            fn decode<B: ByteBuf>(body: &mut B, version: i16) -> anyhow::Result<Self> {
                anyhow::ensure!(matches!(version, 0 | 1), "the version is not supported");
                Ok(Self::read_from(body, version)?)
            }
        }

        impl $crate::messages::Encodable for $name {
            fn encode<B: bytes::BufMut>(&self, frame: &mut B, version: i16) -> anyhow::Result<()> {
                self.write_to(&mut |bytes| frame.put_slice(bytes), version);
                Ok(())
            }

            fn compute_size(&self, version: i16) -> anyhow::Result<usize> {
                let mut size = 0;
                self.write_to(&mut |bytes| size += bytes.len(), version);
                Ok(size)
            }
        }
    )*};
}

/// Makes two structures the request and the response of an API, in versions 0 and 1.
macro_rules! api {
    (@message $name:ident, header: $header_version:literal) => {
        impl $crate::messages::Message for $name {
            const VERSIONS: $crate::messages::VersionRange =
                $crate::messages::VersionRange { min: 0, max: 1 };
            const DEPRECATED_VERSIONS: Option<$crate::messages::VersionRange> = None;
        }

        impl $crate::messages::HeaderVersion for $name {
            fn header_version(_: i16) -> i16 {
                $header_version
            }
        }
    };
    ($key:expr, $request:ident => $response:ident) => {
        api!(@message $request, header: 2);
        api!(@message $response, header: 1);

        impl $crate::messages::Request for $request {
            const KEY: i16 = $key as i16;
            type Response = $response;
        }
    };
}

pub(super) use {api, structures};

macro_rules! numbers {
    ($($number:ty: $get:ident),*) => {$(
        impl Wire for $number {
            fn read_from(body: &mut impl ByteBuf, _: i16) -> Read<Self> {
                body.$get().map_err(|_| SHORT)
            }

            fn write_to(&self, output: &mut Output<'_>, _: i16) {
                output(&self.to_be_bytes());
            }
        }
    )*};
}

numbers!(i8: try_get_i8, i16: try_get_i16, u16: try_get_u16, i32: try_get_i32, i64: try_get_i64);

impl Wire for bool {
    fn read_from(body: &mut impl ByteBuf, _: i16) -> Read<Self> {
        Ok(byte(body)? != 0)
    }

    fn write_to(&self, output: &mut Output<'_>, _: i16) {
        output(&[u8::from(*self)]);
    }
}

impl Wire for String {
    fn read_from(body: &mut impl ByteBuf, _: i16) -> Read<Self> {
        Ok(text(body)?.as_str().to_owned())
    }

    fn write_to(&self, output: &mut Output<'_>, _: i16) {
        write_length(output, self.len());
        output(self.as_bytes());
    }
}

impl Wire for Option<String> {
    fn read_from(body: &mut impl ByteBuf, _: i16) -> Read<Self> {
        Ok(nullable_text(body)?.as_deref().map(str::to_owned))
    }

    fn write_to(&self, output: &mut Output<'_>, version: i16) {
        match self {
            Some(text) => text.write_to(output, version),
            None => output(&[0]),
        }
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn read_from(body: &mut impl ByteBuf, version: i16) -> Read<Self> {
        array(body, |body| T::read_from(body, version))
    }

    fn write_to(&self, output: &mut Output<'_>, version: i16) {
        write_length(output, self.len());
        for element in self {
            element.write_to(output, version);
        }
    }
}

impl<T: Wire> Wire for Option<Vec<T>> {
    fn read_from(body: &mut impl ByteBuf, version: i16) -> Read<Self> {
        nullable_array(body, |body| T::read_from(body, version))
    }

    fn write_to(&self, output: &mut Output<'_>, version: i16) {
        match self {
            Some(elements) => elements.write_to(output, version),
            None => output(&[0]),
        }
    }
}

impl<T: Wire> Wire for Option<Arc<Vec<T>>> {
    fn read_from(body: &mut impl ByteBuf, version: i16) -> Read<Self> {
        Ok(Option::<Vec<T>>::read_from(body, version)?.map(Arc::new))
    }

    fn write_to(&self, output: &mut Output<'_>, version: i16) {
        match self {
            Some(elements) => elements.write_to(output, version),
            None => output(&[0]),
        }
    }
}

impl<T: Structure> Wire for Option<T> {
    fn read_from(body: &mut impl ByteBuf, version: i16) -> Read<Self> {
        let is_present = i8::read_from(body, version)? >= 0;
        is_present.then(|| T::read_from(body, version)).transpose()
    }

    fn write_to(&self, output: &mut Output<'_>, version: i16) {
        let Some(structure) = self else { return output(&[0xff]) };
        output(&[1]);
        structure.write_to(output, version);
    }
}

/// Writes a compact length, which is one greater on the wire.
fn write_length(output: &mut Output<'_>, length: usize) {
    let value = length as u32 + 1;
    let mut varint = [0_u8; 5];
    put_unsigned(&mut varint.as_mut_slice(), value);
    output(&varint[..unsigned_bytes(value)]);
}
