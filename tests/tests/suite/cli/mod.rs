//! The contract of the command line: the ready line, errors that name their cause, clean stops, and the basic
//! commands.

pub(super) mod commands;
mod configs;
mod groups;
mod load;
mod mirror;
mod pipelines;
mod schemas;
pub(super) mod sql;
mod terminal;
mod workers;

use std::net::TcpListener;
use std::time::Duration;

use vltava_tests::harness::{
    Broker, BrokerOptions, Failed, Need, RawBatch, RawClient, Suite, Tested, good_client, now_ms,
    paths, process, requests,
};

use crate::suite::{BINARY, vltava};

/// How long one command may run.
pub(crate) const COMMAND_DEADLINE: Duration = Duration::from_mins(1);

pub(super) fn add(suite: &mut Suite) {
    add_serve(suite);
    suite.add_portable(commands::add_portable);
    suite.add_portable(configs::add_portable);
    suite.add_portable(groups::add_portable);
    suite.add(one_variable_selects_the_cluster_of_all_commands).takes(3, 30);
    commands::add(suite);
    groups::add(suite);
    load::add(suite);
    mirror::add(suite);
    pipelines::add(suite);
    schemas::add(suite);
    sql::add(suite);
    terminal::add(suite);
    workers::add(suite);
    suite.add(load::killed_node_loses_and_repeats_no_row).takes(8, 60);
    suite.add(sql::query_reads_all_nodes_or_fails).takes(14, 20);
    suite
        .add(sql::prompt_completes_names_and_keeps_history)
        .needs(&[Need::Program("script", "bsdutils")])
        .takes(2, 30);
    suite
        .add(terminal::progress_bar_is_drawn_on_a_terminal_only)
        .needs(&[Need::Program("script", "bsdutils")])
        .takes(15, 100);
}

/// The tests of `vltava serve`.
fn add_serve(suite: &mut Suite) {
    suite.add(ready_line_names_what_it_serves).takes(2, 30);
    suite.add(unknown_key_is_named).takes(2, 30);
    suite.add(bad_value_is_named).takes(2, 30);
    suite.add(value_out_of_range_is_named).takes(2, 30);
    suite.add(setting_without_value_is_named).takes(2, 30);
    suite.add(unknown_key_in_a_file_is_named).takes(2, 30);
    suite.add(missing_file_is_named).takes(2, 30);
    suite.add(port_in_use_is_named).takes(2, 30);
    suite.add(bad_address_is_named).takes(2, 30);
    suite.add(second_broker_is_rejected).takes(2, 30);
    suite.add(sigterm_stops_with_exit_code_0).takes(2, 30);
    suite.add(data_survives_a_restart).takes(2, 30);
    suite.add(settings_take_effect).takes(2, 30);
}

fn unknown_key_is_named() -> Tested {
    rejected(&["--set", "no.such.key=1"], "no.such.key")
}

fn bad_value_is_named() -> Tested {
    rejected(&["--set", "num.partitions=many"], "num.partitions")
}

fn value_out_of_range_is_named() -> Tested {
    rejected(&["--set", "message.max.bytes=-1"], "message.max.bytes")
}

fn setting_without_value_is_named() -> Tested {
    rejected(&["--set", "num.partitions"], "num.part")
}

fn missing_file_is_named() -> Tested {
    rejected(&["--config", "/no/such/file"], "/no/such/file")
}

fn bad_address_is_named() -> Tested {
    rejected(&["--listen", "nowhere"], "nowhere")
}

/// Runs the binary to its end.
pub(crate) fn run(arguments: &[&str], input: &str) -> Tested<process::Output> {
    let mut command = vltava();
    command.args(arguments);
    let output = process::run(&mut command, input.as_bytes(), COMMAND_DEADLINE)?;
    Ok(process::Output { stderr: without_waits(&output.stderr), ..output })
}

/// Standard error without the reports of long waits, which depend on the load of the machine.
pub(crate) fn without_waits(stderr: &str) -> String {
    let is_wait = |line: &str| {
        line.starts_with("vltava: still waiting: ")
            || line.contains("the statement is still waiting for results")
    };
    stderr.split_inclusive('\n').filter(|it| !is_wait(it)).collect()
}

