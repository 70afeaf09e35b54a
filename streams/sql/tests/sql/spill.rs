//! Queries that exceed their memory.

use std::path::Path;

use vltava_sql::run::{Answer, Limits, Mode, Run, RunError};
use vltava_streams::in_memory::{QueryDisk, Spill, SpillError};
use vltava_streams::testing::TestRecord;

use crate::run::plan;
use crate::support::{Cluster, LIMITS, values};

const TINY: Limits = Limits { rows_max: 10, bytes_max: 64 << 10 };
const GROUPS: &str = "SELECT n, max(pad) AS pad FROM t GROUP BY n ORDER BY n % 7, n DESC";

/// Runs a query over 400 keys with updates and deletions.
fn run(text: &str, limits: Limits, spill: Option<Spill>) -> Result<Answer, RunError> {
    let mut cluster = Cluster::default();
    for n in 0..600 {
        let id = n * 7 % 400;
        let row = format!(r#"{{"id":{id},"n":{n},"pad":"{n:0>100}"}}"#);
        let (key, value) =
            (Some(id.to_string().into_bytes()), (n % 9 > 0).then(|| row.into_bytes()));
        cluster.send("t", TestRecord { key, value, ..TestRecord::keyless("") });
    }
    let plan = plan(&cluster, text);
    let mut run = Run::new(&plan, &cluster, Mode::Answer, limits)?;
    run.set_spill(spill);
    cluster.complete(run, &plan, Mode::Answer)
}

fn is_empty(directory: &Path) -> bool {
    directory.read_dir().unwrap().next().is_none()
}

#[test]
fn answers_on_the_disk_equal_those_in_memory() {
    let directory = tempfile::tempdir().unwrap();
    let disk = QueryDisk::new(directory.path().to_owned(), 1 << 30);
    for text in [
        GROUPS,
        "SELECT * FROM TABLE(t)",
        "SELECT a.n % 5 AS g, min(a.pad) AS a, max(b.pad) AS b, count(*) AS c \
         FROM TABLE(t) a LEFT JOIN TABLE(t) b ON a.n = b.id GROUP BY 1",
        "SELECT n, lag(pad) OVER (ORDER BY n) AS before FROM TABLE(t) ORDER BY n % 50, n",
        "SELECT n, max(pad) AS pad FROM TUMBLE(t, _time, INTERVAL '1 hour') \
         GROUP BY window_start, n ORDER BY n % 50, n",
    ] {
        let error = run(text, TINY, None).unwrap_err();
        assert!(matches!(error, RunError::Memory { .. } | RunError::Repeat(_)), "{text}");
        let expected = run(text, Limits { rows_max: TINY.rows_max, ..LIMITS }, None).unwrap();
        let found = run(text, TINY, disk.open(Box::new(|| false))).expect(text);
        assert!(found.rows.len() >= 5, "{text}");
        assert_eq!(values(&found), values(&expected), "{text}");
        assert_eq!(found.rows_omitted, expected.rows_omitted, "{text}");
        assert!(is_empty(directory.path()), "{text}");
    }
}

#[test]
fn query_beyond_the_disk_limit_fails_and_returns_its_space() {
    let directory = tempfile::tempdir().unwrap();
    let disk = QueryDisk::new(directory.path().to_owned(), 100_000);
    let run = |text, is_full: bool| run(text, TINY, disk.open(Box::new(move || is_full)));
    assert_eq!(run(GROUPS, false).unwrap_err(), RunError::Disk(SpillError::Limit(100_000)));
    assert!(is_empty(directory.path()));
    let smaller = "SELECT n, count(*) FROM t WHERE n < 225 GROUP BY n";
    assert!(run(smaller, true).unwrap_err().to_string().ends_with("almost full"));
    assert_eq!(run(smaller, false).unwrap().rows_omitted, 190);
}

#[test]
fn wide_sorted_rows_need_little_more_space_than_their_values_and_sort_keys() {
    let directory = tempfile::tempdir().unwrap();
    // The result has 533 rows of 3 KB, and their sort keys are as long.
    let disk = QueryDisk::new(directory.path().to_owned(), 4_500_000);
    let text = "SELECT n, repeat(max(pad), 30) AS wide FROM t WHERE n > 0 GROUP BY n ORDER BY wide";
    let limits = Limits { bytes_max: 1 << 20, ..TINY };
    assert_eq!(run(text, limits, disk.open(Box::new(|| false))).unwrap().rows_omitted, 523);
}

#[test]
fn lost_files_fail_the_query() {
    let directory = tempfile::tempdir().unwrap();
    let disk = QueryDisk::new(directory.path().to_owned(), 1 << 30);
    let lose_files = move || {
        let trees = directory.path().join("0").read_dir().into_iter().flatten();
        for file in trees.flat_map(|it| it.unwrap().path().join("tables").read_dir().unwrap()) {
            std::fs::File::options().write(true).truncate(true).open(file.unwrap().path()).unwrap();
        }
        false
    };
    let error = run(GROUPS, TINY, disk.open(Box::new(lose_files))).unwrap_err();
    assert!(matches!(error, RunError::Disk(SpillError::Failed(_))), "{error}");
}
