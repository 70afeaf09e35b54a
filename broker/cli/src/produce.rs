//! `vltava produce`: writes lines as records.
//!
//! Lines that arrive together are sent together, as one batch per partition, and acknowledged before the next
//! ones. So a pipe is sent in large batches, while a typed line is sent at once.

use std::fs::File;
use std::io::{BufRead, BufReader, IsTerminal, Read};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::{Args, ValueEnum};
use serde::Serialize;
use tokio::sync::mpsc;
use vltava_client::waiting::Wait;
use vltava_client::{ClientError, ClusterTopic, Outgoing, partition_of_key};
use vltava_findings::text::plural;
use vltava_node::clock::Clock;
use vltava_protocol::ids::PartitionIndex;
use vltava_protocol::record::compression::Codec;

use super::progress::Progress;
use super::topic::pair;
use super::{ClientArgs, CommandError, output};

/// The most lines of one round.
const ROUND_LINES_MAX: usize = 10_000;
/// The most bytes of one round, without its last line. All of it may go to one partition, and a batch must
/// stay below the broker's limit of a megabyte.
const ROUND_BYTES_MAX: usize = 512 << 10;
/// Bytes of a record beside key, value and headers: its length, deltas, and their lengths.
const RECORD_FRAME_BYTES: usize = 20;
/// Bytes of a header beside key and value: two lengths.
const HEADER_FRAME_BYTES: usize = 10;
/// How many rounds are read before they are sent.
const ROUNDS_AHEAD_MAX: usize = 4;
/// How often a batch is sent if brokers refuse it because they do not lead the partition.
const ATTEMPTS: u32 = 50;

/// `vltava produce`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  echo 'hello' | vltava produce rivers
  vltava produce rivers --key-separator : --header source=sensor < measurements.txt
  vltava produce rivers --partition 0 --compression zstd --acks all --file big.txt")]
