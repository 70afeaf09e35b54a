//! Kafka Streams, Kafka Connect and an old Java client, each with a login and the permissions that Kafka's
//! documentation names. They work with these, and fail with Kafka's error if one is missing.

use std::fmt::Write;
use std::fs::File;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use vltava_tests::harness::toolchain::{self, Java};
use vltava_tests::harness::{
    Broker, RawBatch, RawClient, Tested, now_ms, paths, process, requests,
};

use super::PASSWORD;
use super::commands::{run_as_admin, settings_of};

const DEADLINE: Duration = Duration::from_mins(3);

/// A permission as `vltava acl allow` takes it, and what a program prints without it.
type Permission = (String, String);

/// Creates a user with these permissions, and a file with the settings of its clients.
fn user_with<'a>(
    broker: &Broker,
    directory: &Path,
    permissions: impl Iterator<Item = &'a Permission>,
) -> Tested<String> {
    let user = requests::unique("program");
    run_as_admin(broker, &format!("user add {user}"))?;
    for (permission, _) in permissions {
        run_as_admin(broker, &format!("acl allow User:{user} {permission}"))?;
    }
    write(&directory.join(user.clone()), &settings_of(broker, &user, PASSWORD)?)
}

#[allow(clippy::disallowed_methods, reason = "a user's file")]
fn write(path: &Path, text: &str) -> Tested<String> {
    std::fs::write(path, text)?;
    Ok(path.display().to_string())
}

/// Runs a program without each of the permissions, and then with all.
fn needs_exactly(
    broker: &Broker,
    permissions: &[Permission],
    program: impl Fn(&str) -> Tested<Command>,
    has_worked: impl Fn() -> Tested<bool>,
) -> Tested {
    let scratch = paths::fresh("program")?;
    for missing in permissions.iter().map(Some).chain([None]) {
        let granted = permissions.iter().filter(|permission| Some(*permission) != missing);
        let settings = user_with(broker, scratch.path(), granted)?;
        let log = scratch.path().join("log");
        #[allow(clippy::disallowed_methods, reason = "the program's output")]
        let output = File::create(&log)?;
        let mut command = program(&settings)?;
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        let mut running = command.spawn()?;
        let end = Instant::now() + DEADLINE;
        let outcome = loop {
            let result = String::from_utf8_lossy(&std::fs::read(&log)?).into_owned();
            let is_done = match missing {
                Some((_, expected)) => result.contains(expected),
                None => has_worked()?,
            };
            if is_done || Instant::now() > end {
                break if is_done { Ok(()) } else { Err(format!("without {missing:?}: {result}")) };
            }
            std::thread::sleep(Duration::from_millis(50));
        };
        running.kill()?;
        running.wait()?;
        outcome?;
    }
    Ok(())
}

/// The docs of Kafka Streams ask for all permissions on topics and groups that begin with the application's
/// id.
pub(crate) fn kafka_streams_needs_its_permissions(broker: &Broker, protocol: &str) -> Tested {
    let java = toolchain::java()?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    let input = requests::create_topic(&mut client, "words", 1, &[])?;
    let output = requests::create_topic(&mut client, "counts", 1, &[])?;
    let application = requests::unique("application");
    assert_eq!(
        requests::produce(&mut client, &input, RawBatch::of(9, now_ms()).encode())?.error_code,
        0
    );
    let to_topic = |topic: &str| format!("Not authorized to access topics: [{topic}]");
    // The heartbeat of a streams group may be rejected first, and its exception names no topic.
    let to_input = if protocol == "streams" {
        "TopicAuthorizationException".to_owned()
    } else {
        to_topic(&input)
    };
    let permissions = [
        (format!("read --topic {input}"), to_input),
        (format!("write --topic {output}"), to_topic(&output)),
        (format!("all --topic {application}*"), "TopicAuthorizationException".to_owned()),
        (
            format!("all --group {application}*"),
            format!("Not authorized to access group: {application}"),
        ),
    ];
    let program = |settings: &str| {
        let mut command = java.command("WordCount");
        // In the same group, it would wait for the session of the instance that was killed before.
        let id = requests::unique(&application);
        command.args([settings, broker.listener("SASL_SSL")?, &id, &input, &output, protocol]);
        Ok(command)
    };
    let has_worked = || {
        let mut client = RawClient::connect(broker.bootstrap())?;
        Ok(requests::list_offsets(&mut client, 7, &output, -1)?.offset > 0)
    };
    needs_exactly(broker, &permissions, program, has_worked)
}

