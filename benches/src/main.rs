//! The benchmark command, which measures the real binary as a process. See the README of this crate.

use std::process::ExitCode;

use clap::{Parser, Subcommand};

use crate::compare::cluster::{backup, floor, remote, tiering};

mod client;
mod compare;
mod embed;
mod error;
mod lookups;
mod neighbors;
mod queries;
mod queues;
mod scale;
mod schemas;
mod shop;
mod sql;
mod start;
mod views;
mod vltava;
mod workers;

/// The allocator of the broker's binary, because a part of this program runs a broker.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Measures Vltava.
#[derive(Debug, Parser)]
#[command(name = "vltava-benches")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Measure what backups cost: the latency of producers, the duration of freezes, and a restore.
    Backup(backup::Options),
    /// Compare Vltava with Apache Kafka under the same loads; writes `benches/results`.
    Compare(compare::Options),
    /// Run a broker with pipelines inside, controlled by lines on its input: a part of `compare` and `sql`.
    ///
    /// It is started like the broker's binary, so it has the name of that command.
    #[command(hide = true, name = "serve")]
    Embed(embed::Options),
    /// Run a node of the floor, the baseline of `compare --cluster`.
    #[command(hide = true)]
    Floor(floor::Options),
    /// Measure lookups by key beside PostgreSQL, and how soon they see a new record. Needs PostgreSQL.
    Lookups(lookups::Options),
    /// Measure how much busy pipelines and queries delay a light pipeline, and the shares of two owners.
    Neighbors(neighbors::Options),
    /// Measure queries that end beside DuckDB, and compare their rows. Needs Python with `duckdb`.
    Queries(queries::Options),
    /// Measure what a job of a share group costs: with an order by key, and next to records that wait.
    Queues(queues::Options),
    /// Measure a running cluster of Vltava or Kafka, and check that it keeps all acknowledged records.
    Remote(remote::Options),
    /// Measure a cluster of many nodes on this machine: idle, after node failures, and with an added node.
    Scale(scale::Options),
    /// Measure what schemas cost: validation in Produce, and a SQL filter compared with one over JSON.
    Schemas(schemas::Options),
    /// Measure what SQL costs: compared with the same pipelines in Rust and with Flink SQL, and when idle.
    Sql(sql::Options),
    /// Measure how soon a new cluster of three nodes delivers a consumer group's first record.
    Start(start::Options),
    /// Measure tiered storage: the latency of producers, a cold reader, and a new replica. Needs `minio`.
    Tiering(tiering::Options),
    /// Measure what materialized views cost: CPU time beside a filter, state, and partitions.
    Views(views::Options),
    /// Measure what calls to a worker cost: throughput, CPU time and latency. Needs Go.
    Workers(workers::Options),
}

fn main() -> ExitCode {
    let result = match Cli::parse().command {
        Command::Backup(options) => backup::run(&options).map_err(|error| error.to_string()),
        Command::Compare(options) => compare::run(&options).map_err(|error| error.to_string()),
        Command::Embed(options) => embed::run(&options).map_err(|error| error.to_string()),
        Command::Floor(options) => floor::run(&options).map_err(|error| error.to_string()),
        Command::Lookups(options) => lookups::run(&options).map_err(|error| error.to_string()),
        Command::Neighbors(options) => neighbors::run(&options).map_err(|error| error.to_string()),
        Command::Queries(options) => queries::run(&options).map_err(|error| error.to_string()),
        Command::Queues(options) => queues::run(&options).map_err(|error| error.to_string()),
        Command::Remote(options) => remote::run(&options).map_err(|error| error.to_string()),
        Command::Scale(options) => scale::run(&options).map_err(|error| error.to_string()),
        Command::Schemas(options) => schemas::run(&options).map_err(|error| error.to_string()),
        Command::Sql(options) => sql::run(&options).map_err(|error| error.to_string()),
        Command::Start(options) => start::run(&options).map_err(|error| error.to_string()),
        Command::Tiering(options) => tiering::run(&options).map_err(|error| error.to_string()),
        Command::Views(options) => views::run(&options).map_err(|error| error.to_string()),
        Command::Workers(options) => workers::run(&options).map_err(|error| error.to_string()),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("vltava-benches: {error}");
            ExitCode::FAILURE
        }
    }
}
