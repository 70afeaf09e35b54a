//! Backups and remote segments with `store.key.file`.

use std::path::{Path, PathBuf};

use tempfile::TempDir;
use vltava_tests::harness::requests::LATEST_TIERED;
use vltava_tests::harness::{Suite, Tested, eventually, paths, process};

use super::Site;
use super::topic::{BOUNDARY, EARLIEST_LOCAL, END, Topic};
use crate::suite::backup::{file_name, objects, point_id};
use crate::suite::cli::COMMAND_DEADLINE;

pub(super) fn add(suite: &mut Suite) {
    suite.add(plan_for_a_lost_key_names_the_follower_that_has_the_records).takes(20, 30);
    suite.add(encrypted_store_reveals_nothing_and_is_restored_only_with_its_key).takes(10, 30);
    suite.add(keys_are_added_rotated_and_missed_without_a_loss).takes(15, 30);
    suite.add(large_forged_manifests_are_read_one_at_a_time).takes(5, 30);
}

/// Files with keys, each of which is named after its keys, such as `ab`.
struct KeyFiles(TempDir);

impl KeyFiles {
    fn new() -> Tested<Self> {
        paths::fresh("keys").map(Self)
    }

    fn with(&self, letters: &str) -> Tested<String> {
        let path = self.0.path().join(letters);
        let lines: Vec<_> = letters.chars().map(|it| it.to_string().repeat(32)).collect();
        std::fs::write(&path, lines.join("\n"))?;
        Ok(path.display().to_string())
    }
}

/// The packs and remote segments in which the records of a [`Topic`] can be read.
fn readable(store: &Path) -> Tested<Vec<PathBuf>> {
    let all = objects(store, "data")?.into_iter().chain(objects(store, "packs")?);
    let has_records = |data: &[u8]| data.windows(7).any(|it| it == b"padding");
    Ok(all.filter(|(_, data)| has_records(data)).map(|(path, _)| path).collect())
}

fn restart_with(site: &mut Site, key_file: &str) -> Tested {
    let broker = site.cluster.node(1);
    broker.next_options(|options| options.set("store.key.file", key_file));
    broker.restart()?;
    site.cluster.await_in_sync("orders", 1)
}

fn plan_for_a_lost_key_names_the_follower_that_has_the_records() -> Tested {
    let files = KeyFiles::new()?;
    let key = files.with("a")?;
    let mut site = Site::start(2, &[("store.key.file", &key)])?;
    let lead = |site: &Site, nodes: &[i32]| {
        site.cluster.reassign("orders", nodes)?;
        eventually("the first node leads", || {
            site.cli.run("cluster balance")?;
            Ok(site.cluster.leader("orders", 0)? as i32 == nodes[0])
        })
    };
    let topic = Topic::create(&site.cli, "orders", 1)?;
    lead(&site, &[1])?;
    topic.write(0, 0..BOUNDARY)?;
    topic.alter("remote.storage.enable=true")?;
    eventually("records are uploaded", || Ok(topic.offset(LATEST_TIERED)? >= BOUNDARY - 15))?;
    site.cli.back_up()?;
    lead(&site, &[2, 1])?;
    let verified = site.cli.json(&format!("backup verify --from URL --key-file {key}"))?;
    let id = verified["needed_keys"][0].as_str().ok_or("no key")?;
    std::fs::write(&key, format!("lost {id}\n{}", "b".repeat(32)))?;
    for node in [1, 2] {
        site.cluster.node(node).restart()?;
    }
    site.cluster.await_in_sync("orders", 2)?;
    lead(&site, &[2, 1])?;
    let topic = Topic { cli: &site.cli, name: "orders" };
    assert!(topic.offset(EARLIEST_LOCAL)? > BOUNDARY / 2);
    eventually("the key is reported", || site.cli.has_finding("segments need the key"))?;

    let plan = site.cli.run("store accept-loss orders 0")?;
    let stored = "still in the store";
    assert!(plan.contains(stored), "{plan}");
    site.cli.fail("store accept-loss orders 0 --accept-loss", "moved it out of the store")?;
    for (path, _) in objects(site.store.path(), "data")? {
        if plan.contains(&file_name(&path)?) {
            std::fs::remove_file(path)?;
        }
    }
    let plan = site.cli.run("store accept-loss orders 0")?;
    for part in ["node 1 has its records from offset 0", "will never be uploaded"] {
        assert!(plan.contains(part) && !plan.contains(stored), "{plan}");
    }
    // The advice of the plan saves the records.
    lead(&site, &[1, 2])?;
    topic.expect_records(0..BOUNDARY)?;
    topic.accept_loss()
}

