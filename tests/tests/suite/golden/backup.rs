//! Backs up the clusters of releases, restores them, and continues their work. Their listings are the
//! expected results, so those do not depend on the code under test.
//!
//! `tests/testdata/golden/stores` has such backups for each cluster version, which every later build must
//! restore. This writes those of the newest version, unless they exist:
//!
//! ```text
//! VLTAVA_BLESS=1 cargo test --workspace --test system golden::backup::store
//! ```

use std::path::Path;

use serde_json::Value;
use tempfile::TempDir;
use vltava_tests::harness::{Release, Suite, Tested, now_ms, paths, requests};

use super::site::{Machine, Site, add_store_key, store_in};
use super::{
    Archive, Clients, MOVING, STOPPED, STORES, TAR, check, complete_streams, compress,
    compress_files, coordinators, listing, logs, root, second_half, unpack, unpack_files,
};
use crate::suite::BINARY;
use crate::suite::backup::{Cli, OFFSETS_SKIPPED, point_id, with_store};
use crate::suite::tiering::topic::{EARLIEST_LOCAL, Topic};

/// The releases whose clusters are backed up, each with the first cluster version that can do that. Each has
/// the pipelines of another dialect.
const RELEASES: [(&str, u16); 3] = [("1.0", 6), ("1.1", 6), ("1.2", 7)];
/// The first cluster version that can encrypt its store.
const FIRST_ENCRYPTED_VERSION: u16 = 7;
/// A tiered topic, which gets this many records before each point. The last three of them are local.
const TIERED: &str = "tiered";
const TIERED_RECORDS: i64 = 30;

pub(super) fn add(suite: &mut Suite) {
    for (case, release, archive, nodes) in [
        ("three_nodes_to_one", "1.0", MOVING, 1),
        ("one_node_to_three", "1.0", STOPPED, 3),
        ("one_node_to_three_with_dialect_2", "1.1", STOPPED, 3),
    ] {
        let test =
            suite.add_case(cluster_is_restored, case, move |test| test(release, archive, nodes));
        test.needs(TAR).extended_if(case == "one_node_to_three").takes(25, 80);
    }
    for (release, first_version) in RELEASES {
        for version in first_version..=Release::Current.version() {
            let case = format!("version_{version}_from_{release}");
            let test = suite.add_case(store_is_restored, &case, move |test| test(version, release));
            // The standard tier has the newest backup of each release.
            test.needs(TAR).extended_if(version < Release::Current.version()).takes(10, 80);
        }
    }
    for version in FIRST_ENCRYPTED_VERSION..=Release::Current.version() {
        let case = format!("version_{version}");
        suite.add_case(store_with_a_key_is_restored, &case, move |test| test(version)).needs(TAR);
    }
}

fn cluster_is_restored(release: &str, archive: Archive, nodes: usize) -> Tested {
    let (dir, clients) = back_up(release, archive)?;
    check_store(release, &store_in(dir.path())?, &clients, nodes)
}

fn store_is_restored(version: u16, release: &str) -> Tested {
    let path = root().join(STORES).join(format!("{version}-from-{release}.tar.zst"));
    if is_to_be_recorded(version, &path) {
        let (dir, clients) = back_up(release, MOVING)?;
        std::fs::create_dir_all(root().join(STORES))?;
        std::fs::write(&path, compress(&store_in(dir.path())?, &clients)?)?;
    }
    let (store, clients) = unpack(&path)?;
    check_store(release, store.path(), &clients, 1)
}

/// Encrypted objects cannot be compressed, so this backup has only a tiered topic.
fn store_with_a_key_is_restored(version: u16) -> Tested {
    let path = root().join(STORES).join(format!("{version}-encrypted.tar.zst"));
    let ends = [TIERED_RECORDS, 2 * TIERED_RECORDS];
    if is_to_be_recorded(version, &path) {
        let dir = paths::fresh("golden")?;
        add_store_key(dir.path())?;
        let store = store_in(dir.path())?;
        let (site, cli) = start(dir.path(), 1, &store.display().to_string(), now_ms())?;
        let tiered = Topic::create(&cli, TIERED, 1)?;
        for end in ends {
            extend_tiers(tiered, end)?;
            cli.back_up()?;
        }
        drop(site);
        std::fs::write(&path, compress_files(&store)?)?;
    }
    let store = unpack_files(&path)?;
    let url = store.path().display().to_string();
    let dir = paths::fresh("restored")?;
    let key_file = add_store_key(dir.path())?;
    let verify = format!("backup verify --from URL --remote --key-file {}", key_file.display());
    let verified = Cli { bootstrap: String::new(), url: url.clone() }.json(&verify)?;
    assert_eq!(verified["needed_keys"].as_array().map(Vec::len), Some(1), "{verified}");
    let (_site, cli) = restore(dir.path(), 1, &url, &verified["points"][1])?;
    check_tiers(&cli, ends[1])
}

fn is_to_be_recorded(version: u16, archive: &Path) -> bool {
    let is_newest = version == Release::Current.version();
    is_newest && !archive.exists() && std::env::var_os("VLTAVA_BLESS").is_some()
}

