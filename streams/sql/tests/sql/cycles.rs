//! Pipelines whose rows would return to the task that reads a table.

use vltava_sql::run::Mode;
use vltava_sql::{Plan, SqlError, parse};
use vltava_streams::testing::TestRecord;

use crate::support::{Cluster, LIMITS, values};

/// The first lookup repartitions `people`, and the second one could use it in place.
const TWO_LOOKUPS: &str = "CREATE PIPELINE p AS INSERT INTO p SELECT b.name, c.name AS city FROM visits v \
    JOIN TABLE(people) a ON v.name = a.name JOIN TABLE(people) b ON a.parent = b._key \
    JOIN TABLE(cities) c ON b.city = c._key";

fn cluster() -> Cluster {
    let mut cluster = Cluster::default();
    cluster.send("people", TestRecord::new("1", r#"{"name":"Ada","parent":"2"}"#));
    cluster.send("people", TestRecord::new("2", r#"{"name":"Eva","city":"3"}"#));
    cluster.send("cities", TestRecord::new("3", r#"{"name":"Brno"}"#));
    cluster.send("visits", TestRecord::new("4", r#"{"name":"Ada"}"#));
    cluster
}

fn bind(cluster: &Cluster) -> Result<Plan, SqlError> {
    Ok(cluster.plan(&parse(TWO_LOOKUPS)?[0])?.unwrap())
}

fn has_cycle(plan: &Plan) -> bool {
    plan.topology("p", None).build().unwrap().has_cycle()
}

#[test]
pub(crate) fn third_dialect_repartitions_only_the_table_on_the_cycle() {
    for is_stored in [false, true] {
        let cluster = Cluster { is_stored, ..cluster() };
        let plan = bind(&cluster).unwrap();
        assert!(!has_cycle(&plan));
        let cities = plan.reads.iter().find(|it| it.topic == "cities").unwrap();
        assert!(!cities.is_read_first);
        let answer = cluster.run(&plan, Mode::Changes, LIMITS).unwrap();
        assert_eq!(values(&answer), [r#"{"name":"Eva","city":"Brno"}"#]);
    }
}

#[test]
fn earlier_dialects_keep_a_cycle_only_in_a_stored_statement() {
    for has_first_dialect in [false, true] {
        let cluster = Cluster { has_first_dialect, has_third_dialect: false, ..cluster() };
        assert_eq!(bind(&cluster).unwrap_err().help, "add the option repartition = true");
        assert!(has_cycle(&bind(&Cluster { is_stored: true, ..cluster }).unwrap()));
    }
}
