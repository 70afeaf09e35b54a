//! The example workers in four languages, and the JSON Schema of their contract.
#![allow(clippy::disallowed_methods, reason = "tests of real processes use real files")]

mod crashes;
mod schema;

use std::fs::File;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tempfile::TempDir;
use vltava_tests::harness::broker::stable_port;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{Need, Suite, Tested, eventually, paths, toolchain};

const LANGUAGES: [&str; 4] = ["java", "python", "js", "go"];
const NEEDS: [Need; 4] = [Need::Maven("json"), Need::Python, Need::Node, Need::GoWorker];

pub(super) fn add(suite: &mut Suite) {
    suite
        .add(crashes::examples_count_each_order_once_through_sigkill)
        .needs(&NEEDS)
        .extended()
        .takes(20, 100);
    suite.add(schema::schema_accepts_real_calls_and_responses).needs(&NEEDS).takes(5, 100);
    suite.add(schema::schema_and_runtime_accept_the_same_responses).needs(&[Need::Python]);
}

/// The process of an example. Dropping it kills it.
struct Example {
    language: &'static str,
    port: u16,
    command: Command,
    process: Child,
    scratch: TempDir,
}

impl Example {
    /// Starts all four. With a `key_file`, the one in Python accepts only signed calls.
    fn start_all(key_file: Option<&Path>) -> Tested<Vec<Self>> {
        let all = LANGUAGES.into_iter().map(|language| Self::spawn(language, key_file));
        let mut all = all.collect::<Tested<Vec<_>>>()?;
        all.iter_mut().try_for_each(Self::await_listening)?;
        Ok(all)
    }

    fn spawn(language: &'static str, key_file: Option<&Path>) -> Tested<Self> {
        let port = stable_port()?;
        let scratch = paths::fresh("worker")?;
        let script = |mut command: Command, arguments: &[&str]| {
            command.args(arguments);
            command
        };
        let mut command = match language {
            "java" => toolchain::maven("json")?.command("Spent.java"),
            "python" => {
                let program = key_file.map_or("spent.py", |_| "signed.py");
                script(Command::new(toolchain::python()?), &["-B", program])
            }
            "js" => script(Command::new("node"), &["spent.js"]),
            _ => Command::new(toolchain::go_worker()?),
        };
        command.arg(port.to_string()).args(key_file.filter(|_| language == "python"));
        command.current_dir(paths::example_workers()).stdout(Stdio::null());
        let process = command.stderr(File::create(scratch.path().join("stderr"))?).spawn()?;
        Ok(Self { language, port, command, process, scratch })
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    fn await_listening(&mut self) -> Tested {
        eventually("the worker listens", || {
            if let Some(status) = self.process.try_wait()? {
                let stderr = std::fs::read_to_string(self.scratch.path().join("stderr"))?;
                return Err(format!("{} ended with {status}: {stderr}", self.language).into());
            }
            Ok(TcpStream::connect(self.address()).is_ok())
        })
    }

    fn signal(&self, signal: Signal) -> Tested {
        Ok(kill_process(Pid::from_child(&self.process), signal)?)
    }

    /// Sends SIGKILL, and starts it again on the same port.
    fn crash(&mut self) -> Tested {
        self.process.kill()?;
        self.process.wait()?;
        self.process = self.command.spawn()?;
        Ok(())
    }
}

impl Drop for Example {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn create_worker(sql: &Sql, name: &str, url: &str) -> Tested {
    let response =
        sql.request(&format!("POST /workers/{name}"), &json!({ "url": url }).to_string())?;
    assert_eq!(response.status, 200, "{response:?}");
    Ok(())
}
