//! The same topologies as in `StreamsReference.java`.

use std::time::Duration;

use vltava_streams::{
    Buffer, Nullable, OnFault, Record, Topology, Utf8, hopping, nullable, sessions, sliding,
    tumbling, utf8, within,
};

pub(super) const NAMES: &[&str] = &[
    "count",
    "aggregate",
    "reduce",
    "cogroup",
    "group_by",
    "flat_map",
    "merge",
    "suppress",
    "tumbling",
    "closed_tumbling",
    "suppressed_tumbling",
    "hopping",
    "closed_hopping",
    "sliding",
    "closed_sliding",
    "sessions",
    "closed_sessions",
    "join_within",
    "left_join_within",
    "outer_join_within",
    "join",
    "left_join",
    "join_kept",
    "join_versioned",
    "left_join_versioned",
    "join_global",
    "left_join_global",
    "join_table",
    "left_join_table",
    "outer_join_table",
    "join_foreign",
    "left_join_foreign",
];

/// The grace of all windows.
pub(super) const LATE: Duration = Duration::from_millis(10);
/// The gap of sessions.
pub(super) const GAP: Duration = Duration::from_millis(10);
/// The history of a versioned table.
pub(super) const HISTORY: Duration = Duration::from_millis(15);
const SIZE: Duration = Duration::from_millis(20);

type Text = Nullable<Utf8>;

pub(super) fn topology(name: &str) -> Topology {
    let t = Topology::new("t").on_fault(OnFault::DeadLetter("failed".into()));
    let is_one = |names: &[&str]| names.iter().any(|it| name.ends_with(it));
    if is_one(&["tumbling", "hopping", "sliding"]) {
        windowed(&t, name);
    } else if is_one(&["sessions"]) {
        in_sessions(&t, name);
    } else if is_one(&["join_within"]) {
        join_streams(&t, name);
    } else if is_one(&["join_table", "join_foreign"]) {
        join_tables(&t, name);
    } else if name.contains("join") {
        look_up(&t, name);
    } else {
        aggregated(&t, name);
    }
    t
}

/// The key that is the first letter of a value, if there is one.
pub(super) fn named(value: &str) -> Option<&str> {
    (!value.starts_with('x')).then(|| &value[..1])
}

fn append(before: Option<&str>, value: &str, out: &mut Buffer) {
    write!(out, "{}{value}", before.unwrap_or_default());
}

/// Appends text, but writes nothing if the result would be too long.
fn append_some(before: Option<&str>, value: &str, out: &mut Buffer) {
    if before.map_or(0, str::len) + value.len() <= 12 {
        append(before, value, out);
    }
}

fn pair(left: Option<&str>, right: Option<&str>, out: &mut Buffer) {
    write!(out, "{}+{}", left.unwrap_or("null"), right.unwrap_or("null"));
}

fn aggregated(t: &Topology, name: &str) {
    let text = nullable(utf8());
    let join = |before: Option<&str>, record: Record<'_, Utf8, Utf8>, out: &mut Buffer| {
        append(before, record.value, out);
    };
    let input = || t.stream("in", (utf8(), utf8()));
    match name {
        "count" => input()
            .count("kept")
            .map_values(utf8(), |count, out| out.text(&count.value.to_string()))
            .to("out"),
        "aggregate" => input()
            .aggregate("kept", text, |before, record, out| {
                append_some(before.flatten(), record.value, out);
            })
            .to("out"),
        "reduce" => t
            .stream("in", (utf8(), text))
            .filter(|record| record.value.is_some())
            .reduce("kept", |before, record, out| {
                append_some(before, record.value.unwrap_or_default(), out);
            })
            .to("out"),
        "cogroup" => input()
            .cogroup(
                "kept",
                t.stream("other", (utf8(), utf8())),
                utf8(),
                join,
                |before, record, out| {
                    append(before, &format!("!{}", record.value), out);
                },
            )
            .to("out"),
        "group_by" => t
            .stream("in", (text, utf8()))
            .group_by("by", utf8(), |record, key| {
                if let Some(name) = named(record.value) {
                    key.text(name);
                }
            })
            .aggregate("kept", utf8(), join)
            .to("out"),
        "flat_map" => input()
            .flat_map((text, utf8()), |record, out| {
                out.emit(Some(record.key.as_bytes()), Some(record.value.as_bytes()));
                out.emit(named(record.value).map(str::as_bytes), Some(record.key.as_bytes()));
            })
            .filter(|record| record.key.is_some())
            .repartition("by")
            .aggregate("kept", utf8(), |before, record, out| append(before, record.value, out))
            .to("out"),
        "merge" => {
            let input = t.stream("in", (text, text));
            let (some, rest) = input.branch(|record| record.value.and_then(named).is_some());
            some.map_values(text, |record, out| {
                _ = record.value.and_then(named).map(|name| out.text(name));
            })
            .merge(rest)
            .merge(t.stream("other", (text, text)))
            .to("out")
        }
        _ => t
            .stream("in", (utf8(), text))
            .filter(|record| record.value.is_some())
            .suppress("kept", Duration::from_millis(10))
            .to("out"),
    };
}

