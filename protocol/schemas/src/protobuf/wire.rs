//! Protobuf's encoding without a schema: a message is a sequence of items, each a tag and a value.

use crate::DataError;
use crate::varint::put_varint;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WireType {
    Varint = 0,
    Fixed64 = 1,
    Bytes = 2,
    Group = 3,
    GroupEnd = 4,
    Fixed32 = 5,
}

impl WireType {
    pub(super) fn describe(self) -> &'static str {
        match self {
            Self::Varint => "a varint",
            Self::Fixed64 => "a value of 64 bits",
            Self::Bytes => "a value with a length",
            Self::Group | Self::GroupEnd => "a group",
            Self::Fixed32 => "a value of 32 bits",
        }
    }
}

/// One occurrence of a field. It has positions in the place of a slice, so that a buffer of items outlives a
/// payload.
#[derive(Clone, Copy, Debug)]
pub(super) struct Item {
    pub number: u32,
    pub wire_type: WireType,
    /// Where the value begins.
    pub start: usize,
    /// The value of a number; the length of bytes, or of the inside of a group.
    pub bits: u64,
}

impl Item {
    /// What an absent field reads as: zero, or no bytes.
    pub(super) const ABSENT: Self = Self::spanning(0, 0);

    pub(super) const fn spanning(start: usize, end: usize) -> Self {
        Self { number: 0, wire_type: WireType::Bytes, start, bits: (end - start) as u64 }
    }

    /// Only for bytes and groups, with the `data` that they were read from.
    #[inline]
    pub(super) fn bytes(self, data: &[u8]) -> &[u8] {
        &data[self.start..self.start + self.bits as usize]
    }

    /// Reads the inside of bytes or of a group.
    #[inline]
    pub(super) fn reader(self, data: &[u8]) -> Reader<'_> {
        Reader { data: &data[..self.start + self.bits as usize], at: self.start }
    }
}

pub(super) struct Reader<'a> {
    data: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    pub(super) fn new(data: &'a [u8]) -> Self {
        Self { data, at: 0 }
    }

    #[inline]
    pub(super) fn is_done(&self) -> bool {
        self.at == self.data.len()
    }

    /// All that has not been read, as one message.
    pub(super) fn rest(&self) -> Item {
        Item::spanning(self.at, self.data.len())
    }

    #[inline]
    pub(super) fn item(&mut self) -> Result<Item, DataError> {
        let (number, wire_type) = self.tag()?;
        match wire_type {
            WireType::Group => self.group(number),
            WireType::GroupEnd => {
                Err(DataError::new("an end tag has no matching start of a group"))
            }
            _ => self.value(number, wire_type),
        }
    }

    #[inline]
    fn tag(&mut self) -> Result<(u32, WireType), DataError> {
        let tag = self.varint()?;
        let wire_type = match tag & 7 {
            _ if tag < 8 || tag > u32::MAX.into() => None,
            0 => Some(WireType::Varint),
            1 => Some(WireType::Fixed64),
            2 => Some(WireType::Bytes),
            3 => Some(WireType::Group),
            4 => Some(WireType::GroupEnd),
            5 => Some(WireType::Fixed32),
            _ => None,
        };
        match wire_type {
            Some(wire_type) => Ok(((tag >> 3) as u32, wire_type)),
            None => Err(DataError::new(format!("{tag:#04x} is not the tag of a field"))),
        }
    }

    /// A value without its tag, as in a packed field.
    #[inline]
    pub(super) fn value(&mut self, number: u32, wire_type: WireType) -> Result<Item, DataError> {
        let mut start = self.at;
        let bits = match wire_type {
            WireType::Varint => self.varint()?,
            WireType::Fixed64 => u64::from_le_bytes(self.array()?),
            WireType::Fixed32 => u32::from_le_bytes(self.array()?).into(),
            WireType::Group | WireType::GroupEnd => 0,
            WireType::Bytes => {
                let length = self.varint()?;
                start = self.at;
                let left = self.data.len() - start;
                if length > left as u64 {
                    return Err(DataError::new(format!(
                        "field number {number} has a length of {length}, with {left} left"
                    )));
                }
                self.at += length as usize;
                length
            }
        };
        Ok(Item { number, wire_type, start, bits })
    }

    /// Finds the end of a group, without recursion.
    fn group(&mut self, number: u32) -> Result<Item, DataError> {
        let start = self.at;
        let mut open = 1_usize;
        loop {
            let end = self.at;
            match self.tag()? {
                (_, WireType::Group) => open += 1,
                (_, WireType::GroupEnd) if open > 1 => open -= 1,
                (ended, WireType::GroupEnd) if ended == number => {
                    let wire_type = WireType::Group;
                    return Ok(Item { number, wire_type, ..Item::spanning(start, end) });
                }
                (_, WireType::GroupEnd) => {
                    return Err(DataError::new("a group ends with the end tag of another group"));
                }
                (inner, wire_type) => _ = self.value(inner, wire_type)?,
            }
        }
    }

    #[inline]
    pub(super) fn varint(&mut self) -> Result<u64, DataError> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let [byte] = self.array()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 && (shift < 63 || byte < 2) {
                return Ok(value);
            }
        }
        Err(DataError::new("a varint has more than 64 bits"))
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], DataError> {
        let Some(bytes) = self.data[self.at..].first_chunk() else {
            return Err(DataError::new("ends in the middle of a value"));
        };
        self.at += N;
        Ok(*bytes)
    }
}

pub(super) fn put_tag(number: u32, wire_type: WireType, out: &mut Vec<u8>) {
    put_varint(u64::from(number) << 3 | wire_type as u64, out);
}

/// A number without its tag.
pub(super) fn put_bits(wire_type: WireType, bits: u64, out: &mut Vec<u8>) {
    match wire_type {
        WireType::Fixed64 => out.extend_from_slice(&bits.to_le_bytes()),
        WireType::Fixed32 => out.extend_from_slice(&(bits as u32).to_le_bytes()),
        _ => put_varint(bits, out),
    }
}

pub(super) fn put_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    put_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

/// Puts the length of `out[start..]` in front of it.
pub(super) fn insert_length(start: usize, out: &mut Vec<u8>) {
    let end = out.len();
    put_varint((end - start) as u64, out);
    let width = out.len() - end;
    out[start..].rotate_right(width);
}