/// A worker copies lines from a file to a topic, and from there to another file.
pub(crate) fn kafka_connect_needs_its_permissions(broker: &Broker) -> Tested {
    let java = toolchain::maven("connect")?;
    let topic = requests::create_topic(&mut RawClient::connect(broker.bootstrap())?, "t", 1, &[])?;
    let scratch = paths::fresh("connect")?;
    let sink = requests::unique("sink");
    let file = |name: &str| scratch.path().join(name);
    write(&file("from"), "one line\n")?;
    let connector = |name: &str, class: &str, path: &str, topics: &str| {
        let path = file(path).display().to_string();
        let text = format!(
            "name={name}\nconnector.class={class}\ntasks.max=1\nfile={path}\n{topics}={topic}\n"
        );
        write(&file(class), &text)
    };
    let source = connector("source", "FileStreamSource", "from", "topic")?;
    let target = connector(&sink, "FileStreamSink", "to", "topics")?;
    let to_topic = format!("Not authorized to access topics: [{topic}]");
    let permissions = [
        (format!("write --topic {topic}"), to_topic.clone()),
        (format!("read --topic {topic}"), to_topic),
        (
            format!("read --group connect-{sink}"),
            format!("Not authorized to access group: connect-{sink}"),
        ),
    ];
    let program = |settings: &str| {
        let own = std::fs::read_to_string(settings)?;
        let mut worker = format!(
            "bootstrap.servers={}\noffset.storage.file.filename={settings}.offsets\nlisteners=http://127.0.0.1:0\n\
             offset.flush.interval.ms=500\nplugin.discovery=service_load\n",
            broker.listener("SASL_SSL")?
        );
        for converter in ["key.converter", "value.converter"] {
            writeln!(worker, "{converter}=org.apache.kafka.connect.storage.StringConverter")?;
        }
        // The worker passes nothing on to its producers and consumers.
        for prefix in ["", "producer.", "consumer."] {
            for line in own.lines().filter(|line| line.contains('=') && !line.starts_with('#')) {
                writeln!(worker, "{prefix}{line}")?;
            }
        }
        let worker = write(Path::new(&format!("{settings}.worker")), &worker)?;
        let mut command = java.command("org.apache.kafka.connect.cli.ConnectStandalone");
        command.args([&worker, &source, &target]);
        Ok(command)
    };
    let has_worked =
        || Ok(std::fs::read_to_string(file("to")).is_ok_and(|it| it.contains("one line")));
    needs_exactly(broker, &permissions, program, has_worked)
}

/// The console tools of Kafka 2.8 log in with each mechanism, write and read.
pub(crate) fn old_java_client_logs_in(broker: &Broker) -> Tested {
    let java = toolchain::maven("java-2")?;
    let scratch = paths::fresh("old-client")?;
    let topic =
        requests::create_topic(&mut RawClient::connect(broker.bootstrap())?, "old", 1, &[])?;
    let permissions = ["read --group old", "write --topic old", "read --topic old"];
    let permissions = permissions.map(|permission| (format!("{permission}*"), String::new()));
    let settings = user_with(broker, scratch.path(), permissions.iter())?;
    let handler = "sasl.client.callback.handler.class=Credentials";
    let scram = format!("{}\n{handler}\n", std::fs::read_to_string(&settings)?);
    let run = |java: &Java, tool: &str, arguments: &str, input: &str| -> Tested<String> {
        let mut command = java.command(&format!("kafka.tools.{tool}"));
        command.args(["--bootstrap-server", broker.listener("SASL_SSL")?, "--topic", &topic]);
        command.args(arguments.split(' '));
        Ok(process::succeed(&mut command, input.as_bytes(), DEADLINE)?.stdout)
    };
    for (count, mechanism) in (1..).zip(["SCRAM-SHA-512", "SCRAM-SHA-256", "PLAIN"]) {
        let module =
            if mechanism == "PLAIN" { "plain.PlainLoginModule" } else { "scram.ScramLoginModule" };
        let own = scram
            .replace("sasl.mechanism=SCRAM-SHA-512", &format!("sasl.mechanism={mechanism}"))
            .replace("scram.ScramLoginModule", module);
        write(Path::new(&settings), &own)?;
        run(
            &java,
            "ConsoleProducer",
            &format!("--producer.config {settings}"),
            &format!("{mechanism}\n"),
        )?;
        let arguments = format!(
            "--consumer.config {settings} --group old-{mechanism} --from-beginning --max-messages {count}"
        );
        let read = run(&java, "ConsoleConsumer", &arguments, "")?;
        assert_eq!(read.lines().last(), Some(mechanism), "{read}");
    }
    Ok(())
}
