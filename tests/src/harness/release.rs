//! The releases as which the tests' binaries can run, for tests of upgrades.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use vltava_metadata::ClusterVersion;

use super::{Broker, BrokerOptions, Failed, Tested};
use crate::under_test::NEWEST_VERSION;

/// The environment variable with the absolute path of a binary of release 1.0.
const FIRST_BINARY: &str = "VLTAVA_TEST_FIRST_BINARY";
/// The same for release 1.1.
const SECOND_BINARY: &str = "VLTAVA_TEST_SECOND_BINARY";

/// The time of the last change and the content of each file and directory.
type Files = BTreeMap<PathBuf, (SystemTime, Vec<u8>)>;

/// What a broker supports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Release {
    /// Release 1.0. The tests' binary acts as it, unless `VLTAVA_TEST_FIRST_BINARY` names the real one.
    First,
    /// Release 1.1. The tests' binary acts as it, unless `VLTAVA_TEST_SECOND_BINARY` names the real one.
    Second,
    /// The same as the shipped binary.
    Current,
    /// Also [`ClusterVersion::NEXT`].
    Next,
}

impl Release {
    /// The newest cluster version that it supports.
    pub fn version(self) -> u16 {
        match self {
            Self::First => ClusterVersion::FIRST.0,
            Self::Second => ClusterVersion::V6.0,
            Self::Current => ClusterVersion::NEXT.0 - 1,
            Self::Next => ClusterVersion::NEXT.0,
        }
    }

    /// The real `vltava` of this release, if the environment names it.
    pub fn real_binary(self) -> Option<PathBuf> {
        let variable = match self {
            Self::First => FIRST_BINARY,
            Self::Second => SECOND_BINARY,
            Self::Current | Self::Next => return None,
        };
        std::env::var_os(variable).map(PathBuf::from)
    }

    /// The newest earlier release whose real binary the environment names.
    pub fn newest_real() -> Option<Self> {
        [Self::Second, Self::First].into_iter().find(|release| release.real_binary().is_some())
    }

    /// The release's own build of [`embedded`](crate::embedded), if it is next to its real binary.
    pub fn real_pipelines(self) -> Option<PathBuf> {
        Some(self.real_binary()?.with_file_name("vltava-pipelines")).filter(|path| path.exists())
    }

    /// Makes a new broker run as this release.
    pub fn options(self, options: BrokerOptions) -> BrokerOptions {
        // Earlier releases exceed `memory.bytes` while another node catches up.
        let options = options.pause_sampling(self.real_binary().is_some());
        let pipelines = self.real_pipelines().filter(|_| options.has_argument("--counts"));
        match pipelines.or_else(|| self.real_binary()) {
            Some(binary) => options.substitute(Some(binary)).without_environment(NEWEST_VERSION),
            None => {
                options.substitute(None).environment(NEWEST_VERSION, &self.version().to_string())
            }
        }
    }

    /// Restarts a broker as this release, from now on. Kills it first if it is running.
    pub fn restart(self, broker: &mut Broker) -> Tested {
        broker.next_options(|options| self.options(options));
        broker.restart()
    }

    /// Kills a broker, and checks that this release exits with `reason` and changes no byte of its directory.
    pub fn check_rejects(self, broker: &mut Broker, reason: &str) -> Tested {
        broker.kill9()?;
        let before = files(broker.data_dir())?;
        let logged = broker.stderr()?.len();
        if self.restart(broker).is_ok() {
            return Err(Failed::from(format!("{self:?} starts, although: {reason}")));
        }
        let status = broker.await_exit()?;
        let stderr = broker.stderr()?.split_off(logged);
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
