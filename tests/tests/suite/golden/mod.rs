//! Opens the data directories that each minor release has written, and continues their work.
//!
//! ```text
//! tests/testdata/golden/1.0/stopped.tar.zst   one node, stopped in order
//!                           killed.tar.zst    one node, killed
//!                           moving.tar.zst    three nodes, killed while a partition moves
//!                           written.txt       what clients saw before that
//!                           continued.txt     what they saw after the second half of the work
//! ```
//!
//! Since release 1.2, the archives with one node have an encrypted store.
//!
//! Both listings are from a node that was never restarted, so they do not depend on the code under test.
//! **The files of a release are never made again**: if a test fails, the build has broken the format promise.
//! A new release adds its own:
//!
//! ```text
//! VLTAVA_TEST_RELEASED_BINARY=/path/to/vltava cargo test --workspace --test system golden::record
//! ```

#![allow(clippy::disallowed_methods, reason = "it packs and unpacks data directories")]

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use vltava_tests::harness::{Failed, Need, Release, Suite, Tested, now_ms, paths, process, until};

use self::site::{Machine, Site};
use crate::suite::BINARY;

mod backup;
mod coordinators;
mod listing;
mod logs;
mod pipelines;
mod site;
mod version_6;
mod version_7;

/// The archives of every release stay in the repository.
const ARCHIVE_BYTES_MAX: usize = 500_000;
const TIMEOUT: Duration = Duration::from_mins(2);
/// The timestamp of most records: 2026-01-01T00:00:00Z.
const START_MS: i64 = 1_767_225_600_000;
/// The environment variable that enables [`record`].
const RELEASED_BINARY: &str = "VLTAVA_TEST_RELEASED_BINARY";
/// The directory with the archives of backups, next to those of the releases.
const STORES: &str = "stores";
const TAR: &[Need] = &[Need::Program("tar", "tar")];

