//! Every request decoder with randomly damaged input, through the frame decoder: at least
//! [`CASES_PER_DECODER`] damaged requests each, based on valid ones of every version.
//!
//! Checks that nothing panics, and that no more than [`GROWTH_BYTES_MAX`] of memory is *touched*. For an
//! oversized array count, the wire crate reserves memory; with mimalloc, as in the shipped binary, this is
//! only address space until elements arrive. So the test measures the peak of the process's resident memory,
//! which includes every byte written to.

#![allow(
    clippy::disallowed_methods,
    reason = "the kernel reports the peak of memory through files"
)]

#[path = "../../fuzz/decoders.rs"]
mod decoders;

use std::fmt::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind};

use decoders::{DECODERS, Decoder, enter, set_length};
use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::messages::streams;
use vltava_tests::harness::{self, RawBatch, Suite, raw, requests};

/// The number of damaged requests per decoder.
const CASES_PER_DECODER: u32 = 20_000;
/// How much resident memory may grow while all cases of one decoder run. No frame is longer than
/// [`FRAME_BYTES_MAX`], so this is slack for the allocator, not for decoders.
const GROWTH_BYTES_MAX: u64 = 16 << 20;
/// Longer frames are truncated.
const FRAME_BYTES_MAX: usize = 4_096;
/// How many random bodies are tried per version to find non-empty seeds.
const SEED_ATTEMPTS: u32 = 400;
/// The most seeds kept per decoder.
const SEEDS_MAX: usize = 200;

pub(super) fn add(suite: &mut Suite) {
    // The peak of memory is that of the whole process.
    suite.add(every_decoder_survives_damage).exclusive();
    suite.add(giant_counts_are_errors).exclusive();
}

fn every_decoder_survives_damage() {
    let seed = harness::seed();
    let cases = harness::rounds(CASES_PER_DECODER);
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let mut decoded = 0;
    for decoder in DECODERS {
        let seeds = seeds(decoder, &mut random);
        assert!(!seeds.is_empty(), "{} has no seed", decoder.api().name);
        for frame in &seeds {
            assert_eq!(enter(frame), 1, "{}: a seed must decode", decoder.api().name);
        }
        let before = start_measuring_peak();
        for case in 0..cases {
            let frame = damaged(&seeds, &mut random);
            let outcome = catch_unwind(AssertUnwindSafe(|| enter(&frame)));
            decoded += outcome.unwrap_or_else(|_| {
                panic!("{} case {case} of seed {seed}: {}", decoder.api().name, hex(&frame))
            });
        }
        let growth = peak_bytes().saturating_sub(before);
        assert!(growth <= GROWTH_BYTES_MAX, "{} touched {growth} bytes", decoder.api().name);
    }
    // If no decoder accepted any damaged input, only the first check of each would be tested.
    let total = DECODERS.len() * cases as usize;
    assert!(decoded > total / 20, "only {decoded} of {total} damaged requests decoded");
}

/// The worst known single requests: their counts are far too large for the frame.
fn giant_counts_are_errors() {
    for decoder in DECODERS {
        for version in decoder.versions() {
            for byte in [0x7f, 0xff] {
                let body = [byte; 64];
                let before = start_measuring_peak();
                enter(&decoder.frame(version, &body));
                let mut counted = vec![0x7f, 0xff, 0xff, 0xff];
                counted.extend_from_slice(&[0; 8]);
                enter(&decoder.frame(version, &counted));
                let growth = peak_bytes().saturating_sub(before);
                assert!(growth <= GROWTH_BYTES_MAX, "{} {version}: {growth}", decoder.api().name);
            }
        }
    }
}

/// Valid frames: empty ones, non-empty ones found at random, and hand-made ones.
fn seeds(decoder: &Decoder, random: &mut ChaCha8Rng) -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for version in decoder.versions() {
        // An empty string or list has the length 0, or 1 in flexible versions.
        let empty = [vec![0; 256], vec![1; 256]];
        let mut longest = None;
        for bytes in empty.into_iter().chain((0..SEED_ATTEMPTS).map(|_| noise(random))) {
            let Some(body) = decoder.valid_prefix(version, &bytes) else { continue };
            if Some(body.len()) > longest {
                longest = Some(body.len());
                seeds.push(decoder.frame(version, body));
            }
        }
    }
    seeds.extend(
        made_by_hand().into_iter().filter(|frame| frame[4..6] == decoder.key.to_be_bytes()),
    );
    seeds.truncate(SEEDS_MAX);
    seeds
}

/// Requests like those of real clients.
fn made_by_hand() -> Vec<Vec<u8>> {
    let records = RawBatch::of(3, 1_700_000_000_000).encode();
    let mut frames = Vec::new();
    for version in [3, 7, 9, 12] {
        let produce = requests::produce_request("topic", 0, -1, records.clone());
        frames.push(raw::encode(version, 7, &produce));
    }
    for version in [4, 7, 11, 12] {
        frames.push(raw::encode(version, 7, &requests::fetch_request("topic", 5)));
    }
    for version in [4, 8, 9, 12] {
        frames.push(raw::encode(version, 7, &requests::metadata_request(&["one", "two"])));
    }
    for version in [1, 5, 6, 10] {
        frames.push(raw::encode(version, 7, &requests::list_offsets_request("topic", 0..3, -1)));
    }
    for version in [2, 5, 7] {
        let create = requests::create_topic_request("topic", 3, &[("retention.ms", "1")]);
        frames.push(raw::encode(version, 7, &create));
    }
    frames.push(raw::encode(1, 7, &streams_join()));
    frames.into_iter().map(|frame| frame.expect("requests made by hand encode")).collect()
}

