//! Runs all rules on random statistics, and checks that none of their commands can lose records.
//!
//! The statistics are generated through serde, so new fields and rules are covered without a change here.

use std::cell::RefCell;
use std::collections::BTreeSet;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use serde::de::value::{Error, MapDeserializer, SeqDeserializer};
use serde::de::{Deserializer, IntoDeserializer, Visitor};
use serde::forward_to_deserialize_any;

use super::*;
use crate::stats::GroupStats;

const SEEDS: u64 = 2_000;
/// Additional groups of a node: their rules have the most conditions.
const GROUPS: usize = 16;
/// The beginnings of commands that lose nothing, unless they have one of [`LOSING_OPTIONS`]. Before you add
/// one, imagine that somebody runs it from an alert, without reading the text around it.
const HARMLESS: &[&str] = &[
    "curl --verbose ",
    "df ",
    "dmesg ",
    "du ",
    "ip -s link",
    "journalctl ",
    "ss ",
    "timedatectl",
    "vltava acl explain ",
    "vltava audit ",
    "vltava backup now",
    "vltava backup verify ",
    "vltava cluster explain",
    "vltava cluster finalize --dry-run",
    "vltava cluster recover",
    "vltava cluster resume-retention",
    "vltava cluster status",
    "vltava config describe ",
    "vltava consume ",
    "vltava group describe ",
    "vltava group explain ",
    "vltava group redrive ",
    "vltava log dump ",
    "vltava log repair ",
    "vltava log salvage ",
    "vltava pipeline describe ",
    "vltava pipeline resume ",
    "vltava quota explain ",
    "vltava restore status",
    "vltava schema list",
    "vltava schema show ",
    "vltava store accept-loss ",
    "vltava topic alter --config placement.follows=",
    "vltava topic alter --config retention.bytes=-1 ",
    "vltava topic describe ",
    "vltava topic list",
    "vltava topic explain ",
    "vltava txn describe ",
    "vltava txn list ",
    "vltava worker describe ",
];
/// `consume --group` commits offsets.
const LOSING_OPTIONS: [&str; 3] = ["--accept-loss", "--execute", "vltava consume --group"];
const NUMBERS: [u32; 12] = [0, 0, 1, 2, 3, 10, 29, 100, 20_000, 100_000, 5_000_000, 200_000_000];

/// Deserializes any type into a random value.
#[derive(Clone, Copy)]
struct Random<'a>(&'a RefCell<ChaCha8Rng>);

impl Random<'_> {
    fn below(self, end: usize) -> usize {
        self.0.borrow_mut().next_u32() as usize % end
    }

    fn pick<T: Copy>(self, values: &[T]) -> T {
        values[self.below(values.len())]
    }

    fn value<T: for<'de> Deserialize<'de>>(self) -> T {
        T::deserialize(self).unwrap()
    }
}

impl IntoDeserializer<'_> for Random<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Random<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u32(self.pick(&NUMBERS))
    }

    fn deserialize_u8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_i16(visitor)
    }

    fn deserialize_u16<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_i16(visitor)
    }

    fn deserialize_i16<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_i16(self.below(100) as i16)
    }

    fn deserialize_i32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_i32(self.pick(&[1, 2, 3]))
    }

    fn deserialize_i64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_i64(self.pick(&[
            -1,
            0,
            1,
            30,
            10_000,
            20_000,
            100_000,
            1 << 20,
            1 << 23,
            1 << 28,
        ]))
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_f64(self.pick(&[0.0, 0.0, 0.5, 30.0, 100.0, 1e6]))
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(self.pick(&[false, true]))
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_str(self.pick(&["orders", "mailer"]))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.pick(&[false, false, true]) {
            visitor.visit_some(self)
        } else {
            visitor.visit_none()
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(self.pick(&[0, 0, 1, 2]), visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(SeqDeserializer::new(std::iter::repeat_n(self, len)))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_map(MapDeserializer::new(std::iter::repeat_n((self, self), self.below(3))))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(fields.len(), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_enum(self.pick(variants).into_deserializer())
    }

    forward_to_deserialize_any! {
        i8 u32 u64 f32 char str bytes byte_buf unit unit_struct newtype_struct tuple_struct
        identifier ignored_any
    }
}

/// `retentions_ms` are the retention times that the topic of the step may have now.
fn assert_harmless(step: &Step, retentions_ms: &[i64]) {
    let command = &step.command;
    if let Some(Action::ExtendRetention { retention_ms, .. }) = step.action {
        assert!(command.contains(&format!(" retention.ms={retention_ms} ")), "{command}");
        let is_longer = |current_ms: &i64| (0..=retention_ms).contains(current_ms);
        assert!(retentions_ms.iter().any(is_longer), "{command}: {retentions_ms:?}");
        return;
    }
    assert!(HARMLESS.iter().any(|it| command.starts_with(it)), "{command} may lose records");
    assert!(!LOSING_OPTIONS.iter().any(|it| command.contains(it)), "{command} loses records");
}

#[test]
fn no_finding_offers_a_command_that_loses_records() {
    let mut seen = BTreeSet::new();
    let commands = Commands::default();
    for seed in 0..SEEDS {
        let generator = RefCell::new(ChaCha8Rng::seed_from_u64(seed));
        let random = Random(&generator);
        let mut nodes: Vec<NodeStats> = random.value();
        if let Some(node) = nodes.first_mut() {
            let group = |at: usize| GroupStats { name: at.to_string(), ..random.value() };
            node.groups.extend((0..GROUPS).map(group));
            // These are not deserialized.
            (node.observed.is_clock_wrong, node.observed.single_replicas) = (true, 1);
            node.observed.has_old_dialect = true;
            let exposure = &mut node.observed.exposure;
            (exposure.tiered_without_backups, exposure.excluded_from_backups) = random.value();
            exposure.has_unenforced_acls = true;
        }
        let down: Vec<i32> = random.value();
        for finding in findings(&nodes, &down, &commands) {
            let groups = nodes.iter().flat_map(|node| &node.groups);
            let groups = groups.filter(|it| finding.about == About::Group(it.name.clone()));
            let losses = groups.flat_map(|it| it.missed.iter().chain(&it.at_risk));
            let retentions_ms: Vec<_> = losses.filter_map(|loss| loss.retention_ms).collect();
            finding.steps.iter().for_each(|step| assert_harmless(step, &retentions_ms));
            seen.insert(finding.rule);
        }
    }
    let unseen: Vec<_> = Rule::ALL.iter().filter(|rule| !seen.contains(rule)).collect();
    assert!(unseen.is_empty(), "no statistics led to {unseen:?}");
}
