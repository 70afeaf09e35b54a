//! Bounds the memory of the batches that readers decompress at the same time.
//!
//! A batch of a few kilobytes can decompress to [`INFLATED_BYTES_MAX`], and its header does not say so. A
//! reader therefore tries with a small buffer first. If that is not enough, it waits for a reservation and
//! starts again.
//!
//! **Invariant:** a reader holds one [`Payload`] at a time, and meanwhile waits for nothing without a
//! deadline. A payload is not `Send`, so a task cannot keep it from one turn to the next.

use std::any::Any;
use std::borrow::Cow;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use zstd::zstd_safe::{find_frame_compressed_size, get_frame_content_size};

use super::batch::{BATCH_HEADER_BYTES, BatchHeader};
use super::compression::{Codec, CompressionError, INFLATED_BYTES_MAX, decompress};

/// The most bytes that a reader decompresses, or keeps of a batch, without a reservation.
pub const UNRESERVED_BYTES_MAX: usize = 4 << 20;

type Reserve = dyn Fn(usize) -> Box<dyn Any> + Send + Sync;

/// The source of a reader's memory for large batches. The default has no limit.
#[derive(Clone, Default)]
pub struct BatchMemory(Option<Arc<Reserve>>);

/// The uncompressed bytes of the records of a batch.
#[derive(Debug)]
pub struct Payload<'a> {
    bytes: Cow<'a, [u8]>,
    /// It is dropped after the bytes.
    reservation: Option<Box<dyn Any>>,
}

impl BatchMemory {
    /// `reserve` blocks until it has reserved so many bytes. Dropping its result must release them.
    pub fn new<T: 'static>(reserve: impl Fn(usize) -> T + Send + Sync + 'static) -> Self {
        let boxed = move |bytes: usize| -> Box<dyn Any> { Box::new(reserve(bytes)) };
        Self(Some(Arc::new(boxed)))
    }

    /// Like [`BatchHeader::payload`], with the same errors. For a batch that decompresses to more than
    /// [`UNRESERVED_BYTES_MAX`], it blocks this thread until there is memory, and leaves `buffer` empty.
    pub fn payload<'a>(
        &self,
        header: &BatchHeader,
        batch: &'a [u8],
        buffer: &'a mut Vec<u8>,
    ) -> Result<Payload<'a>, CompressionError> {
        match &self.0 {
            Some(reserve) => {
                Payload::read(header, batch, buffer, || Some(reserve(INFLATED_BYTES_MAX)))
            }
            None => header.payload(batch, buffer).map(Payload::unreserved),
        }
    }
}

impl fmt::Debug for BatchMemory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BatchMemory").finish_non_exhaustive()
    }
}

impl<'a> Payload<'a> {
    /// Records that are uncompressed already.
    pub fn unreserved(bytes: &'a [u8]) -> Self {
        Self { bytes: Cow::Borrowed(bytes), reservation: None }
    }

    /// Like [`BatchMemory::payload`], but calls `reserve` for a reservation of [`INFLATED_BYTES_MAX`]. Fails
    /// with [`CompressionError::TooLarge`] if that returns `None`.
    pub fn read<T: 'static>(
        header: &BatchHeader,
        batch: &'a [u8],
        buffer: &'a mut Vec<u8>,
        reserve: impl FnOnce() -> Option<T>,
    ) -> Result<Self, CompressionError> {
        let Some(codec) = header.attributes.codec().filter(|codec| *codec != Codec::None) else {
            return header.payload(batch, buffer).map(Self::unreserved);
        };
        let compressed = &batch[BATCH_HEADER_BYTES..];
        buffer.clear();
        match decompress(codec, compressed, UNRESERVED_BYTES_MAX, buffer) {
            Ok(()) => Ok(Self::unreserved(buffer.as_slice())),
            Err(error @ CompressionError::TooLarge(_)) => {
                *buffer = Vec::new();
                let Some(reserved) = reserve() else { return Err(error) };
                let bytes = Cow::Owned(decompress_large(codec, compressed)?);
                Ok(Self { bytes, reservation: Some(Box::new(reserved)) })
            }
            Err(error) => Err(error),
        }
    }

    /// Whether the bytes are in reserved memory, instead of the batch or the reader's buffer.
    pub fn is_reserved(&self) -> bool {
        self.reservation.is_some()
    }
}

