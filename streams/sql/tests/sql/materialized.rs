//! The plans of materialized views: their state, their partitions, and their subtotals.

use std::collections::BTreeMap;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::{PartitionIndex, TopicName};
use vltava_protocol::record::compression::Codec;
use vltava_samples::Samples;
use vltava_sql::run::Mode;
use vltava_sql::{Choices, Plan, SqlError, TopicSize, parse};
use vltava_streams::testing::{Stepper, TestRecord};
use vltava_streams::weighted::{is_weighted, plant};
use vltava_streams::{OperatorKind, REASON_HEADER};

use crate::support::{Cluster, LIMITS, batch, values};

const BY_ZONE: &str = "SELECT zone, count(*) AS n, sum(amount) AS total, max(amount) AS most \
    FROM orders o JOIN regions r ON o.region = r.id GROUP BY zone";

/// Two streams with four partitions, and a table.
fn cluster() -> Cluster {
    let mut cluster = Cluster { has_third_dialect: true, ..Cluster::default() };
    cluster.create("orders").partitions = 4;
    cluster.create("refunds").partitions = 4;
    cluster.declare("CREATE TABLE regions (id int PRIMARY KEY, zone text)");
    cluster
}

fn bind(cluster: &Cluster, text: &str) -> Result<Plan, SqlError> {
    Ok(cluster.plan(&parse(text)?[0])?.unwrap())
}

/// `rest` follows the name of the view.
fn view(cluster: &Cluster, rest: &str) -> Plan {
    let text = format!("CREATE MATERIALIZED VIEW v {rest}");
    bind(cluster, &text).unwrap_or_else(|error| panic!("{}", error.render(&text)))
}

fn has_subtotals(plan: &Plan) -> bool {
    plan.stores.iter().any(|store| store.name.ends_with(".subtotals"))
}

fn shuffles(plan: &Plan) -> usize {
    plan.stores.iter().filter(|store| store.shape == "weighted repartition").count()
}

/// A view that follows the first partitions of its inputs.
struct Running {
    stepper: Stepper,
    ends: BTreeMap<String, i64>,
    rows: BTreeMap<String, String>,
    /// The number of records that it has written to its topic.
    writes: usize,
    reasons: Vec<String>,
    /// The records of its shuffles.
    shuffled: Vec<Vec<u8>>,
}

impl Running {
    fn new(cluster: &Cluster, plan: &Plan) -> Self {
        let counts = cluster.topics.iter().map(|(name, it)| (name.clone(), it.partitions));
        let program = plan.topology("v", None).build().unwrap();
        let stepper = Stepper::new(program, &counts.collect(), 1).unwrap();
        let (ends, rows, writes, reasons, shuffled) = Default::default();
        Self { stepper, ends, rows, writes, reasons, shuffled }
    }

    /// Processes one batch of keys and values, and then restarts all tasks. Returns the rows in order.
    fn write(&mut self, topic: &str, records: &[(&str, &str)]) -> Vec<&str> {
        self.feed(topic, records);
        self.stepper.end_input();
        while self.step() {}
        self.stepper.fail_over();
        self.rows.values().map(String::as_str).collect()
    }

    fn feed(&mut self, topic: &str, records: &[(&str, &str)]) {
        let records: Vec<_> = records.iter().map(|it| TestRecord::new(it.0, it.1)).collect();
        let end = self.ends.entry(topic.to_owned()).or_default();
        let batch = batch(*end, Codec::None, &records);
        self.stepper.feed(&TopicName::new(topic), PartitionIndex(0), batch);
        *end += records.len() as i64;
    }

    /// Returns whether there may be more to do.
    fn step(&mut self) -> bool {
        let Self { stepper, rows, writes, reasons, shuffled, .. } = self;
        let has_more = stepper.step(&mut |topic, _, record| {
            if topic == "v" {
                let key = record.key_text().unwrap().to_owned();
                match record.value_text() {
                    Some(row) => rows.insert(key, row.to_owned()),
                    None => rows.remove(&key),
                };
                *writes += 1;
            } else if is_weighted(topic) {
                shuffled.extend(record.value);
            } else {
                reasons.extend(record.header_text(REASON_HEADER).map(str::to_owned));
            }
        });
        has_more.unwrap()
    }