/// `serve` must reject these arguments: with a nonzero exit code, one line that names the cause, no ready
/// line, and without writing anything.
fn rejected(arguments: &[&str], cause: &str) -> Tested {
    let scratch = paths::fresh("rejected")?;
    let data_dir = scratch.path().join("data");
    let data = data_dir.to_str().ok_or("paths are UTF-8 here")?;
    let mut all = vec!["serve", "--data-dir", data];
    if !arguments.contains(&"--admin") {
        all.extend(["--admin", "off"]);
    }
    if !arguments.contains(&"--listen") {
        all.extend(["--listen", "127.0.0.1:0"]);
    }
    all.extend(arguments);
    let output = run(&all, "")?;
    assert!(!output.status.success());
    assert_eq!(output.stdout, "");
    let lines: Vec<&str> = output.stderr.lines().collect();
    // After a usage error (2), the output also refers to --help.
    assert!(lines.len() == 1 || output.status.code() == Some(2), "one line: {}", output.stderr);
    assert!(lines[0].contains(cause), "{cause} is not named: {}", lines[0]);
    assert!(!data_dir.exists(), "something was written");
    Ok(())
}

fn ready_line_names_what_it_serves() -> Tested {
    let broker = Broker::start(BrokerOptions::new(BINARY))?;
    good_client::check(broker.bootstrap())?;
    assert!(broker.bootstrap().starts_with("127.0.0.1:"));
    assert!(!broker.bootstrap().ends_with(":0"), "port 0 became a real one");
    assert!(broker.admin().starts_with("127.0.0.1:"));
    assert!(std::net::TcpStream::connect(broker.admin()).is_ok());
    assert!(broker.data_dir().is_dir());

    // A first start has no reason to mention upgrades.
    let log = broker.stderr()?;
    for topic in ["cluster version", "releases", "dialect", "finaliz"] {
        assert!(!log.contains(topic), "{log}");
    }
    Ok(())
}

fn unknown_key_in_a_file_is_named() -> Tested {
    let scratch = paths::fresh("config")?;
    for (name, text) in [
        ("server.properties", "num.partitions=3\nno.such.key=1\n"),
        ("vltava.toml", "\"num.partitions\" = 3\n\"no.such.key\" = 1\n"),
    ] {
        let path = scratch.path().join(name);
        write(&path, text)?;
        rejected(&["--config", path.to_str().ok_or("paths are UTF-8 here")?], "no.such.key")?;
    }
    Ok(())
}

#[allow(clippy::disallowed_methods, reason = "a user's configuration file")]
fn write(path: &std::path::Path, text: &str) -> Tested {
    Ok(std::fs::write(path, text)?)
}

fn one_variable_selects_the_cluster_of_all_commands() -> Tested {
    let mut broker = Broker::start(BrokerOptions::new(BINARY))?;
    let run = |bootstrap: &str, line: &str| {
        let mut command = vltava();
        command.args(line.split(' ')).env("VLTAVA_BOOTSTRAP", bootstrap);
        process::run(&mut command, b"SHOW TOPICS", COMMAND_DEADLINE)
    };
    for line in
        ["topic create rivers", "topic explain rivers", "pipeline list", "worker list", "health"]
    {
        let output = run(broker.bootstrap(), line)?;
        assert!(output.status.success(), "{line}: {}", output.stderr);
    }
    assert!(run(broker.bootstrap(), "sql")?.stdout.contains("rivers"));
    let stderr = run(broker.admin(), "health")?.stderr;
    assert!(stderr.contains("this port speaks HTTP") && !stderr.contains("--admin"), "{stderr}");

    // Without an admin listener, no command may fall back to the default address.
    broker.next_options(|options| options.admin("off"));
    broker.restart()?;
    for line in ["sql", "doctor", "find a", "pipeline query a b", "pipeline reset a --to-earliest"]
    {
        let stderr = run(broker.bootstrap(), line)?.stderr;
        assert!(stderr.contains("cannot find the admin listener"), "{line}: {stderr}");
        assert!(stderr.contains("has none. Name it with --admin"), "{line}: {stderr}");
    }
    Ok(())
}

fn port_in_use_is_named() -> Tested {
    let taken = TcpListener::bind("127.0.0.1:0")?;
    let address = taken.local_addr()?.to_string();
    rejected(&["--listen", &address], &address)?;
    for option in ["--listen", "--admin", "--http", "--registry", "--postgres", "--listen-peers"] {
        rejected(&[option, &address], &format!("; {option} sets this address"))?;
    }
    rejected(&["--peers", &format!("1={address}")], "; --peers sets this address")?;
    let listeners = format!("listeners=PLAINTEXT://{address}");
    rejected(&["--set", &listeners], "; the setting listeners sets this address")
}

