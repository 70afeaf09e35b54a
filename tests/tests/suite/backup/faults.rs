//! Backups that are damaged or incomplete, and clusters that must not write any.

use std::path::{Path, PathBuf};
use std::process::Command;

use vltava_kit::Process;
use vltava_tests::harness::{
    Broker, BrokerOptions, Release, Suite, Tested, eventually, paths, process,
};

use super::{
    Cli, directory, execute, file_name, has_printed, objects, point_id, start, start_with,
    with_store,
};
use crate::suite::BINARY;
use crate::suite::cli::COMMAND_DEADLINE;

pub(super) fn add(suite: &mut Suite) {
    suite.add(corrupt_pack_is_named_and_stops_a_restore_until_it_is_repaired).takes(8, 30);
    suite.add(missing_pack_is_named_and_an_older_point_needs_a_request).takes(6, 30);
    suite.add(missing_pack_affects_only_its_topics).takes(4, 30);
    suite.add(backup_is_usable_without_its_marker).takes(4, 30);
    suite.add(incomplete_point_is_restored_only_on_request).takes(20, 30);
    suite.add(copied_data_directory_stops_backups_until_the_store_is_adopted).takes(6, 30);
    suite.add(upload_to_a_copy_of_the_store_makes_the_point_incomplete).takes(20, 30);
    suite.add(store_is_unused_until_the_upgrade_is_finalized).takes(4, 30);
}

/// Takes a point after each of two records. Returns their ids, and the pack that only the second one needs.
fn two_points(source: &Cli, store: &Path) -> Tested<([String; 2], PathBuf)> {
    source.run("topic create orders")?;
    source.run("produce orders --value first")?;
    let older = source.back_up()?;
    let packs = objects(store, "packs")?;
    source.run("produce orders --value second")?;
    let newer = source.back_up()?;
    source.run("backup verify --from URL")?;
    let pack = objects(store, "packs")?.into_keys().find(|it| !packs.contains_key(it));
    Ok(([older, newer], pack.ok_or("the second point has no pack")?))
}

fn corrupt_pack_is_named_and_stops_a_restore_until_it_is_repaired() -> Tested {
    let (store, url) = directory()?;
    let (_source_nodes, source) = start(1, &url)?;
    let (_, pack) = two_points(&source, store.path())?;
    let name = file_name(&pack)?;
    let intact = std::fs::read(&pack)?;
    let mut corrupt = intact.clone();
    corrupt[memchr::memmem::find(&intact, b"second").ok_or("the pack lacks the record")?] ^= 1;
    std::fs::write(&pack, corrupt)?;
    source.fail("backup verify --from URL", &name)?;

    let (mut target_nodes, target) = start(1, &url)?;
    let command = Process::start(&mut target.command("restore start --from URL"))?;
    eventually("the status names the pack", || {
        Ok(has_printed(&execute(&mut target.command("restore status"))?, &name))
    })?;
    target.fail("restore finish", "not ready")?;

    // The restore survives both its command and a crash.
    drop(command);
    target_nodes.node(1).kill9()?;
    std::fs::write(&pack, intact)?;
    target_nodes.node(1).restart()?;
    target.run("restore status --wait")?;
    assert_eq!(target.values("orders")?, ["first", "second"]);
    Ok(())
}

fn missing_pack_is_named_and_an_older_point_needs_a_request() -> Tested {
    let (store, url) = directory()?;
    let (_source_nodes, source) = start(1, &url)?;
    let ([older, newer], pack) = two_points(&source, store.path())?;
    let name = file_name(&pack)?;
    std::fs::remove_file(&pack)?;
    source.fail("backup verify --from URL", &name)?;

    let (_target_nodes, target) = start(1, &url)?;
    target.fail(&format!("restore start --from URL --at {newer}"), &name)?;
    target.fail("restore start --from URL --accept-incomplete", &format!("--at {older}"))?;
    let start = format!("restore start --from URL --at {older}");
    let plan = target.run(&format!("{start} --dry-run"))?;
    for part in [&older, &newer, "orders", "old passwords"] {
        assert!(plan.contains(part), "{part}: {plan}");
    }
    assert!(target.json("restore status")?["restore"].is_null());
    assert_eq!(target.run(&start)?.lines().next(), plan.lines().next());
    assert_eq!(target.values("orders")?, ["first"]);

    // The next point does not depend on the missing pack.
    source.back_up()?;
    let list = source.json("backup list --from URL")?;
    let points = list["points"].as_array().ok_or("no points")?;
    let are_intact: Vec<_> = points.iter().map(|it| it["damage"].is_null()).collect();
    assert_eq!(are_intact, [true, false, true], "{list}");
    Ok(())
}

fn missing_pack_affects_only_its_topics() -> Tested {
    let (store, url) = directory()?;
    let (_source_nodes, source) = start(1, &url)?;
    source.run("topic create payments")?;
    let (_, pack) = two_points(&source, store.path())?;
    source.run("produce payments --value third")?;
    source.back_up()?;
    std::fs::remove_file(&pack)?;

    let (_target_nodes, target) = start(1, &url)?;
    target.fail("restore start --from URL --topics orders", &file_name(&pack)?)?;
    target.run("restore start --from URL --topics payments")?;
    assert_eq!(target.values("payments")?, ["third"]);
    Ok(())
}

fn backup_is_usable_without_its_marker() -> Tested {
    let (store, url) = directory()?;
    let (source_nodes, source) = start(1, &url)?;
    two_points(&source, store.path())?;
    let (marker, id) = objects(store.path(), "cluster")?.pop_first().ok_or("no marker")?;
    std::fs::write(&marker, "")?;
    source.run("backup now --full")?;
    assert_eq!(std::fs::read(&marker)?, id, "a new generation writes the marker again");
    drop(source_nodes);
    std::fs::remove_file(&marker)?;

    let mut verify = source.command("backup verify --from .");
    process::succeed(verify.current_dir(store.path()), b"", COMMAND_DEADLINE)?;
    let (_target_nodes, target) = start(1, &url)?;
    target.run("restore start --from URL")?;
    assert_eq!(target.values("orders")?, ["first", "second"]);
    Ok(())
}

