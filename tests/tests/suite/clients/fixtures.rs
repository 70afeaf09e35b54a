//! The fixtures of `broker/fixtures`, installed from their archives as `docs/develop/testing.md` says.
//!
//! Each language has two files in `tests/clients/fixtures`. In `orders`, a real client loses a response and
//! its leader, and each record is stored once. `failures` has four tests that the fixture must fail.
#![allow(clippy::disallowed_methods, reason = "other programs read these files")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use vltava_tests::harness::{Need, Suite, Tested, paths, process, toolchain};

use crate::suite::BINARY;

const DEADLINE: Duration = Duration::from_mins(3);
const TAR: Need = Need::Program("tar", "tar");

/// The commands of a test runner.
struct Runner {
    orders: Command,
    failures: Command,
    /// A text in its output, and how often it is there if all of `failures` have failed.
    all_failed: (&'static str, usize),
}

/// Installs an archive in a project's directory.
type Install = fn(&Path, &Path) -> Tested<Runner>;

pub(super) fn add(suite: &mut Suite) {
    let languages: [(&str, &[Need], Install); 5] = [
        ("python", &[TAR, Need::Python], python),
        ("java", &[TAR, Need::JAVA], java),
        ("node", &[TAR, Need::Node], node),
        ("go", &[TAR, Need::Go], go),
        ("rust", &[TAR], rust),
    ];
    for (language, needs, install) in languages {
        let test = fixture_injects_faults_and_reports_failures;
        suite
            .add_case(test, language, move |test| test(language, install))
            .needs(needs)
            .extended()
            .takes(12, 50);
    }
}

fn fixture_injects_faults_and_reports_failures(language: &str, install: Install) -> Tested {
    let project = paths::fresh("fixture")?;
    let project = project.path();
    for entry in fs::read_dir(paths::tests_crate().join("clients/fixtures"))? {
        let entry = entry?;
        fs::copy(entry.path(), project.join(entry.file_name()))?;
    }
    succeed(Command::new(paths::tests_crate().join("../broker/fixtures/pack")).arg(project))?;
    let archive = format!("vltava-testing-{language}-{}.tar.gz", env!("CARGO_PKG_VERSION"));
    let Runner { mut orders, mut failures, all_failed } = install(project, &project.join(archive))?;

    succeed(orders.current_dir(project).env("VLTAVA_BINARY", BINARY))?;

    // This time, the fixture finds the binary in PATH.
    let bin = project.join("bin");
    fs::create_dir(&bin)?;
    std::os::unix::fs::symlink(BINARY, bin.join("vltava"))?;
    let path = format!("{}:{}", bin.display(), std::env::var("PATH")?);
    failures.current_dir(project).env_remove("VLTAVA_BINARY").env("PATH", path);
    let output = process::run(&mut failures, b"", DEADLINE)?;
    let text = output.stdout + &output.stderr;
    assert!(!output.status.success(), "{text}");
    for (part, count) in [all_failed, ("--- log of node 1 ---", 2), ("cannot read the log", 0)] {
        assert_eq!(text.matches(part).count(), count, "{part} in:\n{text}");
    }
    for part in ["vltava: close: ", "vltava: start: ", "explode", "add vltava to PATH", " INFO "] {
        assert!(text.contains(part), "no {part} in:\n{text}");
    }
    Ok(())
}

fn python(project: &Path, archive: &Path) -> Tested<Runner> {
    let python = toolchain::python()?;
    let packages = project.join("packages");
    let mut pip = Command::new(&python);
    pip.args(["-m", "pip", "install", "--no-index", "--no-deps", "--no-build-isolation"]);
    succeed(pip.args(["--no-cache-dir", "--target"]).arg(&packages).arg(archive))?;
    let test = |file| {
        let mut pytest = Command::new(&python);
        pytest.args(["-m", "pytest", "--tb=short", file]).env("PYTHONPATH", &packages);
        pytest
    };
    // The test with the unused fault passes, and its teardown has the error.
    let all_failed = ("1 failed, 1 passed, 3 errors", 1);
    Ok(Runner { orders: test("test_orders.py"), failures: test("test_failures.py"), all_failed })
}

fn java(project: &Path, archive: &Path) -> Tested<Runner> {
    let java = toolchain::java()?;
    let fixture = project.join("vltava-testing-java");
    unpack(project, archive)?;
    succeed(toolchain::maven_command().arg("compiler:compile").current_dir(&fixture))?;
    let classes = fixture.join("target/classes");
    let java = java.with_classes(&classes);
    let mut javac = java.command("com.sun.tools.javac.Main");
    javac.args(["-proc:none", "-d"]).arg(classes).current_dir(project);
    succeed(javac.args(["OrdersTest.java", "FailuresTest.java"]))?;
    let test = |class| {
        let mut junit = java.command("org.junit.platform.console.ConsoleLauncher");
        junit.args(["execute", "--fail-if-no-tests", "--select-class", class]);
        junit
    };
    let all_failed = (" 4 tests failed", 1);
    Ok(Runner { orders: test("OrdersTest"), failures: test("FailuresTest"), all_failed })
}

fn node(project: &Path, archive: &Path) -> Tested<Runner> {
    let clients = toolchain::node()?.join("node_modules");
    fs::write(project.join("package.json"), "{}")?;
    let mut npm = Command::new("npm");
    npm.args(["install", "--save-dev", "--offline", "--no-audit", "--no-fund"]);
    succeed(npm.arg(archive).current_dir(project))?;
    let test = |file| {
        let mut node = Command::new("node");
        node.args(["--test-reporter=tap", file]).env("NODE_PATH", &clients);
        node
    };
    let all_failed = ("# fail 4", 1);
    Ok(Runner { orders: test("orders.test.js"), failures: test("failures.test.js"), all_failed })
}

fn go(project: &Path, archive: &Path) -> Tested<Runner> {
    unpack(project, archive)?;
    // With the versions of the other clients, Go's cache has the compiled packages.
    for file in ["go.mod", "go.sum"] {
        fs::copy(paths::tests_crate().join("clients/go").join(file), project.join(file))?;
    }
    let mut edit = toolchain::go_command(project)?;
    edit.args(["mod", "edit", "-require=vltava/vltavatest@v0.0.0"]);
    succeed(edit.arg("-replace=vltava/vltavatest=./vltava-testing-go"))?;
    let mut build = toolchain::go_command(project)?;
    succeed(build.args(["test", "-c", "-vet=off", "-ldflags=-s -w", "-o", "shop.test"]))?;
    let test = |selection| {
        let mut tests = Command::new(project.join("shop.test"));
        tests.args([selection, "TestFailure"]);
        tests
    };
    let all_failed = ("--- FAIL: ", 4);
    Ok(Runner { orders: test("-test.skip"), failures: test("-test.run"), all_failed })
}

fn rust(project: &Path, archive: &Path) -> Tested<Runner> {
    const MANIFEST: &str = r#"
        package = { name = "shop", edition = "2024" }
        test = [{ name = "orders", path = "orders.rs" }, { name = "failures", path = "failures.rs" }]
        dev-dependencies.vltava-testing.path = "vltava-testing-rust"
        profile.dev.debug = false
        [workspace]
    "#;
    unpack(project, archive)?;
    fs::write(project.join("Cargo.toml"), MANIFEST)?;
    let libraries = project.join("libraries");
    let rdkafka = compiled_rdkafka(&libraries)?;
    let flags =
        format!("--extern=rdkafka={}\x1f-Ldependency={}", rdkafka.display(), libraries.display());
    let test = |name| {
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["test", "--offline", "--target-dir", "target", "--test", name]);
        cargo.env("CARGO_ENCODED_RUSTFLAGS", &flags).env_remove("RUST_TEST_NOCAPTURE");
        cargo
    };
    let all_failed = ("0 passed; 4 failed", 1);
    Ok(Runner { orders: test("orders"), failures: test("failures"), all_failed })
}

