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
        let unreserved =
            |bytes: &'a [u8]| Payload { bytes: Cow::Borrowed(bytes), reservation: None };
        let codec = header.attributes.codec().filter(|codec| *codec != Codec::None);
        let (Some(reserve), Some(codec)) = (&self.0, codec) else {
            return header.payload(batch, buffer).map(unreserved);
        };
        let compressed = &batch[BATCH_HEADER_BYTES..];
        buffer.clear();
        match decompress(codec, compressed, UNRESERVED_BYTES_MAX, buffer) {
            Ok(()) => Ok(unreserved(buffer.as_slice())),
            Err(CompressionError::TooLarge(_)) => {
                *buffer = Vec::new();
                let reservation = Some(reserve(INFLATED_BYTES_MAX));
                // A growing buffer would leave copies behind. Pages that are not written take no memory.
                let mut bytes = Vec::with_capacity(INFLATED_BYTES_MAX);
                decompress(codec, compressed, INFLATED_BYTES_MAX, &mut bytes)?;
                Ok(Payload { bytes: Cow::Owned(bytes), reservation })
            }
            Err(error) => Err(error),
        }
    }
}

impl fmt::Debug for BatchMemory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BatchMemory").finish_non_exhaustive()
    }
}

impl Payload<'_> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Timestamp;
    use crate::record::{BatchBuilder, BatchFields};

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
            let (mut builder, value) = (BatchBuilder::new(codec, None), vec![7_u8; bytes]);
            builder.append(Timestamp(0), None, Some(value.as_slice()), &[]);
            let batch = builder.build(&BatchFields::default()).unwrap();
            let (header, mut buffer) = (BatchHeader::parse(&batch).unwrap(), Vec::new());
            let payload = memory.payload(&header, &batch, &mut buffer).unwrap();
            assert_eq!(payload.len(), header.payload(&batch, &mut Vec::new()).unwrap().len());
            assert_eq!(Arc::strong_count(&pool), 1 + reservations, "{codec:?} {bytes}");
        }
    }
}
