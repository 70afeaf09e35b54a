//! What system tests need from the machine, and the Debian packages that provide it.
//!
//! `.ci/run` installs the same packages. It does not install the toolchains of other languages, because
//! Debian's are too old.

use std::fmt;
use std::process::Command;
use std::time::Duration;

use rustix::process::{Resource, geteuid, getrlimit};

use super::{Network, Tested, Volume, process, s3, toolchain};

/// A tool or a permission.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Need {
    /// The clients in `tests/clients/python`.
    Python,
    /// Chromium, and its driver in `tests/clients/browser`.
    Browser,
    /// A Maven project in `tests/clients`, by the name of its directory.
    Maven(&'static str),
    /// The clients in `tests/clients/go`.
    Go,
    /// The Go program in `broker/examples/workers`.
    GoWorker,
    /// The clients in `tests/clients/node`.
    Node,
    /// The S3 server `minio`, for which Debian has no package.
    Minio,
    /// A program, and its Debian package.
    Program(&'static str, &'static str),
    /// Permission to mount a [`Volume`].
    Mounts,
    /// Permission to create a [`Network`].
    Namespaces,
    /// This many open files in one process.
    OpenFiles(u64),
}

/// Why a test cannot run on this machine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Missing {
    /// No installation can provide this, so it is not a failure in continuous integration.
    Root,
    Package(&'static str),
    Other(String),
}

type Installer = Box<dyn FnOnce() -> Tested + Send>;

impl Need {
    /// Apache Kafka's broker, clients and tools, with our programs that use them.
    pub const JAVA: Self = Self::Maven("java");

    /// What an [`s3::Server`] needs.
    pub fn s3() -> &'static [Self] {
        const CURL: Need = Need::Program("curl", "curl");
        if std::env::var(s3::ADDRESS).is_ok() { &[CURL] } else { &[CURL, Self::Minio] }
    }

    pub(super) fn check(self) -> Result<(), Missing> {
        match self {
            Self::Python => {
                let name = toolchain::python_name();
                let mut python = Command::new(&name);
                python.args(["-c", "import ensurepip"]);
                let imported = process::succeed(&mut python, b"", Duration::from_mins(1));
                let missing = Missing::Other(format!("needs {name} with the module venv"));
                imported.map(drop).map_err(|_| missing)
            }
            Self::Browser => {
                toolchain::chromium().ok_or(Missing::Package("chromium-headless-shell"))?;
                Self::Python.check()
            }
            Self::Maven(_) => language("Java 25 and Maven 3.10", &["javac", "mvn"]),
            Self::Go | Self::GoWorker => language("Go 1.27", &["go"]),
            Self::Node => language("Node.js 26", &["node", "npm"]),
            Self::Minio => s3::minio().map(drop).ok_or_else(|| {
                Missing::Other("needs minio, which `.ci/run` installs with micromamba".to_owned())
            }),
            Self::Program(program, package) => programs(&[(program, package)]),
            Self::Mounts | Self::Namespaces if !geteuid().is_root() => Err(Missing::Root),
            Self::Mounts => {
                programs(&[
                    ("mkfs.ext4", "e2fsprogs"),
                    ("mount", "mount"),
                    ("python3", "python3"),
                ])?;
                let mounted = Volume::tmpfs(64 << 20)
                    .and_then(|below| Volume::ext4(&below.path(), 64 << 20).map(drop));
                permitted("mount a file system", mounted)
            }
            Self::Namespaces => {
                programs(&[("ip", "iproute2"), ("tc", "iproute2")])?;
                permitted("create a network namespace", Network::new(1).map(drop))
            }
            Self::OpenFiles(count) => match getrlimit(Resource::Nofile).current {
                Some(limit) if limit < count => {
                    Err(Missing::Other(format!("needs `ulimit -n {count}`")))
                }
                _ => Ok(()),
            },
        }
    }

    /// What must be downloaded or compiled before the first test: a name, and the function that does it.
    pub(super) fn installer(self) -> Option<(&'static str, Installer)> {
        Some(match self {
            Self::Python => ("python", Box::new(|| toolchain::python().map(drop))),
            Self::Browser => ("browser", Box::new(|| toolchain::browser().map(drop))),
            Self::Maven(name) => (name, Box::new(move || toolchain::maven(name).map(drop))),
            Self::Go => ("go", Box::new(|| toolchain::go().map(drop))),
            Self::GoWorker => ("go-worker", Box::new(|| toolchain::go_worker().map(drop))),
            Self::Node => ("node", Box::new(|| toolchain::node().map(drop))),
            Self::Minio
            | Self::Program(..)
            | Self::Mounts
            | Self::Namespaces
            | Self::OpenFiles(_) => {
                return None;
            }
        })
    }
}

fn programs(programs: &[(&str, &'static str)]) -> Result<(), Missing> {
    let missing = programs.iter().find(|(program, _)| process::find(program).is_none());
    missing.map_or(Ok(()), |(_, package)| Err(Missing::Package(package)))
}

/// Only looks for the programs. If they are too old, the installation of the clients reports it.
fn language(name: &str, programs: &[&str]) -> Result<(), Missing> {
    let is_installed = programs.iter().all(|program| process::find(program).is_some());
    if is_installed { Ok(()) } else { Err(Missing::Other(format!("needs {name}"))) }
}

fn permitted(what: &str, tried: Tested) -> Result<(), Missing> {
    tried.map_err(|failed| {
        Missing::Other(format!("cannot {what}: {}", failed.message().unwrap_or("no message")))
    })
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Root => f.write_str("needs root"),
            Self::Package(package) => write!(f, "needs the Debian package {package}"),
            Self::Other(reason) => f.write_str(reason),
        }
    }
}
