//! Restore points whose remote segments are missing or corrupt.

use vltava_tests::harness::{Suite, Tested};

use super::Site;
use super::topic::{END, Topic};
use crate::suite::backup::{file_name, objects, point_id};

pub(super) fn add(suite: &mut Suite) {
    suite.add(missing_object_makes_a_point_incomplete_only_for_its_topic).takes(8, 30);
    suite.add(corrupt_object_is_found_by_a_verification_that_reads_it).takes(6, 30);
}

fn missing_object_makes_a_point_incomplete_only_for_its_topic() -> Tested {
    let source = Site::start(1, &[])?;
    source.cli.run("topic create payments")?;
    source.cli.run("produce payments --value first")?;
    let older = source.cli.back_up()?;
    let (_, path) = source.second_object(Topic::filled(&source.cli, "clicks")?)?;
    source.cli.run("produce payments --value second")?;
    source.cli.back_up()?;
    let name = file_name(&path)?;
    let intact = std::fs::read(&path)?;
    std::fs::remove_file(&path)?;

    source.cli.fail("backup now", &name)?;
    source.cli.fail("backup verify --from URL", &name)?;
    let list = source.cli.json("backup list --from URL")?;
    let points = list["points"].as_array().ok_or("no points")?;
    let are_complete: Vec<_> = points.iter().map(|it| it["complete"] == true).collect();
    assert_eq!(are_complete, [true, false, false], "{list}");
    let age_ms = source.cli.json("doctor")?["backup"]["age_ms"].as_i64().ok_or("no age")?;
    let time = |at: usize| points[at]["time"].as_i64().ok_or("no time");
    assert!(age_ms >= time(2)? - time(0)?, "`doctor` counts a newer point: {age_ms} ms, {list}");

    let target = Site::start(1, &[("store.restore.urls", &source.cli.url)])?;
    let start = format!("restore start --from {}", source.cli.url);
    for advice in [&name, "--accept-incomplete", &format!("--at {older}")] {
        target.cli.fail(&start, advice)?;
    }
    assert!(target.cli.run(&format!("{start} --accept-incomplete --dry-run"))?.contains(&name));
    let status = target.cli.json(&format!("{start} --topics payments"))?;
    assert_eq!(point_id(&status["restore"])?, point_id(&points[2])?);
    assert_eq!(target.cli.values("payments")?, ["first", "second"]);

    std::fs::write(&path, intact)?;
    source.cli.back_up().map(drop)
}

fn corrupt_object_is_found_by_a_verification_that_reads_it() -> Tested {
    let site = Site::start(1, &[])?;
    // The first object is in the base of the generation, and the last one in its later entries.
    let topic = Topic::filled(&site.cli, "orders")?;
    site.cli.back_up()?;
    topic.write(0, END..200)?;
    topic.offload()?;
    site.cli.back_up()?;
    site.cli.run("backup verify --from URL --remote")?;
    assert!(site.cli.run("backup verify --from URL")?.contains("--remote also reads them"));
    let all = objects(site.store.path(), "data")?;
    for (path, intact) in [all.first_key_value(), all.last_key_value()].into_iter().flatten() {
        let mut corrupt = intact.clone();
        corrupt[100] ^= 1;
        std::fs::write(path, corrupt)?;
        site.cli.fail("backup verify --from URL --remote", &file_name(path)?)?;
        site.cli.fail("backup verify --from URL --remote", "incomplete: ")?;
        std::fs::write(path, intact)?;
    }
    Ok(())
}
