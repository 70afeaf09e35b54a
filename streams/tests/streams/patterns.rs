//! Patterns, in the test driver: published examples, where we differ from Flink on purpose, and what
//! happens to matches that are not complete.

use std::time::Duration;

use vltava_protocol::ids::Timestamp;
use vltava_streams::testing::{TestDriver, TestRecord};
use vltava_streams::{
    AfterMatch, BuildError, Found, Json, OnFault, Pattern, PatternError, REASON_HEADER, Topology,
    Utf8, WINDOW_HEADER, in_any_order, int64, json, one_of, raw, step, utf8,
};

use crate::ms;

mod flink;
mod nexmark;
mod order;

type Text = Pattern<Utf8, Utf8>;

/// A step that takes records with this letter in them.
fn on(letter: &str) -> Text {
    let wanted = letter.to_owned();
    step::<Utf8, Utf8>(letter).when(move |record| record.value.contains(&wanted))
}

fn send(driver: &mut TestDriver, at: i64, key: &str, value: &str) {
    driver.send("in", TestRecord::new(key, value).at(Timestamp(at)));
}

/// The records of a match, in order.
fn shown(found: &Found<'_, Utf8, Utf8>, steps: &str) -> String {
    let steps = steps.chars().map(String::from);
    let mut all: Vec<_> =
        steps.flat_map(|step| found.all(&step)).map(|it| (it.timestamp, it.value)).collect();
    all.sort_unstable();
    all.iter().map(|(_, value)| *value).collect::<Vec<_>>().join(" ")
}

/// What a pattern with these steps finds in records that come one millisecond after another.
fn find(records: &str, steps: &'static str, pattern: Text) -> Vec<String> {
    let t = Topology::new("t");
    t.stream("in", (utf8(), utf8()))
        .pattern("found", |_| pattern, utf8(), |found, out| out.text(&shown(&found, steps)))
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).crashing();
    for (at, record) in records.split(' ').enumerate() {
        send(&mut driver, at as i64, "k", record);
    }
    driver.advance(ms(1000));
    let found = driver.read("out");
    found.iter().map(|record| record.value_text().unwrap().to_owned()).collect()
}

fn find_all(records: &str, steps: &'static str, pattern: Text) -> Vec<String> {
    find(records, steps, pattern.after_match(AfterMatch::NoSkip))
}

/// From Flink's documentation, "Complex event processing for Flink", and the tests of its library.
#[test]
fn published_examples_of_steps() {
    let found = |pattern| find_all("a c b1 b2", "ab", pattern);
    assert_eq!(found(on("a").next(on("b"))), [""; 0]);
    assert_eq!(found(on("a").followed_by(on("b"))), ["a b1"]);
    assert_eq!(found(on("a").followed_by_any(on("b"))), ["a b1", "a b2"]);

    let found = |many: Text| {
        let pattern = on("C").followed_by(many).followed_by(on("B"));
        find_all("C D A1 A2 A3 D A4 B", "ABC", pattern)
    };
    let strict = ["C A1 A2 A3 B", "C A1 A2 B", "C A1 B"];
    assert_eq!(found(on("A").times(1..).consecutive()), strict);
    assert_eq!(found(on("A").times(1..)), [&["C A1 A2 A3 A4 B"], &strict[..]].concat());
    assert_eq!(found(on("A").times(1..).allow_combinations()).len(), 8);

    let found = |many: Text| {
        let pattern = on("a").followed_by_any(many).followed_by_any(on("c"));
        find_all("a b1 d1 b2 d2 b3 c", "abc", pattern)
    };
    assert_eq!(found(on("b").times(1..).consecutive()), ["a b1 c", "a b2 c", "a b3 c"]);
    let relaxed = ["a b1 b2 b3 c", "a b1 b2 c", "a b2 b3 c", "a b1 c", "a b2 c", "a b3 c"];
    assert_eq!(found(on("b").times(1..)), relaxed);
    let mut any = found(on("b").times(1..).allow_combinations());
    any.retain(|found| !relaxed.contains(&found.as_str()));
    assert_eq!(any, ["a b1 b3 c"]);

    let until = on("a").times(1..).until(|record| record.value.contains('b'));
    assert_eq!(find_all("a1 c a2 b a3", "a", until), ["a1", "a1 a2", "a2", "a3"]);

    let greedy = on("a").times(1..).greedy().optional();
    let pattern = on("c").followed_by(greedy.clone()).followed_by(on("d"));
    assert_eq!(find_all("c a1 a2 a3 d", "acd", pattern), ["c a1 a2 a3 d"]);
    let rest = on("d").optional().followed_by(on("e"));
    let pattern = on("c").followed_by(greedy).followed_by(rest);
    assert_eq!(find_all("c a1 a2 d e", "acde", pattern), ["c a1 a2 d e", "c a1 a2 e"]);
}