/// A request whose lists are nested too deeply to be found at random.
fn streams_join() -> streams::StreamsGroupHeartbeatRequest {
    let topic_configs = vec![streams::KeyValue::default()];
    let subtopology = streams::Subtopology {
        source_topics: vec!["topic".into()],
        state_changelog_topics: vec![streams::TopicInfo { topic_configs, ..Default::default() }],
        copartition_groups: vec![streams::CopartitionGroup::default()],
        ..Default::default()
    };
    streams::StreamsGroupHeartbeatRequest {
        topology: Some(streams::Topology { epoch: 0, subtopologies: vec![subtopology] }),
        active_tasks: Some(vec![streams::TaskIds::default()]),
        task_offsets: Some(vec![streams::TaskOffset::default()]),
        ..Default::default()
    }
}

/// A short body of bytes that often have a meaning: small counts, lengths, text, nulls.
fn noise(random: &mut ChaCha8Rng) -> Vec<u8> {
    let length = random.random_range(4..96);
    let mut body = Vec::with_capacity(length + 8);
    while body.len() < length {
        match random.random_range(0..8) {
            0..3 => body.push(0),
            3 => body.push(random.random_range(1..4)),
            4 => body.extend_from_slice(&[0, 0, 0, random.random_range(0..3)]),
            5 => body.extend_from_slice(&[0, 2, b'a', b'b']),
            6 => body.extend_from_slice(&[3, b'a', b'b']),
            _ => body.push(random.random()),
        }
    }
    body
}

/// A seed with one to five modifications. Its length is usually corrected, so that the damage reaches the
/// decoders.
fn damaged(seeds: &[Vec<u8>], random: &mut ChaCha8Rng) -> Vec<u8> {
    let mut frame = seeds[random.random_range(0..seeds.len())].clone();
    for _ in 0..random.random_range(1..6) {
        wound(&mut frame, seeds, random);
    }
    frame.truncate(FRAME_BYTES_MAX);
    if frame.len() >= 4 && random.random_range(0..16) > 0 {
        set_length(&mut frame);
    }
    frame
}

fn wound(frame: &mut Vec<u8>, seeds: &[Vec<u8>], random: &mut ChaCha8Rng) {
    const INTS: [i32; 8] = [0, 1, -1, -2, i32::MAX, i32::MIN, 0x00ff_ffff, 200_000_000];
    const VARINTS: [&[u8]; 4] =
        [&[0xff, 0xff, 0xff, 0xff, 0x0f], &[0xff; 10], &[0x80, 0x80, 0x01], &[0]];
    // The header is modified less often than the body, because most requests must belong to a known API.
    let body = random.random_range(0..8) > 0;
    let from = if body { frame.len().min(12) } else { frame.len().min(4) };
    let at = random.random_range(from..=frame.len());
    let rest = frame.len() - at;
    match random.random_range(0..8) {
        0 if rest > 0 => frame[at] ^= 1 << random.random_range(0..8),
        1 if rest > 0 => frame[at] = random.random(),
        2 if rest >= 4 => {
            let int = INTS[random.random_range(0..INTS.len())];
            frame[at..at + 4].copy_from_slice(&int.to_be_bytes());
        }
        3 => {
            let varint = VARINTS[random.random_range(0..VARINTS.len())];
            frame.splice(at..at, varint.iter().copied());
        }
        4 => drop(frame.drain(at..at + random.random_range(0..=rest.min(16)))),
        5 => {
            let copied = frame[at..at + random.random_range(0..=rest.min(64))].to_vec();
            frame.splice(at..at, copied);
        }
        6 => frame.truncate(at),
        _ => {
            let other = &seeds[random.random_range(0..seeds.len())];
            let cut = random.random_range(0..=other.len());
            frame.truncate(at);
            frame.extend_from_slice(&other[cut..]);
        }
    }
    if frame.len() < 4 {
        frame.resize(4, 0);
    }
    // Random bytes at the end continue a truncated body in ways that no seed does.
    if random.random_range(0..8) == 0 {
        let mut tail = [0; 16];
        random.fill_bytes(&mut tail);
        frame.extend_from_slice(&tail);
    }
}

/// Resets the kernel's peak value for this process, and returns the current resident memory.
fn start_measuring_peak() -> u64 {
    std::fs::write("/proc/self/clear_refs", "5").expect("the kernel resets our own peak");
    peak_bytes()
}

fn peak_bytes() -> u64 {
    let status =
        std::fs::read_to_string("/proc/self/status").expect("the kernel reports our status");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("with VmHWM");
    let kib = line.trim().strip_suffix(" kB").expect("in kB");
    kib.trim().parse::<u64>().expect("a number") * 1024
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}
