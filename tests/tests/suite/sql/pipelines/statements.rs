//! Random statements, each with the same question for PostgreSQL.
//!
//! Every relation has the same columns, so any operator can follow any other: a unique text `id`, the texts
//! `k` and `j`, which come from the keys of the tables, and the numbers `n` and `m`. All but `id` can be
//! NULL.

use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;

pub(super) const STREAMS: [&str; 2] = ["orders", "payments"];
pub(super) const TABLES: [&str; 3] = ["customers", "accounts", "regions"];

const COLUMNS: &str = "a.id, a.k, a.j, a.n, a.m";

/// An item of `FROM`.
#[derive(Clone, Default)]
pub(super) struct Relation {
    pub(super) ours: String,
    /// For PostgreSQL, where it also has a column `_time`.
    pub(super) theirs: String,
    pub(super) is_table: bool,
    /// The column that is the key of a table, if one is.
    key: Option<&'static str>,
    /// Whether that is the key of a topic's records, and not one that the statement has computed.
    has_own_key: bool,
    /// Whether the timestamps of a stream are defined, and no record is late.
    has_time: bool,
}

pub(super) struct Generator<'a> {
    pub(super) random: &'a mut ChaCha8Rng,
    /// Whether streams take their time from the field `at`.
    pub(super) is_timed: bool,
    /// How many tables are read. In event time, a statement can read each only once.
    pub(super) tables: usize,
    /// The queries of `WITH`: ours and theirs.
    pub(super) with: Vec<(String, String)>,
}

/// A subquery over `a` and `b`, in which `{a}` and `{b}` stand for them. Its time is that of `a`.
fn select(columns: &str, rest: &str, a: &Relation, b: &Relation) -> Relation {
    let text = |time, a, b| {
        format!("(SELECT {columns}{time} FROM {})", rest.replace("{a}", a).replace("{b}", b))
    };
    let time = if a.has_time { ", a._time" } else { "" };
    let (ours, theirs) = (text("", &a.ours, &b.ours), text(time, &a.theirs, &b.theirs));
    Relation { ours, theirs, key: a.key.map(|_| "k"), ..a.clone() }
}

/// The same without a time.
fn select_untimed(columns: &str, rest: &str, a: &Relation, b: &Relation) -> Relation {
    select(columns, rest, &Relation { has_time: false, ..a.clone() }, b)
}

