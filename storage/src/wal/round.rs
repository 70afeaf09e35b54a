//! The format of a round of the flusher in the write-ahead files. A round is atomic.
//!
//! ```text
//!  0  magic "VWAL"     4  format version u16   6  zero u16
//!  8  payload bytes u32                       12  crc32 of the header without it, and the payload
//! 16  sequence u64    24  number u64          32  oldest u64         40  salt u64
//! 48  payload: records, then zeros up to the next multiple of 512
//! ```
//!
//! A round is valid only if `sequence` is that of its file and `number` is one more than in the previous
//! round: a recycled file is full of old rounds with correct checksums. `oldest` is the first file that is
//! still needed. `salt` is a random number for the whole set of files, so that clients cannot forge a round,
//! although their bytes are in the files unchanged. For the same reason, every later format keeps this
//! header: the version of a round counts only if the round is valid.

use std::io::IoSlice;

use bytes::{Buf, BufMut, Bytes};
use smallvec::SmallVec;
use vltava_protocol::format::Newer;

use super::record::Record;

const MAGIC: u32 = u32::from_be_bytes(*b"VWAL");
const VERSION: u16 = 2;

/// The number of bytes before the payload.
const ROUND_HEADER_BYTES: usize = 48;

/// Rounds start at multiples of this, so that a later round never shares a sector with an earlier one, which
/// a torn write could destroy.
pub(super) const ROUND_ALIGNMENT: u64 = 512;

const CRC: std::ops::Range<usize> = 12..16;

/// Shorter writes are copied into the payload, instead of being passed to the kernel as separate parts.
const SPLICE_BYTES_MIN: usize = 1024;
/// A round with this many spliced writes needs no list on the heap.
const SPLICES_INLINE: usize = 6;
/// The initial capacity for the rest of a payload, which is enough for a small round.
const OWN_BYTES: usize = 512;

/// The header of a round.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RoundHeader {
    /// The sequence of its file.
    pub sequence: u64,
    /// Its number, which ascends by one across all files.
    pub number: u64,
    /// The first file that recovery still needs.
    pub oldest: u64,
    /// The salt of its set of files.
    pub salt: u64,
}

/// A round that was read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct RoundFrame {
    pub(super) header: RoundHeader,
    /// The version, and the field after it.
    format: (u16, u16),
    payload: Bytes,
    /// The start position in its file.
    pub(super) position: u64,
    /// The start of the next round.
    pub(super) end: u64,
}

/// Why there is no round at a position.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RoundError {
    /// There is nothing that looks like a round.
    #[error("no round begins here")]
    Nothing,
    /// It starts like a round, but its checksum does not match.
    #[error("the round is torn or damaged")]
    Torn,
}

impl RoundFrame {
    /// Reads the round at `position` in the content of a file.
    pub(super) fn read(file: &Bytes, position: u64) -> Result<Self, RoundError> {
        let from = file.get(position as usize..).ok_or(RoundError::Nothing)?;
        let header = from.get(..ROUND_HEADER_BYTES).ok_or(RoundError::Nothing)?;
        let mut fields = header;
        if fields.get_u32() != MAGIC {
            return Err(RoundError::Nothing);
        }
        let format = (fields.get_u16(), fields.get_u16());
        let length = fields.get_u32() as usize;
        let crc = fields.get_u32();
        let payload =
            from.get(ROUND_HEADER_BYTES..ROUND_HEADER_BYTES + length).ok_or(RoundError::Torn)?;
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&header[..CRC.start]);
        hasher.update(&header[CRC.end..]);
        hasher.update(payload);
        if hasher.finalize() != crc {
            return Err(RoundError::Torn);
        }
        let header = RoundHeader {
            sequence: fields.get_u64(),
            number: fields.get_u64(),
            oldest: fields.get_u64(),
            salt: fields.get_u64(),
        };
        let payload = file.slice_ref(payload);
        let end = position + (ROUND_HEADER_BYTES + length) as u64;
        Ok(Self { header, format, payload, position, end: end.next_multiple_of(ROUND_ALIGNMENT) })
    }

    /// Whether this round is the next one in the same file.
    pub(super) fn follows(&self, before: &RoundHeader) -> bool {
        self.header
            == RoundHeader { number: before.number + 1, oldest: self.header.oldest, ..*before }
    }

    /// The records, in order.
    pub(super) fn records(&self) -> Result<Vec<Record>, Newer> {
        if self.format != (VERSION, 0) {
            return Err(Newer::new(format!("a round of format {}", self.format.0)));
        }
        let mut payload = self.payload.clone();
        let mut records = Vec::new();
        while !payload.is_empty() {
            records.push(Record::decode(&mut payload)?);
        }
        Ok(records)
    }
}

