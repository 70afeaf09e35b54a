//! What an older build does with a log that has the internal batch of the tests' cluster version.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use vltava_tests::harness::{Broker, BrokerOptions, Release, Tested, eventually, process};

use super::TIMEOUT;
use crate::suite::{BINARY, vltava};

const NEWER: &str = "was written by a newer version of Vltava";

/// The file `version` normally stops an older build first. Here an operator has restored an older one.
pub(super) fn log_of_a_newer_version_is_not_repaired() -> Tested {
    let mut broker = Broker::start(BrokerOptions::new(BINARY).stable_port()?)?;
    let bootstrap = broker.bootstrap().to_owned();
    let dir = broker.data_dir().to_owned();
    let run = |arguments: &str, input: &[u8]| {
        let mut command = vltava();
        command.args(arguments.split(' ')).args(["--bootstrap", &bootstrap]);
        process::succeed(&mut command, input, TIMEOUT)
    };
    let dump = |release: Release| -> Tested<process::Output> {
        let mut command = vltava();
        command.env("VLTAVA_NEWEST_VERSION", release.version().to_string()).args(["log", "dump"]);
        process::run(command.args(segments(&dir)?.keys()), b"", TIMEOUT)
    };
    let old_version = std::fs::read(dir.join("version"))?;
    Release::Next.restart(&mut broker)?;
    run("topic create t", b"")?;
    run("produce t", b"before\n")?;
    assert!(dump(Release::Current)?.status.success(), "nothing is new before finalizing");
    run("cluster finalize", b"")?;
    eventually("the new batch", || Ok(dump(Release::Next)?.stdout.contains(" Next ")))?;
    run("produce t", b"after\n")?;
    broker.kill9()?;

    let dumped = dump(Release::Current)?;
    assert!(dumped.stdout.contains(NEWER) && dumped.stderr.contains(NEWER), "{dumped:?}");
    assert!(!dumped.stdout.contains("DAMAGED"), "{dumped:?}");
    #[allow(clippy::disallowed_methods)] // An operator edits the directory.
    std::fs::write(dir.join("version"), old_version)?;
    let before = segments(&dir)?;
    let mut repair = vltava();
    repair.args(["log", "repair", "--execute", "--data-dir"]).arg(&dir);
    let repaired = process::run(&mut repair, b"", TIMEOUT)?;
    assert!(!repaired.status.success() && repaired.stderr.contains(NEWER), "{repaired:?}");
    assert!(segments(&dir)? == before, "a segment has changed");

    Release::Next.restart(&mut broker)?;
    assert_eq!(run("consume t --from-beginning --max-messages 2", b"")?.stdout, "before\nafter\n");
    Ok(())
}

/// The content of each segment in a data directory.
fn segments(dir: &Path) -> Tested<BTreeMap<PathBuf, Vec<u8>>> {
    let mut segments = BTreeMap::new();
    for replica in std::fs::read_dir(dir.join("logs"))? {
        for file in std::fs::read_dir(replica?.path())? {
            let path = file?.path();
            if path.extension().is_some_and(|extension| extension == "log") {
                segments.insert(path.clone(), std::fs::read(path)?);
            }
        }
    }
    segments.retain(|_, content| !content.is_empty());
    Ok(segments)
}
