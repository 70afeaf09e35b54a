//! The operator that combines the records of a step, against a model.

use std::collections::BTreeMap;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_streams::testing::{TestDriver, TestRecord};
use vltava_streams::weighted::plant;
use vltava_streams::{
    Apart, Buffer, Combiner, OnFault, Partial, Timestamp, Topology, fail_record, utf8,
};

/// Joins the words of a key that have the same length, up to 40 bytes.
#[derive(Clone)]
struct Words(Apart);

impl Combiner for Words {
    fn class(&self, _: Timestamp, word: &[u8], class: &mut Vec<u8>) -> bool {
        class.push(word.len() as u8);
        word.len() < 4
    }

    fn add(&self, word: &[u8], state: &mut Partial<'_>) -> bool {
        let has_room = state.len() < 40;
        if has_room {
            state.push(&[word, b" "].concat());
        }
        has_room
    }

    fn write(&mut self, _: &[u8], state: &[u8], out: &mut Buffer) {
        out.bytes(state);
    }

    fn apart(&self) -> Apart {
        self.0
    }
}

/// Sends lines of numbers, whose key is their last digit and whose timestamp is their value. A line with a 0
/// fails after the numbers before it have reached the operator. Returns whether each number of the other
/// lines has arrived once, and the share of the records that were saved.
fn run(apart: Apart, seed: u64) -> (bool, f64) {
    let app = Topology::new("t").on_fault(OnFault::Skip);
    app.stream("in", (utf8(), utf8()))
        .flat_map((utf8(), utf8()), |line, out| {
            for word in line.value.split(' ').map(str::as_bytes) {
                out.emit(Some(&word[word.len() - 1..]), Some(word));
                out.set_timestamp(Timestamp(str::from_utf8(word).unwrap().parse().unwrap()));
            }
        })
        .peek(|word| {
            if word.value == "0" {
                fail_record("it is 0");
            }
        })
        .combine(Words(apart))
        .to("out");
    let mut driver = TestDriver::new(app.build().unwrap());
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let mut expected = BTreeMap::<i64, i64>::new();
    for _ in 0..10 {
        let mut line: Vec<i64> = (0..400).map(|_| random.random_range(1..1100)).collect();
        if random.random_bool(0.3) {
            line[random.random_range(0..400)] = 0;
        } else {
            for number in &line {
                *expected.entry(*number).or_default() += 1;
            }
        }
        let words: Vec<_> = line.iter().map(i64::to_string).collect();
        driver.send("in", TestRecord::new("k", words.join(" ")));
    }
    let mut found = BTreeMap::new();
    let records = driver.read("out");
    for record in &records {
        let words = record.value_text().unwrap().split_whitespace();
        let numbers: Vec<i64> = words.map(|it| it.parse().unwrap()).collect();
        assert_eq!(record.timestamp.map(|it| it.0), numbers.iter().copied().max());
        for number in numbers {
            assert_eq!(record.key_text(), Some(&(number % 10).to_string()[..]));
            *found.entry(number).or_default() += 1;
        }
    }
    (found == expected, 1.0 - records.len() as f64 / expected.values().sum::<i64>() as f64)
}

#[test]
fn each_record_is_in_one_result_unless_its_input_has_failed() {
    for (seed, apart) in (0..).zip([Apart::None, Apart::Only, Apart::First, Apart::Earliest]) {
        let (is_exact, saved) = run(apart, seed);
        assert!(is_exact && saved > 0.5, "{apart:?} {saved}");
    }
    plant(Some("a rolled-back record stays in its partial"));
    assert!(!run(Apart::Only, 1).0);
    plant(None);
}