/// Two brokers in one directory would overwrite each other's files.
fn second_broker_is_rejected() -> Tested {
    let broker = Broker::start(BrokerOptions::new(BINARY))?;
    let data = broker.data_dir().to_str().ok_or("paths are UTF-8 here")?;
    let arguments = ["serve", "--data-dir", data, "--listen", "127.0.0.1:0", "--admin", "off"];
    let output = run(&arguments, "")?;
    assert!(!output.status.success());
    assert_eq!(output.stdout, "");
    assert_eq!(output.stderr.lines().count(), 1, "{}", output.stderr);
    assert!(output.stderr.contains(data), "the directory is not named: {}", output.stderr);
    good_client::check(broker.bootstrap())
}

fn sigterm_stops_with_exit_code_0() -> Tested {
    let mut broker = Broker::start(BrokerOptions::new(BINARY))?;
    good_client::check(broker.bootstrap())?;
    // Neither a client in a long Fetch nor a silent one may delay the stop.
    let mut waiting = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut waiting, "stop", 1, &[])?;
    let fetch = requests::fetch_request(&topic, 0).with_min_bytes(1).with_max_wait_ms(60_000);
    waiting.send(requests::FETCH_VERSION, &fetch)?;
    let _silent = RawClient::connect(broker.bootstrap())?;
    let status = broker.terminate()?;
    assert_eq!(status.code(), Some(0), "{}", broker.stderr_tail());
    Ok(())
}

fn data_survives_a_restart() -> Tested {
    let mut broker = Broker::start(BrokerOptions::new(BINARY))?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "restart", 1, &[("retention.ms", "7200000")])?;
    let id = requests::topic_id(&mut client, &topic)?;
    let (producer, epoch) = requests::init_producer(&mut client)?;
    let batch = |sequence| RawBatch::of(2, now_ms()).producer(producer, epoch, sequence).encode();
    let first = batch(0);
    for expected in [0, 0] {
        let response = requests::produce(&mut client, &topic, first.clone())?;
        assert_eq!((response.error_code, response.base_offset), (0, expected));
    }
    for clean in [true, false] {
        if clean {
            broker.terminate()?;
        } else {
            broker.kill9()?;
        }
        broker.restart()?;
        let mut client = RawClient::connect(broker.bootstrap())?;
        requests::await_leaders(&mut client, &topic, 1)?;
        assert_eq!(requests::topic_id(&mut client, &topic)?, id);
        let end = if clean { 2 } else { 4 };
        assert_eq!(requests::list_offsets(&mut client, 7, &topic, -1)?.offset, end);
        // The producer state is durable: the first batch is recognized as a duplicate, and the next one is
        // accepted.
        let again = requests::produce(&mut client, &topic, first.clone())?;
        assert_eq!((again.error_code, again.base_offset), (0, 0));
        let next = batch(i32::try_from(end)?);
        let response = requests::produce(&mut client, &topic, next)?;
        assert_eq!((response.error_code, response.base_offset), (0, end));
        let (fresh, _) = requests::init_producer(&mut client)?;
        assert!(fresh > producer, "a producer id was given twice");
    }
    Ok(())
}

fn settings_take_effect() -> Tested {
    let options = BrokerOptions::new(BINARY)
        .set("num.partitions", "4")
        .set("message.max.bytes", "2000")
        .set("auto.create.topics.enable", "false");
    let broker = Broker::start(options)?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    let name = requests::unique("defaults");
    let response = client.call(7, &requests::create_topic_request(&name, -1, &[]))?;
    assert_eq!((response.topics[0].error_code, response.topics[0].num_partitions), (0, 4));
    requests::await_leaders(&mut client, &name, 4)?;
    let large = RawBatch::of_size(2_000, now_ms()).encode();
    assert_eq!(requests::produce(&mut client, &name, large)?.error_code, 10);
    let nobody = requests::unique("nobody");
    let asking =
        requests::metadata_request(&[nobody.as_str()]).with_allow_auto_topic_creation(true);
    assert_eq!(client.call(9, &asking)?.topics[0].error_code, 3);

    let broker = Broker::start(BrokerOptions::new(BINARY))?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    client.call(9, &asking)?;
    requests::await_leaders(&mut client, &nobody, 1)
        .map_err(|_| Failed::from("a topic is not created by asking for it"))
}
