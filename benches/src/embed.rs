//! A broker with pipelines inside it, as a separate process, so that its processor time and memory can be
//! separated from those of the load.
//!
//! It prints its address, like the normal binary does. Then it reads commands: it replies to `start
//! APPLICATION JOB SOURCE SINK` with `started`, and to `stop` with `stopped`. It exits when its input ends.
//! Only one pipeline can run at a time.

use std::error::Error;
use std::io::{self, Write};
use std::path::PathBuf;

use clap::Args;
use vltava::{Broker, Config};
use vltava_benches::jobs::Job;
use vltava_streams::Pipeline;

/// Options of the broker.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The data directory.
    #[arg(long)]
    data_dir: PathBuf,
}

/// Serves until the input ends.
pub(crate) fn run(options: &Options) -> Result<(), Box<dyn Error>> {
    let config = Config::new().data_dir(&options.data_dir).set("log.durability", "page-cache");
    let broker = Broker::start(config)?;
    say(&format!("vltava ready: kafka={}", broker.bootstrap()))?;
    let mut running = None;
    for line in io::stdin().lines() {
        let line = line?;
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["start", application, job, source, sink] => {
                running = Some(start(&broker, application, job, source, sink)?);
                say("started")?;
            }
            ["stop"] => {
                drop(running.take());
                say("stopped")?;
            }
            _ => return Err(format!("unknown command {line:?}").into()),
        }
    }
    drop(running);
    broker.shutdown();
    Ok(())
}

fn start(
    broker: &Broker,
    application: &str,
    job: &str,
    source: &str,
    sink: &str,
) -> Result<Pipeline, Box<dyn Error>> {
    let job = Job::by_name(job).ok_or_else(|| format!("unknown job {job}"))?;
    Ok(job.topology(application, source, sink).run_in(broker)?)
}

fn say(line: &str) -> io::Result<()> {
    let mut output = io::stdout().lock();
    writeln!(output, "{line}")?;
    output.flush()
}