fn encrypted_store_reveals_nothing_and_is_restored_only_with_its_key() -> Tested {
    let files = KeyFiles::new()?;
    let (key, wrong) = (files.with("a")?, files.with("b")?);
    let source = Site::start(1, &[("store.key.file", &key)])?;
    let topic = Topic::filled(&source.cli, "orders")?;
    let point = source.cli.back_up()?;
    assert_eq!(readable(source.store.path())?, Vec::<PathBuf>::new());
    topic.expect_records(0..END)?;
    let verify = |key: &str| format!("backup verify --from URL --remote --key-file {key}");
    assert!(source.cli.run(&verify(&key))?.contains(": needed (number 1 in the file)"));
    source.cli.fail(&verify(&wrong), "needed, and missing from --key-file")?;
    source.cli.fail("backup verify --from URL", "the backup is not verified")?;

    // Adding the polynomial of CRC-32 leaves the checksum of the content as it is.
    let (_, path) = source.second_object(topic)?;
    let intact = std::fs::read(&path)?;
    let mut forged = intact.clone();
    forged[200..].iter_mut().zip([0x41, 0x06, 0x71, 0xdb, 0x01]).for_each(|(it, by)| *it ^= by);
    std::fs::write(&path, forged)?;
    source
        .cli
        .fail(&verify(&key), &format!("{} is damaged: it is not authentic", file_name(&path)?))?;
    std::fs::write(&path, intact)?;

    // The backup of a cluster without a key is added. An adoption makes its point the newest one.
    let other = Site::start(1, &[])?;
    other.cli.run("store adopt")?;
    other.cli.back_up()?;
    let (marker, _) = objects(source.store.path(), "cluster")?.pop_last().ok_or("no marker")?;
    for (path, content) in objects(other.store.path(), "backup")? {
        let name: PathBuf = path.iter().skip_while(|it| *it != "backup").collect();
        let added = marker.with_file_name(name);
        std::fs::create_dir_all(added.parent().ok_or("no directory")?)?;
        std::fs::write(added, content)?;
    }
    // Without its key, the older manifest may as well be the forged one, so it condemns no other point.
    let listed = source.cli.json("backup list --from URL")?;
    let newest = listed["points"].as_array().and_then(|it| it.last()).ok_or("no point")?;
    assert_eq!(newest["complete"], true, "{listed}");

    let url = &*source.cli.url;
    let start = format!("restore start --from {}", source.cli.url);
    let without_key = Site::start(1, &[("store.restore.urls", url), ("store.key.file", &wrong)])?;
    without_key.cli.fail(&format!("{start} --at {point}"), "is missing from store.key.file")?;
    let target = Site::start(1, &[("store.restore.urls", url), ("store.key.file", &key)])?;
    for start in [start.clone(), format!("{start} --accept-unencrypted")] {
        target.cli.fail(&start, "so the cluster has not written that object")?;
    }
    let status = target.cli.json(&format!("{start} --at {point}"))?;
    assert_eq!(point_id(&status["restore"])?, point);
    target.cli.run("restore finish")?;
    eventually("the segments are copied", || {
        Ok(target.cli.run("restore status")?.contains("need no other cluster"))
    })?;
    assert_eq!(readable(target.store.path())?, Vec::<PathBuf>::new());
    drop(source);
    Topic { cli: &target.cli, name: "orders" }.expect_records(0..END)?;
    target.cli.back_up()?;
    target.cli.run(&verify(&key)).map(drop)
}

