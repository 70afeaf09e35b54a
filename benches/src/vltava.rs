//! Our own broker: the real binary, which is built if it does not exist.

use std::env;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;
use vltava_kit::{Broker, BrokerOptions, paths};

use crate::error::{BenchError, foreign, io_error};

/// The address of a listener on a free port.
pub(crate) const ANY_PORT: &str = "127.0.0.1:0";

/// The options of a broker without an admin listener, and with `settings` as `key=value`.
pub(crate) fn serving(binary: &Path, settings: &[&str]) -> BrokerOptions {
    let options = BrokerOptions::new(binary).admin("off");
    settings.iter().fold(options, |options, setting| options.argument("--set").argument(setting))
}

/// The options of this program as a broker that runs pipelines (see [`crate::embed`]).
pub(crate) fn embedded() -> Result<BrokerOptions, BenchError> {
    Ok(serving(&own_path()?, &[]))
}

/// Starts a broker and waits until it is ready. Unlike a test, a benchmark never uses an external one.
pub(crate) fn launch(options: BrokerOptions) -> Result<Broker, BenchError> {
    let mut broker = Broker::prepare(options)?;
    broker.restart()?;
    Ok(broker)
}

/// Stops a broker gracefully, because an instrumented binary writes no profile if it is killed.
pub(crate) fn stop(broker: &mut Broker) -> Result<(), BenchError> {
    let status = broker.terminate()?;
    if status.success() { Ok(()) } else { Err(foreign("stopping the broker")(status)) }
}

/// The path of this program.
pub(crate) fn own_path() -> Result<PathBuf, BenchError> {
    env::current_exe().map_err(io_error("cannot find this program"))
}

/// Returns the path of the broker's binary next to this program. Builds it if it does not exist.
pub(crate) fn find_or_build() -> Result<PathBuf, BenchError> {
    let own = own_path()?;
    let path = own.with_file_name("vltava");
    if !path.exists() {
        let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        let manifest = Path::new(env!("CARGO_MANIFEST_DIR")).join("../Cargo.toml");
        cargo.args([
            "build",
            "--package",
            "vltava-cli",
            "--bin",
            "vltava",
            "--profile",
            profile(&own),
        ]);
        cargo.arg("--manifest-path").arg(manifest);
        // The target directory follows from the path of this program, regardless of the environment.
        if let Some(target) = own.parent().and_then(Path::parent) {
            cargo.arg("--target-dir").arg(target);
        }
        let status = cargo.status().map_err(io_error("cannot run cargo"))?;
        if !status.success() {
            return Err(BenchError::Build);
        }
    }
    Ok(path)
}

/// The profile that this program was built with. Its directory has the same name, except for `dev`.
fn profile(own: &Path) -> &str {
    match own.parent().and_then(Path::file_name).and_then(OsStr::to_str) {
        None | Some("debug") => "dev",
        Some(name) => name,
    }
}

/// Creates a directory on the disk of the build directory.
pub(crate) fn scratch() -> Result<TempDir, BenchError> {
    Ok(paths::fresh("bench")?)
}