    fn write_orders(&mut self, topic: &str, numbers: std::ops::Range<u32>) {
        let order = |it| format!(r#"{{"region":{},"amount":{it}}}"#, it % 5);
        let orders: Vec<_> = numbers.map(order).collect();
        self.write(topic, &orders.iter().map(|it| ("", it.as_str())).collect::<Vec<_>>());
    }

    fn stored_rows(&self) -> usize {
        self.stepper.row_counts().values().sum()
    }
}

#[test]
pub(crate) fn state_grows_with_the_records_only_if_a_note_says_so() {
    let both = "(SELECT region, amount FROM orders UNION ALL SELECT region, amount FROM refunds) u";
    let extremes = "count(*) AS n, sum(amount) AS total, min(amount) AS least, max(amount) AS most";
    for (query, grows) in [
        (format!("SELECT region, {extremes} FROM orders GROUP BY region"), false),
        (format!("SELECT {extremes} FROM {both}"), false),
        (BY_ZONE.to_owned(), false),
        (BY_ZONE.replace("JOIN", "LEFT JOIN"), true),
        (BY_ZONE.replace("GROUP BY", "WHERE amount > r.id GROUP BY"), true),
        ("SELECT count(DISTINCT amount) AS n FROM orders".to_owned(), true),
        ("SELECT amount FROM orders ORDER BY amount LIMIT 3".to_owned(), true),
        ("SELECT region FROM orders".to_owned(), true),
    ] {
        let cluster = cluster();
        let plan = view(&cluster, &format!("AS {query}"));
        let mut running = Running::new(&cluster, &plan);
        if query.contains("regions") {
            running.write("regions", &[("1", r#"{"id":1,"zone":"a"}"#)]);
        }
        running.write_orders("orders", 0..20);
        let before = running.stored_rows();
        running.write_orders("orders", 20..200);
        assert!(before > 0, "{query}");
        assert_eq!(running.stored_rows() > before, grows, "{query}");
        assert_eq!(
            plan.notes()[0].contains("can grow with each record of orders"),
            grows,
            "{query}"
        );
    }
}

/// Writes random rows to a table, and compares the view with a model. The inputs have been read after
/// `filling` of 30 batches. Returns the number of groups, and of the view's records.
fn fill_and_change(seed: u64, filling: usize) -> (usize, usize) {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let mut cluster = cluster();
    cluster.declare("CREATE TABLE items (id int PRIMARY KEY, kind text, price int)");
    let query = "SELECT kind, count(*) AS n, percentile_disc(0.5) WITHIN GROUP (ORDER BY price) AS middle \
        FROM items GROUP BY kind";
    let width = random.random_range(1..=3);
    let plan = view(&cluster, &format!("WITH (partitions = {width}) AS {query}"));
    let mut running = Running::new(&cluster, &plan);
    running.stepper.set_page_rows(random.random_range(2..=4));
    let mut items = BTreeMap::new();
    for number in 1..=30 {
        for _ in 0..5 {
            let [id, length, price] = [60, 20, 100].map(|end| random.random_range(0..end));
            let kind = "k".repeat(length);
            let row = format!(r#"{{"id":{id},"kind":"{kind}","price":{price}}}"#);
            running.feed("items", &[(&id.to_string(), &row)]);
            items.insert(id, (kind, price));
        }
        // Later changes and restarts meet a pass that has emitted only some groups.
        let steps = if number <= filling { usize::MAX } else { random.random_range(0..6) };
        _ = (0..steps).all(|_| running.step());
        running.stepper.fail_over();
        if number == filling {
            running.stepper.end_input();
        }
    }
    while running.step() {}
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (kind, price) in items.into_values() {
        groups.entry(kind).or_default().push(price);
    }
    let expected = groups.iter_mut().map(|(kind, prices)| {
        prices.sort_unstable();
        let (count, middle) = (prices.len(), prices[(prices.len() - 1) / 2]);
        format!(r#"{{"kind":"{kind}","n":{count},"middle":{middle}}}"#)
    });
    assert_eq!(running.rows.into_values().collect::<Vec<_>>(), expected.collect::<Vec<_>>());
    (groups.len(), running.writes)
}

#[test]
fn view_that_is_filled_writes_each_group_once() {
    for seed in 0..3 {
        let (groups, writes) = fill_and_change(seed, 30);
        assert_eq!(writes, groups, "seed {seed}");
        fill_and_change(seed, 20);
    }
}

#[test]
fn pipeline_reads_a_view_before_the_stream_that_looks_it_up() {
    let mut cluster = cluster();
    let counts = view(&cluster, "AS SELECT zone, count(*) AS n FROM regions GROUP BY zone");
    cluster.declare(&counts.declaration().unwrap().to_string());
    cluster.create("v").partitions = 4;
    for (table, is_first) in [("v", true), ("TABLE(v)", true), ("TABLE(refunds)", false)] {
        let text = format!(
            "CREATE PIPELINE p AS INSERT INTO p SELECT t.n FROM orders o JOIN {table} t ON o._key = t._key"
        );
        let plan = bind(&cluster, &text).unwrap();
        assert_eq!(plan.reads.iter().any(|read| read.is_read_first), is_first, "{table}");
    }
}

#[test]
fn remedy_for_growth_removes_its_note() {
    let notes = |orders: &str| {
        let query =
            format!("AS SELECT o.amount FROM {orders} o LEFT JOIN regions r ON o.region = r.id");
        view(&cluster(), &query).notes()
    };
    let [growth, retention] = &notes("orders")[..] else { panic!("{:?}", notes("orders")) };
    let remedy = &growth[growth.find("(SELECT").unwrap()..growth.find(" instead").unwrap()];
    assert_eq!(notes(remedy), std::slice::from_ref(retention));
    assert_eq!(view(&cluster(), "AS SELECT zone FROM regions").notes(), [""; 0]);
}

#[test]
fn least_value_after_an_outer_join_is_retracted() {
    let least = || {
        let cluster = cluster();
        let join = "orders o LEFT JOIN refunds r ON o.region = r.region";
        let plan = view(
            &cluster,
            &format!("AS SELECT min(coalesce(r.amount, -o.amount)) AS n FROM {join}"),
        );
        let mut running = Running::new(&cluster, &plan);
        running.write_orders("orders", 1..3);
        running.write("refunds", &[("", r#"{"region":2,"amount":5}"#)]).concat()
    };
    assert_eq!(least(), r#"{"n":-1}"#);
    plant(Some("rows only grow after an outer join"));
    let planted = std::panic::catch_unwind(least);
    plant(None);
    assert_ne!(planted.ok().as_deref(), Some(r#"{"n":-1}"#));
}

#[test]
fn rejected_record_is_in_no_partial() {
    // The second branch fails after the first one has added the record.
    let cluster = cluster();
    let both = "SELECT 1 AS x FROM orders UNION ALL SELECT 0 % (amount % 2) FROM orders";
    let plan = view(&cluster, &format!("AS SELECT sum(x) AS n FROM ({both}) u"));
    let mut running = Running::new(&cluster, &plan);
    running.write_orders("orders", 0..200);
    running.write_orders("orders", 200..400);
    assert_eq!(running.rows.values().collect::<Vec<_>>(), [r#"{"n":200}"#]);
    assert_eq!(running.reasons.len(), 200);
    assert!(running.shuffled.len() < 20, "{} records were shuffled", running.shuffled.len());
}

#[test]
fn subtotal_counts_once_for_each_match() {
    let rows = || {
        let cluster = cluster();
        let plan = view(&cluster, &format!("AS {BY_ZONE}"));
        assert!(has_subtotals(&plan));
        let mut running = Running::new(&cluster, &plan);
        // A producer need not respect the declared key.
        let region = r#"{"id":1,"zone":"a"}"#;
        running.write("regions", &[("1", region), ("other", region)]);
        running.write_orders("orders", 0..10);
        running.rows.into_values().collect::<String>()
    };
    let expected = r#"{"zone":"a","n":4,"total":14,"most":6}"#;
    assert_eq!(rows(), expected);
    plant(Some("a subtotal has only one match"));
    let planted = rows();
    plant(None);
    assert_ne!(planted, expected);
}

#[test]
fn row_of_a_subtotal_fails_only_while_it_has_a_match() {
    for (aggregate, amount, reason) in
        [("sum(6 / amount)", "0", "division by zero"), ("max(amount)", r#""text""#, "types differ")]
    {
        let cluster = cluster();
        let join = "orders o JOIN regions r ON o.region = r.id";
        let plan =
            view(&cluster, &format!("AS SELECT {aggregate} > 0 AS x FROM {join} GROUP BY zone"));
        assert!(has_subtotals(&plan));
        let mut running = Running::new(&cluster, &plan);
        let wrong = format!(r#"{{"region":2,"amount":{amount}}}"#);
        running.write_orders("orders", 1..3);
        running.write("orders", &[("", &wrong)]);
        for (id, failing) in [(1, 0), (2, 1), (1, 0)] {
            running.write("regions", &[("only", &format!(r#"{{"id":{id},"zone":"a"}}"#))]);
            assert_eq!(running.stepper.failing_rows(), failing, "{aggregate} {id}");
        }
        assert_eq!(running.rows.values().collect::<Vec<_>>(), [r#"{"x":true}"#]);
        assert!(
            matches!(&running.reasons[..], [only] if only.contains(reason)),
            "{:?}",
            running.reasons
        );
    }
}

#[test]
fn subtotals_do_not_change_the_number_of_failing_rows() {
    let query =
        "AS SELECT sum(6 / amount) AS x FROM TABLE(orders) o JOIN regions r ON o.region = r.id";
    for is_small in [false, true] {
        let size = TopicSize { records: if is_small { 0 } else { 10_000 }, bytes: 0 };
        let cluster = Cluster { sizes: [("regions", Some(size))].into(), ..cluster() };
        let plan = view(&cluster, query);
        assert_eq!(has_subtotals(&plan), is_small);
        let mut running = Running::new(&cluster, &plan);
        let [wrong, right] = [r#"{"region":1,"amount":0}"#, r#"{"region":1,"amount":3}"#];
        for (topic, records, failing) in [
            ("orders", &[("a", wrong), ("b", wrong)][..], 0),
            ("regions", &[("1", r#"{"id":1}"#)][..], 2),
            ("orders", &[("c", wrong)][..], 3),
            ("orders", &[("a", right)][..], 2),
            ("orders", &[("b", right), ("c", right)][..], 0),
        ] {
            running.write(topic, records);
            assert_eq!(running.stepper.failing_rows(), failing, "{is_small} {records:?}");
        }
    }
}

#[test]
fn sizes_decide_the_plan_of_a_new_statement_only() {
    let size = |records, mebibytes: u64| Some(TopicSize { records, bytes: mebibytes << 20 });
    for (orders, regions, options, width, is_small) in [
        (size(0, 63), size(9_999, 0), "", 1, true),
        (size(0, 64), size(10_000, 64), "", 3, false),
        (size(0, 999), size(0, 0), "", 4, true),
        (size(0, 0), None, "", 4, false),
        (size(0, 999), size(0, 0), "WITH (partitions = 7)", 7, true),
    ] {
        let rest = format!("{options} AS {BY_ZONE}");
        let sizes = [("orders", orders), ("regions", regions)].into();
        let plan = view(&Cluster { sizes, ..cluster() }, &rest);
        let small_tables = is_small.then(|| "regions".to_owned()).into_iter().collect();
        assert_eq!(*plan.choices(), Choices { width: Some(width), small_tables });
        assert_eq!(has_subtotals(&plan), is_small);
        let sizes =
            [("orders", size(1, 128)), ("regions", size(u64::from(is_small) << 20, 0))].into();
        let choices = Some(plan.choices().clone());
        let stored = view(&Cluster { sizes, choices, is_stored: true, ..cluster() }, &rest);
        assert_eq!(stored.explain(), plan.explain());
    }
}

#[test]
fn one_task_needs_only_the_first_shuffle_of_each_input() {
    let joins = (1..5).map(|at| format!(" JOIN regions t{at} ON t{}.zone = t{at}.zone", at - 1));
    let query =
        format!("SELECT t4.id, count(*) FROM regions t0{} GROUP BY 1", joins.collect::<String>());
    let plans = [1, 2].map(|it| view(&cluster(), &format!("WITH (partitions = {it}) AS {query}")));
    assert_eq!(shuffles(&plans[0]), 5);
    assert!(shuffles(&plans[1]) > 10);
    assert!(plans[1].check_state_of(&plans[0]).unwrap_err().contains("partitions"));
}

#[test]
pub(crate) fn pipelines_get_the_new_plans_only_in_dialect_3() {
    let text = "CREATE PIPELINE p AS INSERT INTO p SELECT zone, sum(amount) AS n \
        FROM TABLE(orders) o JOIN regions r ON o.region = r.id GROUP BY zone";
    for has_third_dialect in [false, true] {
        let plan = bind(&Cluster { has_third_dialect, ..cluster() }, text).unwrap();
        let program = plan.topology("p", None).build().unwrap();
        let combines = program.nodes().iter().any(|it| it.operator == OperatorKind::Combine);
        let found = [combines, has_subtotals(&plan), plan.choices().width.is_some()];
        assert_eq!(found, [has_third_dialect; 3]);
    }
}

#[test]
fn groups_of_a_stream_pipeline_are_narrower_only_with_the_option() {
    let mut cluster = cluster();
    cluster.send("orders", TestRecord::new("1", r#"{"region":1}"#));
    cluster.create("names").partitions = 3;
    cluster.send("names", TestRecord::new("1", r#"{"name":"a"}"#));
    // The lookup is read with the topic of its table, whose partitions it must have.
    let query = "SELECT name, count(*) AS n FROM orders o JOIN TABLE(names, read_first => true) t \
        ON o.region = t._key GROUP BY name";
    for (options, width) in [("", None), ("WITH (partitions = 2)", Some(2))] {
        let text = format!("CREATE PIPELINE p {options} AS INSERT INTO p {query}");
        let plan = bind(&cluster, &text).unwrap();
        assert_eq!(plan.choices().width, width);
        let answer = cluster.run(&plan, Mode::Changes, LIMITS).unwrap();
        assert_eq!(values(&answer), [r#"{"name":"a","n":1}"#]);
    }
}

#[test]
fn wrong_definitions_have_the_states_of_postgresql() {
    for (rest, state) in [
        ("AS SELECT zone, zone FROM regions", "42701"),
        ("AS SELECT count(*), count(zone) FROM regions", "42701"),
        ("AS SELECT * FROM regions a, regions b", "42701"),
        ("(zone) AS SELECT id, zone FROM regions", "42701"),
        ("(a, b) AS SELECT id FROM regions", "42601"),
        ("AS SELECT 1", "0A000"),
        ("WITH (start = 'latest') AS SELECT id FROM regions", "0A000"),
    ] {
        let error = bind(&cluster(), &format!("CREATE MATERIALIZED VIEW v {rest}")).unwrap_err();
        assert_eq!(error.state.code(), state, "{rest}: {error}");
    }
    let plan = view(&cluster(), "(a, b, c) AS SELECT * FROM regions x, regions y");
    assert_eq!(plan.columns, ["a", "b", "c", "zone"]);
}

#[test]
fn partials_and_subtotals_match_their_samples() {
    let mut samples = Samples::new("sql-partials");
    let all =
        "count(*) AS n, sum(amount) AS total, max(amount) AS most, count(DISTINCT region) AS d";
    for (name, query) in [
        ("stream", format!("SELECT {all} FROM orders")),
        ("table", "SELECT count(*) AS n, avg(amount) AS a FROM TABLE(orders)".to_owned()),
        ("subtotals", BY_ZONE.to_owned()),
    ] {
        let cluster = cluster();
        let plan = view(&cluster, &format!("WITH (partitions = 2) AS {query}"));
        let mut running = Running::new(&cluster, &plan);
        let orders = [("a", r#"{"region":1,"amount":2.5}"#), ("b", r#"{"region":1,"amount":4.5}"#)];
        running.write("orders", &orders);
        running.write("orders", &[("a", r#"{"region":1}"#)]);
        for record in running.shuffled {
            samples.bytes(name, &record);
        }
    }
    samples.check();
}