impl Deref for Payload<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

fn decompress_large(codec: Codec, compressed: &[u8]) -> Result<Vec<u8>, CompressionError> {
    if codec == Codec::Zstd {
        // In a single call, zstd uses the output as its window.
        let bytes = zstd::bulk::decompress(compressed, INFLATED_BYTES_MAX);
        return bytes.map_err(|error| CompressionError::Codec(codec, error));
    }
    // A growing buffer would leave copies behind. Pages that are not written take no memory.
    let mut bytes = Vec::with_capacity(INFLATED_BYTES_MAX);
    decompress(codec, compressed, INFLATED_BYTES_MAX, &mut bytes)?;
    Ok(bytes)
}

/// Whether decompressing a batch in parts can take more than 8 MiB, because a zstd frame declares such a
/// window (RFC 8878, section 3.1.1.1). A window takes memory only as far as it is filled.
pub fn has_large_window(header: &BatchHeader, batch: &[u8]) -> bool {
    header.attributes.codec() == Some(Codec::Zstd)
        && batch.get(BATCH_HEADER_BYTES..).is_some_and(has_large_frame)
}

fn has_large_frame(mut frames: &[u8]) -> bool {
    /// The flag of a frame whose window is its whole content.
    const SINGLE_SEGMENT: u8 = 0x20;
    /// The window descriptor of 8 MiB.
    const WINDOW_MAX: u8 = 0x68;
    loop {
        let is_large = match *frames {
            [0x28, 0xb5, 0x2f, 0xfd, flags, window, ..] if flags & SINGLE_SEGMENT == 0 => {
                window > WINDOW_MAX
            }
            _ => get_frame_content_size(frames).is_ok_and(|bytes| bytes > Some(8 << 20)),
        };
        match find_frame_compressed_size(frames) {
            Ok(bytes) if !is_large && bytes < frames.len() => frames = &frames[bytes..],
            _ => return is_large,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Timestamp;
    use crate::record::{BatchBuilder, BatchFields};

    #[test]
    fn large_window_is_found_in_any_frame() {
        // Each frame has one empty block.
        let frame = |head: &[u8]| [&[0x28_u8, 0xb5, 0x2f, 0xfd][..], head, &[1, 0, 0][..]].concat();
        let small = frame(&[0, 0x68]);
        assert!(!has_large_frame(&small.repeat(2)));
        for large in [frame(&[0, 0x69]), frame(&[0xa0, 0, 0, 0, 1])] {
            assert!(has_large_frame(&large));
            assert!(has_large_frame(&[small.clone(), large].concat()));
        }
    }

    #[test]
    fn only_a_large_decompressed_batch_holds_a_reservation() {
        let pool = Arc::new(());
        let weak = Arc::downgrade(&pool);
        let memory = BatchMemory::new(move |_| weak.upgrade());
        for (codec, bytes, reservations) in [
            (Codec::Zstd, UNRESERVED_BYTES_MAX, 1),
            (Codec::Zstd, UNRESERVED_BYTES_MAX - 100, 0),
            (Codec::None, UNRESERVED_BYTES_MAX, 0),
        ] {
            let mut builder = BatchBuilder::new(codec, None);
            let value = vec![7_u8; bytes];
            builder.append(Timestamp(0), None, Some(value.as_slice()), &[]);
            let batch = builder.build(&BatchFields::default()).unwrap();
            let header = BatchHeader::parse(&batch).unwrap();
            let mut buffer = Vec::new();
            let payload = memory.payload(&header, &batch, &mut buffer).unwrap();
            assert_eq!(payload.len(), header.payload(&batch, &mut Vec::new()).unwrap().len());
            assert_eq!(Arc::strong_count(&pool), 1 + reservations, "{codec:?} {bytes}");
        }
    }
}