/// From the same pages, "After Match Skip Strategy".
#[test]
fn published_examples_of_after_match() {
    let found = |after| {
        let pattern = on("b").times(1..).next(on("c"));
        find("b1 b2 b3 c", "bc", pattern.after_match(after))
    };
    let all = ["b1 b2 b3 c", "b2 b3 c", "b3 c"];
    assert_eq!(found(AfterMatch::NoSkip), all);
    assert_eq!(found(AfterMatch::ToNext), all);
    assert_eq!(found(AfterMatch::PastLast), all[..1]);
    assert_eq!(found(AfterMatch::ToFirst("b".into())), all);
    assert_eq!(found(AfterMatch::ToLast("b".into())), [all[0], all[2]]);

    let pattern = || on("a").followed_by(on("b").times(1..));
    assert_eq!(find_all("a b1 b2 b3", "ab", pattern()).len(), 3);
    let next = pattern().after_match(AfterMatch::ToNext);
    assert_eq!(find("a b1 b2 b3", "ab", next), ["a b1"]);

    let three = || on("a").times(3);
    assert_eq!(find_all("a1 a2 a3 a4 a5 a6", "a", three()).len(), 4);
    assert_eq!(find("a1 a2 a3 a4 a5 a6", "a", three()), ["a1 a2 a3", "a4 a5 a6"]);
}

/// From Flink's documentation of `MATCH_RECOGNIZE`: `A+ C`, where the prices of A are less than 30 together.
#[test]
fn published_examples_of_sql() {
    let sums = |after| {
        let t = Topology::new("t");
        let low = step("A").when(|price| {
            let before: i64 = price.seen.all("A").map(|price| price.value).sum();
            before + price.value < 30
        });
        let pattern = low.times(1..).consecutive().greedy().next(step("C")).after_match(after);
        t.stream("in", (utf8(), int64()))
            .pattern(
                "sums",
                |_| pattern,
                utf8(),
                |found, out| {
                    let sum: i64 = found.all("A").map(|price| price.value).sum();
                    out.text(&sum.to_string());
                },
            )
            .to("out");
        let mut driver = TestDriver::new(t.build().unwrap());
        for price in [7_i64, 9, 10, 5, 10, 7, 14] {
            driver.send("in", TestRecord::new("ACME", price.to_be_bytes()));
        }
        let sums = driver.read("out");
        sums.iter().map(|sum| sum.value_text().unwrap().parse().unwrap()).collect::<Vec<i64>>()
    };
    assert_eq!(sums(AfterMatch::PastLast), [26, 17]);
    assert_eq!(sums(AfterMatch::ToNext), [26, 24, 25, 22, 17]);
    assert_eq!(sums(AfterMatch::ToLast("A".into())), [26, 25, 17]);
}