/// The payload of a new round. The bytes of large writes are not copied.
#[derive(Debug)]
pub(crate) struct RoundBuilder {
    own: Vec<u8>,
    /// Bytes to insert before the given position of `own`.
    spliced: SmallVec<(usize, Bytes), SPLICES_INLINE>,
    spliced_bytes: u64,
    records: u64,
}

impl Default for RoundBuilder {
    fn default() -> Self {
        let own = Vec::with_capacity(OWN_BYTES);
        let spliced = SmallVec::new();
        Self { own, spliced, spliced_bytes: 0, records: 0 }
    }
}

impl RoundBuilder {
    /// A payload with arbitrary bytes.
    #[cfg(test)]
    pub(super) fn raw(own: Vec<u8>) -> Self {
        Self { own, ..Self::default() }
    }

    pub(crate) fn push(&mut self, record: &Record) {
        self.records += 1;
        let Some(bytes) = record.encode(&mut self.own) else { return };
        if bytes.len() < SPLICE_BYTES_MIN {
            self.own.extend_from_slice(bytes);
        } else {
            self.spliced.push((self.own.len(), bytes.clone()));
            self.spliced_bytes += bytes.len() as u64;
        }
    }

    pub(crate) fn records(&self) -> u64 {
        self.records
    }

    fn payload_bytes(&self) -> u64 {
        self.own.len() as u64 + self.spliced_bytes
    }

    /// The size in the file, with header and padding.
    pub(crate) fn framed_bytes(&self) -> u64 {
        (ROUND_HEADER_BYTES as u64 + self.payload_bytes()).next_multiple_of(ROUND_ALIGNMENT)
    }

    /// Passes the parts of the round to `write`, header first.
    pub(super) fn write<T>(
        &self,
        header: &RoundHeader,
        write: impl FnOnce(&[IoSlice<'_>]) -> T,
    ) -> T {
        static ZEROS: [u8; ROUND_ALIGNMENT as usize] = [0; ROUND_ALIGNMENT as usize];
        let length = u32::try_from(self.payload_bytes()).expect("a round is below 4 GiB");
        let mut head = [0; ROUND_HEADER_BYTES];
        let mut fields = &mut head[..];
        fields.put_u32(MAGIC);
        fields.put_u16(VERSION);
        fields.put_u16(0);
        fields.put_u32(length);
        fields.put_u32(0);
        fields.put_u64(header.sequence);
        fields.put_u64(header.number);
        fields.put_u64(header.oldest);
        fields.put_u64(header.salt);
        // The first part becomes the header, once its checksum is known.
        let mut parts = SmallVec::<_, { 2 * SPLICES_INLINE + 4 }>::new();
        parts.push(IoSlice::new(&[]));
        let mut from = 0;
        for (until, bytes) in &self.spliced {
            parts.extend([IoSlice::new(&self.own[from..*until]), IoSlice::new(bytes)]);
            from = *until;
        }
        parts.push(IoSlice::new(&self.own[from..]));
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&head[..CRC.start]);
        hasher.update(&head[CRC.end..]);
        for part in &parts {
            hasher.update(part);
        }
        head[CRC].copy_from_slice(&hasher.finalize().to_be_bytes());
        parts[0] = IoSlice::new(&head);
        let padding =
            self.framed_bytes() as usize - ROUND_HEADER_BYTES - self.payload_bytes() as usize;
        parts.push(IoSlice::new(&ZEROS[..padding]));
        write(&parts)
    }
}

/// An entry in the dump of a write-ahead file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Dumped {
    /// A round with a correct checksum. Its header shows whether it is an old one.
    Round {
        /// The start position.
        position: u64,
        /// Its header.
        header: RoundHeader,
        records: Result<Vec<Record>, Newer>,
    },
    /// No valid round until the next one or the end of the file. Zeros at the end are not reported.
    Gap {
        /// The start position.
        position: u64,
        /// The end position.
        end: u64,
        /// What is wrong at its start.
        error: RoundError,
    },
}

/// Lists everything in a write-ahead file, including old rounds and damage.
pub fn dump(file: &Bytes) -> impl Iterator<Item = Dumped> + use<> {
    let file = file.clone();
    let mut position = 0;
    std::iter::from_fn(move || {
        if position >= file.len() as u64 {
            return None;
        }
        let start = position;
        let error = match RoundFrame::read(&file, position) {
            Ok(round) => {
                position = round.end;
                let records = round.records();
                return Some(Dumped::Round { position: start, header: round.header, records });
            }
            Err(error) => error,
        };
        let next = find_round(&file, position + ROUND_ALIGNMENT, |_| true);
        position = next.map_or(file.len() as u64, |round| round.position);
        let empty = file[start as usize..position as usize].iter().all(|&byte| byte == 0);
        if empty && position == file.len() as u64 {
            return None;
        }
        Some(Dumped::Gap { position: start, end: position, error })
    })
}

