//! Kafka's tools, run in one Java virtual machine with the broker's address.
//!
//! Commands are written as on a command line, with `{topic}` and `{group}` for the test's own names. In the
//! tools' output, these names are replaced with the placeholders again, and columns are separated by one
//! space.

use std::io::{Read, Write};
use std::process::{Child, ChildStdin, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::toolchain::{self, Java};
use super::{Broker, Failed, Tested, paths, process, requests};

/// The time limit of a tool.
const TOOL_DEADLINE: Duration = Duration::from_mins(2);
/// How often to repeat a command whose output should change.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// For tools that must print nothing.
pub const NOTHING: [&str; 0] = [];

/// The result of a tool, with placeholders.
#[derive(Debug)]
pub struct ToolOutput {
    /// The exit code.
    pub code: i32,
    /// Standard output.
    pub out: String,
    /// Standard error.
    pub err: String,
}

/// A Java virtual machine that runs a test's tools, one after another.
pub struct Tools {
    java: Java,
    process: Child,
    requests: ChildStdin,
    responses: Receiver<Tested<(i32, String, String)>>,
    bootstrap: String,
    /// The value of `{topic}`.
    pub topic: String,
    /// The value of `{group}`.
    pub group: String,
    scratch: TempDir,
}

impl Tools {
    /// Starts a Java virtual machine and generates the names.
    pub fn open(broker: &Broker, name: &str) -> Tested<Tools> {
        let java = toolchain::java()?;
        let scratch = paths::fresh("tools")?;
        let stderr = std::fs::File::create(scratch.path().join("stderr"))?;
        let mut command = java.command("ToolHost");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(stderr);
        let mut process = command.spawn()?;
        let requests = process.stdin.take().ok_or("standard input is piped")?;
        let mut stdout = process.stdout.take().ok_or("standard output is piped")?;
        let (sender, responses) = sync_channel(1);
        // Ends when the standard output of the Java virtual machine is closed.
        std::thread::spawn(move || {
            loop {
                let response = read_response(&mut stdout);
                let last = response.is_err();
                if sender.send(response).is_err() || last {
                    return;
                }
            }
        });
        let topic = requests::unique(name);
        let bootstrap = broker.bootstrap().to_owned();
        let group = format!("group-of-{topic}");
        Ok(Tools { java, process, requests, responses, bootstrap, topic, group, scratch })
    }

    /// Connects to another listener from now on.
    pub fn connect_to(&mut self, address: &str) {
        address.clone_into(&mut self.bootstrap);
    }

    /// Runs `TOOL ARGUMENTS` against the broker and returns the result, even if the tool fails.
    pub fn run(&mut self, command: &str) -> Tested<ToolOutput> {
        self.run_with(command, "")
    }

    /// Like [`Tools::run`], with standard input.
    pub fn run_with(&mut self, command: &str, input: &str) -> Tested<ToolOutput> {
        self.start(command, input)?;
        let response = self.responses.recv_timeout(TOOL_DEADLINE);
        let response = response.unwrap_or_else(|late| Err(Failed::from(late.to_string())));
        let (code, out, err) = response.map_err(|failed| {
            let stderr = std::fs::read_to_string(self.scratch.path().join("stderr"));
            let message = failed.message().unwrap_or("?");
            let stderr = stderr.unwrap_or_default();
            Failed::from(format!("no response from {command}: {message}\n{stderr}"))
        })?;
        Ok(ToolOutput {
            code,
            out: self.with_placeholders(&out),
            err: self.with_placeholders(&err),
        })
    }

    /// Starts a tool without waiting for it. No other tool can run after it.
    pub fn start(&mut self, command: &str, input: &str) -> Tested {
        let (main, arguments) = self.parse(command)?;
        let mut request = vec![main.to_owned(), input.to_owned()];
        request.extend(arguments);
        let mut bytes = (request.len() as u32).to_be_bytes().to_vec();
        for word in &request {
            bytes.extend((word.len() as u32).to_be_bytes());
            bytes.extend(word.as_bytes());
        }
        self.requests.write_all(&bytes)?;
        Ok(self.requests.flush()?)
    }

    /// Like [`Tools::run`], in a separate Java virtual machine. The tool must succeed.
    pub fn run_alone(&self, command: &str) -> Tested<ToolOutput> {
        let (main, arguments) = self.parse(command)?;
        let mut java = self.java.command(main);
        let output = process::succeed(java.args(arguments), b"", TOOL_DEADLINE)?;
        let out = &output.stdout;
        let err = &output.stderr;
        Ok(ToolOutput {
            code: 0,
            out: self.with_placeholders(out),
            err: self.with_placeholders(err),
        })
    }

    /// The class and the arguments of a command.
    fn parse(&self, command: &str) -> Tested<(&'static str, Vec<String>)> {
        let command = command.replace("{topic}", &self.topic).replace("{group}", &self.group);
        let mut words = command.split_whitespace().map(str::to_owned);
        let (main, places_server) = tool(&words.next().ok_or("a command has a tool")?)?;
        let mut arguments: Vec<String> = words.collect();
        let at = usize::from(places_server == Server::AfterTheVerb);
        arguments.splice(at..at, ["--bootstrap-server".to_owned(), self.bootstrap.clone()]);
        Ok((main, arguments))
    }

    /// Runs a tool that must succeed and print exactly these lines.
    pub fn check<S: AsRef<str>>(&mut self, command: &str, expected: &[S]) -> Tested {
        let result = self.run(command)?;
        let expected: Vec<&str> = expected.iter().map(AsRef::as_ref).collect();
        assert_eq!(result.code, 0, "{command}: {result:#?}");
        assert_eq!(lines(&result.out), expected, "{command}: {}", result.err);
        Ok(())
    }

    /// Like [`Tools::check`], for tools that print their lines in any order.
    pub fn check_in_any_order(&mut self, command: &str, expected: &[String]) -> Tested {
        let result = self.run(command)?;
        let mut printed = lines(&result.out);
        printed.sort();
        assert_eq!((result.code, printed.as_slice()), (0, expected), "{command}: {}", result.err);
        Ok(())
    }

    /// Like [`Tools::check`], for tools that print the lines below their heading in any order.
    pub fn check_below_heading(&mut self, command: &str, expected: &[String]) -> Tested {
        let result = self.run(command)?;
        let mut printed = lines(&result.out);
        if let Some(below) = printed.get_mut(1..) {
            below.sort();
        }
        assert_eq!((result.code, printed.as_slice()), (0, expected), "{command}: {}", result.err);
        Ok(())
    }

    /// Repeats a command until it prints exactly these lines, because brokers may show a change late.
    pub fn await_lines(&mut self, command: &str, expected: &[&str]) -> Tested {
        let end = Instant::now() + TOOL_DEADLINE;
        while Instant::now() < end {
            let result = self.run(command)?;
            if result.code == 0 && lines(&result.out) == expected {
                return Ok(());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        self.check(command, expected)
    }

    /// Runs a tool that must fail and print `expected` somewhere.
    pub fn reject(&mut self, command: &str, expected: &str) -> Tested {
        let result = self.run(command)?;
        assert_ne!(result.code, 0, "{command}: {result:#?}");
        let all = format!("{}{}", result.out, result.err);
        assert!(all.contains(expected), "{command}: {result:#?}");
        Ok(())
    }

    /// Writes a file for a tool; `content` may contain placeholders.
    pub fn file(&self, name: &str, content: &str) -> Tested<String> {
        let path = self.scratch.path().join(name);
        std::fs::write(&path, content.replace("{topic}", &self.topic))?;
        Ok(path.display().to_string())
    }

    fn with_placeholders(&self, text: &str) -> String {
        text.replace(&self.group, "{group}")
            .replace(&self.topic, "{topic}")
            .replace(&self.bootstrap, "{bootstrap}")
    }
}

impl Drop for Tools {
    fn drop(&mut self) {
        // This fails only if the process has ended already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The non-empty lines, with one space between words.
pub fn lines(output: &str) -> Vec<String> {
    let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    output.lines().map(words).filter(|line| !line.is_empty()).collect()
}

/// Where a tool expects `--bootstrap-server`.
#[derive(PartialEq, Eq)]
enum Server {
    First,
    AfterTheVerb,
}

/// The class of a script in Kafka's `bin`, by its name without the prefix `kafka-`.
fn tool(name: &str) -> Tested<(&'static str, Server)> {
    Ok(match name {
        "acls" => ("org.apache.kafka.tools.AclCommand", Server::First),
        "topics" => ("org.apache.kafka.tools.TopicCommand", Server::First),
        "configs" => ("org.apache.kafka.tools.ConfigCommand", Server::First),
        "groups" => ("org.apache.kafka.tools.GroupsCommand", Server::First),
        "consumer-groups" => {
            ("org.apache.kafka.tools.consumer.group.ConsumerGroupCommand", Server::First)
        }
        "console-producer" => ("org.apache.kafka.tools.ConsoleProducer", Server::First),
        "console-consumer" => ("org.apache.kafka.tools.consumer.ConsoleConsumer", Server::First),
        "get-offsets" => ("org.apache.kafka.tools.GetOffsetShell", Server::First),
        "delete-records" => ("org.apache.kafka.tools.DeleteRecordsCommand", Server::First),
        "log-dirs" => ("org.apache.kafka.tools.LogDirsCommand", Server::First),
        "producer-perf-test" => ("org.apache.kafka.tools.ProducerPerformance", Server::First),
        "consumer-perf-test" => ("org.apache.kafka.tools.ConsumerPerformance", Server::First),
        "verifiable-producer" => ("org.apache.kafka.tools.VerifiableProducer", Server::First),
        "verifiable-consumer" => ("org.apache.kafka.tools.VerifiableConsumer", Server::First),
        "broker-api-versions" => ("org.apache.kafka.tools.BrokerApiVersionsCommand", Server::First),
        "cluster" => ("org.apache.kafka.tools.ClusterTool", Server::AfterTheVerb),
        "features" => ("org.apache.kafka.tools.FeatureCommand", Server::First),
        "transactions" => ("org.apache.kafka.tools.TransactionsCommand", Server::First),
        "metadata-quorum" => ("org.apache.kafka.tools.MetadataQuorumCommand", Server::First),
        _ => return Err(Failed::from(format!("no tool {name}"))),
    })
}

/// Reads the exit code, standard output and standard error of one tool.
fn read_response(responses: &mut impl Read) -> Tested<(i32, String, String)> {
    let code = read_number(responses)?;
    let out = read_text(responses)?;
    Ok((code, out, read_text(responses)?))
}

fn read_number(responses: &mut impl Read) -> Tested<i32> {
    let mut bytes = [0; 4];
    responses.read_exact(&mut bytes)?;
    Ok(i32::from_be_bytes(bytes))
}

fn read_text(responses: &mut impl Read) -> Tested<String> {
    let mut bytes = vec![0; usize::try_from(read_number(responses)?)?];
    responses.read_exact(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
