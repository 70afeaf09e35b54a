//! Payloads with false sizes: compressed streams that declare other sizes than they have, and records with
//! inconsistent inner sizes. Nothing may be appended, and no memory may be allocated for declared sizes.

use std::io::Write;

use kafka_protocol::messages::ApiVersionsRequest;
use vltava_protocol::ErrorCode;
use vltava_tests::harness::batch::{self, codec};
use vltava_tests::harness::{Broker, RawBatch, RawClient, Shared, Suite, Tested, now_ms, requests};

pub(super) fn add(suite: &mut Suite, broker: &Shared<Broker>) {
    suite.add_with(broker, mismatched_codecs_are_rejected);
    suite.add_with(broker, false_snappy_lengths_are_rejected);
    suite.add_with(broker, false_lz4_lengths_are_rejected);
    suite.add_with(broker, false_zstd_lengths_are_rejected);
    suite.add_with(broker, streams_cut_short_are_rejected);
    suite.add_with(broker, false_inner_sizes_are_rejected);
    suite.add_with(broker, false_inner_sizes_of_compressed_batches_are_rejected);
}

/// Kafka's error codes for an unreadable payload. The last is for other exceptions of a decompressor.
const REJECTIONS: [i16; 3] = [
    ErrorCode::CorruptMessage.code(),
    ErrorCode::InvalidRecord.code(),
    ErrorCode::UnknownServerError.code(),
];

/// Sends all payloads on one connection. They must be rejected, and nothing appended.
fn rejected(broker: &Broker, payloads: &[(i16, Vec<u8>)]) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "lies", 1, &[])?;
    for (at, (attributes, payload)) in payloads.iter().enumerate() {
        let mut batch = RawBatch::of(1, now_ms());
        (batch.attributes, batch.payload) = (*attributes, Some(payload.clone()));
        let response = requests::produce(&mut client, &topic, batch.encode())?;
        let code = response.error_code;
        assert!(REJECTIONS.contains(&code), "payload {at}: {code}");
    }
    assert_eq!(requests::list_offsets(&mut client, 7, &topic, -1)?.offset, 0);
    // The connection stays open.
    client.call(0, &ApiVersionsRequest::default())?;
    if let Some(resident) = broker.resident_bytes()? {
        assert!(resident <= super::RESIDENT_BYTES_MAX, "lies cost {resident} bytes");
    }
    Ok(())
}

/// The records of a valid batch with one record.
fn records() -> Vec<u8> {
    RawBatch::of(1, now_ms()).encoded_records()
}

fn gzip(bytes: &[u8]) -> Tested<Vec<u8>> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    encoder.write_all(bytes)?;
    Ok(encoder.finish()?)
}

fn mismatched_codecs_are_rejected(broker: &Broker) -> Tested {
    let streams = [
        (codec::GZIP, gzip(&records())?),
        (codec::ZSTD, zstd::encode_all(&records()[..], 1)?),
        (codec::LZ4, lz4(&records(), |_| {})),
        (codec::SNAPPY, snappy(&records(), |_| {})),
    ];
    let mut payloads = Vec::new();
    for (own, stream) in &streams {
        for other in [codec::NONE, codec::GZIP, codec::SNAPPY, codec::LZ4, codec::ZSTD] {
            if other != *own {
                payloads.push((other, stream.clone()));
            }
        }
    }
    rejected(broker, &payloads)
}

/// A raw snappy block of literals in xerial's framing, modified by `spoil`.
fn snappy(bytes: &[u8], spoil: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let length = u8::try_from(bytes.len()).expect("a small payload");
    assert!(length < 60, "one literal of a short form");
    let mut block = vec![length, (length - 1) << 2];
    block.extend_from_slice(bytes);
    spoil(&mut block);
    let mut stream = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01".to_vec();
    stream.extend_from_slice(&u32::try_from(block.len()).expect("a small block").to_be_bytes());
    stream.extend_from_slice(&block);
    stream
}

