//! Neither a request nor a wrong clock shortens the life of a restore point, except `vltava backup expire`.

use std::path::Path;

use vltava_tests::harness::{BrokerOptions, Release, Suite, Tested, eventually, until};

use super::{Cli, directory, file_name, objects, point_id, start, start_with};

const FUTURE: &str = "2999-01-01T00:00:00Z";
const YEAR_MS: i64 = 365 * 86_400_000;

pub(super) fn add(suite: &mut Suite) {
    suite.add(lower_retention_applies_only_to_new_points).takes(6, 30);
    suite.add(own_retention_protects_points_that_record_none).takes(6, 30);
    suite.add(clock_that_is_ahead_expires_no_recent_point).takes(6, 30);
    suite.add(accepted_plan_expires_points_early).takes(6, 50);
}

fn full_backup(cli: &Cli) -> Tested<String> {
    point_id(&cli.json("backup now --full")?)
}

fn has_point(store: &Path, point: &str) -> Tested<bool> {
    // The listing fails if an object is deleted meanwhile.
    let manifests = until("the store is listed", || Ok(objects(store, "points").ok()))?;
    let names: Vec<_> = manifests.keys().map(|path| file_name(path)).collect::<Tested<_>>()?;
    Ok(names.iter().any(|name| name.starts_with(&format!("{point}_"))))
}

/// Takes a point under a short retention, and then others until it has expired.
fn await_expiry(store: &Path, cli: &Cli) -> Tested {
    cli.run("config alter cluster --set backup.retention.ms=7")?;
    let point = full_backup(cli)?;
    eventually("a point with the short retention expires", || {
        full_backup(cli)?;
        Ok(!has_point(store, &point)?)
    })
}

fn lower_retention_applies_only_to_new_points() -> Tested {
    let (store, url) = directory()?;
    let (mut nodes, cli) = start(1, &url)?;
    let point = cli.back_up()?;
    // The point has recorded its retention, so it needs neither this setting nor the coordinator's memory.
    nodes.node(1).next_options(|options| options.set("backup.retention.ms", "1"));
    nodes.node(1).restart()?;
    await_expiry(store.path(), &cli)?;
    assert!(has_point(store.path(), &point)?);
    cli.run("backup verify --from URL").map(drop)
}

fn own_retention_protects_points_that_record_none() -> Tested {
    let (store, url) = directory()?;
    let (mut nodes, cli) = start_with(1, &url, |options| Release::Second.options(options))?;
    let of_old_release = cli.back_up()?;
    Release::Current.restart(nodes.node(1))?;
    cli.run("config alter cluster --set backup.retention.ms=7")?;
    let before_finalizing = full_backup(&cli)?;
    let plan = cli.json(&format!("backup expire --before {FUTURE}"))?;
    assert_eq!(plan["points"]["count"], 2);
    cli.run("cluster finalize")?;
    await_expiry(store.path(), &cli)?;
    for point in [of_old_release, before_finalizing] {
        assert!(has_point(store.path(), &point)?, "{point}");
    }
    Ok(())
}

fn clock_that_is_ahead_expires_no_recent_point() -> Tested {
    let (store, url) = directory()?;
    let (mut nodes, cli) = start(1, &url)?;
    let points = [full_backup(&cli)?, full_backup(&cli)?];
    nodes.node(1).next_environment("VLTAVA_CLOCK_AHEAD_MS", &YEAR_MS.to_string());
    nodes.node(1).restart()?;
    // The first point after the jump remains, because it proves the age of the earlier ones.
    cli.run("config alter cluster --set backup.retention.ms=7")?;
    full_backup(&cli)?;
    await_expiry(store.path(), &cli)?;
    for point in points {
        assert!(has_point(store.path(), &point)?, "{point}");
    }
    Ok(())
}

fn accepted_plan_expires_points_early() -> Tested {
    let (store, url) = directory()?;
    let (nodes, cli) = start_with(2, &url, |it: BrokerOptions| it.set("audit.enable", "true"))?;
    cli.run("topic create orders")?;
    cli.run("produce orders --value first")?;
    let (first, second) = (cli.back_up()?, cli.json("backup now --full")?);
    let time = vltava_metadata::time::show(serde_json::from_value(second["time"].clone())?);
    let second = point_id(&second)?;

    // One of the nodes forwards the command.
    let expire = |node: usize, before: &str| {
        format!("backup expire --admin {} --before {before}", nodes.brokers()[node].admin())
    };
    let plan = cli.run(&expire(0, &time))?;
    assert!(plan.contains("deletes 1 restore point from") && plan.contains(&second), "{plan}");
    cli.fail(&format!("{} --accept-loss 0", expire(0, &time)), "nothing was changed")?;
    assert!(has_point(store.path(), &first)?);
    cli.run(&format!("{} --accept-loss", expire(0, &time)))?;
    assert!(!has_point(store.path(), &first)? && has_point(store.path(), &second)?);

    let all = expire(1, FUTURE);
    cli.fail(&format!("{all} --accept-loss"), "no complete restore point would remain")?;
    let id = cli.json(&all)?["plan_id"].as_str().ok_or("the plan has no id")?.to_owned();
    cli.run(&format!("{all} --accept-loss {id}"))?;
    assert_eq!(objects(store.path(), "backup")?.len(), 0);
    // The coordinator must not continue the generation that is gone.
    cli.back_up()?;
    cli.run("backup verify --from URL")?;
    assert!(!cli.has_finding("BackupDamaged")?);
    eventually("the plan is audited", || Ok(cli.run("audit --json")?.contains(&id)))
}
