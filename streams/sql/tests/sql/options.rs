//! The options of pipelines, and what they change.

use std::time::Duration;

use vltava_streams::testing::{TestDriver, TestRecord};
use vltava_streams::{REASON_HEADER, Timestamp};

use crate::plans::{plan, plan_in};

fn driver(options: &str, query: &str) -> TestDriver {
    TestDriver::new(plan(options, query).topology("p", None).build().unwrap())
}

fn values(driver: &mut TestDriver) -> Vec<String> {
    driver.read("o").iter().map(|it| it.value_text().unwrap_or("null").to_owned()).collect()
}

#[test]
fn idle_closes_a_window_in_event_time_without_a_later_record() {
    let query = "SELECT count(*) AS n FROM TUMBLE(a, at, '1 s') GROUP BY window_start";
    for (options, expected) in [("", &[][..]), ("WITH (idle = '5 s')", &[r#"{"n":1}"#])] {
        let mut driver = driver(options, query);
        driver.send("a", TestRecord::keyless(r#"{"at":100}"#).at(Timestamp(100)));
        (0..10).for_each(|_| driver.advance(Duration::from_secs(2)));
        assert_eq!(values(&mut driver), expected, "{options}");
    }
}

#[test]
fn row_of_a_table_with_keep_leaves_its_group_when_it_is_that_old() {
    let mut driver = driver("", "SELECT count(*) AS n FROM TABLE(a, keep => INTERVAL '10 s')");
    for key in ["old", "new"] {
        driver.send("a", TestRecord::new(key, "{}"));
        driver.advance(Duration::from_secs(6));
    }
    assert_eq!(values(&mut driver), [r#"{"n":1}"#, r#"{"n":2}"#, r#"{"n":1}"#]);
}

#[test]
fn row_that_failed_at_the_state_limit_is_not_subtracted_later() {
    let query = "SELECT count(*) AS n, count(DISTINCT x) AS d FROM TABLE(a) GROUP BY g";
    // In dialect 2, no row fails at the limit: the task stops.
    let plan = plan_in(1, "WITH (state_limit = '16 KiB')", query);
    let mut driver = TestDriver::new(plan.topology("p", None).build().unwrap());
    // The task of the table has a value once, and that of the group twice.
    let large = format!(r#"{{"g":"g","x":"{}"}}"#, "x".repeat(10_000));
    driver.send("a", TestRecord::new("small", r#"{"g":"g","x":"x"}"#));
    driver.send("a", TestRecord::new("large", large));
    let failed = driver.read("p.errors").remove(0);
    assert!(failed.header_text(REASON_HEADER).unwrap().contains("state"), "{failed:?}");
    driver.send("a", TestRecord { value: None, ..TestRecord::new("large", "") });
    assert_eq!(values(&mut driver), [r#"{"n":1,"d":1}"#]);
}
