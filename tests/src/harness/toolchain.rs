//! Foreign clients, installed once under `target/test-tools` by their usual package managers.
//!
//! A test that uses one declares the matching [`Need`](super::Need), so it is installed before the test
//! starts.
//!
//! A file lock guards every installation, so that parallel tests install only once. A hash of its sources is
//! stored with it, so that a changed list triggers a new installation.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::{Failed, Tested, paths, process};

/// How long an installation may take, including downloads.
const INSTALL_DEADLINE: Duration = Duration::from_mins(10);

/// The name of the interpreter for which all Python clients have builds, such as `python3.14`.
pub(super) fn python_name() -> String {
    format!("python{}", include_str!("../../../.python-version").trim())
}

/// A Python virtual environment with the clients of `tests/clients/python/requirements.txt`. Returns its
/// interpreter.
pub fn python() -> Tested<PathBuf> {
    python_with("python")
}

/// The name of the installed Chromium, if there is one. The headless shell is the fastest.
pub(super) fn chromium() -> Option<&'static str> {
    let names = ["chromium-headless-shell", "chromium", "chromium-browser", "google-chrome"];
    names.into_iter().find(|name| process::find(name).is_some())
}

/// A browser, and a Python interpreter with its driver: `tests/clients/browser/requirements.txt`.
pub fn browser() -> Tested<(&'static str, PathBuf)> {
    Ok((chromium().ok_or("chromium is not installed")?, python_with("browser")?))
}

/// A Python interpreter with the `requirements.txt` of this directory in `tests/clients`.
pub fn python_with(clients: &str) -> Tested<PathBuf> {
    pip_install(clients, &[])
}

/// The program `dbt`. `tests/clients/dbt/requirements.txt` lists its dependencies, and says why.
pub fn dbt() -> Tested<PathBuf> {
    Ok(pip_install("dbt", &["--no-deps"])?.with_file_name("dbt"))
}

fn pip_install(clients: &str, options: &[&str]) -> Tested<PathBuf> {
    let requirements = paths::tests_crate().join("clients").join(clients).join("requirements.txt");
    let root = paths::target()?.join("test-tools").join(clients);
    let interpreter = root.join("bin/python");
    let sources = [requirements.clone(), paths::tests_crate().join("../.python-version")];
    once(&root, &sources, || {
        let mut venv = Command::new(python_name());
        process::succeed(venv.args(["-m", "venv"]).arg(&root), b"", INSTALL_DEADLINE)?;
        let mut pip = Command::new(&interpreter);
        pip.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check"]);
        // The clients run with `-B`, so each start would compile any module that pip has not compiled.
        pip.args(options).args(["--compile", "-r"]);
        process::succeed(pip.arg(&requirements), b"", INSTALL_DEADLINE)?;
        Ok(())
    })?;
    Ok(interpreter)
}

/// Apache Kafka's own clients and tools, with our programs that use them.
#[derive(Debug, Clone)]
pub struct Java {
    class_path: String,
    logging: PathBuf,
}

impl Java {
    /// Adds a directory to the class path.
    #[must_use]
    pub fn with_classes(self, directory: &Path) -> Self {
        Self { class_path: format!("{}:{}", directory.display(), self.class_path), ..self }
    }

    /// A command that runs the class `main`; the caller adds the arguments.
    pub fn command(&self, main: &str) -> Command {
        let mut command = Command::new("java");
        // Small and quick to start, because these programs run for seconds, several at a time.
        command.args(["-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xmn64m"]);
        command.args(["-XX:+UnlockDiagnosticVMOptions", "-XX:-BytecodeVerificationRemote"]);
        // Codecs and RocksDB use both features, and the warnings would mix with the output of a tool.
        command.arg("--enable-native-access=ALL-UNNAMED");
        command.arg("--sun-misc-unsafe-memory-access=allow");
        command.args(["-cp", &self.class_path]);
        command.arg(format!("-Dlog4j2.configurationFile={}", self.logging.display()));
        command.arg(main);
        command
    }
}

/// Our Java programs, with the newest clients and tools.
pub fn java() -> Tested<Java> {
    maven("java")
}

/// The command `mvn`, quiet, and with a Java virtual machine for short runs.
pub fn maven_command() -> Command {
    let mut maven = Command::new("mvn");
    let options = std::env::var("MAVEN_OPTS").unwrap_or_default();
    maven.env("MAVEN_OPTS", format!("{options} -XX:TieredStopAtLevel=1"));
    maven.args(["--quiet", "--batch-mode"]);
    maven
}