fn incomplete_point_is_restored_only_on_request() -> Tested {
    let (_store, url) = directory()?;
    let (mut source_nodes, mut source) = start(3, &url)?;
    source.run("topic create orders")?;
    source.run("topic create unreplicated --replication-factor 1")?;
    source.run("produce unreplicated --value first")?;
    source.back_up()?;
    source.run("produce unreplicated --value second")?;
    let lost = source_nodes.leader("unreplicated", 0)?;
    source_nodes.node(lost).kill9()?;
    source_nodes.node(lost % 3 + 1).bootstrap().clone_into(&mut source.bootstrap);
    source_nodes.await_in_sync("orders", 2)?;
    source.run("produce orders --value third")?;
    source.fail("backup now", "is incomplete: unreplicated")?;
    drop(source_nodes);

    let (_target_nodes, target) = start(1, &url)?;
    let verified = target.json("backup verify --from URL")?;
    let point = &verified["points"][1];
    assert!(point["stale"].to_string().contains("unreplicated"), "{verified}");
    target.fail(&format!("restore start --from URL --at {}", point_id(point)?), "incomplete")?;
    target.fail("restore start --from URL", "--accept-incomplete")?;
    let plan = target.json("restore start --from URL --topics orders --dry-run")?;
    assert_eq!(point_id(&plan["restore"])?, point_id(point)?, "it is complete for this topic");
    let status = target.json("restore start --from URL --accept-incomplete")?;
    assert!(status["restore"]["notes"].to_string().contains("unreplicated"), "{status}");
    assert_eq!(target.values("unreplicated")?, ["first"]);
    assert_eq!(target.values("orders")?, ["third"]);
    Ok(())
}

fn copied_data_directory_stops_backups_until_the_store_is_adopted() -> Tested {
    const REMEDY: &str = "vltava store adopt";
    let (store, url) = directory()?;
    let scratch = paths::fresh("copy")?;
    let (mut original_nodes, original) = start(1, &url)?;
    original.run("topic create orders")?;
    original.back_up()?;
    let node = original_nodes.node(1);
    let copied = scratch.path().join("data");
    node.terminate()?;
    let mut cp = Command::new("cp");
    process::succeed(cp.arg("-Rp").arg(node.data_dir()).arg(&copied), b"", COMMAND_DEADLINE)?;
    node.restart()?;
    original.run("produce orders --value original")?;
    original.back_up()?;

    let before = objects(store.path(), "backup")?;
    let (_copy_nodes, copy) = start_with(1, &url, |options| options.data_dir(&copied))?;
    copy.run("produce orders --value diverged")?;
    for cli in [&copy, &original] {
        cli.fail("backup now", REMEDY)?;
        cli.run("config alter cluster --set backup.interval.ms=3600000")?;
        eventually("the other copy is a finding", || cli.has_finding(REMEDY))?;
    }
    drop(original_nodes);
    copy.fail("backup now", REMEDY)?;
    assert_eq!(objects(store.path(), "backup")?, before);

    // Both logs have the same positions, so an increment would keep the record of the original.
    copy.run("store adopt")?;
    copy.back_up()?;
    eventually("the finding ends", || Ok(!copy.has_finding(REMEDY)?))?;
    let (_target_nodes, target) = start(1, &url)?;
    target.run("restore start --from URL")?;
    assert_eq!(target.values("orders")?, ["diverged"]);
    Ok(())
}

fn upload_to_a_copy_of_the_store_makes_the_point_incomplete() -> Tested {
    let ((_store, url), (_copy, copy_url)) = (directory()?, directory()?);
    let (mut nodes, cli) = start(3, &url)?;
    cli.back_up()?;
    let mut cp = Command::new("cp");
    process::succeed(cp.arg("-Rp").arg(format!("{url}/.")).arg(&copy_url), b"", COMMAND_DEADLINE)?;
    cli.run("topic create orders --partitions 3 --replication-factor 1")?;
    nodes.node(3).next_options(|options| options.set("store.url", &copy_url));
    nodes.node(3).restart()?;
    for partition in 0..3 {
        cli.run(&format!("produce orders --partition {partition} --value first"))?;
    }
    cli.fail("backup now", "its upload is not in the store of node")
}

fn store_is_unused_until_the_upgrade_is_finalized() -> Tested {
    let (store, url) = directory()?;
    let options = BrokerOptions::new(BINARY).stable_port()?;
    let old = Release::First.options(options.clone());
    let new = with_store(options, &url).set("backup.interval.ms", "200");
    let mut broker = Broker::start(old.clone())?;
    let cli = Cli { bootstrap: broker.bootstrap().to_owned(), url };
    let mut restart = |options: &BrokerOptions| {
        broker.next_options(|_| options.clone());
        broker.restart()
    };

    restart(&new)?;
    for line in [
        "backup now",
        "store adopt",
        "config alter cluster --set backup.interval.ms=1000",
        "topic create unsaved --config backup.enable=false",
    ] {
        cli.fail(line, "vltava cluster finalize")?;
    }
    restart(&old)?;
    cli.run("topic create after-the-rollback")?;
    restart(&new)?;
    assert_eq!(std::fs::read_dir(store.path())?.count(), 0);

    cli.run("cluster finalize")?;
    eventually("periodic backups begin", || Ok(objects(store.path(), "points")?.len() >= 2))
}
