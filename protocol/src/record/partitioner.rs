//! Default partitioners: that of Kafka's Java producer (`BuiltInPartitioner.partitionForKey`,
//! `Utils.murmur2`), which we use too, and the different one of librdkafka.

use crate::ids::PartitionIndex;

/// Returns the 32-bit Murmur2 hash of a key, with Kafka's seed and as a signed number.
pub fn murmur2(bytes: &[u8]) -> i32 {
    const SEED: u32 = 0x9747_b28c;
    const M: u32 = 0x5bd1_e995;
    const R: u32 = 24;
    let mut hash = SEED ^ bytes.len() as u32;
    let (words, rest) = bytes.as_chunks();
    for &word in words {
        let mixed = u32::from_le_bytes(word).wrapping_mul(M);
        let mixed = (mixed ^ (mixed >> R)).wrapping_mul(M);
        hash = hash.wrapping_mul(M) ^ mixed;
    }
    if !rest.is_empty() {
        for (place, &byte) in rest.iter().enumerate() {
            hash ^= u32::from(byte) << (8 * place);
        }
        hash = hash.wrapping_mul(M);
    }
    hash ^= hash >> 13;
    hash = hash.wrapping_mul(M);
    (hash ^ (hash >> 15)).cast_signed()
}

/// Returns the partition of a key, as chosen by the Java producer.
///
/// # Panics
/// If there are no partitions.
pub fn partition_of_key(key: &[u8], partitions: i32) -> PartitionIndex {
    assert!(partitions > 0, "a topic has partitions");
    PartitionIndex((murmur2(key) & i32::MAX) % partitions)
}

/// Returns the partition of a key, as chosen by librdkafka's default (`consistent_random`), and so by
/// kcat and the clients for Python, Go and .NET.
///
/// # Panics
/// If there are no partitions.
pub fn librdkafka_partition_of_key(key: &[u8], partitions: i32) -> PartitionIndex {
    assert!(partitions > 0, "a topic has partitions");
    PartitionIndex((crc_fast::crc32_iso_hdlc(key) % partitions.unsigned_abs()).cast_signed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_go_where_librdkafka_sends_them() {
        // The check value of CRC-32, as zlib has it.
        assert_eq!(crc_fast::crc32_iso_hdlc(b"123456789"), 0xcbf4_3926);
        let partition = librdkafka_partition_of_key(b"123456789", 1000);
        assert_eq!(partition, PartitionIndex((0xcbf4_3926_u32 % 1000) as i32));
    }

    #[test]
    fn keys_go_where_java_sends_them() {
        // From Kafka's UtilsTest.testMurmur2.
        for (key, expected) in [
            ("21", -973_932_308),
            ("foobar", -790_332_482),
            ("a-little-bit-long-string", -985_981_536),
            ("a-little-bit-longer-string", -1_486_304_829),
            ("lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", -58_897_971),
        ] {
            assert_eq!(murmur2(key.as_bytes()), expected, "{key}");
        }
        assert_eq!(murmur2(b"abc"), 479_470_107);
        assert_eq!(partition_of_key(b"21", 7), PartitionIndex((murmur2(b"21") & i32::MAX) % 7));
    }
}