fn keys_are_added_rotated_and_missed_without_a_loss() -> Tested {
    let files = KeyFiles::new()?;
    let mut site = Site::start(1, &[])?;
    Topic::filled(&site.cli, "orders")?;
    site.cli.back_up()?;
    let unencrypted = readable(site.store.path())?;
    let mut end = END;
    for keys in ["a", "ab"] {
        restart_with(&mut site, &files.with(keys)?)?;
        let verify = format!(
            "backup verify --from URL --accept-unencrypted --key-file {}",
            files.with(keys)?
        );
        eventually("a point has the new key", || {
            // It fails until the node has reported its first key.
            process::run(&mut site.cli.command("backup now"), b"", COMMAND_DEADLINE)?;
            Ok(site.cli.json(&verify)?["needed_keys"].as_array().map(Vec::len) == Some(keys.len()))
        })?;
        let topic = Topic { cli: &site.cli, name: "orders" };
        topic.write(0, end..end + 30)?;
        topic.offload()?;
        site.cli.back_up()?;
        end += 30;
    }
    assert_eq!(readable(site.store.path())?, unencrypted);
    eventually("the old segments are counted", || {
        Ok(site.cli.run("doctor --all")?.contains("remote segments without encryption"))
    })?;
    let verify = format!("backup verify --from URL --remote --key-file {}", files.with("ab")?);
    site.cli.fail(&verify, "is not encrypted")?;
    site.cli.run(&format!("{verify} --accept-unencrypted"))?;
    let plan = site.cli.run("store accept-loss orders 0")?;
    assert!(plan.contains("No object is missing"), "{plan}");

    // An operator replaces the old key instead of keeping it, and then uses a wrong file.
    restart_with(&mut site, &files.with("b")?)?;
    Topic { cli: &site.cli, name: "orders" }.expect_storage_error(BOUNDARY)?;
    let accept = format!("store accept-loss orders 0 --offset {BOUNDARY} --accept-loss");
    site.cli.fail(&accept, "is missing from store.key.file")?;
    restart_with(&mut site, &files.with("c")?)?;
    eventually("the node reports its key", || site.cli.has_finding("uploads nothing"))?;
    site.cli.fail("backup now", "is missing from store.key.file")?;

    restart_with(&mut site, &files.with("ab")?)?;
    Topic { cli: &site.cli, name: "orders" }.expect_records(0..end)
}

fn large_forged_manifests_are_read_one_at_a_time() -> Tested {
    const BYTES: u64 = 40 << 20;
    let files = KeyFiles::new()?;
    let site = Site::start(1, &[("store.key.file", &files.with("a")?)])?;
    Topic::filled(&site.cli, "orders")?;
    site.cli.back_up()?;
    let (manifest, _) = objects(site.store.path(), "points")?.pop_last().ok_or("no point")?;
    let name = file_name(&manifest)?;
    let (serial, _) = name.split_once('_').ok_or("no time")?;
    for time in 0..17 {
        let path = manifest.with_file_name(format!("{serial}_{time}_complete"));
        // The first section is as long as the object, so its header needs all of it.
        std::fs::write(&path, (BYTES as u32 - 8).to_be_bytes())?;
        // The last one exceeds the limit for all objects.
        let bytes = if time < 16 { BYTES } else { 2 << 30 };
        std::fs::File::options().write(true).open(path)?.set_len(bytes)?;
    }
    site.broker().take_peak_bytes()?;
    let before = site.broker().resident_bytes()?.unwrap_or(0);
    site.cli.back_up()?;
    let grown = site.broker().take_peak_bytes()?.unwrap_or(0).saturating_sub(before);
    assert!(grown < 8 * BYTES, "the manifests took {grown} bytes");
    Ok(())
}