fn false_snappy_lengths_are_rejected(broker: &Broker) -> Tested {
    let records = records();
    let block_length = |length: u32| {
        let mut stream = snappy(&records, |_| {});
        stream[16..20].copy_from_slice(&length.to_be_bytes());
        stream
    };
    let lies = [
        // The block is longer or shorter than the frame declares.
        block_length(u32::MAX),
        block_length(i32::MAX as u32),
        block_length(1),
        block_length(0),
        // The declared size is 4 GiB, 256 MiB, or zero.
        snappy(&records, |block| drop(block.splice(..1, [0xff, 0xff, 0xff, 0xff, 0x0f]))),
        snappy(&records, |block| drop(block.splice(..1, [0x80, 0x80, 0x80, 0x80, 0x01]))),
        snappy(&records, |block| block[0] = 0),
        // A literal past the end; a copy from before the start.
        snappy(&records, |block| block[1] = 59 << 2),
        snappy(&records, |block| block[1] = 0b0000_0001),
        snappy(&records, |block| block.extend_from_slice(&[0xfe, 0xff, 0xff])),
        // Only the magic bytes; half a length.
        snappy(&records, |_| {})[..16].to_vec(),
        snappy(&records, |_| {})[..18].to_vec(),
    ];
    rejected(broker, &lies.map(|lie| (codec::SNAPPY, lie)))
}

/// An lz4 frame with one uncompressed block. `spoil` modifies its descriptor and block header.
fn lz4(bytes: &[u8], spoil: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    // Version 1, independent blocks, no checksums; blocks of 64 KiB; the checksum of the header.
    let mut frame = vec![0x04, 0x22, 0x4d, 0x18, 0x60, 0x40, 0x82];
    let stored = u32::try_from(bytes.len()).expect("a small block") | 1 << 31;
    frame.extend_from_slice(&stored.to_le_bytes());
    frame.extend_from_slice(bytes);
    frame.extend_from_slice(&[0; 4]);
    spoil(&mut frame);
    frame
}

fn false_lz4_lengths_are_rejected(broker: &Broker) -> Tested {
    let records = records();
    let block =
        |length: u32| lz4(&records, |frame| frame[7..11].copy_from_slice(&length.to_le_bytes()));
    let lies = [
        // The size of the block: the maximum value, more than a block may have, not marked as uncompressed.
        block(u32::MAX),
        block(i32::MAX as u32),
        block(1 << 31 | 0x0001_0001),
        block(u32::try_from(records.len())?),
        block(1 << 31 | 1),
        // A wrong version; a wrong header checksum; an invalid block size.
        lz4(&records, |frame| frame[4] = 0xa0),
        lz4(&records, |frame| frame[6] ^= 0xff),
        lz4(&records, |frame| frame[5] = 0),
        // Compressed data with a match before the start, or one that never ends.
        lz4(&records, |frame| {
            frame.truncate(7);
            frame.extend_from_slice(&5_u32.to_le_bytes());
            frame.extend_from_slice(&[0x1f, b'x', 0xff, 0xff, 0xff, 0, 0, 0, 0]);
        }),
        lz4(&records, |frame| {
            frame.truncate(7);
            frame.extend_from_slice(&64_u32.to_le_bytes());
            frame.extend_from_slice(&[0xff; 64]);
        }),
    ];
    rejected(broker, &lies.map(|lie| (codec::LZ4, lie)))
}

