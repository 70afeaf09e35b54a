//! The file `version` in a data directory: the cluster version that a build must support to open it.
//!
//! ```text
//! {"cluster_version":5,"first_release":"1.0","build_version":7,"build_since_ms":1767225600000}
//! ```
//!
//! It is written before anything else in a new directory, and replaced atomically. Every release must keep
//! the first two fields, since older builds read them to explain their rejection. The others are optional.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use vltava_metadata::ClusterVersion;
use vltava_protocol::ids::Timestamp;
use vltava_storage::disk::Disk;
use vltava_storage::paths::WAL_DIR;

use super::small_file::{self, Durability};

const NAME: &str = "version";

/// The version of a data directory. The default has no file, for unit tests.
#[derive(Debug, Default)]
pub struct VersionFile {
    /// The disk with the file, and the path of its root for messages.
    place: Option<(Arc<dyn Disk>, PathBuf)>,
    /// Locked during a write.
    writing: Mutex<()>,
    content: Mutex<Content>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Content {
    cluster_version: ClusterVersion,
    /// The first release that supports it.
    first_release: String,
    /// The newest version of the build that ran last, and when such a build first ran.
    #[serde(default)]
    build_version: ClusterVersion,
    #[serde(default)]
    build_since_ms: i64,
}

impl Content {
    /// The supported version that the other fields indicate, if `cluster_version` is not supported. The file
    /// has no checksum, but a newer version comes with a newer release, and with a newer build.
    fn version_before_damage(&self) -> Option<ClusterVersion> {
        let mut supported = ClusterVersion::FIRST.0..=ClusterVersion::newest().0;
        if supported.contains(&self.cluster_version.0)
            || self.build_version > ClusterVersion::newest()
        {
            return None;
        }
        supported
            .find(|it| ClusterVersion(*it).first_release() == self.first_release)
            .map(ClusterVersion)
    }
}

/// Why a build cannot use a data directory, or a cluster version.
#[derive(Debug, thiserror::Error)]
pub enum VersionError {
    #[error(
        "the data directory {} has cluster version {version}, and this build supports up to {}: use \
         Vltava {release} or later. Nothing was changed",
        dir.display(), ClusterVersion::newest()
    )]
    Newer { dir: PathBuf, version: ClusterVersion, release: String },
    #[error(
        "the data directory {} was written by a build before Vltava 1.0, or has lost its file `{NAME}`. \
         Nothing was changed. If the file is lost, copy it from another node or from the newest backup, \
         and start the newest release that has run here. Otherwise keep this directory, start on another \
         one, and copy the records with `vltava mirror`", .0.display()
    )]
    Older(PathBuf),
    #[error(
        "{} is damaged: it has cluster version {found}, but names the release of version {expected}. Copy \
         that file from another node or from a backup, or set its `cluster_version` to {expected}",
        path.display()
    )]
    Damaged { path: PathBuf, found: ClusterVersion, expected: ClusterVersion },
    #[error("cannot parse {}: {source}. Copy that file from another node, or from a backup", path.display())]
    Invalid { path: PathBuf, source: serde_json::Error },
    #[error("cannot access {}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("this build supports cluster versions up to {}, not {}", ClusterVersion::newest(), .0)]
    Unsupported(ClusterVersion),
}

impl VersionFile {
    /// Checks that this build can open a directory, which may be empty or missing. Writes nothing.
    pub fn check(dir: &Path) -> Result<(), VersionError> {
        // In this order, because another process may be creating first the file and then the data.
        let has_data = dir.join(WAL_DIR).is_dir();
        parse(dir, has_data, std::fs::read(dir.join(NAME))).map(drop)
    }

    /// Like [`VersionFile::check`], and creates the file in a new directory. The caller must hold the lock of
    /// the directory `dir`, which is the root of `disk`.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, now: Timestamp) -> Result<Self, VersionError> {
        let found = read(&*disk, dir)?;
        let build_version = ClusterVersion::newest();
        let content = match found {
            Some(found) if found.build_version == build_version => found,
            Some(found) => {
                let content = Content { build_version, build_since_ms: now.0, ..found };
                // A node must be able to start on a full disk.
                if let Err(error) = write(&*disk, dir, &content) {
                    tracing::warn!(%error, "cannot store the time of the upgrade");
                }
                content
            }
            None => {
                let cluster_version = ClusterVersion::FIRST;
                let first_release = cluster_version.first_release().to_owned();
                let content = Content {
                    cluster_version,
                    first_release,
                    build_version,
                    build_since_ms: now.0,
                };
                write(&*disk, dir, &content)?;
                content
            }
        };
        Ok(Self {
            place: Some((disk, dir.to_owned())),
            writing: Mutex::default(),
            content: Mutex::new(content),
        })
    }

    /// Fails if this build does not support `version`.
    pub fn check_supported(version: ClusterVersion) -> Result<(), VersionError> {
        if version > ClusterVersion::newest() {
            return Err(VersionError::Unsupported(version));
        }
        Ok(())
    }

    /// The version in the file. It is above that of the cluster while an operator finalizes.
    pub fn cluster_version(&self) -> ClusterVersion {
        self.content.lock().cluster_version
    }

    /// Since when the directory has been used by builds with the newest version of this one.
    pub fn build_since(&self) -> Timestamp {
        Timestamp(self.content.lock().build_since_ms)
    }

    /// Makes builds that do not support `version` reject the directory. Blocks until that is durable.
    pub fn raise(&self, version: ClusterVersion) -> Result<(), VersionError> {
        Self::check_supported(version)?;
        let _writing = self.writing.lock();
        let mut content = self.content.lock().clone();
        if version > content.cluster_version {
            content.cluster_version = version;
            version.first_release().clone_into(&mut content.first_release);
            self.place.iter().try_for_each(|(disk, dir)| write(&**disk, dir, &content))?;
            *self.content.lock() = content;
        }
        Ok(())
    }
}

fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Content>, VersionError> {
    let names = disk.list(Path::new(""));
    let names = names.map_err(|source| VersionError::Io { path: dir.to_owned(), source })?;
    let file = match small_file::read(disk, NAME) {
        // A disk opens files for writing too, but root may have copied this one from another node.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            std::fs::read(dir.join(NAME))
        }
        file => file,
    };
    parse(dir, names.iter().any(|name| name == WAL_DIR), file)
}

/// The content of the `file` in `dir` if this build supports it; `None` for a new directory.
fn parse(
    dir: &Path,
    has_data: bool,
    file: io::Result<Vec<u8>>,
) -> Result<Option<Content>, VersionError> {
    let path = dir.join(NAME);
    let content: Content = match file {
        Ok(bytes) => serde_json::from_slice(&bytes)
            .map_err(|source| VersionError::Invalid { path, source })?,
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            return Err(VersionError::Io { path, source });
        }
        Err(_) if has_data => return Err(VersionError::Older(dir.to_owned())),
        Err(_) => return Ok(None),
    };
    let version = content.cluster_version;
    if let Some(expected) = content.version_before_damage() {
        return Err(VersionError::Damaged { path: dir.join(NAME), found: version, expected });
    }
    if version < ClusterVersion::FIRST {
        return Err(VersionError::Older(dir.to_owned()));
    }
    if version > ClusterVersion::newest() {
        let release = content.first_release.escape_debug().to_string();
        return Err(VersionError::Newer { dir: dir.to_owned(), version, release });
    }
    Ok(Some(content))
}

fn write(disk: &dyn Disk, dir: &Path, content: &Content) -> Result<(), VersionError> {
    let line = serde_json::to_string(content).expect("strings and numbers are JSON") + "\n";
    small_file::replace(disk, NAME, line.as_bytes(), Durability::Synced)
        .map_err(|source| VersionError::Io { path: dir.join(NAME), source })
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "these files are those of other builds")]
mod tests {
    use vltava_storage::disk::mapped::MappedDisk;

    use super::*;

    fn open(dir: &Path, now: Timestamp) -> Result<VersionFile, VersionError> {
        VersionFile::open(MappedDisk::open(dir).unwrap(), dir, now)
    }

    #[test]
    fn new_directory_gets_the_file_once() {
        let dir = tempfile::tempdir().unwrap();
        for now in [7, 8] {
            let file = open(dir.path(), Timestamp(now)).unwrap();
            assert!(matches!(file.raise(ClusterVersion::NEXT), Err(VersionError::Unsupported(_))));
        }
        let expected =
            r#"{"cluster_version":5,"first_release":"1.0","build_version":7,"build_since_ms":7}"#;
        assert_eq!(std::fs::read_to_string(dir.path().join(NAME)).unwrap().trim(), expected);
    }

    #[test]
    fn directory_of_the_first_release_keeps_its_version_until_it_is_raised() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(NAME);
        let stored = || std::fs::read_to_string(&path).unwrap();
        let old =
            r#"{"cluster_version":5,"first_release":"1.0","build_version":5,"build_since_ms":7}"#;
        std::fs::write(&path, old).unwrap();

        let file = open(dir.path(), Timestamp(8)).unwrap();
        let opened =
            r#"{"cluster_version":5,"first_release":"1.0","build_version":7,"build_since_ms":8}"#;
        assert_eq!(stored().trim(), opened);

        file.raise(ClusterVersion::V6).unwrap();
        let raised =
            r#"{"cluster_version":6,"first_release":"1.1","build_version":7,"build_since_ms":8}"#;
        assert_eq!(stored().trim(), raised);
    }

    #[test]
    fn directory_of_another_version_is_rejected_unchanged() {
        for (content, expected) in [
            (None, "before Vltava 1.0"),
            (Some(r#"{"cluster_version":4,"first_release":"0.9"}"#), "before Vltava 1.0"),
            (
                Some(r#"{"cluster_version":9,"first_release":"1.4","more":[]}"#),
                "Vltava 1.4 or later",
            ),
            (Some(r#"{"cluster_version":14,"first_release":"1.1"}"#), "`cluster_version` to 6"),
            (Some(r#"{"cluster_version":4,"first_release":"1.0"}"#), "`cluster_version` to 5"),
            (
                Some(r#"{"cluster_version":8,"first_release":"1.0","build_version":8}"#),
                "has cluster version 8, and this build supports",
            ),
            (Some(""), "cannot parse"),
            (Some(r#"{"first_release":"1.0"}"#), "cannot parse"),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join(NAME);
            std::fs::create_dir(dir.path().join(WAL_DIR)).unwrap();
            if let Some(content) = content {
                std::fs::write(&path, content).unwrap();
            }
            let error = open(dir.path(), Timestamp(7)).unwrap_err().to_string();
            assert!(error.contains(expected), "{content:?}: {error}");
            assert_eq!(VersionFile::check(dir.path()).unwrap_err().to_string(), error);
            assert_eq!(std::fs::read_to_string(&path).ok().as_deref(), content);
        }
    }
}