/// The first round at or after `position` that has a correct checksum and is `wanted`.
pub(super) fn find_round(
    file: &Bytes,
    position: u64,
    wanted: impl Fn(&RoundFrame) -> bool,
) -> Option<RoundFrame> {
    (position.next_multiple_of(ROUND_ALIGNMENT)..file.len() as u64)
        .step_by(ROUND_ALIGNMENT as usize)
        .find_map(|position| RoundFrame::read(file, position).ok().filter(&wanted))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{FileId, ReplicaId};

    const HEADER: RoundHeader = RoundHeader { sequence: 3, number: 70, oldest: 2, salt: 9 };

    fn build(records: &[Record], header: &RoundHeader) -> Vec<u8> {
        let mut builder = RoundBuilder::default();
        for record in records {
            builder.push(record);
        }
        let bytes = builder.write(header, |parts| {
            parts.iter().flat_map(|part| part.iter().copied()).collect::<Vec<u8>>()
        });
        assert_eq!(bytes.len() as u64, builder.framed_bytes());
        bytes
    }

    fn write(length: usize) -> Record {
        let bytes = Bytes::from(vec![7; length]);
        Record::Write { file: FileId::default(), position: 64, bytes }
    }

    #[test]
    fn reads_back_with_and_without_splices() {
        let records =
            [write(10), write(5000), Record::Forget { replica: ReplicaId(1) }, write(1024)];
        let mut file = build(&records, &HEADER);
        let next = RoundHeader { number: 71, ..HEADER };
        file.extend(build(&[], &next));
        let file = Bytes::from(file);
        let first = RoundFrame::read(&file, 0).unwrap();
        assert_eq!(first.records().unwrap(), records);
        let second = RoundFrame::read(&file, first.end).unwrap();
        assert!(second.follows(&first.header) && !first.follows(&second.header));
        assert_eq!(second.end, file.len() as u64);
        assert_eq!(RoundFrame::read(&file, second.end), Err(RoundError::Nothing));
    }

    #[test]
    fn every_flipped_bit_of_header_and_payload_is_seen() {
        let good = build(&[write(100)], &HEADER);
        let covered = ROUND_HEADER_BYTES + 29 + 100;
        for bit in 0..covered * 8 {
            let mut bytes = good.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(RoundFrame::read(&bytes.into(), 0).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn another_format_is_rejected() {
        let mut bytes = build(&[], &HEADER);
        bytes[5] = 3;
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&bytes[..12]);
        hasher.update(&bytes[16..48]);
        bytes[CRC].copy_from_slice(&hasher.finalize().to_be_bytes());
        assert!(RoundFrame::read(&bytes.into(), 0).unwrap().records().is_err());
    }

    #[test]
    fn dump_shows_rounds_and_damage() {
        let mut file = build(&[write(600)], &HEADER);
        let torn = file.len();
        file.extend(build(&[write(600)], &RoundHeader { number: 71, ..HEADER }));
        file[torn + 600] ^= 1;
        let stale = file.len() as u64;
        file.extend(build(&[], &RoundHeader { sequence: 1, number: 5, oldest: 1, salt: 9 }));
        file.extend([0; 2048]);
        let dumped: Vec<Dumped> = dump(&file.into()).collect();
        assert_eq!(dumped.len(), 3);
        let Dumped::Round { position: 0, records: Ok(records), .. } = &dumped[0] else {
            panic!("{:?}", dumped[0]);
        };
        assert_eq!(records[..], [write(600)]);
        let gap = Dumped::Gap { position: torn as u64, end: stale, error: RoundError::Torn };
        assert_eq!(dumped[1], gap);
        assert!(matches!(dumped[2], Dumped::Round { header, .. } if header.sequence == 1));
    }

    #[test]
    fn round_matches_its_sample() {
        let mut samples = vltava_samples::Samples::new("write-ahead-round");
        let round = build(&[write(3)], &HEADER);
        samples.bytes("round", &round);
        samples.check();
        let read = RoundFrame::read(&round.into(), 0).unwrap();
        assert_eq!((read.header, read.records()), (HEADER, Ok(vec![write(3)])));
    }
}