/// What Flink 1.20 does otherwise.
#[test]
fn deliberate_differences() {
    let has = |letter: char| {
        move |record: vltava_streams::Candidate<'_, Utf8, Utf8>| record.value.contains(letter)
    };
    // A forbidden record completes nothing.
    let pattern = || on("a").without("x", has('x')).followed_by(on("b"));
    assert_eq!(find("a xb b", "ab", pattern()), [""; 0]);
    assert_eq!(find("a c b", "ab", pattern()), ["a b"]);
    // `without` speaks of the gap behind the last turn, not of those between them.
    let pattern = on("a").times(2).without("b", has('b')).followed_by(on("c"));
    assert_eq!(find("a1 b a2 c", "ac", pattern), ["a1 a2 c"]);
    // The first record of a group follows the way into the group, whichever step takes it.
    let group = on("c").optional().next(on("a"));
    assert_eq!(find("b d a", "abc", on("b").followed_by(group)), ["b a"]);
    // Nothing waits for an older partial match that may never be complete.
    let pattern = on("b").times(0..).next(on("c").times(1..));
    assert_eq!(find("b1 b2 a c a", "bc", pattern), ["c"]);
    // Absence needs no further record.
    let pattern = on("a").times(1..).without("b", has('b')).within(ms(50));
    assert_eq!(find("a1 a2", "a", pattern), ["a1 a2"]);
}

#[test]
fn parts_are_combined() {
    let abc = || in_any_order([on("a"), on("b"), on("c")]);
    assert_eq!(find("b x a c", "abc", abc()), ["b a c"]);
    let pattern = one_of([on("a").next(on("b")), on("c")]).times(2);
    assert_eq!(find("a x c a b c", "abc", pattern), ["c a b"]);
    // As many as there are, until the time is over.
    let many = on("a").next(on("b").times(1..).greedy());
    assert_eq!(find("a b1 b2 x b3 y", "ab", many.clone().within(ms(20))), ["a b1 b2 b3"]);
    let many = many.times(1).next(on("y"));
    assert_eq!(find("a b1 b2 x b3 y", "aby", many), ["a b1 b2 b3 y"]);
}

fn fraud(after: AfterMatch) -> Topology {
    let app = Topology::new("fraud");
    app.stream("payments", (raw(), json()))
        .group_by("by-card", utf8(), |payment, key| {
            key.text(&payment.value.get("card").and_then(Json::as_str).unwrap_or_default());
        })
        .pattern(
            "fraud",
            |step| {
                let cents = |payment: Json<'_>| payment.get("cents").and_then(Json::as_i64);
                let probe =
                    step("probe").when(move |it| cents(it.value).is_some_and(|it| it < 500));
                let burst = step("burst").when(move |payment| {
                    let probe = payment.seen.last("probe").and_then(|probe| cents(probe.value));
                    probe.zip(cents(payment.value)).is_some_and(|(probe, now)| now > 100 * probe)
                });
                let pattern = probe.followed_by(burst.times(3..)).within(Duration::from_mins(10));
                pattern.after_match(after)
            },
            utf8(),
            |found, out| {
                out.text(&found.all("burst").count().to_string());
            },
        )
        .to("alarms");
    app
}

