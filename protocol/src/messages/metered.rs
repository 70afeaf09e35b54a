//! Limits the number of values in a request while it is decoded.
//!
//! The size of a request does not bound its cost: an empty name takes one byte on the wire, but hundreds once
//! it is decoded and gets its response.

use std::ops::Range;

use bytes::{Buf, Bytes};
use kafka_protocol::protocol::buf::ByteBuf;

/// The most values in a request. It is enough for a Produce or a Fetch of 100,000 partitions.
pub(super) const VALUES_MAX: usize = 1_000_000;
/// A string, or bytes, count as this many values, since they take more memory than a number.
const STRING_VALUES: usize = 4;

/// The body of a request. It appears to end once too many values were read from it.
pub(super) struct Metered {
    body: Bytes,
    values: usize,
}

impl Metered {
    pub(super) fn new(body: Bytes) -> Self {
        Self { body, values: 0 }
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.values >= VALUES_MAX
    }
}

impl Buf for Metered {
    #[inline]
    fn remaining(&self) -> usize {
        self.chunk().len()
    }

    #[inline]
    fn chunk(&self) -> &[u8] {
        if self.is_exhausted() { &[] } else { &self.body }
    }

    #[inline]
    fn advance(&mut self, bytes: usize) {
        self.values += 1;
        self.body.advance(bytes);
    }
}

impl ByteBuf for Metered {
    fn peek_bytes(&mut self, range: Range<usize>) -> Bytes {
        self.body.slice(range)
    }

    #[inline]
    fn get_bytes(&mut self, size: usize) -> Bytes {
        self.values += STRING_VALUES;
        self.body.split_to(size)
    }
}

#[cfg(test)]
mod tests {
    use bytes::{BufMut, BytesMut};

    use crate::messages::by_topic_id::{AnyOffsetFetch, TOPIC_IDS_FROM};
    use crate::messages::{DescribeGroupsRequest, decode_request};
    use crate::record::varint::put_unsigned;

    /// A compact array of equal entries, followed by a flag and no tagged fields.
    fn list_of(count: usize, entry: &[u8]) -> bytes::Bytes {
        let mut body = BytesMut::new();
        put_unsigned(&mut body, count as u32 + 1);
        body.put_slice(&entry.repeat(count));
        body.put_slice(&[0, 0]);
        body.freeze()
    }

    #[test]
    fn request_with_too_many_values_is_rejected() {
        let names = |count| decode_request::<DescribeGroupsRequest>(list_of(count, &[1]), 5);
        assert_eq!(names(100_000).unwrap().groups.len(), 100_000);
        let error = names(3_000_000).unwrap_err().to_string();
        assert!(error.ends_with("it has more than 1000000 values"), "{error}");

        let groups = list_of(1_000_000, &[1, 0, 0, 0, 0, 0, 0, 0]);
        let error = decode_request::<AnyOffsetFetch>(groups, TOPIC_IDS_FROM).unwrap_err();
        assert!(error.to_string().ends_with("it has more than 1000000 values"), "{error}");
    }
}