/// Links all libraries of this program's build into `links`, and returns the newest build of rdkafka among
/// them. Compiling it again would take minutes.
fn compiled_rdkafka(links: &Path) -> Tested<PathBuf> {
    // Cargo writes each file to `build/PACKAGE/HASH/out`.
    let program = std::env::current_exe()?;
    let build = program.ancestors().nth(4).ok_or("this program is not in Cargo's directory")?;
    let mut files = vec![build.to_owned()];
    for below in ["", "", "out"] {
        let directories = files.iter().filter_map(|path| fs::read_dir(path.join(below)).ok());
        files = directories.flatten().map(|entry| Ok(entry?.path())).collect::<Tested<_>>()?;
    }
    fs::create_dir(links)?;
    let mut builds = Vec::new();
    for file in files {
        let name = file.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let extension = file.extension().and_then(|it| it.to_str()).unwrap_or_default();
        // The outputs of build scripts have no hash in their names.
        if name.contains('-') && ["rlib", "rmeta", "so"].contains(&extension) {
            std::os::unix::fs::symlink(&file, links.join(name))?;
        }
        if name.starts_with("librdkafka-") && extension == "rlib" {
            builds.push((file.metadata()?.modified()?, links.join(name)));
        }
    }
    Ok(builds.into_iter().max().ok_or("cannot find the compiled rdkafka")?.1)
}

fn unpack(project: &Path, archive: &Path) -> Tested {
    succeed(Command::new("tar").arg("-xf").arg(archive).current_dir(project))
}

fn succeed(command: &mut Command) -> Tested {
    process::succeed(command, b"", DEADLINE).map(drop)
}