fn false_zstd_lengths_are_rejected(broker: &Broker) -> Tested {
    // The magic bytes; a single segment whose content size follows in 8 bytes.
    let content = |size: u64| {
        let mut frame = vec![0x28, 0xb5, 0x2f, 0xfd, 0xe0];
        frame.extend_from_slice(&size.to_le_bytes());
        // The last block, uncompressed, with 3 bytes.
        frame.extend_from_slice(&[0x19, 0, 0, 1, 2, 3]);
        frame
    };
    let mut window = vec![0x28, 0xb5, 0x2f, 0xfd, 0x00, 0xff];
    window.extend_from_slice(&[0x19, 0, 0, 1, 2, 3]);
    let mut long_block = zstd::encode_all(&records()[..], 1)?;
    let at = long_block.len() - 1;
    long_block.truncate(at);
    let lies =
        [content(u64::MAX), content(1 << 40), content(1 << 28), content(0), window, long_block];
    rejected(broker, &lies.map(|lie| (codec::ZSTD, lie)))
}

fn streams_cut_short_are_rejected(broker: &Broker) -> Tested {
    let whole = RawBatch::of_size(2_000, now_ms()).encoded_records();
    let streams = [(codec::GZIP, gzip(&whole)?), (codec::ZSTD, zstd::encode_all(&whole[..], 1)?)];
    let mut payloads = Vec::new();
    for (codec, stream) in streams {
        for length in [0, 1, stream.len() / 4, stream.len() / 2] {
            payloads.push((codec, stream[..length].to_vec()));
        }
    }
    rejected(broker, &payloads)
}

/// A record with these varints after its attributes. Its length is correct unless `length` is given.
fn record(length: Option<i64>, fields: &[i64]) -> Vec<u8> {
    let mut body = vec![0];
    for field in fields {
        batch::put_varint(&mut body, *field);
    }
    let mut record = Vec::new();
    batch::put_varint(&mut record, length.unwrap_or(body.len() as i64));
    record.extend_from_slice(&body);
    record
}

/// Invalid values for the timestamp delta, the offset delta, the key, the value, the number of headers, and
/// the headers themselves. A key or value with a length below -1 is not among them, because it is null, too
/// (`Utils.readBytes`).
fn liars(broker: &Broker) -> Vec<Vec<u8>> {
    let most = i64::from(i32::MAX);
    let mut liars = vec![
        record(None, &[0, 0, most, -1, 0]),
        record(None, &[0, 0, 3, -1, 0]),
        record(None, &[0, 0, -1, most, 0]),
        record(None, &[0, 0, -1, 1, 0]),
        record(None, &[0, 0, -1, -1, most]),
        record(None, &[0, 0, -1, -1, 1]),
        record(None, &[0, 0, -1, -1, -1]),
        record(None, &[0, 0, -1, -1, 1, -1, 0]),
        record(None, &[0, 0, -1, -1, 1, most, 0]),
        record(None, &[0, 0, -1, -1, 1, 0, most]),
        record(None, &[0, 0, -1, -1, 0, 0]),
        record(Some(3), &[0, 0, -1, -1, 0]),
        record(Some(0), &[]),
        record(Some(i64::MAX), &[0, 0, -1, -1, 0]),
        vec![0xff; 11],
        Vec::new(),
    ];
    if !broker.is_external() {
        // Offsets with gaps. Apache Kafka appends them unchanged, or renumbers them.
        liars.push(record(None, &[0, 1, -1, -1, 0]));
        liars.push(record(None, &[0, -1, -1, -1, 0]));
    }
    liars
}

fn false_inner_sizes_are_rejected(broker: &Broker) -> Tested {
    let payloads: Vec<_> = liars(broker).into_iter().map(|lie| (codec::NONE, lie)).collect();
    rejected(broker, &payloads)
}

fn false_inner_sizes_of_compressed_batches_are_rejected(broker: &Broker) -> Tested {
    let mut payloads = Vec::new();
    for lie in liars(broker) {
        payloads.push((codec::GZIP, gzip(&lie)?));
        payloads.push((codec::ZSTD, zstd::encode_all(&lie[..], 1)?));
        if !lie.is_empty() {
            payloads.push((codec::LZ4, lz4(&lie, |_| {})));
            payloads.push((codec::SNAPPY, snappy(&lie, |_| {})));
        }
    }
    rejected(broker, &payloads)
}
