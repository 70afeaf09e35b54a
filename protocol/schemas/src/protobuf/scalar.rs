//! Protobuf's scalar types.

use super::wire::WireType;
use crate::varint::{unzigzag, zigzag};

/// The values are those of `FieldDescriptorProto.Type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scalar {
    Double = 1,
    Float = 2,
    Int64 = 3,
    Uint64 = 4,
    Int32 = 5,
    Fixed64 = 6,
    Fixed32 = 7,
    Bool = 8,
    String = 9,
    Bytes = 12,
    Uint32 = 13,
    Sfixed32 = 15,
    Sfixed64 = 16,
    Sint32 = 17,
    Sint64 = 18,
}

impl Scalar {
    pub(super) const ALL: [(Self, &str); 15] = [
        (Self::Double, "double"),
        (Self::Float, "float"),
        (Self::Int64, "int64"),
        (Self::Uint64, "uint64"),
        (Self::Int32, "int32"),
        (Self::Fixed64, "fixed64"),
        (Self::Fixed32, "fixed32"),
        (Self::Bool, "bool"),
        (Self::String, "string"),
        (Self::Bytes, "bytes"),
        (Self::Uint32, "uint32"),
        (Self::Sfixed32, "sfixed32"),
        (Self::Sfixed64, "sfixed64"),
        (Self::Sint32, "sint32"),
        (Self::Sint64, "sint64"),
    ];

    pub(super) fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().find(|(_, known)| *known == name).map(|(scalar, _)| *scalar)
    }

    pub(super) fn name(self) -> &'static str {
        Self::ALL.iter().find(|(scalar, _)| *scalar == self).map_or("", |(_, name)| name)
    }

    pub(super) fn is_key(self) -> bool {
        !matches!(self, Self::Double | Self::Float | Self::Bytes)
    }

    pub(super) fn wire_type(self) -> WireType {
        match self {
            Self::Double | Self::Fixed64 | Self::Sfixed64 => WireType::Fixed64,
            Self::Float | Self::Fixed32 | Self::Sfixed32 => WireType::Fixed32,
            Self::String | Self::Bytes => WireType::Bytes,
            _ => WireType::Varint,
        }
    }

    /// The integer that these bits stand for. Like Google's libraries, it drops the bits that do not fit.
    pub(super) fn integer(self, bits: u64) -> i128 {
        match self {
            Self::Int32 | Self::Sfixed32 => (bits as i32).into(),
            Self::Uint32 | Self::Fixed32 => (bits as u32).into(),
            Self::Int64 | Self::Sfixed64 => (bits as i64).into(),
            Self::Sint32 => unzigzag((bits as u32).into()).into(),
            Self::Sint64 => unzigzag(bits).into(),
            Self::Bool => (bits != 0).into(),
            _ => bits.into(),
        }
    }

    /// The bits for an integer, if it is in the range of this type.
    pub(super) fn bits(self, integer: i128) -> Option<u64> {
        let bits = match self {
            Self::Sint32 | Self::Sint64 => zigzag(integer as i64),
            _ => integer as u64,
        };
        (self.integer(bits) == integer).then_some(bits)
    }
}