fn windowed(t: &Topology, name: &str) {
    let emits_updates = !name.starts_with("closed") && !name.starts_with("suppressed");
    if name.ends_with("sliding") {
        let windows = t.stream("in", (utf8(), utf8())).window(sliding(SIZE).grace(LATE));
        let windows = if emits_updates { windows.emit_updates() } else { windows };
        let join = |before: Option<&str>, record: Record<'_, Utf8, Utf8>, out: &mut Buffer| {
            append(before, record.value, out);
        };
        windows.aggregate("kept", utf8(), join).to("out");
        return;
    }
    let hopping = hopping(SIZE, Duration::from_millis(7));
    let windows = if name.ends_with("hopping") { hopping } else { tumbling(SIZE) };
    let windows = t.stream("in", (utf8(), nullable(utf8()))).window(windows.grace(LATE));
    let windows = if emits_updates { windows.emit_updates() } else { windows };
    let join = |before: Option<&str>, record: Record<'_, Utf8, Text>, out: &mut Buffer| {
        append(before, record.value.unwrap_or("null"), out);
    };
    windows.aggregate("kept", utf8(), join).to("out");
}

fn in_sessions(t: &Topology, name: &str) {
    let input = t.stream("in", (utf8(), nullable(utf8())));
    let windows = input.window(sessions(GAP).grace(LATE));
    let windows = if name == "sessions" { windows.emit_updates() } else { windows };
    windows
        .aggregate(
            "kept",
            nullable(utf8()),
            |before, record, out| append(before.flatten(), record.value.unwrap_or("null"), out),
            |one, other, out| append(one, other.unwrap_or_default(), out),
        )
        .to("out");
}

/// How much older and how much newer the matches of a record in the left stream may be.
pub(super) fn reach(name: &str) -> (Duration, Duration) {
    let (short, long) = (Duration::from_millis(5), Duration::from_millis(15));
    match name {
        "join_within" => (long, long),
        "left_join_within" => (long, short),
        _ => (short, long),
    }
}

fn join_streams(t: &Topology, name: &str) {
    let text = nullable(utf8());
    let (left, right) = (t.stream("in", (text, text)), t.stream("other", (text, text)));
    let (older, newer) = reach(name);
    let window = within(older).after(newer).grace(LATE);
    match name {
        "join_within" => {
            left.join_within("kept", right, window, text, |_, l, r, out| pair(l, r, out))
        }
        "left_join_within" => left.left_join_within("kept", right, window, text, |_, l, r, out| {
            pair(l, r.flatten(), out);
        }),
        _ => left.outer_join_within("kept", right, window, text, |_, l, r, out| {
            pair(l.flatten(), r.flatten(), out);
        }),
    }
    .to("out");
}

fn join_tables(t: &Topology, name: &str) {
    let text = nullable(utf8());
    let (left, right) = (t.stream("in", (utf8(), text)), t.stream("other", (utf8(), text)));
    let (needs_left, needs_right) = (!name.starts_with("outer"), name.starts_with("join"));
    let write = move |left: Option<&str>, right: Option<&str>, out: &mut Buffer| {
        let is_enough = (left.is_some() || !needs_left) && (right.is_some() || !needs_right);
        if is_enough && left.or(right).is_some() {
            pair(left, right, out);
        }
    };
    if name.ends_with("table") {
        left.join_table("kept", right, text, move |left, right, out| {
            write(left.flatten(), right.flatten(), out);
        })
        .to("out");
        return;
    }
    let reference = |record: Record<'_, Utf8, Text>, key: &mut Buffer| {
        let value: Option<&str> = record.value;
        _ = value.and_then(named).map(|name| key.text(name));
    };
    left.join_foreign("kept", right, reference, text, move |left, right, out| {
        write(left, right.flatten(), out);
    })
    .to("out");
}

fn look_up(t: &Topology, name: &str) {
    let text = nullable(utf8());
    let input = t.stream("in", (text, utf8()));
    let is_left = name.starts_with("left");
    if name.ends_with("global") {
        let reference = |record: Record<'_, Text, Utf8>, key: &mut Buffer| {
            let value: &str = record.value;
            _ = named(value).map(|name| key.text(name));
        };
        let table = t.global_table("other", (utf8(), utf8()));
        input
            .join_global("kept", &table, reference, utf8(), move |record, row, out| {
                if is_left || row.is_some() {
                    pair(Some(record.value), row, out);
                }
            })
            .to("out");
        return;
    }
    let table = match name {
        "join_versioned" | "left_join_versioned" => {
            t.versioned_table("other", (text, utf8()), HISTORY)
        }
        "join_kept" => {
            let other = t.stream("other", (text, text));
            let marked = other.map_values(text, |row, out| {
                if let Some(value) = row.value {
                    write!(out, "{value}!");
                }
            });
            let table = marked.into_table("table");
            input
                .join(&table, utf8(), |record, row, out| pair(Some(record.value), row, out))
                .to("out");
            return;
        }
        _ => t.table("other", (text, utf8())),
    };
    if is_left {
        input.left_join(&table, utf8(), |it, row, out| pair(Some(it.value), row, out)).to("out");
    } else {
        input.join(&table, utf8(), |it, row, out| pair(Some(it.value), Some(row), out)).to("out");
    }
}
