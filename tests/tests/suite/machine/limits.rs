//! Limits for descriptors, connections and address space, and a full pipe.

use std::os::unix::fs::OpenOptionsExt;
use std::process::Command;

use vltava_tests::harness::{
    Broker, BrokerOptions, RawBatch, RawClient, Tested, eventually, now_ms, paths, process,
    requests,
};

use super::{TIMEOUT, health, produce};
use crate::suite::BINARY;

/// A broker that starts after these shell commands.
fn after(commands: &str) -> BrokerOptions {
    BrokerOptions::new(BINARY).after_shell(commands)
}

/// Many more partitions than the broker may have open files.
pub(crate) fn more_partitions_than_descriptors_work() -> Tested {
    const PARTITIONS: i32 = 300;
    let options = after("ulimit -n 160");
    let mut broker = Broker::start(options)?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "many", PARTITIONS, &[])?;
    for round in 0..3 {
        for partition in 0..PARTITIONS {
            let batch = RawBatch::of(1, now_ms()).encode();
            let request = requests::produce_request(&topic, partition, -1, batch);
            let response = client.call(requests::PRODUCE_VERSION, &request)?;
            let response = &response.responses[0].partition_responses[0];
            assert_eq!((response.error_code, response.base_offset), (0, round), "{partition}");
        }
        assert_eq!(health(&broker)?, "");
        let reported = super::get_admin(&broker, "/health")?;
        assert!(reported.contains("of at most 80 partitions"), "{reported}");
        if round == 0 {
            broker.kill9()?;
        } else {
            broker.terminate()?;
        }
        broker.restart()?;
        client = RawClient::connect(broker.bootstrap())?;
        requests::await_leaders(&mut client, &topic, PARTITIONS)?;
    }
    Ok(())
}

/// Idle clients do not use up the files that the broker needs.
pub(crate) fn idle_connections_leave_descriptors_for_files() -> Tested {
    let broker = Broker::start(after("ulimit -n 160"))?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    let idle: Vec<_> =
        (0..200).map(|_| RawClient::connect(broker.bootstrap())).collect::<Result<_, _>>()?;
    let topic = requests::create_topic(&mut client, "works", 20, &[])?;
    assert_eq!(produce(&mut client, &topic, 100)?, Ok(0));
    assert_eq!(health(&broker)?, "");
    drop(idle);
    let mut late = RawClient::connect(broker.bootstrap())?;
    assert_eq!(produce(&mut late, &topic, 100)?, Ok(1));
    Ok(())
}

/// Standard error is a full pipe: clients notice nothing, and the broker still stops at SIGTERM.
pub(crate) fn full_log_pipe_blocks_nothing() -> Tested {
    let directory = paths::fresh("unread-log")?;
    let pipe = directory.path().join("pipe");
    process::succeed(Command::new("mkfifo").arg(&pipe), b"", TIMEOUT)?;
    let _reader = std::fs::OpenOptions::new()
        .read(true)
        .custom_flags(rustix::fs::OFlags::NONBLOCK.bits() as i32)
        .open(&pipe)?;
    let options = after(&format!("exec 2> {}", pipe.display()));
    let mut broker = Broker::start(options.argument("--log-level").argument("debug"))?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "logged", 100, &[])?;
    assert_eq!(produce(&mut client, &topic, 100)?, Ok(0));
    eventually("lines are dropped and counted", || {
        for _ in 0..500 {
            RawClient::connect(broker.bootstrap())?;
        }
        let metrics = super::get_admin(&broker, "/metrics")?;
        Ok(metrics.lines().any(|line| {
            line.strip_prefix("vltava_log_lines_dropped ").is_some_and(|dropped| dropped != "0")
        }))
    })?;
    assert_eq!(health(&broker)?, "");
    assert_eq!(broker.terminate()?.code(), Some(0));
    Ok(())
}

/// SIGHUP stops the broker in order, unless it was started with `nohup`.
pub(crate) fn sighup_stops_the_broker_unless_ignored() -> Tested {
    for (shell, ends) in [("", true), ("trap '' HUP", false)] {
        let mut broker = Broker::start(after(shell))?;
        let pid = i32::try_from(broker.pid().ok_or("it runs")?)?;
        let pid = rustix::process::Pid::from_raw(pid).ok_or("a process id")?;
        rustix::process::kill_process(pid, rustix::process::Signal::HUP)?;
        if ends {
            eventually("it stops", || Ok(broker.stderr_tail().contains("SIGHUP: stopping")))?;
        } else {
            assert_eq!(health(&broker)?, "");
            assert_eq!(broker.terminate()?.code(), Some(0));
        }
    }
    Ok(())
}

/// `timeout` sends SIGTERM to the process, and then to its group.
pub(crate) fn repeated_sigterm_stops_the_broker_in_order() -> Tested {
    let mut broker = Broker::start(BrokerOptions::new(BINARY))?;
    let pid = i32::try_from(broker.pid().ok_or("it runs")?)?;
    let pid = rustix::process::Pid::from_raw(pid).ok_or("a process id")?;
    // Many, so that some arrive during the shutdown.
    for _ in 0..1_000 {
        rustix::process::kill_process(pid, rustix::process::Signal::TERM)?;
        std::thread::yield_now();
    }
    assert_eq!(broker.terminate()?.code(), Some(0));
    Ok(())
}

/// There is not enough address space for any log: the broker reports the reason and exits.
pub(crate) fn too_low_size_limits_are_named_at_the_start() -> Tested {
    for (limit, reported) in [("-v 1000000", "`ulimit -v`"), ("-f 1000", "`ulimit -f`")] {
        let shell = format!("ulimit {limit}");
        let rejected = Broker::start(after(&shell)).err().ok_or("the broker has started")?;
        let message = rejected.message().unwrap_or_default();
        assert!(message.contains(reported), "{message}");
    }
    Ok(())
}
