//! Keys that are too long for a tree. SQL has them, because it stores whole rows as keys.
//!
//! All keys with the same first [`KEY_BYTES_MAX`] bytes share one row of the tree, a *bucket*:
//!
//! ```text
//! BUCKET | for each key, in order: length u32 | the rest of the key | length u32 | value
//! ```

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};

use crate::state::checkpoint::{Change, CheckpointError};

/// The longest key that a tree supports.
pub(super) const KEY_BYTES_MAX: usize = u16::MAX as usize;
/// Release 1.0 has written plain values for keys of exactly that length.
const BUCKET: &[u8] = b"\xff\0vltava.long-keys\0";
/// Each change rewrites its bucket.
const BUCKET_BYTES_MAX: usize = 256 << 20;

/// The key of the bucket, if a key needs one.
pub(super) fn bucket_key(key: &[u8]) -> Option<&[u8]> {
    key.get(..KEY_BYTES_MAX)
}

/// The values in a bucket, by the rest of their keys.
pub(super) fn read(mut bucket: Bytes) -> BTreeMap<Bytes, Bytes> {
    if !bucket.starts_with(BUCKET) {
        return BTreeMap::from([(Bytes::new(), bucket)]);
    }
    bucket.advance(BUCKET.len());
    let mut part = || {
        let length = bucket.try_get_u32().ok()? as usize;
        (length <= bucket.len()).then(|| bucket.split_to(length))
    };
    std::iter::from_fn(|| Some((part()?, part()?))).collect()
}

/// A bucket after changes of its keys; `None` if it is empty.
pub(super) fn changed(
    bucket: Option<Bytes>,
    changes: &[Change<'_>],
) -> Result<Option<Vec<u8>>, CheckpointError> {
    let before = bucket.map_or_default(read);
    let before = before.iter().map(|(rest, value)| (&rest[..], Some(&value[..])));
    let mut rows: BTreeMap<_, _> = before.collect();
    rows.extend(changes.iter().map(|(key, value)| (&key[KEY_BYTES_MAX..], *value)));
    let mut after = BUCKET.to_vec();
    for part in rows.into_iter().filter_map(|(rest, value)| Some([rest, value?])).flatten() {
        after.put_u32(part.len() as u32);
        after.put_slice(part);
    }
    if after.len() > BUCKET_BYTES_MAX {
        return Err(CheckpointError::TooManyLongKeys);
    }
    Ok(Some(after).filter(|it| it.len() > BUCKET.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_matches_its_sample() {
        let key = vec![1; KEY_BYTES_MAX + 2];
        let bucket = changed(None, &[(&key[..], Some(&b"value"[..]))]).unwrap().unwrap();
        let mut samples = vltava_samples::Samples::new("long-keys");
        samples.bytes("bucket", &bucket);
        samples.bytes("before-mark", super::super::HAS_BUCKETS);
        samples.check();
    }
}
