//! A broker with pipelines inside it, as a separate process, so that its CPU time and memory can be
//! separated from those of the load.
//!
//! It prints its address, like the normal binary does. Then it reads commands: it replies to `start
//! APPLICATION JOB SOURCE SINK` and `twin NAME` with `started`, and to `stop` with `stopped`. It exits when
//! its input ends. Only one pipeline can run at a time. It runs at least once if its command ends with
//! [`AT_LEAST_ONCE`].

use std::error::Error;
use std::io::{self, Write};
use std::path::PathBuf;

use clap::Args;
use vltava::{Broker, Config};
use vltava_benches::jobs::Job;
use vltava_benches::twins::TWINS;

pub(crate) const AT_LEAST_ONCE: &str = " at-least-once";

/// Options of the broker.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The data directory.
    #[arg(long)]
    data_dir: PathBuf,
    /// The address for Kafka's protocol.
    #[arg(long)]
    listen: String,
    /// The address of the admin listener, or `off`.
    #[arg(long)]
    admin: String,
}

/// Serves until the input ends.
pub(crate) fn run(options: &Options) -> Result<(), Box<dyn Error>> {
    let config = Config::new().data_dir(&options.data_dir).set("log.durability", "page-cache");
    let config = config.listen(&options.listen);
    let broker =
        Broker::start(if options.admin == "off" { config } else { config.admin(&options.admin) })?;
    let admin = broker.admin_addr().map_or_else(|| "off".to_owned(), |admin| admin.to_string());
    say(&format!("vltava ready: kafka={} admin={admin}", broker.bootstrap()))?;
    let mut running = None;
    for line in io::stdin().lines() {
        let line = line?;
        let command = line.trim_end_matches(AT_LEAST_ONCE);
        let topology = match command.split(' ').collect::<Vec<_>>()[..] {
            ["start", application, job, source, sink] => {
                let job = Job::by_name(job).ok_or_else(|| format!("unknown job {job}"))?;
                job.topology(application, source, sink)
            }
            ["twin", name] => {
                TWINS.iter().find(|twin| twin.query.name == name).ok_or("unknown twin")?.topology()
            }
            ["stop"] => {
                drop(running.take());
                say("stopped")?;
                continue;
            }
            _ => return Err(format!("unknown command {line:?}").into()),
        };
        let topology = if command == line { topology } else { topology.at_least_once() };
        running = Some(topology.run_in(&broker)?);
        say("started")?;
    }
    drop(running);
    broker.shutdown();
    Ok(())
}

fn say(line: &str) -> io::Result<()> {
    let mut output = io::stdout().lock();
    writeln!(output, "{line}")?;
    output.flush()
}
