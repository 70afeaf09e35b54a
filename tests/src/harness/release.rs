//! The releases as which the tests' binaries can run, for tests of upgrades.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use vltava_metadata::ClusterVersion;

use super::{Broker, BrokerOptions, Failed, Tested};
use crate::under_test::NEWEST_VERSION;

/// The time of the last change and the content of each file and directory.
type Files = BTreeMap<PathBuf, (SystemTime, Vec<u8>)>;

/// What a broker supports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Release {
    /// The same as the shipped binary.
    Current,
    /// Also [`ClusterVersion::NEXT`].
    Next,
}

impl Release {
    /// The newest cluster version that it supports.
    pub fn version(self) -> u16 {
        ClusterVersion::NEXT.0 - u16::from(self == Self::Current)
    }

    /// Makes a new broker run as this release.
    pub fn options(self, options: BrokerOptions) -> BrokerOptions {
        options.environment(NEWEST_VERSION, &self.version().to_string())
    }

    /// Restarts a broker as this release, from now on. Kills it first if it is running.
    pub fn restart(self, broker: &mut Broker) -> Tested {
        broker.next_environment(NEWEST_VERSION, &self.version().to_string());
        broker.restart()
    }

    /// Kills a broker, and checks that this release exits with `reason` and changes no byte of its directory.
    pub fn check_refuses(self, broker: &mut Broker, reason: &str) -> Tested {
        broker.kill9()?;
        let (before, logged) = (files(broker.data_dir())?, broker.stderr()?.len());
        if self.restart(broker).is_ok() {
            return Err(Failed::from(format!("{self:?} starts, although: {reason}")));
        }
        let (status, stderr) = (broker.await_exit()?, broker.stderr()?.split_off(logged));
        if status.code() != Some(1) || !stderr.contains(reason) {
            return Err(Failed::from(format!("{self:?} ends with {status}: {stderr}")));
        }
        let after = files(broker.data_dir())?;
        match before.keys().chain(after.keys()).find(|it| before.get(*it) != after.get(*it)) {
            Some(path) => Err(Failed::from(format!("{self:?} has changed {}", path.display()))),
            None => Ok(()),
        }
    }
}

fn files(path: &Path) -> Tested<Files> {
    let metadata = path.metadata()?;
    let content = if metadata.is_dir() { Vec::new() } else { std::fs::read(path)? };
    let mut found = Files::from([(path.to_owned(), (metadata.modified()?, content))]);
    if metadata.is_dir() {
        for entry in std::fs::read_dir(path)? {
            found.append(&mut files(&entry?.path())?);
        }
    }
    Ok(found)
}
