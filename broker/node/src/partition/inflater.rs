//! Decompresses batches for a sample, within a budget. The size of a batch on disk says nothing about that
//! work: a few kilobytes can hold a hundred megabytes of zeros.

use vltava_protocol::record::batch::{BATCH_HEADER_BYTES, BatchHeader};
use vltava_protocol::record::compression::decompress;
use vltava_protocol::record::{Codec, Records};

/// How much is decompressed for one sample.
const INFLATED_BYTES_MAX: usize = 16 << 20;

/// The buffer and the remaining budget of one sample.
#[derive(Debug)]
pub struct Inflater {
    buffer: Vec<u8>,
    bytes_left: usize,
}

impl Default for Inflater {
    fn default() -> Self {
        Self { buffer: Vec::new(), bytes_left: INFLATED_BYTES_MAX }
    }
}

impl Inflater {
    /// The records of a batch. `None` if it is damaged or exceeds the budget, which is then used up.
    pub fn records<'a>(&'a mut self, header: &BatchHeader, batch: &'a [u8]) -> Option<Records<'a>> {
        let (codec, mut payload) = (header.attributes.codec()?, &batch[BATCH_HEADER_BYTES..]);
        if codec != Codec::None {
            let limit = Some(std::mem::take(&mut self.bytes_left)).filter(|left| *left > 0)?;
            self.buffer.clear();
            decompress(codec, payload, limit, &mut self.buffer).ok()?;
            self.bytes_left = limit - self.buffer.len();
            payload = &self.buffer;
        }
        Some(Records::new(payload, header.record_count))
    }
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::Timestamp;
    use vltava_protocol::record::{BatchBuilder, BatchFields};

    use super::*;

    #[test]
    fn batches_beyond_the_budget_are_not_decompressed() {
        let mut builder = BatchBuilder::new(Codec::Zstd, None);
        builder.append(Timestamp(0), None, Some(&vec![0; INFLATED_BYTES_MAX / 3]), &[]);
        let batch = builder.build(&BatchFields::default()).unwrap();
        let (header, mut inflater) = (BatchHeader::parse(&batch).unwrap(), Inflater::default());
        let counts = [(); 4].map(|()| inflater.records(&header, &batch).map(Iterator::count));
        assert_eq!(counts, [Some(1), Some(1), None, None]);
    }
}
