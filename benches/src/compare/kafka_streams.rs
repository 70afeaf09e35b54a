//! Runs Kafka Streams from its published artifacts, with a small program that runs the jobs.
//!
//! Each run has its own virtual machine. Besides the settings of its row, it has the defaults of Kafka
//! Streams, such as one thread.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::kafka::{JVM, artifacts, succeed};
use crate::dialog::Dialog;
use crate::error::{BenchError, foreign, io_error};
use crate::process::Process;

/// The maximum heap size: the same as the broker's.
const HEAP: &str = "-Xmx1g";
/// The program, which has only one source file.
const PROGRAM: &str = "Pipelines";

/// The compiled program and its dependencies.
#[derive(Debug)]
pub(crate) struct KafkaStreams {
    class_path: String,
}

impl KafkaStreams {
    /// Downloads the artifacts, unless they exist, and compiles the program.
    pub(crate) fn fetch() -> Result<Self, BenchError> {
        let (artifacts, root) = artifacts("kafka-streams")?;
        let classes: PathBuf = root.join("kafka-streams-classes");
        fs::create_dir_all(&classes).map_err(io_error("cannot create a directory for classes"))?;
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("peers/kafka-streams");
        let mut compiler = Command::new("javac");
        compiler.arg("-cp").arg(&artifacts).arg("-d").arg(&classes);
        succeed(compiler.arg(source.join(PROGRAM).with_extension("java")))?;
        Ok(Self { class_path: format!("{}:{artifacts}", classes.display()) })
    }

    /// Starts the program, which then waits for its job. `settings` are those that differ from the defaults,
    /// as `key=value`.
    pub(crate) fn start(
        &self,
        bootstrap: &str,
        state: &Path,
        settings: &[&str],
    ) -> Result<(Process, Dialog), BenchError> {
        let mut command = Command::new("java");
        command.arg(HEAP).args(JVM).arg("-cp").arg(&self.class_path).arg(PROGRAM);
        command.arg(bootstrap).arg(state).args(settings);
        let mut process = Process::start_interactive(&mut command)?;
        let dialog = Dialog::with(&mut process).ok_or(BenchError::Malformed("a start"))?;
        Ok((process, dialog))
    }
}

/// Adds the end of the program's log to an error that occurred while talking to it.
pub(crate) fn with_output_tail(error: &BenchError, process: &mut Process) -> BenchError {
    foreign("Kafka Streams")(format!("{error}; its output: {}", process.output_tail()))
}
