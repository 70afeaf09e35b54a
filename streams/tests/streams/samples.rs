//! Compares the rows and timers of each operator with state with the samples of the releases.

use vltava_samples::Samples;
use vltava_streams::testing::{TestDriver, TestRecord};
use vltava_streams::{
    BoxedStream, Event, Excess, Timestamp, Topology, Utf8, expiring, hopping, k_means, linked,
    nullable, per_second, records, rules, sessions, sliding, step, tumbling, utf8, within, worker,
};

use crate::ms;

fn input(t: &Topology, topic: &str) -> BoxedStream<Utf8, Utf8> {
    t.stream(topic, (utf8(), utf8()))
}

/// Adds the state of a topology after a few records in the topics `a` and `b`.
fn add<T>(samples: &mut Samples, name: &str, define: impl FnOnce(&Topology) -> T) {
    let t = Topology::new("t");
    define(&t);
    let mut driver = TestDriver::new(t.build().unwrap());
    for (at, topic, value) in [(1001, "b", "k"), (1002, "a", "k"), (1003, "a", "y z")] {
        driver.send(topic, TestRecord::new("k", value).at(Timestamp(at)));
    }
    let rows = driver.changelog_rows();
    assert!(rows.iter().any(|(key, _)| key[0] != 0), "{name} has no state");
    for (key, value) in rows {
        samples.record(name, &key, Some(&value));
    }
}

#[test]
fn rows_of_keyed_operators_match_their_samples() {
    let mut samples = Samples::new("operators");
    let time = ms(1000);
    let s = &mut samples;
    let a = |t: &Topology| input(t, "a");
    add(s, "count", |t| a(t).count("s").to("out"));
    add(s, "expiring", |t| a(t).count(expiring("s", time)).to("out"));
    add(s, "expire-after", |t| {
        t.stream("a", (utf8(), nullable(utf8()))).expire_after("s", time).to("out")
    });
    add(s, "dedup", |t| a(t).dedup("s", time, |it, id| id.text(it.value)).to("out"));
    add(s, "silence", |t| a(t).silence("s", time).to("out"));
    add(s, "suppress", |t| a(t).suppress("s", time).to("out"));
    add(s, "rate-limit", |t| a(t).rate_limit("s", per_second(1), Excess::Drop).to("out"));
    add(s, "changes", |t| a(t).changes("s", (utf8(), utf8()), |_, _| {}).to("out"));
    add(s, "repartition", |t| a(t).repartition("r").count("s").to("out"));
    add(s, "worker", |t| a(t).call_keyed("s", worker("w"), (utf8(), utf8())).to("out"));
    add(s, "in-order", |t| {
        let timed = a(t).timed("time", time, |it| Ok(it.timestamp())).drop_rejects();
        timed.in_order("s").to("out")
    });
    add(s, "process", |t| {
        let processed = a(t).process("s", (utf8(), utf8()), utf8(), |event, _, work| {
            if let Event::Record(record) = event {
                work.state().text(record.value);
                work.wake_at(Timestamp(2000));
            }
        });
        processed.to("out")
    });
    add(s, "top", |t| {
        let ranked = a(t).top(
            "s",
            2,
            |record, id| {
                id.text(record.value);
                7
            },
            utf8(),
            |_, out| out.text("top"),
        );
        ranked.to("out")
    });
    add(s, "pattern", |t| {
        let any = step::<Utf8, Utf8>("x").times(3).within(time);
        a(t).pattern("s", |_| any, utf8(), |_, out| out.text("found")).to("out")
    });
    samples.check();
}

#[test]
fn rows_of_windows_match_their_samples() {
    let mut samples = Samples::new("windows");
    let time = ms(1000);
    let s = &mut samples;
    let a = |t: &Topology| input(t, "a");
    add(s, "tumbling", |t| a(t).window(tumbling(time)).count("s").to("out"));
    add(s, "hopping", |t| a(t).window(hopping(time, ms(500))).count("s").to("out"));
    add(s, "sliding", |t| a(t).window(sliding(time)).count("s").to("out"));
    add(s, "sessions", |t| a(t).window(sessions(time)).count("s").to("out"));
    add(s, "records", |t| {
        a(t).window(records(3)).aggregate("s", utf8(), |_, it, out| out.text(it.value)).to("out")
    });
    add(s, "top-items", |t| {
        a(t).window(tumbling(time)).top_items("s", 2, |it, items| items.add(it.value)).to("out")
    });
    add(s, "association-rules", |t| {
        let found = a(t).window(tumbling(time)).association_rules("s", rules(), |it, basket| {
            it.value.split(' ').for_each(|item| basket.add(item));
        });
        found.to("out")
    });
    for (name, clusters) in [("k-means", k_means(2)), ("linked", linked(1.0))] {
        add(s, name, |t| {
            a(t).clusters("s", clusters, ["x"], |it| [it.value.len() as f64]).to("out")
        });
    }
    samples.check();
}

#[test]
fn rows_of_joins_match_their_samples() {
    let mut samples = Samples::new("joins");
    let time = ms(1000);
    let text = (utf8(), utf8());
    let s = &mut samples;
    let a = |t: &Topology| input(t, "a");
    let rows = |t: &Topology, topic: &str| t.stream(topic, (utf8(), nullable(utf8())));
    add(s, "table", |t| {
        a(t).join(&t.table("b", text), utf8(), |_, _, out| out.text("x")).to("out")
    });
    add(s, "versioned-table", |t| {
        a(t).join(&t.versioned_table("b", text, time), utf8(), |_, _, out| out.text("x")).to("out")
    });
    add(s, "global-table", |t| {
        let table = t.global_table("b", text);
        a(t).join_global("s", &table, |it, key| key.text(it.key), utf8(), |_, _, out| out.text("x"))
            .to("out")
    });
    add(s, "streams", |t| {
        a(t).left_join_within("s", input(t, "b"), time, utf8(), |_, _, _, out| out.text("x"))
            .to("out")
    });
    add(s, "tables", |t| {
        rows(t, "a").join_table("s", rows(t, "b"), utf8(), |_, _, out| out.text("x")).to("out")
    });
    add(s, "foreign-key", |t| {
        let (left, right) = (rows(t, "a"), rows(t, "b"));
        left.join_foreign("s", right, |_, key| key.text("k"), utf8(), |_, _, out| out.text("x"))
            .to("out")
    });
    samples.check();
}

#[test]
fn chunks_of_joins_match_their_samples() {
    let mut samples = Samples::new("join-chunks");
    for (name, is_by_key) in [("shared", false), ("by-key", true)] {
        let window = within(ms(1000)).in_chunks(true, is_by_key);
        add(&mut samples, name, |t| {
            input(t, "a")
                .join_within("s", input(t, "b"), window, utf8(), |_, _, _, out| out.text("x"))
                .to("out")
        });
    }
    samples.check();
}
