//! `vltava produce` with files: bad rows, lost acknowledgements, and a node that fails.

use std::fmt::Write as _;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use vltava_tests::harness::reader::read_topic;
use vltava_tests::harness::{
    Broker, BrokerOptions, Cluster, RawClient, Suite, Tested, eventually, paths, requests,
};

use super::commands::on;
use super::{run, write};
use crate::suite::{BINARY, vltava};

pub(super) fn add(suite: &mut Suite) {
    suite.add(load_stops_at_a_bad_row_and_continues_there).takes(2, 30);
    suite.add(batch_is_written_once_if_its_acknowledgement_is_lost).takes(2, 30);
}

const KEYS: usize = 50;
const CSV: [&str; 4] = ["--format", "csv", "--key-field", "key"];

/// Rows of CSV with these numbers.
fn rows(numbers: std::ops::Range<usize>) -> String {
    numbers.fold(String::new(), |mut rows, number| {
        let _ = writeln!(rows, "{},{number}", number % KEYS);
        rows
    })
}

/// Checks that the topic has each of the first `count` rows once, and those of a key in order.
fn assert_loaded(bootstrap: &str, topic: &str, partitions: i32, count: usize) -> Tested {
    let mut next: Vec<usize> = (0..KEYS).collect();
    let records = read_topic(bootstrap, topic, partitions)?.concat();
    for record in &records {
        let key: usize = String::from_utf8(record.key.clone().ok_or("no key")?)?.parse()?;
        let value = String::from_utf8(record.value.clone().ok_or("no value")?)?;
        assert_eq!(value, format!(r#"{{"key":{key},"number":{}}}"#, next[key]));
        next[key] += KEYS;
    }
    assert_eq!(records.len(), count);
    Ok(())
}

fn load_stops_at_a_bad_row_and_continues_there() -> Tested {
    let broker = Broker::start(BrokerOptions::new(BINARY))?;
    let topic = requests::unique("rows");
    let scratch = paths::fresh("rows")?;
    let path = scratch.path().join("rows.csv");
    write(&path, "id,at\n007,2013-01-01T10:00:00Z\n8,soon\n9,1357034400001\n")?;
    let path = path.to_str().ok_or("paths are UTF-8 here")?;
    let produce = ["produce", &topic, "--file", path, "--bootstrap", broker.bootstrap()];
    let produce = [&produce[..], &["--key-field", "id", "--timestamp-field", "at"]].concat();
    on(&broker, &["topic", "create", &topic, "--config", "retention.ms=-1"], "")?;

    let stopped = run(&produce, "")?;
    assert_eq!((stopped.status.code(), stopped.stdout.as_str()), (Some(1), ""));
    for part in ["rows.csv, line 3: the timestamp soon", "1 record written", "--from-line 3"] {
        assert!(stopped.stderr.contains(part), "{}", stopped.stderr);
    }
    let rest = run(&[&produce[..], &["--from-line", "3", "--skip-bad-rows"]].concat(), "")?;
    assert_eq!(rest.stdout, format!("1 record written to {topic}, 1 bad row skipped\n"));
    assert!(rest.stderr.contains("line 3: skipped: "), "{}", rest.stderr);
    let consume = ["consume", &topic, "--from-beginning", "--max-messages", "2", "--json"];
    let records = on(&broker, &consume, "")?;
    let records = records.lines().map(serde_json::from_str::<serde_json::Value>);
    let records = records.collect::<Result<Vec<_>, _>>()?;
    assert_eq!(records[0]["value"], r#"{"id":"007","at":"2013-01-01T10:00:00Z"}"#);
    assert_eq!(records[0]["timestamp"], 1_357_034_400_000_i64);
    assert_eq!(records[1]["key"], "9");

    let expiring = requests::unique("expiring");
    let warned =
        run(&[&["produce", &expiring], &produce[2..], &["--from-line", "4"]].concat(), "")?;
    assert!(warned.stderr.contains("--config retention.ms=-1"), "{}", warned.stderr);
    Ok(())
}

fn read_frame(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; 4];
    stream.read_exact(&mut frame)?;
    let length = u32::from_be_bytes([frame[0], frame[1], frame[2], frame[3]]);
    frame.resize(4 + length as usize, 0);
    stream.read_exact(&mut frame[4..])?;
    Ok(frame)
}

/// Relays requests, but closes the connection instead of every second response to a Produce request.
fn relay(mut client: TcpStream, broker: &str, produced: &AtomicUsize) -> io::Result<()> {
    let mut broker = TcpStream::connect(broker)?;
    loop {
        let request = read_frame(&mut client)?;
        broker.write_all(&request)?;
        let response = read_frame(&mut broker)?;
        let is_produce = request[4..6] == [0, 0];
        if is_produce && produced.fetch_add(1, Ordering::Relaxed).is_multiple_of(2) {
            return Ok(());
        }
        client.write_all(&response)?;
    }
}

fn batch_is_written_once_if_its_acknowledgement_is_lost() -> Tested {
    const ROWS: usize = 200;
    let proxy = TcpListener::bind("127.0.0.1:0")?;
    let advertised = proxy.local_addr()?.to_string();
    let options = BrokerOptions::new(BINARY).argument("--advertise").argument(&advertised);
    let broker = Broker::start(options)?;
    let produced = Arc::new(AtomicUsize::new(0));
    let address = broker.bootstrap().to_owned();
    let counter = produced.clone();
    thread::spawn(move || {
        for client in proxy.incoming().map_while(Result::ok) {
            let address = address.clone();
            let counter = counter.clone();
            thread::spawn(move || relay(client, &address, &counter));
        }
    });
    // The small limit makes several rounds.
    let limit = [("max.message.bytes", "3000")];
    let topic =
        requests::create_topic(&mut RawClient::connect(broker.bootstrap())?, "lost", 2, &limit)?;
    let input = format!("key,number\n{}", rows(0..ROWS));
    on(&broker, &[&["produce", &topic], &CSV[..]].concat(), &input)?;
    assert!(produced.load(Ordering::Relaxed) >= 6, "several batches were sent twice");
    assert_loaded(broker.bootstrap(), &topic, 2, ROWS)?;

    // Without idempotence, a batch that may have been appended is not sent again.
    produced.store(0, Ordering::Relaxed);
    let failed = run(&["produce", &topic, "--acks", "1", "--bootstrap", &advertised], "one\n")?;
    assert!(failed.stderr.contains("line 1: the row is not acknowledged"), "{}", failed.stderr);
    assert_eq!(produced.load(Ordering::Relaxed), 1);
    Ok(())
}

/// The command knows only the node that is killed, which also leads a partition.
pub(super) fn killed_node_loses_and_repeats_no_row() -> Tested {
    const PARTITIONS: i32 = 6;
    const ROWS: usize = 60_000;
    let mut cluster = Cluster::start(BINARY, 3)?;
    let mut client = RawClient::connect(&cluster.bootstrap())?;
    let topic = requests::create_topic(&mut client, "load", PARTITIONS, &[])?;
    cluster.await_in_sync(&topic, 3)?;
    let victim = cluster.leader(&topic, 0)?;
    let mut producer = vltava()
        .args(["produce", &topic, "--bootstrap", cluster.node(victim).bootstrap()])
        .args(CSV)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    let mut input = producer.stdin.take().ok_or("standard input is piped")?;
    write!(input, "key,number\n{}", rows(0..ROWS / 3))?;
    eventually("the first records are written", || {
        let mut leader = requests::leader(&cluster.bootstrap(), &topic, 0)?;
        Ok(requests::list_offsets(&mut leader, 7, &topic, -1)?.offset > 0)
    })?;
    // This returns when the command has read most of the rows, but not yet sent them.
    input.write_all(rows(ROWS / 3..ROWS * 2 / 3).as_bytes())?;
    cluster.node(victim).kill9()?;
    let written = input.write_all(rows(ROWS * 2 / 3..ROWS).as_bytes());
    drop(input);
    let output = producer.wait_with_output()?;
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    written?;
    assert_eq!(String::from_utf8(output.stdout)?, format!("60,000 records written to {topic}\n"));
    assert_loaded(cluster.node(victim % 3 + 1).bootstrap(), &topic, PARTITIONS, ROWS)
}