/// Unpacks an archive, and adds two points to its store: the bases before the second half of the work, and an
/// increment after it.
fn back_up(release: &str, (name, nodes): Archive) -> Tested<(TempDir, Clients)> {
    let (dir, clients) = unpack(&root().join(release).join(format!("{name}.tar.zst")))?;
    let url = store_in(dir.path())?.display().to_string();
    let (site, cli) = start(dir.path(), nodes, &url, clients.time_ms)?;
    listing::expect(&site, &read_listing(release, "written.txt")?)?;
    site.run_until_success("cluster finalize")?;
    let tiered = Topic::create(&cli, TIERED, 1)?;
    extend_tiers(tiered, TIERED_RECORDS)?;
    cli.back_up()?;
    second_half(&site, &clients)?;
    listing::expect(&site, &read_listing(release, "continued.txt")?)?;
    extend_tiers(tiered, 2 * TIERED_RECORDS)?;
    cli.back_up()?;
    Ok((dir, clients))
}

fn extend_tiers(topic: Topic<'_>, end: i64) -> Tested {
    topic.write(0, end - TIERED_RECORDS..end - 3)?;
    topic.offload()?;
    topic.write(0, end - 3..end)
}

fn check_tiers(cli: &Cli, end: i64) -> Tested {
    let topic = Topic { cli, name: TIERED };
    assert!(topic.offset(EARLIEST_LOCAL)? > 0, "the first records are only remote");
    topic.expect_records(0..end)
}

/// Restores the newer point on one node. Then restores the older one on `nodes`, and does the second half of
/// the work there.
fn check_store(release: &str, store: &Path, clients: &Clients, nodes: usize) -> Tested {
    let url = store.display().to_string();
    let cli = Cli { bootstrap: String::new(), url: url.clone() };
    let verified = cli.json("backup verify --from URL")?;
    let (written, continued) =
        (restored_listing(release, "written.txt")?, restored_listing(release, "continued.txt")?);

    let dir = paths::fresh("restored")?;
    let (site, cli) = restore(dir.path(), 1, &url, &verified["points"][1])?;
    listing::expect(&site, &continued)?;
    check_tiers(&cli, 2 * TIERED_RECORDS)?;
    drop(site);

    let dir = paths::fresh("restored")?;
    let (site, cli) = restore(dir.path(), nodes, &url, &verified["points"][0])?;
    check_tiers(&cli, TIERED_RECORDS)?;
    // The open transaction is aborted, and new records follow the skipped offsets.
    let (marker, next) = (end_offset(&site, "ledger")? - 1, end_offset(&site, "trimmed")?);
    assert!(marker.min(next) > OFFSETS_SKIPPED, "{marker} and {next}");
    let aborted = format!(
        "ledger 4: (aborted) from here\nledger 4: open 1\nledger {marker}: (marker) [0, 0, 0, 0]\n"
    );
    listing::expect(&site, &written.replace("moved 0:", &format!("{aborted}moved 0:")))?;

    cli.run("restore finish")?;
    coordinators::expect_fenced(&site, &clients.members)?;
    logs::post(&site)?;
    logs::repeat_last_batch(&site, clients.idempotent_producer)?;
    coordinators::continue_groups(&site, &clients.members)?;
    complete_streams(&site, clients)?;
    let continued = continued
        .replace("ledger 4: open 1\nledger 5: (marker) [0, 0, 0, 1]\n", &aborted)
        .replace("group open: jobs 7 \"\"\n", "")
        .replace("trimmed 8:", &format!("trimmed {next}:"));
    listing::expect(&site, &continued)
}

/// Starts nodes whose clocks continue at `time_ms`, so that no timer or session has expired.
fn start(dir: &Path, nodes: usize, url: &str, time_ms: i64) -> Tested<(Site, Cli)> {
    let machine = Machine { ahead_ms: time_ms - now_ms(), boot_id: "another boot" };
    let site = Site::start_with(BINARY, dir, nodes, Some(machine), |options| {
        // A restore rolls the active segments. Compaction would then remove the earlier rows of tables,
        // which the listings have in order to show that each result is written exactly once.
        with_store(options, url).set("log.cleaner.min.cleanable.ratio", "1")
    })?;
    let cli = Cli { bootstrap: site.bootstrap.clone(), url: url.to_owned() };
    Ok((site, cli))
}

fn restore(dir: &Path, nodes: usize, url: &str, point: &Value) -> Tested<(Site, Cli)> {
    let (site, cli) = start(dir, nodes, url, point["time"].as_i64().ok_or("a point is missing")?)?;
    cli.run(&format!("restore start --from URL --at {}", point_id(point)?))?;
    Ok((site, cli))
}

fn read_listing(release: &str, name: &str) -> Tested<String> {
    Ok(std::fs::read_to_string(root().join(release).join(name))?)
}

/// A restore fences all transactional producers, which leaves their ids without a transaction.
fn restored_listing(release: &str, name: &str) -> Tested<String> {
    let states = ["CompleteCommit", "CompleteAbort", "Ongoing"].into_iter();
    Ok(states.fold(read_listing(release, name)?, |listing, state| listing.replace(state, "Empty")))
}

fn end_offset(site: &Site, topic: &str) -> Tested<i64> {
    let mut leader = requests::leader(&site.bootstrap, topic, 0)?;
    let end = requests::list_offsets(&mut leader, requests::LIST_OFFSETS_VERSION, topic, -1)?;
    check(end.error_code).map(|()| end.offset)
}
