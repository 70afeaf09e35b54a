//! Compares the codecs with those of `kafka-clients` 4.4.0. `Recorder.java` has printed `recorded.txt`.

use std::fmt::Debug;

use super::*;
use crate::messages::{Decodable, Encodable, decode_request};

/// The names and the values of the fields, from Java's `toString` or from Rust's `Debug`.
fn words(text: &str) -> Vec<String> {
    let text = text.replace('_', "").replace("None", "null");
    let words = text.split(|it: char| !it.is_alphanumeric() && it != '-');
    let is_field_or_value = |word: &&str| word.starts_with(|it: char| !it.is_uppercase());
    words.filter(is_field_or_value).map(str::to_lowercase).collect()
}

fn encode(message: &impl Encodable, version: i16) -> Vec<u8> {
    let mut bytes = Vec::new();
    message.encode(&mut bytes, version).unwrap();
    assert_eq!(message.compute_size(version).unwrap(), bytes.len());
    bytes
}

fn compare<M: Decodable + Encodable + Default + Debug + PartialEq>(name: &str) {
    let mut cases = Vec::new();
    for line in include_str!("recorded.txt").lines().filter(|line| line.contains(name)) {
        let (version, rest) = line.split_once(' ').unwrap();
        let (hex, printed) = rest.split_once(' ').unwrap();
        let version: i16 = version.parse().unwrap();
        let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        let bytes: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();

        let message = M::decode(&mut bytes.as_slice(), version).unwrap();
        assert_eq!(words(&format!("{message:?}")), words(printed), "v{version}");
        assert_eq!(encode(&message, version), bytes, "{name} v{version}");
        for end in 0..bytes.len() {
            assert!(M::decode(&mut &bytes[..end], version).is_err(), "{name} up to {end}");
        }
        assert!(M::decode(&mut bytes.as_slice(), 2).is_err(), "{name}");
        cases.push((version, message == M::default()));
    }
    assert_eq!(cases, [(0, true), (0, false), (1, true), (1, false)], "{name}");
}

#[test]
fn messages_equal_those_of_the_java_client() {
    compare::<StreamsGroupHeartbeatRequest>("HeartbeatRequest");
    compare::<StreamsGroupHeartbeatResponse>("HeartbeatResponse");
    compare::<StreamsGroupDescribeRequest>("DescribeRequest");
    compare::<StreamsGroupDescribeResponse>("DescribeResponse");
}

#[test]
fn hostile_lengths_are_rejected() {
    let request =
        |group_ids| encode(&StreamsGroupDescribeRequest { group_ids, ..Default::default() }, 0);
    for (body, reason) in [
        (vec![0xff, 0xff, 0xff, 0xff, 0x0f], "the body ends too early"),
        (vec![0, 0, 0], "a non-nullable array is null"),
        (request(vec!["x".repeat(1 << 15)]), "a string is too long"),
        (request(vec![String::new(); 200_001]), "it has more than 1000000 values"),
    ] {
        let error = decode_request::<StreamsGroupDescribeRequest>(body.into(), 0).unwrap_err();
        assert!(error.to_string().ends_with(reason), "{error}");
    }
}

#[test]
fn unknown_tagged_fields_are_skipped() {
    let mut body: &[u8] = b"\x02\x02g\x01\x01\x07\x02xy";
    let request = StreamsGroupDescribeRequest::decode(&mut body, 0).unwrap();
    assert_eq!(request.group_ids, ["g"]);
    assert!(request.include_authorized_operations && body.is_empty());
}
