//! Apache Kafka's own performance tools. They report their rates themselves, without the start of the virtual
//! machine. The broker's cost includes the consumer group.

use super::exchange::{Run, same};
use crate::compare::kafka;
use crate::error::BenchError;

const MEGA: f64 = 1_048_576.0 / 1e6;

/// Runs `kafka-producer-perf-test`. Returns MB/s.
pub(super) fn produce(run: &Run<'_>) -> Result<f64, BenchError> {
    let exchange = run.exchange;
    let mut arguments: Vec<String> = [
        "--bootstrap-server",
        &run.target.bootstrap(),
        "--topic",
        run.topic,
        "--num-records",
        &run.records.to_string(),
        "--record-size",
        &exchange.record_bytes.to_string(),
        "--throughput",
        "-1",
        "--command-property",
    ]
    .map(str::to_owned)
    .to_vec();
    arguments.extend(exchange.settings().iter().map(|(key, value)| format!("{key}={value}")));
    let said = kafka::tool("org.apache.kafka.tools.ProducerPerformance", &arguments)?;
    let rate = rate_of(&said, run.records).ok_or(unreadable("kafka-producer-perf-test", &said))?;
    Ok(rate * exchange.record_bytes as f64 / 1e6)
}

/// Runs `kafka-consumer-perf-test`. Returns MB/s, measured after joining the group.
pub(super) fn consume(run: &Run<'_>) -> Result<f64, BenchError> {
    let arguments = [
        "--bootstrap-server",
        &run.target.bootstrap(),
        "--topic",
        run.topic,
        "--num-records",
        &run.records.to_string(),
        "--timeout",
        "120000",
    ]
    .map(str::to_owned);
    let said = kafka::tool("org.apache.kafka.tools.ConsumerPerformance", &arguments)?;
    let column = |name| column_of(&said, name).ok_or(unreadable("kafka-consumer-perf-test", &said));
    same(run.records, column("data.consumed.in.nMsg")? as u64)?;
    Ok(column("fetch.MB.sec")? * MEGA)
}

fn unreadable(what: &str, said: &str) -> BenchError {
    BenchError::Foreign { what: what.to_owned(), said: said.to_owned() }
}

/// The records per second from the last line of the tool's output.
fn rate_of(said: &str, records: u64) -> Option<f64> {
    let start = format!("{records} records sent, ");
    let line = said.lines().rev().find_map(|line| line.trim().strip_prefix(start.as_str()))?;
    line.split_ascii_whitespace().next()?.parse().ok()
}

/// The value under a heading of the table that the tool prints.
fn column_of(said: &str, name: &str) -> Option<f64> {
    let mut lines = said.lines().skip_while(|line| !line.starts_with("start.time"));
    let at = lines.next()?.split(',').position(|heading| heading.trim() == name)?;
    lines.next()?.split(',').nth(at)?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_is_parsed_from_producer_output() {
        let said = "499 records sent, 99.8 records/sec (0.10 MB/sec), 1.0 ms avg latency\n\
                    1000 records sent, 141000.5 records/sec (137.70 MB/sec), 3.2 ms avg latency\n";
        assert_eq!(rate_of(said, 1000), Some(141_000.5));
        assert_eq!(rate_of(said, 7), None);
    }

    #[test]
    fn columns_are_parsed_from_consumer_output() {
        let said = "start.time, end.time, data.consumed.in.MB, MB.sec\n2026, 2027, 95.3, 190.7\n";
        assert_eq!(column_of(said, "MB.sec"), Some(190.7));
        assert_eq!(column_of(said, "nMsg.sec"), None);
    }
}