/// The name of an archive, and its number of nodes.
type Archive = (&'static str, usize);
const STOPPED: Archive = ("stopped", 1);
const KILLED: Archive = ("killed", 1);
const MOVING: Archive = ("moving", 3);

/// What the clients of an archive knew. Stored in it as `clients.json`.
#[derive(Serialize, Deserialize)]
struct Clients {
    /// The wall clock and the kernel's boot id when the nodes stopped.
    time_ms: i64,
    boot_id: String,
    idempotent_producer: (i64, i16),
    members: coordinators::Members,
    /// Only the archives with the state of [`version_6`] have it.
    streams_member_epoch: Option<i32>,
}

pub(super) fn add(suite: &mut Suite) {
    let releases = std::fs::read_dir(root()).into_iter().flatten().flatten();
    for release in releases.map(|entry| entry.path()).filter(|path| !path.ends_with(STORES)) {
        // A node that was stopped in order does not read the boot id.
        for (archive, is_rebooted) in
            [(STOPPED, true), (KILLED, false), (KILLED, true), (MOVING, false), (MOVING, true)]
        {
            let version = release.file_name().unwrap_or_default().to_string_lossy();
            let boot = if is_rebooted { "after_a_reboot" } else { "without_a_reboot" };
            let case = format!("{version}_{}_{boot}", archive.0);
            let is_newest = version == minor(env!("CARGO_PKG_VERSION"));
            let is_standard = match archive {
                KILLED => is_rebooted || is_newest,
                MOVING => is_rebooted && is_newest,
                _ => is_newest,
            };
            let release = release.clone();
            let test = suite.add_case(data_of_a_release_is_continued, &case, move |test| {
                test(&release, archive, is_rebooted)
            });
            test.needs(TAR).extended_if(!is_standard).takes(10 * archive.1 as u32, 80);
        }
    }
    backup::add(suite);
    suite.add(release_of_this_build_has_archives);
    if std::env::var(RELEASED_BINARY).is_ok() {
        suite.add(record).needs(TAR).exclusive();
    }
}

fn release_of_this_build_has_archives() -> Tested {
    let listing = root().join(minor(env!("CARGO_PKG_VERSION"))).join("continued.txt");
    listing.exists().then_some(()).ok_or_else(|| format!("no {}", listing.display()).into())
}

fn root() -> PathBuf {
    paths::tests_crate().join("testdata/golden")
}

/// `1.2` for `1.2.3`.
fn minor(version: &str) -> &str {
    version.rsplit_once('.').map_or(version, |(minor, _)| minor)
}

/// Compares an archive with the listings: at first, after the rest of the work, and after finalizing the
/// version of this build and the next one.
fn data_of_a_release_is_continued(
    release: &Path,
    (name, nodes): Archive,
    is_rebooted: bool,
) -> Tested {
    let (dir, clients) = unpack(&release.join(format!("{name}.tar.zst")))?;
    let boot_id = if is_rebooted { "another boot" } else { &clients.boot_id };
    let machine = Machine { ahead_ms: clients.time_ms - now_ms(), boot_id };
    let released_version = cluster_version(dir.path())?;
    let mut site = Site::start(BINARY, dir.path(), nodes, Some(machine))?;
    listing::expect(&site, &std::fs::read_to_string(release.join("written.txt"))?)?;
    second_half(&site, &clients)?;
    let continued = std::fs::read_to_string(release.join("continued.txt"))?;
    listing::expect(&site, &continued)?;
    if nodes > 1 {
        logs::complete_move(&site)?;
    }
    assert_eq!(cluster_version(dir.path())?, released_version, "only finalizing raises it");
    site.run_until_success("cluster finalize")?;
    assert_eq!(cluster_version(dir.path())?, u64::from(Release::Current.version()));
    listing::expect(&site, &continued)?;
    site.restart_as_next_release()?;
    site.run_until_success("cluster finalize")?;
    site.restart_as_next_release()?;
    listing::expect(&site, &continued)
}

fn unpack(archive: &Path) -> Tested<(TempDir, Clients)> {
    let dir = unpack_files(archive)?;
    let clients = serde_json::from_slice(&std::fs::read(dir.path().join("clients.json"))?)?;
    Ok((dir, clients))
}

fn unpack_files(archive: &Path) -> Tested<TempDir> {
    let packed = std::fs::read(archive).map_err(|it| format!("{}: {it}", archive.display()))?;
    let dir = paths::fresh("golden")?;
    let tar = zstd::decode_all(&*packed)?;
    process::succeed(Command::new("tar").arg("-xC").arg(dir.path()), &tar, TIMEOUT)?;
    Ok(dir)
}

/// The cluster version in the data directory of the first node.
fn cluster_version(dir: &Path) -> Tested<u64> {
    let file: serde_json::Value = serde_json::from_slice(&std::fs::read(dir.join("1/version"))?)?;
    Ok(file["cluster_version"].as_u64().ok_or("the file has no cluster version")?)
}

fn first_half(site: &Site) -> Tested<Clients> {
    site.configure()?;
    let idempotent_producer = logs::write(site)?;
    pipelines::create(site)?;
    let streams_member_epoch = Some(version_6::begin(site)?);
    version_7::begin(site)?;
    let members = coordinators::begin(site)?;
    logs::post(site)?;
    let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned();
    Ok(Clients { time_ms: now_ms(), boot_id, idempotent_producer, members, streams_member_epoch })
}

fn second_half(site: &Site, clients: &Clients) -> Tested {
    logs::post(site)?;
    logs::repeat_last_batch(site, clients.idempotent_producer)?;
    coordinators::complete(site, &clients.members)?;
    complete_streams(site, clients)
}

fn complete_streams(site: &Site, clients: &Clients) -> Tested {
    pipelines::complete(site)?;
    clients.streams_member_epoch.map_or(Ok(()), |epoch| version_6::complete(site, epoch))?;
    if listing::has_topic(site, version_7::ITEMS)? { version_7::complete(site) } else { Ok(()) }
}

/// Writes the files of the release that [`RELEASED_BINARY`] names.
fn record() -> Tested {
    let binary: &str = &std::env::var(RELEASED_BINARY)?;
    let version = process::succeed(Command::new(binary).arg("--version"), b"", TIMEOUT)?.stdout;
    let release = root().join(minor(version.trim().trim_start_matches("vltava ")));
    if release.exists() {
        return Err(format!("{} exists, and must never change", release.display()).into());
    }
    let dir = paths::fresh("golden")?;
    let site = Site::start(binary, dir.path(), 1, None)?;
    let clients = first_half(&site)?;
    let written = listing::settled(&site)?;
    second_half(&site, &clients)?;
    let mut files = vec![("continued.txt".to_owned(), listing::settled(&site)?.into_bytes())];
    drop(site);
    for archive in [STOPPED, KILLED, MOVING] {
        files.push((format!("{}.tar.zst", archive.0), pack(binary, archive, &written)?));
    }
    files.push(("written.txt".to_owned(), written.into_bytes()));
    std::fs::create_dir_all(&release)?;
    files.iter().try_for_each(|(name, bytes)| Ok(std::fs::write(release.join(name), bytes)?))
}

fn pack(binary: &str, archive: Archive, written: &str) -> Tested<Vec<u8>> {
    let dir = paths::fresh("golden")?;
    // The stored backups are made from this archive, and encrypted ones could not be compressed.
    if archive != MOVING {
        site::add_store_key(dir.path())?;
    }
    let mut site = Site::start(binary, dir.path(), archive.1, None)?;
    let clients = first_half(&site)?;
    listing::expect(&site, written)?;
    if archive == MOVING {
        logs::begin_move(&site)?;
    }
    if archive == STOPPED { site.terminate() } else { site.kill() }?;
    // The only file with the path of the directory.
    let settings = dir.path().join("keys/admin.properties");
    let relative = std::fs::read_to_string(&settings)?.replace(&*dir.path().to_string_lossy(), ".");
    std::fs::write(settings, relative)?;
    compress(dir.path(), &Clients { time_ms: now_ms(), ..clients })
}

/// Returns the archive of a directory, with what its clients knew.
fn compress(dir: &Path, clients: &Clients) -> Tested<Vec<u8>> {
    std::fs::write(dir.join("clients.json"), serde_json::to_vec(clients)?)?;
    compress_files(dir)
}

fn compress_files(dir: &Path) -> Tested<Vec<u8>> {
    let out = paths::fresh("archive")?;
    let mut tar = Command::new("tar");
    let file = out.path().join("tar");
    tar.args(["--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--exclude=reserve"]);
    process::succeed(tar.arg("-cf").arg(&file).arg("-C").arg(dir).arg("."), b"", TIMEOUT)?;
    let mut encoder = zstd::Encoder::new(Vec::new(), 19)?;
    // The replicas of a log are far apart in the archive.
    encoder.long_distance_matching(true)?;
    std::io::copy(&mut std::fs::File::open(file)?, &mut encoder)?;
    let packed = encoder.finish()?;
    assert!(packed.len() <= ARCHIVE_BYTES_MAX, "the archive has {} bytes", packed.len());
    Ok(packed)
}

/// Repeats `step` until it succeeds, because nodes reject requests while they elect leaders and load state.
fn retry<T>(what: &str, mut step: impl FnMut() -> Tested<T>) -> Tested<T> {
    let mut last = String::new();
    let keep =
        |failed: &Failed, last: &mut String| failed.message().unwrap_or_default().clone_into(last);
    let value = until(what, || Ok(step().inspect_err(|it| keep(it, &mut last)).ok()));
    value.map_err(|_| format!("{what}: {last}").into())
}

/// Turns the error code of a response into an error.
fn check(code: i16) -> Tested {
    (code == 0).then_some(()).ok_or_else(|| format!("error {code}").into())
}