pub struct ProduceArgs {
    /// Name of the topic. It is created if missing, unless the broker forbids that.
    topic: String,
    /// Read this file instead of standard input.
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Text that separates key and value in a line. By default, records have no key.
    #[arg(long, value_name = "TEXT")]
    key_separator: Option<String>,
    /// Add a header to all records. Can be repeated.
    #[arg(long = "header", value_name = "KEY=VALUE", value_parser = pair)]
    headers: Vec<(String, String)>,
    /// Write to this partition. By default, the key decides, as with Java producers.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,
    /// Compression of the batches.
    #[arg(long, value_enum, default_value_t = Compression::None)]
    compression: Compression,
    /// Acknowledgements to wait for: none, the leader's, or a majority's.
    #[arg(long, value_enum, default_value_t = AcksArg::All)]
    acks: AcksArg,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Compression {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum AcksArg {
    #[value(name = "0")]
    Zero,
    #[value(name = "1")]
    One,
    #[value(name = "all", alias = "-1")]
    All,
}

pub async fn run(args: ProduceArgs) -> Result<(), CommandError> {
    let input = Input::of(args.file.as_deref())?;
    let mut client = args.client.connect().await?;
    let topic = client.topic(&args.topic, true).await;
    let mut topic = match topic {
        Err(ClientError::Refused { .. }) => wait_for_leaders(&mut client, &args.topic).await?,
        topic => topic?,
    };
    if topic.partitions.iter().any(|partition| partition.leader.is_none()) {
        topic = wait_for_leaders(&mut client, &args.topic).await?;
    }
    let separator = args.key_separator.as_deref().map(str::as_bytes);
    let clock = Clock::default();
    let mut progress = match input.bytes {
        Some(bytes) => Progress::bytes(bytes),
        // A progress bar would mix with typed lines.
        None if std::io::stdin().is_terminal() => Progress::none(),
        None => Progress::stream(),
    };
    let mut rounds = read_rounds(input.source, framing_bytes(&args.headers));
    let (mut records, mut round) = (0, 0);
    while let Some(lines) = rounds.recv().await {
        let lines = lines.map_err(|error| CommandError::Io { what: input.name.clone(), error })?;
        let bytes = lines.iter().map(|line| line.len() as u64 + 1).sum();
        let to_record = |line: Vec<u8>| {
            let (key, value) = split(line, separator);
            let partition = choose(&topic, args.partition, key.as_deref(), round);
            Outgoing { partition, key, value, headers: headers(&args), timestamp: clock.now() }
        };
        let batch: Vec<Outgoing> = lines.into_iter().map(to_record).collect();
        let (codec, acks) = (codec(args.compression), acks(args.acks));
        let sent = client.produce(&topic, &batch, codec, acks, ATTEMPTS).await?;
        records += sent.iter().map(|sent| sent.records).sum::<usize>();
        round += 1;
        progress.add(bytes);
    }
    drop(progress);
    if args.client.json {
        return output::json(&ProducedJson { topic: &args.topic, records });
    }
    output::line(&format!("{} written to {}", plural(records, "record"), args.topic))
}

/// The JSON of `vltava produce`.
#[derive(Serialize)]
struct ProducedJson<'a> {
    topic: &'a str,
    records: usize,
}

/// The file or stream with the lines.
struct Input {
    name: String,
    source: Box<dyn Read + Send>,
    /// The length, if known.
    bytes: Option<u64>,
}

impl Input {
    #[allow(clippy::disallowed_methods, reason = "a file of the user's, not of the broker's")]
    fn of(path: Option<&Path>) -> Result<Self, CommandError> {
        let (name, file) = match path {
            Some(path) => (path.display().to_string(), File::open(path)),
            // A redirected file has a length too.
            None => (
                "standard input".to_owned(),
                std::io::stdin().as_fd().try_clone_to_owned().map(File::from),
            ),
        };
        let file = file.map_err(|error| CommandError::Io { what: name.clone(), error })?;
        let regular = file.metadata().ok().filter(std::fs::Metadata::is_file);
        Ok(Self { name, source: Box::new(file), bytes: regular.map(|file| file.len()) })
    }
}

/// Waits until a new topic has leaders, for up to the request timeout.
async fn wait_for_leaders(
    client: &mut vltava_client::Client,
    name: &str,
) -> Result<ClusterTopic, CommandError> {
    let mut wait = Wait::begin();
    loop {
        let error = match client.topic(name, true).await {
            Ok(topic) if topic.partitions.iter().all(|it| it.leader.is_some()) => return Ok(topic),
            Ok(_) => ClientError::Missing(format!("topic {name} has partitions without a leader")),
            Err(error) if is_temporary(&error) => error,
            Err(error) => return Err(error.into()),
        };
        if !wait.retry(client.timeout(), &error).await {
            return Err(error.into());
        }
    }
}

fn is_temporary(error: &ClientError) -> bool {
    let ClientError::Refused { code, .. } = error else { return false };
    vltava_protocol::ErrorCode::from_code(*code)
        .is_some_and(vltava_protocol::ErrorCode::is_retriable)
}

/// Reads lines on a separate thread. A round is what one read returned, so that a typed line does not wait
/// for the next one. The channel is bounded, so that a large file is read only as fast as it is sent.
fn read_rounds(
    source: Box<dyn Read + Send>,
    framing: usize,
) -> mpsc::Receiver<std::io::Result<Vec<Vec<u8>>>> {
    let (sender, receiver) = mpsc::channel(ROUNDS_AHEAD_MAX);
    std::thread::spawn(move || {
        let mut input = BufReader::with_capacity(ROUND_BYTES_MAX, source);
        loop {
            let round = next_round(&mut input, framing);
            let is_failed = round.is_err();
            let is_end = matches!(&round, Ok(lines) if lines.is_empty());
            if is_end || sender.blocking_send(round).is_err() || is_failed {
                return;
            }
        }
    });
    receiver
}

/// Bytes that each record needs in addition to its line.
fn framing_bytes(headers: &[(String, String)]) -> usize {
    let header = |(key, value): &(String, String)| HEADER_FRAME_BYTES + key.len() + value.len();
    RECORD_FRAME_BYTES + headers.iter().map(header).sum::<usize>()
}

/// Waits for a line, and takes all that have arrived with it; empty at the end of the input. Each counts
/// `framing` bytes in addition to its own.
fn next_round<R: Read>(input: &mut BufReader<R>, framing: usize) -> std::io::Result<Vec<Vec<u8>>> {
    let (mut round, mut bytes) = (Vec::new(), 0);
    while round.len() < ROUND_LINES_MAX && bytes < ROUND_BYTES_MAX {
        if !round.is_empty() && !input.buffer().contains(&b'\n') {
            break;
        }
        let mut line = Vec::new();
        if input.read_until(b'\n', &mut line)? == 0 {
            break;
        }
        bytes += line.len() + framing;
        while line.last().is_some_and(|&byte| byte == b'\n' || byte == b'\r') {
            line.pop();
        }
        round.push(line);
    }
    Ok(round)
}

/// Key and value of a line. A line without the separator is all value.
fn split(line: Vec<u8>, separator: Option<&[u8]>) -> (Option<Bytes>, Option<Bytes>) {
    let line = Bytes::from(line);
    let place = separator.filter(|separator| !separator.is_empty()).and_then(|separator| {
        let place = line.windows(separator.len()).position(|window| window == separator)?;
        Some((place, place + separator.len()))
    });
    match place {
        Some((end, start)) => (Some(line.slice(..end)), Some(line.slice(start..))),
        None => (None, Some(line)),
    }
}

/// The partition of a record: the requested one, or that of its key, or that of this round.
fn choose(
    topic: &ClusterTopic,
    asked: Option<i32>,
    key: Option<&[u8]>,
    round: usize,
) -> PartitionIndex {
    let partitions = topic.partitions.len().max(1);
    match (asked, key) {
        (Some(partition), _) => PartitionIndex(partition),
        (None, Some(key)) => partition_of_key(key, partitions as i32),
        (None, None) => PartitionIndex((round % partitions) as i32),
    }
}

fn headers(args: &ProduceArgs) -> Vec<(String, Bytes)> {
    let bytes = |value: &String| Bytes::copy_from_slice(value.as_bytes());
    args.headers.iter().map(|(key, value)| (key.clone(), bytes(value))).collect()
}

fn codec(compression: Compression) -> Codec {
    match compression {
        Compression::None => Codec::None,
        Compression::Gzip => Codec::Gzip,
        Compression::Snappy => Codec::Snappy,
        Compression::Lz4 => Codec::Lz4,
        Compression::Zstd => Codec::Zstd,
    }
}

fn acks(acks: AcksArg) -> i16 {
    match acks {
        AcksArg::Zero => 0,
        AcksArg::One => 1,
        AcksArg::All => -1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_split_at_the_first_separator() {
        let check = |line: &str, separator: Option<&str>, expected: (Option<&str>, &str)| {
            let (key, value) = split(line.as_bytes().to_vec(), separator.map(str::as_bytes));
            assert_eq!(key.as_deref(), expected.0.map(str::as_bytes), "{line}");
            assert_eq!(value.as_deref(), Some(expected.1.as_bytes()), "{line}");
        };
        check("k:v:w", Some(":"), (Some("k"), "v:w"));
        check("k=>v", Some("=>"), (Some("k"), "v"));
        check(":v", Some(":"), (Some(""), "v"));
        check("plain", Some(":"), (None, "plain"));
        check("k:v", None, (None, "k:v"));
        check("k:v", Some(""), (None, "k:v"));
    }

    #[test]
    fn headers_count_toward_a_round() {
        let header = [("k".to_owned(), "x".repeat(ROUND_BYTES_MAX / 2))];
        let mut input = BufReader::new(&b"a\nb\nc\n"[..]);
        assert_eq!(next_round(&mut input, framing_bytes(&header)).unwrap().len(), 2);
        assert_eq!(next_round(&mut input, framing_bytes(&header)).unwrap().len(), 1);
    }

    #[test]
    fn round_ends_with_the_buffered_lines() {
        let mut input = BufReader::with_capacity(8, &b"a\r\nbb\n\ncc\ndddd"[..]);
        let mut rounds = Vec::new();
        loop {
            let round = next_round(&mut input, framing_bytes(&[])).unwrap();
            if round.is_empty() {
                break;
            }
            rounds
                .push(round.into_iter().map(|l| String::from_utf8(l).unwrap()).collect::<Vec<_>>());
        }
        assert_eq!(rounds, [vec!["a", "bb", ""], vec!["cc"], vec!["dddd"]]);
    }
}