/// Compiles a Maven project in `tests/clients` once and returns its class path. It may consist of
/// dependencies alone.
pub fn maven(project: &str) -> Tested<Java> {
    let clients = paths::tests_crate().join("clients");
    let (project, root) =
        (clients.join(project), paths::target()?.join("test-tools").join(project));
    let class_path = root.join("class.path");
    let programs = project.join("src/main/java");
    let mut sources = if programs.exists() { files(&programs, "java")? } else { Vec::new() };
    sources.push(project.join("pom.xml"));
    once(&root, &sources, || {
        let mut maven = maven_command();
        maven.arg("--file").arg(project.join("pom.xml"));
        maven.arg(format!("-Doutput.directory={}", root.display()));
        maven.args(["compile", "dependency:build-classpath"]);
        maven.arg(format!("-Dmdep.outputFile={}", class_path.display()));
        process::succeed(&mut maven, b"", INSTALL_DEADLINE)?;
        Ok(())
    })?;
    let dependencies = std::fs::read_to_string(class_path)?;
    let class_path = format!("{}:{}", root.join("classes").display(), dependencies.trim());
    Ok(Java { class_path, logging: clients.join("java/log4j2.properties") })
}

/// The program in `tests/clients/go` with all Go clients, compiled once. Its modules and Go's build cache are
/// kept when the program changes, so it compiles within seconds.
pub fn go() -> Tested<PathBuf> {
    let project = paths::tests_crate().join("clients/go");
    let mut sources = files(&project, "go")?;
    sources.extend([project.join("go.mod"), project.join("go.sum")]);
    go_build(("go", "clients"), &project, ".", &sources)
}

/// The Go program in `broker/examples/workers`, compiled once.
pub fn go_worker() -> Tested<PathBuf> {
    let project = paths::example_workers();
    go_build(("go-worker", "spent"), &project, "spent.go", &[project.join("spent.go")])
}

/// The command `go` in `project`, with the modules and the build cache that all tests share. It neither
/// optimizes nor writes debug information, and collects garbage less often, which saves compile time.
pub fn go_command(project: &Path) -> Tested<Command> {
    let tools = paths::target()?.join("test-tools");
    let mut go = Command::new("go");
    let flags = "-modcacherw -buildvcs=false -mod=readonly '-gcflags=all=-dwarf=false -l -N'";
    go.current_dir(project).env("GOFLAGS", flags).env("GOGC", "400");
    // Never download a newer toolchain: the installed one must work.
    go.env("GOTOOLCHAIN", "local").env("GOMODCACHE", tools.join("go-modules"));
    go.env("GOCACHE", tools.join("go-cache"));
    Ok(go)
}

fn go_build(
    (name, program): (&str, &str),
    project: &Path,
    package: &str,
    sources: &[PathBuf],
) -> Tested<PathBuf> {
    let root = paths::target()?.join("test-tools").join(name);
    let program = root.join(program);
    once(&root, sources, || {
        let mut go = go_command(project)?;
        // Without debug information and symbols, because linking takes half of the time.
        go.args(["build", "-ldflags=-s -w", "-o"]).arg(&program).arg(package);
        process::succeed(&mut go, b"", INSTALL_DEADLINE)?;
        Ok(())
    })?;
    Ok(program)
}

/// A directory with the packages of `tests/clients/node/package.json` and the programs next to it.
pub fn node() -> Tested<PathBuf> {
    node_with("node")
}

/// The same for this directory in `tests/clients`.
pub fn node_with(clients: &str) -> Tested<PathBuf> {
    let project = paths::tests_crate().join("clients").join(clients);
    let root = paths::target()?.join("test-tools").join(clients);
    let mut sources = files(&project, "js")?;
    sources.push(project.join("package.json"));
    once(&root, &sources, || {
        // Node looks for packages next to a program, so the programs are copied there.
        for source in &sources {
            std::fs::copy(source, root.join(source.file_name().ok_or("a file has a name")?))?;
        }
        let mut npm = Command::new("npm");
        npm.args(["install", "--silent", "--no-audit", "--no-fund", "--no-package-lock"]);
        npm.arg("--engine-strict");
        // Packages that need to compile or download something are not supported.
        process::succeed(npm.arg("--ignore-scripts").current_dir(&root), b"", INSTALL_DEADLINE)?;
        Ok(())
    })?;
    Ok(root)
}

/// The files in a directory with this extension, sorted by name.
fn files(directory: &Path, extension: &str) -> Tested<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.extension().is_some_and(|has| has == extension) {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

/// Runs `install` unless `root` was installed from the same `sources` before.
fn once(root: &Path, sources: &[PathBuf], install: impl FnOnce() -> Tested) -> Tested {
    let parent = root.parent().ok_or("a tool directory has a parent")?;
    std::fs::create_dir_all(parent)?;
    let lock = std::fs::File::create(root.with_extension("lock"))?;
    lock.lock()?;
    let mut hasher = DefaultHasher::new();
    for source in sources {
        std::fs::read(source)?.hash(&mut hasher);
    }
    let stamp = root.join(".installed");
    let expected = format!("{:016x}", hasher.finish());
    if std::fs::read_to_string(&stamp).is_ok_and(|found| found == expected) {
        return Ok(());
    }
    if root.exists() {
        std::fs::remove_dir_all(root)?;
    }
    std::fs::create_dir_all(root)?;
    install().map_err(|failed| {
        let message = failed.message().unwrap_or("no message").to_owned();
        Failed::from(format!("installing {}: {message}", root.display()))
    })?;
    Ok(std::fs::write(stamp, expected)?)
}
