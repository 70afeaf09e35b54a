//! The files of a release, packed from the binary under test.
//!
//! The checks are in `broker/packaging/check`, which also tests a real release without building these tests.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;
use vltava_tests::harness::{Fixture, Need, Shared, Suite, Tested, paths, process};

use crate::suite::BINARY;

/// Longer than the limit that the script sets for a check, so that it can print its logs.
const DEADLINE: Duration = Duration::from_mins(12);

/// What packing and every check need.
const COMMON: &[Need] = &[
    Need::Namespaces,
    Need::Program("dpkg-deb", "dpkg"),
    Need::Program("jq", "jq"),
    Need::Program("python3", "python3-venv"),
];

pub(super) fn add(suite: &mut Suite) {
    let artifacts = Shared::new(1, Artifacts::pack);
    suite
        .add_with(&artifacts, binary_in_an_empty_root_stores_a_record_and_forms_a_cluster)
        .needs(COMMON)
        .extended()
        .takes(5, 90);
    suite
        .add_with(&artifacts, image_has_the_settings_of_the_dockerfile_and_stores_a_record)
        .needs(COMMON)
        .needs(&[Need::Program("umoci", "umoci")])
        .extended()
        .takes(5, 90);
    suite
        .add_with(&artifacts, package_starts_nothing_and_a_purge_keeps_the_records)
        .needs(COMMON)
        .needs(&[Need::Program("systemd-analyze", "systemd")])
        .extended()
        .takes(5, 90);
    suite
        .add_with(&artifacts, cluster_continues_its_pipeline_after_all_nodes_are_killed)
        .needs(COMMON)
        .extended()
        .takes(20, 90);
    suite
        .add(small_static_program_packs_to_valid_and_reproducible_files)
        .needs(COMMON)
        .needs(&[Need::Program("docker-compose", "docker-compose")])
        .needs(&[Need::Program("lintian", "lintian")])
        .extended()
        .takes(20, 100);
    suite.add(scripts_pass_shellcheck).needs(&[Need::Program("shellcheck", "shellcheck")]);
}

/// The output of `release`.
struct Artifacts {
    directory: TempDir,
    log: String,
}

impl Artifacts {
    fn pack() -> Tested<Self> {
        let directory = paths::fresh("artifacts")?;
        let mut release = Command::new(packaging().join("release"));
        // The sources may have no history.
        release.env("SOURCE_DATE_EPOCH", "1700000000");
        release.args(["--binary", BINARY, "--allow-dynamic", "--fast", "--out"]);
        let output = process::succeed(release.arg(directory.path()), b"", DEADLINE)?;
        Ok(Self { directory, log: output.stdout + &output.stderr })
    }

    fn check(&self, name: &str) -> Tested {
        let mut check = Command::new(packaging().join("check"));
        check.arg("--allow-dynamic").arg(self.directory.path()).arg(name);
        process::succeed(&mut check, b"", DEADLINE).map(drop)
    }
}

impl Fixture for Artifacts {
    fn log(&self) -> String {
        self.log.clone()
    }
}

fn binary_in_an_empty_root_stores_a_record_and_forms_a_cluster(artifacts: &Artifacts) -> Tested {
    artifacts.check("binary")
}

fn image_has_the_settings_of_the_dockerfile_and_stores_a_record(artifacts: &Artifacts) -> Tested {
    artifacts.check("image")
}

fn package_starts_nothing_and_a_purge_keeps_the_records(artifacts: &Artifacts) -> Tested {
    artifacts.check("deb")
}

fn cluster_continues_its_pipeline_after_all_nodes_are_killed(artifacts: &Artifacts) -> Tested {
    artifacts.check("cluster")
}

fn small_static_program_packs_to_valid_and_reproducible_files() -> Tested {
    let mut check = Command::new(packaging().join("check"));
    process::succeed(check.arg("--self"), b"", DEADLINE).map(drop)
}

fn scripts_pass_shellcheck() -> Tested {
    let scripts = [
        "../../.cargo/protoc",
        "../../benches/measure",
        "../../benches/namespaces",
        "../fixtures/pack",
        "architectures.sh",
        "build",
        "check",
        "pgo-rustc",
        "release",
        "debian/postinst",
        "debian/postrm",
        "debian/prerm",
    ];
    let mut shellcheck = Command::new("shellcheck");
    process::succeed(shellcheck.current_dir(packaging()).args(scripts), b"", DEADLINE).map(drop)
}

fn packaging() -> PathBuf {
    paths::tests_crate().join("../broker/packaging")
}