/// A small payment, then three large ones on the same card within ten minutes.
#[test]
fn fraud_raises_one_alarm() {
    let pay = |driver: &mut TestDriver, minute: i64, card: &str, cents: i64| {
        let payment = format!(r#"{{"card":"{card}","cents":{cents}}}"#);
        let at = Timestamp(minute * 60_000);
        driver.send("payments", TestRecord::keyless(payment).at(at));
    };
    for (after, alarms) in [(AfterMatch::PastLast, 1), (AfterMatch::NoSkip, 40)] {
        let mut driver = TestDriver::new(fraud(after).build().unwrap());
        for cents in [[100; 5], [20_000; 5], [20_000; 5]].concat() {
            pay(&mut driver, 0, "1", cents);
            pay(&mut driver, 0, "2", 20_000);
        }
        let found = driver.read("alarms");
        assert_eq!((found.len(), found[0].key_text()), (alarms, Some("1")));
    }
    let mut driver = TestDriver::new(fraud(AfterMatch::PastLast).build().unwrap());
    for (minute, card, cents) in [(0, "1", 100), (1, "1", 11_000), (5, "1", 11_000)] {
        pay(&mut driver, minute, card, cents);
    }
    pay(&mut driver, 10, "1", 11_000);
    assert_eq!(driver.read("alarms"), [], "ten minutes later is too late");
}

/// An order that is not paid within ten milliseconds, and one that is.
#[test]
fn absence_is_found_by_time_alone() {
    let t = Topology::new("t");
    t.stream("in", (utf8(), utf8()))
        .pattern(
            "unpaid",
            |step| {
                let order = step("order").when(|record| record.value.starts_with("order"));
                order.without("payment", |record| record.value == "paid").within(ms(10))
            },
            utf8(),
            |found, out| out.text(found.last("order").unwrap().value),
        )
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap()).crashing();
    for (at, key, value) in [(0, "a", "order 1"), (2, "b", "order 2"), (9, "a", "paid")] {
        send(&mut driver, at, key, value);
    }
    assert_eq!(driver.read("out"), []);
    driver.advance(ms(3));
    let found = driver.read("out");
    assert_eq!(found.len(), 1);
    assert_eq!((found[0].key_text(), found[0].value_text()), (Some("b"), Some("order 2")));
    assert_eq!(found[0].timestamp, Some(Timestamp(12)));
    assert_eq!(found[0].header_text(WINDOW_HEADER), Some("2/12"));
    // What is due comes before the record that is later.
    send(&mut driver, 20, "c", "order 3");
    send(&mut driver, 30, "c", "paid");
    assert_eq!(driver.read("out").len(), 1);
    send(&mut driver, 40, "c", "order 4");
    send(&mut driver, 49, "c", "paid");
    driver.advance(ms(100));
    assert_eq!(driver.read("out"), []);
}

#[test]
fn incomplete_matches_go_to_a_side_topic() {
    let t = Topology::new("t");
    t.stream("in", (utf8(), utf8()))
        .pattern(
            "pairs",
            |_| {
                let pairs = on("a").followed_by(on("b")).within(ms(10));
                pairs.most(3).after_match(AfterMatch::NoSkip)
            },
            utf8(),
            |found, out| out.text(&shown(&found, "ab")),
        )
        .timed_out_to("halves", |half, out| out.text(&shown(&half, "ab")))
        .to("out");
    assert!(
        t.explain()
            .to_string()
            .contains("\n      a.followed_by(b).within(10ms).after_match(NoSkip)\n"),
        "{}",
        t.explain()
    );
    let mut driver = TestDriver::new(t.build().unwrap());
    for at in 0..5 {
        send(&mut driver, at, "k", &format!("a{at}"));
    }
    let reasons = |driver: &mut TestDriver| {
        let halves = driver.read("halves").into_iter();
        let shown = halves.map(|half| {
            let reason = half.header_text(REASON_HEADER).unwrap().to_owned();
            (half.value_text().unwrap().to_owned(), half.timestamp.unwrap().0, reason)
        });
        shown.collect::<Vec<_>>()
    };
    let too_many = "too many partial matches for this key".to_owned();
    let expected = [("a0".to_owned(), 3, too_many.clone()), ("a1".to_owned(), 4, too_many)];
    assert_eq!(reasons(&mut driver), expected);
    driver.advance(ms(9));
    let late = "the match was not complete in time".to_owned();
    assert_eq!(
        reasons(&mut driver),
        [("a2".to_owned(), 12, late.clone()), ("a3".into(), 13, late)]
    );
    send(&mut driver, 13, "k", "b");
    assert_eq!(driver.read("out")[0].value_text(), Some("a4 b"));
    driver.advance(ms(100));
    assert_eq!(reasons(&mut driver), []);
    assert_eq!(driver.meters()[1].rejects, 4);
}

#[test]
fn a_long_match_keeps_its_beginning() {
    let ups = || on("up").times(1..).greedy().until(|it| it.value.starts_with("down"));
    let session = || on("login").followed_by(on("up").times(1..)).followed_by(on("down"));
    for (name, pattern) in [("ups", ups()), ("session", session())] {
        let t = Topology::new("t");
        t.stream("in", (utf8(), utf8()))
            .pattern(
                name,
                |_| pattern,
                utf8(),
                |found, out| {
                    out.text(&found.all("up").count().to_string());
                },
            )
            .timed_out_to("halves", |_, _| {})
            .to("out");
        let mut driver = TestDriver::new(t.build().unwrap());
        send(&mut driver, 0, "k", "login");
        (1..=1000).for_each(|at| send(&mut driver, at, "k", "up"));
        send(&mut driver, 1001, "k", "down");
        let found = driver.read("out");
        assert_eq!(found.iter().map(|it| it.value_text()).collect::<Vec<_>>(), [Some("1000")]);
        assert_eq!(driver.read("halves"), [], "{name}");
    }
}