impl Generator<'_> {
    fn one_of<T: Copy>(&mut self, all: &[T]) -> T {
        *all.choose(self.random).expect("there is a choice")
    }

    /// A stream or a table, made by at most `depth` operators in a row.
    pub(super) fn relation(&mut self, depth: u32) -> Relation {
        if self.random.random() {
            self.stream(depth, false)
        } else {
            self.table(depth, false, false)
        }
    }

    /// A condition on the columns of an alias.
    fn condition(&mut self, alias: &str) -> String {
        #[rustfmt::skip]
        let conditions = [
            "@.n > 3", "@.m <= 2", "@.n < @.m + 4", "@.k <> 'k1'", "@.j IS NOT NULL", "@.j IN ('k0', 'k2', 'k3')",
            "(@.n IS NULL OR @.m > 1)", "NOT @.n BETWEEN 2 AND 4", "@.k IS DISTINCT FROM @.j",
        ];
        self.one_of(&conditions).replace('@', alias)
    }

    /// A clause with a condition, or nothing.
    fn maybe(&mut self, word: &str, aliases: &[&str]) -> String {
        let alias = self.one_of(aliases);
        if self.random.random_ratio(1, 3) {
            format!(" {word} {}", self.condition(alias))
        } else {
            String::new()
        }
    }

    /// Filters and reshapes. It keeps `id`, and the key of a table.
    fn reshape(&mut self, a: &Relation) -> Relation {
        let k = a.key.unwrap_or_else(|| self.one_of(&["k", "k", "j"]));
        let j =
            self.one_of(&["a.j", "a.k", "coalesce(a.j, a.k)", "CASE WHEN a.m > 1 THEN a.j END"]);
        let n = self.one_of(&["a.n", "a.n + a.m", "a.n * 1.5", "coalesce(a.n, 0)", "-a.m"]);
        let columns = format!("a.id, a.{k} AS k, {j} AS j, {n} AS n, a.m");
        let mut relation =
            select(&columns, &format!("{{a}} a{}", self.maybe("WHERE", &["a"])), a, a);
        if self.random.random_ratio(1, 3) {
            let name = format!("w{}", self.with.len());
            self.with.push((
                format!("{name} AS {}", relation.ours),
                format!("{name} AS {}", relation.theirs),
            ));
            (relation.ours, relation.theirs) = (name.clone(), name);
        }
        relation
    }

    fn aggregates(&mut self, is_over_table: bool) -> String {
        #[rustfmt::skip]
        let all = [
            "count(*)", "count(a.n)", "sum(a.n)", "sum(a.m)", "round(avg(a.n), 3)", "count(DISTINCT a.j)",
            "sum(DISTINCT a.m)", "count(*) FILTER (WHERE a.m > 1)", "sum(a.n) - count(a.k)", "min(a.n)", "max(a.m)",
        ];
        let all = &all[..all.len() - if is_over_table { 2 } else { 0 }];
        format!("{} AS n, {} AS m", self.one_of(all), self.one_of(all))
    }

    fn having(&mut self) -> &'static str {
        self.one_of(&[
            "",
            "",
            " HAVING count(*) > 1",
            " HAVING count(*) < 4",
            " HAVING sum(a.n) > 5",
        ])
    }

    fn stream(&mut self, depth: u32, needs_time: bool) -> Relation {
        let Some(below) = depth.checked_sub(1) else {
            let topic = self.one_of(&STREAMS).to_owned();
            let ours = if self.is_timed { format!("TIMED({topic}, at)") } else { topic.clone() };
            return Relation { ours, theirs: topic, has_time: true, ..Relation::default() };
        };
        let other = self.random.random_range(0..=below);
        match self.random.random_range(0..if needs_time { 7 } else { 10 }) {
            0 => {
                let a = self.stream(below, needs_time);
                self.reshape(&a)
            }
            1 => self.unnest(),
            2 => {
                let (a, b) = (self.stream(below, needs_time), self.stream(other, needs_time));
                self.union(a, b)
            }
            3 | 4 => {
                let a = self.stream(below, needs_time);
                self.lookup(&a, other)
            }
            5 | 6 => {
                let a = self.stream(below, true);
                self.windows(&a, !needs_time)
            }
            7 => {
                let a = self.stream(below, false);
                self.distinct(&a)
            }
            _ => {
                let (a, b) = (self.stream(below, true), self.stream(other, true));
                self.interval(&a, &b)
            }
        }
    }

    fn unnest(&mut self) -> Relation {
        let a = self.stream(0, true);
        let join =
            self.one_of(&[", UNNEST(a.items) AS i", " LEFT JOIN UNNEST(a.items) AS i ON true"]);
        let rest = format!("{{a}} a{join}{}", self.maybe("WHERE", &["a", "i"]));
        select("a.id || coalesce(i.id, '') AS id, i.k, a.j, i.n, a.m", &rest, &a, &a)
    }

    fn union(&mut self, a: Relation, b: Relation) -> Relation {
        let has_time = a.has_time && b.has_time;
        let [a, b] = [(a, "l"), (b, "r")].map(|(side, mark)| {
            let side = Relation { has_time, ..side };
            let rest = format!("{{a}} a{}", self.maybe("WHERE", &["a"]));
            select(&format!("'{mark}' || a.id AS id, a.k, a.j, a.n, a.m"), &rest, &side, &side)
        });
        let unite = |a: &str, b: &str| format!("{} UNION ALL {}", &a[..a.len() - 1], &b[1..]);
        Relation { ours: unite(&a.ours, &b.ours), theirs: unite(&a.theirs, &b.theirs), ..a }
    }

    fn distinct(&mut self, a: &Relation) -> Relation {
        let columns = self.one_of(&[
            "DISTINCT coalesce(a.k, '-') || coalesce(a.j, '-') AS id, a.k, a.j, 1 AS n, 2 AS m",
            "DISTINCT ON (a.k) coalesce(a.k, '-') AS id, a.k, a.k AS j, 4 AS n, 1 AS m",
        ]);
        select_untimed(columns, "{a} a", a, a)
    }

    /// The columns of a join. Its `k` is that of the left side.
    fn joined(&mut self, k: &str) -> String {
        let j = self.one_of(&["a.j", "b.j", "b.k"]);
        let n = self.one_of(&["b.n", "a.n + b.n", "coalesce(b.n, a.n)"]);
        let m = self.one_of(&["a.m", "b.m"]);
        format!(
            "coalesce(a.id, '') || '/' || coalesce(b.id, '') AS id, a.{k} AS k, {j} AS j, {n} AS n, {m} AS m"
        )
    }

    fn lookup(&mut self, a: &Relation, depth: u32) -> Relation {
        if self.is_timed && self.tables == TABLES.len() {
            return self.reshape(a);
        }
        let b = self.table(depth, true, false);
        let key = b.key.filter(|_| self.random.random_ratio(3, 4)).unwrap_or("j");
        let join =
            self.one_of(&["{a} a JOIN {b} b", "{a} a LEFT JOIN {b} b", "{b} b RIGHT JOIN {a} a"]);
        let own = self.one_of(&["k", "j"]);
        let and = self.maybe("AND", &["a", "b"]);
        let rest = format!("{join} ON a.{own} = b.{key}{and}{}", self.maybe("WHERE", &["a", "b"]));
        select(&self.joined("k"), &rest, a, &b)
    }

    fn interval(&mut self, a: &Relation, b: &Relation) -> Relation {
        let join = self.one_of(&["JOIN", "JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"]);
        let on = self.one_of(&["a.k = b.k", "a.j = b.k", "a.k = b.k AND a.m = b.m", "a.m = b.m"]);
        let (before, after) = (self.one_of(&[0, 2, 5]), self.one_of(&[0, 3, 10]));
        let and = if join == "JOIN" { self.maybe("AND", &["a", "b"]) } else { String::new() };
        let rest = format!(
            "{{a}} a {join} {{b}} b ON {on} AND b._time BETWEEN a._time - INTERVAL '{before} seconds' \
             AND a._time + INTERVAL '{after} seconds'{and}{}",
            self.maybe("WHERE", &["a", "b"])
        );
        select_untimed(&self.joined("k"), &rest, a, b)
    }

    fn windows(&mut self, a: &Relation, has_sessions: bool) -> Relation {
        let (group, k) = self.one_of(&[(", a.k", "a.k"), (", a.j", "a.j"), ("", "'k0'::text")]);
        let (slide, size) = self.one_of(&[(5, 5), (10, 10), (5, 10), (3, 7)]);
        let [slide_text, size_text] = [slide, size].map(|it| format!("INTERVAL '{it} seconds'"));
        let is_session = has_sessions && self.random.random_ratio(1, 4);
        let (ours, theirs) = if is_session {
            let by = format!("PARTITION BY {k} ORDER BY a._time");
            let theirs = format!(
                "(SELECT a.*, max(a.first) OVER ({by}) AS window_start FROM (SELECT a.*, CASE WHEN a._time - \
                 lag(a._time) OVER ({by}) <= INTERVAL '2.5 seconds' THEN NULL ELSE a._time END AS first FROM {} a) a)",
                a.theirs
            );
            (format!("SESSION({}, _time, INTERVAL '2.5 seconds')", a.ours), theirs)
        } else {
            let theirs = format!(
                "(SELECT a.*, window_start FROM {} a, generate_series(0, 3) AS back, LATERAL (SELECT \
                 date_bin({slide_text}, a._time, 'epoch') - back * {slide_text} AS window_start) w \
                 WHERE a._time < window_start + {size_text})",
                a.theirs
            );
            let call = if slide == size { "TUMBLE({a}, _time" } else { "HOP({a}, _time, {slide}" };
            (
                format!(
                    "{}, {size_text})",
                    call.replace("{slide}", &slide_text).replace("{a}", &a.ours)
                ),
                theirs,
            )
        };
        let columns = format!(
            "coalesce({k}, '-') || (extract(epoch FROM window_start) * 1000)::bigint::text AS id, {k} AS k, \
             {k} AS j, {}",
            self.aggregates(false)
        );
        // A filter before sessions would have to move into their subquery.
        let filter = if is_session { String::new() } else { self.maybe("WHERE", &["a"]) };
        let rest = format!("{{a}} a{filter} GROUP BY window_start{group}{}", self.having());
        let input = Relation { ours, theirs, ..Relation::default() };
        let mut relation = select(&columns, &rest, &input, &input);
        let time =
            format!("(SELECT window_start + {size_text} - INTERVAL '1 millisecond' AS _time, ");
        relation.theirs = relation.theirs.replacen("(SELECT ", &time, 1);
        Relation { has_time: !is_session, ..relation }
    }

    /// With `is_static`, it does not change after the first record of a stream.
    fn table(&mut self, depth: u32, is_static: bool, needs_key: bool) -> Relation {
        let Some(below) = depth.checked_sub(1) else {
            let topic =
                if self.is_timed { TABLES[self.tables] } else { self.one_of(&TABLES) }.to_owned();
            self.tables += 1;
            let ours = format!("TABLE({topic})");
            let key = Some("_key");
            return Relation {
                ours,
                theirs: topic,
                is_table: true,
                has_own_key: true,
                key,
                ..Relation::default()
            };
        };
        // A join of tables cannot share a task with a stream in event time.
        let kind = self.random.random_range(0..if self.is_timed { 5 } else { 8 });
        let is_over_stream = kind < 4 && !is_static && self.random.random_ratio(2, 3);
        let a = if is_over_stream {
            self.stream(below, false)
        } else {
            self.table(below, is_static, needs_key && kind >= 4)
        };
        match kind {
            0..3 => self.group(&a, needs_key),
            3 => self.top(&a, needs_key),
            4 => self.reshape(&a),
            _ => {
                let depth = self.random.random_range(0..=below);
                let b = self.table(depth, is_static, true);
                self.join_tables(&a, &b, needs_key)
            }
        }
    }

    fn group(&mut self, a: &Relation, needs_key: bool) -> Relation {
        // A table cannot have a row whose only key is NULL, or a row without any record.
        let one = self.one_of(&["coalesce(a.k, 'k9')", "coalesce(a.j, 'k9')"]);
        let (columns, by, key) = match self.random.random_range(0..if needs_key { 1 } else { 5 }) {
            0..2 => (
                format!("{one} AS id, {one} AS k, {one} AS j"),
                format!(" GROUP BY {one}"),
                Some("k"),
            ),
            2..4 => {
                let columns =
                    "coalesce(a.k, '-') || coalesce(lower(a.j), '-') AS id, a.k, lower(a.j) AS j";
                (columns.to_owned(), " GROUP BY a.k, lower(a.j)".to_owned(), None)
            }
            _ => (
                "'all'::text AS id, 'k0'::text AS k, 'k1'::text AS j".to_owned(),
                String::new(),
                None,
            ),
        };
        let having = if by.is_empty() { " HAVING count(*) > 0" } else { self.having() };
        let rest = format!("{{a}} a{}{by}{having}", self.maybe("WHERE", &["a"]));
        let columns = format!("{columns}, {}", self.aggregates(a.is_table));
        Relation {
            is_table: true,
            has_own_key: false,
            key,
            ..select_untimed(&columns, &rest, a, a)
        }
    }

    fn top(&mut self, a: &Relation, needs_key: bool) -> Relation {
        let order =
            self.one_of(&["a.n DESC", "a.n", "a.m NULLS FIRST, a.n DESC NULLS LAST", "a.j DESC"]);
        let places = if needs_key { 1 } else { self.random.random_range(1..4) };
        if !needs_key && self.random.random_ratio(1, 4) {
            let first = select_untimed(
                COLUMNS,
                &format!("{{a}} a ORDER BY {order}, a.id LIMIT {places}"),
                a,
                a,
            );
            return Relation { is_table: true, has_own_key: false, key: None, ..first };
        }
        let k = self.one_of(&["coalesce(a.k, 'k9')", "coalesce(a.j, 'k9')"]);
        let columns = format!(
            "a.id, {k} AS k, a.j, a.n, row_number() OVER (PARTITION BY {k} ORDER BY {order}, a.id) AS m"
        );
        let ranked =
            select_untimed(&columns, &format!("{{a}} a{}", self.maybe("WHERE", &["a"])), a, a);
        let first = select(COLUMNS, &format!("{{a}} a WHERE a.m <= {places}"), &ranked, a);
        Relation { is_table: true, has_own_key: false, key: (places == 1).then_some("k"), ..first }
    }

    fn join_tables(&mut self, a: &Relation, b: &Relation, needs_key: bool) -> Relation {
        let key = b.key.expect("it was asked for");
        let own = a.key.filter(|_| self.random.random()).unwrap_or("j");
        let is_full = own != "j"
            && a.has_own_key == b.has_own_key
            && !needs_key
            && self.random.random_ratio(1, 3);
        let joins = ["{a} a JOIN {b} b", "{a} a LEFT JOIN {b} b", "{b} b RIGHT JOIN {a} a"];
        let join = if is_full { "{a} a FULL JOIN {b} b" } else { self.one_of(&joins) };
        let and = if is_full { String::new() } else { self.maybe("AND", &["a", "b"]) };
        let rest = format!("{join} ON a.{own} = b.{key}{and}{}", self.maybe("WHERE", &["a", "b"]));
        let joined = select(&self.joined(a.key.unwrap_or("k")), &rest, a, b);
        Relation { key: joined.key.filter(|_| !is_full), ..joined }
    }
}