#[test]
fn failing_timer_does_not_fire_again() {
    let t = Topology::new("t").on_fault(OnFault::DeadLetter("dead".into()));
    let pattern = on("a").without("b", |record| record.value == "b").within(ms(10));
    t.stream("in", (utf8(), utf8()))
        .pattern(
            "alone",
            |_| pattern,
            utf8(),
            |found, out| {
                assert!(found.last("a").unwrap().value != "a bad one", "it fails");
                out.text(found.last("a").unwrap().value);
            },
        )
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap());
    for (at, value) in [(0, "a bad one"), (1, "a good one")] {
        send(&mut driver, at, "k", value);
    }
    driver.advance(ms(100));
    assert_eq!(driver.read("out")[0].value_text(), Some("a good one"));
    let dead = driver.read("dead");
    assert_eq!((dead.len(), dead[0].key_text()), (1, Some("k")));
    send(&mut driver, 200, "k", "a better one");
    driver.advance(ms(100));
    assert_eq!(driver.read("out")[0].value_text(), Some("a better one"));
}

#[test]
fn stored_records_are_projected_and_limited() {
    let t = Topology::new("t").on_fault(OnFault::DeadLetter("dead".into()));
    let keep = on("a").keep(|record, out| out.text(&record.value[..2]));
    t.stream("in", (utf8(), utf8()))
        .pattern(
            "pairs",
            |_| keep.next(on("b")),
            utf8(),
            |found, out| {
                out.text(&shown(&found, "ab"));
            },
        )
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap());
    let long = "b".repeat(70_000);
    for value in ["a1 and more", &long, "b"] {
        send(&mut driver, 0, "k", value);
    }
    assert_eq!(driver.read("out")[0].value_text(), Some("a1 b"));
    let dead = driver.read("dead");
    assert!(dead[0].header_text(REASON_HEADER).unwrap().contains("too large to be kept"));
}

#[test]
fn invalid_patterns_are_rejected_with_their_source_location() {
    let error = |pattern: Text| {
        let t = Topology::new("t");
        t.stream("in", (utf8(), utf8())).pattern("p", |_| pattern, utf8(), |_, _| {}).to("out");
        match t.build() {
            Err(BuildError::Pattern { node, site, error }) => {
                assert_eq!((node.as_str(), site.file()), ("p", Some(file!())));
                Some(error)
            }
            other => other.map(|_| None).unwrap(),
        }
    };
    assert_eq!(error(on("a").times(1..)), None);
    assert_eq!(error(on("a").without("x", |_| true)), Some(PatternError::NoEnd));
    assert_eq!(error(on("a").times(1..).greedy()), Some(PatternError::NoEnd));
    assert_eq!(error(on("a").times(1..).greedy().until(|_| true)), None);
    assert_eq!(error(on("a").times(0)), Some(PatternError::Times));
    assert_eq!(error(on("a").times(0..=0)), Some(PatternError::Times));
    assert_eq!(error(one_of([])), Some(PatternError::Empty));
    assert_eq!(
        error(in_any_order("abcde".chars().map(|it| on(&it.to_string())))),
        Some(PatternError::AnyOrder)
    );
    assert_eq!(error(on("a").times(2000)), Some(PatternError::TooLarge));
    assert_eq!(error(on("a").times(900).times(900).times(900)), Some(PatternError::TooLarge));
    let after = AfterMatch::ToLast("b".into());
    assert_eq!(error(on("a").after_match(after)), Some(PatternError::NoStep("b".into())));
    assert_eq!(error(on("a").within(ms(1)).next(on("b"))), Some(PatternError::OfPart));
}
